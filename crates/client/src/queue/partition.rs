//! The locks that a worker holds in one partition, and their acknowledgements. It has no I/O.
//!
//! Invariants:
//! - Requests with the partition are in flight at one broker at most. A new leader ends the locks that a fetch does not
//!   list as held, and a fetch in flight elsewhere could still add to them.
//! - An acknowledgement never takes effect on a later delivery that the application gets.
//!
//! The second one takes care, because an acknowledgement names only an offset. Example: the lock on offset 7 expires,
//! and a waiting fetch acquires the record again. The acceptance of the first delivery would now apply to the second.
//! 1. If the second delivery has arrived, the acceptance fails without being sent.
//! 2. If the lock may be lost, the acceptance is not sent while a fetch is in flight.
//! 3. If the acceptance was sent in time and is delayed on its way, the second delivery is discarded when it arrives.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_env::Entropy;
use highwater_limits::Backoff;
use highwater_proto::{topic_id_bytes, v1};
use highwater_types::share::AcknowledgeType;
use highwater_types::{BrokerId, ErrorCode, LeaderEpoch, Offset, Outcome, TopicName, TopicPartition};
use tokio::time::Instant;

use crate::queue::acquired::Lock;
use crate::queue::exchange::Decision;
use crate::{AcknowledgeError, StalledPartition};

/// While so many entries are in flight, further acknowledgements are collected for a fetch, or for [`ACK_LINGER`].
const ENTRIES_IN_FLIGHT: usize = 2;
const ACK_LINGER: Duration = Duration::from_millis(10);
/// The time for which a former leader may still respond. Then its session is ended, so that the new one can be asked.
const HANDOVER_WAIT: Duration = Duration::from_millis(700);

/// An acknowledgement that has no result yet.
pub(super) struct Ack {
    decision: Decision,
    decided_at: Instant,
    /// True once it has failed together with others, of which one may be the cause.
    goes_alone: bool,
    /// True if the outcome of an earlier attempt is unknown.
    may_be_applied: bool,
}

/// The newest delivery of an offset.
struct Held {
    /// See [`Lock::fetch`].
    fetch: u64,
    leader_epoch: LeaderEpoch,
    /// The earliest time at which the lock expires, with the confirmed renewals.
    deadline: Instant,
    /// The id of a request that may have accepted, released or rejected the record, and whether it is a release.
    finished_by: Option<(u64, bool)>,
}

/// What a new delivery means for the worker.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    New,
    /// The lock of an earlier delivery is lost.
    Replaces,
    /// The acknowledgement of an earlier delivery may take effect on this one.
    Discarded,
}

pub(super) struct Partition {
    pub topic: TopicName,
    pub is_assigned: bool,
    /// The metadata has had the topic, and no longer has it.
    pub is_deleted: bool,
    leader: Option<BrokerId>,
    leader_epoch: LeaderEpoch,
    leader_since: Instant,
    /// The records that wait for `recv`, that the application has, or whose acknowledgement has no result.
    held: BTreeMap<Offset, Held>,
    /// Finished records that stay in `held` until the fetch in flight ends, for the third rule.
    finished_late: Vec<Lock>,
    /// Acknowledgements that are not in flight.
    waiting: Vec<Ack>,
    /// The broker that was sent the last request.
    asked: Option<BrokerId>,
    /// The id of the fetch in flight.
    fetch: Option<u64>,
    entries_in_flight: usize,
    backoff: Backoff,
    retry_at: Option<Instant>,
    failing_since: Option<Instant>,
    /// The last failure at the current leader.
    last_error: Option<(ErrorCode, String)>,
}

impl Partition {
    pub fn new(topic: TopicName, now: Instant) -> Self {
        Self {
            topic,
            is_assigned: true,
            is_deleted: false,
            leader: None,
            leader_epoch: LeaderEpoch::NONE,
            leader_since: now,
            held: BTreeMap::new(),
            finished_late: Vec::new(),
            waiting: Vec::new(),
            asked: None,
            fetch: None,
            entries_in_flight: 0,
            backoff: Backoff::new(Duration::from_millis(20), Duration::from_millis(500)),
            retry_at: None,
            failing_since: None,
            last_error: None,
        }
    }

    pub fn leader(&self) -> Option<BrokerId> {
        self.leader
    }

    pub fn set_leader(&mut self, leader: Option<BrokerId>, epoch: LeaderEpoch, now: Instant) {
        self.leader_epoch = epoch;
        if leader != self.leader {
            (self.leader, self.leader_since, self.retry_at) = (leader, now, None);
            self.last_error = None;
            self.backoff.reset();
        }
    }

