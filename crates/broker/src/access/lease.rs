//! The lease under which a broker decides by its users and ACLs.
//!
//! A broker that is paused or cut off misses revocations. So it serves ordinary users only for [`ACCESS_LEASE`] after
//! the active controller, or most brokers, have confirmed that it was not left behind. A revocation waits until the
//! lease of such a broker is over. Nodes and super users need no lease.
//!
//! **Invariant**: a lease counts from the moment at which the broker has asked. The response may have waited in a
//! socket while the broker was paused.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use highwater_metadata::{ACCESS_LEASE, ClusterImage};
use highwater_security::Principal;
use highwater_types::{BrokerId, ErrorCode, RequestError};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::AccessControl;

/// The time for which a new request waits for a lease. A broker that was only paused gets one sooner.
const RENEWAL_WAIT: Duration = Duration::from_secs(1);
const RENEWAL_POLL: Duration = Duration::from_millis(10);

pub(crate) struct AccessLease {
    created: Instant,
    /// The end of the lease, in milliseconds after `created`.
    until_ms: AtomicU64,
    /// When this broker has sent the last ping at which each other broker had it as unfenced.
    vouchers: Mutex<BTreeMap<BrokerId, Instant>>,
}

impl AccessLease {
    pub(super) fn new() -> Self {
        Self { created: Instant::now(), until_ms: AtomicU64::new(0), vouchers: Mutex::default() }
    }

    pub(crate) fn remaining(&self) -> Duration {
        Duration::from_millis(self.until_ms.load(Ordering::Acquire)).saturating_sub(self.created.elapsed())
    }

    /// Notes that this broker was not left behind at the time `asked`.
    pub(crate) fn renew(&self, asked: Instant) {
        let until = asked.saturating_duration_since(self.created) + ACCESS_LEASE;
        self.until_ms.fetch_max(u64::try_from(until.as_millis()).unwrap_or(u64::MAX), Ordering::Release);
    }

    /// Notes that `voucher` has this broker as unfenced, in response to a ping from the time `asked`. This broker must
    /// be unfenced in `image`, because it counts toward the majority itself. It is never a majority alone, because it
    /// can't know whether others have joined.
    pub(crate) fn note_voucher(&self, voucher: BrokerId, asked: Instant, image: &ClusterImage) {
        let mut vouchers = self.vouchers.lock();
        vouchers.insert(voucher, asked);
        vouchers.retain(|id, _| image.broker(*id).is_some());
        let mut times: Vec<Instant> = vouchers.values().copied().collect();
        times.sort_unstable();
        let others_needed = (image.brokers.len() / 2).max(1);
        if let Some(oldest_needed) = times.iter().rev().nth(others_needed - 1) {
            self.renew(*oldest_needed);
        }
    }
}

impl AccessControl {
    pub(crate) fn lease(&self) -> &AccessLease {
        &self.lease
    }

    /// Fails if `user` is subject to ACLs, and those of this broker may be outdated. Clients retry at the error.
    pub fn check_lease(&self, user: &Principal) -> Result<(), RequestError> {
        let is_held = || !self.lease.remaining().is_zero();
        if !self.is_enabled() || is_held() || self.super_users.contains(user) {
            return Ok(());
        }
        let message = format!(
            "this broker has heard neither the active controller nor most brokers for {ACCESS_LEASE:?}, so its users \
             and ACLs may be outdated, and it serves only super users; use another broker"
        );
        Err(RequestError::new(ErrorCode::LeaderNotAvailable, message))
    }

    /// Does the same as [`Self::check_lease`], but first waits a moment for a new lease. Both protocols and the console
    /// call it before each request, because some requests only leave out what the user may not see.
    pub async fn wait_for_lease(&self, user: &Principal) -> Result<(), RequestError> {
        let mut deadline = None;
        while let Err(error) = self.check_lease(user) {
            if Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + RENEWAL_WAIT) {
                return Err(error);
            }
            sleep(RENEWAL_POLL).await;
        }
        Ok(())
    }
}
