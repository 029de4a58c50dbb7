//! Checks the records of a large compressed batch while they are decompressed.
//!
//! A window slides over the decompressed records, so that they are never all in memory. What happens to a
//! record depends on its size:
//! - A record of up to 1 MiB ([`KEPT_BYTES_MAX`]) is checked once all of it is in the window.
//! - A larger record is checked field by field while its bytes pass by ([`LargeRecordCheck`]).
//!
//! **Invariant**: the window holds at most twice the sum of three parts: a record of 1 MiB, the 64 KiB that lz4
//! looks back into, and one piece of decompressed bytes.

use bytes::Bytes;
use highwater_types::TimestampMs;

use crate::checked_records::CheckedRecords;
use crate::compression::{DecompressError, DecompressionStream, Output, WINDOW_LEN};
use crate::header::BatchHeader;
use crate::large_record::LargeRecordCheck;
use crate::varint::Cursor;
use crate::{BatchError, Compression, ProduceLimits, RecordProblem};

/// The largest record, in bytes, that the window keeps until all of it is there.
const KEPT_BYTES_MAX: usize = 1 << 20;

pub(crate) struct SlidingCheck {
    stream: DecompressionStream<Bytes>,
    window: Output,
    /// The position in the window after the last record that was checked.
    position: usize,
    /// The record at `position`, if it is too large for the window.
    large_record: Option<LargeRecordCheck>,
    checked: CheckedRecords,
    /// The number of bytes that follow the last record. A valid batch has none.
    trailing_bytes: usize,
}

/// What the window has at a position.
enum NextRecord {
    /// A complete record, or bytes that are not a valid record however they go on.
    Whole,
    /// The beginning of a record that fits into the window.
    Cut,
    /// The beginning of a record that is too large for the window. Contains the value of its length field, and
    /// its size with that field.
    Long(usize, usize),
    /// A record that is larger than the producer may send. Contains its size.
    TooLarge(usize),
}

impl SlidingCheck {
    pub fn new(codec: Compression, body: Bytes) -> Result<Self, DecompressError> {
        let window = Output::default();
        let checked = CheckedRecords::default();
        Ok(Self {
            stream: DecompressionStream::open(codec, body)?,
            window,
            position: 0,
            large_record: None,
            checked,
            trailing_bytes: 0,
        })
    }

    /// Decompresses the next piece and returns its length. Returns `None` at the end of the batch. Fails if the
    /// piece has more than `left` bytes.
    pub fn decompress_next(&mut self, left: usize) -> Result<Option<usize>, DecompressError> {
        let length = self.window.filled().len();
        let done_with = self.position.saturating_sub(WINDOW_LEN);
        // The rest of the window is moved to the front only if it is no larger than the part that is dropped.
        // So moving costs little.
        if done_with >= length - done_with {
            self.window.drop_front(done_with);
            self.position -= done_with;
        }
        let before = self.window.filled().len();
        let more = self.stream.decompress_next(left, &mut self.window)?;
        Ok(more.then(|| self.window.filled().len() - before))
    }

    /// Checks all records that are complete in the window.
    pub fn check_complete_records(&mut self, header: &BatchHeader, limits: &ProduceLimits) -> Result<(), BatchError> {
        let mut cursor = Cursor::new(self.window.filled(), self.position);
        while self.checked.has_more(header) {
            if let Some(large_record) = &mut self.large_record {
                if !self.checked.check_next_large(header, limits, large_record, &mut cursor)? {
                    break;
                }
                self.large_record = None;
                continue;
            }
            match next_record(cursor, limits.record_bytes_max) {
                NextRecord::Long(length, size) => {
                    cursor.position += size - length;
                    self.large_record = Some(LargeRecordCheck::new(length, size));
                }
                NextRecord::Whole => self.checked.check_next(header, limits, &mut cursor)?,
                NextRecord::Cut => break,
                NextRecord::TooLarge(size) => {
                    return Err(self.checked.next_is_too_large(size, limits.record_bytes_max));
                }
            }
        }
        self.position = cursor.position;
        if !self.checked.has_more(header) {
            self.trailing_bytes = self.trailing_bytes.saturating_add(cursor.remaining());
            self.position += cursor.remaining();
        }
        Ok(())
    }

    /// Checks the last records after the batch is decompressed. Returns the greatest timestamp of all records.
    pub fn finish(mut self, header: &BatchHeader, limits: &ProduceLimits) -> Result<TimestampMs, BatchError> {
        if self.large_record.is_some() {
            return Err(self.checked.next_is_cut());
        }
        let mut cursor = Cursor::new(self.window.filled(), self.position);
        while self.checked.has_more(header) {
            self.checked.check_next(header, limits, &mut cursor)?;
        }
        self.checked.finish(self.trailing_bytes + cursor.remaining())
    }
}

fn next_record(mut cursor: Cursor<'_>, record_bytes_max: usize) -> NextRecord {
    let start = cursor.position;
    match cursor.varint() {
        Err(RecordProblem::Truncated) => NextRecord::Cut,
        Err(_) => NextRecord::Whole,
        Ok(length) => {
            let Ok(length) = usize::try_from(length) else { return NextRecord::Whole };
            let size = length.saturating_add(cursor.position - start);
            if size > record_bytes_max {
                NextRecord::TooLarge(size)
            } else if length <= cursor.remaining() {
                NextRecord::Whole
            } else if size > KEPT_BYTES_MAX {
                NextRecord::Long(length, size)
            } else {
                NextRecord::Cut
            }
        }
    }
}
