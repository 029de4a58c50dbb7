//! Tests the tests. The simulated cluster must catch each deliberate bug of `types::mutation` as a broken guarantee,
//! and must pass the same seeds without the bug. If a bug is not caught, then a fault, a workload or a checker is
//! missing.
//!
//! Run it with `cargo test -p highwater-tests --profile sim --features mutations --test mutations`.
//! `HIGHWATER_MUTATION=<name>` chooses a single bug.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::process::Command;
use std::time::{Duration, Instant};

use highwater_tests::summary::Summary;
use highwater_types::mutation::Mutation;

/// The number of runs at a time.
const JOBS: usize = 2;

/// The search for a seed that catches a bug ends after so many seeds. With a timeout, the result would depend on the
/// load of the machine.
const SEEDS_MAX: usize = 300;

/// The conditions under which a bug shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Setup {
    /// The size of the runs.
    size: &'static str,
    /// Kinds of faults to draw from.
    faults: &'static str,
    /// The workloads that run.
    workloads: &'static str,
    /// The length of the load, in simulated minutes.
    minutes: &'static str,
    /// The ending of a run with a mirror, which has its own workloads and length.
    mirror: Option<&'static str>,
    /// Seeds that have caught the bug before. They are tried first, and then all others from 1 on.
    seeds: &'static [u64],
}

const fn setup(faults: &'static str, workloads: &'static str) -> Setup {
    Setup { size: "large", faults, workloads, minutes: "0.5", mirror: None, seeds: ANY }
}

/// A setup that is just long enough for one scenario.
const fn scenario(faults: &'static str, workloads: &'static str, seeds: &'static [u64]) -> Setup {
    Setup { minutes: "0.1", seeds, ..setup(faults, workloads) }
}

/// Random small seeds. Only those draw a lasting fault, or faults that are aimed at moments.
const fn small(seeds: &'static [u64]) -> Setup {
    Setup { size: "small", minutes: "0.2", seeds, ..setup("all", "drawn-untiered") }
}

/// A setup with two clusters, and with only the faults of this ending.
const fn mirror(ending: &'static str) -> Setup {
    Setup { mirror: Some(ending), ..setup("none", "none") }
}

/// No seed is tried before the others.
const ANY: &[u64] = &[];

/// The workloads that most bugs of queues need.
const QUEUES: &str = "queue,ordered-queue";

