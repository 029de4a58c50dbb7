//! The gRPC services of a fake broker.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use highwater_proto::{status_from_error, v1};
use highwater_record::{BatchError, Record, split};
use highwater_types::ErrorCode;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::codegen::InterceptedService;
use tonic::transport::Server;
use tonic::transport::server::Router;
use tonic::{Request, Response, Status, Streaming};
use v1::admin_server::{Admin, AdminServer};
use v1::coordinator_server::CoordinatorServer;
use v1::data_server::{Data, DataServer};
use v1::insight_server::InsightServer;
use v1::list_offsets_partition::At;
use v1::metadata_server::{Metadata, MetadataServer};
use v1::queues_server::QueuesServer;

use super::{CLUSTER, Fake, OnFetch, OnProduce, error};

pub(super) type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[derive(Clone)]
pub(super) struct Broker {
    pub fake: Arc<Fake>,
    pub id: u32,
}

/// Counts a produce stream for as long as it is open.
struct OpenStream(Arc<Fake>);

impl OpenStream {
    fn new(fake: &Arc<Fake>) -> Self {
        fake.lock().produce_streams += 1;
        Self(Arc::clone(fake))
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.lock().produce_streams -= 1;
    }
}

/// Returns the first batch that has records with this value, and names these records.
fn fault(bytes: &Bytes, forbidden: &str) -> Option<v1::BatchFault> {
    let mut position = 0;
    for batch in split(bytes.clone()).unwrap() {
        let is_at_fault = |(index, record): (u32, Result<Record, BatchError>)| {
            let is_it = record.unwrap().value.is_some_and(|value| value == forbidden);
            is_it.then(|| v1::RecordFault { index, message: "forbidden".into() })
        };
        let records: Vec<_> = (0..).zip(batch.records(1 << 20).unwrap()).filter_map(is_at_fault).collect();
        if !records.is_empty() {
            return Some(v1::BatchFault { position, records });
        }
        position += batch.bytes().len() as u64;
    }
    None
}

pub fn router(fake: Arc<Fake>, id: u32) -> Router {
    let broker = Broker { fake: Arc::clone(&fake), id };
    let check_login = move |request: Request<()>| {
        let sent = request.metadata().get("authorization").and_then(|metadata| metadata.to_str().ok());
        match &fake.lock().login {
            Some(login) if sent != Some(login.as_str()) => {
                Err(status_from_error(error(ErrorCode::AuthenticationFailed)))
            }
            _ => Ok(request),
        }
    };
    let data = DataServer::new(broker.clone()).max_decoding_message_size(128 << 20);
    Server::builder()
        // The default limit of a real broker. Further streams wait.
        .max_concurrent_streams(256)
        .add_service(InterceptedService::new(MetadataServer::new(broker.clone()), check_login.clone()))
        .add_service(InterceptedService::new(data, check_login.clone()))
        .add_service(InterceptedService::new(CoordinatorServer::new(broker.clone()), check_login.clone()))
        .add_service(InterceptedService::new(InsightServer::new(broker.clone()), check_login.clone()))
        .add_service(InterceptedService::new(QueuesServer::new(broker.clone()), check_login.clone()))
        .add_service(InterceptedService::new(AdminServer::new(broker), check_login))
}

impl Broker {
    fn is_alive(&self) -> bool {
        self.fake.lock().ports.contains_key(&self.id)
    }

    fn image(&self, names: &[String]) -> v1::MetadataUpdate {
        let state = self.fake.lock();
        let broker = |(id, port): (&u32, &u16)| v1::BrokerInfo {
            broker_id: *id,
            endpoint: Some(v1::Endpoint { host: "127.0.0.1".into(), port: (*port).into() }),
            ..Default::default()
        };
        let named = |topic: &&v1::TopicInfo| names.is_empty() || names.contains(&topic.name);
        v1::MetadataUpdate {
            version: state.version,
            snapshot: true,
            brokers: state.ports.iter().map(broker).collect(),
            topics: state.topics.values().filter(named).cloned().collect(),
            cluster_id: CLUSTER.into(),
            ..Default::default()
        }
    }

