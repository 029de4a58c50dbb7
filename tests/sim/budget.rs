//! Runs many seeds, each in a process of its own, and several at a time.

use parking_lot::Mutex;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use highwater_testkit::oracle::Suppressed;

use crate::args::Args;
use crate::one::simulated_of;
use crate::reach::Reach;

/// The arguments of one run, and why its seed is kept.
struct SeedRun {
    flags: Vec<String>,
    reason: Option<String>,
}

#[derive(Default)]
struct Totals {
    runs: u64,
    simulated: Duration,
    /// The arguments of the runs that failed.
    failed: Vec<String>,
    reach: Reach,
    suppressed: Suppressed,
}

/// Returns whether all seeds passed.
pub fn run(args: &Args) -> io::Result<bool> {
    let runs: Box<dyn Iterator<Item = SeedRun> + Send + '_> = match &args.regressions {
        Some(file) => Box::new(parse_regressions(file)?.into_iter()),
        None => {
            let first = args.seed.unwrap_or_else(|| if args.for_time.is_some() { seed_from_clock() } else { 1 });
            println!("seeds from {first} on");
            let seeds = first..first.saturating_add(args.seeds.unwrap_or(u64::MAX - first));
            Box::new(seeds.map(|seed| SeedRun { flags: args.to_repeat(seed, None), reason: None }))
        }
    };
    let began = Instant::now();
    let jobs = match args.jobs {
        Some(jobs) => jobs,
        None => std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
    };
    let runs = Mutex::new(runs);
    let totals = Mutex::new(Totals::default());
    std::thread::scope(|scope| -> io::Result<()> {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(|| run_seeds(args, began, &runs, &totals))).collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().unwrap_or_else(|_| Err(io::Error::other("a worker panicked"))))
    })?;
    let totals = totals.into_inner();
    totals.reach.print(args.reach);
    println!("total of {}", totals.suppressed);
    let took = began.elapsed().as_secs_f64();
    println!(
        "{} seeds, {} failed, in {took:.0} s: {:.1} seeds a minute, {:.1} simulated hours per hour",
        totals.runs,
        totals.failed.len(),
        totals.runs as f64 * 60.0 / took,
        totals.simulated.as_secs_f64() / took
    );
    for failed in &totals.failed {
        println!("FAILED: highwater-sim {failed}");
    }
    Ok(totals.failed.is_empty())
}

fn seed_from_clock() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |since| since.as_secs())
}

/// Takes runs from `runs` and executes them, until there are none left or the time is over.
fn run_seeds(
    args: &Args,
    began: Instant,
    runs: &Mutex<Box<dyn Iterator<Item = SeedRun> + Send + '_>>,
    totals: &Mutex<Totals>,
) -> io::Result<()> {
    let this = std::env::current_exe()?;
    loop {
        let has_failed = args.fail_fast && !totals.lock().failed.is_empty();
        if has_failed || args.for_time.is_some_and(|time| began.elapsed() >= time) {
            return Ok(());
        }
        let Some(run) = runs.lock().next() else { return Ok(()) };
        let mut command = Command::new(&this);
        command.args(&run.flags).args(["--brief", "--reach"]);
        if args.no_shrink {
            command.arg("--no-shrink");
        }
        command.args(["--shrink-for", &format!("{}s", args.shrink_for.as_secs())]);
        if let Some(filter) = &args.log {
            command.args(["--log", filter]);
        }
        let output = command.output()?;
        let printed = String::from_utf8_lossy(&output.stdout);
        let mut totals = totals.lock();
        let printed = totals.reach.take_from(&printed, &run.flags);
        totals.runs += 1;
        totals.simulated += simulated_of(&printed);
        totals.suppressed.merge(&Suppressed::find_in(&printed));
        // The lock is still held, so that the output of different runs is not mixed.
        print!("{printed}");
        if let Some(reason) = &run.reason {
            println!("  (kept for: {reason})");
        }
        if !output.status.success() {
            print!("{}", String::from_utf8_lossy(&output.stderr));
            totals.failed.push(run.flags.join(" "));
        }
    }
}

/// Parses a file of seeds. Each line has a seed, its arguments, and the reason after a #.
fn parse_regressions(file: &Path) -> io::Result<Vec<SeedRun>> {
    let text = std::fs::read_to_string(file)
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", file.display())))?;
    let lines = text.lines().map(|line| line.split_once('#').unwrap_or((line, "")));
    let runs = lines.filter(|(run, _)| !run.trim().is_empty()).map(|(run, reason)| SeedRun {
        flags: std::iter::once("--seed").chain(run.split_whitespace()).map(str::to_owned).collect(),
        reason: Some(reason.trim().to_owned()),
    });
    Ok(runs.collect())
}
