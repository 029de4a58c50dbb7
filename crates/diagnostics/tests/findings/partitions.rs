use highwater_diagnostics::*;
use highwater_metadata::*;
use highwater_types::*;

use super::fixture::{Fixture, ago, b, leave_isr, name};

#[test]
fn rejected_writes_are_reported_with_their_cause_and_the_brokers_to_start() {
    let affected: [&[u32]; 4] = [&[1, 2, 3]; 4];
    let others: [&[u32]; 8] = [&[1, 4, 5]; 8];
    let mut fixture = Fixture::new(5, &[("payments", &[&affected[..], &others[..]].concat())]);
    fixture.fence(2, FenceCause::ConnectionClosed, ago(250));
    fixture.fence(3, FenceCause::ConnectionClosed, ago(240));
    fixture.assert_finds(
        "writes_rejected: `payments`: writes with acks=all are rejected on 4 of 12 partitions (since 09:56:00 UTC, 4 \
         min ago). They need 2 in-sync replicas (`min.insync.replicas`) and have 1, \
         because brokers 2 and 3 are down. Nothing that was \
         acknowledged is lost. Start one of them again.\n  highwater explain broker 2\n  highwater explain broker 3\n  \
         highwater topic describe payments",
    );
}

#[test]
fn partitions_without_a_leader_name_the_brokers_that_have_the_records() {
    let mut fixture = Fixture::new(3, &[("logs", &[&[2]])]);
    fixture.fence(2, FenceCause::Silent, ago(30));
    fixture.assert_finds(
        "partitions_unavailable: `logs`: its only partition is offline (since 09:59:30 UTC, 30 s \
         ago). No broker can serve it, because broker 2 is down. Only broker 2 has all of its records. Start broker 2 \
         again.\n  \
         highwater explain broker 2\n  \
         highwater topic describe logs",
    );

    for (cause, advice) in [(FenceCause::Stopped, "Start one of them"), (FenceCause::ConnectionClosed, "Start them")] {
        let mut fixture = Fixture::with_payments();
        for id in [1, 2, 3] {
            fixture.fence(id, cause, ago(60));
        }
        let texts = fixture.texts();
        // Broker 1 was the first to go. The other two went on without it, and have records that it lacks.
        let expected = format!("brokers 2 and 3 are down. Only brokers 2 and 3 have all of their records. {advice}");
        assert!(texts[0].contains(&expected), "{}", texts[0]);
    }
}

#[test]
fn partitions_whose_copies_are_lost_name_the_way_to_go_on_without_the_records() {
    let mut fixture = Fixture::new(3, &[("logs", &[&[2, 3], &[1]])]);
    let partition = &mut fixture.topic("logs").partitions[0];
    partition.isr.clear();
    partition.leadership = None.into();
    partition.changed_at = Some(ago(600));
    partition.last_known_elr = vec![b(2), b(3)];
    let lost =
        LostStorage { kind: LossKind::Missing { served_epoch: BrokerEpoch::new(1) }, found_in: BrokerEpoch::new(2) };
    partition.update_condition(b(2), |condition| condition.lost = Some(lost));
    partition.update_condition(b(3), |condition| condition.possibly_truncated = true);
    fixture.assert_finds(
        "replicas_lost: `logs`: 1 of 2 partitions is offline (since 09:50:00 UTC, 10 min ago). No \
         remaining replica is known to have all records: broker 2 has lost its replica and broker 3 may have lost \
         records in a crash. If a disk is missing, mount it, and start its broker again. Otherwise run an unclean \
         election of the longest remaining replica: records that only other replicas had are permanently lost.\n  \
         highwater explain broker 2\n  highwater explain broker 3\n  highwater topic describe logs\n  highwater topic \
         elect-leaders logs --unclean",
    );
    fixture.topic("logs").configs.insert("backup.enable".to_owned(), "true".to_owned());
    fixture.report.brokers.values_mut().for_each(|broker| broker.tier.has_bucket = true);
    fixture.assert_says("highwater restore topic logs --as logs-restored\n  highwater topic elect-leaders");
}

