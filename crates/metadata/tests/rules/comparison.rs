//! Elections that compare the logs, because no verified replica can lead.

use std::panic::{AssertUnwindSafe, catch_unwind};

use highwater_metadata::*;
use highwater_types::*;

use self::Outcome::{AfterTimeout, Clean, CleanAfterTimeout, Unclean, Waits};
use crate::cluster::{Cluster, b, ids};

const REPLICATED: (&str, &str) = ("durability", "replicated");
const BALANCED: (&str, &str) = ("unclean.leader.election", "balanced");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Clean,
    CleanAfterTimeout,
    Unclean,
    AfterTimeout,
    Waits,
}

/// Lets the timeout pass, and returns how the election has ended.
fn outcome(cluster: &mut Cluster) -> Outcome {
    let before = cluster.leader();
    cluster.time_out();
    match (before, cluster.leader(), cluster.partition().unclean.as_ref().map(|report| report.timed_out)) {
        (Some(_), Some(_), None) => Clean,
        (Some(_), Some(_), Some(false)) => Unclean,
        (None, Some(_), Some(true)) => AfterTimeout,
        (None, Some(_), None) => CleanAfterTimeout,
        (None, None, None) => Waits,
        other => panic!("{other:?}"),
    }
}

/// Returns a cluster whose brokers have all crashed. The candidates are 1 and 2, and brokers 1 to `back` run again.
fn after_crash(configs: &[(&str, &str)], back: u32) -> Cluster {
    let mut cluster = Cluster::after_outage(configs);
    (1..=back).for_each(|id| cluster.restart_unclean(id));
    cluster
}

/// Returns the outcomes if one, two, three and four brokers return by `restart`. These are a single candidate, a
/// quorum, all candidates, and all logs.
fn outcomes(policy: &str, durability: &str, restart: fn(&mut Cluster, u32)) -> [Outcome; 4] {
    [1, 2, 3, 4].map(|back| {
        let mut cluster = Cluster::with_topic(4, &[("unclean.leader.election", policy), ("durability", durability)]);
        cluster.fence(4);
        cluster.set_isr(&[1]);
        (1..=3).rev().for_each(|id| cluster.fence(id));
        assert_eq!(cluster.partition().elr, ids(&[1, 2, 3]));
        (1..=back).for_each(|id| restart(&mut cluster, id));
        (1..=back).for_each(|id| cluster.report_end(id, 0, 10));
        outcome(&mut cluster)
    })
}

#[test]
fn intact_logs_are_elected_cleanly_once_a_quorum_has_reported() {
    let with = |policy| outcomes(policy, "sync", Cluster::restart_unclean);
    assert_eq!(with("none"), [Waits, Clean, Clean, Clean]);
    assert_eq!(with("balanced"), [AfterTimeout, Clean, Clean, Clean]);
    assert_eq!(with("proactive"), [Unclean, Clean, Clean, Clean]);
}

#[test]
fn unsynced_logs_are_elected_uncleanly_without_an_operator() {
    let with = |policy| outcomes(policy, "replicated", Cluster::restart_unclean);
    assert_eq!(with("none"), [Waits, Waits, Unclean, Unclean]);
    assert_eq!(with("balanced"), [AfterTimeout, AfterTimeout, Unclean, Unclean]);
    assert_eq!(with("proactive"), [Unclean; 4]);
}

#[test]
fn truncated_and_removed_logs_wait_for_all_candidates() {
    for restart in [Cluster::restart_truncated, Cluster::restart_lost] {
        assert_eq!(outcomes("none", "sync", restart), [Waits, Waits, Waits, Unclean]);
        assert_eq!(outcomes("balanced", "sync", restart), [Waits, Waits, Unclean, Unclean]);
        assert_eq!(outcomes("proactive", "sync", restart), [Unclean; 4]);
    }
}

#[test]
fn brokers_without_their_disks_are_elected_only_if_the_policy_allows_it() {
    let restart = |cluster: &mut Cluster, id| {
        cluster.register(id, None, false).unwrap();
        cluster.unfence(id);
    };
    assert_eq!(outcomes("none", "sync", restart), [Waits; 4]);
    assert_eq!(outcomes("balanced", "sync", restart), [Waits, Waits, Unclean, Unclean]);
    assert_eq!(outcomes("proactive", "sync", restart), [Unclean; 4]);
}

