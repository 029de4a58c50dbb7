//! A broker gets no more partitions than its process has file descriptors for (T56), and a cluster no more than
//! its settings allow.

use highwater_metadata::{AdminCommand, CommandError, NodeCommand};
use highwater_types::GROUPS_TOPIC;

use crate::cluster::{Cluster, b};

#[test]
fn a_topic_is_rejected_if_a_broker_has_no_file_descriptors_for_it_and_the_error_names_the_broker() {
    let mut cluster = Cluster::new(3);
    let registration =
        highwater_metadata::Registration { partitions_max: Some(10), ..cluster.registration(2, None, true) };
    cluster.fence(2);
    cluster.run(&NodeCommand::RegisterBroker(registration)).unwrap();
    cluster.unfence(2);
    cluster.place("small", 8, 3).unwrap();
    let rejected = cluster.place("large", 3, 3).unwrap_err();
    let CommandError::InvalidPartitionCount { message } = &rejected else { panic!("{rejected}") };
    assert!(message.contains("broker 2 has 8 partitions and would get 3 more"), "{message}");
    cluster.create("elsewhere", vec![vec![b(1), b(3)]; 20], &[]).unwrap();
    cluster.place("fits", 2, 3).unwrap();
}

#[test]
fn a_full_cluster_rejects_new_partitions_except_those_of_internal_topics() {
    let mut cluster = Cluster::with_topic(2, &[]);
    cluster.partitions_max = 10;
    cluster.place("other", 7, 2).unwrap();
    let rejected = cluster.place("large", 3, 1).unwrap_err();
    assert!(rejected.to_string().contains("has 8 partitions and would get 3 more"), "{rejected}");
    assert_eq!(cluster.alter(&[], 4), Err(rejected));
    cluster.place(GROUPS_TOPIC, 16, 2).unwrap();
    cluster.alter(&[], 3).unwrap();

    // A lower limit leaves the current topics as they are.
    cluster.partitions_max = 5;
    cluster.alter(&[("retention.ms", "5")], 0).unwrap();
    cluster.run(&AdminCommand::DeleteTopic { name: "other".to_owned() }).unwrap();
    cluster.place("small", 2, 1).unwrap();
}
