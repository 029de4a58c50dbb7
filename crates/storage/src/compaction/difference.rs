//! The rules by which a compacted log is healed from a peer that has compacted more, or less. They need no files.
//!
//! Compaction removes a tombstone or a marker only after the records that it is about. A log that took a part of
//! another one as it is could get such records without it. So **a record that either log has removed is removed from
//! the result**, wherever its tombstone or marker could be missing:
//! - [`Removals`]: before the corrupt range, this log removes the records that the peer lacks.
//! - [`Additions`]: within the range, it leaves out the peer's records whose tombstone or marker it has removed.
//!
//! **Example**: offset 1 has `k=secret`, and offset 5 its tombstone. Broker 1 has both. Broker 2 has removed both.
//! - If offset 5 is corrupt on broker 1, it gets a filler there. First it removes offset 1.
//! - If offset 1 is corrupt on broker 2, it is sent `k=secret`. It finds the tombstone in broker 1's log, and writes an
//!   empty batch.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use highwater_record::{Batch, BatchError, BatchHeader, Record, TransactionResult, filler};
use highwater_types::{Offset, ProducerId};

use super::filter::DECOMPRESSED_BYTES_MAX;
use crate::producers::{AbortedTransaction, marker_of};

/// A set of offsets, as ascending ranges that do not touch.
#[derive(Debug, Default)]
pub(crate) struct OffsetSet(Vec<Range<Offset>>);

impl OffsetSet {
    /// Adds offsets that begin no earlier than those that were added before.
    pub(crate) fn push(&mut self, offsets: Range<Offset>) {
        match self.0.last_mut() {
            _ if offsets.is_empty() => {}
            Some(last) if offsets.start <= last.end => last.end = last.end.max(offsets.end),
            _ => self.0.push(offsets),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, offset: Offset) -> bool {
        self.covers(&(offset..offset.next()))
    }

    fn first_ending_after(&self, offset: Offset) -> Option<&Range<Offset>> {
        self.0.get(self.0.partition_point(|range| range.end <= offset))
    }

    fn covers(&self, offsets: &Range<Offset>) -> bool {
        self.first_ending_after(offsets.start)
            .is_some_and(|range| range.start <= offsets.start && offsets.end <= range.end)
    }

    fn overlaps(&self, offsets: &Range<Offset>) -> bool {
        self.first_ending_after(offsets.start).is_some_and(|range| range.start < offsets.end)
    }
}

/// Returns whether some offsets of a batch have no record.
pub(crate) fn lacks_records(header: &BatchHeader) -> bool {
    header.record_count <= header.last_offset_delta
}

fn offsets_of(header: &BatchHeader) -> Range<Offset> {
    header.base_offset..header.next_offset()
}

fn filler_for(header: &BatchHeader) -> Bytes {
    filler(header.base_offset, header.next_offset(), header.leader_epoch)
}

fn is_in_any(transactions: &[AbortedTransaction], header: &BatchHeader) -> bool {
    let has_it = |one: &AbortedTransaction| {
        one.producer_id == header.producer_id && (one.first_offset..one.last_offset).contains(&header.base_offset)
    };
    header.attributes.is_transactional() && transactions.iter().any(has_it)
}

/// Returns the batch without the records for which `goes` is true. `None` if there are no such records.
fn without(batch: &Batch, goes: impl Fn(&Record) -> bool) -> Result<Option<Bytes>, BatchError> {
    let unpacked = batch.unpack(DECOMPRESSED_BYTES_MAX)?;
    let keep = unpacked.records().map(|record| Ok(!goes(&record?))).collect::<Result<Vec<_>, BatchError>>()?;
    keep.contains(&false).then(|| unpacked.retain(&keep, None)).transpose()
}

/// The records that this log removes before a corrupt range, because the peer has removed them. Markers stay, so the
/// list of aborted transactions does not change.
#[derive(Debug)]
pub(crate) struct Removals {
    /// The offsets of the peer's fillers.
    batches: OffsetSet,
    /// The offsets without a record in the peer's other batches.
    records: OffsetSet,
    /// The aborted transactions whose markers the peer has removed from the corrupt range. Their batches go even where
    /// the peer can't be read.
    aborted: Vec<AbortedTransaction>,
    keeps_tombstones: bool,
}

impl Removals {
    /// `aborted` are this log's aborted transactions that reach into the corrupt range, and `replacement` has the peer's
    /// batches for it.
    pub(crate) fn new(aborted: &[AbortedTransaction], replacement: &[Batch]) -> Self {
        let mut fillers = OffsetSet::default();
        let headers = replacement.iter().map(Batch::header);
        headers.filter(|header| header.is_filler()).for_each(|header| fillers.push(offsets_of(header)));
        let aborted = aborted.iter().filter(|one| fillers.contains(one.last_offset)).copied().collect();
        Self { batches: OffsetSet::default(), records: OffsetSet::default(), aborted, keeps_tombstones: false }
    }

