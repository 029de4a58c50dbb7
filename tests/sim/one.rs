//! Runs one seed or one attempt of a regression in this process, and prints its event log. After a failure, looks for
//! the fewest faults that make the run fail.

use std::any::Any;
use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use highwater_testkit::oracle::{Report, Violation};
use highwater_tests::summary::Summary;
use highwater_types::reach::{self, Mark};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::args::Args;
use crate::regression::Regression;
use crate::run::{Outcome, Progress, RunConfig, report_of, run as simulate};
use crate::shrink::{SYMPTOM, print_smallest_run};
use crate::timeline;
use crate::verdict::Verdict;

/// A run hangs if its simulated time is stalled for this long.
const HUNG_AFTER: Duration = Duration::from_secs(90);
/// How many words of a failure's text make its symptom, if the oracle has found no violation.
const SYMPTOM_WORDS: usize = 6;

pub fn run(args: &Args) -> io::Result<Verdict> {
    let regression = Regression::from_args(args, args.seed.unwrap_or(1))?;
    let task = regression.to_run(args.attempt.unwrap_or(1), args.only());
    let seed = task.plan.swarm.seed;
    let began = Instant::now();
    let progress = Progress::default();
    let config = task.clone();
    let result = run_watched(seed, args.log.clone(), &progress, move |progress| simulate(&config, progress))?;
    let simulated = simulated_text(progress.simulated(), began.elapsed());
    let faults = task.schedule.chosen(task.only.as_ref()).count();
    // A run without an acknowledged record proves nothing. Neither does a scenario that lacks a step. A regression has
    // its marks to show that it has reached its target.
    let result = result.and_then(|outcome| {
        if outcome.report.acknowledged == 0 && !progress.is_beyond_model() {
            return Err("nothing was acknowledged".to_owned());
        }
        if args.replay.is_none() {
            check_scenarios_are_complete(&task, &outcome)?;
        }
        Ok(outcome)
    });
    if let (Ok(outcome), Some(file)) = (&result, &args.history) {
        std::fs::write(file, &outcome.history)?;
    }
    let missed = missed_marks(&regression.marks);
    let verdict = if result.is_ok() && missed.is_some() { Verdict::Missed } else { Verdict::passed_if(result.is_ok()) };
    let arguments = args.to_repeat(seed, task.only.as_ref()).join(" ");
    if args.json {
        let summary = summarize(&task, arguments, result.err().or(missed), &progress);
        println!("{}", serde_json::to_string(&summary)?);
        return Ok(verdict);
    }
    let why = match result {
        Ok(outcome) => {
            if !args.brief {
                progress.event_log.print();
            }
            println!("{}", outcome.report.suppressed);
            println!("seed {seed} passed: {}; {faults} faults; {simulated}", outcome.report);
            missed.iter().for_each(|missed| println!("{missed}"));
            return Ok(verdict);
        }
        Err(why) => why,
    };
    let Report { violations, suppressed, .. } = report_of(&progress);
    println!("{suppressed}");
    let symptom = symptom(&violations, &why);
    for (at, line) in timeline::lines(&progress.history.events(), &violations) {
        progress.event_log.add_at(at, line);
    }
    println!("seed {seed} FAILED with {faults} faults; {simulated}: {why}");
    println!("{SYMPTOM}{symptom}");
    println!("run it again with: highwater-sim {arguments}");
    if args.no_shrink || !print_smallest_run(&task, args, &symptom)? {
        progress.event_log.print();
        if args.replay.is_none() {
            print_how_to_record(&arguments, task.only.is_some());
        }
    }
    Ok(verdict)
}

/// Fails if a step of a scenario that `--faults` names was left out.
fn check_scenarios_are_complete(task: &RunConfig, outcome: &Outcome) -> Result<(), String> {
    let scenarios = task.plan.named_scenarios();
    match outcome.left_out.iter().find(|(number, ..)| scenarios.contains(&task.schedule.0[*number])) {
        None => Ok(()),
        Some((number, fault, why)) => Err(format!(
            "the scenario is incomplete, so it has not tested its rule: step \"{fault}\" of episode {number} was left \
             out, because {why}. Change the scenario in tests/sim/faults/directed, or the workloads and other faults"
        )),
    }
}

/// Says which of `marks` this process has not reached, if there are any.
fn missed_marks(marks: &[Mark]) -> Option<String> {
    let is_missed = |mark: &&Mark| !reach::is_reached(**mark);
    let names: Vec<&str> = marks.iter().filter(is_missed).map(|mark| mark.name()).collect();
    (!names.is_empty()).then(|| format!("the run has not reached {}", names.join(", ")))
}

