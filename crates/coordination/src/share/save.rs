//! Collects the changes of a share-partition into saves.
//!
//! The stored window ends before the records that were only read ahead. The next leader reads them again.

use std::collections::BTreeSet;

use highwater_record::EpochHistory;
use highwater_types::Offset;
use highwater_types::mutation::{self, Mutation};

use super::window::{Entry, Status};
use super::{SharePartition, StoredRecord, StoredStatus, WindowChange};

/// The number of leader epochs that a save has. Each takes about 5 bytes.
const STORED_EPOCHS_MAX: usize = 8;

/// Removes the epochs that no save of a window up to `end`, or beyond it, will have.
fn drop_old_epochs(epochs: &mut EpochHistory, end: Offset) {
    let before_end = epochs.entries().iter().rev().map(|(_, start)| *start).filter(|start| *start < end);
    if let Some(oldest) = before_end.take(STORED_EPOCHS_MAX).last() {
        epochs.truncate_before(oldest);
    }
}

/// Counts the saves of a share-partition since it was loaded. Saves are committed in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SaveNumber(u64);

impl SaveNumber {
    /// Comes before the first save, and so is always committed.
    pub const NONE: Self = Self(0);
}

/// A call to the coordinator. The leader repeats it until it is committed or rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Save {
    /// Counts the saves with a change, from 1.
    pub sequence: u64,
    /// `None`: the save only checks that this leader still owns the state.
    pub change: Option<WindowChange>,
}

/// The changes that no save has yet, and the progress of the saves.
#[derive(Debug, Clone)]
pub(super) struct Unsaved {
    /// The end of the stored window, once the last save that has begun is committed.
    stored_end: Offset,
    /// The changed offsets below `stored_end`.
    changed: BTreeSet<Offset>,
    /// The offset after the highest one that has changed. Not below `stored_end`.
    changed_end: Offset,
    /// The coordinator has another end or leader epoch than this leader has continued with.
    is_end_changed: bool,
    is_check_requested: bool,
    sequence: u64,
    begun: SaveNumber,
    committed: SaveNumber,
}

impl Unsaved {
    pub fn new(stored_end: Offset, is_end_changed: bool) -> Self {
        Self {
            stored_end,
            changed: BTreeSet::new(),
            changed_end: stored_end,
            is_end_changed,
            is_check_requested: false,
            sequence: 0,
            begun: SaveNumber::NONE,
            committed: SaveNumber::NONE,
        }
    }

    pub fn touch(&mut self, offset: Offset) {
        if offset < self.stored_end {
            self.changed.insert(offset);
        } else {
            self.changed_end = self.changed_end.max(offset.next());
        }
    }

    /// Returns the save that will have the changes that are made now.
    pub const fn next(&self) -> SaveNumber {
        SaveNumber(self.begun.0 + 1)
    }

    pub const fn committed(&self) -> SaveNumber {
        self.committed
    }
}

impl SharePartition {
    /// Returns the end of the stored window after the next save.
    fn end_to_store(&self) -> Offset {
        self.window.entries().range(self.unsaved.changed_end..).next().map_or(self.end, |(offset, _)| *offset)
    }

    fn has_changes(&self) -> bool {
        let unsaved = &self.unsaved;
        unsaved.is_end_changed || !unsaved.changed.is_empty() || self.end_to_store() != unsaved.stored_end
    }

    /// Returns the save after which all changes so far are durable.
    pub fn save_of_changes(&self) -> SaveNumber {
        if self.has_changes() { self.unsaved.next() } else { self.unsaved.begun }
    }

    /// Asks for a save even if nothing has changed, and returns it. It fails if the group was reset or deleted.
    pub fn request_save(&mut self) -> SaveNumber {
        self.unsaved.is_check_requested = true;
        self.unsaved.next()
    }

    /// Returns the last save that is committed.
    pub const fn committed_save(&self) -> SaveNumber {
        self.unsaved.committed
    }

    /// Returns whether all changes are durable.
    pub fn is_saved(&self) -> bool {
        self.save_of_changes() <= self.unsaved.committed
    }

    /// Returns whether [`begin_save`](Self::begin_save) would return a save.
    pub fn needs_save(&self) -> bool {
        self.unsaved.begun == self.unsaved.committed && (self.unsaved.is_check_requested || self.has_changes())
    }

    /// Returns the next save. `None`: none is needed, or the previous one is not committed yet.
    pub fn begin_save(&mut self) -> Option<Save> {
        if !self.needs_save() {
            return None;
        }
        let change = self.has_changes().then(|| self.take_change());
        let unsaved = &mut self.unsaved;
        unsaved.begun = unsaved.next();
        unsaved.is_check_requested = false;
        unsaved.sequence += u64::from(change.is_some());
        Some(Save { sequence: unsaved.sequence, change })
    }

    /// The coordinator has committed the save that [`begin_save`](Self::begin_save) has returned last.
    pub fn on_save_committed(&mut self) {
        self.unsaved.committed = self.unsaved.begun;
    }

    fn take_change(&mut self) -> WindowChange {
        let replaces_from = self.unsaved.stored_end;
        let end = self.end_to_store();
        let mut records = Vec::new();
        let mut finished = Vec::new();
        for offset in std::mem::take(&mut self.unsaved.changed) {
            match self.window.entries().get(&offset) {
                Some(entry) => records.push((offset, self.to_stored(entry))),
                None => finished.push(offset),
            }
        }
        let added = self.window.entries().range(replaces_from..end);
        records.extend(added.map(|(offset, entry)| (*offset, self.to_stored(entry))));
        let unsaved = &mut self.unsaved;
        (unsaved.stored_end, unsaved.changed_end, unsaved.is_end_changed) = (end, end, false);
        drop_old_epochs(&mut self.epochs, end);
        let mut epochs = self.epochs.clone();
        epochs.truncate_from(end);
        let leader_epoch = epochs.latest().unwrap_or(self.leader_epoch);
        WindowChange {
            replaces_from,
            end,
            leader_epoch,
            epochs,
            records,
            finished,
            dead_letters: self.dead_letters_written,
        }
    }

    fn to_stored(&self, entry: &Entry) -> StoredRecord {
        let saves_locks = !mutation::is_on(Mutation::ShareLocksNotSaved);
        let (status, delivery_count) = match entry.status {
            Status::Available => (StoredStatus::Available, entry.delivery_count),
            Status::Dead(reason) => (StoredStatus::Dead(reason), entry.delivery_count),
            Status::Locked(id) => match self.locks.get(id).filter(|_| saves_locks) {
                Some(lock) => {
                    let duration = lock.duration.max(self.config.lock_duration);
                    (StoredStatus::Locked(lock.member.clone(), duration), entry.delivery_count)
                }
                None => (StoredStatus::Available, entry.delivery_count - 1),
            },
        };
        let due = entry.due.filter(|_| !mutation::is_on(Mutation::DueTimesNotSaved));
        StoredRecord { key: entry.key, delivery_count, due, status }
    }
}
