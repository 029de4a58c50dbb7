//! Reads Protobuf without a schema, as `protoc --decode_raw` does.
//!
//! The encoding has only numbers of fields and four kinds of values, so the rest is a guess. Example:
//! `08 96 01 12 02 68 69` becomes `{"1":150,"2":"hi"}`. A field with a length is text if it can be read as such,
//! otherwise a message if it parses as one, and otherwise base64. A field that occurs several times is an array.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde::{Serialize, Serializer};

use crate::json_text::write_json;

/// Fields at this depth are not tried as messages. Each level adds an object and perhaps an array to the JSON.
const MESSAGE_DEPTH_MAX: usize = 16;

pub fn decode_schemaless(bytes: &[u8], json_bytes_max: usize) -> Result<String, String> {
    let message = Message::parse(bytes, 0).ok_or("its bytes are not a sequence of fields")?;
    write_json(json_bytes_max, |writer| message.serialize(writer))
}

/// The values of each field. Nested messages are parsed only when they are written.
struct Message<'a>(BTreeMap<u32, Vec<Field<'a>>>);

enum Field<'a> {
    Varint(i64),
    Fixed32([u8; 4]),
    Fixed64([u8; 8]),
    Delimited { bytes: &'a [u8], depth: usize },
}

impl<'a> Message<'a> {
    fn parse(mut bytes: &'a [u8], depth: usize) -> Option<Self> {
        let mut fields: BTreeMap<u32, Vec<Field<'a>>> = BTreeMap::new();
        while !bytes.is_empty() {
            let (number, kind) = decode_key(&mut bytes).ok()?;
            let field = match kind {
                WireType::Varint => Field::Varint(decode_varint(&mut bytes).ok()?.cast_signed()),
                WireType::ThirtyTwoBit => Field::Fixed32(bytes.split_off(..4)?.try_into().ok()?),
                WireType::SixtyFourBit => Field::Fixed64(bytes.split_off(..8)?.try_into().ok()?),
                WireType::LengthDelimited => {
                    let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                    Field::Delimited { bytes: bytes.split_off(..length)?, depth: depth + 1 }
                }
                WireType::StartGroup | WireType::EndGroup => return None,
            };
            fields.entry(number).or_default().push(field);
        }
        Some(Self(fields))
    }
}

/// The values of one field.
#[derive(Serialize)]
#[serde(untagged)]
enum Occurrences<'a> {
    One(&'a Field<'a>),
    Several(&'a [Field<'a>]),
}

impl Serialize for Message<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_map(self.0.iter().map(|(number, values)| match values.as_slice() {
            [one] => (number, Occurrences::One(one)),
            several => (number, Occurrences::Several(several)),
        }))
    }
}

impl Serialize for Field<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        // The bits of an integer are rarely those of a floating-point number of everyday size.
        let is_everyday = |number: f64| (1e-9..1e15).contains(&number.abs());
        match *self {
            Self::Varint(number) => out.serialize_i64(number),
            Self::Fixed32(bits) if is_everyday(f32::from_le_bytes(bits).into()) => {
                out.serialize_f32(f32::from_le_bytes(bits))
            }
            Self::Fixed64(bits) if is_everyday(f64::from_le_bytes(bits)) => out.serialize_f64(f64::from_le_bytes(bits)),
            Self::Fixed32(bits) => out.serialize_i32(i32::from_le_bytes(bits)),
            Self::Fixed64(bits) => out.serialize_i64(i64::from_le_bytes(bits)),
            Self::Delimited { bytes, depth } => {
                let text = std::str::from_utf8(bytes).ok();
                if let Some(line) = text.filter(|text| !text.contains(char::is_control)) {
                    return out.serialize_str(line);
                }
                match ((depth < MESSAGE_DEPTH_MAX).then(|| Message::parse(bytes, depth)).flatten(), text) {
                    (Some(message), _) => message.serialize(out),
                    (None, Some(text)) => out.serialize_str(text),
                    (None, None) => out.serialize_str(&STANDARD.encode(bytes)),
                }
            }
        }
    }
}
