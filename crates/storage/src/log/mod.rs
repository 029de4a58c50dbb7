//! The log of one partition.
//!
//! The owner keeps the log in a mutex. No method waits for the device, unless its comment says so. In particular, no
//! fsync runs under the lock (T24): [`Log::begin_sync`] returns a job, the job syncs outside the lock, and
//! [`Log::finish_sync`] takes its result.
//!
//! **Invariants** (the module `invariants` asserts them and more)
//! - start offset <= high watermark <= end offset, and flushed offset <= durable offset <= end offset.
//! - Each record below the durable offset was synced by a job that began after the record was written, and no
//!   truncation removed the record while that job ran. Below the flushed offset the job synced the record's segment,
//!   and above it the [journal](crate::Journal).
//! - Segments are contiguous. Offsets that are missing or corrupt inside them are listed in `corruption`.
//! - After a failed write or sync nothing is written any more (T44).

mod append;
mod arrival;
mod checkpoint;
mod close;
mod compact;
mod copy;
mod corruption;
mod creation;
mod discard;
mod failure;
mod invariants;
mod journaling;
mod lost_bytes;
mod newest;
mod producers;
mod read;
mod repair;
mod restore;
mod retention;
mod salvage;
mod segments;
mod start;
mod sync;
mod sync_job;
mod sync_state;
mod truncate;
mod upload;
mod walk;

pub use append::Appended;
pub use arrival::SegmentArrival;
pub use copy::{CopyEnd, CopyProgress, CopySource, LogCopy};
pub use discard::{DiscardJob, Replacement};
pub use newest::NewestSearch;
pub use read::{BatchLimit, FileRead, ReadPlan, TimestampFound, TimestampSearch, find_in_batch};
pub(crate) use repair::copy_range;
pub use repair::{RepairJob, Repaired};
pub use restore::{LogFiles, RestoredFiles};
pub use retention::{DeletedSegment, DeletionReason};
pub use salvage::{SalvageJob, Salvaged};
pub use sync_job::{PageCacheUse, SyncJob};

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_record::EpochHistory;
use highwater_types::{LeaderEpoch, Offset, TimestampMs, TopicPartition};

use crate::cache::AppendCache;
use crate::checkpoint::CheckpointFile;
use crate::config::LogConfig;
use crate::disk::Disk;
use crate::epoch_file::{EpochFile, EpochRecord};
use crate::error::{AppendError, CorruptRange, OpenError};
use crate::log_directory::{DirectoryOwner, LogOrigin};
use crate::recovery::{self, RecoveryReport};
use crate::segment::{ActiveSegment, SealedSegment};
use compact::CompactionState;
use corruption::Corruption;
use creation::DirectoryState;
use producers::LogProducers;
use segments::Segments;
use start::LogStart;
use sync_state::SyncState;

/// Options for opening a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogOpenOptions {
    /// The data directory was shut down cleanly. If the log's checkpoint also says that the log was closed, the log is
    /// opened without a scan.
    pub clean: bool,
    /// The origin that the log stores if it is created now. `None`: not known yet.
    pub origin: Option<LogOrigin>,
    /// The log's files were synced since they were last written to: see [`crate::DataDir::begin_opening`].
    pub is_synced: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum LogState {
    Open,
    /// [`Log::flush_and_close`] has closed the log.
    Closed,
    /// A write or a sync failed. The page cache may show data that the disk does not have.
    Failed(Arc<str>),
    /// Somebody removed files of the log while it was open: see [`restore`].
    FilesLost(Arc<str>),
}

/// The log of one partition.
pub struct Log {
    disk: Arc<dyn Disk>,
    dir: Arc<Path>,
    partition: TopicPartition,
    /// When the log was created: see [`RecoveryReport::origin`].
    origin: Option<LogOrigin>,
    config: LogConfig,
    segments: Segments,
    start: LogStart,
    sync: SyncState,
    high_watermark: Offset,
    epochs: Arc<EpochHistory>,
    epoch_file: EpochFile,
    checkpoint: CheckpointFile,
    cache: AppendCache,
    page_cache: PageCacheUse,
    corruption: Corruption,
    /// Recovery truncated the log here although intact batches followed: see [`Log::possibly_truncated_at`].
    possibly_truncated_at: Option<Offset>,
    producers: LogProducers,
    compaction: CompactionState,
    /// Bytes that were appended since the last [`Log::checkpoint`].
    bytes_since_checkpoint: u64,
    directory: DirectoryState,
    /// The repair job that is running.
    running_repair: Option<repair::RunningRepair>,
    /// The lowest offset from which on records were truncated or replaced since the last [`Log::copy_source`].
    replaced_from: Option<Offset>,
    /// The arrival of the records from this offset on is not known yet: see [`Log::review_arrivals`].
    unknown_arrival_from: Offset,
    state: LogState,
}

