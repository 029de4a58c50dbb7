//! The condition of a replica as the controllers know it, and the reports of brokers from which they learn it.

use highwater_types::{BrokerEpoch, BrokerId, LeaderEpoch};
use serde::{Deserialize, Serialize};

/// The availability of a broker's log of a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Availability {
    #[default]
    Online,
    /// The data is corrupt or offline. The replica keeps its place in the ELR, and leads only if no other replica has
    /// every committed record.
    Unusable,
    /// The replica is unusable, and its log can't even be opened. It serves no records, and its log end is unknown.
    Unopened,
    /// The replica is unusable, and asks to fetch its whole log again: the log is compacted, and a peer's batches can't
    /// repair or continue it; or it has lost its leader epochs or producer states. This becomes [`Self::Unusable`] once
    /// the controllers have granted that.
    Unrepairable,
    /// The log can't be opened because the disk can't read it, and the replica asks to fetch the whole log again. This
    /// becomes [`Self::Unopened`] once the controllers have granted that.
    Unreadable,
}

/// The condition of one replica, apart from its membership in ISR and ELR. The default is a healthy replica.
///
/// The fields are independent of each other: each has its own cause, and ends by its own rule.
///
/// **Example**: recovery truncates the log of broker 1, so the replica is `possibly_truncated`. Then the broker
/// restarts without that disk, so the replica is also `lost`. When the disk is back, only the loss ends. The replica is
/// still possibly truncated, and is not elected without the other candidates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaCondition {
    /// The availability that the broker's current process has reported last.
    #[serde(skip_serializing_if = "is_default")]
    pub availability: Availability,
    /// The replica may have records only in its page cache, because `durability` was `replicated` before it was `sync`.
    /// A power loss can take them. This ends when it rejoins the ISR, or shuts down cleanly.
    #[serde(skip_serializing_if = "is_default")]
    pub unsynced: bool,
    /// The replica may lack committed records: recovery had to truncate its log where synced records may have been
    /// (T43), it ends before another replica's high watermark, or the metadata was restored. This ends when it rejoins
    /// the ISR.
    #[serde(rename = "doubtful", skip_serializing_if = "is_default")]
    pub possibly_truncated: bool,
    /// An unclean election has chosen another replica's log, so this log may have another history. This ends when the
    /// replica rejoins the ISR. Until then it can't enter the ELR, and the leader does not trust its log start offset.
    #[serde(skip_serializing_if = "is_default")]
    pub may_diverge: bool,
    /// The replica's storage is missing or lost. This ends when it rejoins the ISR, or the storage is back.
    #[serde(skip_serializing_if = "is_default")]
    pub lost: Option<LostStorage>,
    /// The loss that the broker's current process has ended, because the data directory is back. The loss counts again
    /// if that process is never unfenced: the next one is compared with the last unfenced run, which lacked the data
    /// directory. This ends when the replica rejoins the ISR, or the next process registers.
    #[serde(skip_serializing_if = "is_default")]
    pub returned_from: Option<LostStorage>,
    /// The partition's leader epoch in which a move added the replica. This ends when it joins the ISR.
    ///
    /// A new replica starts with an empty log, even if its broker still has one from an earlier time as a replica. Each
    /// replica that leaves begins a new leader epoch, so such a log was created in an earlier one. A replica that was
    /// [unrepairable](Availability::Unrepairable) or [unreadable](Availability::Unreadable) is new too.
    #[serde(skip_serializing_if = "is_default")]
    pub new_since: Option<LeaderEpoch>,
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The loss of a replica's log: it is not on the disks that the broker has now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostStorage {
    #[serde(rename = "served_epoch")]
    pub kind: LossKind,
    /// The broker epoch in which the loss was found.
    pub found_in: BrokerEpoch,
}

impl LostStorage {
    /// Returns whether the copy can't come back.
    pub fn is_gone(self) -> bool {
        self.kind == LossKind::Gone
    }
}

