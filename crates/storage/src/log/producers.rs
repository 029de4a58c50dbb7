//! The producer states of a log. They always agree with its batches: through appends, rolls, truncations and restarts
//! (T3, T30).

use std::collections::BTreeMap;
use std::io;

use highwater_record::{Batch, BatchHeader, EndTransactionMarker, EpochHistory};
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs, TimestampType};

use super::walk::{Walked, walk_segment_from};
use super::{Appended, Log, ReadPlan};
use crate::checkpoint::Checkpoint;
use crate::disk::{self, Disk, OpenMode};
use crate::error::{AppendError, CorruptRange};
use crate::index::{self, OffsetIndex};
use crate::producers::{
    AbortedTransaction, Gap, OngoingTransaction, ProducerCutoff, ProducerDescription, ProducerGeneration,
    ProducerStateError, ProducerStates, RecentProducers, SequenceCheck, Snapshots, UndoList, marker_of,
};
use crate::scan::{Scanned, Scanner};
use crate::segment::SealedSegment;

#[derive(Debug, Default)]
/// The producer states of a log, and their snapshots on the disk.
pub(super) struct LogProducers {
    pub(super) states: ProducerStates,
    snapshots: Option<Snapshots>,
    /// The size of the batches after the newest snapshot, which a start after a crash has to read.
    pub(super) bytes_since_snapshot: u64,
    pub(super) undo: UndoList,
    /// The batches that could not be read because they are corrupt. While there are any, the states are not written to
    /// snapshots. They are rebuilt once the corruption is repaired.
    pub(super) gaps: Vec<Gap>,
    /// The log was truncated, and the states could not be rebuilt since, because files were removed.
    pub(super) is_outdated: bool,
    /// The offset of the last transaction marker that the current compaction pass has removed.
    last_removed_marker: Option<Offset>,
}

impl LogProducers {
    /// Notes that the log has got a new directory, to which snapshots can be written.
    pub(super) fn on_directory_created(&mut self) {
        self.snapshots = Some(Snapshots::default());
    }

    fn snapshot_offsets(&self) -> impl Iterator<Item = Offset> {
        self.snapshots.iter().flat_map(Snapshots::offsets).copied()
    }

    pub(super) fn has_gaps(&self) -> bool {
        !self.gaps.is_empty()
    }

    /// Forgets the aborted transactions and the gaps before the log start offset `start`.
    pub(super) fn on_start_moved(&mut self, start: Offset) {
        self.states.on_start_moved(start);
        self.undo.forget_before(start);
        self.gaps.retain(|gap| gap.range.end > start);
    }

    pub(super) fn on_high_watermark(&mut self, high_watermark: Offset) {
        self.states.on_high_watermark(high_watermark);
        self.undo.forget_before(high_watermark);
    }

    fn apply(&mut self, header: &BatchHeader, marker: Option<EndTransactionMarker>) {
        self.bytes_since_snapshot += header.total_len() as u64;
        if header.producer_id != ProducerId::NONE {
            self.undo.note_batch(&self.states, header);
            self.states.apply(header, marker);
            self.gaps.iter_mut().for_each(|gap| gap.observe(header, marker));
        }
    }
}

impl Log {
    /// Checks whether a batch is the next one of its producer, or is stored already, so that a resent batch is not
    /// stored twice (T29). A batch without a producer id may always be appended.
    pub fn check_producer(&self, header: &BatchHeader) -> Result<SequenceCheck, ProducerStateError> {
        match self.producers.states.check(header)? {
            // An unclean election has chosen this log before it got the rest of a batch that its start cuts.
            SequenceCheck::Duplicate(stored) if stored.last_offset >= self.end_offset() => {
                Ok(SequenceCheck::Unconfirmed)
            }
            check => Ok(check),
        }
    }

    /// Returns the producer's open transaction, if it has one.
    pub fn ongoing_transaction(&self, producer: ProducerId) -> Option<OngoingTransaction> {
        self.producers.states.ongoing_transaction(producer)
    }

    /// Returns the first offset of the oldest transaction that is open, whose marker is not below `high_watermark`
    /// (T32), or whose marker may be corrupt and was never read. It is never before the log's start, although retention
    /// or delete-records may have removed the beginning of that transaction.
    pub fn first_unstable_offset(&self, high_watermark: Offset) -> Option<Offset> {
        let in_doubt = self.producers.gaps.iter().filter_map(Gap::first_in_doubt);
        let first = in_doubt.chain(self.producers.states.first_unstable_offset(high_watermark)).min()?;
        Some(first.max(self.start.offset()))
    }

