//! Schemas that must not reach the libraries, which would panic.

use highwater_fuzz::schema::{check_avro_schema, check_protobuf_schema};

#[test]
fn an_avro_reference_that_wraps_another_named_type_is_rejected() {
    let is_accepted = |common: &str| check_avro_schema(format!("\"int\"\0{common}").as_bytes());
    assert!(is_accepted(r#"{"name": "A", "type": "fixed", "size": 1}"#));
    assert!(!is_accepted(r#"{"name": "A", "type": {"type": "fixed", "name": "B", "size": 1}}"#));
}

#[test]
fn a_protobuf_map_entry_needs_a_valid_key_and_a_value() {
    let is_accepted = |fields: &str| {
        let entry = format!("message Entry {{ option map_entry = true; {fields} }}");
        check_protobuf_schema(format!("syntax = 'proto3'; message A {{ repeated Entry map = 1; {entry} }}").as_bytes())
    };
    assert!(is_accepted("string key = 1; A value = 2;"));
    for fields in ["", "string key = 1;", "float key = 1; A value = 2;", "repeated string key = 1; A value = 2;"] {
        assert!(!is_accepted(fields), "{fields}");
    }
}
