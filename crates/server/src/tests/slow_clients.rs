//! Tests with gRPC clients that do not authenticate, do not read their responses, or do not finish their requests.

use std::time::Duration;

use highwater_env::{Env, channel};
use highwater_metadata::DEFAULT_LISTENER;
use highwater_proto::v1::data_client::DataClient;
use highwater_proto::v1::{Acks, FetchRequest, ListOffsetsRequest};
use highwater_settings::SecurityProtocol;
use highwater_storage::sim::SimDisk;
use highwater_transport::{LARGE_ALLOWANCE_BYTES, TooSlow};
use highwater_types::TopicPartition;
use prost::Message as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::harness::*;

const MIB: usize = 1 << 20;
/// The types of HTTP/2 frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;

/// A connection that speaks HTTP/2 by hand, and reads nothing.
struct RawClient(TcpStream);

impl RawClient {
    async fn connect(test: &TestBroker) -> Self {
        let mut client = Self(soon(TcpStream::connect(("127.0.0.1", test.port))).await.unwrap());
        client.0.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        client.send(SETTINGS, 0, &[]).await;
        client
    }

    fn frame(kind: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        const END_HEADERS: u8 = 4;
        let flags = if kind == HEADERS { END_HEADERS } else { 0 };
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    }

    async fn send(&mut self, kind: u8, stream: u32, payload: &[u8]) {
        soon(self.0.write_all(&Self::frame(kind, stream, payload))).await.unwrap();
    }

    /// Waits for the broker's settings and its window for the connection. Acknowledges them, which puts them in force.
    async fn accept_settings(&mut self) {
        let mut head = [0; 9];
        while head[3] != WINDOW_UPDATE {
            soon(self.0.read_exact(&mut head)).await.unwrap();
            soon(self.0.read_exact(&mut vec![0; head[2].into()])).await.unwrap();
        }
        self.0.write_all(&[0, 0, 0, SETTINGS, 1, 0, 0, 0, 0]).await.unwrap();
    }

    /// Calls a method of the Data service, and sends the prefix of a message of `length` bytes.
    async fn begin_call(&mut self, stream: u32, method: &str, length: usize) {
        let path = format!("/highwater.v1.Data/{method}");
        // In HPACK: the method POST, the scheme http, and the path.
        self.send(HEADERS, stream, &[&[0x83, 0x86, 0x04, path.len() as u8], path.as_bytes()].concat()).await;
        self.send(DATA, stream, &[&[0][..], &(length as u32).to_be_bytes()].concat()).await;
    }
}

async fn wait_until_counted(test: &TestBroker, reason: TooSlow) {
    eventually(|| test.parts.connections.metrics.too_slow(reason).get() > 0).await;
}

fn fetch_all(tp: TopicPartition) -> FetchRequest {
    FetchRequest { max_bytes: 50 << 20, ..fetch_request(1, Duration::ZERO, &[(tp, 0)]) }
}

#[tokio::test]
async fn where_a_login_is_needed_only_connections_with_one_stay_open() {
    let test = TestBroker::start_with(SimDisk::new(1), |config| {
        config.security.protocols.0.insert(DEFAULT_LISTENER.to_owned(), SecurityProtocol::SaslPlaintext);
        config.limits.handshake_ms = 8_000;
    })
    .await;
    let connect = || channel(&Env::real().net, "127.0.0.1", test.port);
    let log_in = async |channel| {
        let mut request = tonic::Request::new(ListOffsetsRequest::default());
        request.metadata_mut().insert("authorization", "Bearer alice".parse().unwrap());
        soon(DataClient::new(channel).list_offsets(request)).await.unwrap();
    };
    let user = connect();
    let outsider = connect();
    log_in(user.clone()).await;
    // The client that never authenticates responds to pings, calls the health check, and makes a call without
    // authentication.
    let _ = soon(HealthClient::new(outsider.clone()).check(HealthCheckRequest::default())).await;
    soon(DataClient::new(outsider.clone()).list_offsets(ListOffsetsRequest::default())).await.unwrap_err();
    // Another client sends pings and does not read the responses, until the broker can't write.
    let mut flood = RawClient::connect(&test).await;
    let pings = RawClient::frame(PING, 0, &[0; 8]).repeat(1_000);
    soon(async { while flood.0.write_all(&pings).await.is_ok() {} }).await;

    let metrics = &test.parts.connections.metrics;
    eventually(|| metrics.closed.get() >= 2).await;
    wait_until_counted(&test, TooSlow::Handshake).await;
    log_in(user).await;
    assert_eq!(metrics.accepted.get(), 3, "the user still has its first connection");
    // A channel whose connection was closed opens another one for its next call.
    log_in(outsider).await;
}

