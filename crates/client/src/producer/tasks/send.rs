//! Sends the batches for one broker: fills requests, keeps several in flight on one stream, and handles the responses.
//!
//! Invariant: each batch that was taken from the accumulator is given back exactly once, settled or to be tried again,
//! whatever happens to the stream.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use highwater_limits::Backoff;
use highwater_proto::{PartitionKey as _, error_from_status, topic_id_bytes, v1};
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerId, ErrorCode, LeaderEpoch, Offset, Outcome, TimestampMs, TopicPartition};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Status;

use crate::deadline::deadline_after;
use crate::error::is_access_denial;
use crate::producer::Acks;
use crate::producer::accumulator::{Outgoing, QueueIndex};
use crate::producer::batch::Batch;
use crate::producer::delivery::Acknowledged;
use crate::producer::failure::{AttemptFailure, expired_error};
use crate::producer::shared::ProducerShared;
use crate::producer::tasks::produce_stream::{ProduceStream, StreamEvent, next_event};

/// A request gives the broker a timeout. Its response may take so much longer.
pub(crate) const RESPONSE_GRACE: Duration = Duration::from_secs(1);
/// The time that a deposed leader has to respond, before the partition's batches are sent to the new leader.
pub(crate) const DEPOSED_GRACE: Duration = Duration::from_millis(500);
/// The time that the broker has to end the stream, after the producer has ended its side.
const END_GRACE: Duration = Duration::from_secs(5);

/// The task that sends to one broker.
pub(crate) struct Sender {
    shared: Arc<ProducerShared>,
    broker: BrokerId,
    wake: Arc<Notify>,
    stream: Option<ProduceStream>,
    in_flight: VecDeque<InFlightRequest>,
    next_request: u64,
    backoff: Backoff,
    reconnect_at: Option<Instant>,
    /// The metadata refresh after which the leader epochs of the requests in flight were last checked.
    metadata_refreshes: u64,
    /// When the last request was sent.
    sent_at: Instant,
}

/// A request that awaits its response.
struct InFlightRequest {
    request: u64,
    deadline: Instant,
    partitions: Vec<SentPartition>,
}

/// The batches of one partition in a request.
struct SentPartition {
    queue_index: QueueIndex,
    id: TopicPartition,
    epoch: LeaderEpoch,
    batches: Vec<Batch>,
    /// Set once the partition has a newer leader epoch: its batches are given up if no response has come until then.
    give_up_at: Option<Instant>,
}

/// An event that the sender task waits for.
enum Event {
    Stream(StreamEvent),
    Timer,
    Woken,
}

impl Sender {
    pub fn new(shared: Arc<ProducerShared>, broker: BrokerId, wake: Arc<Notify>) -> Self {
        let backoff = Backoff::new(shared.config.retry_backoff, shared.config.retry_backoff_max);
        Self {
            shared,
            broker,
            wake,
            stream: None,
            in_flight: VecDeque::new(),
            next_request: 1,
            backoff,
            reconnect_at: None,
            metadata_refreshes: 0,
            sent_at: Instant::now(),
        }
    }

    /// Runs until the producer is closed and everything is settled.
    pub async fn run(mut self) {
        let mut done = self.shared.done.subscribe();
        let wake = Arc::clone(&self.wake);
        loop {
            let mut next = self.send_due_requests();
            self.find_deposed_partitions();
            for request in &self.in_flight {
                next = Some(request.next_deadline().min(next.unwrap_or(request.deadline)));
            }
            let idle_deadline = self.idle_deadline();
            next = next.into_iter().chain(idle_deadline).min();
            let timer = sleep_until(next.unwrap_or_else(|| Instant::now() + Duration::from_secs(3600)));
            let event = tokio::select! {
                biased;
                event = next_event(self.stream.as_mut()) => Event::Stream(event),
                () = wake.notified() => Event::Woken,
                () = timer => Event::Timer,
                _ = done.wait_for(|done| *done) => break,
            };
            match event {
                Event::Stream(StreamEvent::Response(response)) => self.on_response(*response),
                Event::Stream(StreamEvent::Ended(status)) => self.on_stream_end(&status),
                Event::Stream(StreamEvent::RequestTaken) => self.settle_without_response(),
                Event::Timer if idle_deadline.is_some_and(|at| at <= Instant::now()) => {
                    self.end_stream().await;
                    self.stream = None;
                }
                Event::Timer => self.on_timer(),
                Event::Woken => {}
            }
        }
        self.end_stream().await;
    }

