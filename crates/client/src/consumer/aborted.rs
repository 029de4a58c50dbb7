//! Finds the batches of aborted transactions in a response (KIP-98), for `read_committed` consumers.
//!
//! With its records, the broker lists the transactions among them that were aborted: the producer, and the offset of
//! its first record. The transactional batches of that producer are hidden from this offset to the producer's next
//! control batch, which ends the transaction.
//!
//! Example: the list has producer 7 with offset 10. Producer 7 has batches at 10 and 14, an abort marker at 15, and a
//! batch at 16. The batches at 10 and 14 are hidden. The one at 16 belongs to the next transaction, and is returned.

use std::collections::{BTreeSet, VecDeque};

use highwater_proto::v1;
use highwater_record::BatchHeader;
use highwater_types::{Offset, ProducerId};

/// The aborted transactions in one response.
#[derive(Debug, Default)]
pub(crate) struct AbortedTransactions {
    /// Transactions that begin later in the response, by first offset.
    upcoming: VecDeque<(Offset, ProducerId)>,
    /// Producers whose batches are aborted at this point of the response.
    open: BTreeSet<ProducerId>,
}

impl AbortedTransactions {
    /// Takes the list from a broker's response.
    pub fn new(listed: &[v1::AbortedTransaction]) -> Self {
        let one =
            |listed: &v1::AbortedTransaction| (Offset::new(listed.first_offset), ProducerId::new(listed.producer_id));
        let mut upcoming: Vec<_> = listed.iter().map(one).collect();
        upcoming.sort_unstable();
        Self { upcoming: upcoming.into(), open: BTreeSet::new() }
    }

    /// Returns whether the next batch of the response is hidden from the application. Must be called for each batch, in
    /// order.
    pub fn is_hidden(&mut self, batch: &BatchHeader) -> bool {
        while let Some((_, producer)) = self.upcoming.pop_front_if(|(first, _)| *first <= batch.last_offset()) {
            self.open.insert(producer);
        }
        if batch.attributes.is_control() {
            self.open.remove(&batch.producer_id);
            return true;
        }
        batch.attributes.is_transactional() && self.open.contains(&batch.producer_id)
    }
}
