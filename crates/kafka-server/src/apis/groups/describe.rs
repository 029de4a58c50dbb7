//! DescribeGroups, ConsumerGroupDescribe, ListGroups and DeleteGroups: the administration of groups.

use std::collections::BTreeSet;

use highwater_broker::requests::names;
use highwater_coordination::group::{self, GroupKind};
use highwater_metadata::ClusterImage;
use highwater_security::ResourceType;
use highwater_types::TopicPartition;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_group_describe_response as consumers;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;

use super::super::admin_items::distinct;
use super::super::topics::uuid_of;
use super::super::{Call, CloseConnection, Handler, KnownErrors, operations};
use super::{indexes_by_topic, str_bytes, str_bytes_or_null};
use crate::error;
use crate::layout::{Layout, int8, texts};

/// The state that the protocol has for a group that does not exist.
const DEAD_STATE: &str = "Dead";

/// Describes a group. Fails with GROUP_ID_NOT_FOUND if the group is of another kind.
pub(crate) async fn describe(
    call: &Call,
    group: &GroupId,
    kind: GroupKind,
) -> Result<group::DescribedGroup, (ResponseError, String)> {
    let described = async {
        let group = names::any_group_id(group)?;
        call.listener.api.coordinator.describe_group(&call.caller(), &group).await
    };
    let described = described.await.map_err(|error| (error::from_coordinator_error(&error), error.message))?;
    check_kind(described, kind)
}

fn check_kind(found: group::DescribedGroup, kind: GroupKind) -> Result<group::DescribedGroup, (ResponseError, String)> {
    if found.listed.kind == kind {
        return Ok(found);
    }
    let problem = match kind {
        GroupKind::Consumer => "does not use the consumer group protocol (KIP-848)",
        GroupKind::Classic => "does not use the classic group protocol",
        GroupKind::Share => "is not a share group",
    };
    Err((ResponseError::GroupIdNotFound, format!("group {:?} {problem}", found.listed.group.as_str())))
}

pub(crate) struct DescribeGroups;

/// The first version with error messages. From it on, a group that does not exist is an error. Before, it is a group in
/// the state `Dead`.
const ERROR_MESSAGE_SINCE: i16 = 6;

