//! Handles administrative requests for the partitions of this broker.

use std::sync::Arc;

use futures::future::BoxFuture;
use highwater_replica::Partitions;
use highwater_replica::partition::partition_error;
use highwater_storage::DataDir;
use highwater_types::{ErrorCode, IsolationLevel, LeaderEpoch, Offset, OffsetAt, RequestError, TopicPartition};
use highwater_views::PartitionDescription;

use super::{LocalPartitions, LogDir};

impl LocalPartitions for Partitions {
    fn describe(&self, tp: TopicPartition) -> Result<PartitionDescription, RequestError> {
        let described = self.find(tp).and_then(|partition| partition.describe());
        described.map_err(|error| partition_error(&error, &self.image()))
    }

    fn has_bucket(&self) -> bool {
        self.tiering().is_some()
    }

    fn log_dirs(&self) -> Vec<LogDir> {
        let locations = self.replica_locations();
        let image = self.image();
        let describe = |dir: &Arc<DataDir>| {
            let status = dir.status();
            let error = status.offline_reason().map(|why| RequestError::new(ErrorCode::StorageOffline, &*why));
            let in_dir = locations.iter().filter(|(at, _)| Arc::ptr_eq(at, dir) && error.is_none());
            LogDir {
                path: dir.path().display().to_string(),
                id: Some(dir.id()),
                total_bytes: status.total_bytes(),
                usable_bytes: status.free_bytes(),
                is_full: status.is_full(),
                is_cordoned: self.is_cordoned(&image, dir),
                log_count: self.count_logs(dir) as u64,
                offsets_to_read_back: self.offsets_to_read_back(dir),
                replicas: in_dir.map(|(_, replica)| *replica).collect(),
                error,
            }
        };
        self.data_dirs().map(describe).collect()
    }

    fn move_log(&self, tp: TopicPartition, path: &str) -> Result<(), RequestError> {
        self.request_log_move(tp, path)
    }

    fn high_watermark(&self, tp: TopicPartition) -> BoxFuture<'_, Result<Offset, RequestError>> {
        Box::pin(async move {
            let isolation = IsolationLevel::ReadUncommitted;
            let found = async { self.find(tp)?.find_offset(LeaderEpoch::NONE, OffsetAt::Latest, isolation).await };
            let found = found.await.map_err(|error| partition_error(&error, &self.image()))?;
            Ok(found.offset.expect("every log has an end"))
        })
    }

    fn delete_records(
        &self,
        tp: TopicPartition,
        before: Option<Offset>,
    ) -> BoxFuture<'_, Result<Offset, RequestError>> {
        Box::pin(async move {
            let deleted = match self.find(tp) {
                Ok(partition) => partition.delete_records(before).await,
                Err(error) => Err(error),
            };
            deleted.map_err(|error| partition_error(&error, &self.image()))
        })
    }
}
