//! Sends arbitrary bytes as requests. None of them may cause a panic, or use memory out of proportion to its size
//! (T47). The fuzz target `kafka_request` does the same for longer.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use highwater_allocations::{Counting, peak_of};
use highwater_kafka::{SUPPORTED, can_be_read, decode_oauth_bearer, decode_plain, read_frames};
use proptest::prelude::*;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Returns the largest amount of memory that decoding a request uses, in bytes.
fn peak_memory(frame: Vec<u8>) -> usize {
    let frame = Bytes::from(frame);
    peak_of(|| _ = can_be_read(frame))
}

/// Returns the memory that decoding `input` bytes may use. An element of one byte can take 256 bytes once it is
/// decoded. The constant is for the messages of errors.
fn memory_max(input: usize) -> usize {
    256 * input + (64 << 10)
}

/// Returns the header of a request.
fn header(api_key: i16, version: i16) -> Vec<u8> {
    let mut frame = Vec::new();
    frame.extend(api_key.to_be_bytes());
    frame.extend(version.to_be_bytes());
    // The correlation id is 1, and the client id is null. In flexible versions, the body begins with the tagged fields.
    frame.extend([0, 0, 0, 1, 0xff, 0xff]);
    frame
}

/// Chooses an API that is served, and one of its versions.
fn served_api() -> impl Strategy<Value = (i16, i16)> {
    proptest::sample::select(SUPPORTED).prop_flat_map(|api| (Just(api.key), api.first..=api.last))
}

/// Generates bytes that are often valid lengths, counts, nulls and tags.
fn body() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![3 => Just(0), 2 => 1..4u8, 1 => Just(0xff), 1 => Just(0x7f), 1 => any::<u8>()];
    proptest::collection::vec(byte, 0..600)
}

/// Generates a part of a message of the mechanism PLAIN, which NULs separate.
fn login_part() -> impl Strategy<Value = Vec<u8>> {
    let known = proptest::sample::select(vec![&b"\0"[..], b"\0", b"alice", b"bob"]);
    prop_oneof![8 => known.prop_map(<[u8]>::to_vec), 1 => any::<u8>().prop_map(|byte| vec![byte])]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    #[test]
    fn the_memory_for_a_request_is_in_proportion_to_its_size((key, version) in served_api(), body in body()) {
        let mut frame = header(key, version);
        frame.extend(body);
        let length = frame.len();
        let peak = peak_memory(frame);
        prop_assert!(peak <= memory_max(length), "decoding {length} bytes used {peak} bytes of memory");
    }

    #[test]
    fn random_bytes_use_little_memory(frame in proptest::collection::vec(any::<u8>(), 0..200)) {
        let length = frame.len();
        let peak = peak_memory(frame);
        prop_assert!(peak <= memory_max(length), "decoding {length} bytes used {peak} bytes of memory");
    }

    #[test]
    fn a_plain_login_names_one_user_and_nobody_else(parts in proptest::collection::vec(login_part(), 0..8)) {
        let message = parts.concat();
        if let Some((user, password)) = decode_plain(&message) {
            prop_assert!(!user.is_empty());
            let login = format!("\0{user}\0{password}");
            let login_as_itself = format!("{user}{login}");
            prop_assert!([login.as_bytes(), login_as_itself.as_bytes()].contains(&&*message));
        }
    }
}

const FRAME_BYTES_MAX: usize = 1 << 20;

/// A connection that delivers its bytes in pieces of the given sizes, which repeat.
struct InPieces {
    bytes: Bytes,
    sizes: std::iter::Cycle<std::vec::IntoIter<usize>>,
}

impl tokio::io::AsyncRead for InPieces {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        into: &mut tokio::io::ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let size = self.sizes.next().unwrap_or(1).min(into.remaining()).min(self.bytes.len());
        into.put_slice(&self.bytes.split_to(size));
        Poll::Ready(Ok(()))
    }
}

/// Reads all frames from a connection. Returns them, and whether the connection ended between two frames.
fn read(bytes: Vec<u8>, sizes: Vec<usize>) -> (Vec<Bytes>, bool) {
    let pieces = InPieces { bytes: bytes.into(), sizes: sizes.into_iter().cycle() };
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(read_frames(pieces, FRAME_BYTES_MAX))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn frames_are_read_completely_whatever_pieces_they_arrive_in(
        frames in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 8..200), 0..6),
        large in proptest::option::of(30_000..200_000usize),
        sizes in proptest::collection::vec(1..70_000usize, 1..5),
        cut in 0..12usize,
    ) {
        let mut frames = frames;
        frames.extend(large.map(|length| vec![7; length]));
        let mut bytes: Vec<u8> =
            frames.iter().flat_map(|frame| [&(frame.len() as u32).to_be_bytes()[..], frame].concat()).collect();
        let is_cut = cut > 0 && !frames.is_empty();
        if is_cut {
            bytes.truncate(bytes.len() - cut);
            frames.pop();
        }
        let (found, ended_between_frames) = read(bytes, sizes);
        prop_assert_eq!(ended_between_frames, !is_cut);
        prop_assert_eq!(found, frames);
    }

    #[test]
    fn the_memory_for_a_frame_is_in_proportion_to_the_bytes_received(
        stated: u32,
        received in 0..100_000usize,
        size in 1..70_000usize,
    ) {
        let mut bytes = stated.to_be_bytes().to_vec();
        bytes.resize(4 + received, 1);
        let peak = peak_of(|| _ = read(bytes, vec![size]));
        // While a buffer grows, its old and its new memory exist. The constant is for the runtime.
        prop_assert!(peak <= 4 * received + (256 << 10), "{peak} bytes of memory for {received} of {stated} bytes");
    }

    #[test]
    fn the_token_of_an_oauthbearer_message_is_a_part_of_its_only_pair_auth(
        message in "([ny],(a=[a=2C3D,é]{0,5})?,)?(\x01|auth=|auth=Bearer |[a. é]){0,8}",
    ) {
        if let Some((_, token)) = decode_oauth_bearer(message.as_bytes()) {
            let pairs: Vec<&str> = message.split('\x01').filter(|pair| pair.starts_with("auth=")).collect();
            prop_assert!(pairs.len() == 1 && pairs[0].contains(token), "{token:?}");
        }
    }
}

#[test]
fn a_metadata_request_with_a_huge_topic_count_is_rejected() {
    let mut frame = header(3, 1);
    frame.extend(i32::MAX.to_be_bytes());
    assert!(!can_be_read(Bytes::from(frame.clone())));
    assert!(peak_memory(frame) < 64 << 10);
}

#[test]
fn a_valid_request_is_decoded() {
    assert!(can_be_read(Bytes::from(header(18, 0))));
    let mut metadata = header(3, 1);
    metadata.extend([0, 0, 0, 1, 0, 1, b't']);
    assert!(can_be_read(Bytes::from(metadata)));
}
