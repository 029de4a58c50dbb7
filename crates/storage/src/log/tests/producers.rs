use highwater_record::{EndTransactionMarker, TransactionResult, control_batch};
use highwater_types::{ProducerEpoch, ProducerId, Sequence};
use proptest::prelude::*;

use super::*;
use crate::producers::marker_of;
use crate::{ProducerStates, SequenceCheck};

pub(super) fn numbered(id: i64, epoch: i16, sequence: i32, records: usize, transactional: bool) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.set_producer(ProducerId::new(id), ProducerEpoch::new(epoch), Sequence::new(sequence));
    builder.set_transactional(transactional);
    for _ in 0..records {
        builder.append(ms(1), None, Some(&[b'v'; 60]), &[]).unwrap();
    }
    split(builder.build().unwrap()).unwrap().remove(0)
}

pub(super) fn end_of(id: i64, epoch: i16, commit: bool) -> Batch {
    let result = if commit { TransactionResult::Commit } else { TransactionResult::Abort };
    let marker = EndTransactionMarker { result, coordinator_epoch: 1 };
    let bytes = control_batch(marker, ProducerId::new(id), ProducerEpoch::new(epoch), ms(1)).unwrap();
    split(bytes).unwrap().remove(0)
}

/// Returns the producer states that follow from all batches that can be read.
fn by_reading(f: &Fixture) -> ProducerStates {
    let mut states = ProducerStates::default();
    for batch in f.all() {
        states.apply(batch.header(), marker_of(&batch));
    }
    settled(&states)
}

/// Marks all ended transactions as committed. A restart may have lost the latest high watermark, on which this depends.
fn settled(states: &ProducerStates) -> ProducerStates {
    let mut states = states.clone();
    states.on_high_watermark(Offset::MAX);
    states
}

#[derive(Debug, Clone)]
enum Op {
    Append { id: i64, records: usize, transactional: bool },
    End { id: i64, commit: bool },
    Truncate { back: i64 },
    Commit,
    Sync,
    Reopen(Crash),
    RestartInOrder,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => (0..4_i64, 1..4_usize, any::<bool>())
            .prop_map(|(id, records, transactional)| Op::Append { id, records, transactional }),
        4 => (0..4_i64, any::<bool>()).prop_map(|(id, commit)| Op::End { id, commit }),
        2 => (0..30_i64).prop_map(|back| Op::Truncate { back }),
        2 => Just(Op::Commit),
        2 => Just(Op::Sync),
        1 => prop_oneof![Just(Crash::Process), Just(Crash::Power), Just(Crash::PowerLosingAll)].prop_map(Op::Reopen),
        1 => Just(Op::RestartInOrder),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// Whatever happened to the log, the producer states are those that follow from its batches (T3, T30).
    #[test]
    fn producer_states_always_follow_from_the_batches(
        ops in proptest::collection::vec(op(), 1..60),
        seed in 0..1000_u64,
    ) {
        let mut f = Fixture::small();
        f.hardware = hardware(seed);
        (f.log, _) = open(&f.hardware, &f.config, false);
        let mut epoch = 1;
        for op in ops {
            match op {
                Op::Append { id, records, transactional } => {
                    // A producer stays transactional, and its first transactional batch discards the earlier ones.
                    let was_transactional = f.log.producer_epoch(ProducerId::new(id)).is_some();
                    let transactional = transactional || was_transactional;
                    let known = f.log.producers().into_iter().find(|known| known.producer_id.get() == id);
                    let known = known.filter(|_| transactional == was_transactional);
                    let (producer_epoch, next) =
                        known.map_or((0, 0), |known| (known.epoch.get(), known.last_sequence.get() + 1));
                    let batch = numbered(id, producer_epoch, next, records, transactional);
                    prop_assert_eq!(f.log.check_producer(batch.header()), Ok(SequenceCheck::Append));
                    f.append_at(batch.clone(), LeaderEpoch::new(epoch)).unwrap();
                    let again = f.log.check_producer(batch.header());
                    prop_assert!(matches!(again, Ok(SequenceCheck::Duplicate(_))), "{:?}", again);
                }
                Op::End { id, commit } => {
                    let known = f.log.producers().into_iter().find(|known| known.producer_id.get() == id);
                    let Some(known) = known else { continue };
                    let marker = end_of(id, known.epoch.get() + 1, commit);
                    f.log.append_marker(&marker, LeaderEpoch::new(epoch), ms(0)).unwrap();
                    prop_assert_eq!(f.log.ongoing_transaction(ProducerId::new(id)), None);
                }
                Op::Truncate { back } => {
                    let to = (f.log.end_offset().get() - back).max(0);
                    f.log.truncate_to(offset(to)).unwrap();
                    // The records of another leader follow.
                    epoch += 1;
                }
                Op::Commit => f.commit(),
                Op::Sync => _ = f.sync(),
                Op::Reopen(crash) => {
                    f.reopen(crash);
                    epoch += 1;
                }
                Op::RestartInOrder => f.restart_in_order(),
            }
            prop_assert_eq!(settled(f.log.producer_states()), by_reading(&f));
        }
    }
}

