//! The writer of a queue's topic: records with and without keys, some with a delivery time.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{Client, Compression, ProducerConfig, ProducerRecord, TimestampMs};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::Queue;
use super::plan::{Keys, one_of};
use crate::history::{Event, QueueEvent, RecordId, Removal, checksum, payload};
use crate::workloads::appends::{record_outcome, writer_event};
use crate::workloads::sleep_unless_stopped;

/// The writer sends a burst after each of these pauses. That makes batches that the broker has to cut.
const PAUSE: Duration = Duration::from_millis(400);
const BURST: u32 = 5;
const BACKLOG: u32 = 600;

impl Queue {
    /// Writes until told to stop, and waits until the outcome of every record is known. `epoch_ms`: the true wall-clock
    /// time at which the history began. Delivery times follow from it, so a wrong clock of this host delays no record.
    pub(super) async fn write(&self, client: &Client, epoch_ms: i64, mut stopping: watch::Receiver<bool>) {
        let history = &self.0.history;
        let topic = self.name();
        let writer = self.0.first_number;
        let compression = one_of(&self.0.random, &[Compression::None, Compression::Lz4, Compression::Zstd]);
        let config = ProducerConfig::default().compression(compression).delivery_timeout(self.0.patience);
        history.record(writer_event(writer, &config));
        let producer = client.producer(config).expect("the settings of a test's producer are allowed");
        let mut outcomes = JoinSet::new();
        let mut ids = (1..).map(|number| RecordId { writer, number });
        let mut burst = Vec::new();
        if self.0.plan.has_backlog {
            let later = |number| (Some(format!("later-{number}").into()), Some(self.millis(16_000..20_000)));
            burst.extend((0..BACKLOG).map(later));
        }
        while sleep_unless_stopped(&mut stopping, PAUSE).await {
            burst.extend((0..BURST).map(|_| (self.draw_key(), self.chance(8).then(|| self.millis(0..5_000)))));
            for ((key, delay), id) in burst.drain(..).zip(&mut ids) {
                let record = self.new_record(id, key, delay, epoch_ms);
                let history = history.clone();
                let topic = Arc::clone(topic);
                match producer.send(record).await {
                    Ok(sent) => _ = outcomes.spawn(async move { record_outcome(&history, id, topic, sent.await) }),
                    Err(error) => record_outcome(&history, id, topic, Err(error)),
                }
            }
        }
        outcomes.join_all().await;
    }

    /// Builds a record that is due after `delay`, and adds it to the history as sent.
    fn new_record(
        &self,
        id: RecordId,
        key: Option<Arc<str>>,
        delay: Option<Duration>,
        epoch_ms: i64,
    ) -> ProducerRecord {
        let topic = Arc::clone(self.name());
        let value = payload(id, 40);
        let checksum = checksum(key.as_deref().map(str::as_bytes), Some(&value));
        let mut record = ProducerRecord::new(Arc::clone(&topic)).value(value);
        if let Some(key) = &key {
            record = record.key(key.to_string());
        }
        if let Some(delay) = delay {
            let until = self.history().now() + delay;
            record = record.deliver_at(TimestampMs::new(epoch_ms + until.as_millis() as i64));
            self.record(QueueEvent::Delayed { id, until });
        }
        self.history().record(Event::Sent { id, topic, checksum, key, tombstone: false, transaction: None });
        record
    }

    fn draw_key(&self) -> Option<Arc<str>> {
        let plan = &self.0.plan;
        if plan.removal != Removal::Compaction && self.chance(10) {
            return None;
        }
        let number = match plan.keys {
            Keys::Few => self.below(6),
            Keys::Hot if self.chance(33) => 0,
            Keys::Hot | Keys::Many => self.below(100),
        };
        Some(format!("key-{number}").into())
    }
}
