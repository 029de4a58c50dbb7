//! Recovery may truncate records that were synced (T43). If intact batches follow the truncation point, the log reports
//! that it is possibly truncated. So does a log that has lost files, and perhaps its end.

use super::*;

/// Returns a log with twenty batches in seven segments. All are synced, but the log does not know yet that they are
/// committed.
fn acknowledged(seed: u64) -> Fixture {
    let mut f = Fixture::small();
    f.hardware = hardware(seed);
    (f.log, _) = open(&f.hardware, &f.config, false);
    f.fill(20);
    assert_eq!(f.sync(), offset(40));
    f
}

/// Corrupts the first segment that `seed` selects, but never the last one. Returns its base offset.
fn corrupt_one(f: &Fixture, seed: u64) -> Offset {
    let bases = f.segments();
    // The last segment has the last two batches, and nothing sound would follow corruption there.
    let base = bases[seed as usize % (bases.len() - 1)];
    f.hardware.flip_random_bit(&f.path(base, "log")).unwrap();
    offset(base)
}

#[test]
fn a_log_that_lost_synced_records_is_possibly_truncated_until_the_controller_knows() {
    for seed in 0..300 {
        let mut f = acknowledged(seed);
        let segment = corrupt_one(&f, seed);
        f.reopen(Crash::PowerLosingAll);
        let end = f.log.end_offset();
        assert!(segment <= end && end < offset(40), "seed {seed}: {end}");
        assert_eq!((f.log.possibly_truncated_at(), f.log.corruption()), (Some(end), None), "seed {seed}");
        f.append(batch(1, 1, 0));
        let keeps_cut = seed % 2 == 0;
        f.reopen(if keeps_cut { Crash::Process } else { Crash::PowerLosingAll });
        assert_eq!(f.log.possibly_truncated_at(), Some(end), "seed {seed}");
        assert_ne!(f.report.good_after_cut, keeps_cut, "seed {seed}: a scan after the cut finds nothing wrong");
        f.commit();
        f.restart_in_order();
        assert!(f.report.clean && f.log.possibly_truncated_at() == Some(end), "seed {seed}");
        f.log.clear_possible_truncation();
        f.commit();
        f.reopen(Crash::PowerLosingAll);
        assert_eq!(f.log.possibly_truncated_at(), None, "seed {seed}");
    }
}

#[test]
fn the_possible_truncation_survives_a_crash_at_any_call_of_recovery() {
    for seed in 0..8 {
        for calls in 0.. {
            let mut f = acknowledged(seed);
            corrupt_one(&f, seed);
            f.hardware.crash(Crash::PowerLosingAll);
            f.hardware.end_run_after(calls);
            let partition = TopicPartition::new(TopicId::from_u128(7), PartitionId::new(3));
            let disk = f.hardware.mount();
            let config = LogConfig { status: Arc::default(), ..f.config.clone() };
            let opened = Log::open(disk, Path::new(DIR), partition, config, LogOpenOptions::default(), ms(0));
            let is_over = f.hardware.is_run_over();
            drop(opened);
            f.reopen(if calls % 2 == 0 { Crash::Power } else { Crash::Process });
            assert!(
                f.log.end_offset() < offset(40) && f.log.possibly_truncated_at().is_some(),
                "seed {seed}, call {calls}"
            );
            if !is_over {
                break;
            }
        }
    }
}

#[test]
fn a_missing_segment_leaves_the_log_possibly_truncated() {
    let mut f = acknowledged(1);
    f.hardware.crash(Crash::Process);
    f.hardware.mount().remove_file(&f.path(12, "log")).unwrap();
    f.reopen(Crash::Process);
    assert_eq!((f.log.end_offset(), f.log.possibly_truncated_at()), (offset(12), Some(offset(12))));
    assert!(f.report.cut_because.is_some());
}

#[test]
fn a_torn_last_batch_leaves_no_possible_truncation() {
    for cut in 1..200 {
        let mut f = acknowledged(1);
        f.hardware.crash(Crash::Process);
        let path = f.path(*f.segments().last().unwrap(), "log");
        let file = f.hardware.mount().open(&path, crate::OpenMode::ReadWrite).unwrap();
        file.truncate(file.len().unwrap() - cut).unwrap();
        f.reopen(Crash::Process);
        assert_eq!((f.log.end_offset(), f.log.possibly_truncated_at()), (offset(38), None), "{cut} bytes");
        assert!(f.report.cut_bytes > 0);
    }
}

/// Returns a log with 16 synced records in the segments 0, 6 and 12, whose durable recovery point is `committed`.
fn committed_to(committed: i64) -> Fixture {
    let mut f = Fixture::small();
    f.fill(8);
    f.sync();
    f.log.checkpoint(offset(committed)).unwrap();
    // A checkpoint that has not changed would not be written.
    f.log.write_checkpoint_to_sync().unwrap();
    f.sync();
    assert_eq!(f.segments(), [0, 6, 12]);
    f
}

impl Fixture {
    /// Returns whether the log lacks some of its 16 records, and does not know it. A directory without any log is
    /// noticed by the broker.
    fn has_silent_loss(&self) -> bool {
        self.log.end_offset() < offset(16) && self.log.possibly_truncated_at().is_none() && !self.report.created
    }
}

