//! Forwards administration to other brokers, over gRPC.

use std::time::Duration;

use futures::future::BoxFuture;
use highwater_broker::requests::{LogDir, OtherBrokers, PartitionDescription, PartitionResults};
use highwater_diagnostics::{BrokerReport, CoordinatedGroups, JsonReport};
use highwater_proto::internal::reports_client::ReportsClient;
use highwater_proto::internal::{ReportBrokerRequest, ReportGroupsRequest};
use highwater_proto::v1::admin_client::AdminClient;
use highwater_proto::v1::data_client::DataClient;
use highwater_proto::{MESSAGE_SIZE_MAX, request_error, topic_id_bytes, v1};
use highwater_transport::Peers;
use highwater_types::{
    BrokerId, ErrorCode, HostPort, LeaderEpoch, Offset, PartitionId, RequestError, TopicId, TopicPartition,
};
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::wire;
use crate::caller::forwarded;

/// The time within which another broker must respond.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The other brokers of the cluster.
pub struct GrpcBrokers {
    peers: Peers,
}

impl GrpcBrokers {
    pub fn new(peers: Peers) -> Self {
        Self { peers }
    }

    fn client(&self, broker: &HostPort) -> AdminClient<Channel> {
        AdminClient::new(self.peers.channel(broker)).max_decoding_message_size(MESSAGE_SIZE_MAX)
    }

    fn reports(&self, broker: &HostPort) -> ReportsClient<Channel> {
        ReportsClient::new(self.peers.channel(broker)).max_decoding_message_size(MESSAGE_SIZE_MAX)
    }
}

fn unreadable_report(error: impl std::fmt::Display) -> RequestError {
    RequestError::new(ErrorCode::Internal, format!("a broker's report can't be parsed: {error}"))
}

/// Waits for the response from the broker at `endpoint`.
async fn reply<T>(
    endpoint: HostPort,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, RequestError> {
    match tokio::time::timeout(FORWARD_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(request_error(&status)),
        Err(_) => {
            let message = format!("the broker at {endpoint} did not respond within {FORWARD_TIMEOUT:?}");
            Err(RequestError::new(ErrorCode::RequestTimedOut, message))
        }
    }
}

impl OtherBrokers for GrpcBrokers {
    fn describe_partitions(
        &self,
        broker: &HostPort,
        topic: TopicId,
        partitions: Vec<PartitionId>,
    ) -> BoxFuture<'_, Result<PartitionResults<PartitionDescription>, RequestError>> {
        let mut client = self.client(broker);
        let endpoint = broker.clone();
        let partitions = partitions.iter().map(|partition| partition.get()).collect();
        let request = forwarded(v1::DescribePartitionsRequest { topic_id: topic_id_bytes(topic), partitions });
        Box::pin(async move {
            let described = reply(endpoint, client.describe_partitions(request)).await?;
            Ok(described.partitions.into_iter().map(wire::described_partition_from_wire).collect())
        })
    }

    fn high_watermark(&self, leader: &HostPort, tp: TopicPartition) -> BoxFuture<'_, Result<Offset, RequestError>> {
        let mut client = DataClient::new(self.peers.channel(leader));
        let endpoint = leader.clone();
        let latest = v1::ListOffsetsPartition {
            topic_id: topic_id_bytes(tp.topic),
            partition: tp.partition.get(),
            leader_epoch: LeaderEpoch::NONE.get(),
            at: Some(v1::list_offsets_partition::At::Latest(true)),
        };
        let isolation_level = v1::IsolationLevel::ReadUncommitted.into();
        let request = forwarded(v1::ListOffsetsRequest { partitions: vec![latest], isolation_level });
        Box::pin(async move {
            let found = reply(endpoint, client.list_offsets(request)).await?.partitions.pop();
            let found = found.ok_or_else(|| RequestError::new(ErrorCode::Internal, "the leader has sent no offset"))?;
            found.error.map_or(Ok(Offset::new(found.offset)), |error| Err(error.into()))
        })
    }

    fn delete_records(
        &self,
        leader: &HostPort,
        tp: TopicPartition,
        before: Offset,
    ) -> BoxFuture<'_, Result<Offset, RequestError>> {
        let mut client = self.client(leader);
        let endpoint = leader.clone();
        let request = forwarded(v1::DeleteRecordsRequest {
            topic_id: topic_id_bytes(tp.topic),
            partition: tp.partition.get(),
            before_offset: before.get(),
        });
        Box::pin(async move {
            let deleted = reply(endpoint, client.delete_records(request)).await?;
            Ok(Offset::new(deleted.log_start_offset))
        })
    }

    fn log_dirs(
        &self,
        broker: &HostPort,
        id: BrokerId,
        without_replicas: bool,
    ) -> BoxFuture<'_, Result<Vec<LogDir>, RequestError>> {
        let mut client = self.client(broker);
        let endpoint = broker.clone();
        let request = forwarded(v1::DescribeLogDirsRequest { brokers: vec![id.get()], without_replicas });
        Box::pin(async move {
            let described = reply(endpoint, client.describe_log_dirs(request)).await?;
            let Some(of_broker) = described.brokers.into_iter().next() else { return Ok(Vec::new()) };
            match of_broker.error {
                Some(error) => Err(error.into()),
                None => Ok(of_broker.dirs.into_iter().map(wire::log_dir_from_wire).collect()),
            }
        })
    }

    fn report(&self, broker: &HostPort) -> BoxFuture<'_, Result<BrokerReport, RequestError>> {
        let mut client = self.reports(broker);
        let endpoint = broker.clone();
        Box::pin(async move {
            let response = reply(endpoint, client.report_broker(ReportBrokerRequest {})).await?;
            BrokerReport::from_json(&response.report).map_err(unreadable_report)
        })
    }

    fn report_groups(&self, broker: &HostPort) -> BoxFuture<'_, Result<CoordinatedGroups, RequestError>> {
        let mut client = self.reports(broker);
        let endpoint = broker.clone();
        Box::pin(async move {
            let response = reply(endpoint, client.report_groups(ReportGroupsRequest {})).await?;
            CoordinatedGroups::from_json(&response.groups, &response.queues).map_err(unreadable_report)
        })
    }

    fn move_log(
        &self,
        broker: &HostPort,
        id: BrokerId,
        tp: TopicPartition,
        path: &str,
    ) -> BoxFuture<'_, Result<(), RequestError>> {
        let mut client = self.client(broker);
        let endpoint = broker.clone();
        let request = forwarded(v1::MoveLogRequest {
            broker_id: id.get(),
            topic_id: topic_id_bytes(tp.topic),
            partition: tp.partition.get(),
            data_dir: path.to_owned(),
        });
        Box::pin(async move { reply(endpoint, client.move_log(request)).await.map(drop) })
    }
}
