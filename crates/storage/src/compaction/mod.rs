//! Log compaction keeps the newest value of each key (KIP-58's cleaner, KIP-534's delete horizons).
//!
//! A pass first reads the keys of the dirty part of the log into a map of limited size ([`KeyMap`]). What does not fit
//! is left to the next pass. Then it goes through the log from its start, and writes one group of segments after the
//! other from scratch ([`CompactionJob`]). The log swaps in each new segment by a rename, under its lock. The old files
//! are removed outside the lock ([`Settlement`]).
//!
//! **Example.** A log has these batches:
//! - offsets 0 to 2: `a=1`, `b=1`, `c=1`
//! - offset 3: `a=2`
//! - offset 4: `b=2`
//! - offset 5: `b=3`
//!
//! After a pass the first batch has only `c=1`, and still covers offsets 0 to 2. The batch at offset 4 has no record
//! left. An empty batch for offset 4 takes its place, a *filler* ([`highwater_record::filler`]). If later passes also
//! empty the batches at offsets 3 and 5, one filler stands for offsets 3 to 5. So a follower that fetches from offset 4
//! gets a filler, and continues at its end.
//!
//! **Invariants**
//! - A pass touches no record at or above any of these: the high watermark, the first unstable offset, the durable
//!   offset, the start of the active segment, and the lowest recovery point that a crash can leave. So no batch reaches
//!   across a recovery point.
//! - Offsets are never renumbered, and none is missing. A batch keeps its first and last offset, whatever records are
//!   left in it. Neighbouring batches of one leader epoch that have no records left become one filler. So every batch
//!   begins where a batch once began. Only a filler can reach across the beginning of another replica's batch.
//! - Batches from which producer states follow ([`crate::ProducerStates::batches_to_keep`]) stay, if need be without
//!   records. So reading the log gives the same states as before (T30).
//! - A transaction marker stays as long as a batch of its transaction is left.
//! - A tombstone or a marker is removed `delete.retention.ms` after it became clean. The batch stores that time, its
//!   delete horizon. It is removed only while every replica is in sync ([`CompactionLimits::all_in_sync`]), because a
//!   replica that lags must not miss the deletion of a key.
//! - The last record of the log stays until another one follows, even if it is a tombstone. Some clients read a topic
//!   until they get that offset. With `max.compaction.lag.ms`, which is a promise to erase, it goes like any other.
//! - Records without a key are removed, as in Kafka. They were written before the topic was compacted, and nothing
//!   could ever replace them.
//! - Every old file stays as it was until the rename is on the disk: see [`Settlement`].

mod filter;
mod job;
mod key_map;
mod reader;
mod settle;
mod writer;

pub use job::{CompactionJob, Rewritten};
pub use settle::Settlement;

pub(crate) use job::PassPlan;
pub(crate) use settle::{Cleaned, load_cleaned, recover_interrupted_swaps};

use highwater_types::{Offset, TimestampMs};

use crate::error::CorruptRange;

/// The limits of a pass that only the log's owner knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionLimits {
    pub high_watermark: Offset,
    /// A time that is not too late, by which delete horizons pass.
    pub now: TimestampMs,
    /// A time that is not too early, from which new delete horizons count.
    pub latest: TimestampMs,
    /// Every replica of the partition is in sync, and so has everything below the high watermark.
    pub all_in_sync: bool,
    /// The most keys that a pass keeps in memory.
    pub keys_max: usize,
}

/// The amount of work that a pass would have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionNeed {
    pub clean_bytes: u64,
    pub dirty_bytes: u64,
    /// A pass is due however little is dirty: records have waited too long for one, or tombstones or markers have
    /// expired.
    pub is_overdue: bool,
}

impl CompactionNeed {
    /// Returns the share of dirty bytes, in millionths.
    pub fn dirty_millionths(&self) -> u64 {
        let all = u128::from(self.clean_bytes) + u128::from(self.dirty_bytes);
        (u128::from(self.dirty_bytes) * 1_000_000 / all.max(1)) as u64
    }
}

/// The result of a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Compacted {
    /// No key has two values below this offset.
    pub cleaned_to: Offset,
    /// When the next pass is due even without new records, to remove the tombstones and markers that are left.
    pub expires_at: Option<TimestampMs>,
    pub bytes_before: u64,
    pub bytes_after: u64,
    pub segments_before: usize,
    pub segments_after: usize,
    /// The pass has gone through all that it was to clean. Otherwise the log was changed meanwhile, or its owner has
    /// ended the pass.
    pub is_whole: bool,
}

/// Why a pass has failed.
#[derive(Debug, thiserror::Error)]
pub enum CompactionError {
    #[error("{0} are corrupt on this replica, and must be repaired first")]
    Corrupt(CorruptRange),
    #[error("a batch of the segment can't be read: {0}")]
    Batch(#[from] highwater_record::BatchError),
    /// Nothing has changed in the log.
    #[error("compaction failed, and has changed nothing: {0}")]
    Io(std::io::Error),
    #[error(transparent)]
    Log(#[from] crate::error::LogError),
    /// The disk may have any of the old and new files in the directory. So the log needs a recovery (T44).
    #[error("replacing segments failed halfway: {0}")]
    Unsettled(std::io::Error),
}
