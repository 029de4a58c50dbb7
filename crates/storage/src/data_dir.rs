//! A data directory: a configured directory on one disk that holds the directories of partitions.
//!
//! **Invariants**
//! - One process uses it at a time (a lock file).
//! - It belongs to one broker of one cluster, and has an id and a known format version (`meta.json`, see [`meta`]).
//! - It says in which runs of that broker it was unfenced (`runs`, see [`service`]).
//! - It has a [`Journal`] only until its logs are closed.
//! - Its clean-shutdown marker is removed durably before any log changes, but not by a start that is rejected
//!   ([`locked`]).
//! - A partition is deleted by a durable rename first. So after a crash it is there as a whole, or not at all.
//! - A partition that moves between two data directories is there once after a crash ([`copies`]).
//! - A partition's directory without a log is removed at the start. So a log that replaces lost files always has the
//!   [`LogOrigin`] of the run that created it.
//! - Directories that are not known are never touched (T43).

mod conversion;
mod copies;
mod directories;
mod journal;
mod locked;
mod meta;
mod new_logs;
mod removal;
mod retired;
mod scrub;
mod service;
mod together;

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use highwater_types::{BrokerEpoch, BrokerId, DataDirId, LeaderEpoch, TimestampMs, TopicPartition, UnsupportedFormat};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::config::LogConfig;
use crate::disk::{self, Disk, DiskLock, DiskSpace, FileId};
use crate::error::OpenError;
use crate::journal::Journal;
use crate::log::{Log, LogOpenOptions};
use crate::log_directory::{self, DirectoryOwner, LogOrigin};
use crate::placeholder::Placeholder;
use crate::recovery::RecoveryReport;
use crate::slot_file::SlotFile;
use crate::status::DirStatus;
use directories::Directories;
use meta::DataDirMeta;
use removal::quarantine_directory;
use service::Runs;

pub use conversion::check_format;
pub use copies::finish_interrupted_copies;
pub(crate) use copies::{AdoptError, remove_directory};
pub use locked::LockedDataDir;
pub use meta::give_clones_new_ids;
pub use new_logs::NewLog;
pub use scrub::ScrubProgress;

const LOCK_FILE: &str = "lock";
const META_FILE: &str = "meta.json";
const CLEAN_FILE: &str = "clean-shutdown.json";
const RUNS_FILE: &str = "runs";
const DELETED_SUFFIX: &str = ".deleted";
const QUARANTINE_SUFFIX: &str = ".aside";
const SMALL_FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, Serialize, Deserialize)]
/// The content of the clean-shutdown marker: the run of the broker that closed the data directory.
struct CleanShutdown {
    broker_epoch: BrokerEpoch,
}

/// Why a data directory can't be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("can't use the data directory {path}: {source}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("the data directory {path} is in use by another process", path = path.display())]
    Locked { path: PathBuf },
    #[error(
        "the data directory {path} belongs to {found}, not to {expected}; point data_dirs elsewhere",
        path = path.display()
    )]
    Foreign { path: PathBuf, expected: String, found: String },
    #[error("the data directory {path} {format}", path = path.display())]
    Format { path: PathBuf, format: UnsupportedFormat },
    #[error("{path} can't be read: {what}", path = path.display())]
    Corrupt { path: PathBuf, what: String },
    #[error("the data directory {path} is offline: {why}", path = path.display())]
    Offline { path: PathBuf, why: Arc<str> },
    #[error("the log {partition} in {path} is not closed, and needs the journal", path = path.display())]
    JournalInUse { path: PathBuf, partition: TopicPartition },
}

/// The state in which a data directory was found when it was opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenedDataDir {
    /// The broker epoch of the run that closed the data directory cleanly. `None` after an unclean stop, and for a new
    /// data directory.
    pub was_clean: Option<BrokerEpoch>,
    /// The partitions that have a log in the data directory.
    pub partitions: Vec<TopicPartition>,
    /// Partitions with a complete copy from another data directory, which may still have the original. They become a
    /// part of `partitions` by [`finish_interrupted_copies`].
    pub copied: Vec<TopicPartition>,
    /// The data directory was created just now.
    pub created: bool,
}

