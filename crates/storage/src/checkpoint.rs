//! The checkpoint of a log stores what the batches don't say: the log start offset, the recovery point, the high
//! watermark, whether the log was closed cleanly, and whether it is possibly truncated. Everything below the recovery
//! point is known to be synced.
//!
//! The file has two slots, each with a sequence number and a CRC. It is written after every flush of the log and every
//! few seconds, but not synced itself. So after `kill -9` the high watermark is a few seconds old at most. It is synced
//! now and then, so that after a power loss the positions are not much older.
//!
//! Example: slot 0 is synced and has recovery point 100. The log is synced up to offsets 120 and 130, and both
//! checkpoints go to slot 1. A power loss tears slot 1. Recovery starts at offset 100.
//!
//! **Invariants**
//! - The slot that was last synced is never written to before the other one is synced. So a torn write can't corrupt
//!   what was promised.
//! - When a slot was written, the log was synced up to its recovery point. Before the log is truncated below that or
//!   below the slot's high watermark, a slot with lower ones is synced.
//!
//! The file is open only while it is written. An idle partition holds no file descriptor for it.

use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use highwater_types::{BrokerEpoch, LeaderEpoch, Offset};

use crate::disk::{Disk, DiskFile, OpenMode, is_out_of_descriptors, replace_file, write_file};
use crate::journal::JournalId;
use crate::log_directory::LogOrigin;

pub(crate) const FILE_NAME: &str = "checkpoint";
const MAGIC: u32 = 0x4857_4350;
pub(crate) const SLOT_LEN: usize = 77;
/// The slots lie in separate sectors, so that one torn sector can't hit both.
const SLOT_POSITIONS: [u64; 2] = [0, 4096];

/// One state of the checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Checkpoint {
    pub start_offset: Offset,
    /// Everything below this offset was on the disk when the checkpoint was written.
    pub recovery_point: Offset,
    pub high_watermark: Offset,
    /// The log's end offset when it was closed cleanly; `None` while it is open, or if it has corrupt ranges.
    pub closed_at: Option<Offset>,
    /// Recovery truncated the log at this offset although intact batches followed, and the controller does not know yet
    /// ([`crate::Log::possibly_truncated_at`]).
    pub possibly_truncated_at: Option<Offset>,
    /// The journal that may have records which the segments lack.
    pub journal: Option<JournalId>,
    /// The origin in the log's entries in that journal. With it, they are found even if `topic-id` is corrupt.
    pub entry_origin: Option<LogOrigin>,
    /// The log has [lost leader epochs or producer states](crate::Log::has_lost_state).
    pub has_lost_state: bool,
}

impl Checkpoint {
    /// The end of the records that this state calls synced or committed.
    fn promised_end(&self) -> Offset {
        self.recovery_point.max(self.high_watermark)
    }

    fn encode(&self, sequence: u64) -> [u8; SLOT_LEN] {
        let mut slot = [0; SLOT_LEN];
        let (body, crc) = slot.split_at_mut(SLOT_LEN - 4);
        let mut fields: &mut [u8] = &mut *body;
        fields.put_u32(MAGIC);
        fields.put_u64(sequence);
        for offset in [self.start_offset, self.recovery_point, self.high_watermark] {
            fields.put_i64(offset.get());
        }
        fields.put_i64(self.closed_at.map_or(-1, Offset::get));
        fields.put_i64(self.possibly_truncated_at.map_or(-1, Offset::get));
        fields.put_u64(self.journal.map_or(0, |id| id.0.get()));
        let origin = self.entry_origin.unwrap_or(LogOrigin::OLDEST);
        fields.put_i64(origin.run.get());
        fields.put_i32(origin.leader_epoch.get());
        fields.put_u8(self.has_lost_state.into());
        crc.copy_from_slice(&crc32c::crc32c(body).to_be_bytes());
        slot
    }

