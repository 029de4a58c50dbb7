//! The command line.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum as _};
use highwater_types::reach::Mark;

use crate::faults::{Kind, NodeFault, Plan};
use crate::mirror::Ending;
use crate::mutation::MutationArgs;
use crate::reach::parse_mark;
use crate::size::Size;
use crate::swarm::Swarm;
use crate::workloads::mix::{self, Mix, Workload};

/// Runs a simulated cluster under faults that follow from a seed, and checks that it keeps its guarantees.
///
/// Exit code 0: every seed passed. 1: a seed failed; its event log is printed, with the fewest faults that make it fail
/// and the command to run it again. 2: the simulation could not be run. 3: with --attempt, the run passed
/// and did not reach its marks.
#[derive(Debug, Clone, Parser)]
#[command(name = "highwater-sim", version)]
#[command(after_help = "\
Examples:
  highwater-sim --seed 7                         # one seed, and its event log
  highwater-sim --seed 7 --only 3,17             # with those of its faults alone
  highwater-sim --seed 7 --faults crash,network  # with faults of these kinds
  highwater-sim --for 5m                         # fresh seeds for five minutes, on all cores
  highwater-sim --mirror --seeds 20              # two clusters, of which one mirrors the other
  highwater-sim --regressions tests/sim/regressions
  highwater-sim --seed 7 --record tests/sim/regressions/NAME.toml --marks LogPossiblyTruncated --what 'what was \
  wrong'")]
