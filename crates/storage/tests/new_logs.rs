//! Logs that are created in bulk: what they cost, and what is left of them if files go missing. `journal_crash.rs` has
//! their crashes.

#![allow(clippy::unwrap_used, reason = "a test")]

use std::path::Path;
use std::sync::Arc;

use futures::executor::block_on;
use highwater_record::{BatchBuilder, Compression, split};
use highwater_storage::sim::{Crash, SimDisk, View};
use highwater_storage::{AppendError, DataDir, Log, LogConfig, NewLog, OpenedDataDir};
use highwater_types::{
    BrokerEpoch, BrokerId, DataDirId, LeaderEpoch, Offset, PartitionId, TimestampMs, TimestampType, TopicId,
    TopicPartition,
};

const NOW: TimestampMs = TimestampMs::new(0);
const EPOCH: LeaderEpoch = LeaderEpoch::new(0);

fn partition(index: u32) -> TopicPartition {
    TopicPartition::new(TopicId::from_u128(7), PartitionId::new(index))
}

fn open(disk: &SimDisk) -> (Arc<DataDir>, OpenedDataDir) {
    DataDir::open(disk.mount(), Path::new("/data"), BrokerId::new(1), DataDirId::from_u128(1), 0).unwrap()
}

fn start(disk: &SimDisk) -> Arc<DataDir> {
    let (dir, _) = open(disk);
    dir.maintain_journal(1 << 20);
    dir.begin_run(BrokerEpoch::new(5), BrokerEpoch::NONE).unwrap();
    dir
}

fn create(dir: &Arc<DataDir>, count: u32, config: &LogConfig) -> Vec<Log> {
    let new = |index| NewLog { partition: partition(index), leader_epoch: EPOCH, config: config.clone() };
    block_on(dir.create_logs((0..count).map(new).collect())).unwrap()
}

/// Returns a log with one durable record, and without files.
fn one_new_log(disk: &SimDisk) -> (Arc<DataDir>, Log) {
    let dir = start(disk);
    let mut log = create(&dir, 1, &LogConfig::default()).remove(0);
    append(&mut log, 10).unwrap();
    sync(&mut log);
    assert!(log.has_placeholder() && log.durable_offset() == Offset::new(1));
    (dir, log)
}

fn append(log: &mut Log, bytes: usize) -> Result<(), AppendError> {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.append(NOW, None, Some(&vec![b'.'; bytes]), &[]).unwrap();
    log.append_leader(&split(builder.build().unwrap()).unwrap(), EPOCH, TimestampType::CreateTime, NOW).map(drop)
}

fn sync(log: &mut Log) {
    let job = log.begin_sync().unwrap();
    block_on(job.run()).unwrap();
    log.finish_sync(job);
}

/// Returns the end offset and the possible truncation of each log that a start finds after `crash`.
fn recover(disk: &SimDisk, crash: Crash) -> Vec<(i64, Option<Offset>)> {
    disk.crash(crash);
    let (dir, found) = open(disk);
    let logs = found.partitions.into_iter().map(|tp| block_on(dir.open_log(tp, LogConfig::default(), NOW)).unwrap().0);
    logs.map(|log| (log.end_offset().get(), log.possibly_truncated_at())).collect()
}

#[test]
fn a_hundred_logs_and_their_first_records_share_one_fsync_of_a_file() {
    let disk = SimDisk::new(1);
    let dir = start(&disk);
    let before = (disk.sync_count(), disk.open_files());
    let mut logs = create(&dir, 100, &LogConfig::default());
    logs.iter_mut().for_each(|log| append(log, 10).unwrap());
    let jobs: Vec<_> = logs.iter_mut().map(|log| log.begin_sync().unwrap()).collect();
    jobs.iter().for_each(|job| block_on(job.run()).unwrap());
    assert_eq!((disk.sync_count(), disk.open_files()), (before.0 + 1, before.1), "the journal");
    assert_eq!(recover(&disk, Crash::PowerLosingAll), vec![(1, None); 100]);
}

