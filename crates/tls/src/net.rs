//! The network with TLS.

use std::io;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use highwater_env::{BoxedIo, Listener, ListenerRole, Net};
use highwater_limits::LogLimiter;
use highwater_types::{CertificateValidity, TlsStatus};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio_util::task::AbortOnDropHandle;

use crate::config::{CertificateFiles, ClientTls, ClusterTlsMode, ServerTls};
use crate::connection::LazyConnection;
use crate::credentials::{pinned_client_config, web_client_config};
use crate::files::TlsFileError;
use crate::handshake::{self, Acceptor, ConnectError};
use crate::reload::{Credentials, ReloadOutcome};
use crate::server::ListenerId;
use crate::trust::{PeerRole, TrustedConnection};

/// A network whose connections are encrypted by TLS, as far as the configuration says so.
pub struct TlsNet {
    /// The network that carries the encrypted bytes.
    net: Arc<dyn Net>,
    process: Process,
}

enum Process {
    Server(Arc<Credentials<ServerTls>>),
    Client(Credentials<ClientTls>),
    /// A client that never reloads its files.
    Fixed(Arc<ClientConfig>),
}

impl TlsNet {
    /// Returns the network of a broker or controller. Reads and checks all files.
    pub fn server(net: Arc<dyn Net>, config: ServerTls) -> Result<Self, TlsFileError> {
        Ok(Self { net, process: Process::Server(Arc::new(Credentials::load(config)?)) })
    }

    /// Returns the network of a process that only connects to servers. Reads and checks all files.
    pub fn client(net: Arc<dyn Net>, config: ClientTls) -> Result<Self, TlsFileError> {
        Ok(Self { net, process: Process::Client(Credentials::load(config)?) })
    }

    /// Returns a network for requests to web servers by HTTP/1.1. They need certificates of the CAs in the file `ca`.
    /// `None`: of those that the operating system trusts, or that the environment variable `SSL_CERT_FILE` names. Reads
    /// their certificates, so call it where a thread may block.
    pub fn web_client(net: Arc<dyn Net>, ca: Option<&Path>) -> Result<Self, TlsFileError> {
        Ok(Self { net, process: Process::Fixed(web_client_config(ca)?) })
    }

    /// Returns a network that connects only to servers with one of the certificates in the file `pinned`, whatever
    /// their names and issuers are. Reads the files, so call it where a thread may block.
    pub fn pinned_client(
        net: Arc<dyn Net>,
        pinned: &Path,
        own: Option<&CertificateFiles>,
    ) -> Result<Self, TlsFileError> {
        Ok(Self { net, process: Process::Fixed(pinned_client_config(pinned, own)?) })
    }

    /// Reads all files again, and validates them together. New connections then use all of the new files, or none of
    /// them if one can't be used. A server closes the open connections whose peer's certificate the new files reject.
    ///
    /// Waits for the disk, so call it where a thread may block.
    pub fn reload(&self) -> ReloadOutcome {
        match &self.process {
            Process::Server(credentials) => credentials.reload(),
            Process::Client(credentials) => credentials.reload(),
            Process::Fixed(_) => ReloadOutcome::Unchanged,
        }
    }

    /// Returns why the last reload has rejected the files. `None`: they are in use.
    pub fn reload_error(&self) -> Option<String> {
        match &self.process {
            Process::Server(credentials) => credentials.reload_error(),
            Process::Client(credentials) => credentials.reload_error(),
            Process::Fixed(_) => None,
        }
    }
}

impl ServerTls {
    fn cluster_mode(&self) -> ClusterTlsMode {
        self.cluster.as_ref().map_or(ClusterTlsMode::Off, |cluster| cluster.mode)
    }
}

