//! One compaction pass over a log: the work with files, which runs outside the log's lock.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use highwater_record::{Batch, BatchHeader, EpochHistory};
use highwater_types::{LeaderEpoch, Offset, ProducerId, TimestampMs};

use super::filter::{BatchFilter, BatchOutcome, PassRules, PendingFiller};
use super::key_map::KeyMap;
use super::settle::{self, Settlement, TEMPORARY, mark_path};
use super::{Compacted, CompactionError, CompactionLimits};
use crate::disk::{self, Disk, DiskFile, OpenMode};
use crate::error::{CorruptRange, LogError};
use crate::index;
use crate::log::remove_files;
use crate::producers::{AbortedTransaction, ProducerStates, marker_of};
use crate::scan::{Scanned, Scanner};
use crate::segment::{Indexer, SealedSegment, Segment};

const WRITE_BYTES: usize = 1 << 20;

/// The state of the log when the pass begins.
pub(crate) struct PassPlan {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: Arc<Path>,
    /// The segments that may be cleaned, from the log's first one on.
    pub(crate) segments: Vec<SealedSegment>,
    /// Earlier passes have cleaned the log up to here.
    pub(crate) dirty_from: Offset,
    pub(crate) epochs: Arc<EpochHistory>,
    /// The base offsets of the batches that are needed to rebuild the log's producer states.
    pub(crate) batches_to_keep: Vec<Offset>,
    /// The producers that the log knows.
    pub(crate) producers: BTreeSet<ProducerId>,
    pub(crate) aborted: Vec<AbortedTransaction>,
    pub(crate) unsettled: Vec<Arc<Settlement>>,
    pub(crate) segment_bytes: u64,
    /// `segment.ms`, if retention deletes the log's segments by age.
    pub(crate) merge_window_ms: Option<u64>,
    pub(crate) index_interval_bytes: u32,
    pub(crate) delete_retention_ms: u64,
    pub(crate) limits: CompactionLimits,
    /// Held while the pass is running, so that no other one begins.
    pub(crate) _running: Arc<()>,
}

/// A compaction pass. Run it outside the log's lock with [`CompactionJob::run`], and give the result to
/// [`crate::Log::finish_compaction`].
pub struct CompactionJob {
    pass: Box<RunningPass>,
}

/// The state of a running pass.
struct RunningPass {
    plan: PassPlan,
    rules: PassRules,
    keys: KeyMap,
    /// The keys of all records before this offset are known, so the log can be cleaned up to here.
    clean_to: Offset,
    groups: VecDeque<Vec<SealedSegment>>,
    /// Producers of whose current transaction compaction has kept at least one batch.
    in_transaction: BTreeSet<ProducerId>,
    done: Compacted,
}

/// A segment that was rewritten, and the segments that it replaces. For [`crate::Log::swap_compacted`].
pub struct Rewritten {
    pub(crate) old: Vec<SealedSegment>,
    pub(crate) new: SealedSegment,
    /// The renames that put the new files in their places: from, to.
    pub(crate) renames: Vec<(PathBuf, PathBuf)>,
    /// The offsets of the transaction markers that the new segment lacks, in order.
    pub(crate) removed_markers: Vec<Offset>,
    /// The mark that tells after a crash how far the swap got, if it replaces several segments: see [`settle`].
    mark: Option<PathBuf>,
}

impl Rewritten {
    pub(crate) fn settlement(&self) -> Settlement {
        Settlement::new(self.new.segment.dir(), &self.old, self.mark.clone())
    }

    /// Removes the files of the new segment, because the log has not taken it.
    fn discard(&self, disk: &dyn Disk) -> io::Result<()> {
        if let Some(mark) = &self.mark {
            remove_files(disk, std::slice::from_ref(mark))?;
            disk.sync_dir_blocking(self.new.segment.dir())?;
        }
        let temporary: Vec<PathBuf> = self.renames.iter().map(|(from, _)| from.clone()).collect();
        remove_files(disk, &temporary)
    }
}