#[test]
fn a_log_whose_directory_was_removed_is_missing_and_not_new() {
    let disk = SimDisk::new(1);
    let (dir, mut log) = one_new_log(&disk);
    append(&mut log, 100_000).unwrap();
    sync(&mut log);
    // If the removal of the placeholder were not durable, this crash would undo it.
    disk.crash(Crash::PowerLosingAll);
    disk.mount().remove_dir_all(&dir.partition_path(partition(0))).unwrap();
    assert_eq!(recover(&disk, Crash::Process), []);
}

#[test]
fn a_new_log_without_its_journal_is_possibly_truncated() {
    let disk = SimDisk::new(1);
    let _running = one_new_log(&disk);
    disk.remove_files(|file| file.ends_with("journal"));
    assert_eq!(recover(&disk, Crash::Process), [(0, Some(Offset::ZERO))]);
}

#[test]
fn a_new_log_that_is_opened_again_without_being_closed_is_possibly_truncated() {
    let (dir, log) = one_new_log(&SimDisk::new(1));
    drop(log);
    let (log, _) = block_on(dir.open_log(partition(0), LogConfig::default(), NOW)).unwrap();
    assert_eq!(log.possibly_truncated_at(), Some(Offset::ZERO));
}

#[test]
fn a_removed_placeholder_is_noticed_and_the_log_is_restored() {
    let disk = SimDisk::new(1);
    let (_dir, mut log) = one_new_log(&disk);
    assert!(!log.has_lost_files());
    disk.remove_files(|file| file.to_string_lossy().contains(".new-"));
    assert!(log.has_lost_files());
    log.restore_files().unwrap();
    sync(&mut log);
    assert_eq!(recover(&disk, Crash::PowerLosingAll), [(1, None)]);
}

#[test]
fn records_that_are_acknowledged_without_an_fsync_outlive_the_process() {
    let disk = SimDisk::new(1);
    let mut logs = create(&start(&disk), 1, &LogConfig { fsyncs_appends: false, ..LogConfig::default() });
    append(&mut logs[0], 10).unwrap();
    assert_eq!(recover(&disk, Crash::Process), [(1, None)]);
}

#[test]
fn without_file_descriptors_a_new_log_keeps_its_records_and_rejects_large_appends() {
    let disk = SimDisk::new(1);
    let (_dir, mut log) = one_new_log(&disk);
    disk.set_open_files_max(disk.open_files() + 1);
    assert!(matches!(append(&mut log, 100_000), Err(AppendError::OutOfDescriptors)));
    assert!(log.lacks_for_files() == Some("file descriptors") && !log.is_failed());
    disk.set_open_files_max(usize::MAX);
    append(&mut log, 100_000).unwrap();
    sync(&mut log);
    assert_eq!(recover(&disk, Crash::PowerLosingAll), [(2, None)]);
}

#[test]
fn logs_are_not_created_in_bulk_if_their_files_would_not_fit() {
    let disk = SimDisk::new(1);
    let dir = start(&disk);
    disk.set_capacity(4 << 20);
    create(&dir, 100, &LogConfig::default());
    let new = |index| NewLog { partition: partition(index), leader_epoch: EPOCH, config: LogConfig::default() };
    assert!(block_on(dir.create_logs((100..200).map(new).collect())).is_none());
    assert!(!dir.has_partition(partition(100)));
}

#[test]
fn a_new_log_is_readable_after_a_restart_on_a_completely_full_disk_and_gets_its_files_later() {
    let disk = SimDisk::new(1);
    let _running = one_new_log(&disk);
    disk.crash(Crash::PowerLosingAll);
    disk.set_capacity(disk.used_bytes());
    let (dir, _) = open(&disk);
    let (mut log, _) = block_on(dir.open_log(partition(0), LogConfig::default(), NOW)).unwrap();
    let read = block_on(log.read(Offset::ZERO, Offset::MAX, 1 << 20, true).unwrap().read()).unwrap();
    assert_eq!((split(read.concat().into()).unwrap().len(), log.durable_offset()), (1, Offset::new(1)));
    assert!(log.create_files().is_err() && !log.is_failed());

    disk.set_capacity(u64::MAX);
    dir.refresh_space().unwrap();
    dir.maintain_journal(1 << 20);
    assert_eq!(dir.journal().pinned_bytes(), None, "the log needs the old journal");
    append(&mut log, 10).unwrap();
    sync(&mut log);
    dir.maintain_journal(1 << 20);
    assert_eq!(dir.journal().pinned_bytes(), Some(0));
    assert_eq!(recover(&disk, Crash::PowerLosingAll), [(2, None)]);
}

