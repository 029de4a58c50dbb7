//! Finds out what the bytes of a corrupt range still tell about the batches that were there.
//!
//! A batch is certainly the lost one if it finds its CRC in its place, or all bytes that the CRC covers. One flipped
//! bit leaves either of them intact.

use std::io;
use std::ops::Range;

use highwater_record::{Batch, BatchHeader, HEADER_LEN, filler};
use highwater_types::Offset;

use super::HealJob;
use super::heal::CorruptionLocation;
use crate::compaction::lacks_records;
use crate::disk::{DiskFile, OpenMode};
use crate::error::HealError;

/// The position of the CRC in a batch. It covers all that follows it.
const CRC_BYTES: Range<usize> = 17..21;

/// The result of comparing the batches for a corrupt range with the lost ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Likeness {
    /// The batches are the lost ones.
    Same,
    /// The batches may differ from the lost ones, and one side shows signs of compaction.
    Compacted,
    /// Too little is left of the lost ones, and nothing shows signs of compaction.
    Unknown,
}

impl HealJob {
    /// Returns the batches that go into the corrupt region, or into its first part, and how they relate to the lost ones.
    ///
    /// A lost filler is restored, and the peer's batches for its offsets are not used. This log has removed their
    /// records, and does not know the outcomes of their transactions any more.
    pub(super) fn compare_with_lost(&self, batches: &[Batch]) -> Result<(Vec<Batch>, Likeness), HealError> {
        let io = |source| self.io_error(source);
        let file = self.disk.open(&self.sealed.segment.log_path(), OpenMode::Read).map_err(io)?;
        let (place, mut batches) = self.place_batches(&*file, batches)?;
        let mut position = place.start;
        for (index, batch) in batches.iter().enumerate() {
            let len = batch.bytes().len();
            let mut lost = file.read_at(position, len).map_err(io)?;
            lost.truncate(usize::try_from(place.end.saturating_sub(position)).unwrap_or(usize::MAX));
            if lost.len() == len && is_same(&lost, batch) {
                position += len as u64;
                continue;
            }
            if let Some(filler) = self.lost_filler(&lost, (batch.header().base_offset, position), &place) {
                batches.truncate(index);
                batches.push(filler);
                return Ok((batches, Likeness::Same));
            }
            // Offsets before the log's start get fillers also in a log that was never compacted.
            let shows_compaction = |header: &BatchHeader| {
                header.next_offset() > self.log_start && (lacks_records(header) || header.delete_horizon().is_some())
            };
            // The end of a file may have been cut off. Elsewhere the lost batches were as long as the region is.
            let size: u64 = batches.iter().map(|batch| batch.bytes().len() as u64).sum();
            let is_compacted = (!place.is_tail && size > place.end - place.start)
                || batches.iter().map(Batch::header).any(shows_compaction)
                || BatchHeader::parse(&lost)
                    .is_ok_and(|header| header.base_offset == batch.header().base_offset && shows_compaction(&header));
            return Ok((batches, if is_compacted { Likeness::Compacted } else { Likeness::Unknown }));
        }
        Ok((batches, Likeness::Same))
    }

    /// Returns the headers of the batches that were in a corrupt region, as far as its bytes tell. A header is believed only
    /// if what follows it confirms both of its lengths.
    pub(super) fn lost_headers(&self, file: &dyn DiskFile, place: &CorruptionLocation) -> io::Result<Vec<BatchHeader>> {
        let mut headers = Vec::new();
        let (mut base, mut position) = (place.first, place.start);
        while position < place.end {
            let lost = file.read_at(position, HEADER_LEN)?;
            let filler = self.lost_filler(&lost, (base, position), place).map(|filler| *filler.header());
            let parsed = BatchHeader::parse(&lost).ok().filter(|header| header.base_offset == base);
            let Some(header) = filler.or(parsed) else { break };
            (base, position) = (header.next_offset(), position + header.total_len() as u64);
            let is_confirmed = filler.is_some()
                || (base, position) == (place.end_offset, place.end)
                || (position < place.end && file.read_at(position, size_of::<i64>())?[..] == base.get().to_be_bytes());
            if !is_confirmed {
                break;
            }
            headers.push(header);
        }
        Ok(headers)
    }

    /// Returns the filler that began at offset `base` and at `position`, if the `lost` bytes from there on prove it.
    fn lost_filler(&self, lost: &[u8], (base, position): (Offset, u64), place: &CorruptionLocation) -> Option<Batch> {
        let lost = lost.get(..HEADER_LEN)?;
        let epoch = self.epochs.epoch_at(base)?;
        let filler_to = |end: Offset| {
            let fits = base.max(self.range.start) < end && end <= place.end_offset;
            Batch::from_bytes(filler(base, end, epoch)).ok().filter(|_| fits)
        };
        // The CRC covers only the number of offsets. So the filler must end or begin at a known offset.
        let is_last = position + HEADER_LEN as u64 == place.end;
        filler_to(place.end_offset).filter(|filler| is_last && is_same(lost, filler)).or_else(|| {
            let header = BatchHeader::parse(lost).ok().filter(|header| header.base_offset == base)?;
            // The end comes from the lost bytes, so only the CRC can confirm it.
            filler_to(header.next_offset()).filter(|filler| filler.header().crc == header.crc)
        })
    }
}

fn is_same(lost: &[u8], batch: &Batch) -> bool {
    let bytes = batch.bytes();
    [CRC_BYTES, CRC_BYTES.end..bytes.len()].into_iter().any(|part| lost.get(part.clone()) == bytes.get(part))
}
