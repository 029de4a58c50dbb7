//! The network below gRPC: listening for connections and opening them.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use futures::Stream;
use highwater_types::{CertificateValidity, ErrorCode, HostPort, NodeName, RequestError, TlsStatus};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::{LastArrival, PING_TIMEOUT_OFF, PingWatch};

/// A channel sends a ping after this much silence, and is closed if the silence then lasts as long again.
const PING_INTERVAL: Duration = Duration::from_secs(3);

/// A byte stream in both directions, such as a TCP connection.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// The names in a certificate that a TLS handshake has verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateNames {
    /// The subject's distinguished name, in the form of RFC 2253, such as `CN=orders,O=Example`.
    pub subject: String,
    /// The value of the subject's common name, without escapes. `None` unless the subject has exactly one.
    pub common_name: Option<String>,
    /// The URIs among the subject alternative names. A node's certificate has the node's name there.
    pub uris: Vec<String>,
    /// The DNS names and IP addresses among the subject alternative names.
    pub hosts: Vec<String>,
}

impl CertificateNames {
    /// Returns the brokers and controllers that the certificate names.
    pub fn nodes(&self) -> impl Iterator<Item = NodeName> {
        self.uris.iter().filter_map(|uri| uri.parse().ok())
    }

    /// Returns whether the certificate is valid for `host`, by the rules of a TLS client (RFC 9525, section 6).
    /// `*.example.org` stands for `a.example.org`, but not for `a.b.example.org`.
    pub fn is_valid_for(&self, host: &str) -> bool {
        if let Ok(address) = host.parse::<IpAddr>() {
            return self.hosts.iter().any(|named| named.parse() == Ok(address));
        }
        let host = host.strip_suffix('.').unwrap_or(host);
        self.hosts.iter().any(|named| match named.strip_prefix("*.") {
            Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
            None => named.eq_ignore_ascii_case(host),
        })
    }
}

impl std::fmt::Display for CertificateNames {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.subject)?;
        self.uris.iter().try_for_each(|uri| write!(f, ", {uri}"))
    }
}

/// The other end of a connection that a [`Listener`] accepted. Clones share the certificate.
#[derive(Debug, Clone, Default)]
pub struct Peer {
    /// `None`: the network does not tell it, or this process opened the connection.
    pub address: Option<IpAddr>,
    certificate: Arc<OnceLock<CertificateNames>>,
}

impl Peer {
    pub fn at(address: IpAddr) -> Self {
        // An IPv4 client of a dual-stack socket has an address such as `::ffff:10.0.0.1`.
        Self { address: Some(address.to_canonical()), certificate: Arc::default() }
    }

    /// Returns the names in the peer's certificate. `None` if the peer has shown none. The certificate is known once
    /// the first byte was read from the connection, because the handshake ends before.
    pub fn certificate(&self) -> Option<&CertificateNames> {
        self.certificate.get()
    }

    /// Fails unless the peer may say that it is the node `name`. If it has shown a certificate, that has to name the
    /// node. Without one the listener accepts everybody, and there is nothing to compare.
    pub fn check_is(&self, name: NodeName) -> Result<(), RequestError> {
        let Some(certificate) = self.certificate() else { return Ok(()) };
        if certificate.nodes().any(|named| named == name) {
            return Ok(());
        }
        let message = format!("the request says that it comes from {name}, and its certificate names {certificate}");
        Err(RequestError::new(ErrorCode::ClusterNotAuthorized, message))
    }

    /// Fails unless the peer, a broker, may tell other nodes to connect to `endpoint`. If it has shown a certificate,
    /// that has to be valid for the host. Otherwise a broker could make all nodes connect to any machine.
    pub fn check_internal_endpoint(&self, endpoint: &HostPort) -> Result<(), RequestError> {
        let Some(certificate) = self.certificate().filter(|certificate| !certificate.is_valid_for(&endpoint.host))
        else {
            return Ok(());
        };
        let message = format!(
            "the broker tells other nodes to connect to {:?}, and its certificate names the hosts {:?}; put that host \
             into the certificate, or one of these into broker.internal_advertised, and restart the broker",
            endpoint.host, certificate.hosts
        );
        Err(RequestError::new(ErrorCode::ClusterNotAuthorized, message))
    }

    /// Sets the names in the peer's certificate. Only the first call has an effect.
    pub fn set_certificate(&self, names: CertificateNames) {
        let _ = self.certificate.set(names);
    }
}

/// A connection of a real or a simulated network.
pub struct BoxedIo {
    io: Box<dyn Io>,
    peer: Peer,
}

impl BoxedIo {
    pub fn new(io: impl Io) -> Self {
        Self { io: Box::new(io), peer: Peer::default() }
    }

    /// Sets who is at the other end.
    #[must_use]
    pub fn from_peer(self, peer: Peer) -> Self {
        Self { peer, ..self }
    }

