//! The deliveries that the client of a work stream has got, and the results of their acknowledgements.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use highwater_client::{Confirmation, ErrorCode, QueueDelivery};
use highwater_limits::ByteShare;
use highwater_proto::v1;
use highwater_security::ShareOwner;
use highwater_types::TopicPartition;
use highwater_types::share::{FailureReason, RELEASE_DELAY_MAX};
use tokio::time::Instant;
use v1::WorkDecision as Decision;

use crate::error::{IntoError as _, invalid};
use crate::wire;

/// A delivery is kept for so many lock durations after its delivery or renewal. Its lock has then expired, even if a
/// new leader has given it the full duration again.
const KEPT_FOR_LOCKS: u32 = 2;

pub(super) struct Deliveries {
    /// The deliveries without a decision, by id, each with the time at which it is dropped. They have no payload.
    held: BTreeMap<u64, (QueueDelivery, Instant)>,
    /// The number before that of the first delivery.
    base: u64,
    last_id: u64,
    /// Whether the client has yet to decide on the last delivery, even if its lock has expired.
    awaits_decision: bool,
    /// The results that are not known yet, with one future for each partition of an acknowledgement. A leader confirms
    /// those together, and a partition without a leader delays no other.
    pending: FuturesUnordered<BoxFuture<'static, Vec<v1::WorkResult>>>,
    /// The number of those results.
    pending_results: usize,
    /// The results that were not sent yet.
    results: VecDeque<v1::WorkResult>,
    records_max: usize,
    /// The client's share of the memory, for the reasons of the pending decisions.
    memory: ByteShare<ShareOwner>,
}

impl Deliveries {
    pub fn new(records_max: usize, base: u64, memory: ByteShare<ShareOwner>) -> Self {
        Self {
            held: BTreeMap::new(),
            base,
            last_id: base,
            awaits_decision: false,
            pending: FuturesUnordered::new(),
            pending_results: 0,
            results: VecDeque::new(),
            records_max,
            memory,
        }
    }

    /// Gives a delivery its id, and returns its message.
    pub fn add(&mut self, mut delivery: QueueDelivery) -> v1::WorkDelivery {
        let now = Instant::now();
        self.last_id += 1;
        self.awaits_decision = true;
        let message = v1::WorkDelivery {
            delivery_id: self.last_id,
            record: Some(wire::to_read_record(delivery.take_record())),
            delivery_count: delivery.delivery_count().into(),
            lock_remaining_ms: delivery.lock_deadline().saturating_duration_since(now).as_millis() as u32,
            lock_duration_ms: delivery.lock_duration().as_millis() as u32,
        };
        let drop_at = now + delivery.lock_duration() * KEPT_FOR_LOCKS;
        self.held.insert(self.last_id, (delivery, drop_at));
        message
    }

    /// Drops the deliveries that the client has left alone for too long, so that they do not count against its limit.
    pub fn drop_expired(&mut self) {
        let now = Instant::now();
        self.held.retain(|_, (_, drop_at)| *drop_at > now);
    }

    pub fn awaits_decision(&self) -> bool {
        self.awaits_decision
    }

    /// Gives back the deliveries without a decision. If that fails, they count like those of a lost connection.
    pub fn refund_all(&mut self) {
        std::mem::take(&mut self.held).into_values().for_each(|(delivery, _)| drop(delivery.refund()));
    }

