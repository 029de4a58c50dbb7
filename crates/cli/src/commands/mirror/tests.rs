//! Tests what the commands print, and when a mirror counts as caught up.

use std::time::Duration;

use highwater_client::{
    Acl, CLUSTER_NAME, MirrorGroupState, MirrorGroupStatus, MirrorLossKind, MirrorPartitionStatus, MirrorPlan,
    MirrorTopicState, MirrorVerification, Offset, Operation, PartitionId, PatternType, Permission, PlannedMirrorTopic,
    Principal, ResourceType,
};

use super::acls::AclPlan;
use super::create::format_plan;
use super::promote::{format_cut_over, format_loss};
use super::status::format_status;
use super::verify::VerificationOut;
use super::wait::{Closeness, check_none_stopped, closeness, describe_progress};
use super::*;

/// Returns a topic with one partition, which has the offsets 1,000 to 2,999 at the source.
fn topic(name: &str, state: MirrorTopicState, copied_to: i64, lag_ms: Option<u64>) -> MirrorTopicStatus {
    let partition = MirrorPartitionStatus {
        partition: PartitionId::new(0),
        copied_to: Some(Offset::new(copied_to)),
        source_start: Some(Offset::new(1000)),
        source_end: Some(Offset::new(3000)),
        behind: lag_ms.map(Duration::from_millis),
    };
    MirrorTopicStatus { topic: name.to_owned(), state, partitions: vec![partition], ..MirrorTopicStatus::default() }
}

fn following(copied_to: i64, lag_ms: u64) -> MirrorTopicStatus {
    topic("orders", MirrorTopicState::Following, copied_to, Some(lag_ms))
}

fn mirror(topics: Vec<MirrorTopicStatus>) -> MirrorStatus {
    MirrorStatus { name: "old".to_owned(), topics, ..MirrorStatus::default() }
}

fn group(state: MirrorGroupState) -> MirrorGroupStatus {
    MirrorGroupStatus { group: "billing".to_owned(), topics: Vec::new(), state, has_source_members: true, reason: None }
}

fn loss(kind: MirrorLossKind, description: &str) -> MirrorLoss {
    MirrorLoss { kind, topics: Vec::new(), description: description.to_owned() }
}

/// Asserts that a text has each of these lines. The widths of columns and colours do not count.
#[track_caller]
fn assert_lines(text: &str, expected: &[&str]) {
    let text = console::strip_ansi_codes(text);
    let lines: Vec<String> = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    for line in expected {
        assert!(lines.iter().any(|found| found == line), "{line:?} is not in:\n{text}");
    }
}

#[test]
fn a_rate_limit_is_a_size_above_zero_or_none() {
    assert_eq!(parse_rate_limit("50MiB"), Ok(RateLimit(Some(50 << 20))));
    assert_eq!(parse_rate_limit("1KiB/s"), Ok(RateLimit(Some(1024))));
    assert_eq!(parse_rate_limit("none"), Ok(RateLimit(None)));
    assert!(parse_rate_limit("0").is_err() && parse_rate_limit("fast").is_err());
}

#[test]
fn a_plan_has_totals_and_can_not_send_commands_to_the_terminal() {
    let topic = PlannedMirrorTopic {
        topic: "orders".to_owned(),
        partitions: 6,
        offsets: 1200,
        bytes: Some(2048),
        cleanup_policy: "delete".to_owned(),
        is_adopted: false,
    };
    let plan = MirrorPlan {
        source_cluster_id: "abc".to_owned(),
        source_brokers: 3,
        topics: vec![topic],
        groups: vec!["billing".to_owned(), "shipping".to_owned()],
        warnings: vec!["a\x07".to_owned()],
        losses: vec![loss(MirrorLossKind::ApplicationState, "the state")],
    };
    let expected = [
        "source: cluster abc, 3 brokers",
        "orders 6 1,200 2.0 KiB delete",
        "total: 1 topic, 6 partitions, 2.0 KiB per replica",
        "with the offsets of groups billing and shipping",
        "warning: a\u{fffd}",
        "would be lost: the state",
    ];
    assert_lines(&format_plan(&plan), &expected);
}

#[test]
fn the_status_says_what_is_missing_and_what_to_do() {
    let written = MirrorTopicStatus { source_written_ago: Some(Duration::from_secs(3)), ..following(2999, 200) };
    let stopped = MirrorTopicStatus {
        problem: Some("it differs".to_owned()),
        ..topic("s", MirrorTopicState::Stopped, 2000, None)
    };
    let promoted = MirrorTopicStatus { is_fenced: true, ..topic("p", MirrorTopicState::Promoted, 2998, None) };
    let status = MirrorStatus {
        groups: vec![group(MirrorGroupState::Waiting)],
        losses: vec![loss(MirrorLossKind::RecordsLeftAtSource, "2 offsets")],
        ..mirror(vec![written, stopped, promoted])
    };
    let expected = [
        "orders following 99% 1 0.2 s 3 s ago",
        "s stopped 50% 1,000 - -",
        "orders 0 1000 3000 2999 1 0.2 s",
        "billing waiting yes -",
        "topic s is stopped: it differs",
        "to keep its records and promote it: highwater mirror fail-over old s",
        "to delete them and copy it again: highwater mirror restart old s",
        "would be lost: 2 offsets",
        "the cut-over has fenced the source (Deny User:* Write) for topic p",
    ];
    assert_lines(&format_status(&status, true), &expected);
    assert!(check_none_stopped(&[status]).is_err());
}

