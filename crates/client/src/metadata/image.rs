//! The cluster's metadata as this client knows it. An image is immutable: each change creates a new image, which shares
//! the unchanged topics with the one before.
//!
//! Invariants:
//! - The leader epoch of a partition never decreases while the topic id stays the same.
//! - The metadata version never decreases while the cluster id stays the same, unless the metadata was restored from a
//!   backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_proto::v1;
use highwater_types::reach::{self, Mark};
use highwater_types::words::find_similar;
use highwater_types::{
    BrokerId, HostPort, LeaderEpoch, MetadataVersion, MoveReason, PartitionId, TopicConfig, TopicId, TopicName,
};

/// The metadata of a cluster at one moment: its brokers, topics and partitions.
#[derive(Debug, Clone, Default)]
pub struct ClusterMetadata {
    version: MetadataVersion,
    /// The number of restores of the cluster's metadata from a backup. Each restore lowers the version.
    restorations: u32,
    cluster_id: String,
    /// The controllers' terms in the last snapshot. They tell a cluster from an earlier one with the same id.
    term_ids: Arc<[u64]>,
    pub(crate) auto_creates_topics: bool,
    brokers: BTreeMap<BrokerId, BrokerMetadata>,
    topics: BTreeMap<TopicName, Arc<TopicMetadata>>,
}

/// A broker of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokerMetadata {
    /// The broker's id.
    pub id: BrokerId,
    /// The address at which clients reach the broker.
    pub address: HostPort,
    /// The broker's rack, if it has one.
    pub rack: Option<String>,
    /// True if the broker is fenced. A fenced broker leads no partition.
    pub fenced: bool,
}

/// A topic and its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicMetadata {
    /// The topic's id, which identifies its data. A topic that is deleted and created again has a new id.
    pub id: TopicId,
    /// The topic's name.
    pub name: TopicName,
    /// The partitions, in the order of their ids.
    pub partitions: Vec<PartitionMetadata>,
    /// The configs that were set on the topic, or as defaults of the cluster. A user without the
    /// permission `DescribeConfigs` on the topic sees only `cleanup.policy` and `max.message.bytes`.
    pub configs: BTreeMap<String, String>,
    /// The keys in `configs` whose values are defaults of the cluster.
    pub defaulted_configs: Vec<String>,
}

/// A partition and its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionMetadata {
    /// The partition's id: its number within the topic, from 0.
    pub id: PartitionId,
    /// The broker that leads the partition. `None` while no replica can lead.
    pub leader: Option<BrokerId>,
    /// The current leader epoch. It grows with each new leader.
    pub leader_epoch: LeaderEpoch,
    /// The brokers that hold a replica, the preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// The in-sync replicas (ISR).
    pub isr: Vec<BrokerId>,
    /// The eligible leader replicas (ELR): not in sync, but known to hold all committed records (KIP-966).
    pub elr: Vec<BrokerId>,
    /// The members of `replicas` that the current move adds. Empty unless replicas are being moved.
    pub adding: Vec<BrokerId>,
    /// The members of `replicas` that lose their replica at the end of the current move.
    pub removing: Vec<BrokerId>,
    /// The reason for the current move. [`MoveReason::Unknown`] if there is no move.
    pub move_reason: MoveReason,
}

impl PartitionMetadata {
    /// Returns whether replicas are being moved to other brokers. Then `replicas` has both the old and the new ones.
    pub fn is_moving(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Returns the replicas that the partition has after its current move, if any. The preferred leader is first.
    pub fn target_replicas(&self) -> Vec<BrokerId> {
        self.replicas.iter().copied().filter(|broker| !self.removing.contains(broker)).collect()
    }

    /// Returns whether fewer replicas are in sync than the partition should have. Replicas that a move adds do not
    /// raise the required number.
    pub fn is_under_replicated(&self) -> bool {
        self.isr.len() + self.adding.len() < self.replicas.len()
    }
}

impl ClusterMetadata {
    /// Returns the metadata version, which grows with each change of the cluster. A restore from a backup lowers it.
    pub fn version(&self) -> MetadataVersion {
        self.version
    }
    /// Returns the cluster's id. Empty until it is known.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }
    /// Returns all registered brokers, by id.
    pub fn brokers(&self) -> impl Iterator<Item = &BrokerMetadata> {
        self.brokers.values()
    }
    /// Returns the broker with this id.
    pub fn broker(&self, id: BrokerId) -> Option<&BrokerMetadata> {
        self.brokers.get(&id)
    }
    /// Returns all topics, by name.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<TopicMetadata>> {
        self.topics.values()
    }
    /// Returns the visible topic whose name is most similar to `name`, if any is similar.
    pub(crate) fn similar_topic(&self, name: &str, is_visible: impl Fn(&str) -> bool) -> Option<&str> {
        find_similar(name, self.topics.keys().map(TopicName::as_str).filter(|topic| is_visible(topic)))
    }

