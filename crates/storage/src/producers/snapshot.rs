//! Snapshots of the producer states, each as of one offset: `<20-digit offset>.producers`.
//!
//! A snapshot saves reading the batches before its offset. It also keeps what they said once retention has removed them
//! (T30).
//!
//! A snapshot that is incomplete or corrupt (it has a CRC) is skipped. Then an older one is used, or the log is read
//! from its start.
//!
//! A power loss can bring back a snapshot of a log that was truncated since. To tell that, a snapshot has the leader
//! epoch of the record before its offset. Offset and epoch together identify everything before them. If that record is
//! not in the log any more, the snapshot is trusted.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

use super::{AbortedTransaction, BATCHES_KEPT, ListedAborted, ProducerState, ProducerStates, StoredBatch};
use crate::disk::{self, Disk, OpenMode};
use crate::log::remove_files;

const EXTENSION: &str = "producers";
const MAGIC: u32 = 0x4857_5053;
const VERSION: u16 = 1;
/// The size up to which a snapshot file is read.
const BYTES_MAX: u64 = 256 << 20;

/// The snapshots of one log.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    /// The offsets of the snapshots, ascending.
    offsets: Vec<Offset>,
}

impl Snapshots {
    /// Returns the path of the snapshot at `offset`.
    pub(crate) fn path(dir: &Path, offset: Offset) -> PathBuf {
        dir.join(format!("{:020}.{EXTENSION}", offset.get()))
    }

    /// Returns about how many bytes a snapshot of `states` has.
    pub(crate) fn size_of(states: &ProducerStates) -> usize {
        64 + states.producers.len() * 72 + states.aborted.len() * 32
    }

    /// Returns the offsets of the snapshots, ascending.
    pub(crate) fn offsets(&self) -> &[Offset] {
        &self.offsets
    }

