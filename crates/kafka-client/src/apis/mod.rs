//! The APIs that the client can use, with the layouts of their responses.

use bytes::{Buf, Bytes};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, HeaderVersion, Request};

use crate::ErrorKind;
use crate::layout::{
    Field, Layout, array, blob, int8, int16, int32, int32s, int64, optional, structure, tagged_fields_len, text, texts,
    uuid,
};

/// The largest number of array elements and tagged fields in one response. That is enough for the metadata of 280,000
/// partitions with three replicas.
const RESPONSE_ELEMENTS_MAX: usize = 2_000_000;

/// An API that the client can use.
#[derive(Debug, Clone, Copy)]
pub struct Api {
    /// The API.
    pub key: ApiKey,
    /// The lowest version that the client can use.
    pub first: i16,
    /// The highest version that the client can use.
    pub last: i16,
    response: Layout,
    can_decode: fn(&Api, i16, Bytes) -> bool,
}

/// All APIs that the client can use. The fields of each response are in the order of its schema, which Apache Kafka has
/// in `clients/src/main/resources/common/message`. AddPartitionsToTxn ends at version 3, because later ones are for
/// brokers.
pub static APIS: &[Api] = &[
    Api::of::<ApiVersionsRequest>(
        ApiKey::ApiVersions,
        (0, 4),
        3,
        &[
            int16(),
            array(&[int16(), int16(), int16()]),
            int32().since(1),
            array(&[text(), int16(), int16()]).tagged(0).since(3),
            int64().tagged(1).since(3),
            array(&[text(), int16(), int16()]).tagged(2).since(3),
            int8().tagged(3).since(3),
        ],
    ),
    Api::of::<SaslHandshakeRequest>(ApiKey::SaslHandshake, (0, 1), Layout::NEVER_FLEXIBLE, &[int16(), texts()]),
    Api::of::<SaslAuthenticateRequest>(
        ApiKey::SaslAuthenticate,
        (0, 2),
        2,
        &[int16(), text(), blob(), int64().since(1)],
    ),
    Api::of::<MetadataRequest>(
        ApiKey::Metadata,
        (0, 13),
        9,
        &[
            int32().since(3),
            array(&[int32(), text(), int32(), text().since(1)]),
            text().since(2),
            int32().since(1),
            array(&[
                int16(),
                text(),
                uuid().since(10),
                int8().since(1),
                array(&[int16(), int32(), int32(), int32().since(7), int32s(), int32s(), int32s().since(5)]),
                int32().since(8),
            ]),
            int32().since(8).until(10),
            int16().since(13),
        ],
    ),
    Api::of::<ProduceRequest>(
        ApiKey::Produce,
        (3, 13),
        9,
        &[
            array(&[
                text().until(12),
                uuid().since(13),
                array(&[
                    int32(),
                    int16(),
                    int64(),
                    int64(),
                    int64().since(5),
                    array(&[int32(), text()]).since(8),
                    text().since(8),
                    structure(&[int32(), int32()]).tagged(0).since(10),
                ]),
            ]),
            int32(),
            array(&[int32(), text(), int32(), text()]).tagged(0).since(10),
        ],
    ),
    Api::of::<FetchRequest>(
        ApiKey::Fetch,
        (4, 18),
        12,
        &[
            int32(),
            int16().since(7),
            int32().since(7),
            array(&[
                text().until(12),
                uuid().since(13),
                array(&[
                    int32(),
                    int16(),
                    int64(),
                    int64(),
                    int64().since(5),
                    structure(&[int32(), int64()]).tagged(0).since(12),
                    structure(&[int32(), int32()]).tagged(1).since(12),
                    structure(&[int64(), int32()]).tagged(2).since(12),
                    array(&[int64(), int64()]),
                    int32().since(11),
                    blob(),
                ]),
            ]),
            array(&[int32(), text(), int32(), text()]).tagged(0).since(16),
        ],
    ),
    Api::of::<ListOffsetsRequest>(
        ApiKey::ListOffsets,
        (1, 10),
        6,
        &[int32().since(2), array(&[text(), array(&[int32(), int16(), int64(), int64(), int32().since(4)])])],
    ),
    Api::of::<OffsetForLeaderEpochRequest>(
        ApiKey::OffsetForLeaderEpoch,
        (2, 4),
        4,
        &[int32(), array(&[text(), array(&[int16(), int32(), int32(), int64()])])],
    ),
    Api::of::<FindCoordinatorRequest>(
        ApiKey::FindCoordinator,
        (0, 6),
        3,
        &[
            int32().since(1),
            int16().until(3),
            text().since(1).until(3),
            int32().until(3),
            text().until(3),
            int32().until(3),
            array(&[text(), int32(), text(), int32(), int16(), text()]).since(4),
        ],
    ),
    Api::of::<InitProducerIdRequest>(ApiKey::InitProducerId, (0, 5), 2, &[int32(), int16(), int64(), int16()]),
    Api::of::<AddPartitionsToTxnRequest>(
        ApiKey::AddPartitionsToTxn,
        (0, 3),
        3,
        &[int32(), array(&[text(), array(&[int32(), int16()])])],
    ),
    Api::of::<AddOffsetsToTxnRequest>(ApiKey::AddOffsetsToTxn, (0, 4), 3, &[int32(), int16()]),
    Api::of::<TxnOffsetCommitRequest>(
        ApiKey::TxnOffsetCommit,
        (0, 5),
        3,
        &[int32(), array(&[text(), array(&[int32(), int16()])])],
    ),
    Api::of::<EndTxnRequest>(ApiKey::EndTxn, (0, 5), 3, &[int32(), int16(), int64().since(5), int16().since(5)]),
    Api::of::<JoinGroupRequest>(
        ApiKey::JoinGroup,
        (0, 9),
        6,
        &[
            int32().since(2),
            int16(),
            int32(),
            text().since(7),
            text(),
            text(),
            int8().since(9),
            text(),
            array(&[text(), text().since(5), blob()]),
        ],
    ),
    Api::of::<SyncGroupRequest>(
        ApiKey::SyncGroup,
        (0, 5),
        4,
        &[int32().since(1), int16(), text().since(5), text().since(5), blob()],
    ),
    Api::of::<HeartbeatRequest>(ApiKey::Heartbeat, (0, 4), 4, &[int32().since(1), int16()]),
    Api::of::<LeaveGroupRequest>(
        ApiKey::LeaveGroup,
        (0, 5),
        4,
        &[int32().since(1), int16(), array(&[text(), text(), int16()]).since(3)],
    ),
    Api::of::<ConsumerGroupHeartbeatRequest>(
        ApiKey::ConsumerGroupHeartbeat,
        (0, 1),
        0,
        &[int32(), int16(), text(), text(), int32(), int32(), optional(&[array(&[uuid(), int32s()])])],
    ),
    Api::of::<OffsetCommitRequest>(
        ApiKey::OffsetCommit,
        (2, 9),
        8,
        &[int32().since(3), array(&[text(), array(&[int32(), int16()])])],
    ),
    Api::of::<OffsetFetchRequest>(
        ApiKey::OffsetFetch,
        (1, 9),
        6,
        &[
            int32().since(3),
            array(&[text(), array(&[int32(), int64(), int32().since(5), text(), int16()])]).until(7),
            int16().since(2).until(7),
            array(&[text(), array(&[text(), array(&[int32(), int64(), int32(), text(), int16()])]), int16()]).since(8),
        ],
    ),
    Api::of::<CreateTopicsRequest>(
        ApiKey::CreateTopics,
        (2, 7),
        5,
        &[
            int32(),
            array(&[
                text(),
                uuid().since(7),
                int16(),
                text(),
                int16().tagged(0).since(5),
                int32().since(5),
                int16().since(5),
                array(&[text(), text(), int8(), int8(), int8()]).since(5),
            ]),
        ],
    ),
    Api::of::<DeleteTopicsRequest>(
        ApiKey::DeleteTopics,
        (1, 6),
        4,
        &[int32(), array(&[text(), uuid().since(6), int16(), text().since(5)])],
    ),
    Api::of::<CreatePartitionsRequest>(
        ApiKey::CreatePartitions,
        (0, 3),
        2,
        &[int32(), array(&[text(), int16(), text()])],
    ),
    Api::of::<DeleteRecordsRequest>(
        ApiKey::DeleteRecords,
        (0, 2),
        2,
        &[int32(), array(&[text(), array(&[int32(), int64(), int16()])])],
    ),
    Api::of::<DeleteGroupsRequest>(ApiKey::DeleteGroups, (0, 2), 2, &[int32(), array(&[text(), int16()])]),
    Api::of::<ShareGroupHeartbeatRequest>(
        ApiKey::ShareGroupHeartbeat,
        (1, 1),
        0,
        &[int32(), int16(), text(), text(), int32(), int32(), optional(&[array(&[uuid(), int32s()])])],
    ),
    Api::of::<ShareFetchRequest>(
        ApiKey::ShareFetch,
        (1, 1),
        0,
        &[
            int32(),
            int16(),
            text(),
            int32(),
            array(&[
                uuid(),
                array(&[
                    int32(),
                    int16(),
                    text(),
                    int16(),
                    text(),
                    structure(&[int32(), int32()]),
                    blob(),
                    array(&[int64(), int64(), int16()]),
                ]),
            ]),
            array(&[int32(), text(), int32(), text()]),
        ],
    ),
    Api::of::<ShareAcknowledgeRequest>(
        ApiKey::ShareAcknowledge,
        (1, 1),
        0,
        &[
            int32(),
            int16(),
            text(),
            array(&[uuid(), array(&[int32(), int16(), text(), structure(&[int32(), int32()])])]),
            array(&[int32(), text(), int32(), text()]),
        ],
    ),
    Api::of::<ListGroupsRequest>(
        ApiKey::ListGroups,
        (0, 5),
        3,
        &[int32().since(1), int16(), array(&[text(), text(), text().since(4), text().since(5)])],
    ),
    Api::of::<DescribeShareGroupOffsetsRequest>(
        ApiKey::DescribeShareGroupOffsets,
        (0, 0),
        0,
        &[
            int32(),
            array(&[
                text(),
                array(&[text(), uuid(), array(&[int32(), int64(), int32(), int16(), text()])]),
                int16(),
                text(),
            ]),
        ],
    ),
    Api::of::<DescribeConfigsRequest>(
        ApiKey::DescribeConfigs,
        (1, 4),
        4,
        &[
            int32(),
            array(&[
                int16(),
                text(),
                int8(),
                text(),
                array(&[
                    text(),
                    text(),
                    int8(),
                    int8(),
                    int8(),
                    array(&[text(), text(), int8()]),
                    int8().since(3),
                    text().since(3),
                ]),
            ]),
        ],
    ),
    Api::of::<DescribeLogDirsRequest>(
        ApiKey::DescribeLogDirs,
        (1, 4),
        2,
        &[
            int32(),
            int16().since(3),
            array(&[
                int16(),
                text(),
                array(&[text(), array(&[int32(), int64(), int64(), int8()])]),
                int64().since(4),
                int64().since(4),
            ]),
        ],
    ),
    Api::of::<DescribeAclsRequest>(
        ApiKey::DescribeAcls,
        (1, 3),
        2,
        &[int32(), int16(), text(), array(&[int8(), text(), int8(), array(&[text(), text(), int8(), int8()])])],
    ),
    Api::of::<CreateAclsRequest>(ApiKey::CreateAcls, (1, 3), 2, &[int32(), array(&[int16(), text()])]),
    Api::of::<DeleteAclsRequest>(
        ApiKey::DeleteAcls,
        (1, 3),
        2,
        &[
            int32(),
            array(&[
                int16(),
                text(),
                array(&[int16(), text(), int8(), text(), int8(), text(), text(), int8(), int8()]),
            ]),
        ],
    ),
];

