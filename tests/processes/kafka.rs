//! Kafka's protocol over real connections: both protocols share one log, and invalid requests do not affect other
//! clients.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use highwater_client::{BrokerId, ErrorCode};
use highwater_env::{BoxedIo, Net, TcpNet};
use highwater_proto::v1;
use highwater_record::{BatchBuilder, Compression, split};
use highwater_types::TimestampMs;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use v1::records_client::RecordsClient;

use crate::common::{Fixture, SOON, TOPIC, broker};

/// A Kafka client that is connected to one broker, and sends exactly the frames that a test asks for.
///
/// `highwater_kafka_client::Connection` can't replace it. That client lacks most administrative APIs, always begins
/// with ApiVersions, and can't produce with `acks=0`.
pub(crate) struct Kafka {
    io: BoxedIo,
    correlation_id: i32,
}

impl Kafka {
    pub(crate) async fn connect(fixture: &Fixture, id: BrokerId) -> Self {
        let port = fixture.cluster.node(broker(id)).expect("a node").port();
        Self::connect_by(&TcpNet, port).await
    }

    pub(crate) async fn connect_by(net: &dyn Net, port: u16) -> Self {
        Self { io: net.connect("127.0.0.1", port).await.expect("the broker listens"), correlation_id: 0 }
    }

    /// Connects to the leader of the topic's first partition. Waits until that broker knows that it leads.
    pub(crate) async fn of_leader(fixture: &Fixture) -> (BrokerId, Self) {
        fixture.wait_all_in_sync().await;
        let leader = fixture.leader(0);
        let mut kafka = Self::connect(fixture, leader).await;
        let leads = async {
            loop {
                let response = kafka.call(12, &fetch(12, uuid::Uuid::nil(), 0, 0).with_session_epoch(-1)).await;
                match response.responses[0].partitions[0].error_code {
                    0 => break,
                    // The broker may not know the topic yet, or not that it leads the partition.
                    3 | 6 => tokio::time::sleep(Duration::from_millis(2)).await,
                    code => panic!("error {code}"),
                }
            }
        };
        timeout(SOON, leads).await.expect("the broker leads");
        (leader, kafka)
    }

    /// Returns the frame of the next request.
    pub(crate) fn encode<R: Request>(&mut self, version: i16, request: &R) -> BytesMut {
        self.correlation_id += 1;
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(StrBytes::from_static_str("test")));
        let mut frame = BytesMut::new();
        frame.put_i32(0);
        header.encode(&mut frame, R::header_version(version)).expect("a header");
        request.encode(&mut frame, version).expect("a request");
        let length = i32::try_from(frame.len() - 4).expect("the frame is small");
        frame[..4].copy_from_slice(&length.to_be_bytes());
        frame
    }

    pub(crate) async fn send<R: Request>(&mut self, version: i16, request: &R) {
        let frame = self.encode(version, request);
        self.send_bytes(&frame).await.expect("the frame is sent");
    }

    pub(crate) async fn send_bytes(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.io.write_all(bytes).await?;
        self.io.flush().await
    }

    /// Reads the next response. Fails if the broker has closed the connection.
    pub(crate) async fn read_frame(&mut self) -> std::io::Result<Bytes> {
        let read = async {
            let length = self.io.read_i32().await?;
            let mut frame = vec![0; usize::try_from(length).expect("a length")];
            self.io.read_exact(&mut frame).await?;
            std::io::Result::Ok(Bytes::from(frame))
        };
        timeout(SOON, read).await.expect("a response in time")
    }

    /// Reads the next response, which must have this correlation id.
    pub(crate) async fn receive<R: Request>(&mut self, version: i16, correlation_id: i32) -> R::Response {
        let mut frame = self.read_frame().await.expect("a response");
        let header = ResponseHeader::decode(&mut frame, R::Response::header_version(version)).expect("a header");
        assert_eq!(header.correlation_id, correlation_id, "responses come in the order of the requests");
        let response = R::Response::decode(&mut frame, version).expect("a response of this version");
        assert!(!frame.has_remaining(), "{} bytes are left of it", frame.remaining());
        response
    }

    pub(crate) async fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        self.send(version, request).await;
        self.receive::<R>(version, self.correlation_id).await
    }

    /// Whether the broker closes the connection.
    pub(crate) async fn is_closed(&mut self) -> bool {
        let mut rest = Vec::new();
        matches!(timeout(SOON, self.io.read_to_end(&mut rest)).await, Ok(Ok(0) | Err(_)))
    }
}

pub(crate) fn name(text: &str) -> TopicName {
    StrBytes::from_string(text.to_owned()).into()
}

