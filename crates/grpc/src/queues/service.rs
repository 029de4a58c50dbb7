//! The Queues service: members, sessions, offsets and configs of share groups.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use highwater_broker::requests::{AdminRequests, AlterGroupConfigs, Caller, CoordinatorRequests, names};
use highwater_broker::share::ShareRequests;
use highwater_broker::{BrokerApi, BrokerParts};
use highwater_proto::queue::queue_partition;
use highwater_proto::{Inbound, PartitionKey, RequestMessage, status_from_error, topic_id_bytes, v1, vectored};
use highwater_types::share::{Intervention, ShareStart};
use highwater_types::{Offset, RequestError, TopicPartition};
use highwater_views::ConfigEntry;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::server::NamedService;
use tonic::{Request, Response, Status};
use tower::service_fn;

use crate::admin::wire::topic_id;
use crate::caller::{caller_of_http, software_of};
use crate::coordinator::service::{decode_heartbeat, encode_heartbeat};
use crate::data::context::DataContext;
use crate::data::service::{grpc, memory_of};
use crate::queues::share_fetch::ShareClient;
use crate::queues::share_session::share_session;
use crate::queues::wire::{SHARE_REQUEST_BYTES_MAX, partition_outcomes};

/// The Queues service. It dispatches the methods itself, because tonic's generated server copies the records of every
/// response.
#[derive(Clone)]
pub(crate) struct QueuesService {
    data: Arc<DataContext>,
    shares: Arc<ShareRequests>,
    coordinator: Arc<CoordinatorRequests>,
    admin: Arc<AdminRequests>,
}

type HttpCall = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

impl NamedService for QueuesService {
    const NAME: &'static str = "highwater.v1.Queues";
}

impl Service<http::Request<Body>> for QueuesService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = HttpCall;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> HttpCall {
        match request.uri().path().strip_prefix("/highwater.v1.Queues/").unwrap_or_default() {
            "ShareFetch" => self.share_fetch(request),
            "ShareHeartbeat" => self.unary(request, Self::heartbeat),
            "DescribeQueue" => self.unary(request, Self::describe),
            "ResetQueueOffsets" => self.unary(request, Self::reset_offsets),
            "DeleteQueueOffsets" => self.unary(request, Self::delete_offsets),
            "Redrive" => self.unary(request, Self::redrive),
            "Intervene" => self.unary(request, Self::intervene),
            "DescribeGroupConfigs" => self.unary(request, Self::describe_configs),
            "AlterGroupConfigs" => self.unary(request, Self::alter_configs),
            _ => Box::pin(async { Ok(Status::unimplemented("the Queues service has no such method").into_http()) }),
        }
    }
}

impl QueuesService {
    pub(crate) fn new(parts: &BrokerParts, api: &BrokerApi) -> Self {
        Self {
            data: Arc::new(DataContext::of(parts)),
            shares: Arc::clone(&api.shares),
            coordinator: Arc::clone(&api.coordinator),
            admin: Arc::clone(&api.admin),
        }
    }

    fn share_fetch(&self, request: http::Request<Body>) -> HttpCall {
        let caller = caller_of_http(&request);
        let software = software_of(&request);
        let client = ShareClient::new(Arc::clone(&self.data), caller, &software, memory_of(&request));
        let requests = Inbound::of_request(request.into_body(), SHARE_REQUEST_BYTES_MAX);
        let responses = share_session(Arc::clone(&self.shares), client, requests);
        Box::pin(async { Ok(vectored::response(responses)) })
    }

    /// Decodes the only message of a call, and encodes the result of `handle`.
    fn unary<Q, R, F>(&self, request: http::Request<Body>, handle: fn(Self, Caller, Q) -> F) -> HttpCall
    where
        Q: RequestMessage + 'static,
        R: prost::Message + Send + 'static,
        F: Future<Output = Result<R, RequestError>> + Send + 'static,
    {
        let this = self.clone();
        let caller = caller_of_http(&request);
        let method = service_fn(move |request: Request<Q>| {
            let result = handle(this.clone(), caller.clone(), request.into_inner());
            async move { result.await.map(Response::new).map_err(status_from_error) }
        });
        Box::pin(async move { Ok(grpc::<R, Q>().unary(method, request).await) })
    }

    async fn heartbeat(
        self,
        caller: Caller,
        request: v1::GroupHeartbeatRequest,
    ) -> Result<v1::GroupHeartbeatResponse, RequestError> {
        let mut heartbeat = decode_heartbeat(&caller, request)?;
        // Protobuf can't tell an empty pattern from none.
        heartbeat.subscription.pattern.take_if(|pattern| pattern.is_empty());
        self.coordinator.share_heartbeat(&caller, heartbeat, ShareStart::Earliest).await.map(encode_heartbeat)
    }

    async fn describe(
        self,
        caller: Caller,
        request: v1::DescribeQueueRequest,
    ) -> Result<v1::DescribeQueueResponse, RequestError> {
        let statuses = self.coordinator.describe_queue(&caller, &names::group_id(&request.group_id)?).await?;
        let encode = |(tp, status)| v1::QueuePartition {
            restored_from: self.restore_sources(tp),
            ..queue_partition(tp, status)
        };
        Ok(v1::DescribeQueueResponse { partitions: statuses.into_iter().map(encode).collect() })
    }

