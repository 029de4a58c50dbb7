//! The slots of connections, and the eviction of connections that have not authenticated.
//!
//! Everybody who reaches a listener can open connections there. A connection is *unauthenticated* until its client has
//! authenticated, or has sent its first request where that needs no authentication. The listener for nodes has one
//! [`SlotPool`], and all listeners for clients share another one.
//!
//! **Invariants**
//! - The number of unauthenticated connections is limited. Authenticated ones are never closed for others.
//! - A new connection gets a slot as long as there is an unauthenticated one: the address with the most of them loses its
//!   oldest. So a client or node has time to authenticate, whatever others hold open (T57).
//!
//! Example: the limit is 256. A scanner at 10.0.0.9 opens 10,000 connections and sends nothing. It has 256 at a time, and
//! each further one evicts the oldest of them. Broker 2 connects from 10.0.0.2, which evicts another one, and fetches.
//! Its connection can't be evicted any more.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use highwater_env::LogLimiter;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{ConnectionPermit, Refusal};

/// Gives out the slots of one kind of listener.
pub(super) struct SlotPool {
    /// `nodes` or `clients`, for the log.
    name: &'static str,
    unauthenticated_max: usize,
    unauthenticated: Mutex<Unauthenticated>,
    evictions: LogLimiter,
}

/// The connections that can be evicted. Ids grow, so the lowest one is the oldest.
#[derive(Default)]
struct Unauthenticated {
    next_id: u64,
    by_id: BTreeMap<u64, Evictable>,
    /// The keys of `by_id`. No set is empty.
    by_address: BTreeMap<Option<IpAddr>, BTreeSet<u64>>,
}

struct Evictable {
    address: Option<IpAddr>,
    eviction: oneshot::Sender<()>,
    permit: ConnectionPermit,
}

/// The slot of one connection. Dropping it frees the slot.
pub(super) struct ConnectionSlot {
    pool: Arc<SlotPool>,
    id: u64,
    /// Set once the connection has authenticated. Until then, the pool has the permit. `None`: it was evicted before.
    permit: OnceLock<Option<ConnectionPermit>>,
}

/// Tells a connection that it has to close, because a newer one has taken its slot.
pub(super) struct Eviction(Option<oneshot::Receiver<()>>);

impl Unauthenticated {
    fn insert(&mut self, connection: Evictable) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.by_address.entry(connection.address).or_default().insert(id);
        self.by_id.insert(id, connection);
        id
    }

    fn remove(&mut self, id: u64) -> Option<Evictable> {
        let connection = self.by_id.remove(&id)?;
        let ids = self.by_address.get_mut(&connection.address).expect("each connection is listed by its address");
        ids.remove(&id);
        if ids.is_empty() {
            self.by_address.remove(&connection.address);
        }
        Some(connection)
    }

    /// Removes the oldest connection of the address that has the most.
    fn remove_oldest_of_busiest_address(&mut self) -> Option<Evictable> {
        let ids = self.by_address.values().max_by_key(|ids| (ids.len(), Reverse(ids.first())))?;
        self.remove(*ids.first()?)
    }
}

impl SlotPool {
    pub(super) fn new(name: &'static str, unauthenticated_max: usize) -> Arc<Self> {
        Arc::new(Self {
            name,
            unauthenticated_max,
            unauthenticated: Mutex::default(),
            evictions: LogLimiter::default(),
        })
    }

    /// Gives a new connection from `address` a slot, with a permit of `acquire`. Evicts an unauthenticated connection if
    /// there are too many, or if there is no permit otherwise.
    pub(super) fn admit(
        self: &Arc<Self>,
        address: Option<IpAddr>,
        acquire: impl Fn() -> Result<ConnectionPermit, Refusal>,
    ) -> Result<(Arc<ConnectionSlot>, Eviction), Refusal> {
        let mut unauthenticated = self.unauthenticated.lock();
        if unauthenticated.by_id.len() >= self.unauthenticated_max {
            self.evict(&mut unauthenticated);
        }
        let mut permit = acquire();
        while matches!(permit, Err(Refusal::Full)) && self.evict(&mut unauthenticated) {
            permit = acquire();
        }
        let (eviction, evicted) = oneshot::channel();
        let id = unauthenticated.insert(Evictable { address, eviction, permit: permit? });
        let slot = ConnectionSlot { pool: Arc::clone(self), id, permit: OnceLock::new() };
        Ok((Arc::new(slot), Eviction(Some(evicted))))
    }

    /// Closes an unauthenticated connection, and frees its slot at once. Returns false if there is none.
    fn evict(&self, unauthenticated: &mut Unauthenticated) -> bool {
        let Some(evicted) = unauthenticated.remove_oldest_of_busiest_address() else { return false };
        // Sending fails if the connection is closing already.
        let _ = evicted.eviction.send(());
        if let Some(held_back) = self.evictions.admit() {
            tracing::warn!(
                peer = ?evicted.address,
                port_for = self.name,
                held_back,
                "evicted a connection: too many are open that have not authenticated or sent a request"
            );
        }
        true
    }
}

impl ConnectionSlot {
    /// Notes that the connection has authenticated. It then keeps its slot.
    pub(super) fn mark_authenticated(&self) {
        self.permit
            .get_or_init(|| self.pool.unauthenticated.lock().remove(self.id).map(|connection| connection.permit));
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        if self.permit.get().is_none() {
            self.pool.unauthenticated.lock().remove(self.id);
        }
    }
}

impl Eviction {
    /// Returns `Ready` once the connection has to close.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(evicted) = &mut self.0 else { return Poll::Pending };
        let is_evicted = ready!(Pin::new(evicted).poll(cx)).is_ok();
        // Without an eviction, the connection has authenticated, and is never evicted.
        self.0 = None;
        if is_evicted { Poll::Ready(()) } else { Poll::Pending }
    }
}
