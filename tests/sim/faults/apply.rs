//! Injects faults into the simulated cluster. Faults overlap: a link works when no fault cuts it any more, and a node
//! runs when no fault keeps it down.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_storage::sim::{SimDisk, SimLatency};
use highwater_testkit::oracle::disks::Harm;

use super::disk_faults::{DiskFaults, Injected};
use super::expand::Stage;
use super::{BrokerChange, BucketFault, FAR_AHEAD_MS, Fault, Way};
use crate::cluster::{Nodes, broker_host, broker_of, controller_host};
use crate::disks::SharedDiskWatch;
use crate::node::{Node, Storage};
use crate::swarm::Swarm;
use crate::world::World;

/// How long it takes until a process that has ended by itself is started again, as systemd or Kubernetes do it.
const RESTART_DELAY: Duration = Duration::from_millis(200);
/// A clean shutdown must not take longer, whatever else is wrong. `highwater server` gives up after the same time.
const SHUTDOWN_MAX: Duration = Duration::from_secs(60);
/// The longest time that a message takes when nothing delays it.
pub const MESSAGE_MAX: Duration = Duration::from_millis(3);

#[derive(Default)]
struct Link {
    /// How many faults cut the link from the first host to the second, and from the second to the first.
    cuts: [u32; 2],
    held: u32,
    is_held: bool,
}

/// Injects faults, and keeps account of those that are active.
pub struct FaultInjector {
    world: World,
    nodes: Nodes,
    /// The hosts of all nodes and clients.
    hosts: Vec<String>,
    /// The links by their two hosts, in alphabetical order.
    links: BTreeMap<(String, String), Link>,
    /// How many faults keep a host down.
    down: BTreeMap<String, u32>,
    /// Hosts that will die at a call to their disk: how many faults want that, and whether power is lost.
    dying: BTreeMap<String, (u32, bool)>,
    /// Processes that have ended by themselves, and when they are started again.
    ended: BTreeMap<String, Duration>,
    /// Nodes that were told to stop, and when.
    stopping: BTreeMap<String, Duration>,
    /// For each host, how many faults let calls to its disk fail, and whether syncs are among these calls.
    failing_disks: BTreeMap<String, (u32, bool)>,
    /// The host whose clock is weeks ahead.
    far_ahead: Option<String>,
    bucket_faults: Vec<BucketFault>,
    watch: SharedDiskWatch,
    disk_faults: DiskFaults,
}

impl FaultInjector {
    pub fn new(world: World, nodes: Nodes, watch: SharedDiskWatch) -> Self {
        let hosts = nodes.keys().cloned().chain(world.swarm.clients()).collect();
        Self {
            disk_faults: DiskFaults::new(world.clone(), nodes.clone(), watch.clone()),
            watch,
            world,
            nodes,
            hosts,
            links: BTreeMap::new(),
            down: BTreeMap::new(),
            dying: BTreeMap::new(),
            ended: BTreeMap::new(),
            stopping: BTreeMap::new(),
            failing_disks: BTreeMap::new(),
            far_ahead: None,
            bucket_faults: Vec::new(),
        }
    }