    /// Returns the topic with this name.
    pub fn topic(&self, name: &str) -> Option<&Arc<TopicMetadata>> {
        self.topics.get(name)
    }

    fn is_of_other_cluster(&self, update: &v1::MetadataUpdate) -> bool {
        let has_ids = !self.cluster_id.is_empty() && !update.cluster_id.is_empty();
        let has_terms = !self.term_ids.is_empty() && !update.term_ids.is_empty();
        (has_ids && self.cluster_id != update.cluster_id)
            || (has_terms && !update.term_ids.iter().any(|id| self.term_ids.contains(id)))
    }

    /// Returns the image after `update`. `None` if the update is older than this image. An update of another cluster
    /// replaces everything.
    pub(crate) fn with_update(&self, update: &v1::MetadataUpdate) -> Option<Self> {
        let version = MetadataVersion::new(update.version);
        let other_cluster = self.is_of_other_cluster(update);
        if (update.restorations, version) < (self.restorations, self.version) && !other_cluster {
            return None;
        }
        reach::mark_if(version < self.version && !other_cluster, Mark::RestoredMetadataAccepted);
        let mut next = if update.snapshot || other_cluster {
            Self {
                cluster_id: self.cluster_id.clone(),
                term_ids: update.term_ids[..].into(),
                auto_creates_topics: update.auto_create_topics,
                ..Self::default()
            }
        } else {
            self.clone()
        };
        next.version = version;
        next.restorations = update.restorations;
        if !update.cluster_id.is_empty() {
            next.cluster_id.clone_from(&update.cluster_id);
        }
        for id in &update.removed_brokers {
            next.brokers.remove(&BrokerId::new(*id));
        }
        for broker in update.brokers.iter().filter_map(broker_from_wire) {
            next.brokers.insert(broker.id, broker);
        }
        for removed in &update.removed_topics {
            let id = TopicId::from_slice(&removed.topic_id);
            if next.topics.get(removed.name.as_str()).is_some_and(|topic| id.is_none_or(|id| topic.id == id)) {
                next.topics.remove(removed.name.as_str());
            }
        }
        for info in &update.topics {
            let known = if other_cluster { None } else { self.topics.get(info.name.as_str()) };
            if let Some(topic) = topic_from_wire(info, known, update.snapshot) {
                next.topics.insert(topic.name.clone(), Arc::new(topic));
            }
        }
        Some(next)
    }

    /// Returns the image with the leader that an error names. `None` if the leader epoch in the hint is not newer than
    /// the known one, or if the leader is an unknown broker.
    pub(crate) fn with_leader_hint(
        &self,
        topic: TopicId,
        partition: PartitionId,
        hint: &v1::LeaderHint,
    ) -> Option<Self> {
        let leader = BrokerId::new(u32::try_from(hint.node_id).ok()?);
        let known = self.topics.values().find(|known| known.id == topic)?;
        let known_partition = known.partitions.get(partition.get() as usize)?;
        if hint.leader_epoch <= known_partition.leader_epoch.get() {
            return None;
        }
        // Only the leader's id is taken from the hint: its address may be meant for clients of another listener. An
        // unknown broker's address comes with the next metadata.
        self.brokers.get(&leader)?;
        let mut next = self.clone();
        let mut changed = TopicMetadata::clone(known);
        let partition_metadata = &mut changed.partitions[partition.get() as usize];
        partition_metadata.leader = Some(leader);
        partition_metadata.leader_epoch = LeaderEpoch::new(hint.leader_epoch);
        next.topics.insert(changed.name.clone(), Arc::new(changed));
        Some(next)
    }
}

impl TopicMetadata {
    /// Returns the partition with this id.
    pub fn partition(&self, id: PartitionId) -> Option<&PartitionMetadata> {
        self.partitions.get(id.get() as usize)
    }

