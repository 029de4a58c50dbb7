//! Moves of replicas to other brokers, and the removal of brokers.

use std::collections::BTreeSet;

use highwater_metadata::*;
use highwater_types::*;

use crate::cluster::{Cluster, b, ids, replicas_with};

/// Asks for other replicas of the only partition, or cancels its move.
fn reassign(cluster: &mut Cluster, target: Option<&[u32]>) -> Result<(), CommandError> {
    reassign_with(cluster, target, true)
}

fn reassign_with(cluster: &mut Cluster, target: Option<&[u32]>, allow_change: bool) -> Result<(), CommandError> {
    send_reassignment(cluster, target, allow_change, Vec::new())
}

/// Begins a move that was planned when the partition had the replicas `from`.
fn move_as_planned(cluster: &mut Cluster, from: &[u32], to: &[u32]) -> Result<(), CommandError> {
    let basis = PlanBasis { partition: cluster.topic_partition(), replicas: ids(from), reason: MoveReason::Removal };
    send_reassignment(cluster, Some(to), true, vec![basis])
}

fn send_reassignment(
    cluster: &mut Cluster,
    target: Option<&[u32]>,
    allow_replication_factor_change: bool,
    planned: Vec<PlanBasis>,
) -> Result<(), CommandError> {
    let partitions = vec![(cluster.topic_partition(), target.map(ids))];
    let command = AdminCommand::ReassignPartitions { partitions, allow_replication_factor_change, planned };
    match cluster.run(&command).unwrap() {
        CommandResponse::PartitionsReassigned { mut partitions } => partitions.remove(0).1,
        other => panic!("{other:?}"),
    }
}

/// Creates a cluster with a topic "t", whose only partition has these replicas. `min.insync.replicas` is 2.
fn cluster(brokers: u32, replicas: &[u32]) -> Cluster {
    let mut cluster = Cluster::new(brokers);
    cluster.create("t", vec![ids(replicas)], &[]).unwrap();
    cluster
}

/// Lets the leader propose an ISR that completes a move, and thereby ends the leader's epoch.
fn end_move_with(cluster: &mut Cluster, isr: &[u32]) {
    let proposal = cluster.proposal(isr);
    assert_eq!(cluster.propose(proposal).unwrap_err().code(), ErrorCode::FencedLeaderEpoch);
    assert!(!cluster.partition().is_moving());
}

#[test]
fn the_old_replicas_stay_until_all_new_ones_are_in_sync() {
    let mut cluster = cluster(4, &[1, 2]);
    let before = cluster.partition().clone();
    reassign(&mut cluster, Some(&[3, 4])).unwrap();
    let moving = cluster.partition();
    assert_eq!((&moving.replicas, &moving.isr), (&ids(&[3, 4, 1, 2]), &ids(&[1, 2])));
    assert_eq!((&moving.adding, &moving.removing), (&ids(&[3, 4]), &ids(&[1, 2])));
    assert_eq!((moving.leader(), moving.leader_epoch), (Some(b(1)), before.leader_epoch), "nothing is interrupted");
    assert!(!moving.is_under_replicated() && moving.replication_factor() == 2);
    cluster.set_isr(&[1, 2, 3]);
    assert!(cluster.partition().is_moving() && cluster.leader() == Some(1));
    end_move_with(&mut cluster, &[1, 2, 3, 4]);
    let moved = cluster.partition();
    assert_eq!((&moved.replicas, &moved.isr, moved.leader()), (&ids(&[3, 4]), &ids(&[3, 4]), Some(b(3))));
    assert_eq!(
        (
            moved.adding.len(),
            moved.removing.len(),
            replicas_with(moved, |condition| condition.new_since.is_some()).len()
        ),
        (0, 0, 0)
    );
    assert!(moved.leader_epoch > before.leader_epoch);
}

