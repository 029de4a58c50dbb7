//! The results of a redrive: its report and its errors.

use std::time::Duration;

use highwater_client::{AdminError, CommitError, ConsumeError, ErrorCode, InvalidSetting, PartitionId, ProduceError};
use highwater_types::{Outcome, RequestError};
use serde::Serialize;

/// The most missing originals that a report lists. The others are only counted.
const MISSING_LISTED_MAX: usize = 100;

/// Counts the dead letters of a redrive by their outcome.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct RedriveReport {
    pub redriven: u64,
    pub republished: u64,
    pub skipped: u64,
    /// Dead letters with a missing original that were neither republished nor skipped. The next redrive reads them
    /// again.
    pub missing: u64,
    /// Dead letters behind one of those. The next redrive reads them again too.
    pub waiting: u64,
    /// Records of the dead-letter topic that were deleted before a redrive had read them, and were passed over.
    pub deleted: u64,
    /// Dead letters of other queues, and records that are not dead letters.
    pub foreign: u64,
    /// The first of the dead letters that count as `republished`, `skipped` or `missing`.
    pub missing_originals: Vec<MissingOriginal>,
}

impl RedriveReport {
    pub(super) fn list_missing(&mut self, missing: MissingOriginal) {
        if self.missing_originals.len() < MISSING_LISTED_MAX {
            self.missing_originals.push(missing);
        }
    }
}

/// An original that can't be delivered again from its place in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MissingOriginal {
    pub topic: String,
    pub partition: u32,
    pub offset: i64,
    pub reason: MissingReason,
    /// True if the dead letter has a copy, and the queue reads a topic of the original's name that is not compacted.
    pub can_be_republished: bool,
}

/// The reason why an original can't be delivered again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MissingReason {
    /// Retention, compaction or an administrator has deleted the record.
    RecordDeleted,
    /// An unclean election has truncated the record, and another one may have its offset.
    Truncated,
    /// The topic was deleted and created again, so the offset is that of another record.
    OtherTopicId,
    /// The topic was restored from a backup that ends before the record.
    NotRestored,
    /// The queue has no start offset in a topic of that name.
    TopicNotRead,
    /// The user may not ask about the topic, so the original may be intact. Such a dead letter is never passed over.
    TopicNotAuthorized,
}

impl std::fmt::Display for MissingReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::RecordDeleted => "the log does not have it any more",
            Self::Truncated => "an unclean election has truncated it",
            Self::OtherTopicId => "its topic was deleted and created again",
            Self::NotRestored => "its topic was restored from a backup that ends before it",
            Self::TopicNotRead => {
                "its topic was deleted, or the queue does not read it; a restored topic has to be added \
                                   to the queue again, with `highwater queue create --topic`"
            }
            Self::TopicNotAuthorized => "you are not authorized to describe its topic",
        })
    }
}

/// The reason why a redrive has stopped. What it has done before is in its report.
#[derive(Debug, thiserror::Error)]
pub enum RedriveError {
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error(transparent)]
    Consume(#[from] ConsumeError),
    #[error(transparent)]
    Commit(#[from] CommitError),
    #[error(transparent)]
    Produce(#[from] ProduceError),
    #[error(transparent)]
    Setting(#[from] InvalidSetting),
    #[error("no dead letter of {topic}/{partition} came within {waited:?}: {reason}")]
    Silence { topic: String, partition: PartitionId, waited: Duration, reason: String },
    #[error(
        "the offsets {first} to {last} of {topic}/{partition} were deleted before a redrive had read them, so their \
         records can't be redriven; `highwater queue redrive --skip-missing` continues after them"
    )]
    Gap { topic: String, partition: PartitionId, first: i64, last: i64 },
    #[error("another redrive is still running after {waited:?}, or another consumer is a member of group {group:?}")]
    Busy { group: String, waited: Duration },
    #[error("the redrive has reached its timeout; the next one continues where it has stopped")]
    TimedOut,
}

impl From<RedriveError> for RequestError {
    fn from(error: RedriveError) -> Self {
        let (code, outcome) = match &error {
            RedriveError::Admin(error) => (error.code, error.outcome),
            RedriveError::Commit(error) => (error.code, error.outcome),
            RedriveError::Produce(error) => (error.code, error.outcome),
            RedriveError::Consume(error) => (error.code(), Outcome::NotApplied),
            RedriveError::Setting(_) => (ErrorCode::InvalidRequest, Outcome::NotApplied),
            RedriveError::Gap { .. } => (ErrorCode::Conflict, Outcome::NotApplied),
            RedriveError::Silence { .. } | RedriveError::Busy { .. } => (ErrorCode::Unavailable, Outcome::NotApplied),
            RedriveError::TimedOut => (ErrorCode::RequestTimedOut, Outcome::Unknown),
        };
        Self { outcome, ..Self::new(code, error.to_string()) }
    }
}