#[test]
fn a_mirror_is_as_close_as_its_furthest_topic_that_is_not_promoted() {
    let of = |topics| closeness(&[mirror(topics)]);
    let promoted = topic("p", MirrorTopicState::Promoted, 1000, None);
    assert_eq!(of(vec![following(3000, 0), promoted]), Closeness::Complete);
    assert_eq!(of(vec![following(3000, 0), following(2990, 1000)]), Closeness::WithinLagMax);
    assert_eq!(of(vec![following(3000, 0), following(2990, 1001)]), Closeness::Behind);
    let mut unknown = following(3000, 0);
    unknown.partitions[0].source_end = None;
    assert_eq!(of(vec![unknown]), Closeness::Behind);
    assert_eq!(of(vec![MirrorTopicStatus { problem: Some("p".to_owned()), ..following(3000, 0) }]), Closeness::Behind);
}

#[test]
fn progress_counts_from_the_start_of_the_sources_log() {
    let status = MirrorStatus { bytes_per_second: 2048, ..mirror(vec![following(0, 0), following(2000, 0)]) };
    assert_eq!(describe_progress(&[status]), (1000, 4000, "1,000 of 4,000 offsets copied (25%), 2.0 KiB/s".to_owned()));
}

#[test]
fn a_cut_over_names_the_fence_and_the_next_step() {
    let fenced = MirrorTopicStatus { is_fenced: true, ..topic("orders", MirrorTopicState::Promoted, 3000, None) };
    let status = MirrorStatus { groups: vec![group(MirrorGroupState::Following)], ..mirror(vec![fenced.clone()]) };
    let expected = [
        "promoted topic orders in 0.4 s; producers can write here now",
        "the source is fenced for topic orders: the ACL `Deny User:* Write` stays there, and does not stop super users",
        "yet to move: group billing; restart the consumers with this cluster's address",
        "next, once all groups have moved: highwater mirror delete old",
    ];
    assert_eq!(format_cut_over(&status, &[&fenced], Duration::from_millis(400), false), expected.join("\n"));
    let unfenced = MirrorTopicStatus { is_fenced: false, ..fenced };
    let text = format_cut_over(&mirror(vec![unfenced.clone()]), &[&unfenced], Duration::ZERO, true);
    assert!(text.contains("the source is not fenced") && text.ends_with("next: highwater mirror delete old"), "{text}");
}

#[test]
fn a_fail_over_lists_only_the_partitions_that_may_lack_records() {
    let current = topic("current", MirrorTopicState::Following, 3000, Some(0));
    let losses = [loss(MirrorLossKind::RecordsNotCopied, "10 offsets")];
    let text = format_loss(&[&current, &following(2990, 0), &following(3000, 30_000)], &losses);
    let lost = "would be lost: 10 offsets";
    assert_lines(&text, &["orders 0 1000 3000 2990 10 0.0 s", "orders 0 1000 3000 3000 0 30 s", lost]);
    assert!(!text.contains("current"), "{text}");
}

#[test]
fn a_verification_shows_the_difference_in_the_lowest_partition_of_each_topic() {
    let mut out = VerificationOut { elapsed_ms: 2000, ..VerificationOut::default() };
    let equal = MirrorVerification { compared: 500, bytes: 1024, skipped: 0, difference: None };
    out.add("orders", PartitionId::new(0), equal.clone());
    assert!(out.format().ends_with("no differences"));
    for partition in [2, 1, 3] {
        let different = MirrorVerification { difference: Some(format!("d{partition}")), ..equal.clone() };
        out.add("orders", PartitionId::new(partition), different);
    }
    assert_eq!(
        out.format(),
        "compared 2,000 records in 4 partitions: 4.0 KiB in 2.0 s, 2.0 KiB/s\ndifference in orders-1: d1"
    );
}

#[test]
fn an_acl_that_this_cluster_rejects_does_not_keep_the_others_from_being_copied() {
    let read = |host: &str| Acl {
        resource_type: ResourceType::Topic,
        name: "orders".to_owned(),
        pattern_type: PatternType::Literal,
        principal: Principal::user("alice"),
        host: host.to_owned(),
        operation: Operation::Read,
        permission: Permission::Allow,
    };
    let plan = AclPlan::new(vec![read("*"), read("10.0.0.1"), read("db1")], &[read("10.0.0.1")].into());
    let expected = [
        "missing: Allow User:alice from * to Read Topic \"orders\" (Literal)",
        "the source has 3 ACLs for this mirror: 1 missing, 1 here already, 1 rejected by this cluster",
    ];
    assert_lines(&plan.format(), &expected);
    assert!(plan.format().contains("rejected: Allow User:alice from db1") && !plan.may_lock_out);

    let network = Acl { permission: Permission::Deny, name: "*".to_owned(), ..read("10.0.0.0/8") };
    let of_bob = Acl { principal: Principal::user("bob"), ..read("*") };
    let plan = AclPlan::new(vec![read("*"), of_bob, network], &[].into()).format();
    assert!(plan.contains("rejected: Allow User:alice from *") && plan.contains("missing: Allow User:bob"), "{plan}");

    let on_cluster =
        |operation| Acl { resource_type: ResourceType::Cluster, name: CLUSTER_NAME.to_owned(), operation, ..read("*") };
    let may_lock_out =
        |here: Acl| AclPlan::new(vec![on_cluster(Operation::IdempotentWrite)], &[here].into()).may_lock_out;
    assert!(may_lock_out(read("*")) && !may_lock_out(on_cluster(Operation::Alter)));
}
