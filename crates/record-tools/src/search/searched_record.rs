//! Finds the words of a search in one record.

use serde_json::value::RawValue;

use super::folded::fold_case;
use super::term::{Comparison, Scalar, Term};
use crate::DecodedRecord;
use crate::json_fields::for_each_field;

/// The most characters of a field's path, and of its value, in the description of a match.
const SHOWN_CHARS_MAX: usize = 100;
/// Longer names of fields are truncated in paths. A name is searched again for each item of its array.
const NAME_BYTES_MAX: usize = 256;
/// Fields that are nested more deeply are not compared. Each level is parsed once more.
const DEPTH_MAX: usize = 32;

/// A record while it is searched.
///
/// The search takes a time that grows with the length of the texts, and not with that of the word, whoever has chosen
/// them. In the console, a thread of the broker is busy for that time.
pub struct SearchedRecord<'a> {
    record: &'a DecodedRecord<'a>,
}

type IsWanted<'a> = dyn FnMut(&str, &Scalar<'_>) -> bool + 'a;

impl<'a> SearchedRecord<'a> {
    pub fn new(record: &'a DecodedRecord<'a>) -> Self {
        Self { record }
    }

    pub fn contains(&self, term: &Term) -> bool {
        let record = self.record;
        let headers = record.record.headers.iter().flat_map(|header| [Some(&*header.name), header.value.as_deref()]);
        [record.value_text(), record.key_text()].into_iter().chain(headers.flatten()).any(|text| term.occurs_in(text))
    }

    /// Returns the first field for which the comparison holds. Sets `has_field` if the record has such a field at all.
    pub fn compare(&self, comparison: &Comparison, has_field: &mut bool) -> Option<String> {
        let in_value = !*has_field || comparison.may_hold_in(self.record.value_text());
        self.find_field(in_value, &mut |path, value| {
            let is_about = comparison.is_about(path);
            *has_field |= is_about;
            is_about && comparison.holds_for(value)
        })
    }

    /// Says where a word that the record [contains](Self::contains) is.
    pub fn locate(&self, term: &Term) -> String {
        let has_text = |text: &str| term.is_in(&fold_case(text.as_bytes()));
        let found = self.find_field(true, &mut |path, value| {
            has_text(path.rsplit('.').next().unwrap_or_default()) || has_text(value.text())
        });
        found.unwrap_or_else(|| format!("the text {:?}", term.text))
    }

    /// Describes the first field that `is_wanted` selects. The key and the headers count as fields: the key has the
    /// path `key`, and its own fields are below that.
    fn find_field(&self, in_value: bool, is_wanted: &mut IsWanted<'_>) -> Option<String> {
        let parse = |bytes| serde_json::from_slice::<&RawValue>(bytes).ok();
        let text = |bytes| Scalar::String(String::from_utf8_lossy(bytes));
        let value = in_value.then(|| parse(self.record.value_text())).flatten();
        if let Some(found) = value.and_then(|value| find_scalar(value, &mut String::new(), 0, is_wanted)) {
            return Some(found);
        }
        let key = self.record.record.key.as_ref().map(|_| self.record.key_text());
        let in_key = key.and_then(|key| match parse(key) {
            Some(json) => find_scalar(json, &mut "key".to_owned(), 0, is_wanted),
            None => select("key", &text(key), is_wanted),
        });
        in_key.or_else(|| {
            self.record.record.headers.iter().find_map(|header| {
                let value = header.value.as_deref().map_or(Scalar::Literal("null"), text);
                select(&header.name_str(), &value, is_wanted).map(|found| format!("header {found}"))
            })
        })
    }
}

/// Describes the first scalar in `json` that `is_wanted` selects. `path` is that of `json`. The items of an array have
/// the path of the array.
fn find_scalar(json: &RawValue, path: &mut String, depth: usize, is_wanted: &mut IsWanted<'_>) -> Option<String> {
    if let Some(scalar) = Scalar::of(json) {
        return select(path, &scalar, is_wanted);
    }
    if depth == DEPTH_MAX {
        return None;
    }
    if json.get().starts_with('[') {
        let items: Vec<&RawValue> = serde_json::from_str(json.get()).ok()?;
        return items.into_iter().find_map(|item| find_scalar(item, path, depth + 1, is_wanted));
    }
    let (mut found, length) = (None, path.len());
    let search = |name: &str, inner| {
        if found.is_none() {
            path.extend([if length == 0 { "" } else { "." }, &name[..name.floor_char_boundary(NAME_BYTES_MAX)]]);
            found = find_scalar(inner, path, depth + 1, is_wanted);
            path.truncate(length);
        }
    };
    for_each_field(json.get(), search).ok()?;
    found
}

/// Describes a field if `is_wanted` selects it.
fn select(path: &str, value: &Scalar<'_>, is_wanted: &mut IsWanted<'_>) -> Option<String> {
    is_wanted(path, value).then(|| {
        let path = if path.is_empty() { "value" } else { path };
        format!("{path:.SHOWN_CHARS_MAX$}: {:.SHOWN_CHARS_MAX$}", value.to_json())
    })
}
