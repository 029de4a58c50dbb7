//! Notes when each producer has last written, so that a broker can forget the least recent ones of all its logs.
//!
//! Offsets can't be compared between logs, and clients choose the timestamps. So the broker counts *generations*, and
//! each batch stamps its producer with the current one.

use std::collections::BTreeMap;

use highwater_types::{ProducerId, TimestampMs};

use super::{ProducerState, ProducerStates};

/// A span of time in this run of the broker, from 1 on. The default, 0, means that it is not known yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProducerGeneration(pub u32);

/// The producers to forget: all that have last written before a generation, and a share of that generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerCutoff {
    /// The oldest generation of which producers are kept.
    pub generation: ProducerGeneration,
    /// Below 1,000. Each log forgets this share of that generation, rounded down, beginning at the lowest offset.
    pub per_mille: usize,
}

/// Describes the producers that may still retry their last batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecentProducers {
    /// A producer is not recent if it has last written before this generation.
    pub generation: ProducerGeneration,
    /// The time at which that generation began. A batch that was recovered or fetched from a leader can be much older
    /// than its generation, so its timestamp must not be earlier than this either.
    pub timestamp: TimestampMs,
}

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

    pub(crate) fn knows(&self, id: ProducerId) -> bool {
        self.producers.contains_key(&id)
    }

    /// Counts the producers that are recent or have an open transaction. The batches of the generations after
    /// `leads_since` have come straight from their producers.
    pub(crate) fn count_recent(&self, recent: RecentProducers, leads_since: Option<ProducerGeneration>) -> usize {
        let is_recent = |producer: &&ProducerState| {
            producer.idle_since().is_none_or(|at| {
                let is_direct = leads_since.is_some_and(|since| at > since);
                at >= recent.generation && (is_direct || producer.last_timestamp >= recent.timestamp)
            })
        };
        self.producers.values().filter(is_recent).count()
    }

    pub(crate) fn generation(&self) -> ProducerGeneration {
        self.current.0
    }

    /// The first generation also applies to the states that exist already. They come from a snapshot or a new log, and
    /// may be the most recent ones.
    pub(crate) fn set_generation(&mut self, generation: ProducerGeneration) {
        if self.generation() == ProducerGeneration::default() {
            self.producers.values_mut().for_each(|producer| producer.last_write = LastWrite(generation));
        }
        self.current = LastWrite(generation);
    }

    /// Adds the producers without an open transaction to `counts`, by the generation of their last batch.
    pub(crate) fn count_by_generation(&self, counts: &mut BTreeMap<ProducerGeneration, usize>) {
        self.producers
            .values()
            .filter_map(ProducerState::idle_since)
            .for_each(|at| *counts.entry(at).or_default() += 1);
    }

    /// Forgets producers without an open transaction.
    pub(crate) fn forget_until(&mut self, cutoff: ProducerCutoff) {
        let on_edge = self.producers.values().filter(|producer| producer.idle_since() == Some(cutoff.generation));
        let mut offsets: Vec<_> = on_edge.map(ProducerState::last_offset).collect();
        offsets.sort_unstable();
        let first_kept = (cutoff.generation, offsets.get(offsets.len() * cutoff.per_mille / 1000).copied().flatten());
        self.producers
            .retain(|_, producer| producer.idle_since().is_none_or(|at| (at, producer.last_offset()) >= first_kept));
    }
}
