//! Tests with clients that send nothing, garbage or too much. They must not harm other clients.

use std::time::Duration;

use highwater_env::{Env, channel};
use highwater_proto::MESSAGE_SIZE_MAX;
use highwater_proto::v1::Acks;
use highwater_proto::v1::data_client::DataClient;
use highwater_security::{QuotaEntity, QuotaKey};
use highwater_storage::sim::SimDisk;
use highwater_transport::TooSlow;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::harness::*;

/// Checks that the broker still takes records.
async fn still_serves(test: &mut TestBroker) {
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["a"])).await.error, None);
}

async fn connect(test: &TestBroker) -> TcpStream {
    soon(TcpStream::connect(("127.0.0.1", test.port))).await.unwrap()
}

/// Opens a connection and makes a call on it, after which it can't be evicted. It stays open until the result is
/// dropped.
async fn connect_and_call(test: &TestBroker) -> impl Sized + use<> {
    let mut client = DataClient::new(channel(&Env::real().net, "127.0.0.1", test.port));
    let requests = futures::stream::empty::<highwater_proto::v1::ProduceRequest>();
    soon(client.produce(requests)).await.unwrap();
    client
}

/// Waits until the broker closes the connection.
async fn wait_until_closed(mut stream: TcpStream) {
    let mut rest = Vec::new();
    // An error means that the connection was reset, which closes it as well.
    let _ = soon(stream.read_to_end(&mut rest)).await;
}

/// Returns whether the broker responds on a new connection. One beyond the limit is closed instead.
async fn is_admitted(test: &TestBroker) -> bool {
    let mut stream = connect(test).await;
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    let greeting = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".as_slice(), &settings].concat();
    stream.write_all(&greeting).await.is_ok() && matches!(soon(stream.read(&mut [0; 1])).await, Ok(1))
}

#[tokio::test]
async fn garbage_ends_its_own_connection_only() {
    let mut test = TestBroker::start().await;
    let http1 = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n".to_vec();
    let frames = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), vec![0xff; 4096]].concat();
    for garbage in [vec![0; 4096], vec![0xff; 65536], http1, frames] {
        let mut stream = connect(&test).await;
        let _ = stream.write_all(&garbage).await;
        wait_until_closed(stream).await;
    }
    still_serves(&mut test).await;
}

#[tokio::test]
async fn a_connection_that_sends_nothing_or_too_little_is_closed() {
    let mut test = TestBroker::start_with(SimDisk::new(1), |config| config.limits.handshake_ms = 100).await;
    let silent = connect(&test).await;
    let mut partial = connect(&test).await;
    partial.write_all(b"PRI * HTTP/2").await.unwrap();
    wait_until_closed(silent).await;
    wait_until_closed(partial).await;
    eventually(|| test.parts.connections.metrics.too_slow(TooSlow::Handshake).get() >= 2).await;
    still_serves(&mut test).await;
}

/// The client has begun to speak HTTP/2. After that it sends nothing, not even responses to pings, and does not close
/// the connection.
#[tokio::test]
async fn a_connection_that_does_not_respond_to_pings_is_closed() {
    let mut test = TestBroker::start_with(SimDisk::new(1), |config| config.limits.keepalive_ms = 100).await;
    let mut stream = connect(&test).await;
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    stream.write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".as_slice(), &settings].concat()).await.unwrap();
    wait_until_closed(stream).await;
    still_serves(&mut test).await;
}

