//! Workers of a queue that only pretend to work, and count the records that come twice or out of order.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use highwater_client::{Client, ConsumeError, ConsumerRecord, Offset, PartitionId, QueueConfig, QueueWorker};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::value::read_stamp;
use crate::{MeasurementError, new_histogram};

/// The workers to start, and their simulated work.
#[derive(Debug, Clone)]
pub struct WorkersConfig {
    /// The number of workers. Each is a member of the group, and works on one record at a time.
    pub workers: u32,
    /// The settings of each worker. They must name only one topic.
    pub worker: QueueConfig,
    /// The time for which a worker sleeps before it acknowledges a record.
    pub work: Duration,
    /// The first delivery of one in so many records is released. `None`: all deliveries are accepted.
    pub release_one_in: Option<u64>,
    /// `None`: the records have no stamps, so all of them count and no latency is measured.
    pub stamps: Option<Stamps>,
}

/// Says what the stamps in the records of a [`Load`](crate::Load) mean.
#[derive(Debug, Clone, Copy)]
pub struct Stamps {
    /// The moment from which the stamps count.
    pub began: Instant,
    /// Only records that were due at the producer from this moment on count.
    pub warm: Instant,
    /// The load's [`deliver_in`](crate::Load::deliver_in), which is not a part of the latency.
    pub delay: Duration,
}

/// What the workers have done.
#[derive(Debug, Clone)]
pub struct WorkTotals {
    /// Records that were accepted. Each counts once.
    pub records: u64,
    pub released: u64,
    /// Deliveries of a record that a worker had accepted before.
    pub duplicates: u64,
    /// Deliveries whose work ended after the work on a later record of their key had begun.
    pub out_of_order: u64,
    /// The time that all workers together have spent on `records`.
    pub busy: Duration,
    /// The longest time between the ends of two deliveries.
    pub longest_pause: Duration,
    /// Time from the moment at which a record was due until a worker had it for the first time, in microseconds.
    pub latency: Histogram<u64>,
    /// The beginning of the first work, and the end of the last.
    span: Option<(Instant, Instant)>,
}

impl WorkTotals {
    /// Returns the time from the beginning of the first work to the end of the last.
    pub fn took(&self) -> Duration {
        self.span.map_or(Duration::ZERO, |(first, last)| last.saturating_duration_since(first))
    }
}

/// The state that all workers share.
struct Tally {
    totals: WorkTotals,
    /// For each key, the highest offset on which work has begun.
    newest_begun: HashMap<Bytes, Offset>,
    /// One bit for each accepted record, by its partition and its offset divided by 64.
    accepted: HashMap<(PartitionId, i64), u64>,
}

/// One delivery, after its work.
struct WorkDone<'a> {
    record: &'a ConsumerRecord,
    began: Instant,
    ended: Instant,
    is_accepted: bool,
}

impl Tally {
    fn new() -> Self {
        let totals = WorkTotals {
            records: 0,
            released: 0,
            duplicates: 0,
            out_of_order: 0,
            busy: Duration::ZERO,
            longest_pause: Duration::ZERO,
            latency: new_histogram(),
            span: None,
        };
        Self { totals, newest_begun: HashMap::new(), accepted: HashMap::new() }
    }

    fn begin(&mut self, record: &ConsumerRecord) {
        let Some(key) = &record.key else { return };
        match self.newest_begun.get_mut(key) {
            Some(newest) => *newest = record.offset.max(*newest),
            // The key is copied, because it would keep the whole response in memory.
            None => drop(self.newest_begun.insert(Bytes::copy_from_slice(key), record.offset)),
        }
    }

    fn end(&mut self, WorkDone { record, began, ended, is_accepted }: WorkDone<'_>) {
        let totals = &mut self.totals;
        let newest = record.key.as_ref().and_then(|key| self.newest_begun.get(key));
        totals.out_of_order += u64::from(newest.is_some_and(|newest| *newest > record.offset));
        let (first, last) = totals.span.unwrap_or((began, ended));
        totals.longest_pause = totals.longest_pause.max(ended.saturating_duration_since(last));
        totals.span = Some((first.min(began), last.max(ended)));
        let bits = self.accepted.entry((record.partition, record.offset.get() / 64)).or_default();
        let bit = 1_u64 << (record.offset.get() % 64);
        if *bits & bit != 0 {
            totals.duplicates += 1;
        } else if is_accepted {
            *bits |= bit;
            totals.records += 1;
            totals.busy += ended.saturating_duration_since(began);
        } else {
            totals.released += 1;
        }
    }
}

/// Workers that run in the background. Dropping this value ends them as if their process had died.
pub struct Workers {
    tally: Arc<Mutex<Tally>>,
    stop: watch::Sender<bool>,
    tasks: JoinSet<Result<(), ConsumeError>>,
}

