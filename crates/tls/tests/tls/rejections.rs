//! What both sides say when a connection is refused.

use std::sync::Arc;
use std::time::{Duration, Instant};

use highwater_env::{ListenerRole, Net, RejectionWatch, TcpNet};
use highwater_tls::{AdvertisedNames, ClientAuth, ClusterTls, ClusterTlsMode, ServerTls, TlsNet};
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::PrivateKeyDer;
use tokio::io::AsyncWriteExt as _;
use tokio_rustls::TlsAcceptor;

use crate::harness::{Ca, Echo, broker, client, connect_and_ping, node, server};

const CLIENTS: ListenerRole<'_> = ListenerRole::Clients("SSL");

fn required(ca: &Ca) -> ClientAuth {
    ClientAuth::Required { ca: ca.files().certificate, revocation_lists: None }
}

/// Connects to a server of `net`, and returns the error of the client and that of the server.
async fn rejected(net: &TlsNet, role: ListenerRole<'_>, client: &dyn Net) -> [String; 2] {
    let mut echo = Echo::start(net, role).await;
    let error = connect_and_ping(client, "localhost", echo.port).await.err().expect("an error");
    [error.replace(&echo.port.to_string(), "PORT"), echo.seen().await.expect_err("an error")]
}

#[tokio::test]
async fn a_server_of_an_unknown_ca_is_rejected() {
    let ca = Ca::new();
    let foreign = Ca::named("Other CA");
    let errors = rejected(&server(ca.node(1), ClientAuth::None), CLIENTS, &client(&foreign, None)).await;
    assert_eq!(
        errors,
        [
            "the certificate of localhost:PORT is signed by an unknown CA",
            "the client at 127.0.0.1 does not know the CA of the certificate that it was shown",
        ]
    );
}

/// The test asserts only a least time, so a slow machine can't make it fail.
#[tokio::test]
async fn a_client_whose_handshakes_fail_is_slowed_down_and_others_at_its_address_still_connect() {
    let ca = Ca::new();
    let foreign = Ca::named("Other CA");
    let mut echo = Echo::start(&server(ca.node(1), ClientAuth::None), CLIENTS).await;
    let failing = client(&foreign, None);
    let began = Instant::now();
    for _ in 0..5 {
        assert!(connect_and_ping(&failing, "127.0.0.1", echo.port).await.is_err());
        echo.seen().await.unwrap_err();
    }
    assert!(began.elapsed() >= Duration::from_millis(400), "all handshakes but the first wait for 100 ms");
    connect_and_ping(&client(&ca, None), "127.0.0.1", echo.port).await.unwrap();
}

#[tokio::test]
async fn a_server_whose_ca_only_has_the_name_of_the_known_one_is_rejected() {
    let ca = Ca::new();
    let other = Ca::new();
    let [error, _] = rejected(&server(other.node(1), ClientAuth::None), CLIENTS, &client(&ca, None)).await;
    let problem = "is not signed by the CA that it names; another CA may have the same name";
    assert_eq!(error, format!("the certificate of localhost:PORT {problem}"));
}

#[tokio::test]
async fn a_client_of_an_unknown_ca_is_rejected_and_hears_why() {
    let ca = Ca::new();
    let foreign = Ca::named("Other CA");
    let client = client(&ca, Some(foreign.client("mallory")));
    let errors = rejected(&server(ca.node(1), required(&ca)), CLIENTS, &client).await;
    assert_eq!(
        errors,
        [
            "localhost:PORT does not know the CA of the certificate that it was shown",
            "the certificate of the client at 127.0.0.1 is signed by an unknown CA",
        ]
    );
}

#[tokio::test]
async fn a_client_without_a_certificate_is_rejected_where_one_is_required() {
    let ca = Ca::new();
    let errors = rejected(&server(ca.node(1), required(&ca)), CLIENTS, &client(&ca, None)).await;
    let expected = [
        "localhost:PORT requires a client certificate, but none was presented",
        "the client at 127.0.0.1 presented no certificate, but one is required",
    ];
    assert_eq!(errors, expected);
    let node = node(&ca, ca.node(1), ClusterTlsMode::Require);
    assert_eq!(rejected(&node, ListenerRole::Nodes, &client(&ca, None)).await, expected);
}

