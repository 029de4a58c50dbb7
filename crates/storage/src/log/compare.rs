//! Heals a compacted log from a peer that may have compacted its own log more, or less.
//!
//! If the corrupt bytes prove that the peer's batches are the lost ones, they are simply written. Otherwise the job reads
//! the peer's log before and after the range, and applies the rules of [`Removals`] and [`Additions`].
//!
//! That also holds for a topic that is not compacted any more. If version 0.4.0 or older has changed its policy, a replica
//! that ran no pass does not know that. So any log is compared if the range shows signs of compaction
//! ([`Likeness::Compacted`]). Other logs are spared that cost.
//!
//! **Invariants**
//! - Only records that the peer or this log has removed by compaction are removed. Nothing else is fetched again, so a
//!   job that fails half way has given up no copy.
//! - Segments are pruned from the oldest on, and the range is written last. So each step leaves a log that compaction
//!   could have left, also after a crash.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use highwater_record::{Batch, BatchError, BatchHeader};
use highwater_types::{LeaderEpoch, Offset};

use super::heal::CorruptionLocation;
use super::lost_bytes::Likeness;
use super::producers::{Walked, walk_segment};
use super::{HealJob, Healed, Log};
use crate::compaction::{self, Additions, Cleaned, OffsetSet, Pruned, Removals, lacks_records};
use crate::disk::{self, OpenMode};
use crate::error::{CorruptRange, HealError, LogError};
use crate::producers::AbortedTransaction;
use crate::segment::SealedSegment;

/// About so many bytes of a corrupt range are healed by one comparison of the logs.
const REPLACEMENT_BYTES: usize = 32 << 20;
/// A segment is rewritten once so many ranges of offsets are to be removed, which take 16 MiB.
const REMOVED_RANGES_MAX: usize = 1 << 20;

/// The result of reading a peer's log at an offset.
#[derive(Debug)]
pub enum PeerRead {
    /// At least one batch. The first one has the offset, and the others follow without a gap.
    Batches(Vec<Batch>),
    /// The peer's log is corrupt from the offset up to `end`.
    Corrupt { end: Offset },
    /// The peer's log begins at `start`, after the offset.
    Deleted { start: Offset },
    /// The peer's log ends at or before the offset.
    End,
}

/// The log of another replica, from which a [`HealJob`] reads.
pub struct PeerLog<F> {
    /// Reads the peer's log at an offset, or says why that has failed.
    pub read: F,
    /// No intact replica can be expected. Corrupt records of either log are then left out of the comparison, and do not
    /// fail it. Otherwise replicas that are all corrupt would wait for each other.
    pub is_last_resort: bool,
}

/// The state of a log, which may be compacted, when a heal job begins.
#[derive(Clone)]
pub(super) struct CompactedLog {
    /// The topic's policy or the log's own history says that it may be compacted.
    is_known_as_compacted: bool,
    segments: Vec<SealedSegment>,
    corruption: Vec<CorruptRange>,
    /// The aborted transactions that reach into the job's segment.
    aborted: Vec<AbortedTransaction>,
}

