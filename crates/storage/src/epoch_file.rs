//! The file that holds the leader epochs of a log.
//!
//! It is itself a log of small records, each with a CRC. So a new epoch costs one small write under the partition's
//! lock, and no fsync. The file is synced together with the segment that has the batches of the epoch, before the
//! recovery point passes them.
//!
//! Nothing is written when the log start offset moves past an epoch, because the checkpoint has the start offset.
//!
//! **Invariants**
//! - Replaying the records gives the history of leader epochs, at least up to the recovery point. Above it, the
//!   journal has each durable batch whose epoch the file lacks.
//! - An epoch is written before its first batch. So the file lacks it only after a power loss.
//! - A corrupt file stays as it is until [`EpochFile::rewrite`] has replaced it by a whole one. So a crash in between
//!   never leaves a part of the history that passes for all of it.
//!
//! Example: the epochs 0 to 7 are all below the recovery point, and the record of epoch 4 is corrupt. Recovery rebuilds
//! the history from the batches, which takes a while. If the file were truncated to the epochs 0 to 3 before, and the
//! process crashed, the next start would find a valid file, and would take the records of epochs 4 to 7 for corrupt
//! ones.
//!
//! The file is open only while it is written. An idle partition holds no file descriptor for it.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use highwater_record::EpochHistory;
use highwater_types::{LeaderEpoch, Offset};

use crate::disk::{self, Disk, OpenMode};
use crate::log::copy_range;

pub(crate) const FILE_NAME: &str = "leader-epochs";
const RECORD_LEN: usize = 24;
/// A file with more records than this is rewritten when it is opened.
const RECORDS_MAX: usize = 256;
const FILE_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
/// One change of the leader epochs.
pub(crate) enum EpochRecord {
    Assign(LeaderEpoch, Offset),
    TruncateFrom(Offset),
    /// The history starts over. At least `following` records come after this one; otherwise the file is corrupt.
    Clear {
        following: u32,
    },
}

impl EpochRecord {
    fn encode(self) -> [u8; RECORD_LEN] {
        let (kind, epoch, offset) = match self {
            Self::Assign(epoch, start) => (1_u8, epoch, start),
            Self::TruncateFrom(offset) => (2, LeaderEpoch::NONE, offset),
            Self::Clear { following } => (3, LeaderEpoch::NONE, Offset::new(following.into())),
        };
        let mut record = [0; RECORD_LEN];
        record[0] = kind;
        record[4..8].copy_from_slice(&epoch.get().to_be_bytes());
        record[8..16].copy_from_slice(&offset.get().to_be_bytes());
        let crc = crc32c::crc32c(&record[..20]);
        record[20..].copy_from_slice(&crc.to_be_bytes());
        record
    }

    fn decode(record: &[u8; RECORD_LEN]) -> Option<Self> {
        let crc = crc32c::crc32c(&record[..20]);
        if record[20..] != crc.to_be_bytes() {
            return None;
        }
        let epoch = LeaderEpoch::new(i32::from_be_bytes(record[4..8].try_into().ok()?));
        let offset = Offset::new(i64::from_be_bytes(record[8..16].try_into().ok()?));
        match record[0] {
            1 => Some(Self::Assign(epoch, offset)),
            2 => Some(Self::TruncateFrom(offset)),
            3 => Some(Self::Clear { following: offset.get().try_into().ok()? }),
            _ => None,
        }
    }

    fn apply(self, history: &mut EpochHistory) -> bool {
        match self {
            Self::Assign(epoch, start) => return history.assign(epoch, start).is_ok(),
            Self::TruncateFrom(offset) => drop(history.truncate_from(offset)),
            Self::Clear { .. } => history.clear(),
        }
        true
    }
}

/// The result of replaying the file.
pub(crate) struct Replayed {
    pub(crate) history: EpochHistory,
    /// The number of valid records at the beginning of the file.
    pub(crate) records: usize,
    /// Records are corrupt or missing, so the history must be rebuilt from the batches. A torn last record looks the
    /// same as one that was synced and is corrupt now, so it counts too.
    pub(crate) corrupt: bool,
}

fn replay(bytes: &[u8]) -> Replayed {
    let mut replayed = Replayed { history: EpochHistory::new(), records: 0, corrupt: false };
    // The number of records that the file must have, because a record says that others follow it.
    let mut records_min = 0;
    for record in bytes.as_chunks::<RECORD_LEN>().0 {
        let Some(record) = EpochRecord::decode(record).filter(|record| record.apply(&mut replayed.history)) else {
            break;
        };
        replayed.records += 1;
        if let EpochRecord::Clear { following } = record {
            records_min = replayed.records + following as usize;
        }
    }
    replayed.corrupt = replayed.records * RECORD_LEN < bytes.len() || replayed.records < records_min;
    replayed
}

