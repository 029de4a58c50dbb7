//! Reads of consumers.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use highwater_storage::{AbortedTransaction, CorruptRange, Log, PageCacheUse, ReadError, ReadPlan};
use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerId, IsolationLevel, LeaderEpoch, Offset, TopicPartition, invariant};

use super::{FetchWatch, LockedState, Partition, PartitionError, divergence_of_reader};

/// A consumer's read of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchFrom {
    pub partition: TopicPartition,
    pub offset: Offset,
    /// The leader epoch that the client knows. [`LeaderEpoch::NONE`]: do not compare it.
    pub leader_epoch: LeaderEpoch,
    /// The leader epoch of the record before `offset`, which shows if the log was truncated there.
    /// [`LeaderEpoch::NONE`]: do not check.
    pub last_fetched_epoch: LeaderEpoch,
    pub isolation: IsolationLevel,
    pub max_bytes: usize,
    /// Read from this broker, even if another replica is nearer.
    pub no_redirect: bool,
}

/// The brokers in the rack of a reader, which may read from followers (KIP-392).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NearbyBrokers {
    pub brokers: BTreeSet<BrokerId>,
    /// Any number that the reader keeps. It selects one of several nearby replicas, so that readers are spread over
    /// them.
    pub spread: u64,
}

/// Limits for the read of one partition, and the reader's location.
#[derive(Clone, Copy)]
pub struct ReadBounds<'a> {
    pub max_bytes: usize,
    /// Return the first batch even if it is larger than `max_bytes`.
    pub at_least_one: bool,
    /// The brokers near the reader. `None`: only the leader serves the read.
    pub nearby: Option<&'a NearbyBrokers>,
    /// The response includes records above the high watermark. Only for a replica that repairs its log, which every
    /// other replica in the same leader epoch serves.
    pub to_log_end: bool,
}

/// The result of a consumer's read, with the partition's positions at the same moment.
pub struct PartitionRead {
    pub high_watermark: Offset,
    /// The last stable offset: all transactions below it have ended.
    pub last_stable: Offset,
    /// With `read_committed`, the aborted transactions among the records. There may be some that begin after the
    /// records.
    pub aborted: Vec<AbortedTransaction>,
    pub log_start: Offset,
    pub leader_epoch: LeaderEpoch,
    pub records: ReadPlan,
    /// Another replica, which the reader should use instead. There are no records then.
    pub preferred: Option<BrokerId>,
    /// The read needs the bucket. Its records are in memory, or there are none until their download has ended.
    pub is_from_tier: bool,
    /// There is nothing to read, and the same read returns the same until its watch fires.
    pub is_caught_up: bool,
}

/// The whole result of a read that [is caught up](PartitionRead::is_caught_up).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CaughtUp {
    pub high_watermark: Offset,
    pub last_stable: Offset,
    pub log_start: Offset,
    pub leader_epoch: LeaderEpoch,
}

impl From<CaughtUp> for PartitionRead {
    fn from(CaughtUp { high_watermark, last_stable, log_start, leader_epoch }: CaughtUp) -> Self {
        Self {
            high_watermark,
            last_stable,
            aborted: Vec::new(),
            log_start,
            leader_epoch,
            records: ReadPlan::Empty,
            preferred: None,
            is_from_tier: false,
            is_caught_up: true,
        }
    }
}

impl PartitionRead {
    /// Returns the positions, if the read [is caught up](Self::is_caught_up).
    pub fn caught_up(&self) -> Option<CaughtUp> {
        let Self { high_watermark, last_stable, log_start, leader_epoch, .. } = *self;
        self.is_caught_up.then_some(CaughtUp { high_watermark, last_stable, log_start, leader_epoch })
    }

    /// Returns whether there are records at the offset, which have yet to come from the bucket.
    pub fn awaits_download(&self) -> bool {
        self.is_from_tier && matches!(self.records, ReadPlan::Empty)
    }

    /// Returns the positions, without the records.
    pub fn without_records(self) -> Self {
        Self { records: ReadPlan::Empty, ..self }
    }
}

/// The limits within which this replica may serve a consumer.
struct Readable {
    leader_epoch: LeaderEpoch,
    high_watermark: Offset,
    preferred: Option<BrokerId>,
    /// An in-sync follower is near the reader. Whether it is preferred depends on its progress, for which no watch
    /// fires.
    may_redirect: bool,
    /// The reader's leader epochs are compared with this log below this offset only. Beyond it, a follower's log may
    /// still be truncated.
    comparable_below: Offset,
    /// True if an offset beyond the end of this log may be committed, so that the reader should ask again.
    may_be_committed: bool,
}

