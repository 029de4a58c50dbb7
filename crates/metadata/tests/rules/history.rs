//! Histories of the metadata in which the same version numbers mean different records (T53).

use highwater_metadata::*;
use highwater_types::*;
use proptest::prelude::*;

fn v(version: u64) -> MetadataVersion {
    MetadataVersion::new(version)
}

fn begin_term(image: &mut ClusterImage, id: u64) {
    image.replay(&Record::TermBegan { id, controller: ControllerId::new(1), at: TimestampMs::NONE }).unwrap();
}

/// Adds records that do not matter, up to `version`.
fn advance_to(image: &mut ClusterImage, version: u64) {
    while image.version < v(version) {
        image.replay(&Record::ProducerIdsAllocated { next: ProducerId::new(0) }).unwrap();
    }
}

/// Creates an image at `version`. Term A begins after version 0, and term B after version 100.
fn two_terms(version: u64) -> ClusterImage {
    let mut image = ClusterImage::default();
    begin_term(&mut image, 0xa);
    advance_to(&mut image, 100);
    begin_term(&mut image, 0xb);
    advance_to(&mut image, version);
    image
}

#[test]
fn a_version_of_the_same_history_is_a_part_of_it() {
    let image = two_terms(250);
    assert_eq!(image.fork(&two_terms(250).history()), None);
    assert_eq!(image.fork(&two_terms(180).history()), None);
    assert_eq!(image.fork(&MetadataHistory::default()), None, "nothing is known yet");
    let mut newest = two_terms(250).history();
    newest.terms.remove(0);
    assert_eq!(image.fork(&newest), None, "the newest terms are enough");
}

#[test]
fn restored_metadata_lacks_versions_that_a_broker_has_seen() {
    assert_eq!(two_terms(200).fork(&two_terms(250).history()), Some(v(200)));
}

#[test]
fn restored_metadata_is_another_history_even_after_its_version_has_passed_the_brokers() {
    let mut image = two_terms(200);
    begin_term(&mut image, 0xc);
    advance_to(&mut image, 300);
    let mut later_term = two_terms(240);
    begin_term(&mut later_term, 0xd);
    for known in [two_terms(250), two_terms(201), later_term] {
        assert_eq!(image.fork(&known.history()), Some(v(200)), "all brokers find the same fork");
    }
    assert_eq!(image.fork(&two_terms(200).history()), None);
    assert_eq!(image.fork(&two_terms(180).history()), None);
}

#[test]
fn two_new_clusters_have_no_common_history() {
    let mut one = ClusterImage::default();
    let mut other = ClusterImage::default();
    begin_term(&mut one, 1);
    begin_term(&mut other, 2);
    assert_eq!(one.fork(&other.history()), Some(v(0)));
}

#[test]
fn a_version_from_before_the_remembered_terms_counts_as_a_part_of_the_history() {
    let mut image = ClusterImage::default();
    let mut old = None;
    for id in 1..=300 {
        begin_term(&mut image, id);
        if id == 10 {
            old = Some(image.history());
        }
    }
    assert!(image.terms.len() < 300);
    assert_eq!(image.fork(&old.unwrap()), None);
    assert_eq!(ClusterImage::from_json(&image.to_json()).unwrap(), image);
}

#[test]
fn a_history_without_terms_is_compared_by_version() {
    let mut image = ClusterImage::default();
    advance_to(&mut image, 50);
    let before = image.history();
    begin_term(&mut image, 1);
    assert_eq!(image.fork(&before), None);
    assert_eq!(image.fork(&MetadataHistory { version: v(51), ..MetadataHistory::default() }), Some(v(50)));
}

#[test]
fn only_deleted_topics_are_named_as_deleted() {
    let mut cluster = crate::cluster::Cluster::with_topic(1, &[]);
    let deleted = cluster.topic_partition().topic;
    let unknown = TopicId::from_u128(99);
    assert!(!cluster.image.was_deleted(deleted));
    cluster.run(&AdminCommand::DeleteTopic { name: "t".into() }).unwrap();
    assert!(cluster.image.was_deleted(deleted) && !cluster.image.was_deleted(unknown));
    // A broker that starts from a snapshot knows the deleted topics as well.
    assert!(ClusterImage::from_json(&cluster.image.to_json()).unwrap().was_deleted(deleted));
}

#[test]
fn the_leader_epochs_of_a_topic_continue_above_those_of_a_deleted_one_with_its_name() {
    let mut cluster = crate::cluster::Cluster::with_topic(2, &[]);
    cluster.fence(1);
    for expected in [2, 3] {
        cluster.run(&AdminCommand::DeleteTopic { name: "t".into() }).unwrap();
        cluster.image = ClusterImage::from_json(&cluster.image.to_json()).unwrap();
        cluster.place("t", 1, 1).unwrap();
        assert_eq!(cluster.partition().leader_epoch.get(), expected);
    }
    cluster.place("other", 1, 1).unwrap();
    assert_eq!(cluster.image.topic_by_name("other").unwrap().partitions[0].leader_epoch.get(), 1);
}

#[test]
fn only_the_latest_deletions_are_remembered() {
    let mut cluster = crate::cluster::Cluster::with_topic(1, &[]);
    let topic = TopicState::clone(cluster.image.topic(cluster.topic_partition().topic).unwrap());
    let id = |n: u128| TopicId::from_u128(n);
    for n in 1..=10_001 {
        let topic = TopicState { id: id(n), name: "u".parse().unwrap(), ..topic.clone() };
        let records = [Record::TopicCreated { topic }, Record::TopicDeleted { topic: id(n), at: TimestampMs::NONE }];
        cluster.image.replay_all(&records).unwrap();
    }
    assert_eq!(cluster.image.deleted_topics.len(), 10_000);
    assert!(!cluster.image.was_deleted(id(1)) && cluster.image.was_deleted(id(2)));
}

proptest! {
    /// Two histories share the terms in `shared`, and go on with different ones. They fork where the shared terms end.
    #[test]
    fn a_fork_is_found_wherever_it_is(
        shared in prop::collection::vec(1u64..20, 0..12),
        ours in prop::collection::vec(1u64..20, 0..12),
        theirs in prop::collection::vec(1u64..20, 1..12),
        within in 0u64..20,
    ) {
        let mut next_id = 0;
        let mut grow = |image: &mut ClusterImage, terms: &[u64]| {
            for records in terms {
                next_id += 1;
                begin_term(image, next_id);
                let version = image.version.get() + records - 1;
                advance_to(image, version);
            }
        };
        let mut common = ClusterImage::default();
        grow(&mut common, &shared);
        let mut image = common.clone();
        let mut known = common.clone();
        // The lost history may have gone on in the last shared term before the next one began.
        if !shared.is_empty() {
            advance_to(&mut known, common.version.get() + within);
        }
        grow(&mut image, &ours);
        grow(&mut known, &theirs);
        prop_assert_eq!(image.fork(&known.history()), Some(common.version));
        prop_assert_eq!(image.fork(&common.history()), None);
        prop_assert_eq!(image.fork(&image.history()), None);
    }
}
