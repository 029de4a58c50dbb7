//! The scrubber reads all committed records of a data directory in the background, on leaders and followers. So
//! corruption is found and [repaired](crate::replication) while other replicas are still intact, even if no consumer
//! reads that far back.
//!
//! **Example.** A data directory has 3 TB, and `broker.scrub_interval_ms` is a week. A pass reads at 10 MB/s, so that
//! it takes half of the week. The next one begins a week after it began.

use std::sync::Arc;
use std::time::Duration;

use highwater_limits::Pacer;
use highwater_settings::BrokerSettings;
use highwater_storage::{DataDir, ReadError, ReadPlan, ScrubProgress, is_out_of_descriptors, run_on};
use highwater_types::{Offset, PartitionId, TimestampMs, TopicId, TopicPartition};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::every;
use crate::clock::Clock;
use crate::metrics::ReplicaMetrics;
use crate::partition::Partition;
use crate::partitions::{Partitions, Turn};

/// Interval at which the scrubber looks whether a pass is due, and at which a running pass saves its progress.
const PERIOD: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 1 << 20;
/// A read counts with at least this size, because it costs a seek.
const READ_BYTES_MIN: u64 = 64 << 10;
/// A small data directory is not read more slowly than this.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// The pause after a read that may succeed when it is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The number of times that a file is not found before it is skipped.
const RETRIES_MAX: u32 = 25;

/// The scrubber of one data directory.
pub(crate) struct Scrubber {
    pub(crate) partitions: Arc<Partitions>,
    pub(crate) dir: Arc<DataDir>,
    pub(crate) clock: Clock,
    pub(crate) metrics: Arc<ReplicaMetrics>,
    pub(crate) schedule: ScrubSchedule,
}

/// Decides when a pass begins, and how fast it reads.
#[derive(Clone, Copy)]
pub(crate) struct ScrubSchedule {
    interval: Duration,
    bytes_per_second_max: u64,
}

impl ScrubSchedule {
    /// Returns `None` if the settings turn the scrubber off.
    pub(crate) fn of(settings: &BrokerSettings) -> Option<Self> {
        let interval =
            Some(Duration::from_millis(settings.scrub_interval_ms)).filter(|interval| !interval.is_zero())?;
        Some(Self { interval, bytes_per_second_max: settings.scrub_bytes_per_second_max })
    }

    /// Returns the pass that has to run now, if any. A pass that began in the future was started by a wrong clock.
    fn due_pass(self, last: Option<ScrubProgress>, now: TimestampMs) -> Option<ScrubProgress> {
        let is_recent = |at: TimestampMs| (0..self.interval.as_millis() as i64).contains(&(now.get() - at.get()));
        match last {
            Some(last) if last.next.is_some() => Some(last),
            Some(last) if is_recent(last.began_at) => None,
            _ => Some(ScrubProgress {
                began_at: now,
                next: Some((TopicPartition::new(TopicId::from_u128(0), PartitionId::new(0)), Offset::ZERO)),
                has_skipped: false,
                verified_at: last.map_or(now, |last| last.verified_at.min(now)),
            }),
        }
    }

    /// Returns the rate at which a pass over `bytes` takes half of the interval, as far as the limits allow.
    fn bytes_per_second(self, bytes: u64) -> u64 {
        let needed = 2.0 * bytes as f64 / self.interval.as_secs_f64();
        (needed as u64).max(BYTES_PER_SECOND_MIN).min(self.bytes_per_second_max)
    }
}

/// The state of a running pass.
struct Pass {
    progress: ScrubProgress,
    bytes_per_second: u64,
    pacer: Pacer,
    saved_at: Instant,
}

impl Scrubber {
    /// Runs passes until the broker stops, and then saves the progress of the pass that this interrupts.
    pub(crate) async fn run(self, stopping: CancellationToken) {
        let mut running = None;
        stopping.run_until_cancelled(self.run_passes(&mut running)).await;
        if let Some(pass) = running.as_mut().filter(|_| !self.dir.status().is_stalled()) {
            self.save(pass).await;
        }
    }

