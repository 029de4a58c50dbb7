//! Fetches from one broker, ahead of the application's polls.
//!
//! A request asks for every partition that has room in the buffer, and may wait at the broker for new records.
//! Partitions that get room meanwhile go into another request. Fetching changes nothing at the broker, so a failed
//! request can simply be repeated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use highwater_limits::Backoff;
use highwater_proto::{Inbound, MESSAGE_SIZE_MAX, PartitionKey as _, error_from_status, topic_id_bytes, v1};
use highwater_types::{BrokerId, IsolationLevel, Offset, TopicPartition};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use crate::channels::StreamChannel;
use crate::consumer::aborted::AbortedTransactions;
use crate::consumer::assignment::RequestedPartition;
use crate::consumer::shared::ConsumerShared;
use crate::deadline::deadline_after;
use crate::error::is_access_denial;
use crate::offsets;
use crate::read_memory::{FetchSizer, Reservation};

/// A broker may wait for records for `fetch_wait_max`. After that, its stream may be silent for this long.
const RESPONSE_GRACE: Duration = Duration::from_secs(10);
/// The most requests in flight. Each asks for other partitions, so more would be of little use.
const REQUESTS_MAX: usize = 8;
/// The pause between two checks whether the client's readers have memory again.
const MEMORY_PAUSE: Duration = Duration::from_millis(50);

/// The task that fetches from one broker.
pub(crate) struct Fetcher {
    shared: Arc<ConsumerShared>,
    broker: BrokerId,
    wake: Arc<Notify>,
    stream: Option<Stream>,
    /// The requests in flight, by id.
    in_flight: BTreeMap<u64, InFlightRequest>,
    next_request: u64,
    /// When the newest request that has got its response was sent.
    responded_up_to: Option<Instant>,
    backoff: Backoff,
    reconnect_at: Option<Instant>,
    /// True once a response was discarded, until there is memory for it.
    needs_memory: bool,
    sizer: FetchSizer,
}

/// A Fetch stream to the broker.
struct Stream {
    // Unbounded, but it never holds more than [`REQUESTS_MAX`] requests.
    requests: mpsc::UnboundedSender<v1::FetchRequest>,
    state: StreamState,
    connection: StreamChannel,
}

type Responses = Inbound<v1::FetchResponse>;

enum StreamState {
    Opening(BoxFuture<'static, Result<Responses, Status>>),
    Open(Box<Responses>),
}

/// A request in flight.
struct InFlightRequest {
    sent_at: Instant,
    /// When the broker responds at the latest.
    due_at: Instant,
    asked: Vec<RequestedPartition>,
    reserved: Reservation,
}

impl Fetcher {
    pub fn new(shared: Arc<ConsumerShared>, broker: BrokerId, wake: Arc<Notify>) -> Self {
        Self {
            shared,
            broker,
            wake,
            stream: None,
            in_flight: BTreeMap::new(),
            next_request: 1,
            responded_up_to: None,
            backoff: Backoff::new(Duration::from_millis(20), Duration::from_secs(1)),
            reconnect_at: None,
            needs_memory: false,
            sizer: FetchSizer::default(),
        }
    }

    /// Runs until the task is aborted.
    pub async fn run(mut self) {
        let wake = Arc::clone(&self.wake);
        loop {
            let next = self.send_due_request();
            if self.shared.lock().has_lookups() {
                self.shared.attention.notify_one();
            }
            let timer = [next, self.deadline()].into_iter().flatten().min();
            let timer = sleep_until(timer.unwrap_or_else(|| Instant::now() + Duration::from_secs(3600)));
            tokio::select! {
                biased;
                response = next_response(&mut self.stream) => match response {
                    Ok(response) => self.on_response(response),
                    Err(status) => self.on_stream_end(&status),
                },
                () = wake.notified() => {}
                () = timer => {}
            }
            if self.deadline().is_some_and(|deadline| deadline <= Instant::now()) {
                self.on_stream_end(&Status::deadline_exceeded("the broker did not respond to a fetch request in time"));
            }
        }
    }

