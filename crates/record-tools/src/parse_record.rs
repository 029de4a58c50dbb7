//! Parses text into records to send.

use bytes::Bytes;
use data_encoding::HEXLOWER_PERMISSIVE;
use highwater_client::{ConsumerRecord, ProducerRecord, TimestampMs, TopicRef};
use highwater_schema::Encoder;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::json_fields::describe;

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
struct JsonRecord<'a> {
    /// The value must be given, even if it is null. Otherwise a misspelt name would write a tombstone.
    #[serde(borrow, deserialize_with = "Option::deserialize")]
    value: Option<&'a RawValue>,
    #[serde(default)]
    key: Option<&'a RawValue>,
    #[serde(default)]
    headers: Vec<JsonHeader<'a>>,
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
struct JsonHeader<'a> {
    name: String,
    #[serde(borrow, default)]
    value: Option<&'a RawValue>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct HexBytes {
    hex: String,
}

/// Returns the text of a string, the bytes of `{"hex": "ff00"}`, and any other JSON as it is written.
fn to_bytes(json: &RawValue) -> Result<Bytes, String> {
    if json.get().starts_with('"') {
        return serde_json::from_str::<String>(json.get()).map(Bytes::from).map_err(|error| describe(&error));
    }
    match Some(json.get()).filter(|json| json.starts_with('{')).and_then(|json| serde_json::from_str(json).ok()) {
        Some(HexBytes { hex }) => HEXLOWER_PERMISSIVE
            .decode(hex.as_bytes())
            .map(Bytes::from)
            .map_err(|_| format!("{hex:.100?} is not valid hexadecimal")),
        None => Ok(Bytes::copy_from_slice(json.get().as_bytes())),
    }
}

impl JsonRecord<'_> {
    /// Returns the partition for a topic that has `count` of them, or an unknown number. `None`: the key decides.
    fn partition_among(&self, count: Option<usize>) -> Option<u32> {
        match self.partition_count {
            None => self.partition,
            Some(before) => partition_in_copy(self.partition?, self.key.is_some(), before, count?),
        }
    }
}

/// Returns the partition of a record in a copy of its topic. The topic has `count` partitions, and the copy
/// `copy_count`. `None`: the key decides.
///
/// Example: a key is in partition 2 of 6. In a copy with 12 partitions, producers may send it to partition 8, so the
/// old number would split the key. In a copy with 6 partitions the old number is right for any partitioner.
pub fn partition_in_copy(partition: u32, has_key: bool, count: usize, copy_count: usize) -> Option<u32> {
    if count == copy_count {
        return Some(partition);
    }
    // Records without a key stay together with those of their partition, and so keep their order.
    partition.checked_rem(u32::try_from(copy_count).ok()?).filter(|_| !has_key)
}

/// Parses a JSON object into a record for a topic with `partition_count` partitions. `None`: the number is not known.
pub fn json_record(text: &[u8], partition_count: Option<usize>) -> Result<RecordContent, String> {
    let read: JsonRecord<'_> = serde_json::from_slice(text).map_err(|error| describe(&error))?;
    let partition = read.partition_among(partition_count);
    let bytes = |json: Option<&RawValue>| json.map(to_bytes).transpose();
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

/// Splits a line into key and value at the first `separator`.
pub fn split_key_value(text: &Bytes, separator: &str) -> Result<(Bytes, Bytes), String> {
    let wanted = separator.as_bytes();
    match memchr::memmem::find(text, wanted) {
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
    fn a_key_or_a_value_that_is_not_a_string_is_sent_as_it_is_written() {
        let content = json_record(br#"{"key":7.10,"value":{"b": 1, "hex": "ff"}}"#, None).unwrap();
        assert_eq!((content.key.unwrap(), content.value.unwrap()), ("7.10".into(), r#"{"b": 1, "hex": "ff"}"#.into()));
    }

    #[test]
    fn a_tombstone_is_written_only_by_a_value_that_is_null() {
        let tombstone = format!("{:?}", ProducerRecord::new("t").key("k"));
        assert_eq!(read(r#"{"key":"k","value":null}"#), Ok(tombstone));
        for (bad, why) in [
            (r#"{"key":"k"}"#, "value"),
            (r#"{"key":"k","val":"v","value":null}"#, "val"),
            (r#"{"value":{"hex":"f"}}"#, "hexadecimal"),
            (r#"{"value":"v""#, "column 12"),
            ("plain text", "expected"),
        ] {
            let error = read(bad).unwrap_err();
            assert!(error.contains(why), "{bad}: {error}");
        }
    }
}
