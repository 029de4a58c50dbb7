//! Shows how many bytes the new replicas of moves have copied, and how long the rest will take.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use highwater_client::{Admin, BrokerId, MovingPartition, ReplicaMove, TopicPartition};

use crate::output::{format_bytes, format_duration};

/// The interval in which brokers are asked for the sizes of their logs.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);

/// The size of each replica's log, in bytes.
pub type ReplicaSizes = BTreeMap<(BrokerId, TopicPartition), u64>;

/// Bytes that were copied, of all that have to be.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Copied {
    pub bytes: u64,
    pub total: u64,
}

impl Copied {
    /// Compares the logs of `new` replicas with the largest log of the `full` replicas.
    fn compare(partition: TopicPartition, full: &[BrokerId], new: &[BrokerId], sizes: &ReplicaSizes) -> Self {
        let size = |broker: &BrokerId| sizes.get(&(*broker, partition)).copied().unwrap_or(0);
        let log = full.iter().map(size).max().unwrap_or(0);
        Self { bytes: new.iter().map(|broker| size(broker).min(log)).sum(), total: log * new.len() as u64 }
    }

    /// Returns how much the replicas have copied that a move waits for.
    pub fn by_move(moving: &MovingPartition, sizes: &ReplicaSizes) -> Self {
        Self::compare(moving.partition, &moving.isr, &moving.catching_up(), sizes)
    }

    /// Returns the time that the rest will take. `before` was copied `elapsed` ago.
    fn time_left(self, before: u64, elapsed: Duration) -> Option<Duration> {
        let rate = self.bytes.saturating_sub(before) as f64 / elapsed.as_secs_f64();
        Duration::try_from_secs_f64(self.total.saturating_sub(self.bytes) as f64 / rate).ok()
    }
}

/// Follows the moves of one command.
pub struct CopyMeter {
    moves: Vec<ReplicaMove>,
    /// The progress of each move when the command started.
    at_start: BTreeMap<TopicPartition, Copied>,
    started: Instant,
    measured: Instant,
    text: String,
}

impl CopyMeter {
    pub async fn start(admin: &Admin, moves: &[ReplicaMove]) -> Self {
        let sizes = sizes_for(admin, moves).await;
        let at_start =
            moves.iter().map(|replica_move| (replica_move.partition, copied_by(replica_move, &sizes))).collect();
        let now = Instant::now();
        Self { moves: moves.to_vec(), at_start, started: now, measured: now, text: String::new() }
    }

    /// Returns the progress in words, such as `1.0 GiB of 4.0 GiB copied, 3 min left; `. The text is empty until it is
    /// known. `unfinished` are the moves that have not ended.
    pub async fn progress(&mut self, admin: &Admin, unfinished: &BTreeSet<TopicPartition>) -> &str {
        if self.measured.elapsed() >= MEASURE_INTERVAL {
            let moves: Vec<ReplicaMove> = self
                .moves
                .iter()
                .filter(|replica_move| unfinished.contains(&replica_move.partition))
                .cloned()
                .collect();
            let sizes = sizes_for(admin, &moves).await;
            let now = moves
                .iter()
                .map(|replica_move| (replica_move.partition, copied_by(replica_move, &sizes).bytes))
                .collect();
            self.text = describe(&self.at_start, &now, self.started.elapsed());
            self.measured = Instant::now();
        }
        &self.text
    }
}

/// Describes the progress. `now` has the bytes that each unfinished move has copied by now.
fn describe(
    at_start: &BTreeMap<TopicPartition, Copied>,
    now: &BTreeMap<TopicPartition, u64>,
    elapsed: Duration,
) -> String {
    let before: u64 = at_start.values().map(|progress| progress.bytes).sum();
    let total: u64 = at_start.values().map(|progress| progress.total).sum();
    // Producers write meanwhile, so a log may have become larger than at the start.
    let bytes = at_start
        .iter()
        .map(|(partition, progress)| now.get(partition).map_or(progress.total, |now| progress.total.min(*now)));
    let copied = Copied { bytes: bytes.sum(), total };
    if total == 0 {
        return String::new();
    }
    let left = copied.time_left(before, elapsed).map(|left| format!(", {} left", format_duration(left)));
    format!("{} of {} copied{}; ", format_bytes(copied.bytes), format_bytes(total), left.unwrap_or_default())
}

fn copied_by(planned: &ReplicaMove, sizes: &ReplicaSizes) -> Copied {
    let new: Vec<BrokerId> = planned.to.iter().copied().filter(|broker| !planned.from.contains(broker)).collect();
    Copied::compare(planned.partition, &planned.from, &new, sizes)
}

/// Returns the bytes that each new replica of a planned move has to copy.
pub fn bytes_to_copy(planned: &ReplicaMove, sizes: &ReplicaSizes) -> impl Iterator<Item = (BrokerId, u64)> {
    let new = planned.to.iter().copied().filter(move |broker| !planned.from.contains(broker));
    new.map(move |broker| {
        let copied = Copied::compare(planned.partition, &planned.from, &[broker], sizes);
        (broker, copied.total - copied.bytes)
    })
}

/// Returns the sizes of the logs on all brokers that take part in the moves. No command depends on them, so an error
/// counts as unknown sizes.
pub async fn sizes_for(admin: &Admin, moves: &[ReplicaMove]) -> ReplicaSizes {
    let brokers =
        moves.iter().flat_map(|replica_move| replica_move.from.iter().chain(&replica_move.to)).copied().collect();
    admin.replica_sizes(&brokers).await.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use highwater_client::{MoveReason, PartitionId, TopicId};

    use super::*;

    fn partition(id: u32) -> TopicPartition {
        TopicPartition::new(TopicId::from_u128(1), PartitionId::new(id))
    }

    #[test]
    fn progress_counts_finished_moves_in_full_and_the_rate_since_the_start() {
        const MIB: u64 = 1 << 20;
        let start = |bytes: u64| Copied { bytes: bytes * MIB, total: 100 * MIB };
        let at_start = BTreeMap::from([(partition(0), start(0)), (partition(1), start(20)), (partition(2), start(0))]);
        // Partition 0 has finished, and partition 2 has not begun: 130 MiB in 10 s, and 150 MiB are left.
        let now = BTreeMap::from([(partition(1), 50 * MIB), (partition(2), 0)]);
        let text = describe(&at_start, &now, Duration::from_secs(10));
        assert_eq!(text, "150.0 MiB of 300.0 MiB copied, 11 s left; ");
        let stuck = BTreeMap::from([(partition(0), 0), (partition(1), 20 * MIB), (partition(2), 0)]);
        assert_eq!(describe(&at_start, &stuck, Duration::from_secs(10)), "20.0 MiB of 300.0 MiB copied; ");
        assert_eq!(describe(&BTreeMap::new(), &BTreeMap::new(), Duration::ZERO), "");
    }

    #[test]
    fn new_replicas_are_compared_with_the_largest_full_one() {
        let ids = |ids: &[u32]| ids.iter().copied().map(BrokerId::new).collect::<Vec<_>>();
        let planned = ReplicaMove {
            topic: "t".to_owned(),
            partition: partition(0),
            from: ids(&[1, 2]),
            to: ids(&[2, 3, 4]),
            reason: MoveReason::Load,
        };
        let sizes = [(1, 90), (2, 100), (3, 40)].map(|(broker, size)| ((BrokerId::new(broker), partition(0)), size));
        assert_eq!(copied_by(&planned, &BTreeMap::from(sizes)), Copied { bytes: 40, total: 200 });
    }
}
