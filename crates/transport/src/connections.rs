//! Limits for a listener's connections: their total number, the number from one address, and the time for which a
//! connection may stay silent at its start.
//!
//! **Invariants**
//! - A connection that sends nothing, or too little, is closed after a timeout. Later silence is noticed by the
//!   protocol itself, as by HTTP/2 keep-alive.
//! - On a listener that needs authentication, a connection is closed if nobody authenticates on it before the same
//!   timeout.
//! - Slow clients can occupy only a bounded amount of memory ([`memory`], [`unread`], [`watchdog`]).
//! - Clients can't keep other nodes of the cluster from connecting (T57). Nodes have a listener of their own, and a
//!   part of [`connections_max`](highwater_settings::Limits::connections_max) is reserved for it.
//! - On all listeners, connections that have not authenticated are limited, and are evicted for newer ones
//!   ([`SlotPool`]).
//! - The connections of clients are closed when the broker returns after it was fenced ([`returns`]).

mod memory;
mod returns;
mod unread;
mod watchdog;

use parking_lot::Mutex;
use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{Stream, StreamExt};
use highwater_env::{BoxedIo, FIRST_BYTES, Listener, Peer, incoming};
use highwater_limits::{FairSlots, LogLimiter, Slot};
use highwater_metadata::NODES_LISTENER;
use highwater_security::Principal;
use highwater_settings::Limits;
use highwater_types::{ErrorCode, MetadataVersion, RequestError};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Sleep;
use tonic::transport::server::Connected;

pub use self::memory::{ClientBudgets, ConnectionMemory, LARGE_ALLOWANCE_BYTES, ResponseShare, SMALL_ALLOWANCE_BYTES};
use self::returns::{ReturnWatch, Returns};
pub use self::unread::{StreamReader, UnreadData};
use self::watchdog::Watchdog;
use crate::metrics::{ConnectionMetrics, TooSlow};
use crate::slots::{ConnectionSlot, Eviction, SlotPool};

/// The client's part of the HTTP/2 handshake: the preface and the head of its settings.
const HTTP2_HANDSHAKE_BYTES: usize = 24 + 9;
/// The part of all connections that is reserved for other nodes of the cluster: one in 16.
const NODES_SHARE: usize = 16;
/// The least number of connections that is reserved for other nodes, unless that would be more than half.
const NODES_MIN: usize = 16;

/// The slots for the connections of all listeners.
pub struct ConnectionLimiter {
    clients: Arc<Semaphore>,
    nodes: Arc<Semaphore>,
    client_slots: Arc<SlotPool<ConnectionPermit>>,
    node_slots: Arc<SlotPool<ConnectionPermit>>,
    clients_max: usize,
    per_address_max: usize,
    /// Shares the connections of clients among the users who have authenticated, at all their addresses.
    users: FairSlots<Principal>,
    /// The number of open client connections from each address.
    addresses: Mutex<BTreeMap<IpAddr, usize>>,
    rejections: LogLimiter,
    returns: Returns,
    /// Is told why each connection of a client is closed before its first request.
    pub on_rejection: OnceLock<RejectionObserver>,
    /// The time within which a new connection must begin to send.
    handshake: Duration,
    pub budgets: Arc<ClientBudgets>,
    pub metrics: Arc<ConnectionMetrics>,
}

/// A function that gets the address of a client, and the reason for which its connection is closed.
pub type RejectionObserver = Box<dyn Fn(Option<IpAddr>, &dyn Display) + Send + Sync>;

/// Why a new connection is closed immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("this broker has as many connections as limits.connections_max allows")]
    Full,
    #[error("its address has as many connections as limits.connections_per_address_max allows")]
    Address,
    #[error("its address opens connections faster than its quota connection_creation_rate allows")]
    Rate,
}

/// The slot of one connection. Dropping it frees the slot.
struct AdmittedConnection {
    slot: Arc<ConnectionSlot<ConnectionPermit>>,
    eviction: Eviction,
    user: Arc<UserSlot>,
    /// `None` for the connection of a node.
    returns: Option<ReturnWatch>,
}

