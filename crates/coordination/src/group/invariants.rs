//! Asserts the invariants of KIP-848 groups in debug builds.
//!
//! A change of a group takes several records, and the group is not consistent between them. So the change is checked as
//! a whole, where it is turned into records.

use std::collections::BTreeSet;
use std::sync::Arc;

use highwater_types::{GroupId, MemberId, invariant};

use super::state::{Group, Member};

impl Group {
    /// Checks this state of the group `id`, as far as it differs from the state `before` it.
    pub(super) fn check_change(&self, id: &GroupId, before: &Self) {
        // The members of a share group have the same partitions.
        if !invariant::are_checked() || self.is_share || *self == Self::default() {
            return;
        }
        let Self { epoch, members, target, empty_since, .. } = self;
        invariant!(before.epoch <= *epoch, "group {id} goes from epoch {} to {epoch}", before.epoch);
        invariant!(
            members.is_empty() || empty_since.is_none(),
            "group {id} has members, and is empty since {empty_since:?}"
        );
        for (member_id, member) in members.iter() {
            let old = before.members.get(member_id);
            if old.is_none_or(|old| !Arc::ptr_eq(old, member)) {
                self.check_member(id, member_id, member, old.map(Arc::as_ref));
            }
        }
        if before.epoch != *epoch {
            let mut targeted = BTreeSet::new();
            for (member_id, partitions) in target.iter() {
                invariant!(
                    members.contains_key(member_id) && partitions.iter().all(|tp| targeted.insert(*tp)),
                    "group {id} has the members {:?} and the target {target:?}",
                    members.keys()
                );
            }
        }
    }

    /// Checks a member that has joined or changed. Above all, it has got no partition that another member owns (P5).
    pub(super) fn check_member(&self, id: &GroupId, member_id: &MemberId, member: &Member, before: Option<&Member>) {
        if !invariant::are_checked() || self.is_share {
            return;
        }
        let Member { epoch, assigned, revoking, instance, .. } = member;
        invariant!(
            epoch.get() <= self.epoch && revoking.keys().all(|tp| !assigned.contains_key(tp)),
            "group {id} is in epoch {}, and its member {member_id} is {member:?}",
            self.epoch
        );
        let others = || self.members.iter().filter(|(other, _)| *other != member_id);
        for tp in assigned.keys().chain(revoking.keys()).filter(|tp| before.is_none_or(|before| !before.has(tp))) {
            let owner = others().find(|(_, other)| other.has(tp)).map(|(other, _)| other);
            invariant!(owner.is_none(), "member {member_id} of group {id} gets {tp}, which {owner:?} owns");
        }
        if instance.is_some() && before.is_none_or(|before| before.instance != *instance) {
            let twin = others().find(|(_, other)| other.instance == *instance).map(|(other, _)| other);
            invariant!(twin.is_none(), "member {member_id} of group {id} gets {instance:?}, which {twin:?} has");
        }
    }
}
