//! Clients that lack a permission, or can't authenticate.

use std::process::Command;

use highwater_client::{Admin, Client, Finding, Subject};
use highwater_env::Env;
use highwater_testkit::NodeId;
use tokio::time::{Instant, sleep};

use super::PAUSE;
use crate::common::{BINARY, SOON};
use crate::security::{SUPER_USER, SecureCluster, log_in_by_kafka};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_is_denied_is_explained_with_the_command_that_grants_the_permission() {
    let secure = SecureCluster::start().await;
    let admin = secure.client.admin();
    let port = secure.port(NodeId::broker(2));
    assert!(!log_in_by_kafka(&secure.certificates.net(None), port, "mallory").await, "there is no such user");
    let net = secure.certificates.net(Some(secure.certificates.of_user("carol")));
    let carol = Client::builder().bootstrap([secure.cluster.bootstrap()]).env(Env { net, ..Env::real() });
    let carol = carol.connect_timeout(SOON).build().await.unwrap_or_else(|error| panic!("{error}")).admin();
    assert!(carol.explain(Subject::Cluster).await.is_err(), "she has no permissions");

    let rejected = until_found(&admin, "client_denied", "User:carol").await;
    until_found(&admin, "authentication_failed", "User:mallory").await;
    let args = rejected.commands[0].split_whitespace().skip(1);
    let own = secure.certificates.of_user(SUPER_USER);
    let output = Command::new(BINARY)
        .args(args)
        .args(["--bootstrap", &secure.cluster.bootstrap(), "--tls-ca"])
        .arg(secure.certificates.ca())
        .arg("--tls-certificate")
        .arg(own.certificate)
        .arg("--tls-key")
        .arg(own.key)
        .output()
        .expect("the binary runs");
    assert!(output.status.success(), "{}: {}", rejected.commands[0], String::from_utf8_lossy(&output.stderr));
    carol.explain(Subject::Cluster).await.unwrap_or_else(|error| panic!("{error}"));
}

/// Waits for a finding with this code about a client.
async fn until_found(admin: &Admin, code: &str, client: &str) -> Finding {
    let deadline = Instant::now() + SOON;
    loop {
        let explained = admin.explain(Subject::Cluster).await.unwrap_or_else(|error| panic!("{error}"));
        let mut findings = explained.findings.into_iter();
        if let Some(found) = findings.find(|finding| finding.code == code && finding.what.contains(client)) {
            return found;
        }
        assert!(Instant::now() < deadline, "nobody says that {client} has this trouble: {code}");
        sleep(PAUSE).await;
    }
}
