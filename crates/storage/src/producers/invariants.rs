//! Asserts the invariants of [`ProducerStates`] in debug builds.

use std::ops::Range;

use highwater_record::BatchHeader;
use highwater_types::{Offset, TopicPartition, invariant};

use super::{BATCHES_KEPT, ProducerStates};

impl ProducerStates {
    /// Runs the change that a batch causes, and checks the state of the batch's producer afterwards.
    pub(super) fn checked(&mut self, header: &BatchHeader, change: impl FnOnce(&mut Self)) {
        if !invariant::are_checked() {
            return change(self);
        }
        let id = header.producer_id;
        let before = self.state_for(header).map(|producer| (producer.epoch, producer.coordinator_epoch));
        change(self);
        let Some(producer) = self.producers.get(&id) else { return };
        let (epoch, coordinator_epoch) = before.unwrap_or((producer.epoch, producer.coordinator_epoch));
        invariant!(
            epoch <= producer.epoch && coordinator_epoch <= producer.coordinator_epoch,
            "producer {id} had the epochs {before:?}, and is {producer:?}"
        );
        let batches = &producer.batches;
        let mut neighbours = batches.iter().zip(batches.iter().skip(1));
        invariant!(
            batches.len() <= BATCHES_KEPT && neighbours.all(|(one, next)| one.last_offset < next.base_offset),
            "producer {id} is {producer:?}"
        );
        invariant!(
            producer
                .transaction_start
                .is_none_or(|first| self.open.contains(&first) && producer.last_marker < Some(first)),
            "producer {id} is {producer:?}, and the open transactions begin at {:?}",
            self.open
        );
        if let [.., one, next] = &self.aborted[..] {
            invariant!(
                one.transaction.last_offset < next.transaction.last_offset
                    && one.later_start_min <= next.transaction.first_offset,
                "the last aborted transactions are {one:?} and {next:?}"
            );
        }
    }

    /// Checks that each open transaction has one producer. Only for changes that go through all producers anyway.
    pub(crate) fn check_all_producers(&self) {
        let starts = || self.producers.values().filter_map(|producer| producer.transaction_start);
        invariant!(
            starts().count() == self.open.len() && starts().all(|first| self.open.contains(&first)),
            "the producers have transactions from {:?}, and the open ones begin at {:?}",
            starts().collect::<Vec<_>>(),
            self.open
        );
    }

    /// Checks that the transactions belong to a log with the offsets `log`. A transaction may begin before its start.
    pub(crate) fn check_within(&self, tp: TopicPartition, log: Range<Offset>) {
        let open = self.open.last();
        let ended = self.ended.last_key_value();
        invariant!(
            open.is_none_or(|first| *first < log.end)
                && ended.is_none_or(|(first, marker)| first < marker && *marker < log.end),
            "{tp} has the offsets {log:?}, an open transaction from {open:?} and an ended one at {ended:?}"
        );
        for listed in self.aborted.first().into_iter().chain(self.aborted.last()) {
            invariant!(log.contains(&listed.transaction.last_offset), "{tp} has the offsets {log:?} and {listed:?}");
        }
    }
}