#[test]
fn a_replica_that_has_left_does_not_come_back_into_the_isr() {
    let mut cluster = cluster(3, &[1, 2]);
    let of_former_leader = cluster.proposal(&[1, 2]);
    reassign(&mut cluster, Some(&[2, 3])).unwrap();
    end_move_with(&mut cluster, &[1, 2, 3]);
    assert_eq!(cluster.leader(), Some(2));
    let rejected = cluster.propose_as(1, of_former_leader).unwrap_err();
    assert_eq!(rejected.code(), ErrorCode::FencedLeaderEpoch);
    let with_former_replica = cluster.proposal(&[2, 3, 1]);
    assert!(matches!(cluster.propose(with_former_replica).unwrap_err(), CommandError::InvalidIsr { .. }));
}

#[test]
fn a_replica_that_leaves_begins_a_new_leader_epoch_although_the_leader_stays() {
    let mut cluster = cluster(3, &[1, 2, 3]);
    let before = cluster.partition().leader_epoch;
    reassign(&mut cluster, Some(&[1, 2])).unwrap();
    assert_eq!(cluster.partition().replicas, ids(&[1, 2]), "both are in sync, so the move ends immediately");
    assert!(cluster.leader() == Some(1) && cluster.partition().leader_epoch > before);
}

#[test]
fn a_move_also_ends_when_a_broker_is_back_without_a_proposal() {
    let mut cluster = cluster(2, &[1, 2]);
    // Broker 2 has every committed record, and is down. So the move waits only for its return.
    cluster.fence(2);
    reassign(&mut cluster, Some(&[2])).unwrap();
    assert!(cluster.partition().is_moving());
    cluster.fence(1);
    cluster.unfence(2);
    assert_eq!((cluster.leader(), &cluster.partition().replicas), (Some(2), &ids(&[2])));
}

#[test]
fn a_cancelled_move_leaves_the_replicas_from_before() {
    let mut cluster = cluster(4, &[1, 2]);
    assert!(matches!(reassign(&mut cluster, None).unwrap_err(), CommandError::NoReassignment { .. }));
    reassign(&mut cluster, Some(&[3, 4])).unwrap();
    cluster.set_isr(&[1, 2, 3]);
    reassign(&mut cluster, None).unwrap();
    let state = cluster.partition();
    assert_eq!((&state.replicas, &state.isr, state.leader()), (&ids(&[1, 2]), &ids(&[1, 2]), Some(b(1))));
    assert!(!state.is_moving());
}

/// The new replica deletes its copy, so nobody could write to the partition any more.
#[test]
fn a_new_replica_that_leads_gives_way_when_the_move_is_cancelled() {
    let mut cluster = cluster(4, &[1, 2]);
    reassign(&mut cluster, Some(&[3, 4])).unwrap();
    cluster.set_isr(&[1, 2, 3]);
    cluster.fence(1);
    assert_eq!(cluster.leader(), Some(3));
    cluster.unfence(1);
    cluster.set_isr(&[1, 2, 3]);
    let before = cluster.partition().leader_epoch;
    reassign(&mut cluster, None).unwrap();
    let state = cluster.partition();
    assert_eq!((&state.replicas, &state.isr, state.leader()), (&ids(&[1, 2]), &ids(&[1, 2]), Some(b(1))));
    assert!(state.leader_epoch > before);
}

#[test]
fn a_move_to_a_drained_broker_does_not_make_it_the_leader() {
    let mut cluster = cluster(3, &[1, 2]);
    cluster.run(&AdminCommand::SetBrokerDrained { broker: b(3), drained: true }).unwrap();
    reassign(&mut cluster, Some(&[3, 2])).unwrap();
    end_move_with(&mut cluster, &[1, 2, 3]);
    assert_eq!((&cluster.partition().isr, cluster.leader()), (&ids(&[3, 2]), Some(2)));
}

