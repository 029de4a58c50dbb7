//! Runs one fetcher for each leader broker, and tells it which partitions to fetch.

use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_types::{BrokerId, TopicPartition};
use tokio::sync::mpsc;

use super::context::FollowerContext;
use super::fetcher::{self, FetcherChange};
use crate::partition::FollowChange;
use crate::tasks::Tasks;

/// Distributes the changes in `following` to the fetchers, until the broker stops.
pub(super) async fn run(
    context: Arc<FollowerContext>,
    mut following: mpsc::UnboundedReceiver<FollowChange>,
    tasks: Tasks,
) {
    let mut leaders: BTreeMap<TopicPartition, BrokerId> = BTreeMap::new();
    let mut fetchers: BTreeMap<BrokerId, mpsc::UnboundedSender<FetcherChange>> = BTreeMap::new();
    while let Some(FollowChange { partition, leader }) = following.recv().await {
        let tp = partition.tp();
        let before = match leader {
            Some(leader) => leaders.insert(tp, leader),
            None => leaders.remove(&tp),
        };
        if let Some(before) = before.filter(|before| Some(*before) != leader)
            && let Some(fetcher) = fetchers.get(&before)
        {
            // Sending fails only while the broker stops.
            let _ = fetcher.send(FetcherChange::Leave(tp));
        }
        let Some(leader) = leader else { continue };
        let fetcher = fetchers.entry(leader).or_insert_with(|| {
            let (changes, to_take) = mpsc::unbounded_channel();
            tasks.spawn(fetcher::run(Arc::clone(&context), leader, to_take));
            changes
        });
        let _ = fetcher.send(FetcherChange::Follow(partition));
    }
}
