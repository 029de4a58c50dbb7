use bytes::Bytes;
use highwater_types::Offset;
use kafka_protocol::ResponseError as E;

use super::super::Outcome;
use super::*;
use crate::kafka::Flavor::{Java, Librdkafka};

/// A producer with id 7 in epoch 0, whose batches have one record each. So batch `n` has record `n`.
struct Model {
    accumulator: Accumulator,
    now: Duration,
    leader: i32,
}

fn name() -> PartitionName {
    PartitionName::new("t", 0)
}

impl Model {
    fn new(config: ProducerConfig, records: usize) -> Self {
        let mut accumulator = Accumulator::new(ProducerConfig { linger: Duration::ZERO, batch_bytes: 1, ..config });
        accumulator.set_identity(Identity { id: 7, epoch: 0 });
        let mut model = Self { accumulator, now: Duration::ZERO, leader: 1 };
        (0..records).for_each(|_| model.append());
        model
    }

    fn idempotent(flavor: Flavor, records: usize) -> Self {
        Self::new(ProducerConfig::new(flavor), records)
    }

    fn transactional(flavor: Flavor, records: usize) -> Self {
        let mut model = Self::new(ProducerConfig::new(flavor).transactional("id", Duration::from_secs(60)), records);
        assert_eq!(model.send(), [], "the partition is not a part of the transaction yet");
        model.accumulator.register(&[name()]);
        model
    }

    fn append(&mut self) {
        self.accumulator.append(Record::new(name(), Bytes::new()), 0, self.now);
    }

    /// Waits for the backoff, and returns the record, the epoch and the sequence number of each batch that is sent.
    fn send(&mut self) -> Vec<(u64, i16, i32)> {
        self.now += BACKOFF_MAX;
        self.accumulator.advance(self.now);
        let requests = std::iter::from_fn(|| self.accumulator.next_request(self.leader, &[name()], self.now).pop());
        requests.map(|batch| (batch.records[0].number, batch.identity.epoch, batch.sequence)).collect()
    }

    fn store(&mut self, number: u64, offset: i64) {
        self.accumulator.complete(&name(), number, Ok(offset), self.now);
    }

    fn reject(&mut self, number: u64, error: E) {
        self.accumulator.complete(&name(), number, Err(Failure::Response { error, log_start: 0 }), self.now);
    }

    fn reports(&mut self) -> Vec<(u64, Outcome)> {
        self.accumulator.take_reports().into_iter().map(|(number, delivery)| (number, delivery.outcome)).collect()
    }
}

fn at(offset: i64) -> Outcome {
    Outcome::Delivered(Some(Offset::new(offset)))
}

#[test]
fn librdkafka_has_at_most_five_records_in_flight_before_its_last_request() {
    assert_eq!(Model::idempotent(Librdkafka, 7).send().len(), 5);
    let mut model = Model::idempotent(Librdkafka, 0);
    model.accumulator.config.batch_bytes = 30;
    (0..9).for_each(|_| model.append());
    assert_eq!(model.send(), [(0, 0, 0), (3, 0, 3)]);
}

#[test]
fn only_librdkafka_takes_a_later_success_for_the_acknowledgement_of_earlier_batches() {
    for (flavor, reports, resent) in [
        (Librdkafka, vec![(0, Outcome::Delivered(None)), (1, at(9))], vec![]),
        (Java, vec![(1, at(9))], vec![(0, 0, 0)]),
    ] {
        let mut model = Model::idempotent(flavor, 2);
        assert_eq!(model.send(), [(0, 0, 0), (1, 0, 1)]);
        model.reject(0, E::NotEnoughReplicas);
        model.store(1, 9);
        assert_eq!((model.reports(), model.send()), (reports, resent));
    }
}

#[test]
fn a_batch_behind_a_rejected_one_makes_librdkafka_bump_its_epoch_and_java_retry_in_order() {
    for (flavor, resent) in [(Librdkafka, vec![(0, 1, 0), (1, 1, 1), (2, 1, 2)]), (Java, vec![(0, 0, 0)])] {
        let mut model = Model::idempotent(flavor, 3);
        model.send();
        model.reject(0, E::NotEnoughReplicas);
        model.reject(1, E::OutOfOrderSequenceNumber);
        if flavor == Librdkafka {
            assert_eq!(model.send(), [], "a request is still in flight");
        }
        model.reject(2, E::OutOfOrderSequenceNumber);
        assert_eq!(model.send(), resent);
    }
}

