//! The members of a KIP-848 group or of a share group, with an index of the partitions that they own.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Deref;
use std::sync::Arc;

use highwater_types::{CopyOnWrite, MemberId, TopicPartition};

use super::state::Member;

/// A clone copies nothing, so a heartbeat that changes no member costs as much in a large group as in a small one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Members(
    /// `None`: there are no members. Most groups have none, and then need no allocation.
    Option<Indexed>,
);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Indexed {
    by_id: CopyOnWrite<BTreeMap<MemberId, Arc<Member>>>,
    /// The number of members that own each partition. It exceeds 1 in share groups, and between two records of a write.
    owners: CopyOnWrite<BTreeMap<TopicPartition, u32>>,
}

impl Deref for Members {
    type Target = BTreeMap<MemberId, Arc<Member>>;

    fn deref(&self) -> &Self::Target {
        static NONE: BTreeMap<MemberId, Arc<Member>> = BTreeMap::new();
        self.0.as_ref().map_or(&NONE, |members| &members.by_id)
    }
}

impl Members {
    pub fn insert(&mut self, id: MemberId, member: Arc<Member>) {
        let members = self.0.get_or_insert_default();
        let old = members.by_id.insert(id, Arc::clone(&member));
        members.reindex(old.as_deref(), Some(&member));
    }

    pub fn remove(&mut self, id: &MemberId) -> Option<Arc<Member>> {
        let members = self.0.as_mut()?;
        let old = members.by_id.remove(id)?;
        members.reindex(Some(&old), None);
        self.0.take_if(|members| members.by_id.is_empty());
        Some(old)
    }

    /// Returns whether another member than `id` owns the partition, even if it has to give it up.
    pub fn is_owned_by_other(&self, id: &MemberId, tp: &TopicPartition) -> bool {
        let owners = self.0.as_ref().and_then(|members| members.owners.get(tp));
        owners.is_some_and(|owners| *owners > u32::from(self.get(id).is_some_and(|member| member.has(tp))))
    }
}

impl Indexed {
    fn reindex(&mut self, old: Option<&Member>, new: Option<&Member>) {
        for tp in owned_only_by(new, old) {
            *self.owners.entry(tp).or_default() += 1;
        }
        for tp in owned_only_by(old, new) {
            match self.owners.entry(tp) {
                Entry::Occupied(mut owners) if *owners.get() > 1 => *owners.get_mut() -= 1,
                Entry::Occupied(last) => _ = last.remove(),
                Entry::Vacant(_) => debug_assert!(false, "{tp} has an owner that is not counted"),
            }
        }
    }
}

fn owned_only_by(one: Option<&Member>, other: Option<&Member>) -> impl Iterator<Item = TopicPartition> {
    let owned = one.into_iter().flat_map(|member| member.assigned.keys().chain(member.revoking.keys()));
    owned.filter(move |tp| other.is_none_or(|other| !other.has(tp))).copied()
}
