//! The follower's end of one replication stream to a leader. Asks for the next records of every partition, appends
//! them, and acknowledges what is on disk.
//!
//! A response is processed completely before the next request is made, so that one request has the fetches and
//! acknowledgements of many partitions. If one partition fails, only that partition pauses. If the stream fails, the
//! fetcher opens a new one after a pause, and asks for all partitions again.

use std::sync::Arc;
use std::time::Duration;

use highwater_limits::{Backoff, KeyedLogLimiter};
use highwater_proto::internal::{
    ForgottenPartition, ReplicaFetchPartitionResult, ReplicaFetchRequest, ReplicaFetchResponse,
};
use highwater_proto::{Inbound, MESSAGE_SIZE_MAX, PartitionKey, topic_id_bytes};
use highwater_record::split;
use highwater_replication_core::{FetchPosition, FollowerReaction};
use highwater_storage::{AppendError, LogError, is_out_of_descriptors};
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerEpoch, BrokerId, ErrorCode, RequestError, TopicPartition};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use super::alarm::Alarm;
use super::context::FollowerContext;
use super::fetchers::{CutOffFetchers, StreamId};
use super::following::FollowedPartitions;
use super::wire;
use crate::partition::{Partition, PartitionError};
use crate::partitions::Turn;

/// The path of the gRPC method. It is called without tonic's generated client, which copies every payload that it
/// receives.
const REPLICATE: &str = "/highwater.internal.v1.Replication/Replicate";
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time without a stream after which the leader counts as unreachable: the link is cut, or its process hangs.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);
const RECONNECT_FIRST: Duration = Duration::from_millis(20);
const RECONNECT_MAX: Duration = Duration::from_secs(1);
/// Limit for the records in one response.
const RESPONSE_BYTES_MAX: u32 = 16 << 20;
/// After more records of a partition than this, the next ones are fetched while these are fsynced.
const SMALL_RECORDS_BYTES_MAX: usize = 32 << 10;
/// Requests that may wait for the connection.
const REQUESTS_AHEAD: usize = 1;
/// A partition that the leader can't serve is logged once in this interval, although it is retried more often.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The number of partitions that have such an interval of their own.
const FAILURES_LOGGED_MAX: usize = 64;

pub(super) enum FetcherChange {
    /// Fetch the partition from this leader, or go on in another leader epoch.
    Follow(Arc<Partition>),
    /// Stop fetching the partition from this leader.
    Leave(TopicPartition),
}

struct Fetcher {
    context: Arc<FollowerContext>,
    leader: BrokerId,
    stream: u32,
    followed: FollowedPartitions,
    reconnect: Backoff,
    /// Start of the time without a stream, while partitions are followed.
    without_stream_since: Option<Instant>,
    /// This fetcher is counted in `cut_off`.
    is_unreachable: bool,
    cut_off: CutOffFetchers,
    failure_warnings: KeyedLogLimiter,
}

/// Why a stream ended.
enum StreamEnd {
    /// No partition is fetched from this leader any more.
    Idle,
    /// The broker stops.
    Over,
    /// The stream broke, for the given reason.
    Broken(String),
}

/// Fetches from `leader` until the broker stops.
pub(super) async fn run(
    context: Arc<FollowerContext>,
    StreamId { leader, number: stream }: StreamId,
    cut_off: CutOffFetchers,
    mut changes: mpsc::UnboundedReceiver<FetcherChange>,
) {
    let reconnect = Backoff::with_half_jitter(RECONNECT_FIRST, RECONNECT_MAX);
    let followed = FollowedPartitions::new();
    let mut fetcher = Fetcher {
        context,
        leader,
        stream,
        followed,
        reconnect,
        without_stream_since: None,
        is_unreachable: false,
        cut_off,
        failure_warnings: KeyedLogLimiter::new(FAILURE_LOG_INTERVAL, FAILURES_LOGGED_MAX),
    };
    loop {
        while fetcher.followed.is_empty() {
            fetcher.clear_unreachable();
            let Some(change) = changes.recv().await else { return };
            fetcher.apply_change(change);
        }
        let why = match fetcher.run_stream(&mut changes).await {
            StreamEnd::Idle => continue,
            StreamEnd::Over => return,
            StreamEnd::Broken(why) => why,
        };
        let pause = fetcher.reconnect.next(&*fetcher.context.entropy);
        tracing::debug!(
            %leader, stream, why, ?pause,
            "the replication stream to this leader ended; opening a new one after a pause"
        );
        let again = Instant::now() + pause;
        loop {
            tokio::select! {
                biased;
                change = changes.recv() => match change {
                    Some(change) => fetcher.apply_change(change),
                    None => return,
                },
                () = tokio::time::sleep_until(again) => break,
            }
        }
    }
}