    /// Lists the snapshots in a log's directory.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path) -> io::Result<Self> {
        let entries = disk.read_dir(dir)?;
        let offset = |name: &str| {
            let stem = name.strip_suffix(EXTENSION)?.strip_suffix('.')?;
            let digits = stem.len() == 20 && stem.bytes().all(|byte| byte.is_ascii_digit());
            digits.then(|| stem.parse().ok().map(Offset::new)).flatten()
        };
        let mut offsets: Vec<Offset> = entries.iter().filter_map(|entry| offset(&entry.name)).collect();
        offsets.sort_unstable();
        Ok(Self { offsets })
    }

    /// Returns the newest usable snapshot at or before offset `at`, with its offset. Removes newer ones, and those that
    /// can't be used.
    pub(crate) fn newest(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        at: Offset,
        epoch_before: impl Fn(Offset) -> LeaderEpoch,
    ) -> io::Result<Option<(Offset, ProducerStates)>> {
        while let Some(last) = self.offsets.last().copied() {
            if last <= at
                && let Some(bytes) = disk::read_small_file(disk, &Self::path(dir, last), BYTES_MAX)?
                && let Some((epoch, states)) = decode(&bytes)
                && [epoch, LeaderEpoch::NONE].contains(&epoch_before(last))
            {
                return Ok(Some((last, states)));
            }
            reach::mark_if(last <= at, Mark::ProducerSnapshotUnusable);
            self.remove(disk, dir, self.offsets.len() - 1)?;
        }
        Ok(None)
    }

    /// Writes a snapshot. Returns the path of the file, which has to be synced with its directory.
    ///
    /// Older ones are removed, except the one before it, and those from the newest one below `settled` on. A power loss
    /// or a truncation can take later ones away, and that one is then the only one that knows of deleted batches. The
    /// newest one up to `active_base` stays too, so that no truncation in the active segment has to read earlier ones.
    ///
    /// An intact snapshot at the same offset stays as it is. It may be the only one that knows of deleted batches, and
    /// a crash while it is overwritten would destroy it.
    pub(crate) fn write(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        (offset, epoch_before): (Offset, LeaderEpoch),
        states: &ProducerStates,
        settled: Offset,
        active_base: Offset,
    ) -> io::Result<PathBuf> {
        let path = Self::path(dir, offset);
        let is_listed = self.offsets.last() == Some(&offset);
        let is_intact =
            is_listed && disk::read_small_file(disk, &path, BYTES_MAX)?.is_some_and(|found| decode(&found).is_some());
        if !is_intact {
            let bytes = encode(epoch_before, states);
            let file = disk.open(&path, OpenMode::Create)?;
            file.truncate(0)?;
            // After a restart, an incomplete file would pass for the older snapshot that has to be kept.
            file.write_at(0, &[IoSlice::new(&bytes)]).inspect_err(|_| _ = disk.remove_file(&path))?;
        }
        if !is_listed {
            self.offsets.push(offset);
        }
        let mut index = 0;
        while self.offsets.len() > index + 2 && self.offsets[index + 1] < settled {
            if self.offsets[index] <= active_base && active_base < self.offsets[index + 1] {
                index += 1;
            } else {
                self.remove(disk, dir, index)?;
            }
        }
        Ok(path)
    }

    /// Writes the snapshot for a log that is empty at `start`, or is about to be, durably and atomically. Blocks on
    /// fsyncs. Call [`Self::keep_only`] once the log starts there.
    ///
    /// The snapshot names no leader epoch. So a log that still has the record before `start` does not use it.
    pub(crate) fn write_for_start(
        disk: &dyn Disk,
        dir: &Path,
        start: Offset,
        states: &ProducerStates,
    ) -> io::Result<()> {
        let path = Self::path(dir, start);
        // `disk::replace_file` would use the temporary name of a segment that is being repaired.
        let temporary = path.with_extension("producers.tmp");
        disk::write_file(disk, &temporary, &encode(LeaderEpoch::NONE, states))?.sync_blocking()?;
        disk.rename(&temporary, &path)?;
        disk.sync_dir_blocking(dir)
    }

    /// Removes the snapshots at or before `offset`, but never the newest one.
    pub(crate) fn remove_until(&mut self, disk: &dyn Disk, dir: &Path, offset: Offset) -> io::Result<()> {
        while self.offsets.len() > 1 && self.offsets[0] <= offset {
            self.remove(disk, dir, 0)?;
        }
        Ok(())
    }

    /// Removes the snapshots after `offset`. Returns whether there were any.
    pub(crate) fn remove_after(&mut self, disk: &dyn Disk, dir: &Path, offset: Offset) -> io::Result<bool> {
        let before = self.offsets.len();
        while self.offsets.last().is_some_and(|last| *last > offset) {
            self.remove(disk, dir, self.offsets.len() - 1)?;
        }
        Ok(self.offsets.len() < before)
    }

    /// Removes all snapshots but the one that [`Self::write_for_start`] has written for `start`.
    pub(crate) fn keep_only(&mut self, disk: &dyn Disk, dir: &Path, start: Offset) -> io::Result<()> {
        let others = std::mem::replace(&mut self.offsets, vec![start]).into_iter().filter(|offset| *offset != start);
        remove_files(disk, &others.map(|offset| Self::path(dir, offset)).collect::<Vec<_>>())
    }

    fn remove(&mut self, disk: &dyn Disk, dir: &Path, index: usize) -> io::Result<()> {
        let offset = self.offsets.remove(index);
        match disk.remove_file(&Self::path(dir, offset)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

pub(super) fn encode(epoch_before: LeaderEpoch, states: &ProducerStates) -> Vec<u8> {
    let mut out = Vec::with_capacity(Snapshots::size_of(states));
    out.put_u32(MAGIC);
    out.put_u16(VERSION);
    out.put_i32(epoch_before.get());
    // The counts fit into 32 bits, because each entry takes memory.
    out.put_u32(states.producers.len() as u32);
    for (id, producer) in &states.producers {
        out.put_i64(id.get());
        out.put_i16(producer.epoch.get());
        out.put_i32(producer.coordinator_epoch);
        out.put_i64(producer.last_timestamp.get());
        out.put_i64(producer.transaction_start.map_or(-1, Offset::get));
        out.put_i64(producer.last_marker.map_or(-1, Offset::get));
        out.put_u8(producer.batches.len() as u8);
        for batch in &producer.batches {
            out.put_i32(batch.first_sequence);
            out.put_i32(batch.last_sequence);
            out.put_i64(batch.base_offset.get());
            out.put_i64(batch.last_offset.get());
            out.put_i64(batch.append_time.unwrap_or(TimestampMs::NONE).get());
        }
    }
    out.put_u32(states.ended.len() as u32);
    for (first, marker) in &states.ended {
        out.put_i64(first.get());
        out.put_i64(marker.get());
    }
    out.put_u32(states.aborted.len() as u32);
    for ListedAborted { transaction, later_start_min } in &states.aborted {
        out.put_i64(transaction.producer_id.get());
        out.put_i64(transaction.first_offset.get());
        out.put_i64(transaction.last_offset.get());
        out.put_i64(later_start_min.get());
    }
    let crc = crc32c::crc32c(&out);
    out.put_u32(crc);
    out
}

/// Returns `None` if the bytes are not a whole snapshot. Counts are believed only as far as bytes follow (T47).
pub(super) fn decode(bytes: &[u8]) -> Option<(LeaderEpoch, ProducerStates)> {
    let (body, crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
    if crc32c::crc32c(body).to_be_bytes() != crc {
        return None;
    }
    let mut at = body;
    if at.try_get_u32().ok()? != MAGIC || at.try_get_u16().ok()? != VERSION {
        return None;
    }
    let epoch_before = LeaderEpoch::new(at.try_get_i32().ok()?);
    let mut states = ProducerStates::default();
    for _ in 0..at.try_get_u32().ok()? {
        let id = ProducerId::new(at.try_get_i64().ok()?);
        let producer = decode_producer(&mut at)?;
        states.open.extend(producer.transaction_start);
        states.producers.insert(id, producer);
    }
    let mut ended = BTreeMap::new();
    for _ in 0..at.try_get_u32().ok()? {
        ended.insert(Offset::new(at.try_get_i64().ok()?), Offset::new(at.try_get_i64().ok()?));
    }
    states.ended = ended;
    for _ in 0..at.try_get_u32().ok()? {
        let transaction = AbortedTransaction {
            producer_id: ProducerId::new(at.try_get_i64().ok()?),
            first_offset: Offset::new(at.try_get_i64().ok()?),
            last_offset: Offset::new(at.try_get_i64().ok()?),
        };
        let later_start_min = Offset::new(at.try_get_i64().ok()?);
        states.aborted.push(ListedAborted { transaction, later_start_min });
    }
    at.is_empty().then_some((epoch_before, states))
}

fn decode_producer(at: &mut &[u8]) -> Option<ProducerState> {
    let epoch = ProducerEpoch::new(at.try_get_i16().ok()?);
    let coordinator_epoch = at.try_get_i32().ok()?;
    let last_timestamp = TimestampMs::new(at.try_get_i64().ok()?);
    let mut offset = || Some(Some(at.try_get_i64().ok()?).filter(|offset| *offset >= 0).map(Offset::new));
    let transaction_start = offset()?;
    let last_marker = offset()?;
    let count = usize::from(at.try_get_u8().ok()?);
    if count > BATCHES_KEPT {
        return None;
    }
    let mut batches = VecDeque::with_capacity(BATCHES_KEPT + 1);
    for _ in 0..count {
        batches.push_back(StoredBatch {
            first_sequence: at.try_get_i32().ok()?,
            last_sequence: at.try_get_i32().ok()?,
            base_offset: Offset::new(at.try_get_i64().ok()?),
            last_offset: Offset::new(at.try_get_i64().ok()?),
            append_time: Some(TimestampMs::new(at.try_get_i64().ok()?)).filter(|time| *time != TimestampMs::NONE),
        });
    }
    let last_write = super::recency::LastWrite::default();
    Some(ProducerState {
        epoch,
        coordinator_epoch,
        last_timestamp,
        batches,
        transaction_start,
        last_marker,
        last_write,
    })
}

#[cfg(test)]
pub(super) mod for_tests {
    use super::*;

    pub(crate) fn encoded(states: &ProducerStates) -> Vec<u8> {
        encode(LeaderEpoch::FIRST, states)
    }

    pub(crate) fn decoded(bytes: &[u8]) -> Option<ProducerStates> {
        decode(bytes).map(|(_, states)| states)
    }
}
