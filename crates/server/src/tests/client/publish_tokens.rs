//! Requests to the service `Records` that have a publish token.

use bytes::Bytes;
use highwater_client::{ErrorCode, OffsetAt, TopicAlteration};
use highwater_proto::{error_from_status, v1};
use v1::records_client::RecordsClient;

use super::*;

impl Cluster {
    async fn token(&self, unused_token: Bytes) -> Bytes {
        let request = v1::GetPublishTokenRequest { topic: "t".to_owned(), unused_token };
        let response = soon(RecordsClient::new(self.nodes[0].channel()).get_publish_token(request)).await;
        response.unwrap().into_inner().publish_token
    }

    /// Publishes through the broker with this index.
    async fn publish(
        &self,
        broker: usize,
        token: &Bytes,
        records: &[v1::PublishRecord],
    ) -> Result<v1::PublishResponse, v1::Error> {
        let (publish_token, records) = (token.clone(), records.to_vec());
        let request = v1::PublishRequest { topic: "t".to_owned(), records, publish_token, ..Default::default() };
        let response = soon(RecordsClient::new(self.nodes[broker].channel()).publish(request)).await;
        response.map(tonic::Response::into_inner).map_err(|status| error_from_status(&status))
    }

    /// Returns the number of offsets in all partitions.
    async fn offset_count(&self) -> i64 {
        let ends = soon(self.client.admin().list_offsets("t", OffsetAt::Latest)).await.unwrap();
        ends.iter().map(|(_, end)| end.offset.unwrap().get()).sum()
    }

    async fn alter(&self, alteration: TopicAlteration) {
        soon(self.client.admin().alter_topic("t", alteration)).await.unwrap();
    }
}

fn keyed(numbers: Range<u32>) -> Vec<v1::PublishRecord> {
    let text = |number: u32| Some(Bytes::from(number.to_string()));
    numbers.map(|number| v1::PublishRecord { key: text(number), value: text(number), ..Default::default() }).collect()
}

fn places(response: &v1::PublishResponse) -> Vec<(u32, Option<i64>)> {
    response.results.iter().map(|result| (result.partition, result.offset)).collect()
}

#[tokio::test]
async fn a_record_takes_one_offset_and_no_group_through_any_broker_and_with_added_partitions() {
    let cluster = Cluster::start(2, 0).await;
    let mut token = cluster.token(Bytes::new()).await;
    for round in 0..3 {
        let mut records = keyed(round * 20..round * 20 + 19);
        records.push(v1::PublishRecord::default());
        let first = cluster.publish(0, &token, &records).await.unwrap();
        cluster.alter(TopicAlteration::default().partitions(3 + round)).await;
        let again = cluster.publish(1, &token, &records).await.unwrap();
        assert_eq!((first.is_duplicate, again.is_duplicate), (false, true));
        assert_eq!(places(&first), places(&again));
        assert!(first.results.iter().all(|result| result.offset.is_some() && result.timestamp_ms > 0));
        token = again.publish_token;
    }
    assert_eq!(cluster.offset_count().await, 60);
    assert!(soon(cluster.client.admin().list_groups()).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_token_that_is_used_for_other_records_is_rejected() {
    let cluster = Cluster::start(1, 0).await;
    let token = cluster.token(Bytes::new()).await;
    let next = cluster.publish(0, &token, &keyed(0..2)).await.unwrap().publish_token;
    for other in [keyed(1..3), keyed(0..3)] {
        assert_eq!(cluster.publish(1, &token, &other).await.unwrap_err().error_code(), ErrorCode::OutOfOrderSequence);
    }
    cluster.publish(1, &next, &keyed(2..4)).await.unwrap();
    let late = cluster.publish(0, &token, &keyed(0..2)).await.unwrap_err();
    assert_eq!((late.error_code(), late.outcome_unknown), (ErrorCode::OutOfOrderSequence, true));
    let truncated = cluster.publish(0, &next.slice(1..), &keyed(0..2)).await.unwrap_err();
    assert_eq!(truncated.error_code(), ErrorCode::InvalidRequest);
    assert_eq!(cluster.offset_count().await, 4);
}

#[tokio::test]
async fn a_request_of_many_batches_is_stored_once_and_in_order_although_their_limit_changes() {
    let cluster = Cluster::start(1, 0).await;
    cluster.alter(TopicAlteration::default().set("max.message.bytes", "1024")).await;
    let mut token = cluster.token(Bytes::new()).await;
    // A broker's gateway learns of the config a moment after the broker.
    let large = [v1::PublishRecord { value: Some(vec![0; 2000].into()), ..Default::default() }];
    while !cluster.publish(0, &token, &large).await.unwrap_err().message.starts_with("nothing is stored") {}
    token = cluster.token(token).await;
    let records = keyed(0..200);
    let first = cluster.publish(0, &token, &records).await.unwrap();
    assert_eq!(places(&first), Vec::from_iter((0..200).map(|offset| (0, Some(offset)))));
    cluster.alter(TopicAlteration::default().set("max.message.bytes", "100000")).await;
    let again = cluster.publish(1, &token, &records).await.unwrap();
    assert!(again.is_duplicate);
    assert_eq!((places(&again)[0], places(&again)[199]), ((0, None), (0, Some(199))));
    assert_eq!(places(&cluster.publish(1, &again.publish_token, &keyed(0..1)).await.unwrap()), [(0, Some(200))]);
}

#[tokio::test]
async fn one_invalid_record_rejects_its_whole_request() {
    let cluster = Cluster::start(2, 0).await;
    let token = cluster.token(Bytes::new()).await;
    let valid = v1::PublishRecord::default();
    for (invalid, code) in [
        (v1::PublishRecord { value: Some(vec![0; 2 << 20].into()), ..valid.clone() }, ErrorCode::RecordTooLarge),
        (v1::PublishRecord { partition: Some(2), ..valid.clone() }, ErrorCode::UnknownPartition),
        (v1::PublishRecord { timestamp_ms: Some(i64::MAX), ..valid }, ErrorCode::InvalidRecord),
    ] {
        let error = cluster.publish(1, &token, &[keyed(0..10), vec![invalid]].concat()).await.unwrap_err();
        assert_eq!((error.error_code(), error.retriable, error.outcome_unknown), (code, false, false));
        assert!(error.message.contains("record 10 of the request"), "{}", error.message);
    }
    assert_eq!(cluster.offset_count().await, 0);
}

#[tokio::test]
async fn a_token_of_a_deleted_topic_stores_nothing_in_its_successor() {
    let cluster = Cluster::start(1, 0).await;
    let token = cluster.token(Bytes::new()).await;
    soon(cluster.client.admin().delete_topic("t")).await.unwrap();
    soon(cluster.client.admin().create_topic(NewTopic::new("t", 1, 1))).await.unwrap();
    let error = cluster.publish(1, &token, &keyed(0..1)).await.unwrap_err();
    assert_eq!((error.error_code(), error.retriable, error.outcome_unknown), (ErrorCode::UnknownTopicId, false, false));
    assert_eq!(cluster.offset_count().await, 0);
}
