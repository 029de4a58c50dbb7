//! Offset look-ups (ListOffsets) and deletion of records, at the leader.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use highwater_metadata::{NewestObject, TierCommit, Writer};
use highwater_replication_core::EpochEnd;
use highwater_storage::{BatchLimit, NewestSearch, ReadError, TimestampFound, TimestampSearch};
use highwater_tier::Tier;
use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use highwater_types::{IsolationLevel, LeaderEpoch, Offset, OffsetAt, TimestampMs};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use super::fetch::last_stable;
use super::{LockedState, Partition, PartitionError};

/// Number of times that a search is planned, if retention or compaction removes its files meanwhile.
const SEARCHES_MAX: usize = 3;
/// A search that meets a larger batch begins again, once no other search of this broker has one in memory.
const SEARCH_BATCH_BYTES_MAX: usize = 2 << 20;
/// Timeout for all in-sync replicas to delete the same records.
const DELETE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for a search in the bucket. Its downloads go on, and serve the retry. It is below the 5 s for which the Rust
/// client waits for one attempt, so that the client learns the reason.
const TIER_SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The look-ups of one request that run at the same time. Each may wait for the bucket.
pub const OFFSET_SEARCHES_PARALLEL_MAX: usize = 16;

/// The time until which the look-ups of one request wait for the bucket, all together.
#[derive(Debug, Clone, Copy)]
pub struct SearchDeadline(Instant);

impl SearchDeadline {
    pub fn from_now() -> Self {
        Self(Instant::now() + TIER_SEARCH_TIMEOUT)
    }
}

/// The result of an offset look-up. `offset` is `None` if no record matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FoundOffset {
    pub offset: Option<Offset>,
    pub timestamp: TimestampMs,
    pub leader_epoch: LeaderEpoch,
}

enum OffsetLookUp {
    Found(FoundOffset),
    Search {
        search: Search,
        /// The tier at the same moment, with its greatest timestamp, if it has records that the log lacks
        /// (KAFKA-17552).
        tier: Option<(Tier, TimestampMs)>,
        leader_epoch: LeaderEpoch,
        /// False while a new leader does not know how far its predecessor had committed (T6).
        certain: bool,
    },
}

/// The rest of a delete-records request.
enum Deletion {
    /// The log has this start. The receiver resolves when every in-sync replica has it too.
    Replicated(Offset, oneshot::Receiver<()>),
    Tiered(Box<TierCommit>),
}

enum Search {
    Timestamp(TimestampSearch),
    Newest(NewestSearch),
}

impl Search {
    async fn run(self, limit: BatchLimit) -> Result<Option<TimestampFound>, ReadError> {
        match self {
            Self::Timestamp(search) => search.run(limit).await,
            Self::Newest(search) => search.run(limit).await,
        }
    }
}

impl Partition {
    /// Looks up an offset among the committed records. Fails if this broker does not lead in epoch `asked`.
    pub async fn find_offset(
        &self,
        asked: LeaderEpoch,
        at: OffsetAt,
        isolation: IsolationLevel,
    ) -> Result<FoundOffset, PartitionError> {
        self.find_offset_until(asked, at, isolation, SearchDeadline::from_now()).await
    }

