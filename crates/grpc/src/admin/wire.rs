//! Converts the types of administration to and from protobuf.

use std::time::Duration;

use highwater_broker::requests::{BrokerLogDirs, LogDir, PartitionDescription};
use highwater_metadata::ElectionOutcome;
use highwater_proto::{PartitionKey as _, topic_id_bytes, v1};
use highwater_replica::LogDirReplica;
use highwater_types::{BrokerId, DataDirId, PartitionId, RequestError, TopicId, TopicPartition};

pub(crate) fn topic_id(bytes: &[u8]) -> Result<TopicId, RequestError> {
    let wrong = || RequestError::invalid(format!("a topic id is 16 bytes long, this one {}", bytes.len()));
    TopicId::from_slice(bytes).ok_or_else(wrong)
}

pub(crate) fn replicas(assignment: v1::ReplicaAssignment) -> Vec<BrokerId> {
    assignment.replicas.into_iter().map(BrokerId::new).collect()
}

pub(crate) fn milliseconds(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

pub(crate) fn described_partition(
    (partition, result): (PartitionId, Result<PartitionDescription, RequestError>),
) -> v1::PartitionDescription {
    let partition = partition.get();
    match result {
        Ok(described) => described.into(),
        Err(error) => v1::PartitionDescription { partition, error: Some(error.into()), ..Default::default() },
    }
}

pub(crate) fn described_partition_from_wire(
    wire: v1::PartitionDescription,
) -> (PartitionId, Result<PartitionDescription, RequestError>) {
    let partition = PartitionId::new(wire.partition);
    match wire.error {
        Some(error) => (partition, Err(error.into())),
        None => (partition, Ok(wire.into())),
    }
}

pub(crate) fn broker_log_dirs(it: BrokerLogDirs) -> v1::BrokerLogDirs {
    let (error, dirs) = match it.dirs {
        Ok(dirs) => (None, dirs.into_iter().map(log_dir).collect()),
        Err(error) => (Some(error.into()), Vec::new()),
    };
    v1::BrokerLogDirs { broker_id: it.broker.get(), error, dirs }
}

pub(crate) fn log_dir(it: LogDir) -> v1::LogDir {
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

pub(crate) fn log_dir_from_wire(it: v1::LogDir) -> LogDir {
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

pub(crate) fn partitions_to_elect(
    partitions: &[v1::PartitionToElect],
) -> Result<std::collections::BTreeSet<TopicPartition>, RequestError> {
    partitions.iter().map(|partition| partition.topic_partition().map_err(RequestError::from)).collect()
}

pub(crate) fn partition_elected((tp, outcome): (TopicPartition, ElectionOutcome)) -> v1::PartitionElected {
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