impl Workers {
    /// Starts the workers. Fails if one of their settings can't be used.
    pub fn start(client: &Client, config: &WorkersConfig) -> Result<Self, MeasurementError> {
        let tally = Arc::new(Mutex::new(Tally::new()));
        let (stop, stopped) = watch::channel(false);
        let mut tasks = JoinSet::new();
        for _ in 0..config.workers {
            let worker = client.queue_worker(config.worker.clone())?;
            let config = config.clone();
            let tally = Arc::clone(&tally);
            let mut stopped = stopped.clone();
            tasks.spawn(async move {
                let result = tokio::select! {
                    biased;
                    _ = stopped.changed() => Ok(()),
                    result = work(&worker, &config, &tally) => result,
                };
                worker.close().await;
                result
            });
        }
        Ok(Self { tally, stop, tasks })
    }

    /// Waits until so many records are accepted, or until none was for `silence_max`. Fails if a worker has failed.
    pub async fn wait_for(&mut self, records: u64, silence_max: Duration) -> Result<(), MeasurementError> {
        let mut progress = (0, Instant::now());
        loop {
            if let Some(ended) = self.tasks.try_join_next() {
                ended??;
            }
            let accepted = self.tally.lock().totals.records;
            if accepted > progress.0 {
                progress = (accepted, Instant::now());
            }
            if accepted >= records || progress.1.elapsed() > silence_max {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Lets all workers leave the group, and returns what they have done.
    pub async fn stop(mut self) -> Result<WorkTotals, MeasurementError> {
        // The totals are taken first: a worker that closes releases its records, and others would work on them.
        let totals = self.tally.lock().totals.clone();
        self.stop.send_replace(true);
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        Ok(totals)
    }
}

/// Works on one record after the other, until an error that retrying can't help.
async fn work(worker: &QueueWorker, config: &WorkersConfig, tally: &Mutex<Tally>) -> Result<(), ConsumeError> {
    loop {
        let delivery = worker.recv().await?;
        let record = delivery.record();
        let began = Instant::now();
        let is_first = delivery.delivery_count() == 1;
        let sent =
            config.stamps.and_then(|stamps| Some((stamps, stamps.began + read_stamp(record.value.as_deref()?)?)));
        let counts = config.stamps.is_none() || sent.is_some_and(|(stamps, sent)| sent >= stamps.warm);
        tally.lock().begin(record);
        let ended = if config.work.is_zero() {
            began
        } else {
            tokio::time::sleep(config.work).await;
            Instant::now()
        };
        let fails = config.release_one_in.is_some_and(|every| record.offset.get().unsigned_abs().is_multiple_of(every));
        let is_accepted = !(fails && is_first);
        if counts {
            let mut tally = tally.lock();
            tally.end(WorkDone { record, began, ended, is_accepted });
            if let Some((stamps, sent)) = sent.filter(|_| is_first) {
                let latency = began.saturating_duration_since(sent + stamps.delay);
                tally.totals.latency.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
            }
        }
        // An acceptance that is not confirmed shows as a duplicate.
        drop(if is_accepted { delivery.accept() } else { delivery.release() });
    }
}

#[cfg(test)]
mod tests {
    use highwater_client::{LeaderEpoch, TimestampMs, TopicName};

    use super::*;

    /// Plays steps such as `+a1`, which begins the work on offset 1 with key `a`. `=` accepts, and `-` releases.
    /// Returns the numbers of records, duplicates and records out of order.
    fn play(steps: &'static str) -> (u64, u64, u64) {
        let mut tally = Tally::new();
        let now = Instant::now();
        for step in steps.split(' ') {
            let record = ConsumerRecord {
                topic: TopicName::new("t").unwrap(),
                topic_id: highwater_client::TopicId::NIL,
                partition: PartitionId::new(0),
                offset: Offset::new(step[2..].parse().unwrap()),
                leader_epoch: LeaderEpoch::FIRST,
                timestamp: TimestampMs::new(0),
                key: Some(Bytes::from(&step[1..2])),
                value: None,
                headers: Vec::new(),
            };
            match &step[..1] {
                "+" => tally.begin(&record),
                sign => tally.end(WorkDone { record: &record, began: now, ended: now, is_accepted: sign == "=" }),
            }
        }
        (tally.totals.records, tally.totals.duplicates, tally.totals.out_of_order)
    }

    #[test]
    fn only_records_of_one_key_can_be_out_of_order() {
        assert_eq!(play("+a1 +b2 =b2 =a1 +a3 =a3"), (3, 0, 0));
        assert_eq!(play("+a3 =a3 +a1 =a1"), (2, 0, 1));
        assert_eq!(play("+a1 +a3 =a1 =a3"), (2, 0, 1), "the work on both has overlapped");
    }

    #[test]
    fn a_record_is_a_duplicate_after_an_acceptance_but_not_after_a_release() {
        assert_eq!(play("+a1 -a1 +a1 =a1 +a65 =a65"), (2, 0, 0));
        assert_eq!(play("+a1 =a1 +a1 =a1"), (1, 1, 0));
    }
}