pub(crate) fn batch(values: std::ops::Range<u32>) -> Bytes {
    let mut builder = BatchBuilder::with_capacity(Compression::None, None, 1024);
    for value in values {
        let time = TimestampMs::new(1_700_000_000_000 + i64::from(value));
        builder.append(time, Some(b"key"), Some(value.to_string().as_bytes()), &[]).expect("the record fits");
    }
    builder.build().expect("records")
}

pub(crate) fn produce(acks: i16, records: Bytes) -> ProduceRequest {
    produce_to(TOPIC, 0, acks, records)
}

pub(crate) fn produce_to(topic: &str, partition: i32, acks: i16, records: Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default().with_index(partition).with_records(Some(records));
    let topic = TopicProduceData::default().with_name(name(topic)).with_partition_data(vec![data]);
    ProduceRequest::default().with_acks(acks).with_timeout_ms(10_000).with_topic_data(vec![topic])
}

pub(crate) fn fetch(version: i16, id: uuid::Uuid, offset: i64, wait_ms: i32) -> FetchRequest {
    let partition =
        FetchPartition::default().with_partition(0).with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_partitions(vec![partition]);
    let topic = if version < 13 { topic.with_topic(name(TOPIC)) } else { topic.with_topic_id(id) };
    let request = FetchRequest::default().with_max_wait_ms(wait_ms).with_min_bytes(1).with_max_bytes(1 << 20);
    request.with_replica_id((-1).into()).with_topics(vec![topic])
}