/// Returns the faults and workloads without which a bug does not show, and seeds that are known to catch it.
const fn setup_of(mutation: Mutation) -> Setup {
    use Mutation as M;
    match mutation {
        M::EmptyMemberIdUnfenced => setup("members", "kafka-classic-pipeline"),
        M::OldDiskContinuesItsLog => Setup { seeds: &[11], ..setup("old-disk", "table") },
        // The other faults from the field. Random seeds must find them without any help.
        M::FollowerEpochsForConsumers
        | M::LaterBatchOvertakes
        | M::MovedLogDeletedUnconfirmed
        | M::MoveEndsBeforeFsync
        | M::CompactedRecordsDeleted
        | M::AbortOutlivesItsMarker
        | M::LastEndedOffsetWins
        | M::SilentControllersAreEmpty => setup("all", "drawn-untiered"),
        M::RemovedFilesUnnoticed => Setup { seeds: &[17], ..setup("all", "drawn-untiered") },
        M::RedundantMarkerSkipped => Setup { faults: "moments", workloads: "none", ..small(&[11]) },
        M::RetentionOnStaleMetadata => Setup { faults: "lasting", workloads: "none", ..small(&[11]) },
        M::IsolatedBrokerKeepsClients => small(&[54]),
        M::BrokerRemovedWithReplicas => scenario("cancelled", "none", ANY),
        M::DuplicateStoredAgain | M::DuplicateGetsNewOffset => setup("crash,network", "none"),
        M::MarkerForgotten => setup("crash", "transactions"),
        M::PartitionGivenTwice => setup("members", "none"),
        M::TruncateByHighWatermark => scenario("cascade", "none", &[15, 19, 3, 2, 4, 1]),
        M::AckBeforeSync => scenario("power-loss-during-fsync", "none", ANY),
        // An absent replica fetches the log again, so only readers miss the tombstone.
        M::TombstonesGoAtOnce => Setup { minutes: "0.3", ..setup("reconfiguration", "table") },
        M::AbortedNotListed => scenario("none", "held,leavers", &[1]),
        M::CrashedReplicaStaysEligible => scenario("snapshot-returns-first", "none", ANY),
        // Only a run beyond the fault model shows this bug, as a loss that is not reported.
        M::OldDiskIsNewest => Setup { seeds: &[42, 65], ..setup("old-disk,configs", "none") },
        M::ExpiryByOwnClock => setup("clock", "retention"),
        M::StaleDecisions => scenario("none", "permissions", ANY),
        M::AcknowledgedBeforeSave | M::DueTimesNotSaved => setup("crash,network,restart", QUEUES),
        M::FinishedBeforeDeadLetter => Setup { seeds: &[77], ..setup("crash,network,restart", QUEUES) },
        M::ShareLocksNotSaved => Setup { seeds: &[5], ..setup("moves,restart", QUEUES) },
        M::ShareStartNotStored => Setup { seeds: &[13], ..setup("moves,restart", QUEUES) },
        M::DisconnectReleasesOrdered => Setup { seeds: &[5], ..setup("members", "ordered-queue") },
        M::AbortedRecordsShared | M::RedeliveryNotCounted => scenario("none", QUEUES, ANY),
        M::TierUploadsUncommitted | M::RestoreKeepsLaterOffsets => setup("all", "drawn-tiered"),
        M::TierSizeCountedTwice => Setup { seeds: &[2], ..setup("all", "drawn-tiered") },
        // Too few random seeds show this bug for a search.
        M::TierEpochNotCompared => scenario("diverged-from-tier", "tiered,acks", ANY),
        M::MirrorWritesOwnMarker
        | M::MirrorPromotesBeforeDrained
        | M::MirrorAdmitsMembersEarly
        | M::MirrorOverwritesMovedGroup => mirror("cut-over"),
        M::MirrorSkipsDivergenceCheck => mirror("unclean-election"),
    }
}

/// Runs one seed, and returns its result with what the process has written to stderr, such as the place of a panic.
fn run(mutation: Option<Mutation>, setup: Setup, seed: u64) -> (Summary, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_highwater-sim"));
    command.args(flags(setup, seed)).arg("--json");
    command.env_remove("HIGHWATER_MUTATION");
    if let Some(mutation) = mutation {
        command.args(["--mutation", mutation.name()]);
    }
    let output = command.output().expect("highwater-sim starts");
    let summary = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| {
        let failure = format!("highwater-sim has ended with {}, and without a result: {error}", output.status);
        Summary { seed, failure: Some(failure), ..Summary::default() }
    });
    (summary, String::from_utf8_lossy(&output.stderr).into_owned())
}

fn flags(Setup { size, faults, workloads, minutes, mirror, .. }: Setup, seed: u64) -> Vec<String> {
    let load = match mirror {
        Some(ending) => vec!["--mirror", ending],
        None => vec!["--size", size, "--workloads", workloads, "--minutes", minutes],
    };
    ["--seed", &seed.to_string(), "--faults", faults].into_iter().chain(load).map(str::to_owned).collect()
}

/// Returns the guarantees that a run has broken, each with the anomalies that were found.
fn broken_guarantees(summary: &Summary) -> BTreeMap<String, BTreeSet<String>> {
    let mut broken: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for violation in &summary.violations {
        broken.entry(violation.guarantee.clone()).or_default().insert(violation.anomaly.clone());
    }
    broken
}

/// How a bug was caught.
struct Caught {
    mutation: Mutation,
    by: BTreeMap<String, BTreeSet<String>>,
    setup: Setup,
    seed: u64,
    runs: usize,
    took: Duration,
}

