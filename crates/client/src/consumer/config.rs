//! Settings of a consumer.

use std::time::Duration;

use highwater_types::IsolationLevel;

use crate::setters::setters;

/// The policy for a position that is not in the log. It may lie before the log's start, because retention or
/// `delete_records` removed the records, or after the log's end.
///
/// A truncated log is always an error: see [`ConsumeError::LogTruncated`](crate::ConsumeError::LogTruncated).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum OffsetReset {
    /// [`poll`](crate::Consumer::poll) returns
    /// [`ConsumeError::OffsetOutOfRange`](crate::ConsumeError::OffsetOutOfRange).
    #[default]
    Error,
    /// Go on at the first record in the log.
    Earliest,
    /// Go on at the end of the log.
    Latest,
    /// Go on at the first record that is not older than this, or at the end of the log if there is none.
    ByDuration(Duration),
}

/// Settings of a consumer.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ConsumerConfig {
    /// The policy for a position that is not in the log.
    pub offset_reset: OffsetReset,
    /// Whether to read records of transactions that are not committed. With the default,
    /// [`ReadCommitted`](IsolationLevel::ReadCommitted), open and aborted transactions are left out. Records after the
    /// beginning of an open transaction wait until it ends, so the order of the offsets is kept.
    pub isolation: IsolationLevel,
    /// The rack of the application. With a rack, partitions are read from an in-sync replica in that rack, if there is
    /// one. Records arrive there a little later than at the leader.
    pub rack: Option<String>,
    /// The most records that one [`poll`](crate::Consumer::poll) returns.
    pub poll_records_max: usize,
    /// The most bytes of one partition in one request. Fetching of the partition pauses while so many of its bytes wait
    /// to be polled.
    pub partition_bytes_max: u32,
    /// The most bytes in one response from a broker. A single batch that is larger is sent all the same.
    pub fetch_bytes_max: u32,
    /// Fetching pauses while so many bytes, of all partitions together, wait to be polled. Responses to requests in
    /// flight may exceed this. Records of paused partitions are dropped if other partitions need their memory.
    pub prefetch_bytes: usize,
    /// A broker responds once it has so many bytes, or after `fetch_wait_max`.
    pub fetch_bytes_min: u32,
    /// The longest time that a broker waits for `fetch_bytes_min`.
    pub fetch_wait_max: Duration,
    /// The most bytes that the records of one compressed batch may have after decompression. A larger batch is an
    /// error.
    pub decompressed_bytes_max: usize,
}

setters!(ConsumerConfig {
    offset_reset: OffsetReset,
    isolation: IsolationLevel,
    rack: Option<String>,
    poll_records_max: usize,
    partition_bytes_max: u32,
    fetch_bytes_max: u32,
    prefetch_bytes: usize,
    fetch_bytes_min: u32,
    fetch_wait_max: Duration,
    decompressed_bytes_max: usize,
});

impl Default for ConsumerConfig {
    fn default() -> Self {
        Self {
            offset_reset: OffsetReset::Error,
            isolation: IsolationLevel::ReadCommitted,
            rack: None,
            poll_records_max: 4096,
            partition_bytes_max: 2 << 20,
            fetch_bytes_max: 8 << 20,
            prefetch_bytes: 64 << 20,
            fetch_bytes_min: 1,
            fetch_wait_max: Duration::from_millis(500),
            decompressed_bytes_max: 256 << 20,
        }
    }
}
