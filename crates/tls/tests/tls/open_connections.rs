//! Open connections whose peer's certificate is no longer valid.

use std::sync::Arc;
use std::time::Duration;

use highwater_env::{BoxedIo, ListenerRole, TcpNet};
use highwater_tls::{ClientAuth, ClientTls, ClusterTlsMode, TlsNet};
use time::OffsetDateTime;
use tokio::io::AsyncReadExt as _;

use crate::harness::{Ca, Echo, client, connect_and_ping, node, node_that_trusts, ping, server};
use crate::pki::{Signer, params};

const CLIENTS: ListenerRole<'_> = ListenerRole::Clients("SSL");

/// Waits until an idle connection is closed.
async fn closed(connection: &mut BoxedIo) {
    let read = tokio::time::timeout(Duration::from_secs(60), connection.read_u8()).await;
    read.expect("the connection is closed in time").unwrap_err();
}

#[tokio::test]
async fn the_idle_connection_of_a_revoked_client_is_closed() {
    let ca = Ca::new();
    let (alice, bob) = (ca.client("alice"), ca.client("bob"));
    let list = |revoked: &[&str]| ca.write_text("revoked.pem", &ca.authority.revocation_list(revoked, 1).unwrap());
    let client_auth = ClientAuth::Requested { ca: ca.files().certificate, revocation_lists: Some(list(&[])) };
    let server = server(ca.node(1), client_auth);
    let echo = Echo::start(&server, CLIENTS).await;
    let connect = async |own| connect_and_ping(&client(&ca, own), "localhost", echo.port).await.unwrap();
    let mut revoked = connect(Some(alice.clone())).await;
    let others = [connect(Some(bob)).await, connect(None).await];

    list(&[&std::fs::read_to_string(&alice.certificate).unwrap()]);
    server.reload();
    closed(&mut revoked).await;
    for mut other in others {
        ping(&mut other).await.unwrap();
    }
}

#[tokio::test]
async fn a_connection_is_closed_when_the_certificate_of_its_client_expires() {
    let (dir, signer) = (Ca::new(), Signer::new("Clients", None, 2900));
    let ca = dir.write_text("clients.pem", &signer.pem);
    let server = server(dir.node(1), ClientAuth::Required { ca, revocation_lists: None });
    let echo = Echo::start(&server, CLIENTS).await;
    // On a busy machine, a short-lived certificate can expire before the handshake.
    for seconds in [1, 4, 30] {
        let mut alice = params("alice");
        alice.not_after = OffsetDateTime::now_utc() + Duration::from_secs(seconds);
        let tls =
            ClientTls { ca: Some(dir.files().certificate), own: Some(dir.write("alice", &signer.issue(&alice, ""))) };
        let Ok(client) = TlsNet::client(Arc::new(TcpNet), tls) else { continue };
        if let Ok(mut connection) = connect_and_ping(&client, "localhost", echo.port).await {
            return closed(&mut connection).await;
        }
    }
    panic!("the client could not connect");
}

#[tokio::test]
async fn a_node_closes_its_connections_in_both_directions_to_a_node_whose_ca_is_removed() {
    let (kept, removed) = (Ca::new(), Ca::named("Removed CA"));
    let pem = |ca: &Ca| std::fs::read_to_string(ca.files().certificate).unwrap();
    let both = kept.write_text("both.pem", &(pem(&kept) + &pem(&removed)));
    let this = node_that_trusts(&both, kept.node(1), ClusterTlsMode::Require);
    let other = node_that_trusts(&both, removed.node(2), ClusterTlsMode::Require);
    let friend = node(&kept, kept.node(3), ClusterTlsMode::Require);
    let [here, there] = [Echo::start(&this, ListenerRole::Nodes).await, Echo::start(&other, ListenerRole::Nodes).await];
    let mut incoming = connect_and_ping(&other, "localhost", here.port).await.unwrap();
    let mut outgoing = connect_and_ping(&this, "localhost", there.port).await.unwrap();
    let mut trusted = connect_and_ping(&friend, "localhost", here.port).await.unwrap();

    kept.write_text("both.pem", &pem(&kept));
    this.reload();
    closed(&mut incoming).await;
    closed(&mut outgoing).await;
    ping(&mut trusted).await.unwrap();
}
