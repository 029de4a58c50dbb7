//! Common causes of lag, and the link of the chain at which each shows.

use std::time::Duration;

use highwater_diagnostics::*;
use highwater_metadata::FenceCause;
use highwater_types::MemberChangeKind::{Joined, Left, SessionExpired};
use highwater_types::*;

use super::fixture::{Fixture, NOW, ago, group_id, name};

const fn seconds(number: u64) -> Duration {
    Duration::from_secs(number)
}

/// Creates a group whose member works on both partitions, but too slowly.
fn slow() -> Fixture {
    let mut fixture = super::groups::fixture(61_000, -40.0);
    for GroupPartition { backlog, .. } in &mut group(&mut fixture).partitions {
        backlog.owner = Some(MemberStatus {
            member: "m-1".to_owned(),
            client_id: "app-1".to_owned(),
            host: "10.0.0.7".to_owned(),
            session_timeout: seconds(600),
            rebalance_timeout: seconds(300),
            silent_for: Some(seconds(2)),
            ..MemberStatus::default()
        });
        backlog.waited = seconds(120);
        backlog.is_subscribed = Some(true);
        backlog.is_fetching = Some(true);
        backlog.received = Some((Offset::new(1500), seconds(1)));
    }
    fixture
}

/// Creates a group that has committed nothing in partition 1 for two minutes, and applies `change` to that partition.
fn stalled(change: impl FnOnce(&mut GroupPartition)) -> Fixture {
    let mut fixture = slow();
    let partition = &mut group(&mut fixture).partitions[1];
    (partition.is_stalled, partition.last_commit) = (true, Some(ago(120)));
    change(partition);
    fixture
}

fn group(fixture: &mut Fixture) -> &mut GroupReport {
    &mut fixture.report.groups[0]
}

fn stop_fetching(partition: &mut GroupPartition) {
    partition.backlog.is_fetching = Some(false);
    partition.backlog.received = Some((Offset::new(1500), seconds(120)));
}

fn unassign(partition: &mut GroupPartition) {
    (partition.member, partition.backlog.owner, partition.is_stalled) = (None, None, false);
}

fn refetch(partition: &mut GroupPartition) {
    partition.backlog.repeated =
        Some(RepeatedFetch { offset: Offset::new(1000), times: 6, first_ago: seconds(90), last_ago: seconds(5) });
}

fn change(kind: MemberChangeKind, member: i64, seconds_ago: i64, poll_interval: u64) -> MemberChange {
    MemberChange {
        at: ago(seconds_ago),
        kind,
        member: member.to_string(),
        client_id: "app-1".to_owned(),
        host: "10.0.0.7".to_owned(),
        other_members: 0,
        rebalance_timeout: seconds(poll_interval),
    }
}

/// Returns the history of a member that joins every 17 s, and stays for 13 s.
fn cycles(departure: MemberChangeKind, poll_interval: u64) -> Vec<MemberChange> {
    let cycle =
        |run| [change(Joined, run, 17 * run, poll_interval), change(departure, run, 17 * run - 13, poll_interval)];
    (1..=6).rev().flat_map(cycle).collect()
}

fn add_error(fixture: &mut Fixture, kind: ClientErrorKind, reason: &str, seconds_ago: i64) {
    fixture.broker(1).client_errors = vec![ClientErrorReport {
        client_id: "app-1".to_owned(),
        address: "10.0.0.7".to_owned(),
        last_at: ago(seconds_ago),
        ..super::clients::trouble(kind, "", reason, 9)
    }];
}

/// Asserts the code, the first broken link and parts of the text of the group's only finding. Returns the text.
#[track_caller]
fn assert_breaks(fixture: &Fixture, code: &str, link: &str, parts: &[&str]) -> String {
    let all = find(&fixture.report);
    let [finding] = about(&all, &Subject::Group(group_id("billing")), &fixture.report)[..] else { panic!("{all:#?}") };
    let broken = finding.checks.iter().find(|check| check.passed == Some(false)).map(|check| check.name.as_str());
    assert_eq!((finding.code, broken), (code, Some(link)), "{finding:#?}");
    let text = finding.to_text(NOW);
    assert!(parts.iter().all(|part| text.contains(part)) && !text.contains("reset-offsets"), "{text}");
    text
}

