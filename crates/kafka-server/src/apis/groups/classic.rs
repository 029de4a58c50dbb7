//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup: the classic group protocol.
//!
//! A rebalance of two members, from generation 4 to 5:
//!
//! 1. Both members send JoinGroup. Once both have joined, both get generation 5. The response to the leader lists all
//!    members and their subscriptions.
//! 2. The leader assigns the partitions, and sends all assignments with SyncGroup. The other member sends SyncGroup
//!    without any. Both get their own assignment.
//! 3. A heartbeat that still states generation 4 is rejected with ILLEGAL_GENERATION. Its sender has missed the
//!    rebalance, and joins again.

use highwater_broker::requests::{JoinResult, names};
use highwater_coordination::group::{self, JoinReply, JoinedMember, LeavingMember, LeftMember, Protocol};
use highwater_types::{Generation, MemberId, RequestError};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;

use super::super::{Call, CloseConnection, Handler, KnownErrors};
use super::{client_id, error_code, milliseconds, readable_group, str_bytes, string_or_empty};
use crate::error;
use crate::layout::{Layout, array, blob, int32, text as string};

pub(crate) struct JoinGroup;

/// From this version on, a member without an id is given one, and has to join again with it (KIP-394).
const MEMBER_ID_REQUIRED_SINCE: i16 = 4;
/// The first version whose response has the protocol type. From it on, the protocol name may be null.
const PROTOCOL_TYPE_SINCE: i16 = 7;
/// The first version whose response can tell a leader not to assign partitions (KIP-814).
const SKIP_ASSIGNMENT_SINCE: i16 = 9;

impl Handler for JoinGroup {
    type Request = JoinGroupRequest;
    type Response = JoinGroupResponse;
    const KEY: ApiKey = ApiKey::JoinGroup;
    const VERSIONS: (i16, i16) = (0, 9);
    const LAYOUT: Layout = Layout {
        flexible: 6,
        fields: &[
            string(),
            int32(),
            int32().since(1),
            string(),
            string().since(5),
            string(),
            array(&[string(), blob()]),
            string().since(8),
        ],
    };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::CoordinatorNotAvailable,
        errors: &[
            ResponseError::CoordinatorNotAvailable,
            ResponseError::NotCoordinator,
            ResponseError::CoordinatorLoadInProgress,
            ResponseError::RebalanceInProgress,
            ResponseError::MemberIdRequired,
            ResponseError::UnknownMemberId,
            ResponseError::FencedInstanceId,
            ResponseError::InconsistentGroupProtocol,
            ResponseError::InvalidSessionTimeout,
            ResponseError::InvalidGroupId,
            ResponseError::GroupMaxSizeReached,
            ResponseError::PolicyViolation,
            ResponseError::UnsupportedVersion,
        ],
    };
    common_fields!(error_code);

    async fn handle(call: &Call, request: JoinGroupRequest) -> Result<JoinGroupResponse, CloseConnection> {
        let member_id = request.member_id.clone();
        Ok(match join(call, request).await {
            Ok(JoinResult::Joined(response)) => joined_response(response, call.version),
            Ok(JoinResult::MemberIdRequired(member)) => {
                rejected_response(ResponseError::MemberIdRequired, str_bytes(member.to_string()), call.version)
            }
            Err(error) => {
                let error = match error::from_coordinator_error(&error) {
                    // The group is a share group.
                    ResponseError::GroupIdNotFound => ResponseError::InconsistentGroupProtocol,
                    error => error,
                };
                rejected_response(error, member_id, call.version)
            }
        })
    }
}

async fn join(call: &Call, request: JoinGroupRequest) -> Result<JoinResult, RequestError> {
    let coordinator = &call.listener.api.coordinator;
    let instance = names::instance_id(&string_or_empty(request.group_instance_id.as_ref()))?;
    let protocol = |protocol: join_group_request::JoinGroupRequestProtocol| Protocol {
        name: protocol.name.to_string(),
        metadata: protocol.metadata,
    };
    let join = group::JoinRequest {
        group: names::group_id(&request.group_id)?,
        member: names::optional_member_id(&request.member_id)?,
        fresh: coordinator.new_member_id(&client_id(call), instance.as_ref())?,
        instance,
        session_timeout: milliseconds(request.session_timeout_ms),
        rebalance_timeout: milliseconds(request.rebalance_timeout_ms),
        protocol_type: request.protocol_type.to_string(),
        protocols: request.protocols.into_iter().map(protocol).collect(),
        require_known_member: call.version >= MEMBER_ID_REQUIRED_SINCE,
        client_id: client_id(call),
        client_host: call.client.host(),
    };
    coordinator.join_group(&call.caller(), join).await
}

