//! The newest applied records, for brokers that are a little behind.
//!
//! **Invariant**: the newest entries are kept whatever their size. So a failover, which changes thousands of partitions
//! in one entry, does not make each broker need a snapshot.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use highwater_metadata::Record;
use highwater_types::MetadataVersion;

/// The most bytes of records that are kept, apart from [`ENTRIES_MIN`]. Brokers that lack more get a snapshot.
const BYTES_MAX: usize = 4 << 20;
/// A session takes each entry when it is applied. This allows for one more in the meantime.
const ENTRIES_MIN: usize = 2;

/// The records of one Raft entry, as JSON. The sessions of all brokers share them.
#[derive(Debug)]
pub(crate) struct AppliedEntry {
    /// The version before the first record.
    pub from: MetadataVersion,
    pub records: Vec<Bytes>,
    /// The size of all records.
    pub bytes: usize,
}

impl AppliedEntry {
    pub(crate) fn new(from: MetadataVersion, records: &[Record]) -> Self {
        let encode = |record: &Record| Bytes::from(record.to_json().into_boxed_slice());
        let records: Vec<Bytes> = records.iter().map(encode).collect();
        Self { from, bytes: records.iter().map(Bytes::len).sum(), records }
    }

    /// Returns the version after the last record.
    pub(crate) fn to(&self) -> MetadataVersion {
        self.from.plus(self.records.len() as u64)
    }
}

/// A whole image, as JSON. The sessions of all brokers that need a snapshot share it.
#[derive(Debug)]
pub(crate) struct EncodedImage {
    pub version: MetadataVersion,
    pub json: Bytes,
}

pub(super) struct RecordHistory {
    entries: VecDeque<Arc<AppliedEntry>>,
    /// The version after the newest entry.
    to: MetadataVersion,
    bytes: usize,
}

impl RecordHistory {
    pub(super) fn beginning_at(version: MetadataVersion) -> Self {
        Self { entries: VecDeque::new(), to: version, bytes: 0 }
    }

    pub(super) fn push(&mut self, entry: AppliedEntry) {
        self.bytes += entry.bytes;
        self.to = entry.to();
        self.entries.push_back(Arc::new(entry));
        while self.bytes > BYTES_MAX && self.entries.len() > ENTRIES_MIN {
            self.bytes -= self.entries.pop_front().map_or(0, |oldest| oldest.bytes);
        }
    }

    /// See [`super::AppliedState::entries_since`].
    pub(super) fn entries_since(&self, version: MetadataVersion) -> Option<Vec<Arc<AppliedEntry>>> {
        let from = self.entries.front().map_or(self.to, |oldest| oldest.from);
        let first = self.entries.partition_point(|entry| entry.to() <= version);
        (from..=self.to).contains(&version).then(|| self.entries.range(first..).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_entries_are_kept_however_large_they_are() {
        let version = MetadataVersion::new;
        let mut history = RecordHistory::beginning_at(version(10));
        for from in [10, 20, 30] {
            history.push(AppliedEntry { from: version(from), records: vec![Bytes::new(); 10], bytes: BYTES_MAX });
        }
        let found = [19, 20, 29, 30, 40, 41].map(|at| history.entries_since(version(at)).map(|entries| entries.len()));
        assert_eq!(found, [None, Some(2), Some(2), Some(1), Some(0), None]);
    }
}
