//! Shares a budget of memory among clients, so that no client can keep the others waiting.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Each client can hold this fraction of the budget, whatever the others hold.
const GUARANTEED_FRACTION: usize = 16;

/// A budget of bytes. Each client can hold three quarters of what the others do not hold, and always a sixteenth.
///
/// A client asks for room before it allocates, and is charged afterwards. So the size need not be known beforehand, as
/// in a decompression, and the last allocation can exceed the share.
///
/// Example: the budget is 256 MiB. Alice has no room once she holds 192 MiB. If her last allocation has taken her to
/// 250 MiB, Bob still has room until he holds 16 MiB.
pub struct FairBytes<K>(Arc<Pool<K>>);

struct Pool<K> {
    total: usize,
    held: Mutex<HeldBytes<K>>,
    freed: Notify,
}

struct HeldBytes<K> {
    by_all: usize,
    /// Has only the clients that hold any bytes.
    by_client: BTreeMap<K, usize>,
}

/// One client's share of a [`FairBytes`].
#[derive(Clone)]
pub struct ByteShare<K> {
    pool: Arc<Pool<K>>,
    client: K,
}

/// Bytes that count against a client's share until this is dropped.
pub struct Charge<K: Ord> {
    share: ByteShare<K>,
    bytes: usize,
}

impl<K> FairBytes<K> {
    pub fn new(total: usize) -> Self {
        let held = Mutex::new(HeldBytes { by_all: 0, by_client: BTreeMap::new() });
        Self(Arc::new(Pool { total, held, freed: Notify::new() }))
    }

    /// Returns the bytes that all clients hold.
    pub fn used(&self) -> usize {
        self.0.held.lock().by_all
    }

    pub fn share(&self, client: K) -> ByteShare<K> {
        ByteShare { pool: Arc::clone(&self.0), client }
    }
}

impl<K: Ord + Clone> ByteShare<K> {
    /// Returns whether `bytes` more fit into the share. A client that holds nothing has room for any size.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.has_room_instead(0, bytes)
    }

    /// Returns whether `bytes` fit into the share in place of `replaced` bytes that the client holds.
    fn has_room_instead(&self, replaced: usize, bytes: usize) -> bool {
        let held = self.pool.held.lock();
        let Some(own) = held.by_client.get(&self.client).filter(|own| **own > replaced) else { return true };
        let left_by_others = self.pool.total.saturating_sub(held.by_all - own);
        (own - replaced).saturating_add(bytes) <= (left_by_others / 4 * 3).max(self.pool.total / GUARANTEED_FRACTION)
    }

    /// Returns whether the client holds more than each client can always hold.
    pub fn exceeds_guarantee(&self) -> bool {
        let held = self.pool.held.lock();
        held.by_client.get(&self.client).is_some_and(|own| *own > self.pool.total / GUARANTEED_FRACTION)
    }

    /// Waits until [`has_room`](Self::has_room) is true.
    pub async fn wait_for_room(&self, bytes: usize) {
        loop {
            // This future is woken by each release after its creation, also before its first poll.
            let freed = self.pool.freed.notified();
            if self.has_room(bytes) {
                return;
            }
            freed.await;
        }
    }

    /// Counts `bytes` against the share, also if they do not fit.
    pub fn charge(&self, bytes: usize) -> Charge<K> {
        let mut charge = Charge { share: self.clone(), bytes: 0 };
        charge.resize(bytes);
        charge
    }
}

impl<K: Ord + Clone> Charge<K> {
    /// Changes the charge to `bytes`, also if they do not fit.
    pub fn resize(&mut self, bytes: usize) {
        let Some(more) = bytes.checked_sub(self.bytes).filter(|more| *more > 0) else {
            return self.release(self.bytes - bytes);
        };
        let mut held = self.share.pool.held.lock();
        held.by_all += more;
        *held.by_client.entry(self.share.client.clone()).or_default() += more;
        self.bytes = bytes;
    }

    /// Changes the charge to `bytes` if they fit, and returns whether they do. A client's only charge fits at any size.
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.bytes || self.share.has_room_instead(self.bytes, bytes);
        if fits {
            self.resize(bytes);
        }
        fits
    }
}

impl<K: Ord> Charge<K> {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn release(&mut self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        self.bytes -= bytes;
        let ByteShare { pool, client } = &self.share;
        let mut held = pool.held.lock();
        held.by_all -= bytes;
        match held.by_client.get_mut(client) {
            Some(own) if *own > bytes => *own -= bytes,
            _ => _ = held.by_client.remove(client),
        }
        drop(held);
        pool.freed.notify_waiters();
    }
}

impl<K: Ord + Send + Sync + 'static> Charge<K> {
    /// Returns `bytes`, which keep this charge until they and all their slices are dropped.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(ChargedBytes { bytes, _charge: self })
    }
}

struct ChargedBytes<K: Ord> {
    bytes: Bytes,
    _charge: Charge<K>,
}

impl<K: Ord> AsRef<[u8]> for ChargedBytes<K> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<K: Ord> Drop for Charge<K> {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}

impl<K: Ord> fmt::Debug for Charge<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Charge").field(&self.bytes).finish()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_client_gets_three_quarters_of_what_others_leave() {
        let budget = FairBytes::new(256);
        let (alice, bob) = (budget.share("alice"), budget.share("bob"));
        let _held = (alice.charge(128), bob.charge(1));
        assert!(bob.has_room(95) && !bob.has_room(96));
    }

    #[test]
    fn a_client_that_has_overdrawn_the_budget_leaves_a_sixteenth_to_each_other_one() {
        let budget = FairBytes::new(256);
        let (alice, bob) = (budget.share("alice"), budget.share("bob"));
        let _overdrawn = alice.charge(300);
        assert!(!alice.has_room(0) && bob.has_room(1000));
        let _held = bob.charge(1);
        assert!(bob.has_room(15) && !bob.has_room(16));
    }

    #[test]
    fn a_charge_grows_within_the_share_and_beyond_it_only_alone() {
        let budget = FairBytes::new(256);
        let share = budget.share("alice");
        let (mut growing, other) = (share.charge(100), share.charge(2));
        assert!(growing.try_resize(190) && !growing.try_resize(191));
        drop(other);
        assert!(growing.try_resize(300) && !share.charge(0).try_resize(1));
        assert!(growing.try_resize(7));
        assert_eq!(budget.used(), 7);
    }

    #[test]
    fn a_wait_ends_once_enough_is_released() {
        let budget = FairBytes::new(256);
        let share = budget.share("alice");
        let (small, large) = (share.charge(1), share.charge(200));
        let mut wait = Box::pin(share.wait_for_room(1));
        assert!(wait.as_mut().now_or_never().is_none());
        drop(small);
        assert!(wait.as_mut().now_or_never().is_none());
        drop(large);
        assert!(wait.as_mut().now_or_never().is_some());
        assert!(budget.0.held.lock().by_client.is_empty());
    }
}
