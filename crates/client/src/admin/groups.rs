//! Consumer groups: their members, their committed offsets, and how to change these.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_proto::{Wire, convert, convert_enum, topic_id_bytes, v1};
use highwater_types::{BrokerId, ErrorCode, GROUPS_TOPIC, Offset, PartitionId, TopicId, TopicName, TopicPartition};
use serde::{Serialize, Serializer};
use tokio::time::Instant;
use v1::coordinator_client::CoordinatorClient;

use crate::admin::{Admin, unknown_topic};
use crate::call::{call_all_coordinators, coordinator_client};
use crate::consumer::group::offsets::{self, CommitIdentity};
use crate::consumer::{CommittedOffset, OffsetToCommit};
use crate::coordinator::Coordinator;
use crate::deadline::from_now;
use crate::offsets::{OffsetLookup, look_up_offsets};
use crate::{AdminError, CommitError, IsolationLevel, OffsetAt};

/// The protocol of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum GroupProtocol {
    /// The protocol of KIP-848, in which the coordinator assigns the partitions.
    Consumer,
    /// The classic protocol, in which one of the members assigns the partitions.
    Classic,
    /// The protocol of KIP-932: the group is a queue, whose members share partitions and lock single records.
    Share,
}

impl GroupProtocol {
    /// Returns the name that tables and JSON have: `consumer`, `classic` or `share`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Consumer => "consumer",
            Self::Classic => "classic",
            Self::Share => "share",
        }
    }
}

impl Serialize for GroupProtocol {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// A group in a list. The JSON of `highwater group list` and `describe` begins with its fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupListing {
    /// The group's id.
    #[serde(rename = "group")]
    pub group_id: String,
    /// The group's protocol.
    pub protocol: GroupProtocol,
    /// The type that classic members state. It is `consumer` for consumers, and empty if the group never had members.
    pub protocol_type: String,
    /// The group's state: `Empty`, `Assigning`, `Reconciling`, `Stable`, `PreparingRebalance`, `CompletingRebalance` or
    /// `Dead`.
    pub state: String,
}

/// A group and its members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDescription {
    /// The group's id, protocol and state.
    pub group: GroupListing,
    /// The group epoch. With the classic protocol, the generation.
    pub epoch: i32,
    /// The group epoch for which the assignment was made.
    pub assignment_epoch: i32,
    /// The name of the assignor. With the classic protocol, the name of the chosen protocol.
    pub assignor: String,
    /// The id of the broker that coordinates the group.
    pub coordinator: u32,
    /// The members, by id.
    pub members: Vec<MemberDescription>,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberDescription {
    /// The member's id.
    pub member_id: String,
    /// The name of a static member.
    pub instance_id: Option<String>,
    /// The name that the client has given itself.
    pub client_id: String,
    /// The address of the client.
    pub client_host: String,
    /// The member's rack, if it has stated one.
    pub rack: Option<String>,
    /// The member's epoch: the state of the group that it has reached.
    pub epoch: i32,
    /// The topics that the member has subscribed to by name.
    pub topics: Vec<String>,
    /// The pattern that the member has subscribed to. Empty if there is none.
    pub topic_pattern: String,
    /// The partitions that the member has.
    pub assignment: Vec<(TopicName, PartitionId)>,
    /// The partitions that the member should have. Differs from `assignment` during a rebalance.
    pub target: Vec<(TopicName, PartitionId)>,
    /// True if the member uses the classic protocol.
    pub is_classic: bool,
}

impl Admin {
    /// Returns all groups, by id. Asks every broker. Fails if a coordinator is unavailable until the request timeout.
    pub async fn list_groups(&self) -> Result<Vec<GroupListing>, AdminError> {
        let send = |channel| async move { coordinator_client(channel).list_groups(v1::ListGroupsRequest {}).await };
        let responses = call_all_coordinators(&self.client, "list groups", GROUPS_TOPIC, send).await?;
        // A group that moved to another coordinator meanwhile may be listed twice.
        let all = responses
            .into_iter()
            .flat_map(|(_, response)| response.groups)
            .map(|group| (group.group_id.clone(), group));
        Ok(all.collect::<BTreeMap<_, _>>().into_values().map(GroupListing::from).collect())
    }