    /// Returns the largest number of replicas that a partition has once all moves have ended.
    pub fn replication_factor(&self) -> usize {
        self.partitions.iter().map(|partition| partition.target_replicas().len()).max().unwrap_or(0)
    }

    /// Returns whether the topic is compacted (`cleanup.policy`): it keeps the newest record of each key. Each of its
    /// records needs a key.
    pub fn is_compacted(&self) -> bool {
        self.configs
            .get("cleanup.policy")
            .is_some_and(|policies| policies.split(',').any(|part| part.trim() == "compact"))
    }

    /// Returns the size of the largest batch that the topic accepts, in bytes (`max.message.bytes`).
    pub fn batch_bytes_max(&self) -> usize {
        let set = self.configs.get("max.message.bytes").and_then(|text| text.parse().ok());
        set.unwrap_or(TopicConfig::default().max_message_bytes).min(highwater_types::BATCH_BYTES_MAX) as usize
    }
}

pub(crate) fn broker_from_wire(info: &v1::BrokerInfo) -> Option<BrokerMetadata> {
    Some(BrokerMetadata {
        id: BrokerId::new(info.broker_id),
        address: HostPort::try_from(info.endpoint.clone()?).ok()?,
        rack: Some(info.rack.clone()).filter(|rack| !rack.is_empty()),
        fenced: info.fenced,
    })
}

