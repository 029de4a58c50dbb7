use super::*;

#[test]
fn noting_positions_needs_no_sync_before_a_checkpoint_is_due() {
    let mut f = Fixture::with(|config| config.segment_bytes = 64 << 20);
    f.append(batch(1, 10, 0));
    f.sync();
    let syncs = f.hardware.sync_count();
    f.log.note_positions(offset(1)).unwrap();
    assert!(!f.log.needs_checkpoint());
    f.sync();
    assert_eq!(f.hardware.sync_count(), syncs, "nothing waits for the device");
    f.reopen(Crash::Process);
    assert_eq!((f.log.checkpointed_hw(), f.report.recovery_point), (offset(1), offset(1)));
    // This limits how much recovery has to read after a power loss.
    while !f.log.needs_checkpoint() {
        f.append(batch(1, 900_000, 0));
        f.sync();
        assert!(f.log.size_bytes() < 17 << 20);
    }
    assert!(f.log.size_bytes() > 15 << 20);
    f.commit();
    assert!(!f.log.needs_checkpoint());
    f.reopen(Crash::PowerLosingAll);
    assert_eq!(f.report.recovery_point, f.log.end_offset());
}

#[test]
fn a_sync_makes_durable_what_was_appended_before_it_began() {
    let mut f = Fixture::new();
    f.fill(2);
    assert_eq!(f.log.durable_offset(), offset(0));
    let job = f.log.begin_sync().unwrap();
    f.fill(1);
    assert!(f.log.begin_sync().is_none(), "one sync at a time");
    block_on(job.run()).unwrap();
    assert_eq!(f.log.finish_sync(job), offset(4));
    assert!(f.log.needs_sync());
    assert_eq!(f.sync(), offset(6));
    assert!(f.log.begin_sync().is_none(), "nothing to do");
}

#[test]
fn records_appended_after_a_truncation_during_a_sync_are_not_durable() {
    let mut f = Fixture::new();
    f.fill(5);
    let job = f.log.begin_sync().unwrap();
    block_on(job.run()).unwrap();
    f.log.truncate_to(offset(4)).unwrap();
    f.fill(3);
    assert_eq!(f.log.finish_sync(job), offset(4), "offsets 4 to 10 are other records now, and not synced");
    f.log.note_high_watermark(offset(4));
    f.reopen(Crash::PowerLosingAll);
    assert_eq!(f.offsets()[..2], [0, 2]);
    assert_eq!(f.log.corruption(), None);
}

#[test]
fn after_a_failed_sync_nothing_is_retried_and_nothing_becomes_durable() {
    let mut f = Fixture::new();
    f.fill(1);
    f.sync();
    f.fill(1);
    f.hardware.fail_syncs(Some(".log"));
    let job = f.log.begin_sync().unwrap();
    let error = block_on(job.run()).unwrap_err();
    f.log.fail_sync(job, &error);
    f.hardware.fail_syncs(None);
    assert!(f.log.begin_sync().is_none());
    assert_eq!(f.log.durable_offset(), offset(2));
    assert!(matches!(f.try_append(batch(1, 1, 0)), Err(AppendError::Offline(_))));
    assert!(f.log.flush_and_close(offset(2)).is_err(), "and it can't be closed as if all was well");
}

#[test]
fn a_sync_makes_the_names_of_new_segments_durable() {
    let mut f = Fixture::small();
    f.fill(3);
    f.commit();
    f.fill(3);
    assert_eq!(f.segments(), [0, 6]);
    assert_eq!(f.sync(), offset(12));
    f.reopen(Crash::PowerLosingAll);
    assert_eq!(f.offsets(), [0, 2, 4, 6, 8, 10]);
}

#[test]
fn a_sync_makes_the_name_of_a_new_logs_directory_durable() {
    let mut f = Fixture::new();
    f.fill(1);
    f.sync();
    f.reopen(Crash::PowerLosingAll);
    assert!(!f.report.created);
    assert_eq!(f.offsets(), [0]);
}

