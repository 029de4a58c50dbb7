//! Tells clients that connect to a controller by mistake where the brokers are.

use highwater_proto::status_from_error;
use highwater_proto::v1::metadata_server::Metadata;
use highwater_proto::v1::{self, GetMetadataRequest, MetadataUpdate, WatchMetadataRequest};
use highwater_types::{ControllerId, ErrorCode};
use tonic::{Request, Response, Status};

use crate::raft::AppliedState;

/// Rejects every request for metadata. The error lists the addresses of the brokers, which serve such requests.
#[derive(Clone)]
pub(crate) struct MetadataRedirect {
    pub me: ControllerId,
    pub applied: AppliedState,
}

impl MetadataRedirect {
    /// Returns a line that says what this port is, and where the brokers are.
    pub(crate) fn message(&self) -> String {
        let image = self.applied.image();
        let brokers: Vec<String> = image.brokers.values().map(|broker| broker.client_endpoint.to_string()).collect();
        let brokers = if brokers.is_empty() {
            "no broker is registered yet".to_owned()
        } else {
            format!("clients connect to brokers: {}", brokers.join(","))
        };
        format!("controller {} listens here; {brokers}", self.me)
    }

    fn rejection(&self) -> Status {
        status_from_error(v1::Error::new(ErrorCode::InvalidRequest, self.message()))
    }
}

#[tonic::async_trait]
impl Metadata for MetadataRedirect {
    type WatchMetadataStream = futures::stream::Empty<Result<MetadataUpdate, Status>>;

    async fn get_metadata(&self, _: Request<GetMetadataRequest>) -> Result<Response<MetadataUpdate>, Status> {
        Err(self.rejection())
    }

    async fn watch_metadata(
        &self,
        _: Request<WatchMetadataRequest>,
    ) -> Result<Response<Self::WatchMetadataStream>, Status> {
        Err(self.rejection())
    }
}
