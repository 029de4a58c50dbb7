//! The leader's end of one replication stream of a follower.
//!
//! Each fetch is an acknowledgement, which is processed when it arrives. A fetch that asks for records gets its
//! response when there are some: immediately, or when the log has grown. One response has as many partitions as are
//! ready and fit.
//!
//! New values of high watermark and log start are sent along with records. If there are none, the values are sent
//! alone after [`POSITIONS_DELAY`]. Sending each immediately would cost a response for each change (T27).
//!
//! A follower processes a response as a whole, before it acknowledges anything. So old records for a new replica are
//! sent in [pieces](super::fetch_size), one for each response, after the records that producers wait for.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_env::Peer;
use highwater_proto::internal::{ReplicaFetchPartition, ReplicaFetchPartitionResult, ReplicaFetchRequest};
use highwater_proto::vectored::VectoredMessage;
use highwater_proto::{Inbound, PartitionKey, status_from_error};
use highwater_replication_core::FollowerFetch;
use highwater_storage::{ReadError, ReadPlan};
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerEpoch, BrokerId, ErrorCode, NodeName, RequestError, TopicPartition};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Status;

use super::alarm::Alarm;
use super::cold_reads::{ColdRead, ColdReads};
use super::context::LeaderContext;
use super::fetch_size::{FETCH_BYTES_MAX, FETCH_BYTES_MIN, FetchSize};
use super::open_fetches::{OpenFetches, ResponseState};
use super::response_builder::ResponseBuilder;
use super::service::{FollowerSessions, SessionGuard};
use super::wire;
use crate::partition::{Partition, PartitionChange, PartitionError, partition_error};

/// The records of one partition that a response may have however near the follower is, if producers wait for them.
const AWAITED_BYTES_MIN: usize = 1 << 20;
/// Limit for the records in one response, whatever the follower asks for.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
const RESPONSE_BYTES_DEFAULT: usize = 8 << 20;
/// A response with less room than this is sent without further partitions.
const RESPONSE_BYTES_LEFT_MIN: usize = 64 << 10;
/// Time for which new high watermarks wait for records to be sent with.
const POSITIONS_DELAY: Duration = Duration::from_millis(25);
/// Slowest connection that a follower may have. With less, it counts as silent.
const SLOW_LINK_BYTES_PER_SECOND: usize = 32 << 10;
/// Time after which a follower without a stream is reported in the log.
const MISSED_AFTER: Duration = Duration::from_secs(5);
/// Time within which the metadata has to arrive that names a new follower process.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Closes a stream whose first request does not arrive in time.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

type Responses = mpsc::Sender<Result<VectoredMessage, Status>>;

struct ReplicaFetchSession {
    context: Arc<LeaderContext>,
    follower: BrokerId,
    broker_epoch: BrokerEpoch,
    /// The follower's limit for the records in one response.
    response_bytes: usize,
    fetch_size: FetchSize,
    fetches: OpenFetches,
    reads: ColdReads,
    /// Finished reads from files, to be sent.
    finished_reads: VecDeque<ColdRead>,
    /// Finished reads of old records that nobody waits for.
    finished_pieces: VecDeque<ColdRead>,
    /// Errors and divergences, to be sent.
    results: Vec<ReplicaFetchPartitionResult>,
    /// Partitions whose high watermark or log start moved, and the time at which these are sent without records.
    positions_moved: BTreeSet<TopicPartition>,
    positions_due: Option<Instant>,
    pending: Option<AwaitingResponse>,
    /// Time for which the follower owed a response. Set when the session ends for that reason.
    silent_for: Duration,
}

/// Records that were sent, and not followed by any message from the follower.
#[derive(Clone, Copy)]
struct AwaitingResponse {
    since: Instant,
    bytes: usize,
}

