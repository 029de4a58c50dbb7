//! The jobs that make a log durable. They run outside the log's lock.

use std::collections::VecDeque;
use std::future::ready;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use highwater_types::Offset;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::remove_files;
use super::start::StartWithRemovals;
use crate::disk::{self, Disk, DiskFile, OpenMode};
use crate::journal::{EntryHeader, GroupId, Journal};
use crate::placeholder;
use crate::segment::SealedSegment;

/// Number of files that a sync opens at a time.
const OPENED_AT_ONCE_MAX: usize = 16;
/// Interval at which a sync tries again to open a file while no file descriptor is free. It never stops trying, because
/// a failed sync would end the log. Replicas on other disks take over meanwhile (T58).
const DESCRIPTOR_RETRY_PERIOD: Duration = Duration::from_millis(20);
/// One sync removes segments of about this size, and leaves the others to the following ones. The log's appends wait
/// meanwhile, and a sync that takes seconds counts as a stalled disk.
const REMOVED_BYTES_MAX: u64 = 1 << 30;
/// A segment counts with at least this size.
const REMOVED_SEGMENT_BYTES_MIN: u64 = 4 << 20;

/// The policy for a log's synced records in the operating system's page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PageCacheUse {
    /// The records stay until the system needs the memory. For logs that are read soon.
    #[default]
    Keep,
    /// The records are evicted, so that the next writes reuse their memory. For logs that nobody reads, such as those
    /// of most followers. On virtual machines, memory that was never used before is several times as expensive.
    EvictSynced,
}

/// Segments to be removed once the new log start offset is durable. They are numbered in order, so that a sync job
/// removes only those that were added before it began. Jobs share the list with the log. So a log that is emptied can
/// remove the files itself, and use their names again.
#[derive(Clone, Default)]
pub(super) struct PendingRemovals {
    segments: Arc<Mutex<VecDeque<PendingRemoval>>>,
    pub(super) next: u64,
}

struct PendingRemoval {
    number: u64,
    bytes: u64,
    paths: [PathBuf; 3],
}

impl PendingRemovals {
    pub(super) fn add(&mut self, sealed: &SealedSegment) {
        let removal = PendingRemoval { number: self.next, bytes: sealed.len, paths: sealed.segment.paths() };
        self.segments.lock().push_back(removal);
        self.next += 1;
    }

    /// Returns whether a segment waits whose number is below `before`.
    pub(super) fn has_any(&self, before: u64) -> bool {
        self.segments.lock().front().is_some_and(|first| first.number < before)
    }

    /// Removes segments whose numbers are below `before`, as many as one sync may.
    fn remove_some(&self, disk: &dyn Disk, before: u64) -> io::Result<()> {
        self.remove(disk, before, REMOVED_BYTES_MAX)
    }

    pub(super) fn remove_all(&self, disk: &dyn Disk) -> io::Result<()> {
        self.remove(disk, u64::MAX, u64::MAX)
    }

    fn remove(&self, disk: &dyn Disk, before: u64, mut bytes_left: u64) -> io::Result<()> {
        while bytes_left > 0 {
            // The lock is held during the removal, so that nobody creates a file of the same name in between.
            let mut segments = self.segments.lock();
            let Some(first) = segments.pop_front_if(|first| first.number < before) else { break };
            remove_files(disk, &first.paths)?;
            bytes_left = bytes_left.saturating_sub(first.bytes.max(REMOVED_SEGMENT_BYTES_MIN));
        }
        Ok(())
    }
}

/// Everything that is to be synced. [`Log::begin_sync`](super::Log::begin_sync) returns it. Run it outside the log's
/// lock, and then pass it to [`Log::finish_sync`](super::Log::finish_sync) or
/// [`Log::fail_sync`](super::Log::fail_sync). If a job is dropped instead, the log is never synced again, and nothing
/// more becomes durable.
pub struct SyncJob {
    pub(super) began: Instant,
    /// The log's end offset when the job began.
    pub(super) end: Offset,
    pub(super) work: SyncWork,
}

pub(super) enum SyncWork {
    /// The records are in this group of the journal.
    Journal(Arc<Journal>, GroupId),
    Files(Box<FileSync>),
}

/// A sync of the log's own files, which flushes the log.
pub(super) struct FileSync {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) files: Vec<Arc<dyn DiskFile>>,
    /// Files to open for the sync, and whether each of them must exist. The others may have been removed meanwhile.
    pub(super) paths: Vec<(PathBuf, bool)>,
    pub(super) dirs: Vec<PathBuf>,
    /// The log start offset in the checkpoint, if the job syncs the checkpoint.
    pub(super) start: Option<Offset>,
    /// The log's start when the job began. Checkpoints may state it once the job has succeeded.
    pub(super) next_start: StartWithRemovals,
    pub(super) covers_names: bool,
    /// Removed once the files and their names are durable.
    pub(super) placeholder: Option<PathBuf>,
    pub(super) removals: Option<(PendingRemovals, u64)>,
    pub(super) page_cache: PageCacheUse,
    /// The entry that voids the log's earlier ones, which are needed until the files are synced.
    pub(super) void: Option<(Arc<Journal>, EntryHeader)>,
}

