use std::time::Duration;

use highwater_diagnostics::*;
use highwater_metadata::*;
use highwater_types::*;

use super::fixture::{Fixture, NOW, ago, b, leave_isr};

#[test]
fn a_broker_that_is_fenced_is_reported_with_the_reason() {
    let rest = "Until it is back, 12 partitions are under-replicated.";
    let otherwise = "If its machine is lost, start another one with the same `broker.id` and an empty data directory.";
    for (cause, expected) in [
        (
            FenceCause::ConnectionClosed,
            format!(
                "broker_down: Broker 2 is down (since 09:56:00 UTC, 4 min ago). Its connection to the controllers was \
                 closed, and it has not connected again. Its process has probably ended. {rest} Start it again. \
                 {otherwise}"
            ),
        ),
        (
            FenceCause::Silent,
            format!(
                "broker_silent: Broker 2 has stopped sending heartbeats (since 09:56:00 UTC, 4 min ago). Its session \
                 has timed out, although its connection is open: its process, its machine or its network is stalled. \
                 {rest} Check its machine and its network. {otherwise}"
            ),
        ),
        (
            FenceCause::Stopped,
            format!(
                "broker_stopped: Broker 2 is stopped (since 09:56:00 UTC, 4 min ago). It was shut down cleanly. {rest} \
                 Start it again. {otherwise}"
            ),
        ),
        (
            FenceCause::Unknown,
            format!(
                "broker_down: Broker 2 is down (since 09:56:00 UTC, 4 min ago). The controllers receive no heartbeats \
                 from it. {rest} Start it again. {otherwise}"
            ),
        ),
    ] {
        let mut fixture = Fixture::with_payments();
        fixture.fence(2, cause, ago(240));
        fixture.assert_finds(&format!("{expected}\n  highwater explain broker 2"));
    }
}

#[test]
fn the_replicas_of_a_broker_can_move_only_if_there_are_enough_others() {
    let mut fixture = Fixture::new(4, &[("orders", &[&[1, 2, 3]])]);
    fixture.fence(2, FenceCause::Stopped, ago(240));
    fixture.assert_finds(
        "broker_stopped: Broker 2 is stopped (since 09:56:00 UTC, 4 min ago). It was shut down cleanly. Until it is \
         back, 1 partition is under-replicated. Start it again. If it will not return, move its replicas to other \
         brokers.\n  highwater cluster remove-broker 2 --dry-run",
    );
}

#[test]
fn a_broker_that_starts_is_reported_until_it_is_online() {
    let mut fixture = Fixture::with_payments();
    fixture.fence(2, FenceCause::Restarted, ago(20));
    fixture.image().brokers.get_mut(&b(2)).unwrap().broker_epoch = BrokerEpoch::new(9);
    fixture.assert_finds(
        "broker_starting: Broker 2 is starting, and not online yet (since 09:59:40 UTC, 20 s ago). It opens its logs, \
         and reads the metadata. Until it is back, 12 partitions are under-replicated. Wait. If it takes long, its \
         log says why.\n  highwater health hw-2:9092",
    );
}

#[test]
fn a_broker_that_shuts_down_is_reported_before_it_has_stopped() {
    let mut fixture = Fixture::with_payments();
    fixture.image().brokers.get_mut(&b(2)).unwrap().shutting_down = true;
    fixture.assert_finds(
        "broker_stopped: Broker 2 is shutting down (since 07:00:00 UTC, 3 h ago). It transfers leadership to other \
         brokers. Once it has stopped, its partitions are under-replicated. Start it again. If its machine is lost, \
         start another one with the same `broker.id` and an empty data directory.\n  highwater explain broker 2",
    );
}

#[test]
fn an_isolated_broker_reports_only_its_own_links_as_broken() {
    let mut fixture = Fixture::with_payments();
    fixture.report.brokers.retain(|id, _| *id == b(3));
    fixture.broker(3).links.insert(b(1), highwater_diagnostics::Link::Unanswered);
    assert!(fixture.texts()[0].contains("Broker 1 does not respond to broker 3."));
}

#[test]
fn an_online_broker_that_does_not_respond_is_reported() {
    let mut fixture = Fixture::with_payments();
    fixture.report.brokers.remove(&b(3));
    fixture.assert_finds(
        "broker_unresponsive: Broker 3 does not respond to the other brokers. The controllers receive its heartbeats, \
         so it still leads 4 partitions. Clients may not reach it either. Check whether it still runs, and whether \
         the other brokers can resolve and reach its address hw-3:9091.\n  highwater health hw-3:9092",
    );
    fixture.report.active_controller = None;
    let texts = fixture.texts();
    let expected = "No controller is active that could fence it, so nobody takes over the 4 partitions";
    assert!(texts.iter().any(|text| text.contains(expected)), "{texts:#?}");
}

