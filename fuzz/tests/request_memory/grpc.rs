//! Inflates the requests of all gRPC calls for clients, by their descriptors.

use std::collections::BTreeSet;

use bytes::Bytes;
use highwater_proto::v1::admin_client::AdminClient;
use highwater_proto::{CLIENT_DESCRIPTORS, REQUEST_ELEMENTS_MAX, REQUEST_NUMBERS_MAX, v1};
use http_body_util::{BodyExt as _, Full};
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::codegen::{Service as _, http};
use tonic::transport::Channel;

use crate::inflation::{Elements, Field, Inflation, find_excesses};
use crate::node::{Permissions, TestNode};
use crate::state::{BYTES_PER_REPEAT_MAX, NodeWithState, REPEATS};

/// The last sizes leave room for the elements of the other lists.
const MARGIN: usize = 100;
const LIST_SIZES: [usize; 4] = [1000, 9900, 49_900, REQUEST_ELEMENTS_MAX - MARGIN];
const NUMBERS_SIZES: [usize; 4] = [1000, 9900, 99_900, REQUEST_NUMBERS_MAX - MARGIN];

fn methods() -> Vec<MethodDescriptor> {
    let pool = DescriptorPool::decode(CLIENT_DESCRIPTORS).unwrap();
    pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()).collect()
}

/// Returns the fields of a message and of all messages in it.
fn fields_of(message: &MessageDescriptor, parent: &str) -> Vec<Field> {
    let mut fields = Vec::new();
    for field in message.fields() {
        let path = format!("{parent}{}.", field.name());
        if let Kind::Message(inner) = field.kind() {
            fields.extend(fields_of(&inner, &path));
        }
        let is_string = matches!(field.kind(), Kind::String | Kind::Bytes);
        let list_sizes: &[usize] = match (field.is_packed(), field.is_list() || field.is_map()) {
            (true, _) => &NUMBERS_SIZES,
            (false, true) => &LIST_SIZES,
            (false, false) => &[],
        };
        fields.push(Field { path, list_sizes, is_string });
    }
    fields
}

struct Encoder<'a> {
    inflation: Inflation<'a>,
    node: &'a TestNode,
    /// The request has only this field, and the one that is inflated. `None`: it has all fields.
    only: Option<&'a str>,
}

impl Encoder<'_> {
    /// Encodes a message. `index` is that of the element of the inflated list that the message is in.
    fn message(&self, message: &MessageDescriptor, parent: &str, index: usize) -> Vec<u8> {
        let mut fields: Vec<_> = message.fields().map(|field| (format!("{parent}{}.", field.name()), field)).collect();
        if let Some(only) = self.only.filter(|_| parent.is_empty()) {
            fields.retain(|(path, _)| path == only || self.inflation.is_within(path));
        }
        // The last field of a oneof counts. That is the inflated one, or else the one that is declared first.
        fields.reverse();
        fields.sort_by_key(|(path, _)| self.inflation.is_within(path));
        let mut out = Vec::new();
        for (path, field) in &fields {
            match self.inflation.length_of(path) {
                Some(length) => self.list(field, path, length, &mut out),
                None => self.field(field, path, index, &mut out),
            }
        }
        out
    }

    fn list(&self, field: &FieldDescriptor, path: &str, length: usize, out: &mut Vec<u8>) {
        match self.inflation.elements {
            Elements::Empty if field.is_packed() => append_delimited(field.number(), &vec![0; length], out),
            Elements::Empty => {
                self.inflation.append_elements(length, out, |_, out| append_delimited(field.number(), &[], out));
            }
            Elements::Equal | Elements::Distinct => {
                self.inflation.append_elements(length, out, |index, out| self.field(field, path, index, out));
            }
        }
    }

    fn field(&self, field: &FieldDescriptor, path: &str, index: usize, out: &mut Vec<u8>) {
        let number = field.number();
        let value = match field.kind() {
            Kind::Message(inner) => return append_delimited(number, &self.message(&inner, path, index), out),
            Kind::Bytes
                if field.name().starts_with("topic_id") && self.inflation.string.is_none_or(|(at, _)| at != path) =>
            {
                return append_delimited(number, &highwater_proto::topic_id_bytes(self.node.topic_id), out);
            }
            Kind::String | Kind::Bytes => return append_delimited(number, &self.inflation.string_at(path, index), out),
            Kind::Double | Kind::Float | Kind::Fixed32 | Kind::Fixed64 | Kind::Sfixed32 | Kind::Sfixed64 => return,
            Kind::Enum(_) => 1,
            Kind::Bool => 0,
            Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Sint32 | Kind::Sint64 => index as u64,
        };
        encode_key(number, WireType::Varint, out);
        encode_varint(value, out);
    }
}

