//! The controller's port, at which brokers and other controllers call it by gRPC.
//!
//! Clients of the cluster come here by mistake, and are told where the brokers are: gRPC clients by the Metadata
//! service, HTTP/1.1 clients by a line of text, and Kafka clients by an error code and a line in this controller's log.

use std::io::{self, Cursor};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt as _};
use highwater_env::{BoxedIo, ClientProtocol, FIRST_BYTES, Listener, incoming, reject_http1};
use highwater_limits::LogLimiter;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::connections::{ConnectionLimiter, LimitedIo};

/// Time within which a new connection has to show its protocol, and within which a Kafka client gets its response.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(10);
/// The request with which Kafka clients begin.
const API_VERSIONS: i16 = 18;
/// "The request was sent to an endpoint of the wrong type": Kafka's response to a client that has reached a controller
/// in place of a broker (KIP-919).
const MISMATCHED_ENDPOINT_TYPE: i16 = 114;

/// Tells clients of other protocols where the brokers are.
struct Guide<F> {
    directions: F,
    limiter: ConnectionLimiter,
    warnings: LogLimiter,
}

/// Returns the gRPC connections of `listener`. All others get `directions`, and are closed. The number of
/// connections is bounded, also of those whose first bytes have not come yet.
pub(crate) fn grpc_connections(
    listener: Box<dyn Listener>,
    directions: impl Fn() -> String + Send + Sync + 'static,
) -> impl Stream<Item = io::Result<LimitedIo>> + Send {
    let guide = Arc::new(Guide { directions, limiter: ConnectionLimiter::default(), warnings: LogLimiter::default() });
    let accepted = Box::pin(incoming(listener));
    // The connections whose first bytes have not come yet.
    let beginning = FuturesUnordered::new();
    futures::stream::unfold((accepted, beginning, guide), |(mut accepted, mut beginning, guide)| async move {
        loop {
            tokio::select! {
                biased;
                Some(connection) = beginning.next() => if let Some(connection) = connection {
                    return Some((Ok(connection), (accepted, beginning, guide)));
                },
                next = accepted.next() => beginning.push(Arc::clone(&guide).admit(next?.ok()?)),
            }
        }
    })
}

impl<F: Fn() -> String> Guide<F> {
    /// Gives a connection a slot. Returns it if it speaks gRPC.
    async fn admit(self: Arc<Self>, connection: BoxedIo) -> Option<LimitedIo> {
        let (slot, mut eviction) = self.limiter.admit(connection.peer().address);
        tokio::select! {
            biased;
            () = eviction.wait() => None,
            grpc = self.check_protocol(connection) => grpc.map(|io| LimitedIo::new(io, slot, eviction)),
        }
    }

    /// Returns the connection if it speaks gRPC. Responds and closes it if it speaks another protocol.
    async fn check_protocol(&self, mut connection: BoxedIo) -> Option<BoxedIo> {
        let mut first = [0; FIRST_BYTES];
        timeout(FIRST_BYTES_TIMEOUT, connection.read_exact(&mut first)).await.ok()?.ok()?;
        match ClientProtocol::detect(first) {
            ClientProtocol::Http2 => return Some(put_back(connection, first)),
            ClientProtocol::Http1 => {
                reject_http1(connection, &format!("This is Highwater: {}", (self.directions)())).await;
            }
            ClientProtocol::Kafka => {
                self.warn(
                    &connection,
                    "a client speaks Kafka's protocol, or an unknown one, to this controller's port",
                );
                // An error means that the client has gone, or has sent something else.
                let _ = timeout(FIRST_BYTES_TIMEOUT, reject_kafka(put_back(connection, first))).await;
            }
            ClientProtocol::Tls => {
                self.warn(&connection, "a client speaks TLS to this controller's port, which does not use TLS")
            }
        }
        None
    }

    fn warn(&self, connection: &BoxedIo, what: &str) {
        if let Some(held_back) = self.warnings.admit() {
            tracing::warn!(
                peer = ?connection.peer().address, held_back, "{what}; closed its connection: {}", (self.directions)()
            );
        }
    }
}

/// Returns a connection that begins with `first`, which was read from it already.
fn put_back(connection: BoxedIo, first: [u8; FIRST_BYTES]) -> BoxedIo {
    let peer = connection.peer().clone();
    let (read, write) = tokio::io::split(connection);
    BoxedIo::new(tokio::io::join(Cursor::new(first).chain(read), write)).from_peer(peer)
}

