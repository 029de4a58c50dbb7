//! Plans of moves leave no replica on leaving brokers, keep racks apart, fill no disk too much, and come to rest.

mod automatic;
mod growth;
mod leaders;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_metadata::*;
use highwater_types::*;
use proptest::prelude::*;

use crate::cluster::{Cluster, b, ids};

/// Creates a cluster whose broker `i + 1` is in the rack `racks[i]`. Each item of `topics` has the partitions and the
/// replicas of a topic, which the controller places on the first `placed_on` brokers.
fn cluster(racks: &[Option<u8>], placed_on: u32, topics: &[(u32, u32)]) -> Cluster {
    let mut cluster = Cluster::new(placed_on);
    let set_racks = |cluster: &mut Cluster| {
        for broker in cluster.image.brokers.values_mut() {
            broker.rack = racks[broker.id.get() as usize - 1].map(|rack| rack.to_string());
        }
    };
    set_racks(&mut cluster);
    for (number, (partitions, replicas)) in topics.iter().enumerate() {
        cluster.place(&format!("t{number}"), *partitions, (*replicas).min(placed_on)).unwrap();
    }
    for id in placed_on + 1..=racks.len() as u32 {
        cluster.register(id, None, false).unwrap();
        cluster.unfence(id);
    }
    set_racks(&mut cluster);
    cluster
}

/// Carries out all moves in one step.
fn apply(image: &mut ClusterImage, moves: &[PlannedMove]) {
    for PlannedMove { partition, to, .. } in moves {
        let topic = Arc::make_mut(image.topics.get_mut(&partition.topic).unwrap());
        topic.partitions[partition.partition.get() as usize].replicas.clone_from(to);
    }
}

/// The disks of a cluster whose brokers have not reported them.
fn unknown() -> ClusterDisks {
    ClusterDisks::default()
}

/// Creates the report of a broker with one disk.
fn disk(total_bytes: u64, free_bytes: u64) -> BrokerDisks {
    BrokerDisks { data_dirs: vec![DataDirSpace { total_bytes, free_bytes, is_full: false }], ..BrokerDisks::default() }
}

/// Gives each broker an empty disk.
fn empty_disks(image: &ClusterImage) -> ClusterDisks {
    image.brokers.keys().map(|broker| (*broker, disk(1000, 1000))).collect()
}

const NOW: TimestampMs = TimestampMs::new(100_000);
const LIMITS: BalanceLimits = BalanceLimits { settle_ms: 10_000, moves_at_once_max: 3 };

/// Asks for the next changes of a cluster of which no traffic is known.
fn next_moves(
    balancer: &mut AutoBalancer,
    image: &ClusterImage,
    disks: &ClusterDisks,
    now: TimestampMs,
) -> Vec<BalanceMove> {
    balancer.next_moves(image, disks, &ClusterTraffic::default(), now, &LIMITS)
}

fn racks_of(image: &ClusterImage, replicas: &[BrokerId]) -> usize {
    replicas.iter().map(|id| image.broker(*id).unwrap().rack.as_deref()).collect::<BTreeSet<_>>().len()
}

/// Returns for each broker how many replicas it has, and for how many partitions it is the preferred leader.
fn counts(image: &ClusterImage) -> BTreeMap<u32, (usize, usize)> {
    let count = |id: &BrokerId| {
        let leads = image.partitions().filter(|(_, state)| state.replicas.first() == Some(id)).count();
        (id.get(), (image.partitions_of(*id).count(), leads))
    };
    image.brokers.keys().map(count).collect()
}

fn topics() -> impl Strategy<Value = Vec<(u32, u32)>> {
    prop::collection::vec((1u32..12, 1u32..4), 1..5)
}

