//! A simulated disk, in memory. It does what real disks do at the worst moment. It loses what was not synced (data, and
//! names in directories), tears writes, flips bits, fills up, fails, and lies about syncs. Everything follows from a
//! seed: the same calls in the same order have the same result.
//!
//! [`SimDisk`] is the hardware, which survives a crash. [`SimDisk::mount`] returns the disk as one run of a process
//! sees it. A crash makes that unusable, so that the old process can't write to the files of the new one.

mod content;
mod inspect;
mod mount;
mod tree;

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use highwater_types::TimestampMs;
use tokio::sync::watch;

pub use self::inspect::{Discard, DiscardFilter, Files, View};
use self::tree::{FileTree, NodeId};
use super::Disk;

/// How long the simulated device takes. If it takes no time, no tokio timer is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SimLatency {
    /// The shortest and the longest time of a sync. Each time in between is equally likely.
    pub sync: (Duration, Duration),
    /// The shortest and the longest time of a read that has to wait for the device.
    pub read: (Duration, Duration),
}

impl SimLatency {
    /// Returns about the latency of a virtual SSD.
    pub fn ssd() -> Self {
        let micros = Duration::from_micros;
        Self { sync: (micros(150), micros(2_000)), read: (micros(50), micros(400)) }
    }
}

/// What a crash does to data that was not synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// The process dies, and the page cache survives. Nothing is lost.
    Process,
    /// The power is lost. Any of the unsynced data may be missing, or half written.
    Power,
    /// The power is lost, and no unsynced data survives.
    PowerLosingAll,
}

/// The faults that are switched on. A fault with a text hits the files whose path contains that text.
#[derive(Debug, Clone, Default)]
struct Faults {
    fail_syncs: Option<String>,
    /// Syncs of this directory fail. Those of the files in it do not.
    fail_dir_syncs: Option<PathBuf>,
    fail_writes: Option<String>,
    fail_reads: Option<String>,
    lie_about_syncs: bool,
}

/// A small random number generator (SplitMix64), which needs no dependency.
#[derive(Debug, Clone)]
pub(in crate::disk) struct SimRandom(u64);

impl SimRandom {
    pub(in crate::disk) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub(in crate::disk) fn below(&mut self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.next() % bound }
    }

    fn between(&mut self, (low, high): (Duration, Duration)) -> Duration {
        let span = high.saturating_sub(low).as_nanos() as u64;
        low + Duration::from_nanos(self.below(span.saturating_add(1)))
    }
}

struct SimState {
    tree: FileTree,
    /// The content that [`SimDisk::take_away`] or [`SimDisk::keep_copy`] has put aside.
    put_aside: Option<FileTree>,
    random: SimRandom,
    faults: Faults,
    latency: SimLatency,
    /// The number of bytes that all files together may hold.
    capacity: u64,
    /// The number of crashes so far. A mount from before the last one is unusable.
    run: u64,
    locks: Vec<PathBuf>,
    /// The wall clock, for the time at which a file was last written to.
    time: Option<TimestampMs>,
    /// The number of calls that still succeed in this run; `None`: no limit.
    calls_left: Option<u64>,
    syncs: u64,
    /// See [`SimDisk::set_syncs_together`].
    syncs_together: bool,
    bytes_read: u64,
    /// The number of syncs after which the file's pages left the page cache.
    evictions: u64,
    /// The number of files that the current run has open, and the limit.
    open_files: usize,
    open_files_max: usize,
    /// See [`SimDisk::watch_discards`].
    discard_filter: Option<DiscardFilter>,
    discarded: BTreeMap<PathBuf, Files>,
}

/// The simulated hardware. A clone is another handle to the same disk.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<SimState>>,
    stalled: Arc<watch::Sender<bool>>,
}

impl SimDisk {
    /// Creates an empty disk without a size limit and without latency.
    pub fn new(seed: u64) -> Self {
        let state = SimState {
            tree: FileTree::new(),
            put_aside: None,
            random: SimRandom(seed),
            faults: Faults::default(),
            latency: SimLatency::default(),
            capacity: u64::MAX,
            run: 0,
            locks: Vec::new(),
            time: None,
            calls_left: None,
            syncs: 0,
            syncs_together: false,
            bytes_read: 0,
            evictions: 0,
            open_files: 0,
            open_files_max: usize::MAX,
            discard_filter: None,
            discarded: BTreeMap::new(),
        };
        Self { state: Arc::new(Mutex::new(state)), stalled: Arc::new(watch::Sender::new(false)) }
    }

