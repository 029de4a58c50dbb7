//! DescribeProducers, DescribeTransactions and ListTransactions: the administration of transactions (KIP-664).

use highwater_broker::NamePattern;
use highwater_broker::requests::{ProducerDescription, names};
use highwater_coordination::transaction::TransactionDescription;
use highwater_security::Operation;
use highwater_types::{Offset, TimestampMs, TopicPartition};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_producers_response::{PartitionResponse, ProducerState, TopicResponse};
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka_protocol::messages::list_transactions_response::TransactionState as ListedTransaction;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;

use super::super::admin_items::{distinct, distinct_partitions};
use super::super::groups::offsets::find_partition;
use super::super::{Call, CloseConnection, Handler, KnownErrors};
use crate::error::{self, Responder};
use crate::layout::{Layout, array, int32s, int64, int64s, text, texts};

/// The states of a transaction that a filter can name.
const STATES: [&str; 6] = ["Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort"];

pub(crate) struct DescribeProducers;

impl Handler for DescribeProducers {
    type Request = DescribeProducersRequest;
    type Response = DescribeProducersResponse;
    const KEY: ApiKey = ApiKey::DescribeProducers;
    const VERSIONS: (i16, i16) = (0, 0);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[array(&[text(), int32s()])] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(topics[partitions[error_code]]);

    fn described_items(request: &Self::Request) -> usize {
        request.topics.iter().map(|topic| topic.partition_indexes.len()).sum()
    }

    async fn handle(
        call: &Call,
        request: DescribeProducersRequest,
    ) -> Result<DescribeProducersResponse, CloseConnection> {
        let topics = distinct_partitions(request.topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)));
        let describe = |(name, indexes): (TopicName, Vec<i32>)| {
            let partitions = indexes.into_iter().map(|index| describe_producers(call, &name, index)).collect();
            TopicResponse::default().with_name(name).with_partitions(partitions)
        };
        Ok(DescribeProducersResponse::default().with_topics(topics.into_iter().map(describe).collect()))
    }
}

fn describe_producers(call: &Call, topic: &TopicName, index: i32) -> PartitionResponse {
    let partition = PartitionResponse::default().with_partition_index(index);
    let rejected = |error: ResponseError, message: Option<String>| {
        partition.clone().with_error_code(error.code()).with_error_message(message.map(StrBytes::from_string))
    };
    let tp = match find_partition(call, &call.listener.api.image(), Operation::Read, topic, index) {
        Ok(tp) => tp,
        Err(error) => return rejected(error, None),
    };
    // Followers respond from their own logs, as in Kafka. An administrator can choose the broker to ask
    // (`DescribeProducersOptions.brokerId`).
    match call.listener.api.coordinator.describe_producers(&call.caller(), tp, true) {
        Ok(found) => partition.with_active_producers(found.into_iter().map(producer_state).collect()),
        Err(error) => rejected(error::from_code(Responder::Leader, error.code), Some(error.message)),
    }
}

fn producer_state(it: ProducerDescription) -> ProducerState {
    ProducerState::default()
        .with_producer_id(it.producer_id.get().into())
        .with_producer_epoch(it.epoch.get().into())
        .with_last_sequence(it.last_sequence.get())
        .with_last_timestamp(it.last_timestamp.get())
        .with_coordinator_epoch(it.coordinator_epoch)
        .with_current_txn_start_offset(it.transaction_start.map_or(-1, Offset::get))
}

pub(crate) struct DescribeTransactions;

impl Handler for DescribeTransactions {
    type Request = DescribeTransactionsRequest;
    type Response = DescribeTransactionsResponse;
    const KEY: ApiKey = ApiKey::DescribeTransactions;
    const VERSIONS: (i16, i16) = (0, 0);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[texts()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(transaction_states[error_code]);

    fn described_items(request: &Self::Request) -> usize {
        request.transactional_ids.len()
    }

    async fn handle(
        call: &Call,
        request: DescribeTransactionsRequest,
    ) -> Result<DescribeTransactionsResponse, CloseConnection> {
        let mut states = Vec::with_capacity(request.transactional_ids.len());
        for id in distinct(request.transactional_ids, Clone::clone) {
            states.push(describe(call, id).await);
        }
        Ok(DescribeTransactionsResponse::default().with_transaction_states(states))
    }
}

async fn describe(call: &Call, id: TransactionalId) -> TransactionState {
    let described = async {
        let id = names::transactional_id(&id)?;
        call.listener.api.coordinator.describe_transaction(&call.caller(), id).await
    };
    let described = described.await;
    let state = TransactionState::default().with_transactional_id(id).with_producer_id((-1).into());
    let found = match described {
        Ok(found) => found,
        Err(error) => return state.with_error_code(error::from_coordinator_error(&error).code()),
    };
    let image = call.listener.api.image();
    let topic = |of_topic: &[TopicPartition]| {
        let topic = image.topic(of_topic.first()?.topic)?;
        let indexes = of_topic.iter().filter_map(|tp| i32::try_from(tp.partition.get()).ok());
        let name = TopicName::from(StrBytes::from_string(topic.name.to_string()));
        Some(TopicData::default().with_topic(name).with_partitions(indexes.collect()))
    };
    let by_topic = found.partitions.chunk_by(|one, next| one.topic == next.topic).filter_map(topic);
    state
        .with_transaction_state(StrBytes::from_string(found.state.to_string()))
        .with_transaction_timeout_ms(i32::try_from(found.timeout_ms).unwrap_or(i32::MAX))
        .with_transaction_start_time_ms(found.started_at.map_or(-1, TimestampMs::get))
        .with_producer_id(found.producer.id.get().into())
        .with_producer_epoch(found.producer.epoch.get())
        .with_topics(by_topic.collect())
}

pub(crate) struct ListTransactions;

impl Handler for ListTransactions {
    type Request = ListTransactionsRequest;
    type Response = ListTransactionsResponse;
    const KEY: ApiKey = ApiKey::ListTransactions;
    const VERSIONS: (i16, i16) = (0, 2);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[texts(), int64s(), int64().since(1), text().since(2)] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code);

