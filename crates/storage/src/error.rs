//! The errors of a log, one type for each operation.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::producers::ProducerStateError;
use highwater_types::{ErrorCode, LeaderEpoch, Offset, TopicPartition};

/// Offsets `start..end` whose records are corrupt or missing on this replica, although they were synced once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CorruptRange {
    pub start: Offset,
    pub end: Offset,
}

impl CorruptRange {
    pub fn contains(&self, offset: Offset) -> bool {
        self.start <= offset && offset < self.end
    }
    pub fn is_empty(&self) -> bool {
        self.end <= self.start
    }

    /// Describes ranges for an operator, as in `offsets 0..6, 12..18`. An empty list is `none`.
    pub fn describe_all(ranges: &[Self]) -> String {
        let ranges: Vec<String> = ranges.iter().map(|range| format!("{}..{}", range.start, range.end)).collect();
        if ranges.is_empty() { "none".to_owned() } else { format!("offsets {}", ranges.join(", ")) }
    }
}

impl fmt::Display for CorruptRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "offsets {}..{}", self.start, self.end)
    }
}

/// Why a log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("can't open the log {path}: {source}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "the directory {path} belongs to partition {found}, not to {expected}: it was moved or renamed",
        path = path.display()
    )]
    WrongPartition { path: PathBuf, expected: TopicPartition, found: TopicPartition },
}

impl OpenError {
    /// Returns whether the device could not read a block of the log. Another attempt would most likely fail too.
    pub fn is_unreadable(&self) -> bool {
        matches!(self, Self::Io { source, .. } if crate::disk::is_failed_read(source))
    }
}

/// Why an append failed. None of its records is in the log.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    #[error("there is nothing to append")]
    Empty,
    #[error("no space left on the data directory: free some, or shorten the retention; reads continue")]
    DiskFull,
    #[error("the broker has no free file descriptor for the files of this log: raise its limit (ulimit -n)")]
    OutOfDescriptors,
    #[error("the data directory is offline: {0}")]
    Offline(Arc<str>),
    #[error("the log is closed")]
    Closed,
    #[error("expected a batch that starts at offset {expected}, got one that starts at {found}")]
    OffsetGap { expected: Offset, found: Offset },
    #[error("leader epoch {found} is older than the log's latest epoch, {latest}")]
    EpochWentBack { latest: LeaderEpoch, found: LeaderEpoch },
    #[error(transparent)]
    Producer(ProducerStateError),
    #[error("writing to the log failed, so it accepts no more writes: {0}")]
    Io(#[source] io::Error),
}

impl AppendError {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Empty => ErrorCode::InvalidRequest,
            Self::DiskFull => ErrorCode::DiskFull,
            Self::OutOfDescriptors | Self::Offline(_) | Self::Io(_) => ErrorCode::StorageOffline,
            Self::Closed => ErrorCode::BrokerShuttingDown,
            Self::OffsetGap { .. } => ErrorCode::Internal,
            Self::EpochWentBack { .. } => ErrorCode::FencedLeaderEpoch,
            Self::Producer(error) => error.code(),
        }
    }
}

/// Why a read returned nothing.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("offset {asked} is outside the log, which has {start} to {end}")]
    OffsetOutOfRange { asked: Offset, start: Offset, end: Offset },
    #[error("{0} are corrupt on this replica")]
    Corrupt(CorruptRange),
    /// Retention, compaction or a truncation removed the file after the read was planned. Plan the read again.
    #[error("the records were moved or deleted while they were read; read again")]
    Gone,
    /// Only for a read with [a limit on its first batch](crate::ReadPlan::limit_first_batch).
    #[error("the next batch has {0} bytes, for which the read has no memory")]
    LargeBatch(usize),
    #[error("reading {path} failed: {source}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl ReadError {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::OffsetOutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            Self::Corrupt(_) => ErrorCode::CorruptData,
            Self::Gone | Self::LargeBatch(_) => ErrorCode::OffsetNotAvailable,
            Self::Io { .. } => ErrorCode::StorageOffline,
        }
    }
}

/// Why a corrupt range can't be discarded now. The log is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum DiscardError {
    #[error("the leader epoch of offset {0} is not known")]
    UnknownEpoch(Offset),
    #[error(
        "{0} are too few to abort each transaction whose marker they may have had; if this persists, delete the \
         records up to their end, and then abort the transactions that `highwater explain` reports as \
         transaction_hangs"
    )]
    TooManyInDoubt(CorruptRange),
    /// The range is not corrupt as noted, or the log has corruption that is not noted. Pass the corrupt ranges that
    /// were found to [`Log::correct_corruption`](crate::Log::correct_corruption).
    #[error("a second read found other corrupt offsets, or none")]
    OtherCorruption(Vec<CorruptRange>),
    #[error("reading the log failed: {0}")]
    Io(#[from] io::Error),
}

/// Why a change of a log other than an append failed.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("offset {asked} is outside the log, which has {start} to {end}")]
    OffsetOutOfRange { asked: Offset, start: Offset, end: Offset },
    #[error("the data directory is offline: {0}")]
    Offline(Arc<str>),
    #[error("the log is closed")]
    Closed,
    #[error("no space left on the data directory")]
    DiskFull,
    #[error("changing the log failed: {0}")]
    Io(#[source] io::Error),
    #[error("can't repair {0}: they are not known to be corrupt")]
    NotCorrupt(CorruptRange),
    #[error("the log can't be truncated until the unreadable segment with {0} is repaired")]
    Unreadable(CorruptRange),
    #[error("the log can't be truncated inside the corrupt records that begin at offset {0}")]
    TruncatesIntoCorruption(Offset),
}

impl LogError {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::OffsetOutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            Self::Offline(_) | Self::Io(_) => ErrorCode::StorageOffline,
            Self::Closed => ErrorCode::BrokerShuttingDown,
            Self::DiskFull => ErrorCode::DiskFull,
            Self::Unreadable(_) | Self::TruncatesIntoCorruption(_) => ErrorCode::CorruptData,
            Self::NotCorrupt(_) => ErrorCode::Internal,
        }
    }
}

/// Why a corrupt range was not repaired. It is as corrupt as before.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error("can't repair {range}: expected a batch that starts at offset {expected}, got one that starts at {found}")]
    OffsetGap { range: CorruptRange, expected: Offset, found: Offset },
    /// The batches before the range are corrupt too. Note the corruption from `at` on, and repair all of it together.
    #[error("can't repair {range} alone: the corruption begins at offset {at}")]
    BeginsEarlier { range: CorruptRange, at: Offset },
    #[error("can't repair {range}: the batches go on to offset {end}, beyond the corruption")]
    TooFar { range: CorruptRange, end: Offset },
    #[error("can't repair {0}: there are no batches for them")]
    Nothing(CorruptRange),
    #[error(
        "can't repair with the batch at offset {offset}: its leader epoch is {found}, but this log knows epoch {known}"
    )]
    OtherEpoch { offset: Offset, found: LeaderEpoch, known: LeaderEpoch },
    /// The whole log has to be fetched again, unless another peer has the lost batches.
    #[error("can't repair {0}: the log is compacted, and the fetched batches may differ from the lost ones")]
    NotIdentical(CorruptRange),
    #[error("can't repair the segment {path}: {source}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
}
