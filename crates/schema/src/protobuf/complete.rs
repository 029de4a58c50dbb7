//! Checks what the library lets pass when it reads a message from JSON.

use std::cell::LazyCell;
use std::collections::HashSet;

use prost_reflect::{Cardinality, DynamicMessage, ReflectMessage as _, Value};

/// From here on, a double skips integers.
const EXACT_BELOW: u64 = 1 << 53;

/// Fails if `message`, which was read from `json`, lacks a required field or has an integer that was rounded.
pub fn check(message: &DynamicMessage, json: &[u8]) -> Result<(), String> {
    let digits = LazyCell::new(|| json.split(|byte| !byte.is_ascii_digit()).collect::<HashSet<_>>());
    check_message(message, &|number| number < EXACT_BELOW || digits.contains(number.to_string().as_bytes()))
}

fn check_message(message: &DynamicMessage, is_written: &dyn Fn(u64) -> bool) -> Result<(), String> {
    let descriptor = message.descriptor();
    let mut required = descriptor.fields().filter(|field| field.cardinality() == Cardinality::Required);
    if let Some(missing) = required.find(|field| !message.has_field(field)) {
        return Err(format!("the required field {:?} is missing", missing.name()));
    }
    message
        .fields()
        .try_for_each(|(field, value)| check_value(value, is_written).map_err(|why| format!("{}: {why}", field.name())))
}

fn check_value(value: &Value, is_written: &dyn Fn(u64) -> bool) -> Result<(), String> {
    match value {
        Value::Message(message) => check_message(message, is_written),
        Value::List(items) => items.iter().try_for_each(|item| check_value(item, is_written)),
        Value::Map(entries) => entries.values().try_for_each(|item| check_value(item, is_written)),
        _ if value.as_u64().or_else(|| value.as_i64().map(i64::unsigned_abs)).is_none_or(is_written) => Ok(()),
        _ => Err("write an integer of this size without a point or an exponent, so that it is not rounded".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use crate::Typing;
    use crate::protobuf::{compile_registered, encode};

    #[test]
    fn a_message_that_is_incomplete_or_rounded_is_rejected() {
        let file = compile_registered("message M { required int64 id = 1; repeated M more = 2; }", Default::default());
        let message = file.unwrap().messages().next().unwrap();
        let error = |json: &str| encode(message.clone(), json.as_bytes(), Typing::Json, &mut Vec::new()).err();
        assert_eq!(error(r#"{"id":-9007199254740993,"more":[{"id":0}]}"#), None);
        assert_eq!(error(r#"{"id":1,"more":[{}]}"#).unwrap(), r#"more: the required field "id" is missing"#);
        assert!(error(r#"{"id":9007199254740993.0}"#).unwrap().starts_with("id: write an integer"));
    }
}
