//! Elects a leader by comparing logs, when no verified replica can lead.
//!
//! A disk can't prove what it has forgotten: after a crash, a restored snapshot looks like an intact log, and a flipped
//! bit like a torn write. So a replica that has stopped uncleanly is *unverified*, and moves to the last known ELR.
//!
//! The *candidates* are the ELR and the last known ELR. There are at least `min.insync.replicas` of them, and each one
//! has every committed record unless its disk is at fault. With one bad disk, the better of two logs is complete.
//!
//! **Example**: brokers 3, 2 and 1 crash in turn, with logs that end at offset 60. The candidates are 1 and 2. Broker 1
//! returns first, from a snapshot that ends at 30. It waits for broker 2, which wins. With the policy `balanced`,
//! broker 1 is elected after a timeout instead. That election is unclean, and broker 2 keeps its log when it returns.
//!
//! [`Situation::verdict`] is the table that says when to elect, and [`Comparison::best_log`] says whom.

mod table;

use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerId, Durability, LeaderEpoch, Offset, TopicConfig, UncleanElection};

use crate::leadership::ReplicaLogEnd;
use crate::local_log::LogExtent;
use crate::partition_state::{PartitionState, UncleanReport};
use crate::replica_condition::Availability;
use table::{Evidence, Reported, Situation, Verdict};

/// The result of a comparison.
pub(crate) enum Elected {
    /// The log has every committed record.
    Clean(BrokerId),
    Unclean(UncleanReport),
}

/// The election of a partition that has no leader, and so no ISR.
pub(crate) struct Comparison<'a> {
    pub state: &'a PartitionState,
    pub config: &'a TopicConfig,
    /// The broker is neither fenced nor shutting down.
    pub active: &'a dyn Fn(BrokerId) -> bool,
}

