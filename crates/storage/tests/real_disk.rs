//! Tests of the log on the files of the operating system, in temporary directories.

#![allow(clippy::unwrap_used, reason = "a test")]

use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;

use highwater_record::{Batch, BatchBuilder, Compression, split};
use highwater_storage::{
    DataDir, DataDirError, Disk, Flushable, Flusher, Log, LogConfig, OpenMode, ReadPlan, RealDisk, SyncJob, dump,
};
use highwater_types::{
    BrokerEpoch, BrokerId, DataDirId, LeaderEpoch, Offset, PartitionId, TimestampMs, TimestampType, TopicId,
    TopicPartition,
};
use tokio::sync::watch;

const NOW: TimestampMs = TimestampMs::new(0);

/// Runs each test with this system's own calls, and with the portable ones that macOS uses.
macro_rules! test_on_both_disks {
    ($($test:ident,)*) => {$(
        mod $test {
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn native() {
                super::$test(super::RealDisk::new).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn portable() {
                super::$test(super::RealDisk::portable).await;
            }
        }
    )*};
}

test_on_both_disks! {
    a_log_with_one_record_takes_little_space_and_its_file_says_when_it_was_written,
    appended_batches_can_be_read_after_syncs_and_restarts,
    recovery_cuts_a_torn_tail_that_the_dump_shows,
    concurrent_appends_to_several_logs_become_durable_by_group_commit,
}

fn partition(index: u32) -> TopicPartition {
    TopicPartition::new(TopicId::from_u128(5), PartitionId::new(index))
}

fn batch(bytes: usize) -> Vec<Batch> {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.append(TimestampMs::new(1), Some(b"key"), Some(&vec![b'x'; bytes]), &[]).unwrap();
    split(builder.build().unwrap()).unwrap()
}

fn append(log: &mut Log, bytes: usize) -> Offset {
    log.append_leader(&batch(bytes), LeaderEpoch::FIRST, TimestampType::CreateTime, NOW).unwrap().end_offset
}

fn open_dir(disk: RealDisk, path: &Path) -> (Arc<DataDir>, highwater_storage::OpenedDataDir) {
    DataDir::open(Arc::new(disk), path, BrokerId::new(1), DataDirId::from_u128(1), 1 << 20).unwrap()
}

async fn read_all(log: &Log) -> Vec<Batch> {
    let mut at = log.start_offset();
    let mut all = Vec::new();
    while at < log.end_offset() {
        let bytes = match log.read(at, Offset::MAX, 64 << 10, true).unwrap() {
            ReadPlan::Empty => panic!("nothing at {at}"),
            ReadPlan::Cached(pieces) => pieces.concat().into(),
            ReadPlan::File(read) => read.run().await.unwrap(),
        };
        let batches = split(bytes).unwrap();
        at = batches.last().unwrap().header().next_offset();
        all.extend(batches);
    }
    all
}

/// Thousands of partitions that hold next to nothing must fit on a small disk.
async fn a_log_with_one_record_takes_little_space_and_its_file_says_when_it_was_written(new_disk: fn() -> RealDisk) {
    use std::os::unix::fs::MetadataExt;

    let directory = tempfile::tempdir().unwrap();
    let (dir, _) = open_dir(new_disk(), directory.path());
    let (mut log, _) = dir.open_log(partition(0), LogConfig::default(), NOW).await.unwrap();
    append(&mut log, 5);
    let path = log.dir().join(format!("{:020}.log", 0));
    let allocated = std::fs::metadata(&path).unwrap().blocks() * 512;
    assert!(allocated <= 68 << 10, "{allocated} bytes are taken");
    // Closing the log gives back the space that was reserved. It must not change the time of the last write, because
    // retention may go by it.
    let disk = new_disk();
    let file = disk.open(&path, OpenMode::ReadWrite).unwrap();
    let long_ago = TimestampMs::new(1_000_000_123);
    file.set_modified(long_ago).unwrap();
    log.flush_and_close(log.end_offset()).unwrap();
    assert_eq!(file.modified().unwrap(), Some(long_ago));
    assert!(std::fs::metadata(&path).unwrap().blocks() * 512 <= 4 << 10);
}

async fn appended_batches_can_be_read_after_syncs_and_restarts(new_disk: fn() -> RealDisk) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a/b");
    let config = LogConfig { segment_bytes: 100_000, index_interval_bytes: 4096, ..LogConfig::default() };
    let (dir, opened) = open_dir(new_disk(), &path);
    assert!(opened.created);
    let (mut log, _) = dir.open_log(partition(0), config.clone(), NOW).await.unwrap();
    for index in 0..200 {
        append(&mut log, 100 + index * 37 % 5000);
    }
    let written = read_all(&log).await;
    let job = log.begin_sync().unwrap();
    job.run().await.unwrap();
    assert_eq!(log.finish_sync(job), Offset::new(200));
    log.flush_and_close(Offset::new(200)).unwrap();
    dir.write_clean_marker(BrokerEpoch::new(3)).unwrap();
    drop((log, dir));

    let (dir, opened) = open_dir(new_disk(), &path);
    assert_eq!(opened.was_clean, Some(BrokerEpoch::new(3)));
    let (mut log, report) = dir.open_log(partition(0), config.clone(), NOW).await.unwrap();
    assert!(report.clean && log.segment_count() > 3);
    assert_eq!(read_all(&log).await, written);
    append(&mut log, 50);
    drop((log, dir));

    // The process ends here without closing the log, as after `kill -9`.
    let (dir, opened) = open_dir(new_disk(), &path);
    assert_eq!(opened.was_clean, None);
    let (mut log, report) = dir.open_log(partition(0), config, NOW).await.unwrap();
    assert!(!report.clean && report.corruption.is_empty() && report.cut_bytes == 0, "{report:?}");
    assert_eq!(log.end_offset(), Offset::new(201));
    log.advance_start(Offset::new(150)).unwrap();
    let job = log.begin_sync().unwrap();
    job.run().await.unwrap();
    log.finish_sync(job);
    assert!(read_all(&log).await.len() < 80);
    drop(log);
    dir.delete_partition(partition(0)).await.unwrap();
    assert_eq!(std::fs::read_dir(&path).unwrap().filter(|entry| entry.as_ref().unwrap().path().is_dir()).count(), 0);
}