/// `is_shrunk`: the faults are those that the failure needs. Fewer might reach the mark, and not show the bug.
fn print_how_to_record(arguments: &str, is_shrunk: bool) {
    let keep = if is_shrunk { " --no-shrink" } else { "" };
    println!("after the repair, mark its branch (crates/types/src/reach.rs), and record this run as a regression:");
    println!(
        "  highwater-sim {arguments}{keep} --record tests/sim/regressions/NAME.toml --marks MARK --what 'what was \
         wrong'"
    );
}

fn summarize(task: &RunConfig, arguments: String, failure: Option<String>, progress: &Progress) -> Summary {
    let mut violations = if failure.is_some() { report_of(progress).violations } else { Vec::new() };
    violations.extend(progress.not_recovered());
    violations.sort();
    Summary {
        seed: task.plan.swarm.seed,
        arguments,
        size: task.plan.swarm.size.to_string(),
        failure,
        violations: violations.into_iter().map(Into::into).collect(),
        marks: reach::reached().map(|mark| mark.name().to_owned()).collect(),
    }
}

/// Says in what way a run has failed, without the numbers that differ between two runs with the same cause.
fn symptom(violations: &[Violation], why: &str) -> String {
    match violations.first() {
        Some(gravest) => format!("{:?}", gravest.anomaly),
        None => {
            let words = why.split_whitespace().filter(|word| !word.contains(|sign: char| sign.is_ascii_digit()));
            words.take(SYMPTOM_WORDS).collect::<Vec<_>>().join(" ")
        }
    }
}

/// Runs the seed on a thread of its own. Returns an error text if the run panics or hangs.
pub fn run_watched<T: Send + 'static>(
    seed: u64,
    log: Option<String>,
    progress: &Progress,
    simulation: impl FnOnce(&Progress) -> T + Send + 'static,
) -> io::Result<Result<T, String>> {
    let (done, is_done) = mpsc::channel();
    // The futures of a whole cluster are deeply nested, and are polled on one stack.
    let thread = std::thread::Builder::new().name(format!("seed-{seed}")).stack_size(16 << 20);
    let shared = progress.clone();
    let running = thread.spawn(move || {
        crate::real_clock::freeze();
        let outcome = match log {
            Some(filter) => tracing::subscriber::with_default(subscriber(&filter), || simulation(&shared)),
            None => simulation(&shared),
        };
        // The receiver is gone if the run was given up as hanging.
        let _ = done.send(outcome);
    })?;
    let mut last = (progress.simulated(), Instant::now());
    loop {
        match is_done.recv_timeout(Duration::from_secs(1)) {
            Ok(outcome) => return Ok(Ok(outcome)),
            Err(RecvTimeoutError::Disconnected) => {
                let panic = running.join().err().map_or_else(|| "it ended without a result".to_owned(), message);
                return Ok(Err(panic));
            }
            Err(RecvTimeoutError::Timeout) => {
                let now = progress.simulated();
                if now != last.0 {
                    last = (now, Instant::now());
                } else if last.1.elapsed() > HUNG_AFTER {
                    return Ok(Err(format!("the run hangs: its simulated time has been {now:?} for {HUNG_AFTER:?}")));
                }
            }
        }
    }
}

fn message(panic: Box<dyn Any + Send>) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_else(|| "a panic".to_owned())
}

const SIMULATED: &str = " s simulated in ";

pub fn simulated_text(simulated: Duration, took: Duration) -> String {
    format!("{:.1}{SIMULATED}{:.1} s", simulated.as_secs_f64(), took.as_secs_f64())
}

/// How much time was simulated, according to the output of a run.
pub fn simulated_of(printed: &str) -> Duration {
    let number = printed.lines().rev().find_map(|line| line.split_once(SIMULATED)?.0.rsplit(' ').next()?.parse().ok());
    Duration::from_secs_f64(number.unwrap_or_default())
}

fn subscriber(filter: &str) -> impl tracing::Subscriber + Send + Sync + use<> {
    struct Simulated;
    impl FormatTime for Simulated {
        fn format_time(&self, w: &mut Writer<'_>) -> std::fmt::Result {
            write!(w, "{:>9.3} s", turmoil::sim_elapsed().unwrap_or_default().as_secs_f64())
        }
    }
    let filter = EnvFilter::new(format!("{filter},turmoil[node]=info"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_timer(Simulated)
        .with_ansi(false)
        .with_writer(std::io::stderr)
        .finish()
}
