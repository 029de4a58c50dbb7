//! Generates the reference of the gRPC API: `docs/reference/grpc*.md` from the descriptors that reflection serves, and
//! `docs/reference/error-codes.md` from the code that creates errors. Run `just generate` first.

use std::collections::BTreeMap;

use highwater_markdown::{Page, anchor, assert_up_to_date, escape, first_sentence};
use highwater_proto::{CLIENT_DESCRIPTORS, status_from_error, v1};
use highwater_types::ErrorCode;
use protox::prost_reflect::{
    DescriptorPool, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor, ServiceDescriptor,
};

const SOURCE: &str = "the comments in proto/highwater/v1";
const SHARED_TYPES_PAGE: &str = "grpc-types.md";
const ERROR_CODES_PAGE: &str = "error-codes.md";

#[test]
fn the_grpc_reference_is_up_to_date() {
    let api = Api::load();
    let mut pages = Vec::from_iter(api.services.iter().map(|service| api.service_page(service)));
    let mut shared = Page::new(SHARED_TYPES_PAGE, SOURCE);
    api.write_types(&mut shared, SHARED_TYPES_PAGE);
    pages.extend([shared, api.index_page(), error_codes_page()]);
    assert_up_to_date(pages);
}

/// The request and the response of a call need no comment, because that of the call describes them.
#[test]
fn every_service_call_and_type_has_a_comment() {
    let api = Api::load();
    let mut missing = Vec::new();
    for service in &api.services {
        let calls = service.methods().map(|call| (call.name().to_owned(), call.path().to_vec()));
        let all = calls.chain([(service.name().to_owned(), service.path().to_vec())]);
        missing.extend(all.filter(|(_, path)| comment(&service.parent_file(), path).is_empty()).map(|(name, _)| name));
    }
    let types = api.types.iter().filter(|(name, _)| !name.ends_with("Response"));
    missing.extend(types.filter(|(_, placed)| type_comment(&placed.kind).is_empty()).map(|(name, _)| name.clone()));
    assert!(missing.is_empty(), "write a comment in proto/highwater/v1, and run `just generate`: {missing:?}");
}

/// A message or an enum that is the type of a field, with the page that describes it.
struct PlacedType {
    kind: Kind,
    file: String,
}

struct Api {
    services: Vec<ServiceDescriptor>,
    /// The key is a type's name. A type is on the page of its service, or on the shared page if several use it.
    types: BTreeMap<String, PlacedType>,
}

impl Api {
    fn load() -> Self {
        let pool = DescriptorPool::decode(CLIENT_DESCRIPTORS).expect("the descriptors are valid");
        let mut services = Vec::from_iter(pool.services());
        services.sort_by(|a, b| a.name().cmp(b.name()));
        let mut types = BTreeMap::new();
        for service in &services {
            let mut used = BTreeMap::new();
            for message in service.methods().flat_map(|call| [call.input(), call.output()]) {
                collect_field_types(&message, &mut used);
            }
            for (name, kind) in used {
                let file = match name.as_str() {
                    "ErrorCode" => ERROR_CODES_PAGE.to_owned(),
                    _ if types.contains_key(&name) => SHARED_TYPES_PAGE.to_owned(),
                    _ => service_file(service),
                };
                types.insert(name, PlacedType { kind, file });
            }
        }
        Self { services, types }
    }

    fn index_page(&self) -> Page {
        let mut page = Page::new("grpc.md", SOURCE);
        page.heading(2, "All calls");
        let rows = self.services.iter().map(|service| {
            let file = service_file(service);
            let calls = service.methods().map(|call| format!("[{}]({file}{})", call.name(), anchor(call.name())));
            [format!("[{}]({file})", service.name()), Vec::from_iter(calls).join(", ")]
        });
        page.table(["service", "calls"], rows);
        page
    }

    fn service_page(&self, service: &ServiceDescriptor) -> Page {
        let (file, proto) = (service_file(service), service.parent_file());
        let mut page = Page::new(&file, SOURCE);
        page.heading(2, "Calls");
        page.prose(&format!("`{}` is defined in `proto/{}`.", service.full_name(), proto.name()));
        page.prose(&comment(&proto, service.path()));
        let rows = service.methods().map(|call| {
            let link = format!("[{}]({})", call.name(), anchor(call.name()));
            [link, streaming_kind(&call).to_owned(), first_sentence(&comment(&proto, call.path()))]
        });
        page.table(["call", "kind", "summary"], rows);
        for call in service.methods() {
            page.heading(3, call.name());
            page.code("protobuf", &signature(&call));
            page.prose(&comment(&proto, call.path()));
            for (role, message) in [("Request", call.input()), ("Response", call.output())] {
                let about = comment(&message.parent_file(), message.path());
                let end = if message.fields().len() == 0 { ", which has no fields." } else { "." };
                page.prose(&format!("**{role}:** `{}`{end} {about}", message.name()));
                self.write_fields(&mut page, &file, &message);
            }
        }
        self.write_types(&mut page, &file);
        page
    }

    /// Describes the messages and enums that belong on the page `file`.
    fn write_types(&self, page: &mut Page, file: &str) {
        let mut types = self.types.iter().filter(|(_, placed)| placed.file == file).peekable();
        if types.peek().is_some() {
            page.heading(2, "Messages and enums");
        }
        for (name, PlacedType { kind, .. }) in types {
            page.heading(3, name);
            page.prose(&type_comment(kind));
            if let Kind::Message(message) = kind {
                self.write_fields(page, file, message);
            } else if let Kind::Enum(values) = kind {
                let rows = values.values().map(|value| {
                    let about = comment(&value.parent_file(), value.path());
                    [format!("`{}`", value.name()), value.number().to_string(), about]
                });
                page.table(["value", "number", "description"], rows);
            }
        }
    }

