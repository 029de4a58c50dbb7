//! The Queues service of a fake broker. It assigns all partitions to each member. The test itself responds to the
//! requests of share sessions.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use highwater_proto::{status_from_error, v1};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use v1::queues_server::Queues;
use v1::share_response::Result as ShareResult;

use super::log::FakeLog;
use super::services::{Broker, Responses};
use super::{Fake, until};

#[derive(Default)]
pub struct QueueScript {
    pub heartbeats: Vec<v1::GroupHeartbeatRequest>,
    /// The errors with which the next heartbeats fail.
    pub on_heartbeat: VecDeque<v1::Error>,
    /// The requests of sessions that the test has not taken yet.
    pub requests: VecDeque<ShareCall>,
    /// The numbers of the sessions whose clients have not ended their streams.
    pub sessions: BTreeSet<u64>,
}

/// A request of a share session.
pub struct ShareCall {
    pub broker: u32,
    pub session: u64,
    pub request: v1::ShareRequest,
    /// The lock duration that responses state.
    pub lock_ms: u32,
    responses: mpsc::UnboundedSender<Result<v1::ShareResponse, Status>>,
}

impl Fake {
    /// Waits for the next request of a share session.
    pub async fn share_call(&self) -> ShareCall {
        until("a share request", || !self.lock().queue.requests.is_empty()).await;
        self.lock().queue.requests.pop_front().unwrap()
    }

    /// Returns whether a member has left its queue.
    pub fn has_left_queue(&self) -> bool {
        self.lock().queue.heartbeats.iter().any(|heartbeat| heartbeat.member_epoch == -1)
    }
}

impl ShareCall {
    pub fn fetch(&self) -> &v1::AcquireRecords {
        self.request.fetch.as_ref().expect("the request fetches")
    }

