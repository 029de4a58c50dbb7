//! Raw gRPC requests to one broker. Unlike the Rust client, they are never retried, rerouted or made more exact.

use std::sync::Arc;

use futures::channel::mpsc::{UnboundedSender, unbounded};
use highwater_client::{Acl, AclFilter};
use highwater_env::{Net, foreign_channel};
use highwater_proto::v1::admin_client::AdminClient;
use highwater_proto::v1::data_client::DataClient;
use highwater_proto::{topic_id_bytes, v1};
use highwater_types::{HostPort, TopicPartition};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

const FETCH_BYTES_MAX: u32 = 1 << 20;

/// A connection that opens with the first request. It sends no pings, so it stays open while the broker is silent.
/// Clones share it.
#[derive(Clone)]
pub struct GrpcConnection(Channel);

impl GrpcConnection {
    pub fn new(net: &Arc<dyn Net>, broker: &HostPort) -> Self {
        Self(foreign_channel(net, broker))
    }

    /// Deletes the topic that has this name when the request is carried out.
    pub async fn delete_topic(&self, name: &str) -> Result<(), Status> {
        let request = v1::DeleteTopicRequest { name: name.to_owned(), ..v1::DeleteTopicRequest::default() };
        self.admin().delete_topic(request).await.map(drop)
    }

    /// Deletes the records that the partition has when the request is carried out.
    pub async fn delete_all_records(&self, partition: TopicPartition) -> Result<(), Status> {
        let request = v1::DeleteRecordsRequest {
            topic_id: topic_id_bytes(partition.topic),
            partition: partition.partition.get(),
            before_offset: -1,
        };
        self.admin().delete_records(request).await.map(drop)
    }

    pub async fn create_acl(&self, acl: &Acl) -> Result<(), Status> {
        self.admin().create_acls(v1::CreateAclsRequest { acls: vec![v1::Acl::from(acl)] }).await.map(drop)
    }

    pub async fn delete_acl(&self, acl: &Acl) -> Result<(), Status> {
        let filters = vec![v1::AclFilter::from(&AclFilter::exactly(acl))];
        self.admin().delete_acls(v1::DeleteAclsRequest { filters }).await.map(drop)
    }

    pub async fn open_fetch_stream(&self) -> Result<FetchStream, Status> {
        let (requests, outbound) = unbounded::<v1::FetchRequest>();
        let responses = DataClient::new(self.0.clone()).fetch(outbound).await?.into_inner();
        Ok(FetchStream { requests, responses, sent: 0 })
    }

    fn admin(&self) -> AdminClient<Channel> {
        AdminClient::new(self.0.clone())
    }
}

/// An open stream of fetch requests, with one request in flight at a time.
pub struct FetchStream {
    requests: UnboundedSender<v1::FetchRequest>,
    responses: Streaming<v1::FetchResponse>,
    sent: u64,
}

impl FetchStream {
    /// Fetches from offset 0. Returns whether the broker responds with records, and not with an error or by ending the
    /// stream.
    pub async fn returns_records(&mut self, partition: TopicPartition) -> bool {
        self.sent += 1;
        let from_start = v1::FetchPartition {
            topic_id: topic_id_bytes(partition.topic),
            partition: partition.partition.get(),
            leader_epoch: -1,
            last_fetched_epoch: -1,
            max_bytes: FETCH_BYTES_MAX,
            ..v1::FetchPartition::default()
        };
        let request = v1::FetchRequest {
            request_id: self.sent,
            max_wait_ms: 100,
            min_bytes: 1,
            max_bytes: FETCH_BYTES_MAX,
            partitions: vec![from_start],
            ..v1::FetchRequest::default()
        };
        if self.requests.unbounded_send(request).is_err() {
            return false;
        }
        let Ok(Some(response)) = self.responses.message().await else { return false };
        response.partitions.iter().any(|result| !result.records.is_empty())
    }
}
