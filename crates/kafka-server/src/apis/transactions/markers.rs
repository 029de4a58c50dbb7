//! WriteTxnMarkers: aborts hanging transactions for administrators (KIP-664). In Kafka, coordinators send this request,
//! too. Here they write their markers in another way.

use highwater_broker::requests::names;
use highwater_security::Operation;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{ApiKey, TopicName, WriteTxnMarkersRequest, WriteTxnMarkersResponse};

use super::super::{Call, CloseConnection, Handler, KnownErrors, topics};
use crate::error::{self, Responder};
use crate::layout::{Layout, array, int8, int16, int32, int32s, int64, text};

pub(crate) struct WriteTxnMarkers;

impl Handler for WriteTxnMarkers {
    type Request = WriteTxnMarkersRequest;
    type Response = WriteTxnMarkersResponse;
    const KEY: ApiKey = ApiKey::WriteTxnMarkers;
    const VERSIONS: (i16, i16) = (1, 1);
    const LAYOUT: Layout =
        Layout { flexible: 1, fields: &[array(&[int64(), int16(), int8(), array(&[text(), int32s()]), int32()])] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(without throttle_time_ms: markers[topics[partitions[error_code]]]);

    async fn handle(call: &Call, request: WriteTxnMarkersRequest) -> Result<WriteTxnMarkersResponse, CloseConnection> {
        let mut markers = Vec::with_capacity(request.markers.len());
        for marker in request.markers {
            let mut topics = Vec::with_capacity(marker.topics.len());
            for topic in &marker.topics {
                let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
                for index in &topic.partition_indexes {
                    let code = abort(call, &marker, &topic.name, *index)
                        .await
                        .map_or_else(|error| error.code(), |()| error::NONE);
                    let result = WritableTxnMarkerPartitionResult::default().with_partition_index(*index);
                    partitions.push(result.with_error_code(code));
                }
                let result = WritableTxnMarkerTopicResult::default().with_name(topic.name.clone());
                topics.push(result.with_partitions(partitions));
            }
            let result = WritableTxnMarkerResult::default().with_producer_id(marker.producer_id);
            markers.push(result.with_topics(topics));
        }
        Ok(WriteTxnMarkersResponse::default().with_markers(markers))
    }
}

/// Aborts the transaction in one partition. Only the coordinator knows whether a transaction can be committed, so that
/// is rejected.
async fn abort(call: &Call, marker: &WritableTxnMarker, topic: &TopicName, index: i32) -> Result<(), ResponseError> {
    // The permission is checked first, so that the response does not show whether the topic exists.
    let allowed = call.access().check_cluster(&call.caller(), Operation::Alter);
    allowed.map_err(|error| error::from_code(Responder::Leader, error.code))?;
    if marker.transaction_result {
        return Err(ResponseError::InvalidRequest);
    }
    let api = &call.listener.api;
    let id = api.image().topic_by_name(topic).map(|topic| topic.id).ok_or(topics::unknown_topic(false))?;
    let tp = topics::partition(id, index)?;
    let aborted = async {
        let producer = names::producer(marker.producer_id.0, marker.producer_epoch.into())?;
        api.coordinator.abort_hanging_transaction(&call.caller(), tp, producer, marker.coordinator_epoch).await
    };
    aborted.await.map_err(|error| error::from_code(Responder::Leader, error.code))
}
