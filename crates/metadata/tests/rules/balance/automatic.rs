//! Interruptions of automatic moves: cancels, full disks, brokers that come and go.

use super::*;

fn after(ms: u64) -> TimestampMs {
    TimestampMs::new(NOW.get() + ms as i64)
}

fn targets(moves: &[BalanceMove]) -> Vec<(TopicPartition, Option<Vec<BrokerId>>)> {
    moves.iter().map(|replica_move| (replica_move.planned.partition, Some(replica_move.planned.to.clone()))).collect()
}

/// Begins moves, as the active controller and operators do. `None` cancels the move of a partition.
fn reassign(cluster: &mut Cluster, partitions: Vec<(TopicPartition, Option<Vec<BrokerId>>)>) {
    let allow_replication_factor_change = true;
    let command = AdminCommand::ReassignPartitions { partitions, allow_replication_factor_change, planned: Vec::new() };
    let CommandResponse::PartitionsReassigned { partitions } = cluster.run(&command).unwrap() else { panic!() };
    assert!(partitions.iter().all(|(_, result)| result.is_ok()), "{partitions:?}");
}

fn copying(moves: &[BalanceMove]) -> Vec<&PlannedMove> {
    moves.iter().map(|replica_move| &replica_move.planned).filter(|planned| planned.copies_records()).collect()
}

#[test]
fn a_move_to_a_disk_that_is_full_by_now_goes_back_and_others_can_begin() {
    let mut cluster = Cluster::new(4);
    cluster.create("t", vec![ids(&[1, 2]); 4], &[]).unwrap();
    let partition = cluster.topic_partition();
    reassign(&mut cluster, vec![(partition, Some(ids(&[1, 3])))]);
    let mut disks = empty_disks(&cluster.image);
    let mut full = disk(1000, 0);
    full.data_dirs[0].is_full = true;
    disks.set(b(3), full);
    let mut balancer = AutoBalancer::default();
    assert!(
        next_moves(&mut balancer, &cluster.image, &disks, NOW).is_empty(),
        "the new replica may be on another disk"
    );
    cluster.report_unusable(3, true, false);
    let moves = next_moves(&mut balancer, &cluster.image, &disks, after(1_000));
    assert_eq!(moves.len(), 1);
    assert!(moves[0].reason.contains("the disk of broker 3 is full"), "{}", moves[0].reason);
    reassign(&mut cluster, targets(&moves));
    assert!(!cluster.partition().is_moving() && !cluster.partition().replicas.contains(&b(3)));
    let moves = next_moves(&mut balancer, &cluster.image, &disks, after(20_000));
    let moves = copying(&moves);
    assert!(!moves.is_empty() && moves.iter().all(|log_move| !log_move.to.contains(&b(3))), "{moves:?}");
}

/// Returns a cluster that broker 4 has joined, and whose balancer has seen its moves begin.
fn moving_to_broker_4() -> (Cluster, ClusterDisks, AutoBalancer, Vec<BalanceMove>) {
    let mut cluster = round_robin(3, 3);
    cluster.register(4, None, false).unwrap();
    cluster.unfence(4);
    let disks = empty_disks(&cluster.image);
    let mut balancer = AutoBalancer::default();
    let moves = next_moves(&mut balancer, &cluster.image, &disks, NOW);
    reassign(&mut cluster, targets(&moves));
    assert!(
        next_moves(&mut balancer, &cluster.image, &disks, after(1_000)).is_empty(),
        "all that may move concurrently do"
    );
    (cluster, disks, balancer, moves)
}