#[test]
fn producer_states_survive_retention() {
    let mut f = Fixture::small();
    for n in 0..20 {
        f.append(numbered(1, 0, n * 2, 2, false));
    }
    f.append(numbered(2, 0, 0, 2, false));
    f.commit();
    let known = f.log.producers();
    f.log.advance_start(f.log.end_offset()).unwrap();
    f.commit();
    assert_eq!(f.log.producers(), known);
    for _ in 0..2 {
        f.restart_in_order();
        assert_eq!(f.log.producers(), known, "also over a restart");
    }
    let again = f.log.check_producer(numbered(2, 0, 0, 2, false).header());
    assert!(matches!(again, Ok(SequenceCheck::Duplicate(_))), "{again:?}");
}

#[test]
fn a_new_replica_recognizes_the_retry_of_a_batch_that_the_log_start_cuts() {
    for (transactional, has_ended) in [(false, false), (true, false), (true, true)] {
        let cut = numbered(1, 0, 0, 10, transactional);
        let mut leader = Fixture::small();
        leader.append(cut.clone());
        if has_ended {
            leader.append(end_of(1, 0, true));
        }
        leader.commit();
        leader.log.advance_start(offset(5)).unwrap();
        let mut f = Fixture::small();
        f.log.restart_at(offset(5), &[]).unwrap();
        f.log.adopt_deleted_batches(&leader.log.deleted_batches());
        assert_eq!(f.log.check_producer(cut.header()), Ok(SequenceCheck::Unconfirmed), "the rest is missing");
        f.log.append_follower(&leader.all()).unwrap();
        f.commit();
        for _ in 0..2 {
            for batch in [&cut, &numbered(1, 0, 10, 1, transactional)] {
                assert_eq!(f.log.check_producer(batch.header()), leader.log.check_producer(batch.header()));
            }
            assert_eq!(f.log.oldest_open_transaction(), leader.log.oldest_open_transaction());
            f.reopen(Crash::PowerLosingAll);
        }
    }
}

#[test]
fn a_new_replica_recognizes_retries_of_batches_that_the_leader_has_deleted() {
    let mut leader = Fixture::small();
    leader.append(numbered(1, 0, 0, 2, false));
    leader.append(numbered(1, 0, 2, 2, false));
    leader.commit();
    leader.log.advance_start(Offset::new(2)).unwrap();
    leader.commit();
    let deleted = leader.log.deleted_batches();

    let mut f = Fixture::small();
    f.log.adopt_deleted_batches(&deleted);
    assert!(f.log.producers().is_empty(), "the log has another start");
    f.log.restart_at(Offset::new(2), &[]).unwrap();
    f.log.adopt_deleted_batches(&deleted);
    f.restart_in_order();
    let again = f.log.check_producer(numbered(1, 0, 0, 2, false).header());
    assert!(matches!(again, Ok(SequenceCheck::Duplicate(_))), "{again:?}");
    assert_eq!(f.log.check_producer(numbered(1, 0, 2, 2, false).header()), Ok(SequenceCheck::Append));
}

