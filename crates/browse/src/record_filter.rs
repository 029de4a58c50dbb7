//! The search in records: a key, and words that a record must have.
//!
//! Example: `error order.total=12 "not found"` finds records with `error` and `not found` anywhere, and with the number 12
//! in the field `total` of an object `order`.

use std::cell::OnceCell;

use highwater_client::{ConsumerRecord, Header};
use serde_json::Value;

/// Chooses records by their key and by words. The default chooses all records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordFilter {
    /// The key that a record must have. `None`: any key.
    key: Option<String>,
    terms: Vec<Term>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Term {
    /// A text that the key, the value or a header must contain. The case of ASCII letters does not matter.
    text: String,
    lower_text: String,
    /// A field of the JSON value, or a header, with its whole value. A record with this field matches, too.
    field: Option<(Vec<String>, String)>,
}

impl RecordFilter {
    /// Creates a filter. An empty `key` stands for any key. `search` has the words, as in `error order.total=12`.
    pub fn new(key: &str, search: &str) -> Self {
        Self {
            key: Some(key.to_owned()).filter(|key| !key.is_empty()),
            terms: split_words(search).into_iter().map(Term::new).collect(),
        }
    }

    /// Returns the number of words. Each word is searched for in each record.
    pub fn word_count(&self) -> usize {
        self.terms.len()
    }

    /// Returns whether the record has the key and all words.
    pub fn matches(&self, record: &ConsumerRecord) -> bool {
        let has_key = |key: &String| record.key.as_deref() == Some(key.as_bytes());
        if !self.key.as_ref().is_none_or(has_key) {
            return false;
        }
        // Without words, the texts of the record need not be copied.
        self.terms.is_empty() || {
            let record = SearchedRecord::new(record);
            self.terms.iter().all(|term| term.matches(&record))
        }
    }
}

/// Splits a search into words. A text in quotes is one word.
fn split_words(search: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (index, part) in search.split('"').enumerate() {
        match index % 2 {
            0 => words.extend(part.split_whitespace().map(str::to_owned)),
            _ => words.push(part.to_owned()),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

impl Term {
    fn new(text: String) -> Self {
        let is_name = |name: &str| name.chars().all(|c| c.is_alphanumeric() || "_-.$@".contains(c));
        let field = text.split_once('=').filter(|(name, _)| !name.is_empty() && is_name(name));
        let field = field.map(|(name, value)| (name.split('.').map(str::to_owned).collect(), value.to_owned()));
        Self { lower_text: text.to_ascii_lowercase(), text, field }
    }

    fn matches(&self, record: &SearchedRecord<'_>) -> bool {
        record.value.contains(&self.lower_text)
            || record.others.iter().any(|text| text.contains(&self.lower_text))
            || self.field.as_ref().is_some_and(|(path, value)| record.has_field(path, value))
    }
}

/// A record while it is searched. Its texts are in lower case.
///
/// The search takes a time that grows with the length of the texts, and not with that of the word, whoever has chosen
/// them. In the console, a thread of the broker is busy for that time.
struct SearchedRecord<'a> {
    headers: &'a [Header],
    bytes: &'a [u8],
    value: String,
    /// The key, and the names and values of the headers.
    others: Vec<String>,
    /// The value as JSON, from the first word on that needs it. `None`: it is not JSON.
    json: OnceCell<Option<Value>>,
}

impl<'a> SearchedRecord<'a> {
    fn new(record: &'a ConsumerRecord) -> Self {
        let bytes = record.value.as_deref().unwrap_or_default();
        let of_headers = record.headers.iter().flat_map(|header| [Some(&*header.name), header.value.as_deref()]);
        let others = of_headers.chain([record.key.as_deref()]).flatten();
        Self {
            headers: &record.headers,
            bytes,
            value: to_lower_text(bytes),
            others: others.map(to_lower_text).collect(),
            json: OnceCell::new(),
        }
    }

    fn has_field(&self, path: &[String], wanted: &str) -> bool {
        let name = path.join(".");
        let in_header =
            |header: &Header| header.name_str() == name && header.value.as_deref() == Some(wanted.as_bytes());
        if self.headers.iter().any(in_header) {
            return true;
        }
        // Most values do not match, and need not be parsed to see that.
        let last = path.last().map_or("", String::as_str);
        self.value.contains(&last.to_ascii_lowercase())
            && self
                .json
                .get_or_init(|| serde_json::from_slice(self.bytes).ok())
                .as_ref()
                .is_some_and(|json| json_has(json, path, wanted))
    }
}

/// Returns the text in lower case. Bytes that are not UTF-8 are replaced.
fn to_lower_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).to_ascii_lowercase()
}