    fn write_fields(&self, page: &mut Page, file: &str, message: &MessageDescriptor) {
        let rows = message.fields().map(|field| {
            let about = comment(&field.parent_file(), field.path());
            [format!("`{}`", field.name()), self.field_type(file, &field), about]
        });
        page.table(["field", "type", "description"], rows);
        for oneof in message.oneofs().filter(|oneof| !oneof.is_synthetic()) {
            let fields = Vec::from_iter(oneof.fields().map(|field| format!("`{}`", field.name()))).join(", ");
            let about = comment(&oneof.parent_file(), oneof.path());
            page.prose(&format!("At most one of {fields} is set (oneof `{}`). {about}", oneof.name()));
        }
    }

    fn field_type(&self, file: &str, field: &FieldDescriptor) -> String {
        match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                let (key, value) = (entry.map_entry_key_field().kind(), entry.map_entry_value_field().kind());
                format!("map\\<{}, {}>", self.link(file, &key), self.link(file, &value))
            }
            kind if field.is_list() => format!("repeated {}", self.link(file, &kind)),
            kind if field.field_descriptor_proto().proto3_optional() => format!("optional {}", self.link(file, &kind)),
            kind => self.link(file, &kind),
        }
    }

    /// Returns a link to a message or an enum from the page `from`, or the name of a scalar type.
    fn link(&self, from: &str, kind: &Kind) -> String {
        let Some(name) = type_name(kind) else { return format!("{kind:?}").to_lowercase() };
        match self.types[name].file.as_str() {
            ERROR_CODES_PAGE => format!("[{name}]({ERROR_CODES_PAGE})"),
            file if file == from => format!("[{name}]({})", anchor(name)),
            file => format!("[{name}]({file}{})", anchor(name)),
        }
    }
}

/// Takes each row from an error as a broker sends it.
fn error_codes_page() -> Page {
    let mut page = Page::new(ERROR_CODES_PAGE, "error.rs of crates/types and crates/proto");
    page.heading(2, "All codes");
    let rows = ErrorCode::ALL.iter().map(|&code| {
        let error = v1::Error::new(code, "");
        let name = error.code().as_str_name().trim_start_matches("ERROR_CODE_");
        let status = split_words(&format!("{:?}", status_from_error(error.clone()).code()), '_').to_uppercase();
        let retriable = if error.retriable { "yes" } else { "no" };
        let outcome = if error.outcome_unknown { " **The outcome is unknown.**" } else { "" };
        let meaning = escape(code.description()) + outcome;
        [code.number().to_string(), format!("`{name}`<br>{meaning}"), retriable.to_owned(), format!("`{status}`")]
    });
    page.table(["number", "code and meaning", "retriable", "gRPC status"], rows);
    page
}

/// Adds the messages and enums in the fields of `message`, at any depth.
fn collect_field_types(message: &MessageDescriptor, found: &mut BTreeMap<String, Kind>) {
    for field in message.fields() {
        let kind = field.kind();
        let Some(name) = type_name(&kind) else { continue };
        let is_new = field.is_map() || found.insert(name.to_owned(), kind.clone()).is_none();
        if is_new && let Kind::Message(inner) = &kind {
            collect_field_types(inner, found);
        }
    }
}

/// Returns `None` for a scalar type.
fn type_name(kind: &Kind) -> Option<&str> {
    match kind {
        Kind::Message(message) => Some(message.name()),
        Kind::Enum(values) => Some(values.name()),
        _ => None,
    }
}

fn type_comment(kind: &Kind) -> String {
    match kind {
        Kind::Message(message) => comment(&message.parent_file(), message.path()),
        Kind::Enum(values) => comment(&values.parent_file(), values.path()),
        _ => String::new(),
    }
}

/// Returns the comment above the declaration at `path`, as Markdown.
fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let source = file.file_descriptor_proto().source_code_info.as_ref().expect("the descriptors have comments");
    let location = source.location.iter().find(|location| location.path == path);
    let lines = location.map_or("", |location| location.leading_comments()).lines().map(str::trim);
    escape(&Vec::from_iter(lines).join("\n"))
}

fn streaming_kind(call: &MethodDescriptor) -> &'static str {
    match (call.is_client_streaming(), call.is_server_streaming()) {
        (false, false) => "unary",
        (false, true) => "server streaming",
        (true, false) => "client streaming",
        (true, true) => "bidirectional streaming",
    }
}

fn signature(call: &MethodDescriptor) -> String {
    let stream = |is_stream| if is_stream { "stream " } else { "" };
    let request = format!("{}{}", stream(call.is_client_streaming()), call.input().name());
    let response = format!("{}{}", stream(call.is_server_streaming()), call.output().name());
    format!("rpc {}({request}) returns ({response})", call.name())
}

fn service_file(service: &ServiceDescriptor) -> String {
    format!("grpc-{}.md", split_words(service.name(), '-').to_lowercase())
}

/// Puts `separator` between the words of a name such as `ClusterConfigs`.
fn split_words(name: &str, separator: char) -> String {
    let mut words = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !words.is_empty() {
            words.push(separator);
        }
        words.push(letter);
    }
    words
}