    /// The state by which actions choose their targets.
    pub fn stage<'a>(&self, swarm: &'a Swarm) -> Stage<'a> {
        let is_active = |(host, node): &(&String, &Node)| node.switch.is_active() && !self.down.contains_key(*host);
        Stage {
            swarm,
            image: self.world.metadata.newest(),
            brokers: self.watch.borrow().brokers_in_use(),
            down: self.down.keys().filter_map(|host| broker_of(host)).collect(),
            active_controller: self.nodes.iter().find(is_active).map(|(host, _)| host.clone()),
        }
    }

    /// Injects a fault, or says why it is left out.
    pub fn apply(&mut self, sim: &mut turmoil::Sim<'_>, fault: &Fault) -> Injected {
        match fault {
            Fault::Crash { host, power_loss } => self.keep_down(sim, host, *power_loss),
            Fault::CrashAtCall { host, calls, power_loss } => {
                if let Some(node) = self.nodes.get(host) {
                    node.die_after_calls(*calls);
                    let death = self.dying.entry(host.clone()).or_default();
                    *death = (death.0 + 1, *power_loss);
                }
            }
            Fault::Restart { host } => self.restart(sim, host),
            Fault::Stop { host } => self.stop(sim, host),
            Fault::ShutDown { host } => {
                self.stop(sim, host);
                self.ended.remove(host);
                *self.down.entry(host.clone()).or_default() += 1;
            }
            Fault::Hang { host } => self.hang(sim, host, true),
            Fault::Pause { host } => self.pause(sim, host),
            Fault::SlowSyncs { host, ms } => self.with_disk(host, |disk| disk.set_latency(with_syncs_up_to(*ms))),
            Fault::StallDisk { host, is_stalled } => self.node(host).stall(*is_stalled),
            Fault::StallConnections { host, peers } => self.world.connections.stall(host, peers),
            Fault::ReleaseConnections { host } => self.world.connections.release(host),
            Fault::Aimed(_) | Fault::Lasts { .. } | Fault::HasLasted => {}
            Fault::Resume { host } => self.hang(sim, host, false),
            Fault::FullDisk { host } => self.with_disk(host, |disk| disk.set_capacity(disk.used_bytes())),
            Fault::Space { host } => self.with_disk(host, |disk| disk.set_capacity(u64::MAX)),
            Fault::FailSyncs { host } => self.fail_disk(host, true, |disk| disk.fail_syncs(Some(""))),
            Fault::FailWrites { host } => self.fail_disk(host, false, |disk| disk.fail_writes(Some(""))),
            Fault::FailReads { host } => self.fail_disk(host, false, |disk| disk.fail_reads(Some(""))),
            Fault::DiskWorks { host } => self.repair_disk(sim, host),
            Fault::NewDisk { host }
            | Fault::RemoveFiles { host }
            | Fault::BadFile { host, .. }
            | Fault::CopyDisk { host }
            | Fault::PutDiskBack { host }
            | Fault::Unmount { host, .. } => {
                self.cut_shutdown_short(sim, host);
                return self.disk_faults.apply(fault, self.down.contains_key(host));
            }
            Fault::SwapDisks { a, b } => {
                [a, b].iter().for_each(|host| self.cut_shutdown_short(sim, host));
                return self.disk_faults.apply(fault, true);
            }
            Fault::Remount { host } => {
                // Another action may have displaced the disk, so that not all of these hosts are down.
                let hosts = self.disk_faults.remounted_with(host);
                hosts.iter().for_each(|host| self.keep_down(sim, host, false));
                self.disk_faults.remount(host)?;
                hosts.iter().for_each(|host| self.restart(sim, host));
            }
            Fault::FlipBit { .. }
            | Fault::FlipNewestBits { .. }
            | Fault::FlipOldBit { .. }
            | Fault::Spoil { .. }
            | Fault::BadBlocks { .. }
            | Fault::LoseQuorum { .. }
            | Fault::BackUpMetadata { .. }
            | Fault::RestoreMetadata
            | Fault::RebuildFromSurvivors { .. } => return self.disk_faults.apply(fault, false),
            Fault::FewFiles { host } => self.with_disk(host, |disk| disk.set_open_files_max(disk.open_files() + 1)),
            Fault::ManyFiles { host } => self.with_disk(host, |disk| disk.set_open_files_max(usize::MAX)),
            Fault::SlowDisk { host } => self.with_disk(host, |disk| disk.set_latency(slow())),
            Fault::FastDisk { host } => self.with_disk(host, |disk| disk.set_latency(SimLatency::ssd())),
            Fault::Clock { host, ms } => return self.set_clock(host, *ms),
            Fault::Cut { from, to, way } => self.cut(sim, from, to, *way, true),
            Fault::Heal { from, to, way } => self.cut(sim, from, to, *way, false),
            Fault::Hold { a, b } => self.hold(sim, a, b, true),
            Fault::Release { a, b } => self.hold(sim, a, b, false),
            Fault::Delay { a, b, ms } => {
                sim.set_link_max_message_latency(a.as_str(), b.as_str(), Duration::from_millis(*ms));
            }
            Fault::NoDelay { a, b } => sim.set_link_max_message_latency(a.as_str(), b.as_str(), MESSAGE_MAX),
            Fault::Reset { host, peer } => {
                self.world.connections.reset(|a, b| a == host && peer.as_ref().is_none_or(|peer| b == peer));
            }
            Fault::Broker { id, change: BrokerChange::Lose } => {
                self.disk_faults.apply(fault, true)?;
                // If the end of another fault starts the host again, no broker runs on it.
                let host = broker_host(*id);
                self.node(&host).switch.end_use();
                self.keep_down(sim, &host, true);
            }
            Fault::Bucket(fault) => self.set_bucket_fault(*fault, true),
            Fault::BucketRecovers(fault) => self.set_bucket_fault(*fault, false),
            // The administrator does this; see `operator` and `scaler`.
            Fault::AddController { .. }
            | Fault::RemoveController { .. }
            | Fault::Move { .. }
            | Fault::CancelMoves
            | Fault::Reconfigure(_)
            | Fault::ChangeTopic { .. }
            | Fault::MoveLogs { .. }
            | Fault::MoveAmong { .. }
            | Fault::Broker { .. }
            | Fault::Balance => {}
            Fault::Action(_) => unreachable!("the agenda replaces actions by their steps"),
        }
        Ok(())
    }

    /// Does what is due without a new fault. Starts processes again that have ended by themselves, and kills those
    /// that have reached their last disk call. Returns lines for the event log.
    ///
    /// # Panics
    /// If a node takes too long to shut down.
    pub fn advance(&mut self, sim: &mut turmoil::Sim<'_>) -> Vec<String> {
        let mut reported = Vec::new();
        let over: Vec<String> =
            self.dying.keys().filter(|host| self.node(host).has_reached_last_call()).cloned().collect();
        for host in over {
            let (faults, power_loss) = self.dying.remove(&host).unwrap_or_default();
            reported.push(format!("{host} dies at a call to its disk"));
            for _ in 0..faults {
                self.keep_down(sim, &host, power_loss);
            }
        }
        let ends: Vec<(String, String)> = self
            .nodes
            .iter()
            .filter_map(|(host, node)| node.switch.take_end().map(|why| (host.clone(), why)))
            .collect();
        for (host, why) in ends {
            reported.push(format!("{host} has ended: {why}"));
            self.stopping.remove(&host);
            if self.down.contains_key(&host) {
                self.kill(sim, &host, false);
            } else {
                self.watch.borrow_mut().on_process_end(&host);
                self.ended.insert(host, sim.elapsed() + RESTART_DELAY);
            }
        }
        while let Some(host) = self.ended.iter().find(|(_, at)| **at <= sim.elapsed()).map(|(host, _)| host.clone()) {
            self.ended.remove(&host);
            reported.push(format!("{host} starts again"));
            self.node(&host).crash(false);
            self.start(sim, &host);
        }
        let late = self.stopping.iter().find(|(_, since)| sim.elapsed() > **since + SHUTDOWN_MAX);
        assert!(late.is_none(), "{late:?} was told to stop, and has not within {SHUTDOWN_MAX:?}");
        reported
    }

    /// Ends the process of a controller that was removed from the quorum, and wipes its disk. It then waits to be
    /// added again.
    pub fn remove_controller(&mut self, sim: &mut turmoil::Sim<'_>, id: u64) {
        let host = controller_host(id);
        self.kill(sim, &host, false);
        let node = self.node(&host);
        if let Storage::Store(store) = &node.storage {
            store.wipe();
        }
        node.switch.set_joins(true);
        if !self.down.contains_key(&host) {
            self.start(sim, &host);
        }
    }

    fn node(&self, host: &str) -> &Node {
        &self.nodes[host]
    }

    fn disk(&self, host: &str) -> Option<&SimDisk> {
        self.nodes.get(host).and_then(Node::disk)
    }

    fn with_disk(&self, host: &str, work: impl FnOnce(&SimDisk)) {
        if let Some(disk) = self.disk(host) {
            work(disk);
        }
    }

    fn fail_disk(&mut self, host: &str, are_syncs_hit: bool, fail: impl FnOnce(&SimDisk)) {
        let (faults, have_syncs_failed) = self.failing_disks.entry(host.to_owned()).or_default();
        *faults += 1;
        *have_syncs_failed |= are_syncs_hit;
        self.with_disk(host, fail);
    }

    /// Ends one failure of a disk, whose host is down. What failed syncs have left in the page cache is lost.
    fn repair_disk(&mut self, sim: &mut turmoil::Sim<'_>, host: &str) {
        let Some((faults, have_syncs_failed)) = self.failing_disks.remove(host) else { return };
        if faults > 1 {
            self.failing_disks.insert(host.to_owned(), (faults - 1, have_syncs_failed));
            return;
        }
        self.kill(sim, host, have_syncs_failed);
        self.with_disk(host, |disk| {
            disk.fail_syncs(None);
            disk.fail_writes(None);
            disk.fail_reads(None);
        });
    }

    fn set_bucket_fault(&mut self, fault: BucketFault, begins: bool) {
        if begins {
            self.bucket_faults.push(fault);
        } else if let Some(index) = self.bucket_faults.iter().position(|active| *active == fault) {
            self.bucket_faults.remove(index);
        }
        self.world.set_bucket_faults(&self.bucket_faults);
    }

    /// Retention goes by the median of all clocks, which only one clock that is far ahead can't move.
    fn set_clock(&mut self, host: &str, ms: i64) -> Injected {
        self.far_ahead.take_if(|ahead| ahead == host);
        if ms >= FAR_AHEAD_MS && self.far_ahead.get_or_insert_with(|| host.to_owned()) != host {
            return Err("another clock is far ahead");
        }
        self.world.set_skew(host, ms);
        Ok(())
    }

    fn start(&self, sim: &mut turmoil::Sim<'_>, host: &str) {
        self.watch.borrow_mut().on_process_start(host);
        sim.bounce(host);
    }

    fn stop(&mut self, sim: &turmoil::Sim<'_>, host: &str) {
        if !self.down.contains_key(host) && !self.ended.contains_key(host) {
            self.node(host).switch.stop();
            self.stopping.insert(host.to_owned(), sim.elapsed());
        }
    }

    /// Kills a process that is to stay down and is still shutting down.
    fn cut_shutdown_short(&mut self, sim: &mut turmoil::Sim<'_>, host: &str) {
        if self.down.contains_key(host) && self.nodes.contains_key(host) {
            self.kill(sim, host, false);
        }
    }

    fn keep_down(&mut self, sim: &mut turmoil::Sim<'_>, host: &str, power_loss: bool) {
        *self.down.entry(host.to_owned()).or_default() += 1;
        self.kill(sim, host, power_loss);
    }

    fn kill(&mut self, sim: &mut turmoil::Sim<'_>, host: &str, power_loss: bool) {
        self.ended.remove(host);
        self.stopping.remove(host);
        let others: BTreeSet<String> = self.hosts.iter().filter(|other| *other != host).cloned().collect();
        if power_loss {
            // After a power loss nobody closes the host's connections. The links are cut during the crash, so that no
            // peer is told.
            others.iter().for_each(|other| sim.partition(host, other.as_str()));
        }
        sim.crash(host);
        if power_loss {
            others.iter().for_each(|other| self.update_link(sim, host, other));
        } else {
            self.world.connections.refuse(host);
        }
        if let Some(node) = self.nodes.get(host) {
            let mut watch = self.watch.borrow_mut();
            watch.on_process_end(host);
            match broker_of(host).filter(|_| power_loss) {
                Some(id) => watch.harm(id, Harm::PowerLoss, |_| true, || node.crash(true)),
                None => node.crash(power_loss),
            }
            node.switch.take_end();
        }
    }

    /// Ends one of the faults that keep the host down or let it die.
    fn restart(&mut self, sim: &mut turmoil::Sim<'_>, host: &str) {
        // The host has not reached the disk call at which it was to die. It is killed now.
        if let Some((faults, power_loss)) = self.dying.remove(host) {
            (0..faults).for_each(|_| self.keep_down(sim, host, power_loss));
        }
        self.cut_shutdown_short(sim, host);
        if let Some(faults) = self.down.get_mut(host) {
            *faults -= 1;
            if *faults == 0 {
                self.down.remove(host);
                self.start(sim, host);
            }
        }
    }

    fn hang(&mut self, sim: &mut turmoil::Sim<'_>, host: &str, hangs: bool) {
        let others: Vec<String> = self.hosts.iter().filter(|other| *other != host).cloned().collect();
        others.iter().for_each(|other| self.hold(sim, host, other, hangs));
        self.node(host).stall(hangs);
    }

    fn pause(&mut self, sim: &mut turmoil::Sim<'_>, host: &str) {
        let mut reached = self.hosts.clone();
        reached.retain(|other| other != host && !self.link(host, other).0.is_held);
        let routes: Vec<_> = reached.iter().map(|other| (sim.lookup(host), sim.lookup(other.as_str()))).collect();
        self.hang(sim, host, true);
        sim.links(|links| {
            for message in links.flatten() {
                let (from, to) = message.pair();
                if routes.contains(&(from.ip(), to.ip())) {
                    message.deliver();
                }
            }
        });
    }

    fn link(&mut self, a: &str, b: &str) -> (&mut Link, usize) {
        let (first, second) = if a < b { (a, b) } else { (b, a) };
        (self.links.entry((first.to_owned(), second.to_owned())).or_default(), usize::from(a > b))
    }

    fn cut(&mut self, sim: &mut turmoil::Sim<'_>, from: &[String], to: &[String], way: Way, is_cut: bool) {
        for (a, b) in from.iter().flat_map(|a| to.iter().map(move |b| (a, b))) {
            let (link, forth) = self.link(a, b);
            let directions = if way == Way::Both { vec![0, 1] } else { vec![forth] };
            for direction in directions {
                let cuts = &mut link.cuts[direction];
                *cuts = if is_cut { *cuts + 1 } else { cuts.saturating_sub(1) };
            }
            self.update_link(sim, a, b);
        }
    }

    fn hold(&mut self, sim: &mut turmoil::Sim<'_>, a: &str, b: &str, is_held: bool) {
        let (link, _) = self.link(a, b);
        link.held = if is_held { link.held + 1 } else { link.held.saturating_sub(1) };
        self.update_link(sim, a, b);
    }

    /// Brings the simulated link into the state that the active faults ask for.
    fn update_link(&mut self, sim: &turmoil::Sim<'_>, a: &str, b: &str) {
        let (first, second) = if a < b { (a, b) } else { (b, a) };
        let (link, _) = self.link(a, b);
        if link.is_held && link.held == 0 {
            // Held messages arrive now, except for those that a truncation drops.
            sim.release(first, second);
        }
        link.is_held = link.held > 0;
        sim.repair(first, second);
        if link.is_held {
            sim.hold(first, second);
        }
        if link.cuts[0] > 0 {
            sim.partition_oneway(first, second);
        }
        if link.cuts[1] > 0 {
            sim.partition_oneway(second, first);
        }
    }
}

fn slow() -> SimLatency {
    let ssd = SimLatency::ssd();
    SimLatency { sync: (ssd.sync.0 * 100, ssd.sync.1 * 100), read: (ssd.read.0 * 100, ssd.read.1 * 100) }
}

fn with_syncs_up_to(ms: u64) -> SimLatency {
    SimLatency { sync: (Duration::from_millis(ms / 2), Duration::from_millis(ms)), ..SimLatency::ssd() }
}
