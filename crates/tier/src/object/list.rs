//! The list of earlier objects in a footer. It grows with the logarithm of their number.
//!
//! An entry stands for a run of objects, and names the last of them. That object's footer lists the others in more
//! detail. 32 entries of one level become one entry of the next level.
//!
//! **Example**, with 3 instead of 32: the footer of object 9 lists `1-3, 4-6, 7, 8`, and that of object 10 lists `1-9`.
//! A search for a record of object 5 reads the footers of the objects 10, 9, 6 and 5.
//!
//! Objects expire oldest first. So the object that an entry names exists as long as any other of its run. Expired
//! objects stay in the list, so that a restore finds them again once they are undeleted.

use highwater_types::{Offset, TimestampMs};
use serde::{Deserialize, Serialize};

use super::ObjectRef;

const FAN_OUT: usize = 32;

/// A run of objects that follow each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    pub last: ObjectRef,
    /// 0 for a single object.
    pub level: u8,
    pub max_timestamp: TimestampMs,
    /// The later of the last record's arrival and the greatest timestamp. The time of the upload stands in for a
    /// timestamp that was missing or lay in the future.
    pub written_at: TimestampMs,
    /// The bytes of batches that the partition has ever uploaded, up to the end of the run.
    pub uploaded_bytes: u64,
}

impl Run {
    /// Returns the time from which retention counts for a single object, and an upper bound of that time for several.
    ///
    /// The greatest timestamp counts once it is in the past, as in the log. So an upload during which the cluster's
    /// time was a month behind does not make new records a month old.
    pub fn retained_from(&self, now: TimestampMs) -> TimestampMs {
        if self.level == 0 && self.max_timestamp > now {
            return self.written_at;
        }
        self.written_at.max(self.max_timestamp.min(now))
    }
}

/// The conditions of a search, which finds the first object that meets all of them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted {
    /// The object ends after this offset.
    pub offset: Offset,
    /// The object has a batch with this timestamp or a later one.
    pub timestamp: TimestampMs,
    /// The object's [`Run::retained_from`] is at least this, at the time `now`.
    pub retained_from: TimestampMs,
    pub now: TimestampMs,
    /// At the object's end, the partition had uploaded at least these bytes.
    pub uploaded_bytes: u64,
}

impl Wanted {
    pub fn offset(offset: Offset) -> Self {
        let any = TimestampMs::new(i64::MIN);
        Self { offset, timestamp: any, retained_from: any, now: any, uploaded_bytes: 0 }
    }

    /// Returns false if no object of the run is wanted. For a single object, true is exact too.
    pub fn may_be_in(&self, run: &Run) -> bool {
        run.last.key.end > self.offset
            && run.max_timestamp >= self.timestamp
            && run.retained_from(self.now) >= self.retained_from
            && run.uploaded_bytes >= self.uploaded_bytes
    }
}

/// Returns the list for the object after `newest`.
pub(super) fn extended(earlier: &[Run], newest: Run) -> Vec<Run> {
    let mut runs: Vec<Run> = earlier.iter().cloned().chain([newest]).collect();
    // Levels never rise along the list, so the entries between two of one level have that level too.
    while let Some(first) = runs.len().checked_sub(FAN_OUT)
        && runs[first].level == runs[runs.len() - 1].level
    {
        let merge = |earlier: Run, later: Run| Run {
            max_timestamp: earlier.max_timestamp.max(later.max_timestamp),
            written_at: earlier.written_at.max(later.written_at),
            ..later
        };
        let merged = runs.drain(first..).reduce(merge).expect("32 runs are merged");
        runs.push(Run { level: merged.level.saturating_add(1), ..merged });
    }
    runs
}