/// A log's state as recovery found it.
pub(crate) struct RecoveredLog {
    pub(crate) sealed: VecDeque<SealedSegment>,
    pub(crate) active: ActiveSegment,
    pub(crate) start: Offset,
    pub(crate) durable: Offset,
    pub(crate) high_watermark: Offset,
    pub(crate) epochs: EpochHistory,
    pub(crate) epoch_file: EpochFile,
    pub(crate) has_unsynced_epochs: bool,
    pub(crate) checkpoint: CheckpointFile,
    pub(crate) corruption: Vec<CorruptRange>,
    pub(crate) possibly_truncated_at: Option<Offset>,
}

impl Log {
    /// Opens the log in `dir`, or creates it. After an unclean stop this scans the log from its recovery point on,
    /// which blocks: call it at start-up, or through [`crate::DataDir::open_log`]. Records above the recovery point
    /// count as durable only after the first sync.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        partition: TopicPartition,
        config: LogConfig,
        options: LogOpenOptions,
        now: TimestampMs,
    ) -> Result<(Self, RecoveryReport), OpenError> {
        let dir: Arc<Path> = dir.into();
        let (recovered, unsynced_indexes, report) = recovery::recover(&*disk, &dir, partition, &config, options)?;
        let directory =
            if report.clean { DirectoryState::Durable } else { DirectoryState::Unsynced { placeholder: None } };
        let owner = DirectoryOwner { partition, origin: report.origin };
        let has_unsynced_epochs = recovered.has_unsynced_epochs;
        let mut log = Self::assemble(disk, dir, owner, config, recovered, directory);
        if has_unsynced_epochs {
            log.sync.add_epochs();
        }
        let active = log.segments.active_mut();
        if active.len > 0 {
            // With `now`, a log that is opened more often than `segment.ms` would never roll, and so never expire.
            active.first_append_at = Some(active.read_first_timestamp().map_or(now, |first| first.min(now)));
        }
        if !report.clean {
            log.mark_unsynced_after_recovery(unsynced_indexes, report.created);
            if report.recovery_point < log.end_offset() {
                // The crash may have lost the times of the files, and recovery may have written to them.
                log.unknown_arrival_from = report.recovery_point;
            }
        }
        log.compaction =
            CompactionState::load(&*log.disk, &log.dir, &log.epochs, (log.end_offset(), report.recovery_point))
                .map_err(|source| OpenError::Io { path: log.dir.to_path_buf(), source })?;
        log.rebuild_producers().map_err(|source| OpenError::Io { path: log.dir.to_path_buf(), source })?;
        if !report.clean {
            log.mark_snapshots_unsynced();
        }
        log.segments.check_contiguous(partition, 0..log.segments.sealed().len());
        log.check_invariants();
        // A log that could not be closed in this run still names the running journal, and keeps its pin.
        if log.checkpoint.names_no_journal() {
            log.config.journal.remove_user(partition);
        }
        Ok((log, report))
    }

    fn assemble(
        disk: Arc<dyn Disk>,
        dir: Arc<Path>,
        owner: DirectoryOwner,
        config: LogConfig,
        recovered: RecoveredLog,
        directory: DirectoryState,
    ) -> Self {
        Self {
            cache: AppendCache::new(config.cache_budget.clone(), recovered.active.end),
            page_cache: PageCacheUse::default(),
            disk,
            dir,
            partition: owner.partition,
            origin: owner.origin,
            config,
            segments: Segments::new(recovered.sealed, recovered.active),
            // After an unclean stop the checkpoint that was read may exist in the page cache only, so the next crash
            // can undo it.
            start: LogStart::new(recovered.start, matches!(directory, DirectoryState::Durable)),
            sync: SyncState::new(recovered.durable, recovered.checkpoint.latest().journal),
            high_watermark: recovered.high_watermark,
            epochs: Arc::new(recovered.epochs),
            epoch_file: recovered.epoch_file,
            checkpoint: recovered.checkpoint,
            corruption: Corruption::new(recovered.corruption),
            possibly_truncated_at: recovered.possibly_truncated_at,
            producers: LogProducers::default(),
            compaction: CompactionState::default(),
            bytes_since_checkpoint: 0,
            directory,
            running_repair: None,
            replaced_from: None,
            unknown_arrival_from: Offset::MAX,
            state: LogState::Open,
        }
    }

    pub fn partition(&self) -> TopicPartition {
        self.partition
    }
    /// When the log was created; `None`: not known.
    pub fn origin(&self) -> Option<LogOrigin> {
        self.origin
    }
    pub fn dir(&self) -> &Path {
        &self.dir
    }
    pub fn config(&self) -> &LogConfig {
        &self.config
    }
    /// The first offset that can be read. Retention and delete-records move it up.
    pub fn start_offset(&self) -> Offset {
        self.start.offset()
    }
    /// After any crash the log starts at this offset or later. So records before it never come back.
    pub fn durable_start_offset(&self) -> Offset {
        self.start.durable()
    }
    /// The log end offset: the offset that the next record gets.
    pub fn end_offset(&self) -> Offset {
        self.segments.active().end
    }
    /// All records below this offset are on the disk, in their segments or in the journal, and so are the names of
    /// their files.
    pub fn durable_offset(&self) -> Offset {
        self.sync.durable()
    }
    /// The high watermark of the last checkpoint or [`Log::note_high_watermark`]. After a restart it is the one that
    /// was written down last, but never beyond the log's end.
    pub fn checkpointed_hw(&self) -> Offset {
        self.high_watermark
    }
    pub fn epochs(&self) -> &EpochHistory {
        &self.epochs
    }
    /// The size of all batches in bytes, without the indexes.
    pub fn size_bytes(&self) -> u64 {
        self.segments.size_bytes()
    }
    pub fn segment_count(&self) -> usize {
        self.segments.sealed().len() + 1
    }
    /// The first corrupt range, if there is any. Repairing, truncation and retention remove ranges from the list.
    pub fn corruption(&self) -> Option<CorruptRange> {
        self.corruption.ranges().first().copied()
    }
    /// All corrupt ranges, in ascending order.
    pub fn corrupt_ranges(&self) -> &[CorruptRange] {
        self.corruption.ranges()
    }
    /// The offset from which this log may lack records, as when recovery has truncated it although intact batches
    /// followed, or has found files missing. `None` if that has not happened.
    ///
    /// Such a truncation may be harmless: writes that were never synced can reach the disk in any order. Or the log has
    /// lost records that were synced and acknowledged. Nothing on the disk tells which (T43). So a possibly truncated
    /// log must not count as a full copy before it is known to have all committed records.
    ///
    /// This mark outlives restarts, until [`Log::clear_possible_truncation`] is called. The module `recovery` has an
    /// example.
    pub fn possibly_truncated_at(&self) -> Option<Offset> {
        self.possibly_truncated_at
    }

    /// Clears the mark of a possible truncation. Call this once the controller knows that the log may lack committed
    /// records.
    pub fn clear_possible_truncation(&mut self) {
        self.checked(|log| log.possibly_truncated_at = None);
    }

    /// Returns whether the log accepts no more writes, because a write or a sync failed or because files were lost.
    pub fn is_failed(&self) -> bool {
        matches!(self.state, LogState::Failed(_) | LogState::FilesLost(_))
    }

    /// Notes a corrupt range that a read from the disk has found ([`crate::ReadError::Corrupt`]), so that it gets
    /// repaired. Logs the range unless it is known, so that several reads of it cause one line.
    pub fn note_corruption(&mut self, range: CorruptRange) {
        self.checked(|log| {
            let range =
                CorruptRange { start: range.start.max(log.start.offset()), end: range.end.min(log.end_offset()) };
            if range.is_empty() {
                return;
            }
            if !log.corruption.covers(range) {
                tracing::warn!(
                    directory = %log.dir.display(), %range,
                    "found corruption in a segment; it will be repaired from another replica if there is one"
                );
            }
            log.corruption.add(range, |offset| log.segments.index_at(offset));
        });
    }

    /// Notes the new high watermark. The next checkpoint stores it, and the recovery point follows it, so that recovery
    /// never truncates what is committed and synced. This is cheap: call it whenever the high watermark moves.
    pub fn note_high_watermark(&mut self, high_watermark: Offset) {
        self.checked(|log| {
            log.high_watermark = high_watermark.clamp(log.start.offset(), log.end_offset());
            log.producers.on_high_watermark(log.high_watermark);
        });
    }

    /// Notes that a leader epoch starts at the end of the log. A new leader calls this before its first append.
    pub fn begin_epoch(&mut self, epoch: LeaderEpoch) -> Result<(), AppendError> {
        self.checked(|log| {
            // This comes first, because a leader goes on after `DiskFull`, and must not do so with a later epoch in its
            // log.
            if let Some(latest) = log.epochs.latest().filter(|latest| *latest > epoch) {
                return Err(AppendError::EpochWentBack { latest, found: epoch });
            }
            log.check_appendable()?;
            log.assign_epoch(epoch, log.end_offset())
        })
    }

    /// Notes that `epoch` starts at offset `start`, unless that epoch is known already. Fails if the log has a newer
    /// epoch.
    fn assign_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), AppendError> {
        if self.epochs.latest() == Some(epoch) {
            return Ok(());
        }
        let latest = self.epochs.latest().unwrap_or(LeaderEpoch::NONE);
        let mut history = EpochHistory::clone(&self.epochs);
        match history.assign(epoch, start) {
            Err(_) => return Err(AppendError::EpochWentBack { latest, found: epoch }),
            Ok(false) => return Ok(()),
            Ok(true) => {}
        }
        match self.append_epoch_record(EpochRecord::Assign(epoch, start)) {
            Ok(()) => self.epochs = Arc::new(history),
            Err(error) => return Err(self.fail_append(error)),
        }
        Ok(())
    }

    /// Truncates or clears the leader epochs in memory, and appends `record`, which says the same, to their file.
    fn change_epochs(&mut self, change: impl FnOnce(&mut EpochHistory) -> bool, record: EpochRecord) -> io::Result<()> {
        let mut history = EpochHistory::clone(&self.epochs);
        if change(&mut history) {
            self.epochs = Arc::new(history);
            self.append_epoch_record(record)?;
        }
        Ok(())
    }

    /// A log without files needs no record, because its file will be created with the whole history.
    fn append_epoch_record(&mut self, record: EpochRecord) -> io::Result<()> {
        if self.is_in_memory() {
            return Ok(());
        }
        self.sync.add_epochs();
        self.epoch_file.append(&*self.disk, record)
    }

    /// Replaces the configuration. The new one applies from the next append on.
    pub fn update_config(&mut self, config: LogConfig) {
        self.checked(|log| {
            log.config = config;
            log.cache.shrink_to(log.config.cache_bytes);
        });
    }

    /// Drops the batches from memory that were there at the previous call. Call this every few seconds, so that an idle
    /// log takes no memory.
    pub fn age_cache(&mut self) {
        self.checked(|log| {
            log.sync.free_batches_before(log.cache.aged_end());
            log.cache.drop_idle(log.end_offset());
            log.producers.undo.shrink();
        });
    }

    /// Seals the active segment and starts a new one, unless the active one is empty. If disk space or file descriptors
    /// run out, this fails and leaves the log unchanged.
    pub(crate) fn roll(&mut self) -> io::Result<()> {
        if self.segments.active().len == 0 {
            return Ok(());
        }
        self.write_first_files()?;
        let sealed = self.segments.active_mut().seal(&*self.disk)?;
        // With this snapshot, the segment can be deleted on a full disk (T30).
        self.write_producer_snapshot()?;
        let next = ActiveSegment::create(&*self.disk, &self.dir, self.segments.active().end)?;
        self.sync.add_file_names();
        self.sync.add_sealed(&sealed, Some(self.segments.active().file.clone()));
        self.segments.roll(sealed, next);
        Ok(())
    }

    /// Removes the files of a segment immediately, without waiting for a sync.
    fn remove_segment(&self, sealed: &SealedSegment) -> io::Result<()> {
        remove_files(&*self.disk, &sealed.segment.paths())
    }
}

/// Removes files. Skips those that do not exist.
pub(crate) fn remove_files(disk: &dyn Disk, paths: &[PathBuf]) -> io::Result<()> {
    for path in paths {
        match disk.remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
