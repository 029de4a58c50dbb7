//! Removes logs that are not needed any more: those of partitions that were moved to other brokers (KIP-455), and
//! outdated ones, which a replica must not continue. [`RetiredLog::fate`] has the rules.
//!
//! **Invariants**
//! - A log is removed only while another broker leads its partition. Until then it may be the last one.
//! - An outdated log never fetches. A new log takes its place, and only after the old directory is gone.
//! - The metadata may name a leader that has just died with its disk. So an outdated log is only renamed at first, and
//!   is deleted once the leader has confirmed that it has the records. If the broker stops before that, it stays
//!   renamed.
//!
//! A log is removed by a durable rename. If the broker is killed before that, it finds the whole log at its next start,
//! compares it with the metadata again, and removes it then.

use std::path::PathBuf;
use std::sync::Arc;

use highwater_metadata::{ClusterImage, Fate, LeaderCopy, PartitionState, RetiredLog, Retirement};
use highwater_storage::DataDir;
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset, TopicPartition};

use super::local_replica::LocalReplica;
use super::{DirWithFlusher, Partitions};
use crate::partition::{Assignment, Partition};

/// The action to take on the directory of a removed log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disposal {
    Delete,
    /// The directory is renamed, because it may have records that the leader does not have.
    Quarantine,
    /// The directory is renamed, and deleted once the leader has confirmed that it has the records.
    Replace(RetiredLog),
}

/// The renamed directory of an outdated log, until the leader has confirmed that it has the records.
pub(super) struct ReplacedLog {
    pub(super) log: RetiredLog,
    pub(super) dir: Arc<DataDir>,
    pub(super) path: PathBuf,
}

impl Disposal {
    /// Returns `None` if the log stays for now.
    pub(super) fn of(fate: Fate) -> Option<Self> {
        match fate {
            Fate::Keep | Fate::AskLeader => None,
            Fate::Quarantine => Some(Self::Quarantine),
            Fate::Delete => Some(Self::Delete),
        }
    }

    pub(super) fn of_outdated(partition: &Partition, image: &ClusterImage) -> Self {
        // The topic decides, because a broker that has restarted may not know of the corruption any more.
        let is_compacted = image.topic(partition.tp().topic).is_some_and(|topic| topic.config().may_be_compacted());
        let mut log = retired_log(partition, if is_compacted { Retirement::Refetched } else { Retirement::Outdated });
        log.observe_leader(image);
        Self::of(log.fate(image, None)).unwrap_or(Self::Replace(log))
    }
}

pub(super) fn retired_log(partition: &Partition, cause: Retirement) -> RetiredLog {
    let (start, durable) =
        partition.positions().map_or((Offset::ZERO, Offset::MAX), |(offsets, _)| (offsets.start, offsets.durable));
    RetiredLog {
        partition: partition.tp(),
        extent: partition.extent(),
        start,
        durable,
        cause,
        leader_copy: LeaderCopy::Unread,
    }
}

impl Partitions {
    /// Returns whether this broker's log of the partition is outdated, and has to be replaced by an empty one now.
    pub(super) fn must_begin_empty(&self, partition: &Partition, image: &ClusterImage) -> bool {
        let tp = partition.tp();
        let me = self.context.me;
        let Some(state) = image.partition(tp) else { return false };
        let Some(origin) = self.read_local(tp, LocalReplica::origin) else { return false };
        if state.leader().is_none_or(|leader| leader == me) {
            return false;
        }
        let is_outdated = state.predates_replica(me, origin.leader_epoch)
            || self.outranks_elected_log(partition, state, origin.leader_epoch);
        is_outdated && partition.violation().is_none()
    }

    /// Asks [`PartitionState::outranks_elected_log`], unless the log has passed that check in this leader epoch.
    fn outranks_elected_log(&self, partition: &Partition, state: &PartitionState, created_in: LeaderEpoch) -> bool {
        let tp = partition.tp();
        let epoch = Some(state.leader_epoch);
        // The extent needs the partition's lock, and few partitions have had an unclean election.
        if state.unclean.is_none() || self.read_local(tp, |replica| replica.continued_in == epoch) {
            return false;
        }
        let extent = partition.extent();
        let outranks = state.outranks_elected_log(self.context.me, created_in, extent);
        if !outranks && extent.end.is_some() {
            self.update_local(tp, |replica| replica.continued_in = epoch);
        }
        outranks
    }

