//! One run of the simulation, under one seed.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use highwater_testkit::History;
use highwater_testkit::history::Event;
use highwater_testkit::oracle::{self, Anomaly, Expectations, Report, Suppressed, Violation};
use parking_lot::Mutex;

use crate::administration::Administrator;
use crate::cluster;
use crate::disks::{DiskWatch, SharedDiskWatch};
use crate::event_log::EventLog;
use crate::faults::{Fault, FaultInjector, MESSAGE_MAX, Plan, Schedule};
use crate::operator::Operator;
use crate::reach::failed_safety_check;
use crate::restore::Restore;
use crate::scaler::Scaler;
use crate::workloads::mix::Workload;
use crate::workloads::{CLIENT, Workloads};
use crate::world::World;

/// After the last fault everything must work again within this time.
const RECOVERY: Duration = Duration::from_secs(30);
/// The additional time for stock clients after a broker has died for good. An idle client notices that only when a
/// request on its old connection times out. That happens to the consumer of a pipeline, and then to its producer.
const STALE_CONNECTION_TIMEOUTS: Duration = Duration::from_secs(20);
/// Running brokers notice a restore of the metadata, and stop, within this time. Until then, the cluster only seems to
/// work.
const RESTORE_NOTICED_WITHIN: Duration = Duration::from_secs(3);
/// More simulated time than any run needs after its load.
const REST_MAX: Duration = Duration::from_secs(600);

/// What to run.
#[derive(Clone)]
pub struct RunConfig {
    pub plan: Plan,
    pub schedule: Schedule,
    /// Decides the latencies of the network, and the choices of tokio's scheduler.
    pub timing_seed: u64,
    /// If set, only the episodes with these numbers are injected.
    pub only: Option<BTreeSet<usize>>,
}

impl RunConfig {
    /// The time after the last fault within which all workloads must work again.
    fn recovery(&self) -> Duration {
        let pipelines = [Workload::KafkaClassicPipeline, Workload::KafkaConsumerPipeline];
        let has_stock_pipeline = pipelines.iter().any(|workload| self.plan.swarm.mix.contains(workload));
        if has_stock_pipeline && self.schedule.loses_broker() { RECOVERY + STALE_CONNECTION_TIMEOUTS } else { RECOVERY }
    }
}

pub struct Outcome {
    pub history: String,
    pub report: Report,
    /// The faults that were not injected, each with the number of its episode and the reason.
    pub left_out: Vec<(usize, Fault, &'static str)>,
}

/// What others see of a run while it is under way, or after it has failed. Clones belong to the same run.
#[derive(Clone)]
pub struct Progress {
    pub event_log: EventLog,
    pub history: History,
    /// The expectations of the last check. Set once the run has reached its end.
    expectations: Arc<OnceLock<Expectations>>,
    /// Set if the run was given up because something did not work again. The history does not show that.
    not_recovered: Arc<OnceLock<Violation>>,
    /// The checks that the watch of the disks has suppressed.
    pub suppressed: Arc<Mutex<Suppressed>>,
    is_beyond_model: Arc<AtomicBool>,
    /// Simulated milliseconds.
    simulated: Arc<AtomicU64>,
}

impl Default for Progress {
    fn default() -> Self {
        let history = History::timed_by(|| turmoil::sim_elapsed().unwrap_or_default());
        Self {
            event_log: EventLog::default(),
            history,
            expectations: Arc::default(),
            not_recovered: Arc::default(),
            suppressed: Arc::default(),
            is_beyond_model: Arc::default(),
            simulated: Arc::default(),
        }
    }
}

impl Progress {
    /// The simulated time that has passed.
    pub fn simulated(&self) -> Duration {
        Duration::from_millis(self.simulated.load(Ordering::Relaxed))
    }

    /// Returns the violation for which the run was given up, if something did not work again after the faults.
    pub fn not_recovered(&self) -> Option<Violation> {
        self.not_recovered.get().cloned()
    }

