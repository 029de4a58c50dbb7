//! One compaction pass over a log: the work with files, which runs outside the log's lock.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_record::EpochHistory;
use highwater_types::{LeaderEpoch, Offset, ProducerId, TimestampMs};

use super::filter::{BatchFilter, BatchOutcome, DeleteHorizons, PassRules};
use super::key_map::KeyMap;
use super::reader::SegmentsReader;
use super::settle::{self, Cleaned, Settlement, mark_path};
use super::writer::SegmentWriter;
use super::{Compacted, CompactionError, CompactionLimits};
use crate::disk::{self, Disk, OpenMode};
use crate::error::LogError;
use crate::log::remove_files;
use crate::producers::{AbortedTransaction, ProducerStates, marker_of};
use crate::segment::{SealedSegment, Segment};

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
    /// No committed record follows `segments`, and the last one in them has to stay.
    pub(crate) keeps_last_record: bool,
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
    /// `None` once the keys are read.
    reading_keys: Option<KeyReading>,
    groups: VecDeque<Vec<SealedSegment>>,
    rewriting: Option<GroupRewrite>,
    horizons: DeleteHorizons,
    /// The number of bytes that the current step has read.
    step_bytes: u64,
    /// Producers of whose current transaction compaction has kept at least one batch.
    in_transaction: BTreeSet<ProducerId>,
    done: Compacted,
}

/// The first part of a pass, which reads the whole log.
struct KeyReading {
    reader: SegmentsReader,
    /// The producer states as of the end of the pass's segments. The log's own states can follow from later batches,
    /// which may still be truncated.
    states: ProducerStates,
    /// The map has no room for further keys.
    is_full: bool,
}

/// A group of segments that is being written as one new segment.
struct GroupRewrite {
    old: Vec<SealedSegment>,
    reader: SegmentsReader,
    writer: SegmentWriter,
    removed_markers: Vec<Offset>,
}