impl CompactionJob {
    pub(crate) fn new(plan: PassPlan) -> Self {
        let CompactionLimits { now, all_in_sync, keys_max, .. } = plan.limits;
        let rules =
            PassRules::new(now, plan.delete_retention_ms, all_in_sync, plan.batches_to_keep.clone(), &plan.aborted);
        let keys = KeyMap::new(keys_max);
        let clean_to = plan.dirty_from;
        let groups = VecDeque::new();
        let in_transaction = BTreeSet::new();
        let done = Compacted { cleaned_to: clean_to, ..Compacted::default() };
        Self { pass: Box::new(RunningPass { plan, rules, keys, clean_to, groups, in_transaction, done }) }
    }

    /// Runs the pass. `swap` must lock the log and call [`crate::Log::swap_compacted`].
    pub async fn run(
        self,
        mut swap: impl FnMut(Rewritten) -> Result<Result<Arc<Settlement>, Rewritten>, LogError>,
    ) -> Result<Compacted, CompactionError> {
        let disk = self.pass.plan.disk.clone();
        let mut pass = self.pass;
        pass = run_on_disk(&disk, move || {
            pass.begin()?;
            Ok(pass)
        })
        .await?;
        loop {
            let (back, rewritten) = run_on_disk(&disk, move || {
                let rewritten = pass.rewrite_next_group()?;
                Ok((pass, rewritten))
            })
            .await?;
            pass = back;
            let Some(rewritten) = rewritten else { break };
            let swapped = swap(rewritten)?;
            let (back, goes_on) = run_on_disk(&disk, move || {
                let disk = &*pass.plan.disk;
                let goes_on = match swapped {
                    Ok(settlement) => {
                        settlement.settle(disk).map_err(CompactionError::Unsettled)?;
                        true
                    }
                    Err(rejected) => {
                        rejected.discard(disk).map_err(CompactionError::Unsettled)?;
                        false
                    }
                };
                Ok((pass, goes_on))
            })
            .await?;
            pass = back;
            if !goes_on {
                return Ok(pass.done);
            }
        }
        run_on_disk(&disk, move || pass.finish()).await
    }
}

async fn run_on_disk<T: Send + 'static>(
    disk: &Arc<dyn Disk>,
    work: impl FnOnce() -> Result<T, CompactionError> + Send + 'static,
) -> Result<T, CompactionError> {
    disk::run_on(&**disk, work).await.unwrap_or_else(|error| Err(CompactionError::Io(error)))
}

impl RunningPass {
    /// Removes what earlier passes have left, and reads the keys of the dirty part.
    fn begin(&mut self) -> Result<(), CompactionError> {
        let plan = &self.plan;
        for settlement in &plan.unsettled {
            settlement.settle(&*plan.disk).map_err(CompactionError::Unsettled)?;
        }
        settle::recover_interrupted_swaps(&*plan.disk, &plan.dir).map_err(CompactionError::Unsettled)?;
        let mut clean_to = plan.dirty_from;
        // The producer states as of the end of these segments. The log's own states can follow from later batches,
        // which may still be truncated.
        let mut states = ProducerStates::default();
        let mut is_full = false;
        for sealed in &plan.segments {
            let file = self.open(sealed)?;
            let mut reader = SegmentReader::new(&*file, sealed, &plan.epochs);
            while let Some(batch) = reader.next()? {
                let header = batch.header();
                if plan.producers.contains(&header.producer_id) {
                    states.apply(header, marker_of(&batch));
                }
                if is_full || header.next_offset() <= plan.dirty_from {
                    continue;
                }
                if self.rules.note_keys(&batch, &mut self.keys)? {
                    clean_to = header.next_offset();
                } else {
                    is_full = true;
                }
            }
        }
        self.rules.batches_to_keep.extend(states.batches_to_keep(Offset::MAX));
        self.rules.batches_to_keep.sort_unstable();
        self.clean_to = clean_to;
        self.groups = group_segments(plan, clean_to);
        Ok(())
    }