#[test]
fn a_dead_static_member_is_named_with_all_facts() {
    let fixture = stalled(|partition| {
        stop_fetching(partition);
        let owner = partition.backlog.owner.as_mut().unwrap();
        (owner.instance, owner.silent_for) = (Some("pod-1".to_owned()), Some(seconds(120)));
    });
    assert_breaks(&fixture, "member_silent", "connected", &["expires in 8 min", "group remove-member billing pod-1"]);
    let checks = find(&fixture.report).remove(0).checks;
    let rows: Vec<_> = checks.iter().map(|row| format!("{} {}: {}", row.name, row.result(), row.detail)).collect();
    let expected = [
        "leader yes: broker 2, high watermark 61000",
        "subscribed yes: group has 1 member",
        "assigned yes: the client `app-1` at 10.0.0.7",
        "connected no: 0 connections with its client id and address",
        "heartbeating no: last 2 min ago; session timeout 10 min, max.poll.interval.ms 5 min",
        "fetching no: fetch offset last moved 2 min ago",
        "receiving unknown: received up to offset 1500",
        "committing no: offset 1000, committed 2 min ago",
        "keeping up unknown: lag 60,000; group lag grows by 40/s",
    ];
    assert_eq!(rows, expected);
}

#[test]
fn rare_heartbeats_of_a_member_that_commits_are_no_fault() {
    let mut fixture = slow();
    group(&mut fixture).partitions[0].backlog.owner.as_mut().unwrap().silent_for = Some(seconds(100));
    assert_breaks(&fixture, "group_falls_behind", "keeping up", &[]);
}

#[test]
fn slow_batches_name_the_poll_interval_and_blame_no_record() {
    let mut fixture = stalled(refetch);
    group(&mut fixture).changes = cycles(Left, 10);
    let text = assert_breaks(
        &fixture,
        "group_rebalancing",
        "assigned",
        &["exceeded `max.poll.interval.ms` 6 times", "is 10 s"],
    );
    assert!(!text.contains("highwater consume"), "{text}");
}

#[test]
fn a_crash_loop_lists_its_causes_without_the_poll_interval() {
    for departure in [Left, SessionExpired] {
        let mut fixture = stalled(refetch);
        group(&mut fixture).changes = cycles(departure, 300);
        let text = assert_breaks(&fixture, "record_blocks_group", "assigned", &["at a record", "another reason"]);
        assert!(!text.contains("max.poll"), "{text}");
    }
    assert_breaks(&stalled(refetch), "record_blocks_group", "committing", &["does not get past offset 1000"]);
}

#[test]
fn a_rebalance_loop_explains_the_stall() {
    let mut fixture = stalled(stop_fetching);
    group(&mut fixture).changes = cycles(SessionExpired, 300);
    assert_breaks(&fixture, "group_rebalancing", "assigned", &["stopped sending heartbeats 6 times"]);
}

#[test]
fn a_stuck_rebalance_names_the_member_that_blocks_it() {
    let mut fixture = stalled(|partition| partition.backlog.owner.as_mut().unwrap().silent_for = None);
    let group = group(&mut fixture);
    (group.state, group.changes) = (GroupState::Rebalancing, vec![change(Joined, 2, 120, 300)]);
    group.partitions[0].backlog.owner.as_mut().unwrap().blocks_rebalance = true;
    assert_breaks(&fixture, "group_rebalancing", "assigned", &["waits for the client `app-1`"]);
}

#[test]
fn a_member_that_hangs_until_its_client_leaves_is_no_finished_job() {
    let mut fixture = slow();
    let group = group(&mut fixture);
    (group.state, group.members, group.last_commit) = (GroupState::Empty, 0, Some(ago(130)));
    group.changes = vec![change(Joined, 1, 200, 10), change(Left, 1, 120, 10)];
    group.partitions.iter_mut().for_each(unassign);
    assert_breaks(&fixture, "group_without_members", "assigned", &["`max.poll.interval.ms` (10 s)"]);
}

#[test]
fn a_background_commit_after_the_last_poll_does_not_hide_the_poll_timeout() {
    for (committed_ago, findings) in [(131, 1), (120, 0)] {
        let mut fixture = slow();
        let group = group(&mut fixture);
        (group.state, group.members, group.last_commit) = (GroupState::Empty, 0, Some(ago(committed_ago)));
        group.changes = vec![change(Joined, 1, 200, 15), change(Left, 1, 120, 15)];
        group.partitions.iter_mut().for_each(unassign);
        assert_eq!(find(&fixture.report).len(), findings, "{committed_ago}");
    }
}

