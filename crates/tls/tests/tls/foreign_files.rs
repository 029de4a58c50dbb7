//! Files that other tools have created: revocation lists, keys and old certificates.

use std::sync::Arc;

use highwater_env::{ListenerRole, TcpNet};
use highwater_tls::{Authority, CertificateFiles, ClientAuth, ClientTls, ReloadOutcome, TlsNet};

use crate::harness::{Ca, Echo, client, connect_and_ping, server};
use crate::pki::{Signer, params};

/// The output of `openssl ca -gencrl` without `crlnumber`.
const LIST_WITHOUT_NUMBER: &str = "\
-----BEGIN X509 CRL-----
MIGTMDwwCgYIKoZIzj0EAwIwDjEMMAoGA1UEAwwDT2xkFw0yNjEyMjYwNDIyMjla
GA8yMTI2MTIwMjA0MjIyOVowCgYIKoZIzj0EAwIDRwAwRAIgQgnxih6L0+Eu8fJT
Hm4+uiN1tVIqqrofmFw3ci3guTsCICgrVXjn5hIco/MPA1nAOESAEu9LyCT5YYeE
LZJOE2m/
-----END X509 CRL-----
";

/// The output of `openssl x509 -req` without extensions, in OpenSSL 3.0.
const VERSION_1_CERTIFICATE: &str = "\
-----BEGIN CERTIFICATE-----
MIIBGDCBvwIUQQWfj3N+mQsivlihWHZAtxtL9YQwCgYIKoZIzj0EAwIwDjEMMAoG
A1UEAwwDT2xkMCAXDTI2MTIyNjA0MjIyOVoYDzIxMjYxMjAyMDQyMjI5WjAOMQww
CgYDVQQDDANib2IwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAQWrRUXLnWl+CUv
ItZR7khlNiXdiXrNDWVnO5mw6Q4y6MY5nhgTo/j0CwfvebGMwy67zDBSfb1JR3Gc
XcNNWfD1MAoGCCqGSM49BAMCA0gAMEUCIQDlYFBr5DoAwV9p8bGLesjChVDF3Lu3
ra25af7BvL0nwgIgQLBukclVlBlSX1blBwRBGw6UIeXATWKvJEJ5kTrgoxk=
-----END CERTIFICATE-----
";

/// A server whose clients have certificates of `signer`, and a client with the serial number 7.
struct Revoking {
    dir: Ca,
    signer: Signer,
    server: TlsNet,
    client: TlsNet,
}

impl Revoking {
    fn start() -> Self {
        let dir = Ca::new();
        let signer = Signer::new("Clients", None, 2900);
        let ca = dir.write_text("clients.pem", &signer.pem);
        let revocation_lists = Some(dir.write_text("revoked.pem", &signer.revoke(0, 1, &[])));
        let server = server(dir.node(1), ClientAuth::Required { ca, revocation_lists });
        let mut alice = params("alice");
        alice.serial_number = Some(7.into());
        let client = client(&dir, Some(dir.write("alice", &signer.issue(&alice, ""))));
        Self { dir, signer, server, client }
    }

    /// Loads these lists, and returns whether the client can connect. An error is that of the reload.
    async fn connects_with(&self, lists: &[&str]) -> Result<bool, String> {
        self.dir.write_text("revoked.pem", &lists.concat());
        if let ReloadOutcome::Rejected { error, .. } = self.server.reload() {
            return Err(error.to_string());
        }
        let echo = Echo::start(&self.server, ListenerRole::Clients("SSL")).await;
        Ok(connect_and_ping(&self.client, "localhost", echo.port).await.is_ok())
    }
}

#[tokio::test]
async fn the_newest_revocation_list_of_a_ca_counts_wherever_it_stands() {
    let fixture = Revoking::start();
    let old = fixture.signer.revoke(127, 2, &[]);
    let new = fixture.signer.revoke(256, 2, &[7]);
    let of_other_ca = Signer::new("Other", None, 2900).revoke(999, 9, &[7]);
    assert_eq!(fixture.connects_with(&[&of_other_ca, &old, &old]).await, Ok(true));
    assert_eq!(fixture.connects_with(&[&old, &of_other_ca, &new]).await, Ok(false));
    assert_eq!(fixture.connects_with(&[&new, &old]).await, Ok(false));
    assert_eq!(fixture.connects_with(&[old.trim_end(), &new]).await, Ok(false), "no line feed between the lists");
    assert_eq!(fixture.connects_with(&[&old, "\u{feff}", &new]).await, Ok(false), "a byte order mark");
    assert_eq!(
        fixture.connects_with(&[&new, &fixture.signer.revoke(257, 3, &[])]).await,
        Ok(true),
        "a hold was lifted"
    );
}

#[tokio::test]
async fn revocation_lists_in_an_unknown_order_or_without_a_number_are_rejected() {
    let fixture = Revoking::start();
    let first = fixture.signer.revoke(5, 2, &[]);
    for second in [fixture.signer.revoke(5, 2, &[7]), fixture.signer.revoke(4, 3, &[7])] {
        let error = fixture.connects_with(&[&first, &second]).await.unwrap_err();
        assert!(error.contains("lists of CN=Clients do not tell which is the newest"), "{error}");
    }
    let error = fixture.connects_with(&[LIST_WITHOUT_NUMBER]).await.unwrap_err();
    assert!(error.contains("the list of CN=Old has no CRL number") && error.contains("set crlnumber"), "{error}");
}