    /// Returns a group with its members. Fails with [`ErrorCode::GroupIdNotFound`] if there is no such group.
    pub async fn describe_group(&self, group: &str) -> Result<GroupDescription, AdminError> {
        let what = format!("describe group {group:?}");
        let request = v1::DescribeGroupRequest { group_id: group.to_owned() };
        let send = |mut client: CoordinatorClient<_>| {
            let request = request.clone();
            async move { client.describe_group(request).await }
        };
        let found = self.coordinator_of(group).call_read_only(&what, self.deadline(), send).await?;
        let names: BTreeMap<_, _> = self.client.image().topics().map(|topic| (topic.id, topic.name.clone())).collect();
        let mut members: Vec<_> = found.members.into_iter().map(|member| member_from_wire(member, &names)).collect();
        members.sort_by(|a, b| a.member_id.cmp(&b.member_id));
        let missing = || AdminError::new(&what, ErrorCode::Internal, "the coordinator's response has no group");
        Ok(GroupDescription {
            group: GroupListing::from(found.group.ok_or_else(missing)?),
            epoch: found.epoch,
            assignment_epoch: found.assignment_epoch,
            assignor: found.assignor,
            coordinator: found.coordinator,
            members,
        })
    }

    /// Deletes a group and its committed offsets. Fails while the group has members.
    pub async fn delete_group(&self, group: &str) -> Result<(), AdminError> {
        let what = format!("delete group {group:?}");
        let request = v1::DeleteGroupRequest { group_id: group.to_owned() };
        let send = |mut client: CoordinatorClient<_>| {
            let request = request.clone();
            async move { client.delete_group(request).await }
        };
        let coordinator = self.coordinator_of(group);
        coordinator.call(&what, self.deadline(), crate::admin::is_not_applied, send).await.map(drop)
    }

    /// Removes a member from a consumer group, so that its partitions are reassigned before its session expires. A
    /// member that still runs joins again. Needs Read on the group.
    ///
    /// Fails with [`ErrorCode::UnknownMemberId`] if the member has left, and with [`ErrorCode::InvalidRequest`] if it
    /// is neither static nor uses the classic protocol.
    pub async fn remove_group_member(&self, group: &str, member: &MemberDescription) -> Result<(), AdminError> {
        let what = format!("remove member {:?} from group {group:?}", member.member_id);
        let (instance_id, member_id) = match &member.instance_id {
            Some(instance) => (instance.clone(), String::new()),
            None if member.is_classic => (String::new(), member.member_id.clone()),
            None => {
                let why = "only static and classic members can be removed; stop its process, and its session expires";
                return Err(AdminError::new(&what, ErrorCode::InvalidRequest, why));
            }
        };
        let request = v1::RemoveGroupMemberRequest { group_id: group.to_owned(), instance_id, member_id };
        let send = |mut client: CoordinatorClient<_>| {
            let request = request.clone();
            async move { client.remove_group_member(request).await }
        };
        let coordinator = self.coordinator_of(group);
        coordinator.call(&what, self.deadline(), crate::admin::is_not_applied, send).await.map(drop)
    }

    /// Returns the broker that coordinates the group with this id. The group need not exist.
    pub async fn group_coordinator(&self, group: &str) -> Result<BrokerId, AdminError> {
        self.coordinator_of(group)
            .find_broker(&format!("find the coordinator of group {group:?}"), self.deadline())
            .await
    }

    /// Returns all committed offsets of a group.
    pub async fn group_offsets(&self, group: &str) -> Result<Vec<CommittedOffset>, AdminError> {
        let who = CommitIdentity { group: group.to_owned(), epoch: -1, ..CommitIdentity::default() };
        let found = offsets::fetch(&self.coordinator_of(group), who, &[], false, self.deadline()).await?;
        Ok(found
            .committed
            .into_iter()
            .filter_map(|(id, offset)| offsets::from_wire(&self.client, id, offset))
            .collect())
    }

