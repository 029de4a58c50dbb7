//! The metadata about backups, and about topics that were restored from them. `docs/internals/backup.md` has the design.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_types::backup::RestoredPartition;
use highwater_types::{
    LeaderEpoch, MetadataVersion, Offset, PartitionId, TimestampMs, TopicId, TopicPartition, is_internal_topic,
};
use serde::{Deserialize, Serialize};

use crate::image::{ClusterImage, TopicState};
use crate::tier::{TierObject, TierState};

/// The state of backups and restores.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Backups {
    /// A random number that keeps this cluster's catalogs apart from those of other clusters with the same id. `None`
    /// before the first catalog.
    pub generation: Option<u32>,
    /// An entry for each topic that a restore has created.
    pub origins: BTreeMap<TopicId, Arc<TopicOrigin>>,
    /// `None` unless the metadata was restored from an older copy, and a catalog may have newer configs of topics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_configs: Option<Arc<OldConfigs>>,
    /// `None` until a broker has registered a catalog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_catalog: Option<CatalogRegistration>,
}

/// A catalog that a broker of this cluster is about to write, or has written.
///
/// A clone from disk snapshots has the cluster's id and generation, but registers its catalogs in its own metadata. So each
/// of the two finds catalogs in the bucket that are later than its last registration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogRegistration {
    /// The restores of the metadata so far. After one more, later catalogs may be those of the lost history.
    pub restorations: u32,
    pub number: u64,
    pub written_at: TimestampMs,
    /// The key of the last catalog that another cluster has written under this cluster's name. No broker deletes objects
    /// until an operator clears it.
    pub foreign: Option<String>,
    /// The time up to which another cluster may have uploaded into this cluster's directories. `None`: none ever has.
    pub shared_until: Option<TimestampMs>,
}

/// The topics whose [retention configs](is_retention_config) are those of a restored copy of the metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldConfigs {
    /// The copy's number of restorations and its version. Catalogs with a greater pair are newer.
    pub copy: (u32, MetadataVersion),
    /// The topics that were not compared with the catalogs yet; at least one. Each comes with the names of the configs that
    /// were changed since the restore, which the catalogs must not undo.
    pub topics: BTreeMap<TopicId, BTreeSet<String>>,
}

type Configs = BTreeMap<String, String>;

/// Returns whether a topic config decides which records are kept, or where.
pub fn is_retention_config(key: &str) -> bool {
    ["retention.", "local.retention.", "remote.", "backup.", "cleanup."].iter().any(|prefix| key.starts_with(prefix))
}

/// Returns the entries of `configs` for which [`is_retention_config`] holds.
pub(crate) fn retention_configs(configs: &Configs) -> Configs {
    configs
        .iter()
        .filter(|(key, _)| is_retention_config(key))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

/// The result of comparing [`OldConfigs`] with the catalogs. Topics that are not among them any more are skipped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConfigRecovery {
    /// No catalog has other retention configs of these topics.
    Unchanged(BTreeSet<TopicId>),
    /// The topic had these retention configs last. They replace those that nobody has changed since the restore.
    Changed { topic: TopicId, configs: BTreeMap<String, String> },
}

/// The source of a restored topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicOrigin {
    /// The id of the topic in the catalog.
    pub source: TopicId,
    pub partitions: Vec<RestoredPartition>,
    /// The snapshots that partitions still depend on. Such a partition serves nothing before it has all of its snapshot.
    pub snapshots: BTreeMap<PartitionId, TierObject>,
    /// The directories that the topic has taken over. Empty if it only reads the objects of its source.
    pub inherited: Vec<String>,
    #[serde(default)]
    pub history: RestoredHistory,
}

/// The facts about a restored topic's records that only the bucket shows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RestoredHistory {
    /// The topics that have written the objects. If the source was itself restored, its own sources are among them.
    pub writers: BTreeSet<TopicId>,
    /// Some records were long past the topic's retention at the restore. They expire before anybody can read them.
    pub was_overdue: bool,
    /// The [ancestors](TopicOrigin::ancestors) of the source.
    pub source_ancestors: Vec<Ancestor>,
}