    /// Returns the entries of acknowledgements as text, such as `0-2 accept, 4-4 release 50`.
    pub fn acks(&self) -> Vec<String> {
        let range = |range: &v1::AcknowledgedRange| {
            let delay = range.delay_ms.map(|ms| format!(" {ms}")).unwrap_or_default();
            format!("{}-{} {:?}{delay}", range.first_offset, range.last_offset, range.r#type()).to_lowercase()
        };
        let entry =
            |entry: &v1::PartitionAcknowledgements| entry.ranges.iter().map(range).collect::<Vec<_>>().join(", ");
        self.request.acknowledgements.iter().map(entry).collect()
    }

    /// Responds to the fetch with these offsets of its first partition. The value of each record is its offset.
    pub fn deliver(&self, offsets: &[i64], delivery_count: u32) {
        let mut log = FakeLog::default();
        (0..=offsets.last().copied().unwrap_or(0)).for_each(|offset| log.append_values(&[&offset.to_string()]));
        let records: Vec<Bytes> = offsets.iter().map(|offset| log.batches[*offset as usize].bytes().clone()).collect();
        let range = |offset: &i64| v1::AcquiredRange { first_offset: *offset, last_offset: *offset, delivery_count };
        let asked = &self.fetch().partitions[0];
        let partition = v1::AcquiredPartition {
            topic_id: asked.topic_id.clone(),
            partition: asked.partition,
            error: None,
            leader_epoch: 5,
            records: records.concat().into(),
            acquired: offsets.iter().map(range).collect(),
        };
        self.respond(ShareResult::Fetched(v1::ShareFetched { partitions: vec![partition], withheld_bytes: 0 }));
    }

    /// Responds to the acknowledgements, with an error or none for each entry.
    pub fn confirm(&self, errors: impl IntoIterator<Item = Option<v1::Error>>) {
        let outcome = |(entry, error): (&v1::PartitionAcknowledgements, _)| v1::PartitionOutcome {
            topic_id: entry.topic_id.clone(),
            partition: entry.partition,
            error,
        };
        let partitions = self.request.acknowledgements.iter().zip(errors).map(outcome).collect();
        self.respond(ShareResult::Acknowledged(v1::Acknowledged { partitions }));
    }

    pub fn respond(&self, result: ShareResult) {
        let request_id = self.request.request_id;
        let response = v1::ShareResponse { request_id, lock_duration_ms: self.lock_ms, result: Some(result) };
        let _ = self.responses.send(Ok(response));
    }

    pub fn end_stream(&self) {
        let _ = self.responses.send(Err(Status::unavailable("the script ends the stream")));
    }
}

/// Implements the service. The listed methods are tested with real brokers.
macro_rules! queues_service {
    ($($method:ident($request:ident) -> $response:ident;)*) => {
        #[tonic::async_trait]
        impl Queues for Broker {
            async fn share_heartbeat(
                &self,
                request: Request<v1::GroupHeartbeatRequest>,
            ) -> Result<Response<v1::GroupHeartbeatResponse>, Status> {
                heartbeat(&self.fake, request.into_inner()).map(Response::new)
            }

            type ShareFetchStream = Responses<v1::ShareResponse>;

            async fn share_fetch(
                &self,
                requests: Request<Streaming<v1::ShareRequest>>,
            ) -> Result<Response<Self::ShareFetchStream>, Status> {
                let (responses, out) = mpsc::unbounded_channel();
                tokio::spawn(take_requests(Arc::clone(&self.fake), self.id, requests.into_inner(), responses));
                Ok(Response::new(Box::pin(UnboundedReceiverStream::new(out))))
            }

            $(async fn $method(&self, _: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                Err(Status::unimplemented(stringify!($method)))
            })*
        }
    };
}

queues_service! {
    describe_queue(DescribeQueueRequest) -> DescribeQueueResponse;
    reset_queue_offsets(ResetQueueOffsetsRequest) -> ResetQueueOffsetsResponse;
    delete_queue_offsets(DeleteQueueOffsetsRequest) -> DeleteQueueOffsetsResponse;
    redrive(RedriveRequest) -> RedriveResponse;
    intervene(InterveneRequest) -> InterveneResponse;
    describe_group_configs(DescribeGroupConfigsRequest) -> DescribeGroupConfigsResponse;
    alter_group_configs(AlterGroupConfigsRequest) -> AlterGroupConfigsResponse;
}

fn heartbeat(fake: &Fake, request: v1::GroupHeartbeatRequest) -> Result<v1::GroupHeartbeatResponse, Status> {
    let mut state = fake.lock();
    state.queue.heartbeats.push(request.clone());
    if let Some(error) = state.queue.on_heartbeat.pop_front() {
        return Err(status_from_error(error));
    }
    let all = |topic: &v1::TopicInfo| v1::TopicPartitions {
        topic_id: topic.topic_id.clone(),
        partitions: topic.partitions.iter().map(|partition| partition.partition).collect(),
    };
    let topics = request.subscription.unwrap_or_default().topics;
    let partitions = topics.iter().filter_map(|name| state.topics.get(name)).map(all).collect();
    Ok(v1::GroupHeartbeatResponse {
        member_id: request.member_id,
        member_epoch: 1,
        heartbeat_interval_ms: 20,
        assignment: Some(v1::GroupAssignment { partitions }),
        session_timeout_ms: 45_000,
    })
}

async fn take_requests(
    fake: Arc<Fake>,
    broker: u32,
    mut requests: Streaming<v1::ShareRequest>,
    responses: mpsc::UnboundedSender<Result<v1::ShareResponse, Status>>,
) {
    let mut session = 0;
    while let Ok(Some(request)) = requests.message().await {
        let queue = &mut fake.lock().queue;
        if let Some(open) = &request.open {
            session = open.number;
            queue.sessions.insert(session);
        }
        queue.requests.push_back(ShareCall { broker, session, request, lock_ms: 60_000, responses: responses.clone() });
    }
    fake.lock().queue.sessions.remove(&session);
}