    /// Returns the committed offset of a group in one partition. If an open transaction is about to change the offset,
    /// waits until the transaction ends.
    pub async fn stable_group_offset(
        &self,
        group: &str,
        topic: &str,
        partition: PartitionId,
    ) -> Result<Option<CommittedOffset>, AdminError> {
        let absent = || {
            let what = format!("fetch the offsets of group {group:?}");
            unknown_topic(&self.client, &what, topic)
        };
        let known = self.client.topic(topic).await.ok_or_else(absent)?;
        let asked = TopicPartition::new(known.id, partition);
        let who = CommitIdentity { group: group.to_owned(), epoch: -1, ..CommitIdentity::default() };
        let mut found = offsets::fetch(&self.coordinator_of(group), who, &[asked], true, self.deadline()).await?;
        Ok(found.committed.remove(&asked).map(|offset| offsets::in_topic(known.name.clone(), partition, offset)))
    }

    /// Sets committed offsets of a group. Fails while the group has members.
    pub async fn alter_group_offsets(&self, group: &str, offsets: &[OffsetToCommit]) -> Result<(), AdminError> {
        let what = format!("alter the offsets of group {group:?}");
        let failed = |error: CommitError| AdminError {
            what: what.clone(),
            code: error.code,
            message: error.message,
            outcome: error.outcome,
        };
        let who = CommitIdentity { group: group.to_owned(), epoch: -1, ..CommitIdentity::default() };
        offsets::commit(&self.client, &self.coordinator_of(group), who, offsets, self.deadline()).await.map_err(failed)
    }

    /// Resets the offsets of a group in a topic, and returns the new ones. Fails while the group has members.
    ///
    /// `at` selects the new offsets: the start, the end, or the first record with a timestamp or a later one. If there
    /// is no such record, the offset is the end. An empty `partitions` selects all partitions of the topic.
    pub async fn reset_group_offsets(
        &self,
        group: &str,
        topic: &str,
        partitions: &[PartitionId],
        at: OffsetAt,
    ) -> Result<Vec<(PartitionId, Offset)>, AdminError> {
        let what = format!("reset group {group:?}");
        let known = self.client.topic(topic).await.ok_or_else(|| unknown_topic(&self.client, &what, topic))?;
        if let Some(missing) = partitions.iter().find(|partition| known.partition(**partition).is_none()) {
            let why = format!("topic {topic:?} has no partition {missing}");
            return Err(AdminError::new(what, ErrorCode::UnknownPartition, why));
        }
        let mut selected: Vec<_> = known.partitions.iter().map(|partition| partition.id).collect();
        selected.retain(|partition| partitions.is_empty() || partitions.contains(partition));
        let mut found = BTreeMap::new();
        // The end comes first. In the other order, a record that is written between the look-ups would be skipped.
        for at in [OffsetAt::Latest, at] {
            let asked =
                selected.iter().map(|&partition| OffsetLookup { topic: Arc::clone(&known), partition, at }).collect();
            for (lookup, response) in look_up_offsets(&self.client, asked, IsolationLevel::ReadUncommitted).await {
                found.extend(response?.position().map(|position| (lookup.partition, position)));
            }
        }
        let one = |(partition, position)| {
            OffsetToCommit::new(TopicPartition::new(known.id, partition), &known.name, position)
        };
        let new: Vec<_> = found.into_iter().map(one).collect();
        self.alter_group_offsets(group, &new).await?;
        Ok(new.into_iter().map(|offset| (offset.partition, offset.position.offset)).collect())
    }

    /// Returns the position after the last record of `epoch` or an earlier one (KIP-320). `None`: the partition never
    /// had that epoch. Needs the partition's leader.
    pub async fn end_of_epoch(
        &self,
        topic: &str,
        partition: PartitionId,
        epoch: highwater_types::LeaderEpoch,
    ) -> Result<Option<crate::Position>, AdminError> {
        let known = self.client.topic(topic).await;
        let known = known.ok_or_else(|| unknown_topic(&self.client, "find the end of a leader epoch", topic))?;
        crate::epochs::end_of_epoch(&self.client, topic, TopicPartition::new(known.id, partition), epoch).await
    }

    /// Sets the leader epoch of each offset to that of the record before it. Consumers that begin there then notice if
    /// the log is truncated below the offset (KIP-320). Needs the leaders of these partitions.
    pub async fn find_leader_epochs(&self, offsets: &mut [OffsetToCommit]) -> Result<(), AdminError> {
        for offset in offsets {
            offset.position.leader_epoch =
                crate::epochs::epoch_before(&self.client, &offset.topic, offset.id(), offset.position.offset).await?;
        }
        Ok(())
    }

