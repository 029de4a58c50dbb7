use highwater_types::*;

use super::fixture::{Fixture, ago, b};

const DAY_MS: i64 = 24 * 3600 * 1000;

/// Returns a certificate for a year that expires in `days`.
fn certificate(fixture: &Fixture, name: &str, days: i64) -> CertificateValidity {
    let at = |days| TimestampMs::new(fixture.report.now.get() + days * DAY_MS);
    let (name, file) = (name.to_owned(), format!("{name}.pem"));
    CertificateValidity { name, file, not_before: at(days - 365), not_after: at(days) }
}

#[test]
fn a_ca_that_expires_soon_is_one_finding_for_all_nodes() {
    let mut fixture = Fixture::with_payments();
    let certificates = vec![certificate(&fixture, "nodes", 15), certificate(&fixture, "cluster_ca", 3)];
    fixture.broker(1).certificates.clone_from(&certificates);
    fixture.broker(2).certificates.clone_from(&certificates);
    fixture.report.controllers[2].certificates = certificates;
    let at = utc::format(fixture.report.now.get() + 3 * DAY_MS);
    fixture.assert_finds(&format!(
        "certificate_expiring: A certificate in `cluster_ca.pem` expires in 3 days. It is used for `cluster_ca` on \
         broker 1, broker 2 and controller 3. New connections that depend on it can fail after {at}. Renew it, or \
         remove it from the file if it is a CA that is no longer used. Nodes reload the file automatically, and log an \
         error if they reject it."
    ));
}

#[test]
fn an_expired_certificate_stays_a_finding() {
    let mut fixture = Fixture::with_payments();
    fixture.broker(3).certificates = vec![certificate(&fixture, "DEFAULT", -1)];
    let texts = fixture.texts();
    assert!(texts.len() == 1 && texts[0].contains("`DEFAULT.pem` has expired (since"), "{texts:?}");
}

#[test]
fn a_rejected_reload_is_one_finding_for_all_nodes_with_that_error() {
    let mut fixture = Fixture::with_payments();
    let error = Some("the certificate in node.pem is revoked".to_owned());
    fixture.broker(2).tls.reload_error.clone_from(&error);
    fixture.report.controllers[1].tls.reload_error = error;
    fixture.assert_finds(
        "tls_reload_rejected: Broker 2 and controller 2 have rejected changed TLS files. The certificate in node.pem \
         is revoked. All previous files stay in use, so new certificates, CAs and revocation lists have no effect. \
         Correct the file. Nodes try again every 10 seconds.",
    );
}

#[test]
fn a_node_that_is_cut_off_is_explained_by_the_last_certificate_that_it_has_presented() {
    let mut fixture = Fixture::with_payments();
    let seen = |seconds_ago, problem: Option<&str>| {
        let nodes = [NodeName::Broker(b(3)), NodeName::Controller(ControllerId::new(3))];
        nodes
            .map(|node| PeerCertificate { node, seen_at: ago(seconds_ago), problem: problem.map(str::to_owned) })
            .to_vec()
    };
    let codes =
        |fixture: &Fixture| Vec::from_iter(highwater_diagnostics::find(&fixture.report).iter().map(|found| found.code));
    fixture.broker(1).tls.peers = seen(600, Some("is revoked"));
    assert_eq!(codes(&fixture), [""; 0], "both nodes respond");

    fixture.fence(3, highwater_metadata::FenceCause::ConnectionClosed, ago(60));
    fixture.report.controllers[2].is_unreachable = true;
    assert_eq!(codes(&fixture), ["certificate_rejected"; 2]);
    assert!(fixture.texts()[0].contains("The certificate of broker 3 is revoked."), "{:?}", fixture.texts());

    fixture.report.controllers[0].tls.peers = seen(300, None);
    assert_eq!(codes(&fixture), ["controller_unreachable", "broker_down"], "the certificate was renewed");
}
