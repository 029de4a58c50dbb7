//! Tests that transactions keep their outcomes if a corrupt range is discarded.

use std::collections::BTreeSet;

use highwater_types::ProducerId;
use proptest::prelude::*;

use super::compaction::{committed, shown_to_clients};
use super::producers::{end_of, numbered};
use super::*;

/// Returns a committed log of these batches, and of a last one without a producer.
fn log_of(batches: impl IntoIterator<Item = Batch>) -> Fixture {
    let mut f = Fixture::small();
    batches.into_iter().chain([batch(1, 10, 0)]).for_each(|batch| _ = f.append(batch));
    f.commit();
    f
}

/// Returns a transactional batch with one record.
fn record_of(id: i64, epoch: i16) -> Batch {
    numbered(id, epoch, 0, 1, true)
}

/// Flips a bit in each batch whose base offset `is_lost`.
pub(super) fn corrupt(f: &mut Fixture, is_lost: impl Fn(i64) -> bool) {
    corrupt_bytes(f, &[30], is_lost);
}

/// Flips a bit in each of these `bytes` of each batch whose base offset `is_lost`.
pub(super) fn corrupt_bytes(f: &mut Fixture, bytes: &[u64], is_lost: impl Fn(i64) -> bool) {
    let segments = f.segments();
    let mut position = 0;
    for header in f.all().iter().map(|batch| *batch.header()) {
        let segment = *segments.iter().filter(|base| **base <= header.base_offset.get()).max().unwrap();
        position = if segment == header.base_offset.get() { 0 } else { position };
        if is_lost(header.base_offset.get()) {
            for byte in bytes {
                f.hardware.flip_bit(&f.path(segment, "log"), position + byte, 3).unwrap();
            }
            f.log.note_corruption(CorruptRange { start: header.base_offset, end: header.next_offset() });
        }
        position += header.total_len() as u64;
    }
    f.drop_cache();
}

/// Restarts the log, which then has to rebuild its producer states from the batches alone.
pub(super) fn restart_without_snapshots(f: &mut Fixture) {
    f.hardware.remove_files(|path| path.extension().is_some_and(|end| end == "producers"));
    f.reopen(Crash::Process);
}

/// Discards all corrupt ranges. Returns `false` if the log rejects that.
fn discard(f: &mut Fixture) -> bool {
    while let Some(lost) = f.log.corruption() {
        let Ok(job) = f.log.begin_discard(lost) else { return false };
        let batches = match block_on(job.run()) {
            Err(crate::DiscardError::OtherCorruption(found)) => {
                f.log.correct_corruption(lost, &found).unwrap();
                continue;
            }
            result => result.unwrap().batches,
        };
        let repaired = block_on(f.log.begin_repair(lost).unwrap().run(batches)).unwrap();
        assert!(f.log.finish_repair(repaired));
    }
    f.drop_cache();
    true
}

/// Returns the offsets that a `read_committed` consumer gets. They must be the same at the leader, at a follower that
/// copies its log, and after a rebuild of the producer states.
fn visible_everywhere(f: &mut Fixture) -> Vec<i64> {
    let visible = |f: &Fixture| shown_to_clients(f).iter().map(|record| record.offset.get()).collect::<Vec<_>>();
    let at_leader = visible(f);
    let mut follower = Fixture::small();
    f.all().into_iter().for_each(|batch| _ = follower.log.append_follower(&[batch]).unwrap());
    assert_eq!(visible(&follower), at_leader, "at a follower");
    restart_without_snapshots(f);
    assert_eq!(visible(f), at_leader, "after a rebuild");
    at_leader
}

#[test]
fn a_transaction_keeps_its_outcome_if_the_next_one_has_the_other() {
    for (commits, expected) in [(true, [0, 4]), (false, [2, 4])] {
        let mut f = log_of([record_of(1, 3), end_of(1, 3, commits), record_of(1, 3), end_of(1, 3, !commits)]);
        corrupt(&mut f, |at| at == 1);
        assert!(discard(&mut f));
        assert_eq!(visible_everywhere(&mut f), expected);
    }
}

