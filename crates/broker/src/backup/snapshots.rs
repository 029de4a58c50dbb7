//! Uploads snapshots of the partitions with `backup.enable=true`, and loads them into restored partitions.
//!
//! A snapshot is one object with a whole log. The number in its key is the time of its upload, in milliseconds.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use highwater_metadata::{NodeCommand, TierObject};
use highwater_replica::every;
use highwater_replica::partition::Partition;
use highwater_tier::{
    BucketError, Directory, EndState, Footer, ObjectKey, ObjectPlan, ObjectRef, ObjectWriter, TierError,
};
use highwater_types::{LeaderEpoch, Offset, TimestampMs, TopicId, TopicPartition};

use super::divergence::find_unreplaced;
use super::{BackupContext, BackupTask};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const UPLOAD_PAUSE_MAX: Duration = Duration::from_secs(600);
const LOAD_PAUSE_MAX: Duration = Duration::from_secs(10);
const LOADS_MAX: usize = 8;

/// All failures here are treated alike: they are shown, and the attempt is repeated.
type Attempt<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The newest snapshot of a partition.
#[derive(Clone)]
pub(super) struct Newest {
    pub offsets: Range<Offset>,
    pub uploaded_at: TimestampMs,
}

impl Newest {
    fn of(footer: &Footer) -> Self {
        Self { offsets: footer.tier_start()..footer.end(), uploaded_at: footer.uploaded_at() }
    }

    /// A partition's first records are due immediately. A snapshot from the future, by a wrong clock, delays nothing
    /// for long.
    fn is_outdated(&self, offsets: &Range<Offset>, now: TimestampMs, interval_ms: u64) -> bool {
        self.offsets != *offsets
            && (self.offsets.end == Offset::ZERO || now.get().abs_diff(self.uploaded_at.get()) >= interval_ms)
    }
}

/// Moves the snapshots that a clone may have uploaded behind the later ones. A clone has later leader epochs than its
/// original.
pub(super) fn put_shared_last(snapshots: &mut [ObjectRef], shared_until: Option<TimestampMs>) {
    snapshots.sort_by_key(|snapshot| Some(TimestampMs::new(snapshot.key.number as i64)) <= shared_until);
}

/// Uploads the snapshots that are due, one at a time.
pub(super) async fn run_uploads(context: BackupContext) {
    let interval = Duration::from_millis(context.tiering.settings.snapshot_interval_ms);
    let mut ticks = every(CHECK_INTERVAL.min(interval));
    // `None`: the bucket has to be asked. That is done once in each leader epoch.
    let mut known: BTreeMap<(TopicPartition, LeaderEpoch), Option<Newest>> = BTreeMap::new();
    let mut image = context.partitions.image();
    loop {
        ticks.tick().await;
        let mut led = BTreeMap::new();
        context.partitions.for_each(|one| led.extend(one.snapshot_offsets().map(|found| (one.tp(), found)))).await;
        let before = std::mem::replace(&mut image, context.partitions.image());
        // A change of the topic may have turned backups off and on again, which purges the snapshots.
        let is_unchanged = |tp: &TopicPartition| {
            before.topic(tp.topic).zip(image.topic(tp.topic)).is_some_and(|(old, new)| Arc::ptr_eq(old, new))
        };
        known.retain(|(tp, epoch), _| is_unchanged(tp) && led.get(tp).is_some_and(|(current, _)| current == epoch));
        context.status.forget(|task| matches!(task, BackupTask::Snapshot(tp) if !led.contains_key(&tp)));
        context.status.own_snapshots.lock().retain(|term, _| known.contains_key(term));
        for (tp, (epoch, offsets)) in led {
            let is_wanted = context.status.wanted_snapshots.lock().contains(&tp);
            if is_wanted || context.status.may_try(BackupTask::Snapshot(tp), UPLOAD_PAUSE_MAX.min(interval)) {
                let result = context.back_up(tp, offsets, is_wanted, known.entry((tp, epoch)).or_default()).await;
                context.status.wanted_snapshots.lock().remove(&tp);
                context.status.note(BackupTask::Snapshot(tp), result.map_err(|error| error.to_string()));
            }
        }
    }
}