#[test]
fn after_somebody_has_cancelled_a_move_none_begins_for_an_hour() {
    let (mut cluster, disks, mut balancer, moves) = moving_to_broker_4();
    reassign(&mut cluster, copying(&moves).iter().map(|follower| (follower.partition, None)).collect());
    for ms in [2_000, 60_000, 3_600_000] {
        assert!(next_moves(&mut balancer, &cluster.image, &disks, after(ms)).is_empty(), "after {ms} ms");
        assert_eq!(balancer.obstacle(), Some(&BalanceObstacle::MovesCancelled));
    }
    assert_eq!(copying(&next_moves(&mut balancer, &cluster.image, &disks, after(3_700_000))).len(), 3);
    assert_eq!(balancer.obstacle(), None);
}

#[test]
fn moves_that_the_removal_of_their_broker_reverses_cause_no_pause() {
    let (mut cluster, disks, mut balancer, moves) = moving_to_broker_4();
    cluster.run(&AdminCommand::SetBrokerDrained { broker: b(4), drained: true }).unwrap();
    let reverse = |planned: &PlannedMove| (planned.partition, Some(planned.from.clone()));
    reassign(&mut cluster, copying(&moves).into_iter().map(reverse).collect());
    assert_eq!(cluster.image.partitions_of(b(4)).count(), 0);
    assert!(copying(&next_moves(&mut balancer, &cluster.image, &disks, after(2_000))).is_empty());
    assert_eq!(balancer.obstacle(), None);

    cluster.run(&AdminCommand::SetBrokerDrained { broker: b(4), drained: false }).unwrap();
    assert_eq!(copying(&next_moves(&mut balancer, &cluster.image, &disks, after(20_000))).len(), 3);
}

#[test]
fn a_broker_that_never_states_its_disks_is_named_after_a_minute() {
    let mut cluster = round_robin(3, 3);
    cluster.register(4, None, false).unwrap();
    cluster.unfence(4);
    let mut disks: ClusterDisks = [1, 2, 4].map(|id| (b(id), disk(1000, 1000))).into_iter().collect();
    let mut balancer = AutoBalancer::default();
    assert!(next_moves(&mut balancer, &cluster.image, &disks, NOW).is_empty());
    assert_eq!(balancer.obstacle(), None, "another controller may just have become active");
    assert!(next_moves(&mut balancer, &cluster.image, &disks, after(60_000)).is_empty());
    assert_eq!(balancer.obstacle(), Some(&BalanceObstacle::DisksUnknown(ids(&[3]))));
    disks.set(b(3), disk(1000, 1000));
    assert_eq!(copying(&next_moves(&mut balancer, &cluster.image, &disks, after(61_000))).len(), 3);
}

/// Broker 4 is alone in its rack, so it has a replica of every partition. No move can change that.
#[test]
fn numbers_that_racks_keep_uneven_are_no_reason_to_even_out_small_differences() {
    let mut cluster = Cluster::new(4);
    for (id, rack) in [(1, "a"), (2, "a"), (3, "a"), (4, "b")] {
        cluster.image.brokers.get_mut(&b(id)).unwrap().rack = Some(rack.to_owned());
    }
    let partitions = |of: [usize; 3]| (1..).zip(of).flat_map(|(id, count)| vec![ids(&[id, 4]); count]).collect();
    cluster.create("t", partitions([30, 30, 32]), &[]).unwrap();
    let count_moves = |image: &ClusterImage| {
        copying(&next_moves(&mut AutoBalancer::default(), image, &empty_disks(image), NOW)).len()
    };
    assert_eq!(count_moves(&cluster.image), 0);
    cluster.create("more", partitions([0, 0, 4]), &[]).unwrap();
    assert!(count_moves(&cluster.image) > 0, "30 and 36 replicas are worth a move");
}

#[test]
fn racks_do_not_count_before_all_brokers_have_one() {
    let mut cluster = Cluster::new(6);
    cluster.create("t", (0..12).map(|n| ids(&[n % 6 + 1, (n + 1) % 6 + 1])).collect(), &[]).unwrap();
    for (id, rack) in [(1, "a"), (2, "b"), (3, "c"), (4, "a"), (5, "b"), (6, "c")] {
        let moves = next_moves(&mut AutoBalancer::default(), &cluster.image, &empty_disks(&cluster.image), NOW);
        assert!(moves.is_empty(), "before broker {id} has a rack: {moves:?}");
        cluster.image.brokers.get_mut(&b(id)).unwrap().rack = Some(rack.to_owned());
    }
}

