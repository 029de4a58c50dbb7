//! A record that a worker has locked, and the confirmation of what the worker decides about it.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use highwater_types::share::{AcknowledgeType, FailureReason, RELEASE_DELAY_MAX};
use highwater_types::{ErrorCode, LeaderEpoch, Outcome};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::queue::acquired::{Acquired, Lock};
use crate::queue::exchange::{Decision, Exchange};
use crate::{AcknowledgeError, ConsumerRecord};

/// One delivery of a record, which is locked for this worker. Accept, release or reject it before the lock expires.
/// Dropping it releases the record.
pub struct QueueDelivery {
    record: ConsumerRecord,
    lock: Lock,
    exchange: Arc<Exchange>,
    reason: Option<FailureReason>,
    is_acknowledged: bool,
}

/// The result of an acknowledgement. The acknowledgement is sent whether or not this is awaited.
///
/// `Ok` means that it has taken effect and is durable. The worker retries across changes of the leader, for the
/// client's [request timeout](crate::ClientBuilder::request_timeout). The error says whether the outcome is known.
#[derive(Debug)]
pub struct Confirmation(oneshot::Receiver<Result<(), AcknowledgeError>>);

impl QueueDelivery {
    pub(super) fn new(Acquired { record, lock }: Acquired, exchange: Arc<Exchange>) -> Self {
        Self { record, lock, exchange, reason: None, is_acknowledged: false }
    }

    /// Returns the record.
    pub fn record(&self) -> &ConsumerRecord {
        &self.record
    }

    /// Returns the record by value. The delivery keeps it without key, value and headers.
    pub fn take_record(&mut self) -> ConsumerRecord {
        let record = &mut self.record;
        let key = record.key.take();
        let value = record.value.take();
        let headers = std::mem::take(&mut record.headers);
        ConsumerRecord { key, value, headers, ..record.clone() }
    }

    /// Returns how often the group was given this record. It is 1 for the first delivery.
    pub fn delivery_count(&self) -> u16 {
        self.lock.delivery_count
    }

    /// Returns the epoch of the leader that has delivered the record.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.lock.leader_epoch
    }

    /// Returns when the worker asked for the record. The lock began no earlier.
    pub fn requested_at(&self) -> Instant {
        self.lock.requested_at
    }

    /// Returns the time for which a lock lasts from its beginning or its renewal.
    pub fn lock_duration(&self) -> Duration {
        self.lock.duration
    }

    /// Returns the earliest time at which the lock expires if it is not renewed. In a queue without order, a lost
    /// connection ends the lock sooner.
    pub fn lock_deadline(&self) -> Instant {
        self.lock.deadline()
    }

    /// States why the work has failed, for the following [`reject`](Self::reject) or [`release`](Self::release). If
    /// that makes the record a dead letter, its header `highwater-failure-reason` has the first 1,024 bytes of the
    /// text. The header is missing if the partition's leader changes before the dead letter is written.
    #[must_use = "the delivery is released if it is dropped"]
    pub fn with_reason(mut self, reason: &str) -> Self {
        self.reason = FailureReason::new(reason);
        self
    }

    /// Says that the record is processed. Once that is confirmed, the record is not delivered again.
    pub fn accept(self) -> Confirmation {
        self.finish(AcknowledgeType::Accept)
    }

    /// Gives the record back. It is delivered again after the group's back-off, unless it has reached the delivery
    /// limit.
    pub fn release(self) -> Confirmation {
        self.finish(AcknowledgeType::Release)
    }

    /// Does the same as [`release`](Self::release), with this delay instead of the back-off. The delay is rounded up to
    /// milliseconds, and limited to a day.
    pub fn release_after(self, delay: Duration) -> Confirmation {
        self.finish(AcknowledgeType::ReleaseAfter(delay.min(RELEASE_DELAY_MAX)))
    }

    /// Gives back a record on which no work has begun. It is available immediately, and this delivery does not count.
    pub fn refund(self) -> Confirmation {
        self.finish(AcknowledgeType::Refund)
    }

    /// Says that the record can't be processed. It becomes a dead letter, and waits for a redrive.
    pub fn reject(self) -> Confirmation {
        self.finish(AcknowledgeType::Reject)
    }

    /// Asks for more time. Once that is confirmed, the lock lasts for at least
    /// [`lock_duration`](Self::lock_duration) from this call.
    pub fn renew(&self) -> Confirmation {
        let (reply, confirmation) = oneshot::channel();
        self.exchange.decide(Decision {
            lock: self.lock,
            kind: AcknowledgeType::Renew,
            reason: None,
            reply: Some(reply),
        });
        Confirmation(confirmation)
    }

    fn finish(mut self, kind: AcknowledgeType) -> Confirmation {
        self.is_acknowledged = true;
        let (reply, confirmation) = oneshot::channel();
        self.exchange.decide(Decision { lock: self.lock, kind, reason: self.reason.take(), reply: Some(reply) });
        Confirmation(confirmation)
    }
}

impl Drop for QueueDelivery {
    fn drop(&mut self) {
        if !self.is_acknowledged {
            let reason = self.reason.take();
            self.exchange.decide(Decision { lock: self.lock, kind: AcknowledgeType::Release, reason, reply: None });
        }
    }
}

impl fmt::Debug for QueueDelivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueueDelivery").field("record", &self.record).field("lock", &self.lock).finish_non_exhaustive()
    }
}

impl Future for Confirmation {
    type Output = Result<(), AcknowledgeError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|result| {
            result.unwrap_or_else(|_| {
                let message = "the worker has ended before a leader responded".into();
                Err(AcknowledgeError { code: ErrorCode::Unavailable, message, outcome: Outcome::Unknown })
            })
        })
    }
}
