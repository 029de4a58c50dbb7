//! Leaders and traffic are spread after the replicas, and mostly without copying records.

use super::*;

/// Carries out a change in one step: all new replicas are in sync, and the preferred leader leads.
fn carry_out(image: &mut ClusterImage, planned: &PlannedMove, now: TimestampMs) {
    let topic = Arc::make_mut(image.topics.get_mut(&planned.partition.topic).unwrap());
    let state = &mut topic.partitions[planned.partition.partition.get() as usize];
    state.replicas.clone_from(&planned.to);
    state.isr.clone_from(&planned.to);
    state.leadership = planned.to.first().copied().into();
    if planned.copies_records() {
        state.moved_at = Some(now);
    }
}

/// States the traffic of all brokers. `megabytes` gives that of each partition.
fn traffic_of(image: &ClusterImage, megabytes: impl Fn(TopicPartition) -> u64) -> ClusterTraffic {
    let state = |broker: &BrokerId| {
        let led = image.partitions().filter(|(_, state)| state.leader() == Some(*broker));
        (*broker, BrokerTraffic::new(led.map(|(id, _)| (id, megabytes(id) * 1_000_000))))
    };
    image.brokers.keys().map(state).collect()
}

/// Returns the traffic of each broker, in megabytes.
fn megabytes(traffic: &ClusterTraffic, brokers: u32) -> Vec<u64> {
    (1..=brokers).map(|id| traffic.get(b(id)).unwrap().total_bytes() / 1_000_000).collect()
}

fn leaders(image: &ClusterImage) -> Vec<usize> {
    counts(image).values().map(|(_, leaders)| *leaders).collect()
}

#[test]
fn leaders_are_spread_by_another_order_of_the_replicas() {
    let mut cluster = Cluster::new(3);
    cluster.create("t", vec![ids(&[1, 2, 3]); 9], &[]).unwrap();
    let moves = next_moves(&mut AutoBalancer::default(), &cluster.image, &empty_disks(&cluster.image), NOW);
    assert!(moves.iter().all(
        |replica_move| replica_move.planned.reason == MoveReason::Leaders && !replica_move.planned.copies_records()
    ));
    assert!(
        moves[0].reason.starts_with("broker 1 was the preferred leader of 9 partitions, and broker "),
        "{}",
        moves[0].reason
    );
    moves.iter().for_each(|replica_move| carry_out(&mut cluster.image, &replica_move.planned, NOW));
    assert_eq!(leaders(&cluster.image), [3, 3, 3], "all at the same time, because nothing is copied");
}

/// Brokers 1 and 3 have no partition in common. So brokers 2 and 4 pass on what they get from broker 1.
#[test]
fn leadership_also_goes_to_brokers_that_share_no_partition_with_the_one_that_leads_too_many() {
    let mut cluster = Cluster::new(4);
    let pairs = [[1, 2], [1, 4], [2, 3], [4, 3]];
    cluster.create("t", pairs.iter().flat_map(|pair| vec![ids(pair); 4]).collect(), &[]).unwrap();
    assert_eq!(leaders(&cluster.image), [8, 4, 0, 4]);
    let moves = plan_balance(&cluster.image, &unknown());
    assert!(moves.iter().all(|replica_move| !replica_move.copies_records()), "{moves:?}");
    moves.iter().for_each(|replica_move| carry_out(&mut cluster.image, replica_move, NOW));
    assert_eq!(leaders(&cluster.image), [4, 4, 4, 4]);
}

#[test]
fn a_difference_of_a_tenth_is_no_reason_to_change_leaders() {
    let mut cluster = Cluster::new(3);
    let led_by = |first: u32, second, count| vec![ids(&[first, second]); count];
    cluster.create("t", [led_by(1, 2, 20), led_by(2, 3, 18), led_by(3, 1, 19)].concat(), &[]).unwrap();
    let disks = empty_disks(&cluster.image);
    assert!(next_moves(&mut AutoBalancer::default(), &cluster.image, &disks, NOW).is_empty());
}

#[test]
fn a_broker_whose_disk_is_full_becomes_no_preferred_leader() {
    let mut cluster = Cluster::new(3);
    cluster.create("t", vec![ids(&[1, 2, 3]); 8], &[]).unwrap();
    let mut disks = empty_disks(&cluster.image);
    let mut full = disk(1000, 1000);
    full.data_dirs[0].is_full = true;
    disks.set(b(3), full);
    let moves = next_moves(&mut AutoBalancer::default(), &cluster.image, &disks, NOW);
    moves.iter().for_each(|replica_move| carry_out(&mut cluster.image, &replica_move.planned, NOW));
    assert_eq!(leaders(&cluster.image), [4, 4, 0]);
}

/// Creates a topic whose partitions 0 to 3 are led by broker 1, and 4 to 7 by broker 2. `second` are the other
/// replicas.
fn two_leaders(second: [&[u32]; 2]) -> Cluster {
    let mut cluster = Cluster::new(2);
    let replicas = |leader: u32, second: &[u32]| vec![[ids(&[leader]), ids(second)].concat(); 4];
    cluster.create("t", [replicas(1, second[0]), replicas(2, second[1])].concat(), &[]).unwrap();
    cluster
}

