use super::*;
use crate::OpenError;

#[test]
fn a_log_that_was_closed_cleanly_opens_without_a_scan() {
    let mut f = Fixture::small();
    f.fill(20);
    let all = f.all();
    f.restart_in_order();
    assert!(f.report.clean && f.report.scanned_bytes == 0, "{:?}", f.report);
    assert_eq!(f.all(), all);
    assert_eq!(f.log.durable_offset(), offset(40));
    assert_eq!(f.log.checkpointed_hw(), offset(40));
    f.fill(3);
    f.restart_in_order();
    assert_eq!(f.log.end_offset(), offset(46));
}

#[test]
fn a_log_that_was_not_closed_is_scanned_despite_a_clean_shutdown_marker() {
    let mut f = Fixture::small();
    f.fill(5);
    f.commit();
    f.hardware.crash(Crash::Process);
    let (log, report) = open(&f.hardware, &f.config, true);
    assert!(!report.clean);
    assert_eq!(log.end_offset(), offset(10));
}

#[test]
fn kill_9_loses_nothing() {
    let mut f = Fixture::small();
    f.fill(20);
    let all = f.all();
    let epochs = f.log.epochs().clone();
    f.reopen(Crash::Process);
    assert_eq!((f.all(), f.log.epochs()), (all, &epochs));
    assert_eq!(f.log.durable_offset(), offset(0), "not known to be on the disk");
    assert_eq!(f.sync(), offset(40));
}

#[test]
fn recovery_cuts_a_torn_tail_and_keeps_what_was_synced() {
    for seed in 0..200 {
        let mut f = Fixture::small();
        f.hardware = hardware(seed);
        (f.log, _) = open(&f.hardware, &f.config, false);
        f.fill(4);
        f.sync();
        let synced = f.all();
        f.fill(5);
        let written = f.all();
        f.reopen(Crash::Power);
        let found = f.all();
        assert!(found.len() >= synced.len() && written.starts_with(&found), "seed {seed}: {}", found.len());
        assert_eq!(f.log.corruption(), None);
        f.fill(2);
        f.commit();
    }
}

#[test]
fn after_recovery_the_unsynced_tail_is_not_durable_before_a_sync() {
    let mut f = Fixture::small();
    f.fill(4);
    f.commit();
    f.fill(4);
    f.reopen(Crash::Process);
    assert_eq!(f.log.durable_offset(), offset(8));
    assert_eq!(f.sync(), offset(16));
    f.reopen(Crash::PowerLosingAll);
    assert_eq!(f.log.end_offset(), offset(16));
}

/// Returns a log with eight batches of two records, each in its own leader epoch. All are synced and committed.
fn with_eight_epochs() -> Fixture {
    let mut f = Fixture::small();
    for epoch in 0..8 {
        f.append_at(batch(2, 100, 0), LeaderEpoch::new(epoch)).unwrap();
    }
    f.commit();
    f
}

#[test]
fn lost_or_corrupt_leader_epochs_are_rebuilt_from_the_batches() {
    let path = Path::new(DIR).join("leader-epochs");
    for clean in [false, true] {
        // The last case removes the file.
        for record in 0..9 {
            let mut f = with_eight_epochs();
            let epochs = f.log.epochs().clone();
            if clean {
                f.log.flush_and_close(offset(16)).unwrap();
            }
            f.hardware.crash(Crash::Process);
            match record {
                8 => f.hardware.mount().remove_file(&path).unwrap(),
                _ => f.hardware.flip_bit(&path, 24 * record + 6, 1).unwrap(),
            }
            (f.log, f.report) = open(&f.hardware, &f.config, clean);
            assert_eq!((f.log.epochs(), f.log.corruption()), (&epochs, None), "record {record}, clean: {clean}");
            assert_eq!(f.all().len(), 8);
            f.restart_in_order();
            assert_eq!((f.log.epochs(), f.report.clean), (&epochs, true), "record {record}, clean: {clean}");
        }
    }
}

#[test]
fn a_batch_with_a_flipped_leader_epoch_is_truncated_above_the_recovery_point() {
    for (flipped, bit) in (0..4).flat_map(|flipped| (0..32).map(move |bit| (flipped, bit))) {
        let mut f = Fixture::new();
        f.fill(1);
        let batch_bytes = f.log.size_bytes();
        f.commit();
        f.fill(3);
        f.sync();
        // The leader epoch is in the bytes 12 to 15 of a header.
        f.hardware.flip_bit(&f.path(0, "log"), flipped * batch_bytes + 12 + bit / 8, (bit % 8) as u8).unwrap();
        f.reopen(Crash::PowerLosingAll);
        let expected = [(8, false), (2, true), (4, true), (6, false)][flipped as usize];
        assert_eq!(
            (f.log.end_offset().get(), f.log.possibly_truncated_at().is_some()),
            expected,
            "batch {flipped}, bit {bit}"
        );
        assert_eq!(f.log.epochs().entries(), [(EPOCH, offset(0))], "batch {flipped}, bit {bit}");
    }
}

