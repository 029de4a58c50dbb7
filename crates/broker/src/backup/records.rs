//! Finds the objects from which a partition is restored, and checks them.

use std::cmp::Reverse;

use highwater_metadata::{RestoredHistory, TierObject, TierState};
use highwater_replica::tier_object;
use highwater_tier::{
    Directory, Footer, IntactRange, Listing, ObjectKey, ObjectRef, Tier, TierCheck, TierError, list_directory,
};
use highwater_types::backup::RestoreOptions;
use highwater_types::{PartitionId, RequestError, TimestampMs, TopicPartition, utc};

use super::divergence::find_unreplaced;
use super::restore_topic::Source;
use super::snapshots::put_shared_last;
use super::{BackupContext, bucket_error, tier_error};

/// Records that have been due to expire for less than this time would have been deleted by a running source as well.
const EXPIRY_GRACE_MS: u64 = 3_600_000;

/// The search for the records of one partition.
pub(super) struct RecordSearch<'a> {
    context: &'a BackupContext,
    options: &'a RestoreOptions,
    source: &'a Source,
    /// The partition in the source cluster, and its state in the catalog.
    tp: TopicPartition,
    in_catalog: &'a TierState,
    /// The partition's name for messages, such as `orders-3`.
    name: String,
    /// The state to restore.
    pub state: TierState,
    pub history: RestoredHistory,
    pub warnings: Vec<String>,
}

impl<'a> RecordSearch<'a> {
    pub fn new(
        context: &'a BackupContext,
        options: &'a RestoreOptions,
        source: &'a Source,
        topic: &str,
        index: usize,
    ) -> Self {
        let in_catalog = &source.topic.partitions[index];
        Self {
            context,
            options,
            source,
            tp: TopicPartition::new(source.topic.id, PartitionId::new(index as u32)),
            in_catalog,
            name: format!("{topic}-{index}"),
            state: TierState { start: in_catalog.start, ..TierState::empty_in(in_catalog.leader_epoch) },
            history: RestoredHistory::default(),
            warnings: Vec::new(),
        }
    }

    /// Finds the tier. `retention_ms` is that of the restored topic.
    pub async fn find_tier(&mut self, retention_ms: Option<u64>) -> Result<(), RequestError> {
        let directory = Directory::new(&self.source.catalog.cluster_id, self.tp);
        let listed = list_directory(self.context.bucket(), &directory).await;
        let Listing { start, mut objects, expired } = listed.map_err(bucket_error)?;
        objects.extend(expired.into_iter().chain(self.list_borrowed(&directory).await?));
        self.add_catalog_object(&mut objects)?;
        self.state.start = self.state.start.max(start);
        let (objects, expired) = objects.into_iter().partition(|object| object.key.end > self.state.start);
        let mut range = self.find_unexpired(&directory, objects).await?;
        // The source has deleted records since the catalog, and no gap lies between those and the others.
        if self.options.before.is_some()
            && self.in_catalog.start < self.state.start
            && range.as_ref().is_none_or(|range| range.gap.is_none())
        {
            range = self.add_deleted(range, expired).await?;
        }
        let Some(IntactRange { start, newest, directories, .. }) = range else { return Ok(()) };
        (self.state.start, self.state.newest) = (start, Some(tier_object(&newest)));
        self.history.writers = directories.iter().filter_map(Directory::topic).collect();
        self.measure(Tier { start, newest: newest.object() }, retention_ms).await
    }

    /// Returns the objects before the catalog's newest one, if another topic has written that. They end the tier if it
    /// is lost.
    async fn list_borrowed(&self, own: &Directory) -> Result<Vec<ObjectRef>, RequestError> {
        let newest = self.in_catalog.newest_key().and_then(|key| key.parse::<ObjectKey>().ok());
        let Some(newest) = newest.filter(|key| key.directory != *own) else { return Ok(Vec::new()) };
        let listing = list_directory(self.context.bucket(), &newest.directory).await.map_err(bucket_error)?;
        let objects = listing.objects.into_iter().chain(listing.expired);
        Ok(objects.filter(|object| object.key.attempt() < newest.attempt() && object.key.end < newest.end).collect())
    }

