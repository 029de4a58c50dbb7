//! Decides when a broker may continue a log that it has, and when it may delete one.
//!
//! **Invariants**
//! - A replica does not continue an *outdated* log: one from an earlier time as a replica, or one that is better than
//!   the log which an election has chosen without it.
//! - No log is deleted while its partition has no leader, not even an outdated one. It may be the last.
//! - The metadata may name a leader that has just died with its disk. So a log with records is deleted only after the
//!   leader has confirmed that all in-sync replicas have fsynced them, and only while none of these is unusable.
//! - The absence of a report of corruption proves nothing: nobody may have read the records, or their broker has
//!   restarted since. So if the leader is the only in-sync replica, its copy of the records is *read back* first.
//!   That includes the records that the leader has only in the bucket, because a new replica does not copy them.
//! - A log with records that an unclean election discarded without truncating them is never deleted, only renamed.
//!   Neither is one whose records the read-back finds replaced by empty batches.
//!
//! [`RetiredLog::fate`] decides this for every log that a broker no longer uses.

use highwater_types::mutation::{self, Mutation};
use highwater_types::{BrokerId, LeaderEpoch, Offset, TopicPartition};

use crate::image::ClusterImage;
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

/// A log that is on a broker's disk, and that the broker does not use any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetiredLog {
    pub partition: TopicPartition,
    pub extent: LogExtent,
    /// The log start offset. [`Offset::ZERO`] if the log can't be opened.
    pub start: Offset,
    /// The log has fsynced all records below this offset. [`Offset::MAX`] if it can't be opened.
    pub durable: Offset,
    pub cause: Retirement,
    pub leader_copy: LeaderCopy,
}

/// The state of the leader's copy of the records in a [`RetiredLog`], as observed since that log was retired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaderCopy {
    Unread,
    /// A leader was unusable. It may have discarded corrupt records since, and its followers have copied the gap.
    /// Or the bucket has lost an object, whose records the current replicas may never have had.
    Suspect,
    /// The leader of this epoch has sent all the records, and their checksums were right.
    Intact(LeaderEpoch),
    /// The leader has empty batches in the place of records that the retired log has.
    Incomplete,
}

/// Why a broker does not use a log any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retirement {
    /// The partition was moved to other brokers.
    MovedAway,
    /// The broker is a replica, and has begun a new log.
    Outdated,
    /// The same in a compacted topic, where corruption may be the cause. The log's intact records may then be corrupt
    /// on all other replicas, so the leader's copy is always read back.
    Refetched,
    /// The metadata does not name the broker as a replica, but may be older than the log.
    Unassigned,
}

/// The decision about a [`RetiredLog`]. Newer metadata or a confirmation can change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// The log may be the last one with its records.
    Keep,
    /// The metadata says that other replicas have the records. The log stays until their leader confirms that.
    AskLeader,
    /// The log has records that an unclean election or a corrupt leader may have discarded. It stays until an operator
    /// deletes it or its topic.
    Quarantine,
    Delete,
}

/// A leader's report on the in-sync replicas of its partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderConfirmation {
    pub leader_epoch: LeaderEpoch,
    pub high_watermark: Offset,
    /// All in-sync replicas have fsynced the records below this offset.
    pub durable: Offset,
}

impl RetiredLog {
    /// Decides what becomes of the log. `confirmation` must have been requested after the log was retired.
    pub fn fate(&self, image: &ClusterImage, confirmation: Option<LeaderConfirmation>) -> Fate {
        match image.partition(self.partition) {
            Some(state) => self.fate_in(state, confirmation),
            None if image.was_deleted(self.partition.topic) => Fate::Delete,
            None => Fate::Keep,
        }
    }

