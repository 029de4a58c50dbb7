//! Keeps expired records that a queue has not finished (Q1).
//!
//! Only the coordinators know all queues of a partition, because a leader unloads idle ones. So between the plan of a
//! deletion by age and the deletion, the leader asks all coordinators of groups. If one of them does not respond, the
//! expired records stay. `retention.bytes` and `retention.queue.wait.max.ms` delete records without asking.
//! A mirror asks too before it follows a deletion of its source, because it can't tell why the source has deleted.
//!
//! **Example**: the records below offset 300 have expired, and `retention.bytes` removes those below 100. Two queues
//! have finished all records below 250 and 400. The leader deletes the segments below 250.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use highwater_limits::LogLimiter;
use highwater_metadata::{ClusterImage, TopicState};
use highwater_types::{
    GROUPS_TOPIC, IsolationLevel, Offset, OffsetAt, TimestampMs, TopicConfig, TopicId, TopicPartition,
};
use parking_lot::Mutex;

use super::Partitions;
use crate::partition::{Expired, MirrorHandle};

/// The lowest offset that a queue has not finished, for each partition that a queue reads.
type QueueStarts = BTreeMap<TopicPartition, Offset>;

type FindQueueStarts =
    Box<dyn Fn(Arc<ClusterImage>, BTreeSet<TopicId>) -> BoxFuture<'static, Result<QueueStarts, String>> + Send + Sync>;

pub(super) struct QueueHolds {
    /// Unset until this broker can reach the coordinators.
    find_starts: OnceLock<FindQueueStarts>,
    /// The partitions in which the last round of retention has kept expired records.
    held: Mutex<BTreeMap<TopicPartition, Expired>>,
    warnings: LogLimiter,
}

impl Default for QueueHolds {
    fn default() -> Self {
        let warnings = LogLimiter::every(Duration::from_secs(600));
        Self { find_starts: OnceLock::new(), held: Mutex::default(), warnings }
    }
}

impl Partitions {
    /// Lets retention ask the coordinators that an image names about the queues of some topics. The error says which
    /// coordinator has not responded. Only the first call has an effect.
    pub fn find_queue_starts_with<F: Future<Output = Result<QueueStarts, String>> + Send + 'static>(
        &self,
        find: impl Fn(Arc<ClusterImage>, BTreeSet<TopicId>) -> F + Send + Sync + 'static,
    ) {
        let _ = self.queue_holds.find_starts.set(Box::new(move |image, topics| find(image, topics).boxed()));
    }

    /// Asks the coordinators about the queues of `topics`. `None`: one of them has not responded. The metadata must
    /// have been [confirmed](Self::confirm_deletion) since the plan, so that no replaced coordinator is asked.
    pub(crate) async fn find_queue_starts(&self, topics: BTreeSet<TopicId>) -> Option<QueueStarts> {
        let image = self.image();
        self.queue_holds.held.lock().retain(|tp, _| image.topic(tp.topic).is_some());
        if topics.is_empty() || image.topic_by_name(GROUPS_TOPIC).is_none() {
            return Some(QueueStarts::new());
        }
        let starts = self.queue_holds.find_starts.get()?(image, topics).await;
        if let Err(error) = &starts
            && let Some(held_back) = self.queue_holds.warnings.admit()
        {
            tracing::warn!(
                error,
                held_back,
                "expired records are kept until all group coordinators say which of them queues still need"
            );
        }
        starts.ok()
    }

    /// Returns the offset below which the `expired` records may be deleted. `starts` is the result of
    /// [`find_queue_starts`](Self::find_queue_starts).
    pub(crate) fn deletable_end(&self, tp: TopicPartition, expired: Expired, starts: Option<&QueueStarts>) -> Offset {
        if !expired.waits_for_queues() {
            return expired.end;
        }
        let needed = starts.map_or(Offset::ZERO, |starts| starts.get(&tp).copied().unwrap_or(Offset::MAX));
        let end = needed.max(expired.unconditional_end).min(expired.end);
        let mut held = self.queue_holds.held.lock();
        if end < expired.end {
            held.insert(tp, expired);
        } else {
            held.remove(&tp);
        }
        end
    }

    /// Deletes the mirrored records below `before`, which the source has deleted, as far as queues allow. Returns
    /// whether all of them are gone. `now` is the time by which records expire.
    pub async fn follow_source_deletion(&self, partition: &MirrorHandle, before: Offset, now: TimestampMs) -> bool {
        if !self.confirm_metadata().await {
            return false;
        }
        let tp = partition.tp();
        let image = self.image();
        let Some(topic) = image.topic(tp.topic) else { return false };
        let unconditional_end = unconditional_mirrored_end(partition, topic, now).await.min(before);
        let expired = Expired { end: before, unconditional_end, retention_ms: topic.config().retention_ms };
        let starts = self.find_queue_starts(expired.waits_for_queues().then_some(tp.topic).into_iter().collect()).await;
        let end = self.deletable_end(tp, expired, starts.as_ref());
        partition.leader_positions().is_ok_and(|here| here.log_start < end)
            && partition.delete_mirrored(end).await.is_ok()
            && end == before
    }

    /// Returns the end of the expired records that a partition keeps for queues. 0: it keeps none.
    pub fn expired_end(&self, tp: TopicPartition) -> Offset {
        let expired = self.queue_holds.held.lock().get(&tp).copied();
        let is_current = |expired: &Expired| {
            self.image().topic(tp.topic).is_some_and(|topic| topic.config().retention_ms == expired.retention_ms)
        };
        expired.filter(is_current).map_or(Offset::ZERO, |expired| expired.end)
    }
}

