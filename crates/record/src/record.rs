//! Reads the records of a batch.
//!
//! **Invariant**: keys, values and headers are slices of the batch. Only the list of a record's headers is allocated,
//! and [`HEADERS_MAX`] limits that.

use std::ops::Range;

use bytes::Bytes;
use highwater_types::{Offset, TimestampMs, TimestampType};

use crate::varint::Cursor;
use crate::{BatchError, BatchHeader, RecordProblem};

/// The most headers of a record. An empty header takes 2 bytes in a batch, far less if that is compressed, and 64 in a
/// [`Record`]. Producers can't exceed the limit, and [`Records`] fails at a mirrored record that does.
pub const HEADERS_MAX: u32 = 1 << 16;

/// Fails if a record has too many headers.
#[inline]
pub(crate) fn check_header_count(found: u32) -> Result<(), RecordProblem> {
    if found <= HEADERS_MAX { Ok(()) } else { Err(RecordProblem::TooManyHeaders { found }) }
}

/// A record. Its key, value and headers are slices of the batch, or of the buffer into which the batch was
/// decompressed. They keep all of that buffer in memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub offset: Offset,
    /// The time by the producer's clock. With LogAppendTime, the time by the leader's clock at the append.
    pub timestamp: TimestampMs,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    /// The headers in the producer's order. A name can be there several times.
    pub headers: Vec<Header>,
}

/// A header of a record. Its name is UTF-8 by convention, which nobody checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    pub name: Bytes,
    pub value: Option<Bytes>,
}

impl Header {
    /// Returns the name as text. Bytes that are not UTF-8 are replaced by U+FFFD.
    pub fn name_str(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.name)
    }
}

/// The positions of a record's fields in a decompressed batch.
pub(crate) struct RecordLayout {
    pub timestamp_delta: i64,
    pub offset_delta: i32,
    pub key: Option<Range<usize>>,
    pub value: Option<Range<usize>>,
    /// The position of the first header.
    pub headers_at: usize,
    pub header_count: u32,
    /// The position after the record's last byte.
    pub end: usize,
}

impl RecordLayout {
    /// Reads all fields of the record at `cursor` but its headers. Checks every length.
    #[inline(always)]
    pub fn read(cursor: &mut Cursor<'_>) -> Result<Self, RecordProblem> {
        let stated = cursor.varint()?;
        let length =
            usize::try_from(stated).map_err(|_| RecordProblem::Length { field: "the record", found: stated.into() })?;
        if length > cursor.remaining() {
            return Err(RecordProblem::Truncated);
        }
        let end = cursor.position + length;
        let mut inner = cursor.until(end);
        let _attributes = inner.byte()?;
        let timestamp_delta = inner.varlong()?;
        let offset_delta = inner.varint()?;
        let key = read_nullable(&mut inner, "the key")?;
        let value = read_nullable(&mut inner, "the value")?;
        let count = inner.varint()?;
        // A header has at least two bytes.
        let header_count = u32::try_from(count).ok().filter(|&n| n as usize <= inner.remaining() / 2);
        let header_count = header_count.ok_or(RecordProblem::HeaderCount { found: count.into() })?;
        cursor.position = end;
        Ok(Self { timestamp_delta, offset_delta, key, value, headers_at: inner.position, header_count, end })
    }

    /// Calls `each` with the positions of each header's name and value. Checks that the last header ends where
    /// the record ends.
    #[inline(always)]
    pub fn headers(
        &self,
        body: &[u8],
        mut each: impl FnMut(Range<usize>, Option<Range<usize>>),
    ) -> Result<(), RecordProblem> {
        let mut cursor = Cursor::new(&body[..self.end], self.headers_at);
        for _ in 0..self.header_count {
            let name = read_nullable(&mut cursor, "a header's name")?;
            let name = name.ok_or(RecordProblem::Length { field: "a header's name", found: -1 })?;
            each(name, read_nullable(&mut cursor, "a header's value")?);
        }
        match cursor.remaining() {
            0 => Ok(()),
            extra => Err(RecordProblem::Trailing { extra }),
        }
    }
}

