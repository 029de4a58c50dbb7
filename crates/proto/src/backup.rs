//! Conversion of backups and restores to and from messages.

use highwater_types::backup::{
    BackedUpRecords, BackedUpTopic, Backup, FlushProgress, PendingUpload, RestoreOptions, RestoredPartition,
    RestoredTopic,
};
use highwater_types::{Offset, PartitionId, TopicId, TopicPartition};

use crate::{convert, convert_enum, topic_id_bytes, v1};

convert_enum! { BackedUpRecords = v1::BackedUpRecords { None, Tiered, Snapshots } }

convert! {
    Backup = v1::Backup {
        name, catalog, is_own, written_at: written_at_ms, problem, topics, acls, groups,
        groups_read_at: groups_read_at_ms,
    }
}

convert! {
    BackedUpTopic = v1::BackedUpTopic {
        name, id: topic_id, partitions, records, bytes, uploaded_at: uploaded_at_ms, deleted_at: deleted_at_ms,
    }
}

convert! {
    RestoreOptions = v1::RestoreOptions {
        from, before: before_ms, own, force, accept_loss, end_before_gap, replication_factor, configs,
    }
}

convert! { RestoredTopic = v1::RestoreTopicResponse { name, records, partitions, existed, warnings } }

convert! {
    RestoredPartition = v1::RestoredPartition { start: start_offset, end: end_offset, uploaded_at: uploaded_at_ms }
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
