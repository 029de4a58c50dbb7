//! Runs one fetcher for each stream to a leader broker, and tells it which partitions to fetch.

use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_types::{BrokerId, TopicPartition};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::context::FollowerContext;
use super::fetcher::{self, FetcherChange};
use crate::partition::FollowChange;
use crate::tasks::Tasks;

/// Identifies a stream among those of this broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StreamId {
    pub leader: BrokerId,
    pub number: u32,
}

/// Counts the fetchers that can't reach one leader. The leader is unreachable while there is any.
#[derive(Clone, Default)]
pub(super) struct CutOffFetchers(Arc<Mutex<usize>>);

impl CutOffFetchers {
    /// Counts one more. Calls `report` if it is the first.
    pub(super) fn add(&self, report: impl FnOnce()) {
        let mut count = self.0.lock();
        *count += 1;
        if *count == 1 {
            report();
        }
    }

    /// Counts one less. Calls `report` if it was the last.
    pub(super) fn remove(&self, report: impl FnOnce()) {
        let mut count = self.0.lock();
        *count -= 1;
        if *count == 0 {
            report();
        }
    }
}

/// Distributes the changes in `following` to the fetchers, until the broker stops.
pub(super) async fn run(
    context: Arc<FollowerContext>,
    mut following: mpsc::UnboundedReceiver<FollowChange>,
    tasks: Tasks,
) {
    let mut streams: BTreeMap<TopicPartition, StreamId> = BTreeMap::new();
    let mut fetchers: BTreeMap<StreamId, mpsc::UnboundedSender<FetcherChange>> = BTreeMap::new();
    let mut cut_off: BTreeMap<BrokerId, CutOffFetchers> = BTreeMap::new();
    while let Some(FollowChange { partition, leader }) = following.recv().await {
        let tp = partition.tp();
        let stream = leader.map(|leader| StreamId { leader, number: stream_number(tp, context.streams) });
        let before = match stream {
            Some(stream) => streams.insert(tp, stream),
            None => streams.remove(&tp),
        };
        if let Some(before) = before.filter(|before| Some(*before) != stream)
            && let Some(fetcher) = fetchers.get(&before)
        {
            // Sending fails only while the broker stops.
            let _ = fetcher.send(FetcherChange::Leave(tp));
        }
        let Some(stream) = stream else { continue };
        let fetcher = fetchers.entry(stream).or_insert_with(|| {
            let (changes, to_take) = mpsc::unbounded_channel();
            let cut_off = cut_off.entry(stream.leader).or_default().clone();
            tasks.spawn(fetcher::run(Arc::clone(&context), stream, cut_off, to_take));
            changes
        });
        let _ = fetcher.send(FetcherChange::Follow(partition));
    }
}

/// Returns which of `count` streams carries the partition.
///
/// The number does not depend on other partitions. If a partition changed its stream, the leader could see it leave the
/// old one after it has arrived on the new one, and would count the follower as gone. A remainder would not spread
/// partitions: with three brokers, one of them leads partitions 0, 3, 6 and so on.
fn stream_number(tp: TopicPartition, count: u32) -> u32 {
    /// 2^32 divided by the golden ratio. Its multiples are spread evenly.
    const SPREAD: u32 = 0x9e37_79b9;
    let topic = tp.topic.as_bytes().iter().fold(0_u32, |hash, byte| hash.rotate_left(5) ^ u32::from(*byte));
    let hash = topic.wrapping_add(tp.partition.get()).wrapping_mul(SPREAD);
    ((u64::from(hash) * u64::from(count)) >> 32) as u32
}

#[cfg(test)]
mod tests {
    use highwater_types::{PartitionId, TopicId};

    use super::*;

    #[test]
    fn the_partitions_of_one_leader_are_spread_over_all_streams() {
        for (brokers, count) in [(3, 0), (3, 1), (3, 2), (3, 3), (4, 4), (6, 4), (8, 8)] {
            let mut sizes = vec![0; count.max(1) as usize];
            for index in 0..100 * count.max(1) {
                let tp = TopicPartition::new(TopicId::from_u128(7), PartitionId::new(index * brokers));
                sizes[stream_number(tp, count) as usize] += 1;
            }
            assert!(sizes.iter().all(|size| (90..=110).contains(size)), "{brokers} brokers: {sizes:?}");
        }
    }
}
