//! Times out a call to the store only when it makes no progress, so that a slow link completes its transfers.
//!
//! `object_store` passes nothing from a call down to its HTTP client. Both run in one task, so a task-local links them.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

/// A body is passed on in pieces of this size, so that its progress shows.
const PIECE_BYTES: usize = 64 << 10;
/// Sockets and proxies buffer megabytes, whose way to the store can't be observed. So a request gets one more timeout
/// for each of these amounts that it has sent.
const BUFFERED_BYTES_PER_TIMEOUT: usize = 2 << 20;
const EXTRA_TIMEOUTS_MAX: usize = 3;
/// The retries of one call after a connection has failed. A store that is down is reported soon.
const RECONNECTS_MAX: u32 = 2;

tokio::task_local! {
    static CURRENT: Progress;
}

/// The progress of one call, over all its requests. Clones share it.
#[derive(Clone)]
pub(super) struct Progress(Arc<Mutex<State>>);

struct State {
    last_at: Instant,
    /// The bytes that were sent since the store last responded.
    unconfirmed_bytes: usize,
    failed_connections: u32,
}

impl Progress {
    fn new() -> Self {
        Self(Arc::new(Mutex::new(State { last_at: Instant::now(), unconfirmed_bytes: 0, failed_connections: 0 })))
    }

    /// Runs `call`. Fails with the time without progress, once that has reached `timeout`.
    pub async fn watch<T>(timeout: Duration, call: impl Future<Output = T>) -> Result<T, Duration> {
        let progress = Self::new();
        let mut call = pin!(CURRENT.scope(progress.clone(), call));
        loop {
            let State { last_at, unconfirmed_bytes, .. } = *progress.0.lock();
            let allowed =
                timeout * (1 + (unconfirmed_bytes / BUFFERED_BYTES_PER_TIMEOUT).min(EXTRA_TIMEOUTS_MAX) as u32);
            match timeout_at(last_at + allowed, &mut call).await {
                Ok(result) => return Ok(result),
                Err(_) if progress.0.lock().last_at == last_at => return Err(allowed),
                Err(_) => {}
            }
        }
    }

    /// Returns the progress of the call that this task is running.
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_else(|_| Self::new())
    }

    /// Notes that a response has begun, or that a part of it has arrived.
    pub fn on_received(&self) {
        let mut state = self.0.lock();
        (state.last_at, state.unconfirmed_bytes) = (Instant::now(), 0);
    }

    /// Counts a connection that has failed. Returns whether the call may retry.
    pub fn may_reconnect(&self) -> bool {
        let mut state = self.0.lock();
        state.failed_connections += 1;
        state.failed_connections <= RECONNECTS_MAX
    }

    pub fn of_request<B>(&self, body: B) -> RequestBody<B> {
        RequestBody { body, rest: Bytes::new(), progress: self.clone() }
    }
}

/// The body of a request. Each piece that the connection takes counts as progress.
pub(super) struct RequestBody<B> {
    body: B,
    /// The part of the last frame that the connection has yet to take.
    rest: Bytes,
    progress: Progress,
}

impl<B: Body<Data = Bytes> + Unpin> Body for RequestBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let Self { body, rest, progress } = self.get_mut();
        if rest.is_empty() {
            match ready!(Pin::new(body).poll_frame(cx)?).map(Frame::into_data) {
                Some(Ok(data)) => *rest = data,
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
        let piece = rest.split_to(rest.len().min(PIECE_BYTES));
        let mut state = progress.0.lock();
        state.last_at = Instant::now();
        state.unconfirmed_bytes += piece.len();
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.body.size_hint().exact();
        exact.map_or_else(SizeHint::new, |bytes| SizeHint::with_exact(bytes + self.rest.len() as u64))
    }
}
