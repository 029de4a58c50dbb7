//! Checks a record that is too large to keep in memory, while its bytes pass by.

use crate::RecordProblem;
use crate::varint::Cursor;

/// Checks one record piece by piece, with the same rules as [`RecordLayout`](crate::record::RecordLayout).
/// Keeps nothing of the record but the [`RecordFacts`] that it returns at the end.
pub(crate) struct LargeRecordCheck {
    /// The record's size in bytes, with its length field.
    size: usize,
    /// The number of bytes of this record that are still to come.
    bytes_left: usize,
    /// The number of bytes to skip without a check next. They are the content of a key, a value or a header.
    bytes_to_skip: usize,
    next_field: NextField,
    headers_left: u32,
    facts: RecordFacts,
}

/// What the checks of a whole batch need to know about one record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RecordFacts {
    pub timestamp_delta: i64,
    pub offset_delta: i32,
    pub has_key: bool,
    /// The record's size in bytes, with its length field.
    pub size: usize,
}

/// The field that comes next, after the bytes to skip.
#[derive(Clone, Copy)]
enum NextField {
    Attributes,
    Timestamp,
    Offset,
    KeyLength,
    ValueLength,
    HeaderCount,
    HeaderName,
    HeaderValue,
}

impl LargeRecordCheck {
    /// Begins after the record's length field. `length` bytes are still to come. `size` is the record's size
    /// with the length field.
    pub fn new(length: usize, size: usize) -> Self {
        let facts = RecordFacts { size, ..RecordFacts::default() };
        Self { size, bytes_left: length, bytes_to_skip: 0, next_field: NextField::Attributes, headers_left: 0, facts }
    }

    /// Checks the record as far as `cursor` has bytes. Returns the record's facts at its end, and `None` if its
    /// end has not arrived.
    pub fn advance(&mut self, cursor: &mut Cursor<'_>) -> Result<Option<RecordFacts>, RecordProblem> {
        loop {
            let skipped = self.bytes_to_skip.min(cursor.remaining());
            cursor.position += skipped;
            self.bytes_left -= skipped;
            self.bytes_to_skip -= skipped;
            if self.bytes_to_skip > 0 {
                return Ok(None);
            }
            if matches!(self.next_field, NextField::HeaderName) && self.headers_left == 0 {
                return match self.bytes_left {
                    0 => Ok(Some(RecordFacts { size: self.size, ..self.facts })),
                    extra => Err(RecordProblem::Trailing { extra }),
                };
            }
            let is_whole = cursor.remaining() >= self.bytes_left;
            let mut inner = if is_whole { cursor.until(cursor.position + self.bytes_left) } else { *cursor };
            match self.read_next_field(&mut inner) {
                Ok(()) => {}
                Err(RecordProblem::Truncated) if !is_whole => return Ok(None),
                Err(problem) => return Err(problem),
            }
            self.bytes_left -= inner.position - cursor.position;
            cursor.position = inner.position;
            if self.bytes_to_skip > self.bytes_left {
                return Err(RecordProblem::Truncated);
            }
        }
    }

    /// Reads the next number. If its bytes have not all arrived, fails with [`RecordProblem::Truncated`] and
    /// changes nothing.
    fn read_next_field(&mut self, cursor: &mut Cursor<'_>) -> Result<(), RecordProblem> {
        self.next_field = match self.next_field {
            NextField::Attributes => {
                cursor.byte()?;
                NextField::Timestamp
            }
            NextField::Timestamp => {
                self.facts.timestamp_delta = cursor.varlong()?;
                NextField::Offset
            }
            NextField::Offset => {
                self.facts.offset_delta = cursor.varint()?;
                NextField::KeyLength
            }
            NextField::KeyLength => {
                let length = read_length(cursor, "the key")?;
                self.facts.has_key = length.is_some();
                self.bytes_to_skip = length.unwrap_or(0);
                NextField::ValueLength
            }
            NextField::ValueLength => {
                self.bytes_to_skip = read_length(cursor, "the value")?.unwrap_or(0);
                NextField::HeaderCount
            }
            NextField::HeaderCount => {
                let before = cursor.position;
                let count = cursor.varint()?;
                let left = self.bytes_left - (cursor.position - before);
                // A header has at least two bytes.
                let headers = u32::try_from(count).ok().filter(|&n| n as usize <= left / 2);
                self.headers_left = headers.ok_or(RecordProblem::HeaderCount { found: count.into() })?;
                crate::record::check_header_count(self.headers_left)?;
                NextField::HeaderName
            }
            NextField::HeaderName => {
                let field = "a header's name";
                self.bytes_to_skip = read_length(cursor, field)?.ok_or(RecordProblem::Length { field, found: -1 })?;
                NextField::HeaderValue
            }
            NextField::HeaderValue => {
                self.bytes_to_skip = read_length(cursor, "a header's value")?.unwrap_or(0);
                self.headers_left -= 1;
                NextField::HeaderName
            }
        };
        Ok(())
    }
}

