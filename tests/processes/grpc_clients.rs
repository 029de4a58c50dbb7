//! gRPC clients, which may use any broker, while other brokers die.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use highwater_client::{BrokerId, ErrorCode};
use highwater_proto::{error_from_status, v1};
use tokio::time::timeout;
use tonic::transport::Channel;
use v1::records_client::RecordsClient;

use crate::common::{Fixture, SOON, TOPIC, broker, wait_until};

async fn connect(fixture: &Fixture, id: BrokerId) -> RecordsClient<Channel> {
    let port = fixture.cluster.node(broker(id)).expect("the node exists").port();
    RecordsClient::connect(format!("http://127.0.0.1:{port}")).await.expect("the broker listens")
}

fn request(values: std::ops::Range<u32>) -> v1::PublishRequest {
    let record = |value: u32| v1::PublishRecord {
        value: Some(value.to_string().into()),
        partition: Some(0),
        ..Default::default()
    };
    v1::PublishRequest { topic: TOPIC.to_owned(), records: values.map(record).collect(), ..Default::default() }
}

async fn publish(through: &mut RecordsClient<Channel>, values: std::ops::Range<u32>) {
    let response = timeout(SOON, through.publish(request(values.clone())))
        .await
        .expect("a response")
        .expect("the write is stored");
    assert_eq!(response.into_inner().results.len(), values.len());
}

