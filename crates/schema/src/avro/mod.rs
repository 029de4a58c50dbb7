//! Avro, with JSON that people can read and search.
//!
//! A union is its value, with the name of its type only where another type would fit too. Dates and timestamps are text
//! in UTC, as in `2026-01-31`. Decimals are text too, so that no reader rounds them. Bytes are base64, as in Protobuf's
//! JSON.

mod from_json;
mod numbers;
mod times;
mod to_json;
mod tolerant;

use std::sync::Once;

use apache_avro::Schema;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::ResolvedSchema;
use apache_avro::types::Value;
use apache_avro::writer::datum::GenericDatumWriter;
use serde::Serialize as _;

use crate::Typing;
use crate::json_text::{DEPTH_MAX, write_json};

/// The most memory that the library allocates for one record. An array of nulls can claim any length in a few bytes.
const ALLOCATION_BYTES_MAX: usize = 32 << 20;
/// The most digits of a decimal, before or after its point. Converting a longer one to text takes too long.
const DECIMAL_DIGITS_MAX: u64 = 1_000;

/// A schema, with the schemas that it refers to.
pub struct AvroSchema {
    root: Schema,
    /// Each one comes after those that it refers to.
    references: Vec<Schema>,
}

impl AvroSchema {
    /// Parses a schema. Each of `references` must come after those that it refers to.
    pub fn parse<'a>(text: &str, references: impl Iterator<Item = &'a str>) -> Result<Self, String> {
        // The library has these limits for the whole process, and fixes them when it first needs them.
        static LIMITS: Once = Once::new();
        LIMITS.call_once(|| {
            apache_avro::util::max_allocation_bytes(ALLOCATION_BYTES_MAX);
            apache_avro::util::max_decode_recursion_depth(DEPTH_MAX);
            tolerant::accept_all_names();
        });
        let references: Vec<_> = references.map(tolerant::normalize).collect::<Result<_, _>>()?;
        if references.iter().any(wraps_named_type) {
            return Err("the \"type\" of a referenced schema must be \"record\", \"enum\" or \"fixed\"".to_owned());
        }
        let (text, references) = (tolerant::normalize(text)?.to_string(), references.iter().map(ToString::to_string));
        let (root, references) = Schema::parse_str_with_list(&text, references).map_err(|error| error.to_string())?;
        let schema = Self { root, references };
        schema.resolve()?;
        Ok(schema)
    }

    fn resolve(&self) -> Result<ResolvedSchema<'_>, String> {
        let all = self.references.iter().chain([&self.root]).collect();
        ResolvedSchema::new_with_schemata(all).map_err(|error| error.to_string())
    }

    pub fn decode(&self, mut bytes: &[u8], json_bytes_max: usize) -> Result<String, String> {
        let resolved = self.resolve()?;
        // Confluent's serializers write the schema `bytes` without a length.
        let value = if matches!(self.root, Schema::Bytes) {
            Value::Bytes(std::mem::take(&mut bytes).to_vec())
        } else {
            let reader = GenericDatumReader::builder(&self.root).resolved_writer_schemata(resolved.clone()).build();
            reader.and_then(|reader| reader.read_value(&mut bytes)).map_err(|error| error.to_string())?
        };
        if !bytes.is_empty() {
            return Err("there are more bytes than the schema describes".to_owned());
        }
        let typed = to_json::Typed { value: &value, schema: &self.root, names: resolved.get_names() };
        write_json(json_bytes_max, |writer| typed.serialize(writer))
    }

    pub fn encode(&self, text: &[u8], typing: Typing, out: &mut Vec<u8>) -> Result<(), String> {
        let json = match serde_json::from_slice::<serde_json::Value>(text) {
            Ok(json) if json.is_string() || !matches!(self.root, Schema::String) => json,
            // Keys are often plain strings, which nobody wants to put into quotes.
            _ if matches!(self.root, Schema::String) => String::from_utf8_lossy(text).into(),
            parsed => parsed.map_err(|error| format!("it is not JSON: {error}"))?,
        };
        let resolved = self.resolve()?;
        match from_json::convert(&json, text, &self.root, resolved.get_names(), typing)? {
            Value::Bytes(bytes) => out.extend(bytes),
            value => {
                // The conversion has checked the value against the schema.
                let writer =
                    GenericDatumWriter::builder(&self.root).resolved_schemata(resolved).validate(false).build();
                writer.and_then(|writer| writer.write_value_ref(out, &value)).map_err(|error| error.to_string())?;
            }
        }
        Ok(())
    }
}

/// Returns whether a schema has the form `{"name": "A", "type": {"name": "B", ...}}`, which is not valid Avro. The
/// library stores such a reference as B, and panics when it does not find A.
fn wraps_named_type(schema: &serde_json::Value) -> bool {
    schema.pointer("/type/name").is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes `json`, and returns what is printed for the result.
    fn stored(schema: &str, json: &str, typing: Typing) -> Result<String, String> {
        let (schema, mut bytes) = (AvroSchema::parse(schema, std::iter::empty())?, Vec::new());
        schema.encode(json.as_bytes(), typing, &mut bytes)?;
        schema.decode(&bytes, 1 << 20)
    }

    #[test]
    fn a_value_is_stored_as_it_is_written_or_rejected() {
        let decimals = r#"{"type":"array","items":{"type":"bytes","logicalType":"decimal","precision":38,"scale":18}}"#;
        let local = r#"{"type":"long","logicalType":"local-timestamp-millis"}"#;
        for (schema, json, expected) in [
            (r#""double""#, "0.18126486333322134", Some("0.18126486333322134")),
            (r#""float""#, "1e60", None),
            (local, r#""2026-01-31T12:00:00""#, Some(r#""2026-01-31T12:00:00.000""#)),
            (local, r#""2026-01-31T12:00:00+02:00""#, None),
            (r#""long""#, "3.0", Some("3")),
            (r#""long""#, "3.5", None),
            (decimals, "[1.000000000000000001]", Some(r#"["1.000000000000000001"]"#)),
            (decimals, "[0.5, 0.50]", Some(r#"["0.500000000000000000","0.500000000000000000"]"#)),
            (decimals, "[1.000000000000000001, 1.0]", None),
        ] {
            assert_eq!(stored(schema, json, Typing::Json).ok().as_deref(), expected, "{json}");
        }
        assert_eq!(stored(r#""long""#, r#""007""#, Typing::Cells).unwrap(), "7");
        assert_eq!(stored(r#""double""#, r#"".5""#, Typing::Cells).unwrap(), "0.5");
    }

    #[test]
    fn a_union_keeps_its_type_and_value_through_its_json() {
        let event = |name| format!(r#"{{"type":"record","name":"{name}","fields":[{{"name":"id","type":"int"}}]}}"#);
        let events = format!("[{},{}]", event("Created"), event("Deleted"));
        for (schema, json) in [
            (r#"["float","double"]"#, "0.1234567890123"),
            (r#"["float","double"]"#, r#"{"double":0.5}"#),
            (r#"["double","long"]"#, "9007199254740993"),
            (r#"["long","double"]"#, "3.0"),
            (r#"["null","bytes","string"]"#, r#"{"string":"test"}"#),
            (r#"["null","bytes","string"]"#, r#""no base64""#),
            (r#"["string",{"type":"int","logicalType":"date"}]"#, r#"{"int":"2026-01-31"}"#),
            (&events, r#"{"id":1}"#),
            (&events, r#"{"Deleted":{"id":1}}"#),
        ] {
            assert_eq!(stored(schema, json, Typing::Json).as_deref(), Ok(json), "{schema}");
        }
    }
}