    async fn run_passes(&self, running: &mut Option<Pass>) {
        let mut interval = every(PERIOD.min(self.schedule.interval / 4));
        while self.dir.status().offline_reason().is_none() {
            interval.tick().await;
            if let Some(progress) = self.schedule.due_pass(self.dir.scrub_progress(), self.clock.cluster_timestamp()) {
                self.run_pass(progress, running).await;
                *running = None;
            }
        }
    }

    async fn run_pass(&self, progress: ScrubProgress, running: &mut Option<Pass>) {
        let Some((first, first_offset)) = progress.next else { return };
        let mut logs = Vec::new();
        let mut bytes = 0;
        let note_log = |partition: &Partition| {
            if Arc::ptr_eq(&partition.dir(), &self.dir) {
                bytes += partition.replica_size().map_or(0, |size| size.bytes.max(READ_BYTES_MIN));
                logs.push(partition.tp());
            }
        };
        self.partitions.for_each(note_log).await;
        let bytes_per_second = self.schedule.bytes_per_second(bytes);
        let pass =
            running.insert(Pass { progress, bytes_per_second, pacer: Pacer::default(), saved_at: Instant::now() });
        self.save(pass).await;
        let mut turn = Turn::default();
        for tp in logs.into_iter().filter(|tp| *tp >= first) {
            turn.count_partition().await;
            self.scrub_log(tp, if tp == first { first_offset } else { Offset::ZERO }, pass).await;
            pass.progress.has_skipped |= self.partitions.find(tp).is_ok_and(|partition| partition.is_unopened());
        }
        pass.progress.next = None;
        if !pass.progress.has_skipped {
            pass.progress.verified_at = self.clock.cluster_timestamp();
        }
        self.save(pass).await;
    }

    /// Verifies a log from `from` up to the end that it has now, and notes its corruption.
    async fn scrub_log(&self, tp: TopicPartition, mut from: Offset, pass: &mut Pass) {
        let find = || self.partitions.find(tp).ok();
        let Some((offsets, _)) = find().and_then(|partition| partition.positions().ok()) else { return };
        let mut suspected = None;
        let mut retries = 0;
        while let Some(partition) = find()
            && let Some(planned) = partition.plan_scrub(from..offsets.end, READ_BYTES)
        {
            let plan = match planned {
                Ok(read) => ReadPlan::File(read),
                Err(known) => {
                    from = known.end;
                    continue;
                }
            };
            let segment_end = plan.records_end();
            let read = plan.read().await.map(ReadPlan::Cached);
            let mut pause = RETRY_PAUSE;
            match read {
                Ok(records) => {
                    let Some(bytes) = records.cached_bytes().filter(|bytes| *bytes > 0) else { break };
                    self.metrics.scrubbed_bytes.add(bytes as u64);
                    let now = Instant::now();
                    pass.pacer.charge(READ_BYTES_MIN.max(bytes as u64), pass.bytes_per_second, now);
                    pause = pass.pacer.ready_at() - now;
                    (from, suspected, retries) = (records.records_end(), None, 0);
                }
                // A truncation or a repair may have changed the file during the read. So only a second read is proof.
                Err(ReadError::Corrupt(range)) if suspected.replace(range) != Some(range) => continue,
                Err(ReadError::Corrupt(range)) => {
                    self.metrics.scrubbed_corruptions.inc();
                    partition.note_corruption(range);
                    (from, pause) = (range.end.max(from.next()), Duration::ZERO);
                }
                Err(ReadError::Gone) if retries < RETRIES_MAX => {
                    partition.note_missing_file();
                    retries += 1;
                }
                Err(ReadError::Io { source, .. }) if is_out_of_descriptors(&source) => {}
                Err(error) => {
                    // The read has marked the segment as unreadable, which starts its repair.
                    self.metrics.scrub_read_errors.inc();
                    tracing::error!(
                        partition = %tp, %error,
                        "the scrubber can't read a segment, and skips the rest of it; check the disk"
                    );
                    (from, pass.progress.has_skipped) = (segment_end, true);
                }
            }
            drop(partition);
            pass.progress.next = Some((tp, from));
            if pass.saved_at.elapsed() >= PERIOD {
                self.save(pass).await;
            }
            sleep(pause).await;
        }
    }

