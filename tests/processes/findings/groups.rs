//! Groups that hang or are behind, and a transaction that stays open.

use std::time::Duration;

use highwater_client::{
    BrokerId, Client, GroupConfig, GroupConsumer, NewTopic, ProducerConfig, ProducerRecord, TimestampMs,
    TransactionalConfig,
};
use highwater_testkit::{LocalClusterConfig, NodeId};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::{assert_says, follow, until, until_found, until_healthy, until_over, write};
use crate::cli::{fails, succeeds};
use crate::common::{Fixture, SOON};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_and_transactions_that_do_not_get_on_are_explained_with_commands_that_help() {
    let config = |config| {
        LocalClusterConfig { controllers: 1, brokers: 2, ..config }.setting("broker.progress_time_max_ms", 1000)
    };
    let mut fixture = Fixture::with(config, |topic| topic).await;
    let at = fixture.cluster.bootstrap();
    let orders = NewTopic::with_assignments("orders", vec![[2, 1].map(BrokerId::new).to_vec()]);
    for topic in [orders, NewTopic::new("payments", 1, 2), NewTopic::new("ledger", 1, 2)] {
        fixture.client.admin().create_topic(topic).await.unwrap_or_else(|error| panic!("{error}"));
    }
    write(&fixture.client, "orders", 30_000, 10).await;
    // A broker forgets its traffic when it restarts. So these records do not count as what producers write now.
    fixture.kill(NodeId::broker(2));
    fixture.start(NodeId::broker(2));
    until_healthy(&at);

    let config = TransactionalConfig::new("ledger-writer");
    let mut producer = fixture.client.transactional_producer(config).await.unwrap_or_else(|error| panic!("{error}"));
    let transaction = producer.begin().await.unwrap_or_else(|error| panic!("{error}"));
    let sent = transaction.send(ProducerRecord::new("ledger").value("in the transaction")).await;
    sent.unwrap_or_else(|error| panic!("{error}")).await.unwrap_or_else(|error| panic!("{error}"));
    succeeds(&at, "produce ledger", "after it\n");

    groups_read_slowly(&fixture.client, &at).await;
    a_member_hangs_at_a_record(&fixture.client, &at).await;
    a_static_member_is_removed(&fixture.client, &at).await;

    let texts = ["`ledger`: `read_committed` consumers wait", "holds back 2 records", "`ledger-writer`"];
    let found = until_found(&at, "transaction_open", &texts).await;
    assert!(follow(&at, &found, 0).contains("ledger-writer"));
    transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
    until_over(&at, "transaction_open").await;
    until_healthy(&at);
}

/// One group reads more slowly than records are written, and another one catches up.
async fn groups_read_slowly(client: &Client, at: &str) {
    let tasks = [
        tokio::spawn(keep_writing(client.clone())),
        tokio::spawn(keep_reading(client.clone(), "slow", Duration::from_millis(200))),
        tokio::spawn(keep_reading(client.clone(), "steady", Duration::from_millis(5))),
    ];
    for (code, group, text) in [
        ("group_falls_behind", "slow", "Group `slow` reads more slowly than producers write"),
        ("group_behind", "steady", "Group `steady` is behind, and catches up in about"),
    ] {
        let is_it = |finding: &Value| finding["code"] == code && finding["subjects"][0] == format!("group {group}");
        let found = until(at, text, |all| all.iter().any(is_it)).await;
        let found = found.into_iter().find(is_it).expect("the finding exists");
        assert_says(&found, &[text]);
        assert!(follow(at, &found, 0).contains("orders"));
    }
    for task in tasks {
        task.abort();
        let ended = task.await.expect_err("the task does not end by itself");
        assert!(ended.is_cancelled(), "{ended}");
    }
}

/// Writes about 20 records in a second.
async fn keep_writing(client: Client) {
    let producer = client.producer(ProducerConfig::default()).expect("the defaults are valid");
    loop {
        let sent = producer.send(ProducerRecord::new("orders").value("new")).await;
        sent.unwrap_or_else(|error| panic!("{error}")).await.unwrap_or_else(|error| panic!("{error}"));
        sleep(Duration::from_millis(50)).await;
    }
}

/// Reads as the only member of a group, which needs this time for each record.
async fn keep_reading(client: Client, group: &str, time: Duration) {
    let config = GroupConfig::new(group).auto_commit_interval(Duration::from_millis(100));
    let mut member = client.group_consumer(config).expect("valid settings");
    member.subscribe("orders");
    loop {
        next(&mut member).await;
        sleep(time).await;
    }
}

/// Returns the next record of a member as text.
async fn next(member: &mut GroupConsumer) -> String {
    let record =
        timeout(SOON, member.next()).await.expect("a record in time").unwrap_or_else(|error| panic!("{error}"));
    String::from_utf8(record.value.expect("a value").to_vec()).expect("text")
}

