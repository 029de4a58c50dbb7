//! Reports copies of partitions that are not what the controllers take them for (T43, T52): lost, returned or doubtful
//! ones.
//!
//! When this process sees its first metadata image, it compares the image with the copies on the disks, before the
//! controllers let it lead. The rules, with an example, are in [`highwater_metadata::DataDirsFound`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_metadata::{
    ClusterImage, CopyFound, CopyVerdict, DataDirsFound, LogPresence, LostStorage, PartitionState, ReplicaReport,
    last_possibly_served,
};
use highwater_storage::{DataDir, DataDirError, LogOrigin, ServiceRun, run_on};
use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerEpoch, LeaderEpoch, TopicConfig, TopicPartition};

use super::closing::close_in_order;
use super::{DirWithFlusher, Partitions, ReplicaFaults};
use crate::partition::Partition;

type FoundLogs = BTreeMap<TopicPartition, Option<BrokerEpoch>>;

/// The copies that the data dirs had when this process started. Needed until the first metadata image arrives.
#[derive(Debug, Default)]
pub(super) struct FoundAtStart {
    /// The logs that were there, each with the broker epoch in which it was created. Logs without their files are left
    /// out.
    pub(super) logs: FoundLogs,
    /// Partitions with a directory in a second data dir, and the index of that data dir. These directories are not
    /// open.
    pub(super) second_directories: Vec<(TopicPartition, usize)>,
    /// A log could not be checked, or had a fault that no crash of a process leaves: that only cuts a write short.
    pub(super) may_have_lost_writes: bool,
}

/// Changes to the copies on this broker that it still has to report to the controllers.
#[derive(Debug, Default)]
pub(super) struct CopyReport {
    /// Partitions whose log was here and is gone.
    pub(super) lost: BTreeSet<TopicPartition>,
    /// True if a data dir is missing that may have the lost logs.
    pub(super) may_return: bool,
    /// Partitions that the controllers count as lost, and whose log is back.
    pub(super) returned: BTreeSet<TopicPartition>,
}

impl Partitions {
    /// Notes that a log was on the disk at the start, whether it could be opened or not.
    pub(super) fn note_log_at_start(&self, tp: TopicPartition, origin: Option<LogOrigin>) {
        if let Some(found) = &mut *self.found_at_start.lock() {
            found.logs.insert(tp, origin.map(|origin| origin.run));
        }
    }

    pub(super) fn note_possibly_lost_writes(&self) {
        self.found_at_start.lock().iter_mut().for_each(|found| found.may_have_lost_writes = true);
    }

    /// Compares the copies with those that the controllers count on, and writes down that the data dirs are in
    /// use. Call it with the first metadata image, before a partition gets its role.
    pub(super) async fn begin_run(&self, image: &ClusterImage) {
        let Some(me) = image.broker(self.context.me) else { return };
        let served_max = last_possibly_served(me.served_epoch, me.broker_epoch);
        let (served, dirs) = self.dirs_found(me.served_epoch, served_max);
        self.choose_among_two(image, dirs, &served).await;
        let Some(found) = self.found_at_start.lock().take() else { return };
        *self.copies.lock() = self.judge_copies(image, dirs, &served, &found.logs);
        self.note_run(me.broker_epoch, served_max).await;
    }

    /// Returns the last run in which each data dir was in use. `broker_served` is the last run in which this
    /// broker is known to have been, and `served_max` the last in which it may have been.
    fn dirs_found(&self, broker_served: BrokerEpoch, served_max: BrokerEpoch) -> (Vec<ServiceRun>, DataDirsFound) {
        let served: Vec<ServiceRun> = self.dirs.iter().map(|dir| dir.data_dir.last_in_use(served_max)).collect();
        let current: Vec<&ServiceRun> = served.iter().filter(|run| run.broker_epoch == broker_served).collect();
        let are_complete = current.first().is_some_and(|run| current.len() >= run.data_dirs as usize);
        (served, DataDirsFound { broker_served, served_max, are_complete })
    }