/// Says whether a lost copy can come back. It is stored as a broker epoch, with -1 for [`LossKind::Gone`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BrokerEpoch", into = "BrokerEpoch")]
pub enum LossKind {
    /// The copy may be in a data directory that is missing.
    Missing {
        /// The last broker epoch in which the copy was in use. If a data directory says the same of itself, it still
        /// has the copy, and brings it back.
        served_epoch: BrokerEpoch,
    },
    /// The copy was removed from a data directory that is there, or has never been in use.
    Gone,
}

/// Converts the last broker epoch in which a copy was in use. A broker that was never unfenced had no copy that could
/// come back.
impl From<BrokerEpoch> for LossKind {
    fn from(served_epoch: BrokerEpoch) -> Self {
        if served_epoch == BrokerEpoch::NONE { Self::Gone } else { Self::Missing { served_epoch } }
    }
}

impl From<LossKind> for BrokerEpoch {
    fn from(kind: LossKind) -> Self {
        match kind {
            LossKind::Missing { served_epoch } => served_epoch,
            LossKind::Gone => Self::NONE,
        }
    }
}

/// The conditions of a partition's replicas.
///
/// **Invariant**: the entries are ordered by broker, and a healthy replica has none. So equal conditions compare as
/// equal, and a command that changes nothing begins no new partition epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaConditions(Vec<(BrokerId, ReplicaCondition)>);

impl ReplicaConditions {
    pub(crate) fn get(&self, broker: BrokerId) -> ReplicaCondition {
        self.0.iter().find(|(known, _)| *known == broker).map(|(_, condition)| *condition).unwrap_or_default()
    }

    pub(crate) fn set(&mut self, broker: BrokerId, condition: ReplicaCondition) {
        self.retain(|known| *known != broker);
        if !is_default(&condition) {
            self.0.insert(self.0.partition_point(|(known, _)| *known < broker), (broker, condition));
        }
    }

    pub(crate) fn retain(&mut self, stays: impl Fn(&BrokerId) -> bool) {
        self.0.retain(|(broker, _)| stays(broker));
    }
}

/// A broker's report about one of its replicas. The default is a replica about which there is nothing to report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub availability: Availability,
    pub presence: LogPresence,
    /// Recovery had to truncate the log where synced records may have been (T43).
    #[serde(rename = "doubtful")]
    pub possibly_truncated: bool,
}

/// The result of a starting broker's search for a log that the controllers expect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogPresence {
    #[default]
    AsKnown,
    /// The log is lost. It may be in a data directory that is missing now, and can come back with it.
    Missing,
    /// The log is lost, and can't come back.
    Gone,
    /// The log was reported as lost, and its data directory is back with everything that it had.
    Returned,
}

impl LogPresence {
    pub fn is_lost(self) -> bool {
        matches!(self, Self::Missing | Self::Gone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_conditions_compare_as_equal_whatever_their_history() {
        let [one, two, three] = [1, 2, 3].map(BrokerId::new);
        let possibly_truncated = ReplicaCondition { possibly_truncated: true, ..ReplicaCondition::default() };
        let mut direct = ReplicaConditions::default();
        let mut roundabout = ReplicaConditions::default();
        [one, two].into_iter().for_each(|broker| direct.set(broker, possibly_truncated));
        [three, two, one, two].into_iter().for_each(|broker| roundabout.set(broker, possibly_truncated));
        roundabout.set(three, ReplicaCondition::default());
        assert_eq!(direct, roundabout);
        assert_eq!(serde_json::to_string(&direct).unwrap(), r#"[[1,{"doubtful":true}],[2,{"doubtful":true}]]"#);
    }

    #[test]
    fn a_loss_is_stored_as_two_broker_epochs() {
        let missing = LossKind::Missing { served_epoch: BrokerEpoch::new(5) };
        for (kind, json) in
            [(missing, r#"{"served_epoch":5,"found_in":6}"#), (LossKind::Gone, r#"{"served_epoch":-1,"found_in":6}"#)]
        {
            let lost = LostStorage { kind, found_in: BrokerEpoch::new(6) };
            assert_eq!(serde_json::to_string(&lost).unwrap(), json);
            assert_eq!(serde_json::from_str::<LostStorage>(json).unwrap(), lost);
        }
    }
}
