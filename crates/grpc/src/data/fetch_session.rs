//! The gRPC stream of one consumer's fetch requests. Several requests can be open at the same time. Each gets its
//! response when there are enough records, or when its time is over.
//!
//! One task reads the requests and sends the responses. It builds a response only after the transport has taken the
//! previous one. So a slow consumer keeps the records of one response in memory, not of many.
//!
//! Each read from files runs in its own task, so it ends and releases its share of the read budget even if the client
//! reads no responses. Followers need the same budget.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use futures::stream::{FuturesUnordered, StreamExt};
use highwater_broker::Api;
use highwater_broker::access::Caller;
use highwater_broker::clients::ClientConnection;
use highwater_broker::fetch::{
    Attempt, FetchReply, FetchRequest, FetchSet, FetchedPartition, Reader, UNWATCHED_WAIT_MAX,
};
use highwater_broker::requests::Deadlines;
use highwater_proto::vectored::VectoredMessage;
use highwater_proto::{Inbound, PartitionKey, topic_id_bytes, v1};
use highwater_replica::partition::{FetchFrom, PartitionError};
use highwater_security::QuotaKey;
use highwater_transport::ConnectionMemory;
use highwater_types::{BrokerId, IsolationLevel, LeaderEpoch, Offset};
use tokio::sync::mpsc;
use tokio::task::JoinError;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use crate::data::context::DataContext;
use crate::data::error::{invalid, to_wire};
use crate::data::quota_pause::QuotaPause;

/// The field number of `FetchResponse.partitions`.
const PARTITIONS_FIELD: u32 = 2;
/// The field number of `FetchPartitionResult.records`.
const RECORDS_FIELD: u32 = 7;
/// The size limit of the response to a request that states none.
pub(crate) const MAX_BYTES_DEFAULT: usize = 16 << 20;
/// The number of responses of one stream that can be read from files at the same time.
const READS_MAX: usize = 4;

/// A request's id, and the time at which it arrived.
#[derive(Clone, Copy)]
struct ReceivedRequest {
    request_id: u64,
    received_at: Instant,
    /// A broker fetches records that are corrupt on its disk. That does not count as traffic of consumers.
    is_repair: bool,
}

/// A request that waits for records.
struct OpenFetch {
    received: ReceivedRequest,
    request: FetchRequest,
    deadline: Instant,
    set: FetchSet,
}

/// A task that reads from files or waits for memory, and returns the response to a request.
type Read = AbortOnDropHandle<(ReceivedRequest, FetchReply)>;

struct FetchSession {
    data: Arc<DataContext>,
    caller: Caller,
    activity: ClientConnection,
    memory: Arc<ConnectionMemory>,
    /// The requests. `None`: the client has ended them, or the broker stops.
    inbound: Option<Inbound<v1::FetchRequest>>,
    /// The requests that wait, by token.
    open: BTreeMap<u64, OpenFetch>,
    /// The partitions of the request that has ended last. A consumer usually asks for the same ones next.
    last_set: Option<FetchSet>,
    reads: FuturesUnordered<Read>,
    deadlines: Deadlines,
    next_token: u64,
    /// The number of this stream, which is the consumer's [`Reader::spread`].
    spread: u64,
    /// The tokens of waiting requests for which there may be records now.
    ready: mpsc::UnboundedReceiver<u64>,
    ready_sender: mpsc::UnboundedSender<u64>,
    /// Nothing is read while the client has used up its quota.
    quota_pause: QuotaPause,
    /// The error that ends the stream, after the responses that are still being read.
    final_error: Option<Status>,
}

enum Event {
    /// The records of a response were read from files.
    Read(Result<(ReceivedRequest, FetchReply), JoinError>),
    /// The time of a waiting request is over.
    Expired(u64),
    /// There may be records for a waiting request.
    Ready(u64),
    /// The client has sent a request, has ended its requests (`None`), or has lost the connection.
    Message(Result<Option<v1::FetchRequest>, Status>),
    /// The client gets records again, after it had used up its quota.
    QuotaPauseOver,
    Stopping,
}

