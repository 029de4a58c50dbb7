//! Tests of what operators see of the clients of the service Records.

use std::time::Duration;

use highwater_broker::requests::Caller;
use highwater_diagnostics::ClientReport;
use highwater_proto::v1::insight_client::InsightClient;
use highwater_proto::v1::records_client::RecordsClient;
use highwater_proto::{CLIENT_ID_HEADER, v1};
use highwater_storage::sim::SimDisk;
use highwater_types::ErrorCode;
use tonic::Request;
use tonic::transport::{Channel, Endpoint};

use super::harness::{broker, eventually, soon};
use super::link::fake::Fake;
use super::whole::{Node, start_alone};

/// Starts a broker with the topic "t", and connects to it.
async fn start(fake: &Fake) -> (Node, RecordsClient<Channel>) {
    let node = start_alone(fake, SimDisk::new(1)).await;
    let tp = fake.create_topic("t", &[1], &[("max.message.bytes", "200000")]);
    eventually(|| node.leads(tp)).await;
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", node.handle.port())).unwrap();
    let channel = endpoint.user_agent("shop-client/1.2").unwrap().connect().await.unwrap();
    (node, RecordsClient::new(channel))
}

fn of_shop<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(CLIENT_ID_HEADER, "shop".parse().unwrap());
    request
}

fn publish(bytes: usize) -> Request<v1::PublishRequest> {
    let records = vec![v1::PublishRecord { value: Some(vec![7; bytes].into()), ..Default::default() }];
    of_shop(v1::PublishRequest { topic: "t".into(), records, ..Default::default() })
}

/// Waits until the broker reports exactly one client, for which `holds` is true.
async fn only_client(node: &Node, holds: impl Fn(&ClientReport) -> bool) -> ClientReport {
    soon(async {
        loop {
            let report = node.handle.api().insight.report(&Caller::local()).await.unwrap();
            match &report.brokers[&broker(1)].clients[..] {
                [client] if holds(client) => return client.clone(),
                [] | [_] => tokio::time::sleep(Duration::from_millis(20)).await,
                several => panic!("{several:?}"),
            }
        }
    })
    .await
}

#[tokio::test]
async fn a_client_is_listed_once_with_its_connection_and_its_traffic() {
    let fake = Fake::start(1).await;
    let (node, mut client) = start(&fake).await;
    for _ in 0..3 {
        soon(client.publish(publish(100_000))).await.unwrap();
    }
    let read = of_shop(v1::ReadRequest { topic: "t".into(), ..Default::default() });
    let mut responses = soon(client.read(read)).await.unwrap().into_inner();
    while soon(responses.message()).await.unwrap().is_some() {}

    let listed = only_client(&node, |client| {
        client.rates.bytes_out > 0.9 * client.rates.bytes_in && client.rates.bytes_in > 0.0
    })
    .await;
    assert_eq!((&*listed.name.client_id, &*listed.software), ("shop", "shop-client 1.2"));
    assert_eq!((listed.connections, listed.new_connections), (1, 1));
    let rates = listed.rates;
    for bytes in [rates.bytes_in, rates.bytes_out] {
        assert!((100_000.0..101_000.0).contains(&(bytes / rates.batches_in)), "{rates:?}");
    }
    drop((client, responses));
    only_client(&node, |client| client.connections == 0).await;
}

#[tokio::test]
async fn the_advice_for_a_large_record_names_the_config_of_the_topic() {
    let fake = Fake::start(1).await;
    let (node, mut client) = start(&fake).await;
    soon(client.publish(publish(300_000))).await.unwrap_err();
    let listed = only_client(&node, |client| !client.rejections.is_empty()).await;
    assert_eq!((&*listed.name.client_id, listed.rejections[0].code), ("shop", ErrorCode::RecordTooLarge));
    let explained = soon(InsightClient::new(node.channel()).explain(v1::ExplainRequest::default())).await.unwrap();
    let text = format!("{:?}", explained.get_ref());
    assert!(text.contains("Send smaller records, or raise the topic's `max.message.bytes`"), "{text}");
}
