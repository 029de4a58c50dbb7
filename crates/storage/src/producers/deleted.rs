//! Passes what a leader remembers of deleted batches on to a replica that begins at the leader's log start (T30).
//!
//! **Example**: a producer's batch is stored at offset 0, and the response is lost. Retention deletes the batch. Then
//! the partition moves to another broker, which begins at offset 1 and becomes the leader. It never had the batch, but
//! must recognize the producer's retry.
//!
//! The states are those as of the log start, so that the replica gets the leader's states by applying the log. They
//! include transactional producers, and transactions that began before the log start and are still open.
//!
//! A batch that the log start cuts is passed on too. The replica stores only its rest, which has other sequence
//! numbers.

use std::cmp::Reverse;
use std::collections::btree_map::Entry;

use highwater_types::{LeaderEpoch, Offset};

use super::snapshot::{decode, encode};
use super::{PRODUCERS_MAX, PRODUCERS_SLACK, ProducerState, ProducerStates};

/// The most producers that are passed on: as many as a log remembers. Each takes at most 199 bytes, and all less than
/// 15 MB.
const PRODUCERS_PASSED_MAX: usize = PRODUCERS_MAX + PRODUCERS_SLACK;

impl ProducerState {
    /// Returns the part of this state that follows from batches that begin before `start`. Returns `None` if none does,
    /// or if the producer's epoch may be from a later batch.
    fn before(&self, start: Offset) -> Option<Self> {
        let transaction_start = self.transaction_start.filter(|first| *first < start);
        let last_deleted = self.batches.iter().rev().map(|batch| batch.base_offset).find(|base| *base < start);
        let has_later_marker = self.last_marker >= Some(start);
        let is_all_deleted = self.last_offset().is_some_and(|last| last < start);
        if transaction_start.is_none() && last_deleted.is_none() && !is_all_deleted {
            return None;
        }
        Some(Self {
            epoch: self.epoch,
            coordinator_epoch: if has_later_marker { -1 } else { self.coordinator_epoch },
            last_timestamp: self.last_timestamp,
            batches: self.batches.iter().copied().filter(|batch| batch.base_offset < start).collect(),
            transaction_start,
            // The offset of an earlier marker is not known. But without one, the producer would not count as
            // transactional, and its next batch would discard this state.
            last_marker: if has_later_marker { last_deleted } else { self.last_marker },
            last_write: self.last_write,
        })
    }
}

impl ProducerStates {
    /// Encodes the states as of the log start offset `start`. Returns no bytes if there are none.
    pub(crate) fn encode_deleted(&self, start: Offset) -> Vec<u8> {
        let mut found: Vec<_> =
            self.producers.iter().filter_map(|(id, producer)| Some((*id, producer.before(start)?))).collect();
        if found.is_empty() {
            return Vec::new();
        }
        // Only open transactions can make a log remember more producers.
        if found.len() > PRODUCERS_PASSED_MAX {
            found.sort_by_key(|(_, producer)| Reverse((producer.transaction_start.is_some(), producer.last_offset())));
            found.truncate(PRODUCERS_PASSED_MAX);
        }
        let deleted = Self { producers: found.into_iter().collect(), ..Self::default() };
        let mut bytes = start.get().to_be_bytes().to_vec();
        bytes.extend(encode(LeaderEpoch::NONE, &deleted));
        bytes
    }

    /// Adds the unknown producers from the result of [`Self::encode_deleted`], if that is for the offset `start`.
    /// Returns whether it is.
    pub(crate) fn adopt_deleted(&mut self, start: Offset, bytes: &[u8]) -> bool {
        let Some((_, deleted)) = bytes.strip_prefix(&start.get().to_be_bytes()).and_then(decode) else { return false };
        for (id, producer) in deleted.producers {
            // After an unclean election, this log may know another producer's transaction at the same offset.
            if let Entry::Vacant(unknown) = self.producers.entry(id)
                && producer.transaction_start.is_none_or(|first| self.open.insert(first))
            {
                unknown.insert(producer);
            }
        }
        self.check_all_producers();
        true
    }
}
