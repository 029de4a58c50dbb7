//! The state of a group that follows from its records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_types::{
    CopyOnWrite, GroupId, InstanceId, MemberEpoch, MemberId, TimestampMs, TopicId, TopicName, TopicPartition,
};

use super::classic;
use super::empty_starts::EmptyStart;
use super::members::Members;
use super::offset_store::OffsetStore;
use super::share::StoredSharePartition;
use super::subscription::CompiledSubscription;
use super::{Error, GroupConfig, MirrorMark, Protocol};
use crate::assignor::{Assignment, Assignor, Racks, Subscriptions, assign_shared};
use crate::{TopicInfo, Topics};

/// A member of a KIP-848 group or of a share group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Member {
    pub instance: Option<InstanceId>,
    pub rack: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub subscription: CompiledSubscription,
    /// Empty: the default assignor.
    pub assignor: String,
    pub rebalance_timeout: Duration,
    /// The epoch that the member has reached. `LEAVE_STATIC`: a static member has left temporarily.
    pub epoch: MemberEpoch,
    /// The epoch before `epoch`. The member still states it if it missed the last response.
    pub previous_epoch: MemberEpoch,
    /// The partitions that the member owns, with the epoch since which it has owned each.
    pub assigned: BTreeMap<TopicPartition, MemberEpoch>,
    /// The partitions that the member must give up and has not yet confirmed to have given up. As in `assigned`, each
    /// has the epoch since which the member has owned it.
    pub revoking: BTreeMap<TopicPartition, MemberEpoch>,
    /// Only set for members that use the classic protocol. Their generation is `epoch`.
    pub classic: Option<Arc<ClassicMemberSettings>>,
    /// Only set for members of share groups, whose configs can have a session timeout.
    pub share_session_timeout: Option<Duration>,
}

/// Settings of a classic member in a KIP-848 group, for the time when the group becomes a classic one again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ClassicMemberSettings {
    pub session_timeout: Duration,
    /// The protocols that the member supports, in order of preference. There is at least one.
    pub protocols: Vec<Protocol>,
}

impl Member {
    /// Returns whether the member owns the partition, even if it has to give it up.
    pub(super) fn has(&self, tp: &TopicPartition) -> bool {
        self.assigned.contains_key(tp) || self.revoking.contains_key(tp)
    }

    pub(super) fn session_timeout(&self, config: &GroupConfig) -> Duration {
        let classic = self.classic.as_ref().map(|classic| classic.session_timeout);
        classic.or(self.share_session_timeout).unwrap_or(config.session_timeout)
    }

    pub(super) fn assignment(&self) -> BTreeSet<TopicPartition> {
        self.assigned.keys().copied().collect()
    }
}

type Targets = BTreeMap<MemberId, Arc<BTreeSet<TopicPartition>>>;

/// The members of a KIP-848 group or of a share group, and their partitions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Group {
    pub is_share: bool,
    /// Grows with every change of members, subscriptions or topics. `target` belongs to this epoch. In a classic group
    /// it is the generation.
    pub epoch: i32,
    pub members: Members,
    /// The partitions that each member will own when the rebalance is complete.
    pub target: CopyOnWrite<Targets>,
    /// The time at which the last member left. `None`: the group has members, or never had any.
    pub empty_since: Option<TimestampMs>,
    /// The number of partitions that each topic had when the group began to read it. Partitions with higher numbers
    /// were added later (KIP-1327). Example: a group begins to read a topic with 4 partitions, which then gets 2 more.
    /// Partitions 4 and 5 count as added later. If they have no committed offset, nobody in the group has read them
    /// yet.
    pub first_partitions: BTreeMap<TopicId, u32>,
    /// The names of the topics that the group has read, and those to which a share group has subscribed. They outlast
    /// their topics and the group's members.
    pub topic_names: BTreeSet<TopicName>,
}

/// A group with its committed offsets, as replayed from its records.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ReplayedGroup {
    pub group: Group,
    /// Only set for a classic group. Its epoch and `empty_since` are in `group`, which has no members then.
    pub classic: Option<classic::StoredClassicGroup>,
    pub offsets: OffsetStore,
    /// The state of a share group in each partition that it has begun to read.
    pub shares: BTreeMap<TopicPartition, StoredSharePartition>,
    /// The partitions in which a mirror has given the group its offsets.
    pub mirror_marks: BTreeMap<TopicPartition, MirrorMark>,
    /// The offsets at which the group began in empty partitions. A committed offset takes precedence.
    pub empty_starts: BTreeMap<TopicPartition, EmptyStart>,
}

impl ReplayedGroup {
    /// Returns whether the group has members of either protocol, according to its records.
    pub(super) fn has_members(&self) -> bool {
        !self.group.members.is_empty() || self.classic.as_ref().is_some_and(|classic| !classic.members.is_empty())
    }

    /// Returns whether nothing is left of the group, so that it can be removed.
    pub(super) fn is_blank(&self) -> bool {
        *self == Self::default()
    }
}

impl Group {
    pub(super) fn target_of(&self, member: &MemberId) -> BTreeSet<TopicPartition> {
        self.target.get(member).map(|target| BTreeSet::clone(target)).unwrap_or_default()
    }

