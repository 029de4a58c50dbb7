//! Faults that take data from the disks of brokers and controllers.
//!
//! Such a fault is skipped if the guarantees or the guides do not promise that the cluster survives it: if it would
//! exceed the fault model (except in reckless seeds), or if an operator must not do it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use highwater_controller::MemStore;
use highwater_metadata::{ClusterImage, MetadataHistory};
use highwater_storage::sim::{SimDisk, View};
use highwater_testkit::oracle::disks::Harm;
use highwater_types::{BrokerId, TopicPartition};

use super::{BrokerChange, Fault, corruption};
use crate::cluster::{DATA_DIRS, Nodes, broker_host, broker_of, voters};
use crate::disks::{SharedDiskWatch, partition_of};
use crate::node::Storage;
use crate::rng::Rng;
use crate::world::World;

/// `Err` says why a fault was left out.
pub type Injected = Result<(), &'static str>;

/// The disk that a broker has instead of its own.
enum Displaced {
    /// These data directories are hidden under other names.
    Unmounted(Vec<(&'static str, String)>),
    SwappedWith(BrokerId),
}

pub struct DiskFaults {
    world: World,
    nodes: Nodes,
    watch: SharedDiskWatch,
    displaced: BTreeMap<BrokerId, Displaced>,
    unmounts: usize,
    /// The brokers whose `meta.json` has had a bad block. Another broker would take such a disk for its own.
    unnamed: BTreeSet<BrokerId>,
    /// The brokers whose disks were copied, each with the harm of putting its copy back.
    copied: BTreeMap<BrokerId, Harm>,
    /// The controller whose store was copied, and the metadata at that time.
    backup: Option<(String, Arc<ClusterImage>)>,
}

impl DiskFaults {
    pub fn new(world: World, nodes: Nodes, watch: SharedDiskWatch) -> Self {
        Self {
            world,
            nodes,
            watch,
            displaced: BTreeMap::new(),
            unmounts: 0,
            unnamed: BTreeSet::new(),
            copied: BTreeMap::new(),
            backup: None,
        }
    }

    /// Injects the fault if it is one of this module. `is_down`: faults keep its host down.
    pub fn apply(&mut self, fault: &Fault, is_down: bool) -> Injected {
        match fault {
            Fault::NewDisk { host } if broker_of(host).is_none() => self.wipe_controller(host),
            Fault::NewDisk { host } => self.harm(host, Harm::Destroyed, |_| true, SimDisk::replace),
            Fault::Broker { id, change: BrokerChange::Lose } => {
                self.harm(&broker_host(*id), Harm::Destroyed, |_| true, SimDisk::replace)
            }
            Fault::RemoveFiles { host } => self.remove_files(host, is_down),
            Fault::CopyDisk { host } => {
                let (id, disk) = self.own_disk(host)?;
                disk.keep_copy();
                self.copied.insert(id, if is_down { Harm::Destroyed } else { Harm::RolledBack });
                Ok(())
            }
            Fault::PutDiskBack { host } => self.put_back(host),
            Fault::Unmount { host, data_dirs } => self.unmount(host, data_dirs),
            Fault::SwapDisks { a, b } => self.swap(a, b),
            Fault::FlipBit { host, seed } => self.flip_any_bit(host, *seed),
            Fault::BadFile { host, seed } => {
                require(is_down, "it is running").and_then(|()| self.hit_file(host, *seed))
            }
            Fault::FlipNewestBits { host } => self.flip_newest_bits(host),
            Fault::FlipOldBit { host } => self.corrupt_old_segment(host, corruption::flip_bit_in_segment),
            Fault::Spoil { host } => self.corrupt_old_segment(host, corruption::spoil),
            Fault::BadBlocks { host, seed } => {
                self.own_disk(host).map(|(_, disk)| corruption::add_bad_blocks(&disk, *seed))
            }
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

    fn require_spare(&self, id: BrokerId, is_hit: impl Fn(TopicPartition) -> bool) -> Injected {
        let is_allowed = self.world.swarm.is_reckless || self.watch.borrow_mut().can_spare(id, is_hit);
        require(is_allowed, "it would exceed the fault model")
    }

    /// Lets `change` harm the replicas on a broker that `is_hit` selects.
    fn harm(
        &self,
        host: &str,
        harm: Harm,
        is_hit: impl Fn(TopicPartition) -> bool,
        change: impl FnOnce(&SimDisk),
    ) -> Injected {
        let (id, disk) = self.own_disk(host)?;
        self.require_spare(id, &is_hit)?;
        self.watch.borrow_mut().harm(id, harm, is_hit, || change(&disk));
        Ok(())
    }

    fn put_back(&mut self, host: &str) -> Injected {
        let (id, _) = self.own_disk(host)?;
        let harm = self.copied.remove(&id).ok_or("there is no copy")?;
        let restore = |disk: &SimDisk| {
            disk.put_back();
            disk.sync_all();
        };
        self.harm(host, harm, |_| true, restore)
    }

    fn remove_files(&self, host: &str, is_down: bool) -> Injected {
        let remove = |disk: &SimDisk| {
            // The files in the directories of logs, and the placeholders beside them.
            disk.remove_files(|file| file.ancestors().take(2).any(|path| partition_of(path).is_some()));
            if is_down {
                disk.sync_all();
            }
        };
        self.harm(host, if is_down { Harm::Destroyed } else { Harm::FilesRemoved }, |_| true, remove)
    }

    fn flip_any_bit(&self, host: &str, seed: u64) -> Injected {
        let (_, disk) = self.own_disk(host)?;
        let rng = Rng::new(seed, "bit");
        let (file, byte) = corruption::draw_byte(&disk, &rng).ok_or("its files are empty")?;
        self.flip_bit(host, &file, byte, rng.below(8) as u8)
    }

    fn hit_file(&mut self, host: &str, seed: u64) -> Injected {
        let (id, disk) = self.own_disk(host)?;
        let rng = Rng::new(seed, "file");
        let (file, byte) = corruption::draw_byte(&disk, &rng).ok_or("its files are empty")?;
        let is_removed = rng.chance(50);
        if !is_removed && file.ends_with("meta.json") {
            self.unnamed.insert(id);
        }
        let owner = file.parent().and_then(partition_of);
        let hit = |disk: &SimDisk| {
            tracing::info!(host, file = %file.display(), byte, is_removed, "a file goes bad");
            if is_removed {
                disk.remove_files(|other| other == file);
                disk.sync_all();
            } else {
                disk.make_unreadable(&file, byte).expect("the file exists");
            }
        };
        // Like a snapshot, a missing file can look like a crash. A bad block goes unnoticed until it is read.
        let harm = if is_removed { Harm::RolledBack } else { Harm::CorruptMetadata };
        self.harm(host, harm, |partition| owner.is_none_or(|owner| owner == partition), hit)
    }

    /// Counts as injected if any log can be spared.
    fn flip_newest_bits(&self, host: &str) -> Injected {
        let (_, disk) = self.own_disk(host)?;
        let mut injected = Err("its logs are empty");
        for (file, byte) in corruption::newest_bytes(&disk) {
            let flipped = self.flip_bit(host, &file, byte, 0);
            injected = injected.or(flipped);
        }
        injected
    }

    fn flip_bit(&self, host: &str, file: &Path, byte: u64, bit: u8) -> Injected {
        self.corrupt(host, file, |disk| {
            tracing::info!(host, file = %file.display(), byte, bit, "a bit flips");
            disk.flip_bit(file, byte, bit).expect("the file has this byte");
        })
    }

    fn corrupt_old_segment(&self, host: &str, change: fn(&SimDisk, &Path)) -> Injected {
        let (_, disk) = self.own_disk(host)?;
        let segments = corruption::old_segments(&disk);
        let file = disk.one_of(&segments).ok_or("no log has old segments")?;
        self.corrupt(host, file, |disk| change(disk, file))
    }

    /// A file outside the directory of a log, such as the journal, concerns all replicas of its broker.
    fn corrupt(&self, host: &str, file: &Path, change: impl FnOnce(&SimDisk)) -> Injected {
        let owner = file.parent().and_then(partition_of);
        let harm = if corruption::is_segment(file) { Harm::Corrupt } else { Harm::CorruptMetadata };
        self.harm(host, harm, |partition| owner.is_none_or(|owner| owner == partition), change)
    }

    fn unmount(&mut self, host: &str, data_dirs: &[&'static str]) -> Injected {
        let (id, disk) = self.own_disk(host)?;
        self.unmounts += 1;
        let hide = |data_dir: &&'static str| (*data_dir, format!("{data_dir}.{}", self.unmounts));
        let hidden: Vec<_> = data_dirs.iter().map(hide).collect();
        let withheld = partitions_in(&disk, data_dirs.iter().copied());
        let is_whole = hidden.len() == self.world.swarm.data_dirs;
        let is_hit = |partition| is_whole || withheld.contains(&partition);
        self.require_spare(id, is_hit)?;
        self.watch.borrow_mut().unmount(id, is_hit, || exchange(&disk, &hidden));
        self.displaced.insert(id, Displaced::Unmounted(hidden));
        Ok(())
    }

    /// Neither broker starts with the other's disk, so no log is impaired.
    fn swap(&mut self, a: &str, b: &str) -> Injected {
        let disks = [self.own_disk(a)?, self.own_disk(b)?];
        let has_owner = |disk: &SimDisk| disk.files_in(Path::new(DATA_DIRS[0]), View::Cached).contains_key("meta.json");
        require(disks.iter().all(|(_, disk)| has_owner(disk)), "a disk is empty")?;
        require(disks.iter().all(|(id, _)| !self.unnamed.contains(id)), "a disk may not name its broker")?;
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

fn require(condition: bool, otherwise: &'static str) -> Injected {
    if condition { Ok(()) } else { Err(otherwise) }
}

/// Exchanges data directories and their hidden names, after writing the page cache as `umount` does.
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
