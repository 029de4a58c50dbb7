//! Decides when a broker may continue a log that it has, and when it may delete one.
//!
//! **Invariants**
//! - A replica never continues an *outdated* log: one that was out of the partition's sight for a while. Compaction
//!   removes tombstones and abort markers once all replicas have them. An outdated log may have the records and lack
//!   the tombstones, and no leader can send these any more.
//! - No log is deleted while its partition has no leader, not even an outdated one. It may be the last.
//! - The metadata may name a leader that has just died with its disk. So a log is deleted only after the leader has
//!   responded.
//! - A log with records that an unclean election gave up without truncating them is never deleted, only renamed.
//!
//! **Example**: a backup of broker 3 has the key `a`. Later `a` is deleted, and all replicas remove the tombstone. Then
//! the backup is put back. If broker 1 leads, broker 3 deletes its log and fetches the partition again. If nobody
//! leads, broker 3 keeps the log, and an unclean election may choose it.

use highwater_types::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};

use crate::partition_state::{PartitionState, UncleanReport};

/// The extent of a broker's log of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogExtent {
    /// The latest leader epoch in the log; [`LeaderEpoch::NONE`] if it has none, or can't be opened.
    pub latest_epoch: LeaderEpoch,
    /// The leader epoch of the last record; [`LeaderEpoch::NONE`] if there is none, or the log can't be opened.
    pub last_record_epoch: LeaderEpoch,
    /// The log end offset; `None` if the log can't be opened.
    pub end: Option<Offset>,
}

impl PartitionState {
    /// Returns whether a log of `broker` is from before the broker was last added as a replica. `created_in` is the
    /// leader epoch in which the log was created, or [`LeaderEpoch::NONE`] if that is not known.
    pub fn predates_replica(&self, broker: BrokerId, created_in: LeaderEpoch) -> bool {
        self.condition(broker).new_since.is_some_and(|added_in| created_in < added_in)
    }

    /// Returns whether a log of `broker` is from before the broker lost its copy, and so from an older disk.
    /// `created_in` is the broker epoch in which the log was created, or [`BrokerEpoch::NONE`] if that is not known.
    ///
    /// Returns false if the replica counts as a full copy again, as after it has won an unclean election.
    pub fn predates_loss(&self, broker: BrokerId, created_in: BrokerEpoch) -> bool {
        let is_copy = self.isr.contains(&broker) || self.elr.contains(&broker);
        !is_copy && self.lost_storage(broker).is_some_and(|lost| created_in < lost.found_in)
    }

    /// Returns whether the metadata names a leader with every committed record of `log`.
    pub fn leader_supersedes(&self, log: LogExtent) -> bool {
        self.leader.is_some() && !self.may_have_given_up(log)
    }

    /// Returns whether an unclean election may have given up records of `log`.
    ///
    /// Only the last election is known. It gave up nothing if it chose a log that continues `log` in the same leader
    /// epoch. A log of a later epoch proves nothing, because an earlier unclean election may have begun that epoch.
    pub fn may_have_given_up(&self, log: LogExtent) -> bool {
        let Some(UncleanReport { leader_epoch, chosen, .. }) = &self.unclean else { return false };
        let is_prefix = log.end.is_some_and(|end| {
            log.last_record_epoch == LeaderEpoch::NONE
                || (log.last_record_epoch == chosen.last_epoch && end <= chosen.log_end_offset)
        });
        log.latest_epoch < *leader_epoch && !is_prefix
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition_state::ReplicaLogEnd;

    #[test]
    fn only_a_log_that_the_chosen_one_continues_has_lost_nothing_in_unclean_elections() {
        let epoch = LeaderEpoch::new;
        let log = LogExtent { latest_epoch: epoch(2), last_record_epoch: epoch(1), end: Some(Offset::new(100)) };
        let gave_up = |last_epoch, end| {
            let broker = BrokerId::new(1);
            let chosen = ReplicaLogEnd { broker, last_epoch: epoch(last_epoch), log_end_offset: Offset::new(end) };
            let report = UncleanReport { leader_epoch: epoch(9), chosen, others: Vec::new(), not_heard: Vec::new() };
            PartitionState { unclean: Some(report), ..PartitionState::new(vec![broker], vec![broker]) }
                .may_have_given_up(log)
        };
        assert!(!gave_up(1, 100));
        assert!(gave_up(1, 99));
        assert!(gave_up(0, 500), "the chosen log has another history");
        assert!(gave_up(5, 500), "an earlier election may have chosen an empty log");
    }
}
