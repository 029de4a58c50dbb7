//! The audit log of real brokers tells who changed what, and who was denied.

use highwater_client::Client;
use highwater_testkit::LocalClusterConfig;

use crate::common::{Fixture, SOON, TOPIC, wait_until};

const PASSWORD: &str = "a-password-for-this-test";

/// An expected line of the audit log: the action, and some of its fields.
type Expected = (&'static str, [&'static str; 3]);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_and_rejections_are_in_the_audit_log_with_the_user() {
    // A client that does not authenticate is an administrator here.
    let secure = |config: LocalClusterConfig| {
        let config = LocalClusterConfig { controllers: 1, brokers: 2, ..config };
        config.setting("security.super_users", "\"User:ANONYMOUS\"")
    };
    let fixture = Fixture::with(secure, |topic| topic).await;
    let admin = fixture.client.admin();
    admin.set_password("alice", PASSWORD).await.unwrap_or_else(|error| panic!("{error}"));
    let alice = Client::builder().bootstrap([fixture.cluster.bootstrap()]).user("alice", PASSWORD);
    let alice = alice.connect_timeout(SOON).build().await.unwrap_or_else(|error| panic!("{error}"));
    alice.admin().delete_topic(TOPIC).await.expect_err("alice has no ACL");
    admin.delete_topic(TOPIC).await.unwrap_or_else(|error| panic!("{error}"));

    let log = || {
        let logs = fixture.cluster.nodes().map(|(_, node)| std::fs::read_to_string(node.log_path()));
        logs.map(|log| log.expect("the node has a log")).collect::<String>()
    };
    let by_admin = r#"principal="User:ANONYMOUS" address="127.0.0.1" listener="DEFAULT""#;
    let topic = r#"resource="events""#;
    let expected: [Expected; 4] = [
        ("create topic", [by_admin, topic, r#"outcome="done""#]),
        ("alter users", [by_admin, "alice: SCRAM-SHA-512 set", r#"outcome="done""#]),
        ("Delete Topic", [r#"principal="User:alice""#, topic, r#"outcome="denied""#]),
        ("delete topic", [by_admin, topic, r#"outcome="done""#]),
    ];
    for (action, fields) in expected {
        let start = format!(" audit: {action} ");
        let is_it = |line: &str| line.contains(&start) && fields.iter().all(|field| line.contains(field));
        wait_until(&format!("a line with {start:?} and {fields:?}"), || log().lines().any(is_it)).await;
    }
    assert!(!log().contains(PASSWORD));
}
