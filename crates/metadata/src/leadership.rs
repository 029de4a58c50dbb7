//! The leader of a partition, or the state of its pending election.

use highwater_types::{BrokerId, LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};

use crate::replica_condition::is_default;

/// A partition has either a leader or a pending election. What belongs to the one ends when the other begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredLeadership", into = "StoredLeadership")]
pub enum Leadership {
    Led {
        leader: BrokerId,
        /// The log start offset of another replica, if the leader has won a clean comparison with a lower one. The
        /// leader deletes the records before it, because a bad disk may have undone their deletion.
        compared_start: Option<Offset>,
    },
    Electing(PendingElection),
}

impl From<Option<BrokerId>> for Leadership {
    /// Returns the leadership of a broker that has won no comparison, or an election that has just begun.
    fn from(leader: Option<BrokerId>) -> Self {
        match leader {
            Some(leader) => Self::Led { leader, compared_start: None },
            None => Self::Electing(PendingElection::default()),
        }
    }
}

/// The reports and requests for the election of a partition that has no leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PendingElection {
    /// An operator has asked for an unclean election, whatever the topic's policy.
    pub unclean_asked: bool,
    /// The log ends that replicas have reported.
    pub log_ends: Vec<ReplicaLogEnd>,
    /// Set if the metadata was restored since the partition last had a leader.
    pub log_search: Option<LogSearch>,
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
    #[serde(default)]
    pub log_start_offset: Offset,
    /// The last high watermark that the replica has stored. Later records may be committed too.
    #[serde(default)]
    pub high_watermark: Offset,
    pub log_end_offset: Offset,
}

/// The fields of a [`Leadership`] in the JSON of a partition.
#[derive(Default, Serialize, Deserialize)]
struct StoredLeadership {
    leader: Option<BrokerId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    compared_start: Option<Offset>,
    #[serde(default, skip_serializing_if = "is_default")]
    unclean_asked: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    log_ends: Vec<ReplicaLogEnd>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    log_search: Option<LogSearch>,
}

impl From<StoredLeadership> for Leadership {
    fn from(stored: StoredLeadership) -> Self {
        let StoredLeadership { leader, compared_start, unclean_asked, log_ends, log_search } = stored;
        match leader {
            Some(leader) => Self::Led { leader, compared_start },
            None => Self::Electing(PendingElection { unclean_asked, log_ends, log_search }),
        }
    }
}

impl From<Leadership> for StoredLeadership {
    fn from(leadership: Leadership) -> Self {
        match leadership {
            Leadership::Led { leader, compared_start } => {
                Self { leader: Some(leader), compared_start, ..Self::default() }
            }
            Leadership::Electing(PendingElection { unclean_asked, log_ends, log_search }) => {
                Self { unclean_asked, log_ends, log_search, ..Self::default() }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::PartitionState;

    /// Parses a partition that has these fields, and checks that it is stored in the same form again.
    fn parse(mut stored: Value) -> Leadership {
        let others = json!({"replicas": [1, 2], "isr": [], "leader_epoch": 3, "partition_epoch": 4});
        stored.as_object_mut().unwrap().extend(others.as_object().unwrap().clone());
        let state: PartitionState = serde_json::from_value(stored.clone()).unwrap();
        assert_eq!(serde_json::to_value(&state).unwrap(), stored);
        state.leadership
    }

    #[test]
    fn the_stored_fields_are_those_of_release_0_7_0() {
        let (one, two) = (BrokerId::new(1), BrokerId::new(2));
        assert_eq!(parse(json!({"leader": 1})), Some(one).into());
        assert_eq!(parse(json!({"leader": null})), None.into());
        let compared = Leadership::Led { leader: one, compared_start: Some(Offset::new(5)) };
        assert_eq!(parse(json!({"leader": 1, "compared_start": 5})), compared);

        let end =
            json!({"broker": 1, "last_epoch": 2, "log_start_offset": 0, "high_watermark": 7, "log_end_offset": 9});
        let electing =
            parse(json!({"leader": null, "unclean_asked": true, "log_ends": [end], "log_search": {"unheard": [2]}}));
        let election = PendingElection {
            unclean_asked: true,
            log_ends: vec![serde_json::from_value(end).unwrap()],
            log_search: Some(LogSearch { unheard: vec![two] }),
        };
        assert_eq!(electing, Leadership::Electing(election));
    }
}