    /// Returns why this broker can't serve the partition. `None` if it can.
    pub(super) fn rejection(&self, topic_id: &[u8], partition: u32, epoch: i32) -> Option<v1::Error> {
        let state = self.fake.lock();
        let Some(topic) = state.topics.values().find(|topic| topic.topic_id == topic_id) else {
            return Some(error(ErrorCode::UnknownTopicId));
        };
        let known = &topic.partitions[partition as usize];
        if known.leader == Some(self.id) {
            return (epoch >= 0 && epoch < known.leader_epoch).then(|| error(ErrorCode::FencedLeaderEpoch));
        }
        let mut rejection = error(ErrorCode::NotLeader);
        if let Some(leader) = known.leader.filter(|_| state.names_leader) {
            rejection.leader = Some(v1::LeaderHint {
                node_id: leader.into(),
                host: "127.0.0.1".into(),
                port: state.ports[&leader].into(),
                leader_epoch: known.leader_epoch,
            });
        }
        Some(rejection)
    }

    fn append(&self, request: &v1::ProduceRequest) -> Vec<v1::ProducePartitionResult> {
        let one = |partition: &v1::ProducePartition| {
            let mut result = v1::ProducePartitionResult {
                topic_id: partition.topic_id.clone(),
                partition: partition.partition,
                log_append_time_ms: -1,
                ..Default::default()
            };
            result.error = self.rejection(&partition.topic_id, partition.partition, partition.leader_epoch);
            if result.error.is_none() {
                let mut state = self.fake.lock();
                if let Some(fault) = state.forbidden.as_ref().and_then(|value| fault(&partition.records, value)) {
                    result.error = Some(error(ErrorCode::InvalidRecord));
                    result.fault = Some(fault);
                    return result;
                }
                let log = state.logs.entry((partition.topic_id.to_vec(), partition.partition)).or_default();
                log.epoch = partition.leader_epoch;
                match log.append_checked(&partition.records) {
                    Ok(base) => result.base_offset = base,
                    Err(code) => result.error = Some(error(code)),
                }
            }
            result
        };
        let results = request.partitions.iter().map(one).collect();
        self.fake.grown.notify_waiters();
        results
    }

    /// Handles one produce request. Returns false to end the stream.
    async fn produce_one(
        &self,
        request: v1::ProduceRequest,
        responses: &mpsc::UnboundedSender<Result<v1::ProduceResponse, Status>>,
    ) -> bool {
        let action = {
            let mut state = self.fake.lock();
            state.produced.push((self.id, request.clone()));
            state.on_produce.pop_front().unwrap_or(OnProduce::Accept)
        };
        let rejected = |error: v1::Error| {
            let one = |partition: &v1::ProducePartition| v1::ProducePartitionResult {
                topic_id: partition.topic_id.clone(),
                partition: partition.partition,
                error: Some(error.clone()),
                ..Default::default()
            };
            request.partitions.iter().map(one).collect()
        };
        let partitions = match action {
            OnProduce::Accept => self.append(&request),
            OnProduce::Reject(error) => rejected(error),
            OnProduce::AppendThenFail(error) => {
                self.append(&request);
                rejected(error)
            }
            OnProduce::AppendThenDrop => {
                self.append(&request);
                return false;
            }
            OnProduce::Drop => return false,
            OnProduce::Ignore => return true,
            OnProduce::Hold => {
                let broker = self.clone();
                let responses = responses.clone();
                tokio::spawn(async move {
                    let _ = broker.fake.held.subscribe().wait_for(|held| !held).await;
                    let partitions = broker.append(&request);
                    let _ = responses.send(Ok(v1::ProduceResponse {
                        request_id: request.request_id,
                        partitions,
                        error: None,
                    }));
                });
                return true;
            }
        };
        if request.acks != i32::from(v1::Acks::None) {
            let _ = responses.send(Ok(v1::ProduceResponse { request_id: request.request_id, partitions, error: None }));
        }
        true
    }

