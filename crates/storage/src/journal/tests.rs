//! Tests of the journal of a data directory, with one behaviour in each test. `tests/journal_crash.rs` has random
//! crashes.

use std::path::{Path, PathBuf};

use futures::executor::block_on;
use highwater_record::{BatchBuilder, Compression, split};
use highwater_types::{
    BrokerEpoch, BrokerId, DataDirId, LeaderEpoch, Offset, PartitionId, TimestampMs, TimestampType, TopicId,
};
use proptest::prelude::*;

use super::format::{GroupHeader, encode_group};
use super::*;
use crate::checkpoint::{Checkpoint, CheckpointFile};
use crate::disk::OpenMode;
use crate::disk::sim::{Crash, SimDisk};
use crate::{DataDir, Log, LogConfig};

const JOURNAL: &str = "/data/journal";
const NOW: TimestampMs = TimestampMs::new(0);

/// A data directory with a journal and some logs.
struct Fixture {
    hardware: SimDisk,
    journal_bytes: u64,
    dir: Arc<DataDir>,
    logs: Vec<Log>,
}

fn partition(index: usize) -> TopicPartition {
    TopicPartition::new(TopicId::from_u128(7), PartitionId::new(index as u32))
}

fn open_dir(hardware: &SimDisk) -> Arc<DataDir> {
    DataDir::open(hardware.mount(), Path::new("/data"), BrokerId::new(1), DataDirId::from_u128(1), 0).unwrap().0
}

fn open_log(dir: &Arc<DataDir>, index: usize) -> Log {
    let mut log = block_on(dir.open_log(partition(index), LogConfig::default(), NOW)).unwrap().0;
    lead(&mut log);
    log
}

fn lead(log: &mut Log) {
    log.begin_epoch(LeaderEpoch::FIRST).unwrap();
    sync(log);
}

fn append(log: &mut Log, bytes: usize) {
    append_in(log, LeaderEpoch::FIRST, bytes);
}

fn append_in(log: &mut Log, epoch: LeaderEpoch, bytes: usize) {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.append(NOW, None, Some(&vec![b'x'; bytes]), &[]).unwrap();
    let batches = split(builder.build().unwrap()).unwrap();
    log.append_leader(&batches, epoch, TimestampType::CreateTime, NOW).unwrap();
}

fn sync(log: &mut Log) {
    if let Some(job) = log.begin_sync() {
        block_on(job.run()).unwrap();
        log.finish_sync(job);
    }
    assert_eq!(log.durable_offset(), log.end_offset());
}

impl Fixture {
    fn new(logs: usize, journal_bytes: u64) -> Self {
        Self::open(SimDisk::new(1), logs, journal_bytes)
    }

    fn open(hardware: SimDisk, logs: usize, journal_bytes: u64) -> Self {
        let dir = open_dir(&hardware);
        let open = |index| block_on(dir.open_log(partition(index), LogConfig::default(), NOW)).unwrap().0;
        let mut logs: Vec<Log> = (0..logs).map(open).collect();
        dir.maintain_journal(journal_bytes);
        logs.iter_mut().for_each(lead);
        Self { hardware, journal_bytes, dir, logs }
    }

    /// Makes `count` small records durable, each by a sync of its own.
    fn write(&mut self, index: usize, count: usize) {
        for _ in 0..count {
            append(&mut self.logs[index], 100);
            sync(&mut self.logs[index]);
        }
    }

    fn restart(self, crash: Crash) -> Self {
        self.hardware.crash(crash);
        Self::open(self.hardware, self.logs.len(), self.journal_bytes)
    }

    fn ends(&self) -> Vec<i64> {
        self.logs.iter().map(|log| log.end_offset().get()).collect()
    }

    fn possible_truncations(&self) -> Vec<bool> {
        self.logs.iter().map(|log| log.possibly_truncated_at().is_some()).collect()
    }

    fn flush_overdue(&mut self) {
        for overdue in self.dir.journal().overdue() {
            let log = &mut self.logs[overdue.partition.get() as usize];
            log.request_flush();
            sync(log);
        }
    }

    /// Erases all that can be erased, and returns the number of small records that the file still has.
    fn erase(&self) -> usize {
        while block_on(self.dir.journal().erase_expired()) {}
        let file = self.hardware.mount().open(Path::new(JOURNAL), OpenMode::Read).unwrap();
        let bytes = file.read_at(0, self.journal_bytes as usize).unwrap();
        bytes.windows(100).filter(|window| *window == [b'x'; 100]).count()
    }

