//! The newest changes of the members of groups, which explain rebalances. They are only in memory, so a new coordinator
//! knows none.
//!
//! **Invariant**: the history of a shard has at most [`GROUPS_MAX`] groups with [`CHANGES_MAX`] changes each.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use highwater_types::{GroupId, MemberChange, MemberChangeKind, MemberId};

use super::shard::GroupShard;
use super::state::Member;
use crate::Now;

const GROUPS_MAX: usize = 64;
const CHANGES_MAX: usize = 64;
/// Longer client ids and hosts are truncated. Clients choose them freely.
const NAME_BYTES_MAX: usize = 128;

/// The changes of the groups of one shard, the oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct MemberHistory(BTreeMap<GroupId, VecDeque<MemberChange>>);

/// The member that a change is about.
pub(super) struct ChangedMember<'a> {
    pub id: &'a MemberId,
    pub client_id: &'a str,
    pub host: &'a str,
    /// The number of the group's other members.
    pub others: usize,
    pub rebalance_timeout: Duration,
}

impl MemberHistory {
    pub(super) fn note(&mut self, now: Now, group: &GroupId, kind: MemberChangeKind, member: &ChangedMember<'_>) {
        if self.0.len() >= GROUPS_MAX && !self.0.contains_key(group) {
            let quietest = self.0.iter().min_by_key(|(_, changes)| changes.back().map(|change| change.at));
            if let Some(quietest) = quietest.map(|(id, _)| id.clone()) {
                self.0.remove(&quietest);
            }
        }
        let changes = self.0.entry(group.clone()).or_default();
        if changes.len() >= CHANGES_MAX {
            changes.pop_front();
        }
        let truncate = |name: &str| name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned();
        changes.push_back(MemberChange {
            at: now.wall,
            kind,
            member: member.id.to_string(),
            client_id: truncate(member.client_id),
            host: truncate(member.host),
            other_members: u32::try_from(member.others).unwrap_or(u32::MAX),
            rebalance_timeout: member.rebalance_timeout,
        });
    }

    pub(super) fn of(&self, group: &GroupId) -> Vec<MemberChange> {
        self.0.get(group).into_iter().flatten().cloned().collect()
    }
}

impl GroupShard {
    /// Notes a change of a member of a KIP-848 group. Call it before the change's records are replayed.
    pub(super) fn note_change(
        &mut self,
        now: Now,
        group: &GroupId,
        kind: MemberChangeKind,
        (id, member): (&MemberId, &Member),
    ) {
        let members = self.groups.get(group).map_or(0, |entry| entry.group.members.len());
        let others = if kind == MemberChangeKind::Joined { members } else { members.saturating_sub(1) };
        let member = ChangedMember {
            id,
            client_id: &member.client_id,
            host: &member.client_host,
            others,
            rebalance_timeout: member.rebalance_timeout,
        };
        self.history.note(now, group, kind, &member);
    }
}
