//! One mirrored partition at its leader: what has to happen next, and the appends.
//!
//! ```text
//!              check passes            fetches
//!  Unchecked ───────────────► Copying ◄────────► the source has compacted its end ─► probe ─► Filling
//!      ▲  │                      │
//!      │  └► the source starts later ─► Filling
//!      └─────── any error, a new connection, or a new leader at the source
//! ```

use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::{ClusterImage, TopicMirror, TopicState};
use highwater_record::Batch;
use highwater_replica::partition::{MirrorHandle, MirrorPosition};
use highwater_types::{LeaderEpoch, Offset, ProducerId, TimestampMs};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::plan::{Failure, Plan, Target, abort_marker, filler_towards};
use super::progress::Progress;
use crate::source::{FetchedPartition, SourcePartition};

/// The number of responses in a row without records, although the source has some, after which a partition is probed.
const EMPTY_RESPONSES_MAX: u32 = 3;

/// The next step of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Unchecked,
    /// The source has said where its log starts and ends, and the check is due.
    Located {
        start: Offset,
        end: Offset,
    },
    Copying,
    /// The source may have no record up to its high watermark.
    Unprobed,
    /// Fillers lead up to this offset. With `is_log_start`, the source has deleted everything before it.
    Filling {
        to: Offset,
        is_log_start: bool,
    },
    /// A look-up, a check or a probe is running.
    Busy,
    /// The topic is being stopped.
    Halted,
}

/// See the [module](self).
pub(super) struct Cursor {
    pub partition: MirrorHandle,
    pub topic: Arc<TopicState>,
    pub leader_epoch: LeaderEpoch,
    /// `None`: the partition's leader at the source is not known.
    pub at: Option<SourcePartition>,
    pub phase: Phase,
    /// Changes whenever the partition starts over, so that the results of earlier requests are ignored.
    pub ticket: u64,
    pub retry_at: Option<Instant>,
    /// The failures since the last response to a fetch, or since the source has changed the leader.
    pub failures: u32,
    /// When the partition last got records. Those that have waited longest come first in a fetch.
    pub served_in: u64,
    /// Since when the source's log has ended before this one.
    pub short_since: Option<Instant>,
    pub is_deleting: bool,
    /// The timestamp of the last record that the log had at the check.
    pub last_timestamp: Option<TimestampMs>,
    /// The responses in a row without records, although the source has some.
    pub empty_responses: u32,
    pub progress: Arc<Mutex<Progress>>,
}

/// Returns whether a producer of this cluster may have, or may get, this id of a mirrored batch. The log would take
/// that producer's first batches for duplicates. If the source has taken over from this cluster, its records have the
/// ids of this cluster's earlier producers, which is no danger.
fn is_ambiguous(image: &ClusterImage, adopts: bool, id: ProducerId) -> bool {
    image.is_own_producer_id(id) && !(adopts && id < image.next_producer_id.0)
}

impl Cursor {
    pub fn new(
        partition: MirrorHandle,
        topic: Arc<TopicState>,
        leader_epoch: LeaderEpoch,
        ticket: u64,
        now: TimestampMs,
    ) -> Self {
        Self {
            partition,
            topic,
            leader_epoch,
            at: None,
            phase: Phase::Unchecked,
            ticket,
            retry_at: None,
            failures: 0,
            served_in: 0,
            short_since: None,
            is_deleting: false,
            last_timestamp: None,
            empty_responses: 0,
            progress: Progress::shared(now),
        }
    }

    pub fn mirror(&self) -> &TopicMirror {
        self.topic.mirror.as_deref().expect("a cursor belongs to a mirrored topic")
    }

    pub fn is_compacted(&self) -> bool {
        let config = self.topic.config();
        config.cleanup_policy.compacts() || config.was_compacted
    }

    /// Returns whether this is a repartition topic of Kafka Streams. It has no retention, and the application deletes
    /// the records that it has processed, so nobody misses them.
    pub fn is_purged_by_streams(&self) -> bool {
        let config = self.topic.config();
        self.topic.name.as_str().ends_with("-repartition")
            && (config.retention_ms, config.retention_bytes) == (None, None)
    }

    pub fn position(&self) -> Result<MirrorPosition, Failure> {
        Ok(self.partition.mirror_position(self.leader_epoch)?)
    }

    /// Fails if the log can't take a gap, because it may have had tombstones for the log's records.
    fn check_gap(&self, position: &MirrorPosition, now: TimestampMs) -> Result<(), Failure> {
        let config = self.topic.config();
        if !config.cleanup_policy.compacts() || position.log_start == position.log_end {
            return Ok(());
        }
        let known_before = self.mirror().caught_up_at.or(self.last_timestamp);
        self.progress.lock().check_gap(known_before, Duration::from_millis(config.delete_retention_ms), now)
    }

    fn append(&self, batches: &[Batch]) -> Result<MirrorPosition, Failure> {
        self.partition.append_mirrored(self.leader_epoch, batches)?;
        self.position()
    }

    /// Appends the records of a response. Returns the position after them.
    pub fn on_fetched(
        &mut self,
        fetched: &FetchedPartition,
        image: &ClusterImage,
        adopts: bool,
        now: TimestampMs,
    ) -> Result<MirrorPosition, Failure> {
        let mut position = self.position()?;
        if fetched.records.is_empty() {
            let is_missing = position.log_end < fetched.high_watermark;
            self.empty_responses = if is_missing { self.empty_responses + 1 } else { 0 };
            if self.empty_responses >= EMPTY_RESPONSES_MAX && self.topic.config().cleanup_policy.compacts() {
                self.empty_responses = 0;
                self.phase = Phase::Unprobed;
            }
        } else {
            self.empty_responses = 0;
            let is_ambiguous = |id| is_ambiguous(image, adopts, id);
            let target =
                Target { log_end: position.log_end, leader_epoch: self.leader_epoch, is_ambiguous: &is_ambiguous };
            let plan = Plan::new(fetched.records.clone(), &target)?;
            if plan.has_gap {
                self.check_gap(&position, now)?;
            }
            if !plan.batches.is_empty() {
                position = self.append(&plan.batches)?;
            }
        }
        self.progress.lock().on_appended(fetched, position.log_end, position.last_stable, now)?;
        self.failures = 0;
        Ok(position)
    }

    /// Appends the next filler towards `to`. Returns the position after it.
    ///
    /// If the source has deleted everything before `to`, the markers of the transactions that are open here may be
    /// gone. So the first offsets get abort markers. No reader is to get these transactions' records, which are deleted
    /// next. A transaction that is still open at the source begins again here with its next batch.
    pub fn fill(
        &mut self,
        position: MirrorPosition,
        to: Offset,
        is_log_start: bool,
        now: TimestampMs,
    ) -> Result<MirrorPosition, Failure> {
        if position.log_end >= to {
            self.phase = Phase::Copying;
            return Ok(position);
        }
        if !is_log_start {
            self.check_gap(&position, now)?;
        } else {
            let open = self.partition.producers()?.into_iter().filter(|one| one.transaction_start.is_some());
            let offsets = (position.log_end.get()..to.get()).map(Offset::new);
            let markers: Vec<_> =
                open.zip(offsets).map(|(open, at)| abort_marker(&open, at, self.leader_epoch)).collect();
            if !markers.is_empty() {
                return self.append(&markers);
            }
        }
        self.append(&[filler_towards(position.log_end, to, self.leader_epoch)?])
    }
}
