//! Creates the batches that replace a corrupt range of which no replica has another copy.
//!
//! These are empty batches, and the transaction markers that [`LostMarkers`] finds.

use std::io;
use std::sync::Arc;

use highwater_record::{Batch, EndTransactionMarker, EpochHistory, TransactionResult, control_batch, stamp};
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

use super::Log;
use super::repair::fillers;
use super::walk::{Walked, walk_segment};
use crate::disk::{self, Disk};
use crate::error::{CorruptRange, DiscardError};
use crate::producers::{LostMarkers, Markers, Placed};
use crate::segment::SealedSegment;

/// A job that creates the replacement for a corrupt range. It changes nothing. Run it outside the log's lock.
pub struct DiscardJob {
    disk: Arc<dyn Disk>,
    segments: Vec<SealedSegment>,
    range: CorruptRange,
    /// All corrupt ranges that the log knows.
    noted: Vec<CorruptRange>,
    log_start: Offset,
    epochs: Arc<EpochHistory>,
    markers: LostMarkers,
}

/// The result of a [`DiscardJob`].
#[derive(Debug)]
pub struct Replacement {
    /// Contiguous batches for the whole range, for [`RepairJob::run`](super::RepairJob::run).
    pub batches: Vec<Batch>,
    /// The producer and the first offset of each transaction that counts as aborted because its outcome is not known.
    pub aborted_in_doubt: Vec<(ProducerId, Offset)>,
    /// The producers that may need a commit marker, and for which the range has no offset left.
    pub without_marker: Vec<ProducerId>,
}

impl Replacement {
    /// Returns the batches for the offsets before `end`, if another replica has the later ones.
    pub fn batches_before(&self, end: Offset) -> Vec<Batch> {
        let clip = |batch: &Batch| match batch.header() {
            header if header.next_offset() <= end => vec![batch.clone()],
            header => fillers(header.base_offset, end, header.leader_epoch),
        };
        self.batches.iter().flat_map(clip).collect()
    }
}

impl Log {
    /// Begins to create the replacement for the log's first corrupt range.
    pub fn begin_discard(&self, range: CorruptRange) -> Result<DiscardJob, DiscardError> {
        self.epochs.epoch_at(range.start).ok_or(DiscardError::UnknownEpoch(range.start))?;
        Ok(DiscardJob {
            disk: self.disk.clone(),
            segments: self.segments.to_vec(),
            range,
            noted: self.corruption.ranges().to_vec(),
            log_start: self.start.offset(),
            epochs: self.epochs.clone(),
            markers: LostMarkers::new(range, &self.producers.states, &self.producers.gaps)?,
        })
    }

    /// Replaces the corrupt range `noted` by the ranges of a [`DiscardError::OtherCorruption`].
    pub fn correct_corruption(&mut self, noted: CorruptRange, found: &[CorruptRange]) -> io::Result<()> {
        self.checked(|log| log.corruption.remove(noted));
        found.iter().for_each(|range| self.note_corruption(*range));
        // The producer states may lack batches that can be read now.
        self.checked(|log| log.update_repaired_producers(noted.start, noted.end))
    }
}

impl DiscardJob {
    /// Reads the range's segment. If the range may have had a transaction marker, this also reads the log from its
    /// start, at most to its end.
    ///
    /// Fails with [`DiscardError::OtherCorruption`] unless exactly the range is corrupt in this read too, so that one
    /// bad read costs no records. Corruption that is not noted is the same error, because it may hide markers.
    pub async fn run(self) -> Result<Replacement, DiscardError> {
        let may_have_markers = self.confirm_range().await?;
        let mut state = (self.markers, Vec::new());
        for sealed in self.segments.iter().filter(|_| may_have_markers) {
            if !state.0.needs_batches_from(sealed.base()) {
                break;
            }
            let observe = |(lost, found): &mut (LostMarkers, Vec<CorruptRange>), walked| match walked {
                Walked::Batch(header, marker) => lost.observe(&header, marker),
                Walked::Corrupt { range, .. } => found.push(range),
            };
            state = fold_segment(&self.disk, sealed, state, observe).await?;
        }
        let (lost, mut found) = state;
        let is_noted = |range: CorruptRange| {
            range.is_empty() || self.noted.iter().any(|known| known.start <= range.start && range.end <= known.end)
        };
        if !found.iter().all(|range| is_noted(clip(*range, self.log_start))) {
            found.push(self.range);
            return Err(DiscardError::OtherCorruption(found));
        }
        let Placed { markers, aborted_in_doubt, without_marker } = lost.finish();
        Ok(Replacement { batches: fill(self.range, &markers, &self.epochs)?, aborted_in_doubt, without_marker })
    }