#[test]
fn a_rebalance_is_stuck_also_if_the_blocking_member_owns_all_partitions() {
    let mut fixture = slow();
    let group = group(&mut fixture);
    (group.state, group.changes) = (GroupState::Rebalancing, vec![change(Joined, 2, 120, 300)]);
    group.partitions.iter_mut().for_each(|partition| partition.backlog.owner.as_mut().unwrap().blocks_rebalance = true);
    assert_breaks(&fixture, "group_rebalancing", "assigned", &["waits for the client `app-1`"]);
}

#[test]
fn the_checks_are_shown_before_one_of_them_fails() {
    let mut fixture = slow();
    for partition in &mut group(&mut fixture).partitions {
        (partition.backlog.is_overdue, partition.last_commit) = (false, Some(ago(125)));
        partition.backlog.oldest = Some((Offset::new(1000), ago(120)));
    }
    assert!(find(&fixture.report).is_empty());
    let text = facts(&fixture.report, &Subject::Group(group_id("billing"))).join("\n");
    assert!(text.contains("committing: unknown (offset 1000, committed 2 min ago)"), "{text}");
}

#[test]
fn a_paused_partition_is_not_blamed_on_commits() {
    let text = assert_breaks(&stalled(stop_fetching), "member_stalled", "fetching", &["partition 1 of", "`pause()`"]);
    assert!(!text.contains("enable.auto.commit"), "{text}");
}

#[test]
fn a_slow_member_with_a_full_buffer_has_not_stopped_fetching() {
    let mut fixture = slow();
    group(&mut fixture).partitions.iter_mut().for_each(stop_fetching);
    assert_breaks(&fixture, "group_falls_behind", "keeping up", &[]);
}

#[test]
fn commits_that_are_off_name_the_setting() {
    assert_breaks(&stalled(|_| ()), "member_stalled", "committing", &["enable.auto.commit", "thread dump"]);
    let mut never = slow();
    group(&mut never).last_commit = None;
    assert!(facts(&never.report, &Subject::Group(group_id("billing")))[3].contains("enable.auto.commit"));
}

#[test]
fn facts_that_an_older_node_does_not_report_break_no_link() {
    let fixture = stalled(|partition| partition.backlog = Backlog { is_fetching: Some(false), ..Backlog::default() });
    assert_breaks(&fixture, "member_stalled", "committing", &["`pause()`", "enable.auto.commit"]);
}

#[test]
fn a_hot_partition_needs_no_more_members() {
    let mut fixture = slow();
    let hot = &mut group(&mut fixture).partitions[1];
    (hot.end, hot.backlog.written_per_second) = (Some(Offset::new(900_000)), 450.0);
    assert_breaks(&fixture, "group_falls_behind", "keeping up", &["gets 90 %", "More members do not help"]);
}

#[test]
fn idle_members_are_told_from_an_uneven_assignment() {
    let mut fixture = slow();
    group(&mut fixture).members = 5;
    assert_breaks(&fixture, "group_falls_behind", "keeping up", &["An even assignment would give it 1"]);
    group(&mut fixture).partitions[1].backlog.owner.as_mut().unwrap().member = "m-2".to_owned();
    assert_breaks(&fixture, "group_falls_behind", "keeping up", &["3 of 5 members have no partition"]);
}

#[test]
fn an_open_transaction_is_not_blamed_on_the_members() {
    let fixture = stalled(|partition| partition.backlog.waits_for_transaction = true);
    assert_eq!(fixture.texts(), Vec::<String>::new());
    assert!(facts(&fixture.report, &Subject::Group(group_id("billing")))[2].contains("open transaction"));
}

#[test]
fn only_a_current_fetch_quota_is_a_cause() {
    for (quota, age, link, advice) in [
        ("consumer_byte_rate", 1, "receiving", "Raise the quota"),
        ("consumer_byte_rate", 300, "keeping up", "faster"),
        ("producer_byte_rate", 1, "keeping up", "faster"),
    ] {
        let mut fixture = slow();
        add_error(&mut fixture, ClientErrorKind::Throttled, &format!("the quota {quota} is used up"), age);
        assert_breaks(&fixture, "group_falls_behind", link, &[advice]);
    }
}

