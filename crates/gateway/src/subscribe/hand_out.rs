//! The task that owns the group's consumer, and sends its records to the client.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use highwater_client::{ConsumeError, ErrorCode, GroupConsumer, StalledPartition, TopicName};
use highwater_proto::v1;
use highwater_security::QuotaKey;
use tokio::time::{sleep, timeout};
use v1::subscribe_response::Response;

use crate::error::{IntoError as _, ending};
use crate::responses::ClientGone;
use crate::stalls::StallReporter;
use crate::state::GatewayState;
use crate::subscribe::SubscribedStream;

const POLL_WAIT: Duration = Duration::from_millis(500);
/// The longest time between two polls of the group while the client grants no credit, reads no responses or has used
/// up its quota.
const ATTEND_WAIT: Duration = Duration::from_millis(200);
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
        error = poll_until_failure(&state, &stream, &mut consumer) => Err(error),
    };
    stream.responses.end(ended);
    stream.closing.cancel();
    // The commits would fail once the member has left. After the timeout, the next owner reads their records again.
    let _ = timeout(COMMITS_WAIT, stream.commits_done.cancelled()).await;
    let left = timeout(LEAVE_WAIT, consumer.close()).await;
    if !matches!(left, Ok(Ok(()))) {
        tracing::debug!(
            "a thin client's member could not leave its group; the coordinator removes it after the session timeout"
        );
    }
}

/// Polls the group and sends its records. Returns the error that ends the stream.
async fn poll_until_failure(
    state: &GatewayState,
    stream: &SubscribedStream,
    consumer: &mut GroupConsumer,
) -> v1::Error {
    let mut was_waiting = false;
    let mut reporter = StallReporter::default();
    let mut stalls = Vec::<StalledPartition>::new();
    let mut report = None;
    loop {
        if let Err(error) = check_permissions(stream, consumer) {
            return error;
        }
        // Set if the client has granted credit, but does not read its responses or has used up its quota.
        let mut is_stuck = false;
        while !is_stuck && stream.lock().can_deliver() {
            let quota_wait = stream.thin_client.quota_wait(QuotaKey::ConsumerByteRate);
            if !quota_wait.is_zero() {
                sleep(quota_wait.min(ATTEND_WAIT)).await;
                is_stuck = true;
                break;
            }
            match timeout(ATTEND_WAIT, stream.responses.reserve()).await {
                Ok(Ok(room)) => {
                    if let Some(delivery) = stream.lock().deliver(state.limits.response_bytes) {
                        stream.thin_client.charge(QuotaKey::ConsumerByteRate, &delivery);
                        room.send(v1::SubscribeResponse { response: Some(Response::Delivery(delivery)) });
                    }
                }
                Ok(Err(ClientGone)) => return ending(),
                Err(_) => is_stuck = true,
            }
        }
        // While records wait for the client, no more are read. The group is still polled, because it may want
        // partitions back.
        let is_waiting = stream.lock().is_waiting();
        if std::mem::replace(&mut was_waiting, is_waiting) || is_waiting {
            set_paused(consumer, is_waiting);
        }
        if stream.reports_stalls {
            // A paused partition is not fetched, so its last error stands. Only the lack of a leader is always known.
            let current = consumer.stalled();
            if !is_waiting {
                stalls = current.iter().filter(|stall| stall.code != ErrorCode::LeaderNotAvailable).cloned().collect();
            }
            report = reporter.next_report([current, stalls.clone()].concat(), consumer.assignment_error()).or(report);
            if report.is_some()
                && let Ok(Ok(room)) = timeout(ATTEND_WAIT, stream.responses.reserve()).await
            {
                room.send(v1::SubscribeResponse { response: report.take().map(Response::Stalls) });
            }
        }
        // A poll is never dropped halfway, because it may be telling the client about partitions that come and go.
        let wait = if is_waiting {
            if !is_stuck {
                // This may time out. The check below finds out whether there is credit.
                let _ = timeout(ATTEND_WAIT, stream.credit_granted.notified()).await;
            }
            Duration::ZERO
        } else {
            POLL_WAIT
        };
        if !is_stuck && stream.lock().can_deliver() {
            continue;
        }
        let polled = consumer.poll(wait).await;
        match polled {
            Ok(records) => stream.lock().add_records(records),
            Err(error) if concerns_gone_topic(&error) => {
                tracing::debug!(%error, "a topic of a subscribed stream is gone; its other topics go on");
                sleep(FAILURE_PAUSE).await;
            }
            Err(error) => return error.into_error(),
        }
    }
}

/// Fails if the client has lost a permission since it joined, or if its pattern matches a topic that it may see and not
/// read. This is checked before the records of a poll are sent.
fn check_permissions(stream: &SubscribedStream, consumer: &GroupConsumer) -> Result<(), v1::Error> {
    let topics: BTreeSet<TopicName> = consumer.assignment().into_iter().map(|(topic, _)| topic).collect();
    stream.check_permissions(topics.iter().map(TopicName::as_str))
}

/// Returns whether the error says that a topic was deleted, or deleted and created again. The group revokes the
/// topic's partitions by itself and assigns those of the new topic, so the stream goes on.
fn concerns_gone_topic(error: &ConsumeError) -> bool {
    use ConsumeError::{NotAssigned, TopicRecreated, UnknownPartition, UnknownTopic};
    matches!(error, UnknownTopic { .. } | TopicRecreated { .. } | UnknownPartition { .. } | NotAssigned { .. })
}

/// Pauses or resumes all partitions that the member has now.
fn set_paused(consumer: &mut GroupConsumer, is_paused: bool) {
    for (topic, partition) in consumer.assignment() {
        let changed = if is_paused {
            consumer.pause(topic.as_str(), partition)
        } else {
            consumer.resume(topic.as_str(), partition)
        };
        debug_assert!(changed.is_ok(), "the assignment changes only within a poll");
    }
}