proptest! {
    #[test]
    fn a_removal_moves_all_replicas_of_the_leaving_brokers_and_no_others(
        racks in prop::collection::vec(prop::option::of(0u8..3), 2..8), topics in topics(), leaving: [bool; 8],
    ) {
        let image = cluster(&racks, racks.len() as u32, &topics).image;
        let leaving: BTreeSet<_> = image.brokers.keys().copied().filter(|id| leaving[id.get() as usize]).collect();
        let staying: Vec<BrokerId> = image.brokers.keys().copied().filter(|id| !leaving.contains(id)).collect();
        let plan = plan_removal(&image, &unknown(), &leaving);
        prop_assert_eq!(&plan, &plan_removal(&image, &unknown(), &leaving), "a plan depends only on its arguments");
        for PlannedMove { partition, from, to, .. } in &plan.moves {
            prop_assert_eq!(from, &image.partition(*partition).unwrap().replicas);
            prop_assert_eq!(to.iter().collect::<BTreeSet<_>>().len(), from.len(), "each replica is on another broker");
            prop_assert!(to.iter().all(|id| staying.contains(id)));
            let kept: Vec<_> = from.iter().copied().filter(|id| staying.contains(id)).collect();
            prop_assert!(kept.iter().all(|id| to.contains(id)), "replicas on other brokers do not move");
            // Each new replica is in a rack of its own, as long as there are such racks.
            let possible = racks_of(&image, &staying).min(racks_of(&image, &kept) + from.len() - kept.len());
            prop_assert_eq!(racks_of(&image, to), possible);
        }
        for (id, state) in image.partitions() {
            let is_affected = state.replicas.iter().any(|id| leaving.contains(id));
            prop_assert_eq!(plan.impossible.contains(&id), is_affected && staying.len() < state.replicas.len());
            let is_moved = plan.moves.iter().any(|replica_move| replica_move.partition == id);
            prop_assert_eq!(is_moved, is_affected && !plan.impossible.contains(&id));
        }
    }

    #[test]
    fn balancing_comes_to_rest_and_puts_no_partition_into_fewer_racks(
        racks in prop::collection::vec(prop::option::of(0u8..3), 2..8), placed_on in 1u32..8, topics in topics(),
    ) {
        let mut image = cluster(&racks, placed_on.min(racks.len() as u32), &topics).image;
        let moves = plan_balance(&image, &unknown());
        for PlannedMove { from, to, .. } in &moves {
            prop_assert_eq!(to.iter().collect::<BTreeSet<_>>().len(), from.len(), "each replica is on another broker");
            prop_assert!(racks_of(&image, to) >= racks_of(&image, from));
        }
        apply(&mut image, &moves);
        prop_assert!(plan_balance(&image, &unknown()).is_empty(), "all moves were in the first plan");
        if racks.iter().all(|rack| rack == &racks[0]) {
            let replicas: Vec<usize> = counts(&image).values().map(|(replicas, _)| *replicas).collect();
            prop_assert!(replicas.iter().max().unwrap() - replicas.iter().min().unwrap() <= 1, "{replicas:?}");
        }
    }
}

proptest! {
    #[test]
    fn a_cluster_that_balances_itself_comes_to_rest_and_moves_no_partition_twice(
        racks in prop::collection::vec(prop::option::of(0u8..3), 2..8), placed_on in 1u32..8, topics in topics(),
    ) {
        let mut image = cluster(&racks, placed_on.min(racks.len() as u32), &topics).image;
        let disks = empty_disks(&image);
        let mut balancer = AutoBalancer::default();
        let mut moved = BTreeSet::new();
        loop {
            let moves = next_moves(&mut balancer, &image, &disks, NOW);
            if moves.is_empty() {
                break;
            }
            let copying = moves.iter().filter(|replica_move| replica_move.planned.copies_records()).count();
            prop_assert!(copying <= LIMITS.moves_at_once_max);
            for BalanceMove { planned, reason } in moves {
                prop_assert!(moved.insert(planned.partition), "moved twice: {planned:?}, {reason}");
                prop_assert!(racks_of(&image, &planned.to) >= racks_of(&image, &planned.from));
                apply(&mut image, &[planned]);
            }
            image.version = image.version.plus(1);
        }
        prop_assert!(next_moves(&mut AutoBalancer::default(), &image, &disks, NOW).is_empty());
    }
}