impl HealJob {
    /// Does the same as [`HealJob::run`] with `batches` from `peer`, and may read all of that peer's log if either is
    /// compacted. `swap` must lock the log and call [`Log::swap_pruned`]. No compaction pass may be running.
    pub async fn run_from_peer<R: Future<Output = Result<PeerRead, String>>>(
        mut self,
        mut batches: Vec<Batch>,
        mut peer: PeerLog<impl FnMut(Offset) -> R>,
        mut swap: impl FnMut(Pruned) -> Result<bool, LogError>,
    ) -> Result<Healed, HealError> {
        let Some(log) = self.compacted.take() else { return self.run(batches).await };
        let mut bytes = 0;
        while log.is_known_as_compacted
            && let Some(next) = end_of(&batches).filter(|next| *next < self.range.end && bytes < REPLACEMENT_BYTES)
            && let PeerRead::Batches(more) = (peer.read)(next).await.map_err(HealError::Peer)?
        {
            bytes += more.iter().map(|batch| batch.bytes().len()).sum::<usize>();
            // A filler that the peer has merged meanwhile does not continue the batches.
            if more.first().is_none_or(|first| first.header().base_offset != next) {
                break;
            }
            batches.extend(more);
        }
        let (batches, likeness) = self.on_disk(move |job| job.compare_with_lost(&batches)).await??;
        if likeness == Likeness::Same || (likeness == Likeness::Unknown && !log.is_known_as_compacted) {
            return self.run(batches).await;
        }
        let filtered = self.filter_additions(&log, batches.clone(), &mut peer).await?;
        // The log must count as compacted even after a restart, and the next pass must read the keys of the added records.
        let dirty = Cleaned { to: Offset::ZERO, epoch: LeaderEpoch::NONE, expires_at: None };
        self.on_disk(move |job| compaction::save_cleaned(&*job.disk, job.sealed.segment.dir(), dirty))
            .await?
            .map_err(|source| self.io_error(source))?;
        if batches.iter().any(|batch| lacks_records(batch.header())) {
            self.prune_before(&log, &batches, &mut peer, &mut swap).await?;
        }
        let mut healed = self.run(filtered).await?;
        healed.is_compared = true;
        Ok(healed)
    }

