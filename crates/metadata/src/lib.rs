//! The metadata of the cluster, and every decision about it.
//!
//! A [`Command`] asks for a change. [`decide`] turns it into [`Record`]s and a response, given the current
//! [`ClusterImage`]. Replaying the records on the image makes the change. Controllers commit the records through Raft,
//! and brokers receive them as a stream. All of them replay with the same code, so two nodes at the same version have
//! the same image. Numbers such as T43 refer to `docs/internals/traps.md`.
//!
//! This crate is pure: it has no clock, no randomness (a seed is an argument) and no I/O.
//!
//! **Invariants** of an image (`tests/rules/invariants.rs` checks them under random commands):
//! - A partition has a leader if and only if its ISR is not empty. The leader is in the ISR, and the ISR is a part of
//!   the replicas.
//! - Every member of an ISR is unfenced. A fenced broker leads nothing.
//! - A drained broker leads only if the ISR has no other member that can.
//! - ISR and ELR have no common member. The ELR is empty while the ISR has at least `min.insync.replicas` members.
//! - The last copy of a partition is never forgotten: a replica that leaves both ISR and ELR is still named in
//!   `last_known_elr`.
//! - An unclean election needs a reason: the topic's policy, an operator's request, the timeout of a comparison, or
//!   that all replicas which had the committed records are back, and each may have lost some.
//! - A replica in `last_known_elr` leads only after a comparison of the logs, or after it has joined the ISR again.
//! - Replicas that a move replaces leave only once all new ones are in sync (KIP-455, T23).
//! - A topic is deleted only by a record. If a topic is missing from an image that does not name it as deleted, nothing
//!   is known of it.
//! - Leader epochs, partition epochs, broker epochs and the version only grow.

mod access;
mod auto_balance;
mod backup;
mod balance;
mod broker_reports;
mod catalog;
mod changes;
mod cluster_configs;
mod command;
mod comparison;
mod copies_found;
mod decide;
mod disks;
mod election;
mod error;
mod event;
mod features;
mod group_configs;
mod history;
mod image;
mod leadership;
mod left_behind;
mod local_log;
mod mirror;
mod move_end;
mod partition_state;
mod placement;
mod quotas;
mod record;
mod refetch;
mod replica_condition;
mod shared_objects;
mod size;
mod snapshot;
mod throttles;
mod tier;
mod topic_map;
mod traffic;

pub use access::{ACLS_MAX, Access};
pub use auto_balance::{AutoBalancer, BalanceLimits, BalanceMove, BalanceObstacle};
pub use backup::{Ancestor, BackupChange, Backups, CatalogRegistration, RestoredHistory, TopicOrigin, TopicRestore};
pub use balance::{PlannedMove, ReassignmentPlan, ReplicationOrigin, plan_balance, plan_removal};
pub use broker_reports::BrokerReports;
pub use catalog::{Catalog, CatalogGroup, CatalogTopic, CoordinatorGroups};
pub use changes::Changes;
pub use cluster_configs::{AffectedTopic, ClusterConfigChange, ClusterConfigs};
pub use command::{
    AdminCommand, AlterPartition, AlteredPartition, Command, CommandResponse, CredentialChange, Election,
    ElectionOutcome, IsrMember, KnownMetadata, ListChange, NodeCommand, PartitionLogEnd, PlanBasis, QuotaChange,
    Registration, ThrottleChange,
};
pub use copies_found::{CopyFound, DataDirFound, DataDirPaths, DataDirsFound};
pub use decide::{
    Decision, DecisionInputs, PARTITIONS_PER_TOPIC_MAX, PreferredReturns, REPLICATION_FACTOR_MAX, Unreachable,
    cut_off_partitions, decide, decide_with, last_possibly_served, next_preferred_returns,
};
pub use disks::{BrokerDisks, ClusterDisks, DISK_USE_GOAL, DISK_USE_MAX, DataDirSpace};
pub use error::{CommandError, Ineligible};
pub use event::{EVENTS_MAX, Event, EventKind, EventPartitions, FenceCause, FenceReason, IsrCause, LeaderCause};
pub use features::UnsupportedLevel;
pub use group_configs::{CONFIGURED_GROUPS_MAX, GroupConfigs};
pub use history::{MetadataHistory, MetadataTerm};
pub use image::{
    BrokerEpochCounter, BrokerState, BrokerStatus, ClusterImage, ControllerState, CreatedPartitions, DEFAULT_LISTENER,
    JsonError, NODES_LISTENER, NamedEndpoint, ProducerIdCounter, TopicState,
};
pub use leadership::{Leadership, LogSearch, PendingElection, ReplicaLogEnd};
pub use left_behind::{ACCESS_LEASE, CallOrigin};
pub use local_log::{Fate, LeaderConfirmation, LeaderCopy, LogExtent, RetiredLog, Retirement};
pub use mirror::{
    EPOCHS_ABOVE_SOURCE, MIRRORED_BY_KEY, Mirror, MirrorCommand, MirrorState, MirrorUpdate, MissedRecords, SourceTopic,
    TopicMirror, Writer, check_mirror_name, fence_acl,
};
pub use partition_state::{PartitionState, UncleanReport};
pub use placement::{DiskFill, PlacementBroker, place};
pub use quotas::{ClientQuotas, QUOTA_ENTITIES_MAX, QuotaValues};
pub use record::{Record, ReplayError};
pub use replica_condition::{
    Availability, LogPresence, LossKind, LostStorage, ReplicaCondition, ReplicaConditions, ReplicaReport,
};
pub use shared_objects::BorrowedObjects;
pub use snapshot::SnapshotError;
pub use throttles::{MoveThrottle, MoveThrottles};
pub use tier::{
    DeletedObjects, NewestObject, Purge, TierCommit, TierObject, TierScrub, TierState, Tiers, TopicTiers,
    UnreadableObjects,
};
pub use topic_map::TopicMap;
pub use traffic::{BrokerTraffic, ClusterTraffic};
