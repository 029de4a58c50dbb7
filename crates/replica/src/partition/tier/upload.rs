//! Decides when a leader uploads which records, and reads them from its log.

use bytes::Bytes;
use highwater_metadata::TierObject;
use highwater_settings::TierSettings;
use highwater_storage::{Log, ReadPlan};
use highwater_tier::Aborted;
use highwater_types::mutation::{self, Mutation};
use highwater_types::{Offset, TimestampMs, TopicConfig};

use super::{TierHandle, TierView, continues};
use crate::partition::PartitionError;
use crate::partition::fetch::last_stable;

/// A short retention does not cause more frequent uploads than this, in milliseconds. Stores bill each call.
const INTERVAL_MS_MIN: u64 = 10_000;

/// The next object of a tier.
pub(crate) struct UploadPlan {
    /// The tier that the object continues.
    pub view: TierView,
    /// The tier's start with this object.
    pub start: Offset,
    pub from: Offset,
    /// The object's end, which is the end of a batch.
    pub end: Offset,
}

/// Returns the waiting bytes, and the milliseconds since the last upload, from which an upload is due. Records can't
/// be deleted before their upload, so a short retention lowers both.
fn upload_limits(settings: &TierSettings, config: &TopicConfig) -> (u64, u64) {
    let least = |limits: [Option<u64>; 2]| limits.into_iter().flatten().min().unwrap_or(u64::MAX);
    let bytes =
        least([config.tier.local_retention_bytes, config.retention_bytes]).max(config.segment_bytes_effective());
    let ms = least([config.tier.local_retention_ms, config.retention_ms]).max(INTERVAL_MS_MIN);
    (settings.object_bytes.min(bytes), settings.upload_interval_ms.min(ms))
}

/// Returns the end of an object that begins at `from`. It is `limit`, unless the records up to there fill several
/// objects.
fn object_end(settings: &TierSettings, log: &Log, from: Offset, limit: Offset) -> Offset {
    let is_backlog = log.estimate_bytes(from, limit) / 2 > settings.object_bytes;
    if is_backlog { log.segment_end_after(from, settings.object_bytes).min(limit) } else { limit }
}

impl TierHandle {
    /// Returns the next object, if it is due.
    pub(crate) fn plan_upload(&self) -> Option<UploadPlan> {
        let tiering = self.partition.tiering().ok().filter(|tiering| !tiering.settings.read_only)?;
        let settings = &tiering.settings;
        let state = &mut *self.partition.lock();
        state.tier_in(self.term).filter(|tier| !tier.view.is_unverified)?;
        let start = state.log_start();
        let committed = state.role.leader()?.high_watermark();
        let tier = state.tier.as_mut()?;
        let log = state.log.open()?;
        let from = tier.view.state.end().max(start);
        let is_waiting = from < committed && state.config.tier.uploads();
        tier.waiting_since = is_waiting.then(|| tier.waiting_since.unwrap_or(self.partition.context.clock.now()));

        let uncommitted = mutation::is_on(Mutation::TierUploadsUncommitted);
        let stable = if uncommitted { log.end_offset() } else { last_stable(log, committed) };
        let (bytes, interval_ms) = upload_limits(settings, &state.config);
        let waiting = log.estimate_bytes(from, stable);
        let now = self.partition.context.clock.cluster_timestamp();
        let newest = tier.view.state.newest.as_ref();
        let is_time = newest.is_none_or(|newest| now.get().abs_diff(newest.uploaded_at.get()) >= interval_ms);
        let is_due = tiering.is_flush_pending(self.partition.tp, from) || is_time || waiting >= bytes;
        (from < stable && state.config.tier.uploads() && is_due).then(|| {
            let end = object_end(settings, log, from, stable);
            UploadPlan { view: tier.view.clone(), start, from, end }
        })
    }

    /// Returns the next of the objects that replace those of `view` after `earlier`, or all of them if that is `None`.
    /// Returns `None` unless the log has all these records and the outcomes of their transactions, and agrees with
    /// `earlier`.
    pub(crate) fn plan_replacement(&self, view: &TierView, earlier: Option<&TierObject>) -> Option<UploadPlan> {
        let settings = &self.partition.tiering().ok().filter(|tiering| !tiering.settings.read_only)?.settings;
        let state = self.partition.lock();
        let log = state.log.open()?;
        let start = view.state.start;
        let from = earlier.map_or(start, |earlier| earlier.end);
        let tier_end = view.state.end();
        let stable = last_stable(log, state.role.high_watermark()?);
        let agrees = earlier.is_none_or(|earlier| continues(log, earlier));
        (log.start_offset() <= from && tier_end <= stable && agrees).then(|| {
            let end = object_end(settings, log, from, tier_end);
            UploadPlan { view: view.clone(), start, from, end }
        })
    }

    /// Plans the read of the next block of an object that ends at `end`, and returns its aborted transactions.
    pub(crate) fn read_for_upload(
        &self,
        (from, end): (Offset, Offset),
        bytes_max: usize,
    ) -> Result<(ReadPlan, Vec<Aborted>), PartitionError> {
        let mut state = self.partition.lock();
        let (_, log) = state.as_leader(self.partition.context.me, self.term.leader_epoch)?;
        let plan = log.read(from, end, bytes_max, true)?;
        let aborted = log.aborted_among(&plan, from, end).into_iter().map(|aborted| Aborted {
            producer_id: aborted.producer_id,
            first_offset: aborted.first_offset,
            last_offset: aborted.last_offset,
        });
        Ok((plan, aborted.collect()))
    }

    /// Returns a time by which all records before `end` had arrived.
    pub(crate) fn arrival_before(&self, end: Offset) -> TimestampMs {
        let now = self.partition.context.clock.arrival_time();
        let arrived_at = self.partition.lock().log.open().and_then(|log| log.arrival_at(end.plus(-1)).arrived_at);
        arrived_at.map_or(now, |arrived_at| arrived_at.min(now))
    }

    /// Returns the producers' states for an object that ends at `end`. Fails if the leadership has ended, because the
    /// log may then have been truncated while the upload read it.
    pub(crate) fn producers_for_upload(&self, end: Offset) -> Result<Bytes, PartitionError> {
        let mut state = self.partition.lock();
        let (_, log) = state.as_leader(self.partition.context.me, self.term.leader_epoch)?;
        Ok(log.batches_before(end).into())
    }

    /// Returns the bytes of the segments that have no record below `tier_end`. With the tier's, they count toward
    /// `retention.bytes`; no record counts twice (KAFKA-17062).
    pub(crate) fn bytes_beyond(&self, tier_end: Offset) -> u64 {
        let from = if mutation::is_on(Mutation::TierSizeCountedTwice) { Offset::ZERO } else { tier_end };
        self.partition.lock().log.open().map_or(0, |log: &Log| log.segment_bytes_from(from))
    }
}