    /// Runs `work` on a thread of the disk.
    async fn on_disk<T: Send + 'static>(&self, work: impl FnOnce(&Self) -> T + Send + 'static) -> Result<T, HealError> {
        let job = self.clone();
        disk::run_on(&*self.disk, move || work(&job)).await.map_err(|source| self.io_error(source))
    }

    /// Returns the peer's batches for the range, without the records that this log must not get.
    async fn filter_additions<R: Future<Output = Result<PeerRead, String>>>(
        &self,
        log: &CompactedLog,
        batches: Vec<Batch>,
        peer: &mut PeerLog<impl FnMut(Offset) -> R>,
    ) -> Result<Vec<Batch>, HealError> {
        let mut at = end_of(&batches).ok_or(HealError::Nothing(self.range))?;
        let aborted = log.aborted.clone();
        let mut additions = self.on_disk(move |_| Additions::new(aborted, &batches)).await??;
        let log_end = log.segments.last().map_or(at, |active| active.end);
        let mut own = OwnPart { end: at, ..OwnPart::default() };
        while additions.needs_batches() && (at < log_end || additions.has_undecided_batches()) {
            if own.end <= at {
                let segments = log.segments.clone();
                let read = self.on_disk(move |job| OwnPart::read(job, &segments, at)).await?;
                own = read.map_err(|source| self.io_error(source))?;
            }
            if own.removed.is_empty() && !own.is_corrupt && !additions.awaits_markers() {
                at = own.end;
                continue;
            }
            match (peer.read)(at).await.map_err(HealError::Peer)? {
                PeerRead::Batches(batches) => {
                    let observe = move |job: &Self| {
                        let next = job.observe_later(&mut additions, &own, &batches)?;
                        Ok::<_, BatchError>((additions, own, next))
                    };
                    let next;
                    (additions, own, next) = self.on_disk(observe).await??;
                    at = next.max(at.next());
                }
                PeerRead::Corrupt { end } => {
                    // The peer can get a lost marker from this log, unless it is corrupt here too.
                    let is_lost = log.corruption.iter().any(|range| range.start < end && at < range.end);
                    if !peer.is_last_resort || (additions.has_undecided_batches() && at < log_end && !is_lost) {
                        return Err(HealError::PeerCorrupt(CorruptRange { start: at, end }));
                    }
                    additions.observe_gap();
                    at = end.max(at.next());
                }
                PeerRead::Deleted { .. } => return Err(HealError::Changed(self.range)),
                PeerRead::End => break,
            }
        }
        Ok(self.on_disk(move |_| additions.finish()).await??)
    }

    /// Passes those of the peer's `batches` that begin in `own` to `additions`. Returns the offset after them.
    fn observe_later(&self, additions: &mut Additions, own: &OwnPart, batches: &[Batch]) -> Result<Offset, BatchError> {
        let mut next = Offset::ZERO;
        for batch in batches.iter().take_while(|batch| batch.header().base_offset < own.end) {
            let header = batch.header();
            // A peer that has yet to truncate its log can have other records at the same offsets.
            let is_same_batch = self.epochs.epoch_at(header.base_offset) == Some(header.leader_epoch);
            additions.observe(batch, is_same_batch && own.removed.contains(header.base_offset))?;
            next = header.next_offset();
        }
        Ok(next)
    }

    /// Removes the records before `replacement` that the peer has removed. The logs have the same history there, because
    /// they have the same leader epoch in the range.
    async fn prune_before<R: Future<Output = Result<PeerRead, String>>>(
        &mut self,
        log: &CompactedLog,
        replacement: &[Batch],
        peer: &mut PeerLog<impl FnMut(Offset) -> R>,
        swap: &mut impl FnMut(Pruned) -> Result<bool, LogError>,
    ) -> Result<(), HealError> {
        let first = replacement.first().map_or(self.range.start, |batch| batch.header().base_offset);
        let mut removals = Removals::new(&log.aborted, replacement);
        if log.corruption.iter().any(|range| range.end <= first) {
            removals.observe_gap();
        }
        let mut read_to = self.log_start;
        let mut pruned_to = self.log_start;
        for sealed in &log.segments {
            let mut sealed = sealed.clone();
            let end = sealed.end.min(first);
            while pruned_to < end {
                if read_to < end {
                    (removals, read_to) = self.read_removals(removals, read_to, peer).await?;
                }
                if read_to < end && removals.range_count() < REMOVED_RANGES_MAX {
                    continue;
                }
                let offsets = pruned_to..read_to.min(end);
                pruned_to = offsets.end;
                if removals.affects(&offsets) {
                    (removals, sealed) = self.prune(sealed, (removals, offsets), peer.is_last_resort, swap).await?;
                }
                removals.forget_before(pruned_to);
            }
            if sealed.base() == self.sealed.base() {
                self.sealed = sealed;
            }
        }
        Ok(())
    }

    /// Reads the peer's log once at `at`. Returns `removals` with what that has shown, and the offset of the next read.
    async fn read_removals<R: Future<Output = Result<PeerRead, String>>>(
        &self,
        mut removals: Removals,
        at: Offset,
        peer: &mut PeerLog<impl FnMut(Offset) -> R>,
    ) -> Result<(Removals, Offset), HealError> {
        let next = match (peer.read)(at).await.map_err(HealError::Peer)? {
            PeerRead::Batches(batches) => {
                let next = end_of(&batches).unwrap_or(at);
                let observe =
                    move |_: &Self| batches.iter().try_for_each(|batch| removals.observe(batch)).map(|()| removals);
                removals = self.on_disk(observe).await??;
                next
            }
            PeerRead::Corrupt { end } if peer.is_last_resort => {
                removals.observe_gap();
                end
            }
            PeerRead::Corrupt { end } => return Err(HealError::PeerCorrupt(CorruptRange { start: at, end })),
            // This log is about to delete those records too.
            PeerRead::Deleted { start } => start,
            PeerRead::End => return Err(HealError::Changed(self.range)),
        };
        Ok((removals, next.max(at.next())))
    }

    /// Durably applies `removals` to `offsets` of a segment. Gives them back, with the segment as it is then.
    async fn prune(
        &self,
        old: SealedSegment,
        (removals, offsets): (Removals, Range<Offset>),
        is_last_resort: bool,
        swap: &mut impl FnMut(Pruned) -> Result<bool, LogError>,
    ) -> Result<(Removals, SealedSegment), HealError> {
        let sealed = old.clone();
        let rewrite = move |job: &Self| {
            let interval = job.index_interval_bytes;
            (compaction::prune_segment(&*job.disk, &sealed, (&removals, offsets), interval), removals)
        };
        let (outcome, removals) = self.on_disk(rewrite).await?;
        let outcome = outcome.map_err(|source| self.io_error(source))?;
        // Healing these later could bring a record back whose tombstone or marker this job has removed.
        if let Some(earlier) = outcome.unreadable.first().filter(|_| !is_last_resort) {
            return Err(HealError::EarlierCorruption { range: self.range, earlier: *earlier });
        }
        let Some(pruned) = outcome.pruned else { return Ok((removals, old)) };
        let new = pruned.new.clone();
        if !swap(pruned)? {
            return Err(HealError::Changed(self.range));
        }
        let synced = self.on_disk(|job| job.disk.sync_dir_blocking(job.sealed.segment.dir())).await?;
        synced.map_err(|source| self.io_error(source))?;
        Ok((removals, new))
    }
}

