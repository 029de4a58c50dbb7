//! Forgets the sequence numbers of producers that have stopped writing (T30).
//!
//! A producer is forgotten after it has written nothing for a day, as with Kafka's `producer.id.expiration.ms`. The
//! timestamps of its records don't prove that: clients choose them, and they may be old while the producer writes, or
//! lie in the future. So the broker measures the silence with its own clock. After a restart it measures from scratch.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_storage::{ProducerCutoff, ProducerDescription, ProducerGeneration};
use highwater_types::{ProducerId, TimestampMs};

use super::Partition;

/// Time without an append after which a producer is forgotten. Its newest timestamp must lie outside of this time as
/// well.
const SILENCE_MIN: Duration = Duration::from_secs(24 * 3600);

/// Producers whose newest timestamp is not of the last day, each with the time since when its state has not changed.
#[derive(Default)]
pub(super) struct IdleProducers {
    seen: BTreeMap<ProducerId, (ProducerDescription, Duration)>,
}

impl IdleProducers {
    /// Replaces the list by the producers in `old`. Keeps the times of those that have written nothing since the last
    /// call.
    fn update(&mut self, old: impl Iterator<Item = ProducerDescription>, now: Duration) {
        let before = std::mem::take(&mut self.seen);
        let since = |one: &ProducerDescription| match before.get(&one.producer_id) {
            Some((same, since)) if same == one => *since,
            _ => now,
        };
        self.seen = old.map(|one| (one.producer_id, (one, since(&one)))).collect();
    }

    /// Returns whether the producer has written nothing for [`SILENCE_MIN`].
    fn may_be_forgotten(&self, id: ProducerId, now: Duration) -> bool {
        self.seen.get(&id).is_some_and(|(_, since)| now.saturating_sub(*since) >= SILENCE_MIN)
    }
}

impl Partition {
    /// See [`highwater_storage::Log::count_producers`].
    pub(crate) fn count_producers(&self, counts: &mut BTreeMap<ProducerGeneration, usize>) {
        self.lock().log.open().into_iter().for_each(|log| log.count_producers(counts));
    }

    /// See [`highwater_storage::Log::forget_producers`].
    pub(crate) fn forget_producers(&self, cutoff: ProducerCutoff) {
        let state = &mut *self.lock();
        let Some(log) = state.log.open_mut() else { return };
        log.forget_producers(cutoff);
        state.written_markers.expire(log);
    }

    /// Forgets producers that have been silent for a day, in any role. Call it every hour or so. `now` is elapsed
    /// time, `wall` is the wall clock.
    pub fn expire_producers(&self, now: Duration, wall: TimestampMs) {
        let age_ms = i64::try_from(SILENCE_MIN.as_millis()).unwrap_or(i64::MAX);
        let young = TimestampMs::new(wall.get().saturating_sub(age_ms))..=wall;
        let mut state = self.lock();
        let state = &mut *state;
        state.rejected_batches.forget_abandoned(now);
        let Some(log) = state.log.open_mut() else { return };
        let producers = log.producers().into_iter();
        state.idle_producers.update(producers.filter(|one| !young.contains(&one.last_timestamp)), now);
        let forgotten = log.expire_producers(|id| state.idle_producers.may_be_forgotten(id, now));
        state.written_markers.expire(log);
        if forgotten > 0 {
            tracing::debug!(partition = %self.tp, forgotten, "forgot producers that have written nothing for a day");
        }
    }
}
