//! The produce requests of one connection that have no response yet, in any protocol.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use highwater_types::TopicPartition;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Deadlines;
use crate::produce::{PendingProduce, ProduceReply, ProduceResult};

/// A produce request that was handed to the partitions.
pub struct OpenProduceRequest<Context> {
    pub pending: Arc<PendingProduce>,
    /// The request's part of [`OpenProduceRequests::bytes`].
    pub bytes: usize,
    pub arrived: Instant,
    /// The time at which the request gets a response in any case. Records that are not acknowledged by then have an
    /// unknown outcome.
    pub deadline: Instant,
    /// The context that the protocol needs to encode the response.
    pub context: Context,
}

/// A produce request with its response.
#[derive(Debug)]
pub struct CompletedProduceRequest<Context> {
    pub context: Context,
    /// The time since the request arrived.
    pub took: Duration,
    /// One result for each partition, in the order of the request.
    pub results: Vec<(TopicPartition, ProduceResult)>,
}

/// The open produce requests of one connection, by token. One timer serves all of them.
///
/// To add a request:
/// 1. Take a [`next_token`](Self::next_token). Tokens grow, so their order is that of the requests.
/// 2. Call [`RecordRequests::produce`](crate::RecordRequests::produce) with that token and
///    [`responses`](Self::responses).
/// 3. [`add`](Self::add) the request. Its response may have arrived already.
///
/// Whenever [`wait_for_response`](Self::wait_for_response) returns, one more request gets a response. A protocol can
/// then send the responses in either order:
/// - as they come, with [`remove_completed`](Self::remove_completed);
/// - in the order of the requests, with [`remove_first_if_completed`](Self::remove_first_if_completed). Example:
///   requests 1, 2 and 3 are open, and 2 gets its response first. It is kept until 1 gets a response; then both can be
///   sent.
///
/// When this is dropped, because the client is gone, all requests are given up. So they do not keep their share of the
/// broker's produce budget.
pub struct OpenProduceRequests<Context> {
    open: BTreeMap<u64, OpenEntry<Context>>,
    bytes: usize,
    deadlines: Deadlines,
    next_token: u64,
    received: mpsc::UnboundedReceiver<ProduceReply>,
    responses: mpsc::UnboundedSender<ProduceReply>,
}

struct OpenEntry<Context> {
    request: OpenProduceRequest<Context>,
    /// `None`: the request has no response yet.
    results: Option<Vec<(TopicPartition, ProduceResult)>>,
}

impl<Context> Default for OpenProduceRequests<Context> {
    fn default() -> Self {
        let (responses, received) = mpsc::unbounded_channel();
        Self { open: BTreeMap::new(), bytes: 0, deadlines: Deadlines::default(), next_token: 0, received, responses }
    }
}

impl<Context> Drop for OpenProduceRequests<Context> {
    fn drop(&mut self) {
        self.open.values().for_each(|entry| entry.request.pending.expire());
    }
}

impl<Context> OpenProduceRequests<Context> {
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns the size of all requests that were not removed yet.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns a token for the next request.
    pub fn next_token(&mut self) -> u64 {
        let token = self.next_token;
        self.next_token += 1;
        token
    }

    /// Returns where the responses of the requests must be sent.
    pub fn responses(&self) -> &mpsc::UnboundedSender<ProduceReply> {
        &self.responses
    }

    /// Adds a request that was handed to the partitions.
    pub fn add(&mut self, request: OpenProduceRequest<Context>) {
        let token = request.pending.token();
        if !request.pending.is_completed() {
            self.deadlines.add(request.deadline, token);
        }
        self.bytes += request.bytes;
        self.open.insert(token, OpenEntry { request, results: None });
    }

    /// Waits until one more request gets a response, and returns its token. Gives up requests whose deadline passes.
    /// Waits forever if no request is open. The future can be dropped at any time without losing a response.
    pub async fn wait_for_response(&mut self) -> u64 {
        loop {
            tokio::select! {
                biased;
                // The channel never closes, because `responses` is one of its senders.
                Some(ProduceReply { token, results }) = self.received.recv() => {
                    if let Some(entry) = self.open.get_mut(&token) {
                        self.deadlines.remove(entry.request.deadline, token);
                        entry.results = Some(results);
                        return token;
                    }
                }
                token = self.deadlines.next() => {
                    if let Some(entry) = self.open.get(&token) {
                        entry.request.pending.expire();
                    }
                }
            }
        }
    }

    /// Removes the request `token`. Returns `None` if it has no response yet.
    pub fn remove_completed(&mut self, token: u64) -> Option<CompletedProduceRequest<Context>> {
        let results = self.open.get_mut(&token)?.results.take()?;
        let OpenProduceRequest { bytes, arrived, context, .. } = self.open.remove(&token)?.request;
        self.bytes -= bytes;
        Some(CompletedProduceRequest { context, took: arrived.elapsed(), results })
    }