    /// Returns when to close the stream if nothing is sent until then. A broker serves a bounded number of streams, so
    /// idle ones are closed.
    fn idle_deadline(&self) -> Option<Instant> {
        let is_idle = self.stream.is_some() && self.in_flight.is_empty();
        is_idle.then(|| deadline_after(self.sent_at, self.shared.config.idle_timeout))
    }

    /// Sends requests until nothing is due or enough are in flight. Returns when more will be due.
    fn send_due_requests(&mut self) -> Option<Instant> {
        let now = Instant::now();
        if let Some(at) = self.reconnect_at {
            if at > now {
                return Some(at);
            }
            self.reconnect_at = None;
        }
        while self.in_flight.len() < self.shared.config.in_flight_max {
            let (outgoing, next) = self.shared.take_request(self.broker, now);
            if outgoing.is_empty() {
                return next;
            }
            if self.stream.is_none() && !self.open_stream() {
                self.return_unsent(outgoing);
                return self.reconnect_at;
            }
            self.send(outgoing, now);
        }
        None
    }

    /// Opens a stream to the broker. Returns false if the broker's address is not known.
    fn open_stream(&mut self) -> bool {
        let Some(stream) = self.shared.client.channel_for_stream(self.broker) else {
            self.reconnect_at = Some(Instant::now() + self.backoff.next(&*self.shared.client.env.entropy));
            return false;
        };
        self.stream = Some(ProduceStream::open(stream));
        true
    }

    fn return_unsent(&self, outgoing: Vec<Outgoing>) {
        let failure = AttemptFailure {
            code: ErrorCode::LeaderNotAvailable,
            message: format!("the address of broker {} is not known", self.broker).into(),
            outcome: Outcome::NotApplied,
            retriable: true,
            from_broker: false,
        };
        for out in outgoing {
            self.shared.on_attempt_failed(out.queue_index, out.batches, &failure);
        }
    }

    /// Sends a request with these batches.
    fn send(&mut self, outgoing: Vec<Outgoing>, now: Instant) {
        let Some(stream) = &self.stream else { return self.return_unsent(outgoing) };
        let config = &self.shared.config;
        // No batch needs a response after its deadline, so the broker need not wait for longer.
        let deadlines = outgoing.iter().flat_map(|out| &out.batches).map(|batch| batch.deadline);
        let left = deadlines.max().map_or(Duration::ZERO, |deadline| deadline.saturating_duration_since(now));
        let wait = config.request_timeout.min(left).max(Duration::from_millis(1));
        let mut request = v1::ProduceRequest {
            transactional_id: self.shared.transactional_id.clone(),
            request_id: self.next_request,
            acks: v1::Acks::from(config.acks).into(),
            timeout_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
            partitions: Vec::with_capacity(outgoing.len()),
        };
        let mut payloads = Vec::with_capacity(outgoing.len());
        let mut partitions = Vec::with_capacity(outgoing.len());
        for out in outgoing {
            let Some((partition, payload)) = encode_batches(&self.shared, out) else { continue };
            request.partitions.push(v1::ProducePartition {
                topic_id: topic_id_bytes(partition.id.topic),
                partition: partition.id.partition.get(),
                leader_epoch: partition.epoch.get(),
                records: bytes::Bytes::new(),
            });
            payloads.push(payload);
            partitions.push(partition);
        }
        if partitions.is_empty() {
            return;
        }
        stream.outbox.push(&request, &payloads);
        self.sent_at = now;
        self.next_request += 1;
        self.in_flight.push_back(InFlightRequest {
            request: request.request_id,
            deadline: now + wait + RESPONSE_GRACE,
            partitions,
        });
    }

