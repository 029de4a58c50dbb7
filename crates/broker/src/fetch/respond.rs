//! Turns an attempt at a fetch into its response, within the budgets for memory.
//!
//! **Invariant**: records are read from a file only after their memory is reserved. A fetch gets its first batch
//! whatever its size, and that size is known only from the file. So a read that finds a batch beyond its reservation
//! stops, and is repeated once the budget for large batches has room.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_limits::Charge;
use highwater_replica::FetchTrace;
use highwater_replica::partition::{FetchFrom, MISSING_FILE_PAUSE, PartitionError, PartitionRead};
use highwater_security::ShareOwner;
use highwater_storage::{ReadError, ReadPlan};
use highwater_transport::{ConnectionMemory, ResponseShare};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use super::{Attempt, FetchReply, FetchRequest, Fetched, FetchedPartition};
use crate::access::Caller;
use crate::records::RecordRequests;

/// The least that is reserved for a response from files, because its first batch may be larger than the request allows.
const FILE_RESPONSE_BYTES_MIN: usize = 1 << 20;
/// The longest wait for the budget for large batches. The consumer then gets no records, and fetches again.
const LARGE_BATCH_WAIT: Duration = Duration::from_secs(2);

/// The outcome of reading the records of an attempt.
struct ReadOutcome {
    reply: FetchReply,
    /// The partitions of the attempt, and the reason why one of them lacks its records.
    incomplete: Option<(Vec<FetchFrom>, Obstacle)>,
}

#[derive(Clone, Copy)]
enum Obstacle {
    MissingFile,
    /// The first batch has so many bytes.
    LargeBatch(usize),
}

/// The permission to read the records of an attempt from files.
#[derive(Default)]
struct ReadPermit {
    _permit: Option<OwnedSemaphorePermit>,
    trace: Option<FetchTrace>,
}

impl RecordRequests {
    /// Returns the response of an attempt at `request`. Reads the records that are in files, once the read budget has
    /// room for the old ones. If `memory` has no room for the response, makes a new attempt at the same partitions for
    /// a small one.
    ///
    /// Compaction or retention may have removed a file since the attempt. One more attempt then finds the new file, or
    /// the new log start. So the consumer gets no response without records while there are some, and memory for them.
    ///
    /// The future holds a share of the read budget at times, so the caller must not stop polling it.
    pub async fn respond(
        &self,
        request: &FetchRequest,
        attempt: Attempt,
        memory: &Arc<ConnectionMemory>,
    ) -> FetchReply {
        let mut outcome = self.read_within_budgets(request, attempt, memory).await;
        if let Some((partitions, _)) = outcome.incomplete.take_if(|(_, why)| matches!(why, Obstacle::MissingFile)) {
            drop(outcome);
            tokio::time::sleep(MISSING_FILE_PAUSE).await;
            outcome = self.read_within_budgets(request, self.fetch(request, &partitions), memory).await;
        }
        let Some((partitions, Obstacle::LargeBatch(bytes))) = outcome.incomplete.take() else { return outcome.reply };
        if bytes > request.accepted_bytes() {
            return FetchReply { withheld_bytes: bytes, ..outcome.reply };
        }
        drop(outcome);
        self.read_large_batch(request, &partitions, bytes, memory).await
    }

    async fn read_within_budgets(
        &self,
        request: &FetchRequest,
        mut attempt: Attempt,
        memory: &Arc<ConnectionMemory>,
    ) -> ReadOutcome {
        loop {
            // The read budget comes first, so that attempts that wait for it hold no share of the budget for responses.
            let turn = self.acquire_read_permit(&attempt).await;
            let from_files = if attempt.needs_read { attempt.file_bytes_max.max(FILE_RESPONSE_BYTES_MIN) } else { 0 };
            let bytes = attempt.cached_bytes + from_files;
            if let Some(share) = memory.try_reserve(bytes) {
                return self.read(attempt, turn, share, bytes).await;
            }
            let partitions = attempt.partitions();
            drop((attempt, turn));
            if let Some(share) = memory.wait_for_small_response().await {
                return self.read_small(request, &partitions, share, memory, 0).await;
            }
            attempt = self.fetch(request, &partitions);
        }
    }

    /// Makes a new attempt, for a response within the connection's allowance, or for one batch of `large_batch_bytes`.
    async fn read_small(
        &self,
        request: &FetchRequest,
        partitions: &[FetchFrom],
        share: ResponseShare,
        memory: &ConnectionMemory,
        large_batch_bytes: usize,
    ) -> ReadOutcome {
        let max_bytes = request.max_bytes.min(memory.allowance_bytes());
        let attempt = self.fetch(&FetchRequest { max_bytes, ..request.clone() }, partitions);
        let turn = self.acquire_read_permit(&attempt).await;
        self.read(attempt, turn, share, large_batch_bytes.max(memory.allowance_bytes())).await
    }

