//! The body of a Produce stream: requests as gRPC frames, without copying their batches.
//!
//! tonic's own encoder copies every message into one buffer. Here a request is a small head, followed by the `Bytes` of
//! its batches as frames of their own. The server sees an ordinary gRPC message.
//!
//! The body also counts the requests that the transport has taken. A request that it has not taken was certainly not
//! written anywhere.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use highwater_proto::vectored::VectoredMessage;
use highwater_proto::{MESSAGE_SIZE_MAX, v1};
use http_body::Frame;
use tokio::sync::Notify;
use tonic::codegen::{Service, http};
use tonic::{Status, Streaming};
use v1::data_client::DataClient;

use crate::connector::BrokerChannel;

/// A queue of requests that wait for the transport.
#[derive(Default)]
pub(crate) struct Outbox {
    state: Mutex<OutboxState>,
    /// The id of the last request that the transport has taken whole.
    last_taken: AtomicU64,
    /// Fires when the transport has taken a request.
    pub progress: Notify,
}

#[derive(Default)]
struct OutboxState {
    frames: VecDeque<QueuedFrame>,
    end: Option<StreamEnd>,
    waker: Option<Waker>,
}

struct QueuedFrame {
    bytes: Bytes,
    request: u64,
    /// True for the first frame of a request.
    is_first: bool,
    is_last: bool,
}

/// The way in which a stream ends.
enum StreamEnd {
    Orderly,
    Broken,
}

impl Outbox {
    /// Queues a request. Its id must be greater than all before. The records of `request` are empty: `batches` has
    /// them, for each partition.
    pub fn push(&self, request: &v1::ProduceRequest, batches: &[Vec<Bytes>]) {
        let frames = encode(request, batches);
        let last = frames.len() - 1;
        self.update(|state| {
            let request = request.request_id;
            let queued = |(i, bytes)| QueuedFrame { bytes, request, is_first: i == 0, is_last: i == last };
            state.frames.extend(frames.into_iter().enumerate().map(queued));
        });
    }

    /// Removes a request from the queue, if the transport has taken nothing of it. Returns whether that was so: the
    /// request is then certainly never sent.
    pub fn retract(&self, request: u64) -> bool {
        let mut state = self.state.lock();
        let whole = state.frames.iter().any(|frame| frame.request == request && frame.is_first);
        if whole {
            state.frames.retain(|frame| frame.request != request);
        }
        whole
    }

    /// Returns the id of the last request that the transport has taken whole.
    pub fn last_taken(&self) -> u64 {
        self.last_taken.load(Ordering::Acquire)
    }

    /// Ends the stream once the queued requests are sent.
    pub fn finish(&self) {
        self.update(|state| state.end = Some(StreamEnd::Orderly));
    }

    /// Breaks the stream off immediately. The transport takes nothing more.
    pub fn abort(&self) {
        self.update(|state| {
            state.frames.clear();
            state.end = Some(StreamEnd::Broken);
        });
    }

