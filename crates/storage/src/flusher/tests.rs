use parking_lot::Mutex;
use std::path::Path;

use highwater_record::{BatchBuilder, Compression, split};
use highwater_types::{LeaderEpoch, Offset, PartitionId, TimestampMs, TimestampType, TopicId, TopicPartition};
use tokio::sync::watch;

use super::*;
use crate::disk::sim::{SimDisk, SimLatency};
use crate::{Log, LogConfig, LogOpenOptions};

struct Owner {
    log: Mutex<Log>,
    durable: watch::Sender<Offset>,
    syncs: watch::Sender<usize>,
    failed: watch::Sender<bool>,
    is_awaited: bool,
}

impl Owner {
    fn new(hardware: &SimDisk, index: u32, config: &LogConfig) -> Arc<Self> {
        let partition = TopicPartition::new(TopicId::from_u128(1), PartitionId::new(index));
        let path = format!("/data/{partition}");
        let now = TimestampMs::new(0);
        let opened =
            Log::open(hardware.mount(), Path::new(&path), partition, config.clone(), LogOpenOptions::default(), now);
        let log = Mutex::new(opened.unwrap().0);
        let (durable, syncs, failed) = Default::default();
        Arc::new(Self { log, durable, syncs, failed, is_awaited: true })
    }

    /// Creates a log for whose syncs nobody waits.
    fn without_waiters(hardware: &SimDisk, index: u32) -> Arc<Self> {
        let mut owner = Self::new(hardware, index, &LogConfig::default());
        Arc::get_mut(&mut owner).unwrap().is_awaited = false;
        owner
    }

    fn with<T>(&self, work: impl FnOnce(&mut Log) -> T) -> T {
        work(&mut self.log.lock())
    }

    fn append(&self) -> Offset {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.append(TimestampMs::new(1), None, Some(b"value"), &[]).unwrap();
        let batches = split(builder.build().unwrap()).unwrap();
        let epoch = LeaderEpoch::FIRST;
        let now = TimestampMs::new(0);
        self.with(|log| log.append_leader(&batches, epoch, TimestampType::CreateTime, now)).unwrap().end_offset
    }
}

impl Flushable for Owner {
    fn begin_sync(&self) -> Option<SyncJob> {
        self.with(Log::begin_sync)
    }

    fn begin_journal_sync(&self) -> Option<SyncJob> {
        self.with(Log::begin_journal_sync)
    }

    fn finish_sync(&self, job: SyncJob, result: io::Result<()>) {
        match result {
            Ok(()) => drop(self.durable.send_replace(self.with(|log| log.finish_sync(job)))),
            Err(error) => {
                self.with(|log| log.fail_sync(job, &error));
                self.failed.send_replace(true);
            }
        }
        self.syncs.send_modify(|syncs| *syncs += 1);
    }

    fn is_awaited(&self) -> bool {
        self.is_awaited
    }
}

fn hardware() -> SimDisk {
    let hardware = SimDisk::new(3);
    hardware.mount().create_dir_all(Path::new("/data")).unwrap();
    hardware.set_latency(SimLatency::ssd());
    hardware
}

