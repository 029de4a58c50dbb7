//! Commands to the active controller, and its responses.

mod node;

use std::collections::{BTreeMap, BTreeSet};

use highwater_security::{
    Acl, AclFilter, Principal, QuotaEntity, QuotaKey, QuotaValue, ScramCredential, ScramMechanism,
};
use highwater_types::{BrokerEpoch, BrokerId, FeatureLevel, GroupId, MoveReason, ProducerId, TopicId, TopicPartition};
use serde::{Deserialize, Serialize};

pub use self::node::{
    AlterPartition, AlteredPartition, IsrMember, KnownMetadata, NodeCommand, PartitionLogEnd, Registration,
};
use crate::backup::TopicRestore;
use crate::error::CommandError;
use crate::image::{JsonError, TopicState};
use crate::mirror::MirrorCommand;
use crate::throttles::MoveThrottle;

/// The kind of election that is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Election {
    /// Elect the first replica, if it is in sync.
    Preferred,
    /// If nobody leads: elect the replica on an unfenced broker whose log goes furthest. Records that only others have
    /// are lost.
    Unclean,
}

/// The result of an election for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ElectionOutcome {
    Elected,
    /// The preferred replica leads already; or, for an unclean election, the partition has a leader.
    NotNeeded,
    /// The preferred replica is down or not in sync, or its storage can't be used.
    PreferredNotAvailable,
    /// No replica is on an unfenced broker, or the logs of those that are can't be opened.
    NoReplicaAvailable,
    /// The unfenced brokers have to report where their logs end. Then one of them is elected.
    Awaited,
    UnknownPartition,
}

/// A request to change the metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    Admin(AdminCommand),
    /// A command of a user who has only a share of the cluster's partitions, and of its groups with configs.
    OfUser {
        user: Principal,
        command: AdminCommand,
    },
    Node(NodeCommand),
}

impl From<AdminCommand> for Command {
    fn from(command: AdminCommand) -> Self {
        Self::Admin(command)
    }
}

impl From<NodeCommand> for Command {
    fn from(command: NodeCommand) -> Self {
        Self::Node(command)
    }
}

