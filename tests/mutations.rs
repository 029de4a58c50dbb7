//! Tests the tests. The simulated cluster must catch each deliberate bug of `types::mutation` as a broken guarantee,
//! and must pass the same seeds without the bug. If a bug is not caught, then a fault, a workload or a checker is
//! missing.
//!
//! The tests of the metadata's rules must catch the bugs of moves too. One of these bugs needs a kind of topic that the
//! simulated cluster does not have. These tests run here once without a bug, and in a process of their own for each
//! bug.
//!
//! Run it with `cargo test -p highwater-tests --profile sim --features mutations --test mutations`.
//! `HIGHWATER_MUTATION=<name>` chooses a single bug.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use highwater_types::mutation::{Mutation, turn_on};

#[allow(dead_code, clippy::unwrap_used, reason = "the other tests of the metadata's rules use the rest")]
#[path = "../crates/metadata/tests/rules/cluster.rs"]
mod cluster;
#[allow(clippy::unwrap_used, reason = "the helpers of tests may unwrap, too")]
#[path = "../crates/metadata/tests/rules/reassign.rs"]
mod reassign;

/// The number of runs at a time.
const JOBS: usize = 2;

/// The environment variable that names the bug for [`a_rule_is_tested_with_a_bug`].
const BUG_OF_RULE: &str = "HIGHWATER_BUG_OF_RULE";

/// The search for a seed that catches a bug ends after so many seeds. With a timeout, the result would depend on the load
/// of the machine.
const SEEDS_MAX: usize = 300;

/// The conditions under which a bug shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Setup {
    /// Kinds of faults to draw from.
    faults: &'static str,
    /// The workloads that run.
    workloads: &'static str,
    /// The length of the load, in simulated minutes.
    minutes: &'static str,
    /// Seeds that have caught the bug before. They are tried first, and then all others from 1 on.
    seeds: &'static [u64],
}

const fn setup(faults: &'static str, workloads: &'static str) -> Setup {
    Setup { faults, workloads, minutes: "0.5", seeds: ANY }
}

/// A setup that is just long enough for one scenario.
const fn scenario(faults: &'static str, workloads: &'static str, seeds: &'static [u64]) -> Setup {
    Setup { faults, workloads, minutes: "0.1", seeds }
}

/// No seed is tried before the others.
const ANY: &[u64] = &[];

/// The workloads that most bugs of queues need.
const QUEUES: &str = "queue,ordered-queue";

