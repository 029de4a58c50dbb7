//! `highwater-chaos`: breaks a cluster under load, and reports what its clients noticed.

mod bootstrap;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use highwater_env::Env;
use highwater_testkit::chaos::{
    self, ChaosError, ClusterUnderTest, FaultKind, Report, Round, RoundConfig, parse_kinds,
};
use highwater_testkit::{ClusterError, Directory, LocalCluster, LocalClusterConfig};
use tokio::sync::watch;

/// A round that would be shorter is left out.
const ROUND_MIN: Duration = Duration::from_secs(5);

/// Break a local cluster under load: kill, hang and restart its nodes, cut them off from each other, fill their disks,
/// move replicas, drain and remove brokers; then hold what clients did and saw against the guarantees, and show how
/// long they had to wait.
///
/// What happens when is drawn from the seed. Without --running, a cluster is started for this alone; faults of the
/// network and of disks are for such a cluster only. It runs in rounds, each with a seed of its own: a round that fails
/// can be played again by itself. Ctrl-C ends the faults, waits for the cluster to heal, and reports what there is so
/// far.
///
/// With --bootstrap, it checks any Kafka-compatible cluster instead, and injects faults by your shell commands.
#[derive(Debug, Parser)]
#[command(
    name = "highwater-chaos",
    version,
    after_help = "\
Examples:
  highwater-chaos --minutes 10
  highwater-chaos --seed 7 --minutes 1 --faults kill,hang,flap
  highwater-chaos --minutes 2 --faults hang-coordinator,cut-nodes,cut-controllers
  highwater-chaos --faults=-disk-full,-kill-all --output json
  highwater-chaos --running ./data            # a cluster of `highwater cluster up --data-dir ./data`
  highwater-chaos --bootstrap kafka-1:9092 --nodes kafka-1,kafka-2,kafka-3 \\
      --kill 'docker kill {node}' --start 'docker start {node}'

Exit codes: 0 no anomaly; 1 anomalies, or it could not be finished; 2 wrong arguments; 3 no cluster.
With --bootstrap, 1 always means anomalies, and 4 that it could not be finished."
)]
struct Chaos {
    /// Time for which faults are injected, in minutes.
    #[arg(long, short = 'm', default_value = "5", value_parser = parse_minutes, value_name = "MINUTES")]
    minutes: Duration,
    /// The seed of the first round; the next ones take the next numbers. Otherwise a random one, which is shown.
    #[arg(long, short = 's')]
    seed: Option<u64>,
    /// Length of a round, in seconds.
    #[arg(long, default_value = "60", value_parser = clap::value_parser!(u64).range(5..), value_name = "SECONDS")]
    round: u64,
    /// The kinds of faults, separated by commas: kill, hang, restart, kill-brokers, kill-controllers, kill-all, cut,
    /// one-way, isolate, flap, delay, throttle, reset, disk-full, move, drain, remove (needs 4 brokers); the long
    /// faults hang-coordinator, cut-nodes, cut-controllers (need rounds of 26 s); all; none; with a minus sign before
    /// it, one is left out.
    #[arg(
        long,
        default_value = "all",
        value_parser = |text: &str| parse_kinds(text).map(FaultKinds),
        allow_hyphen_values = true,
        value_name = "LIST"
    )]
    faults: FaultKinds,
    /// Partitions of each topic that is written to.
    #[arg(long, short = 'p', default_value = "6", value_parser = clap::value_parser!(u32).range(1..=1000))]
    partitions: u32,
    /// The longest time that the cluster may take to be whole again after the last fault of a round, in seconds.
    #[arg(long, default_value = "60", value_parser = clap::value_parser!(u64).range(1..), value_name = "SECONDS")]
    heals_within: u64,
    /// Break the cluster that `highwater cluster up --data-dir DIR` runs in this directory. Its topics stay; two are
    /// created and deleted.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["brokers", "controllers", "data_dir", "set"])]
    running: Option<PathBuf>,
    /// Brokers of the cluster that is started.
    #[arg(long, default_value = "3", value_parser = clap::value_parser!(u32).range(1..=100))]
    brokers: u32,
    /// Controllers of it: 1, 3 or 5.
    #[arg(long, default_value = "3", value_parser = clap::value_parser!(u32).range(1..=9))]
    controllers: u32,
    /// Keep its files in this directory; otherwise a temporary one, removed at the end unless there were anomalies.
    #[arg(long, short = 'd', value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// A setting of all of its nodes, by name and as TOML; can be given several times.
    #[arg(long, value_parser = parse_setting, value_name = "NAME=VALUE")]
    set: Vec<(String, String)>,
    /// The `highwater` program. Otherwise the one in the directory of this program.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// The format of the report: text for people, or JSON for scripts.
    #[arg(long, short = 'o', value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    any_cluster: bootstrap::BootstrapArgs,
}

