//! Appends of producers, at the leader.
//!
//! Appends are decided under the partition's lock, in the order in which they arrive. Batches of idempotent producers
//! carry sequence numbers, which are compared with those in the log. A duplicate is not appended again: its request
//! gets the offset of the original, once that is committed (T29, T31).
//!
//! If the log has no sequence number of a producer, `rejected_batches` decides with which batch it may begin.
//!
//! The first records of a transaction wait, without the lock, until the transaction's coordinator has confirmed that
//! the partition takes part (T33). Later records of the same producer queue up behind them.

use std::sync::Arc;

use highwater_coordination::ProducerIdentity;
use highwater_record::{Batch, BatchHeader};
use highwater_storage::{Log, ProducerStateError, SequenceCheck};
use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use highwater_types::{Durability, ErrorCode, LeaderEpoch, Offset, ProducerId, RequestError, Sequence, TimestampMs};
use tokio::time::Instant;

use super::leader_append::{LeaderRecords, check_min_isr};
use super::verifications::{NextStep, OutdatedResponse, Writer};
use super::{
    AckWaiter, Acks, DeferredWakeups, InTransaction, LockedState, Partition, PartitionError, PendingProduce,
    ProduceResult, Produced, Verification,
};
use crate::traces::PartitionTimes;

/// The batches of a produce request for one partition. They are validated, and appended all together or not at all.
pub struct ToAppend {
    pub batches: Vec<Batch>,
    /// Allows the log to keep the memory of the batches instead of copying it.
    pub may_keep: bool,
    pub acks: Acks,
    /// The leader epoch that the client knows. [`LeaderEpoch::NONE`]: do not compare it.
    pub leader_epoch: LeaderEpoch,
    pub transaction: Option<InTransaction>,
    pub request: Arc<PendingProduce>,
    /// The index of this partition in the request's results.
    pub slot: u32,
}

impl ToAppend {
    pub(super) fn complete(self, result: ProduceResult) {
        self.request.complete(self.slot, result);
    }

    /// Notes the time of a step of this partition, if the request may be traced.
    pub(super) fn note_time(&self, note: impl FnOnce(&mut PartitionTimes, Instant)) {
        self.request.note_time(self.slot, note);
    }

    fn first_header(&self) -> Option<BatchHeader> {
        self.batches.first().map(|batch| *batch.header())
    }

    fn waiter(&self, produced: Produced) -> AckWaiter {
        AckWaiter { request: self.request.clone(), slot: self.slot, produced }
    }
}

/// The kind of producer that sent the batches of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProducerKind {
    /// The batches have no producer id, and so no sequence numbers.
    Plain,
    Idempotent,
    Transactional(ProducerIdentity),
}

/// The part of a request that is appended, after its sequence numbers were compared with the log's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AppendPlan {
    /// Append the batches from index `from` on. The batches before that index are in the log already, at the offsets
    /// `stored`.
    Append { from: usize, stored: Option<StoredBatches> },
    /// All batches are in the log already: append nothing.
    AlreadyStored(StoredBatches),
}

/// The offsets at which the log has batches that a request repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct StoredBatches {
    base: Offset,
    /// The offset after the last record.
    end: Offset,
    append_time: Option<TimestampMs>,
}

impl Partition {
    /// Appends the batches, and completes their slot of the request: immediately, or when they are acknowledged.
    pub fn append(self: &Arc<Self>, to_append: ToAppend) {
        let question = self.with_state(|state, wakeups| state.append_or_verify(self, to_append, wakeups));
        if let Some(question) = question {
            self.ask_coordinator(question);
        }
    }

    /// Rejects `records` as [`Partition::append`] does if this broker does not lead the partition in the leader epoch
    /// `asked`. The records need not be validated.
    pub fn check_leads_for(&self, asked: LeaderEpoch, records: &[u8]) -> Result<(), PartitionError> {
        let mut state = self.lock();
        let Err(error) = state.as_leader(self.context.me, asked) else { return Ok(()) };
        state.note_rejection(self, BatchHeader::parse(records).ok(), &error);
        Err(error)
    }

