//! Metadata records. An image changes only by replaying them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_security::{Acl, Principal};
use highwater_types::{
    BrokerEpoch, BrokerId, ControllerId, FeatureLevel, GroupId, MetadataVersion, ProducerId, TimestampMs, TopicId,
    TopicPartition,
};
use serde::{Deserialize, Serialize};

use crate::backup::BackupChange;
use crate::cluster_configs::ClusterConfigs;
use crate::command::{CredentialChange, QuotaChange, ThrottleChange};
use crate::event::{FenceReason, derive_events};
use crate::features::{UnsupportedLevel, deserialize_supported};
use crate::image::{
    BrokerEpochCounter, BrokerState, ClusterImage, ControllerState, JsonError, ProducerIdCounter, TopicState,
};
use crate::mirror::{Mirror, TopicMirror};
use crate::partition_state::PartitionState;
use crate::tier::{Purge, TierState, TopicTiers};

/// The number of deleted topics that an image remembers. If more topics are deleted while a broker is away, it keeps
/// the directories of the oldest ones.
const DELETED_TOPICS_MAX: usize = 10_000;
/// The number of deleted topics whose names and leader epochs an image remembers.
const DELETED_NAMES_MAX: usize = 1_000;

/// One change of the image. Each record states new values and not differences, so replaying needs no rules. Unknown
/// fields are ignored.
///
/// Records have the time of their decision, by the clock of the active controller ([`crate::Decision::decided_at`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Record {
    ClusterCreated {
        cluster_id: String,
    },
    /// A new process of a broker, with a new broker epoch.
    BrokerRegistered {
        broker: BrokerState,
    },
    /// A registered broker is unfenced or fenced, or is shutting down. Its broker epoch stays.
    BrokerChanged {
        broker: BrokerId,
        broker_epoch: BrokerEpoch,
        fenced: bool,
        shutting_down: bool,
        at: TimestampMs,
        /// Why the broker is fenced, if that is new and known.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<FenceReason>,
    },
    /// An operator has drained the broker, or has ended that.
    BrokerDrained {
        broker: BrokerId,
        drained: bool,
        at: TimestampMs,
    },
    /// An operator has cordoned or uncordoned a data directory of the broker.
    DataDirCordoned {
        broker: BrokerId,
        path: String,
        cordoned: bool,
    },
    /// The broker is not a part of the cluster any more.
    BrokerUnregistered {
        broker: BrokerId,
        at: TimestampMs,
    },
    TopicCreated {
        topic: TopicState,
    },
    TopicDeleted {
        topic: TopicId,
        at: TimestampMs,
    },
    /// All overrides of the topic. They replace the earlier ones.
    TopicConfigured {
        topic: TopicId,
        configs: BTreeMap<String, String>,
        /// See [`TopicState::defaulted`].
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        defaulted: BTreeSet<String>,
    },
    /// Replaces all cluster configs. Records for the topics that get other defaults follow.
    ClusterConfigured {
        configs: ClusterConfigs,
    },
    /// New partitions. Their numbers follow the topic's last partition.
    PartitionsAdded {
        topic: TopicId,
        partitions: Vec<PartitionState>,
        /// See [`TopicState::creators`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        creator: Option<Principal>,
    },
    PartitionChanged {
        partition: TopicPartition,
        state: PartitionState,
    },
    /// Every producer id below `next` is given out.
    ProducerIdsAllocated {
        next: ProducerId,
    },
    ControllerChanged {
        controller: ControllerState,
        at: TimestampMs,
    },
    ControllerRemoved {
        controller: ControllerId,
        at: TimestampMs,
    },
    /// The first record of each term of an active controller.
    TermBegan {
        /// Random, and never 0.
        id: u64,
        controller: ControllerId,
        /// When the term began. That can be long before its first record.
        at: TimestampMs,
    },
    /// The metadata was restored from an older copy, which ended at version `at`: a broker knows another continuation.
    /// Numbers that were given out in that continuation are skipped.
    MetadataRestored {
        at: MetadataVersion,
        restorations: u32,
        next_broker_epoch: BrokerEpoch,
        next_producer_id: ProducerId,
    },
    AclsCreated {
        acls: Vec<Acl>,
    },
    AclsDeleted {
        acls: Vec<Acl>,
    },
    CredentialChanged(CredentialChange),
    /// See [`Access::login_secret`](crate::Access::login_secret).
    LoginSecretChosen {
        secret: u64,
    },
    QuotaChanged(QuotaChange),
    MoveThrottleChanged(ThrottleChange),
    /// All configs that are set on the group. They replace the earlier ones, and may be none.
    GroupConfigured {
        group: GroupId,
        configs: BTreeMap<String, String>,
        /// The user who gives the group its first configs (see [`ClusterImage::group_creators`]). `None` leaves the
        /// group's creator as it is.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        creator: Option<Principal>,
    },
    /// The topic is tiered from here on. `inherited` is [`TopicTiers::inherited`].
    TieringEnabled {
        topic: TopicId,
        inherited: Vec<String>,
    },
    TieringDisabled {
        topic: TopicId,
    },
    TierChanged {
        partition: TopicPartition,
        state: TierState,
    },
    /// `None`: the purge is complete or cancelled.
    PurgeChanged {
        topic: TopicId,
        purge: Option<Purge>,
    },
    BackupChanged {
        change: BackupChange,
        /// The new [`crate::Backups::last_catalog`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        catalog: Option<crate::CatalogRegistration>,
    },
    /// `None`: the mirror is deleted.
    MirrorChanged {
        name: String,
        mirror: Option<Mirror>,
    },
    TopicMirrorChanged {
        topic: TopicId,
        mirror: TopicMirror,
    },
    /// From here on, the metadata is only for nodes that support this level.
    FeatureRaised {
        #[serde(deserialize_with = "deserialize_supported")]
        level: FeatureLevel,
    },
}

