//! Access of coordinators to the partitions that store their records. Coordinators read and append there, on the
//! broker that leads the partition.

use std::time::Duration;

use highwater_coordination::ProducerIdentity;
use highwater_record::{Batch, BatchError, EpochHistory};
use highwater_storage::{Appended, ReadError, ReadPlan};
use highwater_types::{BATCH_BYTES_MAX, LeaderEpoch, Offset};

use super::leader_append::{LeaderRecords, check_min_isr};
use super::{Acks, DeferredWakeups, LockedState, Partition, PartitionError, TransactionGuard};

/// The positions of a partition that this broker leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderPositions {
    pub leader_epoch: LeaderEpoch,
    pub log_start: Offset,
    /// The records below this offset are only in the bucket.
    pub local_start: Offset,
    pub high_watermark: Offset,
    pub log_end: Offset,
}

/// The offsets of a coordinator's batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnAppend {
    pub base_offset: Offset,
    /// The offset after the last record. The batch is committed once the high watermark is here.
    pub end_offset: Offset,
}

impl From<Appended> for OwnAppend {
    fn from(appended: Appended) -> Self {
        Self { base_offset: appended.base_offset, end_offset: appended.end_offset }
    }
}

impl Partition {
    /// Returns the partition's positions. Fails if this broker does not lead it.
    pub fn leader_positions(&self) -> Result<LeaderPositions, PartitionError> {
        let mut state = self.lock();
        let log_start = state.log_start();
        let (leader, log) = state.as_leader(self.context.me, LeaderEpoch::NONE)?;
        Ok(LeaderPositions {
            leader_epoch: leader.leader_epoch(),
            log_start,
            local_start: log.start_offset(),
            high_watermark: leader.high_watermark(),
            log_end: log.end_offset(),
        })
    }

    /// Returns when this replica of an internal topic has last copied records from another leader, by `Clock::now`.
    /// `None` if it has not since the last call, whose coordinator may have written later records.
    pub fn take_last_copied_at(&self) -> Option<Duration> {
        self.lock().role.take_copied_at()
    }

    /// Returns the leader epochs of the local log, of which `epoch` is the last. Fails if this broker does not lead in
    /// it.
    pub fn epochs_as_leader(&self, epoch: LeaderEpoch) -> Result<EpochHistory, PartitionError> {
        let mut state = self.lock();
        let (_, log) = state.as_leader(self.context.me, epoch)?;
        let mut epochs = log.epochs().clone();
        // If the disk was full at the election, the log gets the epoch only with the first append.
        epochs.assign(epoch, log.end_offset()).expect("a leader's log has no later epoch");
        Ok(epochs)
    }

    /// Returns a guard that shows if a transaction of `producer` ends here. A coordinator takes it before it asks
    /// whether it may take part in the transaction. Fails if this broker does not lead the partition.
    pub fn guard(&self, producer: ProducerIdentity) -> Result<TransactionGuard, PartitionError> {
        let mut state = self.lock();
        state.as_leader(self.context.me, LeaderEpoch::NONE)?;
        Ok(state.awaiting_verification.guard(producer))
    }

    /// Fails if [`Partition::append_own`] is sure to fail now.
    pub fn check_append_own(&self, epoch: LeaderEpoch) -> Result<(), PartitionError> {
        self.lock().check_append_own(self, epoch)
    }

    /// Appends one batch of a coordinator, with the checks of `acks=all`. Fails unless this broker still leads in
    /// `epoch`, in which the coordinator loaded the partition (T38). The caller waits until the batch is committed.
    pub fn append_own(&self, batch: &Batch, epoch: LeaderEpoch) -> Result<OwnAppend, PartitionError> {
        self.with_state(|state, wakeups| state.append_own(self, batch, epoch, wakeups))
    }

    /// Reads up to the end of the log, whether records are committed or not. Fails unless this broker leads in
    /// `epoch`.
    pub fn read_own(&self, epoch: LeaderEpoch, from: Offset, max_bytes: usize) -> Result<ReadPlan, PartitionError> {
        let mut state = self.lock();
        let (_, log) = state.as_leader(self.context.me, epoch)?;
        match log.read(from, log.end_offset(), max_bytes, true) {
            Ok(plan) => Ok(plan),
            Err(ReadError::Corrupt(range)) => Err(PartitionError::Corrupt(range)),
            Err(error) => Err(error.into()),
        }
    }
}

impl LockedState {
    fn check_append_own(&mut self, partition: &Partition, epoch: LeaderEpoch) -> Result<(), PartitionError> {
        let (leader, log) = self.as_leader(partition.context.me, epoch)?;
        check_min_isr(leader)?;
        log.check_appendable().map_err(|error| partition.append_rejected(error))
    }

    fn append_own(
        &mut self,
        partition: &Partition,
        batch: &Batch,
        epoch: LeaderEpoch,
        wakeups: &mut DeferredWakeups,
    ) -> Result<OwnAppend, PartitionError> {
        self.check_append_own(partition, epoch)?;
        // No follower could fetch a larger batch, nor anything after it.
        let (size, limit) = (batch.bytes().len(), BATCH_BYTES_MAX as usize);
        if size > limit {
            return Err(BatchError::BatchTooLarge { at: 0, size, limit }.into());
        }
        // T33: a record that arrives after the end of its transaction would open a new transaction, which nobody would
        // end.
        self.log.get()?.check_producer(batch.header())?;
        let records = LeaderRecords::Borrowed(std::slice::from_ref(batch));
        Ok(self.append_as_leader(partition, epoch, Acks::All, records, wakeups)?.into())
    }
}
