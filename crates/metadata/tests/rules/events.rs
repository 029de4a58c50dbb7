//! Events: their causes and lengths, and how many partitions become one event.

use std::collections::VecDeque;
use std::sync::Arc;

use highwater_metadata::*;
use highwater_types::*;
use proptest::prelude::*;

use crate::cluster::{Cluster, b, ids};
use crate::invariants::{command, step};

/// Creates a change at this second, and returns the events that it adds.
fn events_at(cluster: &mut Cluster, second: i64, change: impl FnOnce(&mut Cluster)) -> Vec<EventKind> {
    let now = TimestampMs::new(second * 1000);
    cluster.now = Some(now);
    let known = cluster.image.events.len();
    change(cluster);
    let new: Vec<Event> = cluster.image.events.iter().skip(known).cloned().collect();
    assert!(new.iter().all(|event| event.at == now), "{new:?}");
    new.into_iter().map(|event| event.kind).collect()
}

fn fence(cluster: &mut Cluster, id: u32, cause: FenceCause) {
    let broker_epoch = cluster.epoch(id);
    let reason = Some(FenceReason { cause, unheard_ms: Some(100) });
    cluster.run(&NodeCommand::FenceBroker { broker: b(id), broker_epoch, reason }).unwrap();
}

fn die(cluster: &mut Cluster, id: u32) {
    fence(cluster, id, FenceCause::ConnectionClosed);
}

fn name(topic: &str) -> TopicName {
    topic.parse().unwrap()
}

/// Returns these partitions of the topic "t".
fn of_t(partitions: &[u32]) -> EventPartitions {
    let first: Vec<_> = partitions.iter().map(|id| (name("t"), PartitionId::new(*id))).collect();
    EventPartitions { count: first.len() as u32, first }
}

/// Returns the only change of a leader: the old one, the new one, the cause and the time without a leader.
fn leader_change(events: &[EventKind]) -> (Option<u32>, Option<u32>, LeaderCause, Option<u64>) {
    let changes = events.iter().filter_map(|kind| match kind {
        EventKind::LeaderChanged { from, to, cause, leaderless_ms, partitions } => {
            assert_eq!(*partitions, of_t(&[0]));
            Some((from.map(BrokerId::get), to.map(BrokerId::get), *cause, *leaderless_ms))
        }
        _ => None,
    });
    let changes: Vec<_> = changes.collect();
    assert_eq!(changes.len(), 1, "{events:?}");
    changes[0]
}

fn reassign(cluster: &mut Cluster, target: Option<&[u32]>) {
    reassign_for(cluster, cluster.topic_partition(), target, None);
}

/// `reason` is that of a plan, if one has proposed the move.
fn reassign_for(cluster: &mut Cluster, partition: TopicPartition, target: Option<&[u32]>, reason: Option<MoveReason>) {
    let replicas = cluster.image.partition(partition).unwrap().target_replicas();
    let command = AdminCommand::ReassignPartitions {
        partitions: vec![(partition, target.map(ids))],
        allow_replication_factor_change: true,
        planned: reason.map(|reason| PlanBasis { partition, replicas, reason }).into_iter().collect(),
    };
    cluster.run(&command).unwrap();
}

#[test]
fn a_broker_that_leaves_service_has_a_cause_and_one_that_returns_was_away_for_some_time() {
    let mut cluster = Cluster::new(2);
    let gone = |cause| [EventKind::BrokerFenced { broker: b(2), cause, unheard_ms: Some(100) }];
    let back = |away_ms| [EventKind::BrokerUnfenced { broker: b(2), away_ms }];
    for (second, cause) in [(10, FenceCause::Silent), (20, FenceCause::ConnectionClosed)] {
        assert_eq!(events_at(&mut cluster, second, |cluster| fence(cluster, 2, cause)), gone(cause));
        assert_eq!(events_at(&mut cluster, second + 2, |cluster| cluster.unfence(2)), back(Some(2000)));
    }
    assert_eq!(events_at(&mut cluster, 30, |cluster| cluster.shut_down(2)), []);
    assert_eq!(events_at(&mut cluster, 31, |cluster| die(cluster, 2)), gone(FenceCause::Stopped));
    assert_eq!(
        events_at(&mut cluster, 35, |cluster| cluster.restart_clean(2)),
        back(Some(4000)),
        "its registration is no event"
    );

    let is_new = events_at(&mut cluster, 40, |cluster| {
        cluster.register(3, None, false).unwrap();
        cluster.unfence(3);
    });
    assert_eq!(is_new, [EventKind::BrokerUnfenced { broker: b(3), away_ms: None }]);
}

