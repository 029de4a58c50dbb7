//! The state of one partition: its replicas, their leader, and what is known of their logs.

use std::ops::Range;

use highwater_types::invariant::Violation;
use highwater_types::{BrokerId, LeaderEpoch, MoveReason, Offset, PartitionEpoch, TimestampMs, verify};
use serde::{Deserialize, Serialize};

use crate::leadership::{Leadership, LogSearch, PendingElection, ReplicaLogEnd};
use crate::replica_condition::{Availability, LostStorage, ReplicaCondition, ReplicaConditions, is_default};

/// The controllers' decision about one partition. The lists have no duplicates, and are in the order of `replicas`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionState {
    /// The brokers that store the partition, the preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// Replicas that the current move has brought, and that a cancel takes away again. They are among `replicas`, and
    /// stay here until the move ends, also once they are in the ISR. Empty unless replicas are being moved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adding: Vec<BrokerId>,
    /// Replicas that are let go at the end of the move. They are the last of `replicas`. A replica is here and in
    /// `adding` if a move brought it, and another move has replaced that one. Empty unless replicas are being moved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removing: Vec<BrokerId>,
    /// The reason for the current move. Unknown if there is no move.
    #[serde(default, skip_serializing_if = "MoveReason::is_unknown")]
    pub move_reason: MoveReason,
    pub isr: Vec<BrokerId>,
    /// Eligible leader replicas (KIP-966): outside the ISR, but with every committed record. They exist only while the
    /// ISR is below `min.insync.replicas`, because the high watermark is stalled then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub elr: Vec<BrokerId>,
    /// Unverified replicas. They were in the ISR or ELR since the ISR fell below `min.insync.replicas`, and their disks
    /// may have lost records since: they have restarted uncleanly, or have reported lost storage or a possible
    /// truncation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub last_known_elr: Vec<BrokerId>,
    #[serde(flatten)]
    pub leadership: Leadership,
    pub leader_epoch: LeaderEpoch,
    /// No record of the partition has a lower leader epoch. Lower ones belong to a deleted topic with the same name.
    #[serde(default = "lowest_epoch", skip_serializing_if = "is_lowest_epoch")]
    pub first_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    /// Leader epochs whose records can never be committed, because a later leader has committed older records in their
    /// place. A log that ends in one of them must not win a comparison by its epoch (Raft, section 5.4.2).
    ///
    /// Example: broker 1 appends a record in epoch 4, and broker 2 another one at the same offset in epoch 5. Broker 1
    /// leads again in epoch 6, and commits its record without writing a new one. It has `5..6` stored here first.
    ///
    /// They are forgotten only if an unclean election chooses a log that ends in one of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abandoned_epochs: Option<Range<LeaderEpoch>>,
    /// The leader was chosen by an unclean election, and has not reported yet that it has recovered.
    #[serde(default, skip_serializing_if = "is_default")]
    pub recovering: bool,
    /// Read and change them with [`Self::condition`] and [`Self::update_condition`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub conditions: ReplicaConditions,
    /// The report of the last unclean election.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unclean: Option<UncleanReport>,
    /// The last leader epoch in which an earlier state had an unusable leader. Only such a leader discards corrupt
    /// records, so a former replica that was down meanwhile learns from it that its log may be the last copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unusable_leader_epoch: Option<LeaderEpoch>,
    /// When the leader or the ISR last changed, by the clock of the active controller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_at: Option<TimestampMs>,
    /// When the current move of replicas began, or the last one ended, by the clock of the active controller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_at: Option<TimestampMs>,
}

const fn lowest_epoch() -> LeaderEpoch {
    LeaderEpoch::FIRST
}

fn is_lowest_epoch(epoch: &LeaderEpoch) -> bool {
    *epoch == lowest_epoch()
}

/// Returns whether two lists without duplicates name the same brokers, in any order.
pub(crate) fn has_same_brokers(one: &[BrokerId], other: &[BrokerId]) -> bool {
    one.len() == other.len() && one.iter().all(|broker| other.contains(broker))
}

impl PartitionState {
    /// Creates a new partition, led by the first member of `isr`.
    pub fn new(replicas: Vec<BrokerId>, isr: Vec<BrokerId>) -> Self {
        Self {
            replicas,
            adding: Vec::new(),
            removing: Vec::new(),
            move_reason: MoveReason::Unknown,
            leadership: isr.first().copied().into(),
            isr,
            elr: Vec::new(),
            last_known_elr: Vec::new(),
            leader_epoch: LeaderEpoch::FIRST,
            first_epoch: LeaderEpoch::FIRST,
            partition_epoch: PartitionEpoch::FIRST,
            abandoned_epochs: None,
            recovering: false,
            conditions: ReplicaConditions::default(),
            unclean: None,
            unusable_leader_epoch: None,
            changed_at: None,
            moved_at: None,
        }
    }

    pub fn leader(&self) -> Option<BrokerId> {
        match self.leadership {
            Leadership::Led { leader, .. } => Some(leader),
            Leadership::Electing(_) => None,
        }
    }

