//! The progress of groups, as far as the coordinator knows it. The driver adds the ends of the partitions' logs, which
//! it gets from their leaders.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use highwater_types::{
    GroupId, MemberId, MemberStatus, Offset, PUBLISHER_PREFIX, PartitionId, TopicId, TopicPartition,
};

use super::request::{GroupProgress, PartitionProgress};
use super::shard::GroupShard;
use super::state::{Group, Member, ReplayedGroup};
use super::timers::Timer;
use super::{CommittedOffset, Error, Response};
use crate::{Now, TopicInfo};

impl GroupShard {
    /// Returns the progress of one group, or of all consumer groups. A share group has no partitions here.
    pub(super) fn progress(&self, now: Now, only: Option<&GroupId>) -> Result<Vec<GroupProgress>, Error> {
        let is_known = |id: &GroupId| self.groups.contains_key(id) || self.classic.contains_key(id);
        if let Some(id) = only {
            return if is_known(id) {
                Ok(vec![self.progress_of(now, id)])
            } else {
                Err(Error::UnknownGroup(id.clone()))
            };
        }
        let without_records = self.classic.keys().filter(|id| !self.groups.contains_key(*id));
        let recorded = self.groups.iter().filter(|(_, entry)| !entry.group.is_share).map(|(id, _)| id);
        Ok(recorded.chain(without_records).map(|id| self.progress_of(now, id)).collect())
    }

    /// See [`Request::SampleProgress`](super::Request::SampleProgress). The groups of publishers have no lag.
    pub(super) fn sample_progress(&self, now: Now, idle_weight_max: usize) -> Response {
        let mut groups: Vec<_> = self.classic.keys().map(|id| self.progress_of(now, id)).collect();
        let mut idle = BinaryHeap::new();
        for (id, entry) in self.groups.iter() {
            if entry.group.is_share || self.classic.contains_key(id) || id.as_str().starts_with(PUBLISHER_PREFIX) {
                continue;
            }
            if entry.has_members() {
                groups.push(self.progress_of(now, id));
            } else {
                idle.push((entry.last_use(), id));
            }
        }
        let (mut room, mut left_out) = (idle_weight_max, 0);
        // A group that is too large is skipped, so that smaller groups still get samples.
        while room > 1
            && let Some((_, id)) = idle.pop()
        {
            let fits = |progress: &GroupProgress| progress.weight() <= room;
            match (self.groups[id].offsets.len() < room).then(|| self.progress_of(now, id)).filter(fits) {
                Some(progress) => {
                    room -= progress.weight();
                    groups.push(progress);
                }
                None => left_out += 1,
            }
        }
        Response::Sample(groups, left_out + idle.len())
    }

    /// Returns the progress of a group in each partition that has a committed offset, and in all partitions of the
    /// topics that it reads. A partition counts although nobody owns it: a returning member will read it, or the leader
    /// of a classic group has overlooked it.
    fn progress_of(&self, now: Now, id: &GroupId) -> GroupProgress {
        let mut partitions: BTreeMap<TopicPartition, PartitionProgress> = BTreeMap::new();
        let nothing = ReplayedGroup::default();
        let entry = self.groups.get(id).unwrap_or(&nothing);
        for (tp, committed) in entry.offsets.iter() {
            partitions.entry(*tp).or_default().committed = Some(CommittedOffset::clone(committed)).filter(is_offset);
        }
        let mut held_by = |member: &MemberId, tp| partitions.entry(tp).or_default().member = Some(member.clone());
        let classic = self.classic.get(id).filter(|classic| classic.has_members());
        if let Some(classic) = classic {
            classic
                .assignments(&self.topics)
                .for_each(|(member, of)| of.into_iter().for_each(|tp| held_by(member, tp)));
        }
        for (member, known) in entry.group.members.iter() {
            known.assigned.keys().chain(known.revoking.keys()).for_each(|tp| held_by(member, *tp));
        }
        let owned = partitions.iter().filter(|(_, progress)| progress.member.is_some()).map(|(tp, _)| tp);
        let targeted = entry.group.target.values().flat_map(|target| target.iter());
        let mut read: BTreeSet<TopicId> = owned.chain(targeted).map(|tp| tp.topic).collect();
        let subscribed: Option<BTreeSet<TopicId>> = match classic {
            Some(classic) => classic
                .subscribed_topics()
                .map(|names| names.iter().filter_map(|name| self.topics.id_of(name)).collect()),
            // The target assignment has all partitions of the subscribed topics.
            None => (!entry.group.members.is_empty()).then(|| read.clone()),
        };
        if classic.is_none() && entry.classic.is_none() && entry.group.members.is_empty() {
            // A group that has never had members may read only some partitions of a topic.
            let reads_all = |topic: TopicId, first: u32| {
                entry.group.epoch > 0 || first < self.topics.get(topic).map_or(0, TopicInfo::partitions)
            };
            let noted = entry.group.first_partitions.iter();
            read.extend(noted.filter(|&(topic, first)| reads_all(*topic, *first)).map(|(topic, _)| *topic));
        }
        for topic in read {
            for partition in 0..self.topics.get(topic).map_or(0, TopicInfo::partitions) {
                partitions.entry(TopicPartition::new(topic, PartitionId::new(partition))).or_default();
            }
        }
        for (tp, progress) in &mut partitions {
            progress.is_subscribed = subscribed.as_ref().map(|topics| topics.contains(&tp.topic));
        }
        if entry.group.is_share {
            partitions.clear();
        }
        let (state, members) = match self.classic.get(id) {
            Some(classic) => (classic.state(), classic.member_statuses(now, id, &self.timers)),
            None => (entry.group.state(), self.member_statuses(now, id, &entry.group)),
        };
        let partitions = partitions.into_iter().collect();
        GroupProgress { group: id.clone(), state, members, partitions, changes: self.history.of(id) }
    }

    fn member_statuses(&self, now: Now, id: &GroupId, group: &Group) -> BTreeMap<MemberId, MemberStatus> {
        let status = |member: &MemberId, known: &Member| {
            let session_timeout = known.session_timeout(&self.config);
            MemberStatus {
                member: member.to_string(),
                instance: known.instance.as_ref().map(ToString::to_string),
                client_id: known.client_id.clone(),
                host: known.client_host.clone(),
                session_timeout,
                rebalance_timeout: known.rebalance_timeout,
                silent_for: self.timers.elapsed(id, Timer::Session(member.clone()), session_timeout, now.elapsed),
                blocks_rebalance: self.timers.is_set(id, Timer::Rebalance(member.clone())),
            }
        };
        group.members.iter().map(|(member, known)| (member.clone(), status(member, known))).collect()
    }
}

impl GroupProgress {
    /// Returns the number of things of which a sample of the group keeps track: itself, and its partitions.
    pub fn weight(&self) -> usize {
        1 + self.partitions.len()
    }
}

/// Returns whether there is an offset. Some Kafka clients commit -1 or -2 to say that there is none.
fn is_offset(committed: &CommittedOffset) -> bool {
    committed.offset >= Offset::ZERO
}