impl Api {
    const fn of<R: Request>(key: ApiKey, (first, last): (i16, i16), flexible: i16, fields: &'static [Field]) -> Self {
        assert!(key as i16 == R::KEY);
        let can_decode: fn(&Api, i16, Bytes) -> bool = |api, version, bytes| api.decode::<R>(version, bytes).is_ok();
        Self { key, first, last, response: Layout { flexible, fields }, can_decode }
    }

    pub(crate) fn find(key: i16) -> Option<&'static Self> {
        APIS.iter().find(|api| api.key as i16 == key)
    }

    /// Returns whether the bytes after a correlation id are a valid response in `version`. For fuzzing.
    pub fn can_decode(&self, version: i16, response: Bytes) -> bool {
        (self.can_decode)(self, version, response)
    }

    /// Checks and decodes the bytes after a correlation id.
    pub(crate) fn decode<R: Request>(&self, version: i16, mut bytes: Bytes) -> Result<R::Response, ErrorKind> {
        let malformed = |why: &dyn std::fmt::Display| ErrorKind::Malformed(format!("{:?} v{version}: {why}", self.key));
        if R::Response::header_version(version) >= 1 {
            bytes.advance(tagged_fields_len(&bytes).map_err(|error| malformed(&error))?);
        }
        // A broker that lacks a version of ApiVersions responds in version 0 (KIP-511). Only the error code matters,
        // and some brokers send no valid list of APIs after it.
        let is_fallback = self.key == ApiKey::ApiVersions
            && bytes.starts_with(&ResponseError::UnsupportedVersion.code().to_be_bytes());
        let version = if is_fallback { 0 } else { version };
        if is_fallback && self.response.check_with_limit(0, &bytes, RESPONSE_ELEMENTS_MAX).is_err() {
            bytes = Bytes::from(vec![bytes[0], bytes[1], 0, 0, 0, 0]);
        }
        self.response.check_with_limit(version, &bytes, RESPONSE_ELEMENTS_MAX).map_err(|error| malformed(&error))?;
        R::Response::decode(&mut bytes, version).map_err(|error| malformed(&error))
    }
}

#[cfg(test)]
mod tests;