#[tokio::test(start_paused = true)]
async fn many_appends_share_few_syncs_and_become_durable() {
    let owner = Owner::new(&hardware(), 0, &LogConfig::default());
    let flusher = Flusher::spawn(4);
    let handle = flusher.handle(&owner);
    for _ in 0..20 {
        for _ in 0..10 {
            owner.append();
            handle.request();
        }
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    owner.durable.subscribe().wait_for(|durable| *durable == Offset::new(200)).await.unwrap();
    let syncs = *owner.syncs.borrow();
    assert!((3..=22).contains(&syncs), "{syncs} syncs for 200 appends in 20 ms");
    flusher.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn several_logs_are_synced_in_parallel_up_to_the_limit() {
    let time_of = async |parallel_max| {
        let hardware = hardware();
        let owners: Vec<_> = (0..8).map(|index| Owner::new(&hardware, index, &LogConfig::default())).collect();
        let flusher = Flusher::spawn(parallel_max);
        let began = tokio::time::Instant::now();
        for owner in &owners {
            owner.append();
            flusher.request(owner.clone());
        }
        for owner in &owners {
            owner.durable.subscribe().wait_for(|durable| *durable == Offset::new(1)).await.unwrap();
        }
        flusher.shutdown().await;
        began.elapsed()
    };
    let alone = time_of(1).await;
    let together = time_of(8).await;
    assert!(alone > together * 3, "one at a time {alone:?}, concurrently {together:?}");
}

#[tokio::test(start_paused = true)]
async fn syncs_that_nobody_waits_for_do_not_hold_up_others_and_run_all_the_same() {
    let hardware = hardware();
    let copies: Vec<_> = (1..=12).map(|index| Owner::without_waiters(&hardware, index)).collect();
    let flusher = Flusher::spawn(1);
    for copy in &copies {
        copy.append();
        flusher.request(copy.clone());
    }
    let owner = Owner::new(&hardware, 0, &LogConfig::default());
    owner.append();
    flusher.request(owner.clone());
    owner.durable.subscribe().wait_for(|durable| *durable == Offset::new(1)).await.unwrap();
    let synced = copies.iter().filter(|copy| *copy.durable.borrow() == Offset::new(1)).count();
    assert!(synced < 8, "{synced} of 12 copies were synced before the log that somebody waits for");
    flusher.shutdown().await;
    assert!(copies.iter().all(|copy| *copy.durable.borrow() == Offset::new(1)));
}

#[tokio::test(start_paused = true)]
async fn a_failed_sync_is_reported_and_not_retried() {
    let hardware = hardware();
    let config = LogConfig::default();
    let owner = Owner::new(&hardware, 0, &config);
    let flusher = Flusher::spawn(4);
    let handle = flusher.handle(&owner);
    hardware.fail_syncs(Some(".log"));
    owner.append();
    handle.request();
    owner.failed.subscribe().wait_for(|failed| *failed).await.unwrap();
    hardware.fail_syncs(None);
    for _ in 0..5 {
        handle.request();
        tokio::task::yield_now().await;
    }
    flusher.shutdown().await;
    assert_eq!((*owner.syncs.borrow(), *owner.durable.borrow()), (1, Offset::ZERO));
    assert!(config.status.offline_reason().is_some_and(|why| why.contains("syncing")));
}

#[tokio::test(start_paused = true)]
async fn shutdown_completes_the_requested_syncs() {
    let owner = Owner::new(&hardware(), 0, &LogConfig::default());
    let flusher = Flusher::spawn(1);
    owner.append();
    flusher.handle(&owner).request();
    flusher.shutdown().await;
    assert_eq!(*owner.durable.borrow(), Offset::new(1));
    owner.with(|log| log.flush_and_close(Offset::new(1))).unwrap();
}

#[tokio::test(start_paused = true)]
async fn shutdown_syncs_a_log_again_that_was_requested_during_its_sync() {
    let owner = Owner::new(&hardware(), 0, &LogConfig::default());
    let flusher = Flusher::spawn(1);
    let handle = flusher.handle(&owner);
    owner.append();
    handle.request();
    while !owner.with(|log| log.is_syncing()) {
        tokio::task::yield_now().await;
    }
    owner.append();
    handle.request();
    flusher.shutdown().await;
    assert_eq!(*owner.durable.borrow(), Offset::new(2));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_log_does_not_hold_up_the_flusher() {
    let hardware = hardware();
    let gone = Owner::new(&hardware, 0, &LogConfig::default());
    let owner = Owner::new(&hardware, 1, &LogConfig::default());
    let flusher = Flusher::spawn(1);
    let handle = flusher.handle(&gone);
    gone.append();
    drop(gone);
    handle.request();
    owner.append();
    flusher.handle(&owner).request();
    owner.durable.subscribe().wait_for(|durable| *durable == Offset::new(1)).await.unwrap();
    flusher.shutdown().await;
}