fn rejected_response(error: ResponseError, member_id: StrBytes, version: i16) -> JoinGroupResponse {
    JoinGroupResponse::default()
        .with_error_code(error.code())
        .with_generation_id(-1)
        .with_protocol_name((version < PROTOCOL_TYPE_SINCE).then(StrBytes::default))
        .with_member_id(member_id)
}

fn joined_response(response: JoinReply, version: i16) -> JoinGroupResponse {
    // A static member that leads the group has restarted, so the group keeps its assignment. A client of an older
    // version would reassign the partitions if it knew that it leads. So its response names no leader.
    let hide_leadership = response.skip_assignment && version < SKIP_ASSIGNMENT_SINCE;
    let member = |member: JoinedMember| {
        JoinGroupResponseMember::default()
            .with_member_id(str_bytes(member.member.to_string()))
            .with_group_instance_id(
                member.instance.filter(|_| version >= 5).map(|instance| str_bytes(instance.to_string())),
            )
            .with_metadata(member.metadata)
    };
    let members = if hide_leadership { Vec::new() } else { response.members };
    JoinGroupResponse::default()
        .with_generation_id(response.generation.get())
        .with_protocol_type((version >= PROTOCOL_TYPE_SINCE).then(|| str_bytes(response.protocol_type)))
        .with_protocol_name(Some(str_bytes(response.protocol)))
        .with_leader(if hide_leadership { StrBytes::default() } else { str_bytes(response.leader.to_string()) })
        .with_skip_assignment(response.skip_assignment && version >= SKIP_ASSIGNMENT_SINCE)
        .with_member_id(str_bytes(response.member.to_string()))
        .with_members(members.into_iter().map(member).collect())
}

pub(crate) struct SyncGroup;

impl Handler for SyncGroup {
    type Request = SyncGroupRequest;
    type Response = SyncGroupResponse;
    const KEY: ApiKey = ApiKey::SyncGroup;
    const VERSIONS: (i16, i16) = (0, 5);
    const LAYOUT: Layout = Layout {
        flexible: 4,
        fields: &[
            string(),
            int32(),
            string(),
            string().since(3),
            string().since(5),
            string().since(5),
            array(&[string(), blob()]),
        ],
    };
    // A coordinator that is still loading the group does not know which members wait for an assignment. They have
    // to join again.
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::RebalanceInProgress,
        errors: &[
            ResponseError::RebalanceInProgress,
            ResponseError::CoordinatorNotAvailable,
            ResponseError::NotCoordinator,
            ResponseError::IllegalGeneration,
            ResponseError::UnknownMemberId,
            ResponseError::InvalidGroupId,
            ResponseError::FencedInstanceId,
            ResponseError::InconsistentGroupProtocol,
        ],
    };
    common_fields!(error_code);

    async fn handle(call: &Call, request: SyncGroupRequest) -> Result<SyncGroupResponse, CloseConnection> {
        Ok(match sync(call, request).await {
            Ok(response) => {
                let since_version_5 = |name: String| (call.version >= 5).then(|| str_bytes(name));
                SyncGroupResponse::default()
                    .with_protocol_type(since_version_5(response.protocol_type))
                    .with_protocol_name(since_version_5(response.protocol))
                    .with_assignment(response.assignment)
            }
            Err(error) => SyncGroupResponse::default().with_error_code(error::from_coordinator_error(&error).code()),
        })
    }
}

async fn sync(call: &Call, request: SyncGroupRequest) -> Result<group::SyncReply, RequestError> {
    let optional = |text: Option<&StrBytes>| text.map(ToString::to_string).filter(|text| !text.is_empty());
    let assignment = |assignment: sync_group_request::SyncGroupRequestAssignment| {
        Ok::<_, RequestError>((names::joined_member_id(&assignment.member_id)?, assignment.assignment))
    };
    let sync = group::SyncRequest {
        group: readable_group(call, &request.group_id)?,
        member: names::joined_member_id(&request.member_id)?,
        generation: Generation::new(request.generation_id),
        instance: names::instance_id(&string_or_empty(request.group_instance_id.as_ref()))?,
        protocol_type: optional(request.protocol_type.as_ref()),
        protocol: optional(request.protocol_name.as_ref()),
        assignments: request.assignments.into_iter().map(assignment).collect::<Result<_, _>>()?,
    };
    call.listener.api.coordinator.sync_group(&call.caller(), sync).await
}

pub(crate) struct Heartbeat;

impl Handler for Heartbeat {
    type Request = HeartbeatRequest;
    type Response = HeartbeatResponse;
    const KEY: ApiKey = ApiKey::Heartbeat;
    const VERSIONS: (i16, i16) = (0, 4);
    const LAYOUT: Layout = Layout { flexible: 4, fields: &[string(), int32(), string(), string().since(3)] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::CoordinatorNotAvailable,
        errors: &[
            ResponseError::CoordinatorNotAvailable,
            ResponseError::NotCoordinator,
            ResponseError::RebalanceInProgress,
            ResponseError::IllegalGeneration,
            ResponseError::UnknownMemberId,
            ResponseError::InvalidGroupId,
            ResponseError::FencedInstanceId,
        ],
    };
    common_fields!(error_code);