    /// Takes note that a part of either log can't be read. Values may stay there, so their tombstones have to stay too.
    pub(crate) fn observe_gap(&mut self) {
        self.keeps_tombstones = true;
    }

    /// Takes note of the peer's next batch.
    pub(crate) fn observe(&mut self, batch: &Batch) -> Result<(), BatchError> {
        let header = batch.header();
        if header.is_filler() {
            self.batches.push(offsets_of(header));
        } else if lacks_records(header) {
            let mut next = header.base_offset;
            for record in batch.records(DECOMPRESSED_BYTES_MAX)? {
                let offset = record?.offset;
                self.records.push(next..offset);
                next = offset.next();
            }
            self.records.push(next..header.next_offset());
        }
        Ok(())
    }

    /// Returns the number of ranges of offsets in memory.
    pub(crate) fn range_count(&self) -> usize {
        self.batches.0.len() + self.records.0.len()
    }

    pub(crate) fn forget_before(&mut self, offset: Offset) {
        self.batches.0.retain(|range| range.end > offset);
        self.records.0.retain(|range| range.end > offset);
    }

    /// Returns whether any records among `offsets` may have to go.
    pub(crate) fn affects(&self, offsets: &Range<Offset>) -> bool {
        self.batches.overlaps(offsets)
            || self.records.overlaps(offsets)
            || self.aborted.iter().any(|one| one.first_offset < offsets.end && offsets.start < one.last_offset)
    }

    /// Returns what becomes of a batch of this log. `None`: it stays as it is.
    pub(crate) fn apply(&self, batch: &Batch) -> Result<Option<Bytes>, BatchError> {
        let header = batch.header();
        let offsets = offsets_of(header);
        if header.is_filler() || header.attributes.is_control() {
            return Ok(None);
        }
        let is_all_removed = self.batches.covers(&offsets);
        let stays = |record: &Record| self.keeps_tombstones && record.value.is_none();
        let has_record_that_stays = || -> Result<bool, BatchError> {
            Ok(self.keeps_tombstones
                && batch.records(DECOMPRESSED_BYTES_MAX)?.map_while(Result::ok).any(|record| stays(&record)))
        };
        if is_in_any(&self.aborted, header) || (is_all_removed && !has_record_that_stays()?) {
            Ok(Some(filler_for(header)))
        } else if is_all_removed || self.records.overlaps(&offsets) {
            without(batch, |record| (is_all_removed || self.records.contains(record.offset)) && !stays(record))
        } else {
            Ok(None)
        }
    }
}

/// The peer's batches for a corrupt range. Pass it the peer's later batches in order.
pub(crate) struct Additions {
    batches: Vec<Batch>,
    /// This log's aborted transactions that reach into the range.
    aborted: Vec<AbortedTransaction>,
    /// The keys in `batches`. Each has the offset of its newest committed tombstone that this log has removed, or zero.
    deleted_at: BTreeMap<Bytes, Offset>,
    open: BTreeMap<ProducerId, OpenTransaction>,
}

/// The parts of one of the peer's transactions that wait for its marker.
#[derive(Default)]
struct OpenTransaction {
    /// Indexes in [`Additions::batches`].
    batches: Vec<usize>,
    tombstones: Vec<Tombstone>,
}

struct Tombstone {
    key: Bytes,
    offset: Offset,
    is_removed_here: bool,
}

impl Additions {
    pub(crate) fn new(aborted: Vec<AbortedTransaction>, batches: &[Batch]) -> Result<Self, BatchError> {
        let mut additions =
            Self { batches: batches.to_vec(), aborted, deleted_at: BTreeMap::new(), open: BTreeMap::new() };
        for (index, batch) in batches.iter().enumerate() {
            let header = batch.header();
            if !header.attributes.is_control() {
                for record in batch.records(DECOMPRESSED_BYTES_MAX)? {
                    // A copy does not keep the decompressed batch in memory.
                    additions.deleted_at.extend(record?.key.map(|key| (Bytes::copy_from_slice(&key), Offset::ZERO)));
                }
                if header.attributes.is_transactional() {
                    additions.open.entry(header.producer_id).or_default().batches.push(index);
                }
            }
            additions.observe(batch, false)?;
        }
        Ok(additions)
    }