    /// Asks the transaction's coordinator, on a task of its own.
    fn ask_coordinator(self: &Arc<Self>, question: Verification) {
        let this = Arc::clone(self);
        let writer = question.writer();
        let Some(verifier) = self.context.verifier.get() else {
            let none = "this broker can't reach transaction coordinators yet";
            let error = RequestError::new(ErrorCode::CoordinatorNotAvailable, none);
            // Another attempt would fail in the same way, so an outdated response is delivered again immediately.
            while this.on_coordinator_response(&writer, Err(error.clone())) == Err(OutdatedResponse) {}
            return;
        };
        let response = verifier.verify(question.clone());
        tokio::spawn(async move {
            let response = response.await;
            if this.on_coordinator_response(&writer, response) == Err(OutdatedResponse) {
                reach::mark(Mark::VerificationOutdated);
                this.ask_coordinator(question);
            }
        });
    }

    /// Delivers the coordinator's response to all appends of `writer` that wait for it. Fails if the coordinator must
    /// be asked again.
    fn on_coordinator_response(
        self: &Arc<Self>,
        writer: &Writer,
        response: Result<(), RequestError>,
    ) -> Result<(), OutdatedResponse> {
        self.with_state(|state, wakeups| {
            for to_append in state.awaiting_verification.take_waiters(writer, response.is_ok())? {
                to_append.note_time(|times, now| times.coordinator_responded = Some(now));
                match &response {
                    Ok(()) => state.append(self, to_append, wakeups),
                    Err(error) => state.reject(self, to_append, PartitionError::Coordinator(error.clone()), wakeups),
                }
            }
            Ok(())
        })
    }
}

impl LockedState {
    /// Appends the batches, or queues them until the coordinator has responded. Returns the question for the
    /// coordinator if the caller must ask it.
    fn append_or_verify(
        &mut self,
        partition: &Partition,
        to_append: ToAppend,
        wakeups: &mut DeferredWakeups,
    ) -> Option<Verification> {
        // A mirrored topic rejects even a duplicate, and asks no coordinator.
        let is_writable = self.check_writer(highwater_metadata::Writer::Clients);
        match is_writable.and_then(|()| self.required_verification(partition, &to_append)) {
            Ok(None) => {
                self.append(partition, to_append, wakeups);
                None
            }
            Ok(Some(question)) => {
                to_append.note_time(|times, now| times.coordinator_asked = Some(now));
                match self.awaiting_verification.add_waiter(question.writer(), to_append) {
                    NextStep::Ask => Some(question),
                    NextStep::Wait => None,
                }
            }
            Err(error) => {
                self.reject(partition, to_append, error, wakeups);
                None
            }
        }
    }

    /// Completes a request whose batches were not appended.
    pub(super) fn reject(
        &mut self,
        partition: &Partition,
        to_append: ToAppend,
        error: PartitionError,
        wakeups: &mut DeferredWakeups,
    ) {
        self.note_rejection(partition, to_append.first_header(), &error);
        wakeups.respond_to_produce(to_append, Err(error));
    }

    /// Remembers the first batch of a rejected request if its producer will send it again, and forgets one that is out
    /// of order.
    fn note_rejection(&mut self, partition: &Partition, first: Option<BatchHeader>, error: &PartitionError) {
        let Some(first) = first else { return };
        if error.code().is_retriable() {
            self.rejected_batches.on_rejected(&first, partition.context.clock.now());
        } else if error.code() == ErrorCode::OutOfOrderSequence {
            self.rejected_batches.on_out_of_order(&first);
        }
    }

    /// Returns the query to which the transaction's coordinator must respond before the append. `None`: append
    /// immediately.
    fn required_verification(
        &mut self,
        partition: &Partition,
        to_append: &ToAppend,
    ) -> Result<Option<Verification>, PartitionError> {
        let ProducerKind::Transactional(producer) = producer_kind(&to_append.batches)? else { return Ok(None) };
        if to_append.acks != Acks::All {
            // A commit promises all records of the transaction. With a weaker `acks`, a failover could lose some of
            // them.
            return Err(PartitionError::Numbering("transactional records need acks=all"));
        }
        let Some(InTransaction { id: transactional_id, joins }) = to_append.transaction.clone() else {
            return Err(PartitionError::Numbering("transactional records need the request's transactional id"));
        };
        let question = Verification { transactional_id, producer, partition: partition.tp, joins };
        let writer = question.writer();
        let is_waiting = self.awaiting_verification.is_waiting(&writer);
        let is_confirmed = self.awaiting_verification.is_confirmed(&writer);
        let (_, log) = self.as_leader(partition.context.me, to_append.leader_epoch)?;
        let is_open = log.ongoing_transaction(producer.id).is_some_and(|open| open.epoch == producer.epoch);
        // A retried batch that is in the log already gets a success response, even if its transaction has ended since
        // (T31).
        let is_new = || matches!(plan_append(log, &to_append.batches, true), Ok(AppendPlan::Append { .. }));
        let asks = is_waiting || (!(is_open && is_confirmed) && is_new());
        Ok(asks.then_some(question))
    }

