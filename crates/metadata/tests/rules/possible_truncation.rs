//! Possibly truncated replicas: recovery had to truncate their log where synced records may have been (T43).

use crate::cluster::{Cluster, b, ids, replicas_with};
use highwater_metadata::{AdminCommand, CopyFound, DataDirsFound, Election, LogPresence, ReplicaReport};
use highwater_types::*;

#[test]
fn a_possibly_truncated_replica_does_not_lead_while_a_full_copy_may_come_back() {
    let mut cluster = Cluster::after_outage(&[]);
    assert_eq!(cluster.partition().elr, ids(&[1, 2]));
    cluster.restart_truncated(1);
    let p = cluster.partition();
    assert_eq!(
        (p.leader(), &p.elr, &p.last_known_elr, &replicas_with(p, |condition| condition.possibly_truncated)),
        (None, &ids(&[2]), &ids(&[1]), &ids(&[1]))
    );
    cluster.report_end(1, 0, 80);
    cluster.time_out();
    assert_eq!(cluster.leader(), None, "2 is still eligible");
    cluster.restart_unclean(2);
    cluster.report_end(2, 0, 100);
    let p = cluster.partition();
    assert_eq!(
        (p.leader(), &p.isr, &replicas_with(p, |condition| condition.possibly_truncated)),
        (Some(b(2)), &ids(&[2]), &ids(&[1]))
    );
    assert!(!p.recovering, "a clean election");
    // After it has caught up, broker 1 is a full copy again.
    cluster.set_isr(&[1, 2]);
    assert_eq!(
        (&cluster.partition().isr, &replicas_with(cluster.partition(), |condition| condition.possibly_truncated)),
        (&ids(&[1, 2]), &ids(&[]))
    );
    cluster.fence(2);
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn if_all_copies_are_possibly_truncated_the_one_whose_log_goes_furthest_leads_whatever_the_policy() {
    let mut cluster = Cluster::after_outage(&[]);
    cluster.restart_truncated(1);
    cluster.restart_unclean(3);
    cluster.register(2, None, true).unwrap();
    cluster.report_copy(2, false, false, true);
    assert_eq!(cluster.partition().last_known_elr, ids(&[1, 2]));
    cluster.report_end(1, 0, 80);
    cluster.report_end(3, 0, 20);
    assert_eq!(cluster.leader(), None, "2 may have more, and is not there yet");
    cluster.unfence(2);
    assert_eq!(cluster.leader(), None, "2 has not said where it ends");
    cluster.report_end(2, 0, 100);
    let p = cluster.partition();
    assert_eq!(
        (p.leader(), &p.isr, &p.elr, &replicas_with(p, |condition| condition.possibly_truncated)),
        (Some(b(2)), &ids(&[2]), &ids(&[]), &ids(&[1]))
    );
    let report = p.unclean.as_ref().unwrap();
    assert_eq!(report.others.len(), 2);
    assert!(p.recovering && report.chosen.log_end_offset == Offset::new(100), "and it says so");
}

#[test]
fn a_corrupt_possibly_truncated_replica_does_not_lead_if_one_that_was_not_eligible_has_more() {
    for (end_of_3, leader) in [(18, Some(1)), (22, Some(3))] {
        let mut cluster = Cluster::after_outage(&[]);
        cluster.register(1, None, true).unwrap();
        cluster.report_copy(1, true, false, true);
        cluster.unfence(1);
        cluster.restart_lost(2);
        cluster.report_end(1, 0, 20);
        cluster.report_end(2, -1, 0);
        assert_eq!(cluster.leader(), None, "3 may have more, and is not there yet");
        cluster.restart_unclean(3);
        cluster.report_end(3, 0, end_of_3);
        assert_eq!(cluster.leader(), leader);
    }
}

#[test]
fn a_leader_epoch_that_never_existed_does_not_win_an_election() {
    let mut cluster = Cluster::after_outage(&[]);
    cluster.restart_truncated(1);
    cluster.restart_truncated(2);
    let newest = cluster.partition().leader_epoch.get();
    cluster.report_end(1, newest + (1 << 24), 50);
    cluster.report_end(2, newest, 40);
    cluster.restart_unclean(3);
    cluster.report_end(3, 0, 2);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn an_election_among_possibly_truncated_replicas_waits_for_a_missing_data_dir_but_not_for_a_removed_log() {
    for (presence, leader) in [(LogPresence::Missing, None), (LogPresence::Gone, Some(1))] {
        let mut cluster = Cluster::after_outage(&[]);
        cluster.restart_truncated(1);
        cluster.register(2, None, true).unwrap();
        cluster.report_replica(2, ReplicaReport { presence, ..ReplicaReport::default() });
        cluster.unfence(2);
        cluster.restart_unclean(3);
        cluster.report_end(1, 0, 5);
        cluster.report_end(2, -1, 0);
        cluster.report_end(3, 0, 2);
        assert_eq!(cluster.leader(), leader, "{presence:?}");
        cluster.time_out();
        assert_eq!(cluster.leader(), leader, "{presence:?}");
    }
}

#[test]
fn a_repeated_report_of_possible_truncation_does_not_remove_a_replica_from_the_isr() {
    let mut cluster = Cluster::after_outage(&[]);
    cluster.restart_truncated(1);
    cluster.restart_clean(2);
    cluster.set_isr(&[1, 2]);
    // The broker repeats the report, because it has not seen its effect in the metadata yet.
    cluster.report_copy(1, false, false, true);
    assert_eq!(
        (&cluster.partition().isr, &replicas_with(cluster.partition(), |condition| condition.possibly_truncated)),
        (&ids(&[1, 2]), &ids(&[]))
    );
}

#[test]
fn a_single_possibly_truncated_replica_leads_even_if_its_data_is_corrupt() {
    for policy in ["none", "balanced", "proactive"] {
        for corrupt in [false, true] {
            let mut cluster = Cluster::with_topic(1, &[("unclean.leader.election", policy)]);
            cluster.fence(1);
            cluster.register(1, None, true).unwrap();
            cluster.report_copy(1, corrupt, false, true);
            cluster.unfence(1);
            assert_eq!(cluster.leader(), None, "it has yet to say where its log ends");
            assert_eq!(cluster.image.awaited_log_ends(b(1)), [cluster.topic_partition()]);
            cluster.report_end(1, 0, 7);
            assert_eq!(cluster.leader(), Some(1), "policy {policy}, corrupt: {corrupt}");
        }
    }
}

#[test]
fn an_unclean_election_that_an_operator_asks_for_chooses_a_corrupt_replica_if_there_is_no_other() {
    let mut cluster = Cluster::with_topic(3, &[("min.insync.replicas", "1")]);
    cluster.set_isr(&[1]);
    cluster.fence(1);
    // Only broker 1 has every record, and it does not come back.
    cluster.report_copy(2, true, false, false);
    cluster.report_copy(3, true, false, false);
    let partitions = [cluster.topic_partition()].into();
    cluster.run(&AdminCommand::ElectLeaders { election: Election::Unclean, partitions }).unwrap();
    cluster.report_end(2, 0, 5);
    assert_eq!(cluster.leader(), None, "3 may have more");
    cluster.report_end(3, 0, 7);
    assert_eq!(cluster.leader(), Some(3));
    assert!(cluster.partition().recovering, "and it is reported as an unclean election");
}

#[test]
fn a_corrupt_replica_is_not_elected_while_an_intact_one_may_come_back() {
    for policy in ["balanced", "proactive"] {
        let configs = [("min.insync.replicas", "1"), ("unclean.leader.election", policy)];
        let mut cluster = Cluster::with_topic(2, &configs);
        cluster.set_isr(&[1]);
        cluster.report_copy(2, true, false, false);
        cluster.fence(1);
        cluster.report_end(2, 0, 5);
        assert_eq!(cluster.leader(), None, "policy {policy}");
        cluster.register(1, None, true).unwrap();
        cluster.unfence(1);
        cluster.report_end(2, 0, 5);
        cluster.report_end(1, 0, 5);
        assert_eq!(cluster.leader(), Some(1), "policy {policy}");
    }
}

#[test]
fn an_intact_candidate_wins_an_unclean_election_against_a_corrupt_one_whose_log_goes_further() {
    let mut cluster = Cluster::after_outage(&[("durability", "replicated"), ("unclean.leader.election", "balanced")]);
    cluster.restart_unclean(1);
    cluster.restart_unclean(2);
    cluster.report_unusable(1, true, false);
    cluster.report_log(1, 0, 0..9, 5);
    cluster.report_end(2, 0, 5);
    cluster.time_out();
    assert_eq!((cluster.leader(), cluster.partition().recovering), (Some(2), true));
}

#[test]
fn a_corrupt_copy_is_elected_before_one_possibly_truncated() {
    let mut cluster = Cluster::after_outage(&[]);
    cluster.restart_truncated(1);
    cluster.register(2, None, true).unwrap();
    cluster.report_copy(2, true, false, false);
    cluster.unfence(2);
    cluster.restart_unclean(3);
    // No stored high watermark shows that broker 1 has lost committed records.
    cluster.report_log(1, 0, 0..70, 60);
    cluster.report_log(2, 0, 0..100, 60);
    cluster.report_end(3, 0, 20);
    assert_eq!((cluster.leader(), &cluster.partition().isr), (Some(2), &ids(&[2])));
    // Broker 2 leads for now. Once broker 1 has caught up, it is elected, and broker 2 can repair its log.
    let proposal = cluster.proposal(&[1, 2]);
    assert_eq!(cluster.propose(proposal).unwrap_err().code(), ErrorCode::FencedLeaderEpoch);
    assert_eq!((cluster.leader(), &cluster.partition().isr), (Some(1), &ids(&[1])));
}

#[test]
fn an_unclean_election_does_not_wait_for_a_log_that_can_t_be_opened() {
    for (policy, is_asked) in [("none", true), ("proactive", false)] {
        let configs = [("min.insync.replicas", "1"), ("unclean.leader.election", policy)];
        let mut cluster = Cluster::with_topic(3, &configs);
        cluster.set_isr(&[1]);
        // Broker 1, the only one with every record, does not come back.
        cluster.report_copy(1, true, false, false);
        cluster.report_unopened(2);
        // Only an operator elects a corrupt replica while a candidate is away.
        cluster.report_copy(3, is_asked, false, false);
        cluster.fence(1);
        if is_asked {
            let partitions = [cluster.topic_partition()].into();
            cluster.run(&AdminCommand::ElectLeaders { election: Election::Unclean, partitions }).unwrap();
        }
        assert_eq!(cluster.leader(), None);
        cluster.report_end(3, 0, 7);
        assert_eq!(cluster.leader(), Some(3), "policy {policy}");
    }
}

#[test]
fn an_election_waits_for_a_log_of_the_last_known_elr_that_can_t_be_opened() {
    for policy in ["none", "balanced"] {
        let mut cluster = Cluster::after_outage(&[("unclean.leader.election", policy)]);
        cluster.restart_truncated(1);
        cluster.restart_truncated(2);
        cluster.report_unopened(2);
        cluster.report_end(1, 0, 5);
        cluster.restart_unclean(3);
        cluster.report_end(3, 0, 2);
        cluster.time_out();
        assert_eq!(cluster.leader(), None, "policy {policy}: 2 may have more");
        cluster.report_copy(2, false, false, false);
        cluster.report_end(2, 0, 7);
        assert_eq!(cluster.leader(), Some(2), "policy {policy}");
    }
}

#[test]
fn an_empty_replica_does_not_win_a_balanced_election_against_the_last_log_if_that_is_corrupt() {
    let mut cluster = Cluster::after_outage(&[("unclean.leader.election", "balanced")]);
    cluster.restart_lost(3);
    cluster.restart_lost(1);
    cluster.restart_truncated(2);
    cluster.report_copy(2, true, false, false);
    cluster.report_end(1, 0, 0);
    cluster.report_end(3, 0, 0);
    assert_eq!(cluster.leader(), None, "2 has not said where it ends");
    cluster.report_end(2, 0, 7);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn a_log_that_can_t_be_opened_is_not_elected_before_its_recovery() {
    let mut cluster = Cluster::after_outage(&[]);
    for id in [1, 2] {
        cluster.register(id, Some(cluster.epoch(id)), true).unwrap();
        cluster.report_unopened(id);
        cluster.unfence(id);
    }
    assert_eq!((cluster.leader(), &cluster.partition().elr), (None, &ids(&[1, 2])));
    cluster.report_copy(1, false, false, true);
    assert_eq!(cluster.leader(), None, "recovery has found that the log of broker 1 lacks records");
    cluster.report_copy(2, false, false, false);
    assert_eq!((cluster.leader(), cluster.partition().recovering), (Some(2), false));
}

#[test]
fn an_operator_can_replace_a_leader_whose_log_can_t_be_opened() {
    let mut cluster = Cluster::with_topic(2, &[("min.insync.replicas", "1")]);
    cluster.set_isr(&[1]);
    cluster.report_unopened(1);
    assert_eq!(cluster.leader(), Some(1), "no other replica has every record");
    let partitions = [cluster.topic_partition()].into();
    cluster.run(&AdminCommand::ElectLeaders { election: Election::Unclean, partitions }).unwrap();
    cluster.report_end(2, 0, 7);
    assert_eq!(cluster.leader(), Some(2));
    assert!(cluster.partition().recovering, "and it is reported as an unclean election");
}

#[test]
fn a_possibly_truncated_replica_whose_disk_is_missing_for_a_while_stays_possibly_truncated() {
    let mut cluster = Cluster::with_topic(2, &[]);
    cluster.fence(2);
    cluster.fence(1);
    cluster.restart_truncated(1);
    for is_missing in [true, false] {
        cluster.fence(1);
        cluster.register(1, None, true).unwrap();
        cluster.report_data_dir(1, is_missing);
        cluster.unfence(1);
        let condition = cluster.partition().condition(b(1));
        assert_eq!((condition.possibly_truncated, condition.lost.is_some()), (true, is_missing));
        assert_eq!((cluster.leader(), &cluster.partition().elr), (None, &ids(&[2])));
    }
}

#[test]
fn a_balanced_election_waits_for_a_broker_that_is_starting_on_a_backup() {
    let mut cluster = Cluster::after_outage(&[("unclean.leader.election", "balanced")]);
    cluster.restart_truncated(1);
    cluster.register(2, None, true).unwrap();
    cluster.report_data_dir(2, true);
    cluster.report_end(1, 0, 70);
    assert_eq!(cluster.leader(), None);
    cluster.unfence(2);
    cluster.report_end(2, 0, 100);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn a_possibly_truncated_log_is_no_copy_when_its_data_dir_returns() {
    let mut cluster = Cluster::after_outage(&[]);
    cluster.register(1, None, true).unwrap();
    cluster.report_data_dir(1, true);
    cluster.register(1, None, true).unwrap();
    let returned =
        ReplicaReport { presence: LogPresence::Returned, possibly_truncated: true, ..ReplicaReport::default() };
    cluster.report_replica(1, returned);
    cluster.unfence(1);
    cluster.report_end(1, 0, 5);
    cluster.time_out();
    assert_eq!((cluster.leader(), &cluster.partition().elr), (None, &ids(&[2])));
}

#[test]
fn the_earlier_disk_of_an_uncleanly_elected_replica_is_no_copy() {
    let mut cluster = Cluster::after_outage(&[("unclean.leader.election", "proactive")]);
    let first_run = cluster.epoch(3);
    cluster.register(3, None, false).unwrap();
    cluster.report_data_dir(3, true);
    cluster.unfence(3);
    cluster.report_end(3, 0, 70);
    assert_eq!(cluster.leader(), Some(3));

    // The broker restarts with its disk mounted, before anything else has changed the partition.
    let served = cluster.epoch(3);
    cluster.fence(3);
    cluster.register(3, None, true).unwrap();
    let dirs = DataDirsFound { broker_served: served, served_max: served, are_complete: false };
    let earlier_disk = CopyFound::Log { data_dir_served: first_run, created_in: Some(first_run) };
    for found in [earlier_disk, CopyFound::Nothing] {
        assert_eq!(dirs.judge(b(3), cluster.partition(), found), LogPresence::Missing, "{found:?}");
    }
    cluster.report_data_dir(3, true);
    assert_eq!(cluster.partition().elr, ids(&[]));
}

#[test]
fn a_disk_that_was_missing_in_an_unclean_election_returns_as_a_copy_only_after_its_replica_was_in_sync() {
    let mut cluster = Cluster::after_outage(&[("unclean.leader.election", "proactive")]);
    let restart = |cluster: &mut Cluster, is_missing| {
        cluster.fence(2);
        cluster.register(2, None, true).unwrap();
        cluster.report_data_dir(2, is_missing);
    };
    let wins_cleanly = |mut cluster: Cluster| {
        cluster.fence(3);
        cluster.restart_lost(3);
        cluster.unfence(2);
        let earlier = cluster.partition().unclean.clone();
        cluster.report_end(2, 0, 70);
        cluster.report_end(3, -1, 0);
        cluster.leader() == Some(2) && cluster.partition().unclean == earlier
    };
    restart(&mut cluster, true);
    cluster.unfence(3);
    cluster.report_end(3, 0, 70);
    assert_eq!((cluster.leader(), cluster.partition().possibly_diverged_replicas()), (Some(3), ids(&[1, 2])));
    restart(&mut cluster, false);
    assert!(!wins_cleanly(cluster.clone()));

    cluster.unfence(2);
    cluster.set_isr(&[2, 3]);
    assert_eq!(cluster.partition().possibly_diverged_replicas(), ids(&[1]));
    restart(&mut cluster, true);
    restart(&mut cluster, false);
    assert!(wins_cleanly(cluster));
}

/// The next process may have either disk. If it has the mount point again, nothing shows it that its log is the wrong
/// one.
#[test]
fn a_return_outlasts_its_process_only_if_that_was_unfenced() {
    for is_unfenced in [false, true] {
        let mut cluster = Cluster::with_topic(2, &[]);
        cluster.fence(2);
        cluster.register(2, None, true).unwrap();
        cluster.report_data_dir(2, true);
        cluster.unfence(2);
        let lost = cluster.partition().lost_storage(b(2));
        assert!(lost.is_some());
        cluster.fence(2);
        cluster.register(2, None, true).unwrap();
        cluster.report_data_dir(2, false);
        assert_eq!(cluster.partition().lost_storage(b(2)), None);
        if is_unfenced {
            cluster.unfence(2);
            cluster.fence(2);
        }
        cluster.register(2, None, true).unwrap();
        assert_eq!(cluster.partition().lost_storage(b(2)), if is_unfenced { None } else { lost });
    }
}

/// A broker that skips the metadata with its loss goes on reporting it.
#[test]
fn a_loss_that_is_reported_again_after_a_fencing_does_not_count_twice() {
    let mut cluster = Cluster::with_topic(2, &[]);
    cluster.fence(2);
    cluster.restart_lost(2);
    cluster.set_isr(&[1, 2]);
    cluster.fence(2);
    cluster.report_unusable(2, false, true);
    assert_eq!((&cluster.partition().elr, cluster.partition().lost_storage(b(2))), (&ids(&[2]), None));
}
