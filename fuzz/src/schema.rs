//! Records in Avro and Protobuf, and the schemas that a registry returns for them.

use std::io;
use std::sync::{Arc, LazyLock};

use async_trait::async_trait;
use highwater_env::{BoxedIo, Listener, ListenerRole, Net};
use highwater_schema::{DataFormat, Encoder, RegistryConfig, SchemaSources, Schemas};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use crate::block_on;
use crate::memory::with_memory_limit;

/// Values up to this size are decoded on the calling thread, where their memory is counted.
const VALUE_BYTES_MAX: usize = 16 << 10;
const JSON_BYTES_MAX: usize = 4 * VALUE_BYTES_MAX;
/// The Avro library has a budget of 32 MiB for a value, and a hash map can take more than twice what is counted for it.
const AVRO_MEMORY_MAX: usize = 3 * (32 << 20);
/// The bytes before a value that has the schema with id 1.
const HEADER: &[u8] = &[0, 0, 0, 0, 1];

const AVRO_SCHEMA: &str = include_str!("../samples/order.avsc");
const PROTOBUF_SCHEMA: &str = include_str!("../samples/order.proto");

static AVRO: LazyLock<Codec> = LazyLock::new(|| Codec::load("AVRO", AVRO_SCHEMA).expect("the schema is valid"));
static PROTOBUF: LazyLock<Codec> =
    LazyLock::new(|| Codec::load("PROTOBUF", PROTOBUF_SCHEMA).expect("the schema is valid"));

/// An Avro value is rejected or becomes one line of valid JSON, within the limits on length and memory.
pub fn check_avro(value: &[u8]) -> bool {
    AVRO.check_value(value, &DataFormat::Auto, AVRO_MEMORY_MAX)
}

/// Like [`check_avro`], for Protobuf with and without its schema.
pub fn check_protobuf(value: &[u8]) -> bool {
    // A nested message of four bytes takes a node of a B-tree. The buffer for the JSON doubles as it grows.
    let memory_max = 512 * value.len() + 4 * JSON_BYTES_MAX;
    PROTOBUF.check_value(value, &DataFormat::Protobuf, memory_max);
    PROTOBUF.check_value(value, &DataFormat::Auto, memory_max)
}

/// An Avro schema is rejected, or can be used without a panic.
pub fn check_avro_schema(text: &[u8]) -> bool {
    check_schema("AVRO", text)
}

/// A Protobuf schema is rejected, or can be used without a panic.
pub fn check_protobuf_schema(text: &[u8]) -> bool {
    check_schema("PROTOBUF", text)
}

fn check_schema(kind: &str, text: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(text) else { return false };
    match Codec::load(kind, text) {
        Ok(codec) => {
            // An empty object gets the default of each field.
            let value = codec.encode("{}").unwrap_or_else(|_| vec![0]);
            codec.check_value(&value, &DataFormat::Auto, AVRO_MEMORY_MAX);
            // In Protobuf, this is the first message of the file, with an empty field 1.
            codec.check_value(&[0, 0x0a, 0], &DataFormat::Auto, AVRO_MEMORY_MAX);
            true
        }
        Err(reason) => {
            // In a test, tokio turns a panic of the compiling thread into an error. The release build aborts.
            assert!(!reason.starts_with("schema 1 can't be used: task "), "{reason}");
            false
        }
    }
}

/// Decodes and encodes values with one schema.
struct Codec {
    schemas: Schemas,
    encoder: Encoder,
}

impl Codec {
    /// Fetches `text` from a registry. If it has a NUL, the rest is the schema `common`, to which the first one refers.
    fn load(kind: &str, text: &str) -> Result<Self, String> {
        let mut texts = text.splitn(2, '\0');
        let root = texts.next();
        let common = texts.next();
        let references = common.map(|_| json!([{ "name": "common", "subject": "common", "version": 1 }]));
        let net = FakeRegistry {
            by_id: json!({ "schemaType": kind, "schema": root, "references": references }).to_string(),
            by_subject: json!({ "schemaType": kind, "schema": common }).to_string(),
        };
        let registry = Some(RegistryConfig { url: "http://registry".parse()?, credentials_file: None, ca: None });
        let sources = SchemaSources { registry, ..SchemaSources::default() };
        let schemas = Schemas::load(sources, Arc::new(net), VALUE_BYTES_MAX)?;
        let encoder = block_on(schemas.encoder("id:1"))?;
        Ok(Self { schemas, encoder })
    }

