//! The records on which a group has given up, because they were rejected or have used up their deliveries.
//!
//! | the group's dead-letter topic | such a record |
//! |---|---|
//! | is set | holds up its key until its dead letter is written, and is finished then |
//! | is not set | stays in the window as a *dead record* until a redrive, and does not hold up its key |
//! | is set to the empty value | is finished |
//!
//! A dead record has no key in the window. A redrive reads the key from the log again.

use highwater_types::Offset;
use highwater_types::share::FailureReason;

use super::window::{Entry, Status};
use super::{DeadReason, SharePartition};

/// A record whose dead letter is to be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    pub offset: Offset,
    pub delivery_count: u16,
    pub reason: DeadReason,
    /// The reason that the worker has given for its failure.
    pub failure: Option<FailureReason>,
}

impl SharePartition {
    pub(super) const fn writes_dead_letters(&self) -> bool {
        self.config.dead_letter_topic.is_some()
    }

    /// Returns the records in a range whose dead letters are yet to be written.
    pub fn unwritten_dead_letters(&self, offsets: std::ops::RangeInclusive<Offset>) -> impl Iterator<Item = Offset> {
        self.dead.range(offsets).map(|(offset, _)| *offset).filter(|_| self.writes_dead_letters())
    }

    pub(super) fn is_dead_record(&self, offset: Offset) -> bool {
        !self.writes_dead_letters() && self.dead.contains_key(&offset)
    }

    /// Returns the dead records from `offset` on, the oldest first.
    pub fn dead_records(&self, offset: Offset) -> impl Iterator<Item = Offset> {
        self.dead.range(offset..).map(|(offset, _)| *offset).take_while(|_| !self.writes_dead_letters())
    }

    /// Returns the records whose dead letters can be written now, the oldest first.
    pub fn dead_letters(&self) -> impl Iterator<Item = DeadLetter> {
        let is_due = |save| self.writes_dead_letters() && save <= self.unsaved.committed();
        let due = self.dead.iter().take_while(move |(_, save)| is_due(**save));
        due.filter_map(|(offset, _)| match self.entry(*offset) {
            Entry { status: Status::Dead(reason), delivery_count, .. } => {
                Some(DeadLetter { offset: *offset, delivery_count, reason, failure: self.failure_reasons.get(*offset) })
            }
            _ => None,
        })
    }

    /// Finishes a record whose dead letter is committed.
    pub fn on_dead_letter_written(&mut self, offset: Offset) {
        if self.dead.remove(&offset).is_some() {
            self.failure_reasons.remove(offset);
            self.counters.dead_letters += 1;
            self.dead_letters_written += 1;
            self.finish(offset);
        }
    }

    pub(super) fn give_up(&mut self, offset: Offset, reason: DeadReason) {
        self.counters.exhausted += u64::from(reason == DeadReason::Exhausted);
        let entry = self.entry(offset);
        if let Status::Locked(id) = entry.status {
            self.locks.uncover(id);
        }
        self.put(offset, Entry { due: None, status: Status::Dead(reason), ..entry });
        self.dead.insert(offset, self.unsaved.next());
        self.keep_or_drop(offset);
    }

    /// Applies the current configs to all records on which the group has given up.
    pub(super) fn keep_or_drop_all(&mut self) {
        self.dead_records(Offset::ZERO).collect::<Vec<_>>().into_iter().for_each(|offset| self.keep_or_drop(offset));
    }

    fn keep_or_drop(&mut self, offset: Offset) {
        let entry = self.entry(offset);
        // Only a record that waits for its dead letter has a reason, and that is noted after this.
        self.failure_reasons.remove(offset);
        if self.config.drops_dead_records {
            self.dead.remove(&offset);
            self.finish(offset);
        } else if !self.writes_dead_letters() && entry.key.is_some() {
            self.window.remove(offset);
            self.put(offset, Entry { key: None, ..entry });
        }
    }
}
