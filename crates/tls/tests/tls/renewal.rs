//! All files of a node are validated together, and replaced together or not at all.

use std::path::PathBuf;
use std::sync::Arc;

use highwater_env::{ListenerRole, Net as _, TcpNet};
use highwater_tls::{
    AdvertisedNames, ClientAuth, ClientListener, ClientTls, ClusterTls, ClusterTlsMode, IssuedCertificate, ListenerTls,
    ReloadOutcome, ServerTls, TlsNet,
};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, date_time_ymd};

use crate::harness::{Ca, Echo, broker, connect_and_ping};
use crate::pki::{Signer, broker_params, params};

/// Broker 1. Its listener `SHARED` presents the node's certificate, and `PUBLIC` one of another CA. Both certificates
/// have an intermediate CA.
struct Node {
    dir: Ca,
    net: TlsNet,
    cluster: Signer,
    public: Signer,
    public_root: Signer,
    /// The roots of `cluster` and `public`.
    roots: [PathBuf; 2],
}

impl Node {
    fn start() -> Self {
        let dir = Ca::new();
        let cluster_root = Signer::new("Cluster", None, 2901);
        let public_root = Signer::new("Public", None, 2902);
        let cluster = Signer::new("Cluster issuing", Some(&cluster_root), 2903);
        let public = Signer::new("Public issuing", Some(&public_root), 2904);
        let roots = [dir.write_text("cluster.pem", &cluster_root.pem), dir.write_text("root.pem", &public_root.pem)];
        let own = dir.write("node", &cluster.issue(&broker_params(1), &cluster.pem));
        let public_own = dir.write("public", &public.issue(&params("public"), &public.pem));
        let advertised = AdvertisedNames { nodes: vec![broker(1)], hosts: vec!["localhost".to_owned()] };
        let listener =
            |own, client_auth| ClientListener::Tls(ListenerTls { own, advertised: advertised.clone(), client_auth });
        // The CA that expires first is not the first in the file.
        let ca = dir.write_text("clients.pem", &(Signer::new("A", None, 2906).pem + &Signer::new("B", None, 2905).pem));
        let clients = [
            ("SHARED".to_owned(), listener(own.clone(), ClientAuth::Requested { ca, revocation_lists: None })),
            ("PUBLIC".to_owned(), listener(public_own, ClientAuth::None)),
        ];
        let ca = roots[0].clone();
        let mode = ClusterTlsMode::Require;
        let nodes = ClusterTls { own, advertised, ca, revocation_lists: None, mode };
        let tls = ServerTls { cluster: Some(nodes), clients: clients.into(), monitoring: None };
        Self { dir, net: TlsNet::server(Arc::new(TcpNet), tls).unwrap(), cluster, public, public_root, roots }
    }

    /// Checks that each listener serves a client that trusts only the root of that listener's certificate.
    async fn assert_serves_clients(&self) {
        for (listener, root) in ["SHARED", "PUBLIC"].into_iter().zip(&self.roots) {
            let echo = Echo::start(&self.net, ListenerRole::Clients(listener)).await;
            let client = TlsNet::client(Arc::new(TcpNet), ClientTls { ca: Some(root.clone()), own: None }).unwrap();
            connect_and_ping(&client, "localhost", echo.port).await.unwrap();
        }
    }

    async fn assert_rejects(&self, file: &str, renewed: &IssuedCertificate, problem: &str) {
        self.dir.write(file, renewed);
        let ReloadOutcome::Rejected { error, .. } = self.net.reload() else { panic!("accepted one that {problem}") };
        assert!(error.to_string().contains(&format!("{file}.pem {problem}")), "{error}");
        assert_eq!(self.net.tls_status().reload_error, Some(error.to_string()));
        self.assert_serves_clients().await;
    }

