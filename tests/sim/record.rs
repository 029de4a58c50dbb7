//! Records a regression: looks for the fewest faults and workloads that still reach its marks, and writes its file.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::process::Command;

use highwater_testkit::shrink::smallest;

use crate::args::Args;
use crate::faults::{Fault, Schedule};
use crate::regression::Regression;
use crate::verdict::Verdict;
use crate::workloads::mix::Mix;

/// A smaller regression must reach the marks in all of these attempts. With only one, the search would end at a
/// schedule that reaches them by luck, and misses them after the next change of the product.
const CONFIRMING_ATTEMPTS: [u32; 2] = [1, 2];

/// Fails if no run reaches the marks, or if any run breaks a guarantee. A smaller run that breaks one has found another
/// bug, and does not keep the file from being written.
pub fn run(args: &Args, file: &Path) -> io::Result<Verdict> {
    let whole = describe(args)?;
    if args.plan {
        print!("{whole}");
        return Ok(Verdict::Passed);
    }
    let mut search =
        Search { args, smallest: whole.clone(), runs: 0, tried: BTreeSet::new(), is_shrunk: false, has_failed: false };
    let mut verdict = Verdict::Missed;
    while verdict == Verdict::Missed && search.runs < args.runs.min(whole.attempts) {
        verdict = search.attempt(&whole, search.runs + 1)?;
    }
    if verdict != Verdict::Passed {
        println!("{} is not recorded: none of {} run(s) has passed and reached the marks", file.display(), search.runs);
        return Ok(Verdict::Failed);
    }
    if !args.no_shrink {
        search.shrink();
    }
    let Search { smallest, runs, is_shrunk, has_failed, .. } = search;
    std::fs::write(file, smallest.to_string())
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", file.display())))?;
    println!(
        "{} is recorded with {} of {} faults and {} of {} workloads, after {runs} run(s){}",
        file.display(),
        smallest.schedule.0.len(),
        whole.schedule.0.len(),
        smallest.plan.swarm.mix.len(),
        whole.plan.swarm.mix.len(),
        if is_shrunk { "" } else { "; only one timing is known to reach the marks" }
    );
    Ok(Verdict::passed_if(!has_failed))
}

/// Returns the regression that the arguments describe, before it is shrunk.
fn describe(args: &Args) -> io::Result<Regression> {
    let mut regression = Regression::from_args(args, args.seed.unwrap_or(1))?;
    let only = args.only();
    let episodes = regression.schedule.chosen(only.as_ref()).map(|(_, episode)| episode.clone()).collect();
    regression.schedule = Schedule(episodes);
    regression.what = args.what.clone().unwrap_or(regression.what);
    regression.marks = args.marks.clone().unwrap_or(regression.marks);
    if regression.what.is_empty() || regression.marks.is_empty() {
        return Err(io::Error::other("--record needs --marks and --what"));
    }
    Ok(regression)
}

struct Search<'a> {
    args: &'a Args,
    /// The smallest regression that is known to reach the marks.
    smallest: Regression,
    runs: u32,
    /// The texts of all smaller regressions that were tried.
    tried: BTreeSet<String>,
    is_shrunk: bool,
    has_failed: bool,
}

impl Search<'_> {
    fn shrink(&mut self) {
        // Many marks need no optional workload, and without any all further runs are cheaper.
        if !self.smallest.plan.swarm.mix.is_empty() {
            self.try_workloads(Mix::new());
        }
        reduce(&self.smallest.schedule.0.clone(), |episodes| {
            self.try_smaller(Regression { schedule: Schedule(episodes), ..self.smallest.clone() })
        });
        let workloads = Vec::from_iter(self.smallest.plan.swarm.mix.iter().copied());
        reduce(&workloads, |workloads| self.try_workloads(Mix::from_iter(workloads)));
    }

    fn try_workloads(&mut self, mix: Mix) -> bool {
        let mut candidate = self.smallest.clone();
        candidate.plan.swarm.mix = mix;
        // Some workloads bring hosts with them. Actions choose among the hosts that exist, but scenarios name them.
        let hosts = |regression: &Regression| (regression.plan.swarm.clients(), regression.plan.swarm.controllers());
        let has_only_actions =
            candidate.schedule.0.iter().flatten().all(|(_, fault)| matches!(fault, Fault::Action(_)));
        (has_only_actions || hosts(&candidate) == hosts(&self.smallest)) && self.try_smaller(candidate)
    }

    /// Keeps `candidate` if it reaches the marks, and returns whether it does.
    fn try_smaller(&mut self, candidate: Regression) -> bool {
        let has_runs = self.runs + CONFIRMING_ATTEMPTS.len() as u32 <= self.args.runs;
        if !has_runs || !self.tried.insert(candidate.to_string()) {
            return false;
        }
        // A run that could not be started has not reached the marks.
        let reaches = |attempt| self.attempt(&candidate, attempt).is_ok_and(|verdict| verdict == Verdict::Passed);
        let is_enough = CONFIRMING_ATTEMPTS.into_iter().all(reaches);
        if is_enough {
            self.smallest = candidate;
            self.is_shrunk = true;
        }
        is_enough
    }

    /// Runs one attempt from a temporary file. That file stays if the run fails.
    fn attempt(&mut self, regression: &Regression, attempt: u32) -> io::Result<Verdict> {
        self.runs += 1;
        let file = std::env::temp_dir().join(format!("highwater-sim-{}-{}.toml", std::process::id(), self.runs));
        std::fs::write(&file, regression.to_string())?;
        let output = Command::new(std::env::current_exe()?)
            .arg("--replay")
            .arg(&file)
            .args(["--attempt", &attempt.to_string(), "--brief", "--no-shrink"])
            .args(self.args.mutation.flags())
            .output()?;
        let verdict = Verdict::of(output.status);
        if verdict == Verdict::Failed {
            self.has_failed = true;
            println!("FAILED: highwater-sim --replay {} --attempt {attempt}", file.display());
        } else {
            std::fs::remove_file(&file)?;
        }
        Ok(verdict)
    }
}

/// Calls `is_enough` with ever smaller parts of `items`, until it accepts none that is smaller.
fn reduce<T: Clone>(items: &[T], mut is_enough: impl FnMut(Vec<T>) -> bool) {
    smallest(&(0..items.len()).collect(), |part| is_enough(part.iter().map(|index| items[*index].clone()).collect()));
}
