//! Records as JSON. They are written without a copy, because a value can have many megabytes.

use std::borrow::Cow;
use std::io::{self, Write};

use bytes::Bytes;
use data_encoding::HEXLOWER;
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use crate::DecodedRecord;

#[derive(Serialize)]
struct RecordJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    decoding_error: Option<String>,
    headers: Vec<HeaderJson<'a>>,
    key: Option<JsonBytes<'a>>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    matched: &'a [String],
    offset: i64,
    partition: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition_count: Option<usize>,
    timestamp_ms: i64,
    topic: &'a str,
    value: Option<JsonBytes<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded_key: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded_value: Option<&'a RawValue>,
}

#[derive(Serialize)]
struct HeaderJson<'a> {
    name: Cow<'a, str>,
    value: Option<JsonBytes<'a>>,
}

/// Writes the JSON object that `highwater consume --format json` prints, and that `highwater produce --format json`
/// reads.
///
/// `key` and `value` always have the record's bytes, so that a copy is exact. What was decoded is in `decoded_key` and
/// `decoded_value`. `partition_count` is that of the record's topic, if it is known.
pub fn write_record_json(
    out: &mut dyn Write,
    decoded: &DecodedRecord<'_>,
    partition_count: Option<usize>,
) -> io::Result<()> {
    let record = decoded.record;
    let headers = record.headers.iter();
    let json = RecordJson {
        decoding_error: decoded.failure(),
        headers: headers
            .map(|header| HeaderJson { name: header.name_str(), value: json_bytes(header.value.as_ref()) })
            .collect(),
        key: json_bytes(record.key.as_ref()),
        matched: &decoded.matched,
        offset: record.offset.get(),
        partition: record.partition.get(),
        partition_count,
        timestamp_ms: record.timestamp.get(),
        topic: record.topic.as_str(),
        value: json_bytes(record.value.as_ref()),
        decoded_key: decoded.key.json().map(serde_json::from_str).transpose()?,
        decoded_value: decoded.value.json().map(serde_json::from_str).transpose()?,
    };
    Ok(serde_json::to_writer(out, &json)?)
}

/// Serializes UTF-8 text as a string, and other bytes as `{"hex": ...}`.
pub struct JsonBytes<'a>(&'a [u8]);

pub fn json_bytes(bytes: Option<&Bytes>) -> Option<JsonBytes<'_>> {
    bytes.map(|bytes| JsonBytes(bytes))
}

impl Serialize for JsonBytes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if let Ok(text) = str::from_utf8(self.0) {
            return serializer.serialize_str(text);
        }
        let mut object = serializer.serialize_map(Some(1))?;
        object.serialize_entry("hex", &format_args!("{}", HEXLOWER.encode_display(self.0)))?;
        object.end()
    }
}
