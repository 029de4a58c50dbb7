//! Connections whose handshake runs when they are first used.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};

use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use crate::errors::OtherSide;
use crate::trust::TrustedConnection;
use crate::wire::Wire;

/// A connection that is ready for data.
pub(crate) enum OpenConnection {
    Plaintext(Wire),
    Tls(Box<TlsStream<Wire>>, OtherSide),
}

impl AsyncRead for OpenConnection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Self::Plaintext(io) => Pin::new(io).poll_read(cx, buf),
            Self::Tls(io, other) => Poll::Ready(match ready!(Pin::new(io).poll_read(cx, buf)) {
                // The other side closed the connection without saying so by TLS. That is an ordinary end, because the
                // protocols above know whether a message is complete.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
                result => result.map_err(|error| other.explain(error)),
            }),
        }
    }
}

impl AsyncWrite for OpenConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match &mut *self {
            Self::Plaintext(io) => Pin::new(io).poll_write(cx, buf),
            Self::Tls(io, _) => Pin::new(io).poll_write(cx, buf),
        }
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            Self::Plaintext(io) => Pin::new(io).poll_write_vectored(cx, bufs),
            Self::Tls(io, _) => Pin::new(io).poll_write_vectored(cx, bufs),
        }
    }
    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plaintext(io) => io.is_write_vectored(),
            Self::Tls(io, _) => io.is_write_vectored(),
        }
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Self::Plaintext(io) => Pin::new(io).poll_flush(cx),
            Self::Tls(io, _) => Pin::new(io).poll_flush(cx),
        }
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Self::Plaintext(io) => Pin::new(io).poll_shutdown(cx),
            Self::Tls(io, _) => Pin::new(io).poll_shutdown(cx),
        }
    }
}

/// A connection whose handshake runs in the task that first reads or writes.
pub(crate) struct LazyConnection {
    state: State,
    waiting: Arc<WaitingTasks>,
}

enum State {
    Handshake(BoxFuture<'static, io::Result<TrustedConnection>>),
    Open(TrustedConnection),
    /// The handshake failed, with this error.
    Failed(io::ErrorKind, String),
}

/// The tasks that wait for the handshake. A connection can be read by one task and written by another.
#[derive(Default)]
struct WaitingTasks {
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Wake for WaitingTasks {
    fn wake(self: Arc<Self>) {
        self.reader.wake();
        self.writer.wake();
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Half {
    Reader,
    Writer,
}

impl LazyConnection {
    pub fn new(handshake: impl Future<Output = io::Result<TrustedConnection>> + Send + 'static) -> Self {
        Self { state: State::Handshake(Box::pin(handshake)), waiting: Arc::default() }
    }

    /// Continues the handshake, and returns the connection once it is open.
    fn poll_open(&mut self, cx: &mut Context<'_>, half: Half) -> Poll<io::Result<Pin<&mut TrustedConnection>>> {
        if let State::Handshake(handshake) = &mut self.state {
            let (own, other) = match half {
                Half::Reader => (&self.waiting.reader, &self.waiting.writer),
                Half::Writer => (&self.waiting.writer, &self.waiting.reader),
            };
            own.register(cx.waker());
            let waker = Waker::from(Arc::clone(&self.waiting));
            self.state = match ready!(handshake.as_mut().poll(&mut Context::from_waker(&waker))) {
                Ok(open) => State::Open(open),
                Err(error) => State::Failed(error.kind(), error.to_string()),
            };
            other.wake();
        }
        Poll::Ready(match &mut self.state {
            State::Open(open) => Ok(Pin::new(open)),
            State::Failed(kind, text) => Err(io::Error::new(*kind, text.clone())),
            State::Handshake(_) => return Poll::Pending,
        })
    }
}

impl AsyncRead for LazyConnection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx, Half::Reader))?.poll_read(cx, buf)
    }
}

impl AsyncWrite for LazyConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx, Half::Writer))?.poll_write(cx, buf)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx, Half::Writer))?.poll_write_vectored(cx, bufs)
    }
    fn is_write_vectored(&self) -> bool {
        match &self.state {
            State::Open(open) => open.is_write_vectored(),
            // Callers may ask only once, before the first write.
            State::Handshake(_) | State::Failed(..) => true,
        }
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Open(open) => Pin::new(open).poll_flush(cx),
            // Nothing was written yet.
            State::Handshake(_) | State::Failed(..) => Poll::Ready(Ok(())),
        }
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Open(open) => Pin::new(open).poll_shutdown(cx),
            State::Handshake(_) => {
                self.state = State::Failed(io::ErrorKind::NotConnected, "the connection is closed".to_owned());
                Arc::clone(&self.waiting).wake();
                Poll::Ready(Ok(()))
            }
            State::Failed(..) => Poll::Ready(Ok(())),
        }
    }
}