    /// Changes the state, and wakes the transport.
    fn update(&self, change: impl FnOnce(&mut OutboxState)) {
        let waker = {
            let mut state = self.state.lock();
            change(&mut state);
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

struct OutboxBody(Arc<Outbox>);

impl http_body::Body for OutboxBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut state = self.0.state.lock();
        if let Some(frame) = state.frames.pop_front() {
            if frame.is_last {
                self.0.last_taken.store(frame.request, Ordering::Release);
                self.0.progress.notify_one();
            }
            return Poll::Ready(Some(Ok(Frame::data(frame.bytes))));
        }
        match state.end {
            Some(StreamEnd::Orderly) => Poll::Ready(None),
            Some(StreamEnd::Broken) => {
                Poll::Ready(Some(Err(Status::cancelled("the producer has abandoned the stream"))))
            }
            None => {
                state.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// A channel that replaces the body of the request that it sends.
struct WithBody {
    channel: BrokerChannel,
    body: Option<tonic::body::Body>,
}

impl Service<http::Request<tonic::body::Body>> for WithBody {
    type Response = http::Response<tonic::body::Body>;
    type Error = <BrokerChannel as Service<http::Request<tonic::body::Body>>>::Error;
    type Future = <BrokerChannel as Service<http::Request<tonic::body::Body>>>::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Service::<http::Request<tonic::body::Body>>::poll_ready(&mut self.channel, cx)
    }

    fn call(&mut self, request: http::Request<tonic::body::Body>) -> Self::Future {
        let body = self.body.take();
        self.channel.call(request.map(|own| body.unwrap_or(own)))
    }
}

/// Opens a Produce stream that sends the requests pushed into `outbox`.
pub(crate) async fn open_produce_stream(
    channel: BrokerChannel,
    outbox: Arc<Outbox>,
) -> Result<Streaming<v1::ProduceResponse>, Status> {
    let body = Some(tonic::body::Body::new(OutboxBody(outbox)));
    let mut client = DataClient::new(WithBody { channel, body }).max_decoding_message_size(MESSAGE_SIZE_MAX);
    client.produce(tokio_stream::empty::<v1::ProduceRequest>()).await.map(tonic::Response::into_inner)
}

/// Field numbers of `highwater.v1.ProduceRequest` and `ProducePartition`.
const PARTITIONS_FIELD: u32 = 4;
const RECORDS_FIELD: u32 = 4;

/// Encodes a request as one gRPC message, in several frames.
fn encode(request: &v1::ProduceRequest, batches: &[Vec<Bytes>]) -> Vec<Bytes> {
    let mut message = VectoredMessage::encode(&v1::ProduceRequest { partitions: Vec::new(), ..request.clone() });
    for (partition, batches) in request.partitions.iter().zip(batches) {
        message.field_with_payload(PARTITIONS_FIELD, partition, RECORDS_FIELD, batches);
    }
    message.into_frames().into()
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn request(partitions: u32) -> v1::ProduceRequest {
        let partition = |partition| v1::ProducePartition {
            topic_id: vec![7; 16].into(),
            partition,
            leader_epoch: -1,
            records: Bytes::new(),
        };
        v1::ProduceRequest {
            transactional_id: String::new(),
            request_id: 300,
            acks: v1::Acks::All.into(),
            timeout_ms: 1000,
            partitions: (0..partitions).map(partition).collect(),
        }
    }

    #[test]
    fn frames_are_one_grpc_message_that_any_decoder_reads() {
        for sizes in [vec![], vec![vec![10]], vec![vec![100_000, 5, 9000], vec![0], vec![8192, 1]]] {
            let mut request = request(sizes.len() as u32);
            let batches: Vec<Vec<Bytes>> = sizes
                .iter()
                .map(|sizes| sizes.iter().map(|&size| Bytes::from(vec![size as u8; size])).collect())
                .collect();
            let message: Vec<u8> = encode(&request, &batches).concat();
            assert_eq!(message[0], 0);
            assert_eq!(u32::from_be_bytes(message[1..5].try_into().unwrap()) as usize, message.len() - 5);
            for (partition, batches) in request.partitions.iter_mut().zip(&batches) {
                partition.records = batches.concat().into();
            }
            assert_eq!(v1::ProduceRequest::decode(&message[5..]).unwrap(), request);
        }
    }

    #[test]
    fn a_request_can_be_retracted_only_while_the_transport_has_nothing_of_it() {
        let outbox = Arc::new(Outbox::default());
        for id in [1, 2, 3] {
            let request = v1::ProduceRequest { request_id: id, ..request(1) };
            outbox.push(&request, &[vec![Bytes::from(vec![1; 100_000])]]);
        }
        let mut body = OutboxBody(Arc::clone(&outbox));
        let mut cx = Context::from_waker(Waker::noop());
        let mut poll = || http_body::Body::poll_frame(Pin::new(&mut body), &mut cx);
        assert!(poll().is_ready());
        assert!(!outbox.retract(1));
        assert!(outbox.retract(2) && !outbox.retract(2));
        while poll().is_ready() {}
        assert_eq!(outbox.last_taken(), 3);
        assert!(!outbox.retract(3));
    }

    #[test]
    fn large_batches_are_not_copied() {
        let batch = Bytes::from(vec![1; 100_000]);
        let frames = encode(&request(1), &[vec![batch.clone()]]);
        assert!(frames.iter().any(|frame| frame.as_ptr() == batch.as_ptr()));
    }
}
