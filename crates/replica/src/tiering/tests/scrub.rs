//! Tests the scrubber of tiers. No consumer reads an object before the scrubber has found its loss.

use std::collections::BTreeMap;

use highwater_metadata::TierScrub;
use highwater_tier::{Footer, Operation, list_directory};

use super::*;
use crate::TierMetrics;

mod obstacles;

const INTERVAL: Duration = Duration::from_secs(8);

#[derive(Debug, Clone, Copy)]
enum Loss {
    Missing,
    Truncated,
    CorruptBlock,
    CorruptLastBlock,
    CorruptFooter,
}

fn scrubbing() -> TierSettings {
    TierSettings { scrub_interval_ms: INTERVAL.as_millis() as u64, ..tier_settings() }
}

impl Tiered {
    /// Starts a scrubbing leader with one object for each offset. Its disk has the last `local` of them.
    async fn with_objects(archived: usize, local: usize) -> Self {
        let mut tiered = Self::start().await;
        for _ in 0..archived {
            tiered.archive(batch_at(&["a"], 5)).await;
        }
        tiered.configure(&[("local.retention.ms", "-1"), ("segment.bytes", "1024")]).await;
        for _ in 0..local {
            tiered.upload_record().await;
        }
        tiered.restart_scrubbing(scrubbing()).await
    }

    /// Uploads a record that has a segment and an object of its own.
    async fn upload_record(&mut self) {
        let offset = self.append(batch_at(&[&"v".repeat(900)], 5)).await;
        self.commit_until(|this| this.status().end.get() > offset).await;
    }

    async fn restart_scrubbing(self, settings: TierSettings) -> Self {
        let now = self.replicas.clock.cluster_timestamp().get();
        let this = self.restart_with(settings).await;
        this.replicas.set_cluster_time(now);
        this
    }

    fn objects(&self) -> BTreeMap<String, Bytes> {
        self.bucket.with_objects(|objects| objects.clone())
    }

    /// Returns the key of the object that is lost: the one at `index` in the order of the keys.
    fn lose(&self, index: usize, loss: Loss) -> String {
        let (key, object) = self.objects().into_iter().nth(index).unwrap();
        let mut bytes = object.to_vec();
        match loss {
            Loss::Missing | Loss::Truncated => bytes.truncate(object.len() - 1),
            Loss::CorruptBlock => bytes[70] ^= 1,
            Loss::CorruptLastBlock => bytes[object.windows(8).rposition(|value| value == b"vvvvvvvv").unwrap()] ^= 1,
            Loss::CorruptFooter => bytes[object.len() - 20] ^= 1,
        }
        self.bucket.with_objects(|objects| match loss {
            Loss::Missing => objects.remove(&key),
            _ => objects.insert(key.clone(), bytes.into()),
        });
        key
    }

    fn metrics(&self) -> &TierMetrics {
        &self.replicas.tiering.as_ref().unwrap().metrics
    }

    /// Returns the numbers of the lost objects that were replaced, and of those that were not.
    fn losses(&self) -> (u64, u64) {
        (self.metrics().replaced_objects.get(), self.metrics().unrepaired_objects.get())
    }

    fn progress(&self) -> Option<TierScrub> {
        self.committed_tier().scrub
    }

    async fn complete_pass(&mut self) {
        self.commit_until(|this| this.progress().is_some_and(|progress| progress.remaining.is_some())).await;
        self.commit_until(|this| this.progress().is_some_and(|progress| progress.remaining.is_none())).await;
    }

    async fn wait_for_report(&mut self, key: &str) {
        let is_named =
            |problem: TierProblem| problem.kind == TierProblemKind::ObjectLost && problem.message.contains(key);
        self.commit_until(|this| this.status().problem.is_some_and(is_named)).await;
    }

