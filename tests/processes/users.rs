//! `highwater user`, and the limits that users share.

use highwater_client::{Client, NewTopic};
use highwater_testkit::LocalClusterConfig;

use crate::cli::{fails, succeeds};
use crate::common::{Fixture, SOON, TOPIC};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn creating_a_user_can_be_repeated() {
    let fixture = Fixture::new().await;
    // One broker gets all commands, so each of them sees the changes of those before it.
    let all = fixture.cluster.bootstrap();
    let bootstrap = all.split(',').next().expect("a broker");
    assert!(succeeds(bootstrap, "user create alice --if-not-exists", "correct-horse\n").contains("created"));
    assert!(succeeds(bootstrap, "user create alice --if-not-exists", "").contains("password unchanged"));
    assert!(fails(bootstrap, "user create alice", "", 1).contains("the user already exists"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_gets_a_share_of_the_partitions_and_a_super_user_the_rest() {
    // A client that does not authenticate is a super user here.
    let secure = |config: LocalClusterConfig| {
        LocalClusterConfig { controllers: 1, brokers: 2, ..config }
            .setting("security.super_users", "\"User:ANONYMOUS\"")
            .setting("security.allow_everyone_if_no_acl", true)
            .setting("controller.cluster_partitions_max", 20)
    };
    let fixture = Fixture::with(secure, |topic| topic).await;
    let admin = fixture.client.admin();
    admin.delete_topic(TOPIC).await.unwrap_or_else(|error| panic!("{error}"));
    admin.set_password("alice", "a-password").await.unwrap_or_else(|error| panic!("{error}"));
    let alice = Client::builder().bootstrap([fixture.cluster.bootstrap()]).user("alice", "a-password");
    let alice = alice.connect_timeout(SOON).build().await.unwrap_or_else(|error| panic!("{error}")).admin();
    alice.create_topic(NewTopic::new("first", 15, 1)).await.unwrap_or_else(|error| panic!("{error}"));
    let error = alice.create_topic(NewTopic::new("second", 1, 1)).await.expect_err("alice has her share");
    assert!(error.to_string().contains("User:alice has created 15 partitions"), "{error}");
    admin.create_topic(NewTopic::new("second", 5, 1)).await.unwrap_or_else(|error| panic!("{error}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_user_of_a_name_inherits_no_permission() {
    let secure = |config: LocalClusterConfig| {
        LocalClusterConfig { controllers: 1, brokers: 2, ..config }
            .setting("security.super_users", "\"User:ANONYMOUS\"")
    };
    let fixture = Fixture::with(secure, |topic| topic).await;
    let at = fixture.cluster.bootstrap();
    for user in ["alice", "bob"] {
        succeeds(&at, &format!("user create {user}"), "correct-horse\n");
        succeeds(&at, &format!("acl create --allow User:{user} --operation read --topic salaries"), "");
    }
    succeeds(&at, "user delete alice", "");
    let acls = succeeds(&at, "acl list", "");
    assert!(!acls.contains("alice") && acls.contains("bob"), "{acls}");
    succeeds(&at, "user delete bob --keep-acls", "");
    assert_eq!(succeeds(&at, "acl list", ""), acls);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delete_on_the_cluster_is_enough_to_delete_a_topic() {
    let secure = |config: LocalClusterConfig| {
        LocalClusterConfig { controllers: 1, brokers: 2, ..config }
            .setting("security.super_users", "\"User:ANONYMOUS\"")
    };
    let fixture = Fixture::with(secure, |topic| topic).await;
    let at = fixture.cluster.bootstrap();
    let directory = tempfile::tempdir().expect("a directory");
    let password = directory.path().join("password");
    std::fs::write(&password, "correct-horse\n").expect("the directory is writable");
    succeeds(&at, "topic create salaries", "");
    succeeds(&at, "user create alice", "correct-horse\n");
    let delete = format!("topic delete salaries --yes --user alice --password-file {}", password.display());
    fails(&at, &delete, "", 1);
    succeeds(&at, "acl create --allow User:alice --operation delete --cluster", "");
    succeeds(&at, &delete, "");
    assert!(!succeeds(&at, "topic list", "").contains("salaries"));
}