    fn decode(slot: &[u8]) -> Option<(u64, Self)> {
        let (body, crc) = slot.get(..SLOT_LEN)?.split_last_chunk::<4>()?;
        if *crc != crc32c::crc32c(body).to_be_bytes() {
            return None;
        }
        let offset = |number: i64| (number >= 0).then(|| Offset::new(number));
        let mut fields = body.strip_prefix(&MAGIC.to_be_bytes())?;
        let sequence = fields.get_u64();
        let checkpoint = Self {
            start_offset: offset(fields.get_i64())?,
            recovery_point: offset(fields.get_i64())?,
            high_watermark: offset(fields.get_i64())?,
            closed_at: offset(fields.get_i64()),
            possibly_truncated_at: offset(fields.get_i64()),
            journal: NonZeroU64::new(fields.get_u64()).map(JournalId),
            entry_origin: {
                let run = BrokerEpoch::new(fields.get_i64());
                let origin = LogOrigin { run, leader_epoch: LeaderEpoch::new(fields.get_i32()) };
                (origin != LogOrigin::OLDEST).then_some(origin)
            },
            has_lost_state: fields.get_u8() != 0,
        };
        Some((sequence, checkpoint))
    }
}

/// The file with the two slots. It knows which of them may be written.
pub(crate) struct CheckpointFile {
    path: PathBuf,
    sequence: u64,
    latest: Checkpoint,
    /// The state that was last written to the file.
    in_file: Checkpoint,
    /// The state in the slot that was last synced.
    synced: Checkpoint,
    synced_slot: usize,
    /// The greatest recovery point or high watermark that a slot on the disk may have.
    promised_end: Offset,
    /// The other slot was written to since the last sync.
    is_newer_unsynced: bool,
    /// A sync of the file is running. The slot that it covers must not change before it ends.
    syncing: bool,
    /// The running sync covers a slot that is newer than the synced one.
    sync_covers_newer: bool,
    /// `latest` is not in the file yet, because a sync of the file is running or because no file descriptor was free.
    waiting: bool,
}

