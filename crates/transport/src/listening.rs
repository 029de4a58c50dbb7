//! The ports of a broker. One port is for the other nodes of the cluster, which speak gRPC. All others are for clients,
//! and serve gRPC and Kafka's protocol. The first bytes of a connection show which one it speaks.
//!
//! Example: `kcat -b 127.0.0.1:9092` and `highwater topic list -b 127.0.0.1:9092` connect to the same listener. The
//! first sends the length of a request, so its connection goes to the server for Kafka's protocol. The second sends
//! `PRI * HTTP/2.0`, so its connection goes to the gRPC server.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use highwater_env::{ClientProtocol, Listener, reject_http1};
use highwater_limits::LogLimiter;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::connections::{ConnectionLimiter, GuardedIo, RateCheck, SMALL_ALLOWANCE_BYTES, guard_connections};

/// Number of connections that may wait for the server of their protocol.
const WAITING_MAX: usize = 64;
/// Number of bytes that a Kafka client must send within the timeout: the length, API key, version and correlation
/// id of its first request.
const KAFKA_HANDSHAKE_BYTES: usize = 12;

/// Accepts connections, and passes each to the server of its protocol.
pub struct ConnectionRouter {
    limiter: Arc<ConnectionLimiter>,
    is_in_rate: RateCheck,
    /// The text for HTTP/1.1 clients, which says what this port is.
    description: String,
    stop: CancellationToken,
    clients: mpsc::Sender<GuardedIo>,
    clients_with_small_buffers: mpsc::Sender<GuardedIo>,
    nodes: mpsc::Sender<GuardedIo>,
    warnings: LogLimiter,
}

/// The connections that speak gRPC.
pub struct GrpcConnections {
    pub clients: mpsc::Receiver<GuardedIo>,
    /// Connections of clients whose [allowance](crate::ConnectionMemory::allowance_bytes) is small.
    pub clients_with_small_buffers: mpsc::Receiver<GuardedIo>,
    /// Connections that came in at the listener for other nodes.
    pub nodes: mpsc::Receiver<GuardedIo>,
}

impl ConnectionRouter {
    /// Creates a router. Also returns the connections for the gRPC servers. Cancelling `stop` ends accepting.
    pub fn new(
        limiter: Arc<ConnectionLimiter>,
        is_in_rate: RateCheck,
        description: String,
        stop: CancellationToken,
    ) -> (Arc<Self>, GrpcConnections) {
        let (clients, client_connections) = mpsc::channel(WAITING_MAX);
        let (nodes, node_connections) = mpsc::channel(WAITING_MAX);
        let (clients_with_small_buffers, with_small_buffers) = mpsc::channel(WAITING_MAX);
        let router = Self {
            clients_with_small_buffers,
            limiter,
            is_in_rate,
            description,
            stop,
            clients,
            nodes,
            warnings: LogLimiter::default(),
        };
        (
            Arc::new(router),
            GrpcConnections {
                clients: client_connections,
                clients_with_small_buffers: with_small_buffers,
                nodes: node_connections,
            },
        )
    }

    /// Accepts the connections of `listener`, which has the name `name`. Returns those of Kafka clients. The others
    /// go to a gRPC server.
    pub fn accept(
        self: &Arc<Self>,
        listener: Box<dyn Listener>,
        name: &str,
        needs_login: bool,
    ) -> mpsc::Receiver<GuardedIo> {
        let (kafka, connections) = mpsc::channel(WAITING_MAX);
        let accepted =
            guard_connections(listener, name, needs_login, Arc::clone(&self.limiter), Arc::clone(&self.is_in_rate));
        let this = Arc::clone(self);
        tokio::spawn(async move { this.route_all(accepted, kafka).await });
        connections
    }

    /// Passes on all accepted connections. Waits for the first bytes of several connections at the same time.
    async fn route_all(&self, accepted: impl Stream<Item = io::Result<GuardedIo>>, kafka: mpsc::Sender<GuardedIo>) {
        let mut accepted = pin!(accepted);
        let mut beginning = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                Some(()) = beginning.next() => {}
                next = accepted.next() => match next {
                    Some(Ok(connection)) => beginning.push(self.route(connection, &kafka)),
                    Some(Err(error)) => tracing::debug!(%error, "a connection was not accepted"),
                    None => return,
                },
            }
        }
    }

    /// Passes the connection to the server of its protocol. Closes it if there is none.
    async fn route(&self, mut connection: GuardedIo, kafka: &mpsc::Sender<GuardedIo>) {
        let first = match connection.peek().await {
            Ok(first) => first,
            // The TLS handshake has failed.
            Err(error) if error.kind() == io::ErrorKind::InvalidData && !connection.is_from_node() => {
                return self.limiter.note_rejection(connection.peer().address, &error);
            }
            // The peer has closed the connection, or has sent too little in time.
            Err(_) => return,
        };
        match ClientProtocol::detect(first) {
            // An error means that the broker stops.
            ClientProtocol::Http2 if connection.is_from_node() => _ = self.nodes.send(connection).await,
            ClientProtocol::Http2 if connection.memory().allowance_bytes() == SMALL_ALLOWANCE_BYTES => {
                _ = self.clients_with_small_buffers.send(connection).await;
            }
            ClientProtocol::Http2 => _ = self.clients.send(connection).await,
            ClientProtocol::Kafka if connection.is_from_node() => {
                self.warn(&connection, "a Kafka client connected to the internal listener; it must use broker.listen");
            }
            ClientProtocol::Kafka => {
                connection.expect(KAFKA_HANDSHAKE_BYTES);
                let _ = kafka.send(connection).await;
            }
            ClientProtocol::Http1 => reject_http1(connection, &self.description).await,
            ClientProtocol::Tls => self.warn(&connection, "a client speaks TLS to a plaintext listener"),
        }
    }

    /// Logs why a connection is closed.
    fn warn(&self, connection: &GuardedIo, why: &str) {
        self.limiter.note_rejection(connection.peer().address, &why);
        if let Some(held_back) = self.warnings.admit() {
            tracing::warn!(peer = ?connection.peer().address, held_back, "closed a connection: {why}");
        }
    }
}
