//! Gives topics their newest retention configs back, after the metadata was restored from an older copy.
//!
//! Example: the copy has `retention.ms` of a week, and the topic got a year later on. Without the newer config from the
//! catalog, retention would delete 51 weeks of records. So retention waits for this step.

use highwater_metadata::{Catalog, ClusterImage, ConfigRecovery, NodeCommand};
use highwater_tier::{CatalogKey, CatalogRef};
use highwater_types::{ErrorCode, RequestError};

use super::BackupContext;

/// Does nothing unless topics have old configs. `catalogs` are this cluster's, the oldest first.
pub(super) async fn recover(context: &BackupContext, catalogs: &[CatalogRef]) -> Result<(), RequestError> {
    let image = context.link.image();
    let Some(old) = &image.backups.old_configs else { return Ok(()) };
    // An earlier restore of an even older copy has lost topics, which only the catalogs before that restore have.
    let histories = catalogs.chunk_by(|one, other| one.key.restorations == other.key.restorations);
    let is_lost =
        |key: &CatalogKey| old.copy < (key.restorations, key.version) && key.restorations < image.restorations;
    let lost: Vec<&CatalogRef> = histories.rev().filter_map(<[_]>::last).filter(|last| is_lost(&last.key)).collect();
    let mut newer = Vec::new();
    for last in lost {
        let catalog = context.read_catalog(last).await.map_err(|error| match error.code {
            ErrorCode::InvalidRequest => RequestError::invalid(format!(
                "retention and catalogs wait, because the catalog {} is corrupt. It has the configs from before the \
                 restore of the metadata. Delete it from the bucket to use the one before it",
                last.key
            )),
            _ => error,
        })?;
        warn_of_lost_partitions(&image, &last.key, &catalog);
        newer.push(catalog);
    }
    for recovery in Catalog::recover_configs(&newer, &image) {
        context.link.execute(NodeCommand::RecoverConfigs { recovery: recovery.clone() }).await?;
        if let ConfigRecovery::Changed { topic, configs } = recovery
            && let Some(topic) = image.topic(topic)
        {
            tracing::warn!(topic = %topic.name, ?configs, "a topic of the restored metadata has its newer retention again");
        }
    }
    Ok(())
}

/// Logs the topics and partitions that the restored metadata lacks. They are not created here: their replicas could be on
/// other brokers than their newest records, which a newer copy of the metadata can still bring back.
fn warn_of_lost_partitions(image: &ClusterImage, key: &CatalogKey, catalog: &Catalog) {
    for topic in catalog.topics.iter().filter(|topic| topic.deleted_at.is_none()) {
        let (partitions, found) = (topic.partitions.len(), image.topic(topic.id).map_or(0, |old| old.partitions.len()));
        if found < partitions {
            tracing::warn!(
                topic = %topic.name, partitions, found, catalog = %key,
                "the restored metadata lacks partitions of a topic; see docs/guides/tiered-storage.md"
            );
        }
    }
}
