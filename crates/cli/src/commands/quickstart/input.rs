//! The input of the quick start: lines of text, some with a key.

use std::path::Path;

use bytes::Bytes;

use crate::commands::produce::key_in;
use crate::failure::{Failure, Outcome};
use crate::input::{self, BlankLines, Item, Lines, Source};

/// The flights that left New York in January 2013, as compressed JSON lines. `data/README.md` names their source.
const FLIGHTS: &[u8] = include_bytes!("../../../data/flights-2013-01.jsonl.gz");

/// The records to write.
pub struct Input {
    pub name: String,
    pub topic: String,
    /// The field of the JSON lines that holds the keys.
    pub key_field: Option<String>,
    pub records: Vec<InputRecord>,
}

pub struct InputRecord {
    pub key: Option<Bytes>,
    pub value: Bytes,
}

impl Input {
    /// Returns the flights that come with the program. The keys are in the field `tailnum`, unless `key_field` names
    /// another one.
    pub fn flights(key_field: Option<&str>) -> Outcome<Self> {
        let key = Some(key_field.unwrap_or("tailnum"));
        Self::new("flights from New York, January 2013".to_owned(), "flights", Box::new(FLIGHTS), key)
    }

    pub fn from_file(path: &Path, key_field: Option<&str>) -> Outcome<Self> {
        let (source, name) = input::open(Some(path)).map_err(Failure::usage)?;
        Self::new(name, "quickstart", source, key_field)
    }

    fn new(name: String, topic: &str, source: Source, key_field: Option<&str>) -> Outcome<Self> {
        let source = input::decode(source).map_err(|error| Failure::usage(format!("can't read {name}: {error}")))?;
        let blanks = if key_field.is_some() { BlankLines::Skipped } else { BlankLines::Records };
        let record = |(line, value): Item| {
            let key = key_field
                .map(|field| key_in(&value, field))
                .transpose()
                .map_err(|why| format!("line {line}: {why}"))?;
            Ok(InputRecord { key: key.flatten(), value })
        };
        let records: Result<Vec<_>, String> = Lines::text(source, blanks).map(|line| record(line?)).collect();
        let records = records.map_err(|why| Failure::usage(format!("{name}, {why}")))?;
        if records.is_empty() {
            return Err(Failure::usage(format!("{name} is empty; specify a file with at least one line")));
        }
        Ok(Self { name, topic: topic.to_owned(), key_field: key_field.map(str::to_owned), records })
    }

    pub fn bytes(&self) -> u64 {
        let size = |record: &InputRecord| record.value.len() + record.key.as_ref().map_or(0, Bytes::len);
        self.records.iter().map(|record| size(record) as u64).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flights_are_all_there_with_their_keys() {
        let flights = Input::flights(None).unwrap();
        assert_eq!(flights.records.len(), 27_004);
        assert_eq!(flights.records[0].key.as_deref(), Some(&b"N14228"[..]));
        assert!(flights.records.iter().any(|record| record.key.is_none()));
        assert!(flights.records.iter().all(|record| record.value.starts_with(b"{") && record.value.ends_with(b"}")));
    }

    fn input(text: &'static str, key: Option<&str>) -> Outcome<Input> {
        Input::new("x".into(), "t", Box::new(text.as_bytes()), key)
    }

    #[test]
    fn lines_are_records_with_or_without_a_last_line_end() {
        for text in ["a\n\nc", "a\n\nc\n"] {
            let values: Vec<Bytes> =
                input(text, None).unwrap().records.into_iter().map(|record| record.value).collect();
            assert_eq!(values, ["a", "", "c"]);
        }
        assert!(input("", None).is_err());
    }

    #[test]
    fn keys_are_taken_from_json_and_other_text_is_rejected_with_its_line() {
        let records = input("{\"k\":1}\n{\"k\":\"b\"}\n{\"k\":null}\n{}", Some("k")).unwrap().records;
        let keys: Vec<_> = records.iter().map(|record| record.key.as_deref()).collect();
        assert_eq!(keys, [Some(&b"1"[..]), Some(b"b"), None, None]);
        assert!(input("{}\nplain", Some("k")).is_err());
    }
}
