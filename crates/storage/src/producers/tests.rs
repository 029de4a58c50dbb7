use highwater_record::{BatchBuilder, Compression, control_batch};
use proptest::prelude::*;

use super::snapshot::for_tests::{decoded, encoded};
use super::*;

const ID: ProducerId = ProducerId::new(7);

fn batch(epoch: i16, sequence: i32, records: i32, transactional: bool) -> Batch {
    let mut builder = BatchBuilder::with_capacity(Compression::None, None, 64);
    builder.set_producer(ID, ProducerEpoch::new(epoch), Sequence::new(sequence));
    for _ in 0..records {
        builder.append(TimestampMs::new(1), Some(b"k"), Some(b"v"), &[]).unwrap();
    }
    builder.set_transactional(transactional);
    Batch::from_bytes(builder.build().unwrap()).unwrap()
}

fn header(base: i64, epoch: i16, sequence: i32, records: i32, transactional: bool) -> BatchHeader {
    BatchHeader { base_offset: Offset::new(base), ..*batch(epoch, sequence, records, transactional).header() }
}

fn marker(result: TransactionResult, coordinator_epoch: i32) -> EndTransactionMarker {
    EndTransactionMarker { result, coordinator_epoch }
}

fn end(states: &mut ProducerStates, base: i64, epoch: i16, result: TransactionResult) {
    let marker = marker(result, 3);
    let bytes = control_batch(marker, ID, ProducerEpoch::new(epoch), TimestampMs::new(1)).unwrap();
    let control = Batch::from_bytes(bytes).unwrap();
    assert_eq!(marker_of(&control), Some(marker));
    let header = BatchHeader { base_offset: Offset::new(base), ..*control.header() };
    states.check_marker(&header, marker).unwrap();
    states.apply(&header, Some(marker));
}

/// Returns the states after ten batches of two records each, from offset 0 and sequence number 0 on.
fn ten() -> ProducerStates {
    let mut states = ProducerStates::default();
    for n in 0..10 {
        let header = header(i64::from(n) * 2, 0, n * 2, 2, false);
        assert_eq!(states.check(&header), Ok(SequenceCheck::Append));
        states.apply(&header, None);
    }
    states
}

#[test]
fn the_last_five_batches_are_recognized_if_they_are_sent_again() {
    let states = ten();
    for n in 5..10 {
        let check = states.check(&header(99, 0, n * 2, 2, false)).unwrap();
        let SequenceCheck::Duplicate(of) = check else { panic!("{check:?}") };
        assert_eq!((of.base_offset.get(), of.last_offset.get()), (i64::from(n) * 2, i64::from(n) * 2 + 1));
    }
}

#[test]
fn a_batch_that_is_not_remembered_is_not_called_a_duplicate() {
    for sequence in [0, 4, 8] {
        let rejected = ten().check(&header(99, 0, sequence, 2, false)).unwrap_err();
        assert_eq!(rejected.code(), ErrorCode::OutOfOrderSequence);
    }
}

#[test]
fn gaps_in_sequence_numbers_and_old_producer_epochs_are_rejected() {
    let states = ten();
    let gap = states.check(&header(20, 0, 22, 1, false));
    assert_eq!(gap, Err(ProducerStateError::OutOfOrder { expected: Sequence::new(20), found: Sequence::new(22) }));
    // The batch covers other sequence numbers than the stored ones, so it can't be recognized.
    assert!(matches!(states.check(&header(20, 0, 19, 1, false)), Err(ProducerStateError::OutOfOrder { .. })));
    let mut states = states;
    assert!(matches!(states.check(&header(20, 1, 20, 1, false)), Err(ProducerStateError::OutOfOrder { .. })));
    states.apply(&header(20, 1, 0, 1, false), None);
    let fenced = states.check(&header(21, 0, 20, 1, false));
    assert!(matches!(fenced, Err(ProducerStateError::Fenced { .. })), "{fenced:?}");
}

