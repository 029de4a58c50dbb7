use bytes::BytesMut;

use super::*;

#[test]
fn a_leader_changes_only_offsets_and_epoch_of_a_batch() {
    let mut f = Fixture::new();
    let first = batch(3, 10, 5);
    let second = batch(2, 10, 9);
    let appended = f.log.append_leader(&[first.clone(), second], EPOCH, TimestampType::CreateTime, ms(77)).unwrap();
    assert_eq!((appended.base_offset, appended.end_offset, appended.append_time), (offset(0), offset(5), None));
    let read = f.all();
    assert_eq!(read[1].header().base_offset, offset(3));
    assert_eq!(read[0].header().leader_epoch, EPOCH);
    assert_eq!(read[0].header().crc, first.header().crc);
    assert_eq!(read[0].bytes()[16..], first.bytes()[16..]);
    assert_eq!(f.log.epochs().entries(), [(EPOCH, offset(0))]);
}

/// Returns a large batch to which nobody else refers, and where it is in memory. Its buffer has `spare` unused bytes
/// behind it.
fn alone(spare: usize) -> (Batch, *const u8) {
    let batch = batch(1, 100_000, 7);
    let mut bytes = BytesMut::with_capacity(batch.bytes().len() + spare);
    bytes.extend_from_slice(batch.bytes());
    let batch = Batch::from_bytes(bytes.freeze()).unwrap();
    let place = batch.bytes().as_ptr();
    (batch, place)
}

/// Appends a batch, and returns where the log has it in memory.
fn append_owned(f: &mut Fixture, batch: Batch, epoch: LeaderEpoch, timestamp_type: TimestampType) -> *const u8 {
    let from = f.log.end_offset();
    f.log.append_leader_owned(vec![batch], epoch, timestamp_type, ms(77)).unwrap();
    let ReadPlan::Cached(pieces) = f.log.read(from, Offset::MAX, 1 << 20, true).unwrap() else { panic!() };
    pieces[0].as_ptr()
}

#[test]
fn a_large_batch_without_other_references_is_not_copied() {
    for timestamp_type in [TimestampType::CreateTime, TimestampType::LogAppendTime] {
        let mut kept = Fixture::new();
        let mut copied = Fixture::new();
        for epoch in [EPOCH, LeaderEpoch::new(2)] {
            copied.log.append_leader(&[alone(0).0], epoch, timestamp_type, ms(77)).unwrap();
            let (batch, place) = alone(1_000);
            assert_eq!(append_owned(&mut kept, batch, epoch, timestamp_type), place);
        }
        assert_eq!(kept.all(), copied.all());
        kept.drop_cache();
        assert_eq!(kept.all(), copied.all(), "from the file");
    }
}

#[test]
fn a_batch_with_other_references_is_copied_before_it_is_changed() {
    let mut f = Fixture::new();
    f.append(batch(1, 10, 0));
    let (shared, place) = alone(0);
    let before = shared.bytes().to_vec();
    let held = shared.clone();
    assert_ne!(append_owned(&mut f, shared, EPOCH, TimestampType::CreateTime), place);
    assert_eq!(held.bytes(), &before);
    let (much_behind, place) = alone(100_000);
    assert_ne!(append_owned(&mut f, much_behind, EPOCH, TimestampType::CreateTime), place, "what is behind it goes");
}

#[test]
fn log_append_time_replaces_the_timestamps() {
    let mut f = Fixture::new();
    let appended = f.log.append_leader(&[batch(3, 10, 5)], EPOCH, TimestampType::LogAppendTime, ms(77)).unwrap();
    assert_eq!(appended.append_time, Some(ms(77)));
    assert_eq!(f.all()[0].header().max_timestamp, ms(77));
    assert_eq!(f.all()[0].header().attributes.timestamp_type(), TimestampType::LogAppendTime);
}

