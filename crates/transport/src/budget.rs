//! Budgets for the memory that requests take.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use highwater_limits::{ByteShare, Charge, FairBytes};
use highwater_security::ShareOwner;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of bytes that one permit of a budget stands for.
const PERMIT_BYTES: usize = 1 << 10;
/// The largest size of an ordinary request. Clients send larger ones only if they are configured to.
const ORDINARY_BYTES: usize = 1 << 20;

/// Limits the bytes that requests take in memory. Clones share one budget.
///
/// A request that arrives in pieces takes its share piece by piece ([`grow`](Self::grow)). Beyond their first
/// `ORDINARY_BYTES`, all requests that have not fully arrived can take three quarters of the budget at most. So a
/// few large requests that arrive slowly leave room for ordinary ones (T57).
///
/// Each user has a share of the budget, and of the part for large requests. A request waits for its user's shares
/// before it enters a queue that all users have in common.
///
/// Example: the budget is 256 MiB, and Alice sends a hundred requests of 60 MiB over slow connections. They hold at
/// most 192 MiB, of which 144 MiB are beyond their first MiB. The other 64 MiB are left to other users.
#[derive(Clone)]
pub struct Budget {
    permits: Arc<Semaphore>,
    permits_max: u32,
    /// Permits for the bytes beyond [`ORDINARY_BYTES`] of requests that have not fully arrived.
    large: Arc<Semaphore>,
    large_max: u32,
    /// The users' shares of `permits`, and of `large`.
    by_user: Arc<[FairBytes<ShareOwner>; 2]>,
    /// The single permit of [`overdraft`](Self::overdraft).
    overdraft: Arc<Semaphore>,
    waits: Arc<Waits>,
}

/// The requests that wait in [`Budget::grow`], and the one that did not have to.
#[derive(Default)]
struct Waits {
    /// The number of requests that wait for their user's share.
    for_own_share: AtomicUsize,
    /// The number of requests that fit into their user's share, and wait for the memory of other users.
    for_others: AtomicUsize,
    /// The user who has taken the overdraft last.
    overdrawn_by: Mutex<Option<ShareOwner>>,
}

/// The share of a budget that a request holds while it arrives, and until it gets its response. Dropping it gives it
/// back.
#[derive(Debug, Default)]
pub struct RequestShare {
    /// The size of the request that `permit` stands for.
    bytes: usize,
    permit: Option<OwnedSemaphorePermit>,
    /// The permits for large requests that have not fully arrived.
    while_incomplete: Option<OwnedSemaphorePermit>,
    /// The charges against the user's share. A complete request keeps them, because a client can make it wait for
    /// long, for example behind a JoinGroup request.
    of_user: Vec<Charge<ShareOwner>>,
    /// The charges for `while_incomplete`, against the user's share for large requests.
    of_user_while_incomplete: Vec<Charge<ShareOwner>>,
    /// Set if the request may exceed the budget: see [`Budget::overdraft`].
    overdraft: Option<OwnedSemaphorePermit>,
}

impl RequestShare {
    /// Returns the size to which the request may grow within the budget.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the request may grow to `bytes`.
    pub fn covers(&self, bytes: usize) -> bool {
        bytes <= self.bytes || self.overdraft.is_some()
    }

    /// Adds what the budget has granted in addition.
    pub fn add(&mut self, more: Self) {
        self.bytes = self.bytes.max(more.bytes);
        merge(&mut self.permit, more.permit);
        merge(&mut self.while_incomplete, more.while_incomplete);
        self.of_user.extend(more.of_user);
        self.of_user_while_incomplete.extend(more.of_user_while_incomplete);
        merge(&mut self.overdraft, more.overdraft);
    }

    /// Notes that the whole request has arrived, so that other large ones may begin.
    pub fn complete(&mut self) {
        self.while_incomplete = None;
        self.of_user_while_incomplete.clear();
    }

    /// Passes the share on to the owner of the request's records. They no longer count for their user, who has a quota
    /// for them. So a single user can fill the whole budget with records.
    pub fn take_permit(&mut self) -> Option<OwnedSemaphorePermit> {
        self.of_user.clear();
        self.permit.take()
    }
}

fn merge(to: &mut Option<OwnedSemaphorePermit>, more: Option<OwnedSemaphorePermit>) {
    match (to, more) {
        (Some(permit), Some(more)) => permit.merge(more),
        (to @ None, more) => *to = more,
        (Some(_), None) => {}
    }
}

