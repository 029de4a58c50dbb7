//! The metadata about backups, and about topics that were restored from them. `docs/internals/backup.md` has the
//! design.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_types::backup::RestoredPartition;
use highwater_types::{LeaderEpoch, Offset, PartitionId, TimestampMs, TopicId, TopicPartition};
use serde::{Deserialize, Serialize};

use crate::image::ClusterImage;
use crate::tier::{TierObject, TierState};

/// The state of backups and restores.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Backups {
    /// A random number that keeps this cluster's catalogs apart from those of other clusters with the same id. `None`
    /// before the first catalog.
    pub generation: Option<u32>,
    /// An entry for each topic that a restore has created.
    pub origins: BTreeMap<TopicId, Arc<TopicOrigin>>,
    /// `None` until a broker has registered a catalog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_catalog: Option<CatalogRegistration>,
}

/// A catalog that a broker of this cluster is about to write, or has written.
///
/// A clone from disk snapshots has the cluster's id and generation, but registers its catalogs in its own metadata. So
/// each of the two finds catalogs in the bucket that are later than its last registration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogRegistration {
    /// The restores of the metadata so far. After one more, later catalogs may be those of the lost history.
    pub restorations: u32,
    pub number: u64,
    pub written_at: TimestampMs,
    /// The key of the last catalog that another cluster has written under this cluster's name. No broker deletes
    /// objects until an operator clears it.
    pub foreign: Option<String>,
    /// The time up to which another cluster may have uploaded into this cluster's directories. `None`: none ever has.
    pub shared_until: Option<TimestampMs>,
}

/// The source of a restored topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicOrigin {
    /// The id of the topic in the catalog.
    pub source: TopicId,
    pub partitions: Vec<RestoredPartition>,
    /// The snapshots that partitions still depend on. Such a partition serves nothing before it has all of its
    /// snapshot.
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
    /// The records of each partition. The newest object is a snapshot unless `configs` make the topic tiered. The
    /// leader epoch is the latest one that the source is known to have had.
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
    /// Has no effect. Only a Raft log of the previous format can have this change.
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

    /// Returns the time at which an operator has last stated that a clone is gone. Uploads from before it that the
    /// metadata does not name may be the clone's. `None` also while a foreign catalog is known, because this cluster
    /// may be the clone.
    pub fn clone_gone_at(&self) -> Option<TimestampMs> {
        self.shared_until().filter(|_| self.foreign_catalog().is_none())
    }

    /// Returns the topics whose origins differ from those in `before`.
    pub fn changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = TopicId> + 'a {
        self.origins.iter().filter(|(id, origin)| before.origins.get(id) != Some(origin)).map(|(id, _)| *id)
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

    /// Returns whether the bucket may have tiers of topics that are not tiered in this image. That is so from a restore
    /// of the metadata until an operator has confirmed the configs.
    pub fn may_have_lost_tiers(&self) -> bool {
        self.restorations > 0 && self.backups.generation.is_some() && self.cluster_configs.is_deletion_paused()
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
            BackupChange::ConfigsConfirmed(_) => {}
            BackupChange::SnapshotReleased(tp) => {
                if let Some(origin) = origins.get_mut(&tp.topic) {
                    Arc::make_mut(origin).snapshots.remove(&tp.partition);
                }
            }
        }
    }
}