    pub(super) fn state(&self) -> &'static str {
        let settled = |(id, member): (&MemberId, &Arc<Member>)| {
            member.revoking.is_empty() && member.assignment() == self.target_of(id)
        };
        if self.members.is_empty() {
            "Empty"
        } else if self.is_share || (!self.awaits_assignment() && self.members.iter().all(settled)) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    /// Returns the member with this id. If an instance id is stated, it must be the member's own.
    pub(super) fn find_member(
        &self,
        id: &GroupId,
        member: &MemberId,
        instance: Option<&InstanceId>,
    ) -> Result<&Arc<Member>, Error> {
        let known = self.members.get(member);
        let Some(instance) =
            instance.filter(|instance| known.is_none_or(|known| known.instance.as_ref() != Some(*instance)))
        else {
            return known.ok_or_else(|| Error::UnknownMember { group: id.clone(), member: member.clone() });
        };
        // The instance id belongs to another member now, or never belonged to this one.
        let is_others = self.members.values().any(|other| other.instance.as_ref() == Some(instance));
        if known.is_some() || is_others {
            Err(Error::FencedInstance { group: id.clone(), instance: instance.clone() })
        } else {
            Err(Error::UnknownMember { group: id.clone(), member: member.clone() })
        }
    }

    /// Returns the assignor that most members ask for. If several are equally popular, the first by name wins.
    pub(super) fn assignor(&self) -> Assignor {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        self.members
            .values()
            .filter(|member| !member.assignor.is_empty())
            .for_each(|member| *votes.entry(&member.assignor).or_default() += 1);
        let most = votes.into_iter().rev().max_by_key(|(_, count)| *count);
        most.and_then(|(name, _)| Assignor::from_name(name)).unwrap_or_default()
    }

    pub(super) fn subscriptions(&self, topics: &Topics) -> Subscriptions {
        let stated = self.members.iter().map(|(id, member)| (id, &member.subscription));
        Subscriptions::new(stated.collect(), |subscription| subscription.partition_counts(topics))
    }

    /// Computes a target assignment for the current members.
    fn compute_target(&self, subscribed: &Subscriptions, topics: &Topics) -> CopyOnWrite<Targets> {
        let current: Assignment =
            self.target.iter().map(|(id, target)| (id.clone(), BTreeSet::clone(target))).collect();
        let target = if self.is_share {
            assign_shared(subscribed, &current)
        } else {
            let racks = self.members.iter().filter_map(|(id, member)| Some((id.clone(), member.rack.clone()?)));
            self.assignor().assign(subscribed, &current, &Racks::new(racks, topics))
        };
        target.into_iter().map(|(id, target)| (id, Arc::new(target))).collect::<Targets>().into()
    }

    /// Begins a new epoch with a new target assignment, after a change of members or subscriptions.
    pub(super) fn assign_after_member_change(&mut self, subscribed: &Subscriptions, topics: &Topics) {
        self.assign_in_next_epoch(subscribed, topics, |id| topics.get(id).map_or(0, TopicInfo::partitions));
    }

    /// Begins a new epoch with a new target assignment, after a change of topics. `before` are the topics before the
    /// change. A coordinator that has just loaded the group does not know them, and goes by the partitions in the last
    /// target.
    ///
    /// A topic that a subscription matches only now did not exist when the group subscribed, so all its partitions
    /// count as added later.
    pub(super) fn assign_after_topic_change(
        &mut self,
        subscribed: &Subscriptions,
        before: Option<&Topics>,
        topics: &Topics,
    ) {
        let targeted = self.targeted_counts();
        self.assign_in_next_epoch(subscribed, topics, |id| match before {
            Some(before) => before.get(id).map_or(0, TopicInfo::partitions),
            None if targeted.is_empty() => topics.get(id).map_or(0, TopicInfo::partitions),
            None => targeted.get(&id).copied().unwrap_or_default(),
        });
    }

    /// Begins a new epoch with a new target assignment. For a topic that the group has not read before, `partitions`
    /// returns the number of partitions that it had when the group began to read it.
    fn assign_in_next_epoch(
        &mut self,
        subscribed: &Subscriptions,
        topics: &Topics,
        partitions: impl Fn(TopicId) -> u32,
    ) {
        self.epoch += 1;
        self.target = self.compute_target(subscribed, topics);
        for tp in self.target.values().flat_map(|target| target.iter()) {
            self.first_partitions.entry(tp.topic).or_insert_with(|| partitions(tp.topic));
        }
        self.first_partitions.retain(|id, _| topics.get(*id).is_some());
        self.remember_topic_names(topics);
    }

    /// Returns whether the partition was added after the group had begun to read its topic.
    pub(super) fn was_added_later(&self, tp: &TopicPartition) -> bool {
        self.first_partitions.get(&tp.topic).is_some_and(|first| tp.partition.get() >= *first)
    }

    /// Returns whether members or replicas have changed their racks in such a way that another target is better than
    /// the current one. `before` are the topics that the current target was made for, if they are known.
    pub(super) fn has_better_target(&self, before: Option<&Topics>, topics: &Topics) -> bool {
        let racks = |of: &Topics, id: TopicId| of.get(id).map(|topic| topic.racks.clone());
        let targeted: BTreeSet<TopicId> =
            self.target.values().flat_map(|target| target.iter().map(|tp| tp.topic)).collect();
        let is_other = |id: &TopicId| before.is_none_or(|before| racks(before, *id) != racks(topics, *id));
        let has_racks = !self.is_share && self.members.values().any(|member| member.rack.is_some());
        has_racks
            && targeted.iter().any(is_other)
            && self.compute_target(&self.subscriptions_within(topics, 0).0, topics) != self.target
    }

    pub(super) fn targeted_partitions(&self) -> BTreeSet<TopicPartition> {
        self.target.values().flat_map(|target| target.iter().copied()).collect()
    }
}
