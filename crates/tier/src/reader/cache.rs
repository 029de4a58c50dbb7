//! A cache of what is read from the bucket, with a limit on its memory that includes the reads in flight.
//!
//! A read runs in a task of its own. So one that outlasts a consumer's fetch goes on, and serves the next fetch
//! (KIP-1018).
//!
//! A new entry evicts only entries of a lower [`Priority`], and otherwise waits. So with more readers than memory, the
//! readers take turns. With plain LRU, each would evict the blocks of the others before they are used.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use highwater_types::reach::{self, Mark};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::TierError;

/// An entry that nobody has used for so long has the lowest priority. Its reader has probably gone.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// A reader with small fetches has this time to read the rest of an entry. After it, readers that wait get their turn.
const HOLD_TIME: Duration = Duration::from_secs(2);

/// The rank of an entry for eviction. Entries that are less likely to be used soon are evicted first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// The entry's reader has read past it.
    Passed,
    /// The entry was read ahead, and no reader has asked for it yet.
    Ahead,
    /// A reader has used the entry, and may need it again.
    InUse,
    /// A reader has asked for the entry, and has not got it yet.
    Awaited,
}

/// Reads a value, and returns it with the bytes of memory that it takes.
pub(super) type Load<V> = BoxFuture<'static, Result<(V, u64), TierError>>;

type Outcome<V> = Shared<oneshot::Receiver<Result<V, TierError>>>;

struct Entry<V> {
    outcome: Outcome<V>,
    bytes: u64,
    is_loaded: bool,
    priority: Priority,
    used: Instant,
    /// See [`Cache::hold`].
    held_until: Option<Instant>,
}

impl<V> Entry<V> {
    fn priority_at(&self, now: Instant) -> Priority {
        if now - self.used >= IDLE_MAX {
            Priority::Passed
        } else if self.priority == Priority::InUse && Some(now) < self.held_until {
            Priority::Awaited
        } else {
            self.priority
        }
    }
}

pub(super) struct Cache<K, V> {
    entries: Mutex<BTreeMap<K, Entry<V>>>,
    bytes_max: u64,
    /// Fires when an entry may have become evictable.
    released: Notify,
}

/// Ends [`Priority::Awaited`] when a reader has got the value, or has given up. A fetch gives up immediately if a
/// footer is not in the cache. If that footer stayed awaited, it could keep out those that lead to it, for
/// [`IDLE_MAX`].
struct Asked<'a, K: Ord, V> {
    cache: &'a Cache<K, V>,
    key: &'a K,
}

impl<K: Ord, V> Drop for Asked<'_, K, V> {
    fn drop(&mut self) {
        self.cache.set_priority(self.key, Priority::InUse);
    }
}

impl<K: Ord, V> Cache<K, V> {
    fn set_priority(&self, key: &K, priority: Priority) {
        if let Some(entry) = self.entries.lock().get_mut(key) {
            entry.priority = priority;
        }
        self.released.notify_waiters();
    }
}

impl<K: Ord + Clone + Send + Sync + 'static, V: Clone + Send + Sync + 'static> Cache<K, V> {
    pub fn new(bytes_max: u64) -> Arc<Self> {
        Arc::new(Self { entries: Mutex::default(), bytes_max, released: Notify::new() })
    }

    pub fn bytes(&self) -> u64 {
        self.entries.lock().values().map(|entry| entry.bytes).sum()
    }

    /// Returns a value, and loads it if necessary. `bytes` is its expected size. Errors are not cached.
    pub async fn get(self: &Arc<Self>, key: &K, bytes: u64, load: impl Fn() -> Load<V>) -> Result<V, TierError> {
        let _asked = Asked { cache: self, key };
        self.reserve(key, bytes, load).await
    }

    /// Does the same as [`get`](Self::get), and keeps the value for a reader that is about to call `get`.
    pub async fn reserve(self: &Arc<Self>, key: &K, bytes: u64, load: impl Fn() -> Load<V>) -> Result<V, TierError> {
        loop {
            let mut released = pin!(self.released.notified());
            released.as_mut().enable();
            let Some(outcome) = self.find_or_load(key, bytes, Priority::Awaited, &load) else {
                let _ = tokio::time::timeout(IDLE_MAX / 5, released).await;
                continue;
            };
            // The task of a load ends without a result only when the runtime shuts down, which ends this one too.
            let Ok(result) = outcome.await else { return std::future::pending().await };
            return result;
        }
    }

