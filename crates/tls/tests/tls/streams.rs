//! Connections that are slow, large or shared by two tasks.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use async_trait::async_trait;
use highwater_env::{BoxedIo, Listener, ListenerRole, Net, TcpNet};
use highwater_tls::{ClientAuth, ClientTls, ServerTls, TlsNet};
use parking_lot::Mutex;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio_rustls::TlsConnector;

use crate::harness::{Ca, DEADLINE, Echo, client, connect_and_ping, server};

const CLIENTS: ListenerRole<'_> = ListenerRole::Clients("SSL");

#[tokio::test]
async fn a_silent_client_and_one_in_the_middle_of_its_handshake_hold_up_nobody() {
    let ca = Ca::new();
    let echo = Echo::start(&server(ca.node(1), ClientAuth::None), CLIENTS).await;
    let _silent = TcpNet.connect("127.0.0.1", echo.port).await.unwrap();
    let mut slow = TcpNet.connect("127.0.0.1", echo.port).await.unwrap();
    slow.write_all(&[22, 3, 1]).await.unwrap();
    connect_and_ping(&client(&ca, None), "localhost", echo.port).await.unwrap();
}

#[tokio::test]
async fn a_connection_can_be_written_by_one_task_and_read_by_another_from_the_start() {
    let ca = Ca::new();
    let mut listener = server(ca.node(1), ClientAuth::None).bind(CLIENTS, "127.0.0.1", 0).await.unwrap();
    let port = listener.port();
    let tcp = TcpNet.connect("127.0.0.1", port).await.unwrap();
    let (mut reader, mut writer) = tokio::io::split(listener.accept().await.unwrap());
    // Both tasks wait for the handshake before the client begins it.
    let read = tokio::spawn(async move { reader.read_u8().await.unwrap() });
    let write = tokio::spawn(async move {
        writer.write_u8(1).await.unwrap();
        writer.flush().await.unwrap();
        writer
    });
    tokio::task::yield_now().await;
    let connector = TlsConnector::from(Arc::new(config(&ca, &TLS13)));
    let mut client = connector.connect(ServerName::try_from("localhost").unwrap(), tcp).await.unwrap();
    client.write_u8(2).await.unwrap();
    let all = async { (client.read_u8().await.unwrap(), read.await.unwrap(), write.await.is_ok()) };
    assert_eq!(tokio::time::timeout(DEADLINE, all).await.expect("no task was forgotten"), (1, 2, true));
}

fn config(ca: &Ca, version: &'static rustls::SupportedProtocolVersion) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca.files().certificate).unwrap()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    config.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots).with_no_client_auth()
}

/// Kafka clients state no protocol by ALPN, and gRPC clients reject a server that does not respond with `h2`.
#[tokio::test]
async fn clients_with_tls_1_2_and_1_3_get_aes_128_gcm_and_the_protocol_that_they_ask_for() {
    let ca = Ca::new();
    let echo = Echo::start(&server(ca.node(1), ClientAuth::None), CLIENTS).await;
    let suites = [
        (&TLS12, CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
        (&TLS13, CipherSuite::TLS13_AES_128_GCM_SHA256),
    ];
    for (version, suite) in suites {
        for protocol in [None, Some(b"h2".to_vec()), Some(b"http/1.1".to_vec())] {
            let mut config = config(&ca, version);
            config.alpn_protocols = protocol.clone().into_iter().collect();
            let tcp = TcpNet.connect("127.0.0.1", echo.port).await.unwrap();
            let name = ServerName::try_from("127.0.0.1").unwrap();
            let mut client = TlsConnector::from(Arc::new(config)).connect(name, tcp).await.unwrap();
            client.write_u8(3).await.unwrap();
            assert_eq!(client.read_u8().await.unwrap(), 3);
            let session = client.get_ref().1;
            assert_eq!(session.negotiated_cipher_suite().unwrap().suite(), suite);
            assert_eq!(session.alpn_protocol(), protocol.as_deref());
        }
    }
}

/// Prometheus offers both protocols, and the metrics are served by HTTP/1.1 only.
#[tokio::test]
async fn monitoring_gets_http_1_1_also_if_it_offers_http_2() {
    let ca = Ca::new();
    let tls = ServerTls { monitoring: Some(ca.node(1)), ..ServerTls::default() };
    let net = TlsNet::server(Arc::new(TcpNet), tls).unwrap();
    let echo = Echo::start(&net, ListenerRole::Monitoring).await;
    let mut config = config(&ca, &TLS13);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let tcp = TcpNet.connect("127.0.0.1", echo.port).await.unwrap();
    let name = ServerName::try_from("127.0.0.1").unwrap();
    let client = TlsConnector::from(Arc::new(config)).connect(name, tcp).await.unwrap();
    assert_eq!(client.get_ref().1.alpn_protocol(), Some(b"http/1.1".as_slice()));
}

/// TCP that keeps a copy of what is written to connections.
#[derive(Clone, Default)]
struct Tapped(Arc<Mutex<Vec<u8>>>);

struct TappedIo(BoxedIo, Tapped);

#[async_trait]
impl Net for Tapped {
    async fn bind(&self, role: ListenerRole<'_>, host: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        TcpNet.bind(role, host, port).await
    }
    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxedIo> {
        Ok(BoxedIo::new(TappedIo(TcpNet.connect(host, port).await?, self.clone())))
    }
}

impl AsyncRead for TappedIo {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for TappedIo {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.0).poll_write(cx, buf);
        if let Poll::Ready(Ok(length)) = written {
            self.1.0.lock().extend_from_slice(&buf[..length]);
        }
        written
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[tokio::test]
async fn many_small_pieces_are_written_in_full_records() {
    const PIECE: usize = 1000;
    const PIECES: usize = 128;
    let ca = Ca::new();
    let mut listener = server(ca.node(1), ClientAuth::None).bind(CLIENTS, "127.0.0.1", 0).await.unwrap();
    let port = listener.port();
    let received = tokio::spawn(async move {
        let mut received = vec![0; PIECE * PIECES];
        listener.accept().await.unwrap().read_exact(&mut received).await.unwrap();
        received
    });
    let tapped = Tapped::default();
    let config = ClientTls { ca: Some(ca.files().certificate), own: None };
    let mut connection =
        TlsNet::client(Arc::new(tapped.clone()), config).unwrap().connect("localhost", port).await.unwrap();
    tapped.0.lock().clear();

    assert!(connection.is_write_vectored());
    let sent: Vec<u8> = (0..PIECE * PIECES).map(|at| (at / 7) as u8).collect();
    let pieces: Vec<IoSlice<'_>> = sent.chunks(PIECE).map(IoSlice::new).collect();
    assert_eq!(connection.write_vectored(&pieces).await.unwrap(), sent.len(), "they are encrypted together");
    connection.flush().await.unwrap();
    assert_eq!(received.await.unwrap(), sent);

    let written = tapped.0.lock();
    let mut records = Vec::new();
    let mut at = 0;
    while at < written.len() {
        let length = usize::from(u16::from_be_bytes([written[at + 3], written[at + 4]]));
        records.push(length);
        at += 5 + length;
    }
    // 128,000 bytes are seven records of nearly 16 KiB and a shorter one.
    assert_eq!(records.len(), 8, "{records:?}");
}
