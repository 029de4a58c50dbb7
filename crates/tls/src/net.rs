//! The network with TLS.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use highwater_env::{BoxedIo, Listener, ListenerRole, LogLimiter, Net};
use rustls::{ClientConfig, ServerConfig};
use tokio_util::task::AbortOnDropHandle;

use crate::config::{ClientListener, ClientTls, ClusterTls, ClusterTlsMode, ListenerTls, ServerTls};
use crate::connection::LazyConnection;
use crate::credentials::{Credentials, MonitoringTls, Reload, ReloadResult, web_client_config};
use crate::files::TlsFileError;
use crate::handshake::{self, Acceptor, ConnectError};

/// A network whose connections are encrypted by TLS, as far as the configuration says so.
pub struct TlsNet {
    /// The network that carries the encrypted bytes.
    net: Arc<dyn Net>,
    process: Process,
    /// All credentials in `process`.
    credentials: Vec<Arc<dyn Reload>>,
}

enum Process {
    Server(Server),
    Client(Arc<Credentials<ClientTls>>),
    /// A client of web servers.
    Web(Arc<ClientConfig>),
}

struct Server {
    cluster: Option<(ClusterTlsMode, Arc<Credentials<ClusterTls>>)>,
    /// `None`: the listener is plaintext.
    clients: BTreeMap<String, Option<Arc<Credentials<ListenerTls>>>>,
    monitoring: Option<Arc<Credentials<MonitoringTls>>>,
}

impl TlsNet {
    /// Returns the network of a broker or controller. Reads and checks all files.
    pub fn server(net: Arc<dyn Net>, config: ServerTls) -> Result<Self, TlsFileError> {
        let mut credentials: Vec<Arc<dyn Reload>> = Vec::new();
        let mut load = |name: &str, listener: ListenerTls| {
            let loaded = Credentials::load(name, listener)?;
            credentials.push(Arc::<Credentials<ListenerTls>>::clone(&loaded));
            Ok::<_, TlsFileError>(loaded)
        };
        let mut clients = BTreeMap::new();
        for (name, listener) in config.clients {
            let loaded = match listener {
                ClientListener::Plaintext => None,
                ClientListener::Tls(listener) => Some(load(&name, listener)?),
            };
            clients.insert(name, loaded);
        }
        let monitoring = match config.monitoring {
            Some(own) => Some(Credentials::load("monitoring", MonitoringTls(own))?),
            None => None,
        };
        credentials.extend(monitoring.iter().map(|loaded| Arc::clone(loaded) as Arc<dyn Reload>));
        let cluster = match config.cluster {
            Some(cluster) => Some((cluster.mode, Credentials::load("nodes", cluster)?)),
            None => None,
        };
        credentials.extend(cluster.iter().map(|(_, loaded)| Arc::clone(loaded) as Arc<dyn Reload>));
        Ok(Self { net, process: Process::Server(Server { cluster, clients, monitoring }), credentials })
    }

    /// Returns the network of a process that only connects to servers. Reads and checks all files.
    pub fn client(net: Arc<dyn Net>, config: ClientTls) -> Result<Self, TlsFileError> {
        let loaded = Credentials::load("servers", config)?;
        Ok(Self { net, process: Process::Client(Arc::clone(&loaded)), credentials: vec![loaded] })
    }

    /// Returns a network for requests to web servers by HTTP/1.1. They need certificates of the CAs in the file `ca`.
    /// `None`: of those that the operating system trusts, or that the environment variable `SSL_CERT_FILE` names. Reads
    /// their certificates, so call it where a thread may block.
    pub fn web_client(net: Arc<dyn Net>, ca: Option<&Path>) -> Result<Self, TlsFileError> {
        Ok(Self { net, process: Process::Web(web_client_config(ca)?), credentials: Vec::new() })
    }

    /// Reads all files again. New connections use what has changed, and open ones go on as they are. Files that can't be
    /// used change nothing. Returns one result for each listener with TLS, and one for connections between nodes.
    ///
    /// Waits for the disk, so call it where a thread may block.
    pub fn reload(&self) -> Vec<ReloadResult> {
        let reload = |one: &Arc<dyn Reload>| ReloadResult { name: one.name().to_owned(), outcome: one.reload() };
        self.credentials.iter().map(reload).collect()
    }

    /// Returns when the certificates in use expire, by the same names as [`reload`](Self::reload).
    pub fn expires_at(&self) -> Vec<(String, SystemTime)> {
        let expiry = |one: &Arc<dyn Reload>| Some((one.name().to_owned(), one.expires_at()?.into()));
        self.credentials.iter().filter_map(expiry).collect()
    }
}

