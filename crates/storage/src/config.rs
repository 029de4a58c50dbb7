//! The configuration of a log: the settings of its topic, and what the process shares with it.

use std::sync::Arc;

use highwater_types::{Durability, TopicConfig};

use crate::cache::CacheBudget;
use crate::journal::Journal;
use crate::status::DirStatus;

/// The configuration of one [`crate::Log`]. It can change while the log is open.
#[derive(Clone)]
pub struct LogConfig {
    pub segment_bytes: u64,
    pub segment_ms: u64,
    pub index_interval_bytes: u32,
    /// `None`: no record is deleted because of its age.
    pub retention_ms: Option<u64>,
    /// `None`: no record is deleted because of the log's size.
    pub retention_bytes: Option<u64>,
    /// `None`: the topic is not compacted.
    pub compaction: Option<CompactionConfig>,
    /// The topic was compacted under an earlier policy.
    pub was_compacted: bool,
    /// Records are acknowledged only after a sync (`durability=sync`).
    pub fsyncs_appends: bool,
    /// The most bytes of recent appends that this log keeps in memory.
    pub cache_bytes: usize,
    /// Limits the memory of all caches together. All logs of a process share it.
    pub cache_budget: Arc<CacheBudget>,
    /// The health of the data directory. All its logs share it, and [`crate::DataDir::open_log`] sets it.
    pub status: Arc<DirStatus>,
    /// The journal of the data directory, which is set in the same way.
    pub journal: Arc<Journal>,
}

/// The settings of a compacted topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionConfig {
    /// Tombstones and transaction markers stay for so long after the log was cleaned up to them.
    pub delete_retention_ms: u64,
    /// Records younger than this are not cleaned.
    pub lag_min_ms: u64,
    /// Records older than this are cleaned even if little is dirty; `None`: no such limit.
    pub lag_max_ms: Option<u64>,
    /// The share of dirty bytes, in millionths, from which on a pass is worth while.
    pub dirty_millionths_min: u32,
}

impl LogConfig {
    /// Replaces the settings of the topic by those in `topic`, and keeps those of the process.
    #[must_use]
    pub fn with_topic(mut self, topic: &TopicConfig) -> Self {
        self.segment_bytes = topic.segment_bytes_effective();
        self.segment_ms = topic.segment_ms_effective();
        self.index_interval_bytes = topic.index_interval_bytes;
        self.fsyncs_appends = topic.durability == Durability::Sync;
        let deletes = topic.cleanup_policy.deletes();
        self.retention_ms = topic.retention_ms.filter(|_| deletes);
        self.retention_bytes = topic.retention_bytes.filter(|_| deletes);
        if topic.tier.uploads() {
            // The leader applies `retention.*` to the tier, and the log follows the tier's start.
            self.retention_ms = topic.tier.local_retention_ms;
            self.retention_bytes = topic.tier.local_retention_bytes;
        }
        self.was_compacted = topic.was_compacted;
        self.compaction = topic.cleanup_policy.compacts().then_some(CompactionConfig {
            delete_retention_ms: topic.delete_retention_ms,
            lag_min_ms: topic.compaction_lag_ms_min,
            lag_max_ms: topic.compaction_lag_ms_max,
            dirty_millionths_min: topic.dirty_millionths_min,
        });
        self
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        let base = Self {
            segment_bytes: 0,
            segment_ms: 0,
            index_interval_bytes: 0,
            retention_ms: None,
            retention_bytes: None,
            compaction: None,
            was_compacted: false,
            fsyncs_appends: true,
            cache_bytes: 8 << 20,
            cache_budget: Arc::new(CacheBudget::new(128 << 20)),
            status: Arc::default(),
            journal: Arc::default(),
        };
        base.with_topic(&TopicConfig::default())
    }
}
