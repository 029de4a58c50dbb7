//! Tests each layout against the `kafka-protocol` crate. A response is built from the layout, with a value in every
//! field. The crate has to decode it, and to encode the same bytes again.

use bytes::BytesMut;
use kafka_protocol::protocol::Encodable;

use super::*;
use crate::layout::FieldType;

/// Builds a response from a layout. Each array has two elements.
struct Sample {
    version: i16,
    is_flexible: bool,
    /// A tag that each structure gets if its layout does not know it. The decoder must not know it either.
    unknown_tag: Option<u32>,
}

impl Sample {
    fn varint(&self, mut value: usize, out: &mut Vec<u8>) {
        while value >= 0x80 {
            out.push(value as u8 | 0x80);
            value >>= 7;
        }
        out.push(value as u8);
    }

    fn length(&self, length: u8, width: usize, out: &mut Vec<u8>) {
        if self.is_flexible {
            out.push(length + 1);
        } else {
            out.extend(&u32::from(length).to_be_bytes()[4 - width..]);
        }
    }

    fn value(&self, field_type: FieldType, out: &mut Vec<u8>) {
        match field_type {
            // The only value other than the default that every type has, also a boolean.
            FieldType::Fixed(length) => out.extend(vec![1; length]),
            FieldType::Text | FieldType::Blob => {
                self.length(3, if matches!(field_type, FieldType::Text) { 2 } else { 4 }, out);
                out.extend(b"abc");
            }
            FieldType::List(element) => {
                self.length(2, 4, out);
                (0..2).for_each(|_| self.value(*element, out));
            }
            FieldType::Array(fields) => {
                self.length(2, 4, out);
                (0..2).for_each(|_| self.fields(fields, out));
            }
            FieldType::Struct(fields) => self.fields(fields, out),
            FieldType::Optional(fields) => {
                out.push(1);
                self.fields(fields, out);
            }
        }
    }

    fn fields(&self, fields: &[Field], out: &mut Vec<u8>) {
        let mut tagged = std::collections::BTreeMap::new();
        for field in fields.iter().filter(|field| field.is_in(self.version)) {
            match field.tag {
                Some(tag) => self.value(field.field_type, tagged.entry(tag).or_default()),
                None => self.value(field.field_type, out),
            }
        }
        if let Some(tag) = self.unknown_tag.filter(|tag| fields.iter().all(|field| field.tag != Some(*tag))) {
            tagged.insert(tag, vec![0x7f; 3]);
        }
        if self.is_flexible {
            self.varint(tagged.len(), out);
            for (tag, value) in tagged {
                self.varint(tag as usize, out);
                self.varint(value.len(), out);
                out.extend(value);
            }
        }
    }
}

fn check<R: Request>() -> ApiKey {
    let api = Api::find(R::KEY).expect("the API is in the table");
    assert!(R::VERSIONS.min <= api.first && api.last <= R::VERSIONS.max, "{:?}", api.key);
    for version in api.first..=api.last {
        let is_flexible = api.response.is_flexible(version);
        assert_eq!(is_flexible, R::header_version(version) == 2, "{:?} v{version}", api.key);
        for unknown_tag in (0..6).map(Some).chain([None]) {
            let mut body = Vec::new();
            Sample { version, is_flexible, unknown_tag }.fields(api.response.fields, &mut body);
            let header = vec![0; R::Response::header_version(version) as usize];
            let response = Bytes::from([header, body.clone()].concat());
            let decoded = api.decode::<R>(version, response.clone()).unwrap_or_else(|error| panic!("{error}"));
            let mut encoded = BytesMut::new();
            decoded.encode(&mut encoded, version).expect("a decoded response can be encoded");
            assert_eq!(encoded, body, "{:?} v{version} with the unknown tag {unknown_tag:?}", api.key);
            if unknown_tag.is_none() {
                for cut in 0..body.len() {
                    assert!(api.response.check(version, &body[..cut]).is_err(), "{:?} v{version} at {cut}", api.key);
                }
            }
        }
    }
    api.key
}

#[test]
fn each_layout_matches_the_decoder_and_the_encoder_in_all_versions() {
    let checked = [
        check::<ApiVersionsRequest>(),
        check::<SaslHandshakeRequest>(),
        check::<SaslAuthenticateRequest>(),
        check::<MetadataRequest>(),
        check::<ProduceRequest>(),
        check::<FetchRequest>(),
        check::<ListOffsetsRequest>(),
        check::<OffsetForLeaderEpochRequest>(),
        check::<FindCoordinatorRequest>(),
        check::<InitProducerIdRequest>(),
        check::<AddPartitionsToTxnRequest>(),
        check::<AddOffsetsToTxnRequest>(),
        check::<TxnOffsetCommitRequest>(),
        check::<EndTxnRequest>(),
        check::<JoinGroupRequest>(),
        check::<SyncGroupRequest>(),
        check::<HeartbeatRequest>(),
        check::<LeaveGroupRequest>(),
        check::<ConsumerGroupHeartbeatRequest>(),
        check::<OffsetCommitRequest>(),
        check::<OffsetFetchRequest>(),
        check::<CreateTopicsRequest>(),
        check::<DeleteTopicsRequest>(),
        check::<CreatePartitionsRequest>(),
        check::<DeleteRecordsRequest>(),
        check::<DeleteGroupsRequest>(),
        check::<ShareGroupHeartbeatRequest>(),
        check::<ShareFetchRequest>(),
        check::<ShareAcknowledgeRequest>(),
        check::<ListGroupsRequest>(),
        check::<DescribeShareGroupOffsetsRequest>(),
        check::<DescribeConfigsRequest>(),
        check::<DescribeLogDirsRequest>(),
        check::<DescribeAclsRequest>(),
        check::<CreateAclsRequest>(),
        check::<DeleteAclsRequest>(),
    ];
    assert_eq!(checked.to_vec(), APIS.iter().map(|api| api.key).collect::<Vec<_>>());
}

#[test]
fn an_unsupported_version_of_api_versions_is_recognized_whatever_follows() {
    let api = Api::find(ApiKey::ApiVersions as i16).expect("the client has it");
    for body in [vec![0, 35], vec![0, 35, 1], vec![0, 35, 2, 0, 18, 0, 0, 0, 2]] {
        let response = api.decode::<ApiVersionsRequest>(3, Bytes::from(body));
        assert_eq!(response.map(|response| response.error_code), Ok(35));
    }
}
