//! Quotas of clients that use Kafka's protocol.

use std::time::Duration;

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use tokio::time::Instant;

use crate::common::Fixture;
use crate::kafka::{Kafka, batch, produce};

/// The client id of [`Kafka`].
const CLIENT_ID: &str = "test";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_has_used_up_its_quota_is_told_so_and_is_served_no_more_until_then() {
    let fixture = Fixture::new().await;
    let (leader, mut kafka) = Kafka::of_leader(&fixture).await;
    let mut other = Kafka::connect(&fixture, leader).await;

    let text = StrBytes::from_static_str;
    let entity = EntityData::default().with_entity_type(text("client-id")).with_entity_name(Some(text(CLIENT_ID)));
    let op = OpData::default().with_key(text("producer_byte_rate")).with_value(100.0);
    let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![op]);
    let altered = other.call(1, &AlterClientQuotasRequest::default().with_entries(vec![entry])).await;
    assert_eq!(altered.entries[0].error_code, 0, "{:?}", altered.entries[0].error_message);
    // The default of this crate is an empty name in place of none.
    let component = ComponentData::default().with_entity_type(text("client-id")).with_match_type(2).with_match(None);
    let asked = DescribeClientQuotasRequest::default().with_components(vec![component]);
    let described = other.call(1, &asked).await.entries.expect("a list");
    assert_eq!((described.len(), described[0].values[0].value), (1, 100.0));

    // The client may use the quota of 10 s in one burst, which is 1000 bytes.
    let records = batch(0..100);
    assert!(records.len() > 1_100);
    let produced = kafka.call(9, &produce(-1, records)).await;
    assert_eq!(produced.responses[0].partition_responses[0].error_code, 0);
    let told = Duration::from_millis(produced.throttle_time_ms.try_into().expect("a time"));
    assert!(!told.is_zero());

    // This client ignores the time, as many do. Other connections go on, so members of groups stay members.
    let began = Instant::now();
    let served = async |kafka: &mut Kafka| {
        kafka.call(0, &ApiVersionsRequest::default()).await;
        began.elapsed()
    };
    let (throttled, other) = tokio::join!(served(&mut kafka), served(&mut other));
    assert!(throttled >= told / 2, "served after {throttled:?} instead of {told:?}");
    assert!(other < throttled, "another connection waited for {other:?}");

    // The response to a small request tells the client's debt. A new connection has paid the old debt before its
    // request is stored, so it owes for that request alone.
    let large = kafka.call(9, &produce(-1, batch(100..150))).await.throttle_time_ms;
    let small = Kafka::connect(&fixture, leader).await.call(9, &produce(-1, batch(150..151))).await.throttle_time_ms;
    assert!(small < large, "the new connection owes {small} ms, after a debt of {large} ms");

    // librdkafka gives up a heartbeat after one interval, which is a second.
    let op = OpData::default().with_key(text("request_percentage")).with_value(1e-9);
    let entity = EntityData::default().with_entity_type(text("client-id")).with_entity_name(Some(text(CLIENT_ID)));
    let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![op]);
    let mut member = Kafka::connect(&fixture, leader).await;
    member.call(1, &AlterClientQuotasRequest::default().with_entries(vec![entry])).await;
    let heartbeat = ConsumerGroupHeartbeatRequest::default().with_group_id(GroupId(text("group")));
    assert_eq!(member.call(1, &heartbeat).await.throttle_time_ms, 250);
}
