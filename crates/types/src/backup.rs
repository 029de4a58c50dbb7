//! The requests and results of restores from the bucket, as brokers and clients exchange them.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{Offset, TimestampMs, TopicId, TopicPartition};

/// The backup of one cluster, as one of its catalogs describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Backup {
    /// `CLUSTER_ID@GENERATION`. The generation tells clusters apart that were configured with the same id.
    pub name: String,
    /// The key of the catalog in the bucket.
    pub catalog: String,
    /// This is the backup of the cluster that was asked.
    pub is_own: bool,
    pub written_at: TimestampMs,
    /// The reason why the catalog can't be read. The following fields are empty then.
    pub problem: Option<String>,
    pub topics: Vec<BackedUpTopic>,
    pub acls: u32,
    pub groups: u32,
    /// The offsets of all groups are at least this new. `None`: groups may be missing.
    pub groups_read_at: Option<TimestampMs>,
}

/// A topic in a catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BackedUpTopic {
    pub name: String,
    pub id: TopicId,
    pub partitions: u32,
    pub records: BackedUpRecords,
    /// The size of a tiered topic in the bucket.
    pub bytes: u64,
    /// The time of a tiered topic's last upload before the catalog, or of the last snapshot.
    pub uploaded_at: Option<TimestampMs>,
    /// When the topic was deleted. Its objects stay for `tier.deleted_topics_keep_ms`.
    pub deleted_at: Option<TimestampMs>,
}

/// The form in which the bucket has the records of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BackedUpRecords {
    /// The topic is restored without records.
    None,
    /// `remote.storage.enable=true`
    Tiered,
    /// `backup.enable=true`
    Snapshots,
}

/// Says from where and how topics are restored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreOptions {
    /// A cluster id, a [`Backup::name`] or a [`Backup::catalog`]. May be empty if only one backup fits.
    pub from: String,
    /// Ignores the catalogs and snapshots from this time on. A tier keeps its later records, and also gets those that
    /// have been deleted since, as far as the bucket has their objects.
    pub before: Option<TimestampMs>,
    /// The restored topics take the objects over, and delete them when they expire.
    pub own: bool,
    /// Allows `own` although the source has written a catalog recently.
    pub force: bool,
    /// Restores a partition that has missing or corrupt objects, with a warning. It gets the last intact range of
    /// offsets.
    pub accept_loss: bool,
    /// With `accept_loss`, a partition gets its first intact range instead.
    pub end_before_gap: bool,
    /// `None`: as in the source, but at most the number of brokers.
    pub replication_factor: Option<u32>,
    /// Topic configs that replace those of the source.
    pub configs: BTreeMap<String, String>,
}

/// The result of the restore of one topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RestoredTopic {
    pub name: String,
    pub records: BackedUpRecords,
    pub partitions: Vec<RestoredPartition>,
    /// An earlier request has restored the topic.
    pub existed: bool,
    /// The differences from the source that the operator should know of.
    pub warnings: Vec<String>,
}

/// The offsets that a restore has brought back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, serde::Deserialize)]
pub struct RestoredPartition {
    pub start: Offset,
    /// The offset of the first record that is written after the restore.
    pub end: Offset,
    /// When the newest object was uploaded. Later records are lost. `None`: there is no object.
    pub uploaded_at: Option<TimestampMs>,
}

/// Says whose objects restored topics take over, and which checks are skipped.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TakeOverOptions {
    /// Selects the backup, as in [`RestoreOptions`].
    pub from: String,
    /// Takes the objects over although their cluster has written a catalog recently.
    pub force: bool,
    /// Discards the records that are in the bucket but not in a topic.
    pub accept_loss: bool,
}

/// The state of a flush, which uploads all committed records immediately.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FlushProgress {
    /// Empty once the flush is complete.
    pub pending: Vec<PendingUpload>,
    /// The number of partitions that the call was about.
    pub partitions: u32,
    /// The topics that a flush of all topics leaves out, because their records are not backed up.
    pub skipped_topics: Vec<String>,
}

/// A partition whose committed records are not all in the bucket yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingUpload {
    pub topic: String,
    pub partition: TopicPartition,
    /// The high watermark when the flush first reached the leader. `None` until then.
    pub end: Option<Offset>,
    /// The reason why the upload makes no progress.
    pub problem: Option<String>,
}
