//! Converts the types of groups and transactions to and from protobuf.

use std::collections::BTreeSet;

use highwater_broker::coordinator::{GroupLag, PartitionLag};
use highwater_broker::requests::CommitResults;
use highwater_coordination::group::{self, DescribedMember, GroupKind, ListedGroup, OffsetCommit};
use highwater_coordination::transaction::TransactionDescription;
use highwater_proto::{topic_id_bytes, v1};
use highwater_storage::ProducerDescription;
use highwater_types::{LeaderEpoch, Offset, PartitionId, RequestError, TopicPartition};

use crate::admin::wire::topic_id;

/// Decodes an offset to commit. Accepts negative offsets, and keeps them as they are: some clients commit -2 and -1,
/// Kafka's symbols for the start and the end of a log, and expect to read them back.
pub(crate) fn offset_to_commit(wire: v1::OffsetToCommit) -> Result<OffsetCommit, RequestError> {
    let partition = partition(&wire.topic_id, wire.partition)?;
    let offset = Offset::new(wire.offset);
    let leader_epoch = LeaderEpoch::new(wire.leader_epoch);
    Ok(OffsetCommit { partition, offset, leader_epoch, metadata: wire.metadata })
}

pub(crate) fn commit_results(results: CommitResults) -> Vec<v1::CommittedPartition> {
    let encode = |(tp, result): (TopicPartition, Result<(), RequestError>)| v1::CommittedPartition {
        topic_id: topic_id_bytes(tp.topic),
        partition: tp.partition.get(),
        error: result.err().map(v1::Error::from),
    };
    results.into_iter().map(encode).collect()
}

pub(crate) fn assignment(partitions: &BTreeSet<TopicPartition>) -> v1::GroupAssignment {
    let partitions: Vec<_> = partitions.iter().copied().collect();
    v1::GroupAssignment { partitions: wire_partitions(&partitions) }
}

pub(crate) fn member(found: DescribedMember) -> v1::DescribedMember {
    let is_classic = found.opaque.is_some();
    let (metadata, given) = found.opaque.map(|opaque| (opaque.metadata, opaque.assignment)).unwrap_or_default();
    v1::DescribedMember {
        member_id: found.member.to_string(),
        instance_id: found.instance.map(|instance| instance.to_string()).unwrap_or_default(),
        client_id: found.client_id,
        client_host: found.client_host,
        rack_id: found.rack.unwrap_or_default(),
        member_epoch: found.epoch.get(),
        subscription: Some(v1::GroupSubscription {
            topics: found.subscription.topics.into_iter().collect(),
            topic_pattern: found.subscription.pattern,
        }),
        assignment: Some(assignment(&found.assignment)),
        target: Some(assignment(&found.target)),
        protocol_metadata: metadata,
        protocol_assignment: given,
        is_classic,
    }
}

/// Encodes a committed offset. `None`: the group has committed nothing for this partition.
pub(crate) fn committed_offset(tp: TopicPartition, found: Option<group::CommittedOffset>) -> v1::CommittedOffset {
    let topic_id = topic_id_bytes(tp.topic);
    let partition = tp.partition.get();
    let none = v1::CommittedOffset { topic_id, partition, offset: -1, leader_epoch: -1, ..Default::default() };
    match found {
        None => v1::CommittedOffset { committed_at_ms: -1, ..none },
        Some(it) => v1::CommittedOffset {
            offset: it.offset.get(),
            leader_epoch: it.leader_epoch.get(),
            metadata: it.metadata,
            committed_at_ms: it.at.get(),
            ..none
        },
    }
}

pub(crate) fn group_lag(lag: GroupLag) -> v1::GroupLag {
    let encode = |(tp, it): (TopicPartition, Box<PartitionLag>)| v1::PartitionLag {
        next_offset: it.next().map_or(-1, Offset::get),
        end_offset: it.log.map_or(-1, |log| log.end.get()),
        lag: it.lag(),
        is_stalled: it.is_stalled,
        member_id: it.progress.member.map(|member| member.to_string()).unwrap_or_default(),
        committed: Some(committed_offset(tp, it.progress.committed)),
    };
    v1::GroupLag { group_id: lag.group.to_string(), partitions: lag.partitions.into_iter().map(encode).collect() }
}

pub(crate) fn listed_group(found: &ListedGroup) -> v1::ListedGroup {
    let kind = match found.kind {
        GroupKind::Consumer => v1::GroupKind::Consumer,
        GroupKind::Classic => v1::GroupKind::Classic,
        GroupKind::Share => v1::GroupKind::Share,
    };
    v1::ListedGroup {
        group_id: found.group.to_string(),
        kind: kind.into(),
        state: found.state.to_owned(),
        protocol_type: found.protocol_type.clone(),
    }
}

pub(crate) fn partitions(wire: &[v1::TopicPartitions]) -> Result<Vec<TopicPartition>, RequestError> {
    let mut partitions = Vec::new();
    for in_topic in wire {
        let topic = topic_id(&in_topic.topic_id)?;
        partitions.extend(in_topic.partitions.iter().map(|p| TopicPartition::new(topic, PartitionId::new(*p))));
    }
    Ok(partitions)
}

pub(crate) fn partition(topic: &[u8], partition: u32) -> Result<TopicPartition, RequestError> {
    Ok(TopicPartition::new(topic_id(topic)?, PartitionId::new(partition)))
}

pub(crate) fn described_producer(producer: ProducerDescription) -> v1::ProducerInfo {
    v1::ProducerInfo {
        producer_id: producer.producer_id.get(),
        producer_epoch: producer.epoch.get().into(),
        last_sequence: producer.last_sequence.get(),
        last_timestamp_ms: producer.last_timestamp.get(),
        coordinator_epoch: producer.coordinator_epoch,
        transaction_start_offset: producer.transaction_start.map_or(-1, highwater_types::Offset::get),
    }
}

/// Encodes partitions, grouped by topic. Keeps their order, so they should be sorted.
fn wire_partitions(partitions: &[TopicPartition]) -> Vec<v1::TopicPartitions> {
    let by_topic = partitions.chunk_by(|one, next| one.topic == next.topic);
    let encode = |chunk: &[TopicPartition]| v1::TopicPartitions {
        topic_id: chunk.first().map(|tp| topic_id_bytes(tp.topic)).unwrap_or_default(),
        partitions: chunk.iter().map(|tp| tp.partition.get()).collect(),
    };
    by_topic.map(encode).collect()
}

pub(crate) fn transaction(found: TransactionDescription) -> v1::TransactionInfo {
    v1::TransactionInfo {
        transactional_id: found.transactional_id.as_str().to_owned(),
        producer_id: found.producer.id.get(),
        producer_epoch: found.producer.epoch.get().into(),
        state: found.state.to_string(),
        timeout_ms: found.timeout_ms,
        started_at_ms: found.started_at.map_or(-1, highwater_types::TimestampMs::get),
        partitions: wire_partitions(&found.partitions),
    }
}