    /// Finds the partitions in flight that have a new leader. The old leader gets [`DEPOSED_GRACE`] to respond.
    fn find_deposed_partitions(&mut self) {
        let metadata_refreshes = self.shared.metadata_refreshes();
        if metadata_refreshes == self.metadata_refreshes || self.in_flight.is_empty() {
            return;
        }
        self.metadata_refreshes = metadata_refreshes;
        let give_up_at = Instant::now() + DEPOSED_GRACE;
        let accumulator = self.shared.lock();
        for partition in self.in_flight.iter_mut().flat_map(|request| &mut request.partitions) {
            if partition.give_up_at.is_none() && accumulator.has_newer_epoch(partition.queue_index, partition.epoch) {
                partition.give_up_at = Some(give_up_at);
            }
        }
    }

    /// Handles the response to a request.
    fn on_response(&mut self, response: v1::ProduceResponse) {
        self.backoff.reset();
        let Some(index) = self.in_flight.iter().position(|request| request.request == response.request_id) else {
            return;
        };
        let Some(request) = self.in_flight.remove(index) else { return };
        if let Some(error) = &response.error {
            let failure = failure_from_broker(error);
            for partition in request.partitions {
                self.shared.on_attempt_failed(partition.queue_index, partition.batches, &failure);
            }
            return;
        }
        let mut results: Vec<_> = response.partitions.into_iter().map(Some).collect();
        for (index, partition) in request.partitions.into_iter().enumerate() {
            // The response usually has the partitions in the request's order.
            let is_it = |result: &Option<v1::ProducePartitionResult>| {
                result.as_ref().is_some_and(|result| result.topic_partition().is_ok_and(|id| id == partition.id))
            };
            let found =
                if results.get(index).is_some_and(is_it) { Some(index) } else { results.iter().position(is_it) };
            match found.and_then(|at| results[at].take()) {
                Some(result) => self.on_partition_result(partition, &result),
                None => {
                    let error =
                        v1::Error::new(ErrorCode::RequestTimedOut, "the broker's response does not have the partition");
                    self.shared.on_attempt_failed(
                        partition.queue_index,
                        partition.batches,
                        &failure_from_broker(&error),
                    );
                }
            }
        }
    }

    /// Handles the result of one partition.
    fn on_partition_result(&self, partition: SentPartition, result: &v1::ProducePartitionResult) {
        if let Some(error) = &result.error {
            if let Some(fault) = &result.fault
                && !error.retriable
                // If a record of a transaction fails, the transaction is aborted as a whole.
                && self.shared.transactional_id.is_empty()
            {
                return self.on_batch_fault(partition, error, fault);
            }
            reach::mark_if(error.error_code() == ErrorCode::UnknownPartition, Mark::BrokerLacksNewPartition);
            self.shared.on_attempt_failed(partition.queue_index, partition.batches, &failure_from_broker(error));
            // Applied after the failure: the new leader ends the pause before the next attempt.
            self.shared.client.apply_leader_hint(partition.id, error);
            return;
        }
        let mut next = Offset::new(result.base_offset);
        let append_time = Some(result.log_append_time_ms).filter(|time| *time > 0).map(TimestampMs::new);
        let at = |batch: &Batch| {
            let base_offset = Some(next);
            next = next.plus(batch.records.into());
            Acknowledged { base_offset, append_time }
        };
        self.settle_stored(partition, at);
    }

