//! Closes an HTTP/2 connection whose peer is silent after a ping.
//!
//! hyper sends the pings, but its own timeout waits for their acknowledgements. On a slow link, a ping or its
//! acknowledgement waits behind megabytes of data, and the timeout would close a connection that makes progress.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use tonic::transport::server::Connected;

use crate::frame_scanner::{FLAG_ACK, FrameScanner};

/// The keep-alive timeout to give to hyper for a connection with a [`PingWatch`].
pub const PING_TIMEOUT_OFF: Duration = Duration::from_secs(365 * 86_400);

/// A frame is slow if it takes longer than this to arrive.
const SLOW_FRAME: Duration = Duration::from_secs(1);

/// An HTTP/2 connection that fails with [`io::ErrorKind::TimedOut`] if its peer shows no sign of life:
/// - for `timeout`, while a ping is not acknowledged;
/// - for twice as long, while a write is blocked, because no ping can be sent then.
///
/// Each byte that arrives is a sign of life, and so is a blocked write that goes on.
pub struct PingWatch<T> {
    io: T,
    timeout: Duration,
    sent: FrameScanner,
    received: FrameScanner,
    awaits_ack: bool,
    is_blocked: bool,
    /// Runs while one of the two holds.
    silence: Pin<Box<Sleep>>,
    /// The number of the last frame that has not arrived in one read, and when it began.
    partial_frame: (u64, Instant),
    slow_arrival: Option<LastArrival>,
}

/// The time at which a part of a response has last arrived. Clones share it.
#[derive(Clone)]
pub struct LastArrival(Arc<Mutex<Instant>>);

impl LastArrival {
    pub fn now() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    pub fn get(&self) -> Instant {
        *self.0.lock()
    }

    pub fn update(&self) {
        *self.0.lock() = Instant::now();
    }
}

impl<T> PingWatch<T> {
    /// Watches a new connection that this process has opened. Updates `slow_arrival` while a slow frame is arriving,
    /// because the calls on the connection see only whole frames.
    pub fn client(io: T, timeout: Duration, slow_arrival: Option<LastArrival>) -> Self {
        Self { slow_arrival, ..Self::new(io, timeout, FrameScanner::from_client(), FrameScanner::default()) }
    }

    /// Watches a new connection that this process has accepted.
    pub fn server(io: T, timeout: Duration) -> Self {
        Self::new(io, timeout, FrameScanner::default(), FrameScanner::from_client())
    }

    fn new(io: T, timeout: Duration, sent: FrameScanner, received: FrameScanner) -> Self {
        Self {
            io,
            timeout,
            sent,
            received,
            awaits_ack: false,
            is_blocked: false,
            silence: Box::pin(sleep(timeout)),
            partial_frame: (0, Instant::now()),
            slow_arrival: None,
        }
    }

    fn restart_timer(&mut self) {
        if self.awaits_ack || self.is_blocked {
            let wait = if self.awaits_ack { self.timeout } else { self.timeout * 2 };
            self.silence.as_mut().reset(Instant::now() + wait);
        }
    }

    fn note_partial_frame(&mut self, frame: u64) {
        let (number, began) = self.partial_frame;
        if number != frame {
            self.partial_frame = (frame, Instant::now());
        } else if began.elapsed() >= SLOW_FRAME {
            self.slow_arrival.iter().for_each(LastArrival::update);
        }
    }

    fn poll_silence<R>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<R>> {
        if !self.awaits_ack && !self.is_blocked {
            return Poll::Pending;
        }
        let silent = |()| Err(io::Error::new(io::ErrorKind::TimedOut, "keep-alive timed out"));
        self.silence.as_mut().poll(cx).map(silent)
    }

    /// Notes whether a write or a flush is blocked.
    fn on_write<R>(&mut self, cx: &mut Context<'_>, result: Poll<io::Result<R>>) -> Poll<io::Result<R>> {
        if std::mem::replace(&mut self.is_blocked, result.is_pending()) != result.is_pending() {
            self.restart_timer();
        }
        if result.is_pending() { self.poll_silence(cx) } else { result }
    }

