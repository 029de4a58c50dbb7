//! `--bootstrap`: runs the workloads of stock clients and the oracle against any Kafka-compatible cluster.
//!
//! Each round has its own seed, topics and history. However a round ends, its faults are undone, and then its topics
//! and groups are deleted. Only a third signal skips that.

mod args;
mod faults;
mod probe;
mod report;

use std::time::Duration;

use highwater_testkit::chaos::write_history;
use highwater_testkit::kafka::Context;
use highwater_testkit::kafka::suite::{Suite, SuiteConfig, Workload};
use highwater_testkit::oracle::{self, Expectations};
use highwater_testkit::{Event, History};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

pub use self::args::BootstrapArgs;
use self::faults::FaultCommands;
use self::report::{Report, Round};
use crate::{Chaos, Failure, Outcome, ROUND_MIN};

/// The exit code of a run that found no anomaly, and could not be finished.
const UNFINISHED: u8 = 4;
/// The average pause between two bursts of a writer. It gives about 100 records a second in each workload.
const PACE: Duration = Duration::from_millis(50);

/// What the user has asked for by signals.
struct Interrupts {
    /// The first signal ends the faults. The round is still checked.
    stopping: watch::Receiver<bool>,
    /// The second signal ends the round without a check.
    hurrying: watch::Receiver<bool>,
}

impl Interrupts {
    /// From now on, Ctrl-C, SIGTERM and SIGHUP do not end the process at once.
    fn watch(prefix: &str) -> Outcome<Self> {
        let listen = |kind| signal(kind).map_err(|error| Failure(UNFINISHED, format!("can't handle signals: {error}")));
        let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
        let mut hangup = listen(SignalKind::hangup())?;
        let ((stop, stopping), (hurry, hurrying)) = (watch::channel(false), watch::channel(false));
        let prefix = prefix.to_owned();
        tokio::spawn(async move {
            let mut next = async || {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                    _ = hangup.recv() => {}
                }
            };
            next().await;
            stop.send_replace(true);
            say("ending the faults; the report follows once the topics are read back (Ctrl-C again skips that)");
            next().await;
            hurry.send_replace(true);
            say("undoing the faults, and deleting the topics and groups (Ctrl-C again skips that)");
            next().await;
            say(&format!("error: a node may still be down, and topics and groups named {prefix}* may be left"));
            std::process::exit(UNFINISHED.into());
        });
        Ok(Self { stopping, hurrying })
    }
}

/// Prints a line of progress. Unlike `eprintln!`, it does not panic if the terminal or the pipe is gone, which would
/// leave the faults in place.
fn say(line: &str) {
    use std::io::Write as _;
    let _ = writeln!(std::io::stderr(), "{line}");
}

struct Run {
    context: Context,
    /// The settings of each round, apart from the seed and the random part of the prefix.
    suite: SuiteConfig,
    faults: FaultCommands,
    interrupts: Interrupts,
}

/// Runs the rounds, and prints the report.
pub async fn run(chaos: &Chaos, seed: u64) -> Outcome {
    let (run, left_out) = Run::prepare(chaos).await?;
    left_out.iter().for_each(|text| say(text));
    let mut report = Report { seed, left_out, rounds: Vec::new() };
    let mut errors = Vec::new();
    let mut left = chaos.minutes;
    while !*run.interrupts.stopping.borrow() && errors.is_empty() && left >= ROUND_MIN {
        let length = Duration::from_secs(chaos.round).min(left);
        let seed = seed.wrapping_add(report.rounds.len() as u64);
        say(&format!("round {}, seed {seed}, {} s", report.rounds.len() + 1, length.as_secs()));
        report.rounds.extend(run.round(seed, length, &mut errors).await);
        left -= length;
    }
    chaos.output.print(&report)?;
    match report.rounds.iter().find(|round| !round.anomalies.is_empty()) {
        None if errors.is_empty() => Ok(()),
        None => Err(Failure(UNFINISHED, errors.join("\n"))),
        Some(Round { seed, .. }) => {
            let found = report.anomalies();
            errors.push(format!("{found} anomalies; --seed {seed} repeats the faults of the first round with one"));
            Err(Failure(1, errors.join("\n")))
        }
    }
}