    /// Returns the first offset of the oldest open transaction. It may lie before the log's start.
    pub fn oldest_open_transaction(&self) -> Option<Offset> {
        self.producers.states.oldest_open()
    }

    /// Returns the aborted transactions that have records in `from..to`, in the order of their markers.
    pub fn aborted_in(&self, from: Offset, to: Offset) -> Vec<AbortedTransaction> {
        self.producers.states.aborted_in(from, to)
    }

    /// Returns an offset that a read of `max_bytes` from `from` can't reach, because the abort markers before it are
    /// larger. A read that ends there does not list all aborted transactions of its segment.
    pub fn bound_by_aborts(&self, from: Offset, max_bytes: usize) -> Offset {
        self.producers.states.end_of_aborts(from, max_bytes / highwater_record::HEADER_LEN).unwrap_or(Offset::MAX)
    }

    /// Returns the aborted transactions that have records among those that `plan` reads. The read begins at `from` and
    /// ends at or before `below`. A few other transactions may be returned too.
    pub fn aborted_among(&self, plan: &ReadPlan, from: Offset, below: Offset) -> Vec<AbortedTransaction> {
        if self.producers.states.has_aborted_after(from) {
            self.producers.states.aborted_in(from, below.min(plan.records_end()))
        } else {
            Vec::new()
        }
    }

    /// Returns the newest epoch that a transactional batch or a marker of `producer` had, if there was one.
    pub fn producer_epoch(&self, producer: ProducerId) -> Option<ProducerEpoch> {
        self.producers.states.epoch_of(producer)
    }

    /// Returns every producer that the log knows.
    pub fn producers(&self) -> Vec<ProducerDescription> {
        self.producers.states.describe()
    }

    /// Forgets the producers for which `has_gone` returns `true`, except those with an open transaction. Returns how
    /// many it has forgotten.
    pub fn expire_producers(&mut self, has_gone: impl Fn(ProducerId) -> bool) -> usize {
        self.checked(|log| log.producers.states.expire(has_gone))
    }

    /// Stamps the producers of the next batches with `generation`. Returns the number of producers that the log knows.
    pub fn begin_producer_generation(&mut self, generation: ProducerGeneration) -> usize {
        self.checked(|log| {
            log.producers.states.set_generation(generation);
            log.producers.states.count()
        })
    }

    pub fn knows_producer(&self, producer: ProducerId) -> bool {
        self.producers.states.knows(producer)
    }

    pub fn producer_count(&self) -> usize {
        self.producers.states.count()
    }

    /// Counts the producers that are recent or have an open transaction. `leads_since` is the generation from which
    /// this replica has been the leader.
    pub fn count_recent_producers(&self, recent: RecentProducers, leads_since: Option<ProducerGeneration>) -> usize {
        self.producers.states.count_recent(recent, leads_since)
    }

    /// Adds the producers without an open transaction to `counts`, by the generation in which they have last written.
    pub fn count_producers(&self, counts: &mut BTreeMap<ProducerGeneration, usize>) {
        self.producers.states.count_by_generation(counts);
    }

    /// Forgets the least recent producers without an open transaction.
    pub fn forget_producers(&mut self, cutoff: ProducerCutoff) {
        self.checked(|log| log.producers.states.forget_until(cutoff));
    }

    /// Encodes what the log remembers of batches before its start, for [`Self::restart_at`] of another replica.
    pub fn deleted_batches(&self) -> Vec<u8> {
        self.batches_before(self.start.offset())
    }

    /// Returns [`Self::deleted_batches`] as if the log started at `start`.
    pub fn batches_before(&self, start: Offset) -> Vec<u8> {
        self.producers.states.encode_deleted(start)
    }

    /// Adds the unknown producers of the leader's [`Self::deleted_batches`] after a truncation, which may have removed
    /// the snapshots that had them. Does nothing unless this log is empty, and has the same start. Blocks on small
    /// fsyncs; rare.
    pub fn adopt_deleted_batches(&mut self, bytes: &[u8]) {
        self.checked(|log| {
            let is_empty = log.check_open().is_ok() && log.end_offset() == log.start.offset();
            if !is_empty || !log.producers.states.adopt_deleted(log.start.offset(), bytes) {
                return;
            }
            reach::mark(Mark::DeletedBatchesAdopted);
            let written = Snapshots::write_for_start(&*log.disk, &log.dir, log.start.offset(), &log.producers.states);
            if let Err(error) = written.and_then(|()| log.keep_only_snapshot_at_start()) {
                tracing::warn!(
                    partition = %log.partition, %error,
                    "can't store the producers of deleted batches; a crash before the next snapshot loses them"
                );
            }
            if log.has_lost_state() {
                // A failed write takes the data directory offline, which the next call reports.
                let _ = log.accept_lost_state();
            }
        });
    }

