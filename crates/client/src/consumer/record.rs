//! Records that were read, and positions in partitions.

use bytes::Bytes;
use highwater_record::Header;
use highwater_types::{LeaderEpoch, Offset, PartitionId, TimestampMs, TopicId, TopicName};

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