struct TlsListener {
    listener: Box<dyn Listener>,
    id: ListenerId,
    credentials: Arc<Credentials<ServerTls>>,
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
        let configs = self.credentials.subscribe();
        let tls = configs.borrow().listener(&self.id).expect("a reload keeps the TLS of each listener");
        let handshake = self.acceptor.clone().accept(io, tls);
        let role = PeerRole::Client(self.id.clone());
        let handshake = async { handshake.await.map(|open| TrustedConnection::new(open, role, configs)) };
        // A handshake takes about half a millisecond of a CPU. Callers read the first bytes of all connections in
        // one task, so each handshake has its own.
        let handshake = async { AbortOnDropHandle::new(tokio::spawn(handshake)).await.map_err(io::Error::other)? };
        Ok(BoxedIo::new(LazyConnection::new(handshake)).from_peer(peer))
    }
}

#[async_trait]
impl Net for TlsNet {
    async fn bind(&self, role: ListenerRole<'_>, host: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        let Process::Server(credentials) = &self.process else {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "this process has TLS for connections to servers only",
            ));
        };
        if let ListenerRole::Clients(name) = role
            && !credentials.source.clients.contains_key(name)
        {
            let text = format!("the configuration does not say whether the listener {name:?} has TLS");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        let listener = self.net.bind(role, host, port).await?;
        let id = ListenerId::of(role);
        let is_for_nodes = id == ListenerId::Nodes;
        let mode = if is_for_nodes { credentials.source.cluster_mode() } else { ClusterTlsMode::Require };
        if mode == ClusterTlsMode::Off || credentials.current().listener(&id).is_none() {
            return Ok(listener);
        }
        let acceptor = Acceptor {
            listener: id.name().into(),
            allows_plaintext: mode != ClusterTlsMode::Require,
            is_for_nodes,
            rejections: Arc::new(LogLimiter::default()),
            failed_addresses: matches!(role, ListenerRole::Clients(_)).then(Arc::default),
        };
        Ok(Box::new(TlsListener { listener, id, credentials: Arc::clone(credentials), acceptor }))
    }

    /// Connects, and runs the handshake, so that its errors are those of this call. With TLS 1.3, a server that rejects
    /// this side's certificate says so only later: the first read returns the error.
    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxedIo> {
        let io = self.net.connect(host, port).await?;
        let configs = match &self.process {
            Process::Server(credentials) => Some(credentials.subscribe()),
            Process::Client(_) | Process::Fixed(_) => None,
        };
        let (tls, mode) = match &self.process {
            Process::Client(servers) => (servers.current(), ClusterTlsMode::Require),
            Process::Fixed(config) => (Arc::clone(config), ClusterTlsMode::Require),
            Process::Server(credentials) => {
                match (&credentials.current().to_nodes, credentials.source.cluster_mode()) {
                    (None, _) | (_, ClusterTlsMode::Off | ClusterTlsMode::Accept) => return Ok(io),
                    (Some(tls), mode) => (Arc::clone(tls), mode),
                }
            }
        };
        match handshake::connect(io, host, port, tls).await {
            Ok(open) => Ok(match (configs, ServerName::try_from(host.to_owned())) {
                (Some(configs), Ok(name)) => {
                    BoxedIo::new(TrustedConnection::new(open, PeerRole::Server(name), configs))
                }
                _ => BoxedIo::new(open),
            }),
            Err(ConnectError::NoTls(_)) if mode == ClusterTlsMode::Prefer => self.net.connect(host, port).await,
            Err(error) => Err(error.into()),
        }
    }

    fn encrypts(&self) -> bool {
        // A node can have a mode in which it connects without TLS.
        matches!(self.process, Process::Client(_) | Process::Fixed(_))
    }

    fn certificates(&self) -> Vec<CertificateValidity> {
        match &self.process {
            Process::Server(credentials) => credentials.current().certificates.clone(),
            Process::Client(_) | Process::Fixed(_) => Vec::new(),
        }
    }

    fn tls_status(&self) -> TlsStatus {
        let peers = match &self.process {
            Process::Server(credentials) => {
                let configs = credentials.current();
                configs.seen_nodes.verify(&configs)
            }
            Process::Client(_) | Process::Fixed(_) => Vec::new(),
        };
        TlsStatus { reload_error: self.reload_error(), peers }
    }
}
