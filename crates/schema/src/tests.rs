//! Tests through the public interface, with a registry that serves fixed schemas. The encoded bytes are written by hand
//! from the specifications, so that a mistake in the encoder can't hide the same one in the decoder.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use highwater_env::TcpNet;
use prost::encoding::encode_varint;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::{DataFormat, Decoding, RegistryConfig, SchemaSources, Schemas, Typing};

const BYTES_MAX: usize = 1 << 20;
const SHOP: &str = r#"syntax = "proto3"; package shop;
    import "common/customer.proto"; import "google/protobuf/timestamp.proto"; import "google/protobuf/any.proto";
    import "confluent/meta.proto";
    message Order {
        int64 order_id = 1 [(confluent.field_meta) = { doc: "x" }];
        common.Customer customer = 2; google.protobuf.Timestamp at = 3; int32 count = 4;
    }
    message Other { map<string, int32> tags = 1; message Inner { Inner next = 1; google.protobuf.Any any = 2; } }"#;
const SPELLED_OUT_MAP: &str = r#"syntax = "proto3"; import "google/type/decimal.proto";
    message Outer {
        repeated TagsEntry tags = 1; map<string, int32> counts = 2;
        message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; }
        message First { google.type.Decimal first = 1; }
        message Second { google.type.Decimal second = 1; }
    }"#;
const CUSTOMER: &str = r#"syntax = "proto3"; package common; message Customer { string name = 1; }"#;

fn registered(path: &str) -> Option<Value> {
    let avro = |schema: Value| json!({ "schema": schema.to_string() });
    let reference = |name: &str, subject: &str| json!({ "name": name, "subject": subject, "version": 1 });
    let order = json!({ "type": "record", "name": "Order", "namespace": "shop", "fields": [
        { "name": "id", "type": "long" },
        { "name": "note", "type": ["null", "string"], "default": null },
        { "name": "price", "type": "Price" },
        { "name": "day", "type": { "type": "int", "logicalType": "date" } },
        { "name": "at", "type": { "type": "long", "logicalType": "timestamp-micros" } },
    ]});
    let price = json!({ "type": "record", "name": "shop.Price", "fields": [
        { "name": "amount", "type": { "type": "bytes", "logicalType": "decimal", "precision": 6, "scale": 2 } },
        { "name": "currency", "type": "shop.Currency" },
    ]});
    Some(match path {
        "/schemas/ids/1" | "/subjects/orders-value/versions/latest" => {
            json!({ "id": 1, "schema": order.to_string(), "references": [reference("shop.Price", "price")] })
        }
        "/subjects/price/versions/1" => {
            json!({ "schema": price.to_string(), "references": [reference("shop.Currency", "currency")] })
        }
        "/subjects/currency/versions/1" => {
            avro(json!({ "type": "enum", "name": "shop.Currency", "symbols": ["A", "B"] }))
        }
        "/schemas/ids/2" => json!({
            "schemaType": "PROTOBUF", "schema": SHOP, "references": [reference("common/customer.proto", "common/c")],
        }),
        "/subjects/common%2Fc/versions/1" => json!({ "schemaType": "PROTOBUF", "schema": CUSTOMER }),
        "/schemas/ids/3" => json!({ "schemaType": "JSON", "schema": "{}" }),
        "/schemas/ids/4" => avro(json!("string")),
        "/schemas/ids/5" => avro(json!({ "type": "array", "items": "null" })),
        "/schemas/ids/6" => {
            avro(json!({ "type": "record", "name": "List", "fields": [{ "name": "next", "type": ["null", "List"] }] }))
        }
        "/schemas/ids/7" => {
            let decimal = json!({ "type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2 });
            avro(json!({ "type": "record", "name": "Defaults", "fields": [
                { "name": "fee", "type": [decimal, "null"], "default": "1" },
                { "name": "blobs", "type": { "type": "array", "items": ["bytes", "null"] }, "default": ["abcd"] },
            ]}))
        }
        "/schemas/ids/8" => avro(json!({ "type": "error", "name": "my-shop.Straße$", "fields": [
            { "name": "e-mail", "type": "string", "default": null },
            { "name": "id", "type": { "type": "string", "logicalType": "uuid" } },
            { "name": "state", "type": { "type": "enum", "name": "State", "symbols": ["on-hold"] } },
        ]})),
        "/schemas/ids/9" => json!({ "schemaType": "PROTOBUF", "schema": SPELLED_OUT_MAP }),
        "/schemas/ids/10" => json!({
            "schemaType": "PROTOBUF", "schema": "syntax = 'proto3'; import public 'c.proto';",
            "references": [reference("c.proto", "common/c")],
        }),
        "/schemas/ids/11" => json!({ "schemaType": "PROTOBUF", "schema": "edition = '2023'; message A {}" }),
        "/schemas/ids/12" => avro(json!({ "type": "record", "name": "Row", "fields": [
            { "name": "count", "type": ["int", "null"] },
            { "name": "zip", "type": ["string", "null"] },
            { "name": "paid", "type": "boolean" },
        ]})),
        _ => return None,
    })
}

/// Starts a registry that demands this header. Returns its configuration, and the number of its requests.
async fn start_registry(header: &'static str) -> (RegistryConfig, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/api/", listener.local_addr().unwrap()).parse().unwrap();
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    tokio::spawn(async move {
        loop {
            let (mut connection, _) = listener.accept().await.unwrap();
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") {
                request.push(connection.read_u8().await.unwrap().into());
            }
            counted.fetch_add(1, Ordering::Relaxed);
            let (status, body) = match request.split(' ').nth(1).unwrap().strip_prefix("/api").and_then(registered) {
                _ if !request.contains(header) => (401, String::new()),
                Some(schema) => (200, schema.to_string()),
                None => (404, String::new()),
            };
            let response = format!("HTTP/1.1 {status} Status\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            connection.write_all(response.as_bytes()).await.unwrap();
        }
    });
    (RegistryConfig { url, credentials_file: None, ca: None }, requests)
}

fn load(registry: Option<RegistryConfig>) -> Schemas {
    Schemas::load(SchemaSources { registry, ..SchemaSources::default() }, Arc::new(TcpNet), BYTES_MAX).unwrap()
}

async fn with_registry() -> Schemas {
    load(Some(start_registry("").await.0))
}

fn framed(id: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, 0, 0, id], payload].concat()
}