/// Reads the length of a field. Returns `None` if the field is null.
fn read_length(cursor: &mut Cursor<'_>, field: &'static str) -> Result<Option<usize>, RecordProblem> {
    match cursor.varint()? {
        -1 => Ok(None),
        found => usize::try_from(found).map(Some).map_err(|_| RecordProblem::Length { field, found: found.into() }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::record::RecordLayout;

    /// Checks the whole record in one pass with [`RecordLayout`], for comparison.
    fn check_at_once(record: &[u8]) -> Result<RecordFacts, RecordProblem> {
        let mut cursor = Cursor::new(record, 0);
        let layout = RecordLayout::read(&mut cursor)?;
        layout.headers(record, |_, _| {})?;
        let timestamp_delta = layout.timestamp_delta;
        let offset_delta = layout.offset_delta;
        Ok(RecordFacts { timestamp_delta, offset_delta, has_key: layout.key.is_some(), size: record.len() })
    }

    fn check_in_pieces(record: &[u8], piece: usize) -> Result<RecordFacts, RecordProblem> {
        let mut cursor = Cursor::new(record, 0);
        let length = cursor.varint()? as usize;
        let mut check = LargeRecordCheck::new(length, record.len());
        let mut position = cursor.position;
        for end in (position..record.len()).step_by(piece).chain([record.len()]) {
            let mut cursor = Cursor::new(&record[..end], position);
            if let Some(facts) = check.advance(&mut cursor)? {
                return Ok(facts);
            }
            position = cursor.position;
        }
        Err(RecordProblem::Truncated)
    }

    fn record(key: Option<&[u8]>, value: Option<&[u8]>, headers: &[(&[u8], Option<&[u8]>)]) -> Vec<u8> {
        let mut body = vec![0];
        let put = crate::varint::put;
        let field = |out: &mut Vec<u8>, bytes: Option<&[u8]>| {
            put(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
            out.extend_from_slice(bytes.unwrap_or_default());
        };
        put(&mut body, 70_000);
        put(&mut body, 3);
        field(&mut body, key);
        field(&mut body, value);
        put(&mut body, headers.len() as i64);
        for (name, value) in headers {
            field(&mut body, Some(name));
            field(&mut body, *value);
        }
        let mut whole = Vec::new();
        put(&mut whole, body.len() as i64);
        whole.extend(body);
        whole
    }

    proptest! {
        /// Records are valid, or have one changed byte after their length field.
        #[test]
        fn checking_in_pieces_gives_the_same_result_as_checking_at_once(
            key in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..80)),
            value in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..300)),
            headers in proptest::collection::vec(
                (proptest::collection::vec(any::<u8>(), 0..9), proptest::option::of(Just(vec![7; 70]))),
                0..4,
            ),
            piece in 1_usize..90,
            changed in proptest::option::of((any::<prop::sample::Index>(), any::<u8>())),
        ) {
            let headers: Vec<_> = headers.iter().map(|(name, value)| (&name[..], value.as_deref())).collect();
            let mut record = record(key.as_deref(), value.as_deref(), &headers);
            if let Some((at, byte)) = changed {
                // The record's length field has two bytes at most.
                let at = 2 + at.index(record.len() - 2);
                record[at] = byte;
            }
            match (check_in_pieces(&record, piece), check_at_once(&record)) {
                (Ok(pieces), Ok(whole)) => prop_assert_eq!(pieces, whole),
                (pieces, whole) => prop_assert_eq!(pieces.is_err(), whole.is_err()),
            }
        }
    }
}
