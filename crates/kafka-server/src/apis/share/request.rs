//! Decodes the requests of ShareFetch and ShareAcknowledge, both into one type.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf, Bytes};
use highwater_types::share::{AcknowledgeType, Acknowledgement};
use highwater_types::{Offset, RequestError, TopicId};
use kafka_protocol::messages::ApiKey;

use crate::apis::CloseConnection;
use crate::apis::groups::milliseconds;
use crate::layout::{Field, Layout, array, int8, int8s, int32, int32s, int64, tagged_fields_len, text, uuid};

/// The first version that can renew locks (KIP-1222), and that has `ShareAcquireMode` (KIP-1206).
pub(super) const RENEWAL_SINCE: i16 = 2;
/// The value of `ShareAcquireMode` for `record_limit`.
const RECORD_LIMIT: i8 = 1;

/// The partitions of a request, with their acknowledgements.
const TOPICS: Field = array(&[uuid(), array(&[int32(), array(&[int64(), int64(), int8s()])])]);

pub(crate) const FETCH_LAYOUT: Layout = Layout {
    flexible: 0,
    fields: &[
        text(),
        text(),
        int32(),
        int32(),
        int32(),
        int32(),
        int32(),
        int32(),
        int8().since(RENEWAL_SINCE),
        int8().since(RENEWAL_SINCE),
        TOPICS,
        array(&[uuid(), int32s()]),
    ],
};

pub(crate) const ACKNOWLEDGE_LAYOUT: Layout =
    Layout { flexible: 0, fields: &[text(), text(), int32(), int8().since(RENEWAL_SINCE), TOPICS] };

/// A topic and the index of a partition, as a client has sent them. The index may be negative.
pub(super) type PartitionKey = (TopicId, i32);

/// A request of ShareFetch or ShareAcknowledge.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ShareRequest {
    /// Empty if it is null.
    pub(super) group: String,
    /// Empty if it is null.
    pub(super) member: String,
    pub(super) epoch: i32,
    /// `IsRenewAck`: the acknowledgements may renew locks.
    pub(super) is_renewal: bool,
    /// librdkafka lists a partition twice if it both adds it to the session and acknowledges records of it.
    pub(super) partitions: BTreeMap<PartitionKey, Vec<AcknowledgementBatch>>,
    /// `None` for ShareAcknowledge.
    pub(super) fetch: Option<FetchFields>,
}

/// The fields that only ShareFetch has.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FetchFields {
    pub max_wait: Duration,
    pub min_bytes: usize,
    pub max_bytes: usize,
    pub max_records: usize,
    /// The client asks one broker at a time. librdkafka does, which sends version 1, and so does Java in the mode
    /// `record_limit`. Otherwise the client prefetches from all brokers.
    pub blocks_other_brokers: bool,
    /// The partitions to remove from the session.
    pub forgotten: Vec<PartitionKey>,
}

/// The acknowledgements of a range of offsets, not checked yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct AcknowledgementBatch {
    first: i64,
    last: i64,
    /// One type for all offsets, or one for each.
    types: Vec<i8>,
}

/// Checks the layout of a request of `api`, which is ShareFetch or ShareAcknowledge, and decodes it.
pub(crate) fn decode(api: ApiKey, version: i16, body: Bytes) -> Result<ShareRequest, CloseConnection> {
    let is_fetch = api == ApiKey::ShareFetch;
    let layout = if is_fetch { FETCH_LAYOUT } else { ACKNOWLEDGE_LAYOUT };
    layout.check(version, &body).map_err(|source| CloseConnection::Layout { api, version, source })?;
    let malformed = || CloseConnection::Decode { api, version, message: "a string is not UTF-8".to_owned() };
    Reader(body).request(is_fetch, version).ok_or_else(malformed)
}

/// Reads the fields of a request whose layout was checked.
struct Reader(Bytes);

impl Reader {
    fn request(&mut self, is_fetch: bool, version: i16) -> Option<ShareRequest> {
        let group = self.text()?;
        let member = self.text()?;
        let epoch = self.0.try_get_i32().ok()?;
        let mut fetch = if is_fetch { Some(self.fetch_limits(version)?) } else { None };
        let is_renewal = version >= RENEWAL_SINCE && self.0.try_get_u8().ok()? != 0;
        let mut partitions: BTreeMap<PartitionKey, Vec<AcknowledgementBatch>> = BTreeMap::new();
        self.structures(|reader| {
            let topic = reader.topic_id()?;
            reader.structures(|reader| {
                let batches = partitions.entry((topic, reader.0.try_get_i32().ok()?)).or_default();
                reader.structures(|reader| reader.batch().map(|batch| batches.push(batch)))
            })
        })?;
        if let Some(fetch) = &mut fetch {
            self.structures(|reader| {
                let topic = reader.topic_id()?;
                for _ in 0..reader.length()? {
                    fetch.forgotten.push((topic, reader.0.try_get_i32().ok()?));
                }
                Some(())
            })?;
        }
        Some(ShareRequest { group, member, epoch, is_renewal, partitions, fetch })
    }

