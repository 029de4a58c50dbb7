//! Record batches.

#[path = "../../../crates/record/tests/common/mod.rs"]
mod generators;

use generators::{build, compression, records};
use highwater_fuzz::memory::with_memory_limit;
use highwater_fuzz::record::{LIMITS, check_header, check_produce, check_records, check_split};
use highwater_record::{Batch, BatchBuilder, Compression, HEADER_LEN, ProduceLimits, validate_produce};
use highwater_types::TimestampMs;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::mutated;

fn check_all(bytes: &[u8]) {
    for check in [check_header, check_split, check_produce, check_records] {
        check(bytes);
    }
}

fn batches() -> impl Strategy<Value = Vec<u8>> {
    let batch = (compression(), records()).prop_map(|(codec, records)| build(codec, &records));
    vec(batch, 1..3).prop_map(|batches| batches.concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn decoders_survive_random_bytes(bytes in vec(any::<u8>(), 0..300)) {
        check_all(&bytes);
    }

    #[test]
    fn decoders_survive_random_records_after_a_valid_header(
        codec in 0u8..8,
        count in prop_oneof![0i32..20, any::<i32>()],
        delta in prop_oneof![0i32..20, any::<i32>()],
        body in vec(any::<u8>(), 0..300),
    ) {
        // The checks fill in the length, the magic byte and the CRC.
        let mut header = vec![0; HEADER_LEN];
        header[22] = codec;
        header[23..27].copy_from_slice(&delta.to_be_bytes());
        header[57..61].copy_from_slice(&count.to_be_bytes());
        check_all(&[header, body].concat());
    }

    #[test]
    fn decoders_survive_corrupt_batches(bytes in mutated(batches())) {
        check_all(&bytes);
    }
}

#[test]
fn decompression_bombs_take_no_more_memory_than_the_limit() {
    for codec in Compression::ALL {
        let mut builder = BatchBuilder::new(codec, None);
        builder.append(TimestampMs::new(0), None, Some(&vec![0; 32 << 20]), &[]).unwrap();
        let bytes = builder.build().unwrap();
        println!("decompressing {codec}");
        with_memory_limit(1 << 20, || {
            let _ = Batch::from_bytes(bytes.clone()).unwrap().records(LIMITS.decompressed_bytes_max);
            let wide = ProduceLimits { batch_bytes_max: 64 << 20, ..LIMITS };
            assert!(validate_produce(bytes.clone(), &wide).is_err());
        });
    }
}
