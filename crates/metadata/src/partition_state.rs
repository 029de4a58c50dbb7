//! The state of one partition: its replicas, their leader, and what is known of their logs.

use highwater_types::mutation::{self, Mutation};
use highwater_types::{BrokerEpoch, BrokerId, LeaderEpoch, MoveReason, Offset, PartitionEpoch, TimestampMs};
use serde::{Deserialize, Serialize};

/// The controllers' decision about one partition. The lists have no duplicates, and are in the order of `replicas`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionState {
    /// The brokers that store the partition, the preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// Replicas that the present move has brought, and that a cancel takes away again. They are among `replicas`, and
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
    /// Replicas that must begin with an empty log, and have joined no ISR since.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub newcomers: Vec<Newcomer>,
    pub isr: Vec<BrokerId>,
    /// Eligible leader replicas (KIP-966): outside the ISR, but with every committed record. They exist only while the
    /// ISR is below `min.insync.replicas`, because the high watermark stands still then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub elr: Vec<BrokerId>,
    /// Replicas that were in the ISR or ELR since the ISR fell below `min.insync.replicas`, and may have lost records
    /// since: by an unclean restart, lost storage or doubt. They may still have committed records that nobody else has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub last_known_elr: Vec<BrokerId>,
    pub leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    /// The leader was chosen by an unclean election, and has not reported yet that it has recovered.
    #[serde(default, skip_serializing_if = "is_false")]
    pub recovering: bool,
    /// Replicas that have reported their data as damaged or offline. They lead only if there is no other copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unusable: Vec<BrokerId>,
    /// The members of `unusable` whose logs can't be opened. They serve no records, and their log ends are unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unopened: Vec<BrokerId>,
    /// Replicas that may have records only in their page cache, because `durability` was `replicated` before it was
    /// `sync`. After an unclean restart they are not eligible any more. They leave this list when they join the ISR
    /// anew, or shut down cleanly.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsynced: Vec<BrokerId>,
    /// Replicas whose storage is missing or lost. They have none of the older records until they join the ISR anew, or
    /// the storage is back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub storage_lost: Vec<LostStorage>,
    /// Replicas in doubt: after an unclean stop, recovery had to cut their log where synced records may have been
    /// (T43). They do not count as full copies until they join the ISR anew. If no other copy is left, the one whose
    /// log goes furthest leads.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub doubtful: Vec<BrokerId>,
    /// An operator has asked for an unclean election, whatever the topic's policy. This lasts until the partition has a
    /// leader.
    #[serde(default, skip_serializing_if = "is_false")]
    pub unclean_asked: bool,
    /// The log ends that were reported for an unclean election; empty while the partition has a leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub log_ends: Vec<ReplicaLogEnd>,
    /// Set from a restore of the metadata until the partition has a leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_search: Option<LogSearch>,
    /// The report of the last unclean election.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unclean: Option<UncleanReport>,
    /// When the leader or the ISR last changed, by the clock of the active controller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_at: Option<TimestampMs>,
    /// When the present move of replicas began, or the last one ended, by the clock of the active controller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_at: Option<TimestampMs>,
}

fn is_false(value: &bool) -> bool {
    !value
}

/// Returns whether two lists without duplicates name the same brokers, in any order.
pub(crate) fn has_same_brokers(one: &[BrokerId], other: &[BrokerId]) -> bool {
    one.len() == other.len() && one.iter().all(|broker| other.contains(broker))
}

