use std::time::Duration;

use bytes::Bytes;
use highwater_record::TransactionResult::{Abort, Commit};
use highwater_types::{ErrorCode, LeaderEpoch, Offset, ProducerId, TimestampMs, TransactionalId};

use super::super::state::Transaction;
use super::super::{Action, Error, Request, Response, TransactionConfig, TransactionShard, TransactionState, record};
use super::driver::{Coordinator, Reply, id, identity, partition};
use crate::{CoordinatorRecord, ProducerIdentity, Shard};

fn code(reply: Reply) -> ErrorCode {
    reply.expect_err("the call is rejected").code()
}

fn open(coordinator: &mut Coordinator, id: &TransactionalId) -> ProducerIdentity {
    let producer = coordinator.producer(id, None);
    assert_eq!(coordinator.add(id, producer, &[partition(0), partition(1)]), Ok(Response::PartitionsAdded));
    producer
}

#[test]
fn a_commit_gets_a_response_when_prepared_and_complete_when_every_marker_is_reported() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = open(&mut c, &id);
    assert_eq!(producer, identity(1001, 0));

    let end = c.end_request(&id, producer, Commit);
    let request_id = c.request(end);
    assert!(
        !c.replies.contains_key(&request_id) && c.actions.is_empty(),
        "nothing may be released before the record is committed"
    );
    c.commit();
    let next = identity(1001, 1);
    assert_eq!(c.replies[&request_id], Ok(Response::Ended { next }));
    assert_eq!(
        c.actions,
        [Action::WriteMarkers {
            transactional_id: id.clone(),
            producer: next,
            result: Commit,
            coordinator_epoch: LeaderEpoch::new(4),
            partitions: vec![partition(0), partition(1)],
            keeps_epoch: false,
        }]
    );
    let report =
        |n| Request::MarkersWritten { transactional_id: id.clone(), producer: next, partitions: vec![partition(n)] };
    assert_eq!(c.ask(report(1)), Ok(Response::MarkersRecorded));
    assert_eq!(c.ask(report(1)), Ok(Response::MarkersRecorded));
    assert_eq!(c.transaction(&id).state, TransactionState::Prepare(Commit));
    assert_eq!(c.ask(report(0)), Ok(Response::MarkersRecorded));
    assert_eq!(c.transaction(&id).state, TransactionState::Complete(Commit));

    // The next transaction has its own epoch, and late reports about the last one do not affect it.
    assert_eq!(c.add(&id, next, &[partition(1)]), Ok(Response::PartitionsAdded));
    assert_eq!(c.ask(report(1)), Ok(Response::MarkersRecorded));
    assert_eq!(c.ended(&id, next, Abort), identity(1001, 2));
    assert_eq!(c.ask(report(1)), Ok(Response::MarkersRecorded));
    assert_eq!(c.transaction(&id).state, TransactionState::Prepare(Abort));
}

#[test]
fn a_repeated_end_gets_the_same_response_and_another_result_is_rejected() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = open(&mut c, &id);
    let next = c.ended(&id, producer, Commit);
    for _ in 0..2 {
        let records = c.log.len();
        assert_eq!(c.ended(&id, producer, Commit), next);
        assert_eq!(code(c.end(&id, producer, Abort)), ErrorCode::InvalidTransactionState);
        assert_eq!(c.log.len(), records, "a repeated request writes no record");
        // The second round repeats the requests when the transaction is complete.
        c.complete();
    }
}

#[test]
fn a_delayed_end_never_ends_the_next_transaction() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = open(&mut c, &id);
    let next = c.ended(&id, producer, Commit);
    c.complete();
    c.add(&id, next, &[partition(3)]).unwrap();
    for result in [Commit, Abort] {
        assert_eq!(code(c.end(&id, producer, result)), ErrorCode::InvalidProducerEpoch);
    }
    // A delayed verification does not reach the next transaction either.
    assert_eq!(code(c.add(&id, producer, &[partition(4)])), ErrorCode::InvalidProducerEpoch);
    assert_eq!(c.transaction(&id).partitions, [partition(3)].into());
    assert_eq!(c.transaction(&id).state, TransactionState::Ongoing);
}