    fn open(&self, sealed: &SealedSegment) -> Result<Arc<dyn DiskFile>, CompactionError> {
        self.plan.disk.open(&sealed.segment.log_path(), OpenMode::Read).map_err(CompactionError::Io)
    }

    /// Rewrites the next group of segments. Skips groups that would not change. Returns `None` at the end.
    fn rewrite_next_group(&mut self) -> Result<Option<Rewritten>, CompactionError> {
        while let Some(old) = self.groups.pop_front() {
            self.done.segments_before += old.len();
            self.done.segments_after += 1;
            self.done.bytes_before += old.iter().map(|sealed| sealed.len).sum::<u64>();
            match self.rewrite(old) {
                Ok(None) => {}
                Ok(rewritten) => return Ok(rewritten),
                Err(error) => {
                    // The usual cause is a full disk, so the new files are removed to free the space.
                    let cleared = settle::recover_interrupted_swaps(&*self.plan.disk, &self.plan.dir);
                    return Err(cleared.err().map_or(error, CompactionError::Unsettled));
                }
            }
        }
        Ok(None)
    }

    /// Writes a group of segments as one new segment. Returns `None` if nothing would change.
    fn rewrite(&mut self, old: Vec<SealedSegment>) -> Result<Option<Rewritten>, CompactionError> {
        let disk = self.plan.disk.clone();
        let dir = self.plan.dir.clone();
        let (Some(first), Some(last)) = (old.first(), old.last()) else { return Ok(None) };
        let base = first.base();
        let end = last.end;
        let mut seen = self.in_transaction.clone();
        let mut filter = BatchFilter::new(&self.rules, &self.keys, self.clean_to, &mut seen);
        let mut writer =
            SegmentWriter::new(&*disk, &dir, base, self.plan.index_interval_bytes).map_err(CompactionError::Io)?;
        let mut removed_markers = Vec::new();
        let mut modified = None;
        for sealed in &old {
            let file = self.open(sealed)?;
            modified = modified.max(file.modified().map_err(CompactionError::Io)?);
            let mut reader = SegmentReader::new(&*file, sealed, &self.plan.epochs);
            while let Some(batch) = reader.next()? {
                let outcome = filter.filter_batch(&batch)?;
                if outcome == BatchOutcome::Drop && batch.header().attributes.is_control() {
                    removed_markers.push(batch.header().last_offset());
                }
                writer.add(&batch, outcome).map_err(CompactionError::Io)?;
            }
        }
        self.in_transaction = seen;
        let is_changed = writer.is_changed || old.len() > 1;
        if !is_changed {
            remove_files(&*disk, &writer.temporary).map_err(CompactionError::Io)?;
            self.done.bytes_after += first.len;
            return Ok(None);
        }
        let segment = Segment::new(dir.clone(), base);
        let first_append_at = first.first_append_at;
        let (len, max_timestamp, temporary) = writer.finish(&*disk, end, modified).map_err(CompactionError::Io)?;
        disk.sync_dir_blocking(&dir).map_err(CompactionError::Io)?;
        let mark = (old.len() > 1).then(|| mark_path(&dir, base, end));
        if let Some(mark) = &mark {
            disk.open(mark, OpenMode::Create).map_err(CompactionError::Io)?;
            disk.sync_dir_blocking(&dir).map_err(CompactionError::Io)?;
        }
        self.done.bytes_after += len;
        let renames = temporary.into_iter().zip(segment.paths()).collect();
        let new = SealedSegment { segment, end, len, max_timestamp, first_append_at };
        Ok(Some(Rewritten { old, new, renames, removed_markers, mark }))
    }