#[test]
fn a_new_process_that_replaces_an_online_broker_is_a_restart() {
    let mut cluster = Cluster::new(1);
    let restart = |cluster: &mut Cluster| {
        let mut registration = cluster.registration(1, None, true);
        registration.data_dir_lock = Some("lock".to_owned());
        cluster.run(&NodeCommand::RegisterBroker(registration)).unwrap();
    };
    cluster.fence(1);
    restart(&mut cluster);
    cluster.unfence(1);
    let restarted = EventKind::BrokerFenced { broker: b(1), cause: FenceCause::Restarted, unheard_ms: None };
    assert_eq!(events_at(&mut cluster, 10, restart), [restarted]);
    let back = EventKind::BrokerUnfenced { broker: b(1), away_ms: Some(1000) };
    assert_eq!(events_at(&mut cluster, 11, |cluster| cluster.unfence(1)), [back]);
}

#[test]
fn a_leader_that_dies_is_replaced_and_the_time_without_it_counts_from_its_last_sign_of_life() {
    let mut cluster = Cluster::with_topic(3, &[]);
    let events = events_at(&mut cluster, 10, |cluster| die(cluster, 1));
    assert_eq!(leader_change(&events), (Some(1), Some(2), LeaderCause::LeaderGone, Some(100)));
    assert!(events.contains(&EventKind::LeftIsr { broker: b(1), cause: IsrCause::BrokerGone, partitions: of_t(&[0]) }));
    assert_eq!(events.len(), 3, "{events:?}");

    cluster.restart_unclean(1);
    cluster.set_isr(&[1, 2, 3]);
    let elect = |cluster: &mut Cluster| _ = cluster.elect_preferred();
    let preferred = (Some(2), Some(1), LeaderCause::Preferred, None);
    assert_eq!(leader_change(&events_at(&mut cluster, 20, elect)), preferred);
    let stopping = (Some(1), Some(2), LeaderCause::LeaderGone, None);
    assert_eq!(leader_change(&events_at(&mut cluster, 30, |cluster| cluster.shut_down(1))), stopping);
}

#[test]
fn a_partition_without_a_leader_tells_how_long_that_lasted() {
    let mut cluster = Cluster::with_topic(1, &[]);
    let lost = (Some(1), None, LeaderCause::LeaderGone, None);
    assert_eq!(leader_change(&events_at(&mut cluster, 10, |cluster| die(cluster, 1))), lost);
    let back = (None, Some(1), LeaderCause::Unknown, Some(5000));
    assert_eq!(leader_change(&events_at(&mut cluster, 15, |cluster| cluster.unfence(1))), back);
}

#[test]
fn an_unclean_election_is_told_from_a_clean_one() {
    let configs = [("min.insync.replicas", "1"), ("unclean.leader.election", "proactive")];
    let mut cluster = Cluster::with_topic(2, &configs);
    cluster.set_isr(&[1]);
    let lost = (Some(1), None, LeaderCause::LeaderGone, None);
    assert_eq!(leader_change(&events_at(&mut cluster, 10, |cluster| die(cluster, 1))), lost);
    let elected = (None, Some(2), LeaderCause::Unclean, Some(3000));
    assert_eq!(leader_change(&events_at(&mut cluster, 13, |cluster| cluster.report_end(2, 0, 7))), elected);
}