/// Otherwise two brokers that are removed at the same time would get each other's replicas.
#[test]
fn a_planned_move_to_a_broker_that_was_drained_since_is_rejected() {
    let mut cluster = cluster(4, &[1, 2]);
    cluster.run(&AdminCommand::SetBrokerDrained { broker: b(2), drained: true }).unwrap();
    cluster.run(&AdminCommand::SetBrokerDrained { broker: b(3), drained: true }).unwrap();
    let rejected = move_as_planned(&mut cluster, &[1, 2], &[3, 2]).unwrap_err();
    assert!(rejected.code() == ErrorCode::Conflict && rejected.to_string().contains("broker 3"), "{rejected}");
    move_as_planned(&mut cluster, &[1, 2], &[4, 2]).unwrap();
    assert_eq!(cluster.partition().target_replicas(), ids(&[4, 2]), "broker 2 keeps the replica that it has");
}

#[test]
fn a_planned_move_is_rejected_if_the_replicas_have_changed_since_the_plan() {
    let mut cluster = cluster(4, &[4]);
    reassign(&mut cluster, Some(&[1, 2, 3])).unwrap();
    let moving = cluster.partition().clone();
    assert_eq!(move_as_planned(&mut cluster, &[4], &[1]).unwrap_err().code(), ErrorCode::Conflict);
    assert_eq!(cluster.partition(), &moving);
    end_move_with(&mut cluster, &[4, 1, 2, 3]);
    assert_eq!(move_as_planned(&mut cluster, &[4], &[1]).unwrap_err().code(), ErrorCode::Conflict);
    assert_eq!(cluster.partition().replicas, ids(&[1, 2, 3]));
}

#[test]
fn a_planned_move_can_be_retried_and_does_not_go_to_a_broker_that_is_down() {
    let mut cluster = cluster(3, &[1]);
    cluster.fence(3);
    assert_eq!(move_as_planned(&mut cluster, &[1], &[3]).unwrap_err().code(), ErrorCode::Conflict);
    move_as_planned(&mut cluster, &[1], &[2]).unwrap();
    let moving = cluster.partition().clone();
    move_as_planned(&mut cluster, &[1], &[2]).unwrap();
    assert_eq!(cluster.partition(), &moving);
}

fn blockers(cluster: &Cluster) -> Vec<BrokerId> {
    cluster.image.move_blockers(cluster.image.topic_by_name("t").unwrap(), cluster.partition())
}

#[test]
fn a_move_does_not_wait_for_a_dead_replica_that_stays() {
    let mut cluster = cluster(5, &[1, 4, 5]);
    cluster.fence(4);
    cluster.fence(5);
    reassign(&mut cluster, Some(&[1, 5, 2])).unwrap();
    assert!(cluster.partition().is_moving() && blockers(&cluster).is_empty());
    end_move_with(&mut cluster, &[1, 2]);
    let state = cluster.partition();
    assert_eq!((&state.replicas, &state.isr, state.leader()), (&ids(&[1, 5, 2]), &ids(&[1, 2]), Some(b(1))));
}

#[test]
fn a_move_does_not_end_with_fewer_than_min_insync_replicas() {
    let mut cluster = Cluster::new(5);
    cluster.create("t", vec![ids(&[1, 4, 5])], &[("min.insync.replicas", "3")]).unwrap();
    cluster.fence(5);
    reassign(&mut cluster, Some(&[1, 5, 2])).unwrap();
    cluster.set_isr(&[1, 4, 2]);
    assert!(cluster.partition().is_moving());
    assert_eq!(blockers(&cluster), ids(&[5]));
    // The removal of the dead broker replaces the move.
    move_as_planned(&mut cluster, &[1, 5, 2], &[1, 2, 3]).unwrap();
    end_move_with(&mut cluster, &[1, 4, 2, 3]);
}

#[test]
fn a_move_to_fewer_replicas_waits_for_all_that_stay() {
    let mut cluster = Cluster::new(3);
    cluster.create("t", vec![ids(&[1, 2, 3])], &[("min.insync.replicas", "1")]).unwrap();
    cluster.fence(3);
    reassign(&mut cluster, Some(&[1, 3])).unwrap();
    assert_eq!((&cluster.partition().isr, blockers(&cluster)), (&ids(&[1, 2]), ids(&[3])));
}

