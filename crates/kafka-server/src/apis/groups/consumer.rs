//! ConsumerGroupHeartbeat: the group protocol of KIP-848.

use std::collections::BTreeSet;

use highwater_broker::requests::names;
use highwater_coordination::group::{Heartbeat, HeartbeatReply, Hold, SubscriptionChange};
use highwater_types::{MemberEpoch, PartitionId, RequestError, TopicPartition};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions as Owned;
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{ApiKey, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use kafka_protocol::protocol::StrBytes;
use tokio::time::Instant;

use super::super::topics::{topic_id, uuid_of};
use super::super::{Call, CloseConnection, Handler, KnownErrors};
use super::{client_id, indexes_by_topic, milliseconds, readable_group, str_bytes, string_or_empty, to_milliseconds};
use crate::error;
use crate::layout::{Layout, array, int32, int32s, text as string, texts, uuid};

pub(crate) struct ConsumerGroupHeartbeat;

/// From this version on, members choose their ids themselves.
const CLIENT_MEMBER_IDS_SINCE: i16 = 1;
/// The member epoch that a member states when it joins.
const JOIN_EPOCH: i32 = 0;

impl Handler for ConsumerGroupHeartbeat {
    type Request = ConsumerGroupHeartbeatRequest;
    type Response = ConsumerGroupHeartbeatResponse;
    const KEY: ApiKey = ApiKey::ConsumerGroupHeartbeat;
    // With version 0, groups of librdkafka 2.16 get no partitions (T49).
    const VERSIONS: (i16, i16) = (0, 1);
    const LAYOUT: Layout = Layout {
        flexible: 0,
        fields: &[
            string(),
            string(),
            int32(),
            string(),
            string(),
            int32(),
            texts(),
            string().since(1),
            string(),
            array(&[uuid(), int32s()]),
        ],
    };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::CoordinatorNotAvailable,
        errors: &[
            ResponseError::CoordinatorNotAvailable,
            ResponseError::NotCoordinator,
            ResponseError::CoordinatorLoadInProgress,
            ResponseError::FencedMemberEpoch,
            ResponseError::UnknownMemberId,
            ResponseError::UnreleasedInstanceId,
            ResponseError::FencedInstanceId,
            ResponseError::GroupIdNotFound,
            ResponseError::GroupMaxSizeReached,
            ResponseError::PolicyViolation,
            ResponseError::UnsupportedAssignor,
            ResponseError::InvalidRegularExpression,
            ResponseError::InvalidRequest,
            ResponseError::UnsupportedVersion,
        ],
    };
    common_fields!(error_code);

    async fn handle(
        call: &Call,
        request: ConsumerGroupHeartbeatRequest,
    ) -> Result<ConsumerGroupHeartbeatResponse, CloseConnection> {
        let response = match heartbeat(call, request) {
            Ok(heartbeat) => hold_heartbeat(call, heartbeat).await,
            Err(error) => Err(error),
        };
        Ok(match response {
            Ok(response) => heartbeat_response(response),
            Err(error) => {
                let code = match error::from_coordinator_error(&error) {
                    // Classic members of the group are still joining. Members of this protocol do not handle
                    // REBALANCE_IN_PROGRESS, but retry at COORDINATOR_LOAD_IN_PROGRESS.
                    ResponseError::RebalanceInProgress => ResponseError::CoordinatorLoadInProgress,
                    // The group has classic members that are not consumers, such as Kafka Connect workers.
                    ResponseError::InconsistentGroupProtocol => ResponseError::GroupIdNotFound,
                    error => error,
                };
                error_response(code, error.message)
            }
        })
    }
}

/// Passes a heartbeat to the coordinator. Its hold ends when the client sends another request, or the broker stops.
async fn hold_heartbeat(call: &Call, mut heartbeat: Heartbeat) -> Result<HeartbeatReply, RequestError> {
    let api = &call.listener.api;
    let heartbeats = &call.client.heartbeats;
    let arrived = call.share.queued_since.unwrap_or_else(Instant::now);
    if call.share.held.bytes() == 0 {
        heartbeat.hold = heartbeats.on_heartbeat(arrived);
    }
    let next_request = heartbeats.next_request.notified();
    let interrupt = async { _ = api.stopping.run_until_cancelled(next_request).await };
    let reply = api.coordinator.held_group_heartbeat(&call.caller(), heartbeat, arrived, interrupt).await;
    heartbeats.on_response(Instant::now());
    reply
}

