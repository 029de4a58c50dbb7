//! Tests a connection against a broker that each test plays by hand.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use highwater_env::{BoxedIo, Env, Listener, ListenerRole, Net};
use highwater_kafka_client::{Cluster, Config, Connection, Error, ErrorKind, text};
use highwater_types::HostPort;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Encodable, HeaderVersion, decode_request_header_from_buffer};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

/// The number of bytes that the network holds for a peer that does not read.
const BUFFER_BYTES: usize = 1_000;

struct OneConnection(Mutex<Option<DuplexStream>>);

#[async_trait::async_trait]
impl Net for OneConnection {
    async fn bind(&self, _: ListenerRole<'_>, _: &str, _: u16) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    async fn connect(&self, _: &str, _: u16) -> io::Result<BoxedIo> {
        Ok(BoxedIo::new(self.0.lock().take().unwrap()))
    }
}

struct Broker(DuplexStream);

impl Broker {
    async fn receive(&mut self) -> RequestHeader {
        let mut frame = vec![0; self.0.read_u32().await.unwrap() as usize];
        self.0.read_exact(&mut frame).await.unwrap();
        decode_request_header_from_buffer(&mut Bytes::from(frame)).unwrap()
    }

    async fn respond<M: Encodable + HeaderVersion>(&mut self, to: &RequestHeader, response: M) {
        let mut frame = BytesMut::new();
        let version = to.request_api_version;
        let header = ResponseHeader::default().with_correlation_id(to.correlation_id);
        header.encode(&mut frame, M::header_version(version)).unwrap();
        response.encode(&mut frame, version).unwrap();
        self.0.write_u32(frame.len() as u32).await.unwrap();
        self.0.write_all(&frame).await.unwrap();
    }

    /// Responds to ApiVersions as a broker that knows only its version 0, and versions 1 to 3 of Heartbeat.
    async fn negotiate(&mut self) {
        let first = self.receive().await.with_request_api_version(0);
        self.respond(&first, ApiVersionsResponse::default().with_error_code(35)).await;
        let second = self.receive().await;
        assert_eq!(second.request_api_version, 0);
        let heartbeat = ApiVersion::default().with_api_key(12).with_min_version(1).with_max_version(3);
        self.respond(&second, ApiVersionsResponse::default().with_api_keys(vec![heartbeat])).await;
    }
}

async fn connect(config: Config) -> (Connection, Broker) {
    let (near, far) = tokio::io::duplex(BUFFER_BYTES);
    let env = Env { net: Arc::new(OneConnection(Mutex::new(Some(near)))), ..Env::real() };
    let address = HostPort::new("broker", 9092);
    let mut broker = Broker(far);
    let (connection, ()) = tokio::join!(Connection::open(&env, &address, &config), broker.negotiate());
    (connection.unwrap(), broker)
}

fn outcome<T: std::fmt::Debug>(result: Result<T, Error>) -> (ErrorKind, bool) {
    let error = result.unwrap_err();
    (error.kind, error.may_have_been_sent)
}

#[tokio::test(start_paused = true)]
async fn the_version_is_the_highest_that_the_broker_and_the_caller_allow() {
    let (connection, _broker) = connect(Config::new("test")).await;
    assert_eq!(connection.version::<HeartbeatRequest>(), Ok(3));
    let unsupported = |key| (ErrorKind::Unsupported(key), false);
    assert_eq!(outcome(connection.version_up_to::<HeartbeatRequest>(0)), unsupported(ApiKey::Heartbeat));
    assert_eq!(outcome(connection.version::<FetchRequest>()), unsupported(ApiKey::Fetch));
    let (capped, _broker) = connect(Config { max_versions: vec![(ApiKey::Heartbeat, 2)], ..Config::new("test") }).await;
    assert_eq!(capped.version::<HeartbeatRequest>(), Ok(2));
}

#[tokio::test(start_paused = true)]
async fn requests_are_sent_before_earlier_ones_have_responses() {
    let (connection, mut broker) = connect(Config::new("test")).await;
    let [first, second] = [(); 2].map(|()| connection.send(&HeartbeatRequest::default(), 3));
    for (code, header) in [(1, broker.receive().await), (2, broker.receive().await)] {
        broker.respond(&header, HeartbeatResponse::default().with_error_code(code)).await;
    }
    assert_eq!((second.await.unwrap().error_code, first.await.unwrap().error_code), (2, 1));
    assert_eq!(connection.in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_timeout_closes_the_connection_and_tells_which_requests_were_not_sent() {
    let (connection, _broker) = connect(Config::new("test")).await;
    let limit = Duration::from_secs(1);
    let large = HeartbeatRequest::default().with_member_id(text(&"m".repeat(2 * BUFFER_BYTES)));
    let partly_written = connection.send_with_timeout(&large, 3, limit);
    let queued = connection.send(&HeartbeatRequest::default(), 3);
    assert_eq!(outcome(partly_written.await), (ErrorKind::Timeout(limit), true));
    assert_eq!(outcome(queued.await), (ErrorKind::Timeout(limit), false));
    assert!(!connection.is_usable());
    assert!(!outcome(connection.send(&HeartbeatRequest::default(), 3).await).1);
}

#[tokio::test(start_paused = true)]
async fn a_malformed_response_closes_the_connection() {
    let wrong_correlation_id = [0, 0, 0, 10, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0];
    let too_short = [0, 0, 0, 5, 0, 0, 0, 2, 0];
    for bytes in [&wrong_correlation_id[..], &too_short, &[0x7f, 0, 0, 0], &[0, 0, 0, 3]] {
        let (connection, mut broker) = connect(Config::new("test")).await;
        let response = connection.send(&HeartbeatRequest::default(), 3);
        broker.receive().await;
        broker.0.write_all(bytes).await.unwrap();
        assert!(matches!(outcome(response.await), (ErrorKind::Malformed(_), true)), "{bytes:?}");
        assert!(connection.is_closed());
    }
}

#[tokio::test(start_paused = true)]
async fn dropping_the_last_handle_closes_the_socket() {
    let (connection, mut broker) = connect(Config::new("test")).await;
    drop(connection);
    assert_eq!(broker.0.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn concurrent_callers_share_a_failed_attempt_to_connect() {
    let (near, _silent) = tokio::io::duplex(BUFFER_BYTES);
    let net = Arc::new(OneConnection(Mutex::new(Some(near))));
    let cluster = Cluster::new(Env { net: net.clone(), ..Env::real() }, Vec::new(), Config::new("test"));
    let address = HostPort::new("broker", 9092);
    let (first, second) = tokio::join!(cluster.connection(&address), cluster.connection(&address));
    assert!(first.is_err() && second.is_err());

    let (near, far) = tokio::io::duplex(BUFFER_BYTES);
    *net.0.lock() = Some(near);
    let mut broker = Broker(far);
    let (later, ()) = tokio::join!(cluster.connection(&address), broker.negotiate());
    assert!(later.is_ok(), "a later caller tries again");
}
