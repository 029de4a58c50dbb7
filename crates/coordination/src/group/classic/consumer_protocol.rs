//! Kafka's ConsumerProtocol: the format of the metadata and assignments of consumers (`protocol_type` "consumer").
//!
//! The classic protocol itself does not look into these bytes. The coordinator decodes them to describe a group, to
//! compare the subscriptions of a returning member, and to assign partitions to classic members of a KIP-848 group.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::state::ClassicMember;

/// The protocol type of consumers.
pub(in super::super) const CONSUMER: &str = "consumer";

/// Reads big-endian fields. Every method returns `None` if the bytes are too short. So a false length can't cause a
/// large allocation (T47).
struct FieldReader<'a>(&'a [u8]);

impl<'a> FieldReader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn int16(&mut self) -> Option<i16> {
        Some(i16::from_be_bytes(self.take(2)?.try_into().ok()?))
    }

    fn int32(&mut self) -> Option<i32> {
        Some(i32::from_be_bytes(self.take(4)?.try_into().ok()?))
    }

    fn string(&mut self) -> Option<String> {
        let length = usize::try_from(self.int16()?).ok()?;
        Some(std::str::from_utf8(self.take(length)?).ok()?.to_owned())
    }

    fn named_partitions(&mut self) -> Option<NamedPartitions> {
        let count = self.int32().filter(|count| *count >= 0)?;
        let mut topics = NamedPartitions::new();
        for _ in 0..count {
            let topic = self.string()?;
            let partitions = self.int32().filter(|count| *count >= 0)?;
            let partitions = (0..partitions).map(|_| u32::try_from(self.int32()?).ok());
            topics.insert(topic, partitions.collect::<Option<BTreeSet<u32>>>()?);
        }
        Some(topics)
    }
}

/// Partition numbers by topic name.
pub(in super::super) type NamedPartitions = BTreeMap<String, BTreeSet<u32>>;

/// The subscription that a consumer states in its metadata.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in super::super) struct ConsumerSubscription {
    pub topics: BTreeSet<String>,
    /// The partitions that the consumer owns while it joins (since version 1). Empty for clients without cooperative
    /// rebalancing, because they give up everything before they join.
    pub owned: NamedPartitions,
    /// The consumer's rack (since version 3).
    pub rack: Option<String>,
}

/// Decodes a subscription. Returns `None` if the bytes are not valid.
pub(in super::super) fn parse_subscription(metadata: &[u8]) -> Option<ConsumerSubscription> {
    let mut reader = FieldReader(metadata);
    let version = reader.int16().filter(|version| *version >= 0)?;
    let count = reader.int32().filter(|count| *count >= 0)?;
    let mut subscription = ConsumerSubscription {
        topics: (0..count).map(|_| reader.string()).collect::<Option<_>>()?,
        ..ConsumerSubscription::default()
    };
    // Length of the data for the assignor. -1: there is none.
    let data = reader.int32().filter(|length| *length >= -1)?;
    reader.take(usize::try_from(data).unwrap_or_default())?;
    if version >= 1 {
        subscription.owned = reader.named_partitions()?;
    }
    if version >= 2 {
        let _generation = reader.int32()?;
    }
    if version >= 3 {
        subscription.rack = match FieldReader(reader.0).int16()? {
            -1 => None,
            _ => Some(reader.string()?),
        };
    }
    Some(subscription)
}

/// Encodes an assignment in version 0, which every consumer can read.
pub(in super::super) fn encode_assignment(assigned: &NamedPartitions) -> Bytes {
    let mut bytes = Vec::from(0_i16.to_be_bytes());
    let count = |count: usize| i32::try_from(count).unwrap_or(i32::MAX).to_be_bytes();
    bytes.extend(count(assigned.len()));
    for (topic, partitions) in assigned {
        bytes.extend(u16::try_from(topic.len()).unwrap_or(u16::MAX).to_be_bytes());
        bytes.extend(topic.as_bytes());
        bytes.extend(count(partitions.len()));
        partitions.iter().for_each(|partition| bytes.extend(partition.to_be_bytes()));
    }
    bytes.extend((-1_i32).to_be_bytes());
    bytes.into()
}

