//! Notices another cluster that has this one's id and generation, such as a clone from disk snapshots.
//!
//! Example: the last catalog before the snapshots has the number 7.
//! 1. The original registers and writes catalog 8.
//! 2. The clone starts, and lists the catalogs. Its metadata has registered only 7, so 8 is foreign. It registers that
//!    together with catalog 9, and its brokers delete nothing.
//! 3. The original finds catalog 9, and stops deleting too. Neither can know which of them the operator wants to keep.

use std::time::Duration;

use highwater_metadata::{CatalogRegistration, NodeCommand};
use highwater_tier::{CatalogKey, CatalogRef};
use highwater_types::RequestError;

use super::write_catalogs::CHECK_INTERVAL;
use super::{BackupContext, BackupRequests};
use crate::access::Caller;
use crate::audit::AdminChange;

/// The attempts to register a catalog. Another broker registers one only for a flush, or when the writer changes.
const ATTEMPTS: usize = 3;

/// The treatment of the catalogs that are later than the last registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LaterCatalogs {
    /// Another cluster has written them, because this one registers each catalog first.
    Foreign,
    /// An operator has stated that the other cluster is gone.
    Accepted,
}

/// Lets this broker delete objects once a running original would have been noticed. The original writes a catalog
/// within one interval, and the registration after that has seen it.
pub(super) async fn release_deletions(BackupContext { tiering, link, .. }: BackupContext) {
    if link.unfenced().await && link.image().backups.generation.is_some() {
        let interval = Duration::from_millis(tiering.settings.catalog_interval_ms);
        tokio::time::sleep(interval + CHECK_INTERVAL.min(interval)).await;
        let before = link.image().backups.last_catalog.clone();
        let mut images = link.subscribe();
        let is_later = |last: &CatalogRegistration| Some(last) != before.as_ref();
        _ = images.wait_for(|image| image.backups.last_catalog.as_ref().is_some_and(is_later)).await;
    }
    tiering.hold_deletions(false);
}

/// Returns whether the catalog `key` was begun after `last`, or at the same time. The metadata has been restored
/// `restorations` times. The catalogs of its lost history do not count, also not one that arrives late.
fn is_later(key: &CatalogKey, last: &CatalogRegistration, restorations: u32) -> bool {
    let is_of_lost_history =
        key.restorations < restorations && (last.restorations < restorations || key.written_at < last.written_at);
    key.number >= last.number && (key.number, key.written_at) != (last.number, last.written_at) && !is_of_lost_history
}

impl BackupContext {
    /// Registers the catalog after the `listed` ones, and with it a foreign one among them.
    pub(super) async fn register_catalog(
        &self,
        listed: &[CatalogRef],
        later: LaterCatalogs,
    ) -> Result<CatalogRegistration, RequestError> {
        for _ in 0..ATTEMPTS {
            let image = self.link.image();
            let previous = image.backups.last_catalog.clone();
            let foreign = match previous.as_ref().filter(|_| later != LaterCatalogs::Accepted) {
                Some(last) => {
                    let newest = listed.iter().rfind(|catalog| is_later(&catalog.key, last, image.restorations));
                    newest.map(|catalog| catalog.key.to_string()).or_else(|| last.foreign.clone())
                }
                None => None,
            };
            let numbers =
                listed.iter().map(|catalog| catalog.key.number).chain(previous.as_ref().map(|last| last.number));
            let number = numbers.max().map_or(0, |number| number.saturating_add(1));
            let written_at = self.clock.cluster_timestamp();
            let is_shared = foreign.is_some() || later == LaterCatalogs::Accepted;
            let shared_until = if is_shared { Some(written_at) } else { image.backups.shared_until() };
            let registration =
                CatalogRegistration { restorations: image.restorations, number, written_at, foreign, shared_until };
            self.link.execute(NodeCommand::RegisterCatalog { previous, next: registration.clone() }).await?;
            if self.link.image().backups.last_catalog.as_ref() == Some(&registration) {
                if let (None, Some(catalog)) = (image.backups.foreign_catalog(), &registration.foreign) {
                    tracing::warn!(catalog, "another cluster with this id has used the bucket; deleting no objects");
                }
                return Ok(registration);
            }
        }
        Err(super::late_metadata())
    }
}

impl BackupRequests {
    /// Accepts the foreign catalogs that the bucket has now. Returns whether one had stopped the deletion of objects.
    pub async fn resume_deletion(&self, caller: &Caller) -> Result<bool, RequestError> {
        let context = self.authorize(caller).await?;
        let Some(foreign) = context.link.image().backups.foreign_catalog().map(str::to_owned) else { return Ok(false) };
        let change = AdminChange::begin(caller, "resume deletion", foreign)?;
        // The new catalog hides those of the other cluster from restores.
        change.end(context.write_catalog(LaterCatalogs::Accepted).await).map(|()| true)
    }
}

#[cfg(test)]
mod tests {
    use highwater_tier::BackupName;
    use highwater_types::{MetadataVersion, TimestampMs};

    use super::*;

    #[test]
    fn only_a_catalog_that_the_metadata_cannot_have_registered_is_later() {
        let last = CatalogRegistration {
            restorations: 1,
            number: 7,
            written_at: TimestampMs::new(70),
            foreign: None,
            shared_until: None,
        };
        for (case, restorations, number, time, expected) in [
            ("an earlier one that arrives late", 1, 6, 90, false),
            ("the registered one", 1, 7, 70, false),
            ("a race for the number", 1, 7, 69, true),
            ("the next one, by a wrong clock", 1, 8, 10, true),
            ("one from before a restore of the metadata", 0, 7, 69, false),
            ("the original of a clone whose metadata counts as restored", 0, 8, 80, true),
        ] {
            let backup = BackupName::new("c", 1);
            let version = MetadataVersion::new(1);
            let key = CatalogKey { backup, restorations, version, number, written_at: TimestampMs::new(time) };
            assert_eq!(is_later(&key, &last, 1), expected, "{case}");
            assert!(!is_later(&key, &last, 2), "{case}, just after a restore of the metadata");
        }
    }
}