/// Returns the faults and workloads without which a bug does not show, and seeds that are known to catch it. Returns
/// `None` for the bugs that only [`rule_of`] catches.
const fn setup_of(mutation: Mutation) -> Option<Setup> {
    use Mutation as M;
    Some(match mutation {
        M::EmptyReplicaIsCandidate => return None,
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
        | M::MissingDiskIsGone
        | M::SilentControllersAreEmpty => setup("all", "drawn-untiered"),
        M::EmptyDirectoryIsComplete => Setup { seeds: &[11], ..setup("all", "drawn-untiered") },
        M::RemovedFilesUnnoticed => Setup { seeds: &[17], ..setup("all", "drawn-untiered") },
        M::RestoreAsksOnlyNamedReplicas => Setup { seeds: &[56], ..setup("all", "drawn-untiered") },
        M::CancelledMoveKeepsLeader
        | M::CancelledMoveLosesCopies
        | M::MoveKeepsLeaderEpoch
        | M::DrainedBrokerLeads
        | M::BrokerRemovedWithReplicas => scenario("cancelled", "none", ANY),
        M::OldCopyGoesOn => scenario("returned", "table", ANY),
        M::OldReplicaGoesTooEarly | M::RemovedReplicaInIsr => setup("moves,crash", "none"),
        M::LastSegmentNotCopied => scenario("log-moves", "none", ANY),
        M::DirectoryNotSynced => setup("power", "none"),
        M::JournalAckedBeforeSync | M::JournalReusedEarly => setup("all", "drawn-untiered"),
        // The load lasts beyond the first regular checkpoint.
        M::RecoveryPointPassesFlushed => Setup { minutes: "1.2", ..scenario("power,configs,disk", "table", &[15]) },
        M::ReadAboveHighWatermark => setup("crash,network", "none"),
        M::DuplicateStoredAgain | M::DuplicateGetsNewOffset => setup("crash,network", "none"),
        M::FollowersLearnNoProducers => setup("crash", "none"),
        M::ForgetProducersOnRestart | M::MarkerForgotten => setup("crash", "transactions"),
        M::OldProducerTaken | M::OpenTransactionInherited => setup("members", "zombies"),
        M::ServeBeforeLoaded => setup("crash", "pipeline"),
        M::PartitionGivenTwice => setup("members", "none"),
        M::CompactionDropsNewest => setup("crash", "table"),
        M::ElectOutsideIsr | M::UncleanUnasked => scenario("left-behind", "none", ANY),
        M::JoinWithoutCatchingUp => scenario("rejoin", "none", ANY),
        M::ForgetMaximalIsr => scenario("rejoin", "none", &[14, 38, 59, 125, 3, 2]),
        M::IsrNotCompared | M::BrokerEpochNotChecked => scenario("stale", "none", ANY),
        M::CommitBelowMinIsr | M::MinIsrNotChecked => scenario("shrink", "none", ANY),
        M::TruncateByHighWatermark => scenario("cascade", "none", &[15, 19, 3, 2, 4, 1]),
        M::TrustIsr | M::SkipDivergenceCheck | M::ForgetProducersOnTruncation => scenario("cascade", "none", ANY),
        M::SuccessWhenDeposed => scenario("deposed", "hasty", &[4, 1, 2, 3, 5, 6]),
        M::RejectionWhenDeposed => scenario("deposed", "hasty", &[15, 18, 20, 24, 1, 4]),
        M::CoordinatorNotFenced => scenario("deposed", "transactions", ANY),
        M::AckBeforeSync | M::FailedSyncForgotten => scenario("power-loss-during-fsync", "none", ANY),
        M::EntriesNotSynced => scenario("controllers-restart", "none", ANY),
        M::IdFromName => scenario("absent,administration", "none", ANY),
        M::TombstonesGoAtOnce => scenario("absent", "table", ANY),
        M::CrcNotChecked => scenario("bit-rot", "none", ANY),
        M::CorruptionTruncatedSilently => scenario("corrupt-segments", "none", ANY),
        M::AbortedNotListed | M::StableOffByOne | M::CommitNotFenced => scenario("none", "held,leavers", &[1]),
        M::DedupWindowOfOne => setup("network", "hasty,trims"),
        M::RespondUncommitted => scenario("cascade", "pipeline,zombies", &[5, 7, 8, 11, 14, 1]),
        M::OffsetsCommittedAtOnce => setup("members", "pipeline"),
        M::ForgetProducersOnRetention => setup("crash,network", "retention"),
        M::VoteNotSynced => scenario("double-vote", "none", &[5]),
        M::OldDiskIsNewest => setup("old-disk", "none"),
        M::RestoreNotNoticed => setup("restore,crash", "none"),
        M::EmptyControllerVotes => scenario("wiped", "none", ANY),
        M::ExpiryByOwnClock => setup("clock", "retention"),
        M::LostDiskNeverReturns => setup("unmounted", "none"),
        M::DenyIgnored | M::StaleDecisions | M::NodeIdNotCompared => scenario("none", "permissions", ANY),
        M::EpochsNotTruncated => scenario("stale-epoch-cache", "acks", &[6, 10, 4, 8, 9, 12]),
        M::AcknowledgedBeforeSave | M::DueTimesNotSaved => setup("crash,network,restart", QUEUES),
        M::FinishedBeforeDeadLetter => Setup { seeds: &[18], ..setup("crash,network,restart", QUEUES) },
        M::ShareOwnerNotChecked => setup("network,hang,moves", QUEUES),
        M::ShareUpdateNumberReused => setup("crash,restart", QUEUES),
        M::ShareLocksNotSaved => Setup { seeds: &[5], ..setup("moves,restart", QUEUES) },
        M::ShareStartNotStored => Setup { seeds: &[13], ..setup("moves,restart", QUEUES) },
        M::DisconnectReleasesOrdered => Setup { seeds: &[5], ..setup("members", "ordered-queue") },
        M::ShareStateNotTruncated => Setup { minutes: "0.2", ..setup("power", "pruned-queue,fast-queue") },
        M::AbortedRecordsShared => scenario("none", QUEUES, ANY),
        M::TierDeletesBeforeCommit
        | M::TierUploadsUncommitted
        | M::TierForgetsEpochs
        | M::RestoreAdoptsProducers
        | M::RestoreKeepsLaterOffsets => setup("all", "drawn-tiered"),
        M::TierSizeCountedTwice => Setup { seeds: &[2], ..setup("all", "drawn-tiered") },
        M::TierTrustsRestoredMetadata => Setup { seeds: &[7], ..setup("all", "drawn-tiered") },
        M::TierForgetsProducers => Setup { seeds: &[12], ..setup("all", "drawn-tiered") },
        // Too few random seeds show this bug for a search.
        M::TierEpochNotCompared => scenario("diverged-from-tier", "tiered,acks", ANY),
    })
}