    fn append(&mut self, partition: &Partition, mut to_append: ToAppend, wakeups: &mut DeferredWakeups) {
        let first = to_append.first_header();
        // Takes the batches out of `to_append`, so that the log is their only owner and can reuse their memory.
        let batches = std::mem::take(&mut to_append.batches);
        match self.try_append(partition, &to_append, batches, wakeups) {
            Ok(Some(produced)) => wakeups.respond_to_produce(to_append, Ok(produced)),
            Ok(None) => {}
            Err(error) => {
                self.note_rejection(partition, first, &error);
                wakeups.respond_to_produce(to_append, Err(error));
            }
        }
    }

    /// Appends what is new of `batches`. Returns `None` if the request has to wait for its acknowledgement.
    fn try_append(
        &mut self,
        partition: &Partition,
        to_append: &ToAppend,
        mut batches: Vec<Batch>,
        wakeups: &mut DeferredWakeups,
    ) -> Result<Option<Produced>, PartitionError> {
        let producer = batches.first().map_or(ProducerId::NONE, |batch| batch.header().producer_id);
        let first = batches.first().map(Batch::header);
        let is_oldest_retry = first.is_some_and(|first| self.rejected_batches.is_oldest_retry(first));
        let begins_at_zero = first.is_some_and(|first| first.base_sequence == Sequence::FIRST);
        let may_be_behind_rejected = first
            .is_some_and(|first| self.rejected_batches.may_be_behind_rejected(first, partition.context.clock.now()));
        let (log_start, acks) = (self.log_start(), self.acks_of(to_append));
        let (leader, log) = self.as_leader(partition.context.me, to_append.leader_epoch)?;
        let leader_epoch = leader.leader_epoch();
        let plan = plan_append(log, &batches, is_oldest_retry);
        if let Err(PartitionError::Producer(ProducerStateError::OutOfOrder { found, .. })) = plan {
            // A gap that a rejection has caused is not the producer's fault.
            if acks == Acks::All {
                check_min_isr(leader)?;
            }
            if may_be_behind_rejected {
                reach::mark(Mark::BatchBehindRejected);
                return Err(PartitionError::SequenceUnconfirmed { found });
            }
        }
        let stored = match plan? {
            AppendPlan::AlreadyStored(stored) => {
                let base_offset =
                    if mutation::is_on(Mutation::DuplicateGetsNewOffset) { log.end_offset() } else { stored.base };
                let append_time = stored.append_time;
                let produced = Produced { base_offset, append_time, log_start, leader_epoch, is_duplicate: true };
                return Ok(self.acknowledge_or_wait(to_append, stored.end, produced));
            }
            AppendPlan::Append { from, stored } => {
                batches.drain(..from);
                stored
            }
        };
        let may_be_new = is_oldest_retry || begins_at_zero;
        if may_be_new
            && producer != ProducerId::NONE
            && !log.knows_producer(producer)
            && !self.producer_admission.admit(&partition.context.producer_admissions)
        {
            return Err(PartitionError::TooManyProducers(partition.context.me));
        }
        let record_count = batches.iter().map(|batch| u64::try_from(batch.header().record_count).unwrap_or(0)).sum();
        let records =
            if to_append.may_keep { LeaderRecords::Owned(batches) } else { LeaderRecords::Borrowed(&batches) };
        let appended = self.append_as_leader(partition, leader_epoch, acks, records, wakeups)?;
        self.rejected_batches.on_appended(producer);
        partition.counters.appended(appended.bytes, record_count);
        partition.client_bytes.add(appended.bytes);
        self.note_append(partition, to_append);
        let base_offset = match stored {
            None => appended.base_offset,
            Some(stored) if stored.end == appended.base_offset => stored.base,
            // Records of others lie between the duplicates and the new batches. No single base offset describes both,
            // so the response has none.
            Some(_) => Offset::new(-1),
        };
        let produced =
            Produced { base_offset, append_time: appended.append_time, log_start, leader_epoch, is_duplicate: false };
        Ok(self.acknowledge_or_wait(to_append, appended.end_offset, produced))
    }

