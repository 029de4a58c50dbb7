//! Tests one broker's tiers with a simulated bucket. Each test plays the controller, with its real rules.

mod followers;
mod restores;
mod scrub;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_metadata::{
    BackupChange, ClusterConfigs, ClusterImage, CommandResponse, NodeCommand, PartitionState, Record, TierState, decide,
};
use highwater_settings::TierSettings;
use highwater_storage::CorruptRange;
use highwater_storage::sim::SimDisk;
use highwater_tier::{BucketFaults, Directory, SimulatedBucket};
use highwater_types::*;
use tokio::sync::mpsc;

use super::{TierProposal, Tiering};
use crate::partition::{Acks, FetchFrom, Partition, PartitionError, ReadBounds};
use crate::testing::{ME, TestReplicas, batch_at, broker, partition_of, producer_batch, settings, soon, three_brokers};
use crate::{ProducerLoad, Replicas};

const DOWN: BucketFaults = BucketFaults { latency: Duration::ZERO, rejected_percent: 100, lost_response_percent: 0 };

fn tier_settings() -> TierSettings {
    TierSettings { upload_interval_ms: 0, delete_delay_ms: 0, ..TierSettings::default() }
}

struct Tiered {
    replicas: TestReplicas,
    bucket: SimulatedBucket,
    proposals: mpsc::UnboundedReceiver<TierProposal>,
}

impl Tiered {
    /// Starts a broker that leads one partition, whose records leave the disk as soon as they may.
    async fn start() -> Self {
        let mut this = Self::with_empty_disk(SimulatedBucket::new(1), three_brokers()).await;
        let configs = [("remote.storage.enable", "true"), ("retention.ms", "-1"), ("local.retention.ms", "0")];
        let topic = this.replicas.create_topic(1, &[ME], &configs).await;
        this.replicas.replay(Record::TieringEnabled { topic, inherited: Vec::new() });
        this.replicas.apply().await;
        this
    }

    async fn with_empty_disk(bucket: SimulatedBucket, image: ClusterImage) -> Self {
        Self::with_disk(SimDisk::new(7), bucket, image, tier_settings()).await
    }

    async fn with_disk(disk: SimDisk, bucket: SimulatedBucket, image: ClusterImage, tier: TierSettings) -> Self {
        let env = crate::testing::env();
        let settings = settings(ME);
        let tiering = Some(Tiering::new(Arc::new(bucket.clone()), tier, env.entropy.clone()));
        let (replicas, last_run, mut events) =
            Replicas::open(&settings, &Default::default(), tiering, &env, &disk.mount()).await.unwrap();
        replicas.start_tasks(&settings, ProducerLoad::default, drop);
        let proposals = std::mem::replace(&mut events.tier_proposals, mpsc::unbounded_channel().1);
        Self { replicas: TestReplicas::new(replicas, last_run, events, disk, image).await, bucket, proposals }
    }

    fn partition(&self) -> Arc<Partition> {
        self.replicas.partition(partition_of(*self.replicas.image.topics.keys().next().unwrap(), 0))
    }

    fn status(&self) -> TierStatus {
        self.partition().apply_retention(self.replicas.clock.expiry_time());
        self.partition().tier_status().unwrap()
    }

    /// Decides the broker's proposals until `condition` holds.
    async fn commit_until(&mut self, condition: impl Fn(&Self) -> bool) {
        soon(async {
            while !condition(self) {
                let Ok(Some(proposal)) = tokio::time::timeout(Duration::from_millis(10), self.proposals.recv()).await
                else {
                    continue;
                };
                let commits = vec![proposal.commit];
                let command =
                    NodeCommand::CommitTiers { broker: broker(ME), broker_epoch: BrokerEpoch::new(11), commits };
                let decision = decide(&self.replicas.image, &command, 1).unwrap();
                self.replicas.image.replay_all(&decision.records).unwrap();
                self.replicas.apply().await;
                let _ = proposal
                    .outcome
                    .send(Ok(decision.response == CommandResponse::TiersCommitted { accepted: vec![true] }));
            }
        })
        .await;
    }

