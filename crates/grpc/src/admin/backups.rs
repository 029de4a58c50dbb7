//! The Backups service for clients, and the GroupBackups and Uploads services for other brokers.

use std::sync::Arc;

use highwater_broker::backup::{BackupRequests, RestoredAccess, RestoredGroups};
use highwater_broker::coordinator::Coordinators;
use highwater_metadata::CatalogGroup;
use highwater_proto::internal::group_backups_server::GroupBackups;
use highwater_proto::internal::uploads_server::Uploads;
use highwater_proto::v1::backups_server::Backups;
use highwater_proto::{internal, status_from_error, v1};
use highwater_types::backup::TakeOverOptions;
use highwater_types::{PartitionId, TimestampMs};
use tonic::{Request, Response, Status};

use crate::caller::caller_of;

type Reply<T> = Result<Response<T>, Status>;

pub(crate) struct BackupsService(pub Arc<BackupRequests>);

#[tonic::async_trait]
impl Backups for BackupsService {
    async fn list_backups(&self, request: Request<v1::ListBackupsRequest>) -> Reply<v1::ListBackupsResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let backups = self.0.list_backups(&caller, &request.from, request.before_ms.map(TimestampMs::new)).await;
        let backups = backups.map_err(status_from_error)?.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::ListBackupsResponse { backups }))
    }

    async fn restore_topic(&self, request: Request<v1::RestoreTopicRequest>) -> Reply<v1::RestoreTopicResponse> {
        let (caller, v1::RestoreTopicRequest { topic, new_name, options }) =
            (caller_of(&request), request.into_inner());
        let restored = self.0.restore_topic(&caller, &topic, new_name, &options.unwrap_or_default().into()).await;
        Ok(Response::new(restored.map_err(status_from_error)?.into()))
    }

    async fn restore_groups(&self, request: Request<v1::RestoreGroupsRequest>) -> Reply<v1::RestoreGroupsResponse> {
        let restored = self.0.restore_groups(&caller_of(&request), &request.get_ref().catalog).await;
        let RestoredGroups { groups, warnings } = restored.map_err(status_from_error)?;
        Ok(Response::new(v1::RestoreGroupsResponse { groups, warnings }))
    }

    async fn restore_access(&self, request: Request<v1::RestoreAccessRequest>) -> Reply<v1::RestoreAccessResponse> {
        let restored = self.0.restore_access(&caller_of(&request), &request.get_ref().catalog).await;
        let RestoredAccess { acls, users, quotas, warnings } = restored.map_err(status_from_error)?;
        Ok(Response::new(v1::RestoreAccessResponse { acls, users, quotas, warnings }))
    }

    async fn take_over(&self, request: Request<v1::TakeOverRequest>) -> Reply<v1::TakeOverResponse> {
        let (caller, v1::TakeOverRequest { topic, from, force, accept_loss }) =
            (caller_of(&request), request.into_inner());
        let is_owner = self.0.take_over(&caller, &topic, &TakeOverOptions { from, force, accept_loss }).await;
        Ok(Response::new(v1::TakeOverResponse { is_owner: is_owner.map_err(status_from_error)? }))
    }

    async fn flush_uploads(&self, request: Request<v1::FlushUploadsRequest>) -> Reply<v1::FlushUploadsResponse> {
        let (caller, v1::FlushUploadsRequest { topics, pending }) = (caller_of(&request), request.into_inner());
        let progress = self.0.flush(&caller, &topics, pending.into_iter().map(Into::into).collect()).await;
        Ok(Response::new(progress.map_err(status_from_error)?.into()))
    }

    async fn resume_deletion(&self, request: Request<v1::ResumeDeletionRequest>) -> Reply<v1::ResumeDeletionResponse> {
        let was_stopped = self.0.resume_deletion(&caller_of(&request)).await.map_err(status_from_error)?;
        Ok(Response::new(v1::ResumeDeletionResponse { was_stopped }))
    }
}

#[tonic::async_trait]
impl Uploads for BackupsService {
    async fn flush_partitions(&self, request: Request<internal::PendingUploads>) -> Reply<internal::PendingUploads> {
        let pending = self.0.flush_as_leader(request.into_inner().uploads.into_iter().map(Into::into).collect()).await;
        let uploads = pending.map_err(status_from_error)?.into_iter().map(Into::into).collect();
        Ok(Response::new(internal::PendingUploads { uploads }))
    }
}

pub(crate) struct GroupBackupsService(pub Arc<Coordinators>);

#[tonic::async_trait]
impl GroupBackups for GroupBackupsService {
    async fn export_groups(
        &self,
        request: Request<internal::ExportGroupsRequest>,
    ) -> Reply<internal::ExportGroupsResponse> {
        let groups = self.0.export_groups(PartitionId::new(request.get_ref().partition)).await;
        let groups = groups.map_err(status_from_error)?.iter().map(|group| group.to_json().into()).collect();
        Ok(Response::new(internal::ExportGroupsResponse { groups }))
    }

    async fn import_group(
        &self,
        request: Request<internal::ImportGroupRequest>,
    ) -> Reply<internal::ImportGroupResponse> {
        let group = CatalogGroup::from_json(&request.get_ref().group);
        let group = group.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let (is_changed, previous) = self.0.import_group(group).await.map_err(status_from_error)?;
        Ok(Response::new(internal::ImportGroupResponse { is_changed, previous: previous.to_json().into() }))
    }
}
