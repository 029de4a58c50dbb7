//! Limits how far HTTP/2 reads ahead of the streams of a connection. [`UnreadData`](highwater_transport::UnreadData)
//! has the rules.
//!
//! A paused connection reads no acknowledgements of pings, and no window updates. Its streams may need those, or the
//! rest of a message, to go on. So it is closed after [`PAUSE_MAX`].

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use highwater_env::{FrameScanner, PingWatch, forward_writes};
use highwater_limits::ByteShare;
use highwater_security::ShareOwner;
use highwater_transport::{ConnectionInfo, GuardedIo, StreamReader};
use http_body::Frame;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::server::Connected;

use crate::layers::request_memory::CONNECTION_WINDOW_BYTES;

/// A connection with unread data checks this often whether the data was discarded, and whether its user has room.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The longest time for which a connection reads nothing from its socket. Most clients give up after this time.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// An HTTP/2 connection that pauses while it has unread data, and its user has no room for more.
pub(crate) struct ReadAheadLimit<T> {
    io: T,
    connection: ConnectionInfo,
    frames: FrameScanner,
    next_check: Pin<Box<Sleep>>,
    /// True if data has arrived since the last check.
    has_new_data: bool,
    paused_since: Option<Instant>,
}

impl<T: Connected<ConnectInfo = ConnectionInfo>> ReadAheadLimit<T> {
    pub(crate) fn new(io: T) -> Self {
        Self {
            connection: io.connect_info(),
            io,
            frames: FrameScanner::from_client(),
            next_check: Box::pin(sleep(CHECK_INTERVAL)),
            has_new_data: false,
            paused_since: None,
        }
    }
}

impl<T> ReadAheadLimit<T> {
    fn share(&self) -> ByteShare<ShareOwner> {
        let memory = &self.connection.memory;
        memory.budgets.unread.share(memory.owner(self.connection.peer.address))
    }

    /// Is ready if the connection may read. Fails if it has paused for too long.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let unread = &self.connection.memory.unread;
        while unread.is_charged() && self.next_check.as_mut().poll(cx).is_ready() {
            self.next_check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
            if !std::mem::take(&mut self.has_new_data) {
                unread.forget_discarded();
            }
        }
        if unread.poll_room(cx, || self.share()).is_ready() {
            self.paused_since = None;
            return Poll::Ready(Ok(()));
        }
        if self.paused_since.get_or_insert_with(Instant::now).elapsed() < PAUSE_MAX {
            return Poll::Pending;
        }
        self.connection.memory.budgets.log_closing(
            self.connection.peer.address,
            &"its user sends requests faster than they are served, and has no memory left (limits.produce_bytes_max)",
        );
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for ReadAheadLimit<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_room(cx))?;
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
        // No stream can read a part of a frame. So a pause for such bytes would never end.
        let mut bytes = 0;
        self.frames.scan(&buf.filled()[before..], |frame| bytes += frame.data_bytes());
        if bytes > 0 {
            self.has_new_data = true;
            let memory = &self.connection.memory;
            memory.unread.add(bytes, CONNECTION_WINDOW_BYTES as usize, memory.allowance_bytes(), || self.share());
        }
        Poll::Ready(Ok(()))
    }
}

forward_writes!(ReadAheadLimit<PingWatch<GuardedIo>>, io);

impl<T> Connected for ReadAheadLimit<T> {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        self.connection.clone()
    }
}

/// Wraps the body of `request`, so that its connection learns what is read from it. This must be the first layer.
pub(crate) fn count_reads(request: http::Request<Body>) -> http::Request<Body> {
    let Some(connection) = request.extensions().get::<ConnectionInfo>() else { return request };
    let reader = StreamReader::new(Arc::clone(&connection.memory));
    request.map(|body| Body::new(CountedBody { body, reader }))
}

