//! The state of the cluster at one metadata version.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use highwater_security::Principal;
use highwater_types::{
    BrokerEpoch, BrokerId, ControllerId, CopyOnWrite, FeatureLevel, GroupId, HostPort, IncarnationId, LeaderEpoch,
    MetadataVersion, PartitionId, PersistentMap, ProducerId, TimestampMs, TopicConfig, TopicId, TopicName,
    TopicPartition,
};
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::backup::Backups;
use crate::balance::ReplicationOrigin;
use crate::cluster_configs::ClusterConfigs;
use crate::comparison::Comparison;
use crate::copies_found::DataDirPaths;
use crate::event::Event;
use crate::group_configs::GroupConfigs;
use crate::history::MetadataTerm;
use crate::mirror::{MIRROR_COMPACTION_LAG_MS, Mirror, TopicMirror};
use crate::partition_state::PartitionState;
use crate::quotas::ClientQuotas;
use crate::size::EstimatedBytes;
use crate::throttles::MoveThrottles;
use crate::tier::Tiers;
use crate::topic_map::TopicMap;

/// The name of the listener that every broker has.
pub const DEFAULT_LISTENER: &str = "DEFAULT";
/// The name of the listener at `broker.internal_listen`, for the other nodes of the cluster.
pub const NODES_LISTENER: &str = "NODES";

/// The address of one of a broker's listeners. Clients that connected through a listener of this name are told this
/// address only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedEndpoint {
    pub name: String,
    pub endpoint: HostPort,
}

/// A registered broker. It stays in the image while it is down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerState {
    pub id: BrokerId,
    pub incarnation: IncarnationId,
    pub broker_epoch: BrokerEpoch,
    pub client_endpoint: HostPort,
    pub internal_endpoint: HostPort,
    /// The addresses of listeners other than the default one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub listeners: Vec<NamedEndpoint>,
    /// The number of partitions for which the process has file descriptors; `None` if no limit is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions_max: Option<u32>,
    /// The highest level that the broker's build supports.
    pub feature_level: FeatureLevel,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
    /// A fenced broker leads nothing and is in no ISR. It is down, or has yet to catch up with the metadata.
    pub fenced: bool,
    /// The broker has asked to have its leadership moved away. This lasts until its next process registers.
    pub shutting_down: bool,
    /// An operator has drained the broker: it keeps its replicas, but gets no new ones, and leads only partitions that
    /// no other broker can lead. This lasts until an operator ends it, also across restarts.
    #[serde(default, skip_serializing_if = "is_false")]
    pub drained: bool,
    /// The last broker epoch in which the broker was unfenced; [`BrokerEpoch::NONE`] if it never was. By this number a
    /// starting broker tells whether its disks are those of its last unfenced run (see [`crate::DataDirsFound`]).
    pub served_epoch: BrokerEpoch,
    /// The data directories with which the process has registered (KIP-858).
    #[serde(default, skip_serializing_if = "DataDirPaths::is_empty")]
    pub data_dirs: DataDirPaths,
    /// The data directories of the run `served_epoch`, which have all copies that the controllers count on. Empty if
    /// they are not known.
    #[serde(default, skip_serializing_if = "DataDirPaths::is_empty")]
    pub served_data_dirs: DataDirPaths,
    /// The identity of the lock on the broker's data directory, where it proves something (see
    /// [`Registration::data_dir_lock`]).
    ///
    /// [`Registration::data_dir_lock`]: crate::Registration::data_dir_lock
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_dir_lock: Option<String>,
    /// When `fenced` or `shutting_down` last changed, by the clock of the active controller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_at: Option<TimestampMs>,
}

/// The state of a broker in one word, as far as the metadata tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerStatus {
    Online,
    /// The broker has registered, and has not been unfenced in this run yet.
    Starting,
    /// The broker's leadership is moving away.
    ShuttingDown,
    /// The broker has shut down in order.
    Stopped,
    /// The broker was unfenced in this run, and the controllers do not hear from it any more.
    Unreachable,
}

fn is_false(value: &bool) -> bool {
    !value
}