    /// Deletes the local records, and reads `offsets` from the bucket with an empty cache.
    async fn assert_bucket_has(mut self, offsets: std::ops::Range<i64>) {
        self.configure(&[("local.retention.ms", "0")]).await;
        self.commit_until(|this| this.status().local_start.get() >= offsets.end).await;
        let this = self.restart().await;
        for offset in offsets {
            assert!(this.fetch(offset, -1).await.unwrap() > offset);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_object_is_uploaded_again_and_no_object_is_changed() {
    for loss in [Loss::Missing, Loss::Truncated, Loss::CorruptBlock, Loss::CorruptFooter] {
        for (count, index) in [(1, 0), (3, 0), (3, 1), (3, 2)] {
            let mut tiered = Tiered::with_objects(0, count).await;
            tiered.complete_pass().await;
            tiered.lose(index, loss);
            let before = tiered.objects();
            tiered.complete_pass().await;
            let mut added = tiered.objects();
            assert!(before.iter().all(|(key, bytes)| added.remove(key).as_ref() == Some(bytes)));
            assert_eq!((tiered.losses(), added.len()), ((1, 0), 1), "{loss:?} of {index}");
            let footer = Footer::decode(&added.pop_first().unwrap().1).unwrap();
            assert_eq!((footer.start().get(), footer.is_replacement()), (index as i64, true));
            tiered.assert_bucket_has(0..count as i64).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_last_object_of_a_long_replacement_is_a_later_attempt() {
    let settings = TierSettings { object_bytes: 500, ..scrubbing() };
    let mut tiered = Tiered::with_objects(1, 4).await.restart_scrubbing(settings).await;
    tiered.lose(1, Loss::Missing);
    let replaced = tiered.committed_tier().newest_key();
    tiered.complete_pass().await;
    let directory = Directory::new(&tiered.replicas.image.cluster_id, tiered.partition().tp());
    let listed = list_directory(&tiered.bucket, &directory).await.unwrap().objects;
    let latest: Vec<_> = listed.iter().take(2).map(|object| Some(object.key.to_string())).collect();
    assert_eq!((listed.len(), latest), (8, vec![tiered.committed_tier().newest_key(), replaced]));

    // The next replacement continues the first one, and not the objects that it has replaced.
    tiered.bucket.with_objects(|objects| objects.remove(&listed[0].key.to_string()));
    tiered.complete_pass().await;
    assert_eq!(tiered.losses(), (2, 0));
    tiered.assert_bucket_has(0..5).await;
}

#[tokio::test(start_paused = true)]
async fn the_replacement_of_a_replacement_does_not_bring_the_first_loss_back() {
    for (loss, replacements) in [(Loss::CorruptLastBlock, 1), (Loss::Missing, 2)] {
        let mut tiered = Tiered::with_objects(1, 3).await;
        tiered.lose(1, Loss::CorruptBlock);
        tiered.complete_pass().await;
        let newest = tiered.committed_tier().newest_key().unwrap();
        tiered.lose(tiered.objects().keys().position(|key| *key == newest).unwrap(), loss);
        // The next leader has no footer in its cache. It continues a pass at the last offset, and begins no other.
        let remaining = Some(Offset::new(3)..Offset::new(4));
        tiered.change_tier(|tier| tier.scrub.as_mut().unwrap().remaining = remaining).await;
        let mut tiered = tiered.restart_scrubbing(tier_settings()).await;
        tiered.settle().await;
        tiered.settle().await;
        assert_eq!(tiered.losses(), (replacements, 0), "{loss:?}");
        tiered.assert_bucket_has(0..4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_replacement_continues_after_a_failed_upload() {
    let settings = TierSettings { object_bytes: 500, ..scrubbing() };
    let mut tiered = Tiered::with_objects(1, 4).await.restart_scrubbing(settings).await;
    tiered.lose(1, Loss::Missing);
    tiered.bucket.set_faults(BucketFaults { latency: Duration::from_millis(50), ..BucketFaults::default() });
    tiered.commit_until(|tiered| tiered.objects().len() > 4).await;
    tiered.bucket.set_faults(DOWN);
    let puts = tiered.bucket.calls(Operation::PutObject);
    tiered.commit_until(|tiered| tiered.bucket.calls(Operation::PutObject) > puts + 1).await;
    assert_eq!(tiered.status().problem.unwrap().kind, TierProblemKind::Unreachable);
    tiered.bucket.set_faults(BucketFaults::default());
    tiered.complete_pass().await;
    assert_eq!((tiered.losses(), tiered.objects().len()), ((1, 0), 8));
    tiered.assert_bucket_has(0..5).await;
}

#[tokio::test(start_paused = true)]
async fn a_replacement_expires_like_the_objects_that_it_has_replaced() {
    let mut tiered = Tiered::with_objects(1, 2).await;
    tiered.delete_objects_before(1).await;
    tiered.lose(0, Loss::CorruptBlock);
    tiered.complete_pass().await;
    assert_eq!(tiered.object_ends(), [2, 3, 3]);
    tiered.delete_objects_before(3).await;
    assert_eq!((tiered.object_ends(), tiered.progress()), (vec![], None));
}

#[tokio::test(start_paused = true)]
async fn an_object_without_local_records_is_reported_by_each_leader_until_it_is_back() {
    let mut tiered = Tiered::with_objects(3, 2).await;
    let intact = tiered.objects();
    tiered.lose(3, Loss::Missing);
    let key = tiered.lose(1, Loss::CorruptBlock);
    tiered.complete_pass().await;
    assert_eq!(tiered.losses(), (1, 1), "the pass goes on, and replaces the later object");
    tiered.wait_for_report(&key).await;
    tiered.configure(&[("local.retention.ms", "0")]).await;
    assert_eq!(tiered.status().local_start.get(), 5, "the log has nothing of the lost object");

    let mut tiered = tiered.restart_scrubbing(TierSettings { scrub_interval_ms: 60_000, ..tier_settings() }).await;
    tiered.wait_for_report(&key).await;
    tiered.bucket.with_objects(|objects| objects.extend(intact));
    let mut tiered = tiered.restart_scrubbing(scrubbing()).await;
    tiered.commit_until(|tiered| tiered.progress().unwrap().lost.is_none()).await;
    assert_eq!(tiered.status().problem, None);
}

#[tokio::test(start_paused = true)]
async fn the_last_copy_stays_until_the_lost_object_before_it_is_discarded() {
    let mut tiered = Tiered::with_objects(2, 2).await;
    tiered.lose(2, Loss::Missing);
    let key = tiered.lose(1, Loss::Missing);
    tiered.complete_pass().await;
    tiered.wait_for_report(&key).await;
    tiered.configure(&[("local.retention.ms", "0")]).await;
    assert_eq!((tiered.losses(), tiered.status().local_start.get()), ((0, 2), 2));
    tiered.delete_before(2).await;
    tiered.commit_until(|tiered| tiered.losses().0 == 1 && tiered.status().problem.is_none()).await;
    tiered.assert_bucket_has(2..4).await;
}

#[tokio::test(start_paused = true)]
async fn the_last_copy_stays_until_it_is_uploaded_although_the_objects_before_it_are_back() {
    let mut tiered = Tiered::with_objects(3, 2).await;
    tiered.lose(3, Loss::CorruptBlock);
    let without_replacement = tiered.objects();
    tiered.lose(2, Loss::Missing);
    tiered.lose(0, Loss::Missing);
    tiered.complete_pass().await;
    tiered.configure(&[("local.retention.ms", "0")]).await;
    assert_eq!(tiered.losses(), (0, 3));
    // Retention runs between any two calls to the bucket.
    tiered.bucket.set_faults(BucketFaults { latency: Duration::from_millis(50), ..BucketFaults::default() });
    tiered.bucket.with_objects(|objects| objects.extend(without_replacement));
    tiered.commit_until(|tiered| tiered.local_start() > 3).await;
    assert_eq!((tiered.losses(), tiered.progress().unwrap().lost), ((1, 3), None));
    tiered.assert_bucket_has(0..5).await;
}

#[tokio::test(start_paused = true)]
async fn the_last_copy_stays_after_a_restart_and_on_a_follower() {
    let mut tiered = Tiered::with_objects(2, 2).await;
    tiered.lose(2, Loss::Missing);
    tiered.lose(1, Loss::Missing);
    tiered.complete_pass().await;
    tiered.configure(&[("local.retention.ms", "0")]).await;
    let mut tiered = tiered.restart().await;
    assert_eq!(tiered.local_start(), 2);
    tiered.step_down().await;
    assert_eq!(tiered.local_start(), 2);
    tiered.change_tier(|tier| tier.scrub.as_mut().unwrap().lost = None).await;
    assert_eq!(tiered.local_start(), 4);
}

#[tokio::test(start_paused = true)]
async fn local_retention_is_suspended_during_a_replacement_unless_the_scrubber_is_off() {
    for (scrub_interval_ms, local_start) in [(60_000, 1), (0, 3)] {
        let mut tiered = Tiered::with_objects(1, 2).await;
        tiered.lose(1, Loss::Missing);
        tiered.commit_until(|tiered| tiered.progress().is_some_and(|progress| progress.lost.is_some())).await;
        assert_eq!(tiered.losses(), (0, 0));
        let mut tiered = tiered.restart_with(TierSettings { scrub_interval_ms, ..tier_settings() }).await;
        tiered.configure(&[("local.retention.ms", "0")]).await;
        assert_eq!(tiered.local_start(), local_start);
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_the_store_delays_the_pass_and_is_no_loss() {
    let mut tiered = Tiered::with_objects(1, 1).await;
    tiered.complete_pass().await;
    let before = tiered.objects();
    tiered.bucket.set_faults(DOWN);
    tiered.commit_until(|tiered| tiered.partition().tier_scrub_age() > 2 * INTERVAL).await;
    tiered.bucket.set_faults(BucketFaults::default());
    tiered.settle().await;
    assert!(tiered.partition().tier_scrub_age() < 2 * INTERVAL);
    assert_eq!((tiered.losses(), tiered.objects()), ((0, 0), before));
}

#[tokio::test(start_paused = true)]
async fn an_object_is_not_lost_if_it_has_expired_in_metadata_that_the_leader_lacks() {
    let mut tiered = Tiered::with_objects(2, 0).await;
    tiered.commit_until(|tiered| tiered.progress().is_some()).await;
    let partition = tiered.partition().tp();
    let state = TierState { start: Offset::new(1), ..tiered.committed_tier() };
    tiered.replicas.replay(Record::TierChanged { partition, state });
    tiered.lose(0, Loss::Missing);
    tiered.complete_pass().await;
    assert_eq!(tiered.losses(), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_read_only_broker_and_a_restored_topic_report_a_loss_and_write_nothing() {
    let read_only = TierSettings { read_only: true, ..scrubbing() };
    let mut tiered = Tiered::with_objects(1, 2).await.restart_scrubbing(read_only).await;
    let copy = tiered.restore(tiered.partition().tp(), tiered.committed_tier()).await;
    let key = tiered.lose(1, Loss::CorruptBlock);
    let before = tiered.objects();
    tiered.wait_for_report(&key).await;
    assert_eq!(tiered.objects(), before);

    let mut tiered = tiered.restart_scrubbing(scrubbing()).await;
    let problem = |tiered: &Tiered| tiered.replicas.partition(copy).tier_status()?.problem;
    tiered.commit_until(|tiered| tiered.losses().0 == 1 && problem(tiered).is_some()).await;
    assert!(problem(&tiered).unwrap().message.contains(&key));
    assert_eq!(tiered.objects().len(), before.len() + 1, "only the source has uploaded");
}

#[tokio::test(start_paused = true)]
async fn a_pass_ends_although_no_leader_lives_long_enough_for_it() {
    let mut tiered = Tiered::with_objects(0, 1).await;
    for _ in 0..7 {
        tiered.upload_record().await;
    }
    // The pauses of a pass take half of the interval. With these reads it takes three times as long.
    tiered.bucket.set_faults(BucketFaults { latency: INTERVAL / 16, ..BucketFaults::default() });
    tiered.commit_until(|tiered| tiered.progress().is_some()).await;
    let began_at = tiered.progress().unwrap().began_at;
    let has_ended = |tiered: &Tiered| tiered.progress().unwrap().verified_at > began_at;
    let mut leaders = 0;
    while !has_ended(&tiered) {
        leaders += 1;
        assert!(leaders < 5);
        tiered = tiered.restart_scrubbing(scrubbing()).await;
        let end = tokio::time::Instant::now() + INTERVAL;
        tiered.commit_until(|tiered| has_ended(tiered) || tokio::time::Instant::now() >= end).await;
    }
    assert!(leaders > 1);
}

#[tokio::test(start_paused = true)]
async fn a_missing_object_is_replaced_between_two_passes_if_its_records_leave_the_disk_next() {
    let mut tiered = Tiered::with_objects(1, 0).await.restart_scrubbing(tier_settings()).await;
    for _ in 0..3 {
        tiered.settle().await;
    }
    let verified = (tiered.progress().unwrap(), tiered.metrics().scrubbed_bytes.get());
    assert_eq!(verified.0.remaining, None);
    tiered.configure(&[("local.retention.bytes", "1000000")]).await;
    tiered.upload_record().await;
    tiered.upload_record().await;
    tiered.lose(1, Loss::Missing);
    tiered.settle().await;
    tiered.settle().await;
    assert_eq!((tiered.progress().unwrap(), tiered.metrics().scrubbed_bytes.get()), verified);
    assert_eq!(tiered.losses(), (1, 0));
    tiered.assert_bucket_has(0..3).await;
}