#[test]
fn a_leader_that_is_drained_corrupt_or_cut_off_gives_way_for_that_reason() {
    let mut cluster = Cluster::with_topic(3, &[]);
    let drain = |cluster: &mut Cluster| {
        _ = cluster.run(&AdminCommand::SetBrokerDrained { broker: b(1), drained: true }).unwrap()
    };
    let events = events_at(&mut cluster, 10, drain);
    assert_eq!(events[0], EventKind::BrokerDrained { broker: b(1), drained: true });
    assert_eq!(leader_change(&events), (Some(1), Some(2), LeaderCause::Moved, None));

    let mut cluster = Cluster::with_topic(3, &[]);
    let events = events_at(&mut cluster, 10, |cluster| cluster.report_unusable(1, true, false));
    assert_eq!(leader_change(&events), (Some(1), Some(2), LeaderCause::Unusable, None));
    assert!(events.contains(&EventKind::LeftIsr { broker: b(1), cause: IsrCause::Unusable, partitions: of_t(&[0]) }));

    let mut cluster = Cluster::with_topic(3, &[]);
    let leave = |cluster: &mut Cluster| {
        let unreachable = [(b(2), b(1)), (b(3), b(1))].into();
        let partitions = [cluster.topic_partition()].into();
        cluster.run(&NodeCommand::LeaveCutLeaders { unreachable, partitions }).unwrap();
    };
    let events = events_at(&mut cluster, 10, leave);
    assert_eq!(leader_change(&events), (Some(1), Some(2), LeaderCause::Unusable, None));
}

#[test]
fn a_slow_replica_leaves_the_isr_and_was_away_for_some_time_when_it_joins_again() {
    let mut cluster = Cluster::with_topic(3, &[]);
    let left = |id| EventKind::LeftIsr { broker: b(id), cause: IsrCause::Slow, partitions: of_t(&[0]) };
    let joined = |id, away_ms| EventKind::JoinedIsr { broker: b(id), away_ms: Some(away_ms), partitions: of_t(&[0]) };
    assert_eq!(events_at(&mut cluster, 10, |cluster| cluster.set_isr(&[1, 2])), [left(3)]);
    assert_eq!(events_at(&mut cluster, 20, |cluster| cluster.set_isr(&[1])), [left(2)]);
    assert_eq!(events_at(&mut cluster, 30, |cluster| cluster.set_isr(&[1, 2])), [joined(2, 10_000)]);
    assert_eq!(events_at(&mut cluster, 40, |cluster| cluster.set_isr(&[1, 2, 3])), [joined(3, 30_000)]);
}

#[test]
fn a_move_has_a_beginning_and_an_end_and_can_be_cancelled() {
    let mut cluster = Cluster::new(3);
    cluster.create("t", vec![ids(&[1, 2])], &[]).unwrap();
    let partitions = || of_t(&[0]);
    let reason = MoveReason::Requested;
    let began =
        |from, to| EventKind::MoveBegan { from: ids(&[from]), to: ids(&[to]), reason, partitions: partitions() };
    let ended = |from, to, is_cancelled, took_ms| {
        let took_ms = Some(took_ms);
        EventKind::MoveEnded { from: ids(&[from]), to: ids(&[to]), is_cancelled, took_ms, partitions: partitions() }
    };
    assert_eq!(events_at(&mut cluster, 10, |cluster| reassign(cluster, Some(&[2, 3]))), [began(1, 3)]);
    let events = events_at(&mut cluster, 40, |cluster| {
        let proposal = cluster.proposal(&[1, 2, 3]);
        cluster.propose(proposal).unwrap_err();
    });
    assert_eq!(leader_change(&events), (Some(1), Some(2), LeaderCause::Moved, None));
    let left = EventKind::LeftIsr { broker: b(1), cause: IsrCause::Moved, partitions: partitions() };
    assert_eq!(events[1..], [left, ended(1, 3, false, 30_000)], "broker 3 is new in the ISR, and not back");

    assert_eq!(events_at(&mut cluster, 50, |cluster| reassign(cluster, Some(&[2, 1]))), [began(3, 1)]);
    assert_eq!(events_at(&mut cluster, 60, |cluster| reassign(cluster, None)), [ended(3, 1, true, 10_000)]);
}