/// Counts a connection for the first user who authenticates on it.
#[derive(Debug)]
struct UserSlot {
    users: FairSlots<Principal>,
    taken: OnceLock<Slot<Principal>>,
}

/// Permission for one open connection. While it exists, it counts against the limit of connections.
struct ConnectionPermit {
    _permit: OwnedSemaphorePermit,
    /// The client address whose number of connections goes down when this is dropped.
    address: Option<(Arc<ConnectionLimiter>, IpAddr)>,
}

impl ConnectionLimiter {
    pub fn new(limits: &Limits) -> Arc<Self> {
        let all = limits.connections_max;
        let nodes = (all / NODES_SHARE).max(NODES_MIN).min(all / 2);
        let clients = all - nodes;
        let nodes = nodes.max(1);
        Arc::new(Self {
            clients: Arc::new(Semaphore::new(clients)),
            nodes: Arc::new(Semaphore::new(nodes)),
            client_slots: SlotPool::new(limits.unauthenticated_connections_max, usize::MAX, |peer, held_back| {
                log_eviction("clients", peer, held_back)
            }),
            node_slots: SlotPool::new(nodes, usize::MAX, |peer, held_back| log_eviction("nodes", peer, held_back)),
            clients_max: clients,
            per_address_max: limits.connections_per_address_max,
            users: FairSlots::new(clients),
            addresses: Mutex::default(),
            rejections: LogLimiter::default(),
            returns: Returns::default(),
            on_rejection: OnceLock::new(),
            handshake: Duration::from_millis(limits.handshake_ms),
            budgets: ClientBudgets::new(limits),
            metrics: Arc::default(),
        })
    }

    /// Returns the number of open connections of clients.
    pub fn count_clients(&self) -> u64 {
        self.addresses.lock().values().map(|open| *open as u64).sum()
    }

    /// Returns the number of connections that all clients together may have.
    pub fn clients_max(&self) -> u64 {
        self.clients_max as u64
    }

    /// Returns the address with the most open connections, and their number.
    pub fn busiest_address(&self) -> Option<(IpAddr, u64)> {
        self.addresses.lock().iter().map(|(address, open)| (*address, *open as u64)).max_by_key(|(_, open)| *open)
    }

    /// Closes the open connections of clients, if `returned_in` is a later return of the broker than the last one.
    pub fn close_clients_from_before(&self, returned_in: MetadataVersion) {
        self.returns.note(returned_in);
    }

    pub(crate) fn note_rejection(&self, address: Option<IpAddr>, why: &dyn Display) {
        if let Some(observer) = self.on_rejection.get() {
            observer(address, why);
        }
    }

    /// Gives a new connection to `listener` a slot. Nodes have the reserved slots, and those that clients leave free.
    /// Fails if there is none.
    fn admit(self: &Arc<Self>, peer: Option<IpAddr>, listener: &str) -> Result<AdmittedConnection, Rejection> {
        let is_full = |why: &Rejection| *why == Rejection::Full;
        let (slot, eviction) = if listener == NODES_LISTENER {
            self.node_slots.admit(peer, || self.acquire_for_node(peer), is_full)?
        } else {
            self.client_slots.admit(peer, || self.acquire_for_client(peer), is_full)?
        };
        Ok(AdmittedConnection {
            slot,
            eviction,
            user: Arc::new(UserSlot { users: self.users.clone(), taken: OnceLock::new() }),
            returns: (listener != NODES_LISTENER).then(|| self.returns.watch()),
        })
    }

    fn acquire_for_node(self: &Arc<Self>, address: Option<IpAddr>) -> Result<ConnectionPermit, Rejection> {
        match Arc::clone(&self.nodes).try_acquire_owned() {
            Ok(permit) => Ok(ConnectionPermit { _permit: permit, address: None }),
            // Other brokers open more connections the more gRPC clients they have. These must not keep followers out.
            Err(_) => self.acquire_for_client(address),
        }
    }

