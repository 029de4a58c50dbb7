//! DeleteRecords: deletes the oldest records of partitions, by moving the log start offset.

use highwater_security::Operation;
use highwater_types::{Offset, PartitionId, TopicPartition};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::delete_records_request::DeleteRecordsPartition;
use kafka_protocol::messages::delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult};
use kafka_protocol::messages::{ApiKey, DeleteRecordsRequest, DeleteRecordsResponse, TopicName};

use super::admin_items::{Deadline, ItemError, code_and_message, run_concurrently};
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::layout::{Layout, array, int32, int64, text};

/// In place of an offset: deletes all committed records.
const HIGH_WATERMARK: i64 = -1;

pub(super) struct DeleteRecords;

impl Handler for DeleteRecords {
    type Request = DeleteRecordsRequest;
    type Response = DeleteRecordsResponse;
    const KEY: ApiKey = ApiKey::DeleteRecords;
    const VERSIONS: (i16, i16) = (0, 2);
    const LAYOUT: Layout = Layout { flexible: 2, fields: &[array(&[text(), array(&[int32(), int64()])]), int32()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(topics[partitions[error_code]]);

    async fn handle(call: &Call, request: DeleteRecordsRequest) -> Result<DeleteRecordsResponse, CloseConnection> {
        let deadline = Deadline::after_ms(request.timeout_ms);
        let mut response = DeleteRecordsResponse::default();
        for topic in request.topics {
            let name = &topic.name;
            let delete = |request: DeleteRecordsPartition| async move {
                let deleted = delete(call, deadline, name, &request).await;
                DeleteRecordsPartitionResult::default()
                    .with_partition_index(request.partition_index)
                    .with_error_code(code_and_message(&deleted).0)
                    .with_low_watermark(deleted.unwrap_or(-1))
            };
            let partitions = run_concurrently(topic.partitions, delete).await;
            let result = DeleteRecordsTopicResult::default().with_name(topic.name.clone());
            response.topics.push(result.with_partitions(partitions));
        }
        Ok(response)
    }
}

async fn delete(
    call: &Call,
    deadline: Deadline,
    name: &TopicName,
    request: &DeleteRecordsPartition,
) -> Result<i64, ItemError> {
    // This comes first, so that the response does not show whether the topic exists.
    call.access().check_topic(&call.caller(), Operation::Delete, name)?;
    let image = call.listener.api.link.image();
    let topic = image.topic_by_name(name).ok_or_else(|| ItemError::unknown_topic(name))?;
    let partition = u32::try_from(request.partition_index).map_err(|_| ItemError::unknown_topic(name))?;
    if request.offset < HIGH_WATERMARK {
        return Err(ItemError::new(ResponseError::OffsetOutOfRange, format!("{} is not an offset", request.offset)));
    }
    let tp = TopicPartition::new(topic.id, PartitionId::new(partition));
    let before = (request.offset != HIGH_WATERMARK).then(|| Offset::new(request.offset));
    let deleted = deadline.wait_for(call.listener.api.admin.delete_records(&call.caller(), tp, before)).await;
    deleted.map(Offset::get).map_err(|error| match error.error {
        // The topic was deleted in the meantime. The request identifies it by name, so the client gets the error for
        // names.
        ResponseError::UnknownTopicId => ItemError::unknown_topic(name),
        _ => error,
    })
}
