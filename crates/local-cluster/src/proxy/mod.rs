//! A network between the processes of a local cluster that can be impaired.
//!
//! Each node is reached through a proxy of its own. The proxy finds out which process is at the other end of a
//! connection, and forwards the bytes of each direction as the current [`Impairment`]s allow.
//!
//! This is how it compares with a real network:
//! - A cut direction carries no bytes, and does not pass on the end of a connection either. The sender's buffers fill
//!   up, as they do when packets are lost. The opposite direction soon stops too, because its acknowledgements are
//!   lost.
//! - When a cut ends, the bytes that were held up arrive late, as if sent again, or the connection is reset, as if it
//!   had timed out.
//! - The proxy accepts connections to a node that is cut off or dead, and these then hang or are reset. A real network
//!   would not accept them.
//! - Packets are not reordered.

mod links;
mod origin;
mod pump;

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{broadcast, watch};
use tokio::task::JoinHandle;

pub use links::{Effect, Host, Impairment, Side};
use links::{LinkQuality, combine_effects};
use origin::Origin;

use crate::NodeId;

/// The nodes by process id. A process that is not listed is a client.
#[derive(Debug, Clone, Default)]
pub struct Processes(Arc<Mutex<BTreeMap<u32, NodeId>>>);

impl Processes {
    pub fn insert(&self, pid: u32, node: NodeId) {
        let mut pids = self.0.lock();
        pids.retain(|_, other| *other != node);
        pids.insert(pid, node);
    }

    fn all(&self) -> Vec<(u32, NodeId)> {
        self.0.lock().iter().map(|(pid, node)| (*pid, *node)).collect()
    }
}

/// Identifies an impairment until it is lifted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImpairmentId(u64);

/// The effect on held-up connections when an impairment is lifted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Aftermath {
    /// Connections continue, and the bytes that were held up arrive.
    Deliver,
    /// Connections are reset.
    Reset,
}

/// The network of a cluster: all proxies together. Clones share the same network.
#[derive(Clone)]
pub struct Network {
    impairments: Arc<watch::Sender<Vec<(ImpairmentId, Impairment)>>>,
    resets: broadcast::Sender<(Side, Side)>,
    processes: Processes,
    next: Arc<AtomicU64>,
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").field("impairments", &*self.impairments.borrow()).finish_non_exhaustive()
    }
}

impl Network {
    pub fn new(processes: Processes) -> Self {
        let (resets, _) = broadcast::channel(64);
        Self { impairments: Arc::new(watch::channel(Vec::new()).0), resets, processes, next: Arc::default() }
    }

    /// Returns whether proxies can find out which node has opened a connection. If not, every connection counts as a
    /// client's, and an impairment between two nodes has no effect.
    pub fn knows_origins() -> bool {
        origin::is_supported()
    }

    /// Adds an impairment to those that exist. It takes effect immediately.
    pub fn impair(&self, impairment: Impairment) -> ImpairmentId {
        let id = ImpairmentId(self.next.fetch_add(1, Ordering::Relaxed));
        self.impairments.send_modify(|all| all.push((id, impairment)));
        id
    }

    /// Ends an impairment. Does nothing if it has ended already.
    pub fn lift(&self, id: ImpairmentId, aftermath: Aftermath) {
        let lifted =
            self.impairments.borrow().iter().find(|(other, _)| *other == id).map(|(_, impairment)| impairment.clone());
        let Some(lifted) = lifted else { return };
        if aftermath == Aftermath::Reset {
            // The reset comes first, so that none of the held-up bytes arrive.
            self.reset(lifted.from, lifted.to);
        }
        self.impairments.send_modify(|all| all.retain(|(other, _)| *other != id));
    }

    /// Resets every connection between `a` and `b`, whichever of them has opened it. New connections can be opened
    /// immediately.
    pub fn reset(&self, a: Side, b: Side) {
        // Sending fails only if there is no connection.
        let _ = self.resets.send((a, b));
    }