    /// Compares each copy that the metadata assigns to this broker with what is on its disks.
    fn judge_copies(
        &self,
        image: &ClusterImage,
        dirs: DataDirsFound,
        served: &[ServiceRun],
        logs: &FoundLogs,
    ) -> CopyReport {
        let map = self.all();
        let mut report = CopyReport { may_return: !dirs.are_complete, ..CopyReport::default() };
        for (tp, state) in image.partitions_of(self.context.me) {
            let copy = map.get(&tp).map_or(CopyFound::Nothing, |partition| self.copy_found(partition, served, logs));
            match dirs.judge(self.context.me, state, copy) {
                CopyVerdict::AsKnown => {}
                CopyVerdict::Lost => _ = report.lost.insert(tp),
                CopyVerdict::Returned => _ = report.returned.insert(tp),
            }
        }
        if !report.lost.is_empty() {
            reach::mark(Mark::CopyLostAtStart);
            tracing::error!(
                partitions = report.lost.len(), first = ?report.lost.first(), data_dir_missing = report.may_return,
                "the data dirs lack records that this broker had when it was last online. It does not lead these \
                 partitions, and fetches them from other replicas. If a disk is not mounted, or an older copy of a \
                 data dir was put back, stop the broker and put the right one in its place"
            );
        }
        if !report.returned.is_empty() {
            reach::mark(Mark::CopyReturnedAtStart);
            tracing::info!(
                partitions = report.returned.len(),
                "a data dir that was missing is back, with the records of these partitions"
            );
        }
        report
    }

    /// Describes the open log of a partition, as it was when this process started.
    fn copy_found(&self, partition: &Partition, served: &[ServiceRun], logs: &FoundLogs) -> CopyFound {
        match (logs.get(&partition.tp()), self.index_of(&partition.dir())) {
            (Some(created_in), Some(index)) => {
                CopyFound::Log { data_dir_served: served[index].broker_epoch, created_in: *created_in }
            }
            _ => CopyFound::Nothing,
        }
    }

    /// Writes the current run into every data dir that is online.
    async fn note_run(&self, broker_epoch: BrokerEpoch, served: BrokerEpoch) {
        let run = ServiceRun { broker_epoch, data_dirs: self.dirs.len() as u32 };
        for DirWithFlusher { data_dir, .. } in
            self.dirs.iter().filter(|dir| dir.data_dir.status().offline_reason().is_none())
        {
            let dir = Arc::clone(data_dir);
            let path = data_dir.path().to_owned();
            let noted = run_on(&**data_dir.disk(), move || dir.begin_run(run, served)).await;
            let noted = noted.unwrap_or_else(|source| Err(DataDirError::Io { path, source }));
            if let Err(error) = noted {
                data_dir.status().take_offline(&error.to_string());
            }
        }
    }

    /// Keeps the better copy of each partition that has directories in two data dirs, and renames the other directory.
    ///
    /// Example: data dir A is missing for one run, and the partition is fetched again into data dir B. At the next
    /// start A is back, so both have a directory.
    async fn choose_among_two(&self, image: &ClusterImage, dirs: DataDirsFound, served: &[ServiceRun]) {
        let found = |change: &mut dyn FnMut(&mut FoundAtStart)| {
            self.found_at_start.lock().as_mut().into_iter().for_each(change);
        };
        let mut second_directories = Vec::new();
        found(&mut |found| second_directories = std::mem::take(&mut found.second_directories));
        for (tp, index) in second_directories {
            // A topic that is missing from this metadata may have been deleted, or may return with newer metadata.
            // Both directories stay.
            let (Some(state), Some(open)) = (image.partition(tp), self.all().get(&tp).cloned()) else { continue };
            let dir = &self.dirs[index];
            let created_in = dir.data_dir.origin_at_start(tp).map(|origin| origin.run);
            let second = CopyFound::Log { data_dir_served: served[index].broker_epoch, created_in };
            let mut first = CopyFound::Nothing;
            found(&mut |found| first = self.copy_found(&open, served, &found.logs));
            if dirs.rank(self.context.me, state, second) <= dirs.rank(self.context.me, state, first) {
                set_aside(&dir.data_dir, tp).await;
                continue;
            }
            reach::mark(Mark::SecondDirectoryWins);
            open.retire(false);
            close_in_order(&open).await;
            set_aside(&open.dir(), tp).await;
            found(&mut |found| _ = found.logs.remove(&tp));
            let chosen = self.open_log(tp, dir, &TopicConfig::default(), LeaderEpoch::NONE).await;
            self.add_partitions(vec![chosen]);
        }
    }

    pub(super) fn index_of(&self, data_dir: &Arc<DataDir>) -> Option<usize> {
        self.dirs.iter().position(|dir| Arc::ptr_eq(&dir.data_dir, data_dir))
    }