    fn state(&self) -> MutexGuard<'_, SimState> {
        self.state.lock()
    }

    /// Returns the disk as it is seen by a process that starts now.
    pub fn mount(&self) -> Arc<dyn Disk> {
        let run = self.state().run;
        Arc::new(mount::Mount { disk: self.clone(), run })
    }

    /// Ends the current run: all its open files and locks become unusable. `crash` decides what stays on the disk.
    pub fn crash(&self, crash: Crash) {
        let mut state = self.state();
        state.run += 1;
        state.locks.clear();
        state.calls_left = None;
        state.open_files = 0;
        let SimState { tree, random, .. } = &mut *state;
        match crash {
            Crash::Process => {}
            Crash::Power => tree.lose_unsynced(random, false),
            Crash::PowerLosingAll => tree.lose_unsynced(random, true),
        }
    }

    /// Replaces the disk by another, empty one. This ends the current run.
    pub fn replace(&self) {
        self.crash(Crash::Process);
        self.state().tree = FileTree::new();
    }

    /// Replaces the content by an empty disk until [`SimDisk::put_back`], as if the disk were not mounted. The process
    /// that used it must have ended.
    pub fn take_away(&self) {
        let mut state = self.state();
        state.put_aside = Some(std::mem::replace(&mut state.tree, FileTree::new()));
    }

    /// Keeps a copy of the current content, as a backup does. The process that used it must have ended.
    pub fn keep_copy(&self) {
        let mut state = self.state();
        state.put_aside = Some(state.tree.clone());
    }

    /// Restores the content that was last taken away or copied, in place of the current one. The process that used it
    /// must have ended.
    pub fn put_back(&self) {
        let mut state = self.state();
        if let Some(tree) = state.put_aside.take() {
            state.tree = tree;
        }
    }

    /// Removes every file in the selected directories, and leaves the directories, as a cleaner of old files does.
    pub fn empty_directories(&self, directories: impl Fn(&Path) -> bool) {
        self.remove_files(|file| file.parent().is_some_and(&directories));
    }

    /// Removes the selected files.
    pub fn remove_files(&self, is_selected: impl Fn(&Path) -> bool) {
        let mut state = self.state();
        for file in state.tree.files().into_iter().filter(|file| is_selected(file)) {
            // The file was listed just before, so this can't fail.
            let _ = state.tree.remove(&file);
        }
    }

    pub fn set_latency(&self, latency: SimLatency) {
        self.state().latency = latency;
    }

    /// Sets whether the disk can sync the directories of many logs with one call. At first it can't.
    pub fn set_syncs_together(&self, syncs_together: bool) {
        self.state().syncs_together = syncs_together;
    }

    /// Sets the time of the writes from now on. Before the first call, files do not say when they were last written to.
    pub fn set_time(&self, time: TimestampMs) {
        self.state().time = Some(time);
    }

    /// Sets how many bytes all files together may hold. Writes beyond that fail with `StorageFull`.
    pub fn set_capacity(&self, bytes: u64) {
        self.state().capacity = bytes;
    }

    /// Sets how many files a process may have open at a time. Opening another one fails with `EMFILE`.
    pub fn set_open_files_max(&self, files: usize) {
        self.state().open_files_max = files;
    }

    /// Returns the number of files that the current run has open.
    pub fn open_files(&self) -> usize {
        self.state().open_files
    }

    /// Ends the current run after `calls` more calls, wherever that is: all later ones fail. Then call
    /// [`SimDisk::crash`] to decide what is left.
    pub fn end_run_after(&self, calls: u64) {
        self.state().calls_left = Some(calls);
    }

    /// Returns whether the calls are used up that [`SimDisk::end_run_after`] has left to the current run.
    pub fn is_run_over(&self) -> bool {
        self.state().calls_left == Some(0)
    }

    /// Stalls the disk, or ends the stall. Meanwhile nothing returns that waits for the device: syncs, and reads of old
    /// data.
    pub fn stall(&self, stalled: bool) {
        self.stalled.send_replace(stalled);
    }

    /// Waits for as long as the device takes, and until it is not stalled.
    async fn pause(&self, time: Duration) {
        if !time.is_zero() {
            tokio::time::sleep(time).await;
        }
        // This can't fail, because the sender is a part of this disk.
        let _ = self.stalled.subscribe().wait_for(|stalled| !stalled).await;
    }

    /// Lets syncs of files fail whose path contains `path_part`; `None` ends that. What such a sync should have made
    /// durable never becomes durable, even if a later sync succeeds, as on Linux (T44).
    pub fn fail_syncs(&self, path_part: Option<&str>) {
        self.state().faults.fail_syncs = path_part.map(str::to_owned);
    }

    /// Lets syncs of one directory fail, and not those of the files in it; `None` ends that.
    pub fn fail_dir_syncs(&self, dir: Option<&Path>) {
        self.state().faults.fail_dir_syncs = dir.map(Path::to_owned);
    }

    /// Lets writes to files fail whose path contains `path_part`, after a part was written; `None` ends that.
    pub fn fail_writes(&self, path_part: Option<&str>) {
        self.state().faults.fail_writes = path_part.map(str::to_owned);
    }

    /// Lets reads of files fail whose path contains `path_part`; `None` ends that.
    pub fn fail_reads(&self, path_part: Option<&str>) {
        self.state().faults.fail_reads = path_part.map(str::to_owned);
    }

    /// Lets all reads of a file fail that include the position `byte`, as a bad sector does, until that block
    /// is overwritten or freed.
    pub fn make_unreadable(&self, path: &Path, byte: u64) -> io::Result<()> {
        let mut state = self.state();
        let file = state.tree.file_at(path)?;
        state.tree.content(file).bad_bytes.push(byte);
        Ok(())
    }

    /// Lets syncs report success and do nothing. Tests use this to show that they would notice such a disk.
    pub fn lie_about_syncs(&self, lie: bool) {
        self.state().faults.lie_about_syncs = lie;
    }

    /// Flips one bit of a file, in the page cache and on the device.
    pub fn flip_bit(&self, path: &Path, byte: u64, bit: u8) -> io::Result<()> {
        let mut state = self.state();
        let file = state.tree.file_at(path)?;
        state.tree.content(file).flip(byte as usize, bit)
    }

    /// Flips a random bit of a file, and returns the position of its byte. `None` if the file is empty.
    pub fn flip_random_bit(&self, path: &Path) -> io::Result<Option<u64>> {
        let mut state = self.state();
        let file = state.tree.file_at(path)?;
        let len = state.tree.content(file).len();
        if len == 0 {
            return Ok(None);
        }
        let byte = state.random.below(len);
        let bit = state.random.below(8) as u8;
        state.tree.content(file).flip(byte as usize, bit)?;
        Ok(Some(byte))
    }

    /// Returns a random one of `items`, drawn with the disk's own random numbers.
    pub fn one_of<'i, T>(&self, items: &'i [T]) -> Option<&'i T> {
        let index = self.state().random.below(items.len() as u64);
        items.get(index as usize)
    }

    /// Returns the paths of all files, sorted.
    pub fn files(&self) -> Vec<PathBuf> {
        self.state().tree.files()
    }

    /// Returns how many syncs of files have succeeded.
    pub fn sync_count(&self) -> u64 {
        self.state().syncs
    }

    /// Returns after how many syncs the file's pages left the page cache.
    pub fn eviction_count(&self) -> u64 {
        self.state().evictions
    }

    pub fn used_bytes(&self) -> u64 {
        self.state().tree.used_bytes()
    }
}

