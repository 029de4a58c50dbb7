//! The coordinators' view of the cluster's topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_security::{AclIndex, ClientIdentity, Operation, ResourceType};
use highwater_types::{FeatureLevel, TopicId, TopicName};

/// All topics that groups can subscribe to, at one metadata version. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Topics {
    by_id: Arc<BTreeMap<TopicId, TopicInfo>>,
    by_name: Arc<BTreeMap<TopicName, TopicId>>,
    /// `None`: there is no access control.
    acls: Option<Arc<AclIndex>>,
    feature_level: FeatureLevel,
}

/// Two indexes of ACLs count as different, even if they give the same results.
impl PartialEq for Topics {
    fn eq(&self, other: &Self) -> bool {
        self.by_id == other.by_id
            && self.feature_level == other.feature_level
            && self.acls.as_ref().map(Arc::as_ptr) == other.acls.as_ref().map(Arc::as_ptr)
    }
}

/// Name and partitions of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicInfo {
    pub name: TopicName,
    /// The racks of the replicas, for each partition. An entry is empty if no rack is known.
    pub racks: Vec<Vec<Arc<str>>>,
}

impl TopicInfo {
    /// The number of partitions.
    pub fn partitions(&self) -> u32 {
        self.racks.len() as u32
    }
}

impl Topics {
    pub fn new(topics: impl IntoIterator<Item = (TopicId, TopicInfo)>) -> Self {
        let by_id: BTreeMap<_, _> = topics.into_iter().collect();
        let by_name = by_id.iter().map(|(id, topic)| (topic.name.clone(), *id)).collect();
        Self { by_id: Arc::new(by_id), by_name: Arc::new(by_name), acls: None, feature_level: FeatureLevel::INITIAL }
    }

    /// Sets the ACLs that decide who may see which topic. `None`: everybody may see all topics.
    #[must_use]
    pub fn with_acls(self, acls: Option<Arc<AclIndex>>) -> Self {
        Self { acls, ..self }
    }

    /// Sets the cluster's feature level, which decides what coordinators may store about topics.
    #[must_use]
    pub fn with_feature_level(self, feature_level: FeatureLevel) -> Self {
        Self { feature_level, ..self }
    }

    pub(crate) fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// Returns whether `viewer` may know that the topic exists. `None` stands for a node of the cluster, which may.
    pub(crate) fn may_see(&self, viewer: Option<&ClientIdentity>, name: &TopicName) -> bool {
        let (Some(acls), Some(viewer)) = (&self.acls, viewer) else { return true };
        acls.allows(&viewer.principal, viewer.address, Operation::Describe, ResourceType::Topic, name.as_str())
    }

    pub fn get(&self, id: TopicId) -> Option<&TopicInfo> {
        self.by_id.get(&id)
    }

    /// Returns the id of the topic with this name.
    pub fn id_of(&self, name: &str) -> Option<TopicId> {
        self.by_name.get(name).copied()
    }

    /// Returns all topics in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (TopicId, &TopicInfo)> {
        self.by_id.iter().map(|(id, topic)| (*id, topic))
    }
}