fn records_of(history: &EpochHistory) -> impl Iterator<Item = EpochRecord> + Clone {
    history.entries().iter().map(|(epoch, start)| EpochRecord::Assign(*epoch, *start))
}

/// The file, to which records are appended.
pub(crate) struct EpochFile {
    path: PathBuf,
    len: u64,
    /// Records that could not be written without disk space or of a file descriptor. So a log can be truncated on a
    /// full disk (T46). Nothing is appended or becomes durable before they are written.
    waiting: Vec<EpochRecord>,
}

impl EpochFile {
    /// Returns the state of an empty file. Touches no file.
    pub(crate) fn empty(dir: &Path) -> Self {
        Self { path: dir.join(FILE_NAME), len: 0, waiting: Vec::new() }
    }

    /// Creates the file of a new log with `history` in it, in the page cache.
    pub(crate) fn create(disk: &dyn Disk, dir: &Path, history: &EpochHistory) -> io::Result<Self> {
        let bytes: Vec<u8> = records_of(history).flat_map(EpochRecord::encode).collect();
        let this = Self { len: bytes.len() as u64, ..Self::empty(dir) };
        disk::write_file(disk, &this.path, &bytes)?;
        Ok(this)
    }

    /// Opens or creates the file, and replays it. If it is corrupt, call [`Self::rewrite`] before anything is appended.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path) -> io::Result<(Self, Replayed)> {
        let path = dir.join(FILE_NAME);
        let bytes = disk::read_small_file(disk, &path, FILE_BYTES_MAX)?.unwrap_or_default();
        let replayed = replay(&bytes);
        let len = (replayed.records * RECORD_LEN) as u64;
        let this = Self { path, len, waiting: Vec::new() };
        if replayed.records > RECORDS_MAX && !replayed.corrupt {
            return Ok((this.rewrite(disk, &replayed.history)?, replayed));
        }
        disk.open(&this.path, OpenMode::Create)?;
        Ok((this, replayed))
    }

    /// Replaces the file durably by one that has just `history`. Blocks on an fsync. Without disk space for that, the
    /// same is said by records that wait to be appended. A crash before all of them are written leaves a file that
    /// counts as corrupt.
    pub(crate) fn rewrite(self, disk: &dyn Disk, history: &EpochHistory) -> io::Result<Self> {
        let records = records_of(history);
        let bytes: Vec<u8> = records.clone().flat_map(EpochRecord::encode).collect();
        match disk::replace_file(disk, &self.path, &bytes) {
            Ok(()) => Ok(Self { len: bytes.len() as u64, waiting: Vec::new(), ..self }),
            Err(error) if disk::is_disk_full(&error) => {
                self.cut_after_corruption(disk)?;
                let clear = EpochRecord::Clear { following: history.entries().len() as u32 };
                Ok(Self { waiting: std::iter::once(clear).chain(records).collect(), ..self })
            }
            Err(error) => Err(error),
        }
    }

    /// Truncates everything that follows the first corrupt record. That record itself stays until the next one is
    /// written over it, so the file never looks whole.
    fn cut_after_corruption(&self, disk: &dyn Disk) -> io::Result<()> {
        let file = disk.open(&self.path, OpenMode::ReadWrite)?;
        let end = self.len + RECORD_LEN as u64;
        if file.len()? > end {
            file.truncate(end)?;
            // Otherwise a power loss could bring the old records back behind the new ones.
            file.sync_blocking()?;
        }
        Ok(())
    }

    /// Replays the file, and changes nothing.
    pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> io::Result<Replayed> {
        let bytes = disk::read_small_file(disk, &dir.join(FILE_NAME), FILE_BYTES_MAX)?.unwrap_or_default();
        Ok(replay(&bytes))
    }

    /// Appends a record, to the page cache. Without disk space or a free file descriptor the record waits.
    pub(crate) fn append(&mut self, disk: &dyn Disk, record: EpochRecord) -> io::Result<()> {
        self.waiting.push(record);
        match self.write_waiting(disk) {
            Err(error) if disk::is_shortage(&error) => Ok(()),
            written => written,
        }
    }

    /// Writes the records that have waited. After an error the rest of them still waits.
    pub(crate) fn write_waiting(&mut self, disk: &dyn Disk) -> io::Result<()> {
        if self.waiting.is_empty() {
            return Ok(());
        }
        let file = disk.open(&self.path, OpenMode::ReadWrite)?;
        while let Some(record) = self.waiting.first() {
            file.write_at(self.len, &[IoSlice::new(&record.encode())])?;
            self.waiting.remove(0);
            self.len += RECORD_LEN as u64;
        }
        Ok(())
    }

    /// Writes the records once more, so that the next sync covers them even if an earlier one has failed (T44).
    pub(crate) fn write_again(&self, disk: &dyn Disk) -> io::Result<()> {
        let file = disk.open(&self.path, OpenMode::ReadWrite)?;
        copy_range(&*file, 0, self.len, &*file, 0)
    }

    /// Returns whether records wait to be written.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

    fn offset(value: i64) -> Offset {
        Offset::new(value)
    }

    #[test]
    fn replaying_the_file_gives_the_history_of_epochs_after_truncations() {
        let disk = SimDisk::new(1).mount();
        let dir = Path::new("/");
        let (mut file, _) = EpochFile::open(&*disk, dir).unwrap();
        let mut history = EpochHistory::new();
        let records = [
            EpochRecord::Assign(LeaderEpoch::new(0), offset(0)),
            EpochRecord::Assign(LeaderEpoch::new(3), offset(50)),
            EpochRecord::Assign(LeaderEpoch::new(5), offset(60)),
            EpochRecord::TruncateFrom(offset(55)),
            EpochRecord::Assign(LeaderEpoch::new(6), offset(100)),
        ];
        for record in records {
            file.append(&*disk, record).unwrap();
            assert!(record.apply(&mut history));
            assert_eq!(EpochFile::open(&*disk, dir).unwrap().1.history, history);
        }
        assert_eq!(history.entries().len(), 3);
        let rewritten = file.rewrite(&*disk, &history).unwrap();
        assert_eq!(rewritten.len, 3 * RECORD_LEN as u64);
        assert_eq!(EpochFile::load(&*disk, dir).unwrap().history, history);
    }

    /// Returns a disk whose file has the epochs 0 to `count - 1`, each with one record.
    fn with_epochs(count: i32) -> (SimDisk, EpochFile) {
        let hardware = SimDisk::new(1);
        let disk = hardware.mount();
        let (mut file, _) = EpochFile::open(&*disk, Path::new("/")).unwrap();
        for epoch in 0..count {
            file.append(&*disk, EpochRecord::Assign(LeaderEpoch::new(epoch), offset(epoch.into()))).unwrap();
        }
        (hardware, file)
    }

    #[test]
    fn a_file_with_a_torn_or_corrupt_record_stays_corrupt_until_it_is_replaced() {
        let dir = Path::new("/");
        for corrupt in 0..3 {
            let (hardware, file) = with_epochs(3);
            let disk = hardware.mount();
            match corrupt {
                0 => disk.open(file.path(), OpenMode::ReadWrite).unwrap().truncate(file.len - 1).unwrap(),
                record => hardware.flip_bit(file.path(), record * RECORD_LEN as u64 + 10, 0).unwrap(),
            }
            for _ in 0..2 {
                let (_, replayed) = EpochFile::open(&*disk, dir).unwrap();
                assert!(replayed.corrupt && replayed.records < 3, "{corrupt}");
            }
            let (file, _) = EpochFile::open(&*disk, dir).unwrap();
            let history = EpochHistory::from_entries([(LeaderEpoch::new(7), offset(0))]).unwrap();
            file.rewrite(&*disk, &history).unwrap();
            let (_, replayed) = EpochFile::open(&*disk, dir).unwrap();
            assert_eq!((replayed.history, replayed.corrupt), (history, false), "{corrupt}");
        }
    }

    #[test]
    fn a_history_that_is_written_in_part_because_the_disk_is_full_counts_as_corrupt() {
        let dir = Path::new("/");
        let new = EpochHistory::from_entries((5..9).map(|epoch| (LeaderEpoch::new(epoch), offset(epoch.into()))));
        let new = new.unwrap();
        for is_corrupt in [false, true] {
            let (hardware, file) = with_epochs(8);
            let disk = hardware.mount();
            if is_corrupt {
                hardware.flip_bit(file.path(), 10, 0).unwrap();
            }
            hardware.set_capacity(hardware.used_bytes());
            let (file, _) = EpochFile::open(&*disk, dir).unwrap();
            let mut file = file.rewrite(&*disk, &new).unwrap();
            assert_eq!(EpochFile::load(&*disk, dir).unwrap().corrupt, is_corrupt, "nothing is written yet");
            for room in 1..=5 {
                hardware.set_capacity(file.len + RECORD_LEN as u64);
                let is_whole = file.write_waiting(&*disk).is_ok();
                let replayed = EpochFile::load(&*disk, dir).unwrap();
                assert_eq!((is_whole, replayed.corrupt), (room == 5, room < 5), "{is_corrupt} {room}");
            }
            assert_eq!(EpochFile::load(&*disk, dir).unwrap().history, new);
        }
    }
}
