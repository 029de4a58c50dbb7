//! `highwater-sim --clocks`: three machines that are each a controller and a broker, over ten days. On two days
//! one machine's clock is a month off while other machines restart.
//!
//! No record may go before its retention has passed, whatever its timestamp is, and none may stay for much longer. No
//! commit may be stamped with a time that has already passed, and no job may come early.

mod machines;
mod scenario;

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use self::machines::Machines;
use self::scenario::Scenario;
use crate::args::Args;
use crate::one::{run_watched, simulated_text};
use crate::run::{Progress, new_simulation};
use crate::verdict::Verdict;
use crate::workloads::CLIENT;

/// Runs one seed in this process, and prints its result.
pub fn run(args: &Args) -> io::Result<Verdict> {
    let seed = args.seed.unwrap_or(1);
    let began = Instant::now();
    let progress = Progress::default();
    let failure = run_watched(seed, args.log.clone(), &progress, move |progress| simulate(seed, progress))?.err();
    if failure.is_some() || !args.brief {
        progress.event_log.print();
    }
    let simulated = simulated_text(progress.simulated(), began.elapsed());
    let arguments = args.to_repeat(seed, None).join(" ");
    match &failure {
        None => println!("seed {seed} passed: {simulated}"),
        Some(why) => println!("seed {seed} FAILED: {simulated}: {why}\nrun it again with: highwater-sim {arguments}"),
    }
    Ok(Verdict::passed_if(failure.is_none()))
}

fn simulate(seed: u64, progress: &Progress) {
    let mut sim = new_simulation(seed, Duration::ZERO);
    let machines = Rc::new(Machines::start(&mut sim, seed));
    let scenario = Scenario::run(seed, Rc::clone(&machines), progress.event_log.clone());
    sim.client(CLIENT, async move { Box::pin(scenario).await });
    loop {
        machines.advance(&mut sim);
        progress.set_simulated(sim.elapsed());
        assert_eq!(crate::reach::failed_safety_check(), None, "at {:?}", sim.elapsed());
        if sim.step().unwrap_or_else(|error| panic!("at {:?}: {error}", sim.elapsed())) {
            return;
        }
    }
}
