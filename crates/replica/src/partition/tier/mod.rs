//! The tier of a partition, as one replica knows it. Nothing here calls the bucket under the partition's lock.
//!
//! ```text
//!  tier start                 local start        tier end               log end
//!      |------------ in the bucket ------------------|
//!                                 |------------- on this disk -------------|
//! ```
//!
//! Clients see the tier's start as the log start offset. Each replica has a local start of its own.

mod lead;
mod read;
mod scrub;
mod status;
mod upload;

use std::borrow::Cow;
use std::sync::Arc;

use highwater_metadata::{ClusterImage, TierCommit, TierObject, TierState};
use highwater_record::EpochHistory;
use highwater_replication_core::{FollowerFetch, LogOffsets, last_epoch};
use highwater_storage::{Log, ReadError};
use highwater_tier::{ObjectRef, Tier};
use highwater_types::mutation::{self, Mutation};
use highwater_types::{LeaderEpoch, MetadataVersion, Offset, TopicPartition};

pub(crate) use self::lead::{Preparation, TierTerm};
use self::read::Downloads;
pub(crate) use self::status::Activity;
use self::status::Problems;
pub(crate) use self::upload::UploadPlan;
use super::{Assignment, DeferredWakeups, LockedState, Partition, PartitionError, log_offsets};
use crate::tiering::{TierProposal, Tiering};

/// A follower that lacks more of the tier than this starts at the tier's end, and does not copy it.
const COPIED_BYTES_MAX: u64 = 1 << 30;

/// A partition's tier in one metadata image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TierView {
    pub state: TierState,
    /// See [`highwater_metadata::TopicTiers::since`].
    pub since: MetadataVersion,
    /// See [`TierState::is_unverified`].
    pub is_unverified: bool,
}

/// The access of a tier's task to its partition, for one term. The task can't append records or serve clients with it.
#[derive(Clone)]
pub(crate) struct TierHandle {
    partition: Arc<Partition>,
    term: TierTerm,
}

/// The state that a replica of a tiered topic has in addition to others.
pub(super) struct ReplicaTier {
    view: TierView,
    /// The leader epochs in the newest footer that this broker has read, with that object's end.
    epochs: Option<(Offset, EpochHistory)>,
    /// The decision that this broker leads, while its log is not ready for that.
    postponed: Option<Assignment>,
    downloads: Downloads,
    problems: Problems,
    /// When this leader found committed records that are not uploaded, since the last upload; by `Clock::now`.
    waiting_since: Option<std::time::Duration>,
}

impl TierView {
    /// Returns `None` if the partition is not tiered.
    pub fn new(image: &ClusterImage, tp: TopicPartition) -> Option<Self> {
        let state = image.tier(tp)?.clone();
        let is_unverified = state.is_unverified(image.partition(tp)?.leader_epoch);
        Some(Self { state, since: image.tiers.topics.get(&tp.topic)?.since, is_unverified })
    }

    /// Returns the tier for a reader. `None` if it has no records.
    pub fn objects(&self) -> Option<Tier> {
        let newest = self.state.newest.as_ref()?;
        let key = newest.key.parse().expect("brokers commit only keys of objects");
        Some(Tier { start: self.state.start, newest: ObjectRef { key, bytes: newest.bytes } })
    }

    /// Returns whether `log` reaches the tier's end, and has the tier's records as far as both overlap.
    fn is_continued_by(&self, log: &Log) -> bool {
        // The leader of the last commit had the tier's records, and so has each log with a record of it or a successor.
        let descends = last_epoch(log.epochs(), log_offsets(log)) >= self.state.leader_epoch;
        log.end_offset() >= self.state.end()
            && (descends || self.state.newest.as_ref().is_none_or(|newest| continues(log, newest)))
    }
}

/// Returns whether `log` has the last record of `object`, or starts after it.
fn continues(log: &Log, object: &TierObject) -> bool {
    let has_last_record = log.epochs().epoch_at(object.end.plus(-1)) == Some(object.last_epoch)
        || mutation::is_on(Mutation::TierEpochNotCompared);
    log.start_offset() >= object.end || (log.end_offset() >= object.end && has_last_record)
}

impl ReplicaTier {
    fn new(view: TierView) -> Self {
        let (downloads, problems) = Default::default();
        Self { view, epochs: None, postponed: None, downloads, problems, waiting_since: None }
    }

