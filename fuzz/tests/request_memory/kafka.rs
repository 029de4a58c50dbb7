//! Inflates the requests of all APIs of Kafka's protocol, by their layouts.

use std::collections::BTreeSet;

use highwater_fuzz::kafka::{request, with_lengths};
use highwater_kafka_client::layout::{self, ELEMENTS_MAX, FieldType};
use highwater_kafka_server::{SUPPORTED, request_layout};
use prost::encoding::encode_varint;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::inflation::{Elements, Field, Inflation, find_excesses};
use crate::node::{Permissions, TestNode};
use crate::state::{BYTES_PER_REPEAT_MAX, NodeWithState, REPEATS};

/// The sizes leave room for the elements of the other lists.
const LIST_SIZES: [usize; 3] = [500, 9900, ELEMENTS_MAX - 100];
/// The keys of OffsetCommit, DeleteTopics, DeleteGroups and OffsetDelete, which change the topic or the group.
const CHANGING_APIS: [i16; 4] = [8, 20, 42, 47];

/// Returns the fields that a version has, except the tagged ones, each with its path.
fn in_version(fields: &[layout::Field], version: i16, parent: &str) -> Vec<(String, FieldType)> {
    let present = fields.iter().enumerate().filter(|(_, field)| field.is_in(version) && field.tag.is_none());
    present.map(|(position, field)| (format!("{parent}{position}."), field.field_type)).collect()
}

/// Returns the fields of a structure and of all structures in it.
fn fields_of(fields: &[layout::Field], version: i16, parent: &str) -> Vec<Field> {
    let mut all = Vec::new();
    for (path, field_type) in in_version(fields, version, parent) {
        if let FieldType::Array(inner) | FieldType::Struct(inner) | FieldType::Optional(inner) = field_type {
            all.extend(fields_of(inner, version, &path));
        }
        let is_list = matches!(field_type, FieldType::Array(_) | FieldType::List(_));
        let is_string = matches!(field_type, FieldType::Text | FieldType::Blob | FieldType::List(FieldType::Text));
        all.push(Field { path, list_sizes: if is_list { &LIST_SIZES } else { &[] }, is_string });
    }
    all
}

#[derive(Clone, Copy)]
struct Encoder<'a> {
    inflation: Inflation<'a>,
    node: &'a TestNode,
    version: i16,
    is_flexible: bool,
    /// The index of the element of the inflated list that is being encoded.
    index: usize,
    is_empty: bool,
    /// The path of a list that is null, which asks for everything.
    null_list: Option<&'a str>,
}

impl Encoder<'_> {
    fn structure(self, fields: &[layout::Field], parent: &str, out: &mut Vec<u8>) {
        for (path, field_type) in in_version(fields, self.version, parent) {
            self.value(field_type, &path, out);
        }
        out.extend(self.is_flexible.then_some(0));
    }

    fn value(self, field_type: FieldType, path: &str, out: &mut Vec<u8>) {
        match field_type {
            // As a boolean, 2 is true. As the type of a resource, it is a topic.
            FieldType::Fixed(1) => out.push(2),
            FieldType::Fixed(16) => out.extend(highwater_proto::topic_id_bytes(self.node.topic_id)),
            // A producer with `acks=0` would get no response.
            FieldType::Fixed(2) => out.extend(1_i16.to_be_bytes()),
            FieldType::Fixed(size) => out.extend(&(self.index as u64).to_be_bytes()[8 - size..]),
            FieldType::Text | FieldType::Blob => {
                let mut bytes = if self.is_empty { Vec::new() } else { self.inflation.string_at(path, self.index) };
                let is_short = !self.is_flexible && matches!(field_type, FieldType::Text);
                bytes.truncate(if is_short { i16::MAX as usize } else { usize::MAX });
                self.length(bytes.len(), if is_short { 2 } else { 4 }, out);
                out.extend(bytes);
            }
            FieldType::List(element) => self.list(*element, path, out),
            FieldType::Array(fields) => self.list(FieldType::Struct(fields), path, out),
            FieldType::Struct(fields) => self.structure(fields, path, out),
            FieldType::Optional(fields) => {
                out.push(1);
                self.structure(fields, path, out);
            }
        }
    }

    fn list(self, element: FieldType, path: &str, out: &mut Vec<u8>) {
        if let Some(length) = self.inflation.length_of(path) {
            let is_empty = self.inflation.elements == Elements::Empty;
            self.length(length, 4, out);
            let encode = |index, out: &mut _| Self { index, is_empty, ..self }.value(element, path, out);
            self.inflation.append_elements(length, out, encode);
        } else if self.null_list == Some(path) {
            out.extend(if self.is_flexible { &[0][..] } else { &[0xff; 4] });
        } else if self.is_empty {
            self.length(0, 4, out);
        } else {
            self.length(1, 4, out);
            self.value(element, path, out);
        }
    }

    /// Appends a length, which takes `size` bytes unless the version is flexible.
    fn length(self, length: usize, size: usize, out: &mut Vec<u8>) {
        if self.is_flexible {
            encode_varint(length as u64 + 1, out);
        } else {
            out.extend(&(length as u64).to_be_bytes()[8 - size..]);
        }
    }
}