impl Server {
    /// Returns what a listener needs for TLS. `None`: it is plaintext.
    fn listener_tls(&self, role: ListenerRole<'_>) -> io::Result<Option<ListenerCredentials>> {
        Ok(match role {
            ListenerRole::Nodes => match &self.cluster {
                None | Some((ClusterTlsMode::Off, _)) => None,
                Some((mode, nodes)) => Some(ListenerCredentials::Nodes(*mode, Arc::clone(nodes))),
            },
            ListenerRole::Monitoring => self.monitoring.clone().map(ListenerCredentials::Monitoring),
            ListenerRole::Clients(name) => match self.clients.get(name) {
                Some(listener) => listener.clone().map(ListenerCredentials::Listener),
                None => {
                    let text = format!("the configuration does not say whether the listener {name:?} has TLS");
                    return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
                }
            },
        })
    }
}

enum ListenerCredentials {
    Nodes(ClusterTlsMode, Arc<Credentials<ClusterTls>>),
    Listener(Arc<Credentials<ListenerTls>>),
    Monitoring(Arc<Credentials<MonitoringTls>>),
}

impl ListenerCredentials {
    fn current(&self) -> Arc<ServerConfig> {
        match self {
            Self::Nodes(_, nodes) => nodes.current().server,
            Self::Listener(listener) => listener.current(),
            Self::Monitoring(monitoring) => monitoring.current(),
        }
    }

    fn allow_plaintext(&self) -> bool {
        matches!(self, Self::Nodes(ClusterTlsMode::Accept | ClusterTlsMode::Prefer, _))
    }
}

struct TlsListener {
    listener: Box<dyn Listener>,
    credentials: ListenerCredentials,
    acceptor: Acceptor,
}

#[async_trait]
impl Listener for TlsListener {
    fn port(&self) -> u16 {
        self.listener.port()
    }

    async fn accept(&mut self) -> io::Result<BoxedIo> {
        let io = self.listener.accept().await?;
        let peer = io.peer().clone();
        let handshake = self.acceptor.clone().accept(io, self.credentials.current());
        // A handshake takes about half a millisecond of a processor. Callers read the first bytes of all connections in
        // one task, so each handshake has its own.
        let handshake = async { AbortOnDropHandle::new(tokio::spawn(handshake)).await.map_err(io::Error::other)? };
        Ok(BoxedIo::new(LazyConnection::new(handshake)).from_peer(peer))
    }
}

#[async_trait]
impl Net for TlsNet {
    async fn bind(&self, role: ListenerRole<'_>, host: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        let Process::Server(server) = &self.process else {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "this process has TLS for connections to servers only",
            ));
        };
        let credentials = server.listener_tls(role)?;
        let listener = self.net.bind(role, host, port).await?;
        let Some(credentials) = credentials else { return Ok(listener) };
        let name = match role {
            ListenerRole::Nodes => "nodes",
            ListenerRole::Clients(name) => name,
            ListenerRole::Monitoring => "monitoring",
        };
        let acceptor = Acceptor {
            listener: name.into(),
            allows_plaintext: credentials.allow_plaintext(),
            is_for_nodes: role == ListenerRole::Nodes,
            refusals: Arc::new(LogLimiter::default()),
            failed_addresses: matches!(role, ListenerRole::Clients(_)).then(Arc::default),
        };
        Ok(Box::new(TlsListener { listener, credentials, acceptor }))
    }

    /// Connects, and runs the handshake, so that its errors are those of this call. With TLS 1.3, a server that refuses
    /// this side's certificate says so only later: the first read returns the error.
    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxedIo> {
        let io = self.net.connect(host, port).await?;
        let (tls, mode) = match &self.process {
            Process::Client(servers) => (servers.current(), ClusterTlsMode::Require),
            Process::Web(config) => (Arc::clone(config), ClusterTlsMode::Require),
            Process::Server(server) => match &server.cluster {
                None | Some((ClusterTlsMode::Off | ClusterTlsMode::Accept, _)) => return Ok(io),
                Some((mode, nodes)) => (nodes.current().client, *mode),
            },
        };
        match handshake::connect(io, host, port, tls).await {
            Ok(open) => Ok(BoxedIo::new(open)),
            Err(ConnectError::NoTls(_)) if mode == ClusterTlsMode::Prefer => self.net.connect(host, port).await,
            Err(error) => Err(error.into()),
        }
    }
}