#[test]
fn a_removal_is_planned_again_if_the_broker_of_a_new_replica_dies() {
    let mut cluster = cluster(3, &[1]);
    let plan = |cluster: &Cluster| plan_removal(&cluster.image, &cluster.disks, &BTreeSet::from([b(1)]));
    move_as_planned(&mut cluster, &[1], &[2]).unwrap();
    assert_eq!(plan(&cluster), ReassignmentPlan::default());
    cluster.fence(2);
    let moves = plan(&cluster).moves;
    assert_eq!((moves.len(), &moves[0].from, &moves[0].to), (1, &ids(&[2]), &ids(&[3])));
    cluster.fence(3);
    assert_eq!(plan(&cluster), ReassignmentPlan::default(), "without another broker, the move waits");
}

#[test]
fn a_removed_broker_returns_drained_unless_its_data_dirs_are_empty() {
    let mut cluster = Cluster::new(2);
    let remove = |cluster: &mut Cluster| {
        cluster.fence(2);
        cluster.run(&AdminCommand::UnregisterBroker { broker: b(2) }).unwrap();
        cluster.image = ClusterImage::from_json(&cluster.image.to_json()).unwrap();
    };
    remove(&mut cluster);
    cluster.restart_unclean(2);
    assert!(cluster.image.is_active(b(2)) && !cluster.image.takes_load(b(2)));
    assert!(matches!(cluster.place("needs-both", 1, 2), Err(CommandError::InvalidReplicationFactor { .. })));
    remove(&mut cluster);
    cluster.register(2, None, false).unwrap();
    cluster.restart_unclean(2);
    assert!(cluster.image.takes_load(b(2)) && cluster.image.removed_brokers.is_empty());
}

#[test]
fn a_process_that_was_frozen_during_its_removal_does_not_register_again() {
    let mut cluster = Cluster::new(1);
    let register = NodeCommand::RegisterBroker(cluster.registration(2, None, true));
    cluster.run(&register).unwrap();
    cluster.run(&AdminCommand::UnregisterBroker { broker: b(2) }).unwrap();
    assert_eq!(cluster.run(&register), Err(CommandError::BrokerRemoved { broker: b(2) }));
    assert_eq!(cluster.image.broker(b(2)), None);
}

#[test]
fn a_data_dir_stays_cordoned_across_restarts_until_it_is_uncordoned_or_its_broker_is_removed() {
    let mut cluster = Cluster::new(2);
    let set = |id, cordoned| AdminCommand::SetDataDirCordoned { broker: b(id), path: "/a".to_owned(), cordoned };
    assert_eq!(cluster.run(&set(3, true)), Err(CommandError::UnknownBroker { broker: b(3) }));
    for id in [1, 2] {
        cluster.run(&set(id, true)).unwrap();
        cluster.fence(id);
    }
    cluster.restart_unclean(1);
    let image = ClusterImage::from_json(&cluster.image.to_json()).unwrap();
    assert!(image.is_cordoned(b(1), "/a/"));
    assert!(image.is_cordoned(b(1), "/a") && !image.is_cordoned(b(1), "/b"));
    cluster.run(&set(1, false)).unwrap();
    cluster.run(&AdminCommand::UnregisterBroker { broker: b(2) }).unwrap();
    assert!(cluster.image.cordoned_data_dirs.is_empty());
}

#[test]
fn a_move_is_not_cancelled_while_too_few_of_the_old_replicas_have_the_committed_records() {
    let mut cluster = cluster(4, &[1, 2]);
    reassign(&mut cluster, Some(&[3, 4])).unwrap();
    cluster.set_isr(&[1, 2, 3]);
    cluster.fence(2);
    assert_eq!(cluster.partition().isr, ids(&[3, 1]));
    assert!(matches!(reassign(&mut cluster, None).unwrap_err(), CommandError::InvalidReplicas { .. }));
    cluster.unfence(2);
    cluster.set_isr(&[3, 1, 2]);
    reassign(&mut cluster, None).unwrap();
    assert_eq!(cluster.partition().isr, ids(&[1, 2]));
}