async fn recovery_cuts_a_torn_tail_that_the_dump_shows(new_disk: fn() -> RealDisk) {
    let directory = tempfile::tempdir().unwrap();
    let (dir, _) = open_dir(new_disk(), directory.path());
    let (mut log, _) = dir.open_log(partition(0), LogConfig::default(), NOW).await.unwrap();
    for _ in 0..10 {
        append(&mut log, 1000);
    }
    let path = log.dir().join("00000000000000000000.log");
    drop((log, dir));
    let bytes = std::fs::read(&path).unwrap();
    std::fs::write(&path, &bytes[..bytes.len() - 5]).unwrap();
    let disk = new_disk();
    let mut items = Vec::new();
    let collect = |item| {
        items.push(item);
        true
    };
    dump::segment(&disk, &path, collect).unwrap();
    assert_eq!(items.len(), 10);
    assert!(matches!(items[9], dump::DumpItem::Bad { fault: highwater_storage::Fault::Cut, .. }), "{:?}", items[9]);

    let (dir, _) = open_dir(new_disk(), directory.path());
    let (log, report) = dir.open_log(partition(0), LogConfig::default(), NOW).await.unwrap();
    assert_eq!((log.end_offset(), report.cut_bytes), (Offset::new(9), bytes.len() as u64 / 10 - 5));
    let directory_dump = dump::directory(&disk, log.dir()).unwrap();
    assert_eq!(directory_dump.segments, [path]);
    assert_eq!(directory_dump.partition, Some(partition(0).to_string()));
}

#[test]
fn a_second_process_can_not_open_the_data_dir() {
    let directory = tempfile::tempdir().unwrap();
    let _first = open_dir(RealDisk::new(), directory.path());
    let second =
        DataDir::open(Arc::new(RealDisk::new()), directory.path(), BrokerId::new(1), DataDirId::from_u128(1), 0);
    assert!(matches!(second, Err(DataDirError::Locked { .. })));
}

#[test]
fn truncating_a_file_gives_back_reserved_space() {
    use std::os::unix::fs::MetadataExt;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("f");
    let file = RealDisk::new().open(&path, OpenMode::Create).unwrap();
    file.write_at(0, &[std::io::IoSlice::new(b"abc"), std::io::IoSlice::new(b""), std::io::IoSlice::new(b"def")])
        .unwrap();
    file.allocate(6, 8 << 20).unwrap();
    assert_eq!(file.len().unwrap(), 6);
    file.truncate(6).unwrap();
    assert!(std::fs::metadata(&path).unwrap().blocks() * 512 <= 64 << 10);
    assert_eq!(file.read_at(0, 100).unwrap(), b"abcdef");
    assert_eq!(file.read_at(4, 1).unwrap(), b"e");
}