/// The outcome of one step of a pass.
enum Step {
    Paused,
    Rewritten(Rewritten),
    Finished,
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
        let rules = PassRules::new(&plan.limits, plan.delete_retention_ms, plan.batches_to_keep.clone(), &plan.aborted);
        let reader = SegmentsReader::new(&plan.segments);
        let pass = RunningPass {
            rules,
            keys: KeyMap::new(plan.limits.keys_max),
            clean_to: plan.dirty_from,
            reading_keys: Some(KeyReading { reader, states: ProducerStates::default(), is_full: false }),
            groups: VecDeque::new(),
            rewriting: None,
            horizons: DeleteHorizons::default(),
            step_bytes: 0,
            in_transaction: BTreeSet::new(),
            done: Compacted { cleaned_to: plan.dirty_from, ..Compacted::default() },
            plan,
        };
        Self { pass: Box::new(pass) }
    }

    /// Keeps the number of keys that the pass has in memory in `gauge`.
    pub fn count_keys_in(&mut self, gauge: Arc<std::sync::atomic::AtomicUsize>) {
        self.pass.keys.gauge = gauge;
    }

    /// Runs the pass. `swap` must lock the log and call [`crate::Log::swap_compacted`].
    ///
    /// The pass reads about 4 MiB at a time, and then awaits `pace` with the number of bytes. That returns the log's
    /// start offset, which retention may have moved, or `None` to end the pass early.
    pub async fn run<F: Future<Output = Option<Offset>>>(
        self,
        mut swap: impl FnMut(Rewritten) -> Result<Result<Arc<Settlement>, Rewritten>, LogError>,
        mut pace: impl FnMut(u64) -> F,
    ) -> Result<Compacted, CompactionError> {
        let disk = self.pass.plan.disk.clone();
        let mut pass = self.pass;
        pass = run_on_disk(&disk, move || pass.remove_earlier_leftovers().map(|()| pass)).await?;
        loop {
            let step;
            (step, pass) = run_on_disk(&disk, move || Ok((pass.step()?, pass))).await?;
            let log_start = pace(std::mem::take(&mut pass.step_bytes)).await;
            let goes_on = log_start.inspect(|start| pass.skip_deleted_segments(*start)).is_some();
            let rewritten = match step {
                Step::Paused if goes_on => continue,
                Step::Paused => return run_on_disk(&disk, move || pass.abandon()).await,
                Step::Rewritten(rewritten) => rewritten,
                Step::Finished => break,
            };
            let swapped = swap(rewritten)?;
            let (back, goes_on) = run_on_disk(&disk, move || {
                let disk = &*pass.plan.disk;
                let goes_on = match swapped {
                    Ok(settlement) => {
                        settlement.settle(disk).map_err(CompactionError::Unsettled)?;
                        goes_on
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
    /// Removes what earlier passes have left.
    fn remove_earlier_leftovers(&self) -> Result<(), CompactionError> {
        let plan = &self.plan;
        for settlement in &plan.unsettled {
            settlement.settle(&*plan.disk).map_err(CompactionError::Unsettled)?;
        }
        let entries = plan.disk.read_dir(&plan.dir).map_err(CompactionError::Io)?;
        settle::recover_swaps_among(&*plan.disk, &plan.dir, entries).map_err(CompactionError::Unsettled)
    }

    /// Removes the segment that this pass is writing, with its mark.
    fn remove_leftovers(&mut self) -> Result<(), CompactionError> {
        self.rewriting = None;
        settle::recover_interrupted_swaps(&*self.plan.disk, &self.plan.dir).map_err(CompactionError::Unsettled)
    }

    /// Removes the segment that is being written.
    fn abandon(self: Box<Self>) -> Result<Compacted, CompactionError> {
        let temporary = self.rewriting.as_ref().map_or(&[][..], |group| &group.writer.temporary);
        remove_files(&*self.plan.disk, temporary).map_err(CompactionError::Io)?;
        Ok(self.done)
    }

    /// Leaves out the segments before `log_start`. A group that is being rewritten keeps them, and is rejected.
    fn skip_deleted_segments(&mut self, log_start: Offset) {
        self.plan.segments.retain(|sealed| sealed.end > log_start);
        self.reading_keys.iter_mut().for_each(|reading| reading.reader.skip_before(log_start));
        self.groups.retain_mut(|group| {
            group.retain(|sealed| sealed.end > log_start);
            !group.is_empty()
        });
    }

    fn step(&mut self) -> Result<Step, CompactionError> {
        if !self.read_keys()? {
            return Ok(Step::Paused);
        }
        // The usual cause of an error is a full disk, so the new files are removed to free the space.
        self.rewrite_next_group().map_err(|error| self.remove_leftovers().err().unwrap_or(error))
    }

    /// Reads further keys of the dirty part. Returns whether all are read.
    fn read_keys(&mut self) -> Result<bool, CompactionError> {
        let Some(KeyReading { reader, states, is_full }) = &mut self.reading_keys else { return Ok(true) };
        let plan = &self.plan;
        let is_done = reader.read(plan, &mut self.step_bytes, |batch| {
            let header = batch.header();
            if plan.producers.contains(&header.producer_id) {
                states.apply(header, marker_of(batch));
            }
            if plan.keeps_last_record {
                self.rules.note_last_record(header);
            }
            if !*is_full && header.next_offset() > plan.dirty_from {
                *is_full = !self.rules.note_keys(batch, &mut self.keys)?;
                if !*is_full {
                    self.clean_to = header.next_offset();
                }
            }
            Ok(())
        })?;
        if is_done {
            self.rules.batches_to_keep.extend(states.batches_to_keep(Offset::MAX));
            self.rules.batches_to_keep.sort_unstable();
            self.groups = group_segments(plan, self.clean_to);
            self.reading_keys = None;
        }
        Ok(is_done)
    }

    /// Goes on with the groups of segments. Skips groups that would not change.
    fn rewrite_next_group(&mut self) -> Result<Step, CompactionError> {
        loop {
            let Some(mut group) = self.rewriting.take().map(Ok).or_else(|| self.begin_group()).transpose()? else {
                return Ok(Step::Finished);
            };
            let mut filter =
                BatchFilter::new(&self.rules, &self.keys, self.clean_to, &mut self.in_transaction, &mut self.horizons);
            let is_done = group.reader.read(&self.plan, &mut self.step_bytes, |batch| {
                let outcome = filter.filter_batch(batch)?;
                if outcome == BatchOutcome::Drop && batch.header().attributes.is_control() {
                    group.removed_markers.push(batch.header().last_offset());
                }
                group.writer.add(batch, outcome).map_err(CompactionError::Io)
            })?;
            if !is_done {
                self.rewriting = Some(group);
                return Ok(Step::Paused);
            }
            if let Some(rewritten) = self.finish_group(group)? {
                return Ok(Step::Rewritten(rewritten));
            }
        }
    }

    fn begin_group(&mut self) -> Option<Result<GroupRewrite, CompactionError>> {
        let old = self.groups.pop_front()?;
        self.done.segments_before += old.len();
        self.done.segments_after += 1;
        self.done.bytes_before += old.iter().map(|sealed| sealed.len).sum::<u64>();
        let PassPlan { disk, dir, index_interval_bytes, .. } = &self.plan;
        let writer = SegmentWriter::new(&**disk, dir, old[0].base(), *index_interval_bytes);
        let reader = SegmentsReader::new(&old);
        Some(
            writer
                .map(|writer| GroupRewrite { old, reader, writer, removed_markers: Vec::new() })
                .map_err(CompactionError::Io),
        )
    }

    /// Completes the new segment of a group. Returns `None` if nothing would change.
    fn finish_group(&mut self, group: GroupRewrite) -> Result<Option<Rewritten>, CompactionError> {
        let GroupRewrite { old, reader: SegmentsReader { modified, .. }, writer, removed_markers } = group;
        let disk = self.plan.disk.clone();
        let dir = self.plan.dir.clone();
        let first = &old[0];
        let base = first.base();
        let end = old[old.len() - 1].end;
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
        self.done.expires_at = self.horizons.next_pass_at(&self.rules);
        let cleaned = Cleaned { to: self.clean_to, epoch, expires_at: self.done.expires_at };
        settle::save_cleaned(&*self.plan.disk, &self.plan.dir, cleaned).map_err(CompactionError::Io)?;
        self.done.cleaned_to = self.clean_to;
        self.done.is_whole = true;
        Ok(self.done)
    }
}

/// Returns groups of neighbouring segments that fit into one segment together. Segments in which nothing is to be
/// cleaned are left out.
///
/// Retention goes by a segment's newest record. If old segments were merged with new ones again and again, their
/// records would never expire. So only segments of the same window of time are merged. The windows are fixed, because a
/// limit on the distance between two segments would move on with each pass.
fn group_segments(plan: &PassPlan, clean_to: Offset) -> VecDeque<Vec<SealedSegment>> {
    let window = |sealed: &SealedSegment| {
        let window_ms = plan.merge_window_ms?;
        let arrival = sealed.segment.arrival(&*plan.disk).ok().flatten();
        u64::try_from(arrival.unwrap_or(TimestampMs::NONE).max(sealed.max_timestamp).get()).ok()?.checked_div(window_ms)
    };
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