/// An open data directory.
pub struct DataDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    meta: Mutex<DataDirMeta>,
    /// The id in `meta`. Its readers must not wait for that lock, which is held during fsyncs.
    id: Mutex<DataDirId>,
    status: Arc<DirStatus>,
    journal: Arc<Journal>,
    reserve_bytes: u64,
    /// The data directory was closed cleanly before this run.
    was_clean: bool,
    /// The identity of the directory that was opened. It shows whether another one was mounted over it since.
    file_id: Option<FileId>,
    runs: Mutex<(SlotFile, Runs)>,
    /// The broker epoch of the current run, once it is known.
    current_run: OnceLock<BrokerEpoch>,
    /// The directories that were quarantined, in this run or an earlier one.
    quarantined: Mutex<BTreeSet<PathBuf>>,
    origins_at_start: BTreeMap<TopicPartition, LogOrigin>,
    /// The placeholders that were found or created. An open log removes its own from the disk, but not from here.
    placeholders: Mutex<BTreeMap<TopicPartition, Placeholder>>,
    scrub: Mutex<Option<ScrubProgress>>,
    /// The logs that [`DataDir::begin_opening`] has synced, and that were not opened since.
    synced: Mutex<BTreeSet<TopicPartition>>,
    /// The permits to delete a log's directory.
    deletions: Semaphore,
    /// `None` once the lock was released.
    lock: Mutex<Option<Box<dyn DiskLock>>>,
}