fn heartbeat(call: &Call, request: ConsumerGroupHeartbeatRequest) -> Result<Heartbeat, RequestError> {
    // This API has no error of its own for an invalid group id.
    names::group_id(&request.group_id).map_err(|error| RequestError::invalid(error.message))?;
    let group = readable_group(call, &request.group_id)?;
    let invalid = |why: &str| Err(RequestError::invalid(why));
    let is_joining = request.member_epoch == JOIN_EPOCH;
    let member_id = match request.member_id.to_string() {
        id if id.is_empty() && is_joining && call.version < CLIENT_MEMBER_IDS_SINCE => {
            uuid::Uuid::from_u128(call.listener.api.env.entropy.next_u128()).to_string()
        }
        id if id.is_empty() => return invalid("the member id is missing"),
        id => id,
    };
    if is_joining && request.rebalance_timeout_ms <= 0 {
        return invalid("a member that joins must state its rebalance timeout");
    }
    if is_joining && request.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()) {
        return invalid("a member that joins must state an empty list of owned partitions");
    }
    let subscription = SubscriptionChange {
        topics: request.subscribed_topic_names.map(|names| names.iter().map(|name| name.to_string()).collect()),
        pattern: request.subscribed_topic_regex.as_ref().map(|pattern| pattern.to_string()),
    };
    if is_joining && subscription == SubscriptionChange::default() {
        return invalid("a member that joins must state its subscription");
    }
    let optional = |text: Option<&StrBytes>| text.map(|text| text.to_string()).filter(|text| !text.is_empty());
    Ok(Heartbeat {
        group,
        member: names::member_id(&member_id)?,
        epoch: MemberEpoch::new(request.member_epoch),
        number: 0,
        instance: names::instance_id(&string_or_empty(request.instance_id.as_ref()))?,
        rack: optional(request.rack_id.as_ref()),
        rebalance_timeout: Some(milliseconds(request.rebalance_timeout_ms)).filter(|timeout| !timeout.is_zero()),
        subscription,
        assignor: optional(request.server_assignor.as_ref()),
        owned: request.topic_partitions.map(owned_partitions).transpose()?,
        client_id: client_id(call),
        client_host: call.client.host(),
        viewer: None,
        hold: Hold::Never,
    })
}

fn owned_partitions(topics: Vec<Owned>) -> Result<BTreeSet<TopicPartition>, RequestError> {
    let mut owned = BTreeSet::new();
    for topic in topics {
        let id = topic_id(topic.topic_id);
        for index in topic.partitions {
            let negative = |_| RequestError::invalid("the index of a partition must not be negative");
            owned.insert(TopicPartition::new(id, PartitionId::new(u32::try_from(index).map_err(negative)?)));
        }
    }
    Ok(owned)
}

fn error_response(error: ResponseError, message: String) -> ConsumerGroupHeartbeatResponse {
    ConsumerGroupHeartbeatResponse::default().with_error_code(error.code()).with_error_message(Some(str_bytes(message)))
}

fn heartbeat_response(response: HeartbeatReply) -> ConsumerGroupHeartbeatResponse {
    let assignment = |partitions: BTreeSet<TopicPartition>| {
        let topic = |(id, indexes)| TopicPartitions::default().with_topic_id(uuid_of(id)).with_partitions(indexes);
        let by_topic = indexes_by_topic(&partitions).into_iter().map(topic);
        Assignment::default().with_topic_partitions(by_topic.collect())
    };
    ConsumerGroupHeartbeatResponse::default()
        .with_member_id(Some(str_bytes(response.member.to_string())))
        .with_member_epoch(response.epoch.get())
        .with_heartbeat_interval_ms(to_milliseconds(response.heartbeat_interval))
        .with_assignment(response.assignment.map(assignment))
}
