//! Copies the offsets of groups from their coordinators into a catalog, and back: both ends of these calls.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::try_join_all;
use highwater_coordination::group::{Error, GroupKind, OffsetCommit, Request, Response, ShareRequest, ShareResponse};
use highwater_metadata::{CatalogGroup, NODES_LISTENER};
use highwater_protocol::internal::group_backups_client::GroupBackupsClient;
use highwater_protocol::internal::{ExportGroupsRequest, ImportGroupRequest};
use highwater_protocol::{MESSAGE_SIZE_MAX, request_error};
use highwater_types::{
    ErrorCode, GROUPS_TOPIC, GroupId, HostPort, LeaderEpoch, PUBLISHER_PREFIX, PartitionId, RequestError,
    TopicPartition,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use crate::controller_link::ClusterLink;
use crate::coordinator::{CallError, Coordinators};
use crate::requests::{coordinator_of, unexpected_response};

/// The time for which a call is retried, and the timeout of each attempt. A new coordinator loads its groups meanwhile.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Returns the groups in a partition of `__consumer_offsets`.
pub(super) async fn export(link: &ClusterLink, tp: TopicPartition) -> Result<Vec<CatalogGroup>, RequestError> {
    let leader = || {
        let image = link.image();
        let leader = image.partition(tp).and_then(|state| image.broker(state.leader?));
        let none = || RequestError::new(ErrorCode::CoordinatorNotAvailable, "the partition has no leader");
        Ok(leader.ok_or_else(none)?.internal_endpoint.clone())
    };
    let request = ExportGroupsRequest { partition: tp.partition.get() };
    let response = call(link, leader, |mut client| async move { client.export_groups(request).await }).await?;
    let groups = response.groups.iter().map(|json| CatalogGroup::from_json(json)).collect::<Result<_, _>>();
    groups.map_err(|error| RequestError::new(ErrorCode::Internal, error.to_string()))
}

/// Calls [`Coordinators::import_group`] at the group's coordinator.
pub(super) async fn import(link: &ClusterLink, group: &CatalogGroup) -> Result<bool, RequestError> {
    let coordinator = || Ok(coordinator_of(&link.image(), GROUPS_TOPIC, group.id.as_str(), NODES_LISTENER)?.endpoint);
    let response = call(link, coordinator, |mut client| async move {
        client.import_group(ImportGroupRequest { group: group.to_json().into() }).await
    });
    Ok(response.await?.is_changed)
}

async fn call<T, Reply: Future<Output = Result<tonic::Response<T>, tonic::Status>>>(
    link: &ClusterLink,
    coordinator: impl Fn() -> Result<HostPort, RequestError>,
    send: impl Fn(GroupBackupsClient<Channel>) -> Reply,
) -> Result<T, RequestError> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        let attempt = async {
            let endpoint = coordinator()?;
            let client = GroupBackupsClient::new(link.peers().channel(&endpoint));
            let response = timeout(CALL_TIMEOUT, send(client.max_decoding_message_size(MESSAGE_SIZE_MAX))).await;
            let late = || format!("the coordinator at {endpoint} did not respond within {CALL_TIMEOUT:?}");
            let response = response.map_err(|_| RequestError::new(ErrorCode::RequestTimedOut, late()))?;
            response.map(tonic::Response::into_inner).map_err(|status| request_error(&status))
        };
        match attempt.await {
            Err(error) if error.is_retriable() && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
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
            groups.extend(try_join_all(reads).await?.into_iter().filter(|group| !group.offsets.is_empty()));
        }
        Ok(groups)
    }

    /// Commits the offsets of the partitions in which the group has none, so that a repeated restore rewinds nothing.
    /// Returns whether there were any. Fails then if the group has members.
    pub async fn import_group(&self, group: CatalogGroup) -> Result<bool, RequestError> {
        let CatalogGroup { id, is_queue, mut offsets } = group;
        let current = self.read_group(&id, is_queue).await?;
        let current: BTreeSet<TopicPartition> = current.offsets.into_iter().map(|(tp, ..)| tp).collect();
        offsets.retain(|(tp, ..)| !current.contains(tp));
        if offsets.is_empty() {
            return Ok(false);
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
                committed.map(|()| true).map_err(|error| RequestError::new(error.code(), error.to_string()))
            }
            other => Err(unexpected_response(&other)),
        }
    }

    /// Returns the offsets of a group, which need not exist.
    async fn read_group(&self, id: &GroupId, is_queue: bool) -> Result<CatalogGroup, RequestError> {
        let request = if is_queue {
            Request::Share(id.clone(), ShareRequest::Describe { is_ordered: false })
        } else {
            Request::FetchOffsets { group: id.clone(), partitions: None, require_stable: false, member: None }
        };
        let offsets = match self.groups.call_for(id.as_str(), request).await.map_err(group_error) {
            Ok(Response::Offsets { found, .. }) => {
                let committed = found.into_iter().filter_map(|(tp, found)| Some((tp, found.ok()??)));
                committed.map(|(tp, committed)| (tp, committed.offset, committed.metadata)).collect()
            }
            Ok(Response::Share(ShareResponse::Described { partitions, .. })) => {
                partitions.into_iter().map(|(tp, (_, status))| (tp, status.start_offset, String::new())).collect()
            }
            Ok(other) => return Err(unexpected_response(&other)),
            Err(error) if error.code == ErrorCode::GroupIdNotFound => Vec::new(),
            Err(error) => return Err(error),
        };
        Ok(CatalogGroup { id: id.clone(), is_queue, offsets })
    }
}