    fn counters(&self) -> &JournalCounters {
        self.dir.journal().counters()
    }

    fn segment(&self, index: usize) -> PathBuf {
        self.dir.partition_path(partition(index)).join(format!("{:020}.log", 0))
    }
}

#[test]
fn a_thousand_logs_with_one_append_each_cost_one_sync_and_survive_a_power_loss() {
    let mut f = Fixture::new(1000, 8 << 20);
    f.write(0, 100);
    let before = f.hardware.sync_count();
    f.logs.iter_mut().for_each(|log| append(log, 100));
    let jobs: Vec<_> = f.logs.iter_mut().map(|log| log.begin_journal_sync().unwrap()).collect();
    for (log, job) in f.logs.iter_mut().zip(jobs) {
        block_on(job.run()).unwrap();
        assert_eq!(log.finish_sync(job), log.end_offset());
    }
    assert_eq!(f.hardware.sync_count(), before + 1);
    let ends = f.ends();
    let f = f.restart(Crash::PowerLosingAll);
    assert_eq!((f.ends(), f.possible_truncations()), (ends, vec![false; 1000]));
}

#[test]
fn a_large_append_puts_no_byte_into_the_journal() {
    let mut f = Fixture::new(1, 64 << 20);
    append(&mut f.logs[0], 1 << 20);
    sync(&mut f.logs[0]);
    assert_eq!(f.counters().bytes.get(), 0);
    f.write(0, 1);
    assert_eq!(f.counters().bytes.get(), PAGE_BYTES as u64);
    assert_eq!(f.restart(Crash::PowerLosingAll).ends(), [2]);
}

#[test]
fn a_busy_log_is_flushed_before_it_has_a_megabyte_in_the_journal_only() {
    let mut f = Fixture::new(1, 64 << 20);
    for _ in 0..300 {
        append(&mut f.logs[0], 10_000);
        sync(&mut f.logs[0]);
        assert!(f.dir.journal().pinned_bytes() < Some(1 << 20));
    }
    assert!(f.counters().entries.get() > 280, "most appends use the journal");
    assert_eq!(f.restart(Crash::PowerLosingAll).ends(), [300]);
}

#[test]
fn the_recovery_point_does_not_pass_records_that_are_durable_only_in_the_journal() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 3);
    f.logs[0].note_positions(Offset::new(3)).unwrap();
    f.hardware.crash(Crash::Process);
    let (_, report) = block_on(open_dir(&f.hardware).open_log(partition(0), LogConfig::default(), NOW)).unwrap();
    assert_eq!(report.recovery_point, Offset::ZERO);
}

#[test]
fn a_log_without_a_cache_uses_the_journal_as_followers_do() {
    let mut f = Fixture::new(1, 1 << 20);
    let config = LogConfig { cache_bytes: 0, ..f.logs[0].config().clone() };
    f.logs[0].update_config(config);
    f.write(0, 3);
    assert_eq!(f.counters().entries.get(), 3);
}

#[test]
fn a_full_journal_overwrites_nothing_that_is_pinned_and_continues_after_the_flush() {
    let mut f = Fixture::new(2, 64 << 10);
    f.write(0, 1);
    f.write(1, 40);
    assert!(f.counters().overflows.get() > 0);
    assert_eq!(f.dir.journal().overdue(), [partition(0)]);
    let mut f = f.restart(Crash::PowerLosingAll);
    assert_eq!((f.ends(), f.possible_truncations()), (vec![1, 40], vec![false; 2]));

    f.write(0, 1);
    f.write(1, 40);
    f.logs[0].request_flush();
    sync(&mut f.logs[0]);
    let groups = f.counters().groups.get();
    f.write(1, 8);
    assert_eq!(f.counters().groups.get(), groups + 8);
    assert_eq!(f.restart(Crash::PowerLosingAll).ends(), [2, 88]);
}

#[test]
fn expired_entries_are_erased_once_their_log_is_flushed_and_newer_ones_stay() {
    let mut f = Fixture::new(2, 4 << 20);
    f.write(0, 300);
    f.dir.journal().expire_entries();
    f.write(1, 2);
    f.dir.journal().expire_entries();
    assert_eq!((f.erase(), f.dir.journal().overdue()), (302, vec![partition(0)]));
    f.flush_overdue();
    assert_eq!(f.erase(), 2);
    let f = f.restart(Crash::PowerLosingAll);
    assert_eq!((f.ends(), f.possible_truncations()), (vec![300, 2], vec![false; 2]));
}

