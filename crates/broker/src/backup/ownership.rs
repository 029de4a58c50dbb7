//! Takes the objects of a restored topic's source over, and keeps two clusters from owning the same objects. Within one
//! cluster, the controllers decide that.
//!
//! A cluster writes the empty object `CLUSTER/TOPIC_ID/owner/OWNER/GENERATION`, and then lists that directory. Of two
//! clusters that race, at least one sees the other's claim, and withdraws.

use std::time::Duration;

use highwater_metadata::{AdminCommand, TopicOrigin, TopicRestore};
use highwater_replica::{claim_flag_key, every};
use highwater_tier::Directory;
use highwater_types::backup::{BackedUpRecords, RestoreOptions, TakeOverOptions};
use highwater_types::units::format_duration;
use highwater_types::{Offset, Outcome, RequestError};

use super::restore_topic::Source;
use super::{BackupContext, BackupRequests, bucket_error};
use crate::access::Caller;

/// A cluster counts as running for two of its catalog intervals after its last catalog, and at least for this time.
const RUNNING_MIN: Duration = Duration::from_secs(30);

const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// Looks for claims of other clusters when the broker starts, so that they are reported before a deletion is due. Then
/// checks whether the known claims still exist.
pub(super) async fn watch_claims(BackupContext { tiering, link, .. }: BackupContext) {
    let mut ticks = every(WATCH_INTERVAL);
    while !link.image().active_brokers().contains_key(&link.broker()) {
        ticks.tick().await;
    }
    let mut unchecked: Vec<_> =
        link.image().topics.values().filter(|topic| topic.config().tier.uses_bucket()).map(|topic| topic.id).collect();
    loop {
        // Uploads and deletions report a store that fails.
        while let Some(&topic) = unchecked.last()
            && tiering.is_unclaimed(&link.image(), topic).await.is_ok()
        {
            unchecked.pop();
        }
        ticks.tick().await;
        if unchecked.is_empty() {
            unchecked.extend(tiering.foreign_claims().into_keys());
        }
    }
}

impl BackupRequests {
    /// Makes the restored topic `name` the owner of its source's objects. Returns false if there is no such topic whose
    /// records were restored from the backups that `options` name.
    pub async fn take_over(
        &self,
        caller: &Caller,
        name: &str,
        options: &TakeOverOptions,
    ) -> Result<bool, RequestError> {
        let context = self.authorize(caller).await?;
        let image = context.link.image();
        let Some(origin) = image.topic_by_name(name).and_then(|topic| image.backups.origins.get(&topic.id)) else {
            return Ok(false);
        };
        if !origin.inherited.is_empty() {
            return Ok(true);
        }
        let source = self.search_catalogs(context, &origin.source.to_string(), name, &options.from, None).await?;
        let Some(source) = source.filter(|source| source.topic.records() != BackedUpRecords::None) else {
            return Ok(false);
        };
        let restore = source.request(name, &RestoreOptions::default());
        context.check_may_own(&source, options)?;
        if !options.accept_loss {
            context.check_has_all_records(name, &source, origin).await?;
        }
        self.restore_as_owner(caller, restore, &source).await.map(|()| true)
    }

    /// Claims the objects of `source`, and has the controllers give them to the topic, which may exist already.
    pub(super) async fn restore_as_owner(
        &self,
        caller: &Caller,
        mut restore: TopicRestore,
        source: &Source,
    ) -> Result<(), RequestError> {
        let context = self.context()?;
        let directory = Directory::of_topic(&source.catalog.cluster_id, source.topic.id);
        let new_claim = context.claim(&directory).await?;
        restore.inherited = source.topic.inherited.iter().cloned().chain([directory]).collect();
        let Err(error) = self.admin.execute(caller, AdminCommand::RestoreTopic(restore)).await else { return Ok(()) };
        if let Some(claim) = new_claim.filter(|_| error.outcome == Outcome::NotApplied) {
            context.bucket().delete(&claim).await.map_err(bucket_error)?;
        }
        Err(error)
    }
}

