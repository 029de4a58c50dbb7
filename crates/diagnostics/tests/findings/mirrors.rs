//! Findings about mirrors, and the status that follows from the brokers' reports.

use std::sync::Arc;
use std::time::Duration;

use highwater_diagnostics::*;
use highwater_metadata::{Mirror, MirrorState, MissedRecords, TopicMirror};
use highwater_types::*;
use highwater_views::{MirrorGroupState, MirrorTopicState};

use crate::fixture::{Fixture, NOW, ago, b, group_id, name};

const NOTHING: [&str; 0] = [];
const MIB: u64 = 1 << 20;

/// Lets the mirror `old` copy a topic. Each partition has all 1,000 records of the source.
pub fn mirror(fixture: &mut Fixture, topic: &str) {
    fixture.image().mirrors.insert("old".to_owned(), Arc::default());
    fixture.topic(topic).mirror = Some(Arc::new(TopicMirror {
        mirror: Some("old".to_owned()),
        source_id: TopicId::NIL,
        first_epoch: LeaderEpoch::FIRST,
        is_adopted: false,
        state: MirrorState::Following,
        has_fence: false,
        cut_over_failure: None,
        has_caught_up: true,
        caught_up_at: None,
        missed: None,
        cut_offsets: Vec::new(),
    }));
    let leaders: Vec<_> = fixture.topic(topic).iter().map(|(tp, state)| (tp, state.leader().unwrap())).collect();
    for (partition, leader) in leaders {
        report(fixture, leader.get()).partitions.push(MirroredPartition {
            partition,
            copied_to: Offset::new(1000),
            source_start: Some(Offset::ZERO),
            source_end: Some(Offset::new(1000)),
            behind: Some(Duration::ZERO),
            caught_up_at: Some(NOW),
            source_written_ago: None,
            checked_in: Some(LeaderEpoch::FIRST),
            problem: None,
        });
    }
}

/// Lets broker 2 copy the offsets of `billing`.
pub fn mirror_billing(fixture: &mut Fixture) -> &mut MirroredGroup {
    let group = group_id("billing");
    let groups = &mut report(fixture, 2).groups;
    groups.push(MirroredGroup {
        group,
        topics: Vec::new(),
        has_moved: false,
        has_source_members: true,
        waits_for: None,
        problem: None,
    });
    groups.last_mut().unwrap()
}

fn report(fixture: &mut Fixture, broker: u32) -> &mut MirrorReport {
    fixture.broker(broker).mirrors.entry("old".to_owned()).or_default()
}

fn settings(fixture: &mut Fixture) -> &mut Mirror {
    Arc::make_mut(fixture.image().mirrors.get_mut("old").unwrap())
}

fn payments(fixture: &mut Fixture) -> &mut TopicMirror {
    Arc::make_mut(fixture.topic("payments").mirror.as_mut().unwrap())
}

fn promote(fixture: &mut Fixture, is_fail_over: bool) {
    payments(fixture).state = MirrorState::Promoted { epoch: LeaderEpoch::FIRST, is_fail_over };
}

fn following() -> Fixture {
    let mut fixture = Fixture::with_payments();
    mirror(&mut fixture, "payments");
    fixture
}

/// Each of the 4 partitions that broker 2 leads lacks 500 records.
fn behind(seconds: u64) -> Fixture {
    let mut fixture = following();
    for partition in &mut report(&mut fixture, 2).partitions {
        (partition.source_end, partition.behind) = (Some(Offset::new(1500)), Some(Duration::from_secs(seconds)));
    }
    fixture
}

fn reject(fixture: &mut Fixture, code: ErrorCode, kind: ResourceKind, resource: &str) {
    let (resource, reason) = (resource.to_owned(), "the error".to_owned());
    let rejections = vec![Rejection { code, kind, resource, reason, times: 50, first_at: ago(60), last_at: ago(1) }];
    fixture.broker(2).clients = vec![ClientReport { rejections, ..ClientReport::default() }];
}

#[test]
fn a_mirror_that_keeps_up_has_a_fact_and_no_finding() {
    let fixture = behind(30);
    assert_eq!(fixture.texts(), NOTHING);
    let facts = facts(&fixture.report, &Subject::Topic(name("payments")));
    let expected = "Mirror `old` copies it, and is 2,000 offsets behind the source. It is read-only until a cut-over.";
    assert!(facts.iter().any(|fact| fact == expected), "{facts:#?}");
}

