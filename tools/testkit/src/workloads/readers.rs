//! Readers that record in the history what they are given.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_client::{
    AdminError, Client, ConsumeError, Consumer, ConsumerConfig, ConsumerRecord, IsolationLevel, Offset, OffsetAt,
    PartitionDescription, PartitionId, StartAt, TimestampMs,
};
use highwater_env::WallClock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{BackgroundTask, PAUSE, is_caused_by_administrator};
use crate::history::{Event, History, PartitionName, RecordId, checksum, record_id};

/// The header that carries the id of a tombstone, which has no value to carry it.
pub const ID_HEADER: &str = "id";

/// The id that a record carries, in its value or in a header.
pub fn id_of(record: &ConsumerRecord) -> Option<RecordId> {
    let header = || record.headers.iter().find(|header| header.name == ID_HEADER)?.value.as_deref();
    record.value.as_deref().and_then(record_id).or_else(|| header().and_then(record_id))
}

/// The event that says that `reader` was given `record`.
pub fn read_event(reader: u32, topic: &Arc<str>, record: &ConsumerRecord) -> Event {
    Event::Read {
        reader,
        partition: PartitionName { topic: Arc::clone(topic), partition: record.partition },
        offset: record.offset,
        id: id_of(record),
        checksum: checksum(record.key.as_deref(), record.value.as_deref()),
        timestamp_ms: Some(record.timestamp.get()),
    }
}

/// Records that a reader was told that its offset is out of range. Does nothing if `error` is another one.
pub fn record_out_of_range(history: &History, reader: u32, partition: &PartitionName, error: &ConsumeError) {
    if let ConsumeError::OffsetOutOfRange { position, start, end, .. } = *error {
        history.record(Event::OutOfRange { reader, partition: partition.clone(), offset: position, start, end });
    }
}

/// Why a topic could not be read whole.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Offsets(#[from] AdminError),
    #[error(transparent)]
    Consume(#[from] ConsumeError),
    #[error("within {deadline:?} the topic was not read to its end: {left}")]
    TimedOut { deadline: Duration, left: String },
}

/// A reader's number in the history, and what it reads.
#[derive(Debug, Clone, Copy)]
pub struct Reader {
    pub number: u32,
    pub isolation: IsolationLevel,
}

impl Reader {
    /// A reader of everything, with isolation level `read_uncommitted`.
    pub fn of_all(number: u32) -> Self {
        Self { number, isolation: IsolationLevel::ReadUncommitted }
    }

    /// A reader of committed records, with isolation level `read_committed`.
    pub fn of_committed(number: u32) -> Self {
        Self { number, isolation: IsolationLevel::ReadCommitted }
    }

    /// Creates the reader's consumer. If it reads only committed records, the history is told so.
    pub fn consumer(self, client: &Client, history: &History) -> Consumer {
        if self.isolation == IsolationLevel::ReadCommitted {
            history.record(Event::ReadsCommitted { reader: self.number });
        }
        client.consumer(ConsumerConfig::default().isolation(self.isolation))
    }
}

/// Waits until the high watermark of each partition of `topic` is at its log end. Nobody may write to it meanwhile.
pub async fn wait_until_committed(client: &Client, topic: &str, patience: Duration) -> super::Fallible<()> {
    let until = Instant::now() + patience;
    loop {
        let found = client.admin().describe_partitions(topic).await;
        let is_committed = |it: &PartitionDescription| it.error.is_none() && it.high_watermark == it.log_end_offset;
        if found.as_ref().is_ok_and(|partitions| partitions.iter().all(is_committed)) {
            return Ok(());
        }
        if Instant::now() >= until {
            return Err(format!("the records of {topic} are not committed after {patience:?}: {found:?}").into());
        }
        sleep(PAUSE).await;
    }
}

/// Reads `topic` up to its current end, and records that. Returns how many records were read.
pub async fn read_whole(
    client: &Client,
    history: &History,
    reader: u32,
    topic: &str,
    deadline: Duration,
) -> Result<u64, ReadError> {
    read_whole_as(client, history, Reader::of_all(reader), topic, deadline).await
}