impl BrokerState {
    pub fn status(&self) -> BrokerStatus {
        match (self.fenced, self.shutting_down) {
            (false, false) => BrokerStatus::Online,
            (false, true) => BrokerStatus::ShuttingDown,
            (true, true) => BrokerStatus::Stopped,
            (true, false) if self.served_epoch == self.broker_epoch => BrokerStatus::Unreachable,
            (true, false) => BrokerStatus::Starting,
        }
    }

    /// Returns the address for clients that connected through the listener `name`.
    pub fn listener(&self, name: &str) -> Option<&HostPort> {
        match name {
            DEFAULT_LISTENER => Some(&self.client_endpoint),
            NODES_LISTENER => Some(&self.internal_endpoint),
            name => self.listeners.iter().find(|listener| listener.name == name).map(|listener| &listener.endpoint),
        }
    }

    /// Returns whether the broker may lead, join an ISR and take new partitions: it is neither fenced nor shutting
    /// down.
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.shutting_down
    }

    /// Returns whether the broker should lead partitions and get new replicas: it is active and not drained. An active
    /// broker that is drained does so only if there is no other.
    pub fn takes_load(&self) -> bool {
        self.is_active() && !self.drained
    }
}

/// A member of the controllers' Raft quorum, as brokers and clients should know it. Raft itself decides who votes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControllerState {
    pub id: ControllerId,
    pub endpoint: HostPort,
}

/// A topic. Only `id` identifies its data, because a later topic may have the same name (T21).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicState {
    pub id: TopicId,
    pub name: TopicName,
    /// The partitions, in the order of their numbers, without gaps. A failover changes a few partitions of every topic,
    /// and the images before and after it share the others.
    pub partitions: Vec<CopyOnWrite<PartitionState>>,
    /// The valid configs that override the built-in defaults: the topic's own, and the defaults of the cluster.
    pub configs: BTreeMap<String, String>,
    /// The keys in `configs` whose values are [defaults of the cluster](crate::ClusterConfigs).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub defaulted: BTreeSet<String>,
    /// The topic's `cleanup.policy` has changed from one that compacts to `delete`.
    #[serde(default, skip_serializing_if = "crate::replica_condition::is_default")]
    pub was_compacted: bool,
    #[serde(default, skip_serializing_if = "crate::replica_condition::is_default")]
    pub replication_origin: ReplicationOrigin,
    /// `None`: the topic has never been mirrored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<Arc<TopicMirror>>,
    /// The partitions that count toward the share of a user, in ascending order. All others count for nobody.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub creators: Vec<CreatedPartitions>,
}

/// Consecutive partitions of a topic that one user has created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatedPartitions {
    pub user: Principal,
    pub partitions: Range<usize>,
}

impl TopicState {
    /// Describes a topic whose configs are all its own.
    pub fn new(
        id: TopicId,
        name: TopicName,
        partitions: Vec<PartitionState>,
        configs: BTreeMap<String, String>,
    ) -> Self {
        let partitions = partitions.into_iter().map(CopyOnWrite::from).collect();
        let defaulted = BTreeSet::new();
        Self {
            id,
            name,
            partitions,
            configs,
            defaulted,
            was_compacted: false,
            replication_origin: ReplicationOrigin::default(),
            mirror: None,
            creators: Vec::new(),
        }
    }

    pub(crate) fn add_partitions(&mut self, partitions: &[PartitionState], creator: Option<&Principal>) {
        let first = self.partitions.len();
        self.partitions.extend(partitions.iter().cloned().map(Into::into));
        if let Some(user) = creator {
            self.note_creator(user, first);
        }
    }

    /// Counts the partitions from `first` to the last one for `user`.
    pub(crate) fn note_creator(&mut self, user: &Principal, first: usize) {
        let end = self.partitions.len();
        match self.creators.last_mut() {
            Some(last) if last.user == *user && last.partitions.end == first => last.partitions.end = end,
            _ => self.creators.push(CreatedPartitions { user: user.clone(), partitions: first..end }),
        }
    }

    /// Returns the user for whom the partition with this number counts.
    pub(crate) fn creator_of(&self, partition: usize) -> Option<&Principal> {
        let created =
            self.creators.get(self.creators.partition_point(|created| created.partitions.end <= partition))?;
        created.partitions.contains(&partition).then_some(&created.user)
    }