    /// Writes down how far the log is clean now.
    fn finish(mut self: Box<Self>) -> Result<Compacted, CompactionError> {
        let before = self.clean_to;
        let epochs = self.plan.epochs.entries().iter().rev();
        let epoch = epochs.clone().find(|(_, start)| *start < before).map_or(LeaderEpoch::NONE, |(epoch, _)| *epoch);
        settle::save_cleaned(&*self.plan.disk, &self.plan.dir, self.clean_to, epoch).map_err(CompactionError::Io)?;
        self.done.cleaned_to = self.clean_to;
        self.done.is_whole = true;
        Ok(self.done)
    }
}

/// Returns groups of neighbouring segments that fit into one segment together. Segments in which nothing is to be
/// cleaned are left out.
///
/// Retention goes by a segment's newest record. If old segments were merged with new ones again and again, their records
/// would never expire. So only segments of the same window of time are merged. The windows are fixed, because a limit on
/// the distance between two segments would move on with each pass.
fn group_segments(plan: &PassPlan, clean_to: Offset) -> VecDeque<Vec<SealedSegment>> {
    let window =
        |sealed: &SealedSegment| u64::try_from(sealed.max_timestamp.get()).ok()?.checked_div(plan.merge_window_ms?);
    let has_same_window = |group: &[SealedSegment], sealed| {
        group.iter().find_map(window).zip(window(sealed)).is_none_or(|(of_group, own)| of_group == own)
    };
    let mut groups: VecDeque<Vec<SealedSegment>> = VecDeque::new();
    let mut bytes = 0;
    for sealed in plan.segments.iter().filter(|sealed| sealed.base() < clean_to) {
        match groups.back_mut() {
            Some(group)
                if bytes + sealed.len <= plan.segment_bytes
                    && has_same_window(group, sealed)
                    && sealed.end.distance_from(group[0].base()) <= u64::from(u32::MAX) =>
            {
                bytes += sealed.len;
                group.push(sealed.clone());
            }
            _ => {
                bytes = sealed.len;
                groups.push_back(vec![sealed.clone()]);
            }
        }
    }
    groups
}

/// Reads the batches of a segment, and checks them.
struct SegmentReader<'a> {
    scanner: Scanner<'a>,
    end: Offset,
    epochs: &'a EpochHistory,
}

impl<'a> SegmentReader<'a> {
    fn new(file: &'a dyn DiskFile, sealed: &SealedSegment, epochs: &'a EpochHistory) -> Self {
        let scanner = Scanner::new(file, 0, sealed.base(), sealed.len).with_end_offset(Some(sealed.end));
        Self { scanner, end: sealed.end, epochs }
    }

    fn next(&mut self) -> Result<Option<Batch>, CompactionError> {
        let start = self.scanner.expected_offset();
        let found = self.scanner.next().map_err(CompactionError::Io)?;
        // The CRC does not cover the leader epoch.
        let known = |header: &BatchHeader| self.epochs.epoch_at(start).is_none_or(|epoch| epoch == header.leader_epoch);
        match found {
            Scanned::End if start == self.end => Ok(None),
            Scanned::Batch { header, position } if known(&header) => {
                let bytes = self.scanner.batch_bytes(position, &header).map_err(CompactionError::Io)?;
                Ok(Some(Batch::from_bytes_unchecked_crc(bytes)?))
            }
            Scanned::Batch { header, .. } => {
                Err(CompactionError::Corrupt(CorruptRange { start, end: header.next_offset() }))
            }
            Scanned::End => Err(CompactionError::Corrupt(CorruptRange { start, end: self.end })),
            Scanned::Bad(_) => {
                let next = self.scanner.find_next_good_batch(self.end).map_err(CompactionError::Io)?;
                let end = next.map_or(self.end, |(_, offset)| offset).max(start.next());
                Err(CompactionError::Corrupt(CorruptRange { start, end }))
            }
        }
    }
}

