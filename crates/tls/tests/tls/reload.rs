//! New files while connections are open.

use std::path::PathBuf;
use std::sync::Arc;

use highwater_env::{ListenerRole, Net as _, SystemClock, TcpNet, WallClock as _};
use highwater_tls::{AdvertisedNames, CertificateFiles, ClusterTls, ClusterTlsMode, ReloadOutcome, ServerTls, TlsNet};

use crate::harness::{Ca, DAYS, Echo, broker, client, connect_and_ping, node, node_that_trusts, ping, subject};

#[tokio::test]
async fn certificates_are_renewed_while_connections_are_open() {
    let ca = Ca::new();
    let nodes = [1, 2].map(|id| node(&ca, ca.node(id), ClusterTlsMode::Require));
    let mut echo = Echo::start(&nodes[0], ListenerRole::Nodes).await;
    let mut old = connect_and_ping(&nodes[1], "localhost", echo.port).await.unwrap();
    assert_eq!(subject(echo.seen().await), "CN=broker-2");

    let new = ca.authority.client_certificate("renewed", DAYS).unwrap();
    // A certificate that is only for clients can't be that of a node.
    ca.write("node-2", &new);
    assert!(matches!(nodes[1].reload(), ReloadOutcome::Rejected { repeated: false, .. }));
    connect_and_ping(&nodes[1], "localhost", echo.port).await.unwrap();
    assert_eq!(subject(echo.seen().await), "CN=broker-2");

    let before = nodes[1].certificates();
    ca.write("node-2", &ca.authority.node_certificate(&[broker(20)], &["localhost"], 2 * DAYS).unwrap());
    assert!(matches!(nodes[1].reload(), ReloadOutcome::Replaced));
    assert!(matches!(nodes[1].reload(), ReloadOutcome::Unchanged));
    assert!(
        before[0].not_after < nodes[1].certificates()[0].not_after && before[0].not_after.get() > SystemClock.now_ms()
    );
    connect_and_ping(&nodes[1], "localhost", echo.port).await.unwrap();
    assert_eq!(subject(echo.seen().await), "CN=broker-20");
    ping(&mut old).await.unwrap();
}

/// The order of a change of the CA: all nodes trust both, then all get new certificates, then all trust the new one
/// only.
#[tokio::test]
async fn the_ca_is_replaced_without_a_moment_in_which_nodes_reject_each_other() {
    let old = Ca::new();
    let new = Ca::new();
    let trust = |cas: &[&Ca]| {
        let cas = cas.iter().map(|ca| std::fs::read_to_string(ca.files().certificate).unwrap());
        std::fs::write(old.files().certificate.with_file_name("trusted.pem"), cas.collect::<String>()).unwrap();
    };
    trust(&[&old]);
    let trusted = old.files().certificate.with_file_name("trusted.pem");
    let nodes = [1, 2].map(|id| node_that_trusts(&trusted, old.node(id), ClusterTlsMode::Require));
    let mut echo = Echo::start(&nodes[0], ListenerRole::Nodes).await;
    let renew = |id: u32| {
        let issued = new.authority.node_certificate(&[broker(id)], &["localhost"], DAYS).unwrap();
        old.write(&format!("node-{id}"), &issued);
    };
    let steps: [&dyn Fn(); 4] = [&|| trust(&[&old, &new]), &|| renew(1), &|| renew(2), &|| trust(&[&new])];
    for step in steps {
        step();
        for node in &nodes {
            node.reload();
            connect_and_ping(&nodes[1], "localhost", echo.port).await.unwrap();
            echo.seen().await.unwrap();
        }
    }
    let late = node(&old, old.node(3), ClusterTlsMode::Require);
    connect_and_ping(&late, "localhost", echo.port).await.err().expect("the old CA counts no more");
}

#[tokio::test]
async fn a_broken_file_changes_nothing_and_is_reported() {
    let ca = Ca::new();
    let files = ca.node(1);
    let server = node(&ca, files.clone(), ClusterTlsMode::Require);
    let echo = Echo::start(&server, ListenerRole::Nodes).await;
    let good = std::fs::read(&files.certificate).unwrap();
    let other_key = ca.client("other").key;
    let path = files.certificate.display();
    let broken = [
        (b"-----BEGIN CERTIFICATE-----\nAAAA".to_vec(), format!("{path} has no certificate in PEM format")),
        (std::fs::read(other_key.with_extension("pem")).unwrap(), {
            format!("the key in {} does not belong to the first certificate in {path}", files.key.display())
        }),
    ];
    for (content, text) in broken {
        std::fs::write(&files.certificate, content).unwrap();
        for expected in [false, true] {
            let ReloadOutcome::Rejected { error, repeated } = server.reload() else {
                panic!("a broken file was taken")
            };
            assert_eq!((error.to_string(), repeated), (text.clone(), expected));
        }
        connect_and_ping(&node(&ca, ca.node(2), ClusterTlsMode::Require), "localhost", echo.port).await.unwrap();
    }
    std::fs::remove_file(&files.certificate).unwrap();
    assert!(matches!(server.reload(), ReloadOutcome::Rejected { .. }));
    std::fs::write(&files.certificate, good).unwrap();
    assert!(matches!(server.reload(), ReloadOutcome::Unchanged));
}

#[test]
fn files_that_do_not_fit_together_are_rejected_at_the_start() {
    let ca = Ca::new();
    let other = Ca::named("Other CA");
    let load = |own: CertificateFiles, list: Option<PathBuf>| {
        let ca = ca.files().certificate;
        let mode = ClusterTlsMode::Accept;
        let cluster =
            Some(ClusterTls { own, advertised: AdvertisedNames::default(), ca, revocation_lists: list, mode });
        let loaded = TlsNet::server(Arc::new(TcpNet), ServerTls { cluster, ..ServerTls::default() });
        loaded.err().expect("an error").to_string()
    };
    let foreign = other.node(1);
    let trusted = ca.files().certificate;
    let error = load(foreign.clone(), None);
    assert!(error.starts_with(&format!(
        "the certificate in {} is not signed by a CA in {}",
        foreign.certificate.display(),
        trusted.display()
    )));
    let list = ca.write_text("list.pem", "-----BEGIN X509 CRL-----\nMAA=\n-----END X509 CRL-----\n");
    let error = load(ca.node(1), Some(list.clone()));
    assert!(error.starts_with(&format!("can't use the revocation lists in {}", list.display())), "{error}");
    let own = ca.node(1);
    let revoked = ca.authority.revocation_list(&[&std::fs::read_to_string(&own.certificate).unwrap()], 1).unwrap();
    let error = load(own.clone(), Some(ca.write_text("list.pem", &revoked)));
    assert_eq!(error, format!("the certificate in {} is revoked", own.certificate.display()));
}

#[tokio::test]
async fn a_client_process_binds_no_port() {
    let ca = Ca::new();
    assert!(client(&ca, None).bind(ListenerRole::Nodes, "127.0.0.1", 0).await.is_err());
}