/// Returns the responses to the requests of `inbound`.
pub(crate) fn fetch(
    data: Arc<DataContext>,
    caller: Caller,
    activity: ClientConnection,
    memory: Arc<ConnectionMemory>,
    inbound: Inbound<v1::FetchRequest>,
) -> impl Stream<Item = Result<VectoredMessage, Status>> + Send {
    let (ready_sender, ready) = mpsc::unbounded_channel();
    let quota_pause = QuotaPause::new(&data, &caller, QuotaKey::ConsumerByteRate);
    let session = FetchSession {
        spread: data.records.next_reader(),
        data,
        caller,
        activity,
        memory,
        inbound: Some(inbound),
        open: BTreeMap::new(),
        last_set: None,
        reads: FuturesUnordered::new(),
        deadlines: Deadlines::default(),
        next_token: 0,
        ready,
        ready_sender,
        quota_pause,
        final_error: None,
    };
    futures::stream::unfold(session, |mut session| async move { session.next().await.map(|item| (item, session)) })
}

impl FetchSession {
    /// Returns the next response. `None`: the stream has ended.
    async fn next(&mut self) -> Option<Result<VectoredMessage, Status>> {
        loop {
            if self.inbound.is_none() && self.open.is_empty() && self.reads.is_empty() {
                return self.final_error.take().map(Err);
            }
            let response = match self.event().await {
                Event::Read(Ok((received, response))) => Some(self.encode_response(received, response)),
                Event::Read(Err(error)) => return Some(Err(Status::internal(format!("a read has failed: {error}")))),
                Event::Expired(token) => match self.open.remove(&token) {
                    Some(open) if self.quota_pause.is_on() => Some(self.encode(open.received, Vec::new())),
                    Some(mut open) => {
                        let attempt = self.data.records.fetch_active(&open.request, &mut open.set);
                        self.respond(open.received, open.request, open.set, attempt)
                    }
                    None => None,
                },
                Event::Ready(token) => self.retry(token),
                Event::Message(Ok(Some(request))) => self.on_request(request),
                Event::Message(Ok(None)) => {
                    self.inbound = None;
                    None
                }
                Event::Message(Err(status)) => {
                    self.inbound = None;
                    self.final_error = Some(status);
                    None
                }
                Event::QuotaPauseOver => None,
                Event::Stopping => self.stop(),
            };
            if let Some(response) = response {
                return Some(Ok(response));
            }
        }
    }

    async fn event(&mut self) -> Event {
        let is_open = self.inbound.is_some();
        let may_read = self.reads.len() < READS_MAX && !self.quota_pause.is_on();
        let has_room = self.open.len() < self.data.limits.fetch_stream_requests_max;
        let inbound = self.inbound.as_mut().filter(|_| may_read && has_room);
        tokio::select! {
            biased;
            Some(read) = self.reads.next(), if !self.reads.is_empty() => Event::Read(read),
            token = self.deadlines.next() => Event::Expired(token),
            // The channel is never closed, because the session has a sender itself.
            Some(token) = self.ready.recv(), if may_read => Event::Ready(token),
            () = self.quota_pause.wait_until_over(&self.data, &self.caller),
                if self.quota_pause.is_on() => Event::QuotaPauseOver,
            () = self.data.stopping.cancelled(), if is_open => Event::Stopping,
            message = async { match inbound {
                Some(inbound) => inbound.message().await,
                None => std::future::pending().await,
            } } => Event::Message(message),
        }
    }

    /// Handles a new request. Returns its response if it need not wait.
    fn on_request(&mut self, request: v1::FetchRequest) -> Option<VectoredMessage> {
        let received = ReceivedRequest {
            request_id: request.request_id,
            received_at: Instant::now(),
            is_repair: request.to_log_end,
        };
        let token = self.next_token;
        self.next_token += 1;
        let (mut request, partitions) = match decode(token, &self.caller, request, &self.data, self.spread) {
            Ok(decoded) => decoded,
            Err(error) => {
                self.data.metrics.rejected(Api::Fetch, error.error_code());
                return Some(rejection(received.request_id, error));
            }
        };
        let mut set = self.last_set.take().unwrap_or_else(|| FetchSet::new(self.ready_sender.clone()));
        let count = partitions.len();
        set.replace(partitions);
        set.begin_request(token);
        // A request that may not keep its partitions returns at its first record, because only the set counts bytes.
        let may_wait = self.data.records.may_wait(&mut set, count);
        request.min_bytes = request.min_bytes.min(if may_wait { usize::MAX } else { 1 });
        if request.max_wait.is_zero() {
            let attempt = self.data.records.fetch_active(&request, &mut set);
            return self.respond(received, request, set, attempt);
        }
        if let Some(attempt) = self.data.records.poll(&request, &mut set) {
            return self.respond(received, request, set, attempt);
        }
        let mut deadline = Instant::now() + request.max_wait;
        if !may_wait {
            set = FetchSet::new(self.ready_sender.clone());
            deadline = deadline.min(Instant::now() + UNWATCHED_WAIT_MAX);
        }
        self.deadlines.add(deadline, token);
        self.open.insert(token, OpenFetch { received, request, deadline, set });
        None
    }

