//! ShareGroupHeartbeat and ShareGroupDescribe: the members of a share group.

use std::collections::BTreeSet;

use highwater_broker::requests::names;
use highwater_coordination::group::{self, GroupKind, Heartbeat, HeartbeatReply, Hold, SubscriptionChange};
use highwater_metadata::ClusterImage;
use highwater_security::ResourceType;
use highwater_types::share::ShareStart;
use highwater_types::{MemberEpoch, RequestError, TopicPartition};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    ApiKey, ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse, share_group_describe_response as described,
    share_group_heartbeat_response as assigned,
};

use crate::apis::admin_items::distinct;
use crate::apis::groups::describe::describe;
use crate::apis::groups::{client_id, indexes_by_topic, str_bytes, to_milliseconds};
use crate::apis::topics::uuid_of;
use crate::apis::{Call, CloseConnection, Handler, KnownErrors, operations};
use crate::error;
use crate::layout::{Layout, int8, int32, text, texts};

pub(crate) struct ShareGroupHeartbeat;

impl Handler for ShareGroupHeartbeat {
    type Request = ShareGroupHeartbeatRequest;
    type Response = ShareGroupHeartbeatResponse;
    const KEY: ApiKey = ApiKey::ShareGroupHeartbeat;
    const VERSIONS: (i16, i16) = (1, 1);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[text(), text(), int32(), text(), texts()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::CoordinatorNotAvailable,
        errors: &[
            ResponseError::CoordinatorNotAvailable,
            ResponseError::NotCoordinator,
            ResponseError::CoordinatorLoadInProgress,
            ResponseError::FencedMemberEpoch,
            ResponseError::UnknownMemberId,
            ResponseError::GroupIdNotFound,
            ResponseError::GroupMaxSizeReached,
            ResponseError::PolicyViolation,
            ResponseError::InvalidRequest,
            ResponseError::UnsupportedVersion,
        ],
    };
    common_fields!(error_code);

    async fn handle(call: &Call, request: Self::Request) -> Result<Self::Response, CloseConnection> {
        let reply = async {
            let heartbeat = heartbeat(call, request)?;
            call.listener.api.coordinator.share_heartbeat(&call.caller(), heartbeat, ShareStart::Latest).await
        };
        Ok(match reply.await {
            Ok(reply) => heartbeat_response(reply),
            Err(error) => ShareGroupHeartbeatResponse::default()
                .with_error_code(error::from_coordinator_error(&error).code())
                .with_error_message(Some(str_bytes(error.message))),
        })
    }
}

fn heartbeat(call: &Call, request: ShareGroupHeartbeatRequest) -> Result<Heartbeat, RequestError> {
    let topics = request.subscribed_topic_names.map(|names| names.iter().map(|name| name.to_string()).collect());
    Ok(Heartbeat {
        // This API has no error of its own for an invalid group id.
        group: names::group_id(&request.group_id).map_err(|error| RequestError::invalid(error.message))?,
        member: names::member_id(&request.member_id)?,
        epoch: MemberEpoch::new(request.member_epoch),
        number: 0,
        instance: None,
        rack: request.rack_id.map(|rack| rack.to_string()).filter(|rack| !rack.is_empty()),
        rebalance_timeout: None,
        subscription: SubscriptionChange { topics, pattern: None },
        assignor: None,
        owned: None,
        client_id: client_id(call),
        client_host: call.client.host(),
        viewer: None,
        hold: Hold::Never,
    })
}

fn heartbeat_response(reply: HeartbeatReply) -> ShareGroupHeartbeatResponse {
    let assignment = |partitions: BTreeSet<TopicPartition>| {
        let topics = indexes_by_topic(&partitions).into_iter().map(|(topic, indexes)| {
            assigned::TopicPartitions::default().with_topic_id(uuid_of(topic)).with_partitions(indexes)
        });
        assigned::Assignment::default().with_topic_partitions(topics.collect())
    };
    ShareGroupHeartbeatResponse::default()
        .with_member_id(Some(str_bytes(reply.member.to_string())))
        .with_member_epoch(reply.epoch.get())
        .with_heartbeat_interval_ms(to_milliseconds(reply.heartbeat_interval))
        .with_assignment(reply.assignment.map(assignment))
}

pub(crate) struct ShareGroupDescribe;

impl Handler for ShareGroupDescribe {
    type Request = ShareGroupDescribeRequest;
    type Response = ShareGroupDescribeResponse;
    const KEY: ApiKey = ApiKey::ShareGroupDescribe;
    const VERSIONS: (i16, i16) = (1, 1);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[texts(), int8()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(groups[error_code]);

    fn described_items(request: &Self::Request) -> usize {
        request.group_ids.len()
    }

    async fn handle(call: &Call, request: Self::Request) -> Result<Self::Response, CloseConnection> {
        let mut response = ShareGroupDescribeResponse::default();
        for id in distinct(request.group_ids, Clone::clone) {
            let group = match describe(call, &id, GroupKind::Share).await {
                Ok(found) => share_group(&call.listener.api.image(), found),
                Err((error, message)) => described::DescribedGroup::default()
                    .with_error_code(error.code())
                    .with_error_message(Some(str_bytes(message))),
            };
            let allowed =
                operations::if_requested(request.include_authorized_operations, call, ResourceType::Group, &id);
            response.groups.push(group.with_group_id(id).with_authorized_operations(allowed));
        }
        Ok(response)
    }
}

fn share_group(image: &ClusterImage, found: group::DescribedGroup) -> described::DescribedGroup {
    let member = |member: group::DescribedMember| {
        let assigned = indexes_by_topic(&member.assignment).into_iter().filter_map(|(topic, indexes)| {
            let name = str_bytes(image.topic(topic)?.name.to_string());
            let partitions = described::TopicPartitions::default().with_topic_id(uuid_of(topic));
            Some(partitions.with_topic_name(name.into()).with_partitions(indexes))
        });
        let subscribed = member.subscription.topics.into_iter().map(|name| str_bytes(name).into());
        described::Member::default()
            .with_member_id(str_bytes(member.member.to_string()))
            .with_rack_id(member.rack.map(str_bytes))
            .with_member_epoch(member.epoch.get())
            .with_client_id(str_bytes(member.client_id))
            .with_client_host(str_bytes(member.client_host))
            .with_subscribed_topic_names(subscribed.collect())
            .with_assignment(described::Assignment::default().with_topic_partitions(assigned.collect()))
    };
    described::DescribedGroup::default()
        .with_members(found.members.into_iter().map(member).collect())
        .with_group_state(str_bytes(found.listed.state.to_owned()))
        .with_assignor_name(str_bytes(found.assignor))
        .with_group_epoch(found.epoch)
        .with_assignment_epoch(found.epoch)
}
