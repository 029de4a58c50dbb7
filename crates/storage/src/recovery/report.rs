//! The result of recovery, for the log's owner.

use highwater_types::{Offset, TopicPartition};

use crate::error::CorruptRange;
use crate::log_directory::LogOrigin;
use crate::scan::Fault;

/// The state in which a log was found when it was opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The log was closed cleanly, and nothing contradicts that. So it was not scanned.
    pub clean: bool,
    /// The directory had no segment and no checkpoint. So the log is new, or its files were removed.
    pub created: bool,
    /// When the log was created; `None`: not known.
    pub origin: Option<LogOrigin>,
    pub recovery_point: Offset,
    /// The size of the batches that were read, in bytes.
    pub scanned_bytes: u64,
    /// The number of bytes that were put back from the journal.
    pub replayed_bytes: u64,
    /// The number of bytes that were truncated above the recovery point.
    pub cut_bytes: u64,
    /// The fault at which the log was truncated.
    pub cut_because: Option<Fault>,
    /// Intact batches followed the truncation point. Either unsynced writes reached the disk out of order, or synced
    /// data is corrupt.
    pub good_after_cut: bool,
    /// The corrupt ranges below the recovery point.
    pub corruption: Vec<CorruptRange>,
}

impl RecoveryReport {
    /// Writes a warning to the process's log if some of the partition's log was truncated or is corrupt.
    pub(super) fn log(&self, partition: TopicPartition) {
        if self.cut_bytes > 0 || !self.corruption.is_empty() {
            tracing::warn!(
                %partition,
                corruption = CorruptRange::describe_all(&self.corruption),
                cut = self.cut_bytes,
                because = ?self.cut_because,
                good_after = self.good_after_cut,
                "recovered after an unclean stop"
            );
        }
    }
}