#[test]
fn a_follower_appends_the_leaders_bytes_and_rejects_gaps_and_older_epochs() {
    let mut leader = Fixture::new();
    let mut follower = Fixture::new();
    leader.fill(3);
    leader.append_at(batch(1, 40_000, 0), LeaderEpoch::new(4)).unwrap();
    let batches = leader.all();
    let gap = follower.log.append_follower(&batches[1..]).unwrap_err();
    assert!(matches!(gap, AppendError::OffsetGap { expected, found } if (expected, found) == (offset(0), offset(2))));
    assert_eq!(follower.log.end_offset(), offset(0));
    follower.log.append_follower(&batches).unwrap();
    assert_eq!(follower.all(), batches);
    assert_eq!(follower.log.epochs(), leader.log.epochs());
    follower.drop_cache();
    assert_eq!(follower.all(), batches, "from the file");

    let mut old = batch(1, 1, 0).into_bytes().to_vec();
    highwater_record::stamp(&mut old, follower.log.end_offset(), LeaderEpoch::new(2));
    let old = split(old.into()).unwrap();
    let error = follower.log.append_follower(&old).unwrap_err();
    assert!(matches!(error, AppendError::EpochWentBack { .. }), "{error}");
}

#[test]
fn a_follower_appends_batches_of_several_epochs_again_after_its_disk_was_full() {
    let mut leader = Fixture::new();
    for epoch in 1..=3 {
        leader.append_at(batch(2, 1000, 0), LeaderEpoch::new(epoch)).unwrap();
    }
    let batches = leader.all();
    let mut follower = Fixture::new();
    follower.hardware.set_capacity(follower.hardware.used_bytes() + 500);
    assert!(matches!(follower.log.append_follower(&batches), Err(AppendError::DiskFull)));
    follower.hardware.set_capacity(u64::MAX);
    follower.log.append_follower(&batches).unwrap();
    follower.commit();
    follower.reopen(Crash::PowerLosingAll);
    assert_eq!(follower.log.epochs(), leader.log.epochs());
}

#[test]
fn a_full_disk_does_not_hide_that_the_log_has_a_later_epoch_than_a_new_leader() {
    let mut f = Fixture::new();
    f.append_at(batch(1, 1, 0), LeaderEpoch::new(9)).unwrap();
    f.log.config.status.set_headroom(0);
    assert!(matches!(f.log.begin_epoch(LeaderEpoch::new(10)), Err(AppendError::DiskFull)));
    assert!(matches!(f.log.begin_epoch(LeaderEpoch::new(7)), Err(AppendError::EpochWentBack { .. })));
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "invariant: ")]
fn a_change_of_a_log_checks_its_invariants() {
    let mut f = Fixture::new();
    f.log.sync.on_replayed(offset(5));
    f.fill(1);
}

#[test]
fn a_full_disk_rejects_appends_and_serves_reads_until_there_is_space() {
    let mut f = Fixture::small();
    f.fill(2);
    f.commit();
    let size = f.log.size_bytes();
    f.hardware.set_capacity(f.hardware.used_bytes() + 50);
    assert!(matches!(f.try_append(batch(2, 100, 0)), Err(AppendError::DiskFull)));
    assert_eq!((f.log.end_offset(), f.log.size_bytes()), (offset(4), size));
    assert_eq!(f.offsets(), [0, 2]);
    assert!(!f.log.is_failed());
    f.hardware.set_capacity(u64::MAX);
    assert_eq!(f.append(batch(2, 100, 0)), offset(4));
    f.commit();
    f.reopen(Crash::PowerLosingAll);
    assert_eq!(f.offsets(), [0, 2, 4]);
}

#[test]
fn records_can_be_deleted_on_a_full_disk() {
    let mut f = Fixture::small();
    f.fill(9);
    f.commit();
    f.hardware.set_capacity(f.hardware.used_bytes());
    assert!(matches!(f.try_append(batch(2, 100, 0)), Err(AppendError::DiskFull)));
    f.log.advance_start(offset(12)).unwrap();
    f.sync();
    assert_eq!(f.append(batch(2, 100, 0)), offset(18), "there is space again");
}

