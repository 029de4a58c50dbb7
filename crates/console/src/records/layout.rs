//! Lays out the bytes of a record for people: JSON with a line for each field, text as it is, and other bytes as
//! hexadecimal numbers.

use std::fmt::Write as _;

use bytes::Bytes;
use highwater_schema::Decoding;
use serde_json::Value;

/// The largest number of characters in the line of a record in a list.
const PREVIEW_CHARS: usize = 300;
const HEX_BYTES_PER_LINE: usize = 16;

/// The key, the value or a header of a record, ready to be shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShownBytes {
    pub kind: BytesKind,
    /// The beginning of the text, in one line.
    pub preview: String,
    /// The text with line breaks and indentation, truncated if it is too long.
    pub text: String,
    /// The number of bytes in the record.
    pub length: usize,
    /// The text was truncated.
    pub is_cut: bool,
    /// The encoding from which the text was decoded, as in `Avro with schema 7`.
    pub encoding: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BytesKind {
    /// Null. A record whose value is null is a tombstone.
    Null,
    Text,
    Json,
    Binary,
}

impl ShownBytes {
    /// Lays out `bytes`. The text has about `text_max` bytes at most.
    pub fn new(bytes: Option<&Bytes>, text_max: usize) -> Self {
        let Some(bytes) = bytes else {
            let preview = String::new();
            let text = String::new();
            return Self { kind: BytesKind::Null, preview, text, length: 0, is_cut: false, encoding: None };
        };
        let length = bytes.len();
        let Some(text) = std::str::from_utf8(bytes).ok().filter(|text| is_readable(text)) else {
            let shown = &bytes[..length.min(text_max / 4)];
            let preview = shown.iter().take(PREVIEW_CHARS / 3).map(|byte| format!("{byte:02x} ")).collect();
            let is_cut = shown.len() < length;
            return Self { kind: BytesKind::Binary, preview, text: hex_dump(shown), length, is_cut, encoding: None };
        };
        let is_json = text.trim_start().starts_with(['{', '[']) && serde_json::from_str::<Value>(text).is_ok();
        Self::of_text(text, if is_json { BytesKind::Json } else { BytesKind::Text }, length, text_max)
    }

    /// Lays out what `bytes` were decoded to, or the bytes themselves if they were not decoded.
    pub fn decoded(bytes: Option<&Bytes>, decoding: &Decoding, text_max: usize) -> Self {
        let Decoding::Decoded { json, encoding } = decoding else { return Self::new(bytes, text_max) };
        let shown = Self::of_text(json, BytesKind::Json, bytes.map_or(0, Bytes::len), text_max);
        Self { encoding: Some(encoding.clone()), ..shown }
    }