impl DataDir {
    /// Locks and opens a single data directory: see [`LockedDataDir::lock`] and [`DataDir::open_locked`].
    pub fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        broker: BrokerId,
        new_id: DataDirId,
        reserve_bytes: u64,
    ) -> Result<(Arc<Self>, OpenedDataDir), DataDirError> {
        Self::open_locked(LockedDataDir::lock(disk, path, broker)?, new_id, reserve_bytes)
    }

    /// Opens, converts or creates the data directory, and removes its clean-shutdown marker. A new one gets `new_id`,
    /// which must be random. Appends are rejected while less than `reserve_bytes` are free. Blocks, so call it at
    /// start-up.
    pub fn open_locked(
        locked: LockedDataDir,
        new_id: DataDirId,
        reserve_bytes: u64,
    ) -> Result<(Arc<Self>, OpenedDataDir), DataDirError> {
        let LockedDataDir { disk, path, broker, lock, meta, runs, was_clean } = locked;
        let path = path.as_path();
        let io = |source| DataDirError::Io { path: path.to_owned(), source };
        let file_id = disk.file_id(path).map_err(io)?;
        let created = meta.is_none();
        let mut meta = meta.map_or_else(|| DataDirMeta::create(&*disk, path, broker, new_id), Ok)?;
        conversion::convert(&*disk, path, &mut meta)?;
        let marker_path = path.join(CLEAN_FILE);
        if disk.exists(&marker_path) {
            disk.remove_file(&marker_path).map_err(io)?;
            disk.sync_dir_blocking(path).map_err(io)?;
        }
        let Directories { partitions, copied, quarantined, origins, placeholders } =
            Directories::sort_out(&*disk, path).map_err(io)?;
        let status: Arc<DirStatus> = Arc::default();
        let previous_journal = journal::read_previous(&*disk, path).map_err(io)?;
        // A log that has moved here is used before its new name is durable.
        let journal = Journal::new(Arc::clone(&status), previous_journal, partitions.iter().chain(&copied).copied());
        let this = Self {
            scrub: Mutex::new(scrub::load_progress(&*disk, path)),
            disk,
            path: path.to_owned(),
            id: Mutex::new(meta.data_dir_id),
            meta: Mutex::new(meta),
            journal: Arc::new(journal),
            status,
            reserve_bytes,
            was_clean: was_clean.is_some(),
            file_id,
            runs: Mutex::new(runs),
            current_run: OnceLock::new(),
            quarantined: Mutex::new(quarantined),
            origins_at_start: origins,
            placeholders: Mutex::new(placeholders),
            synced: Mutex::default(),
            deletions: Semaphore::new(removal::DELETED_AT_ONCE_MAX),
            lock: Mutex::new(Some(lock)),
        };
        this.refresh_space().map_err(io)?;
        // From the start, so that the replicas here do not lead before anybody has looked at the disk again.
        this.status.set_short_of_space(this.status.is_full());
        Ok((Arc::new(this), OpenedDataDir { was_clean, partitions, copied, created }))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }
    /// The health of the data directory, which its logs share.
    pub fn status(&self) -> &Arc<DirStatus> {
        &self.status
    }

    /// Returns the last run in which this data directory was in use. `served` is the last run in which the broker
    /// itself was unfenced.
    pub fn last_in_use(&self, served: BrokerEpoch) -> BrokerEpoch {
        self.runs.lock().1.last_in_use(served)
    }

    /// Returns the last run of the broker that was written down in this data directory.
    fn latest_run(&self) -> BrokerEpoch {
        self.runs.lock().1.latest()
    }

    /// Notes durably that the broker is about to be unfenced with this data directory, in `run`. `served` is the last
    /// run in which it was unfenced before. Call this once, before the controllers hear that the broker is ready. It
    /// needs no disk space. Blocks.
    pub fn begin_run(&self, run: BrokerEpoch, served: BrokerEpoch) -> Result<(), DataDirError> {
        let _ = self.current_run.set(run);
        let mut runs = self.runs.lock();
        let next = runs.1.with_next_run(run, served);
        let io = |source| DataDirError::Io { path: self.path.join(RUNS_FILE), source };
        let bytes = serde_json::to_vec(&next).map_err(|error| io(error.into()))?;
        runs.0.replace(&bytes).map_err(io)?;
        runs.1 = next;
        Ok(())
    }

    /// The identity of the lock: see [`DiskLock::identity`].
    pub fn lock_identity(&self) -> Option<String> {
        self.lock.lock().as_ref()?.identity()
    }

    /// Writes the clean-shutdown marker durably. Call this only after every log was flushed and closed. Blocks.
    pub fn write_clean_marker(&self, broker_epoch: BrokerEpoch) -> Result<(), DataDirError> {
        self.check_online()?;
        write_json(&*self.disk, &self.path.join(CLEAN_FILE), &CleanShutdown { broker_epoch })
    }

    /// Releases the lock, so that another owner can open the data directory, even while somebody still refers to this
    /// one. Nothing may be written through this one any more.
    pub fn release(&self) {
        self.lock.lock().take();
    }

    fn check_online(&self) -> Result<(), DataDirError> {
        match self.status.offline_reason() {
            Some(why) => Err(DataDirError::Offline { path: self.path.clone(), why }),
            None => Ok(()),
        }
    }

    /// Looks up how much space is free. Call this about once a second, so that appends are accepted again once there is
    /// space (T46).
    pub fn refresh_space(&self) -> io::Result<()> {
        let DiskSpace { available, total, .. } = self.disk.space(&self.path)?;
        let headroom = i64::try_from(available).unwrap_or(i64::MAX) - i64::try_from(self.reserve_bytes).unwrap_or(0);
        self.status.set_headroom(headroom.min(i64::MAX - 1));
        self.status.set_space(available, total);
        Ok(())
    }

    /// Takes the data directory offline if its path leads to another directory, or to none. Then the directory was
    /// removed, its disk was unmounted, or another disk was mounted over it. Whatever was written there would not be
    /// found again.
    pub fn check_place(&self) -> io::Result<()> {
        if self.file_id.is_some() && self.disk.file_id(&self.path)? != self.file_id {
            let path = self.path.display();
            self.status.take_offline(&format!(
                "{path} is no longer the directory that was opened: it was removed or unmounted"
            ));
        }
        Ok(())
    }

    pub fn partition_path(&self, partition: TopicPartition) -> PathBuf {
        self.path.join(partition.to_string())
    }

    pub fn has_partition(&self, partition: TopicPartition) -> bool {
        self.placeholder(partition).is_some() || self.disk.exists(&self.partition_path(partition))
    }

    /// Opens or creates a partition's log, as [`DataDir::open_log_in_epoch`] does if no leader epoch is known.
    pub async fn open_log(
        self: &Arc<Self>,
        partition: TopicPartition,
        config: LogConfig,
        now: TimestampMs,
    ) -> Result<(Log, RecoveryReport), OpenError> {
        self.open_log_in_epoch(partition, LeaderEpoch::NONE, config, now).await
    }

    /// Opens or creates a partition's log. A new log stores `leader_epoch` in its [`LogOrigin`]. Recovery runs on the
    /// disk's threads.
    pub async fn open_log_in_epoch(
        self: &Arc<Self>,
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
        config: LogConfig,
        now: TimestampMs,
    ) -> Result<(Log, RecoveryReport), OpenError> {
        let this = self.clone();
        let path = self.partition_path(partition);
        let origin = self.current_run.get().map(|run| LogOrigin { run: *run, leader_epoch });
        let options =
            LogOpenOptions { clean: self.was_clean, origin, is_synced: self.synced.lock().remove(&partition) };
        let opened = disk::run_on(&*self.disk, move || this.open_log_with(partition, config, options, now)).await;
        opened.unwrap_or_else(|source| Err(OpenError::Io { path, source }))
    }

    /// Creates a partition's directory with a durable [`LogOrigin`], ahead of [`DataDir::open_log_in_epoch`]. A
    /// directory that has an origin keeps it.
    pub async fn claim_durably(&self, partition: TopicPartition, leader_epoch: LeaderEpoch) -> Result<(), OpenError> {
        let disk = self.disk.clone();
        let dir = self.partition_path(partition);
        let origin = self.current_run.get().map(|run| LogOrigin { run: *run, leader_epoch });
        let owner = DirectoryOwner { partition, origin };
        let claimed = disk::run_on(&*self.disk, move || log_directory::claim_durably(&*disk, &dir, owner)).await;
        claimed.unwrap_or_else(|source| Err(OpenError::Io { path: self.partition_path(partition), source }))
    }

    /// Opens a log that this process has closed in order a moment ago. Blocks.
    pub(crate) fn open_closed_log(
        &self,
        partition: TopicPartition,
        config: LogConfig,
        now: TimestampMs,
    ) -> Result<Log, OpenError> {
        self.open_log_with(partition, config, LogOpenOptions { clean: true, ..LogOpenOptions::default() }, now)
            .map(|(log, _)| log)
    }

    fn open_log_with(
        &self,
        partition: TopicPartition,
        config: LogConfig,
        options: LogOpenOptions,
        now: TimestampMs,
    ) -> Result<(Log, RecoveryReport), OpenError> {
        let config = self.complete_config(config);
        if let Some(log) = self.open_in_memory(partition, &config) {
            let report = RecoveryReport { origin: log.origin(), ..RecoveryReport::default() };
            return Ok((log, report));
        }
        let path = self.partition_path(partition);
        self.replace_placeholder(partition).map_err(|source| OpenError::Io { path: path.clone(), source })?;
        Log::open(self.disk.clone(), &path, partition, config, options, now)
    }

    fn complete_config(&self, config: LogConfig) -> LogConfig {
        LogConfig { status: self.status.clone(), journal: self.journal.clone(), ..config }
    }

    /// Returns when a partition's directory was created; `None`: not known.
    pub fn origin(&self, partition: TopicPartition) -> Option<LogOrigin> {
        let of_directory = || log_directory::origin(&*self.disk, &self.partition_path(partition), partition).ok()?;
        self.placeholder(partition).map(|placeholder| placeholder.origin).or_else(of_directory)
    }

    /// Returns the same for the directory that the partition had when the data directory was opened. This needs no file
    /// descriptor, and the logs may have taken them all.
    pub fn origin_at_start(&self, partition: TopicPartition) -> Option<LogOrigin> {
        self.origins_at_start.get(&partition).copied()
    }
}

fn read_json<T: for<'de> Deserialize<'de>>(disk: &dyn Disk, path: &Path) -> Result<Option<T>, DataDirError> {
    let bytes = disk::read_small_file(disk, path, SMALL_FILE_BYTES_MAX)
        .map_err(|source| DataDirError::Io { path: path.to_owned(), source })?;
    let corrupt = |error: serde_json::Error| DataDirError::Corrupt { path: path.to_owned(), what: error.to_string() };
    bytes.map(|bytes| serde_json::from_slice(&bytes).map_err(corrupt)).transpose()
}

fn write_json(disk: &dyn Disk, path: &Path, value: &impl Serialize) -> Result<(), DataDirError> {
    let io = |source| DataDirError::Io { path: path.to_owned(), source };
    let bytes = serde_json::to_vec_pretty(value).map_err(|error| io(error.into()))?;
    disk::replace_file(disk, path, &bytes).map_err(io)
}

#[cfg(test)]
mod tests;
