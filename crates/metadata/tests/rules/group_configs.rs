//! Group configs.

use highwater_metadata::*;
use highwater_types::share::{DEAD_LETTER_TOPIC_KEY, ShareConfig, ShareOrdering};
use highwater_types::{ACCEPTS_DEAD_LETTERS_KEY, ErrorCode, GroupId};

use crate::cluster::{Cluster, ids, strings};
use crate::cluster_configs::change;

const ORDERED: (&str, &str) = ("share.ordering", "key");
const BACKOFF: &str = "share.redelivery.backoff.ms";

fn group(name: &str) -> GroupId {
    GroupId::new(name).unwrap()
}

pub fn alter(name: &str, set: &[(&str, &str)], unset: &[&str]) -> AdminCommand {
    let unset = unset.iter().map(|key| (*key).to_owned()).collect();
    AdminCommand::AlterGroupConfigs { group: group(name), set: strings(set), unset, validate_only: false }
}

#[test]
fn configs_are_set_and_unset_and_a_group_without_any_is_forgotten() {
    let mut cluster = Cluster::new(1);
    cluster.run(&alter("g", &[ORDERED], &[])).unwrap();
    cluster.run(&alter("g", &[(BACKOFF, "5")], &[])).unwrap();
    assert_eq!(*cluster.image.group_configs.of_group(&group("g")), strings(&[ORDERED, (BACKOFF, "5")]));
    assert_eq!(cluster.image.share_config(&group("g")).ordering, ShareOrdering::Key);
    assert_eq!(cluster.image.share_config(&group("other")), ShareConfig::default());
    assert_eq!(decide(&cluster.image, &alter("g", &[ORDERED], &[]), 1).unwrap().records, []);
    assert_eq!(ClusterImage::from_json(&cluster.image.to_json()).unwrap(), cluster.image);

    cluster.run(&alter("g", &[], &[ORDERED.0, BACKOFF])).unwrap();
    assert!(cluster.image.group_configs.is_empty());
}

#[test]
fn one_wrong_change_rejects_the_whole_command() {
    let mut cluster = Cluster::new(1);
    cluster.run(&alter("g", &[("share.redelivery.backoff.max.ms", "10")], &[])).unwrap();
    for wrong in [
        alter("g", &[ORDERED, (BACKOFF, "soon")], &[]),
        alter("g", &[ORDERED, (BACKOFF, "11")], &[]),
        alter("g", &[ORDERED, ("consumer.session.timeout.ms", "50000")], &[]),
        alter("g", &[ORDERED], &["no.such"]),
        alter("g", &[ORDERED], &[ORDERED.0]),
    ] {
        assert_eq!(cluster.run(&wrong).unwrap_err().code(), ErrorCode::InvalidConfig, "{wrong:?}");
    }
}

#[test]
fn a_dead_letter_topic_must_exist_and_accept_dead_letters_when_it_is_set() {
    let mut cluster = Cluster::new(1);
    let accepts = [(ACCEPTS_DEAD_LETTERS_KEY, "true")];
    let compacted = [accepts[0], ("cleanup.policy", "compact")];
    for (name, configs) in
        [("dlq.good", &accepts[..]), ("dlq.closed", &[]), ("plain", &accepts), ("dlq.compacted", &compacted)]
    {
        cluster.create(name, vec![ids(&[1])], configs).unwrap();
    }
    let set = |topic| alter("g", &[(DEAD_LETTER_TOPIC_KEY, topic)], &[]);
    for (topic, reason) in [
        ("dlq.none", "does not exist"),
        ("dlq.compacted", "is compacted"),
        ("dlq.closed", "does not accept"),
        ("plain", "begins with \"dlq.\""),
    ] {
        let rejected = cluster.run(&set(topic)).unwrap_err().to_string();
        assert!(rejected.contains(reason), "{rejected}");
    }
    cluster.run(&set("dlq.good")).unwrap();
    cluster.run(&AdminCommand::DeleteTopic { name: "dlq.good".to_owned() }).unwrap();
    cluster.run(&alter("g", &[ORDERED], &[])).unwrap();
    cluster.run(&set("")).unwrap();
    assert_eq!(cluster.image.share_config(&group("g")).dead_letter_topic, None);
}

#[test]
fn the_number_of_groups_with_configs_is_limited() {
    let mut cluster = Cluster::new(1);
    for number in 0..CONFIGURED_GROUPS_MAX {
        cluster.run(&alter(&number.to_string(), &[ORDERED], &[])).unwrap();
    }
    assert!(cluster.run(&alter("further", &[ORDERED], &[])).is_err());
    cluster.run(&alter("0", &[(BACKOFF, "5")], &[])).unwrap();
    cluster.run(&alter("1", &[], &[ORDERED.0])).unwrap();
    cluster.run(&alter("further", &[ORDERED], &[])).unwrap();
}

#[test]
fn validating_a_config_or_unsetting_a_missing_one_stores_nothing() {
    let mut cluster = Cluster::new(1);
    let set = strings(&[ORDERED]);
    let unset = Default::default();
    cluster.run(&AdminCommand::AlterGroupConfigs { group: group("g"), set, unset, validate_only: true }).unwrap();
    cluster.run(&alter("g", &[], &[ORDERED.0])).unwrap();
    let snapshot = String::from_utf8(cluster.image.to_json()).unwrap();
    assert!(!snapshot.contains("group_configs"));
    assert_eq!(ClusterImage::from_json(snapshot.as_bytes()).unwrap(), cluster.image);
}

#[test]
fn a_default_of_the_cluster_applies_unless_the_group_sets_or_contradicts_it() {
    let mut cluster = Cluster::new(1);
    cluster.run(&change("group.share.delivery.count.limit", Some("8"), false)).unwrap();
    cluster.run(&change("group.share.heartbeat.interval.ms", Some("5000"), false)).unwrap();
    cluster.run(&alter("own", &[("share.delivery.count.limit", "2")], &[])).unwrap();
    cluster.run(&alter("brief", &[("share.session.timeout.ms", "900")], &[])).unwrap();
    let values = |cluster: &Cluster| {
        let configs = ["plain", "own", "brief"].map(|name| cluster.image.share_config(&group(name)));
        configs.map(|config| (config.delivery_count_limit, config.heartbeat_interval.map(|time| time.as_secs())))
    };
    assert_eq!(values(&cluster), [(8, Some(5)), (2, Some(5)), (8, None)]);
    cluster.run(&change("group.share.delivery.count.limit", None, false)).unwrap();
    assert_eq!(values(&cluster), [(5, Some(5)), (2, Some(5)), (5, None)]);
}