/// A topic whose records have come into another one, by one restore or by several.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestor {
    pub topic: TopicId,
    /// For each partition, the offset below which both topics have the same records.
    pub ends: Vec<Offset>,
}

impl TopicOrigin {
    /// Returns the source, and the topics from which that was restored. Dead letters name their originals by these ids.
    pub fn ancestors(&self) -> Vec<Ancestor> {
        let ends = || self.partitions.iter().map(|partition| partition.end);
        let earlier = self.history.source_ancestors.iter().map(|ancestor| Ancestor {
            topic: ancestor.topic,
            ends: ends().zip(&ancestor.ends).map(|(own, earlier)| own.min(*earlier)).collect(),
        });
        earlier.chain([Ancestor { topic: self.source, ends: ends().collect() }]).collect()
    }
}

/// A request to create a topic from objects in the bucket. Repeating it changes nothing, except by `inherited`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicRestore {
    pub name: String,
    /// The id of the topic in the catalog.
    pub source: TopicId,
    pub configs: BTreeMap<String, String>,
    pub replication_factor: u32,
    /// The records of each partition. The newest object is a snapshot unless `configs` make the topic tiered. The leader
    /// epoch is the latest one that the source is known to have had.
    pub partitions: Vec<TierState>,
    /// The directories (`CLUSTER/TOPIC_ID`) to take over.
    pub inherited: Vec<String>,
    #[serde(default)]
    pub history: RestoredHistory,
}

/// A change of [`Backups`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupChange {
    GenerationChosen(u32),
    /// The topic is about to be created. `snapshots` is a list, because records can't have maps with numbers as keys.
    TopicRestored {
        topic: TopicId,
        source: TopicId,
        partitions: Vec<RestoredPartition>,
        snapshots: Vec<(PartitionId, TierObject)>,
        #[serde(default)]
        history: RestoredHistory,
    },
    /// A restored topic takes these directories over.
    Inherited {
        topic: TopicId,
        directories: Vec<String>,
    },
    /// The partition does not need the snapshot of its source any more.
    SnapshotReleased(TopicPartition),
    /// These topics leave [`Backups::old_configs`].
    ConfigsConfirmed(BTreeSet<TopicId>),
}

impl Backups {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// See [`CatalogRegistration::foreign`].
    pub fn foreign_catalog(&self) -> Option<&str> {
        self.last_catalog.as_ref()?.foreign.as_deref()
    }

    /// See [`CatalogRegistration::shared_until`].
    pub fn shared_until(&self) -> Option<TimestampMs> {
        self.last_catalog.as_ref()?.shared_until
    }

    /// Returns the time at which an operator has last stated that a clone is gone. Uploads from before it that the metadata
    /// does not name may be the clone's. `None` also while a foreign catalog is known, because this cluster may be the clone.
    pub fn clone_gone_at(&self) -> Option<TimestampMs> {
        self.shared_until().filter(|_| self.foreign_catalog().is_none())
    }

    /// Returns whether the topic may have had other configs after the copy from which the metadata was restored.
    pub fn has_old_configs(&self, topic: TopicId) -> bool {
        self.old_configs.as_ref().is_some_and(|old| old.topics.contains_key(&topic))
    }

    pub(crate) fn confirm_configs(&mut self, topic: TopicId) {
        self.old_configs.take_if(|old| Arc::make_mut(old).topics.remove(&topic).is_some() && old.topics.is_empty());
    }