    fn fetch_now(&self, request: &v1::FetchRequest, corruption: bool) -> Vec<v1::FetchPartitionResult> {
        let mut results = Vec::new();
        for partition in &request.partitions {
            let mut result = v1::FetchPartitionResult {
                topic_id: partition.topic_id.clone(),
                partition: partition.partition,
                ..Default::default()
            };
            result.error = self.rejection(&partition.topic_id, partition.partition, partition.leader_epoch);
            let state = self.fake.lock();
            if let Some(preferred) = state.preferred.filter(|_| !request.rack.is_empty()) {
                if preferred == self.id {
                    result.error = None;
                } else if result.error.is_none() && !partition.no_redirect {
                    result.preferred_replica = Some(preferred);
                    results.push(result);
                    continue;
                }
            }
            let log = state.logs.get(&(partition.topic_id.to_vec(), partition.partition));
            if let (None, Some(log)) = (&result.error, log) {
                if !(log.start..=log.end()).contains(&partition.fetch_offset) {
                    result.error = Some(error(ErrorCode::OffsetOutOfRange).with_valid_offsets(log.start, log.end()));
                } else {
                    let mut bytes = log.read(partition.fetch_offset, partition.max_bytes as usize);
                    if corruption && let Some(last) = bytes.last_mut() {
                        *last ^= 1;
                    }
                    result.records = bytes.into();
                    if request.isolation_level == i32::from(v1::IsolationLevel::ReadCommitted) {
                        let aborted = log.aborted_from(partition.fetch_offset).into_iter();
                        let one = |(producer_id, first_offset)| v1::AbortedTransaction { producer_id, first_offset };
                        result.aborted = aborted.map(one).collect();
                    }
                }
            }
            if result.error.is_some() || !result.records.is_empty() {
                results.push(result);
            }
        }
        results
    }

    /// Handles one fetch request. Returns false to end the stream.
    async fn fetch_one(
        &self,
        request: v1::FetchRequest,
        responses: &mpsc::UnboundedSender<Result<v1::FetchResponse, Status>>,
    ) -> bool {
        let action = {
            let mut state = self.fake.lock();
            state.fetched.push((self.id, request.clone()));
            state.on_fetch.pop_front().unwrap_or(OnFetch::Serve)
        };
        let response = |partitions, error| v1::FetchResponse {
            request_id: request.request_id,
            partitions,
            error,
            withheld_bytes: 0,
        };
        match action {
            OnFetch::Drop => return false,
            OnFetch::Ignore => {}
            OnFetch::Withhold(high_watermark) => {
                let mut results = self.fetch_now(&request, false);
                for result in &mut results {
                    result.records.clear();
                    (result.high_watermark, result.last_stable_offset) = (high_watermark, high_watermark);
                }
                let _ = responses.send(Ok(response(results, None)));
            }
            OnFetch::Reject(error) => {
                let _ = responses.send(Ok(response(Vec::new(), Some(error))));
            }
            OnFetch::Diverge { leader_epoch, end_offset } => {
                let one = |partition: &v1::FetchPartition| v1::FetchPartitionResult {
                    topic_id: partition.topic_id.clone(),
                    partition: partition.partition,
                    diverging: Some(v1::EpochEndOffset { leader_epoch, end_offset }),
                    ..Default::default()
                };
                let _ = responses.send(Ok(response(request.partitions.iter().map(one).collect(), None)));
            }
            OnFetch::Serve | OnFetch::Corruption => {
                let broker = self.clone();
                let responses = responses.clone();
                let corruption = matches!(action, OnFetch::Corruption);
                tokio::spawn(async move {
                    let waiting = async {
                        let mut changed = broker.fake.changed.subscribe();
                        loop {
                            let grown = broker.fake.grown.notified();
                            tokio::pin!(grown);
                            grown.as_mut().enable();
                            let found = broker.fetch_now(&request, corruption);
                            if !found.is_empty() {
                                return found;
                            }
                            tokio::select! { () = grown => {}, _ = changed.changed() => {} }
                        }
                    };
                    let wait = Duration::from_millis(request.max_wait_ms.into());
                    let partitions = tokio::time::timeout(wait, waiting).await.unwrap_or_default();
                    let id = request.request_id;
                    let _ = responses.send(Ok(v1::FetchResponse { request_id: id, partitions, ..Default::default() }));
                });
            }
        }
        true
    }