#[test]
fn a_commit_marker_that_becomes_corrupt_after_a_clean_shutdown_keeps_its_outcome() {
    let mut f = log_of([record_of(1, 0), end_of(1, 1, true)]);
    assert_eq!(f.segments(), [0]);
    let marker_at = f.all()[0].bytes().len() as u64;
    f.log.flush_and_close(f.log.end_offset()).unwrap();
    f.hardware.crash(Crash::PowerLosingAll);
    f.hardware.flip_bit(&f.path(0, "log"), marker_at + 70, 3).unwrap();
    (f.log, f.report) = open(&f.hardware, &f.config, true);
    f.log.note_corruption(range(1, 2));
    assert!(discard(&mut f));
    assert_eq!(visible_everywhere(&mut f), [0, 2]);
}

#[test]
fn the_last_transaction_of_an_expired_producer_stays_committed() {
    let mut f = log_of([record_of(1, 0), end_of(1, 1, true)]);
    assert_eq!(f.log.expire_producers(|_| true), 1);
    corrupt(&mut f, |at| at == 1);
    assert!(discard(&mut f));
    assert_eq!(visible_everywhere(&mut f), [0, 2]);
}

#[test]
fn a_transaction_whose_records_are_deleted_gets_its_marker() {
    let mut f =
        log_of([record_of(1, 0)].into_iter().chain((0..8).map(|_| batch(1, 300, 0))).chain([end_of(1, 1, true)]));
    corrupt(&mut f, |at| at == 9);
    f.log.advance_start(offset(8)).unwrap();
    f.commit();
    assert!(discard(&mut f));
    assert_eq!(f.read_batches(9).unwrap()[0].header().producer_id, ProducerId::new(1));
}

#[test]
fn a_transaction_whose_outcome_nobody_knows_is_never_visible() {
    let mut f = log_of([record_of(1, 3), end_of(1, 3, false), record_of(1, 3), end_of(1, 3, true)]);
    corrupt(&mut f, |at| at == 1);
    restart_without_snapshots(&mut f);
    assert_eq!(f.log.first_unstable_offset(Offset::MAX), Some(offset(0)));
    assert!(discard(&mut f));
    assert_eq!(visible_everywhere(&mut f), [2, 4]);
}

#[test]
fn a_transaction_is_not_in_doubt_if_its_marker_can_not_be_in_the_corrupt_range() {
    // The corrupt batch is too large for a marker.
    let mut f = log_of([record_of(1, 3), batch(1, 100, 0), end_of(1, 3, true)]);
    corrupt(&mut f, |at| at == 1);
    restart_without_snapshots(&mut f);
    assert!(discard(&mut f));
    assert_eq!(visible_everywhere(&mut f), [0, 3]);

    // The marker of producer 2 raises the epoch of its transaction, and is appended after the restart.
    let mut f = log_of([record_of(1, 0), record_of(2, 0), end_of(1, 1, false)]);
    corrupt(&mut f, |at| at == 2);
    restart_without_snapshots(&mut f);
    assert!(!discard(&mut f), "one offset can't have two markers");
    f.append(end_of(2, 1, true));
    f.commit();
    assert!(discard(&mut f));
    assert_eq!(visible_everywhere(&mut f), [1, 3]);
}

#[test]
fn only_records_that_are_corrupt_in_a_second_read_are_discarded() {
    for (lost, expected) in [(None, vec![0, 1, 2, 3]), (Some(1), vec![0, 2, 3])] {
        let mut f = log_of((0..3).map(|_| batch(1, 10, 0)));
        corrupt(&mut f, |at| Some(at) == lost);
        f.log.note_corruption(range(0, 3));
        assert!(discard(&mut f));
        assert_eq!(visible_everywhere(&mut f), expected);
    }
}

#[test]
fn a_batch_with_a_corrupt_leader_epoch_is_discarded() {
    let mut f = log_of([batch(1, 10, 0)]);
    // The leader epoch is in the bytes 12 to 15 of a header.
    f.hardware.flip_bit(&f.path(0, "log"), 14, 0).unwrap();
    f.log.note_corruption(range(0, 1));
    assert!(discard(&mut f));
    assert_eq!(visible_everywhere(&mut f), [1]);
}