#[test]
fn moves_for_different_reasons_are_different_events_and_a_repeated_move_keeps_its_reason() {
    let mut cluster = Cluster::new(3);
    cluster.create("t", vec![ids(&[1, 2]); 3], &[]).unwrap();
    let topic = cluster.topic_partition().topic;
    let events = events_at(&mut cluster, 10, |cluster| {
        for (id, reason) in (0..).zip([MoveReason::Load, MoveReason::Racks, MoveReason::Load]) {
            reassign_for(cluster, TopicPartition::new(topic, PartitionId::new(id)), Some(&[2, 3]), Some(reason));
        }
    });
    let began = |reason, of| EventKind::MoveBegan { from: ids(&[1]), to: ids(&[3]), reason, partitions: of_t(of) };
    assert_eq!(events, [began(MoveReason::Load, &[0, 2]), began(MoveReason::Racks, &[1])]);
    reassign(&mut cluster, Some(&[2, 3]));
    assert_eq!(cluster.partition().move_reason, MoveReason::Load);
}

#[test]
fn a_move_with_a_reason_of_a_later_release_is_told_without_a_reason() {
    let stored = r#"{"at":1,"event":"move_began","from":[1],"to":[2],"reason":"of_a_later_release",
        "partitions":{"count":1,"first":[["t",0]]}}"#;
    let event: Event = serde_json::from_str(stored).unwrap();
    assert_eq!(event.text(), "reassignment of t-0 from broker 1 to broker 2 started");
}

#[test]
fn topics_controllers_and_removed_brokers_have_events() {
    let mut cluster = Cluster::new(2);
    let topic = name("t");
    let created = events_at(&mut cluster, 1, |cluster| _ = cluster.place("t", 4, 2).unwrap());
    assert_eq!(created, [EventKind::TopicCreated { topic: topic.clone(), partitions: 4 }]);
    let delete = |cluster: &mut Cluster| _ = cluster.run(&AdminCommand::DeleteTopic { name: "t".into() }).unwrap();
    assert_eq!(events_at(&mut cluster, 2, delete), [EventKind::TopicDeleted { topic }]);

    let controller = ControllerId::new(4);
    let add = |port| {
        move |cluster: &mut Cluster| {
            let endpoint = HostPort::new("host", port);
            cluster.run(&NodeCommand::AddController { controller, endpoint }).unwrap();
        }
    };
    assert_eq!(events_at(&mut cluster, 3, add(1)), [EventKind::ControllerAdded { controller }]);
    assert_eq!(events_at(&mut cluster, 4, add(2)), [], "only its address is new");
    let begin_term = |cluster: &mut Cluster| {
        let decision = decide(&cluster.image, &NodeCommand::CreateCluster { cluster_id: None }, 1).unwrap();
        let decision = decision.beginning_term(1, controller, cluster.now.unwrap());
        cluster.image.replay_all(&decision.records).unwrap();
    };
    assert_eq!(events_at(&mut cluster, 5, begin_term), [EventKind::ControllerActive { controller }]);
    assert_eq!(events_at(&mut cluster, 6, begin_term), [], "it was the active one before");
    let remove = |cluster: &mut Cluster| _ = cluster.run(&NodeCommand::RemoveController { controller }).unwrap();
    assert_eq!(events_at(&mut cluster, 7, remove), [EventKind::ControllerRemoved { controller }]);

    cluster.fence(2);
    let unregister = |cluster: &mut Cluster| _ = cluster.run(&AdminCommand::UnregisterBroker { broker: b(2) }).unwrap();
    assert_eq!(events_at(&mut cluster, 8, unregister), [EventKind::BrokerRemoved { broker: b(2) }]);
}