impl AwaitingResponse {
    /// Returns the time by which a live follower has responded, even over a slow connection.
    ///
    /// Example: 320 KiB were sent, and `lag_time_max` is 10 s. At 32 KiB a second they take 10 s, so the follower has
    /// 20 s.
    fn deadline(self, lag_time_max: Duration) -> Instant {
        self.since + lag_time_max + Duration::from_secs((self.bytes / SLOW_LINK_BYTES_PER_SECOND) as u64)
    }
}

/// Waits until this broker knows that `follower` has registered with `broker_epoch`. So a made-up epoch, which would
/// be newer than that of the real follower, acknowledges nothing.
async fn wait_for_registration(
    context: &LeaderContext,
    follower: BrokerId,
    broker_epoch: BrokerEpoch,
) -> Result<(), RequestError> {
    let mut images = context.partitions.images();
    let registered =
        images.wait_for(|image| image.broker(follower).is_some_and(|broker| broker.broker_epoch >= broker_epoch));
    match tokio::time::timeout(REGISTRATION_TIMEOUT, registered).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => {
            let message =
                format!("this broker does not know broker {follower} in broker epoch {broker_epoch}; try again");
            Err(RequestError::new(ErrorCode::LeaderNotAvailable, message))
        }
    }
}

/// Fails unless `peer` is the broker `follower`, and has registered with `broker_epoch`.
async fn check_follower(
    context: &LeaderContext,
    peer: &Peer,
    follower: BrokerId,
    broker_epoch: BrokerEpoch,
) -> Result<(), RequestError> {
    peer.check_is(NodeName::Broker(follower))?;
    wait_for_registration(context, follower, broker_epoch).await
}

/// Serves one follower until its stream or the broker ends.
pub(super) async fn run(
    context: Arc<LeaderContext>,
    sessions: Arc<FollowerSessions>,
    peer: Peer,
    mut inbound: Inbound<ReplicaFetchRequest>,
    responses: Responses,
) {
    let first = tokio::select! {
        biased;
        () = context.stopping.cancelled() => return,
        first = tokio::time::timeout(FIRST_REQUEST_TIMEOUT, inbound.message()) => first,
    };
    let Ok(Ok(Some(first))) = first else { return };
    if first.broker_epoch < BrokerEpoch::FIRST.get() {
        let error =
            RequestError::invalid("the first request of a replication stream states broker_id and broker_epoch");
        let _ = responses.send(Err(status_from_error(error))).await;
        return;
    }
    let follower = BrokerId::new(first.broker_id);
    let broker_epoch = BrokerEpoch::new(first.broker_epoch);
    let known = tokio::select! {
        biased;
        () = context.stopping.cancelled() => return,
        // The follower may have opened a newer stream, which this one must not end.
        () = responses.closed() => return,
        known = check_follower(&context, &peer, follower, broker_epoch) => known,
    };
    if let Err(error) = known {
        let _ = responses.send(Err(status_from_error(error))).await;
        return;
    }
    let guard = sessions.begin(follower, broker_epoch, first.stream);
    let mut session = ReplicaFetchSession {
        context,
        follower,
        broker_epoch,
        response_bytes: RESPONSE_BYTES_DEFAULT,
        fetch_size: FetchSize::new(Instant::now()),
        fetches: OpenFetches::new(),
        reads: ColdReads::default(),
        finished_reads: VecDeque::new(),
        finished_pieces: VecDeque::new(),
        results: Vec::new(),
        positions_moved: BTreeSet::new(),
        positions_due: None,
        pending: None,
        silent_for: Duration::ZERO,
    };
    tracing::debug!(%follower, epoch = %session.broker_epoch, "a follower has opened its replication stream");
    session.on_request(first);
    let status = session.serve(&mut inbound, &responses, &guard).await;
    tracing::debug!(%follower, ?status, "the replication stream of a follower ended");
    let partitions = session.fetches.close();
    let is_gone = !guard.superseded.is_cancelled();
    if is_gone {
        partitions.iter().for_each(|partition| partition.on_replica_session_closed(follower, session.silent_for));
    }
    if let Some(status) = status {
        // Sending fails if the follower has closed the stream.
        let _ = responses.try_send(Err(status));
    }
    drop((responses, inbound));
    if is_gone {
        warn_if_missing(&session.context, follower, &partitions, &guard).await;
    }
}