fn append_delimited(number: u32, bytes: &[u8], out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

pub fn connect(node: &TestNode) -> Channel {
    let _runtime = node.clients.enter();
    Channel::from_shared(format!("http://127.0.0.1:{}", node.port)).unwrap().connect_lazy()
}

/// Sends one message, and waits for the first bytes of a response or for the status. Returns the size of that response.
pub async fn call(mut channel: Channel, path: String, message: Vec<u8>) -> Result<usize, Status> {
    let framed = Bytes::from([&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat());
    let request = http::Request::post(path).header("content-type", "application/grpc");
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
    let response = channel.call(request.body(Body::new(Full::new(framed))).unwrap()).await.unwrap();
    let (status, size) = match Status::from_header_map(response.headers()) {
        Some(status) => (Some(status), 0),
        None => {
            let frame = response.into_body().frame().await.unwrap()?;
            let size = frame.data_ref().map_or(0, |data| u32::from_be_bytes(data[1..5].try_into().unwrap()));
            (frame.trailers_ref().and_then(Status::from_header_map), size as usize)
        }
    };
    status.filter(|status| status.code() != tonic::Code::Ok).map_or(Ok(size), Err)
}

fn send(
    node: &TestNode,
    channel: &Channel,
    method: &MethodDescriptor,
    inflation: Inflation,
) -> (Result<usize, Status>, usize) {
    let message = Encoder { inflation, node, only: None }.message(&method.input(), "", 0);
    node.serve(call(channel.clone(), format!("/{}/{}", method.parent_service().full_name(), method.name()), message))
}

fn check_all_calls(permissions: Permissions) {
    let mut node = TestNode::start(permissions);
    let channel = connect(&node);
    let mut excesses = Vec::new();
    for method in methods() {
        let fields = fields_of(&method.input(), "");
        let found = find_excesses(&fields, |inflation| send(&node, &channel, &method, inflation).1);
        excesses.extend(found.iter().map(|excess| format!("{}: {excess}", method.name())));
        if method.name().starts_with("Delete") || method.name() == "CommitOffsets" {
            node.create_topic_and_group();
        }
    }
    assert!(excesses.is_empty(), "{excesses:#?}");
}

#[test]
fn inflated_requests_stay_within_the_budget() {
    check_all_calls(Permissions::All);
}

#[test]
fn inflated_requests_without_permission_stay_within_the_budget() {
    check_all_calls(Permissions::None);
}

/// The requests of [`Encoder`] fill every field, which many calls reject. So the list is also sent with only one other
/// field, or with none.
#[test]
fn a_repeated_item_does_not_repeat_its_state_in_the_response() {
    let state = NodeWithState::start();
    let (node, channel) = (&state.node, connect(&state.node));
    let (mut excesses, mut with_state) = (Vec::new(), BTreeSet::new());
    let mut methods = methods();
    let reads = ["Describe", "List", "Get", "Fetch", "Watch"];
    methods.sort_by_key(|method| {
        (method.name() == "DeleteTopic", !reads.iter().any(|verb| method.name().starts_with(verb)))
    });
    for method in methods {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        for list in fields_of(&method.input(), "").iter().filter(|field| field.is_list()) {
            let top: Vec<_> = method.input().fields().map(|field| format!("{}.", field.name())).collect();
            let alone = top.iter().map(|other| Some(other.as_str()));
            for (other, elements) in alone.chain([None]).flat_map(|it| [(it, Elements::Equal), (it, Elements::Empty)]) {
                let [once, repeated] = [1, 1 + REPEATS].map(|length| {
                    if method.name() == "DeleteAcls" {
                        state.restore_acls();
                    }
                    let inflation = Inflation { list: Some((&list.path, length)), elements, string: None };
                    let message = Encoder { inflation, node, only: other }.message(&method.input(), "", 0);
                    node.serve(call(channel.clone(), path.clone(), message)).0.unwrap_or_default()
                });
                with_state.extend((once > BYTES_PER_REPEAT_MAX).then(|| method.name().to_owned()));
                if repeated.saturating_sub(once) > REPEATS * BYTES_PER_REPEAT_MAX {
                    excesses.push(format!(
                        "{} {} with {other:?}: {once} to {repeated} bytes",
                        method.name(),
                        list.path
                    ));
                }
            }
        }
    }
    assert!(excesses.is_empty(), "{excesses:#?}");
    let expected = ["GetMetadata", "WatchMetadata", "FetchOffsets", "Read", "DeleteAcls"];
    assert!(expected.iter().all(|name| with_state.contains(*name)), "only these responses had state: {with_state:?}");
}

#[test]
fn a_list_beyond_the_limit_is_rejected_before_it_is_decoded() {
    let node = TestNode::start(Permissions::All);
    let channel = connect(&node);
    let mut failures = Vec::new();
    for method in methods() {
        for field in fields_of(&method.input(), "").iter().filter(|field| field.is_list()) {
            let length = field.list_sizes.last().unwrap() + MARGIN + 1;
            let inflation = Inflation { list: Some((&field.path, length)), elements: Elements::Empty, string: None };
            let (result, peak) = send(&node, &channel, &method, inflation);
            let message = result.err().map(|status| status.message().to_owned()).unwrap_or_default();
            // The second text is that of the limit on the size of a message.
            let names_limit = message.contains("a request has at most") || message.contains("the limit is");
            if !names_limit || peak > 16 << 20 {
                failures.push(format!("{} {}: {} MiB, {message:?}", method.name(), field.path, peak >> 20));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_compressed_request_has_the_same_limits() {
    let node = TestNode::start(Permissions::None);
    let mut admin = AdminClient::new(connect(&node)).send_compressed(CompressionEncoding::Gzip);
    let request = v1::CreateAclsRequest { acls: vec![v1::Acl::default(); REQUEST_ELEMENTS_MAX + 1] };
    let status = node.serve(async move { admin.create_acls(request).await }).0.unwrap_err();
    assert!(status.message().contains("at most 250000 list elements"), "{status}");
}
