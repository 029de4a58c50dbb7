//! A stream's deliveries of one partition. A client commits an offset by the topic's name. This history supplies
//! the topic's id and the leader epoch.

use std::collections::VecDeque;

use highwater_client::{ConsumerRecord, LeaderEpoch, Offset, Position, TopicId};

/// The number of leader epochs that are remembered. An older offset is committed without its epoch.
const EPOCHS_MAX: usize = 1_000;

pub(super) struct DeliveredPartition {
    pub topic_id: TopicId,
    /// The last change that has taken the partition away while delivered records were not committed. 0: none.
    pub interrupted_by: u64,
    /// The offset after the highest delivered one.
    end: Offset,
    /// For each leader epoch, the first delivered offset and the position after the last one.
    epochs: VecDeque<(Offset, Position)>,
    /// The highest `end` and `interrupted_by` of deleted topics with the same name.
    predecessor: Option<(Offset, u64)>,
}

impl DeliveredPartition {
    pub fn new(topic_id: TopicId) -> Self {
        Self { topic_id, interrupted_by: 0, end: Offset::ZERO, epochs: VecDeque::new(), predecessor: None }
    }

    pub fn add(&mut self, record: &ConsumerRecord) {
        if record.topic_id != self.topic_id {
            let (end, change) = self.predecessor.unwrap_or((Offset::ZERO, 0));
            let predecessor = Some((end.max(self.end), change.max(self.interrupted_by)));
            *self = Self { predecessor, ..Self::new(record.topic_id) };
        }
        let next = Position { offset: record.offset.next(), leader_epoch: record.leader_epoch };
        self.end = self.end.max(next.offset);
        match self.epochs.back_mut() {
            Some((_, last)) if last.leader_epoch == next.leader_epoch && last.offset < next.offset => *last = next,
            _ => self.epochs.push_back((record.offset, next)),
        }
        if self.epochs.len() > EPOCHS_MAX {
            self.epochs.pop_front();
        }
    }

    /// Returns the leader epoch of the record before `offset`, if the deliveries show it.
    pub fn epoch_before(&self, offset: Offset) -> LeaderEpoch {
        let found = self.epochs.iter().rfind(|(first, end)| *first < offset && offset <= end.offset);
        found.map_or(LeaderEpoch::NONE, |(_, end)| end.leader_epoch)
    }

    /// Returns whether a client that has released the changes up to `released` may mean an offset of a deleted topic.
    ///
    /// Example: a client works on the offsets 0 to 99 while the topic is deleted and created again. The revocation
    /// times out, and the stream delivers 0 to 199 of the new topic. A commit of 100 is ambiguous until the client
    /// releases that revocation. A commit of 150 is not.
    pub fn is_ambiguous(&self, offset: Offset, released: u64) -> bool {
        self.predecessor.is_some_and(|(end, change)| offset <= end && (change > released || offset > self.end))
    }
}