#[test]
fn tests_notice_a_disk_that_lies_about_syncs() {
    let mut f = Fixture::new();
    f.fill(1);
    f.commit();
    f.hardware.lie_about_syncs(true);
    f.fill(1);
    assert_eq!(f.sync(), offset(4));
    f.reopen(Crash::PowerLosingAll);
    assert_eq!(f.log.end_offset(), offset(2), "the test of the tests: such a loss shows");
}

#[test]
fn an_idle_log_holds_one_file_descriptor() {
    let mut f = Fixture::small();
    assert_eq!(f.hardware.open_files(), 1);
    f.fill(20);
    f.commit();
    f.log.begin_epoch(LeaderEpoch::new(2)).unwrap();
    f.sync();
    assert_eq!(f.hardware.open_files(), 1);
    f.restart_in_order();
    assert_eq!(f.hardware.open_files(), 1);
}

#[test]
fn many_unsynced_segments_hold_few_file_descriptors() {
    let mut f = Fixture::small();
    f.fill(300);
    let segments = f.segments().len();
    assert!(segments > 90 && f.hardware.open_files() < 12, "{segments} segments, {}", f.hardware.open_files());
    f.hardware.set_open_files_max(40);
    assert_eq!(f.sync(), offset(600));
    f.reopen(Crash::PowerLosingAll);
    assert_eq!(f.offsets().len(), 300, "what was opened again for the sync is synced");
}

#[test]
fn a_log_that_can_t_be_closed_for_lack_of_file_descriptors_stays_usable() {
    let mut f = Fixture::small();
    f.fill(10);
    let end = f.log.end_offset();
    f.hardware.set_open_files_max(0);
    assert!(f.log.flush_and_close(end).is_err());
    f.log.undo_close();
    assert!(!f.log.is_failed() && f.log.needs_sync());
    f.hardware.set_open_files_max(usize::MAX);
    f.sync();
    f.reopen(Crash::PowerLosingAll);
    assert_eq!(f.log.end_offset(), end);
}

#[tokio::test(start_paused = true)]
async fn without_free_file_descriptors_only_syncs_and_appends_in_a_new_epoch_wait() {
    let mut f = Fixture::small();
    f.fill(3);
    f.commit();
    let segments = f.segments();
    f.hardware.set_open_files_max(f.hardware.open_files());
    f.fill(10);
    assert!(matches!(f.append_at(batch(2, 100, 0), LeaderEpoch::new(2)), Err(AppendError::OutOfDescriptors)));
    f.log.checkpoint(f.log.end_offset()).unwrap();
    assert!(!f.log.roll_if_due(TimestampMs::new(i64::MAX)).unwrap(), "the segment is old enough, and stays");
    assert_eq!((f.segments(), f.log.end_offset()), (segments, offset(26)), "no new segment");
    assert!(f.log.begin_sync().is_none(), "the leader epoch can't be written yet");
    assert!(f.log.has_deferred_sync());
    // File descriptors are free for a moment, and none is when the sync itself begins.
    f.hardware.set_open_files_max(usize::MAX);
    f.append_at(batch(2, 100, 0), LeaderEpoch::new(2)).unwrap();
    let job = f.log.begin_sync().unwrap();
    f.hardware.set_open_files_max(f.hardware.open_files());
    let hardware = f.hardware.clone();
    let (done, ()) = tokio::join!(job.run(), async {
        tokio::time::sleep(std::time::Duration::from_secs(120)).await;
        hardware.set_open_files_max(usize::MAX);
    });
    done.unwrap();
    assert_eq!(f.log.finish_sync(job), offset(28));
    assert!(!f.log.has_deferred_sync());
    assert!(!f.log.is_failed() && f.log.config().status.offline_reason().is_none());
    f.reopen(Crash::PowerLosingAll);
    assert_eq!((f.log.end_offset(), f.log.epochs().latest()), (offset(28), Some(LeaderEpoch::new(2))));
}