/// Returns the test of a rule that must fail with the bug. Returns `None` if only the simulation catches the bug.
fn rule_of(mutation: Mutation) -> Option<fn()> {
    use Mutation as M;
    let rule: fn() = match mutation {
        M::RemovedReplicaInIsr => reassign::the_old_replicas_stay_until_all_new_ones_are_in_sync,
        M::CancelledMoveKeepsLeader => reassign::a_new_replica_that_leads_gives_way_when_the_move_is_cancelled,
        M::CancelledMoveLosesCopies => {
            reassign::a_move_is_not_cancelled_while_too_few_of_the_old_replicas_have_the_committed_records
        }
        M::OldCopyGoesOn => reassign::a_replica_that_comes_back_is_a_newcomer_until_it_is_in_sync,
        M::MoveKeepsLeaderEpoch => reassign::a_replica_that_leaves_begins_a_new_leader_epoch_although_the_leader_stays,
        M::EmptyReplicaIsCandidate => {
            reassign::the_only_full_copy_leads_again_after_an_unclean_stop_and_not_the_new_replica
        }
        M::DrainedBrokerLeads => reassign::a_move_to_a_drained_broker_does_not_make_it_the_leader,
        _ => return None,
    };
    Some(rule)
}

/// How one run ended.
#[derive(Debug, Clone, PartialEq, Eq)]
enum End {
    Passed,
    /// The broken guarantees, each with the anomalies that were found.
    Broke(BTreeMap<String, BTreeSet<String>>),
    /// Something else went wrong.
    Other(String),
}

fn run(mutation: Option<Mutation>, setup: Setup, seed: u64) -> (End, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_highwater-sim"));
    command.args(flags(setup, seed)).arg("--no-shrink");
    command.env_remove("HIGHWATER_MUTATION");
    if let Some(mutation) = mutation {
        command.args(["--mutation", mutation.name()]);
    }
    let output = command.output().expect("highwater-sim starts");
    let text = text(&output);
    (parse_end(&output, &text), text)
}

fn flags(Setup { faults, workloads, minutes, .. }: Setup, seed: u64) -> [String; 10] {
    let seed = seed.to_string();
    ["--seed", &seed, "--size", "large", "--faults", faults, "--workloads", workloads, "--minutes", minutes]
        .map(str::to_owned)
}

fn text(output: &Output) -> String {
    [&output.stdout[..], &output.stderr[..]].map(String::from_utf8_lossy).concat()
}