    /// Runs `one` for each request, until it returns false, the client ends the stream, or the broker is killed.
    fn serve<Q: Send + 'static, A: Send + 'static, F>(
        &self,
        mut requests: Streaming<Q>,
        one: impl Fn(Self, Q, mpsc::UnboundedSender<Result<A, Status>>) -> F + Send + 'static,
    ) -> Response<Responses<A>>
    where
        F: Future<Output = bool> + Send,
    {
        let (responses, receiver) = mpsc::unbounded_channel();
        let broker = self.clone();
        tokio::spawn(async move {
            let mut changed = broker.fake.changed.subscribe();
            loop {
                tokio::select! {
                    request = requests.next() => {
                        let Some(Ok(request)) = request else { return };
                        if !one(broker.clone(), request, responses.clone()).await {
                            let _ = responses.send(Err(Status::unavailable("scripted end of the stream")));
                            return;
                        }
                    }
                    _ = changed.changed() => if !broker.is_alive() {
                        let _ = responses.send(Err(Status::unavailable("killed")));
                        return;
                    },
                }
            }
        });
        let responses = UnboundedReceiverStream::new(receiver);
        // The responses end after the first error.
        let responses = responses.scan(false, |ended, response: Result<A, Status>| {
            let over = std::mem::replace(ended, response.is_err());
            futures::future::ready(if over { None } else { Some(response) })
        });
        Response::new(Box::pin(responses))
    }
}

#[tonic::async_trait]
impl Metadata for Broker {
    async fn get_metadata(
        &self,
        request: Request<v1::GetMetadataRequest>,
    ) -> Result<Response<v1::MetadataUpdate>, Status> {
        {
            let mut state = self.fake.lock();
            state.metadata_calls += 1;
            if state.without_metadata == Some(self.id) {
                return Err(status_from_error(error(ErrorCode::ControllerNotAvailable)));
            }
        }
        Ok(Response::new(self.image(&request.into_inner().topics)))
    }

    type WatchMetadataStream = Responses<v1::MetadataUpdate>;

    async fn watch_metadata(
        &self,
        _: Request<v1::WatchMetadataRequest>,
    ) -> Result<Response<Self::WatchMetadataStream>, Status> {
        let (updates, receiver) = mpsc::unbounded_channel();
        let broker = self.clone();
        tokio::spawn(async move {
            let mut changed = broker.fake.changed.subscribe();
            while broker.is_alive() && updates.send(Ok(broker.image(&[]))).is_ok() {
                tokio::select! { _ = changed.changed() => {}, () = updates.closed() => return }
            }
        });
        Ok(Response::new(Box::pin(UnboundedReceiverStream::new(receiver))))
    }
}