#[test]
fn a_mirror_that_is_behind_has_one_finding_with_the_cause() {
    let mut fixture = behind(240);
    fixture.assert_says("The cause is not known: there is no error on broker 2, and the mirror copies 0 B/s.");
    settings(&mut fixture).bytes_per_second_max = Some(10 * MIB);
    report(&mut fixture, 2).bytes_per_second = 7 * MIB;
    fixture.assert_says("The cause is not known");
    report(&mut fixture, 2).bytes_per_second = 9 * MIB;
    fixture.assert_finds(
        "mirror_behind: Mirror `old` is 4 min behind in `payments` (since 09:56:00 UTC, 4 min ago). The rate limit of \
         10.0 MiB/s is reached on broker 2. Consumers here get records late in 4 partitions, and a fail-over would \
         lose those that are not copied. Raise the rate limit, if the source and the network can take the load.\n  \
         highwater mirror status old\n  highwater mirror throttle old 20MiB",
    );
    report(&mut fixture, 2).partitions.iter_mut().for_each(|partition| partition.problem = Some("denied".to_owned()));
    fixture.assert_says("Partition 10 of `payments` can't be copied: denied.");
}

#[test]
fn a_first_copy_is_a_notice_while_it_makes_progress() {
    let mut fixture = behind(240);
    report(&mut fixture, 2).partitions.iter_mut().for_each(|partition| partition.caught_up_at = None);
    fixture.assert_says("mirror_behind");
    report(&mut fixture, 2).bytes_per_second = MIB;
    fixture.assert_says("mirror_copying: Mirror `old` is copying the existing records of `payments`");
    fixture.assert_says("It copies 1.0 MiB/s, and has 2,000 offsets left.");
    assert_eq!(find(&fixture.report)[0].severity, Severity::Notice);
}

#[test]
fn an_unusable_source_is_one_finding_for_all_its_effects() {
    let mut fixture = behind(240);
    mirror_billing(&mut fixture).problem = Some("timeout".to_owned());
    for broker in [2, 3] {
        report(&mut fixture, broker).source_problem = Some("connection refused".to_owned());
    }
    fixture.assert_says(
        "mirror_source_unusable: Brokers 2 and 3 can't use the source of mirror `old` (since 09:56:00 UTC, 4 min ago). \
         Connection refused. `payments` is up to 4 min behind.",
    );
    fixture.assert_says("which loses the records that are not copied");
    report(&mut fixture, 2).partitions.clear();
    promote(&mut fixture, false);
    fixture.assert_says("highwater mirror delete old");
    settings(&mut fixture).is_failed_over = true;
    assert_eq!(fixture.texts(), NOTHING);
}

#[test]
fn the_advice_for_a_stopped_topic_says_what_each_choice_loses() {
    let mut fixture = behind(240);
    payments(&mut fixture).state = MirrorState::Stopped { why: "the source's log ends at offset 900".to_owned() };
    fixture.assert_finds(
        "mirror_stopped: Mirror `old` has stopped copying `payments`. The source's log ends at offset 900. Consumers \
         get no new records, and producers are rejected. This cluster may have records that the source has lost. \
         Choose one side. A fail-over keeps the records here and accepts writes, but never gets the source's other \
         records. A restart deletes the topic here, with any records that the source has lost, and copies it again.\n  \
         highwater mirror status old\n  highwater mirror fail-over old payments\n  highwater mirror restart old \
         payments",
    );
}

#[test]
fn the_other_problems_of_a_mirror_are_one_finding() {
    let mut fixture = following();
    report(&mut fixture, 1).problems = (1..=5).map(|number| format!("problem {number}")).collect();
    fixture.assert_says("Problem 1. Problem 2. Problem 3. The status lists 2 more problems. Remove the cause");
    payments(&mut fixture).has_fence = true;
    fixture.assert_says("Both clusters may reject writes to `payments`");
}

#[test]
fn a_late_fence_is_no_loss_and_is_reported_only_until_the_next_cut_over() {
    let mut fixture = following();
    let topic = fixture.topic("payments").id;
    report(&mut fixture, 1).late_fences.insert(topic);
    payments(&mut fixture).cut_over_failure = Some("timeout".to_owned());
    fixture.assert_says("mirror_sync_failing: The source of mirror `old` is fenced for `payments`, although");
    assert_eq!(fixture.report.mirrors()[0].losses, []);

    let state = payments(&mut fixture);
    (state.cut_over_failure, state.has_fence) = (None, true);
    state.state = MirrorState::Closing { attempt: highwater_types::MetadataVersion::ZERO, timeout_ms: 1 };
    assert_eq!(fixture.texts(), NOTHING);
}

#[test]
fn missed_records_are_reported_for_a_day() {
    let mut fixture = following();
    let missed = |at| MissedRecords { partition: PartitionId::new(3), from: Offset::new(10), to: Offset::new(50), at };
    payments(&mut fixture).missed = Some(missed(ago(60)));
    fixture.assert_says("mirror_missed_records: The source deleted records of `payments` before mirror `old`");
    fixture.assert_says("offsets 10 to 49 of partition 3");
    payments(&mut fixture).missed = Some(missed(ago(24 * 3600)));
    assert_eq!(fixture.texts(), NOTHING);
}