    /// Returns the effective configuration. An override that this version of the program does not know is ignored.
    ///
    /// A mirrored topic has no retention until it is promoted: it deletes the records that its source has deleted. It
    /// also compacts later than its source.
    pub fn config(&self) -> TopicConfig {
        let mut config = TopicConfig::from_overrides(&self.configs).unwrap_or_else(|_| {
            let known = |(key, value): &(&String, &String)| {
                TopicConfig::from_overrides(&BTreeMap::from([((*key).clone(), (*value).clone())])).is_ok()
            };
            let valid = self.configs.iter().filter(known).map(|(k, v)| (k.clone(), v.clone())).collect();
            TopicConfig::from_overrides(&valid).unwrap_or_default()
        });
        if self.unpromoted_mirror().is_some() {
            config.retention_ms = None;
            config.retention_bytes = None;
            config.compaction_lag_ms_min = config.compaction_lag_ms_min.max(MIRROR_COMPACTION_LAG_MS);
        }
        TopicConfig { was_compacted: self.was_compacted, ..config }
    }

    pub fn partition(&self, partition: PartitionId) -> Option<&PartitionState> {
        self.partitions.get(partition.get() as usize).map(|state| &**state)
    }

    /// Returns the partitions with their ids.
    pub fn iter(&self) -> impl Iterator<Item = (TopicPartition, &PartitionState)> {
        (0..).zip(&self.partitions).map(|(i, state)| (TopicPartition::new(self.id, PartitionId::new(i)), &**state))
    }

    /// Returns the number of replicas that new partitions get: that of the first partition, after its current move.
    pub fn replication_factor(&self) -> usize {
        self.partitions.first().map_or(0, |p| p.target_replicas().len())
    }
}

/// The metadata of the whole cluster. A clone shares topics, users and ACLs, whatever their number.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterImage {
    /// The level that a node must support to use this metadata. It only grows.
    pub feature_level: FeatureLevel,
    pub version: MetadataVersion,
    /// Empty until the cluster is created.
    pub cluster_id: String,
    pub next_broker_epoch: BrokerEpochCounter,
    pub next_producer_id: ProducerIdCounter,
    pub brokers: BTreeMap<BrokerId, BrokerState>,
    pub topics: TopicMap,
    pub controllers: BTreeMap<ControllerId, ControllerState>,
    /// The newest terms of active controllers, oldest first (see [`crate::MetadataHistory`]).
    pub terms: Vec<MetadataTerm>,
    /// The versions at which the metadata was restored from an older copy. A broker proved each restore, because it
    /// knew another continuation. Each time, every partition was distrusted once ([`crate::Record::MetadataRestored`]).
    pub restored_at: BTreeSet<MetadataVersion>,
    /// The number of restores from an older copy. It includes restores that a later restore has removed from this
    /// history.
    pub restorations: u32,
    /// The topics that were deleted last, each with the version before its deletion. If a topic is neither here nor
    /// among `topics`, nothing is known of it, and nobody may delete its records (T52).
    pub deleted_topics: Arc<BTreeMap<MetadataVersion, TopicId>>,
    /// The names of the topics that were deleted last, oldest first, each with its highest leader epoch.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub deleted_names: Arc<VecDeque<(TopicName, LeaderEpoch)>>,
    /// The users and ACLs. A change creates a new `Arc`, so that two images can be compared quickly.
    pub access: Arc<Access>,
    /// The quotas of clients. A change creates a new `Arc`, as for `access`.
    pub quotas: Arc<ClientQuotas>,
    /// The configs of groups. A change creates a new `Arc`, as for `access`.
    #[serde(default, skip_serializing_if = "GroupConfigs::is_empty")]
    pub group_configs: Arc<GroupConfigs>,
    /// The users toward whose shares groups with configs count. All other groups count for nobody.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub group_creators: Arc<BTreeMap<GroupId, Principal>>,
    #[serde(default, skip_serializing_if = "ClusterConfigs::is_empty")]
    pub cluster_configs: ClusterConfigs,
    /// The records in the bucket.
    #[serde(default, skip_serializing_if = "Tiers::is_empty")]
    pub tiers: Tiers,
    /// The name of the cluster's backup, and the sources of restored topics.
    #[serde(default, skip_serializing_if = "Backups::is_empty")]
    pub backups: Backups,
    /// The mirrors, by name. Their topics have [`TopicState::mirror`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub mirrors: BTreeMap<String, Arc<Mirror>>,
    /// The limits that operators have set for the rate of moves.
    pub throttles: MoveThrottles,
    /// The brokers that were removed, each with its last process. That process can't register again. A later one with
    /// the old data directories registers as drained, and stays here until an operator undrains it: a supervisor may
    /// have restarted it on a machine that is about to be taken away. One with empty data directories is a new broker.
    pub removed_brokers: BTreeMap<BrokerId, IncarnationId>,
    /// The version in which each broker's process was last unfenced after it had been fenced.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub returned_brokers: BTreeMap<BrokerId, MetadataVersion>,
    /// The paths of the data directories in which brokers create no logs (KIP-1066). No set is empty.
    pub cordoned_data_dirs: BTreeMap<BrokerId, BTreeSet<String>>,
    /// The newest events, oldest first; at most [`EVENTS_MAX`](crate::EVENTS_MAX).
    pub events: Arc<VecDeque<Event>>,
    /// The ids of `topics` by name. A snapshot omits them, so parse it with [`Self::from_json`].
    #[serde(skip)]
    pub(crate) names: PersistentMap<TopicName, TopicId>,
    #[serde(skip)]
    pub(crate) estimated_bytes: EstimatedBytes,
}

