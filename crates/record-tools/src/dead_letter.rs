//! Reads the headers that a broker adds to a dead letter (KIP-1191).

use std::str::FromStr;

use highwater_client::{ConsumerRecord, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};
use highwater_types::share::dead_letter as header;

use crate::RecordContent;

/// The headers that describe a dead letter. They are not a part of the original record.
const ADDED_HEADERS: [&str; 10] = [
    header::LEADER_EPOCH,
    header::GROUP,
    header::TOPIC,
    header::TOPIC_ID,
    header::PARTITION,
    header::OFFSET,
    header::DELIVERY_COUNT,
    header::MESSAGE,
    header::FAILURE_REASON,
    header::IS_COPY,
];

/// A record of a dead-letter topic. It names the *original*: the record that a queue has given up on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter<'a> {
    /// The dead letter itself.
    pub record: &'a ConsumerRecord,
    /// The queue that has given up on the original.
    pub group: String,
    /// The original's topic.
    pub topic: TopicName,
    /// `None` in a dead letter that Apache Kafka has written.
    pub topic_id: Option<TopicId>,
    pub partition: PartitionId,
    pub offset: Offset,
    /// The original's leader epoch. `None`: the dead letter does not state it.
    pub leader_epoch: Option<LeaderEpoch>,
}

impl<'a> DeadLetter<'a> {
    /// Returns `None` if the record lacks the headers of a dead letter.
    pub fn parse(record: &'a ConsumerRecord) -> Option<Self> {
        Some(Self {
            record,
            group: parse_header(record, header::GROUP)?,
            topic: TopicName::new(&parse_header::<String>(record, header::TOPIC)?).ok()?,
            topic_id: parse_header(record, header::TOPIC_ID),
            partition: PartitionId::new(parse_header(record, header::PARTITION)?),
            offset: Offset::new(parse_header(record, header::OFFSET).filter(|offset| *offset >= 0)?),
            leader_epoch: parse_header(record, header::LEADER_EPOCH).filter(|epoch| *epoch >= 0).map(LeaderEpoch::new),
        })
    }

    /// Returns the key, the value and the headers of the original. `None`: the dead letter has no copy of them.
    pub fn copy_of_original(&self) -> Option<RecordContent> {
        parse_header::<bool>(self.record, header::IS_COPY)?.then(|| {
            let mut content = RecordContent::copy_of(self.record);
            content.headers.retain(|(name, _)| !ADDED_HEADERS.contains(&name.as_str()));
            content
        })
    }
}

/// Parses the last header of this name. The broker's headers follow those of the original, which a producer chooses.
fn parse_header<T: FromStr>(record: &ConsumerRecord, name: &str) -> Option<T> {
    let found = record.headers.iter().rfind(|header| header.name == name.as_bytes())?;
    std::str::from_utf8(found.value.as_deref()?).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use highwater_client::{Header, TimestampMs};

    use super::*;

    const PLACE: [(&str, &str); 4] =
        [(header::GROUP, "billing"), (header::TOPIC, "orders"), (header::PARTITION, "2"), (header::OFFSET, "17")];

    fn record(headers: &[(&'static str, &'static str)]) -> ConsumerRecord {
        let header = |(name, value): &(&'static str, &'static str)| Header {
            name: Bytes::from(*name),
            value: Some(Bytes::from(*value)),
        };
        ConsumerRecord {
            topic: TopicName::new("dlq.billing").unwrap(),
            topic_id: highwater_client::TopicId::NIL,
            partition: PartitionId::new(0),
            offset: Offset::ZERO,
            leader_epoch: LeaderEpoch::FIRST,
            timestamp: TimestampMs::new(0),
            key: Some(Bytes::from("k")),
            value: Some(Bytes::from("v")),
            headers: headers.iter().map(header).collect(),
        }
    }

    #[test]
    fn a_header_of_the_original_does_not_redirect_the_dead_letter() {
        let record = record(&[&[(header::TOPIC, "payments")], &PLACE[..]].concat());
        let letter = DeadLetter::parse(&record).unwrap();
        assert_eq!((letter.topic.as_str(), letter.partition.get(), letter.offset.get()), ("orders", 2, 17));
    }

    #[test]
    fn a_record_without_a_valid_place_is_no_dead_letter() {
        assert_eq!(DeadLetter::parse(&record(&PLACE[..3])), None);
        assert_eq!(DeadLetter::parse(&record(&[&PLACE[..], &[(header::OFFSET, "-1")]].concat())), None);
    }

    #[test]
    fn only_a_copy_has_the_original_and_that_has_only_its_own_headers() {
        assert_eq!(DeadLetter::parse(&record(&PLACE)).unwrap().copy_of_original(), None);
        let added = [(header::IS_COPY, "true"), (header::FAILURE_REASON, "declined")];
        let record = record(&[&[("source", "shop")], &PLACE[..], &added].concat());
        let copy = DeadLetter::parse(&record).unwrap().copy_of_original().unwrap();
        assert_eq!(copy.headers, [("source".to_owned(), Some(Bytes::from("shop")))]);
        assert_eq!((copy.key, copy.value), (Some(Bytes::from("k")), Some(Bytes::from("v"))));
    }
}