#[test]
fn replicas_move_by_themselves_only_while_all_brokers_are_online_for_some_time() {
    let mut cluster = round_robin(3, 3);
    cluster.register(4, None, false).unwrap();
    cluster.unfence(4);
    let next_moves = |image: &ClusterImage| next_moves(&mut AutoBalancer::default(), image, &empty_disks(image), NOW);
    let moves = next_moves(&cluster.image);
    assert_eq!(moves.len(), 3);
    assert!(moves[0].reason.ends_with("had 12 replicas, and broker 4 had 0"), "{}", moves[0].reason);

    let healthy = cluster.image.clone();
    cluster.image.brokers.get_mut(&b(4)).unwrap().changed_at = Some(TimestampMs::new(NOW.get() - 9_999));
    assert!(next_moves(&cluster.image).is_empty(), "broker 4 has just started");
    cluster.image = healthy.clone();
    cluster.fence(2);
    assert!(next_moves(&cluster.image).is_empty(), "broker 2 is fenced");
    cluster.image = healthy;
    cluster.run(&AdminCommand::SetBrokerDrained { broker: b(4), drained: true }).unwrap();
    let planned = plan_balance(&cluster.image, &unknown());
    assert!(next_moves(&cluster.image).is_empty() && planned.is_empty(), "broker 4 is drained");
}

#[test]
fn a_difference_of_a_tenth_is_not_worth_a_move() {
    let mut cluster = Cluster::new(2);
    let replicas = |first, second| [vec![ids(&[1]); first], vec![ids(&[2]); second]].concat();
    cluster.create("t", replicas(20, 18), &[]).unwrap();
    let disks = empty_disks(&cluster.image);
    let mut balancer = AutoBalancer::default();
    assert!(next_moves(&mut balancer, &cluster.image, &disks, NOW).is_empty());
    assert_eq!(plan_balance(&cluster.image, &disks).len(), 1, "an operator can move it all the same");
    cluster.create("more", replicas(1, 0), &[]).unwrap();
    let later = TimestampMs::new(NOW.get() + LIMITS.settle_ms as i64);
    assert_eq!(next_moves(&mut balancer, &cluster.image, &disks, later).len(), 1);
}

/// Creates a topic with 12 partitions on `brokers` brokers. Partition 0 has its replicas on brokers 1, 2, ...;
/// partition 1 on 2, 3, ...; and so on.
fn round_robin(brokers: u32, replicas: u32) -> Cluster {
    let mut cluster = Cluster::new(brokers);
    let of_partition = |n: u32| (0..replicas).map(|i| b((n + i) % brokers + 1)).collect();
    cluster.create("t", (0..12).map(of_partition).collect(), &[]).unwrap();
    cluster
}

#[test]
fn a_broker_that_has_joined_gets_its_share_of_replicas_and_leaders() {
    let mut cluster = round_robin(3, 3);
    assert!(plan_balance(&cluster.image, &unknown()).is_empty());
    cluster.register(4, None, false).unwrap();
    assert!(plan_balance(&cluster.image, &unknown()).is_empty(), "the broker is not online yet");
    cluster.unfence(4);
    let moves = plan_balance(&cluster.image, &unknown());
    assert_eq!(moves.len(), 9, "each move is needed");
    apply(&mut cluster.image, &moves);
    assert_eq!(counts(&cluster.image), BTreeMap::from([(1, (9, 3)), (2, (9, 3)), (3, (9, 3)), (4, (9, 3))]));
}

#[test]
fn the_replicas_and_leaders_of_a_removed_broker_are_spread_over_the_others() {
    let mut cluster = round_robin(4, 3);
    let plan = plan_removal(&cluster.image, &unknown(), &BTreeSet::from([b(4)]));
    assert_eq!((plan.moves.len(), plan.impossible.len()), (9, 0));
    apply(&mut cluster.image, &plan.moves);
    assert_eq!(counts(&cluster.image), BTreeMap::from([(1, (12, 4)), (2, (12, 4)), (3, (12, 4)), (4, (0, 0))]));
}

