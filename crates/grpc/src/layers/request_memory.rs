//! Limits the memory of the gRPC requests that clients are sending, for all services.
//!
//! A decoder collects a message until it is complete. So each piece of a request's body is charged before the decoder
//! gets it. The charge ends when the decoder has a whole message and asks for more.
//!
//! - Each connection has an [allowance](ConnectionMemory::allowance_bytes). So small requests never wait for other
//!   connections.
//! - A message that does not fit takes a share of a [`Budget`](highwater_transport::Budget), which grows as the message
//!   arrives. Its stream waits while the budget, or its user's share of it, has no room. The connection is closed if it
//!   sends too slowly while others wait.
//! - A complete message then counts as a [`WaitingRequest`], until its call responds.
//!
//! **No deadlock**
//! - One message at a time may exceed the budget, so half-received messages do not wait for each other.
//! - Incomplete messages do not use the budget for produce requests, because a complete message may have to wait for
//!   that budget next.
//! - The unread bytes of waiting streams fill their connection's HTTP/2 window, which would stop its other streams. So
//!   at most [`WAITING_STREAMS_MAX`] streams wait, and further streams are rejected.

use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::future::BoxFuture;
use highwater_broker::clients::Clients;
use highwater_proto::status_from_error;
use highwater_proto::vectored::PREFIX_BYTES;
use highwater_security::{ClientIdentity, ShareOwner};
use highwater_transport::{ConnectionInfo, ConnectionMemory, RequestShare};
use highwater_types::{ErrorCode, RequestError};
use http_body::Frame;
use tonic::Status;
use tonic::body::Body;
use tower::{Layer, Service};

use crate::layers::budget_wait::wait_in_task;
use crate::layers::request_count::CallCounter;
use crate::layers::waiting_request::WaitingRequest;

/// HTTP/2 flow control: the bytes that a peer may send ahead on one stream, and on one connection.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 4 << 20;
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// A decoder allocates a message as soon as it knows its length. So this much of that length is charged at once.
const STATED_BYTES_MAX: usize = 1 << 20;
/// The number of streams of a connection that may wait for the budget. Their unread bytes leave room for one more
/// stream in the connection's HTTP/2 window.
const WAITING_STREAMS_MAX: usize = (CONNECTION_WINDOW_BYTES / STREAM_WINDOW_BYTES) as usize - 1;

#[derive(Clone)]
pub(crate) struct RequestMemoryLayer(pub Arc<Clients>);

impl<S> Layer<S> for RequestMemoryLayer {
    type Service = RequestMemoryService<S>;

    fn layer(&self, inner: S) -> Self::Service {
        RequestMemoryService { clients: Arc::clone(&self.0), inner }
    }
}

#[derive(Clone)]
pub(crate) struct RequestMemoryService<S> {
    clients: Arc<Clients>,
    inner: S,
}

impl<S: Service<http::Request<Body>, Future: Send + 'static>> Service<http::Request<Body>> for RequestMemoryService<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let waiting = Arc::default();
        let response = self.inner.call(charge_request(&self.clients, request, Arc::downgrade(&waiting)));
        Box::pin(async move {
            let _waiting = waiting;
            response.await
        })
    }
}

/// Wraps the body of `request`, so that its bytes are charged to its connection, and its messages are counted.
fn charge_request(
    clients: &Clients,
    mut request: http::Request<Body>,
    waiting: Weak<OnceLock<WaitingRequest>>,
) -> http::Request<Body> {
    let Some(connection) = request.extensions().get::<ConnectionInfo>() else { return request };
    let memory = Arc::clone(&connection.memory);
    let counter = CallCounter::new(clients, &request);
    if let Some(activity) = counter.as_ref().and_then(CallCounter::activity) {
        request.extensions_mut().insert(activity);
    }
    let client = request.extensions().get::<ClientIdentity>();
    let user = client.map(|client| ShareOwner::new(&client.principal, client.address));
    if let Some(user) = &user {
        memory.first_caller.get_or_init(|| user.clone());
    }
    request.map(|body| Body::new(ChargedBody { waiting, ..ChargedBody::new(body, memory, user, counter) }))
}

/// Tracks the boundaries between the gRPC messages of a stream.
#[derive(Default, Clone, Copy)]
struct MessageBounds {
    prefix: [u8; PREFIX_BYTES],
    /// The bytes of the current message that have arrived, including those of its prefix.
    arrived: usize,
}

impl MessageBounds {
    /// Returns the bytes that the stream must be charged for before its decoder gets `piece`.
    fn bytes_needed_with(mut self, piece: &[u8]) -> usize {
        let arrived = self.arrived + piece.len();
        self.advance(piece);
        let [_, length @ ..] = self.prefix;
        let stated = if self.arrived < PREFIX_BYTES { 0 } else { PREFIX_BYTES + u32::from_be_bytes(length) as usize };
        arrived.max(stated.min(STATED_BYTES_MAX))
    }