#[test]
fn a_broker_with_thousands_of_partitions_that_dies_gives_few_events_and_keeps_the_older_ones() {
    let mut cluster = Cluster::new(4);
    let created = events_at(&mut cluster, 1, |cluster| {
        (0..20).for_each(|n| _ = cluster.place(&format!("t{n}"), 200, 3).unwrap())
    });
    assert_eq!(created.len(), 20);
    let led = cluster.image.led_by(b(2));
    let replicas = cluster.image.partitions_of(b(2)).count();
    assert!(led > 500 && replicas > 2000, "{led} {replicas}");
    let events = events_at(&mut cluster, 10, |cluster| die(cluster, 2));
    let counts = events.iter().map(|kind| match kind {
        EventKind::LeaderChanged { from: Some(from), partitions, .. } if *from == b(2) => (partitions.count, 0),
        EventKind::LeftIsr { broker, partitions, .. } if *broker == b(2) => (0, partitions.count),
        EventKind::BrokerFenced { .. } => (0, 0),
        other => panic!("{other:?}"),
    });
    let counts = counts.fold((0usize, 0usize), |sum, cluster| (sum.0 + cluster.0 as usize, sum.1 + cluster.1 as usize));
    assert_eq!(counts, (led, replicas));
    assert!(events.len() <= 5, "{events:?}");
    assert_eq!(cluster.image.events.len(), 4 + 20 + events.len(), "those of 4 brokers and 20 topics stay");
}

#[test]
fn replicas_that_catch_up_one_after_the_other_are_one_event_until_something_else_happens() {
    let mut cluster = Cluster::new(3);
    cluster.create("t", vec![ids(&[1, 2, 3]); 100], &[]).unwrap();
    events_at(&mut cluster, 10, |cluster| die(cluster, 3));
    events_at(&mut cluster, 50, |cluster| cluster.unfence(3));
    let topic = cluster.topic_partition().topic;
    let proposal = cluster.proposal(&[1, 2, 3]);
    let join = |partition: u32| {
        let partition = TopicPartition::new(topic, PartitionId::new(partition));
        let proposal = AlterPartition { partition, ..proposal.clone() };
        move |cluster: &mut Cluster| _ = cluster.propose_as(1, proposal).unwrap()
    };
    let first = events_at(&mut cluster, 60, join(0));
    assert_eq!(first, [EventKind::JoinedIsr { broker: b(3), away_ms: Some(50_000), partitions: of_t(&[0]) }]);
    for partition in 1..90 {
        assert_eq!(events_at(&mut cluster, 60 + i64::from(partition), join(partition)), []);
    }
    let Some(Event { at, kind: EventKind::JoinedIsr { away_ms, partitions, .. } }) = cluster.image.events.back() else {
        panic!("{:?}", cluster.image.events);
    };
    assert_eq!((*at, *away_ms), (TimestampMs::new(60_000), Some(139_000)), "the longest time counts");
    assert_eq!(*partitions, EventPartitions { count: 90, ..of_t(&[0, 1, 2]) });

    events_at(&mut cluster, 160, |cluster| die(cluster, 2));
    assert_eq!(events_at(&mut cluster, 161, |cluster| cluster.unfence(2)).len(), 1);
    let later = events_at(&mut cluster, 162, |cluster| {
        let partition = TopicPartition::new(topic, PartitionId::new(95));
        let partition_epoch = cluster.image.partition(partition).unwrap().partition_epoch;
        cluster.propose_as(1, AlterPartition { partition, partition_epoch, ..cluster.proposal(&[1, 3]) }).unwrap();
    });
    assert_eq!(later.len(), 1, "broker 2 has died in between");
}

#[test]
fn events_are_found_by_their_topics_and_brokers() {
    for (topics, is_exact) in [(20, true), (40, false)] {
        let mut cluster = Cluster::new(3);
        (0..topics).for_each(|n| _ = cluster.create(&format!("t{n}"), vec![ids(&[1, 2]); 5], &[]).unwrap());
        events_at(&mut cluster, 10, |cluster| die(cluster, 1));
        let events = &cluster.image.events;
        let is_leader_change = |event: &&Event| matches!(event.kind, EventKind::LeaderChanged { .. });
        let change = events.iter().find(is_leader_change).unwrap();
        assert!((0..topics).all(|n| change.concerns_topic(&name(&format!("t{n}")))));
        assert_eq!(change.concerns_topic(&name("other")), !is_exact, "too many topics to name them all");
        assert!(change.concerns_broker(b(1)) && change.concerns_broker(b(2)) && !change.concerns_broker(b(3)));
        assert!(!events[0].concerns_topic(&name("t0")) && events[0].concerns_broker(b(1)));
    }
}