#[test]
fn replicas_go_only_to_online_brokers_with_file_descriptors_left() {
    let mut cluster = round_robin(2, 1);
    for id in 3..=5 {
        cluster.register(id, None, false).unwrap();
        cluster.unfence(id);
    }
    cluster.fence(3);
    cluster.image.brokers.get_mut(&b(4)).unwrap().partitions_max = Some(1);
    let plan = plan_removal(&cluster.image, &unknown(), &BTreeSet::from([b(1), b(2)]));
    let taken: Vec<BrokerId> = plan.moves.iter().flat_map(|log_move| log_move.to.clone()).collect();
    assert_eq!(taken.iter().filter(|id| **id == b(4)).count(), 1);
    assert_eq!(taken.iter().filter(|id| **id == b(5)).count(), 11);
}

#[test]
fn a_plan_counts_replicas_where_they_will_be_after_the_current_moves() {
    let mut cluster = Cluster::new(3);
    cluster.create("t", vec![ids(&[1]), ids(&[1])], &[]).unwrap();
    let moves = plan_balance(&cluster.image, &unknown());
    assert_eq!(moves.len(), 1);
    let PlannedMove { partition, to, .. } = &moves[0];
    let topic = Arc::make_mut(cluster.image.topics.get_mut(&partition.topic).unwrap());
    let state = &mut topic.partitions[partition.partition.get() as usize];
    state.replicas = [to.clone(), ids(&[1])].concat();
    state.adding.clone_from(to);
    state.removing = ids(&[1]);
    assert!(plan_balance(&cluster.image, &unknown()).is_empty());
    assert_eq!(plan_removal(&cluster.image, &unknown(), &to.iter().copied().collect()).moves[0].from, *to);
}

/// States the disks of all brokers. Each has one disk of `total` bytes, and `size` gives the size of each replica.
fn disks_of(
    image: &ClusterImage,
    total: impl Fn(BrokerId) -> u64,
    size: impl Fn(TopicPartition) -> u64,
) -> ClusterDisks {
    let state = |broker: &BrokerId| {
        let sizes: BTreeMap<_, _> = image.partitions_of(*broker).map(|(id, _)| (id, size(id))).collect();
        let free = total(*broker).saturating_sub(sizes.values().sum());
        (*broker, BrokerDisks { large_replicas: sizes, ..disk(total(*broker), free) })
    };
    image.brokers.keys().map(state).collect()
}

proptest! {
    /// The disks of the brokers are full to different parts. No partition grows, so there is no other cause for a move
    /// than the state of the beginning.
    #[test]
    fn a_cluster_with_full_disks_comes_to_rest_and_moves_partitions_again_only_to_free_disks_or_spread_racks(
        racks in prop::collection::vec(prop::option::of(0u8..3), 2..8), placed_on in 1u32..8, topics in topics(),
        sizes in prop::collection::vec(0u64..100, 1..20), used in prop::collection::vec(30u64..=100, 8),
    ) {
        let mut image = cluster(&racks, placed_on.min(racks.len() as u32), &topics).image;
        let numbers: BTreeMap<TopicPartition, usize> = image.partitions().map(|(id, _)| id).zip(0..).collect();
        let size = |id: TopicPartition| sizes[numbers[&id] % sizes.len()];
        let in_use: BTreeMap<BrokerId, u64> =
            image.brokers.keys().map(|id| (*id, image.partitions_of(*id).map(|(tp, _)| size(tp)).sum())).collect();
        let total = |id: BrokerId| (in_use[&id] * 100).div_ceil(used[id.get() as usize]).max(1000);
        let mut balancer = AutoBalancer::default();
        let mut moved = BTreeSet::new();
        let mut now = NOW;
        for round in 0.. {
            prop_assert!(round < 1000, "the cluster does not come to rest");
            let disks = disks_of(&image, total, size);
            let moves = next_moves(&mut balancer, &image, &disks, now);
            if moves.is_empty() {
                let has_room = |id: &BrokerId, bytes| disks.get(*id).unwrap().data_dirs[0].has_room_for(bytes);
                let can_leave = |(id, state): (TopicPartition, &PartitionState)| {
                    let can_take = |to: &BrokerId| !state.replicas.contains(to) && has_room(to, size(id));
                    size(id) > 0 && image.brokers.keys().any(can_take)
                };
                let too_full = image.brokers.keys().copied().filter(|broker| disks.are_too_full(*broker));
                let has_racks = racks.iter().any(|rack| rack != &racks[0]);
                prop_assert!(has_racks || !too_full.flat_map(|id| image.partitions_of(id)).any(can_leave));
                break;
            }
            for BalanceMove { planned, reason } in moves {
                let new = planned.to.iter().filter(|broker| !planned.from.contains(broker));
                prop_assert!(new.copied().all(|broker| !disks.are_too_full(broker)), "{planned:?}, {reason}");
                prop_assert!(racks_of(&image, &planned.to) >= racks_of(&image, &planned.from));
                let is_first = !planned.copies_records() || moved.insert(planned.partition);
                prop_assert!(is_first || planned.reason != MoveReason::Load, "moved twice: {planned:?}, {reason}");
                apply(&mut image, &[planned]);
            }
            image.version = image.version.plus(1);
            now = TimestampMs::new(now.get() + LIMITS.settle_ms as i64);
        }
    }
}