#[test]
fn the_next_transaction_can_not_begin_while_markers_are_written() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = open(&mut c, &id);
    let next = c.ended(&id, producer, Abort);
    assert_eq!(code(c.add(&id, next, &[partition(0)])), ErrorCode::ConcurrentTransactions);
    assert_eq!(code(c.end(&id, next, Commit)), ErrorCode::ConcurrentTransactions);
    for current in [None, Some(next), Some(producer)] {
        assert_eq!(code(c.init(&id, current)), ErrorCode::ConcurrentTransactions);
    }
    c.complete();
    assert_eq!(c.add(&id, next, &[partition(0)]), Ok(Response::PartitionsAdded));
}

#[test]
fn a_repeated_init_gets_the_same_response() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let first = c.producer(&id, None);
    let second = c.producer(&id, Some(first));
    assert_eq!(second, identity(1001, 1));
    assert_eq!(c.producer(&id, Some(first)), second);
    c.crash(0);
    assert_eq!(c.producer(&id, Some(first)), second);
    // The first request arrives once more when the new epoch is already in use. It must not end the transaction.
    c.add(&id, second, &[partition(0)]).unwrap();
    assert_eq!(c.producer(&id, Some(first)), second);
    assert_eq!(c.transaction(&id).state, TransactionState::Ongoing);
    // The same holds if the end of a transaction has bumped the epoch.
    let third = c.ended(&id, second, Commit);
    c.complete();
    assert_eq!(c.producer(&id, Some(second)), third);
}

#[test]
fn a_new_producer_aborts_the_open_transaction_and_fences_its_predecessor() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let zombie = open(&mut c, &id);
    assert_eq!(code(c.init(&id, None)), ErrorCode::ConcurrentTransactions);
    assert_eq!(c.transaction(&id).state, TransactionState::Prepare(Abort));
    // The old producer is fenced immediately, even before the new one has its epoch.
    assert_eq!(code(c.end(&id, zombie, Abort)), ErrorCode::ProducerFenced);
    c.complete();
    assert_eq!(code(c.init(&id, Some(zombie))), ErrorCode::ProducerFenced);
    let heir = c.producer(&id, None);
    assert_eq!(heir, identity(1001, 2));
    for current in [zombie, identity(1001, 1)] {
        assert_eq!(code(c.init(&id, Some(current))), ErrorCode::ProducerFenced);
        assert_eq!(code(c.add(&id, current, &[partition(0)])), ErrorCode::ProducerFenced);
        assert_eq!(code(c.end(&id, current, Commit)), ErrorCode::ProducerFenced);
        assert_eq!(code(c.end(&id, current, Abort)), ErrorCode::ProducerFenced);
    }
    assert_eq!(code(c.end(&id, identity(7, 0), Abort)), ErrorCode::InvalidProducerIdMapping);
}

#[test]
fn a_producer_that_restarts_with_its_own_epoch_is_not_fenced() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = open(&mut c, &id);
    for _ in 0..2 {
        assert_eq!(code(c.init(&id, Some(producer))), ErrorCode::ConcurrentTransactions);
    }
    c.complete();
    assert_eq!(c.producer(&id, Some(producer)), identity(1001, 1));
}

#[test]
fn a_transaction_that_exceeds_its_timeout_is_aborted_and_its_producer_is_told() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = open(&mut c, &id);
    c.advance(Duration::from_millis(59_999));
    c.add(&id, producer, &[partition(5)]).unwrap();
    assert_eq!(c.transaction(&id).state, TransactionState::Ongoing, "not yet");
    c.advance(Duration::from_millis(1));
    c.commit();
    assert_eq!(
        c.transaction(&id).state,
        TransactionState::Prepare(Abort),
        "the timeout counts from the start of the transaction, not from its last partition"
    );
    let [Action::WriteMarkers { result: Abort, partitions, producer: marker, .. }] = &c.actions[..] else {
        panic!("{:?}", c.actions)
    };
    assert_eq!((partitions.len(), *marker), (3, identity(1001, 1)));

    let rejected = c.end(&id, producer, Commit).unwrap_err();
    assert_eq!(rejected, Error::TimedOut { id: id.clone(), found: producer.epoch, timeout_ms: 60_000 });
    assert_eq!(rejected.code(), ErrorCode::InvalidProducerEpoch);
    assert_eq!(code(c.add(&id, producer, &[partition(0)])), ErrorCode::InvalidProducerEpoch);
    c.complete();
    assert_eq!(code(c.end(&id, producer, Commit)), ErrorCode::InvalidProducerEpoch);
    assert_eq!(
        c.producer(&id, Some(producer)),
        identity(1001, 1),
        "the producer can continue after a timeout (KIP-588)"
    );
}