/// Reads a length and skips that many bytes. Returns their position, or `None` if the length is -1, which
/// stands for null.
#[inline(always)]
fn read_nullable(cursor: &mut Cursor<'_>, field: &'static str) -> Result<Option<Range<usize>>, RecordProblem> {
    match cursor.varint()? {
        -1 => Ok(None),
        length if length < 0 => Err(RecordProblem::Length { field, found: length.into() }),
        length => {
            let start = cursor.skip(length as usize)?;
            Ok(Some(start..cursor.position))
        }
    }
}

/// An iterator over the records of a batch, in order. It ends after the first error.
#[derive(Debug, Clone)]
pub struct Records {
    header: BatchHeader,
    body: Bytes,
    position: usize,
    index: u32,
    left: u32,
    has_headers: bool,
}

struct GuardedBody<G> {
    body: Bytes,
    _guard: G,
}

impl<G> AsRef<[u8]> for GuardedBody<G> {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Records {
    pub(crate) fn new(header: BatchHeader, body: Bytes) -> Self {
        // The parsed header guarantees that the record count is not negative.
        Self { header, body, position: 0, index: 0, left: header.record_count as u32, has_headers: true }
    }

    /// Leaves the headers of all records empty. This allocates nothing, and works with any number of headers.
    #[must_use]
    pub fn without_headers(self) -> Self {
        Self { has_headers: false, ..self }
    }

    /// Keeps `guard` until this iterator, its records and all their keys, values and headers are dropped.
    #[must_use]
    pub fn keep_with_body(self, guard: impl Send + 'static) -> Self {
        Self { body: Bytes::from_owner(GuardedBody { body: self.body, _guard: guard }), ..self }
    }

    /// Returns the size of all records of the batch, after decompression.
    pub fn body_bytes(&self) -> usize {
        self.body.len()
    }

    fn read(&mut self) -> Result<Record, RecordProblem> {
        let mut cursor = Cursor::new(&self.body, self.position);
        let layout = RecordLayout::read(&mut cursor)?;
        let delta = layout.offset_delta;
        if delta < 0 || delta > self.header.last_offset_delta {
            let expected = self.header.last_offset_delta.into();
            return Err(RecordProblem::OffsetDelta { found: delta.into(), expected });
        }
        let timestamp = timestamp(&self.header, layout.timestamp_delta).ok_or(RecordProblem::Timestamp)?;
        let slice = |range: Range<usize>| self.body.slice(range);
        let mut headers = Vec::new();
        if self.has_headers {
            check_header_count(layout.header_count)?;
            headers.reserve(layout.header_count as usize);
        }
        layout.headers(&self.body, |name, value| {
            headers.extend(self.has_headers.then(|| Header { name: slice(name), value: value.map(slice) }));
        })?;
        let record = Record {
            offset: self.header.base_offset.plus(delta.into()),
            timestamp,
            key: layout.key.clone().map(slice),
            value: layout.value.clone().map(slice),
            headers,
        };
        self.position = layout.end;
        Ok(record)
    }
}

/// Returns the timestamp of a record: its own, or with LogAppendTime the batch's. Returns `None` if the sum
/// overflows.
#[inline]
pub(crate) fn timestamp(header: &BatchHeader, delta: i64) -> Option<TimestampMs> {
    match header.attributes.timestamp_type() {
        TimestampType::LogAppendTime => Some(header.max_timestamp),
        TimestampType::CreateTime => header.base_timestamp.get().checked_add(delta).map(TimestampMs::new),
    }
}

impl Iterator for Records {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            return None;
        }
        match self.read() {
            Ok(record) => {
                self.left -= 1;
                self.index += 1;
                Some(Ok(record))
            }
            Err(problem) => {
                self.left = 0;
                Some(Err(BatchError::Record { at: 0, index: self.index, problem }))
            }
        }
    }

    /// The count in the header is only an upper limit, as the batch may be corrupt. So no collection reserves
    /// memory for it.
    fn size_hint(&self) -> (usize, Option<usize>) {
        (0, Some(self.left as usize))
    }
}

impl std::iter::FusedIterator for Records {}