    /// Begins to load a value if memory is free. Returns whether the value is in the cache or on its way.
    pub fn load_ahead(self: &Arc<Self>, key: &K, bytes: u64, load: impl Fn() -> Load<V>) -> bool {
        self.find_or_load(key, bytes, Priority::Ahead, &load).is_some()
    }

    /// Does the same as [`load_ahead`](Self::load_ahead), and returns the value if it is loaded already.
    pub fn get_ahead(self: &Arc<Self>, key: &K, bytes: u64, load: impl Fn() -> Load<V>) -> Option<V> {
        self.find_or_load(key, bytes, Priority::Ahead, &load)?.now_or_never()?.ok()?.ok()
    }

    /// Notes that a reader has taken a part of a value. The first call keeps the value for [`HOLD_TIME`].
    pub fn hold(&self, key: &K) {
        if let Some(entry) = self.entries.lock().get_mut(key) {
            entry.held_until.get_or_insert(Instant::now() + HOLD_TIME);
            entry.priority = Priority::InUse;
        }
    }

    /// Notes that a reader needs a value no more.
    pub fn pass(&self, key: &K) {
        self.set_priority(key, Priority::Passed);
    }

    /// Returns `None` if the value is not there, and no memory is free for it.
    fn find_or_load(
        self: &Arc<Self>,
        key: &K,
        bytes: u64,
        priority: Priority,
        load: &impl Fn() -> Load<V>,
    ) -> Option<Outcome<V>> {
        let mut entries = self.entries.lock();
        let now = Instant::now();
        if let Some(entry) = entries.get_mut(key) {
            (entry.priority, entry.used) = (entry.priority_at(now).max(priority), now);
            return Some(entry.outcome.clone());
        }
        for victim in self.choose_victims(&entries, bytes, priority, now)? {
            let evicted = entries.remove(&victim);
            let was_in_use = evicted.is_some_and(|entry| entry.priority_at(now) == Priority::InUse);
            reach::mark_if(was_in_use, Mark::UsedCacheEntryEvicted);
        }
        let (sender, receiver) = oneshot::channel();
        let outcome = receiver.shared();
        entries.insert(
            key.clone(),
            Entry { outcome: outcome.clone(), bytes, is_loaded: false, priority, used: now, held_until: None },
        );
        let cache = Arc::clone(self);
        let key = key.clone();
        let load = load();
        tokio::spawn(async move {
            let result = load.await;
            cache.on_loaded(&key, result.as_ref().ok().map(|(_, bytes)| *bytes));
            let _ = sender.send(result.map(|(value, _)| value));
        });
        Some(outcome)
    }

    /// Returns the entries to evict for a new one, or `None` if they would not suffice. A value that is larger than the
    /// whole cache needs all of it.
    fn choose_victims(
        &self,
        entries: &BTreeMap<K, Entry<V>>,
        bytes: u64,
        priority: Priority,
        now: Instant,
    ) -> Option<Vec<K>> {
        let total: u64 = entries.values().map(|entry| entry.bytes).sum();
        let mut excess = (total + bytes.min(self.bytes_max)).saturating_sub(self.bytes_max);
        let mut candidates: Vec<_> = entries
            .iter()
            .filter(|(_, entry)| excess > 0 && entry.is_loaded && entry.priority_at(now) < priority)
            .collect();
        candidates.sort_by_key(|(_, entry)| (entry.priority_at(now), entry.used));
        let mut victims = Vec::new();
        for (key, entry) in candidates {
            if excess == 0 {
                break;
            }
            excess = excess.saturating_sub(entry.bytes);
            victims.push(key.clone());
        }
        (excess == 0).then_some(victims)
    }

    /// `bytes` is `None` if the load has failed.
    fn on_loaded(&self, key: &K, bytes: Option<u64>) {
        let mut entries = self.entries.lock();
        match (bytes, entries.get_mut(key)) {
            (Some(bytes), Some(entry)) => (entry.bytes, entry.is_loaded, entry.used) = (bytes, true, Instant::now()),
            _ => drop(entries.remove(key)),
        }
        self.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_reader_that_gives_up_does_not_keep_others_out() {
        let cache = Cache::new(1);
        let began = Instant::now();
        let load = || async { Ok(((), 1)) }.boxed();
        assert!(cache.get(&1, 1, load).now_or_never().is_none());
        cache.get(&2, 1, load).await.unwrap();
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}