/// The broker epoch for the next registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BrokerEpochCounter(pub BrokerEpoch);

impl Default for BrokerEpochCounter {
    fn default() -> Self {
        Self(BrokerEpoch::FIRST)
    }
}

/// The first producer id that was not given to anybody.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ProducerIdCounter(pub ProducerId);

impl Default for ProducerIdCounter {
    fn default() -> Self {
        Self(ProducerId::new(0))
    }
}

/// Stored or received JSON that can't be read.
#[derive(Debug, thiserror::Error)]
#[error("{what} can't be read: {source}")]
pub struct JsonError {
    pub(crate) what: &'static str,
    pub(crate) source: serde_json::Error,
}

impl ClusterImage {
    pub fn broker(&self, id: BrokerId) -> Option<&BrokerState> {
        self.brokers.get(&id)
    }

    pub fn topic(&self, id: TopicId) -> Option<&Arc<TopicState>> {
        self.topics.get(&id)
    }

    pub fn topic_by_name(&self, name: &str) -> Option<&Arc<TopicState>> {
        self.topics.get(self.names.get(name)?)
    }

    /// Returns whether the topic was deleted. Returns false for a topic that this history never had, or that was
    /// deleted too long ago to be remembered.
    pub fn was_deleted(&self, id: TopicId) -> bool {
        self.deleted_topics.values().rev().any(|deleted| *deleted == id)
    }

    /// The leader epoch in which a topic with a new name begins. Many clients send epoch 0 for "unknown", so a commit
    /// with that epoch could not be told from one in a later topic with the same name.
    pub const NEW_TOPIC_EPOCH: LeaderEpoch = LeaderEpoch::new(1);

    /// Returns the leader epoch in which the partitions of a new topic begin: above those of a deleted topic with the
    /// same name. librdkafka identifies a topic by its name, and ignores metadata with a lower epoch than it knows.
    ///
    /// Only a topic whose name was used before begins above [`Self::NEW_TOPIC_EPOCH`].
    pub(crate) fn first_leader_epoch(&self, name: &TopicName) -> LeaderEpoch {
        let deleted = self.deleted_names.iter().find(|(deleted, _)| deleted == name);
        deleted.map_or(Self::NEW_TOPIC_EPOCH, |(_, epoch)| Self::NEW_TOPIC_EPOCH.max(*epoch).next())
    }

    pub fn partition(&self, tp: TopicPartition) -> Option<&PartitionState> {
        self.topics.get(&tp.topic)?.partition(tp.partition)
    }

    /// Returns every partition of every topic.
    pub fn partitions(&self) -> impl Iterator<Item = (TopicPartition, &PartitionState)> {
        self.topics.values().flat_map(|topic| topic.iter())
    }

