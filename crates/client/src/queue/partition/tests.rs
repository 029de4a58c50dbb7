use highwater_types::share::FailureReason;
use highwater_types::{PartitionId, TopicId};
use tokio::sync::oneshot;

use super::*;

const LOCK: Duration = Duration::from_secs(30);
const SESSION: u64 = 1;

type Reply = oneshot::Receiver<Result<(), AcknowledgeError>>;

/// A partition, and a clock that the test advances.
struct Test {
    partition: Partition,
    now: Instant,
}

fn id() -> TopicPartition {
    TopicPartition::new(TopicId::from_u128(1), PartitionId::new(0))
}

impl Test {
    /// Returns a partition in which fetch 1 has acquired offset 7, and that lock.
    fn new() -> (Self, Lock) {
        let now = Instant::now();
        let mut test = Self { partition: Partition::new(TopicName::new("t").unwrap(), now), now };
        test.partition.set_leader(Some(BrokerId::new(1)), LeaderEpoch::FIRST, now);
        let lock = test.lock(1);
        assert_eq!(test.partition.add_lock(&lock, now), Arrival::New);
        (test, lock)
    }

    fn lock(&self, fetch: u64) -> Lock {
        Lock {
            partition: id(),
            offset: Offset::new(7),
            fetch,
            session: SESSION,
            leader_epoch: LeaderEpoch::FIRST,
            delivery_count: 1,
            requested_at: self.now,
            duration: LOCK,
        }
    }

    fn decide(&mut self, lock: Lock, kind: AcknowledgeType) -> Reply {
        let (reply, result) = oneshot::channel();
        self.partition.add_decision(Decision { lock, kind, reason: None, reply: Some(reply) }, self.now);
        result
    }

    /// Returns the last entry of a request that has room for two bytes of reasons.
    fn send(&mut self, request: u64) -> Option<Vec<Ack>> {
        self.partition.take_acks(request, SESSION, usize::MAX, &mut 2, self.now).pop()
    }

    /// Ends the fetch with this id, which has acquired offset 7 again.
    fn deliver_again(&mut self, fetch: u64) -> Arrival {
        let arrival = self.partition.add_lock(&self.lock(fetch), self.now);
        self.partition.end_fetch();
        arrival
    }
}

fn outcome(mut reply: Reply) -> Result<(), Outcome> {
    reply.try_recv().unwrap().map_err(|error| error.outcome)
}

#[test]
fn a_late_acknowledgement_waits_for_the_fetch_and_fails_if_that_has_the_record() {
    let (mut test, lock) = Test::new();
    test.now += LOCK;
    test.partition.begin_fetch(id(), 2);
    let reply = test.decide(lock, AcknowledgeType::Accept);
    assert!(test.send(3).is_none());
    assert_eq!(test.deliver_again(2), Arrival::Replaces);
    assert!(test.send(4).is_none());
    assert_eq!(outcome(reply), Err(Outcome::NotApplied));
    assert_eq!(test.partition.begin_fetch(id(), 5).held_offsets, [7], "the second delivery is still held");
}

#[test]
fn a_delivery_that_a_delayed_acknowledgement_may_hit_is_discarded() {
    for kind in [AcknowledgeType::Accept, AcknowledgeType::Release] {
        for is_confirmed_first in [false, true] {
            let (mut test, lock) = Test::new();
            test.partition.begin_fetch(id(), 2);
            test.decide(lock, kind);
            let entry = test.send(3).unwrap();
            let sent_at = test.now;
            test.now += LOCK;
            if is_confirmed_first {
                test.partition.on_confirmed(entry, 3, sent_at, test.now);
            }
            assert_eq!(test.deliver_again(2), Arrival::Discarded);
            assert_eq!(test.partition.held_count(), usize::from(!is_confirmed_first));
        }
    }
}

#[test]
fn a_record_that_was_released_in_time_can_come_again_before_the_confirmation() {
    let (mut test, lock) = Test::new();
    test.partition.begin_fetch(id(), 2);
    let reply = test.decide(lock, AcknowledgeType::Release);
    let entry = test.send(3).unwrap();
    assert_eq!(test.deliver_again(2), Arrival::Replaces);
    test.partition.on_confirmed(entry, 3, test.now, test.now);
    assert_eq!((outcome(reply), test.partition.held_count()), (Ok(()), 1));
}

#[test]
fn a_renewal_is_not_confirmed_for_a_lock_that_another_delivery_has_replaced() {
    let (mut test, lock) = Test::new();
    test.partition.begin_fetch(id(), 2);
    let reply = test.decide(lock, AcknowledgeType::Renew);
    let entry = test.send(3).unwrap();
    let sent_at = test.now;
    test.now += LOCK;
    test.partition.on_confirmed(entry, 3, sent_at, test.now);
    assert_eq!(test.deliver_again(2), Arrival::Replaces);
    assert!(test.send(4).is_none());
    assert_eq!(outcome(reply), Err(Outcome::Unknown));
}

#[test]
fn a_renewal_lets_a_later_acknowledgement_go_out_at_once() {
    let (mut test, lock) = Test::new();
    test.now += LOCK / 2;
    test.decide(lock, AcknowledgeType::Renew);
    let entry = test.send(2).unwrap();
    test.partition.on_confirmed(entry, 2, test.now, test.now);
    test.now += LOCK / 2;
    test.partition.begin_fetch(id(), 3);
    test.decide(lock, AcknowledgeType::Accept);
    assert!(test.send(4).is_some());
}

#[test]
fn an_acknowledgement_that_no_leader_takes_times_out() {
    let (mut test, lock) = Test::new();
    let reply = test.decide(lock, AcknowledgeType::Accept);
    test.partition.time_out_acks(LOCK, test.now + LOCK / 2);
    assert!(test.partition.has_unanswered_acks());
    test.partition.time_out_acks(LOCK, test.now + LOCK);
    assert_eq!((outcome(reply), test.partition.held_count()), (Err(Outcome::NotApplied), 0));
}

#[test]
fn reasons_divide_ranges_and_those_that_do_not_fit_wait_for_the_next_request() {
    let (mut test, first) = Test::new();
    for (offset, reason) in [(8, "a"), (9, "a"), (10, ""), (11, "b"), (12, "c")] {
        let lock = Lock { offset: Offset::new(offset), ..first };
        test.partition.add_lock(&lock, test.now);
        let reason = FailureReason::new(reason);
        test.partition.add_decision(Decision { lock, kind: AcknowledgeType::Reject, reason, reply: None }, test.now);
    }
    for (request, expected) in [(2, ["8-9 a", "10-10 "]), (3, ["11-11 b", "12-12 c"])] {
        let ranges = entry_to_wire(id(), &test.send(request).unwrap()).ranges;
        let ranges =
            ranges.iter().map(|range| format!("{}-{} {}", range.first_offset, range.last_offset, range.reason));
        assert_eq!(ranges.collect::<Vec<_>>(), expected);
    }
}
