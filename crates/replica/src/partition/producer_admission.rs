//! Throttles new producers while the states of recent ones fill the memory for them (KIP-936).
//!
//! A partition and a broker each remember a limited number of producers, and forget the least recent ones first. A
//! retry of a forgotten producer would be stored again. So a leader rejects the first batch of a new producer, with a
//! retriable error, if a [recent](RecentProducers) one would have to make room for it.
//!
//! **Example** with a budget of 800 states and 10 partitions. An application opens producers for partition 0 until the
//! broker has 700 recent ones. Further ones wait until the first are no longer recent. The last eighth of the budget is
//! reserved, so each other partition still admits 10 producers.

use std::sync::atomic::{AtomicUsize, Ordering};

use highwater_storage::{PRODUCERS_MAX, ProducerGeneration, RecentProducers};

use super::Partition;

/// The number of new producers that all partitions of a broker together may still admit beyond their reserves.
#[derive(Debug)]
pub(crate) struct SharedAdmissions(AtomicUsize);

impl Default for SharedAdmissions {
    fn default() -> Self {
        Self(AtomicUsize::new(usize::MAX))
    }
}

impl SharedAdmissions {
    pub(crate) fn set(&self, left: usize) {
        self.0.store(left, Ordering::Relaxed);
    }

    fn take(&self) -> bool {
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
    }
}

/// Decides whether one partition admits a new producer.
#[derive(Debug, Default)]
pub(super) struct ProducerAdmission {
    /// At least the number of recent producers: those that were counted last, and those that were admitted since.
    recent: usize,
    /// The number of recent producers that the partition may have whatever the other partitions have.
    reserve: usize,
    /// The first generation that began while this replica led; `None` if it does not lead.
    leads_since: Option<ProducerGeneration>,
}

impl ProducerAdmission {
    /// Counts a new producer. Returns false if it has to wait.
    pub(super) fn admit(&mut self, shared: &SharedAdmissions) -> bool {
        let is_admitted = self.recent < PRODUCERS_MAX && (shared.take() || self.recent < self.reserve);
        self.recent += usize::from(is_admitted);
        is_admitted
    }
}

impl Partition {
    /// Stamps the producers of the next batches with `generation`. Returns the number of producers that the log knows.
    pub(crate) fn begin_producer_generation(&self, generation: ProducerGeneration) -> usize {
        let state = &mut *self.lock();
        let leads_since = &mut state.producer_admission.leads_since;
        *leads_since = state.role.leader().map(|_| leads_since.unwrap_or(generation));
        state.log.open_mut().map_or(0, |log| log.begin_producer_generation(generation))
    }

    /// Counts the recent producers, and sets the partition's reserve. Returns their number. Far from all limits, all
    /// producers count as recent, which saves a scan of their states.
    pub(crate) fn recount_producers(&self, recent: RecentProducers, reserve: usize, is_broker_filling: bool) -> usize {
        let state = &mut *self.lock();
        let admission = &mut state.producer_admission;
        admission.reserve = reserve;
        admission.recent = state.log.open().map_or(0, |log| match log.producer_count() {
            all if !is_broker_filling && all < PRODUCERS_MAX / 2 => all,
            _ => log.count_recent_producers(recent, admission.leads_since),
        });
        admission.recent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_admits_its_reserve_or_what_the_broker_has_left_and_never_more_than_it_remembers() {
        for (recent, left, admitted) in [(0, 0, 10), (7, 0, 3), (7, 20, 20), (10, 0, 0), (PRODUCERS_MAX - 2, 20, 2)] {
            let mut admission = ProducerAdmission { recent, reserve: 10, leads_since: None };
            let shared = SharedAdmissions(left.into());
            assert_eq!((0..100).filter(|_| admission.admit(&shared)).count(), admitted, "{recent}, {left}");
        }
    }
}