    /// See [`Leadership::Led`].
    pub fn compared_start(&self) -> Option<Offset> {
        match self.leadership {
            Leadership::Led { compared_start, .. } => compared_start,
            Leadership::Electing(_) => None,
        }
    }

    fn election(&self) -> Option<&PendingElection> {
        match &self.leadership {
            Leadership::Led { .. } => None,
            Leadership::Electing(election) => Some(election),
        }
    }

    /// Returns the pending election. If the partition has a leader, an election takes its place first.
    pub fn open_election(&mut self) -> &mut PendingElection {
        if !self.is_offline() {
            self.leadership = None.into();
        }
        let Leadership::Electing(election) = &mut self.leadership else { unreachable!("the partition has no leader") };
        election
    }

    /// See [`PendingElection::unclean_asked`].
    pub fn unclean_asked(&self) -> bool {
        self.election().is_some_and(|election| election.unclean_asked)
    }

    /// Returns the log ends that were reported for the pending election.
    pub fn log_ends(&self) -> &[ReplicaLogEnd] {
        self.election().map_or(&[], |election| &election.log_ends)
    }

    /// Forgets the log ends of the brokers for which `keep` is false.
    pub(crate) fn retain_log_ends(&mut self, keep: impl Fn(BrokerId) -> bool) {
        if let Leadership::Electing(election) = &mut self.leadership {
            election.log_ends.retain(|end| keep(end.broker));
        }
    }

    /// See [`PendingElection::log_search`].
    pub fn log_search(&self) -> Option<&LogSearch> {
        self.election()?.log_search.as_ref()
    }

    /// Checks that this state, which is about to be written, may follow the state `before` it.
    pub(crate) fn check_change(&self, before: &Self) -> Result<(), Violation> {
        let Self { replicas, adding, removing, isr, elr, last_known_elr, leader_epoch, .. } = self;
        let leader = self.leader();
        let is_set_of_replicas = |list: &Vec<BrokerId>| {
            list.iter().enumerate().all(|(index, broker)| replicas.contains(broker) && !list[..index].contains(broker))
        };
        verify!([replicas, adding, removing, isr, elr, last_known_elr].into_iter().all(is_set_of_replicas), "{self:?}");
        verify!(leader.map_or(isr.is_empty(), |leader| isr.contains(&leader)), "{self:?}");
        verify!(elr.iter().all(|broker| !isr.contains(broker) && !last_known_elr.contains(broker)), "{self:?}");
        let keeps_epoch =
            || leader == before.leader() && before.replicas.iter().all(|broker| replicas.contains(broker));
        verify!(
            *leader_epoch > before.leader_epoch || (*leader_epoch == before.leader_epoch && keeps_epoch()),
            "{before:?} becomes {self:?}"
        );
        verify!(self.partition_epoch > before.partition_epoch, "{before:?} becomes {self:?}");
        Ok(())
    }