    async fn save(&self, pass: &mut Pass) {
        let dir = Arc::clone(&self.dir);
        let progress = pass.progress;
        if dir.status().offline_reason().is_none()
            && let Err(error) = run_on(&**self.dir.disk(), move || dir.save_scrub_progress(progress)).await.flatten()
        {
            tracing::warn!(path = %self.dir.path().display(), %error, "can't save the progress of the scrubber");
        }
        pass.saved_at = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, partition_of, settings, three_brokers};

    const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

    #[test]
    fn a_pass_is_due_once_a_week_and_takes_half_of_it() {
        let schedule = ScrubSchedule::of(&BrokerSettings::default()).unwrap();
        let at = |time: Duration| TimestampMs::new(time.as_millis() as i64);
        let first = schedule.due_pass(None, at(WEEK)).unwrap();
        assert_eq!(schedule.due_pass(Some(first), at(5 * WEEK)), Some(first), "an interrupted pass continues");
        let ended = Some(ScrubProgress { next: None, ..first });
        let is_due = |time| schedule.due_pass(ended, at(time)).is_some();
        assert_eq!([WEEK / 2, WEEK, 2 * WEEK - PERIOD, 2 * WEEK].map(is_due), [true, false, false, true]);
        let rates = [0, 3_024_000_000_000, u64::MAX].map(|bytes| schedule.bytes_per_second(bytes));
        assert_eq!(rates, [BYTES_PER_SECOND_MIN, 10_000_000, 64 << 20]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pass_keeps_its_rate_and_continues_after_a_restart() {
        let settings = BrokerSettings { scrub_bytes_per_second_max: 60 << 10, ..settings(ME) };
        let mut test =
            TestReplicas::start_with(highwater_storage::sim::SimDisk::new(1), three_brokers(), &settings).await;
        let tp = partition_of(test.create_topic(1, &[ME], &[("retention.ms", "-1")]).await, 0);
        let value = "v".repeat(600 << 10);
        for _ in 0..6 {
            test.append(tp, Acks::All, None, batch(&[&value])).await.unwrap();
        }
        // The first pass begins after a minute, and each batch takes 10 s. So only the shutdown saves the progress.
        sleep(PERIOD + Duration::from_secs(25)).await;
        let size = batch(&[&value]).len() as u64;
        assert_eq!(test.metrics.scrubbed_bytes.get(), 3 * size);
        let image = test.image.clone();
        let test = TestReplicas::start_with(test.shut_down(11).await, image, &settings).await;
        sleep(10 * PERIOD).await;
        assert_eq!(test.metrics.scrubbed_bytes.get(), 3 * size);
        assert_eq!(test.partition(tp).dir().scrub_progress().unwrap().next, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_segment_that_can_t_be_read_is_reported_and_its_pass_does_not_count() {
        let settings = BrokerSettings { scrub_interval_ms: 10_000, ..settings(ME) };
        let mut test =
            TestReplicas::start_with(highwater_storage::sim::SimDisk::new(1), three_brokers(), &settings).await;
        let tp = partition_of(test.create_topic(1, &[ME], &[("retention.ms", "-1")]).await, 0);
        test.append(tp, Acks::All, None, batch(&["a"])).await.unwrap();
        let has_full_pass = || test.partitions.scrub_age(&test.partition(tp).dir()) < Duration::from_secs(15);
        sleep(Duration::from_secs(16)).await;
        test.disk.fail_reads(Some(".log"));
        sleep(Duration::from_secs(20)).await;
        assert_eq!((test.metrics.scrub_read_errors.get(), has_full_pass()), (2, false));
        assert!(test.partition(tp).is_idle() && test.partitions.unusable().contains(&tp));
        test.disk.fail_reads(None);
        sleep(Duration::from_secs(10)).await;
        assert_eq!((test.metrics.scrub_read_errors.get(), has_full_pass()), (2, true));
    }
}