impl Handler for DescribeGroups {
    type Request = DescribeGroupsRequest;
    type Response = DescribeGroupsResponse;
    const KEY: ApiKey = ApiKey::DescribeGroups;
    const VERSIONS: (i16, i16) = (0, 6);
    const LAYOUT: Layout = Layout { flexible: 5, fields: &[texts(), int8().since(3)] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(groups[error_code]);

    fn described_items(request: &Self::Request) -> usize {
        request.groups.len()
    }

    async fn handle(call: &Call, request: DescribeGroupsRequest) -> Result<DescribeGroupsResponse, CloseConnection> {
        let mut groups = Vec::with_capacity(request.groups.len());
        for id in distinct(request.groups, Clone::clone) {
            let is_requested = request.include_authorized_operations;
            let operations = operations::if_requested(is_requested, call, ResourceType::Group, &id);
            let group = match describe(call, &id, GroupKind::Classic).await {
                Ok(found) => classic_group(id, found, call.version),
                Err((error, message)) => error_group(id, error, message, call.version),
            };
            groups.push(group.with_authorized_operations(operations));
        }
        Ok(DescribeGroupsResponse::default().with_groups(groups))
    }
}

fn error_group(id: GroupId, error: ResponseError, message: String, version: i16) -> DescribedGroup {
    let group = DescribedGroup::default().with_group_id(id);
    if error != ResponseError::GroupIdNotFound {
        return group
            .with_error_code(error.code())
            .with_error_message((version >= ERROR_MESSAGE_SINCE).then(|| str_bytes(message)));
    }
    let group = group.with_group_state(StrBytes::from_static_str(DEAD_STATE));
    match version {
        ..ERROR_MESSAGE_SINCE => group,
        _ => group.with_error_code(error.code()).with_error_message(Some(str_bytes(message))),
    }
}

fn classic_group(id: GroupId, found: group::DescribedGroup, version: i16) -> DescribedGroup {
    let member = |member: group::DescribedMember| {
        let (metadata, assignment) =
            member.opaque.map(|opaque| (opaque.metadata, opaque.assignment)).unwrap_or_default();
        DescribedGroupMember::default()
            .with_member_id(str_bytes(member.member.to_string()))
            .with_group_instance_id(
                member.instance.filter(|_| version >= 4).map(|instance| str_bytes(instance.to_string())),
            )
            .with_client_id(str_bytes(member.client_id))
            .with_client_host(str_bytes(member.client_host))
            .with_member_metadata(metadata)
            .with_member_assignment(assignment)
    };
    DescribedGroup::default()
        .with_group_id(id)
        .with_group_state(str_bytes(found.listed.state.to_owned()))
        .with_protocol_type(str_bytes(found.listed.protocol_type))
        .with_protocol_data(str_bytes(found.assignor))
        .with_members(found.members.into_iter().map(member).collect())
}

pub(crate) struct ConsumerGroupDescribe;

impl Handler for ConsumerGroupDescribe {
    type Request = ConsumerGroupDescribeRequest;
    type Response = ConsumerGroupDescribeResponse;
    const KEY: ApiKey = ApiKey::ConsumerGroupDescribe;
    const VERSIONS: (i16, i16) = (0, 1);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[texts(), int8()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(groups[error_code]);

    fn described_items(request: &Self::Request) -> usize {
        request.group_ids.len()
    }

    async fn handle(
        call: &Call,
        request: ConsumerGroupDescribeRequest,
    ) -> Result<ConsumerGroupDescribeResponse, CloseConnection> {
        let mut groups = Vec::with_capacity(request.group_ids.len());
        for id in distinct(request.group_ids, Clone::clone) {
            let is_requested = request.include_authorized_operations;
            let operations = operations::if_requested(is_requested, call, ResourceType::Group, &id);
            let found = describe(call, &id, GroupKind::Consumer).await;
            let image = call.listener.api.image();
            let group = match found {
                Ok(found) => consumer_group(&image, id, found, call.version),
                Err((error, message)) => consumers::DescribedGroup::default()
                    .with_group_id(id)
                    .with_error_code(error.code())
                    .with_error_message(Some(str_bytes(message))),
            };
            groups.push(group.with_authorized_operations(operations));
        }
        Ok(ConsumerGroupDescribeResponse::default().with_groups(groups))
    }
}

fn consumer_group(
    image: &ClusterImage,
    id: GroupId,
    found: group::DescribedGroup,
    version: i16,
) -> consumers::DescribedGroup {
    let assignment = |partitions: &BTreeSet<TopicPartition>| {
        let by_topic = indexes_by_topic(partitions).into_iter().filter_map(|(id, indexes)| {
            let name = TopicName::from(str_bytes(image.topic(id)?.name.to_string()));
            let named = consumers::TopicPartitions::default().with_topic_id(uuid_of(id)).with_topic_name(name);
            Some(named.with_partitions(indexes))
        });
        consumers::Assignment::default().with_topic_partitions(by_topic.collect())
    };
    let member = |entry: group::DescribedMember| {
        let names = entry.subscription.topics.into_iter().map(|name| TopicName::from(str_bytes(name)));
        let is_consumer = entry.opaque.is_none();
        let member = consumers::Member::default()
            .with_member_id(str_bytes(entry.member.to_string()))
            .with_instance_id(entry.instance.map(|instance| str_bytes(instance.to_string())))
            .with_rack_id(entry.rack.map(str_bytes))
            .with_member_epoch(entry.epoch.get())
            .with_client_id(str_bytes(entry.client_id))
            .with_client_host(str_bytes(entry.client_host))
            .with_subscribed_topic_names(names.collect())
            .with_subscribed_topic_regex(str_bytes_or_null(entry.subscription.pattern))
            .with_assignment(assignment(&entry.assignment))
            .with_target_assignment(assignment(&entry.target));
        if version >= 1 { member.with_member_type(is_consumer.into()) } else { member }
    };
    consumers::DescribedGroup::default()
        .with_group_id(id)
        .with_group_state(str_bytes(found.listed.state.to_owned()))
        .with_group_epoch(found.epoch)
        .with_assignment_epoch(found.epoch)
        .with_assignor_name(str_bytes(found.assignor))
        .with_members(found.members.into_iter().map(member).collect())
}

pub(crate) struct ListGroups;

impl Handler for ListGroups {
    type Request = ListGroupsRequest;
    type Response = ListGroupsResponse;
    const KEY: ApiKey = ApiKey::ListGroups;
    const VERSIONS: (i16, i16) = (0, 5);
    const LAYOUT: Layout = Layout { flexible: 3, fields: &[texts().since(4), texts().since(5)] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code);

    fn described_items(_: &Self::Request) -> usize {
        usize::MAX
    }

