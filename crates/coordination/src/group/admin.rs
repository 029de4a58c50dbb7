//! Lists, counts, describes and deletes groups and committed offsets.

use std::sync::Arc;

use highwater_types::{GroupId, MemberId, TopicPartition};

use super::classic::ClassicGroup;
use super::shard::GroupShard;
use super::state::{Group, Member, ReplayedGroup};
use super::{
    DescribedGroup, DescribedMember, Error, GroupCounts, GroupKind, ListedGroup, OpaqueParts, Subscription, record,
};
use crate::CoordinatorRecord;
use crate::assignor::SHARE_ASSIGNOR;

impl GroupShard {
    /// Returns all groups in the order of their ids.
    pub(super) fn list(&self) -> Vec<ListedGroup> {
        let kept = self.groups.iter().filter(|(id, _)| !self.classic.contains_key(*id));
        let kept = kept.map(|(id, entry)| entry.listed(id));
        let mut all: Vec<_> = kept.chain(self.classic.iter().map(|(id, group)| group.listed(id))).collect();
        all.sort_by(|one, other| one.group.cmp(&other.group));
        all
    }

    pub(super) fn count(&self) -> GroupCounts {
        let mut counts = GroupCounts::default();
        let kept = self.groups.iter().filter(|(id, _)| !self.classic.contains_key(*id));
        kept.for_each(|(_, it)| counts.add(it.group.state(), it.group.members.len(), it.group.epoch));
        self.classic.values().for_each(|group| group.count(&mut counts));
        counts
    }

    pub(super) fn describe(&self, id: &GroupId) -> Result<DescribedGroup, Error> {
        if let Some(classic) = self.classic.get(id) {
            return Ok(classic.described(id, &self.topics));
        }
        let entry = self.groups.find(id)?;
        if let Some(stored) = &entry.classic {
            return Ok(ClassicGroup::new(entry.group.epoch, Some(stored)).described(id, &self.topics));
        }
        let group = &entry.group;
        let member = |(id, member): (&MemberId, &Arc<Member>)| DescribedMember {
            member: id.clone(),
            instance: member.instance.clone(),
            rack: member.rack.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            epoch: member.epoch,
            subscription: Subscription::clone(&member.subscription),
            assignment: member.assignment(),
            target: group.target_of(id),
            opaque: member.classic.as_ref().map(|classic| OpaqueParts {
                metadata: classic.protocols.first().map(|protocol| protocol.metadata.clone()).unwrap_or_default(),
                assignment: member.encoded_assignment(&self.topics),
            }),
        };
        Ok(DescribedGroup {
            listed: entry.listed(id),
            epoch: group.epoch,
            assignor: if group.is_share { SHARE_ASSIGNOR } else { group.assignor().name() }.to_owned(),
            members: group.members.iter().map(member).collect(),
        })
    }

    /// Returns the tombstones of these partitions' offsets. Fails if a member is subscribed to one of their topics.
    pub(super) fn delete_offsets(
        &self,
        id: &GroupId,
        partitions: &[TopicPartition],
    ) -> Result<Vec<CoordinatorRecord>, Error> {
        let entry = self.groups.find(id)?;
        let subscribed = entry.group.subscriptions(&self.topics);
        if partitions.iter().any(|tp| subscribed.contains(tp)) {
            return Err(Error::SubscribedToTopic(id.clone()));
        }
        if let Some(classic) = self.classic.get(id).filter(|classic| classic.has_members()) {
            let subscribed = classic.subscribed_topics().ok_or_else(|| Error::NonEmpty(id.clone()))?;
            let is_read = |tp: &TopicPartition| {
                self.topics.get(tp.topic).is_some_and(|topic| subscribed.contains(topic.name.as_str()))
            };
            if partitions.iter().any(is_read) {
                return Err(Error::SubscribedToTopic(id.clone()));
            }
        }
        let there = partitions.iter().filter(|tp| entry.offsets.contains_key(*tp));
        let forgotten = record::changes(id, &entry.group, &entry.without_topics_of(partitions, &self.topics));
        let starts = entry.start_tombstones(id, partitions);
        Ok(there.map(|tp| record::offset(id, tp, None)).chain(starts).chain(forgotten).collect())
    }

    /// Returns the tombstones of the group and its offsets. Fails if the group has members, or offsets in an open
    /// transaction.
    pub(super) fn delete_group(&self, id: &GroupId) -> Result<Vec<CoordinatorRecord>, Error> {
        let is_live = self.classic.get(id).is_some_and(ClassicGroup::has_members);
        let entry = match self.groups.get(id) {
            None if is_live => return Err(Error::NonEmpty(id.clone())),
            _ => self.groups.find(id)?,
        };
        if is_live || entry.has_members() || entry.offsets.has_pending() {
            return Err(Error::NonEmpty(id.clone()));
        }
        Ok(tombstones(id, entry, entry.offsets.keys().copied().collect()))
    }
}

impl ReplayedGroup {
    fn listed(&self, id: &GroupId) -> ListedGroup {
        // A group that consists only of committed offsets has never had members. Tools list it as a classic group.
        let (kind, protocol_type) = match &self.classic {
            Some(classic) => (GroupKind::Classic, classic.protocol_type.clone()),
            None if self.group.is_share => (GroupKind::Share, "share".to_owned()),
            None if self.group.epoch == 0 => (GroupKind::Classic, String::new()),
            None => (GroupKind::Consumer, "consumer".to_owned()),
        };
        ListedGroup { group: id.clone(), kind, state: self.group.state(), protocol_type }
    }
}

/// Returns the tombstones that remove these offsets, and the group itself if nothing else is left of it.
pub(super) fn tombstones(id: &GroupId, entry: &ReplayedGroup, offsets: Vec<TopicPartition>) -> Vec<CoordinatorRecord> {
    let mut records: Vec<_> = offsets.iter().map(|tp| record::offset(id, tp, None)).collect();
    if offsets.len() == entry.offsets.len() && !entry.has_members() && !entry.offsets.has_pending() {
        records.extend(entry.start_tombstones(id, entry.empty_starts.keys()));
        records.extend(record::changes(id, &entry.group, &Group::default()));
        records.extend(entry.classic.iter().map(|_| record::classic(id, None)));
        records.extend(entry.share_tombstones(id, |_| true));
        records.extend(entry.mirror_tombstones(id, |_| true));
    } else {
        records.extend(entry.start_tombstones(id, &offsets));
    }
    records
}
