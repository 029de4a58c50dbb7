//! Copies the offsets of groups from their coordinators into a catalog, and back: both ends of these calls.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use highwater_coordination::group::{Error, GroupKind, OffsetCommit, Request, Response, ShareRequest, ShareResponse};
use highwater_metadata::{CatalogGroup, NODES_LISTENER};
use highwater_proto::MESSAGE_SIZE_MAX;
use highwater_proto::internal::group_backups_client::GroupBackupsClient;
use highwater_proto::internal::{ExportGroupsRequest, ImportGroupRequest};
use highwater_types::{
    ErrorCode, GROUPS_TOPIC, GroupId, LeaderEpoch, Offset, PUBLISHER_PREFIX, PartitionId, RequestError, TopicPartition,
};
use tonic::transport::Channel;

use super::calls::call;
use crate::controller_link::ClusterLink;
use crate::coordinator::{CallError, Coordinators};
use crate::error::unexpected_response;
use crate::requests::coordinator_of;

/// Returns the groups in a partition of `__consumer_offsets`.
pub(super) async fn export(link: &ClusterLink, tp: TopicPartition) -> Result<Vec<CatalogGroup>, RequestError> {
    let leader = || {
        let image = link.image();
        let leader = image.partition(tp).and_then(|state| image.broker(state.leader()?));
        let none = || RequestError::new(ErrorCode::CoordinatorNotAvailable, "the partition has no leader");
        Ok(leader.ok_or_else(none)?.internal_endpoint.clone())
    };
    let request = ExportGroupsRequest { partition: tp.partition.get() };
    let response = call(link, leader, |channel| async move { client(channel).export_groups(request).await }).await?;
    let groups = response.groups.iter().map(|json| CatalogGroup::from_json(json)).collect::<Result<_, _>>();
    groups.map_err(|error| RequestError::new(ErrorCode::Internal, error.to_string()))
}

/// Calls [`Coordinators::import_group`] at the group's coordinator.
pub(super) async fn import(link: &ClusterLink, group: &CatalogGroup) -> Result<(bool, CatalogGroup), RequestError> {
    let coordinator = || Ok(coordinator_of(&link.image(), GROUPS_TOPIC, group.id.as_str(), NODES_LISTENER)?.endpoint);
    let response = call(link, coordinator, |channel| async move {
        client(channel).import_group(ImportGroupRequest { group: group.to_json().into() }).await
    });
    let response = response.await?;
    let previous = CatalogGroup::from_json(&response.previous);
    Ok((response.is_changed, previous.map_err(|error| RequestError::new(ErrorCode::Internal, error.to_string()))?))
}

fn client(channel: Channel) -> GroupBackupsClient<Channel> {
    GroupBackupsClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX)
}

fn group_error(error: CallError<Error>) -> RequestError {
    RequestError::new(error.code().unwrap_or_else(Error::code), error.to_string())
}

impl Coordinators {
    /// Returns the groups in a partition of `__consumer_offsets` that this broker leads.
    ///
    /// The groups of publishers are left out. They would claim records as stored that a restore has lost.
    pub async fn export_groups(&self, partition: PartitionId) -> Result<Vec<CatalogGroup>, RequestError> {
        let mut listed = match self.groups.call(partition, Request::ListGroups).await.map_err(group_error)? {
            Response::Groups(listed) => listed,
            other => return Err(unexpected_response(&other)),
        };
        listed.retain(|listed| !listed.group.as_str().starts_with(PUBLISHER_PREFIX));
        let mut groups = Vec::new();
        for some in listed.chunks(32) {
            let reads: Vec<_> =
                some.iter().map(|one| self.read_group(&one.group, one.kind == GroupKind::Share)).collect();
            groups.extend(
                try_join_all(reads)
                    .await?
                    .into_iter()
                    .map(|(group, _)| group)
                    .filter(|group| !group.offsets.is_empty()),
            );
        }
        Ok(groups)
    }

    /// Commits the offsets of the partitions in which the group has none, so that a repeated restore rewinds nothing.
    /// Returns whether there were any, and the group's earlier offsets. Fails if there are some, and the group has
    /// members.
    pub async fn import_group(&self, group: CatalogGroup) -> Result<(bool, CatalogGroup), RequestError> {
        let CatalogGroup { id, is_queue, mut offsets } = group;
        let (previous, without_state) = self.read_group(&id, is_queue).await?;
        let current: BTreeSet<TopicPartition> = previous.offsets.iter().map(|(tp, ..)| *tp).collect();
        offsets.retain(|(tp, ..)| !current.contains(tp) || without_state.contains(tp));
        if offsets.is_empty() {
            return Ok((false, previous));
        }
        let request = if is_queue {
            let starts = offsets.into_iter().map(|(tp, start, _)| (tp, start)).collect();
            Request::Share(id.clone(), ShareRequest::ResetOffsets(starts))
        } else {
            let leader_epoch = LeaderEpoch::NONE;
            let commit = |(partition, offset, metadata)| OffsetCommit { partition, offset, leader_epoch, metadata };
            let offsets = offsets.into_iter().map(commit).collect();
            Request::CommitOffsets { group: id.clone(), member: None, instance: None, offsets, transaction: None }
        };
        match self.groups.call_for(id.as_str(), request).await.map_err(group_error)? {
            Response::Committed(results) | Response::Share(ShareResponse::Reset(results)) => {
                let committed = results.into_iter().try_for_each(|(_, result)| result);
                committed.map(|()| (true, previous)).map_err(|error| RequestError::new(error.code(), error.to_string()))
            }
            other => Err(unexpected_response(&other)),
        }
    }

    /// Returns the offsets of a group, which need not exist. Also returns the partitions whose offset is not stored: a
    /// group begins at their start, because they were created after it had subscribed.
    async fn read_group(
        &self,
        id: &GroupId,
        is_queue: bool,
    ) -> Result<(CatalogGroup, BTreeSet<TopicPartition>), RequestError> {
        let mut not_stored = BTreeSet::new();
        let request = if is_queue {
            Request::Share(id.clone(), ShareRequest::Describe { config: Box::default(), log_starts: [].into() })
        } else {
            Request::FetchOffsets { group: id.clone(), partitions: None, require_stable: false, member: None }
        };
        let offsets = match self.groups.call_for(id.as_str(), request).await.map_err(group_error) {
            Ok(Response::Offsets { found, added_later, .. }) => {
                let committed = found.into_iter().filter_map(|(tp, found)| Some((tp, found.ok()??)));
                let mut offsets: Vec<_> =
                    committed.map(|(tp, committed)| (tp, committed.offset, committed.metadata)).collect();
                not_stored = added_later;
                for (tp, ..) in &offsets {
                    not_stored.remove(tp);
                }
                offsets.extend(not_stored.iter().map(|tp| (*tp, Offset::ZERO, String::new())));
                offsets
            }
            Ok(Response::Share(ShareResponse::Described { partitions, without_state, .. })) => {
                not_stored = without_state;
                partitions.into_iter().map(|(tp, (_, status))| (tp, status.start_offset, String::new())).collect()
            }
            Ok(other) => return Err(unexpected_response(&other)),
            Err(error) if error.code == ErrorCode::GroupIdNotFound => Vec::new(),
            Err(error) => return Err(error),
        };
        Ok((CatalogGroup { id: id.clone(), is_queue, offsets }, not_stored))
    }
}