    /// Does the same as [`find_offset`](Self::find_offset), for one of several partitions of a request.
    pub async fn find_offset_until(
        &self,
        asked: LeaderEpoch,
        at: OffsetAt,
        isolation: IsolationLevel,
        deadline: SearchDeadline,
    ) -> Result<FoundOffset, PartitionError> {
        let mut searches = 0;
        let mut limit = BatchLimit::Bytes(SEARCH_BATCH_BYTES_MAX);
        loop {
            let look_up = self.lock().look_up(self.context.me, asked, at, isolation)?;
            let (search, tier, leader_epoch, certain) = match look_up {
                OffsetLookUp::Found(found) => return Ok(found),
                OffsetLookUp::Search { search, tier, leader_epoch, certain } => (search, tier, leader_epoch, certain),
            };
            searches += 1;
            let found = match (search.run(limit.clone()).await, tier) {
                (Ok(local), Some(tier)) => Ok(self.search_tier(tier, at, local, deadline).await?.or(local)),
                (local, _) => local,
            };
            match found {
                Ok(Some(found)) => {
                    let offset = Some(found.offset);
                    let timestamp = found.timestamp;
                    return Ok(FoundOffset { offset, timestamp, leader_epoch });
                }
                // T6: a matching record may be committed although this leader does not know it yet.
                Ok(None) if !certain => return Err(PartitionError::OffsetNotAvailable),
                Ok(None) => {
                    return Ok(FoundOffset { offset: None, timestamp: TimestampMs::NONE, leader_epoch });
                }
                Err(ReadError::LargeBatch(_)) => {
                    let permit = Arc::clone(&self.context.large_search).acquire_owned().await;
                    limit = BatchLimit::Permit(Arc::new(permit.expect("the semaphore is never closed")));
                }
                Err(ReadError::Gone) if searches < SEARCHES_MAX => self.pause_for_missing_file().await,
                Err(ReadError::Corrupt(range)) => {
                    self.note_corruption(range);
                    return Err(PartitionError::Corrupt(range));
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns the leader epoch of the record before `found`, if the local log has it and is still led in the same
    /// epoch.
    pub fn preceding_leader_epoch(&self, found: &FoundOffset) -> Option<LeaderEpoch> {
        let mut state = self.lock();
        let (_, log) = state.as_leader(self.context.me, found.leader_epoch).ok()?;
        let offset = found.offset.filter(|offset| *offset > log.start_offset())?;
        log.epochs().epoch_at(Offset::new(offset.get() - 1))
    }

    /// Returns the leader epoch of the record at `found`, if this broker knows it without a call to the bucket.
    pub fn record_leader_epoch(&self, found: &FoundOffset) -> Option<LeaderEpoch> {
        let mut state = self.lock();
        state.as_leader(self.context.me, found.leader_epoch).ok()?;
        let log = state.log.open()?;
        let offset = found.offset?;
        log.epochs().epoch_at(offset).or_else(|| state.epochs_back_to(log, LeaderEpoch::FIRST)?.epoch_at(offset))
    }

    /// Returns the record of the tier that takes precedence over `local`, which the same search has found in the log.
    async fn search_tier(
        &self,
        (tier, greatest): (Tier, TimestampMs),
        at: OffsetAt,
        local: Option<TimestampFound>,
        deadline: SearchDeadline,
    ) -> Result<Option<TimestampFound>, PartitionError> {
        let least = if let OffsetAt::Timestamp(timestamp) = at {
            timestamp
        } else {
            local.map_or(TimestampMs::NONE, |local| local.timestamp)
        };
        if greatest < least {
            return Ok(None);
        }
        let tiering = self.tiering()?;
        let search = if at == OffsetAt::MaxTimestamp {
            tiering.newest_record(&tier, least, greatest).boxed()
        } else {
            tiering.first_since(&tier, least).boxed()
        };
        Ok(timeout_at(deadline.0, search).await.map_err(|_| PartitionError::TierTimeout)??)
    }

    /// Returns the offset at which `epoch` ends in the leader's log, so that a consumer can validate its position
    /// (KIP-320). If the log has no record of `epoch` but of an earlier one, the result names that one.
    ///
    /// Returns `None` for an epoch that the partition has never had. The consumer has then read another topic of the
    /// same name, and has to reset its position.
    pub fn epoch_end(&self, asked: LeaderEpoch, epoch: LeaderEpoch) -> Result<Option<EpochEnd>, PartitionError> {
        let mut state = self.lock();
        let (leader, log) = state.as_leader(self.context.me, asked)?;
        if mutation::is_on(Mutation::FollowerEpochsForConsumers) {
            return Ok(log.epochs().end_of(epoch, log.end_offset()).map(|(epoch, end)| EpochEnd { epoch, end }));
        }
        if epoch <= LeaderEpoch::NONE || epoch > leader.leader_epoch() {
            return Ok(None);
        }
        if let Some(end) = state.end_of_source_epoch(epoch) {
            return Ok(Some(end));
        }
        let log = state.log.get()?;
        let epochs = state.epochs_back_to(log, epoch).ok_or(PartitionError::TierTimeout)?;
        let (epoch, end) = epochs.end_for_consumer(epoch, log.end_offset()).unwrap_or((epoch, log.end_offset()));
        Ok(Some(EpochEnd { epoch, end }))
    }

    /// Deletes the records before the offset `before`; `None` stands for the high watermark. Returns the new start of
    /// the log.
    ///
    /// Waits until every in-sync replica has deleted the same records durably, and `min.insync.replicas` are in sync.
    /// Neither a new leader nor a power failure can bring the records back then. In a tiered topic, the controllers
    /// commit the new start instead.
    ///
    /// Fails unless `cleanup.policy` includes `delete`, as in Kafka: a topic that is only compacted holds state.
    pub async fn delete_records(&self, before: Option<Offset>) -> Result<Offset, PartitionError> {
        self.delete_for(Writer::Clients, before).await
    }

    pub(super) async fn delete_for(&self, writer: Writer, before: Option<Offset>) -> Result<Offset, PartitionError> {
        let (start, done) = match self.begin_delete(writer, before)? {
            Deletion::Replicated(start, done) => (start, done),
            Deletion::Tiered(commit) => {
                let start = commit.start;
                let is_committed = matches!(timeout(DELETE_TIMEOUT, self.commit_tier(*commit)).await, Ok(Ok(true)));
                return if is_committed { Ok(start) } else { Err(PartitionError::StartNotCommitted) };
            }
        };
        match timeout(DELETE_TIMEOUT, done).await {
            Ok(Ok(())) => Ok(start),
            // The time is over, or this broker stopped leading before all replicas had deleted the records.
            Ok(Err(_)) | Err(_) => Err(PartitionError::NotDeletedEverywhere { start }),
        }
    }

    /// Checks the offset. Unless the topic is tiered, moves the start of the log, which hides the records immediately.
    fn begin_delete(&self, writer: Writer, before: Option<Offset>) -> Result<Deletion, PartitionError> {
        self.with_state(|state, wakeups| {
            state.check_writer(writer)?;
            let is_only_compacted = state.config.cleanup_policy == highwater_types::CleanupPolicy::Compact;
            let start = state.log_start();
            let term = state.tier_term(self.tp);
            let (leader, log) = state.as_leader(self.context.me, LeaderEpoch::NONE)?;
            if writer == Writer::Clients && is_only_compacted && !mutation::is_on(Mutation::CompactedRecordsDeleted) {
                return Err(PartitionError::OnlyCompacted);
            }
            let end = leader.high_watermark();
            let before = match before {
                // T6: this leader does not know yet where the committed records end, so it can't delete "all of them".
                None if !leader.high_watermark_is_certain() => return Err(PartitionError::OffsetNotAvailable),
                None => end,
                Some(before) => before,
            };
            if before > end {
                return Err(PartitionError::OffsetOutOfRange { asked: before, start, end });
            }
            if let Some(term) = term {
                return Ok(Deletion::Tiered(Box::new(term.commit(before.max(start), None, NewestObject::Unchanged))));
            }
            log.advance_start(before)?;
            let start = log.start_offset();
            let done = state.waiting.wait_for_deletion(start);
            state.log_start_moved(self, wakeups);
            state.complete_deletes();
            Ok(Deletion::Replicated(start, done))
        })
    }
}

impl LockedState {
    fn look_up(
        &mut self,
        me: highwater_types::BrokerId,
        asked: LeaderEpoch,
        at: OffsetAt,
        isolation: IsolationLevel,
    ) -> Result<OffsetLookUp, PartitionError> {
        let start = self.log_start();
        let tier = self.tier_to_search();
        let known = self.check_start_is_known(Offset::ZERO);
        let (leader, log) = self.as_leader(me, asked)?;
        if !matches!(at, OffsetAt::Latest) {
            known?;
        }
        let leader_epoch = leader.leader_epoch();
        let certain = leader.high_watermark_is_certain();
        let end = match isolation {
            IsolationLevel::ReadUncommitted => leader.high_watermark(),
            IsolationLevel::ReadCommitted => last_stable(log, leader.high_watermark()),
        };
        let offset = match at {
            OffsetAt::Earliest => start,
            // T6: the high watermark of a new leader may be lower than one that its predecessor has shown.
            OffsetAt::Latest if !certain => return Err(PartitionError::OffsetNotAvailable),
            OffsetAt::Latest => end,
            OffsetAt::MaxTimestamp if !certain => return Err(PartitionError::OffsetNotAvailable),
            OffsetAt::MaxTimestamp => {
                let search = Search::Newest(log.newest_record(end));
                return Ok(OffsetLookUp::Search { search, tier, leader_epoch, certain });
            }
            OffsetAt::Timestamp(timestamp) => {
                let search = Search::Timestamp(log.offset_for_timestamp(timestamp, end));
                return Ok(OffsetLookUp::Search { search, tier, leader_epoch, certain });
            }
        };
        Ok(OffsetLookUp::Found(FoundOffset { offset: Some(offset), timestamp: TimestampMs::NONE, leader_epoch }))
    }

    /// Completes the delete-records requests whose deletion is durable on every replica that may lead next.
    pub(super) fn complete_deletes(&mut self) {
        let (Some(leader), Some(log)) = (self.role.leader(), self.log.open()) else { return };
        if !self.waiting.has_deletions() {
            return;
        }
        let Some(low) = leader.low_watermark() else {
            reach::mark(Mark::DeletionWaitsForMinIsr);
            return;
        };
        self.waiting.on_deleted(low.min(log.durable_start_offset()));
    }
}
