//! Converts records, positions and settings from and to protobuf messages.

use highwater_client::{
    Acks, ConsumerRecord, Header, Offset, PartitionNumber, ProducerRecord, StartAt, TimestampMs, TopicId, TopicRef,
};
use highwater_proto::{topic_id_bytes, v1};
use highwater_types::IsolationLevel;
use v1::read_start::At;

use crate::error::invalid;

pub(crate) fn parse_acks(number: i32) -> Result<Acks, v1::Error> {
    match v1::Acks::try_from(number) {
        Ok(v1::Acks::Unspecified | v1::Acks::All) => Ok(Acks::All),
        Ok(v1::Acks::Leader) => Ok(Acks::Leader),
        Ok(v1::Acks::None) => Ok(Acks::None),
        Err(_) => Err(invalid(format!("acks can't be {number}; they are ACKS_NONE, ACKS_LEADER or ACKS_ALL"))),
    }
}

pub(crate) fn parse_isolation(number: i32) -> Result<IsolationLevel, v1::Error> {
    match v1::IsolationLevel::try_from(number) {
        Ok(v1::IsolationLevel::ReadUncommitted) => Ok(IsolationLevel::ReadUncommitted),
        Ok(v1::IsolationLevel::Unspecified | v1::IsolationLevel::ReadCommitted) => Ok(IsolationLevel::ReadCommitted),
        Err(_) => Err(invalid(format!("isolation_level can't be {number}"))),
    }
}

pub(crate) fn to_producer_record(topic: &TopicRef, record: v1::PublishRecord) -> ProducerRecord {
    let mut out = ProducerRecord::new(topic);
    if let Some(key) = record.key {
        out = out.key(key);
    }
    if let Some(value) = record.value {
        out = out.value(value);
    }
    if let Some(timestamp) = record.timestamp_ms {
        out = out.timestamp(TimestampMs::new(timestamp));
    }
    if let Some(partition) = record.partition {
        out = out.partition(PartitionNumber::from(partition));
    }
    for header in record.headers {
        out = match header.value {
            Some(value) => out.header(header.name, value),
            None => out.null_header(header.name),
        };
    }
    out
}

pub(crate) fn to_read_record(record: ConsumerRecord) -> v1::ReadRecord {
    v1::ReadRecord {
        partition: record.partition.get(),
        offset: record.offset.get(),
        timestamp_ms: record.timestamp.get(),
        key: record.key,
        value: record.value,
        headers: record.headers.into_iter().map(header).collect(),
        topic: record.topic.as_str().to_owned(),
        topic_id: topic_id_bytes(record.topic_id),
        leader_epoch: record.leader_epoch.get(),
    }
}

/// In this protocol the name of a header is text. Records of other producers may have names that are not UTF-8. Their
/// invalid bytes are replaced.
fn header(header: Header) -> v1::RecordHeader {
    v1::RecordHeader { name: header.name_str().into_owned(), value: header.value }
}

/// Parses a topic id that a client has copied from a record. `None` if it is empty.
pub(crate) fn parse_topic_id(bytes: &[u8]) -> Result<Option<TopicId>, v1::Error> {
    match TopicId::from_slice(bytes) {
        None if !bytes.is_empty() => Err(invalid(format!("a topic_id has 16 bytes, not {}", bytes.len()))),
        id => Ok(id),
    }
}

pub(crate) fn parse_start(start: Option<&v1::ReadStart>) -> Result<StartAt, v1::Error> {
    match start.and_then(|start| start.at) {
        None | Some(At::Earliest(true)) => Ok(StartAt::Beginning),
        Some(At::Latest(true)) => Ok(StartAt::End),
        Some(At::Offset(offset)) if offset >= 0 => Ok(StartAt::Offset(Offset::new(offset))),
        Some(At::TimestampMs(timestamp)) => Ok(StartAt::Timestamp(TimestampMs::new(timestamp))),
        Some(At::Offset(offset)) => Err(invalid(format!("{offset} is not an offset; they are numbered from 0"))),
        Some(At::Earliest(false) | At::Latest(false)) => {
            Err(invalid("a start is one of earliest: true, latest: true, an offset, or a timestamp"))
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use highwater_client::{LeaderEpoch, PartitionId, TopicName};

    use super::*;

    fn read(key: Option<Bytes>, value: Option<Bytes>) -> v1::ReadRecord {
        to_read_record(ConsumerRecord {
            topic: TopicName::new("t").unwrap(),
            topic_id: TopicId::NIL,
            partition: PartitionId::new(2),
            offset: Offset::new(7),
            leader_epoch: LeaderEpoch::FIRST,
            timestamp: TimestampMs::new(9),
            key,
            value,
            headers: vec![Header { name: Bytes::from_static(b"\xffh"), value: None }],
        })
    }

    #[test]
    fn null_stays_null_and_empty_stays_empty() {
        let record = read(None, Some(Bytes::new()));
        assert_eq!((record.key, record.value), (None, Some(Bytes::new())));
        assert_eq!(record.headers, [v1::RecordHeader { name: "\u{fffd}h".to_owned(), value: None }]);
        assert_eq!((record.partition, record.offset, record.timestamp_ms), (2, 7, 9));
        assert_eq!(read(Some(Bytes::new()), None).key, Some(Bytes::new()));
    }

    #[test]
    fn a_missing_start_means_the_earliest_offset_and_an_invalid_one_is_rejected() {
        let of = |at| parse_start(Some(&v1::ReadStart { at }));
        assert_eq!(parse_start(None), Ok(StartAt::Beginning));
        assert_eq!(of(None), Ok(StartAt::Beginning));
        assert_eq!(of(Some(At::Latest(true))), Ok(StartAt::End));
        assert_eq!(of(Some(At::Offset(0))), Ok(StartAt::Offset(Offset::ZERO)));
        assert_eq!(of(Some(At::TimestampMs(5))), Ok(StartAt::Timestamp(TimestampMs::new(5))));
        for bad in [At::Offset(-1), At::Latest(false), At::Earliest(false)] {
            assert!(of(Some(bad)).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn unspecified_acks_mean_all_replicas_and_unknown_values_are_rejected() {
        assert_eq!(parse_acks(0), Ok(Acks::All));
        assert_eq!(parse_acks(v1::Acks::None.into()), Ok(Acks::None));
        assert!(parse_acks(4).is_err() && parse_isolation(3).is_err());
    }
}