    /// Returns the records that the source has not deleted. Fails if some are lost, unless the operator accepts that.
    async fn find_unexpired(
        &mut self,
        directory: &Directory,
        objects: Vec<ObjectRef>,
    ) -> Result<Option<IntactRange>, RequestError> {
        let objects = self.skip_foreign_objects(objects).await?;
        let Some(footer) = self.read_first_intact(objects).await? else { return Ok(None) };
        // A restored source can start before the topic that has written the object.
        if footer.object().key.directory == *directory {
            self.state.start = self.state.start.max(footer.tier_start());
        }
        let start = self.state.start;
        let end = footer.end();
        let mut check = TierCheck::new(self.context.bucket(), start);
        let last = check.range_ending_with(footer).await.map_err(bucket_error)?;
        let Some(gap) = last.gap.clone() else { return Ok(Some(last)) };
        let mut first = None;
        while let Some(earlier) = check.range_before(first.as_ref().unwrap_or(&last)).await.map_err(bucket_error)? {
            first = Some(earlier);
        }
        let describe = |range: &IntactRange| format!("with only the offsets {}..{}", range.start, range.newest.end());
        let (chosen, other) = match first {
            Some(first) if self.options.end_before_gap => (first, String::new()),
            Some(first) => (last, format!(" (--end-before-gap restores it {} instead)", describe(&first))),
            None => (last, String::new()),
        };
        self.accept_loss(gap, &format!("{} of {start}..{end}{other}", describe(&chosen)))?;
        Ok(Some(chosen))
    }

    /// Extends `unexpired` back to the catalog's start, as far as the bucket has the `expired` objects.
    ///
    /// Example: the catalog has the offsets 0..40. A wrong retention deleted 0..45, and the source now has 45..50.
    /// After the objects are undeleted, the result is 0..50. If the tier was empty for a while, the object at 45 may
    /// not name its predecessor. The result is then 0..45, because the operator has asked for the records of the
    /// catalog's time.
    async fn add_deleted(
        &mut self,
        unexpired: Option<IntactRange>,
        expired: Vec<ObjectRef>,
    ) -> Result<Option<IntactRange>, RequestError> {
        let bucket = self.context.bucket();
        let start = self.in_catalog.start;
        let mut newest = unexpired.map(|range| range.newest);
        for object in expired.iter().filter(|object| object.key.end > start) {
            if newest.is_none() {
                newest = self.read_unless_lost(object).await?;
            }
        }
        let mut check = TierCheck::new(bucket, start);
        let mut ranges = Vec::new();
        if let Some(newest) = newest {
            ranges.push(check.range_ending_with(newest).await.map_err(bucket_error)?);
        }
        let has_old_records = |range: &IntactRange| range.start == start || range.start < self.in_catalog.end();
        while let Some(later) = ranges.last().filter(|range| !has_old_records(range))
            && let Some(earlier) = check.range_before(later).await.map_err(bucket_error)?
        {
            ranges.push(earlier);
        }
        let name = &self.name;
        let end = ranges.first().map_or(start, |range| range.newest.end()).max(self.state.start);
        let chosen = ranges.pop_if(|range| has_old_records(range)).or_else(|| ranges.into_iter().next());
        let found = chosen.as_ref().map_or(end..end, |range| range.start..range.newest.end());
        if start < found.start {
            self.warnings.push(format!(
                "{name} is missing the offsets {start}..{}, which were deleted after that time. To get them, undelete \
                 their objects from the bucket's versions, and restore again",
                found.start
            ));
        }
        if found.end < end {
            let lacks = format!(
                "{name} is missing the later offsets {}..{end}. Those that were uploaded need another restore, with a \
                 later --before or with none",
                found.end
            );
            if self.options.own && !self.options.accept_loss {
                return Err(RequestError::invalid(format!("{lacks}. Omit --own, or discard them with --accept-loss")));
            }
            self.warnings.push(lacks);
        }
        Ok(chosen)
    }

    fn shared_until(&self) -> Option<TimestampMs> {
        self.source.catalog.registration.as_ref()?.shared_until
    }

    /// Leaves out the latest of `objects` while they are of another history than the catalog: that of a clone, or that
    /// after a rollback of all disks. The catalog knows all of the source's own objects from the time of a clone.
    async fn skip_foreign_objects(&mut self, mut objects: Vec<ObjectRef>) -> Result<Vec<ObjectRef>, RequestError> {
        let is_known = |object: &ObjectRef| Some(object.key.to_string()) == self.in_catalog.newest_key();
        let known = objects.iter().find(|object| is_known(object));
        let mut skipped = 0;
        for object in objects.iter().take_while(|object| !is_known(object)) {
            match self.read_unless_lost(object).await? {
                Some(footer) if self.contradicts_catalog(&footer) || self.bypasses(&footer, known).await? => {
                    skipped += 1
                }
                Some(_) | None => break,
            }
        }
        if skipped > 0 {
            self.warnings.push(format!(
                "{} is restored without {skipped} object(s) that do not continue the catalog, as after a clone or a \
                 rollback",
                self.name
            ));
        }
        Ok(objects.split_off(skipped))
    }

