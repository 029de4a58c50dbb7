//! Limits for the connections to a controller's port: their number in all, and the number from one address.
//!
//! Only nodes of the cluster need a lasting connection to a controller. A connection belongs to a *node* once a node
//! has made a call on it ([`NODE_AGENT`]). Until then, it belongs to an *unidentified peer*.
//!
//! **Invariants**
//! - Unidentified peers have at most [`UNIDENTIFIED_MAX`] connections, and [`UNIDENTIFIED_PER_ADDRESS_MAX`] from one
//!   address. Nodes have at most [`NODES_MAX`], which unidentified peers can't take from them (T57).
//! - A new connection is always accepted. If unidentified peers have too many, the oldest of theirs is closed for it.
//!   So a node has time for its first call, whatever unidentified peers hold open.
//! - A connection on which no call comes is closed after [`FIRST_CALL_TIMEOUT`].
//!
//! Example: a scanner at 10.0.0.9 opens 10,000 connections and sends nothing. It has 64 at a time, and each further one
//! closes the oldest of them. Broker 1 connects from 10.0.0.1 and registers. Its connection is a node's now, and is
//! never closed for another one.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use highwater_env::{BoxedIo, NODE_AGENT, Peer};
use highwater_proto::{status_from_error, v1};
use highwater_transport::{ConnectionSlot, Eviction, SlotPool};
use highwater_types::ErrorCode;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Sleep;
use tonic::transport::server::Connected;
use tonic::{Request, Status};

const UNIDENTIFIED_MAX: usize = 256;
const UNIDENTIFIED_PER_ADDRESS_MAX: usize = 64;
/// A broker has a few connections to each controller, and so has each other controller.
const NODES_MAX: usize = 4096;
/// Time for the first call, once a connection has shown that it speaks gRPC.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits the connections to a controller's port: each connection needs a slot.
pub(crate) struct ConnectionLimiter {
    unidentified: Arc<SlotPool<()>>,
    nodes: Arc<Semaphore>,
}

/// The slot of one connection. It is free again once all clones of the `Arc` are dropped.
pub(crate) struct AdmittedConnection {
    slot: Arc<ConnectionSlot<()>>,
    nodes: Arc<Semaphore>,
    /// Set once a node has made a call on the connection.
    node_permit: OnceLock<OwnedSemaphorePermit>,
    /// A node or an unidentified peer has made a call on the connection.
    had_call: AtomicBool,
}

impl Default for ConnectionLimiter {
    fn default() -> Self {
        let unidentified = SlotPool::new(UNIDENTIFIED_MAX, UNIDENTIFIED_PER_ADDRESS_MAX, |peer, held_back| {
            tracing::warn!(
                ?peer,
                held_back,
                "closed a connection to this controller's port: too many are open on which no node has made a call"
            );
        });
        Self { unidentified, nodes: Arc::new(Semaphore::new(NODES_MAX)) }
    }
}

impl ConnectionLimiter {
    /// Gives a new connection from `address` a slot.
    pub(crate) fn admit(&self, address: Option<IpAddr>) -> (Arc<AdmittedConnection>, Eviction) {
        let Ok((slot, eviction)) = self.unidentified.admit(address, || Ok::<(), Infallible>(()), |_| false);
        let nodes = Arc::clone(&self.nodes);
        (
            Arc::new(AdmittedConnection {
                slot,
                nodes,
                node_permit: OnceLock::new(),
                had_call: AtomicBool::new(false),
            }),
            eviction,
        )
    }
}

impl AdmittedConnection {
    /// Notes that a node has made a call on the connection. Returns false if nodes have all their slots already.
    fn note_node(&self) -> bool {
        if self.node_permit.get().is_none() {
            let Ok(permit) = Arc::clone(&self.nodes).try_acquire_owned() else { return false };
            // This fails if another call on this connection has come first.
            let _ = self.node_permit.set(permit);
            self.slot.mark_authenticated();
        }
        true
    }
}

/// Describes the connection on which a call arrived.
#[derive(Clone)]
pub(crate) struct ConnectionInfo {
    slot: Arc<AdmittedConnection>,
    peer: Peer,
}

/// Notes the calls of nodes, for all gRPC services of the port. Adds the [`Peer`] to the extensions of each request.
pub(crate) fn note_caller(mut request: Request<()>) -> Result<Request<()>, Status> {
    let agent = request.metadata().get("user-agent").and_then(|agent| agent.to_str().ok());
    let is_node = agent.is_some_and(|agent| agent.starts_with(NODE_AGENT));
    let connection = request.extensions().get::<ConnectionInfo>().cloned();
    if let Some(connection) = &connection {
        connection.slot.had_call.store(true, Ordering::Relaxed);
    }
    if is_node && connection.as_ref().is_some_and(|connection| !connection.slot.note_node()) {
        let message = format!("nodes have {NODES_MAX} connections to this controller already; try again later");
        return Err(status_from_error(v1::Error::new(ErrorCode::Throttled, message)));
    }
    if let Some(ConnectionInfo { peer, .. }) = connection {
        request.extensions_mut().insert(peer);
    }
    Ok(request)
}