    /// Notes the next bytes of the stream. Returns the number of messages that end in them.
    fn advance(&mut self, mut bytes: &[u8]) -> u64 {
        let mut ended = 0;
        loop {
            while self.arrived < PREFIX_BYTES {
                let Some((first, rest)) = bytes.split_first() else { return ended };
                self.prefix[self.arrived] = *first;
                self.arrived += 1;
                bytes = rest;
            }
            let [_, length @ ..] = self.prefix;
            let missing = u32::from_be_bytes(length) as usize - (self.arrived - PREFIX_BYTES);
            let Some(rest) = bytes.get(missing..) else {
                self.arrived += bytes.len();
                return ended;
            };
            (bytes, self.arrived, ended) = (rest, 0, ended + 1);
        }
    }
}

/// Counts a stream as waiting for the budget until this is dropped.
struct WaitingStream(Arc<ConnectionMemory>);

impl Drop for WaitingStream {
    fn drop(&mut self) {
        self.0.requests.streams_waiting.fetch_sub(1, Relaxed);
    }
}

/// A stream's share of the budget.
#[derive(Default)]
struct StreamShare {
    held: RequestShare,
    wait: Option<BoxFuture<'static, Option<RequestShare>>>,
    /// The whole message has arrived, so the stream no longer counts in `streams_in_budget`.
    is_complete: bool,
}

/// The memory that one stream is charged for.
struct StreamCharge {
    memory: Arc<ConnectionMemory>,
    user: Option<ShareOwner>,
    /// The stream's part of the connection's allowance.
    allowance_bytes: usize,
    /// `None` while the allowance is enough.
    share: Option<StreamShare>,
}

impl StreamCharge {
    /// Waits until the stream may hold `bytes` in total. Fails if too many streams of the connection wait already.
    fn poll_grow(&mut self, cx: &mut Context<'_>, bytes: usize) -> Poll<Result<(), Status>> {
        let counts = &self.memory.requests;
        if self.share.is_none() {
            let more = bytes.saturating_sub(self.allowance_bytes);
            let add = |used: usize| Some(used + more).filter(|sum| *sum <= self.memory.allowance_bytes());
            if more == 0 || counts.bytes_without_budget.try_update(Relaxed, Relaxed, add).is_ok() {
                self.allowance_bytes += more;
                return Poll::Ready(Ok(()));
            }
            counts.streams_in_budget.fetch_add(1, Relaxed);
        }
        let share = self.share.get_or_insert_default();
        while !share.held.covers(bytes) {
            if let Some(more) = ready!(share.poll_grant(cx, &self.memory, self.user.as_ref(), bytes))? {
                share.held.add(more);
            }
        }
        // The share is for the whole message, so the allowance is free for the connection's other streams.
        counts.bytes_without_budget.fetch_sub(std::mem::take(&mut self.allowance_bytes), Relaxed);
        Poll::Ready(Ok(()))
    }

    /// Notes that a message has arrived completely. Its service may now leave the stream unread for a long time, for
    /// example because of a quota. The watchdog must not take that for a slow client.
    fn complete_message(&mut self) {
        if let Some(share) = &mut self.share {
            share.is_complete = true;
            self.memory.requests.streams_in_budget.fetch_sub(1, Relaxed);
            self.memory.requests.waits.fetch_add(1, Relaxed);
        }
    }

