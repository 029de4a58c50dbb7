//! Passes what a leader remembers of deleted batches on to a replica that begins at the leader's log start (T30).
//!
//! **Example**: a producer's batch is stored at offset 0, and the response is lost. Retention deletes the batch. Then the
//! partition moves to another broker, which begins at offset 1 and becomes the leader. It never had the batch, but must
//! recognize the producer's retry.
//!
//! Transactional producers are left out: the state of their transactions at the log start is not known any more.

use std::cmp::Reverse;

use highwater_types::{LeaderEpoch, Offset};

use super::snapshot::{decode, encode};
use super::{ProducerState, ProducerStates};

/// The most producers whose deleted batches are passed on. Those that wrote last are the ones that may still retry.
const PRODUCERS_PASSED_MAX: usize = 2048;

impl ProducerStates {
    /// Encodes the batches before the log start offset `start`. Returns no bytes if there are none.
    pub(crate) fn encode_deleted(&self, start: Offset) -> Vec<u8> {
        let has_deleted = |producer: &ProducerState| {
            !producer.is_transactional() && producer.batches.front().is_some_and(|batch| batch.last_offset < start)
        };
        let mut found: Vec<_> = self.producers.iter().filter(|(_, producer)| has_deleted(producer)).collect();
        if found.is_empty() {
            return Vec::new();
        }
        found.sort_by_key(|(_, producer)| Reverse(producer.last_offset()));
        let mut deleted = Self::default();
        for (id, producer) in found.into_iter().take(PRODUCERS_PASSED_MAX) {
            let mut producer = producer.clone();
            producer.batches.retain(|batch| batch.last_offset < start);
            deleted.producers.insert(*id, producer);
        }
        let mut bytes = start.get().to_be_bytes().to_vec();
        bytes.extend(encode(LeaderEpoch::NONE, &deleted));
        bytes
    }

    /// Adds the unknown producers from the result of [`Self::encode_deleted`], if that is for the offset `start`.
    /// Returns whether it is.
    pub(crate) fn adopt_deleted(&mut self, start: Offset, bytes: &[u8]) -> bool {
        let Some((_, deleted)) = bytes.strip_prefix(&start.get().to_be_bytes()).and_then(decode) else { return false };
        for (id, producer) in deleted.producers.into_iter().filter(|(_, producer)| !producer.is_transactional()) {
            self.producers.entry(id).or_insert(producer);
        }
        true
    }
}
