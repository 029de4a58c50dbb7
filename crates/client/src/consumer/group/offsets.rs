//! Committed offsets: requests to the coordinator, and their responses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_proto::{PartitionKey as _, ProtocolError, status_from_error, topic_id_bytes, v1};
use highwater_types::{
    ErrorCode, LeaderEpoch, Offset, Outcome, PartitionId, TimestampMs, TopicId, TopicName, TopicPartition,
};
use tokio::time::Instant;
use tonic::{Response, Status};

use crate::client::ClientInner;
use crate::consumer::{ConsumerRecord, Position};
use crate::coordinator::Coordinator;
use crate::{AdminError, CommitError};

/// An offset to commit. This is the offset of the next record to read, not of the last one that was processed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetToCommit {
    /// The topic's name. It does not decide where the offset is committed.
    pub topic: String,
    /// The id of the topic in which the offset was read. If that topic was deleted, the commit fails with
    /// [`ErrorCode::UnknownTopic`], even if another topic has its name now.
    pub topic_id: TopicId,
    /// The partition.
    pub partition: PartitionId,
    /// The next offset to read, with the leader epoch of the record before. The epoch shows later whether the log was
    /// truncated (KIP-320).
    pub position: Position,
    /// Any text, which is stored with the offset.
    pub metadata: String,
}

impl OffsetToCommit {
    pub(crate) fn new(id: TopicPartition, topic: &TopicName, position: Position) -> Self {
        Self {
            topic: topic.to_string(),
            topic_id: id.topic,
            partition: id.partition,
            position,
            metadata: String::new(),
        }
    }

    pub(crate) fn id(&self) -> TopicPartition {
        TopicPartition::new(self.topic_id, self.partition)
    }

    /// Marks this record, and all before it in its partition, as processed.
    pub fn after(record: &ConsumerRecord) -> Self {
        Self {
            topic: record.topic.to_string(),
            topic_id: record.topic_id,
            partition: record.partition,
            position: Position { offset: record.offset.next(), leader_epoch: record.leader_epoch },
            metadata: String::new(),
        }
    }
}

/// The committed offset of a group in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommittedOffset {
    /// The topic.
    pub topic: TopicName,
    /// The partition.
    pub partition: PartitionId,
    /// The next offset to read.
    pub position: Position,
    /// The text that was stored with the offset.
    pub metadata: String,
    /// When the offset was committed.
    pub committed_at: TimestampMs,
}

/// Identifies who commits offsets: a group member, or an administrator (without a member id).
#[derive(Debug, Clone, Default)]
pub(crate) struct CommitIdentity {
    pub group: String,
    pub member: String,
    pub epoch: i32,
    pub instance: String,
}

/// Converts offsets to their wire format.
pub(crate) fn to_wire(offsets: &[OffsetToCommit]) -> Vec<v1::OffsetToCommit> {
    let one = |offset: &OffsetToCommit| v1::OffsetToCommit {
        topic_id: topic_id_bytes(offset.topic_id),
        partition: offset.partition.get(),
        offset: offset.position.offset.get(),
        leader_epoch: offset.position.leader_epoch.get(),
        metadata: offset.metadata.clone(),
    };
    offsets.iter().map(one).collect()
}

/// Commits offsets, with retries until `deadline`. Committing the same offsets twice is harmless, so a lost response
/// does no harm.
pub(crate) async fn commit(
    client: &ClientInner,
    coordinator: &Coordinator,
    who: CommitIdentity,
    offsets: &[OffsetToCommit],
    deadline: Instant,
) -> Result<(), CommitError> {
    let request = v1::CommitOffsetsRequest {
        group_id: who.group.clone(),
        member_id: who.member,
        member_epoch: who.epoch,
        instance_id: who.instance,
        offsets: to_wire(offsets),
    };
    let what = format!("commit offsets of group {:?}", who.group);
    // A stale member epoch stays stale. The caller repeats the commit with the new one.
    let may_retry = |error: &AdminError| error.code != ErrorCode::StaleMemberEpoch;
    let send = |mut service: v1::coordinator_client::CoordinatorClient<_>| {
        let request = request.clone();
        async move {
            let response = service.commit_offsets(request).await?;
            fail_if_retriable(client, response, |response| &mut response.partitions)
        }
    };
    let response = coordinator.call(&what, deadline, may_retry, send).await;
    let response = response.map_err(|error| CommitError::from_admin(&who.group, error))?;
    first_rejection(&who.group, &response.partitions)
}

/// Fails the whole response if the rejection of any partition is temporary, so that the request is repeated. An example
/// is a topic that the coordinator does not know yet. Committing the other partitions again changes nothing.
///
/// A topic id that neither the coordinator nor this client knows belongs to a deleted topic. That rejection is final.
pub(crate) fn fail_if_retriable<T>(
    client: &ClientInner,
    mut response: Response<T>,
    partitions: impl Fn(&mut T) -> &mut [v1::CommittedPartition],
) -> Result<Response<T>, Status> {
    let partitions = partitions(response.get_mut());
    let is_partly_committed = partitions.iter().any(|partition| partition.error.is_none());
    for partition in partitions {
        let Some(error) = &mut partition.error else { continue };
        let id = TopicId::from_slice(&partition.topic_id);
        if error.error_code() == ErrorCode::UnknownTopicId && client.image().topics().all(|topic| Some(topic.id) != id)
        {
            *error =
                v1::Error::new(ErrorCode::UnknownTopic, "the topic in which this offset was read has been deleted");
        }
        error.outcome_unknown |= is_partly_committed;
        if error.error_code().is_retriable() {
            return Err(status_from_error(error.clone()));
        }
    }
    Ok(response)
}

