//! Checks the properties of the fuzz targets in every test run. This file mutates the samples of all targets, and the
//! modules generate inputs with more structure.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod authentication;
mod kafka;
mod record;
mod schema;

use highwater_fuzz::TARGETS;
use highwater_fuzz::memory::with_memory_limit;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::TestRunner;

/// Overwrites up to nine bytes of an input that is not empty, and may truncate it.
fn mutated(input: impl Strategy<Value = Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let writes = prop_oneof![vec(any::<(Index, u8)>(), 1), vec(any::<(Index, u8)>(), 2..10)];
    (input, writes, any::<Option<Index>>()).prop_map(|(mut bytes, writes, end)| {
        let length = bytes.len();
        for (position, byte) in writes {
            bytes[position.index(length)] = byte;
        }
        bytes.truncate(end.map_or(length, |end| end.index(length)));
        bytes
    })
}

#[test]
fn every_target_accepts_its_samples() {
    for target in TARGETS {
        let samples = (target.samples)();
        assert!(!samples.is_empty(), "{} has no samples", target.name);
        for sample in samples {
            assert!((target.check)(&sample), "{} rejects {}", target.name, sample.escape_ascii());
        }
    }
}

#[test]
fn every_property_holds_for_mutated_samples() {
    for target in TARGETS {
        let mut runner = TestRunner::new(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() });
        let result = runner.run(&mutated(select((target.samples)())), |input| {
            (target.check)(&input);
            Ok(())
        });
        result.unwrap_or_else(|failure| panic!("{}: {failure}", target.name));
    }
}

#[test]
#[should_panic(expected = "1001 bytes were allocated")]
fn the_memory_limit_applies_to_the_peak() {
    with_memory_limit(1000, || {
        drop(std::hint::black_box(vec![0_u8; 1001]));
        with_memory_limit(0, || ());
    });
}
