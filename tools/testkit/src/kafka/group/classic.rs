//! The requests of the classic group protocol: JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use highwater_kafka_client::text;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse,
    LeaveGroupRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::{Decodable as _, Encodable};

use super::membership::range;
use super::{Identity, Member};
use crate::kafka::consumer::reactions::Api;

const PROTOCOL_TYPE: &str = "consumer";
const ASSIGNOR: &str = "range";
/// The version of subscriptions and assignments.
const EMBEDDED_VERSION: i16 = 3;
/// The Java client waits for JoinGroup this much longer than the rebalance timeout.
const JOIN_GRACE: Duration = Duration::from_secs(5);

impl Member {
    /// Sends JoinGroup, and SyncGroup if that succeeds. Returns false if the caller has to back off.
    pub(super) async fn join(&self) -> bool {
        let identity = self.identity();
        let subscription = ConsumerProtocolSubscription::default().with_topics(vec![text(&self.coordinator.topic)]);
        let protocol = JoinGroupRequestProtocol::default().with_name(text(ASSIGNOR));
        let request = JoinGroupRequest::default()
            .with_group_id(self.coordinator.group_id())
            .with_session_timeout_ms(self.config.session_timeout.as_millis() as i32)
            .with_rebalance_timeout_ms(self.config.poll_interval_max.as_millis() as i32)
            .with_member_id(text(&identity.member_id))
            .with_group_instance_id(identity.instance_id.as_deref().map(text))
            .with_protocol_type(text(PROTOCOL_TYPE))
            .with_protocols(vec![protocol.with_metadata(embed(&subscription))]);
        let replaces = self.config.instance.as_ref().filter(|_| identity.member_id.is_empty());
        let counted = |_| {
            replaces.map(|instance| instance.joins_in_doubt.fetch_add(1, Ordering::Relaxed));
            request
        };
        let Some(joined) = self.coordinator.call(Some(self.config.poll_interval_max + JOIN_GRACE), counted).await
        else {
            return false;
        };
        replaces.map(|instance| instance.joins_in_doubt.fetch_sub(1, Ordering::Relaxed));
        match ResponseError::try_from_code(joined.error_code) {
            None => self.sync(&joined).await,
            Some(ResponseError::MemberIdRequired) => {
                self.state.lock().membership.on_joined(&joined.member_id, identity.generation);
                true
            }
            Some(error) => {
                self.on_error(Api::JoinGroup, &identity, error);
                false
            }
        }
    }

    async fn sync(&self, joined: &JoinGroupResponse) -> bool {
        self.state.lock().membership.on_joined(&joined.member_id, joined.generation_id);
        let identity = self.identity();
        let assigns = joined.leader == joined.member_id && !joined.skip_assignment;
        let request = SyncGroupRequest::default()
            .with_group_id(self.coordinator.group_id())
            .with_generation_id(identity.generation)
            .with_member_id(text(&identity.member_id))
            .with_group_instance_id(identity.instance_id.as_deref().map(text))
            .with_assignments(if assigns { self.assign(joined) } else { Vec::new() });
        let request = |version| match version {
            ..5 => request,
            _ => request.with_protocol_type(Some(text(PROTOCOL_TYPE))).with_protocol_name(Some(text(ASSIGNOR))),
        };
        let Some(synced) = self.coordinator.call(None, request).await else { return false };
        if let Some(error) = ResponseError::try_from_code(synced.error_code) {
            self.on_error(Api::SyncGroup, &identity, error);
            return false;
        }
        let Some(partitions) = partitions_in(synced.assignment) else {
            self.coordinator.throw(format!("the assignment in group {} can't be decoded", self.coordinator.group));
            return false;
        };
        self.on_contact();
        self.state.lock().membership.on_assignment(partitions);
        true
    }

    fn assign(&self, joined: &JoinGroupResponse) -> Vec<SyncGroupRequestAssignment> {
        let members: BTreeSet<_> = joined.members.iter().map(|member| &member.member_id).collect();
        let assignments = members.iter().zip(0..).map(|(member, index)| {
            let topic = TopicPartition::default()
                .with_topic(text(&self.coordinator.topic).into())
                .with_partitions(range(self.config.partitions, members.len() as i32, index).collect());
            let assignment = ConsumerProtocolAssignment::default().with_assigned_partitions(vec![topic]);
            SyncGroupRequestAssignment::default().with_member_id((*member).clone()).with_assignment(embed(&assignment))
        });
        assignments.collect()
    }

    pub(super) async fn classic_heartbeat(&self) {
        let identity = self.identity();
        let request = HeartbeatRequest::default()
            .with_group_id(self.coordinator.group_id())
            .with_generation_id(identity.generation)
            .with_member_id(text(&identity.member_id))
            .with_group_instance_id(identity.instance_id.as_deref().map(text));
        let Some(response) = self.coordinator.call(None, |_| request).await else { return };
        let error = ResponseError::try_from_code(response.error_code);
        if matches!(error, None | Some(ResponseError::RebalanceInProgress)) {
            self.on_contact();
        }
        if let Some(error) = error {
            self.on_error(Api::Heartbeat, &identity, error);
        }
    }

    /// Sends LeaveGroup once. Both clients ignore the response.
    pub(super) async fn classic_leave(&self, identity: &Identity) {
        let request = LeaveGroupRequest::default().with_group_id(self.coordinator.group_id());
        let request = |version| match version {
            ..3 => request.with_member_id(text(&identity.member_id)),
            _ => request.with_members(vec![MemberIdentity::default().with_member_id(text(&identity.member_id))]),
        };
        self.coordinator.call(None, request).await;
    }
}

/// Encodes a subscription or an assignment, which begins with its version.
fn embed(message: &impl Encodable) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(EMBEDDED_VERSION);
    message.encode(&mut bytes, EMBEDDED_VERSION).expect("the version has all fields of the message");
    bytes.freeze()
}

/// The partitions of an assignment; `None` if it is malformed. A member that the leader left out gets no bytes.
fn partitions_in(mut assignment: Bytes) -> Option<BTreeSet<i32>> {
    if assignment.is_empty() {
        return Some(BTreeSet::new());
    }
    let version = assignment.try_get_i16().ok()?;
    let assignment = ConsumerProtocolAssignment::decode(&mut assignment, version).ok()?;
    Some(assignment.assigned_partitions.into_iter().flat_map(|topic| topic.partitions).collect())
}