    async fn append(&self, batch: Bytes) -> i64 {
        self.replicas.append(self.partition().tp(), Acks::All, None, batch).await.unwrap().base_offset.get()
    }

    /// Appends a batch, and waits until it is only in the bucket.
    async fn archive(&mut self, batch: Bytes) {
        let offset = self.append(batch).await;
        self.commit_until(|this| this.status().local_start.get() > offset).await;
    }

    async fn delete_before(&mut self, offset: i64) {
        let partition = self.partition();
        let deleted = tokio::spawn(async move { partition.delete_records(Some(Offset::new(offset))).await });
        self.commit_until(|_| deleted.is_finished()).await;
        assert_eq!(deleted.await.unwrap().unwrap().get(), offset);
    }

    async fn configure(&mut self, changes: &[(&str, &str)]) {
        self.replay_configs(changes);
        self.replicas.apply().await;
    }

    /// Continues as if the metadata were restored from a copy with these configs, in a cluster that has catalogs.
    async fn restore_metadata_with(&mut self, changes: &[(&str, &str)]) {
        self.replicas.replay(Record::BackupChanged { change: BackupChange::GenerationChosen(1), catalog: None });
        self.replay_configs(changes);
        let at = self.replicas.image.version;
        let next_broker_epoch = BrokerEpoch::new(0);
        let next_producer_id = ProducerId::new(0);
        self.replicas.replay(Record::MetadataRestored { at, restorations: 1, next_broker_epoch, next_producer_id });
        self.replicas.replay(Record::ClusterConfigured { configs: ClusterConfigs::default().with_deletion_paused() });
        self.replicas.apply().await;
    }

    async fn confirm_configs(&mut self) {
        self.replicas.replay(Record::ClusterConfigured { configs: ClusterConfigs::default() });
        self.replicas.apply().await;
    }