pub(crate) fn values_of(records: &Bytes) -> Vec<u32> {
    let batches = split(records.clone()).expect("whole batches");
    let records = batches.iter().flat_map(|batch| batch.records(1 << 20).expect("records"));
    let value = |record: highwater_record::Record| record.value.expect("a value");
    records
        .map(|record| {
            String::from_utf8(value(record.expect("the record is valid")).to_vec())
                .expect("text")
                .parse()
                .expect("a number")
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_written_through_one_protocol_can_be_read_through_the_other_in_every_version() {
    let fixture = Fixture::new().await;
    let (leader, mut kafka) = Kafka::of_leader(&fixture).await;

    let versions = kafka
        .call(
            4,
            &ApiVersionsRequest::default()
                .with_client_software_name(StrBytes::from_static_str("test"))
                .with_client_software_version(StrBytes::from_static_str("1")),
        )
        .await;
    let range: BTreeMap<i16, (i16, i16)> =
        versions.api_keys.iter().map(|api| (api.api_key, (api.min_version, api.max_version))).collect();
    let mut topic_id = uuid::Uuid::nil();
    for version in range[&3].0..=range[&3].1 {
        let asked = MetadataRequestTopic::default().with_name(Some(name(TOPIC)));
        let metadata = kafka.call(version, &MetadataRequest::default().with_topics(Some(vec![asked]))).await;
        assert_eq!(metadata.brokers.len(), 3, "version {version}");
        let port = fixture.cluster.node(broker(leader)).expect("the node exists").port();
        let described =
            metadata.brokers.iter().find(|broker| broker.node_id.0 as u32 == leader.get()).expect("the leader");
        assert_eq!((&*described.host, described.port), ("127.0.0.1", i32::from(port)));
        let topic = &metadata.topics[0];
        assert_eq!((topic.error_code, topic.partitions.len()), (0, 3));
        assert_eq!(topic.partitions[0].leader_id.0 as u32, leader.get());
        topic_id = topic.topic_id;
    }
    // Topics can be asked for by id. The name is then missing, or empty as from the Java client.
    for unnamed in [None, Some(name(""))] {
        let asked = MetadataRequestTopic::default().with_name(unnamed.clone()).with_topic_id(topic_id);
        let other = asked.clone().with_topic_id(uuid::Uuid::from_u128(7));
        let metadata = kafka.call(12, &MetadataRequest::default().with_topics(Some(vec![asked, other]))).await;
        let told: Vec<_> =
            metadata.topics.iter().map(|topic| (topic.topic_id, topic.name.clone(), topic.error_code)).collect();
        let unknown = ResponseError::UnknownTopicId.code();
        let there = (topic_id, Some(name(TOPIC)), 0);
        assert_eq!(told, [there, (uuid::Uuid::from_u128(7), Some(name("")), unknown)], "named {unnamed:?}");
    }

    // One batch of two records for each version of Produce and each level of acks.
    let mut next = 0;
    // Versions are listed from 0 on, although the oldest are not supported, because older clients need that. Kafka
    // does the same.
    assert_eq!(range[&0].0, 0);
    for version in 3..=range[&0].1 {
        for acks in [-1, 1, 0] {
            let mut request = produce(acks, batch(next..next + 2));
            if version >= 13 {
                request.topic_data[0] =
                    std::mem::take(&mut request.topic_data[0]).with_name(name("")).with_topic_id(topic_id);
            }
            if acks == 0 {
                kafka.send(version, &request).await;
            } else {
                let response = kafka.call(version, &request).await;
                let partition = &response.responses[0].partition_responses[0];
                assert_eq!((partition.error_code, partition.base_offset), (0, i64::from(next)), "version {version}");
            }
            next += 2;
        }
    }

    // The same topic is written through gRPC.
    let grpc = fixture.cluster.node(broker(leader)).expect("the node exists").port();
    let mut grpc_client = RecordsClient::connect(format!("http://127.0.0.1:{grpc}")).await.expect("the broker listens");
    let record = |value: u32| v1::PublishRecord {
        value: Some(value.to_string().into()),
        partition: Some(0),
        timestamp_ms: Some(1_700_000_001_000),
        ..Default::default()
    };
    let publish = v1::PublishRequest {
        topic: TOPIC.to_owned(),
        records: (next..next + 10).map(record).collect(),
        ..Default::default()
    };
    let published = timeout(SOON, grpc_client.publish(publish))
        .await
        .expect("a response")
        .expect("the write is stored")
        .into_inner();
    assert_eq!(published.results.len(), 10);
    let all: Vec<u32> = (0..next + 10).collect();
    let mut responses = grpc_client
        .read(v1::ReadRequest { topic: TOPIC.to_owned(), ..Default::default() })
        .await
        .expect("the read starts")
        .into_inner();
    let mut read = Vec::new();
    while let Some(response) = timeout(SOON, responses.message()).await.expect("a response").expect("the read succeeds")
    {
        let value = |record: v1::ReadRecord| String::from_utf8(record.value.expect("a value").to_vec()).expect("UTF-8");
        read.extend(response.records.into_iter().map(|record| value(record).parse::<u32>().expect("a number")));
    }
    assert_eq!(read, all, "read through gRPC, written through both protocols");

    for version in range[&1].0..=range[&1].1 {
        for isolation in [0, 1] {
            let mut found = Vec::new();
            while found.len() < all.len() {
                let request = fetch(version, topic_id, found.len() as i64, 0).with_isolation_level(isolation);
                let response = kafka.call(version, &request).await;
                assert_eq!(response.error_code, 0);
                let partition = &response.responses[0].partitions[0];
                assert_eq!(
                    (partition.error_code, partition.high_watermark),
                    (0, all.len() as i64),
                    "version {version}"
                );
                let values = values_of(partition.records.as_ref().expect("records"));
                assert!(!values.is_empty(), "version {version}");
                let first =
                    values.iter().position(|value| *value as usize == found.len()).expect("the offset asked for");
                found.extend_from_slice(&values[first..]);
            }
            assert_eq!(found, all, "read through Kafka's protocol in version {version}, written through both");
        }
    }
    for version in range[&2].0..=range[&2].1 {
        // The largest timestamp is that of the records written through gRPC, which all have the same. The first of
        // them counts.
        let largest = all.len() as i64 - 10;
        // As in Kafka, a special timestamp gets UNSUPPORTED_VERSION below the version that has introduced it.
        let cases = [(-1, 0, all.len() as i64), (-2, 0, 0), (1_700_000_000_003, 0, 3), (-3, 7, largest), (-5, 9, -1)];
        for (timestamp, first_version, offset) in cases {
            let expected = if version >= first_version { (0, offset) } else { (35, -1) };
            let asked = ListOffsetsPartition::default().with_partition_index(0).with_timestamp(timestamp);
            let topic = ListOffsetsTopic::default().with_name(name(TOPIC)).with_partitions(vec![asked]);
            let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]);
            let response = kafka.call(version, &request).await;
            let found = &response.topics[0].partitions[0];
            assert_eq!((found.error_code, found.offset), expected, "version {version} at {timestamp}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_poll_ends_with_the_first_record_and_a_fetch_session_returns_only_changes() {
    let fixture = Fixture::new().await;
    let (leader, mut writer) = Kafka::of_leader(&fixture).await;
    let mut reader = Kafka::connect(&fixture, leader).await;

    let first = reader.call(12, &fetch(12, uuid::Uuid::nil(), 0, 0).with_session_epoch(0)).await;
    assert!(first.session_id > 0, "a session begins");
    assert_eq!(first.responses[0].partitions[0].error_code, 0);
    assert_eq!(first.responses[0].partitions[0].high_watermark, 0, "a whole response has what has no records too");
    let go_on = |epoch: i32, wait_ms: i32| {
        let mut request = fetch(12, uuid::Uuid::nil(), 0, wait_ms);
        request.topics.clear();
        request.with_session_id(first.session_id).with_session_epoch(epoch)
    };
    let nothing = reader.call(12, &go_on(1, 50)).await;
    assert!(nothing.responses.is_empty(), "nothing is new");
    reader.send(12, &go_on(2, 60_000)).await;
    let stored = writer.call(9, &produce(-1, batch(0..3))).await;
    assert_eq!(stored.responses[0].partition_responses[0].error_code, 0);
    let woken = reader.receive::<FetchRequest>(12, 3).await;
    assert_eq!(values_of(woken.responses[0].partitions[0].records.as_ref().expect("records")), [0, 1, 2]);
    let stale = reader.call(12, &go_on(2, 0)).await;
    assert_eq!(stale.error_code, 71, "the epoch was used");

    // A broker that does not lead the partition says which one does.
    let other = fixture.cluster.broker_ids().into_iter().find(|id| *id != leader).expect("three brokers");
    let mut other = Kafka::connect(&fixture, other).await;
    let knows = async {
        loop {
            let rejected = other.call(12, &produce(-1, batch(0..1))).await;
            let partition = &rejected.responses[0].partition_responses[0];
            // The broker may not know the topic or its leader yet.
            if (partition.error_code, partition.current_leader.leader_id.0 as u32) == (6, leader.get()) {
                break rejected;
            }
            assert!(matches!(partition.error_code, 3 | 6), "error {}", partition.error_code);
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    let rejected = timeout(SOON, knows).await.expect("the broker names the leader");
    assert_eq!(rejected.node_endpoints[0].node_id.0 as u32, leader.get());
    let metadata = other.call(12, &MetadataRequest::default().with_topics(None)).await;
    let id = metadata.topics.iter().find(|topic| topic.name == Some(name(TOPIC))).expect("the topic is known").topic_id;
    let rejected = other.call(16, &fetch(16, id, 0, 0).with_session_epoch(-1)).await;
    let partition = &rejected.responses[0].partitions[0];
    assert_eq!((partition.error_code, partition.current_leader.leader_id.0 as u32), (6, leader.get()));
    assert_eq!(rejected.node_endpoints[0].node_id.0 as u32, leader.get());
    assert!(ErrorCode::NotLeader.is_retriable());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_close_their_connection_and_other_clients_are_not_affected() {
    let fixture = Fixture::new().await;
    let (leader, mut good) = Kafka::of_leader(&fixture).await;
    let bytes = |frame: &[u8]| [&(frame.len() as i32).to_be_bytes()[..], frame].concat();
    let nonsense: [(&str, Vec<u8>); 5] = [
        ("a negative length", vec![0xff; 64]),
        ("2 GB announced", vec![0x7f, 0xff, 0xff, 0xff, 0, 3, 0, 1]),
        ("an API that there is not", bytes(&[0x7f, 0, 0, 0, 0, 0, 0, 1, 0xff, 0xff])),
        ("a version that there is not", bytes(&[0, 3, 0, 99, 0, 0, 0, 1, 0xff, 0xff])),
        ("154 GB of topics", bytes(&[0, 3, 0, 1, 0, 0, 0, 1, 0xff, 0xff, 0x7f, 0xff, 0xff, 0xff])),
    ];
    for (what, frame) in nonsense {
        let mut outsider = Kafka::connect(&fixture, leader).await;
        outsider.io.write_all(&frame).await.expect("the frame is sent");
        assert!(outsider.is_closed().await, "{what}");
    }
    // Clients that send slowly take little memory, and hold up no other client.
    let mut slow = Vec::new();
    for _ in 0..64 {
        let mut one = Kafka::connect(&fixture, leader).await;
        one.io
            .write_all(&[&(90_i32 << 20).to_be_bytes()[..], &[0, 0, 0, 9]].concat())
            .await
            .expect("the frame is sent");
        slow.push(one);
    }
    let mut corrupt = batch(0..1).to_vec();
    let last = corrupt.len() - 1;
    corrupt[last] ^= 1;
    let rejected = timeout(Duration::from_secs(20), good.call(9, &produce(-1, corrupt.into()))).await.expect("in time");
    assert_eq!(rejected.responses[0].partition_responses[0].error_code, 2, "a corrupt batch");
    let stored = good.call(9, &produce(-1, batch(0..1))).await;
    assert_eq!(stored.responses[0].partition_responses[0].error_code, 0);
    drop(slow);
}