struct CountedBody {
    body: Body,
    reader: StreamReader,
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self { body, reader } = &mut *self;
        reader.poll(
            cx,
            |cx| Pin::new(body).poll_frame(cx),
            |polled| match polled {
                Poll::Ready(Some(Ok(frame))) => frame.data_ref().map(Bytes::len),
                _ => None,
            },
        )
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use highwater_security::Principal;
    use highwater_settings::Limits;
    use highwater_transport::{ClientBudgets, ConnectionMemory};
    use tokio::io::{AsyncReadExt as _, Repeat};
    use tokio::time::timeout;

    use super::*;

    const KIB: usize = 1 << 10;
    const FRAME_BYTES: usize = 64 * KIB;

    /// A client that sends DATA frames without end.
    struct Flood {
        connection: ConnectionInfo,
        header: Vec<u8>,
        payload: tokio::io::Take<Repeat>,
    }

    impl AsyncRead for Flood {
        fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            if self.payload.limit() == 0 {
                buf.put_slice(&std::mem::take(&mut self.header));
                buf.put_slice(&[1, 0, 0, 0, 0, 0, 0, 0, 1]);
                self.payload.set_limit(FRAME_BYTES as u64);
            }
            Pin::new(&mut self.payload).poll_read(cx, buf)
        }
    }

    impl Connected for Flood {
        type ConnectInfo = ConnectionInfo;

        fn connect_info(&self) -> ConnectionInfo {
            self.connection.clone()
        }
    }

    /// Returns a connection of `user`, and its only stream.
    fn connect(budgets: &Arc<ClientBudgets>, user: &str) -> (ReadAheadLimit<Flood>, StreamReader) {
        let mut connection = ConnectionInfo::by("test");
        connection.memory = ConnectionMemory::new(Arc::clone(budgets));
        connection.memory.first_caller.get_or_init(|| ShareOwner::User(Principal::user(user)));
        let stream = StreamReader::new(Arc::clone(&connection.memory));
        (ReadAheadLimit::new(Flood { connection, header: vec![0; 24], payload: tokio::io::repeat(0).take(0) }), stream)
    }

    /// Reads until the connection pauses, and 32 MiB at most. Returns the KiB of data.
    async fn read_all(connection: &mut ReadAheadLimit<Flood>) -> usize {
        let (mut buffer, mut frames) = (vec![0; 2 * FRAME_BYTES], 0);
        while frames < 512 && timeout(CHECK_INTERVAL / 2, connection.read(&mut buffer)).await.is_ok() {
            frames += 1;
        }
        frames * FRAME_BYTES / KIB
    }

    fn budgets() -> Arc<ClientBudgets> {
        let mut budgets = ClientBudgets::new(&Limits::default());
        Arc::get_mut(&mut budgets).unwrap().unread = highwater_limits::FairBytes::new(4096 * KIB);
        budgets
    }

    #[tokio::test(start_paused = true)]
    async fn the_connections_of_one_user_read_ahead_only_within_its_share() {
        let budgets = budgets();
        let mut connections = ["alice", "alice", "bob"].map(|user| connect(&budgets, user));
        let mut received = Vec::new();
        for (connection, _) in &mut connections {
            received.push(read_all(connection).await);
        }
        assert_eq!(received, [3072, 256, 512]);

        let (connection, stream) = &mut connections[1];
        stream.poll(&Context::from_waker(Waker::noop()), |_| (), |()| Some(128 * KIB));
        assert_eq!(read_all(connection).await, 128, "a connection whose stream reads goes on");
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_when_its_data_is_discarded_or_else_with_the_connection() {
        let (mut connection, stream) = connect(&budgets(), "alice");
        let mut buffer = vec![0; 2 * FRAME_BYTES];
        read_all(&mut connection).await;
        drop(stream);
        assert!(connection.read(&mut buffer).await.unwrap() > 0);

        let _stream = StreamReader::new(Arc::clone(&connection.connection.memory));
        read_all(&mut connection).await;
        assert_eq!(connection.read(&mut buffer).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
