use super::*;

impl Fixture {
    fn remove_files(&self, which: impl Fn(&Path) -> bool) {
        let disk = self.hardware.mount();
        self.hardware.files().iter().filter(|path| which(path)).for_each(|path| disk.remove_file(path).unwrap());
    }
}

#[test]
fn records_appended_to_a_removed_file_survive_its_restoration_and_a_power_loss() {
    let mut f = Fixture::new();
    f.fill(3);
    f.commit();
    f.remove_files(|_| true);
    f.fill(2);
    assert_eq!(f.sync(), offset(10), "the system says that all is well");
    assert!(!f.log.files(false).are_in_place().unwrap());
    assert!(f.log.has_lost_files());
    assert!(matches!(f.try_append(batch(1, 1, 0)), Err(AppendError::Offline(_))), "nothing more is acknowledged");
    assert_eq!(f.log.config().status.offline_reason(), None, "the other logs go on");

    let restored = f.log.restore_files().unwrap();
    assert_eq!((restored.copied, restored.lost), (1, vec![]));
    assert!(!f.log.has_lost_files());
    f.fill(1);
    f.sync();
    f.reopen(Crash::PowerLosingAll);
    assert_eq!((f.offsets(), f.log.corruption()), (vec![0, 2, 4, 6, 8, 10], None));
}

#[test]
fn a_truncation_that_finds_the_files_removed_is_completed_by_their_restoration() {
    for removes_directory in [false, true] {
        let mut f = Fixture::new();
        f.fill(1);
        f.append(producers::numbered(7, 0, 0, 2, true));
        f.sync();
        f.remove_files(|_| true);
        if removes_directory {
            crate::data_dir::remove_directory(&*f.hardware.mount(), Path::new(DIR)).unwrap();
        }
        f.drop_undo_list();
        f.log.truncate_to(offset(2)).unwrap_err();
        f.log.restore_files().unwrap();
        assert_eq!((f.log.end_offset(), f.log.durable_offset()), (offset(2), offset(2)));
        assert_eq!(f.log.oldest_open_transaction(), None);
    }
}

#[test]
fn removed_segments_without_an_open_file_count_as_corruption() {
    let mut f = Fixture::small();
    f.fill(8);
    f.commit();
    let source = f.all();
    let last = *f.segments().last().unwrap();
    f.drop_cache();
    f.remove_files(|_| true);
    assert!(f.log.has_lost_files());
    let restored = f.log.restore_files().unwrap();
    let lost: Vec<(i64, i64)> = restored.lost.iter().map(|range| (range.start.get(), range.end.get())).collect();
    assert_eq!(lost, [(0, 6), (6, 12)]);
    assert_eq!((f.log.start_offset(), f.log.end_offset()), (offset(0), offset(16)));
    assert!(matches!(f.read(0), Err(ReadError::Corrupt(_))));
    assert_eq!(f.read_batches(last).unwrap().len(), 2, "the segment that was written to is whole");
    // A crash does not change that.
    f.sync();
    f.reopen(Crash::PowerLosingAll);
    assert_eq!((f.log.end_offset(), f.log.corruption().map(|range| range.start)), (offset(16), Some(offset(0))));
    f.repair_all(&source);
    assert_eq!(f.offsets(), [0, 2, 4, 6, 8, 10, 12, 14]);
}

#[test]
fn a_crash_during_a_restoration_leaves_corruption_and_no_shorter_log() {
    for calls in 1..60 {
        let mut f = Fixture::small();
        f.fill(8);
        f.commit();
        f.remove_files(|_| true);
        assert!(f.log.has_lost_files());
        f.hardware.end_run_after(calls);
        let is_restored = f.log.restore_files().is_ok();
        f.reopen(Crash::PowerLosingAll);
        // If the directory is still empty, nothing tells it from that of a new log.
        let has_checkpoint = f.log.end_offset() > offset(0);
        assert!(has_checkpoint || !is_restored);
        if has_checkpoint {
            assert_eq!(f.log.end_offset(), offset(16), "after {calls} calls");
        }
    }
}

#[test]
fn a_removed_directory_does_not_take_the_data_dir_offline() {
    let mut f = Fixture::small();
    f.fill(3);
    f.commit();
    f.hardware.mount().remove_dir_all(Path::new(DIR)).unwrap();
    let rejected = (0..9).find_map(|_| f.try_append(batch(2, 100, 0)).err());
    assert!(matches!(rejected, Some(AppendError::Io(_))), "there is no directory for the next segment: {rejected:?}");
    assert_eq!(f.log.config().status.offline_reason(), None);
    assert!(f.log.lost_files().is_some());
    let end = f.log.end_offset();
    assert_eq!(f.log.restore_files().unwrap().lost, []);
    f.fill(4);
    assert_eq!(f.sync(), end.plus(8));
    f.reopen(Crash::PowerLosingAll);
    assert_eq!((f.log.end_offset(), f.log.corruption()), (end.plus(8), None));
}

#[test]
fn files_removed_by_retention_do_not_count_as_lost() {
    let mut f = Fixture::with(|config| (config.segment_bytes, config.retention_bytes) = (1000, Some(1000)));
    f.fill(12);
    f.commit();
    let before = f.log.files(true);
    assert!(before.are_in_place().unwrap());
    assert!(!f.log.apply_retention(ms(0), f.log.end_offset()).unwrap().is_empty());
    f.sync();
    assert!(!before.are_in_place().unwrap());
    assert!(!f.log.has_lost_files());
}

#[test]
fn a_segment_that_was_created_after_the_removal_does_not_move_the_log_start() {
    let mut f = Fixture::small();
    f.fill(8);
    f.commit();
    let source = f.all();
    f.remove_files(|_| true);
    f.log.roll().unwrap();
    for (crash, is_synced) in [(Crash::Process, false), (Crash::PowerLosingAll, true), (Crash::PowerLosingAll, true)] {
        f.reopen(crash);
        assert_eq!((f.log.start_offset(), f.log.corruption()), (offset(0), Some(range(0, 16))));
        if is_synced {
            f.sync();
        }
    }
    f.repair_all(&source);
    assert_eq!(f.all(), source);
}