    /// Deletes the committed offsets of a group for these partitions. Fails while a member is subscribed to their
    /// topics.
    pub async fn delete_group_offsets(
        &self,
        group: &str,
        partitions: &[(TopicName, PartitionId)],
    ) -> Result<(), AdminError> {
        let what = format!("delete offsets of group {group:?}");
        let image = self.client.image();
        let one = |(name, partition): &(TopicName, PartitionId)| {
            let topic = image.topic(name.as_str()).ok_or_else(|| unknown_topic(&self.client, &what, name.as_str()))?;
            Ok(v1::TopicPartitions { topic_id: topic_id_bytes(topic.id), partitions: vec![partition.get()] })
        };
        let partitions = partitions.iter().map(one).collect::<Result<_, AdminError>>()?;
        let request = v1::DeleteOffsetsRequest { group_id: group.to_owned(), partitions };
        let send = |mut client: CoordinatorClient<_>| {
            let request = request.clone();
            async move { client.delete_offsets(request).await }
        };
        // Deleting an offset twice is harmless.
        let response = self.coordinator_of(group).call(&what, self.deadline(), |_| true, send).await?;
        offsets::first_rejection(group, &response.partitions).map_err(|error| AdminError {
            what,
            code: error.code,
            message: error.message,
            outcome: error.outcome,
        })
    }

    /// Returns the coordinator of a group.
    pub(super) fn coordinator_of(&self, group: &str) -> Coordinator {
        Coordinator::for_group(&self.client, group)
    }

    /// Returns the deadline of a request that begins now.
    pub(super) fn deadline(&self) -> Instant {
        from_now(self.client.request_timeout)
    }
}

convert! { GroupListing = v1::ListedGroup { group_id, protocol: kind, protocol_type, state } }

convert_enum! { GroupProtocol = v1::GroupKind { Consumer, Classic, Share } Unspecified => Consumer }

fn member_from_wire(member: v1::DescribedMember, names: &BTreeMap<TopicId, TopicName>) -> MemberDescription {
    let named =
        |assignment: Option<v1::GroupAssignment>| partitions_by_name(&assignment.unwrap_or_default().partitions, names);
    let subscription = member.subscription.unwrap_or_default();
    MemberDescription {
        member_id: member.member_id,
        instance_id: Wire::from_wire(member.instance_id),
        client_id: member.client_id,
        client_host: member.client_host,
        rack: Wire::from_wire(member.rack_id),
        epoch: member.member_epoch,
        topics: subscription.topics,
        topic_pattern: subscription.topic_pattern,
        assignment: named(member.assignment),
        target: named(member.target),
        is_classic: member.is_classic,
    }
}

/// Converts partitions by topic id to partitions by name. Leaves out those of deleted topics.
pub(super) fn partitions_by_name(
    partitions: &[v1::TopicPartitions],
    names: &BTreeMap<TopicId, TopicName>,
) -> Vec<(TopicName, PartitionId)> {
    let one = |topic: &v1::TopicPartitions| {
        let name = TopicId::from_slice(&topic.topic_id).and_then(|id| names.get(&id)).cloned();
        let numbers = topic.partitions.clone();
        name.into_iter()
            .flat_map(move |name| numbers.clone().into_iter().map(move |n| (name.clone(), PartitionId::new(n))))
    };
    let all: BTreeSet<_> = partitions.iter().flat_map(one).collect();
    all.into_iter().collect()
}

/// Converts partitions from their wire format. Leaves out those with an invalid topic id.
pub(super) fn partition_ids(partitions: &[v1::TopicPartitions]) -> BTreeSet<TopicPartition> {
    let one = |topic: &v1::TopicPartitions| {
        let id = TopicId::from_slice(&topic.topic_id);
        let numbers = topic.partitions.clone();
        id.into_iter()
            .flat_map(move |id| numbers.clone().into_iter().map(move |n| TopicPartition::new(id, PartitionId::new(n))))
    };
    partitions.iter().flat_map(one).collect()
}
