//! AddPartitionsToTxn, AddOffsetsToTxn and TxnOffsetCommit: add partitions and offsets to a transaction.

use highwater_broker::requests::{AddPartitions, CommitOffsets, ConnectionNumber, names};
use highwater_security::Operation;
use highwater_types::TopicPartition;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::{AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction};
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::*;

use super::super::groups::offsets::{
    OffsetsToCommit, RequestedOffset, commit_error, find_partition, rejected_partitions,
};
use super::super::{Call, CloseConnection, Handler, KnownErrors};
use super::downgrade_producer_fenced;
use crate::error;
use crate::layout::{Layout, array, int8, int16, int32, int32s, int64, text};

pub(crate) struct AddPartitionsToTxn;

/// The first version that can add partitions to several transactions.
const TRANSACTION_LIST_SINCE: i16 = 4;

impl Handler for AddPartitionsToTxn {
    type Request = AddPartitionsToTxnRequest;
    type Response = AddPartitionsToTxnResponse;
    const KEY: ApiKey = ApiKey::AddPartitionsToTxn;
    const VERSIONS: (i16, i16) = (0, 5);
    const LAYOUT: Layout = Layout {
        flexible: 3,
        fields: &[
            array(&[text(), int64(), int16(), int8(), array(&[text(), int32s()])]).since(4),
            text().until(3),
            int64().until(3),
            int16().until(3),
            array(&[text(), int32s()]).until(3),
        ],
    };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::CoordinatorNotAvailable,
        errors: &[
            ResponseError::CoordinatorNotAvailable,
            ResponseError::NotCoordinator,
            ResponseError::CoordinatorLoadInProgress,
            ResponseError::ConcurrentTransactions,
            ResponseError::UnknownTopicOrPartition,
            ResponseError::OperationNotAttempted,
            ResponseError::InvalidProducerEpoch,
            ResponseError::ProducerFenced,
            ResponseError::InvalidProducerIdMapping,
            ResponseError::InvalidTxnState,
            ResponseError::TransactionAbortable,
        ],
    };
    common_fields!(
        error_code,
        results_by_topic_v3_and_below[results_by_partition[partition_error_code]],
        results_by_transaction[topic_results[results_by_partition[partition_error_code]]]
    );

    async fn handle(
        call: &Call,
        request: AddPartitionsToTxnRequest,
    ) -> Result<AddPartitionsToTxnResponse, CloseConnection> {
        let response = AddPartitionsToTxnResponse::default();
        if call.version < TRANSACTION_LIST_SINCE {
            let one = AddPartitionsToTxnTransaction::default()
                .with_transactional_id(request.v3_and_below_transactional_id)
                .with_producer_id(request.v3_and_below_producer_id)
                .with_producer_epoch(request.v3_and_below_producer_epoch)
                .with_topics(request.v3_and_below_topics);
            return Ok(response.with_results_by_topic_v3_and_below(add_partitions(call, one).await));
        }
        let mut results = Vec::with_capacity(request.transactions.len());
        for one in request.transactions {
            let result = AddPartitionsToTxnResult::default().with_transactional_id(one.transactional_id.clone());
            results.push(result.with_topic_results(add_partitions(call, one).await));
        }
        Ok(response.with_results_by_transaction(results))
    }
}

/// Adds all partitions of the request to a transaction, or none if one of them does not exist or is forbidden.
async fn add_partitions(call: &Call, request: AddPartitionsToTxnTransaction) -> Vec<AddPartitionsToTxnTopicResult> {
    let image = call.listener.api.image();
    let allowed = call.check_transactional_id(&request.transactional_id);
    let allowed = allowed.map_err(|error| error::from_coordinator_error(&error));
    let find_all = |topic: &AddPartitionsToTxnTopic| -> Vec<Result<TopicPartition, ResponseError>> {
        let find = |index: &i32| {
            allowed?;
            let tp = find_partition(call, &image, Operation::Write, &topic.name, *index)?;
            image.partition(tp).map(|_| tp).ok_or(ResponseError::UnknownTopicOrPartition)
        };
        topic.partitions.iter().map(find).collect()
    };
    let partitions: Vec<_> = request.topics.iter().map(find_all).collect();
    let error = if partitions.iter().flatten().any(Result::is_err) {
        Some(ResponseError::OperationNotAttempted)
    } else {
        let added = async {
            let add = AddPartitions {
                transactional_id: names::transactional_id(&request.transactional_id)?,
                producer: names::producer(request.producer_id.0, request.producer_epoch.into())?,
                partitions: partitions.iter().flatten().flatten().copied().collect(),
                group: None,
                verify_only: request.verify_only,
                connection: Some(ConnectionNumber(call.client.number)),
            };
            call.listener.api.coordinator.add_partitions_to_transaction(&call.caller(), add).await
        };
        added.await.err().map(|error| match error::from_coordinator_error(&error) {
            // The request identifies topics by name, so clients expect the error for names.
            ResponseError::UnknownTopicId => ResponseError::UnknownTopicOrPartition,
            error => downgrade_producer_fenced(error, call.version, 2),
        })
    };
    request
        .topics
        .into_iter()
        .zip(partitions)
        .map(|(topic, partitions)| topic_result(topic, partitions, error))
        .collect()
}

