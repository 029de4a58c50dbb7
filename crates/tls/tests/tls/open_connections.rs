//! Open connections whose peer's certificate is no longer valid.

use std::sync::Arc;
use std::time::Duration;

use highwater_env::{BoxedIo, ListenerRole, Net as _, TcpNet};
use highwater_tls::{
    AdvertisedNames, ClientAuth, ClientTls, ClusterTls, ClusterTlsMode, ReloadOutcome, ServerTls, TlsNet,
};
use time::OffsetDateTime;
use tokio::io::AsyncReadExt as _;

use crate::harness::{Ca, Echo, broker, client, connect_and_ping, node, node_that_trusts, ping, server};
use crate::pki::{Signer, broker_params, params};

const CLIENTS: ListenerRole<'_> = ListenerRole::Clients("SSL");

/// Waits until an idle connection is closed.
async fn closed(connection: &mut BoxedIo) {
    let read = tokio::time::timeout(Duration::from_secs(60), connection.read_u8()).await;
    read.expect("the connection is closed in time").unwrap_err();
}

#[tokio::test]
async fn the_idle_connection_of_a_revoked_client_is_closed() {
    let ca = Ca::new();
    let alice = ca.client("alice");
    let bob = ca.client("bob");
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
    let dir = Ca::new();
    let signer = Signer::new("Clients", None, 2900);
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
    let kept = Ca::new();
    let removed = Ca::named("Removed CA");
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

#[tokio::test]
async fn a_node_whose_certificate_has_expired_still_applies_a_revocation_and_reports_the_revoked_node() {
    let dir = Ca::new();
    let signer = Signer::new("Cluster", None, 2900);
    let ca = dir.write_text("cluster.pem", &signer.pem);
    let revocation_lists = Some(dir.write_text("revoked.pem", &signer.revoke(1, 1, &[])));
    let mut other = broker_params(2);
    other.serial_number = Some(7.into());
    let other = node_that_trusts(&ca, dir.write("other", &signer.issue(&other, "")), ClusterTlsMode::Require);
    // On a busy machine, a short-lived certificate can expire before the handshake.
    for seconds in [1, 4, 30] {
        let mut own = broker_params(1);
        let not_after = OffsetDateTime::now_utc() + Duration::from_secs(seconds);
        own.not_after = not_after;
        let cluster = Some(ClusterTls {
            own: dir.write("own", &signer.issue(&own, "")),
            advertised: AdvertisedNames::default(),
            ca: ca.clone(),
            revocation_lists: revocation_lists.clone(),
            mode: ClusterTlsMode::Require,
        });
        let Ok(this) = TlsNet::server(Arc::new(TcpNet), ServerTls { cluster, ..ServerTls::default() }) else {
            continue;
        };
        let echo = Echo::start(&this, ListenerRole::Nodes).await;
        let Ok(mut connection) = connect_and_ping(&other, "localhost", echo.port).await else { continue };
        // A certificate is valid throughout its last second.
        while OffsetDateTime::now_utc() <= not_after + Duration::from_secs(1) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let peers = || Vec::from_iter(this.tls_status().peers.into_iter().map(|peer| (peer.node, peer.problem)));
        assert_eq!(peers(), [(broker(2), None)]);
        ping(&mut connection).await.unwrap();

        dir.write_text("revoked.pem", &signer.revoke(2, 2, &[7]));
        assert!(matches!(this.reload(), ReloadOutcome::Replaced));
        closed(&mut connection).await;
        assert_eq!(peers(), [(broker(2), Some("is revoked".to_owned()))]);
        return;
    }
    panic!("the other node could not connect");
}
