//! Random histories of 3 to 5 replicas of one partition. They have appends, fsyncs, messages that are lost, repeated
//! and reordered, crashes that lose unsynced records, clean stops, fencing, changes of `min.insync.replicas`, and
//! metadata that arrives late.
//!
//! `tests/model` checks the same promises, and was written independently. Each of the two has found faults that the
//! other one missed: only this one changes `min.insync.replicas` and stops replicas cleanly, and only that one reorders
//! metadata and gives up waiting for proposals. Each has its own model of the controller.
//!
//! After each event every invariant must hold. At the end all replicas are up again, and the partition must recover.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod controller;
mod events;
mod invariants;
mod node;
mod world;

use highwater_types::Durability;
use proptest::prelude::*;

use events::{Event, event};
use world::World;

fn run(nodes: usize, min_insync: usize, durability: Durability, events: &[Event]) {
    let mut world = World::new(nodes, min_insync, durability);
    for event in events {
        world.apply(*event);
        invariants::check(&world);
    }
    world.heal();
    invariants::check(&world);
}

/// The environment variable `PROPTEST_CASES` sets another number of cases.
fn cases(default: u32) -> ProptestConfig {
    let cases = std::env::var("PROPTEST_CASES").ok().and_then(|n| n.parse().ok()).unwrap_or(default);
    // A failing case is shrunk and printed whole, so there is nothing to store.
    ProptestConfig { cases, failure_persistence: None, max_shrink_iters: 20_000, ..ProptestConfig::default() }
}

fn durability() -> impl Strategy<Value = Durability> {
    prop_oneof![Just(Durability::Sync), Just(Durability::Replicated)]
}

proptest! {
    #![proptest_config(cases(400))]

    #[test]
    fn any_history_keeps_the_invariants_and_heals(
        nodes in 3..=5_usize,
        min_insync in 1..=3_usize,
        durability in durability(),
        events in prop::collection::vec(event(), 1..400),
    ) {
        run(nodes, min_insync, durability, &events);
    }
}

/// Checks that the histories do something. Otherwise the invariants could hold because nothing is ever committed.
#[test]
fn the_histories_commit_elect_truncate_and_change_the_isr() {
    use proptest::strategy::ValueTree as _;
    use proptest::test_runner::TestRunner;

    let mut runner = TestRunner::deterministic();
    let mut coverage = world::Coverage::default();
    for round in 0..60 {
        let events = prop::collection::vec(event(), 300..400).new_tree(&mut runner).unwrap().current();
        let durability = if round % 2 == 0 { Durability::Sync } else { Durability::Replicated };
        let mut world = World::new(3 + round % 3, 1 + round % 3, durability);
        for event in events {
            world.apply(event);
        }
        coverage.add(&world.coverage);
    }
    let counts = [
        coverage.committed,
        coverage.elections,
        coverage.truncated,
        coverage.joins,
        coverage.shrinks,
        coverage.crashes_with_loss,
    ];
    assert!(counts.iter().all(|n| *n > 20), "{coverage:?}");
}
