//! Gives topics their newest retention configs back, after the metadata was restored from an older copy.
//!
//! Example: the copy has `retention.ms` of a week, and the topic got a year later on. Without the newer config from the
//! catalog, retention would delete 51 weeks of records. So retention waits for this step.

use std::collections::BTreeMap;

use highwater_metadata::{Catalog, ClusterImage, ConfigRecovery, NodeCommand};
use highwater_tier::{CatalogKey, CatalogRef};
use highwater_types::{ErrorCode, RequestError, TopicId};

use super::BackupContext;

/// Does nothing unless topics have old configs. `catalogs` are this cluster's, the oldest first.
pub(super) async fn recover(context: &BackupContext, catalogs: &[CatalogRef]) -> Result<(), RequestError> {
    let image = context.link.image();
    let Some(old) = &image.backups.old_configs else { return Ok(()) };
    // An earlier restore of an even older copy has lost topics, which only the catalogs before that restore have.
    let histories = catalogs.chunk_by(|one, other| one.key.restorations == other.key.restorations);
    let is_lost =
        |key: &CatalogKey| old.copy < (key.restorations, key.version) && key.restorations < image.restorations;
    let is_own = |catalog: &&CatalogRef| Some(catalog.key.written_at) >= image.backups.clone_gone_at();
    let lost = histories.rev().filter_map(|history| history.iter().rfind(is_own));
    let lost: Vec<&CatalogRef> = lost.filter(|last| is_lost(&last.key)).collect();
    let mut held = BTreeMap::new();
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
        held.extend(find_lost_readers(&image, &last.key, &catalog));
        newer.push(catalog);
    }
    for mut recovery in Catalog::recover_configs(&newer, &image) {
        match &mut recovery {
            ConfigRecovery::Changed { topic, .. } if held.contains_key(topic) => continue,
            ConfigRecovery::Changed { .. } => {}
            ConfigRecovery::Unchanged(topics) => topics.retain(|topic| !held.contains_key(topic)),
        }
        context.link.execute(NodeCommand::RecoverConfigs { recovery: recovery.clone() }).await?;
        if let ConfigRecovery::Changed { topic, configs } = recovery
            && let Some(topic) = image.topic(topic)
        {
            tracing::warn!(topic = %topic.name, ?configs, "a topic of the restored metadata has its newer retention again");
        }
    }
    held.into_values().next().map_or(Ok(()), |message| Err(RequestError::invalid(message)))
}

/// Returns the topics whose objects a copy reads that the restored metadata lacks, each with a message. Such a topic keeps its
/// old configs until the copy is restored, and so deletes nothing.
fn find_lost_readers(image: &ClusterImage, key: &CatalogKey, catalog: &Catalog) -> Vec<(TopicId, String)> {
    let owners = catalog.topics.iter().filter(|topic| image.backups.has_old_configs(topic.id));
    let held = owners.filter_map(|owner| {
        let reader = &catalog.unrestored_reader(owner, image)?.name;
        let name = &owner.name;
        let message = format!(
            "catalogs and the retention of {name} wait, because the restored metadata lacks the topic {reader}, which reads \
             objects of {name}. Run `highwater restore topic {reader} --own --from {key}`"
        );
        Some((owner.id, message))
    });
    held.collect()
}

/// Logs the topics and partitions that the restored metadata lacks. They are not created here: their replicas could be on
/// other brokers than their newest records, which a newer copy of the metadata can still bring back.
fn warn_of_lost_partitions(image: &ClusterImage, key: &CatalogKey, catalog: &Catalog) {
    for topic in catalog.topics.iter().filter(|topic| topic.deleted_at.is_none()) {
        let partitions = topic.partitions.len();
        let found = image.topic(topic.id).map_or(0, |old| old.partitions.len());
        if found < partitions {
            tracing::warn!(
                topic = %topic.name, partitions, found, catalog = %key,
                "the restored metadata lacks partitions of a topic; see docs/guides/tiered-storage.md"
            );
        }
    }
}
