//! A regression: the choices and the faults of a run that reaches the repair of a bug. Its file is in TOML.
//!
//! A seed gives another run whenever the drawing of faults or workloads changes. So a regression stores what was drawn.
//! It also names the [marks](highwater_types::reach) of the repair, and fails if its run no longer reaches them.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use highwater_types::reach::Mark;
use serde::{Deserialize, Serialize};
use toml::ser::ValueSerializer;

use crate::args::Args;
use crate::faults::{Episode, Fault, Plan, Schedule};
use crate::reach;
use crate::rng::Rng;
use crate::run::RunConfig;
use crate::swarm::Swarm;

/// The attempts of a new regression. If one timing in four reaches the marks, all of them miss in 0.3 % of the builds.
const ATTEMPTS: u32 = 20;

#[derive(Clone)]
pub struct Regression {
    /// The description of the bug.
    pub what: String,
    /// The marks that a single attempt must all reach.
    pub marks: Vec<Mark>,
    /// The number of timings that are tried at most.
    pub attempts: u32,
    pub plan: Plan,
    pub schedule: Schedule,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RegressionFile {
    what: String,
    marks: Vec<String>,
    attempts: u32,
    #[serde(with = "crate::seconds")]
    load: Duration,
    swarm: Swarm,
    /// `Display` writes these itself, with one line for each fault.
    #[serde(default, skip_serializing)]
    episodes: Vec<EpisodeTable>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EpisodeTable {
    faults: Vec<TimedFault>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TimedFault {
    #[serde(with = "crate::seconds")]
    at: Duration,
    fault: Fault,
}

impl Regression {
    /// Returns the regression of `--replay`. Otherwise returns what `seed` draws, without a description and without
    /// marks.
    pub fn from_args(args: &Args, seed: u64) -> io::Result<Self> {
        if let Some(file) = &args.replay {
            return Self::read(file);
        }
        let plan = args.plan_of(seed);
        Ok(Self { what: String::new(), marks: Vec::new(), attempts: ATTEMPTS, schedule: plan.draw(), plan })
    }

    /// Reads a file that `Display` has written. Errors name the file.
    pub fn read(file: &Path) -> io::Result<Self> {
        let text = std::fs::read_to_string(file).map_err(|error| error.to_string());
        text.and_then(|text| Self::parse(&text)).map_err(|why| io::Error::other(format!("{}: {why}", file.display())))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let RegressionFile { what, marks, attempts, load, swarm, episodes } =
            toml::from_str(text).map_err(|error| error.to_string())?;
        if marks.is_empty() || attempts == 0 {
            return Err("a regression needs at least one mark and one attempt".to_owned());
        }
        let marks = marks.iter().map(|name| reach::parse_mark(name)).collect::<Result<_, _>>()?;
        let episode = |table: EpisodeTable| -> Episode {
            table.faults.into_iter().map(|timed| (timed.at, timed.fault)).collect()
        };
        let schedule = Schedule(episodes.into_iter().map(episode).collect());
        Ok(Self { what, marks, attempts, plan: Plan { swarm, lasts: load }, schedule })
    }

    /// Returns the run of an attempt. Attempts count from 1, and the first one has the timing of the seed itself.
    pub fn to_run(&self, attempt: u32, only: Option<BTreeSet<usize>>) -> RunConfig {
        let seed = self.plan.swarm.seed;
        let timing_seed = if attempt == 1 { seed } else { Rng::new(seed, &format!("attempt {attempt}")).seed() };
        RunConfig { plan: self.plan.clone(), schedule: self.schedule.clone(), timing_seed, only }
    }
}

/// Writes the text of the regression's file.
impl fmt::Display for Regression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = RegressionFile {
            what: self.what.clone(),
            marks: self.marks.iter().map(|mark| mark.name().to_owned()).collect(),
            attempts: self.attempts,
            load: self.plan.lasts,
            swarm: self.plan.swarm.clone(),
            episodes: Vec::new(),
        };
        writeln!(f, "# `highwater-sim --replay FILE` runs this regression. Times are in seconds.")?;
        f.write_str(&toml::to_string(&file).expect("a swarm serializes"))?;
        for episode in &self.schedule.0 {
            writeln!(f, "\n[[episodes]]\nfaults = [")?;
            for (at, fault) in episode {
                let mut line = String::new();
                let timed = TimedFault { at: *at, fault: fault.clone() };
                timed.serialize(ValueSerializer::new(&mut line)).expect("each fault of a schedule serializes");
                writeln!(f, "    {line},")?;
            }
            writeln!(f, "]")?;
        }
        Ok(())
    }
}
