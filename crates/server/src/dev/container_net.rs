//! Lets the host and other containers use the same port.
//!
//! A client asks its bootstrap address for the broker's address, and connects there. No single address suits everybody.
//! So connections from the container's own networks go to a second listener, which has no port of its own.
//!
//! Example: the container is 172.18.0.2 in 172.18.0.0/16. The published port forwards from the gateway 172.18.0.1, and
//! those clients are told 127.0.0.1:9092. A client at 172.18.0.3 is told 172.18.0.2:9092.

use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::sync::Arc;

use async_trait::async_trait;
use highwater_broker::DEFAULT_LISTENER;
use highwater_env::{BoxedIo, Listener, ListenerRole, Net, TcpNet};
use highwater_settings::Config;
use highwater_types::HostPort;
use tokio::sync::{Mutex, mpsc};

const CONTAINERS_LISTENER: &str = "CONTAINERS";
/// The most connections that wait for the second listener. Further ones are closed.
const BACKLOG: usize = 1024;

/// The IPv4 networks to which this container is attached.
#[derive(Clone, Default)]
struct Networks {
    /// The address and the mask of each one.
    attached: Vec<(Ipv4Addr, Ipv4Addr)>,
    /// The sources of forwarded connections: the gateways, and with rootless Podman the container itself.
    forwarders: Vec<IpAddr>,
}

impl Networks {
    /// Parses `/proc/net/route`: see proc_net(5).
    fn parse(routes: &str) -> Self {
        let address = |hex: &str| u32::from_str_radix(hex, 16).ok().map(|bits| Ipv4Addr::from(bits.to_ne_bytes()));
        let mut networks = Self::default();
        for line in routes.lines() {
            match line.split_whitespace().map(address).collect::<Vec<_>>()[..] {
                [_, _, Some(gateway), ..] if !gateway.is_unspecified() => networks.forwarders.push(gateway.into()),
                [_, Some(network), _, _, _, _, _, Some(mask), ..] => networks.attached.push((network, mask)),
                _ => {}
            }
        }
        networks
    }

    fn is_other_container(&self, peer: IpAddr) -> bool {
        let IpAddr::V4(address) = peer else { return false };
        !self.forwarders.contains(&peer) && self.attached.iter().any(|(network, mask)| address & mask == *network)
    }
}

/// Returns this container's address in a network. Connecting a UDP socket sends nothing.
fn own_address(network: Ipv4Addr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((Ipv4Addr::from_bits(network.to_bits() | 1), 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// TCP, with the listener for other containers.
pub(super) struct ContainerNet {
    networks: Networks,
    /// The port of `broker.listen`.
    port: u16,
    to_second: mpsc::Sender<BoxedIo>,
    of_second: Arc<Mutex<mpsc::Receiver<BoxedIo>>>,
}

impl ContainerNet {
    /// Adds the second listener to `config`. Returns `None` if the advertised address may suit other containers
    /// already, or if there is no network.
    pub fn add_listener(config: &mut Config) -> Option<Self> {
        let port = config.broker.listen.port;
        let is_taken = config.kafka.listeners.get(CONTAINERS_LISTENER).is_some();
        if !config.broker.advertised.as_ref()?.is_loopback() || port == 0 || is_taken {
            return None;
        }
        let mut networks = Networks::parse(&std::fs::read_to_string("/proc/net/route").ok()?);
        let own: Vec<IpAddr> = networks.attached.iter().filter_map(|(network, _)| own_address(*network)).collect();
        let host = match own[..] {
            [] => return None,
            [only] => only.to_string(),
            // Docker's DNS resolves the name to the address in the client's network.
            _ => std::env::var("HOSTNAME").ok()?,
        };
        // The host's port is another one, so a client within this container can't use the host's address either.
        if ![0, port].contains(&config.broker.advertised.as_ref()?.port) {
            networks.attached.push((Ipv4Addr::LOCALHOST, Ipv4Addr::BROADCAST));
        } else {
            networks.forwarders.extend(own);
        }
        config.kafka.listeners.0.push((CONTAINERS_LISTENER.to_owned(), HostPort::new(super::LOOPBACK, 0)));
        config.kafka.advertised_listeners.0.push((CONTAINERS_LISTENER.to_owned(), HostPort::new(host, port)));
        let (to_second, of_second) = mpsc::channel(BACKLOG);
        Some(Self { networks, port, to_second, of_second: Arc::new(Mutex::new(of_second)) })
    }
}

#[async_trait]
impl Net for ContainerNet {
    async fn bind(&self, role: ListenerRole<'_>, host: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        Ok(match role {
            ListenerRole::Clients(CONTAINERS_LISTENER) => {
                Box::new(SecondListener { port: self.port, connections: Arc::clone(&self.of_second) })
            }
            ListenerRole::Clients(DEFAULT_LISTENER) if port == self.port => Box::new(SharedListener {
                socket: TcpNet.bind(role, host, port).await?,
                networks: self.networks.clone(),
                to_second: self.to_second.clone(),
            }),
            _ => TcpNet.bind(role, host, port).await?,
        })
    }

    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxedIo> {
        TcpNet.connect(host, port).await
    }
}

struct SharedListener {
    socket: Box<dyn Listener>,
    networks: Networks,
    to_second: mpsc::Sender<BoxedIo>,
}

#[async_trait]
impl Listener for SharedListener {
    fn port(&self) -> u16 {
        self.socket.port()
    }

    async fn accept(&mut self) -> io::Result<BoxedIo> {
        loop {
            let connection = self.socket.accept().await?;
            if !connection.peer().address.is_some_and(|peer| self.networks.is_other_container(peer)) {
                return Ok(connection);
            }
            let _ = self.to_second.try_send(connection);
        }
    }
}

struct SecondListener {
    port: u16,
    connections: Arc<Mutex<mpsc::Receiver<BoxedIo>>>,
}

#[async_trait]
impl Listener for SecondListener {
    fn port(&self) -> u16 {
        self.port
    }

    async fn accept(&mut self) -> io::Result<BoxedIo> {
        self.connections.lock().await.recv().await.ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_neighbours_in_the_network_count_as_containers() {
        let networks = Networks::parse(
            "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU\n\
             eth0 00000000 010012AC 0003 0 0 0 00000000 0\n\
             eth0 000012AC 00000000 0001 0 0 0 0000FFFF 0\n",
        );
        // The last address is that of Docker Desktop's forwarder.
        let peers = ["172.18.0.3", "172.18.0.1", "127.0.0.1", "192.168.65.1"];
        assert_eq!(peers.map(|peer| networks.is_other_container(peer.parse().unwrap())), [true, false, false, false]);
    }
}
