//! The unfinished records of a share-partition, with the indexes that say which of them are ready.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::{Offset, TimestampMs};

use super::{DeadReason, KeyHash, LockId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Available,
    Locked(LockId),
    /// The record waits for its dead letter.
    Dead(DeadReason),
}

/// An unfinished record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry {
    pub key: Option<KeyHash>,
    pub delivery_count: u16,
    /// Only set while an available record waits for this time.
    pub due: Option<TimestampMs>,
    pub status: Status,
}

/// A record is *ready* if it is available and due. In an ordered window it must also be the oldest of its key, and no
/// record of the key may be locked.
#[derive(Debug, Clone, Default)]
pub(super) struct Window {
    is_ordered: bool,
    entries: BTreeMap<Offset, Entry>,
    ready: BTreeSet<Offset>,
    delayed: BTreeSet<(TimestampMs, Offset)>,
    locked: usize,
    /// All records with a key. Empty in a window without order, like `locks_of_key`.
    by_key: BTreeSet<(KeyHash, Offset)>,
    /// A key has several locks only if its group was not ordered when they were acquired.
    locks_of_key: BTreeMap<KeyHash, u32>,
}

impl Window {
    pub fn new(is_ordered: bool, entries: impl IntoIterator<Item = (Offset, Entry)>) -> Self {
        let mut window = Self { is_ordered, ..Self::default() };
        entries.into_iter().for_each(|(offset, entry)| window.put(offset, entry));
        window
    }

    pub const fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    pub const fn entries(&self) -> &BTreeMap<Offset, Entry> {
        &self.entries
    }

    pub const fn ready(&self) -> &BTreeSet<Offset> {
        &self.ready
    }

    pub const fn locked(&self) -> usize {
        self.locked
    }

    pub fn next_due(&self) -> Option<TimestampMs> {
        self.delayed.first().map(|(due, _)| *due)
    }

    /// Adds a record, or replaces its state.
    pub fn put(&mut self, offset: Offset, entry: Entry) {
        debug_assert!(entry.due.is_none() || entry.status == Status::Available, "offset {offset} is {entry:?}");
        let key = self.ordered_key(&entry);
        match (self.entries.insert(offset, entry), key) {
            (Some(old), _) => self.remove_status(offset, &old),
            (None, Some(key)) => _ = self.by_key.insert((key, offset)),
            (None, None) => {}
        }
        match (entry.status, entry.due) {
            (Status::Available, Some(due)) => _ = self.delayed.insert((due, offset)),
            (Status::Available, None) if key.is_none() => _ = self.ready.insert(offset),
            (Status::Locked(_), _) => {
                self.locked += 1;
                key.into_iter().for_each(|key| *self.locks_of_key.entry(key).or_default() += 1);
            }
            (Status::Available | Status::Dead(_), _) => {}
        }
        key.into_iter().for_each(|key| self.update_ready(key));
    }

    pub fn remove(&mut self, offset: Offset) -> Option<Entry> {
        let old = self.entries.remove(&offset)?;
        self.remove_status(offset, &old);
        if let Some(key) = self.ordered_key(&old) {
            self.by_key.remove(&(key, offset));
            self.update_ready(key);
        }
        Some(old)
    }

    /// Ends the delay of all records that are due at `now`.
    pub fn end_delays(&mut self, now: TimestampMs) {
        while let Some(&(_, offset)) = self.delayed.first().filter(|(due, _)| *due <= now) {
            self.put(offset, Entry { due: None, ..self.entries[&offset] });
        }
    }

    fn ordered_key(&self, entry: &Entry) -> Option<KeyHash> {
        entry.key.filter(|_| self.is_ordered)
    }

    fn remove_status(&mut self, offset: Offset, old: &Entry) {
        match (old.status, old.due) {
            (Status::Available, Some(due)) => _ = self.delayed.remove(&(due, offset)),
            (Status::Available, None) => _ = self.ready.remove(&offset),
            (Status::Locked(_), _) => {
                self.locked -= 1;
                if let Some(key) = self.ordered_key(old)
                    && let Some(more) = self.locks_of_key.remove(&key).filter(|locks| *locks > 1)
                {
                    self.locks_of_key.insert(key, more - 1);
                }
            }
            (Status::Dead(_), _) => {}
        }
    }

    /// Decides which record of `key` is ready, after one of its records has changed.
    fn update_ready(&mut self, key: KeyHash) {
        let of_key = self.by_key.range((key, Offset::ZERO)..).take_while(|(other, _)| *other == key);
        let mut offsets = of_key.map(|(_, offset)| *offset);
        let Some(oldest) = offsets.next() else { return };
        // The second one was the oldest until a redrive has put a record before it.
        if let Some(second) = offsets.next() {
            self.ready.remove(&second);
        }
        let entry = &self.entries[&oldest];
        if entry.status == Status::Available && entry.due.is_none() && !self.locks_of_key.contains_key(&key) {
            self.ready.insert(oldest);
        } else {
            self.ready.remove(&oldest);
        }
    }
}
