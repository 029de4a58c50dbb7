//! The Reports service, by which this broker describes itself to the other brokers.

use std::sync::Arc;

use highwater_broker::controller_link::ClusterLink;
use highwater_broker::requests::SelfReport;
use highwater_diagnostics::{CoordinatedGroups, JsonReport};
use highwater_metadata::CallOrigin;
use highwater_proto::internal::reports_server::Reports;
use highwater_proto::internal::{
    InspectPartitionsRequest, InspectPartitionsResponse, PingRequest, PingResponse, ReportBrokerRequest,
    ReportBrokerResponse, ReportGroupsRequest, ReportGroupsResponse,
};
use highwater_types::BrokerId;
use tonic::{Request, Response, Status};

#[derive(Clone)]
pub(crate) struct ReportsService {
    pub report: Arc<dyn SelfReport>,
    pub link: ClusterLink,
}

#[tonic::async_trait]
impl Reports for ReportsService {
    async fn report_broker(&self, _: Request<ReportBrokerRequest>) -> Result<Response<ReportBrokerResponse>, Status> {
        Ok(Response::new(ReportBrokerResponse { report: self.report.broker().await.to_json().into() }))
    }

    async fn report_groups(&self, _: Request<ReportGroupsRequest>) -> Result<Response<ReportGroupsResponse>, Status> {
        let CoordinatedGroups { groups, queues } = self.report.groups().await;
        Ok(Response::new(ReportGroupsResponse { groups: groups.to_json().into(), queues: queues.to_json().into() }))
    }

    async fn inspect_partitions(
        &self,
        request: Request<InspectPartitionsRequest>,
    ) -> Result<Response<InspectPartitionsResponse>, Status> {
        let inspections = Vec::from_json(&request.into_inner().inspections);
        let inspections = inspections.map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(Response::new(InspectPartitionsResponse {
            results: self.report.inspect(inspections).await.to_json().into(),
        }))
    }

    async fn ping(&self, request: Request<PingRequest>) -> Result<Response<PingResponse>, Status> {
        let image = self.link.image();
        let origin = request.metadata().get(CallOrigin::HEADER).and_then(|text| CallOrigin::parse(text.to_str().ok()?));
        let is_unfenced = image.broker(BrokerId::new(request.get_ref().broker_id)).is_some_and(|caller| {
            !caller.fenced && origin.is_none_or(|origin| origin.broker_epoch == caller.broker_epoch)
        });
        // With 0, this broker vouches for the caller. It must not do so before it has metadata.
        let fenced_in_version = if is_unfenced { 0 } else { image.version.get().max(1) };
        Ok(Response::new(PingResponse { fenced_in_version, is_quick: self.link.is_quick() }))
    }
}
