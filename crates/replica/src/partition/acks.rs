//! Acknowledgements of produce requests.
//!
//! A request that waits for its acknowledgement has no task and no timer of its own. Each of its partitions holds an
//! [`AckWaiter`] in a queue, and completes it when the high watermark (or the leader's disk) has reached the records.
//! The last partition to complete sends the response.
//!
//! **Invariant**: a request gets exactly one response, and has one result for each partition.

use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;

use highwater_replication_core::AckOutcome;
use highwater_types::{LeaderEpoch, Offset, TimestampMs, TopicPartition};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::Instant;

use super::PartitionError;
use crate::traces::{PartitionTimes, ProduceTrace};

/// The condition under which a produce request gets a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acks {
    /// The leader has appended the records, or rejected them. Nothing is known about disks and followers.
    None,
    /// The leader has stored the records as the topic's durability asks for.
    Leader,
    /// The records are committed: every in-sync replica has them.
    All,
    /// Kafka's `acks=1`, which many clients send by default. Works like `All` if the topic has `durability=sync`. Works
    /// like `Leader` otherwise.
    AllIfSync,
}

/// The place of appended records in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Produced {
    /// The offset of the first record. -1 if it is not known.
    pub base_offset: Offset,
    /// The timestamp that all records got, if the topic uses LogAppendTime.
    pub append_time: Option<TimestampMs>,
    pub log_start: Offset,
    pub leader_epoch: LeaderEpoch,
    /// The log had all batches already.
    pub is_duplicate: bool,
}

pub type ProduceResult = Result<Produced, PartitionError>;

/// The response to a produce request.
#[derive(Debug)]
pub struct ProduceReply {
    /// The token of the request.
    pub token: u64,
    /// One result for each partition, in the order of the request.
    pub results: Vec<(TopicPartition, ProduceResult)>,
}

/// A produce request whose records were handed to the partitions. The partitions complete it, or its caller gives it
/// up.
pub struct PendingProduce {
    token: u64,
    responses: mpsc::UnboundedSender<ProduceReply>,
    /// `None`: the request is not traced, whatever time it takes.
    trace: Option<Box<ProduceTrace>>,
    state: Mutex<PendingResults>,
}

struct PendingResults {
    /// `None`: the partition has no result yet.
    results: Vec<(TopicPartition, Option<ProduceResult>)>,
    /// The number of partitions without a result. 0: the response has been sent.
    missing: usize,
    /// The request's share of the broker's produce budget, which it holds until it gets a response.
    permit: Option<OwnedSemaphorePermit>,
}

impl PendingProduce {
    /// Creates a request for `partitions`, whose response goes to `responses`. A request without partitions gets its
    /// response immediately.
    pub fn new(
        token: u64,
        partitions: impl Iterator<Item = TopicPartition>,
        permit: Option<OwnedSemaphorePermit>,
        responses: mpsc::UnboundedSender<ProduceReply>,
        trace: Option<Box<ProduceTrace>>,
    ) -> Arc<Self> {
        let results: Vec<_> = partitions.map(|tp| (tp, None)).collect();
        let missing = results.len();
        let this = Self { token, responses, trace, state: Mutex::new(PendingResults { results, missing, permit }) };
        if missing == 0 {
            this.send_response(&mut this.lock());
        }
        Arc::new(this)
    }

    pub fn token(&self) -> u64 {
        self.token
    }

    pub fn trace(&self) -> Option<&ProduceTrace> {
        self.trace.as_deref()
    }

    /// Notes the time of a step at the partition with index `slot`, if the request may be traced.
    pub fn note_time(&self, slot: u32, note: impl FnOnce(&mut PartitionTimes, Instant)) {
        if let Some(trace) = &self.trace {
            trace.note(slot, note);
        }
    }

    fn note_result(&self, slot: u32, result: &ProduceResult) {
        self.note_time(slot, |times, now| {
            times.ended = Some(now);
            match result {
                Ok(produced) => times.base_offset = Some(produced.base_offset),
                Err(error) => times.error = Some(error.to_string()),
            }
        });
    }