#[tokio::test]
async fn connections_beyond_the_limit_are_closed_at_once() {
    let test = TestBroker::start_with(SimDisk::new(1), |config| config.limits.connections_max = 4).await;
    let held = [connect_and_call(&test).await, connect_and_call(&test).await];
    wait_until_closed(connect(&test).await).await;
    drop(held);
    soon(async {
        while !is_admitted(&test).await {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_client_gets_in_where_silent_connections_have_filled_the_port() {
    let mut test = TestBroker::start_with(SimDisk::new(1), |config| {
        config.limits.connections_max = 32;
        config.limits.handshake_ms = 3_600_000;
    })
    .await;
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(connect(&test).await);
    }
    still_serves(&mut test).await;
    wait_until_closed(silent.remove(0)).await;
}

#[tokio::test]
async fn connections_from_an_address_that_has_used_up_its_quota_are_closed_at_once() {
    let mut test = TestBroker::start().await;
    let entity = QuotaEntity::Ip(None);
    let key = QuotaKey::ConnectionCreationRate;
    // The first connection is taken, because nothing was used before it.
    test.set_quota(entity.clone(), key, Some(0.0)).await;
    assert!(is_admitted(&test).await);
    assert!(!is_admitted(&test).await);
    test.set_quota(entity, key, None).await;
    assert!(is_admitted(&test).await);
}

#[tokio::test]
async fn another_node_gets_in_where_clients_hold_all_connections() {
    let test = TestBroker::start_with(SimDisk::new(1), |config| config.limits.connections_max = 32).await;
    let mut clients = Vec::new();
    for _ in 0..16 {
        clients.push(connect_and_call(&test).await);
    }
    wait_until_closed(connect(&test).await).await;
    let node = DataClient::new(channel(&Env::real().net, "127.0.0.1", test.internal_port));
    let requests = futures::stream::empty::<highwater_proto::v1::ProduceRequest>();
    soon(node.clone().produce(requests)).await.unwrap();
}

#[tokio::test]
async fn another_node_gets_in_where_silent_connections_have_filled_the_port_for_nodes() {
    let test = TestBroker::start_with(SimDisk::new(1), |config| config.limits.connections_max = 32).await;
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(soon(TcpStream::connect(("127.0.0.1", test.internal_port))).await.unwrap());
    }
    let node = DataClient::new(channel(&Env::real().net, "127.0.0.1", test.internal_port));
    let requests = futures::stream::empty::<highwater_proto::v1::ProduceRequest>();
    soon(node.clone().produce(requests)).await.unwrap();
    wait_until_closed(silent.remove(0)).await;
}

#[tokio::test]
async fn a_connection_to_the_port_for_nodes_is_closed_if_no_call_comes() {
    let test = TestBroker::start_with(SimDisk::new(1), |config| {
        config.limits.handshake_ms = 100;
        // Without this, the connection would be closed because it does not respond to pings.
        config.limits.keepalive_ms = 3_600_000;
    })
    .await;
    let mut stream = soon(TcpStream::connect(("127.0.0.1", test.internal_port))).await.unwrap();
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    stream.write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".as_slice(), &settings].concat()).await.unwrap();
    wait_until_closed(stream).await;
}

#[tokio::test]
async fn a_message_that_is_too_large_ends_its_own_stream_only() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let mut producer = test.producer().await;
    let bystander = test.producer().await;
    producer.send(produce_request(1, Acks::All, &[(tp, vec![0; MESSAGE_SIZE_MAX].into())])).await;
    let mut ended = false;
    while !ended {
        ended = producer.next_status().await.is_some();
    }
    let mut bystander = bystander;
    bystander.send(produce_request(2, Acks::All, &[(tp, batch(&["a"]))])).await;
    assert_eq!(bystander.next_response().await.request_id, 2);
    still_serves(&mut test).await;
}

#[tokio::test]
async fn a_partition_continues_after_clients_with_open_requests_have_disconnected() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let producer = test.producer().await;
    producer.send(produce_request(1, Acks::All, &[(tp, batch(&["a"]))])).await;
    let consumer = test.consumer().await;
    consumer.send(fetch_request(1, Duration::from_secs(60), &[(tp, 0)])).await;
    eventually(|| test.log_end(tp) == 1).await;
    drop((producer, consumer));
    test.acknowledge(tp, 2, 1);
    assert_eq!(test.read(tp, 0).await.len(), 1);
}
