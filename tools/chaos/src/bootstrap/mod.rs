//! `--bootstrap`: runs the workloads of stock clients and the oracle against any Kafka-compatible cluster.
//!
//! Each round has its own seed, topics and history. However a round ends, its faults are undone, and then its topics
//! and groups are deleted. Only a third signal skips that.

mod args;
mod diagnosis;
mod faults;
mod probe;
mod report;

use std::time::Duration;

use highwater_testkit::chaos::write_history;
use highwater_testkit::history::{PartitionName, ProgressSignal};
use highwater_testkit::kafka::Context;
use highwater_testkit::kafka::suite::{Suite, SuiteConfig, Workload};
use highwater_testkit::oracle::{self, Expectations};
use highwater_testkit::{Event, History};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

pub use self::args::BootstrapArgs;
use self::faults::FaultCommands;
use self::report::{Report, Round};
use crate::{Chaos, Failure, Outcome, ROUND_MIN, say};

/// The exit code of a run that found no anomaly, and could not be finished.
const UNFINISHED: u8 = 4;
/// The average pause between two bursts of a writer. It gives about 100 records a second in each workload.
const PACE: Duration = Duration::from_millis(50);
/// A sign of progress that is missing after `--heals-within` gets this much longer, because its step may just have
/// begun.
const RECOVERY_GRACE: Duration = Duration::from_secs(3);
/// The patience for deleting groups, and then topics, after a round that did not end well. It outlasts a session.
const HURRIED_PATIENCE: Duration = Duration::from_secs(7);

/// What the user has asked for by signals.
struct Interrupts {
    /// The first signal ends the faults. The round is still checked.
    stopping: watch::Receiver<bool>,
    /// The second signal ends the round without a check.
    hurrying: watch::Receiver<bool>,
    /// The third signal kills the running commands, and ends the program.
    quitting: watch::Receiver<bool>,
}

