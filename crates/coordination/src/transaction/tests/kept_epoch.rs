//! Transactions of producers that can't be told a new epoch, and so keep theirs.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_record::TransactionResult::{self, Abort, Commit};
use highwater_types::{ErrorCode, TransactionalId};

use super::super::{Action, ConnectionNumber, Request, Response, TransactionState};
use super::driver::{Coordinator, Reply, add_request, id, partition};
use crate::ProducerIdentity;

fn code(reply: Reply) -> ErrorCode {
    reply.expect_err("the call is rejected").code()
}

fn begin(c: &mut Coordinator, id: &TransactionalId) -> ProducerIdentity {
    let producer = c.producer(id, None);
    assert_eq!(c.add(id, producer, &[partition(0), partition(1)]), Ok(Response::PartitionsAdded));
    producer
}

fn end(c: &mut Coordinator, id: &TransactionalId, producer: ProducerIdentity, result: TransactionResult) -> Reply {
    let fresh = c.fresh_producer_id();
    let transactional_id = id.clone();
    c.ask(Request::EndTransaction { transactional_id, producer, result, fresh, keeps_epoch: true, connection: None })
}

#[test]
fn the_next_transaction_has_the_same_epoch_and_begins_when_all_markers_are_reported() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = begin(&mut c, &id);
    for result in [Commit, Abort, Commit] {
        assert_eq!(end(&mut c, &id, producer, result), Ok(Response::Ended { next: producer }));
        let [Action::WriteMarkers { producer: marker, keeps_epoch: true, .. }] = c.actions[..] else {
            panic!("{:?}", c.actions)
        };
        assert_eq!(marker, producer);
        c.complete();
        assert_eq!(c.transaction(&id).state, TransactionState::Complete(result));
        let asks = |verify_only| Request::AddPartitions {
            transactional_id: id.clone(),
            producer,
            partitions: vec![partition(1)],
            verify_only,
            connection: None,
        };
        // A late verification from the previous transaction does not begin the next one.
        assert_eq!(code(c.ask(asks(true))), ErrorCode::TransactionAbortable);
        assert_eq!(c.ask(asks(false)), Ok(Response::PartitionsAdded));
        assert_eq!(c.ask(asks(true)), Ok(Response::PartitionsAdded));
    }
}

/// librdkafka relies on this: it may abort a transaction before it knows whether a partition has joined it.
#[test]
fn partitions_added_before_the_last_transaction_is_complete_join_the_next_one() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = begin(&mut c, &id);
    for result in [Commit, Abort] {
        end(&mut c, &id, producer, result).unwrap();
        let added: Vec<_> = [0, 2].map(|at| c.request(add_request(&id, producer, &[partition(at)]))).to_vec();
        c.commit();
        assert_eq!(c.waiting.iter().copied().collect::<Vec<_>>(), added);
        assert_eq!(c.transaction(&id).state, TransactionState::Prepare(result), "the next transaction has not begun");
        c.complete();
        for request_id in added {
            assert_eq!(c.replies[&request_id], Ok(Response::PartitionsAdded));
        }
        let next = c.transaction(&id);
        assert_eq!(next.state, TransactionState::Ongoing);
        assert_eq!(next.partitions, BTreeSet::from([partition(0), partition(2)]));
    }
    assert_eq!(end(&mut c, &id, producer, Abort), Ok(Response::Ended { next: producer }));
}

#[test]
fn an_early_addition_waits_at_most_3_s_and_is_lost_with_the_coordinator() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = begin(&mut c, &id);
    end(&mut c, &id, producer, Commit).unwrap();
    let early = c.request(add_request(&id, producer, &[partition(0)]));
    c.advance(Duration::from_secs(2));
    let late = c.request(add_request(&id, producer, &[partition(1)]));
    c.advance(Duration::from_secs(1));
    c.commit();
    assert_eq!(code(c.replies[&early].clone()), ErrorCode::ConcurrentTransactions);
    assert!(c.waiting.contains(&late));
    let other = ProducerIdentity { epoch: producer.epoch.next(), ..producer };
    assert_eq!(
        code(c.add(&id, other, &[partition(0)])),
        ErrorCode::ProducerFenced,
        "a fenced producer is rejected immediately"
    );
    c.crash(0);
    c.complete();
    assert_eq!(c.transaction(&id).state, TransactionState::Complete(Commit));
    assert!(!c.replies.contains_key(&late));
}

