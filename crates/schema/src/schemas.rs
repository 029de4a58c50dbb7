//! Chooses the schema for a key or a value, and converts it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_env::Net;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use serde::de::IgnoredAny;
use tokio::sync::Semaphore;

use crate::avro::AvroSchema;
use crate::encoder::{Encoder, EncoderKind};
use crate::registry::{Registry, RegistryConfig, Schema};
use crate::{DataFormat, protobuf};

/// The first byte of a key or a value that has a schema id. No Protobuf message and no text begins with it.
pub(crate) const MAGIC_BYTE: u8 = 0;
/// The length of that byte and the schema id.
const HEADER_BYTES: usize = 5;
/// JSON has the names of the fields, so it may be this many times as long as the limit for the encoded bytes.
const JSON_GROWTH_MAX: usize = 4;
/// Longer keys and values are decoded on a thread that may block, so that they do not delay the requests of a broker.
const INLINE_BYTES_MAX: usize = 16 << 10;
/// The number of longer keys and values that are decoded at the same time.
const LONG_DECODINGS_MAX: usize = 2;
/// The most characters of the reason for a failure. The libraries quote the data in some of theirs.
const REASON_CHARS_MAX: usize = 300;

/// The places where schemas are.
#[derive(Debug, Clone, Default)]
pub struct SchemaSources {
    pub registry: Option<RegistryConfig>,
    /// `.proto` files, and directories with such files.
    pub proto_paths: Vec<PathBuf>,
    /// Files with an Avro schema. No other file is read, whatever a format names.
    pub avro_files: Vec<PathBuf>,
}

/// The schemas of a process.
pub struct Schemas {
    registry: Option<Registry>,
    proto_files: DescriptorPool,
    avro_files: BTreeMap<PathBuf, Arc<AvroSchema>>,
    /// Longer keys and values are not decoded. A decoded message can take a hundred times the memory of its bytes.
    bytes_max: usize,
    long_decodings: Arc<Semaphore>,
}

/// The result of decoding a key or a value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Decoding {
    /// There is nothing to decode: the bytes are meant as they are, or they are null.
    #[default]
    Plain,
    Decoded {
        /// The content as JSON, in one line.
        json: String,
        /// The encoding in words, as in `Avro with schema 7`.
        encoding: String,
    },
    /// The bytes seem to be encoded, and can't be decoded for this reason.
    Failed(String),
}

impl Decoding {
    /// Returns the content, if it was decoded.
    pub fn json(&self) -> Option<&str> {
        match self {
            Self::Decoded { json, .. } => Some(json),
            Self::Plain | Self::Failed(_) => None,
        }
    }

    /// Returns the reason, if decoding has failed.
    pub fn failure(&self) -> Option<&str> {
        match self {
            Self::Failed(why) => Some(why),
            Self::Plain | Self::Decoded { .. } => None,
        }
    }

    fn of(encoding: String, json: Result<String, String>) -> Self {
        match json {
            Ok(json) => Self::Decoded { json, encoding },
            Err(why) => Self::Failed(format!("not {encoding}: {why}").chars().take(REASON_CHARS_MAX).collect()),
        }
    }
}

impl Schemas {
    /// Compiles the `.proto` files, so call it where a thread may block. The registry is not asked yet. `net` has no
    /// TLS of its own. Keys and values of more than `bytes_max` bytes will not be decoded.
    pub fn load(sources: SchemaSources, net: Arc<dyn Net>, bytes_max: usize) -> Result<Self, String> {
        let read_avro = |path: PathBuf| {
            let text = highwater_text_file::read(&path).map_err(|error| error.to_string());
            match text.and_then(|text| AvroSchema::parse(&text, std::iter::empty())) {
                Ok(schema) => Ok((path, Arc::new(schema))),
                Err(why) => Err(format!("can't read the Avro schema in {}: {why}", path.display())),
            }
        };
        Ok(Self {
            avro_files: sources.avro_files.into_iter().map(read_avro).collect::<Result<_, _>>()?,
            registry: sources.registry.map(|config| Registry::new(config, net)).transpose()?,
            proto_files: protobuf::compile_files(&sources.proto_paths)?,
            bytes_max,
            long_decodings: Arc::new(Semaphore::new(LONG_DECODINGS_MAX)),
        })
    }

