//! Parses text into records to send.

use bytes::Bytes;
use highwater_client::{ConsumerRecord, ProducerRecord, TimestampMs, TopicRef};
use highwater_schema::Encoder;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

/// A record that is to be sent, while its key and its value can still be encoded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordContent {
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<(String, Option<Bytes>)>,
    /// `None`: the producer chooses one.
    pub partition: Option<u32>,
    /// `None`: the time at which the record is sent.
    pub timestamp: Option<TimestampMs>,
}

impl RecordContent {
    /// Returns the key, the value and the headers of a record that was read.
    pub fn copy_of(record: &ConsumerRecord) -> Self {
        let headers = record.headers.iter().map(|header| (header.name_str().into_owned(), header.value.clone()));
        Self { key: record.key.clone(), value: record.value.clone(), headers: headers.collect(), ..Self::default() }
    }

    /// Encodes the key and the value, each if it has an encoder. Null stays null, so that a tombstone stays one.
    pub fn encode(mut self, key: Option<&Encoder>, value: Option<&Encoder>) -> Result<Self, String> {
        for (part, bytes, encoder) in [("key", &mut self.key, key), ("value", &mut self.value, value)] {
            if let Some((bytes, encoder)) = bytes.as_mut().zip(encoder) {
                *bytes = encoder.encode(bytes).map_err(|why| format!("the {part} can't be encoded: {why}"))?;
            }
        }
        Ok(self)
    }

    pub fn into_record(self, topic: &TopicRef) -> ProducerRecord {
        let mut record = ProducerRecord::new(topic);
        record = self.key.into_iter().fold(record, ProducerRecord::key);
        record = self.value.into_iter().fold(record, ProducerRecord::value);
        record = self.partition.into_iter().fold(record, ProducerRecord::partition);
        record = self.timestamp.into_iter().fold(record, ProducerRecord::timestamp);
        self.headers.into_iter().fold(record, |record, (name, value)| match value {
            Some(value) => record.header(name, value),
            None => record.null_header(name),
        })
    }
}

/// A record as `consume --format json` prints it. Topic and offset are accepted but not used: they say where the record
/// was, not where it goes. Neither is what was decoded or found: `key` and `value` have the bytes.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonRecord {
    /// The value must be given, even if it is null. Otherwise a misspelt name would write a tombstone.
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<JsonBytes>,
    #[serde(default)]
    key: Option<JsonBytes>,
    #[serde(default)]
    headers: Vec<JsonHeader>,
    partition: Option<u32>,
    /// The number of partitions of the topic from which the record was exported.
    partition_count: Option<usize>,
    timestamp_ms: Option<i64>,
    #[serde(rename = "topic")]
    _topic: Option<String>,
    #[serde(rename = "offset")]
    _offset: Option<i64>,
    #[serde(rename = "decoded_key")]
    _decoded_key: Option<IgnoredAny>,
    #[serde(rename = "decoded_value")]
    _decoded_value: Option<IgnoredAny>,
    #[serde(rename = "decoding_error")]
    _decoding_error: Option<IgnoredAny>,
    #[serde(rename = "matched")]
    _matched: Option<IgnoredAny>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonHeader {
    name: String,
    #[serde(default)]
    value: Option<JsonBytes>,
}