/// Like [`read_whole`], for a `reader` of any isolation level. A reader of committed records waits until open
/// transactions have ended.
pub async fn read_whole_as(
    client: &Client,
    history: &History,
    reader: Reader,
    topic: &str,
    deadline: Duration,
) -> Result<u64, ReadError> {
    let until = Instant::now() + deadline;
    let name = &Arc::from(topic);
    let admin = client.admin();
    let began = history.now();
    let starts = offsets(super::retry(deadline, || admin.list_offsets(topic, OffsetAt::Earliest)).await?);
    let ends = offsets(super::retry(deadline, || admin.list_offsets(topic, OffsetAt::Latest)).await?);
    let mut consumer = reader.consumer(client, history);
    for (id, start) in &starts {
        let tp = PartitionName { topic: Arc::clone(name), partition: *id };
        history.record(Event::Starts { partition: tp.clone(), offset: *start, asked: began });
        history.record(Event::Sought { reader: reader.number, partition: tp, to: Some(*start) });
    }
    // Start at the offsets that were recorded above. The log may begin elsewhere by now.
    consumer.assign(starts.iter().map(|(id, start)| (topic, *id, StartAt::Offset(*start)))).await?;
    let mut read = 0;
    loop {
        let left = |consumer: &Consumer| -> Vec<String> {
            let position = |id| consumer.position(topic, id).map(|position| position.offset);
            let behind = ends.iter().filter(|(id, end)| **end > starts[id] && position(**id) < Some(**end));
            behind.map(|(id, end)| format!("{topic}/{id} at {:?} of {end}", position(*id))).collect()
        };
        if left(&consumer).is_empty() {
            break;
        }
        let Ok(polled) = timeout_at(until, consumer.poll(Duration::from_millis(100))).await else {
            return Err(ReadError::TimedOut { deadline, left: left(&consumer).join(", ") });
        };
        match polled {
            Ok(records) => {
                for record in records {
                    read += u64::from(ends.get(&record.partition).is_some_and(|end| record.offset < *end));
                    history.record(read_event(reader.number, name, &record));
                }
            }
            // The leader is unavailable for a while.
            Err(error) if error.is_retriable() => {}
            // The log start offset has moved since the leader was asked for it.
            Err(ref error @ ConsumeError::OffsetOutOfRange { partition, start, .. }) => {
                let tp = PartitionName { topic: Arc::clone(name), partition };
                record_out_of_range(history, reader.number, &tp, error);
                history.record(Event::Sought { reader: reader.number, partition: tp, to: Some(start) });
                consumer.seek(topic, partition, StartAt::Offset(start)).await?;
            }
            Err(error) => return Err(error.into()),
        }
        if Instant::now() >= until {
            return Err(ReadError::TimedOut { deadline, left: left(&consumer).join(", ") });
        }
    }
    for (partition, to) in ends {
        let tp = PartitionName { topic: Arc::clone(name), partition };
        let from = starts[&partition];
        history.record(Event::ReadWhole { reader: reader.number, partition: tp, from, to, began });
    }
    Ok(read)
}

fn offsets(found: Vec<(PartitionId, highwater_client::TimestampedOffset)>) -> BTreeMap<PartitionId, Offset> {
    found.into_iter().map(|(id, at)| (id, at.offset.unwrap_or(Offset::ZERO))).collect()
}

/// A reader that follows a topic while it is written.
pub struct Tail(BackgroundTask<Result<u64, ConsumeError>>);

impl Tail {
    /// Starts to read `topic` from its beginning, as a reader of everything.
    pub fn start(client: &Client, history: &History, reader: u32, topic: &str) -> Self {
        Self::start_as(client, history, Reader::of_all(reader), topic)
    }