impl Fetcher {
    fn apply_change(&mut self, change: FetcherChange) {
        match change {
            FetcherChange::Follow(partition) => self.followed.add(partition),
            FetcherChange::Leave(tp) => self.followed.remove(tp),
        }
    }

    /// Waits until a stream is open. Tells the controllers if there has been none for too long.
    async fn wait_for_stream<T>(&mut self, opening: impl Future<Output = T>) -> T {
        tokio::pin!(opening);
        let since = *self.without_stream_since.get_or_insert_with(Instant::now);
        if !self.is_unreachable {
            tokio::select! {
                biased;
                opened = &mut opening => return opened,
                () = tokio::time::sleep_until(since + UNREACHABLE_AFTER) => {}
            }
            self.is_unreachable = true;
            self.cut_off.add(|| {
                tracing::warn!(
                    leader = %self.leader, partitions = self.followed.len(), since = ?since.elapsed(),
                    "this broker can't fetch from the leader of these partitions: the link between the two brokers is \
                     cut, or its process hangs. Reporting this to the controllers, so that they can move leadership to \
                     a reachable replica"
                );
                (self.context.set_unreachable)(self.leader, true);
            });
        }
        opening.await
    }

    /// Notes that there is a stream, or that none is needed. Tells the controllers if that makes the leader
    /// reachable again.
    fn clear_unreachable(&mut self) {
        self.without_stream_since = None;
        if !std::mem::take(&mut self.is_unreachable) {
            return;
        }
        self.cut_off.remove(|| {
            if self.followed.is_empty() {
                tracing::info!(
                    leader = %self.leader,
                    "this leader was unreachable; other brokers lead its partitions now"
                )
            } else {
                tracing::info!(leader = %self.leader, "this broker can fetch from the leader again")
            }
            (self.context.set_unreachable)(self.leader, false);
        });
    }

    /// Opens a stream, and fetches until it ends.
    async fn run_stream(&mut self, changes: &mut mpsc::UnboundedReceiver<FetcherChange>) -> StreamEnd {
        let broker_epoch = (self.context.broker_epoch)();
        if broker_epoch == BrokerEpoch::NONE {
            return StreamEnd::Broken("this broker is not registered yet".to_owned());
        }
        let image = self.context.partitions.image();
        let Some(endpoint) = image.broker(self.leader).map(|broker| broker.internal_endpoint.clone()) else {
            return StreamEnd::Broken("the metadata does not say where the leader listens".to_owned());
        };
        self.followed.reset_for_new_stream();
        let channel = self.context.peers.numbered_channel(&endpoint, self.stream);
        let (requests, to_send) = mpsc::channel(REQUESTS_AHEAD);
        let opening =
            Inbound::<ReplicaFetchResponse>::call(channel, REPLICATE, ReceiverStream::new(to_send), MESSAGE_SIZE_MAX);
        let mut responses = match self.wait_for_stream(tokio::time::timeout(OPEN_TIMEOUT, opening)).await {
            Ok(Ok(responses)) => responses,
            Ok(Err(status)) => return StreamEnd::Broken(status.to_string()),
            Err(_) => return StreamEnd::Broken(format!("{endpoint} has not responded for {OPEN_TIMEOUT:?}")),
        };
        self.clear_unreachable();
        let dirty = Arc::clone(&self.followed.dirty);
        let mut is_first = true;
        let mut alarm = Alarm::new();
        loop {
            if self.followed.is_empty() {
                return StreamEnd::Idle;
            }
            let due = self.followed.next_due();
            tokio::select! {
                biased;
                change = changes.recv() => match change {
                    Some(change) => self.apply_change(change),
                    None => return StreamEnd::Over,
                },
                response = responses.message() => match response {
                    Ok(Some(response)) => {
                        self.reconnect.reset();
                        if let Err(why) = self.on_response(response).await {
                            return StreamEnd::Broken(why);
                        }
                    }
                    Ok(None) => return StreamEnd::Broken("the leader ended the stream".to_owned()),
                    Err(status) => return StreamEnd::Broken(status.to_string()),
                },
                () = dirty.changed() => self.followed.note_durable_changes(),
                () = alarm.at(due) => self.followed.queue_due_fetches(),
                permit = requests.reserve(), if self.followed.has_request() => {
                    let Ok(permit) = permit else { return StreamEnd::Broken("the stream is closed".to_owned()) };
                    if let Some(mut request) = self.next_request(broker_epoch, is_first) {
                        if is_first {
                            request.broker_id = (self.context.partitions.me()).get();
                            request.broker_epoch = broker_epoch.get();
                            request.stream = self.stream;
                            request.max_bytes = RESPONSE_BYTES_MAX;
                        }
                        is_first = false;
                        permit.send(request);
                    }
                }
            }
        }
    }

