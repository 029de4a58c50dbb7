//! Repairing replaces the batches of a corrupt range by those that another replica has for the same offsets.
//!
//! All replicas have the same bytes, except where compaction has changed them. A compacted log takes a peer's batches
//! only if they are [identical to the lost ones](super::lost_bytes). Otherwise its owner has to fetch a new log.
//!
//! If no replica has the batches any more, empty batches take their place ([`Log::begin_discard`]). These do not fit
//! where the corrupt ones are, so the segment is rewritten to a new file, which is then renamed.
//!
//! **Invariants**
//! - Offsets never change. Outside the range nothing changes.
//! - If the log is truncated there, the repair job writes nothing more.
//! - After a crash the range is either corrupt or repaired.

use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::ops::ControlFlow;
use std::sync::Arc;

use highwater_record::{Batch, EpochHistory, HEADER_LEN, filler};
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset, TimestampMs};

use super::Log;
use super::append::rest_of_batch;
use super::lost_bytes::are_lost_batches;
use crate::disk::{self, Disk, DiskFile, OpenMode};
use crate::error::{CorruptRange, LogError, RepairError};
use crate::index::{self, OffsetIndex};
use crate::indexer::Indexer;
use crate::scan::{Scanner, for_each_header};
use crate::segment::{SealedSegment, Segment, locate_batch};
use crate::time_index;

const COPY_BYTES: usize = 1 << 20;

/// The repair job that is running: the base offset of its segment, and whether it may still write.
pub(super) struct RunningRepair {
    base: Offset,
    may_write: Arc<Mutex<bool>>,
}

/// A job that replaces a corrupt range. Run it outside the log's lock.
pub struct RepairJob {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) sealed: SealedSegment,
    range: CorruptRange,
    /// The log's start offset. Records before it are not read any more.
    log_start: Offset,
    epochs: Arc<EpochHistory>,
    index_interval_bytes: u32,
    may_be_compacted: bool,
    may_write: Arc<Mutex<bool>>,
}

/// The result of a repair job, for [`Log::finish_repair`].
pub struct Repaired {
    range: CorruptRange,
    /// The new state of the segment.
    sealed: SealedSegment,
}

impl Repaired {
    /// The offsets that are good now.
    pub fn range(&self) -> CorruptRange {
        self.range
    }
}

/// The corrupt region in a segment's file: positions `start..end`, offsets `first..end_offset`.
struct CorruptionLocation {
    start: u64,
    end: u64,
    first: Offset,
    end_offset: Offset,
    /// No good batch follows in the segment.
    is_tail: bool,
}

impl RepairJob {
    /// The offsets to fetch from a peer. Batches for the first part of them are enough.
    pub fn range(&self) -> CorruptRange {
        self.range
    }

    /// Writes `batches` into the log and syncs them. They must begin with the range's first batch, and be contiguous.
    /// For the batches of another replica, use [`RepairJob::run_from_peer`].
    pub async fn run(self, batches: Vec<Batch>) -> Result<Repaired, RepairError> {
        self.run_on_disk(batches, false).await
    }

    /// Does the same as [`RepairJob::run`] with batches from another replica or from the bucket. If the log may be
    /// compacted, this fails with [`RepairError::NotIdentical`] unless they certainly are the lost ones.
    pub async fn run_from_peer(self, batches: Vec<Batch>) -> Result<Repaired, RepairError> {
        let must_be_identical = self.may_be_compacted;
        self.run_on_disk(batches, must_be_identical).await
    }

    async fn run_on_disk(self, batches: Vec<Batch>, must_be_identical: bool) -> Result<Repaired, RepairError> {
        let disk = self.disk.clone();
        let path = self.sealed.segment.log_path();
        let repaired = disk::run_on(&*disk, move || self.repair(&batches, must_be_identical)).await;
        repaired.unwrap_or_else(|source| Err(RepairError::Io { path, source }))
    }

