//! Formats records for printing.

use std::io::{self, Write};
use std::str::FromStr;

use highwater_types::utc;

use crate::DecodedRecord;
use crate::record_json::write_record_json;

/// The format in which records are printed. Each record is followed by a line end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordFormat {
    Json,
    /// The pieces are printed one after the other.
    Template(Vec<TemplatePiece>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TemplatePiece {
    Text(String),
    Topic,
    Partition,
    Offset,
    Timestamp,
    Key,
    Value,
    /// The places where the words of a search were found.
    Matched,
}

impl FromStr for RecordFormat {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "value" => Ok(Self::Template(vec![TemplatePiece::Value])),
            "key-value" => {
                Ok(Self::Template(vec![TemplatePiece::Key, TemplatePiece::Text("\t".to_owned()), TemplatePiece::Value]))
            }
            "json" => Ok(Self::Json),
            _ if text.contains('%') => parse_template(text).map(Self::Template),
            _ => Err("must be value, key-value, json, or a template with %t %p %o %T %k %v %m".to_owned()),
        }
    }
}

fn parse_template(text: &str) -> Result<Vec<TemplatePiece>, String> {
    let mut pieces = Vec::new();
    let mut plain = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let piece = match (c, if matches!(c, '%' | '\\') { chars.next() } else { None }) {
            ('%', Some('t')) => TemplatePiece::Topic,
            ('%', Some('p')) => TemplatePiece::Partition,
            ('%', Some('o')) => TemplatePiece::Offset,
            ('%', Some('T')) => TemplatePiece::Timestamp,
            ('%', Some('k')) => TemplatePiece::Key,
            ('%', Some('v')) => TemplatePiece::Value,
            ('%', Some('m')) => TemplatePiece::Matched,
            ('%', Some('%')) => TemplatePiece::Text("%".to_owned()),
            ('\\', Some('t')) => TemplatePiece::Text("\t".to_owned()),
            ('\\', Some('n')) => TemplatePiece::Text("\n".to_owned()),
            ('\\', Some('\\')) => TemplatePiece::Text("\\".to_owned()),
            ('%' | '\\', other) => {
                let what = other.map(String::from).unwrap_or_default();
                return Err(format!(
                    "unknown placeholder {c}{what}; templates support %t %p %o %T %k %v %m %% \\t \\n \\\\"
                ));
            }
            (other, _) => TemplatePiece::Text(other.to_string()),
        };
        match piece {
            TemplatePiece::Text(text) => plain.push_str(&text),
            piece => {
                if !plain.is_empty() {
                    pieces.push(TemplatePiece::Text(std::mem::take(&mut plain)));
                }
                pieces.push(piece);
            }
        }
    }
    if !plain.is_empty() {
        pieces.push(TemplatePiece::Text(plain));
    }
    Ok(pieces)
}

impl RecordFormat {
    pub fn write(&self, out: &mut dyn Write, record: &DecodedRecord<'_>) -> io::Result<()> {
        self.export(out, record, None)
    }

    /// Like [`Self::write`]. JSON also gets the number of partitions of the record's topic, by which a copy decides
    /// whether the record can keep its partition.
    pub fn export(
        &self,
        out: &mut dyn Write,
        record: &DecodedRecord<'_>,
        partition_count: Option<usize>,
    ) -> io::Result<()> {
        match self {
            Self::Json => write_record_json(out, record, partition_count)?,
            Self::Template(pieces) => pieces.iter().try_for_each(|piece| piece.write(out, record))?,
        }
        out.write_all(b"\n")
    }
}

impl TemplatePiece {
    fn write(&self, out: &mut dyn Write, decoded: &DecodedRecord<'_>) -> io::Result<()> {
        let record = decoded.record;
        match self {
            Self::Text(text) => out.write_all(text.as_bytes()),
            Self::Topic => out.write_all(record.topic.as_str().as_bytes()),
            Self::Partition => write!(out, "{}", record.partition),
            Self::Offset => write!(out, "{}", record.offset),
            Self::Timestamp => out.write_all(utc::format(record.timestamp.get()).as_bytes()),
            Self::Key => out.write_all(decoded.key_text()),
            Self::Value => out.write_all(decoded.value_text()),
            Self::Matched => out.write_all(decoded.matched.join(", ").as_bytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use highwater_client::{ConsumerRecord, LeaderEpoch, Offset, PartitionId, TimestampMs, TopicName};
    use serde_json::Value;

    use super::*;

    fn shown(format: &str, key: Option<&'static [u8]>, value: Option<&'static [u8]>) -> String {
        let record = ConsumerRecord {
            topic: TopicName::new("t").unwrap(),
            topic_id: highwater_client::TopicId::NIL,
            partition: PartitionId::new(2),
            offset: Offset::new(7),
            leader_epoch: LeaderEpoch::FIRST,
            timestamp: TimestampMs::new(0),
            key: key.map(Bytes::from_static),
            value: value.map(Bytes::from_static),
            headers: Vec::new(),
        };
        let mut out = Vec::new();
        format.parse::<RecordFormat>().unwrap().write(&mut out, &DecodedRecord::plain(&record)).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn records_are_printed_in_the_requested_format() {
        assert_eq!(shown("value", Some(b"k"), Some(b"v")), "v\n");
        assert_eq!(shown("key-value", None, Some(b"v")), "\tv\n");
        assert_eq!(shown("%t/%p@%o %T%%\\t%k=%v", Some(b"k"), None), "t/2@7 1970-01-01T00:00:00.000Z%\tk=\n");
        for bad in ["values", "%x", "100%", "%v\\"] {
            assert!(bad.parse::<RecordFormat>().is_err(), "{bad}");
        }
    }

    #[test]
    fn json_tells_null_from_empty_and_text_from_bytes() {
        let value: Value = serde_json::from_str(&shown("json", None, Some(b"\xff\x00"))).unwrap();
        assert_eq!(value["key"], Value::Null);
        assert_eq!(value["value"]["hex"], "ff00");
        assert_eq!(value["offset"], 7);
        assert_eq!(serde_json::from_str::<Value>(&shown("json", Some(b""), None)).unwrap()["key"], "");
    }
}