    /// Checks that exactly the range is corrupt. Returns whether it may have had transaction markers.
    async fn confirm_range(&self) -> Result<bool, DiscardError> {
        let wanted = clip(self.range, self.log_start);
        let mut found = Vec::new();
        for sealed in self.segments.iter().filter(|sealed| wanted.start < sealed.end && sealed.base() < wanted.end) {
            let epochs = self.epochs.clone();
            let collect = move |found: &mut Vec<(CorruptRange, bool)>, walked| {
                let Some((range, may_have_markers)) = corruption_of(walked, &epochs) else { return };
                match found.last_mut() {
                    Some(last) if last.0.end == range.start => {
                        *last = (CorruptRange { end: range.end, ..last.0 }, last.1 || may_have_markers);
                    }
                    _ => found.push((range, may_have_markers)),
                }
            };
            found.extend(fold_segment(&self.disk, sealed, Vec::new(), collect).await?);
        }
        match found.iter().find(|(range, _)| clip(*range, self.log_start) == wanted) {
            Some((_, may_have_markers)) => Ok(*may_have_markers),
            None => Err(DiscardError::OtherCorruption(found.iter().map(|(range, _)| *range).collect())),
        }
    }
}

/// Returns the offsets of `walked` if a read rejects them, and whether they may have had transaction markers.
fn corruption_of(walked: Walked, epochs: &EpochHistory) -> Option<(CorruptRange, bool)> {
    match walked {
        Walked::Corrupt { range, may_have_markers } => Some((range, may_have_markers)),
        Walked::Batch(header, marker) => {
            // A batch's CRC does not cover its leader epoch.
            let is_corrupt = epochs.epoch_at(header.base_offset).is_some_and(|known| known != header.leader_epoch);
            let range = CorruptRange { start: header.base_offset, end: header.next_offset() };
            is_corrupt.then_some((range, marker.is_some()))
        }
    }
}

/// Returns the part of `range` from `log_start` on.
fn clip(range: CorruptRange, log_start: Offset) -> CorruptRange {
    CorruptRange { start: range.start.max(log_start), ..range }
}

/// Walks through a segment on a thread of the disk, and returns `state` as `visit` has changed it.
async fn fold_segment<T: Send + 'static>(
    disk: &Arc<dyn Disk>,
    sealed: &SealedSegment,
    mut state: T,
    visit: impl Fn(&mut T, Walked) + Send + 'static,
) -> io::Result<T> {
    let reader = disk.clone();
    let sealed = sealed.clone();
    let walk = move || walk_segment(&*reader, &sealed, |walked| visit(&mut state, walked)).map(|()| state);
    disk::run_on(&**disk, walk).await?
}

/// Returns the markers as batches, and empty batches for the other offsets of `range`.
fn fill(range: CorruptRange, markers: &Markers, epochs: &EpochHistory) -> Result<Vec<Batch>, DiscardError> {
    let mut all = Vec::new();
    let mut base = range.start;
    while base < range.end {
        let epoch = epochs.epoch_at(base).ok_or(DiscardError::UnknownEpoch(base))?;
        if let Some((producer, result)) = markers.get(&base) {
            reach::mark_if(*result == TransactionResult::Abort, Mark::AbortMarkerRebuilt);
            all.push(rebuild_marker(*producer, *result, base, epoch));
            base = base.next();
            continue;
        }
        let limit = markers.range(base..).next().map_or(range.end, |(offset, _)| *offset);
        let end = epochs.end_of(epoch, range.end).map_or(limit, |(_, end)| end.min(limit));
        all.extend(fillers(base, end, epoch));
        base = end;
    }
    Ok(all)
}

/// Returns a marker for `offset`. The epochs of the lost one are not known, so it has the lowest, which fence nobody.
fn rebuild_marker(producer: ProducerId, result: TransactionResult, offset: Offset, epoch: LeaderEpoch) -> Batch {
    let marker = EndTransactionMarker { result, coordinator_epoch: 0 };
    let built = control_batch(marker, producer, ProducerEpoch::new(0), TimestampMs::NONE);
    let mut bytes = Vec::from(built.expect("a marker fits into a batch"));
    stamp(&mut bytes, offset, epoch);
    Batch::from_bytes(bytes.into()).expect("a marker that was just built is valid")
}