    fn scan_sent(&mut self, cx: &mut Context<'_>, bytes: &[u8]) {
        if finds_ping(&mut self.sent, bytes, 0) {
            self.awaits_ack = true;
            self.restart_timer();
            // The next read starts the timer.
            cx.waker().wake_by_ref();
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for PingWatch<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let Poll::Ready(result) = Pin::new(&mut self.io).poll_read(cx, buf) else { return self.poll_silence(cx) };
        if finds_ping(&mut self.received, &buf.filled()[before..], FLAG_ACK) {
            self.awaits_ack = false;
        }
        if let Some(frame) = self.received.partial_frame() {
            self.note_partial_frame(frame);
        }
        self.restart_timer();
        Poll::Ready(result)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for PingWatch<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write(cx, buf);
        if let Poll::Ready(Ok(written)) = result {
            self.scan_sent(cx, &buf[..written]);
        }
        self.on_write(cx, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        if let Poll::Ready(Ok(mut left)) = result {
            for buf in bufs {
                let written = left.min(buf.len());
                self.scan_sent(cx, &buf[..written]);
                left -= written;
            }
        }
        self.on_write(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.io).poll_flush(cx);
        self.on_write(cx, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.io).poll_shutdown(cx);
        self.on_write(cx, result)
    }
}

impl<T: Connected> Connected for PingWatch<T> {
    type ConnectInfo = T::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.io.connect_info()
    }
}

/// Scans the next bytes. Returns whether they complete a PING whose flag ACK equals `ack`.
fn finds_ping(frames: &mut FrameScanner, bytes: &[u8], ack: u8) -> bool {
    let mut is_found = false;
    frames.scan(bytes, |frame| is_found |= frame.is_ping(ack));
    is_found
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
    use tokio::time::timeout;

    use super::*;
    use crate::frame_scanner::{PREFACE_BYTES, TYPE_PING};

    const TIMEOUT: Duration = Duration::from_secs(3);

    /// Returns a frame whose payload looks like the headers of acknowledgements.
    fn frame(kind: u8, flags: u8, length: u8) -> Vec<u8> {
        let payload = [0, 0, 0, TYPE_PING, FLAG_ACK, 0, 0, 0, 0].into_iter().cycle().take(length.into());
        [0, 0, length, kind, flags, 0, 0, 0, 0].into_iter().chain(payload).collect()
    }

    async fn connection() -> (PingWatch<DuplexStream>, DuplexStream) {
        let (near, far) = duplex(64);
        let mut near = PingWatch::client(near, TIMEOUT, Some(LastArrival::now()));
        near.write_all(&[TYPE_PING; PREFACE_BYTES]).await.unwrap();
        (near, far)
    }

    async fn times_out(work: impl Future<Output = io::Result<impl Sized>>) -> bool {
        let ended = timeout(TIMEOUT * 1000, work).await;
        ended.is_ok_and(|ended| ended.is_err_and(|error| error.kind() == io::ErrorKind::TimedOut))
    }

    #[tokio::test(start_paused = true)]
    async fn only_silence_before_the_acknowledgement_of_a_ping_closes_a_connection() {
        let (mut near, mut far) = connection().await;
        assert!(!times_out(near.read_u8()).await);
        for is_acknowledged in [true, false] {
            near.write_all(&frame(TYPE_PING, 0, 8)).await.unwrap();
            let ack = if is_acknowledged { frame(TYPE_PING, FLAG_ACK, 8) } else { Vec::new() };
            for byte in [frame(0, 0, 100), ack].concat() {
                let trickle = async {
                    sleep(TIMEOUT / 2).await;
                    far.write_u8(byte).await
                };
                tokio::try_join!(near.read_u8(), trickle).unwrap();
            }
            assert_eq!(times_out(near.read_u8()).await, !is_acknowledged);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_parts_of_a_slow_frame_are_reported() {
        let (mut near, mut far) = connection().await;
        for pause in [SLOW_FRAME / 100, SLOW_FRAME] {
            for byte in frame(0, 0, 20) {
                sleep(pause).await;
                tokio::try_join!(far.write_u8(byte), near.read_u8()).unwrap();
            }
            let since = near.slow_arrival.as_ref().unwrap().get().elapsed();
            assert_eq!(since <= pause, pause == SLOW_FRAME);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_write_fails_only_if_it_makes_no_progress() {
        let (mut near, mut far) = connection().await;
        let data = frame(0, 0, 200);
        let drain = async {
            for _ in 0..data.len() {
                sleep(TIMEOUT).await;
                far.read_u8().await?;
            }
            Ok(())
        };
        tokio::try_join!(near.write_all(&data), drain).unwrap();
        assert!(times_out(near.write_all(&data)).await);
    }
}