#[test]
fn sequence_numbers_wrap_to_zero() {
    let mut states = ProducerStates::default();
    states.apply(&header(0, 0, i32::MAX - 1, 3, false), None);
    assert_eq!(states.check(&header(3, 0, 1, 1, false)), Ok(SequenceCheck::Append));
    let again = states.check(&header(3, 0, i32::MAX - 1, 3, false));
    assert!(matches!(again, Ok(SequenceCheck::Duplicate(_))), "{again:?}");
}

#[test]
fn a_batch_without_a_known_predecessor_is_unconfirmed_unless_it_begins_at_zero() {
    let mut known_from_a_marker = ProducerStates::default();
    end(&mut known_from_a_marker, 9, 3, TransactionResult::Commit);
    for states in [ProducerStates::default(), known_from_a_marker] {
        assert_eq!(states.check(&header(10, 3, 41, 1, true)), Ok(SequenceCheck::Unconfirmed));
        assert_eq!(states.check(&header(10, 3, 0, 1, true)), Ok(SequenceCheck::Append));
    }
}

#[test]
fn batches_outside_of_transactions_can_t_fence_a_transactional_producer() {
    let forged = header(0, i16::MAX, 0, 1, false);
    let mut states = ProducerStates::default();
    states.apply(&forged, None);
    let mut only_a_marker = states.clone();
    assert_eq!(only_a_marker.epoch_of(ID), None);
    end(&mut only_a_marker, 1, 1, TransactionResult::Abort);
    assert_eq!(only_a_marker.epoch_of(ID), Some(ProducerEpoch::new(1)));

    let own = header(1, 0, 0, 1, true);
    assert_eq!(states.check(&own), Ok(SequenceCheck::Append));
    states.apply(&own, None);
    assert_eq!(states.check(&forged), Err(ProducerStateError::NotInTransaction));
    end(&mut states, 2, 0, TransactionResult::Commit);
    for forged in [forged, header(3, 0, 1, 1, false)] {
        assert_eq!(states.check(&forged), Err(ProducerStateError::NotInTransaction));
    }
}

#[test]
fn a_transaction_is_unstable_until_its_marker_is_committed() {
    let mut states = ProducerStates::default();
    states.apply(&header(10, 0, 0, 2, true), None);
    assert_eq!(states.ongoing_transaction(ID).map(|open| open.first_offset), Some(Offset::new(10)));
    assert_eq!(states.first_unstable_offset(Offset::new(12)), Some(Offset::new(10)));
    assert_eq!(states.oldest_open(), Some(Offset::new(10)));
    end(&mut states, 12, 1, TransactionResult::Abort);
    assert_eq!(states.ongoing_transaction(ID), None);
    assert_eq!(states.oldest_open(), None);
    // The marker is at offset 12: it is committed with a high watermark of 13, but not with one of 12.
    assert_eq!(states.first_unstable_offset(Offset::new(12)), Some(Offset::new(10)));
    assert_eq!(states.first_unstable_offset(Offset::new(13)), None);
    let aborted = AbortedTransaction { producer_id: ID, first_offset: Offset::new(10), last_offset: Offset::new(12) };
    for (from, to, found) in [(0, 10, false), (0, 11, true), (12, 13, true), (13, 20, false)] {
        let expected = if found { vec![aborted] } else { Vec::new() };
        assert_eq!(states.aborted_in(Offset::new(from), Offset::new(to)), expected, "{from}..{to}");
    }
    // The marker has raised the producer epoch, so a late record of the transaction is rejected (T33, T34).
    assert!(matches!(states.check(&header(13, 0, 2, 1, true)), Err(ProducerStateError::Fenced { .. })));
    assert_eq!(states.check(&header(13, 1, 0, 1, true)), Ok(SequenceCheck::Append));
}

