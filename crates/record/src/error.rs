//! Errors of record batches.

use highwater_types::{ErrorCode, TimestampMs};

use crate::Compression;

/// The reason why a record batch was rejected. `at` is the position in the input at which that batch starts, in
/// bytes. The batches before it are valid. Nothing of the input was accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    #[error("record batch at byte {at} is incomplete: it needs {needed} bytes, {found} are there")]
    Truncated { at: usize, needed: usize, found: usize },
    #[error("record batch at byte {at} has magic {found}; only magic 2 (record batch v2) is supported")]
    Magic { at: usize, found: i8 },
    #[error("record batch at byte {at} states a length of {stated} after its first 12 bytes; at least 49 is needed")]
    Length { at: usize, stated: i32 },
    #[error("record batch at byte {at} is corrupt: it states CRC-32C {stated:#010x}, its bytes give {computed:#010x}")]
    Crc { at: usize, stated: u32, computed: u32 },
    #[error("record batch at byte {at} has {field} {found}, which is not valid: {why}")]
    Field { at: usize, field: &'static str, found: i64, why: &'static str },
    #[error("record batch at byte {at} states {stated} records, but has {found}")]
    Count { at: usize, stated: i64, found: i64 },
    #[error("record batch at byte {at}, record {index}: {problem}")]
    Record { at: usize, index: u32, problem: RecordProblem },
    #[error("record batch at byte {at}, {records}")]
    Rejected { at: usize, records: RejectedRecords },
    #[error("record batch at byte {at} has {extra} bytes after its last record")]
    Trailing { at: usize, extra: usize },
    #[error("record batch at byte {at} can't be decompressed as {codec}: {reason}")]
    Decompress { at: usize, codec: Compression, reason: String },
    #[error("record batch at byte {at} decompresses to more than the {limit} bytes allowed")]
    DecompressedTooLarge { at: usize, limit: usize },
    #[error(
        "record batch at byte {at} has compression codec {id}; expected one of 0 none, 1 gzip, 2 snappy, 3 lz4, 4 \
        zstd"
    )]
    UnsupportedCompression { at: usize, id: u8 },
    #[error("record batch at byte {at} is {size} bytes; at most {limit} are allowed")]
    BatchTooLarge { at: usize, size: usize, limit: usize },
    #[error("record batch at byte {at}, record {index} is {size} bytes; at most {limit} are allowed")]
    RecordTooLarge { at: usize, index: u32, size: usize, limit: usize },
    #[error("record batch at byte {at} is not allowed: {rule}")]
    Rule { at: usize, rule: &'static str },
    #[error("there is no record batch in the {found} bytes sent")]
    Empty { found: usize },
    #[error("the record can't be added to the batch: {why}")]
    Builder { why: &'static str },
    #[error("compressing the record batch as {codec} failed: {reason}")]
    Compress { codec: Compression, reason: String },
}

/// The records for which a valid batch was rejected, because they break a rule of the topic (KIP-467). The batch
/// would be accepted without them. There is at least one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RejectedRecords {
    /// The indexes of the first rejected records, with the reason for each.
    pub named: Vec<(u32, RecordProblem)>,
    /// The number of rejected records that are not in `named`.
    pub more: u32,
}

impl RejectedRecords {
    /// The most records that are named. Otherwise the response to a batch of many small records could be larger
    /// than the batch.
    pub const NAMED_MAX: usize = 1_000;

    /// Returns whether a record was rejected because of its timestamp.
    pub fn are_of_time(&self) -> bool {
        self.named.iter().any(|(_, problem)| problem.is_about_timestamp())
    }

    #[cold]
    pub(crate) fn push(&mut self, index: u32, problem: RecordProblem) {
        if self.named.len() < Self::NAMED_MAX {
            self.named.push((index, problem));
        } else {
            self.more += 1;
        }
    }
}

impl std::fmt::Display for RejectedRecords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Some((index, problem)) = self.named.first() else { return Ok(()) };
        write!(f, "record {index}: {problem}")?;
        match self.named.len() - 1 + self.more as usize {
            0 => Ok(()),
            1 => f.write_str("; and one more record that is not allowed"),
            others => write!(f, "; and {others} more records that are not allowed"),
        }
    }
}