    fn of_text(text: &str, kind: BytesKind, length: usize, text_max: usize) -> Self {
        let preview = text.chars().take(PREVIEW_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect();
        let laid_out = if kind == BytesKind::Json { lay_out_json(text, text_max) } else { text.to_owned() };
        let end = laid_out.floor_char_boundary(text_max);
        let is_cut = end < laid_out.len();
        Self { kind, preview, text: laid_out[..end].to_owned(), length, is_cut, encoding: None }
    }
}

/// Returns whether a text has no control characters but tabs and line ends.
fn is_readable(text: &str) -> bool {
    !text.chars().any(|c| c.is_control() && !matches!(c, '\t' | '\n' | '\r'))
}

/// Writes 16 bytes in each line: their position, their hexadecimal numbers, and the ASCII characters among them.
fn hex_dump(bytes: &[u8]) -> String {
    let mut dump = String::new();
    for (index, line) in bytes.chunks(HEX_BYTES_PER_LINE).enumerate() {
        let numbers: String = line.iter().map(|byte| format!("{byte:02x} ")).collect();
        let is_shown = |byte: &u8| byte.is_ascii_graphic() || *byte == b' ';
        let text: String = line.iter().map(|byte| if is_shown(byte) { char::from(*byte) } else { '.' }).collect();
        // Writing to a String can't fail.
        let _ = writeln!(dump, "{:06x}  {numbers:48} {text}", index * HEX_BYTES_PER_LINE);
    }
    dump
}

/// Adds line ends and spaces to a valid JSON text. The order of the fields and the digits of the numbers stay as they
/// are. Stops soon after `length_max` bytes, because a deeply nested text would grow a hundredfold.
fn lay_out_json(json: &str, length_max: usize) -> String {
    let mut out = String::with_capacity(json.len().min(length_max) * 2);
    let mut depth = 0_usize;
    let mut is_in_string = false;
    let mut is_escaped = false;
    // The last character has begun an object or an array. An empty one stays in its line.
    let mut has_opened = false;
    for c in json.chars() {
        if out.len() > length_max {
            break;
        }
        if is_in_string {
            out.push(c);
            is_in_string = is_escaped || c != '"';
            is_escaped = c == '\\' && !is_escaped;
            continue;
        }
        if c.is_whitespace() {
            continue;
        }
        let closes = matches!(c, '}' | ']');
        if has_opened && !closes {
            new_line(&mut out, depth);
        }
        match c {
            '{' | '[' => {
                out.push(c);
                depth += 1;
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                if !has_opened {
                    new_line(&mut out, depth);
                }
                out.push(c);
            }
            ',' => {
                out.push(c);
                new_line(&mut out, depth);
            }
            ':' => out.push_str(": "),
            _ => {
                out.push(c);
                is_in_string = c == '"';
            }
        }
        has_opened = matches!(c, '{' | '[');
    }
    out
}

fn new_line(out: &mut String, depth: usize) {
    out.push('\n');
    out.extend(std::iter::repeat_n("  ", depth));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(bytes: &'static [u8], text_max: usize) -> ShownBytes {
        ShownBytes::new(Some(&Bytes::from_static(bytes)), text_max)
    }

    #[test]
    fn json_gets_lines_and_keeps_its_order_its_numbers_and_its_strings() {
        let shown = show(br#" {"b":1.50,"a":[12345678901234567890123,{}],"c":"{\"x\": [1,2]}\\","d":[]}"#, 1000);
        let expected = r#"{
  "b": 1.50,
  "a": [
    12345678901234567890123,
    {}
  ],
  "c": "{\"x\": [1,2]}\\",
  "d": []
}"#;
        assert_eq!((shown.kind, shown.text.as_str(), shown.is_cut), (BytesKind::Json, expected, false));
    }

    #[test]
    fn deeply_nested_json_does_not_grow_without_bound() {
        let nested = format!("{}{}{}", "[".repeat(100), "1,".repeat(50_000) + "1", "]".repeat(100));
        let shown = ShownBytes::new(Some(&Bytes::from(nested)), 10_000);
        assert!(shown.is_cut && shown.text.len() <= 10_000, "{}", shown.text.len());
    }

    #[test]
    fn other_bytes_are_shown_as_numbers_and_text_stays_text() {
        let shown = show(b"\x00\x01Hello <b> \xff and more", 1000);
        assert_eq!(shown.kind, BytesKind::Binary);
        assert!(shown.preview.starts_with("00 01 48 65"), "{}", shown.preview);
        assert!(
            shown.text.starts_with("000000  00 01 48 65") && shown.text.contains("..Hello <b> . an"),
            "{}",
            shown.text
        );
        assert!(shown.text.contains("\n000010  "), "{}", shown.text);
        let text = show(b"a\n{b", 1000);
        assert_eq!((text.kind, text.preview.as_str(), text.text.as_str()), (BytesKind::Text, "a {b", "a\n{b"));
        assert_eq!(ShownBytes::new(None, 1000).kind, BytesKind::Null);
        assert_eq!(show(b"", 1000).kind, BytesKind::Text);
    }

    #[test]
    fn a_long_text_is_cut_between_two_letters() {
        let shown = ShownBytes::new(Some(&Bytes::from("ü".repeat(1000))), 101);
        assert_eq!((shown.text.chars().count(), shown.is_cut, shown.length), (50, true, 2000));
        assert_eq!(shown.preview.chars().count(), PREVIEW_CHARS);
    }
}