#[tokio::test]
async fn a_list_of_another_ca_with_the_same_name_is_rejected_and_locks_nobody_out() {
    let fixture = Revoking::start();
    let own = fixture.signer.revoke(1, 2, &[]);
    let foreign = Signer::new("Clients", None, 2900).revoke(9, 9, &[]);
    let error = fixture.connects_with(&[&own, &foreign]).await.unwrap_err();
    assert!(error.contains("a list of CN=Clients is not signed by"), "{error}");
    let echo = Echo::start(&fixture.server, ListenerRole::Clients("SSL")).await;
    assert!(connect_and_ping(&fixture.client, "localhost", echo.port).await.is_ok());

    // Each change that does not take effect is reported, also if the error stays the same.
    assert!(matches!(fixture.server.reload(), ReloadOutcome::Rejected { repeated: true, .. }));
    fixture.dir.write_text("revoked.pem", &[fixture.signer.revoke(2, 3, &[7]), foreign].concat());
    assert!(matches!(fixture.server.reload(), ReloadOutcome::Rejected { repeated: false, .. }));
}

#[tokio::test]
async fn a_revoked_intermediate_ca_is_not_trusted_although_it_is_in_the_file_of_cas() {
    let fixture = Revoking::start();
    let root = &fixture.signer;
    let dir = &fixture.dir;
    let sales = Signer::with_serial("Sales", root, 20);
    let other = Signer::with_serial("Other", root, 21);
    let shop = Signer::with_serial("Shop", &sales, 22);
    let echo = Echo::start(&fixture.server, ListenerRole::Clients("SSL")).await;
    let connects = async |signer: &Signer, chain: &str| {
        let client = client(dir, Some(dir.write("bob", &signer.issue(&params("bob"), chain))));
        connect_and_ping(&client, "localhost", echo.port).await.is_ok()
    };
    dir.write_text("clients.pem", &[&*shop.pem, &root.pem, &sales.pem, &other.pem].concat());
    for (number, revoked, is_trusted) in [(1, [22], true), (2, [20], false)] {
        assert_eq!(fixture.connects_with(&[&root.revoke(number, 2, &revoked)]).await, Ok(true));
        let of_sales = [connects(&sales, "").await, connects(&sales, &sales.pem).await, connects(&shop, "").await];
        assert_eq!(of_sales, [is_trusted; 3], "the root revokes {revoked:?}");
        assert!(connects(&other, "").await);
    }
    dir.write_text("clients.pem", &sales.pem);
    let error = fixture.connects_with(&[&root.revoke(2, 2, &[20])]).await.unwrap_err();
    assert!(error.contains("clients.pem is revoked, and the file has no other CA"), "{error}");
}

fn load_as_client(ca: &Ca, own: &CertificateFiles) -> Result<(), String> {
    let tls = ClientTls { ca: Some(ca.files().certificate), own: Some(own.clone()) };
    TlsNet::client(Arc::new(TcpNet), tls).map(drop).map_err(|error| error.to_string())
}

#[test]
fn files_may_begin_with_a_byte_order_mark() {
    let ca = Ca::new();
    let own = ca.client("alice");
    for path in [&own.certificate, &own.key, &ca.files().certificate, &ca.files().key] {
        std::fs::write(path, format!("\u{feff}{}", std::fs::read_to_string(path).unwrap())).unwrap();
    }
    assert_eq!(load_as_client(&ca, &own), Ok(()));
    Authority::load(&ca.files()).unwrap();
}

#[test]
fn the_error_for_an_encrypted_key_says_how_to_decrypt_it() {
    let ca = Ca::new();
    let own = ca.client("alice");
    let traditional = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n";
    for (label, headers) in [("ENCRYPTED PRIVATE KEY", ""), ("EC PRIVATE KEY", traditional)] {
        std::fs::write(&own.key, format!("-----BEGIN {label}-----\n{headers}AAAA\n-----END {label}-----\n")).unwrap();
        let error = load_as_client(&ca, &own).unwrap_err();
        assert!(error.contains("alice.key is encrypted") && error.contains("openssl pkey"), "{error}");
    }
}

#[tokio::test]
async fn the_errors_for_certificates_of_version_1_and_of_cas_say_what_to_do() {
    let ca = Ca::new();
    let own = ca.client("alice");
    std::fs::write(&own.certificate, VERSION_1_CERTIFICATE).unwrap();
    let error = load_as_client(&ca, &own).unwrap_err();
    assert!(error.contains("has X.509 version 1, and version 3 is required"), "{error}");

    let client_auth = ClientAuth::Required { ca: ca.files().certificate, revocation_lists: None };
    let mut echo = Echo::start(&server(ca.node(1), client_auth), ListenerRole::Clients("SSL")).await;
    assert!(connect_and_ping(&client(&ca, Some(ca.files())), "localhost", echo.port).await.is_err());
    let error = echo.seen().await.unwrap_err();
    assert!(error.contains("is that of a CA"), "{error}");
}

#[tokio::test]
async fn a_pinned_certificate_is_accepted_whatever_it_names_and_no_other_is() {
    let ca = Ca::new();
    let [pinned, other] = [ca.node(1), ca.node(2)];
    let client = TlsNet::pinned_client(Arc::new(TcpNet), &pinned.certificate, None).unwrap();
    let echo = Echo::start(&server(pinned, ClientAuth::None), ListenerRole::Clients("SSL")).await;
    connect_and_ping(&client, "127.0.0.1", echo.port).await.unwrap();
    let echo = Echo::start(&server(other, ClientAuth::None), ListenerRole::Clients("SSL")).await;
    let error = connect_and_ping(&client, "localhost", echo.port).await.err().unwrap();
    assert!(error.ends_with("is not among the pinned certificates"), "{error}");
}
