//! Gives topics their newest configs back, after the metadata was restored from an older copy.
//!
//! Example: the copy has `retention.ms` of a week, and the topic got a year later on. Without the newer config from the
//! catalog, retention would delete 51 weeks of records from the bucket. So the retention of tiers waits for this step.

use highwater_metadata::{Catalog, ClusterImage, ConfigRecovery, NodeCommand};
use highwater_tier::{CatalogKey, CatalogRef};
use highwater_types::RequestError;

use super::BackupContext;

/// Does nothing unless topics have old configs. `catalogs` are this cluster's, the oldest first. A topic that can't get
/// its configs does not hold up the others.
pub(super) async fn recover(context: &BackupContext, catalogs: &[CatalogRef]) -> Result<(), RequestError> {
    let image = context.link.image();
    let Some(old) = &image.backups.old_configs else { return Ok(()) };
    let before_restore = catalogs.iter().rev().skip_while(|catalog| catalog.key.restorations >= image.restorations);
    let newer: Vec<_> = before_restore.take_while(|catalog| catalog.key.version > old.restored_at).collect();
    let execute = |recovery| context.link.execute(NodeCommand::RecoverConfigs { recovery });
    let (mut unchanged, mut result) = (old.topics.clone(), Ok(()));
    if let Some((key, catalog)) = context.read_first_intact(newer).await? {
        warn_of_lost_partitions(&image, key, &catalog);
        for topic in catalog.configs_to_recover(&image) {
            unchanged.remove(&topic.id);
            let (name, configs) = (&topic.name, &topic.configs);
            match execute(ConfigRecovery::Changed { topic: topic.id, configs: configs.clone() }).await {
                Ok(_) => {
                    tracing::warn!(topic = %name, ?configs, "a topic of the restored metadata has its newer configs again")
                }
                Err(RequestError { code, message, .. }) => {
                    let message = format!(
                        "topic {name} can't get back its configs from before the restore of the metadata, {configs:?}. The \
                         retention of its objects waits until you change one of its configs. The reason: {message}"
                    );
                    result = Err(RequestError::new(code, message));
                }
            }
        }
    }
    if !unchanged.is_empty() {
        execute(ConfigRecovery::Unchanged(unchanged)).await?;
    }
    result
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
