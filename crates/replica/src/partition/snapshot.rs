//! Snapshots of a partition with `backup.enable=true`: reads the log for one, and fills a restored log from one. The
//! caller talks to the bucket.
//!
//! **Invariant**: the log of each replica of a restored partition is a prefix of the snapshot, until it has all of it.
//! No replica leads before that. So after a crash or an election, the load continues at the end of the leader's log.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use highwater_record::{Batch, EpochHistory, filler, remove_producer, split};
use highwater_storage::{AbortedTransaction, ReadError};
use highwater_types::{LeaderEpoch, Offset};

use super::fetch::last_stable;
use super::{Assignment, LockedState, Partition, PartitionError};

const BLOCK_BYTES: usize = 1 << 20;

/// The state of one replica with regard to snapshots.
#[derive(Default)]
pub(super) struct SnapshotState {
    /// See [`Assignment::snapshot_end`].
    restored_end: Option<Offset>,
    /// The decision that this broker leads, while its log lacks a part of the snapshot.
    postponed: Option<Box<Assignment>>,
    /// The number of [`SnapshotReader`]s.
    readers: usize,
}

impl SnapshotState {
    /// Takes the newest metadata, before the role is decided.
    pub fn assign(&mut self, assignment: &Assignment) {
        (self.restored_end, self.postponed) = (assignment.snapshot_end, None);
    }

    /// Returns whether the records below `offset` are only a part of the snapshot that is being restored.
    pub fn is_partial_at(&self, offset: Offset) -> bool {
        self.restored_end.is_some_and(|end| offset < end)
    }

    pub fn is_loading(&self) -> bool {
        self.postponed.is_some()
    }

    /// Compaction could remove a value whose successor lies beyond the snapshot's end, and the key would be missing.
    pub fn pauses_compaction(&self) -> bool {
        self.readers > 0
    }
}

/// Reads a leader's log up to the last stable offset. The log is not compacted meanwhile.
pub struct SnapshotReader<'a> {
    pub leader_epoch: LeaderEpoch,
    pub offsets: Range<Offset>,
    epochs: EpochHistory,
    next: Offset,
    pause: CompactionPause<'a>,
}

struct CompactionPause<'a>(&'a Partition);

impl Drop for CompactionPause<'_> {
    fn drop(&mut self) {
        self.0.lock().snapshot.readers -= 1;
    }
}

impl SnapshotReader<'_> {
    /// Returns about 1 MiB of batches, with the base offset of the first one. `None` at the end. Fails if this broker
    /// has stopped leading, or if retention has deleted the records.
    pub async fn next_block(&mut self) -> Result<Option<(Offset, Bytes)>, PartitionError> {
        let partition = self.pause.0;
        let from = self.next;
        let end = self.offsets.end;
        if from >= end {
            return Ok(None);
        }
        let (plan, aborted) = {
            let mut state = partition.lock();
            let (_, log) = state.as_leader(partition.context.me, self.leader_epoch)?;
            let plan = log.read(from, end, BLOCK_BYTES, true)?;
            let aborted = log.aborted_among(&plan, from, end);
            (plan, aborted)
        };
        let pieces = plan.read().await.inspect_err(|error| {
            if let ReadError::Corrupt(range) = error {
                partition.note_corruption(*range);
            }
        })?;
        let batches = split(pieces.concat().into())?;
        let (first, last) = batches.first().zip(batches.last()).ok_or(ReadError::Gone)?;
        self.next = last.header().next_offset();
        Ok(Some((first.header().base_offset, without_transactions(&batches, &aborted))))
    }

    /// Lets compaction go on. Returns the log's leader epochs.
    pub fn finish(self) -> EpochHistory {
        self.epochs
    }
}