    /// Returns the broker that may be sent a request with this partition now.
    pub fn target(&self, now: Instant) -> Option<BrokerId> {
        self.leader.filter(|_| self.handover().is_none() && self.retry_at.is_none_or(|at| at <= now))
    }

    /// Returns the former leader at which requests are still in flight, and when its session has to end.
    pub fn handover(&self) -> Option<(BrokerId, Instant)> {
        let is_in_flight = self.fetch.is_some() || self.entries_in_flight > 0;
        let former = self.asked.filter(|asked| is_in_flight && self.leader.is_some_and(|leader| leader != *asked))?;
        Some((former, self.leader_since + HANDOVER_WAIT))
    }

    pub fn held_count(&self) -> usize {
        self.held.len()
    }

    pub fn has_unanswered_acks(&self) -> bool {
        !self.waiting.is_empty() || self.entries_in_flight > 0
    }

    /// Returns whether the worker can forget the partition.
    pub fn is_unused(&self) -> bool {
        !self.is_assigned && self.held.is_empty() && self.fetch.is_none() && !self.has_unanswered_acks()
    }

    /// Returns the times at which there may be something to do. Some may have passed.
    pub fn timers(&self, ack_timeout: Duration) -> impl Iterator<Item = Instant> {
        let oldest = self.oldest_waiting();
        let timeout = oldest.map(|at| crate::deadline::deadline_after(at, ack_timeout));
        [self.retry_at, self.handover().map(|(_, at)| at), oldest.map(|at| at + ACK_LINGER), timeout]
            .into_iter()
            .flatten()
    }

    fn oldest_waiting(&self) -> Option<Instant> {
        self.waiting.iter().map(|ack| ack.decided_at).min()
    }

    /// Pauses all requests after a failure. Returns since when they fail, and whether the metadata may be stale.
    pub fn back_off(&mut self, error: &v1::Error, now: Instant, entropy: &dyn Entropy) -> (Instant, bool) {
        self.last_error = Some((error.error_code(), error.message.clone()));
        if self.retry_at.is_none_or(|at| at <= now) {
            self.retry_at = Some(now + self.backoff.next(entropy));
        }
        (*self.failing_since.get_or_insert(now), self.backoff.suggests_stale_metadata())
    }

    /// Returns why the partition can't be fetched, if it is assigned.
    pub fn stall(&self, id: TopicPartition) -> Option<StalledPartition> {
        let (since, (code, message)) = match self.leader {
            _ if !self.is_assigned => return None,
            Some(_) => (self.failing_since?, self.last_error.clone()?),
            None => (self.leader_since, (ErrorCode::LeaderNotAvailable, "the partition has no leader now".to_owned())),
        };
        let topic = self.topic.clone();
        let partition = id.partition;
        Some(StalledPartition { topic, partition, offset: Offset::ZERO, since, code, message })
    }

    pub fn on_success(&mut self) {
        self.backoff.reset();
        self.failing_since = None;
    }

    /// Notes that a fetch goes to the leader, and returns its part about this partition.
    pub fn begin_fetch(&mut self, id: TopicPartition, request: u64) -> v1::SharePartitionToFetch {
        debug_assert!(self.fetch.is_none() && self.handover().is_none());
        (self.fetch, self.asked) = (Some(request), self.leader);
        let held_offsets = self.held.keys().map(|offset| offset.get()).collect();
        v1::SharePartitionToFetch { topic_id: topic_id_bytes(id.topic), partition: id.partition.get(), held_offsets }
    }

    /// Notes that the fetch in flight has ended. Its records were added before.
    pub fn end_fetch(&mut self) {
        self.fetch = None;
        for lock in std::mem::take(&mut self.finished_late) {
            self.forget(&lock);
        }
    }

    /// Notes a delivery.
    pub fn add_lock(&mut self, lock: &Lock, now: Instant) -> Arrival {
        let new =
            Held { fetch: lock.fetch, leader_epoch: lock.leader_epoch, deadline: lock.deadline(), finished_by: None };
        let Some(old) = self.held.insert(lock.offset, new) else { return Arrival::New };
        // A release of a lock that has lasted until now is the ordinary cause of another delivery.
        let has_lasted = old.deadline > now && old.leader_epoch == lock.leader_epoch;
        if old.finished_by.is_some_and(|(request, is_release)| request > lock.fetch && !(is_release && has_lasted)) {
            self.held.insert(lock.offset, old);
            return Arrival::Discarded;
        }
        Arrival::Replaces
    }

