//! Moves a log between two data directories while it is in use, and crashes at every call to the disk.

#![allow(clippy::unwrap_used, reason = "a test")]

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::executor::block_on;
use highwater_record::{Batch, BatchBuilder, Compression, split};
use highwater_storage::sim::{Crash, SimDisk};
use highwater_storage::{
    CompactionConfig, CompactionLimits, CopyEnd, CorruptRange, DataDir, DataDirError, Log, LogConfig, LogCopy,
    OpenedDataDir, ReadPlan, finish_interrupted_copies,
};
use highwater_types::{
    BrokerEpoch, BrokerId, DataDirId, LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence,
    TimestampMs, TimestampType, TopicId, TopicPartition,
};
use proptest::prelude::*;

const PATHS: [&str; 2] = ["/a", "/b"];
const NOW: TimestampMs = TimestampMs::new(0);

fn partition() -> TopicPartition {
    TopicPartition::new(TopicId::from_u128(7), PartitionId::new(0))
}

/// A broker with two data directories, of which one has a log.
struct World {
    hardware: SimDisk,
    dirs: Vec<Arc<DataDir>>,
    /// The data directory that has the log.
    place: usize,
    log: Box<Log>,
    /// The value of the record at each offset.
    values: Vec<u64>,
    /// The log has promised to keep the records before this one.
    durable: usize,
    written: u64,
    epoch: LeaderEpoch,
}

fn config() -> LogConfig {
    let compaction =
        CompactionConfig { delete_retention_ms: 0, lag_min_ms: 0, lag_max_ms: None, dirty_millionths_min: 0 };
    LogConfig { segment_bytes: 600, index_interval_bytes: 100, compaction: Some(compaction), ..LogConfig::default() }
}

/// Opens the data directories as a broker does when it starts.
fn open_dirs(hardware: &SimDisk) -> Result<Vec<(Arc<DataDir>, OpenedDataDir)>, DataDirError> {
    let open =
        |path: &str| DataDir::open(hardware.mount(), Path::new(path), BrokerId::new(1), DataDirId::from_u128(1), 1000);
    let mut opened = PATHS.into_iter().map(open).collect::<Result<Vec<_>, _>>()?;
    finish_interrupted_copies(&mut opened)?;
    Ok(opened)
}

/// Opens the data directories in run number `run` of the broker. Returns them, and the one that has the partition.
fn start(hardware: &SimDisk, run: i64) -> (Vec<Arc<DataDir>>, Option<usize>) {
    let opened = open_dirs(hardware).unwrap();
    let with_partition: Vec<usize> =
        (0..opened.len()).filter(|index| opened[*index].1.partitions.contains(&partition())).collect();
    assert!(with_partition.len() <= 1, "two copies count");
    for (dir, _) in &opened {
        let names = dir.disk().read_dir(dir.path()).unwrap().into_iter().filter(|entry| entry.is_dir);
        let leftovers: Vec<_> = names.filter(|entry| entry.name != partition().to_string()).collect();
        assert_eq!(leftovers, [], "in {}", dir.path().display());
        dir.begin_run(BrokerEpoch::new(run), BrokerEpoch::new(run - 1)).unwrap();
    }
    (opened.into_iter().map(|(dir, _)| dir).collect(), with_partition.first().copied())
}

fn open_log(dir: &Arc<DataDir>) -> Box<Log> {
    Box::new(block_on(dir.open_log(partition(), config(), NOW)).unwrap().0)
}

fn read_all(log: &Log) -> Vec<Batch> {
    let mut at = log.start_offset();
    let mut all = Vec::new();
    while at < log.end_offset() {
        let bytes = match log.read(at, Offset::MAX, 1 << 20, true).unwrap() {
            ReadPlan::Empty => Bytes::new(),
            ReadPlan::Cached(pieces) => pieces.concat().into(),
            ReadPlan::File(read) => block_on(read.run()).unwrap(),
        };
        let batches = split(bytes).unwrap();
        at = batches.last().unwrap().header().next_offset();
        all.extend(batches);
    }
    all
}

impl World {
    fn new(seed: u64) -> Self {
        let hardware = SimDisk::new(seed);
        let (dirs, _) = start(&hardware, 1);
        let log = open_log(&dirs[0]);
        Self { hardware, dirs, place: 0, log, values: Vec::new(), durable: 0, written: 0, epoch: LeaderEpoch::FIRST }
    }