#[test]
fn a_clean_shutdown_leaves_no_placeholder() {
    let disk = SimDisk::new(1);
    let (dir, mut log) = one_new_log(&disk);
    assert!(dir.remove_journal().is_err(), "the log needs it");
    log.flush_and_close(Offset::new(1)).unwrap();
    dir.remove_journal().unwrap();
    assert!(!disk.files().iter().any(|file| file.to_string_lossy().contains(".new-")));
    assert_eq!(recover(&disk, Crash::PowerLosingAll), [(1, None)]);
}

#[test]
fn closing_a_small_flushed_log_takes_one_fsync() {
    let disk = SimDisk::new(1);
    let (_dir, mut log) = one_new_log(&disk);
    log.request_flush();
    sync(&mut log);
    let before = disk.sync_count();
    log.flush_and_close(Offset::new(1)).unwrap();
    assert_eq!(disk.sync_count() - before, 1);
}

/// The ways in which a new log gets its first durable record.
#[derive(Debug, Clone, Copy, PartialEq)]
enum FirstRecord {
    InBulk,
    WithFirstSync,
    /// This and the next two come after the log was synced while it was empty.
    InJournal,
    InSegment,
    AtClose,
}

/// Returns `None` if the disk fails before the record is durable.
fn write_first_record(dir: &Arc<DataDir>, way: FirstRecord) -> Option<()> {
    let mut log = if way == FirstRecord::InBulk {
        let new = NewLog { partition: partition(0), leader_epoch: EPOCH, config: LogConfig::default() };
        block_on(dir.create_logs(vec![new]))?.remove(0)
    } else {
        block_on(dir.open_log(partition(0), LogConfig::default(), NOW)).ok()?.0
    };
    if !matches!(way, FirstRecord::InBulk | FirstRecord::WithFirstSync) {
        let job = log.begin_sync()?;
        block_on(job.run()).ok()?;
        log.finish_sync(job);
    }
    append(&mut log, if way == FirstRecord::InSegment { 100_000 } else { 10 }).ok()?;
    match way {
        FirstRecord::AtClose => log.flush_and_close(Offset::ZERO).ok(),
        FirstRecord::InJournal => block_on(log.begin_journal_sync()?.run()).ok(),
        _ => block_on(log.begin_sync()?.run()).ok(),
    }
}

#[test]
fn after_a_power_loss_at_any_call_a_new_log_has_its_durable_record_and_is_not_possibly_truncated() {
    use FirstRecord::*;
    for way in [InBulk, WithFirstSync, InJournal, InSegment, AtClose] {
        for seed in 0..24 {
            let is_durable_after = |calls| {
                let disk = SimDisk::new(seed);
                let dir = start(&disk);
                disk.end_run_after(calls);
                let is_durable = write_first_record(&dir, way).is_some();
                let logs = recover(&disk, Crash::Power);
                assert!(!is_durable || logs == [(1, None)], "{way:?}, seed {seed}, call {calls}");
                assert!(
                    logs.iter().all(|(_, possibly_truncated_at)| possibly_truncated_at.is_none()),
                    "{way:?}, seed {seed}, call {calls}"
                );
                is_durable
            };
            assert!((0..1000).any(is_durable_after), "{way:?}, seed {seed}");
        }
    }
}

#[test]
fn the_directory_of_a_new_log_needs_no_second_fsync() {
    let disk = SimDisk::new(1);
    let dir = start(&disk);
    let path = dir.partition_path(partition(0));
    let (mut log, _) = block_on(dir.open_log(partition(0), LogConfig::default(), NOW)).unwrap();
    disk.fail_dir_syncs(Some(&path));
    append(&mut log, 10).unwrap();
    sync(&mut log);
    assert_eq!(disk.names_in(&path, View::Durable), disk.names_in(&path, View::Cached));
    disk.fail_dir_syncs(None);
    assert_eq!(recover(&disk, Crash::PowerLosingAll), [(1, None)]);
}