    /// Returns whether `log` may be the last copy of the records of a lost object.
    fn needs_local_records(&self, log: &Log, partition: &Partition) -> bool {
        let state = &self.view.state;
        // Only a scrubber notices that a lost object is back.
        let is_scrubbed = partition.tiering().is_ok_and(|tiering| tiering.settings.scrub_interval_ms > 0);
        let lost = state.scrub.as_ref().and_then(|scrub| scrub.lost.as_ref()).filter(|_| is_scrubbed);
        self.problems.has_lost_newest() || lost.is_some_and(|lost| log.start_offset().max(state.start) < lost.end)
    }

    /// Returns the leader epochs of `log`, continued into the tier if they do not go back to `asked`. `None` if that
    /// needs a footer which this broker has not read yet.
    pub fn epochs_back_to<'a>(&self, log: &'a Log, asked: LeaderEpoch) -> Option<Cow<'a, EpochHistory>> {
        let local = log.epochs();
        let local_start = log.start_offset();
        let is_local = asked == LeaderEpoch::NONE
            || local.entries().first().is_some_and(|(first, _)| *first <= asked)
            || local_start <= self.view.state.start;
        let Some(newest) = self.view.state.newest.as_ref().filter(|_| !is_local) else {
            return Some(Cow::Borrowed(local));
        };
        let mut epochs = if asked >= newest.last_epoch {
            // A consumer or follower that has all records of the tier must not depend on the bucket.
            EpochHistory::from_entries([(newest.last_epoch, newest.end.plus(-1))]).ok()?
        } else {
            self.epochs.as_ref().filter(|(end, _)| *end >= local_start.min(newest.end))?.1.clone()
        };
        epochs.truncate_from(local_start);
        local.entries().iter().try_for_each(|(epoch, start)| epochs.assign(*epoch, *start).map(drop)).ok()?;
        Some(Cow::Owned(epochs))
    }

    /// Returns the tier's end, if the sender of `fetch` should start an empty log there.
    pub fn start_for_follower(&self, log: &Log, fetch: &FollowerFetch) -> Option<Offset> {
        let from = fetch.fetch_offset;
        let end = self.view.state.newest.as_ref()?.end;
        let is_far_behind = || {
            fetch.last_fetched_epoch == LeaderEpoch::NONE
                || from < log.start_offset()
                || log.estimate_bytes(from, end) > COPIED_BYTES_MAX
        };
        (from < end && (log.start_offset()..=log.end_offset()).contains(&end) && is_far_behind()).then_some(end)
    }
}

impl LockedState {
    /// Returns [`ReplicaTier::epochs_back_to`], also for a topic that is not tiered.
    pub(super) fn epochs_back_to<'a>(&self, log: &'a Log, asked: LeaderEpoch) -> Option<Cow<'a, EpochHistory>> {
        self.tier.as_ref().map_or(Some(Cow::Borrowed(log.epochs())), |tier| tier.epochs_back_to(log, asked))
    }

    /// Returns the end of the tier, if records are being uploaded.
    pub(super) fn uploaded_end(&self) -> Option<Offset> {
        Some(self.tier.as_ref().filter(|_| !self.config.tier.is_paused)?.view.state.end().max(self.log_start()))
    }

    /// Returns the log start offset that clients and followers are told.
    pub(super) fn log_start(&self) -> Offset {
        let local = self.log.open().map_or(Offset::ZERO, Log::start_offset);
        match self.tier.as_ref().map(|tier| &tier.view.state) {
            Some(TierState { start, newest: Some(_), .. }) => *start,
            Some(TierState { start, newest: None, .. }) => local.max(*start),
            None => local,
        }
    }

    /// Fails if a reader wants the records from `offset` on, and the bucket may have some of them that restored
    /// metadata does not name yet. "Out of range" would make a consumer skip them.
    pub(super) fn check_start_is_known(&self, offset: Offset) -> Result<(), PartitionError> {
        let is_unverified = self.tier.as_ref().map_or(self.may_have_lost_tier, |tier| tier.view.is_unverified);
        if is_unverified && offset < self.log_start() { Err(PartitionError::StartUnverified) } else { Ok(()) }
    }

    /// Returns the offset below which retention may delete this replica's segments. `None`: it deletes none.
    pub(super) fn deletable_below(&self, partition: &Partition) -> Option<Offset> {
        let log = self.log.open()?;
        if self.tier.as_ref().is_some_and(|tier| tier.needs_local_records(log, partition)) {
            return None;
        }
        // Records expire in the order of their offsets. So a paused tier has to expire before the records after it.
        let is_empty = |tier: &ReplicaTier| !tier.view.is_unverified && tier.view.state.newest.is_none();
        let has_expired = self.config.tier.is_paused && self.tier.as_deref().is_some_and(is_empty);
        if !self.config.tier.is_enabled || has_expired {
            return self.role.leader().map(|leader| leader.high_watermark());
        }
        let view = &self.tier.as_ref()?.view;
        let is_uploaded = partition.context.tiering.is_some() && !view.is_unverified && view.is_continued_by(log);
        self.role.high_watermark().filter(|_| is_uploaded).map(|committed| committed.min(view.state.end()))
    }

    /// Takes the tier of the newest metadata, before the role is decided.
    pub(super) fn set_tier(&mut self, view: Option<&TierView>) {
        let Some(view) = view else { return self.tier = None };
        self.tier.take_if(|tier| tier.view.since != view.since);
        let tier = self.tier.get_or_insert_with(|| Box::new(ReplicaTier::new(view.clone())));
        if tier.view.state.end() != view.state.end() {
            tier.waiting_since = None;
        }
        if tier.view.state.newest != view.state.newest {
            tier.problems.forget_lost_newest();
        }
        (tier.view, tier.postponed) = (view.clone(), None);
    }

    /// Deletes a leader's local records before the tier's start, and tells followers and readers that start.
    pub(super) fn apply_tier_start(&mut self, partition: &Partition, wakeups: &mut DeferredWakeups) {
        let (Some(leader), Some(log)) = (self.role.leader_mut(), self.log.open_mut()) else { return };
        let state = self.tier.as_ref().map(|tier| &tier.view.state);
        let mut has_moved = leader.set_tier(state.and_then(|state| Some(state.start..state.newest.as_ref()?.end)));
        if let Some(state) = state.filter(|state| state.start > log.start_offset()) {
            has_moved = true;
            if log.advance_start(state.start).is_err() {
                wakeups.report_unusable();
            }
        }
        if has_moved {
            self.log_start_moved(partition, wakeups);
        }
    }
}

