//! Commits of tiers, the configs that enable them, and purges.

use highwater_metadata::*;
use highwater_types::{BrokerEpoch, LeaderEpoch, Offset, ProducerId, TimestampMs};

use crate::cluster::{Cluster, b};

const ON: (&str, &str) = ("remote.storage.enable", "true");
const OFF: (&str, &str) = ("remote.storage.enable", "false");

fn object(end: i64) -> TierObject {
    let max_timestamp = TimestampMs::NONE;
    let uploaded_at = TimestampMs::NONE;
    let last_epoch = LeaderEpoch::FIRST;
    TierObject { key: end.to_string(), bytes: 1, end: Offset::new(end), last_epoch, max_timestamp, uploaded_at }
}

fn uploaded(previous: Option<i64>, end: i64) -> NewestObject {
    NewestObject::Uploaded { previous: previous.map(|end| end.to_string()), object: object(end) }
}

impl Cluster {
    fn tier_commit(&self, start: i64, newest: NewestObject) -> TierCommit {
        let partition = self.topic_partition();
        let leader_epoch = self.partition().leader_epoch;
        let since = self.image.tiers.topics[&partition.topic].since;
        TierCommit {
            partition,
            leader_epoch,
            since,
            start: Offset::new(start),
            bytes: None,
            newest,
            deleted: None,
            scrub: None,
            successors: Vec::new(),
        }
    }

    fn commit_as(&mut self, broker: u32, commits: Vec<TierCommit>) -> Vec<bool> {
        match self.run(&NodeCommand::CommitTiers { broker: b(broker), broker_epoch: self.epoch(broker), commits }) {
            Ok(CommandResponse::TiersCommitted { accepted }) => accepted,
            other => panic!("{other:?}"),
        }
    }

    fn commit_tier(&mut self, start: i64, newest: NewestObject) -> bool {
        self.commit_as(self.leader().unwrap(), vec![self.tier_commit(start, newest)]) == [true]
    }

    fn tier_range(&self) -> (i64, i64) {
        let tier = self.image.tier(self.topic_partition()).unwrap();
        (tier.start.get(), tier.end().get())
    }
}

#[test]
fn an_object_must_build_on_the_newest_one_and_the_start_only_grows() {
    let mut cluster = Cluster::with_topic(3, &[ON]);
    assert!(cluster.commit_tier(0, uploaded(None, 10)));
    assert!(cluster.commit_tier(0, uploaded(None, 10)), "a retry");
    assert!(!cluster.commit_tier(0, uploaded(None, 20)));
    let both = vec![cluster.tier_commit(4, NewestObject::Unchanged), cluster.tier_commit(0, uploaded(Some(10), 20))];
    assert_eq!((cluster.commit_as(1, both), cluster.tier_range()), (vec![true, true], (4, 20)));
    assert_eq!(ClusterImage::from_json(&cluster.image.to_json()).unwrap(), cluster.image);

    assert!(cluster.commit_tier(25, NewestObject::Unchanged));
    assert!(!cluster.commit_tier(0, uploaded(None, 10)), "a delayed retry");
    assert_eq!(cluster.tier_range(), (25, 25));
}

#[test]
fn the_progress_of_the_scrubber_stays_until_the_tier_has_no_object() {
    let mut cluster = Cluster::with_topic(3, &[ON]);
    let at = TimestampMs::new(5);
    let lost = Some(Offset::new(3)..Offset::new(10));
    let scrub = Some(TierScrub { began_at: at, remaining: None, verified_at: at, lost, unreadable: None });
    let first = TierCommit { scrub: scrub.clone(), ..cluster.tier_commit(0, uploaded(None, 10)) };
    assert_eq!(cluster.commit_as(1, vec![first]), [true]);
    for (start, expected) in [(9, scrub), (10, None)] {
        assert!(cluster.commit_tier(start, NewestObject::Unchanged));
        assert_eq!(cluster.image.tier(cluster.topic_partition()).unwrap().scrub, expected);
    }
}

#[test]
fn an_in_sync_follower_with_the_records_of_a_lost_object_leads_until_the_object_is_replaced() {
    let mut cluster = Cluster::with_topic(3, &[ON]);
    assert!(cluster.commit_tier(0, uploaded(None, 10)));
    cluster.fence(2);
    let at = TimestampMs::new(5);
    let commit = |cluster: &Cluster, lost, successors: &[u32]| TierCommit {
        scrub: Some(TierScrub { began_at: at, remaining: None, verified_at: at, lost, unreadable: None }),
        successors: successors.iter().copied().map(b).collect(),
        ..cluster.tier_commit(0, NewestObject::Unchanged)
    };
    let lost = || Some(Offset::ZERO..Offset::new(10));
    assert_eq!((cluster.commit_as(1, vec![commit(&cluster, lost(), &[2])]), cluster.leader()), (vec![true], Some(1)));
    let handover = commit(&cluster, lost(), &[2, 3]);
    assert_eq!((cluster.commit_as(3, vec![handover.clone()]), cluster.leader()), (vec![false], Some(1)));
    assert_eq!((cluster.commit_as(1, vec![handover.clone()]), cluster.leader()), (vec![true], Some(3)));
    assert_eq!((cluster.commit_as(1, vec![handover]), &cluster.partition().isr), (vec![false], &vec![b(1), b(3)]));

    let returns = |cluster: &Cluster| next_preferred_returns(&cluster.image, |_| false, 10).partitions.len();
    assert_eq!(returns(&cluster), 0);
    assert_eq!(cluster.commit_as(3, vec![commit(&cluster, None, &[])]), [true]);
    assert_eq!(returns(&cluster), 1);
}