    /// Takes note of a leader that is unusable, or has been since this log's latest leader epoch, and of a lost object
    /// that may have records of this log. Call it with each image.
    pub fn observe_leader(&mut self, image: &ClusterImage) {
        let state = image.partition(self.partition);
        let is_unusable = state.is_some_and(PartitionState::has_unusable_leader);
        let was_unusable = state.and_then(|state| state.unusable_leader_epoch) >= Some(self.extent.latest_epoch);
        let lost = image.tier(self.partition).and_then(|tier| tier.scrub.as_ref()?.lost.as_ref());
        let is_suspect = match self.leader_copy {
            LeaderCopy::Unread => is_unusable || was_unusable || lost.is_some_and(|lost| self.start < lost.end),
            // A loss stays in the metadata for long, and must not undo each read-back.
            LeaderCopy::Intact(_) => is_unusable,
            LeaderCopy::Suspect | LeaderCopy::Incomplete => false,
        };
        if is_suspect {
            self.leader_copy = LeaderCopy::Suspect;
        }
    }

    /// Returns whether the leader's copy is [incomplete](LeaderCopy::Incomplete) if it has an empty batch where this
    /// log has records. Compaction removes records too, so in a compacted topic that needs a suspect leader.
    pub fn counts_missing_records(&self, image: &ClusterImage) -> bool {
        let topic = image.topic(self.partition.topic);
        self.leader_copy == LeaderCopy::Suspect || !topic.is_some_and(|topic| topic.config().cleanup_policy.compacts())
    }

    /// Returns whether the leader's copy of the records has to be read before this log can be deleted. With two
    /// in-sync replicas, one fault can't destroy the last copy.
    pub fn needs_read_back(&self, state: &PartitionState) -> bool {
        let is_only_copy = state.isr.len() < 2;
        match self.leader_copy {
            LeaderCopy::Unread => is_only_copy || self.cause == Retirement::Refetched,
            LeaderCopy::Suspect => true,
            LeaderCopy::Intact(epoch) => is_only_copy && epoch != state.leader_epoch,
            LeaderCopy::Incomplete => false,
        }
    }

    fn fate_in(&self, state: &PartitionState, confirmation: Option<LeaderConfirmation>) -> Fate {
        let is_metadata_newer = match self.cause {
            // Each replica that leaves begins a new leader epoch.
            Retirement::MovedAway => self.extent.latest_epoch < state.leader_epoch,
            Retirement::Outdated | Retirement::Refetched => true,
            Retirement::Unassigned => false,
        };
        let skips = |bug| mutation::is_on(bug) && is_metadata_newer && self.cause == Retirement::MovedAway;
        let confirms = |leader: LeaderConfirmation| {
            leader.leader_epoch == state.leader_epoch
                && leader.durable >= self.durable.min(leader.high_watermark)
                && !state.isr.iter().any(|replica| state.is_unusable(*replica))
                && !self.needs_read_back(state)
        };
        if skips(Mutation::MovedLogDeletedUnconfirmed) {
            Fate::Delete
        } else if !is_metadata_newer || state.leader().is_none() {
            Fate::Keep
        } else if state.may_have_discarded(self.extent) || self.leader_copy == LeaderCopy::Incomplete {
            Fate::Quarantine
        } else if self.extent.end == Some(Offset::ZERO)
            || confirmation.is_some_and(confirms)
            || skips(Mutation::MoveEndsBeforeFsync)
        {
            Fate::Delete
        } else {
            Fate::AskLeader
        }
    }
}

impl PartitionState {
    /// Returns whether a broker leads although its replica is unusable, because no other replica can.
    pub fn has_unusable_leader(&self) -> bool {
        self.leader().is_some_and(|leader| self.is_unusable(leader))
    }

    /// Returns whether a log of `broker` is from before the broker was last added as a replica. `created_in` is the
    /// leader epoch in which the log was created, or [`LeaderEpoch::NONE`] if that is not known.
    pub fn predates_replica(&self, broker: BrokerId, created_in: LeaderEpoch) -> bool {
        self.condition(broker).new_since.is_some_and(|added_in| created_in < added_in)
    }