    /// Returns whether the faults have exceeded the fault model. Nothing is promised to clients then.
    pub fn is_beyond_model(&self) -> bool {
        self.is_beyond_model.load(Ordering::Relaxed)
    }

    pub fn leave_model(&self, at: Duration, why: &str) {
        self.is_beyond_model.store(true, Ordering::Relaxed);
        self.event_log.add_at(at, format!("the run leaves the fault model: {why}"));
    }

    pub fn set_simulated(&self, elapsed: Duration) {
        self.simulated.store(elapsed.as_millis() as u64, Ordering::Relaxed);
    }
}

/// Runs one seed.
///
/// Each run needs a process of its own, or the same seed does not give the same history. tokio numbers the tasks of a
/// process from one counter, and drops the tasks of a crashed host in an order that depends on their numbers.
///
/// # Panics
/// If a guarantee is broken, or the cluster does not work again after the faults.
pub fn run(task: &RunConfig, progress: &Progress) -> Outcome {
    let event_log = progress.event_log.clone();
    let mut sim = new_simulation(task.timing_seed, task.plan.lasts);
    let world = World::new(task.plan.swarm.clone());
    let schedule = &task.schedule;
    let nodes = cluster::build(&mut sim, &world, schedule.changes_brokers());
    let history = progress.history.clone();
    let scaler = schedule.changes_brokers().then(|| Scaler::new(&world, &nodes, &event_log));
    let watch = DiskWatch::start(&nodes, &world, progress);
    let operator = Operator::start(&mut sim, &world, &event_log, scaler, &watch);
    let work = Workloads::start(&mut sim, &world, &history, &operator, &event_log);
    let administrator = Administrator::start(&mut sim, &world, &history, &event_log);
    while !work.is_ready() {
        step(&mut sim, progress);
    }
    let start = sim.elapsed();
    event_log.add_at(start, format!("the load begins, with {}", world.swarm));
    let mut restore = world
        .swarm
        .mix
        .contains(&Workload::Tiered)
        .then(|| Restore::draw(&world, &nodes, &watch, &event_log, start..start + task.plan.lasts));
    let mut injector = FaultInjector::new(world.clone(), nodes.clone(), watch.clone());
    let mut agenda = schedule.agenda(task.only.as_ref());
    let mut left_out = Vec::new();
    let mut is_over = false;
    let mut last_fault = start;
    let mut load_end = start + task.plan.lasts;
    loop {
        let now = sim.elapsed();
        nodes.iter().for_each(|(host, node)| world.set_disk_time(host, node, now));
        let change = world.metadata.record_changes(&history, now);
        if !watch.borrow_mut().advance(now, change.as_ref()) {
            give_up(progress, &format!("at {now:?}: a check of the disks has failed"), "");
        }
        if let Some(what) = failed_safety_check().filter(|_| !progress.is_beyond_model()) {
            give_up(progress, &format!("at {now:?}: {what}"), "");
        }
        administrator.iter().for_each(|administrator| administrator.observe(now));
        restore.iter_mut().for_each(|restore| restore.advance(now));
        change.iter().for_each(|change| agenda.on_change(now - start, change));
        agenda.on_history(now - start, &history, || injector.stage(&world.swarm));
        while let Some((number, fault)) = agenda.next_due(now - start, || injector.stage(&world.swarm)) {
            if let Err(why) = injector.apply(&mut sim, &fault) {
                event_log.add_at(now, format!("[{number}] left out, because {why}: {fault}"));
                left_out.push((number, fault, why));
                continue;
            }
            event_log.add_at(now, format!("[{number}] {fault}"));
            record_fault(&history, &world.swarm.clients(), now, &fault);
            if let Fault::Crash { host, .. } = &fault {
                work.on_crash(host, now);
            } else if let Fault::Reconfigure(change) = fault {
                work.reconfigure(change);
            } else if fault == Fault::RestoreMetadata {
                load_end = load_end.max(now + RESTORE_NOTICED_WITHIN);
            }
            operator.enqueue(&fault);
            administrator.iter().for_each(|administrator| administrator.enqueue(&fault));
            last_fault = now;
        }
        if let Some(removed) = operator.take_removed() {
            injector.remove_controller(&mut sim, removed);
        }
        for reported in injector.advance(&mut sim) {
            event_log.add_at(sim.elapsed(), reported);
        }
        // Some faults end after the load should. The checks of recovery begin only after the last fault.
        if !is_over && sim.elapsed() >= load_end && agenda.is_empty() {
            operator.end_faults();
            is_over = administrator.as_ref().is_none_or(|administrator| administrator.is_done(now, last_fault));
            if is_over {
                event_log.add_at(now, "the load ends");
                work.stop();
                // The checks of recovery begin now, so their time counts from here.
                history.record_at(now, Event::Healed);
            } else if now > last_fault.max(load_end) + 2 * RECOVERY {
                give_up_recovery(progress, now, "the administrator can't complete a change of a topic");
            }
        }
        let is_recovery_overdue = agenda.is_empty() && now > last_fault.max(load_end) + RECOVERY;
        if step(&mut sim, progress) || (is_recovery_overdue && progress.is_beyond_model()) {
            break;
        }
    }
    if progress.is_beyond_model() {
        return Outcome { history: history.to_json_lines(), report: report_of(progress), left_out };
    }
    event_log.add_at(sim.elapsed(), "everything works again, and all records were read back");
    watch.borrow_mut().check_replicas(world.swarm.scrubs);
    if let Some(restore) = restore {
        run_restore(&mut sim, progress, restore, &world, &watch, &mut injector);
    }
    let expectations = progress.expectations.get_or_init(|| {
        let round_trip = Duration::from_millis(world.swarm.link.round_trip_ms);
        Expectations { knows_all_deletions: true, round_trip, ..Expectations::default() }
            .recovers(task.recovery(), work.signals())
    });
    let mut report = history.assert_keeps(expectations);
    report.suppressed.merge(&progress.suppressed.lock());
    Outcome { history: history.to_json_lines(), report, left_out }
}

/// Waits until the recovered cluster has uploaded all records, and restores a new cluster.
fn run_restore(
    sim: &mut turmoil::Sim<'_>,
    progress: &Progress,
    restore: Restore,
    world: &World,
    watch: &SharedDiskWatch,
    injector: &mut FaultInjector,
) {
    let history = &progress.history;
    let deadline = sim.elapsed() + RECOVERY;
    let log_ends = watch.borrow().tiered_log_ends();
    loop {
        let change = world.metadata.record_changes(history, sim.elapsed());
        watch.borrow_mut().advance(sim.elapsed(), change.as_ref());
        let lacks_backup = || (!restore.has_backup()).then(|| "the bucket lacks a catalog or a snapshot".to_owned());
        let Some(missing) = watch.borrow().tier_behind(&log_ends).or_else(lacks_backup) else { break };
        if sim.elapsed() > deadline {
            give_up_recovery(progress, sim.elapsed(), &missing);
        }
        // Brokers may only now notice a restore of the metadata, after which they stop and must be started again.
        for reported in injector.advance(sim) {
            progress.event_log.add_at(sim.elapsed(), reported);
        }
        step(sim, progress);
    }
    restore.start(sim, history);
    while !step(sim, progress) {}
}

/// Adds a fault to the history.
fn record_fault(history: &History, clients: &[String], at: Duration, fault: &Fault) {
    history.record_at(at, Event::Fault { what: fault.to_string() });
    match fault {
        Fault::RestoreMetadata => history.record_at(at, Event::MetadataRestored),
        Fault::Lasts { host, is_silent } => {
            history.record_at(at, Event::LastingFault { node: host.clone(), is_silent: *is_silent });
        }
        Fault::HasLasted => history.record_at(at, Event::LastingFaultEnds),
        _ => {}
    }
    if may_set_cluster_time_back(fault, clients) {
        history.record_at(at, Event::ClusterTimeInDoubt);
    }
    if let Fault::Clock { host, ms } = fault {
        let is_wrong = *ms != 0;
        // The other clients write to no topic with retention, and no check depends on their clocks.
        if host == CLIENT {
            history.record_at(at, Event::WriterClock { is_wrong });
        } else if !clients.contains(host) {
            history.record_at(at, Event::NodeClock { node: host.clone(), is_wrong });
        }
    }
}

/// Returns whether the fault changes the clock of a node, or begins or ends a delay of heartbeats.
fn may_set_cluster_time_back(fault: &Fault, clients: &[String]) -> bool {
    let is_node = |host: &String| !clients.contains(host);
    match fault {
        Fault::Clock { host, .. }
        | Fault::Hang { host }
        | Fault::Pause { host }
        | Fault::Resume { host }
        | Fault::ReleaseConnections { host } => is_node(host),
        Fault::Hold { a, b } | Fault::Release { a, b } | Fault::Delay { a, b, .. } | Fault::NoDelay { a, b } => {
            is_node(a) && is_node(b)
        }
        _ => false,
    }
}

/// Creates a simulation without hosts, for a load that takes the time `lasts`.
pub fn new_simulation<'a>(timing_seed: u64, lasts: Duration) -> turmoil::Sim<'a> {
    turmoil::Builder::new()
        .rng_seed(timing_seed)
        .simulation_duration(lasts + REST_MAX)
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_micros(100))
        .max_message_latency(MESSAGE_MAX)
        .tcp_capacity(4096)
        .build()
}

