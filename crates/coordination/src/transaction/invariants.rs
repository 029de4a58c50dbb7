//! Asserts in debug builds that a transactional id changes only as the protocol allows.

use highwater_types::{TransactionalId, invariant};

use super::TransactionState::{Complete, Empty, Ongoing, Prepare};
use super::state::Transaction;

impl Transaction {
    /// Checks this state, which is about to be written, against the one `before` it.
    pub(super) fn check_transition(&self, id: &TransactionalId, before: Option<&Self>) {
        invariant!(
            self.marker_producer.is_some() == matches!(self.state, Prepare(_))
                && (!self.is_idle() || self.partitions.is_empty()),
            "transactional id {id} is {self:?}"
        );
        invariant!(
            before.map_or(self.state == Empty, |before| self.may_follow(before)),
            "transactional id {id} goes from {before:?} to {self:?}"
        );
    }

    fn may_follow(&self, before: &Self) -> bool {
        let is_same_producer = self.producer == before.producer;
        let keeps_fenced = self.producer.id != before.producer.id || self.producer.epoch >= before.producer.epoch;
        match (before.state, self.state) {
            (Empty | Complete(_), Empty | Complete(_)) => keeps_fenced,
            (Empty | Complete(_), Ongoing) => is_same_producer,
            (Ongoing, Ongoing) => is_same_producer && self.partitions.is_superset(&before.partitions),
            // Each partition gets a marker, and the marker ends the transaction that the partition knows (T33, T34).
            (Ongoing, Prepare(_)) => {
                let marks = self
                    .marker_producer
                    .is_some_and(|marker| marker.id == before.producer.id && marker.epoch >= before.producer.epoch);
                keeps_fenced && marks && self.partitions == before.partitions
            }
            (Prepare(decided), Complete(result)) => is_same_producer && result == decided,
            // Early additions begin the next transaction in the batch that completes this one.
            (Prepare(_), Ongoing) => is_same_producer && before.keeps_epoch,
            (Empty | Complete(_), Prepare(_)) | (Ongoing, Empty | Complete(_)) | (Prepare(_), Empty | Prepare(_)) => {
                false
            }
        }
    }
}
