//! Runs seeds of the simulated cluster, each in a process of its own. `sim/` is the program that runs them.
//!
//! `HIGHWATER_SIM_SEED=n cargo test -p highwater-tests --test simulation` runs one seed.

use std::process::{Command, Output};

use serde_json::{Value, json};
use tempfile::TempDir;

fn simulate(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_highwater-sim")).args(args).output().expect("highwater-sim starts")
}

fn assert_passed(output: &Output) {
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    println!("{out}");
    assert!(output.status.success(), "{err}");
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn p1_to_p7_the_guarantees_hold_under_random_faults() {
    match std::env::var("HIGHWATER_SIM_SEED") {
        Ok(seed) => assert_passed(&simulate(&["--seed", &seed])),
        Err(_) => assert_passed(&simulate(&["--seed", "19"])),
    }
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn clients_leave_a_broker_that_stays_isolated() {
    assert_passed(&simulate(&["--seed", "1", "--lasting", "isolated", "--workloads", "none"]));
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn a_restored_snapshot_that_returns_first_costs_no_record() {
    let run = ["--seed", "1", "--size", "small", "--workloads", "table", "--minutes", "0.1"];
    let output = simulate(&[&run[..], &["--faults", "snapshot-returns-first"]].concat());
    assert_passed(&output);
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("checks suppressed by excuses: none"));
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn the_guarantees_hold_while_replicas_move_and_brokers_die() {
    assert_passed(&simulate(&["--seed", "1", "--faults", "moves,crash,network", "--minutes", "0.2"]));
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn the_guarantees_hold_while_logs_move_between_data_dirs_and_brokers_die() {
    assert_passed(&simulate(&["--seed", "1", "--faults", "log-moves", "--minutes", "0.2"]));
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn the_guarantees_hold_while_brokers_are_added_drained_and_removed() {
    let run = ["--seed", "1", "--workloads", "none", "--minutes", "0.3"];
    assert_passed(&simulate(&[&run[..], &["--faults", "scaling,crash,network"]].concat()));
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn q1_to_q7_the_guarantees_of_queues_hold_while_leaders_change_and_workers_die() {
    let run = ["--seed", "5", "--workloads", "queue,ordered-queue", "--minutes", "0.2"];
    assert_passed(&simulate(&[&run[..], &["--faults", "crash,network,moves,members"]].concat()));
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn the_guarantees_of_queues_hold_while_their_topics_lose_records() {
    let run = ["--seed", "1", "--workloads", "pruned-queue,fast-queue", "--minutes", "0.2"];
    assert_passed(&simulate(&[&run[..], &["--faults", "power"]].concat()));
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn tiered_topics_keep_their_records_while_the_bucket_is_away_and_are_restored() {
    let run =
        ["--seed", "1", "--size", "large", "--workloads", "tiered,held,trims,retention,table", "--minutes", "0.1"];
    assert_passed(&simulate(&[&run[..], &["--faults", "bucket-outage"]].concat()));
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn a_replica_that_starts_at_the_end_of_the_tier_recognizes_retries() {
    let run = ["--seed", "1", "--size", "large", "--workloads", "tiered", "--minutes", "0.1"];
    assert_passed(&simulate(&[&run[..], &["--faults", "retry-at-tier-end"]].concat()));
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn the_winner_of_an_unclean_election_continues_the_tier() {
    let run = ["--seed", "1", "--size", "large", "--workloads", "tiered,acks", "--minutes", "0.1"];
    assert_passed(&simulate(&[&run[..], &["--faults", "diverged-from-tier"]].concat()));
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn one_machine_s_wrong_clock_expires_nothing_and_retention_counts_from_arrival() {
    assert_passed(&simulate(&["--clocks", "--seed", "1", "--seeds", "2"]));
}

/// These seeds have late commands and late ACLs, each also on the machine of the active controller.
#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn a_broker_that_was_left_behind_runs_no_late_command_and_serves_no_revoked_reader() {
    assert_passed(&simulate(&["--stale-broker", "--seed", "1", "--seeds", "4"]));
}

/// These seeds end with a cut-over, a fail-over, an unclean election and a recreated topic.
#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn m1_to_m4_a_mirror_keeps_its_guarantees_under_faults_on_both_clusters() {
    assert_passed(&simulate(&["--mirror", "--seed", "13", "--seeds", "5"]));
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn with_json_the_result_is_the_only_output() {
    let run = ["--seed", "1", "--minutes", "0.1", "--faults", "none", "--workloads", "none"];
    let output = simulate(&[&run[..], &["--seeds", "1", "--json"]].concat());
    assert_passed(&output);
    let mut printed: Value = serde_json::from_slice(&output.stdout).expect("one JSON object");
    assert!(printed["marks"].take().is_array());
    let arguments = run.join(" ");
    assert_eq!(
        printed,
        json!({ "seed": 1, "arguments": arguments, "size": "small", "failure": null, "violations": [], "marks": null })
    );
}

/// A failure can only be studied if its seed gives the same history again.
#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
#[cfg_attr(
    all(tokio_unstable, not(target_os = "linux")),
    ignore = "sim/real_clock.rs hides the real clock only on Linux"
)]
fn the_same_seed_gives_the_same_history_with_every_kind_of_fault() {
    let dir = TempDir::new().expect("a temporary directory");
    // Seed 11 is tiered, and seed 3 has queues.
    let seeds = std::env::var("HIGHWATER_SIM_SEED").map_or_else(|_| vec!["11".to_owned(), "3".to_owned()], |s| vec![s]);
    for seed in seeds {
        let twice = ["first", "second"].map(|name| {
            let file = dir.path().join(name);
            std::thread::spawn({
                let seed = seed.clone();
                let file = file.clone();
                move || {
                    let path = file.to_str().expect("a path in UTF-8");
                    let output = simulate(&["--seed", &seed, "--size", "large", "--minutes", "0.1", "--history", path]);
                    assert_passed(&output);
                    (output.stdout, std::fs::read_to_string(file).expect("the history"))
                }
            })
        });
        let [(told, first), (told_again, second)] = twice.map(|run| run.join().expect("a run that held"));
        let differs = first.lines().zip(second.lines()).position(|(a, b)| a != b);
        assert_eq!(differs, None, "seed {seed}: the runs part at this line of their histories");
        assert_eq!(first.len(), second.len());
        // The last line says how long the run took, so it differs.
        let event_log = |told: &[u8]| {
            let told = String::from_utf8_lossy(told);
            told.lines().filter(|line| !line.contains("simulated in")).map(str::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(event_log(&told), event_log(&told_again), "seed {seed}: the stories differ");
    }
}