/// Returns the offset below which mirrored records do not wait for queues once the source has deleted them.
async fn unconditional_mirrored_end(partition: &MirrorHandle, topic: &TopicState, now: TimestampMs) -> Offset {
    // The effective config of a mirrored topic has no retention.
    let Ok(config) = TopicConfig::from_overrides(&topic.configs) else { return Offset::ZERO };
    // The missed records may have had tombstones for the earlier ones.
    let lacks_tombstones =
        config.cleanup_policy.compacts() && topic.unpromoted_mirror().is_some_and(|mirror| mirror.missed.is_some());
    if lacks_tombstones || config.queue_wait_ms_max == Some(0) {
        return Offset::MAX;
    }
    let Some(wait_ms) = config.queue_wait_ms_max else { return Offset::ZERO };
    let cutoff = now.get().saturating_sub_unsigned(wait_ms.saturating_add(config.retention_ms.unwrap_or(0)));
    if cutoff <= 0 {
        return Offset::ZERO;
    }
    let at = OffsetAt::Timestamp(TimestampMs::new(cutoff));
    let first_kept = partition.find_offset(at, IsolationLevel::ReadUncommitted).await;
    first_kept.map_or(Offset::ZERO, |found| found.offset.unwrap_or(Offset::MAX))
}

#[cfg(test)]
pub(crate) mod tests {
    use highwater_metadata::{Record, TopicState};
    use highwater_record::{split, stamp};
    use highwater_storage::sim::SimDisk;
    use highwater_types::TopicName;

    use super::*;
    use crate::partition::Acks;
    use crate::testing::{ME, MIRROR_EPOCH, TestReplicas, batch, eventually, partition_of, settings, three_brokers};

    /// Plays the coordinators of groups.
    #[derive(Clone, Default)]
    pub(crate) struct Coordinators(Arc<Mutex<(Option<QueueStarts>, usize)>>);

    impl Coordinators {
        /// Lets `test` ask coordinators that do not respond yet.
        pub fn connect(test: &mut TestReplicas) -> Self {
            let (id, name) = (TopicId::from_u128(u128::MAX), TopicName::new(GROUPS_TOPIC).unwrap());
            test.replay(Record::TopicCreated { topic: TopicState::new(id, name, Vec::new(), BTreeMap::new()) });
            let this = Self::default();
            let state = Arc::clone(&this.0);
            test.partitions.find_queue_starts_with(move |_, _| {
                let (starts, calls) = &mut *state.lock();
                *calls += 1;
                std::future::ready(starts.clone().ok_or_else(|| "no response".to_owned()))
            });
            this
        }

        pub fn set_start(&self, tp: TopicPartition, start: i64) {
            self.0.lock().0 = Some([(tp, Offset::new(start))].into());
        }

        pub fn calls(&self) -> usize {
            self.0.lock().1
        }
    }

