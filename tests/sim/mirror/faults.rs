//! The faults of both clusters, and of the network between them. Faults overlap: a node runs, and a link works, when no
//! active fault affects it.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use super::CLIENT;
use super::clusters::Clusters;
use crate::event_log::EventLog;
use crate::rng::Rng;

/// The time until a process that has ended by itself is started again.
const RESTART_DELAY: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    Kill(Vec<String>),
    /// Data that was not synced is lost, and connections are not closed.
    PowerLoss(Vec<String>),
    ShutDown(Vec<String>),
    /// Messages between the two sets of hosts are lost. Their connections are reset when the fault ends.
    Cut(Vec<String>, Vec<String>),
    /// Messages between the two sets of hosts arrive when the fault ends.
    Hold(Vec<String>, Vec<String>),
}

/// The clusters that random faults hit. The network between them counts as a part of the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    Both,
    Target,
}

/// The beginning or the end of a fault.
struct Step {
    at: Duration,
    begins: bool,
    fault: Fault,
}

/// The scenario asks for faults from within the simulation, and [`Faults::advance`] injects them from outside.
pub struct Faults {
    clusters: Rc<Clusters>,
    event_log: EventLog,
    rng: Rng,
    has_random_faults: bool,
    /// The scope of random faults, and the time until which they begin.
    random: Cell<(Scope, Duration)>,
    next_random_at: Cell<Duration>,
    now: Cell<Duration>,
    agenda: RefCell<Vec<Step>>,
    active: RefCell<Vec<Fault>>,
}

impl Fault {
    fn hosts_down(&self) -> &[String] {
        match self {
            Self::Kill(hosts) | Self::PowerLoss(hosts) | Self::ShutDown(hosts) => hosts,
            Self::Cut(..) | Self::Hold(..) => &[],
        }
    }

    fn links(&self) -> Vec<(&str, &str)> {
        match self {
            Self::Cut(from, to) | Self::Hold(from, to) => {
                from.iter().flat_map(|a| to.iter().map(move |b| (a.as_str(), b.as_str()))).collect()
            }
            Self::Kill(_) | Self::PowerLoss(_) | Self::ShutDown(_) => Vec::new(),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(hosts) => write!(f, "kill of {}", hosts.join(", ")),
            Self::PowerLoss(hosts) => write!(f, "power loss of {}", hosts.join(", ")),
            Self::ShutDown(hosts) => write!(f, "shutdown of {}", hosts.join(", ")),
            Self::Cut(from, to) => write!(f, "cut between {} and {}", from.join(", "), to.join(", ")),
            Self::Hold(from, to) => write!(f, "delay between {} and {}", from.join(", "), to.join(", ")),
        }
    }
}

impl Faults {
    pub fn new(seed: u64, clusters: &Rc<Clusters>, event_log: &EventLog, has_random_faults: bool) -> Self {
        Self {
            clusters: Rc::clone(clusters),
            event_log: event_log.clone(),
            rng: Rng::new(seed, "faults"),
            has_random_faults,
            random: Cell::new((Scope::Both, Duration::ZERO)),
            next_random_at: Cell::default(),
            now: Cell::default(),
            agenda: RefCell::default(),
            active: RefCell::default(),
        }
    }

    /// Lets random faults begin from now on, for the time `lasts`. Replaces the last such call.
    pub fn inject_random(&self, scope: Scope, lasts: Duration) {
        self.random.set((scope, self.now.get() + lasts));
    }

    /// Begins a fault after `delay`, and ends it `lasts` later.
    pub fn inject(&self, fault: Fault, delay: Duration, lasts: Duration) {
        self.schedule(delay, true, fault.clone());
        self.schedule(delay + lasts, false, fault);
    }

    /// Begins a fault that lasts until [`Self::end`].
    pub fn begin(&self, fault: &Fault) {
        self.schedule(Duration::ZERO, true, fault.clone());
    }

    pub fn end(&self, fault: &Fault) {
        self.schedule(Duration::ZERO, false, fault.clone());
    }

    /// Returns whether no fault is about to begin or to end.
    pub fn is_calm(&self) -> bool {
        self.agenda.borrow().is_empty() && self.now.get() >= self.random.get().1
    }