    fn replay_configs(&mut self, changes: &[(&str, &str)]) {
        let topic = self.partition().tp().topic;
        let mut configs = self.replicas.image.topics[&topic].configs.clone();
        configs.extend(changes.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
        self.replicas.replay(Record::TopicConfigured { topic, configs, defaulted: [].into() });
    }

    /// Decides the broker's proposals for a simulated minute, in which all of its tasks have run many times.
    async fn settle(&mut self) {
        for _ in 0..12 {
            let end = tokio::time::Instant::now() + Duration::from_secs(5);
            self.commit_until(|_| tokio::time::Instant::now() >= end).await;
        }
    }

    /// Continues with a broker that has the same disk and bucket, and an empty cache.
    async fn restart(self) -> Self {
        self.restart_with(tier_settings()).await
    }

    async fn restart_with(mut self, tier: TierSettings) -> Self {
        self.skip_epochs(1).await;
        let image = self.replicas.image.clone();
        Self::with_disk(self.replicas.shut_down(11).await, self.bucket, image, tier).await
    }

    async fn skip_epochs(&mut self, epochs: i32) {
        let tp = self.partition().tp();
        self.replicas
            .change(tp, |state| state.leader_epoch = LeaderEpoch::new(state.leader_epoch.get() + epochs))
            .await;
    }

    /// Makes the broker a follower of broker 2.
    async fn step_down(&mut self) {
        let change = |state: &mut PartitionState| {
            let replicas = vec![broker(2), broker(ME)];
            (state.leadership, state.isr, state.replicas) = (Some(broker(2)).into(), replicas.clone(), replicas);
        };
        self.replicas.change(self.partition().tp(), change).await;
    }

    /// Changes the tier as another leader does.
    async fn change_tier(&mut self, change: impl FnOnce(&mut TierState)) {
        let mut state = self.committed_tier();
        change(&mut state);
        self.replicas.replay(Record::TierChanged { partition: self.partition().tp(), state });
        self.replicas.apply().await;
    }

    /// Applies retention, and returns the start of the log, in any role.
    fn local_start(&self) -> i64 {
        self.partition().apply_retention(self.replicas.clock.expiry_time());
        self.partition().positions().unwrap().0.start.get()
    }

    /// Returns the end of the records that a fetch gets.
    async fn fetch(&self, offset: i64, last_fetched_epoch: i32) -> Result<i64, PartitionError> {
        let partition = self.partition();
        let max_bytes = 1 << 20;
        let from = FetchFrom {
            partition: partition.tp(),
            offset: Offset::new(offset),
            leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::new(last_fetched_epoch),
            isolation: IsolationLevel::ReadCommitted,
            max_bytes,
            no_redirect: true,
        };
        let bounds = ReadBounds { max_bytes, at_least_one: true, nearby: None, to_log_end: false };
        Ok(partition.fetch_with_download(&from, bounds, Duration::from_secs(20)).await?.records.records_end().get())
    }

    async fn find(&self, at: OffsetAt) -> Option<i64> {
        let found = self.partition().find_offset(LeaderEpoch::NONE, at, IsolationLevel::ReadCommitted).await;
        found.unwrap().offset.map(Offset::get)
    }
}

#[tokio::test(start_paused = true)]
async fn records_stay_on_disk_until_their_upload_is_committed() {
    let mut tiered = Tiered::start().await;
    tiered.append(batch_at(&["a", "b"], 5)).await;
    let unanswered = soon(tiered.proposals.recv()).await.unwrap();
    assert_eq!(tiered.status().local_start, Offset::ZERO);
    drop(unanswered);
    tiered.commit_until(|tiered| tiered.status().local_start.get() == 2).await;
    assert_eq!(tiered.bucket.with_objects(|objects| objects.len()), 1, "the commit is repeated, and not the upload");
    assert_eq!((tiered.fetch(0, -1).await.unwrap(), tiered.find(OffsetAt::Earliest).await), (2, Some(0)));
}

#[tokio::test(start_paused = true)]
async fn searches_by_time_see_the_tier_from_its_start() {
    let mut tiered = Tiered::start().await;
    for timestamp in [900, 300, 700, 700] {
        tiered.archive(batch_at(&["a", "b"], timestamp)).await;
    }
    tiered.append(batch_at(&["c"], 700)).await;
    for (start, found) in [(0, 0), (1, 1), (2, 4), (8, 8)] {
        tiered.delete_before(start).await;
        for at in [OffsetAt::MaxTimestamp, OffsetAt::Timestamp(TimestampMs::new(301))] {
            assert_eq!(tiered.find(at).await, Some(found), "{at:?} from {start}");
        }
    }
    assert_eq!(tiered.fetch(7, -1).await.unwrap_err().code(), ErrorCode::OffsetOutOfRange);
    tiered.commit_until(|tiered| tiered.replicas.tiering.as_ref().unwrap().metrics.deleted_objects.get() == 4).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_an_empty_disk_continues_the_tier_with_its_producers_and_epochs() {
    let mut old = Tiered::start().await;
    old.archive(batch_at(&["a", "b"], 5)).await;
    old.skip_epochs(1).await;
    let retried = producer_batch((7, 0), 0, &["c", "d"], false);
    old.archive(retried.clone()).await;
    old.skip_epochs(1).await;
    old.replicas.tasks.stop().await;

    old.bucket.set_faults(DOWN);
    let mut new = Tiered::with_empty_disk(old.bucket, old.replicas.image).await;
    new.commit_until(|new| new.status().problem.is_some()).await;
    assert_eq!(new.fetch(0, -1).await.unwrap_err().code(), ErrorCode::LeaderNotAvailable);
    new.bucket.set_faults(BucketFaults::default());
    new.commit_until(|new| new.partition().is_leader()).await;
    assert_eq!((new.append(retried).await, new.append(batch_at(&["e"], 5)).await), (2, 4));
    assert_eq!(new.fetch(2, 0).await.unwrap(), 4);
    let truncated = new.fetch(3, 0).await;
    assert!(matches!(truncated, Err(PartitionError::LogTruncated { diverging, .. }) if diverging.end.get() == 2));
}

#[tokio::test(start_paused = true)]
async fn restored_metadata_finds_the_newer_objects_and_the_newer_start() {
    let mut tiered = Tiered::start().await;
    tiered.archive(batch_at(&["a"], 5)).await;
    let copy = tiered.replicas.image.tiers.clone();
    tiered.archive(batch_at(&["b", "c"], 5)).await;
    tiered.delete_before(2).await;
    tiered.commit_until(|tiered| tiered.bucket.with_objects(|all| all.keys().any(|key| key.contains("start-")))).await;
    tiered.replicas.image.tiers = copy;
    tiered.skip_epochs(1 << 16).await;
    assert!(!tiered.partition().is_leader());
    tiered.commit_until(|tiered| tiered.partition().is_leader()).await;
    assert_eq!((tiered.find(OffsetAt::Earliest).await, tiered.fetch(2, -1).await.unwrap()), (Some(2), 3));
}

#[tokio::test(start_paused = true)]
async fn a_lost_object_is_an_error_until_its_records_are_deleted() {
    let mut tiered = Tiered::start().await;
    tiered.archive(batch_at(&["a"], 5)).await;
    tiered.archive(batch_at(&["b"], 5)).await;
    let (lost, _) = tiered.bucket.with_objects(|objects| objects.pop_first()).unwrap();
    assert!(tiered.fetch(0, -1).await.unwrap_err().to_string().contains(&lost));
    assert_eq!(tiered.fetch(1, -1).await.unwrap(), 2);
    assert_eq!(tiered.status().problem.unwrap().kind, TierProblemKind::ObjectLost);
    tiered.delete_before(1).await;
    tiered.commit_until(|tiered| tiered.status().problem.is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn without_the_store_only_old_records_fail() {
    let mut tiered = Tiered::start().await;
    tiered.archive(batch_at(&["a", "b"], 5)).await;
    tiered.bucket.set_faults(DOWN);
    tiered.skip_epochs(1).await;
    assert_eq!(tiered.append(batch_at(&["c"], 9)).await, 2);
    assert_eq!(tiered.fetch(2, 0).await.unwrap(), 3);
    assert_eq!(tiered.find(OffsetAt::Timestamp(TimestampMs::new(6))).await, Some(2));
    assert_eq!(tiered.fetch(0, -1).await.unwrap_err().code(), ErrorCode::StorageOffline);
    tiered.delete_before(1).await;
    tiered.partition().note_corruption(CorruptRange { start: Offset::new(2), end: Offset::new(3) });
    assert!(tiered.partition().corruption_in_tier().is_none(), "that record is not uploaded");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_deleted_while_another_cluster_claims_the_objects() {
    let mut tiered = Tiered::start().await;
    tiered.archive(batch_at(&["a"], 5)).await;
    let tiering = tiered.replicas.tiering.clone().unwrap();
    let directory = Directory::of_topic(&tiered.replicas.image.cluster_id, tiered.partition().tp().topic);
    let claim = format!("{directory}/owner/other/00000001");
    tiering.bucket.put(&claim, Vec::new()).await.unwrap();
    let before = tiered.bucket.with_objects(|objects| objects.clone());
    tiered.delete_before(1).await;
    tiered.commit_until(|_| !tiering.foreign_claims().is_empty()).await;
    assert_eq!(tiered.bucket.with_objects(|objects| objects.clone()), before);

    tiering.bucket.delete(&claim).await.unwrap();
    tokio::time::advance(Duration::from_secs(60)).await;
    tiered.commit_until(|_| tiering.metrics.deleted_objects.get() == 1).await;
    assert!(tiering.foreign_claims().is_empty());
}

/// Uploads the offsets 0 and 1 in an object each, and restarts the broker without the second object.
async fn lose_newest_object(local_retention_ms: &str) -> Tiered {
    let mut tiered = Tiered::start().await;
    tiered.archive(batch_at(&["a"], 5)).await;
    tiered.configure(&[("local.retention.ms", local_retention_ms)]).await;
    tiered.append(batch_at(&["b"], 5)).await;
    let local_start = if local_retention_ms == "0" { 2 } else { 1 };
    tiered.commit_until(|this| (this.status().end.get(), this.status().local_start.get()) == (2, local_start)).await;
    tiered.bucket.with_objects(|objects| objects.pop_last());
    tiered.restart().await
}

#[tokio::test(start_paused = true)]
async fn a_lost_newest_object_is_uploaded_again_from_the_log() {
    let mut tiered = lose_newest_object("-1").await;
    tiered.append(batch_at(&["c"], 5)).await;
    tiered.commit_until(|tiered| tiered.status().end.get() == 3).await;
    tiered.configure(&[("local.retention.ms", "0")]).await;
    // Retention has missed the object too, and reports that until its next attempt.
    tiered.settle().await;
    assert_eq!((tiered.status().local_start.get(), tiered.status().problem), (3, None));
    for offset in 0..3 {
        assert_eq!(tiered.fetch(offset, -1).await.unwrap(), offset + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_newest_object_stays_an_error_without_its_records_or_in_another_bucket() {
    let mut without_records = lose_newest_object("0").await;
    let mut other_bucket = lose_newest_object("-1").await;
    other_bucket.bucket.with_objects(|objects| objects.clear());
    for (tiered, objects) in [(&mut without_records, 1), (&mut other_bucket, 0)] {
        tiered.append(batch_at(&["c"], 5)).await;
        tiered.settle().await;
        assert_eq!(tiered.status().problem.unwrap().kind, TierProblemKind::ObjectLost);
        assert_eq!(tiered.bucket.with_objects(|objects| objects.len()), objects);
    }
    other_bucket.configure(&[("local.retention.ms", "0")]).await;
    assert_eq!(other_bucket.status().local_start.get(), 1, "the last copy of offset 1 stays");
}

#[tokio::test(start_paused = true)]
async fn a_former_leader_keeps_the_records_of_a_lost_newest_object_until_that_is_replaced() {
    let mut tiered = lose_newest_object("-1").await;
    tiered.bucket.with_objects(|objects| objects.clear());
    tiered.settle().await;
    tiered.step_down().await;
    tiered.configure(&[("local.retention.ms", "0")]).await;
    assert_eq!(tiered.local_start(), 1);
    tiered.change_tier(|tier| tier.newest.as_mut().unwrap().bytes += 1).await;
    assert_eq!(tiered.local_start(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_paused_tier_is_read_until_it_expires_and_then_the_log_expires() {
    let mut tiered = Tiered::start().await;
    let recent = tiered.replicas.clock.expiry_time().get() - 3_600_000;
    tiered.archive(batch_at(&["a"], recent)).await;
    tiered.configure(&[("remote.log.copy.disable", "true")]).await;
    tiered.append(batch_at(&["b"], 5)).await;
    tiered.configure(&[("retention.ms", "86400000")]).await;
    tiered.settle().await;
    let status = tiered.status();
    assert_eq!((status.start.get(), status.end.get(), status.local_start.get()), (0, 1, 1));
    assert_eq!((status.is_paused, status.waiting_for), (true, Duration::ZERO));
    assert_eq!((tiered.fetch(0, -1).await.unwrap(), tiered.fetch(1, -1).await.unwrap()), (1, 2));

    tiered.configure(&[("retention.ms", "60000")]).await;
    tiered.commit_until(|tiered| tiered.status().start.get() == 2).await;
    tiered.configure(&[("retention.ms", "-1")]).await;
    tiered.append(batch_at(&["c"], 5)).await;
    assert_eq!(tiered.status().local_start.get(), 2, "the local retention does not count");
    tiered.configure(&[("remote.log.copy.disable", "false")]).await;
    tiered.commit_until(|tiered| tiered.status().local_start.get() == 3).await;
    assert_eq!((tiered.find(OffsetAt::Earliest).await, tiered.fetch(2, -1).await.unwrap()), (Some(2), 3));
}

#[tokio::test(start_paused = true)]
async fn an_object_expires_by_the_arrival_of_its_records_and_not_by_their_timestamps_or_its_upload() {
    const DAY_MS: i64 = 24 * 3_600_000;
    let mut tiered = Tiered::start().await;
    let now = tiered.replicas.clock.timestamp().get();
    tiered.configure(&[("remote.log.copy.disable", "true")]).await;
    tiered.replicas.set_cluster_time(now - 3 * DAY_MS);
    tiered.append(batch_at(&["a"], 5)).await;
    tiered.replicas.set_cluster_time(now);
    tiered.configure(&[("remote.log.copy.disable", "false")]).await;
    tiered.commit_until(|tiered| tiered.status().local_start.get() == 1).await;
    tiered.configure(&[("retention.ms", &(4 * DAY_MS).to_string())]).await;
    tiered.settle().await;
    assert_eq!(tiered.status().start.get(), 0);
    tiered.configure(&[("retention.ms", &(2 * DAY_MS).to_string())]).await;
    tiered.commit_until(|tiered| tiered.status().start.get() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_paused_tier_expires_by_the_size_of_the_log() {
    let mut tiered = Tiered::start().await;
    tiered.configure(&[("segment.bytes", "1024"), ("retention.bytes", "4096")]).await;
    tiered.archive(batch_at(&["a"], 5)).await;
    tiered.configure(&[("remote.log.copy.disable", "true")]).await;
    tiered.settle().await;
    for _ in 0..20 {
        tiered.append(batch_at(&[&"b".repeat(900)], 5)).await;
    }
    tiered.commit_until(|tiered| tiered.status().local_start.get() > 10).await;
}

#[tokio::test(start_paused = true)]
async fn expired_objects_stay_for_a_queue_until_it_has_finished_them_or_the_wait_ends() {
    let mut tiered = Tiered::start().await;
    let coordinators = crate::partitions::Coordinators::connect(&mut tiered.replicas);
    for value in ["a", "b"] {
        tiered.archive(batch_at(&[value], 5)).await;
    }
    tiered.configure(&[("retention.ms", "1000")]).await;
    tiered.settle().await;
    assert_eq!(tiered.status().start.get(), 0, "the coordinators do not respond");
    coordinators.set_start(tiered.partition().tp(), 1);
    tiered.settle().await;
    assert_eq!((tiered.status().start.get(), tiered.fetch(1, -1).await.unwrap()), (1, 2));
    tiered.configure(&[("retention.queue.wait.max.ms", "1000")]).await;
    tiered.settle().await;
    assert_eq!(tiered.status().start.get(), 2);
}

#[tokio::test(start_paused = true)]
async fn retention_waits_while_restored_metadata_may_have_old_configs() {
    let mut tiered = Tiered::start().await;
    tiered.archive(batch_at(&["a"], 5)).await;
    tiered.restore_metadata_with(&[("retention.ms", "1000")]).await;
    tiered.settle().await;
    assert_eq!(tiered.status().start, Offset::ZERO);
    tiered.confirm_configs().await;
    tiered.commit_until(|tiered| tiered.status().start.get() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn an_untiered_topic_with_old_configs_loses_no_record_and_resets_no_consumer() {
    let mut tiered = Tiered::with_empty_disk(SimulatedBucket::new(1), three_brokers()).await;
    tiered.replicas.create_topic(1, &[ME], &[("retention.ms", "-1")]).await;
    for _ in 0..2 {
        tiered.append(batch_at(&["a"], 5)).await;
    }
    tiered.delete_before(1).await;
    tiered.restore_metadata_with(&[("retention.ms", "1000")]).await;
    let partition = tiered.partition();
    tiered.settle().await;
    assert_eq!(tiered.fetch(1, -1).await.unwrap(), 2);
    assert!(matches!(tiered.fetch(0, -1).await, Err(PartitionError::StartUnverified)));
    let earliest = partition.find_offset(LeaderEpoch::NONE, OffsetAt::Earliest, IsolationLevel::ReadCommitted).await;
    assert!(matches!(earliest, Err(PartitionError::StartUnverified)));

    tiered.confirm_configs().await;
    partition.apply_retention(tiered.replicas.clock.expiry_time());
    assert!(matches!(tiered.fetch(1, -1).await, Err(PartitionError::OffsetOutOfRange { .. })));
}

#[tokio::test(start_paused = true)]
async fn restored_metadata_passes_over_a_corrupt_object_whose_records_the_log_has() {
    let mut tiered = Tiered::start().await;
    tiered.archive(batch_at(&["a"], 5)).await;
    let copy = tiered.replicas.image.tiers.clone();
    tiered.configure(&[("local.retention.ms", "-1")]).await;
    tiered.append(batch_at(&["b"], 5)).await;
    tiered.commit_until(|tiered| tiered.status().end.get() == 2).await;
    tiered.bucket.with_objects(|objects| *objects.values_mut().next_back().unwrap() = vec![0; 100].into());
    tiered.replicas.image.tiers = copy;
    tiered.skip_epochs(1 << 16).await;
    let mut tiered = tiered.restart().await;
    tiered.commit_until(|tiered| tiered.partition().is_leader() && tiered.status().end.get() == 2).await;
    tiered.configure(&[("local.retention.ms", "0")]).await;
    assert_eq!((tiered.status().local_start.get(), tiered.fetch(1, -1).await.unwrap()), (2, 2));
}

#[tokio::test(start_paused = true)]
async fn the_status_names_corrupt_records_that_stop_the_uploads() {
    let mut tiered = Tiered::start().await;
    tiered.configure(&[("remote.log.copy.disable", "true")]).await;
    tiered.append(batch_at(&["a"], 5)).await;
    let mut tiered = tiered.restart().await;
    tiered.partition().note_corruption(CorruptRange { start: Offset::ZERO, end: Offset::new(1) });
    tiered.configure(&[("remote.log.copy.disable", "false")]).await;
    let is_reported = |problem: TierProblem| problem.kind == TierProblemKind::LogCorrupt;
    tiered.commit_until(|tiered| tiered.status().problem.is_some_and(is_reported)).await;
}

#[tokio::test(start_paused = true)]
async fn a_local_retention_below_the_segment_size_limits_the_local_log() {
    // Neither the time nor the size of an object makes an upload due.
    let tier = TierSettings { upload_interval_ms: u64::MAX / 2, ..tier_settings() };
    let mut tiered = Tiered::with_disk(SimDisk::new(7), SimulatedBucket::new(1), three_brokers(), tier).await;
    let configs = [("remote.storage.enable", "true"), ("retention.ms", "-1"), ("local.retention.bytes", "1048576")];
    let topic = tiered.replicas.create_topic(1, &[ME], &configs).await;
    tiered.replicas.replay(Record::TieringEnabled { topic, inherited: Vec::new() });
    tiered.replicas.apply().await;
    let value = "x".repeat(300_000);
    for _ in 0..12 {
        tiered.append(batch_at(&[&value], 0)).await;
    }
    tiered.commit_until(|this| this.status().local_bytes < 2 << 20).await;
    assert!(tiered.status().local_bytes >= 1 << 20);
}
