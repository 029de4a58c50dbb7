//! The search in records: a key, and words that a record must have. It sees keys and values as they are decoded.
//!
//! Example: `error order.total>12 "not found"` finds records with `error` and `not found` anywhere, and with a number
//! above 12 in the field `total` of an object `order`.

mod folded;
mod searched_record;
mod term;

use highwater_client::ConsumerRecord;
use highwater_types::words::count;

use self::searched_record::SearchedRecord;
use self::term::{Term, parse_terms};
use crate::{DecodedRecord, RecordDecoder};

/// Chooses records by their key and by words. The default chooses all records.
#[derive(Debug, Clone, Default)]
pub struct RecordFilter {
    /// The key that a record must have. `None`: any key.
    key: Option<String>,
    terms: Vec<Term>,
}

impl RecordFilter {
    /// Creates a filter. An empty `key` stands for any key. `search` has the words, as in `error order.total=12`.
    pub fn new(key: &str, search: &str) -> Self {
        Self { key: Some(key.to_owned()).filter(|key| !key.is_empty()), terms: parse_terms(search) }
    }

    /// Returns the number of words. Each word is searched for in each record.
    pub fn word_count(&self) -> usize {
        self.terms.len()
    }

    /// Returns a sentence for each word that looks like an expression, and is taken as plain text.
    pub fn plain_text_notes(&self) -> Vec<String> {
        let note = |term: &Term| {
            format!(
                "`{}` is searched for as plain text. A comparison is a field, one of = != > >= < <=, and a value. All \
                 words must match.",
                term.text
            )
        };
        self.terms.iter().filter(|term| term.resembles_expression()).map(note).collect()
    }

    fn chooses_all(&self) -> bool {
        self.key.is_none() && self.terms.is_empty()
    }

    /// Returns whether the key is the wanted one: as it is, as it is decoded, or as the decoded string without its
    /// quotes.
    fn has_key(&self, record: &DecodedRecord<'_>) -> bool {
        let Some(wanted) = &self.key else { return true };
        let is_string = |json| serde_json::from_str::<String>(json).is_ok_and(|text| text == *wanted);
        record.record.key.as_deref() == Some(wanted.as_bytes())
            || record.key.json().is_some_and(|json| json == wanted || is_string(json))
    }

    /// Returns where each word is, or `None` if the record does not match. Sets the entry of `has_field` for each word
    /// whose field the record has.
    fn find(&self, record: &DecodedRecord<'_>, has_field: &mut [bool]) -> Option<Vec<String>> {
        if self.terms.is_empty() {
            return Some(Vec::new());
        }
        let record = SearchedRecord::new(record);
        let mut fields = Vec::with_capacity(self.terms.len());
        let mut is_match = true;
        for (term, has_field) in self.terms.iter().zip(has_field) {
            // After a word that is missing, a field is looked for only until any record has had it.
            let comparison = term.comparison.as_ref().filter(|_| is_match || !*has_field);
            let field = comparison.and_then(|comparison| record.compare(comparison, has_field));
            is_match = is_match && (field.is_some() || record.contains(term));
            fields.push((term, field));
        }
        is_match.then(|| fields.into_iter().map(|(term, field)| field.unwrap_or_else(|| record.locate(term))).collect())
    }
}

/// A search while it runs. It counts what it could not read, so that "no such records" is never said without a reason.
pub struct RecordSearch {
    decoder: RecordDecoder,
    filter: RecordFilter,
    undecoded: u64,
    /// The reason for the first record that could not be decoded.
    first_failure: Option<String>,
    /// The words were looked for in at least one record.
    has_searched: bool,
    /// For each word: a record has had the field that the word compares.
    has_field: Vec<bool>,
}

impl RecordSearch {
    pub fn new(decoder: RecordDecoder, filter: RecordFilter) -> Self {
        let has_field = vec![false; filter.terms.len()];
        Self { decoder, filter, undecoded: 0, first_failure: None, has_searched: false, has_field }
    }

