//! Takes uncommitted batches out of the producer states again, so that a truncation reads nothing from the disk.
//!
//! **Example**: the high watermark is 100. Producer 7 writes offsets 100 to 104, and the list gets its state from
//! before that. A truncation to 100 puts this state back. A high watermark of 105 drops the entry.

use std::collections::VecDeque;

use highwater_record::BatchHeader;
use highwater_types::{Offset, ProducerId};

use super::{ProducerState, ProducerStates};

/// The most batches that can be undone. Each takes about 300 bytes.
const BATCHES_MAX: usize = 1024;

/// The states that the uncommitted batches of a log have replaced.
#[derive(Debug, Default)]
pub(crate) struct UndoList {
    /// All batches from this offset on are listed.
    complete_from: Offset,
    entries: VecDeque<Entry>,
}

#[derive(Debug)]
struct Entry {
    base_offset: Offset,
    producer: ProducerId,
    /// `None`: the producer was not known.
    before: Option<ProducerState>,
}

impl UndoList {
    /// Returns an empty list for states that are as of `offset`.
    pub(crate) fn beginning_at(offset: Offset) -> Self {
        Self { complete_from: offset, entries: VecDeque::new() }
    }

    /// Must be called before a batch with a producer id is applied to `states`.
    pub(crate) fn note_batch(&mut self, states: &ProducerStates, header: &BatchHeader) {
        if header.base_offset < self.complete_from {
            return;
        }
        if states.is_full_for(header.producer_id) {
            // The batch makes the states forget other producers.
            return self.forget_before(header.next_offset());
        }
        if self.entries.len() == BATCHES_MAX {
            self.forget_before(self.entries[0].base_offset.next());
        }
        let before = states.producers.get(&header.producer_id).cloned();
        self.entries.push_back(Entry { base_offset: header.base_offset, producer: header.producer_id, before });
    }

    /// Drops the batches that begin before `offset`.
    pub(crate) fn forget_before(&mut self, offset: Offset) {
        self.complete_from = self.complete_from.max(offset);
        while self.entries.pop_front_if(|entry| entry.base_offset < offset).is_some() {}
    }

    /// Frees the memory that a burst of batches has left.
    pub(crate) fn shrink(&mut self) {
        self.entries.shrink_to_fit();
    }

    /// Makes `states` what they were before the batch at `end`. Returns false, and changes nothing, if the list does
    /// not go back so far.
    pub(crate) fn undo_from(&mut self, states: &mut ProducerStates, end: Offset) -> bool {
        if end < self.complete_from {
            return false;
        }
        while let Some(Entry { producer, before, .. }) = self.entries.pop_back_if(|entry| entry.base_offset >= end) {
            if let Some(first) = states.producers.remove(&producer).and_then(|after| after.transaction_start) {
                states.open.remove(&first);
            }
            if let Some(before) = before {
                states.open.extend(before.transaction_start);
                states.producers.insert(producer, before);
            }
        }
        states.ended.retain(|_, marker| *marker < end);
        states.aborted.truncate(states.ended_before(end));
        states.check_all_producers();
        true
    }
}
