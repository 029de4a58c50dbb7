//! Logs the changes that a restore of the metadata has lost, so that an operator can repeat them before deletion
//! resumes.
//!
//! Lost partitions are not created here: their replicas could be on other brokers than their newest records, which a
//! newer copy of the metadata can still bring back.

use highwater_metadata::{Catalog, ClusterImage};
use highwater_tier::{CatalogKey, CatalogRef};

use super::BackupContext;

/// Compares the metadata with the last catalog before each restore, while deletion is paused. `catalogs` are this
/// cluster's, the oldest first.
pub(super) async fn report(context: &BackupContext, catalogs: &[CatalogRef]) {
    let image = context.link.image();
    if !image.cluster_configs.is_deletion_paused() {
        return;
    }
    for last in last_of_lost_histories(&image, catalogs) {
        match context.read_catalog(last).await {
            Ok(catalog) => log_differences(&image, &last.key, &catalog),
            Err(error) => tracing::warn!(error = error.message, "the lost changes of the metadata can't be listed"),
        }
    }
}

fn last_of_lost_histories<'a>(image: &ClusterImage, catalogs: &'a [CatalogRef]) -> Vec<&'a CatalogRef> {
    let is_own = |catalog: &&CatalogRef| Some(catalog.key.written_at) >= image.backups.clone_gone_at();
    catalogs
        .chunk_by(|one, other| one.key.restorations == other.key.restorations)
        .filter_map(|history| history.iter().rfind(is_own))
        .filter(|last| last.key.restorations < image.restorations)
        .filter(|last| image.restored_at.iter().any(|at| *at < last.key.version))
        .collect()
}

fn log_differences(image: &ClusterImage, key: &CatalogKey, catalog: &Catalog) {
    for topic in catalog.topics.iter().filter(|topic| topic.deleted_at.is_none()) {
        if image.topic(topic.id).is_none() && image.backups.origins.values().any(|origin| origin.source == topic.id) {
            // The operator has restored the topic from the bucket, under a new id.
            continue;
        }
        let partitions = topic.partitions.len();
        let found = image.topic(topic.id).map_or(0, |old| old.partitions.len());
        if found < partitions {
            tracing::warn!(
                topic = %topic.name, partitions, found, catalog = %key,
                "the restored metadata is missing partitions of a topic; see docs/guides/tiered-storage.md"
            );
        }
        if image.topic(topic.id).is_some_and(|old| old.configs != topic.configs) {
            tracing::warn!(
                topic = %topic.name, configs = ?topic.configs, catalog = %key,
                "a topic had other configs before the restore of the metadata"
            );
        }
    }
}
