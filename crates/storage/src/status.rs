//! The health of a data directory, which everything in it shares:
//! - whether an I/O error took it offline (T44),
//! - whether its disk has stopped responding (T58),
//! - how much can still be written before the reserved space is touched (T46).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use tokio::sync::watch;

/// The health of one data directory, which its logs share.
pub struct DirStatus {
    offline: watch::Sender<Option<Arc<str>>>,
    stalled: AtomicBool,
    short_of_space: AtomicBool,
    /// The number of bytes that can be written before the reserved space is touched; `i64::MAX`: no limit. Appends
    /// count it down between two looks at the file system, so that a burst can't use up the reserve.
    headroom: AtomicI64,
    /// Free bytes on the disk, at the last look at the file system.
    free: AtomicU64,
    total: AtomicU64,
}

impl Default for DirStatus {
    fn default() -> Self {
        Self {
            offline: watch::Sender::new(None),
            stalled: AtomicBool::new(false),
            short_of_space: AtomicBool::new(false),
            headroom: AtomicI64::new(i64::MAX),
            free: AtomicU64::new(0),
            total: AtomicU64::new(0),
        }
    }
}

impl DirStatus {
    /// Returns whether the data directory is online, responds in time, and is not short of space.
    pub fn is_healthy(&self) -> bool {
        self.offline_reason().is_none() && !self.is_stalled() && !self.is_short_of_space()
    }

    /// Marks the data directory as unusable until the process is restarted. If it is offline already, the first reason
    /// stays.
    pub fn take_offline(&self, why: &str) {
        self.offline.send_if_modified(|reason| {
            let first = reason.is_none();
            if first {
                tracing::error!(why, "the data directory is offline until the broker is restarted");
                *reason = Some(why.into());
            }
            first
        });
    }

    /// Returns why the data directory is offline, if it is.
    pub fn offline_reason(&self) -> Option<Arc<str>> {
        self.offline.borrow().clone()
    }

    /// Returns a receiver that is notified when the data directory goes offline.
    pub fn watch_offline(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.offline.subscribe()
    }

    /// Notes whether the disk has stopped responding to syncs in time ([`crate::StallWatch`]). A stalled data directory
    /// continues where it stopped, unlike one that is offline.
    pub fn set_stalled(&self, stalled: bool) {
        self.stalled.store(stalled, Ordering::Relaxed);
    }

    /// Returns whether the disk does not respond to syncs in time.
    pub fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    /// Returns whether appends have to be rejected because the disk is full.
    pub fn is_full(&self) -> bool {
        self.headroom.load(Ordering::Relaxed) <= 0
    }

    /// Notes whether the disk is full, or was until a short while ago. Returns whether that has changed.
    pub fn set_short_of_space(&self, is_short: bool) -> bool {
        self.short_of_space.swap(is_short, Ordering::Relaxed) != is_short
    }

    /// Returns whether the disk is full, or was until a short while ago. Then replicas on other disks take over where
    /// they can.
    pub fn is_short_of_space(&self) -> bool {
        self.short_of_space.load(Ordering::Relaxed)
    }

    /// The number of bytes that were free on the disk at the last look.
    pub fn free_bytes(&self) -> u64 {
        self.free.load(Ordering::Relaxed)
    }

    /// The size of the disk in bytes, at the last look.
    pub fn total_bytes(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    pub(crate) fn set_space(&self, free: u64, total: u64) {
        self.free.store(free, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
    }

    /// Returns whether `bytes` more fit on the disk without touching its reserve.
    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        i64::try_from(bytes).is_ok_and(|bytes| bytes < self.headroom.load(Ordering::Relaxed))
    }

    pub(crate) fn set_headroom(&self, bytes: i64) {
        self.headroom.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn spend(&self, bytes: u64) {
        if self.headroom.load(Ordering::Relaxed) != i64::MAX {
            self.headroom.fetch_sub(bytes.min(i64::MAX as u64) as i64, Ordering::Relaxed);
        }
    }
}