/// A connection, and the slot that it occupies.
pub(crate) struct LimitedIo {
    io: BoxedIo,
    slot: Arc<AdmittedConnection>,
    eviction: Eviction,
    /// The timeout for the first call. `None` once a call has come.
    first_call: Option<Pin<Box<Sleep>>>,
}

impl LimitedIo {
    pub(crate) fn new(io: BoxedIo, slot: Arc<AdmittedConnection>, eviction: Eviction) -> Self {
        let first_call = Some(Box::pin(tokio::time::sleep(FIRST_CALL_TIMEOUT)));
        Self { io, slot, eviction, first_call }
    }
}

impl Connected for LimitedIo {
    type ConnectInfo = ConnectionInfo;
    fn connect_info(&self) -> ConnectionInfo {
        ConnectionInfo { slot: Arc::clone(&self.slot), peer: self.io.peer().clone() }
    }
}

impl AsyncRead for LimitedIo {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.eviction.poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if self.slot.had_call.load(Ordering::Relaxed) {
            self.first_call = None;
        }
        if self.first_call.as_mut().is_some_and(|timer| timer.as_mut().poll(cx).is_ready()) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

highwater_env::forward_writes!(LimitedIo, io);

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::AsyncReadExt as _;

    use super::*;

    fn host(number: u32) -> Option<IpAddr> {
        Some(IpAddr::from(number.to_be_bytes()))
    }

    fn is_evicted((_, eviction): &mut (Arc<AdmittedConnection>, Eviction)) -> bool {
        eviction.wait().now_or_never().is_some()
    }

    #[test]
    fn unidentified_peers_can_t_take_the_slot_of_a_node_or_keep_one_from_connecting() {
        let limiter = ConnectionLimiter::default();
        let mut node = limiter.admit(host(1));
        assert!(node.0.note_node());
        let _unidentified: Vec<_> = (2..10_000).map(|number| limiter.admit(host(number))).collect();
        assert_eq!(limiter.unidentified.count_unauthenticated(), UNIDENTIFIED_MAX);
        let mut second = limiter.admit(host(1));
        let _more: Vec<_> = (2..UNIDENTIFIED_MAX as u32).map(|number| limiter.admit(host(number))).collect();
        assert!(!is_evicted(&mut second), "the node has time for its first call");
        assert!(second.0.note_node());
        let _more: Vec<_> = (2..10_000).map(|number| limiter.admit(host(number))).collect();
        assert!(!is_evicted(&mut node) && !is_evicted(&mut second));
        assert_eq!(limiter.nodes.available_permits(), NODES_MAX - 2);
    }

    #[test]
    fn an_address_that_opens_too_many_connections_loses_its_own_and_no_others() {
        let limiter = ConnectionLimiter::default();
        let mut other = limiter.admit(host(1));
        let mut first = limiter.admit(host(2));
        let mut many: Vec<_> = (1..UNIDENTIFIED_PER_ADDRESS_MAX).map(|_| limiter.admit(host(2))).collect();
        assert!(!is_evicted(&mut first));
        many.push(limiter.admit(host(2)));
        assert!(is_evicted(&mut first) && !is_evicted(&mut other) && !many.iter_mut().any(is_evicted));
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_closed_if_no_call_comes_and_stays_once_one_has_come() {
        let limiter = ConnectionLimiter::default();
        let connect = || {
            let (client, server) = tokio::io::duplex(64);
            let (slot, eviction) = limiter.admit(host(1));
            (client, LimitedIo::new(BoxedIo::new(server), slot, eviction))
        };
        let (_client, mut silent) = connect();
        assert_eq!(silent.read(&mut [0]).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let (_client, mut used) = connect();
        let mut call = Request::new(());
        call.extensions_mut().insert(used.connect_info());
        note_caller(call).unwrap();
        assert!(tokio::time::timeout(FIRST_CALL_TIMEOUT * 2, used.read(&mut [0])).await.is_err(), "it stays open");
    }

    #[test]
    fn a_closed_connection_frees_its_place() {
        let limiter = ConnectionLimiter::default();
        let node = limiter.admit(host(1));
        assert!(node.0.note_node() && node.0.note_node());
        let outsider = limiter.admit(host(1));
        drop((node, outsider));
        assert_eq!((limiter.nodes.available_permits(), limiter.unidentified.count_unauthenticated()), (NODES_MAX, 0));
    }
}
