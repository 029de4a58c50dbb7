//! A fake group, with a simple coordinator: a partition is assigned to a member once no other member has it.

use std::collections::{BTreeMap, BTreeSet};

use highwater_proto::v1;
use highwater_types::ErrorCode;

use super::error;

/// A partition: topic id and number.
pub type Key = (Vec<u8>, u32);

/// Long, so that members don't lose their session on a slow test machine.
const SESSION_TIMEOUT_MS: u32 = 60_000;

#[derive(Default)]
pub struct FakeGroup {
    /// 0 stands for `SESSION_TIMEOUT_MS`.
    pub session_timeout_ms: u32,
    pub epoch: i32,
    pub members: BTreeMap<String, FakeMember>,
    pub committed: BTreeMap<Key, v1::OffsetToCommit>,
    /// The epochs in the requests of members that left: -1, or -2 for a static member.
    pub left: Vec<i32>,
    /// All heartbeats.
    pub heartbeats: Vec<v1::GroupHeartbeatRequest>,
}

#[derive(Default)]
pub struct FakeMember {
    pub epoch: i32,
    topics: Vec<String>,
    pattern: String,
    target: BTreeSet<Key>,
    assigned: BTreeSet<Key>,
    pub owned: BTreeSet<Key>,
}

fn keys(assignment: &v1::GroupAssignment) -> BTreeSet<Key> {
    let one = |topic: &v1::TopicPartitions| {
        let id = topic.topic_id.to_vec();
        topic.partitions.clone().into_iter().map(move |partition| (id.clone(), partition))
    };
    assignment.partitions.iter().flat_map(one).collect()
}

fn assignment(keys: &BTreeSet<Key>) -> v1::GroupAssignment {
    let one =
        |(topic, partition): &Key| v1::TopicPartitions { topic_id: topic.clone().into(), partitions: vec![*partition] };
    v1::GroupAssignment { partitions: keys.iter().map(one).collect() }
}

impl FakeGroup {
    /// Assigns the partitions to the subscribed members in turn.
    pub fn rebalance(&mut self, topics: &BTreeMap<String, v1::TopicInfo>) {
        self.epoch += 1;
        self.members.values_mut().for_each(|member| member.target.clear());
        let mut turn = 0;
        for topic in topics.values() {
            let wants = |member: &FakeMember| {
                let prefix = member.pattern.trim_end_matches(".*");
                member.topics.contains(&topic.name) || (!prefix.is_empty() && topic.name.starts_with(prefix))
            };
            let mut wanting: Vec<_> = self.members.values_mut().filter(|member| wants(member)).collect();
            for partition in &topic.partitions {
                if wanting.is_empty() {
                    continue;
                }
                let index = turn % wanting.len();
                wanting[index].target.insert((topic.topic_id.to_vec(), partition.partition));
                turn += 1;
            }
        }
    }

    pub fn heartbeat(
        &mut self,
        request: &v1::GroupHeartbeatRequest,
        topics: &BTreeMap<String, v1::TopicInfo>,
    ) -> Result<v1::GroupHeartbeatResponse, v1::Error> {
        self.heartbeats.push(request.clone());
        let id = &request.member_id;
        if request.member_epoch < 0 {
            self.members.remove(id).ok_or_else(|| error(ErrorCode::UnknownMemberId))?;
            self.left.push(request.member_epoch);
            self.rebalance(topics);
            return Ok(v1::GroupHeartbeatResponse { member_epoch: request.member_epoch, ..Default::default() });
        }
        if request.member_epoch == 0 {
            let subscription = request.subscription.clone().unwrap_or_default();
            let member =
                FakeMember { topics: subscription.topics, pattern: subscription.topic_pattern, ..Default::default() };
            self.members.insert(id.clone(), member);
            self.rebalance(topics);
        }
        let epoch = self.epoch;
        let member = self.members.get_mut(id).ok_or_else(|| error(ErrorCode::UnknownMemberId))?;
        if let Some(owned) = &request.owned {
            member.owned = keys(owned);
        }
        member.epoch = epoch;
        let others = self.members.iter().filter(|(other, _)| *other != id);
        let held: BTreeSet<Key> = others.flat_map(|(_, m)| m.owned.union(&m.assigned).cloned()).collect();
        let member = self.members.get_mut(id).ok_or_else(|| error(ErrorCode::UnknownMemberId))?;
        member.assigned = member.target.difference(&held).cloned().collect();
        Ok(v1::GroupHeartbeatResponse {
            member_id: id.clone(),
            member_epoch: epoch,
            heartbeat_interval_ms: 10,
            assignment: Some(assignment(&member.assigned)),
            session_timeout_ms: if self.session_timeout_ms == 0 { SESSION_TIMEOUT_MS } else { self.session_timeout_ms },
        })
    }

    pub fn commit(&mut self, request: &v1::CommitOffsetsRequest) -> Result<(), v1::Error> {
        match self.members.get(&request.member_id) {
            None if request.member_id.is_empty() && self.members.is_empty() => {}
            None => return Err(error(ErrorCode::UnknownMemberId)),
            Some(member) if request.member_epoch < member.epoch => return Err(error(ErrorCode::StaleMemberEpoch)),
            Some(_) => {}
        }
        for offset in &request.offsets {
            self.committed.insert((offset.topic_id.to_vec(), offset.partition), offset.clone());
        }
        Ok(())
    }

    pub fn fetch(&self, request: &v1::FetchOffsetsRequest) -> v1::FetchOffsetsResponse {
        let asked = keys(&v1::GroupAssignment { partitions: request.partitions.clone() });
        let wanted = |key: &Key| asked.is_empty() || asked.contains(key);
        let one = |offset: &v1::OffsetToCommit| v1::CommittedOffset {
            topic_id: offset.topic_id.clone(),
            partition: offset.partition,
            error: None,
            offset: offset.offset,
            leader_epoch: offset.leader_epoch,
            metadata: offset.metadata.clone(),
            committed_at_ms: 1000,
            added_later: false,
        };
        let offsets = self.committed.iter().filter(|(key, _)| wanted(key)).map(|(_, offset)| one(offset));
        let without = asked.iter().filter(|key| !self.committed.contains_key(*key));
        let none = |(topic, partition): &Key| v1::CommittedOffset {
            topic_id: topic.clone().into(),
            partition: *partition,
            offset: -1,
            leader_epoch: -1,
            ..Default::default()
        };
        v1::FetchOffsetsResponse { offsets: offsets.chain(without.map(none)).collect() }
    }
}
