//! Records as JSON.

use bytes::Bytes;
use highwater_client::{ConsumerRecord, Header};
use serde_json::{Value, json};

/// Converts a record to the JSON object that `highwater consume --format json` prints, and that `highwater produce
/// --format json` reads.
pub fn record_json(record: &ConsumerRecord) -> Value {
    let header = |header: &Header| json!({ "name": header.name_str(), "value": json_bytes(header.value.as_ref()) });
    json!({
        "topic": record.topic.as_str(),
        "partition": record.partition.get(),
        "offset": record.offset.get(),
        "timestamp_ms": record.timestamp.get(),
        "key": json_bytes(record.key.as_ref()),
        "value": json_bytes(record.value.as_ref()),
        "headers": record.headers.iter().map(header).collect::<Vec<_>>(),
    })
}

/// Converts bytes to JSON: UTF-8 text to a string, other bytes to `{"hex": ...}`, and `None` to null.
pub fn json_bytes(bytes: Option<&Bytes>) -> Value {
    match bytes.map(|bytes| (bytes, std::str::from_utf8(bytes))) {
        None => Value::Null,
        Some((_, Ok(text))) => Value::from(text),
        Some((bytes, Err(_))) => json!({ "hex": bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() }),
    }
}
