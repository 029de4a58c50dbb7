//! Decodes arbitrary bytes as responses. None of them may cause a panic, or use memory out of proportion to its size
//! (T47). The fuzz target `kafka_response` does the same for longer.

use bytes::Bytes;
use highwater_allocations::{Counting, peak_of};
use highwater_kafka_client::{APIS, Api};
use kafka_protocol::messages::ApiKey;
use proptest::prelude::*;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn api_and_version() -> impl Strategy<Value = (Api, i16)> {
    proptest::sample::select(APIS).prop_flat_map(|api| (Just(api), api.first..=api.last))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    #[test]
    fn the_memory_for_a_response_is_in_proportion_to_its_size(
        (api, version) in api_and_version(),
        // These bytes are often valid lengths, counts, nulls and tags.
        response in proptest::collection::vec(prop_oneof![5 => 0..2u8, 2 => 2..4u8, 1 => 0x7f..=0xffu8], 0..600),
    ) {
        let length = response.len();
        let peak = peak_of(|| _ = api.can_decode(version, response.into()));
        prop_assert!(peak <= 256 * length + (64 << 10), "decoding {length} bytes used {peak} bytes of memory");
    }
}

#[test]
fn a_metadata_response_with_a_huge_broker_count_is_rejected() {
    let api = APIS.iter().find(|api| api.key == ApiKey::Metadata).expect("the client knows Metadata");
    assert!(api.can_decode(0, Bytes::from_static(&[0; 8])));
    let peak = peak_of(|| assert!(!api.can_decode(0, Bytes::from_static(&[0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0]))));
    assert!(peak < 64 << 10);
}