#[derive(Debug, Clone, Copy, Default, ValueEnum)]
enum Output {
    #[default]
    Text,
    Json,
}

impl Output {
    fn print(self, report: &(impl Display + serde::Serialize)) -> Outcome {
        match self {
            Self::Text => println!("{report}"),
            Self::Json => println!("{}", serde_json::to_string_pretty(report).map_err(failed)?),
        }
        Ok(())
    }
}

/// The exit code of the program, and a message.
#[derive(Debug)]
struct Failure(u8, String);

type Outcome<T = ()> = Result<T, Failure>;

fn failed(why: impl Display) -> Failure {
    Failure(1, why.to_string())
}

impl From<ClusterError> for Failure {
    fn from(error: ClusterError) -> Self {
        let code = match error {
            ClusterError::OtherCluster { .. } => 2,
            ClusterError::NotRunning { .. } => 3,
            _ => 1,
        };
        Self(code, error.to_string())
    }
}

/// Prints a line of progress. Unlike `eprintln!`, it does not panic if the terminal or the pipe is gone, which would
/// leave the faults in place.
fn say(line: &str) {
    use std::io::Write as _;
    let _ = writeln!(std::io::stderr(), "{line}");
}

#[tokio::main]
async fn main() -> ExitCode {
    match Chaos::parse().run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure(code, why)) => {
            say(&format!("error: {why}"));
            ExitCode::from(code)
        }
    }
}

fn parse_setting(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    pair.map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or_else(|| "must be NAME=VALUE".to_owned())
}

/// Waits for Ctrl-C.
async fn wait_for_interrupt() {
    if tokio::signal::ctrl_c().await.is_err() {
        // This process can't watch for the signal, so the run goes on to its end.
        std::future::pending::<()>().await;
    }
}

/// The kinds of faults to inject. Clap would take a plain set for an argument with several values.
#[derive(Debug, Clone)]
struct FaultKinds(BTreeSet<FaultKind>);

fn parse_minutes(text: &str) -> Result<Duration, String> {
    let minutes = text.parse::<f64>().ok().and_then(|minutes| Duration::try_from_secs_f64(minutes * 60.0).ok());
    minutes
        .filter(|duration| *duration >= ROUND_MIN)
        .ok_or_else(|| "must be a number of minutes, 0.1 at least".to_owned())
}

impl Chaos {
    async fn run(mut self) -> Outcome {
        let seed = self.seed.unwrap_or_else(|| Env::real().entropy.next_u64() >> 40);
        if !self.any_cluster.bootstrap.is_empty() {
            return bootstrap::run(&self, seed).await;
        }
        let (mut subject, left_out) = tokio::select! {
            biased;
            () = wait_for_interrupt() => return Ok(()),
            subject = self.prepare_subject() => subject?,
        };
        left_out.iter().for_each(|text| eprintln!("{text}"));
        let (stop, mut stopping) = watch::channel(false);
        let stopper = tokio::spawn(async move {
            wait_for_interrupt().await;
            eprintln!("ending the faults; the report follows once the cluster has healed");
            stop.send_replace(true);
            // A second Ctrl-C ends the program immediately.
            wait_for_interrupt().await;
            std::process::exit(1);
        });
        let (rounds, outcome) = self.run_rounds(&mut subject, seed, &mut stopping).await;
        stopper.abort();
        let report = Report::new(seed, left_out, rounds);
        if let ClusterUnderTest::Own(cluster) = &mut subject
            && (report.anomalies > 0 || outcome.is_err())
        {
            cluster.keep_files();
            eprintln!("the nodes' files and logs are left in {}", cluster.dir().display());
        }
        subject.end().await?;
        self.output.print(&report)?;
        outcome?;
        match report.rounds.iter().find(|round| !round.findings.is_empty()) {
            None => Ok(()),
            Some(round) => Err(failed(format!(
                "{} anomalies; the first round with one can be played again with: {}",
                report.anomalies,
                self.replay_command(round.seed)
            ))),
        }
    }