    /// Carries out a decision. Fails, and changes nothing, if the request is invalid.
    pub fn acknowledge(&mut self, request: &v1::WorkAcknowledge) -> Result<(), v1::Error> {
        self.check(request)?;
        let delay = request.delay_ms.map(|ms| Duration::from_millis(ms.into()));
        let decision = request.decision();
        let reason = if matches!(decision, Decision::Reject | Decision::Release) { &*request.reason } else { "" };
        let finish = |(delivery, _): (QueueDelivery, Instant)| {
            let partition = partition_of(&delivery);
            let delivery = delivery.with_reason(reason);
            let confirmation = match (decision, delay) {
                (Decision::Accept, _) => delivery.accept(),
                (Decision::Reject, _) => delivery.reject(),
                (_, Some(delay)) => delivery.release_after(delay),
                (_, None) => delivery.release(),
            };
            (partition, confirmation)
        };
        let mut by_partition: BTreeMap<TopicPartition, Vec<(u64, Confirmation)>> = BTreeMap::new();
        for &delivery_id in &request.delivery_ids {
            let decided = if decision == Decision::Renew {
                self.renew(delivery_id)
            } else {
                self.awaits_decision &= delivery_id != self.last_id;
                self.held.remove(&delivery_id).map(finish)
            };
            if let Some((partition, confirmation)) = decided {
                by_partition.entry(partition).or_default().push((delivery_id, confirmation));
            } else {
                let message = "this delivery was acknowledged already, or its lock has expired";
                let error = Some(v1::Error::new(ErrorCode::InvalidRecordState, message));
                self.results.push_back(v1::WorkResult { delivery_id, decision: request.decision, error });
            }
        }
        let reason_bytes = reason.len().min(FailureReason::BYTES_MAX);
        for confirmations in by_partition.into_values() {
            self.pending_results += confirmations.len();
            let charge = (reason_bytes > 0).then(|| self.memory.charge(reason_bytes * confirmations.len()));
            self.pending.push(collect_results(confirmations, decision).inspect(|_| drop(charge)).boxed());
        }
        Ok(())
    }

    fn renew(&mut self, id: u64) -> Option<(TopicPartition, Confirmation)> {
        let (delivery, drop_at) = self.held.get_mut(&id)?;
        *drop_at = Instant::now() + delivery.lock_duration() * KEPT_FOR_LOCKS;
        Some((partition_of(delivery), delivery.renew()))
    }

    fn check(&self, request: &v1::WorkAcknowledge) -> Result<(), v1::Error> {
        let count = request.delivery_ids.len();
        let max = self.records_max;
        let last = self.last_id;
        if count > max {
            return Err(invalid(format!("an acknowledgement has at most {max} deliveries, not {count}: send several")));
        }
        if let Some(id) = request.delivery_ids.iter().find(|id| !(self.base + 1..=last).contains(*id)) {
            return Err(invalid(format!("delivery {id} was not sent on this stream; the last one is {last}")));
        }
        if request.decision() == Decision::Unspecified {
            let number = request.decision;
            return Err(invalid(format!("decision can't be {number}; accept, release, reject or renew")));
        }
        match request.delay_ms {
            Some(_) if request.decision() != Decision::Release => Err(invalid("only a release can have delay_ms")),
            Some(ms) if u128::from(ms) > RELEASE_DELAY_MAX.as_millis() => {
                Err(invalid(format!("delay_ms can't be {ms}; it is at most a day")))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether another acknowledgement may be read. The limit allows a renewal and a decision for each record.
    pub fn has_room_for_results(&self) -> bool {
        self.pending_results + self.results.len() < 2 * self.records_max
    }

    pub fn has_results(&self) -> bool {
        !self.results.is_empty()
    }

    /// Waits until more results are known. Dropping the future loses none.
    pub async fn wait_for_results(&mut self) {
        let Some(first) = self.pending.next().await else { return std::future::pending().await };
        self.add_results(first);
        while let Some(Some(results)) = self.pending.next().now_or_never() {
            self.add_results(results);
        }
    }

    pub async fn wait_for_all_results(&mut self) {
        while let Some(results) = self.pending.next().await {
            self.add_results(results);
        }
    }

    fn add_results(&mut self, results: Vec<v1::WorkResult>) {
        self.pending_results -= results.len();
        self.results.extend(results);
    }

    /// Takes known results of about `bytes_max` bytes.
    pub fn take_results(&mut self, bytes_max: usize) -> Vec<v1::WorkResult> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(result) = self.results.pop_front()
        {
            bytes += prost::Message::encoded_len(&result);
            taken.push(result);
        }
        taken
    }
}

fn partition_of(delivery: &QueueDelivery) -> TopicPartition {
    TopicPartition::new(delivery.record().topic_id, delivery.record().partition)
}

/// Waits for the confirmations of a decision, each with the id of its delivery.
async fn collect_results(confirmations: Vec<(u64, Confirmation)>, decision: Decision) -> Vec<v1::WorkResult> {
    let mut results = Vec::with_capacity(confirmations.len());
    for (delivery_id, confirmation) in confirmations {
        let error = confirmation.await.err().map(|error| error.into_error());
        results.push(v1::WorkResult { delivery_id, decision: decision.into(), error });
    }
    results
}
