//! Records that were read, and positions in partitions.

use bytes::Bytes;
use highwater_record::Header;
use highwater_types::{LeaderEpoch, Offset, PartitionId, TimestampMs, TopicId, TopicName, TopicPartition};

/// A record that was read.
///
/// Key, value and headers are slices of the broker's response or, if the batch was compressed, of the decompressed
/// batch. That memory is freed once none of them is in use. Copy what you keep for long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerRecord {
    /// The topic.
    pub topic: TopicName,
    /// The topic's id. A topic that is deleted and created again has another id, and other records at its offsets.
    pub topic_id: TopicId,
    /// The partition.
    pub partition: PartitionId,
    /// The record's offset.
    pub offset: Offset,
    /// The leader epoch in which the record was written. Together with the next offset it makes a [`Position`], which
    /// allows for noticing truncation.
    pub leader_epoch: LeaderEpoch,
    /// The timestamp that the producer set, or the leader's time if the topic has
    /// `message.timestamp.type=LogAppendTime`.
    pub timestamp: TimestampMs,
    /// The key, if there is one.
    pub key: Option<Bytes>,
    /// The value, if there is one.
    pub value: Option<Bytes>,
    /// The headers, in the producer's order.
    pub headers: Vec<Header>,
}

impl ConsumerRecord {
    /// Returns about how many bytes the record takes in memory, without the rest of its batch. An empty header takes
    /// far more there than in a batch.
    pub fn memory_bytes(&self) -> usize {
        self.content_bytes() + self.overhead_bytes()
    }

    /// Returns the bytes that decoding the record has allocated.
    pub(crate) fn overhead_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(self.headers.as_slice())
    }

    /// Returns about how many bytes the record takes in a message: its content, and a constant for each other field.
    pub(crate) fn size(&self) -> usize {
        self.content_bytes() + 8 * self.headers.len() + self.topic.as_str().len() + 60
    }

    fn content_bytes(&self) -> usize {
        let length = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
        let headers: usize = self.headers.iter().map(|header| header.name.len() + length(&header.value)).sum();
        length(&self.key) + length(&self.value) + headers
    }
}

/// Limits the records that one poll returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PollLimit {
    /// The most records. With 0, a poll only reports errors, and keeps a member in its group.
    pub records: usize,
    /// About the most bytes, after decompression. A larger record is returned alone.
    pub bytes: usize,
}

impl PollLimit {
    /// Limits only the number of records, to at least one.
    pub(crate) fn records(max: usize) -> Self {
        Self { records: max.max(1), bytes: usize::MAX }
    }

    pub(crate) fn is_reached(self) -> bool {
        self.records == 0 || self.bytes == 0
    }

    /// Returns whether the record fits, and deducts it. After one that does not fit, the limit is reached.
    pub(crate) fn admit(&mut self, record: &ConsumerRecord, is_first: bool) -> bool {
        let left = self.bytes.checked_sub(record.size());
        *self = Self { records: self.records.saturating_sub(1), bytes: left.unwrap_or(0) };
        left.is_some() || is_first
    }
}

/// How far a consumer has come in one of its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionProgress {
    /// The topic.
    pub topic: TopicName,
    /// The topic's id, and the partition.
    pub id: TopicPartition,
    /// The position before the records that the last poll has returned. Equals `position` if it has returned none.
    pub before_poll: Position,
    /// The position after all records that were returned. It also passes transaction markers and aborted records.
    pub position: Position,
    /// The offset at which a member of a group has begun, or which it has last tried to commit. `None` if the group has
    /// no offset, or if there is no group.
    pub last_commit: Option<Offset>,
}

/// A position in a partition: where reading goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The next offset to read.
    pub offset: Offset,
    /// The leader epoch of the record before this offset; [`LeaderEpoch::NONE`] if it is not known. With it, a consumer
    /// that starts here notices if the log was truncated below this offset (KIP-320).
    pub leader_epoch: LeaderEpoch,
}

/// The place at which to begin reading a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartAt {
    /// At the first record in the log.
    Beginning,
    /// After the last record that is committed now.
    End,
    /// At this offset.
    Offset(Offset),
    /// At the first record with this timestamp or a later one. At the end if there is none.
    Timestamp(TimestampMs),
    /// At the position of an earlier consumer. If the log was truncated below this position, reading fails with
    /// [`ConsumeError::LogTruncated`](crate::ConsumeError::LogTruncated).
    Position(Position),
}

impl From<Offset> for StartAt {
    fn from(offset: Offset) -> Self {
        Self::Offset(offset)
    }
}
impl From<Position> for StartAt {
    fn from(position: Position) -> Self {
        Self::Position(position)
    }
}
