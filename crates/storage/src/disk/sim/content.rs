//! The content of a simulated file: as the process sees it, and as the device has it.

use std::io;

use highwater_types::TimestampMs;

use super::{SimRandom, View};
use crate::disk::bad_blocks::BLOCK_BYTES;

/// A change that is not on the device yet.
#[derive(Clone)]
struct UnsyncedChange {
    number: u64,
    kind: ChangeKind,
    /// A sync has failed to write this change. The page cache takes it for written, and it never reaches the device
    /// (T44).
    is_lost: bool,
}

#[derive(Clone)]
enum ChangeKind {
    Write { offset: usize, data: Vec<u8> },
    SetLen(usize),
}

#[derive(Clone, Default)]
pub(super) struct FileContent {
    current: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<UnsyncedChange>,
    written: u64,
    /// When the content was last changed.
    pub(super) modified: Option<TimestampMs>,
    /// Reads that include one of these positions fail.
    pub(super) bad_bytes: Vec<u64>,
}

fn write(bytes: &mut Vec<u8>, offset: usize, data: &[u8]) {
    if bytes.len() < offset + data.len() {
        bytes.resize(offset + data.len(), 0);
    }
    bytes[offset..offset + data.len()].copy_from_slice(data);
}

fn apply(bytes: &mut Vec<u8>, change: &ChangeKind) {
    match change {
        ChangeKind::Write { offset, data } => write(bytes, *offset, data),
        ChangeKind::SetLen(len) => bytes.resize(*len, 0),
    }
}

impl FileContent {
    pub(super) fn len(&self) -> u64 {
        self.current.len() as u64
    }

    /// The number of the latest change.
    pub(super) fn written(&self) -> u64 {
        self.written
    }

    pub(super) fn read(&self, offset: u64, len: usize) -> Vec<u8> {
        let start = (offset as usize).min(self.current.len());
        let end = start.saturating_add(len).min(self.current.len());
        self.current[start..end].to_vec()
    }

    pub(super) fn bytes(&self, view: View) -> &[u8] {
        match view {
            View::Cached => &self.current,
            View::Durable => &self.durable,
        }
    }

    /// Writes every change to the device, also those that a sync has failed to write.
    pub(super) fn persist_all(&mut self) {
        if !std::mem::take(&mut self.unsynced).is_empty() {
            self.durable.clone_from(&self.current);
        }
    }

    fn change(&mut self, kind: ChangeKind) {
        apply(&mut self.current, &kind);
        self.written += 1;
        self.unsynced.push(UnsyncedChange { number: self.written, kind, is_lost: false });
    }

    pub(super) fn write(&mut self, offset: u64, data: Vec<u8>) {
        // A device remaps a bad block when all of it is written.
        let written = offset.next_multiple_of(BLOCK_BYTES)..(offset + data.len() as u64) / BLOCK_BYTES * BLOCK_BYTES;
        self.bad_bytes.retain(|byte| !written.contains(byte));
        self.change(ChangeKind::Write { offset: offset as usize, data });
    }

    pub(super) fn set_len(&mut self, len: u64) {
        self.bad_bytes.retain(|byte| *byte < len);
        if len != self.len() {
            self.change(ChangeKind::SetLen(len as usize));
        }
    }

    /// Writes every change up to number `covered` to the device.
    pub(super) fn persist(&mut self, covered: u64) {
        let durable = &mut self.durable;
        self.unsynced.retain(|change| {
            let goes = change.number <= covered && !change.is_lost;
            if goes {
                apply(durable, &change.kind);
            }
            !goes
        });
    }

    /// Marks every change up to number `covered` as one that never reaches the device.
    pub(super) fn mark_lost(&mut self, covered: u64) {
        self.unsynced.iter_mut().filter(|change| change.number <= covered).for_each(|change| change.is_lost = true);
    }

    pub(super) fn flip(&mut self, byte: usize, bit: u8) -> io::Result<()> {
        let Some(current) = self.current.get_mut(byte) else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "no such byte"));
        };
        *current ^= 1 << (bit % 8);
        if let Some(durable) = self.durable.get_mut(byte) {
            *durable ^= 1 << (bit % 8);
        }
        Ok(())
    }

    /// Simulates a power loss. With `all`, no unsynced change survives. Otherwise one of these happens at random:
    /// - No unsynced change survives.
    /// - The first ones survive. The last of them may be cut at any byte.
    /// - Any of them survive, and each write may be cut at any byte, because a device may reorder what was not synced.
    pub(super) fn lose_unsynced(&mut self, random: &mut SimRandom, all: bool) {
        let unsynced = std::mem::take(&mut self.unsynced);
        let how = if all { 0 } else { random.below(3) };
        let kept = if how == 1 { random.below(unsynced.len() as u64 + 1) as usize } else { unsynced.len() };
        for (index, change) in unsynced.iter().enumerate() {
            let keep = match how {
                1 => index < kept && !change.is_lost,
                2 => random.below(2) == 0 && !change.is_lost,
                _ => false,
            };
            if !keep {
                continue;
            }
            match &change.kind {
                ChangeKind::Write { offset, data } if index + 1 == kept || how == 2 && random.below(3) == 0 => {
                    let cut = random.below(data.len() as u64 + 1) as usize;
                    // Either half of a torn write can be the one that has arrived.
                    if random.below(4) == 0 {
                        write(&mut self.durable, offset + cut, &data[cut..]);
                    } else {
                        write(&mut self.durable, *offset, &data[..cut]);
                    }
                }
                kind => apply(&mut self.durable, kind),
            }
        }
        self.current = self.durable.clone();
    }
}
