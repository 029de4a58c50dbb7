//! Cluster configs, and the defaults that topics get from them.

use highwater_metadata::*;
use highwater_types::{GROUPS_TOPIC, TRANSACTIONS_TOPIC, TimestampMs};

use crate::cluster::{Cluster, strings};

/// Sets a config, or unsets it with `None`.
pub fn change(key: &str, value: Option<&str>, accept_deletion: bool) -> AdminCommand {
    let values = [(key.to_owned(), value.map(str::to_owned))].into();
    let change = ClusterConfigChange { values, accept_deletion, validate_only: false };
    AdminCommand::AlterClusterConfigs { change, log_level_until: TimestampMs::new(100) }
}

#[test]
fn a_default_reaches_old_and_new_topics_unless_they_set_it_or_are_internal() {
    let mut cluster = Cluster::with_topic(3, &[]);
    cluster.place("old", 1, 1).unwrap();
    cluster.run(&change("log.roll.ms", Some("5"), false)).unwrap();
    cluster.alter(&[("segment.ms", "5")], 0).unwrap();
    cluster.run(&change("log.roll.ms", Some("6"), false)).unwrap();
    cluster.place("new", 1, 1).unwrap();
    cluster.place(GROUPS_TOPIC, 1, 1).unwrap();
    let values = |cluster: &Cluster| {
        ["t", "old", "new", GROUPS_TOPIC].map(|name| cluster.image.topic_by_name(name).unwrap().config().segment_ms)
    };
    let week = 604_800_000;
    assert_eq!(values(&cluster), [5, 6, 6, week]);
    assert_eq!(ClusterImage::from_json(&cluster.image.to_json()).unwrap(), cluster.image);
    cluster.run(&change("log.roll.ms", None, false)).unwrap();
    assert_eq!(values(&cluster), [5, week, week, week]);
}

#[test]
fn a_topic_remembers_that_its_own_policy_or_a_default_has_compacted_it() {
    let mut cluster = Cluster::with_topic(3, &[("cleanup.policy", "compact")]);
    cluster.place("old", 1, 1).unwrap();
    cluster.run(&change("log.cleanup.policy", Some("compact"), true)).unwrap();
    cluster.alter(&[("cleanup.policy", "delete")], 0).unwrap();
    cluster.run(&change("log.cleanup.policy", None, true)).unwrap();
    cluster.place("new", 1, 1).unwrap();
    cluster.run(&change("log.roll.ms", Some("5"), false)).unwrap();
    let image = ClusterImage::from_json(&cluster.image.to_json()).unwrap();
    let configs = ["t", "old", "new"].map(|name| image.topic_by_name(name).unwrap().config());
    assert!(configs.iter().all(|config| !config.cleanup_policy.compacts()));
    assert_eq!(configs.map(|config| config.may_be_compacted()), [true, true, false]);
}

#[test]
fn only_a_change_that_can_delete_records_needs_consent() {
    let mut cluster = Cluster::with_topic(3, &[]);
    for (key, value, deletes) in [
        ("log.retention.ms", Some("-1"), false),
        ("log.retention.ms", None, true),
        ("log.retention.bytes", Some("1000"), true),
        ("log.cleaner.delete.retention.ms", Some("5"), false),
        ("log.cleanup.policy", Some("compact"), true),
        ("log.retention.ms", Some("5"), false),
        ("log.cleaner.delete.retention.ms", Some("4"), true),
        ("log.cleaner.max.compaction.lag.ms", Some("4"), true),
        ("log.cleanup.policy", None, true),
        ("durability", Some("replicated"), true),
        ("unclean.leader.election.enable", Some("true"), true),
    ] {
        assert_eq!(cluster.run(&change(key, value, false)).is_err(), deletes, "{key}={value:?}");
        cluster.run(&change(key, value, true)).unwrap();
    }
}

#[test]
fn a_default_that_one_topic_can_not_have_is_rejected() {
    let mut cluster = Cluster::with_topic(3, &[("remote.storage.enable", "true"), ("flush.messages", "1")]);
    for (key, value) in [("log.cleanup.policy", "compact"), ("durability", "replicated")] {
        let error = cluster.run(&change(key, Some(value), true)).unwrap_err().to_string();
        assert!(error.contains("topic t: "), "{error}");
    }
}

#[test]
fn the_log_level_reverts_and_other_configs_do_not() {
    let mut cluster = Cluster::new(1);
    cluster.run(&change("log.level", Some("DEBUG"), false)).unwrap();
    cluster.run(&change("log.roll.ms", Some("5"), false)).unwrap();
    let configs = &cluster.image.cluster_configs;
    assert_eq!([99, 100].map(|now| configs.log_level(TimestampMs::new(now)).unzip().0), [Some("debug"), None]);
    assert_eq!(configs.lasting(), strings(&[("log.roll.ms", "5")]));
}

#[test]
fn the_minimum_of_in_sync_replicas_can_be_set_for_internal_topics() {
    let mut cluster = Cluster::with_topic(2, &[]);
    let names = [GROUPS_TOPIC, TRANSACTIONS_TOPIC];
    for name in names {
        cluster.place(name, 1, 2).unwrap();
    }
    let minimums =
        |cluster: &Cluster| names.map(|name| cluster.image.topic_by_name(name).unwrap().config().min_insync_replicas);
    cluster.run(&change("min.insync.replicas", Some("1"), false)).unwrap();
    assert_eq!(minimums(&cluster), [1, 2], "as in Kafka, only the groups follow the cluster's default");
    let set_on_topic = AdminCommand::AlterTopic {
        name: TRANSACTIONS_TOPIC.to_owned(),
        set_configs: strings(&[("min.insync.replicas", "1")]),
        unset_configs: Default::default(),
        list_changes: Vec::new(),
        partitions: 0,
        must_grow: false,
        assignments: Vec::new(),
        validate_only: false,
    };
    cluster.run(&set_on_topic).unwrap();
    cluster.run(&change("min.insync.replicas", None, false)).unwrap();
    assert_eq!(minimums(&cluster), [2, 1]);
}

#[test]
fn a_padded_config_is_rejected_before_it_is_stored() {
    let mut cluster = Cluster::new(1);
    let padded = format!("{:0>101}", 1);
    let replicas = || vec![vec![highwater_types::BrokerId::new(1)]];
    let created = cluster.create("t", replicas(), &[("retention.ms", &padded)]);
    assert!(created.unwrap_err().to_string().contains("has 101 bytes, and the limit is 100"));
    cluster.create("t", replicas(), &[]).unwrap();
    assert!(cluster.alter(&[("retention.ms", &padded)], 0).is_err());
    cluster.alter(&[("leader.replication.throttled.replicas", &["0:1"; 1000].join(","))], 0).unwrap();
}
