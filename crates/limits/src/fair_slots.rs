//! Shares a limited number of slots among clients, so that no client can take all of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// A client gets another slot only while it holds fewer than this many times the number of free slots.
const HELD_PER_FREE: usize = 3;

/// A pool of slots. Each client can take up to three quarters of the slots that other clients do not hold.
///
/// Example: of 1,024 slots, the first client can take 768, a second one 192, and a third one 48.
///
/// Clones share the pool.
#[derive(Debug, Clone)]
pub struct FairSlots<K>(Arc<Mutex<Pool<K>>>);

#[derive(Debug)]
struct Pool<K> {
    free: usize,
    /// The number of slots of each client that has any.
    held: BTreeMap<K, usize>,
}

/// A slot of a [`FairSlots`]. Dropping it frees the slot.
#[derive(Debug)]
pub struct Slot<K: Ord> {
    pool: Arc<Mutex<Pool<K>>>,
    client: K,
}

impl<K: Ord + Clone> FairSlots<K> {
    pub fn new(slots: usize) -> Self {
        Self(Arc::new(Mutex::new(Pool { free: slots, held: BTreeMap::new() })))
    }

    /// Takes a slot for `client`. Returns `None` if no slot is free, or if the client has its share.
    pub fn try_acquire(&self, client: K) -> Option<Slot<K>> {
        let mut pool = self.0.lock();
        let held = pool.held.get(&client).copied().unwrap_or(0);
        if held >= pool.free.saturating_mul(HELD_PER_FREE) {
            return None;
        }
        pool.free -= 1;
        pool.held.insert(client.clone(), held + 1);
        Some(Slot { pool: Arc::clone(&self.0), client })
    }
}

impl<K: Ord> Drop for Slot<K> {
    fn drop(&mut self) {
        let mut pool = self.pool.lock();
        pool.free += 1;
        match pool.held.get_mut(&self.client) {
            Some(held) if *held > 1 => *held -= 1,
            _ => _ = pool.held.remove(&self.client),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_takes_all_it_can_leaves_slots_for_others() {
        let slots = FairSlots::new(1024);
        let take_all = |client| std::iter::from_fn(|| slots.try_acquire(client)).collect::<Vec<_>>();
        let held = ["a", "b", "c"].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [768, 192, 48]);
        drop(held);
        assert!(slots.0.lock().held.is_empty());
        assert_eq!(take_all("b").len(), 768);
    }
}
