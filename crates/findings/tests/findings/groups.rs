use std::time::Duration;

use highwater_findings::*;
use highwater_types::*;

use super::scene::{Scene, ago, b, group_id, name};

/// Creates a cluster in which the group `billing` reads `orders`, to which producers write 100 records in a second. In
/// each of the two partitions, the group has read 1,000 of `end` records.
fn scene(end: i64, catch_up_rate: f64) -> Scene {
    let replicas: [&[u32]; 2] = [&[1, 2, 3], &[2, 3, 1]];
    let mut scene = Scene::new(3, &[("orders", &replicas)]);
    let partition = |id| GroupPartition {
        partition: scene.partition_id("orders", id),
        next: Some(Offset::new(1000)),
        end: Some(Offset::new(end)),
        last_commit: Some(ago(4)),
        member: Some(("app-1".to_owned(), "10.0.0.7".to_owned())),
        is_stalled: false,
    };
    let group = GroupReport {
        group: group_id("billing"),
        coordinator: b(2),
        state: GroupState::Stable,
        members: 1,
        partitions: vec![partition(0), partition(1)],
        last_commit: Some(ago(4)),
        catch_up_rate: Some(catch_up_rate),
    };
    let topic = scene.partition_id("orders", 0).topic;
    scene.report.groups.push(group);
    for broker in [1, 2] {
        let activity = TopicActivity { records_in_per_second: 50.0, ..TopicActivity::default() };
        scene.broker(broker).topics.insert(topic, activity);
    }
    scene
}

#[test]
fn a_group_that_is_behind_is_reported_with_what_becomes_of_its_lag() {
    assert_eq!(scene(3000, -10.0).texts(), Vec::<String>::new(), "4,000 records are those of 40 seconds");
    scene(61_000, 200.0).assert_finds(
        "group_behind: Group `billing` is behind, and catches up in about 10 min. 120,000 records wait for it. Wait, \
         or start more members.\n  \
         highwater group describe billing",
    );
    scene(61_000, -40.0).assert_finds(
        "group_falls_behind: Group `billing` reads more slowly than producers write, and will not catch up. 120,000 \
         records wait for it. In each second, 40 records are added. Start more members: there is 1 member for 2 \
         partitions.\n  \
         highwater group describe billing",
    );
    let mut scene = scene(61_000, 0.0);
    scene.report.groups[0].members = 2;
    let texts = scene.texts();
    let expected = "Their number does not shrink. Make the members faster. More of them do not help";
    assert!(texts[0].contains(expected), "{}", texts[0]);
}

#[test]
fn a_group_whose_members_have_gone_is_reported_while_records_come_in() {
    let mut scene = scene(61_000, -100.0);
    let group = &mut scene.report.groups[0];
    (group.state, group.members, group.last_commit) = (GroupState::Empty, 0, Some(ago(1200)));
    scene.assert_finds(
        "group_without_members: Group `billing` has no members, and new records wait for it (since 09:40:00 UTC, 20 \
         min ago). 120,000 records wait for it. Its members have stopped, or can't connect. Start the members. If \
         nobody needs the group any more, delete it.\n  \
         highwater group describe billing\n  \
         highwater group delete billing",
    );
    scene.report.groups[0].last_commit = Some(ago(3 * 86_400));
    assert_eq!(scene.texts(), Vec::<String>::new(), "nobody has used the group for days");
}

#[test]
fn a_member_that_is_stalled_is_reported_with_the_record_and_the_commands_to_skip_it() {
    let mut scene = scene(3063, -10.0);
    let partition = &mut scene.report.groups[0].partitions[1];
    (partition.is_stalled, partition.last_commit) = (true, Some(ago(240)));
    scene.assert_finds(
        "member_stalled: A member of group `billing` has stopped reading, while 2,063 records wait. The client app-1 \
         at 10.0.0.7 is alive, but does not get past offset 1000 in partition 1 of `orders`. Its last commit there was \
         at 09:56:00 UTC, 4 min ago. It hangs, or fails at that record again and again. Look at the record, and at the \
         log of the client. To skip the record, stop the members of the group, run the last command, and start them \
         again.\n  highwater consume orders --partition 1 --from offset:1000 --max 1\n  highwater group reset-offsets \
         billing orders --partition 1 --to offset:1001",
    );
    scene.report.groups[0].partitions[1].last_commit = None;
    // Nobody knows at which record the member stands, so no command can skip it.
    scene.assert_finds(
        "member_stalled: A member of group `billing` has stopped reading, while 2,063 records wait. The client app-1 \
         at 10.0.0.7 is alive, but has committed nothing in partition 1 of `orders` yet. It hangs, or fails at its \
         first record there again and again. Look at the log of the client.\n  highwater group describe billing",
    );
}

