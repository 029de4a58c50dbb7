//! Keeps a cluster from deleting objects that another cluster has taken over with `restore --own`.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_metadata::ClusterImage;
use highwater_tier::{BackupName, BucketError, Directory};
use highwater_types::TopicId;
use tokio::time::Instant;

use super::Tiering;

/// A claim that was found is not looked for again within this time. The absence of one is never remembered.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Another cluster's claim to the objects of a topic.
pub(super) struct ForeignClaim {
    key: String,
    seen_at: Instant,
}

impl Tiering {
    /// Returns whether no other cluster has claimed the objects of `topic`. Each deletion of objects asks this first.
    pub async fn may_delete(&self, image: &ClusterImage, topic: TopicId) -> Result<bool, BucketError> {
        if self.claims.lock().get(&topic).is_some_and(|claim| claim.seen_at.elapsed() < RECHECK_INTERVAL) {
            return Ok(false);
        }
        let directory = format!("{}/owner", Directory::of_topic(&image.cluster_id, topic));
        let own_name = image.backups.generation.map(|generation| BackupName::new(&image.cluster_id, generation));
        let own_key = own_name.map(|name| format!("{directory}/{}", name.path()));
        let listed = self.bucket.list(&directory).await?;
        let Some(key) = listed.into_iter().map(|claim| claim.key).find(|key| Some(key) != own_key.as_ref()) else {
            self.claims.lock().remove(&topic);
            return Ok(true);
        };
        if self.claims.lock().insert(topic, ForeignClaim { key: key.clone(), seen_at: Instant::now() }).is_none() {
            tracing::warn!(%topic, claim = key, "another cluster has taken the objects of a topic over; deleting none");
        }
        Ok(false)
    }

    /// Returns the keys of the claims that [`may_delete`](Self::may_delete) has found.
    pub fn foreign_claims(&self) -> BTreeMap<TopicId, String> {
        self.claims.lock().iter().map(|(topic, claim)| (*topic, claim.key.clone())).collect()
    }
}
