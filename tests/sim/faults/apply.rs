//! Injects faults into the simulated cluster. Faults overlap: a link works when no fault cuts it any more, and a node
//! runs when no fault keeps it down.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use highwater_controller::MemStore;
use highwater_storage::sim::{SimDisk, SimLatency};

use super::{BrokerChange, Fault, Way};
use crate::cluster::{Nodes, broker_host, controller_host};
use crate::node::{Node, Storage};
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
    /// Hosts that have lost power and that [`Self::take_power_losses`] has not returned yet.
    power_losses: Vec<String>,
}

impl FaultInjector {
    pub fn new(world: World, nodes: Nodes, clients: Vec<String>) -> Self {
        let hosts = nodes.keys().cloned().chain(clients).collect();
        Self {
            world,
            nodes,
            hosts,
            links: BTreeMap::new(),
            down: BTreeMap::new(),
            dying: BTreeMap::new(),
            ended: BTreeMap::new(),
            stopping: BTreeMap::new(),
            power_losses: Vec::new(),
        }
    }

    pub fn apply(&mut self, sim: &mut turmoil::Sim<'_>, fault: &Fault) {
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
            Fault::Stop { host } => {
                if !self.down.contains_key(host) && !self.ended.contains_key(host) {
                    self.node(host).switch.stop();
                    self.stopping.insert(host.clone(), sim.elapsed());
                }
            }
            Fault::Hang { host } => self.hang(sim, host, true),
            Fault::Resume { host } => self.hang(sim, host, false),
            Fault::FullDisk { host } => self.with_disk(host, |disk| disk.set_capacity(disk.used_bytes())),
            Fault::Space { host } => self.with_disk(host, |disk| disk.set_capacity(u64::MAX)),
            Fault::FailSyncs { host } => self.with_disk(host, |disk| disk.fail_syncs(Some(""))),
            Fault::FailWrites { host } => self.with_disk(host, |disk| disk.fail_writes(Some(""))),
            Fault::FailReads { host } => self.with_disk(host, |disk| disk.fail_reads(Some(""))),
            Fault::DiskWorks { host } => self.with_disk(host, |disk| {
                disk.fail_syncs(None);
                disk.fail_writes(None);
                disk.fail_reads(None);
            }),
            Fault::FlipBit { host } => self.with_disk(host, |disk| flip_bit(disk, NOT_THE_LAST_TWO)),
            Fault::FlipOldBit { host } => self.with_disk(host, |disk| flip_bit(disk, FIRST_HALF)),
            Fault::Spoil { host } => self.with_disk(host, spoil),
            Fault::NewDisk { host } => self.with_storage(host, SimDisk::replace, MemStore::wipe),
            Fault::RemoveFiles { host } => self.with_disk(host, |disk| disk.empty_directories(is_partition)),
            Fault::TakeDiskAway { host } => self.with_disk(host, SimDisk::take_away),
            Fault::CopyDisk { host } => self.with_storage(host, SimDisk::keep_copy, MemStore::keep_copy),
            Fault::PutDiskBack { host } => self.with_storage(host, SimDisk::put_back, MemStore::put_back),
            Fault::FewFiles { host } => self.with_disk(host, |disk| disk.set_open_files_max(disk.open_files() + 1)),
            Fault::ManyFiles { host } => self.with_disk(host, |disk| disk.set_open_files_max(usize::MAX)),
            Fault::RebuildFromSurvivors { host } => self.node(host).switch.set_rebuilds(),
            Fault::SlowDisk { host } => self.with_disk(host, |disk| disk.set_latency(slow())),
            Fault::FastDisk { host } => self.with_disk(host, |disk| disk.set_latency(SimLatency::ssd())),
            Fault::Clock { host, ms } => self.world.set_skew(host, *ms),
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
                // If the end of another fault starts the host again, no broker runs on it.
                let host = broker_host(*id);
                self.node(&host).switch.end_use();
                self.keep_down(sim, &host, true);
            }
            // The administrator does this; see `operator` and `scaler`.
            Fault::AddController { .. }
            | Fault::RemoveController { .. }
            | Fault::MoveReplicas { .. }
            | Fault::CancelMoves
            | Fault::MoveLogs { .. }
            | Fault::MoveAmong { .. }
            | Fault::Broker { .. }
            | Fault::Balance => {}
        }
    }

    /// Does what is due without a new fault. Starts processes again that have ended by themselves, and kills those
    /// that have reached their last disk call. Returns lines for the story.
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
            self.ended.insert(host, sim.elapsed() + RESTART_DELAY);
        }
        while let Some(host) = self.ended.iter().find(|(_, at)| **at <= sim.elapsed()).map(|(host, _)| host.clone()) {
            self.ended.remove(&host);
            reported.push(format!("{host} starts again"));
            self.node(&host).crash(false);
            sim.bounce(host.as_str());
        }
        let late = self.stopping.iter().find(|(_, since)| sim.elapsed() > **since + SHUTDOWN_MAX);
        assert!(late.is_none(), "{late:?} was told to stop, and has not within {SHUTDOWN_MAX:?}");
        reported
    }

    /// The hosts that have lost power since the last call, by whichever fault.
    pub fn take_power_losses(&mut self) -> Vec<String> {
        std::mem::take(&mut self.power_losses)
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
            sim.bounce(host.as_str());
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

    fn with_storage(&self, host: &str, disk_work: impl FnOnce(&SimDisk), store_work: impl FnOnce(&MemStore)) {
        match self.nodes.get(host).map(|node| &node.storage) {
            Some(Storage::Disk(disk)) => disk_work(disk),
            Some(Storage::Store(store)) => store_work(store),
            None => {}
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
            self.power_losses.push(host.to_owned());
            // After a power loss nobody closes the host's connections. The links are cut during the crash, so that no
            // peer is told.
            others.iter().for_each(|other| sim.partition(host, other.as_str()));
        }
        sim.crash(host);
        if power_loss {
            others.iter().for_each(|other| self.update_link(sim, host, other));
        }
        if let Some(node) = self.nodes.get(host) {
            node.crash(power_loss);
            node.switch.take_end();
        }
    }

    fn restart(&mut self, sim: &mut turmoil::Sim<'_>, host: &str) {
        if let Some(faults) = self.down.get_mut(host) {
            *faults -= 1;
            if *faults == 0 {
                self.down.remove(host);
                sim.bounce(host);
            }
            return;
        }
        // The host has not reached the disk call at which it was to die. It is killed now.
        if let Some((faults, power_loss)) = self.dying.remove(host) {
            if faults > 1 {
                self.dying.insert(host.to_owned(), (faults - 1, power_loss));
            }
            self.kill(sim, host, power_loss);
            sim.bounce(host);
        }
    }

    fn hang(&mut self, sim: &mut turmoil::Sim<'_>, host: &str, hangs: bool) {
        let others: Vec<String> = self.hosts.iter().filter(|other| *other != host).cloned().collect();
        others.iter().for_each(|other| self.hold(sim, host, other, hangs));
        self.node(host).stall(hangs);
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

/// Given the number of segments of a log, returns how many of the first ones may be corrupt.
///
/// The last segments are spared, because recovery can't tell a flipped bit there from a torn write: the last one is
/// being written, and the one before it may not be synced yet. Corruption in earlier segments above the recovery point
/// is followed by intact batches, so recovery finds that the log is in doubt.
type SegmentsToCorrupt = fn(usize) -> usize;
const NOT_THE_LAST_TWO: SegmentsToCorrupt = |segments| segments.saturating_sub(2);
/// For logs that have been written to for a long time.
const FIRST_HALF: SegmentsToCorrupt = |segments| segments / 2;

fn flip_bit(disk: &SimDisk, of: SegmentsToCorrupt) {
    if let Some(file) = disk.one_of(&first_segments(disk, of)) {
        // An empty file has no bit to flip.
        let _ = disk.flip_random_bit(file);
    }
}

/// Flips a bit in every batch of an old segment.
fn spoil(disk: &SimDisk) {
    if let Some(file) = disk.one_of(&first_segments(disk, FIRST_HALF)) {
        // `flip_bit` fails at the end of the file.
        let _ = (0..).step_by(16).try_for_each(|byte| disk.flip_bit(file, byte, 0));
    }
}

/// The first segments of each log, as many as `of` says.
fn first_segments(disk: &SimDisk, of: SegmentsToCorrupt) -> Vec<PathBuf> {
    let mut logs: BTreeMap<PathBuf, Vec<PathBuf>> = BTreeMap::new();
    // Files are sorted by name, and so by base offset.
    for file in disk.files().into_iter().filter(|path| path.extension().is_some_and(|end| end == "log")) {
        logs.entry(file.parent().map(Path::to_owned).unwrap_or_default()).or_default().push(file);
    }
    let first = logs.into_values().flat_map(|segments| {
        let count = of(segments.len());
        segments.into_iter().take(count)
    });
    first.collect()
}

/// Returns whether this is a partition's directory. Its name is the topic's id, a dash, and the partition's number.
fn is_partition(directory: &Path) -> bool {
    directory.file_name().is_some_and(|name| name.to_string_lossy().contains('-'))
}

fn slow() -> SimLatency {
    let ssd = SimLatency::ssd();
    SimLatency { sync: (ssd.sync.0 * 100, ssd.sync.1 * 100), read: (ssd.read.0 * 100, ssd.read.1 * 100) }
}
