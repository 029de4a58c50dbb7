//! The application of a worker, which is the same in both protocols: it draws what to do with each record, and records
//! that in the history.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::{Phase, Queue};
use crate::history::{Decision, DeliveredRecord, DeliveryId, QueueEvent};

/// One record in this many is released at each delivery, until it has used up its deliveries.
const POISON_ONE_IN: u64 = 37;

/// What a worker does with a record.
pub struct Task {
    pub delivery: DeliveryId,
    /// The time until the decision.
    pub work: Duration,
    /// The worker renews the lock while it works, if its protocol can.
    pub renews: bool,
    pub decision: Decision,
}

/// The way in which a worker ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// It finishes its work, closes its sessions and leaves the group.
    Close,
    /// It drops its connections in the middle of its work.
    Vanish,
}

/// The application of one member of the group.
pub struct Application {
    pub queue: Queue,
    pub number: u32,
    deliveries: AtomicU64,
}

impl Application {
    pub(super) fn new(queue: Queue, number: u32) -> Self {
        Self { queue, number, deliveries: AtomicU64::new(0) }
    }

    /// Records a delivery, and draws what to do with it. After the load, each record is accepted immediately.
    pub fn on_delivery(&self, record: DeliveredRecord) -> Task {
        let queue = &self.queue;
        let delivery = DeliveryId { worker: self.number, number: self.deliveries.fetch_add(1, Ordering::Relaxed) };
        let is_poison = queue.0.plan.survives_poison() && record.id.is_some_and(|id| id.number % POISON_ONE_IN == 0);
        queue.record(QueueEvent::Delivered { delivery, record });
        if *queue.0.phase.borrow() != Phase::Load {
            return Task { delivery, work: Duration::ZERO, renews: false, decision: Decision::Accept };
        }
        let lock = queue.0.plan.rules.lock;
        let (work, renews) = match queue.below(100) {
            // The worker stalls until its lock has expired.
            0 => (lock + queue.millis(0..1_000), false),
            1 => (lock * 3 / 2, true),
            2..6 => (lock * 3 / 4, false),
            _ => (queue.millis(0..20), false),
        };
        let decision = match queue.below(100) {
            _ if is_poison => Decision::Release,
            0..4 => Decision::Reject,
            4..11 => Decision::Release,
            11..14 => Decision::ReleaseAfter(queue.millis(0..4_000)),
            _ => Decision::Accept,
        };
        Task { delivery, work, renews, decision }
    }

    /// Records a decision. Call this before the client can send it.
    pub fn decide(&self, delivery: DeliveryId, decision: Decision) {
        self.queue.record(QueueEvent::Decided { delivery, decision });
    }

    /// Records the outcome of the last decision: see [`QueueEvent::Outcome`].
    pub fn on_outcome(&self, delivery: DeliveryId, error: Option<String>, in_same_session: bool) {
        self.queue.record(QueueEvent::Outcome { delivery, error, in_same_session });
    }

    /// Waits until the worker's life is over. Workers come and go only during the load. After [`Ending::Vanish`], the
    /// caller has to drop its connections immediately.
    pub async fn ending(&self) -> Ending {
        let queue = &self.queue;
        tokio::select! {
            biased;
            () = queue.reached(Phase::Drain) => {}
            () = tokio::time::sleep(queue.millis(1_000..25_000)) => {
                if queue.chance(40) {
                    return Ending::Close;
                }
                queue.record(QueueEvent::Vanished { worker: self.number });
                return Ending::Vanish;
            }
        }
        queue.reached(Phase::Over).await;
        Ending::Close
    }
}
