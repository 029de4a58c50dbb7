//! Faults that take data from the disks of brokers and controllers.
//!
//! Such a fault is skipped if the guarantees or the guides do not promise that the cluster survives it: if it would
//! destroy the last copy of a partition (except in reckless seeds), or if an operator must not do it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_controller::MemStore;
use highwater_metadata::{ClusterImage, MetadataHistory};
use highwater_storage::sim::{SimDisk, View};
use highwater_testkit::oracle::disks::Harm;
use highwater_types::{BrokerId, TopicPartition};

use super::{BrokerChange, Fault};
use crate::cluster::{DATA_DIRS, Nodes, broker_host, broker_of, voters};
use crate::disks::{SharedDiskWatch, partition_of};
use crate::node::Storage;
use crate::rng::Rng;
use crate::world::World;

/// `Err` says why a fault was left out.
pub type Injected = Result<(), &'static str>;

/// The disk that a broker has instead of its own.
enum Displaced {
    /// These data dirs are hidden under other names.
    Unmounted(Vec<(&'static str, String)>),
    SwappedWith(BrokerId),
}

pub struct DiskFaults {
    world: World,
    nodes: Nodes,
    watch: SharedDiskWatch,
    displaced: BTreeMap<BrokerId, Displaced>,
    unmounts: usize,
    /// The brokers whose disks were copied.
    copied: Vec<BrokerId>,
    /// The controller whose store was copied, and the metadata at that time.
    backup: Option<(String, Arc<ClusterImage>)>,
}

impl DiskFaults {
    pub fn new(world: World, nodes: Nodes, watch: SharedDiskWatch) -> Self {
        Self { world, nodes, watch, displaced: BTreeMap::new(), unmounts: 0, copied: Vec::new(), backup: None }
    }

    /// Injects the fault if it is one of this module. `is_down`: faults keep its host down.
    pub fn apply(&mut self, fault: &Fault, is_down: bool) -> Injected {
        match fault {
            Fault::NewDisk { host } if broker_of(host).is_none() => self.wipe_controller(host),
            Fault::NewDisk { host } => self.destroy(host, self.world.swarm.is_reckless, SimDisk::replace),
            Fault::Broker { id, change: BrokerChange::Lose } => {
                self.destroy(&broker_host(*id), false, SimDisk::replace)
            }
            Fault::RemoveFiles { host } => self.remove_files(host, is_down),
            Fault::CopyDisk { host } => {
                let (id, disk) = self.own_disk(host)?;
                disk.sync_all();
                disk.keep_copy();
                self.copied.push(id);
                Ok(())
            }
            Fault::PutDiskBack { host } => {
                let (id, _) = self.own_disk(host)?;
                require(self.copied.contains(&id), "there is no copy")?;
                self.destroy(host, self.world.swarm.is_reckless, SimDisk::put_back)?;
                self.copied.retain(|other| *other != id);
                Ok(())
            }
            Fault::Unmount { host, data_dirs } => self.unmount(host, data_dirs),
            Fault::SwapDisks { a, b } => self.swap(a, b),
            Fault::FlipBit { host } => self.corrupt(host, NOT_THE_LAST_TWO, flip_bit),
            Fault::FlipOldBit { host } => self.corrupt(host, FIRST_HALF, flip_bit),
            Fault::Spoil { host } => self.corrupt(host, FIRST_HALF, spoil),
            Fault::BadBlocks { host, seed } => self.own_disk(host).map(|(_, disk)| add_bad_blocks(&disk, *seed)),
            Fault::LoseQuorum { survivor } => {
                self.require_newest_metadata(survivor)?;
                voters().iter().filter(|host| *host != survivor).for_each(|host| self.wipe(host));
                Ok(())
            }
            Fault::BackUpMetadata { host } => {
                self.require_newest_metadata(host)?;
                require(!self.watch.borrow().is_restoring() && self.backup.is_none(), "a restore is under way")?;
                self.store(host).keep_copy();
                self.backup = Some((host.clone(), self.world.metadata.newest()));
                Ok(())
            }
            Fault::RestoreMetadata => self.restore_metadata(),
            Fault::RebuildFromSurvivors { host } => {
                let emptied = voters().into_iter().filter(|voter| self.nodes[voter].switch.is_incomplete()).count();
                require(emptied > 1, "most controllers have their disks")?;
                self.nodes[host].switch.rebuild_if_incomplete();
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// The hosts whose disks [`Self::remount`] changes. They must be down for that.
    pub fn remounted_with(&self, host: &str) -> Vec<String> {
        match broker_of(host).and_then(|id| self.displaced.get(&id)) {
            Some(Displaced::SwappedWith(other)) => vec![host.to_owned(), broker_host(other.get())],
            Some(Displaced::Unmounted(_)) => vec![host.to_owned()],
            None => Vec::new(),
        }
    }

    /// Gives a broker its own disks back.
    pub fn remount(&mut self, host: &str) -> Injected {
        let id = broker_of(host).ok_or("it is not a broker")?;
        let disk = self.disk(id);
        match self.displaced.remove(&id).ok_or("it has its own disks")? {
            Displaced::SwappedWith(other) => {
                self.displaced.remove(&other);
                self.watch.borrow_mut().swap_disks(id, other);
            }
            Displaced::Unmounted(hidden) => {
                let replaced = partitions_in(&disk, hidden.iter().map(|(data_dir, _)| *data_dir));
                let is_whole = hidden.len() == self.world.swarm.data_dirs;
                self.watch.borrow_mut().remount(
                    id,
                    |partition| is_whole || replaced.contains(&partition),
                    || {
                        exchange(&disk, &hidden);
                    },
                );
            }
        }
        Ok(())
    }

    fn disk(&self, id: BrokerId) -> SimDisk {
        self.nodes[&broker_host(id.get())].disk().expect("a broker has a disk").clone()
    }

    /// Returns the broker and its disk, if a fault may change that now.
    fn own_disk(&self, host: &str) -> Result<(BrokerId, SimDisk), &'static str> {
        let id = broker_of(host).ok_or("it is not a broker")?;
        require(!self.displaced.contains_key(&id), "its disk is not mounted")?;
        require(!self.watch.borrow().is_restoring(), "the brokers report their logs after a restore")?;
        Ok((id, self.disk(id)))
    }

    /// Changes the disk of a broker that is down, or that has just died for good.
    fn destroy(&self, host: &str, is_reckless: bool, change: impl FnOnce(&SimDisk)) -> Injected {
        let (id, disk) = self.own_disk(host)?;
        let mut watch = self.watch.borrow_mut();
        require(is_reckless || watch.can_spare(id, true, |_| true), LAST_COPY)?;
        watch.harm(id, Harm::Destroyed, |_| true, || change(&disk));
        Ok(())
    }

    fn remove_files(&self, host: &str, is_down: bool) -> Injected {
        // The files in the directories of logs, and the placeholders beside them.
        let is_of_log = |file: &Path| file.ancestors().take(2).any(|path| partition_of(path).is_some());
        let remove = |disk: &SimDisk| disk.remove_files(is_of_log);
        if is_down {
            return self.destroy(host, self.world.swarm.is_reckless, |disk| {
                remove(disk);
                disk.sync_all();
            });
        }
        let (id, disk) = self.own_disk(host)?;
        let mut watch = self.watch.borrow_mut();
        require(watch.can_spare(id, true, |_| true), LAST_COPY)?;
        watch.harm(id, Harm::FilesRemoved, |_| true, || remove(&disk));
        Ok(())
    }

    fn corrupt(&self, host: &str, of: SegmentsToCorrupt, change: fn(&SimDisk, &Path)) -> Injected {
        let (id, disk) = self.own_disk(host)?;
        let segments = first_segments(&disk, of);
        let file = disk.one_of(&segments).ok_or("no log has old segments")?;
        let is_hit = |partition| file.parent().and_then(partition_of) == Some(partition);
        let mut watch = self.watch.borrow_mut();
        require(watch.can_spare(id, false, is_hit), LAST_COPY)?;
        watch.harm(id, Harm::Corrupt, is_hit, || change(&disk, file));
        Ok(())
    }

    fn unmount(&mut self, host: &str, data_dirs: &[&'static str]) -> Injected {
        let (id, disk) = self.own_disk(host)?;
        self.unmounts += 1;
        let hide = |data_dir: &&'static str| (*data_dir, format!("{data_dir}.{}", self.unmounts));
        let hidden: Vec<_> = data_dirs.iter().map(hide).collect();
        let withheld = partitions_in(&disk, data_dirs.iter().copied());
        let is_whole = hidden.len() == self.world.swarm.data_dirs;
        let is_hit = |partition| is_whole || withheld.contains(&partition);
        self.watch.borrow_mut().unmount(id, is_hit, || exchange(&disk, &hidden));
        self.displaced.insert(id, Displaced::Unmounted(hidden));
        Ok(())
    }

    /// Neither broker starts with the other's disk, so no log is impaired.
    fn swap(&mut self, a: &str, b: &str) -> Injected {
        let disks = [self.own_disk(a)?, self.own_disk(b)?];
        let has_owner = |disk: &SimDisk| disk.files_in(Path::new(DATA_DIRS[0]), View::Cached).contains_key("meta.json");
        require(disks.iter().all(|(_, disk)| has_owner(disk)), "a disk is empty")?;
        let [(one, one_disk), (other, other_disk)] = disks;
        for (id, disk, partner) in [(one, &one_disk, other), (other, &other_disk, one)] {
            disk.sync_all();
            self.displaced.insert(id, Displaced::SwappedWith(partner));
        }
        self.watch.borrow_mut().swap_disks(one, other);
        Ok(())
    }

    fn store(&self, host: &str) -> &MemStore {
        match &self.nodes[host].storage {
            Storage::Store(store) => store,
            Storage::Disk(_) => unreachable!("{host} is a controller"),
        }
    }

    fn wipe(&self, host: &str) {
        self.store(host).wipe();
        self.nodes[host].switch.set_incomplete(true);
    }

    /// The guide asks to wait until a controller votes again before the next one is replaced.
    fn require_complete_quorum(&self) -> Injected {
        let is_complete = voters().iter().all(|host| !self.nodes[host].switch.is_incomplete());
        require(is_complete, "another controller does not have the metadata yet")
    }

    fn wipe_controller(&self, host: &str) -> Injected {
        self.require_complete_quorum().map(|()| self.wipe(host))
    }

    fn require_newest_metadata(&self, host: &str) -> Injected {
        self.require_complete_quorum()?;
        require(self.world.metadata.has_newest(host), "the controller lacks committed changes")
    }

    /// Follows the guide: the backup goes to the controller that it is from, and the others are rebuilt from it.
    fn restore_metadata(&mut self) -> Injected {
        let (host, backup) = self.backup.take().ok_or("there is no backup")?;
        let newest = self.world.metadata.newest();
        let topics = |image: &ClusterImage| image.partitions().map(|(partition, _)| partition).collect::<Vec<_>>();
        require(
            topics(&backup) == topics(&newest) && backup.access == newest.access,
            "the backup lacks topics or ACLs",
        )?;
        require(self.displaced.is_empty() && !self.watch.borrow().has_impairment(), "a broker has lost logs")?;
        // All controllers were stopped for the backup, so every later term is unknown to it.
        let can_notice = |id: &BrokerId| {
            let known = known_metadata(&self.disk(*id));
            let is_later =
                |known: &MetadataHistory| known.terms.last().is_some_and(|term| !backup.terms.contains(term));
            known.iter().any(is_later) || (known.is_empty() && backup.broker(*id).is_none())
        };
        require(
            self.nodes.keys().filter_map(|host| broker_of(host)).all(|id| can_notice(&id)),
            "a broker could not notice it",
        )?;
        for voter in voters() {
            self.wipe(&voter);
            if voter == host {
                self.store(&voter).put_back();
            } else {
                self.nodes[&voter].switch.rebuild_if_incomplete();
            }
        }
        self.watch.borrow_mut().on_restore();
        self.world.metadata.go_back_to(backup);
        Ok(())
    }
}

const LAST_COPY: &str = "it may have the last copy of a partition";

fn require(condition: bool, otherwise: &'static str) -> Injected {
    if condition { Ok(()) } else { Err(otherwise) }
}

/// Exchanges data dirs and their hidden names, after writing the page cache as `umount` does.
fn exchange(disk: &SimDisk, pairs: &[(&str, String)]) {
    disk.sync_all();
    pairs.iter().for_each(|(one, other)| disk.exchange_mounts(one.trim_matches('/'), other.trim_matches('/')));
}

fn partitions_in<'a>(disk: &SimDisk, data_dirs: impl Iterator<Item = &'a str>) -> Vec<TopicPartition> {
    let names = data_dirs.flat_map(|data_dir| disk.names_in(Path::new(data_dir), View::Cached));
    names.filter_map(|name| partition_of(Path::new(&name))).collect()
}

/// The metadata that the two slots of the file `known-metadata` remember.
fn known_metadata(disk: &SimDisk) -> Vec<MetadataHistory> {
    let file = disk.files_in(Path::new(DATA_DIRS[0]), View::Durable).remove("known-metadata").unwrap_or_default();
    let parse = |slot: &[u8]| {
        let (length, content) = slot.get(12..)?.split_first_chunk()?;
        MetadataHistory::from_json(content.get(..usize::from(u16::from_be_bytes(*length)))?).ok()
    };
    file.chunks(4096).filter_map(parse).collect()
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

/// Flips a bit in a segment. In half of the cases, a bit flips in one of its indexes too.
fn flip_bit(disk: &SimDisk, file: &Path) {
    // An empty file has no bit to flip.
    let Ok(Some(byte)) = disk.flip_random_bit(file) else { return };
    let Some(extension) = ["index", "timeindex"].get(byte as usize % 4) else { return };
    let index = file.with_extension(extension);
    let files = disk.files_in(file.parent().expect("a segment is in a directory"), View::Cached);
    let len = files.iter().find(|(name, _)| index.ends_with(name)).map_or(0, |(_, content)| content.len() as u64);
    if len > 0 {
        let _ = disk.flip_bit(&index, byte / 32 % len, (byte / 4 % 8) as u8);
    }
}

/// Bad blocks also hit active segments and coordinators' logs. They excuse nothing: the run has no other fault.
fn add_bad_blocks(disk: &SimDisk, seed: u64) {
    let rng = Rng::new(seed, "bad blocks");
    for file in first_segments(disk, |all| all).into_iter().filter(|_| rng.chance(50)) {
        let files = disk.files_in(file.parent().expect("a segment is in a directory"), View::Cached);
        let len = files.iter().find(|(name, _)| file.ends_with(name)).map_or(0, |(_, content)| content.len() as u64);
        if len > 0 {
            disk.make_unreadable(&file, rng.below(len)).expect("the segment exists");
        }
    }
}

/// Flips a bit in every batch of a segment.
fn spoil(disk: &SimDisk, file: &Path) {
    // `flip_bit` fails at the end of the file.
    let _ = (0..).step_by(16).try_for_each(|byte| disk.flip_bit(file, byte, 0));
}

/// The first segments of each log, as many as `of` says.
fn first_segments(disk: &SimDisk, of: SegmentsToCorrupt) -> Vec<PathBuf> {
    let mut logs: BTreeMap<PathBuf, Vec<PathBuf>> = BTreeMap::new();
    let is_mounted = |path: &PathBuf| DATA_DIRS.iter().any(|data_dir| path.starts_with(data_dir));
    // Files are sorted by name, and so by base offset.
    for file in
        disk.files().into_iter().filter(is_mounted).filter(|path| path.extension().is_some_and(|end| end == "log"))
    {
        logs.entry(file.parent().map(Path::to_owned).unwrap_or_default()).or_default().push(file);
    }
    let first = logs.into_values().flat_map(|segments| {
        let count = of(segments.len());
        segments.into_iter().take(count)
    });
    first.collect()
}