/// Loads the snapshots of the restored partitions that this broker is to lead.
pub(super) async fn run_loads(context: BackupContext) {
    let mut ticks = every(CHECK_INTERVAL);
    loop {
        ticks.tick().await;
        let mut waiting = BTreeMap::new();
        for (topic, origin) in &context.partitions.image().backups.origins {
            for (partition, snapshot) in &origin.snapshots {
                let found = context.partitions.find(TopicPartition::new(*topic, *partition)).ok();
                let found = found.filter(|partition| partition.next_snapshot_offset().is_some());
                waiting
                    .extend(found.map(|partition| (BackupTask::Load(partition.tp()), (partition, snapshot.clone()))));
            }
        }
        context.status.forget(|task| matches!(task, BackupTask::Load(_)) && !waiting.contains_key(&task));
        waiting.retain(|task, _| context.status.may_try(*task, LOAD_PAUSE_MAX));
        let context = &context;
        let loads = stream::iter(waiting).for_each_concurrent(LOADS_MAX, |(task, (partition, snapshot))| async move {
            context.status.note(task, context.load(&partition, &snapshot).await.map_err(|error| error.to_string()));
        });
        loads.await;
    }
}

impl BackupContext {
    /// Lists the snapshots of a partition, the newest first.
    pub(super) async fn list_snapshots(&self, directory: &Directory) -> Result<Vec<ObjectRef>, BucketError> {
        let listed = self.bucket().list(directory.as_str()).await?.into_iter();
        let mut objects: Vec<_> = listed
            .filter_map(|listed| Some(ObjectRef { key: listed.key.parse().ok()?, bytes: listed.bytes }))
            .collect();
        objects.sort_by_key(|object| Reverse(object.key.attempt()));
        Ok(objects)
    }

    /// Returns the time of a topic's last snapshot, or of the last one `before` a time.
    pub(super) async fn last_snapshot_at(
        &self,
        cluster_id: &str,
        topic: TopicId,
        before: Option<TimestampMs>,
    ) -> Result<Option<TimestampMs>, BucketError> {
        let listed = self.bucket().list(&format!("{}/snapshots", Directory::of_topic(cluster_id, topic))).await?;
        let keys = listed.into_iter().filter_map(|listed| listed.key.parse::<ObjectKey>().ok());
        let times = keys.map(|key| TimestampMs::new(key.number as i64));
        Ok(times.filter(|at| before.is_none_or(|before| *at < before)).max())
    }

    /// Uploads a snapshot if one is due, or wanted by a flush. A restored partition then releases the snapshot of its
    /// source.
    async fn back_up(
        &self,
        tp: TopicPartition,
        offsets: Range<Offset>,
        is_wanted: bool,
        newest: &mut Option<Newest>,
    ) -> Attempt {
        let now = self.clock.cluster_timestamp();
        let interval_ms = self.tiering.settings.snapshot_interval_ms;
        let image = self.link.image();
        // Once a clone is gone, a new snapshot hides those that may be its own.
        let distrusted_until = image.backups.clone_gone_at().filter(|at| *at < now);
        let is_current = |newest: &Newest| {
            Some(newest.uploaded_at) > distrusted_until && !newest.is_outdated(&offsets, now, interval_ms)
        };
        let is_due = |newest: &Option<Newest>| is_wanted || !newest.as_ref().is_some_and(is_current);
        if is_due(newest) {
            let directory = Directory::of_snapshots(&image.cluster_id, tp);
            let mut earlier = self.list_snapshots(&directory).await?;
            put_shared_last(&mut earlier, image.backups.shared_until());
            if let Some(object) = earlier.first().filter(|_| newest.is_none()) {
                match Footer::read(self.bucket(), object).await {
                    Ok(footer) => *newest = Some(Newest::of(&footer)),
                    Err(TierError::Bucket(error)) => return Err(error.into()),
                    Err(error) => tracing::warn!(partition = %tp, %error, "replacing a snapshot that can't be read"),
                }
            }
            if is_due(newest) {
                let footer = self.upload(tp, directory, earlier.first()).await?;
                *newest = Some(Newest::of(&footer));
                let term = (tp, footer.object().key.leader_epoch);
                self.status.own_snapshots.lock().insert(term, Newest::of(&footer));
                self.delete_replaced(tp, &earlier).await?;
            }
        }
        if self.link.image().source_snapshot(tp).is_some() {
            self.link.execute(NodeCommand::ReleaseSnapshot(tp)).await.map_err(|error| error.message)?;
        }
        Ok(())
    }

