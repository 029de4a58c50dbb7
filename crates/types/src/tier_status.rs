//! The state of a tiered partition, as its leader reports it to operators.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Offset;

/// Which records of a tiered partition are in the bucket, and which are on its leader's disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierStatus {
    /// The first offset in the bucket.
    pub start: Offset,
    /// The offset after the last record in the bucket. It equals `start` if the bucket has no record.
    pub end: Offset,
    /// The size of the objects in the bucket.
    pub bytes: u64,
    /// The first offset on the leader's disk.
    pub local_start: Offset,
    /// The size of the log on the leader's disk.
    pub local_bytes: u64,
    /// The estimated size of the committed records that are not uploaded yet.
    pub waiting_bytes: u64,
    /// The time for which these records have waited.
    pub waiting_for: Duration,
    /// An open transaction keeps records from being uploaded.
    pub is_held_by_transaction: bool,
    /// The topic has `remote.log.copy.disable=true`, or the leader has `tier.read_only`, so the waiting records are not
    /// due.
    pub is_paused: bool,
    /// `None`: the leader's last calls to the bucket have succeeded.
    pub problem: Option<TierProblem>,
}

impl TierStatus {
    /// Returns the size of the whole partition. Records that are both in the bucket and on the disk count once.
    pub const fn total_bytes(&self) -> u64 {
        self.bytes.saturating_add(self.waiting_bytes)
    }
}

/// A failure that keeps a leader from uploading or reading records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierProblem {
    pub kind: TierProblemKind,
    /// The last error, with the call or the object.
    pub message: String,
    /// The time since the first failure.
    pub lasted: Duration,
}

/// The kinds of [`TierProblem`], the least serious first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TierProblemKind {
    /// The next records to upload are corrupt on the leader's disk.
    LogCorrupt,
    /// The store does not respond, or rejects calls.
    Unreachable,
    /// An object is missing or corrupt.
    ObjectLost,
    /// The leader's configuration has no bucket.
    NoBucket,
}