#[test]
fn a_gap_after_an_acknowledged_batch_is_fatal_for_librdkafka_and_makes_java_bump_its_epoch() {
    for (flavor, resent) in [(Librdkafka, vec![]), (Java, vec![(1, 1, 0)])] {
        let mut model = Model::idempotent(flavor, 2);
        model.send();
        model.store(0, 0);
        model.reject(1, E::OutOfOrderSequenceNumber);
        assert_eq!(model.send(), resent);
        assert_eq!(matches!(model.accumulator.error(), Some(ProducerError::Fatal(_))), flavor == Librdkafka);
    }
}

#[test]
fn an_unknown_producer_id_is_fatal_for_librdkafka_only_after_a_retry() {
    let mut model = Model::idempotent(Librdkafka, 1);
    model.send();
    model.reject(0, E::UnknownProducerId);
    assert_eq!(model.send(), [(0, 1, 0)]);
    model.reject(0, E::RequestTimedOut);
    model.send();
    model.reject(0, E::UnknownProducerId);
    assert!(matches!(model.reports()[..], [(0, Outcome::PossiblyPersisted(_))]));
    assert!(matches!(model.accumulator.error(), Some(ProducerError::Fatal(_))));
}

#[test]
fn only_java_sends_to_a_new_leader_while_the_old_one_has_requests() {
    for (flavor, sent) in [(Librdkafka, vec![]), (Java, vec![(1, 0, 1)])] {
        let mut model = Model::idempotent(flavor, 1);
        model.send();
        model.leader = 2;
        model.append();
        assert_eq!(model.send(), sent);
    }
}

#[test]
fn after_an_expired_batch_librdkafka_renumbers_the_next_one_and_java_asks_the_broker() {
    for (flavor, resent) in [(Librdkafka, (1, 1, 0)), (Java, (1, 0, 1))] {
        let mut model = Model::idempotent(flavor, 1);
        model.now += Duration::from_secs(10);
        model.append();
        model.send();
        model.reject(0, E::NotEnoughReplicas);
        model.reject(1, E::RequestTimedOut);
        model.now = model.accumulator.config.delivery_timeout;
        assert_eq!(model.send(), [resent]);
        assert!(matches!(model.reports()[..], [(0, Outcome::NotPersisted(_))]));
        model.store(1, 4);
        let delivery = Delivery { outcome: at(4), was_renumbered: flavor == Librdkafka };
        assert_eq!(model.accumulator.take_reports(), [(1, delivery)]);
    }
}

#[test]
fn a_new_epoch_that_the_broker_has_caused_does_not_excuse_a_duplicate() {
    let mut model = Model::idempotent(Librdkafka, 2);
    model.send();
    model.reject(0, E::RequestTimedOut);
    model.reject(1, E::OutOfOrderSequenceNumber);
    assert_eq!(model.send(), [(0, 1, 0), (1, 1, 1)]);
    model.store(0, 4);
    assert_eq!(model.accumulator.take_reports(), [(0, Delivery { outcome: at(4), was_renumbered: false })]);
}

#[test]
fn an_old_epoch_fences_librdkafka_and_makes_java_abort() {
    for flavor in [Librdkafka, Java] {
        let mut model = Model::transactional(flavor, 1);
        model.send();
        model.reject(0, E::InvalidProducerEpoch);
        assert_eq!(model.accumulator.error().map(ProducerError::is_abortable), Some(flavor == Java));
    }
}

#[test]
fn an_abort_gives_up_the_retries_of_librdkafka_and_not_those_of_java() {
    for (flavor, resent) in [(Librdkafka, vec![]), (Java, vec![(0, 0, 0)])] {
        let mut model = Model::transactional(flavor, 1);
        model.send();
        model.append();
        model.reject(0, E::RequestTimedOut);
        model.accumulator.begin_abort();
        assert_eq!(model.send(), resent);
        assert!(matches!(model.reports().last(), Some((1, Outcome::NotPersisted(_)))));
        assert_eq!(model.accumulator.wants_new_epoch(), flavor == Librdkafka);
    }
}
