//! Makes this broker's reports about the queues that it coordinates.
//!
//! The counters of a partition start again whenever a leader loads the queue's state. So a report has only their growth
//! between samples. Example: the samples of `expired_locks` are 900, 905 and 2. The first one says nothing about the
//! last minutes, and the third one is from a new leader. The report has 7 expired locks.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_coordination::Now;
use highwater_diagnostics::{DeletedRecords, LongLock, LongestDelay, QueueBehind, QueuePartition, QueueReport};
use highwater_types::share::{QueueCounters, QueueStatus, RecordState, UnfinishedRecord};
use highwater_types::{BrokerId, GroupId, MemberId, TopicPartition};

use super::Observer;
use super::gaps::Gaps;
use crate::coordinator::{Coordinators, QueueProgress};
use crate::window::Window;

/// Events are recent for this many times `broker.progress_time_max_ms`.
const RECENT_FACTOR: u32 = 5;
/// A full window or a failed dead letter is reported once it has lasted for this part of `broker.progress_time_max_ms`.
const LASTING_DIVISOR: u32 = 4;
/// The time for which deleted records are reported.
const DELETED_REMEMBERED_MS: i64 = 24 * 3600 * 1000;

/// Describes all queues that this broker coordinates, and takes a sample of them. Asks the leaders of their partitions.
pub(super) async fn report(observer: &Observer, coordinators: &Coordinators) -> Vec<QueueReport> {
    let asked_at = observer.clock.now();
    let queues = coordinators.all_queues().await;
    let now = Now::new(observer.clock.now(), observer.clock.cluster_timestamp());
    observer.measurements.0.lock().queues.sample(queues, observer.partitions.me(), asked_at, now)
}

/// The samples of all queues that this broker coordinates.
pub(super) struct QueueWatches {
    /// `broker.progress_time_max_ms`
    progress_time: Duration,
    by_group: BTreeMap<GroupId, QueueWatch>,
    /// The backlogs of the queues that are behind, and whether these have workers.
    backlogs: Gaps<(GroupId, bool)>,
    /// The time at which the newest counters were sampled.
    counted_at: Duration,
}

struct QueueWatch {
    /// The time of the newest sample.
    seen_at: Duration,
    /// The events since the first sample, in all partitions.
    total: QueueCounters,
    totals: Window<QueueCounters>,
    partitions: BTreeMap<TopicPartition, PartitionWatch>,
}

#[derive(Default)]
struct PartitionWatch {
    /// The counters in the last response of the leader.
    counters: Option<QueueCounters>,
    full_since: Option<Duration>,
    dead_letters_fail_since: Option<Duration>,
    deleted: Option<DeletedRecords>,
    /// The oldest locked record, and the time of the first sample with this delivery of it.
    oldest_lock: Option<(UnfinishedRecord, Duration)>,
    longest_delay: Option<LongestDelay>,
}

impl QueueWatches {
    pub fn new(progress_time: Duration) -> Self {
        let backlogs = Gaps::new(progress_time, progress_time);
        Self { progress_time, by_group: BTreeMap::new(), backlogs, counted_at: Duration::ZERO }
    }

    /// Takes a sample of `queues`, for which the leaders were asked at `asked_at`, and describes them.
    fn sample(&mut self, queues: Vec<QueueProgress>, me: BrokerId, asked_at: Duration, now: Now) -> Vec<QueueReport> {
        // Of two overlapping samples, the second to end can have older counters. That would look like a new leader.
        let is_newest = asked_at >= self.counted_at;
        if is_newest {
            self.counted_at = now.elapsed;
        }
        let mut reports: Vec<QueueReport> =
            queues.into_iter().map(|queue| self.describe(queue, me, is_newest, now)).collect();
        // A queue is missing in a sample if its coordinator was busy. That must not erase its deleted records.
        let recent = self.progress_time * RECENT_FACTOR;
        self.by_group.retain(|_, watch| now.elapsed.saturating_sub(watch.seen_at) <= recent);

        let key = |queue: &QueueReport| (queue.group.clone(), queue.workers > 0);
        let usual = self.progress_time.as_secs_f64();
        let is_behind = |queue: &&QueueReport| queue.backlog() as f64 > queue.finished_per_second() * usual;
        self.backlogs.sample(now.elapsed, reports.iter().filter(is_behind).map(|queue| (key(queue), queue.backlog())));
        for queue in &mut reports {
            let time = self.backlogs.known_for(&key(queue), now.elapsed);
            let rate = self.backlogs.catch_up_rate(&key(queue), now.elapsed, queue.backlog());
            queue.behind = time.zip(rate).map(|(time, catch_up_rate)| QueueBehind { time, catch_up_rate });
        }
        reports
    }

