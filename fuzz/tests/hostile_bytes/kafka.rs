//! Frames, requests and responses of Kafka's protocol.

use bytes::Bytes;
use highwater_fuzz::kafka::{
    check_frames_in_pieces, check_request, check_request_body, check_response, request, with_lengths,
};
use highwater_fuzz::memory::with_memory_limit;
use highwater_kafka_client::APIS;
use proptest::collection::vec;
use proptest::prelude::*;

const METADATA: i16 = 3;

/// Generates two bytes that choose an API and a version, and a body. Seven of eight bytes of the body are from
/// `common`, which should be valid lengths, counts, nulls and tags.
fn message(common: [u8; 7]) -> impl Strategy<Value = Vec<u8>> {
    // `prop_oneof!` would create a random generator for each byte, which takes longer than the test.
    let byte = move |draw: u16| common.get(usize::from(draw >> 13)).copied().unwrap_or(draw.to_le_bytes()[0]);
    (vec(any::<u8>(), 2), vec(any::<u16>(), 0..600))
        .prop_map(move |(choice, body)| choice.into_iter().chain(body.into_iter().map(byte)).collect())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    #[test]
    fn the_memory_for_a_request_is_in_proportion_to_its_size(
        input in message([0, 0, 0, 1, 2, 0x7f, 0xff]),
    ) {
        check_request_body(&input);
    }

    #[test]
    fn the_memory_for_a_response_is_in_proportion_to_its_size(
        input in message([0, 0, 0, 1, 1, 2, 3]),
    ) {
        check_response(&input);
    }

    #[test]
    fn random_bytes_use_little_memory(frame in vec(any::<u8>(), 0..200)) {
        check_request(&frame);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn frames_are_read_completely_whatever_pieces_they_arrive_in(
        mut frames in vec(vec(any::<u8>(), 8..200), 0..6),
        large in proptest::option::of(30_000..200_000usize),
        sizes in vec(1..70_000usize, 1..5),
        missing in 0..12usize,
    ) {
        frames.extend(large.map(|length| vec![7; length]));
        let bytes = with_lengths(&frames);
        let received = &bytes[..bytes.len().saturating_sub(missing)];
        prop_assert_eq!(check_frames_in_pieces(received, &sizes), received.len() == bytes.len());
    }

    #[test]
    fn the_memory_for_a_frame_is_in_proportion_to_the_bytes_received(
        stated in prop_oneof![any::<u32>(), 0..=1u32 << 20],
        received in 0..100_000usize,
        size in 1..70_000usize,
    ) {
        check_frames_in_pieces(&[stated.to_be_bytes().to_vec(), vec![1; received]].concat(), &[size]);
    }
}

#[test]
fn a_metadata_request_with_a_huge_topic_count_is_rejected() {
    let frame = request(METADATA, 1, &i32::MAX.to_be_bytes());
    assert!(!with_memory_limit(64 << 10, || check_request(&frame)));
}

#[test]
fn a_metadata_response_with_a_huge_broker_count_is_rejected() {
    let api = APIS.iter().find(|api| api.key as i16 == METADATA).unwrap();
    assert!(api.can_decode(0, Bytes::from_static(&[0; 8])));
    let response = Bytes::from_static(&[0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0]);
    assert!(!with_memory_limit(64 << 10, || api.can_decode(0, response)));
}
