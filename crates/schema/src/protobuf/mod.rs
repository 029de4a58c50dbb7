//! Protobuf, with its canonical JSON. Fields have the names of the `.proto` file, and those with their default value
//! are written too, so that a search finds `count=0`.

pub(crate) mod built_in;
mod compile;
mod complete;
mod schemaless;

use prost::Message as _;
use prost::encoding::decode_varint;
use prost_reflect::{DynamicMessage, FileDescriptor, Kind, MessageDescriptor, SerializeOptions};
use serde_json::{Map, Value};

pub use compile::{compile_files, compile_registered};
pub use schemaless::decode_schemaless;

use crate::Typing;
use crate::json_text::{DEPTH_MAX, write_json};

const JSON_OPTIONS: SerializeOptions =
    SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false).stringify_64_bit_integers(false);

/// The indexes of the first message of a file, as [`read_indexes`] reads them.
pub const FIRST_MESSAGE: u8 = 0;

pub fn decode(message: MessageDescriptor, bytes: &[u8], json_bytes_max: usize) -> Result<String, String> {
    let message = DynamicMessage::decode(message, bytes).map_err(|error| error.to_string())?;
    write_json(json_bytes_max, |writer| message.serialize_with_options(writer, &JSON_OPTIONS))
}

pub fn encode(message: MessageDescriptor, text: &[u8], typing: Typing, out: &mut Vec<u8>) -> Result<(), String> {
    if typing == Typing::Cells {
        return encode(message.clone(), &type_cells(&message, text)?, Typing::Json, out);
    }
    let mut json = serde_json::Deserializer::from_slice(text);
    let message = DynamicMessage::deserialize(message, &mut json).map_err(|error| error.to_string())?;
    json.end().map_err(|error| error.to_string())?;
    complete::check(&message, text)?;
    out.extend(message.encode_to_vec());
    Ok(())
}

/// Returns the JSON for a row. An empty cell leaves its field unset. Protobuf's JSON takes numbers as text anyway.
fn type_cells(message: &MessageDescriptor, row: &[u8]) -> Result<Vec<u8>, String> {
    let mut cells: Map<String, Value> = serde_json::from_slice(row).map_err(|error| error.to_string())?;
    cells.retain(|_, cell| cell != "");
    for (name, cell) in &mut cells {
        let field = message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name));
        if field.is_some_and(|field| field.kind() == Kind::Bool)
            && let Some(value) = cell.as_str().and_then(|text| text.to_ascii_lowercase().parse::<bool>().ok())
        {
            *cell = value.into();
        }
    }
    Ok(Value::from(cells).to_string().into_bytes())
}

/// Reads the indexes that follow the schema id, and leaves the message in `bytes`.
///
/// The indexes choose a message of the file: `[1, 0]` is the first message inside of the second one. They are zigzag
/// varints, after their number. A single zero byte is short for `[0]`.
pub fn read_indexes(bytes: &mut &[u8]) -> Result<Vec<usize>, String> {
    let mut next = || {
        let zigzag = decode_varint(bytes).ok().filter(|zigzag| zigzag.is_multiple_of(2));
        zigzag.and_then(|zigzag| usize::try_from(zigzag / 2).ok())
    };
    let indexes = match next() {
        Some(0) => Some(vec![0]),
        Some(count) if count <= DEPTH_MAX => (0..count).map(|_| next()).collect(),
        _ => None,
    };
    indexes.ok_or_else(|| "the schema id is not followed by the indexes of a message".to_owned())
}

/// Returns the message of `file` that the indexes choose.
pub fn find_message(file: &FileDescriptor, indexes: &[usize]) -> Result<MessageDescriptor, String> {
    let found = indexes.split_first().and_then(|(first, nested)| {
        nested.iter().try_fold(file.messages().nth(*first)?, |outer, index| outer.child_messages().nth(*index))
    });
    found.ok_or_else(|| format!("the schema has no message with the indexes {indexes:?}"))
}
