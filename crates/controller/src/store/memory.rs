//! A store in memory that loses unsynced writes at a simulated crash.

use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::watch;

use super::{MetaOp, MetaStore, StoreError, Stored};

/// A store for simulations and tests. A sync takes `sync_time` of `tokio::time`. [`MemStore::crash`] restores
/// the state after the last finished sync, or after one of the writes since then.
pub struct MemStore {
    sync_time: Duration,
    state: Mutex<MemStoreState>,
    stalled: watch::Sender<bool>,
}

#[derive(Default)]
struct MemStoreState {
    durable: Stored,
    /// The copy that [`MemStore::keep_copy`] made.
    copy: Option<Stored>,
    /// Writes that are submitted and not synced, oldest first. A crash keeps or loses each of them as a whole.
    pending: VecDeque<Vec<MetaOp>>,
    /// The number of writes that were ever submitted.
    submitted: u64,
    /// The number of crashes so far. A sync that began before a crash must not count after it.
    crashes: u64,
    /// All writes fail; see [`MemStore::fail_writes`].
    broken: bool,
    /// The number of writes that are still accepted before the process ends; see [`MemStore::end_life_after`].
    writes_left: Option<u64>,
    /// The process has tried to write once more after that.
    has_ended: bool,
}

impl MemStore {
    pub fn new(sync_time: Duration) -> Self {
        Self { sync_time, state: Mutex::default(), stalled: watch::Sender::new(false) }
    }

    /// Simulates a crash of the process. The first `kept` of the unsynced writes are on disk all the same, and
    /// the others are lost. Writes in progress fail. The store can be used again immediately, by the next process.
    pub fn crash(&self, kept: usize) {
        let mut state = self.lock();
        let kept = kept.min(state.pending.len());
        state.sync(kept);
        state.pending.clear();
        state.crashes += 1;
        state.broken = false;
        state.writes_left = None;
        state.has_ended = false;
    }

    /// Simulates the end of the process at a certain write: accepts `writes` more, and fails the one after them
    /// and all later ones. [`MemStore::crash`] then decides which unsynced writes are left.
    pub fn end_life_after(&self, writes: u64) {
        self.lock().writes_left = Some(writes);
    }

    /// Returns whether the process has reached that write.
    pub fn is_life_over(&self) -> bool {
        self.lock().has_ended
    }

    /// Returns the number of unsynced writes.
    pub fn unsynced(&self) -> usize {
        self.lock().pending.len()
    }

    /// Simulates a new disk: ends the process and deletes everything that it wrote.
    pub fn wipe(&self) {
        self.crash(0);
        self.lock().durable = Stored::default();
    }

    /// Copies everything that is on disk, as a backup does. Only for a process that has ended.
    pub fn keep_copy(&self) {
        let mut state = self.lock();
        state.copy = Some(state.durable.clone());
    }

    /// Restores the copy that [`MemStore::keep_copy`] made. Only for a process that has ended.
    pub fn put_back(&self) {
        let mut state = self.lock();
        if let Some(copy) = state.copy.take() {
            state.durable = copy;
        }
    }

    /// Makes every write fail, as a disk with I/O errors does. A crash ends this.
    pub fn fail_writes(&self) {
        self.lock().broken = true;
    }

    /// Stops all syncs while `stalled` is true.
    pub fn stall(&self, stalled: bool) {
        self.stalled.send_replace(stalled);
    }

    fn lock(&self) -> MutexGuard<'_, MemStoreState> {
        self.state.lock()
    }
}

impl MemStoreState {
    /// Makes the first `count` unsynced writes durable.
    fn sync(&mut self, count: usize) {
        let synced: Vec<MetaOp> = self.pending.drain(..count).flatten().collect();
        synced.into_iter().for_each(|op| self.durable.apply(op));
    }

    /// Accepts a write, unless the process has ended.
    fn submit(&mut self, ops: Vec<MetaOp>) -> Result<(), StoreError> {
        self.has_ended |= self.writes_left == Some(0);
        if self.has_ended {
            return Err(StoreError::Closed);
        }
        self.writes_left = self.writes_left.map(|writes| writes - 1);
        self.submitted += 1;
        self.pending.push_back(ops);
        Ok(())
    }
}

impl Default for MemStore {
    fn default() -> Self {
        Self::new(Duration::ZERO)
    }
}