#[test]
fn markers_of_older_coordinators_are_rejected_and_repeated_ones_have_no_effect() {
    let mut states = ProducerStates::default();
    states.apply(&header(0, 0, 0, 1, true), None);
    end(&mut states, 1, 1, TransactionResult::Commit);
    let before = states.clone();
    end(&mut states, 2, 1, TransactionResult::Commit);
    assert_eq!((states.describe(), &states.ended), (before.describe(), &before.ended));
    // Compaction keeps only the newer marker.
    assert_eq!(states.batches_to_keep(Offset::new(9)), [Offset::new(0), Offset::new(2)][1..]);
    let old = states.check_marker(&header(3, 1, 0, 1, true), marker(TransactionResult::Abort, 2));
    assert!(matches!(old, Err(ProducerStateError::CoordinatorFenced { current: 3, found: 2 })), "{old:?}");
}

#[test]
fn expiry_spares_open_transactions() {
    let mut states = ProducerStates::default();
    states.apply(&header(0, 0, 0, 1, true), None);
    assert_eq!(states.expire(|_| true), 0);
    end(&mut states, 1, 1, TransactionResult::Commit);
    assert_eq!(states.expire(|_| true), 1);
}

#[test]
fn overlapping_aborted_transactions_are_all_found() {
    let mut states = ProducerStates::default();
    let of = |id: i64, at: i64| BatchHeader { producer_id: ProducerId::new(id), ..header(at, 0, 0, 1, true) };
    let abort = |states: &mut ProducerStates, id: i64, at: i64| {
        let header = of(id, at);
        let header = BatchHeader { attributes: header.attributes.control(), ..header };
        states.apply(&header, Some(marker(TransactionResult::Abort, 1)));
    };
    // Producer 1 has a transaction from offset 0 to 90. Producer 2 has one within every ten offsets.
    states.apply(&of(1, 0), None);
    for ten in 0..9 {
        states.apply(&of(2, ten * 10 + 2), None);
        abort(&mut states, 2, ten * 10 + 4);
    }
    abort(&mut states, 1, 90);
    states.apply(&of(3, 95), None);
    abort(&mut states, 3, 99);
    let found = |from, to| {
        let found = states.aborted_in(Offset::new(from), Offset::new(to));
        found.iter().map(|one| (one.producer_id.get(), one.first_offset.get())).collect::<Vec<_>>()
    };
    assert_eq!(found(10, 20), [(2, 12), (1, 0)]);
    assert_eq!(found(5, 12), [(1, 0)]);
    assert_eq!(found(91, 95), []);
    assert_eq!(found(91, 96), [(3, 95)]);
    assert_eq!(decoded(&encoded(&states)), Some(states.clone()));
}

#[test]
fn of_many_producers_those_that_were_silent_longest_are_forgotten() {
    let mut states = ProducerStates::default();
    let of =
        |id: i64, transactional| BatchHeader { producer_id: ProducerId::new(id), ..header(id, 0, 0, 1, transactional) };
    let all = 3 * PRODUCERS_MAX as i64;
    states.apply(&of(0, true), None);
    let faithful =
        |at: i64, sequence| BatchHeader { producer_id: ProducerId::new(1), ..header(at, 0, sequence, 1, false) };
    let mut sequence = 0;
    for id in 2..all {
        if id % 10_000 == 2 {
            states.apply(&faithful(id, sequence), None);
            sequence += 1;
        }
        states.apply(&of(id, false), None);
    }
    assert!((PRODUCERS_MAX..=PRODUCERS_MAX + PRODUCERS_SLACK).contains(&states.producers.len()));
    let is_known = |id| states.producers.contains_key(&ProducerId::new(id));
    assert!(is_known(all - 1) && is_known(all - PRODUCERS_MAX as i64 / 2) && !is_known(2));
    assert!(is_known(1), "it wrote again and again");
    assert_eq!(states.first_unstable_offset(Offset::MAX), Some(Offset::ZERO), "an open transaction is never forgotten");
}