    /// Reads the fields from `MaxWaitMs` to `ShareAcquireMode`. A negative limit becomes 0.
    fn fetch_limits(&mut self, version: i16) -> Option<FetchFields> {
        let max_wait = milliseconds(self.0.try_get_i32().ok()?);
        let mut limit = || self.0.try_get_i32().ok().map(|limit| usize::try_from(limit).unwrap_or(0));
        let min_bytes = limit()?;
        let max_bytes = limit()?;
        let max_records = limit()?;
        let _batch_size = limit()?;
        let blocks_other_brokers = version < RENEWAL_SINCE || self.0.try_get_i8().ok()? == RECORD_LIMIT;
        Some(FetchFields { max_wait, min_bytes, max_bytes, max_records, blocks_other_brokers, forgotten: Vec::new() })
    }

    fn batch(&mut self) -> Option<AcknowledgementBatch> {
        let first = self.0.try_get_i64().ok()?;
        let last = self.0.try_get_i64().ok()?;
        let types = (0..self.length()?).map(|_| self.0.try_get_i8().ok()).collect::<Option<_>>()?;
        Some(AcknowledgementBatch { first, last, types })
    }

    /// Calls `read` for each element of an array, and skips the element's tagged fields.
    fn structures(&mut self, mut read: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        for _ in 0..self.length()? {
            read(self)?;
            self.take(tagged_fields_len(&self.0).ok()?)?;
        }
        Some(())
    }