#[test]
fn an_event_says_what_has_happened_and_why() {
    let one = || of_t(&[0]);
    let partition = |topic, id| (name(topic), PartitionId::new(id));
    let first = vec![partition("payments", 0), partition("payments", 3), partition("orders", 1), partition("users", 2)];
    let many = || EventPartitions { count: 12, first: first.clone() };
    let leader = |from: Option<u32>, to: Option<u32>, cause, leaderless_ms, partitions| EventKind::LeaderChanged {
        from: from.map(b),
        to: to.map(b),
        cause,
        leaderless_ms,
        partitions,
    };
    let texts = [
        (
            EventKind::BrokerFenced { broker: b(2), cause: FenceCause::ConnectionClosed, unheard_ms: Some(100) },
            "broker 2 was fenced: its connection closed, so its process has probably exited",
        ),
        (
            EventKind::BrokerFenced { broker: b(2), cause: FenceCause::Silent, unheard_ms: Some(3050) },
            "broker 2 was fenced: it sent no heartbeat for 3.0 s, so its process, its machine or the network is \
             stalled",
        ),
        (EventKind::BrokerUnfenced { broker: b(2), away_ms: Some(180_000) }, "broker 2 is online again, after 3 min"),
        (
            EventKind::BrokerDrained { broker: b(2), drained: true },
            "broker 2 was drained: it leads no partition that another broker can lead",
        ),
        (EventKind::BrokerRemoved { broker: b(2) }, "broker 2 was removed from the cluster"),
        (
            leader(Some(2), Some(3), LeaderCause::LeaderGone, Some(1230), many()),
            "12 partitions (payments-0, payments-3, orders-1 and 9 more) are led by broker 3 instead of broker 2, \
             which is fenced; they had no leader for up to 1.2 s",
        ),
        (
            leader(Some(2), Some(1), LeaderCause::Preferred, None, one()),
            "t-0 is led by broker 1 instead of broker 2 (preferred leader election)",
        ),
        (
            leader(Some(2), None, LeaderCause::LeaderGone, None, of_t(&[0, 4])),
            "t-0 and t-4 have no leader: broker 2 is fenced, and no other replica is eligible",
        ),
        (
            leader(None, Some(2), LeaderCause::Unclean, Some(20), one()),
            "t-0 is led by broker 2 after an unclean leader election, so records may be lost; it \
             had no leader for 20 ms",
        ),
        (
            leader(None, Some(2), LeaderCause::Unknown, Some(20), one()),
            "t-0 has a leader again: broker 2; it had no leader for 20 ms",
        ),
        (
            EventKind::LeftIsr { broker: b(2), cause: IsrCause::Slow, partitions: one() },
            "broker 2 left the ISR of t-0: it fell behind the leader",
        ),
        (
            EventKind::JoinedIsr { broker: b(2), away_ms: Some(16_000), partitions: one() },
            "broker 2 joined the ISR of t-0, after 16 s",
        ),
        (
            EventKind::MoveBegan { from: ids(&[1, 2]), to: ids(&[4]), reason: MoveReason::Racks, partitions: one() },
            "reassignment of t-0 from brokers 1 and 2 to broker 4 started, because two replicas shared a rack",
        ),
        (
            EventKind::MoveEnded {
                from: ids(&[1]),
                to: ids(&[4]),
                is_cancelled: false,
                took_ms: Some(180_000),
                partitions: one(),
            },
            "reassignment of t-0 from broker 1 to broker 4 completed in 3 min",
        ),
        (EventKind::TopicCreated { topic: name("t"), partitions: 6 }, "topic t was created with 6 partitions"),
        (EventKind::TopicDeleted { topic: name("t") }, "topic t was deleted"),
        (EventKind::ControllerAdded { controller: ControllerId::new(4) }, "controller 4 was added"),
        (EventKind::ControllerRemoved { controller: ControllerId::new(4) }, "controller 4 was removed"),
        (EventKind::ControllerActive { controller: ControllerId::new(4) }, "controller 4 became the active controller"),
        (EventKind::Other, "unknown event from a newer version: upgrade this node"),
    ];
    for (kind, text) in texts {
        let event = Event { at: TimestampMs::new(5), kind };
        assert_eq!(event.text(), text);
        let json = serde_json::to_value(&event).unwrap();
        assert_eq!(json["event"], event.kind_name());
        assert_eq!(serde_json::from_value::<Event>(json).unwrap(), event);
    }
}