    fn append(&mut self) -> Result<(), Box<dyn Error>> {
        self.written += 1;
        let mut builder = BatchBuilder::new(Compression::None, None);
        let producer = ProducerId::new((self.written % 2) as i64);
        builder.set_producer(producer, ProducerEpoch::new(0), Sequence::new(self.written as i32));
        let key = [b'a' + (self.written % 3) as u8];
        let value = [&self.written.to_be_bytes()[..], &[b'.'; 60]].concat();
        builder.append(TimestampMs::new(1), Some(&key), Some(&value), &[]).unwrap();
        let batches = split(builder.build().unwrap()).unwrap();
        self.log.append_leader(&batches, self.epoch, TimestampType::CreateTime, NOW)?;
        self.values.push(self.written);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), Box<dyn Error>> {
        if let Some(job) = self.log.begin_sync() {
            block_on(job.run())?;
            self.durable = self.log.finish_sync(job).get() as usize;
            let high_watermark = self.log.durable_offset();
            self.log.checkpoint(high_watermark)?;
        }
        Ok(())
    }

    fn truncate(&mut self, to: usize) -> Result<(), Box<dyn Error>> {
        // The log may be truncated at any moment from now on.
        self.durable = self.durable.min(to);
        self.log.truncate_to(Offset::new(to as i64))?;
        self.values.truncate(to);
        Ok(())
    }

    fn copy_piece(&mut self, copy: &mut LogCopy, bytes: u64) -> Result<(), Box<dyn Error>> {
        let source = self.log.copy_source();
        copy.update(&source);
        block_on(copy.copy_piece(&source, bytes))?;
        Ok(())
    }

    /// Ends the copy, and goes on with the log in the other data directory.
    fn finish(&mut self, copy: LogCopy) -> Result<(), Box<dyn Error>> {
        let spare = open_log_elsewhere();
        let log = std::mem::replace(&mut self.log, spare);
        let high_watermark = log.durable_offset();
        match copy.finish(&self.dirs[self.place], log, high_watermark, NOW) {
            CopyEnd::Moved(log) => self.log = log?,
            CopyEnd::Stayed(log, error) => {
                self.log = log;
                return Err(error.into());
            }
            CopyEnd::Undecided(error) => return Err(error.into()),
        }
        self.place = 1 - self.place;
        Ok(())
    }

    /// Copies the log to the other data directory while it is written to, synced and truncated.
    fn copy_in_use(&mut self) -> Result<LogCopy, Box<dyn Error>> {
        let mut copy = block_on(LogCopy::begin(partition(), Arc::clone(&self.dirs[1 - self.place])))?;
        for round in 0..4 {
            self.copy_piece(&mut copy, 300)?;
            self.copy_piece(&mut copy, 5000)?;
            if round == 2 {
                self.truncate(self.values.len() - 5)?;
            }
            self.append()?;
            self.append()?;
            self.sync()?;
        }
        self.append()?;
        Ok(copy)
    }

    /// Replaces the log by its copy, and writes to that.
    fn finish_and_go_on(&mut self, copy: LogCopy) -> Result<(), Box<dyn Error>> {
        let old = self.place;
        self.finish(copy)?;
        self.durable = self.values.len();
        self.append()?;
        self.sync()?;
        block_on(self.dirs[old].remove_deleted(partition()))?;
        Ok(())
    }

    /// Crashes, starts again, and compares the log with what it has promised.
    fn crash(&mut self, crash: Crash, run: i64) {
        self.hardware.crash(crash);
        let (dirs, place) = start(&self.hardware, run);
        (self.dirs, self.place) = (dirs, place.unwrap());
        self.log = open_log(&self.dirs[self.place]);
        assert_eq!(self.log.corruption(), None);
        let end = self.log.end_offset().get() as usize;
        assert!(end >= self.durable, "durable to {}, found to {end}", self.durable);
        let batches = read_all(&self.log);
        let records = batches.iter().flat_map(|batch| batch.records(1 << 20).unwrap().map(Result::unwrap));
        let found: Vec<u64> = records.map(|record| number(&record.value.unwrap())).collect();
        assert_eq!(found.len(), end);
        assert_eq!(found[..self.durable], self.values[..self.durable]);
        self.values = found;
    }
}

fn number(value: &[u8]) -> u64 {
    u64::from_be_bytes(*value.first_chunk().unwrap())
}

/// Returns an empty log that takes the place of one that is being closed.
fn open_log_elsewhere() -> Box<Log> {
    let (dir, _) =
        DataDir::open(SimDisk::new(0).mount(), Path::new("/other"), BrokerId::new(1), DataDirId::from_u128(1), 1000)
            .unwrap();
    open_log(&dir)
}

