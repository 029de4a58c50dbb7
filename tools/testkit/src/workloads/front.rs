//! A reader that asks where partitions begin, and then tries to read the deleted records before that offset.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{Client, ConsumeError, ConsumerConfig, Offset, OffsetAt, PartitionId, StartAt};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::readers::{read_event, record_out_of_range};
use super::sleep_unless_stopped;
use crate::history::{Event, History, PartitionName};

/// The reader waits this long for a response to a read of a deleted record.
const RESPONSE_MAX: Duration = Duration::from_secs(5);

/// Tries to read deleted records of one partition after the other.
pub struct FrontReader {
    pub client: Client,
    pub history: History,
    pub topic: Arc<str>,
    pub partitions: u32,
    pub reader: u32,
    /// The pause between two partitions.
    pub every: Duration,
}

impl FrontReader {
    /// Tries to read the last record before the log start offset of each partition in turn, until told to stop.
    pub async fn read_deleted(self, mut stopping: watch::Receiver<bool>) {
        let mut turn = 0;
        while sleep_unless_stopped(&mut stopping, self.every).await {
            if let Some((partition, start, _)) = self.next_partition(&mut turn).await {
                self.read_before(&partition, start).await;
            }
        }
    }

    /// The next partition in turn, with its log start offset and log end offset. `None` if its leader does not
    /// respond.
    pub(super) async fn next_partition(&self, turn: &mut u32) -> Option<(PartitionName, Offset, Offset)> {
        *turn += 1;
        let partition =
            PartitionName { topic: Arc::clone(&self.topic), partition: PartitionId::new(*turn % self.partitions) };
        let admin = self.client.admin();
        let asked = self.history.now();
        let of = |found: Vec<(PartitionId, highwater_client::TimestampedOffset)>| {
            found.into_iter().find(|(id, _)| *id == partition.partition)?.1.offset
        };
        let start = of(admin.list_offsets(&self.topic, OffsetAt::Earliest).await.ok()?)?;
        self.history.record(Event::Starts { partition: partition.clone(), offset: start, asked });
        let end = of(admin.list_offsets(&self.topic, OffsetAt::Latest).await.ok()?)?;
        Some((partition, start, end))
    }

    /// Starts a new reader at the last offset before `start`, and records what it is told. Does nothing if `start` is
    /// 0.
    pub(super) async fn read_before(&self, partition: &PartitionName, start: Offset) {
        let Some(at) = start.get().checked_sub(1).filter(|at| *at >= 0).map(Offset::new) else { return };
        let history = &self.history;
        let reader = self.reader;
        let until = Instant::now() + RESPONSE_MAX;
        let mut consumer = self.client.consumer(ConsumerConfig::default());
        history.record(Event::Sought { reader, partition: partition.clone(), to: Some(at) });
        let mut assigned = false;
        while Instant::now() < until {
            let result = if assigned {
                match timeout_at(until, consumer.poll(Duration::from_millis(200))).await {
                    Ok(polled) => polled,
                    Err(_) => return,
                }
            } else {
                let begin = [(partition.topic.as_ref(), partition.partition.get(), StartAt::Offset(at))];
                consumer.assign(begin).await.map(|()| Vec::new())
            };
            match result {
                Ok(records) => {
                    assigned = true;
                    records.iter().for_each(|record| history.record(read_event(reader, &partition.topic, record)));
                    if !records.is_empty() {
                        return;
                    }
                }
                Err(error) if error.is_retriable() => {}
                Err(error) => {
                    match &error {
                        ConsumeError::OffsetOutOfRange { .. } => {
                            record_out_of_range(history, reader, partition, &error)
                        }
                        other => history.record(Event::Failed {
                            what: format!("reader {reader} at {partition}@{at}"),
                            why: other.to_string(),
                        }),
                    }
                    return;
                }
            }
        }
    }
}
