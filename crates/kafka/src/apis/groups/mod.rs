//! The APIs of consumer groups: the classic protocol, the protocol of KIP-848, committed offsets, and administration.

pub(super) mod classic;
pub(super) mod consumer;
pub(super) mod describe;
pub(super) mod offsets;

use std::time::Duration;

use highwater_coordination::group::Error;
use kafka_protocol::protocol::StrBytes;

use super::Call;
use crate::error::{self, Responder};

/// Returns the error code for one member or group of a request.
fn error_code(result: &Result<(), Error>) -> i16 {
    result.as_ref().err().map_or(error::NONE, |error| error::from_code(Responder::Coordinator, error.code()).code())
}

/// Returns the string, or an empty one for null. The coordinator treats both alike.
fn string_or_empty(text: Option<&StrBytes>) -> String {
    text.map(ToString::to_string).unwrap_or_default()
}

fn client_id(call: &Call) -> String {
    string_or_empty(call.client_id.as_ref())
}

fn str_bytes(text: String) -> StrBytes {
    StrBytes::from_string(text)
}

/// Returns `None`, which is encoded as null, for an empty string.
fn str_bytes_or_null(text: String) -> Option<StrBytes> {
    Some(text).filter(|text| !text.is_empty()).map(str_bytes)
}

/// Converts a time in a request. A negative time becomes zero. The coordinator rejects zero, or treats it as not
/// stated.
fn milliseconds(milliseconds: i32) -> Duration {
    Duration::from_millis(u64::try_from(milliseconds).unwrap_or(0))
}
