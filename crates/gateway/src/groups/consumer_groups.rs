//! The calls that work for consumer groups and for queues: lists, descriptions and resets. Also deletes
//! consumer groups.

use highwater_client::{
    Admin, AdminError, Client, ErrorCode, GroupListing, GroupProtocol, MemberDescription, Offset, PartitionId,
    PartitionLag, StartAt,
};
use highwater_proto::v1;
use highwater_record_tools::{
    PlannedReset, ResetError, ResetTo, apply_queue_reset, apply_reset, plan_queue_reset, plan_reset,
};

use crate::error::{IntoError, invalid};
use crate::wire::parse_start;

pub(super) async fn list(client: Client) -> Result<v1::ListGroupsResponse, v1::Error> {
    let groups = client.admin().list_groups().await.map_err(AdminError::into_error)?;
    Ok(v1::ListGroupsResponse { groups: groups.into_iter().map(listing_to_wire).collect() })
}

pub(super) async fn describe(client: Client, group: &str) -> Result<v1::GetGroupResponse, v1::Error> {
    let admin = client.admin();
    let found = admin.describe_group(group).await.map_err(AdminError::into_error)?;
    let mut response =
        v1::GetGroupResponse { members: found.members.into_iter().map(member_to_wire).collect(), ..Default::default() };
    if found.group.protocol != GroupProtocol::Share {
        let lags = admin.group_lag(group).await.map_err(AdminError::into_error)?;
        response.lag = lags.iter().map(|partition| partition.lag).sum();
        response.partitions = lags.into_iter().map(progress_to_wire).collect();
    }
    response.group = Some(listing_to_wire(found.group));
    Ok(response)
}

pub(super) async fn delete(client: Client, group: &str) -> Result<v1::DeleteGroupResponse, v1::Error> {
    let admin = client.admin();
    if is_queue(&admin, group).await.map_err(AdminError::into_error)? {
        let message = format!("{group:?} is a queue, not a consumer group; check the name, or delete it as a queue");
        return Err(v1::Error { retriable: false, ..v1::Error::new(ErrorCode::Conflict, message) });
    }
    admin.delete_group(group).await.map_err(AdminError::into_error)?;
    Ok(v1::DeleteGroupResponse {})
}

async fn is_queue(admin: &Admin, group: &str) -> Result<bool, AdminError> {
    match admin.describe_group(group).await {
        Err(error) if error.code == ErrorCode::GroupIdNotFound => Ok(false),
        found => Ok(found?.group.protocol == GroupProtocol::Share),
    }
}

pub(super) async fn reset(
    client: Client,
    request: &v1::ResetOffsetsRequest,
) -> Result<v1::ResetOffsetsResponse, v1::Error> {
    let Some(to) = request.to.as_ref().filter(|to| to.at.is_some()) else {
        return Err(invalid("a reset needs `to`: earliest, latest, an offset or a timestamp"));
    };
    let planned = reset_to(&client.admin(), request, parse_start(Some(to))?).await.map_err(ResetError::into_error)?;
    let change = |reset: PlannedReset| v1::OffsetChange {
        partition: reset.partition.get(),
        before: reset.before.map(Offset::get),
        after: reset.after.get(),
    };
    Ok(v1::ResetOffsetsResponse { partitions: planned.into_iter().map(change).collect() })
}

async fn reset_to(
    admin: &Admin,
    request: &v1::ResetOffsetsRequest,
    to: StartAt,
) -> Result<Vec<PlannedReset>, ResetError> {
    let (group, topic) = (request.group_id.as_str(), request.topic.as_str());
    let mut partitions: Vec<_> = request.partitions.iter().copied().map(PartitionId::new).collect();
    partitions.sort();
    partitions.dedup();
    let topic_id = admin.describe_topic(topic).await?.id;
    if is_queue(admin, group).await? {
        let current = admin.describe_queue(group).await?;
        let planned = plan_queue_reset(admin, group, topic, &current, &partitions, to).await?;
        if !request.dry_run {
            apply_queue_reset(admin, group, topic_id, &planned).await?;
        }
        return Ok(planned);
    }
    let planned = plan_reset(admin, group, topic, &partitions, ResetTo::At(to)).await?;
    if !request.dry_run {
        let offsets: Vec<_> = planned.iter().map(|reset| (reset.partition, reset.after)).collect();
        apply_reset(admin, group, topic, topic_id, offsets).await?;
    }
    Ok(planned)
}

impl IntoError for ResetError {
    fn into_error(self) -> v1::Error {
        match self {
            Self::Admin(error) => error.into_error(),
            Self::NothingCommitted { .. } | Self::Unsupported(_) => invalid(self.to_string()),
        }
    }
}

pub(super) fn listing_to_wire(group: GroupListing) -> v1::ListedGroup {
    let kind = match group.protocol {
        GroupProtocol::Consumer => v1::GroupKind::Consumer,
        GroupProtocol::Classic => v1::GroupKind::Classic,
        GroupProtocol::Share => v1::GroupKind::Share,
        _ => v1::GroupKind::Unspecified,
    };
    let GroupListing { group_id, state, protocol_type, .. } = group;
    v1::ListedGroup { group_id, kind: kind.into(), state, protocol_type }
}

pub(super) fn member_to_wire(member: MemberDescription) -> v1::GroupMember {
    let assignment = member.assignment.iter();
    v1::GroupMember {
        assignment: assignment
            .map(|(topic, partition)| v1::NamedPartition { topic: topic.to_string(), partition: partition.get() })
            .collect(),
        member_id: member.member_id,
        instance_id: member.instance_id.unwrap_or_default(),
        client_id: member.client_id,
        client_host: member.client_host,
        topics: member.topics,
    }
}

fn progress_to_wire(of: PartitionLag) -> v1::GroupProgress {
    v1::GroupProgress {
        topic: of.topic.to_string(),
        partition: of.partition.get(),
        committed_offset: of.committed.map(|committed| committed.position.offset.get()),
        end_offset: of.end.map(Offset::get),
        lag: of.lag,
        member_id: of.member.unwrap_or_default(),
    }
}