#[test]
fn a_time_is_noted_only_where_the_leader_or_the_isr_changes_and_makes_no_record_by_itself() {
    let mut cluster = Cluster::with_topic(3, &[]);
    events_at(&mut cluster, 10, |cluster| die(cluster, 3));
    let at = |second: i64| Some(TimestampMs::new(second * 1000));
    assert_eq!(cluster.partition().changed_at, at(10));
    let version = cluster.image.version;
    let again = events_at(&mut cluster, 20, |cluster| {
        die(cluster, 3);
        cluster.elect_preferred();
    });
    assert_eq!((again.len(), cluster.image.version), (0, version));
    // A proposal of the same ISR only raises the partition epoch.
    assert!(events_at(&mut cluster, 25, |cluster| cluster.set_isr(&[1, 2])).is_empty());
    events_at(&mut cluster, 30, |cluster| _ = cluster.alter(&[("min.insync.replicas", "1")], 0).unwrap());
    assert!(cluster.image.version > version);
    assert_eq!(cluster.partition().changed_at, at(10));
}

#[test]
fn events_and_causes_of_later_versions_do_not_make_a_snapshot_unreadable() {
    let mut cluster = Cluster::with_topic(2, &[]);
    events_at(&mut cluster, 10, |cluster| die(cluster, 1));
    let mut newer = String::from_utf8(cluster.image.to_json()).unwrap();
    for (known, unknown) in [
        (r#""event":"broker_fenced""#, r#""event":"broker_lost_in_the_post""#),
        (r#""cause":"leader_gone""#, r#""cause":"elected_by_lot""#),
        (r#""cause":"broker_gone""#, r#""cause":"bored""#),
    ] {
        assert!(newer.contains(known), "{newer}");
        newer = newer.replace(known, unknown);
    }
    let image = ClusterImage::from_json(newer.as_bytes()).unwrap();
    let kinds: Vec<&EventKind> = image.events.iter().map(|event| &event.kind).collect();
    let expected = |kind: &EventKind| match kind.clone() {
        EventKind::LeaderChanged { from, to, leaderless_ms, partitions, .. } => {
            EventKind::LeaderChanged { from, to, cause: LeaderCause::Unknown, leaderless_ms, partitions }
        }
        EventKind::LeftIsr { broker, partitions, .. } => {
            EventKind::LeftIsr { broker, cause: IsrCause::Unknown, partitions }
        }
        EventKind::BrokerFenced { .. } => EventKind::Other,
        known => known,
    };
    let expected: Vec<EventKind> = cluster.image.events.iter().map(|event| expected(&event.kind)).collect();
    assert_eq!(kinds, expected.iter().collect::<Vec<_>>());
    assert_eq!(ClusterImage::from_json(&image.to_json()).unwrap(), image);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn all_nodes_keep_the_same_newest_events_in_the_order_of_time(
        steps in prop::collection::vec((step(), 0i64..100_000), 1..100),
    ) {
        let mut image = Cluster::with_topic(4, &[]).image;
        let oldest = Event { at: TimestampMs::new(0), kind: EventKind::Other };
        image.events = Arc::new(VecDeque::from(vec![oldest; EVENTS_MAX - 10]));
        let mut other_node = image.clone();
        let mut now = 0;
        for (incarnation, (step, pause)) in (100u128..).zip(steps) {
            now += pause;
            let Some(asked) = command(&image, &step, incarnation) else { continue };
            let Ok(decision) = decide(&image, &asked, incarnation as u64) else { continue };
            let decision = decision.decided_at(&image, TimestampMs::new(now));
            image.replay_all(&decision.records).unwrap();
            for record in &decision.records {
                other_node.replay(&Record::from_json(&record.to_json()).unwrap()).unwrap();
            }
            prop_assert_eq!(&other_node.events, &image.events);
            prop_assert!(image.events.len() <= EVENTS_MAX);
            prop_assert!(image.events.iter().is_sorted_by_key(|event| event.at));
        }
    }
}