#[test]
fn after_a_crash_at_any_moment_of_a_move_one_copy_has_all_that_was_promised() {
    for crash in [Crash::Process, Crash::Power, Crash::PowerLosingAll] {
        for calls in 0.. {
            let mut world = World::new(calls);
            for _ in 0..15 {
                world.append().unwrap();
            }
            world.sync().unwrap();
            world.hardware.end_run_after(calls);
            let moved = world.copy_in_use().and_then(|copy| world.finish_and_go_on(copy));
            let is_over = world.hardware.is_run_over();
            assert!(is_over || moved.is_ok(), "{:?}", moved.err());
            world.crash(crash, 2);
            assert!(is_over || world.place == 1);
            // The copy that counts goes on to count, whatever was left of the other one.
            world.append().unwrap();
            world.sync().unwrap();
            world.crash(Crash::PowerLosingAll, 3);
            if !is_over {
                break;
            }
        }
    }
}

/// Returns whether a data directory has a directory whose name says that a move was interrupted.
fn has_interrupted_move(hardware: &SimDisk) -> bool {
    let names = hardware.files().into_iter().filter_map(|path| path.parent().map(|dir| dir.display().to_string()));
    names.into_iter().any(|name| name.ends_with(".copied") || name.ends_with(".deleted"))
}

#[test]
fn after_a_crash_while_the_next_start_finishes_a_move_one_copy_has_all_that_was_promised() {
    let mut moves = 0;
    for (crash, next_crash) in [(Crash::Process, Crash::PowerLosingAll), (Crash::Power, Crash::Power)] {
        for calls in 0.. {
            let mut world = World::new(calls);
            (0..15).for_each(|_| world.append().unwrap());
            world.sync().unwrap();
            let copy = world.copy_in_use().unwrap();
            world.hardware.end_run_after(calls);
            let _ = world.finish_and_go_on(copy);
            if !world.hardware.is_run_over() {
                break;
            }
            world.hardware.crash(crash);
            if !has_interrupted_move(&world.hardware) {
                continue;
            }
            moves += 1;
            let values = world.values.clone();
            let durable = world.durable;
            for start_calls in 0.. {
                world.hardware.keep_copy();
                world.hardware.end_run_after(start_calls);
                let is_over = open_dirs(&world.hardware).is_err();
                world.crash(next_crash, 2);
                (world.values, world.durable) = (values.clone(), durable);
                world.hardware.crash(Crash::Process);
                world.hardware.put_back();
                if !is_over {
                    break;
                }
            }
        }
    }
    assert!(moves > 5, "{moves}");
}

/// While one of the data directories is missing, the copy in the other one is written to. It must not be replaced
/// later.
#[test]
fn a_copy_that_was_in_use_is_not_replaced_when_the_other_data_dir_is_back() {
    let mut world = World::new(1);
    world.append().unwrap();
    world.sync().unwrap();
    // This is what a crash between the steps 3 and 4 leaves.
    let disk = world.hardware.mount();
    let copied = format!("/b/{}.copied", partition());
    disk.create_dir_all(Path::new(&copied)).unwrap();
    disk.sync_dir_blocking(Path::new("/b")).unwrap();
    world.hardware.crash(Crash::Process);
    // The broker starts without /b.
    let (dir, _) =
        DataDir::open(world.hardware.mount(), Path::new("/a"), BrokerId::new(1), DataDirId::from_u128(1), 1000)
            .unwrap();
    dir.begin_run(BrokerEpoch::new(2), BrokerEpoch::new(1)).unwrap();
    world.hardware.crash(Crash::Process);

    let open = |path: &str| {
        DataDir::open(world.hardware.mount(), Path::new(path), BrokerId::new(1), DataDirId::from_u128(1), 1000).unwrap()
    };
    let mut opened: Vec<_> = PATHS.into_iter().map(open).collect();
    finish_interrupted_copies(&mut opened).unwrap();
    assert!(opened.iter().all(|(_, found)| found.partitions == [partition()]), "the broker chooses among the two");
    let log = open_log(&opened[0].0);
    assert_eq!(log.end_offset(), Offset::new(1));
}

/// An older copy that stayed beside the log would replace a newer one as soon as the log has moved elsewhere.
#[test]
fn an_older_copy_beside_the_log_is_quarantined() {
    let hardware = SimDisk::new(1);
    let directory = |suffix: &str| format!("/b/{}{suffix}", partition());
    for suffix in ["", ".copied"] {
        hardware.mount().create_dir_all(Path::new(&directory(suffix))).unwrap();
        let segment = Path::new(&directory(suffix)).join(format!("{:020}.log", 0));
        hardware.mount().open(&segment, highwater_storage::OpenMode::Create).unwrap();
    }
    let opened = open_dirs(&hardware).unwrap();
    assert_eq!(opened[1].1.partitions, [partition()]);
    let exists = |suffix| hardware.mount().exists(Path::new(&directory(suffix)));
    assert!(exists("") && exists(".aside") && !exists(".copied"));
}

