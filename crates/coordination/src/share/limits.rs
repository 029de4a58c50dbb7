//! The limits that span several share-partitions: on the memory of a queue, and on the fetches of a slow member.

use std::time::Duration;

use highwater_types::share::{AcknowledgeType, Acknowledgement};

/// An estimate of the memory that one record of a window takes with its indexes, in bytes.
pub const RECORD_STATE_BYTES: usize = 128;

/// The number of records in the windows of one group, and in those of all groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WindowUsage {
    pub of_group: usize,
    pub total: usize,
}

impl WindowUsage {
    /// Returns whether the group's windows must not grow, by `limits.share_state_bytes_max`.
    ///
    /// The records of other groups count half, so that no group leaves the others without memory. Example: an abandoned
    /// queue has all of 256 MiB. The next one can still use 128 MiB, and a third one 64 MiB.
    pub const fn is_full(self, bytes_max: usize) -> bool {
        self.of_group.midpoint(self.total) * RECORD_STATE_BYTES >= bytes_max
    }
}

/// Limits the fetches of a member whose locks have expired, like the slow start of TCP.
///
/// An expiry lowers the limit to one record. It rises to twice the number of records that the member finishes in the
/// first quarter of a lock. Example: locks last 30 s, and a record takes 1 s. The member gets 1, 2, 4, and from then on
/// 8 records, if it acknowledges those of a fetch together.
#[derive(Debug, Clone, Copy)]
pub struct FetchLimit {
    records: usize,
    /// The time (as `Now::elapsed`) at which a quarter of the newest lock is over.
    prompt_until: Duration,
    /// The number of records that were finished between the newest delivery and that time.
    finished_promptly: usize,
}

impl Default for FetchLimit {
    fn default() -> Self {
        Self { records: usize::MAX, prompt_until: Duration::ZERO, finished_promptly: 0 }
    }
}

impl FetchLimit {
    /// Returns the most records that the next fetch may acquire.
    pub const fn records(&self) -> usize {
        self.records
    }

    pub fn on_lock_expired(&mut self) {
        *self = Self { records: 1, ..Self::default() };
    }

    pub fn on_delivery(&mut self, now: Duration, lock_duration: Duration) {
        (self.prompt_until, self.finished_promptly) = (now + lock_duration / 4, 0);
    }

    /// Notes acknowledgements that were applied.
    pub fn on_acknowledged(&mut self, ranges: &[Acknowledgement], now: Duration) {
        for range in ranges.iter().filter(|range| now < self.prompt_until && range.kind != AcknowledgeType::Renew) {
            self.finished_promptly += range.last.next().distance_from(range.first) as usize;
        }
        self.records = self.records.max(2 * self.finished_promptly);
    }
}
