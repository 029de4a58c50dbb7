//! The Data service: produce, fetch, and look-ups of offsets.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use highwater_broker::BrokerParts;
use highwater_broker::access::Caller;
use highwater_proto::{
    Inbound, MESSAGE_SIZE_MAX, PartitionKey, ProtocolError, RequestCodec, RequestMessage, topic_id_bytes, v1, vectored,
};
use highwater_replica::partition::{OFFSET_SEARCHES_PARALLEL_MAX, PartitionError, SearchDeadline};
use highwater_transport::{ConnectionInfo, ConnectionMemory};
use highwater_types::{IsolationLevel, LeaderEpoch, OffsetAt, TimestampMs};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Response, Status};
use tower::service_fn;

use crate::caller::{caller_of_http, software_of};
use crate::data::context::DataContext;
use crate::data::error::{invalid, to_wire};
use crate::data::fetch_session;
use crate::data::produce_session;

/// The Data service. It dispatches the methods itself, because tonic's generated server copies the records of every
/// request and response.
#[derive(Clone)]
pub struct DataService {
    data: Arc<DataContext>,
}

impl DataService {
    pub fn new(parts: &BrokerParts) -> Self {
        Self { data: Arc::new(DataContext::of(parts)) }
    }
}

impl NamedService for DataService {
    const NAME: &'static str = "highwater.v1.Data";
}

pub(crate) fn grpc<Encode, Decode>() -> Grpc<RequestCodec<Encode, Decode>>
where
    Encode: prost::Message + Send + 'static,
    Decode: RequestMessage + 'static,
{
    Grpc::new(RequestCodec::default()).apply_max_message_size_config(Some(MESSAGE_SIZE_MAX), None)
}

/// Decodes the stream of messages in a request's body.
pub(crate) fn messages<T: RequestMessage>(request: http::Request<Body>) -> Inbound<T> {
    Inbound::of_request(request.into_body(), MESSAGE_SIZE_MAX)
}

/// Returns the memory for responses of the connection on which `request` has come.
pub(crate) fn memory_of(request: &http::Request<Body>) -> Arc<ConnectionMemory> {
    let connection = request.extensions().get::<ConnectionInfo>();
    connection.map_or_else(ConnectionMemory::unlimited, |connection| Arc::clone(&connection.memory))
}

impl Service<http::Request<Body>> for DataService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let data = Arc::clone(&self.data);
        let caller = caller_of_http(&request);
        match request.uri().path() {
            "/highwater.v1.Data/Produce" => Box::pin(async move {
                let activity = data.clients.connect(&caller, &software_of(&request));
                Ok(vectored::response(produce_session::produce(data, caller, activity, messages(request))))
            }),
            "/highwater.v1.Data/Fetch" => Box::pin(async move {
                let memory = memory_of(&request);
                let activity = data.clients.connect(&caller, &software_of(&request));
                Ok(vectored::response(fetch_session::fetch(data, caller, activity, memory, messages(request))))
            }),
            "/highwater.v1.Data/ListOffsets" => Box::pin(async move {
                let list = service_fn(move |request: Request<v1::ListOffsetsRequest>| {
                    list_offsets(Arc::clone(&data), caller.clone(), request.into_inner())
                });
                Ok(grpc().unary(list, request).await)
            }),
            "/highwater.v1.Data/OffsetsForLeaderEpoch" => Box::pin(async move {
                let epochs = service_fn(move |request: Request<v1::OffsetsForLeaderEpochRequest>| {
                    let response = offsets_for_leader_epoch(&data, &caller, request.into_inner());
                    async move { response }
                });
                Ok(grpc().unary(epochs, request).await)
            }),
            _ => Box::pin(async move { Ok(Status::unimplemented("the Data service has no such method").into_http()) }),
        }
    }
}

/// Rejects a request for more partitions than the limit allows.
fn check_partition_count(data: &DataContext, asked: usize) -> Result<(), Status> {
    let max = data.limits.partitions_per_request_max;
    if asked > max {
        let error = invalid(format!("{asked} partitions in one request; at most {max} are allowed"));
        return Err(highwater_proto::status_from_error(error));
    }
    Ok(())
}

fn malformed(error: ProtocolError) -> Status {
    highwater_proto::status_from_error(error)
}