    fn acquire_for_client(self: &Arc<Self>, address: Option<IpAddr>) -> Result<ConnectionPermit, Rejection> {
        let permit = Arc::clone(&self.clients).try_acquire_owned().map_err(|_| Rejection::Full)?;
        if let Some(address) = address {
            let mut addresses = self.addresses.lock();
            let open = addresses.entry(address).or_default();
            if *open >= self.per_address_max {
                return Err(Rejection::Address);
            }
            *open += 1;
        }
        let address = address.map(|address| (Arc::clone(self), address));
        Ok(ConnectionPermit { _permit: permit, address })
    }
}

fn log_eviction(port_for: &str, peer: Option<IpAddr>, held_back: u64) {
    tracing::warn!(
        ?peer,
        port_for,
        held_back,
        "evicted a connection: too many are open that have not authenticated or sent a request"
    );
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let Some((limiter, address)) = &self.address else { return };
        let mut addresses = limiter.addresses.lock();
        if let Some(open) = addresses.get_mut(address) {
            *open -= 1;
            if *open == 0 {
                addresses.remove(address);
            }
        }
    }
}

/// Describes the connection on which a gRPC call arrived, for the call's handler.
#[derive(Debug, Clone)]
pub struct ConnectionInfo {
    /// The name of the listener that accepted the connection.
    pub listener: Arc<str>,
    /// The client or node at the other end.
    pub peer: Peer,
    /// A metadata version that the broker had before it accepted the connection. `None` for the connection of a node.
    pub since: Option<MetadataVersion>,
    /// The connection's slot. It is gone if the connection is closed.
    slot: Weak<ConnectionSlot<ConnectionPermit>>,
    user: Weak<UserSlot>,
    pub memory: Arc<ConnectionMemory>,
    has_caller: Arc<AtomicBool>,
    /// State that the protocol keeps between the calls of this connection. Clones share it.
    pub protocol_state: Arc<OnceLock<Box<dyn Any + Send + Sync>>>,
}

impl ConnectionInfo {
    /// Notes that a node, or a client that has authenticated, has made a call. The connection may then stay open.
    pub fn note_caller(&self) {
        self.has_caller.store(true, Ordering::Relaxed);
        if let Some(slot) = self.slot.upgrade() {
            slot.mark_authenticated();
        }
    }

    /// Like [`note_caller`](Self::note_caller), and counts the connection for `user`, unless that is anonymous. Fails
    /// if the user has its share of all connections. The connection then stays evictable.
    pub fn note_user(&self, user: &Principal) -> Result<(), RequestError> {
        if let Some(slot) = self.user.upgrade()
            && slot.taken.get().is_none()
            && *user != Principal::anonymous()
        {
            let taken = slot.users.try_acquire(user.clone()).ok_or_else(|| {
                let message = format!("{user} has reached its share of the connections in limits.connections_max");
                RequestError::new(ErrorCode::Throttled, message)
            })?;
            // If two calls race, one of the slots is given back.
            let _ = slot.taken.set(taken);
        }
        self.note_caller();
        Ok(())
    }

    /// Returns whether the connection came in at the listener for other nodes.
    pub fn is_from_node(&self) -> bool {
        &*self.listener == NODES_LISTENER
    }

    /// Describes a connection to `listener` from this process, for calls of services without a network.
    pub fn by(listener: &str) -> Self {
        Self {
            listener: listener.into(),
            peer: Peer::at(IpAddr::from([127, 0, 0, 1])),
            since: None,
            slot: Weak::new(),
            user: Weak::new(),
            memory: ConnectionMemory::unlimited(),
            has_caller: Arc::default(),
            protocol_state: Arc::default(),
        }
    }
}

/// Says whether a client at an address may open another connection now, as far as its quota goes.
pub type RateCheck = Arc<dyn Fn(IpAddr) -> bool + Send + Sync>;

