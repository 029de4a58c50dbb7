//! Partitions that can't move, because they have no leader from which new replicas could copy the records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_client::{BrokerId, MovingPartition, TopicPartition};
use tokio::time::Instant;

use crate::failure::Failure;
use crate::output::join_or_dash;

/// The time for which a command waits for a leader. An election takes less, and so does the restart of a broker.
const PATIENCE: Duration = Duration::from_secs(15);

/// The largest number of partitions that a message names.
const NAMED_MAX: usize = 5;

/// Names some partitions, and counts the others.
pub fn name_some(partitions: &[String]) -> String {
    let named = partitions.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
    match partitions.len().saturating_sub(NAMED_MAX) {
        0 => named,
        others => format!("{named} and {others} more"),
    }
}

/// The moves of a command whose partitions have no leader.
#[derive(Default)]
pub struct LeaderlessMoves {
    since: BTreeMap<TopicPartition, Instant>,
    given_up: Vec<MovingPartition>,
}

impl LeaderlessMoves {
    /// Notes which of `moves` have no leader. Returns those that have had none for [`PATIENCE`]. The command does not wait
    /// for these any more.
    pub fn look(&mut self, moves: &[&MovingPartition], now: Instant) -> Vec<TopicPartition> {
        // A partition without a leader has no in-sync replicas.
        let leaderless: Vec<&&MovingPartition> = moves.iter().filter(|it| it.isr.is_empty()).collect();
        self.since.retain(|partition, _| leaderless.iter().any(|it| it.partition == *partition));
        let mut late = Vec::new();
        for it in leaderless {
            let since = *self.since.entry(it.partition).or_insert(now);
            if now.duration_since(since) >= PATIENCE {
                late.push(it.partition);
                self.given_up.push((**it).clone());
            }
        }
        late
    }

    /// Returns why the command has not done all of its work, if it gave up on partitions.
    pub fn into_failure(self) -> Option<Failure> {
        (!self.given_up.is_empty()).then(|| Failure::failed(describe(&self.given_up)))
    }
}

/// Names the partitions, the brokers that had their records, and what can be done.
fn describe(partitions: &[MovingPartition]) -> String {
    let names: Vec<String> = partitions.iter().map(|it| format!("{}-{}", it.topic, it.partition.partition)).collect();
    let had_records = |it: &MovingPartition| {
        let old = it.replicas.iter().copied().filter(|broker| !it.adding.contains(broker));
        old.collect::<Vec<BrokerId>>()
    };
    let brokers: BTreeSet<BrokerId> = partitions.iter().flat_map(had_records).collect();
    let topics: BTreeSet<&str> = partitions.iter().map(|it| it.topic.as_str()).collect();
    let topic = topics.first().copied().unwrap_or_default();
    format!(
        "no broker in service has the records of {}, so they can't be copied to other brokers. Choose one of these, and \
         run the command again:\n\
         - bring back one of the brokers that have the records, with its disks: {}\n\
         - give the records up, and go on with empty partitions: `highwater topic elect-leaders {topic} --unclean`\n\
         - delete the topic: `highwater topic delete {topic}`",
        name_some(&names),
        join_or_dash(brokers)
    )
}

#[cfg(test)]
mod tests {
    use highwater_client::{MoveReason, PartitionId, TopicId};

    use super::*;

    fn moving(id: u32, isr: &[u32]) -> MovingPartition {
        let ids = |ids: &[u32]| ids.iter().copied().map(BrokerId::new).collect::<Vec<_>>();
        MovingPartition {
            topic: "t".to_owned(),
            partition: TopicPartition::new(TopicId::from_u128(1), PartitionId::new(id)),
            replicas: ids(&[5, 4]),
            adding: ids(&[5]),
            removing: ids(&[4]),
            isr: ids(isr),
            reason: MoveReason::Removal,
        }
    }

    #[test]
    fn a_command_gives_up_on_a_partition_only_if_it_has_had_no_leader_for_some_time() {
        let (first, second) = (moving(0, &[]), moving(1, &[]));
        let led = moving(0, &[4]);
        let start = Instant::now();
        let mut leaderless = LeaderlessMoves::default();
        assert!(leaderless.look(&[&first, &second], start).is_empty());
        assert!(leaderless.look(&[&led, &second], start + PATIENCE / 2).is_empty());
        assert_eq!(leaderless.look(&[&first, &second], start + PATIENCE), [second.partition]);
        let text = leaderless.into_failure().map(|failure| failure.to_string()).unwrap_or_default();
        assert!(text.contains("the records of t-1, so") && text.contains("with its disks: 4\n"), "{text}");
        assert!(text.contains("elect-leaders t --unclean"), "{text}");
        assert!(LeaderlessMoves::default().into_failure().is_none());
    }

    #[test]
    fn of_many_partitions_some_are_named_and_the_others_counted() {
        let names: Vec<String> = (0..7).map(|n| format!("t-{n}")).collect();
        assert_eq!(name_some(&names), "t-0, t-1, t-2, t-3, t-4 and 2 more");
        assert_eq!(name_some(&names[..1]), "t-0");
    }
}