#[test]
fn a_power_loss_at_any_call_of_an_erasure_leaves_no_log_possibly_truncated() {
    for calls in 0.. {
        let mut f = Fixture::open(SimDisk::new(calls), 2, 1 << 20);
        f.write(0, 20);
        f.dir.journal().expire_entries();
        f.write(1, 2);
        f.dir.journal().expire_entries();
        f.flush_overdue();
        f.hardware.end_run_after(calls);
        while block_on(f.dir.journal().erase_expired()) {}
        let is_interrupted = f.dir.status().offline_reason().is_some();
        let f = f.restart(Crash::Power);
        assert_eq!((f.ends(), f.possible_truncations()), (vec![20, 2], vec![false; 2]), "after {calls} calls");
        if !is_interrupted {
            return assert!(calls > 2);
        }
    }
}

#[test]
fn a_journal_that_has_wrapped_is_erased_and_then_left_alone() {
    let mut f = Fixture::new(1, 64 << 10);
    for _ in 0..37 {
        f.write(0, 1);
        f.flush_overdue();
    }
    let pass_period = |f: &mut Fixture| {
        f.dir.journal().expire_entries();
        f.flush_overdue();
        (f.erase(), f.hardware.sync_count())
    };
    assert_eq!(pass_period(&mut f).0, 16);
    let (records, syncs) = pass_period(&mut f);
    assert_eq!(records, 0);
    assert_eq!([pass_period(&mut f), pass_period(&mut f)], [(0, syncs); 2]);
    let f = f.restart(Crash::PowerLosingAll);
    assert_eq!((f.ends(), f.possible_truncations()), (vec![37], vec![false]));
}

#[test]
fn recovered_records_do_not_need_the_journal_again() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 3);
    f.hardware.crash(Crash::PowerLosingAll);
    let dir = open_dir(&f.hardware);
    block_on(dir.open_log(partition(0), LogConfig::default(), NOW)).unwrap();
    dir.maintain_journal(1 << 20);
    assert_eq!(dir.journal().pinned_bytes(), Some(0));
    assert_eq!(f.restart(Crash::PowerLosingAll).ends(), [3]);
}

#[test]
fn the_journal_is_kept_while_one_of_its_logs_is_not_opened() {
    let mut f = Fixture::new(2, 1 << 20);
    f.write(1, 3);
    f.hardware.crash(Crash::PowerLosingAll);
    let mut without_second = Fixture::open(f.hardware.clone(), 1, 1 << 20);
    without_second.write(0, 2);
    assert_eq!(without_second.dir.journal().pinned_bytes(), None);
    assert_eq!(f.restart(Crash::PowerLosingAll).ends(), [2, 3]);
}

#[test]
fn the_journal_is_kept_for_a_log_whose_directory_cannot_be_looked_up() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 3);
    f.hardware.crash(Crash::PowerLosingAll);
    let dir = open_dir(&f.hardware);
    // All calls to the disk fail for a while.
    f.hardware.end_run_after(0);
    let _ = dir.remove_journal();
    f.hardware.end_run_after(u64::MAX);
    dir.maintain_journal(1 << 20);
    assert_eq!(f.restart(Crash::PowerLosingAll).ends(), [3]);
}

#[test]
fn a_clean_shutdown_without_a_log_does_not_hide_its_entries() {
    let shut_down = |dir: &DataDir| {
        let _ = dir.remove_journal();
        dir.write_clean_marker(BrokerEpoch::new(5)).unwrap();
    };
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 1);
    f.logs[0].flush_and_close(Offset::new(1)).unwrap();
    shut_down(&f.dir);
    let mut f = f.restart(Crash::Process);
    f.write(0, 3);
    f.hardware.crash(Crash::PowerLosingAll);
    shut_down(&open_dir(&f.hardware));
    assert_eq!(f.restart(Crash::Process).ends(), [4]);
}