/// Returns the JSON, or the reason for the failure.
async fn decode(schemas: &Schemas, bytes: &[u8], format: &str) -> Result<String, String> {
    match schemas.decode(Some(bytes), &format.parse().unwrap()).await {
        Decoding::Plain => Ok("plain".to_owned()),
        Decoding::Decoded { json, .. } => Ok(json),
        Decoding::Failed(why) => Err(why),
    }
}

async fn assert_round_trip(schemas: &Schemas, schema: &str, bytes: &[u8], json: &str) {
    assert_eq!(decode(schemas, bytes, "auto").await.as_deref(), Ok(json));
    assert_eq!(schemas.encoder(schema).await.unwrap().encode(json.as_bytes()).as_deref(), Ok(bytes));
}

#[tokio::test]
async fn avro_with_references_unions_and_logical_types_is_decoded_and_encoded() {
    let schemas = with_registry().await;
    let bytes = framed(1, b"\x0e\x02\x04hi\x04\xfb\x1e\x02\x02\x01");
    let json = concat!(
        r#"{"id":7,"note":"hi","price":{"amount":"-12.50","currency":"B"},"#,
        r#""day":"1970-01-02","at":"1969-12-31T23:59:59.999999Z"}"#
    );
    assert_round_trip(&schemas, "orders-value", &bytes, json).await;
    let encoder = schemas.encoder("id:1").await.unwrap();
    let changed = |from: &str, to: &str| encoder.encode(json.replace(from, to).as_bytes());
    assert_eq!(changed(r#""hi""#, r#"{"string":"hi"}"#).as_deref(), Ok(&*bytes), "Avro's own JSON encoding");
    assert_eq!(changed(r#""-12.50""#, "-12.5").as_deref(), Ok(&*bytes));
    assert_eq!(changed(r#""note":"hi","#, "").unwrap()[5..7], [0x0e, 0], "the default is null");
    for (from, to, why) in [
        ("note", "nite", "has no field \"nite\""),
        ("\"id\":7,", "", "\"id\" is missing"),
        ("-12.50", "1.234", "price: amount: expected decimal"),
        ("-12.50", "1e999999999", "price: amount: expected decimal"),
        ("\"B\"", "\"C\"", "expected shop.Currency"),
    ] {
        let error = changed(from, to).unwrap_err();
        assert!(error.contains(why), "{error}");
    }
    assert_round_trip(&schemas, "id:4", &framed(4, b"\x04k7"), "\"k7\"").await;
    assert_eq!(schemas.encoder("id:4").await.unwrap().encode(b"17").unwrap(), framed(4, b"\x0417"));
}

#[tokio::test]
async fn protobuf_with_imports_is_decoded_by_the_indexes_of_its_message() {
    let schemas = with_registry().await;
    let json = r#"{"order_id":7,"customer":{"name":"Al"},"at":"1970-01-01T00:00:01Z","count":0}"#;
    assert_round_trip(&schemas, "id:2", &framed(2, b"\x00\x08\x07\x12\x04\x0a\x02Al\x1a\x02\x08\x01"), json).await;
    assert_eq!(decode(&schemas, &framed(2, b"\x02\x02"), "auto").await.unwrap(), r#"{"tags":{}}"#);
    assert_eq!(decode(&schemas, &framed(2, b"\x04\x02\x00\x0a\x00"), "auto").await.unwrap(), r#"{"next":{}}"#);
    assert!(decode(&schemas, &framed(2, b"\x02\x0a"), "auto").await.unwrap_err().contains("no message"));
}

#[tokio::test]
async fn the_default_of_bytes_has_one_character_for_each_at_any_depth() {
    let encoded = with_registry().await.encoder("id:7").await.unwrap().encode(b"{}").unwrap();
    assert_eq!(encoded, framed(7, b"\x00\x021\x02\x00\x08abcd\x00"), "the fee is 0.49");
}

#[tokio::test]
async fn avro_that_only_java_would_accept_is_decoded() {
    let schemas = with_registry().await;
    let json = r#"{"e-mail":"a","id":"","state":"on-hold"}"#;
    assert_round_trip(&schemas, "id:8", &framed(8, b"\x02a\x00\x00"), json).await;
    let without = schemas.encoder("id:8").await.unwrap().encode(br#"{"id":"","state":"on-hold"}"#);
    assert!(without.unwrap_err().contains("e-mail: the field is missing, and its default"));
}

#[tokio::test]
async fn the_cells_of_a_row_get_their_types_from_the_schema() {
    let schemas = with_registry().await;
    let encode =
        async |id, row: &str| schemas.encoder(id).await.unwrap().with_typing(Typing::Cells).encode(row.as_bytes());
    assert_eq!(
        encode("id:12", r#"{"count":"7","zip":"7","paid":"TRUE"}"#).await.unwrap(),
        framed(12, b"\0\x0e\0\x027\x01")
    );
    assert_eq!(encode("id:12", r#"{"count":"","zip":"","paid":"false"}"#).await.unwrap(), framed(12, b"\x02\x02\0"));
    assert!(encode("id:12", r#"{"count":"1,5","zip":"","paid":"false"}"#).await.unwrap_err().contains("count"));
    assert_eq!(encode("id:2", r#"{"order_id":"7","count":""}"#).await.unwrap(), framed(2, b"\0\x08\x07"));
}

#[tokio::test]
async fn the_indexes_of_protobuf_count_the_messages_in_the_text() {
    let schemas = with_registry().await;
    let first = decode(&schemas, &framed(9, b"\x04\x00\x02\x0a\x03\x0a\x017"), "auto").await;
    assert_eq!(first.unwrap(), r#"{"first":{"value":"7"}}"#);
    assert_eq!(decode(&schemas, &framed(10, b"\x00\x0a\x02Al"), "auto").await.unwrap(), r#"{"name":"Al"}"#);
    assert!(decode(&schemas, &framed(11, b"\x00"), "auto").await.unwrap_err().contains("editions are not supported"));
}

#[test]
fn all_files_that_a_registry_has_built_in_compile() {
    let imports: String = crate::protobuf::built_in::files().map(|(name, _)| format!("import '{name}';")).collect();
    let file = crate::protobuf::compile_registered(&format!("syntax = 'proto3'; {imports}"), Default::default());
    assert_eq!(file.unwrap().dependencies().len(), 19);
}

#[tokio::test]
async fn json_behind_an_id_and_protobuf_need_no_registry() {
    assert_round_trip(&with_registry().await, "id:3", &framed(3, b"17"), "17").await;
    let schemas = load(None);
    assert_eq!(decode(&schemas, &framed(3, b"{\"a\":\n1}"), "auto").await.unwrap(), "{\"a\": 1}");
    assert!(decode(&schemas, &framed(1, b"\x0e"), "auto").await.unwrap_err().contains("no schema registry"));
    let message = b"\x08\x96\x01\x12\x04\x0a\x02Al\x18\x01\x18\x02\x21\0\0\0\0\0\0\x29\x40\x2a\x01\xff";
    let json = r#"{"1":150,"2":{"1":"Al"},"3":[1,2],"4":12.5,"5":"/w=="}"#;
    assert_eq!(decode(&schemas, message, "protobuf").await.unwrap(), json);
    assert_eq!(decode(&schemas, &framed(9, &[&[0], &message[..]].concat()), "protobuf").await.unwrap(), json);
    assert!(decode(&schemas, b"\x0a\xff\xff\xff\xff\x0f", "protobuf").await.is_err());
}

#[tokio::test]
async fn proto_files_give_names_to_messages_without_a_schema_id() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("common")).unwrap();
    std::fs::write(directory.path().join("common/customer.proto"), CUSTOMER).unwrap();
    let order = r#"syntax = "proto3"; import "common/customer.proto"; message Order { common.Customer by = 1; }"#;
    std::fs::write(directory.path().join("order.proto"), order).unwrap();
    for path in [directory.path().to_owned(), directory.path().join("order.proto")] {
        let sources = SchemaSources { proto_paths: vec![path], ..SchemaSources::default() };
        let schemas = Schemas::load(sources, Arc::new(TcpNet), BYTES_MAX).unwrap();
        assert_eq!(schemas.message_names(), ["Order", "common.Customer"]);
        let (bytes, json) = (b"\x0a\x04\x0a\x02Al", r#"{"by":{"name":"Al"}}"#);
        assert_eq!(decode(&schemas, bytes, "protobuf:Order").await.unwrap(), json);
        assert_eq!(schemas.encoder("protobuf:Order").await.unwrap().encode(json.as_bytes()).unwrap(), bytes[..]);
        assert!(schemas.check_format(&"protobuf:Odrer".parse().unwrap()).unwrap_err().contains("they have Order"));
    }
}

#[tokio::test]
async fn numbers_tombstones_and_other_bytes_with_a_zero_are_not_taken_for_a_schema() {
    let schemas = with_registry().await;
    assert_eq!(schemas.decode(None, &DataFormat::Protobuf).await, Decoding::Plain);
    for plain in [&b""[..], b"text", &7_i32.to_be_bytes(), &7_i64.to_be_bytes()] {
        assert_eq!(decode(&schemas, plain, "auto").await.unwrap(), "plain");
    }
    assert_eq!(decode(&schemas, &framed(4, b"\x00"), "raw").await.unwrap(), "plain");
    assert!(decode(&schemas, &framed(4, b"\x00more"), "auto").await.unwrap_err().contains("more bytes"));
    assert_eq!(decode(&schemas, &(-7_i32).to_be_bytes(), "number").await.unwrap(), "-7");
    assert_eq!(decode(&schemas, &(1_i64 << 40).to_be_bytes(), "number").await.unwrap(), "1099511627776");
    assert!(decode(&schemas, b"abc", "number").await.is_err());
}

/// Returns `inner` as the field with this key, after `before`.
fn nest(before: &[u8], key: u8, inner: &[u8]) -> Vec<u8> {
    let mut outer = [before, &[key]].concat();
    encode_varint(inner.len() as u64, &mut outer);
    [&outer, inner].concat()
}

#[tokio::test]
async fn hostile_lengths_and_nesting_fail_without_exhausting_memory_or_stack() {
    let schemas = with_registry().await;
    let deep = (0..20_000).fold(Vec::new(), |inner, _| nest(b"", 0x0a, &inner));
    let any_type = nest(b"", 0x0a, b"type.googleapis.com/google.protobuf.Any");
    let deep_any = (0..5_000).fold(Vec::new(), |inner, _| nest(&any_type, 0x12, &inner));
    let inner = |message: &[u8]| framed(2, &[b"\x04\x02\x00", message].concat());
    for (what, bytes, why) in [
        ("a string of 400 MB", framed(4, b"\x80\x90\xbc\xfd\x02"), "allocat"),
        ("a million nulls", framed(5, b"\x80\x89\x7a\x00"), "allocat"),
        ("a deep Avro list", framed(6, &[2; 500_000]), "recursion"),
        ("deep messages", inner(&deep), "recursion"),
        ("deep groups", inner(&[0x1b; 500_000]), "recursion"),
        ("deep Any", inner(&nest(b"", 0x12, &deep_any)), "nested"),
        ("many indexes", framed(2, b"\xfe\xff\xff\xff\x0f"), "indexes"),
        ("a long value", framed(4, &vec![0; BYTES_MAX]), "up to"),
    ] {
        let error = decode(&schemas, &bytes, "auto").await.unwrap_err();
        assert!(error.to_lowercase().contains(why), "{what}: {error}");
    }
    assert_eq!(decode(&schemas, &deep, "protobuf").await.unwrap().matches('{').count(), 16);
}

#[tokio::test]
async fn the_registry_is_asked_once_for_an_id_and_once_while_it_fails() {
    let (config, requests) = start_registry("authorization: Basic YWxpY2U6c2VjcmV0\r\n").await;
    let schemas = load(Some(config.clone()));
    for id in [4, 5, 6] {
        assert!(decode(&schemas, &framed(id, b"\x00"), "auto").await.unwrap_err().contains("a name and a password"));
    }
    assert_eq!(requests.swap(0, Ordering::Relaxed), 1);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "alice:secret\n").unwrap();
    let schemas = load(Some(RegistryConfig { credentials_file: Some(file.path().to_owned()), ..config }));
    for _ in 0..3 {
        assert!(decode(&schemas, &framed(99, b"\x00"), "auto").await.unwrap_err().contains("has no schema 99"));
        assert_eq!(decode(&schemas, &framed(4, b"\x00"), "auto").await.unwrap(), "\"\"");
    }
    assert_eq!(requests.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn a_registry_that_does_not_respond_delays_only_the_first_record() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap()).parse().unwrap();
    let schemas = load(Some(RegistryConfig { url, credentials_file: None, ca: None }));
    assert!(decode(&schemas, &framed(1, b"\x00"), "auto").await.unwrap_err().contains("can't be used"));
    let failed_at = tokio::time::Instant::now();
    assert!(decode(&schemas, &framed(2, b"\x00"), "auto").await.is_err());
    assert!(failed_at.elapsed().is_zero());
}

#[test]
fn a_password_is_not_sent_to_another_machine_without_encryption() {
    let url = "http://registry:8081".parse().unwrap();
    let registry = Some(RegistryConfig { url, credentials_file: Some("credentials".into()), ca: None });
    let loaded = Schemas::load(SchemaSources { registry, ..SchemaSources::default() }, Arc::new(TcpNet), BYTES_MAX);
    assert!(loaded.is_err_and(|error| error.contains("https://")));
}
