//! Segments that the device can't read.

use super::*;
use crate::LogError;
use crate::disk::OpenMode;

/// Returns a log with a sealed and an active segment of several blocks each, and its batches.
fn two_segments() -> (Fixture, Vec<Batch>) {
    let mut f = Fixture::with(|config| (config.segment_bytes, config.index_interval_bytes) = (20_000, 1000));
    f.fill(135);
    f.commit();
    f.drop_cache();
    assert_eq!(f.segments().len(), 2);
    let all = f.all();
    (f, all)
}

fn salvage(f: &mut Fixture, may_discard: bool) -> bool {
    let job = f.log.begin_salvage().unwrap().expect("a segment is unreadable");
    match block_on(job.run(may_discard)) {
        Ok(salvaged) => f.log.finish_salvage(salvaged),
        Err(_) => f.log.abandon_repair(),
    }
    f.log.unreadable().is_none()
}

fn bytes(batches: &[Batch]) -> Vec<u8> {
    batches.iter().flat_map(|batch| batch.bytes().to_vec()).collect()
}

#[test]
fn unreadable_blocks_are_repaired_from_another_replica() {
    for segment in 0..2 {
        for bad in [&[0][..], &[5_000], &[17_000], &[100, 13_000]] {
            let (mut f, all) = two_segments();
            let base = f.segments()[segment];
            bad.iter().for_each(|byte| f.hardware.make_unreadable(&f.path(base, "log"), *byte).unwrap());
            assert!(matches!(f.read(base), Err(ReadError::Io { .. })));
            assert_eq!(f.log.unreadable().map(|range| range.start), Some(offset(base)));
            assert!(matches!(f.log.truncate_to(offset(268)), Err(LogError::Unreadable(_))) && !f.log.is_failed());
            assert!(salvage(&mut f, true));
            assert_eq!(f.log.corrupt_ranges().len(), bad.len(), "only the bad blocks are discarded");
            f.repair_all(&all);
            f.reopen(Crash::PowerLosingAll);
            assert!(bytes(&f.all()) == bytes(&all), "segment {segment}, bytes {bad:?}");
        }
    }
}

#[test]
fn a_read_error_that_passes_costs_no_record() {
    // Only the segment fails, and it is the last copy; or every read of the disk fails.
    for (failing, may_discard) in [(".log", false), ("", true)] {
        let (mut f, all) = two_segments();
        f.hardware.fail_reads(Some(failing));
        assert!(f.read(0).is_err() && !salvage(&mut f, may_discard));
        f.hardware.fail_reads(None);
        assert!(salvage(&mut f, may_discard));
        assert!(bytes(&f.all()) == bytes(&all));
    }
}

#[test]
fn a_truncation_that_finds_a_bad_block_leaves_the_data_dir_online() {
    // The first block is read for the producer states, and the last one in the search for the offset.
    for is_first_block in [true, false] {
        let (mut f, _) = two_segments();
        let [_, base] = f.segments()[..] else { unreachable!("the log has two segments") };
        let path = f.path(base, "log");
        let len = f.hardware.mount().open(&path, OpenMode::Read).unwrap().len().unwrap();
        f.hardware.make_unreadable(&path, if is_first_block { 0 } else { len - 100 }).unwrap();
        assert!(f.log.truncate_to(offset(268)).is_err());
        assert_eq!((f.log.is_failed(), f.log.config().status.offline_reason()), (is_first_block, None));
    }
}

#[test]
fn an_unreadable_index_fails_no_read() {
    let (f, _) = two_segments();
    f.hardware.fail_reads(Some("index"));
    assert_eq!(f.read_batches(50).unwrap()[0].header().base_offset, offset(50));
    assert_eq!(f.log.unreadable(), None);
}
