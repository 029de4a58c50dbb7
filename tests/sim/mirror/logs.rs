//! The mirrored topics, and their records as a consumer reads them.

use std::collections::BTreeMap;
use std::fmt;

use highwater_client::{
    Client, ConsumerConfig, ConsumerRecord, IsolationLevel, NewTopic, Offset, OffsetAt, PartitionId, StartAt,
    TimestampMs,
};
use highwater_testkit::workloads::{Fallible, PAUSE, retry};
use tokio::time::Instant;

use crate::cluster::BROKERS;
use crate::workloads::PATIENCE;

/// The topic that the group reads, and that diverges in some endings.
pub const ORDERS: &str = "orders";
/// The compacted topic.
pub const PRICES: &str = "prices";
pub const PARTITIONS: [Partition; 3] = [
    Partition { topic: ORDERS, index: 0 },
    Partition { topic: ORDERS, index: 1 },
    Partition { topic: PRICES, index: 0 },
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    pub topic: &'static str,
    pub index: u32,
}

/// The place and time at which a record is written. Its key begins with that name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Source,
    /// The source, after it has lost records of [`ORDERS`].
    Diverged,
    Target,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub key: String,
    /// Each value is sent only once. `None`: a tombstone.
    pub value: Option<String>,
    pub timestamp: TimestampMs,
}

/// The records of a partition below the high watermark `end`.
#[derive(Debug, Clone)]
pub struct Log {
    pub end: Offset,
    pub records: BTreeMap<Offset, Record>,
}

pub type Logs = BTreeMap<Partition, Log>;
pub type Ends = BTreeMap<Partition, Offset>;

impl Partition {
    pub fn id(self) -> PartitionId {
        PartitionId::new(self.index)
    }

    pub fn is_compacted(self) -> bool {
        self.topic == PRICES
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.index)
    }
}

impl Origin {
    pub fn name(self) -> &'static str {
        match self {
            Self::Source => "source",
            Self::Diverged => "diverged",
            Self::Target => "target",
        }
    }
}

impl Record {
    pub fn of(record: &ConsumerRecord) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let key = record.key.as_deref().map(text).unwrap_or_default();
        Self { key, value: record.value.as_deref().map(text), timestamp: record.timestamp }
    }

    pub fn is_from(&self, origin: Origin) -> bool {
        self.key.starts_with(origin.name())
    }
}

pub fn new_topic(name: &str) -> NewTopic {
    let partitions = PARTITIONS.iter().filter(|partition| partition.topic == name).count() as u32;
    let topic =
        NewTopic::new(name, partitions, BROKERS).config("min.insync.replicas", "2").config("segment.ms", "1000");
    if name == PRICES {
        topic.config("cleanup.policy", "compact").config("min.cleanable.dirty.ratio", "0.1")
    } else {
        topic
    }
}

/// Returns the high watermarks of all partitions, or their last stable offsets.
pub async fn ends(client: &Client, isolation: IsolationLevel) -> Fallible<Ends> {
    offsets(client, OffsetAt::Latest, isolation).await
}

/// Returns the log start offsets of all partitions.
pub async fn starts(client: &Client) -> Fallible<Ends> {
    offsets(client, OffsetAt::Earliest, IsolationLevel::ReadUncommitted).await
}

async fn offsets(client: &Client, at: OffsetAt, isolation: IsolationLevel) -> Fallible<Ends> {
    let admin = client.admin();
    let mut ends = Ends::new();
    for topic in [ORDERS, PRICES] {
        for (id, found) in retry(PATIENCE, || admin.list_offsets_as(topic, &[], at, isolation)).await? {
            ends.insert(Partition { topic, index: id.get() }, found.offset.ok_or("a partition has no end")?);
        }
    }
    Ok(ends)
}

/// Reads partitions from their beginning up to their current high watermark.
pub async fn read(client: &Client, partitions: &[Partition], isolation: IsolationLevel) -> Fallible<Logs> {
    let deadline = Instant::now() + PATIENCE;
    let ends = ends(client, IsolationLevel::ReadUncommitted).await?;
    let mut logs: Logs =
        partitions.iter().map(|one| (*one, Log { end: ends[one], records: BTreeMap::new() })).collect();
    let mut consumer = client.consumer(ConsumerConfig::default().isolation(isolation));
    consumer.assign(partitions.iter().map(|one| (one.topic, one.id(), StartAt::Beginning))).await?;
    loop {
        let position = |one: &Partition| consumer.position(one.topic, one.id()).map_or(Offset::ZERO, |at| at.offset);
        let Some(unread) = partitions.iter().find(|one| position(one) < ends[one]) else { return Ok(logs) };
        if Instant::now() >= deadline {
            let (position, end) = (position(unread), ends[unread]);
            return Err(
                format!("a reader with {isolation:?} is stalled in {unread} at offset {position} of {end}").into()
            );
        }
        let records = match consumer.poll(PAUSE).await {
            Err(error) if error.is_retriable() => continue,
            polled => polled?,
        };
        for (partition, log) in &mut logs {
            let is_in_log = |record: &&ConsumerRecord| {
                record.topic.as_str() == partition.topic
                    && record.partition == partition.id()
                    && record.offset < log.end
            };
            let records: Vec<_> =
                records.iter().filter(is_in_log).map(|record| (record.offset, Record::of(record))).collect();
            log.records.extend(records);
        }
    }
}