impl SyncJob {
    /// Returns the time at which the log returned this job.
    pub fn began(&self) -> Instant {
        self.began
    }

    /// Makes everything durable. After an error the disk may lack any of the data for good, so the job must not be run
    /// again (T44).
    pub async fn run(&self) -> io::Result<()> {
        match &self.work {
            SyncWork::Journal(journal, group) => journal.commit(*group).await?,
            SyncWork::Files(sync) => {
                sync.run().await?;
                if let Some((journal, group)) = sync.add_void_entry() {
                    journal.commit(group).await?;
                }
            }
        }
        Ok(())
    }
}

impl FileSync {
    /// If the journal has no room, a crash can undo the truncation, as it can before the sync. That is safe (J6).
    fn add_void_entry(&self) -> Option<(&Journal, GroupId)> {
        let (journal, header) = self.void.as_ref()?;
        Some((journal, journal.add(header, &[])?))
    }

    /// Syncs the files, several at a time, and then the directories.
    async fn run(&self) -> io::Result<()> {
        // Only segments are evicted, because the other files are small, and are written again.
        let sync_segment = |file: &Arc<dyn DiskFile>| match self.page_cache {
            PageCacheUse::Keep => Arc::clone(file).sync(),
            PageCacheUse::EvictSynced => Arc::clone(file).sync_and_evict(),
        };
        let mut segments = self.files.as_slice();
        let mut left = self.paths.as_slice();
        while !segments.is_empty() || !left.is_empty() {
            let (paths, later) = left.split_at(left.len().min(OPENED_AT_ONCE_MAX));
            let mut others = Vec::new();
            for (path, must_exist) in paths {
                match with_descriptor(|| ready(self.disk.open(path, OpenMode::ReadWrite))).await {
                    Err(error) if error.kind() == io::ErrorKind::NotFound && !must_exist => {}
                    opened => others.push(opened?),
                }
            }
            let syncs = segments.iter().map(sync_segment).chain(others.into_iter().map(DiskFile::sync));
            try_join_all(syncs.collect::<Vec<_>>()).await?;
            (segments, left) = (&[], later);
        }
        for dir in &self.dirs {
            with_descriptor(|| self.disk.sync_dir(dir)).await?;
        }
        if let Some(path) = &self.placeholder {
            let remove = || {
                let disk = self.disk.clone();
                let path = path.clone();
                async move { disk::run_on(&*self.disk, move || placeholder::remove_durably(&*disk, &path)).await? }
            };
            with_descriptor(remove).await?;
        }
        if let Some((removals, before)) = &self.removals {
            let removals = removals.clone();
            let before = *before;
            let disk = self.disk.clone();
            disk::run_on(&*self.disk, move || removals.remove_some(&*disk, before)).await??;
        }
        Ok(())
    }

    /// Does the same, and blocks. A void entry becomes durable only with the journal's next group.
    ///
    /// If a sync of the file system has covered the job, this only checks that the files exist, and removes segments.
    pub(super) fn run_blocking(&self, is_covered: bool) -> io::Result<()> {
        for (path, _) in self.paths.iter().filter(|(path, must_exist)| *must_exist || self.disk.exists(path)) {
            let file = self.disk.open(path, OpenMode::ReadWrite)?;
            if !is_covered {
                file.sync_blocking()?;
            }
        }
        if !is_covered {
            self.files.iter().try_for_each(|file| file.sync_blocking())?;
            self.dirs.iter().try_for_each(|dir| self.disk.sync_dir_blocking(dir))?;
            self.placeholder.iter().try_for_each(|path| placeholder::remove_durably(&*self.disk, path))?;
        }
        self.add_void_entry();
        match &self.removals {
            Some((removals, before)) => removals.remove_some(&*self.disk, *before),
            None => Ok(()),
        }
    }
}

/// Repeats `step` as long as it fails without a file descriptor.
async fn with_descriptor<T, F: Future<Output = io::Result<T>>>(step: impl Fn() -> F) -> io::Result<T> {
    loop {
        match step().await {
            Err(error) if disk::is_out_of_descriptors(&error) => {}
            result => return result,
        }
        sleep(DESCRIPTOR_RETRY_PERIOD).await;
    }
}