async fn read(through: &mut RecordsClient<Channel>) -> Vec<u32> {
    let request = v1::ReadRequest { topic: TOPIC.to_owned(), ..Default::default() };
    let mut responses = through.read(request).await.expect("the topic is there").into_inner();
    let mut values = Vec::new();
    while let Some(response) = timeout(SOON, responses.message()).await.expect("a response").expect("the read succeeds")
    {
        let value = |record: v1::ReadRecord| String::from_utf8(record.value.expect("a value").to_vec());
        values.extend(
            response.records.into_iter().map(|record| value(record).expect("text").parse::<u32>().expect("a number")),
        );
    }
    values
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grpc_client_of_another_broker_is_not_affected_when_the_leader_dies() {
    let mut fixture = Fixture::new().await;
    fixture.wait_all_in_sync().await;
    let leader = fixture.leader(0);
    let others: Vec<_> = fixture.cluster.broker_ids().into_iter().filter(|id| *id != leader).collect();
    let mut one = connect(&fixture, others[0]).await;
    let mut other = connect(&fixture, others[1]).await;
    publish(&mut one, 0..50).await;

    let follow = v1::ReadRequest { topic: TOPIC.to_owned(), follow: true, ..Default::default() };
    let mut following = other.read(follow).await.expect("the topic is there").into_inner();
    fixture.kill(broker(leader));
    publish(&mut one, 50..100).await;
    assert_eq!(read(&mut other).await, (0..100).collect::<Vec<_>>());
    let mut followed = 0;
    while followed < 100 {
        let response = timeout(SOON, following.message()).await.expect("a response").expect("the read continues");
        followed += response.expect("the stream has no end").records.len();
    }

    // A broker that shuts down tells its clients so. Another broker can still be used.
    fixture.start(broker(leader));
    fixture.wait_all_in_sync().await;
    fixture.cluster.stop(broker(others[1]), SOON).await.expect("the broker stops");
    let ended = loop {
        match timeout(SOON, following.message()).await.expect("an end") {
            Ok(Some(_)) => {}
            Ok(None) => panic!("the stream ended without an error"),
            Err(status) => break error_from_status(&status),
        }
    };
    assert_eq!(ended.error_code(), ErrorCode::BrokerShuttingDown, "{ended:?}");
    assert!(ended.retriable && !ended.outcome_unknown);
    publish(&mut one, 100..110).await;
    assert_eq!(read(&mut one).await.len(), 110);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_is_stored_only_as_a_whole_or_the_grpc_client_is_told() {
    let fixture = Fixture::with(|config| config, |topic| topic.config("max.message.bytes", "2000")).await;
    let mut client = connect(&fixture, fixture.leader(0)).await;
    let mut mixed = request(0..3);
    mixed.records[1].value = Some(vec![0; 5000].into());
    let status = timeout(SOON, client.publish(mixed)).await.expect("a response").expect_err("one record is too large");
    let error = error_from_status(&status);
    assert_eq!(error.error_code(), ErrorCode::RecordTooLarge, "{error:?}");
    assert!(error.outcome_unknown && error.message.contains("1 of 3"), "{error:?}");
    assert_eq!(read(&mut client).await, [0, 2]);
}

/// Reads until there are this many records. Readers of committed records see a transaction once its markers are
/// written, a moment after the publisher's response.
async fn read_committed(through: &mut RecordsClient<Channel>, records: usize) -> Vec<u32> {
    let all = async {
        loop {
            let found = read(through).await;
            if found.len() >= records {
                return found;
            }
        }
    };
    timeout(SOON, all).await.expect("all is seen soon")
}

/// A request of publisher `shop` with this sequence number.
fn numbered(sequence: u64, values: std::ops::Range<u32>) -> v1::PublishRequest {
    v1::PublishRequest { publisher_id: "shop".to_owned(), sequence, ..request(values) }
}

async fn publish_numbered(
    through: &mut RecordsClient<Channel>,
    sequence: u64,
    values: std::ops::Range<u32>,
) -> Result<Vec<v1::PublishResult>, v1::Error> {
    let response = timeout(SOON, through.publish(numbered(sequence, values))).await.expect("a response");
    response.map(|response| response.into_inner().results).map_err(|status| error_from_status(&status))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p3_a_numbered_request_that_is_repeated_through_another_broker_is_stored_once() {
    let fixture = Fixture::new().await;
    fixture.wait_all_in_sync().await;
    let brokers = fixture.cluster.broker_ids();
    let mut one = connect(&fixture, brokers[0]).await;
    let mut other = connect(&fixture, brokers[1]).await;
    let first = publish_numbered(&mut one, 1, 0..5).await.expect("the write is stored");
    assert_eq!(publish_numbered(&mut one, 1, 0..5).await.expect("the duplicate is recognized"), first);
    assert_eq!(publish_numbered(&mut other, 1, 0..5).await.expect("known there too"), first);
    let gap = publish_numbered(&mut other, 3, 10..15).await.expect_err("2 is missing");
    assert_eq!(gap.error_code(), ErrorCode::OutOfOrderSequence);
    assert!(gap.message.contains("the next one is 2") && !gap.outcome_unknown, "{}", gap.message);
    publish_numbered(&mut other, 2, 5..10).await.expect("the write is stored");
    // The first broker does not know yet that another one has served this publisher. It finds out when its producer
    // is fenced.
    publish_numbered(&mut one, 3, 10..15).await.expect("the write is stored");
    assert!(
        publish_numbered(&mut other, 2, 5..10)
            .await
            .expect("the duplicate is recognized")
            .iter()
            .all(|place| place.error.is_none())
    );
    let unknown = publish_numbered(&mut one, 1, 0..5).await.expect("long known");
    assert!(unknown.iter().all(|place| place.offset.is_none() && place.error.is_none()));
    assert_eq!(read_committed(&mut other, 15).await, (0..15).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p3_numbered_requests_are_stored_once_and_in_order_although_brokers_die() {
    const REQUESTS: u64 = 60;
    const RECORDS: u32 = 3;
    let mut fixture = Fixture::new().await;
    fixture.wait_all_in_sync().await;
    let brokers = fixture.cluster.broker_ids();
    let mut turn = 0;
    for sequence in 1..=REQUESTS {
        if sequence % 20 == 10 {
            let victim = brokers[(sequence / 20) as usize % brokers.len()];
            fixture.kill(broker(victim));
        }
        if sequence % 20 == 0 {
            let victim = brokers[(sequence / 20 - 1) as usize % brokers.len()];
            fixture.start(broker(victim));
            fixture.wait_all_in_sync().await;
        }
        let start = (sequence as u32 - 1) * RECORDS;
        // Does what clients do: sends the same request to the next broker until one says that it is stored.
        let stored = async {
            loop {
                turn += 1;
                let id = brokers[turn % brokers.len()];
                let port = fixture.cluster.node(broker(id)).expect("the node exists").port();
                let Ok(mut through) = RecordsClient::connect(format!("http://127.0.0.1:{port}")).await else {
                    continue;
                };
                match through.publish(numbered(sequence, start..start + RECORDS)).await {
                    Ok(_) => return,
                    Err(status) => {
                        let error = error_from_status(&status);
                        assert!(error.retriable || error.outcome_unknown, "{error:?}");
                    }
                }
            }
        };
        timeout(SOON * 3, stored).await.expect("some broker stores it");
    }
    let mut reader = connect(&fixture, brokers[0]).await;
    let all = REQUESTS as u32 * RECORDS;
    assert_eq!(read_committed(&mut reader, all as usize).await, (0..all).collect::<Vec<_>>());
}

/// Publishes numbered requests one after the other. Each goes to the same broker as the one before, until that broker
/// fails, and then to the next. The first attempt of every third request is cancelled after some milliseconds, as if
/// its response were lost.
async fn publish_all(ports: Vec<u16>, asked: Arc<AtomicUsize>, stored: Arc<AtomicU64>, requests: u64, records: u32) {
    for sequence in 1..=requests {
        let start = (sequence as u32 - 1) * records;
        let mut give_up = sequence % 3 == 0;
        let one = async {
            loop {
                let turn = asked.load(Ordering::Relaxed);
                let port = ports[turn % ports.len()];
                if let Ok(mut through) = RecordsClient::connect(format!("http://127.0.0.1:{port}")).await {
                    let response = through.publish(numbered(sequence, start..start + records));
                    if std::mem::take(&mut give_up) {
                        let _ = timeout(Duration::from_millis(sequence % 40), response).await;
                    } else {
                        match response.await {
                            Ok(_) => return,
                            Err(status) => {
                                let error = error_from_status(&status);
                                assert!(error.retriable || error.outcome_unknown, "{sequence}: {error:?}");
                            }
                        }
                    }
                }
                asked.store(turn + 1, Ordering::Relaxed);
            }
        };
        timeout(SOON * 3, one).await.expect("some broker stores it");
        stored.store(sequence, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p3_each_request_is_stored_once_although_its_broker_dies_and_responses_are_lost() {
    const REQUESTS: u64 = 240;
    const RECORDS: u32 = 3;
    let mut fixture = Fixture::new().await;
    fixture.wait_all_in_sync().await;
    let brokers = fixture.cluster.broker_ids();
    let port = |id: &BrokerId| fixture.cluster.node(broker(*id)).expect("the node exists").port();
    let ports: Vec<u16> = brokers.iter().map(port).collect();
    let asked = Arc::new(AtomicUsize::new(0));
    let stored = Arc::new(AtomicU64::new(0));
    let publishing = tokio::spawn(publish_all(ports, Arc::clone(&asked), Arc::clone(&stored), REQUESTS, RECORDS));
    let so_far = || stored.load(Ordering::Relaxed);
    for round in 0..4 {
        wait_until("requests are stored", || so_far() >= 20 + round * 50).await;
        let victim =
            if round == 3 { fixture.leader(0) } else { brokers[asked.load(Ordering::Relaxed) % brokers.len()] };
        let before = so_far();
        fixture.kill(broker(victim));
        wait_until("others go on", || so_far() >= before + 10).await;
        fixture.start(broker(victim));
        fixture.wait_all_in_sync().await;
        assert!(so_far() < REQUESTS, "the publisher was still at work");
    }
    publishing.await.expect("all are stored");
    let mut reader = connect(&fixture, brokers[0]).await;
    let all = REQUESTS as u32 * RECORDS;
    assert_eq!(read_committed(&mut reader, all as usize).await, (0..all).collect::<Vec<_>>());
}