#[test]
fn a_transaction_timeout_continues_when_the_coordinator_moves() {
    // Seconds between the start of the transaction and the move, and the seconds of its 60 s timeout that the new
    // coordinator grants.
    for (before, left) in [(0, 60), (20, 40), (50, 10), (59, 10)] {
        let mut c = Coordinator::new();
        let id = id("orders");
        open(&mut c, &id);
        c.advance(Duration::from_secs(before));
        c.crash(0);
        c.advance(Duration::from_secs(left - 1));
        assert_eq!(c.transaction(&id).state, TransactionState::Ongoing, "{before} s before the move");
        c.advance(Duration::from_secs(1));
        assert_eq!(c.transaction(&id).state, TransactionState::Prepare(Abort), "{before} s before the move");
    }
}

#[test]
fn a_coordinator_whose_clock_is_behind_gives_a_transaction_no_more_than_its_timeout() {
    let mut c = Coordinator::new();
    let id = id("orders");
    open(&mut c, &id);
    c.now.wall = TimestampMs::new(c.now.wall.get() - 3_600_000);
    c.crash(0);
    c.advance(Duration::from_secs(60));
    assert_eq!(c.transaction(&id).state, TransactionState::Prepare(Abort));
}

#[test]
fn ending_a_transaction_without_partitions_bumps_the_epoch() {
    for result in [Commit, Abort] {
        let mut c = Coordinator::new();
        let id = id("orders");
        let producer = c.producer(&id, None);
        let next = c.ended(&id, producer, result);
        assert_eq!(next, identity(1001, 1));
        assert_eq!(c.transaction(&id).state, TransactionState::Complete(result));
        assert!(c.actions.is_empty());
        assert_eq!(c.ended(&id, producer, result), next);
        assert_eq!(
            code(c.add(&id, producer, &[partition(0)])),
            ErrorCode::InvalidProducerEpoch,
            "the verification of a late write"
        );
        assert_eq!(c.ended(&id, next, result), identity(1001, 2));
    }
}

#[test]
fn a_producer_gets_a_new_id_when_its_epochs_are_used_up() {
    let id = id("orders");
    let at =
        |epoch, c: &Coordinator| record::transaction(&id, &Transaction::new(identity(7, epoch), 60_000, c.now.wall));
    let empty = Coordinator::new();
    // The end of a transaction uses up the epochs.
    let mut c = Coordinator::with_log(vec![at(i16::MAX - 1, &empty)]);
    let last = identity(7, i16::MAX - 1);
    c.add(&id, last, &[partition(0)]).unwrap();
    let next = c.ended(&id, last, Commit);
    assert_eq!((next.epoch.get(), next.id > ProducerId::new(1000)), (0, true));
    assert_eq!(c.ended(&id, last, Commit), next);
    let [Action::WriteMarkers { producer, .. }] = &c.actions[..] else { panic!("{:?}", c.actions) };
    assert_eq!(*producer, identity(7, i16::MAX));
    c.complete();
    assert_eq!(c.add(&id, next, &[partition(0)]), Ok(Response::PartitionsAdded));
    assert_eq!(code(c.end(&id, last, Commit)), ErrorCode::InvalidProducerEpoch);

    // A timeout uses up the epochs. No producer can be told a new id then, so the last epoch is only for the markers.
    let mut c = Coordinator::with_log(vec![at(i16::MAX - 1, &empty)]);
    c.add(&id, last, &[partition(0)]).unwrap();
    c.advance(Duration::from_secs(60));
    c.commit();
    assert_eq!(c.transaction(&id).producer, identity(7, i16::MAX));
    c.complete();
    assert_eq!(code(c.end(&id, last, Abort)), ErrorCode::InvalidProducerEpoch);
    let next = c.producer(&id, Some(last));
    assert_eq!((next.epoch.get(), next.id > ProducerId::new(1000)), (0, true));
    assert_eq!(c.producer(&id, Some(last)), next, "T35");

    // `InitProducerId` uses up the epochs.
    let mut c = Coordinator::with_log(vec![at(i16::MAX - 2, &empty)]);
    assert_eq!(c.producer(&id, None), last);
    assert_eq!(c.producer(&id, None).epoch.get(), 0);
}

