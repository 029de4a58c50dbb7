//! Certificates as files.

use std::os::unix::fs::PermissionsExt as _;

use highwater_env::ListenerRole;
use highwater_tls::{Authority, ClientAuth, ClusterTlsMode, IssuedCertificate, WriteError};
use highwater_types::{ControllerId, NodeName};
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, IsCa, KeyPair};

use crate::harness::{Ca, DAYS, Echo, broker, client, connect_and_ping, node, node_that_trusts, server};

#[tokio::test]
async fn a_ca_that_is_loaded_from_its_files_signs_for_the_same_cluster() {
    let ca = Ca::new();
    let loaded = Authority::load(&ca.files()).unwrap();
    let names = [broker(1), NodeName::Controller(ControllerId::new(2))];
    let both = ca.write("both", &loaded.node_certificate(&names, &["localhost", "::1"], DAYS).unwrap());
    let mut echo = Echo::start(&node(&ca, ca.node(7), ClusterTlsMode::Require), ListenerRole::Nodes).await;
    connect_and_ping(&node(&ca, both, ClusterTlsMode::Require), "127.0.0.1", echo.port).await.unwrap();
    let seen = echo.seen().await.unwrap().expect("a certificate");
    assert_eq!(seen.subject, "CN=broker-1 controller-2");
    assert_eq!(seen.uris, ["highwater://broker/1", "highwater://controller/2"]);
    assert_eq!(seen.hosts, ["localhost", "::1"]);
}

#[tokio::test]
async fn a_ca_that_another_program_has_made_signs_certificates_that_its_cluster_accepts() {
    let ca = Ca::new();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CountryName, DnValue::PrintableString("DE".try_into().unwrap()));
    params.distinguished_name.push(DnType::OrganizationName, "Müller & Söhne");
    params.distinguished_name.push(DnType::CustomDnType(vec![1, 3, 6, 1, 4, 1, 311, 5]), "unusual");
    let key = KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap().pem();
    let files = ca.write("foreign", &IssuedCertificate { certificate, key: key.serialize_pem() });
    let foreign = Authority::load(&files).unwrap();
    let nodes = [1, 2].map(|id| {
        let own =
            ca.write(&format!("by-{id}"), &foreign.node_certificate(&[broker(id)], &["localhost"], DAYS).unwrap());
        node_that_trusts(&files.certificate, own, ClusterTlsMode::Require)
    });
    let echo = Echo::start(&nodes[0], ListenerRole::Nodes).await;
    connect_and_ping(&nodes[1], "localhost", echo.port).await.unwrap();
}

#[tokio::test]
async fn the_subject_of_a_clients_certificate_is_its_user() {
    let ca = Ca::new();
    let client_auth = ClientAuth::Requested { ca: ca.files().certificate, revocation_lists: None };
    let mut echo = Echo::start(&server(ca.node(1), client_auth), ListenerRole::Clients("SSL")).await;
    let user = "Müller, Söhne \"AG\"";
    connect_and_ping(&client(&ca, Some(ca.client(user))), "localhost", echo.port).await.unwrap();
    let seen = echo.seen().await.unwrap().unwrap();
    assert_eq!(seen.subject, "CN=Müller\\, Söhne \\\"AG\\\"");
    assert_eq!(seen.common_name.as_deref(), Some(user));
    connect_and_ping(&client(&ca, None), "localhost", echo.port).await.unwrap();
    assert_eq!(echo.seen().await, Ok(None));
}

#[test]
fn files_are_never_overwritten_and_only_the_owner_can_read_keys() {
    let ca = Ca::new();
    let issued = ca.authority.client_certificate("alice", DAYS).unwrap();
    let mut files = ca.files();
    let before = std::fs::read(&files.certificate).unwrap();
    assert!(matches!(issued.write(&files), Err(WriteError::Exists(path)) if path == files.key));
    files.key.set_file_name("new.key");
    assert!(matches!(issued.write(&files), Err(WriteError::Exists(path)) if path == files.certificate));
    assert!(!files.key.exists(), "a key without its certificate");
    assert_eq!(std::fs::read(&files.certificate).unwrap(), before);
    files.certificate.set_file_name("new.pem");
    issued.write(&files).unwrap();
    let mode = |path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&files.key), 0o600);
}

#[test]
fn a_certificate_that_is_not_of_a_ca_signs_nothing() {
    let ca = Ca::new();
    let error = Authority::load(&ca.node(1)).err().expect("an error").to_string();
    assert!(error.ends_with("is not that of a CA"), "{error}");
    assert!(ca.authority.node_certificate(&[], &["localhost"], DAYS).is_err());
    assert!(ca.authority.client_certificate("alice", 0).is_err());
    assert!(ca.authority.client_certificate("alice", u32::MAX).is_err());
}
