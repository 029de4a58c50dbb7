//! Runs many seeds or regressions, each in a process of its own, and several at a time.

use parking_lot::Mutex;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use highwater_testkit::oracle::Suppressed;
use highwater_tests::summary::Summary;

use crate::args::Args;
use crate::one::simulated_of;
use crate::reach::{Example, Reach};
use crate::regression::Regression;

/// A run of the simulation, with its arguments.
struct SeedRun {
    seed: u64,
    flags: Vec<String>,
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
        Some(directory) => Box::new(find_regressions(args, directory)?.into_iter()),
        None => {
            let first = args.seed.unwrap_or_else(|| if args.for_time.is_some() { seed_from_clock() } else { 1 });
            if !args.json {
                println!("seeds from {first} on");
            }
            let seeds = first..first.saturating_add(args.seeds.unwrap_or(u64::MAX - first));
            Box::new(seeds.map(|seed| SeedRun { seed, flags: args.to_repeat(seed, None) }))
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
    if !args.json {
        print_totals(args, &totals, began.elapsed());
    }
    Ok(totals.failed.is_empty())
}

fn print_totals(args: &Args, totals: &Totals, took: Duration) {
    totals.reach.print(args.reach);
    println!("total of {}", totals.suppressed);
    let took = took.as_secs_f64();
    let runs = if args.regressions.is_some() { "regressions" } else { "seeds" };
    println!(
        "{} {runs}, {} failed, in {took:.0} s: {:.1} {runs} a minute, {:.1} simulated hours per hour",
        totals.runs,
        totals.failed.len(),
        totals.runs as f64 * 60.0 / took,
        totals.simulated.as_secs_f64() / took
    );
    for failed in &totals.failed {
        println!("FAILED: highwater-sim {failed}");
    }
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
        command.args(&run.flags).args(["--brief", if args.json { "--json" } else { "--reach" }]);
        if args.no_shrink {
            command.arg("--no-shrink");
        }
        command.args(["--shrink-for", &format!("{}s", args.shrink_for.as_secs())]);
        if let Some(filter) = &args.log {
            command.args(["--log", filter]);
        }
        let started = Instant::now();
        let output = command.output()?;
        let ran =
            Example { has_failed: !output.status.success(), took: started.elapsed(), arguments: run.flags.join(" ") };
        let printed = String::from_utf8_lossy(&output.stdout);
        let mut totals = totals.lock();
        let printed = totals.reach.take_from(&printed, &ran);
        totals.runs += 1;
        totals.simulated += simulated_of(&printed);
        totals.suppressed.merge(&Suppressed::find_in(&printed));
        // The lock is still held, so that the output of different runs is not mixed.
        print!("{printed}");
        if args.json && printed.is_empty() {
            let failure = Some(format!("the process has ended without a result: {}", output.status));
            let summary = Summary { seed: run.seed, arguments: ran.arguments.clone(), failure, ..Summary::default() };
            println!("{}", serde_json::to_string(&summary)?);
        }
        if ran.has_failed {
            let stderr = String::from_utf8_lossy(&output.stderr);
            if args.json {
                eprint!("{stderr}")
            } else {
                print!("{stderr}")
            }
            totals.failed.push(ran.arguments);
        }
    }
}

/// Returns a run for each file in the directory, in the order of their names. Fails if one is not a regression.
fn find_regressions(args: &Args, directory: &Path) -> io::Result<Vec<SeedRun>> {
    let in_directory = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", directory.display()));
    let entries = std::fs::read_dir(directory).map_err(in_directory)?;
    let mut files = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    if files.is_empty() {
        return Err(in_directory(io::Error::other("it has no regressions")));
    }
    files.sort();
    let runs = files.iter().map(|file| {
        let mut flags = [vec!["--replay".to_owned(), file.display().to_string()], args.mutation.flags()].concat();
        flags.extend(args.ignore_marks.then(|| "--ignore-marks".to_owned()));
        Ok(SeedRun { seed: Regression::read(file)?.plan.swarm.seed, flags })
    });
    runs.collect()
}