impl Partition {
    pub(super) fn tiering(&self) -> Result<&Tiering, PartitionError> {
        self.context.tiering.as_deref().ok_or(PartitionError::NoBucket(self.context.me))
    }

    /// Returns whether the controller accepts `commit`. This replica has the new tier by then.
    pub(super) async fn commit_tier(&self, commit: TierCommit) -> Result<bool, PartitionError> {
        let (outcome, response) = tokio::sync::oneshot::channel();
        // Sending fails only while the broker stops.
        let _ = self.context.tier_proposals.send(TierProposal { commit, outcome });
        response.await.ok().and_then(Result::ok).ok_or(PartitionError::StartNotCommitted)
    }
}

impl TierHandle {
    /// Returns `None` unless the partition is tiered, and this broker leads it or is about to.
    pub(crate) fn new(partition: &Arc<Partition>) -> Option<Self> {
        let term = partition.lock().tier_term(partition.tp)?;
        Some(Self { partition: Arc::clone(partition), term })
    }

    pub(crate) fn term(&self) -> TierTerm {
        self.term
    }

    /// Returns whether the term still lasts.
    pub(crate) fn is_current(&self) -> bool {
        self.partition.lock().tier_in(self.term).is_some()
    }

    /// Returns the committed tier and the topic's configs. `None` if the topic is not tiered.
    pub(crate) fn tier(&self) -> Option<(TierView, Arc<highwater_types::TopicConfig>)> {
        let state = self.partition.lock();
        Some((state.tier.as_ref()?.view.clone(), Arc::clone(&state.config)))
    }

    /// See [`Partition::commit_tier`].
    pub(crate) async fn commit_tier(&self, commit: TierCommit) -> Result<bool, PartitionError> {
        self.partition.commit_tier(commit).await
    }

    pub(crate) fn local_offsets(&self) -> Result<LogOffsets, PartitionError> {
        Ok(self.partition.positions()?.0)
    }

    /// Returns `None` unless this broker has begun to lead.
    pub(crate) fn high_watermark(&self) -> Option<Offset> {
        Some(self.partition.leader_positions().ok()?.high_watermark)
    }

    /// Notes the corruption or the missing file that a read of the local log has found.
    pub(crate) fn note_read_error(&self, error: &ReadError) {
        match error {
            ReadError::Corrupt(range) => self.partition.note_corruption(*range),
            ReadError::Gone => self.partition.note_missing_file(),
            _ => {}
        }
    }
}
