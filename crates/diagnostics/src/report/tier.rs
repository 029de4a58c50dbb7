//! A broker's report about its use of the bucket.

use std::time::Duration;

use highwater_types::{TierStatus, TopicId, TopicPartition};
use serde::{Deserialize, Serialize};

use crate::report_json::known_entries;

/// With very short intervals or small objects, delays and backlogs below these limits are still normal.
const DELAY_MIN: Duration = Duration::from_secs(60);
const BACKLOG_BYTES_MIN: u64 = 1 << 30;

/// The uploads, reads and backups of one broker that fail or are late.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierReport {
    /// The broker is configured with a bucket.
    pub has_bucket: bool,
    /// Partitions that the broker leads, and that have a problem or [are behind](is_upload_behind).
    #[serde(deserialize_with = "known_entries")]
    pub partitions: Vec<(TopicPartition, TierStatus)>,
    /// The partitions that serve nothing, because the leader's log has to be continued from the bucket first.
    pub blocked: Vec<TopicPartition>,
    #[serde(deserialize_with = "known_entries")]
    pub backup_failures: Vec<BackupFailure>,
    /// The topics whose objects another cluster has taken over, each with the key of the claim.
    pub foreign_claims: Vec<(TopicId, String)>,
    /// The longest time since the scrubber has completed a pass over the objects of a partition that the broker leads.
    pub scrub_age: Duration,
    /// `tier.scrub_interval_ms`. Zero: the scrubber is off.
    pub scrub_interval: Duration,
}

/// The last transfer of a snapshot or of the catalog has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailure {
    pub transfer: BackupTransfer,
    pub message: String,
    /// The time since the first failure.
    pub lasted: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupTransfer {
    CatalogUpload,
    SnapshotUpload(TopicPartition),
    /// A restored partition serves nothing before this download is complete.
    SnapshotDownload(TopicPartition),
}

/// Returns whether records have waited for twice `tier.upload_interval_ms`, or fill four objects of
/// `tier.object_bytes`.
pub fn is_upload_behind(status: &TierStatus, interval: Duration, object_bytes: u64) -> bool {
    let is_late = status.waiting_bytes > 0 && status.waiting_for > interval.saturating_mul(2).max(DELAY_MIN);
    !status.is_paused && (is_late || status.waiting_bytes > object_bytes.saturating_mul(4).max(BACKLOG_BYTES_MIN))
}