async fn list_offsets(
    data: Arc<DataContext>,
    caller: Caller,
    request: v1::ListOffsetsRequest,
) -> Result<Response<v1::ListOffsetsResponse>, Status> {
    check_partition_count(&data, request.partitions.len())?;
    let isolation = fetch_session::isolation(request.isolation_level);
    let isolation = isolation.map_err(highwater_proto::status_from_error)?;
    let deadline = SearchDeadline::from_now();
    let find = |index: usize| list_offset(&data, &caller, &request.partitions[index], isolation, deadline);
    let partitions = stream::iter(0..request.partitions.len())
        .map(find)
        .buffered(OFFSET_SEARCHES_PARALLEL_MAX)
        .try_collect()
        .await?;
    Ok(Response::new(v1::ListOffsetsResponse { partitions }))
}

async fn list_offset(
    data: &DataContext,
    caller: &Caller,
    asked: &v1::ListOffsetsPartition,
    isolation: IsolationLevel,
    deadline: SearchDeadline,
) -> Result<v1::ListOffsetsPartitionResult, Status> {
    use v1::list_offsets_partition::At;
    let tp = asked.topic_partition().map_err(malformed)?;
    let at = match asked.at {
        Some(At::Earliest(_)) => OffsetAt::Earliest,
        Some(At::Latest(_)) => OffsetAt::Latest,
        Some(At::TimestampMs(ms)) => OffsetAt::Timestamp(TimestampMs::new(ms)),
        Some(At::MaxTimestamp(_)) => OffsetAt::MaxTimestamp,
        None => return Err(malformed(ProtocolError::Missing("at"))),
    };
    let not_found = v1::ListOffsetsPartitionResult {
        topic_id: topic_id_bytes(tp.topic),
        partition: tp.partition.get(),
        error: None,
        offset: -1,
        timestamp_ms: TimestampMs::NONE.get(),
        leader_epoch: LeaderEpoch::NONE.get(),
        preceding_leader_epoch: None,
    };
    let found = match data.records.find_described(caller, tp) {
        Ok(partition) => {
            let found =
                partition.find_offset_until(LeaderEpoch::new(asked.leader_epoch), at, isolation, deadline).await;
            found.map(|found| (found, partition.preceding_leader_epoch(&found)))
        }
        Err(error) => Err(error),
    };
    Ok(match found {
        Ok((found, preceding)) => v1::ListOffsetsPartitionResult {
            preceding_leader_epoch: preceding.map(LeaderEpoch::get),
            offset: found.offset.map_or(-1, highwater_types::Offset::get),
            timestamp_ms: found.timestamp.get(),
            leader_epoch: found.leader_epoch.get(),
            ..not_found
        },
        Err(error) => {
            v1::ListOffsetsPartitionResult { error: Some(to_wire(&error, &data.partitions.image())), ..not_found }
        }
    })
}

fn offsets_for_leader_epoch(
    data: &DataContext,
    caller: &Caller,
    request: v1::OffsetsForLeaderEpochRequest,
) -> Result<Response<v1::OffsetsForLeaderEpochResponse>, Status> {
    check_partition_count(data, request.partitions.len())?;
    let mut partitions = Vec::with_capacity(request.partitions.len());
    for asked in request.partitions {
        let tp = asked.topic_partition().map_err(malformed)?;
        let epoch_end = || -> Result<_, PartitionError> {
            let partition = data.records.find_described(caller, tp)?;
            partition.epoch_end(LeaderEpoch::new(asked.current_leader_epoch), LeaderEpoch::new(asked.leader_epoch))
        };
        let (error, end) = match epoch_end() {
            Ok(end) => {
                let (epoch, offset) = end.map_or((-1, -1), |end| (end.epoch.get(), end.end.get()));
                (None, Some(v1::EpochEndOffset { leader_epoch: epoch, end_offset: offset }))
            }
            Err(error) => (Some(to_wire(&error, &data.partitions.image())), None),
        };
        let topic_id = topic_id_bytes(tp.topic);
        let partition = tp.partition.get();
        partitions.push(v1::EpochOfPartitionResult { topic_id, partition, error, end });
    }
    Ok(Response::new(v1::OffsetsForLeaderEpochResponse { partitions }))
}