#[test]
fn a_quorum_has_min_insync_replicas_candidates() {
    for (min_insync, back, expected) in [("1", 1, Clean), ("3", 2, Waits), ("3", 3, Clean)] {
        let mut cluster = after_crash(&[("min.insync.replicas", min_insync)], back);
        (1..=back).for_each(|id| cluster.report_end(id, 0, 10));
        assert_eq!(outcome(&mut cluster), expected, "{back} of {min_insync}");
    }
}

#[test]
fn a_running_broker_that_does_not_report_delays_the_election_until_it_is_fenced_or_the_timeout_is_over() {
    let mut cluster = after_crash(&[], 3);
    (1..=2).for_each(|id| cluster.report_end(id, 0, 10));
    assert_eq!(outcome(&mut cluster.clone()), CleanAfterTimeout);
    cluster.fence(3);
    assert_eq!(outcome(&mut cluster), Clean);
}

#[test]
fn a_verified_replica_ends_the_comparison_without_a_report() {
    let mut cluster = after_crash(&[], 1);
    cluster.report_end(1, 0, 30);
    cluster.restart_clean(2);
    assert_eq!((outcome(&mut cluster), cluster.leader()), (Clean, Some(2)));
}

#[test]
fn a_clean_shutdown_does_not_verify_a_log_that_was_never_compared() {
    let mut cluster = after_crash(&[BALANCED], 1);
    cluster.fence(1);
    cluster.restart_clean(1);
    cluster.report_end(1, 0, 30);
    assert_eq!(outcome(&mut cluster), AfterTimeout);
}

#[test]
fn a_timeout_counts_only_in_the_leader_epoch_in_which_the_wait_began() {
    let mut cluster = after_crash(&[BALANCED], 1);
    assert_eq!(cluster.image.elections_awaiting_timeout(), []);
    cluster.report_end(1, 0, 30);
    let partitions = cluster.image.elections_awaiting_timeout();
    assert_eq!(partitions, [(cluster.topic_partition(), cluster.partition().leader_epoch)]);
    cluster.unfence(2);
    cluster.fence(2);
    cluster.report_end(1, 0, 30);
    cluster.run(&NodeCommand::TimeOutElections { partitions }).unwrap();
    assert_eq!(outcome(&mut cluster), AfterTimeout);
    assert_eq!(cluster.partition().unclean.as_ref().unwrap().not_heard, ids(&[2]));
}

#[test]
fn a_better_log_is_quarantined_after_a_timeout_but_not_after_an_operators_request() {
    let is_quarantined = |cluster: &Cluster, end| {
        let epoch = LeaderEpoch::FIRST;
        let log = LogExtent { latest_epoch: epoch, last_record_epoch: epoch, end: Some(Offset::new(end)) };
        cluster.partition().outranks_elected_log(b(2), epoch, log)
    };
    let mut cluster = after_crash(&[BALANCED], 1);
    cluster.report_end(1, 0, 30);
    let mut asked = cluster.clone();
    assert_eq!(outcome(&mut cluster), AfterTimeout);
    assert_eq!([30, 31].map(|end| is_quarantined(&cluster, end)), [false, true]);

    asked.run(&AdminCommand::ElectLeaders { election: Election::Unclean, partitions: [].into() }).unwrap();
    assert_eq!(outcome(&mut asked), Unclean);
    assert!(!is_quarantined(&asked, 31));
}

#[test]
fn logs_rank_by_committed_records_then_by_epoch_then_by_end_then_by_start() {
    // Each log has its last epoch, its offsets and its high watermark. Broker 1 wins a tie.
    let cases = [
        ([(1, 0..40, 0), (0, 0..60, 50)], 2),
        ([(0, 0..60, 40), (1, 0..40, 0)], 2),
        ([(0, 10..30, 30), (0, 0..60, 30)], 2),
        ([(0, 0..60, 30), (0, 10..60, 30)], 2),
        ([(0, 0..60, 30), (0, 0..60, 60)], 1),
    ];
    for (logs, winner) in cases {
        let mut cluster = after_crash(&[], 2);
        for (id, (last_epoch, offsets, high_watermark)) in (1..).zip(logs.clone()) {
            cluster.report_log(id, last_epoch, offsets, high_watermark);
        }
        assert_eq!((outcome(&mut cluster), cluster.leader()), (Clean, Some(winner)), "{logs:?}");
    }
}

