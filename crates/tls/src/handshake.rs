//! Handshakes with clients and servers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use highwater_env::BoxedIo;
use highwater_limits::LogLimiter;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, ServerConfig};
use tokio::io::{AsyncWriteExt as _, copy, sink};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::certificate::Certificate;
use crate::connection::OpenConnection;
use crate::credentials::RECORD_BYTES;
use crate::errors::OtherSide;
use crate::failed_addresses::{FailedAddresses, HANDSHAKE_DELAY};
use crate::wire::Wire;

/// The first byte of a TLS connection: a handshake record (RFC 8446, section 5.1).
const HANDSHAKE_RECORD: u8 = 22;
const ALERT_RECORD: u8 = 21;
/// Time for a server to respond. The process may hang, although the operating system has accepted the connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The most bytes that a connection encrypts before it writes them, and so the most that wait for a slow reader. A
/// record batch of 256 KiB takes two system calls. With the 64 KiB of rustls it takes five, the last one for a few
/// bytes.
const WRITE_BYTES: usize = 9 * RECORD_BYTES;
/// Time for the other side to read why its handshake was rejected.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);

/// Accepts the connections of one listener.
#[derive(Clone)]
pub(crate) struct Acceptor {
    /// The name of the listener, for the log.
    pub listener: Arc<str>,
    /// Connections without TLS are accepted, too.
    pub allows_plaintext: bool,
    /// True if the peer's certificate has to name a node. The CA of the nodes may also sign certificates of users.
    pub is_for_nodes: bool,
    pub rejections: Arc<LogLimiter>,
    /// `None`: no handshake is delayed. Nodes back off by themselves, and a delay could cost an election.
    pub failed_addresses: Option<Arc<FailedAddresses>>,
}

impl Acceptor {
    pub async fn accept(self, io: BoxedIo, tls: Arc<ServerConfig>) -> io::Result<OpenConnection> {
        let peer = io.peer().clone();
        let client = OtherSide::Client(peer.address);
        let mut wire = Wire::new(io);
        let first_byte = wire.wait_for_first_byte().await?;
        if let (Some(failed), Some(address), Some(_)) = (&self.failed_addresses, peer.address, first_byte)
            && failed.has_failed_lately(address, Instant::now())
        {
            sleep(HANDSHAKE_DELAY).await;
        }
        match first_byte {
            Some(HANDSHAKE_RECORD) => {}
            // The client has connected only to see whether this port is open.
            None => return Ok(OpenConnection::Plaintext(wire)),
            Some(_) if self.allows_plaintext => return Ok(OpenConnection::Plaintext(wire.into_plaintext())),
            Some(_) => return Err(self.reject(wire, format!("{client} does not speak TLS, and this port does")).await),
        }
        let handshake = TlsAcceptor::from(tls).accept_with(wire, |tls| tls.set_buffer_limit(Some(WRITE_BYTES)));
        let stream = match handshake.into_fallible().await {
            Ok(stream) => stream,
            Err((error, wire)) => {
                let error = client.explain_handshake(error).to_string();
                return Err(self.reject(wire, error).await);
            }
        };
        if let Some([certificate, ..]) = stream.get_ref().1.peer_certificates() {
            let Some(names) = Certificate::parse(certificate).and_then(|certificate| certificate.names()) else {
                let error = format!("the names in the certificate of {client} are malformed");
                return Err(self.reject(stream.into_inner().0, error).await);
            };
            if self.is_for_nodes && names.nodes().next().is_none() {
                let error = format!(
                    "this port is for nodes, and the certificate of {client} names none: it is for {:?}, and has no \
                     URI such as highwater://broker/1",
                    names.subject
                );
                return Err(self.reject(stream.into_inner().0, error).await);
            }
            peer.set_certificate(names);
        }
        Ok(OpenConnection::Tls(Box::new(TlsStream::from(stream)), client))
    }

    /// Closes a connection for the reason `why`, and returns it as an error. Writes it to the log, because those who
    /// accept connections expect that some of them fail, and say nothing.
    async fn reject(&self, mut wire: Wire, why: String) -> io::Error {
        if let (Some(failed), Some(address)) = (&self.failed_addresses, wire.peer_address()) {
            failed.note_failure(address, Instant::now());
        }
        if let Some(held_back) = self.rejections.admit() {
            tracing::warn!(listener = %self.listener, held_back, "closed a new connection: {why}");
        }
        // If a socket is closed with unread bytes, the connection is reset, and the client may never see the alert.
        let goodbye = async {
            wire.shutdown().await?;
            copy(&mut wire, &mut sink()).await
        };
        // An error means that the client has gone.
        let _ = timeout(GOODBYE_TIMEOUT, goodbye).await;
        io::Error::new(io::ErrorKind::InvalidData, why)
    }
}

/// Why a connection to a server has no TLS.
pub(crate) enum ConnectError {
    /// The server does not speak TLS.
    NoTls(io::Error),
    Other(io::Error),
}

impl From<ConnectError> for io::Error {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::NoTls(error) | ConnectError::Other(error) => error,
        }
    }
}

/// Runs the client's part of the handshake on a new connection to `host`.
pub(crate) async fn connect(
    io: BoxedIo,
    host: &str,
    port: u16,
    tls: Arc<ClientConfig>,
) -> Result<OpenConnection, ConnectError> {
    let name = ServerName::try_from(host.to_owned()).map_err(|_| {
        let text = format!("{host:?} is neither a host name nor an IP address");
        ConnectError::Other(io::Error::new(io::ErrorKind::InvalidInput, text))
    })?;
    let server = OtherSide::Server { host: host.to_owned(), port };
    let set_limit = |tls: &mut ClientConnection| tls.set_buffer_limit(Some(WRITE_BYTES));
    let handshake = TlsConnector::from(tls).connect_with(name, Wire::new(io), set_limit);
    let Ok(finished) = timeout(HANDSHAKE_TIMEOUT, handshake.into_fallible()).await else {
        let text = format!("{server} accepted a connection, but did not respond when TLS began");
        return Err(ConnectError::Other(io::Error::new(io::ErrorKind::TimedOut, text)));
    };
    match finished {
        Ok(stream) => Ok(OpenConnection::Tls(Box::new(TlsStream::from(stream)), server)),
        Err((error, wire)) => Err(match wire.first_byte() {
            Some(HANDSHAKE_RECORD | ALERT_RECORD) => ConnectError::Other(server.explain_handshake(error)),
            Some(_) => ConnectError::NoTls(io::Error::new(error.kind(), format!("{server} does not speak TLS"))),
            None => {
                let text = format!(
                    "{server} closed the connection when TLS began; it does not speak TLS, or has too many connections"
                );
                ConnectError::NoTls(io::Error::new(error.kind(), text))
            }
        }),
    }
}