#[test]
fn a_broker_with_a_disk_that_is_too_full_gets_no_replicas() {
    let mut cluster = round_robin(2, 2);
    cluster.register(3, None, false).unwrap();
    cluster.unfence(3);
    let with = |third: BrokerDisks| -> ClusterDisks {
        [(b(1), disk(1000, 500)), (b(2), disk(1000, 500)), (b(3), third)].into_iter().collect()
    };
    let next_moves = |disks: &ClusterDisks| next_moves(&mut AutoBalancer::default(), &cluster.image, disks, NOW);
    let removal = |disks: &ClusterDisks| plan_removal(&cluster.image, disks, &BTreeSet::from([b(1)]));
    let has_room = with(disk(1000, 300));
    assert_eq!((next_moves(&has_room).len(), removal(&has_room).moves.len()), (3, 12));
    let mut rejects_writes = disk(1000, 200);
    rejects_writes.data_dirs[0].is_full = true;
    let mut one_of_two = disk(1000, 1000);
    one_of_two.data_dirs.push(DataDirSpace { total_bytes: 1000, free_bytes: 149, is_full: false });
    for too_full in [disk(1000, 149), rejects_writes, one_of_two] {
        let disks = with(too_full);
        assert!(next_moves(&disks).is_empty() && plan_balance(&cluster.image, &disks).is_empty());
        assert_eq!((removal(&disks).moves.len(), removal(&disks).impossible.len()), (0, 12));
    }
    assert!(next_moves(&ClusterDisks::default()).is_empty(), "the brokers have not reported their disks yet");
}

#[test]
fn new_partitions_avoid_disks_that_are_too_full_and_a_full_broker_leads_none() {
    let mut cluster = Cluster::new(4);
    let mut full = disk(1000, 0);
    full.data_dirs[0].is_full = true;
    cluster.disks =
        ids(&[1, 2, 3, 4]).into_iter().zip([disk(1000, 500), disk(1000, 150), disk(1000, 149), full]).collect();
    let counts_after = |create: &dyn Fn(&mut Cluster)| {
        let mut cluster = cluster.clone();
        create(&mut cluster);
        counts(&cluster.image).into_values().collect::<Vec<_>>()
    };
    let grown = counts_after(&|cluster| {
        cluster.place("t", 2, 2).unwrap();
        cluster.alter(&[], 6).unwrap();
    });
    assert_eq!(grown, [(6, 3), (6, 3), (0, 0), (0, 0)]);
    assert_eq!(counts_after(&|cluster| _ = cluster.place("t", 6, 3).unwrap()), [(6, 2), (6, 2), (6, 2), (0, 0)]);
    assert_eq!(counts_after(&|cluster| _ = cluster.place("t", 6, 4).unwrap()), [(6, 2), (6, 2), (6, 2), (6, 0)]);
    cluster.create("t", vec![ids(&[4, 3])], &[]).unwrap();
    assert_eq!(cluster.leader(), Some(3), "also if a client has chosen the replicas");
}

