//! The places of the connections at the listener for other nodes.
//!
//! Everybody who reaches that listener can open connections there. So a connection is a *newcomer* until the first call
//! comes on it.
//!
//! **Invariants**
//! - Newcomers have a bounded number of places. The connections of nodes that make calls are never closed for others.
//! - A new connection gets a place as long as there is a newcomer: the address with the most newcomers loses its oldest
//!   one. So a node has time for its first call, whatever others hold open (T57).
//!
//! Example: 256 connections are reserved for nodes. A scanner at 10.0.0.9 opens 10,000 and sends nothing. It has 256 at a
//! time, and each further one closes the oldest of them. Broker 2 connects from 10.0.0.2, which closes another one, and
//! fetches. Its connection is no newcomer any more.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use highwater_env::LogLimiter;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{ConnectionPermit, Refusal};

/// The places of all connections at the listener for other nodes.
pub(super) struct NodePlaces {
    newcomers_max: usize,
    open: Mutex<OpenConnections>,
    evictions: LogLimiter,
}

#[derive(Default)]
struct OpenConnections {
    next_id: u64,
    /// Ids grow, so the first connection is the oldest.
    by_id: BTreeMap<u64, OpenConnection>,
}

struct OpenConnection {
    address: Option<IpAddr>,
    /// Closes the connection when it is used. `None`: a call has come, so this is no newcomer.
    eviction: Option<oneshot::Sender<()>>,
    _permit: ConnectionPermit,
}

/// The place of one connection. Dropping it frees the place.
pub(super) struct NodePlace {
    places: Arc<NodePlaces>,
    id: u64,
    had_call: AtomicBool,
}

/// Tells a connection that it has to close, because a newer one has taken its place.
pub(super) struct Eviction(Option<oneshot::Receiver<()>>);

impl OpenConnections {
    /// Returns the newcomers and their addresses, the oldest first.
    fn newcomers(&self) -> impl Iterator<Item = (u64, Option<IpAddr>)> {
        self.by_id.iter().filter(|(_, open)| open.eviction.is_some()).map(|(id, open)| (*id, open.address))
    }

    /// Returns the oldest newcomer of the address that has the most.
    fn newcomer_to_evict(&self) -> Option<u64> {
        let mut counts: BTreeMap<Option<IpAddr>, usize> = BTreeMap::new();
        self.newcomers().for_each(|(_, address)| *counts.entry(address).or_default() += 1);
        let most = counts.values().max().copied();
        self.newcomers().find(|(_, address)| counts.get(address).copied() == most).map(|(id, _)| id)
    }
}

impl NodePlaces {
    pub(super) fn new(newcomers_max: usize) -> Arc<Self> {
        Arc::new(Self { newcomers_max, open: Mutex::default(), evictions: LogLimiter::default() })
    }

    /// Gives a new connection from `address` a place, with a permit of `acquire`. Closes a newcomer if there are too many,
    /// or if there is no permit otherwise.
    pub(super) fn admit(
        self: &Arc<Self>,
        address: Option<IpAddr>,
        acquire: impl Fn() -> Result<ConnectionPermit, Refusal>,
    ) -> Result<(Arc<NodePlace>, Eviction), Refusal> {
        let mut open = self.open.lock();
        if open.newcomers().count() >= self.newcomers_max {
            self.evict_newcomer(&mut open);
        }
        let mut permit = acquire();
        while matches!(permit, Err(Refusal::Full)) && self.evict_newcomer(&mut open) {
            permit = acquire();
        }
        let (eviction, evicted) = oneshot::channel();
        let connection = OpenConnection { address, eviction: Some(eviction), _permit: permit? };
        let id = open.next_id;
        open.next_id += 1;
        open.by_id.insert(id, connection);
        let place = NodePlace { places: Arc::clone(self), id, had_call: AtomicBool::new(false) };
        Ok((Arc::new(place), Eviction(Some(evicted))))
    }

    /// Closes a newcomer, and frees its place at once. Returns false if there is none.
    fn evict_newcomer(&self, open: &mut OpenConnections) -> bool {
        let Some(evicted) = open.newcomer_to_evict().and_then(|id| open.by_id.remove(&id)) else { return false };
        if let Some(eviction) = evicted.eviction {
            // Sending fails if the connection is closing already.
            let _ = eviction.send(());
        }
        if let Some(held_back) = self.evictions.admit() {
            tracing::warn!(
                peer = ?evicted.address,
                held_back,
                "closed a connection to the port for other nodes: too many are open on which no call has come"
            );
        }
        true
    }
}

impl NodePlace {
    /// Notes that a call has come on the connection. The connection then keeps its place.
    pub(super) fn note_call(&self) {
        if self.had_call() {
            return;
        }
        self.had_call.store(true, Ordering::Relaxed);
        // If the connection is not there, a newer one has taken its place, and it is closing.
        if let Some(connection) = self.places.open.lock().by_id.get_mut(&self.id) {
            connection.eviction = None;
        }
    }

    fn had_call(&self) -> bool {
        self.had_call.load(Ordering::Relaxed)
    }
}

impl Drop for NodePlace {
    fn drop(&mut self) {
        let freed = self.places.open.lock().by_id.remove(&self.id);
        drop(freed);
    }
}

impl Eviction {
    /// Returns `Ready` once the connection has to close.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(evicted) = &mut self.0 else { return Poll::Pending };
        let is_evicted = ready!(Pin::new(evicted).poll(cx)).is_ok();
        // Without an eviction, a call has come, and the connection is never evicted.
        self.0 = None;
        if is_evicted { Poll::Ready(()) } else { Poll::Pending }
    }
}
