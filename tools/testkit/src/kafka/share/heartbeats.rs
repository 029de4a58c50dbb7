//! The background thread of a share consumer, which keeps it in its group.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_kafka_client::text;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ShareGroupHeartbeatRequest;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::kafka::consumer::reactions::{Api, Reaction};
use crate::kafka::group::Coordinator;

/// The pause after a heartbeat that has failed.
const BACKOFF: Duration = Duration::from_millis(300);
const LEAVING_EPOCH: i32 = -1;

/// A member of a share group that reads one topic.
pub struct Membership {
    pub coordinator: Coordinator,
    pub member_id: String,
    pub assignment: Mutex<BTreeSet<i32>>,
}

impl Membership {
    /// Sends heartbeats until the future is dropped.
    pub async fn stay(&self) -> ! {
        let mut epoch = 0;
        let mut has_told_topics = false;
        loop {
            let topics = (!has_told_topics).then(|| vec![text(&self.coordinator.topic).into()]);
            let request = self.request(epoch).with_subscribed_topic_names(topics);
            has_told_topics = false;
            let Some(response) = self.coordinator.call(None, |_| request).await else {
                sleep(BACKOFF).await;
                continue;
            };
            if let Some(error) = ResponseError::try_from_code(response.error_code) {
                // Faults may have destroyed the group. An application would start a new consumer then.
                if error == ResponseError::GroupIdNotFound
                    || self.coordinator.react(Api::ConsumerGroupHeartbeat, error) == Reaction::LoseMembership
                {
                    epoch = 0;
                    self.assignment.lock().clear();
                }
                sleep(BACKOFF).await;
                continue;
            }
            (epoch, has_told_topics) = (response.member_epoch, true);
            if let Some(assignment) = response.assignment {
                *self.assignment.lock() =
                    assignment.topic_partitions.into_iter().flat_map(|of| of.partitions).collect();
            }
            sleep(Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into())).await;
        }
    }

    /// Tries once to leave the group.
    pub async fn leave(&self) {
        self.coordinator.call(None, |_| self.request(LEAVING_EPOCH)).await;
    }

    fn request(&self, epoch: i32) -> ShareGroupHeartbeatRequest {
        ShareGroupHeartbeatRequest::default()
            .with_group_id(self.coordinator.group_id())
            .with_member_id(text(&self.member_id))
            .with_member_epoch(epoch)
    }
}