#[test]
fn a_broker_that_has_kept_the_log_of_a_lost_partition_is_named() {
    let mut fixture = Fixture::new(2, &[("logs", &[&[2]])]);
    let topic = fixture.topic("logs");
    let tp = highwater_types::TopicPartition::new(topic.id, highwater_types::PartitionId::new(0));
    let partition = &mut topic.partitions[0];
    (partition.leadership, partition.isr) = (None.into(), Vec::new());
    let lost =
        LostStorage { kind: LossKind::Missing { served_epoch: BrokerEpoch::new(1) }, found_in: BrokerEpoch::new(2) };
    partition.update_condition(b(2), |condition| condition.lost = Some(lost));
    fixture.broker(1).kept_logs = vec![tp];
    fixture.assert_finds(
        "replicas_lost: `logs`: its only partition is offline. No remaining replica is known to \
         have all records: broker 2 has lost its replica. From before a move, broker 1 still has older records. If \
         a disk is missing, mount it, and start its broker again. Otherwise run an unclean election of the longest \
         remaining replica: records that only other replicas had are permanently lost. To save the older records, \
         first add broker 1 to the replicas: `highwater topic move`.\n  highwater explain broker 2\n  highwater topic \
         describe logs\n  highwater topic elect-leaders logs --unclean",
    );
}

#[test]
fn a_full_disk_of_the_only_possible_leader_is_the_cause_of_rejected_writes() {
    let mut fixture = Fixture::new(3, &[("logs", &[&[2]])]);
    fixture.topic("logs").partitions[0]
        .update_condition(b(2), |condition| condition.availability = Availability::Unusable);
    let dir = &mut fixture.broker(2).data_dirs[0];
    (dir.is_full, dir.free_bytes) = (true, 100 << 20);
    let texts = fixture.texts();
    let expected = "writes_rejected: `logs`: writes are rejected on its only partition. No other replica can lead it, \
                    and broker 2 has a full disk. Free some disk space on broker 2.\n  highwater explain broker 2\n  \
                    highwater topic describe logs";
    assert_eq!(texts[0], expected);
    assert!(
        texts.len() == 2 && texts[1].starts_with("disk_full: The disk of broker 2 at /data is full."),
        "{texts:#?}"
    );
}

fn corrupt(fixture: &mut Fixture, broker: u32) {
    fixture.topic("logs").partitions[0]
        .update_condition(b(broker), |condition| condition.availability = Availability::Unusable);
    let partition = fixture.partition_id("logs", 0);
    fixture.broker(broker).corrupt = vec![CorruptReplica { partition, start: Offset::new(10), end: Offset::new(20) }];
}

#[test]
fn a_corrupt_leader_is_reported_with_the_offsets_and_not_as_rejecting_writes() {
    let mut fixture = Fixture::new(3, &[("logs", &[&[2]])]);
    corrupt(&mut fixture, 2);
    fixture.assert_finds(
        "records_corrupt: `logs`: some records can't be read on its only partition. No other replica can lead it, and \
         broker 2 has corrupt records. Consumers stop at the offsets 10 to 19 of partition 0. After a restart, \
         `read_committed` consumers may get nothing beyond them either. Check the disk of broker \
         2. After a move, start the former broker, which may still have a copy. If no other copy exists, the last \
         command discards the corrupt records: they are permanently lost. Set the config back afterwards.\n  \
         highwater explain broker 2\n  highwater topic describe logs\n  \
         highwater topic alter logs --config unclean.leader.election=proactive",
    );
    fixture.topic("logs").configs.insert("unclean.leader.election".to_owned(), "balanced".to_owned());
    fixture.assert_says("If no other copy exists, the last command discards the corrupt records");
    fixture.topic("logs").configs.insert("unclean.leader.election".to_owned(), "proactive".to_owned());
    fixture.assert_says("The leader discards the corrupt records once it knows that no other copy exists.");
}

