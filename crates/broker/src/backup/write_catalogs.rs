//! Writes the cluster's catalogs. That is the task of the active broker with the lowest id.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use highwater_metadata::{Catalog, ClusterImage, CoordinatorGroups};
use highwater_replica::every;
use highwater_tier::{CatalogKey, expired_catalogs, list_catalogs};
use highwater_types::{GROUPS_TOPIC, RequestError};

use super::{BackupContext, BackupTask, bucket_error, groups, old_configs};

/// A change of topics, ACLs or configs reaches a catalog after about this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

pub(super) async fn run(context: BackupContext) {
    let BackupContext { link, status, .. } = &context;
    let interval = Duration::from_millis(context.tiering.settings.catalog_interval_ms);
    let mut ticks = every(CHECK_INTERVAL.min(interval));
    let mut described = Arc::<ClusterImage>::default();
    loop {
        ticks.tick().await;
        let image = link.image();
        if image.active_brokers().keys().next() != Some(&link.broker()) {
            *status.catalog_written_at.lock() = None;
            status.forget(|task| task == BackupTask::Catalog);
            continue;
        }
        // A cluster that has never had anything to back up does not appear in the bucket.
        let is_old = image.backups.generation.is_some() && status.catalog_age().is_none_or(|age| age >= interval);
        let is_changed = || image.version != described.version && Catalog::is_outdated(&described, &image);
        if !is_old && image.backups.old_configs.is_none() && !is_changed() {
            described = image;
        } else if status.may_try(BackupTask::Catalog, RETRY_PAUSE_MAX.min(interval)) {
            let began = tokio::time::Instant::now();
            let written = write(&context).await;
            if written.is_ok() {
                (described, *status.catalog_written_at.lock()) = (image, Some(began));
            }
            status.note(BackupTask::Catalog, written.map_err(|error| error.message));
        }
    }
}

/// Writes a catalog, and deletes expired ones. If a coordinator does not respond, the catalog is written with that
/// coordinator's earlier offsets, and the result is an error.
async fn write(context: &BackupContext) -> Result<(), RequestError> {
    let (bucket, settings) = (context.bucket(), &context.tiering.settings);
    let backup = context.own_name().await?;
    let earlier = list_catalogs(bucket, Some(&backup)).await.map_err(bucket_error)?;
    old_configs::recover(context, &earlier).await?;
    let (image, now) = (context.link.image(), context.clock.cluster_timestamp());
    if image.backups.old_configs.is_some() {
        // A later restore would take the old configs in this catalog for the newest ones.
        return Err(RequestError::invalid("the topics of the restored metadata do not have their newer configs yet"));
    }
    let mut catalog = Catalog::new(&image, settings.catalog_interval_ms, settings.catalog_credentials);

    let coordinators = image.topic_by_name(GROUPS_TOPIC).into_iter().flat_map(|topic| topic.iter());
    let exports: Vec<_> = coordinators.map(|(tp, _)| groups::export(&context.link, tp)).collect();
    let mut result = Ok(());
    for (partition, exported) in join_all(exports).await.into_iter().enumerate() {
        if let Err(RequestError { code, message, .. }) = &exported {
            let message = format!("the catalog lacks the newest offsets in {GROUPS_TOPIC}-{partition}: {message}");
            result = Err(RequestError::new(*code, message));
        }
        catalog.coordinators.push(exported.ok().map(|groups| CoordinatorGroups { read_at: now, groups }));
    }
    if (result.is_err() || !image.tiers.purges.is_empty())
        && let Some(previous) = context.read_newest_intact(&earlier).await?
    {
        catalog.carry_over(previous, &image);
    }

    let number = earlier.iter().map(|catalog| catalog.key.number.saturating_add(1)).max().unwrap_or(0);
    let key = CatalogKey { backup, restorations: image.restorations, version: image.version, number, written_at: now };
    key.write(bucket, catalog.to_json()).await.map_err(bucket_error)?;
    for expired in expired_catalogs(&earlier, context.clock.expiry_time()) {
        bucket.delete(&expired.to_string()).await.map_err(bucket_error)?;
    }
    result
}