#[test]
fn corruption_that_is_not_noted_does_not_cost_another_transaction_its_commit() {
    let transaction = |id, commits| [record_of(id, 3), end_of(id, 3, commits)];
    let mut f =
        log_of([(1, true), (2, true), (1, false), (2, false)].into_iter().flat_map(|(id, c)| transaction(id, c)));
    corrupt(&mut f, |at| at == 1 || at == 3);
    f.log.correct_corruption(range(1, 2), &[]).unwrap();
    assert_eq!(f.log.corrupt_ranges(), [range(3, 4)]);
    assert!(discard(&mut f));
    assert_eq!(visible_everywhere(&mut f), [0, 2, 8]);
}

#[test]
fn a_transaction_in_doubt_is_reported_also_if_a_later_marker_aborts_it() {
    let mut f = log_of([record_of(1, 3), end_of(1, 3, true), record_of(1, 3), end_of(1, 3, false)]);
    corrupt(&mut f, |at| at == 1);
    restart_without_snapshots(&mut f);
    let replacement = block_on(f.log.begin_discard(range(1, 2)).unwrap().run()).unwrap();
    assert_eq!(replacement.aborted_in_doubt, [(ProducerId::new(1), offset(0))]);
}

#[test]
fn deleting_a_corrupt_range_ends_the_doubt() {
    let mut f = log_of([record_of(1, 3), end_of(1, 3, false), record_of(1, 3), end_of(1, 3, true)]);
    corrupt(&mut f, |at| at == 1);
    restart_without_snapshots(&mut f);
    f.log.advance_start(offset(2)).unwrap();
    f.commit();
    assert_eq!(f.log.first_unstable_offset(Offset::MAX), None);
    restart_without_snapshots(&mut f);
    assert_eq!(f.log.first_unstable_offset(Offset::MAX), None);
}

/// Turns steps into batches. A step names a producer, and the outcome if it ends a transaction. Producers 0 and 1 keep
/// their epochs, and the others raise them with each marker.
fn history(steps: &[(usize, Option<bool>)]) -> Vec<Batch> {
    let mut epochs = [0; 4];
    let to_batch = |&(producer, commits): &(usize, Option<bool>)| {
        let Some(commits) = commits else { return record_of(producer as i64, epochs[producer]) };
        epochs[producer] += i16::from(producer >= 2);
        end_of(producer as i64, epochs[producer], commits)
    };
    steps.iter().map(to_batch).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn no_aborted_record_becomes_visible_and_known_commits_stay(
        steps in proptest::collection::vec((0..4_usize, proptest::option::weighted(0.45, any::<bool>())), 2..30),
        places in proptest::collection::vec((any::<proptest::sample::Index>(), 1..5_i64), 1..3),
        state in 0..4,
    ) {
        let mut f = log_of(history(&steps));
        let was_committed: BTreeSet<i64> = committed(&f.all()).iter().map(|record| record.offset.get()).collect();
        let to_range = |(index, count): &(proptest::sample::Index, i64)| {
            let start = index.index(steps.len()) as i64;
            range(start, (start + count).min(steps.len() as i64))
        };
        let lost: Vec<CorruptRange> = places.iter().map(to_range).collect();
        let is_lost = |at: i64| lost.iter().any(|range| range.contains(offset(at)));
        corrupt(&mut f, is_lost);
        match state {
            0 => {}
            1 => _ = f.log.expire_producers(|_| true),
            2 => f.reopen(Crash::Process),
            _ => restart_without_snapshots(&mut f),
        }
        // A restart forgets the corruption in segments that it does not read.
        for at in (0..steps.len() as i64).filter(|at| is_lost(*at)) {
            f.log.note_corruption(range(at, at + 1));
        }
        let knows_outcomes = state < 2;
        if !discard(&mut f) {
            prop_assert!(!knows_outcomes);
            return Ok(());
        }
        // A transaction that is still open hides later ones, and how many depends on which of its records are left.
        (0..4).for_each(|id| _ = f.append(end_of(id, 99, false)));
        f.commit();
        let visible = visible_everywhere(&mut f);
        prop_assert!(visible.iter().all(|at| was_committed.contains(at)), "{:?}", visible);
        if knows_outcomes {
            let left: Vec<i64> = was_committed.into_iter().filter(|at| !is_lost(*at)).collect();
            prop_assert_eq!(visible, left);
        }
    }
}