    /// Describes a queue, except for whether it is behind. Its counters are sampled only if they are the newest.
    fn describe(&mut self, queue: QueueProgress, coordinator: BrokerId, is_newest: bool, now: Now) -> QueueReport {
        let recent = self.progress_time * RECENT_FACTOR;
        let lasting = self.progress_time / LASTING_DIVISOR;
        let watch = self.by_group.entry(queue.group.clone()).or_insert_with(|| QueueWatch {
            seen_at: now.elapsed,
            total: QueueCounters::default(),
            totals: Window::new(recent, now.elapsed, QueueCounters::default()),
            partitions: BTreeMap::new(),
        });
        watch.seen_at = now.elapsed;
        watch.partitions.retain(|tp, _| queue.partitions.contains_key(tp));
        let mut partitions = Vec::with_capacity(queue.partitions.len());
        for (tp, status) in queue.partitions {
            let partition = watch.partitions.entry(tp).or_default();
            if is_newest && status.high_watermark.is_some() {
                watch.total += partition.count(status.counters, now);
            }
            partitions.push(partition.describe(tp, status, &queue.members, lasting, now));
        }
        watch.totals.push(now.elapsed, watch.total);
        let (since, before) = watch.totals.oldest();
        QueueReport {
            group: queue.group,
            coordinator,
            workers: u32::try_from(queue.members.len()).unwrap_or(u32::MAX),
            partitions,
            recent: watch.total.since(*before),
            recent_time: now.elapsed.saturating_sub(since),
            behind: None,
        }
    }
}

impl PartitionWatch {
    /// Notes the leader's counters, and returns their growth.
    fn count(&mut self, counters: QueueCounters, now: Now) -> QueueCounters {
        let growth = self.counters.replace(counters).map(|last| counters.since(last)).unwrap_or_default();
        if growth.deleted > 0 {
            let records = growth.deleted + self.deleted.map_or(0, |earlier| earlier.records);
            self.deleted = Some(DeletedRecords { records, noticed_at: now.wall });
        }
        growth
    }

    fn describe(
        &mut self,
        partition: TopicPartition,
        mut status: QueueStatus,
        members: &[MemberId],
        lasting: Duration,
        now: Now,
    ) -> QueuePartition {
        let lasted = |since: &mut Option<Duration>, holds: bool| {
            *since = holds.then(|| since.unwrap_or(now.elapsed));
            since.map(|since| now.elapsed.saturating_sub(since)).filter(|time| *time >= lasting)
        };
        let full_for = lasted(&mut self.full_since, status.is_window_full && status.unread() > Some(0));
        let is_failing = status.dead_letter_error.is_some() && status.dead_letters_pending > 0;
        let dead_letters_fail_for = lasted(&mut self.dead_letters_fail_since, is_failing);
        self.deleted.take_if(|deleted| now.wall.get() - deleted.noticed_at.get() > DELETED_REMEMBERED_MS);
        let is_long = |lock: &LongLock| lock.time >= if lock.is_orphaned { lasting } else { lasting * LASTING_DIVISOR };
        let long_lock = self.watch_oldest_lock(&status, members, now).filter(is_long);
        let longest_delay = self.watch_longest_delay(&status, now);
        if full_for.is_none() {
            status.oldest = Vec::new();
        }
        QueuePartition {
            partition,
            status,
            full_for,
            dead_letters_fail_for,
            deleted: self.deleted,
            long_lock,
            longest_delay,
        }
    }

    fn watch_oldest_lock(&mut self, status: &QueueStatus, members: &[MemberId], now: Now) -> Option<LongLock> {
        let known = self.oldest_lock.take();
        let (record, member) = status.oldest.iter().find_map(|record| {
            if let RecordState::Locked { member } = &record.state { Some((record, member.clone())) } else { None }
        })?;
        let since = known.filter(|(known, _)| known == record).map_or(now.elapsed, |(_, since)| since);
        self.oldest_lock = Some((record.clone(), since));
        let is_orphaned = members.iter().all(|id| id.as_str() != member);
        Some(LongLock { offset: record.offset, member, is_orphaned, time: now.elapsed.saturating_sub(since) })
    }

