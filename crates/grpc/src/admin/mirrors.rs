//! The Mirrors service.

use std::sync::Arc;
use std::time::Duration;

use highwater_mirror::{CutOver, MirrorService, NewMirror};
use highwater_proto::v1::mirrors_server::Mirrors;
use highwater_proto::{status_from_error, v1};
use highwater_types::PartitionId;
use tonic::{Request, Response, Status};

use crate::caller::caller_of;

type Reply<T> = Result<Response<T>, Status>;

pub(crate) struct MirrorsService(pub Arc<MirrorService>);

#[tonic::async_trait]
impl Mirrors for MirrorsService {
    async fn create_mirror(&self, request: Request<v1::CreateMirrorRequest>) -> Reply<v1::CreateMirrorResponse> {
        let (caller, request) = (caller_of(&request), request.into_inner());
        let new = NewMirror {
            name: request.name,
            topics: request.topic_pattern,
            exclude: request.exclude_pattern,
            groups: request.group_pattern,
            replication_factor: request.replication_factor,
            bytes_per_second_max: request.bytes_per_second_max,
            adopts: request.adopt,
            is_dry_run: request.validate_only,
        };
        Ok(Response::new(self.0.create(&caller, new).await.map_err(status_from_error)?.into()))
    }

    async fn describe_mirrors(
        &self,
        request: Request<v1::DescribeMirrorsRequest>,
    ) -> Reply<v1::DescribeMirrorsResponse> {
        let mirrors = self.0.describe(&caller_of(&request), request.get_ref().name.as_deref()).await;
        let mirrors = mirrors.map_err(status_from_error)?.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::DescribeMirrorsResponse { mirrors }))
    }

    async fn alter_mirror(&self, request: Request<v1::AlterMirrorRequest>) -> Reply<v1::AlterMirrorResponse> {
        let caller = caller_of(&request);
        let v1::AlterMirrorRequest { name, topic_pattern, exclude_pattern, group_pattern } = request.into_inner();
        let altered = self.0.set_patterns(&caller, &name, topic_pattern, exclude_pattern, group_pattern).await;
        altered.map(|()| Response::new(v1::AlterMirrorResponse {})).map_err(status_from_error)
    }

    async fn set_mirror_rate(&self, request: Request<v1::SetMirrorRateRequest>) -> Reply<v1::SetMirrorRateResponse> {
        let v1::SetMirrorRateRequest { name, bytes_per_second_max } = request.get_ref();
        self.0.set_rate(&caller_of(&request), name, *bytes_per_second_max).await.map_err(status_from_error)?;
        Ok(Response::new(v1::SetMirrorRateResponse {}))
    }

    async fn cut_over_mirror(&self, request: Request<v1::CutOverMirrorRequest>) -> Reply<v1::CutOverMirrorResponse> {
        let (caller, request) = (caller_of(&request), request.into_inner());
        let cut_over = CutOver {
            mirror: request.name,
            topics: request.topics,
            skips_fence: request.skip_fence,
            is_forced: request.force,
            accepts_loss: request.accept_loss,
            timeout: request.timeout_ms.map(Duration::from_millis),
        };
        let status = self.0.cut_over(&caller, cut_over).await.map_err(status_from_error)?;
        Ok(Response::new(v1::CutOverMirrorResponse { status: Some(status.into()) }))
    }

    async fn fail_over_mirror(&self, request: Request<v1::FailOverMirrorRequest>) -> Reply<v1::FailOverMirrorResponse> {
        let v1::FailOverMirrorRequest { name, topics, accept_loss } = request.get_ref();
        let status =
            self.0.fail_over(&caller_of(&request), name, topics, *accept_loss).await.map_err(status_from_error)?;
        Ok(Response::new(v1::FailOverMirrorResponse { status: Some(status.into()) }))
    }

    async fn restart_mirror(&self, request: Request<v1::RestartMirrorRequest>) -> Reply<v1::RestartMirrorResponse> {
        let v1::RestartMirrorRequest { name, topics } = request.get_ref();
        self.0.restart(&caller_of(&request), name, topics).await.map_err(status_from_error)?;
        Ok(Response::new(v1::RestartMirrorResponse {}))
    }

    async fn delete_mirror(&self, request: Request<v1::DeleteMirrorRequest>) -> Reply<v1::DeleteMirrorResponse> {
        let v1::DeleteMirrorRequest { name, delete_topics, accept_loss } = request.get_ref();
        let losses = self.0.delete(&caller_of(&request), name, *delete_topics, *accept_loss).await;
        let losses = losses.map_err(status_from_error)?.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::DeleteMirrorResponse { losses }))
    }

    async fn describe_source_acls(
        &self,
        request: Request<v1::DescribeSourceAclsRequest>,
    ) -> Reply<v1::DescribeSourceAclsResponse> {
        let acls = self.0.source_acls(&caller_of(&request), &request.get_ref().name).await;
        let acls = acls.map_err(status_from_error)?.iter().map(v1::Acl::from).collect();
        Ok(Response::new(v1::DescribeSourceAclsResponse { acls }))
    }

    async fn verify_mirror_partition(
        &self,
        request: Request<v1::VerifyMirrorPartitionRequest>,
    ) -> Reply<v1::VerifyMirrorPartitionResponse> {
        let v1::VerifyMirrorPartitionRequest { name, topic, partition } = request.get_ref();
        let verified = self.0.verify_partition(&caller_of(&request), name, topic, PartitionId::new(*partition)).await;
        let verification = Some(verified.map_err(status_from_error)?.into());
        Ok(Response::new(v1::VerifyMirrorPartitionResponse { verification }))
    }

    async fn verify_mirror_groups(
        &self,
        request: Request<v1::VerifyMirrorGroupsRequest>,
    ) -> Reply<v1::VerifyMirrorGroupsResponse> {
        let verified = self.0.verify_groups(&caller_of(&request), &request.get_ref().name).await;
        let verification = Some(verified.map_err(status_from_error)?.into());
        Ok(Response::new(v1::VerifyMirrorGroupsResponse { verification }))
    }
}