    /// Opens or creates the log of a replica. An outdated log is quarantined: its directory is only there because the
    /// metadata never proved that nobody needs it.
    pub(super) async fn open_replica(
        &self,
        tp: TopicPartition,
        dir: &DirWithFlusher,
        assignment: &Assignment,
        image: &ClusterImage,
    ) -> Arc<Partition> {
        let open = || self.opener.open_log(tp, dir, &assignment.config, assignment.view.leader_epoch);
        let is_left_over = dir.data_dir.has_partition(tp);
        let partition = open().await.partition;
        if !is_left_over || !self.must_begin_empty(&partition, image) {
            return partition;
        }
        let disposal = if partition.extent().latest_epoch == LeaderEpoch::NONE && !partition.is_unopened() {
            Disposal::Delete
        } else {
            Disposal::Quarantine
        };
        reach::mark(Mark::LeftoverLogReplaced);
        self.remove_logs(vec![(partition, disposal)]);
        open().await.partition
    }

    /// Returns the logs that are quarantined permanently, of the partitions that have had an unclean election.
    pub fn quarantined_after_elections(&self) -> Vec<(TopicPartition, PathBuf)> {
        let image = self.image();
        let mut logs: Vec<_> = self.data_dirs().flat_map(|dir| dir.quarantined_logs()).collect();
        logs.retain(|(tp, path)| {
            image.partition(*tp).is_some_and(|state| state.unclean.is_some())
                && self.read_local(*tp, |replica| replica.replaced.iter().all(|old| old.path != *path))
        });
        logs
    }

    /// Deletes the renamed logs of deleted topics, also those that were quarantined permanently. Call it regularly.
    pub(crate) fn delete_replaced_logs(&self) {
        let image = self.image();
        self.retired.delete_unneeded_replaced(&image);
        for dir in self.data_dirs().filter(|dir| dir.status().offline_reason().is_none()) {
            for (tp, path) in dir.quarantined_logs().into_iter().filter(|(tp, _)| image.was_deleted(tp.topic)) {
                self.retired.delete_renamed_directory(tp, Arc::clone(dir), path);
            }
        }
    }

    /// Ends these partitions, and removes their directories in the background.
    pub(super) fn remove_logs(&self, logs: Vec<(Arc<Partition>, Disposal)>) {
        if logs.is_empty() {
            return;
        }
        self.change_map(|map| logs.iter().for_each(|(partition, _)| _ = map.remove(&partition.tp())));
        for (partition, disposal) in logs {
            partition.retire(false);
            self.update_local(partition.tp(), LocalReplica::begin_removal);
            self.retired.spawn_removal(partition, disposal);
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_metadata::{PartitionLogEnd, ReplicaLogEnd, UncleanReport};

    use super::*;
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, broker, eventually, partition_of};

    /// Returns an unverified replica without a leader. Its log has two records, of which the first is committed.
    async fn unverified_replica() -> (TestReplicas, TopicPartition) {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
        for value in ["a", "b"] {
            test.append(tp, Acks::Leader, None, batch(&[value])).await.unwrap();
        }
        test.acknowledge(tp, 2, 1);
        let crash = |state: &mut PartitionState| {
            state.leadership = None.into();
            state.last_known_elr = std::mem::take(&mut state.isr);
        };
        test.change(tp, crash).await;
        (test, tp)
    }

    #[tokio::test]
    async fn an_unverified_replica_reports_its_offsets_and_its_high_watermark() {
        let (test, tp) = unverified_replica().await;
        let end = PartitionLogEnd::new(tp, LeaderEpoch::FIRST, Offset::ZERO..Offset::new(2), Offset::new(1));
        assert_eq!(test.partitions.awaited_log_ends(), [end.read_in(LeaderEpoch::FIRST.next())]);
    }

    #[tokio::test]
    async fn only_a_better_log_is_quarantined_after_an_election_has_timed_out() {
        for (elected_end, is_quarantined) in [(1, true), (2, false)] {
            let (mut test, tp) = unverified_replica().await;
            let before = test.partition(tp);
            let chosen = ReplicaLogEnd {
                broker: broker(2),
                last_epoch: LeaderEpoch::FIRST,
                log_start_offset: Offset::ZERO,
                high_watermark: Offset::ZERO,
                log_end_offset: Offset::new(elected_end),
            };
            let elect = |state: &mut PartitionState| {
                let leader_epoch = state.leader_epoch.next();
                let not_heard = vec![broker(ME)];
                state.unclean =
                    Some(UncleanReport { leader_epoch, chosen, others: Vec::new(), not_heard, timed_out: true });
                state.leadership = Some(broker(2)).into();
                state.isr = vec![broker(2)];
                state.last_known_elr = vec![broker(ME)];
                state.update_condition(broker(ME), |condition| condition.may_diverge = true);
            };
            test.change(tp, elect).await;
            assert_ne!(Arc::ptr_eq(&before, &test.partition(tp)), is_quarantined);
            eventually(|| test.partitions.quarantined_after_elections().len() == usize::from(is_quarantined)).await;
        }
    }
}