impl fmt::Display for Caught {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let by: Vec<String> = self
            .by
            .iter()
            .map(|(promise, by)| format!("{promise} {}", by.iter().cloned().collect::<Vec<_>>().join(", ")))
            .collect();
        let Self { mutation, setup, seed, runs, took, .. } = self;
        let name = mutation.name();
        let trap = mutation.trap();
        let what = mutation.what();
        let faults = setup.faults;
        let work = setup.workloads;
        let under = [("--faults", faults), ("--workloads", work), ("--mirror", setup.mirror.unwrap_or("none"))];
        let under = under.into_iter().filter(|(_, kinds)| *kinds != "none");
        let under: Vec<String> = under.map(|(flag, kinds)| format!("`{flag} {kinds}`")).collect();
        write!(
            f,
            "| `{name}` | {trap} | {what} | {} | {} | {seed} | {runs} | {:.1} s |",
            by.join("; "),
            under.join(" "),
            took.as_secs_f64()
        )
    }
}

fn run_until_caught(mutation: Mutation) -> Result<Caught, String> {
    let setup = setup_of(mutation);
    let began = Instant::now();
    let mut other_failures = Vec::new();
    let seeds = setup.seeds.iter().copied().chain((1..).filter(|seed| !setup.seeds.contains(seed)));
    for (runs, seed) in seeds.take(SEEDS_MAX).enumerate() {
        let (summary, _) = run(Some(mutation), setup, seed);
        let by = broken_guarantees(&summary);
        // Any other failure does not count. The run must break a guarantee that the bug is listed to break.
        if mutation.promises().split(' ').any(|promise| by.contains_key(promise)) {
            let caught = Caught { mutation, by, setup, seed, runs: runs + 1, took: began.elapsed() };
            println!("{caught}");
            return Ok(caught);
        }
        if let Some(failure) = summary.failure {
            other_failures.push(format!("seed {seed}: {by:?}: {}", failure.lines().next().unwrap_or_default()));
        }
    }
    let other_failures = other_failures.join("\n");
    Err(format!("{} ({}) was not caught by {SEEDS_MAX} seeds:\n{other_failures}", mutation.name(), mutation.what()))
}

/// The bugs that `HIGHWATER_MUTATION` names, or all of them.
fn chosen_mutations() -> Vec<Mutation> {
    let only = std::env::var("HIGHWATER_MUTATION").ok();
    let is_chosen = |one: &Mutation| only.as_ref().is_none_or(|only| only.split(',').any(|name| name == one.name()));
    Mutation::ALL.iter().copied().filter(is_chosen).collect()
}

/// Calls `work` for each item, with [`JOBS`] threads.
fn run_in_parallel<T: Send, R: Send>(items: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let items = Mutex::new(items.into_iter());
    let process_items = || {
        let next = || items.lock().next();
        std::iter::from_fn(next).map(&work).collect::<Vec<R>>()
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..JOBS).map(|_| scope.spawn(process_items)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a worker")).collect()
    })
}

#[test]
fn the_simulation_catches_every_deliberate_bug() {
    println!(
        "| bug | trap | what it does | caught by | under | seed | runs | took |\n|---|---|---|---|---|---|---|---|"
    );
    let (caught, missed): (Vec<_>, Vec<_>) =
        run_in_parallel(chosen_mutations(), run_until_caught).into_iter().partition(Result::is_ok);
    let missed: Vec<String> = missed.into_iter().filter_map(Result::err).collect();
    assert!(missed.is_empty(), "{} not caught:\n{}", missed.len(), missed.join("\n"));
    assert_seeds_pass_without_bugs(caught.iter().flatten());
}

/// Checks that the seeds that caught a bug pass without the bug. Otherwise it may not be the bug that was caught.
fn assert_seeds_pass_without_bugs<'a>(caught: impl Iterator<Item = &'a Caught>) {
    let runs: BTreeSet<(Setup, u64)> = caught.map(|one| (Setup { seeds: ANY, ..one.setup }, one.seed)).collect();
    let ends = run_in_parallel(runs.into_iter().collect(), |(setup, seed)| {
        let (summary, stderr) = run(None, setup, seed);
        summary.failure.map(|failure| format!("{}: {failure}\n{stderr}", flags(setup, seed).join(" ")))
    });
    let failed: Vec<String> = ends.into_iter().flatten().collect();
    assert!(failed.is_empty(), "{} runs fail without a bug: {}", failed.len(), failed.join("\n"));
}
