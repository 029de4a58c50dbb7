//! Looks for the fewest faults with which a seed still fails in the same way.

use std::collections::BTreeSet;
use std::io;
use std::process::Command;
use std::time::Instant;

use highwater_testkit::shrink::smallest;

use crate::args::Args;
use crate::run::RunConfig;
use crate::verdict::Verdict;

/// A failed run prints a line that begins with this, and goes on with its symptom: the gravest anomaly, or the first
/// words of a panic.
pub const SYMPTOM: &str = "symptom: ";

/// Runs the seed again and again with fewer of its faults, until each of those that are left is needed for `symptom`.
/// Prints the timeline of the smallest run. Returns false, and prints no timeline, if all faults are needed.
pub fn print_smallest_run(task: &RunConfig, args: &Args, symptom: &str) -> io::Result<bool> {
    let all: BTreeSet<usize> = task.schedule.chosen(task.only.as_ref()).map(|(number, _)| number).collect();
    let this = std::env::current_exe()?;
    let expected = format!("{SYMPTOM}{symptom}");
    let began = Instant::now();
    let mut runs = 0;
    let mut smallest_output = None;
    let fewest = smallest(&all, |part| {
        if began.elapsed() > args.shrink_for {
            return false;
        }
        runs += 1;
        // A run that could not be started has not failed.
        let Ok(run) =
            Command::new(&this).args(args.to_repeat(task.plan.swarm.seed, Some(part))).arg("--no-shrink").output()
        else {
            return false;
        };
        let printed = String::from_utf8_lossy(&run.stdout).into_owned();
        let fails_alike = Verdict::of(run.status) == Verdict::Failed && printed.lines().any(|line| line == expected);
        if fails_alike {
            smallest_output = Some(printed);
        }
        fails_alike
    });
    let is_cut = if began.elapsed() > args.shrink_for { ", then the time was over" } else { "" };
    println!("of its {} faults, {} are enough for this symptom ({runs} runs{is_cut}):", all.len(), fewest.len());
    Ok(smallest_output.inspect(|printed| print!("{printed}")).is_some())
}