/// Logs a warning if a follower does not open a new stream, although it is unfenced and should fetch from here. The
/// link between the brokers may be cut.
async fn warn_if_missing(
    context: &LeaderContext,
    follower: BrokerId,
    partitions: &[Arc<Partition>],
    guard: &SessionGuard,
) {
    tokio::select! {
        biased;
        () = context.stopping.cancelled() => return,
        () = guard.superseded.cancelled() => return,
        () = tokio::time::sleep(MISSED_AFTER) => {}
    }
    let missed = partitions.iter().filter(|partition| partition.should_be_followed_by(follower)).count();
    if missed == 0 || !context.partitions.image().is_active(follower) {
        return;
    }
    tracing::warn!(
        %follower, partitions = missed, since = ?MISSED_AFTER,
        "a follower does not fetch from this broker, though the controllers consider it online: the link between the \
         two brokers may be cut, or the follower can't open its replicas"
    );
    tokio::select! {
        biased;
        () = context.stopping.cancelled() => {}
        () = guard.superseded.cancelled() => tracing::info!(%follower, "the follower fetches from this broker again"),
    }
}

impl ReplicaFetchSession {
    /// Serves the stream until it ends. Returns the status for the follower, if it is still there.
    async fn serve(
        &mut self,
        inbound: &mut Inbound<ReplicaFetchRequest>,
        responses: &Responses,
        guard: &SessionGuard,
    ) -> Option<Status> {
        let context = Arc::clone(&self.context);
        let dirty = Arc::clone(&self.fetches.dirty);
        let mut silence_alarm = Alarm::new();
        let mut positions_alarm = Alarm::new();
        loop {
            let has_response = self.has_response();
            let due = self.positions_due;
            let silent_until = self.pending.map(|pending| pending.deadline(context.replica_lag_time_max));
            tokio::select! {
                biased;
                () = context.stopping.cancelled() => {
                    return Some(
                        status_from_error(partition_error(&PartitionError::ShuttingDown, &context.partitions.image()))
                    );
                }
                () = guard.superseded.cancelled() => return Some(Status::aborted("a newer stream has taken over")),
                () = responses.closed() => return None,
                request = inbound.message() => match request {
                    Ok(Some(request)) => {
                        self.pending = None;
                        self.on_request(request);
                    }
                    Ok(None) => return None,
                    Err(status) => {
                        tracing::debug!(
                            follower = %self.follower, %status,
                            "the replication stream of a follower broke"
                        );
                        return None;
                    }
                },
                () = dirty.changed() => self.on_partition_changes(),
                read = self.reads.next() => self.on_cold_read(read),
                permit = responses.reserve(), if has_response => {
                    let Ok(permit) = permit else { return None };
                    if let Some(response) = self.build_response() {
                        permit.send(Ok(response));
                    }
                }
                // The silence counts for all partitions on this stream. Otherwise each idle partition would wait for
                // `lag_time_max` again.
                () = silence_alarm.at(silent_until) => {
                    self.silent_for = self.pending.map_or(Duration::ZERO, |pending| pending.since.elapsed());
                    return Some(Status::aborted("the follower has not responded for replica_lag_time_max_ms"));
                }
                () = positions_alarm.at(due), if !has_response => {}
            }
        }
    }