    /// Remembers in which configs `before` and `after` differ, if the topic has old configs.
    pub(crate) fn note_changed_configs(&mut self, topic: TopicId, before: &Configs, after: &Configs) {
        if let Some(changed) = self.old_configs.as_mut().and_then(|old| Arc::make_mut(old).topics.get_mut(&topic)) {
            changed
                .extend(before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key)).cloned());
        }
    }

    /// Returns the configs of `topic` with the retention configs in `newer`. `None` unless it has old configs.
    pub(crate) fn recovered_configs(&self, topic: &TopicState, newer: &Configs) -> Option<Configs> {
        // A change of one of these three configs keeps all three. A mix with `newer` could be a compacted, tiered topic.
        const KIND: [&str; 3] = ["remote.storage.enable", "backup.enable", "cleanup.policy"];
        let changed = self.old_configs.as_ref()?.topics.get(&topic.id)?;
        let has_other_kind = KIND.iter().any(|key| changed.contains(*key));
        let stays =
            |key: &str| !is_retention_config(key) || changed.contains(key) || (has_other_kind && KIND.contains(&key));
        let kept = topic.configs.iter().filter(|(key, _)| stays(key));
        let configs = kept.chain(newer.iter().filter(|(key, _)| !stays(key)));
        Some(configs.map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    /// Returns the topics whose origins differ from those in `before`, and those that have got or lost old configs.
    pub fn changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = TopicId> + 'a {
        let origins = self.origins.iter().filter(|(id, origin)| before.origins.get(id) != Some(origin));
        let old = self.old_configs.iter().chain(&before.old_configs).flat_map(|old| old.topics.keys());
        let old = old.filter(|id| self.has_old_configs(**id) != before.has_old_configs(**id));
        origins.map(|(id, _)| id).chain(old).copied()
    }
}

impl TierState {
    /// Returns the state of a partition without records, whose source was in `leader_epoch`.
    pub fn empty_in(leader_epoch: LeaderEpoch) -> Self {
        Self { leader_epoch, ..Self::EMPTY }
    }
}

impl ClusterImage {
    /// Returns the snapshot from which a partition is restored, until the partition has released it.
    pub fn source_snapshot(&self, tp: TopicPartition) -> Option<&TierObject> {
        self.backups.origins.get(&tp.topic)?.snapshots.get(&tp.partition)
    }

    /// Returns the directories of other topics whose objects `topic` uses, and has to delete.
    pub fn inherited_directories(&self, topic: TopicId) -> &[String] {
        let loading = self.backups.origins.get(&topic).filter(|origin| !origin.snapshots.is_empty());
        let of_tiers = self.tiers.topics.get(&topic).map(|tiers| &tiers.inherited);
        of_tiers.or(loading.map(|origin| &origin.inherited)).map_or(&[], Vec::as_slice)
    }

    /// Notes that the metadata went back to the version `at`. Without a generation, the cluster knows of no catalogs.
    pub(crate) fn distrust_configs(&mut self, at: MetadataVersion) {
        let topics = self.topics.values().filter(|topic| !is_internal_topic(topic.name.as_str()));
        let topics: BTreeMap<_, _> = topics.map(|topic| (topic.id, BTreeSet::new())).collect();
        if self.backups.generation.is_some() && !topics.is_empty() {
            let copy = (self.restorations, at);
            let copy = self.backups.old_configs.as_ref().map_or(copy, |old| old.copy.min(copy));
            self.backups.old_configs = Some(Arc::new(OldConfigs { copy, topics }));
        }
    }

    pub(crate) fn replay_backup_change(&mut self, change: &BackupChange, catalog: Option<&CatalogRegistration>) {
        if let Some(catalog) = catalog {
            self.backups.last_catalog = Some(catalog.clone());
        }
        let origins = &mut self.backups.origins;
        match change.clone() {
            BackupChange::GenerationChosen(generation) => self.backups.generation = Some(generation),
            BackupChange::TopicRestored { topic, source, partitions, snapshots, history } => {
                let snapshots = snapshots.into_iter().collect();
                let origin = TopicOrigin { source, partitions, snapshots, inherited: Vec::new(), history };
                origins.insert(topic, Arc::new(origin));
            }
            BackupChange::Inherited { topic, directories } => {
                if let Some(tiers) = self.tiers.topics.get_mut(&topic).map(Arc::make_mut) {
                    tiers.inherited.clone_from(&directories);
                    tiers.partitions.values_mut().for_each(|tier| tier.deleted = TierState::EMPTY.deleted);
                }
                if let Some(origin) = origins.get_mut(&topic) {
                    Arc::make_mut(origin).inherited = directories;
                }
            }
            BackupChange::ConfigsConfirmed(topics) => {
                topics.into_iter().for_each(|id| self.backups.confirm_configs(id))
            }
            BackupChange::SnapshotReleased(tp) => {
                if let Some(origin) = origins.get_mut(&tp.topic) {
                    Arc::make_mut(origin).snapshots.remove(&tp.partition);
                }
            }
        }
    }
}
