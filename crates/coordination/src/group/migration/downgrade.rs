//! Turns a KIP-848 group into a classic one when only classic members are left.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use highwater_types::reach::{self, Mark};
use highwater_types::{GroupId, MemberChangeKind, MemberEpoch, MemberId};

use super::super::classic::{self, ClassicGroup, StoredClassicGroup};
use super::super::shard::GroupShard;
use super::super::state::Group;
use super::super::{JoinRequest, record};
use super::CONSUMER;
use crate::{CoordinatorRecord, Now};

impl GroupShard {
    /// Returns the last KIP-848 member of the group if the sender of this join replaces it. That is so if both have the
    /// same instance id, and the KIP-848 member has left temporarily.
    pub(in super::super) fn last_member_replaced_by(&self, request: &JoinRequest) -> Option<MemberId> {
        let group = self.groups.copy_of(&request.group);
        let instance = request.instance.as_ref().filter(|_| request.member.is_none())?;
        let mut others = group.members.iter().filter(|(_, member)| member.classic.is_none());
        let (last, known) = others.next().filter(|_| others.next().is_none())?;
        let is_replaced = known.instance.as_ref() == Some(instance) && known.epoch == MemberEpoch::LEAVE_STATIC;
        (is_replaced && self.check_join(&group, request).is_ok()).then(|| last.clone())
    }

    /// Removes the last KIP-848 member. The group is a classic one afterwards, and may have no members.
    pub(in super::super) fn remove_last_member(
        &mut self,
        now: Now,
        id: &GroupId,
        last: &MemberId,
    ) -> Vec<CoordinatorRecord> {
        let before = self.groups.copy_of(id);
        let records = self.remove_members(now, id, &before, [(last, MemberChangeKind::Restarted)]);
        // The records of the removal have not been replayed yet, and they raise the epoch by one.
        self.classic.entry(id.clone()).or_insert_with(|| ClassicGroup::new(before.epoch + 1, None));
        records
    }

    /// Makes the group a classic one if only classic members are left. Returns the record of the classic group, which
    /// has to be written along with the change of `group`. Returns `None` if there are other members, or none at all.
    ///
    /// The group keeps its epoch as the generation. In it the members are told to join again, also by the next
    /// coordinator. Until a member does so, it owns the partitions that it had.
    pub(in super::super) fn downgrade_if_all_classic(
        &mut self,
        now: Now,
        id: &GroupId,
        group: &mut Group,
    ) -> Option<CoordinatorRecord> {
        if !group.is_all_classic() {
            return None;
        }
        reach::mark(Mark::GroupDowngraded);
        group.target.clear();
        let members = std::mem::take(&mut group.members);
        members.keys().for_each(|member| self.timers.clear_member(id, member));
        let members = members.iter().filter_map(|(member, known)| {
            let settings = known.classic.as_ref()?;
            let classic = classic::ClassicMember {
                instance: known.instance.clone(),
                client_id: known.client_id.clone(),
                client_host: known.client_host.clone(),
                session_timeout: settings.session_timeout,
                rebalance_timeout: known.rebalance_timeout,
                protocols: settings.protocols.clone(),
                // The leader of the next generation will assign.
                assignment: Bytes::new(),
            };
            Some((member.clone(), Arc::new(classic)))
        });
        let mut stored = StoredClassicGroup {
            protocol_type: CONSUMER.to_owned(),
            protocol: String::new(),
            leader: None,
            is_assigned: true,
            must_rejoin: true,
            members: members.collect::<BTreeMap<MemberId, _>>(),
        };
        stored.protocol = ClassicGroup::new(group.epoch, Some(&stored)).elect_protocol();
        self.classic.insert(id.clone(), ClassicGroup::new(group.epoch, Some(&stored)));
        let ((), out) = self.with_classic_group(now, id, |operation| operation.resume());
        debug_assert!(
            out.records.is_empty() && out.replies.is_empty(),
            "no request waits, so there is nothing to write or to send"
        );
        Some(record::classic(id, Some(&stored)))
    }
}