    fn repair(&self, batches: &[Batch], must_be_identical: bool) -> Result<Repaired, RepairError> {
        let segment = &self.sealed.segment;
        let io = |source| RepairError::Io { path: segment.log_path(), source };
        let file = self.disk.open(&segment.log_path(), OpenMode::ReadWrite).map_err(io)?;
        segment.load_arrival(&*file).map_err(io)?;
        let place = self.locate_corruption(&*file).map_err(io)?;
        let batches = self.clip_to_log_start(clip_fillers(batches, &place), &place);
        let batches = self.extend_to_corruption_start(batches, &place)?;
        let batches = self.check_batches(&batches, &place)?;
        if must_be_identical && !are_lost_batches(&*file, place.start..place.end, batches).map_err(io)? {
            return Err(RepairError::NotIdentical(self.range));
        }
        let end = batches.last().map_or(place.first, |batch| batch.header().next_offset());
        let size: u64 = batches.iter().map(|batch| batch.bytes().len() as u64).sum();
        let room = place.end - place.start;
        let whole = end == place.end_offset;
        // If the batches repair only a part of the range, the bytes behind them stay where they are. Apart from the
        // corruption they are the same as the peer's.
        let fits = if whole { size == room } else { size < room };

        reach::mark_if(!whole, Mark::RepairedInPart);
        let sealed = if place.is_tail || fits {
            let written_to = place.start + size;
            let new_len = match (place.is_tail, whole) {
                (true, true) => written_to,
                (true, false) => written_to.max(self.sealed.len),
                (false, _) => self.sealed.len,
            };
            self.write_unless_truncated(|| {
                write_batches(&*file, place.start, batches)?;
                if place.is_tail { file.truncate(new_len) } else { Ok(()) }
            })
            .map_err(io)?;
            file.sync_blocking().map_err(io)?;
            // Recovery has left the corrupt batches out of the indexes, and one of them may have the newest timestamp.
            self.rebuild_indexes(segment.clone(), &*file, new_len).map_err(io)?
        } else {
            reach::mark(Mark::RepairRewritesSegment);
            self.rewrite_segment(&*file, &place, batches, end).map_err(io)?
        };
        let range = CorruptRange { start: self.range.start, end };
        Ok(Repaired { range, sealed })
    }

    /// Runs `write`, and holds off truncations meanwhile. Fails if the log was truncated before.
    pub(super) fn write_unless_truncated<T>(&self, write: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let may_write = self.may_write.lock();
        if *may_write { write() } else { Err(io::Error::other("the log was truncated meanwhile")) }
    }

    fn locate_corruption(&self, file: &dyn DiskFile) -> io::Result<CorruptionLocation> {
        let SealedSegment { segment, len, end, .. } = &self.sealed;
        let index = OffsetIndex::load(&*self.disk, &segment.path(index::EXTENSION), *len)?;
        let candidate = index.floor(segment.base, self.range.start);
        let found = locate_batch(file, (segment.base, *end), *len, &[candidate], self.range.start)?;
        let (first, start) = found.unwrap_or_else(|stop| stop);
        let mut scanner = Scanner::new(file, start, first, *len).with_end_offset(Some(*end));
        Ok(match scanner.find_next_good_batch(self.range.end.min(*end))? {
            Some((position, offset)) => {
                CorruptionLocation { start, end: position, first, end_offset: offset, is_tail: false }
            }
            None => CorruptionLocation { start, end: *len, first, end_offset: *end, is_tail: true },
        })
    }

    /// Leaves out the first records of the peer's first batch, if this log never had them. That is so if the log was
    /// created at a log start inside that batch.
    fn clip_to_log_start(&self, mut batches: Vec<Batch>, place: &CorruptionLocation) -> Vec<Batch> {
        if let Some(first) = batches.first_mut()
            && first.header().base_offset < place.first
            && place.first <= self.log_start
            && let Some(rest) = rest_of_batch(first, place.first)
        {
            *first = rest;
        }
        batches
    }

    /// Makes the batches begin where the corruption begins in the file.
    ///
    /// If the batches before the range are corrupt too, nothing tells where in the file the range begins. Then the
    /// earlier ones must be repaired with it, and this fails with `BeginsEarlier`. Only offsets before the log's start
    /// are filled with empty batches: nobody reads them, and perhaps no replica has them any more.
    fn extend_to_corruption_start(
        &self,
        batches: Vec<Batch>,
        place: &CorruptionLocation,
    ) -> Result<Vec<Batch>, RepairError> {
        let Some(first) = batches.first().map(|batch| *batch.header()) else { return Ok(batches) };
        if place.first >= self.range.start || first.base_offset <= place.first {
            return Ok(batches);
        }
        if first.base_offset > self.log_start {
            reach::mark(Mark::CorruptionBeginsEarlier);
            return Err(RepairError::BeginsEarlier { range: self.range, at: place.first.max(self.log_start) });
        }
        let epoch = self.epochs.epoch_at(place.first).unwrap_or(first.leader_epoch);
        let mut whole = fillers(place.first, first.base_offset, epoch);
        whole.extend(batches);
        Ok(whole)
    }