#[test]
fn a_repeated_end_gets_the_same_response_and_another_result_is_rejected() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = begin(&mut c, &id);
    end(&mut c, &id, producer, Commit).unwrap();
    for _ in 0..2 {
        let records = c.log.len();
        assert_eq!(end(&mut c, &id, producer, Commit), Ok(Response::Ended { next: producer }));
        assert_eq!(code(end(&mut c, &id, producer, Abort)), ErrorCode::InvalidTransactionState);
        assert_eq!(c.log.len(), records, "a repeated request writes no record");
        c.complete();
    }
}

#[test]
fn a_coordinator_that_takes_over_writes_the_same_markers() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = begin(&mut c, &id);
    end(&mut c, &id, producer, Commit).unwrap();
    c.actions.clear();
    c.crash(usize::MAX);
    assert!(
        matches!(
            c.actions[..],
            [Action::WriteMarkers { producer: marker, keeps_epoch: true, .. }] if marker == producer
        ),
        "{:?}",
        c.actions
    );
    c.complete();
    assert_eq!(c.add(&id, producer, &[partition(1)]), Ok(Response::PartitionsAdded));
}

#[test]
fn a_producer_that_keeps_its_epoch_is_still_fenced_by_a_timeout_and_by_a_successor() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = begin(&mut c, &id);
    c.advance(Duration::from_secs(3600));
    c.commit();
    c.complete();
    assert_eq!(code(end(&mut c, &id, producer, Commit)), ErrorCode::InvalidProducerEpoch);
    assert_eq!(code(c.add(&id, producer, &[partition(0)])), ErrorCode::InvalidProducerEpoch);
    // The producer can continue after it has asked for a new epoch.
    let again = c.producer(&id, Some(producer));
    assert!(again.epoch > producer.epoch);
    assert_eq!(c.add(&id, again, &[partition(0)]), Ok(Response::PartitionsAdded));
    assert_eq!(code(c.init(&id, None)), ErrorCode::ConcurrentTransactions);
    c.complete();
    let successor = c.producer(&id, None);
    assert_eq!(code(end(&mut c, &id, again, Commit)), ErrorCode::ProducerFenced);
    assert_eq!(
        end(&mut c, &id, successor, Abort),
        Ok(Response::Ended { next: successor }),
        "the producer ended a transaction that it had not begun"
    );
}

#[test]
fn an_end_on_a_replaced_connection_does_not_end_the_next_transaction() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = c.producer(&id, None);
    let fresh = c.fresh_producer_id();
    let add_on = |connection| Request::AddPartitions {
        transactional_id: id.clone(),
        producer,
        partitions: vec![partition(0)],
        verify_only: false,
        connection: Some(ConnectionNumber(connection)),
    };
    let abort_on = |connection| Request::EndTransaction {
        transactional_id: id.clone(),
        producer,
        result: Abort,
        fresh,
        keeps_epoch: true,
        connection: Some(ConnectionNumber(connection)),
    };
    // The requests on connections 1 and 2 stall.
    c.ask(add_on(1)).unwrap();
    c.ask(abort_on(3)).unwrap();
    c.complete();
    c.ask(add_on(3)).unwrap();
    for late in [1, 2] {
        assert_eq!(code(c.ask(abort_on(late))), ErrorCode::ConcurrentTransactions);
    }
    assert_eq!(c.transaction(&id).state, TransactionState::Ongoing);
    c.ask(abort_on(1)).expect("a retry proves that the client uses the connection");
    c.complete();

    // The transaction began at another coordinator, so this one knows none of its connections.
    c.add(&id, producer, &[partition(0)]).unwrap();
    assert_eq!(code(c.ask(abort_on(3))), ErrorCode::ConcurrentTransactions);
    c.ask(abort_on(3)).unwrap();
}