#[test]
fn a_move_that_replaces_another_keeps_those_of_its_replicas_that_are_in_sync() {
    let mut cluster = cluster(5, &[1, 2]);
    reassign(&mut cluster, Some(&[3, 4])).unwrap();
    cluster.set_isr(&[1, 2, 3]);
    reassign(&mut cluster, Some(&[2, 5])).unwrap();
    let state = cluster.partition();
    assert_eq!(state.replicas, ids(&[2, 5, 3, 1]), "broker 4 has left, and broker 3 stays to the end");
    assert_eq!((state.target_replicas(), state.original_replicas()), (ids(&[2, 5]), ids(&[2, 1])));
    end_move_with(&mut cluster, &[1, 2, 3, 5]);
    assert_eq!((&cluster.partition().replicas, cluster.leader()), (&ids(&[2, 5]), Some(2)));
}

/// The broker may still have a log from the first time. It must not go on with it.
#[test]
fn a_replica_that_comes_back_is_a_newcomer_until_it_is_in_sync() {
    let mut cluster = cluster(3, &[1, 2]);
    assert_eq!(replicas_with(cluster.partition(), |condition| condition.new_since.is_some()), []);
    reassign(&mut cluster, Some(&[2, 3])).unwrap();
    let first = cluster.partition().condition(b(3)).new_since.unwrap();
    reassign(&mut cluster, None).unwrap();
    reassign(&mut cluster, Some(&[2, 3])).unwrap();
    let second = cluster.partition().condition(b(3)).new_since.unwrap();
    assert!(second > first);
    reassign(&mut cluster, Some(&[2, 3, 1])).unwrap();
    assert_eq!(
        replicas_with(cluster.partition(), |condition| condition.new_since.is_some()),
        [b(3)],
        "brokers 1 and 2 have been replicas all the time"
    );
    assert_eq!(cluster.partition().condition(b(3)).new_since, Some(second));
    cluster.set_isr(&[1, 2, 3]);
    assert_eq!(
        (
            replicas_with(cluster.partition(), |condition| condition.new_since.is_some()).len(),
            cluster.partition().is_moving()
        ),
        (0, false)
    );
}

/// With two replicas and `min.insync.replicas` 2, a partition that has one in sync would reject all writes.
#[test]
fn a_partition_with_one_replica_works_as_before_while_it_moves() {
    let mut cluster = cluster(2, &[1]);
    reassign(&mut cluster, Some(&[2])).unwrap();
    let state = cluster.partition();
    assert_eq!((state.replication_factor(), state.is_under_replicated()), (1, false));
    cluster.fence(1);
    assert_eq!((cluster.leader(), &cluster.partition().elr), (None, &ids(&[1])), "broker 2 has nothing yet");
}

#[test]
fn the_only_full_copy_leads_again_after_an_unclean_stop_and_not_the_new_replica() {
    for policy in ["none", "balanced", "proactive"] {
        let mut cluster = Cluster::new(2);
        let configs = [("durability", "replicated"), ("unclean.leader.election", policy)];
        cluster.create("t", vec![ids(&[1])], &configs).unwrap();
        reassign(&mut cluster, Some(&[2])).unwrap();
        cluster.fence(1);
        cluster.report_end(2, -1, 0);
        assert_eq!(cluster.leader(), None, "{policy}");
        cluster.restart_unclean(1);
        cluster.report_end(2, -1, 0);
        cluster.report_end(1, 0, 10);
        assert_eq!(cluster.leader(), Some(1), "{policy}");
        assert!(cluster.partition().recovering && cluster.partition().is_moving());
        end_move_with(&mut cluster, &[1, 2]);
        assert_eq!((cluster.leader(), &cluster.partition().replicas), (Some(2), &ids(&[2])));
    }
}

