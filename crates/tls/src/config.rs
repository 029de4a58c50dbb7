//! Which connections are encrypted, and by which files. All files are in PEM format.

use std::collections::BTreeMap;
use std::path::PathBuf;

use highwater_types::NodeName;

/// A certificate and its private key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate, followed by those of the intermediate CAs that lead to the root.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// The names by which others know a server. A renewed certificate is rejected if it lacks one of them that the
/// certificate in use has, because connections that work would fail. Other names may change freely.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AdvertisedNames {
    /// The broker and the controller in this process.
    pub nodes: Vec<NodeName>,
    /// The DNS names and IP addresses that others connect to.
    pub hosts: Vec<String>,
}

/// TLS of a server process, which has listeners and connects to other nodes.
#[derive(Debug, Clone, Default)]
pub struct ServerTls {
    /// TLS between nodes. `None`: all connections between nodes are plaintext.
    pub cluster: Option<ClusterTls>,
    /// The listeners for clients, by name. A listener that is not here can't be bound, so that a misspelled name does
    /// not open a plaintext port.
    pub clients: BTreeMap<String, ClientListener>,
    /// The certificate for Prometheus and health checks, which need none themselves. `None`: plaintext.
    pub monitoring: Option<CertificateFiles>,
}

/// Mutual TLS between the brokers and controllers of one cluster.
#[derive(Debug, Clone)]
pub struct ClusterTls {
    /// The node's certificate. It is for servers and for clients.
    pub own: CertificateFiles,
    pub advertised: AdvertisedNames,
    /// The CAs that sign the certificates of nodes. They must sign no others: every certificate of theirs can connect
    /// as a node.
    pub ca: PathBuf,
    /// The lists of revoked certificates.
    pub revocation_lists: Option<PathBuf>,
    pub mode: ClusterTlsMode,
}

/// The steps by which a running cluster moves from plaintext to TLS. All nodes take a step, one after the other, before
/// the first node takes the next one.
///
/// Example: nodes 1 and 2 are at `Accept`. Node 1 restarts with `Prefer`, and connects to node 2 with TLS, which node 2
/// accepts. Node 2 still connects to node 1 in plaintext, which node 1 accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterTlsMode {
    /// Accepts and opens plaintext connections only.
    Off,
    /// Accepts both, and opens plaintext connections.
    Accept,
    /// Accepts both, and opens TLS connections. Opens a plaintext connection to a node that does not speak TLS.
    Prefer,
    /// Accepts and opens TLS connections only.
    Require,
}

/// The encryption of a listener for clients.
#[derive(Debug, Clone)]
pub enum ClientListener {
    Plaintext,
    Tls(ListenerTls),
}

/// TLS of a listener.
#[derive(Debug, Clone)]
pub struct ListenerTls {
    /// The node's certificate, or one of any CA for this listener alone.
    pub own: CertificateFiles,
    pub advertised: AdvertisedNames,
    pub client_auth: ClientAuth,
}

/// The rule for certificates of clients: which CAs must sign them, and the lists of revoked ones.
#[derive(Debug, Clone)]
pub enum ClientAuth {
    /// Clients are not asked for a certificate.
    None,
    /// Clients may connect without a certificate. One that they show must be valid.
    Requested { ca: PathBuf, revocation_lists: Option<PathBuf> },
    /// Clients without a valid certificate can't connect.
    Required { ca: PathBuf, revocation_lists: Option<PathBuf> },
}

/// TLS of a client process, which opens connections and has no listeners.
#[derive(Debug, Clone, Default)]
pub struct ClientTls {
    /// The CAs that sign the certificates of servers. `None`: the CAs that the operating system trusts.
    pub ca: Option<PathBuf>,
    /// The client's certificate. `None`: the client shows none.
    pub own: Option<CertificateFiles>,
}
