//! Finds the objects from which a partition is restored, and checks them.

use std::cmp::Reverse;

use highwater_metadata::TierState;
use highwater_replica::tier_object;
use highwater_tier::{Directory, Footer, Listing, ObjectRef, Tier, TierError, find_lost_object, list_directory};
use highwater_types::backup::RestoreOptions;
use highwater_types::{RequestError, TimestampMs, TopicPartition, utc};

use super::divergence::find_unreplaced;
use super::{BackupContext, bucket_error, tier_error};

/// Records that have been due to expire for less than this time would have been deleted by a running source as well.
const EXPIRY_GRACE_MS: u64 = 3_600_000;

/// The search for the records of one partition.
pub(super) struct RecordSearch<'a> {
    pub context: &'a BackupContext,
    pub options: &'a RestoreOptions,
    pub cluster_id: &'a str,
    /// The partition in the source cluster.
    pub source: TopicPartition,
    /// The partition's name for messages, such as `orders-3`.
    pub name: String,
    /// The state in the catalog at first, and the state to restore in the end.
    pub state: TierState,
    pub warnings: Vec<String>,
}

impl RecordSearch<'_> {
    /// Finds the tier. `retention_ms` is that of the restored topic.
    pub async fn find_tier(&mut self, retention_ms: Option<u64>) -> Result<(), RequestError> {
        let Listing { start, mut objects } = self.list(&Directory::new(self.cluster_id, self.source)).await?;
        self.state.start = self.state.start.max(start);
        objects.retain(|object| object.key.end > self.state.start);
        let Some(footer) = self.read_first_intact(objects).await? else { return Ok(()) };
        let mut tier = Tier { start: self.state.start.max(footer.tier_start()), newest: footer.object() };
        if let Some(lost) = find_lost_object(self.context.bucket(), &footer, tier.start).await.map_err(bucket_error)? {
            self.accept_loss(lost.error, &format!("without the offsets {}..{}", tier.start, lost.end))?;
            tier.start = lost.end;
        }
        self.state.start = tier.start;
        self.state.newest = Some(tier_object(&footer));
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
        if is_overdue && self.options.own && !self.options.configs.contains_key("retention.ms") {
            let advice = "state the retention to confirm or avoid that, as in -c retention.ms=-1, or leave out --own";
            return Err(RequestError::invalid(format!("{message}, and would be deleted from the bucket; {advice}")));
        }
        self.warnings.push(message);
        Ok(())
    }

    /// Describes the records that expire at once, and says whether some of them are long overdue.
    async fn find_expiry(&self, tier: &Tier, retention_ms: Option<u64>) -> Result<Option<(String, bool)>, TierError> {
        let Some(retention_ms) = retention_ms else { return Ok(None) };
        let now = self.context.clock.expiry_time().get();
        let reader = &self.context.tiering.reader;
        let start_at_age = |age_ms| reader.start_by_time(tier, TimestampMs::new(now.saturating_sub_unsigned(age_ms)));
        let kept = start_at_age(retention_ms).await?;
        if kept == tier.start {
            return Ok(None);
        }
        let is_overdue =
            start_at_age(retention_ms.saturating_add(EXPIRY_GRACE_MS.min(retention_ms))).await? > tier.start;
        let offsets = format!("the offsets {}..{kept} of {}", tier.start, self.name);
        Ok(Some((format!("{offsets} expire at once by retention.ms={retention_ms}"), is_overdue)))
    }

    /// Finds the newest snapshot.
    pub async fn find_snapshot(&mut self) -> Result<(), RequestError> {
        let directory = Directory::of_snapshots(self.cluster_id, self.source);
        let mut objects = self.context.list_snapshots(&directory).await.map_err(bucket_error)?;
        self.add_catalog_object(&mut objects)?;
        let before = self.options.before.map_or(u64::MAX, |before| before.get().max(0).unsigned_abs());
        objects.retain(|object| object.key.number < before);
        self.warn_of_lost_records(&objects).await?;
        match self.read_first_intact(objects).await? {
            Some(footer) => (self.state.start, self.state.newest) = (footer.tier_start(), Some(tier_object(&footer))),
            None if self.options.accept_loss => {
                self.warnings.push(format!("{} has no snapshot, and is empty", self.name))
            }
            None => {
                let (name, directory) = (&self.name, directory.as_str());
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
                let (name, end, time) = (&self.name, older.key.end, utc::format(successor.key.number as i64));
                self.warnings.push(format!(
                    "{name} lacks records that its source has lost, as in an unclean election. An older snapshot has \
                     them, up to offset {end}; --before {time} selects it{limit}"
                ));
            }
        }
        Ok(())
    }

    async fn list(&mut self, directory: &Directory) -> Result<Listing, RequestError> {
        let mut listing = list_directory(self.context.bucket(), directory).await.map_err(bucket_error)?;
        self.add_catalog_object(&mut listing.objects)?;
        Ok(listing)
    }

    /// Moves the catalog's newest object among the listed ones, the latest attempt first. A listing lacks it if it is
    /// lost, or if the source was itself restored and has not uploaded since.
    fn add_catalog_object(&mut self, objects: &mut Vec<ObjectRef>) -> Result<(), RequestError> {
        if let Some(newest) = self.state.newest.take() {
            let key = newest.key.parse().map_err(|error| RequestError::invalid(format!("{}: {error}", self.name)))?;
            objects.retain(|object| object.key != key);
            objects.push(ObjectRef { key, bytes: newest.bytes });
        }
        objects.sort_by_key(|object| Reverse((object.key.attempt(), object.key.end)));
        let epochs = objects.iter().map(|object| object.key.leader_epoch);
        (self.state.leader_epoch, self.state.bytes) = (epochs.fold(self.state.leader_epoch, Ord::max), 0);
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
