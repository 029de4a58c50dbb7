//! Rejections of TLS that do not pass by themselves.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use async_trait::async_trait;
use tokio::io::{AsyncRead, ReadBuf};

use crate::net::{BoxedIo, Listener, ListenerRole, Net};

/// The two sides of a connection do not accept each other, for example because of a certificate. Trying again does not
/// help before somebody changes a certificate or a configuration.
///
/// A network with TLS puts this text into its [`io::Error`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsRejection(pub String);

impl std::fmt::Display for TlsRejection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for TlsRejection {}

impl TlsRejection {
    /// Returns the rejection in `error`. `None`: the connection failed for another reason.
    pub fn find(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

/// A network that keeps the first [`TlsRejection`] of its connections.
///
/// With TLS 1.3, a server rejects a client's certificate only after the client's handshake has ended. The first read
/// then fails, and the gRPC library reports no more than that the connection is closed.
#[derive(Clone)]
pub struct RejectionWatch {
    net: Arc<dyn Net>,
    rejection: Arc<OnceLock<TlsRejection>>,
}

impl RejectionWatch {
    pub fn new(net: Arc<dyn Net>) -> Self {
        Self { net, rejection: Arc::default() }
    }

    /// Returns the rejection. `None`: TLS has rejected no connection yet.
    pub fn rejection(&self) -> Option<&TlsRejection> {
        self.rejection.get()
    }
}

/// Keeps the rejection in `error`, if it is the first one.
fn note(rejection: &OnceLock<TlsRejection>, error: &io::Error) {
    if let Some(found) = TlsRejection::find(error) {
        let _ = rejection.set(found.clone());
    }
}

#[async_trait]
impl Net for RejectionWatch {
    async fn bind(&self, role: ListenerRole<'_>, host: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        self.net.bind(role, host, port).await
    }

    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxedIo> {
        let io = self.net.connect(host, port).await.inspect_err(|error| note(&self.rejection, error))?;
        Ok(BoxedIo::new(WatchedIo { io, rejection: Arc::clone(&self.rejection) }))
    }
}

struct WatchedIo {
    io: BoxedIo,
    rejection: Arc<OnceLock<TlsRejection>>,
}

impl AsyncRead for WatchedIo {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        if let Poll::Ready(Err(error)) = &read {
            note(&self.rejection, error);
        }
        read
    }
}

crate::forward_writes!(WatchedIo, io);
