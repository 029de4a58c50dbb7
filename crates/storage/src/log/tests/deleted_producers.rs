//! A log remembers the producers of the batches that it has deleted (T30).

use super::producers::{end_of, numbered};
use super::*;
use crate::{LogError, SequenceCheck};

type Deletion = fn(&mut Log) -> Result<(), LogError>;

/// The deletions of a log with the offsets 0 to 14, whose active segment begins at 10.
const DELETIONS: [(&str, Deletion); 5] = [
    ("retention", |log| log.apply_retention(ms(i64::MAX), offset(15)).map(drop)),
    ("all records", |log| log.advance_start(offset(15))),
    ("a part of the active segment", |log| log.advance_start(offset(13))),
    ("the sealed segment", |log| log.advance_start(offset(10))),
    ("a part of the sealed segment", |log| log.advance_start(offset(4))),
];

/// Returns a log whose first segment ends at offset 10, within a transaction of producer 1. The second segment has its
/// marker, a batch of producer 2 and an open transaction of producer 3. Nothing is synced.
fn with_producers(seed: u64) -> Fixture {
    let mut f = Fixture::small();
    f.config.retention_ms = Some(1);
    f.hardware = hardware(seed);
    (f.log, _) = open(&f.hardware, &f.config, false);
    f.sync();
    (0..5).for_each(|n| _ = f.append(numbered(1, 0, n * 2, 2, true)));
    f.log.roll().unwrap();
    f.log.append_marker(&end_of(1, 1, true), EPOCH, ms(0)).unwrap();
    f.append(numbered(2, 0, 0, 2, false));
    f.append(numbered(3, 0, 0, 2, true));
    assert_eq!((f.segments(), f.log.end_offset()), (vec![0, 10], offset(15)));
    f
}

/// Checks that the log knows the producers of [`with_producers`] as of its end offset, however far it has got.
fn check_producers(f: &Fixture, case: &str) {
    let end = f.log.end_offset().get();
    let is_known = |batch: Batch| matches!(f.log.check_producer(batch.header()), Ok(SequenceCheck::Duplicate(_)));
    let known = [is_known(numbered(2, 0, 0, 2, false)), is_known(numbered(3, 0, 0, 2, true))];
    assert_eq!(known, [end >= 13, end >= 15], "{case}");
    let open = match end {
        1..=10 => Some(offset(0)),
        15.. => Some(offset(13)),
        _ => None,
    };
    assert_eq!(f.log.oldest_open_transaction(), open, "{case}");
    let unstable = open.map(|first| first.max(f.log.start_offset()));
    assert_eq!(f.log.first_unstable_offset(offset(end)), unstable, "{case}");
}

/// Syncs until nothing is left to sync, the rest has to wait for space, or the process has ended.
fn sync_all(log: &mut Log) {
    while let Some(job) = log.begin_sync() {
        if block_on(job.run()).is_err() {
            return;
        }
        log.finish_sync(job);
        if log.has_deferred_sync() {
            return;
        }
    }
}

#[test]
fn a_power_loss_at_any_call_of_a_deletion_leaves_the_producers_of_the_deleted_batches() {
    for (name, delete) in DELETIONS {
        for (seed, is_synced) in (0..8).flat_map(|seed| [(seed, true), (seed, false)]) {
            for calls in 0.. {
                let mut f = with_producers(seed * 1000 + calls);
                if is_synced {
                    f.commit();
                }
                f.log.note_high_watermark(offset(15));
                f.hardware.end_run_after(calls);
                if delete(&mut f.log).is_ok() {
                    sync_all(&mut f.log);
                }
                let is_done = !f.hardware.is_run_over();
                let (start, durable_start) = (f.log.start_offset(), f.log.durable_start_offset());
                f.reopen(Crash::Power);
                let case = format!("{name}, synced: {is_synced}, seed {seed}, call {calls}");
                assert!(!is_synced || f.log.end_offset() == offset(15), "{case}");
                assert!(f.log.start_offset() >= durable_start && f.log.corruption().is_none(), "{case}");
                check_producers(&f, &case);
                if is_done {
                    assert_eq!(durable_start, start, "{case}");
                    break;
                }
            }
        }
    }
}

#[test]
fn a_sync_deletes_no_file_below_a_start_that_has_moved_since_the_previous_one_began() {
    let mut f = with_producers(0);
    f.log.advance_start(offset(10)).unwrap();
    let job = f.log.begin_sync().unwrap();
    f.log.advance_start(offset(15)).unwrap();
    block_on(job.run()).unwrap();
    f.log.finish_sync(job);
    assert_eq!((f.log.durable_start_offset(), f.segments()), (offset(0), vec![0, 10, 15]));
    f.sync();
    assert_eq!((f.log.durable_start_offset(), f.segments()), (offset(10), vec![10, 15]));
    f.sync();
    assert_eq!((f.log.durable_start_offset(), f.segments()), (offset(15), vec![15]));
}

/// Returns the log of [`with_producers`] after all its records were deleted, and two more segments were sealed.
fn with_unsynced_segments(seed: u64) -> Fixture {
    let mut f = with_producers(seed);
    f.log.advance_start(offset(15)).unwrap();
    sync_all(&mut f.log);
    for _ in 0..2 {
        f.fill(1);
        f.log.roll().unwrap();
    }
    f
}

#[test]
fn unsynced_snapshots_do_not_replace_the_one_that_knows_deleted_batches() {
    for seed in 0..50 {
        let mut f = with_unsynced_segments(seed);
        f.log.note_high_watermark(f.log.end_offset());
        f.reopen(Crash::Power);
        check_producers(&f, &format!("seed {seed}"));
    }
}