    async fn upload(&self, tp: TopicPartition, directory: Directory, previous: Option<&ObjectRef>) -> Attempt<Footer> {
        let topic = self.link.image().topic(tp.topic).ok_or("the topic is deleted")?.name.clone();
        let partition = self.partitions.find(tp)?;
        let mut reader = partition.begin_snapshot()?;
        let (Range { start: tier_start, end }, leader_epoch) = (reader.offsets.clone(), reader.leader_epoch);
        let uploaded_at = self.clock.cluster_timestamp();
        let number = previous.map_or(0, |previous| previous.key.number.saturating_add(1));
        let number = number.max(uploaded_at.get().max(0).unsigned_abs());
        let key = ObjectKey { directory, end, leader_epoch, number, nonce: self.entropy.next_u64() };
        let mut block = reader.next_block().await?;
        let start = block.as_ref().map_or(tier_start, |(base_offset, _)| *base_offset);
        let plan = ObjectPlan { key, topic, start, tier_start, uploaded_at };
        let mut writer = ObjectWriter::begin(Arc::clone(&self.tiering.bucket), plan, None)?;
        while let Some((_, batches)) = block {
            writer = writer.append(batches, &[]).await?;
            block = reader.next_block().await?;
        }
        // The purge may be over by now, and nobody would delete the object.
        partition.snapshot_offsets().ok_or("the partition has another leader, or is not backed up any more")?;
        let footer = writer.finish(EndState { epochs: reader.finish(), ..EndState::default() }).await?;
        self.tiering.metrics.uploads.inc();
        self.tiering.metrics.uploaded_bytes.add(footer.object().bytes);
        Ok(footer)
    }

    /// Deletes of the `earlier` snapshots those that were replaced at least `tier.delete_delay_ms` ago. The newest of
    /// them stays, because a restore may be loading it. So does one with records that the log has lost.
    async fn delete_replaced(&self, tp: TopicPartition, earlier: &[ObjectRef]) -> Result<(), BucketError> {
        if earlier.len() < 2 || !self.tiering.may_delete(&self.link.image(), tp.topic).await? {
            return Ok(());
        }
        let unreplaced = find_unreplaced(self.bucket(), earlier).await?;
        let now = self.clock.expiry_time().get().max(0).unsigned_abs();
        for (successor, replaced) in earlier.iter().zip(earlier.iter().skip(1)) {
            if successor.key.number.saturating_add(self.tiering.settings.delete_delay_ms) <= now
                && !unreplaced.contains(&replaced.key)
                && self.partitions.confirm_deletion().await
                && !self.link.image().is_snapshot_in_use(&replaced.key.to_string())
            {
                self.bucket().delete(&replaced.key.to_string()).await?;
                self.tiering.metrics.deleted_objects.inc();
            }
        }
        Ok(())
    }

    /// Appends what the log lacks of `snapshot`. Ends early if another broker is to lead.
    async fn load(&self, partition: &Arc<Partition>, snapshot: &TierObject) -> Attempt {
        let footer =
            Footer::read(self.bucket(), &ObjectRef { key: snapshot.key.parse()?, bytes: snapshot.bytes }).await?;
        while let Some(next) = partition.next_snapshot_offset() {
            let batches =
                if next < footer.tier_start() { Vec::new() } else { footer.read_batches(self.bucket(), next).await? };
            partition.append_snapshot(footer.tier_start(), &batches)?;
        }
        Ok(())
    }
}
