//! The slots of connections, and the eviction of connections that have not authenticated.
//!
//! Everybody who reaches a listener can open connections there. A connection is *unauthenticated* until its client has
//! authenticated, or has sent its first request where that needs no authentication. A broker's listener for nodes has
//! one [`SlotPool`], and all its listeners for clients share another one. A controller's port has one, too.
//!
//! **Invariants**
//! - The number of unauthenticated connections is limited. Authenticated ones are never closed for others.
//! - A new connection gets a slot as long as there is an unauthenticated one: the address with the most of them loses
//!   its oldest. So a client or node has time to authenticate, whatever others hold open (T57).
//!
//! Example: the limit is 256. A scanner at 10.0.0.9 opens 10,000 connections and sends nothing. It has 256 at a time,
//! and each further one evicts the oldest of them. Broker 2 connects from 10.0.0.2, which evicts another one, and
//! fetches. Its connection can't be evicted any more.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use highwater_limits::LogLimiter;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Logs an eviction. Gets the address of the evicted connection, and the number of evictions that were not logged.
type LogEviction = fn(Option<IpAddr>, u64);

/// Gives out the slots of one kind of listener. Each connection holds a permit `P` until it is closed or evicted.
pub struct SlotPool<P> {
    unauthenticated_max: usize,
    /// The most unauthenticated connections from one address.
    per_address_max: usize,
    log_eviction: LogEviction,
    unauthenticated: Mutex<Unauthenticated<P>>,
    evictions: LogLimiter,
}

/// The connections that can be evicted. Ids grow, so the lowest one is the oldest.
struct Unauthenticated<P> {
    next_id: u64,
    by_id: BTreeMap<u64, Evictable<P>>,
    /// The keys of `by_id`. No set is empty.
    by_address: BTreeMap<Option<IpAddr>, BTreeSet<u64>>,
}

struct Evictable<P> {
    address: Option<IpAddr>,
    eviction: oneshot::Sender<()>,
    permit: P,
}

/// The slot of one connection. Dropping it frees the slot.
pub struct ConnectionSlot<P> {
    pool: Arc<SlotPool<P>>,
    id: u64,
    /// Set once the connection has authenticated. Until then, the pool has the permit. `None`: it was evicted before.
    permit: OnceLock<Option<P>>,
}

/// Tells a connection that it has to close, because a newer one has taken its slot.
pub struct Eviction(Option<oneshot::Receiver<()>>);

impl<P> Unauthenticated<P> {
    fn insert(&mut self, connection: Evictable<P>) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.by_address.entry(connection.address).or_default().insert(id);
        self.by_id.insert(id, connection);
        id
    }

    fn remove(&mut self, id: u64) -> Option<Evictable<P>> {
        let connection = self.by_id.remove(&id)?;
        let ids = self.by_address.get_mut(&connection.address).expect("each connection is listed by its address");
        ids.remove(&id);
        if ids.is_empty() {
            self.by_address.remove(&connection.address);
        }
        Some(connection)
    }

    /// Returns the oldest connection of the address that has the most.
    fn oldest_of_busiest_address(&self) -> Option<u64> {
        self.by_address.values().max_by_key(|ids| (ids.len(), Reverse(ids.first())))?.first().copied()
    }
}

impl<P> SlotPool<P> {
    pub fn new(unauthenticated_max: usize, per_address_max: usize, log_eviction: LogEviction) -> Arc<Self> {
        Arc::new(Self {
            unauthenticated_max,
            per_address_max,
            log_eviction,
            unauthenticated: Mutex::new(Unauthenticated {
                next_id: 0,
                by_id: BTreeMap::new(),
                by_address: BTreeMap::new(),
            }),
            evictions: LogLimiter::default(),
        })
    }

    /// Gives a new connection from `address` a slot, with a permit of `acquire`. Evicts an unauthenticated connection
    /// if there are too many, or if `acquire` fails with an error that `is_full` accepts.
    pub fn admit<E>(
        self: &Arc<Self>,
        address: Option<IpAddr>,
        acquire: impl Fn() -> Result<P, E>,
        is_full: impl Fn(&E) -> bool,
    ) -> Result<(Arc<ConnectionSlot<P>>, Eviction), E> {
        let mut unauthenticated = self.unauthenticated.lock();
        let own = unauthenticated
            .by_address
            .get(&address)
            .filter(|ids| address.is_some() && ids.len() >= self.per_address_max);
        if let Some(oldest) = own.and_then(|ids| ids.first().copied()) {
            self.evict(&mut unauthenticated, oldest);
        } else if unauthenticated.by_id.len() >= self.unauthenticated_max
            && let Some(oldest) = unauthenticated.oldest_of_busiest_address()
        {
            self.evict(&mut unauthenticated, oldest);
        }
        let mut permit = acquire();
        while permit.as_ref().is_err_and(&is_full)
            && let Some(oldest) = unauthenticated.oldest_of_busiest_address()
        {
            self.evict(&mut unauthenticated, oldest);
            permit = acquire();
        }
        let (eviction, evicted) = oneshot::channel();
        let id = unauthenticated.insert(Evictable { address, eviction, permit: permit? });
        let slot = ConnectionSlot { pool: Arc::clone(self), id, permit: OnceLock::new() };
        Ok((Arc::new(slot), Eviction(Some(evicted))))
    }

    pub fn count_unauthenticated(&self) -> usize {
        self.unauthenticated.lock().by_id.len()
    }

    /// Closes an unauthenticated connection, and frees its slot immediately.
    fn evict(&self, unauthenticated: &mut Unauthenticated<P>, id: u64) {
        let Some(evicted) = unauthenticated.remove(id) else { return };
        // Sending fails if the connection is closing already.
        let _ = evicted.eviction.send(());
        if let Some(held_back) = self.evictions.admit() {
            (self.log_eviction)(evicted.address, held_back);
        }
    }
}

impl<P> ConnectionSlot<P> {
    /// Notes that the connection has authenticated. It then keeps its slot.
    pub fn mark_authenticated(&self) {
        self.permit
            .get_or_init(|| self.pool.unauthenticated.lock().remove(self.id).map(|connection| connection.permit));
    }
}

impl<P> Drop for ConnectionSlot<P> {
    fn drop(&mut self) {
        if self.permit.get().is_none() {
            self.pool.unauthenticated.lock().remove(self.id);
        }
    }
}

impl Eviction {
    /// Resolves when the connection has to close.
    pub async fn wait(&mut self) {
        std::future::poll_fn(|cx| self.poll(cx)).await;
    }

    /// Returns `Ready` once the connection has to close.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(evicted) = &mut self.0 else { return Poll::Pending };
        let is_evicted = ready!(Pin::new(evicted).poll(cx)).is_ok();
        // A connection that was not evicted has authenticated, and is never evicted from now on.
        self.0 = None;
        if is_evicted { Poll::Ready(()) } else { Poll::Pending }
    }
}