    /// Removes the oldest request. Returns `None` if it has no response yet, even if later requests have theirs.
    pub fn remove_first_if_completed(&mut self) -> Option<CompletedProduceRequest<Context>> {
        let (&token, _) = self.open.first_key_value()?;
        self.remove_completed(token)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use highwater_types::{ErrorCode, LeaderEpoch, Offset, PartitionId, TopicId};
    use tokio::sync::Semaphore;

    use super::*;
    use crate::produce::Produced;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Requests of 10 bytes for one partition each. A request's context is its number.
    #[derive(Default)]
    struct Connection {
        requests: OpenProduceRequests<u32>,
        pending: Vec<Arc<PendingProduce>>,
    }

    impl Connection {
        fn with_requests(count: u32) -> Self {
            let mut this = Self::default();
            for number in 0..count {
                let pending = this.hand_to_partition(None);
                this.add(pending, number);
            }
            this
        }

        fn hand_to_partition(&mut self, permit: Option<tokio::sync::OwnedSemaphorePermit>) -> Arc<PendingProduce> {
            let token = self.requests.next_token();
            let tp = TopicPartition::new(TopicId::from_u128(1), PartitionId::new(0));
            PendingProduce::new(token, std::iter::once(tp), permit, self.requests.responses().clone(), None)
        }

        fn add(&mut self, pending: Arc<PendingProduce>, number: u32) {
            self.pending.push(Arc::clone(&pending));
            let arrived = Instant::now();
            let deadline = arrived + TIMEOUT;
            self.requests.add(OpenProduceRequest { pending, bytes: 10, arrived, deadline, context: number });
        }

        fn acknowledge(&self, number: usize) {
            self.pending[number].complete(0, Ok(produced()));
        }
    }

    fn produced() -> Produced {
        Produced {
            base_offset: Offset::ZERO,
            append_time: None,
            log_start: Offset::ZERO,
            leader_epoch: LeaderEpoch::FIRST,
            is_duplicate: false,
        }
    }

    #[tokio::test]
    async fn responses_can_be_taken_in_the_order_in_which_they_come() {
        let mut connection = Connection::with_requests(3);
        for number in [2, 0, 1] {
            connection.acknowledge(number);
        }
        let requests = &mut connection.requests;
        let mut order = Vec::new();
        while !requests.is_empty() {
            let token = requests.wait_for_response().await;
            order.push(requests.remove_completed(token).unwrap().context);
            assert_eq!(requests.bytes(), 30 - 10 * order.len());
        }
        assert_eq!(order, [2, 0, 1]);
        assert!(requests.wait_for_response().now_or_never().is_none());
    }

    #[tokio::test]
    async fn responses_can_be_taken_in_the_order_of_the_requests() {
        let mut connection = Connection::with_requests(3);
        connection.acknowledge(1);
        connection.requests.wait_for_response().await;
        assert!(connection.requests.remove_first_if_completed().is_none(), "request 0 has no response yet");
        assert_eq!(connection.requests.bytes(), 30);
        connection.acknowledge(0);
        connection.requests.wait_for_response().await;
        let mut next = || connection.requests.remove_first_if_completed().map(|responded| responded.context);
        assert_eq!([next(), next(), next()], [Some(0), Some(1), None]);
        assert_eq!(connection.requests.bytes(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_gets_a_response_at_its_deadline_and_its_outcome_is_unknown() {
        let mut connection = Connection::with_requests(2);
        let start = Instant::now();
        connection.acknowledge(0);
        let token = connection.requests.wait_for_response().await;
        assert_eq!(connection.requests.remove_completed(token).unwrap().context, 0);
        assert_eq!(start.elapsed(), Duration::ZERO);
        let token = connection.requests.wait_for_response().await;
        let responded = connection.requests.remove_completed(token).unwrap();
        assert_eq!((responded.context, responded.took), (1, TIMEOUT));
        assert_eq!(responded.results[0].1.as_ref().unwrap_err().code(), ErrorCode::RequestTimedOut);
        connection.acknowledge(1);
        assert!(connection.requests.wait_for_response().now_or_never().is_none(), "no request gets two responses");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_gets_a_response_before_it_is_added_is_not_lost() {
        let mut connection = Connection::default();
        let pending = connection.hand_to_partition(None);
        pending.complete(0, Ok(produced()));
        connection.add(pending, 7);
        let start = Instant::now();
        connection.requests.wait_for_response().await;
        assert_eq!(connection.requests.remove_first_if_completed().unwrap().context, 7);
        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    #[tokio::test]
    async fn requests_of_a_client_that_is_gone_give_back_their_share_of_the_budget() {
        let budget = Arc::new(Semaphore::new(1));
        let mut connection = Connection::default();
        let permit = Arc::clone(&budget).try_acquire_owned().unwrap();
        let pending = connection.hand_to_partition(Some(permit));
        connection.add(pending, 0);
        assert_eq!(budget.available_permits(), 0);
        let Connection { requests, pending } = connection;
        drop(requests);
        assert!(pending[0].is_completed());
        assert_eq!(budget.available_permits(), 1);
    }
}
