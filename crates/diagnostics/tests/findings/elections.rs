use highwater_diagnostics::*;
use highwater_metadata::*;
use highwater_types::*;

use super::fixture::{Fixture, ago, b, leave_isr, name};

fn log_end(broker: u32, offset: i64) -> ReplicaLogEnd {
    ReplicaLogEnd {
        broker: b(broker),
        last_epoch: LeaderEpoch::FIRST,
        log_start_offset: Offset::ZERO,
        high_watermark: Offset::ZERO,
        log_end_offset: Offset::new(offset),
    }
}

/// Returns an election that broker 1 has won with a log that ends at `end`.
fn election(end: i64) -> UncleanReport {
    let chosen = log_end(1, end);
    UncleanReport {
        leader_epoch: LeaderEpoch::FIRST,
        chosen,
        others: Vec::new(),
        not_heard: Vec::new(),
        timed_out: false,
    }
}

fn unclean_event(topic: &str) -> EventKind {
    EventKind::LeaderChanged {
        from: None,
        to: Some(b(1)),
        cause: LeaderCause::Unclean,
        leaderless_ms: None,
        partitions: EventPartitions { count: 1, first: vec![(name(topic), PartitionId::new(0))] },
    }
}

/// Returns a cluster whose topic `logs` has had the election at this time.
fn after_election(election: UncleanReport, at: TimestampMs) -> Fixture {
    let mut fixture = Fixture::new(3, &[("logs", &[&[1, 2, 3]]), ("recreated", &[&[1, 2, 3]])]);
    fixture.topic("logs").partitions[0].unclean = Some(election);
    fixture.add_event(at, unclean_event("logs"));
    fixture
}

#[test]
fn an_election_after_a_crash_names_the_broker_that_it_waits_for() {
    let mut fixture = Fixture::new(3, &[("logs", &[&[1, 2]])]);
    let partition = &mut fixture.topic("logs").partitions[0];
    (partition.leadership, partition.isr, partition.last_known_elr) = (None.into(), Vec::new(), vec![b(1), b(2)]);
    fixture.assert_says("waits for brokers 1 and 2 to compare logs.");
    let facts = facts(&fixture.report, &Subject::Topic(name("logs"))).join(" ");
    assert!(facts.contains("brokers 1 and 2 wait to compare logs after a crash"), "{facts}");

    fixture.fence(2, FenceCause::ConnectionClosed, ago(30));
    fixture.topic("logs").partitions[0].open_election().log_ends = vec![log_end(1, 100)];
    fixture.assert_says(
        "So the election waits for broker 2 to compare logs. The wait has no timeout, so that no acknowledged record \
         is lost. Start broker 2 again. If those logs are gone for good, run `highwater topic elect-leaders logs \
         --unclean`: records that only they had are lost.",
    );
    fixture.topic("logs").configs.insert("unclean.leader.election".to_owned(), "balanced".to_owned());
    fixture.assert_finds(
        "partitions_unavailable: `logs`: its only partition is offline. After a crash, one replica can't prove that it \
         has all records. So the election waits for broker 2 to compare logs. After `controller.replica_wait_ms`, the \
         best available log is elected uncleanly. If a better one returns later, it is quarantined, and its additional \
         records are missing from the topic. Start broker 2 again. To discard them now, run `highwater topic \
         elect-leaders logs --unclean`.\n  highwater explain broker 2\n  highwater topic describe logs",
    );
}

#[test]
fn an_election_names_a_broker_that_has_reported_its_log_and_can_not_use_it() {
    let mut fixture = Fixture::new(3, &[("logs", &[&[1, 2]])]);
    let partition = &mut fixture.topic("logs").partitions[0];
    (partition.leadership, partition.isr, partition.last_known_elr) = (None.into(), Vec::new(), vec![b(1), b(2)]);
    partition.open_election().log_ends = vec![log_end(1, 60), log_end(2, 50)];
    partition.update_condition(b(1), |condition| condition.availability = Availability::Unusable);
    fixture.assert_says("waits for broker 1 to compare logs.");
}