    /// Appends a transaction marker, as the leader. Fails if the log knows a newer epoch of the producer, or of the
    /// transaction coordinator.
    pub fn append_marker(
        &mut self,
        batch: &Batch,
        epoch: LeaderEpoch,
        now: TimestampMs,
    ) -> Result<Appended, AppendError> {
        self.checked(|log| {
            let marker = marker_of(batch).ok_or(AppendError::Empty)?;
            log.producers.states.check_marker(batch.header(), marker).map_err(AppendError::Producer)?;
            log.append_leader(std::slice::from_ref(batch), epoch, TimestampType::CreateTime, now)
        })
    }

    /// Applies appended batches to the producer states. `markers` has one entry for each header: the transaction marker
    /// in that batch, if it is one.
    pub(super) fn apply_to_producers(
        &mut self,
        headers: &[BatchHeader],
        markers: impl IntoIterator<Item = Option<EndTransactionMarker>>,
    ) {
        for (header, marker) in headers.iter().zip(markers) {
            self.producers.apply(header, marker);
        }
    }

    /// Writes a snapshot of the producer states at the log's end. Without it, the next start has more to read.
    ///
    /// Fails only if disk space or file descriptors run out. A bad disk or a corrupt batch also prevents the snapshot,
    /// but must not stop deletions: the other replicas have the states then ([`Self::has_lost_state`]).
    pub(super) fn write_producer_snapshot(&mut self) -> io::Result<()> {
        let end = self.end_offset();
        let epoch = epoch_before(&self.epochs, end);
        // No power loss and no clean election takes a snapshot below this offset away.
        let settled = self.sync.flushed().min(self.high_watermark);
        let LogProducers { states, snapshots: Some(snapshots), gaps, .. } = &mut self.producers else { return Ok(()) };
        if !gaps.is_empty() {
            return Ok(());
        }
        match snapshots.write(&*self.disk, &self.dir, (end, epoch), states, settled, self.segments.active().base()) {
            Ok(path) => {
                self.producers.bytes_since_snapshot = 0;
                self.sync.add_closed_files([path]);
                self.sync.add_file_names();
            }
            Err(error) if disk::is_shortage(&error) => return Err(error),
            Err(error) => tracing::debug!(partition = %self.partition, %error, "can't write a producer snapshot"),
        }
        Ok(())
    }

    /// Returns whether a durable snapshot has the producer states of all batches before `offset`.
    ///
    /// A snapshot below the flushed offset is durable. It was written before the record at its offset, so the sync that
    /// flushed this record has covered it.
    pub(super) fn has_durable_snapshot_from(&self, offset: Offset) -> bool {
        self.producers.snapshot_offsets().any(|at| offset <= at && at < self.sync.flushed())
    }

    /// Returns whether the log has deleted segments that no snapshot covers.
    pub(super) fn lacks_snapshot_of_deleted(&self) -> bool {
        let first = self.segments.first_offsets().start;
        self.producers.snapshot_offsets().max().unwrap_or(Offset::ZERO) < first
    }

    /// Notes durably if the states were just rebuilt without the producers of deleted segments. Their snapshot is
    /// corrupt or missing, or a bad disk or a corrupt batch has prevented it. Blocks on an fsync in that case.
    fn note_lost_producers(&mut self) -> io::Result<()> {
        if !self.lacks_snapshot_of_deleted() || self.has_lost_state() {
            return Ok(());
        }
        tracing::error!(partition = %self.partition, "no intact snapshot has the producers of the deleted records");
        let state = Checkpoint { has_lost_state: true, ..*self.checkpoint.latest() };
        self.checkpoint.write_durably(&*self.disk, state)
    }

    /// Lets the next sync cover the snapshots that an unclean stop may have left in the page cache only.
    pub(super) fn mark_snapshots_unsynced(&mut self) {
        let flushed = self.sync.flushed();
        let unsynced = self.producers.snapshot_offsets().filter(|at| *at >= flushed);
        self.sync.add_closed_files(unsynced.map(|at| Snapshots::path(&self.dir, at)));
    }