#[test]
fn the_advice_for_corrupt_records_names_earlier_logs_and_only_brokers_that_are_down() {
    let mut fixture = Fixture::new(3, &[("logs", &[&[2, 3]])]);
    corrupt(&mut fixture, 2);
    fixture.topic("logs").partitions[0].isr = vec![b(2)];
    let partition = fixture.partition_id("logs", 0);
    fixture.broker(1).kept_logs = vec![partition];
    let assert_advises = |fixture: &Fixture, expected: &str| {
        let finding = find(&fixture.report).into_iter().find(|finding| finding.code == "records_corrupt").unwrap();
        assert!(finding.advice.contains(expected), "{}", finding.advice);
    };
    assert_advises(&fixture, "Check the disk of broker 2. An earlier log on broker 1 may have these records.");
    fixture.fence(3, FenceCause::ConnectionClosed, ago(60));
    assert_advises(&fixture, "Check the disk of broker 2. Start broker 3, which may have an intact replica.");
}

#[test]
fn corrupt_records_that_are_in_the_bucket_are_not_to_be_discarded() {
    let mut fixture = Fixture::new(3, &[("logs", &[&[2]])]);
    corrupt(&mut fixture, 2);
    let TopicPartition { topic, partition } = fixture.partition_id("logs", 0);
    for (end, advice) in [(10, "the last command discards"), (11, "fetches these records again from the bucket")] {
        let newest = TierObject {
            key: "key".to_owned(),
            bytes: 1,
            end: Offset::new(end),
            last_epoch: LeaderEpoch::FIRST,
            max_timestamp: ago(60),
            uploaded_at: ago(60),
        };
        let partitions = [(partition, TierState { newest: Some(newest), ..TierState::EMPTY })].into();
        let tiers = TopicTiers { since: fixture.report.image.version, partitions, inherited: Vec::new() };
        fixture.image().tiers.topics.insert(topic, tiers.into());
        let finding = find(&fixture.report).into_iter().find(|finding| finding.code == "records_corrupt").unwrap();
        assert!(finding.advice.contains(advice), "{}", finding.advice);
    }
}

#[test]
fn a_corrupt_leader_rejects_writes_if_it_lacks_in_sync_replicas() {
    let mut fixture = Fixture::new(3, &[("logs", &[&[1, 2]])]);
    fixture.fence(2, FenceCause::ConnectionClosed, ago(60));
    corrupt(&mut fixture, 1);
    let codes: Vec<_> = find(&fixture.report).iter().map(|finding| finding.code).collect();
    assert_eq!(codes, ["writes_rejected", "records_corrupt"]);
}

#[test]
fn a_follower_that_is_missing_because_of_corrupt_records_is_reported_with_that_cause() {
    let mut fixture = Fixture::new(3, &[("logs", &[&[1, 2, 3]])]);
    leave_isr(&mut fixture.topic("logs").partitions[0], 3, ago(60));
    corrupt(&mut fixture, 3);
    fixture.assert_says("The broker has found corrupt records, and fetches them again.");
}

#[test]
fn a_problem_of_an_internal_topic_is_reported_as_what_does_not_work() {
    let mut fixture = Fixture::new(3, &[(GROUPS_TOPIC, &[&[1, 2, 3], &[2, 3, 1]])]);
    for partition in &mut fixture.topic(GROUPS_TOPIC).partitions[..1] {
        leave_isr(partition, 2, ago(60));
        leave_isr(partition, 3, ago(60));
    }
    let lagging = |broker| LaggingReplica {
        partition: fixture.partition_id(GROUPS_TOPIC, 0),
        broker: b(broker),
        missing_records: 100,
        catch_up_rate: Some(10.0),
        behind_for: None,
    };
    let lagging = vec![lagging(2), lagging(3)];
    fixture.broker(1).lagging = lagging;
    fixture.assert_finds(
        "groups_unavailable: Some consumer groups are unavailable, because in `__consumer_offsets` writes with \
         acks=all are rejected on 1 of 2 partitions (since 09:59:00 UTC, 60 s ago). It needs 2 in-sync replicas \
         (`min.insync.replicas`) and has 1, because brokers 2 and 3 are catching up. Nothing that was acknowledged is \
         lost. Wait for brokers 2 and 3.\n  highwater explain broker 2\n  highwater explain broker 3\n  highwater \
         topic describe __consumer_offsets",
    );
}