impl Comparison<'_> {
    /// Returns whether the replicas have to report their log ends. Otherwise only a verified replica can be elected.
    pub(crate) fn needs_log_ends(&self) -> bool {
        let are_all_verified = self.state.last_known_elr.is_empty() && !self.state.elr.is_empty();
        !are_all_verified || self.state.unclean_asked() || self.config.unclean_election == UncleanElection::Proactive
    }

    /// Returns whether a replica is elected if no other one reports in time.
    pub(crate) fn awaits_timeout(&self) -> bool {
        self.situation().is_some_and(|situation| matches!(situation.verdict(), Verdict::ElectAfterTimeout { .. }))
    }

    /// Returns `None` while the election waits.
    pub(crate) fn elect(&self, is_timeout_over: bool) -> Option<Elected> {
        let wait = || {
            reach::mark(Mark::UncleanElectionWaits);
            None
        };
        let timed_out = match self.situation()?.verdict() {
            Verdict::ElectAfterTimeout { .. } if !is_timeout_over => return wait(),
            Verdict::Wait => return wait(),
            Verdict::ElectCleanly | Verdict::ElectAfterTimeout { is_clean: true } => {
                return Some(Elected::Clean(self.best_log(true)?.broker));
            }
            Verdict::ElectUncleanly => false,
            Verdict::ElectAfterTimeout { is_clean: false } => true,
        };
        let state = self.state;
        let chosen = self.best_log(false)?;
        let others = state.log_ends().iter().copied().filter(|end| end.broker != chosen.broker).collect();
        let awaited = state.candidates().chain(state.unheard_brokers().iter().copied());
        let not_heard = awaited.filter(|b| self.log_end(*b).is_none() || self.is_passed_over(*b)).collect();
        reach::mark_if(state.candidates().all(|broker| state.lost_storage(broker).is_some()), Mark::EveryLogGone);
        let leader_epoch = state.leader_epoch;
        Some(Elected::Unclean(UncleanReport { leader_epoch, chosen, others, not_heard, timed_out }))
    }

    /// Returns `None` until a replica has reported that could lead.
    fn situation(&self) -> Option<Situation> {
        let state = self.state;
        let best = self.best_evidence()?;
        let mut asked = state.replicas.iter().chain(state.unheard_brokers().iter().filter(|_| !state.unclean_asked()));
        let is_report_due = asked.any(|b| (self.active)(*b) && !state.is_unopened(*b) && self.log_end(*b).is_none());
        Some(Situation { policy: self.policy(), best, reported: self.reported(), is_report_due })
    }

    /// Returns the policy that is in force. Without an operator, `proactive` does not hurry to elect a log that can't
    /// be served, or one that a move has only begun to copy.
    fn policy(&self) -> UncleanElection {
        let state = self.state;
        let can_serve = self.log_ends().any(|end| !state.is_unusable(end.broker) && !state.is_expendable(end.broker));
        match self.config.unclean_election {
            _ if state.unclean_asked() => UncleanElection::Proactive,
            UncleanElection::Proactive if !can_serve => UncleanElection::Balanced,
            configured => configured,
        }
    }

    fn best_evidence(&self) -> Option<Evidence> {
        self.log_ends().map(|end| self.evidence(end.broker)).max()
    }

    fn evidence(&self, broker: BrokerId) -> Evidence {
        let state = self.state;
        let condition = state.condition(broker);
        // After a restore of the metadata, a log that is gone may have moved to a broker that nobody remembers.
        let is_elsewhere = condition.lost.is_some_and(|lost| !lost.is_gone() || state.log_search().is_some());
        if !state.is_candidate(broker) || is_elsewhere {
            Evidence::Absent
        } else if !state.seems_intact(broker) {
            Evidence::Suspect
        } else if condition.unsynced || self.config.durability == Durability::Replicated {
            Evidence::Unsynced
        } else {
            Evidence::Intact
        }
    }

    fn reported(&self) -> Reported {
        let state = self.state;
        // An unreadable log has no end to report. But it is on the bad disk, so the wait for it would prove nothing.
        let is_unreadable = |b| (self.active)(b) && state.condition(b).availability == Availability::Unreadable;
        let is_present = |b| (self.log_end(b).is_some() && !self.is_passed_over(b)) || is_unreadable(b);
        let count = state.candidates().filter(|b| is_present(*b)).count();
        if count < state.candidates().count() || !state.unheard_brokers().is_empty() {
            let quorum = self.config.min_insync_effective(state.replication_factor()).max(2);
            return if count < quorum { Reported::Few } else { Reported::Quorum };
        }
        let has_all_disks = state.missing_replicas().is_empty() || state.log_search().is_some();
        let has_all_brokers = state.replicas.iter().all(|b| self.log_end(*b).is_some() || state.is_expendable(*b));
        if has_all_disks && has_all_brokers { Reported::AllLogs } else { Reported::AllCandidates }
    }

    /// Returns whether an unusable replica has reported records that a power loss may have taken from the best usable
    /// log. The election treats it like a replica that is away: it waits, and after the timeout that log is kept.
    ///
    /// Example with `durability=replicated`: after a power loss, broker 1 reports the end 60, and then its disk goes
    /// offline. Broker 2 reports the end 50. If it led now, broker 1 would truncate the last copy of ten records.
    fn is_passed_over(&self, broker: BrokerId) -> bool {
        let rank = |end: ReplicaLogEnd| (self.valid_last_epoch(&end), end.log_end_offset);
        self.state.is_unusable(broker)
            && self.state.has_current_history(broker)
            && self.best_evidence() == Some(Evidence::Unsynced)
            && self.log_end(broker).map(rank) > self.best_log(false).map(rank)
    }

    /// Returns the most complete log (T19): by the leader epoch of its last record, and then by its end. Of equal logs,
    /// the first in the order of the replicas wins.
    ///
    /// If a candidate seems intact, an unusable replica is passed over, because it may be unable to lead. So is a
    /// replica outside the candidates that a move has brought, or that would bring deleted records back. A candidate
    /// may bring them back if it is longer, because it can be the only intact copy of the later records.
    fn best_log(&self, is_clean: bool) -> Option<ReplicaLogEnd> {
        let state = self.state;
        let committed = state.reported_high_watermark();
        let current = || self.log_ends().filter(|end| self.is_current_candidate(end, committed));
        let has_intact = current().any(|end| state.seems_intact(end.broker));
        let usable = || current().filter(|end| !state.is_unusable(end.broker));
        let start = usable().map(|end| end.log_start_offset).max();
        let is_longer = |end: &ReplicaLogEnd| usable().all(|other| end.log_end_offset > other.log_end_offset);
        let contenders = self.log_ends().filter(|end| match start {
            None => true,
            Some(_) if has_intact && state.is_unusable(end.broker) => false,
            Some(_) if self.is_current_candidate(end, committed) => true,
            Some(_) if is_clean || state.is_expendable(end.broker) => false,
            Some(start) => end.log_start_offset >= start || (state.is_candidate(end.broker) && is_longer(end)),
        });
        contenders.rev().max_by_key(|end| {
            let completeness = (end.log_end_offset >= committed, self.valid_last_epoch(end), end.log_end_offset);
            (completeness, !state.is_unusable(end.broker), end.log_start_offset, self.evidence(end.broker))
        })
    }

    fn is_current_candidate(&self, end: &ReplicaLogEnd, committed: Offset) -> bool {
        self.state.is_candidate(end.broker)
            && self.state.has_current_history(end.broker)
            && end.log_end_offset >= committed
    }

    /// Returns the leader epoch by which a log ranks. An [abandoned](PartitionState::abandoned_epochs) epoch ranks
    /// lowest. So does one that never existed: the epoch of a batch is outside its CRC, and a bit may have flipped.
    fn valid_last_epoch(&self, end: &ReplicaLogEnd) -> LeaderEpoch {
        let is_abandoned = self.state.abandoned_epochs.as_ref().is_some_and(|epochs| epochs.contains(&end.last_epoch));
        if is_abandoned || end.last_epoch > self.state.leader_epoch { LeaderEpoch::NONE } else { end.last_epoch }
    }

    /// Returns the reports of the replicas that could lead now, in the order of the replicas.
    fn log_ends(&self) -> impl DoubleEndedIterator<Item = ReplicaLogEnd> {
        self.state.replicas.iter().filter_map(|broker| self.log_end(*broker))
    }

    fn log_end(&self, broker: BrokerId) -> Option<ReplicaLogEnd> {
        let end = self.state.log_ends().iter().find(|end| end.broker == broker)?;
        ((self.active)(broker) && !self.state.is_unopened(broker)).then_some(*end)
    }
}