    /// Returns whether a log of `broker` may be better than the one that the last unclean election chose, and nobody
    /// has accepted the loss of its records. It must be quarantined, because a follower would truncate it.
    ///
    /// Either the election timed out, or the replica has been in sync since and the log is from an older disk.
    ///
    /// Ask only before the log follows in the current leader epoch. After that it can have records of old epochs from
    /// its leader, and the leader may be adding it to the ISR.
    pub fn outranks_elected_log(&self, broker: BrokerId, created_in: LeaderEpoch, log: LogExtent) -> bool {
        let Some(UncleanReport { leader_epoch, chosen, not_heard, timed_out, .. }) = &self.unclean else {
            return false;
        };
        let is_loss_accepted = self.condition(broker).may_diverge && !timed_out;
        let is_copy = self.isr.contains(&broker) || self.elr.contains(&broker);
        // The chosen log may have its later epoch from an earlier election that has timed out too.
        let was_awaited = *timed_out && not_heard.contains(&broker);
        let is_better = (log.last_record_epoch, log.end) > (chosen.last_epoch, Some(chosen.log_end_offset))
            || (was_awaited && self.may_have_discarded(log));
        let has_records = log.last_record_epoch != LeaderEpoch::NONE;
        has_records && is_better && created_in.max(log.latest_epoch) < *leader_epoch && !is_copy && !is_loss_accepted
    }

