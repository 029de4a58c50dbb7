//! Produce requests, from the records of any protocol to the partitions.
//!
//! **Invariants**
//! - Nothing is written to a partition whose records are rejected.
//! - The requests of one connection are appended in the order in which it calls [`RecordRequests::produce`], if it
//!   awaits each call before the next one.
//! - Each request gets exactly one response: see [`PendingProduce`].

use std::sync::Arc;

use bytes::Bytes;
use highwater_record::{Batch, ProduceLimits, Step, Validation};
use highwater_replica::ProduceTrace;
use highwater_replica::partition::{Partition, PartitionError, ToAppend};
use highwater_security::{Operation, ResourceType};
use highwater_types::{LeaderEpoch, TopicPartition, TraceParent};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::Instant;

use crate::access::Caller;
use crate::records::RecordRequests;
pub use highwater_replica::partition::{Acks, InTransaction, PendingProduce, ProduceReply, ProduceResult, Produced};

/// The records of a produce request for one partition.
#[derive(Debug)]
pub struct ProduceTo {
    pub partition: TopicPartition,
    /// The leader epoch that the client knows. [`LeaderEpoch::NONE`]: do not compare it.
    pub leader_epoch: LeaderEpoch,
    /// One or more whole record batches.
    pub records: Bytes,
    /// Allows the log to keep the memory of `records` instead of copying it. Set this only if nobody else refers to
    /// that memory, and if it has little else in it.
    pub may_keep: bool,
}

/// A produce request.
#[derive(Debug)]
pub struct ProduceRequest {
    /// Any number. The response repeats it, so that the caller knows which request the response is for.
    pub token: u64,
    pub caller: Caller,
    /// The time at which the request arrived. It may have waited in a queue since.
    pub arrived: Instant,
    pub acks: Acks,
    /// The transaction that the records belong to, if any.
    pub transaction: Option<InTransaction>,
    pub partitions: Vec<ProduceTo>,
}

/// Number of decompressed bytes that are validated before other tasks get a turn. This takes a few milliseconds.
const BYTES_PER_TURN: usize = 1 << 20;

/// Responds to a request if its caller goes away before all its records were handed to the partitions.
struct ExpireOnDrop<'a>(&'a PendingProduce);

impl Drop for ExpireOnDrop<'_> {
    fn drop(&mut self) {
        self.0.expire();
    }
}

impl RecordRequests {
    /// Validates the records of a request and appends them, partition by partition. The response goes to `responses`.
    /// It may be there before this returns, or much later. The caller decides how long to wait: see
    /// [`PendingProduce::expire`].
    ///
    /// Large requests are validated piece by piece, so that other tasks get their turns. If the returned future is
    /// dropped before its end, nothing more is appended, and the outcome of the request is unknown.
    pub async fn produce(
        &self,
        request: ProduceRequest,
        permit: Option<OwnedSemaphorePermit>,
        responses: &mpsc::UnboundedSender<ProduceReply>,
    ) -> Arc<PendingProduce> {
        let ProduceRequest { token, caller, arrived, acks, transaction, partitions } = request;
        let requested = partitions.iter().map(|to| to.partition);
        let trace = self
            .tracer
            .as_ref()
            .map(|tracer| ProduceTrace::begin(tracer, &caller.principal, caller.address, arrived, requested.clone()));
        let pending = PendingProduce::new(token, requested, permit, responses.clone(), trace);
        let expire_on_drop = ExpireOnDrop(&pending);
        let mut turn_bytes = BYTES_PER_TURN;
        let access = &self.access;
        let in_transaction = transaction.as_ref().map_or(Ok(()), |transaction| {
            access.check(&caller, Operation::Write, ResourceType::TransactionalId, transaction.id.as_str())
        });
        let mut permissions = access.topics(&caller, Operation::Write);
        for (slot, mut to) in (0..).zip(partitions) {
            pending.note_time(slot, |times, now| times.began = Some(now));
            if let Err(error) = in_transaction.clone().and_then(|()| permissions.check(to.partition.topic)) {
                pending.complete(slot, Err(PartitionError::NotAuthorized(error)));
                continue;
            }
            match self.validate(&mut to, &caller, &mut turn_bytes, pending.trace()).await {
                Ok((partition, batches)) => {
                    pending.note_time(slot, |times, now| {
                        times.checked = Some(now);
                        times.first_timestamp = batches.first().map(|batch| batch.header().base_timestamp);
                    });
                    partition.append(ToAppend {
                        batches,
                        may_keep: to.may_keep,
                        acks,
                        leader_epoch: to.leader_epoch,
                        transaction: transaction.clone(),
                        request: Arc::clone(&pending),
                        slot,
                    });
                }
                Err(error) => pending.complete(slot, Err(error)),
            }
        }
        std::mem::forget(expire_on_drop);
        pending
    }

    /// Finds the partition, and splits its records into valid batches. `turn_bytes` is the number of bytes that may
    /// still be validated before other tasks get a turn. If the request may be traced, also looks in the records for a
    /// trace of the client.
    async fn validate(
        &self,
        to: &mut ProduceTo,
        caller: &Caller,
        turn_bytes: &mut usize,
        trace: Option<&ProduceTrace>,
    ) -> Result<(Arc<Partition>, Vec<Batch>), PartitionError> {
        let partition = self.partitions.find(to.partition)?;
        // The append checks this again, under the partition's lock. A broker that does not lead the partition need not
        // read through the records.
        partition.check_leads_for(to.leader_epoch, &to.records)?;
        if partition.is_internal() {
            return Err(PartitionError::Internal);
        }
        // A redrive trusts dead letters, and has the permissions of whoever runs it.
        if partition.accepts_dead_letters() && !caller.is_local() {
            return Err(PartitionError::DeadLettersOnly);
        }
        let limits = ProduceLimits {
            // `max.message.bytes` limits a batch as it is sent, as in Kafka. Its records may be larger once they are
            // decompressed.
            batch_bytes_max: partition.batch_bytes_max(),
            record_bytes_max: self.decompressed_bytes_max,
            decompressed_bytes_max: self.decompressed_bytes_max,
            keys_required: partition.keys_required(),
            timestamps: partition.timestamps_allowed(),
        };
        let mut validation = Validation::new(std::mem::take(&mut to.records), limits);
        if trace.is_some() {
            validation.search_header(TraceParent::HEADER, TraceParent::names_sampled_trace);
        }
        let mut large_permit = None;
        loop {
            match validation.advance(turn_bytes, large_permit.is_some())? {
                Step::Done(batches) => {
                    if let (Some(trace), Some(header)) = (trace, validation.found_header()) {
                        trace.note_parent(header);
                    }
                    return Ok((partition, batches));
                }
                Step::More => {
                    tokio::task::yield_now().await;
                    *turn_bytes = BYTES_PER_TURN;
                }
                Step::Large => large_permit = Some(self.large_batches.acquire(caller.share_owner()).await),
            }
        }
    }
}
