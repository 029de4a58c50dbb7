//! Keeps two clusters from owning the same objects. Within one cluster, the controllers decide that.
//!
//! A cluster writes the empty object `CLUSTER/TOPIC_ID/owner/OWNER/GENERATION`, and then lists that directory. Of two
//! clusters that race, at least one sees the other's claim, and withdraws.

use std::time::Duration;

use highwater_metadata::Catalog;
use highwater_replica::every;
use highwater_types::RequestError;
use highwater_types::units::format_duration;

use super::catalogs::FoundCatalog;
use super::{BackupContext, bucket_error};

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
            && tiering.may_delete(&link.image(), topic).await.is_ok()
        {
            unchecked.pop();
        }
        ticks.tick().await;
        if unchecked.is_empty() {
            unchecked.extend(tiering.foreign_claims().into_keys());
        }
    }
}

impl BackupContext {
    /// Fails if the cluster that has written `catalog` may still run, and so may still use and delete its objects.
    pub(super) fn check_has_stopped(&self, found: &FoundCatalog, catalog: &Catalog) -> Result<(), RequestError> {
        let age_ms = self.clock.cluster_timestamp().get().saturating_sub(found.last_written_at.get());
        let age = Duration::from_millis(age_ms.max(0).unsigned_abs());
        let needed = RUNNING_MIN.max(Duration::from_millis(catalog.interval_ms.saturating_mul(2)));
        let Some(left) = needed.checked_sub(age) else { return Ok(()) };
        Err(RequestError::invalid(format!(
            "cluster {} has written a catalog {} ago, and may still run; restore without --own now and repeat the command \
             with --own in {}, or add --force if that cluster will never run again",
            found.object.key.backup,
            format_duration(age),
            format_duration(left),
        )))
    }

    /// Claims the directory of a topic for this cluster. Returns the key of the claim, unless the cluster had it before.
    pub(super) async fn claim(&self, topic_directory: &str) -> Result<Option<String>, RequestError> {
        let (bucket, directory) = (self.bucket(), format!("{topic_directory}/owner"));
        let key = format!("{directory}/{}", self.own_name().await?.path());
        let mut claims = bucket.list(&directory).await.map_err(bucket_error)?;
        let is_new = claims.is_empty();
        if is_new {
            bucket.put(&key, Vec::new()).await.map_err(bucket_error)?;
            claims = bucket.list(&directory).await.map_err(bucket_error)?;
        }
        let Some(other) = claims.into_iter().find(|claim| claim.key != key) else { return Ok(is_new.then_some(key)) };
        if is_new {
            bucket.delete(&key).await.map_err(bucket_error)?;
        }
        let owner = other.key.trim_start_matches(&directory).trim_start_matches('/').replace('/', "@");
        Err(RequestError::invalid(format!(
            "cluster {owner} has taken the topic's objects over; restore with --from {owner}, or without --own. If that \
             cluster is gone and has no backup, delete the object {}",
            other.key
        )))
    }
}
