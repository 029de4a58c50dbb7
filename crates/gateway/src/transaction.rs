//! The transactions that the gateway runs for its clients: for publishers with an id, and for subscribers.

use std::collections::VecDeque;
use std::time::Duration;

use highwater_client::{
    Delivery, ErrorCode, ProduceError, ProducerConfig, TopicRef, Transaction, TransactionalConfig,
    TransactionalProducer,
};
use highwater_proto::v1;
use highwater_security::Relay;
use highwater_types::PUBLISHER_PREFIX;

use crate::caller::Caller;
use crate::error::IntoError as _;
use crate::state::{DELIVERY_TIMEOUT, GatewayState};
use crate::wire;

/// A broker that dies during a request leaves its transaction open. Readers of committed records then wait for this
/// long, unless the client continues at another broker.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the transactional id of a publisher for one topic.
///
/// The separator is a slash, which neither publishers' ids nor topics can have, so the last slash always separates the
/// topic. With a dot, publisher `a.b` with topic `c` would share its id with publisher `a` and topic `b.c`, and they
/// would fence each other forever.
pub(crate) fn id_of(publisher: &str, topic: &str) -> String {
    format!("{PUBLISHER_PREFIX}{publisher}/{topic}")
}

/// Opens a producer with the permissions of `caller`. It fences the previous one with this transactional id.
pub(crate) async fn open_producer(
    state: &GatewayState,
    caller: &Caller,
    id: String,
) -> Result<TransactionalProducer, v1::Error> {
    let client = caller.cluster_client(state.node_client().await?, Relay::Publisher);
    let producer =
        ProducerConfig::default().buffer_bytes(state.producer_buffer_bytes()).delivery_timeout(DELIVERY_TIMEOUT);
    let config = TransactionalConfig::new(id).timeout(TIMEOUT).producer(producer);
    client.transactional_producer(config).await.map_err(|error| error.into_error())
}

/// Hands records to a transaction, as far as possible all at once.
pub(crate) async fn send(
    transaction: &Transaction<'_>,
    topic: &str,
    records: &[v1::PublishRecord],
) -> Result<Vec<Delivery>, ProduceError> {
    let topic = TopicRef::from(topic);
    let mut waiting: VecDeque<_> =
        records.iter().map(|record| wire::to_producer_record(&topic, record.clone())).collect();
    let mut deliveries = Vec::with_capacity(records.len());
    loop {
        for accepted in transaction.send_without_waiting(&mut waiting) {
            deliveries.push(accepted?);
        }
        let Some(record) = waiting.pop_front() else { return Ok(deliveries) };
        deliveries.push(transaction.send(record).await?);
    }
}

/// Returns the error of a request whose transaction was aborted because of one of its records.
pub(crate) fn aborted(cause: ProduceError) -> v1::Error {
    let message = format!("no record of the request is stored: {}", cause.message);
    let is_fenced = is_fencing(cause.code);
    let error = cause.into_error();
    v1::Error { message, outcome_unknown: false, retriable: error.retriable || is_fenced, ..error }
}

/// Returns whether a record was rejected because another broker has the transactional id now.
pub(crate) fn is_fencing(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::ProducerFenced | ErrorCode::InvalidProducerEpoch | ErrorCode::InvalidProducerIdMapping)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_publishers_share_a_transactional_id() {
        assert_ne!(id_of("a.b", "c"), id_of("a", "b.c"));
    }
}