/// Writes the new segment.
struct SegmentWriter {
    file: Arc<dyn DiskFile>,
    temporary: [PathBuf; 3],
    base: Offset,
    interval: u32,
    index: Indexer,
    /// The length of the segment in bytes, with the batches that are not written yet.
    len: u64,
    /// Batches that are not written yet.
    waiting: Vec<Bytes>,
    waiting_bytes: usize,
    /// The filler that is not written yet, because it may still grow.
    pending_filler: Option<PendingFiller>,
    is_changed: bool,
}

impl SegmentWriter {
    fn new(disk: &dyn Disk, dir: &Path, base: Offset, interval: u32) -> io::Result<Self> {
        let temporary = [TEMPORARY, "compacted.index.tmp", "compacted.timeindex.tmp"]
            .map(|extension| index::path(dir, base, extension));
        let file = disk.open(&temporary[0], OpenMode::Create)?;
        file.truncate(0)?;
        Ok(Self {
            file,
            temporary,
            base,
            interval,
            index: Indexer::default(),
            len: 0,
            waiting: Vec::new(),
            waiting_bytes: 0,
            pending_filler: None,
            is_changed: false,
        })
    }

    fn add(&mut self, batch: &Batch, outcome: BatchOutcome) -> io::Result<()> {
        let header = batch.header();
        match outcome {
            BatchOutcome::Drop => {
                let extended = self.pending_filler.as_mut().is_some_and(|pending_filler| pending_filler.extend(header));
                self.is_changed |= extended || !header.is_filler();
                if !extended {
                    self.write_pending_filler()?;
                    self.pending_filler = Some(PendingFiller::new(header));
                }
                Ok(())
            }
            BatchOutcome::Keep => {
                self.write_pending_filler()?;
                self.write(batch.bytes().clone())
            }
            BatchOutcome::Replace(bytes) => {
                self.is_changed = true;
                self.write_pending_filler()?;
                self.write(bytes)
            }
        }
    }

    fn write_pending_filler(&mut self) -> io::Result<()> {
        match self.pending_filler.take() {
            Some(pending_filler) => self.write(pending_filler.filler()),
            None => Ok(()),
        }
    }

    fn write(&mut self, bytes: Bytes) -> io::Result<()> {
        let header = BatchHeader::parse(&bytes).map_err(io::Error::other)?;
        self.index.add(self.base, &header, self.len, self.interval);
        self.len += bytes.len() as u64;
        if self.len > u64::from(u32::MAX) {
            return Err(io::Error::other("the segment would be larger than 4 GiB"));
        }
        self.waiting_bytes += bytes.len();
        self.waiting.push(bytes);
        if self.waiting_bytes >= WRITE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        let slices: Vec<IoSlice<'_>> = self.waiting.iter().map(|bytes| IoSlice::new(bytes)).collect();
        self.file.write_at(self.len - self.waiting_bytes as u64, &slices)?;
        self.waiting.clear();
        self.waiting_bytes = 0;
        Ok(())
    }

    /// Writes the remaining batches and the indexes, and fsyncs the files, but not their directory. `modified` is the
    /// time at which the records were written, which retention may use.
    fn finish(
        mut self,
        disk: &dyn Disk,
        end: Offset,
        modified: Option<TimestampMs>,
    ) -> io::Result<(u64, TimestampMs, [PathBuf; 3])> {
        self.write_pending_filler()?;
        self.flush()?;
        if let Some(time) = modified {
            self.file.set_modified(time)?;
        }
        self.index.seal(self.base, end);
        let [_, offsets, times] = &self.temporary;
        self.index.offsets.save(disk, offsets, 0)?;
        self.index.times.save(disk, times, 0)?;
        self.file.sync_blocking()?;
        for path in [offsets, times] {
            disk.open(path, OpenMode::ReadWrite)?.sync_blocking()?;
        }
        Ok((self.len, self.index.max_timestamp.unwrap_or(TimestampMs::NONE), self.temporary))
    }
}