    /// Returns whether replicas are being moved to other brokers.
    pub fn is_moving(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Returns the replicas that the partition should have, the preferred leader first. During a move these are the
    /// replicas after it.
    pub fn target_replicas(&self) -> Vec<BrokerId> {
        self.replicas.iter().copied().filter(|b| !self.removing.contains(b)).collect()
    }

    /// Returns the replicas from before the current move. A cancel goes back to them. Their order may have changed.
    pub fn original_replicas(&self) -> Vec<BrokerId> {
        self.replicas.iter().copied().filter(|b| !self.adding.contains(b)).collect()
    }

    /// Returns whether both states have the same leader, and the same brokers in the ISR.
    pub(crate) fn has_same_leadership(&self, other: &Self) -> bool {
        self.leader() == other.leader() && has_same_brokers(&self.isr, &other.isr)
    }

    /// Returns whether no move of replicas has begun or ended between the two states.
    pub(crate) fn has_same_move(&self, other: &Self) -> bool {
        let is_unchanged =
            self.replicas == other.replicas && self.adding == other.adding && self.removing == other.removing;
        let has_same_target = || has_same_brokers(&self.target_replicas(), &other.target_replicas());
        is_unchanged || (self.is_moving() == other.is_moving() && has_same_target())
    }

    /// Notes the time of this state in `changed_at` and `moved_at`, as far as it differs from the state `before` it.
    pub(crate) fn note_time(&mut self, before: &Self, now: TimestampMs) {
        if !self.has_same_leadership(before) {
            self.changed_at = Some(now);
        }
        if !self.has_same_move(before) {
            self.moved_at = Some(now);
        }
    }

    /// Returns what is known of the replica on `broker`; the default if the broker has none.
    pub fn condition(&self, broker: BrokerId) -> ReplicaCondition {
        self.conditions.get(broker)
    }

    /// Changes the condition of the replica on `broker`.
    pub fn update_condition(&mut self, broker: BrokerId, update: impl FnOnce(&mut ReplicaCondition)) {
        debug_assert!(self.replicas.contains(&broker), "broker {broker} has no replica: {self:?}");
        let mut condition = self.condition(broker);
        update(&mut condition);
        self.conditions.set(broker, condition);
    }

    /// Changes the condition of every replica.
    pub(crate) fn update_conditions(&mut self, update: impl Fn(BrokerId, &mut ReplicaCondition)) {
        for broker in self.replicas.clone() {
            self.update_condition(broker, |condition| update(broker, condition));
        }
    }

    /// Returns whether the replica is not [`Availability::Online`].
    pub fn is_unusable(&self, broker: BrokerId) -> bool {
        self.condition(broker).availability != Availability::Online
    }

    pub fn is_unopened(&self, broker: BrokerId) -> bool {
        matches!(self.condition(broker).availability, Availability::Unopened | Availability::Unreadable)
    }

    /// Returns the replicas for which [`Self::is_unusable`] holds.
    pub fn unusable_replicas(&self) -> Vec<BrokerId> {
        self.replicas.iter().copied().filter(|broker| self.is_unusable(*broker)).collect()
    }

    /// Returns whether a move has brought the replica, and no committed record depends on it: its log may be empty.
    pub(crate) fn is_expendable(&self, broker: BrokerId) -> bool {
        let counts = [&self.isr, &self.elr, &self.last_known_elr].iter().any(|copies| copies.contains(&broker));
        self.adding.contains(&broker) && !counts
    }

    /// Changes the replicas. Those that leave also leave all other lists, so nothing that was known of them counts if
    /// they become replicas again.
    pub(crate) fn set_replicas(&mut self, replicas: Vec<BrokerId>, adding: Vec<BrokerId>, removing: Vec<BrokerId>) {
        let stays = |broker: &BrokerId| replicas.contains(broker);
        for list in [&mut self.isr, &mut self.elr, &mut self.last_known_elr] {
            list.retain(stays);
        }
        self.conditions.retain(stays);
        self.retain_log_ends(|broker| stays(&broker));
        self.replicas = replicas;
        self.adding = adding;
        self.removing = removing;
        if !self.is_moving() {
            self.move_reason = MoveReason::Unknown;
        }
    }

    /// Returns the number of replicas by which `min.insync.replicas` is bounded (T15). During a move this is the number
    /// from before it.
    ///
    /// Example: a partition with the only replica 1 moves to broker 2, and `min.insync.replicas` is 2. The minimum in
    /// effect stays 1. With the two replicas of the move it would be 2, and no write would succeed until broker 2 has
    /// caught up.
    pub fn replication_factor(&self) -> usize {
        self.replicas.len().saturating_sub(self.adding.len())
    }

    /// Returns whether fewer replicas are in sync than the partition should have. During a move its old and new
    /// replicas count alike, as in Kafka.
    pub fn is_under_replicated(&self) -> bool {
        self.isr.len() < self.replication_factor()
    }

    /// Returns the loss of the replica's storage, if it has not ended.
    pub fn lost_storage(&self, broker: BrokerId) -> Option<LostStorage> {
        self.condition(broker).lost
    }

    /// Returns the replicas whose log is lost, but can come back with a data directory that is missing now.
    pub fn missing_replicas(&self) -> Vec<BrokerId> {
        let may_return = |lost: LostStorage| !lost.is_gone();
        self.replicas.iter().copied().filter(|broker| self.lost_storage(*broker).is_some_and(may_return)).collect()
    }

    /// Returns the replicas whose logs may be from before an unclean election. That includes replicas that have been in
    /// the ISR since, because a broker can get back an older disk. Only those that may have to lead are trusted.
    pub fn possibly_diverged_replicas(&self) -> Vec<BrokerId> {
        let is_trusted = |b| self.isr.contains(&b) || (self.is_candidate(b) && self.has_current_history(b));
        self.replicas.iter().copied().filter(|b| self.unclean.is_some() && !is_trusted(*b)).collect()
    }

    /// Returns the brokers that the [`LogSearch`] still waits for; empty if there is no search.
    pub fn unheard_brokers(&self) -> &[BrokerId] {
        self.log_search().map_or(&[], |search| &search.unheard)
    }

    pub fn is_offline(&self) -> bool {
        self.leader().is_none()
    }

    /// Returns whether no broker serves the partition: it has no leader, or its leader can't open its log.
    pub fn is_unavailable(&self) -> bool {
        self.leader().is_none_or(|leader| self.is_unopened(leader))
    }
}

/// The result of an unclean election: the chosen replica, and what was discarded (T19).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncleanReport {
    pub leader_epoch: LeaderEpoch,
    pub chosen: ReplicaLogEnd,
    /// The log ends of the other replicas. Everything that they have beyond the end of the chosen log is discarded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<ReplicaLogEnd>,
    /// Replicas that may have had more records, and did not report their log end or were unusable. What they have
    /// beyond the chosen end is discarded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_heard: Vec<BrokerId>,
    /// A timeout has ended the wait for another log. Neither the topic's policy nor an operator has accepted a loss.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timed_out: bool,
}

impl UncleanReport {
    /// Returns the offsets that are certainly discarded: from the end of the chosen log to the furthest end that was
    /// reported.
    pub fn discarded(&self) -> Option<(Offset, Offset)> {
        let furthest = self.others.iter().map(|end| end.log_end_offset).max()?;
        (furthest > self.chosen.log_end_offset).then_some((self.chosen.log_end_offset, furthest))
    }
}