/// A record does not fit the image, because they belong to different histories, or it is too new for this build. The
/// image is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    #[error("a record at version {version} changes the unknown topic {topic}")]
    UnknownTopic { version: MetadataVersion, topic: TopicId },
    #[error("a record at version {version} changes the unknown partition {partition}")]
    UnknownPartition { version: MetadataVersion, partition: TopicPartition },
    #[error("a record at version {version} changes the unknown broker {broker} of epoch {broker_epoch}")]
    UnknownBroker { version: MetadataVersion, broker: BrokerId, broker_epoch: BrokerEpoch },
    #[error("a record at version {version} creates the topic {topic} a second time")]
    TopicExists { version: MetadataVersion, topic: TopicId },
    #[error(transparent)]
    Unsupported(#[from] UnsupportedLevel),
}

impl Record {
    /// Returns the level that the cluster must have before this record is written. A new kind of record needs a new
    /// level, because older releases can't parse it.
    pub(crate) fn required_level(&self) -> FeatureLevel {
        match self {
            Self::ClusterCreated { .. }
            | Self::BrokerRegistered { .. }
            | Self::BrokerChanged { .. }
            | Self::BrokerDrained { .. }
            | Self::DataDirCordoned { .. }
            | Self::BrokerUnregistered { .. }
            | Self::TopicCreated { .. }
            | Self::TopicDeleted { .. }
            | Self::TopicConfigured { .. }
            | Self::PartitionsAdded { .. }
            | Self::PartitionChanged { .. }
            | Self::ProducerIdsAllocated { .. }
            | Self::ControllerChanged { .. }
            | Self::ControllerRemoved { .. }
            | Self::TermBegan { .. }
            | Self::MetadataRestored { .. }
            | Self::AclsCreated { .. }
            | Self::AclsDeleted { .. }
            | Self::CredentialChanged(_)
            | Self::LoginSecretChosen { .. }
            | Self::QuotaChanged(_)
            | Self::MoveThrottleChanged(_)
            | Self::GroupConfigured { .. }
            | Self::ClusterConfigured { .. }
            | Self::TieringEnabled { .. }
            | Self::TieringDisabled { .. }
            | Self::TierChanged { .. }
            | Self::BackupChanged { .. }
            | Self::PurgeChanged { .. }
            | Self::MirrorChanged { .. }
            | Self::TopicMirrorChanged { .. }
            | Self::FeatureRaised { .. } => FeatureLevel::INITIAL,
        }
    }

    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a record serializes")
    }

    pub fn from_json(bytes: &[u8]) -> Result<Self, JsonError> {
        serde_json::from_slice(bytes).map_err(|source| JsonError { what: "a metadata record", source })
    }
}

