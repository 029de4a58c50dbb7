//! The network of a simulated cluster: turmoil's, behind the same trait as the real network. Beyond what turmoil does
//! to messages, a test can reset connections, as a router or a peer's kernel does.
//!
//! A node shows a certificate to other nodes, as with TLS, so the nodes check in each run that nobody speaks for
//! another one. The hosts of brokers are called `broker-1` and so on, and those of controllers `controller-1`. Other
//! programs show a certificate if [`SimNet::with_certificate`] gives them one.

use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use async_trait::async_trait;
use highwater_env::{BoxedIo, CertificateNames, Listener, ListenerRole, Net, Peer};
use highwater_types::NodeName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use turmoil::net::TcpStream;

use crate::link::{InFlight, Link};

/// The time in which a host without a process refuses a connection.
const REFUSAL_TIME: Duration = Duration::from_millis(2);

/// All connections of one simulation. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Connections(Arc<Mutex<OpenConnections>>);

#[derive(Debug, Default)]
struct OpenConnections {
    /// The ends of all open connections, numbered in the order in which they were made.
    ends: BTreeMap<u64, ConnectionEnd>,
    made: u64,
    /// The clients of accepted connections, by their addresses, until their side of the connection is open, too.
    accepted: BTreeMap<SocketAddr, Peer>,
    /// See [`Connections::refuse`].
    refusing: watch::Sender<BTreeSet<String>>,
    between_nodes: Link,
}

/// The state of one end of a connection.
#[derive(Debug)]
struct ConnectionEnd {
    /// The host that this end is on, and the host of the other end.
    hosts: (String, String),
    is_reset: bool,
    /// Reads wait, whatever has arrived.
    is_stalled: bool,
    /// Wakes the tasks that wait to read and to write, in the order of [`Direction`].
    waiting: [Option<Waker>; 2],
}

impl Connections {
    /// Returns a network in which each connection between two nodes runs over `link`.
    pub fn with_link(link: Link) -> Self {
        Self(Arc::new(Mutex::new(OpenConnections { between_nodes: link, ..OpenConnections::default() })))
    }

    fn open(&self) -> MutexGuard<'_, OpenConnections> {
        // Every change leaves the list in a good state, so it can be used even if a task panicked while it held the
        // lock.
        self.0.lock()
    }

    /// Returns the network as `host` sees it.
    pub fn net_for(&self, host: &str) -> SimNet {
        SimNet { host: host.to_owned(), connections: self.clone(), certificate: None }
    }

    /// Resets every connection between two hosts for which `is_hit` returns true. Both ends fail from now on, and
    /// data in flight is lost. Returns the number of ends that were reset: two for each connection. `is_hit` is
    /// called with the two hosts in both orders.
    pub fn reset(&self, is_hit: impl Fn(&str, &str) -> bool) -> usize {
        let mut woken = Vec::new();
        let mut hit = 0;
        for end in self.open().ends.values_mut() {
            let (a, b) = &end.hosts;
            if !end.is_reset && (is_hit(a, b) || is_hit(b, a)) {
                end.is_reset = true;
                hit += 1;
                woken.extend(end.waiting.iter_mut().filter_map(Option::take));
            }
        }
        // Wake only after the lock is released: a waker may drop a connection, which takes the lock.
        woken.into_iter().for_each(Waker::wake);
        hit
    }

    /// Refuses connections to `host` until it listens again, as the kernel does after a process has died. In turmoil, a
    /// crashed host does not respond, like one without power.
    pub fn refuse(&self, host: &str) {
        let refusing = self.open().refusing.clone();
        refusing.send_if_modified(|hosts| hosts.insert(host.to_owned()));
    }

    /// Holds back what `host` receives on its open connections with `peers`, as lost packets or a stuck proxy do.
    pub fn stall(&self, host: &str, peers: &[String]) {
        for end in self.open().ends.values_mut() {
            end.is_stalled |= end.hosts.0 == host && peers.contains(&end.hosts.1);
        }
    }

    /// Ends [`Self::stall`].
    pub fn release(&self, host: &str) {
        let mut woken = Vec::new();
        for end in self.open().ends.values_mut().filter(|end| end.is_stalled && end.hosts.0 == host) {
            end.is_stalled = false;
            woken.extend(end.waiting[Direction::Read as usize].take());
        }
        woken.into_iter().for_each(Waker::wake);
    }

    fn add(&self, stream: TcpStream, hosts: (String, String)) -> BoxedIo {
        let mut open = self.open();
        open.made += 1;
        let number = open.made;
        let has_link = open.between_nodes != Link::default()
            && [&hosts.0, &hosts.1].into_iter().all(|host| certificate_of(host).is_some());
        let in_flight = has_link.then(|| InFlight::new(open.between_nodes));
        open.ends.insert(number, ConnectionEnd { hosts, is_reset: false, is_stalled: false, waiting: [None, None] });
        BoxedIo::new(Connection { stream, in_flight, number, connections: self.clone() })
    }
}