#[test]
fn records_at_the_source_of_a_promoted_topic_are_reported() {
    let mut fixture = behind(240);
    promote(&mut fixture, false);
    fixture.assert_says(
        "mirror_source_ahead: The source of mirror `old` has 2,000 offsets of `payments` that this cluster will never \
         get. They were written there after the cut-over.",
    );
    promote(&mut fixture, true);
    settings(&mut fixture).is_failed_over = true;
    fixture.assert_says("These may be just the records that the fail-over has lost.");
    let mut fixture = following();
    promote(&mut fixture, false);
    assert_eq!(fixture.texts(), NOTHING);
}

#[test]
fn members_that_wait_have_one_finding_although_they_get_errors() {
    let mut fixture = following();
    mirror_billing(&mut fixture).waits_for = Some("it still has members at the source".to_owned());
    reject(&mut fixture, ErrorCode::CoordinatorLoadInProgress, ResourceKind::Group, "billing");
    fixture.assert_says(
        "mirror_group_waits: Members of group `billing` wait until it has moved from the source of mirror `old`. It \
         still has members at the source.",
    );
}

#[test]
fn groups_whose_offsets_fail_for_one_reason_share_a_finding() {
    let mut fixture = following();
    for id in ["audit", "billing"] {
        let group = mirror_billing(&mut fixture);
        (group.group, group.problem) = (group_id(id), Some("denied".to_owned()));
    }
    fixture.assert_says("Mirror `old` can't copy the offsets of groups `audit` and `billing`. Denied.");
    let findings = find(&fixture.report);
    assert_eq!(about(&findings, &Subject::Group(group_id("billing")), &fixture.report).len(), 1);
}

#[test]
fn a_group_with_copied_offsets_is_not_abandoned() {
    let mut fixture = crate::groups::fixture(61_000, -100.0);
    mirror(&mut fixture, "orders");
    let group = &mut fixture.report.groups[0];
    (group.state, group.members, group.last_commit) = (GroupState::Empty, 0, Some(ago(1200)));
    group.partitions.iter_mut().for_each(|partition| partition.member = None);
    mirror_billing(&mut fixture);
    assert_eq!(fixture.texts(), NOTHING);
    report(&mut fixture, 2).groups[0].has_moved = true;
    fixture.assert_says("group_without_members");
}

#[test]
fn a_mirrored_transaction_is_ended_at_the_source() {
    let mut fixture = following();
    let partition = fixture.partition_id("payments", 0);
    fixture.broker(1).open_transactions.push(OpenTransaction {
        partition,
        producer_id: 7,
        first_offset: Offset::new(900),
        open_for: Duration::from_secs(3600),
        is_abandoned: true,
        is_written: false,
        held_records: 100,
    });
    fixture.assert_says("end the transaction at the source.\n  highwater mirror status old");
    promote(&mut fixture, true);
    fixture.assert_says("transaction_hangs");
}

#[test]
fn a_producer_that_has_moved_too_early_is_sent_to_the_source() {
    let mut fixture = following();
    reject(&mut fixture, ErrorCode::InvalidRequest, ResourceKind::Topic, "payments");
    fixture.assert_says("The topic is mirrored, and read-only until a cut-over.");
}

#[test]
fn the_status_adds_up_the_reports_of_the_current_leaders() {
    let mut fixture = behind(40);
    // Broker 3 still reports a partition that broker 2 leads now.
    let outdated = MirroredPartition { copied_to: Offset::ZERO, ..report(&mut fixture, 2).partitions[0].clone() };
    report(&mut fixture, 3).partitions.push(outdated);
    for broker in [1, 2] {
        let report = report(&mut fixture, broker);
        (report.bytes_per_second, report.source_problem) = (MIB, Some("timeout".to_owned()));
    }
    mirror_billing(&mut fixture).waits_for = Some("the reason".to_owned());
    let [status] = &fixture.report.mirrors()[..] else { panic!("there is one mirror") };
    assert_eq!(status.problems, ["brokers 1 and 2 can't use the source: timeout"]);
    assert_eq!((status.bytes_per_second, status.groups[0].state), (2 * MIB, MirrorGroupState::Waiting));
    let topic = &status.topics[0];
    assert_eq!((topic.state, topic.offsets_behind()), (MirrorTopicState::Following, Some(2000)));
    assert_eq!((topic.source_offsets(), topic.behind()), (14_000, Some(Duration::from_secs(40))));
}

#[test]
fn the_status_names_the_partitions_whose_leader_does_not_respond() {
    let mut fixture = following();
    fixture.report.brokers.remove(&b(2));
    let topic = &fixture.report.mirrors()[0].topics[0];
    assert_eq!(topic.problem.as_deref(), Some("partition 1 (and 3 more): it has no leader here that responds"));
    assert_eq!(topic.offsets_behind(), None);
    assert_eq!(mirror_status(&fixture.report.image, "other", &[], NOW), None);
}
