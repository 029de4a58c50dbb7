//! The SharePartitions service, by which the leaders of partitions and the coordinators of share groups call each
//! other.

use highwater_broker::share::NodeCalls;
use highwater_proto::internal::share_partitions_server::SharePartitions;
use highwater_proto::{internal as wire, status_from_error};
use highwater_types::RequestError;
use tonic::{Request, Response, Status};

pub struct SharePartitionsService(pub NodeCalls);

fn respond<T>(result: Result<T, RequestError>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(status_from_error)
}

#[tonic::async_trait]
impl SharePartitions for SharePartitionsService {
    async fn open_share_partition(
        &self,
        request: Request<wire::OpenSharePartitionRequest>,
    ) -> Result<Response<wire::OpenSharePartitionResponse>, Status> {
        respond(self.0.open(request.into_inner()).await)
    }

    async fn save_share_partition(
        &self,
        request: Request<wire::SaveSharePartitionRequest>,
    ) -> Result<Response<wire::SaveSharePartitionResponse>, Status> {
        respond(self.0.save(request.into_inner()).await)
    }

    async fn list_members(
        &self,
        request: Request<wire::SharePartitionId>,
    ) -> Result<Response<wire::ListMembersResponse>, Status> {
        respond(self.0.list_members(request.into_inner()).await)
    }

    async fn describe_share_partitions(
        &self,
        request: Request<wire::DescribeSharePartitionsRequest>,
    ) -> Result<Response<wire::DescribeSharePartitionsResponse>, Status> {
        respond(self.0.describe(request.into_inner()))
    }

    async fn find_queue_starts(
        &self,
        request: Request<wire::FindQueueStartsRequest>,
    ) -> Result<Response<wire::FindQueueStartsResponse>, Status> {
        respond(self.0.find_queue_starts(request.into_inner()).await)
    }

    async fn append_dead_letters(
        &self,
        request: Request<wire::AppendDeadLettersRequest>,
    ) -> Result<Response<wire::AppendDeadLettersResponse>, Status> {
        respond(self.0.append_dead_letters(request.into_inner()).await)
    }
}
