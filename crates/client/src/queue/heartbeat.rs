//! Keeps a worker in its group. Locks protect the records, so nothing is revoked: the worker goes on with its last
//! assignment while the coordinator is away, and while it joins again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use highwater_limits::Backoff;
use highwater_proto::v1;
use highwater_types::{ErrorCode, MemberEpoch};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use v1::queues_client::QueuesClient;

use crate::client::ClientInner;
use crate::connector::BrokerChannel;
use crate::consumer::group::membership::{Partitions, from_wire};
use crate::coordinator::Coordinator;
use crate::{AdminError, ConsumeError, QueueConfig};

/// The timeout of one heartbeat, and of leaving the group.
const ATTEMPT_WAIT: Duration = Duration::from_secs(5);
/// The shortest time between two heartbeats, whatever the coordinator asks for.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

pub(super) struct Heartbeats {
    client: Arc<ClientInner>,
    coordinator: Coordinator<QueuesClient<BrokerChannel>>,
    /// Each heartbeat has all fields, so it does not matter which earlier ones have arrived.
    request: v1::GroupHeartbeatRequest,
    last_number: AtomicU64,
}

impl Heartbeats {
    pub fn new(client: Arc<ClientInner>, config: &QueueConfig, member_id: String) -> Self {
        let request = v1::GroupHeartbeatRequest {
            group_id: config.group_id.clone(),
            member_id,
            subscription: Some(v1::GroupSubscription { topics: config.topics.clone(), topic_pattern: String::new() }),
            client_id: config.client_id.clone(),
            ..Default::default()
        };
        let coordinator = Coordinator::for_queue(&client, &config.group_id);
        Self { client, coordinator, request, last_number: AtomicU64::new(0) }
    }

    /// Sends heartbeats, and publishes each assignment and error. Returns a rejection that a retry can't change.
    pub async fn run(
        &self,
        assignment: &watch::Sender<Partitions>,
        last_error: &parking_lot::Mutex<Option<AdminError>>,
    ) -> ConsumeError {
        let group = &self.request.group_id;
        let what = format!("heartbeat of queue {group:?}");
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
        let mut epoch = MemberEpoch::FIRST;
        let mut failing_since = None;
        loop {
            let began = Instant::now();
            let request = self.request(epoch);
            let send = |mut client: QueuesClient<_>| async move { client.share_heartbeat(request).await };
            let error = match self.coordinator.call_once(&what, began + ATTEMPT_WAIT, send).await {
                Ok(response) => {
                    epoch = MemberEpoch::new(response.member_epoch);
                    if let Some(assigned) = response.assignment.as_ref().map(from_wire)
                        && assigned != *assignment.borrow()
                    {
                        if let Err(error) = self.client.read_memory.admit_partitions(group, assigned.len()) {
                            return error;
                        }
                        assignment.send_replace(assigned);
                    }
                    backoff.reset();
                    sleep(Duration::from_millis(response.heartbeat_interval_ms.into()).max(INTERVAL_MIN)).await;
                    let unreadable = self.find_unreadable_topic();
                    *last_error.lock() = unreadable.clone().filter(|error| error.code == ErrorCode::UnknownTopic);
                    match unreadable {
                        Some(error) => self.client.rejection_log.record(*failing_since.get_or_insert(began), &error),
                        None => failing_since = None,
                    }
                    continue;
                }
                Err(error) => error,
            };
            // A member that the coordinator has removed finds no group if the group was deleted since.
            let is_removed = matches!(error.code, ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch)
                || (error.code == ErrorCode::GroupIdNotFound && epoch != MemberEpoch::FIRST);
            if is_removed {
                tracing::info!(group, member = self.request.member_id, code = %error.code,
                    "the coordinator has removed this worker from the group; it joins again");
                epoch = MemberEpoch::FIRST;
            } else if !error.is_retriable() {
                return ConsumeError::Group { group: group.clone(), code: error.code, message: error.message };
            }
            self.client.rejection_log.record(*failing_since.get_or_insert(began), &error);
            *last_error.lock() = Some(error);
            sleep(backoff.next(&*self.client.env.entropy)).await;
        }
    }

    /// Leaves the group. If that fails, the coordinator removes the member after the session timeout.
    pub async fn leave(&self) {
        let what = format!("leave queue {:?}", self.request.group_id);
        let send = |mut client: QueuesClient<_>| {
            let request = v1::GroupHeartbeatRequest { subscription: None, ..self.request(MemberEpoch::LEAVE) };
            async move { client.share_heartbeat(request).await }
        };
        if let Err(error) = self.coordinator.call(&what, Instant::now() + ATTEMPT_WAIT, |_| true, send).await {
            tracing::debug!(%error, "a worker could not leave its group");
        }
    }

    fn request(&self, epoch: MemberEpoch) -> v1::GroupHeartbeatRequest {
        let number = self.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        v1::GroupHeartbeatRequest { member_epoch: epoch.get(), number, ..self.request.clone() }
    }

    /// Returns an error for a topic that does not exist, or lacks a leader. No request fails because of such a topic,
    /// so the worker would wait for it in silence.
    fn find_unreadable_topic(&self) -> Option<AdminError> {
        let image = self.client.image();
        self.request.subscription.iter().flat_map(|subscription| &subscription.topics).find_map(|name| {
            let what = format!("fetch for queue {:?}", self.request.group_id);
            let Some(topic) = image.topic(name) else {
                return Some(AdminError::new(what, ErrorCode::UnknownTopic, self.client.unknown_topic_message(name)));
            };
            let offline = topic.partitions.iter().find(|partition| partition.leader.is_none())?;
            Some(AdminError::new(what, ErrorCode::LeaderNotAvailable, format!("{name}-{} has no leader", offline.id)))
        })
    }
}