    /// Processes a request: forgets partitions, and takes fetches.
    fn on_request(&mut self, request: ReplicaFetchRequest) {
        if request.max_bytes > 0 {
            self.response_bytes = (request.max_bytes as usize).min(RESPONSE_BYTES_MAX);
        }
        for forgotten in &request.forgotten {
            if let Ok(tp) = forgotten.topic_partition() {
                if let Some(entry) = self.fetches.get(tp) {
                    entry.partition.on_replica_session_closed(self.follower, Duration::ZERO);
                }
                self.forget(tp);
            }
        }
        for entry in &request.partitions {
            self.on_entry(entry);
        }
    }

    /// Takes the fetch of one partition, as an acknowledgement and as a question for records.
    fn on_entry(&mut self, entry: &ReplicaFetchPartition) {
        let wants = entry.want_records;
        let (tp, fetch) = match wire::entry_from_wire(self.follower, self.broker_epoch, entry) {
            Ok(found) => found,
            Err(error) => {
                // The partition may be invalid, so the response repeats what the follower sent.
                let topic_id = entry.topic_id.clone();
                let partition = entry.partition;
                let error = Some(error.into());
                let result = ReplicaFetchPartitionResult { topic_id, partition, error, ..Default::default() };
                return self.results.push(result);
            }
        };
        let partitions = Arc::clone(&self.context.partitions);
        let noted = self.fetches.record_entry(tp, fetch, || partitions.find(tp)).and_then(|entry| {
            let acknowledged = entry.partition.on_replica_fetch(&fetch)?;
            Ok((entry, acknowledged))
        });
        match noted {
            Err(error) => self.reject(tp, &fetch, &error, wants),
            Ok((entry, acknowledged)) => {
                entry.matches = acknowledged.diverging.is_none();
                if let Some(diverging) = acknowledged.diverging {
                    if wants || entry.response != ResponseState::Idle {
                        entry.response = ResponseState::Idle;
                        self.results.push(ReplicaFetchPartitionResult {
                            diverging: Some(wire::diverging_to_wire(diverging)),
                            deleted_batches: entry.partition.deleted_batches(acknowledged.log_start).into(),
                            high_watermark: acknowledged.high_watermark.get(),
                            log_start_offset: acknowledged.log_start.get(),
                            ..wire::result_head(tp, &fetch)
                        });
                    }
                    return;
                }
                if wants {
                    entry.response = ResponseState::Waiting;
                    if let Some((at, bytes)) = entry.sent.take() {
                        let now = Instant::now();
                        self.fetch_size.note_fetch(bytes, now - at, now);
                    }
                    // The follower may have failed to apply the log start that it was told. It can't join the ISR
                    // without it.
                    let lacked = entry.announced.take_if(|(_, log_start)| fetch.log_start_offset < *log_start);
                    reach::mark_if(lacked.is_some(), Mark::LogStartRepeated);
                }
                let has_news = entry.announced != Some((acknowledged.high_watermark, acknowledged.log_start));
                if entry.response == ResponseState::Waiting && acknowledged.log_end > fetch.fetch_offset {
                    self.fetches.make_ready(tp);
                } else if has_news {
                    self.announce_positions_soon(tp);
                }
            }
        }
    }

    /// Looks at the partitions that have changed.
    fn on_partition_changes(&mut self) {
        for (tp, changes) in self.fetches.dirty.take_changes() {
            let Some(entry) = self.fetches.get(tp) else { continue };
            if changes.has(PartitionChange::ROLE) {
                // T25: a fetch that waits must get an error when the leader epoch ends.
                let fetch = entry.fetch;
                if let Err(error) = entry.partition.on_replica_fetch(&fetch) {
                    self.reject(tp, &fetch, &error, false);
                    continue;
                }
            }
            let Some(entry) = self.fetches.get(tp) else { continue };
            if changes.has(PartitionChange::LOG_END) && entry.response == ResponseState::Waiting {
                self.fetches.make_ready(tp);
            }
            if changes.has(PartitionChange::POSITIONS) {
                self.announce_positions_soon(tp);
            }
        }
    }

