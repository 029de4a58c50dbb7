//! The service `highwater.v1.Groups`, which administers consumer groups and queues at any broker.
//!
//! Each call uses a client of the cluster that has the caller's permissions, so coordinators and leaders decide about
//! each step. The permissions that a call always needs are also checked here. A call takes its slots only after that,
//! and a dry run reaches no other check.

mod calls;
mod consumer_groups;
mod queues;

use std::sync::Arc;

use highwater_proto::v1;
use highwater_proto::v1::groups_server::{Groups, GroupsServer};
use highwater_security::Operation::{AlterConfigs, Delete, Describe, DescribeConfigs, Read};
use tonic::codec::CompressionEncoding::Gzip;
use tonic::service::{LayerExt as _, Routes};
use tonic::{Request, Response, Status};
use tower::util::MapResponseLayer;

use self::calls::{Calls, Effect};
use crate::error::{invalid, status};
use crate::state::GatewayState;

/// The largest request, in bytes after decompression. Requests have only names, configs and numbers of partitions.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// The most topics that one call adds to a queue. Each takes several requests.
const QUEUE_TOPICS_MAX: usize = 100;

type Reply<T> = Result<Response<T>, Status>;

struct GroupsService {
    state: Arc<GatewayState>,
    calls: Calls,
}

/// Adds the service to `routes`.
pub(crate) fn mount(state: Arc<GatewayState>, routes: Routes) -> Routes {
    let service = GroupsService { calls: Calls::new(Arc::clone(&state)), state };
    let server = GroupsServer::new(service).max_decoding_message_size(REQUEST_BYTES_MAX).accept_compressed(Gzip);
    routes.add_service(MapResponseLayer::new(calls::keep_charge_until_sent).named_layer(server))
}

#[tonic::async_trait]
impl Groups for GroupsService {
    async fn list_groups(&self, request: Request<v1::ListGroupsRequest>) -> Reply<v1::ListGroupsResponse> {
        let caller = self.state.caller(&request);
        if !caller.may_describe_any_group() {
            return Ok(Response::new(v1::ListGroupsResponse::default()));
        }
        let list = |client| async move {
            let _permit = self.calls.wait_to_list().await;
            consumer_groups::list(client).await
        };
        self.calls.run(&caller, Effect::None, list).await
    }

    async fn get_group(&self, request: Request<v1::GetGroupRequest>) -> Reply<v1::GetGroupResponse> {
        let caller = self.state.caller(&request);
        let group = &request.get_ref().group_id;
        caller.check_group(&[Describe], group).map_err(status)?;
        self.calls.run(&caller, Effect::None, |client| consumer_groups::describe(client, group)).await
    }

    async fn reset_offsets(&self, request: Request<v1::ResetOffsetsRequest>) -> Reply<v1::ResetOffsetsResponse> {
        let caller = self.state.caller(&request);
        let request = request.get_ref();
        caller.check_member(&request.group_id, [request.topic.as_str()]).map_err(status)?;
        self.calls.run(&caller, Effect::unless(request.dry_run), |client| consumer_groups::reset(client, request)).await
    }

    async fn delete_group(&self, request: Request<v1::DeleteGroupRequest>) -> Reply<v1::DeleteGroupResponse> {
        let caller = self.state.caller(&request);
        let group = &request.get_ref().group_id;
        caller.check_group(&[Delete], group).map_err(status)?;
        self.calls.run(&caller, Effect::Change, |client| consumer_groups::delete(client, group)).await
    }

    async fn create_queue(&self, request: Request<v1::CreateQueueRequest>) -> Reply<v1::CreateQueueResponse> {
        let caller = self.state.caller(&request);
        let request = request.into_inner();
        let count = request.topics.len();
        if !(1..=QUEUE_TOPICS_MAX).contains(&count) {
            return Err(status(invalid(format!("a new queue needs 1 to {QUEUE_TOPICS_MAX} topics, not {count}"))));
        }
        caller.check_group(&[Read, DescribeConfigs], &request.group_id).map_err(status)?;
        request.topics.iter().try_for_each(|topic| caller.check_topic(Read, topic)).map_err(status)?;
        self.calls.run(&caller, Effect::unless(request.dry_run), |client| queues::create(client, request)).await
    }

    async fn get_queue(&self, request: Request<v1::GetQueueRequest>) -> Reply<v1::GetQueueResponse> {
        let caller = self.state.caller(&request);
        let queue = &request.get_ref().group_id;
        caller.check_group(&[Describe], queue).map_err(status)?;
        self.calls.run(&caller, Effect::None, |client| queues::describe(client, queue)).await
    }

    async fn redrive_queue(&self, request: Request<v1::RedriveQueueRequest>) -> Reply<v1::RedriveQueueResponse> {
        let caller = self.state.caller(&request);
        let request = request.get_ref();
        caller.check_group(&[Read, DescribeConfigs], &request.group_id).map_err(status)?;
        self.calls.run(&caller, Effect::unless(request.dry_run), |client| queues::redrive(client, request)).await
    }

    async fn delete_queue(&self, request: Request<v1::DeleteQueueRequest>) -> Reply<v1::DeleteQueueResponse> {
        let caller = self.state.caller(&request);
        let queue = &request.get_ref().group_id;
        caller.check_group(&[Delete, AlterConfigs], queue).map_err(status)?;
        self.calls.run(&caller, Effect::Change, |client| queues::delete(client, queue)).await
    }
}
