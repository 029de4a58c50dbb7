//! Notes when each producer has last written, so that a broker can forget the least recent ones of all its logs.
//!
//! Offsets can't be compared between logs, and clients choose the timestamps. So the broker counts *generations*, and
//! each batch stamps its producer with the current one.

use std::collections::BTreeMap;

use super::{ProducerState, ProducerStates};

/// A span of time in this run of the broker. Producers that were read from a snapshot are in the first, 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProducerGeneration(pub u32);

/// The generation of a batch. It does not follow from the batches, so it makes no difference between two states.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LastWrite(ProducerGeneration);

impl PartialEq for LastWrite {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for LastWrite {}

impl ProducerState {
    /// Returns `None` if the producer has an open transaction, and so can't be forgotten.
    fn idle_since(&self) -> Option<ProducerGeneration> {
        self.transaction_start.is_none().then_some(self.last_write.0)
    }
}

impl ProducerStates {
    pub(crate) fn count(&self) -> usize {
        self.producers.len()
    }

    pub(crate) fn generation(&self) -> ProducerGeneration {
        self.current.0
    }

    pub(crate) fn set_generation(&mut self, generation: ProducerGeneration) {
        self.current = LastWrite(generation);
    }

    /// Adds the producers without an open transaction to `counts`, by the generation of their last batch.
    pub(crate) fn count_by_generation(&self, counts: &mut BTreeMap<ProducerGeneration, usize>) {
        self.producers
            .values()
            .filter_map(ProducerState::idle_since)
            .for_each(|at| *counts.entry(at).or_default() += 1);
    }

    /// Forgets the producers without an open transaction that have last written before `generation`.
    pub(crate) fn forget_before(&mut self, generation: ProducerGeneration) {
        self.producers.retain(|_, producer| producer.idle_since().is_none_or(|at| at >= generation));
    }
}
