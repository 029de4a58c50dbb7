//! Describes how far a queue is in one partition.

use serde::{Deserialize, Serialize};

use crate::{Offset, TimestampMs};

/// The state of one share group in one partition, at one moment.
///
/// The *window* has the unfinished records below `read_offset`. Each of them counts in exactly one of `ready`,
/// `locked`, `delayed`, `blocked`, `dead_letters_pending` and `dead`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueStatus {
    /// The lowest offset that is not finished. It can be that of a dead record.
    pub start_offset: Offset,
    /// No record from this offset on was delivered or examined yet.
    pub read_offset: Offset,
    /// The end of the committed records. `None`: the partition's leader did not respond.
    pub high_watermark: Option<Offset>,
    /// Records that the next fetch can get.
    pub ready: u64,
    /// Records that a worker has acquired.
    pub locked: u64,
    /// Records that wait for their delivery time, or for the end of their back-off.
    pub delayed: u64,
    /// Records that wait for an earlier record of their key.
    pub blocked: u64,
    /// Records that were rejected or have used up their deliveries, and whose dead letter is not written yet.
    pub dead_letters_pending: u64,
    /// Records that were rejected or have used up their deliveries in a queue without a dead-letter topic. They wait
    /// for a redrive, and are no lag.
    pub dead: u64,
    /// The offsets from `start_offset` on that are older than the topic's `retention.ms`, and stay for this queue.
    pub held_past_retention: u64,
    /// The dead letters since the queue's offset was last reset. Unlike the counters, this number outlasts a leader.
    pub dead_letters_written: u64,
    /// The leader reads no further, because the window has reached its limit of records or of memory.
    pub is_window_full: bool,
    /// The ten oldest dead records, and the ten oldest other unfinished ones, in the order of their offsets. The oldest
    /// locked record and the one that is due last are always listed too.
    pub oldest: Vec<UnfinishedRecord>,
    /// The first record of the key that most records wait for, and their number.
    pub longest_key_queue: Option<(Offset, u64)>,
    /// The reason why the last attempt to write dead letters has failed.
    pub dead_letter_error: Option<String>,
    pub counters: QueueCounters,
}

/// Counts events since the partition's leader has loaded the group's state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueCounters {
    pub delivered: u64,
    pub accepted: u64,
    pub released: u64,
    pub rejected: u64,
    pub expired_locks: u64,
    /// Records that have reached the delivery limit.
    pub exhausted: u64,
    pub dead_letters: u64,
    /// Unfinished records that retention, compaction or delete-records has removed from the log.
    pub deleted: u64,
    /// Records whose header `highwater-deliver-at` was ignored, because it is not a time.
    pub invalid_delivery_times: u64,
}

impl QueueCounters {
    /// Returns the number of records that were accepted, were rejected, or have used up their deliveries.
    pub fn finished(&self) -> u64 {
        self.accepted + self.rejected + self.exhausted
    }

    /// Returns the events since `earlier`. If a counter has become smaller, all have started again at 0.
    pub fn since(mut self, mut earlier: Self) -> Self {
        if self.fields().into_iter().zip(earlier.fields()).all(|(now, then)| now >= then) {
            self.fields().into_iter().zip(earlier.fields()).for_each(|(now, then)| *now -= *then);
        }
        self
    }

    fn fields(&mut self) -> [&mut u64; 9] {
        let Self {
            delivered,
            accepted,
            released,
            rejected,
            expired_locks,
            exhausted,
            dead_letters,
            deleted,
            invalid_delivery_times,
        } = self;
        [
            delivered,
            accepted,
            released,
            rejected,
            expired_locks,
            exhausted,
            dead_letters,
            deleted,
            invalid_delivery_times,
        ]
    }
}

impl std::ops::AddAssign for QueueCounters {
    fn add_assign(&mut self, mut other: Self) {
        self.fields().into_iter().zip(other.fields()).for_each(|(sum, more)| *sum += *more);
    }
}

/// A record in the window.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfinishedRecord {
    pub offset: Offset,
    pub delivery_count: u16,
    pub state: RecordState,
}

/// The state of a record in the window. See the counts of [`QueueStatus`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordState {
    Ready,
    Locked { member: String },
    Delayed { until: TimestampMs },
    Blocked,
    DeadLetterPending,
    Dead,
}

impl QueueStatus {
    /// Returns the number of records in the window.
    pub fn in_window(&self) -> u64 {
        self.unfinished() + self.dead
    }

    /// Returns the number of records in the window that are not dead.
    pub fn unfinished(&self) -> u64 {
        self.ready + self.locked + self.delayed + self.blocked + self.dead_letters_pending
    }

    /// Returns the number of offsets that the leader has not examined yet. `None`: the leader did not respond.
    pub fn unread(&self) -> Option<u64> {
        self.high_watermark.map(|end| end.distance_from(self.read_offset))
    }

    /// Returns the lag (KIP-1226): the unfinished records and the unread offsets. `None`: the leader did not respond.
    pub fn lag(&self) -> Option<u64> {
        self.unread().map(|unread| unread + self.unfinished())
    }
}
