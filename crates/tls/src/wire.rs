//! The connection below TLS.

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use highwater_env::BoxedIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};

/// Initial and maximum size of one read. The size doubles as long as reads fill it.
const READ_AHEAD_BYTES: usize = 16 << 10;
const READ_AHEAD_BYTES_MAX: usize = 64 << 10;

/// A connection that shows its first byte before it is read. It reads ahead, because rustls asks for 4 KiB at a time,
/// which would be five system calls for each TLS record.
pub(crate) struct Wire {
    io: BoxedIo,
    /// Bytes that were read from `io` but not yet returned to the caller. Holds no memory while the connection is idle.
    ahead: BytesMut,
    /// Number of bytes to read at a time.
    ahead_bytes: usize,
    /// The first byte that the other side has sent.
    first: Option<u8>,
    reads_ahead: bool,
}

impl Wire {
    pub fn new(io: BoxedIo) -> Self {
        Self { io, ahead: BytesMut::new(), ahead_bytes: READ_AHEAD_BYTES, first: None, reads_ahead: true }
    }

    /// Disables read-ahead, which costs a copy and helps only rustls.
    #[must_use]
    pub fn into_plaintext(self) -> Self {
        Self { reads_ahead: false, ..self }
    }

    pub fn peer_address(&self) -> Option<IpAddr> {
        self.io.peer().address
    }

    /// Returns the first byte that the other side has sent so far.
    pub fn first_byte(&self) -> Option<u8> {
        self.first
    }

    /// Waits for the first byte. The next read returns it again. `None`: the other side has closed the connection.
    pub async fn wait_for_first_byte(&mut self) -> io::Result<Option<u8>> {
        poll_fn(|cx| self.poll_fill(cx)).await?;
        Ok(self.first)
    }

    /// Reads into `ahead`, which must be empty. It stays empty at the end of the stream.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.ahead.reserve(self.ahead_bytes);
        let read = pin!(self.io.read_buf(&mut self.ahead)).poll(cx);
        if read.is_pending() {
            self.ahead = BytesMut::new();
        }
        if ready!(read)? >= self.ahead_bytes {
            self.ahead_bytes = (self.ahead_bytes * 2).min(READ_AHEAD_BYTES_MAX);
        }
        self.first = self.first.or(self.ahead.first().copied());
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Wire {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.ahead.is_empty() {
            if !self.reads_ahead {
                return Pin::new(&mut self.io).poll_read(cx, buf);
            }
            ready!(self.poll_fill(cx))?;
        }
        let length = self.ahead.len().min(buf.remaining());
        buf.put_slice(&self.ahead[..length]);
        self.ahead.advance(length);
        Poll::Ready(Ok(()))
    }
}

highwater_env::forward_writes!(Wire, io);