    /// Takes the batches from `end` on, which were just truncated, out of the producer states. This reads no batches
    /// unless they were committed, or appended before the log was opened.
    pub(super) fn truncate_producers(&mut self, end: Offset) -> io::Result<()> {
        let LogProducers { states, snapshots, undo, gaps, is_outdated, .. } = &mut self.producers;
        match snapshots {
            Some(snapshots) if gaps.is_empty() && undo.undo_from(states, end) => {
                snapshots.remove_after(&*self.disk, &self.dir, end)?;
                *is_outdated = false;
                Ok(())
            }
            _ => self.rebuild_producers(),
        }
    }

    /// Rebuilds the producer states from the newest snapshot and the batches after it. Blocks while it reads them,
    /// which are usually those since the last [checkpoint](Self::checkpoint).
    pub(super) fn rebuild_producers(&mut self) -> io::Result<()> {
        let end = self.end_offset();
        let mut snapshots = match self.producers.snapshots.take() {
            Some(snapshots) => snapshots,
            None => Snapshots::open(&*self.disk, &self.dir)?,
        };
        let (from, mut states) = {
            let epochs = &self.epochs;
            let newest = snapshots.newest(&*self.disk, &self.dir, end, |offset| epoch_before(epochs, offset))?;
            newest.unwrap_or_default()
        };
        self.drop_aborted_without_marker(&mut states, Offset::ZERO, from)?;
        let last_removed_marker = self.producers.last_removed_marker;
        states.set_generation(self.producers.states.generation());
        let undo = UndoList::beginning_at(from.max(self.high_watermark));
        let mut rebuilt =
            LogProducers { states, snapshots: Some(snapshots), undo, last_removed_marker, ..LogProducers::default() };
        let mut corrupt = Vec::new();
        let active = self.segments.at(end);
        for sealed in self.segments.sealed().iter().chain(std::iter::once(&active)).filter(|sealed| sealed.end > from) {
            let first = if from <= sealed.base() {
                (sealed.base(), 0)
            } else if sealed.base() == active.base() {
                self.segments.active().index.offsets.floor(sealed.base(), from)
            } else {
                OffsetIndex::load(&*self.disk, &sealed.segment.path(index::EXTENSION), sealed.len)?
                    .floor(sealed.base(), from)
            };
            walk_segment_from(&*self.disk, sealed, first, |walked| match walked {
                Walked::Batch(header, marker) if header.base_offset >= from => rebuilt.apply(&header, marker),
                Walked::Batch(..) => {}
                Walked::Corrupt { range, may_have_markers } => {
                    corrupt.push(range);
                    let unknown = CorruptRange { start: range.start.max(from), ..range };
                    if !unknown.is_empty() {
                        rebuilt.gaps.push(Gap::new(unknown, may_have_markers, &rebuilt.states));
                    }
                }
            })?;
        }
        rebuilt.on_start_moved(self.start.offset());
        rebuilt.states.on_high_watermark(self.high_watermark);
        rebuilt.states.check_all_producers();
        reach::mark_if(!corrupt.is_empty(), Mark::ProducersRebuiltWithGaps);
        self.producers = rebuilt;
        corrupt.into_iter().for_each(|range| self.note_corruption(range));
        self.note_lost_producers()
    }

    /// Updates the producer states after offsets `start..end` were repaired. Batches that the corruption had hidden are
    /// there again. They can show that compaction has removed a transaction marker.
    pub(super) fn update_repaired_producers(&mut self, start: Offset, end: Offset) -> io::Result<()> {
        if self.producers.has_gaps() {
            return self.rebuild_producers();
        }
        let mut states = std::mem::take(&mut self.producers.states);
        let checked = self.drop_aborted_without_marker(&mut states, start, end);
        self.producers.states = states;
        checked
    }

    /// Removes aborted transactions from `states` if their markers, between `from` and `to`, are not in the log any
    /// more. `states` can come from a snapshot that is older than the compaction that removed them.
    fn drop_aborted_without_marker(&self, states: &mut ProducerStates, from: Offset, to: Offset) -> io::Result<()> {
        if !self.may_be_compacted() {
            return Ok(());
        }
        let mut removed = Vec::new();
        let active = self.segments.active_as_sealed();
        for sealed in self.segments.sealed().iter().chain(std::iter::once(&active)) {
            let markers: Vec<_> = states.abort_markers(from.max(sealed.base()), to.min(sealed.end)).collect();
            if !markers.is_empty() {
                removed.extend(missing_markers(&*self.disk, sealed, &markers)?);
            }
        }
        if !removed.is_empty() {
            let transactions = removed.len();
            let partition = self.partition;
            tracing::info!(
                %partition,
                transactions,
                "forgot aborted transactions whose markers compaction has removed"
            );
            reach::mark(Mark::SnapshotOlderThanCompaction);
            states.on_markers_removed(&removed);
        }
        Ok(())
    }