/// Returns the first rejection among the partitions of a response.
pub(crate) fn first_rejection(group: &str, partitions: &[v1::CommittedPartition]) -> Result<(), CommitError> {
    let Some((partition, error)) = partitions.iter().find_map(|p| Some((p, p.error.as_ref()?))) else { return Ok(()) };
    let place = partition.topic_partition();
    let place = place.map_or_else(|_| "a partition".to_owned(), |id| format!("{}-{}", id.topic, id.partition));
    let outcome = if error.outcome_unknown { Outcome::Unknown } else { Outcome::NotApplied };
    let message = format!("{place}: {}", error.message);
    Err(CommitError { group: group.to_owned(), code: error.error_code(), message, outcome })
}

/// The committed offsets of a group.
#[derive(Debug, Default)]
pub(crate) struct GroupOffsets {
    /// Has no entry for partitions without a committed offset.
    pub committed: BTreeMap<TopicPartition, v1::CommittedOffset>,
    /// Partitions without a committed offset that were added to their topic after the group had begun to read it.
    pub unread: BTreeSet<TopicPartition>,
    /// Partitions whose offsets the coordinator did not return.
    pub rejected: BTreeMap<TopicPartition, AdminError>,
}

/// Fetches a group's committed offsets, of all partitions if `partitions` is empty. With `require_stable`, waits for
/// open transactions that are about to change them.
pub(crate) async fn fetch(
    coordinator: &Coordinator,
    who: CommitIdentity,
    partitions: &[TopicPartition],
    require_stable: bool,
    deadline: Instant,
) -> Result<GroupOffsets, AdminError> {
    loop {
        let mut found = fetch_each(coordinator, who.clone(), partitions, require_stable, deadline).await?;
        match found.rejected.pop_last() {
            None => return Ok(found),
            // For example, an open transaction is about to change the offset (KIP-447). Such a transaction ends soon.
            Some((_, error)) if error.is_retriable() && Instant::now() < deadline => {
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
            Some((_, error)) => return Err(error),
        }
    }
}

/// Fetches offsets like [`fetch`], but returns the rejections of single partitions instead of retrying them.
pub(super) async fn fetch_each(
    coordinator: &Coordinator,
    who: CommitIdentity,
    partitions: &[TopicPartition],
    require_stable: bool,
    deadline: Instant,
) -> Result<GroupOffsets, AdminError> {
    let mut topics: BTreeMap<_, Vec<u32>> = BTreeMap::new();
    for partition in partitions {
        topics.entry(partition.topic).or_default().push(partition.partition.get());
    }
    let one = |(topic, partitions)| v1::TopicPartitions { topic_id: topic_id_bytes(topic), partitions };
    let request = v1::FetchOffsetsRequest {
        group_id: who.group.clone(),
        partitions: topics.into_iter().map(one).collect(),
        require_stable,
        member_id: who.member,
        member_epoch: who.epoch,
    };
    let what = format!("fetch the offsets of group {:?}", who.group);
    let may_retry = |error: &AdminError| error.code != ErrorCode::StaleMemberEpoch;
    let send = |mut client: v1::coordinator_client::CoordinatorClient<_>| {
        let request = request.clone();
        async move { client.fetch_offsets(request).await }
    };
    let response = coordinator.call(&what, deadline, may_retry, send).await?;
    let mut found = GroupOffsets::default();
    for offset in response.offsets {
        let bad = |error: ProtocolError| AdminError::new(&what, ErrorCode::Internal, error.to_string());
        let id = offset.topic_partition().map_err(bad)?;
        match &offset.error {
            Some(error) => drop(found.rejected.insert(id, AdminError::from_wire(&what, error))),
            None if offset.offset >= 0 => drop(found.committed.insert(id, offset)),
            None if offset.added_later => drop(found.unread.insert(id)),
            None => {}
        }
    }
    Ok(found)
}

/// Converts a committed offset for the application. `None` if the topic is deleted.
pub(crate) fn from_wire(
    client: &Arc<ClientInner>,
    id: TopicPartition,
    offset: v1::CommittedOffset,
) -> Option<CommittedOffset> {
    let topic = client.image().topics().find(|topic| topic.id == id.topic)?.name.clone();
    Some(in_topic(topic, id.partition, offset))
}

/// Converts a committed offset in a topic that the application has named. That topic may be hidden or deleted by now.
pub(crate) fn in_topic(topic: TopicName, partition: PartitionId, offset: v1::CommittedOffset) -> CommittedOffset {
    CommittedOffset {
        topic,
        partition,
        position: position(&offset),
        metadata: offset.metadata,
        committed_at: TimestampMs::new(offset.committed_at_ms),
    }
}

pub(crate) fn position(offset: &v1::CommittedOffset) -> Position {
    Position { offset: Offset::new(offset.offset), leader_epoch: LeaderEpoch::new(offset.leader_epoch) }
}