    /// Returns the response to a waiting request, if the changes of its partitions have given it enough records.
    fn retry(&mut self, token: u64) -> Option<VectoredMessage> {
        let open = self.open.get_mut(&token)?;
        let attempt = self.data.records.poll(&open.request, &mut open.set)?;
        let OpenFetch { received, request, deadline, set } = self.open.remove(&token)?;
        self.deadlines.remove(deadline, token);
        self.respond(received, request, set, attempt)
    }

    /// Returns the response to a request. If that needs records from files or has to wait for memory, starts a task for
    /// it and returns `None`.
    fn respond(
        &mut self,
        received: ReceivedRequest,
        request: FetchRequest,
        mut set: FetchSet,
        attempt: Attempt,
    ) -> Option<VectoredMessage> {
        self.last_set = self.data.records.may_keep(&mut set).then_some(set);
        let attempt = match attempt.try_into_response(&self.memory) {
            Ok(response) => return Some(self.encode_response(received, response)),
            Err(attempt) => attempt,
        };
        let data = Arc::clone(&self.data);
        let memory = Arc::clone(&self.memory);
        let read = async move { (received, data.records.respond(&request, attempt, &memory).await) };
        self.reads.push(AbortOnDropHandle::new(tokio::spawn(read)));
        None
    }

    /// Ends the stream because the broker stops. Waiting requests get no responses; the stream's error tells the
    /// reason.
    fn stop(&mut self) -> Option<VectoredMessage> {
        self.inbound = None;
        let error = PartitionError::ShuttingDown;
        let error = to_wire(&error, &self.data.partitions.image());
        self.final_error = Some(highwater_proto::status_from_error(error));
        self.open.clear();
        self.deadlines = Deadlines::default();
        None
    }

    /// Encodes a response, which keeps its share of the memory until it is sent.
    fn encode_response(&mut self, received: ReceivedRequest, mut response: FetchReply) -> VectoredMessage {
        let has_partitions = !response.partitions.is_empty();
        let mut message = self.encode(received, response.partitions);
        message.fields(&v1::FetchResponse { withheld_bytes: response.withheld_bytes as u32, ..Default::default() });
        if has_partitions {
            response.share.set_bytes(message.encoded_len());
            message.keep_until_sent(response.share);
        }
        message
    }

    /// Encodes a response, and charges the client for its records.
    fn encode(&mut self, received: ReceivedRequest, found: Vec<FetchedPartition>) -> VectoredMessage {
        let mut record_bytes = 0;
        let metrics = &self.data.metrics;
        metrics.fetch_took.record(received.received_at.elapsed());
        let request_id = received.request_id;
        let mut message = VectoredMessage::encode(&v1::FetchResponse { request_id, ..Default::default() });
        for FetchedPartition { partition, offset, result } in found {
            let mut head = v1::FetchPartitionResult {
                topic_id: topic_id_bytes(partition.topic),
                partition: partition.partition.get(),
                high_watermark: -1,
                last_stable_offset: -1,
                log_start_offset: -1,
                leader_epoch: LeaderEpoch::NONE.get(),
                ..v1::FetchPartitionResult::default()
            };
            match result {
                Ok(fetched) => {
                    if !fetched.records.is_empty() && !received.is_repair {
                        match self.last_set.as_ref().and_then(|set| set.replica(partition)) {
                            Some(replica) => replica.count_sent(&fetched.records),
                            None => self.data.partitions.count_sent(partition, &fetched.records),
                        }
                    }
                    self.activity.note_fetched(partition, offset, &fetched.records);
                    record_bytes += fetched.records.iter().map(Bytes::len).sum::<usize>();
                    head.high_watermark = fetched.high_watermark.get();
                    head.last_stable_offset = fetched.last_stable.get();
                    let aborted = fetched.aborted.iter().map(|one| v1::AbortedTransaction {
                        producer_id: one.producer_id.get(),
                        first_offset: one.first_offset.get(),
                    });
                    head.aborted = aborted.collect();
                    head.log_start_offset = fetched.log_start.get();
                    head.leader_epoch = fetched.leader_epoch.get();
                    head.preferred_replica = fetched.preferred.map(BrokerId::get);
                    message.field_with_payload(PARTITIONS_FIELD, &head, RECORDS_FIELD, &fetched.records);
                }
                Err(error) => {
                    metrics.rejected(Api::Fetch, error.code());
                    self.activity.note_partition_error(&self.data.partitions.image(), partition, &error);
                    if let PartitionError::LogTruncated { diverging, .. } = &error {
                        head.diverging = Some(v1::EpochEndOffset {
                            leader_epoch: diverging.epoch.get(),
                            end_offset: diverging.end.get(),
                        });
                    }
                    head.error = Some(to_wire(&error, &self.data.partitions.image()));
                    message.field_with_payload(PARTITIONS_FIELD, &head, RECORDS_FIELD, &[]);
                }
            }
        }
        self.quota_pause.charge(&self.data, &self.caller, record_bytes);
        message
    }
}

