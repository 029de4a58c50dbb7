use std::time::Duration;

use highwater_diagnostics::*;
use highwater_metadata::EventKind;
use highwater_types::*;

use super::fixture::{Fixture, ago, b, group_id, name};

/// Creates a cluster in which the group `billing` reads `orders`, to which producers write 100 records in a second. In
/// each of the two partitions, the group has read 1,000 of `end` records.
pub fn fixture(end: i64, catch_up_rate: f64) -> Fixture {
    let replicas: [&[u32]; 2] = [&[1, 2, 3], &[2, 3, 1]];
    let mut fixture = Fixture::new(3, &[("orders", &replicas)]);
    let partition = |id| GroupPartition {
        partition: fixture.partition_id("orders", id),
        next: Some(Offset::new(1000)),
        end: Some(Offset::new(end)),
        last_commit: Some(ago(4)),
        member: Some(("app-1".to_owned(), "10.0.0.7".to_owned())),
        is_stalled: false,
        backlog: Backlog {
            oldest: Some((Offset::new(1000), ago((end - 1000) / 50))),
            is_overdue: end > 4000,
            written_per_second: 50.0,
            ..Backlog::default()
        },
    };
    let group = GroupReport {
        group: group_id("billing"),
        coordinator: b(2),
        state: GroupState::Stable,
        members: 1,
        partitions: vec![partition(0), partition(1)],
        last_commit: Some(ago(4)),
        catch_up_rate: Some(catch_up_rate),
        changes: Vec::new(),
    };
    let topic = fixture.partition_id("orders", 0).topic;
    fixture.report.groups.push(group);
    for broker in [1, 2] {
        let activity = TopicActivity { records_in_per_second: 50.0, ..TopicActivity::default() };
        fixture.broker(broker).topics.insert(topic, activity);
    }
    fixture
}

#[test]
fn a_group_that_is_behind_is_reported_with_what_becomes_of_its_lag() {
    assert_eq!(fixture(3000, -10.0).texts(), Vec::<String>::new(), "4,000 records are those of 40 seconds");
    fixture(61_000, 200.0).assert_finds(
        "group_behind: Group `billing` is behind, and catches up in about 10 min. 120,000 records wait for it, and \
         the oldest is 20 min old. Wait.\n  \
         highwater group describe billing",
    );
    fixture(61_000, -40.0).assert_says(
        "group_falls_behind: Group `billing` reads more slowly than producers write, and will not catch up. 120,000 \
         records wait for it, and the oldest is 20 min old. The lag grows by 40 records a second. Producers write 100 \
         records/s, and the group commits 60: one record every 17 ms for each member. Possible causes:",
    );
    fixture(61_000, -40.0).assert_says("start more of them: there is 1 member for 2 partitions.");
    let mut fixture = fixture(61_000, 0.0);
    fixture.report.groups[0].members = 2;
    fixture.assert_says("The lag does not shrink.");
    fixture.assert_says("add partitions. More members do not help");
}

#[test]
fn a_group_whose_members_have_gone_is_reported_while_records_come_in() {
    let mut fixture = fixture(61_000, -100.0);
    let group = &mut fixture.report.groups[0];
    (group.state, group.members, group.last_commit) = (GroupState::Empty, 0, Some(ago(1200)));
    group.partitions.iter_mut().for_each(|partition| partition.member = None);
    fixture.assert_finds(
        "group_without_members: Group `billing` has no members, and new records wait for it (since 09:40:00 UTC, 20 \
         min ago). 120,000 records wait for it, and the oldest is 20 min old. Nothing was committed for 20 min. Start \
         its consumers, unless they run only periodically. If they are running, they are blocked, can't join or do not \
         commit: check their logs.\n  highwater group describe billing",
    );
    fixture.report.groups[0].last_commit = Some(ago(7200));
    assert_eq!(find(&fixture.report)[0].commands, ["highwater group describe billing"], "its offsets may be needed");
    fixture.report.groups[0].last_commit = Some(ago(2));
    fixture.assert_says("group_falls_behind");
    fixture.assert_says("Its consumers assign partitions to themselves.");
    fixture.report.groups[0].last_commit = Some(ago(3 * 86_400));
    assert_eq!(fixture.texts(), Vec::<String>::new(), "nobody has used the group for days");
}