    /// Compaction has just removed the transaction markers at `offsets`, which are ascending, from the log.
    pub(super) fn on_markers_removed(&mut self, offsets: &[Offset]) {
        if let Some(last) = offsets.last() {
            self.producers.states.on_markers_removed(offsets);
            self.producers.last_removed_marker = self.producers.last_removed_marker.max(Some(*last));
        }
    }

    /// Writes a new snapshot if a compaction pass has removed transaction markers. With an older snapshot, the
    /// transactions of those markers would count as open forever.
    pub(super) fn replace_outdated_snapshots(&mut self) {
        let Some(last) = self.producers.last_removed_marker.take() else { return };
        let _ = self.write_producer_snapshot();
        if let Some(snapshots) = &mut self.producers.snapshots
            && let Err(error) = snapshots.remove_until(&*self.disk, &self.dir, last)
        {
            tracing::debug!(partition = %self.partition, %error, "can't remove an outdated snapshot of the producers");
        }
    }

    /// Removes the snapshots after `end` for good, before the high watermark is lowered to `end`. They lack the
    /// transactions that had ended below the old high watermark. If a power loss brought them back together with the
    /// truncated records, those transactions would count as committed or aborted, although they may still end
    /// otherwise.
    pub(super) fn forget_snapshots_after(&mut self, end: Offset) -> io::Result<()> {
        let Some(snapshots) = &mut self.producers.snapshots else { return Ok(()) };
        if snapshots.remove_after(&*self.disk, &self.dir, end)? {
            self.disk.sync_dir_blocking(&self.dir)
        } else {
            Ok(())
        }
    }

    /// Replaces the producer states of an empty log by `states`, which are those of the snapshot at its start.
    pub(super) fn restart_producers(&mut self, states: ProducerStates) -> io::Result<()> {
        let generation = self.producers.states.generation();
        self.producers.states = states;
        self.producers.states.set_generation(generation);
        self.producers.undo = UndoList::beginning_at(self.start.offset());
        self.producers.gaps.clear();
        self.keep_only_snapshot_at_start()
    }

    fn keep_only_snapshot_at_start(&mut self) -> io::Result<()> {
        match &mut self.producers.snapshots {
            Some(snapshots) => snapshots.keep_only(&*self.disk, &self.dir, self.start.offset()),
            None => Ok(()),
        }
    }

    #[cfg(test)]
    pub(crate) fn producer_states(&self) -> &ProducerStates {
        &self.producers.states
    }
}

/// Returns the leader epoch of the record before `offset`; `NONE` if there is no record, or if the history does not go
/// back so far.
pub(super) fn epoch_before(epochs: &EpochHistory, offset: Offset) -> LeaderEpoch {
    let before = epochs.entries().iter().rev().find(|(_, start)| *start < offset);
    before.map_or(LeaderEpoch::NONE, |(epoch, _)| *epoch)
}

/// Returns those of `markers` that the segment does not have. `markers` must be ascending, and lie within this segment.
fn missing_markers(
    disk: &dyn Disk,
    sealed: &SealedSegment,
    markers: &[(ProducerId, Offset)],
) -> io::Result<Vec<Offset>> {
    let file = disk.open(&sealed.segment.log_path(), OpenMode::Read)?;
    let index = OffsetIndex::load(disk, &sealed.segment.path(index::EXTENSION), sealed.len)?;
    let mut scanner =
        Scanner::new(&*file, 0, sealed.base(), sealed.len).with_end_offset(Some(sealed.end)).headers_only();
    let mut missing = Vec::new();
    for (producer, offset) in markers {
        let (indexed, position) = index.floor(sealed.base(), *offset);
        let at_entry = || Scanner::new(&*file, position, indexed, sealed.len).headers_only().peek();
        if position > scanner.position() && matches!(at_entry()?, Scanned::Batch { .. }) {
            scanner.seek(position, indexed);
        }
        loop {
            match scanner.peek()? {
                Scanned::Batch { header, .. } if header.next_offset() <= *offset => _ = scanner.next()?,
                Scanned::Batch { header, position } => {
                    let is_other = !header.attributes.is_control() || header.producer_id != *producer;
                    // A corrupt header must not pass for a removed marker, so the batch's CRC has to confirm it.
                    if is_other && Batch::from_bytes(scanner.batch_bytes(position, &header)?).is_ok() {
                        missing.push(*offset);
                    }
                    break;
                }
                // This region is corrupt. It is checked again once it is repaired.
                Scanned::End | Scanned::Bad(_) => break,
            }
        }
    }
    Ok(missing)
}