    /// Sends a request for all partitions that have room in the buffer. Returns when there will be more to ask for.
    fn send_due_request(&mut self) -> Option<Instant> {
        let now = Instant::now();
        if let Some(at) = self.reconnect_at {
            if at > now {
                return Some(at);
            }
            self.reconnect_at = None;
        }
        if self.in_flight.len() >= REQUESTS_MAX {
            return None;
        }
        let has_room = self.shared.client.read_memory.can_fetch();
        if !has_room && (self.needs_memory || self.sizer.needs_room() || self.shared.lock().has_batches()) {
            return Some(now + MEMORY_PAUSE);
        }
        self.needs_memory = false;
        let config = &self.shared.config;
        let (asked, next) = self.shared.lock().take_due(self.broker, now, config);
        if asked.is_empty() {
            return next;
        }
        let partition = |asked: &RequestedPartition| v1::FetchPartition {
            topic_id: topic_id_bytes(asked.id.topic),
            partition: asked.id.partition.get(),
            fetch_offset: asked.next.offset.get(),
            leader_epoch: asked.epoch.get(),
            last_fetched_epoch: asked.next.leader_epoch.get(),
            max_bytes: config.partition_bytes_max,
            no_redirect: asked.no_redirect,
        };
        let reserved = self.sizer.reserve(&self.shared.client.read_memory, config.fetch_bytes_max as usize);
        let max_wait = if reserved.is_for_withheld_batch { Duration::ZERO } else { config.fetch_wait_max };
        let request = v1::FetchRequest {
            isolation_level: offsets::isolation_to_wire(config.isolation),
            request_id: self.next_request,
            max_wait_ms: u32::try_from(max_wait.as_millis()).unwrap_or(u32::MAX),
            min_bytes: config.fetch_bytes_min,
            max_bytes: reserved.max_bytes as u32,
            first_batch_bytes_max: reserved.first_batch_bytes_max as u32,
            partitions: asked.iter().map(partition).collect(),
            rack: config.rack.clone().unwrap_or_default(),
            to_log_end: false,
        };
        let due_at = deadline_after(now, config.fetch_wait_max);
        self.in_flight.insert(self.next_request, InFlightRequest { sent_at: now, due_at, asked, reserved });
        self.next_request += 1;
        if self.stream.is_none() {
            self.stream = self.open_stream();
        }
        let sent = self.stream.as_ref().is_some_and(|stream| stream.requests.send(request).is_ok());
        if !sent {
            self.on_stream_end(&Status::unavailable("the broker's address is not known, or it ended the stream"));
            return self.reconnect_at;
        }
        next
    }

    /// Opens a stream. `None` if the broker's address is not known.
    fn open_stream(&self) -> Option<Stream> {
        let stream = self.shared.client.channel_for_stream(self.broker)?;
        let channel = stream.channel.clone();
        let (requests, receiver) = mpsc::unbounded_channel();
        let receiver = UnboundedReceiverStream::new(receiver);
        let opening = Inbound::call(channel, "/highwater.v1.Data/Fetch", receiver, MESSAGE_SIZE_MAX);
        Some(Stream { requests, state: StreamState::Opening(Box::pin(opening)), connection: stream })
    }

    /// Handles the response to a request.
    fn on_response(&mut self, mut response: v1::FetchResponse) {
        self.backoff.reset();
        let Some(request) = self.in_flight.remove(&response.request_id) else { return };
        self.responded_up_to = self.responded_up_to.max(Some(request.sent_at));
        let now = Instant::now();
        let shared = Arc::clone(&self.shared);
        let entropy = &*shared.client.env.entropy;
        if let Some(error) = &response.error {
            tracing::debug!(broker = %self.broker, error = %error.message, "the broker rejected a fetch request");
            let mut assignment = self.shared.lock();
            assignment.on_request_end(&request.asked, None);
            for asked in &request.asked {
                if assignment.return_to_leader(asked, now) {
                    continue;
                }
                assignment.on_rejection(asked, error, &self.shared.config, now, entropy);
            }
            drop(assignment);
            self.shared.arrived.notify_one();
            return;
        }
        if !self.charge_response(&mut response, &request.asked, request.reserved) {
            return self.shared.lock().on_request_end(&request.asked, None);
        }
        let mut asked: BTreeMap<TopicPartition, &RequestedPartition> =
            request.asked.iter().map(|asked| (asked.id, asked)).collect();
        let mut hints = Vec::new();
        let mut has_news = false;
        let mut sent_elsewhere = false;
        {
            let mut assignment = self.shared.lock();
            assignment.on_request_end(&request.asked, None);
            for result in response.partitions {
                let Some(asked) = result.topic_partition().ok().and_then(|id| asked.remove(&id)) else { continue };
                if let Some(error) = &result.error
                    && assignment.return_to_leader(asked, now)
                {
                    tracing::debug!(broker = %self.broker, error = %error.message,
                        "a replica failed; fetching from the leader again");
                } else if let Some(replica) = result.preferred_replica {
                    assignment.set_preferred_replica(asked, BrokerId::new(replica), now);
                    sent_elsewhere = true;
                } else if let Some(diverged) = &result.diverging {
                    assignment.on_truncation(asked, diverged);
                    has_news = true;
                } else if let Some(error) = result.error {
                    assignment.on_rejection(asked, &error, &self.shared.config, now, entropy);
                    has_news |= !error.retriable;
                    hints.push((asked.id, error));
                } else if !result.records.is_empty() {
                    let aborted = AbortedTransactions::new(&result.aborted);
                    has_news |= assignment.add_batches(asked, result.records, aborted, now, entropy);
                } else if response.withheld_bytes == 0 {
                    let end = match self.shared.config.isolation {
                        IsolationLevel::ReadUncommitted => result.high_watermark,
                        IsolationLevel::ReadCommitted => result.last_stable_offset,
                    };
                    assignment.on_no_records(asked, Some(Offset::new(end)));
                }
            }
            asked.values().for_each(|left_out| assignment.on_no_records(left_out, None));
        }
        if sent_elsewhere {
            // The replica's broker may not have a fetcher yet.
            self.shared.attention.notify_one();
        }
        if hints.iter().any(|(id, _)| self.shared.lock().suggests_stale_metadata(*id)) {
            self.shared.client.suspect_metadata();
        }
        for (id, error) in &hints {
            self.shared.client.apply_leader_hint(*id, error);
        }
        if has_news {
            self.shared.arrived.notify_one();
        }
    }