    fn contradicts_catalog(&self, footer: &Footer) -> bool {
        let contradicts = |known: &TierObject| {
            let epoch = footer.epochs().epoch_at(known.end.plus(-1));
            footer.end() < known.end || epoch.is_some_and(|epoch| epoch != known.last_epoch)
        };
        Some(footer.uploaded_at()) <= self.shared_until() || self.in_catalog.newest.as_ref().is_some_and(contradicts)
    }

    /// Returns whether the tier that ends with `footer` has another object in the place of the catalog's newest one.
    /// Epochs can't show that, because a cluster uses them again after a rollback. In one history, only a lost object
    /// and those after it are replaced.
    async fn bypasses(&self, footer: &Footer, known: Option<&ObjectRef>) -> Result<bool, RequestError> {
        let Some(known) = known else { return Ok(false) };
        let tier = Tier { start: footer.tier_start(), newest: footer.object() };
        match self.context.tiering.reader.load(&tier, known.key.end.plus(-1)).await {
            Ok(found) if found.is_replacement() => Ok(false),
            Ok(found) => Ok(found.object().key != known.key && self.read_unless_lost(known).await?.is_some()),
            Err(error @ TierError::Bucket(_)) => Err(tier_error(error)),
            // The offset has expired, or the check of the whole tier reports the fault.
            Err(_) => Ok(false),
        }
    }

    /// Finds the size of `tier`, and warns of its records that expire immediately.
    async fn measure(&mut self, tier: Tier, retention_ms: Option<u64>) -> Result<(), RequestError> {
        // Both searches read the footers of the oldest objects, which may be corrupt.
        let measured = async {
            let bytes = self.context.tiering.reader.size(&tier).await?;
            Ok((bytes, self.find_expiry(&tier, retention_ms).await?))
        };
        let (bytes, expiry) = match measured.await {
            Ok(measured) => measured,
            Err(error) => return self.accept_loss(error, "with that object, whose records can't be read"),
        };
        self.state.bytes = bytes;
        let Some((message, is_overdue)) = expiry else { return Ok(()) };
        self.history.was_overdue = is_overdue;
        if is_overdue && self.options.own && !self.options.configs.contains_key("retention.ms") {
            let advice = "state the retention to confirm or avoid that, as in -c retention.ms=-1, or omit --own";
            return Err(RequestError::invalid(format!("{message}, and would be deleted from the bucket; {advice}")));
        }
        self.warnings.push(message);
        Ok(())
    }

    /// Describes the records that expire immediately, and says whether some of them are long overdue.
    async fn find_expiry(&self, tier: &Tier, retention_ms: Option<u64>) -> Result<Option<(String, bool)>, TierError> {
        let Some(retention_ms) = retention_ms else { return Ok(None) };
        let now = self.context.clock.expiry_time();
        let reader = &self.context.tiering.reader;
        let start_at_age =
            |age_ms| reader.start_by_time(tier, TimestampMs::new(now.get().saturating_sub_unsigned(age_ms)), now);
        let kept = start_at_age(retention_ms).await?;
        if kept == tier.start {
            return Ok(None);
        }
        let is_overdue =
            start_at_age(retention_ms.saturating_add(EXPIRY_GRACE_MS.min(retention_ms))).await? > tier.start;
        let offsets = format!("the offsets {}..{kept} of {}", tier.start, self.name);
        let queue_starts = self.source.catalog.groups().filter(|group| group.is_queue).flat_map(|queue| &queue.offsets);
        let needed = queue_starts.filter(|(tp, ..)| *tp == self.tp).map(|(_, start, _)| *start).min();
        let message = match needed.filter(|needed| *needed < kept) {
            Some(needed) => format!(
                "{offsets} are past retention.ms={retention_ms}. Those from {} on wait for a queue if `restore \
                 cluster` restores it. All others expire immediately",
                needed.max(tier.start)
            ),
            None => format!("{offsets} expire immediately by retention.ms={retention_ms}"),
        };
        Ok(Some((message, is_overdue)))
    }