    /// Handles a rejection that one batch caused, after which nothing was written. Only the records at fault fail. If
    /// the leader names none, or they can't be removed, their batch fails.
    fn on_batch_fault(&self, mut partition: SentPartition, error: &v1::Error, fault: &v1::BatchFault) {
        let failure = failure_from_broker(error);
        let mut position = 0;
        let begins_there = |batch: &Batch| {
            let begin = position;
            position += batch.size() as u64;
            begin == fault.position
        };
        let Some(index) = partition.batches.iter().position(begins_there) else {
            return self.shared.on_attempt_failed(partition.queue_index, partition.batches, &failure);
        };
        let mut batch = partition.batches.remove(index);
        let given_up = if batch.remove_rejected(&fault.records, failure.code, self.shared.config.compression_level) {
            partition.batches.insert(index, batch);
            None
        } else {
            Some(batch)
        };
        self.shared.on_batch_rejected(partition.queue_index, given_up, partition.batches, &failure);
    }

    /// Settles the partition's batches as stored. `at` returns where each of them is.
    fn settle_stored(&self, partition: SentPartition, mut at: impl FnMut(&Batch) -> Acknowledged) {
        self.shared.lock().on_success(partition.queue_index);
        let settled = partition.batches.into_iter().map(|batch| {
            let at = at(&batch);
            (batch, Ok(at))
        });
        self.shared.settle(settled.collect());
    }

    /// Settles the requests that the transport has taken, if `acks=none`: no response will come.
    fn settle_without_response(&mut self) {
        if self.shared.config.acks != Acks::None {
            return;
        }
        let taken = self.stream.as_ref().map_or(0, |stream| stream.outbox.last_taken());
        while self.in_flight.front().is_some_and(|request| request.request <= taken) {
            for partition in self.in_flight.pop_front().into_iter().flat_map(|request| request.partitions) {
                self.settle_stored(partition, |_| Acknowledged { base_offset: None, append_time: None });
            }
        }
    }

    /// Handles the end of the stream. Requests that the transport had taken may be in the log. The others certainly are
    /// not.
    fn on_stream_end(&mut self, status: &Status) {
        if let Some(stream) = &self.stream {
            // After this, the transport takes nothing more.
            stream.outbox.abort();
        }
        self.settle_without_response();
        let error = error_from_status(status);
        let taken = self.stream.as_ref().map_or(0, |stream| stream.outbox.last_taken());
        self.stream = None;
        tracing::debug!(broker = %self.broker, %status, requests = self.in_flight.len(), "the produce stream failed");
        self.reconnect_at = Some(Instant::now() + self.backoff.next(&*self.shared.client.env.entropy));
        let code = error.error_code();
        let is_rejected = is_access_denial(code);
        let message = if is_rejected { error.message } else { format!("broker {}: {}", self.broker, error.message) };
        let message: Arc<str> = message.into();
        for request in std::mem::take(&mut self.in_flight) {
            // A broker checks the credentials before it reads the stream.
            let was_read = request.request <= taken && code != ErrorCode::AuthenticationFailed;
            let failure = AttemptFailure {
                code,
                message: Arc::clone(&message),
                outcome: if was_read { Outcome::Unknown } else { Outcome::NotApplied },
                // Another attempt, or another leader, may succeed. A server without this service never will, and
                // neither will one that rejects the user.
                retriable: code != ErrorCode::Unsupported && !is_rejected,
                from_broker: false,
            };
            for partition in request.partitions {
                self.shared.on_attempt_failed(partition.queue_index, partition.batches, &failure);
            }
        }
    }

