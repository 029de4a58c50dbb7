//! The APIs of consumer groups: the classic protocol, the protocol of KIP-848, committed offsets, and administration.

pub(super) mod classic;
pub(super) mod consumer;
pub(super) mod describe;
mod late_commits;
pub(super) mod offsets;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_broker::requests::names;
use highwater_coordination::group::Error;
use highwater_security::Operation;
use highwater_types::{GroupId, RequestError, TopicId, TopicPartition};
use kafka_protocol::protocol::StrBytes;

use super::Call;
use crate::error::{self, Responder};

/// Returns the id of a group of which the client may be a member. As in Kafka, a client without that permission is told
/// so, even if the rest of its request is invalid.
fn readable_group(call: &Call, id: &str) -> Result<GroupId, RequestError> {
    let group = names::group_id(id)?;
    call.access().check_group(&call.caller(), Operation::Read, group.as_str()).map(|()| group)
}

/// Returns the error code for one member or group of a request.
fn error_code(result: &Result<(), Error>) -> i16 {
    result.as_ref().err().map_or(error::NONE, |error| error::from_code(Responder::Coordinator, error.code()).code())
}

/// Returns the string, or an empty one for null. The coordinator treats both alike.
fn string_or_empty(text: Option<&StrBytes>) -> String {
    text.map(ToString::to_string).unwrap_or_default()
}

pub(super) fn client_id(call: &Call) -> String {
    string_or_empty(call.client_id.as_ref())
}

pub(super) fn str_bytes(text: String) -> StrBytes {
    StrBytes::from_string(text)
}

/// Returns `None`, which is encoded as null, for an empty string.
fn str_bytes_or_null(text: String) -> Option<StrBytes> {
    Some(text).filter(|text| !text.is_empty()).map(str_bytes)
}

/// Converts a time in a request. A negative time becomes zero. The coordinator rejects zero, or treats it as not
/// stated.
pub(super) fn milliseconds(milliseconds: i32) -> Duration {
    Duration::from_millis(u64::try_from(milliseconds).unwrap_or(0))
}

/// Converts a time for a response.
pub(super) fn to_milliseconds(time: Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
}

/// Returns the indexes of the partitions of each topic.
pub(super) fn indexes_by_topic(partitions: &BTreeSet<TopicPartition>) -> BTreeMap<TopicId, Vec<i32>> {
    let mut topics: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
    for tp in partitions {
        topics.entry(tp.topic).or_default().extend(i32::try_from(tp.partition.get()));
    }
    topics
}
