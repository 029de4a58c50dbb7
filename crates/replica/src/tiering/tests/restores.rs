//! Tests tiers whose objects other topics or clusters use too.

use highwater_metadata::{AdminCommand, RestoredHistory, TierState, TopicRestore};
use highwater_tier::Operation;

use super::*;

impl Tiered {
    /// Restores `tier` as a second topic on this broker.
    pub(super) async fn restore(&mut self, source: TopicPartition, tier: TierState) -> TopicPartition {
        let restore = TopicRestore {
            name: "copy".to_owned(),
            source: source.topic,
            configs: self.replicas.image.topics[&source.topic].configs.clone(),
            replication_factor: 1,
            partitions: vec![tier],
            inherited: Vec::new(),
            history: RestoredHistory::default(),
        };
        for mut record in decide(&self.replicas.image, &AdminCommand::RestoreTopic(restore), 1).unwrap().records {
            if let Record::TopicCreated { topic } = &mut record {
                let leader_epoch = topic.partitions[0].leader_epoch;
                topic.partitions[0] = self.replicas.image.partition(source).unwrap().clone().into();
                topic.partitions[0].leader_epoch = leader_epoch;
            }
            self.replicas.replay(record);
        }
        self.replicas.apply().await;
        let copy = partition_of(self.replicas.image.topic_by_name("copy").unwrap().id, 0);
        self.commit_until(|this| this.replicas.partition(copy).is_leader()).await;
        copy
    }

    pub(super) fn committed_tier(&self) -> TierState {
        self.replicas.image.tier(self.partition().tp()).unwrap().clone()
    }

    /// Returns the ends of the objects with records.
    pub(super) fn object_ends(&self) -> Vec<i64> {
        let end = |key: &String| Some(key.parse::<highwater_tier::ObjectKey>().ok()?.end.get());
        self.bucket.with_objects(|objects| objects.keys().filter_map(end).collect())
    }

    pub(super) async fn delete_objects_before(&mut self, offset: i64) {
        self.delete_before(offset).await;
        self.commit_until(|this| this.committed_tier().deleted.end.get() == offset).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_topic_stores_a_batch_whose_sequence_number_its_source_has() {
    let mut tiered = Tiered::start().await;
    tiered.archive(producer_batch((7, 0), 0, &["old"], false)).await;
    let copy = tiered.restore(tiered.partition().tp(), tiered.committed_tier()).await;
    let appended = tiered.replicas.append(copy, Acks::All, None, producer_batch((7, 0), 0, &["new"], false)).await;
    assert_eq!(appended.unwrap().base_offset.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn undeleted_objects_survive_a_restart_and_stay_while_a_copy_reads_them() {
    let mut tiered = Tiered::start().await;
    tiered.archive(batch_at(&["a"], 5)).await;
    let tier = tiered.committed_tier();
    let versions = tiered.bucket.with_objects(|objects| objects.clone());
    tiered.delete_objects_before(1).await;
    tiered.bucket.with_objects(|objects| objects.extend(versions));
    let mut tiered = tiered.restart().await;
    tiered.settle().await;
    assert_eq!(tiered.object_ends(), [1]);

    let copy = tiered.restore(tiered.partition().tp(), tier).await.topic;
    tiered.archive(batch_at(&["b"], 5)).await;
    let versions = tiered.bucket.with_objects(|objects| objects.clone());
    tiered.delete_before(2).await;
    tiered.settle().await;
    assert_eq!(tiered.object_ends(), [1]);
    tiered.bucket.with_objects(|objects| objects.extend(versions));
    let mut tiered = tiered.restart().await;
    tiered.settle().await;
    assert_eq!(tiered.object_ends(), [1, 2]);

    let deleted = decide(&tiered.replicas.image, &AdminCommand::DeleteTopic { name: "copy".to_owned() }, 1).unwrap();
    tiered.replicas.image.replay_all(&deleted.records).unwrap();
    tiered.replicas.replay(Record::PurgeChanged { topic: copy, purge: None });
    tiered.replicas.apply().await;
    tiered.commit_until(|tiered| tiered.object_ends().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn one_listing_serves_many_expiries_and_a_later_claim_is_still_found() {
    let mut tiered = Tiered::start().await;
    for _ in 0..70 {
        tiered.archive(batch_at(&["a"], 5)).await;
    }
    for start in 1..70 {
        tiered.delete_objects_before(start).await;
        assert_eq!(tiered.object_ends()[0], start + 1);
    }
    assert_eq!(tiered.bucket.with_objects(|objects| objects.len()), 2, "an object and a start");
    assert_eq!(tiered.bucket.calls(Operation::ListObjects), 3, "the claims once, and the objects twice");

    let directory = Directory::of_topic(&tiered.replicas.image.cluster_id, tiered.partition().tp().topic);
    let claim = [crate::claim_flag_key(&directory), format!("{directory}/owner/other/00000001")];
    tiered.bucket.with_objects(|objects| objects.extend(claim.map(|key| (key, "x".into()))));
    tiered.delete_before(70).await;
    tiered.settle().await;
    assert_eq!(tiered.object_ends(), [70]);
}

#[tokio::test(start_paused = true)]
async fn metadata_that_is_older_than_the_disk_drops_no_tier() {
    let mut tiered = Tiered::start().await;
    tiered.archive(batch_at(&["a"], 5)).await;
    let partition = tiered.partition().tp();
    let state = tiered.committed_tier();
    tiered.archive(batch_at(&["b"], 5)).await;
    tiered.replicas.replay(Record::TierChanged { partition, state });
    let mut tiered = tiered.restart().await;
    tiered.commit_until(|tiered| tiered.committed_tier().end().get() == 2).await;
    assert_eq!(tiered.committed_tier().start, Offset::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_tier_expires_and_is_deleted_only_with_confirmed_metadata() {
    let mut tiered = Tiered::start().await;
    tiered.archive(batch_at(&["a"], 5)).await;
    tiered.archive(batch_at(&["b"], 5)).await;
    let tiering = tiered.replicas.tiering.clone().unwrap();
    let progress = |tiered: &Tiered| (tiered.status().start.get(), tiering.metrics.deleted_objects.get());
    let confirmed = tiered.replicas.confirmed_version.lock().take();
    tiered.delete_before(1).await;
    tiered.configure(&[("retention.ms", "1000")]).await;
    tiered.settle().await;
    assert_eq!(progress(&tiered), (1, 0));
    *tiered.replicas.confirmed_version.lock() = confirmed;
    tiered.commit_until(|tiered| progress(tiered) == (2, 2)).await;
}
