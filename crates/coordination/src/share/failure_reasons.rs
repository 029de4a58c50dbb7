//! The reasons that workers have stated for their failures, until the dead letters with them are written.
//!
//! They are not stored, so a new leader writes the pending dead letters without them.

use std::collections::BTreeMap;

use highwater_types::Offset;
use highwater_types::share::FailureReason;

use super::{RECORD_STATE_BYTES, SharePartition};

#[derive(Debug, Clone, Default)]
pub(super) struct FailureReasons {
    by_offset: BTreeMap<Offset, FailureReason>,
    /// The sum of their [`weight`]s.
    weight: usize,
    is_memory_full: bool,
}

/// Returns the number of records in a window that take as much memory as a reason with its entry.
fn weight(reason: &FailureReason) -> usize {
    1 + reason.as_str().len().div_ceil(RECORD_STATE_BYTES)
}

impl FailureReasons {
    pub fn get(&self, offset: Offset) -> Option<FailureReason> {
        self.by_offset.get(&offset).cloned()
    }

    pub fn remove(&mut self, offset: Offset) {
        self.weight -= self.by_offset.remove(&offset).as_ref().map_or(0, weight);
    }
}

impl SharePartition {
    /// Returns the memory of the window and of the failure reasons, in units of [`RECORD_STATE_BYTES`].
    pub fn memory_in_records(&self) -> usize {
        self.unfinished() + self.failure_reasons.weight
    }

    /// While the queue's memory is full, further failure reasons are dropped. Their dead letters are still written.
    pub const fn set_memory_full(&mut self, is_full: bool) {
        self.failure_reasons.is_memory_full = is_full;
    }

    /// Keeps the reason of a decision that was just applied, if the record now waits for its dead letter.
    pub(super) fn note_failure_reason(&mut self, offset: Offset, reason: &FailureReason) {
        if self.writes_dead_letters() && self.dead.contains_key(&offset) && !self.failure_reasons.is_memory_full {
            self.failure_reasons.weight += weight(reason);
            let replaced = self.failure_reasons.by_offset.insert(offset, reason.clone());
            debug_assert!(replaced.is_none(), "offset {offset} was locked, so it had no reason");
        }
    }
}
