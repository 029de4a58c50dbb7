//! A reader of old records. In a tiered topic they are only in the bucket.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{Client, ConsumeError, ConsumerConfig, ConsumerRecord, OffsetAt, Position, StartAt};
use highwater_env::{Entropy, SeededEntropy};
use highwater_types::{IsolationLevel, LeaderEpoch, Offset};
use tokio::sync::watch;
use tokio::time::timeout;

use super::readers::{Reader, read_event, record_out_of_range};
use super::{PAUSE, sleep_unless_stopped};
use crate::history::{Event, History, PartitionName, ResetCause};

/// The pause between two replays.
const INTERVAL: Duration = Duration::from_millis(500);
/// A replay is given up after this time.
const REPLAY_MAX: Duration = Duration::from_secs(3);
/// Fetches are small, so that they end within objects and within transactions.
const FETCH_BYTES: u32 = 2_048;

/// Reads a few records from a random offset, again and again.
pub struct Replayer {
    pub client: Client,
    pub history: History,
    pub reader: Reader,
    pub topic: Arc<str>,
    pub random: SeededEntropy,
}

impl Replayer {
    /// Runs until told to stop.
    pub async fn run(self, mut stopping: watch::Receiver<bool>) {
        if self.reader.isolation == IsolationLevel::ReadCommitted {
            self.history.record(Event::ReadsCommitted { reader: self.reader.number });
        }
        while sleep_unless_stopped(&mut stopping, INTERVAL).await {
            // The leader or the bucket may be unavailable.
            let _ = timeout(REPLAY_MAX, self.replay()).await;
        }
    }

    /// Reads from a random offset. Then asks one further question about these records. `None`: a request has failed.
    async fn replay(&self) -> Option<()> {
        let (partition, offset) = self.draw_offset().await?;
        self.history.record(Event::Sought {
            reader: self.reader.number,
            partition: partition.clone(),
            to: Some(offset),
        });
        let (record, position) = self.read(&partition, StartAt::Offset(offset)).await.ok()?;
        match self.random.below(3) {
            0 => self.search_by_time(partition, &record).await?,
            1 => self.resume(partition, position).await,
            _ => self.resume_diverged(partition, position).await,
        }
        Some(())
    }

    async fn draw_offset(&self) -> Option<(PartitionName, Offset)> {
        let admin = self.client.admin();
        let starts = admin.list_offsets(&self.topic, OffsetAt::Earliest).await.ok()?;
        let ends = admin.list_offsets(&self.topic, OffsetAt::Latest).await.ok()?;
        let (partition, start) = starts.get(self.random.below(starts.len() as u64) as usize)?;
        let (start, end) = (start.offset?, ends.iter().find(|(id, _)| id == partition)?.1.offset?);
        let records = u64::try_from(end.get() - start.get()).ok().filter(|records| *records > 0)?;
        let offset = Offset::new(start.get() + self.random.below(records) as i64);
        Some((PartitionName { topic: Arc::clone(&self.topic), partition: *partition }, offset))
    }

    async fn search_by_time(&self, partition: PartitionName, record: &ConsumerRecord) -> Option<()> {
        let asked = self.history.now();
        let found = self.client.admin().list_offsets(&self.topic, OffsetAt::Timestamp(record.timestamp)).await.ok()?;
        let offset = found.iter().find(|(id, _)| *id == partition.partition)?.1.offset;
        self.history.record(Event::FoundByTime { partition, timestamp_ms: record.timestamp.get(), offset, asked });
        Some(())
    }

    /// Continues with a new consumer, whose position the leader must confirm.
    async fn resume(&self, partition: PartitionName, position: Position) {
        if let Err(ConsumeError::LogTruncated { diverged_at, .. }) =
            self.read(&partition, StartAt::Position(position)).await
        {
            self.history.record(Event::Reset {
                reader: self.reader.number,
                partition,
                from: position.offset,
                to: diverged_at,
                to_latest: false,
                cause: ResetCause::Truncation,
            });
        }
    }

    /// Continues like a consumer whose last record is from the previous leader epoch, and was truncated since.
    async fn resume_diverged(&self, partition: PartitionName, position: Position) {
        let leader_epoch = LeaderEpoch::new(position.leader_epoch.get() - 1);
        if leader_epoch > LeaderEpoch::FIRST
            && self.read(&partition, StartAt::Position(Position { leader_epoch, ..position })).await.is_ok()
        {
            self.history.record(Event::DivergenceMissed { partition, offset: position.offset, leader_epoch });
        }
    }

    /// Polls a new consumer until it returns records. Returns the last of them, and the position after it.
    async fn read(&self, partition: &PartitionName, from: StartAt) -> Result<(ConsumerRecord, Position), ConsumeError> {
        let Reader { number, isolation } = self.reader;
        let config = ConsumerConfig::default().isolation(isolation).partition_bytes_max(FETCH_BYTES);
        let mut consumer = self.client.consumer(config);
        consumer.assign([(&*self.topic, partition.partition, from)]).await?;
        loop {
            let polled = consumer.poll(PAUSE).await;
            let mut records =
                polled.inspect_err(|error| record_out_of_range(&self.history, number, partition, error))?;
            records.iter().for_each(|record| self.history.record(read_event(number, &self.topic, record)));
            if let Some(last) = records.pop().zip(consumer.position(&self.topic, partition.partition)) {
                return Ok(last);
            }
        }
    }
}