/// The network of one simulated host. It works only inside of a turmoil simulation, and connects to hosts by name.
#[derive(Debug, Clone)]
pub struct SimNet {
    host: String,
    connections: Connections,
    /// The certificate of a program that is not a node.
    certificate: Option<CertificateNames>,
}

impl SimNet {
    /// Returns this network for a program that shows a certificate to all servers. The host must not be a node's.
    #[must_use]
    pub fn with_certificate(self, certificate: CertificateNames) -> Self {
        Self { certificate: Some(certificate), ..self }
    }
}

struct SimListener {
    listener: turmoil::net::TcpListener,
    port: u16,
    is_for_nodes: bool,
    net: SimNet,
}

#[async_trait]
impl Listener for SimListener {
    fn port(&self) -> u16 {
        self.port
    }
    async fn accept(&mut self) -> io::Result<BoxedIo> {
        let (stream, address) = self.listener.accept().await?;
        let host = name(address);
        let certificate = certificate_of(&host).filter(|_| self.is_for_nodes);
        let io = self.net.connections.add(stream, (self.net.host.clone(), host));
        if let Some(certificate) = certificate {
            io.peer().set_certificate(certificate);
        }
        self.net.connections.open().accepted.insert(address, io.peer().clone());
        Ok(io)
    }
}

fn name(address: SocketAddr) -> String {
    turmoil::reverse_lookup(address.ip()).unwrap_or_else(|| address.ip().to_string())
}

/// Returns the names in the certificate of a host. `None`: the host is not a node.
fn certificate_of(host: &str) -> Option<CertificateNames> {
    let roles = match host.split_once('-')? {
        ("broker", id) => vec![NodeName::Broker(id.parse().ok()?)],
        ("controller", id) => vec![NodeName::Controller(id.parse().ok()?)],
        ("node", id) => vec![NodeName::Broker(id.parse().ok()?), NodeName::Controller(id.parse().ok()?)],
        _ => return None,
    };
    Some(CertificateNames {
        subject: format!("CN={host}"),
        common_name: Some(host.to_owned()),
        uris: roles.iter().map(NodeName::to_string).collect(),
        hosts: vec![host.to_owned()],
    })
}

