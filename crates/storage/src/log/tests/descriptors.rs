//! A lack of file descriptors passes, so it must never end writing to a log for good.

use super::compaction::{committed, fixture, put};
use super::*;
use crate::LogError;

type Change = fn(&mut Log) -> Result<(), LogError>;

/// The changes of a log with the offsets 0 to 21, whose active segment begins at 18.
const CHANGES: [(&str, Change); 9] = [
    ("truncate the active segment", |log| log.truncate_to(offset(20))),
    ("truncate a sealed segment", |log| log.truncate_to(offset(8))),
    ("restart at the end", |log| log.restart_at(offset(22), &[])),
    ("restart behind the end", |log| log.restart_at(offset(1000), &[])),
    ("delete all records", |log| log.advance_start(offset(22))),
    ("apply retention", |log| log.apply_retention(ms(i64::MAX), offset(22)).map(drop)),
    ("write a checkpoint", |log| log.checkpoint(offset(22))),
    ("close", |log| log.flush_and_close(offset(22)).inspect_err(|_| log.undo_close())),
    ("repair the active segment", |log| {
        log.note_corruption(range(20, 22));
        log.begin_repair(range(20, 22)).map(drop)
    }),
];

#[test]
fn every_change_succeeds_or_can_be_retried_with_any_number_of_free_descriptors() {
    for (name, change) in CHANGES {
        for (free, is_committed) in (0..4).flat_map(|free| [(free, false), (free, true)]) {
            let mut f = Fixture::small();
            f.fill(11);
            if is_committed {
                f.commit();
            }
            f.hardware.set_open_files_max(f.hardware.open_files() + free);
            let first = change(&mut f.log);
            f.hardware.set_open_files_max(usize::MAX);
            let case = format!("{name} with {free} free descriptors, committed: {is_committed}");
            assert_eq!(f.log.failure(), None, "{case}");
            if first.is_err() {
                assert_eq!((f.log.start_offset(), f.log.end_offset()), (offset(0), offset(22)), "{case}");
                change(&mut f.log).unwrap_or_else(|error| panic!("{case}: {error}"));
            }
        }
    }
}

/// Returns a compacted log with three sealed segments, which all have the same key.
fn with_three_values() -> Fixture {
    let mut f = fixture(10_000);
    for value in ["1", "2", "3"] {
        f.append(put(&[("a", value)]));
        f.roll_and_commit();
    }
    f
}

fn kept_offsets(f: &Fixture) -> Vec<i64> {
    committed(&f.all()).iter().map(|record| record.offset.get()).collect()
}

#[test]
fn compaction_succeeds_or_can_be_retried_with_any_number_of_free_descriptors() {
    for free in 0..6 {
        let mut f = with_three_values();
        f.hardware.set_open_files_max(f.hardware.open_files() + free);
        let first = f.compact(0).unwrap();
        f.hardware.set_open_files_max(usize::MAX);
        assert_eq!(f.log.failure(), None, "{free} free descriptors");
        if first.is_err() {
            f.compact(0).unwrap().unwrap();
        }
        assert_eq!(kept_offsets(&f), [2], "{free} free descriptors");
    }
}

#[test]
fn a_swap_that_loses_its_last_descriptor_leaves_the_data_dir_online() {
    let mut f = with_three_values();
    let limits = crate::CompactionLimits {
        high_watermark: offset(3),
        now: ms(0),
        latest: ms(0),
        all_in_sync: true,
        keys_max: 10,
    };
    let job = f.log.begin_compaction(limits).unwrap();
    let swap = |rewritten| {
        f.hardware.set_open_files_max(0);
        f.log.swap_compacted(rewritten)
    };
    let result = block_on(job.run(swap, |_| async { Some(Offset::ZERO) }));
    f.log.finish_compaction(&result);
    assert!(f.log.is_failed());
    assert_eq!(f.log.config().status.offline_reason(), None);
    f.hardware.set_open_files_max(usize::MAX);
    f.reopen(Crash::Process);
    assert_eq!(kept_offsets(&f), [2]);
}
