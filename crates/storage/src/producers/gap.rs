//! Corrupt offsets that a rebuild of the producer states had to skip, and the transactions whose markers they may hide.
//!
//! **Example**: producer 7 writes offset 10, and its abort marker at offset 11 is corrupt. Its next transaction has a
//! record at 12 and a commit marker at 13. The rebuilt states show one committed transaction from 10 to 13. So that
//! transaction is *in doubt*: the last stable offset stays at 10 until offset 11 is repaired or discarded.

use std::collections::BTreeMap;

use highwater_record::{BatchHeader, EndTransactionMarker, TransactionResult};
use highwater_types::{Offset, ProducerEpoch, ProducerId};

use super::{OngoingTransaction, ProducerStates};
use crate::error::CorruptRange;

/// A corrupt range whose batches are missing from the producer states.
#[derive(Debug)]
pub(crate) struct Gap {
    pub(crate) range: CorruptRange,
    doubts: BTreeMap<ProducerId, Doubt>,
}

/// A transaction that was open before a gap, and what its producer has written after the gap.
#[derive(Debug)]
pub(super) struct Doubt {
    pub(super) transaction: OngoingTransaction,
    /// The epoch of the producer's last batch between the gap and its next marker.
    later_epoch: Option<ProducerEpoch>,
    pub(super) next_marker: Option<TransactionResult>,
}

impl Gap {
    /// Creates a gap that follows the batches in `states`. Without `may_have_markers`, no transaction is in doubt.
    pub(crate) fn new(range: CorruptRange, may_have_markers: bool, states: &ProducerStates) -> Self {
        let open = states.open_transactions().filter(|_| may_have_markers);
        let doubts = open.map(|(id, transaction)| (id, Doubt { transaction, later_epoch: None, next_marker: None }));
        Self { range, doubts: doubts.collect() }
    }

    /// Takes note of a batch after the gap.
    ///
    /// A commit marker that raises the transaction's epoch by one ends the doubt, because each such transaction has an
    /// epoch of its own (KIP-890). But the gap could hide both an abort in that epoch and the records that the marker
    /// commits. So the gap must have only one offset, or a record of the transaction must follow it.
    pub(crate) fn observe(&mut self, header: &BatchHeader, marker: Option<EndTransactionMarker>) {
        let id = header.producer_id;
        let Some(doubt) = self.doubts.get_mut(&id).filter(|doubt| doubt.next_marker.is_none()) else { return };
        let Some(marker) = marker else {
            doubt.later_epoch = Some(header.producer_epoch);
            return;
        };
        doubt.next_marker = Some(marker.result);
        let epoch = doubt.transaction.epoch;
        let raises_epoch = epoch.get().checked_add(1) == Some(header.producer_epoch.get());
        let is_one_offset = self.range.start.next() == self.range.end;
        let continues = doubt.later_epoch.map_or(is_one_offset, |later| later == epoch);
        if marker.result == TransactionResult::Commit && raises_epoch && continues {
            self.doubts.remove(&id);
        }
    }

    /// Returns the first offset of the oldest transaction that is in doubt.
    pub(crate) fn first_in_doubt(&self) -> Option<Offset> {
        self.doubts().map(|(_, doubt)| doubt.transaction.first_offset).min()
    }

    pub(super) fn doubts(&self) -> impl Iterator<Item = (ProducerId, &Doubt)> {
        self.doubts.iter().map(|(id, doubt)| (*id, doubt))
    }
}

impl ProducerStates {
    pub(super) fn open_transactions(&self) -> impl Iterator<Item = (ProducerId, OngoingTransaction)> {
        self.producers.keys().filter_map(|id| Some((*id, self.ongoing_transaction(*id)?)))
    }
}
