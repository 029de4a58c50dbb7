//! Reports copies of partitions that are not what the controllers take them for (T43, T52): lost, returned or possibly
//! truncated ones.
//!
//! When this process sees its first metadata image, it compares the image with the copies on the disks, before the
//! controllers let it lead. The rules, with an example, are in [`highwater_metadata::DataDirsFound`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_metadata::{
    BrokerState, ClusterImage, CopyFound, DataDirFound, DataDirsFound, LogPresence, LostStorage, PartitionState,
    ReplicaReport, last_possibly_served,
};
use highwater_storage::{DataDir, DataDirError, run_on};
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerEpoch, BrokerId, LeaderEpoch, TopicConfig, TopicPartition};

use super::closing::close_in_order;
use super::local_replica::{LocalReplica, Work};
use super::open::FoundLog;
use super::{Partitions, ReplicaFaults};
use crate::partition::Partition;

type FoundLogs = BTreeMap<TopicPartition, FoundLog>;

/// The copies that the data directories had when this process started. Needed until the first metadata image arrives.
#[derive(Debug)]
pub(super) struct FoundAtStart {
    /// Logs without their files are left out.
    pub(super) logs: FoundLogs,
    /// Partitions with a directory in a second data directory, and the index of that data directory. These directories
    /// are not open.
    pub(super) second_directories: Vec<(TopicPartition, usize)>,
}

impl Partitions {
    /// Compares the copies with those that the controllers count on, and writes down that the data directories are in
    /// use. Call it with the first metadata image, before a partition gets its role.
    pub(super) async fn begin_run(&self, image: &ClusterImage) {
        let Some(me) = image.broker(self.context.me) else { return };
        let Some(mut found) = self.local.lock().found_at_start.take() else { return };
        let found_dirs = self.find_data_dirs(me);
        let dirs = DataDirsFound::new(me, &found_dirs);
        self.choose_among_two(image, dirs, &found_dirs, &mut found).await;
        let copies: BTreeMap<TopicPartition, CopyFound> = self
            .all()
            .iter()
            .map(|(tp, partition)| (*tp, self.copy_found(partition, &found_dirs, &found.logs)))
            .collect();
        self.judge_copies(image, dirs, &copies);
        self.note_run(me.broker_epoch, dirs.served_max).await;
    }

    /// Describes each data directory, in the order of the settings. Logs them, and those that the broker `me` lacks.
    fn find_data_dirs(&self, me: &BrokerState) -> Vec<DataDirFound> {
        let served_max = last_possibly_served(me.served_epoch, me.broker_epoch);
        let mut found = Vec::new();
        for dir in self.data_dirs() {
            let id = dir.id();
            let last_run = dir.last_in_use(served_max);
            let state = match last_run {
                BrokerEpoch::NONE => "new",
                _ if last_run < me.served_epoch => "from an earlier run",
                _ => "up to date",
            };
            tracing::info!(path = %dir.path().display(), %id, state, "using a data directory");
            found.push(DataDirFound { id, last_run });
        }
        for (id, path) in me.missing_data_dirs(&found) {
            tracing::warn!(
                %path, %id,
                "a data directory that this broker had when it was last online is missing, or was restored from a \
                 backup. Unless it was removed or replaced on purpose, stop the broker and mount the original \
                 directory"
            );
        }
        found
    }

