use super::*;

/// Returns a log with twenty batches in seven segments, all synced and committed, and these batches.
fn committed() -> (Fixture, Vec<Batch>) {
    let mut f = Fixture::small();
    f.fill(20);
    f.commit();
    let all = f.all();
    f.drop_cache();
    (f, all)
}

/// Reads everything that can be read, and notes what is corrupt.
fn scrub(f: &mut Fixture) -> Vec<Batch> {
    let mut at = f.log.start_offset();
    let mut all = Vec::new();
    while at < f.log.end_offset() {
        match f.read_batches(at.get()) {
            Ok(batches) => {
                at = batches.last().unwrap().header().next_offset();
                all.extend(batches);
            }
            Err(ReadError::Corrupt(range)) => {
                f.log.note_corruption(range);
                at = range.end;
            }
            Err(error) => panic!("{error}"),
        }
    }
    all
}

#[test]
fn every_flipped_bit_of_a_segment_is_noticed_and_repaired() {
    let (mut f, all) = committed();
    let len = f.hardware.mount().open(&f.path(6, "log"), crate::OpenMode::Read).unwrap().len().unwrap();
    for byte in 0..len {
        let bit = (byte % 8) as u8;
        f.hardware.flip_bit(&f.path(6, "log"), byte, bit).unwrap();
        let read = scrub(&mut f);
        assert!(read.iter().all(|batch| all.contains(batch)), "byte {byte}: corruption was served");
        let corruption = f.log.corruption().unwrap_or_else(|| panic!("byte {byte}: not noticed"));
        assert!(corruption.start >= offset(6) && corruption.end <= offset(12), "byte {byte}: {corruption}");
        f.repair_all(&all);
        assert_eq!(scrub(&mut f), all, "byte {byte}");
        assert_eq!(f.log.corruption(), None, "byte {byte}");
    }
    f.reopen(Crash::PowerLosingAll);
    assert_eq!((f.all(), f.log.corruption()), (all, None));
}

#[test]
fn recovery_never_truncates_corruption_below_the_recovery_point() {
    for seed in 0..300 {
        let (mut f, all) = committed();
        f.hardware = hardware(seed);
        (f.log, _) = open(&f.hardware, &f.config, false);
        f.log.append_follower(&all).unwrap();
        f.commit();
        let bases = f.segments();
        let path = f.path(bases[seed as usize % bases.len()], "log");
        f.hardware.flip_random_bit(&path).unwrap();
        f.reopen(Crash::Process);
        assert_eq!(f.log.end_offset(), offset(40), "seed {seed}");
        let read = scrub(&mut f);
        assert!(read.iter().all(|batch| all.contains(batch)));
        assert_eq!(read.len() + 1, all.len(), "seed {seed}: one batch is corrupt");
        f.repair_all(&all);
        assert_eq!(scrub(&mut f), all, "seed {seed}");
        f.reopen(Crash::PowerLosingAll);
        assert_eq!((scrub(&mut f), f.log.corruption()), (all, None), "seed {seed}");
    }
}

#[test]
fn missing_and_shortened_files_below_the_recovery_point_are_repaired() {
    for case in 0..5 {
        let (mut f, all) = committed();
        f.hardware.crash(Crash::Process);
        let disk = f.hardware.mount();
        let cut = |base, len| {
            disk.open(&f.path(base, "log"), crate::OpenMode::ReadWrite).unwrap().truncate(len).unwrap();
        };
        let expected = match case {
            0 => {
                disk.remove_file(&f.path(0, "log")).unwrap();
                range(0, 6)
            }
            1 => {
                disk.remove_file(&f.path(12, "log")).unwrap();
                range(12, 18)
            }
            2 => {
                disk.remove_file(&f.path(36, "log")).unwrap();
                range(36, 40)
            }
            3 => {
                cut(18, 400);
                range(20, 24)
            }
            _ => {
                cut(36, 1);
                range(36, 40)
            }
        };
        f.reopen(Crash::Process);
        assert_eq!(f.log.corrupt_ranges(), [expected], "case {case}");
        assert_eq!((f.log.start_offset(), f.log.end_offset()), (offset(0), offset(40)), "case {case}");
        assert!(matches!(f.read(expected.start.get()), Err(ReadError::Corrupt(found)) if found == expected));
        f.append(batch(1, 1, 0));
        f.repair_all(&all);
        assert_eq!(scrub(&mut f)[..20], all, "case {case}");
        f.commit();
        f.reopen(Crash::PowerLosingAll);
        assert_eq!((scrub(&mut f).len(), f.log.corruption()), (21, None), "case {case}");
        f.restart_in_order();
        assert_eq!((scrub(&mut f).len(), f.log.corruption()), (21, None), "case {case}");
    }
}