#[test]
fn members_are_missed_unless_they_were_one_short_run_or_usually_stay_away_for_as_long() {
    use MemberChangeKind::{Joined, Left, SessionExpired};
    let is_missed = |end, changes: &[(i64, MemberChangeKind)]| {
        let mut fixture = fixture(end, -100.0);
        let group = &mut fixture.report.groups[0];
        let change = |(seconds, kind): &(i64, MemberChangeKind)| MemberChange {
            at: ago(*seconds),
            kind: *kind,
            member: seconds.to_string(),
            client_id: "app-1".to_owned(),
            host: "10.0.0.7".to_owned(),
            other_members: 0,
            rebalance_timeout: Duration::from_secs(300),
        };
        group.changes = changes.iter().map(change).collect();
        (group.state, group.members, group.last_commit) = (GroupState::Empty, 0, group.changes.last().map(|it| it.at));
        fixture.texts().iter().any(|text| text.starts_with("group_without_members"))
    };
    assert!(!is_missed(61_000, &[(1230, Joined), (1200, Left)]), "a console consumer, or a job's first run");
    assert!(is_missed(61_000, &[(9000, Joined), (1200, Left)]), "a service was stopped");
    assert!(is_missed(61_000, &[(1230, Joined), (1200, SessionExpired)]), "a member has crashed");
    assert!(
        !is_missed(61_000, &[(2230, Joined), (2200, Left), (1230, Joined), (1200, Left)]),
        "the job is not due yet"
    );
    assert!(is_missed(61_000, &[(1530, Joined), (1500, Left), (1230, Joined), (1200, Left)]), "the job is overdue");
    assert!(is_missed(3000, &[(90, Joined), (40, SessionExpired)]), "a crash is evidence before a record is overdue");
    assert!(!is_missed(3000, &[(9000, Joined), (40, Left)]), "a service restarts");
}

#[test]
fn a_partition_that_no_member_has_is_reported_while_the_group_reads_its_topic() {
    let mut fixture = fixture(3000, -10.0);
    let partition = &mut fixture.report.groups[0].partitions[1];
    (partition.member, partition.backlog.waited) = (None, Duration::from_secs(40));
    fixture.assert_says("partitions_unassigned: Group `billing` has no owner for partition 1 of `orders`");
    fixture.report.groups[0].state = GroupState::Rebalancing;
    assert_eq!(fixture.texts(), Vec::<String>::new());
    fixture.report.groups[0].state = GroupState::Stable;
    fixture.report.groups[0].partitions[0].member = None;
    assert_eq!(fixture.texts(), Vec::<String>::new(), "the group may have unsubscribed from the topic");
}

#[test]
fn a_backdated_record_is_not_reported_as_expiring() {
    for at in [TimestampMs::new(1_357_034_400), ago(90 * 86_400)] {
        let mut fixture = fixture(61_000, 10_000.0);
        fixture.report.groups[0].partitions[0].backlog.oldest = Some((Offset::new(1000), at));
        fixture.add_event(ago(600), EventKind::TopicCreated { topic: name("orders"), partitions: 2 });
        let texts = fixture.texts();
        assert!(!texts.iter().any(|text| text.starts_with("records_expiring")), "{texts:?}");
    }
}

#[test]
fn a_hot_key_and_a_slow_member_each_get_their_own_advice() {
    let mut fixture = fixture(61_000, -40.0);
    let group = &mut fixture.report.groups[0];
    group.partitions[0] =
        GroupPartition { next: group.partitions[0].end, backlog: Backlog::default(), ..group.partitions[0].clone() };
    group.partitions[0].backlog.written_per_second = 50.0;
    group.partitions[1].member = Some(("app-2".to_owned(), "/10.0.0.8".to_owned()));
    fixture.assert_says(
        "The client `app-2` at 10.0.0.8 has 100 % of the lag, with 1 of 2 partitions. Compare that member's",
    );
    let backlog = &mut fixture.report.groups[0].partitions[1].backlog;
    backlog.written_per_second = 450.0;
    backlog.hot_key =
        Some(HotKey { key: Some("acme".to_owned()), example: Offset::new(1003), records: 900, sampled: 1000 });
    fixture.assert_says(
        "Partition 1 of `orders` has 100 % of the lag, and gets 90 % of the topic's new records. 900 of 1,000 sampled \
         records there have the key `acme`. More members do not help",
    );
}

#[test]
fn offsets_outside_of_the_log_are_reported_and_not_clamped() {
    let mut fixture = fixture(3067, 0.0);
    fixture.report.groups[0].partitions[0].next = Some(Offset::new(5_000_000));
    fixture.assert_says(
        "offset_beyond_end: Group `billing` has committed offset 5000000 in partition 0 of `orders`, whose log ends at \
         3067",
    );
    assert_eq!(fixture.report.groups[0].lag(), None);

    let mut fixture = self::fixture(3067, 0.0);
    fixture.topic("orders").configs.insert("retention.ms".to_owned(), "50000".to_owned());
    assert_eq!(fixture.texts(), Vec::<String>::new(), "the member may have read what it has not committed");
    fixture.report.groups[0].state = GroupState::Rebalancing;
    let partition = &mut fixture.report.groups[0].partitions[1];
    (partition.member, partition.backlog.waited) = (None, Duration::from_secs(30));
    fixture
        .assert_says("records_expiring: Records of `orders` may be deleted soon, before group `billing` has read them");
    fixture.assert_says("is 41 s old by its timestamp, and the topic keeps records for 50 s (`retention.ms`)");
    let lost = LostRecords { records: 5000, below: Offset::new(6000), noticed_at: ago(60) };
    fixture.report.groups[0].partitions[1].backlog.lost = Some(lost);
    fixture.assert_says("records_lost_unread: 5,000 records were deleted before group `billing` had read them");
}