#[tokio::test]
async fn a_port_for_nodes_rejects_a_user_whose_certificate_is_of_the_ca_of_the_nodes() {
    let ca = Ca::new();
    let node = node(&ca, ca.node(1), ClusterTlsMode::Require);
    let [_, error] = rejected(&node, ListenerRole::Nodes, &client(&ca, Some(ca.client("alice")))).await;
    let expected = "this port is for nodes, and the certificate of the client at 127.0.0.1 names none: it is for \
                    \"CN=alice\", and has no URI such as highwater://broker/1";
    assert_eq!(error, expected);
    // `highwater health` is a client with the certificate of a node.
    let echo = Echo::start(&node, ListenerRole::Nodes).await;
    connect_and_ping(&client(&ca, Some(ca.node(2))), "localhost", echo.port).await.unwrap();
}

#[tokio::test]
async fn a_rejection_after_the_handshake_of_the_client_is_known_as_one_and_a_broken_connection_is_none() {
    let ca = Ca::new();
    let watched = RejectionWatch::new(Arc::new(client(&ca, None)));
    rejected(&server(ca.node(1), required(&ca)), CLIENTS, &watched).await;
    let rejection = watched.rejection().expect("a rejection").to_string();
    assert!(rejection.ends_with("requires a client certificate, but none was presented"), "{rejection}");

    let watched = RejectionWatch::new(Arc::new(client(&ca, None)));
    let mut listener = TcpNet.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
    let port = listener.port();
    let (connected, ()) = tokio::join!(watched.connect("localhost", port), async {
        drop(listener.accept().await.unwrap());
    });
    assert!(connected.is_err());
    assert_eq!(watched.rejection(), None);
}

#[tokio::test]
async fn a_host_that_is_not_in_the_certificate_is_rejected_and_the_error_lists_those_that_are() {
    let ca = Ca::new();
    let issued = ca.authority.node_certificate(&[broker(1)], &["broker-1.example", "10.0.0.1"], 1).unwrap();
    let server = server(ca.write("other", &issued), ClientAuth::None);
    let errors = rejected(&server, CLIENTS, &client(&ca, None)).await;
    assert_eq!(
        errors,
        [
            "the certificate of localhost:PORT is not valid for localhost; it names broker-1.example, 10.0.0.1",
            "the client at 127.0.0.1 rejects the certificate that it was shown: BadCertificate",
        ]
    );
}

#[tokio::test]
async fn a_revoked_client_is_rejected_once_the_list_is_read() {
    let ca = Ca::new();
    let alice = ca.client("alice");
    let bob = ca.client("bob");
    let list = |revoked: &[&str]| ca.write_text("revoked.pem", &ca.authority.revocation_list(revoked, 1).unwrap());
    let client_auth = ClientAuth::Required { ca: ca.files().certificate, revocation_lists: Some(list(&[])) };
    let server = server(ca.node(1), client_auth);
    let echo = Echo::start(&server, CLIENTS).await;
    connect_and_ping(&client(&ca, Some(alice.clone())), "localhost", echo.port).await.unwrap();

    list(&[&std::fs::read_to_string(&alice.certificate).unwrap()]);
    server.reload();
    let errors = rejected(&server, CLIENTS, &client(&ca, Some(alice))).await;
    assert_eq!(
        errors,
        [
            "localhost:PORT says that the certificate that it was shown is revoked",
            "the certificate of the client at 127.0.0.1 is revoked",
        ]
    );
    connect_and_ping(&client(&ca, Some(bob)), "localhost", echo.port).await.unwrap();
}

#[tokio::test]
async fn plaintext_to_a_port_with_tls_is_rejected() {
    let ca = Ca::new();
    let mut echo = Echo::start(&server(ca.node(1), ClientAuth::None), CLIENTS).await;
    connect_and_ping(&TcpNet, "localhost", echo.port).await.err().expect("an error");
    assert_eq!(echo.seen().await.unwrap_err(), "the client at 127.0.0.1 does not speak TLS, and this port does");
}

