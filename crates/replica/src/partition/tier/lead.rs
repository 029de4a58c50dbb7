//! Makes a leader's log continue the tier, before the leader serves anything.
//!
//! Example: the tier ends at offset 500, with a record of leader epoch 3.
//! 1. Brokers 1 and 2 lose their disks. Broker 3, whose log ends at offset 200, wins an unclean election.
//! 2. Broker 3 postpones its leadership. If it appended now, offset 200 would have two different records.
//! 3. It reads the producers' states from the newest object, restarts its log at offset 500, and leads.

use highwater_metadata::{NewestObject, TierCommit, TierObject};
use highwater_replication_core::last_epoch;
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, MetadataVersion, Offset, TopicPartition};

use super::{ReplicaTier, TierHandle, TierView, continues};
use crate::partition::{Assignment, LockedState, PartitionError, log_offsets};

/// The time in which one leader works on one tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TierTerm {
    pub partition: TopicPartition,
    pub leader_epoch: LeaderEpoch,
    since: MetadataVersion,
}

/// The step that a leader needs before it can upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preparation {
    /// The tier is unverified: list the bucket.
    List,
    /// The log starts at this offset, after the tier's end.
    CloseGap(Offset),
    /// The log does not continue the tier: restart it at the tier's end.
    Restart,
}

impl TierTerm {
    pub fn commit(self, start: Offset, bytes: Option<u64>, newest: NewestObject) -> TierCommit {
        let Self { partition, leader_epoch, since } = self;
        let successors = Vec::new();
        TierCommit { partition, leader_epoch, since, start, bytes, newest, deleted: None, scrub: None, successors }
    }
}

impl LockedState {
    /// Returns whether this replica must not begin to lead yet. Keeps `assignment` for when it may.
    pub(in crate::partition) fn postpone_leading(&mut self, assignment: &Assignment) -> bool {
        let (Some(tier), Some(log)) = (&mut self.tier, self.log.open()) else {
            // The metadata record with the tier follows the one with the topic's configs.
            return self.config.tier.is_enabled;
        };
        tier.postponed = (tier.view.is_unverified || !tier.view.is_continued_by(log)).then(|| assignment.clone());
        tier.postponed.is_some()
    }

    /// Returns whether the metadata names this broker as the leader, and it waits for the bucket.
    pub(in crate::partition) fn is_leading_postponed(&self) -> bool {
        self.tier.as_ref().is_some_and(|tier| tier.postponed.is_some())
    }

    /// Returns `None` unless the partition is tiered, and this broker leads it or is about to.
    pub(in crate::partition) fn tier_term(&self, partition: TopicPartition) -> Option<TierTerm> {
        let view = self.role.view().filter(|_| self.role.leader().is_some() || self.is_leading_postponed())?;
        Some(TierTerm { partition, leader_epoch: view.leader_epoch, since: self.tier.as_ref()?.view.since })
    }

    /// Returns the tier, unless `term` has ended.
    pub(super) fn tier_in(&self, term: TierTerm) -> Option<&ReplicaTier> {
        self.tier.as_deref().filter(|_| self.tier_term(term.partition) == Some(term))
    }

    fn next_preparation(&self, term: TierTerm) -> Option<(Preparation, TierView)> {
        let tier = self.tier_in(term)?;
        let log = self.log.open()?;
        let step = if log.epochs().latest() > Some(term.leader_epoch) {
            // The metadata is from an older copy, and the controllers have yet to notice that.
            return None;
        } else if tier.view.is_unverified {
            Preparation::List
        } else if tier.postponed.is_some() {
            Preparation::Restart
        } else {
            tier.view.state.newest.as_ref().filter(|newest| newest.end < log.start_offset())?;
            Preparation::CloseGap(log.start_offset())
        };
        Some((step, tier.view.clone()))
    }
}

impl TierHandle {
    pub(crate) fn next_preparation(&self) -> Option<(Preparation, TierView)> {
        self.partition.lock().next_preparation(self.term)
    }

    /// Returns whether an object from a listing, which the leader of `uploaded_in` wrote, can be the tier's newest.
    ///
    /// It can't if this log contradicts it, and has records of a later leader or takes appends already. After an
    /// unclean election, that leader would have continued the object if it had been committed.
    pub(crate) fn can_adopt(&self, object: &TierObject, uploaded_in: LeaderEpoch) -> Result<bool, PartitionError> {
        let state = self.partition.lock();
        let log = state.log.get()?;
        let is_log_newer = state.role.leader().is_some() || last_epoch(log.epochs(), log_offsets(log)) > uploaded_in;
        Ok(continues(log, object) || !is_log_newer)
    }

    /// Empties the log, continues it at the end of the tier `view`, and leads. `producers` is from the newest object.
    /// Does nothing if the metadata has changed meanwhile.
    pub(crate) fn restart_at_tier_end(&self, view: TierView, producers: &[u8]) -> Result<(), PartitionError> {
        self.partition.with_state(|state, wakeups| {
            let end = view.state.end();
            if state.next_preparation(self.term) != Some((Preparation::Restart, view)) {
                return Ok(());
            }
            reach::mark(Mark::LeaderStartsAtTierEnd);
            state.waiting.fail_all(wakeups);
            let log = state.log.get_mut()?;
            tracing::info!(
                partition = %self.partition.tp, tier_end = %end, log_end = %log.end_offset(),
                "this leader's log does not continue the records in the bucket; starting a new log at their end"
            );
            wakeups.report_unusable();
            wakeups.request_flush();
            log.restart_at(end, producers)?;
            if let Some(assignment) = state.tier.as_mut().and_then(|tier| tier.postponed.take()) {
                state.assign(&self.partition, &assignment, wakeups);
            }
            Ok(())
        })
    }
}
