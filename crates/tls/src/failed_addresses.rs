//! Slows down clients whose handshakes fail again and again.
//!
//! librdkafka does not back off while it reaches none of its brokers: it starts over with its bootstrap servers,
//! forgets its backoff with that, and connects every 50 ms. It waits for a handshake, though. The delay has to come
//! before the handshake, because a client that does not trust the server's certificate ends the connection itself.
//!
//! **Invariant**: handshakes wait concurrently. So a client at the same address as a failing one loses
//! [`HANDSHAKE_DELAY`] for each new connection, however many others wait. Open connections lose nothing.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Time for which a handshake waits if one from the same address has failed lately. An authentication failure takes as
/// long.
pub(crate) const HANDSHAKE_DELAY: Duration = Duration::from_millis(100);
/// Time for which a failure counts. A client that waits longer between two attempts needs no delay.
const FAILURE_MEMORY: Duration = Duration::from_secs(1);
/// The most addresses that are remembered. Beyond it, all are forgotten, and each gets one attempt without a delay.
const ADDRESSES_MAX: usize = 4096;

/// The time of the last failed handshake from each address, at one listener.
#[derive(Default)]
pub(crate) struct FailedAddresses(Mutex<BTreeMap<IpAddr, Instant>>);

impl FailedAddresses {
    pub fn note_failure(&self, address: IpAddr, now: Instant) {
        let mut failures = self.0.lock();
        if failures.len() >= ADDRESSES_MAX {
            failures.clear();
        }
        failures.insert(address, now);
    }

    /// Returns whether a handshake from `address` has to wait for [`HANDSHAKE_DELAY`].
    pub fn has_failed_lately(&self, address: IpAddr, now: Instant) -> bool {
        self.0.lock().get(&address).is_some_and(|at| now < *at + FAILURE_MEMORY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_counts_for_its_own_address_and_for_a_moment_and_the_memory_is_bounded() {
        let failed = FailedAddresses::default();
        let now = Instant::now();
        let address = |number: usize| IpAddr::from((number as u32).to_be_bytes());
        failed.note_failure(address(1), now);
        assert!(failed.has_failed_lately(address(1), now + FAILURE_MEMORY / 2));
        assert!(!failed.has_failed_lately(address(1), now + FAILURE_MEMORY));
        assert!(!failed.has_failed_lately(address(2), now));
        (0..2 * ADDRESSES_MAX).for_each(|number| failed.note_failure(address(number), now));
        assert!(failed.0.lock().len() <= ADDRESSES_MAX);
    }
}