#[test]
fn a_log_that_ends_before_any_high_watermark_is_not_elected_after_a_timeout() {
    for (high_watermark, expected) in [(30, AfterTimeout), (31, Waits)] {
        let mut cluster = after_crash(&[BALANCED], 1);
        cluster.restart_unclean(3);
        cluster.report_end(1, 0, 30);
        cluster.report_log(3, 0, 0..40, high_watermark);
        assert_eq!(outcome(&mut cluster), expected);
    }
}

#[test]
fn a_longer_log_outside_the_candidates_wins_only_uncleanly_and_without_deleted_records() {
    for (configs, start, winner) in [(&[][..], 10, 1), (&[REPLICATED], 10, 3), (&[REPLICATED], 0, 1)] {
        let mut cluster = after_crash(configs, 3);
        (1..=2).for_each(|id| cluster.report_log(id, 0, 10..30, 20));
        cluster.report_log(3, 0, start..40, 20);
        assert_eq!(cluster.leader(), Some(winner), "{configs:?}, from {start}");
    }
}

/// Broker 1 wins by the timeout with an emptied log, and crashes again. Broker 2 returns with the deleted records.
#[test]
fn a_candidate_brings_deleted_records_back_only_if_it_has_later_ones() {
    for (end_of_2, winner) in [(50, 1), (51, 2)] {
        let mut cluster = after_crash(&[REPLICATED, BALANCED], 1);
        cluster.report_log(1, -1, 50..50, 50);
        assert_eq!(outcome(&mut cluster), AfterTimeout);
        cluster.fence(1);
        (1..=2).for_each(|id| cluster.restart_unclean(id));
        cluster.report_log(1, -1, 50..50, 50);
        cluster.report_log(2, 0, 0..end_of_2, 50);
        assert_eq!(cluster.leader(), Some(winner), "broker 2 ends at {end_of_2}");
    }
}

/// Broker 1 wins by the timeout with 40 records, and loads 60 more from a backup. They keep their old leader epoch.
#[test]
fn a_log_that_has_grown_in_an_old_epoch_since_an_unclean_election_still_wins_cleanly() {
    let mut cluster = after_crash(&[BALANCED], 1);
    cluster.report_end(1, 0, 40);
    assert_eq!(outcome(&mut cluster), AfterTimeout);
    let unclean = cluster.partition().unclean.clone();
    cluster.restart_unclean(2);
    cluster.set_isr(&[1, 2]);
    (1..=2).for_each(|id| cluster.fence(id));
    (1..=2).for_each(|id| cluster.restart_unclean(id));
    cluster.report_log(1, 0, 0..30, 30);
    cluster.report_log(2, 0, 0..100, 100);
    assert_eq!((cluster.leader(), &cluster.partition().unclean), (Some(2), &unclean));
}

/// Broker 1 leads in epochs 0 and 2, and broker 2 in between.
#[test]
fn a_log_that_ends_in_an_abandoned_epoch_loses_against_an_older_one() {
    let first = Some(LeaderEpoch::FIRST);
    for (inherited_epoch, last_epoch_of_2, winner) in [(None, 1, 2), (first, 0, 2), (first, 1, 1), (first, 2, 2)] {
        let mut cluster = Cluster::with_topic(2, &[]);
        cluster.fence(1);
        cluster.unfence(1);
        cluster.set_isr(&[1, 2]);
        cluster.elect_preferred();
        cluster.propose(AlterPartition { inherited_epoch, ..cluster.proposal(&[1, 2]) }).unwrap();
        // A later proposal does not erase the abandoned epochs.
        cluster.set_isr(&[1]);
        (1..=2).for_each(|id| cluster.fence(id));
        (1..=2).for_each(|id| cluster.restart_unclean(id));
        cluster.report_end(1, 0, 10);
        cluster.report_end(2, last_epoch_of_2, 11);
        assert_eq!(cluster.leader(), Some(winner), "{inherited_epoch:?}, {last_epoch_of_2}");
    }
}

