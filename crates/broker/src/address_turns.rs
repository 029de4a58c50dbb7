//! Shares out scarce work between the addresses of clients.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// With more addresses than this, those that neither have a turn nor wait for one are forgotten.
const ADDRESSES_MAX: usize = 1_024;

/// Gives out a fixed number of turns at a time, and one at most to each address.
///
/// Example: a program at 10.0.0.9 tries 10,000 passwords at once. One of them at a time waits for its turn among all
/// addresses, so a client at 10.0.0.1 has its own turn within milliseconds.
pub(crate) struct AddressTurns {
    all: Arc<Semaphore>,
    /// `None` stands for clients whose address is not known.
    by_address: Mutex<BTreeMap<Option<IpAddr>, Arc<Semaphore>>>,
}

/// One turn. Dropping it gives the next client its turn.
pub(crate) struct AddressTurn {
    _of_address: Option<OwnedSemaphorePermit>,
    _of_all: Option<OwnedSemaphorePermit>,
}

impl AddressTurns {
    pub(crate) fn new(turns_max: usize) -> Self {
        Self { all: Arc::new(Semaphore::new(turns_max)), by_address: Mutex::default() }
    }

    /// Waits until a client at `address` has its turn.
    pub(crate) async fn wait_for_turn(&self, address: Option<IpAddr>) -> AddressTurn {
        let of_address = {
            let mut by_address = self.by_address.lock();
            if by_address.len() >= ADDRESSES_MAX {
                // Clients that wait or have their turn hold clones.
                by_address.retain(|_, one| Arc::strong_count(one) > 1);
            }
            Arc::clone(by_address.entry(address).or_insert_with(|| Arc::new(Semaphore::new(1))))
        };
        // The semaphores are never closed, so that acquiring does not fail.
        let of_address = of_address.acquire_owned().await.ok();
        AddressTurn { _of_address: of_address, _of_all: Arc::clone(&self.all).acquire_owned().await.ok() }
    }

    /// Returns the permits for the turns of all addresses.
    #[cfg(test)]
    pub(crate) fn all(&self) -> &Semaphore {
        &self.all
    }
}