/// Returns the share of `user` in `pool`, and the bytes of `permits`. Returns `None` if there is nothing to charge.
fn user_share(
    pool: &FairBytes<ShareOwner>,
    user: Option<&ShareOwner>,
    permits: u32,
) -> Option<(ByteShare<ShareOwner>, usize)> {
    user.filter(|_| permits > 0).map(|user| (pool.share(user.clone()), permits as usize * PERMIT_BYTES))
}

/// Counts a request as waiting until this is dropped.
struct WaitingCount<'a>(&'a AtomicUsize);

impl<'a> WaitingCount<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for WaitingCount<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Budget {
    /// Creates a budget of `bytes`.
    pub fn new(bytes: usize) -> Self {
        let permits_max = u32::try_from(bytes / PERMIT_BYTES).unwrap_or(u32::MAX).max(1);
        let large_max = permits_max - permits_max / 4;
        Self {
            permits: Arc::new(Semaphore::new(permits_max as usize)),
            permits_max,
            large: Arc::new(Semaphore::new(large_max as usize)),
            large_max,
            by_user: Arc::new([permits_max, large_max].map(|permits| FairBytes::new(permits as usize * PERMIT_BYTES))),
            overdraft: Arc::new(Semaphore::new(1)),
            waits: Arc::default(),
        }
    }

    /// Returns the number of permits for `bytes`: at least one, and at most all, so that a request larger than the
    /// budget passes when it is alone.
    fn permits_for(&self, bytes: usize) -> u32 {
        u32::try_from(bytes / PERMIT_BYTES + 1).unwrap_or(u32::MAX).min(self.permits_max)
    }

    /// Returns the number of bytes that are taken now.
    pub fn used(&self) -> usize {
        (self.permits_max as usize).saturating_sub(self.permits.available_permits()) * PERMIT_BYTES
    }

    /// Takes a share for `bytes`. Returns `None` if there is no room now.
    pub fn try_acquire(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_many_owned(self.permits_for(bytes)).ok()
    }

    /// Takes what a request of `user` needs in addition when it grows from `had` to `bytes`. Returns `None` if there is
    /// no room now. Without a `user`, no user's share is charged, which is cheaper.
    pub fn try_grow(&self, user: Option<&ShareOwner>, had: usize, bytes: usize) -> Option<RequestShare> {
        let (all, large) = self.permits_to_grow(had, bytes);
        let mut growth = RequestShare { bytes, ..RequestShare::default() };
        let [of_all, of_large] = &*self.by_user;
        if let Some((share, bytes)) = user_share(of_large, user, large) {
            growth.of_user_while_incomplete.push(share.has_room(bytes).then(|| share.charge(bytes))?);
        }
        if let Some((share, bytes)) = user_share(of_all, user, all) {
            growth.of_user.push(share.has_room(bytes).then(|| share.charge(bytes))?);
        }
        growth.while_incomplete = Some(Arc::clone(&self.large).try_acquire_many_owned(large).ok()?);
        growth.permit = Some(Arc::clone(&self.permits).try_acquire_many_owned(all).ok()?);
        Some(growth)
    }

    /// Takes the same as [`try_grow`](Self::try_grow), and waits for room. Several requests that have a share and
    /// need more may wait for each other forever, so the caller must wait for [`overdraft`](Self::overdraft) as
    /// well.
    pub async fn grow(&self, user: Option<&ShareOwner>, had: usize, bytes: usize) -> Option<RequestShare> {
        let for_own_share = WaitingCount::new(&self.waits.for_own_share);
        let (all, large) = self.permits_to_grow(had, bytes);
        let mut growth = RequestShare { bytes, ..RequestShare::default() };
        let [of_all, of_large] = &*self.by_user;
        // The order matters. A request that waits at one step is not yet in the queues of the later ones. So it delays
        // no other user while it waits for its user's share, and no ordinary request while it waits for `large`.
        if let Some((share, bytes)) = user_share(of_large, user, large) {
            share.wait_for_room(bytes).await;
            growth.of_user_while_incomplete.push(share.charge(bytes));
        }
        if let Some((share, bytes)) = user_share(of_all, user, all) {
            share.wait_for_room(bytes).await;
            growth.of_user.push(share.charge(bytes));
        }
        drop(for_own_share);
        let _for_others = WaitingCount::new(&self.waits.for_others);
        growth.while_incomplete = Some(Arc::clone(&self.large).acquire_many_owned(large).await.ok()?);
        growth.permit = Some(Arc::clone(&self.permits).acquire_many_owned(all).await.ok()?);
        Some(growth)
    }

    /// Waits until a request may grow from `had` to `bytes`, within the budget or by the overdraft.
    pub async fn wait_for_grant(&self, user: Option<&ShareOwner>, had: usize, bytes: usize) -> RequestShare {
        tokio::select! {
            biased;
            growth = self.grow(user, had, bytes) => growth.expect("the semaphores are never closed"),
            // A request that has no share blocks no other, so it does not need the overdraft.
            overdraft = self.overdraft(), if had > 0 => {
                *self.waits.overdrawn_by.lock() = user.cloned();
                RequestShare { overdraft, ..RequestShare::default() }
            }
        }
    }

    /// Returns whether a request waits in [`grow`](Self::grow).
    pub fn is_short(&self) -> bool {
        self.waits.for_own_share.load(Ordering::Relaxed) + self.waits.for_others.load(Ordering::Relaxed) > 0
    }

    /// Returns whether a request waits for memory that `user` holds. A request that only waits for its own user's share
    /// has no claim on what each user can always hold.
    pub fn is_needed_from(&self, user: &ShareOwner) -> bool {
        let has_overdraft =
            || self.overdraft.available_permits() == 0 && self.waits.overdrawn_by.lock().as_ref() == Some(user);
        let holds_much = || self.by_user.iter().any(|pool| pool.share(user.clone()).exceeds_guarantee());
        self.waits.for_others.load(Ordering::Relaxed) > 0 || (self.is_short() && (holds_much() || has_overdraft()))
    }

    /// Returns how many more permits a request needs to grow from `had` to `bytes`, of all and of those for large
    /// requests.
    fn permits_to_grow(&self, had: usize, bytes: usize) -> (u32, u32) {
        let all = |bytes| if bytes == 0 { 0 } else { self.permits_for(bytes) };
        let large = |bytes| all(bytes).saturating_sub(self.permits_for(ORDINARY_BYTES)).min(self.large_max);
        (all(bytes).saturating_sub(all(had)), large(bytes).saturating_sub(large(had)))
    }

    /// Lets one request at a time exceed the budget, for as long as it holds the returned permit.
    ///
    /// Example: the budget is 10 MiB, and two requests of 8 MiB have arrived by half. Each holds 4 MiB, and needs 4
    /// MiB more, of which only 2 are left. One of them gets the overdraft. It arrives, gets a response, and gives back
    /// its 4 MiB, with which the other one continues.
    pub async fn overdraft(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.overdraft).acquire_owned().await.ok()
    }

    /// Takes a share for `bytes`. Requests that wait for room get it in the order in which they asked.
    pub async fn acquire(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        // The semaphore is never closed, so this never returns `None`.
        Arc::clone(&self.permits).acquire_many_owned(self.permits_for(bytes)).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use highwater_security::Principal;

    use super::*;

    const MIB: usize = 1 << 20;

    #[tokio::test]
    async fn a_user_who_waits_for_its_own_share_needs_nothing_from_a_modest_one() {
        let budget = Budget::new(64 * MIB);
        let [alice, bob] = ["alice", "bob"].map(|name| ShareOwner::User(Principal::user(name)));
        let _held = [(&alice, 30), (&bob, 1)].map(|(user, mib)| budget.try_grow(Some(user), 0, mib * MIB).unwrap());
        assert!(!budget.is_needed_from(&alice));
        let mut wait = Box::pin(budget.grow(Some(&alice), 0, 30 * MIB));
        assert!(poll!(&mut wait).is_pending());
        assert!(budget.is_needed_from(&alice) && !budget.is_needed_from(&bob));

        let overdraft = budget.wait_for_grant(Some(&bob), MIB, 60 * MIB).await;
        assert!(budget.is_needed_from(&bob));
        drop(overdraft);
        assert!(!budget.is_needed_from(&bob));

        let mut wait_for_others = Box::pin(budget.grow(None, 0, 40 * MIB));
        assert!(poll!(&mut wait_for_others).is_pending());
        assert!(budget.is_needed_from(&bob));
    }
}