    /// Returns a request with all fetches and acknowledgements that are due. `None` if there are none.
    fn next_request(&mut self, broker_epoch: BrokerEpoch, is_first: bool) -> Option<ReplicaFetchRequest> {
        // Acknowledges records that were synced just now with this request, too.
        self.followed.note_durable_changes();
        let to_fetch = self.followed.take_fetches();
        let to_acknowledge = std::mem::take(&mut self.followed.to_acknowledge);
        let mut partitions = Vec::with_capacity(to_fetch.len() + to_acknowledge.len());
        for &tp in to_fetch.union(&to_acknowledge) {
            let Some(following) = self.followed.get(tp) else { continue };
            // If the partition follows another leader by now, that change will arrive on the channel.
            let Some((leader, mut fetch)) = following.partition.follower_fetch(broker_epoch) else { continue };
            if leader != self.leader {
                continue;
            }
            fetch.disk_full = following.disk_full;
            // The fetch offset and the last epoch in a response show which fetch it is for. If retention deletes all
            // records of the log, its last epoch changes, so the open fetch must be sent again.
            let position = FetchPosition::from(&fetch);
            let wants = to_fetch.contains(&tp) || following.pending.is_some_and(|pending| pending != position);
            if wants {
                following.pending = Some(position);
            }
            partitions.push(wire::entry_to_wire(tp, &fetch, wants));
        }
        let forgotten = std::mem::take(&mut self.followed.forgotten);
        let forgotten = forgotten
            .into_iter()
            .map(|tp| ForgottenPartition { topic_id: topic_id_bytes(tp.topic), partition: tp.partition.get() });
        let request =
            ReplicaFetchRequest { partitions, forgotten: forgotten.collect(), ..ReplicaFetchRequest::default() };
        (is_first || !request.partitions.is_empty() || !request.forgotten.is_empty()).then_some(request)
    }

    /// Processes a response. Returns an error if the stream can't go on.
    async fn on_response(&mut self, response: ReplicaFetchResponse) -> Result<(), String> {
        if let Some(error) = response.error {
            return Err(error.message);
        }
        let mut turn = Turn::default();
        for result in response.partitions {
            turn.count_partition().await;
            self.on_partition_result(result)?;
        }
        Ok(())
    }

    fn on_partition_result(&mut self, mut result: ReplicaFetchPartitionResult) -> Result<(), String> {
        let tp = result.topic_partition().map_err(|error| error.to_string())?;
        let Some(following) = self.followed.get(tp) else { return Ok(()) };
        let error = result.error.take();
        if result.completes_fetch {
            // The response is for an earlier leader epoch, or for the log before a truncation.
            if following.pending != Some(wire::position_from_wire(&result)) {
                return Ok(());
            }
            following.pending = None;
        }
        if let Some(error) = error {
            return self.on_partition_error(tp, &result, &error.into());
        }
        let is_small = result.records.len() <= SMALL_RECORDS_BYTES_MAX;
        let batches = match split(std::mem::take(&mut result.records)) {
            Ok(batches) => batches,
            Err(error) => {
                tracing::error!(
                    partition = %tp, leader = %self.leader, %error,
                    "the leader sent corrupt records; fetching them again"
                );
                self.retry_later(tp);
                return Ok(());
            }
        };
        let response = wire::response_from_wire(&result, &batches);
        let arrival = wire::arrival_from_wire(&result);
        match following.partition.on_leader_records(&response, &batches, arrival, &result.deleted_batches) {
            Ok(applied) if result.completes_fetch => {
                if applied.appended || applied.truncated {
                    following.disk_full = false;
                    following.backoff.reset();
                    if applied.is_being_synced && is_small && !applied.truncated {
                        self.followed.fetch_with_acknowledgement(tp);
                    } else {
                        self.followed.to_fetch.insert(tp);
                    }
                } else {
                    // The response changed nothing. Without a pause, the same fetch could be repeated endlessly.
                    self.retry_later(tp);
                }
            }
            Ok(_) => {}
            Err(error) => self.on_local_failure(tp, &error),
        }
        Ok(())
    }

