//! Closes an open connection when the certificate of its peer is no longer valid.
//!
//! TLS verifies a certificate only during the handshake. So a task verifies it again after each reload, with the new
//! CAs and revocation lists, and when it expires. If that fails, all reads and writes of the connection fail.
//!
//! Connections between nodes outlive the expiry of a certificate. They keep the certificate with which they began, also
//! after its renewal, and a missed renewal must not stop a whole cluster at one stroke.

use std::future::pending;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use time::OffsetDateTime;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::certificate::Certificate;
use crate::connection::OpenConnection;
use crate::server::{ListenerId, ServerConfigs};

/// The longest time between two verifications of a client's certificate. Timers do not follow a jump of the wall clock.
const VERIFY_INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// The role in which a peer has shown its certificate.
pub(crate) enum PeerRole {
    /// The peer has connected to this listener.
    Client(ListenerId),
    /// This node has connected to another one, by this name.
    Server(ServerName<'static>),
}

impl PeerRole {
    fn is_node(&self) -> bool {
        matches!(self, Self::Server(_) | Self::Client(ListenerId::Nodes))
    }
}

/// An open connection that fails once its peer is no longer trusted.
pub(crate) struct TrustedConnection {
    open: OpenConnection,
    /// `None`: the peer has shown no certificate.
    watcher: Option<(Arc<Distrust>, AbortOnDropHandle<()>)>,
}

/// Tells the tasks that use a connection that it is closed.
#[derive(Default)]
struct Distrust {
    reason: OnceLock<String>,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl TrustedConnection {
    /// Watches the peer's certificate. The handshake must have used the value of `configs` that is marked as seen.
    pub fn new(open: OpenConnection, role: PeerRole, configs: watch::Receiver<Arc<ServerConfigs>>) -> Self {
        let OpenConnection::Tls(stream, other) = &open else { return Self { open, watcher: None } };
        let Some(chain) = stream.get_ref().1.peer_certificates() else { return Self { open, watcher: None } };
        let chain = chain.to_vec();
        let other = other.clone();
        if role.is_node() {
            configs.borrow().seen_nodes.insert(&chain);
        }
        let distrust = Arc::<Distrust>::default();
        let shared = Arc::clone(&distrust);
        let task = tokio::spawn(async move {
            let error = wait_until_invalid(&chain, &role, configs).await;
            let reason = other.explain(io::Error::other(error)).to_string();
            tracing::warn!("closed an open connection: {reason}");
            shared.reason.get_or_init(|| reason);
            shared.reader.wake();
            shared.writer.wake();
        });
        Self { open, watcher: Some((distrust, AbortOnDropHandle::new(task))) }
    }

    /// Returns the connection unless it is closed. Arranges for the task to be woken through `half` when it closes.
    fn checked(
        &mut self,
        cx: &Context<'_>,
        half: fn(&Distrust) -> &AtomicWaker,
    ) -> io::Result<Pin<&mut OpenConnection>> {
        if let Some((distrust, _)) = &self.watcher {
            half(distrust).register(cx.waker());
            // This is not a `TlsRejection`, because a new connection may have a valid certificate.
            if let Some(reason) = distrust.reason.get() {
                return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason.clone()));
            }
        }
        Ok(Pin::new(&mut self.open))
    }
}

/// Waits until `chain` fails its verification, and returns the reason.
async fn wait_until_invalid(
    chain: &[CertificateDer<'static>],
    role: &PeerRole,
    mut configs: watch::Receiver<Arc<ServerConfigs>>,
) -> rustls::Error {
    let is_node = role.is_node();
    let connected_at = UnixTime::now();
    loop {
        let expiry = async { if is_node { pending().await } else { sleep(time_to_next_expiry(chain)).await } };
        tokio::select! {
            biased;
            Ok(()) = configs.changed() => {}
            () = expiry => {}
        }
        let current = Arc::clone(&configs.borrow_and_update());
        if let Err(error) = current.verify_peer(role, chain, if is_node { connected_at } else { UnixTime::now() }) {
            return error;
        }
    }
}

/// Returns the time until the next certificate of `chain` has expired, and [`VERIFY_INTERVAL_MAX`] at most.
fn time_to_next_expiry(chain: &[CertificateDer<'static>]) -> Duration {
    // A certificate is valid throughout the second of its `notAfter` (RFC 5280, section 4.1.2.5). One more second
    // covers an expiry since the last verification.
    let margin = Duration::from_secs(2);
    let now = OffsetDateTime::now_utc();
    let left = |der: &CertificateDer<'_>| Duration::try_from(Certificate::parse(der)?.not_after - now + margin).ok();
    chain.iter().filter_map(left).fold(VERIFY_INTERVAL_MAX, Duration::min)
}

impl AsyncRead for TrustedConnection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.checked(cx, |distrust| &distrust.reader)?.poll_read(cx, buf)
    }
}

impl AsyncWrite for TrustedConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.checked(cx, |distrust| &distrust.writer)?.poll_write(cx, buf)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.checked(cx, |distrust| &distrust.writer)?.poll_write_vectored(cx, bufs)
    }
    fn is_write_vectored(&self) -> bool {
        self.open.is_write_vectored()
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.checked(cx, |distrust| &distrust.writer)?.poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.checked(cx, |distrust| &distrust.writer)?.poll_shutdown(cx)
    }
}
