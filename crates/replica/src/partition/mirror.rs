//! A partition whose records come from another cluster. The crate `highwater-mirror` fetches them.
//!
//! **Invariant** (M1): until the topic is promoted, only the mirror changes the log. Producers, transaction markers,
//! delete-records and retention do not.

use std::sync::Arc;

use highwater_coordination::ProducerIdentity;
use highwater_metadata::{TopicMirror, Writer};
use highwater_record::{Batch, EndTransactionMarker, TransactionResult};
use highwater_replication_core::EpochEnd;
use highwater_storage::ProducerDescription;
use highwater_types::{IsolationLevel, LeaderEpoch, Offset, OffsetAt, ProducerId, TopicPartition};

use super::fetch::last_stable;
use super::leader_append::{LeaderRecords, check_min_isr};
use super::{
    Acks, EndedBy, FetchFrom, FoundOffset, LeaderPositions, LockedState, Partition, PartitionError, PartitionRead,
    ReadBounds, TransactionEnd,
};

/// The mirror pauses a partition that has this many bytes above its high watermark, so that its followers stay in sync.
const UNCOMMITTED_BYTES_MAX: u64 = 4 << 20;
/// The mirror pauses a tiered partition that has this many bytes to upload, because the topic may not fit on the disks.
const UNUPLOADED_BYTES_MAX: u64 = 1 << 30;

/// The offsets of a mirrored partition at its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirrorPosition {
    pub log_start: Offset,
    /// The last stable offset once the whole log is committed.
    pub last_stable: Offset,
    pub high_watermark: Offset,
    /// The next offset to fetch. A new leader needs no other position.
    pub log_end: Offset,
    /// The followers or the uploads have to catch up before more records are appended.
    pub is_backlogged: bool,
}

/// A mirror's access to a partition: it reads like a consumer, and is the only way to change a mirrored log.
#[derive(Clone)]
pub struct MirrorHandle(Arc<Partition>);

impl Partition {
    pub fn for_mirror(self: &Arc<Self>) -> MirrorHandle {
        MirrorHandle(Arc::clone(self))
    }
}

impl MirrorHandle {
    pub fn tp(&self) -> TopicPartition {
        self.0.tp()
    }

    /// Returns whether this is a handle of `partition`, and not of a replica that it has replaced.
    pub fn is_for(&self, partition: &Arc<Partition>) -> bool {
        Arc::ptr_eq(&self.0, partition)
    }

    /// See [`Partition::leader_positions`].
    pub fn leader_positions(&self) -> Result<LeaderPositions, PartitionError> {
        self.0.leader_positions()
    }

    /// See [`Partition::fetch`].
    pub fn fetch(&self, from: &FetchFrom, bounds: ReadBounds<'_>) -> Result<PartitionRead, PartitionError> {
        self.0.fetch(from, bounds, None)
    }

    /// See [`Partition::find_offset`].
    pub async fn find_offset(&self, at: OffsetAt, isolation: IsolationLevel) -> Result<FoundOffset, PartitionError> {
        self.0.find_offset(LeaderEpoch::NONE, at, isolation).await
    }

    /// See [`Partition::producers`].
    pub fn producers(&self) -> Result<Vec<ProducerDescription>, PartitionError> {
        self.0.producers()
    }

    /// Like [`Partition::delete_records`], for records that the source has deleted, whatever `cleanup.policy` says.
    pub(crate) async fn delete_mirrored(&self, before: Offset) -> Result<Offset, PartitionError> {
        self.0.delete_for(Writer::Mirror, Some(before)).await
    }