    /// Compares each copy that the metadata assigns to this broker with what is on its disks, and notes what to report.
    fn judge_copies(&self, image: &ClusterImage, dirs: DataDirsFound, copies: &BTreeMap<TopicPartition, CopyFound>) {
        let me = self.context.me;
        for (tp, state) in image.partitions_of(me) {
            let copy = copies.get(&tp).copied().unwrap_or(CopyFound::Nothing);
            let presence = dirs.judge(me, state, copy);
            if presence != LogPresence::AsKnown {
                self.update_local(tp, |replica| replica.presence = presence);
            }
        }
        let lost = self.lost();
        if let Some(first) = lost.first() {
            reach::mark(Mark::CopyLostAtStart);
            tracing::error!(
                partitions = lost.len(), %first, may_return = !dirs.are_complete,
                "the data directories are missing logs that this broker was assigned when it was last online, so it \
                 fetches them from other replicas. That is harmless if it stopped while their topic was being created. \
                 If a disk is not mounted, or a data directory was restored from a backup, stop the broker and put the \
                 right one in place"
            );
        }
        let returned = self.returned();
        if !returned.is_empty() {
            reach::mark(Mark::CopyReturnedAtStart);
            tracing::info!(
                partitions = returned.len(),
                "a data directory that was missing is back, with the records of these partitions"
            );
        }
    }

    /// Describes the open log of a partition, as it was when this process started.
    fn copy_found(&self, partition: &Partition, found_dirs: &[DataDirFound], logs: &FoundLogs) -> CopyFound {
        match (logs.get(&partition.tp()), self.index_of(&partition.dir())) {
            (Some(log), Some(index)) => {
                CopyFound::Log { data_dir_served: found_dirs[index].last_run, created_in: log.created_in }
            }
            _ => CopyFound::Nothing,
        }
    }

    /// Writes the current run into every data directory that is online.
    async fn note_run(&self, run: BrokerEpoch, served: BrokerEpoch) {
        for data_dir in self.data_dirs().filter(|dir| dir.status().offline_reason().is_none()) {
            let dir = Arc::clone(data_dir);
            let path = data_dir.path().to_owned();
            let noted = run_on(&**data_dir.disk(), move || dir.begin_run(run, served)).await;
            let noted = noted.unwrap_or_else(|source| Err(DataDirError::Io { path, source }));
            if let Err(error) = noted {
                data_dir.status().take_offline(&error.to_string());
            }
        }
    }

    /// Keeps the better copy of each partition that has directories in two data directories, and renames the other
    /// directory.
    ///
    /// Example: data directory A is missing for one run, and the partition is fetched again into data directory B. At
    /// the next start A is back, so both have a directory.
    async fn choose_among_two(
        &self,
        image: &ClusterImage,
        dirs: DataDirsFound,
        found_dirs: &[DataDirFound],
        found: &mut FoundAtStart,
    ) {
        for (tp, index) in std::mem::take(&mut found.second_directories) {
            // A topic that is missing from this metadata may have been deleted, or may return with newer metadata.
            // Both directories stay.
            let (Some(state), Some(open)) = (image.partition(tp), self.all().get(&tp).cloned()) else { continue };
            let dir = &self.dirs[index];
            let created_in = dir.data_dir.origin_at_start(tp).map(|origin| origin.run);
            let second = CopyFound::Log { data_dir_served: found_dirs[index].last_run, created_in };
            let first = self.copy_found(&open, found_dirs, &found.logs);
            if dirs.rank(self.context.me, state, second) <= dirs.rank(self.context.me, state, first) {
                quarantine(&dir.data_dir, tp).await;
                continue;
            }
            reach::mark(Mark::SecondDirectoryWins);
            open.retire(false);
            close_in_order(&open).await;
            quarantine(&open.dir(), tp).await;
            found.logs.remove(&tp);
            let chosen = self.opener.open_log(tp, dir, &TopicConfig::default(), LeaderEpoch::NONE).await;
            found.logs.extend(chosen.found.map(|log| (tp, log)));
            self.add_partitions(vec![chosen.partition]);
        }
    }

    pub(super) fn index_of(&self, data_dir: &Arc<DataDir>) -> Option<usize> {
        self.dirs.iter().position(|dir| Arc::ptr_eq(&dir.data_dir, data_dir))
    }

