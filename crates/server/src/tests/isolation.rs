//! A broker that has lost the other nodes, while its clients still reach it.

use highwater_broker::controller_link::ISOLATION_GRACE;
use highwater_proto::v1;
use highwater_proto::v1::records_client::RecordsClient;
use highwater_storage::sim::SimDisk;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::Code;
use tonic_health::pb::health_check_response::ServingStatus;

use super::harness::{eventually, soon};
use super::whole::{Node, start};
use crate::health::NodeHealth;
use crate::tests::link::fake::Fake;

/// Opens a Kafka connection. Returns `None` if its first request gets no response.
pub(super) async fn connect_kafka(node: &Node) -> Option<TcpStream> {
    const API_VERSIONS: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0, 0];
    let mut connection = TcpStream::connect(("127.0.0.1", node.handle.port())).await.unwrap();
    connection.write_all(&API_VERSIONS).await.unwrap();
    soon(connection.read_i32()).await.ok().map(|_| connection)
}

async fn wait_for_health(node: &Node, expected: ServingStatus) {
    soon(async { while node.health().await != expected {} }).await;
}

#[tokio::test]
async fn a_broker_serves_without_controllers_and_sends_all_clients_away_once_it_is_alone() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    let follower = start(&fake, 2, SimDisk::new(2)).await;
    let tp = fake.create_topic("t", &[1, 2], &[]);
    eventually(|| node.leads(tp)).await;
    assert_eq!(node.produce(tp, "a").await.error, None);
    let link = node.handle.api().link.clone();
    let mut health = NodeHealth::default();
    health.set_broker(link.clone());
    let read = v1::ReadRequest { topic: "t".to_owned(), follow: true, ..Default::default() };
    let mut grpc_client = RecordsClient::new(node.channel());
    let mut stream = soon(grpc_client.read(read.clone())).await.unwrap().into_inner();

    fake.set_active(None);
    soon(link.wait_until_controller_lost(ISOLATION_GRACE * 3 / 2)).await;
    assert_eq!(node.produce(tp, "b").await.error, None);
    assert_eq!((node.health().await, health.check_ready()), (ServingStatus::Serving, Ok(())));
    let mut kafka = connect_kafka(&node).await.expect("the broker serves");

    follower.stop().await;
    let _ = soon(kafka.read_to_end(&mut Vec::new())).await;
    assert!(connect_kafka(&node).await.is_none());
    let ended = loop {
        match soon(stream.message()).await {
            Ok(response) => assert!(response.is_some(), "the stream has ended without an error"),
            Err(status) => break status,
        }
    };
    assert_eq!(ended.code(), Code::Unavailable);
    assert_eq!(soon(grpc_client.read(read.clone())).await.unwrap_err().code(), Code::Unavailable);
    wait_for_health(&node, ServingStatus::NotServing).await;
    assert!(health.check_ready().is_err());

    fake.set_active(Some(0));
    wait_for_health(&node, ServingStatus::Serving).await;
    assert!(connect_kafka(&node).await.is_some() && soon(grpc_client.read(read)).await.is_ok());
}
