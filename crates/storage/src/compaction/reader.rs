//! Reads the batches of segments for a pass, some at a time.

use std::collections::VecDeque;
use std::sync::Arc;

use highwater_record::{Batch, BatchHeader, EpochHistory};
use highwater_types::{Offset, TimestampMs};

use super::{CompactionError, PassPlan};
use crate::disk::{DiskFile, OpenMode};
use crate::error::CorruptRange;
use crate::scan::{Scanned, Scanner};
use crate::segment::{BatchPosition, SealedSegment};

/// A step of a pass ends once it has read this many bytes.
const STEP_BYTES: u64 = 4 << 20;

/// The part of some segments that is not read yet.
pub(super) struct SegmentsReader {
    segments: VecDeque<SealedSegment>,
    /// The file of the first segment with its next batch, if a step has ended there.
    paused: Option<(Arc<dyn DiskFile>, BatchPosition)>,
    /// When the last of the files that were read so far was written to.
    pub(super) modified: Option<TimestampMs>,
}

impl SegmentsReader {
    pub(super) fn new(segments: &[SealedSegment]) -> Self {
        Self { segments: segments.iter().cloned().collect(), paused: None, modified: None }
    }

    pub(super) fn skip_before(&mut self, log_start: Offset) {
        while self.segments.pop_front_if(|sealed| sealed.end <= log_start).is_some() {
            self.paused = None;
        }
    }

    /// Checks the next batches, passes them to `visit`, and adds their sizes to `step_bytes`. Returns `false` if the
    /// step ends before the segments do.
    pub(super) fn read(
        &mut self,
        plan: &PassPlan,
        step_bytes: &mut u64,
        mut visit: impl FnMut(&Batch) -> Result<(), CompactionError>,
    ) -> Result<bool, CompactionError> {
        while let Some(sealed) = self.segments.front() {
            let open = || plan.disk.open(&sealed.segment.log_path(), OpenMode::Read).map_err(CompactionError::Io);
            let (file, (offset, position)) = match self.paused.take() {
                Some(paused) => paused,
                None => (open()?, (sealed.base(), 0)),
            };
            self.modified = self.modified.max(file.modified().map_err(CompactionError::Io)?);
            let mut scanner = Scanner::new(&*file, position, offset, sealed.len).with_end_offset(Some(sealed.end));
            while let Some(batch) = next_batch(&mut scanner, sealed, &plan.epochs)? {
                visit(&batch)?;
                *step_bytes += batch.bytes().len() as u64;
                if *step_bytes >= STEP_BYTES {
                    self.paused = Some((Arc::clone(&file), (scanner.expected_offset(), scanner.position())));
                    return Ok(false);
                }
            }
            self.segments.pop_front();
        }
        Ok(true)
    }
}

fn next_batch(
    scanner: &mut Scanner<'_>,
    sealed: &SealedSegment,
    epochs: &EpochHistory,
) -> Result<Option<Batch>, CompactionError> {
    let io = |error| {
        sealed.segment.note_read_error(&error);
        CompactionError::Io(error)
    };
    let start = scanner.expected_offset();
    let found = scanner.next().map_err(io)?;
    // The CRC does not cover the leader epoch.
    let known = |header: &BatchHeader| epochs.epoch_at(start).is_none_or(|epoch| epoch == header.leader_epoch);
    match found {
        Scanned::End if start == sealed.end => Ok(None),
        Scanned::Batch { header, position } if known(&header) => {
            let bytes = scanner.batch_bytes(position, &header).map_err(io)?;
            Ok(Some(Batch::from_bytes_unchecked_crc(bytes)?))
        }
        Scanned::Batch { header, .. } => {
            Err(CompactionError::Corrupt(CorruptRange { start, end: header.next_offset() }))
        }
        Scanned::End => Err(CompactionError::Corrupt(CorruptRange { start, end: sealed.end })),
        Scanned::Bad(_) => {
            let next = scanner.find_next_good_batch(sealed.end).map_err(io)?;
            let end = next.map_or(sealed.end, |(_, offset)| offset).max(start.next());
            Err(CompactionError::Corrupt(CorruptRange { start, end }))
        }
    }
}