#[test]
fn a_disk_that_is_too_full_gives_away_as_few_bytes_as_are_too_much() {
    let mut cluster = Cluster::new(2);
    cluster.create("t", vec![ids(&[1]); 5], &[]).unwrap();
    cluster.create("u", vec![ids(&[2]); 5], &[]).unwrap();
    let topic = cluster.image.topic_by_name("t").unwrap().id;
    let sizes = [500, 200, 70, 60, 30];
    let size = |id: TopicPartition| if id.topic == topic { sizes[id.partition.get() as usize] } else { 0 };
    let moves = |total| {
        let plan = plan_balance(&cluster.image, &disks_of(&cluster.image, |_| total, size));
        let for_disks = plan.into_iter().filter(|plan| plan.reason == MoveReason::DiskSpace);
        for_disks.map(|disk| disk.partition.partition.get()).collect::<Vec<_>>()
    };
    // 860 bytes are in use.
    assert_eq!(moves(1012), [0u32; 0], "85 % are allowed");
    assert_eq!(moves(1000), [3], "60 bytes are too much");
    assert_eq!(moves(975), [2, 4], "80 bytes are too much: 70 go, and then the smallest");
}

#[test]
fn the_smallest_replicas_move_to_even_out_the_numbers_within_a_topic_and_among_topics() {
    for (topics, partitions) in [(1, 4), (4, 1)] {
        let mut cluster = Cluster::new(2);
        for topic in 0..topics {
            cluster.create(&format!("t{topic}"), vec![ids(&[1]); partitions], &[]).unwrap();
        }
        let sizes: BTreeMap<_, u64> = cluster.image.partitions().map(|(id, _)| id).zip([300, 20, 200, 10]).collect();
        let plan = plan_balance(&cluster.image, &disks_of(&cluster.image, |_| 1000, |id| sizes[&id]));
        assert_eq!(plan.iter().map(|plan| sizes[&plan.partition]).collect::<Vec<_>>(), [20, 10], "{topics} topics");
    }
}

#[test]
fn a_replica_that_shares_a_rack_moves_to_a_rack_without_one() {
    let mut cluster = Cluster::new(3);
    let racks = [(1, "a"), (2, "a"), (3, "b")];
    racks.iter().for_each(|(id, rack)| cluster.image.brokers.get_mut(&b(*id)).unwrap().rack = Some((*rack).into()));
    cluster.create("t", vec![ids(&[1, 2])], &[]).unwrap();
    let moves = next_moves(&mut AutoBalancer::default(), &cluster.image, &empty_disks(&cluster.image), NOW);
    assert_eq!((moves.len(), moves[0].planned.reason), (1, MoveReason::Racks));
    assert!(moves[0].planned.to.contains(&b(3)), "{}", moves[0].reason);
}

#[test]
fn replicas_leave_a_disk_that_is_full_although_they_are_not_in_sync_there() {
    let mut cluster = Cluster::new(3);
    cluster.create("t", vec![ids(&[1, 2]); 3], &[("min.insync.replicas", "1")]).unwrap();
    let partition = cluster.topic_partition();
    let topic = Arc::make_mut(cluster.image.topics.get_mut(&partition.topic).unwrap());
    topic.partitions.iter_mut().for_each(|state| state.isr = ids(&[2]));
    topic.partitions.iter_mut().for_each(|state| state.leadership = Some(b(2)).into());
    let next_moves = |is_full| {
        let mut disks = disks_of(&cluster.image, |_| 1000, |_| 250);
        let mut full = disks.get(b(1)).unwrap().clone();
        full.data_dirs[0].is_full = is_full;
        disks.set(b(1), full);
        next_moves(&mut AutoBalancer::default(), &cluster.image, &disks, NOW)
    };
    assert!(next_moves(false).is_empty(), "the cluster lacks in-sync replicas for another reason");
    let moves = next_moves(true);
    assert!(moves.iter().any(|replica_move| replica_move.planned.reason == MoveReason::DiskSpace), "{moves:?}");
}