#[test]
fn a_broker_that_catches_up_is_reported_with_the_time_that_it_needs() {
    let mut fixture = Fixture::with_payments();
    let mut lagging = Vec::new();
    for (partition, missing_records, behind_for) in [(0, 24_000, 60), (3, 3_000, 30)] {
        leave_isr(&mut fixture.topic("payments").partitions[partition as usize], 3, ago(90));
        lagging.push(LaggingReplica {
            partition: fixture.partition_id("payments", partition),
            broker: b(3),
            missing_records,
            catch_up_rate: Some(100.0),
            behind_for: Some(Duration::from_secs(behind_for)),
        });
    }
    // Replicas that are in sync also lack the newest records for a moment.
    lagging.push(LaggingReplica { partition: fixture.partition_id("payments", 6), ..lagging[0].clone() });
    fixture.broker(1).lagging = lagging;
    fixture.assert_finds(
        "replicas_behind: Broker 3 is catching up (since 09:59:00 UTC, 60 s ago). 27,000 \
         records are missing, which takes about 4 min more. Until it is in sync, 2 partitions are under-replicated. \
         Wait. If the replica lag does not shrink, check the load.\n  highwater top",
    );
}

#[test]
fn a_copy_that_is_not_in_sync_is_reported_also_if_it_lacks_no_records() {
    let mut fixture = Fixture::with_payments();
    leave_isr(&mut fixture.topic("payments").partitions[0], 3, ago(10));
    // A script that restarts one broker after the other has to wait for this.
    fixture.assert_finds(
        "replicas_behind: Broker 3 is about to rejoin the ISR. Its replica lag is 0. Until it is in sync, 1 \
         partition is under-replicated. Wait. If the replica lag does not shrink, check the load.\n  highwater top",
    );
    fixture.topic("payments").partitions[0].changed_at = Some(ago(3600));
    fixture.image().brokers.get_mut(&b(3)).unwrap().changed_at = Some(ago(1));
    assert!(fixture.texts()[0].starts_with("replicas_behind"), "the broker has just returned after an hour");
    fixture.image().brokers.get_mut(&b(3)).unwrap().changed_at = Some(ago(60));
    fixture.assert_finds(
        "replicas_missing: Broker 3 has no usable replica of 1 partition. The cause is not known: the broker is \
         online, and no leader reports that it is behind. Clients are not affected, but redundancy is reduced. \
         Check the log of the broker.\n  highwater events",
    );
}

#[test]
fn a_broker_that_falls_behind_again_and_again_is_compared_with_the_others() {
    let mut fixture = Fixture::with_payments();
    let partitions = || EventPartitions { count: 4, first: Vec::new() };
    for seconds in [3500, 1800, 600] {
        assert_eq!(fixture.texts(), Vec::<String>::new(), "this happens now and then");
        // The leaders of several partitions report the same trouble one after the other.
        for at in [ago(seconds), ago(seconds - 1)] {
            let left = EventKind::LeftIsr { broker: b(3), cause: IsrCause::Slow, partitions: partitions() };
            fixture.add_event(at, left);
        }
        let joined = EventKind::JoinedIsr { broker: b(3), away_ms: Some(20_000), partitions: partitions() };
        fixture.add_event(ago(seconds - 20), joined);
    }
    fixture.assert_finds(
        "broker_flapping: Broker 3 has dropped out of the ISR 3 times within an hour (since 09:01:40 UTC, 58 min \
         ago). The cause is not known. Each time, its partitions are under-replicated until it has caught up. Compare \
         its load and its network with those of the other brokers.\n  highwater top",
    );
    fixture.broker(3).data_dirs[0].fsync_p99 = Some(Duration::from_millis(900));
    fixture.assert_finds(
        "broker_flapping: Broker 3 has dropped out of the ISR 3 times within an hour (since 09:01:40 UTC, 58 min \
         ago). Its disk is probably too slow: its fsync p99 is 900 ms, against 12 ms on the other brokers. Each time, \
         its partitions are under-replicated until it has caught up. Replace the disk. Until then, let other brokers \
         lead its partitions.\n  highwater cluster drain 3",
    );
    fixture.broker(3).cpu_wait_p99 = Some(Duration::from_millis(500));
    fixture.assert_says("The cause is not known.");
    fixture.image().brokers.remove(&b(3));
    assert_eq!(fixture.texts(), Vec::<String>::new(), "it was removed from the cluster");
}

