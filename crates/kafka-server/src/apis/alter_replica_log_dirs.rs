//! AlterReplicaLogDirs: moves replicas of this broker to other log directories of the same broker (KIP-113).

use highwater_security::Operation;
use highwater_types::{PartitionId, TopicPartition};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use kafka_protocol::messages::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, ApiKey};

use super::admin_items::{ItemError, code_and_message};
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::layout::{Layout, array, int32s, text};

pub(super) struct AlterReplicaLogDirs;

impl Handler for AlterReplicaLogDirs {
    type Request = AlterReplicaLogDirsRequest;
    type Response = AlterReplicaLogDirsResponse;
    const KEY: ApiKey = ApiKey::AlterReplicaLogDirs;
    const VERSIONS: (i16, i16) = (1, 2);
    const LAYOUT: Layout = Layout { flexible: 2, fields: &[array(&[text(), array(&[text(), int32s()])])] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(results[partitions[error_code]]);

    async fn handle(
        call: &Call,
        request: AlterReplicaLogDirsRequest,
    ) -> Result<AlterReplicaLogDirsResponse, CloseConnection> {
        let mut response = AlterReplicaLogDirsResponse::default();
        for dir in request.dirs {
            for topic in dir.topics {
                let mut partitions = Vec::with_capacity(topic.partitions.len());
                for index in topic.partitions {
                    let moved = move_replica(call, &topic.name, index, &dir.path).await;
                    let result = AlterReplicaLogDirPartitionResult::default().with_partition_index(index);
                    partitions.push(result.with_error_code(code_and_message(&moved).0));
                }
                let result = AlterReplicaLogDirTopicResult::default().with_topic_name(topic.name);
                response.results.push(result.with_partitions(partitions));
            }
        }
        Ok(response)
    }
}

async fn move_replica(call: &Call, name: &str, index: i32, path: &str) -> Result<(), ItemError> {
    let api = &call.listener.api;
    let caller = call.caller();
    // This comes first, so that the response does not show whether the topic exists.
    call.access().check_cluster(&caller, Operation::Alter)?;
    let me = api.config.settings.id;
    let image = api.link.image();
    let replica = image.topic_by_name(name).and_then(|topic| {
        let partition = PartitionId::new(u32::try_from(index).ok()?);
        let is_here = topic.partition(partition)?.replicas.contains(&me);
        is_here.then(|| TopicPartition::new(topic.id, partition))
    });
    let Some(tp) = replica else {
        let why = format!("this broker has no replica of {name}-{index}");
        return Err(ItemError::new(ResponseError::ReplicaNotAvailable, why));
    };
    api.admin.move_log(&caller, me, tp, path).await.map_err(|error| match ItemError::from(error) {
        // Only the path can still be wrong.
        ItemError { error: ResponseError::InvalidRequest, message } => {
            ItemError::new(ResponseError::LogDirNotFound, message)
        }
        other => other,
    })
}
