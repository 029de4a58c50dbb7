//! Feature levels, and what else lets this build run beside a later release.

use highwater_metadata::*;
use highwater_types::{ErrorCode, FeatureLevel};
use serde_json::Value;

use crate::cluster::{Cluster, b};

const NEXT: FeatureLevel = FeatureLevel::new(FeatureLevel::SUPPORTED.get() + 1);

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
    assert_eq!(cluster.image.feature_level, FeatureLevel::INITIAL);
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
