//! Injects the faults of disks, and notes for [`Excuses`](crate::excuses::Excuses) what each one takes.

use highwater_types::UncleanElection;

use crate::broker::DataDir;
use crate::coverage::State;
use crate::steps::DiskFault;
use crate::world::World;

impl World {
    pub fn inject(&mut self, at: usize, fault: DiskFault) {
        let broker = &mut self.brokers[at];
        broker.process = None;
        match fault {
            DiskFault::PowerLoss { sixteenths } => self.lose_power(at, sixteenths),
            DiskFault::Lose => {
                self.replace_dir(at, DataDir::empty());
                self.excuses.take_records(at, 0);
            }
            DiskFault::RemoveLog => {
                if broker.dir.log.take().is_some() {
                    self.excuses.take_records(at, 0);
                }
            }
            DiskFault::Corrupt { sixteenths } => {
                let Some(log) = broker.dir.log.as_mut().filter(|log| !log.records().is_empty()) else { return };
                log.truncate_to(log.start() + log.records().len() * sixteenths / 16);
                log.is_possibly_truncated = true;
                self.excuses.take_records(at, log.end());
            }
            DiskFault::FlipBit { records } => {
                // After a clean shutdown, recovery knows where the log has ended.
                let is_noticed = broker.dir.clean_shutdown.is_some();
                let Some(log) = broker.dir.log.as_mut().filter(|log| !log.records().is_empty()) else { return };
                log.truncate_to(log.end().saturating_sub(records).max(log.start()));
                log.is_possibly_truncated |= is_noticed;
                self.excuses.take_records_silently(at, log.end());
            }
            DiskFault::PutBackBackup => {
                if let Some(backup) = broker.backup.clone() {
                    if backup.clean_shutdown.is_none() {
                        self.excuses.take_records_silently(at, 0);
                    } else {
                        self.excuses.take_records(at, 0);
                    }
                    self.replace_dir(at, backup);
                }
            }
            DiskFault::ToggleMount if broker.unmounted.is_some() => self.mount(at),
            DiskFault::ToggleMount => self.unmount(at),
        }
    }

    pub fn back_up(&mut self, at: usize) {
        let broker = &mut self.brokers[at];
        broker.backup = Some(broker.dir.clone().flushed());
    }

    /// Mounts the broker's own disk again, if it is not mounted. That hides the records that the broker has got since.
    pub fn mount(&mut self, at: usize) {
        let Some(own) = self.brokers[at].unmounted.take() else { return };
        self.brokers[at].process = None;
        let hidden = self.replace_dir(at, own);
        self.excuses.hide_mount_point();
        match hidden.log {
            Some(log) if log.was_replicated() => self.excuses.take_records(at, 0),
            Some(log) if log.has_fetched => self.excuses.take_proof(at),
            _ => self.excuses.hide_records(at),
        }
    }

    /// Restores the metadata as the guide to operations says: the first broker to register remembers later metadata.
    /// A history has one restore at most.
    pub fn restore_metadata(&mut self, back: usize, first: usize) {
        let newest = self.controller.newest().index;
        if newest == 0 || self.brokers[first].process.is_none() || !self.controller.image.restored_at.is_empty() {
            return;
        }
        self.stalled = None;
        self.deliver_metadata(first, usize::MAX);
        self.brokers[first].checkpoint();
        self.network.lose_all();
        self.excuses.restore_metadata();
        for (at, broker) in self.brokers.iter_mut().enumerate() {
            broker.process = None;
            if broker.unmounted.is_some() {
                self.excuses.take_records(at, 0);
            }
        }
        self.controller.restore(newest.saturating_sub(back));
        self.coverage.count(State::MetadataRestored);
        self.start(first);
    }

    /// A power loss excuses nothing with `durability=sync`.
    fn lose_power(&mut self, at: usize, sixteenths: usize) {
        let broker = &mut self.brokers[at];
        broker.mounts += 1;
        let mut lost_from = usize::MAX;
        if let Some(log) = &mut broker.dir.log {
            log.sync(sixteenths);
            if log.durable() < log.end() {
                lost_from = log.durable();
                log.truncate_to(lost_from);
                self.coverage.count(State::UnsyncedLost);
            }
        }
        if !self.setup.is_sync() {
            self.excuses.take_records(at, lost_from);
        }
    }

    /// With the default configs, a disk that is not mounted excuses nothing: the cluster has to wait for it. Unclean
    /// elections do not wait, and with `durability=replicated` the broker can't prove that the disk has all writes.
    fn unmount(&mut self, at: usize) {
        if self.brokers[at].has_aborted_run() {
            // A known limit: such a data directory names a later run than the controller does, and so counts as another
            // disk.
            self.excuses.take_proof(at);
        }
        self.brokers[at].unmounted = Some(self.replace_dir(at, DataDir::empty()).flushed());
        let has_defaults = self.setup.is_sync() && self.setup.unclean_election == UncleanElection::None;
        if has_defaults && !self.excuses.is_metadata_restored() {
            self.excuses.hide_records(at);
        } else {
            self.excuses.take_records(at, 0);
        }
    }

    fn replace_dir(&mut self, at: usize, dir: DataDir) -> DataDir {
        self.brokers[at].mounts += 1;
        std::mem::replace(&mut self.brokers[at].dir, dir)
    }
}
