//! `highwater-sim --mirror`: two clusters, of which one mirrors the other, under faults on both. Checks M1 to M4.
//!
//! `scenario` is the operator's part of a run, `clients` has the applications, and `oracle` judges what they have seen.

mod clients;
mod clusters;
mod faults;
mod logs;
mod oracle;
mod scenario;

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use highwater_tests::summary::Summary;
use highwater_types::reach;

use self::clusters::Clusters;
use self::faults::Faults;
use self::oracle::Oracle;
use self::scenario::Scenario;
use crate::args::Args;
use crate::one::{run_watched, simulated_text};
use crate::run::{Progress, new_simulation};
use crate::size::Size;
use crate::verdict::Verdict;

/// The host of the operator and of all applications.
const CLIENT: &str = "client";

/// The way in which a run ends the mirroring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Ending {
    /// The applications move to the target, while the source's producers still write.
    CutOver,
    /// The source dies, and the applications continue at the target.
    FailOver,
    /// The source loses records that the mirror has copied.
    UncleanElection,
    /// A topic is deleted at the source, and created again.
    RecreatedTopic,
    /// The mirror goes on, while the source deletes old records and the target's disks are full for a while.
    Standby,
}

impl Ending {
    /// Consecutive seeds take turns. Cut-overs have two of six, because they have the most steps that a fault can hit.
    fn of(seed: u64) -> Self {
        [Self::CutOver, Self::CutOver, Self::FailOver, Self::UncleanElection, Self::RecreatedTopic, Self::Standby]
            [(seed % 6) as usize]
    }

    pub fn name(self) -> String {
        self.to_possible_value().expect("no ending is skipped").get_name().to_owned()
    }
}

/// Runs one seed in this process, and prints its result. Without an `ending`, the seed decides.
pub fn run(args: &Args, ending: Option<Ending>) -> io::Result<Verdict> {
    if !matches!(args.faults.text.as_str(), "all" | "none") {
        return Err(io::Error::other("with --mirror, --faults is either all or none"));
    }
    let seed = args.seed.unwrap_or(1);
    let ending = ending.unwrap_or_else(|| Ending::of(seed));
    let has_random_faults = !args.faults.set.is_empty();
    let began = Instant::now();
    let progress = Progress::default();
    let oracle = Oracle::new(&progress.event_log);
    let judge = oracle.clone();
    let simulation = move |progress: &Progress| simulate(seed, ending, has_random_faults, &judge, progress);
    let panic = run_watched(seed, args.log.clone(), &progress, simulation)?.err();
    let violations = oracle.violations();
    let failure = violations.first().map(|first| format!("{}: {}", first.guarantee, first.what)).or(panic);
    let verdict = Verdict::passed_if(failure.is_none());
    let arguments = args.to_repeat(seed, None).join(" ");
    if args.json {
        let marks = reach::reached().map(|mark| mark.name().to_owned()).collect();
        let summary = Summary { seed, arguments, size: Size::Small.to_string(), failure, violations, marks };
        println!("{}", serde_json::to_string(&summary)?);
        return Ok(verdict);
    }
    if failure.is_some() || !args.brief {
        progress.event_log.print();
    }
    let simulated = simulated_text(progress.simulated(), began.elapsed());
    let ending = ending.name();
    match failure {
        None => println!("seed {seed} passed: {ending}; {}; {simulated}", oracle.totals()),
        Some(why) => {
            println!("seed {seed} FAILED: {ending}; {simulated}: {why}\nrun it again with: highwater-sim {arguments}")
        }
    }
    Ok(verdict)
}

fn simulate(seed: u64, ending: Ending, has_random_faults: bool, oracle: &Oracle, progress: &Progress) {
    let mut sim = new_simulation(seed, Duration::ZERO);
    let clusters = Rc::new(Clusters::start(&mut sim, seed));
    let faults = Rc::new(Faults::new(seed, &clusters, &progress.event_log, has_random_faults));
    let scenario =
        Scenario::run(seed, ending, clusters, Rc::clone(&faults), oracle.clone(), progress.event_log.clone());
    sim.client(CLIENT, async move {
        Box::pin(scenario).await;
        Ok(())
    });
    loop {
        faults.advance(&mut sim);
        progress.set_simulated(sim.elapsed());
        assert_eq!(crate::reach::failed_safety_check(), None, "at {:?}", sim.elapsed());
        if sim.step().unwrap_or_else(|error| panic!("at {:?}: {error}", sim.elapsed())) {
            return;
        }
    }
}
