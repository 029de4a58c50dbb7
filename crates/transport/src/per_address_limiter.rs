//! Limits how much expensive work runs at a time, and shares it fairly between the IP addresses of clients.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Once this many addresses are tracked, those that neither have a turn nor wait for one are removed.
const ADDRESSES_MAX: usize = 1_024;

/// Limits how many operations run concurrently, and allows at most one for each address.
///
/// Example: a program at 10.0.0.9 tries 10,000 passwords concurrently. Only one of its attempts at a time is in the
/// queue that all addresses share. So a client at 10.0.0.1 gets its turn within milliseconds.
pub struct PerAddressLimiter {
    all: Arc<Semaphore>,
    /// `None` stands for clients whose address is not known.
    by_address: Mutex<BTreeMap<Option<IpAddr>, Arc<Semaphore>>>,
}

/// A client's permission to do the work. Dropping it gives the next client its turn.
pub struct PerAddressPermit {
    _of_address: Option<OwnedSemaphorePermit>,
    _of_all: Option<OwnedSemaphorePermit>,
}

impl PerAddressLimiter {
    pub fn new(permits_max: usize) -> Self {
        Self { all: Arc::new(Semaphore::new(permits_max)), by_address: Mutex::default() }
    }

    /// Waits until a client at `address` has its turn.
    pub async fn acquire(&self, address: Option<IpAddr>) -> PerAddressPermit {
        let of_address = {
            let mut by_address = self.by_address.lock();
            if by_address.len() >= ADDRESSES_MAX {
                // Each client that waits or has its turn holds a clone of its address's semaphore.
                by_address.retain(|_, one| Arc::strong_count(one) > 1);
            }
            Arc::clone(by_address.entry(address).or_insert_with(|| Arc::new(Semaphore::new(1))))
        };
        // Acquiring can't fail, because the semaphores are never closed.
        let of_address = of_address.acquire_owned().await.ok();
        PerAddressPermit { _of_address: of_address, _of_all: Arc::clone(&self.all).acquire_owned().await.ok() }
    }

    /// Returns the semaphore that all addresses share.
    pub fn all(&self) -> &Semaphore {
        &self.all
    }
}
