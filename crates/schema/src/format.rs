//! The ways in which a user can ask for a key or a value to be read.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// The possible formats, for messages.
pub const DATA_FORMATS: &str = "auto, raw, number, protobuf, protobuf:MESSAGE, or avro:FILE";

/// The way in which the bytes of a key or a value are read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum DataFormat {
    /// Decodes the bytes by their schema if they begin with a schema id, and otherwise leaves them unchanged.
    #[default]
    Auto,
    /// Leaves the bytes unchanged, even if they begin with a schema id.
    Raw,
    /// 4 or 8 bytes as a signed big-endian number, as Kafka's `IntegerSerializer` and `LongSerializer` write it.
    Number,
    /// Decodes the bytes as Protobuf without a schema. Fields have their numbers as names.
    Protobuf,
    /// Decodes the bytes as the Protobuf message with this full name, from `.proto` files.
    ProtobufMessage(String),
    /// Decodes the bytes as Avro without a schema id, with the schema in this file.
    AvroFile(PathBuf),
}

impl FromStr for DataFormat {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.split_once(':').filter(|(_, name)| !name.is_empty())) {
            ("auto", _) => Ok(Self::Auto),
            ("raw", _) => Ok(Self::Raw),
            ("number", _) => Ok(Self::Number),
            ("protobuf", _) => Ok(Self::Protobuf),
            (_, Some(("protobuf", message))) => Ok(Self::ProtobufMessage(message.to_owned())),
            (_, Some(("avro", file))) => Ok(Self::AvroFile(file.into())),
            _ => Err(format!("must be {DATA_FORMATS}")),
        }
    }
}

impl fmt::Display for DataFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Raw => f.write_str("raw"),
            Self::Number => f.write_str("number"),
            Self::Protobuf => f.write_str("protobuf"),
            Self::ProtobufMessage(message) => write!(f, "protobuf:{message}"),
            Self::AvroFile(file) => write!(f, "avro:{}", file.display()),
        }
    }
}