    async fn handle(call: &Call, request: HeartbeatRequest) -> Result<HeartbeatResponse, CloseConnection> {
        let code = heartbeat(call, &request)
            .await
            .err()
            .map_or(error::NONE, |error| error::from_coordinator_error(&error).code());
        Ok(HeartbeatResponse::default().with_error_code(code))
    }
}

async fn heartbeat(call: &Call, request: &HeartbeatRequest) -> Result<(), RequestError> {
    let group = readable_group(call, &request.group_id)?;
    let member = names::joined_member_id(&request.member_id)?;
    let generation = Generation::new(request.generation_id);
    let instance = names::instance_id(&string_or_empty(request.group_instance_id.as_ref()))?;
    call.listener.api.coordinator.classic_heartbeat(&call.caller(), group, member, generation, instance).await
}

pub(crate) struct LeaveGroup;

/// The first version in which several members can leave in one request.
const MEMBER_LIST_SINCE: i16 = 3;

impl Handler for LeaveGroup {
    type Request = LeaveGroupRequest;
    type Response = LeaveGroupResponse;
    const KEY: ApiKey = ApiKey::LeaveGroup;
    const VERSIONS: (i16, i16) = (0, 5);
    const LAYOUT: Layout = Layout {
        flexible: 4,
        fields: &[string(), string().until(2), array(&[string(), string(), string().since(5)]).since(3)],
    };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code, members[error_code]);

    async fn handle(call: &Call, request: LeaveGroupRequest) -> Result<LeaveGroupResponse, CloseConnection> {
        let left = match leave(call, &request).await {
            Ok(left) => left,
            Err(error) => {
                return Ok(LeaveGroupResponse::default().with_error_code(error::from_coordinator_error(&error).code()));
            }
        };
        if call.version < MEMBER_LIST_SINCE {
            let code = left.first().map_or(error::NONE, |it| error_code(&it.result));
            return Ok(LeaveGroupResponse::default().with_error_code(code));
        }
        let member = |member: LeftMember| {
            let id = member.asked.member.as_ref().map(MemberId::to_string).unwrap_or_default();
            MemberResponse::default()
                .with_error_code(error_code(&member.result))
                .with_member_id(str_bytes(id))
                .with_group_instance_id(member.asked.instance.map(|instance| str_bytes(instance.to_string())))
        };
        Ok(LeaveGroupResponse::default().with_members(left.into_iter().map(member).collect()))
    }
}

async fn leave(call: &Call, request: &LeaveGroupRequest) -> Result<Vec<LeftMember>, RequestError> {
    let leaving = |member_id: &StrBytes, instance: Option<&StrBytes>| {
        let member = names::optional_member_id(member_id)?;
        Ok::<_, RequestError>(LeavingMember { member, instance: names::instance_id(&string_or_empty(instance))? })
    };
    let members = match call.version {
        ..MEMBER_LIST_SINCE => vec![leaving(&request.member_id, None)?],
        _ => {
            let all =
                request.members.iter().map(|member| leaving(&member.member_id, member.group_instance_id.as_ref()));
            all.collect::<Result<_, _>>()?
        }
    };
    call.listener.api.coordinator.leave_group(&call.caller(), names::group_id(&request.group_id)?, members).await
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::protocol::Encodable;

    use super::*;

    fn leader(skip_assignment: bool) -> JoinReply {
        let member = MemberId::new("m").unwrap();
        JoinReply {
            generation: Generation::new(3),
            protocol_type: "consumer".into(),
            protocol: "range".into(),
            leader: member.clone(),
            member: member.clone(),
            skip_assignment,
            members: vec![JoinedMember {
                member,
                instance: highwater_types::InstanceId::new("i").ok(),
                metadata: bytes::Bytes::from_static(b"x"),
            }],
        }
    }

    #[test]
    fn the_responses_to_a_join_can_be_encoded_in_every_version() {
        for version in 0..=9 {
            let mut out = BytesMut::new();
            joined_response(leader(version >= 9), version).encode(&mut out, version).unwrap();
            rejected_response(ResponseError::UnknownMemberId, StrBytes::default(), version)
                .encode(&mut out, version)
                .unwrap();
        }
    }

    #[test]
    fn a_leader_that_should_not_assign_is_not_told_that_it_leads_in_old_versions() {
        let old = joined_response(leader(true), 8);
        assert_eq!((&*old.leader, old.members.len(), old.skip_assignment), ("", 0, false));
        let new = joined_response(leader(true), 9);
        assert_eq!((&*new.leader, new.members.len(), new.skip_assignment), ("m", 1, true));
        assert_eq!(joined_response(leader(false), 5).members.len(), 1);
    }
}