/// Returns whether the path leads to the wanted value. The path may begin at any object of the JSON document.
fn json_has(json: &Value, path: &[String], wanted: &str) -> bool {
    let found = path.iter().try_fold(json, |at, name| at.get(name));
    if found.is_some_and(|found| is_equal(found, wanted)) {
        return true;
    }
    match json {
        Value::Object(fields) => fields.values().any(|inner| json_has(inner, path, wanted)),
        Value::Array(items) => items.iter().any(|inner| json_has(inner, path, wanted)),
        _ => false,
    }
}

fn is_equal(found: &Value, wanted: &str) -> bool {
    match found {
        Value::String(text) => text == wanted,
        Value::Number(number) => number.to_string() == wanted || number.as_f64() == wanted.parse().ok(),
        Value::Bool(value) => value.to_string() == wanted,
        Value::Null => wanted == "null",
        Value::Array(_) | Value::Object(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use highwater_types::{LeaderEpoch, Offset, PartitionId, TimestampMs, TopicName};

    use super::*;

    fn record(key: Option<&[u8]>, value: Option<&[u8]>) -> ConsumerRecord {
        ConsumerRecord {
            key: key.map(Bytes::copy_from_slice),
            value: value.map(Bytes::copy_from_slice),
            headers: Vec::new(),
            topic: TopicName::new("orders").unwrap(),
            partition: PartitionId::new(0),
            offset: Offset::ZERO,
            leader_epoch: LeaderEpoch::FIRST,
            timestamp: TimestampMs::new(0),
        }
    }

    fn matches(key: &str, search: &str) -> bool {
        let value = r#"{"order":{"id":7,"total":12.50,"paid":true},"lines":[{"article":"A-1"}]}"#;
        let mut record = record(Some(b"customer-7"), Some(value.as_bytes()));
        record.headers = vec![highwater_client::Header { name: "trace.id".into(), value: Some("4bf9".into()) }];
        RecordFilter::new(key, search).matches(&record)
    }

    #[test]
    fn text_is_found_in_value_key_and_headers() {
        for found in ["", "a-1", "CUSTOMER", "4bf9", "trace", "order paid", "\"a-1\"", "a-1 4BF"] {
            assert!(matches("", found), "{found}");
        }
        assert!(!matches("", "order missing"));
        assert!(matches("customer-7", "") && !matches("customer", ""), "the key is compared as a whole");
    }

    #[test]
    fn text_is_found_among_other_bytes() {
        let record = record(None, Some(b"\xff\x00Hello\xc3"));
        assert!(RecordFilter::new("", "hello").matches(&record) && !RecordFilter::new("", "hellos").matches(&record));
    }

    #[test]
    fn fields_are_found_at_any_depth_by_their_whole_value() {
        for found in ["order.id=7", "id=7", "total=12.5", "total=12.50", "paid=true", "article=A-1", "trace.id=4bf9"] {
            assert!(matches("", found), "{found}");
        }
        for absent in ["id=77", "order.article=A-1", "article=A", "total=", "lines=A-1", "trace.id=4bf"] {
            assert!(!matches("", absent), "{absent}");
        }
    }

    #[test]
    fn a_text_in_quotes_is_one_word_and_a_missing_quote_does_no_harm() {
        assert_eq!(split_words(r#"a "b c" d"#), ["a", "b c", "d"]);
        assert_eq!(split_words(r#"a "b c"#), ["a", "b c"]);
        assert!(split_words(" \"\" ").is_empty());
    }
}