#[test]
fn a_log_that_is_opened_again_without_a_close_keeps_its_pin() {
    let mut f = Fixture::new(2, 1 << 20);
    f.write(0, 3);
    f.logs[0] = block_on(f.dir.open_log(partition(0), LogConfig::default(), NOW)).unwrap().0;
    f.write(1, 1);
    assert_eq!(f.restart(Crash::PowerLosingAll).ends(), [3, 1]);
}

#[test]
fn records_whose_flush_has_failed_are_written_again_although_the_page_cache_has_them() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 3);
    f.hardware.fail_syncs(Some(".log"));
    f.logs[0].request_flush();
    assert!(block_on(f.logs[0].begin_sync().unwrap().run()).is_err());
    f.hardware.fail_syncs(None);
    assert_eq!(f.restart(Crash::Process).restart(Crash::PowerLosingAll).ends(), [3]);
}

#[test]
fn truncated_records_stay_away_once_the_truncation_is_synced() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 5);
    f.logs[0].truncate_to(Offset::new(2)).unwrap();
    sync(&mut f.logs[0]);
    let f = f.restart(Crash::PowerLosingAll);
    assert_eq!((f.ends(), f.possible_truncations()), (vec![2], vec![false]));
}

#[test]
fn the_high_watermark_of_truncated_records_does_not_commit_those_that_replace_them() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 5);
    f.logs[0].note_positions(Offset::new(5)).unwrap();
    // The operating system writes the checkpoint back, whose recovery point is still 0.
    let checkpoint = f.dir.partition_path(partition(0)).join("checkpoint");
    f.hardware.mount().open(&checkpoint, OpenMode::ReadWrite).unwrap().sync_blocking().unwrap();
    f.logs[0].truncate_to(Offset::new(2)).unwrap();
    f.write(0, 3);
    let f = f.restart(Crash::PowerLosingAll);
    assert_eq!((f.ends(), f.logs[0].checkpointed_hw()), (vec![5], Offset::new(2)));
}

#[test]
fn entries_are_not_put_behind_records_of_another_leader_epoch() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 5);
    // The process dies before the truncation is synced. Offset 2 has another record by then.
    let log = &mut f.logs[0];
    log.truncate_to(Offset::new(2)).unwrap();
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.append(NOW, None, Some(b"other"), &[]).unwrap();
    let batches = split(builder.build().unwrap()).unwrap();
    log.append_leader(&batches, LeaderEpoch::FIRST.next(), TimestampType::CreateTime, NOW).unwrap();
    f.hardware.crash(Crash::Process);
    let (log, _) = block_on(open_dir(&f.hardware).open_log(partition(0), LogConfig::default(), NOW)).unwrap();
    assert_eq!(log.end_offset(), Offset::new(3));
}

#[test]
fn truncated_records_that_were_not_voided_do_not_displace_a_later_segment() {
    let mut f = Fixture::new(2, 1 << 20);
    f.write(0, 5);
    f.write(1, 1);
    f.hardware.crash(Crash::PowerLosingAll);
    // A journal that is kept for another log takes no void entry, and neither does a full one.
    let mut without_second = Fixture::open(f.hardware.clone(), 1, 1 << 20);
    without_second.logs[0].truncate_to(Offset::new(2)).unwrap();
    without_second.logs[0].roll().unwrap();
    without_second.write(0, 4);
    let f = f.restart(Crash::PowerLosingAll);
    assert_eq!((f.ends(), f.possible_truncations()), (vec![6, 1], vec![false; 2]));
}

#[test]
fn records_of_another_leader_epoch_do_not_stay_behind_replayed_ones() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 2);
    let bytes = f.logs[0].size_bytes() as usize;
    f.logs[0].truncate_to(Offset::ZERO).unwrap();
    (0..3).for_each(|_| append_in(&mut f.logs[0], LeaderEpoch::FIRST.next(), 100));
    // The disk has only the last of the three new records.
    let segment = f.hardware.mount().open(&f.segment(0), OpenMode::ReadWrite).unwrap();
    segment.write_at(0, &[IoSlice::new(&vec![0; bytes])]).unwrap();
    f.hardware.crash(Crash::Process);
    let (log, _) = block_on(open_dir(&f.hardware).open_log(partition(0), LogConfig::default(), NOW)).unwrap();
    assert_eq!((log.end_offset().get(), log.epochs().latest()), (2, Some(LeaderEpoch::FIRST)));
}