/// Returns the size of the response if there is one, and the memory that the request takes.
fn send(node: &TestNode, key: i16, version: i16, inflation: Inflation) -> (Option<i32>, usize) {
    send_with_null(node, (key, version), inflation, None)
}

fn send_with_null(
    node: &TestNode,
    (key, version): (i16, i16),
    inflation: Inflation,
    null_list: Option<&str>,
) -> (Option<i32>, usize) {
    let layout = request_layout(key).unwrap();
    let is_flexible = layout.is_flexible(version);
    let mut body = Vec::from_iter(is_flexible.then_some(0));
    let encoder = Encoder { inflation, node, version, is_flexible, index: 0, is_empty: false, null_list };
    encoder.structure(layout.fields, "", &mut body);
    let frame = with_lengths(&[request(key, version, &body)]);
    let port = node.port;
    node.serve(async move {
        let mut connection = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        connection.write_all(&frame).await.ok()?;
        connection.read_i32().await.ok()
    })
}

/// Checks the oldest and the newest version of each API. They differ in whether they name topics by id.
fn check_all_apis(permissions: Permissions) {
    let mut node = TestNode::start(permissions);
    let mut excesses = Vec::new();
    for api in SUPPORTED {
        for version in BTreeSet::from([api.first, api.last]) {
            let fields = fields_of(request_layout(api.key).unwrap().fields, version, "");
            let found = find_excesses(&fields, |inflation| send(&node, api.key, version, inflation).1);
            excesses.extend(found.iter().map(|excess| format!("API {} version {version}: {excess}", api.key)));
            if CHANGING_APIS.contains(&api.key) {
                node.create_topic_and_group();
            }
        }
    }
    assert!(excesses.is_empty(), "{excesses:#?}");
}

#[test]
fn inflated_requests_stay_within_the_budget() {
    check_all_apis(Permissions::All);
}

#[test]
fn inflated_requests_without_permission_stay_within_the_budget() {
    check_all_apis(Permissions::None);
}

/// A repeated item may get an error message of its own, but no second copy of what the cluster stores about it.
#[test]
fn a_repeated_item_does_not_repeat_its_state_in_the_response() {
    const DESCRIBE_TRANSACTIONS: i16 = 65;
    let state = NodeWithState::start();
    let (node, mut excesses, mut with_state) = (&state.node, Vec::new(), BTreeSet::new());
    for api in SUPPORTED.iter().filter(|api| !CHANGING_APIS.contains(&api.key)) {
        if api.key == DESCRIBE_TRANSACTIONS {
            // InitProducerId has aborted the first one.
            state.open_transaction();
        }
        for version in BTreeSet::from([api.first, api.last]) {
            let fields = fields_of(request_layout(api.key).unwrap().fields, version, "");
            let lists = || fields.iter().filter(|field| field.is_list()).map(|field| field.path.as_str());
            for list in lists() {
                let inner = lists().filter(|inner| inner.starts_with(list) && *inner != list);
                for null_list in inner.map(Some).chain([None]) {
                    let [once, repeated] = [1, 1 + REPEATS].map(|length| {
                        let inflation = Inflation { list: Some((list, length)), ..Inflation::default() };
                        send_with_null(node, (api.key, version), inflation, null_list).0.unwrap_or_default() as usize
                    });
                    with_state.extend((once > BYTES_PER_REPEAT_MAX).then_some(api.key));
                    if repeated.saturating_sub(once) > REPEATS * BYTES_PER_REPEAT_MAX {
                        excesses.push(format!("API {} version {version}, {list}: {once} to {repeated} bytes", api.key));
                    }
                }
            }
        }
    }
    assert!(excesses.is_empty(), "{excesses:#?}");
    // Metadata, OffsetFetch, DescribeConfigs, DescribeProducers, DescribeTransactions and ConsumerGroupDescribe.
    assert!(with_state.is_superset(&[3, 9, 32, 61, 65, 69].into()), "only these responses had state: {with_state:?}");
}

/// Kafka's protocol has no response for a request that is not decoded. The broker's log names the limit.
#[test]
fn only_a_list_beyond_the_limit_closes_the_connection() {
    let node = TestNode::start(Permissions::None);
    for api in SUPPORTED {
        let fields = fields_of(request_layout(api.key).unwrap().fields, api.last, "");
        for field in fields.iter().filter(|field| field.is_list()) {
            let is_served = |length| {
                let inflation =
                    Inflation { list: Some((&field.path, length)), elements: Elements::Empty, string: None };
                send(&node, api.key, api.last, inflation).0.is_some()
            };
            assert_eq!([2, ELEMENTS_MAX + 1].map(is_served), [true, false], "API {}, field {}", api.key, field.path);
        }
    }
}