pub struct Args {
    /// The seed to run, or the first of several. With --for, the default is drawn from the clock.
    #[arg(long)]
    pub seed: Option<u64>,
    /// The size of the run. By default the seed decides, and most seeds are small.
    #[arg(long)]
    pub size: Option<Size>,
    /// The duration of the load, in simulated minutes. By default the size decides.
    #[arg(long, value_parser = minutes)]
    pub minutes: Option<f64>,
    /// Kinds of faults: all (the seed chooses some), none, or a list of crash, power, hang, disk, bits, network, clock,
    /// restart, membership, members, scaling, moves, log-moves, outage, empty-disk, empty-directories, old-disk,
    /// unmounted, swapped, removed-files, descriptors, controller-disks, restore, configs, bucket, administration,
    /// reconfiguration, moments. The kind lasting can only be named alone. Scenarios run
    /// one after the other, and all draws only from the last four: left-behind, rejoin, stale, shrink, cascade,
    /// stale-epoch-cache, deposed, power-loss-during-fsync, controllers-restart, double-vote, absent, bit-rot,
    /// corrupt-segments, wiped, snapshot-returns-first, corrupt-returns-first, cancelled, returned, bucket-outage,
    /// deposed-uploader, retry-at-tier-end, diverged-from-tier.
    #[arg(long, default_value = "all", value_name = "KINDS", value_parser = FaultsArg::parse)]
    pub faults: FaultsArg,
    /// Like --faults lasting, with this fault: one node keeps it until the progress of all clients has been judged.
    #[arg(long, value_name = "FAULT", conflicts_with_all = ["faults", "mirror", "replay", "regressions"])]
    pub lasting: Option<NodeFault>,
    /// What clients do besides writing to and reading a topic, alone and in a group: drawn (the seed decides), all,
    /// none, or a list of transactions, zombies, pipeline, table, trims, grpc, seeks, acks, retention,
    /// subscribers, permissions, held, keyed, hasty, leavers, and in Kafka's protocol kafka-appends,
    /// kafka-transactions, kafka-trims, kafka-retention, kafka-table, kafka-classic-group, kafka-consumer-group,
    /// kafka-classic-pipeline, kafka-consumer-pipeline, kafka-offsets, and in both protocols queue, ordered-queue,
    /// pruned-queue, fast-queue. With tiered in the list, all topics are tiered or backed up. drawn-tiered and
    /// drawn-untiered let the seed decide all but that.
    #[arg(long, default_value = "drawn", value_name = "WORK", value_parser = WorkloadsArg::parse)]
    pub workloads: WorkloadsArg,
    /// Runs two clusters, of which one mirrors the other, and checks the guarantees of mirrors. Without an ending, the
    /// seed decides. --faults is all, or none for only the faults of the ending.
    #[arg(
        long, value_name = "ENDING",
        conflicts_with_all = [
            "size", "minutes", "workloads", "only", "plan", "history", "regressions", "replay", "record"
        ]
    )]
    pub mirror: Option<Option<Ending>>,
    /// Runs three nodes with both roles for ten days, and restarts some while one machine's clock is a month off.
    /// Checks retention, the stamps of commits, and delayed jobs.
    #[arg(
        long,
        conflicts_with_all = [
            "size", "minutes", "faults", "lasting", "workloads", "mirror", "only", "plan", "json", "history",
            "regressions", "replay", "record"
        ]
    )]
    pub clocks: bool,
    /// Runs three nodes with both roles, and leaves one behind. On odd seeds, it must not carry out late admin
    /// requests. On even seeds, it must not serve a reader whose permission was revoked.
    #[arg(
        long,
        conflicts_with_all = [
            "clocks", "size", "minutes", "faults", "lasting", "workloads", "mirror", "only", "plan", "json", "history",
            "regressions", "replay", "record"
        ]
    )]
    pub stale_broker: bool,
    /// Injects only these faults of the seed, by the numbers that its event log gives them. Without numbers, none.
    #[arg(
        long, value_delimiter = ',', num_args = 0..=1,
        value_name = "NUMBERS", conflicts_with_all = ["seeds", "for_time", "regressions"]
    )]
    pub only: Option<Vec<usize>>,
    /// After a failure, does not look for the fewest faults that make the seed fail. With --record, keeps all
    /// faults and workloads.
    #[arg(long)]
    pub no_shrink: bool,
    /// How long to look for the fewest faults that make a seed fail.
    #[arg(long, default_value = "2m", value_name = "TIME", value_parser = time)]
    pub shrink_for: Duration,
    /// Prints what the seed, or each of --seeds, has chosen, and runs nothing. With --record, prints the file as it is
    /// before it is shrunk.
    #[arg(long, conflicts_with_all = ["for_time", "regressions"])]
    pub plan: bool,
    /// Prints one line for a seed that passed, and not its event log.
    #[arg(long)]
    pub brief: bool,
    /// Lists each marked branch of the product with the number of seeds that have reached it, and the quickest of them.
    /// For one seed, lists those that it has reached.
    #[arg(long)]
    pub reach: bool,
    /// Prints one line of JSON for each seed, and nothing else: the seed, its arguments, its size, its failure or null,
    /// its violations, and the marks that it has reached. Does not look for the fewest faults.
    #[arg(long, conflicts_with_all = ["plan", "reach"])]
    pub json: bool,
    /// Writes what clients did and saw to this file, as one JSON object a line.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "for_time", "regressions"])]
    pub history: Option<PathBuf>,
    /// Prints the logs of nodes and clients with simulated times on stderr: error, warn, info, debug, trace, or by
    /// target (highwater_client=debug,highwater_broker=info).
    #[arg(long, value_name = "FILTER")]
    pub log: Option<String>,
    /// Runs this many seeds, beginning with --seed.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub seeds: Option<u64>,
    /// Runs seeds for this long, beginning with --seed: 90s, 5m, 2h.
    #[arg(long = "for", value_name = "TIME", value_parser = time, conflicts_with = "seeds")]
    pub for_time: Option<Duration>,
    /// Runs all regressions in this directory. One fails if it breaks a guarantee, or does not reach its marks.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["seeds", "for_time", "seed"])]
    pub regressions: Option<PathBuf>,
    /// Runs the regression in this file, with one timing after the other until an attempt reaches its marks.
    #[arg(
        long, value_name = "FILE",
        conflicts_with_all = ["seed", "size", "minutes", "faults", "workloads", "seeds", "for_time", "regressions"]
    )]
    pub replay: Option<PathBuf>,
    /// Runs only the first attempt of each regression, which passes if it keeps the guarantees.
    #[arg(long, conflicts_with = "record")]
    pub ignore_marks: bool,
    /// Runs only this attempt of the regression.
    #[arg(long, value_name = "NUMBER", requires = "replay", value_parser = clap::value_parser!(u32).range(1..))]
    pub attempt: Option<u32>,
    /// Writes the seed, or the regression of --replay, to this file as a regression, with the fewest faults and
    /// workloads that reach its marks.
    #[arg(
        long, value_name = "FILE",
        conflicts_with_all = ["seeds", "for_time", "regressions", "attempt", "json", "history", "reach", "log"]
    )]
    pub record: Option<PathBuf>,
    /// The marks that the recorded regression must reach, as crates/types/src/reach.rs names them.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "record", value_parser = parse_mark)]
    pub marks: Option<Vec<Mark>>,
    /// The description of the bug whose repair the recorded regression reaches.
    #[arg(long, value_name = "TEXT", requires = "record")]
    pub what: Option<String>,
    /// The number of runs that --record takes at most.
    #[arg(long, default_value_t = 30, requires = "record", value_parser = clap::value_parser!(u32).range(1..))]
    pub runs: u32,
    /// Starts no more seeds once one has failed.
    #[arg(long)]
    pub fail_fast: bool,
    /// How many seeds to run at a time, each in a process of its own. The default is the number of cores.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub jobs: Option<u64>,
    #[command(flatten)]
    pub mutation: MutationArgs,
}

impl Args {
    pub fn is_one_run(&self) -> bool {
        self.seeds.is_none() && self.for_time.is_none() && self.regressions.is_none()
    }

    /// The numbers of `--only`.
    pub fn only(&self) -> Option<BTreeSet<usize>> {
        self.only.clone().map(BTreeSet::from_iter)
    }