    /// Checks that `file` is rejected with each fault that can be seen without knowing the root.
    async fn assert_rejects_unusable(&self, file: &str, signer: &Signer) {
        let changed = |change: fn(&mut CertificateParams)| {
            let mut params = broker_params(1);
            change(&mut params);
            signer.issue(&params, &signer.pem)
        };
        let cases = [
            (signer.issue(&broker_params(1), ""), "must be followed by that of the intermediate CA"),
            (changed(|params| params.not_after = date_time_ymd(2020, 1, 1)), "expired on 2020"),
            (changed(|params| params.not_before = date_time_ymd(2900, 1, 1)), "is not valid before 2900"),
            (
                changed(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]),
                "is not for server authentication",
            ),
            (changed(|params| drop(params.subject_alt_names.remove(0))), "is not valid for localhost"),
        ];
        for (renewed, problem) in cases {
            self.assert_rejects(file, &renewed, problem).await;
        }
    }
}

#[tokio::test]
async fn a_rejected_certificate_of_the_node_reaches_no_listener() {
    let node = Node::start();
    node.assert_rejects_unusable("node", &node.cluster).await;
    let foreign = node.public.issue(&broker_params(1), &node.public.pem);
    node.assert_rejects("node", &foreign, "is not signed by a CA in").await;
    let of_other_node = node.cluster.issue(&broker_params(2), &node.cluster.pem);
    node.assert_rejects("node", &of_other_node, "does not name this node, highwater://broker/1").await;
}

#[tokio::test]
async fn the_certificate_of_a_listener_may_have_any_ca_and_is_validated_too() {
    let node = Node::start();
    node.assert_serves_clients().await;
    node.assert_rejects_unusable("public", &node.public).await;
}

#[tokio::test]
async fn a_renewal_by_another_intermediate_ca_needs_the_certificate_of_that_ca() {
    let node = Node::start();
    let renew = |signer: &Signer, chain| signer.issue(&params("public"), chain);
    let next = Signer::new("Next issuing", Some(&node.public_root), 2904);
    node.assert_rejects("public", &renew(&next, ""), "must be followed by that of its issuer, CN=Next issuing").await;
    let with_new_key = Signer::new("Public issuing", Some(&node.public_root), 2904);
    node.assert_rejects("public", &renew(&with_new_key, &node.public.pem), "is followed by a CA with the name").await;
    for renewed in [renew(&next, &next.pem), renew(&node.public_root, "")] {
        node.dir.write("public", &renewed);
        assert!(matches!(node.net.reload(), ReloadOutcome::Replaced));
        assert_eq!(node.net.tls_status().reload_error, None);
        node.assert_serves_clients().await;
    }
}

#[test]
fn the_certificate_of_a_node_may_move_from_an_intermediate_ca_to_a_new_root_of_the_cluster() {
    let node = Node::start();
    let root = Signer::new("Next cluster", None, 2901);
    node.dir.write_text("cluster.pem", &root.pem);
    node.dir.write("node", &root.issue(&broker_params(1), ""));
    assert!(matches!(node.net.reload(), ReloadOutcome::Replaced));
}

#[tokio::test]
async fn a_valid_file_is_applied_only_together_with_all_others() {
    let node = Node::start();
    let before = node.net.certificates();
    let mut renewed = broker_params(1);
    renewed.not_after = date_time_ymd(2800, 1, 1);
    node.dir.write("node", &node.cluster.issue(&renewed, &node.cluster.pem));
    node.assert_rejects("public", &node.public.issue(&renewed, ""), "must be followed by").await;
    assert_eq!(node.net.certificates(), before);

    node.dir.write("public", &node.public.issue(&renewed, &node.public.pem));
    assert!(matches!(node.net.reload(), ReloadOutcome::Replaced));
    let changed = node.net.certificates().into_iter().filter(|certificate| !before.contains(certificate));
    assert_eq!(changed.map(|certificate| certificate.name).collect::<Vec<_>>(), ["nodes", "PUBLIC", "SHARED"]);
    node.assert_serves_clients().await;
}

#[test]
fn the_first_expiry_of_each_chain_and_of_each_file_of_cas_is_reported() {
    let expected =
        [("nodes", 2903), ("cluster_ca", 2901), ("PUBLIC", 2904), ("SHARED", 2903), ("client_ca:SHARED", 2905)];
    let expected = expected.map(|(name, year)| (name.to_owned(), date_time_ymd(year, 1, 1).unix_timestamp() * 1000));
    let reported = Node::start().net.certificates().into_iter();
    assert_eq!(
        reported.map(|certificate| (certificate.name, certificate.not_after.get())).collect::<Vec<_>>(),
        expected
    );
}