    /// Returns every partition of which the broker is a replica.
    pub fn partitions_of(&self, broker: BrokerId) -> impl Iterator<Item = (TopicPartition, &PartitionState)> {
        self.partitions().filter(move |(_, state)| state.replicas.contains(&broker))
    }

    pub fn is_unfenced(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_some_and(|b| !b.fenced)
    }

    /// Returns whether the broker is neither fenced nor shutting down.
    pub fn is_active(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_some_and(BrokerState::is_active)
    }

    /// Returns whether the broker is unfenced and not drained (see [`BrokerState::takes_load`]).
    pub fn takes_load(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_some_and(BrokerState::takes_load)
    }

    /// Returns the brokers on which new partitions may have replicas: all but those that have returned after their
    /// removal.
    pub fn member_brokers(&self) -> impl Iterator<Item = &BrokerState> {
        self.brokers.values().filter(|broker| !self.removed_brokers.contains_key(&broker.id))
    }

    /// Returns whether a data directory is cordoned. Trailing and repeated slashes in `path` do not matter.
    pub fn is_cordoned(&self, broker: BrokerId, path: &str) -> bool {
        let mut cordoned = self.cordoned_data_dirs.get(&broker).into_iter().flatten();
        cordoned.any(|known| std::path::Path::new(known) == std::path::Path::new(path))
    }

    /// Returns the brokers that may join an ISR, with the broker epochs that a proposal has to state (KIP-841,
    /// KIP-903).
    pub fn active_brokers(&self) -> BTreeMap<BrokerId, BrokerEpoch> {
        self.brokers.values().filter(|b| b.is_active()).map(|b| (b.id, b.broker_epoch)).collect()
    }

    /// Returns the number of partitions that the broker leads.
    pub fn led_by(&self, broker: BrokerId) -> usize {
        self.partitions().filter(|(_, state)| state.leader() == Some(broker)).count()
    }

    /// Returns whether a broker that is shutting down has given up its leadership as far as possible: it leads no
    /// partition that an active replica could still take over.
    pub fn controlled_shutdown_is_complete(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_none_or(|b| b.shutting_down)
            && !self.partitions().any(|(_, state)| {
                state.leader() == Some(broker) && state.replicas.iter().any(|r| *r != broker && self.is_active(*r))
            })
    }

    /// Returns whether the election of the partition waits for this broker to report where its log ends.
    pub fn awaits_log_end(&self, tp: TopicPartition, broker: BrokerId) -> bool {
        let Some(topic) = self.topics.get(&tp.topic) else { return false };
        let Some(state) = topic.partition(tp.partition).filter(|state| state.is_offline()) else { return false };
        let is_awaited_replica = state.replicas.contains(&broker)
            && !state.log_ends().iter().any(|end| end.broker == broker)
            && Comparison { state, config: &topic.config(), active: &|b| self.is_active(b) }.needs_log_ends();
        self.is_active(broker) && (state.unheard_brokers().contains(&broker) || is_awaited_replica)
    }

    /// Returns the partitions that have a replica which could lead, and wait for another log to compare it with. Each
    /// comes with its leader epoch. [`crate::NodeCommand::TimeOutElections`] ends the wait.
    pub fn elections_awaiting_timeout(&self) -> Vec<(TopicPartition, LeaderEpoch)> {
        let mut waiting = Vec::new();
        for topic in self.topics.values() {
            let mut config = None;
            for (partition, state) in topic.iter().filter(|(_, state)| !state.log_ends().is_empty()) {
                let config = config.get_or_insert_with(|| topic.config());
                if (Comparison { state, config, active: &|b| self.is_active(b) }).awaits_timeout() {
                    waiting.push((partition, state.leader_epoch));
                }
            }
        }
        waiting
    }

    /// Returns every partition whose election waits for this broker.
    pub fn awaited_log_ends(&self, broker: BrokerId) -> Vec<TopicPartition> {
        let offline = self.partitions().filter(|(_, state)| state.is_offline());
        offline.map(|(tp, _)| tp).filter(|tp| self.awaits_log_end(*tp, broker)).collect()
    }
}
