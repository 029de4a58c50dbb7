//! The background task of a group member: sends the heartbeats that `membership` asks for, and leaves the group in the
//! end.

use std::sync::Arc;
use std::time::Duration;

use highwater_proto::v1;
use tokio::time::{Instant, sleep_until, timeout};

use crate::consumer::group::membership::NextStep;
use crate::consumer::group::shared::GroupShared;
use crate::{AdminError, ErrorCode};

/// The longest time for one attempt at a heartbeat. It is at most half the session timeout, so that another attempt,
/// perhaps at a new coordinator, can still keep the session.
const ATTEMPT_WAIT: Duration = Duration::from_secs(5);
/// The timeout for leaving the group.
const LEAVE_WAIT: Duration = Duration::from_secs(5);

/// Runs until the consumer is closed or dropped, and then leaves the group.
pub(crate) async fn run(group: Arc<GroupShared>) {
    let mut done = group.done.subscribe();
    let mut image = group.client.watch_image();
    let mut failing_since = None;
    loop {
        let next = group.lock().next(Instant::now(), group.silent_since());
        group.wake_poll_if_needed();
        let wait = match next {
            NextStep::Send(request) => {
                let what = format!("heartbeat of group {:?}", group.config.group_id);
                let send = |mut client: v1::coordinator_client::CoordinatorClient<_>| async move {
                    client.group_heartbeat(*request).await
                };
                let session = group.lock().session_timeout();
                let attempt_timeout = session.map_or(ATTEMPT_WAIT, |session| ATTEMPT_WAIT.min(session / 2));
                let request = group.coordinator.call_once(&what, Instant::now() + attempt_timeout, send);
                tokio::pin!(request);
                let response = loop {
                    let session_ends_at = group.lock().session_ends_at();
                    let session_end = async {
                        match session_ends_at {
                            Some(until) => sleep_until(until).await,
                            None => std::future::pending().await,
                        }
                    };
                    tokio::select! {
                        biased;
                        _ = done.wait_for(|done| *done) => break None,
                        response = &mut request => break Some(response),
                        () = session_end => {
                            // Lets the membership notice that its session may have ended. No further heartbeat is sent
                            // while this one is in flight.
                            let _ = group.lock().next(Instant::now(), group.silent_since());
                            group.wake_poll_if_needed();
                        }
                    }
                };
                let Some(response) = response else { break };
                {
                    let mut membership = group.lock();
                    match &response {
                        Ok(response) => membership.on_response(response, Instant::now()),
                        Err(error) => {
                            tracing::debug!(group = group.config.group_id, %error, "a heartbeat failed");
                            membership.on_failure(error.code, &error.message, Instant::now());
                        }
                    }
                    group.epoch.send_replace(membership.epoch().get());
                }
                let error = response.err().or_else(|| find_missing_topic(&group));
                match &error {
                    Some(error) => {
                        group.client.rejection_log.record(*failing_since.get_or_insert_with(Instant::now), error)
                    }
                    None => failing_since = None,
                }
                *group.assignment_error.lock() = error;
                continue;
            }
            NextStep::Wait(at) => Some(at),
            NextStep::Idle => None,
        };
        let timer = sleep_until(wait.unwrap_or_else(|| Instant::now() + Duration::from_secs(3600)));
        tokio::select! {
            biased;
            _ = done.wait_for(|done| *done) => break,
            () = group.wake.notified() => {}
            // The new metadata may have a topic that was assigned before this client knew it.
            _ = image.changed() => {}
            () = timer => {}
        }
    }
    // If the coordinator does not get the request, it removes the member after the session timeout.
    let _ = timeout(LEAVE_WAIT, leave_group(&group)).await;
}

fn find_missing_topic(group: &GroupShared) -> Option<AdminError> {
    let image = group.client.image();
    let name = group.lock().subscribed_topics().iter().find(|name| image.topic(name).is_none())?.clone();
    let what = format!("read in group {:?}", group.config.group_id);
    Some(AdminError::new(what, ErrorCode::UnknownTopic, group.client.unknown_topic_message(&name)))
}

/// Leaves the group, if the consumer is a member.
async fn leave_group(group: &GroupShared) {
    let Some(request) = group.lock().leave() else { return };
    let what = format!("leave group {:?}", group.config.group_id);
    let send = |mut client: v1::coordinator_client::CoordinatorClient<_>| {
        let request = v1::GroupHeartbeatRequest { number: group.lock().next_number(), ..request.clone() };
        async move { client.group_heartbeat(request).await }
    };
    if let Err(error) = group.coordinator.call(&what, Instant::now() + LEAVE_WAIT, |_| true, send).await {
        tracing::debug!(group = group.config.group_id, %error,
            "could not leave the group; the coordinator removes the member after the session timeout");
    }
}