    /// Fails unless this broker leads the partition in `epoch`, and could append mirrored records now.
    pub fn mirror_position(&self, epoch: LeaderEpoch) -> Result<MirrorPosition, PartitionError> {
        let mut state = self.0.lock();
        state.check_writer(Writer::Mirror)?;
        let log_start = state.log_start();
        let uploaded = state.uploaded_end();
        let (leader, log) = state.as_leader(self.0.context.me, epoch)?;
        check_min_isr(leader)?;
        log.check_appendable().map_err(|error| self.0.append_rejected(error))?;
        let high_watermark = leader.high_watermark();
        let log_end = log.end_offset();
        let waits = |from: Offset, to: Offset, max| from < to && log.estimate_bytes(from, to) > max;
        let is_backlogged = waits(high_watermark, log_end, UNCOMMITTED_BYTES_MAX)
            || uploaded.is_some_and(|from| waits(from, last_stable(log, high_watermark), UNUPLOADED_BYTES_MAX));
        Ok(MirrorPosition { log_start, last_stable: last_stable(log, log_end), high_watermark, log_end, is_backlogged })
    }

    /// Appends batches of the source as they are. They must have the leader epoch `epoch`, and continue the log without
    /// a gap. After an error, the log may have the first of them.
    pub fn append_mirrored(&self, epoch: LeaderEpoch, batches: &[Batch]) -> Result<(), PartitionError> {
        let records = LeaderRecords::Mirrored(batches);
        let appended =
            self.0.with_state(|state, wakeups| state.append_as_leader(&self.0, epoch, Acks::All, records, wakeups))?;
        let count = batches.iter().map(|batch| u64::try_from(batch.header().record_count).unwrap_or(0)).sum();
        self.0.counters.appended(appended.bytes, count);
        self.0.client_bytes.add(appended.bytes);
        Ok(())
    }

    /// Returns the offset from which clients have written to a promoted partition that this broker leads. If the local
    /// log has no mirrored records any more, returns its start.
    pub fn cut_offset(&self) -> Option<Offset> {
        self.0.lock().cut_offset()
    }

    /// Aborts the transactions that were open at the source when the partition was promoted. No coordinator here would
    /// end them. `is_own` says whether this cluster gives out a producer id.
    pub async fn abort_mirrored_transactions(&self, is_own: impl Fn(ProducerId) -> bool) -> Result<(), PartitionError> {
        let mut producers = self.producers()?;
        {
            let state = self.0.lock();
            state.check_writer(Writer::Clients)?;
            let Some(promotion) = state.mirror.as_deref().and_then(TopicMirror::promotion_epoch) else { return Ok(()) };
            let epochs = state.log.get()?.epochs();
            let is_mirrored = |start| epochs.epoch_at(start).is_some_and(|epoch| epoch < promotion);
            producers.retain(|one| {
                one.transaction_start.is_some_and(|start| !is_own(one.producer_id) || is_mirrored(start))
            });
        }
        for open in producers {
            let producer = ProducerIdentity { id: open.producer_id, epoch: open.epoch };
            let marker =
                EndTransactionMarker { result: TransactionResult::Abort, coordinator_epoch: open.coordinator_epoch };
            self.0.write_marker(&TransactionEnd { producer, marker, by: EndedBy::Administrator }).await?;
        }
        Ok(())
    }
}

impl LockedState {
    /// Fails if this broker leads the partition, and its log is not `writer`'s to change.
    pub(super) fn check_writer(&self, writer: Writer) -> Result<(), PartitionError> {
        let Some(leader) = self.role.leader() else { return Ok(()) };
        let current = self.mirror.as_ref().map_or(Writer::Clients, |mirror| mirror.writer(leader.leader_epoch()));
        match &self.mirror {
            _ if current == writer => Ok(()),
            Some(mirror) if writer == Writer::Clients && (mirror.attempt().is_some() || mirror.is_promoted()) => {
                Err(PartitionError::BeingPromoted)
            }
            Some(mirror) if writer == Writer::Clients => {
                Err(PartitionError::Mirrored(Arc::from(mirror.mirror.as_deref().unwrap_or_default())))
            }
            _ => Err(PartitionError::NotMirrored),
        }
    }

    /// Returns whether the log may still get records of the source.
    pub(super) fn is_mirrored(&self) -> bool {
        self.mirror.as_deref().is_some_and(|mirror| !mirror.is_promoted())
    }

    /// Returns whether the mirror has yet to catch up with the source for the first time.
    pub(super) fn is_in_first_copy(&self) -> bool {
        self.is_mirrored() && self.mirror.as_deref().is_some_and(|mirror| !mirror.has_caught_up)
    }