#[test]
fn a_write_can_have_more_buffers_than_one_system_call_takes() {
    let directory = tempfile::tempdir().unwrap();
    let file = RealDisk::new().open(&directory.path().join("f"), OpenMode::Create).unwrap();
    let pieces: Vec<Vec<u8>> = (0..3000_u32).map(|index| index.to_be_bytes().to_vec()).collect();
    let slices: Vec<_> = pieces.iter().map(|piece| std::io::IoSlice::new(piece)).collect();
    file.write_at(10, &slices).unwrap();
    assert_eq!(file.read_at(10, 20_000).unwrap(), pieces.concat());
}

struct Owner {
    log: Mutex<Log>,
    durable: watch::Sender<Offset>,
}

impl Flushable for Owner {
    fn begin_sync(&self) -> Option<SyncJob> {
        self.log.lock().begin_sync()
    }
    fn begin_journal_sync(&self) -> Option<SyncJob> {
        self.log.lock().begin_journal_sync()
    }

    fn finish_sync(&self, job: SyncJob, result: std::io::Result<()>) {
        result.unwrap();
        let durable = self.log.lock().finish_sync(job);
        self.durable.send_replace(durable);
    }
}

async fn concurrent_appends_to_several_logs_become_durable_by_group_commit(new_disk: fn() -> RealDisk) {
    let directory = tempfile::tempdir().unwrap();
    let (dir, _) = open_dir(new_disk(), directory.path());
    let flusher = Flusher::spawn(8);
    let mut owners = Vec::new();
    for index in 0..4 {
        let config = LogConfig { segment_bytes: 200_000, ..LogConfig::default() };
        let (log, _) = dir.open_log(partition(index), config, NOW).await.unwrap();
        owners.push(Arc::new(Owner { log: Mutex::new(log), durable: watch::Sender::default() }));
    }
    let mut tasks = Vec::new();
    for task in 0..8 {
        let owner = owners[task % 4].clone();
        let handle = flusher.handle(&owner);
        tasks.push(tokio::spawn(async move {
            for _ in 0..100 {
                let end = append(&mut owner.log.lock(), 1000);
                handle.request();
                owner.durable.subscribe().wait_for(|durable| *durable >= end).await.unwrap();
            }
        }));
    }
    for task in tasks {
        tokio::time::timeout(std::time::Duration::from_secs(60), task).await.unwrap().unwrap();
    }
    flusher.shutdown().await;
    for owner in owners {
        let mut log = owner.log.lock();
        assert_eq!((log.end_offset(), log.durable_offset()), (Offset::new(200), Offset::new(200)));
        log.flush_and_close(Offset::new(200)).unwrap();
    }
}

/// Temporary directories are on a local file system, where a lock identifies a file.
#[test]
#[cfg(target_os = "linux")]
fn the_lock_of_a_copied_directory_has_another_identity() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::new();
    let identity = |name: &str| disk.lock(&dir.path().join(name)).unwrap().identity();
    let first = identity("lock");
    assert!(first.is_some());
    assert_eq!(identity("lock"), first, "the next process has the same one");
    std::fs::copy(dir.path().join("lock"), dir.path().join("copy")).unwrap();
    assert_ne!(identity("copy"), first);
}

#[test]
fn a_portable_lock_is_exclusive_but_has_no_identity() {
    let dir = tempfile::tempdir().unwrap();
    let lock = || RealDisk::portable().lock(&dir.path().join("lock"));
    let held = lock().unwrap();
    assert_eq!(held.identity(), None);
    assert!(lock().is_err());
}

#[tokio::test]
async fn other_work_does_not_wait_for_replays() {
    let disk = RealDisk::new();
    let device = Arc::new(tokio::sync::RwLock::new(()));
    let busy = device.write().await;
    let replay =
        |device: Arc<tokio::sync::RwLock<()>>| disk.execute_replay(Box::new(move || drop(device.blocking_read())));
    let replays: Vec<_> = (0..32).map(|_| replay(Arc::clone(&device))).collect();
    highwater_storage::run_on(&disk, || ()).await.unwrap();
    drop(busy);
    futures::future::join_all(replays).await;
}