    /// Like [`Self::start`], for a `reader` of any isolation level.
    pub fn start_as(client: &Client, history: &History, reader: Reader, topic: &str) -> Self {
        let client = client.clone();
        let history = history.clone();
        let topic = Arc::from(topic);
        Self(BackgroundTask::start(|stopping| follow(client, history, reader, topic, stopping)))
    }

    /// Stops the reader. Returns how many records it read, or the error that ended it earlier.
    ///
    /// # Panics
    /// If the reader has panicked.
    pub async fn stop(self) -> Result<u64, ConsumeError> {
        self.0.stop().await
    }
}

async fn follow(
    client: Client,
    history: History,
    reader: Reader,
    topic: Arc<str>,
    mut stopping: watch::Receiver<bool>,
) -> Result<u64, ConsumeError> {
    let mut consumer = reader.consumer(&client, &history);
    let mut read = 0;
    let mut is_assigned = false;
    loop {
        let step = async {
            if !is_assigned {
                assign_from_beginning(&mut consumer, &history, reader.number, &topic).await?;
                is_assigned = true;
            }
            poll_and_record(&mut consumer, &history, reader.number, &topic).await
        };
        let polled = tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => return Ok(read),
            polled = step => polled,
        };
        match polled {
            Ok(count) => read += count,
            // Leaders are unavailable now and then in these tests.
            Err(error) if error.is_retriable() => {}
            Err(error) if is_caused_by_administrator(&history, &topic, error.code()) => {
                is_assigned = false;
                sleep(PAUSE).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Reads `topic` from its beginning again and again, until told to stop. A pass ends once it has got further than the
/// previous one in each partition. So this reader stalls if a broker can't read old records.
pub async fn reread(
    client: Client,
    history: History,
    reader: Reader,
    topic: Arc<str>,
    mut stopping: watch::Receiver<bool>,
) {
    let mut reached: BTreeMap<PartitionId, Offset> = BTreeMap::new();
    while super::sleep_unless_stopped(&mut stopping, 5 * PAUSE).await {
        let mut consumer = reader.consumer(&client, &history);
        if assign_from_beginning(&mut consumer, &history, reader.number, &topic).await.is_err() {
            continue;
        }
        let mut behind = reached.clone();
        while !*stopping.borrow() {
            let Ok(records) = consumer.poll(PAUSE).await else {
                sleep(PAUSE).await;
                continue;
            };
            for record in &records {
                history.record(read_event(reader.number, &topic, record));
                behind.retain(|partition, offset| *partition != record.partition || record.offset <= *offset);
                reached.insert(record.partition, record.offset);
            }
            if behind.is_empty() && reached.len() == consumer.assignment().len() {
                break;
            }
        }
    }
}

async fn assign_from_beginning(
    consumer: &mut Consumer,
    history: &History,
    reader: u32,
    topic: &str,
) -> Result<(), ConsumeError> {
    consumer.assign_topic(topic, StartAt::Beginning).await?;
    for (_, partition) in consumer.assignment() {
        history.record(Event::Sought { reader, partition: PartitionName::new(topic, partition.get()), to: None });
    }
    Ok(())
}

/// Polls once, and seeks if a position is not in the log any more. Returns the number of records.
async fn poll_and_record(
    consumer: &mut Consumer,
    history: &History,
    reader: u32,
    topic: &Arc<str>,
) -> Result<u64, ConsumeError> {
    let name = |partition| PartitionName { topic: Arc::clone(topic), partition };
    let (partition, to) = match consumer.poll(Duration::from_millis(200)).await {
        Ok(records) => {
            records.iter().for_each(|record| history.record(read_event(reader, topic, record)));
            return Ok(records.len() as u64);
        }
        // The records were deleted before they were read. The reader continues at the log start offset.
        Err(ref error @ ConsumeError::OffsetOutOfRange { partition, start, .. }) => {
            record_out_of_range(history, reader, &name(partition), error);
            (partition, start)
        }
        // The log was truncated below the position of this reader. The oracle decides whether that was allowed.
        Err(ConsumeError::LogTruncated { partition, diverged_at, .. }) => (partition, diverged_at),
        Err(error) => return Err(error),
    };
    history.record(Event::Sought { reader, partition: name(partition), to: Some(to) });
    consumer.seek(topic, partition, StartAt::Offset(to)).await.map(|()| 0)
}

/// Opens one consumer after the other at the current time, while records with that time arrive. Records the first such
/// record of each partition as the result of a lookup. Ends when told to stop.
pub async fn read_from_now(
    client: Client,
    clock: Arc<dyn WallClock>,
    history: History,
    topic: Arc<str>,
    mut stopping: watch::Receiver<bool>,
) {
    while super::sleep_unless_stopped(&mut stopping, PAUSE).await {
        let asked = history.now();
        let timestamp_ms = clock.now_ms();
        let mut consumer = client.consumer(ConsumerConfig::default());
        let mut found = BTreeSet::new();
        let read = async {
            consumer.assign_topic(&topic, StartAt::Timestamp(TimestampMs::new(timestamp_ms))).await?;
            while found.len() < consumer.assignment().len() {
                for record in consumer.poll(PAUSE).await? {
                    if record.timestamp.get() >= timestamp_ms && found.insert(record.partition) {
                        let partition = PartitionName { topic: Arc::clone(&topic), partition: record.partition };
                        history.record(Event::FoundByTime {
                            partition,
                            timestamp_ms,
                            offset: Some(record.offset),
                            asked,
                        });
                    }
                }
            }
            Ok::<(), ConsumeError>(())
        };
        // Leaders may be unavailable, and partitions may get no records.
        let _ = timeout(Duration::from_secs(1), read).await;
    }
}

/// Reads the topic, and now and then goes back to a record that the reader was given before, by its offset or by its
/// time. Ends when told to stop.
pub async fn read_and_seek_back(
    client: Client,
    history: History,
    reader: Reader,
    topic: Arc<str>,
    mut stopping: watch::Receiver<bool>,
) {
    let mut consumer = reader.consumer(&client, &history);
    let mut given: BTreeMap<PartitionId, Vec<(Offset, i64)>> = BTreeMap::new();
    let mut assigned = false;
    for turn in 0_usize.. {
        if !super::sleep_unless_stopped(&mut stopping, Duration::from_millis(10)).await {
            return;
        }
        let polled = if assigned {
            consumer.poll(Duration::from_millis(300)).await
        } else {
            given.clear();
            assign_from_beginning(&mut consumer, &history, reader.number, &topic).await.map(|()| Vec::new())
        };
        let Ok(records) = polled.inspect_err(|error| assigned &= error.is_retriable()) else { continue };
        assigned = true;
        for record in &records {
            history.record(read_event(reader.number, &topic, record));
            given.entry(record.partition).or_default().push((record.offset, record.timestamp.get()));
        }
        // Every seventh turn the reader goes back to a record that it was given, by its offset or by its time.
        let Some((partition, (offset, time))) = given
            .iter()
            .nth(turn % given.len().max(1))
            .and_then(|(id, known)| Some((*id, *known.get((turn * 31) % known.len().max(1))?)))
            .filter(|_| turn % 7 == 6)
        else {
            continue;
        };
        let tp = PartitionName { topic: Arc::clone(&topic), partition };
        let to = if turn % 2 == 0 {
            Some(offset)
        } else {
            let asked = history.now();
            let found = client.admin().list_offsets(&topic, OffsetAt::Timestamp(TimestampMs::new(time))).await;
            let Some((_, found)) = found.into_iter().flatten().find(|(id, _)| *id == partition) else { continue };
            let tp = tp.clone();
            history.record(Event::FoundByTime { partition: tp, timestamp_ms: time, offset: found.offset, asked });
            found.offset
        };
        if let Some(to) = to
            && consumer.seek(&topic, partition, StartAt::Offset(to)).await.is_ok()
        {
            history.record(Event::Sought { reader: reader.number, partition: tp, to: Some(to) });
        }
    }
}