impl Run {
    /// Checks the arguments and the cluster. Also returns what the run leaves out.
    async fn prepare(chaos: &Chaos) -> Outcome<(Self, Vec<String>)> {
        let args = &chaos.any_cluster;
        let faults = args.fault_commands()?;
        let context = Context {
            env: args.env()?,
            bootstrap: args.bootstrap.clone(),
            sasl: args.sasl()?,
            history: History::new(),
        };
        let brokers = probe::connect_to_all(&context).await?;
        let wanted = if args.workloads.is_empty() { &Workload::ALL[..] } else { &args.workloads };
        let (workloads, mut left_out) = probe::supported(wanted, &brokers);
        if workloads.is_empty() {
            return Err(Failure(2, format!("no workload can run: {}", left_out.join("; "))));
        }
        if faults.nodes.is_empty() {
            left_out.push("faults are left out: they need --nodes and commands such as --kill and --start".to_owned());
        }
        let count = brokers.len() as u32;
        let replicas = args.replicas.unwrap_or(count.min(3));
        if replicas > count {
            return Err(Failure(2, format!("--replicas {replicas}: the cluster has only {count} brokers")));
        }
        let suite = SuiteConfig {
            workloads,
            partitions: chaos.partitions,
            replicas,
            topic_configs: args.topic_config.clone(),
            pace: PACE,
            patience: Duration::from_secs(chaos.heals_within),
            ..SuiteConfig::new(&args.prefix, 0)
        };
        Ok((Self { context, suite, faults, interrupts: Interrupts::watch(&args.prefix)? }, left_out))
    }

    /// Returns the round if it was checked. Adds to `errors` what keeps the run from going on.
    async fn round(&self, seed: u64, length: Duration, errors: &mut Vec<String>) -> Option<Round> {
        let history = History::new();
        let prefix = format!("{}{:08x}-", self.suite.prefix, self.context.env.entropy.next_u64() >> 32);
        let config = SuiteConfig { prefix: prefix.clone(), seed, ..self.suite.clone() };
        let suite = Suite::new(Context { history: history.clone(), ..self.context.clone() }, config);
        let created = unless_set(&self.interrupts.stopping, suite.create()).await;
        let round = match created {
            Some(Ok(())) => self.load_and_check(&suite, &history, seed, length, errors).await,
            Some(Err(error)) => {
                errors.push(error.to_string());
                None
            }
            None => None,
        };
        if let Err(error) = suite.remove().await {
            errors.push(format!("{error}; delete the topics and groups named {prefix}* yourself"));
        }
        round
    }

    async fn load_and_check(
        &self,
        suite: &Suite,
        history: &History,
        seed: u64,
        length: Duration,
        errors: &mut Vec<String>,
    ) -> Option<Round> {
        let (end_load, load_ending) = watch::channel(false);
        // In a task of its own, a panic of the load does not keep the faults from being undone.
        let running = suite.clone();
        let mut load = tokio::spawn(async move { running.run(load_ending).await });
        let injected = self.faults.inject(seed, length, history, self.interrupts.stopping.clone()).await;
        history.record(Event::Healed);
        end_load.send_replace(true);
        // While a node may be down, an anomaly of liveness would say nothing about the cluster.
        let ended = if injected.is_ok() { unless_set(&self.interrupts.hurrying, &mut load).await } else { None };
        load.abort();
        let finished = match (injected, ended) {
            (Err(why), _) => Err(why),
            (Ok(()), None) => Err(format!("the round with seed {seed} was interrupted, and is not checked")),
            (Ok(()), Some(Err(panic))) => Err(format!("the workloads have a bug, please report it: {panic}")),
            (Ok(()), Some(Ok(finished))) => Ok(finished),
        };
        let finished = finished.map_err(|why| errors.push(why)).ok()?;
        // Each step of the suite has a timeout of its own, so a sign of progress is either in time or missing.
        let expectations = Expectations::default().recovers(Duration::MAX, suite.signals());
        let events = history.events();
        let mut round = Round::new(seed, &events, oracle::check(&events, &expectations));
        say(&format!("  {} acknowledged, {} anomalies", round.acknowledged, round.anomalies.len()));
        if finished.is_err() || !round.anomalies.is_empty() {
            round.history = write_history(history, seed);
        }
        if let Err(error) = finished {
            let kept = round.history.as_ref().map(|path| format!(" (the history is in {})", path.display()));
            errors
                .push(format!("the round with seed {seed} could not be finished{}: {error}", kept.unwrap_or_default()));
        }
        Some(round)
    }
}

/// Waits for `work`. Returns `None` as soon as `flag` is true.
async fn unless_set<T>(flag: &watch::Receiver<bool>, work: impl Future<Output = T>) -> Option<T> {
    let mut flag = flag.clone();
    tokio::select! {
        biased;
        _ = flag.wait_for(|is_set| *is_set) => None,
        result = work => Some(result),
    }
}
