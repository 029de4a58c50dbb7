//! The background thread of a member: it sends the heartbeats of both protocols, and watches the application's polls.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use highwater_kafka_client::text;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ConsumerGroupHeartbeatRequest;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use tokio::time::timeout;
use uuid::Uuid;

use super::{Identity, Member, Protocol};
use crate::kafka::Flavor;
use crate::kafka::consumer::reactions::Api;

/// `heartbeat.interval.ms` of classic members. Members of KIP-848 use it after an error.
const INTERVAL: Duration = Duration::from_millis(700);

/// The state that a member of KIP-848 has sent to its coordinator.
#[derive(Default)]
struct Told {
    topic_id: Uuid,
    /// `None`: the next heartbeat has all fields. That is so at first, and after each error.
    owned: Option<BTreeSet<i32>>,
}

impl Member {
    /// Runs until its task is aborted.
    pub(super) async fn send_heartbeats(self: Arc<Self>) {
        let mut told = Told::default();
        loop {
            if let Some(identity) = self.check_timeouts() {
                self.leave(&identity).await;
            }
            let is_due = self.state.lock().membership.sends_heartbeats();
            let mut interval = INTERVAL;
            match self.config.protocol {
                _ if !is_due => {}
                Protocol::Classic => self.classic_heartbeat().await,
                Protocol::Consumer => interval = self.consumer_heartbeat(&mut told).await.unwrap_or(INTERVAL),
            }
            // The timeout is the regular case.
            let _ = timeout(interval, self.assignment_changed.notified()).await;
        }
    }

    /// Ends the membership if the application does not poll. librdkafka also ends a classic one if the coordinator is
    /// silent for a whole session. Returns the identity with which the member has to leave.
    fn check_timeouts(&self) -> Option<Identity> {
        let mut state = self.state.lock();
        if !state.membership.sends_heartbeats() {
            return None;
        }
        if state.idle_since.is_some_and(|since| since.elapsed() > self.config.poll_interval_max) {
            return state.membership.on_poll_timeout();
        }
        let watches_session =
            (self.coordinator.flavor, self.config.protocol) == (Flavor::Librdkafka, Protocol::Classic);
        if watches_session && state.last_contact.elapsed() > self.config.session_timeout {
            state.membership.lose_membership();
        }
        None
    }

    pub(super) async fn leave(&self, identity: &Identity) {
        match self.config.protocol {
            _ if identity.member_id.is_empty() || identity.instance_id.is_some() => {}
            Protocol::Classic => self.classic_leave(identity).await,
            Protocol::Consumer => _ = self.coordinator.call(None, |_| self.heartbeat_request(identity, -1)).await,
        }
    }

    fn heartbeat_request(&self, identity: &Identity, epoch: i32) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(self.coordinator.group_id())
            .with_member_id(text(&identity.member_id))
            .with_member_epoch(epoch)
    }

    /// Sends a ConsumerGroupHeartbeat with the fields that have changed. Returns the time until the next one, or
    /// `None` after an error.
    async fn consumer_heartbeat(&self, told: &mut Told) -> Option<Duration> {
        let before = told.owned.take();
        self.coordinator.connect().await?;
        let (identity, owned) = {
            let state = self.state.lock();
            (state.membership.identity().clone(), state.membership.owned().clone())
        };
        let before = before.filter(|_| identity.generation != 0);
        let mut request = self.heartbeat_request(&identity, identity.generation);
        if before.is_none() {
            request.rebalance_timeout_ms = self.config.poll_interval_max.as_millis() as i32;
            request.subscribed_topic_names = Some(vec![text(&self.coordinator.topic).into()]);
        }
        if before.as_ref() != Some(&owned) {
            let topic = TopicPartitions::default().with_topic_id(told.topic_id);
            let topics = (!owned.is_empty()).then(|| topic.with_partitions(owned.iter().copied().collect()));
            request.topic_partitions = Some(topics.into_iter().collect());
        }
        let response = self.coordinator.call(None, |_| request).await?;
        if let Some(error) = ResponseError::try_from_code(response.error_code) {
            self.on_error(Api::ConsumerGroupHeartbeat, &identity, error);
            return None;
        }
        let membership = &mut self.state.lock().membership;
        if *membership.identity() != identity || !membership.sends_heartbeats() {
            return None;
        }
        membership.on_joined(response.member_id.as_deref().unwrap_or(&identity.member_id), response.member_epoch);
        told.owned = Some(owned);
        if let Some(assignment) = response.assignment {
            if let Some(topic) = assignment.topic_partitions.first().filter(|topic| topic.topic_id != told.topic_id) {
                *told = Told { topic_id: topic.topic_id, owned: None };
            }
            membership
                .on_assignment(assignment.topic_partitions.into_iter().flat_map(|topic| topic.partitions).collect());
        }
        Some(Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into()))
    }
}