    fn watch_longest_delay(&mut self, status: &QueueStatus, now: Now) -> Option<LongestDelay> {
        let delays = status.oldest.iter().filter_map(|record| {
            if let RecordState::Delayed { until } = record.state { Some((until, record.offset)) } else { None }
        });
        self.longest_delay = delays.max().map(|(due, offset)| {
            let known = self.longest_delay.filter(|known| known.offset == offset);
            LongestDelay { offset, due, noticed_at: known.map_or(now.wall, |known| known.noticed_at) }
        });
        self.longest_delay
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{Offset, PartitionId, TimestampMs, TopicId};

    use super::*;

    fn watches() -> QueueWatches {
        QueueWatches::new(Duration::from_secs(60))
    }

    /// Returns the status of a partition whose leader responds.
    fn known() -> QueueStatus {
        QueueStatus { high_watermark: Some(Offset::new(0)), ..QueueStatus::default() }
    }

    /// Samples a queue with one partition at `second`. The leader was asked `took` seconds before.
    fn sample_slowly(
        watches: &mut QueueWatches,
        second: u64,
        took: u64,
        members: usize,
        status: QueueStatus,
    ) -> QueueReport {
        let partitions = [(TopicPartition::new(TopicId::from_u128(1), PartitionId::new(0)), status)].into();
        let members = vec![MemberId::new("m").unwrap(); members];
        let queue = QueueProgress { group: GroupId::new("g").unwrap(), members, partitions };
        let now = Now::new(Duration::from_secs(second), TimestampMs::new(second as i64 * 1000));
        watches.sample(vec![queue], BrokerId::new(1), Duration::from_secs(second - took), now).remove(0)
    }

    fn sample(watches: &mut QueueWatches, second: u64, members: usize, status: QueueStatus) -> QueueReport {
        sample_slowly(watches, second, 0, members, status)
    }

    #[test]
    fn only_the_recent_growth_of_counters_is_reported() {
        let counted = |n| QueueStatus {
            counters: QueueCounters { expired_locks: n, deleted: n, ..Default::default() },
            ..known()
        };
        let watches = &mut watches();
        let events = |queue: QueueReport| {
            (queue.recent.expired_locks, queue.partitions[0].deleted.map(|deleted| deleted.records))
        };
        assert_eq!(events(sample(watches, 0, 1, counted(900))), (0, None));
        assert_eq!(events(sample(watches, 30, 1, QueueStatus::default())), (0, None), "the leader does not respond");
        assert_eq!(events(sample(watches, 60, 1, counted(905))), (5, Some(5)));
        assert_eq!(events(sample_slowly(watches, 61, 2, 1, counted(904))), (5, Some(5)), "this sample was overtaken");
        assert_eq!(events(sample(watches, 90, 1, counted(2))), (7, Some(7)), "a new leader counts from 0");
        assert_eq!(events(sample(watches, 390, 1, counted(2))), (0, Some(7)));
        assert_eq!(events(sample(watches, 90_000, 1, counted(2))), (0, None));
    }

    #[test]
    fn a_queue_is_behind_once_its_backlog_has_exceeded_a_minute_of_work_for_a_minute() {
        let status = |ready, accepted| QueueStatus {
            ready,
            delayed: 50_000,
            counters: QueueCounters { accepted, ..Default::default() },
            ..known()
        };
        let watches = &mut watches();
        // The workers finish 600 records in a minute.
        for second in [0, 30, 60, 90] {
            assert_eq!(sample(watches, second, 1, status(500, 10 * second)).behind, None);
        }
        assert_eq!(sample(watches, 120, 1, status(1000, 1200)).behind, None);
        let behind = QueueBehind { time: Duration::from_secs(60), catch_up_rate: -2.0 };
        assert_eq!(sample(watches, 180, 1, status(1120, 1800)).behind, Some(behind));
        assert_eq!(sample(watches, 181, 0, status(1120, 1800)).behind, None, "the last worker has only just left");
        assert!(sample(watches, 241, 0, status(1120, 1800)).behind.is_some());
    }

    #[test]
    fn a_lock_is_reported_once_one_delivery_lasts_and_sooner_without_its_worker() {
        let watches = &mut watches();
        let mut lock_at = |second, members, delivery_count| {
            let state = RecordState::Locked { member: "m".to_owned() };
            let oldest = vec![UnfinishedRecord { offset: Offset::ZERO, delivery_count, state }];
            let partition = sample(watches, second, members, QueueStatus { oldest, ..known() }).partitions.remove(0);
            partition.long_lock.map(|lock| (lock.time.as_secs(), lock.is_orphaned))
        };
        assert_eq!([lock_at(0, 1, 1), lock_at(59, 1, 1), lock_at(60, 1, 1)], [None, None, Some((60, false))]);
        assert_eq!([lock_at(70, 1, 2), lock_at(85, 0, 2)], [None, Some((15, true))]);
    }

    #[test]
    fn a_full_window_and_failing_dead_letters_are_reported_once_they_last() {
        let troubled = QueueStatus {
            high_watermark: Some(Offset::new(5)),
            is_window_full: true,
            dead_letters_pending: 1,
            dead_letter_error: Some("no leader".to_owned()),
            ..known()
        };
        let watches = &mut watches();
        let mut times = |second, status| {
            let partition = sample(watches, second, 1, status).partitions.remove(0);
            [partition.full_for, partition.dead_letters_fail_for].map(|time| time.map(|time| time.as_secs()))
        };
        assert_eq!(times(0, troubled.clone()), [None, None]);
        assert_eq!(times(15, troubled.clone()), [Some(15), Some(15)]);
        let harmless = QueueStatus { read_offset: Offset::new(5), dead_letters_pending: 0, ..troubled.clone() };
        assert_eq!(times(16, harmless), [None, None]);
        assert_eq!(times(17, troubled), [None, None]);
    }
}