    /// Removes from the reports what the controllers know already, as `image` shows.
    ///
    /// A possible truncation matters only for a candidate of an election. Any other replica has to join the ISR before
    /// it counts.
    pub(super) fn drop_reported_copies(&self, image: &ClusterImage) {
        let me = self.context.me;
        let map = self.all();
        let mut no_longer_counted = Vec::new();
        self.local.lock().update_needing(Work::Report, |tp, replica| {
            let state = image.partition(tp);
            if state.is_none_or(|state| is_known(replica.presence, me, state)) {
                replica.presence = LogPresence::AsKnown;
            }
            let counts = |state: &PartitionState| state.is_candidate(me) && !state.condition(me).possibly_truncated;
            match map.get(&tp).zip(state).filter(|_| replica.is_possibly_truncated) {
                Some((_, state)) if counts(state) => return,
                Some((partition, _)) => no_longer_counted.push(partition),
                // Partitions that are not in the metadata keep that mark on the disk.
                None => {}
            }
            replica.is_possibly_truncated = false;
        });
        no_longer_counted.into_iter().for_each(|partition| partition.clear_possible_truncation());
    }

    /// Returns a report for each replica that can't be served, or whose log is not what the controllers expect.
    pub fn replica_reports(&self, faults: &ReplicaFaults) -> BTreeMap<TopicPartition, ReplicaReport> {
        let mut reports: BTreeMap<TopicPartition, ReplicaReport> = BTreeMap::new();
        for (tp, availability) in &faults.unavailable {
            reports.entry(*tp).or_default().availability = *availability;
        }
        for (tp, replica) in self.local.lock().needing(Work::Report) {
            let report = reports.entry(tp).or_default();
            report.presence = replica.presence;
            report.possibly_truncated = replica.is_possibly_truncated;
        }
        reports
    }

    fn reported_where(&self, is_selected: impl Fn(&LocalReplica) -> bool) -> BTreeSet<TopicPartition> {
        self.local.lock().needing(Work::Report).filter(|(_, replica)| is_selected(replica)).map(|(tp, _)| tp).collect()
    }

    /// Returns the partitions whose log was here and is gone, as far as the controllers do not know it yet.
    pub fn lost(&self) -> BTreeSet<TopicPartition> {
        self.reported_where(|replica| replica.presence.is_lost())
    }

    /// Returns whether a data directory is missing that may have the lost logs.
    pub fn lost_may_return(&self) -> bool {
        !self.reported_where(|replica| replica.presence == LogPresence::Missing).is_empty()
    }

    /// Returns the partitions that the controllers count as lost here, and whose log is back.
    pub fn returned(&self) -> BTreeSet<TopicPartition> {
        self.reported_where(|replica| replica.presence == LogPresence::Returned)
    }

    /// Returns the partitions whose log here may be missing acknowledged records, as far as the controllers have yet to
    /// learn that.
    pub fn possibly_truncated(&self) -> BTreeSet<TopicPartition> {
        self.reported_where(|replica| replica.is_possibly_truncated)
    }
}

/// Returns whether `state` shows what the broker `me` reports of its log, or does not need that report any more.
fn is_known(presence: LogPresence, me: BrokerId, state: &PartitionState) -> bool {
    let lost = state.lost_storage(me);
    match presence {
        LogPresence::AsKnown => true,
        LogPresence::Missing => !state.replicas.contains(&me) || lost.is_some(),
        LogPresence::Gone => !state.replicas.contains(&me) || lost.is_some_and(LostStorage::is_gone),
        LogPresence::Returned => lost.is_none(),
    }
}

/// Renames the directory of the copy that was not chosen. If that fails, the data directory goes offline: with two
/// directories in use, the next start could not tell which of them is the better one.
async fn quarantine(data_dir: &Arc<DataDir>, tp: TopicPartition) {
    match data_dir.quarantine(tp).await {
        Ok(path) => tracing::warn!(
            partition = %tp, path = %path.display(),
            "a second directory of this partition was quarantined: another data directory has the current copy"
        ),
        Err(error) => {
            data_dir.status().take_offline(&format!("the second directory of {tp} can't be quarantined: {error}"))
        }
    }
}

#[cfg(test)]
mod tests;