#[tokio::test]
async fn large_batches_are_read_only_as_far_as_their_budget_goes() {
    let mut test = TestBroker::start_with(SimDisk::new(1), |config| {
        (config.limits.unsent_bytes_max, config.limits.large_batch_bytes_max) = (MIB, 2 * MIB);
        config.limits.keepalive_ms = 3_600_000;
    })
    .await;
    let tp = partition_of(test.create_topic(1, &[ME], &[("max.message.bytes", "8000000")]).await, 0);
    let records = batch(&[&"x".repeat(3 * MIB)]);
    test.produce_to(tp, Acks::All, records.clone()).await;
    (0..2).for_each(|_| test.partition(tp).checkpoint());
    let budgets = &test.parts.connections.budgets;
    let request = fetch_request(1, Duration::ZERO, &[(tp, 0)]);
    let request = FetchRequest { max_bytes: MIB as u32, ..request };
    let mut slow = RawClient::connect(&test).await;
    slow.begin_call(1, "Fetch", request.encoded_len()).await;
    slow.send(DATA, 1, &request.encode_to_vec()).await;
    eventually(|| budgets.unsent_bytes() >= records.len()).await;

    let mut consumer = test.consumer().await;
    let mut read = async || {
        consumer.send(request.clone()).await;
        consumer.next_response().await.partitions.iter().map(|result| result.records.len()).sum::<usize>()
    };
    assert_eq!(read().await, 0, "the other connection of this address holds the whole budget");
    drop(slow);
    eventually(|| budgets.unsent_bytes() == 0).await;
    assert_eq!(read().await, records.len());
}

#[tokio::test]
async fn a_batch_beyond_the_limit_of_a_fetch_is_withheld_from_the_cache_and_from_a_file() {
    let mut test = TestBroker::start_with(SimDisk::new(1), |_| {}).await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let records = batch(&[&"x".repeat(100 << 10)]);
    let size = records.len() as u32;
    test.produce_to(tp, Acks::All, records).await;
    let mut consumer = test.consumer().await;
    for _ in ["cache", "file"] {
        for (first_batch_bytes_max, expected) in [(size - 1, [0, size]), (size, [size, 0]), (0, [size, 0])] {
            consumer.send(FetchRequest { max_bytes: 1000, first_batch_bytes_max, ..fetch_all(tp) }).await;
            let response = consumer.next_response().await;
            assert_eq!([response.partitions[0].records.len() as u32, response.withheld_bytes], expected);
        }
        (0..2).for_each(|_| test.partition(tp).checkpoint());
    }
}

#[tokio::test]
async fn readers_that_do_not_read_hold_bounded_memory_delay_nobody_and_are_closed() {
    let mut test = TestBroker::start_with(SimDisk::new(1), |config| {
        config.limits.unsent_bytes_max = 3 * MIB;
        // The reader does not respond to pings. A long keepalive time keeps the broker from closing it for that reason.
        config.limits.keepalive_ms = 3_600_000;
    })
    .await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let records = batch(&[&"x".repeat(100 << 10)]);
    for _ in 0..20 {
        test.produce_to(tp, Acks::All, records.clone()).await;
    }
    // An idle log loses its cache, so the records are read from the file.
    (0..2).for_each(|_| test.partition(tp).checkpoint());
    let all_bytes = 20 * records.len();
    let budgets = &test.parts.connections.budgets;
    let request = fetch_all(tp).encode_to_vec();
    let mut slow = RawClient::connect(&test).await;
    for stream in (1..40).step_by(2) {
        slow.begin_call(stream, "Fetch", request.len()).await;
        slow.send(DATA, stream, &request).await;
    }
    eventually(|| (all_bytes + records.len()..3 * MIB).contains(&budgets.unsent_bytes())).await;

    let mut consumer = test.consumer().await;
    let mut read = async || {
        consumer.send(fetch_all(tp)).await;
        consumer.next_response().await.partitions[0].records.len()
    };
    assert!((1..=LARGE_ALLOWANCE_BYTES).contains(&read().await));
    assert!(budgets.unsent_bytes() < 3 * MIB);
    // Followers share this budget with consumers.
    drop(soon(test.read_budget.acquire(usize::MAX)).await);

    eventually(|| budgets.unsent_bytes() == 0).await;
    assert_eq!(read().await, all_bytes);
    wait_until_counted(&test, TooSlow::Reading).await;
}

#[tokio::test]
async fn a_large_request_that_does_not_arrive_is_closed_for_one_that_waits_for_its_memory() {
    let mut test = TestBroker::start_with(SimDisk::new(1), |config| {
        config.limits.produce_bytes_max = 2 * MIB;
        config.limits.keepalive_ms = 3_600_000;
    })
    .await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let mut slow = RawClient::connect(&test).await;
    slow.accept_settings().await;
    // The first stream fits into the connection's allowance, and the other one needs the budget.
    for (stream, method, frames) in [(1, "Produce", 1), (3, "ListOffsets", 24)] {
        slow.begin_call(stream, method, 60 * MIB).await;
        for _ in 0..frames {
            slow.send(DATA, stream, &vec![0; MIB / 8]).await;
        }
    }
    eventually(|| test.parts.connections.budgets.requests.used() >= MIB).await;

    assert_eq!(test.produce_to(tp, Acks::All, batch(&["ordinary"])).await.error, None);
    let large = batch(&[&"x".repeat(MIB / 2)]).repeat(10);
    assert_eq!(test.produce_to(tp, Acks::All, large.into()).await.error, None);
    // An error means that the connection was reset, which closes it as well.
    let _ = soon(slow.0.read_to_end(&mut Vec::new())).await;
    wait_until_counted(&test, TooSlow::Sending).await;
}
