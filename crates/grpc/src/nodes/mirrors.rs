//! The MirrorNodes service, by which brokers ask each other about their parts of a mirror.

use std::sync::Arc;

use highwater_mirror::MirrorService;
use highwater_proto::internal::mirror_nodes_server::MirrorNodes;
use highwater_proto::internal::{CallMirrorRequest, CallMirrorResponse};
use highwater_proto::status_from_error;
use tonic::{Request, Response, Status};

pub(crate) struct MirrorNodesService(pub Arc<MirrorService>);

#[tonic::async_trait]
impl MirrorNodes for MirrorNodesService {
    async fn call_mirror(&self, request: Request<CallMirrorRequest>) -> Result<Response<CallMirrorResponse>, Status> {
        let CallMirrorRequest { mirror, call } = request.into_inner();
        let response = self.0.handle_node_call(&mirror, &call).await.map_err(status_from_error)?;
        Ok(Response::new(CallMirrorResponse { response: response.into() }))
    }
}