/// Returns a world whose log has records, and a copy of it that lacks only the last ones.
fn nearly_copied() -> (World, LogCopy) {
    let mut world = World::new(1);
    (0..15).for_each(|_| world.append().unwrap());
    world.sync().unwrap();
    let copy = world.copy_in_use().unwrap();
    (world, copy)
}

#[test]
fn a_log_that_can_t_move_stays_in_use_and_loses_nothing() {
    type Fault = fn(&World);
    let faults: [(&str, Fault); 4] = [
        ("syncs of the copy fail", |world| world.hardware.fail_syncs(Some(".copying"))),
        ("writes to the copy fail", |world| world.hardware.fail_writes(Some(".copying"))),
        ("the disk is full", |world| world.hardware.set_capacity(world.hardware.used_bytes())),
        ("the target went offline", |world| world.dirs[1].status().take_offline("a test")),
    ];
    for (name, fault) in faults {
        let (mut world, copy) = nearly_copied();
        fault(&world);
        assert!(world.finish(copy).is_err(), "{name}");
        assert_eq!(world.dirs[0].status().offline_reason(), None, "{name}");
        world.hardware.set_capacity(u64::MAX);
        world.append().unwrap();
        world.sync().unwrap();
        assert_eq!(world.durable, world.values.len(), "{name}");
        world.crash(Crash::PowerLosingAll, 2);
        assert_eq!(world.place, 0, "{name}");
    }
}

/// On a full disk, a new leader epoch may wait to be written, and then nothing can be synced.
#[test]
fn a_log_that_can_t_be_closed_on_a_full_disk_does_not_take_its_data_dir_offline() {
    let (mut world, copy) = nearly_copied();
    world.append().unwrap();
    world.hardware.set_capacity(world.hardware.used_bytes());
    world.epoch = world.epoch.next();
    world.log.begin_epoch(world.epoch).unwrap();
    assert!(world.finish(copy).is_err());
    assert_eq!(world.dirs[0].status().offline_reason(), None);
    world.hardware.set_capacity(u64::MAX);
    world.append().unwrap();
    world.sync().unwrap();
    world.crash(Crash::PowerLosingAll, 2);
}

#[test]
fn a_log_whose_files_were_removed_keeps_the_open_ones_from_which_they_are_restored() {
    let (mut world, copy) = nearly_copied();
    let directory = world.dirs[0].partition_path(partition());
    world.hardware.empty_directories(|dir| dir == directory);
    assert!(world.finish(copy).is_err());
    let end = world.log.end_offset();
    let lost = world.log.restore_files().unwrap().lost;
    assert!(lost.iter().all(|range| range.end < end), "the file that was written to is whole: {lost:?}");
    assert_eq!(world.log.end_offset(), end);
}

/// With a failed sync of a data directory, nothing tells which names the disk has.
#[test]
fn after_a_failed_sync_of_a_data_dir_the_next_start_finds_one_copy_with_all_records() {
    for (failing, crash) in [("/a", Crash::Process), ("/b", Crash::Process), ("/a", Crash::Power), ("/b", Crash::Power)]
    {
        let (mut world, copy) = nearly_copied();
        world.hardware.fail_dir_syncs(Some(Path::new(failing)));
        assert!(world.finish(copy).is_err());
        let offline = world.dirs.iter().map(|dir| dir.status().offline_reason().is_some());
        assert!(offline.eq(PATHS.map(|path| path == failing)));
        world.hardware.fail_dir_syncs(None);
        world.durable = world.values.len();
        world.crash(crash, 2);
        world.crash(Crash::PowerLosingAll, 3);
    }
}

#[test]
fn a_segment_that_is_repaired_after_it_was_copied_is_copied_again() {
    let mut world = World::new(1);
    (0..15).for_each(|_| world.append().unwrap());
    world.sync().unwrap();
    let good = read_all(&world.log);
    let directory = world.dirs[0].partition_path(partition());
    world.hardware.flip_bit(&directory.join(format!("{:020}.log", 0)), 100, 0).unwrap();
    let mut copy = world.copy_in_use().unwrap();
    let first = CorruptRange { start: Offset::ZERO, end: good[0].header().next_offset() };
    world.log.note_corruption(first);
    let repaired = block_on(world.log.begin_repair(first).unwrap().run(good[..1].to_vec())).unwrap();
    assert!(world.log.finish_repair(repaired));
    world.copy_piece(&mut copy, 5000).unwrap();
    world.finish(copy).unwrap();
    assert!(read_all(&world.log)[0] == good[0]);
}