#[test]
fn a_new_coordinator_has_the_markers_written_with_its_own_epoch() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = open(&mut c, &id);
    let next = c.ended(&id, producer, Commit);
    // One marker is reported, but only to the old coordinator.
    let report =
        Request::MarkersWritten { transactional_id: id.clone(), producer: next, partitions: vec![partition(0)] };
    c.ask(report).unwrap();
    c.crash(0);
    assert_eq!(
        c.actions,
        [Action::WriteMarkers {
            transactional_id: id.clone(),
            producer: next,
            result: Commit,
            coordinator_epoch: LeaderEpoch::new(5),
            partitions: vec![partition(0), partition(1)],
            keeps_epoch: false,
        }]
    );
    c.complete();
    assert_eq!(c.transaction(&id).state, TransactionState::Complete(Commit));
    c.crash(0);
    assert!(c.actions.is_empty());
}

#[test]
fn verifying_partitions_adds_none() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = c.producer(&id, None);
    let verify = |partitions: &[_]| Request::AddPartitions {
        transactional_id: id.clone(),
        producer,
        partitions: partitions.to_vec(),
        verify_only: true,
        connection: None,
    };
    assert_eq!(code(c.ask(verify(&[partition(0)]))), ErrorCode::TransactionAbortable);
    c.add(&id, producer, &[partition(0)]).unwrap();
    let records = c.log.len();
    assert_eq!(c.ask(verify(&[partition(0)])), Ok(Response::PartitionsAdded));
    assert_eq!(c.add(&id, producer, &[partition(0)]), Ok(Response::PartitionsAdded));
    assert_eq!(code(c.ask(verify(&[partition(0), partition(1)]))), ErrorCode::TransactionAbortable);
    assert_eq!(c.log.len(), records);
}

#[test]
fn idle_transactional_ids_expire_and_unfinished_transactions_do_not() {
    let mut c = Coordinator::new();
    let idle = id("idle");
    let busy = id("busy");
    let gone = c.producer(&idle, None);
    let producer = c.producer(&busy, None);
    let day = Duration::from_secs(24 * 3600);
    c.now.wall_error = 2 * day;
    c.advance(8 * day);
    assert_eq!(c.shard.transactions().len(), 2, "only six days have passed for certain");
    c.add(&busy, producer, &[partition(0)]).unwrap();
    c.ended(&busy, producer, Commit);
    c.advance(10 * day);
    c.commit();
    let left: Vec<_> = c.shard.transactions().keys().cloned().collect();
    assert_eq!(left, [busy], "a transaction whose markers are not written yet does not expire");
    assert!(c.log.last().unwrap().value.is_none());
    assert_eq!(code(c.end(&idle, gone, Commit)), ErrorCode::InvalidProducerIdMapping);
    assert_eq!(
        code(c.ask(Request::DescribeTransaction { transactional_id: idle.clone() })),
        ErrorCode::TransactionalIdNotFound
    );
    assert_ne!(c.producer(&idle, Some(gone)).id, gone.id);
}

