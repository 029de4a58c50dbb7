//! Records to send, and where they were stored.

use std::sync::Arc;

use bytes::Bytes;
use highwater_record::HEADER_LEN;
use highwater_types::share::DELIVER_AT_HEADER;
use highwater_types::{Offset, PartitionId, TimestampMs, TopicName};

/// The name of a topic to produce to. To send many records to one topic, create one `TopicRef` and clone it: that
/// copies no text.
#[derive(Debug, Clone)]
pub struct TopicRef(Name);

#[derive(Debug, Clone)]
enum Name {
    Shared(Arc<str>),
    Checked(TopicName),
}

impl TopicRef {
    /// Returns the topic's name.
    pub fn as_str(&self) -> &str {
        match &self.0 {
            Name::Shared(name) => name,
            Name::Checked(name) => name.as_str(),
        }
    }
}

impl PartialEq for TopicRef {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}
impl Eq for TopicRef {}

impl From<&str> for TopicRef {
    fn from(name: &str) -> Self {
        Self(Name::Shared(name.into()))
    }
}
impl From<String> for TopicRef {
    fn from(name: String) -> Self {
        Self(Name::Shared(name.into()))
    }
}
impl From<&String> for TopicRef {
    fn from(name: &String) -> Self {
        Self::from(name.as_str())
    }
}
impl From<Arc<str>> for TopicRef {
    fn from(name: Arc<str>) -> Self {
        Self(Name::Shared(name))
    }
}
impl From<TopicName> for TopicRef {
    fn from(name: TopicName) -> Self {
        Self(Name::Checked(name))
    }
}
impl From<&TopicName> for TopicRef {
    fn from(name: &TopicName) -> Self {
        Self(Name::Checked(name.clone()))
    }
}
impl From<&TopicRef> for TopicRef {
    fn from(name: &TopicRef) -> Self {
        name.clone()
    }
}

/// A record to send.
#[derive(Debug, Clone)]
pub struct ProducerRecord {
    pub(crate) topic: TopicRef,
    pub(crate) partition: Option<PartitionId>,
    pub(crate) timestamp: Option<TimestampMs>,
    pub(crate) key: Option<Bytes>,
    pub(crate) value: Option<Bytes>,
    pub(crate) headers: Vec<(Bytes, Option<Bytes>)>,
}

impl ProducerRecord {
    /// Creates a record without key and value.
    pub fn new(topic: impl Into<TopicRef>) -> Self {
        Self { topic: topic.into(), partition: None, timestamp: None, key: None, value: None, headers: Vec::new() }
    }

    /// Sets the key. Records with the same key go to the same partition, in order, as long as the number of partitions
    /// does not change.
    #[must_use]
    pub fn key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sets the value, the payload of the record.
    #[must_use]
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.value = Some(value.into());
        self
    }

    /// Adds a header. Headers keep their order, and names may be repeated.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.headers.push((Bytes::from(name.into()), Some(value.into())));
        self
    }

    /// Adds a header with a null value.
    #[must_use]
    pub fn null_header(mut self, name: impl Into<String>) -> Self {
        self.headers.push((Bytes::from(name.into()), None));
        self
    }

    /// Tells queues not to deliver the record before this time, by the header `highwater-deliver-at`. In an ordered
    /// queue, later records of its key wait too. Consumers that are not workers of a queue get the record immediately.
    #[must_use]
    pub fn deliver_at(self, time: TimestampMs) -> Self {
        self.header(DELIVER_AT_HEADER, time.get().to_string())
    }

    /// Sends the record to this partition, instead of one that the partitioner chooses.
    #[must_use]
    pub fn partition(mut self, partition: impl Into<PartitionNumber>) -> Self {
        self.partition = Some(partition.into().0);
        self
    }

    /// Sets the timestamp. Default: the time of [`send`](crate::Producer::send).
    #[must_use]
    pub fn timestamp(mut self, timestamp: TimestampMs) -> Self {
        self.timestamp = Some(timestamp);
        self
    }

    /// Returns the most bytes that the record can take in a batch. So much of the producer's buffer is reserved for it.
    pub(crate) fn bytes_max(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| 10 + name.len() + value.as_ref().map_or(0, Bytes::len));
        let key_and_value = self.key.as_ref().map_or(0, Bytes::len) + self.value.as_ref().map_or(0, Bytes::len);
        36 + key_and_value + headers.sum::<usize>()
    }

    /// Returns the least bytes that a batch with this record alone can take.
    pub(crate) fn batch_bytes_min(&self) -> usize {
        HEADER_LEN + self.bytes_max() - 36 - 10 * self.headers.len()
    }
}

/// The number of a partition: made from a [`PartitionId`] or a `u32`.
#[derive(Debug, Clone, Copy)]
pub struct PartitionNumber(pub(crate) PartitionId);

impl From<PartitionId> for PartitionNumber {
    fn from(partition: PartitionId) -> Self {
        Self(partition)
    }
}
impl From<u32> for PartitionNumber {
    fn from(partition: u32) -> Self {
        Self(PartitionId::new(partition))
    }
}

/// The place of an acknowledged record.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordMetadata {
    /// The topic.
    pub topic: TopicName,
    /// The partition.
    pub partition: PartitionId,
    /// The record's offset. `None` with [`Acks::None`](crate::Acks::None), where no broker responds.
    pub offset: Option<Offset>,
    /// The record's timestamp in the log. This is the leader's time if the topic has
    /// `message.timestamp.type=LogAppendTime`.
    pub timestamp: TimestampMs,
}