/// Decodes only the topic names of a subscription. Returns `None` if the bytes are not valid.
pub(in super::super) fn parse_topics(metadata: &[u8]) -> Option<BTreeSet<String>> {
    let mut reader = FieldReader(metadata);
    let _version = reader.int16().filter(|version| *version >= 0)?;
    let count = reader.int32().filter(|count| *count >= 0)?;
    (0..count).map(|_| reader.string()).collect()
}

/// Decodes an assignment. No bytes at all stand for an assignment without partitions. Returns `None` if the bytes are
/// not valid.
pub(in super::super) fn parse_assignment(assignment: &[u8]) -> Option<NamedPartitions> {
    let mut reader = FieldReader(assignment);
    if assignment.is_empty() {
        return Some(BTreeMap::new());
    }
    let _version = reader.int16().filter(|version| *version >= 0)?;
    reader.named_partitions()
}

/// Returns whether a returning static member has the same subscription as before. The partitions that a consumer owns
/// are not part of the comparison.
pub(super) fn has_same_subscription(protocol_type: &str, before: &ClassicMember, after: &ClassicMember) -> bool {
    let same = |(one, other): (&super::Protocol, &super::Protocol)| {
        let of_consumer = || match (parse_topics(&one.metadata), parse_topics(&other.metadata)) {
            (Some(one), Some(other)) => one == other,
            _ => false,
        };
        one.name == other.name && (one.metadata == other.metadata || (protocol_type == CONSUMER && of_consumer()))
    };
    before.protocols.len() == after.protocols.len() && before.protocols.iter().zip(&after.protocols).all(same)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn kafka_subscriptions_and_assignments_are_parsed() {
        // Version 1, topics ["ab"], no data for the assignor, no owned partitions.
        let subscription = b"\0\x01\0\0\0\x01\0\x02ab\xff\xff\xff\xff\0\0\0\0";
        assert_eq!(parse_topics(subscription), Some(["ab".to_owned()].into()));
        let assignment = b"\0\x01\0\0\0\x01\0\x02ab\0\0\0\x02\0\0\0\0\0\0\0\x03\xff\xff\xff\xff";
        assert_eq!(parse_assignment(assignment), Some([("ab".to_owned(), [0, 3].into())].into()));
        assert_eq!(parse_assignment(b""), Some(BTreeMap::new()));
        assert_eq!(
            parse_subscription(subscription),
            Some(ConsumerSubscription { topics: ["ab".to_owned()].into(), ..ConsumerSubscription::default() })
        );
        let last = b"\0\x03\0\0\0\0\0\0\0\x01x\0\0\0\x01\0\x02ab\0\0\0\x01\0\0\0\x03\0\0\0\x09\0\x01r";
        let owned = [("ab".to_owned(), [3].into())].into();
        assert_eq!(
            parse_subscription(last),
            Some(ConsumerSubscription { owned, rack: Some("r".to_owned()), ..ConsumerSubscription::default() })
        );
    }

    proptest! {
        #[test]
        fn an_encoded_assignment_is_parsed_back(
            them in proptest::collection::btree_map(
                "[a-z]{1,9}", proptest::collection::btree_set(0..99_u32, 0..5), 0..5,
            ),
        ) {
            prop_assert_eq!(parse_assignment(&encode_assignment(&them)), Some(them));
        }

        #[test]
        fn arbitrary_bytes_cause_no_panic_and_no_large_allocation(
            bytes in proptest::collection::vec(any::<u8>(), 0..64),
        ) {
            let _ = (parse_topics(&bytes), parse_assignment(&bytes), parse_subscription(&bytes));
        }

        #[test]
        fn false_lengths_cause_no_panic_and_no_large_allocation(
            count in any::<i32>(), rest in proptest::collection::vec(any::<u8>(), 0..16),
        ) {
            let mut bytes = vec![0, 1];
            bytes.extend(count.to_be_bytes());
            bytes.extend(rest);
            let _ = (parse_topics(&bytes), parse_assignment(&bytes), parse_subscription(&bytes));
        }
    }
}