impl PartitionState {
    /// Makes a new partition, led by the first member of `isr`.
    pub fn new(replicas: Vec<BrokerId>, isr: Vec<BrokerId>) -> Self {
        Self {
            replicas,
            adding: Vec::new(),
            removing: Vec::new(),
            move_reason: MoveReason::Unknown,
            newcomers: Vec::new(),
            leader: isr.first().copied(),
            isr,
            elr: Vec::new(),
            last_known_elr: Vec::new(),
            leader_epoch: LeaderEpoch::FIRST,
            partition_epoch: PartitionEpoch::FIRST,
            recovering: false,
            unusable: Vec::new(),
            unopened: Vec::new(),
            unsynced: Vec::new(),
            storage_lost: Vec::new(),
            doubtful: Vec::new(),
            unclean_asked: false,
            log_ends: Vec::new(),
            log_search: None,
            unclean: None,
            changed_at: None,
            moved_at: None,
        }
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

    /// Returns the replicas from before the present move. A cancel goes back to them. Their order may have changed.
    pub fn original_replicas(&self) -> Vec<BrokerId> {
        self.replicas.iter().copied().filter(|b| !self.adding.contains(b)).collect()
    }

    /// Returns whether both states have the same leader, and the same brokers in the ISR.
    pub(crate) fn has_same_leadership(&self, other: &Self) -> bool {
        self.leader == other.leader && has_same_brokers(&self.isr, &other.isr)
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

    /// Returns the entry of `broker` in `newcomers`, if it has one.
    pub fn newcomer(&self, broker: BrokerId) -> Option<&Newcomer> {
        self.newcomers.iter().find(|newcomer| newcomer.broker == broker)
    }

    /// Returns whether a move has brought the replica, and no committed record depends on it: its log may be empty.
    pub(crate) fn is_expendable(&self, broker: BrokerId) -> bool {
        let counts = [&self.isr, &self.elr, &self.last_known_elr].iter().any(|copies| copies.contains(&broker));
        self.adding.contains(&broker) && !counts && !mutation::is_on(Mutation::EmptyReplicaIsCandidate)
    }

    /// Changes the replicas. Those that leave also leave all other lists, so nothing that was known of them counts if
    /// they become replicas again.
    pub(crate) fn set_replicas(&mut self, replicas: Vec<BrokerId>, adding: Vec<BrokerId>, removing: Vec<BrokerId>) {
        let stays = |broker: &BrokerId| replicas.contains(broker);
        for list in [
            &mut self.isr,
            &mut self.elr,
            &mut self.last_known_elr,
            &mut self.unusable,
            &mut self.unopened,
            &mut self.unsynced,
            &mut self.doubtful,
        ] {
            list.retain(stays);
        }
        self.newcomers.retain(|newcomer| stays(&newcomer.broker));
        self.storage_lost.retain(|lost| stays(&lost.broker));
        self.log_ends.retain(|end| stays(&end.broker));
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

    /// Returns the entry of `broker` in `storage_lost`, if it has one.
    pub fn lost_storage(&self, broker: BrokerId) -> Option<&LostStorage> {
        self.storage_lost.iter().find(|lost| lost.broker == broker)
    }

    /// Returns the brokers that the [`LogSearch`] still waits for; empty if there is no search.
    pub fn unheard_brokers(&self) -> &[BrokerId] {
        self.log_search.as_ref().map_or(&[], |search| &search.unheard)
    }

    pub fn is_offline(&self) -> bool {
        self.leader.is_none()
    }
}

/// A replica that has joined no ISR since a move has brought it. It starts with an empty log, even if its broker still
/// has one from an earlier time as a replica. After a restore of the metadata, a replica that may have been moved away
/// in the lost history is a newcomer too.
///
/// Example: broker 3 is down while a partition moves from it to broker 4, and back to it. In between a key is deleted,
/// and compaction removes the key's tombstone from the other logs. If broker 3 went on with its old log, the deleted
/// value would be back once it leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Newcomer {
    pub broker: BrokerId,
    /// The partition's leader epoch when it became a replica. Each replica that leaves begins a new leader epoch. So a
    /// log from an earlier time as a replica was created in an earlier leader epoch.
    pub leader_epoch: LeaderEpoch,
}

/// A replica whose copy is not on the disks that its broker has now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostStorage {
    pub broker: BrokerId,
    /// The last broker epoch in which the copy was in service. If a data dir says the same of itself, it still has the
    /// copy, and brings it back. [`BrokerEpoch::NONE`]: the copy was removed from a disk that is there, and can't come
    /// back.
    pub served_epoch: BrokerEpoch,
    /// The broker epoch in which the loss was found. A log that was created in an earlier one does not replace the
    /// copy: it is from an older disk.
    pub found_in: BrokerEpoch,
}

/// The search for a partition's logs after a restore of the metadata. The partition may have moved since the backup was
/// taken, so every broker of the cluster reports whether it has a log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSearch {
    /// The brokers outside the restored replicas that have not reported yet, in ascending order. Those that joined the
    /// cluster after the backup are listed before they have registered again.
    pub unheard: Vec<BrokerId>,
}

/// The end of one replica's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaLogEnd {
    pub broker: BrokerId,
    /// The leader epoch of the last record; [`LeaderEpoch::NONE`] for an empty log.
    pub last_epoch: LeaderEpoch,
    pub log_end_offset: Offset,
}

/// The result of an unclean election: the chosen replica, and what was given up (T19).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncleanReport {
    pub leader_epoch: LeaderEpoch,
    pub chosen: ReplicaLogEnd,
    /// The log ends of the other replicas. Everything that they have beyond the end of the chosen log is given up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<ReplicaLogEnd>,
    /// Replicas that may have had more records, and did not report their log end. What they have beyond the chosen end
    /// is given up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_heard: Vec<BrokerId>,
}

impl UncleanReport {
    /// Returns the offsets that are certainly given up: from the end of the chosen log to the furthest end that was
    /// reported.
    pub fn given_up(&self) -> Option<(Offset, Offset)> {
        let furthest = self.others.iter().map(|end| end.log_end_offset).max()?;
        (furthest > self.chosen.log_end_offset).then_some((self.chosen.log_end_offset, furthest))
    }
}