impl Partition {
    /// Reads committed records. With `read_committed`, reads only below the last stable offset. The leader serves
    /// every consumer; in-sync followers serve those that state their rack. Unless the read fails, `watch` is
    /// registered, and fires when there may be more records, or the positions or this replica's role have changed.
    pub fn fetch(
        &self,
        from: &FetchFrom,
        bounds: ReadBounds<'_>,
        watch: Option<&Arc<FetchWatch>>,
    ) -> Result<PartitionRead, PartitionError> {
        self.context.metrics.fetch_partition_reads.inc();
        let mut state = self.lock();
        let from = &state.without_source_epoch(from)?;
        let read = state.fetch(self, from, bounds)?;
        let is_validated =
            read.is_from_tier && state.epochs_back_to(state.log.get()?, from.last_fetched_epoch).is_some();
        let in_tier = match state.tier.as_mut().filter(|_| read.is_from_tier) {
            Some(tier) => tier.plan_fetch(from.offset, is_validated, self.context.clock.now())?,
            None => None,
        };
        if let Some(watch) = watch {
            state.register_watch(watch);
        }
        drop(state);
        match in_tier {
            Some(plan) => self.fetch_from_tier(plan, from, bounds, read),
            None => Ok(read),
        }
    }

    /// Asserts that a read still returns `known`, unless `watch` has fired since the read that returned it.
    pub fn check_caught_up(
        &self,
        from: &FetchFrom,
        nearby: Option<&NearbyBrokers>,
        watch: &FetchWatch,
        known: CaughtUp,
    ) {
        let mut state = self.lock();
        if watch.is_registered() {
            let bounds = ReadBounds { max_bytes: from.max_bytes, at_least_one: true, nearby, to_log_end: false };
            let found = state.without_source_epoch(from).and_then(|from| state.fetch(self, &from, bounds));
            let found = found.map(|read| read.caught_up());
            invariant!(matches!(found, Ok(Some(now)) if now == known), "{from:?} was {known:?}, and is {found:?}");
        }
    }

    /// Notes corruption that a read of a file has found. The replica is reported as unusable, and repaired from another
    /// one.
    pub fn note_corruption(&self, range: CorruptRange) {
        self.with_state(|state, wakeups| {
            if let Some(log) = state.log.open_mut() {
                log.note_corruption(range);
                wakeups.report_unusable();
            }
        });
    }
}

impl LockedState {
    fn fetch(
        &mut self,
        partition: &Partition,
        from: &FetchFrom,
        bounds: ReadBounds<'_>,
    ) -> Result<PartitionRead, PartitionError> {
        let readable = self.readable(partition.context.me, from, bounds)?;
        let Readable { leader_epoch, high_watermark, preferred, may_redirect, comparable_below, may_be_committed } =
            readable;
        if self.snapshot.is_partial_at(high_watermark) && !bounds.to_log_end {
            return Err(PartitionError::OffsetNotAvailable);
        }
        let log = self.log.get()?;
        let start = self.log_start();
        let end = log.end_offset();
        let asked = from.offset;
        self.check_start_is_known(asked)?;
        let epochs = self.epochs_back_to(log, from.last_fetched_epoch);
        let is_from_tier = self.tier.is_some() && (asked < log.start_offset() || epochs.is_none());
        if is_from_tier && self.role.leader().is_none() {
            return Err(self.not_leader_error(partition.context.me, from.leader_epoch));
        }
        if from.last_fetched_epoch != LeaderEpoch::NONE
            && asked <= comparable_below
            && let Some(epochs) = &epochs
            && let Some(diverging) = divergence_of_reader(epochs, end, from.last_fetched_epoch, asked)
        {
            let asked_epoch = from.last_fetched_epoch;
            // A reader of a later epoch shows that this broker's metadata is old, and not that records were lost.
            if asked_epoch > leader_epoch {
                reach::mark(Mark::ConsumerKnowsLaterEpoch);
                return Err(PartitionError::UnknownLeaderEpoch { asked: asked_epoch, current: leader_epoch });
            }
            reach::mark(Mark::ConsumerDiverged);
            return Err(PartitionError::LogTruncated { asked, asked_epoch, diverging, start, end: high_watermark });
        }
        if asked < start {
            return Err(PartitionError::OffsetOutOfRange { asked, start, end: high_watermark });
        }
        if asked > end && !is_from_tier {
            return Err(if may_be_committed || self.is_mirrored() {
                PartitionError::OffsetNotAvailable
            } else {
                PartitionError::OffsetOutOfRange { asked, start, end: high_watermark }
            });
        }
        // T32: the last stable offset and the aborted transactions must be of the same moment as the records.
        let last_stable = last_stable(log, high_watermark);
        let readable = match from.isolation {
            IsolationLevel::ReadCommitted => last_stable,
            IsolationLevel::ReadUncommitted if bounds.to_log_end => Offset::MAX,
            IsolationLevel::ReadUncommitted => high_watermark,
        };
        // No watch fires for a change of the log above the high watermark, or of the leader epochs in the tier.
        let is_watched = asked <= high_watermark && matches!(epochs, Some(Cow::Borrowed(_))) && !may_redirect;
        let nothing = PartitionRead {
            preferred: preferred.filter(|_| !is_from_tier),
            is_from_tier,
            is_caught_up: asked >= readable && is_watched && !is_from_tier,
            ..PartitionRead::from(CaughtUp { high_watermark, last_stable, log_start: start, leader_epoch })
        };
        if asked >= readable || preferred.is_some() || is_from_tier {
            return Ok(nothing);
        }
        let below = match from.isolation {
            IsolationLevel::ReadCommitted => readable.min(log.bound_by_aborts(asked, bounds.max_bytes)),
            IsolationLevel::ReadUncommitted => readable,
        };
        let plan = match log.read(asked, below.min(end), bounds.max_bytes, bounds.at_least_one) {
            Ok(plan) => plan,
            Err(ReadError::Corrupt(range)) if bounds.to_log_end => {
                return Err(PartitionError::CorruptForRepair { range, log_end: end });
            }
            Err(ReadError::Corrupt(range)) => return Err(PartitionError::Corrupt(range)),
            Err(error) => return Err(error.into()),
        };
        let aborted = match from.isolation {
            IsolationLevel::ReadCommitted if !mutation::is_on(Mutation::AbortedNotListed) => {
                log.aborted_among(&plan, asked, last_stable)
            }
            _ => Vec::new(),
        };
        Ok(PartitionRead { records: plan, aborted, ..nothing })
    }

