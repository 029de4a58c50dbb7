//! Feature levels, and what else lets this build run beside a later release.

use highwater_metadata::*;
use highwater_types::{ControllerId, ErrorCode, FeatureLevel, HostPort};
use serde_json::Value;

use crate::cluster::{Cluster, b};

const NEXT: FeatureLevel = FeatureLevel::new(FeatureLevel::SUPPORTED.get() + 1);
const PREVIOUS: FeatureLevel = FeatureLevel::new(FeatureLevel::INITIAL.get() - 1);

/// Lets a node with both roles state another level, as it does after a restart with another release.
fn set_node_level(cluster: &mut Cluster, node: u32, level: FeatureLevel) {
    cluster.image.brokers.get_mut(&b(node)).unwrap().feature_level = level;
    let id = ControllerId::new(node.into());
    cluster.image.controllers.insert(id, ControllerState { id, endpoint: HostPort::new("host", 9093) });
    cluster.controller_levels.insert(id, level);
}

fn finalize(cluster: &mut Cluster, validate_only: bool) -> Result<CommandResponse, CommandError> {
    cluster.run(&AdminCommand::FinalizeUpgrade { validate_only })
}

/// Returns the nodes that keep an upgrade from being finalized.
fn blocking_nodes(cluster: &mut Cluster) -> Vec<String> {
    match finalize(cluster, false) {
        Err(CommandError::UpgradeNeeded { nodes, .. }) => nodes,
        other => panic!("{other:?}"),
    }
}

/// Returns a cluster that is one level below the records of this build, so a new topic stands for a new feature.
fn cluster_of_previous_release(level_of_nodes: FeatureLevel) -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.image.feature_level = PREVIOUS;
    (1..=3).for_each(|node| set_node_level(&mut cluster, node, level_of_nodes));
    cluster
}

#[test]
fn an_upgrade_is_finalized_only_after_the_last_node_and_then_allows_no_rollback() {
    let mut cluster = cluster_of_previous_release(PREVIOUS);
    for node in 1..=3 {
        let brokers = (node..=3).map(|id| format!("broker {id}"));
        let controllers = (node..=3).map(|id| format!("controller {id}"));
        assert_eq!(blocking_nodes(&mut cluster), brokers.chain(controllers).collect::<Vec<_>>());
        set_node_level(&mut cluster, node, FeatureLevel::SUPPORTED);
    }
    let level = FeatureLevel::SUPPORTED;
    assert_eq!(finalize(&mut cluster, false), Ok(CommandResponse::UpgradeFinalized { previous: PREVIOUS, level }));
    assert_eq!(finalize(&mut cluster, false), Ok(CommandResponse::UpgradeFinalized { previous: level, level }));
    cluster.place("t", 1, 3).unwrap();

    let rolled_back = Registration { feature_level: PREVIOUS, ..cluster.registration(3, None, true) };
    let rejected = cluster.run(&NodeCommand::RegisterBroker(rolled_back)).unwrap_err();
    assert!(matches!(rejected, CommandError::BrokerTooOld { .. }), "{rejected}");
}

#[test]
fn neither_a_new_feature_nor_a_dry_run_ends_the_rollback() {
    let mut cluster = cluster_of_previous_release(FeatureLevel::SUPPORTED);
    let rejected = cluster.place("t", 1, 3).unwrap_err();
    assert!(rejected.to_string().ends_with("`highwater cluster finalize-upgrade`"), "{rejected}");
    assert!(!rejected.code().is_retriable());
    finalize(&mut cluster, true).unwrap();
    assert_eq!(cluster.image.feature_level, PREVIOUS);
}

#[test]
fn a_fenced_broker_and_a_silent_controller_block_the_finalization_but_a_removed_one_does_not() {
    let mut cluster = cluster_of_previous_release(FeatureLevel::SUPPORTED);
    let old = cluster.image.brokers.get_mut(&b(2)).unwrap();
    (old.feature_level, old.fenced) = (PREVIOUS, true);
    cluster.controller_levels.remove(&ControllerId::new(3));
    cluster.controller_levels.insert(ControllerId::new(4), PREVIOUS);
    let fenced = "broker 2 (fenced; if it is gone: `highwater cluster remove-broker 2`)";
    assert_eq!(blocking_nodes(&mut cluster), [fenced, "controller 3 (does not respond)"]);
}