    /// Returns the response if the records up to `end` are acknowledged already. Otherwise queues the request, and
    /// returns `None`.
    fn acknowledge_or_wait(&mut self, to_append: &ToAppend, end: Offset, produced: Produced) -> Option<Produced> {
        if self.acks_of(to_append) == Acks::All {
            if self.high_watermark() >= end {
                return Some(produced);
            }
            self.waiting.wait_for_commit(end, to_append.waiter(produced));
        } else {
            let needs_sync = to_append.acks != Acks::None && self.must_sync();
            if !needs_sync || self.log.get().is_ok_and(|log| log.durable_offset() >= end) {
                return Some(produced);
            }
            self.waiting.wait_for_sync(end, to_append.waiter(produced));
        }
        None
    }

    /// Returns what a request's acknowledgement waits for in this partition. That is never [`Acks::AllIfSync`].
    pub(super) fn acks_of(&self, to_append: &ToAppend) -> Acks {
        match (to_append.acks, self.config.durability) {
            (Acks::AllIfSync, Durability::Sync) => Acks::All,
            (Acks::AllIfSync, Durability::Replicated) => Acks::Leader,
            (acks @ (Acks::None | Acks::Leader | Acks::All), _) => acks,
        }
    }
}

/// Returns who sent the batches. Fails if they have different producers or producer epochs.
fn producer_kind(batches: &[Batch]) -> Result<ProducerKind, PartitionError> {
    let of = |header: &BatchHeader| {
        let producer = ProducerIdentity { id: header.producer_id, epoch: header.producer_epoch };
        match header.producer_id {
            ProducerId::NONE => (ProducerKind::Plain, producer),
            _ if header.attributes.is_transactional() => (ProducerKind::Transactional(producer), producer),
            _ => (ProducerKind::Idempotent, producer),
        }
    };
    let mut all = batches.iter().map(|batch| of(batch.header()));
    let Some(first) = all.next() else { return Ok(ProducerKind::Plain) };
    if all.all(|other| other == first) {
        Ok(first.0)
    } else {
        Err(PartitionError::Numbering("all batches for a partition must have the same producer id and producer epoch"))
    }
}

/// Compares the sequence numbers of `batches` with those in `log`. If the log has none of their producer, the first
/// batch may have any number provided that it `is_oldest` of those that the producer has in flight.
fn plan_append(log: &Log, batches: &[Batch], is_oldest: bool) -> Result<AppendPlan, PartitionError> {
    plan_append_with(batches.iter().map(Batch::header), |header| match log.check_producer(header)? {
        SequenceCheck::Unconfirmed if mutation::is_on(Mutation::LaterBatchOvertakes) => {
            let gap = ProducerStateError::OutOfOrder { expected: Sequence::FIRST, found: header.base_sequence };
            if log.end_offset() == Offset::ZERO { Err(gap.into()) } else { Ok(SequenceCheck::Append) }
        }
        SequenceCheck::Unconfirmed if is_oldest => {
            reach::mark(Mark::UnknownProducerContinues);
            Ok(SequenceCheck::Append)
        }
        check => Ok(check),
    })
}

