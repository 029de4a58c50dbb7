//! Certificates in a temporary directory, and a server that tells who has connected.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use highwater_env::{BoxedIo, CertificateNames, ListenerRole, Net, TcpNet};
use highwater_tls::{
    AdvertisedNames, Authority, CertificateFiles, ClientAuth, ClientListener, ClientTls, ClusterTls, ClusterTlsMode,
    IssuedCertificate, ListenerTls, ServerTls, TlsNet,
};
use highwater_types::{BrokerId, NodeName};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;

/// The test fails if something takes longer.
pub const DEADLINE: Duration = Duration::from_secs(30);
pub const DAYS: u32 = 10;

/// A CA whose files are in a temporary directory.
pub struct Ca {
    pub authority: Authority,
    directory: TempDir,
}

impl Ca {
    pub fn new() -> Self {
        Self::named("Test CA")
    }

    pub fn named(name: &str) -> Self {
        let directory = TempDir::new().unwrap();
        let (authority, issued) = Authority::create(name, DAYS).unwrap();
        issued.write(&files(directory.path(), "ca")).unwrap();
        Self { authority, directory }
    }

    pub fn files(&self) -> CertificateFiles {
        files(self.directory.path(), "ca")
    }

    /// Writes a certificate into the directory, over an older one of that name.
    pub fn write(&self, name: &str, issued: &IssuedCertificate) -> CertificateFiles {
        let files = files(self.directory.path(), name);
        std::fs::write(&files.certificate, &issued.certificate).unwrap();
        std::fs::write(&files.key, &issued.key).unwrap();
        files
    }

    pub fn node(&self, id: u32) -> CertificateFiles {
        let issued = self.authority.node_certificate(&[broker(id)], &["localhost", "127.0.0.1"], DAYS).unwrap();
        self.write(&format!("node-{id}"), &issued)
    }

    pub fn client(&self, user: &str) -> CertificateFiles {
        self.write(user, &self.authority.client_certificate(user, DAYS).unwrap())
    }

    /// Writes a text file, and returns its path.
    pub fn write_text(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }
}

pub fn broker(id: u32) -> NodeName {
    NodeName::Broker(BrokerId::new(id))
}

fn files(directory: &Path, name: &str) -> CertificateFiles {
    CertificateFiles { certificate: directory.join(format!("{name}.pem")), key: directory.join(format!("{name}.key")) }
}

/// The network of a node.
pub fn node(ca: &Ca, own: CertificateFiles, mode: ClusterTlsMode) -> TlsNet {
    node_that_trusts(&ca.files().certificate, own, mode)
}

/// The network of a node that trusts the CAs in a file.
pub fn node_that_trusts(ca: &Path, own: CertificateFiles, mode: ClusterTlsMode) -> TlsNet {
    let cluster =
        ClusterTls { own, advertised: AdvertisedNames::default(), ca: ca.to_owned(), revocation_lists: None, mode };
    TlsNet::server(Arc::new(TcpNet), ServerTls { cluster: Some(cluster), ..ServerTls::default() }).unwrap()
}

/// The network of a server with one listener for clients, which has the name `SSL`.
pub fn server(own: CertificateFiles, client_auth: ClientAuth) -> TlsNet {
    let listener = ClientListener::Tls(ListenerTls { own, advertised: AdvertisedNames::default(), client_auth });
    let clients = [("SSL".to_owned(), listener)].into();
    TlsNet::server(Arc::new(TcpNet), ServerTls { clients, ..ServerTls::default() }).unwrap()
}

pub fn client(ca: &Ca, own: Option<CertificateFiles>) -> TlsNet {
    TlsNet::client(Arc::new(TcpNet), ClientTls { ca: Some(ca.files().certificate), own }).unwrap()
}

/// What the server has seen of one connection: the names in the client's certificate, or why it failed.
pub type Seen = Result<Option<CertificateNames>, String>;

/// A server that sends back what it receives.
pub struct Echo {
    pub port: u16,
    seen: mpsc::UnboundedReceiver<Seen>,
}

impl Echo {
    pub async fn start(net: &dyn Net, role: ListenerRole<'_>) -> Self {
        let mut listener = net.bind(role, "127.0.0.1", 0).await.unwrap();
        let port = listener.port();
        let (to, seen) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok(connection) = listener.accept().await {
                tokio::spawn(echo(connection, to.clone()));
            }
        });
        Self { port, seen }
    }

    /// Waits until a connection has sent its first byte, or has failed.
    pub async fn seen(&mut self) -> Seen {
        tokio::time::timeout(DEADLINE, self.seen.recv()).await.expect("a connection in time").expect("the server runs")
    }
}

async fn echo(mut connection: BoxedIo, seen: mpsc::UnboundedSender<Seen>) {
    let mut first = true;
    loop {
        let read = connection.read_u8().await;
        let at_end = read.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::UnexpectedEof);
        if std::mem::take(&mut first) && !at_end {
            // The test may be over.
            let _ = seen.send(match &read {
                Ok(_) => Ok(connection.peer().certificate().cloned()),
                Err(error) => Err(error.to_string()),
            });
        }
        let Ok(byte) = read else { return };
        if connection.write_u8(byte).await.is_err() || connection.flush().await.is_err() {
            return;
        }
    }
}

/// Sends a byte on an open connection, and waits until it comes back.
pub async fn ping(connection: &mut BoxedIo) -> Result<(), String> {
    let response = async {
        connection.write_u8(7).await?;
        connection.flush().await?;
        connection.read_u8().await
    };
    let response = tokio::time::timeout(DEADLINE, response).await.expect("a response in time");
    response.map(|byte| assert_eq!(byte, 7)).map_err(|error| error.to_string())
}

/// Connects, and sends a byte there and back.
pub async fn connect_and_ping(net: &dyn Net, host: &str, port: u16) -> Result<BoxedIo, String> {
    let connected = tokio::time::timeout(DEADLINE, net.connect(host, port)).await.expect("a connection in time");
    let mut connection = connected.map_err(|error| error.to_string())?;
    ping(&mut connection).await.map(|()| connection)
}

pub fn subject(seen: Seen) -> String {
    seen.unwrap().expect("a certificate").subject
}
