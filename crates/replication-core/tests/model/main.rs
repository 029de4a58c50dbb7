//! Random histories of one partition on 3 to 5 brokers, with the real rules and without any I/O.
//!
//! The controller's decisions, the leaders, the followers and the decisions about local logs are the product's code.
//! The model supplies what lies between them: disks, processes, messages and time. A seed gives a list of [`steps`],
//! and the [`invariants`] must hold after each. At the end the partition must [recover](recovery). Only the injected
//! faults can [excuse](excuses) a loss.
//!
//! `MODEL_HISTORIES` sets the number of histories, and `MODEL_FIRST_SEED` the seed of the first. A failure prints its
//! seed, and the steps that are needed to repeat it. See `docs/internals/verification.md`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod broker;
mod committed;
mod controller;
mod coverage;
mod excuses;
mod faults;
mod invariants;
mod local_logs;
mod log;
mod network;
mod recovery;
mod regressions;
mod roles;
mod steps;
mod world;

use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use coverage::Coverage;
use excuses::BeyondTheModel;
use steps::{Setup, Step};
use world::World;

/// A run with at least this many histories must reach every [`coverage::State`].
const HISTORIES_DEFAULT: u64 = 600;

#[test]
fn random_histories_keep_the_invariants_and_recover() {
    let setting = |name, default| std::env::var(name).map_or(default, |text: String| text.parse().unwrap());
    let histories = setting("MODEL_HISTORIES", HISTORIES_DEFAULT);
    let first = setting("MODEL_FIRST_SEED", 0);
    let began = Instant::now();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let coverage = search(first..first + histories, threads).unwrap_or_else(|seed| {
        let (setup, steps) = steps::draw(seed);
        let violation = explain(&setup, steps);
        panic!("{violation}\nto repeat it: MODEL_FIRST_SEED={seed} MODEL_HISTORIES=1");
    });
    let rate = histories as f64 / began.elapsed().as_secs_f64();
    println!("{coverage}{histories} histories from seed {first} have passed: {rate:.0} a second on {threads} threads");
    let missed = coverage.never_reached();
    assert!(histories < HISTORIES_DEFAULT || missed.is_empty(), "no history has reached these states: {missed:#?}");
}

/// Runs the histories of `seeds`. Returns what they have reached, or the first seed that fails.
fn search(seeds: std::ops::Range<u64>, threads: usize) -> Result<Coverage, u64> {
    let next = AtomicU64::new(seeds.start);
    let end = AtomicU64::new(seeds.end);
    let work = || {
        let mut coverage = Coverage::default();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end.load(Ordering::Relaxed) {
                return coverage;
            }
            let (setup, steps) = steps::draw(seed);
            match run(&setup, &steps, |_, _| {}) {
                Ok(reached) => coverage.add(&reached),
                Err(_) => _ = end.fetch_min(seed, Ordering::Relaxed),
            }
        }
    };
    let mut total = Coverage::default();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers.into_iter().for_each(|worker| total.add(&worker.join().unwrap()));
    });
    let end = end.into_inner();
    if end < seeds.end { Err(end) } else { Ok(total) }
}

/// Runs one history, and calls `observe` after each step. Returns what it has reached, or the message of the violation.
/// The product's own assertions count as invariants too.
fn run(setup: &Setup, steps: &[Step], mut observe: impl FnMut(Step, &World)) -> Result<Coverage, String> {
    let mut world = World::new(setup);
    let result = panic::catch_unwind(AssertUnwindSafe(|| {
        for &step in steps {
            world.take(step);
            observe(step, &world);
        }
        world.finish();
    }));
    match result {
        Err(payload) if !payload.is::<BeyondTheModel>() => {
            let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
            Err(text.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_default())
        }
        _ => Ok(world.total_coverage()),
    }
}

/// Shrinks a history that fails. Returns its remaining steps, each with the state after it, and the violation.
fn explain(setup: &Setup, mut steps: Vec<Step>) -> String {
    let hook = panic::take_hook();
    panic::set_hook(Box::new(|_| {}));
    let promise = |steps: &[Step]| Some(run(setup, steps, |_, _| {}).err()?.split(':').next()?.to_owned());
    let broken = promise(&steps);
    for size in [64, 16, 4, 1, 2, 1, 1] {
        for start in (0..steps.len()).step_by(size).rev() {
            let mut fewer = steps.clone();
            fewer.drain(start..steps.len().min(start + size));
            if promise(&fewer) == broken {
                steps = fewer;
            }
        }
    }
    let mut lines = vec![format!("{setup:?}")];
    let violation = run(setup, &steps, |step, world| lines.push(format!("{step:?}\n        {world}"))).unwrap_err();
    panic::set_hook(hook);
    lines.push(steps.get(lines.len() - 1).map_or("the faults end".to_owned(), |step| format!("{step:?}")));
    lines.push(violation);
    lines.join("\n")
}