/// Decides which batches of one producer are new. Duplicates may come first; all that follows must be new, without a
/// gap.
///
/// Example: the log has sequence numbers 0 to 4 of the producer. A request with the batches 3, 4 and 5 has two
/// duplicates: only batch 5 is appended. A request that begins with 6 is rejected, because 5 is missing.
fn plan_append_with<'a>(
    headers: impl Iterator<Item = &'a BatchHeader>,
    check: impl Fn(&BatchHeader) -> Result<SequenceCheck, PartitionError>,
) -> Result<AppendPlan, PartitionError> {
    let mut stored: Option<StoredBatches> = None;
    let mut new: Option<(usize, &BatchHeader)> = None;
    let mut count = 0;
    for (n, header) in headers.enumerate() {
        count = n + 1;
        if header.producer_id == ProducerId::NONE {
            return Ok(AppendPlan::Append { from: 0, stored: None });
        }
        if let Some((from, before)) = new {
            // The log does not have the previous batch yet, so it can't check this one: the two are compared directly.
            let expected = sequence_after(before);
            let found = header.base_sequence;
            if expected != found {
                return Err(highwater_storage::ProducerStateError::OutOfOrder { expected, found }.into());
            }
            new = Some((from, header));
            continue;
        }
        match check(header)? {
            SequenceCheck::Append => new = Some((n, header)),
            SequenceCheck::Unconfirmed => {
                reach::mark(Mark::UnknownProducerRejected);
                return Err(PartitionError::SequenceUnconfirmed { found: header.base_sequence });
            }
            SequenceCheck::Duplicate(of) => {
                let base = stored.map_or(of.base_offset, |stored| stored.base);
                stored = Some(StoredBatches { base, end: of.last_offset.next(), append_time: of.append_time });
            }
        }
    }
    Ok(match (new, stored) {
        (Some((from, _)), stored) => AppendPlan::Append { from, stored },
        (None, Some(stored)) => AppendPlan::AlreadyStored(stored),
        (None, None) => AppendPlan::Append { from: count, stored: None },
    })
}

/// Returns the sequence number after the batch's last record. Sequence numbers wrap to 0 after `i32::MAX`.
fn sequence_after(header: &BatchHeader) -> Sequence {
    let next = header.base_sequence.get().wrapping_add(header.last_offset_delta).wrapping_add(1);
    Sequence::new(next & i32::MAX)
}

#[cfg(test)]
mod tests {
    use highwater_record::{BatchBuilder, Compression};
    use highwater_storage::{DuplicateOf, ProducerStateError};
    use highwater_types::ProducerEpoch;

    use super::*;

    fn batch(sequence: i32, records: usize) -> Batch {
        let mut builder = BatchBuilder::with_capacity(Compression::None, None, 64);
        builder.set_producer(ProducerId::new(7), ProducerEpoch::FIRST, Sequence::new(sequence));
        for _ in 0..records {
            builder.append(TimestampMs::new(1), None, Some(b"v"), &[]).unwrap();
        }
        Batch::from_bytes(builder.build().unwrap()).unwrap()
    }

    /// Plans an append to a log that has the sequence numbers 0 to 4, at offsets 100 to 104.
    fn planned(batches: &[Batch]) -> Result<AppendPlan, PartitionError> {
        plan_append_with(batches.iter().map(Batch::header), |header| match header.base_sequence.get() {
            n @ 0..5 => Ok(SequenceCheck::Duplicate(DuplicateOf {
                base_offset: Offset::new(100 + i64::from(n)),
                last_offset: Offset::new(100 + i64::from(n + header.last_offset_delta)),
                append_time: None,
            })),
            5 => Ok(SequenceCheck::Append),
            n => Err(ProducerStateError::OutOfOrder { expected: Sequence::new(5), found: Sequence::new(n) }.into()),
        })
    }

    #[test]
    fn stored_batches_are_acknowledged_and_only_new_ones_are_appended() {
        let stored = StoredBatches { base: Offset::new(103), end: Offset::new(105), append_time: None };
        assert_eq!(planned(&[batch(3, 1), batch(4, 1)]).unwrap(), AppendPlan::AlreadyStored(stored));
        assert_eq!(planned(&[batch(5, 2), batch(7, 1)]).unwrap(), AppendPlan::Append { from: 0, stored: None });
        let mixed = planned(&[batch(3, 1), batch(4, 1), batch(5, 1)]).unwrap();
        assert_eq!(mixed, AppendPlan::Append { from: 2, stored: Some(stored) });
    }

    #[test]
    fn a_gap_in_the_sequence_numbers_is_rejected() {
        for gap in [vec![batch(6, 1)], vec![batch(5, 2), batch(8, 1)], vec![batch(5, 2), batch(6, 1)]] {
            let rejected = planned(&gap).unwrap_err();
            assert_eq!(rejected.code(), highwater_types::ErrorCode::OutOfOrderSequence, "{rejected}");
        }
        assert_eq!(sequence_after(batch(i32::MAX, 2).header()), Sequence::new(1));
    }
}