#[async_trait]
impl MetaStore for MemStore {
    async fn load(&self) -> Result<Stored, StoreError> {
        let state = self.lock();
        let mut stored = state.durable.clone();
        state.pending.iter().flatten().cloned().for_each(|op| stored.apply(op));
        Ok(stored)
    }

    async fn write(&self, ops: Vec<MetaOp>) -> Result<(), StoreError> {
        let (crashes, position) = {
            let mut state = self.lock();
            if state.broken {
                return Err(StoreError::Failed("simulated I/O error".to_owned()));
            }
            state.submit(ops)?;
            (state.crashes, state.submitted)
        };
        if !self.sync_time.is_zero() {
            tokio::time::sleep(self.sync_time).await;
        }
        // The sender is a part of this store, so this can't fail.
        let _ = self.stalled.subscribe().wait_for(|stalled| !stalled).await;
        let mut state = self.lock();
        if state.crashes != crashes {
            return Err(StoreError::Closed);
        }
        if state.broken {
            return Err(StoreError::Failed("simulated I/O error".to_owned()));
        }
        // Syncs all writes up to this one, except those that a later sync has already covered.
        let synced = state.submitted - state.pending.len() as u64;
        let count = usize::try_from(position.saturating_sub(synced)).unwrap_or(usize::MAX);
        let count = count.min(state.pending.len());
        state.sync(count);
        Ok(())
    }

    fn write_lazily(&self, ops: Vec<MetaOp>) {
        let mut state = self.lock();
        if !state.broken {
            // The next awaited write reports the error.
            let _ = state.submit(ops);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::MetaKey;
    use super::*;

    fn entry(index: u64) -> MetaOp {
        MetaOp::Put(MetaKey::Log(index), Bytes::from(index.to_string()))
    }

    #[tokio::test(start_paused = true)]
    async fn a_crash_keeps_exactly_what_was_synced() {
        let store = MemStore::new(Duration::from_millis(5));
        store.write(vec![entry(1)]).await.unwrap();
        store.write_lazily(vec![entry(2)]);
        store.write(vec![entry(3)]).await.unwrap();
        store.write_lazily(vec![entry(4)]);
        assert_eq!(store.load().await.unwrap().log.len(), 4, "visible before it is durable");

        let late = store.write(vec![entry(5)]);
        let crash = async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            store.crash(0);
        };
        let (late, ()) = tokio::join!(late, crash);
        assert!(late.is_err(), "a write under way at the crash is not acknowledged");
        let kept: Vec<u64> = store.load().await.unwrap().log.into_keys().collect();
        assert_eq!(kept, [1, 2, 3]);
    }

    #[tokio::test]
    async fn a_crash_can_keep_the_first_unsynced_writes_but_never_half_a_write() {
        let store = MemStore::default();
        store.write(vec![entry(1)]).await.unwrap();
        store.write_lazily(vec![entry(2), entry(3)]);
        store.write_lazily(vec![entry(4), entry(5)]);
        assert_eq!(store.unsynced(), 2);
        store.crash(1);
        let kept: Vec<u64> = store.load().await.unwrap().log.into_keys().collect();
        assert_eq!(kept, [1, 2, 3]);
        store.wipe();
        assert_eq!(store.load().await.unwrap(), Stored::default());
    }

    #[tokio::test]
    async fn a_simulated_process_ends_at_the_chosen_write() {
        let store = MemStore::default();
        store.end_life_after(1);
        store.write_lazily(vec![entry(1)]);
        assert!(!store.is_life_over());
        assert!(store.write(vec![entry(2)]).await.is_err());
        assert!(store.is_life_over());
        store.crash(0);
        assert!(!store.is_life_over());
        store.write(vec![entry(3)]).await.unwrap();
        let kept: Vec<u64> = store.load().await.unwrap().log.into_keys().collect();
        assert_eq!(kept, [3], "what was submitted before is as any that was not synced");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_write_is_acknowledged_only_after_the_stall() {
        let store = MemStore::new(Duration::from_millis(1));
        store.stall(true);
        let write = store.write(vec![entry(1)]);
        tokio::pin!(write);
        assert!(tokio::time::timeout(Duration::from_secs(10), &mut write).await.is_err());
        store.stall(false);
        write.await.unwrap();
    }

    #[tokio::test]
    async fn after_a_failed_write_nothing_is_accepted() {
        let store = MemStore::default();
        store.fail_writes();
        assert!(store.write(vec![entry(1)]).await.is_err());
        store.write_lazily(vec![entry(2)]);
        store.crash(0);
        assert!(store.load().await.unwrap().log.is_empty());
    }
}