    /// Runs the proxy of `node`. Forwards connections that come in at `listener` to `port`, on which the node listens.
    pub(crate) fn serve(&self, node: NodeId, listener: TcpListener, port: u16) -> JoinHandle<()> {
        let network = self.clone();
        tokio::spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((inbound, peer)) => {
                        let network = network.clone();
                        tokio::spawn(async move { network.carry_connection(inbound, peer.port(), node, port).await });
                    }
                    // This process is out of file descriptors, or the connection was closed before it was accepted.
                    Err(error) => {
                        tracing::debug!(%node, %error, "a proxy could not accept a connection");
                        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
                    }
                }
            }
        })
    }

    async fn carry_connection(&self, mut inbound: TcpStream, peer_port: u16, node: NodeId, port: u16) {
        // This comes first, so that a reset during the steps below also ends this connection.
        let mut resets = self.resets.subscribe();
        let Ok(own_port) = inbound.local_addr().map(|own| own.port()) else { return };
        let processes = self.processes.all();
        let looked_up = tokio::task::spawn_blocking(move || origin::find_origin(peer_port, own_port, &processes)).await;
        let from = match looked_up {
            Ok(Origin::Node(node)) => Host::Node(node),
            Ok(Origin::Other) => Host::Clients,
            // The connection was closed before its process was found. No impairment could be applied to it, so it is
            // reset. A node or client that still needs it connects again.
            Ok(Origin::Gone) if Self::knows_origins() => return pump::reset(&inbound),
            Ok(Origin::Gone) | Err(_) => Host::Clients,
        };
        let to_node = self.direction(from, Host::Node(node));
        let from_node = self.direction(Host::Node(node), from);
        let mut outbound = None;
        let carried = async {
            // The handshake of TCP needs both directions.
            to_node.wait_until_open().await;
            from_node.wait_until_open().await;
            match TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await {
                Ok(connected) => {
                    // The nodes send small messages without delay (TCP_NODELAY), and so must the proxy.
                    let _ = connected.set_nodelay(true).and(inbound.set_nodelay(true));
                    pump::copy_both_directions(&mut inbound, outbound.insert(connected), &to_node, &from_node).await;
                }
                Err(_) => {
                    from_node.wait_until_open().await;
                    pump::reset(&inbound);
                }
            }
        };
        tokio::select! {
            biased;
            () = wait_for_reset(&mut resets, from, Host::Node(node)) => {
                pump::reset(&inbound);
                outbound.iter().for_each(pump::reset);
            }
            () = carried => {}
        }
    }

    fn direction(&self, from: Host, to: Host) -> Direction {
        Direction { from, to, impairments: self.impairments.subscribe() }
    }
}

/// Waits for a reset that concerns connections between `a` and `b`.
async fn wait_for_reset(resets: &mut broadcast::Receiver<(Side, Side)>, a: Host, b: Host) {
    loop {
        match resets.recv().await {
            Ok((one, other)) if (one.contains(a) && other.contains(b)) || (one.contains(b) && other.contains(a)) => {
                return;
            }
            Ok(_) => {}
            // Too many resets came at the same time, and some were missed. One of them may have been for this
            // connection.
            Err(broadcast::error::RecvError::Lagged(_)) => return,
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}

/// A direction of the traffic between two hosts.
pub(crate) struct Direction {
    from: Host,
    to: Host,
    impairments: watch::Receiver<Vec<(ImpairmentId, Impairment)>>,
}

impl Direction {
    pub(crate) fn quality(&self) -> LinkQuality {
        combine_effects(self.impairments.borrow().iter().map(|(_, impairment)| impairment), self.from, self.to)
    }

    /// Waits until this direction is not cut.
    pub(crate) async fn wait_until_open(&self) {
        let mut impairments = self.impairments.clone();
        let open = |all: &Vec<(ImpairmentId, Impairment)>| {
            !combine_effects(all.iter().map(|(_, impairment)| impairment), self.from, self.to).is_cut
        };
        if impairments.wait_for(open).await.is_err() {
            // The network was dropped, so nobody can lift the cut any more.
            std::future::pending::<()>().await;
        }
    }
}

/// Listens on `port` of the loopback interface, for a proxy.
pub(crate) async fn listen(port: u16) -> io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await
}

#[cfg(test)]
mod tests;
