//! Registration, fencing, elections, and which replicas stay eligible (T10, T14, T17, T18, T19).

use crate::cluster::{Cluster, b, ids, replicas_with};
use highwater_metadata::*;
use highwater_types::*;

const REPLICATED: (&str, &str) = ("durability", "replicated");

#[test]
fn the_same_process_keeps_its_broker_epoch() {
    let mut cluster = Cluster::new(1);
    let registration = cluster.registration(2, None, false);
    let command = NodeCommand::RegisterBroker(registration);
    let first = cluster.run(&command).unwrap();
    cluster.unfence(2);
    let version = cluster.image.version;
    assert_eq!(cluster.run(&command).unwrap(), first);
    assert_eq!(cluster.image.version, version, "nothing to change");
    assert!(cluster.image.is_active(b(2)));
}

#[test]
fn a_new_process_gets_a_broker_epoch_only_after_the_old_one_is_fenced() {
    let mut cluster = Cluster::new(1);
    let before = cluster.epoch(1);
    let error = cluster.register(1, None, true).unwrap_err();
    assert_eq!(error.code(), ErrorCode::DuplicateBrokerRegistration);
    assert!(error.code().is_retriable());
    cluster.fence(1);
    cluster.register(1, None, true).unwrap();
    assert!(cluster.epoch(1) > before);
    assert!(!cluster.image.is_unfenced(b(1)), "a new incarnation starts fenced");
    let old = NodeCommand::UnfenceBroker { broker: b(1), broker_epoch: before };
    assert_eq!(cluster.run(&old).unwrap_err().code(), ErrorCode::StaleBrokerEpoch);
}

#[test]
fn a_broker_of_another_cluster_is_rejected() {
    let mut cluster = Cluster::new(1);
    let mut registration = cluster.registration(2, None, true);
    registration.cluster_id = Some("other".into());
    let error = cluster.run(&NodeCommand::RegisterBroker(registration)).unwrap_err();
    assert!(error.to_string().contains("other"), "{error}");
    assert!(cluster.image.broker(b(2)).is_none());
}

#[test]
fn fencing_the_leader_elects_from_the_isr_and_bumps_both_epochs() {
    let mut cluster = Cluster::with_topic(3, &[]);
    cluster.fence(1);
    let p = cluster.partition();
    assert_eq!((p.leader(), &p.isr, &p.elr), (Some(b(2)), &ids(&[2, 3]), &ids(&[])));
    assert_eq!((p.leader_epoch.get(), p.partition_epoch.get()), (1, 1));
    let version = cluster.image.version;
    cluster.fence(1);
    assert_eq!(cluster.image.version, version, "fencing twice changes nothing");
}

#[test]
fn fencing_a_follower_leaves_the_leader_epoch() {
    let mut cluster = Cluster::with_topic(3, &[]);
    cluster.fence(3);
    assert_eq!((cluster.leader(), cluster.partition().leader_epoch.get()), (Some(1), 0));
    assert_eq!(cluster.partition().isr, ids(&[1, 2]));
}

#[test]
fn a_replica_stays_eligible_if_the_isr_is_too_small_without_it() {
    let mut cluster = Cluster::with_topic(3, &[]);
    cluster.set_isr(&[1, 2]);
    assert_eq!(cluster.partition().elr, ids(&[]), "the high watermark goes on without 3");
    cluster.set_isr(&[1]);
    assert_eq!(cluster.partition().elr, ids(&[2]), "the high watermark is stalled");
    cluster.set_isr(&[1, 3]);
    assert_eq!(cluster.partition().elr, ids(&[]), "and moves on again");
}

#[test]
fn the_last_replica_standing_is_not_the_only_one_that_may_lead() {
    let mut cluster = Cluster::with_topic(3, &[]);
    cluster.fence(3);
    cluster.fence(2);
    cluster.fence(1);
    let p = cluster.partition();
    assert_eq!((p.leader(), &p.isr, &p.elr), (None, &ids(&[]), &ids(&[1, 2])));
    cluster.restart_clean(3);
    assert_eq!(cluster.leader(), None, "3 lacks what 1 and 2 committed");
    cluster.restart_clean(2);
    let p = cluster.partition();
    assert_eq!((p.leader(), &p.isr, &p.elr), (Some(b(2)), &ids(&[2]), &ids(&[1])));
    assert!(!p.recovering, "a clean election");
}

