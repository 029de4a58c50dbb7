//! Conversion of backups and restores to and from messages.

use highwater_types::backup::{
    BackedUpRecords, BackedUpTopic, Backup, FlushProgress, PendingUpload, RestoreOptions, RestoredPartition,
    RestoredTopic,
};
use highwater_types::{Offset, PartitionId, TimestampMs, TopicId, TopicPartition};

use crate::{topic_id_bytes, v1};

fn records_to_wire(records: BackedUpRecords) -> i32 {
    i32::from(match records {
        BackedUpRecords::None => v1::BackedUpRecords::None,
        BackedUpRecords::Tiered => v1::BackedUpRecords::Tiered,
        BackedUpRecords::Snapshots => v1::BackedUpRecords::Snapshots,
    })
}

fn records_from_wire(records: v1::BackedUpRecords) -> BackedUpRecords {
    match records {
        v1::BackedUpRecords::None => BackedUpRecords::None,
        v1::BackedUpRecords::Tiered => BackedUpRecords::Tiered,
        v1::BackedUpRecords::Snapshots => BackedUpRecords::Snapshots,
    }
}

impl From<Backup> for v1::Backup {
    fn from(backup: Backup) -> Self {
        let topic = |topic: BackedUpTopic| v1::BackedUpTopic {
            name: topic.name,
            topic_id: topic_id_bytes(topic.id),
            partitions: topic.partitions,
            records: records_to_wire(topic.records),
            bytes: topic.bytes,
            uploaded_at_ms: topic.uploaded_at.map(TimestampMs::get),
            deleted_at_ms: topic.deleted_at.map(TimestampMs::get),
        };
        let Backup { name, catalog, is_own, written_at, problem, topics, acls, groups, groups_read_at } = backup;
        let written_at_ms = written_at.get();
        let groups_read_at_ms = groups_read_at.map(TimestampMs::get);
        let topics = topics.into_iter().map(topic).collect();
        Self { name, catalog, is_own, written_at_ms, problem, topics, acls, groups, groups_read_at_ms }
    }
}

impl From<v1::Backup> for Backup {
    fn from(wire: v1::Backup) -> Self {
        let topic = |topic: v1::BackedUpTopic| BackedUpTopic {
            records: records_from_wire(topic.records()),
            name: topic.name,
            id: TopicId::from_slice(&topic.topic_id).unwrap_or(TopicId::NIL),
            partitions: topic.partitions,
            bytes: topic.bytes,
            uploaded_at: topic.uploaded_at_ms.map(TimestampMs::new),
            deleted_at: topic.deleted_at_ms.map(TimestampMs::new),
        };
        let v1::Backup { name, catalog, is_own, written_at_ms, problem, topics, acls, groups, groups_read_at_ms } =
            wire;
        let written_at = TimestampMs::new(written_at_ms);
        let groups_read_at = groups_read_at_ms.map(TimestampMs::new);
        let topics = topics.into_iter().map(topic).collect();
        Self { name, catalog, is_own, written_at, problem, topics, acls, groups, groups_read_at }
    }
}

impl From<RestoreOptions> for v1::RestoreOptions {
    fn from(options: RestoreOptions) -> Self {
        let RestoreOptions { from, before, own, force, accept_loss, end_before_gap, replication_factor, configs } =
            options;
        let before_ms = before.map(TimestampMs::get);
        let configs = configs.into_iter().collect();
        Self { from, before_ms, own, force, accept_loss, end_before_gap, replication_factor, configs }
    }
}

impl From<v1::RestoreOptions> for RestoreOptions {
    fn from(wire: v1::RestoreOptions) -> Self {
        let v1::RestoreOptions {
            from,
            before_ms,
            own,
            force,
            accept_loss,
            end_before_gap,
            replication_factor,
            configs,
        } = wire;
        let before = before_ms.map(TimestampMs::new);
        let configs = configs.into_iter().collect();
        Self { from, before, own, force, accept_loss, end_before_gap, replication_factor, configs }
    }
}

impl From<RestoredTopic> for v1::RestoreTopicResponse {
    fn from(RestoredTopic { name, records, partitions, existed, warnings }: RestoredTopic) -> Self {
        let partitions = partitions.into_iter().map(|partition| v1::RestoredPartition {
            start_offset: partition.start.get(),
            end_offset: partition.end.get(),
            uploaded_at_ms: partition.uploaded_at.map(TimestampMs::get),
        });
        Self { name, records: records_to_wire(records), partitions: partitions.collect(), existed, warnings }
    }
}

impl From<v1::RestoreTopicResponse> for RestoredTopic {
    fn from(wire: v1::RestoreTopicResponse) -> Self {
        let records = records_from_wire(wire.records());
        let v1::RestoreTopicResponse { name, partitions, existed, warnings, records: _ } = wire;
        let partitions = partitions.into_iter().map(|partition| RestoredPartition {
            start: Offset::new(partition.start_offset),
            end: Offset::new(partition.end_offset),
            uploaded_at: partition.uploaded_at_ms.map(TimestampMs::new),
        });
        Self { name, records, partitions: partitions.collect(), existed, warnings }
    }
}

impl From<PendingUpload> for v1::PendingUpload {
    fn from(PendingUpload { topic, partition, end, problem }: PendingUpload) -> Self {
        let topic_id = topic_id_bytes(partition.topic);
        let partition = partition.partition.get();
        Self { topic, topic_id, partition, end_offset: end.map(Offset::get), problem }
    }
}

impl From<v1::PendingUpload> for PendingUpload {
    fn from(v1::PendingUpload { topic, topic_id, partition, end_offset, problem }: v1::PendingUpload) -> Self {
        let topic_id = TopicId::from_slice(&topic_id).unwrap_or(TopicId::NIL);
        let partition = TopicPartition::new(topic_id, PartitionId::new(partition));
        Self { topic, partition, end: end_offset.map(Offset::new), problem }
    }
}

impl From<FlushProgress> for v1::FlushUploadsResponse {
    fn from(FlushProgress { pending, partitions, skipped_topics }: FlushProgress) -> Self {
        Self { pending: pending.into_iter().map(Into::into).collect(), partitions, skipped_topics }
    }
}

impl From<v1::FlushUploadsResponse> for FlushProgress {
    fn from(v1::FlushUploadsResponse { pending, partitions, skipped_topics }: v1::FlushUploadsResponse) -> Self {
        Self { pending: pending.into_iter().map(Into::into).collect(), partitions, skipped_topics }
    }
}
