//! Decides which transaction markers replace those in a corrupt range that is discarded.
//!
//! Followers, consumers and a rebuild of the producer states see only the batches. For them, a transaction without its
//! marker ends with its producer's next marker, or never. So the range gets a marker for each transaction that would
//! otherwise change its outcome:
//! - An aborted transaction is listed with the offset of its marker, and gets it there again.
//! - A transaction that is [in doubt](super::gap) gets an abort marker, unless the producer's next marker is one.
//! - Any other transaction that has ended was committed. It gets a commit marker, unless the producer's next marker is
//!   one. The states do not list these transactions, so the log has to be read.
//!
//! **Example**: offsets 20 to 22 are lost. Producer 7 has a record at 18, and its next marker is an abort at 31. The
//! list of aborted transactions has one of producer 7 from 30 to 31. So the record at 18 was committed, by a marker
//! that is lost. Offset 20 gets a commit marker for producer 7.

use std::collections::{BTreeMap, BTreeSet};

use highwater_record::{BatchHeader, EndTransactionMarker, TransactionResult};
use highwater_types::{Offset, ProducerId};

use super::{Gap, ProducerStates};
use crate::error::{CorruptRange, DiscardError};

/// The markers for a corrupt range, by offset.
pub(crate) type Markers = BTreeMap<Offset, (ProducerId, TransactionResult)>;

/// The result of [`LostMarkers`]. [`Replacement`](crate::Replacement) describes the lists.
pub(crate) struct Placed {
    pub(crate) markers: Markers,
    pub(crate) aborted_in_doubt: Vec<(ProducerId, Offset)>,
    pub(crate) without_marker: Vec<ProducerId>,
}

/// Collects the markers for one corrupt range. Pass it the log's batches in order, as long as it
/// [needs](Self::needs_batches_from) them.
#[derive(Debug)]
pub(crate) struct LostMarkers {
    range: CorruptRange,
    markers: Markers,
    /// The transactions in doubt that `markers` or a later marker abort, with their first offsets.
    aborted_in_doubt: Vec<(ProducerId, Offset)>,
    /// The producers with a transaction that is open before the range, and that no commit marker after it is known to
    /// end.
    open: BTreeSet<ProducerId>,
    /// The offset before which a producer's commit marker must lie. There begins its first transaction that reaches
    /// into the range or beyond it, and is aborted, open or in doubt.
    commit_before: BTreeMap<ProducerId, Offset>,
}

impl LostMarkers {
    /// Places the abort markers. Fails if the range has fewer offsets than transactions in doubt need.
    pub(crate) fn new(range: CorruptRange, states: &ProducerStates, gaps: &[Gap]) -> Result<Self, DiscardError> {
        let aborts = states.abort_markers(range.start, range.end);
        // Retention may have deleted all records of a transaction. Its producer is then known by its last marker alone.
        let ended = states.producers.iter().filter(|(_, state)| state.last_marker.is_some_and(|at| range.contains(at)));
        let mut lost = Self {
            range,
            markers: aborts.map(|(id, offset)| (offset, (id, TransactionResult::Abort))).collect(),
            aborted_in_doubt: Vec::new(),
            open: ended.map(|(id, _)| *id).collect(),
            commit_before: BTreeMap::new(),
        };
        for aborted in states.aborted_in(range.start, Offset::MAX) {
            lost.limit_commit(aborted.producer_id, aborted.first_offset);
        }
        for (id, open) in states.open_transactions() {
            lost.limit_commit(id, open.first_offset);
        }
        for gap in gaps {
            lost.abort_doubts(gap)?;
        }
        Ok(lost)
    }

    fn abort_doubts(&mut self, gap: &Gap) -> Result<(), DiscardError> {
        let from = gap.range.start.max(self.range.start);
        let end = gap.range.end.min(self.range.end);
        for (producer_id, doubt) in gap.doubts() {
            let first_offset = doubt.transaction.first_offset;
            self.limit_commit(producer_id, first_offset);
            if from >= end {
                continue;
            }
            self.aborted_in_doubt.push((producer_id, first_offset));
            if doubt.next_marker != Some(TransactionResult::Abort) {
                let offset = self.free_offset(from, end).ok_or(DiscardError::TooManyInDoubt(self.range))?;
                self.markers.insert(offset, (producer_id, TransactionResult::Abort));
            }
        }
        Ok(())
    }

    fn limit_commit(&mut self, id: ProducerId, before: Offset) {
        self.commit_before.insert(id, self.commit_limit(id).min(before));
    }

    fn commit_limit(&self, id: ProducerId) -> Offset {
        self.commit_before.get(&id).copied().unwrap_or(Offset::MAX)
    }

    /// Returns the first offset in `from..end` that has no marker yet.
    fn free_offset(&self, from: Offset, end: Offset) -> Option<Offset> {
        (from.get()..end.get()).map(Offset::new).find(|offset| !self.markers.contains_key(offset))
    }

    /// Returns whether batches at or after `offset` can change the result.
    pub(crate) fn needs_batches_from(&self, offset: Offset) -> bool {
        offset < self.range.start || self.open.iter().any(|id| offset < self.commit_limit(*id))
    }

    /// Takes note of the log's next batch. `marker` is the transaction marker in it.
    pub(crate) fn observe(&mut self, header: &BatchHeader, marker: Option<EndTransactionMarker>) {
        let id = header.producer_id;
        let offset = header.base_offset;
        let is_before = offset < self.range.start;
        let is_after = self.range.end <= offset && offset < self.commit_limit(id);
        match marker.map(|marker| marker.result) {
            None if is_before && header.attributes.is_transactional() => _ = self.open.insert(id),
            Some(_) if is_before => _ = self.open.remove(&id),
            Some(TransactionResult::Commit) if is_after => _ = self.open.remove(&id),
            // The transaction of this marker has no records here, so it is not listed.
            Some(TransactionResult::Abort) if is_after => self.limit_commit(id, offset),
            None | Some(_) => {}
        }
    }

    /// Places the commit markers.
    ///
    /// The producer with the lowest limit gets the first free offset. So all markers that were in the range fit.
    /// A producer whose marker is in a later corrupt range competes for these offsets too.
    pub(crate) fn finish(mut self) -> Placed {
        let mut without_marker = Vec::new();
        let by_limit: BTreeSet<_> = self.open.iter().map(|id| (self.commit_limit(*id), *id)).collect();
        for (limit, id) in by_limit {
            if let Some(offset) = self.free_offset(self.range.start, limit.min(self.range.end)) {
                self.markers.insert(offset, (id, TransactionResult::Commit));
            } else if self.range.start < limit {
                without_marker.push(id);
            }
        }
        Placed { markers: self.markers, aborted_in_doubt: self.aborted_in_doubt, without_marker }
    }
}