/// Gives a new connection to `listener` a slot. Fails if there is none, or if its address opens too many connections.
fn admit(
    limiter: &Arc<ConnectionLimiter>,
    is_in_rate: &RateCheck,
    peer: Option<IpAddr>,
    listener: &str,
) -> Result<AdmittedConnection, Rejection> {
    if listener != NODES_LISTENER && peer.is_some_and(|address| !is_in_rate(address)) {
        return Err(Rejection::Rate);
    }
    limiter.admit(peer, listener)
}

/// Returns the connections of the listener `name` that got a slot. Closes all others immediately. Each connection must
/// begin to send before a timeout.
pub(crate) fn guard_connections(
    listener: Box<dyn Listener>,
    name: &str,
    needs_login: bool,
    limiter: Arc<ConnectionLimiter>,
    is_in_rate: RateCheck,
) -> impl Stream<Item = io::Result<GuardedIo>> + Send + use<> {
    let name: Arc<str> = name.into();
    let handshake = limiter.handshake;
    let metrics = Arc::clone(&limiter.metrics);
    incoming(listener).filter_map(move |accepted| {
        let guarded = match accepted {
            Err(error) => Some(Err(error)),
            Ok(io) => match admit(&limiter, &is_in_rate, io.peer().address, &name) {
                Ok(slot) => {
                    let watchdog = if &*name == NODES_LISTENER {
                        Watchdog::new(ConnectionMemory::unlimited(), Some(handshake))
                    } else {
                        let memory = ConnectionMemory::new(Arc::clone(&limiter.budgets));
                        Watchdog::new(memory, needs_login.then_some(handshake))
                    };
                    Some(Ok(GuardedIo::new(io, &name, handshake, slot, watchdog, Arc::clone(&metrics))))
                }
                Err(why) => {
                    metrics.rejected.inc();
                    limiter.note_rejection(io.peer().address, &why);
                    if let Some(held_back) = limiter.rejections.admit() {
                        tracing::warn!(%why, peer = ?io.peer().address, held_back, "rejected a connection");
                    }
                    None
                }
            },
        };
        std::future::ready(guarded)
    })
}

/// A connection whose peer must begin to send before a timeout. Its `Watchdog` can close it later.
pub struct GuardedIo {
    io: BoxedIo,
    /// The timeout, and the number of bytes that must still arrive. `None` once they have arrived.
    handshake: Option<(Pin<Box<Sleep>>, usize)>,
    watchdog: Watchdog,
    /// This side has closed the connection, so reading and writing fail.
    is_aborted: bool,
    /// Bytes that [`peek`](Self::peek) has read, and that the next read returns.
    peeked: Vec<u8>,
    listener: Arc<str>,
    slot: AdmittedConnection,
    metrics: Arc<ConnectionMetrics>,
}

impl Drop for GuardedIo {
    fn drop(&mut self) {
        self.metrics.closed.inc();
    }
}

impl GuardedIo {
    fn new(
        io: BoxedIo,
        listener: &Arc<str>,
        time: Duration,
        slot: AdmittedConnection,
        watchdog: Watchdog,
        metrics: Arc<ConnectionMetrics>,
    ) -> Self {
        metrics.accepted.inc();
        let handshake = Some((Box::pin(tokio::time::sleep(time)), HTTP2_HANDSHAKE_BYTES));
        Self {
            io,
            handshake,
            watchdog,
            is_aborted: false,
            peeked: Vec::new(),
            listener: Arc::clone(listener),
            slot,
            metrics,
        }
    }

    /// Returns the first bytes. The next read returns them again.
    pub(crate) async fn peek(&mut self) -> io::Result<[u8; FIRST_BYTES]> {
        let mut first = [0; FIRST_BYTES];
        self.read_exact(&mut first).await?;
        self.peeked = first.to_vec();
        Ok(first)
    }

