//! Producers that send at a fixed rate, or as fast as they can.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use hdrhistogram::Histogram;
use highwater_client::{
    Client, Delivery, FlushError, ProduceError, Producer, ProducerConfig, ProducerRecord, TimestampMs, TopicRef,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;

use crate::value::{record_key, record_value};
use crate::{MeasurementError, new_histogram};

/// The most latencies that are measured each second at a fixed rate. They are enough for the 99.9th percentile, and
/// more would slow the client down.
const SAMPLES_PER_SECOND: u64 = 20_000;
/// Time between two checks for records that are due at a fixed rate. The runtime's timers are exact to a millisecond
/// only, and their delay would be measured as latency of the cluster.
const TICK: Duration = Duration::from_micros(200);

/// Records to send, and how.
#[derive(Debug, Clone)]
pub struct Load {
    /// Bytes of each record's value. At least 16.
    pub record_size: usize,
    /// Records a second, of all producers together. `None`: as many as are taken.
    pub rate: Option<u64>,
    /// The time after the warm-up.
    pub duration: Duration,
    /// Producers, each with its own connections.
    pub producers: u32,
    /// The number of different keys. `None`: records have no key.
    pub keys: Option<u64>,
    /// Queues deliver each record only this long after it was due at the producer.
    pub deliver_in: Option<Duration>,
    pub config: ProducerConfig,
}

/// The result of a load, without the warm-up.
pub struct LoadTotals {
    /// Records that were acknowledged or, with `acks=none`, sent.
    pub records: u64,
    pub failed: u64,
    pub first_failure: Option<String>,
    pub took: Duration,
    /// Time until the acknowledgement, in microseconds. At a fixed rate it counts from the moment at which the record
    /// was due, otherwise from the sending.
    pub latency: Histogram<u64>,
}

/// The state that all senders of a load share.
struct LoadState {
    /// The moment from which the stamps in the records count.
    began: Instant,
    warm: Instant,
    end: Instant,
    latency: Mutex<Histogram<u64>>,
    sent: AtomicU64,
}

impl Load {
    /// Runs the load. The stamps in the records count from `began`. Only records that are due from `warm` on are
    /// measured.
    pub fn run(
        self,
        client: &Client,
        topic: &str,
        began: Instant,
        warm: Instant,
    ) -> BoxFuture<'static, Result<LoadTotals, MeasurementError>> {
        let client = client.clone();
        let topic = TopicRef::from(topic);
        async move {
            let state = Arc::new(LoadState {
                began,
                warm,
                end: warm + self.duration,
                latency: Mutex::new(new_histogram()),
                sent: AtomicU64::new(0),
            });
            let mut senders = JoinSet::new();
            for index in 0..self.producers {
                let producer = client.producer(self.config.clone())?;
                let load = self.clone();
                let sender = Sender { producer, topic: topic.clone(), index, load, warm_up: WarmUp::default() };
                senders.spawn(sender.run(Arc::clone(&state)));
            }
            let mut failed = 0;
            let mut first_failure = None;
            while let Some(done) = senders.join_next().await {
                if let Some((count, first)) = done?? {
                    failed += count;
                    first_failure.get_or_insert(first);
                }
            }
            let took = state.warm.elapsed();
            let latency = state.latency.lock().clone();
            let records = state.sent.load(Ordering::Relaxed).saturating_sub(failed);
            Ok(LoadTotals { records, failed, first_failure, took, latency })
        }
        .boxed()
    }
}

struct Sender {
    producer: Producer,
    topic: TopicRef,
    index: u32,
    load: Load,
    warm_up: WarmUp,
}

/// The records of the warm-up. They are not part of the result, and neither are those of them that fail.
#[derive(Default)]
struct WarmUp {
    /// The deliveries of the last records, from the first one on that is not settled.
    open: VecDeque<Delivery>,
    failed: u64,
}

impl WarmUp {
    fn add(&mut self, delivery: Delivery) {
        self.open.push_back(delivery);
        self.count_settled();
    }

    fn count_settled(&mut self) {
        while let Some(result) = self.open.front().and_then(Delivery::result) {
            self.failed += u64::from(result.is_err());
            self.open.pop_front();
        }
    }
}

/// The number of records that failed after the warm-up, and the first error of the whole load.
type Failures = Option<(u64, String)>;

/// Leaves out the records of the warm-up that failed.
fn failures_after_warm_up(all: &FlushError, failed_in_warm_up: u64) -> Failures {
    let failed = all.failed.saturating_sub(failed_in_warm_up);
    (failed > 0).then(|| (failed, all.first.to_string()))
}

impl Sender {
    async fn run(mut self, state: Arc<LoadState>) -> Result<Failures, MeasurementError> {
        let (samples_in, samples) = mpsc::unbounded_channel();
        let sampler = tokio::spawn(measure_latencies(samples, Arc::clone(&state)));
        let stopped = match self.load.rate {
            Some(rate) => self.send_at_rate(rate, &state, &samples_in).await,
            None => self.send_unpaced(&state, &samples_in).await,
        };
        drop(samples_in);
        let flushed = self.producer.close().await;
        sampler.await?;
        stopped?;
        // The producer is closed, so all records are settled.
        self.warm_up.count_settled();
        Ok(flushed.err().and_then(|error| failures_after_warm_up(&error, self.warm_up.failed)))
    }