    /// Has the partition's positions sent, at the latest after [`POSITIONS_DELAY`].
    fn announce_positions_soon(&mut self, tp: TopicPartition) {
        self.positions_moved.insert(tp);
        self.positions_due.get_or_insert_with(|| Instant::now() + POSITIONS_DELAY);
    }

    /// Takes the result of a read from a file, if the follower still wants it.
    fn on_cold_read(&mut self, read: ColdRead) {
        let Some(entry) = self.fetches.get(read.tp) else { return };
        if entry.response != ResponseState::Reading || !is_same_fetch(&entry.fetch, &read.fetch) {
            return;
        }
        match read.found {
            // Retention or compaction removed the file. The next read finds where the records are now.
            Err(ReadError::Gone) => self.fetches.make_ready(read.tp),
            Err(error) => {
                let error = match error {
                    ReadError::Corrupt(range) => {
                        entry.partition.note_corruption(range);
                        PartitionError::Corrupt(range)
                    }
                    error => error.into(),
                };
                self.reject(read.tp, &read.fetch, &error, true);
            }
            Ok(_) if read.can_wait => self.finished_pieces.push_back(read),
            Ok(_) => self.finished_reads.push_back(read),
        }
    }

    /// Ends the fetch with an error. Sends the error if the follower waits for a response.
    fn reject(&mut self, tp: TopicPartition, fetch: &FollowerFetch, error: &PartitionError, wants: bool) {
        let was_open = self.forget(tp);
        if wants || was_open {
            let deleted_batches = match (self.context.partitions.find(tp), error.valid_offsets()) {
                (Ok(partition), Some((start, _))) => partition.deleted_batches(start).into(),
                _ => Bytes::new(),
            };
            let error = Some(partition_error(error, &self.context.partitions.image()).into());
            self.results.push(ReplicaFetchPartitionResult { error, deleted_batches, ..wire::result_head(tp, fetch) });
        }
    }

    fn forget(&mut self, tp: TopicPartition) -> bool {
        self.positions_moved.remove(&tp);
        self.fetches.forget(tp)
    }

    /// Returns the limit for the records in the next response.
    fn response_bytes(&self) -> usize {
        self.response_bytes.min(self.fetch_size.bytes().max(RESPONSE_BYTES_DEFAULT))
    }

    fn has_response(&self) -> bool {
        !self.results.is_empty()
            || !self.finished_reads.is_empty()
            || !self.finished_pieces.is_empty()
            || self.fetches.has_ready()
            || self.positions_due.is_some_and(|due| due <= Instant::now())
    }

    /// Puts a response together from all that is due and fits. `None` if nothing is due.
    fn build_response(&mut self) -> Option<VectoredMessage> {
        let mut response = ResponseBuilder::default();
        response.add_results(&mut self.results);
        if !response.has_room_for_records() {
            return Some(response.message);
        }
        while let Some(read) = self.finished_reads.pop_front_if(|read| response.has_room_for_read(read.bytes())) {
            self.add_cold_read(read, &mut response);
        }
        while response.record_bytes + RESPONSE_BYTES_LEFT_MIN <= self.response_bytes() || response.record_bytes == 0 {
            let Some(tp) = self.fetches.next_ready() else { break };
            if !self.add_ready(tp, &mut response) {
                self.fetches.put_back(tp);
                break;
            }
        }
        if let Some(piece) = self.finished_pieces.pop_front_if(|read| response.has_room_for_read(read.bytes())) {
            self.add_cold_read(piece, &mut response);
        }
        // Reads that failed just now have added errors.
        response.add_results(&mut self.results);
        self.add_positions(&mut response);
        if response.record_bytes > 0 {
            let pending = self.pending.get_or_insert_with(|| AwaitingResponse { since: Instant::now(), bytes: 0 });
            pending.bytes += response.record_bytes;
        }
        self.context.metrics.replica_bytes_out.add(response.record_bytes as u64);
        (response.results > 0).then_some(response.message)
    }