#[async_trait]
impl Net for SimNet {
    /// Binds the address of the simulated host, whatever `_host` is. A host has one address, which it gets at run
    /// time.
    async fn bind(&self, role: ListenerRole<'_>, _host: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        let listener = turmoil::net::TcpListener::bind((std::net::Ipv4Addr::UNSPECIFIED, port)).await?;
        let refusing = self.connections.open().refusing.clone();
        refusing.send_if_modified(|hosts| hosts.remove(&self.host));
        let port = listener.local_addr()?.port();
        Ok(Box::new(SimListener { listener, port, is_for_nodes: role == ListenerRole::Nodes, net: self.clone() }))
    }
    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxedIo> {
        let mut refusing = self.connections.open().refusing.subscribe();
        let stream = tokio::select! {
            biased;
            true = async { refusing.wait_for(|hosts| hosts.contains(host)).await.is_ok() } => {
                tokio::time::sleep(REFUSAL_TIME).await;
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            stream = TcpStream::connect((host, port)) => stream?,
        };
        // The server has accepted the connection by now, and can't have read anything from it yet.
        let accepted = self.connections.open().accepted.remove(&stream.local_addr()?);
        if let (Some(client), Some(certificate)) = (accepted, &self.certificate) {
            client.set_certificate(certificate.clone());
        }
        Ok(self.connections.add(stream, (self.host.clone(), host.to_owned())))
    }
}

/// An end of a connection, as an application reads from it and writes to it.
struct Connection {
    stream: TcpStream,
    in_flight: Option<InFlight>,
    number: u64,
    connections: Connections,
}

#[derive(Clone, Copy)]
enum Direction {
    Read,
    Write,
}

impl Connection {
    /// Fails if the connection was reset. Otherwise returns whether it is stalled. A reset or a release wakes `cx`.
    fn check(&self, direction: Direction, cx: &Context<'_>) -> io::Result<bool> {
        match self.connections.open().ends.get_mut(&self.number) {
            Some(end) if !end.is_reset => {
                end.waiting[direction as usize] = Some(cx.waker().clone());
                Ok(end.is_stalled)
            }
            _ => Err(io::Error::new(io::ErrorKind::ConnectionReset, "simulated: the connection was reset")),
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let _gone = self.connections.open().ends.remove(&self.number);
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.check(Direction::Read, cx)? {
            return Poll::Pending;
        }
        let Self { stream, in_flight, .. } = &mut *self;
        match in_flight {
            Some(in_flight) => in_flight.poll_read(Pin::new(stream), cx, buf),
            None => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check(Direction::Write, cx)?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[test]
    fn a_reset_fails_both_ends_of_a_simulated_connection() {
        async fn expect_reset(mut io: BoxedIo) -> turmoil::Result {
            assert_eq!(io.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
            assert_eq!(io.write_u8(1).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
            Ok(())
        }

        let connections = Connections::default();
        let mut sim = turmoil::Builder::new().build();
        let server = connections.net_for("server");
        let client = connections.net_for("client");
        // Both ends are clients of turmoil, because `run` waits only for those.
        sim.client("server", async move {
            let mut listener = server.bind(ListenerRole::Nodes, "server", 9092).await?;
            let mut io = listener.accept().await?;
            let byte = io.read_u8().await?;
            io.write_u8(byte + 1).await?;
            expect_reset(io).await
        });
        let (responded, has_response) = watch::channel(false);
        sim.client("client", async move {
            let mut io = client.connect("server", 9092).await?;
            io.write_u8(41).await?;
            assert_eq!(io.read_u8().await?, 42);
            responded.send_replace(true);
            expect_reset(io).await
        });
        while !*has_response.borrow() {
            sim.step().unwrap();
        }
        assert_eq!(connections.reset(|a, b| a == "server" && b == "other"), 0);
        assert_eq!(connections.reset(|a, b| a == "server" && b == "client"), 2);
        sim.run().unwrap();
    }

    #[test]
    fn a_node_shows_its_certificate_to_nodes_only() {
        let connections = Connections::default();
        let mut sim = turmoil::Builder::new().build();
        let controller = connections.net_for("controller-1");
        let broker = connections.net_for("broker-7");
        sim.client("controller-1", async move {
            let mut for_nodes = controller.bind(ListenerRole::Nodes, "controller-1", 1).await?;
            let mut for_clients = controller.bind(ListenerRole::Clients("DEFAULT"), "controller-1", 2).await?;
            let accepted = [for_nodes.accept().await?, for_clients.accept().await?];
            let names = accepted.map(|io| io.peer().certificate().map(|names| names.uris.join(" ")));
            assert_eq!(names, [Some("highwater://broker/7".to_owned()), None]);
            Ok(())
        });
        sim.client("broker-7", async move {
            let mut connected = [broker.connect("controller-1", 1).await?, broker.connect("controller-1", 2).await?];
            for io in &mut connected {
                assert_eq!(io.read(&mut [0]).await?, 0, "the controller has looked, and closed the connection");
            }
            Ok(())
        });
        sim.run().unwrap();
    }

    #[test]
    fn a_client_shows_the_certificate_that_its_network_has() {
        let connections = Connections::default();
        let mut sim = turmoil::Builder::new().build();
        let server = connections.net_for("server");
        let client = connections.net_for("client");
        sim.client("server", async move {
            let mut listener = server.bind(ListenerRole::Clients("DEFAULT"), "server", 1).await?;
            let mut subjects = Vec::new();
            for _ in 0..2 {
                let mut io = listener.accept().await?;
                io.read_exact(&mut [0]).await?;
                subjects.push(io.peer().certificate().map(|names| names.subject.clone()));
            }
            assert_eq!(subjects, [Some("CN=alice".to_owned()), None]);
            Ok(())
        });
        sim.client("client", async move {
            let certificate = CertificateNames {
                subject: "CN=alice".to_owned(),
                common_name: Some("alice".to_owned()),
                uris: Vec::new(),
                hosts: Vec::new(),
            };
            for net in [client.clone().with_certificate(certificate), client] {
                let mut io = net.connect("server", 1).await?;
                io.write_all(&[1]).await?;
                assert_eq!(io.read(&mut [0]).await?, 0, "the server has looked, and closed the connection");
            }
            Ok(())
        });
        sim.run().unwrap();
    }

    #[test]
    fn a_host_whose_process_was_killed_refuses_connections() {
        let connections = Connections::default();
        let mut sim = turmoil::Builder::new().build();
        let client = connections.net_for("client");
        sim.host("server", std::future::pending);
        sim.crash("server");
        connections.refuse("server");
        sim.client("client", async move {
            let error = client.connect("server", 9092).await.err();
            assert_eq!(error.map(|error| error.kind()), Some(io::ErrorKind::ConnectionRefused));
            Ok(())
        });
        sim.run().unwrap();
    }

    #[test]
    fn a_connection_that_ended_is_not_counted_by_a_reset() {
        let connections = Connections::default();
        let mut sim = turmoil::Builder::new().build();
        let server = connections.net_for("server");
        let client = connections.net_for("client");
        sim.host("server", move || {
            let server = server.clone();
            async move {
                let mut listener = server.bind(ListenerRole::Nodes, "server", 9092).await?;
                drop(listener.accept().await?);
                std::future::pending().await
            }
        });
        sim.client("client", async move {
            let mut io = client.connect("server", 9092).await?;
            assert_eq!(io.read(&mut [0]).await?, 0);
            Ok(())
        });
        sim.run().unwrap();
        assert_eq!(connections.reset(|_, _| true), 0);
    }
}