    /// Returns the topics whose records a restore has put into a partition.
    fn restore_sources(&self, tp: TopicPartition) -> Vec<v1::RestoreSource> {
        let image = self.data.partitions.image();
        let ancestors = image.backups.origins.get(&tp.topic).into_iter().flat_map(|origin| origin.ancestors());
        let sources = ancestors.filter_map(|ancestor| {
            let end_offset = ancestor.ends.get(tp.partition.get() as usize)?.get();
            Some(v1::RestoreSource { topic_id: topic_id_bytes(ancestor.topic), end_offset })
        });
        sources.collect()
    }

    async fn reset_offsets(
        self,
        caller: Caller,
        request: v1::ResetQueueOffsetsRequest,
    ) -> Result<v1::ResetQueueOffsetsResponse, RequestError> {
        let group = names::group_id(&request.group_id)?;
        let decode = |offset: &v1::QueueOffset| Ok((offset.topic_partition()?, Offset::new(offset.start_offset)));
        let offsets = request.offsets.iter().map(decode).collect::<Result<_, RequestError>>()?;
        let results = self.coordinator.reset_queue_offsets(&caller, group, offsets).await?;
        Ok(v1::ResetQueueOffsetsResponse { partitions: partition_outcomes(results) })
    }

    async fn delete_offsets(
        self,
        caller: Caller,
        request: v1::DeleteQueueOffsetsRequest,
    ) -> Result<v1::DeleteQueueOffsetsResponse, RequestError> {
        let group = names::group_id(&request.group_id)?;
        let topics = request.topic_ids.iter().map(|id| topic_id(id)).collect::<Result<_, _>>()?;
        self.coordinator.delete_queue_offsets(&caller, group, topics).await?;
        Ok(v1::DeleteQueueOffsetsResponse {})
    }

    async fn redrive(self, caller: Caller, request: v1::RedriveRequest) -> Result<v1::RedriveResponse, RequestError> {
        let group = names::group_id(&request.group_id)?;
        let partition = request.topic_partition()?;
        let mut offsets: Vec<Offset> = request.offsets.into_iter().map(Offset::new).collect();
        let mut dead_offsets = Vec::new();
        if request.dead_records_max > 0 {
            if !offsets.is_empty() {
                return Err(RequestError::invalid("a redrive has either offsets or dead_records_max, and not both"));
            }
            let (from, records_max) = (Offset::new(request.dead_from_offset), request.dead_records_max as usize);
            offsets = self.shares.dead_records(&caller, &group, partition, from, records_max).await?;
            dead_offsets = offsets.iter().map(|offset| offset.get()).collect();
        }
        let missing = self.shares.redrive(&caller, group, partition, offsets, request.stop_at_missing).await?;
        Ok(v1::RedriveResponse { missing_offsets: missing.into_iter().map(Offset::get).collect(), dead_offsets })
    }

    async fn intervene(
        self,
        caller: Caller,
        request: v1::InterveneRequest,
    ) -> Result<v1::InterveneResponse, RequestError> {
        let group = names::group_id(&request.group_id)?;
        let partition = request.topic_partition()?;
        let intervention = match request.r#type() {
            v1::AcknowledgeType::Release => Intervention::Release,
            v1::AcknowledgeType::Reject => Intervention::Reject,
            v1::AcknowledgeType::Unspecified | v1::AcknowledgeType::Accept | v1::AcknowledgeType::Renew => {
                return Err(RequestError::invalid("without its lock, a record can only be released or rejected"));
            }
        };
        self.shares.intervene(&caller, group, partition, Offset::new(request.offset), intervention).await?;
        Ok(v1::InterveneResponse {})
    }

    async fn describe_configs(
        self,
        caller: Caller,
        request: v1::DescribeGroupConfigsRequest,
    ) -> Result<v1::DescribeGroupConfigsResponse, RequestError> {
        let configs = self.admin.group_configs(&caller, &names::group_id(&request.group_id)?).await?;
        let configs = configs.into_iter().map(|config| ConfigEntry {
            key: config.key.to_owned(),
            value: config.value,
            overridden: config.overridden,
            help: config.documentation.to_owned(),
        });
        Ok(v1::DescribeGroupConfigsResponse { configs: configs.map(Into::into).collect() })
    }

    async fn alter_configs(
        self,
        caller: Caller,
        request: v1::AlterGroupConfigsRequest,
    ) -> Result<v1::AlterGroupConfigsResponse, RequestError> {
        let change = AlterGroupConfigs {
            group: names::group_id(&request.group_id)?,
            set: request.set.into_iter().collect(),
            unset: request.unset.into_iter().collect(),
            validate_only: request.validate_only,
        };
        self.admin.alter_group_configs(&caller, change).await.map(|()| v1::AlterGroupConfigsResponse {})
    }
}