impl CheckpointFile {
    /// Opens or creates the file. The checkpoint is `None` if the file holds none: the log is new, or both slots are
    /// corrupt.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path) -> io::Result<(Self, Option<Checkpoint>)> {
        Self::open_with(disk, dir, false)
    }

    /// Does the same, and saves an fsync if the file `is_synced` already.
    pub(crate) fn open_with(disk: &dyn Disk, dir: &Path, is_synced: bool) -> io::Result<(Self, Option<Checkpoint>)> {
        let file = disk.open(&dir.join(FILE_NAME), OpenMode::Create)?;
        let found = Self::read(&*file)?;
        let (synced_slot, sequence, latest) = found.unwrap_or_default();
        if found.is_none() {
            // Takes the space for both slots now, so that records can be deleted on a full disk (T46).
            for position in SLOT_POSITIONS {
                file.write_at(position, &[IoSlice::new(&[0; SLOT_LEN])])?;
            }
        } else if !is_synced {
            // After a crash it is not known whether this slot is on the disk, or in the page cache only.
            file.sync_blocking()?;
        }
        let this = Self { sequence, synced_slot, ..Self::synced(dir, latest) };
        Ok((this, found.map(|(_, _, checkpoint)| checkpoint)))
    }

    /// Returns the state of a file whose first slot has `checkpoint` and is synced. Touches no file.
    pub(crate) fn synced(dir: &Path, checkpoint: Checkpoint) -> Self {
        Self {
            path: dir.join(FILE_NAME),
            sequence: 0,
            latest: checkpoint,
            in_file: checkpoint,
            synced: checkpoint,
            synced_slot: 0,
            promised_end: checkpoint.promised_end(),
            is_newer_unsynced: false,
            syncing: false,
            sync_covers_newer: false,
            waiting: false,
        }
    }

    /// Creates the file of a new log with `checkpoint` in it, in the page cache.
    pub(crate) fn create(disk: &dyn Disk, dir: &Path, checkpoint: Checkpoint) -> io::Result<Self> {
        let mut this = Self { latest: checkpoint, ..Self::synced(dir, Checkpoint::default()) };
        let file = write_file(disk, &this.path, &[0; SLOT_LEN])?;
        this.write_slot(&*file)?;
        Ok(this)
    }

    /// Creates the file with `checkpoint` in it, durably and atomically. Blocks.
    pub(crate) fn create_durably(disk: &dyn Disk, dir: &Path, checkpoint: Checkpoint) -> io::Result<()> {
        let mut slots = checkpoint.encode(1).to_vec();
        slots.resize(SLOT_POSITIONS[1] as usize + SLOT_LEN, 0);
        replace_file(disk, &dir.join(FILE_NAME), &slots)
    }

    /// Returns the newest valid slot: its index, its sequence number and its content.
    fn read(file: &dyn DiskFile) -> io::Result<Option<(usize, u64, Checkpoint)>> {
        let mut best = None;
        for (slot, position) in SLOT_POSITIONS.into_iter().enumerate() {
            let found = Checkpoint::decode(&file.read_at(position, SLOT_LEN)?);
            let found = found.map(|(sequence, checkpoint)| (slot, sequence, checkpoint));
            best = best.into_iter().chain(found).max_by_key(|(_, sequence, _)| *sequence);
        }
        Ok(best)
    }

    /// Returns the newest valid slot, and changes nothing. For the dump.
    pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Checkpoint>> {
        let file = match disk.open(&dir.join(FILE_NAME), OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        Ok(Self::read(&*file)?.map(|(_, _, checkpoint)| checkpoint))
    }

    /// The newest state. It may not be in the file yet.
    pub(crate) fn latest(&self) -> &Checkpoint {
        &self.latest
    }

    /// Returns whether the newest state may not be on the disk yet.
    pub(crate) fn is_newer_unsynced(&self) -> bool {
        self.is_newer_unsynced || self.waiting
    }

    /// Writes a state to the page cache. While a sync of the file is running, or no file descriptor is free, the state
    /// waits.
    pub(crate) fn write(&mut self, disk: &dyn Disk, checkpoint: Checkpoint) -> io::Result<()> {
        self.latest = checkpoint;
        self.waiting = true;
        if self.syncing { Ok(()) } else { self.write_waiting(disk).map(drop) }
    }

    /// Writes the state that has waited. Returns whether nothing waits any more. Must not be called while a sync of the
    /// file is running.
    pub(crate) fn write_waiting(&mut self, disk: &dyn Disk) -> io::Result<bool> {
        if self.waiting {
            match disk.open(&self.path, OpenMode::ReadWrite) {
                Err(error) if is_out_of_descriptors(&error) => return Ok(false),
                file => self.write_slot(&*file?)?,
            }
        }
        Ok(true)
    }

    /// The greatest recovery point or high watermark that the disk may have, also once a waiting state is written.
    /// Before the log is truncated below it, lower ones must be written with [`Self::write_durably`].
    pub(crate) fn promised_end(&self) -> Offset {
        self.promised_end.max(self.latest.promised_end())
    }

    /// Returns whether the checkpoint names this journal after any crash.
    pub(crate) fn names_journal(&self, id: JournalId) -> bool {
        [self.synced, self.in_file, self.latest].iter().all(|state| state.journal == Some(id))
    }

    /// Returns whether the checkpoint names no journal after any crash.
    pub(crate) fn names_no_journal(&self) -> bool {
        [self.synced, self.in_file, self.latest].iter().all(|state| state.journal.is_none())
    }

    /// After any crash the recovery point is this one or a later one.
    pub(crate) fn recovery_point_after_crash(&self) -> Offset {
        self.synced.recovery_point.min(self.in_file.recovery_point).min(self.latest.recovery_point)
    }

    /// Writes the newest state to the slot that is not the synced one.
    fn write_slot(&mut self, file: &dyn DiskFile) -> io::Result<()> {
        self.in_file = self.latest;
        self.promised_end = self.promised_end();
        self.sequence += 1;
        let slot = self.latest.encode(self.sequence);
        file.write_at(SLOT_POSITIONS[1 - self.synced_slot], &[IoSlice::new(&slot)])?;
        self.waiting = false;
        self.is_newer_unsynced = true;
        Ok(())
    }

    /// Notes that the slot that was last written is synced. The next state goes to the other one.
    fn on_slot_synced(&mut self) {
        self.synced_slot = 1 - self.synced_slot;
        self.synced = self.in_file;
        self.is_newer_unsynced = false;
    }

    /// Must be called when a sync of the file at [`Self::path`] begins.
    pub(crate) fn on_sync_begun(&mut self) {
        self.syncing = true;
        self.sync_covers_newer = self.is_newer_unsynced;
    }

    /// Must be called when that sync has succeeded.
    pub(crate) fn on_sync_succeeded(&mut self, disk: &dyn Disk) -> io::Result<()> {
        if std::mem::take(&mut self.syncing) && self.sync_covers_newer {
            self.on_slot_synced();
        }
        self.write_waiting(disk).map(drop)
    }

    /// Must be called when that sync is given up although no fsync has failed. The newer slot still counts as unsynced.
    pub(crate) fn on_sync_abandoned(&mut self) {
        self.syncing = false;
    }

    /// Writes a state and syncs it, blocking. If another sync is running, it covers the same slot.
    pub(crate) fn write_durably(&mut self, disk: &dyn Disk, checkpoint: Checkpoint) -> io::Result<()> {
        let file = disk.open(&self.path, OpenMode::ReadWrite)?;
        self.latest = checkpoint;
        self.write_slot(&*file)?;
        file.sync_blocking()?;
        if self.syncing {
            self.sync_covers_newer = true;
            self.synced = checkpoint;
        } else {
            self.on_slot_synced();
        }
        self.promised_end = checkpoint.promised_end();
        Ok(())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::{Crash, SimDisk};

    fn state(recovery_point: i64) -> Checkpoint {
        let recovery_point = Offset::new(recovery_point);
        Checkpoint { recovery_point, closed_at: Some(recovery_point), ..Default::default() }
    }

    #[test]
    fn after_a_power_loss_the_checkpoint_is_the_synced_state_or_a_later_one() {
        for seed in 0..300 {
            let hardware = SimDisk::new(seed);
            let disk = hardware.mount();
            let dir = Path::new("/");
            let (mut file, found) = CheckpointFile::open(&*disk, dir).unwrap();
            assert_eq!(found, None);
            disk.sync_dir_blocking(dir).unwrap();
            file.write_durably(&*disk, state(1)).unwrap();
            file.write(&*disk, state(2)).unwrap();
            file.on_sync_begun();
            file.write(&*disk, state(3)).unwrap();
            disk.open(file.path(), OpenMode::ReadWrite).unwrap().sync_blocking().unwrap();
            file.on_sync_succeeded(&*disk).unwrap();
            for later in 4..4 + (seed % 4) as i64 {
                file.write(&*disk, state(later)).unwrap();
            }
            hardware.crash(Crash::Power);
            let found = CheckpointFile::open(&*hardware.mount(), dir).unwrap().1.unwrap();
            assert!(found.recovery_point >= Offset::new(2), "seed {seed}: {found:?}");
        }
    }

    #[test]
    fn the_checksum_covers_the_whole_slot() {
        let origin = LogOrigin { run: BrokerEpoch::new(5), leader_epoch: LeaderEpoch::new(3) };
        let checkpoint = Checkpoint { entry_origin: Some(origin), has_lost_state: true, ..state(1) };
        let slot = checkpoint.encode(7);
        assert_eq!(Checkpoint::decode(&slot), Some((7, checkpoint)));
        for bit in 0..SLOT_LEN * 8 {
            let mut flipped = slot;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Checkpoint::decode(&flipped), None, "bit {bit}");
        }
    }

    #[test]
    fn if_the_newest_slot_is_corrupt_the_other_one_counts() {
        let hardware = SimDisk::new(1);
        let disk = hardware.mount();
        let dir = Path::new("/");
        let (mut file, _) = CheckpointFile::open(&*disk, dir).unwrap();
        file.write_durably(&*disk, state(1)).unwrap();
        file.write_durably(&*disk, state(2)).unwrap();
        assert_eq!(CheckpointFile::load(&*disk, dir).unwrap(), Some(state(2)));
        hardware.flip_bit(&dir.join(FILE_NAME), SLOT_POSITIONS[0] + 20, 3).unwrap();
        assert_eq!(CheckpointFile::load(&*disk, dir).unwrap(), Some(state(1)));
    }
}