    /// Returns whether the peer's later batches can change the result.
    pub(crate) fn needs_batches(&self) -> bool {
        !self.deleted_at.is_empty() || self.awaits_markers()
    }

    /// Returns whether the peer's next batches matter even where this log has removed nothing.
    pub(crate) fn awaits_markers(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns whether some of the batches belong to a transaction whose outcome is not known yet.
    pub(crate) fn has_undecided_batches(&self) -> bool {
        self.open.values().any(|transaction| !transaction.batches.is_empty())
    }

    /// Takes note that the peer's next batches can't be read. A later marker may belong to a later transaction.
    pub(crate) fn observe_gap(&mut self) {
        self.open.clear();
    }

    /// Takes note of the peer's next batch. `is_removed_here`: this log has removed some or all of its records.
    pub(crate) fn observe(&mut self, batch: &Batch, is_removed_here: bool) -> Result<(), BatchError> {
        let header = batch.header();
        let is_transactional = header.attributes.is_transactional();
        if let Some(marker) = marker_of(batch) {
            return self.end_transaction(header.producer_id, marker.result, is_removed_here);
        }
        if header.attributes.is_control() || !(is_removed_here || is_transactional) {
            return Ok(());
        }
        for record in batch.records(DECOMPRESSED_BYTES_MAX)? {
            let Record { key: Some(key), value: None, offset, .. } = record? else { continue };
            let Some((key, _)) = self.deleted_at.get_key_value(&key) else { continue };
            let tombstone = Tombstone { key: key.clone(), offset, is_removed_here };
            if is_transactional {
                self.open.entry(header.producer_id).or_default().tombstones.push(tombstone);
            } else {
                self.delete(tombstone);
            }
        }
        Ok(())
    }

    fn delete(&mut self, Tombstone { key, offset, .. }: Tombstone) {
        self.deleted_at.entry(key).and_modify(|at| *at = offset.max(*at));
    }

    fn end_transaction(
        &mut self,
        producer: ProducerId,
        result: TransactionResult,
        is_removed_here: bool,
    ) -> Result<(), BatchError> {
        let OpenTransaction { batches, tombstones } = self.open.remove(&producer).unwrap_or_default();
        for index in batches {
            let batch = &mut self.batches[index];
            if is_removed_here {
                // A marker is the last thing that compaction removes of a transaction.
                *batch = Batch::from_bytes(filler_for(batch.header()))?;
            } else if result == TransactionResult::Abort && !is_in_any(&self.aborted, batch.header()) {
                // This log never had the batch, so it would not tell readers to skip it.
                *batch = Batch::from_bytes(batch.without_records())?;
            }
        }
        if result == TransactionResult::Commit {
            let removed = tombstones.into_iter().filter(|tombstone| is_removed_here || tombstone.is_removed_here);
            removed.for_each(|tombstone| self.delete(tombstone));
        }
        Ok(())
    }

    /// Returns the batches to write.
    pub(crate) fn finish(self) -> Result<Vec<Batch>, BatchError> {
        let is_deleted = |record: &Record| {
            record.key.as_ref().and_then(|key| self.deleted_at.get(key)).is_some_and(|at| record.offset < *at)
        };
        let filter = |batch: &Batch| {
            let changed = if batch.header().attributes.is_control() { None } else { without(batch, is_deleted)? };
            changed.map_or_else(|| Ok(batch.clone()), Batch::from_bytes)
        };
        self.batches.iter().map(filter).collect()
    }
}
