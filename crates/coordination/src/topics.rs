//! The coordinators' view of the cluster's topics.

use std::sync::Arc;

use highwater_security::{AclIndex, ClientIdentity, Operation, ResourceType};
use highwater_types::{FeatureLevel, PersistentMap, TopicId, TopicName};

/// All topics that groups can subscribe to, at one metadata version. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Topics {
    by_id: PersistentMap<TopicId, Arc<TopicInfo>>,
    by_name: PersistentMap<TopicName, TopicId>,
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
        let mut this = Self { feature_level: FeatureLevel::INITIAL, ..Self::default() };
        topics.into_iter().for_each(|(id, topic)| this.set(id, Some(topic)));
        this
    }

    /// Adds or replaces a topic. `None` removes it.
    pub fn set(&mut self, id: TopicId, topic: Option<TopicInfo>) {
        // A later topic may have taken the name already.
        if let Some(old) = self.by_id.remove(&id)
            && self.by_name.get(&old.name) == Some(&id)
        {
            self.by_name.remove(&old.name);
        }
        if let Some(topic) = topic {
            self.by_name.insert(topic.name.clone(), id);
            self.by_id.insert(id, Arc::new(topic));
        }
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
        self.by_id.get(&id).map(Arc::as_ref)
    }

    /// Returns the id of the topic with this name.
    pub fn id_of(&self, name: &str) -> Option<TopicId> {
        self.by_name.get(name).copied()
    }

    /// Returns all topics in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (TopicId, &TopicInfo)> {
        self.by_id.iter().map(|(id, topic)| (*id, &**topic))
    }
}
