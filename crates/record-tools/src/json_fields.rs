//! Reads the fields of a JSON text without building a tree. So a number keeps its own text, and nothing is copied.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The text of a JSON string, which is copied only if it has escapes.
#[derive(Deserialize)]
struct Unquoted<'a>(#[serde(borrow)] Cow<'a, str>);

struct EachField<F>(F);

impl<'a, F: FnMut(&str, &'a RawValue)> Visitor<'a> for EachField<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut fields: A) -> Result<(), A::Error> {
        while let Some((Unquoted(name), value)) = fields.next_entry()? {
            (self.0)(&name, value);
        }
        Ok(())
    }
}

/// Calls `each` with the name and the value of each field of an object. Fails unless all of `json` is one object.
pub(crate) fn for_each_field<'a>(json: &'a str, each: impl FnMut(&str, &'a RawValue)) -> serde_json::Result<()> {
    let mut parser = serde_json::Deserializer::from_str(json);
    parser.deserialize_map(EachField(each))?;
    parser.end()
}

/// Returns the text of a string. Returns `None` for other values.
pub(crate) fn as_string(value: &RawValue) -> Option<Cow<'_, str>> {
    let inner = value.get().strip_prefix('"')?.strip_suffix('"')?;
    if !inner.contains('\\') {
        return Some(inner.into());
    }
    serde_json::from_str(value.get()).ok().map(|Unquoted(text)| text)
}

/// Returns a field of a JSON object as text: a string without its quotes, and any other value as it is written.
/// `customer.id` is the field of that name, or else the field `id` of the object `customer`. Returns `None` if the
/// field is null or absent.
pub fn field_text<'a>(json: &'a str, path: &str) -> Result<Option<Cow<'a, str>>, String> {
    let (outer_name, inner_path) = path.split_once('.').unzip();
    let (mut found, mut outer) = (None, None);
    let parsed = for_each_field(json, |name, value| {
        if name == path {
            found = Some(value);
        } else if Some(name) == outer_name {
            outer = Some(value);
        }
    });
    parsed.map_err(|error| describe(&error))?;
    match (found, outer.zip(inner_path)) {
        (Some(value), _) if value.get() == "null" => Ok(None),
        (Some(value), _) if value.get().starts_with('"') => {
            as_string(value).map(Some).ok_or_else(|| format!("the field {path:?} has an invalid escape"))
        }
        (Some(value), _) => Ok(Some(value.get().into())),
        (None, Some((outer, path))) if outer.get().starts_with('{') => field_text(outer.get(), path),
        (None, _) => Ok(None),
    }
}

/// Describes an error in one line of JSON. The caller knows the number of that line.
pub(crate) fn describe(error: &serde_json::Error) -> String {
    let what = error.to_string();
    let what = what.split(" at line ").next().unwrap_or_default();
    if error.column() > 0 { format!("{what} (column {})", error.column()) } else { what.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_found_at_any_depth_and_a_number_keeps_its_text() {
        let json = r#"{"a": {"id": 89014103211118510721}, "b.c": "\u00fc", "v\u00fc": 1.10, "none": null}"#;
        let found = ["a.id", "b.c", "vü", "none", "id", "vü.id"].map(|path| field_text(json, path).unwrap());
        assert_eq!(
            found.each_ref().map(Option::as_deref),
            [Some("89014103211118510721"), Some("ü"), Some("1.10"), None, None, None]
        );
        assert!(field_text("17", "a").is_err() && field_text(r#"{"a":1} {"a":2}"#, "a").is_err());
    }
}
