//! Converts the types of administration to and from protobuf.

use std::time::Duration;

use highwater_broker::requests::{BrokerLogDirs, DescribedPartition, LogDir};
use highwater_metadata::ElectionOutcome;
use highwater_proto::{PartitionKey as _, topic_id_bytes, v1};
use highwater_replica::LogDirReplica;
use highwater_types::{BrokerId, DataDirId, LeaderEpoch, Offset, PartitionId, RequestError, TopicId, TopicPartition};

pub(super) fn topic_id(bytes: &[u8]) -> Result<TopicId, RequestError> {
    let wrong = || RequestError::invalid(format!("a topic id is 16 bytes long, this one {}", bytes.len()));
    TopicId::from_slice(bytes).ok_or_else(wrong)
}

pub(super) fn replicas(assignment: v1::ReplicaAssignment) -> Vec<BrokerId> {
    assignment.replicas.into_iter().map(BrokerId::new).collect()
}

pub(super) fn milliseconds(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

pub(super) fn described_partition(
    (partition, result): (PartitionId, Result<DescribedPartition, RequestError>),
) -> v1::PartitionDescription {
    let partition = partition.get();
    let described = match result {
        Ok(described) => described,
        Err(error) => return v1::PartitionDescription { partition, error: Some(error.into()), ..Default::default() },
    };
    v1::PartitionDescription {
        partition,
        error: None,
        leader: described.leader.get(),
        leader_epoch: described.leader_epoch.get(),
        log_start_offset: described.log_start.get(),
        high_watermark: described.high_watermark.get(),
        log_end_offset: described.log_end.get(),
        size_bytes: described.size_bytes,
        tier: described.tier.map(Into::into),
        replicas: described.replicas.into_iter().map(Into::into).collect(),
    }
}

pub(super) fn described_partition_from_wire(
    it: v1::PartitionDescription,
) -> (PartitionId, Result<DescribedPartition, RequestError>) {
    let partition = PartitionId::new(it.partition);
    if let Some(error) = it.error {
        return (partition, Err(error.into()));
    }
    let described = DescribedPartition {
        leader: BrokerId::new(it.leader),
        leader_epoch: LeaderEpoch::new(it.leader_epoch),
        log_start: Offset::new(it.log_start_offset),
        high_watermark: Offset::new(it.high_watermark),
        log_end: Offset::new(it.log_end_offset),
        size_bytes: it.size_bytes,
        tier: it.tier.map(Into::into),
        replicas: it.replicas.into_iter().map(Into::into).collect(),
    };
    (partition, Ok(described))
}

pub(super) fn broker_log_dirs(it: BrokerLogDirs) -> v1::BrokerLogDirs {
    let (error, dirs) = match it.dirs {
        Ok(dirs) => (None, dirs.into_iter().map(log_dir).collect()),
        Err(error) => (Some(error.into()), Vec::new()),
    };
    v1::BrokerLogDirs { broker_id: it.broker.get(), error, dirs }
}

pub(super) fn log_dir(it: LogDir) -> v1::LogDir {
    let replica = |replica: LogDirReplica| v1::LogDirReplica {
        topic_id: topic_id_bytes(replica.partition.topic),
        partition: replica.partition.partition.get(),
        size_bytes: replica.size_bytes,
        offset_lag: replica.offset_lag,
        is_future: replica.is_future,
    };
    v1::LogDir {
        path: it.path,
        id: it.id.map(|id| id.as_bytes().to_vec().into()).unwrap_or_default(),
        total_bytes: it.total_bytes,
        usable_bytes: it.usable_bytes,
        error: it.error.map(Into::into),
        replicas: it.replicas.into_iter().map(replica).collect(),
        is_full: it.is_full,
        is_cordoned: it.is_cordoned,
        log_count: it.log_count,
        offsets_to_read_back: it.offsets_to_read_back,
    }
}

pub(super) fn log_dir_from_wire(it: v1::LogDir) -> LogDir {
    let replica = |replica: v1::LogDirReplica| {
        let topic = TopicId::from_slice(&replica.topic_id)?;
        let partition = TopicPartition::new(topic, PartitionId::new(replica.partition));
        let v1::LogDirReplica { size_bytes, offset_lag, is_future, .. } = replica;
        Some(LogDirReplica { partition, size_bytes, offset_lag, is_future })
    };
    LogDir {
        path: it.path,
        id: DataDirId::from_slice(&it.id),
        error: it.error.map(Into::into),
        total_bytes: it.total_bytes,
        usable_bytes: it.usable_bytes,
        is_full: it.is_full,
        is_cordoned: it.is_cordoned,
        log_count: it.log_count,
        offsets_to_read_back: it.offsets_to_read_back,
        replicas: it.replicas.into_iter().filter_map(replica).collect(),
    }
}

pub(super) fn partitions_to_elect(
    partitions: &[v1::PartitionToElect],
) -> Result<std::collections::BTreeSet<TopicPartition>, RequestError> {
    partitions.iter().map(|partition| partition.topic_partition().map_err(RequestError::from)).collect()
}

pub(super) fn partition_elected((tp, outcome): (TopicPartition, ElectionOutcome)) -> v1::PartitionElected {
    let outcome = match outcome {
        ElectionOutcome::Elected => v1::ElectionOutcome::Elected,
        ElectionOutcome::NotNeeded => v1::ElectionOutcome::NotNeeded,
        ElectionOutcome::PreferredNotAvailable => v1::ElectionOutcome::PreferredNotAvailable,
        ElectionOutcome::NoReplicaAvailable => v1::ElectionOutcome::NoReplicaAvailable,
        ElectionOutcome::Awaited => v1::ElectionOutcome::Awaited,
        ElectionOutcome::UnknownPartition => v1::ElectionOutcome::UnknownPartition,
    };
    v1::PartitionElected { topic_id: topic_id_bytes(tp.topic), partition: tp.partition.get(), outcome: outcome.into() }
}