#[test]
fn appends_are_rejected_once_only_the_reserve_is_free() {
    let mut f = Fixture::new();
    f.log.config.status.set_headroom(500);
    f.append(batch(2, 300, 0));
    assert!(matches!(f.try_append(batch(1, 1, 0)), Err(AppendError::DiskFull)));
    f.log.config.status.set_headroom(500);
    f.append(batch(1, 1, 0));
}

#[test]
fn a_failed_write_ends_all_writing_and_takes_the_data_dir_offline() {
    let mut f = Fixture::new();
    f.fill(1);
    f.commit();
    f.hardware.fail_writes(Some(".log"));
    assert!(matches!(f.try_append(batch(1, 1, 0)), Err(AppendError::Io(_))));
    f.hardware.fail_writes(None);
    assert!(matches!(f.try_append(batch(1, 1, 0)), Err(AppendError::Offline(_))));
    assert!(f.log.begin_sync().is_none());
    assert!(f.log.config.status.offline_reason().is_some());
    assert_eq!(f.offsets(), [0], "what is there can be read");
    f.reopen(Crash::Process);
    assert_eq!(f.offsets(), [0], "the half write is cut");
    assert_eq!(f.log.corruption(), None);
}

#[test]
fn copying_a_record_does_not_restart_its_maximum_compaction_lag() {
    let mut leader = Fixture::new();
    leader.append(batch(1, 10, 1_000));
    let configs = [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "20000")];
    let overrides = configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let topic = highwater_types::TopicConfig::from_overrides(&overrides).unwrap();
    let mut follower = Fixture::with(|config| *config = config.clone().with_topic(&topic));
    follower.log.append_follower(&leader.all()).unwrap();
    assert!(!follower.log.roll_if_due(ms(17_000)).unwrap());
    assert!(follower.log.roll_if_due(ms(21_000)).unwrap());
}

#[test]
fn a_follower_that_copies_old_records_starts_segments_by_their_timestamps() {
    let mut leader = Fixture::new();
    for time in [1_000, 2_900, 3_000, 500, 4_000, 9_000] {
        leader.append(batch(1, 10, time));
    }
    let history = leader.all();
    for batches_per_fetch in [1, 4, 6] {
        let mut follower = Fixture::with(|config| (config.segment_ms, config.retention_ms) = (2_000, Some(20_000)));
        for fetched in history.chunks(batches_per_fetch) {
            let appended = follower.log.append_follower(fetched).unwrap();
            assert_eq!(appended.end_offset.distance_from(appended.base_offset), fetched.len() as u64);
        }
        assert_eq!(follower.segments(), [0, 2, 5]);
        follower.commit();
        follower.log.apply_retention(ms(23_000), offset(6)).unwrap();
        assert_eq!(follower.offsets(), [2, 3, 4, 5]);
    }
}

#[test]
fn a_new_segment_is_started_by_size_and_by_age() {
    let mut f = Fixture::with(|config| (config.segment_bytes, config.segment_ms) = (1000, 60_000));
    f.fill(4);
    assert_eq!(f.segments(), [0, 6]);
    assert!(!f.log.roll_if_due(ms(59_999)).unwrap());
    assert!(f.log.roll_if_due(ms(60_000)).unwrap());
    assert_eq!(f.segments(), [0, 6, 8]);
    assert!(!f.log.roll_if_due(ms(900_000)).unwrap(), "an empty segment has no age");
    f.append(batch(50, 100, 0));
    assert_eq!(f.segments(), [0, 6, 8], "one append goes into one segment, however large");
    assert_eq!(f.offsets().len(), 5);
}

#[test]
fn a_leader_epoch_can_begin_without_records_and_never_decreases() {
    let mut f = Fixture::new();
    f.fill(1);
    f.log.begin_epoch(LeaderEpoch::new(5)).unwrap();
    assert_eq!(f.log.epochs().entries(), [(EPOCH, offset(0)), (LeaderEpoch::new(5), offset(2))]);
    assert!(f.log.begin_epoch(LeaderEpoch::new(4)).is_err());
    assert!(matches!(f.append_at(batch(1, 1, 0), EPOCH), Err(AppendError::EpochWentBack { .. })));
    assert_eq!(f.log.end_offset(), offset(2));
}