#[test]
fn a_new_leader_epoch_needs_no_sync_of_the_files_of_its_log() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 2);
    append_in(&mut f.logs[0], LeaderEpoch::FIRST.next(), 100);
    sync(&mut f.logs[0]);
    assert_eq!(f.counters().entries.get(), 3);
    f.hardware.crash(Crash::PowerLosingAll);
    let (log, _) = block_on(open_dir(&f.hardware).open_log(partition(0), LogConfig::default(), NOW)).unwrap();
    assert_eq!(log.epochs().epoch_at(Offset::new(2)), Some(LeaderEpoch::FIRST.next()));
}

#[test]
fn a_journaled_leader_epoch_survives_a_flipped_bit_and_a_power_loss_after_recovery() {
    for crash in [Crash::Process, Crash::PowerLosingAll] {
        let mut f = Fixture::new(1, 1 << 20);
        f.write(0, 2);
        let position = f.logs[0].size_bytes();
        let epoch = LeaderEpoch::FIRST.next();
        append_in(&mut f.logs[0], epoch, 100);
        sync(&mut f.logs[0]);
        // The operating system writes the segment back, but not the file of the epochs.
        f.hardware.mount().open(&f.segment(0), OpenMode::ReadWrite).unwrap().sync_blocking().unwrap();
        f.hardware.flip_bit(&f.segment(0), position + 15, 2).unwrap();
        for next in [crash, Crash::PowerLosingAll] {
            f.hardware.crash(next);
            let (log, _) = block_on(open_dir(&f.hardware).open_log(partition(0), LogConfig::default(), NOW)).unwrap();
            assert_eq!((log.end_offset().get(), log.epochs().latest()), (3, Some(epoch)), "{crash:?}, {next:?}");
        }
    }
}

#[test]
fn a_new_log_does_not_get_the_entries_of_a_deleted_one() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 3);
    block_on(f.dir.delete_partition(partition(0))).unwrap();
    assert_eq!(f.dir.journal().pinned_bytes(), Some(0));
    f.dir.begin_run(BrokerEpoch::new(5), BrokerEpoch::NONE).unwrap();
    f.logs[0] = open_log(&f.dir, 0);
    let f = f.restart(Crash::PowerLosingAll);
    assert_eq!((f.ends(), f.possible_truncations()), (vec![0], vec![false]));
}

#[test]
fn a_log_whose_deletion_fails_does_not_pin_the_journal() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 3);
    f.hardware.fail_dir_syncs(Some(Path::new("/data")));
    assert!(block_on(f.dir.delete_partition(partition(0))).is_err());
    assert_eq!(f.dir.journal().pinned_bytes(), Some(0));
}

#[test]
fn a_log_whose_start_has_passed_its_flushed_offset_keeps_its_records() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 5);
    // The checkpoint has a new start, and only the journal has the records.
    let disk = f.hardware.mount();
    let (mut file, found) = CheckpointFile::open(&*disk, f.logs[0].dir()).unwrap();
    let (start, high_watermark) = (Offset::new(3), Offset::new(5));
    let moved = Checkpoint { start_offset: start, recovery_point: start, high_watermark, ..found.unwrap() };
    file.write_durably(&*disk, moved).unwrap();
    let f = f.restart(Crash::PowerLosingAll);
    assert_eq!((f.logs[0].start_offset().get(), f.ends(), f.logs[0].corruption()), (3, vec![5], None));
}

#[test]
fn a_corrupt_group_leaves_all_logs_possibly_truncated_unless_it_is_the_newest() {
    for (page, ends, is_truncated) in [(1, [0, 0], true), (2, [1, 0], true), (3, [2, 0], true), (4, [3, 0], false)] {
        let mut f = Fixture::new(2, 1 << 20);
        f.write(0, 4);
        f.hardware.flip_bit(Path::new(JOURNAL), page * PAGE_BYTES as u64 + 100, 0).unwrap();
        // The second restart finds an empty journal.
        let f = f.restart(Crash::PowerLosingAll).restart(Crash::PowerLosingAll);
        assert_eq!((f.ends(), f.possible_truncations()), (ends.to_vec(), vec![is_truncated; 2]), "page {page}");
    }
}

