//! Topics that were created on too few brokers get further replicas when the cluster grows.

use super::*;

/// Returns a single broker with a topic of the default replication factor, one of factor 1, and an internal topic.
fn single_server() -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.place("default", 4, 0).unwrap();
    cluster.place("explicit", 4, 1).unwrap();
    cluster.place(GROUPS_TOPIC, 16, 1).unwrap();
    cluster
}

fn join(cluster: &mut Cluster, brokers: &[u32]) {
    for &id in brokers {
        cluster.register(id, None, false).unwrap();
        cluster.unfence(id);
    }
}

fn reassign(cluster: &mut Cluster, partition: TopicPartition, target: Option<Vec<BrokerId>>) {
    let partitions = vec![(partition, target)];
    let command =
        AdminCommand::ReassignPartitions { partitions, allow_replication_factor_change: true, planned: vec![] };
    let CommandResponse::PartitionsReassigned { partitions } = cluster.run(&command).unwrap() else { panic!() };
    assert!(partitions[0].1.is_ok(), "{partitions:?}");
}

/// Gives a partition other replicas, and lets the new ones catch up.
fn complete_move(cluster: &mut Cluster, partition: TopicPartition, target: Vec<BrokerId>) {
    reassign(cluster, partition, Some(target));
    let state = cluster.image.partition(partition).unwrap().clone();
    if state.is_moving() {
        let member = |broker: &BrokerId| IsrMember { broker: *broker, broker_epoch: cluster.epoch(broker.get()) };
        let proposal = AlterPartition {
            partition,
            leader_epoch: state.leader_epoch,
            partition_epoch: state.partition_epoch,
            new_isr: state.replicas.iter().map(member).collect(),
            recovered: false,
            inherited_epoch: None,
        };
        // The end of a move can begin a new leader epoch, which is reported as an error.
        let result = cluster.propose_as(state.leader().unwrap().get(), proposal);
        assert!(!cluster.image.partition(partition).unwrap().is_moving(), "{result:?}");
    }
}

/// Runs a new balancer until it rests. `internal_factors` has what each broker asks for internal topics. Returns the
/// numbers of replicas that the partitions of the three topics of [`single_server`] have then.
fn balance(cluster: &mut Cluster, internal_factors: &[u32]) -> [Vec<usize>; 3] {
    let mut balancer = AutoBalancer::default();
    (1..).zip(internal_factors).for_each(|(id, factor)| balancer.set_internal_replication_factor(b(id), *factor));
    let disks = empty_disks(&cluster.image);
    while let moves = next_moves(&mut balancer, &cluster.image, &disks, NOW)
        && !moves.is_empty()
    {
        moves.into_iter().for_each(|next| complete_move(cluster, next.planned.partition, next.planned.to));
    }
    ["default", "explicit", GROUPS_TOPIC].map(|name| {
        let partitions = cluster.image.topic_by_name(name).unwrap().partitions.iter();
        partitions.map(|state| state.replicas.len()).collect::<BTreeSet<_>>().into_iter().collect()
    })
}

#[test]
fn capped_and_internal_topics_get_a_replica_for_each_broker_up_to_three() {
    let mut cluster = single_server();
    assert_eq!(balance(&mut cluster, &[3]), [[1], [1], [1]]);
    join(&mut cluster, &[2]);
    assert_eq!(balance(&mut cluster, &[3; 2]), [[2], [1], [2]]);
    join(&mut cluster, &[3, 4]);
    assert_eq!(balance(&mut cluster, &[5; 4]), [[3], [1], [3]]);
}

#[test]
fn internal_topics_get_no_more_replicas_than_every_broker_asks_for() {
    let mut cluster = single_server();
    join(&mut cluster, &[2, 3]);
    assert_eq!(balance(&mut cluster, &[3, 3, 0]), [[3], [1], [1]], "broker 3 states nothing");
    assert_eq!(balance(&mut cluster, &[1, 3, 3]), [[3], [1], [1]]);
    assert_eq!(balance(&mut cluster, &[2, 3, 3]), [[3], [1], [2]]);
}

#[test]
fn a_replication_factor_that_an_operator_has_lowered_stays() {
    let mut cluster = single_server();
    join(&mut cluster, &[2, 3]);
    let first = cluster.image.topic_by_name("default").unwrap().iter().next().unwrap().0;
    reassign(&mut cluster, first, Some(ids(&[1, 2, 3])));
    reassign(&mut cluster, first, None);
    assert_eq!(balance(&mut cluster, &[3; 3]), [[3], [1], [3]], "a cancelled move lowers nothing");
    for name in ["default", GROUPS_TOPIC] {
        let topic = cluster.image.topic_by_name(name).unwrap().clone();
        topic.iter().for_each(|(partition, _)| complete_move(&mut cluster, partition, ids(&[1, 2])));
    }
    assert_eq!(balance(&mut cluster, &[3; 3]), [[2], [1], [2]]);
}

#[test]
fn internal_topics_grow_before_an_upgrade_is_finalized_and_nothing_new_is_stored() {
    let mut cluster = Cluster::new(1);
    cluster.image.feature_level = FeatureLevel::new(FeatureLevel::V0_8.get() - 1);
    for name in ["default", "explicit", GROUPS_TOPIC] {
        cluster.place(name, 2, 1).unwrap();
    }
    join(&mut cluster, &[2, 3]);
    assert_eq!(balance(&mut cluster, &[3; 3]), [[1], [1], [3]]);
    let first = cluster.image.topic_by_name(GROUPS_TOPIC).unwrap().iter().next().unwrap().0;
    complete_move(&mut cluster, first, ids(&[1]));
    assert!(!String::from_utf8(cluster.image.to_json()).unwrap().contains("replication_origin"));
}
