//! Checks the records of one batch, one after the other. [`Validation`](crate::Validation) decompresses them.

use highwater_types::TimestampMs;

use crate::header::BatchHeader;
use crate::large_record::LargeRecordCheck;
use crate::record::{RecordLayout, timestamp};
use crate::varint::Cursor;
use crate::{BatchError, ProduceLimits, RecordProblem, RejectedRecords};

/// The number of records of one batch that were checked so far, and the result.
#[derive(Default)]
pub(crate) struct CheckedRecords {
    count: u32,
    max_timestamp: Option<TimestampMs>,
    /// The records that break a rule of the topic. They are reported only after all records were checked,
    /// because a corrupt record further on is the more important error.
    rejected: RejectedRecords,
}

impl CheckedRecords {
    #[inline]
    pub fn has_more(&self, header: &BatchHeader) -> bool {
        // The parsed header guarantees that the count is not negative.
        self.count < header.record_count as u32
    }

    /// Checks the record at `cursor`. Fails if there are no bytes left, because the batch then has fewer
    /// records than it states.
    #[inline]
    pub fn check_next(
        &mut self,
        header: &BatchHeader,
        limits: &ProduceLimits,
        cursor: &mut Cursor<'_>,
    ) -> Result<(), BatchError> {
        let index = self.count;
        if cursor.remaining() == 0 {
            return Err(BatchError::Count { at: 0, stated: header.record_count.into(), found: index.into() });
        }
        let start = cursor.position;
        let checked = check_record(header, cursor, index, limits);
        self.note_result(checked, cursor.position - start, limits)
    }

    /// Checks a record that is too large for the window, as far as its bytes are there. Returns false if its
    /// end has not arrived.
    pub fn check_next_large(
        &mut self,
        header: &BatchHeader,
        limits: &ProduceLimits,
        large_record: &mut LargeRecordCheck,
        cursor: &mut Cursor<'_>,
    ) -> Result<bool, BatchError> {
        let index = self.count;
        let facts = match large_record.advance(cursor) {
            Ok(Some(facts)) => facts,
            Ok(None) => return Ok(false),
            Err(problem) => return Err(BatchError::Record { at: 0, index, problem }),
        };
        let checked = check_offset(facts.offset_delta, index)
            .and_then(|()| check_rules_of_record(header, facts.timestamp_delta, facts.has_key, limits));
        self.note_result(checked, facts.size, limits).map(|()| true)
    }

    #[inline]
    fn note_result(
        &mut self,
        checked: Result<TimestampMs, RecordProblem>,
        size: usize,
        limits: &ProduceLimits,
    ) -> Result<(), BatchError> {
        let index = self.count;
        let timestamp = match checked {
            Ok(timestamp) => timestamp,
            Err(problem) if problem.breaks_topic_rule() => {
                self.rejected.push(index, problem);
                TimestampMs::NONE
            }
            Err(problem) => return Err(BatchError::Record { at: 0, index, problem }),
        };
        if size > limits.record_bytes_max {
            return Err(BatchError::RecordTooLarge { at: 0, index, size, limit: limits.record_bytes_max });
        }
        self.count += 1;
        self.max_timestamp = self.max_timestamp.max(Some(timestamp));
        Ok(())
    }

    /// Returns the error for a next record of `size` bytes, which is more than `limit`.
    pub fn next_is_too_large(&self, size: usize, limit: usize) -> BatchError {
        BatchError::RecordTooLarge { at: 0, index: self.count, size, limit }
    }

    /// Returns the error for a next record whose end is missing.
    pub fn next_is_cut(&self) -> BatchError {
        BatchError::Record { at: 0, index: self.count, problem: RecordProblem::Truncated }
    }

    /// Ends the check after the last record. `extra` is the number of bytes that follow it. Returns the
    /// greatest timestamp of all records.
    pub fn finish(self, extra: usize) -> Result<TimestampMs, BatchError> {
        if extra > 0 {
            return Err(BatchError::Trailing { at: 0, extra });
        }
        if !self.rejected.named.is_empty() {
            return Err(BatchError::Rejected { at: 0, records: self.rejected });
        }
        Ok(self.max_timestamp.unwrap_or(TimestampMs::NONE))
    }
}

#[inline]
fn check_record(
    header: &BatchHeader,
    cursor: &mut Cursor<'_>,
    index: u32,
    limits: &ProduceLimits,
) -> Result<TimestampMs, RecordProblem> {
    let layout = RecordLayout::read(cursor)?;
    check_offset(layout.offset_delta, index)?;
    crate::record::check_header_count(layout.header_count)?;
    layout.headers(cursor.bytes(), |_, _| {})?;
    // The topic's rules are checked last, so that a record which breaks one is known to be well formed.
    check_rules_of_record(header, layout.timestamp_delta, layout.key.is_some(), limits)
}

#[inline]
fn check_offset(delta: i32, index: u32) -> Result<(), RecordProblem> {
    if i64::from(delta) != i64::from(index) {
        return Err(RecordProblem::OffsetDelta { found: delta.into(), expected: index.into() });
    }
    Ok(())
}

#[inline]
fn check_rules_of_record(
    header: &BatchHeader,
    timestamp_delta: i64,
    has_key: bool,
    limits: &ProduceLimits,
) -> Result<TimestampMs, RecordProblem> {
    if limits.keys_required && !has_key {
        return Err(RecordProblem::NoKey);
    }
    let found = timestamp(header, timestamp_delta).ok_or(RecordProblem::Timestamp)?;
    let (min, max) = limits.timestamps;
    if found == TimestampMs::NONE || (min <= found && found <= max) {
        Ok(found)
    } else {
        Err(RecordProblem::TimestampNotAllowed { found, min, max })
    }
}