#[test]
fn only_the_leader_commits_and_only_in_its_epoch() {
    let mut cluster = Cluster::with_topic(3, &[ON]);
    let old = cluster.tier_commit(0, uploaded(None, 10));
    assert_eq!(cluster.commit_as(2, vec![old.clone()]), [false]);
    cluster.fence(1);
    for broker in 1..=3 {
        assert_eq!(cluster.commit_as(broker, vec![old.clone()]), [false]);
    }
}

#[test]
fn an_unverified_tier_changes_only_by_a_listing() {
    let mut cluster = Cluster::with_topic(1, &[ON]);
    assert!(cluster.commit_tier(0, uploaded(None, 10)));
    let epochs = vec![(cluster.topic_partition(), LeaderEpoch::new(9))];
    cluster.run(&NodeCommand::ReportLaterEpochs { broker: b(1), broker_epoch: cluster.epoch(1), epochs }).unwrap();
    cluster.report_end(1, 9, 50);
    assert!(!cluster.commit_tier(5, NewestObject::Unchanged));
    assert!(!cluster.commit_tier(0, uploaded(Some(10), 20)));
    assert!(cluster.commit_tier(0, NewestObject::Listed { previous: Some("10".into()), object: Some(object(40)) }));
    assert!(cluster.commit_tier(0, uploaded(Some(40), 50)));
}

#[test]
fn disabling_needs_an_empty_tier_and_enabling_again_waits_for_the_purge() {
    let mut cluster = Cluster::with_topic(1, &[ON]);
    let topic = cluster.topic_partition().topic;
    let delayed = cluster.tier_commit(0, uploaded(None, 10));
    assert!(cluster.commit_tier(0, uploaded(None, 10)));
    for rejected in [OFF, ("cleanup.policy", "compact"), ("backup.enable", "true")] {
        assert!(matches!(cluster.alter(&[rejected], 0), Err(CommandError::InvalidConfig { .. })), "{rejected:?}");
    }
    assert!(cluster.commit_tier(9, NewestObject::Unchanged));
    let forced = cluster.alter(&[OFF, ("remote.log.delete.on.disable", "true")], 0);
    assert!(matches!(forced, Err(CommandError::InvalidConfig { .. })), "offset 9 has not expired");
    assert!(cluster.commit_tier(10, NewestObject::Unchanged));
    cluster.alter(&[OFF], 0).unwrap();
    assert!(cluster.alter(&[ON], 0).is_err());
    let since = cluster.image.tiers.purges[&topic].since;
    cluster.run(&NodeCommand::AdvancePurge { topic, since, is_complete: true }).unwrap();
    cluster.alter(&[ON], 0).unwrap();
    assert_eq!(cluster.commit_as(1, vec![delayed]), [false], "its object is purged");

    cluster.now = Some(TimestampMs::new(7));
    cluster.run(&AdminCommand::DeleteTopicById { topic }).unwrap();
    assert!(cluster.run(&NodeCommand::AdvancePurge { topic, since, is_complete: false }).is_err(), "the earlier purge");
    assert_eq!((cluster.image.tiers.purges[&topic].deleted_at, cluster.image.tiers.topics.len()), (cluster.now, 0));
}

#[test]
fn a_partition_that_is_added_after_a_restore_of_the_metadata_is_unverified() {
    for restorations in [0, 1] {
        let mut cluster = Cluster::with_topic(1, &[ON]);
        cluster.image.restorations = restorations;
        cluster.alter(&[], 2).unwrap();
        let (tp, added) = cluster.image.partitions().last().unwrap();
        assert_eq!(cluster.image.tier(tp).unwrap().is_unverified(added.leader_epoch), restorations > 0);
        assert_eq!(cluster.alter(&[OFF], 0).is_err(), restorations > 0, "the bucket may have its records");
    }
}

#[test]
fn tiering_cannot_leave_snapshots_behind() {
    let mut cluster = Cluster::with_topic(1, &[("backup.enable", "true")]);
    assert!(cluster.alter(&[("backup.enable", "false"), ON], 0).is_err());
}

/// Returns a cluster with a tiered topic, whose metadata was restored.
fn restored() -> Cluster {
    let mut cluster = Cluster::with_topic(1, &[ON]);
    let at = cluster.image.version;
    let next_broker_epoch = BrokerEpoch::new(0);
    let next_producer_id = ProducerId::new(0);
    let record = Record::MetadataRestored { at, restorations: 1, next_broker_epoch, next_producer_id };
    cluster.image.replay(&record).unwrap();
    cluster
}

#[test]
fn disabling_an_unverified_tier_needs_consent() {
    let mut cluster = restored();
    cluster.alter(&[], 2).unwrap();
    assert!(cluster.alter(&[OFF], 0).is_err(), "the bucket may have objects that the metadata lacks");
}
