//! Tells the sender of a record its outcome.
//!
//! All records of a batch share one [`Completion`]. A record's [`Delivery`] is a reference to it and the record's
//! index. So a record costs neither an allocation nor a task of its own.

use parking_lot::Mutex;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use highwater_types::{Offset, PartitionId, TimestampMs, TopicName};
use tracing::Span;

use crate::ProduceError;
use crate::producer::rejected::RejectedRecords;
use crate::producer::{RecordMetadata, spans};

/// The place of a stored batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Acknowledged {
    /// The offset of the batch's first record. `None` if it is not known, as with `acks=none`.
    pub base_offset: Option<Offset>,
    /// The records' timestamp, if the leader set it (`message.timestamp.type=LogAppendTime`).
    pub append_time: Option<TimestampMs>,
}

/// The outcome of a batch. It is set once: later attempts to set it change nothing.
#[derive(Debug)]
pub(crate) struct Completion {
    pub topic: TopicName,
    pub partition: PartitionId,
    result: OnceLock<(Result<Acknowledged, ProduceError>, RejectedRecords)>,
    wakers: Mutex<Vec<Waker>>,
    /// Spans of records, which end when the outcome is set.
    spans: Mutex<Vec<RecordSpan>>,
}

#[derive(Debug)]
struct RecordSpan {
    span: Span,
    index: u32,
    timestamp: TimestampMs,
}

impl Completion {
    pub fn new(topic: TopicName, partition: PartitionId) -> Arc<Self> {
        Arc::new(Self { topic, partition, result: OnceLock::new(), wakers: Mutex::default(), spans: Mutex::default() })
    }

    pub fn is_settled(&self) -> bool {
        self.result.get().is_some()
    }

    /// Sets the outcome, and wakes everybody who waits for it. `result` is that of all records but the `rejected` ones.
    /// Returns false if the outcome was set before.
    pub fn settle(&self, result: Result<Acknowledged, ProduceError>, rejected: RejectedRecords) -> bool {
        if self.result.set((result, rejected)).is_err() {
            return false;
        }
        // The result is set before this lock is taken. So a waiter that registers after this finds the result.
        let wakers = std::mem::take(&mut *self.wakers.lock());
        wakers.into_iter().for_each(Waker::wake);
        let spans = std::mem::take(&mut *self.spans.lock());
        spans.into_iter().for_each(|span| self.end(&span));
        true
    }

    /// Returns the outcome of one record, if it is set. `timestamp` is the time that the client gave the record.
    fn result(&self, index: u32, timestamp: TimestampMs) -> Option<Result<RecordMetadata, ProduceError>> {
        let (result, rejected) = self.result.get()?;
        Some(match (rejected.index_now(index), result) {
            (Ok(index), Ok(at)) => Ok(RecordMetadata {
                topic: self.topic.clone(),
                partition: self.partition,
                offset: at.base_offset.map(|base| base.plus(index.into())),
                timestamp: at.append_time.unwrap_or(timestamp),
            }),
            (Err(error), _) | (Ok(_), Err(error)) => Err(error.clone()),
        })
    }

    fn end(&self, record: &RecordSpan) {
        if let Some(result) = self.result(record.index, record.timestamp) {
            spans::end(&record.span, result.as_ref());
        }
    }
}

/// The outcome of a record that was accepted for sending.
///
/// This future resolves once the record is settled: to its place in the log, or to a [`ProduceError`] that says whether
/// the outcome is known. Dropping it does not stop the record.
#[derive(Debug)]
#[must_use = "if the delivery is not awaited, only `flush` reports a failure"]
pub struct Delivery {
    completion: Arc<Completion>,
    index: u32,
    timestamp: TimestampMs,
    waker: Option<u32>,
}

impl Delivery {
    pub(crate) fn new(completion: Arc<Completion>, index: u32, timestamp: TimestampMs) -> Self {
        Self { completion, index, timestamp, waker: None }
    }

    /// Returns the partition that the record is sent to.
    pub fn partition(&self) -> PartitionId {
        self.completion.partition
    }

    /// Returns the outcome, if the record is settled. Does not wait.
    pub fn result(&self) -> Option<Result<RecordMetadata, ProduceError>> {
        self.completion.result(self.index, self.timestamp)
    }

    /// Keeps the span open until the record is settled, even if this delivery is dropped before.
    pub(super) fn end_with(&self, span: Span) {
        let record = RecordSpan { span, index: self.index, timestamp: self.timestamp };
        {
            let mut spans = self.completion.spans.lock();
            // `settle` sets the outcome before it takes this lock, so no span is added after it has ended them all.
            if !self.completion.is_settled() {
                spans.push(record);
                return;
            }
        }
        self.completion.end(&record);
    }
}

impl Future for Delivery {
    type Output = Result<RecordMetadata, ProduceError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(result) = self.result() {
            return Poll::Ready(result);
        }
        let registered = {
            let mut wakers = self.completion.wakers.lock();
            if self.completion.is_settled() {
                None
            } else {
                match self.waker {
                    Some(slot) => {
                        wakers[slot as usize].clone_from(cx.waker());
                        Some(slot)
                    }
                    None => {
                        wakers.push(cx.waker().clone());
                        Some(wakers.len() as u32 - 1)
                    }
                }
            }
        };
        match registered {
            Some(slot) => {
                self.waker = Some(slot);
                Poll::Pending
            }
            // The batch was settled between the check above and the lock.
            None => self.result().map_or(Poll::Pending, Poll::Ready),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn completion() -> Arc<Completion> {
        Completion::new(TopicName::new("t").unwrap(), PartitionId::new(3))
    }

    #[tokio::test]
    async fn every_record_of_a_batch_gets_its_own_offset_and_time() {
        let batch = completion();
        let deliveries: Vec<_> =
            (0..3).map(|i| Delivery::new(Arc::clone(&batch), i, TimestampMs::new(i.into()))).collect();
        let waiting = tokio::spawn(futures::future::join_all(deliveries));
        tokio::task::yield_now().await;
        let at = Acknowledged { base_offset: Some(Offset::new(40)), append_time: None };
        assert!(batch.settle(Ok(at), RejectedRecords::default()));
        let results = waiting.await.unwrap();
        for (i, result) in results.into_iter().enumerate() {
            let metadata = result.unwrap();
            assert_eq!(metadata.offset, Some(Offset::new(40 + i as i64)));
            assert_eq!(metadata.timestamp, TimestampMs::new(i as i64));
        }
    }

    #[test]
    fn the_first_settlement_stays_and_a_delivery_polled_twice_holds_one_waker() {
        let batch = completion();
        let mut delivery = Delivery::new(Arc::clone(&batch), 0, TimestampMs::NONE);
        for _ in 0..3 {
            assert!((&mut delivery).now_or_never().is_none());
        }
        assert_eq!(batch.wakers.lock().len(), 1);
        let at = Acknowledged { base_offset: Some(Offset::ZERO), append_time: Some(TimestampMs::new(9)) };
        assert!(batch.settle(Ok(at), RejectedRecords::default()));
        let late = Acknowledged { base_offset: None, append_time: None };
        assert!(!batch.settle(Ok(late), RejectedRecords::default()));
        assert_eq!(delivery.now_or_never().unwrap().unwrap().timestamp, TimestampMs::new(9));
    }
}
