//! The faults of both clusters, and of the network between them. Faults overlap: a node runs, and a link works, when no
//! active fault affects it.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use highwater_storage::sim::SimDisk;

use super::CLIENT;
use super::clusters::Clusters;
use crate::event_log::EventLog;
use crate::node::Node;
use crate::rng::Rng;

/// The time until a process that has ended by itself is started again.
const RESTART_DELAY: Duration = Duration::from_millis(200);
const DAY_MS: i64 = 24 * 3600 * 1000;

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
    /// The node's calls to its disk wait, and so do its messages to and from the other hosts, which are in the list.
    Pause(String, Vec<String>),
    /// The node's calls to its disk wait.
    SlowDisk(String),
    FullDisks(Vec<String>),
    /// The node's wall clock is off by these milliseconds.
    WrongClock(String, i64),
    /// The broker is killed, and finds this corruption when it starts again.
    BadDisk(String, Corruption),
}

/// The fault of the one bad disk of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Corruption {
    Emptied,
    /// The disk is restored from a snapshot that was taken when random faults began.
    Restored,
    /// A bit is flipped in one of the segments.
    FlippedBit,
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
    /// The fault model allows only one.
    has_bad_disk: Cell<bool>,
}

impl Fault {
    fn hosts_down(&self) -> &[String] {
        match self {
            Self::Kill(hosts) | Self::PowerLoss(hosts) | Self::ShutDown(hosts) => hosts,
            Self::BadDisk(host, _) => std::slice::from_ref(host),
            Self::Cut(..)
            | Self::Hold(..)
            | Self::Pause(..)
            | Self::SlowDisk(_)
            | Self::FullDisks(_)
            | Self::WrongClock(..) => &[],
        }
    }

    fn links(&self) -> Vec<(&str, &str)> {
        match self {
            Self::Cut(from, to) | Self::Hold(from, to) => {
                from.iter().flat_map(|a| to.iter().map(move |b| (a.as_str(), b.as_str()))).collect()
            }
            Self::Pause(host, others) => others.iter().map(|other| (host.as_str(), other.as_str())).collect(),
            Self::Kill(_)
            | Self::PowerLoss(_)
            | Self::ShutDown(_)
            | Self::SlowDisk(_)
            | Self::FullDisks(_)
            | Self::WrongClock(..)
            | Self::BadDisk(..) => Vec::new(),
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
            Self::Pause(host, _) => write!(f, "pause of {host}"),
            Self::SlowDisk(host) => write!(f, "slow disk of {host}"),
            Self::FullDisks(hosts) => write!(f, "full disk of {}", hosts.join(", ")),
            Self::WrongClock(host, ms) => write!(f, "clock of {host} off by {ms} ms"),
            Self::BadDisk(host, corruption) => write!(f, "bad disk of {host}: {corruption:?}"),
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
            has_bad_disk: Cell::new(false),
        }
    }

    /// Lets random faults begin from now on, for the time `lasts`. Replaces the last such call.
    pub fn inject_random(&self, scope: Scope, lasts: Duration) {
        if self.random.replace((scope, self.now.get() + lasts)).1.is_zero() {
            self.clusters.target.nodes.values().filter_map(Node::disk).for_each(SimDisk::keep_copy);
        }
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
        let has_wrong_clock = self.active.borrow().iter().any(|fault| matches!(fault, Fault::WrongClock(..)));
        match rng.below(18) {
            0..3 => Fault::Kill(vec![host]),
            3..5 => Fault::PowerLoss(vec![host]),
            5 => Fault::PowerLoss(cluster.hosts()),
            6 => Fault::ShutDown(vec![host]),
            // Clients and the other cluster still reach the node, which may believe that it leads.
            7..9 => separation(vec![host], others),
            9..11 => {
                let all = self.clusters.nodes().map(|(other, _)| other.clone()).chain([CLIENT.to_owned()]);
                Fault::Pause(host.clone(), all.filter(|other| *other != host).collect())
            }
            11 => Fault::SlowDisk(host),
            12 => Fault::FullDisks(some(cluster.brokers())),
            13 if !has_wrong_clock => Fault::WrongClock(host, rng.pick(&[-2 * DAY_MS, -60_000, 60_000, 2 * DAY_MS])),
            14 if !self.has_bad_disk.replace(true) => {
                let corruption = rng.pick(&[Corruption::Emptied, Corruption::Restored, Corruption::FlippedBit]);
                Fault::BadDisk(rng.pick(&target.brokers()), corruption)
            }
            _ => separation(some(source.brokers()), some(target.brokers())),
        }
    }

    fn apply(&self, sim: &mut turmoil::Sim<'_>, fault: &Fault) {
        self.active.borrow_mut().push(fault.clone());
        match fault {
            Fault::Kill(hosts) => hosts.iter().for_each(|host| self.kill(sim, host, false)),
            Fault::PowerLoss(hosts) => hosts.iter().for_each(|host| self.kill(sim, host, true)),
            Fault::ShutDown(hosts) => hosts.iter().for_each(|host| self.clusters.node(host).switch.stop()),
            Fault::BadDisk(host, corruption) => {
                self.kill(sim, host, false);
                self.corrupt(self.clusters.node(host).disk().expect("a broker has a disk"), *corruption);
            }
            Fault::WrongClock(host, ms) => self.set_skew(host, *ms),
            Fault::Cut(..) | Fault::Hold(..) | Fault::Pause(..) | Fault::SlowDisk(_) | Fault::FullDisks(_) => {}
        }
        fault.links().iter().for_each(|(a, b)| self.update_link(sim, a, b));
        self.update_disks(fault);
    }

    fn corrupt(&self, disk: &SimDisk, corruption: Corruption) {
        match corruption {
            Corruption::Emptied => disk.replace(),
            Corruption::Restored => {
                disk.put_back();
                disk.sync_all();
            }
            Corruption::FlippedBit => {
                let mut segments = disk.files();
                segments.retain(|file| file.extension().is_some_and(|extension| extension == "log"));
                if let Some(segment) = disk.one_of(&segments) {
                    disk.flip_random_bit(segment).expect("the file exists");
                }
            }
        }
    }

    fn set_skew(&self, host: &str, ms: i64) {
        [&self.clusters.source, &self.clusters.target].iter().for_each(|cluster| cluster.world.set_skew(host, ms));
    }

    /// Brings the disks that a fault concerns into the state that the active faults ask for.
    fn update_disks(&self, fault: &Fault) {
        let active = self.active.borrow();
        if let Fault::Pause(host, _) | Fault::SlowDisk(host) = fault {
            let stalls = |other: &Fault| matches!(other, Fault::Pause(hit, _) | Fault::SlowDisk(hit) if hit == host);
            self.clusters.node(host).stall(active.iter().any(stalls));
        }
        if let Fault::FullDisks(hosts) = fault {
            for host in hosts {
                let is_full = active.iter().any(|other| matches!(other, Fault::FullDisks(hit) if hit.contains(host)));
                let disk = self.clusters.node(host).disk().expect("a broker has a disk");
                disk.set_capacity(if is_full { disk.used_bytes() } else { u64::MAX });
            }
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
        if let Fault::WrongClock(host, _) = fault {
            self.set_skew(host, 0);
        }
        self.update_disks(fault);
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
