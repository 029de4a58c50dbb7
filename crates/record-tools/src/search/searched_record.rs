//! Finds the words of a search in one record.

use std::cell::OnceCell;

use serde_json::Value;

use super::term::{Comparison, Term};
use crate::DecodedRecord;

/// The most characters of a field's path, and of its value, in the description of a match.
const SHOWN_CHARS_MAX: usize = 100;
/// Longer names of fields are truncated in paths. A name is searched again for each item of its array.
const NAME_BYTES_MAX: usize = 256;

/// A record while it is searched.
///
/// The search takes a time that grows with the length of the texts, and not with that of the word, whoever has chosen
/// them. In the console, a thread of the broker is busy for that time.
pub struct SearchedRecord<'a> {
    record: &'a DecodedRecord<'a>,
    lower_value: String,
    /// The key, and the names and values of the headers, in lower case.
    lower_others: Vec<String>,
    /// The value as JSON, from the first word on that needs it. `None`: it is not JSON.
    json: OnceCell<Option<Value>>,
}

impl<'a> SearchedRecord<'a> {
    pub fn new(record: &'a DecodedRecord<'a>) -> Self {
        let headers = record.record.headers.iter().flat_map(|header| [Some(&*header.name), header.value.as_deref()]);
        let lower_others = headers.flatten().chain([record.key_text()]).map(to_lower_text).collect();
        Self { record, lower_value: to_lower_text(record.value_text()), lower_others, json: OnceCell::new() }
    }

    pub fn contains(&self, term: &Term) -> bool {
        self.lower_others.iter().chain([&self.lower_value]).any(|text| text.contains(&term.lower_text))
    }

    /// Returns the first field for which the comparison holds. Sets `has_field` if the record has such a field at all.
    pub fn compare(&self, comparison: &Comparison, has_field: &mut bool) -> Option<String> {
        // Most values that lack the field need not be parsed to see that.
        let name = comparison.field.rsplit('.').next().unwrap_or_default().to_ascii_lowercase();
        self.find_field(self.lower_value.contains(&name), &mut |path, value| {
            let is_about = comparison.is_about(path);
            *has_field |= is_about;
            is_about && comparison.holds_for(value)
        })
    }

    /// Says where a word that the record [contains](Self::contains) is.
    pub fn locate(&self, term: &Term) -> String {
        let has_text = |text: &str| text.to_ascii_lowercase().contains(&term.lower_text);
        let found = self.find_field(true, &mut |path, value| {
            has_text(path.rsplit('.').next().unwrap_or_default())
                || value.as_str().map_or_else(|| has_text(&value.to_string()), has_text)
        });
        found.unwrap_or_else(|| format!("the text {:?}", term.text))
    }

    /// Describes the first field that `is_wanted` selects. The key and the headers count as fields: the key has the
    /// path `key`, and its own fields are below that.
    fn find_field(&self, in_value: bool, is_wanted: &mut impl FnMut(&str, &Value) -> bool) -> Option<String> {
        let text = |bytes: &[u8]| Value::from(String::from_utf8_lossy(bytes));
        let parse = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).ok();
        let value = in_value.then(|| self.json.get_or_init(|| parse(self.record.value_text())).as_ref()).flatten();
        if let Some(found) = value.and_then(|value| find_scalar(value, &mut String::new(), is_wanted)) {
            return Some(found);
        }
        let key = self.record.record.key.as_ref().map(|_| self.record.key_text());
        let key = key.map(|key| parse(key).unwrap_or_else(|| text(key)));
        key.and_then(|key| find_scalar(&key, &mut "key".to_owned(), is_wanted)).or_else(|| {
            self.record.record.headers.iter().find_map(|header| {
                let value = header.value.as_deref().map_or(Value::Null, text);
                let found = find_scalar(&value, &mut header.name_str().into_owned(), is_wanted)?;
                Some(format!("header {found}"))
            })
        })
    }
}

/// Returns the text in lower case. Bytes that are not UTF-8 are replaced.
fn to_lower_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).to_ascii_lowercase()
}

/// Describes the first scalar in `json` that `is_wanted` selects. `path` is that of `json`. The items of an array have
/// the path of the array.
fn find_scalar(json: &Value, path: &mut String, is_wanted: &mut impl FnMut(&str, &Value) -> bool) -> Option<String> {
    match json {
        Value::Array(items) => items.iter().find_map(|item| find_scalar(item, path, is_wanted)),
        Value::Object(fields) => fields.iter().find_map(|(name, inner)| {
            let length = path.len();
            path.extend([if length == 0 { "" } else { "." }, &name[..name.floor_char_boundary(NAME_BYTES_MAX)]]);
            let found = find_scalar(inner, path, is_wanted);
            path.truncate(length);
            found
        }),
        scalar => is_wanted(path, scalar).then(|| {
            let path = if path.is_empty() { "value" } else { path.as_str() };
            format!("{path:.SHOWN_CHARS_MAX$}: {:.SHOWN_CHARS_MAX$}", scalar.to_string())
        }),
    }
}