/// Responds to the first request of a Kafka client with an error, if that request is ApiVersions.
async fn reject_kafka(mut connection: BoxedIo) -> io::Result<()> {
    let _length = connection.read_i32().await?;
    let api = connection.read_i16().await?;
    let version = connection.read_i16().await?;
    let correlation_id = connection.read_i32().await?;
    if api != API_VERSIONS {
        return Ok(());
    }
    // The correlation id, the error code, an empty list of APIs and, depending on the version, the throttle time and an
    // empty list of tagged fields.
    let mut response = [&correlation_id.to_be_bytes()[..], &MISMATCHED_ENDPOINT_TYPE.to_be_bytes()].concat();
    response.extend_from_slice(match version {
        0 => &[0; 4],
        1 | 2 => &[0; 8],
        _ => &[1, 0, 0, 0, 0, 0],
    });
    connection.write_i32(response.len() as i32).await?;
    connection.write_all(&response).await?;
    connection.shutdown().await?;
    // If the connection were closed with unread bytes, the response might be lost.
    tokio::io::copy(&mut connection, &mut tokio::io::sink()).await.map(drop)
}

#[cfg(test)]
mod tests {
    use highwater_env::{ListenerRole, Net as _, QueuedListener, TcpNet};

    use super::*;

    /// Sends `request` to a controller's port, and returns the response and the gRPC connections.
    async fn ask(request: &[u8]) -> (Vec<u8>, Vec<LimitedIo>) {
        let listener = TcpNet.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
        let mut client = TcpNet.connect("127.0.0.1", listener.port()).await.unwrap();
        client.write_all(request).await.unwrap();
        client.shutdown().await.unwrap();
        let mut connections = Box::pin(grpc_connections(listener, || "the brokers are at b:1".to_owned()));
        let mut response = Vec::new();
        let mut grpc = Vec::new();
        tokio::select! {
            biased;
            Some(connection) = connections.next() => grpc.push(connection.unwrap()),
            read = timeout(Duration::from_secs(20), client.read_to_end(&mut response)) => {
                read.unwrap().unwrap();
            }
        }
        (response, grpc)
    }

    #[tokio::test]
    async fn clients_of_other_protocols_are_told_where_the_brokers_are() {
        let (page, grpc) = ask(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await;
        let page = String::from_utf8(page).unwrap();
        assert!(page.starts_with("HTTP/1.1 400 ") && page.ends_with("the brokers are at b:1\n"), "{page}");
        assert!(grpc.is_empty());
        // ApiVersions in version 0 with the correlation id 7, and without a client id.
        let (response, _) = ask(&[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 7, 255, 255]).await;
        assert_eq!(response, [0, 0, 0, 10, 0, 0, 0, 7, 0, 114, 0, 0, 0, 0]);
        // The same in version 3, whose header and body end with tagged fields.
        let (response, _) = ask(&[0, 0, 0, 14, 0, 18, 0, 3, 0, 0, 0, 7, 255, 255, 0, 1, 1, 0]).await;
        assert_eq!(response, [0, 0, 0, 12, 0, 0, 0, 7, 0, 114, 1, 0, 0, 0, 0, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connections_are_closed_for_newer_ones_and_a_grpc_client_gets_in() {
        let (connect, accepted) = tokio::sync::mpsc::unbounded_channel::<BoxedIo>();
        let connect = || {
            let (client, server) = tokio::io::duplex(64);
            connect.send(BoxedIo::new(server)).unwrap();
            client
        };
        let mut silent: Vec<_> = (0..1_000).map(|_| connect()).collect();
        let mut client = connect();
        client.write_all(b"PRI * HTTP/2.0").await.unwrap();
        let listener = Box::new(QueuedListener(accepted));
        let mut connections = Box::pin(grpc_connections(listener, String::new));
        connections.next().await.unwrap().unwrap();
        let read = timeout(Duration::from_secs(1), silent[0].read(&mut [0])).await;
        assert_eq!(read.expect("the oldest connection is closed by now").unwrap(), 0);
    }

    #[tokio::test]
    async fn a_grpc_connection_is_passed_on_with_all_its_bytes() {
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        let (_, mut grpc) = ask(preface).await;
        let mut received = Vec::new();
        grpc[0].read_to_end(&mut received).await.unwrap();
        assert_eq!(received, preface);
    }
}