#[test]
fn a_transaction_that_holds_up_readers_is_reported_with_what_ends_it() {
    let mut scene = scene(3000, -10.0);
    let transaction = OpenTransaction {
        partition: scene.partition_id("orders", 1),
        producer_id: 4711,
        first_offset: Offset::new(1000),
        open_for: Duration::from_secs(180),
        is_abandoned: false,
        held_records: 2000,
    };
    scene.broker(2).open_transactions = vec![transaction];
    scene.assert_finds(
        "transaction_open: `orders`: consumers that read only committed records wait at partition 1 (since 09:57:00 \
         UTC, 3 min ago). A transaction of producer 4711 has been open there for at least 3 min. 2,000 records from its \
         first one on can't be shown before it ends. Wait: its producer ends it, or its timeout does. If this happens \
         often, look at that producer.\n  \
         highwater transaction list --open",
    );
    let transaction = &mut scene.broker(2).open_transactions[0];
    (transaction.open_for, transaction.is_abandoned) = (Duration::from_secs(1800), true);
    scene.assert_finds(
        "transaction_hangs: `orders`: consumers that read only committed records wait at partition 1 (since 09:30:00 \
         UTC, 30 min ago). A transaction of producer 4711 has been open there for at least 30 min. 2,000 records from \
         its first one on can't be shown before it ends. No coordinator will end it any more. Abort it, if the first \
         command shows it.\n  \
         highwater transaction find-hanging --topic orders\n  \
         highwater transaction abort --topic orders --partition 1 --producer-id 4711",
    );
}

#[test]
fn groups_that_can_t_start_are_reported_until_their_topic_exists() {
    let reason = "replication factor 3 needs as many brokers, and the cluster has 1";
    let mut scene = Scene::new(1, &[]);
    scene.broker(1).uncreated_topics = vec![(name(GROUPS_TOPIC), reason.to_owned())];
    scene.assert_finds(
        "groups_unavailable: No consumer group can start. The internal topic `__consumer_offsets` can't be created. \
         Replication factor 3 needs as many brokers, and the cluster has 1. Start more brokers, or lower \
         `broker.internal_topics_replication_factor`. Clients try again by themselves.\n  \
         highwater cluster describe",
    );
    let mut scene = Scene::new(1, &[(GROUPS_TOPIC, &[&[1]])]);
    scene.broker(1).uncreated_topics = vec![(name(GROUPS_TOPIC), reason.to_owned())];
    assert_eq!(scene.texts(), Vec::<String>::new());
}

#[test]
fn the_facts_of_a_group_say_whether_and_when_it_catches_up() {
    let scene = scene(61_000, 200.0);
    assert_eq!(
        facts(&scene.report, &Subject::Group(group_id("billing"))),
        [
            "Group `billing` has 1 member, and each knows what it has to read.",
            "It reads `orders`, and broker 2 coordinates it.",
            "It is 120,000 records behind, and catches up in about 10 min.",
            "Its last commit was at 09:59:56 UTC, 4 s ago.",
        ]
    );
    // Producers write 100 records in a second.
    let facts_in_time = facts(&self::scene(1400, -10.0).report, &Subject::Group(group_id("billing")));
    assert_eq!(facts_in_time[2], "It is 800 records behind, and keeps up: members commit only now and then.");
    let unknown = facts(&scene.report, &Subject::Group(group_id("nobody")));
    assert_eq!(unknown, ["No broker knows a group `nobody`."]);
}
