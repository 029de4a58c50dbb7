//! Turns a segment that the device can't read into a corrupt one, which [repairing](super::repair) then repairs.
//!
//! A bad sector, or a wrong checksum on Btrfs or ZFS, fails a read with `EIO`. The reader marks the segment as
//! unreadable, so that the replica stops leading. A salvage job then reads the segment again:
//! - If that succeeds, the error was transient, and the mark is removed.
//! - Otherwise, and only if another replica can serve the records, the job copies the segment to a new file. Unreadable
//!   blocks get a filler byte, so the CRCs of their batches are wrong. Writing in place could fail, because the file
//!   system has to read a block to change a part of it.
//!
//! **Invariant**: every readable byte is kept, at its position.

use std::io::{self, IoSlice};
use std::path::Path;

use highwater_types::reach::{self, Mark};

use super::walk::{Walked, walk_segment};
use super::{Log, RepairJob};
use crate::disk::{self, OpenMode, read_with_filler};
use crate::error::{CorruptRange, LogError};
use crate::segment::{SealedSegment, Segment};

const CHUNK_BYTES: u64 = 1 << 20;

/// A job that makes an unreadable segment readable. Run it outside the log's lock.
pub struct SalvageJob(RepairJob);

/// The result of a [`SalvageJob`], for [`Log::finish_salvage`].
pub struct Salvaged {
    sealed: SealedSegment,
    corruption: Vec<CorruptRange>,
}

impl SalvageJob {
    /// Reads the segment again. With `may_discard`, unreadable blocks become corrupt records; otherwise they are an
    /// error.
    pub async fn run(self, may_discard: bool) -> io::Result<Salvaged> {
        let disk = self.0.disk.clone();
        let salvage = move || match self.scan() {
            Err(error) if may_discard && disk::is_unreadable(&error) => self.replace_file().and_then(|()| self.scan()),
            scanned => scanned,
        };
        disk::run_on(&*disk, salvage).await?
    }

    fn scan(&self) -> io::Result<Salvaged> {
        let RepairJob { disk, sealed, .. } = &self.0;
        let mut corruption = Vec::new();
        walk_segment(&**disk, sealed, |walked| {
            if let Walked::Corrupt { range, .. } = walked {
                corruption.push(range);
            }
        })?;
        // Readers that have the old file open keep the old segment, and can't mark the new one.
        let segment = Segment::new(sealed.segment.dir().clone(), sealed.base());
        Ok(Salvaged { sealed: SealedSegment { segment, ..sealed.clone() }, corruption })
    }

    fn replace_file(&self) -> io::Result<()> {
        let RepairJob { disk, sealed, .. } = &self.0;
        let path = sealed.segment.log_path();
        let temporary = path.with_extension("tmp");
        let copied = self.copy(&path, &temporary);
        if let Err(error) = copied.and_then(|()| self.0.write_unless_truncated(|| disk.rename(&temporary, &path))) {
            // The copy would only take space.
            let _ = disk.remove_file(&temporary);
            return Err(error);
        }
        reach::mark(Mark::UnreadableSegmentReplaced);
        disk.sync_dir_blocking(sealed.segment.dir())
    }

    fn copy(&self, from: &Path, to: &Path) -> io::Result<()> {
        let old = self.0.disk.open(from, OpenMode::Read)?;
        let new = self.0.disk.open(to, OpenMode::Create)?;
        new.truncate(0)?;
        let len = self.0.sealed.len;
        let mut bad_blocks = 0;
        for start in (0..len).step_by(CHUNK_BYTES as usize) {
            let bytes = read_with_filler(&*old, start, len.min(start + CHUNK_BYTES), &mut bad_blocks)?;
            new.write_at(start, &[IoSlice::new(&bytes)])?;
            // If no read works at all, the old blocks may be intact.
            new.read_at(start, 1)?;
        }
        // Retention goes by this time where records have no usable timestamp.
        if let Some(modified) = old.modified()? {
            new.set_modified(modified)?;
        }
        new.sync_blocking()
    }
}

impl Log {
    /// Returns the offsets of the first segment of which a read has failed, until that segment is salvaged or deleted.
    pub fn unreadable(&self) -> Option<CorruptRange> {
        self.segments.first_unreadable()
    }

    /// Begins to salvage the first [unreadable](Self::unreadable) segment, if there is one. The job takes the place of
    /// a repair job: pass its result to [`Log::finish_salvage`], or call [`Log::abandon_repair`] if it fails.
    pub fn begin_salvage(&mut self) -> Result<Option<SalvageJob>, LogError> {
        self.checked(|log| {
            log.check_open()?;
            log.unreadable().map(|range| log.begin_segment_job(range).map(SalvageJob)).transpose()
        })
    }

    /// Takes the result of a salvage job, and notes the corruption that it has found. Does nothing if the segment was
    /// truncated or deleted meanwhile.
    pub fn finish_salvage(&mut self, Salvaged { sealed, corruption }: Salvaged) {
        self.checked(|log| {
            let is_current = log.may_repair_job_write();
            log.abandon_repair();
            if is_current && let Some(old) = log.segments.sealed_mut(sealed.base()) {
                old.segment.mark_replaced();
                *old = sealed;
                corruption.into_iter().for_each(|range| log.note_corruption(range));
            }
        });
    }
}