#[tokio::test]
async fn a_client_that_gives_up_during_the_handshake_is_named() {
    let ca = Ca::new();
    let mut echo = Echo::start(&server(ca.node(1), ClientAuth::None), CLIENTS).await;
    let mut connection = TcpNet.connect("127.0.0.1", echo.port).await.unwrap();
    connection.write_all(&[22, 3, 1]).await.unwrap();
    connection.shutdown().await.unwrap();
    assert_eq!(
        echo.seen().await.unwrap_err(),
        "the client at 127.0.0.1 closed the connection during the TLS handshake"
    );
}

#[tokio::test]
async fn tls_to_a_plaintext_port_is_rejected() {
    let ca = Ca::new();
    let client = client(&ca, None);
    // The echo server responds with the first byte of the handshake, which looks like TLS. So another response is
    // needed.
    let mut listener = TcpNet.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
    let port = listener.port();
    let serve = async {
        drop(listener.accept().await.unwrap());
        let mut connection = listener.accept().await.unwrap();
        connection.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        connection
    };
    let connect = async {
        [client.connect("localhost", port).await, client.connect("localhost", port).await]
            .map(|rejected| rejected.err().expect("an error").to_string())
    };
    let (_connection, errors) = tokio::join!(serve, connect);
    assert_eq!(
        errors,
        [
            format!(
                "localhost:{port} closed the connection when TLS began; it does not speak TLS, or has too many \
                 connections"
            ),
            format!("localhost:{port} does not speak TLS"),
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn a_server_that_does_not_respond_is_given_up() {
    let ca = Ca::new();
    let listener = TcpNet.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
    let error = client(&ca, None).connect("localhost", listener.port()).await.err().expect("an error").to_string();
    assert_eq!(
        error,
        format!("localhost:{} accepted a connection, but did not respond when TLS began", listener.port())
    );
}

/// Creates a certificate for `localhost` that expired in 2020, and its key.
fn expired(ca: &Ca) -> (rcgen::Certificate, KeyPair) {
    let files = ca.files();
    let key = KeyPair::from_pem(&std::fs::read_to_string(files.key).unwrap()).unwrap();
    let mut authority = CertificateParams::default();
    authority.distinguished_name = rcgen::DistinguishedName::new();
    authority.distinguished_name.push(rcgen::DnType::CommonName, "Test CA");
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.not_before = rcgen::date_time_ymd(2019, 1, 1);
    params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let own = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&own, &Issuer::new(authority, key)).unwrap();
    (certificate, own)
}

#[tokio::test]
async fn an_expired_certificate_is_rejected_when_it_is_loaded_and_when_a_server_shows_it() {
    let ca = Ca::new();
    let (certificate, key) = expired(&ca);
    let path = ca.write_text("expired.pem", &certificate.pem());
    let own = highwater_tls::CertificateFiles {
        certificate: path.clone(),
        key: ca.write_text("expired.key", &key.serialize_pem()),
    };
    let cluster = ClusterTls {
        own,
        advertised: AdvertisedNames::default(),
        ca: ca.files().certificate,
        revocation_lists: None,
        mode: ClusterTlsMode::Accept,
    };
    let loaded = TlsNet::server(Arc::new(TcpNet), ServerTls { cluster: Some(cluster), ..ServerTls::default() });
    let error = loaded.err().expect("an error").to_string();
    assert_eq!(error, format!("the certificate in {} expired on 2020-01-01 00:00:00 UTC", path.display()));

    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let acceptor = TlsAcceptor::from(Arc::new(config.with_single_cert(vec![certificate.der().clone()], key).unwrap()));
    let mut listener = TcpNet.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
    let port = listener.port();
    tokio::spawn(async move { acceptor.accept(listener.accept().await.unwrap()).await.map(drop) });
    let error = connect_and_ping(&client(&ca, None), "localhost", port).await.err().expect("an error");
    assert_eq!(error, format!("the certificate of localhost:{port} expired on 2020-01-01 00:00:00 UTC"));
}

#[tokio::test]
async fn a_listener_that_the_configuration_does_not_name_is_not_bound() {
    let ca = Ca::new();
    let server = server(ca.node(1), ClientAuth::None);
    let bound = server.bind(ListenerRole::Clients("SLL"), "127.0.0.1", 0).await;
    let error = bound.err().expect("an error").to_string();
    assert_eq!(error, "the configuration does not say whether the listener \"SLL\" has TLS");
}