/// Text, or `{"hex": "ff00"}` for bytes that are not UTF-8.
#[derive(Debug, Deserialize)]
#[serde(
    untagged,
    expecting = "expected text, null or {\"hex\": \"...\"} (a JSON document as value is written as text, with its \
     quotes escaped)"
)]
enum JsonBytes {
    Text(String),
    Hex(HexBytes),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct HexBytes {
    hex: String,
}

impl JsonBytes {
    fn into_bytes(self) -> Result<Bytes, String> {
        match self {
            Self::Text(text) => Ok(Bytes::from(text)),
            Self::Hex(HexBytes { hex }) => {
                decode_hex(&hex).map(Bytes::from).ok_or_else(|| format!("{hex:?} is not valid hexadecimal"))
            }
        }
    }
}

fn decode_hex(text: &str) -> Option<Vec<u8>> {
    let digits: Vec<u8> = text.chars().map(|c| c.to_digit(16).map(|digit| digit as u8)).collect::<Option<_>>()?;
    let is_whole = digits.len().is_multiple_of(2);
    is_whole.then(|| digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect())
}

impl JsonRecord {
    /// Returns the partition for a topic that has `count` of them, or an unknown number. `None`: the key decides.
    ///
    /// Example: a key is in partition 2 of 6. In a copy with 12 partitions, producers may send it to partition 8, so
    /// the old number would split the key. In a copy with 6 partitions the old number is right for any partitioner.
    fn partition_among(&self, count: Option<usize>) -> Option<u32> {
        let partition = self.partition?;
        if self.partition_count.is_none() || self.partition_count == count {
            return Some(partition);
        }
        // Records without a key stay together with those of their partition, and so keep their order.
        partition.checked_rem(u32::try_from(count?).ok()?).filter(|_| self.key.is_none())
    }
}

/// Parses a JSON object into a record for a topic with `partition_count` partitions. `None`: the number is not known.
pub fn json_record(text: &[u8], partition_count: Option<usize>) -> Result<RecordContent, String> {
    let read: JsonRecord = serde_json::from_slice(text).map_err(|error| {
        // The error says that it is at line 1, because each line is parsed by itself. This is removed, and the caller
        // adds the number of the line in the input.
        let column = error.column();
        let what = error.to_string();
        let what = what.split(" at line ").next().unwrap_or_default().to_owned();
        if column > 0 { format!("{what} (column {column})") } else { what }
    })?;
    let partition = read.partition_among(partition_count);
    let bytes = |json: Option<JsonBytes>| json.map(JsonBytes::into_bytes).transpose();
    let headers = read.headers.into_iter().map(|header| Ok((header.name, bytes(header.value)?)));
    Ok(RecordContent {
        key: bytes(read.key)?,
        value: bytes(read.value)?,
        headers: headers.collect::<Result<_, String>>()?,
        partition,
        // `consume` prints -1 for a record without a timestamp.
        timestamp: read.timestamp_ms.filter(|timestamp| *timestamp >= 0).map(TimestampMs::new),
    })
}

/// Returns the value of `field` in a JSON object, as a key. `customer.id` is the field `id` of the object `customer`.
/// Returns `None` if the field is null or absent.
pub fn key_from_field(json: &[u8], field: &str) -> Result<Option<Bytes>, String> {
    let object: serde_json::Map<String, Value> = serde_json::from_slice(json)
        .map_err(|error| format!("--key-field needs a JSON object on each line ({error})"))?;
    let nested = || {
        let mut names = field.split('.');
        let outer = object.get(names.next()?)?;
        names.try_fold(outer, |outer, name| outer.get(name))
    };
    Ok(match object.get(field).or_else(nested) {
        None | Some(Value::Null) => None,
        Some(Value::String(text)) => Some(Bytes::from(text.clone())),
        Some(other) => Some(Bytes::from(other.to_string())),
    })
}

/// Splits a line into key and value at the first `separator`.
pub fn split_key_value(text: &Bytes, separator: &str) -> Result<(Bytes, Bytes), String> {
    let wanted = separator.as_bytes();
    match text.windows(wanted.len()).position(|window| window == wanted) {
        Some(at) => Ok((text.slice(..at), text.slice(at + wanted.len()..))),
        None => Err(format!("missing separator {separator:?} between key and value")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DecodedRecord, RecordFormat};
    use highwater_client::{Header, LeaderEpoch, Offset, PartitionId, TopicName};
    use highwater_schema::Decoding;

    fn read(text: &str) -> Result<String, String> {
        json_record(text.as_bytes(), Some(6)).map(|content| format!("{:?}", content.into_record(&TopicRef::from("t"))))
    }

    #[test]
    fn json_that_consume_prints_is_parsed_into_the_same_record() {
        let bytes = |text: &'static [u8]| Some(Bytes::from_static(text));
        let headers = [("a", bytes(b"1")), ("a", None), ("b", bytes(b"\xff"))];
        let headers = headers.map(|(name, value)| Header { name: Bytes::from(name), value });
        for (key, value) in [(None, bytes(b"v\n\"")), (bytes(b"k"), None), (bytes(b""), bytes(b"\x00\xfe"))] {
            let consumed = ConsumerRecord {
                topic: TopicName::new("other").unwrap(),
                topic_id: highwater_client::TopicId::NIL,
                partition: PartitionId::new(2),
                offset: Offset::new(7),
                leader_epoch: LeaderEpoch::FIRST,
                timestamp: TimestampMs::new(5),
                key: key.clone(),
                value: value.clone(),
                headers: headers.to_vec(),
            };
            let decoded = DecodedRecord {
                record: &consumed,
                key: Decoding::Failed("why".to_owned()),
                value: Decoding::Decoded { json: r#"{"a":1}"#.to_owned(), encoding: String::new() },
                matched: vec!["a: 1".to_owned()],
            };
            let mut printed = Vec::new();
            "json".parse::<RecordFormat>().unwrap().export(&mut printed, &decoded, Some(6)).unwrap();
            let mut expected = ProducerRecord::new("t").partition(2).timestamp(TimestampMs::new(5));
            expected = key.into_iter().fold(expected, ProducerRecord::key);
            expected = value.into_iter().fold(expected, ProducerRecord::value);
            expected = expected.header("a", "1").null_header("a").header("b", &b"\xff"[..]);
            assert_eq!(read(str::from_utf8(&printed).unwrap()), Ok(format!("{expected:?}")));
        }
    }

    #[test]
    fn an_exported_record_keeps_its_partition_only_among_as_many() {
        let partitions = |fields: &str| {
            let line = format!(r#"{{"value":"v","partition":5{fields}}}"#);
            [6, 12, 3].map(|count| json_record(line.as_bytes(), Some(count)).unwrap().partition)
        };
        assert_eq!(partitions(r#","key":"k","partition_count":6"#), [Some(5), None, None]);
        assert_eq!(partitions(r#","partition_count":6"#), [Some(5), Some(5), Some(2)]);
        assert_eq!(partitions(r#","key":"k""#), [Some(5); 3], "this partition was chosen for the copy");
    }

    #[test]
    fn a_key_is_taken_from_a_field_at_any_depth() {
        let key = |field| key_from_field(br#"{"a":{"id":7},"b.c":"x","none":null}"#, field).unwrap();
        assert_eq!(["a.id", "b.c", "none", "id"].map(key), [Some("7".into()), Some("x".into()), None, None]);
        assert!(key_from_field(b"17", "a").is_err());
    }

    #[test]
    fn a_tombstone_is_written_only_by_a_value_that_is_null() {
        let tombstone = format!("{:?}", ProducerRecord::new("t").key("k"));
        assert_eq!(read(r#"{"key":"k","value":null}"#), Ok(tombstone));
        for (bad, why) in [
            (r#"{"key":"k"}"#, "value"),
            (r#"{"key":"k","val":"v","value":null}"#, "val"),
            (r#"{"value":{"total":12}}"#, "escaped"),
            (r#"{"value":{"hex":"f"}}"#, "hexadecimal"),
            (r#"{"value":"v""#, "column 12"),
            ("plain text", "expected"),
        ] {
            let error = read(bad).unwrap_err();
            assert!(error.contains(why), "{bad}: {error}");
        }
    }
}