#[test]
fn a_new_replica_knows_an_open_transaction_whose_records_the_leader_has_deleted() {
    let mut leader = Fixture::small();
    leader.append(numbered(1, 0, 0, 2, true));
    leader.commit();
    leader.log.advance_start(offset(2)).unwrap();

    let mut f = Fixture::small();
    f.log.restart_at(offset(2), &leader.log.deleted_batches()).unwrap();
    f.reopen(Crash::PowerLosingAll);
    assert_eq!(f.log.producers(), leader.log.producers());
    assert_eq!(f.log.first_unstable_offset(offset(2)), Some(offset(2)));
    f.log.append_marker(&end_of(1, 0, false), EPOCH, ms(0)).unwrap();
    assert_eq!(f.log.first_unstable_offset(offset(3)), None);
}

/// Returns what a leader remembers of its deleted batches before `start`. They are one batch of producer 9.
fn deleted_before(start: i64) -> (Batch, Vec<u8>) {
    let mut leader = Fixture::new();
    let deleted = numbered(9, 0, 0, start as usize, false);
    leader.append(deleted.clone());
    leader.commit();
    leader.log.advance_start(offset(start)).unwrap();
    (deleted, leader.log.deleted_batches())
}

fn is_duplicate(f: &Fixture, batch: &Batch) -> bool {
    matches!(f.log.check_producer(batch.header()), Ok(SequenceCheck::Duplicate(_)))
}

/// Returns a log with `batches` batches of two records, in an open transaction of producer 1.
fn with_open_transaction(batches: i32, seed: u64) -> Fixture {
    let mut f = Fixture::small();
    f.hardware = hardware(seed);
    (f.log, _) = open(&f.hardware, &f.config, false);
    for n in 0..batches {
        f.append(numbered(1, 0, n * 2, 2, true));
    }
    f.commit();
    f
}

const CRASHES: [Crash; 3] = [Crash::Process, Crash::Power, Crash::PowerLosingAll];

#[test]
fn a_crash_at_any_call_of_a_restart_leaves_the_producer_states_that_belong_to_the_log() {
    // The longer log has segments from the offsets 0, 10 and 20, and ends at 24.
    for (batches, start) in [(0, 100), (12, 4), (12, 10), (12, 20), (12, 24), (12, 100)] {
        let (deleted, states) = deleted_before(start);
        for (crash, has_states) in CRASHES.into_iter().flat_map(|crash| [(crash, true), (crash, false)]) {
            for calls in 0.. {
                let mut f = with_open_transaction(batches, calls);
                let before = f.log.producers();
                f.hardware.end_run_after(calls);
                let is_done = f.log.restart_at(offset(start), if has_states { &states } else { &[] }).is_ok();
                f.reopen(crash);
                let case = format!("{batches} batches, start {start}, states: {has_states}, {crash:?} at call {calls}");
                if f.log.start_offset() == Offset::ZERO {
                    assert_eq!((is_done, f.log.producers()), (false, before), "{case}");
                    continue;
                }
                // A follower truncates the old records that the crash has left.
                f.log.truncate_to(offset(start)).unwrap();
                assert_eq!((is_duplicate(&f, &deleted), f.log.oldest_open_transaction()), (has_states, None), "{case}");
                if is_done {
                    break;
                }
            }
        }
    }
}