    async fn prepare_subject(&mut self) -> Outcome<(ClusterUnderTest, Vec<String>)> {
        if let Some(dir) = &self.running {
            let subject = ClusterUnderTest::in_directory(dir).await?;
            let kinds = &mut self.faults.0;
            let had = kinds.len();
            kinds.retain(|kind| !kind.is_of_network() && !kind.is_of_disk());
            let text = "faults of the network and of disks are left out: they need a cluster that is started for this";
            return Ok((subject, (kinds.len() < had).then(|| text.to_owned()).into_iter().collect()));
        }
        if self.controllers.is_multiple_of(2) {
            let why = "an even number of controllers survives no more failures than one less; take 1, 3 or 5";
            return Err(Failure(2, format!("--controllers {}: {why}", self.controllers)));
        }
        let config = LocalClusterConfig {
            controllers: self.controllers,
            brokers: self.brokers,
            directory: self.data_dir.clone().map_or(Directory::Temporary, Directory::At),
            settings: self.set.clone(),
            ..LocalClusterConfig::new(self.find_binary()?)
        };
        // The disks must last for the whole run: 256 MiB, and 1 MiB for each second. Topics are deleted after each
        // round, but not what groups and transactions leave in the internal topics.
        let disk_bytes = (256 << 20) + (self.minutes.as_secs() << 20);
        let (config, left_out) = chaos::cluster_config(config, &mut self.faults.0, disk_bytes);
        Ok((ClusterUnderTest::Own(Box::new(LocalCluster::start(config).await?)), left_out))
    }

    /// Returns the path of the `highwater` program, with which nodes are started.
    fn find_binary(&self) -> Outcome<PathBuf> {
        let beside = || std::env::current_exe().map(|this| this.with_file_name("highwater"));
        let binary = self.binary.clone().map_or_else(beside, Ok).map_err(failed)?;
        if binary.is_file() {
            Ok(binary)
        } else {
            Err(Failure(
                2,
                format!("there is no {}: build it (cargo build --release), or name it with --binary", binary.display()),
            ))
        }
    }

    async fn run_rounds(
        &self,
        subject: &mut ClusterUnderTest,
        seed: u64,
        stopping: &mut watch::Receiver<bool>,
    ) -> (Vec<Round>, Outcome) {
        let start = Instant::now();
        let mut rounds = Vec::new();
        let mut broken = Duration::ZERO;
        // The last round is shorter if the time is up before its end. It is left out if it would last less than 5 s.
        while !*stopping.borrow() && broken + ROUND_MIN <= self.minutes {
            let length = Duration::from_secs(self.round).min(self.minutes - broken);
            let config = RoundConfig {
                seed: seed + rounds.len() as u64,
                length,
                kinds: self.faults.0.clone(),
                partitions: self.partitions,
                heals_within: Duration::from_secs(self.heals_within),
                has_kafka_producer: true,
            };
            eprintln!("round {}, seed {}, {} s", rounds.len() + 1, config.seed, length.as_secs());
            let mut say = |text: &str| eprintln!("{:8.2} s  {text}", start.elapsed().as_secs_f64());
            match chaos::round(subject, &config, stopping, &mut say).await {
                Ok(round) => {
                    let whole =
                        round.whole_after.map_or("not whole in time".to_owned(), |it| format!("whole after {it:.1} s"));
                    eprintln!(
                        "  {} acknowledged, {whole}, {} anomalies",
                        round.counts.acknowledged,
                        round.findings.len()
                    );
                    rounds.push(round);
                }
                Err(error) => {
                    let Failure(code, why) = Failure::from(error);
                    return (rounds, Err(Failure(code, format!("seed {}: {why}", config.seed))));
                }
            }
            broken += length;
        }
        (rounds, Ok(()))
    }

    /// Returns the command that repeats one round.
    fn replay_command(&self, seed: u64) -> String {
        let kinds: Vec<_> = self.faults.0.iter().map(|kind| kind.name()).collect();
        let mut words = vec![
            "highwater-chaos".to_owned(),
            format!("--seed {seed}"),
            format!("--minutes {}", self.round as f64 / 60.0),
        ];
        words.push(format!("--round {}", self.round));
        words.push(format!("--faults {}", kinds.join(",")));
        words.push(format!("--partitions {}", self.partitions));
        match &self.running {
            Some(dir) => words.push(format!("--running {}", dir.display())),
            None => words.push(format!("--brokers {} --controllers {}", self.brokers, self.controllers)),
        }
        words.extend(self.set.iter().map(|(name, value)| format!("--set '{name}={value}'")));
        words.join(" ")
    }
}

impl From<ChaosError> for Failure {
    fn from(error: ChaosError) -> Self {
        match error {
            ChaosError::Cluster(error) => error.into(),
            ChaosError::Connect(error) => Self(3, error.to_string()),
            error => failed(error),
        }
    }
}
