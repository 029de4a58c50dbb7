//! The APIs of share groups (KIP-932), which Highwater calls queues.
//!
//! - `members` and `offsets` have the requests to the group's coordinator.
//! - `records` has ShareFetch and ShareAcknowledge, which go to the leaders of partitions. `session` has the state that
//!   these requests share, and `request` and `response` have their messages.

pub(super) mod members;
pub(super) mod offsets;
mod records;
mod request;
mod response;
mod session;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ApiKey;

use super::{Dispatch, KafkaApi, KnownErrors};
pub(crate) use session::{OpenedSessions, ShareSessions};

/// The row of ShareFetch in the table of APIs. This API and the next two encode their responses by hand.
pub(super) const FETCH: KafkaApi = KafkaApi {
    key: ApiKey::ShareFetch,
    first: 1,
    last: 2,
    layout: request::FETCH_LAYOUT,
    // The errors of a fetched partition. Java tolerates a few more, such as KAFKA_STORAGE_ERROR, but then keeps
    // asking the same broker.
    known_errors: KnownErrors::Only {
        retry: ResponseError::NotLeaderOrFollower,
        errors: &[
            ResponseError::NotLeaderOrFollower,
            ResponseError::UnknownTopicOrPartition,
            ResponseError::UnknownTopicId,
        ],
    },
    dispatch: Dispatch::Handler(records::fetch),
    try_decode: |api, version, body| request::decode(api.key, version, body).map(drop),
};

/// The row of ShareAcknowledge.
pub(super) const ACKNOWLEDGE: KafkaApi = KafkaApi {
    key: ApiKey::ShareAcknowledge,
    layout: request::ACKNOWLEDGE_LAYOUT,
    // The errors of a partition's acknowledgements, also of those in a ShareFetch request.
    known_errors: KnownErrors::Only {
        retry: ResponseError::NotLeaderOrFollower,
        errors: &[
            ResponseError::NotLeaderOrFollower,
            ResponseError::UnknownTopicOrPartition,
            ResponseError::UnknownTopicId,
            ResponseError::RequestTimedOut,
            ResponseError::InvalidRecordState,
            ResponseError::InvalidRequest,
        ],
    },
    dispatch: Dispatch::Handler(records::acknowledge),
    ..FETCH
};

/// The row of DescribeShareGroupOffsets.
pub(super) const DESCRIBE_OFFSETS: KafkaApi = KafkaApi {
    key: ApiKey::DescribeShareGroupOffsets,
    first: 0,
    last: 1,
    layout: offsets::DESCRIBE_LAYOUT,
    known_errors: KnownErrors::Any,
    dispatch: Dispatch::Handler(offsets::describe),
    try_decode: |_, _, body| offsets::decode_describe(body).map(drop),
};
