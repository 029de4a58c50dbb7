//! DescribeLogDirs: lists the log directories of this broker, and the replicas in them.

use std::collections::{BTreeMap, BTreeSet};

use highwater_replica::LogDirReplica;
use highwater_types::{PartitionId, TopicId, TopicPartition};
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{ApiKey, DescribeLogDirsRequest, DescribeLogDirsResponse};
use kafka_protocol::protocol::StrBytes;

use super::admin_items::ItemError;
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::error::{self, Responder};
use crate::layout::{Layout, array, int32s, text};

pub(super) struct DescribeLogDirs;

impl Handler for DescribeLogDirs {
    type Request = DescribeLogDirsRequest;
    type Response = DescribeLogDirsResponse;
    const KEY: ApiKey = ApiKey::DescribeLogDirs;
    const VERSIONS: (i16, i16) = (1, 4);
    const LAYOUT: Layout = Layout { flexible: 2, fields: &[array(&[text(), int32s()])] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code, results[error_code]);

    fn described_items(_: &Self::Request) -> usize {
        usize::MAX
    }

    async fn handle(call: &Call, request: DescribeLogDirsRequest) -> Result<DescribeLogDirsResponse, CloseConnection> {
        let api = &call.listener.api;
        let me = api.config.settings.id;
        let image = api.link.image();
        let by_name =
            |topic: kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic| {
                let id = image.topic_by_name(&topic.topic).map(|topic| topic.id)?;
                Some(topic.partitions.into_iter().filter_map(move |index| {
                    Some(TopicPartition::new(id, PartitionId::new(u32::try_from(index).ok()?)))
                }))
            };
        let requested: Option<BTreeSet<_>> =
            request.topics.map(|topics| topics.into_iter().filter_map(by_name).flatten().collect());
        let described = api.admin.log_dirs(&call.caller(), BTreeSet::from([me]), false).await;
        let response = DescribeLogDirsResponse::default();
        let dirs = match described.map(|mut brokers| brokers.pop().map_or_else(|| Ok(Vec::new()), |it| it.dirs)) {
            Ok(Ok(dirs)) => dirs,
            Ok(Err(error)) | Err(error) => return Ok(response.with_error_code(ItemError::from(error).error.code())),
        };
        let dirs = dirs.into_iter().map(|dir| {
            let mut topics: BTreeMap<TopicId, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
            for replica in &dir.replicas {
                if requested.as_ref().is_none_or(|requested| requested.contains(&replica.partition)) {
                    topics.entry(replica.partition.topic).or_default().push(replica_response(replica));
                }
            }
            // The files of a deleted topic exist for a little longer than the topic. They are left out.
            let named = topics.into_iter().filter_map(|(id, partitions)| {
                let name = StrBytes::from_string(image.topic(id)?.name.as_str().to_owned());
                Some(DescribeLogDirsTopic::default().with_name(name.into()).with_partitions(partitions))
            });
            DescribeLogDirsResult::default()
                .with_error_code(
                    dir.error
                        .as_ref()
                        .map_or(error::NONE, |error| error::from_code(Responder::Leader, error.code).code()),
                )
                .with_log_dir(StrBytes::from_string(dir.path))
                .with_topics(named.collect())
                .with_total_bytes(to_i64(dir.total_bytes))
                .with_usable_bytes(to_i64(dir.usable_bytes))
        });
        Ok(response.with_results(dirs.collect()))
    }
}

fn replica_response(replica: &LogDirReplica) -> DescribeLogDirsPartition {
    DescribeLogDirsPartition::default()
        .with_partition_index(i32::try_from(replica.partition.partition.get()).unwrap_or(i32::MAX))
        .with_partition_size(to_i64(replica.size_bytes))
        .with_offset_lag(to_i64(replica.offset_lag))
        .with_is_future_key(replica.is_future)
}

fn to_i64(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
