//! Readers without a group: those that follow a topic, those that come and go, and those that read it whole.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use highwater_types::Offset;
use tokio::time::{Instant, sleep};

use super::App;
use super::admin::Listed;
use crate::history::{Event, PartitionName, ProgressSignal};
use crate::kafka::consumer::{Consumer, ConsumerConfig, OffsetReset, Position};
use crate::workloads::{Fallible, PAUSE};

/// The timeout of a poll.
pub(super) const POLL: Duration = Duration::from_millis(300);
/// A visitor leaves after this many records, so that a long history does not grow with the square of its length.
const VISIT_RECORDS_MAX: usize = 200;

/// A consumer of all partitions of a topic.
pub(super) struct Reader {
    pub number: u32,
    pub topic: Arc<str>,
    pub consumer: Consumer,
}

impl Reader {
    /// Returns whether the reader has fetched from each partition of the listed topic, and is at its end or beyond.
    pub fn has_fetched_to(&self, ends: &Listed) -> bool {
        ends.offsets.iter().zip(0..).all(|(end, partition)| {
            self.consumer.fetched_from(partition) == Some(ends.topic_id)
                && self.consumer.position(partition).is_some_and(|position| position.offset >= *end)
        })
    }

    /// Polls until [`Self::has_fetched_to`] holds.
    async fn read_to(&mut self, ends: &Listed) {
        while !self.has_fetched_to(ends) {
            self.consumer.poll(PAUSE).await;
        }
    }
}

impl App {
    /// Draws the settings of a consumer. Small fetches end within the log, and within transactions.
    pub(super) fn consumer_config(&self, reset: OffsetReset, read_committed: bool) -> ConsumerConfig {
        let partition_bytes_max = if self.one_in(4) { 2_048 } else { 1 << 20 };
        ConsumerConfig { flavor: self.flavor(), reset, read_committed, partition_bytes_max }
    }

    pub(super) fn any_reset(&self) -> OffsetReset {
        if self.one_in(2) { OffsetReset::Earliest } else { OffsetReset::Latest }
    }

    /// Creates a reader that begins where `reset` says.
    pub(super) fn reader(&self, topic: &Arc<str>, reset: OffsetReset, read_committed: bool) -> Reader {
        let number = self.number();
        let config = self.consumer_config(reset, read_committed);
        let mut consumer = Consumer::new(self.connect(config.flavor, number), self.history(), number, topic, config);
        self.partitions().for_each(|partition| consumer.assign(partition, None));
        Reader { number, topic: Arc::clone(topic), consumer }
    }

    /// Reads until the load ends. A slow reader spends up to three seconds on other work now and then.
    pub(super) async fn follow(&self, reader: &mut Reader, is_slow: bool) {
        while !self.is_stopping() {
            reader.consumer.poll(POLL).await;
            if is_slow && self.one_in(3) {
                self.pause(self.millis(0..3_000)).await;
            }
        }
    }

    /// Starts one short-lived reader after the other, until the load ends.
    pub(super) async fn visit(&self, read_committed: bool) {
        while self.pause(self.millis(1_000..5_000)).await {
            let mut reader = self.reader(&self.name, self.any_reset(), read_committed);
            let until = Instant::now() + self.millis(200..1_500);
            let mut read = 0;
            while Instant::now() < until && read < VISIT_RECORDS_MAX {
                read += reader.consumer.poll(POLL).await.len();
            }
        }
    }

    /// Shows that a reader that ran during the faults reaches the end of its topic.
    pub(super) async fn catch_up(&self, mut reader: Reader) -> Fallible<()> {
        let signal = ProgressSignal::CaughtUp { reader: reader.number, topic: Arc::clone(&reader.topic) };
        let read = async {
            let ends = self.admin().list_offsets(&reader.topic, OffsetReset::Latest).await?;
            reader.read_to(&ends).await;
            Ok(())
        };
        self.show(signal, read).await
    }

    /// Shows that all replicas of a topic are in sync.
    pub(super) async fn show_in_sync(&self, topic: &str) -> Fallible<()> {
        let shown = self.partitions().map(|index| {
            let is_in_sync = move || async move {
                let found = self.admin().describe(topic).await.ok()?.ok()?.partitions.remove(&index)?;
                (found.leader.is_some() && found.isr.len() == found.replicas.len()).then_some(())
            };
            self.show(
                ProgressSignal::InSync { partition: PartitionName::new(topic, index.unsigned_abs()) },
                async move {
                    while is_in_sync().await.is_none() {
                        sleep(2 * PAUSE).await;
                    }
                    Ok(())
                },
            )
        });
        try_join_all(shown).await.map(drop)
    }

    /// Reads a topic up to its high watermarks, and records that. The reader asks for offset 0, so the oracle judges
    /// its reset if the log begins later. A reader of committed records waits until open transactions have ended.
    pub(super) async fn read_whole(&self, topic: &Arc<str>, read_committed: bool) -> Fallible<()> {
        let history = self.history();
        let began = self.history().now();
        let ends = self.admin().list_offsets(topic, OffsetReset::Latest).await?;
        let mut reader = self.reader(topic, OffsetReset::Earliest, read_committed);
        self.partitions()
            .for_each(|partition| reader.consumer.assign(partition, Some(Position { offset: 0, epoch: -1 })));
        let patience = self.config().patience;
        let read = tokio::time::timeout(patience, reader.read_to(&ends)).await;
        read.map_err(|_| format!("{topic} was not read up to the offsets {:?} within {patience:?}", ends.offsets))?;
        // Retention may have deleted records during the read.
        let asked = history.now();
        let starts = self.admin().list_offsets(topic, OffsetReset::Earliest).await?;
        for ((start, end), partition) in starts.offsets.into_iter().zip(ends.offsets).zip(0..) {
            let partition = reader.consumer.name_of(partition);
            let from = Offset::new(start);
            let to = Offset::new(end);
            history.record(Event::Starts { partition: partition.clone(), offset: from, asked });
            history.record(Event::ReadWhole { reader: reader.number, partition, from: from.min(to), to, began });
        }
        Ok(())
    }
}
