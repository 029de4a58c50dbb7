//! Protobuf, with its canonical JSON. Fields have the names of the `.proto` file, and those with their default value
//! are written too, so that a search finds `count=0`.

mod compile;
mod schemaless;

use prost::Message as _;
use prost::encoding::decode_varint;
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor, SerializeOptions};

pub use compile::{compile_files, compile_registered};
pub use schemaless::decode_schemaless;

use crate::json_text::{DEPTH_MAX, write_json};

const JSON_OPTIONS: SerializeOptions =
    SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false).stringify_64_bit_integers(false);

/// The indexes of the first message of a file, as [`read_indexes`] reads them.
pub const FIRST_MESSAGE: u8 = 0;

pub fn decode(message: MessageDescriptor, bytes: &[u8], json_bytes_max: usize) -> Result<String, String> {
    let message = DynamicMessage::decode(message, bytes).map_err(|error| error.to_string())?;
    write_json(json_bytes_max, |writer| message.serialize_with_options(writer, &JSON_OPTIONS))
}

pub fn encode(message: MessageDescriptor, text: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
    let mut json = serde_json::Deserializer::from_slice(text);
    let message = DynamicMessage::deserialize(message, &mut json).map_err(|error| error.to_string())?;
    json.end().map_err(|error| error.to_string())?;
    out.extend(message.encode_to_vec());
    Ok(())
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
        nested.iter().try_fold(file.messages().nth(*first)?, |outer, index| {
            // The types that the compiler generates for maps are not in the file, so serializers do not count them.
            outer.child_messages().filter(|inner| !inner.is_map_entry()).nth(*index)
        })
    });
    found.ok_or_else(|| format!("the schema has no message with the indexes {indexes:?}"))
}