/// A change that an administrator can ask for. Any broker may send it to the active controller, once it has authorized
/// the client. That broker also writes the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum AdminCommand {
    CreateTopic {
        name: String,
        /// The number of partitions. 0 if `assignments` are given; otherwise at least 1 (see
        /// [`AdminCommand::with_defaults`]).
        partitions: u32,
        replication_factor: u32,
        configs: BTreeMap<String, String>,
        /// The replicas of each partition, the preferred leader first. If this is empty, the controller places them.
        assignments: Vec<Vec<BrokerId>>,
        /// Only returns what the topic would be, and creates nothing.
        validate_only: bool,
    },
    DeleteTopic {
        name: String,
    },
    /// Deletes the topic with this id, and never a later topic of the same name (T21).
    DeleteTopicById {
        topic: TopicId,
    },
    AlterTopic {
        name: String,
        set_configs: BTreeMap<String, String>,
        unset_configs: BTreeSet<String>,
        /// Changes of configs that are lists. They apply to the lists at the time of the decision, so two clients that
        /// each change one item do not undo each other's change.
        list_changes: Vec<ListChange>,
        /// The number of partitions that the topic should have. 0: as many as it has, plus those in `assignments`.
        partitions: u32,
        /// Reject the command if the topic has this number of partitions already.
        must_grow: bool,
        /// The replicas of each new partition, the preferred leader first. If this is empty, the controller places
        /// them.
        assignments: Vec<Vec<BrokerId>>,
        /// Only returns what the topic would be, and changes nothing.
        validate_only: bool,
    },
    /// Elects leaders of these partitions (KIP-460); of all partitions if the set is empty.
    ElectLeaders {
        election: Election,
        partitions: BTreeSet<TopicPartition>,
    },
    /// Moves replicas to other brokers (KIP-455). The response comes immediately; each move ends later, when all new
    /// replicas are in sync. Each partition is accepted or rejected individually.
    ReassignPartitions {
        /// The replicas that each partition should have, the preferred leader first. `None` cancels the current move.
        partitions: Vec<(TopicPartition, Option<Vec<BrokerId>>)>,
        /// The number of replicas may change (KIP-860).
        allow_replication_factor_change: bool,
        /// The basis of each move that a plan has proposed. All other moves have [`MoveReason::Requested`], and are
        /// accepted whatever the current replicas are.
        planned: Vec<PlanBasis>,
    },
    /// Drains a broker for maintenance or removal, or ends that. A drained broker keeps its replicas and stays in sync.
    /// It gets no new replicas, and leads only partitions that no other broker can lead.
    SetBrokerDrained {
        broker: BrokerId,
        drained: bool,
    },
    /// Cordons a data directory of a broker, or uncordons it (KIP-1066). The broker puts no new logs into a cordoned
    /// one.
    SetDataDirCordoned {
        broker: BrokerId,
        /// The path as the broker reports it.
        path: String,
        cordoned: bool,
    },
    /// Removes a broker that is fenced and has no replicas (see [`crate::ClusterImage::removed_brokers`]).
    UnregisterBroker {
        broker: BrokerId,
    },
    /// Raises the cluster's feature level to that of its nodes. After that, no node can be rolled back.
    FinalizeUpgrade {
        validate_only: bool,
    },
    /// Adds ACLs. Those that exist already stay as they are.
    CreateAcls {
        acls: Vec<Acl>,
    },
    /// Deletes the ACLs that match any of the filters.
    DeleteAcls {
        filters: Vec<AclFilter>,
        /// The command fails if it would delete the last ACL. A broker without super users sets this, because its
        /// access control ends with the last ACL.
        must_leave_one: bool,
    },
    /// Changes how users authenticate. Either all changes apply, or none.
    AlterCredentials {
        changes: Vec<CredentialChange>,
    },
    /// Changes how much clients may use. Either all changes apply, or none.
    AlterQuotas {
        changes: Vec<QuotaChange>,
        /// Only checks the changes.
        validate_only: bool,
    },
    /// Changes how fast replicas are moved. Either all changes apply, or none.
    AlterMoveThrottles {
        changes: Vec<ThrottleChange>,
    },
    AlterClusterConfigs {
        change: crate::ClusterConfigChange,
        /// The time at which the log level reverts, if the change sets it.
        log_level_until: highwater_types::TimestampMs,
    },
    /// Sets and unsets configs of a group, which need not exist. Either all changes apply, or none.
    AlterGroupConfigs {
        group: GroupId,
        set: BTreeMap<String, String>,
        unset: BTreeSet<String>,
        /// Only checks the changes.
        validate_only: bool,
    },
    RestoreTopic(TopicRestore),
    Mirror {
        name: String,
        command: MirrorCommand,
    },
}

/// The state on which a move was planned, and the plan's reason for it.
///
/// The move is a compare-and-set: it is rejected if the partition has other replicas by now, or if a broker that would
/// get a new replica is drained or fenced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanBasis {
    pub partition: TopicPartition,
    /// The [target replicas](crate::PartitionState::target_replicas) that the plan began with, in their order.
    pub replicas: Vec<BrokerId>,
    pub reason: MoveReason,
}

/// A change of the credential that a user has for one SCRAM mechanism.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialChange {
    pub user: String,
    pub mechanism: ScramMechanism,
    /// The new credential. `None` removes the current one.
    pub credential: Option<ScramCredential>,
}

/// A change of one quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaChange {
    pub entity: QuotaEntity,
    pub key: QuotaKey,
    /// The new quota. `None` removes the current one.
    pub value: Option<QuotaValue>,
}

/// A change of one throttle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThrottleChange {
    /// `None` stands for all brokers that have no such throttle of their own.
    pub broker: Option<BrokerId>,
    pub throttle: MoveThrottle,
    /// The new limit. `None` removes the current one.
    pub bytes_per_second: Option<u64>,
}

/// Items to add to a config that is a list, or to remove from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListChange {
    pub key: String,
    /// The items, separated by commas.
    pub items: String,
    /// True: the items are added. False: they are removed.
    pub add: bool,
}

