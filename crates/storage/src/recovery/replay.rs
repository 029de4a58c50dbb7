//! Puts records back into a segment from the journal of the previous run.

use std::io::{self, IoSlice};
use std::ops::Range;

use highwater_record::BatchHeader;
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset};

use crate::checkpoint::Checkpoint;
use crate::disk::DiskFile;
use crate::journal::JournaledRun;
use crate::log::copy_range;

/// A run of journaled batches in the segment that is being scanned.
pub(super) struct Replay {
    run: JournaledRun,
    /// The offsets that may be in the journal only.
    unflushed: Range<Offset>,
    /// The positions of the batches with these offsets that the scan has passed.
    passed: Option<Range<u64>>,
    is_written: bool,
}

impl Replay {
    pub(super) fn new(run: JournaledRun, checkpoint: &Checkpoint) -> Self {
        // A segment is left as it is below the recovery point, because compaction may have changed it. But a recovery
        // point that is only the log's start does not say what was flushed (J3).
        let is_flushed = checkpoint.recovery_point > checkpoint.start_offset;
        let from = if is_flushed { run.start().max(checkpoint.recovery_point) } else { run.start() };
        Self { unflushed: from..run.end(), run, passed: None, is_written: false }
    }

    /// Returns whether an intact batch behind the replayed ones may have been written behind others.
    ///
    /// Example: offsets 100 to 104 of epoch 3 are journaled and truncated, and offsets 100 to 109 of epoch 4 are
    /// appended. A power loss leaves only 105 to 109 in the segment. If all records have the same size, they fit behind
    /// the replayed ones, and no leader would notice the difference. They were never synced, or there would have been
    /// nothing to replay.
    pub(super) fn is_foreign(&self, header: &BatchHeader) -> bool {
        self.is_written && header.base_offset == self.run.end() && header.leader_epoch != self.run.last_epoch()
    }

    /// Returns whether the record at `offset` is in this run, and may be nowhere else.
    pub(super) fn has(&self, offset: Offset) -> bool {
        self.unflushed.contains(&offset)
    }

    /// Returns the leader epoch of this run's copy of a batch.
    pub(super) fn epoch_of(&self, header: &BatchHeader) -> Option<LeaderEpoch> {
        let batches = &self.run.batches;
        let index = batches.binary_search_by_key(&header.base_offset, |batch| batch.header().base_offset).ok()?;
        let copy = batches[index].header();
        (copy.crc == header.crc).then_some(copy.leader_epoch)
    }

    /// Notes that the scan has found an intact batch.
    pub(super) fn on_batch(&mut self, header: &BatchHeader, position: u64) {
        if self.has(header.base_offset) {
            self.passed.get_or_insert(position..position).end = position + header.total_len() as u64;
        }
    }

    /// Writes the batches that belong at `position`, where the scan has stopped at the offset `end` behind a batch of
    /// `last_epoch`. Returns the number of bytes, which is 0 if the journal has nothing for that place.
    pub(super) fn fill(
        &mut self,
        file: &dyn DiskFile,
        position: u64,
        end: Offset,
        last_epoch: LeaderEpoch,
    ) -> io::Result<u64> {
        let batches = self.run.continuation(end, last_epoch);
        if self.is_written || batches.is_empty() {
            return Ok(0);
        }
        reach::mark(Mark::JournalReplayed);
        self.is_written = true;
        let slices: Vec<IoSlice<'_>> = batches.iter().map(|batch| IoSlice::new(batch.bytes())).collect();
        file.write_at(position, &slices)?;
        Ok(slices.iter().map(|slice| slice.len() as u64).sum())
    }

    /// Prepares the journaled batches for the sync after which the journal can be emptied. Returns whether there are
    /// any.
    ///
    /// They are written once more even if they were intact. The previous run may have ended with a failed fsync of this
    /// segment, after which the page cache has them, and no later fsync would write them (T44).
    pub(super) fn rewrite(self, file: &dyn DiskFile) -> io::Result<bool> {
        let Some(passed) = self.passed else { return Ok(false) };
        copy_range(file, passed.start, passed.end, file, passed.start)?;
        Ok(true)
    }
}
