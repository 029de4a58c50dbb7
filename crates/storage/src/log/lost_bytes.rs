//! Proves from the bytes of a corrupt range that a peer's batches are the ones that were there.
//!
//! A compacted log takes no others, because each replica compacts on its own. **Example**: offset 1 has `k=secret`, and
//! offset 5 its tombstone. Broker 1 has both, and broker 2 has removed both. The deleted value would return if broker 1
//! took the filler for offset 5, or if broker 2 took the record at offset 1.
//!
//! A batch is certainly the lost one if it finds its CRC in its place, or all bytes that the CRC covers. One flipped
//! bit leaves either of them intact.

use std::io;
use std::ops::Range;

use highwater_record::Batch;

use crate::disk::DiskFile;

/// The position of the CRC in a batch. It covers all that follows it.
const CRC_BYTES: Range<usize> = 17..21;

/// Returns whether the corrupt bytes at `positions` of `file` certainly began with `batches`.
pub(super) fn are_lost_batches(file: &dyn DiskFile, positions: Range<u64>, batches: &[Batch]) -> io::Result<bool> {
    let mut position = positions.start;
    for batch in batches {
        let lost = file.read_at(position, batch.bytes().len())?;
        position += batch.bytes().len() as u64;
        if position > positions.end || !is_same(&lost, batch) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_same(lost: &[u8], batch: &Batch) -> bool {
    let bytes = batch.bytes();
    [CRC_BYTES, CRC_BYTES.end..bytes.len()].into_iter().any(|part| lost.get(part.clone()) == bytes.get(part))
}