/// Recovery looks only at the end of a segment below the recovery point. So it may not see all of the corruption.
#[test]
fn any_corruption_within_a_segment_is_repaired() {
    // Each bit of `turned` stands for corruption in the header or in the records of one of the segment's three batches.
    for turned in 1_u32..1 << 6 {
        for start in [0, 6, 7, 9] {
            let (mut f, all) = committed();
            f.log.advance_start(offset(start)).unwrap();
            f.commit();
            let path = f.path(6, "log");
            let mut position = 0;
            for (index, batch) in all[3..6].iter().enumerate() {
                for (kind, byte) in [16, 150].into_iter().enumerate() {
                    if turned & (1 << (2 * index + kind)) != 0 {
                        f.hardware.flip_bit(&path, position + byte, 0).unwrap();
                    }
                }
                position += batch.bytes().len() as u64;
            }
            f.reopen(Crash::Process);
            f.repair_all(&all);
            scrub(&mut f);
            f.repair_all(&all);
            let expected: Vec<Batch> =
                all.iter().filter(|batch| batch.header().next_offset() > offset(start)).cloned().collect();
            assert_eq!((scrub(&mut f), f.log.corruption()), (expected.clone(), None), "{turned:06b} from {start}");
            f.reopen(Crash::PowerLosingAll);
            assert_eq!((scrub(&mut f), f.log.corruption()), (expected, None), "{turned:06b} from {start}, again");
        }
    }
}

#[test]
fn a_corrupt_range_can_be_repaired_in_parts() {
    let (mut f, all) = committed();
    f.hardware.crash(Crash::Process);
    f.hardware.mount().remove_file(&f.path(12, "log")).unwrap();
    f.reopen(Crash::Process);
    for (index, left) in [(6, Some(range(14, 18))), (7, Some(range(16, 18))), (8, None)] {
        let job = f.log.begin_repair(f.log.corruption().unwrap()).unwrap();
        let repaired = block_on(job.run(vec![all[index].clone()])).unwrap();
        assert!(f.log.finish_repair(repaired));
        assert_eq!(f.log.corruption(), left);
    }
    assert_eq!(scrub(&mut f), all);
}

#[test]
fn missing_records_are_still_known_after_a_clean_restart() {
    let (mut f, _) = committed();
    f.hardware.crash(Crash::Process);
    f.hardware.mount().remove_file(&f.path(12, "log")).unwrap();
    f.reopen(Crash::Process);
    for _ in 0..2 {
        f.restart_in_order();
        assert_eq!(f.log.corrupt_ranges(), [range(12, 18)]);
    }
}