    fn described_items(_: &Self::Request) -> usize {
        usize::MAX
    }

    async fn handle(
        call: &Call,
        request: ListTransactionsRequest,
    ) -> Result<ListTransactionsResponse, CloseConnection> {
        let unknown = request.state_filters.iter().filter(|state| !STATES.contains(&state.as_str()));
        let response = ListTransactionsResponse::default().with_unknown_state_filters(unknown.cloned().collect());
        let pattern = request.transactional_id_pattern.as_deref().filter(|pattern| !pattern.is_empty());
        let Ok(pattern) = pattern.map(NamePattern::parse).transpose() else {
            return Ok(response.with_error_code(ResponseError::InvalidRegularExpression.code()));
        };
        let now_ms = call.listener.api.clock.timestamp().get();
        Ok(match call.listener.api.coordinator.list_transactions(&call.caller()).await {
            Err(error) => response.with_error_code(error::from_coordinator_error(&error).code()),
            Ok(found) => {
                let mut listed = Vec::new();
                for transaction in found.transactions.into_iter().filter(|it| matches_filters(&request, it, now_ms)) {
                    if let Some(pattern) = &pattern {
                        // The client chooses how long a match takes, so other tasks run in between.
                        tokio::task::yield_now().await;
                        if !pattern.matches(transaction.transactional_id.as_str()) {
                            continue;
                        }
                    }
                    listed.push(listed_transaction(transaction));
                }
                response.with_transaction_states(listed)
            }
        })
    }
}

/// Returns whether a transaction passes the filters of the request. An empty filter lets all transactions pass.
fn matches_filters(request: &ListTransactionsRequest, it: &TransactionDescription, now_ms: i64) -> bool {
    let states = &request.state_filters;
    let producers = &request.producer_id_filters;
    // A negative filter lets all transactions pass. Any other one leaves out those that are not open.
    let is_longer = || it.started_at.is_some_and(|at| now_ms.saturating_sub(at.get()) > request.duration_filter);
    (states.is_empty() || states.iter().any(|state| *state.as_str() == *it.state.to_string()))
        && (producers.is_empty() || producers.iter().any(|id| id.0 == it.producer.id.get()))
        && (request.duration_filter < 0 || is_longer())
}

fn listed_transaction(it: TransactionDescription) -> ListedTransaction {
    ListedTransaction::default()
        .with_transactional_id(TransactionalId::from(StrBytes::from_string(it.transactional_id.as_str().to_owned())))
        .with_producer_id(it.producer.id.get().into())
        .with_transaction_state(StrBytes::from_string(it.state.to_string()))
}

#[cfg(test)]
mod tests {
    use highwater_coordination::transaction::TransactionState as State;

    use super::*;

    #[test]
    fn transactions_are_filtered_by_state_producer_and_duration() {
        let open = TransactionDescription {
            transactional_id: names::transactional_id("t").unwrap(),
            producer: names::producer(7, 0).unwrap(),
            state: State::Ongoing,
            timeout_ms: 0,
            started_at: Some(TimestampMs::new(1_000)),
            partitions: Vec::new(),
        };
        let idle = TransactionDescription { state: State::Empty, started_at: None, ..open.clone() };
        let all = ListTransactionsRequest::default().with_duration_filter(-1);
        assert!(matches_filters(&all, &open, 2_000) && matches_filters(&all, &idle, 2_000));
        let ongoing = all.clone().with_state_filters(vec![StrBytes::from_static_str("Ongoing")]);
        assert!(matches_filters(&ongoing, &open, 2_000) && !matches_filters(&ongoing, &idle, 2_000));
        let other = all.clone().with_producer_id_filters(vec![8.into()]);
        assert!(!matches_filters(&other, &open, 2_000));
        let long = all.with_duration_filter(999);
        assert!(
            matches_filters(&long, &open, 2_000)
                && !matches_filters(&long, &open, 1_999)
                && !matches_filters(&long, &idle, 2_000)
        );
    }
}