impl PartitionState {
    /// Returns the replicas outside the ISR that have every committed record, unless their disks have lost some.
    pub fn candidates(&self) -> impl Iterator<Item = BrokerId> {
        self.elr.iter().chain(&self.last_known_elr).copied()
    }

    pub fn is_candidate(&self, broker: BrokerId) -> bool {
        self.candidates().any(|candidate| candidate == broker)
    }

    /// Returns whether nothing is known against a replica's log.
    pub fn seems_intact(&self, broker: BrokerId) -> bool {
        self.has_current_history(broker) && !self.condition(broker).possibly_truncated && !self.is_unusable(broker)
    }

    /// Returns false if the replica's log may be from before an unclean election, which reuses offsets.
    pub(crate) fn has_current_history(&self, broker: BrokerId) -> bool {
        let condition = self.condition(broker);
        !condition.may_diverge && condition.lost.is_none() && condition.new_since.is_none()
    }

    /// Returns the reports whose log start offsets and high watermarks hold for the other logs too.
    ///
    /// A log with records that the last unclean election may have discarded can be from a snapshot. It still competes
    /// by its epoch and end, because a leader may have got those records from a bucket.
    fn trusted_log_ends(&self) -> impl Iterator<Item = &ReplicaLogEnd> {
        self.log_ends().iter().filter(|end| {
            let epoch = end.last_epoch;
            let log = LogExtent { latest_epoch: epoch, last_record_epoch: epoch, end: Some(end.log_end_offset) };
            self.has_current_history(end.broker) && !self.may_have_discarded(log)
        })
    }

    /// Returns the offset below which the reported logs prove that records were committed.
    ///
    /// Restored metadata may have forgotten an unclean election, so the leader epochs decide then. Only a log whose
    /// records were all deleted still counts, because it has no epoch to compete with.
    fn reported_high_watermark(&self) -> Offset {
        let proofs =
            self.trusted_log_ends().filter(|end| self.log_search().is_none() || end.last_epoch == LeaderEpoch::NONE);
        proofs.map(|end| end.high_watermark).max().unwrap_or(Offset::ZERO)
    }

    /// Returns the highest reported log start offset, if it is in the log of `winner` and above that log's start.
    pub(crate) fn later_log_start(&self, winner: BrokerId) -> Option<Offset> {
        let own = self.log_ends().iter().find(|end| end.broker == winner).filter(|_| self.log_search().is_none())?;
        let start = self.trusted_log_ends().map(|end| end.log_start_offset).max()?;
        (own.log_start_offset < start && start <= own.log_end_offset).then_some(start)
    }

    /// Stores a report. Each unverified log that ends before the high watermark of another one is possibly truncated
    /// from now on.
    pub(crate) fn add_log_end(&mut self, end: ReplicaLogEnd) {
        self.retain_log_ends(|broker| broker != end.broker);
        self.open_election().log_ends.push(end);
        let committed = self.reported_high_watermark();
        for end in self.log_ends().to_vec() {
            // The log on an empty mount point says nothing about the one that may return.
            let is_unverified = self.last_known_elr.contains(&end.broker) && self.lost_storage(end.broker).is_none();
            if end.log_end_offset < committed && is_unverified {
                self.update_condition(end.broker, |condition| condition.possibly_truncated = true);
            }
        }
    }
}