impl ClusterImage {
    /// Applies one record, notes its events, and increases the version by one.
    pub fn replay(&mut self, record: &Record) -> Result<(), ReplayError> {
        let version = self.version;
        let (events, growth) = (derive_events(self, record), self.growth_by(record));
        match record {
            Record::ClusterCreated { cluster_id } => self.cluster_id.clone_from(cluster_id),
            Record::BrokerRegistered { broker } => {
                self.next_broker_epoch = BrokerEpochCounter(self.next_broker_epoch.0.max(broker.broker_epoch.next()));
                self.brokers.insert(broker.id, broker.clone());
                self.returned_brokers.remove(&broker.id);
                if !broker.drained {
                    self.removed_brokers.remove(&broker.id);
                }
            }
            Record::BrokerChanged { broker, broker_epoch, fenced, shutting_down, at, .. } => {
                if !fenced {
                    self.note_unfencing(*broker);
                }
                let state = self.brokers.get_mut(broker).filter(|b| b.broker_epoch == *broker_epoch);
                let unknown = || ReplayError::UnknownBroker { version, broker: *broker, broker_epoch: *broker_epoch };
                let state = state.ok_or_else(unknown)?;
                state.fenced = *fenced;
                state.shutting_down = *shutting_down;
                state.changed_at = Some(*at);
                if !fenced {
                    state.served_epoch = *broker_epoch;
                    state.served_data_dirs.clone_from(&state.data_dirs);
                }
            }
            Record::BrokerDrained { broker, drained, .. } => {
                if let Some(state) = self.brokers.get_mut(broker) {
                    state.drained = *drained;
                }
                if !drained {
                    self.removed_brokers.remove(broker);
                }
            }
            Record::DataDirCordoned { broker, path, cordoned } => self.set_cordoned(*broker, path, *cordoned),
            Record::BrokerUnregistered { broker, .. } => self.remove_broker(*broker),
            Record::TopicCreated { topic } => {
                if self.topics.contains_key(&topic.id) || self.names.contains_key(&topic.name) {
                    return Err(ReplayError::TopicExists { version, topic: topic.id });
                }
                self.names.insert(topic.name.clone(), topic.id);
                self.topics.add_topic(topic.clone());
            }
            Record::TopicDeleted { topic, .. } => self.remove_topic(*topic)?,
            Record::ClusterConfigured { configs } => self.cluster_configs.clone_from(configs),
            Record::TopicConfigured { topic, configs, defaulted } => {
                let state = self.topic_mut(*topic)?;
                let compacted = state.config().cleanup_policy.compacts();
                state.defaulted.clone_from(defaulted);
                state.configs.clone_from(configs);
                state.was_compacted |= compacted && !state.config().cleanup_policy.compacts();
            }
            Record::PartitionsAdded { topic, partitions, creator } => {
                let added = self.topics.add_partitions(*topic, partitions, creator.as_ref());
                added.ok_or(ReplayError::UnknownTopic { version, topic: *topic })?;
            }
            Record::PartitionChanged { partition, state } => self.set_partition(*partition, state)?,
            Record::ProducerIdsAllocated { next } => {
                self.next_producer_id = ProducerIdCounter(self.next_producer_id.0.max(*next));
            }
            Record::ControllerChanged { controller, .. } => {
                self.controllers.insert(controller.id, controller.clone());
            }
            Record::ControllerRemoved { controller, .. } => {
                self.controllers.remove(controller);
            }
            Record::TermBegan { id, .. } => self.begin_term(*id),
            Record::MetadataRestored { at, restorations, next_broker_epoch, next_producer_id } => {
                self.restored_at.insert(*at);
                // The lost history may have cancelled a purge, and may use its objects.
                self.tiers.purges.clear();
                self.stop_mirrored_topics();
                self.restorations = self.restorations.max(*restorations);
                self.next_broker_epoch = BrokerEpochCounter(self.next_broker_epoch.0.max(*next_broker_epoch));
                self.next_producer_id = ProducerIdCounter(self.next_producer_id.0.max(*next_producer_id));
            }
            Record::AclsCreated { acls } => {
                let access = Arc::make_mut(&mut self.access);
                acls.iter().for_each(|acl| access.acls.insert(acl.clone()));
            }
            Record::AclsDeleted { acls } => {
                let access = Arc::make_mut(&mut self.access);
                acls.iter().for_each(|acl| access.acls.remove(acl));
            }
            Record::LoginSecretChosen { secret } => Arc::make_mut(&mut self.access).login_secret = Some(*secret),
            Record::CredentialChanged(CredentialChange { user, mechanism, credential }) => {
                let access = Arc::make_mut(&mut self.access);
                match credential {
                    Some(credential) => access.set_credential(user, *mechanism, credential.clone()),
                    None => access.remove_credential(user, *mechanism),
                }
            }
            Record::QuotaChanged(change) => Arc::make_mut(&mut self.quotas).apply(change),
            Record::MoveThrottleChanged(change) => self.throttles.apply(change),
            Record::GroupConfigured { group, configs, creator } => {
                self.configure_group(group, configs, creator.as_ref())
            }
            Record::TieringEnabled { topic, inherited } => {
                let tiers = TopicTiers { since: version, partitions: BTreeMap::new(), inherited: inherited.clone() };
                self.tiers.topics.insert(*topic, Arc::new(tiers));
            }
            Record::TieringDisabled { topic } => _ = self.tiers.topics.remove(topic),
            Record::TierChanged { partition, state } => self.set_tier(*partition, state)?,
            Record::PurgeChanged { topic, purge: Some(purge) } => _ = self.tiers.purges.insert(*topic, purge.clone()),
            Record::PurgeChanged { topic, purge: None } => _ = self.tiers.purges.remove(topic),
            Record::BackupChanged { change, catalog } => self.replay_backup_change(change, catalog.as_ref()),
            Record::MirrorChanged { name, mirror: Some(mirror) } => {
                self.mirrors.insert(name.clone(), Arc::new(mirror.clone()));
            }
            Record::MirrorChanged { name, mirror: None } => _ = self.mirrors.remove(name),
            Record::TopicMirrorChanged { topic, mirror } => {
                self.topic_mut(*topic)?.mirror = Some(Arc::new(mirror.clone()))
            }
            Record::FeatureRaised { level } => {
                UnsupportedLevel::check(*level)?;
                self.feature_level = self.feature_level.max(*level);
            }
        }
        self.note_events(events);
        self.estimated_bytes.0 = self.estimated_bytes.0.saturating_add_signed(growth);
        self.version = version.plus(1);
        Ok(())
    }