#[test]
fn thousands_of_topics_with_the_same_problem_give_three_findings() {
    let names: Vec<String> = (0..5000).map(|number| format!("t{number:04}")).collect();
    let replicas: [&[u32]; 1] = [&[1, 2]];
    let topics: Vec<(&str, &[&[u32]])> = names.iter().map(|name| (name.as_str(), &replicas[..])).collect();
    let mut fixture = Fixture::new(2, &topics);
    fixture.fence(2, FenceCause::ConnectionClosed, ago(60));
    let findings = find(&fixture.report);
    let what: Vec<&str> = findings.iter().map(|finding| finding.what.as_str()).collect();
    assert_eq!(
        what,
        [
            "`t0000`: writes with acks=all are rejected on its only partition.",
            "`t0001`: writes with acks=all are rejected on its only partition.",
            "`t0002`: writes with acks=all are rejected on its only partition, and 4,997 more topics have the same \
             problem.",
        ]
    );
    let about_last = about(&findings, &Subject::Topic(name("t4999")), &fixture.report);
    assert_eq!(about_last, [&findings[2]]);
}

#[test]
fn a_move_to_a_broker_that_is_down_makes_no_progress() {
    let mut fixture = Fixture::new(4, &[("orders", &[&[1, 2, 3], &[1, 2, 3]])]);
    for partition in &mut fixture.topic("orders").partitions {
        partition.replicas = vec![b(4), b(2), b(3), b(1)];
        partition.adding = vec![b(4)];
        partition.removing = vec![b(1)];
    }
    assert_eq!(fixture.texts(), Vec::<String>::new(), "a move that has just begun");
    let partitions = EventPartitions { count: 2, first: vec![(name("orders"), PartitionId::new(0))] };
    fixture.add_event(
        ago(600),
        EventKind::MoveBegan { from: vec![b(1)], to: vec![b(4)], reason: MoveReason::Load, partitions },
    );
    fixture.fence(4, FenceCause::Stopped, ago(300));
    let texts = fixture.texts();
    let expected = "move_stuck: `orders`: the move of 2 partitions to other brokers is stuck (since \
                    09:50:00 UTC, 10 min ago). The reason is that broker 4 is down. Clients use the old replicas \
                    meanwhile. Start broker 4 again. Or cancel the move.\n  highwater cluster moves\n  highwater \
                    cluster moves --cancel orders";
    assert_eq!(texts.last().unwrap(), expected);
    assert!(texts.len() == 2 && texts[0].starts_with("broker_stopped: Broker 4 is stopped"), "{texts:#?}");
}

fn stuck_move(fixture: &Fixture) -> Option<String> {
    fixture.texts().into_iter().find(|text| text.starts_with("move_stuck"))
}

