//! Measures the time from the moment at which a record was due until a consumer has it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hdrhistogram::Histogram;
use highwater_client::{Client, ConsumeError, Consumer, ConsumerConfig, StartAt};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::value::read_stamp;
use crate::{MeasurementError, new_histogram};

/// Time without a record after which nobody waits for the missing ones.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A consumer that reads the records of a [`Load`](crate::Load) as they come.
pub struct Arrivals {
    received: Arc<Mutex<Received>>,
    reader: JoinHandle<Result<(), ConsumeError>>,
}

/// The records that the consumer has received.
#[derive(Debug, Clone)]
pub struct Received {
    pub records: u64,
    /// Time from the moment at which a record was due until it was received, in microseconds.
    pub latency: Histogram<u64>,
    /// Time at which the last record was received.
    pub last: Instant,
    /// The end of the warm-up: only records that are due later count. While it is `None`, no record counts.
    warm: Option<Instant>,
}

impl Arrivals {
    /// Begins to read at the end of the topic. `began` is the moment from which the stamps in the records count.
    pub fn start(client: Client, topic: String, began: Instant) -> BoxFuture<'static, Result<Self, MeasurementError>> {
        async move {
            let mut consumer = client.consumer(ConsumerConfig::default());
            consumer.assign_topic(&topic, StartAt::End).await?;
            let received = Received { latency: new_histogram(), records: 0, last: began, warm: None };
            let received = Arc::new(Mutex::new(received));
            let reader = tokio::spawn(measure(consumer, began, Arc::clone(&received)));
            Ok(Self { received, reader })
        }
        .boxed()
    }

    /// Counts the records that are due from `warm` on.
    pub fn count_from(&self, warm: Instant) {
        self.received.lock().warm = Some(warm);
    }

    /// Waits until the consumer has received `records`, or nothing for 10 s. Returns what it has received.
    pub fn wait_for(self, records: u64) -> BoxFuture<'static, Result<Received, MeasurementError>> {
        async move {
            let waiting = Instant::now();
            while !self.reader.is_finished() {
                let (count, last) = {
                    let received = self.received.lock();
                    (received.records, received.last)
                };
                let is_silent = last.elapsed() > SILENCE_MAX && waiting.elapsed() > SILENCE_MAX;
                if count >= records || is_silent {
                    self.reader.abort();
                    let received = self.received.lock().clone();
                    return Ok(received);
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            self.reader.await??;
            let received = self.received.lock().clone();
            Ok(received)
        }
        .boxed()
    }
}

/// Reads until an error that trying again can't help.
async fn measure(mut consumer: Consumer, began: Instant, received: Arc<Mutex<Received>>) -> Result<(), ConsumeError> {
    loop {
        let records = match consumer.poll(Duration::from_secs(1)).await {
            Ok(records) => records,
            Err(error) if error.is_retriable() => continue,
            Err(error) => return Err(error),
        };
        let now = Instant::now();
        let mut received = received.lock();
        for due in records.iter().filter_map(|record| Some(began + read_stamp(record.value.as_deref()?)?)) {
            if received.warm.is_some_and(|warm| due >= warm) {
                let latency = now.saturating_duration_since(due);
                received.latency.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
                received.records += 1;
                received.last = now;
            }
        }
    }
}