#[test]
fn with_durability_replicated_an_unclean_restart_removes_a_replica_from_the_elr() {
    let mut cluster = Cluster::with_topic(2, &[REPLICATED]);
    cluster.fence(2);
    cluster.fence(1);
    assert_eq!(cluster.partition().elr, ids(&[1, 2]));
    cluster.restart_unclean(2);
    let p = cluster.partition();
    assert_eq!((p.leader(), &p.elr, &p.last_known_elr), (None, &ids(&[1]), &ids(&[2])));
    cluster.restart_clean(1);
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn starts_that_end_before_the_broker_is_unfenced_do_not_outdate_its_clean_shutdown() {
    let mut cluster = Cluster::with_topic(2, &[]);
    cluster.fence(2);
    cluster.fence(1);
    let stopped_in = cluster.epoch(2);
    for _ in 0..3 {
        cluster.register(2, Some(stopped_in), true).unwrap();
    }
    cluster.unfence(2);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn with_durability_sync_only_a_single_replica_stays_eligible_after_an_unclean_restart() {
    for (replicas, leader) in [(1, Some(1)), (2, None)] {
        let mut cluster = Cluster::with_topic(replicas, &[]);
        (1..=replicas).for_each(|id| cluster.fence(id));
        cluster.restart_unclean(1);
        assert_eq!((cluster.leader(), cluster.partition().recovering), (leader, false));
    }
}

#[test]
fn the_marker_of_a_clean_shutdown_in_an_older_broker_epoch_proves_nothing() {
    let mut cluster = Cluster::with_topic(2, &[REPLICATED]);
    let old = cluster.epoch(2);
    cluster.fence(2);
    cluster.restart_clean(2);
    cluster.set_isr(&[1, 2]);
    cluster.fence(2);
    cluster.fence(1);
    cluster.register(2, Some(old), true).unwrap();
    cluster.unfence(2);
    assert_eq!((cluster.leader(), &cluster.partition().elr), (None, &ids(&[1])));
}

#[test]
fn a_replica_on_new_disks_is_no_copy_whatever_the_durability() {
    let mut cluster = Cluster::with_topic(2, &[]);
    cluster.fence(2);
    cluster.fence(1);
    cluster.register(2, None, false).unwrap();
    cluster.unfence(2);
    let p = cluster.partition();
    assert_eq!((p.leader(), &p.elr, &p.last_known_elr), (None, &ids(&[1]), &ids(&[2])));
}

#[test]
fn after_a_change_to_durability_sync_only_copies_that_joined_since_are_trusted_after_a_crash() {
    let mut cluster = Cluster::with_topic(2, &[REPLICATED]);
    cluster.alter(&[("durability", "sync")], 0).unwrap();
    assert_eq!(replicas_with(cluster.partition(), |condition| condition.unsynced), ids(&[1, 2]));
    // Broker 2 joins the ISR again by what it has on its disk. Broker 1 has been in the ISR all the time.
    cluster.set_isr(&[1]);
    cluster.set_isr(&[1, 2]);
    assert_eq!(replicas_with(cluster.partition(), |condition| condition.unsynced), ids(&[1]));
    cluster.fence(1);
    cluster.fence(2);
    cluster.restart_unclean(1);
    cluster.restart_unclean(2);
    for (end_of_2, leader, is_unclean) in [(10, 2, false), (5, 1, true)] {
        let mut cluster = cluster.clone();
        cluster.report_log(1, 0, 0..10, 10);
        cluster.report_end(2, 0, end_of_2);
        assert_eq!((cluster.leader(), cluster.partition().recovering), (Some(leader), is_unclean));
    }
}

#[test]
fn fenced_and_shutting_down_brokers_cant_join_the_isr() {
    let mut cluster = Cluster::with_topic(3, &[]);
    cluster.set_isr(&[1, 2]);
    cluster.shut_down(3);
    let proposal = cluster.proposal(&[1, 2, 3]);
    let error = cluster.propose(proposal.clone()).unwrap_err();
    assert!(matches!(error, CommandError::IneligibleReplica { why: Ineligible::ShuttingDown, .. }), "{error}");
    cluster.fence(3);
    let error = cluster.propose(proposal).unwrap_err();
    assert!(matches!(error, CommandError::IneligibleReplica { why: Ineligible::Fenced, .. }), "{error}");
    assert_eq!(cluster.partition().isr, ids(&[1, 2]));
}

#[test]
fn a_follower_that_restarted_since_it_was_in_sync_cant_join() {
    let mut cluster = Cluster::with_topic(3, &[]);
    cluster.set_isr(&[1, 2]);
    let mut proposal = cluster.proposal(&[1, 2, 3]);
    cluster.fence(3);
    cluster.restart_unclean(3);
    proposal.partition_epoch = cluster.partition().partition_epoch;
    let error = cluster.propose(proposal.clone()).unwrap_err();
    assert!(matches!(error, CommandError::IneligibleReplica { why: Ineligible::Restarted, .. }), "{error}");
    proposal.new_isr[2].broker_epoch = BrokerEpoch::NONE;
    let error = cluster.propose(proposal).unwrap_err();
    assert!(matches!(error, CommandError::IneligibleReplica { why: Ineligible::NoBrokerEpoch, .. }), "{error}");
}

#[test]
fn a_controlled_shutdown_moves_leadership_and_leaves_each_isr_that_has_other_members() {
    let mut cluster = Cluster::with_topic(3, &[]);
    cluster.create("u", vec![ids(&[1])], &[]).unwrap();
    let alone = TopicPartition::new(cluster.image.topic_by_name("u").unwrap().id, PartitionId::new(0));
    cluster.shut_down(1);
    assert_eq!((cluster.leader(), &cluster.partition().isr), (Some(2), &ids(&[2, 3])));
    assert_eq!(cluster.image.partition(alone).unwrap().leader(), Some(b(1)), "nobody else can");
    assert!(cluster.image.controlled_shutdown_is_complete(b(1)));
    cluster.fence(1);
    assert_eq!(cluster.image.partition(alone).unwrap().elr, ids(&[1]));
    let broker_epoch = cluster.epoch(1);
    let unfence = NodeCommand::UnfenceBroker { broker: b(1), broker_epoch };
    assert_eq!(cluster.run(&unfence).unwrap_err().code(), ErrorCode::BrokerShuttingDown);
    cluster.restart_clean(1);
    assert_eq!(cluster.image.partition(alone).unwrap().leader(), Some(b(1)));
}

#[test]
fn a_leader_that_is_shutting_down_hands_over_to_the_first_replica_that_joins_the_isr() {
    let mut cluster = Cluster::with_topic(2, &[]);
    cluster.fence(2);
    cluster.restart_clean(2);
    cluster.shut_down(1);
    assert_eq!(cluster.leader(), Some(1), "2 is not in sync yet");
    assert!(!cluster.image.controlled_shutdown_is_complete(b(1)), "2 may catch up");
    let proposal = cluster.proposal(&[1, 2]);
    let error = cluster.propose(proposal).unwrap_err();
    assert_eq!(error.code(), ErrorCode::FencedLeaderEpoch);
    let p = cluster.partition();
    assert_eq!((p.leader(), &p.isr, &p.elr), (Some(b(2)), &ids(&[2]), &ids(&[1])));
    assert!(cluster.image.controlled_shutdown_is_complete(b(1)));
}

#[test]
fn a_drained_broker_stays_in_sync_and_leads_only_if_no_other_replica_can() {
    let mut cluster = Cluster::with_topic(3, &[]);
    let set_drained = |cluster: &mut Cluster, drained| {
        cluster.run(&AdminCommand::SetBrokerDrained { broker: b(1), drained }).unwrap();
    };
    set_drained(&mut cluster, true);
    assert_eq!((cluster.leader(), &cluster.partition().isr), (Some(2), &ids(&[1, 2, 3])));
    cluster.elect_preferred();
    assert_eq!(cluster.leader(), Some(2));
    cluster.place("new", 6, 2).unwrap();
    assert_eq!(cluster.image.partitions_of(b(1)).count(), 1, "the broker gets no new replicas");

    cluster.fence(3);
    cluster.fence(2);
    assert_eq!(cluster.leader(), Some(1), "no other replica is online");
    cluster.restart_clean(2);
    assert_eq!(cluster.leader(), Some(1), "2 is not in sync yet");
    // The leader is told that it does not lead any more.
    let proposal = cluster.proposal(&[1, 2]);
    assert_eq!(cluster.propose(proposal).unwrap_err().code(), ErrorCode::FencedLeaderEpoch);
    assert_eq!((cluster.leader(), &cluster.partition().isr), (Some(2), &ids(&[1, 2])));

    cluster.fence(1);
    cluster.restart_clean(1);
    assert!(cluster.image.broker(b(1)).unwrap().drained, "a restart does not end it");
    set_drained(&mut cluster, false);
    cluster.set_isr(&[1, 2]);
    cluster.elect_preferred();
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn a_broker_has_its_own_throttles_or_the_defaults_until_it_is_unregistered() {
    let mut cluster = Cluster::new(2);
    let alter = |cluster: &mut Cluster, broker: Option<u32>, throttle, bytes_per_second| {
        let changes = vec![ThrottleChange { broker: broker.map(b), throttle, bytes_per_second }];
        cluster.run(&AdminCommand::AlterMoveThrottles { changes }).map(drop)
    };
    alter(&mut cluster, None, MoveThrottle::Leader, Some(10)).unwrap();
    alter(&mut cluster, Some(1), MoveThrottle::Leader, Some(20)).unwrap();
    alter(&mut cluster, Some(2), MoveThrottle::DataDirs, Some(30)).unwrap();
    let effective = |cluster: &Cluster, broker| {
        MoveThrottle::ALL.map(|throttle| cluster.image.throttles.effective(b(broker), throttle))
    };
    assert_eq!(effective(&cluster, 1), [Some(20), None, None]);
    assert_eq!(effective(&cluster, 2), [Some(10), None, Some(30)]);
    assert_eq!(ClusterImage::from_json(&cluster.image.to_json()).unwrap(), cluster.image);

    // Tools remove all throttles after a move, also those that nobody has set.
    let version = cluster.image.version;
    alter(&mut cluster, Some(9), MoveThrottle::Follower, None).unwrap();
    assert_eq!(cluster.image.version, version);
    let unknown = alter(&mut cluster, Some(9), MoveThrottle::Follower, Some(1)).unwrap_err();
    assert_eq!(unknown, CommandError::UnknownBroker { broker: b(9) });

    alter(&mut cluster, Some(1), MoveThrottle::Leader, None).unwrap();
    assert_eq!(effective(&cluster, 1), [Some(10), None, None]);
    cluster.fence(2);
    assert_eq!(effective(&cluster, 2), [Some(10), None, Some(30)], "a restart does not end it");
    cluster.run(&AdminCommand::UnregisterBroker { broker: b(2) }).unwrap();
    assert_eq!(effective(&cluster, 2), [Some(10), None, None]);
}

#[test]
fn with_the_policy_none_a_partition_waits_for_an_eligible_replica() {
    let mut cluster = Cluster::after_outage(&[]);
    cluster.restart_clean(3);
    assert!(cluster.image.awaited_log_ends(b(3)).is_empty());
    cluster.report_end(3, 0, 10);
    cluster.time_out();
    assert_eq!(cluster.leader(), None);
}

#[test]
fn a_balanced_election_waits_for_the_last_known_elr_and_chooses_by_epoch_then_offset() {
    let mut cluster = Cluster::with_topic(3, &[REPLICATED, ("unclean.leader.election", "balanced")]);
    for id in [3, 2, 1] {
        cluster.fence(id);
    }
    assert_eq!(cluster.partition().elr, ids(&[1, 2]));
    cluster.restart_unclean(1);
    cluster.restart_unclean(3);
    cluster.register(2, None, true).unwrap();
    assert_eq!(cluster.image.awaited_log_ends(b(1)), vec![cluster.topic_partition()]);
    cluster.report_end(1, 0, 500);
    cluster.report_end(3, 0, 20);
    assert_eq!(cluster.leader(), None, "2 has had no chance yet");
    cluster.unfence(2);
    assert_eq!(cluster.leader(), None, "2 has not said where it ends");
    cluster.report_end(2, 1, 100);
    let p = cluster.partition();
    assert_eq!((p.leader(), &p.isr, &p.elr), (Some(b(2)), &ids(&[2]), &ids(&[])));
    assert!(p.recovering);
    let report = p.unclean.as_ref().unwrap();
    assert_eq!(report.chosen.broker, b(2));
    assert_eq!(report.discarded(), Some((Offset::new(100), Offset::new(500))));
    assert_eq!(report.leader_epoch, p.leader_epoch);
    assert!(report.not_heard.is_empty() && p.log_ends().is_empty());
}

#[test]
fn a_proactive_election_chooses_among_the_online_brokers_and_names_the_others() {
    let mut cluster = Cluster::with_topic(3, &[("unclean.leader.election", "proactive"), ("min.insync.replicas", "1")]);
    cluster.set_isr(&[1]);
    cluster.fence(1);
    assert_eq!((cluster.leader(), &cluster.partition().elr), (None, &ids(&[1])));
    cluster.report_end(2, 0, 10);
    assert_eq!(cluster.leader(), None, "3 is there and has not said");
    cluster.report_end(3, 0, 12);
    let p = cluster.partition();
    assert_eq!((p.leader(), &p.isr), (Some(b(3)), &ids(&[3])));
    assert_eq!(p.unclean.as_ref().unwrap().not_heard, ids(&[1]));
    assert!(p.recovering && !p.elr.contains(&b(1)));
}

#[test]
fn a_log_end_counts_only_in_the_leader_epoch_in_which_it_was_read() {
    let mut cluster = Cluster::with_topic(2, &[("unclean.leader.election", "proactive"), ("min.insync.replicas", "1")]);
    cluster.set_isr(&[1]);
    cluster.fence(1);
    let first_outage = cluster.partition().leader_epoch;
    cluster.unfence(1);
    assert_eq!(cluster.leader(), Some(1));
    cluster.fence(1);
    let second_outage = cluster.partition().leader_epoch;
    for (epoch, leader) in [(first_outage, None), (second_outage, Some(2))] {
        let end = PartitionLogEnd::new(
            cluster.topic_partition(),
            LeaderEpoch::FIRST,
            Offset::ZERO..Offset::new(10),
            Offset::ZERO,
        );
        let (broker_epoch, ends) = (cluster.epoch(2), vec![end.read_in(epoch)]);
        cluster.run(&NodeCommand::ReportLogEnds { broker: b(2), broker_epoch, ends }).unwrap();
        assert_eq!(cluster.leader(), leader, "read in epoch {epoch}");
    }
}

#[test]
fn after_an_unclean_election_the_other_replicas_are_not_eligible_any_more() {
    let mut cluster = Cluster::with_topic(3, &[("unclean.leader.election", "proactive")]);
    cluster.set_isr(&[1, 2]);
    cluster.fence(2);
    cluster.fence(1);
    assert_eq!(cluster.partition().elr, ids(&[1, 2]));
    cluster.report_end(3, 0, 4);
    let p = cluster.partition();
    assert_eq!((p.leader(), &p.isr, &p.elr, &p.last_known_elr), (Some(b(3)), &ids(&[3]), &ids(&[]), &ids(&[1, 2])));
    assert_eq!(p.unclean.as_ref().unwrap().not_heard, ids(&[1, 2]));
}

#[test]
fn setting_the_policy_later_starts_the_election() {
    let mut cluster = Cluster::after_outage(&[]);
    cluster.restart_clean(3);
    cluster.alter(&[("unclean.leader.election", "proactive")], 0).unwrap();
    assert_eq!(cluster.image.awaited_log_ends(b(3)), vec![cluster.topic_partition()]);
    cluster.report_end(3, 0, 10);
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn a_log_end_that_was_reported_before_a_restart_does_not_count() {
    let mut cluster = Cluster::with_topic(2, &[REPLICATED, ("unclean.leader.election", "balanced")]);
    cluster.fence(2);
    cluster.fence(1);
    cluster.restart_unclean(1);
    cluster.restart_unclean(2);
    cluster.report_end(1, 0, 100);
    cluster.fence(1);
    assert!(cluster.partition().log_ends().is_empty());
    cluster.restart_unclean(1);
    cluster.report_end(2, 0, 50);
    assert_eq!(cluster.leader(), None);
    cluster.report_end(1, 0, 40);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn replicas_join_the_isr_of_a_recovering_leader_only_once_it_has_recovered() {
    let mut cluster = Cluster::with_topic(2, &[REPLICATED, ("unclean.leader.election", "balanced")]);
    cluster.fence(2);
    cluster.fence(1);
    cluster.restart_unclean(1);
    cluster.restart_unclean(2);
    cluster.report_end(1, 0, 100);
    cluster.report_end(2, 0, 100);
    let mut proposal = cluster.proposal(&[1, 2]);
    proposal.recovered = false;
    assert_eq!(cluster.propose(proposal.clone()).unwrap_err().code(), ErrorCode::InvalidRequest);
    proposal.recovered = true;
    cluster.propose(proposal).unwrap();
    assert!(!cluster.partition().recovering);
    assert_eq!(cluster.partition().isr, ids(&[1, 2]));
}

#[test]
fn a_single_replica_leads_again_after_an_unclean_restart_unless_its_storage_is_new() {
    let mut cluster = Cluster::with_topic(1, &[REPLICATED]);
    cluster.fence(1);
    cluster.restart_unclean(1);
    cluster.report_end(1, 0, 9);
    assert_eq!(cluster.leader(), Some(1));
    assert!(cluster.partition().recovering, "and says so");
    cluster.fence(1);
    cluster.register(1, None, false).unwrap();
    cluster.unfence(1);
    cluster.report_end(1, -1, 0);
    assert_eq!(cluster.leader(), None, "the old disk may be put back");
    cluster.alter(&[("unclean.leader.election", "balanced")], 0).unwrap();
    cluster.report_end(1, -1, 0);
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn the_metadata_remembers_an_unusable_leader_unless_it_was_replaced_at_once() {
    for (replicas, is_remembered) in [(1, true), (2, false)] {
        let mut cluster = Cluster::with_topic(replicas, &[]);
        cluster.report_unusable(1, true, false);
        let epoch = cluster.partition().leader_epoch;
        cluster.report_unusable(1, false, false);
        cluster.fence(1);
        assert_eq!(cluster.partition().unusable_leader_epoch, is_remembered.then_some(epoch));
    }
}

#[test]
fn a_corrupt_leader_steps_down_if_another_can_lead_and_stays_if_it_is_the_last() {
    let mut cluster = Cluster::with_topic(2, &[]);
    cluster.report_unusable(1, true, false);
    assert_eq!(
        (cluster.leader(), &cluster.partition().isr, &cluster.partition().elr),
        (Some(2), &ids(&[2]), &ids(&[1]))
    );
    let proposal = cluster.proposal(&[1, 2]);
    assert_eq!(cluster.propose(proposal).unwrap_err().code(), ErrorCode::IneligibleReplica);
    cluster.report_unusable(2, true, false);
    assert_eq!(cluster.leader(), Some(2), "no better copy is left");
    cluster.report_unusable(1, false, false);
    assert_eq!(cluster.leader(), Some(1), "repaired, and eligible");
}

#[test]
fn the_last_copy_leads_even_if_corrupt_but_not_while_a_better_one_may_return() {
    let mut cluster = Cluster::with_topic(2, &[]);
    cluster.fence(1);
    cluster.fence(2);
    cluster.register(1, Some(cluster.epoch(1)), true).unwrap();
    cluster.report_unusable(1, true, false);
    cluster.unfence(1);
    assert_eq!(cluster.leader(), None, "2 may return");
    cluster.register(2, Some(cluster.epoch(2)), true).unwrap();
    cluster.report_unusable(2, true, false);
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn a_replica_with_lost_storage_is_no_copy() {
    let mut cluster = Cluster::with_topic(2, &[]);
    cluster.fence(1);
    cluster.fence(2);
    cluster.register(1, None, true).unwrap();
    cluster.report_unusable(1, false, true);
    cluster.unfence(1);
    let p = cluster.partition();
    assert_eq!((p.leader(), &p.elr, &p.last_known_elr), (None, &ids(&[2]), &ids(&[1])));
    let version = cluster.image.version;
    cluster.report_unusable(1, false, true);
    assert_eq!(cluster.image.version, version, "said once is enough");
    cluster.restart_clean(2);
    cluster.set_isr(&[1, 2]);
    assert!(replicas_with(cluster.partition(), |condition| condition.lost.is_some()).is_empty());
}

#[test]
fn a_repeated_report_of_lost_storage_does_not_depose_a_leader_that_was_elected_in_spite_of_it() {
    let mut cluster = Cluster::with_topic(3, &[("unclean.leader.election", "proactive"), ("min.insync.replicas", "1")]);
    let leader = cluster.leader().unwrap();
    (1..=3).for_each(|id| cluster.fence(id));
    cluster.register(leader, None, true).unwrap();
    cluster.report_unusable(leader, false, true);
    assert!(cluster.partition().lost_storage(b(leader)).is_some(), "so that the broker sees that it was heard");
    assert!(cluster.image.awaited_log_ends(b(leader)).is_empty(), "no earlier metadata asks for its log end");
    cluster.unfence(leader);
    assert!(cluster.partition().lost_storage(b(leader)).is_some());
    cluster.report_end(leader, 0, 0);
    let elected = cluster.partition().clone();
    assert_eq!(elected.leader(), Some(b(leader)), "nobody else is there, and the policy is to go on");
    cluster.report_unusable(leader, false, true);
    assert_eq!(*cluster.partition(), elected);
}

#[test]
fn a_missing_data_dir_that_is_back_brings_its_copy_back() {
    let mut cluster = Cluster::with_topic(3, &[]);
    for id in [3, 2, 1] {
        cluster.fence(id);
    }
    // All brokers start without their disks.
    for id in 1..=3 {
        cluster.register(id, None, false).unwrap();
        cluster.report_data_dir(id, true);
        cluster.unfence(id);
    }
    let p = cluster.partition();
    assert_eq!((p.leader(), &p.elr, &p.last_known_elr), (None, &ids(&[]), &ids(&[1, 2])));
    // Broker 2 was in the ISR or ELR to the end, and gets its disk back.
    cluster.fence(2);
    cluster.register(2, None, true).unwrap();
    cluster.report_data_dir(2, false);
    cluster.unfence(2);
    cluster.report_end(1, -1, 0);
    cluster.report_end(3, -1, 0);
    cluster.report_end(2, 0, 10);
    assert_eq!(cluster.partition().unclean, None);
    assert_eq!((cluster.leader(), &cluster.partition().isr), (Some(2), &ids(&[2])));
    // Broker 3 had left the ISR before. So its disk does not have everything that was committed.
    cluster.fence(3);
    cluster.register(3, None, true).unwrap();
    cluster.report_data_dir(3, false);
    assert_eq!((cluster.partition().lost_storage(b(3)), cluster.partition().is_candidate(b(3))), (None, false));
}

#[test]
fn an_empty_replica_leads_only_if_no_disk_can_have_records() {
    let mut cluster = Cluster::with_topic(2, &[]);
    cluster.fence(2);
    cluster.fence(1);
    cluster.restart_lost(1);
    cluster.register(2, None, false).unwrap();
    cluster.report_data_dir(2, true);
    cluster.unfence(2);
    cluster.report_end(1, -1, 0);
    cluster.report_end(2, -1, 0);
    assert_eq!(cluster.leader(), None, "somebody may mount the disk of broker 2 again");
    cluster.fence(2);
    cluster.restart_lost(2);
    cluster.report_end(1, -1, 0);
    cluster.report_end(2, -1, 0);
    assert_eq!(cluster.leader(), Some(1));
    assert!(cluster.partition().recovering, "and it is reported as an unclean election");
}

#[test]
fn a_process_that_holds_the_lock_of_the_one_before_can_register_before_that_is_fenced() {
    let mut cluster = Cluster::with_topic(2, &[]);
    let lock = |name: &str| Some(name.to_owned());
    let mut first = cluster.registration(3, None, false);
    first.data_dir_lock = lock("boot-1/8/77");
    cluster.run(&NodeCommand::RegisterBroker(first)).unwrap();
    cluster.unfence(3);
    let mut copied = cluster.registration(3, None, true);
    copied.data_dir_lock = lock("boot-1/8/78");
    assert_eq!(
        cluster.run(&NodeCommand::RegisterBroker(copied)).unwrap_err().code(),
        ErrorCode::DuplicateBrokerRegistration,
        "another directory: the first process may be alive"
    );
    let mut next = cluster.registration(3, None, true);
    next.data_dir_lock = lock("boot-1/8/77");
    let before = cluster.epoch(3);
    cluster.run(&NodeCommand::RegisterBroker(next)).unwrap();
    assert!(cluster.epoch(3) > before && !cluster.image.is_unfenced(b(3)));
}

#[test]
fn leadership_moves_to_a_broker_that_the_other_replicas_reach() {
    let drain = |cluster: &mut Cluster, id| {
        cluster.run(&AdminCommand::SetBrokerDrained { broker: b(id), drained: true }).unwrap();
    };
    for leave in [Cluster::fence, Cluster::shut_down, drain] {
        // In the last case each choice is bad, and one of them has to lead all the same.
        for (unanswered, leader) in [(&[][..], 2), (&[(3, 2)], 3), (&[(3, 2), (2, 3)], 2)] {
            let mut cluster = Cluster::with_topic(3, &[]);
            cluster.unanswered_pings = unanswered.iter().map(|(from, to)| (b(*from), b(*to))).collect();
            leave(&mut cluster, 1);
            assert_eq!(cluster.leader(), Some(leader), "{unanswered:?}");
        }
    }
}
