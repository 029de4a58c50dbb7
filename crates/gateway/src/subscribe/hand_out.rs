//! The task that owns the group's consumer, and sends its records to the client.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{ConsumeError, GroupConsumer, PollLimit};
use highwater_proto::v1;
use highwater_security::QuotaKey;
use tokio::time::{Instant, sleep, timeout};
use v1::subscribe_response::Response;

use crate::error::{IntoError as _, ending};
use crate::responses::HEARTBEAT_INTERVAL;
use crate::stalls::StallReporter;
use crate::state::GatewayState;
use crate::subscribe::SubscribedStream;

/// The longest time between two polls of the group, and between two checks of the client.
pub(super) const ATTEND_WAIT: Duration = Duration::from_millis(200);
/// The pause after a failure that does not end the stream. One that comes again immediately must not keep a CPU
/// busy.
const FAILURE_PAUSE: Duration = Duration::from_millis(1);
/// The member may take this long to tell its group that it leaves. Without that, the coordinator removes it after the
/// session timeout.
const LEAVE_WAIT: Duration = Duration::from_secs(5);
/// The member waits this long for its last commits before it leaves.
const COMMITS_WAIT: Duration = Duration::from_secs(2);

/// Sends records until the stream is over, then leaves the group.
pub(super) async fn hand_out(state: Arc<GatewayState>, stream: Arc<SubscribedStream>, mut consumer: GroupConsumer) {
    let ended = tokio::select! {
        biased;
        () = state.ending.cancelled() => Err(ending()),
        () = stream.closing.cancelled() => stream.failure().map_or(Ok(()), Err),
        () = stream.responses.client_gone() => Ok(()),
        error = watch_client(&stream) => Err(error),
        error = poll_until_failure(&state, &stream, &mut consumer) => Err(error),
    };
    // A transaction that has begun goes on, unless it has failed itself.
    let is_transacting = stream.transactions.is_enabled() && stream.has_unfinished_commits();
    let may_commit = is_transacting
        && (!stream.commits_done.is_cancelled() || stream.failure().is_some_and(|error| error.outcome_unknown));
    stream
        .responses
        .end(ended.map_err(|error| v1::Error { outcome_unknown: error.outcome_unknown || may_commit, ..error }));
    stream.closing.cancel();
    // The commits would fail once the member has left. After the timeout, the next owner reads their records again.
    let _ = timeout(COMMITS_WAIT, stream.commits_done.cancelled()).await;
    let left = timeout(LEAVE_WAIT, consumer.close()).await;
    if !matches!(left, Ok(Ok(()))) {
        tracing::debug!(
            "a gRPC client's member could not leave its group; the coordinator removes it after the session timeout"
        );
    }
}

/// Sends heartbeats until the client hangs or loses a permission. Returns the error that ends the stream.
async fn watch_client(stream: &SubscribedStream) -> v1::Error {
    let mut heartbeat_at = Instant::now();
    loop {
        let now = Instant::now();
        if let Err(error) = stream.check_assigned_topics() {
            return error;
        }
        if count_wait(stream) > stream.processing_timeout + ATTEND_WAIT {
            return stream.timed_out("has sent no commit or credit");
        }
        if heartbeat_at <= now
            && let Some(room) = stream.responses.try_reserve()
        {
            heartbeat_at = now + HEARTBEAT_INTERVAL;
            room.send(stream.message(None));
        }
        sleep(ATTEND_WAIT).await;
    }
}

/// Returns for how long the stream has waited for the client, with the next [`ATTEND_WAIT`]. A pause of this broker
/// does not count. Neither does a slow commit, because the client's next commits wait behind it.
fn count_wait(stream: &SubscribedStream) -> Duration {
    let mut waited = stream.waited.lock();
    if !stream.lock().waits_for_client() {
        *waited = Duration::ZERO;
    } else if stream.committing.try_lock().is_ok() {
        *waited += ATTEND_WAIT;
    }
    *waited
}

/// Returns how many records can be sent now. If there are none, waits for a moment.
async fn wait_for_room(stream: &SubscribedStream) -> u64 {
    let room = async {
        while stream.lock().credit() == 0 {
            stream.client_progress.notified().await;
        }
        while let wait = stream.caller.quota_wait(QuotaKey::ConsumerByteRate)
            && !wait.is_zero()
        {
            sleep(wait).await;
        }
        // The permit is not kept, because a poll may have to send changes of the assignment first.
        stream.responses.reserve().await.is_ok()
    };
    if timeout(ATTEND_WAIT, room).await == Ok(true) { stream.lock().credit() } else { 0 }
}

/// Polls the group and sends its records. Returns the error that ends the stream.
///
/// **Invariant**: each delivery comes from a poll of its own. So a member that delivers stays in its group, and gives
/// up its partitions in time.
async fn poll_until_failure(
    state: &GatewayState,
    stream: &SubscribedStream,
    consumer: &mut GroupConsumer,
) -> v1::Error {
    let mut reporter = StallReporter::default();
    loop {
        let records = usize::try_from(wait_for_room(stream).await).unwrap_or(usize::MAX);
        if stream.reports_stalls
            && let Some(room) = stream.responses.try_reserve()
            && let Some(report) = reporter.next_report(consumer.stalled(), consumer.assignment_error())
        {
            room.send(stream.message(Some(Response::Stalls(report))));
            continue;
        }
        let wait = if records == 0 { Duration::ZERO } else { ATTEND_WAIT };
        match consumer.poll_at_most(wait, PollLimit { records, bytes: state.limits.response_bytes }).await {
            Ok(records) => {
                if let Err(error) = stream.lock().check_membership() {
                    return error;
                }
                // The report comes first, because the session may commit a position behind the gap.
                stream.report_deleted(consumer.take_deleted_offsets()).await;
                let delivery = stream.lock().on_poll(records, consumer.progress());
                let Some(delivery) = delivery else { continue };
                if let Err(error) = stream.check_assigned_topics() {
                    return error;
                }
                stream.caller.charge(QuotaKey::ConsumerByteRate, &delivery);
                stream.send(Response::Delivery(delivery)).await;
            }
            Err(error) if concerns_gone_topic(&error) => {
                tracing::debug!(%error, "a topic of a subscribed stream is gone; its other topics go on");
                sleep(FAILURE_PAUSE).await;
            }
            Err(error) => return error.into_error(),
        }
    }
}

/// Returns whether the error says that a topic was deleted, or deleted and created again. The group revokes the
/// topic's partitions by itself and assigns those of the new topic, so the stream goes on.
fn concerns_gone_topic(error: &ConsumeError) -> bool {
    use ConsumeError::{NotAssigned, TopicRecreated, UnknownPartition, UnknownTopic};
    matches!(error, UnknownTopic { .. } | TopicRecreated { .. } | UnknownPartition { .. } | NotAssigned { .. })
}
