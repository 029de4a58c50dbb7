//! Checks the files of `sim/regressions`, and how `highwater-sim` records and replays them. `just regressions` runs
//! them.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use highwater_tests::summary::Summary;
use tempfile::TempDir;

/// The scenarios and `scaling`, whose schedules have single faults besides actions.
const SCHEDULED_KINDS: &str = "scaling left-behind rejoin stale shrink cascade stale-epoch-cache deposed absent \
    bit-rot power-loss-during-fsync controllers-restart double-vote corrupt-segments wiped cancelled returned \
    bucket-outage deposed-uploader retry-at-tier-end diverged-from-tier snapshot-returns-first corrupt-returns-first";

/// A regression in the first form of the file, without the fields that have a default. Never add a field to it.
const MINIMAL: &str = r#"
what = "nothing"
marks = ["UncleanElectionWaits"]
attempts = 2
load = 1

[swarm]
internal_partitions = 1
"#;

fn simulate(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_highwater-sim")).args(args).output().expect("highwater-sim starts")
}

/// Returns the output of a command that must end with this exit code.
fn output_of(args: &[&str], code: i32) -> String {
    let output = simulate(args);
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{args:?}: {printed}");
    printed
}

fn path_text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

fn write(directory: &TempDir, text: &str) -> PathBuf {
    let file = directory.path().join("regression.toml");
    std::fs::write(&file, text).expect("a temporary file");
    file
}

/// Returns the text that `highwater-sim` writes for the regression in `file`.
fn rewritten(file: &Path) -> String {
    output_of(&["--replay", path_text(file), "--record", "unused", "--plan"], 0)
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn each_regression_is_readable_and_is_written_back_without_a_loss() {
    let directory = TempDir::new().expect("a temporary directory");
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("sim/regressions");
    for entry in std::fs::read_dir(stored).expect("the directory of regressions") {
        let file = entry.expect("an entry").path();
        let text = rewritten(&file);
        // The new text may have more lines, for the fields that are newer than the file.
        let mut written = text.lines();
        let original = std::fs::read_to_string(&file).expect("text");
        for line in original.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            assert!(written.any(|written| written == line), "{} loses or changes this line: {line}", file.display());
        }
        assert_eq!(rewritten(&write(&directory, &text)), text, "{}", file.display());
    }
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn a_recorded_file_has_all_that_its_seed_has_drawn() {
    let directory = TempDir::new().expect("a temporary directory");
    for (seed, faults) in ["all"; 10].into_iter().chain(SCHEDULED_KINDS.split_whitespace()).enumerate() {
        let drawn = ["--seed", &seed.to_string(), "--faults", faults, "--plan"];
        let record = ["--record", "unused", "--marks", "LogPossiblyTruncated", "--what", "a \"bug\""];
        let text = output_of(&[&drawn[..], &record].concat(), 0);
        let file = write(&directory, &text);
        assert_eq!(output_of(&["--replay", path_text(&file), "--plan"], 0), output_of(&drawn, 0));
        assert_eq!(rewritten(&file), text);
    }
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn a_file_with_an_unknown_name_or_without_a_mark_is_rejected() {
    let directory = TempDir::new().expect("a temporary directory");
    for (valid, invalid, error) in [
        ("UncleanElectionWaits", "Renamed", "there is no mark Renamed"),
        ("\"UncleanElectionWaits\"", "", "at least one mark"),
        ("internal_partitions", "misspelled", "unknown field `misspelled`"),
    ] {
        write(&directory, &MINIMAL.replace(valid, invalid));
        let printed = output_of(&["--regressions", path_text(directory.path())], 2);
        assert!(printed.contains("regression.toml") && printed.contains(error), "{printed}");
    }
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn a_regression_fails_if_no_attempt_reaches_its_marks() {
    let directory = TempDir::new().expect("a temporary directory");
    write(&directory, MINIMAL);
    let printed = output_of(&["--regressions", path_text(directory.path()), "--json"], 1);
    let summary: Summary = serde_json::from_str(&printed).expect("one JSON object");
    assert_eq!(summary.failure.as_deref(), Some("the run has not reached UncleanElectionWaits"));
    assert!(summary.arguments.ends_with("--attempt 2"), "{}", summary.arguments);
    output_of(&["--regressions", path_text(directory.path()), "--ignore-marks"], 0);
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
fn recording_keeps_only_the_fault_that_reaches_the_mark() {
    let directory = TempDir::new().expect("a temporary directory");
    let episodes = r#"
        [[episodes]]
        faults = [
            { at = 0.5, fault = { crash = { host = "broker-1", power_loss = false } } },
            { at = 0.5, fault = { crash = { host = "broker-2", power_loss = false } } },
            { at = 0.5, fault = { crash = { host = "broker-3", power_loss = false } } },
            { at = 0.7, fault = { restart = { host = "broker-1" } } },
            { at = 0.7, fault = { restart = { host = "broker-2" } } },
            { at = 0.7, fault = { restart = { host = "broker-3" } } },
        ]
        [[episodes]]
        faults = [{ at = 0.8, fault = { reset = { host = "broker-2" } } }]
    "#;
    let file = write(&directory, &format!("{MINIMAL}{episodes}"));
    let file = path_text(&file);
    let printed = output_of(&["--replay", file, "--record", file, "--runs", "4"], 0);
    assert!(printed.contains("with 1 of 2 faults"), "{printed}");
    let printed = output_of(&["--replay", file], 0);
    assert!(printed.contains("is killed") && !printed.contains("connections reset"), "{printed}");
    assert!(printed.contains("has reached its marks in attempt 1 of 2"), "{printed}");
}