fn end_of(batches: &[Batch]) -> Option<Offset> {
    batches.last().map(|batch| batch.header().next_offset())
}

/// The offsets for which one segment of this log has no records.
#[derive(Default)]
struct OwnPart {
    end: Offset,
    /// The offsets of the batches from which records were removed.
    removed: OffsetSet,
    is_corrupt: bool,
}

impl OwnPart {
    /// Reads the segment that has `offset`. Beyond the log's end nothing was removed.
    fn read(job: &HealJob, segments: &[SealedSegment], offset: Offset) -> io::Result<Self> {
        let Some(sealed) = segments.iter().find(|sealed| offset < sealed.end) else {
            return Ok(Self { end: Offset::MAX, ..Self::default() });
        };
        let mut own = Self { end: sealed.end, ..Self::default() };
        let file = job.disk.open(&sealed.segment.log_path(), OpenMode::Read)?;
        let mut result = Ok(());
        walk_segment(&*job.disk, sealed, |walked| match walked {
            Walked::Batch(header, _) if header.next_offset() > offset => own.note(&header),
            Walked::Corrupt { range, positions: Range { start, end }, .. } if range.end > offset => {
                own.is_corrupt = true;
                // A later job may restore these batches as they were, without the tombstones and markers of the peer.
                let is_tail = end == sealed.len;
                let place = CorruptionLocation { start, end, first: range.start, end_offset: range.end, is_tail };
                match job.lost_headers(&*file, &place) {
                    Ok(lost) => lost.iter().filter(|it| !it.attributes.is_control()).for_each(|it| own.note(it)),
                    Err(error) => result = Err(error),
                }
            }
            Walked::Batch(..) | Walked::Corrupt { .. } => {}
        })?;
        result.map(|()| own)
    }

    fn note(&mut self, header: &BatchHeader) {
        if lacks_records(header) {
            self.removed.push(header.base_offset..header.next_offset());
        }
    }
}

impl Log {
    /// Returns the state for a job that heals `sealed`.
    pub(super) fn compacted_log(&self, sealed: &SealedSegment) -> CompactedLog {
        CompactedLog {
            is_known_as_compacted: self.may_be_compacted(),
            segments: self.sealed.iter().cloned().chain([self.segment_at(self.end_offset())]).collect(),
            corruption: self.corruption.clone(),
            aborted: self.aborted_in(sealed.base(), sealed.end),
        }
    }

    /// Replaces a segment by the one that the running heal job has rewritten. This renames files, without an fsync.
    /// Returns `false`, and replaces nothing, if the log has changed there since the job began.
    pub fn swap_pruned(&mut self, Pruned { old, new, temporary }: Pruned) -> Result<bool, LogError> {
        self.checked(|log| {
            log.check_open()?;
            let is_old = |sealed: &SealedSegment| Arc::ptr_eq(&sealed.segment, &old.segment);
            let Some(index) = log.sealed.iter().position(is_old).filter(|_| log.may_heal_job_write()) else {
                return Ok(false);
            };
            old.segment.mark_replaced();
            for (from, to) in temporary.iter().zip(new.segment.paths()) {
                if let Err(error) = log.disk.rename(from, &to) {
                    log.fail_after("renaming a segment of", &error);
                    return Err(LogError::Io(error));
                }
            }
            log.note_replaced_from(new.base());
            log.note_compacted_by_peer();
            log.sealed[index] = new;
            Ok(true)
        })
    }
}