#[test]
fn an_unclean_election_is_reported_for_a_day_with_the_records_that_were_discarded() {
    let mut fixture = after_election(UncleanReport { others: vec![log_end(2, 120)], ..election(100) }, ago(25 * 3600));
    assert_eq!(fixture.texts(), Vec::<String>::new(), "that was more than a day ago");
    for topic in ["deleted", "recreated", "logs"] {
        fixture.add_event(ago(7200), unclean_event(topic));
    }
    fixture.assert_finds(
        "unclean_election: `logs`: acknowledged records may be permanently lost (since 08:00:00 UTC, 2 h ago). No \
         available replica was known to have all records, so there was an unclean election. Lost: the offsets 100 to \
         119 of partition 0. Write these records again, if their producers still have them.\n  highwater topic \
         describe logs",
    );
}

#[test]
fn an_unclean_election_among_all_candidates_says_when_nothing_is_lost() {
    after_election(election(0), ago(60)).assert_says("Nothing is lost if no record had been written yet");
    let mut fixture = after_election(election(100), ago(60));
    fixture.assert_says("ended at offset 100 in partition 0. Records that were written with `durability=replicated`");
    fixture.topic("logs").configs.insert("durability".to_owned(), "replicated".to_owned());
    fixture.assert_says("Nothing is lost if only the processes crashed");
    assert_eq!(find(&fixture.report)[0].severity, Severity::Notice);
}

#[test]
fn an_election_by_timeout_is_reported_for_as_long_as_a_better_log_is_quarantined() {
    let timed_out = UncleanReport { not_heard: vec![b(2)], timed_out: true, ..election(30) };
    after_election(timed_out.clone(), ago(60)).assert_says("The wait for broker 2 timed out");
    let mut fixture = after_election(timed_out, ago(25 * 3600));
    let partition = fixture.partition_id("logs", 0);
    fixture.broker(2).quarantined_logs = vec![(partition, "/data/1-0.aside".to_owned())];
    fixture.assert_says("Logs that may have more records were quarantined: /data/1-0.aside on broker 2. Print them");
}

#[test]
fn a_failed_safety_check_is_one_finding_with_its_reason_and_its_directory() {
    let mut fixture = Fixture::new(3, &[("logs", &[&[1, 2, 3]])]);
    let state = &mut fixture.topic("logs").partitions[0];
    leave_isr(state, 2, ago(60));
    state.update_condition(b(2), |condition| condition.availability = Availability::Unopened);
    let partition = fixture.partition_id("logs", 0);
    let reason = "a safety check has failed: a bug".to_owned();
    fixture.broker(2).halted = vec![HaltedReplica { partition, directory: "/data/1-0".to_owned(), reason }];
    fixture.assert_says(
        "safety_check_failed: Broker 2 has taken its replica of partition 0 of `logs` offline. It reports that a \
         safety check has failed: a bug. The files in /data/1-0 may have",
    );
}

#[test]
fn no_finding_denies_a_loss_after_a_failed_safety_check() {
    let mut fixture = Fixture::new(3, &[("logs", &[&[1, 2, 3]])]);
    let partition = fixture.partition_id("logs", 0);
    for id in [2, 3] {
        let state = &mut fixture.topic("logs").partitions[0];
        leave_isr(state, id, ago(60));
        state.update_condition(b(id), |condition| condition.availability = Availability::Unopened);
        let reason = "a safety check has failed: a bug".to_owned();
        fixture.broker(id).halted = vec![HaltedReplica { partition, directory: "/data/1-0".to_owned(), reason }];
    }
    let said = fixture.texts().join("\n");
    assert!(said.contains("writes_rejected") && !said.contains("acknowledged is lost"), "{said}");
}
