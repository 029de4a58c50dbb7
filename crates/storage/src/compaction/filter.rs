//! The rules of compaction: what is kept of each batch. They need no files. Batches come in order, from the log's start
//! on.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use highwater_record::{Batch, BatchError, BatchHeader, FILLER_OFFSETS_MAX, Record, filler};
use highwater_types::mutation::{self, Mutation};
use highwater_types::{LeaderEpoch, Offset, ProducerId, TimestampMs};

use super::CompactionLimits;
use super::key_map::KeyMap;
use crate::producers::{AbortedTransaction, marker_of};

/// The most bytes to which a batch is decompressed.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// The rules that hold for a whole pass.
pub(super) struct PassRules {
    pub(super) now: TimestampMs,
    /// See [`CompactionLimits::latest`].
    latest: TimestampMs,
    /// The offset of the log's last record, if it has to stay.
    last_record: Option<Offset>,
    pub(super) delete_retention_ms: u64,
    /// Tombstones and transaction markers may be removed once their delete horizon has passed.
    pub(super) may_delete: bool,
    /// The base offsets of the batches from which producer states follow, ascending. Such a batch stays, if need be
    /// without records.
    pub(super) batches_to_keep: Vec<Offset>,
    /// The aborted transactions of each producer, in order: first offset, and offset of the marker.
    aborted: BTreeMap<ProducerId, Vec<(Offset, Offset)>>,
}

impl PassRules {
    pub(super) fn new(
        limits: &CompactionLimits,
        delete_retention_ms: u64,
        batches_to_keep: Vec<Offset>,
        all_aborted: &[AbortedTransaction],
    ) -> Self {
        let mut aborted: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for one in all_aborted {
            aborted.entry(one.producer_id).or_default().push((one.first_offset, one.last_offset));
        }
        let CompactionLimits { now, latest, all_in_sync: may_delete, .. } = *limits;
        Self { now, latest, last_record: None, delete_retention_ms, may_delete, batches_to_keep, aborted }
    }

    /// Takes the batch's last record for that of the log, unless readers do not get it. Batches must come in order.
    pub(super) fn note_last_record(&mut self, header: &BatchHeader) {
        if !header.attributes.is_control() && header.record_count > 0 && !self.is_aborted(header) {
            self.last_record = Some(header.last_offset());
        }
    }

    /// The transactions of one producer never overlap. So only the first one that ends after the batch can contain it.
    fn is_aborted(&self, header: &BatchHeader) -> bool {
        let Some(aborted) = self.aborted.get(&header.producer_id) else { return false };
        let next = aborted.partition_point(|(_, last)| *last < header.base_offset);
        header.attributes.is_transactional() && aborted.get(next).is_some_and(|(first, _)| *first <= header.base_offset)
    }

    fn must_keep(&self, header: &BatchHeader) -> bool {
        self.batches_to_keep.binary_search(&header.base_offset).is_ok()
    }

    /// Returns the delete horizon of what becomes clean now: when its tombstones, or the marker that it is, may be
    /// removed.
    fn new_horizon(&self) -> TimestampMs {
        let time = i64::try_from(self.delete_retention_ms).unwrap_or(i64::MAX);
        TimestampMs::new(self.latest.get().saturating_add(time).max(0))
    }

    /// Returns whether the batch has a delete horizon that has passed, so that its tombstones or its marker can go.
    fn is_past_horizon(&self, header: &BatchHeader) -> bool {
        self.may_delete && header.delete_horizon().is_some_and(|horizon| horizon <= self.now)
    }

    /// Notes the keys of a batch. Returns `false` if there is no room for them.
    pub(super) fn note_keys(&self, batch: &Batch, keys: &mut KeyMap) -> Result<bool, BatchError> {
        let header = batch.header();
        if header.attributes.is_control() || header.record_count == 0 || self.is_aborted(header) {
            return Ok(true);
        }
        if !keys.has_room(header.record_count as usize) {
            return Ok(false);
        }
        for record in batch.records(DECOMPRESSED_BYTES_MAX)?.without_headers() {
            let record = record?;
            if let Some(key) = &record.key {
                keys.note(key, record.offset);
            }
        }
        Ok(true)
    }
}

/// The earliest and the latest delete horizon of the tombstones and markers that a pass has left for later.
#[derive(Default)]
pub(super) struct DeleteHorizons(Option<(TimestampMs, TimestampMs)>);

impl DeleteHorizons {
    fn add(&mut self, horizon: TimestampMs) {
        let (earliest, latest) = self.0.unwrap_or((horizon, horizon));
        self.0 = Some((earliest.min(horizon), latest.max(horizon)));
    }

    /// Returns when a pass is due although the log has no new records. That is at the latest horizon, so a busy log
    /// gets no additional passes. But horizons from a longer `delete.retention.ms` than the current one delay no
    /// others.
    pub(super) fn next_pass_at(&self, rules: &PassRules) -> Option<TimestampMs> {
        self.0.map(|(earliest, latest)| rules.new_horizon().clamp(earliest, latest))
    }
}

/// The decision about one batch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BatchOutcome {
    Keep,
    Replace(Bytes),
    Drop,
}