    pub fn has_registry(&self) -> bool {
        self.registry.is_some()
    }

    /// Returns the full names of the messages in the `.proto` files, in order, without Google's own.
    pub fn message_names(&self) -> Vec<String> {
        let own = self.proto_files.all_messages().filter(|message| !message.is_map_entry());
        let mut names: Vec<String> = own.map(|message| message.full_name().to_owned()).collect();
        names.retain(|name| !name.starts_with("google."));
        names.sort();
        names
    }

    /// Fails if no record could be read in this format.
    pub fn check_format(&self, format: &DataFormat) -> Result<(), String> {
        self.local_reader(format).map(drop)
    }

    fn message(&self, name: &str) -> Result<MessageDescriptor, String> {
        self.proto_files.get_message_by_name(name).ok_or_else(|| match self.message_names().join(", ") {
            known if known.is_empty() => {
                format!("the message {name} needs its .proto file, and none was given that defines a message")
            }
            known => format!("the .proto files have no message {name}; they have {known}"),
        })
    }

    /// Returns the schema of a format that has one, or why there is none.
    fn local_reader(&self, format: &DataFormat) -> Result<Reader, String> {
        match format {
            DataFormat::ProtobufMessage(name) => self.message(name).map(Reader::Message),
            DataFormat::AvroFile(path) => self.avro_file(path).map(Reader::Avro),
            DataFormat::Auto | DataFormat::Raw | DataFormat::Number | DataFormat::Protobuf => Ok(Reader::Schemaless),
        }
    }

    fn avro_file(&self, path: &Path) -> Result<Arc<AvroSchema>, String> {
        self.avro_files.get(path).cloned().ok_or_else(|| "only the command line reads Avro files".to_owned())
    }

    /// Decodes a key or a value. Asks the registry if the schema is not in the cache.
    pub async fn decode(&self, bytes: Option<&[u8]>, format: &DataFormat) -> Decoding {
        let Some(bytes) = bytes else { return Decoding::Plain };
        let reader = match (format, split_schema_id(bytes)) {
            (DataFormat::Raw, _) | (DataFormat::Auto, None) => return Decoding::Plain,
            (DataFormat::Number, _) => return decode_number(bytes),
            _ if bytes.len() > self.bytes_max => {
                return Decoding::Failed(format!("only keys and values of up to {} bytes are decoded", self.bytes_max));
            }
            (DataFormat::Auto, Some((id, _))) => Reader::Registered { id, schema: self.registered(id).await },
            (DataFormat::Protobuf | DataFormat::ProtobufMessage(_) | DataFormat::AvroFile(_), _) => {
                match self.local_reader(format) {
                    Ok(reader) => reader,
                    Err(why) => return Decoding::Failed(why),
                }
            }
        };
        let json_bytes_max = self.bytes_max.saturating_mul(JSON_GROWTH_MAX);
        if bytes.len() <= INLINE_BYTES_MAX {
            return reader.read(bytes, json_bytes_max);
        }
        let permit = Arc::clone(&self.long_decodings).acquire_owned().await.expect("the semaphore is never closed");
        let bytes = bytes.to_vec();
        let read = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            reader.read(&bytes, json_bytes_max)
        });
        read.await.unwrap_or_else(|error| Decoding::Failed(error.to_string()))
    }

    async fn registered(&self, id: u32) -> Result<Arc<Schema>, String> {
        match &self.registry {
            Some(registry) => registry.by_id(id).await,
            None => Err(format!("it begins with the id of schema {id}, and no schema registry is configured")),
        }
    }

    /// Returns the encoder for a schema, which is named in one of four ways:
    /// - `orders-value`: the newest schema of this subject in the registry;
    /// - `id:7`: the schema with this id in the registry;
    /// - `protobuf:shop.Order`: a message of the `.proto` files, which is written without a schema id;
    /// - `avro:order.avsc`: the schema in that file, which is written without a schema id.
    ///
    /// Of a Protobuf schema in the registry, the first message is used.
    pub async fn encoder(&self, name: &str) -> Result<Encoder, String> {
        if let Some(message) = name.strip_prefix("protobuf:") {
            return Ok(Encoder::new(EncoderKind::Message(self.message(message)?)));
        }
        if let Some(path) = name.strip_prefix("avro:") {
            return Ok(Encoder::new(EncoderKind::Avro(self.avro_file(Path::new(path))?)));
        }
        let missing = || format!("the schema {name} needs a schema registry; for a file, write avro:{name}");
        let registry = self.registry.as_ref().ok_or_else(missing)?;
        let (id, schema) = match name.strip_prefix("id:").and_then(|id| id.parse().ok()) {
            Some(id) => (id, registry.by_id(id).await?),
            None => registry.latest(name).await?,
        };
        Ok(Encoder::new(EncoderKind::Registered { id, schema }))
    }
}