impl Interrupts {
    /// From now on, Ctrl-C, SIGTERM and SIGHUP do not end the process immediately.
    fn watch() -> Outcome<Self> {
        let listen = |kind| signal(kind).map_err(|error| Failure(UNFINISHED, format!("can't handle signals: {error}")));
        let mut interrupt = listen(SignalKind::interrupt())?;
        let mut terminate = listen(SignalKind::terminate())?;
        let mut hangup = listen(SignalKind::hangup())?;
        let ((stop, stopping), (hurry, hurrying)) = (watch::channel(false), watch::channel(false));
        let (quit, quitting) = watch::channel(false);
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
            quit.send_replace(true);
            // The main task ends the program sooner, unless it is busy with the oracle.
            sleep(Duration::from_secs(1)).await;
            std::process::exit(UNFINISHED.into());
        });
        Ok(Self { stopping, hurrying, quitting })
    }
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
    let mut report = Report { seed, left_out, ..Report::default() };
    let mut errors = Vec::new();
    let mut left = chaos.minutes;
    while !*run.interrupts.stopping.borrow() && errors.is_empty() && left >= ROUND_MIN {
        let length = Duration::from_secs(chaos.round).min(left);
        let seed = seed.wrapping_add(report.rounds.len() as u64);
        say(&format!("round {}, seed {seed}, {} s", report.rounds.len() + 1, length.as_secs()));
        let round = unless_set(&run.interrupts.quitting, Box::pin(run.round(seed, length, &mut errors))).await;
        report.rounds.extend(round.ok_or_else(|| {
            let prefix = &run.suite.prefix;
            Failure(UNFINISHED, format!("a node may still be down, and topics and groups named {prefix}* may be left"))
        })?);
        left -= length;
    }
    report.finish(&errors);
    chaos.output.print(&report)?;
    match report.rounds.iter().find(|round| !round.anomalies.is_empty()) {
        None => match &report.error {
            Some(why) if why.contains("TopicAuthorizationFailed") => {
                let advice = "the user needs Create, Describe, Write, Read and Delete on the topics with the prefix";
                Err(Failure(UNFINISHED, format!("{why}\n{advice} {}", run.suite.prefix)))
            }
            Some(why) => Err(Failure(UNFINISHED, why.clone())),
            None => Ok(()),
        },
        Some(Round { seed, .. }) => {
            let found = report.anomalies();
            errors.push(format!("anomalies: {found}; --seed {seed} repeats the faults of the first round with one"));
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
        for (name, _) in &args.topic_config {
            let own = workloads.iter().filter(|workload| workload.sets_config(name));
            left_out
                .extend(own.map(|workload| format!("--topic-config {name} is left out for {workload}, which sets it")));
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
            fails_fast: true,
            patience: Duration::from_secs(chaos.heals_within),
            ..SuiteConfig::new(&args.prefix, 0)
        };
        Ok((Self { context, suite, faults, interrupts: Interrupts::watch()? }, left_out))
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
        if let Err(error) = self.remove(&suite, round.is_none() || !errors.is_empty()).await {
            errors.push(format!("{error}; delete the topics and groups named {prefix}* yourself"));
        }
        round
    }

    /// Deletes the topics and groups. `is_hurried`: the cluster may be down, or the user waits for the end.
    async fn remove(&self, suite: &Suite, is_hurried: bool) -> Result<(), String> {
        if !is_hurried && let Some(removed) = unless_set(&self.interrupts.hurrying, suite.remove()).await {
            return removed.map_err(|error| error.to_string());
        }
        let limit = 2 * HURRIED_PATIENCE + Duration::from_secs(1);
        say(&format!("  cleaning up, for at most {} s", limit.as_secs()));
        let removed = timeout(limit, suite.remove_within(self.suite.patience.min(HURRIED_PATIENCE))).await;
        removed.map_err(|_| format!("could not clean up within {limit:?}"))?.map_err(|error| error.to_string())
    }

    /// Injects the faults of a round. A signal or a missing permission ends them early.
    async fn inject(&self, seed: u64, length: Duration, history: &History) -> Result<(), String> {
        let (stop, stopping) = watch::channel(false);
        let denied = async {
            // The first seconds show nearly every missing permission, so later looks are rare.
            while diagnosis::missing_permission(&history.events()).is_none() {
                sleep(history.now().max(Duration::from_millis(200))).await;
            }
        };
        let stopper = async {
            unless_set(&self.interrupts.stopping, denied).await;
            stop.send_replace(true);
            std::future::pending::<Result<(), String>>().await
        };
        tokio::select! {
            injected = self.faults.inject(seed, length, history, stopping, &self.interrupts.hurrying) => injected,
            never = stopper => never,
        }
    }

    /// Waits until the load is overdue, and returns the signs of progress that are missing. If none is missing, the
    /// load gets `--heals-within` once more, to read the topics back.
    ///
    /// The load's own timeouts are not enough: a producer waits for minutes before it gives a record up.
    async fn overdue(&self, suite: &Suite, history: &History) -> Vec<ProgressSignal> {
        let patience = self.suite.patience;
        sleep(patience).await;
        let reading_since = Instant::now();
        loop {
            let expected = suite.signals();
            sleep(RECOVERY_GRACE).await;
            if suite.signals().is_empty() {
                // No workload has even reached a broker.
                let written = |topic: &str| ProgressSignal::Written { partition: PartitionName::new(topic, 0) };
                return suite.topic_names().iter().map(|topic| written(topic)).collect();
            }
            let missing = diagnosis::unseen(expected, &history.events());
            if !missing.is_empty() || reading_since.elapsed() >= patience {
                return missing;
            }
        }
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
        let injected = self.inject(seed, length, history).await;
        history.record(Event::Healed);
        end_load.send_replace(true);
        let permitted = || {
            let advice =
                |why| format!("{why}; allow all operations on the names that begin with {}", self.suite.prefix);
            diagnosis::missing_permission(&history.events()).map(advice).map_or(Ok(()), Err)
        };
        // While a node may be down, an anomaly of liveness would say nothing about the cluster.
        if let Err(why) = injected.and_then(|()| permitted()) {
            load.abort();
            errors.push(why);
            return None;
        }
        let ended = async {
            let seconds = self.suite.patience.as_secs();
            say(&format!("  waiting up to {seconds} s for the workloads to recover, and as long for the last reads"));
            let ended: Result<_, String> = tokio::select! {
                biased;
                ended = &mut load => match ended {
                    Ok(finished) => Ok((finished.map_err(|error| error.to_string()), suite.signals())),
                    Err(panic) => Err(format!("the workloads have a bug, please report it: {panic}")),
                },
                missing = self.overdue(suite, history) => {
                    Ok((Err(format!("the workloads did not end in time (--heals-within {seconds})")), missing))
                }
            };
            permitted().and(ended)
        };
        let ended = unless_set(&self.interrupts.hurrying, ended).await;
        let was_cut_off = !load.is_finished();
        let mut events = history.events();
        load.abort();
        let ended =
            ended.unwrap_or_else(|| Err(format!("the round with seed {seed} was interrupted, and is not checked")));
        let (finished, signals) = ended.map_err(|why| errors.push(why)).ok()?;
        if was_cut_off {
            diagnosis::close_open_sends(&mut events);
        }
        // The waits above have timeouts, so a sign of progress is either in time or missing.
        let expectations = Expectations { knows_all_deletions: true, ..Expectations::default() };
        let expectations = expectations.recovers(Duration::MAX, signals);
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