    /// Finds the newest snapshot.
    pub async fn find_snapshot(&mut self) -> Result<(), RequestError> {
        let directory = Directory::of_snapshots(&self.source.catalog.cluster_id, self.tp);
        let mut objects = self.context.list_snapshots(&directory).await.map_err(bucket_error)?;
        self.add_catalog_object(&mut objects)?;
        let before = self.options.before.map_or(u64::MAX, |before| before.get().max(0).unsigned_abs());
        objects.retain(|object| object.key.number < before);
        put_shared_last(&mut objects, self.shared_until());
        self.warn_of_lost_records(&objects).await?;
        match self.read_first_intact(objects).await? {
            Some(footer) => {
                (self.state.start, self.state.newest) = (footer.tier_start(), Some(tier_object(&footer)));
                self.history.writers.extend(footer.object().key.directory.topic());
            }
            None if self.options.accept_loss => {
                self.warnings.push(format!("{} has no snapshot, and is empty", self.name))
            }
            None => {
                let name = &self.name;
                let directory = directory.as_str();
                let when = self.options.before.map(|before| format!(" from before {}", utc::format(before.get())));
                let when = when.unwrap_or_default();
                let message =
                    format!("{name} has no snapshot{when} in {directory}; --accept-loss restores it without records");
                return Err(RequestError::invalid(message));
            }
        }
        Ok(())
    }

    /// Warns of the older `snapshots` with records that the newest one lacks.
    async fn warn_of_lost_records(&mut self, snapshots: &[ObjectRef]) -> Result<(), RequestError> {
        let unreplaced = find_unreplaced(self.context.bucket(), snapshots).await.map_err(bucket_error)?;
        let limit = if self.options.own { ", until --own has purged it" } else { "" };
        for (successor, older) in snapshots.iter().zip(snapshots.iter().skip(1)) {
            if unreplaced.iter().skip(1).any(|key| *key == older.key) {
                let name = &self.name;
                let end = older.key.end;
                let time = utc::format(successor.key.number as i64);
                self.warnings.push(format!(
                    "{name} is missing records that its source has lost, as in an unclean election. An older snapshot \
                     has them, up to offset {end}; --before {time} selects it{limit}"
                ));
            }
        }
        Ok(())
    }

    async fn read_unless_lost(&self, object: &ObjectRef) -> Result<Option<Footer>, RequestError> {
        match Footer::read(self.context.bucket(), object).await {
            Err(TierError::Missing(_) | TierError::Corrupt { .. }) => Ok(None),
            read => read.map(Some).map_err(tier_error),
        }
    }

    /// Adds the catalog's newest object to the listed ones, the latest attempt first. A listing lacks it if it is
    /// lost, or if the source was itself restored and has not uploaded since.
    fn add_catalog_object(&mut self, objects: &mut Vec<ObjectRef>) -> Result<(), RequestError> {
        if let Some(newest) = &self.in_catalog.newest {
            let key = newest.key.parse().map_err(|error| RequestError::invalid(format!("{}: {error}", self.name)))?;
            objects.retain(|object| object.key != key);
            objects.push(ObjectRef { key, bytes: newest.bytes });
        }
        objects.sort_by_key(|object| Reverse((object.key.attempt(), object.key.end)));
        let epochs = objects.iter().map(|object| object.key.leader_epoch);
        self.state.leader_epoch = epochs.fold(self.state.leader_epoch, Ord::max);
        Ok(())
    }

    async fn read_first_intact(&mut self, objects: Vec<ObjectRef>) -> Result<Option<Footer>, RequestError> {
        for object in objects {
            match Footer::read(self.context.bucket(), &object).await {
                Ok(footer) => return Ok(Some(footer)),
                Err(error) => self.accept_loss(error, "as it was before that upload")?,
            }
        }
        Ok(None)
    }

    /// Fails, unless an object is lost and the operator accepts that. `how` says how the partition is restored then.
    fn accept_loss(&mut self, error: TierError, how: &str) -> Result<(), RequestError> {
        let name = &self.name;
        match error {
            TierError::Bucket(_) | TierError::NewerFormat { .. } => return Err(tier_error(error)),
            lost if self.options.accept_loss => self.warnings.push(format!("{name} is restored {how}: {lost}")),
            lost => return Err(RequestError::invalid(format!("only --accept-loss restores {name}, {how}: {lost}"))),
        }
        Ok(())
    }
}