    /// Draws from the seed what these arguments leave open.
    pub fn plan_of(&self, seed: u64) -> Plan {
        let size = self.size.unwrap_or_else(|| Size::draw(seed));
        let kinds = if self.lasting.is_some() { [Kind::Lasting].into() } else { self.faults.set.clone() };
        let mut swarm = Swarm::draw(seed, size, &kinds);
        swarm.lasting = self.lasting.or(swarm.lasting);
        let drawn = || mix::draw(seed, size).into_iter().filter(|workload| swarm.admits(*workload)).collect();
        let mut mix: Mix = self.workloads.set.clone().unwrap_or_else(drawn);
        let needs_bucket = self.faults.set != Kind::swarm() && self.faults.set.iter().any(|kind| kind.needs_bucket());
        let is_drawn = mix.remove(&Workload::Tiered);
        if self.workloads.is_tiered.unwrap_or(is_drawn || needs_bucket) {
            mix.insert(Workload::Tiered);
        }
        let lasts = self.minutes.map_or(size.load(), |minutes| Duration::from_secs_f64(minutes * 60.0));
        Plan { swarm: swarm.with_mix(mix), lasts }
    }

    /// The arguments that run `seed` as these arguments do, with only the faults `only`. With `--replay`, they run
    /// that attempt again.
    pub fn to_repeat(&self, seed: u64, only: Option<&BTreeSet<usize>>) -> Vec<String> {
        let mut flags = match &self.replay {
            Some(file) => vec!["--replay".to_owned(), file.display().to_string()],
            None => vec!["--seed".to_owned(), seed.to_string()],
        };
        if let Some(attempt) = self.attempt {
            flags.extend(["--attempt".to_owned(), attempt.to_string()]);
        }
        if let Some(ending) = self.mirror {
            flags.push("--mirror".to_owned());
            flags.extend(ending.map(Ending::name));
        }
        if self.clocks {
            flags.push("--clocks".to_owned());
        }
        if self.stale_broker {
            flags.push("--stale-broker".to_owned());
        }
        if let Some(size) = self.size {
            flags.extend(["--size".to_owned(), size.to_string()]);
        }
        if let Some(minutes) = self.minutes {
            flags.extend(["--minutes".to_owned(), minutes.to_string()]);
        }
        if self.faults.text != "all" {
            flags.extend(["--faults".to_owned(), self.faults.text.clone()]);
        }
        if let Some(fault) = self.lasting {
            flags.extend(["--lasting".to_owned(), fault.to_string()]);
        }
        if self.workloads.text != "drawn" {
            flags.extend(["--workloads".to_owned(), self.workloads.text.clone()]);
        }
        if let Some(only) = only {
            let numbers: Vec<String> = only.iter().map(usize::to_string).collect();
            flags.push("--only".to_owned());
            flags.extend((!only.is_empty()).then(|| numbers.join(",")));
        }
        flags.extend(self.mutation.flags());
        flags
    }
}

/// The parsed value of `--faults`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultsArg {
    pub set: BTreeSet<Kind>,
    /// The value as it was given, to pass it on to other processes.
    pub text: String,
}

impl FaultsArg {
    fn parse(text: &str) -> Result<Self, String> {
        let set = match text {
            "all" => Kind::swarm(),
            "none" => BTreeSet::new(),
            list => list.split(',').map(|name| Kind::from_str(name.trim(), true)).collect::<Result<_, _>>()?,
        };
        if text != "all" && set.contains(&Kind::Lasting) && set.len() > 1 {
            return Err("lasting can't be combined with other kinds: progress is promised for one fault".to_owned());
        }
        Ok(Self { set, text: text.to_owned() })
    }
}

/// The parsed value of `--workloads`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkloadsArg {
    /// `None`: the seed decides.
    pub set: Option<Mix>,
    /// Overrides whether the seed draws [`Workload::Tiered`].
    is_tiered: Option<bool>,
    /// The value as it was given, to pass it on to other processes.
    pub text: String,
}

impl WorkloadsArg {
    fn parse(text: &str) -> Result<Self, String> {
        let set = match text {
            "drawn" | "drawn-tiered" | "drawn-untiered" => None,
            "all" => Some(Workload::value_variants().iter().copied().collect()),
            "none" => Some(Mix::new()),
            list => Some(list.split(',').map(|name| Workload::from_str(name.trim(), true)).collect::<Result<_, _>>()?),
        };
        let is_tiered = text.strip_prefix("drawn-").map(|choice| choice == "tiered");
        Ok(Self { set, is_tiered, text: text.to_owned() })
    }
}

fn minutes(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(minutes) if (0.1..=600.0).contains(&minutes) => Ok(minutes),
        _ => Err("a number of minutes from 0.1 to 600 is needed".to_owned()),
    }
}

fn time(text: &str) -> Result<Duration, String> {
    let wrong = || "a time is needed, such as 90s, 5m or 2h".to_owned();
    let unit = text.chars().last().ok_or_else(wrong)?;
    let seconds = match unit {
        's' => 1,
        'm' => 60,
        'h' => 3_600,
        _ => return Err(wrong()),
    };
    let number: u32 = text[..text.len() - 1].parse().map_err(|_| wrong())?;
    Ok(Duration::from_secs(seconds) * number)
}