    /// Gives up a lock without an acknowledgement. A later delivery of its offset stays.
    pub fn forget(&mut self, lock: &Lock) {
        if let std::collections::btree_map::Entry::Occupied(held) = self.held.entry(lock.offset)
            && held.get().fetch == lock.fetch
        {
            held.remove();
        }
    }

    fn held_mut(&mut self, lock: &Lock) -> Option<&mut Held> {
        self.held.get_mut(&lock.offset).filter(|held| held.fetch == lock.fetch)
    }

    pub fn add_decision(&mut self, decision: Decision, now: Instant) {
        self.waiting.push(Ack { decision, decided_at: now, goes_alone: false, may_be_applied: false });
    }

    /// Fails the acknowledgements that are not in flight, after `timeout` or once the topic is deleted.
    pub fn time_out_acks(&mut self, timeout: Duration, now: Instant) {
        let is_overdue = |ack: &mut Ack| self.is_deleted || now - ack.decided_at >= timeout;
        let overdue: Vec<_> = self.waiting.extract_if(.., is_overdue).collect();
        for ack in overdue {
            let (code, message) = if self.is_deleted {
                (ErrorCode::UnknownTopic, format!("topic {:?} was deleted", self.topic.as_str()))
            } else {
                (ErrorCode::RequestTimedOut, format!("no leader of the partition has stored it within {timeout:?}"))
            };
            self.fail(ack, AcknowledgeError::new(code, message));
        }
    }

    /// Returns whether acknowledgements are worth a request without a fetch.
    pub fn has_due_acks(&self, now: Instant) -> bool {
        self.oldest_waiting().is_some_and(|at| self.entries_in_flight < ENTRIES_IN_FLIGHT || at + ACK_LINGER <= now)
    }

    /// Takes the acknowledgements that can go to the leader in this request, as entries in the order of their offsets.
    /// Those whose lock may be lost get a separate entry, so that they do not fail the others. At most `singles_max` go
    /// alone. Their reasons use up `reason_bytes`, and those that do not fit wait for the next request.
    pub fn take_acks(
        &mut self,
        request: u64,
        session: u64,
        singles_max: usize,
        reason_bytes: &mut usize,
        now: Instant,
    ) -> Vec<Vec<Ack>> {
        // Renewals come first, because a record can be renewed and then finished.
        let mut renewals = [Vec::new(), Vec::new()];
        let mut finals = [Vec::new(), Vec::new()];
        let mut singles = Vec::new();
        let leader_epoch = self.leader_epoch;
        let is_fetching = self.fetch.is_some();
        for ack in std::mem::take(&mut self.waiting) {
            let Decision { lock, kind, .. } = ack.decision;
            let Some(held) = self.held_mut(&lock) else {
                self.fail(ack, lock_lost());
                continue;
            };
            let may_be_lost = ack.may_be_applied
                || held.deadline <= now
                || lock.session != session
                || lock.leader_epoch < leader_epoch;
            let has_no_room =
                (ack.goes_alone && singles.len() >= singles_max) || ack.decision.reason().len() > *reason_bytes;
            if (may_be_lost && is_fetching) || has_no_room {
                self.waiting.push(ack);
                continue;
            }
            *reason_bytes -= ack.decision.reason().len();
            if !ack.decision.is_renewal() {
                let is_release = matches!(
                    kind,
                    AcknowledgeType::Release | AcknowledgeType::ReleaseAfter(_) | AcknowledgeType::Refund
                );
                held.finished_by = Some((request, is_release));
            }
            if ack.goes_alone {
                singles.push(vec![ack]);
            } else {
                let entries = if ack.decision.is_renewal() { &mut renewals } else { &mut finals };
                entries[usize::from(may_be_lost)].push(ack);
            }
        }
        let mut entries: Vec<_> = renewals.into_iter().chain(singles).chain(finals).filter(|e| !e.is_empty()).collect();
        entries.iter_mut().for_each(|entry| entry.sort_by_key(|ack| ack.decision.lock.offset));
        if !entries.is_empty() {
            self.asked = self.leader;
            self.entries_in_flight += entries.len();
        }
        entries
    }

