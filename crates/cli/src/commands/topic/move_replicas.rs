//! `highwater topic move`: moves the replicas of a topic to brokers of the user's choice.

use std::collections::BTreeSet;

use clap::Args;
use highwater_client::{BrokerId, MoveReason, PartitionMetadata, ReplicaMove, TopicMetadata, TopicPartition};

use crate::args::{ConfirmArgs, ConnectArgs};
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::print_line;

/// Reassign a topic's partitions to other brokers, or change their replication factor.
///
/// The balancer may move them again, unless controller.auto_balance is false.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater topic move orders --to 1,2,3                 # all partitions; preferred leaders round-robin
  highwater topic move orders --partition 0 --to 4,1,2   # broker 4 is the preferred leader")]
pub struct MoveReplicas {
    /// Topic name.
    #[arg(add = completion::topics())]
    name: String,
    /// Partition ID (repeatable). [default: all]
    #[arg(long, short = 'p')]
    partition: Vec<u32>,
    /// Target replicas, as broker IDs. With --partition, the first one is the preferred leader.
    #[arg(long, required = true, value_delimiter = ',', value_name = "ID,ID,...")]
    to: Vec<u32>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl MoveReplicas {
    pub async fn run(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let topic = admin.describe_topic(&self.name).await?;
        let moves = self.moves(&topic)?;
        if moves.is_empty() {
            return print_line(format!("topic {} already has this replica assignment", self.name));
        }
        let counts_before: BTreeSet<usize> = moves.iter().map(|replica_move| replica_move.from.len()).collect();
        let change = describe_change(&counts_before, self.to.len());
        if counts_before.iter().any(|before| *before > self.to.len()) {
            let effect = format!("This moves {} partition(s) of topic {}{change}.", moves.len(), self.name);
            self.confirm.ask(&self.connect, &effect)?;
        }
        let results = admin.move_replicas(&moves).await?;
        let failures: Vec<Failure> = results.into_iter().filter_map(Result::err).map(Failure::from).collect();
        let begun = moves.len() - failures.len();
        if begun > 0 {
            let name = &self.name;
            print_line(format!(
                "{begun} partition(s) of topic {name} are being moved{change}; `highwater cluster moves` shows the \
                 progress"
            ))?;
        }
        Failure::join_similar(failures)
    }

    /// Returns the moves of those partitions that do not have these replicas yet.
    fn moves(&self, topic: &TopicMetadata) -> Outcome<Vec<ReplicaMove>> {
        if let Some(unknown) = self.partition.iter().find(|id| **id as usize >= topic.partitions.len()) {
            let name = &self.name;
            let count = topic.partitions.len();
            return Err(Failure::failed(format!(
                "topic {name} has {count} partition(s), numbered from 0; there is no partition {unknown}"
            )));
        }
        let is_meant =
            |partition: &&PartitionMetadata| self.partition.is_empty() || self.partition.contains(&partition.id.get());
        let to_move = |entry: &PartitionMetadata| ReplicaMove {
            topic: self.name.clone(),
            partition: TopicPartition::new(topic.id, entry.id),
            from: entry.target_replicas(),
            to: self.replicas_of(entry.id.get() as usize),
            reason: MoveReason::Requested,
        };
        let changes = |partition: &&PartitionMetadata| {
            partition.is_moving() || partition.replicas != self.replicas_of(partition.id.get() as usize)
        };
        Ok(topic.partitions.iter().filter(is_meant).filter(changes).map(to_move).collect())
    }

    /// Returns the new replicas of a partition. If all partitions get the same ones, another broker is the first for
    /// each partition, so that the leadership is spread.
    fn replicas_of(&self, partition: usize) -> Vec<BrokerId> {
        let mut replicas: Vec<BrokerId> = self.to.iter().copied().map(BrokerId::new).collect();
        if self.partition.is_empty() {
            let first = partition % replicas.len().max(1);
            replicas.rotate_left(first);
        }
        replicas
    }
}

/// Says how many replicas each partition gets. Returns an empty text if all of them have that number already.
fn describe_change(counts_before: &BTreeSet<usize>, count: usize) -> String {
    if counts_before.iter().all(|before| *before == count) {
        return String::new();
    }
    let before = counts_before.iter().map(usize::to_string).collect::<Vec<_>>().join(" or ");
    let replicas = if count == 1 { "replica" } else { "replicas" };
    format!(", and each gets {count} {replicas} instead of {before}")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Test {
        #[command(flatten)]
        command: MoveReplicas,
    }

    #[test]
    fn the_preferred_leaders_of_all_partitions_take_turns() {
        let replicas = |arguments: &str, partition| {
            let command = Test::parse_from(["move", "t"].into_iter().chain(arguments.split(' '))).command;
            command.replicas_of(partition).into_iter().map(BrokerId::get).collect::<Vec<_>>()
        };
        assert_eq!([0, 1, 2, 3].map(|it| replicas("--to 1,2,3", it)), [[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 2, 3]]);
        assert_eq!(replicas("--to 4,1 --partition 1", 1), [4, 1]);
    }

    #[test]
    fn another_number_of_replicas_is_announced() {
        let describe = |before: &[usize], count| describe_change(&before.iter().copied().collect(), count);
        assert_eq!(describe(&[3, 3], 3), "");
        assert_eq!(describe(&[3], 1), ", and each gets 1 replica instead of 3");
        assert_eq!(describe(&[1, 2], 2), ", and each gets 2 replicas instead of 1 or 2");
    }
}