/// Broker 1 has a small disk. It has given replicas to others until 80 % were in use.
#[test]
fn a_disk_that_was_relieved_gets_no_replicas_for_the_sake_of_even_numbers() {
    let mut cluster = Cluster::new(3);
    let replicas =
        |first, second, third| [vec![ids(&[1]); first], vec![ids(&[2]); second], vec![ids(&[3]); third]].concat();
    cluster.create("t", replicas(2, 20, 10), &[]).unwrap();
    let mut disks = empty_disks(&cluster.image);
    disks.set(b(1), disk(100, 20));
    let moves = next_moves(&mut AutoBalancer::default(), &cluster.image, &disks, NOW);
    assert!(!moves.is_empty() && moves.iter().all(|replica_move| replica_move.planned.to == ids(&[3])), "{moves:?}");
}

/// This is so on a machine on which all brokers share one disk.
#[test]
fn a_broker_that_joins_gets_its_share_although_all_disks_are_rather_full() {
    let mut cluster = round_robin(3, 1);
    cluster.register(4, None, false).unwrap();
    cluster.unfence(4);
    let disks = cluster.image.brokers.keys().map(|broker| (*broker, disk(100_000, 21_000))).collect();
    let moves = next_moves(&mut AutoBalancer::default(), &cluster.image, &disks, NOW);
    assert!(!moves.is_empty() && moves.iter().all(|replica_move| replica_move.planned.to == ids(&[4])), "{moves:?}");
}

#[test]
fn if_all_disks_are_too_full_nothing_moves_until_one_has_room_for_a_replica() {
    let mut cluster = Cluster::new(3);
    cluster.create("t", vec![ids(&[1]), ids(&[1]), ids(&[2]), ids(&[3])], &[]).unwrap();
    let sizes = |id: TopicPartition| [600, 300, 0, 0][id.partition.get() as usize];
    let mut disks = disks_of(&cluster.image, |_| 1000, sizes);
    let mut balancer = AutoBalancer::default();
    let mut now = NOW;
    let mut moves_with = |free_bytes| {
        disks.set(b(2), disk(1000, free_bytes));
        disks.set(b(3), disk(1000, 100));
        now = TimestampMs::new(now.get() + LIMITS.settle_ms as i64);
        let moves = next_moves(&mut balancer, &cluster.image, &disks, now);
        moves
            .iter()
            .map(|replica_move| (replica_move.planned.partition.partition.get(), replica_move.planned.to.clone()))
            .collect::<Vec<_>>()
    };
    assert!(moves_with(100).is_empty(), "90 % of each disk are in use");
    assert!(moves_with(450).is_empty(), "the smaller replica would fill broker 2 to 85 %");
    assert_eq!(moves_with(500), [(1, ids(&[2]))]);
}

#[test]
fn a_drained_broker_that_returns_leads_what_it_led_before() {
    let mut cluster = round_robin(3, 3);
    let before = cluster.image.clone();
    let mut balancer = AutoBalancer::default();
    for (drained, ms) in [(true, 0), (false, 20_000)] {
        cluster.run(&AdminCommand::SetBrokerDrained { broker: b(1), drained }).unwrap();
        let moves = next_moves(&mut balancer, &cluster.image, &empty_disks(&cluster.image), after(ms));
        assert!(moves.is_empty(), "drained: {drained}, {moves:?}");
    }
    assert_eq!(counts(&cluster.image), counts(&before));
    let returns = next_preferred_returns(&cluster.image, |_| false, 30);
    assert_eq!(returns.partitions.len(), 4, "all partitions of which broker 1 is the preferred leader");
}