#[test]
fn a_snapshot_that_has_outlived_its_process_is_synced_before_it_replaces_another_one() {
    for seed in 0..50 {
        let mut f = with_unsynced_segments(seed);
        f.reopen(Crash::Process);
        f.fill(1);
        f.commit();
        f.log.roll().unwrap();
        assert_eq!(snapshots(&f), 2);
        f.reopen(Crash::Power);
        check_producers(&f, &format!("seed {seed}"));
    }
}

#[test]
fn uncommitted_snapshots_do_not_replace_the_one_that_knows_deleted_batches() {
    let mut f = with_unsynced_segments(0);
    f.fill(1);
    f.sync();
    f.log.roll().unwrap();
    f.log.truncate_to(offset(15)).unwrap();
    check_producers(&f, "truncated");
}

fn snapshots(f: &Fixture) -> usize {
    f.hardware.files().iter().filter(|path| is_snapshot(path)).count()
}

#[test]
fn a_deletion_on_a_nearly_full_disk_completes_and_keeps_the_producers_of_the_deleted_batches() {
    for (name, delete) in DELETIONS {
        for free in (0..400).step_by(40) {
            for calls in 0.. {
                let mut f = with_producers(calls);
                f.commit();
                f.hardware.set_capacity(f.hardware.used_bytes() + free);
                f.hardware.end_run_after(calls);
                if delete(&mut f.log).is_ok() {
                    sync_all(&mut f.log);
                }
                let case = format!("{name}, {free} bytes free, call {calls}");
                let is_done = !f.hardware.is_run_over();
                assert!(!is_done || f.log.durable_start_offset() == f.log.start_offset(), "{case}");
                f.hardware.set_capacity(u64::MAX);
                f.reopen(Crash::Process);
                check_producers(&f, &case);
                if is_done {
                    break;
                }
            }
        }
    }
}

#[test]
fn a_segment_whose_snapshot_is_gone_is_deleted_once_there_is_space_for_a_new_one() {
    let mut f = with_producers(0);
    f.commit();
    f.hardware.remove_files(is_snapshot);
    f.reopen(Crash::Process);
    f.hardware.set_capacity(f.hardware.used_bytes());
    f.log.advance_start(offset(10)).unwrap();
    (0..2).for_each(|_| _ = f.sync());
    assert_eq!((f.log.durable_start_offset(), f.segments()), (offset(0), vec![0, 10]));
    assert!(f.log.has_deferred_sync());
    f.hardware.set_capacity(u64::MAX);
    sync_all(&mut f.log);
    assert_eq!((f.log.durable_start_offset(), f.segments()), (offset(10), vec![10]));
    f.reopen(Crash::PowerLosingAll);
    check_producers(&f, "full disk");
}

fn is_snapshot(file: &Path) -> bool {
    file.extension().is_some_and(|end| end == "producers")
}

#[test]
fn a_log_asks_for_a_new_copy_if_the_snapshots_with_its_deleted_batches_are_corrupt_or_missing() {
    for (start, is_removed) in [(0, false), (0, true), (15, false), (15, true)] {
        let mut f = with_producers(1);
        f.commit();
        f.log.advance_start(offset(start)).unwrap();
        sync_all(&mut f.log);
        for file in f.hardware.files().iter().filter(|file| is_snapshot(file)) {
            f.hardware.flip_bit(file, 12, 0).unwrap();
        }
        f.hardware.remove_files(|file| is_removed && is_snapshot(file));
        f.reopen(Crash::Process);
        assert_eq!(f.log.has_lost_state(), start > 0);
    }
}

#[test]
fn a_truncation_notices_that_the_snapshots_were_removed_while_the_log_was_open() {
    let mut f = with_unsynced_segments(0);
    f.hardware.remove_files(is_snapshot);
    f.drop_undo_list();
    f.log.truncate_to(offset(17)).unwrap();
    assert!(f.log.has_lost_state());
}

/// Returns a log that has deleted its first segment, and could not store that segment's producers.
fn without_snapshots() -> Fixture {
    let mut f = Fixture::small();
    f.hardware.fail_writes(Some(".producers"));
    f.append(numbered(1, 0, 0, 2, false));
    f.commit();
    f.log.advance_start(offset(2)).unwrap();
    f.append(numbered(2, 0, 0, 2, false));
    sync_all(&mut f.log);
    f.hardware.fail_writes(None);
    assert_eq!((f.segments(), f.log.has_lost_state()), (vec![2], false));
    f
}

#[test]
fn a_log_asks_for_a_new_copy_if_it_rebuilds_its_producers_before_its_deleted_batches_are_stored() {
    for can_undo in [false, true] {
        let mut f = without_snapshots();
        if !can_undo {
            f.drop_undo_list();
        }
        f.log.truncate_to(offset(2)).unwrap();
        assert_eq!(f.log.has_lost_state(), !can_undo);
    }
}

#[test]
fn a_log_asks_for_a_new_copy_until_its_loss_is_accepted() {
    let mut f = without_snapshots();
    f.reopen(Crash::Process);
    // This writes a snapshot, which does not have the lost producer.
    f.log.flush_and_close(f.log.end_offset()).unwrap();
    f.reopen(Crash::PowerLosingAll);
    assert!(f.log.has_lost_state());
    f.log.accept_lost_state().unwrap();
    sync_all(&mut f.log);
    f.reopen(Crash::PowerLosingAll);
    assert!(!f.log.has_lost_state());
}
