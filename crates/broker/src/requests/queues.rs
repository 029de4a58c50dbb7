//! Requests to the coordinator of a share group: membership, progress and start offsets.

use std::collections::BTreeMap;

use highwater_coordination::group::{Heartbeat, HeartbeatReply, ShareRequest, ShareResponse};
use highwater_diagnostics::ResourceKind;
use highwater_security::Operation;
use highwater_types::share::{QueueStatus, ShareStart};
use highwater_types::{GroupId, MemberEpoch, Offset, RequestError, TopicId, TopicPartition};

use super::{Caller, CommitResults, CoordinatorRequests, unexpected_response};
use crate::audit::{AdminChange, list, partition_offsets};

impl CoordinatorRequests {
    /// Lets a member join a share group, stay in it or leave it, and returns its assignment. Fails if the caller may
    /// not see a topic that the heartbeat names, and with `GroupIdNotFound` for the id of a consumer group.
    /// `default_start` applies unless the group has `share.auto.offset.reset`.
    pub async fn share_heartbeat(
        &self,
        caller: &Caller,
        heartbeat: Heartbeat,
        default_start: ShareStart,
    ) -> Result<HeartbeatReply, RequestError> {
        self.check_heartbeat(caller, &heartbeat)?;
        let group = heartbeat.group.clone();
        let asked = async {
            if heartbeat.epoch == MemberEpoch::FIRST {
                self.mirrors.admit_member(&group).await?;
            }
            let mut config = Box::new(self.partitions.image().share_config(&group));
            config.start.get_or_insert(default_start);
            let request = ShareRequest::Heartbeat { heartbeat: Box::new(heartbeat), config };
            match self.ask_share(caller, &group, request).await? {
                ShareResponse::Heartbeat(reply) => Ok(reply),
                other => Err(unexpected_response(&other)),
            }
        };
        asked.await.inspect_err(|error| self.note_error(caller, ResourceKind::Group, group.as_str(), error))
    }

    async fn ask_share(
        &self,
        caller: &Caller,
        group: &GroupId,
        request: ShareRequest,
    ) -> Result<ShareResponse, RequestError> {
        self.coordinators
            .ask_share_as(caller.limited_user(), group, request)
            .await
            .map_err(|error| self.warn_if_full(error))
    }

    /// Describes the partitions in which a share group has a start offset, as far as the caller may see their topics.
    pub async fn describe_queue(
        &self,
        caller: &Caller,
        group: &GroupId,
    ) -> Result<BTreeMap<TopicPartition, QueueStatus>, RequestError> {
        self.access().check_group(caller, Operation::Describe, group.as_str())?;
        let mut partitions = self.coordinators.queue(group).await?;
        let permissions = self.access().topics(caller, Operation::Describe);
        partitions.retain(|tp, _| permissions.allows(tp.topic));
        Ok(partitions)
    }

    /// Lets a share group without members begin again at these offsets. Creates the group if it does not exist. Each
    /// partition has its own result.
    pub async fn reset_queue_offsets(
        &self,
        caller: &Caller,
        group: GroupId,
        mut offsets: Vec<(TopicPartition, Offset)>,
    ) -> Result<CommitResults, RequestError> {
        self.access().check_group(caller, Operation::Read, group.as_str())?;
        self.check_partition_count(offsets.len())?;
        let mut results = Vec::with_capacity(offsets.len());
        let mut permissions = self.access().topics(caller, Operation::Read);
        offsets.retain(|(tp, _)| permissions.check(tp.topic).map_err(|error| results.push((*tp, Err(error)))).is_ok());
        let details = partition_offsets(&self.partitions.image(), offsets.iter().copied());
        let change = AdminChange::begin(caller, "reset queue offsets", group.as_str())?.with_details(details);
        let reset = async {
            match self.ask_share(caller, &group, ShareRequest::ResetOffsets(offsets)).await? {
                ShareResponse::Reset(reset) => Ok(super::groups::commit_results(reset)),
                other => Err(unexpected_response(&other)),
            }
        };
        results.extend(change.end(reset.await)?);
        Ok(results)
    }

    /// Deletes the state that a share group without members has in these topics.
    pub async fn delete_queue_offsets(
        &self,
        caller: &Caller,
        group: GroupId,
        topics: Vec<TopicId>,
    ) -> Result<(), RequestError> {
        self.access().check_group(caller, Operation::Delete, group.as_str())?;
        self.check_partition_count(topics.len())?;
        let mut permissions = self.access().topics(caller, Operation::Read);
        topics.iter().try_for_each(|topic| permissions.check(*topic))?;
        let image = self.partitions.image();
        let names = list(topics.iter().filter_map(|topic| image.topic(*topic)), ", ", |topic| topic.name.to_string());
        let change = AdminChange::begin(caller, "delete queue offsets", group.as_str())?.with_details(names);
        change.end(self.ask_share(caller, &group, ShareRequest::DeleteOffsets(topics)).await.map(|_| ()))
    }
}