/// Encodes the rejection of a whole request.
fn rejection(request_id: u64, error: v1::Error) -> VectoredMessage {
    VectoredMessage::encode(&v1::FetchResponse { request_id, error: Some(error), ..Default::default() })
}

/// Decodes an isolation level. Rejects one that this version does not know.
pub(crate) fn isolation(level: i32) -> Result<IsolationLevel, v1::Error> {
    match v1::IsolationLevel::try_from(level) {
        Ok(v1::IsolationLevel::Unspecified | v1::IsolationLevel::ReadUncommitted) => {
            Ok(IsolationLevel::ReadUncommitted)
        }
        Ok(v1::IsolationLevel::ReadCommitted) => Ok(IsolationLevel::ReadCommitted),
        Err(_) => Err(invalid(format!("the isolation level can't be {level}"))),
    }
}

fn decode(
    token: u64,
    caller: &Caller,
    request: v1::FetchRequest,
    data: &DataContext,
    spread: u64,
) -> Result<(FetchRequest, Vec<FetchFrom>), v1::Error> {
    let limits = &data.limits;
    let count = request.partitions.len();
    if count > limits.partitions_per_request_max {
        let max = limits.partitions_per_request_max;
        return Err(invalid(format!("{count} partitions in one request; at most {max} are allowed")));
    }
    if request.to_log_end && !caller.is_node {
        return Err(invalid("only brokers may read above the high watermark (`to_log_end`)".to_owned()));
    }
    let or_default = |bytes: u32, default: usize| if bytes == 0 { default } else { bytes as usize };
    let quota = data.quotas.client(caller, "").map_or(usize::MAX, |client| client.fetch_bytes_max());
    let max_bytes = or_default(request.max_bytes, MAX_BYTES_DEFAULT).min(limits.fetch_bytes_max).min(quota);
    let isolation = isolation(request.isolation_level)?;
    let mut partitions = Vec::with_capacity(count);
    for from in request.partitions {
        partitions.push(FetchFrom {
            partition: from.topic_partition()?,
            offset: Offset::new(from.fetch_offset),
            leader_epoch: LeaderEpoch::new(from.leader_epoch),
            last_fetched_epoch: LeaderEpoch::new(from.last_fetched_epoch),
            isolation,
            max_bytes: or_default(from.max_bytes, max_bytes).min(max_bytes),
            no_redirect: from.no_redirect,
        });
    }
    let request = FetchRequest {
        token,
        caller: caller.clone(),
        max_wait: Duration::from_millis(request.max_wait_ms.min(limits.wait_ms_max).into()),
        min_bytes: (request.min_bytes as usize).min(max_bytes),
        max_bytes,
        first_batch_bytes_max: or_default(request.first_batch_bytes_max, usize::MAX),
        reader: Some(request.rack).filter(|rack| !rack.is_empty()).map(|rack| Reader { rack, spread }),
        with_empty: false,
        to_log_end: request.to_log_end,
    };
    Ok((request, partitions))
}