impl SimState {
    fn check_run(&mut self, run: u64) -> io::Result<()> {
        let is_over = self.calls_left == Some(0);
        self.calls_left = self.calls_left.map(|calls| calls.saturating_sub(1));
        if self.run == run && !is_over {
            Ok(())
        } else {
            Err(io::Error::new(io::ErrorKind::NotConnected, "this run of the process has ended"))
        }
    }

    fn is_hit(fault: &Option<String>, path: &Path) -> bool {
        fault.as_ref().is_some_and(|part| path.to_string_lossy().contains(part.as_str()))
    }

    /// Begins a sync. Returns the number of the last change that it covers, and how long it takes.
    fn begin_sync(&mut self, file: NodeId) -> (u64, Duration) {
        let covered = self.tree.content(file).written();
        (covered, self.random.between(self.latency.sync))
    }

    fn sync_dir(&mut self, path: &Path) -> io::Result<()> {
        if Self::is_hit(&self.faults.fail_syncs, path) || self.faults.fail_dir_syncs.as_deref() == Some(path) {
            return Err(io::Error::other("simulated: the device failed to write"));
        }
        if self.faults.lie_about_syncs { Ok(()) } else { self.tree.sync_dir(path) }
    }

    fn end_sync(&mut self, file: NodeId, path: &Path, covered: u64) -> io::Result<()> {
        if Self::is_hit(&self.faults.fail_syncs, path) {
            self.tree.content(file).mark_lost(covered);
            return Err(io::Error::other("simulated: the device failed to write"));
        }
        if !self.faults.lie_about_syncs {
            self.tree.content(file).persist(covered);
        }
        self.syncs += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