    /// Carries out the steps that are due, and restarts the processes that have ended by themselves.
    pub fn advance(&self, sim: &mut turmoil::Sim<'_>) {
        let now = sim.elapsed();
        self.now.set(now);
        let (scope, until) = self.random.get();
        if self.has_random_faults && (self.next_random_at.get()..until).contains(&now) {
            self.next_random_at.set(now + self.rng.millis(100..1_500));
            self.inject(self.draw(scope), Duration::ZERO, self.rng.millis(10..self.rng.pick(&[300, 1_500, 4_500])));
        }
        for (host, node) in self.clusters.nodes() {
            if let Some(why) = node.switch.take_end() {
                self.event_log.add_at(now, format!("{host} has ended: {why}"));
                self.inject(Fault::Kill(vec![host.clone()]), Duration::ZERO, RESTART_DELAY);
            }
        }
        let due: Vec<Step> = self.agenda.borrow_mut().extract_if(.., |step| step.at <= now).collect();
        for Step { begins, fault, .. } in due {
            self.event_log.add_at(now, format!("{}: {fault}", if begins { "begins" } else { "ends" }));
            if begins { self.apply(sim, &fault) } else { self.repair(sim, &fault) }
        }
    }

    fn schedule(&self, delay: Duration, begins: bool, fault: Fault) {
        self.agenda.borrow_mut().push(Step { at: self.now.get() + delay, begins, fault });
    }

    fn draw(&self, scope: Scope) -> Fault {
        let Clusters { source, target } = &*self.clusters;
        let rng = &self.rng;
        let cluster = if scope == Scope::Both && rng.chance(50) { source } else { target };
        let host = rng.pick(&cluster.hosts());
        let others = cluster.hosts().into_iter().filter(|other| *other != host).collect();
        let some = |hosts: Vec<String>| if rng.chance(50) { vec![rng.pick(&hosts)] } else { hosts };
        let separation = if rng.chance(50) { Fault::Cut } else { Fault::Hold };
        match rng.below(12) {
            0..3 => Fault::Kill(vec![host]),
            3..5 => Fault::PowerLoss(vec![host]),
            5 => Fault::PowerLoss(cluster.hosts()),
            6 => Fault::ShutDown(vec![host]),
            // Clients and the other cluster still reach the node, which may believe that it leads.
            7..9 => separation(vec![host], others),
            _ => separation(some(source.brokers()), some(target.brokers())),
        }
    }

    fn apply(&self, sim: &mut turmoil::Sim<'_>, fault: &Fault) {
        self.active.borrow_mut().push(fault.clone());
        match fault {
            Fault::Kill(hosts) => hosts.iter().for_each(|host| self.kill(sim, host, false)),
            Fault::PowerLoss(hosts) => hosts.iter().for_each(|host| self.kill(sim, host, true)),
            Fault::ShutDown(hosts) => hosts.iter().for_each(|host| self.clusters.node(host).switch.stop()),
            Fault::Cut(..) | Fault::Hold(..) => fault.links().iter().for_each(|(a, b)| self.update_link(sim, a, b)),
        }
    }

    fn repair(&self, sim: &mut turmoil::Sim<'_>, fault: &Fault) {
        let index = self.active.borrow().iter().position(|active| active == fault).expect("the fault has begun");
        self.active.borrow_mut().remove(index);
        for host in fault.hosts_down() {
            if !self.active.borrow().iter().any(|other| other.hosts_down().contains(host)) {
                // A shutdown may still be in progress.
                self.kill(sim, host, false);
                sim.bounce(host.as_str());
            }
        }
        let links = fault.links();
        links.iter().for_each(|(a, b)| self.update_link(sim, a, b));
        if matches!(fault, Fault::Cut(..)) {
            self.clusters.source.world.connections.reset(|a, b| links.contains(&(a, b)));
        }
    }

    fn kill(&self, sim: &mut turmoil::Sim<'_>, host: &str, power_loss: bool) {
        // After a power loss nobody closes the host's connections, so its links are cut during the crash.
        let hosts = self.clusters.nodes().map(|(other, _)| other.as_str()).chain([CLIENT]);
        let uninformed: Vec<&str> = hosts.filter(|other| power_loss && *other != host).collect();
        uninformed.iter().for_each(|other| sim.partition(host, *other));
        sim.crash(host);
        uninformed.iter().for_each(|other| self.update_link(sim, host, other));
        let node = self.clusters.node(host);
        node.crash(power_loss);
        node.switch.take_end();
    }

    /// Brings a link into the state that the active faults ask for.
    fn update_link(&self, sim: &turmoil::Sim<'_>, a: &str, b: &str) {
        let active = self.active.borrow();
        let is_hit = |fault: &&Fault| fault.links().iter().any(|link| [(a, b), (b, a)].contains(link));
        let (cuts, holds): (Vec<_>, Vec<_>) =
            active.iter().filter(is_hit).partition(|fault| matches!(fault, Fault::Cut(..)));
        if holds.is_empty() {
            sim.release(a, b);
            sim.repair(a, b);
        } else {
            sim.hold(a, b);
        }
        if !cuts.is_empty() {
            sim.partition(a, b);
        }
    }
}