/// The schema with which one key or value is read.
enum Reader {
    /// The bytes begin with this id. The schema may be missing, for the reason in the error.
    Registered {
        id: u32,
        schema: Result<Arc<Schema>, String>,
    },
    Schemaless,
    Message(MessageDescriptor),
    Avro(Arc<AvroSchema>),
}

impl Reader {
    fn read(self, bytes: &[u8], json_bytes_max: usize) -> Decoding {
        match self {
            Self::Registered { id, schema } => {
                let mut payload = &bytes[HEADER_BYTES..];
                let (kind, json) = match schema.as_deref() {
                    Ok(Schema::Avro(schema)) => ("Avro", schema.decode(payload, json_bytes_max)),
                    Ok(Schema::Protobuf(file)) => {
                        let indexes = protobuf::read_indexes(&mut payload);
                        let message = indexes.and_then(|indexes| protobuf::find_message(file, &indexes));
                        ("Protobuf", message.and_then(|message| protobuf::decode(message, payload, json_bytes_max)))
                    }
                    Ok(Schema::Json) => ("JSON", json_line(payload)),
                    // An object or an array can be read without its schema.
                    Err(why) => match json_line(payload) {
                        Ok(json) if json.starts_with(['{', '[']) => ("JSON", Ok(json)),
                        _ => return Decoding::Failed(why.chars().take(REASON_CHARS_MAX).collect()),
                    },
                };
                Decoding::of(format!("{kind} with schema {id}"), json)
            }
            Self::Avro(schema) => Decoding::of("Avro".to_owned(), schema.decode(bytes, json_bytes_max)),
            Self::Schemaless => {
                let json = skip_header(bytes).and_then(|bytes| protobuf::decode_schemaless(bytes, json_bytes_max));
                Decoding::of("Protobuf".to_owned(), json)
            }
            Self::Message(message) => {
                let encoding = format!("Protobuf {}", message.full_name());
                Decoding::of(encoding, skip_header(bytes).and_then(|it| protobuf::decode(message, it, json_bytes_max)))
            }
        }
    }
}

/// Splits bytes into a schema id and the rest. Registries count their ids from 1, so a number below 2^24 in 8 bytes is
/// not taken for an id.
fn split_schema_id(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (id, payload) = bytes.strip_prefix(&[MAGIC_BYTE])?.split_first_chunk()?;
    Some((u32::from_be_bytes(*id), payload)).filter(|(id, _)| (1..=i32::MAX.cast_unsigned()).contains(id))
}

/// Returns a Protobuf message without the schema id and the indexes before it, if it has them.
fn skip_header(bytes: &[u8]) -> Result<&[u8], String> {
    let Some((_, mut payload)) = split_schema_id(bytes) else { return Ok(bytes) };
    protobuf::read_indexes(&mut payload)?;
    Ok(payload)
}

fn decode_number(bytes: &[u8]) -> Decoding {
    let short = bytes.try_into().map(|bytes| i64::from(i32::from_be_bytes(bytes)));
    match short.or_else(|_| bytes.try_into().map(i64::from_be_bytes)) {
        Ok(number) => Decoding::Decoded { json: number.to_string(), encoding: "a number".to_owned() },
        Err(_) => Decoding::Failed(format!("a number has 4 or 8 bytes, and not {}", bytes.len())),
    }
}

/// Checks that the bytes are JSON, and returns it in one line. Line ends can't be inside of its strings.
pub(crate) fn json_line(bytes: &[u8]) -> Result<String, String> {
    let text = std::str::from_utf8(bytes).map_err(|error| error.to_string())?;
    serde_json::from_str::<IgnoredAny>(text).map_err(|error| error.to_string())?;
    Ok(text.trim().replace(['\n', '\r'], " "))
}