#[test]
fn an_old_controller_does_not_report_an_upgrade_of_the_brokers_as_finalized() {
    let mut cluster = Cluster::new(1);
    cluster.image.brokers.get_mut(&b(1)).unwrap().feature_level = NEXT;
    assert_eq!(blocking_nodes(&mut cluster), ["the active controller"]);
}

#[test]
fn a_new_cluster_is_finalized() {
    let mut image = ClusterImage::default();
    image.feature_level = PREVIOUS;
    let created = decide(&image, &NodeCommand::CreateCluster { cluster_id: None }, 1).unwrap();
    image.replay_all(&created.records).unwrap();
    assert_eq!(image.feature_level, FeatureLevel::SUPPORTED);
}

#[test]
fn the_name_of_the_topic_for_schemas_is_reserved() {
    let mut cluster = Cluster::new(1);
    assert_eq!(cluster.place("__schemas", 1, 1).unwrap_err().code(), ErrorCode::InvalidTopicName);
    // Confluent's registry uses this name.
    cluster.place("_schemas", 1, 1).unwrap();
}

#[test]
fn neither_a_snapshot_nor_a_record_takes_a_cluster_below_the_initial_level() {
    let mut cluster = Cluster::new(1);
    cluster.image.feature_level = PREVIOUS;
    let mut image = ClusterImage::from_json(&cluster.image.to_json()).unwrap();
    image.replay(&Record::FeatureRaised { level: PREVIOUS }).unwrap();
    assert_eq!(image.feature_level, FeatureLevel::INITIAL);
}

#[test]
fn a_broker_below_the_level_of_the_cluster_is_rejected() {
    let mut cluster = Cluster::new(0);
    cluster.image.feature_level = NEXT;
    let rejected = cluster.register(1, None, false).unwrap_err();
    assert!(matches!(rejected, CommandError::BrokerTooOld { .. }), "{rejected}");
    assert_eq!(rejected.code(), ErrorCode::InvalidRequest, "a broker exits at this code");
}

#[test]
fn a_broker_of_a_later_release_joins_without_raising_the_level_and_can_be_rolled_back() {
    let mut cluster = Cluster::new(0);
    let upgraded = Registration { feature_level: NEXT, ..cluster.registration(1, None, false) };
    cluster.run(&NodeCommand::RegisterBroker(upgraded)).unwrap();
    assert_eq!(cluster.image.brokers[&b(1)].feature_level, NEXT);
    assert_eq!(cluster.image.feature_level, FeatureLevel::SUPPORTED);
    cluster.register(1, None, true).unwrap();
    assert_eq!(cluster.image.brokers[&b(1)].feature_level, FeatureLevel::SUPPORTED);
}

#[test]
fn a_record_that_raises_the_level_too_high_is_neither_parsed_nor_replayed() {
    let supported = Record::FeatureRaised { level: FeatureLevel::SUPPORTED };
    assert_eq!(Record::from_json(&supported.to_json()).unwrap(), supported);
    let raised = Record::FeatureRaised { level: NEXT };
    let error = Record::from_json(&raised.to_json()).unwrap_err();
    assert!(error.to_string().contains("newer build"), "{error}");
    assert_eq!(ClusterImage::default().replay(&raised), Err(UnsupportedLevel { level: NEXT }.into()));
}

#[test]
fn a_snapshot_of_a_higher_level_is_rejected_whatever_its_format() {
    let newer =
        ClusterImage::from_json(format!(r#"{{"feature_level":{NEXT},"topics":"in a later format"}}"#).as_bytes());
    assert!(matches!(newer, Err(SnapshotError::Unsupported(_))), "{newer:?}");
}

#[test]
fn unknown_fields_of_a_snapshot_are_ignored() {
    let cluster = Cluster::with_topic(2, &[]);
    let mut snapshot: Value = serde_json::from_slice(&cluster.image.to_json()).unwrap();
    let topic = format!("/topics/{}", cluster.topic_partition().topic);
    for path in ["", "/brokers/1", &topic, &format!("{topic}/partitions/0")] {
        snapshot.pointer_mut(path).unwrap()["of_a_later_release"] = true.into();
    }
    assert_eq!(ClusterImage::from_json(snapshot.to_string().as_bytes()).unwrap(), cluster.image);
}