#[tonic::async_trait]
impl Data for Broker {
    type ProduceStream = Responses<v1::ProduceResponse>;
    async fn produce(
        &self,
        requests: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStream>, Status> {
        let open = OpenStream::new(&self.fake);
        Ok(self.serve(requests.into_inner(), move |broker, request, responses| {
            let _ = &open;
            async move { broker.produce_one(request, &responses).await }
        }))
    }

    type FetchStream = Responses<v1::FetchResponse>;
    async fn fetch(
        &self,
        requests: Request<Streaming<v1::FetchRequest>>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        Ok(self.serve(requests.into_inner(), |broker, request, responses| async move {
            broker.fetch_one(request, &responses).await
        }))
    }

    async fn list_offsets(
        &self,
        request: Request<v1::ListOffsetsRequest>,
    ) -> Result<Response<v1::ListOffsetsResponse>, Status> {
        let one = |asked: &v1::ListOffsetsPartition| {
            let mut result = v1::ListOffsetsPartitionResult {
                topic_id: asked.topic_id.clone(),
                partition: asked.partition,
                offset: -1,
                timestamp_ms: -1,
                ..Default::default()
            };
            result.error = self.rejection(&asked.topic_id, asked.partition, asked.leader_epoch);
            if result.error.is_none() {
                let mut state = self.fake.lock();
                let late = state.append_after_search.take_if(|_| matches!(asked.at, Some(At::TimestampMs(_))));
                let log = state.logs.entry((asked.topic_id.to_vec(), asked.partition)).or_default();
                match asked.at {
                    Some(At::TimestampMs(time)) => {
                        if let Some((offset, time)) = log.offset_for(time) {
                            (result.offset, result.timestamp_ms) = (offset, time);
                        }
                    }
                    Some(At::Latest(_)) => result.offset = log.end(),
                    _ => result.offset = log.start,
                }
                let preceding = log
                    .batches
                    .iter()
                    .map(|batch| batch.header())
                    .rfind(|batch| batch.base_offset.get() < result.offset);
                result.preceding_leader_epoch =
                    preceding.filter(|_| result.offset > log.start).map(|batch| batch.leader_epoch.get());
                if let Some(value) = late {
                    log.append_values(&[value]);
                }
            }
            result
        };
        let partitions = request.into_inner().partitions.iter().map(one).collect();
        Ok(Response::new(v1::ListOffsetsResponse { partitions }))
    }

    async fn offsets_for_leader_epoch(
        &self,
        request: Request<v1::OffsetsForLeaderEpochRequest>,
    ) -> Result<Response<v1::OffsetsForLeaderEpochResponse>, Status> {
        let one = |asked: v1::EpochOfPartition| {
            let state = self.fake.lock();
            let mut headers =
                state.logs[&(asked.topic_id.to_vec(), asked.partition)].batches.iter().map(|batch| batch.header());
            let last = headers.rfind(|batch| batch.leader_epoch.get() <= asked.leader_epoch);
            let end = last.map(|last| v1::EpochEndOffset {
                leader_epoch: last.leader_epoch.get(),
                end_offset: last.next_offset().get(),
            });
            v1::EpochOfPartitionResult { end, ..Default::default() }
        };
        let partitions = request.into_inner().partitions.into_iter().map(one).collect();
        Ok(Response::new(v1::OffsetsForLeaderEpochResponse { partitions }))
    }
}

macro_rules! unscripted {
    ($($name:ident($request:ty) -> $response:ty;)*) => {
        #[tonic::async_trait]
        impl Admin for Broker {
            async fn create_topic(
                &self,
                request: Request<v1::CreateTopicRequest>,
            ) -> Result<Response<v1::CreateTopicResponse>, Status> {
                self.scripted_admin()?;
                let request = request.into_inner();
                self.fake.create_topic(&request.name, &vec![self.id; request.partitions as usize]);
                let topic = self.fake.lock().topics.get(&request.name).cloned();
                Ok(Response::new(v1::CreateTopicResponse { topic }))
            }
            async fn describe_cluster(
                &self,
                _: Request<v1::DescribeClusterRequest>,
            ) -> Result<Response<v1::DescribeClusterResponse>, Status> {
                self.scripted_admin()?;
                Ok(Response::new(v1::DescribeClusterResponse { cluster_id: CLUSTER.into(), ..Default::default() }))
            }
            async fn alter_users(
                &self,
                request: Request<v1::AlterUsersRequest>,
            ) -> Result<Response<v1::AlterUsersResponse>, Status> {
                self.scripted_admin()?;
                if let Some(error) = self.fake.lock().on_alter_users.take() {
                    return Err(status_from_error(error));
                }
                self.fake.lock().credential_changes.extend(request.into_inner().changes);
                Ok(Response::new(v1::AlterUsersResponse {}))
            }
            async fn delete_topic(
                &self,
                request: Request<v1::DeleteTopicRequest>,
            ) -> Result<Response<v1::DeleteTopicResponse>, Status> {
                self.scripted_admin()?;
                self.fake.lock().topic_deletions.push(request.into_inner());
                Ok(Response::new(Default::default()))
            }
            async fn delete_records(
                &self,
                request: Request<v1::DeleteRecordsRequest>,
            ) -> Result<Response<v1::DeleteRecordsResponse>, Status> {
                self.scripted_admin()?;
                self.fake.lock().record_deletions.push(request.into_inner());
                Ok(Response::new(Default::default()))
            }
            $(async fn $name(&self, _: Request<$request>) -> Result<Response<$response>, Status> {
                self.scripted_admin()?;
                Ok(Response::new(Default::default()))
            })*
        }
    };
}

unscripted! {
    check_cluster(v1::CheckClusterRequest) -> v1::CheckClusterResponse;
    elect_leaders(v1::ElectLeadersRequest) -> v1::ElectLeadersResponse;
    describe_log_dirs(v1::DescribeLogDirsRequest) -> v1::DescribeLogDirsResponse;
    move_log(v1::MoveLogRequest) -> v1::MoveLogResponse;
    alter_topic(v1::AlterTopicRequest) -> v1::AlterTopicResponse;
    describe_topic_configs(v1::DescribeTopicConfigsRequest) -> v1::DescribeTopicConfigsResponse;
    describe_partitions(v1::DescribePartitionsRequest) -> v1::DescribePartitionsResponse;
    add_controller(v1::AddControllerRequest) -> v1::AddControllerResponse;
    remove_controller(v1::RemoveControllerRequest) -> v1::RemoveControllerResponse;
    describe_acls(v1::DescribeAclsRequest) -> v1::DescribeAclsResponse;
    create_acls(v1::CreateAclsRequest) -> v1::CreateAclsResponse;
    delete_acls(v1::DeleteAclsRequest) -> v1::DeleteAclsResponse;
    describe_users(v1::DescribeUsersRequest) -> v1::DescribeUsersResponse;
    describe_quotas(v1::DescribeQuotasRequest) -> v1::DescribeQuotasResponse;
    alter_quotas(v1::AlterQuotasRequest) -> v1::AlterQuotasResponse;
    reassign_partitions(v1::ReassignPartitionsRequest) -> v1::ReassignPartitionsResponse;
    list_reassignments(v1::ListReassignmentsRequest) -> v1::ListReassignmentsResponse;
    plan_reassignments(v1::PlanReassignmentsRequest) -> v1::PlanReassignmentsResponse;
    set_broker_drained(v1::SetBrokerDrainedRequest) -> v1::SetBrokerDrainedResponse;
    set_data_dir_cordoned(v1::SetDataDirCordonedRequest) -> v1::SetDataDirCordonedResponse;
    finalize_upgrade(v1::FinalizeUpgradeRequest) -> v1::FinalizeUpgradeResponse;
    unregister_broker(v1::UnregisterBrokerRequest) -> v1::UnregisterBrokerResponse;
}

impl Broker {
    /// Notes the call, and returns the next scripted error.
    pub(super) fn scripted_admin(&self) -> Result<(), Status> {
        let mut state = self.fake.lock();
        state.admin_calls += 1;
        state.on_admin.pop_front().map_or(Ok(()), |error| Err(status_from_error(error)))
    }
}