#[test]
fn a_new_replica_with_lost_storage_does_not_keep_the_only_full_copy_from_leading() {
    let mut cluster = Cluster::new(2);
    let configs = [("durability", "replicated"), ("unclean.leader.election", "none")];
    cluster.create("t", vec![ids(&[1])], &configs).unwrap();
    reassign(&mut cluster, Some(&[2])).unwrap();
    cluster.fence(2);
    cluster.register(2, None, false).unwrap();
    cluster.unfence(2);
    assert!(cluster.partition().lost_storage(b(2)).is_some());
    cluster.fence(1);
    cluster.restart_unclean(1);
    cluster.report_end(2, -1, 0);
    cluster.report_end(1, 0, 10);
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn replicas_that_make_no_sense_are_rejected() {
    let mut cluster = cluster(3, &[1, 2]);
    for target in [&[][..], &[1, 1], &[1, 9]] {
        assert!(matches!(reassign(&mut cluster, Some(target)).unwrap_err(), CommandError::InvalidReplicas { .. }));
    }
    let rejected = reassign_with(&mut cluster, Some(&[1, 2, 3]), false).unwrap_err();
    assert_eq!(rejected.code(), ErrorCode::InvalidReplicationFactor);
    assert!(!cluster.partition().is_moving());
    reassign_with(&mut cluster, Some(&[3, 1]), false).unwrap();
    // The replication factor is the number of target replicas, not the number of replicas during the move.
    reassign_with(&mut cluster, Some(&[3, 2]), false).unwrap();
    assert_eq!(cluster.image.topic_by_name("t").unwrap().replication_factor(), 2);
}

#[test]
fn a_broker_is_unregistered_only_once_it_is_fenced_and_has_no_replicas() {
    let mut cluster = cluster(3, &[1, 2]);
    let unregister = |cluster: &mut Cluster, id| cluster.run(&AdminCommand::UnregisterBroker { broker: b(id) });
    assert!(matches!(unregister(&mut cluster, 3).unwrap_err(), CommandError::BrokerInUse { .. }));
    cluster.fence(2);
    assert!(matches!(unregister(&mut cluster, 2).unwrap_err(), CommandError::BrokerInUse { .. }));
    cluster.fence(3);
    let epoch = cluster.epoch(3);
    assert_eq!(unregister(&mut cluster, 3).unwrap(), CommandResponse::Done);
    assert_eq!(cluster.image.broker(b(3)), None);
    assert!(matches!(unregister(&mut cluster, 3).unwrap_err(), CommandError::UnknownBroker { .. }));
    cluster.register(3, None, true).unwrap();
    assert!(cluster.epoch(3) > epoch);
}

#[test]
fn an_unclean_election_for_all_partitions_waits_for_the_full_copy_of_a_move() {
    let mut cluster = cluster(2, &[1]);
    reassign(&mut cluster, Some(&[2])).unwrap();
    cluster.fence(1);
    assert_eq!((cluster.leader(), &cluster.partition().elr), (None, &ids(&[1])));
    let elect = |partitions| AdminCommand::ElectLeaders { election: Election::Unclean, partitions };
    let nothing = CommandResponse::LeadersElected { partitions: Vec::new() };
    assert_eq!(cluster.run(&elect(BTreeSet::new())), Ok(nothing));
    assert!(!cluster.partition().unclean_asked());
    // An operator who names the partition discards the records that only broker 1 has.
    let named = cluster.topic_partition();
    let awaited = CommandResponse::LeadersElected { partitions: vec![(named, ElectionOutcome::Awaited)] };
    assert_eq!(cluster.run(&elect(BTreeSet::from([named]))), Ok(awaited));
    assert!(cluster.partition().unclean_asked());
}