impl BackupContext {
    /// Fails if the bucket has records that the topic `name` has never served, because an owner would delete them.
    /// Records that have expired in the ordinary way since the restore do not count.
    async fn check_has_all_records(
        &self,
        name: &str,
        source: &Source,
        origin: &TopicOrigin,
    ) -> Result<(), RequestError> {
        let newest = RestoreOptions { accept_loss: true, ..RestoreOptions::default() };
        let mut in_bucket = source.request(name, &newest);
        self.plan(&mut in_bucket, source, &newest).await?;
        let is_tiered = source.topic.records() == BackedUpRecords::Tiered;
        for (index, in_bucket) in in_bucket.partitions.iter().enumerate() {
            let restored =
                origin.partitions.get(index).map_or(Offset::ZERO..Offset::ZERO, |found| found.start..found.end);
            let start = in_bucket.start;
            let end = in_bucket.end();
            let what = if end > restored.end {
                format!(
                    "{name}-{index} was restored without the offsets {}..{end}, which the bucket has now",
                    restored.end
                )
            } else if is_tiered && start < restored.start {
                format!(
                    "{name}-{index} was restored without the offsets {start}..{}, which the bucket has now",
                    restored.start
                )
            } else if origin.history.was_overdue && start == restored.start && start < end {
                format!("{name} was restored with expired records, which would be deleted from the bucket")
            } else {
                continue;
            };
            return Err(RequestError::invalid(format!(
                "{what}. To keep them, first run `highwater restore topic {} --as {name}-copy -c \
                 retention.ms=-1 --accept-loss`. Afterwards, or to discard them, add --accept-loss",
                source.topic.id
            )));
        }
        Ok(())
    }

    /// Fails if this cluster does not write to the bucket. Without `force`, also fails if the source's cluster may
    /// still run, and so may still use and delete its objects. Without `accept_loss`, fails if a topic of the backup
    /// needs them.
    pub(super) fn check_may_own(&self, source: &Source, options: &TakeOverOptions) -> Result<(), RequestError> {
        self.check_may_write()?;
        let Source { found, catalog, is_own, .. } = source;
        if !*is_own
            && !options.accept_loss
            && let Some(reader) = catalog.unrestored_reader(&source.topic, &self.link.image())
        {
            return Err(RequestError::invalid(format!(
                "topic {} of the backup reads objects of {}; restore it first, or discard its records with \
                 --accept-loss",
                reader.name, source.topic.name
            )));
        }
        if *is_own || options.force {
            return Ok(());
        }
        let age_ms = self.clock.cluster_timestamp().get().saturating_sub(found.last_written_at.get());
        let age = Duration::from_millis(age_ms.max(0).unsigned_abs());
        let needed = RUNNING_MIN.max(Duration::from_millis(catalog.interval_ms.saturating_mul(2)));
        let Some(left) = needed.checked_sub(age) else { return Ok(()) };
        Err(RequestError::invalid(format!(
            "cluster {} has written a catalog {} ago, and may still run; if it has stopped, `highwater restore \
             take-over` works in {}, after a restore without --own. Add --force if that cluster will never run again",
            found.object.key.backup,
            format_duration(age),
            format_duration(left),
        )))
    }

    /// Claims the directory of a topic for this cluster. Returns the key of the claim, unless the cluster had it
    /// before.
    async fn claim(&self, topic_directory: &str) -> Result<Option<String>, RequestError> {
        let bucket = self.bucket();
        let directory = format!("{topic_directory}/owner");
        let key = format!("{directory}/{}", self.own_name().await?.path());
        let mut claims = bucket.list(&directory).await.map_err(bucket_error)?;
        let is_new = claims.is_empty();
        if is_new {
            bucket.put(&claim_flag_key(topic_directory), vec!["see owner/\n".into()]).await.map_err(bucket_error)?;
            bucket.put(&key, Vec::new()).await.map_err(bucket_error)?;
            claims = bucket.list(&directory).await.map_err(bucket_error)?;
        }
        let Some(other) = claims.into_iter().find(|claim| claim.key != key) else { return Ok(is_new.then_some(key)) };
        if is_new {
            bucket.delete(&key).await.map_err(bucket_error)?;
        }
        let owner = other.key.trim_start_matches(&directory).trim_start_matches('/').replace('/', "@");
        Err(RequestError::invalid(format!(
            "cluster {owner} has taken the topic's objects over; restore with --from {owner}, or without --own. If \
             that cluster is gone and has no backup, delete the object {}",
            other.key
        )))
    }
}