    fn lock(&self) -> MutexGuard<'_, PendingResults> {
        self.state.lock()
    }

    /// Takes the result of the partition with index `slot`. Ignores a result that arrives after the response.
    pub fn complete(&self, slot: u32, result: ProduceResult) {
        let mut state = self.lock();
        let Some((_, current)) = state.results.get_mut(slot as usize) else { return };
        if current.is_none() {
            self.note_result(slot, &result);
            *current = Some(result);
            state.missing -= 1;
            if state.missing == 0 {
                self.send_response(&mut state);
            }
        }
    }

    /// Responds to the request now, because its time is over or its client is gone. The outcome is unknown for all
    /// partitions without a result: their records may still be committed.
    pub fn expire(&self) {
        let mut state = self.lock();
        if state.missing > 0 {
            for (slot, (_, result)) in (0..).zip(&mut state.results) {
                if result.is_none() {
                    let timed_out = Err(PartitionError::NotAcknowledged(AckOutcome::TimedOut));
                    self.note_result(slot, &timed_out);
                    *result = Some(timed_out);
                }
            }
            state.missing = 0;
            self.send_response(&mut state);
        }
    }

    /// Returns whether the response has been sent.
    pub fn is_completed(&self) -> bool {
        self.lock().missing == 0
    }

    fn send_response(&self, state: &mut PendingResults) {
        state.permit = None;
        let results = std::mem::take(&mut state.results);
        let results = results.into_iter().filter_map(|(tp, result)| result.map(|result| (tp, result))).collect();
        // Sending fails if the caller is gone. Then nobody needs the response.
        let _ = self.responses.send(ProduceReply { token: self.token, results });
        if let Some(trace) = &self.trace {
            trace.finish();
        }
    }
}

/// The part of a produce request that waits in one partition until its records are acknowledged.
pub(crate) struct AckWaiter {
    pub request: Arc<PendingProduce>,
    /// The index of the partition in the request's results.
    pub slot: u32,
    /// The result if the records are acknowledged.
    pub produced: Produced,
}

impl AckWaiter {
    /// Notes the time of a step of this partition, if the request may be traced.
    pub fn note_time(&self, note: impl FnOnce(&mut PartitionTimes, Instant)) {
        self.request.note_time(self.slot, note);
    }

    pub fn complete(self, outcome: AckOutcome) {
        let result = match outcome {
            AckOutcome::Committed => Ok(self.produced),
            other => Err(PartitionError::NotAcknowledged(other)),
        };
        self.request.complete(self.slot, result);
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::ErrorCode;

    use super::*;
    use crate::testing::{ME, TestReplicas, batch, broker, partition_of};

    #[tokio::test]
    async fn kafkas_acks_1_fails_at_a_leader_that_is_replaced_before_the_commit() {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[ME, 2, 3], &[]).await, 0);
        let uncommitted = test.append(tp, Acks::AllIfSync, None, batch(&["a"]));
        // Both records are on the leader's disk after this.
        test.append(tp, Acks::Leader, None, batch(&["b"])).await.unwrap();
        test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
        test.partition(tp).retire(false);
        assert_eq!(uncommitted.await.unwrap_err().code(), ErrorCode::Unavailable);
    }

    #[tokio::test]
    async fn kafkas_acks_1_is_rejected_while_the_isr_is_too_small() {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[ME, 2, 3], &[("min.insync.replicas", "2")]).await, 0);
        test.change(tp, |state| state.isr = vec![broker(ME)]).await;
        let rejected = test.append(tp, Acks::AllIfSync, None, batch(&["a"])).await;
        assert_eq!(rejected.unwrap_err().code(), ErrorCode::NotEnoughReplicas);
    }

    #[tokio::test]
    async fn kafkas_acks_1_needs_only_the_leader_with_replicated_durability() {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[ME, 2, 3], &[("durability", "replicated")]).await, 0);
        let produced = test.append(tp, Acks::AllIfSync, None, batch(&["a"])).await.unwrap();
        assert_eq!(produced.base_offset, Offset::ZERO);
    }
}
