//! The names of the topics that a group has read, or that a share group has subscribed to. A topic that is created
//! under such a name is read from its beginning, whether the group has members at that time or not (Q1).
//!
//! **Example**: a queue with `share.auto.offset.reset=latest` reads `jobs`, and its workers stop. The topic is deleted,
//! is created again, and gets the offsets 0 to 9. The next worker begins at offset 0, and not at 10.

use std::collections::BTreeSet;

use highwater_types::{FeatureLevel, TopicName};

use crate::Topics;
use crate::group::state::Group;

/// The most names that a group remembers. They are stored in one record, and take up to 250 kB.
pub(super) const TOPIC_NAMES_MAX: usize = 1000;

impl Group {
    /// Begins to read the topics that were created under a remembered name. All their partitions count as added later.
    pub(in crate::group) fn adopt_created_topics(&mut self, topics: &Topics) {
        self.first_partitions.retain(|id, _| topics.get(*id).is_some());
        for id in self.topic_names.iter().filter_map(|name| topics.id_of(name.as_str())) {
            self.first_partitions.entry(id).or_insert(0);
        }
    }

    /// Remembers the names of the topics that the group reads, and those to which the members of a share group are
    /// subscribed. Call it after the group has begun to read those that exist. Beyond [`TOPIC_NAMES_MAX`], all earlier
    /// names are forgotten.
    pub(in crate::group) fn remember_topic_names(&mut self, topics: &Topics) {
        if !self.is_share && topics.feature_level() < FeatureLevel::V0_8 {
            return;
        }
        let subscribed = self.members.values().filter(|_| self.is_share).flat_map(|member| &member.subscription.topics);
        let read = self.first_partitions.keys().filter_map(|id| Some(topics.get(*id)?.name.clone()));
        let current: BTreeSet<TopicName> =
            subscribed.filter_map(|name| TopicName::new(name).ok()).chain(read).collect();
        self.topic_names.extend(current.iter().cloned());
        if self.topic_names.len() > TOPIC_NAMES_MAX {
            self.topic_names = current.into_iter().take(TOPIC_NAMES_MAX).collect();
        }
    }
}