    fn cut_offset(&self) -> Option<Offset> {
        let last_mirrored = LeaderEpoch::new(self.mirror.as_ref()?.promotion_epoch()?.get() - 1);
        let log = self.log.open().filter(|_| self.role.leader().is_some())?;
        Some(log.epochs().end_for_consumer(last_mirrored, log.end_offset())?.1)
    }

    fn is_source_epoch(&self, epoch: LeaderEpoch) -> bool {
        self.mirror.as_ref().is_some_and(|mirror| LeaderEpoch::NONE < epoch && epoch < mirror.first_epoch)
    }

    /// Returns where a leader epoch of the source ends here: at the cut offset. It has no end before the promotion,
    /// because a consumer may be ahead of the mirror.
    /// `None`: the epoch is one of this cluster.
    ///
    /// Example: a fail-over promotes the partition at offset 100, and clients write other records from there on. A
    /// consumer that has read up to 90 at the source goes on. One that has read up to 105 learns of the truncation
    /// (KIP-320).
    pub(super) fn end_of_source_epoch(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.is_source_epoch(epoch).then(|| EpochEnd { epoch, end: self.cut_offset().unwrap_or(Offset::MAX) })
    }

    /// Validates the position of a reader that comes from the source. Returns its read without the source's leader
    /// epoch.
    pub(super) fn without_source_epoch(&self, from: &FetchFrom) -> Result<FetchFrom, PartitionError> {
        let epoch = from.last_fetched_epoch;
        if !self.is_source_epoch(epoch) {
            return Ok(*from);
        }
        match self.cut_offset().filter(|cut| *cut < from.offset) {
            Some(cut) => Err(PartitionError::LogTruncated {
                asked: from.offset,
                asked_epoch: epoch,
                diverging: EpochEnd { epoch, end: cut },
                start: self.log_start(),
                end: self.high_watermark(),
            }),
            None => Ok(FetchFrom { last_fetched_epoch: LeaderEpoch::NONE, ..*from }),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use highwater_metadata::{MirrorState, Record};
    use highwater_record::{split, stamp};
    use highwater_types::{ErrorCode, ProducerEpoch};

    use super::*;
    use crate::testing::{ME, MIRROR_EPOCH, TestReplicas, batch, eventually, producer_batch};

    fn mirrored(batch: Bytes, offset: i64) -> Vec<Batch> {
        let mut bytes = batch.to_vec();
        stamp(&mut bytes, Offset::new(offset), MIRROR_EPOCH);
        split(bytes.into()).unwrap()
    }

    async fn promote(test: &mut TestReplicas, tp: TopicPartition) {
        let state = MirrorState::Promoted { epoch: MIRROR_EPOCH.next(), is_fail_over: true };
        let mirror = TopicMirror { state, ..TopicMirror::clone(test.image.topics[&tp.topic].mirror.as_ref().unwrap()) };
        test.replay(Record::TopicMirrorChanged { topic: tp.topic, mirror });
        test.apply().await;
        let early = test.append(tp, Acks::All, None, batch(&["early"])).await.unwrap_err();
        assert!(early.code().is_retriable() && test.partition(tp).for_mirror().mirror_position(MIRROR_EPOCH).is_err());
        test.change(tp, |state| state.leader_epoch = MIRROR_EPOCH.next()).await;
    }

    #[tokio::test]
    async fn m1_nothing_but_the_mirror_changes_the_log() {
        let mut test = TestReplicas::start().await;
        let tp = test.create_mirrored_topic(&[ME], &[("retention.ms", "1"), ("segment.ms", "1")]).await;
        let partition = test.partition(tp);
        let source_batch = || producer_batch((7, 0), 0, &["a", "b"], true);
        partition.for_mirror().append_mirrored(MIRROR_EPOCH, &mirrored(source_batch(), 0)).unwrap();
        eventually(|| test.high_watermark(tp) == 2).await;

        for rejected in [batch(&["c"]), source_batch()] {
            assert_eq!(test.append(tp, Acks::All, None, rejected).await.unwrap_err().code(), ErrorCode::InvalidRequest);
        }
        assert_eq!(partition.delete_records(None).await.unwrap_err().code(), ErrorCode::InvalidRequest);
        let marker = EndTransactionMarker { result: TransactionResult::Abort, coordinator_epoch: 0 };
        let end = |id, by| {
            let producer = ProducerIdentity { id: ProducerId::new(id), epoch: ProducerEpoch::FIRST };
            TransactionEnd { producer, marker, by }
        };
        assert!(partition.write_marker(&end(7, EndedBy::Administrator)).await.is_err());
        partition.write_marker(&end(8, EndedBy::Coordinator)).await.unwrap();
        for _ in 0..2 {
            partition.apply_retention(highwater_types::TimestampMs::new(i64::MAX / 2));
        }
        let position = partition.for_mirror().mirror_position(MIRROR_EPOCH).unwrap();
        assert_eq!((position.log_start, position.log_end), (Offset::ZERO, Offset::new(2)));
    }

    #[tokio::test]
    async fn the_cache_keeps_records_except_during_the_first_copy() {
        let mut test = TestReplicas::start().await;
        let tp = test.create_mirrored_topic(&[ME], &[]).await;
        let partition = test.partition(tp);
        for (offset, has_caught_up) in [(0, false), (1, true)] {
            let mirror = TopicMirror {
                has_caught_up,
                ..TopicMirror::clone(test.image.topics[&tp.topic].mirror.as_ref().unwrap())
            };
            test.replay(Record::TopicMirrorChanged { topic: tp.topic, mirror });
            test.apply().await;
            partition.for_mirror().append_mirrored(MIRROR_EPOCH, &mirrored(batch(&["a"]), offset)).unwrap();
            let plan =
                partition.lock().log.open().unwrap().read(Offset::new(offset), Offset::new(offset + 1), 1 << 20, true);
            assert_eq!(plan.unwrap().cached_bytes().is_some(), has_caught_up);
        }
    }

    #[tokio::test]
    async fn a_promotion_aborts_the_open_transactions_and_ends_the_leader_epochs_of_the_source_at_the_cut() {
        let mut test = TestReplicas::start().await;
        let tp = test.create_mirrored_topic(&[ME], &[]).await;
        let partition = test.partition(tp);
        partition
            .for_mirror()
            .append_mirrored(MIRROR_EPOCH, &mirrored(producer_batch((7, 0), 0, &["a", "b"], true), 0))
            .unwrap();
        let source_epoch = LeaderEpoch::new(3);
        let fetch = |offset| {
            let from = FetchFrom {
                partition: tp,
                offset: Offset::new(offset),
                leader_epoch: LeaderEpoch::NONE,
                last_fetched_epoch: source_epoch,
                isolation: IsolationLevel::ReadCommitted,
                max_bytes: 1,
                no_redirect: true,
            };
            let bounds = ReadBounds { max_bytes: 1, at_least_one: true, nearby: None, to_log_end: false };
            partition.fetch(&from, bounds, None).map(|read| read.last_stable.get()).map_err(|error| error.code())
        };
        assert_eq!((fetch(2), fetch(3)), (Ok(0), Err(ErrorCode::OffsetNotAvailable)));

        assert_eq!(partition.epoch_end(LeaderEpoch::NONE, source_epoch).unwrap().unwrap().end, Offset::MAX);

        promote(&mut test, tp).await;
        assert!(partition.for_mirror().append_mirrored(MIRROR_EPOCH.next(), &mirrored(batch(&["late"]), 2)).is_err());
        test.append(tp, Acks::All, None, batch(&["c"])).await.unwrap();
        partition.for_mirror().abort_mirrored_transactions(|_| true).await.unwrap();
        assert_eq!((fetch(2), fetch(3)), (Ok(4), Err(ErrorCode::LogTruncated)));
        let end = partition.epoch_end(LeaderEpoch::NONE, source_epoch).unwrap();
        assert_eq!(end, Some(EpochEnd { epoch: source_epoch, end: Offset::new(2) }));
    }
}