#[test]
fn a_transaction_that_holds_up_readers_is_reported_with_what_ends_it() {
    let mut fixture = fixture(3000, -10.0);
    let transaction = OpenTransaction {
        partition: fixture.partition_id("orders", 1),
        producer_id: 4711,
        first_offset: Offset::new(1000),
        open_for: Duration::from_secs(180),
        is_abandoned: false,
        is_written: true,
        held_records: 2000,
    };
    fixture.broker(2).open_transactions = vec![transaction];
    fixture.assert_finds(
        "transaction_open: `orders`: `read_committed` consumers wait at partition 1 (since 09:57:00 \
         UTC, 3 min ago). A transaction of producer 4711 has been open there for at least 3 min. It holds back \
         2,000 records until it ends. If its producer has crashed, start one with the same \
         `transactional.id`, which aborts the transaction. Otherwise wait, and lower its `transaction.timeout.ms` if \
         this happens often.\n  highwater transaction list --open",
    );
    let transactional_id = "ledger-7".to_owned();
    let timeout = Duration::from_secs(900);
    let known = CoordinatedTransaction { transactional_id, producer_id: 4711, started_at: ago(180), timeout };
    fixture.broker(3).coordinated_transactions = vec![known];
    fixture.report.groups[0].partitions[1].backlog.waits_for_transaction = true;
    assert_eq!(fixture.texts(), Vec::<String>::new(), "its producer still writes, and has time");
    fixture.broker(2).open_transactions[0].is_written = false;
    fixture.assert_says("producer 4711, with the transactional id `ledger-7`, has been open");
    fixture.assert_says(
        "Group `billing` waits for it. Its timeout is 15 min, so its coordinator aborts it in 12 min at the latest.",
    );
    fixture.report.groups.clear();
    let transaction = &mut fixture.broker(2).open_transactions[0];
    (transaction.open_for, transaction.is_abandoned) = (Duration::from_secs(1800), true);
    fixture.assert_finds(
        "transaction_hangs: `orders`: `read_committed` consumers wait at partition 1 (since 09:30:00 \
         UTC, 30 min ago). A transaction of producer 4711 has been open there for at least 30 min. It holds back \
         2,000 records until it ends. No coordinator will end it any more. Abort it, if the first \
         command shows it.\n  \
         highwater transaction find-hanging --topic orders\n  \
         highwater transaction abort --topic orders --partition 1 --producer-id 4711",
    );
}

#[test]
fn groups_that_can_t_start_are_reported_until_their_topic_exists() {
    let reason = "replication factor 3 needs as many brokers, and the cluster has 1";
    let mut fixture = Fixture::new(1, &[]);
    fixture.broker(1).uncreated_topics = vec![(name(GROUPS_TOPIC), reason.to_owned())];
    fixture.assert_finds(
        "groups_unavailable: No consumer group can start. The internal topic `__consumer_offsets` can't be created. \
         Replication factor 3 needs as many brokers, and the cluster has 1. Start more brokers, or lower \
         `broker.internal_topics_replication_factor`. Clients retry automatically.\n  \
         highwater cluster describe",
    );
    let mut fixture = Fixture::new(1, &[(GROUPS_TOPIC, &[&[1]])]);
    fixture.broker(1).uncreated_topics = vec![(name(GROUPS_TOPIC), reason.to_owned())];
    assert_eq!(fixture.texts(), Vec::<String>::new());
}

#[test]
fn the_facts_of_a_group_say_whether_and_when_it_catches_up() {
    let fixture = fixture(61_000, 200.0);
    assert_eq!(
        facts(&fixture.report, &Subject::Group(group_id("billing"))),
        [
            "Group `billing` has 1 member, and is stable.",
            "It reads `orders`, and broker 2 coordinates it.",
            "It is 120,000 records behind, and catches up in about 10 min. The oldest unread one is 20 min old.",
            "Its last commit was at 09:59:56 UTC, 4 s ago.",
        ]
    );
    // Producers write 100 records in a second.
    let facts_in_time = facts(&self::fixture(1400, -10.0).report, &Subject::Group(group_id("billing")));
    assert_eq!(facts_in_time[2], "It is 800 records behind, and keeps up. The oldest unread one is 8 s old.");
    let unknown = facts(&fixture.report, &Subject::Group(group_id("nobody")));
    assert_eq!(unknown, ["No broker knows a group `nobody`."]);
}