    /// Handles the confirmation of an entry of the request with this id, which was sent at `sent_at`.
    pub fn on_confirmed(&mut self, entry: Vec<Ack>, request: u64, sent_at: Instant, now: Instant) {
        self.entries_in_flight -= 1;
        let has_earlier_fetch = self.fetch.is_some_and(|fetch| fetch < request);
        for ack in entry {
            let lock = ack.decision.lock;
            // That fetch may have acquired the record again before the acknowledgement has arrived.
            let is_late = has_earlier_fetch && self.held_mut(&lock).is_some_and(|held| held.deadline <= now);
            if !ack.decision.is_renewal() {
                if is_late {
                    self.finished_late.push(lock);
                } else {
                    self.forget(&lock);
                }
                ack.decision.resolve(Ok(()));
            } else if is_late {
                self.waiting.push(Ack { may_be_applied: true, ..ack });
            } else if self.held.get(&lock.offset).is_some_and(|held| held.fetch != lock.fetch) {
                self.fail(ack, lock_lost());
            } else {
                if let Some(held) = self.held_mut(&lock) {
                    held.deadline = held.deadline.max(sent_at + lock.duration);
                }
                ack.decision.resolve(Ok(()));
            }
        }
    }

    /// Handles the failure of an entry. Its acknowledgements are sent again if that can help.
    pub fn on_rejected(&mut self, entry: Vec<Ack>, error: &v1::Error) {
        self.entries_in_flight -= 1;
        // A new leader rejects offsets that it has not read yet as invalid.
        let is_about_locks = matches!(error.error_code(), ErrorCode::InvalidRecordState | ErrorCode::InvalidRequest);
        let may_be_another = is_about_locks && entry.len() > 1;
        for mut ack in entry {
            ack.may_be_applied |= error.outcome_unknown;
            ack.goes_alone |= may_be_another;
            if !ack.may_be_applied
                && !ack.decision.is_renewal()
                && let Some(held) = self.held_mut(&ack.decision.lock)
            {
                held.finished_by = None;
            }
            if error.retriable || may_be_another {
                self.waiting.push(ack);
            } else {
                let code = if is_about_locks { ErrorCode::InvalidRecordState } else { error.error_code() };
                self.fail(ack, AcknowledgeError::new(code, error.message.as_str()));
            }
        }
    }

    /// Gives up on an acknowledgement. The outcome in its error covers all attempts.
    fn fail(&mut self, ack: Ack, error: AcknowledgeError) {
        if !ack.decision.is_renewal() {
            self.forget(&ack.decision.lock);
        }
        let outcome = if ack.may_be_applied { Outcome::Unknown } else { Outcome::NotApplied };
        ack.decision.resolve(Err(AcknowledgeError { outcome, ..error }));
    }
}

pub(super) fn lock_lost() -> AcknowledgeError {
    AcknowledgeError::new(ErrorCode::InvalidRecordState, "the lock of this delivery has ended")
}

/// Converts an entry to its message. Neighbouring offsets with the same decision become one range.
pub(super) fn entry_to_wire(id: TopicPartition, entry: &[Ack]) -> v1::PartitionAcknowledgements {
    let mut ranges: Vec<v1::AcknowledgedRange> = Vec::new();
    for Ack { decision, .. } in entry {
        let offset = decision.lock.offset.get();
        let (kind, delay_ms) = match decision.kind {
            AcknowledgeType::Accept | AcknowledgeType::Gap => (v1::AcknowledgeType::Accept, None),
            AcknowledgeType::Release => (v1::AcknowledgeType::Release, None),
            AcknowledgeType::ReleaseAfter(delay) => {
                (v1::AcknowledgeType::Release, Some(delay.as_nanos().div_ceil(1_000_000) as u32))
            }
            AcknowledgeType::Refund => (v1::AcknowledgeType::Release, Some(0)),
            AcknowledgeType::Reject => (v1::AcknowledgeType::Reject, None),
            AcknowledgeType::Renew => (v1::AcknowledgeType::Renew, None),
        };
        let refund = decision.kind == AcknowledgeType::Refund;
        let reason = decision.reason();
        match ranges.last_mut() {
            // Two renewals can have the same offset.
            Some(last)
                if offset <= last.last_offset + 1
                    && (last.r#type(), last.delay_ms, last.refund, &*last.reason)
                        == (kind, delay_ms, refund, reason) =>
            {
                last.last_offset = offset;
            }
            _ => ranges.push(v1::AcknowledgedRange {
                first_offset: offset,
                last_offset: offset,
                r#type: kind.into(),
                delay_ms,
                refund,
                reason: reason.to_owned(),
            }),
        }
    }
    v1::PartitionAcknowledgements { topic_id: topic_id_bytes(id.topic), partition: id.partition.get(), ranges }
}

#[cfg(test)]
mod tests;