/// The response to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum CommandResponse {
    Done,
    ClusterCreated {
        cluster_id: String,
    },
    Registered {
        broker_epoch: BrokerEpoch,
        cluster_id: String,
    },
    /// The results are in the order of the request.
    PartitionsAltered {
        partitions: Vec<(TopicPartition, Result<AlteredPartition, CommandError>)>,
    },
    /// The results are in the order of the request.
    PartitionsReassigned {
        partitions: Vec<(TopicPartition, Result<(), CommandError>)>,
    },
    /// The topics whose configs have changed, by name.
    ClusterConfigured {
        topics: Vec<crate::AffectedTopic>,
    },
    /// The topic after the command.
    Topic {
        topic: TopicState,
    },
    TopicDeleted {
        topic: TopicId,
    },
    /// The partitions that were asked for. If the request was for all, only those for which an election was needed.
    LeadersElected {
        partitions: Vec<(TopicPartition, ElectionOutcome)>,
    },
    /// The ids from `first` on, `count` of them.
    ProducerIdsAllocated {
        first: ProducerId,
        count: u32,
    },
    /// For each commit of the command, whether it is in effect. A rejected commit is outdated.
    TiersCommitted {
        accepted: Vec<bool>,
    },
    /// The cluster's feature level before and after the command. They are equal if there was nothing to finalize.
    UpgradeFinalized {
        previous: FeatureLevel,
        level: FeatureLevel,
    },
    /// For each filter of the command, the ACLs that it matched.
    AclsDeleted {
        deleted: Vec<Vec<Acl>>,
    },
}

impl AdminCommand {
    /// Returns whether the command is only checked, and changes nothing.
    pub fn is_validate_only(&self) -> bool {
        match self {
            Self::CreateTopic { validate_only, .. }
            | Self::AlterTopic { validate_only, .. }
            | Self::AlterQuotas { validate_only, .. }
            | Self::FinalizeUpgrade { validate_only }
            | Self::AlterGroupConfigs { validate_only, .. } => *validate_only,
            Self::AlterClusterConfigs { change, .. } => change.validate_only,
            Self::Mirror { command, .. } => matches!(command, MirrorCommand::Create { validate_only: true, .. }),
            Self::DeleteTopic { .. }
            | Self::DeleteTopicById { .. }
            | Self::ElectLeaders { .. }
            | Self::ReassignPartitions { .. }
            | Self::SetBrokerDrained { .. }
            | Self::SetDataDirCordoned { .. }
            | Self::UnregisterBroker { .. }
            | Self::CreateAcls { .. }
            | Self::DeleteAcls { .. }
            | Self::AlterCredentials { .. }
            | Self::AlterMoveThrottles { .. }
            | Self::RestoreTopic(_) => false,
        }
    }

    /// Fills in the numbers that the sender of a `CreateTopic` or a new mirror left to the cluster (0).
    #[must_use]
    pub fn with_defaults(mut self, default_partitions: u32, default_replication_factor: u32) -> Self {
        if let Self::CreateTopic { partitions, replication_factor, assignments, .. } = &mut self
            && assignments.is_empty()
        {
            if *partitions == 0 {
                *partitions = default_partitions;
            }
            if *replication_factor == 0 {
                *replication_factor = default_replication_factor;
            }
        }
        if let Self::Mirror { command: MirrorCommand::Create { mirror, .. }, .. } = &mut self
            && mirror.replication_factor == 0
        {
            mirror.replication_factor = default_replication_factor;
        }
        self
    }
}

impl Command {
    /// Returns the admin command, whoever has sent it. Returns `None` for the command of a node.
    pub fn as_admin(&self) -> Option<&AdminCommand> {
        match self {
            Self::Admin(command) | Self::OfUser { command, .. } => Some(command),
            Self::Node(_) => None,
        }
    }

    /// Applies [`AdminCommand::with_defaults`] to an admin command.
    #[must_use]
    pub fn with_defaults(self, partitions: u32, replication_factor: u32) -> Self {
        match self {
            Self::Admin(command) => Self::Admin(command.with_defaults(partitions, replication_factor)),
            Self::OfUser { user, command } => {
                Self::OfUser { user, command: command.with_defaults(partitions, replication_factor) }
            }
            Self::Node(_) => self,
        }
    }

    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a command serializes")
    }

    pub fn from_json(bytes: &[u8]) -> Result<Self, JsonError> {
        serde_json::from_slice(bytes).map_err(|source| JsonError { what: "a command", source })
    }
}

impl CommandResponse {
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a response serializes")
    }

    pub fn from_json(bytes: &[u8]) -> Result<Self, JsonError> {
        serde_json::from_slice(bytes).map_err(|source| JsonError { what: "a command's response", source })
    }
}
