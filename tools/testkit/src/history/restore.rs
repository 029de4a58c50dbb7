//! The content of a cluster that was restored from the bucket.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use highwater_types::Offset;
use serde::{Deserialize, Serialize};

use super::{PartitionName, RecordId};

/// A partition of the restored cluster, before its first write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredPartition {
    /// The topic's name is the real one, without the number of a life.
    pub partition: PartitionName,
    /// The tier that the old cluster had committed when its bucket was copied. `None`: the topic is not tiered, or
    /// several topics have had its name.
    pub uploaded: Option<Range<Offset>>,
    /// From the log start offset to the high watermark.
    pub offsets: Range<Offset>,
    /// The offset, id and checksum of each record that a `read_uncommitted` consumer has got.
    pub records: Vec<(Offset, Option<RecordId>, u32)>,
    /// The offsets that a reader of committed records was given.
    pub committed: BTreeSet<Offset>,
    /// The committed offset of each group that has one.
    pub groups: Vec<(Arc<str>, Offset)>,
    /// `None` unless the topic was then deleted and restored once more.
    pub undeleted: Option<Undeleted>,
}

/// The view of a partition's only producer, which keeps running while its topic is flushed, deleted and restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undeleted {
    /// The offset after the last record that was acknowledged before the flush.
    pub flushed: Offset,
    pub restored_end: Offset,
    /// The acknowledged offsets of the records that were sent after the restore, one at a time.
    pub acknowledged: Vec<Option<Offset>>,
}

impl RestoredPartition {
    /// Describes a partition of which nothing was read yet.
    pub fn new(partition: PartitionName, offsets: Range<Offset>) -> Self {
        Self {
            partition,
            uploaded: None,
            offsets,
            records: Vec::new(),
            committed: BTreeSet::new(),
            groups: Vec::new(),
            undeleted: None,
        }
    }
}