#[test]
fn the_election_of_a_log_with_an_abandoned_epoch_forgets_the_abandoned_epochs() {
    let mut cluster = Cluster::after_outage(&[BALANCED]);
    cluster.unfence(1);
    cluster.propose(AlterPartition { inherited_epoch: Some(LeaderEpoch::FIRST), ..cluster.proposal(&[1]) }).unwrap();
    assert_eq!(cluster.partition().abandoned_epochs, Some(LeaderEpoch::new(1)..LeaderEpoch::new(2)));
    cluster.fence(1);
    cluster.restart_unclean(2);
    cluster.report_end(2, 1, 10);
    assert_eq!((outcome(&mut cluster), &cluster.partition().abandoned_epochs), (AfterTimeout, &None));
}

#[test]
fn an_unusable_leader_is_compared_once_with_an_unverified_replica() {
    for (end_of_2, winner) in [(50, 2), (49, 1)] {
        let mut cluster = Cluster::with_topic(2, &[]);
        cluster.fence(2);
        cluster.report_unusable(1, true, false);
        cluster.register(2, None, true).unwrap();
        assert_eq!(cluster.leader(), Some(1), "broker 2 can't report yet");
        cluster.unfence(2);
        assert_eq!(cluster.leader(), None);
        cluster.report_log(1, 0, 0..60, 50);
        cluster.report_end(2, 0, end_of_2);
        assert_eq!((outcome(&mut cluster), cluster.leader()), (Clean, Some(winner)));

        let leader_epoch = cluster.partition().leader_epoch;
        let loser = 3 - winner;
        cluster.fence(loser);
        cluster.restart_unclean(loser);
        cluster.set_isr(&[winner]);
        assert_eq!(cluster.partition().leader_epoch, leader_epoch, "broker {winner} leads without a break");
    }
}

/// Only a bug produces these states, so the test writes them into the image. Debug builds panic instead of rejecting.
#[test]
fn a_command_that_would_store_a_broken_partition_is_rejected() {
    let bugs: [fn(&mut PartitionState); 4] = [
        |state| state.isr.push(b(9)),
        |state| state.isr.push(b(1)),
        |state| state.elr.push(b(2)),
        |state| (state.elr, state.last_known_elr) = (ids(&[3]), ids(&[3])),
    ];
    for bug in bugs {
        let mut cluster = Cluster::with_topic(3, &[]);
        let mut state = PartitionState::new(ids(&[1, 2, 3]), ids(&[2, 1]));
        bug(&mut state);
        cluster.image.replay(&Record::PartitionChanged { partition: cluster.topic_partition(), state }).unwrap();
        let elect = AdminCommand::ElectLeaders { election: Election::Preferred, partitions: [].into() };
        let why = match catch_unwind(AssertUnwindSafe(|| cluster.run(&elect))) {
            Ok(Err(CommandError::BrokenInvariant { why, .. })) => why,
            Err(panic) if cfg!(debug_assertions) => *panic.downcast::<String>().unwrap(),
            other => panic!("{other:?}"),
        };
        assert!(why.contains("does not hold"), "{why}");
        assert_eq!(cluster.leader(), Some(2));
    }
}

#[test]
fn any_two_brokers_are_enough_after_all_have_crashed_together() {
    for back in [[1, 2], [1, 3], [2, 3]] {
        let mut cluster = Cluster::with_topic(3, &[]);
        cluster.disconnected = ids(&[1, 2, 3]);
        (1..=3).for_each(|id| cluster.fence(id));
        back.into_iter().for_each(|id| cluster.restart_unclean(id));
        back.into_iter().for_each(|id| cluster.report_end(id, 0, 10));
        assert_eq!(outcome(&mut cluster), Clean, "{back:?}");
    }
}

