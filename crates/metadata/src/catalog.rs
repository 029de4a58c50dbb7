//! A catalog: all that a restore needs of a cluster, except the records. `docs/internals/backup.md` has the design.

use std::collections::{BTreeMap, BTreeSet};

use highwater_security::{Acl, ScramCredential, ScramMechanism};
use highwater_types::backup::{BackedUpRecords, BackedUpTopic};
use highwater_types::mutation::{self, Mutation};
use highwater_types::{GroupId, Offset, TimestampMs, TopicId, TopicName, TopicPartition, is_internal_topic};
use serde::{Deserialize, Serialize};

use crate::backup::{Ancestor, CatalogRegistration};
use crate::command::{CredentialChange, QuotaChange};
use crate::group_configs::GroupConfigs;
use crate::image::{ClusterImage, JsonError, TopicState};
use crate::quotas::ClientQuotas;
use crate::tier::TierState;

/// The content of a catalog. Unknown fields are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    pub cluster_id: String,
    /// The cluster's `tier.catalog_interval_ms`, from which follows whether it still runs.
    pub interval_ms: u64,
    /// The catalog's writer adds this to the result of [`Catalog::new`].
    pub registration: Option<CatalogRegistration>,
    /// The topics by name, without the internal ones. Deleted topics stay until their purge starts.
    pub topics: Vec<CatalogTopic>,
    pub acls: BTreeSet<Acl>,
    /// The users. They have credentials only with `tier.catalog_credentials`.
    pub users: BTreeMap<String, BTreeMap<ScramMechanism, ScramCredential>>,
    pub quotas: ClientQuotas,
    pub group_configs: GroupConfigs,
    /// A restore only names these. Each topic has the defaults among its own configs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cluster_configs: BTreeMap<String, String>,
    /// The groups of each partition of `__consumer_offsets`. `None`: its coordinator has never responded.
    pub coordinators: Vec<Option<CoordinatorGroups>>,
}

/// A topic in a catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogTopic {
    pub id: TopicId,
    pub name: TopicName,
    pub configs: BTreeMap<String, String>,
    pub replication_factor: u32,
    /// The tier of each partition, with the partition's leader epoch. If the topic is not tiered, the newest object is
    /// [`ClusterImage::source_snapshot`].
    pub partitions: Vec<TierState>,
    /// See [`ClusterImage::inherited_directories`].
    pub inherited: Vec<String>,
    /// The other topics whose objects this one reads.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub sources: BTreeSet<TopicId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<Ancestor>,
    pub deleted_at: Option<TimestampMs>,
}

/// The groups of one coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorGroups {
    pub read_at: TimestampMs,
    pub groups: Vec<CatalogGroup>,
}

/// The committed offsets of a consumer group, or the start offsets of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogGroup {
    pub id: GroupId,
    pub is_queue: bool,
    /// Each offset comes with the metadata of its commit.
    pub offsets: Vec<(TopicPartition, Offset, String)>,
}

impl Catalog {
    /// Describes `image`, without groups and deleted topics.
    pub fn new(image: &ClusterImage, interval_ms: u64, with_credentials: bool) -> Self {
        let topics = image.topics.values().filter(|topic| !is_internal_topic(topic.name.as_str()));
        let mut topics: Vec<_> = topics.map(|topic| CatalogTopic::new(image, topic)).collect();
        topics.sort_by(|one, other| one.name.cmp(&other.name));
        let users = image.access.credentials.iter();
        let mut users: BTreeMap<_, _> = users.map(|(user, credentials)| (user.clone(), credentials.clone())).collect();
        if !with_credentials {
            users.values_mut().for_each(BTreeMap::clear);
        }
        Self {
            cluster_id: image.cluster_id.clone(),
            interval_ms,
            registration: None,
            topics,
            acls: image.access.acls.iter().cloned().collect(),
            users,
            quotas: ClientQuotas::clone(&image.quotas),
            group_configs: GroupConfigs::clone(&image.group_configs),
            cluster_configs: image.cluster_configs.lasting(),
            coordinators: Vec::new(),
        }
    }