    /// Charges the batches of a response, and returns false if it has to be discarded. Reports a partition as stalled
    /// if the reader has to wait for memory.
    fn charge_response(
        &mut self,
        response: &mut v1::FetchResponse,
        asked: &[RequestedPartition],
        reserved: Reservation,
    ) -> bool {
        let memory = &self.shared.client.read_memory;
        let bytes = response.partitions.iter().map(|result| result.records.len()).sum();
        self.sizer.note_response(&reserved, bytes, response.withheld_bytes as usize);
        let is_kept = memory.admits_fetched(bytes, reserved);
        if is_kept {
            memory.charge_fetched(response.partitions.iter_mut().map(|result| &mut result.records));
        }
        self.needs_memory |= !is_kept;
        if !is_kept || response.withheld_bytes > 0 {
            // The withheld batch is in the first partition that has records.
            let first = response.partitions.iter().find(|result| result.error.is_none());
            let first = first.and_then(|result| result.topic_partition().ok());
            self.shared.lock().set_memory_wait(first.or(asked.first().map(|asked| asked.id)));
        }
        is_kept
    }

    /// Handles the end of the stream: all requests in flight are repeated later. If the broker has rejected the user,
    /// their partitions fail instead.
    fn on_stream_end(&mut self, status: &Status) {
        tracing::debug!(broker = %self.broker, %status, "the fetch stream failed; retrying its requests");
        self.stream = None;
        let at = Instant::now() + self.backoff.next(&*self.shared.client.env.entropy);
        self.reconnect_at = Some(at);
        if self.backoff.suggests_stale_metadata() {
            self.shared.client.suspect_metadata();
        }
        let error = error_from_status(status);
        let is_rejected = is_access_denial(error.error_code());
        let mut assignment = self.shared.lock();
        for request in std::mem::take(&mut self.in_flight).into_values() {
            assignment.on_request_end(&request.asked, Some(at));
            for asked in &request.asked {
                assignment.on_stream_error(asked, &error);
                if !assignment.return_to_leader(asked, Instant::now()) && is_rejected {
                    let entropy = &*self.shared.client.env.entropy;
                    assignment.on_rejection(asked, &error, &self.shared.config, Instant::now(), entropy);
                }
            }
        }
        drop(assignment);
        if is_rejected {
            self.shared.arrived.notify_one();
        }
    }

    /// Returns when to give up the stream. An overdue response may be waiting behind others on a slow link, unless that
    /// of a much later request has overtaken it.
    fn deadline(&self) -> Option<Instant> {
        let deadline = self.in_flight.values().map(|request| request.due_at).min()? + RESPONSE_GRACE;
        let stream = self.stream.as_ref().filter(|_| self.responded_up_to < Some(deadline));
        Some(stream.map_or(deadline, |stream| deadline.max(stream.connection.channel.last_arrival() + RESPONSE_GRACE)))
    }
}

/// Waits for the next response on the stream. Without a stream, it waits forever. Dropping the future loses no
/// response.
async fn next_response(stream: &mut Option<Stream>) -> Result<v1::FetchResponse, Status> {
    let Some(stream) = stream else { return std::future::pending().await };
    loop {
        match &mut stream.state {
            StreamState::Opening(opening) => {
                let open = opening.as_mut().await?;
                stream.state = StreamState::Open(Box::new(open));
            }
            StreamState::Open(open) => {
                let ended = || Status::unavailable("the broker ended the stream");
                return open.message().await?.ok_or_else(ended);
            }
        }
    }
}