    async fn handle(call: &Call, request: ListGroupsRequest) -> Result<ListGroupsResponse, CloseConnection> {
        let response = ListGroupsResponse::default();
        Ok(match call.listener.api.coordinator.list_groups(&call.caller()).await {
            Ok(groups) => {
                let matching = groups.into_iter().filter(|group| matches_filters(&request, group));
                response.with_groups(matching.map(|group| listed_group(group, call.version)).collect())
            }
            Err(error) => response.with_error_code(error::from_coordinator_error(&error).code()),
        })
    }
}

const fn kind_name(kind: GroupKind) -> &'static str {
    match kind {
        GroupKind::Consumer => "consumer",
        GroupKind::Classic => "classic",
        GroupKind::Share => "share",
    }
}

/// Returns whether a group passes the filters of the request. An empty filter lets all groups pass.
fn matches_filters(request: &ListGroupsRequest, group: &group::ListedGroup) -> bool {
    let passes = |filter: &[StrBytes], value: &str| {
        filter.is_empty() || filter.iter().any(|allowed| allowed.eq_ignore_ascii_case(value))
    };
    passes(&request.states_filter, group.state) && passes(&request.types_filter, kind_name(group.kind))
}

fn listed_group(group: group::ListedGroup, version: i16) -> ListedGroup {
    let kind = kind_name(group.kind);
    let listed = ListedGroup::default()
        .with_group_id(GroupId::from(str_bytes(group.group.to_string())))
        .with_protocol_type(str_bytes(group.protocol_type));
    let listed = if version >= 4 { listed.with_group_state(StrBytes::from_static_str(group.state)) } else { listed };
    if version >= 5 { listed.with_group_type(StrBytes::from_static_str(kind)) } else { listed }
}

pub(crate) struct DeleteGroups;

impl Handler for DeleteGroups {
    type Request = DeleteGroupsRequest;
    type Response = DeleteGroupsResponse;
    const KEY: ApiKey = ApiKey::DeleteGroups;
    const VERSIONS: (i16, i16) = (0, 2);
    const LAYOUT: Layout = Layout { flexible: 2, fields: &[texts()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(results[error_code]);

    async fn handle(call: &Call, request: DeleteGroupsRequest) -> Result<DeleteGroupsResponse, CloseConnection> {
        let mut results = Vec::with_capacity(request.groups_names.len());
        for id in request.groups_names {
            let deleted = async {
                let group = names::any_group_id(&id)?;
                call.listener.api.coordinator.delete_group(&call.caller(), &group).await
            };
            let code = deleted.await.err().map_or(error::NONE, |error| error::from_coordinator_error(&error).code());
            results.push(DeletableGroupResult::default().with_group_id(id).with_error_code(code));
        }
        Ok(DeleteGroupsResponse::default().with_results(results))
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::protocol::Encodable;

    use super::*;

    fn group(kind: GroupKind) -> group::ListedGroup {
        let group = highwater_types::GroupId::new("g").unwrap();
        group::ListedGroup { group, kind, state: "Stable", protocol_type: "consumer".into() }
    }

    fn described(kind: GroupKind) -> group::DescribedGroup {
        let member = group::DescribedMember {
            member: highwater_types::MemberId::new("m").unwrap(),
            instance: highwater_types::InstanceId::new("i").ok(),
            rack: None,
            client_id: String::new(),
            client_host: String::new(),
            epoch: highwater_types::MemberEpoch::new(1),
            subscription: group::Subscription::default(),
            assignment: BTreeSet::new(),
            target: BTreeSet::new(),
            opaque: None,
        };
        group::DescribedGroup { listed: group(kind), epoch: 1, assignor: String::new(), members: vec![member] }
    }

    #[test]
    fn descriptions_and_lists_can_be_encoded_in_every_version() {
        let mut out = BytesMut::new();
        for version in 0..=6 {
            let found = classic_group(GroupId::default(), described(GroupKind::Classic), version);
            let gone = error_group(GroupId::default(), ResponseError::GroupIdNotFound, "m".into(), version);
            let moved = error_group(GroupId::default(), ResponseError::NotCoordinator, "m".into(), version);
            let response = DescribeGroupsResponse::default().with_groups(vec![found, gone, moved]);
            response.encode(&mut out, version).unwrap();
        }
        for version in 0..=5 {
            let response =
                ListGroupsResponse::default().with_groups(vec![listed_group(group(GroupKind::Consumer), version)]);
            response.encode(&mut out, version).unwrap();
        }
        for version in 0..=1 {
            let image = ClusterImage::default();
            let found = consumer_group(&image, GroupId::default(), described(GroupKind::Consumer), version);
            ConsumerGroupDescribeResponse::default().with_groups(vec![found]).encode(&mut out, version).unwrap();
        }
    }

    #[test]
    fn a_group_that_does_not_exist_is_dead_and_from_version_6_on_also_an_error() {
        let described =
            |version| error_group(GroupId::default(), ResponseError::GroupIdNotFound, String::new(), version);
        assert_eq!((described(5).error_code, &*described(5).group_state), (0, DEAD_STATE));
        assert_eq!(
            (described(6).error_code, &*described(6).group_state),
            (ResponseError::GroupIdNotFound.code(), DEAD_STATE)
        );
    }

    #[test]
    fn a_request_describes_only_groups_of_its_own_protocol() {
        let error = check_kind(described(GroupKind::Consumer), GroupKind::Classic).unwrap_err().0;
        assert_eq!(error, ResponseError::GroupIdNotFound);
        assert!(check_kind(described(GroupKind::Consumer), GroupKind::Consumer).is_ok());
    }

    #[test]
    fn groups_are_filtered_by_state_and_type_ignoring_case() {
        let filters = |states: &[&'static str], types: &[&'static str]| {
            let all = |them: &[&'static str]| them.iter().map(|it| StrBytes::from_static_str(it)).collect();
            ListGroupsRequest::default().with_states_filter(all(states)).with_types_filter(all(types))
        };
        let consumer = group(GroupKind::Consumer);
        assert!(matches_filters(&filters(&[], &[]), &consumer));
        assert!(matches_filters(&filters(&["empty", "STABLE"], &["Consumer"]), &consumer));
        assert!(!matches_filters(&filters(&["Empty"], &[]), &consumer));
        assert!(!matches_filters(&filters(&[], &["classic"]), &consumer));
    }
}