    /// Sends at a fixed rate, as an open loop: record n is due n intervals after the start, whatever happened to the
    /// others.
    ///
    /// Example: at 1000 records/s, record 500 is due after 500 ms. If the client can't send until 600 ms, it then sends
    /// records 500 to 600 in one burst. The latency of record 500 includes the 100 ms that it was late.
    async fn send_at_rate(&mut self, rate: u64, state: &LoadState, samples: &Samples) -> Result<(), ProduceError> {
        let interval = Duration::from_secs_f64(f64::from(self.load.producers) / rate as f64);
        let every = (rate / SAMPLES_PER_SECOND).max(1);
        let start = Instant::now() + interval.mul_f64(f64::from(self.index) / f64::from(self.load.producers));
        let ticks = start_ticker(interval.max(TICK));
        let mut number = 0;
        loop {
            let now = Instant::now();
            loop {
                let due = start + interval.mul_f64(number as f64);
                if due >= state.end {
                    return Ok(());
                }
                if due > now {
                    break;
                }
                self.send(number, due, state, samples, every).await?;
                number += 1;
            }
            ticks.notified().await;
        }
    }

    async fn send_unpaced(&mut self, state: &LoadState, samples: &Samples) -> Result<(), ProduceError> {
        let mut number = 0;
        let mut now = Instant::now();
        // The clock is read once for 32 records. At a million records a second, reading it takes a noticeable part of
        // the time.
        while now < state.end {
            for _ in 0..32 {
                self.send(number, now, state, samples, 64).await?;
                number += 1;
            }
            now = Instant::now();
        }
        Ok(())
    }

    async fn send(
        &mut self,
        number: u64,
        due: Instant,
        state: &LoadState,
        samples: &Samples,
        every: u64,
    ) -> Result<(), ProduceError> {
        let stamp = due.saturating_duration_since(state.began);
        let mut record = ProducerRecord::new(&self.topic).value(record_value(stamp, number, self.load.record_size));
        if let Some(keys) = self.load.keys {
            record = record.key(record_key(number, keys));
        }
        if let Some(delay) = self.load.deliver_in {
            let since_1970 = (SystemTime::now() - due.elapsed() + delay).duration_since(SystemTime::UNIX_EPOCH);
            let ms = since_1970.unwrap_or_default().as_micros().div_ceil(1000);
            record = record.deliver_at(TimestampMs::new(i64::try_from(ms).unwrap_or(i64::MAX)));
        }
        let delivery = self.producer.send(record).await?;
        if due < state.warm {
            self.warm_up.add(delivery);
            return Ok(());
        }
        state.sent.fetch_add(1, Ordering::Relaxed);
        if number.is_multiple_of(every) {
            // Sending fails only if the sampler has failed, which `run` reports.
            let _ = samples.send((due, delivery));
        }
        Ok(())
    }
}

/// Starts a thread that notifies the returned value once each `period`, until the value is dropped.
fn start_ticker(period: Duration) -> Arc<Notify> {
    let ticks = Arc::new(Notify::new());
    let ticking = Arc::downgrade(&ticks);
    std::thread::spawn(move || {
        while let Some(ticks) = ticking.upgrade() {
            ticks.notify_one();
            drop(ticks);
            std::thread::sleep(period);
        }
    });
    ticks
}

type Samples = mpsc::UnboundedSender<(Instant, Delivery)>;

/// Awaits sampled records, and adds their latencies to those of the load.
async fn measure_latencies(mut samples: mpsc::UnboundedReceiver<(Instant, Delivery)>, state: Arc<LoadState>) {
    let mut open = FuturesUnordered::new();
    let mut latency = new_histogram();
    let mut take = |settled: Option<Instant>| {
        if let Some(due) = settled {
            latency.saturating_record(u64::try_from(due.elapsed().as_micros()).unwrap_or(u64::MAX));
        }
    };
    loop {
        tokio::select! {
            biased;
            Some(settled) = open.next(), if !open.is_empty() => take(settled),
            sample = samples.recv() => match sample {
                Some((due, delivery)) => open.push(async move { delivery.await.ok().map(|_| due) }),
                None => break,
            },
        }
    }
    while let Some(settled) = open.next().await {
        take(settled);
    }
    // Adding can't fail, because both histograms have the same bounds.
    let _ = state.latency.lock().add(latency);
}

#[cfg(test)]
mod tests {
    use highwater_client::{ErrorCode, Outcome, ProduceError};

    use super::*;

    #[test]
    fn records_that_failed_in_the_warm_up_are_not_subtracted_from_those_after_it() {
        let first = ProduceError {
            code: ErrorCode::RequestTimedOut,
            message: "too late".into(),
            outcome: Outcome::NotApplied,
            topic: "t".into(),
            partition: None,
            attempts: 1,
        };
        let all = FlushError { failed: 5, first };
        assert_eq!(failures_after_warm_up(&all, 5), None);
        assert_eq!(failures_after_warm_up(&all, 3).map(|(failed, _)| failed), Some(2));
    }
}
