//! The differences between two images, so that nodes look only at what has changed.

use std::collections::BTreeSet;

use highwater_types::{BrokerId, TopicId};

use crate::image::ClusterImage;
use crate::record::Record;

/// The topics and brokers that have changed. Look them up in the newer image: those that are not in it were removed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Changes {
    /// Topics that were created, deleted or configured, or whose partitions have changed.
    pub topics: BTreeSet<TopicId>,
    pub brokers: BTreeSet<BrokerId>,
    pub controllers: bool,
    pub cluster_id: bool,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds the changes that `record` makes.
    pub fn add(&mut self, record: &Record) {
        match record {
            Record::ClusterCreated { .. } => self.cluster_id = true,
            Record::BrokerRegistered { broker } => _ = self.brokers.insert(broker.id),
            Record::BrokerChanged { broker, .. }
            | Record::BrokerDrained { broker, .. }
            | Record::BrokerUnregistered { broker, .. } => {
                self.brokers.insert(*broker);
            }
            Record::TopicCreated { topic } => _ = self.topics.insert(topic.id),
            Record::TopicDeleted { topic, .. }
            | Record::TopicConfigured { topic, .. }
            | Record::TopicMirrorChanged { topic, .. }
            | Record::PartitionsAdded { topic, .. } => _ = self.topics.insert(*topic),
            Record::PartitionChanged { partition, .. } => _ = self.topics.insert(partition.topic),
            // Counters, terms, cluster configs and the feature level are looked up when they are needed.
            Record::FeatureRaised { .. }
            | Record::ClusterConfigured { .. }
            | Record::ProducerIdsAllocated { .. }
            | Record::TermBegan { .. }
            | Record::MetadataRestored { .. } => {}
            Record::ControllerChanged { .. } | Record::ControllerRemoved { .. } => self.controllers = true,
            // A broker looks this up whenever it places a log.
            Record::DataDirCordoned { .. } => {}
            // Code that depends on these records compares the `Arc` of the two images.
            Record::AclsCreated { .. }
            | Record::AclsDeleted { .. }
            | Record::CredentialChanged(_)
            | Record::LoginSecretChosen { .. }
            | Record::QuotaChanged(_)
            | Record::GroupConfigured { .. }
            | Record::MirrorChanged { .. }
            | Record::TieringEnabled { .. }
            | Record::TieringDisabled { .. }
            | Record::TierChanged { .. }
            | Record::BackupChanged { .. }
            | Record::PurgeChanged { .. }
            | Record::MoveThrottleChanged(_) => {}
        }
    }

    /// Returns all changes that `records` make.
    pub fn from_records<'a>(records: impl IntoIterator<Item = &'a Record>) -> Self {
        let mut changes = Self::default();
        records.into_iter().for_each(|record| changes.add(record));
        changes
    }

    /// Adds all changes that `other` names.
    pub fn merge(&mut self, other: Self) {
        self.topics.extend(other.topics);
        self.brokers.extend(other.brokers);
        self.controllers |= other.controllers;
        self.cluster_id |= other.cluster_id;
    }

    /// Compares two images. This is for nodes that received a snapshot, or missed some records.
    pub fn between(old: &ClusterImage, new: &ClusterImage) -> Self {
        let mut changes = Self {
            controllers: old.controllers != new.controllers,
            cluster_id: old.cluster_id != new.cluster_id,
            ..Self::default()
        };
        changes.topics.extend(new.topics.changes_since(&old.topics).map(|(id, ..)| *id));
        for (id, broker) in &new.brokers {
            if old.brokers.get(id) != Some(broker) {
                changes.brokers.insert(*id);
            }
        }
        changes.brokers.extend(old.brokers.keys().filter(|id| !new.brokers.contains_key(id)));
        changes
    }
}
