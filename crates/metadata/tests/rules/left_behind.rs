//! Which calls of a broker are late, because the broker was fenced after they had begun.

use crate::cluster::{Cluster, b};
use highwater_metadata::*;
use highwater_types::*;

/// Returns the origin of a call that begins now at broker 1.
fn origin(cluster: &Cluster) -> CallOrigin {
    CallOrigin { broker: b(1), broker_epoch: cluster.epoch(1), since: cluster.image.version }
}

#[test]
fn a_call_from_before_a_broker_has_returned_stays_late() {
    let mut cluster = Cluster::new(2);
    let before = origin(&cluster);
    cluster.fence(2);
    cluster.unfence(2);
    assert!(!cluster.image.was_left_behind(before), "that was another broker");
    cluster.fence(1);
    let meanwhile = origin(&cluster);
    assert!(cluster.image.was_left_behind(before) && cluster.image.was_left_behind(meanwhile));
    cluster.unfence(1);
    let restarted = ClusterImage::from_json(&cluster.image.to_json()).unwrap();
    assert!(restarted.was_left_behind(before) && restarted.was_left_behind(meanwhile));
    assert!(!restarted.was_left_behind(origin(&cluster)));
}

#[test]
fn calls_of_a_replaced_process_are_late_and_those_of_a_starting_one_are_not() {
    let mut cluster = Cluster::new(1);
    cluster.fence(1);
    cluster.unfence(1);
    let replaced = origin(&cluster);
    cluster.fence(1);
    cluster.register(1, None, true).unwrap();
    let starting = CallOrigin { since: MetadataVersion::ZERO, ..origin(&cluster) };
    assert!(!cluster.image.was_left_behind(starting));
    cluster.unfence(1);
    assert!(!cluster.image.was_left_behind(starting) && cluster.image.was_left_behind(replaced));
}

#[test]
fn a_return_is_stored_only_after_the_upgrade_is_finalized() {
    let mut cluster = Cluster::new(1);
    cluster.image.feature_level = FeatureLevel::INITIAL;
    let before = origin(&cluster);
    cluster.fence(1);
    assert!(cluster.image.was_left_behind(before));
    cluster.unfence(1);
    assert!(cluster.image.returned_brokers.is_empty());
}

#[test]
fn an_origin_is_parsed_from_its_header() {
    let origin = origin(&Cluster::new(1));
    assert_eq!(CallOrigin::parse(&origin.to_string()), Some(origin));
    for malformed in ["", "1 2", "1 2 x"] {
        assert_eq!(CallOrigin::parse(malformed), None, "{malformed}");
    }
}