/// Replaces markers and aborted batches by fillers, and removes the producers from all other batches. A transaction
/// whose marker lies beyond the snapshot's end would otherwise stay open forever in the restored log.
fn without_transactions(batches: &[Batch], aborted: &[AbortedTransaction]) -> Bytes {
    let mut out = BytesMut::with_capacity(batches.iter().map(|batch| batch.bytes().len()).sum());
    for batch in batches {
        let header = batch.header();
        let position = out.len();
        let has_batch = |transaction: &AbortedTransaction| {
            transaction.producer_id == header.producer_id
                && (transaction.first_offset..=transaction.last_offset).contains(&header.last_offset())
        };
        let is_aborted = header.attributes.is_transactional() && aborted.iter().any(has_batch);
        if is_aborted || header.attributes.is_control() || header.record_count == 0 {
            out.extend_from_slice(&filler(header.base_offset, header.next_offset(), header.leader_epoch));
        } else {
            out.extend_from_slice(batch.bytes());
            remove_producer(&mut out[position..]);
        }
    }
    out.freeze()
}

impl LockedState {
    /// Returns whether this replica has to load a snapshot before it leads. Keeps `assignment` for then.
    pub(super) fn postpone_for_snapshot(&mut self, assignment: &Assignment) -> bool {
        let is_partial = self.log.open().is_some_and(|log| self.snapshot.is_partial_at(log.end_offset()));
        self.snapshot.postponed = is_partial.then(|| Box::new(assignment.clone()));
        is_partial
    }

    fn snapshot_offsets(&self) -> Option<(LeaderEpoch, Range<Offset>)> {
        // The log may be compacted beyond a high watermark that is not certain yet (T6).
        let leader =
            self.role.leader().filter(|leader| self.config.tier.is_backed_up && leader.high_watermark_is_certain())?;
        let log = self.log.open()?;
        let start = log.start_offset();
        Some((leader.leader_epoch(), start..last_stable(log, leader.high_watermark()).max(start)))
    }

    fn next_snapshot_offset(&self) -> Option<Offset> {
        let is_loading = self.snapshot.is_loading() && self.role.view().is_some();
        Some(self.log.open().filter(|_| is_loading)?.end_offset())
    }
}

impl Partition {
    /// Returns the leader epoch, and the offsets that a snapshot would have now. `None` unless the topic is backed up,
    /// and this broker leads the partition.
    pub fn snapshot_offsets(&self) -> Option<(LeaderEpoch, Range<Offset>)> {
        self.lock().snapshot_offsets()
    }