#[test]
fn removed_files_shorten_a_log_silently_only_if_they_are_its_last_segments_after_the_recovery_point() {
    let bases = [0, 6, 12];
    for (committed, removed) in (0..=16).step_by(2).flat_map(|committed| (0..16).map(move |set| (committed, set))) {
        let mut f = committed_to(committed);
        let files = [f.path(0, "log"), f.path(6, "log"), f.path(12, "log"), Path::new(DIR).join("checkpoint")];
        let is_removed = |index: usize| removed >> index & 1 == 1;
        f.hardware.remove_files(|file| (0..4).any(|index| is_removed(index) && files[index] == file));
        f.hardware.sync_all();
        let last_left = (0..3).rfind(|index| !is_removed(*index));
        let is_undetectable = !is_removed(3) && last_left.is_some_and(|last| last < 2 && bases[last + 1] >= committed);
        f.reopen(Crash::PowerLosingAll);
        let case = format!("recovery point {committed}, removed {removed:04b}");
        assert!(is_undetectable || !f.has_silent_loss(), "{case}");
        assert!(removed != 0 || f.log.possibly_truncated_at().is_none(), "{case}");
    }
}

#[test]
fn a_removal_of_files_is_noticed_after_a_crash_at_any_call_of_recovery() {
    // The log lacks its checkpoint, or all its segments.
    for kept in ["00000000000000000000.log", "checkpoint"] {
        for calls in 0.. {
            let mut f = committed_to(4);
            f.hardware.remove_files(|file| !file.ends_with(kept));
            f.hardware.sync_all();
            f.hardware.crash(Crash::Process);
            f.hardware.end_run_after(calls);
            let config = LogConfig { status: Arc::default(), ..f.config.clone() };
            let options = LogOpenOptions::default();
            drop(Log::open(f.hardware.mount(), Path::new(DIR), f.log.partition(), config, options, ms(0)));
            let is_over = f.hardware.is_run_over();
            f.reopen(if calls % 2 == 0 { Crash::Power } else { Crash::Process });
            assert!(f.log.possibly_truncated_at().is_some(), "only {kept}, call {calls}");
            if !is_over {
                break;
            }
        }
    }
}

#[test]
fn a_restoration_of_files_leaves_a_possible_truncation_exactly_if_it_is_interrupted() {
    for calls in 0.. {
        let mut f = committed_to(0);
        f.hardware.remove_files(|_| true);
        assert!(f.log.has_lost_files());
        f.hardware.end_run_after(calls);
        let is_restored = f.log.restore_files().is_ok();
        f.reopen(Crash::Process);
        assert!(!f.has_silent_loss(), "call {calls}");
        if is_restored {
            break;
        }
    }
    let mut f = committed_to(16);
    f.hardware.remove_files(|_| true);
    f.log.restore_files().unwrap();
    f.reopen(Crash::PowerLosingAll);
    assert_eq!((f.log.end_offset(), f.log.possibly_truncated_at()), (offset(16), None));
}

#[test]
fn a_log_that_was_closed_cleanly_is_possibly_truncated_only_if_it_has_lost_its_known_end() {
    for (committed, possibly_truncated_at) in [(16, None), (12, Some(offset(12)))] {
        let mut f = committed_to(committed);
        f.log.flush_and_close(offset(committed)).unwrap();
        f.hardware.remove_files(|file| file == f.path(12, "log"));
        let (log, _) = open(&f.hardware, &f.config, true);
        assert_eq!((log.end_offset(), log.possibly_truncated_at()), (offset(committed), possibly_truncated_at));
    }
}

#[test]
fn a_crash_at_any_call_of_a_restart_at_another_offset_leaves_no_possible_truncation() {
    for crash in [Crash::Process, Crash::Power, Crash::PowerLosingAll] {
        for start in [0, 6, 8, 16, 100] {
            for calls in 0.. {
                let mut f = committed_to(16);
                f.hardware.end_run_after(calls);
                let is_done = f.log.restart_at(offset(start), &[]).is_ok();
                f.reopen(crash);
                let case = format!("{crash:?}, start {start}, call {calls}");
                assert_eq!((f.log.possibly_truncated_at(), f.log.corruption()), (None, None), "{case}");
                if is_done {
                    assert_eq!((f.log.end_offset(), f.segments()), (offset(start), vec![start]), "{case}");
                    break;
                }
            }
        }
    }
}

#[test]
fn a_corrupt_last_batch_below_the_recovery_point_leaves_no_possible_truncation() {
    // The bytes are in the base offset, the length and the records.
    for (byte, is_clean) in [(7, true), (9, true), (100, true), (7, false), (100, false)] {
        let mut f = committed_to(16);
        let position = f.all()[6].bytes().len() as u64;
        f.hardware.flip_bit(&f.path(12, "log"), position + byte, 0).unwrap();
        if is_clean {
            f.log.note_corruption(range(14, 16));
            f.restart_in_order();
        } else {
            f.reopen(Crash::Process);
        }
        let found = (f.log.end_offset(), f.log.corruption(), f.log.possibly_truncated_at());
        assert_eq!(found, (offset(16), Some(range(14, 16)), None), "byte {byte}, clean: {is_clean}");
    }
}

#[test]
fn a_last_segment_that_was_shortened_below_the_recovery_point_leaves_a_possible_truncation() {
    let mut f = committed_to(16);
    let file = f.hardware.mount().open(&f.path(12, "log"), crate::OpenMode::ReadWrite).unwrap();
    file.truncate(100).unwrap();
    f.reopen(Crash::Process);
    assert_eq!(f.log.possibly_truncated_at(), Some(offset(16)));
}