#[test]
fn brokers_exchange_the_leadership_of_busy_and_quiet_partitions() {
    let mut cluster = two_leaders([&[2], &[1]]);
    let rates = [40, 30, 20, 10, 1, 1, 1, 1];
    let rate = |id: TopicPartition| rates[id.partition.get() as usize];
    let disks = empty_disks(&cluster.image);
    let next_moves = |image: &ClusterImage| {
        AutoBalancer::default().next_moves(image, &disks, &traffic_of(image, rate), NOW, &LIMITS)
    };
    let moves = next_moves(&cluster.image);
    assert!(moves.iter().all(
        |replica_move| replica_move.planned.reason == MoveReason::Traffic && !replica_move.planned.copies_records()
    ));
    assert!(moves[0].reason.contains("exchange partitions"), "{}", moves[0].reason);
    moves.iter().for_each(|replica_move| carry_out(&mut cluster.image, &replica_move.planned, NOW));
    let after = megabytes(&traffic_of(&cluster.image, rate), 2);
    assert!(after[0].abs_diff(after[1]) <= 20, "{after:?}");
    assert_eq!(leaders(&cluster.image), [4, 4]);
    assert!(next_moves(&cluster.image).is_empty());
}

#[test]
fn a_partition_with_nearly_all_of_the_traffic_stays_where_it_is() {
    let cluster = two_leaders([&[2], &[1]]);
    let rates = [90, 3, 3, 3, 1, 1, 1, 1];
    let traffic = traffic_of(&cluster.image, |id| rates[id.partition.get() as usize]);
    let disks = empty_disks(&cluster.image);
    let moves = AutoBalancer::default().next_moves(&cluster.image, &disks, &traffic, NOW, &LIMITS);
    assert!(moves.is_empty(), "broker 2 would only take the place of broker 1: {moves:?}");
}

#[test]
fn replicas_move_for_the_traffic_only_if_no_leader_can_change_and_then_stay_for_a_day() {
    let mut cluster = two_leaders([&[], &[]]);
    let traffic = traffic_of(&cluster.image, |id| if id.partition.get() < 4 { 25 } else { 1 });
    let disks = empty_disks(&cluster.image);
    let next_moves = |image: &ClusterImage, hours: i64| {
        let now = TimestampMs::new(NOW.get() + hours * 3_600_000);
        AutoBalancer::default().next_moves(image, &disks, &traffic, now, &LIMITS)
    };
    let moves = next_moves(&cluster.image, 0);
    assert!(!moves.is_empty() && moves.iter().all(|replica_move| replica_move.planned.copies_records()), "{moves:?}");
    assert_eq!(moves[0].planned.reason, MoveReason::Traffic);
    let topic = cluster.topic_partition().topic;
    let topic = Arc::make_mut(cluster.image.topics.get_mut(&topic).unwrap());
    topic.partitions.iter_mut().for_each(|state| state.moved_at = Some(NOW));
    assert!(next_moves(&cluster.image, 23).is_empty());
    assert!(!next_moves(&cluster.image, 25).is_empty());
}

#[test]
fn traffic_counts_only_once_the_leaders_are_the_same_for_some_minutes() {
    let mut cluster = two_leaders([&[2], &[1]]);
    let traffic = traffic_of(&cluster.image, |id| if id.partition.get() < 4 { 25 } else { 1 });
    let disks = empty_disks(&cluster.image);
    let topic = cluster.topic_partition().topic;
    let topic = Arc::make_mut(cluster.image.topics.get_mut(&topic).unwrap());
    topic.partitions[0].leader_epoch = topic.partitions[0].leader_epoch.next();
    topic.partitions[0].partition_epoch = topic.partitions[0].partition_epoch.next();
    topic.partitions[0].changed_at = Some(NOW);
    let mut balancer = AutoBalancer::default();
    for (seconds, begins) in [(0, false), (200, false), (300, true)] {
        let now = TimestampMs::new(NOW.get() + seconds * 1000);
        let moves = balancer.next_moves(&cluster.image, &disks, &traffic, now, &LIMITS);
        assert_eq!(!moves.is_empty(), begins, "after {seconds} s");
    }
}

proptest! {
    #[test]
    fn a_cluster_comes_to_rest_whatever_its_traffic_is_and_moves_replicas_only_once_for_it(
        racks in prop::collection::vec(prop::option::of(0u8..3), 2..8), placed_on in 1u32..8, topics in topics(),
        rates in prop::collection::vec(prop_oneof![3 => 0u64..5, 1 => 0u64..200], 1..20), controllers_change: bool,
    ) {
        let mut image = cluster(&racks, placed_on.min(racks.len() as u32), &topics).image;
        let numbers: BTreeMap<TopicPartition, usize> = image.partitions().map(|(id, _)| id).zip(0..).collect();
        let rate = |id: TopicPartition| rates[numbers[&id] % rates.len()];
        let disks = empty_disks(&image);
        let mut balancer = AutoBalancer::default();
        let mut moved = BTreeSet::new();
        let mut now = NOW;
        for round in 0.. {
            prop_assert!(round < 1000, "the cluster does not come to rest");
            if controllers_change && round % 3 == 2 {
                balancer = AutoBalancer::default();
            }
            let moves = balancer.next_moves(&image, &disks, &traffic_of(&image, rate), now, &LIMITS);
            if moves.is_empty() {
                break;
            }
            for BalanceMove { planned, reason } in moves {
                prop_assert!(racks_of(&image, &planned.to) >= racks_of(&image, &planned.from));
                // Another controller does not know what has moved already.
                let may_move = !planned.copies_records() || moved.insert(planned.partition) || controllers_change;
                prop_assert!(may_move || planned.reason == MoveReason::Racks, "moved twice: {planned:?}, {reason}");
                carry_out(&mut image, &planned, now);
            }
            image.version = image.version.plus(1);
            now = TimestampMs::new(now.get() + LIMITS.settle_ms as i64);
        }
    }
}