#[test]
fn lost_or_corrupt_leader_epochs_cost_no_record_above_the_recovery_point() {
    let path = Path::new(DIR).join("leader-epochs");
    for is_removed in [false, true] {
        let mut f = Fixture::new();
        for epoch in 0..3 {
            f.append_at(batch(2, 100, 0), LeaderEpoch::new(epoch)).unwrap();
        }
        if is_removed {
            f.hardware.mount().remove_file(&path).unwrap();
        } else {
            f.hardware.flip_bit(&path, 24 + 6, 1).unwrap();
        }
        f.reopen(Crash::Process);
        assert_eq!(f.offsets(), [0, 2, 4], "removed: {is_removed}");
    }
}

#[test]
fn a_crash_during_recovery_loses_no_leader_epochs() {
    for calls in 1.. {
        let mut f = with_eight_epochs();
        let epochs = f.log.epochs().clone();
        f.hardware.crash(Crash::Process);
        f.hardware.flip_bit(&Path::new(DIR).join("leader-epochs"), 24 * 4 + 6, 1).unwrap();
        f.hardware.end_run_after(calls);
        let partition = f.log.partition();
        let config = LogConfig { status: Arc::default(), ..f.config.clone() };
        let opened = Log::open(f.hardware.mount(), Path::new(DIR), partition, config, LogOpenOptions::default(), ms(0));
        drop(opened);
        let was_crashed = f.hardware.is_run_over();
        f.reopen(if calls % 2 == 0 { Crash::Process } else { Crash::Power });
        assert_eq!((f.log.epochs(), f.log.corruption()), (&epochs, None), "a crash after {calls} calls");
        f.drop_cache();
        assert_eq!(f.all().len(), 8, "a crash after {calls} calls");
        if !was_crashed {
            break;
        }
    }
}

#[test]
fn the_directory_of_another_topic_is_rejected() {
    let f = Fixture::new();
    let other = TopicPartition::new(TopicId::from_u128(8), PartitionId::new(3));
    let opened =
        Log::open(f.hardware.mount(), Path::new(DIR), other, f.config.clone(), LogOpenOptions::default(), ms(0));
    assert!(matches!(opened.err(), Some(OpenError::WrongPartition { .. })));
}

#[test]
fn a_corrupt_topic_id_is_written_again_and_does_not_make_the_log_look_new() {
    let mut f = Fixture::small();
    f.fill(3);
    f.commit();
    f.hardware.crash(Crash::Process);
    // Without the checksum, the file would name another topic.
    f.hardware.flip_bit(&Path::new(DIR).join("topic-id"), 0, 0).unwrap();
    let now = crate::LogOrigin { run: highwater_types::BrokerEpoch::new(9), leader_epoch: LeaderEpoch::FIRST };
    let options = LogOpenOptions { origin: Some(now), ..LogOpenOptions::default() };
    let partition = f.log.partition();
    let (log, _) = Log::open(f.hardware.mount(), Path::new(DIR), partition, f.config.clone(), options, ms(0)).unwrap();
    assert_eq!((log.end_offset(), log.origin()), (f.log.end_offset(), None));
    let stored = crate::log_directory::origin(&*f.hardware.mount(), Path::new(DIR), partition).unwrap();
    assert_eq!(stored, Some(crate::LogOrigin::OLDEST));
}

#[test]
fn without_a_checkpoint_the_whole_log_is_scanned_and_no_record_is_lost() {
    let mut f = Fixture::small();
    f.fill(20);
    f.commit();
    let all = f.all();
    f.hardware.crash(Crash::Process);
    f.hardware.mount().remove_file(&Path::new(DIR).join("checkpoint")).unwrap();
    f.reopen(Crash::Process);
    assert_eq!((f.all(), f.log.corruption()), (all, None));
    assert_eq!(f.report.recovery_point, offset(0));
}

#[test]
fn recovery_scans_only_from_the_recovery_point_on() {
    let mut f = Fixture::with(|config| config.index_interval_bytes = 1024);
    f.fill(400);
    f.commit();
    f.fill(10);
    f.reopen(Crash::Process);
    assert!(f.report.scanned_bytes < 10 * 400 + 1024, "{:?}", f.report);
    assert_eq!(f.log.end_offset(), offset(820));
}

#[test]
fn a_log_opens_on_a_full_disk_after_kill_9() {
    let mut f = Fixture::small();
    f.fill(20);
    f.commit();
    f.fill(5);
    let all = f.all();
    // A process that is killed before it has written any index leaves this state. Recovery has much to write, and there
    // is no space for a single byte.
    for path in f.hardware.files() {
        if path.extension().is_some_and(|extension| extension == "index" || extension == "timeindex") {
            f.hardware.mount().remove_file(&path).unwrap();
        }
    }
    f.hardware.set_capacity(f.hardware.used_bytes());
    f.reopen(Crash::Process);
    assert_eq!(f.all(), all);
    f.reopen(Crash::Process);
    assert_eq!(f.all(), all);
    f.log.advance_start(offset(30)).unwrap();
    f.sync();
    f.hardware.set_capacity(u64::MAX);
    f.fill(1);
    f.commit();
    f.restart_in_order();
    assert_eq!((f.log.start_offset(), f.log.end_offset()), (offset(30), offset(52)));
}