    /// Handles everything in flight whose time has run out: requests, partitions with a new leader, and batches.
    fn on_timer(&mut self) {
        let now = Instant::now();
        if self.in_flight.iter().any(|request| request.deadline <= now) {
            // A broker responds in time if it can. So the stream or the broker is stuck.
            let waited = self.shared.config.request_timeout;
            return self.on_stream_end(&Status::deadline_exceeded(format!("no response within {waited:?}")));
        }
        let deposed = AttemptFailure {
            code: ErrorCode::NotLeader,
            message: format!("broker {} does not lead the partition any more, and did not respond", self.broker).into(),
            outcome: Outcome::Unknown,
            retriable: true,
            from_broker: false,
        };
        for request in &mut self.in_flight {
            let given_up =
                request.partitions.extract_if(.., |partition| partition.give_up_at.is_some_and(|at| at <= now));
            for partition in given_up {
                self.shared.on_attempt_failed(partition.queue_index, partition.batches, &deposed);
            }
            let is_due = |batch: &Batch| batch.deadline <= now && !batch.completion.is_settled();
            if !request.partitions.iter().flat_map(|partition| &partition.batches).any(is_due) {
                continue;
            }
            if self.stream.as_ref().is_some_and(|stream| stream.outbox.retract(request.request)) {
                let unsent = AttemptFailure {
                    code: ErrorCode::Unavailable,
                    message: format!("the connection to broker {} does not accept data", self.broker).into(),
                    outcome: Outcome::NotApplied,
                    retriable: true,
                    from_broker: false,
                };
                for partition in request.partitions.drain(..) {
                    self.shared.on_attempt_failed(partition.queue_index, partition.batches, &unsent);
                }
                continue;
            }
            for batch in
                request.partitions.iter_mut().flat_map(|partition| &mut partition.batches).filter(|batch| is_due(batch))
            {
                // The request is on its way: the batch may still be written.
                batch.maybe_applied = true;
                self.shared.settle_in_flight(batch, Err(expired_error(batch, None)));
            }
        }
        self.in_flight.retain(|request| !request.partitions.is_empty());
    }

    /// Ends the stream, and waits until the broker has read everything that was sent.
    async fn end_stream(&mut self) {
        let Some(stream) = &mut self.stream else { return };
        stream.outbox.finish();
        let until_the_end = async { while !matches!(next_event(self.stream.as_mut()).await, StreamEvent::Ended(_)) {} };
        // If the broker takes longer, nothing is lost: all batches are settled.
        let _ = timeout(END_GRACE, until_the_end).await;
    }
}

impl InFlightRequest {
    /// Returns when something in this request has to be given up.
    fn next_deadline(&self) -> Instant {
        let give_up = self.partitions.iter().filter_map(|partition| partition.give_up_at);
        let batches = self.partitions.iter().flat_map(|partition| &partition.batches);
        let open = batches.filter(|batch| !batch.completion.is_settled()).map(|batch| batch.deadline);
        give_up.chain(open).fold(self.deadline, Instant::min)
    }
}

/// Encodes the batches of one partition, which compresses them. Holds no lock. If a batch can't be encoded, only that
/// batch fails.
fn encode_batches(shared: &ProducerShared, out: Outgoing) -> Option<(SentPartition, Vec<bytes::Bytes>)> {
    let mut payload = Vec::with_capacity(out.batches.len());
    let mut batches = Vec::with_capacity(out.batches.len());
    let mut rest = out.batches.into_iter();
    while let Some(mut batch) = rest.next() {
        match batch.encode() {
            Ok(bytes) => {
                batch.attempts += 1;
                payload.push(bytes);
                batches.push(batch);
            }
            Err(error) => {
                let failure = batch.to_error(error.code(), error.to_string(), Outcome::NotApplied);
                shared.lock().on_encoding_failure(out.queue_index, &batch, rest.collect());
                shared.settle(vec![(batch, Err(failure))]);
                break;
            }
        }
    }
    if batches.is_empty() {
        shared.lock().on_success(out.queue_index);
        return None;
    }
    let id = TopicPartition::new(out.topic_id, out.partition);
    Some((SentPartition { queue_index: out.queue_index, id, epoch: out.epoch, batches, give_up_at: None }, payload))
}

/// Converts a broker's error.
fn failure_from_broker(error: &v1::Error) -> AttemptFailure {
    let outcome = if error.outcome_unknown { Outcome::Unknown } else { Outcome::NotApplied };
    AttemptFailure {
        code: error.error_code(),
        message: error.message.as_str().into(),
        outcome,
        retriable: error.retriable,
        from_broker: true,
    }
}