    /// Returns the batches that go into the corrupt region: those before the next good batch, which may come before the
    /// range's end. Fails if they are not contiguous, or if their leader epochs are not those that this log knows.
    fn check_batches<'a>(&self, batches: &'a [Batch], place: &CorruptionLocation) -> Result<&'a [Batch], RepairError> {
        let range = self.range;
        let mut expected = place.first;
        let mut count = 0;
        for header in batches.iter().map(Batch::header).take_while(|header| header.base_offset < place.end_offset) {
            if header.base_offset != expected {
                return Err(RepairError::OffsetGap { range, expected, found: header.base_offset });
            }
            if let Some(known) = self.epochs.epoch_at(expected).filter(|known| *known != header.leader_epoch) {
                return Err(RepairError::OtherEpoch { offset: expected, found: header.leader_epoch, known });
            }
            expected = header.next_offset();
            count += 1;
        }
        match (batches.first(), count) {
            (None, _) => Err(RepairError::Nothing(range)),
            (Some(first), 0) => {
                Err(RepairError::OffsetGap { range, expected: place.first, found: first.header().base_offset })
            }
            _ if expected > place.end_offset => Err(RepairError::TooFar { range, end: expected }),
            _ => Ok(&batches[..count]),
        }
    }

    /// Writes the segment to a new file: the part before the corruption, then `batches`, which end at offset `end`,
    /// then the part after the corruption.
    fn rewrite_segment(
        &self,
        old: &dyn DiskFile,
        place: &CorruptionLocation,
        batches: &[Batch],
        end: Offset,
    ) -> io::Result<SealedSegment> {
        let segment = &self.sealed.segment;
        let path = segment.log_path();
        let temporary = path.with_extension("tmp");
        let file = self.disk.open(&temporary, OpenMode::Create)?;
        file.truncate(0)?;
        copy_range(old, 0, place.start, &*file, 0)?;
        let mut len = place.start + write_batches(&*file, place.start, batches)?;
        if end < place.end_offset {
            // An invalid header stands for the offsets that are still corrupt. Without it, a scanner would take the
            // next good batch for the corrupt one. Its base offset confirms the batch before it.
            let mut invalid = end.get().to_be_bytes().to_vec();
            invalid.resize(HEADER_LEN, 0);
            file.write_at(len, &[IoSlice::new(&invalid)])?;
            len += HEADER_LEN as u64;
        }
        copy_range(old, place.end, self.sealed.len, &*file, len)?;
        len += self.sealed.len - place.end;
        file.sync_blocking()?;
        self.write_unless_truncated(|| self.disk.rename(&temporary, &path))?;
        self.disk.sync_dir_blocking(segment.dir())?;
        self.rebuild_indexes(Segment::new(segment.dir().clone(), segment.base), &*file, len)
    }

    /// Rebuilds the indexes of the segment, and syncs them.
    fn rebuild_indexes(&self, segment: Arc<Segment>, file: &dyn DiskFile, len: u64) -> io::Result<SealedSegment> {
        // The repair has added no new records.
        self.sealed.segment.store_arrival(file)?;
        let mut index = Indexer::default();
        let mut scanner = Scanner::new(file, 0, segment.base, len).headers_only();
        for_each_header(&mut scanner, |header, position| {
            index.add(segment.base, header, position, self.index_interval_bytes);
            ControlFlow::<()>::Continue(())
        })?;
        // Batches behind corruption that is still there are not indexed. Their timestamps are covered by the segment's
        // old maximum.
        index.max_timestamp = index.max_timestamp.max(Some(self.sealed.max_timestamp));
        index.seal(segment.base, self.sealed.end);
        let offsets = segment.path(index::EXTENSION);
        let times = segment.path(time_index::EXTENSION);
        index.offsets.save(&*self.disk, &offsets, 0)?;
        index.times.save(&*self.disk, &times, 0)?;
        for path in [&offsets, &times] {
            self.disk.open(path, OpenMode::ReadWrite)?.sync_blocking()?;
        }
        let max_timestamp = index.max_timestamp.unwrap_or(TimestampMs::NONE);
        Ok(SealedSegment {
            segment,
            end: self.sealed.end,
            len,
            max_timestamp,
            first_append_at: self.sealed.first_append_at,
        })
    }
}

/// Clips the peer's fillers to the corrupt region. The peer may have merged or discarded more batches than this log has
/// lost, so that its fillers reach beyond the place. Other batches end where batches of this log do.
///
/// Example: offsets 10 to 19 are corrupt, and the peer has a filler for offsets 5 to 29. The log is repaired by a
/// filler for offsets 10 to 19.
fn clip_fillers(batches: &[Batch], place: &CorruptionLocation) -> Vec<Batch> {
    let cut = |batch: &Batch| {
        let header = batch.header();
        let base = header.base_offset.max(place.first);
        let next = header.next_offset().min(place.end_offset);
        let crosses = header.is_filler() && base < next && (base, next) != (header.base_offset, header.next_offset());
        let filler = crosses.then(|| Batch::from_bytes(filler(base, next, header.leader_epoch)).ok());
        filler.flatten().unwrap_or_else(|| batch.clone())
    };
    // A fetch returns the batch that holds the requested offset. So the first batches may lie before the place.
    batches.iter().skip_while(|batch| batch.header().next_offset() <= place.first).map(cut).collect()
}