/// Returns the result for a topic. `error` is that of the whole transaction. A partition that does not exist has its
/// own.
fn topic_result(
    topic: AddPartitionsToTxnTopic,
    partitions: Vec<Result<TopicPartition, ResponseError>>,
    error: Option<ResponseError>,
) -> AddPartitionsToTxnTopicResult {
    let results = topic.partitions.into_iter().zip(partitions).map(|(index, partition)| {
        let code = partition.err().or(error).map_or(error::NONE, |error| error.code());
        AddPartitionsToTxnPartitionResult::default().with_partition_index(index).with_partition_error_code(code)
    });
    AddPartitionsToTxnTopicResult::default().with_results_by_partition(results.collect()).with_name(topic.name)
}

pub(crate) struct AddOffsetsToTxn;

impl Handler for AddOffsetsToTxn {
    type Request = AddOffsetsToTxnRequest;
    type Response = AddOffsetsToTxnResponse;
    const KEY: ApiKey = ApiKey::AddOffsetsToTxn;
    const VERSIONS: (i16, i16) = (0, 4);
    const LAYOUT: Layout = Layout { flexible: 3, fields: &[text(), int64(), int16(), text()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::CoordinatorNotAvailable,
        errors: &[
            ResponseError::CoordinatorNotAvailable,
            ResponseError::NotCoordinator,
            ResponseError::CoordinatorLoadInProgress,
            ResponseError::ConcurrentTransactions,
            ResponseError::InvalidProducerEpoch,
            ResponseError::ProducerFenced,
            ResponseError::InvalidProducerIdMapping,
            ResponseError::InvalidTxnState,
            ResponseError::InvalidGroupId,
            ResponseError::TransactionAbortable,
        ],
    };
    common_fields!(error_code);

    async fn handle(call: &Call, request: AddOffsetsToTxnRequest) -> Result<AddOffsetsToTxnResponse, CloseConnection> {
        let response = AddOffsetsToTxnResponse::default();
        if request.group_id.is_empty() {
            return Ok(response.with_error_code(ResponseError::InvalidGroupId.code()));
        }
        let added = async {
            let add = AddPartitions {
                transactional_id: names::transactional_id(&request.transactional_id)?,
                producer: names::producer(request.producer_id.0, request.producer_epoch.into())?,
                partitions: Vec::new(),
                group: Some(names::group_id(&request.group_id)?),
                verify_only: false,
                connection: Some(ConnectionNumber(call.client.number)),
            };
            call.listener.api.coordinator.add_partitions_to_transaction(&call.caller(), add).await
        };
        let code = added.await.err().map_or(error::NONE, |error| {
            downgrade_producer_fenced(error::from_coordinator_error(&error), call.version, 2).code()
        });
        Ok(response.with_error_code(code))
    }
}

pub(crate) struct TxnOffsetCommit;

/// From this version on, the request itself makes the group's partition of the internal topic part of the transaction
/// (KIP-890).
const IMPLICIT_ADD_SINCE: i16 = 5;

impl Handler for TxnOffsetCommit {
    type Request = TxnOffsetCommitRequest;
    type Response = TxnOffsetCommitResponse;
    const KEY: ApiKey = ApiKey::TxnOffsetCommit;
    const VERSIONS: (i16, i16) = (0, 5);
    const LAYOUT: Layout = Layout {
        flexible: 3,
        fields: &[
            text(),
            text(),
            int64(),
            int16(),
            int32().since(3),
            text().since(3),
            text().since(3),
            array(&[text(), array(&[int32(), int64(), int32().since(2), text()])]),
        ],
    };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::CoordinatorNotAvailable,
        errors: &[
            ResponseError::CoordinatorNotAvailable,
            ResponseError::NotCoordinator,
            ResponseError::CoordinatorLoadInProgress,
            ResponseError::RequestTimedOut,
            ResponseError::UnknownTopicOrPartition,
            ResponseError::IllegalGeneration,
            ResponseError::UnknownMemberId,
            ResponseError::FencedInstanceId,
            ResponseError::InvalidProducerEpoch,
            ResponseError::InvalidProducerIdMapping,
            ResponseError::InvalidTxnState,
            ResponseError::InvalidGroupId,
            ResponseError::OffsetMetadataTooLarge,
            ResponseError::InvalidCommitOffsetSize,
            ResponseError::PolicyViolation,
            ResponseError::TransactionAbortable,
        ],
    };
    common_fields!(topics[partitions[error_code]]);