    /// Adds from the `previous` catalog the deleted topics that can still be restored, and the groups of the
    /// coordinators that did not respond.
    pub fn carry_over(&mut self, previous: Self, image: &ClusterImage) {
        self.topics.extend(previous.topics.into_iter().filter_map(|topic| {
            let deleted_at = image.tiers.purges.get(&topic.id).filter(|purge| !purge.is_started)?.deleted_at?;
            Some(CatalogTopic { deleted_at: Some(deleted_at), ..topic })
        }));
        self.topics.sort_by(|one, other| one.name.cmp(&other.name));
        for (current, previous) in self.coordinators.iter_mut().zip(previous.coordinators) {
            *current = current.take().or(previous);
        }
    }

    /// Returns whether administrators have changed anything between two images that belongs into a catalog.
    pub fn is_outdated(old: &ClusterImage, new: &ClusterImage) -> bool {
        fn topics(image: &ClusterImage) -> impl Iterator<Item = impl PartialEq> {
            let topics = image.topics.values().filter(|topic| !is_internal_topic(topic.name.as_str()));
            topics
                .map(|topic| (topic.id, &topic.configs, topic.partitions.len(), image.inherited_directories(topic.id)))
        }
        (&old.access, &old.quotas, &old.group_configs) != (&new.access, &new.quotas, &new.group_configs)
            || old.cluster_configs != new.cluster_configs
            || old.tiers.purges != new.tiers.purges
            || topics(old).ne(topics(new))
    }

    /// Returns the topics with this name or id. Several have one name if it was deleted and created again.
    pub fn find_topics(&self, name_or_id: &str) -> impl Iterator<Item = &CatalogTopic> {
        self.topics.iter().filter(move |topic| topic.name.as_str() == name_or_id || topic.id.to_string() == name_or_id)
    }

    pub fn groups(&self) -> impl Iterator<Item = &CatalogGroup> {
        self.coordinators.iter().flatten().flat_map(|coordinator| &coordinator.groups)
    }

    /// Returns the time of the oldest offsets, at most `written_at`. `None`: groups may be missing.
    pub fn groups_read_at(&self, written_at: TimestampMs) -> Option<TimestampMs> {
        self.coordinators.iter().try_fold(written_at, |oldest, groups| Some(oldest.min(groups.as_ref()?.read_at)))
    }

    /// Returns the offsets that groups should have in the topics that `image` has restored under their old names.
    ///
    /// No offset lies beyond the restored end. Example: a group has committed offset 120, and the bucket has the
    /// offsets up to
    /// 100. New records get the offsets from 100 on, and at 120 the group would skip 20 of them.
    pub fn groups_to_restore(&self, image: &ClusterImage) -> Vec<CatalogGroup> {
        let restored = self.topics.iter().filter_map(|topic| {
            let id = image.topic_by_name(topic.name.as_str())?.id;
            Some((topic.id, (id, image.backups.origins.get(&id).filter(|origin| origin.source == topic.id)?)))
        });
        let restored: BTreeMap<_, _> = restored.collect();
        let translate = |(tp, offset, metadata): &(TopicPartition, Offset, String)| {
            let (id, origin) = restored.get(&tp.topic)?;
            let end = origin.partitions.get(tp.partition.get() as usize)?.end;
            let tp = TopicPartition::new(*id, tp.partition);
            // The metadata describes the offset that it was committed with.
            let is_kept = *offset <= end || mutation::is_on(Mutation::RestoreKeepsLaterOffsets);
            Some(if is_kept { (tp, *offset, metadata.clone()) } else { (tp, end, String::new()) })
        };
        let groups = self.groups().map(|CatalogGroup { id, is_queue, offsets }| CatalogGroup {
            id: id.clone(),
            is_queue: *is_queue,
            offsets: offsets.iter().filter_map(translate).collect(),
        });
        groups.filter(|group| !group.offsets.is_empty()).collect()
    }