/// Returns empty batches for the offsets `base..end`: usually one, more if they are too many for one.
pub(super) fn fillers(mut base: Offset, end: Offset, epoch: LeaderEpoch) -> Vec<Batch> {
    let mut all = Vec::new();
    while base < end
        && let Ok(batch) = Batch::from_bytes(filler(base, end, epoch))
    {
        base = batch.header().next_offset();
        all.push(batch);
    }
    all
}

fn write_batches(file: &dyn DiskFile, position: u64, batches: &[Batch]) -> io::Result<u64> {
    let slices: Vec<IoSlice<'_>> = batches.iter().map(|batch| IoSlice::new(batch.bytes())).collect();
    file.write_at(position, &slices)?;
    Ok(batches.iter().map(|batch| batch.bytes().len() as u64).sum())
}

pub(crate) fn copy_range(
    from: &dyn DiskFile,
    mut start: u64,
    end: u64,
    to: &dyn DiskFile,
    mut at: u64,
) -> io::Result<()> {
    while start < end {
        let bytes = from.read_at(start, (end - start).min(COPY_BYTES as u64) as usize)?;
        if bytes.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        to.write_at(at, &[IoSlice::new(&bytes)])?;
        start += bytes.len() as u64;
        at += bytes.len() as u64;
    }
    Ok(())
}

impl Log {
    /// Begins to repair a corrupt range, or a part of it. One job runs at a time, so an earlier one is cancelled. Pass
    /// the job's result to [`Log::finish_repair`]. If it fails, call [`Log::abandon_repair`].
    pub fn begin_repair(&mut self, range: CorruptRange) -> Result<RepairJob, LogError> {
        self.checked(|log| {
            log.check_open()?;
            let range = match log.corruption.range_at(range.start) {
                Some(known) if !range.is_empty() => CorruptRange { end: range.end.min(known.end), ..range },
                _ => return Err(LogError::NotCorrupt(range)),
            };
            log.begin_segment_job(range)
        })
    }

    /// Seals the segment that has `range`, and returns the only job that may write to it.
    pub(super) fn begin_segment_job(&mut self, range: CorruptRange) -> Result<RepairJob, LogError> {
        if self.segments.is_active(&self.segments.at(range.start)) {
            let rolled = self.roll();
            self.check_retriable_io(rolled)?;
        }
        // The job may write files with the names that tell how far a swap has got.
        let settled = self.settle_compaction();
        self.check_retriable_io(settled)?;
        let sealed = self.segments.at(range.start);
        let may_write = Arc::new(Mutex::new(true));
        self.abandon_repair();
        self.running_repair = Some(RunningRepair { base: sealed.base(), may_write: may_write.clone() });
        Ok(RepairJob {
            disk: self.disk.clone(),
            may_be_compacted: self.may_be_compacted(),
            sealed,
            range,
            log_start: self.start.offset(),
            epochs: self.epochs.clone(),
            index_interval_bytes: self.config.index_interval_bytes,
            may_write,
        })
    }

    /// Takes the result of a repair job. Returns `false` if the log was truncated there meanwhile: then the result
    /// means nothing.
    pub fn finish_repair(&mut self, repaired: Repaired) -> bool {
        self.checked(|log| {
            let base = repaired.sealed.base();
            let Some(running_repair) = log.running_repair.take().filter(|running_repair| running_repair.base == base)
            else {
                return false;
            };
            if !*running_repair.may_write.lock() {
                return false;
            }
            let Some(sealed) = log.segments.sealed_mut(base) else { return false };
            *sealed = repaired.sealed;
            let start = repaired.range.start;
            let end = repaired.range.end;
            log.note_repaired_from(start);
            log.corruption.subtract(repaired.range);
            if let Err(error) = log.update_repaired_producers(start, end) {
                tracing::warn!(
                    partition = %log.partition,
                    %error,
                    "can't update the producer states after a corrupt range was repaired"
                );
            }
            true
        })
    }

    /// Cancels the repair job that is running, if there is one. It writes nothing more.
    pub fn abandon_repair(&mut self) {
        self.checked(|log| {
            log.cancel_repair_from(Offset::ZERO);
            log.running_repair = None;
        });
    }

    pub(super) fn may_repair_job_write(&self) -> bool {
        self.running_repair.as_ref().is_some_and(|running_repair| *running_repair.may_write.lock())
    }

    /// Keeps a running repair job from writing to the segment with base offset `from` or a later one, because a
    /// truncation is about to change them.
    pub(super) fn cancel_repair_from(&mut self, from: Offset) {
        if let Some(running_repair) = self.running_repair.as_ref().filter(|running_repair| running_repair.base >= from)
        {
            reach::mark(Mark::RepairCancelled);
            *running_repair.may_write.lock() = false;
        }
    }
}