    /// Begins to read a snapshot. A running compaction replaces no segment until the reader is dropped.
    pub fn begin_snapshot(&self) -> Result<SnapshotReader<'_>, PartitionError> {
        self.lock().snapshot.readers += 1;
        let pause = CompactionPause(self);
        let state = self.lock();
        let (leader_epoch, offsets) = state.snapshot_offsets().ok_or(PartitionError::OffsetNotAvailable)?;
        let epochs = EpochHistory::clone(state.log.get()?.epochs());
        Ok(SnapshotReader { leader_epoch, next: offsets.start, offsets, epochs, pause })
    }

    /// Returns the end of the log, if this broker has to load the rest of a snapshot before it leads.
    pub fn next_snapshot_offset(&self) -> Option<Offset> {
        self.lock().next_snapshot_offset()
    }

    /// Appends the next batches of a snapshot that starts at `start`, and leads once the log has all of it. Does
    /// nothing if this broker is not to lead any more.
    pub fn append_snapshot(self: &Arc<Self>, start: Offset, batches: &[Batch]) -> Result<(), PartitionError> {
        self.with_state(|state, wakeups| {
            let Some(end) = state.next_snapshot_offset() else { return Ok(()) };
            state.waiting.fail_all(wakeups);
            let log = state.log.get_mut()?;
            // The truncation removes no record, but a leader epoch without records (T3).
            let mut result =
                if end < start { log.restart_at(start, &[]) } else { log.truncate_to(end) }.map_err(Into::into);
            if result.is_ok() && !batches.is_empty() {
                let (from, times) = (log.end_offset(), self.context.clock.wall_times());
                result = log.append_follower(batches).map(drop).map_err(|error| self.append_rejected(error));
                log.note_arrival(from, times.confirmed_arrival(), times.own);
            }
            if log.is_failed() {
                wakeups.report_unusable();
            }
            wakeups.request_flush();
            if !state.snapshot.is_partial_at(log.end_offset())
                && let Some(assignment) = state.snapshot.postponed.take()
            {
                state.assign(self, &assignment, wakeups);
            }
            result
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use highwater_metadata::{BackupChange, Record, TierObject};
    use highwater_record::{BatchBuilder, Compression, stamp};
    use highwater_types::{ErrorCode, IsolationLevel, TimestampMs, TopicId};

    use super::*;
    use crate::partition::{Acks, FetchFrom, ReadBounds};
    use crate::testing::{ME, TestReplicas, batch, broker, eventually, partition_of};

    #[tokio::test]
    async fn consumers_get_nothing_until_the_whole_snapshot_is_committed() {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[2, ME], &[("backup.enable", "true")]).await, 0);
        let start = Offset::new(5);
        let end = Offset::new(7);
        let last_epoch = LeaderEpoch::FIRST;
        let time = TimestampMs::NONE;
        let snapshot =
            TierObject { key: String::new(), bytes: 1, end, last_epoch, max_timestamp: time, uploaded_at: time };
        let topic = tp.topic;
        let source = TopicId::NIL;
        let snapshots = vec![(tp.partition, snapshot)];
        let change = BackupChange::TopicRestored {
            topic,
            source,
            partitions: Vec::new(),
            snapshots,
            history: Default::default(),
        };
        test.replay(Record::BackupChanged { change, catalog: None });
        test.change(tp, |state| state.leadership = Some(broker(ME)).into()).await;
        let partition = test.partition(tp);
        let from = FetchFrom {
            partition: tp,
            offset: start,
            leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            isolation: IsolationLevel::ReadUncommitted,
            max_bytes: 1,
            no_redirect: true,
        };
        let bounds = ReadBounds { max_bytes: 1, at_least_one: true, nearby: None, to_log_end: false };
        let fetch =
            || partition.fetch(&from, bounds, None).map(|read| read.high_watermark).map_err(|error| error.code());
        for offset in [start, start.next()] {
            assert_eq!(fetch(), Err(ErrorCode::LeaderNotAvailable));
            let mut bytes = batch(&["a"]).to_vec();
            stamp(&mut bytes, offset, last_epoch);
            partition.append_snapshot(start, &split(bytes.into()).unwrap()).unwrap();
        }
        assert_eq!((fetch(), partition.snapshot_offsets()), (Err(ErrorCode::OffsetNotAvailable), None));
        test.acknowledge(tp, 2, end.get());
        eventually(|| fetch() == Ok(end)).await;
    }

    #[tokio::test]
    async fn a_snapshot_pauses_compaction_without_blocking_its_task() {
        let mut test = TestReplicas::start().await;
        let configs = [("backup.enable", "true"), ("cleanup.policy", "compact"), ("segment.bytes", "1048576")];
        let tp = partition_of(test.create_topic(1, &[ME], &configs).await, 0);
        let partition = test.partition(tp);
        let now = test.clock.timestamp();
        let reader = partition.begin_snapshot().unwrap();
        for _ in 0..4 {
            let mut builder = BatchBuilder::new(Compression::None, None);
            builder.append(now, Some(b"key"), Some(&vec![0; 600_000]), &[]).unwrap();
            test.append(tp, Acks::All, None, builder.build().unwrap()).await.unwrap();
        }
        let has_work = || {
            let state = partition.lock();
            state.log.open().unwrap().compaction_need(&state.compaction_limits(now, 10)).is_some()
        };
        eventually(has_work).await;
        assert!(
            partition.compaction_due(now, 10).is_none()
                && partition.begin_compaction(&partition.plan_compaction(now, 10)).is_none()
        );
        assert!(partition.lock_files().now_or_never().is_some());
        drop(reader);
        assert!(partition.compaction_due(now, 10).is_some());
    }
}