#[test]
fn a_log_whose_records_were_all_deleted_keeps_its_end_after_a_timeout() {
    let mut cluster = after_crash(&[BALANCED], 1);
    cluster.report_end(1, -1, 0);
    assert_eq!(outcome(&mut cluster), AfterTimeout);
    let none = LeaderEpoch::NONE;
    let emptied = LogExtent { latest_epoch: none, last_record_epoch: none, end: Some(Offset::new(1)) };
    assert!(!cluster.partition().outranks_elected_log(b(2), LeaderEpoch::FIRST, emptied));
}

#[test]
fn the_winner_deletes_the_records_that_another_candidate_has_deleted() {
    let mut cluster = after_crash(&[], 2);
    cluster.report_log(1, 0, 0..11, 10);
    cluster.report_log(2, 0, 5..10, 10);
    assert_eq!((cluster.leader(), cluster.partition().compared_start()), (Some(1), Some(Offset::new(5))));
    cluster.fence(1);
    assert_eq!(cluster.partition().compared_start(), None);
}

/// Broker 1 wins by the timeout with 40 records of epoch 1. After another crash, broker 2 has deleted five records. If
/// its log ends in epoch 0, it is a snapshot from before the election, and those were other records.
#[test]
fn the_winner_deletes_no_records_for_a_log_of_another_history() {
    for (last_epoch_of_2, end_of_2, start) in [(0, 30, None), (1, 41, None), (1, 30, Some(5)), (1, 40, Some(5))] {
        let mut cluster = after_crash(&[BALANCED], 1);
        cluster.report_end(1, 1, 40);
        assert_eq!(outcome(&mut cluster), AfterTimeout);
        let unclean_epoch = cluster.partition().leader_epoch.get();
        cluster.restart_unclean(2);
        cluster.set_isr(&[1, 2]);
        (1..=2).for_each(|id| cluster.fence(id));
        (1..=2).for_each(|id| cluster.restart_unclean(id));
        cluster.report_log(1, unclean_epoch, 0..50, 40);
        cluster.report_log(2, last_epoch_of_2, 5..end_of_2, end_of_2);
        let elected = (cluster.leader(), cluster.partition().compared_start());
        assert_eq!(elected, (Some(1), start.map(Offset::new)), "epoch {last_epoch_of_2}, end {end_of_2}");
    }
}

#[test]
fn an_intact_log_waits_for_an_unopened_one_but_not_for_an_unreadable_one() {
    for (availability, expected) in [(Availability::Unopened, Waits), (Availability::Unreadable, Clean)] {
        let mut cluster = after_crash(&[], 2);
        cluster.report_replica(1, ReplicaReport { availability, ..ReplicaReport::default() });
        cluster.report_end(2, 0, 10);
        assert_eq!(outcome(&mut cluster), expected);
    }
}

#[test]
fn an_unsynced_log_waits_for_a_longer_one_that_is_unusable() {
    let after_reports = |configs: &[(&str, &str)], end_of_1| {
        let mut cluster = after_crash(configs, 2);
        cluster.report_log(1, 0, 0..end_of_1, 40);
        cluster.report_unusable(1, true, false);
        cluster.report_log(2, 0, 0..50, 40);
        cluster
    };
    assert_eq!(outcome(&mut after_reports(&[], 60)), Clean, "broker 2 has fsynced every committed record");
    assert_eq!(outcome(&mut after_reports(&[REPLICATED], 50)), Unclean);

    assert_eq!(outcome(&mut after_reports(&[REPLICATED], 60)), Waits);

    let mut cluster = after_reports(&[REPLICATED, BALANCED], 60);
    let mut repaired = cluster.clone();
    assert_eq!((outcome(&mut cluster), cluster.leader()), (AfterTimeout, Some(2)));
    assert_eq!(cluster.partition().unclean.as_ref().unwrap().not_heard, ids(&[1]));
    let epoch = LeaderEpoch::FIRST;
    let log = LogExtent { latest_epoch: epoch, last_record_epoch: epoch, end: Some(Offset::new(60)) };
    assert!(cluster.partition().outranks_elected_log(b(1), epoch, log));

    repaired.report_unusable(1, false, false);
    assert_eq!(repaired.leader(), Some(1));
}