    /// Returns whether an unclean election may have discarded records of `log`.
    ///
    /// Only the last election is known. It discarded nothing if it chose a log that continues `log` in the same leader
    /// epoch. A log of a later epoch proves nothing, because an earlier unclean election may have begun that epoch.
    pub(crate) fn may_have_discarded(&self, log: LogExtent) -> bool {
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
    use highwater_types::{PartitionId, TimestampMs, TopicId};

    use super::*;
    use crate::leadership::ReplicaLogEnd;
    use crate::replica_condition::Availability;
    use crate::{TierScrub, TierState, TopicTiers};

    /// The conditions of [`RetiredLog::fate_in`]. Each is one bit of a state.
    const CONDITIONS: u32 = 10;

    #[test]
    fn in_every_state_records_are_deleted_exactly_if_intact_replicas_have_fsynced_them() {
        let epoch = LeaderEpoch::new;
        let offset = Offset::new;
        let broker = BrokerId::new(2);
        let causes = [Retirement::MovedAway, Retirement::Outdated, Retirement::Refetched, Retirement::Unassigned];
        let earlier = LeaderCopy::Intact(epoch(3));
        let copies =
            [LeaderCopy::Unread, LeaderCopy::Suspect, LeaderCopy::Incomplete, earlier, LeaderCopy::Intact(epoch(5))];
        let logs = causes.into_iter().flat_map(|cause| copies.map(|copy| (cause, copy)));
        for ((cause, leader_copy), bits) in logs.flat_map(|log| (0..1 << CONDITIONS).map(move |bits| (log, bits))) {
            let conditions: [bool; CONDITIONS as usize] = std::array::from_fn(|bit| bits >> bit & 1 == 1);
            let [
                has_leader,
                is_newer,
                is_intact,
                discarded,
                is_open,
                has_responded,
                is_current,
                has_fsynced,
                is_empty,
                is_alone,
            ] = conditions;
            let is_empty = is_empty && is_open;
            let discarded = discarded && is_newer;
            let end = offset(if is_empty { 0 } else { 100 });
            let last_record_epoch = if is_empty || !is_open { LeaderEpoch::NONE } else { epoch(4) };
            let extent = LogExtent { latest_epoch: epoch(4), last_record_epoch, end: is_open.then_some(end) };
            let partition = TopicPartition::new(TopicId::from_u128(1), PartitionId::new(0));
            let durable = extent.end.unwrap_or(Offset::MAX);
            let log = RetiredLog { partition, extent, start: Offset::ZERO, durable, cause, leader_copy };

            let replicas = if is_alone { vec![broker] } else { vec![broker, BrokerId::new(3)] };
            let mut state = PartitionState::new(replicas.clone(), if has_leader { replicas } else { Vec::new() });
            state.leader_epoch = epoch(if is_newer { 5 } else { 4 });
            let availability = if is_intact { Availability::Online } else { Availability::Unusable };
            state.update_condition(broker, |condition| condition.availability = availability);
            let chosen = ReplicaLogEnd {
                broker,
                last_epoch: epoch(4),
                log_end_offset: offset(99),
                log_start_offset: Offset::ZERO,
                high_watermark: Offset::ZERO,
            };
            let report = UncleanReport {
                leader_epoch: epoch(5),
                chosen,
                others: Vec::new(),
                not_heard: Vec::new(),
                timed_out: false,
            };
            state.unclean = discarded.then_some(report);
            let confirmation = has_responded.then_some(LeaderConfirmation {
                leader_epoch: if is_current { state.leader_epoch } else { epoch(3) },
                high_watermark: offset(100),
                durable: offset(if has_fsynced { 100 } else { 99 }),
            });

            let is_replica = matches!(cause, Retirement::Outdated | Retirement::Refetched);
            let is_succeeded = has_leader && (is_replica || (cause == Retirement::MovedAway && is_newer));
            let is_verified = leader_copy == LeaderCopy::Intact(state.leader_epoch)
                || (!is_alone
                    && leader_copy != LeaderCopy::Suspect
                    && (cause, leader_copy) != (Retirement::Refetched, LeaderCopy::Unread));
            let has_copies = has_responded && is_current && has_fsynced && is_intact && is_verified;
            let is_lost = (discarded && !is_empty) || leader_copy == LeaderCopy::Incomplete;
            let fate = log.fate_in(&state, confirmation);
            let case = (cause, leader_copy, conditions);
            assert_eq!(fate == Fate::Delete, is_succeeded && !is_lost && (is_empty || has_copies), "{case:?}");
            assert_eq!(fate == Fate::Quarantine, is_succeeded && is_lost, "{case:?}");
            assert_eq!(fate == Fate::Keep, !is_succeeded, "{case:?}");
        }
    }

    #[test]
    fn a_lost_object_with_records_of_the_log_requires_one_read_back() {
        let partition = TopicPartition::new(TopicId::from_u128(1), PartitionId::new(0));
        let lost = Some(Offset::new(10)..Offset::new(20));
        let never = TimestampMs::NONE;
        let scrub = Some(TierScrub { began_at: never, remaining: None, verified_at: never, lost, unreadable: None });
        let partitions = [(partition.partition, TierState { scrub, ..TierState::EMPTY })].into();
        let mut image = ClusterImage::default();
        let tiers = TopicTiers { since: image.version, partitions, inherited: Vec::new() };
        image.tiers.topics.insert(partition.topic, tiers.into());
        let replicas = vec![BrokerId::new(2), BrokerId::new(3)];
        let state = PartitionState::new(replicas.clone(), replicas);
        let needs_read_back = |start, leader_copy| {
            let epoch = LeaderEpoch::FIRST;
            let durable = Offset::new(30);
            let extent = LogExtent { latest_epoch: epoch, last_record_epoch: epoch, end: Some(durable) };
            let cause = Retirement::MovedAway;
            let mut log = RetiredLog { partition, extent, start: Offset::new(start), durable, cause, leader_copy };
            log.observe_leader(&image);
            log.needs_read_back(&state)
        };
        assert!(needs_read_back(19, LeaderCopy::Unread));
        assert!(!needs_read_back(20, LeaderCopy::Unread));
        assert!(!needs_read_back(19, LeaderCopy::Intact(state.leader_epoch)));
    }

    #[test]
    fn only_a_log_that_the_chosen_one_continues_has_lost_nothing_in_unclean_elections() {
        let epoch = LeaderEpoch::new;
        let log = LogExtent { latest_epoch: epoch(2), last_record_epoch: epoch(1), end: Some(Offset::new(100)) };
        let discarded = |last_epoch, end| {
            let broker = BrokerId::new(1);
            let chosen = ReplicaLogEnd {
                broker,
                last_epoch: epoch(last_epoch),
                log_end_offset: Offset::new(end),
                log_start_offset: Offset::ZERO,
                high_watermark: Offset::ZERO,
            };
            let report = UncleanReport {
                leader_epoch: epoch(9),
                chosen,
                others: Vec::new(),
                not_heard: Vec::new(),
                timed_out: false,
            };
            PartitionState { unclean: Some(report), ..PartitionState::new(vec![broker], vec![broker]) }
                .may_have_discarded(log)
        };
        assert!(!discarded(1, 100));
        assert!(discarded(1, 99));
        assert!(discarded(0, 500), "the chosen log has another history");
        assert!(discarded(5, 500), "an earlier election may have chosen an empty log");
    }
}