    fn release(&mut self) {
        let counts = &self.memory.requests;
        counts.bytes_without_budget.fetch_sub(std::mem::take(&mut self.allowance_bytes), Relaxed);
        if self.share.take().is_some_and(|share| !share.is_complete) {
            counts.streams_in_budget.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for StreamCharge {
    fn drop(&mut self) {
        self.release();
    }
}

impl StreamShare {
    /// Asks the budget for `bytes` in total. Returns `None` if it has to be asked again.
    fn poll_grant(
        &mut self,
        cx: &mut Context<'_>,
        memory: &Arc<ConnectionMemory>,
        user: Option<&ShareOwner>,
        bytes: usize,
    ) -> Poll<Result<Option<RequestShare>, Status>> {
        let had = self.held.bytes();
        let wait = match &mut self.wait {
            Some(wait) => wait,
            None => {
                if let Some(growth) = memory.budgets.requests.try_grow(user, had, bytes) {
                    return Poll::Ready(Ok(Some(growth)));
                }
                let others = memory.requests.streams_waiting.fetch_add(1, Relaxed);
                let waiting = WaitingStream(Arc::clone(memory));
                if others >= WAITING_STREAMS_MAX {
                    let message = "the broker has no memory for more large requests of this connection \
                                   (limits.produce_bytes_max); this request was not read, so send it again later";
                    return Poll::Ready(Err(status_from_error(RequestError::new(ErrorCode::Throttled, message))));
                }
                memory.requests.waits.fetch_add(1, Relaxed);
                let user = user.cloned();
                let grant = async move {
                    let grant = waiting.0.budgets.requests.wait_for_grant(user.as_ref(), had, bytes).await;
                    drop(waiting);
                    grant
                };
                self.wait.insert(Box::pin(wait_in_task(grant)))
            }
        };
        let grant = ready!(wait.as_mut().poll(cx));
        self.wait = None;
        Poll::Ready(Ok(grant))
    }
}

/// The body of a request, whose pieces are charged before they are passed on.
struct ChargedBody {
    body: Body,
    bounds: MessageBounds,
    charge: StreamCharge,
    counter: Option<CallCounter>,
    /// The piece that is passed on once it is charged.
    next_piece: Option<Bytes>,
    /// True if a message ended in the piece that was passed on last.
    has_message_ended: bool,
    /// The place for the charge of the first message. It ends with the response of a call, or with the first response
    /// headers of a stream.
    waiting: Weak<OnceLock<WaitingRequest>>,
}

impl ChargedBody {
    fn new(body: Body, memory: Arc<ConnectionMemory>, user: Option<ShareOwner>, counter: Option<CallCounter>) -> Self {
        let charge = StreamCharge { memory, user, allowance_bytes: 0, share: None };
        Self {
            body,
            bounds: MessageBounds::default(),
            charge,
            counter,
            next_piece: None,
            has_message_ended: false,
            waiting: Weak::new(),
        }
    }

    /// Charges the call for its first message, of `bytes`. Fails if its user has no room.
    fn charge_until_response(&mut self, bytes: usize) -> Result<(), Status> {
        let Some(waiting) = std::mem::take(&mut self.waiting).upgrade() else { return Ok(()) };
        let charged = WaitingRequest::admit(&self.charge.memory, self.charge.user.as_ref(), bytes)?;
        waiting.get_or_init(|| charged);
        Ok(())
    }
}

impl http_body::Body for ChargedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        // A decoder asks for more only after it has passed on all whole messages.
        if std::mem::take(&mut this.has_message_ended) {
            this.charge.release();
        }
        loop {
            let bytes = this.bounds.bytes_needed_with(this.next_piece.as_deref().unwrap_or_default());
            ready!(this.charge.poll_grow(cx, bytes))?;
            if let Some(piece) = this.next_piece.take() {
                let messages = this.bounds.advance(&piece);
                this.has_message_ended = messages > 0;
                if this.has_message_ended {
                    this.charge.complete_message();
                    this.charge_until_response(bytes)?;
                    if let Some(counter) = &this.counter {
                        counter.add(messages);
                    }
                }
                return Poll::Ready(Some(Ok(Frame::data(piece))));
            }
            match ready!(Pin::new(&mut this.body).poll_frame(cx)?).map(Frame::into_data) {
                Some(Ok(piece)) => this.next_piece = Some(piece),
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.next_piece.is_none() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use highwater_settings::Limits;
    use http_body::Body as _;
    use tokio::sync::mpsc;

    use super::*;
    use highwater_transport::ClientBudgets;

    const MIB: usize = 1 << 20;

    struct Pieces(mpsc::UnboundedReceiver<Bytes>);

    impl http_body::Body for Pieces {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            self.0.poll_recv(cx).map(|piece| piece.map(|piece| Ok(Frame::data(piece))))
        }
    }

    /// A stream on which one message is sent.
    struct TestStream {
        to_broker: mpsc::UnboundedSender<Bytes>,
        body: ChargedBody,
    }

    impl TestStream {
        fn begin(memory: &Arc<ConnectionMemory>, message_mib: usize) -> Self {
            Self::begin_as("alice", memory, message_mib)
        }

        fn begin_as(user: &str, memory: &Arc<ConnectionMemory>, message_mib: usize) -> Self {
            let user = Some(ShareOwner::User(highwater_security::Principal::user(user)));
            let (to_broker, pieces) = mpsc::unbounded_channel();
            to_broker.send([&[0][..], &((message_mib * MIB) as u32).to_be_bytes()].concat().into()).unwrap();
            Self { to_broker, body: ChargedBody::new(Body::new(Pieces(pieces)), Arc::clone(memory), user, None) }
        }

        /// Sends more of the message. Returns the whole MiB that the decoder gets until the stream has to wait.
        async fn send(&mut self, mib: usize) -> Result<usize, Status> {
            (0..mib).for_each(|_| self.to_broker.send(vec![0; MIB].into()).unwrap());
            let mut bytes = 0;
            loop {
                let next = std::future::poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx));
                // The clock is paused, so it advances only when no task can make progress.
                let Ok(frame) = tokio::time::timeout(Duration::from_millis(1), next).await else {
                    return Ok(bytes / MIB);
                };
                bytes += frame.unwrap()?.into_data().unwrap().len();
            }
        }
    }

    fn budgets(mib: usize) -> Arc<ClientBudgets> {
        ClientBudgets::new(&Limits { produce_bytes_max: mib * MIB, ..Limits::default() })
    }

    #[test]
    fn the_ends_of_messages_are_found_however_the_bytes_are_cut() {
        let wire = [0, 0, 0, 0, 2, 7, 7, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 7];
        for cut in 0..=wire.len() {
            let mut bounds = MessageBounds::default();
            let before_cut = u64::from(cut >= 7) + u64::from(cut >= 12);
            assert_eq!(bounds.advance(&wire[..cut]), before_cut, "{cut}");
            assert_eq!(bounds.advance(&wire[cut..]), 2 - before_cut, "{cut}");
            assert_eq!(bounds.arrived, 6, "{cut}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn half_received_messages_stay_within_the_budget_and_are_completed_one_by_one() {
        let budgets = budgets(16);
        let connection = || ConnectionMemory::new(Arc::clone(&budgets));
        let mut streams: Vec<_> = (0..4).map(|_| TestStream::begin(&connection(), 20)).collect();
        let mut received = Vec::new();
        for stream in &mut streams {
            received.push(stream.send(19).await.unwrap());
        }
        // The first message may exceed the budget. The others wait for their user's share.
        assert_eq!(received, [19, 1, 0, 0]);
        assert_eq!(TestStream::begin_as("bob", &connection(), 1).send(1).await.unwrap(), 1);

        for (stream, received) in streams.iter_mut().zip(&mut received) {
            *received += stream.send(1).await.unwrap();
        }
        for _ in 0..streams.len() {
            for (stream, received) in streams.iter_mut().zip(&mut received) {
                *received += stream.send(0).await.unwrap();
            }
        }
        assert_eq!((received, budgets.requests.used()), (vec![20; 4], 0));
    }

    #[tokio::test(start_paused = true)]
    async fn the_incomplete_messages_of_one_user_leave_memory_for_other_users() {
        let budgets = budgets(64);
        let connection = || ConnectionMemory::new(Arc::clone(&budgets));
        let mut streams: Vec<_> = (0..12).map(|_| TestStream::begin(&connection(), 20)).collect();
        for stream in &mut streams {
            stream.send(10).await.unwrap();
        }
        assert_eq!(TestStream::begin_as("bob", &connection(), 6).send(6).await.unwrap(), 6);
    }

    #[tokio::test(start_paused = true)]
    async fn a_complete_message_whose_service_does_not_read_on_is_no_slow_request() {
        let connection = ConnectionMemory::new(budgets(16));
        let mut stream = TestStream::begin(&connection, 6);
        assert_eq!(stream.send(5).await.unwrap(), 5);
        let receiving = || connection.requests.streams_in_budget.load(Relaxed);
        assert_eq!(receiving(), 1);
        stream.to_broker.send(vec![0; MIB].into()).unwrap();
        std::future::poll_fn(|cx| Pin::new(&mut stream.body).poll_frame(cx)).await.unwrap().unwrap();
        assert_eq!(receiving(), 0);
        assert!(connection.budgets.requests.used() > 0, "the message is still in memory");
        drop(stream);
        assert_eq!((receiving(), connection.budgets.requests.used()), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn streams_that_would_fill_the_window_of_their_connection_by_waiting_are_rejected() {
        let budgets = budgets(16);
        let _others = budgets.requests.acquire(16 * MIB).await;
        let connection = ConnectionMemory::new(Arc::clone(&budgets));
        let mut waiting: Vec<_> = (0..WAITING_STREAMS_MAX).map(|_| TestStream::begin(&connection, 8)).collect();
        for stream in &mut waiting {
            assert!(stream.send(8).await.unwrap() < 4);
        }
        let rejected = TestStream::begin(&connection, 8).send(8).await.unwrap_err();
        assert_eq!(rejected.code(), tonic::Code::ResourceExhausted);
        drop(waiting);
        let counts = &connection.requests;
        assert_eq!((counts.bytes_without_budget.load(Relaxed), counts.streams_in_budget.load(Relaxed)), (0, 0));
    }
}