#[test]
fn a_replica_that_a_throttle_keeps_behind_is_not_blamed_on_its_broker() {
    let behind = |is_moving: bool, setting: &str, kafka_throttle: Option<u64>| {
        let mut fixture = Fixture::new(4, &[("orders", &[&[1, 2, 3, 4]])]);
        let state = &mut fixture.topic("orders").partitions[0];
        leave_isr(state, 4, ago(90));
        state.adding.extend(is_moving.then_some(b(4)));
        let partition = fixture.partition_id("orders", 0);
        let change = ThrottleChange { broker: None, throttle: MoveThrottle::Leader, bytes_per_second: kafka_throttle };
        fixture.image().replay(&Record::MoveThrottleChanged(change)).unwrap();
        let (catch_up_rate, behind_for) = (Some(-10.0), Some(std::time::Duration::from_secs(90)));
        let leader = fixture.broker(1);
        leader.lagging =
            vec![LaggingReplica { partition, broker: b(4), missing_records: 900, catch_up_rate, behind_for }];
        leader.topics.insert(partition.topic, TopicActivity { bytes_in_per_second: 1e5, ..TopicActivity::default() });
        leader.changed_settings.insert("broker.move_bytes_per_second_max".to_owned(), setting.to_owned());
        fixture
    };
    for is_moving in [true, false] {
        behind(is_moving, "30720", None).assert_says("`broker.move_bytes_per_second_max` is 30.0 KiB/s on broker 1");
    }
    behind(true, "1GiB", Some(1024)).assert_says("`leader.replication.throttled.rate` is 1.0 KiB/s on broker 1");
    behind(true, "1GiB", None).assert_says("Check the disk, the network and the load of broker 4");
    behind(false, "1GiB", Some(1024)).assert_says("Broker 4 is catching up");
}

#[test]
fn a_dead_replica_that_stays_makes_a_move_stuck_only_if_the_move_needs_it() {
    let mut fixture = Fixture::new(4, &[("orders", &[&[1, 2, 3]])]);
    let partition = &mut fixture.topic("orders").partitions[0];
    (partition.replicas, partition.adding, partition.removing) = (vec![b(4), b(2), b(3), b(1)], vec![b(4)], vec![b(1)]);
    fixture.fence(3, FenceCause::Stopped, ago(300));
    assert_eq!(stuck_move(&fixture), None);
    fixture.topic("orders").configs.insert("min.insync.replicas".to_owned(), "3".to_owned());
    assert!(stuck_move(&fixture).unwrap().contains("broker 3 is down"));
}

#[test]
fn a_move_from_a_corrupt_only_replica_is_stuck_and_the_advice_names_a_way_out() {
    let mut fixture = Fixture::new(2, &[("orders", &[&[1]])]);
    let partition = &mut fixture.topic("orders").partitions[0];
    (partition.replicas, partition.adding, partition.removing) = (vec![b(2), b(1)], vec![b(2)], vec![b(1)]);
    partition.update_condition(b(1), |condition| condition.availability = Availability::Unusable);
    let text = stuck_move(&fixture).unwrap();
    assert!(
        text.contains("broker 1 can't use its replica") && text.contains("unclean.leader.election=balanced"),
        "{text}"
    );
    fixture.broker(1).data_dirs[0].is_full = true;
    assert_eq!(stuck_move(&fixture), None, "a full disk can be read");
}

#[test]
fn after_a_restore_of_the_metadata_the_brokers_that_may_have_the_logs_are_named() {
    let mut fixture = Fixture::new(3, &[("logs", &[&[2], &[1]])]);
    let partition = &mut fixture.topic("logs").partitions[0];
    partition.isr.clear();
    partition.leadership = None.into();
    partition.changed_at = Some(ago(600));
    partition.last_known_elr = vec![b(2)];
    let lost = LostStorage { kind: LossKind::Gone, found_in: BrokerEpoch::new(2) };
    partition.update_condition(b(2), |condition| condition.lost = Some(lost));
    partition.open_election().log_search = Some(highwater_metadata::LogSearch { unheard: vec![b(4)] });
    fixture.assert_finds(
        "replicas_lost: `logs`: 1 of 2 partitions is offline (since 09:50:00 UTC, 10 min ago). No \
         remaining replica is known to have all records: broker 2 has lost its replica. The metadata was restored \
         from a backup, and replicas may have moved to broker 4. Start broker 4. If a disk is missing, mount it, and \
         start its broker again. Otherwise run an unclean election of the longest remaining replica: records that \
         only other replicas had are permanently lost.\n  highwater explain broker 2\n  highwater topic describe \
         logs\n  highwater topic elect-leaders logs --unclean",
    );
}
