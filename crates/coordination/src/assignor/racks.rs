//! The racks of members and replicas.

use std::collections::BTreeMap;

use highwater_types::{MemberId, TopicPartition};

use crate::Topics;

/// The racks of a group's members, and of the replicas of all topics.
#[derive(Debug, Clone, Default)]
pub struct Racks {
    /// Racks of the members that have stated one.
    members: BTreeMap<MemberId, String>,
    topics: Topics,
}

impl Racks {
    pub fn new(members: impl IntoIterator<Item = (MemberId, String)>, topics: &Topics) -> Self {
        Self { members: members.into_iter().collect(), topics: topics.clone() }
    }

    pub(super) fn rack_of_member(&self, member: &MemberId) -> Option<&str> {
        self.members.get(member).map(String::as_str)
    }

    pub(super) fn racks_of_replicas(&self, tp: TopicPartition) -> impl Iterator<Item = &str> {
        let of = self.topics.get(tp.topic).and_then(|topic| topic.racks.get(tp.partition.get() as usize));
        of.into_iter().flatten().map(|rack| &**rack)
    }
}
