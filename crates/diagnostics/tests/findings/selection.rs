use highwater_diagnostics::*;
use highwater_metadata::*;
use highwater_types::*;

use super::fixture::{Fixture, ago, b, name};

/// Creates a cluster in which broker 2 is stopped, and the disk of broker 3 is offline. The topic `logs` is on broker 1
/// only.
fn fixture() -> Fixture {
    let mut fixture = Fixture::new(3, &[("payments", &[&[1, 2, 3], &[2, 1, 3]]), ("logs", &[&[1]])]);
    fixture.fence(2, FenceCause::Stopped, ago(240));
    fixture.broker(3).data_dirs[0].error = Some("gone".to_owned());
    fixture
}

fn codes(fixture: &Fixture, subject: &Subject) -> Vec<&'static str> {
    let findings = find(&fixture.report);
    about(&findings, subject, &fixture.report).into_iter().map(|finding| finding.code).collect()
}

#[test]
fn a_topic_gets_the_findings_of_the_brokers_that_have_its_replicas() {
    let fixture = fixture();
    assert_eq!(codes(&fixture, &Subject::Cluster), ["broker_stopped", "disk_offline"]);
    assert_eq!(codes(&fixture, &Subject::Topic(name("payments"))), ["broker_stopped", "disk_offline"]);
    assert_eq!(codes(&fixture, &Subject::Topic(name("logs"))), [""; 0]);
    assert_eq!(codes(&fixture, &Subject::Broker(b(2))), ["broker_stopped"]);
}

#[test]
fn a_topic_does_not_get_the_findings_of_other_topics_that_suffer_from_the_same_broker() {
    let mut fixture = Fixture::new(3, &[("payments", &[&[1, 2]]), ("orders", &[&[1, 2, 3]])]);
    fixture.fence(2, FenceCause::Stopped, ago(240));
    assert_eq!(codes(&fixture, &Subject::Topic(name("payments"))), ["writes_rejected"]);
    assert_eq!(codes(&fixture, &Subject::Broker(b(2))), ["writes_rejected"]);
    assert_eq!(codes(&fixture, &Subject::Topic(name("orders"))), [""; 0]);
    let facts = facts(&fixture.report, &Subject::Topic(name("orders")));
    assert_eq!(facts[2], "1 partition is under-replicated, because broker 2 is down.");
}

#[test]
fn the_summary_is_the_worst_finding_or_says_that_all_is_well() {
    let fixture = fixture();
    let findings = find(&fixture.report);
    assert_eq!(summary(&findings, &Subject::Cluster, &fixture.report), "Broker 2 is stopped.");
    let logs = Subject::Topic(name("logs"));
    let about_logs = about(&findings, &logs, &fixture.report);
    assert_eq!(summary(&about_logs, &logs, &fixture.report), "No findings for topic logs.");
}

#[test]
fn internal_topics_are_not_counted_among_the_topics_of_clients() {
    let fixture = Fixture::new(3, &[("orders", &[&[1, 2, 3], &[2, 3, 1]]), (GROUPS_TOPIC, &[&[1, 2, 3]])]);
    let summary = summary(&find(&fixture.report), &Subject::Cluster, &fixture.report);
    assert_eq!(summary, "Healthy, no findings: 3 brokers, 1 topic with 2 partitions.");
    let facts = facts(&fixture.report, &Subject::Cluster);
    assert!(facts[0].starts_with("3 of 3 brokers are online, and "), "{facts:?}");
    assert_eq!(facts[1], "The cluster has 1 topic with 2 partitions.");
}

#[test]
fn the_facts_of_a_topic_say_where_it_is_and_who_uses_it() {
    let mut fixture = Fixture::with_payments();
    let topic = fixture.partition_id("payments", 0).topic;
    let activity = TopicActivity {
        replica_bytes: 3 << 30,
        led_bytes: 1 << 30,
        bucket_only_bytes: 0,
        led_records: None,
        bytes_in_per_second: 2048.0,
        records_in_per_second: 10.0,
        bytes_out_per_second: 1024.0,
        records_out_per_second: 5.0,
    };
    for broker in [1, 2, 3] {
        fixture.broker(broker).topics.insert(topic, activity);
    }
    let expected = [
        "`payments` has 12 partitions, with 3 replicas each.",
        "Broker 1 leads 4 partitions, broker 2 leads 4 partitions and broker 3 leads 4 partitions.",
        "All replicas are in sync.",
        "The records take 3.0 GiB, and 9.0 GiB with all replicas.",
        "Producers write 6.0 KiB/s (30 records/s), and consumers fetch 3.0 KiB/s (15 records/s).",
        "No consumer group reads it.",
    ];
    assert_eq!(facts(&fixture.report, &Subject::Topic(name("payments"))), expected);
    assert_eq!(facts(&fixture.report, &Subject::Topic(name("payment"))), ["There is no topic `payment`."]);
}

#[test]
fn the_text_of_a_subject_is_what_explain_takes() {
    let subjects =
        [Subject::Topic(name("payments")), Subject::Broker(b(2)), Subject::Partition(name("t"), PartitionId::new(3))];
    assert_eq!(subjects.map(|subject| subject.to_string()), ["topic payments", "broker 2", "partition 3 of topic t"]);
}

#[test]
fn the_summary_does_not_say_that_all_is_well_if_a_broker_has_not_reported() {
    let mut fixture = Fixture::new(2, &[("orders", &[&[1]]), ("logs", &[&[2]]), (GROUPS_TOPIC, &[&[1]])]);
    let says = |fixture: &Fixture, topic| summary::<Finding>(&[], &Subject::Topic(name(topic)), &fixture.report);
    fixture.report.brokers.remove(&b(2));
    assert_eq!(says(&fixture, "orders"), "No findings for topic orders.");
    assert_eq!(says(&fixture, "logs"), "Not enough evidence for topic logs: broker 2 has not reported.");
    let of_cluster = summary::<Finding>(&[], &Subject::Cluster, &fixture.report);
    assert_eq!(of_cluster, "Not enough evidence for the cluster: broker 2 has not reported.");
    fixture.broker(1).lacks_groups = true;
    assert_eq!(says(&fixture, "orders"), "Not enough evidence for topic orders: a group coordinator has not reported.");
}

#[test]
fn the_summary_does_not_say_that_all_is_well_if_the_progress_of_a_group_is_not_known() {
    let says = |change: fn(&mut GroupReport)| {
        let mut fixture = super::groups::fixture(3000, 100.0);
        change(&mut fixture.report.groups[0]);
        let billing = Subject::Group(fixture.report.groups[0].group.clone());
        summary(&find(&fixture.report), &billing, &fixture.report)
    };
    assert_eq!(says(|_| {}), "No findings for group billing.");
    let missing = |what: &str| format!("Not enough evidence for group billing: {what}.");
    assert_eq!(says(|group| group.catch_up_rate = None), missing("it is not known yet whether it catches up"));
    assert_eq!(says(|group| group.partitions[0].end = None), missing("its lag is not known in 1 partition"));
    assert_eq!(
        says(|group| group.last_commit = None),
        missing("it has committed nothing, so its progress is not known")
    );
    let pause = |group: &mut GroupReport| {
        group.partitions[0].last_commit = Some(ago(50));
        group.partitions[0].backlog.waited = std::time::Duration::from_secs(40);
    };
    assert_eq!(says(pause), missing("its commits have paused, which may be normal"));
}