    /// Returns whether this broker's log of a partition is from an older disk. `created_in` is the run that created it.
    ///
    /// Until the controllers have this broker's report, only the report says so. The log must not be continued in that
    /// time either, because its fetches would let it join the ISR.
    pub(super) fn is_from_older_disk(&self, tp: TopicPartition, created_in: BrokerEpoch, image: &ClusterImage) -> bool {
        if mutation::is_on(Mutation::OldDiskContinuesItsLog) {
            return false;
        }
        let (Some(me), Some(state)) = (image.broker(self.context.me), image.partition(tp)) else { return false };
        let report = self.copies.lock();
        let is_being_reported = me.fenced && report.lost.contains(&tp) && created_in < me.broker_epoch;
        is_being_reported || (state.predates_loss(me.id, created_in) && !report.returned.contains(&tp))
    }

    /// Removes from the reports what the controllers know already, as `image` shows.
    ///
    /// A doubtful replica outside the ELR does not count as a full copy any more, unless its data dir has just returned.
    /// It becomes one by catching up and joining the ISR.
    pub(super) fn drop_reported_copies(&self, image: &ClusterImage) {
        let me = self.context.me;
        {
            let CopyReport { lost, may_return, returned } = &mut *self.copies.lock();
            let is_heard = |state: &PartitionState| {
                let is_known = |lost: LostStorage| *may_return || lost.served_epoch == BrokerEpoch::NONE;
                !state.replicas.contains(&me) || state.lost_storage(me).is_some_and(is_known)
            };
            lost.retain(|tp| !image.partition(*tp).is_none_or(is_heard));
            returned.retain(|tp| image.partition(*tp).is_some_and(|state| state.lost_storage(me).is_some()));
        }
        let map = self.all();
        let returned = self.returned();
        self.doubtful.lock().retain(|tp| {
            // Partitions that are not in the metadata keep their doubt on the disk.
            let (Some(partition), Some(state)) = (map.get(tp), image.partition(*tp)) else { return false };
            let counts = state.elr.contains(&me) || returned.contains(tp);
            if !counts {
                partition.clear_doubt();
            }
            counts
        });
    }

    /// Returns a report for each replica that can't be served, or whose log is not what the controllers expect.
    pub fn replica_reports(&self, faults: &ReplicaFaults) -> BTreeMap<TopicPartition, ReplicaReport> {
        let mut reports: BTreeMap<TopicPartition, ReplicaReport> = BTreeMap::new();
        for (tp, availability) in &faults.unavailable {
            reports.entry(*tp).or_default().availability = *availability;
        }
        for tp in self.returned() {
            reports.entry(tp).or_default().presence = LogPresence::Returned;
        }
        let lost = if self.lost_may_return() { LogPresence::Missing } else { LogPresence::Gone };
        for tp in self.lost() {
            reports.entry(tp).or_default().presence = lost;
        }
        for tp in self.doubtful() {
            reports.entry(tp).or_default().doubtful = true;
        }
        reports
    }

    /// Returns the partitions whose log was here and is gone, as far as the controllers do not know it yet.
    pub fn lost(&self) -> BTreeSet<TopicPartition> {
        self.copies.lock().lost.clone()
    }

    /// Returns whether a data dir is missing that may have the lost logs.
    pub fn lost_may_return(&self) -> bool {
        self.copies.lock().may_return
    }

    /// Returns the partitions that the controllers count as lost here, and whose log is back.
    pub fn returned(&self) -> BTreeSet<TopicPartition> {
        self.copies.lock().returned.clone()
    }

    /// Returns the partitions whose log here may lack acknowledged records, and which the controllers still count as
    /// full copies.
    pub fn doubtful(&self) -> BTreeSet<TopicPartition> {
        self.doubtful.lock().clone()
    }
}

/// Renames the directory of the copy that was not chosen. If that fails, the data dir goes offline: with two
/// directories in use, the next start could not tell which of them is the better one.
async fn set_aside(data_dir: &Arc<DataDir>, tp: TopicPartition) {
    match data_dir.set_aside(tp).await {
        Ok(path) => tracing::warn!(
            partition = %tp, path = %path.display(),
            "a second directory of this partition was set aside: another data dir has the copy that counts"
        ),
        Err(error) => {
            data_dir.status().take_offline(&format!("the second directory of {tp} can't be set aside: {error}"))
        }
    }
}
