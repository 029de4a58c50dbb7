//! Keeps a cluster from deleting objects that another cluster uses: a clone of it, or one that has taken them over.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use highwater_metadata::ClusterImage;
use highwater_tier::{BackupName, BucketError, BucketErrorKind, Directory};
use highwater_types::TopicId;
use tokio::time::Instant;

use super::Tiering;

/// A claim that was found is not looked for again within this time.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Another cluster's claim to the objects of a topic.
pub(super) struct ForeignClaim {
    key: String,
    seen_at: Instant,
}

/// Returns the key of the object that a cluster writes before it claims a topic's directory. Reading it costs a twelfth
/// of a listing of the claims.
pub fn claim_flag_key(topic_directory: &str) -> String {
    format!("{topic_directory}/claimed")
}

impl Tiering {
    /// Stops or resumes all deletions of this broker.
    pub fn hold_deletions(&self, holds: bool) {
        self.holds_deletions.store(holds, Ordering::Relaxed);
    }

    /// Returns whether this broker may delete objects at all.
    pub fn deletes_objects(&self, image: &ClusterImage) -> bool {
        !self.settings.read_only
            && !self.holds_deletions.load(Ordering::Relaxed)
            && image.backups.foreign_catalog().is_none()
            && !image.cluster_configs.is_deletion_paused()
    }

    /// Returns whether this broker may delete objects of `topic`. Each deletion asks this first.
    pub async fn may_delete(&self, image: &ClusterImage, topic: TopicId) -> Result<bool, BucketError> {
        Ok(self.deletes_objects(image) && self.is_unclaimed(image, topic).await?)
    }

    /// Returns whether no other cluster has claimed the objects of `topic`.
    pub async fn is_unclaimed(&self, image: &ClusterImage, topic: TopicId) -> Result<bool, BucketError> {
        let was_unclaimed = match self.claims.lock().get(&topic) {
            Some(Some(claim)) if claim.seen_at.elapsed() < RECHECK_INTERVAL => return Ok(false),
            known => known.is_some_and(Option::is_none),
        };
        let topic_directory = Directory::of_topic(&image.cluster_id, topic);
        if was_unclaimed
            && let Err(error) = self.bucket.get(&claim_flag_key(&topic_directory), 0..1).await
            && error.kind == BucketErrorKind::NotFound
        {
            return Ok(true);
        }
        let directory = format!("{topic_directory}/owner");
        let own_name = image.backups.generation.map(|generation| BackupName::new(&image.cluster_id, generation));
        let own_key = own_name.map(|name| format!("{directory}/{}", name.path()));
        let listed = self.bucket.list(&directory).await?;
        let Some(key) = listed.into_iter().map(|claim| claim.key).find(|key| Some(key) != own_key.as_ref()) else {
            let mut claims = self.claims.lock();
            claims.insert(topic, None);
            claims.retain(|id, claim| claim.is_some() || image.topic(*id).is_some());
            return Ok(true);
        };
        let claim = ForeignClaim { key: key.clone(), seen_at: Instant::now() };
        if self.claims.lock().insert(topic, Some(claim)).flatten().is_none() {
            tracing::warn!(%topic, claim = key, "another cluster has taken over the objects of a topic; this cluster \
                deletes none of them");
        }
        Ok(false)
    }

    /// Returns the keys of the claims that [`is_unclaimed`](Self::is_unclaimed) has found.
    pub fn foreign_claims(&self) -> BTreeMap<TopicId, String> {
        self.claims.lock().iter().filter_map(|(topic, claim)| Some((*topic, claim.as_ref()?.key.clone()))).collect()
    }
}
