//! Writes the cluster's catalogs. That is the task of the active broker with the lowest id.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use highwater_metadata::{Catalog, CatalogGroup, ClusterImage, CoordinatorGroups};
use highwater_replica::every;
use highwater_tier::{CatalogKey, expired_catalogs, list_catalogs};
use highwater_types::{GROUPS_TOPIC, RequestError, TopicPartition};

use super::clones::LaterCatalogs;
use super::{BackupContext, BackupTask, bucket_error, groups, lost_changes};

/// A change of topics, ACLs or configs reaches a catalog after about this time.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// After this wait for the upload of dead letters, the catalog keeps the earlier offsets.
const DEAD_LETTERS_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn run(context: BackupContext) {
    let BackupContext { link, status, .. } = &context;
    let interval = Duration::from_millis(context.tiering.settings.catalog_interval_ms);
    let mut ticks = every(CHECK_INTERVAL.min(interval));
    let mut described = Arc::<ClusterImage>::default();
    loop {
        ticks.tick().await;
        let image = link.image();
        if context.tiering.settings.read_only || image.active_brokers().keys().next() != Some(&link.broker()) {
            *status.catalog_written_at.lock() = None;
            status.forget(|task| task == BackupTask::Catalog);
            continue;
        }
        // A cluster that has never had anything to back up does not appear in the bucket.
        let is_old = image.backups.generation.is_some() && status.catalog_age().is_none_or(|age| age >= interval);
        let is_changed = || image.version != described.version && Catalog::is_outdated(&described, &image);
        if !is_old && !is_changed() {
            described = image;
        } else if status.may_try(BackupTask::Catalog, RETRY_PAUSE_MAX.min(interval)) {
            let began = tokio::time::Instant::now();
            let written = context.write_catalog(LaterCatalogs::Foreign).await;
            if written.is_ok() {
                (described, *status.catalog_written_at.lock()) = (image, Some(began));
            }
            status.note(BackupTask::Catalog, written.map_err(|error| error.message));
        }
    }
}

impl BackupContext {
    /// Returns the groups of a coordinator, once the bucket has the dead letters of its queues. A queue's start offset
    /// passes a record when its dead letter is written. A restore with that offset and without the dead letter would
    /// drop the job.
    async fn export_groups(&self, coordinator: TopicPartition) -> Result<Vec<CatalogGroup>, RequestError> {
        let groups = groups::export(&self.link, coordinator).await?;
        let image = self.link.image();
        let names = groups
            .iter()
            .filter(|group| group.is_queue)
            .filter_map(|queue| image.share_config(&queue.id).dead_letter_topic);
        let is_uploaded = |name: &String| {
            image
                .topic_by_name(name)
                .map(|topic| topic.config().tier)
                .is_some_and(|tier| tier.uploads() || tier.is_backed_up)
        };
        let names: Vec<String> = names.map(|name| name.to_string()).filter(is_uploaded).collect();
        if !names.is_empty() {
            self.flush_within(&image, &names, DEAD_LETTERS_TIMEOUT).await?;
        }
        Ok(groups)
    }

    /// Writes a catalog, and deletes expired ones. If a coordinator does not respond, the catalog is written with that
    /// coordinator's earlier offsets, and the result is an error.
    pub(super) async fn write_catalog(&self, later: LaterCatalogs) -> Result<(), RequestError> {
        let bucket = self.bucket();
        let settings = &self.tiering.settings;
        let backup = self.own_name().await?;
        let earlier = list_catalogs(bucket, Some(&backup)).await.map_err(bucket_error)?;
        lost_changes::report(self, &earlier).await;
        self.check_may_write()?;
        let registration = self.register_catalog(&earlier, later).await?;
        let image = self.link.image();
        let number = registration.number;
        let now = registration.written_at;
        let mut catalog = Catalog::new(&image, settings.catalog_interval_ms, settings.catalog_credentials);
        catalog.registration = Some(registration);

        let coordinators = image.topic_by_name(GROUPS_TOPIC).into_iter().flat_map(|topic| topic.iter());
        let exports: Vec<_> = coordinators.map(|(tp, _)| self.export_groups(tp)).collect();
        let mut result = Ok(());
        for (partition, exported) in join_all(exports).await.into_iter().enumerate() {
            if let Err(RequestError { code, message, .. }) = &exported {
                let message = format!(
                    "the catalog is missing the newest offsets in {GROUPS_TOPIC}-{partition}: \
                    {message}"
                );
                result = Err(RequestError::new(*code, message));
            }
            catalog.coordinators.push(exported.ok().map(|groups| CoordinatorGroups { read_at: now, groups }));
        }
        if (result.is_err() || !image.tiers.purges.is_empty())
            && let Some(previous) = self.read_newest_intact(&earlier).await?
        {
            catalog.carry_over(previous, &image);
        }

        let key =
            CatalogKey { backup, restorations: image.restorations, version: image.version, number, written_at: now };
        key.write(bucket, catalog.to_json()).await.map_err(bucket_error)?;
        let deletable = if self.tiering.deletes_objects(&image) { &earlier[..] } else { &[] };
        for expired in expired_catalogs(deletable, self.clock.expiry_time()) {
            bucket.delete(&expired.to_string()).await.map_err(bucket_error)?;
        }
        result
    }
}
