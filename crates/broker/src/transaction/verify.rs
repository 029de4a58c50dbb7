//! Asks the coordinators of transactions whether a partition is part of an open transaction. Leaders ask before they
//! take the first records of a transaction, and group coordinators before they add offsets to one. See
//! [`Verification`] for the question, and `verifications.rs` of `highwater-replica` for what depends on it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use highwater_coordination::partition_for_id;
use highwater_env::Entropy;
use highwater_limits::Backoff;
use highwater_proto::v1::coordinator_client::CoordinatorClient;
use highwater_proto::{request_error, topic_id_bytes, v1};
use highwater_replica::Partitions;
use highwater_replica::partition::{Verification, Verifier};
use highwater_transport::Peers;
use highwater_types::{ErrorCode, RequestError, TopicPartition};
use tokio::time::Instant;

const RETRY_FIRST: Duration = Duration::from_millis(5);
const RETRY_MAX: Duration = Duration::from_millis(200);
/// Time for the coordinator to be found, to load its state, and to complete the producer's previous transaction. After
/// that the records are rejected, and the producer sends them again.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks the transaction coordinators of the cluster.
#[derive(Clone)]
pub struct ClusterVerifier {
    partitions: Arc<Partitions>,
    peers: Peers,
    entropy: Arc<dyn Entropy>,
    /// The internal topic whose partition leaders are the transaction coordinators.
    topic: &'static str,
}

impl ClusterVerifier {
    pub fn new(partitions: Arc<Partitions>, peers: Peers, entropy: Arc<dyn Entropy>, topic: &'static str) -> Self {
        Self { partitions, peers, entropy, topic }
    }

    async fn ask(&self, question: &Verification) -> Result<(), RequestError> {
        let image = self.partitions.image();
        let not_available = |what: &str| RequestError::new(ErrorCode::CoordinatorNotAvailable, what);
        let topic = image.topic_by_name(self.topic).ok_or_else(|| not_available("there is no coordinator yet"))?;
        let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        let partition = partition_for_id(question.transactional_id.as_str(), count);
        let coordinates = topic.partition(partition);
        let leader = coordinates.and_then(|state| state.leader()).and_then(|leader| image.broker(leader));
        let leader = leader.ok_or_else(|| not_available("the coordinator's partition has no leader now"))?;
        let mut client = CoordinatorClient::new(self.peers.channel(&leader.internal_endpoint));
        let request = v1::AddPartitionsToTransactionRequest {
            transactional_id: question.transactional_id.as_str().to_owned(),
            producer_id: question.producer.id.get(),
            producer_epoch: question.producer.epoch.get().into(),
            partitions: vec![v1::TopicPartitions {
                topic_id: topic_id_bytes(question.partition.topic),
                partitions: vec![question.partition.partition.get()],
            }],
            verify_only: !question.joins,
            group_id: String::new(),
        };
        let led = [TopicPartition::new(topic.id, partition)];
        let call = client.add_partitions_to_transaction(request);
        match super::until_replaced(&self.partitions, leader.id, &led, call).await {
            Ok(_) => Ok(()),
            Err(status) => Err(request_error(&status)),
        }
    }
}

impl Verifier for ClusterVerifier {
    fn verify(&self, question: Verification) -> BoxFuture<'static, Result<(), RequestError>> {
        let this = self.clone();
        Box::pin(async move {
            let entropy = Arc::clone(&this.entropy);
            let ask = || {
                let this = this.clone();
                let question = question.clone();
                Box::pin(async move { this.ask(&question).await }) as BoxFuture<'static, _>
            };
            until_response(entropy, ask).await
        })
    }
}

/// Asks until there is a response, for [`VERIFY_TIMEOUT`] at most. Errors that can't be retried count as a response.
/// Repeating the question does no harm, because it adds the partition to the transaction only once.
async fn until_response(
    entropy: Arc<dyn Entropy>,
    ask: impl Fn() -> BoxFuture<'static, Result<(), RequestError>>,
) -> Result<(), RequestError> {
    let until = Instant::now() + VERIFY_TIMEOUT;
    let mut pause = Backoff::with_half_jitter(RETRY_FIRST, RETRY_MAX);
    loop {
        let error = match tokio::time::timeout_at(until, ask()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) if !error.code.is_retriable() => return Err(error),
            Ok(Err(error)) => error,
            Err(_) => return Err(no_response("it did not respond")),
        };
        let again = Instant::now() + pause.next(&*entropy);
        if again >= until {
            return Err(match error.code {
                // The producer's previous transaction is not complete yet. The producer should learn of this.
                ErrorCode::ConcurrentTransactions => error,
                _ => no_response(&error.message),
            });
        }
        tokio::time::sleep_until(again).await;
    }
}

/// Returns the error for a question without a response. It is certain that nothing was appended, even if the outcome of
/// the question itself is unknown.
fn no_response(why: &str) -> RequestError {
    let message = format!(
        "the transaction's coordinator could not be asked within {VERIFY_TIMEOUT:?}, so nothing was written; \
         try again: {why}"
    );
    RequestError::new(ErrorCode::CoordinatorNotAvailable, message)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use highwater_env::SeededEntropy;

    use super::*;

    /// Lets the coordinator send these responses, and the last one forever. Returns how often it was asked, and the
    /// result.
    async fn ask_until_response(responses: &[Result<(), ErrorCode>]) -> (usize, Result<(), ErrorCode>) {
        let asked = AtomicUsize::new(0);
        let ask = || {
            let n = asked.fetch_add(1, Ordering::Relaxed);
            let response = responses.get(n).or(responses.last()).copied().expect("a response");
            Box::pin(async move { response.map_err(|code| RequestError::new(code, "scripted")) })
                as BoxFuture<'static, _>
        };
        let result = until_response(Arc::new(SeededEntropy::new(1)), ask).await;
        (asked.load(Ordering::Relaxed), result.map_err(|error| error.code))
    }

    #[tokio::test(start_paused = true)]
    async fn the_coordinator_is_asked_until_its_response_is_final() {
        let wait = Err(ErrorCode::ConcurrentTransactions);
        let moved = Err(ErrorCode::NotCoordinator);
        let broken = Err(ErrorCode::Unavailable);
        assert_eq!(ask_until_response(&[wait, moved, broken, Ok(())]).await, (4, Ok(())));
        let fenced = Err(ErrorCode::InvalidProducerEpoch);
        assert_eq!(ask_until_response(&[wait, fenced, Ok(())]).await, (2, fenced));
        // The leader appends nothing until the coordinator responds, so the outcome is known.
        assert_eq!(ask_until_response(&[broken]).await.1, Err(ErrorCode::CoordinatorNotAvailable));
        assert_eq!(ask_until_response(&[wait]).await.1, wait);
    }

    #[tokio::test(start_paused = true)]
    async fn a_coordinator_that_does_not_respond_is_asked_no_longer_than_the_timeout() {
        let start = Instant::now();
        let result = until_response(Arc::new(SeededEntropy::new(1)), || Box::pin(std::future::pending())).await;
        assert_eq!(result.unwrap_err().code, ErrorCode::CoordinatorNotAvailable);
        assert_eq!(start.elapsed(), VERIFY_TIMEOUT);
    }
}