    async fn handle(call: &Call, request: TxnOffsetCommitRequest) -> Result<TxnOffsetCommitResponse, CloseConnection> {
        let image = call.listener.api.image();
        // Clients abort the transaction after this error. Java's producer takes INVALID_COMMIT_OFFSET_SIZE for a fatal
        // one.
        let mut to_commit = OffsetsToCommit::new(ResponseError::IllegalGeneration);
        for topic in &request.topics {
            let requested = topic.partitions.iter().map(|partition| RequestedOffset {
                index: partition.partition_index,
                offset: partition.committed_offset,
                leader_epoch: partition.committed_leader_epoch,
                metadata: partition.committed_metadata.as_ref(),
            });
            to_commit.add(call, &image, &topic.name, requested);
        }
        let offsets = to_commit.take_offsets(call, &image).await;
        let committed = async {
            let commit = CommitOffsets {
                group: names::group_id(&request.group_id)?,
                member: names::committing_member(&request.member_id, request.generation_id_or_member_epoch)?,
                instance: names::instance_id(request.group_instance_id.as_deref().unwrap_or_default())?,
                offsets,
            };
            let id = names::transactional_id(&request.transactional_id)?;
            let producer = names::producer(request.producer_id.0, request.producer_epoch.into())?;
            let joins = call.version >= IMPLICIT_ADD_SINCE;
            let connection = (!joins).then_some(ConnectionNumber(call.client.number));
            let coordinator = &call.listener.api.coordinator;
            coordinator.commit_offsets_in_transaction(&call.caller(), commit, id, producer, joins, connection).await
        };
        let known_error = |error| match commit_error(error) {
            // Clients do not handle these errors in a response to TxnOffsetCommit. They handle the replacements.
            ResponseError::ProducerFenced => ResponseError::InvalidProducerEpoch,
            ResponseError::StaleMemberEpoch | ResponseError::FencedMemberEpoch => ResponseError::IllegalGeneration,
            ResponseError::TransactionAbortable if call.version < IMPLICIT_ADD_SINCE => ResponseError::InvalidTxnState,
            error => error,
        };
        let result = committed.await.map(|results| rejected_partitions(&results));
        let result = result.map_err(|error| known_error(error::from_coordinator_error(&error)));
        let partition = |(index, code)| {
            TxnOffsetCommitResponsePartition::default().with_partition_index(index).with_error_code(code)
        };
        let topics = to_commit.error_codes(&result).into_iter().map(|(name, partitions)| {
            let partitions = partitions.into_iter().map(partition).collect();
            TxnOffsetCommitResponseTopic::default().with_name(name).with_partitions(partitions)
        });
        Ok(TxnOffsetCommitResponse::default().with_topics(topics.collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn if_a_partition_does_not_exist_the_others_are_not_attempted() {
        let topic = AddPartitionsToTxnTopic::default().with_partitions(vec![0, 9]);
        let tp = TopicPartition::new(highwater_types::TopicId::from_u128(1), highwater_types::PartitionId::new(0));
        let partitions = vec![Ok(tp), Err(ResponseError::UnknownTopicOrPartition)];
        let result = topic_result(topic, partitions, Some(ResponseError::OperationNotAttempted));
        let codes: Vec<_> = result.results_by_partition.iter().map(|result| result.partition_error_code).collect();
        let expected = [ResponseError::OperationNotAttempted, ResponseError::UnknownTopicOrPartition];
        assert_eq!(codes, expected.map(|error| error.code()));
    }

    #[test]
    fn producer_fenced_is_replaced_only_in_versions_that_do_not_know_it() {
        assert_eq!(downgrade_producer_fenced(ResponseError::ProducerFenced, 1, 2), ResponseError::InvalidProducerEpoch);
        assert_eq!(downgrade_producer_fenced(ResponseError::ProducerFenced, 2, 2), ResponseError::ProducerFenced);
        assert_eq!(downgrade_producer_fenced(ResponseError::InvalidTxnState, 0, 2), ResponseError::InvalidTxnState);
    }
}