proptest! {
    #[test]
    fn decoding_any_bytes_as_a_snapshot_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let _ = decoded(&bytes);
    }

    #[test]
    fn snapshots_round_trip_and_corrupt_ones_are_rejected(
        ops in proptest::collection::vec((0..4_i64, 0..3_u8), 0..40),
        flip in any::<proptest::sample::Index>(),
    ) {
        let mut states = ProducerStates::default();
        let mut sequences = BTreeMap::new();
        let mut base = 0;
        for (id, kind) in ops {
            let sequence: &mut i32 = sequences.entry(id).or_default();
            let mut header = header(base, 0, *sequence, 2, kind > 0);
            header.producer_id = ProducerId::new(id);
            match kind {
                2 => {
                    header.attributes = header.attributes.control();
                    states.apply(&header, Some(marker(TransactionResult::Abort, 1)));
                }
                _ => {
                    states.apply(&header, None);
                    *sequence += 2;
                }
            }
            base += 2;
        }
        prop_assert_eq!(decoded(&encoded(&states)), Some(states.clone()));
        let mut bytes = encoded(&states);
        let at = flip.index(bytes.len());
        bytes[at] ^= 1;
        prop_assert_eq!(decoded(&bytes), None);
    }
}

#[test]
fn all_producers_of_deleted_batches_are_passed_on_in_a_bounded_size() {
    let count = (PRODUCERS_MAX + PRODUCERS_SLACK) as i64;
    let first = header(0, 0, 0, 1, false);
    let nth = |id: i64, n: i64| BatchHeader {
        producer_id: ProducerId::new(id),
        base_offset: Offset::new(id * BATCHES_KEPT as i64 + n),
        base_sequence: Sequence::new(n as i32),
        ..first
    };
    let mut leader = ProducerStates::default();
    (0..count).for_each(|id| (0..BATCHES_KEPT as i64).for_each(|n| leader.apply(&nth(id, n), None)));
    let start = nth(count, 0).base_offset;
    let bytes = leader.encode_deleted(start);
    assert!(bytes.len() < 15_000_000, "{}", bytes.len());
    let mut replica = ProducerStates::default();
    assert!(replica.adopt_deleted(start, &bytes));
    assert_eq!(replica.producers.len(), count as usize);
    assert!(replica == leader);
}

proptest! {
    /// A step is a batch, or a marker with its result and with whether it raises the epoch.
    #[test]
    fn a_replica_that_begins_at_any_offset_gets_the_state_of_a_transactional_producer(
        steps in proptest::collection::vec(proptest::option::weighted(0.3, any::<(bool, bool)>()), 1..20),
        start in any::<proptest::sample::Index>(),
    ) {
        let start = start.index(steps.len() + 1);
        let mut leader = ProducerStates::default();
        let mut log = Vec::new();
        let mut epoch = 0;
        let mut sequence = 0;
        for (base, step) in (0..).zip(steps) {
            let mut next = header(base, epoch, sequence, 1, true);
            sequence += i32::from(step.is_none());
            if let Some((_, raises_epoch)) = step {
                epoch += i16::from(raises_epoch);
                sequence = if raises_epoch { 0 } else { sequence };
                next.attributes = next.attributes.control();
                next.producer_epoch = ProducerEpoch::new(epoch);
            }
            let result = |commits| if commits { TransactionResult::Commit } else { TransactionResult::Abort };
            let ends = step.map(|(commits, _)| marker(result(commits), 3));
            leader.apply(&next, ends);
            log.push((next, ends));
        }
        let mut replica = ProducerStates::default();
        replica.adopt_deleted(Offset::new(start as i64), &leader.encode_deleted(Offset::new(start as i64)));
        log[start..].iter().for_each(|(header, ends)| replica.apply(header, *ends));
        for (retried, _) in log.iter().filter(|(_, ends)| ends.is_none()) {
            prop_assert_eq!(replica.check(retried), leader.check(retried));
        }
        prop_assert_eq!(replica.epoch_of(ID), leader.epoch_of(ID));
        prop_assert_eq!(replica.ongoing_transaction(ID), leader.ongoing_transaction(ID));
        prop_assert_eq!(replica.oldest_open(), leader.oldest_open());
    }
}
