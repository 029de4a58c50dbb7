//! Generates the tables by which `request_limits.rs` of `crates/proto` counts the elements of a request.

use std::collections::BTreeMap;

use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};

/// Returns an implementation of `RequestMessage` for the request of each call.
pub fn implementations(pool: &DescriptorPool) -> String {
    let mut requests = BTreeMap::new();
    for service in pool.services() {
        for request in service.methods().map(|method| method.input()) {
            match request.package_name() {
                "highwater.v1" => requests.insert(format!("v1::{}", request.name()), fields(&request)),
                "highwater.internal.v1" => requests.insert(format!("internal::{}", request.name()), "&[]".to_owned()),
                _ => None,
            };
        }
    }
    let implement =
        |(name, fields)| format!("impl RequestMessage for {name} {{\n    const FIELDS: Fields = {fields};\n}}\n");
    requests.into_iter().map(implement).collect()
}

fn fields(message: &MessageDescriptor) -> String {
    let fields = message.fields().filter_map(|field| Some(format!("({}, {})", field.number(), describe(&field)?)));
    format!("&[{}]", Vec::from_iter(fields).join(", "))
}

/// Returns `None` for a field that takes no memory of its own. A single field of bytes is a slice of the request.
fn describe(field: &FieldDescriptor) -> Option<String> {
    let is_list = field.is_list() || field.is_map();
    let value = match field.kind() {
        Kind::Message(message) => format!("Message({})", fields(&message)),
        Kind::String => "String".to_owned(),
        Kind::Bytes if is_list => "String".to_owned(),
        _ => return is_list.then(|| "Numbers".to_owned()),
    };
    Some(if is_list { format!("List(&{value})") } else { value })
}