    /// Returns who is at the other end.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }
}

impl AsyncRead for BoxedIo {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

crate::forward_writes!(BoxedIo, io);

impl Connected for BoxedIo {
    type ConnectInfo = Peer;
    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

/// A port on which connections are accepted.
#[async_trait]
pub trait Listener: Send + 'static {
    /// Returns the port. If port 0 was asked for, this is the one that the system chose.
    fn port(&self) -> u16;
    async fn accept(&mut self) -> io::Result<BoxedIo>;
}

/// The callers that a listener is for. A network with TLS chooses certificates and checks by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerRole<'a> {
    /// Brokers and controllers of the same cluster.
    Nodes,
    /// Clients. The listener has this name.
    Clients(&'a str),
    /// Prometheus and health checks.
    Monitoring,
}

/// A network: binds ports and opens connections.
#[async_trait]
pub trait Net: Send + Sync + 'static {
    async fn bind(&self, role: ListenerRole<'_>, host: &str, port: u16) -> io::Result<Box<dyn Listener>>;
    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxedIo>;

    /// Returns whether all connections that this network opens are encrypted.
    fn encrypts(&self) -> bool {
        false
    }

    /// Returns the validity periods of the certificates and CAs that new connections use. Empty without TLS.
    fn certificates(&self) -> Vec<CertificateValidity> {
        Vec::new()
    }

    /// Returns the outcome of the last reload of the TLS files, and whether they accept the other nodes.
    fn tls_status(&self) -> TlsStatus {
        TlsStatus::default()
    }
}

/// TCP with Nagle's algorithm turned off. With it, small messages wait for delayed acknowledgements.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpNet;

struct TcpListener(tokio::net::TcpListener, u16);

#[async_trait]
impl Listener for TcpListener {
    fn port(&self) -> u16 {
        self.1
    }
    async fn accept(&mut self) -> io::Result<BoxedIo> {
        let (stream, peer) = self.0.accept().await?;
        // On macOS this fails if the peer has reset the connection already. The first read reports that, whereas an
        // error here would pause the listener.
        let _ = stream.set_nodelay(true);
        Ok(BoxedIo::new(stream).from_peer(Peer::at(peer.ip())))
    }
}

#[async_trait]
impl Net for TcpNet {
    async fn bind(&self, _role: ListenerRole<'_>, host: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        let listener = tokio::net::TcpListener::bind((host, port)).await?;
        let port = listener.local_addr()?.port();
        Ok(Box::new(TcpListener(listener, port)))
    }
    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxedIo> {
        let stream = connect_to_any(look_up(host, port).await?, tokio::net::TcpStream::connect).await?;
        stream.set_nodelay(true)?;
        Ok(BoxedIo::new(stream))
    }
}

/// Returns the first connection to one of `addresses`. Each attempt begins once the one before it has failed, or has
/// taken 250 ms (RFC 8305). So an address that drops packets does not hide the others.
async fn connect_to_any<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
    let (mut waiting, mut attempts) = (addresses.into_iter(), futures::stream::FuturesUnordered::new());
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    loop {
        attempts.extend(waiting.next().map(&connect));
        tokio::select! {
            biased;
            ended = futures::StreamExt::next(&mut attempts) => match ended {
                Some(Ok(connection)) => return Ok(connection),
                Some(Err(error)) => failure = error,
                None => return Err(failure),
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if waiting.len() > 0 => {}
        }
    }
}

pub(crate) async fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let addresses = tokio::net::lookup_host((host, port)).await;
    Ok(addresses.map_err(|error| unknown_host(host, &error))?.collect())
}

/// Adds the host's name to the system's error, which does not contain it.
fn unknown_host(host: &str, error: &io::Error) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("can't look up the host {host:?}: {error}"))
}