#[test]
fn addresses_that_clients_can_t_reach_are_reported_except_in_a_local_cluster() {
    let mut fixture = Fixture::with_payments();
    let set = |fixture: &mut Fixture, addresses: [(&str, u16); 3]| {
        for (broker, (host, port)) in fixture.image().brokers.values_mut().zip(addresses) {
            broker.client_endpoint = HostPort::new(host, port);
        }
    };
    set(&mut fixture, [("127.0.0.1", 9092), ("127.0.0.1", 9093), ("localhost", 9094)]);
    assert_eq!(fixture.texts(), Vec::<String>::new(), "a local cluster");

    set(&mut fixture, [("hw-1", 9092), ("127.0.0.1", 9092), ("hw-3", 9092)]);
    fixture.assert_finds(
        "address_local: Broker 2 advertises the address 127.0.0.1:9092, which only its own machine can reach. Other \
         brokers have addresses of other machines. Clients there can't use the partitions that this broker leads. Set \
         `broker.advertised` to an address that all clients can reach, and restart the broker.\n  \
         highwater cluster describe",
    );

    set(&mut fixture, [("proxy", 9092), ("proxy", 9092), ("hw-3", 9092)]);
    fixture.assert_finds(
        "address_shared: Brokers 1 and 2 advertise the same address, proxy:9092. Clients reach only one of them \
         there, and not the partitions that the others lead. Give each of them an address of its own in \
         `broker.advertised`, and restart it.\n  \
         highwater cluster describe",
    );

    // Containers publish a listener for clients on the same machine, each at a port of its own.
    set(&mut fixture, [("hw-1", 9092), ("hw-2", 9092), ("hw-3", 9092)]);
    for (broker, port) in fixture.image().brokers.values_mut().zip(19092..) {
        broker.listeners = vec![NamedEndpoint { name: "HOST".to_owned(), endpoint: HostPort::new("127.0.0.1", port) }];
    }
    assert_eq!(fixture.texts(), Vec::<String>::new(), "a listener for the machine of the containers");
}

#[test]
fn the_facts_of_a_broker_say_why_it_is_down() {
    let mut fixture = Fixture::with_payments();
    let subject = Subject::Broker(b(2));
    let expected = [
        "Broker 2 is online (since 07:00:00 UTC, 3 h ago).",
        "It leads 4 partitions, and has 12 replicas.",
        "On its disk at /data, 30.0 GiB of 50.0 GiB is free.",
        "It has 12 connections to clients.",
    ];
    assert_eq!(facts(&fixture.report, &subject), expected);
    fixture.fence(2, FenceCause::ConnectionClosed, ago(240));
    let expected = [
        "Broker 2 is down: its connection to the controllers was closed (since 09:56:00 UTC, 4 min ago).",
        "It leads 0 partitions, and has 12 replicas.",
        "It does not respond, so its disk usage and traffic are unknown.",
    ];
    assert_eq!(facts(&fixture.report, &subject), expected);
    let finding = &find(&fixture.report)[0];
    assert!(finding.to_text(NOW).starts_with("Broker 2 is down (since 09:56:00 UTC, 4 min ago)."));
}

#[test]
fn a_removed_broker_that_runs_again_is_reported() {
    let mut fixture = Fixture::new(2, &[("logs", &[&[1]])]);
    fixture.image().removed_brokers.insert(b(2), IncarnationId::from_u128(7));
    let texts = fixture.texts();
    assert!(texts.iter().any(|text| text.starts_with("removed_broker_runs: Broker 2 was removed")), "{texts:#?}");
}

#[test]
fn a_broker_that_creates_many_logs_is_reported() {
    let mut fixture = Fixture::with_payments();
    fixture.broker(2).logs_being_created = 100;
    assert!(fixture.texts().is_empty());
    fixture.broker(2).logs_being_created = 500;
    fixture.assert_finds(
        "logs_being_created: Broker 2 is creating the logs of 500 new partitions. Until it is done, clients wait for \
         these partitions. Wait. If it takes more than a minute, check its disk.\n  \
         highwater explain broker 2",
    );
}

#[test]
fn a_broker_that_keeps_failing_is_named_between_its_failures() {
    let after = |kind: &EventKind, seconds_ago: [i64; 3]| {
        let mut fixture = Fixture::with_payments();
        seconds_ago.into_iter().for_each(|seconds| fixture.add_event(ago(seconds), kind.clone()));
        fixture
    };
    let fenced = |cause| EventKind::BrokerFenced { broker: b(3), cause, unheard_ms: None };
    for (kind, expected) in [
        (fenced(FenceCause::Silent), "was fenced for missed heartbeats"),
        (fenced(FenceCause::ConnectionClosed), "has gone down without a clean shutdown"),
    ] {
        after(&kind, [240, 120, 30]).assert_says(&format!("broker_unstable: Broker 3 {expected} 3 times in 4 min."));
        assert_eq!(after(&kind, [900, 120, 30]).texts(), [""; 0], "the first failure is old");
    }
    assert_eq!(after(&fenced(FenceCause::Stopped), [240, 120, 30]).texts(), [""; 0]);
}