/// A member is alive, and does not get past one record until that is skipped.
async fn a_member_hangs_at_a_record(client: &Client, at: &str) {
    succeeds(at, "produce payments", "1\n2\npoison\n4\n");
    let create = || {
        let config = GroupConfig::new("billing").auto_commit(false).client_id("app-1".to_owned());
        client.group_consumer(config).expect("valid settings")
    };
    let join = || {
        let mut member = create();
        member.subscribe("payments");
        member
    };
    let mut member = join();
    assert_eq!([next(&mut member).await, next(&mut member).await], ["1", "2"]);
    member.commit().await.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(next(&mut member).await, "poison");

    // From here on, the member only sends heartbeats.
    let texts = ["stopped committing", "Lag: 2 records", "the client `app-1` at 127.0.0.1", "received up to offset 4"];
    let found = until_found(at, "member_stalled", &texts).await;
    assert_eq!(follow(at, &found, 0), "poison\n");
    assert!(!found.to_string().contains("reset-offsets"), "nothing shows yet that the record is the cause");

    // Now it fails at the record, and restarts, again and again.
    let restart = async {
        loop {
            // The successor joins only once the member has left, so that the group does not rebalance.
            std::mem::replace(&mut member, create()).close().await.unwrap_or_else(|error| panic!("{error}"));
            member.subscribe("payments");
            assert_eq!(next(&mut member).await, "poison");
        }
    };
    let found = tokio::select! {
        found = until_found(
            at, "record_blocks_group", &["does not get past offset 2 in partition 0 of `payments`"]
        ) => found,
        never = restart => never,
    };
    assert!(succeeds(at, "explain billing", "").contains("It reads `payments`"), "a name alone finds the group");
    until_listed(at, "group billing: the client `app-1` at 127.0.0.1 left").await;
    member.close().await.unwrap_or_else(|error| panic!("{error}"));
    until_empty(client, "billing").await;
    assert!(!found.to_string().contains("reset-offsets"), "only the application knows that the record is the cause");
    succeeds(at, "group reset-offsets billing payments --partition 0 --to offset:3", "");
    let mut member = join();
    assert_eq!(next(&mut member).await, "4");
    member.commit().await.unwrap_or_else(|error| panic!("{error}"));
    until_over(at, "member_stalled").await;
    until_over(at, "record_blocks_group").await;
    member.close().await.unwrap_or_else(|error| panic!("{error}"));
}

/// A static member keeps its place when it stops, until an operator removes it.
async fn a_static_member_is_removed(client: &Client, at: &str) {
    let config = GroupConfig::new("static").instance_id(Some("pod-1".to_owned()));
    let mut member = client.group_consumer(config).expect("valid settings");
    member.subscribe("payments");
    next(&mut member).await;
    member.close().await.unwrap_or_else(|error| panic!("{error}"));
    succeeds(at, "group remove-member static pod-1", "");
    assert!(fails(at, "group remove-member static pod-1", "", 1).contains("has no member"));
}

/// Waits for an event of a group. Each broker reuses its report for a second, so it can lag behind another one's
/// finding.
async fn until_listed(at: &str, event: &str) {
    let deadline = Instant::now() + SOON;
    loop {
        let events = succeeds(at, "events", "");
        if events.contains(event) {
            return;
        }
        assert!(Instant::now() < deadline, "no {event:?} in {events}");
        sleep(super::PAUSE).await;
    }
}

async fn until_empty(client: &Client, group: &str) {
    let is_empty = async || client.admin().describe_group(group).await.is_ok_and(|group| group.members.is_empty());
    let wait = async {
        while !is_empty().await {
            sleep(super::PAUSE).await;
        }
    };
    timeout(SOON, wait).await.expect("the members leave in time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_are_deleted_unread_or_rejected_are_explained() {
    let fixture =
        Fixture::with(|config| LocalClusterConfig { controllers: 1, brokers: 2, ..config }, |topic| topic).await;
    let at = fixture.cluster.bootstrap();
    succeeds(&at, "topic create views --partitions 1 --replication-factor 2", "");
    write(&fixture.client, "views", 500, 10).await;
    succeeds(&at, "group reset-offsets audit views --to offset:100", "");
    succeeds(&at, "topic delete-records views --partition 0 --before 400 --yes", "");
    until_found(&at, "records_lost_unread", &["300 records were deleted before group `audit` had read them"]).await;
    succeeds(&at, "group reset-offsets audit views --to end", "");
    assert!(succeeds(&at, "explain audit", "").contains("300 records were deleted"), "the loss is still reported");

    succeeds(
        &at,
        "topic create prices --partitions 1 --replication-factor 2 --config message.timestamp.after.max.ms=1000",
        "",
    );
    let shop = Client::builder().bootstrap([&at]).client_id("shop").build().await.expect("the cluster runs");
    let producer = shop.producer(ProducerConfig::default()).expect("the defaults are valid");
    let future = ProducerRecord::new("prices").value("1").timestamp(TimestampMs::new(i64::MAX / 2));
    producer.send(future).await.expect("the record is queued").await.expect_err("the record's timestamp is rejected");
    until_found(
        &at,
        "requests_rejected",
        &["(client id `shop`) at 127.0.0.1 sends records that are rejected by the topic `prices`"],
    )
    .await;
    let listed = succeeds(&at, "client list", "");
    assert!(listed.lines().any(|line| line.starts_with("shop") && line.contains("highwater-rust")), "{listed}");
}