#[test]
fn the_entries_before_a_corrupt_page_of_their_group_are_recovered() {
    let mut f = Fixture::new(2, 1 << 20);
    f.logs.iter_mut().for_each(|log| append(log, 3000));
    let jobs: Vec<_> = f.logs.iter_mut().map(|log| log.begin_journal_sync().unwrap()).collect();
    for (log, job) in f.logs.iter_mut().zip(jobs) {
        block_on(job.run()).unwrap();
        log.finish_sync(job);
    }
    f.write(0, 1);
    f.hardware.flip_bit(Path::new(JOURNAL), 2 * PAGE_BYTES as u64 + 100, 0).unwrap();
    assert_eq!(f.restart(Crash::PowerLosingAll).ends(), [2, 0]);
}

#[test]
fn the_entries_after_a_corrupt_page_are_recovered_if_the_segment_has_the_others() {
    let mut f = Fixture::new(2, 1 << 20);
    f.write(1, 1);
    f.write(0, 2);
    f.logs[0].request_flush();
    sync(&mut f.logs[0]);
    f.write(0, 2);
    f.hardware.flip_bit(Path::new(JOURNAL), 3 * PAGE_BYTES as u64 + 100, 0).unwrap();
    assert_eq!(f.restart(Crash::PowerLosingAll).ends(), [4, 1]);
}

#[test]
fn a_missing_journal_or_segment_leaves_the_log_possibly_truncated() {
    for is_journal in [true, false] {
        let mut f = Fixture::new(1, 1 << 20);
        f.write(0, 3);
        f.logs[0].note_positions(Offset::new(3)).unwrap();
        let path = if is_journal { JOURNAL.into() } else { f.segment(0) };
        f.hardware.mount().remove_file(&path).unwrap();
        assert_eq!(f.restart(Crash::Process).possible_truncations(), [true], "{path:?}");
    }
}

/// Returns a log of broker epoch 5 after a power loss. Only the journal has its three records.
fn crashed_with_origin() -> Fixture {
    let mut f = Fixture::new(0, 1 << 20);
    f.dir.begin_run(BrokerEpoch::new(5), BrokerEpoch::NONE).unwrap();
    f.logs.push(open_log(&f.dir, 0));
    f.write(0, 3);
    f.hardware.crash(Crash::PowerLosingAll);
    f
}

#[test]
fn a_flipped_bit_in_the_origin_of_a_log_loses_no_journaled_record() {
    let first = format!("{}\n", partition(0)).len() as u64;
    for bit in 0.."5\n-1\n".len() as u64 * 8 {
        let f = crashed_with_origin();
        let path = f.dir.partition_path(partition(0)).join("topic-id");
        f.hardware.flip_bit(&path, first + bit / 8, (bit % 8) as u8).unwrap();
        let mut f = f.restart(Crash::Process);
        assert_eq!((f.ends(), f.possible_truncations()), (vec![3], vec![false]), "bit {bit}");
        f.write(0, 2);
        assert_eq!(f.restart(Crash::PowerLosingAll).ends(), [5], "bit {bit}");
    }
}

#[test]
fn a_log_that_has_lost_its_origin_is_possibly_truncated_if_it_lacks_journaled_records() {
    let f = crashed_with_origin();
    // The first checkpoint of a log that had a placeholder has no origin.
    let disk = f.hardware.mount();
    let (mut file, found) = CheckpointFile::open(&*disk, f.logs[0].dir()).unwrap();
    file.write_durably(&*disk, Checkpoint { entry_origin: None, ..found.unwrap() }).unwrap();
    f.hardware.mount().remove_file(&f.dir.partition_path(partition(0)).join("topic-id")).unwrap();
    assert_eq!(f.restart(Crash::Process).possible_truncations(), [true]);
}

#[test]
fn the_journal_is_read_although_the_file_with_the_format_version_is_missing() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 3);
    f.hardware.crash(Crash::PowerLosingAll);
    f.hardware.mount().remove_file(Path::new("/data/meta.json")).unwrap();
    assert_eq!(f.restart(Crash::Process).ends(), [3]);
}

#[test]
fn a_log_that_meets_another_journal_than_its_own_is_possibly_truncated() {
    let read =
        |f: &Fixture| crate::read_small_file(&*f.hardware.mount(), Path::new(JOURNAL), 1 << 20).unwrap().unwrap();
    let earlier_run = read(&Fixture::new(1, 1 << 20));
    for other in [Vec::new(), vec![0; 1 << 16], vec![7; 1 << 16], earlier_run] {
        let mut f = Fixture::new(1, 1 << 20).restart(Crash::Process);
        f.write(0, 3);
        f.hardware.crash(Crash::PowerLosingAll);
        crate::replace_file(&*f.hardware.mount(), Path::new(JOURNAL), &other).unwrap();
        assert_eq!(f.restart(Crash::Process).restart(Crash::PowerLosingAll).possible_truncations(), [true]);
    }
}

