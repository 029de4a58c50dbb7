//! The Reports service, by which this broker describes itself to the other brokers.

use std::sync::Arc;

use highwater_broker::requests::SelfReport;
use highwater_findings::JsonReport;
use highwater_protocol::internal::reports_server::Reports;
use highwater_protocol::internal::{
    ReportBrokerRequest, ReportBrokerResponse, ReportGroupsRequest, ReportGroupsResponse,
};
use tonic::{Request, Response, Status};

#[derive(Clone)]
pub(crate) struct ReportsService(pub Arc<dyn SelfReport>);

#[tonic::async_trait]
impl Reports for ReportsService {
    async fn report_broker(&self, _: Request<ReportBrokerRequest>) -> Result<Response<ReportBrokerResponse>, Status> {
        Ok(Response::new(ReportBrokerResponse { report: self.0.broker().await.to_json().into() }))
    }

    async fn report_groups(&self, _: Request<ReportGroupsRequest>) -> Result<Response<ReportGroupsResponse>, Status> {
        Ok(Response::new(ReportGroupsResponse { groups: self.0.groups().await.to_json().into() }))
    }
}