fn step(sim: &mut turmoil::Sim<'_>, progress: &Progress) -> bool {
    progress.set_simulated(sim.elapsed());
    match catch_unwind(AssertUnwindSafe(|| sim.step())) {
        Ok(Ok(is_over)) => is_over,
        // A client has given up, which is no failure beyond the fault model.
        Ok(Err(_)) if progress.is_beyond_model() => true,
        Err(_) if progress.is_beyond_model() && progress.history.has_failed_client() => true,
        Ok(Err(error)) => give_up_recovery(progress, sim.elapsed(), &error.to_string()),
        // The panic's place and message are printed already.
        Err(_) => give_up(progress, &format!("at {:?}: a panic", sim.elapsed()), ""),
    }
}

/// Ends a run in which something does not work again after the faults.
fn give_up_recovery(progress: &Progress, at: Duration, why: &str) -> ! {
    let anomaly = Anomaly::NotRecovered;
    let promise = anomaly.promise();
    let violation = progress.not_recovered.get_or_init(|| Violation { promise, anomaly, at, what: why.to_owned() });
    give_up(progress, &format!("at {:.3} s: {why}", at.as_secs_f64()), &format!("\n {promise}\n  {violation}"))
}

/// Ends a run that could not be finished. The panic has the violations that the history shows so far, because they
/// may tell why.
fn give_up(progress: &Progress, why: &str, also: &str) -> ! {
    let report = report_so_far(progress);
    panic!("{why}; {report}{also}\n{}", progress.history.left_in_a_file())
}

/// The report on a run, even if it was cut off. The gravest violation is the first.
pub fn report_of(progress: &Progress) -> Report {
    let mut report = match progress.expectations.get() {
        Some(expectations) => oracle::check(&progress.history.events(), expectations),
        None => report_so_far(progress),
    };
    report.suppressed.merge(&progress.suppressed.lock());
    report
}

/// Checks the history of a run that was cut off, or has left the fault model.
fn report_so_far(progress: &Progress) -> Report {
    let mut events = progress.history.events();
    let mut report = oracle::check(&events, &Expectations::default());
    if progress.is_beyond_model() {
        events.retain(|timed| matches!(timed.event, Event::WrongOnDisk { .. }));
        report.violations = oracle::check(&events, &Expectations::default()).violations;
        report.suppressed = Suppressed::default();
    }
    // Requests were cut off with the run, so missing responses are not a violation.
    report.violations.retain(|violation| violation.anomaly != Anomaly::AwaitingResponse);
    report
}