    /// Returns a partition with four segments, which expire immediately.
    async fn expired_partition(config: (&str, &str)) -> (TestReplicas, TopicPartition, Coordinators) {
        let mut settings = settings(ME);
        settings.retention_interval_ms = 2;
        let mut test = TestReplicas::start_with(SimDisk::new(7), three_brokers(), &settings).await;
        let coordinators = Coordinators::connect(&mut test);
        let configs = [("retention.ms", "0"), ("segment.bytes", "20000"), config];
        let tp = partition_of(test.create_topic(1, &[ME], &configs).await, 0);
        for _ in 0..4 {
            test.append(tp, Acks::All, None, batch(&[&"v".repeat(15_000)])).await.unwrap();
        }
        (test, tp, coordinators)
    }

    fn log_start(test: &TestReplicas, tp: TopicPartition) -> i64 {
        test.partition(tp).leader_positions().unwrap().log_start.get()
    }

    #[tokio::test]
    async fn expired_records_stay_until_the_coordinators_say_that_queues_have_finished_them() {
        let (test, tp, coordinators) = expired_partition(("retention.bytes", "-1")).await;
        eventually(|| test.partitions.expired_end(tp).get() == 4 || log_start(&test, tp) > 0).await;
        assert_eq!(log_start(&test, tp), 0, "the coordinators do not respond");
        for start in [0, 2, 4] {
            coordinators.set_start(tp, start);
            let calls = coordinators.calls();
            eventually(|| coordinators.calls() > calls + 1 || log_start(&test, tp) == 4).await;
            assert_eq!(log_start(&test, tp), start);
        }
        assert_eq!(test.partitions.expired_end(tp), Offset::ZERO);
    }

    /// Returns a mirrored partition with four records.
    async fn mirrored_partition(wait_ms: &str) -> (TestReplicas, MirrorHandle, Coordinators) {
        let mut test = TestReplicas::start().await;
        let coordinators = Coordinators::connect(&mut test);
        let tp = test.create_mirrored_topic(&[ME], &[("retention.queue.wait.max.ms", wait_ms)]).await;
        let partition = test.partition(tp).for_mirror();
        let mut bytes = batch(&["a", "b", "c", "d"]).to_vec();
        stamp(&mut bytes, Offset::ZERO, MIRROR_EPOCH);
        partition.append_mirrored(MIRROR_EPOCH, &split(bytes.into()).unwrap()).unwrap();
        eventually(|| test.high_watermark(tp) == 4).await;
        (test, partition, coordinators)
    }

    #[tokio::test]
    async fn a_mirror_follows_the_deletions_of_its_source_as_far_as_queues_have_finished() {
        let (test, partition, coordinators) = mirrored_partition("-1").await;
        let tp = partition.tp();
        let follow = || test.partitions.follow_source_deletion(&partition, Offset::new(3), TimestampMs::new(1));
        assert_eq!((follow().await, log_start(&test, tp)), (false, 0), "the coordinators do not respond");
        coordinators.set_start(tp, 2);
        assert_eq!((follow().await, log_start(&test, tp)), (false, 2));
        coordinators.set_start(tp, 4);
        assert_eq!((follow().await, log_start(&test, tp)), (true, 3));
    }

    #[tokio::test]
    async fn the_limit_of_the_wait_for_queues_applies_to_a_mirrored_topic() {
        for (wait_ms, now, start) in [("0", 1, 3), ("1000", 1, 0), ("1000", i64::MAX / 2, 3)] {
            let (test, partition, _) = mirrored_partition(wait_ms).await;
            test.partitions.follow_source_deletion(&partition, Offset::new(3), TimestampMs::new(now)).await;
            assert_eq!(log_start(&test, partition.tp()), start, "{wait_ms} at {now}");
        }
    }

    #[tokio::test]
    async fn the_limits_of_a_topic_delete_records_without_the_coordinators() {
        for (config, start) in [(("retention.bytes", "20000"), 2), (("retention.queue.wait.max.ms", "1"), 4)] {
            let (test, tp, _) = expired_partition(config).await;
            eventually(|| log_start(&test, tp) == start).await;
        }
        let (test, tp, _) = expired_partition(("retention.queue.wait.max.ms", "3600000")).await;
        eventually(|| test.partitions.expired_end(tp).get() == 4 || log_start(&test, tp) > 0).await;
        assert_eq!(log_start(&test, tp), 0);
    }
}
