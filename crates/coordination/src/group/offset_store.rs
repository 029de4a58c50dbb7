//! The committed offsets of one group, and those that its open transactions will commit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use highwater_types::{Offset, ProducerId, TimestampMs, TopicPartition};

use super::CommittedOffset;
use super::request::Unstable;

/// Dereferences to the committed offsets.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct OffsetStore {
    /// Boxed, because a node of the map has room for eleven values, and many groups have only one.
    committed: BTreeMap<TopicPartition, Box<CommittedOffset>>,
    /// The offsets that open transactions have committed, by producer. An offset is removed from here once a later
    /// record replaces it.
    pending: BTreeMap<ProducerId, BTreeMap<TopicPartition, PendingOffset>>,
}

/// An offset that takes effect when its transaction commits.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PendingOffset {
    committed: CommittedOffset,
    /// Offset of the record in the coordinator's log.
    position: Offset,
}

impl Deref for OffsetStore {
    type Target = BTreeMap<TopicPartition, Box<CommittedOffset>>;

    fn deref(&self) -> &Self::Target {
        &self.committed
    }
}

impl OffsetStore {
    /// Applies the committed offset of the record at `position`. `None` removes the partition's offset.
    ///
    /// The record that is later in the log wins, whichever transaction ends first, because compaction keeps only that
    /// record (T39). Example: transaction A commits offset 10 at position 5, and transaction B commits offset 20 at
    /// position 6. B ends first, then A. The committed offset is 20, because a coordinator that loads the compacted log
    /// finds nothing at position 5.
    pub fn set(&mut self, position: Offset, tp: TopicPartition, committed: Option<CommittedOffset>) {
        self.pending.retain(|_, offsets| {
            if offsets.get(&tp).is_some_and(|offset| offset.position < position) {
                reach::mark(Mark::PendingOffsetReplaced);
                offsets.remove(&tp);
            }
            !offsets.is_empty()
        });
        match committed {
            Some(committed) => _ = self.committed.insert(tp, Box::new(committed)),
            None => _ = self.committed.remove(&tp),
        }
    }

    /// Notes an offset that the record at `position` commits within the producer's transaction.
    pub fn set_pending(
        &mut self,
        position: Offset,
        producer: ProducerId,
        tp: TopicPartition,
        committed: CommittedOffset,
    ) {
        self.pending.entry(producer).or_default().insert(tp, PendingOffset { committed, position });
    }

    /// Applies the offsets of a producer's transaction if it has committed, and drops them otherwise.
    pub fn end_transaction(&mut self, producer: ProducerId, commit: bool) {
        let ended = self.pending.remove(&producer).unwrap_or_default();
        for (tp, pending) in ended.into_iter().filter(|_| commit) {
            if mutation::is_on(Mutation::LastEndedOffsetWins) {
                self.committed.insert(tp, Box::new(pending.committed));
            } else {
                self.set(pending.position, tp, Some(pending.committed));
            }
        }
    }

    /// Returns the committed offset. With `require_stable`, fails if an open transaction may still change it.
    pub fn fetch(&self, tp: &TopicPartition, require_stable: bool) -> Result<Option<CommittedOffset>, Unstable> {
        if require_stable && self.is_pending(tp) {
            return Err(Unstable);
        }
        Ok(self.committed.get(tp).map(|committed| CommittedOffset::clone(committed)))
    }

    /// Returns all partitions that have a committed offset, or will have one if an open transaction commits.
    pub fn partitions(&self) -> Vec<TopicPartition> {
        let pending = self.pending.values().flat_map(BTreeMap::keys);
        self.committed.keys().chain(pending).copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the partitions in which the producer's open transaction has committed offsets.
    pub fn pending_partitions(&self, producer: ProducerId) -> Vec<TopicPartition> {
        self.pending.get(&producer).into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    /// Returns the offsets that open transactions have committed in the partition, with their producers.
    pub fn pending_in(&self, tp: &TopicPartition) -> impl Iterator<Item = (ProducerId, &CommittedOffset)> {
        self.pending.iter().filter_map(move |(producer, offsets)| Some((*producer, &offsets.get(tp)?.committed)))
    }

    /// Returns whether an open transaction may still change the partition's offset.
    pub fn is_pending(&self, tp: &TopicPartition) -> bool {
        self.pending_in(tp).next().is_some()
    }

    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub fn last_commit(&self) -> Option<TimestampMs> {
        self.committed.values().map(|offset| offset.at).max()
    }
}