/// Decides what becomes of each batch, from the log's start on.
pub(super) struct BatchFilter<'a> {
    rules: &'a PassRules,
    keys: &'a KeyMap,
    /// Batches that reach beyond this offset stay as they are, because their keys were not read.
    clean_to: Offset,
    /// Producers of whose current transaction compaction has kept at least one batch. The marker of that transaction
    /// has to stay too.
    in_transaction: &'a mut BTreeSet<ProducerId>,
    horizons: &'a mut DeleteHorizons,
}

impl<'a> BatchFilter<'a> {
    pub(super) fn new(
        rules: &'a PassRules,
        keys: &'a KeyMap,
        clean_to: Offset,
        in_transaction: &'a mut BTreeSet<ProducerId>,
        horizons: &'a mut DeleteHorizons,
    ) -> Self {
        Self { rules, keys, clean_to, in_transaction, horizons }
    }

    pub(super) fn filter_batch(&mut self, batch: &Batch) -> Result<BatchOutcome, BatchError> {
        let header = batch.header();
        if header.next_offset() > self.clean_to {
            return Ok(BatchOutcome::Keep);
        }
        if header.is_filler() {
            return Ok(BatchOutcome::Drop);
        }
        if header.attributes.is_control() {
            return self.filter_marker(batch);
        }
        let outcome = self.filter_data(batch)?;
        if outcome != BatchOutcome::Drop && header.attributes.is_transactional() {
            self.in_transaction.insert(header.producer_id);
        }
        Ok(outcome)
    }

    fn filter_marker(&mut self, batch: &Batch) -> Result<BatchOutcome, BatchError> {
        let header = batch.header();
        if marker_of(batch).is_none() {
            return Ok(BatchOutcome::Keep);
        }
        let ends_something = self.in_transaction.remove(&header.producer_id);
        if ends_something || self.rules.must_keep(header) {
            return Ok(BatchOutcome::Keep);
        }
        if self.rules.is_past_horizon(header) {
            return Ok(BatchOutcome::Drop);
        }
        self.horizons.add(header.delete_horizon().unwrap_or(self.rules.new_horizon()));
        match header.delete_horizon() {
            Some(_) => Ok(BatchOutcome::Keep),
            None => {
                let keep = vec![true; header.record_count as usize];
                let kept = batch.unpack(DECOMPRESSED_BYTES_MAX)?.retain(&keep, Some(self.rules.new_horizon()))?;
                Ok(BatchOutcome::Replace(kept))
            }
        }
    }

    fn filter_data(&mut self, batch: &Batch) -> Result<BatchOutcome, BatchError> {
        let header = batch.header();
        let without_records = || {
            if !self.rules.must_keep(header) {
                BatchOutcome::Drop
            } else if header.record_count == 0 {
                BatchOutcome::Keep
            } else {
                BatchOutcome::Replace(batch.without_records())
            }
        };
        if header.record_count == 0 || self.rules.is_aborted(header) {
            return Ok(without_records());
        }
        let unpacked = batch.unpack(DECOMPRESSED_BYTES_MAX)?;
        let tombstones_go = self.rules.is_past_horizon(header) || mutation::is_on(Mutation::TombstonesGoAtOnce);
        let stays = |record: &Record| {
            if self.rules.last_record == Some(record.offset) {
                return true;
            }
            // A record without a key can never be replaced by a newer one, so it is removed. Producers can't write such
            // records to a compacted topic, but they may be older than the topic's policy.
            let Some(key) = &record.key else { return false };
            let is_newest = self.keys.newest(key).is_none_or(|newest| newest <= record.offset);
            is_newest && !(record.value.is_none() && tombstones_go)
        };
        let mut keep = Vec::with_capacity(header.record_count.min(1 << 16) as usize);
        let mut count = 0;
        let mut tombstones = 0;
        for record in unpacked.records().without_headers() {
            let record = record?;
            let kept = stays(&record);
            keep.push(kept);
            count += usize::from(kept);
            tombstones += usize::from(kept && record.key.is_some() && record.value.is_none());
        }
        let horizon = (tombstones > 0 && header.delete_horizon().is_none()).then(|| self.rules.new_horizon());
        // A tombstone that has outlived its horizon as the last record needs no pass before another record follows.
        if tombstones > 0 && !tombstones_go {
            self.horizons.add(header.delete_horizon().unwrap_or(self.rules.new_horizon()));
        }
        if count == 0 {
            return Ok(without_records());
        }
        if count == keep.len() && horizon.is_none() {
            return Ok(BatchOutcome::Keep);
        }
        Ok(BatchOutcome::Replace(unpacked.retain(&keep, horizon)?))
    }
}

/// A growing run of offsets of which no record is left. One filler will stand for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PendingFiller {
    base: Offset,
    next: Offset,
    epoch: LeaderEpoch,
}

impl PendingFiller {
    pub(super) fn new(header: &BatchHeader) -> Self {
        Self { base: header.base_offset, next: header.next_offset(), epoch: header.leader_epoch }
    }

    /// Adds the batch that follows, if one filler can stand for both. Returns whether it did.
    pub(super) fn extend(&mut self, header: &BatchHeader) -> bool {
        let fits = header.leader_epoch == self.epoch
            && header.base_offset == self.next
            && header.next_offset().distance_from(self.base) <= FILLER_OFFSETS_MAX;
        if fits {
            self.next = header.next_offset();
        }
        fits
    }

    pub(super) fn filler(&self) -> Bytes {
        filler(self.base, self.next, self.epoch)
    }
}
