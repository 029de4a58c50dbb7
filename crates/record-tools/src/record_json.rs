//! Records as JSON.

use std::io::{self, Write};

use bytes::Bytes;
use highwater_client::Header;
use serde_json::{Value, json};

use crate::DecodedRecord;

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
    let header = |header: &Header| json!({ "name": header.name_str(), "value": json_bytes(header.value.as_ref()) });
    let mut object = json!({
        "topic": record.topic.as_str(),
        "partition": record.partition.get(),
        "offset": record.offset.get(),
        "timestamp_ms": record.timestamp.get(),
        "key": json_bytes(record.key.as_ref()),
        "value": json_bytes(record.value.as_ref()),
        "headers": record.headers.iter().map(header).collect::<Vec<_>>(),
    });
    if let Some(count) = partition_count {
        object["partition_count"] = count.into();
    }
    if let Some(why) = decoded.failure() {
        object["decoding_error"] = why.into();
    }
    if !decoded.matched.is_empty() {
        object["matched"] = decoded.matched.as_slice().into();
    }
    // The decoded texts are copied into the object. Parsing them would sort their fields.
    let object = object.to_string();
    out.write_all(object.strip_suffix('}').expect("the JSON is an object").as_bytes())?;
    for (name, json) in [("decoded_key", decoded.key.json()), ("decoded_value", decoded.value.json())] {
        json.map_or(Ok(()), |json| write!(out, ",\"{name}\":{json}"))?;
    }
    out.write_all(b"}")
}

/// Converts bytes to JSON: UTF-8 text to a string, other bytes to `{"hex": ...}`, and `None` to null.
pub fn json_bytes(bytes: Option<&Bytes>) -> Value {
    match bytes.map(|bytes| (bytes, std::str::from_utf8(bytes))) {
        None => Value::Null,
        Some((_, Ok(text))) => Value::from(text),
        Some((bytes, Err(_))) => json!({ "hex": bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() }),
    }
}
