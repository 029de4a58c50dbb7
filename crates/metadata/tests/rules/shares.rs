//! One user can't use up the partitions of the cluster or of a broker, nor the groups with configs.

use std::collections::{BTreeMap, BTreeSet};

use highwater_metadata::{AdminCommand, CONFIGURED_GROUPS_MAX, ClusterImage, Command, NodeCommand, Registration};
use highwater_security::Principal;

use crate::cluster::Cluster;
use crate::group_configs::alter;

fn by(user: &str, command: AdminCommand) -> Command {
    Command::OfUser { user: Principal::user(user), command }
}

fn create(name: &str, partitions: u32) -> AdminCommand {
    AdminCommand::CreateTopic {
        name: name.to_owned(),
        partitions,
        replication_factor: 1,
        configs: BTreeMap::new(),
        assignments: Vec::new(),
        validate_only: false,
    }
}

fn grow(name: &str, partitions: u32) -> AdminCommand {
    AdminCommand::AlterTopic {
        name: name.to_owned(),
        set_configs: BTreeMap::new(),
        unset_configs: BTreeSet::new(),
        list_changes: Vec::new(),
        partitions,
        must_grow: true,
        assignments: Vec::new(),
        validate_only: false,
    }
}

/// Continues with a snapshot of the metadata, as another controller would.
fn fail_over(cluster: &mut Cluster) {
    cluster.image = ClusterImage::from_json(&cluster.image.to_json()).unwrap();
}

/// Checks the shares in a cluster that has room for 100 partitions. The error must contain `limit`.
fn check_shares_of_100_partitions(mut cluster: Cluster, limit: &str) {
    cluster.run(&create("common", 20)).unwrap();
    cluster.run(&by("alice", create("a", 50))).unwrap();
    cluster.run(&by("alice", grow("common", 25))).unwrap();
    cluster.run(&by("alice", grow("common", 30))).unwrap();
    fail_over(&mut cluster);
    for command in [create("further", 1), grow("a", 51), grow("common", 31)] {
        let error = cluster.run(&by("alice", command)).unwrap_err().to_string();
        assert!(error.contains("User:alice has created 60 partitions") && error.contains(limit), "{error}");
    }
    cluster.run(&by("bob", create("b", 16))).unwrap_err();
    cluster.run(&by("bob", create("b", 15))).unwrap();
    cluster.run(&create("of-a-super-user", 5)).unwrap();

    // Alice still has 10 partitions, and 50 are free.
    cluster.run(&AdminCommand::DeleteTopic { name: "a".to_owned() }).unwrap();
    cluster.run(&by("alice", create("a", 36))).unwrap_err();
    cluster.run(&by("alice", create("a", 35))).unwrap();
}

#[test]
fn a_user_leaves_partitions_of_the_cluster_for_others() {
    let cluster = Cluster { partitions_max: 100, ..Cluster::new(1) };
    check_shares_of_100_partitions(cluster, "controller.cluster_partitions_max");
}

#[test]
fn a_user_leaves_file_descriptors_of_a_broker_for_others() {
    let mut cluster = Cluster::new(1);
    let registration = Registration { partitions_max: Some(100), ..cluster.registration(1, None, true) };
    cluster.fence(1);
    cluster.run(&NodeCommand::RegisterBroker(registration)).unwrap();
    cluster.unfence(1);
    check_shares_of_100_partitions(cluster, "file descriptors");
}

#[test]
fn a_user_leaves_groups_with_configs_for_others() {
    const KEY: &str = "share.redelivery.backoff.ms";
    let mut cluster = Cluster::new(1);
    for number in 8..CONFIGURED_GROUPS_MAX {
        cluster.run(&alter(&number.to_string(), &[(KEY, "5")], &[])).unwrap();
    }
    let configure = |cluster: &mut Cluster, user, group: &str, value| {
        cluster.run(&by(user, alter(group, &[(KEY, value)], &[]))).is_ok()
    };
    assert_eq!((0..8).filter(|number| configure(&mut cluster, "alice", &format!("a{number}"), "5")).count(), 6);
    assert!(configure(&mut cluster, "alice", "a0", "6") && configure(&mut cluster, "bob", "a1", "6"));
    fail_over(&mut cluster);
    assert!(!configure(&mut cluster, "alice", "a7", "5"), "the group that bob has changed still counts for alice");
    cluster.run(&alter("a0", &[], &[KEY])).unwrap();
    assert!(configure(&mut cluster, "alice", "a7", "5") && configure(&mut cluster, "bob", "b", "5"));
}

#[test]
fn the_metadata_grows_only_within_the_memory_of_the_controller() {
    let mut cluster = Cluster { metadata_bytes_max: 1 << 20, ..Cluster::new(1) };
    let mut fill = |prefix: &str, wrap: fn(AdminCommand) -> Command| {
        let rejected = (0..200).find_map(|n| cluster.run(&wrap(create(&format!("{prefix}{n}"), 10))).err()).unwrap();
        assert!(rejected.to_string().contains("memory budget `metadata`"), "{rejected}");
        cluster.image.estimated_bytes() >> 16
    };
    assert_eq!([fill("a", |command| by("alice", command)), fill("b", Command::Admin)], [13, 15], "in sixteenths");

    cluster.metadata_bytes_max = 1;
    let acls = vec![crate::access::acl("bob", highwater_security::Operation::Read, "a0")];
    for command in [grow("a0", 11), AdminCommand::CreateAcls { acls: acls.clone() }] {
        assert_eq!(cluster.run(&command).unwrap_err().code(), highwater_types::ErrorCode::PolicyViolation);
    }
    cluster.run(&create(highwater_types::GROUPS_TOPIC, 16)).unwrap();
    cluster.run(&AdminCommand::DeleteTopic { name: "a1".to_owned() }).unwrap();
    cluster.metadata_bytes_max = 2 << 20;
    cluster.run(&by("alice", grow("a0", 11))).unwrap();
    cluster.run(&AdminCommand::CreateAcls { acls }).unwrap();
    let parsed = ClusterImage::from_json(&cluster.image.to_json()).unwrap();
    assert_eq!((&parsed, parsed.estimated_bytes()), (&cluster.image, cluster.image.estimated_bytes()));
}