    fn check_value(&self, value: &[u8], format: &DataFormat, memory_max: usize) -> bool {
        let bytes = [HEADER, value].concat();
        let decoding = with_memory_limit(memory_max, || block_on(self.schemas.decode(Some(&bytes), format)));
        let Some(json) = decoding.json() else { return false };
        assert!(json.len() <= JSON_BYTES_MAX && !json.contains('\n'), "{json}");
        serde_json::from_str::<Value>(json).expect("the result is JSON");
        // The encoder may reject the JSON, for example a decimal with more digits than its precision.
        let _ = self.encode(json);
        true
    }

    fn encode(&self, json: &str) -> Result<Vec<u8>, String> {
        Ok(self.encoder.encode(json.as_bytes())?[HEADER.len()..].to_vec())
    }
}

/// A network in memory, with a registry that has one response for all ids, and one for all subjects.
#[derive(Clone)]
struct FakeRegistry {
    by_id: String,
    by_subject: String,
}

#[async_trait]
impl Net for FakeRegistry {
    async fn bind(&self, _: ListenerRole<'_>, _: &str, _: u16) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn connect(&self, _: &str, _: u16) -> io::Result<BoxedIo> {
        let (client, mut server) = tokio::io::duplex(64 << 10);
        let Self { by_id, by_subject } = self.clone();
        tokio::spawn(async move {
            let mut request = String::new();
            BufReader::new(&mut server).read_line(&mut request).await?;
            let body = if request.contains("/subjects/") { by_subject } else { by_id };
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            server.write_all(response.as_bytes()).await
        });
        Ok(BoxedIo::new(client))
    }
}

pub(crate) fn avro_samples() -> Vec<Vec<u8>> {
    let values = [
        r#"{"values": [null, true, 1, 1.5, "EUR", "AAAA", "AAAAAAAAAAAAAAAA", "AA==", "é", {}, {"key": "USD"}]}"#,
        r#"{"price": "-12.50", "due": "2026-01-31", "other": "2026-01-31T12:00:00.123456789"}"#,
        r#"{"price": "1234567.8901", "due": "2026-01-31T12:00:00.123Z", "other": "1.5e20"}"#,
        r#"{"other": "67a55044-10b1-426f-9247-bb680a5fa0c8"}"#,
    ];
    values.map(|json| AVRO.encode(json).expect("the value fits the schema")).into()
}

pub(crate) fn protobuf_samples() -> Vec<Vec<u8>> {
    let values = [
        r#"{"id": 7, "sizes": [-1, 300], "items": [{"code": "AA==", "count": 2}], "currencies": {"key": "USD"}}"#,
        r#"{"amount": 1.5, "next": {"free": true}, "any": {"@type": "type.googleapis.com/shop.Order", "id": 1}}"#,
        r#"{"due": "2026-01-31T12:00:00.123Z", "term": "-1.5s", "value": {"key": [null, 1, "é"]}, "mask": "a.bC"}"#,
    ];
    values.map(|json| PROTOBUF.encode(json).expect("the value fits the schema")).into()
}

pub(crate) fn avro_schema_samples() -> Vec<Vec<u8>> {
    let root = r#"{"type": "record", "name": "A", "fields": [{"name": "b", "type": "B", "default": "X"}]}"#;
    let common = r#"{"type": "enum", "name": "B", "symbols": ["X", "Y"], "default": "Y"}"#;
    vec![AVRO_SCHEMA.into(), format!("{root}\0{common}").into()]
}

pub(crate) fn protobuf_schema_samples() -> Vec<Vec<u8>> {
    let root =
        r#"import "common"; message A { optional B b = 1 [default = X]; map<int32, A> c = 2; reserved 3 to 5; }"#;
    let proto2 = r#"message A { optional group G = 1 { required bytes b = 1 [default = "\x01é"]; }
        extensions 9 to max; }
        extend A { repeated float f = 9 [packed = true, (custom) = { a: 1.5 }]; } /* é */"#;
    vec![PROTOBUF_SCHEMA.into(), format!("{root}\0enum B {{ X = -1; }}").into(), proto2.into()]
}