    /// Decodes a record, and returns it if it matches. One that can't be decoded is searched as it is.
    pub async fn find<'a>(&mut self, record: &'a ConsumerRecord) -> Option<DecodedRecord<'a>> {
        let mut decoded = self.decoder.decode(record).await;
        self.count_failure(&decoded);
        if !self.filter.has_key(&decoded) {
            return None;
        }
        self.has_searched = true;
        decoded.matched = self.filter.find(&decoded, &mut self.has_field)?;
        Some(decoded)
    }

    /// Returns whether a record matches. Decodes it only if that matters.
    pub(crate) async fn matches(&mut self, record: &ConsumerRecord) -> bool {
        self.filter.chooses_all() || self.find(record).await.is_some()
    }

    /// Decodes a record that a [`scan`](crate::scan()) with this search has returned. A scan keeps only the bytes,
    /// because decoded records can be much larger.
    pub async fn decode_found<'a>(&mut self, record: &'a ConsumerRecord) -> DecodedRecord<'a> {
        let mut decoded = self.decoder.decode(record).await;
        // With a filter, the scan has counted this record.
        if self.filter.chooses_all() {
            self.count_failure(&decoded);
        }
        decoded.matched = self.filter.find(&decoded, &mut self.has_field).unwrap_or_default();
        decoded
    }

    fn count_failure(&mut self, record: &DecodedRecord<'_>) {
        if let Some(why) = record.failure() {
            self.undecoded += 1;
            self.first_failure.get_or_insert(why);
        }
    }

    /// Returns why the first record that could not be decoded has failed.
    pub fn first_failure(&self) -> Option<&str> {
        self.first_failure.as_deref()
    }

    /// Returns sentences about the records so far: how many could not be decoded, and which fields none of them had.
    pub fn notes(&self) -> Vec<String> {
        let effect = if self.filter.chooses_all() { "" } else { ", so the search may have missed matches" };
        let undecoded = self.first_failure.iter().map(|why| {
            format!("{} could not be decoded{effect}. The first reason: {why}.", count(self.undecoded, "record"))
        });
        let missing = self.filter.terms.iter().zip(&self.has_field).filter(|(_, has)| self.has_searched && !**has);
        let missing = missing.filter_map(|(term, _)| {
            let field = &term.comparison.as_ref()?.field;
            Some(format!(
                "No record had a field `{field}` with a value, so `{}` was searched for as plain text.",
                term.text
            ))
        });
        undecoded.chain(missing).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use highwater_client::Header;
    use highwater_schema::{DataFormat, SchemaSources, Schemas};
    use highwater_types::{LeaderEpoch, Offset, PartitionId, TimestampMs, TopicName};

    use super::*;

    fn record(key: &[u8], value: &[u8]) -> ConsumerRecord {
        ConsumerRecord {
            key: Some(Bytes::copy_from_slice(key)),
            value: Some(Bytes::copy_from_slice(value)),
            headers: vec![Header { name: "trace.id".into(), value: Some("4bf9".into()) }],
            topic: TopicName::new("orders").unwrap(),
            topic_id: highwater_client::TopicId::NIL,
            partition: PartitionId::new(0),
            offset: Offset::ZERO,
            leader_epoch: LeaderEpoch::FIRST,
            timestamp: TimestampMs::new(0),
        }
    }

    fn order() -> ConsumerRecord {
        let value = r#"{"order":{"id":9007199254740993,"total":12.50,"paid":true,"price":"9.90","zip":"007"},
            "at":"2026-01-31T12:00:00Z","lines":[{"article":"A-1"},{"article":"B-2"}]}"#;
        record(b"customer-7", value.as_bytes())
    }

    fn search(key_format: DataFormat, key: &str, words: &str) -> RecordSearch {
        let schemas = Schemas::load(SchemaSources::default(), highwater_env::Env::real().net, 1 << 20).unwrap();
        let decoder = RecordDecoder::new(Arc::new(schemas), key_format, DataFormat::Auto).unwrap();
        RecordSearch::new(decoder, RecordFilter::new(key, words))
    }

    async fn matched(record: &ConsumerRecord, words: &str) -> Option<Vec<String>> {
        search(DataFormat::Auto, "", words).find(record).await.map(|found| found.matched)
    }

    async fn assert_finds(found: &[&str], absent: &[&str]) {
        for words in found.iter().chain(absent) {
            assert_eq!(matched(&order(), words).await.is_some(), found.contains(words), "{words}");
        }
    }

    #[tokio::test]
    async fn text_is_found_in_value_key_and_headers() {
        assert_finds(&["", "a-1", "CUSTOMER", "4bf9", "trace", "order paid", "\"a-1\"", "a-1 4BF"], &["order missing"])
            .await;
        let binary = record(b"", b"\xff\x00Hello\xc3");
        assert!(matched(&binary, "hello").await.is_some() && matched(&binary, "hellos").await.is_none());
    }

    #[tokio::test]
    async fn fields_are_found_at_any_depth_by_their_whole_value() {
        let found =
            ["order.total=12.5", "total==12.50", "paid=true", "lines.article=B-2", "trace.id=4bf9", "price=9.9"];
        let absent = ["order.article=A-1", "article=A", "total=", "lines=A-1", "trace.id=4bf", "zip=7", "otal=12.5"];
        assert_finds(&found, &absent).await;
        assert_finds(&["id=9007199254740993", "key=customer-7"], &["id=9007199254740992"]).await;
    }

    #[tokio::test]
    async fn fields_are_compared_as_numbers_or_as_text() {
        let found = ["total>9", "total > 12", "total<=12.5", "price<10", "at>2026-01-31", "paid!=false", "total!=12"];
        let absent = ["total>12.5", "total<9", "price>10", "at<2026", "paid!=true", "missing!=1", "zip>x", "paid>0"];
        assert_finds(&found, &absent).await;
    }

    #[tokio::test]
    async fn text_is_found_in_any_letter_case_and_behind_escapes() {
        for value in [r#"{"name": "M\u00fcller \ud83d\ude00", "to": "a\/b"}"#, r#"{"name":"MÜLLER 😀","to":"a/b"}"#]
        {
            let record = record(b"", value.as_bytes());
            let fields = matched(&record, "Müller MÜLLER müller 😀 a/b").await.unwrap();
            assert!(fields[0].starts_with("name: "), "{value}");
            assert!(matched(&record, "Muller").await.is_none());
        }
    }

    #[tokio::test]
    async fn records_after_the_first_with_a_field_are_compared_alike() {
        let mut search = search(DataFormat::Auto, "", "a.größe>5");
        for (value, is_match) in [
            (r#"{"a":{"größe":1}}"#, false),
            (r#"{"a":{"größe" : 6}}"#, true),
            (r#"{"a.größe":"6"}"#, true),
            (r#"{"a":{"größe":[1,6]}}"#, true),
            (r#"{"a":{"gr\u00f6\u00dfe":6}}"#, true),
            (r#"{"b":{"größe":6},"a":{"größe":5}}"#, false),
        ] {
            assert_eq!(search.matches(&record(b"", value.as_bytes())).await, is_match, "{value}");
        }
    }

    #[tokio::test]
    async fn a_match_names_its_field() {
        let found = matched(&order(), "total>9 b-2 customer 4bf").await.unwrap();
        let expected =
            ["order.total: 12.50", "lines.article: \"B-2\"", "key: \"customer-7\"", "header trace.id: \"4bf9\""];
        assert_eq!(found, expected);
    }

    #[tokio::test]
    async fn a_key_is_compared_as_a_whole_and_as_it_is_decoded() {
        assert!(search(DataFormat::Auto, "customer-7", "").matches(&order()).await);
        assert!(!search(DataFormat::Auto, "customer", "").matches(&order()).await);
        let numbered = record(&300_i64.to_be_bytes(), b"");
        assert!(search(DataFormat::Number, "300", "key>299").matches(&numbered).await);
        assert!(!search(DataFormat::Auto, "300", "").matches(&numbered).await);
    }

    #[tokio::test]
    async fn a_search_counts_undecoded_records_once_and_names_fields_that_no_record_had() {
        let avro = record(b"", b"\0\0\0\0\x01\x0e");
        let json = record(b"", b"\0\0\0\0\x02{\"total\":7}");
        let mut both = search(DataFormat::Auto, "", "missing total>5 totl>5");
        for record in [&avro, &json, &avro] {
            assert!(!both.matches(record).await);
        }
        both.decode_found(&avro).await;
        let notes = both.notes();
        assert!(notes.len() == 2 && notes[0].starts_with("2 records could not be decoded"), "{notes:?}");
        assert!(notes[1].contains("`totl>5` was searched for as plain text"), "{notes:?}");
        assert!(matched(&json, "total>5").await.is_some());
    }
}
