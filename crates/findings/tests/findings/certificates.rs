use highwater_types::*;

use super::scene::Scene;

const DAY_MS: i64 = 24 * 3600 * 1000;

/// Returns a certificate for a year that expires in `days`.
fn certificate(scene: &Scene, name: &str, days: i64) -> CertificateValidity {
    let at = |days| TimestampMs::new(scene.report.now.get() + days * DAY_MS);
    let (name, file) = (name.to_owned(), format!("{name}.pem"));
    CertificateValidity { name, file, not_before: at(days - 365), not_after: at(days) }
}

#[test]
fn a_ca_that_expires_soon_is_one_finding_for_all_nodes() {
    let mut scene = Scene::with_payments();
    let certificates = vec![certificate(&scene, "nodes", 15), certificate(&scene, "cluster_ca", 3)];
    scene.broker(1).certificates.clone_from(&certificates);
    scene.broker(2).certificates.clone_from(&certificates);
    scene.report.controllers[2].certificates = certificates;
    let at = utc::format(scene.report.now.get() + 3 * DAY_MS);
    scene.assert_finds(&format!(
        "certificate_expiring: A certificate in `cluster_ca.pem` expires in 3 days. It is used for `cluster_ca` on \
         broker 1, broker 2 and controller 3. New connections that depend on it can fail after {at}. Renew it, or \
         remove it from the file if it is a CA that is no longer used. Nodes reload the file by themselves, and log an \
         error if they reject it."
    ));
}

#[test]
fn an_expired_certificate_stays_a_finding() {
    let mut scene = Scene::with_payments();
    scene.broker(3).certificates = vec![certificate(&scene, "DEFAULT", -1)];
    let texts = scene.texts();
    assert!(texts.len() == 1 && texts[0].contains("`DEFAULT.pem` has expired (since"), "{texts:?}");
}