    /// Sets the number of bytes that the peer must send within the timeout, including the first ones. The
    /// protocol that calls this has its own timeout for authentication.
    pub(crate) fn expect(&mut self, bytes: usize) {
        self.watchdog.caller_timer = None;
        if let Some((_, missing)) = &mut self.handshake {
            *missing = bytes.saturating_sub(FIRST_BYTES);
        }
    }

    /// Returns whether the connection came in at the listener for other nodes.
    pub(crate) fn is_from_node(&self) -> bool {
        &*self.listener == NODES_LISTENER
    }

    /// Returns who is at the other end.
    pub fn peer(&self) -> &Peer {
        self.io.peer()
    }

    /// Describes this connection. The protocol reports through the result that the client has authenticated.
    pub fn info(&self) -> ConnectionInfo {
        ConnectionInfo {
            listener: Arc::clone(&self.listener),
            peer: self.peer().clone(),
            since: self.slot.returns.as_ref().map(|returns| returns.since),
            slot: Arc::downgrade(&self.slot.slot),
            user: Arc::downgrade(&self.slot.user),
            memory: Arc::clone(self.memory()),
            has_caller: Arc::clone(&self.watchdog.has_caller),
            protocol_state: Arc::default(),
        }
    }

    /// Returns the counters of all connections.
    pub fn metrics(&self) -> &Arc<ConnectionMetrics> {
        &self.metrics
    }

    /// Returns the counters of the memory that this connection occupies.
    pub fn memory(&self) -> &Arc<ConnectionMemory> {
        &self.watchdog.memory
    }

    /// Fails if the connection has to close. Otherwise arranges for the task to be woken for the next check.
    fn check_open(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.is_aborted = self.is_aborted || self.slot.returns.as_mut().is_some_and(|watch| watch.has_returned(cx));
        if !self.is_aborted && self.slot.eviction.poll(cx).is_ready() {
            self.abort_as_too_slow(TooSlow::Handshake);
        }
        if !self.is_aborted
            && let Some(timeout_reason) = self.watchdog.poll_timeout_reason(cx, self.io.peer().address)
        {
            self.abort_as_too_slow(timeout_reason.reason());
        }
        if self.is_aborted { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }

    fn abort_as_too_slow(&mut self, reason: TooSlow) {
        self.is_aborted = true;
        self.metrics.too_slow(reason).inc();
    }

    /// Returns the result of a write. If the write has to wait, the connection may be closed instead. HTTP/2 stops
    /// reading while it can't write, so a check of reads alone would miss a peer that does not read.
    fn watch_write<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_pending() {
            self.check_open(cx)?;
        }
        written
    }
}

impl AsyncRead for GuardedIo {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.peeked.is_empty() {
            let taken = self.peeked.len().min(buf.remaining());
            buf.put_slice(&self.peeked[..taken]);
            self.peeked.drain(..taken);
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        let this = &mut *self;
        this.check_open(cx)?;
        let read = Pin::new(&mut this.io).poll_read(cx, buf);
        let received = buf.filled().len() - before;
        this.watchdog.received_bytes += received as u64;
        if let Some((timer, missing)) = &mut this.handshake {
            *missing = missing.saturating_sub(received);
            if *missing == 0 {
                this.handshake = None;
            } else if read.is_pending() && timer.as_mut().poll(cx).is_ready() {
                this.abort_as_too_slow(TooSlow::Handshake);
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
        read
    }
}

impl AsyncWrite for GuardedIo {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write(cx, buf);
        self.watch_write(cx, written).map_ok(|bytes| self.watchdog.count_sent(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.watch_write(cx, written).map_ok(|bytes| self.watchdog.count_sent(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.io).poll_flush(cx);
        self.watch_write(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shut_down = Pin::new(&mut self.io).poll_shutdown(cx);
        self.watch_write(cx, shut_down)
    }
}

impl Connected for GuardedIo {
    type ConnectInfo = ConnectionInfo;
    fn connect_info(&self) -> ConnectionInfo {
        self.info()
    }
}

#[cfg(test)]
mod tests;
