//! Frames, requests and responses of Kafka's protocol.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use highwater_kafka_client::APIS;
use highwater_kafka_server::{SUPPORTED, can_be_read, read_frames};
use tokio::io::{AsyncRead, ReadBuf};

use crate::block_on;
use crate::memory::with_memory_limit;

const FRAME_BYTES_MAX: usize = 1 << 20;

/// Returns the memory that decoding `input` bytes may use. An element of one byte can take 256 bytes once it is
/// decoded. The constant is for the messages of errors.
fn memory_max(input: usize) -> usize {
    256 * input + (64 << 10)
}

/// The memory for a request is in proportion to its size.
pub fn check_request(frame: &[u8]) -> bool {
    let frame = Bytes::copy_from_slice(frame);
    with_memory_limit(memory_max(frame.len()), || can_be_read(frame))
}

/// Like [`check_request`], but with a valid header. The first two bytes choose one of the served APIs and versions.
pub fn check_request_body(input: &[u8]) -> bool {
    let [api, version, body @ ..] = input else { return false };
    let api = SUPPORTED[usize::from(*api) % SUPPORTED.len()];
    check_request(&request(api.key, api.first + i16::from(*version) % (api.last - api.first + 1), body))
}

/// The memory for a response is in proportion to its size. The first two bytes choose one of the APIs and versions of
/// `highwater-kafka-client`.
pub fn check_response(input: &[u8]) -> bool {
    let [api, version, response @ ..] = input else { return false };
    let api = &APIS[usize::from(*api) % APIS.len()];
    let version = api.first + i16::from(*version) % (api.last - api.first + 1);
    let response = Bytes::copy_from_slice(response);
    with_memory_limit(memory_max(response.len()), || api.can_decode(version, response))
}

/// Like [`check_frames_in_pieces`]. The first two bytes choose the sizes of the pieces.
pub(crate) fn check_frames(input: &[u8]) -> bool {
    let Some((sizes, bytes)) = input.split_first_chunk::<2>() else { return false };
    check_frames_in_pieces(bytes, &sizes.map(|size| usize::from(size) + 1))
}

/// Exactly the complete frames are read, whatever pieces they arrive in, with memory in proportion to the bytes
/// received. Returns whether the connection ended between two frames.
pub fn check_frames_in_pieces(bytes: &[u8], sizes: &[usize]) -> bool {
    let connection = InPieces { bytes, sizes: sizes.iter().cycle() };
    // While a buffer grows, its old and its new memory exist. The constant is for the runtime.
    let found = with_memory_limit(4 * bytes.len() + (256 << 10), || block_on(read_frames(connection, FRAME_BYTES_MAX)));
    assert_eq!(found, expected_frames(bytes));
    found.1
}

/// A connection that delivers its bytes in pieces of the given sizes, which repeat.
struct InPieces<'a> {
    bytes: &'a [u8],
    sizes: std::iter::Cycle<std::slice::Iter<'a, usize>>,
}

impl AsyncRead for InPieces<'_> {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        let size = *self.sizes.next().expect("at least one size exists");
        let (piece, rest) = self.bytes.split_at(size.min(into.remaining()).min(self.bytes.len()));
        into.put_slice(piece);
        self.bytes = rest;
        Poll::Ready(Ok(()))
    }
}

/// Returns the complete frames at the start of `bytes`, and whether nothing follows them.
fn expected_frames(mut bytes: &[u8]) -> (Vec<Bytes>, bool) {
    let mut frames = Vec::new();
    loop {
        let Some((length, rest)) = bytes.split_first_chunk::<4>() else { return (frames, bytes.is_empty()) };
        let length = u32::from_be_bytes(*length) as usize;
        if !(8..=FRAME_BYTES_MAX).contains(&length) || rest.len() < length {
            return (frames, false);
        }
        let (frame, rest) = rest.split_at(length);
        frames.push(Bytes::copy_from_slice(frame));
        bytes = rest;
    }
}

/// Returns a request without its length. In flexible versions, `body` begins with the header's tagged fields.
pub fn request(api_key: i16, version: i16, body: &[u8]) -> Vec<u8> {
    // The correlation id is 1, and the client id is null.
    [&api_key.to_be_bytes()[..], &version.to_be_bytes(), &[0, 0, 0, 1, 0xff, 0xff], body].concat()
}

/// Joins frames, each after its length.
pub fn with_lengths(frames: &[Vec<u8>]) -> Vec<u8> {
    let framed = frames.iter().map(|frame| [&(frame.len() as u32).to_be_bytes()[..], frame].concat());
    framed.collect::<Vec<_>>().concat()
}

/// Returns an ApiVersions request, and a Metadata request for one topic.
pub(crate) fn request_samples() -> Vec<Vec<u8>> {
    vec![request(18, 0, &[]), request(3, 1, &[0, 0, 0, 1, 0, 1, b't'])]
}

pub(crate) fn frame_samples() -> Vec<Vec<u8>> {
    vec![[vec![2, 20], with_lengths(&request_samples())].concat()]
}

pub(crate) fn request_body_samples() -> Vec<Vec<u8>> {
    find_empty_messages(SUPPORTED.iter().map(|api| api.last - api.first), check_request_body)
}

pub(crate) fn response_samples() -> Vec<Vec<u8>> {
    find_empty_messages(APIS.iter().map(|api| api.last - api.first), check_response)
}

/// Searches for a well-formed message in the first and the last version of each API. Most have one that repeats a
/// single byte, because the length of an empty string or array is 0, or 1 in flexible versions.
fn find_empty_messages(last_version_indexes: impl Iterator<Item = i16>, check: fn(&[u8]) -> bool) -> Vec<Vec<u8>> {
    let choices = (0_u8..).zip(last_version_indexes).flat_map(|(api, last)| [[api, 0], [api, last as u8]]);
    let find = |choice: [u8; 2]| {
        let bodies = (0..64).flat_map(|length| [vec![0; length], vec![1; length]]);
        bodies.map(|body| [choice.to_vec(), body].concat()).find(|input| check(input))
    };
    choices.filter_map(find).collect()
}
