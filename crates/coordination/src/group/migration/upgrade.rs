//! Turns a classic group into a KIP-848 group when a KIP-848 member joins it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_types::reach::{self, Mark};
use highwater_types::{GroupId, MemberEpoch, MemberId, TopicPartition};

use super::super::classic::{self, ClassicGroup, consumer_protocol};
use super::super::shard::GroupShard;
use super::super::state::{ClassicMemberSettings, Group, Member};
use super::super::subscription::CompiledSubscription;
use super::super::timers::Timer;
use super::super::{Error, record};
use super::{CONSUMER, ConsumerSubscription, NamedPartitions, existing_partitions, parse_protocols};
use crate::{CoordinatorRecord, Now};

/// Time within which every broker hears of a new topic. Only a broker that is cut off from the controllers needs
/// longer, and another one takes over its groups.
const TOPIC_KNOWN_WITHIN: Duration = Duration::from_secs(30);

impl GroupShard {
    /// Returns the group with its classic members, so that a KIP-848 member can join it. Without classic members,
    /// returns the group as it is.
    ///
    /// Fails with `IncompatibleMembers` if the classic members are not consumers, or if their metadata can't be
    /// decoded. Fails with `RebalanceInProgress` as long as the coordinator does not know for certain which partitions
    /// each member owns.
    pub(in super::super) fn with_classic_members(&self, now: Now, id: &GroupId, group: &Group) -> Result<Group, Error> {
        let mut group = group.clone();
        let Some(classic) = self.classic.get(id).filter(|classic| classic.has_members()) else { return Ok(group) };
        let members = classic.consumers().ok_or_else(|| Error::IncompatibleMembers(id.clone()))?;
        let read = |(id, member): (&MemberId, &Arc<classic::ClassicMember>)| {
            Some((id.clone(), (Arc::clone(member), parse_protocols(&member.protocols)?)))
        };
        let members: Option<BTreeMap<_, _>> = members.iter().map(read).collect();
        let members = members.ok_or_else(|| Error::IncompatibleMembers(id.clone()))?;
        if !classic.is_stable() || self.may_have_new_topics(now, classic) {
            return Err(Error::RebalanceInProgress(id.clone()));
        }
        reach::mark(Mark::GroupUpgraded);
        let mut by_owner: BTreeMap<MemberId, BTreeSet<TopicPartition>> = BTreeMap::new();
        for (tp, owner) in self.partition_owners(&members) {
            by_owner.entry(owner).or_default().insert(tp);
        }
        for (id, (member, subscription)) in members {
            let owned = by_owner.remove(&id).unwrap_or_default();
            let member = upgraded_member(&member, subscription, MemberEpoch::new(group.epoch), &owned);
            group.members.insert(id.clone(), Arc::new(member));
            group.target.insert(id, Arc::new(owned));
        }
        Ok(group)
    }

    /// Returns whether the classic members may own partitions of a topic that this broker does not know yet. Then it is
    /// not known which partitions are free.
    ///
    /// An assignment names topics, and the leader is a client that may hear of a new topic earlier than this broker. A
    /// topic that is still unknown after [`TOPIC_KNOWN_WITHIN`] was deleted, and nobody owns its partitions any more.
    fn may_have_new_topics(&self, now: Now, classic: &ClassicGroup) -> bool {
        let has_metadata = self.topics.iter().next().is_some();
        if has_metadata && now.elapsed >= classic.assignment_known_since() + TOPIC_KNOWN_WITHIN {
            return false;
        }
        let members = classic.all_members().values();
        let assigned = members.filter_map(|member| consumer_protocol::parse_assignment(&member.assignment));
        assigned.flat_map(NamedPartitions::into_keys).any(|name| self.topics.id_of(&name).is_none())
    }

    /// Returns the owner of each partition. That is the member to which it was assigned. If it was assigned to nobody,
    /// it is the member that owned it when it last joined, and that may still be giving it up.
    fn partition_owners(
        &self,
        members: &BTreeMap<MemberId, (Arc<classic::ClassicMember>, ConsumerSubscription)>,
    ) -> BTreeMap<TopicPartition, MemberId> {
        let assigned = members.iter().flat_map(|(id, (member, _))| {
            let named = consumer_protocol::parse_assignment(&member.assignment).unwrap_or_default();
            existing_partitions(&named, &self.topics).into_iter().map(move |tp| (tp, id))
        });
        let had = members.iter().flat_map(|(id, (_, subscription))| {
            existing_partitions(&subscription.owned, &self.topics).into_iter().map(move |tp| (tp, id))
        });
        let mut owners = BTreeMap::new();
        assigned.chain(had).for_each(|(tp, id)| _ = owners.entry(tp).or_insert_with(|| id.clone()));
        owners
    }

    /// Ends the classic group after its members were taken over into `group`, and starts their sessions there. Promised
    /// member ids become void. Returns the tombstone of the classic group's record, if it has one.
    pub(in super::super) fn finish_upgrade(
        &mut self,
        now: Now,
        id: &GroupId,
        group: &Group,
    ) -> Option<CoordinatorRecord> {
        if let Some(classic) = self.classic.remove(id) {
            classic.promised_member_ids().for_each(|member| self.timers.clear_member(id, member));
            classic.all_members().keys().for_each(|member| self.timers.clear_member(id, member));
            [Timer::Join, Timer::Sync].into_iter().for_each(|timer| self.timers.set(id, timer, None));
            for (member, known) in group.members.iter().filter(|(_, member)| member.classic.is_some()) {
                let at = now.elapsed + known.session_timeout(&self.config);
                self.timers.set(id, Timer::Session(member.clone()), Some(at));
            }
        }
        self.resize_classic(id);
        let was_classic = self.groups.get(id).is_some_and(|entry| entry.classic.is_some());
        was_classic.then(|| record::classic(id, None))
    }
}

fn upgraded_member(
    member: &classic::ClassicMember,
    subscription: ConsumerSubscription,
    epoch: MemberEpoch,
    owned: &BTreeSet<TopicPartition>,
) -> Member {
    Member {
        instance: member.instance.clone(),
        rack: subscription.rack,
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        subscription: CompiledSubscription::to_topics(subscription.topics),
        assignor: String::new(),
        rebalance_timeout: member.rebalance_timeout,
        epoch,
        previous_epoch: epoch,
        assigned: owned.iter().map(|tp| (*tp, epoch)).collect(),
        revoking: BTreeMap::new(),
        classic: Some(Arc::new(ClassicMemberSettings {
            session_timeout: member.session_timeout,
            protocols: member.protocols.clone(),
        })),
        share_session_timeout: None,
    }
}

impl ClassicGroup {
    fn consumers(&self) -> Option<&BTreeMap<MemberId, Arc<classic::ClassicMember>>> {
        (self.protocol_type() == CONSUMER).then(|| self.all_members())
    }
}