    /// Reads the length of a string or an array, which is a varint of at most five bytes. Null has the length 0.
    fn length(&mut self) -> Option<usize> {
        let mut stated = 0u32;
        for shift in (0..32).step_by(7) {
            let byte = self.0.try_get_u8().ok()?;
            stated |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        Some(stated.saturating_sub(1) as usize)
    }

    fn take(&mut self, length: usize) -> Option<Bytes> {
        (length <= self.0.len()).then(|| self.0.split_to(length))
    }

    fn text(&mut self) -> Option<String> {
        let length = self.length()?;
        String::from_utf8(self.take(length)?.to_vec()).ok()
    }

    fn topic_id(&mut self) -> Option<TopicId> {
        Some(TopicId::from_u128(self.0.try_get_u128().ok()?))
    }
}

/// Converts the batches of one partition. Neighbouring offsets of a batch that have the same type become one range. The
/// broker checks the order of the ranges.
///
/// # Errors
/// `InvalidRequest` for an unknown type, for a wrong number of types, and for a renewal without `is_renewal`.
pub(super) fn acknowledgements(
    batches: &[AcknowledgementBatch],
    is_renewal: bool,
) -> Result<Vec<Acknowledgement>, RequestError> {
    let mut ranges = Vec::with_capacity(batches.len());
    for AcknowledgementBatch { first, last, types } in batches {
        let has_one_for_each = i128::from(*last) - i128::from(*first) + 1 == types.len() as i128;
        if first > last || !(types.len() == 1 || has_one_for_each) {
            return Err(RequestError::invalid(format!(
                "the acknowledgement of the offsets {first} to {last} has {} types; the offsets must ascend, with one \
                 type for all of them or one for each",
                types.len()
            )));
        }
        let mut next = Offset::new(*first);
        for run in types.chunk_by(|one, other| one == other) {
            let last = if has_one_for_each { next.plus(run.len() as i64 - 1) } else { Offset::new(*last) };
            ranges.push(Acknowledgement {
                first: next,
                last,
                kind: acknowledge_type(run[0], is_renewal)?,
                reason: None,
            });
            next = last.next();
        }
    }
    Ok(ranges)
}

fn acknowledge_type(number: i8, is_renewal: bool) -> Result<AcknowledgeType, RequestError> {
    match number {
        0 => Ok(AcknowledgeType::Gap),
        1 => Ok(AcknowledgeType::Accept),
        2 => Ok(AcknowledgeType::Release),
        3 => Ok(AcknowledgeType::Reject),
        4 if is_renewal => Ok(AcknowledgeType::Renew),
        4 => Err(RequestError::invalid("a request that renews locks must have version 2 and set IsRenewAck")),
        _ => Err(RequestError::invalid(format!("{number} is not a type of acknowledgement; the types are 0 to 4"))),
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::messages::share_fetch_request::{self as wire, FetchPartition, FetchTopic, ForgottenTopic};
    use kafka_protocol::messages::{ShareAcknowledgeRequest, ShareFetchRequest};
    use kafka_protocol::protocol::{Encodable, StrBytes};

    use super::*;
    use crate::apis::topics::uuid_of;

    const TOPIC: TopicId = TopicId::from_u128(7);

    fn batch(first: i64, last: i64, types: &[i8]) -> AcknowledgementBatch {
        AcknowledgementBatch { first, last, types: types.to_vec() }
    }

    /// Encodes a request in version 1, and inserts the fields of version 2 at `position`.
    fn encode(request: &impl Encodable, position: usize, new_fields: &[u8]) -> Bytes {
        let mut body = BytesMut::new();
        request.encode(&mut body, 1).unwrap();
        [&body[..position], new_fields, &body[position..]].concat().into()
    }

    #[test]
    fn a_fetch_is_decoded_in_both_versions_and_repeated_partitions_are_merged() {
        let added = FetchPartition::default().with_partition_index(3);
        let acknowledged = wire::AcknowledgementBatch::default().with_first_offset(10).with_last_offset(11);
        let acknowledged = acknowledged.with_acknowledge_types(vec![1, 2]).with_unknown_tagged_field(9, "tag".into());
        let topic = |partition| FetchTopic::default().with_topic_id(uuid_of(TOPIC)).with_partitions(vec![partition]);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(StrBytes::from_static_str("g").into()))
            .with_member_id(Some(StrBytes::from_static_str("m")))
            .with_share_session_epoch(5)
            .with_max_wait_ms(500)
            .with_min_bytes(-1)
            .with_max_bytes(1000)
            .with_max_records(20)
            .with_topics(vec![topic(added.clone().with_acknowledgement_batches(vec![acknowledged])), topic(added)])
            .with_forgotten_topics_data(vec![
                ForgottenTopic::default().with_topic_id(uuid_of(TOPIC)).with_partitions(vec![4]),
            ]);
        for (version, new_fields, blocks_other_brokers, is_renewal) in
            [(1, &[][..], true, false), (2, &[0, 1], false, true), (2, &[1, 0], true, false)]
        {
            let fetch = FetchFields {
                max_wait: Duration::from_millis(500),
                min_bytes: 0,
                max_bytes: 1000,
                max_records: 20,
                blocks_other_brokers,
                forgotten: vec![(TOPIC, 4)],
            };
            let partitions = BTreeMap::from([((TOPIC, 3), vec![batch(10, 11, &[1, 2])])]);
            let group = "g".to_owned();
            let member = "m".to_owned();
            let expected = ShareRequest { group, member, epoch: 5, is_renewal, partitions, fetch: Some(fetch) };
            // Two strings of two bytes and six numbers come before the new fields.
            let body = encode(&request, 28, new_fields);
            assert_eq!(FETCH_LAYOUT.check(version, &body), Ok(body.len()));
            assert_eq!(decode(ApiKey::ShareFetch, version, body).unwrap(), expected);
        }
    }

    #[test]
    fn only_version_2_of_an_acknowledgement_can_renew() {
        let request = ShareAcknowledgeRequest::default().with_group_id(None).with_member_id(None);
        for (version, new_fields) in [(1, &[][..]), (2, &[1])] {
            let body = encode(&request, 6, new_fields);
            assert_eq!(ACKNOWLEDGE_LAYOUT.check(version, &body), Ok(body.len()));
            let decoded = decode(ApiKey::ShareAcknowledge, version, body).unwrap();
            assert_eq!((decoded.is_renewal, decoded.fetch), (version == 2, None));
        }
    }

    #[test]
    fn a_batch_has_one_type_for_all_offsets_or_one_for_each() {
        use AcknowledgeType::{Accept, Gap, Reject, Release, Renew};
        let batches = [batch(0, 9, &[1]), batch(10, 14, &[2, 2, 0, 3, 4]), batch(i64::MAX - 1, i64::MAX, &[1, 1])];
        let ranges = acknowledgements(&batches, true).unwrap();
        let ranges: Vec<_> = ranges.iter().map(|range| (range.first.get(), range.last.get(), range.kind)).collect();
        let highest = (i64::MAX - 1, i64::MAX, Accept);
        assert_eq!(
            ranges,
            [(0, 9, Accept), (10, 11, Release), (12, 12, Gap), (13, 13, Reject), (14, 14, Renew), highest]
        );
        for invalid in [
            batch(5, 4, &[1]),
            batch(5, 4, &[]),
            batch(5, 5, &[]),
            batch(5, 7, &[1, 1]),
            batch(i64::MIN, i64::MAX, &[1, 1]),
            batch(5, 5, &[5]),
            batch(5, 5, &[4]),
        ] {
            assert!(acknowledgements(std::slice::from_ref(&invalid), false).is_err(), "{invalid:?}");
        }
    }
}
