//! Reads records from files for a follower. Runs without any lock. The size of all such reads of the broker is
//! limited.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use highwater_replication_core::FollowerFetch;
use highwater_storage::{ReadError, ReadPlan};
use highwater_transport::Budget;
use highwater_types::{BrokerId, TopicPartition};
use tokio::sync::OwnedSemaphorePermit;

use super::context::LeaderContext;
use super::fetch_size::FETCH_BYTES_MIN;
use crate::partition::Partition;

/// A finished read. Its bytes count against the limit until it is dropped.
pub(super) struct ColdRead {
    pub tp: TopicPartition,
    /// The fetch that the records are for.
    pub fetch: FollowerFetch,
    pub found: Result<Vec<Bytes>, ReadError>,
    /// The records can be sent later, because no producer waits for the follower to have them.
    pub can_wait: bool,
    _held: Option<OwnedSemaphorePermit>,
}

impl ColdRead {
    pub(super) fn bytes(&self) -> usize {
        self.found.as_ref().map_or(0, |pieces| pieces.iter().map(Bytes::len).sum())
    }
}

/// The reads that are running.
#[derive(Default)]
pub(super) struct ColdReads {
    reads: FuturesUnordered<BoxFuture<'static, ColdRead>>,
}

impl ColdReads {
    /// Starts a read. If its file is missing, the read ends only after a pause, so that it can be tried again
    /// immediately.
    pub(super) fn start(
        &self,
        context: &Arc<LeaderContext>,
        partition: &Arc<Partition>,
        fetch: FollowerFetch,
        read: ReadPlan,
        max_bytes: usize,
    ) {
        let context = Arc::clone(context);
        let partition = Arc::clone(partition);
        let read = async move { run_read(&context.read_budget, &partition, fetch, read, max_bytes).await };
        self.reads.push(read.boxed());
    }

    /// Starts a read for a follower that is not in sync. It waits for its turn, so that producers do not notice it.
    /// Other partitions of the same follower do not wait for it.
    ///
    /// A replica that a move adds first waits for Kafka's throttles. It holds no turn meanwhile, so a low throttle does
    /// not delay the replicas of a broker that has restarted.
    pub(super) fn start_in_turn(
        &self,
        context: &Arc<LeaderContext>,
        partition: &Arc<Partition>,
        fetch: FollowerFetch,
        max_bytes: usize,
    ) {
        let context = Arc::clone(context);
        let partition = Arc::clone(partition);
        let read = async move {
            let throttle =
                is_added_by_move(&context, partition.tp(), fetch.follower).then_some(&context.throttles.replica_moves);
            // A throttle lets a read begin at once, and makes the next one wait. So no read has more than half a
            // second.
            let rates = throttle.into_iter().chain([&context.throttles.copying]).map(|it| it.bytes_per_second() / 2);
            let max_bytes = rates.fold(max_bytes, |bytes, rate| bytes.min((rate as usize).max(FETCH_BYTES_MIN)));
            if let Some(throttle) = throttle {
                throttle.begin(max_bytes).await;
            }
            context.throttles.copying.begin(max_bytes).await;
            // During the wait, the records may have been deleted or compacted. So it is looked up only now where they
            // are.
            let planned = partition.replica_read(&fetch, max_bytes, true).map(|read| read.records);
            let read = match planned {
                Ok(plan) if plan.needs_io() => {
                    run_read(&context.catch_up_budget, &partition, fetch, plan, max_bytes).await
                }
                // The session looks again, and finds the error or the records.
                _ => {
                    let found = Err(ReadError::Gone);
                    ColdRead { tp: partition.tp(), fetch, found, can_wait: true, _held: None }
                }
            };
            let bytes = read.bytes();
            throttle.into_iter().chain([&context.throttles.copying]).for_each(|turns| turns.end(max_bytes, bytes));
            ColdRead { can_wait: true, ..read }
        };
        self.reads.push(read.boxed());
    }

    pub(super) fn count(&self) -> usize {
        self.reads.len()
    }

    /// Returns the next finished read. Waits forever if none is running.
    pub(super) async fn next(&mut self) -> ColdRead {
        match self.reads.next().await {
            Some(read) => read,
            None => std::future::pending().await,
        }
    }
}

/// Returns whether the follower's replica is being added by a move of the partition.
fn is_added_by_move(context: &LeaderContext, tp: TopicPartition, follower: BrokerId) -> bool {
    // Partitions apply a new image before it is published, so this image may not list the added replica yet.
    context.partitions.image().partition(tp).is_some_and(|state| !state.original_replicas().contains(&follower))
}

/// Reads once there is room in the budget. If the file is missing, returns only after a pause.
async fn run_read(
    budget: &Budget,
    partition: &Partition,
    fetch: FollowerFetch,
    read: ReadPlan,
    max_bytes: usize,
) -> ColdRead {
    let mut held = budget.acquire(max_bytes).await;
    let found = read.read().await;
    if let Err(ReadError::Gone) = found {
        held = None;
        partition.pause_for_missing_file().await;
    }
    ColdRead { tp: partition.tp(), fetch, found, can_wait: false, _held: held }
}

#[cfg(test)]
mod tests {
    use highwater_storage::sim::SimDisk;
    use highwater_types::{BrokerEpoch, LeaderEpoch, Offset};
    use tokio::time::Instant;

    use super::*;
    use crate::partition::{Acks, MISSING_FILE_PAUSE};
    use crate::testing::{ME, TestReplicas, batch, broker, partition_of, settings, soon, three_brokers};

    #[tokio::test]
    async fn a_read_whose_file_is_missing_ends_after_a_pause() {
        let mut settings = settings(ME);
        settings.cache_bytes = 1024;
        let mut test = TestReplicas::start_with(SimDisk::new(1), three_brokers(), &settings).await;
        let tp = partition_of(test.create_topic(1, &[ME, 2], &[("segment.bytes", "1024")]).await, 0);
        for _ in 0..8 {
            test.append(tp, Acks::Leader, None, batch(&[&"x".repeat(600)])).await.unwrap();
        }
        let fetch = FollowerFetch {
            disk_full: false,
            follower: broker(2),
            broker_epoch: BrokerEpoch::new(12),
            leader_epoch: LeaderEpoch::FIRST,
            fetch_offset: Offset::ZERO,
            durable_offset: Offset::ZERO,
            last_fetched_epoch: LeaderEpoch::NONE,
            log_start_offset: Offset::ZERO,
        };
        let partition = test.partition(tp);
        let file = partition.replica_read(&fetch, 1 << 20, true).unwrap().records;
        assert!(file.needs_io(), "the first records are in memory");
        let path = format!("/data/{tp}/{:020}.log", 0);
        test.disk.mount().remove_file(path.as_ref()).unwrap();
        let mut reads = ColdReads::default();
        let began = Instant::now();
        reads.start(&test.leader_context(&settings), &partition, fetch, file, 1 << 20);
        let read = soon(reads.next()).await;
        assert!(matches!(read.found, Err(ReadError::Gone)));
        assert!(began.elapsed() >= MISSING_FILE_PAUSE);
    }
}
