//! Walks over the batches of a segment, and over the corrupt ranges between them.

use std::io;

use highwater_record::{Batch, BatchHeader, EndTransactionMarker, HEADER_LEN};

use crate::disk::{Disk, OpenMode};
use crate::error::CorruptRange;
use crate::producers::marker_of;
use crate::scan::{Scanned, Scanner};
use crate::segment::{BatchPosition, SealedSegment};

/// No transaction marker is larger than this, also after compaction has given it a delete horizon.
const MARKER_BYTES_MAX: usize = 96;

/// A part of a segment.
pub(super) enum Walked {
    /// An intact batch, with the transaction marker in it.
    Batch(BatchHeader, Option<EndTransactionMarker>),
    /// Offsets that can't be read. `may_have_markers` is false if they are one batch that is too large for a marker.
    Corrupt { range: CorruptRange, may_have_markers: bool },
}

/// Passes all parts of a segment to `visit`, in order.
pub(super) fn walk_segment(disk: &dyn Disk, sealed: &SealedSegment, visit: impl FnMut(Walked)) -> io::Result<()> {
    walk_segment_from(disk, sealed, (sealed.base(), 0), visit)
}

/// Does the same from an entry of the segment's index on. Begins at the first batch if that entry is wrong.
pub(super) fn walk_segment_from(
    disk: &dyn Disk,
    sealed: &SealedSegment,
    (offset, position): BatchPosition,
    mut visit: impl FnMut(Walked),
) -> io::Result<()> {
    let file = disk.open(&sealed.segment.log_path(), OpenMode::Read)?;
    // CRCs are checked here. Otherwise a corrupt header could be applied, or good batches beside it be taken for
    // corrupt.
    let mut scanner = Scanner::new(&*file, position, offset, sealed.len).with_end_offset(Some(sealed.end));
    if position > 0 && !matches!(scanner.peek(), Ok(Scanned::Batch { .. })) {
        scanner.seek(0, sealed.base());
    }
    loop {
        match scanner.next().inspect_err(|error| sealed.segment.note_read_error(error))? {
            Scanned::Batch { header, position } => {
                let marker = if header.attributes.is_control() {
                    Batch::from_bytes(scanner.batch_bytes(position, &header)?).ok().as_ref().and_then(marker_of)
                } else {
                    None
                };
                visit(Walked::Batch(header, marker));
            }
            Scanned::End if scanner.expected_offset() == sealed.end => return Ok(()),
            Scanned::End | Scanned::Bad(_) => {
                let next = scanner.find_next_good_batch(sealed.end)?;
                let (position, end) = next.unwrap_or((sealed.len, sealed.end));
                let range = CorruptRange { start: scanner.expected_offset(), end };
                let bytes = position - scanner.position();
                // The header has no valid CRC. It is believed only if the next good batch confirms both of its lengths.
                let is_one_data_batch = |header: BatchHeader| {
                    (header.base_offset, header.next_offset(), header.total_len() as u64) == (range.start, end, bytes)
                        && (header.last_offset_delta > 0 || header.total_len() > MARKER_BYTES_MAX)
                };
                let head = file.read_at(scanner.position(), HEADER_LEN)?;
                let may_have_markers = !BatchHeader::parse(&head).is_ok_and(is_one_data_batch);
                visit(Walked::Corrupt { range, may_have_markers });
                scanner.seek(position, end);
            }
        }
    }
}