/// Returns the offset of the first record from `time` on, or the corrupt range at which the search has failed.
fn search(f: &Fixture, time: i64) -> Result<Option<i64>, CorruptRange> {
    match block_on(f.log.offset_for_timestamp(ms(time), f.log.end_offset()).run(crate::BatchLimit::None)) {
        Ok(found) => Ok(found.map(|found| found.offset.get())),
        Err(ReadError::Corrupt(range)) => Err(range),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn searches_do_not_skip_missing_records() {
    let (mut f, all) = committed();
    f.hardware.crash(Crash::Process);
    f.hardware.mount().remove_file(&f.path(12, "log")).unwrap();
    f.reopen(Crash::Process);
    assert_eq!((search(&f, 5_000), search(&f, 7_000)), (Ok(Some(10)), Err(range(12, 18))));
    assert!(matches!(
        block_on(f.log.newest_record(offset(18)).run(crate::BatchLimit::None)),
        Err(ReadError::Corrupt(_))
    ));
    f.repair_all(&all);
    assert_eq!(search(&f, 7_000), Ok(Some(14)));
}

#[test]
fn searches_report_the_corruption_that_they_find() {
    // These bytes are in the base offset, in the greatest timestamp and in a record of the batch at offset 6.
    for byte in [7, 35, 200] {
        let (mut f, _) = committed();
        f.hardware.flip_bit(&f.path(6, "log"), byte, 7).unwrap();
        assert_eq!(search(&f, 3_000), Err(range(6, 8)), "byte {byte}");
        assert!(
            matches!(block_on(f.log.newest_record(offset(8)).run(crate::BatchLimit::None)), Err(ReadError::Corrupt(_))),
            "byte {byte}"
        );
        f.log.advance_start(offset(8)).unwrap();
        assert_eq!(search(&f, 3_000), Ok(Some(8)), "byte {byte}: deleted records do not matter");
    }
}

#[test]
fn a_repair_with_batches_of_another_size_rewrites_the_segment() {
    let (mut f, all) = committed();
    f.hardware.flip_bit(&f.path(6, "log"), 200, 0).unwrap();
    scrub(&mut f);
    assert_eq!(f.log.corruption(), Some(range(6, 8)));
    let mut other = batch(2, 150, 0).into_bytes().to_vec();
    highwater_record::stamp(&mut other, offset(6), EPOCH);
    let other = split(other.into()).unwrap();
    let job = f.log.begin_repair(range(6, 8)).unwrap();
    let repaired = block_on(job.run(other.clone())).unwrap();
    assert!(f.log.finish_repair(repaired));
    let expected = [&all[..3], &other, &all[4..]].concat();
    assert_eq!(scrub(&mut f), expected);
    f.reopen(Crash::PowerLosingAll);
    assert_eq!(scrub(&mut f), expected);
}

#[test]
fn batches_that_do_not_fit_the_corrupt_range_are_rejected() {
    let (mut f, all) = committed();
    f.hardware.flip_bit(&f.path(6, "log"), 200, 0).unwrap();
    scrub(&mut f);
    let mut run = |batches: Vec<Batch>| block_on(f.log.begin_repair(range(6, 8)).unwrap().run(batches)).err().unwrap();
    assert!(matches!(run(vec![]), RepairError::Nothing(_)));
    assert!(matches!(run(vec![all[4].clone()]), RepairError::OffsetGap { .. }));
    let mut wide = batch(3, 100, 0).into_bytes().to_vec();
    highwater_record::stamp(&mut wide, offset(6), EPOCH);
    assert!(matches!(run(split(wide.into()).unwrap()), RepairError::TooFar { .. }));
    let mut other = all[3].bytes().to_vec();
    highwater_record::stamp(&mut other, offset(6), LeaderEpoch::new(9));
    assert!(matches!(run(split(other.into()).unwrap()), RepairError::OtherEpoch { .. }));
    assert!(f.log.begin_repair(range(20, 22)).is_err(), "not corrupt");
    assert_eq!(f.log.corruption(), Some(range(6, 8)));
}

#[test]
fn a_truncation_stops_a_running_repair_job() {
    let (mut f, all) = committed();
    f.hardware.flip_bit(&f.path(6, "log"), 200, 0).unwrap();
    scrub(&mut f);
    let job = f.log.begin_repair(range(6, 8)).unwrap();
    f.log.truncate_to(offset(4)).unwrap();
    f.append(batch(2, 90, 0));
    f.append(batch(2, 90, 0));
    let expected = f.all();
    assert!(block_on(job.run(vec![all[3].clone()])).is_err());
    f.log.abandon_repair();
    f.drop_cache();
    assert_eq!(f.all(), expected);
}

#[test]
fn a_truncation_removes_no_corrupt_record_before_its_offset() {
    let (mut f, all) = committed();
    // The base offsets of the second and third batch in the segment with the offsets 6 to 11.
    for batches_before in [1, 2] {
        f.hardware.flip_bit(&f.path(6, "log"), batches_before * all[3].bytes().len() as u64 + 6, 0).unwrap();
    }
    assert!(matches!(f.log.truncate_to(offset(10)), Err(crate::LogError::TruncatesIntoCorruption(_))));
    assert_eq!((f.log.end_offset(), f.log.corruption()), (offset(40), Some(range(8, 12))));
    f.log.truncate_to(offset(8)).unwrap();
    assert_eq!((f.log.end_offset(), f.log.corruption()), (offset(8), None));
}

#[test]
fn truncation_and_retention_remove_corrupt_ranges() {
    let (mut f, _) = committed();
    f.log.note_corruption(range(6, 8));
    f.log.note_corruption(range(30, 32));
    f.log.truncate_to(offset(20)).unwrap();
    assert_eq!(f.log.corrupt_ranges(), [range(6, 8)]);
    f.log.advance_start(offset(7)).unwrap();
    assert_eq!(f.log.corrupt_ranges(), [range(7, 8)]);
    f.log.advance_start(offset(8)).unwrap();
    assert_eq!(f.log.corruption(), None);
}

#[test]
fn a_log_that_begins_inside_a_batch_is_repaired_with_the_whole_batch() {
    let mut leader = Fixture::new();
    leader.append(batch(10, 10, 0));
    leader.fill(2);
    let mut f = Fixture::new();
    f.log.restart_at(offset(5), &[]).unwrap();
    f.log.append_follower(&leader.all()).unwrap();
    f.commit();
    let all = f.all();
    f.drop_cache();
    f.hardware.flip_bit(&f.path(5, "log"), 70, 0).unwrap();
    assert_eq!(scrub(&mut f), all[1..]);
    let job = f.log.begin_repair(range(5, 10)).unwrap();
    assert!(f.log.finish_repair(block_on(job.run(leader.all())).unwrap()));
    assert_eq!((scrub(&mut f), f.log.corruption()), (all, None));
}