/// Returns the topic that `info` describes. Unless `is_complete`, `info` may list only the partitions that changed: the
/// others are taken from `known`. A newer leader epoch in `known` is kept. `known` is ignored if it has another topic
/// id.
pub(crate) fn topic_from_wire(
    info: &v1::TopicInfo,
    known: Option<&Arc<TopicMetadata>>,
    is_complete: bool,
) -> Option<TopicMetadata> {
    let id = TopicId::from_slice(&info.topic_id)?;
    let name = TopicName::new(&info.name).ok()?;
    let known = known.filter(|known| known.id == id);
    let mut stated: BTreeMap<u32, PartitionMetadata> = BTreeMap::new();
    if let Some(known) = known.filter(|_| !is_complete) {
        stated.extend(known.partitions.iter().map(|p| (p.id.get(), p.clone())));
    }
    for partition in &info.partitions {
        let brokers = |ids: &[u32]| ids.iter().copied().map(BrokerId::new).collect();
        let mut new = PartitionMetadata {
            id: PartitionId::new(partition.partition),
            leader: partition.leader.map(BrokerId::new),
            leader_epoch: LeaderEpoch::new(partition.leader_epoch),
            replicas: brokers(&partition.replicas),
            isr: brokers(&partition.isr),
            elr: brokers(&partition.elr),
            adding: brokers(&partition.adding),
            removing: brokers(&partition.removing),
            move_reason: partition.move_reason().into(),
        };
        if let Some(old) = known.and_then(|known| known.partition(new.id))
            && old.leader_epoch > new.leader_epoch
        {
            new.leader = old.leader;
            new.leader_epoch = old.leader_epoch;
        }
        stated.insert(partition.partition, new);
    }
    // Partitions are numbered from 0 without a gap. Those after a gap are left out until the missing one is known.
    let partitions = stated.into_values().enumerate().take_while(|(index, p)| p.id.get() as usize == *index);
    let partitions = partitions.map(|(_, partition)| partition).collect();
    let configs = info.configs.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
    Some(TopicMetadata { id, name, partitions, configs, defaulted_configs: info.defaulted_configs.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(index: u32, leader: u32, epoch: i32) -> v1::PartitionInfo {
        v1::PartitionInfo { partition: index, leader: Some(leader), leader_epoch: epoch, ..Default::default() }
    }

    fn topic(id: u8, name: &str, partitions: Vec<v1::PartitionInfo>) -> v1::TopicInfo {
        v1::TopicInfo { topic_id: vec![id; 16].into(), name: name.into(), partitions, ..Default::default() }
    }

    fn snapshot(version: u64, topics: Vec<v1::TopicInfo>) -> v1::MetadataUpdate {
        v1::MetadataUpdate { version, snapshot: true, topics, cluster_id: "c".into(), ..Default::default() }
    }

    #[test]
    fn an_update_changes_only_the_partitions_that_it_lists_and_older_updates_are_ignored() {
        let image = ClusterMetadata::default();
        let image = image.with_update(&snapshot(5, vec![topic(1, "t", vec![partition(0, 1, 3), partition(1, 2, 3)])]));
        let image = image.unwrap();
        let delta = v1::MetadataUpdate {
            version: 6,
            topics: vec![topic(1, "t", vec![partition(1, 3, 4)])],
            ..Default::default()
        };
        let image = image.with_update(&delta).unwrap();
        let leaders: Vec<_> = image.topic("t").unwrap().partitions.iter().map(|p| p.leader.unwrap().get()).collect();
        assert_eq!(leaders, [1, 3]);
        assert!(image.with_update(&snapshot(5, vec![])).is_none());
    }

    #[test]
    fn a_topic_that_is_created_again_takes_over_nothing_from_the_deleted_one() {
        let image = ClusterMetadata::default();
        let image = image.with_update(&snapshot(1, vec![topic(1, "t", vec![partition(0, 1, 9), partition(1, 1, 9)])]));
        let again = v1::MetadataUpdate {
            version: 2,
            removed_topics: vec![v1::RemovedTopic { topic_id: vec![1; 16].into(), name: "t".into() }],
            topics: vec![topic(2, "t", vec![partition(0, 2, 0)])],
            ..Default::default()
        };
        let image = image.unwrap().with_update(&again).unwrap();
        let topic = image.topic("t").unwrap();
        assert_eq!((topic.partitions.len(), topic.partitions[0].leader_epoch.get()), (1, 0));
    }

    #[test]
    fn a_leader_hint_holds_until_metadata_catches_up_with_it() {
        let image = ClusterMetadata::default();
        let first = snapshot(1, vec![topic(1, "t", vec![partition(0, 1, 3)])]);
        let image = image.with_update(&first).unwrap();
        let hint = |node_id| v1::LeaderHint { node_id, host: "h".into(), port: 9, leader_epoch: 4 };
        let id = TopicId::from_bytes([1; 16]);
        assert!(
            image.with_leader_hint(id, PartitionId::new(0), &hint(7)).is_none(),
            "the leader is an unknown broker, and the address in the hint may be for other clients"
        );
        let mut known = first.clone();
        let address = v1::Endpoint { host: "b7".into(), port: 7 };
        known.brokers.push(v1::BrokerInfo { broker_id: 7, endpoint: Some(address), ..Default::default() });
        known.version += 1;
        let image = image.with_update(&known).unwrap();
        let hint = hint(7);
        let image = image.with_leader_hint(id, PartitionId::new(0), &hint).unwrap();
        assert_eq!(image.broker(BrokerId::new(7)).unwrap().address.to_string(), "b7:7");
        assert!(image.with_leader_hint(id, PartitionId::new(0), &hint).is_none());
        let late = image.with_update(&known).unwrap();
        assert_eq!(late.topic("t").unwrap().partitions[0].leader, Some(BrokerId::new(7)));
        let newer = late.with_update(&snapshot(3, vec![topic(1, "t", vec![partition(0, 2, 5)])])).unwrap();
        assert_eq!(newer.topic("t").unwrap().partitions[0].leader, Some(BrokerId::new(2)));
    }

    #[test]
    fn restored_metadata_is_newer_although_its_version_is_lower() {
        let update = |restorations, version| v1::MetadataUpdate { restorations, ..snapshot(version, vec![]) };
        let image = ClusterMetadata::default().with_update(&update(0, 50)).unwrap();
        let image = image.with_update(&update(1, 20)).unwrap();
        assert!(image.with_update(&update(0, 51)).is_none(), "a broker from before the restore");
    }

    #[test]
    fn a_new_cluster_with_the_same_id_is_no_broker_that_lags() {
        let update =
            |terms: &[u64], version| v1::MetadataUpdate { term_ids: terms.to_vec(), ..snapshot(version, vec![]) };
        let image = ClusterMetadata::default().with_update(&update(&[1, 2], 50)).unwrap();
        let accepted = [&[1][..], &[], &[3]].map(|terms| image.with_update(&update(terms, 9)).is_some());
        assert_eq!(accepted, [false, false, true]);
    }

    #[test]
    fn metadata_of_another_cluster_replaces_everything() {
        let image = ClusterMetadata::default().with_update(&snapshot(50, vec![topic(1, "t", vec![])])).unwrap();
        let other = v1::MetadataUpdate { cluster_id: "d".into(), ..snapshot(2, vec![]) };
        let image = image.with_update(&other).unwrap();
        assert!(image.topic("t").is_none());
        assert_eq!(image.cluster_id(), "d");
    }
}
