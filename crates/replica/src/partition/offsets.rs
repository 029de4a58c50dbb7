//! Offset look-ups (ListOffsets) and deletion of records, at the leader.

use std::time::Duration;

use highwater_replication::EpochEnd;
use highwater_storage::{NewestSearch, ReadError, TimestampFound, TimestampSearch};
use highwater_types::mutation::{self, Mutation};
use highwater_types::{IsolationLevel, LeaderEpoch, Offset, OffsetAt, TimestampMs};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::fetch::last_stable;
use super::{LockedState, Partition, PartitionError};

/// Number of times that a search is planned, if retention or compaction removes its files meanwhile.
const SEARCHES_MAX: usize = 3;
/// Timeout for all in-sync replicas to delete the same records.
const DELETE_TIMEOUT: Duration = Duration::from_secs(5);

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
        leader_epoch: LeaderEpoch,
        /// False while a new leader does not know how far its predecessor had committed (T6).
        certain: bool,
    },
}

enum Search {
    Timestamp(TimestampSearch),
    Newest(NewestSearch),
}

impl Search {
    async fn run(self) -> Result<Option<TimestampFound>, ReadError> {
        match self {
            Self::Timestamp(search) => search.run().await,
            Self::Newest(search) => search.run().await,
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
        let mut searches = 0;
        loop {
            let look_up = self.lock().look_up(self.context.me, asked, at, isolation)?;
            let (search, leader_epoch, certain) = match look_up {
                OffsetLookUp::Found(found) => return Ok(found),
                OffsetLookUp::Search { search, leader_epoch, certain } => (search, leader_epoch, certain),
            };
            searches += 1;
            match search.run().await {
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
                Err(ReadError::Gone) if searches < SEARCHES_MAX => self.pause_for_missing_file().await,
                Err(ReadError::Corrupt(range)) => {
                    self.note_corruption(range);
                    return Err(PartitionError::Corrupt(range));
                }
                Err(error) => return Err(error.into()),
            }
        }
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
        let (epoch, end) = log.epochs().end_for_consumer(epoch, log.end_offset()).unwrap_or((epoch, log.end_offset()));
        Ok(Some(EpochEnd { epoch, end }))
    }

    /// Deletes the records before the offset `before`; `None` stands for the high watermark. Returns the new start of
    /// the log.
    ///
    /// Waits until every in-sync replica has deleted the same records durably, and `min.insync.replicas` are in sync.
    /// Neither a new leader nor a power failure can bring the records back then.
    ///
    /// Fails unless `cleanup.policy` includes `delete`, as in Kafka: a topic that is only compacted holds state.
    pub async fn delete_records(&self, before: Option<Offset>) -> Result<Offset, PartitionError> {
        let (start, done) = self.begin_delete(before)?;
        match timeout(DELETE_TIMEOUT, done).await {
            Ok(Ok(())) => Ok(start),
            // The time is over, or this broker stopped leading before all replicas had deleted the records.
            Ok(Err(_)) | Err(_) => Err(PartitionError::NotDeletedEverywhere { start }),
        }
    }

    /// Moves the start of the log, which hides the records from readers at once. The receiver resolves when every
    /// in-sync replica has done the same.
    fn begin_delete(&self, before: Option<Offset>) -> Result<(Offset, oneshot::Receiver<()>), PartitionError> {
        self.with_state(|state, wakeups| {
            let policy = state.config.cleanup_policy;
            let (leader, log) = state.as_leader(self.context.me, LeaderEpoch::NONE)?;
            if !policy.deletes() && !mutation::is_on(Mutation::CompactedRecordsDeleted) {
                return Err(PartitionError::OnlyCompacted);
            }
            let start = log.start_offset();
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
            log.advance_start(before)?;
            let start = log.start_offset();
            let done = state.waiting.wait_for_deletion(start);
            state.log_start_moved(self, wakeups);
            state.complete_deletes();
            Ok((start, done))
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
        let (leader, log) = self.as_leader(me, asked)?;
        let leader_epoch = leader.leader_epoch();
        let certain = leader.high_watermark_is_certain();
        let end = match isolation {
            IsolationLevel::ReadUncommitted => leader.high_watermark(),
            IsolationLevel::ReadCommitted => last_stable(log, leader.high_watermark()),
        };
        let offset = match at {
            OffsetAt::Earliest => log.start_offset(),
            // T6: the high watermark of a new leader may be lower than one that its predecessor has shown.
            OffsetAt::Latest if !certain => return Err(PartitionError::OffsetNotAvailable),
            OffsetAt::Latest => end,
            OffsetAt::MaxTimestamp if !certain => return Err(PartitionError::OffsetNotAvailable),
            OffsetAt::MaxTimestamp => {
                let search = Search::Newest(log.newest_record(end));
                return Ok(OffsetLookUp::Search { search, leader_epoch, certain });
            }
            OffsetAt::Timestamp(timestamp) => {
                let search = Search::Timestamp(log.offset_for_timestamp(timestamp, end));
                return Ok(OffsetLookUp::Search { search, leader_epoch, certain });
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
        let Some(low) = leader.low_watermark() else { return };
        self.waiting.on_deleted(low.min(log.durable_start_offset()));
    }
}