    /// Returns the response with a first batch of `bytes`, which count for the consumer's user until they are sent.
    async fn read_large_batch(
        &self,
        request: &FetchRequest,
        partitions: &[FetchFrom],
        bytes: usize,
        memory: &Arc<ConnectionMemory>,
    ) -> FetchReply {
        let Some(charge) = self.reserve_large_batch(&request.caller, bytes, memory).await else {
            return self.read_small(request, partitions, memory.empty_share(), memory, 0).await.reply;
        };
        let mut reply = self.read_small(request, partitions, memory.empty_share(), memory, bytes).await.reply;
        let fetched = reply.partitions.iter_mut().filter_map(|partition| partition.result.as_mut().ok());
        if let Some(batch) = fetched.flat_map(|fetched| &mut fetched.records).max_by_key(|piece| piece.len()) {
            *batch = charge.attach(std::mem::take(batch));
        }
        reply
    }

    /// Charges the caller's user for a large batch, once its share has room. `None`: it had none in time.
    pub(crate) async fn reserve_large_batch(
        &self,
        caller: &Caller,
        bytes: usize,
        memory: &ConnectionMemory,
    ) -> Option<Charge<ShareOwner>> {
        let budget = self.large_batch_memory.share(caller.share_owner());
        // A wait for the batch's whole size could last forever while smaller ones come and go.
        if !budget.has_room(1) {
            memory.note_shortage();
            timeout(LARGE_BATCH_WAIT, budget.wait_for_room(1)).await.ok()?;
        }
        Some(budget.charge(bytes))
    }

    /// Waits until the read budget has room for the old records of `attempt`.
    async fn acquire_read_permit(&self, attempt: &Attempt) -> ReadPermit {
        if !attempt.needs_read {
            return ReadPermit::default();
        }
        let mut trace = self.tracer.as_ref().map(FetchTrace::begin);
        let permit = match attempt.replayed_bytes_max {
            Some(bytes) => self.read_budget.acquire(bytes).await,
            None => None,
        };
        if let Some(trace) = &mut trace {
            trace.leave_queue();
        }
        ReadPermit { _permit: permit, trace }
    }

    /// Returns the response of an attempt, after reading the records that are in files. Leaves out the records of a
    /// partition that exceed `reserved_bytes`.
    async fn read(
        &self,
        attempt: Attempt,
        turn: ReadPermit,
        share: ResponseShare,
        reserved_bytes: usize,
    ) -> ReadOutcome {
        let reserved_bytes = reserved_bytes.min(attempt.accepted_bytes);
        if !attempt.needs_read && attempt.cached_bytes <= reserved_bytes {
            return ReadOutcome { reply: attempt.into_response(share), incomplete: None };
        }
        let partitions = attempt.partitions();
        let ReadPermit { _permit, mut trace } = turn;
        let mut response = Vec::with_capacity(attempt.found.len());
        let mut obstacle = None;
        for (from, read) in attempt.found {
            let is_in_file = read.as_ref().is_ok_and(|read| read.records.needs_io());
            let result = match read {
                Ok(read) => self.read_partition(&from, read, reserved_bytes, &mut obstacle).await,
                Err(error) => Err(error),
            };
            response.push(FetchedPartition { partition: from.partition, offset: from.offset, result });
            if let (Some(trace), true) = (&mut trace, is_in_file) {
                trace.end_read(from.partition);
            }
        }
        if let Some(trace) = trace {
            trace.finish();
        }
        ReadOutcome { reply: FetchReply::new(response, share), incomplete: obstacle.map(|why| (partitions, why)) }
    }

    /// Reads the records of one partition from its file, if that is where they are. Sets `obstacle` if it leaves them
    /// out.
    async fn read_partition(
        &self,
        from: &FetchFrom,
        read: PartitionRead,
        reserved_bytes: usize,
        obstacle: &mut Option<Obstacle>,
    ) -> Result<Fetched, PartitionError> {
        let PartitionRead { high_watermark, last_stable, mut aborted, log_start, leader_epoch, mut records, .. } = read;
        records.limit_first_batch(reserved_bytes);
        let pieces = match records.cached_bytes().filter(|bytes| *bytes > reserved_bytes) {
            Some(bytes) => Err(ReadError::LargeBatch(bytes)),
            None => records.read_for_consumer().await,
        };
        let records: Vec<Bytes> = match pieces {
            Ok(pieces) => pieces,
            Err(ReadError::LargeBatch(bytes)) => {
                obstacle.get_or_insert(Obstacle::LargeBatch(bytes));
                Vec::new()
            }
            Err(ReadError::Gone) => {
                *obstacle = Some(Obstacle::MissingFile);
                if let Ok(partition) = self.partitions.find(from.partition) {
                    partition.note_missing_file();
                }
                Vec::new()
            }
            Err(ReadError::Corrupt(range)) => {
                if let Ok(partition) = self.partitions.find(from.partition) {
                    partition.note_corruption(range);
                }
                return Err(PartitionError::Corrupt(range));
            }
            Err(error) => return Err(error.into()),
        };
        if !aborted.is_empty() {
            // The list was made before it was known where the read would end.
            let end = ReadPlan::Cached(records.clone()).records_end();
            aborted.retain(|transaction| transaction.first_offset < end);
        }
        let preferred = read.preferred;
        Ok(Fetched { high_watermark, last_stable, aborted, log_start, leader_epoch, records, preferred })
    }
}