/// The reason why a record was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordProblem {
    #[error("its bytes end too early")]
    Truncated,
    #[error("a variable-length number is longer than its type allows")]
    Varint,
    #[error("{field} has length {found}, which is not valid")]
    Length { field: &'static str, found: i64 },
    #[error("its last field ends {extra} bytes before the end that it states")]
    Trailing { extra: usize },
    #[error("its offset delta is {found}, not {expected}")]
    OffsetDelta { found: i64, expected: i64 },
    #[error("its timestamp is out of range")]
    Timestamp,
    #[error(
        "its timestamp is {found}, and must lie between {min} and {max} (milliseconds since 1970) by \
         message.timestamp.before.max.ms and message.timestamp.after.max.ms"
    )]
    TimestampNotAllowed { found: TimestampMs, min: TimestampMs, max: TimestampMs },
    #[error("it states {found} headers, which is not valid")]
    HeaderCount { found: i64 },
    #[error("it has {found} headers, and the limit is {}", crate::HEADERS_MAX)]
    TooManyHeaders { found: u32 },
    #[error("it has no key, and the topic is compacted (cleanup.policy): give it one, or use another topic")]
    NoKey,
    #[error("it is not a valid control record: {0}")]
    Control(&'static str),
}

impl RecordProblem {
    /// Returns whether the record was rejected because of its timestamp.
    pub const fn is_about_timestamp(self) -> bool {
        matches!(self, Self::Timestamp | Self::TimestampNotAllowed { .. })
    }

    /// Returns whether the record is well formed, and was rejected only because it breaks a rule of the topic.
    pub(crate) const fn breaks_topic_rule(self) -> bool {
        self.is_about_timestamp() || matches!(self, Self::NoKey)
    }
}

impl BatchError {
    /// Returns the error code that clients get.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Truncated { .. }
            | Self::Magic { .. }
            | Self::Length { .. }
            | Self::Crc { .. }
            | Self::Field { .. }
            | Self::Count { .. }
            | Self::Record { .. }
            | Self::Trailing { .. }
            | Self::Decompress { .. } => ErrorCode::CorruptBatch,
            Self::DecompressedTooLarge { .. } | Self::BatchTooLarge { .. } => ErrorCode::BatchTooLarge,
            Self::RecordTooLarge { .. } => ErrorCode::RecordTooLarge,
            Self::UnsupportedCompression { .. } => ErrorCode::UnsupportedCompression,
            Self::Rule { .. } | Self::Rejected { .. } | Self::Builder { .. } => ErrorCode::InvalidRecord,
            Self::Empty { .. } => ErrorCode::InvalidRequest,
            Self::Compress { .. } => ErrorCode::Internal,
        }
    }

    /// Returns the position in the input at which the invalid batch starts. Returns `None` if the error is not
    /// about one batch.
    pub fn position(&self) -> Option<usize> {
        // Cloning lets `at_mut` serve for reading too, so that the variants are listed only once.
        self.clone().at_mut().copied()
    }

    /// Returns the same error for a batch that starts `by` bytes further into the input.
    #[must_use]
    pub(crate) fn shifted(mut self, by: usize) -> Self {
        if let Some(at) = self.at_mut() {
            *at += by;
        }
        self
    }

    fn at_mut(&mut self) -> Option<&mut usize> {
        match self {
            Self::Truncated { at, .. }
            | Self::Magic { at, .. }
            | Self::Length { at, .. }
            | Self::Crc { at, .. }
            | Self::Field { at, .. }
            | Self::Count { at, .. }
            | Self::Record { at, .. }
            | Self::Rejected { at, .. }
            | Self::Trailing { at, .. }
            | Self::Decompress { at, .. }
            | Self::DecompressedTooLarge { at, .. }
            | Self::UnsupportedCompression { at, .. }
            | Self::BatchTooLarge { at, .. }
            | Self::RecordTooLarge { at, .. }
            | Self::Rule { at, .. } => Some(at),
            Self::Empty { .. } | Self::Builder { .. } | Self::Compress { .. } => None,
        }
    }
}
