//! Runs a script on [`Machines`]: one client that injects its own faults, and checks their outcome.

use std::error::Error;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use highwater_broker::BrokerConfig;
use tokio::time::{sleep, timeout};

use crate::args::Args;
use crate::event_log::EventLog;
use crate::machines::Machines;
use crate::one::{run_watched, simulated_text};
use crate::run::{Progress, new_simulation};
use crate::verdict::Verdict;
use crate::workloads::CLIENT;

pub type Checked<T = ()> = Result<T, Box<dyn Error>>;

/// The longest time for which a script waits for one step.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Runs one seed in this process, and prints its result. `configure` changes the config of each broker.
pub fn run<F: Future<Output = Checked> + 'static>(
    args: &Args,
    configure: fn(&mut BrokerConfig),
    script: impl FnOnce(u64, Rc<Machines>, EventLog) -> F + Send + 'static,
) -> io::Result<Verdict> {
    let seed = args.seed.unwrap_or(1);
    let began = Instant::now();
    let progress = Progress::default();
    let simulation = move |progress: &Progress| simulate(seed, progress, configure, script);
    let failure = run_watched(seed, args.log.clone(), &progress, simulation)?.err();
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

fn simulate<F: Future<Output = Checked> + 'static>(
    seed: u64,
    progress: &Progress,
    configure: fn(&mut BrokerConfig),
    script: impl FnOnce(u64, Rc<Machines>, EventLog) -> F,
) {
    let mut sim = new_simulation(seed, Duration::ZERO);
    let machines = Rc::new(Machines::start(&mut sim, seed, configure));
    sim.client(CLIENT, Box::pin(script(seed, Rc::clone(&machines), progress.event_log.clone())));
    loop {
        machines.advance(&mut sim);
        progress.set_simulated(sim.elapsed());
        assert_eq!(crate::reach::failed_safety_check(), None, "at {:?}", sim.elapsed());
        if sim.step().unwrap_or_else(|error| panic!("at {:?}: {error}", sim.elapsed())) {
            return;
        }
    }
}

/// Waits until `condition` holds. Fails after [`PATIENCE`].
pub async fn until(what: &str, condition: impl Fn() -> bool) -> Checked {
    let wait = async {
        while !condition() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, wait).await.map_err(|_| format!("waited in vain until {what}").into())
}
