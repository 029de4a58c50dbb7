//! Creates the batches that replace a corrupt range of which no replica has another copy.
//!
//! These are empty batches, and the transaction markers that [`LostMarkers`] finds.

use std::io;
use std::sync::Arc;

use highwater_record::{Batch, EndTransactionMarker, EpochHistory, TransactionResult, control_batch, stamp};
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

use super::Log;
use super::heal::fillers;
use super::producers::{Walked, walk_segment};
use crate::disk::{self, Disk};
use crate::error::{CorruptRange, GiveUpError};
use crate::producers::{AbortedTransaction, LostMarkers, Markers};
use crate::segment::SealedSegment;

/// A job that creates the replacement for a corrupt range. It changes nothing. Run it outside the log's lock.
pub struct GiveUpJob {
    disk: Arc<dyn Disk>,
    segments: Vec<SealedSegment>,
    range: CorruptRange,
    epochs: Arc<EpochHistory>,
    markers: LostMarkers,
}

/// The result of a [`GiveUpJob`].
#[derive(Debug)]
pub struct Replacement {
    /// Contiguous batches for the whole range, for [`HealJob::run`](super::HealJob::run).
    pub batches: Vec<Batch>,
    /// The transactions that the batches abort because their outcome is not known.
    pub aborted_in_doubt: Vec<AbortedTransaction>,
}

impl Log {
    /// Begins to create the replacement for the log's first corrupt range.
    pub fn begin_give_up(&self, range: CorruptRange) -> Result<GiveUpJob, GiveUpError> {
        self.epochs.epoch_at(range.start).ok_or(GiveUpError::UnknownEpoch(range.start))?;
        Ok(GiveUpJob {
            disk: self.disk.clone(),
            segments: self.sealed.iter().cloned().chain([self.segment_at(self.end_offset())]).collect(),
            range,
            epochs: self.epochs.clone(),
            markers: LostMarkers::new(range, &self.producers.states, &self.producers.gaps)?,
        })
    }
}

impl GiveUpJob {
    /// Reads the range's segment. If the range may have had a transaction marker, this also reads the log from its start,
    /// at most to its end.
    pub async fn run(self) -> Result<Replacement, GiveUpError> {
        let may_have_markers = self.may_have_markers().await?;
        let mut lost = self.markers;
        for sealed in self.segments.iter().filter(|_| may_have_markers) {
            if !lost.needs_batches_from(sealed.base()) {
                break;
            }
            let observe = |lost: &mut LostMarkers, walked| match walked {
                Walked::Batch(header, marker) => lost.observe(&header, marker),
                Walked::Corrupt { .. } => {}
            };
            lost = fold_segment(&self.disk, sealed, lost, observe).await?;
        }
        let (markers, aborted_in_doubt) = lost.finish();
        Ok(Replacement { batches: fill(self.range, &markers, &self.epochs)?, aborted_in_doubt })
    }

    async fn may_have_markers(&self) -> io::Result<bool> {
        let wanted = self.range;
        let Some(sealed) = self.segments.iter().find(|sealed| wanted.start < sealed.end) else { return Ok(true) };
        let check = move |result: &mut bool, walked| match walked {
            Walked::Corrupt { range, may_have_markers } if range == wanted => *result = may_have_markers,
            Walked::Corrupt { .. } | Walked::Batch(..) => {}
        };
        fold_segment(&self.disk, sealed, true, check).await
    }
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
fn fill(range: CorruptRange, markers: &Markers, epochs: &EpochHistory) -> Result<Vec<Batch>, GiveUpError> {
    let mut all = Vec::new();
    let mut base = range.start;
    while base < range.end {
        let epoch = epochs.epoch_at(base).ok_or(GiveUpError::UnknownEpoch(base))?;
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