#[test]
fn a_log_that_was_away_when_its_journal_was_replaced_is_possibly_truncated() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 3);
    f.hardware.crash(Crash::PowerLosingAll);
    let place = f.dir.partition_path(partition(0));
    let away = Path::new("/data/away");
    f.hardware.mount().rename(&place, away).unwrap();
    drop(Fixture::open(f.hardware.clone(), 0, 1 << 20));
    f.hardware.mount().rename(away, &place).unwrap();
    assert_eq!(f.restart(Crash::Process).possible_truncations(), [true]);
}

#[test]
fn a_journal_that_is_removed_or_truncated_takes_the_data_dir_offline() {
    for fault in ["removed", "truncated"] {
        let f = Fixture::new(1, 1 << 20);
        let disk = f.hardware.mount();
        let path = Path::new(JOURNAL);
        let done = if fault == "removed" {
            disk.remove_file(path)
        } else {
            disk.open(path, OpenMode::ReadWrite).unwrap().truncate(0)
        };
        done.unwrap();
        f.dir.maintain_journal(1 << 20);
        assert!(f.dir.status().offline_reason().is_some_and(|why| why.contains(fault)));
    }
}

#[test]
fn after_a_failed_sync_of_the_journal_no_later_group_is_durable() {
    let mut f = Fixture::new(2, 1 << 20);
    f.hardware.fail_syncs(Some(JOURNAL));
    for log in &mut f.logs {
        append(log, 100);
        assert!(block_on(log.begin_journal_sync().unwrap().run()).is_err());
        f.hardware.fail_syncs(None);
    }
}

#[test]
fn a_journal_that_cannot_grow_leaves_the_syncs_to_the_logs_until_there_is_space() {
    let mut f = Fixture::new(1, 1 << 20);
    f.hardware.set_capacity(f.hardware.used_bytes() + 40_000);
    f.write(0, 100);
    assert!(f.counters().overflows.get() > 0);
    f.hardware.set_capacity(u64::MAX);
    f.dir.maintain_journal(1 << 20);
    let overflows = f.counters().overflows.get();
    f.write(0, 100);
    assert_eq!(f.counters().overflows.get(), overflows);
    assert_eq!(f.restart(Crash::PowerLosingAll).ends(), [200]);
}

#[test]
fn the_journal_is_removed_only_when_no_log_needs_it() {
    let mut f = Fixture::new(1, 1 << 20);
    f.write(0, 3);
    assert!(f.dir.remove_journal().is_err());
    assert!(f.hardware.mount().exists(Path::new(JOURNAL)), "the log still needs the journal");
    f.logs[0].flush_and_close(Offset::new(3)).unwrap();
    f.dir.remove_journal().unwrap();
    assert!(!f.hardware.mount().exists(Path::new(JOURNAL)));

    let mut f = f.restart(Crash::PowerLosingAll);
    f.write(0, 1);
    f.journal_bytes = 0;
    let f = f.restart(Crash::PowerLosingAll).restart(Crash::PowerLosingAll);
    assert_eq!((f.hardware.mount().exists(Path::new(JOURNAL)), f.ends()), (false, vec![4]));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn pages_with_any_content_and_the_right_crc_cause_no_panic(
        groups in prop::collection::vec(
            (0..6u64, 0..6u64, prop::option::of(any::<u32>()), prop::collection::vec(0..3u8, 1..5000)),
            0..5,
        ),
        base in prop_oneof![Just(0), Just(u64::MAX - 10)],
    ) {
        let file = SimDisk::new(1).mount().open(Path::new("/journal"), OpenMode::Create).unwrap();
        for (first_page, needed_from, entry_bytes, entries) in groups {
            let entry_bytes = entry_bytes.unwrap_or(entries.len() as u32);
            let header = GroupHeader {
                journal: JournalId::new(Path::new("/"), 1), first_page: base + first_page, needed_from, entry_bytes
            };
            file.write_at(file.len().unwrap(), &[IoSlice::new(&encode_group(header, &entries))]).unwrap();
        }
        read_journal(&*file).unwrap();
    }
}
