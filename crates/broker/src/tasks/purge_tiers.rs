//! Deletes the objects of topics that were deleted, or have stopped using the bucket. The active broker with the lowest
//! id does that.
//!
//! **Invariant**: an object is deleted only if the controllers have confirmed its purge after the object was listed. So
//! a broker with old metadata deletes nothing that a restore has taken over, or that was uploaded after the purge.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use highwater_limits::LogLimiter;
use highwater_metadata::{NodeCommand, Purge};
use highwater_replica::{Clock, Tiering, every};
use highwater_tier::Directory;
use highwater_types::TopicId;

use crate::controller_link::ClusterLink;

const PERIOD: Duration = Duration::from_secs(5);
const DELETIONS_PARALLEL_MAX: usize = 8;

pub(crate) async fn run(tiering: Arc<Tiering>, clock: Clock, link: ClusterLink) {
    let mut interval = every(PERIOD);
    let warnings = LogLimiter::every(Duration::from_secs(60));
    loop {
        interval.tick().await;
        let image = link.image();
        if image.active_brokers().keys().next() != Some(&link.broker()) {
            continue;
        }
        let cutoff = clock.expiry_time().get().saturating_sub_unsigned(tiering.settings.deleted_topics_keep_ms);
        for (topic, purge) in &image.tiers.purges {
            if purge.deleted_at.is_none_or(|at| at.get() <= cutoff)
                && image.purge_waits_for(*topic).is_none()
                && let Err(error) = delete_objects(&tiering, &link, *topic, purge).await
                && let Some(suppressed) = warnings.admit()
            {
                tracing::warn!(%topic, %error, suppressed, "the objects of a topic could not be deleted; retrying");
            }
        }
    }
}

async fn delete_objects(
    tiering: &Tiering,
    link: &ClusterLink,
    topic: TopicId,
    purge: &Purge,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    if !tiering.may_delete(&link.image(), topic).await? {
        return Ok(());
    }
    let mut listed = tiering.bucket.list(&Directory::of_topic(&link.image().cluster_id, topic)).await?;
    for directory in &purge.inherited {
        listed.extend(tiering.bucket.list(directory).await?);
    }
    let objects = listed.len();
    let since = purge.since;
    link.execute(NodeCommand::AdvancePurge { topic, since, is_complete: false }).await?;
    let deletions = stream::iter(listed).map(|object| async move { tiering.bucket.delete(&object.key).await });
    deletions.buffered(DELETIONS_PARALLEL_MAX).try_collect::<()>().await?;
    tiering.metrics.deleted_objects.add(objects as u64);
    link.execute(NodeCommand::AdvancePurge { topic, since, is_complete: true }).await?;
    tracing::info!(%topic, objects, "deleted the objects of a topic that was deleted, or has stopped using the bucket");
    Ok(())
}