#[test]
fn a_crash_at_any_call_of_a_shutdown_keeps_the_only_snapshot_that_knows_deleted_batches() {
    let (deleted, states) = deleted_before(2);
    for crash in CRASHES {
        for calls in 0.. {
            let mut f = with_open_transaction(0, calls);
            f.log.restart_at(offset(2), &states).unwrap();
            f.fill(1);
            f.log.roll().unwrap();
            f.commit();
            let first = f.path(2, "producers");
            f.hardware.remove_files(|path| path == first);
            f.hardware.end_run_after(calls);
            let is_done = f.log.flush_and_close(offset(4)).is_ok() && !f.hardware.is_run_over();
            f.reopen(crash);
            assert!(is_duplicate(&f, &deleted), "{crash:?} at call {calls}");
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn retention_writes_a_producer_snapshot_before_it_removes_records() {
    let mut f = Fixture::small();
    f.append(numbered(2, 0, 0, 2, false));
    for n in 0..20 {
        f.append(numbered(1, 0, n * 2, 2, false));
    }
    f.commit();
    let known = f.log.producers();
    // Removes the snapshots that were written when segments were sealed, as if the disk had been full.
    let disk = f.hardware.mount();
    for path in f.hardware.files().iter().filter(|path| path.extension().is_some_and(|end| end == "producers")) {
        disk.remove_file(path).unwrap();
    }
    f.log.advance_start(Offset::new(f.log.end_offset().get() - 2)).unwrap();
    f.commit();
    f.reopen(Crash::Process);
    assert_eq!(f.log.producers(), known);
}

#[test]
fn what_is_unstable_begins_no_earlier_than_the_log() {
    let mut f = Fixture::small();
    for n in 0..20 {
        f.append(numbered(1, 0, n * 2, 2, true));
    }
    f.commit();
    let unstable = |f: &Fixture| f.log.first_unstable_offset(f.log.end_offset());
    assert_eq!(unstable(&f), Some(offset(0)));
    f.log.advance_start(offset(7)).unwrap();
    assert_eq!(unstable(&f), Some(offset(7)), "records of an open transaction were deleted");
    f.log.config.retention_bytes = Some(1000);
    assert!(!f.log.apply_retention(ms(0), f.log.end_offset()).unwrap().is_empty());
    assert_eq!(unstable(&f), Some(f.log.start_offset()));
    f.commit();
    f.reopen(Crash::Process);
    assert_eq!(unstable(&f), Some(f.log.start_offset()));
    f.log.append_marker(&end_of(1, 1, true), EPOCH, ms(0)).unwrap();
    assert_eq!(f.log.first_unstable_offset(offset(40)), Some(f.log.start_offset()), "its marker is not committed");
    assert_eq!(unstable(&f), None);
}

#[test]
fn a_follower_has_the_same_producer_states_as_its_leader() {
    let mut leader = Fixture::small();
    let mut follower = Fixture::small();
    for n in 0..6 {
        leader.append(numbered(1, n, 0, 2, true));
        leader.log.append_marker(&end_of(1, n + 1, n % 2 == 0), EPOCH, ms(0)).unwrap();
    }
    for batch in leader.all() {
        follower.log.append_follower(&[batch]).unwrap();
    }
    assert_eq!(follower.log.producer_states(), leader.log.producer_states());
    assert_eq!(follower.log.aborted_in(Offset::ZERO, Offset::MAX).len(), 3);
}

#[test]
fn repairing_restores_the_producers_of_a_corrupt_range() {
    let mut f = Fixture::small();
    for n in 0..12 {
        f.append(numbered(i64::from(n), 0, 0, 2, false));
    }
    f.commit();
    let whole = f.all();
    let known = f.log.producers();
    f.hardware.crash(Crash::Process);
    f.hardware.files().iter().filter(|path| path.extension().is_some_and(|end| end == "producers")).for_each(|path| {
        f.hardware.mount().remove_file(path).unwrap();
    });
    let first = f.path(0, "log");
    f.hardware.flip_bit(&first, 16, 3).unwrap();
    (f.log, f.report) = open(&f.hardware, &f.config, false);
    assert_eq!((f.log.corruption(), f.log.producers().len()), (Some(range(0, 2)), known.len() - 1));
    f.repair_all(&whole);
    assert_eq!(f.log.producers(), known);
}

#[test]
fn a_marker_raises_the_producer_epoch_so_late_records_are_rejected() {
    let mut f = Fixture::new();
    f.append(numbered(1, 0, 0, 1, true));
    f.log.append_marker(&end_of(1, 1, true), EPOCH, ms(0)).unwrap();
    assert!(f.log.check_producer(numbered(1, 0, 1, 1, true).header()).is_err());
    let late = f.log.append_marker(&end_of(1, 0, false), EPOCH, ms(0));
    assert!(matches!(late, Err(AppendError::Producer(_))), "{late:?}");
}
