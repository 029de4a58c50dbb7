//! Limits how much expensive work runs at a time, and shares it fairly between clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Once this many clients are tracked, those that neither have a turn nor wait for one are removed.
const CLIENTS_MAX: usize = 1_024;

/// Limits how many operations run concurrently, in total and for each client. `K` identifies a client.
///
/// Example: each address has one permit, and a program at 10.0.0.9 tries 10,000 passwords concurrently. Only one of its
/// attempts at a time is in the queue that all addresses share. So a client at 10.0.0.1 gets its turn within
/// milliseconds.
pub struct FairLimiter<K> {
    all: Arc<Semaphore>,
    per_client: usize,
    by_client: Mutex<BTreeMap<K, Arc<Semaphore>>>,
}

/// A client's permission to do the work. Dropping it gives the next client its turn.
pub struct FairPermit {
    _of_client: Option<OwnedSemaphorePermit>,
    _of_all: Option<OwnedSemaphorePermit>,
}

impl<K: Ord> FairLimiter<K> {
    /// Creates a limiter with `permits` in total, of which one client can hold or wait for `per_client`.
    pub fn new(permits: usize, per_client: usize) -> Self {
        Self { all: Arc::new(Semaphore::new(permits)), per_client, by_client: Mutex::default() }
    }

    /// Waits until `client` has its turn.
    pub async fn acquire(&self, client: K) -> FairPermit {
        let of_client = {
            let mut by_client = self.by_client.lock();
            if by_client.len() >= CLIENTS_MAX {
                // Each operation that waits or has its turn holds a clone of its client's semaphore.
                by_client.retain(|_, one| Arc::strong_count(one) > 1);
            }
            Arc::clone(by_client.entry(client).or_insert_with(|| Arc::new(Semaphore::new(self.per_client))))
        };
        // Acquiring can't fail, because the semaphores are never closed.
        let of_client = of_client.acquire_owned().await.ok();
        FairPermit { _of_client: of_client, _of_all: Arc::clone(&self.all).acquire_owned().await.ok() }
    }

    /// Returns the semaphore that all clients share.
    pub fn all(&self) -> &Semaphore {
        &self.all
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_client_with_many_operations_leaves_a_turn_for_another() {
        let limiter = FairLimiter::new(2, 1);
        let mut greedy: Vec<_> = (0..10).map(|_| Box::pin(limiter.acquire("greedy"))).collect();
        let running: Vec<_> = greedy.iter_mut().filter_map(|turn| turn.now_or_never()).collect();
        assert_eq!(running.len(), 1);
        assert!(limiter.acquire("other").now_or_never().is_some());
    }
}
