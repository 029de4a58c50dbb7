//! Brings texts into the form in which a search compares them.

use std::collections::BTreeSet;

/// `str::to_lowercase` would choose one of two letters for a capital sigma, by its place in the word.
pub fn fold_char(letter: char) -> impl Iterator<Item = char> {
    letter.to_lowercase().map(|lower| if lower == 'ς' { 'σ' } else { lower })
}

/// Returns the text in lower case. Bytes that are not UTF-8 stay as they are.
pub fn fold_case(text: &[u8]) -> Vec<u8> {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let mut folded = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        for lower in chunk.valid().chars().flat_map(fold_char) {
            folded.extend(lower.encode_utf8(&mut [0; 4]).bytes());
        }
        folded.extend(chunk.invalid());
    }
    folded
}

/// Returns whether an escape of JSON in `text` may stand for one of `wanted`, which are in lower case.
pub fn has_escape_of(text: &[u8], wanted: &BTreeSet<char>) -> bool {
    memchr::memchr_iter(b'\\', text).any(|at| {
        let meant = match text[at + 1..] {
            [b'u', a, b, c, d, ..] => {
                let code = str::from_utf8(&[a, b, c, d]).ok().and_then(|hex| u32::from_str_radix(hex, 16).ok());
                code.and_then(char::from_u32)
            }
            [b'b', ..] => Some('\u{8}'),
            [b'f', ..] => Some('\u{c}'),
            [b'n', ..] => Some('\n'),
            [b'r', ..] => Some('\r'),
            [b't', ..] => Some('\t'),
            [other, ..] => Some(other.into()),
            [] => None,
        };
        // Half of a surrogate pair is no character.
        meant.is_none_or(|meant| fold_char(meant).any(|lower| wanted.contains(&lower)))
    })
}

/// Returns what each string of JSON in `text` means that has escapes, in lower case.
///
/// Example: Python writes `Müller` as `"M\u00fcller"`, for which this returns `müller`.
pub fn escaped_strings(mut rest: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let strings = std::iter::from_fn(move || {
        let start = memchr::memchr(b'"', rest)?;
        let mut parser =
            serde_json::Deserializer::from_slice(&rest[start..]).into_iter::<&serde_json::value::RawValue>();
        let string = parser.next()?.ok()?;
        rest = &rest[start + parser.byte_offset()..];
        Some(string)
    });
    let escaped = strings.filter(|string| string.get().contains('\\')).filter_map(crate::json_fields::as_string);
    escaped.map(|string| fold_case(string.as_bytes()))
}