#[test]
fn a_copy_can_t_be_finished_while_much_of_the_log_was_rewritten() {
    let (mut world, mut copy) = nearly_copied();
    let progress = copy.update(&world.log.copy_source());
    assert!(progress.can_be_finished, "{progress:?}");
    world.truncate(1).unwrap();
    (0..60).for_each(|_| world.append().unwrap());
    let progress = copy.update(&world.log.copy_source());
    assert!(!progress.can_be_finished && !progress.is_nearly_complete, "{progress:?}");
}

#[derive(Debug, Clone)]
enum Op {
    Append(u8),
    Sync,
    /// Truncates the log to a part of it in 256ths.
    Truncate(u8),
    /// Deletes the oldest records, up to a part of the log in 256ths.
    AdvanceStart(u8),
    /// Deletes the whole log, and continues so many offsets after its end.
    Restart(u8),
    NewEpoch,
    Compact,
    Copy(u16),
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        4 => (1..8u8).prop_map(Op::Append),
        3 => Just(Op::Sync),
        1 => any::<u8>().prop_map(Op::Truncate),
        1 => any::<u8>().prop_map(Op::AdvanceStart),
        1 => (0..3u8).prop_map(Op::Restart),
        1 => Just(Op::NewEpoch),
        1 => Just(Op::Compact),
        6 => (1..2000u16).prop_map(Op::Copy),
    ]
}

impl World {
    fn apply(&mut self, op: &Op, copy: &mut LogCopy) {
        let start = self.log.start_offset().get();
        let end = self.log.end_offset().get();
        let part_of_log = |part: u8| start + (end - start) * i64::from(part) / 256;
        match *op {
            Op::Append(count) => (0..count).for_each(|_| self.append().unwrap()),
            Op::Sync => self.sync().unwrap(),
            Op::Truncate(part) => self.log.truncate_to(Offset::new(part_of_log(part))).unwrap(),
            Op::AdvanceStart(part) => {
                self.sync().unwrap();
                self.log.advance_start(Offset::new(part_of_log(part))).unwrap();
            }
            Op::Restart(gap) => self.log.restart_at(Offset::new(end + i64::from(gap)), &[]).unwrap(),
            Op::NewEpoch => {
                self.epoch = self.epoch.next();
                self.log.begin_epoch(self.epoch).unwrap();
            }
            Op::Compact => self.compact(),
            Op::Copy(bytes) => self.copy_piece(copy, bytes.into()).unwrap(),
        }
    }

    fn compact(&mut self) {
        let high_watermark = self.log.durable_offset();
        let limits = CompactionLimits { high_watermark, now: NOW, latest: NOW, all_in_sync: true, keys_max: 1 << 10 };
        if let Some(job) = self.log.begin_compaction(limits) {
            let log = &mut self.log;
            let result = block_on(job.run(|rewritten| log.swap_compacted(rewritten), |_| async { Some(Offset::ZERO) }));
            self.log.finish_compaction(&result);
            result.unwrap();
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_copy_has_what_the_log_has_whatever_happened_to_the_log_meanwhile(
        seed in any::<u64>(),
        ops in prop::collection::vec(op(), 1..60),
    ) {
        let mut world = World::new(seed);
        let mut copy = block_on(LogCopy::begin(partition(), Arc::clone(&world.dirs[1]))).unwrap();
        for op in &ops {
            world.apply(op, &mut copy);
        }
        let state = |log: &Log| {
            // A leader begins its epoch again after the log was opened, if it has no record yet.
            let mut epochs = log.epochs().clone();
            epochs.truncate_from(log.end_offset());
            (log.start_offset(), log.end_offset(), epochs, log.producers(), read_all(log))
        };
        // The cache still has records that compaction has removed from the files. After two calls it is empty.
        (0..2).for_each(|_| world.log.age_cache());
        let before = state(&world.log);
        world.finish(copy).unwrap();
        assert!(before == state(&world.log), "the copy differs from the log");
        world.hardware.crash(Crash::PowerLosingAll);
        let (dirs, place) = start(&world.hardware, 2);
        assert_eq!(place, Some(1));
        assert!(before == state(&open_log(&dirs[1])), "the copy differs from the log after a power loss");
    }
}