/// Returns the connections of `listener`, for tonic's `serve_with_incoming`. The stream goes on after errors of
/// single connections: when the process is out of file descriptors, or a connection was reset before it was
/// accepted.
pub fn incoming(listener: Box<dyn Listener>) -> impl Stream<Item = io::Result<BoxedIo>> + Send {
    futures::stream::unfold(listener, |mut listener| async move {
        loop {
            match listener.accept().await {
                Ok(io) => return Some((Ok(io), listener)),
                // The process is probably out of file descriptors. The pause keeps this loop from using a whole
                // CPU until there are some again.
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    })
}

/// Returns a gRPC channel to one node. The channel connects when it is first used, and again after the
/// connection broke. HTTP/2 pings detect a silent peer within 6 seconds, however slow the link is.
pub fn channel(net: &Arc<dyn Net>, host: &str, port: u16) -> Channel {
    watched_channel(net, host, port, None)
}

/// Returns a [`channel`] that updates `slow_arrival`: see [`PingWatch::client`].
pub fn watched_channel(net: &Arc<dyn Net>, host: &str, port: u16, slow_arrival: Option<LastArrival>) -> Channel {
    // The URI is only a label, which HTTP/2 requires. The connector goes to `host` and `port`.
    connect(
        net,
        host,
        port,
        Endpoint::from_static("http://highwater").initial_stream_window_size(8 << 20),
        slow_arrival,
    )
}

/// The user agent with which nodes call each other. The gRPC library adds its version. Controllers tell nodes from
/// clients by it, which come to their port by mistake, and keep connections free for nodes.
pub const NODE_AGENT: &str = "highwater-node";

/// Returns a [`channel`] from one node of the cluster to another, which states [`NODE_AGENT`] as its user
/// agent.
pub fn node_channel(net: &Arc<dyn Net>, host: &str, port: u16) -> Channel {
    let endpoint = Endpoint::from_static("http://highwater");
    // The constant is a valid header, so this never fails.
    let endpoint = endpoint.clone().user_agent(NODE_AGENT).unwrap_or(endpoint);
    // A follower gets at most one window for each round trip.
    connect(net, host, port, endpoint.initial_stream_window_size(16 << 20), None)
}

/// Returns a gRPC channel to a service outside of the cluster. It differs from a [`channel`] in two ways: proxies can
/// route its calls by the address, and it sends no keep-alive pings. Many servers close a connection with so many
/// pings.
pub fn foreign_channel(net: &Arc<dyn Net>, at: &HostPort) -> Channel {
    // An address that is not a valid URI can't be routed by proxies. The connector goes to the right host all the same.
    let endpoint = Endpoint::from_shared(format!("http://{at}"));
    let endpoint = endpoint.unwrap_or_else(|_| Endpoint::from_static("http://service"));
    connect_lazily(net, &at.host, at.port, endpoint, |io| io)
}

fn connect(
    net: &Arc<dyn Net>,
    host: &str,
    port: u16,
    endpoint: Endpoint,
    slow_arrival: Option<LastArrival>,
) -> Channel {
    let endpoint = endpoint
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT_OFF)
        .keep_alive_while_idle(true)
        .initial_connection_window_size(32 << 20)
        // Allows the peer to send large frames, so that large responses arrive in few pieces.
        .max_frame_size(1 << 20);
    connect_lazily(net, host, port, endpoint, move |io| {
        BoxedIo::new(PingWatch::client(io, PING_INTERVAL, slow_arrival.clone()))
    })
}

fn connect_lazily(
    net: &Arc<dyn Net>,
    host: &str,
    port: u16,
    endpoint: Endpoint,
    wrap: impl Fn(BoxedIo) -> BoxedIo + Clone + Send + 'static,
) -> Channel {
    let endpoint = endpoint.connect_timeout(Duration::from_secs(3)).tcp_nodelay(true);
    let net = Arc::clone(net);
    let host = host.to_owned();
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
        let net = Arc::clone(&net);
        let (host, wrap) = (host.clone(), wrap.clone());
        async move { net.connect(&host, port).await.map(wrap).map(TokioIo::new) }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_address_that_drops_or_rejects_packets_does_not_hide_the_next_one() {
        let connect = async |address: SocketAddr| match address.port() {
            1 => std::future::pending().await,
            2 => Err(io::ErrorKind::ConnectionRefused.into()),
            port => Ok(port),
        };
        let any =
            |ports: &[u16]| connect_to_any(ports.iter().map(|port| ([127, 0, 0, 1], *port).into()).collect(), connect);
        let began = tokio::time::Instant::now();
        assert_eq!((any(&[1, 2, 3, 4]).await.unwrap(), began.elapsed().as_millis()), (3, 250));
        assert_eq!(any(&[2, 2]).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }

    #[test]
    fn a_broker_can_register_only_a_host_for_which_its_certificate_is_valid() {
        let peer = Peer::default();
        let is_accepted = |host: &str| peer.check_internal_endpoint(&HostPort::new(host, 9091)).is_ok();
        assert!(is_accepted("other"), "without a certificate there is nothing to compare");
        let hosts = ["Broker-1", "*.example.org", "10.0.0.1", "::1", "*.0.0.2"].map(str::to_owned).to_vec();
        peer.set_certificate(CertificateNames {
            subject: "CN=other".to_owned(),
            common_name: None,
            uris: Vec::new(),
            hosts,
        });
        for host in ["broker-1", "broker-1.", "a.Example.org", "10.0.0.1", "0:0::1"] {
            assert!(is_accepted(host), "{host}");
        }
        for host in ["other", "broker-10", "example.org", "a.b.example.org", "a.example.org.evil", "10.0.0.2"] {
            assert!(!is_accepted(host), "{host}");
        }
    }
}