#[test]
fn only_a_denial_for_the_lagging_topic_is_a_cause() {
    let mut fixture = stalled(stop_fetching);
    add_error(&mut fixture, ClientErrorKind::Denied, r#"User:app may not Read Topic "orders""#, 1);
    assert_breaks(&fixture, "member_stalled", "receiving", &["not authorized to read `orders`"]);
    assert!(find(&fixture.report)[0].subjects.contains(&Subject::Cluster), "the finding names a user");
    add_error(&mut fixture, ClientErrorKind::Denied, r#"User:app may not Read Topic "orders-2""#, 1);
    assert_breaks(&fixture, "member_stalled", "fetching", &[]);
}

#[test]
fn an_unsubscribed_topic_does_not_make_the_members_look_slow() {
    let mut fixture = stalled(|partition| {
        unassign(partition);
        (partition.backlog.is_subscribed, partition.backlog.written_per_second) = (Some(false), 5000.0);
    });
    assert_breaks(&fixture, "topic_unsubscribed", "subscribed", &["no member subscribes"]);
    group(&mut fixture).partitions[1].last_commit = Some(ago(2 * 86_400));
    assert_eq!(fixture.texts(), Vec::<String>::new());
}

#[test]
fn new_partitions_without_an_owner_name_the_metadata_refresh() {
    assert_breaks(&stalled(unassign), "partitions_unassigned", "assigned", &["metadata.max.age.ms"]);
}

#[test]
fn an_offline_leader_is_not_blamed_on_the_members() {
    let mut fixture = stalled(stop_fetching);
    (1..=3).for_each(|broker| fixture.fence(broker, FenceCause::ConnectionClosed, ago(120)));
    let all = find(&fixture.report);
    let found = about(&all, &Subject::Group(group_id("billing")), &fixture.report);
    assert_eq!(found.iter().map(|finding| finding.code).collect::<Vec<_>>(), ["partitions_unavailable"]);
}

#[test]
fn consumers_without_membership_are_judged_by_their_commits() {
    let mut fixture = stalled(|_| ());
    let group = group(&mut fixture);
    (group.state, group.members) = (GroupState::Empty, 0);
    group.partitions.iter_mut().for_each(unassign);
    assert_breaks(&fixture, "member_stalled", "committing", &["partition 1 of", "`assign()`"]);
}

#[test]
fn a_group_is_not_shown_the_trouble_of_another_reader_of_its_topic() {
    let mut fixture = slow();
    let other = stalled(refetch).report.groups.remove(0);
    fixture.report.groups.push(GroupReport { group: group_id("audit"), ..other });
    assert_breaks(&fixture, "group_falls_behind", "keeping up", &[]);
}

#[test]
fn an_owner_that_waits_for_pending_offsets_is_named_before_it_counts_as_stalled() {
    let mut fixture = slow();
    for partition in &mut group(&mut fixture).partitions {
        partition.last_commit = Some(ago(125));
        (partition.backlog.is_fetching, partition.backlog.received) = (None, None);
    }
    let rejection = Rejection {
        code: ErrorCode::UnstableOffsetCommit,
        kind: ResourceKind::Group,
        resource: "billing".to_owned(),
        reason: "an open transaction has a pending commit".to_owned(),
        times: 60,
        first_at: ago(60),
        last_at: ago(1),
    };
    let name = ClientName { client_id: "app-1".to_owned(), principal: String::new(), address: "10.0.0.7".to_owned() };
    fixture.broker(1).clients = vec![ClientReport { name, rejections: vec![rejection], ..ClientReport::default() }];
    assert_breaks(
        &fixture,
        "member_stalled",
        "receiving",
        &["pending commit", "`transactional.id`", "transaction list"],
    );
}

#[test]
fn a_member_that_polls_and_commits_the_same_offset_is_not_blamed_on_a_blocked_thread() {
    let fixture = stalled(|partition| {
        stop_fetching(partition);
        (partition.last_commit, partition.backlog.unchanged_for) = (Some(ago(2)), Some(seconds(120)));
    });
    let parts = ["keeps committing the same offset", "deserialization error", "`pause()`", "offset:1000"];
    let text = assert_breaks(&fixture, "member_stalled", "fetching", &parts);
    assert!(!text.contains("thread dump") && !text.contains("enable.auto.commit"), "{text}");
}

#[test]
fn a_lag_of_one_after_a_commit_is_no_stall() {
    for (written_ago, code) in [(121, "last_record_uncommitted"), (119, "member_stalled")] {
        let mut fixture = stalled(|partition| {
            partition.end = Some(Offset::new(1001));
            partition.backlog.oldest = Some((Offset::new(1000), ago(written_ago)));
            partition.backlog.received = Some((Offset::new(1001), seconds(120)));
        });
        group(&mut fixture).partitions.remove(0);
        assert_breaks(&fixture, code, "committing", &[]);
    }
}

#[test]
fn successors_of_a_silent_member_suggest_a_crash_loop() {
    for (members, advice) in [(2, "start it again"), (3, "keeps crashing")] {
        let mut fixture = stalled(|partition| {
            let owner = partition.backlog.owner.as_mut().unwrap();
            (owner.member, owner.silent_for) = ("1".to_owned(), Some(seconds(40)));
        });
        group(&mut fixture).changes =
            (1..=members).map(|member| change(Joined, member, 80 - 20 * member, 300)).collect();
        assert_breaks(&fixture, "member_silent", "connected", &[advice]);
    }
}

#[test]
fn a_member_that_crashes_faster_than_its_sessions_expire_is_named_until_the_group_commits() {
    let mut fixture = slow();
    let crashing = group(&mut fixture);
    crashing.changes = (1..=5).map(|run| change(Joined, run, 130 - 23 * run, 300)).collect();
    crashing.changes.extend([1, 2].map(|run| change(SessionExpired, run, 10, 300)));
    (crashing.state, crashing.last_commit) = (GroupState::Rebalancing, Some(ago(120)));
    crashing.partitions.iter_mut().for_each(unassign);
    assert_breaks(&fixture, "group_rebalancing", "assigned", &["joined 5 times", "keeps crashing"]);
    group(&mut fixture).last_commit = Some(ago(5));
    assert_eq!(fixture.texts(), Vec::<String>::new());
}

#[test]
fn slow_members_are_told_only_the_causes_that_fit_their_fetches_and_commits() {
    let causes = |received, commits_per_second: f64| {
        let mut fixture = slow();
        for partition in &mut group(&mut fixture).partitions {
            partition.backlog.received = Some((Offset::new(received), seconds(1)));
        }
        fixture.broker(2).clients = vec![ClientReport {
            name: ClientName { client_id: "app-1".to_owned(), address: "10.0.0.7".to_owned(), ..ClientName::default() },
            requests: Some([("OffsetCommit".to_owned(), commits_per_second)].into()),
            ..ClientReport::default()
        }];
        let text = assert_breaks(&fixture, "group_falls_behind", "keeping up", &["Processing is slow"]);
        (text.contains("fetch too little"), text.contains("waits for its commit"))
    };
    // The group commits 60 records in a second, and its partitions end at 61,000.
    assert_eq!(causes(61_000, 0.2), (false, false));
    assert_eq!(causes(1000, 0.2), (true, false));
    assert_eq!(causes(61_000, 58.0), (false, true));
    assert_eq!(causes(61_000, 10.0), (false, false), "a commit for each poll");
}

#[test]
fn each_topic_in_which_a_group_is_behind_shows_its_finding() {
    let replicas: [&[u32]; 2] = [&[1, 2, 3], &[2, 3, 1]];
    let mut fixture = slow();
    let more = Fixture::new(3, &[("orders", &replicas), ("refunds", &replicas), ("logs", &replicas)]);
    group(&mut fixture).partitions[1].partition = more.partition_id("refunds", 1);
    fixture.report.image = more.report.image;
    let all = find(&fixture.report);
    let shown = |topic| about(&all, &Subject::Topic(name(topic)), &fixture.report).len();
    assert_eq!(["orders", "refunds", "logs"].map(shown), [1, 1, 0], "{all:#?}");
}

#[test]
fn members_that_share_an_instance_id_are_not_suspected_of_failing_at_a_record() {
    let mut fixture = stalled(refetch);
    group(&mut fixture).changes =
        (1..=9).rev().map(|run| change(MemberChangeKind::Restarted, run, 8 * run, 300)).collect();
    assert_breaks(&fixture, "record_blocks_group", "assigned", &["at a record"]);
    let fenced = Rejection {
        code: ErrorCode::FencedInstanceId,
        kind: ResourceKind::Group,
        resource: "billing".to_owned(),
        reason: "another member has the instance id".to_owned(),
        times: 9,
        first_at: ago(72),
        last_at: ago(8),
    };
    fixture.broker(2).clients = vec![ClientReport { rejections: vec![fenced], ..ClientReport::default() }];
    assert_breaks(&fixture, "group_rebalancing", "assigned", &["fence each other", "`group.instance.id` of its own"]);
}