    /// Returns how far this replica may serve the read. Fails if it may not serve it at all (T25, T26).
    fn readable(
        &mut self,
        me: BrokerId,
        from: &FetchFrom,
        ReadBounds { nearby, to_log_end, .. }: ReadBounds<'_>,
    ) -> Result<Readable, PartitionError> {
        if (nearby.is_some() || to_log_end) && self.role.follower().is_some() {
            if let Some(log) = self.log.open_mut().filter(|_| !to_log_end) {
                log.set_page_cache_use(PageCacheUse::Keep);
            }
            return self.readable_as_follower(me, from, to_log_end);
        }
        let (leader, _) = self.as_leader(me, from.leader_epoch)?;
        let elsewhere = nearby.filter(|nearby| {
            let is_near = |broker| nearby.brokers.contains(broker);
            !from.no_redirect && !nearby.brokers.contains(&me) && leader.view().isr.iter().any(is_near)
        });
        Ok(Readable {
            leader_epoch: leader.leader_epoch(),
            high_watermark: leader.high_watermark(),
            preferred: elsewhere
                .and_then(|nearby| leader.preferred_replica(from.offset, &nearby.brokers, nearby.spread)),
            may_redirect: elsewhere.is_some(),
            // T6: a new leader does not know yet how far its predecessor had committed.
            may_be_committed: !leader.high_watermark_is_certain(),
            comparable_below: Offset::MAX,
        })
    }

    fn readable_as_follower(
        &self,
        me: BrokerId,
        from: &FetchFrom,
        is_repair: bool,
    ) -> Result<Readable, PartitionError> {
        let asked = from.leader_epoch;
        self.log.get()?;
        let Some(follower) = self.role.follower() else {
            return Err(self.not_leader_error(me, asked));
        };
        let current = follower.view().leader_epoch;
        if asked != LeaderEpoch::NONE && asked < current {
            return Err(PartitionError::FencedLeaderEpoch { asked, current, leader: follower.leader() });
        }
        let high_watermark = match follower.readable_below().or(is_repair.then(|| follower.high_watermark())) {
            Some(high_watermark) if asked == LeaderEpoch::NONE || asked == current => high_watermark,
            _ => return Err(self.not_leader_error(me, asked)),
        };
        Ok(Readable {
            leader_epoch: current,
            high_watermark,
            preferred: None,
            may_redirect: false,
            comparable_below: high_watermark,
            may_be_committed: follower.is_yet_to_come(from.offset),
        })
    }
}

/// Returns the last stable offset: committed, and below it every transaction has ended.
pub(super) fn last_stable(log: &Log, high_watermark: Offset) -> Offset {
    log.first_unstable_offset(high_watermark).map_or(high_watermark, |first| first.min(high_watermark))
}