    /// Applies records in order. Stops at the first that does not fit.
    pub fn replay_all<'a>(&mut self, records: impl IntoIterator<Item = &'a Record>) -> Result<(), ReplayError> {
        records.into_iter().try_for_each(|record| self.replay(record))
    }

    fn configure_group(&mut self, group: &GroupId, configs: &BTreeMap<String, String>, creator: Option<&Principal>) {
        Arc::make_mut(&mut self.group_configs).replace(group, configs);
        if configs.is_empty() {
            Arc::make_mut(&mut self.group_creators).remove(group);
        } else if let Some(creator) = creator {
            Arc::make_mut(&mut self.group_creators).insert(group.clone(), creator.clone());
        }
    }

    fn remove_topic(&mut self, topic: TopicId) -> Result<(), ReplayError> {
        let version = self.version;
        let removed = self.topics.remove_topic(topic).ok_or(ReplayError::UnknownTopic { version, topic })?;
        self.names.remove(&removed.name);
        self.tiers.topics.remove(&topic);
        self.backups.origins.remove(&topic);
        let deleted = Arc::make_mut(&mut self.deleted_topics);
        deleted.insert(version, topic);
        if deleted.len() > DELETED_TOPICS_MAX {
            deleted.pop_first();
        }
        let names = Arc::make_mut(&mut self.deleted_names);
        names.retain(|(name, _)| *name != removed.name);
        let epoch = removed.partitions.iter().map(|state| state.leader_epoch).max();
        names.extend(epoch.map(|epoch| (removed.name.clone(), epoch)));
        if names.len() > DELETED_NAMES_MAX {
            names.pop_front();
        }
        Ok(())
    }

    fn set_partition(&mut self, partition: TopicPartition, state: &PartitionState) -> Result<(), ReplayError> {
        let (version, level) = (self.version, self.feature_level);
        let topic = self.topic_mut(partition.topic)?;
        let old = topic.partition(partition.partition).ok_or(ReplayError::UnknownPartition { version, partition })?;
        topic.replication_origin = topic.replication_origin.after_change(old, state, level);
        self.topics.set_partition(partition, state);
        Ok(())
    }

    fn set_tier(&mut self, partition: TopicPartition, state: &TierState) -> Result<(), ReplayError> {
        let unknown = ReplayError::UnknownPartition { version: self.version, partition };
        let tiers = self.tiers.topics.get_mut(&partition.topic).ok_or(unknown)?;
        Arc::make_mut(tiers).partitions.insert(partition.partition, state.clone());
        Ok(())
    }

    fn remove_broker(&mut self, broker: BrokerId) {
        if let Some(removed) = self.brokers.remove(&broker) {
            self.removed_brokers.insert(broker, removed.incarnation);
        }
        self.returned_brokers.remove(&broker);
        self.throttles.forget(broker);
        self.cordoned_data_dirs.remove(&broker);
    }

    fn set_cordoned(&mut self, broker: BrokerId, path: &str, cordoned: bool) {
        let paths = self.cordoned_data_dirs.entry(broker).or_default();
        if cordoned {
            paths.insert(path.to_owned());
        } else {
            paths.remove(path);
        }
        self.cordoned_data_dirs.retain(|_, paths| !paths.is_empty());
    }

    fn topic_mut(&mut self, topic: TopicId) -> Result<&mut TopicState, ReplayError> {
        let version = self.version;
        self.topics.settings_mut(topic).ok_or(ReplayError::UnknownTopic { version, topic })
    }
}