/// Parses the oracle's report. It has a line for each broken guarantee. Below that is an indented line for each
/// violation: `Anomaly (at ...): ...`.
fn parse_end(output: &Output, text: &str) -> End {
    if output.status.success() {
        return End::Passed;
    }
    let mut broke: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut promise = None;
    for line in text.lines() {
        let inner = line.trim_start();
        let indent = line.len() - inner.len();
        let word = inner.split([' ', '(']).next().unwrap_or_default();
        match indent {
            1 if matches!(word, "P1" | "P2" | "P3" | "P4" | "P5" | "P6" | "P7") => promise = Some(word),
            1 if matches!(word, "Q1" | "Q2" | "Q3" | "Q4" | "Q5" | "Q6" | "Q7") => promise = Some(word),
            1 if word == "liveness" => promise = Some("L"),
            1 if word == "metadata" => promise = Some("M"),
            2 if inner.contains(" (at ") => {
                if let Some(promise) = promise {
                    broke.entry(promise.to_owned()).or_default().insert(word.to_owned());
                }
            }
            _ => promise = None,
        }
    }
    // A workload has panicked because of an error that a retry can't help.
    if text.contains("panicked at crates/testkit/src/workloads") {
        broke.entry("L".to_owned()).or_default().insert("WorkloadGaveUp".to_owned());
    }
    // Assertions of openraft, which debug builds have. A leader contradicts what this controller has committed or
    // written, so the controller can't go on.
    let checks = ["Some(log_id) <= self.committed()", "Some(entries[0].get_log_id()) > self.state.log_ids.last()"];
    if checks.iter().any(|check| text.contains(&format!("assertion failed: {check}"))) {
        broke.entry("L".to_owned()).or_default().insert("ControllerGaveUp".to_owned());
    }
    if broke.is_empty() {
        End::Other(text.lines().rev().take(30).collect::<Vec<_>>().into_iter().rev().collect::<Vec<_>>().join("\n"))
    } else {
        End::Broke(broke)
    }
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
        let under = [("--faults", faults), ("--workloads", work)].into_iter().filter(|(_, kinds)| *kinds != "none");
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

fn run_until_caught((mutation, setup): (Mutation, Setup)) -> Result<Caught, String> {
    let began = Instant::now();
    let mut ends = Vec::new();
    let seeds = setup.seeds.iter().copied().chain((1..).filter(|seed| !setup.seeds.contains(seed)));
    for (runs, seed) in seeds.take(SEEDS_MAX).enumerate() {
        let (end, _) = run(Some(mutation), setup, seed);
        match end {
            // It is not enough that anything fails. The run must break a guarantee that the bug is listed to break.
            End::Broke(by) if by.keys().any(|promise| mutation.promises().split(' ').any(|one| one == promise)) => {
                let caught = Caught { mutation, by, setup, seed, runs: runs + 1, took: began.elapsed() };
                println!("{caught}");
                return Ok(caught);
            }
            End::Passed => {}
            end => ends.push(format!("seed {seed}: {end:?}")),
        }
    }
    Err(format!("{} ({}) was not caught by {SEEDS_MAX} seeds:\n{}", mutation.name(), mutation.what(), ends.join("\n")))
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
    let with_setup = |one: Mutation| Some((one, setup_of(one)?));
    let simulated = chosen_mutations().into_iter().filter_map(with_setup).collect();
    println!(
        "| bug | trap | what it does | caught by | under | seed | runs | took |\n|---|---|---|---|---|---|---|---|"
    );
    let (caught, missed): (Vec<_>, Vec<_>) =
        run_in_parallel(simulated, run_until_caught).into_iter().partition(Result::is_ok);
    let missed: Vec<String> = missed.into_iter().filter_map(Result::err).collect();
    assert!(missed.is_empty(), "{} not caught:\n{}", missed.len(), missed.join("\n"));
    assert_seeds_pass_without_bugs(caught.iter().flatten());
}

/// Checks that the seeds that caught a bug pass without the bug. Otherwise it may not be the bug that was caught.
fn assert_seeds_pass_without_bugs<'a>(caught: impl Iterator<Item = &'a Caught>) {
    let runs: BTreeSet<(Setup, u64)> = caught.map(|one| (Setup { seeds: ANY, ..one.setup }, one.seed)).collect();
    let ends = run_in_parallel(runs.into_iter().collect(), |(setup, seed)| {
        let (end, text) = run(None, setup, seed);
        (end != End::Passed).then(|| format!("{}:\n{text}", flags(setup, seed).join(" ")))
    });
    let failed: Vec<String> = ends.into_iter().flatten().collect();
    assert!(failed.is_empty(), "{} runs fail without a bug: {}", failed.len(), failed.join("\n"));
}

#[test]
fn the_rules_of_the_metadata_catch_the_bugs_of_moves() {
    let mut missed = Vec::new();
    for mutation in chosen_mutations().into_iter().filter(|one| rule_of(*one).is_some() || setup_of(*one).is_none()) {
        let mut command = Command::new(std::env::current_exe().expect("this program has a path"));
        command.args(["--ignored", "--exact", "a_rule_is_tested_with_a_bug"]).env(BUG_OF_RULE, mutation.name());
        let output = command.output().expect("this program starts again");
        let text = text(&output);
        // It is not enough that anything fails. The failed assertion must be one of the rule's test.
        let failure = text.lines().find(|line| line.contains("panicked at") && line.contains("metadata/tests/rules/"));
        match failure {
            Some(failure) if !output.status.success() => println!("{}: {failure}", mutation.name()),
            _ => missed.push(format!("{} ({}) was not caught:\n{text}", mutation.name(), mutation.what())),
        }
    }
    assert!(missed.is_empty(), "{} not caught:\n{}", missed.len(), missed.join("\n"));
}

#[test]
#[ignore = "the test above runs it, in a process for each bug"]
fn a_rule_is_tested_with_a_bug() {
    let name = std::env::var(BUG_OF_RULE).expect("the variable names a bug");
    let mutation = Mutation::ALL.iter().copied().find(|one| one.name() == name).expect("a bug has this name");
    let rule = rule_of(mutation).expect("a rule catches this bug");
    turn_on(mutation);
    rule();
}
