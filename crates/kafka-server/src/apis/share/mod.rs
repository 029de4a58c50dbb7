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

use kafka_protocol::messages::ApiKey;

use super::{Dispatch, KafkaApi};
pub(crate) use session::{OpenedSessions, ShareSessions};

/// The row of ShareFetch in the table of APIs. This API and the next two encode their responses by hand.
pub(super) const FETCH: KafkaApi = KafkaApi {
    key: ApiKey::ShareFetch,
    first: 1,
    last: 2,
    layout: request::FETCH_LAYOUT,
    dispatch: Dispatch::Handler(records::fetch),
    try_decode: |api, version, body| request::decode(api.key, version, body).map(drop),
};

/// The row of ShareAcknowledge.
pub(super) const ACKNOWLEDGE: KafkaApi = KafkaApi {
    key: ApiKey::ShareAcknowledge,
    layout: request::ACKNOWLEDGE_LAYOUT,
    dispatch: Dispatch::Handler(records::acknowledge),
    ..FETCH
};

/// The row of DescribeShareGroupOffsets.
pub(super) const DESCRIBE_OFFSETS: KafkaApi = KafkaApi {
    key: ApiKey::DescribeShareGroupOffsets,
    first: 0,
    last: 1,
    layout: offsets::DESCRIBE_LAYOUT,
    dispatch: Dispatch::Handler(offsets::describe),
    try_decode: |_, _, body| offsets::decode_describe(body).map(drop),
};
