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
    /// Partitions that were added after the group had begun to read their topic.
    pub added_later: BTreeSet<u32>,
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

    pub fn listed(&self, id: &str) -> v1::ListedGroup {
        let state = if self.members.is_empty() { "Empty" } else { "Stable" };
        v1::ListedGroup {
            group_id: id.to_owned(),
            kind: v1::GroupKind::Consumer.into(),
            state: state.to_owned(),
            protocol_type: "consumer".to_owned(),
        }
    }

    pub fn described(&self, id: &str, coordinator: u32) -> v1::DescribeGroupResponse {
        let member = |(id, member): (&String, &FakeMember)| v1::DescribedMember {
            member_id: id.clone(),
            member_epoch: member.epoch,
            assignment: Some(assignment(&member.owned)),
            target: Some(assignment(&member.target)),
            ..Default::default()
        };
        v1::DescribeGroupResponse {
            group: Some(self.listed(id)),
            epoch: self.epoch,
            assignment_epoch: self.epoch,
            assignor: "uniform".to_owned(),
            members: self.members.iter().map(member).collect(),
            coordinator,
        }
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

    /// Returns the lag in partitions with a committed offset or an owner. Each log has the offsets 0 to 99.
    pub fn lag(&self, id: &str) -> v1::GroupLag {
        let holder = |key: &Key| self.members.iter().find(|(_, member)| member.owned.contains(key));
        let held = self.members.values().flat_map(|member| member.owned.iter());
        let all: BTreeSet<&Key> = self.committed.keys().chain(held).collect();
        let asked = all.into_iter().map(|(topic, partition)| v1::TopicPartitions {
            topic_id: topic.clone().into(),
            partitions: vec![*partition],
        });
        let asked: Vec<_> = asked.collect();
        let request = v1::FetchOffsetsRequest { partitions: asked.clone(), ..Default::default() };
        let committed = if asked.is_empty() { Vec::new() } else { self.fetch(&request).offsets };
        let one = |committed: v1::CommittedOffset| {
            let key = (committed.topic_id.to_vec(), committed.partition);
            let next_offset = committed.offset.max(0);
            v1::PartitionLag {
                next_offset,
                end_offset: 100,
                lag: u64::try_from(100 - next_offset).ok(),
                member_id: holder(&key).map(|(id, _)| id.clone()).unwrap_or_default(),
                is_stalled: committed.offset < 0,
                committed: Some(committed),
            }
        };
        v1::GroupLag { group_id: id.to_owned(), partitions: committed.into_iter().map(one).collect() }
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
            added_later: self.added_later.contains(&offset.partition),
        };
        let offsets = self.committed.iter().filter(|(key, _)| wanted(key)).map(|(_, offset)| one(offset));
        let without = asked.iter().filter(|key| !self.committed.contains_key(*key));
        let none = |(topic, partition): &Key| v1::CommittedOffset {
            topic_id: topic.clone().into(),
            partition: *partition,
            offset: -1,
            leader_epoch: -1,
            added_later: self.added_later.contains(partition),
            ..Default::default()
        };
        v1::FetchOffsetsResponse { offsets: offsets.chain(without.map(none)).collect() }
    }
}
