//! Rewrites one segment without the records that a peer has removed ([`Removals`]). Unlike a pass, this works on a
//! segment with corrupt regions, and copies them as they are.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use highwater_record::Batch;
use highwater_types::Offset;

use super::Removals;
use super::filter::BatchOutcome;
use super::writer::SegmentWriter;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::CorruptRange;
use crate::log::remove_files;
use crate::scan::{Scanned, Scanner};
use crate::segment::{SealedSegment, Segment};

/// A segment that a heal job has rewritten, and the one that it replaces. For [`crate::Log::swap_pruned`].
pub struct Pruned {
    pub(crate) old: SealedSegment,
    pub(crate) new: SealedSegment,
    /// The synced files of the new segment, in the order of [`Segment::paths`].
    pub(crate) temporary: [PathBuf; 3],
}

/// The result of [`prune_segment`].
pub(crate) struct PruneOutcome {
    /// `None` if the segment has no record to remove.
    pub(crate) pruned: Option<Pruned>,
    /// The corrupt ranges that may have records to remove.
    pub(crate) unreadable: Vec<CorruptRange>,
}

/// Applies `removals` to the batches of `old` that have some of `offsets` and none after them. Blocks.
pub(crate) fn prune_segment(
    disk: &dyn Disk,
    old: &SealedSegment,
    (removals, offsets): (&Removals, Range<Offset>),
    index_interval_bytes: u32,
) -> io::Result<PruneOutcome> {
    let file = disk.open(&old.segment.log_path(), OpenMode::Read)?;
    let dir = old.segment.dir();
    let mut writer = SegmentWriter::new(disk, dir, old.base(), index_interval_bytes)?;
    let temporary = writer.temporary.clone();
    let outcome = copy_batches(&*file, old, (removals, offsets), &mut writer).and_then(|unreadable| {
        if !writer.is_changed {
            return Ok(PruneOutcome { pruned: None, unreadable });
        }
        let (len, max_timestamp, temporary) = writer.finish(disk, old.end, file.modified()?)?;
        let new = SealedSegment { segment: Segment::new(dir.clone(), old.base()), len, max_timestamp, ..old.clone() };
        Ok(PruneOutcome { pruned: Some(Pruned { old: old.clone(), new, temporary }), unreadable })
    });
    if !outcome.as_ref().is_ok_and(|outcome| outcome.pruned.is_some()) {
        remove_files(disk, &temporary)?;
    }
    outcome
}

/// Passes all of `old` to `writer`. Returns [`PruneOutcome::unreadable`].
fn copy_batches(
    file: &dyn DiskFile,
    old: &SealedSegment,
    (removals, offsets): (&Removals, Range<Offset>),
    writer: &mut SegmentWriter,
) -> io::Result<Vec<CorruptRange>> {
    // Somebody may have shortened the file.
    let len = old.len.min(file.len()?);
    let mut scanner = Scanner::new(file, 0, old.base(), len).with_end_offset(Some(old.end));
    let mut unreadable = Vec::new();
    loop {
        match scanner.next()? {
            Scanned::Batch { header, position } => {
                let batch = Batch::from_bytes(scanner.batch_bytes(position, &header)?).map_err(io::Error::other)?;
                let is_within = offsets.contains(&header.last_offset());
                let changed = if is_within { removals.apply(&batch).map_err(io::Error::other)? } else { None };
                // Fillers are not merged, because one could then reach across a recovery point.
                writer.add(&batch, changed.map_or(BatchOutcome::Keep, BatchOutcome::Replace))?;
            }
            Scanned::End if scanner.expected_offset() == old.end => return Ok(unreadable),
            Scanned::End | Scanned::Bad(_) => {
                let (position, end) = scanner.find_next_good_batch(old.end)?.unwrap_or((len, old.end));
                let start = scanner.expected_offset();
                let within = start.max(offsets.start)..end.min(offsets.end);
                if !within.is_empty() && removals.affects(&within) {
                    unreadable.push(CorruptRange { start, end });
                }
                writer.add_corrupt(file, scanner.position()..position, old.max_timestamp)?;
                scanner.seek(position, end);
            }
        }
    }
}