    /// Processes an error that the leader returned for one partition.
    fn on_partition_error(
        &mut self,
        tp: TopicPartition,
        result: &ReplicaFetchPartitionResult,
        error: &RequestError,
    ) -> Result<(), String> {
        let Some(following) = self.followed.get(tp) else { return Ok(()) };
        let code = error.code;
        let leader = self.leader;
        match code {
            ErrorCode::CorruptData | ErrorCode::StorageOffline | ErrorCode::Internal | ErrorCode::InvalidRequest => {
                if let Some(suppressed) = self.failure_warnings.admit(&tp) {
                    tracing::warn!(
                        partition = %tp, %leader, ?code, reason = error.message, suppressed,
                        "the leader can't serve this partition"
                    );
                }
            }
            _ => {
                tracing::debug!(
                    partition = %tp, %leader, ?code, reason = error.message,
                    "the leader rejected the fetch of this partition"
                )
            }
        }
        match following.partition.on_leader_error(&wire::error_from_wire(result, error), &result.deleted_batches) {
            Ok(FollowerReaction::RestartAt(_)) => {
                following.backoff.reset();
                self.followed.to_fetch.insert(tp);
            }
            Ok(FollowerReaction::NewSession) => return Err(error.message.clone()),
            // Newer metadata starts a fetch immediately. The pause is for a leader that does not know yet that it
            // leads.
            Ok(FollowerReaction::RetryLater | FollowerReaction::WaitForMetadata) => self.retry_later(tp),
            Err(error) => self.on_local_failure(tp, &error),
        }
        Ok(())
    }

    /// Handles a response that this broker's own log could not apply.
    fn on_local_failure(&mut self, tp: TopicPartition, error: &PartitionError) {
        match error.code() {
            // This broker does not follow the leader any more. That change will arrive on the channel.
            ErrorCode::NotLeader
            | ErrorCode::LeaderNotAvailable
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::BrokerShuttingDown => {}
            // T46: replication continues by itself once there is space. Until then, the leader does not wait for this
            // replica.
            ErrorCode::DiskFull => {
                if let Some(following) = self.followed.get(tp) {
                    following.disk_full = true;
                    self.followed.to_acknowledge.insert(tp);
                }
                self.retry_later(tp);
            }
            // A lack of file descriptors passes. If it has ended all writing to the log, the next attempt says so.
            _ if matches!(error, PartitionError::Log(LogError::Io(source)) if is_out_of_descriptors(source)) => {
                reach::mark(Mark::FollowerChangeLacksDescriptor);
                self.retry_later(tp);
            }
            // A new log that could not get its files stays open, so nothing else would resume its replication.
            _ if matches!(error, PartitionError::Append(AppendError::OutOfDescriptors)) => {
                reach::mark(Mark::FollowerAppendLacksDescriptor);
                self.retry_later(tp);
            }
            // The controllers know of the failed storage. The replica is followed again once its log was reopened.
            ErrorCode::StorageOffline => {
                tracing::warn!(
                    partition = %tp, %error,
                    "the storage of this replica failed; it is not replicated before its log is opened again"
                );
                self.followed.remove(tp);
            }
            code => {
                tracing::error!(
                    partition = %tp, leader = %self.leader, ?code, %error,
                    "the leader's response could not be applied to this replica's log; trying again"
                );
                self.retry_later(tp);
            }
        }
    }

    fn retry_later(&mut self, tp: TopicPartition) {
        let entropy = Arc::clone(&self.context.entropy);
        if let Some(following) = self.followed.get(tp) {
            let pause = following.backoff.next(&*entropy);
            self.followed.retry_after(tp, pause);
        }
    }
}