    /// Returns the quotas that are not set in `image`.
    pub fn quotas_to_restore(&self, image: &ClusterImage) -> Vec<QuotaChange> {
        let all = self.quotas.iter().flat_map(|(entity, values)| {
            values.iter().map(|(key, value)| QuotaChange { entity: entity.clone(), key: *key, value: Some(*value) })
        });
        all.filter(|quota| image.quotas.get(&quota.entity, quota.key).is_none()).collect()
    }

    /// Returns the credentials of the users that `image` lacks.
    pub fn credentials_to_restore(&self, image: &ClusterImage) -> Vec<CredentialChange> {
        let missing = self.users.iter().filter(|(user, _)| !image.access.credentials.contains_key(*user));
        let changes = missing.flat_map(|(user, credentials)| {
            credentials.iter().map(|(mechanism, credential)| CredentialChange {
                user: user.clone(),
                mechanism: *mechanism,
                credential: Some(credential.clone()),
            })
        });
        changes.collect()
    }

    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a catalog serializes")
    }

    pub fn from_json(bytes: &[u8]) -> Result<Self, JsonError> {
        serde_json::from_slice(bytes).map_err(|source| JsonError { what: "a catalog", source })
    }
}

impl CatalogTopic {
    fn new(image: &ClusterImage, topic: &TopicState) -> Self {
        let partitions = topic.iter().map(|(tp, state)| match image.tier(tp) {
            Some(tier) => TierState { leader_epoch: state.leader_epoch, ..tier.clone() },
            None => TierState { newest: image.source_snapshot(tp).cloned(), ..TierState::empty_in(state.leader_epoch) },
        });
        Self {
            id: topic.id,
            name: topic.name.clone(),
            configs: topic.configs.clone(),
            replication_factor: topic.replication_factor() as u32,
            partitions: partitions.collect(),
            inherited: image.inherited_directories(topic.id).to_vec(),
            sources: image.borrowed_by(topic.id).writers,
            ancestors: image.backups.origins.get(&topic.id).map_or_else(Vec::new, |origin| origin.ancestors()),
            deleted_at: None,
        }
    }

    /// Returns the form in which the bucket has the topic's records.
    pub fn records(&self) -> BackedUpRecords {
        let name = self.name.clone();
        let configs = self.configs.clone();
        let tier = TopicState::new(self.id, name, Vec::new(), configs).config().tier;
        match (tier.is_enabled, tier.is_backed_up) {
            (true, _) => BackedUpRecords::Tiered,
            (false, true) => BackedUpRecords::Snapshots,
            (false, false) => BackedUpRecords::None,
        }
    }

    pub fn describe(&self) -> BackedUpTopic {
        BackedUpTopic {
            name: self.name.to_string(),
            id: self.id,
            partitions: self.partitions.len() as u32,
            records: self.records(),
            bytes: self.partitions.iter().map(|tier| tier.bytes).sum(),
            uploaded_at: self.partitions.iter().filter_map(|tier| Some(tier.newest.as_ref()?.uploaded_at)).max(),
            deleted_at: self.deleted_at,
        }
    }
}

impl CatalogGroup {
    /// Returns the offsets by which `current` is ahead of this backup of the group. The group has skipped them, unless
    /// it began at the backup's offsets.
    pub fn passed_by(&self, current: &Self) -> Vec<(TopicPartition, std::ops::Range<Offset>)> {
        let current: BTreeMap<_, _> = current.offsets.iter().map(|(tp, offset, _)| (tp, *offset)).collect();
        let passed = self.offsets.iter().filter_map(|(tp, offset, _)| Some((*tp, *offset..*current.get(tp)?)));
        passed.filter(|(_, offsets)| !offsets.is_empty()).collect()
    }

    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a group serializes")
    }

    pub fn from_json(bytes: &[u8]) -> Result<Self, JsonError> {
        serde_json::from_slice(bytes).map_err(|source| JsonError { what: "the offsets of a group", source })
    }
}