    /// Adds records that were read from a file.
    fn add_cold_read(&mut self, read: ColdRead, response: &mut ResponseBuilder) {
        let Some(entry) = self.fetches.get(read.tp) else { return };
        let (ResponseState::Reading, Ok(pieces)) = (entry.response, &read.found) else { return };
        if !is_same_fetch(&entry.fetch, &read.fetch) {
            return;
        }
        // T25: since the read began, another broker may lead the partition, or the leader epoch may have changed.
        let Some(positions) = entry.partition.replica_positions(read.fetch.leader_epoch) else {
            let error = PartitionError::NotLeader { leader: None, leader_epoch: read.fetch.leader_epoch };
            return self.reject(read.tp, &read.fetch, &error, true);
        };
        entry.on_responded(positions, pieces);
        let fetch = entry.fetch;
        response.add_records(read.tp, &fetch, positions, entry.partition.arrival_at(fetch.fetch_offset), pieces);
    }

    /// Adds records of a ready partition, or starts to read them from a file. Returns false if they do not fit.
    fn add_ready(&mut self, tp: TopicPartition, response: &mut ResponseBuilder) -> bool {
        let left = self.response_bytes().saturating_sub(response.record_bytes);
        // The partitions that have records to send share the largest size.
        let busy = 1 + self.fetches.count_ready() + self.reads.count() + self.finished_pieces.len();
        let piece_bytes = self.fetch_size.bytes().min(FETCH_BYTES_MAX / busy).max(FETCH_BYTES_MIN);
        let max_bytes = piece_bytes.max(AWAITED_BYTES_MIN).min(left);
        let is_first = response.record_bytes == 0;
        let Some(entry) = self.fetches.get(tp) else { return true };
        let fetch = entry.fetch;
        let read = match entry.partition.replica_read(&fetch, max_bytes, is_first) {
            Ok(read) => read,
            Err(error) => {
                self.reject(tp, &fetch, &error, true);
                return true;
            }
        };
        let positions = (read.high_watermark, read.log_start);
        match read.records {
            ReadPlan::Cached(pieces) => {
                entry.on_responded(positions, &pieces);
                response.add_records(tp, &fetch, positions, read.arrival, &pieces);
            }
            ReadPlan::Empty if read.log_end > fetch.fetch_offset => return false,
            ReadPlan::Empty => entry.response = ResponseState::Waiting,
            _ if read.can_wait => {
                entry.response = ResponseState::Reading;
                self.reads.start_in_turn(&self.context, &entry.partition, fetch, piece_bytes);
            }
            plan => {
                entry.response = ResponseState::Reading;
                self.reads.start(&self.context, &entry.partition, fetch, plan, max_bytes);
            }
        }
        true
    }

    /// Adds the high watermarks and log starts that the follower was not told yet.
    fn add_positions(&mut self, response: &mut ResponseBuilder) {
        self.positions_due = None;
        for tp in std::mem::take(&mut self.positions_moved) {
            let Some(entry) = self.fetches.get(tp) else { continue };
            let positions = entry.partition.replica_positions(entry.fetch.leader_epoch);
            if positions.is_none() || positions == entry.announced || !entry.matches {
                continue;
            }
            entry.announced = positions;
            if let Some((high_watermark, log_start)) = positions {
                let result = ReplicaFetchPartitionResult {
                    high_watermark: high_watermark.get(),
                    log_start_offset: log_start.get(),
                    completes_fetch: false,
                    ..wire::result_head(tp, &entry.fetch)
                };
                response.add(&result, &[]);
            }
        }
    }
}

/// Returns whether an response to one fetch also serves the other. Their acknowledgements may differ.
fn is_same_fetch(one: &FollowerFetch, other: &FollowerFetch) -> bool {
    (one.leader_epoch, one.fetch_offset, one.last_fetched_epoch)
        == (other.leader_epoch, other.fetch_offset, other.last_fetched_epoch)
}