#[test]
fn transaction_timeouts_out_of_bounds_are_rejected() {
    let mut c = Coordinator::new();
    for timeout_ms in [0, 15 * 60 * 1000 + 1] {
        let request = Request::InitProducerId {
            transactional_id: id("orders"),
            timeout_ms,
            current: None,
            fresh: ProducerId::new(1),
        };
        assert_eq!(code(c.ask(request)), ErrorCode::InvalidTransactionTimeout);
    }
    assert!(c.log.is_empty());
}

#[test]
fn transactions_are_described_listed_and_counted() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = open(&mut c, &id);
    let Ok(Response::Transaction(found)) = c.ask(Request::DescribeTransaction { transactional_id: id.clone() }) else {
        panic!("not described")
    };
    assert_eq!((found.producer, found.state.name(), found.timeout_ms), (producer, "Ongoing", 60_000));
    assert_eq!(found.started_at, Some(c.now.wall));
    assert_eq!(found.partitions, [partition(0), partition(1)]);
    assert_eq!(c.ask(Request::ListTransactions), Ok(Response::Transactions(vec![found])));
    assert_eq!(c.ask(Request::CountTransactions), Ok(Response::Counted([("Ongoing", 1)].into())));
}

#[test]
fn records_of_unknown_kinds_are_ignored_and_corrupt_ones_are_reported() {
    let mut shard = TransactionShard::new(TransactionConfig::default());
    // A key with field 9, which this version does not know.
    let unknown = CoordinatorRecord { key: Bytes::from_static(&[0x48, 1]), value: Some(Bytes::from_static(b"?")) };
    shard.replay(Offset::ZERO, None, &unknown).unwrap();
    shard.replay(Offset::ZERO, None, &record::tombstone(&id("never was"))).unwrap();
    assert!(shard.transactions().is_empty());

    let good =
        record::transaction(&id("orders"), &Transaction::new(identity(7, 0), 1, highwater_types::TimestampMs::new(5)));
    let newer = [&[0x08, 2][..], &good.value.as_ref().unwrap()[2..]].concat();
    for value in [newer, vec![0xff], Vec::new()] {
        let bad = CoordinatorRecord { key: good.key.clone(), value: Some(value.into()) };
        assert_eq!(shard.replay(Offset::new(3), None, &bad).unwrap_err().offset, Offset::new(3));
    }
    let bad = CoordinatorRecord { key: Bytes::from_static(&[0xff]), value: None };
    assert!(shard.replay(Offset::ZERO, None, &bad).is_err());
    shard.replay(Offset::ZERO, None, &good).unwrap();
}

#[test]
fn a_full_coordinator_rejects_new_ids_and_serves_those_of_its_log() {
    let mut c = Coordinator::new();
    let [one, two, new] = ["one", "two", "new"].map(id);
    c.producer(&one, None);
    c.producer(&two, None);
    for ids_max in [2, 1] {
        c.config.ids_max = ids_max;
        c.crash(0);
        let records = c.log.len();
        let error = c.init(&new, None).unwrap_err();
        assert_eq!((error.code(), c.log.len()), (ErrorCode::CoordinatorFull, records));
        assert!(error.to_string().contains("limits.transactional_ids_per_coordinator_max"), "{error}");
        for known in [&one, &two] {
            let producer = open(&mut c, known);
            c.ended(known, producer, Commit);
            c.complete();
        }
    }
    c.advance(c.config.id_expiration * 2);
    c.producer(&new, None);
}

#[test]
fn only_a_large_transaction_needs_more_memory_than_its_idle_id() {
    let mut c = Coordinator::new();
    let id = id("orders");
    let producer = c.producer(&id, None);
    let idle = c.shard.creators().unwrap().bytes();
    let adding = |count| Request::AddPartitions {
        transactional_id: id.clone(),
        producer,
        partitions: (0..count).map(partition).collect(),
        verify_only: false,
        connection: None,
    };
    assert!(c.shard.growth(&adding(16)).is_none());
    let growth = c.shard.growth(&adding(100)).unwrap().bytes;
    c.ask(adding(100)).unwrap();
    assert_eq!(c.shard.creators().unwrap().bytes(), idle + growth);
    c.ended(&id, producer, Commit);
    c.complete();
    assert_eq!(c.shard.creators().unwrap().bytes(), idle);
}
