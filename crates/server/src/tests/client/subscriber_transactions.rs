//! Transactions of a subscriber of the service `Records`.

use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use highwater_client::ErrorCode;
use highwater_proto::{error_from_status, v1};
use tonic::Streaming;
use v1::records_client::RecordsClient;
use v1::subscribe_request::Request;
use v1::subscribe_response::Response;

use super::*;

/// A member of the group "g" that reads the topic "t".
struct Member {
    requests: UnboundedSender<v1::SubscribeRequest>,
    responses: Streaming<v1::SubscribeResponse>,
    resume_token: Bytes,
}

impl Member {
    async fn join(node: &Node, resume_token: Bytes) -> Self {
        let (requests, sent) = unbounded();
        let responses = soon(RecordsClient::new(node.channel()).subscribe(sent)).await.unwrap().into_inner();
        let member = Self { requests, responses, resume_token: Bytes::new() };
        let (group_id, topics) = ("g".to_owned(), vec!["t".to_owned()]);
        member.ask(Request::Join(v1::SubscribeJoin { group_id, topics, resume_token, ..Default::default() }));
        member
    }

    fn ask(&self, request: Request) {
        self.requests.unbounded_send(v1::SubscribeRequest { request: Some(request) }).unwrap();
    }

    /// Returns the next response that `wanted` picks, or the error that ends the stream.
    async fn next<T>(&mut self, wanted: impl Fn(Response) -> Option<T>) -> Result<T, v1::Error> {
        loop {
            let response = soon(self.responses.message()).await.map_err(|status| error_from_status(&status))?.unwrap();
            self.resume_token = response.resume_token;
            if let Some(found) = response.response.and_then(&wanted) {
                return Ok(found);
            }
        }
    }

    async fn first_offset(&mut self) -> i64 {
        let first = |response| {
            if let Response::Delivery(delivery) = response { Some(delivery.records[0].offset) } else { None }
        };
        self.next(first).await.unwrap()
    }

    async fn result(&mut self) -> Result<(), v1::Error> {
        let result = self.next(|response| if let Response::Commit(result) = response { Some(result) } else { None });
        assert_eq!(result.await?.error, None);
        Ok(())
    }

    /// Commits `offset`, and publishes the first value to the topic "a" and the second one to "b".
    fn transact(&self, offset: i64, values: [Bytes; 2]) {
        let output = |(topic, value): (&str, Bytes)| v1::TopicRecords {
            topic: topic.to_owned(),
            records: vec![v1::PublishRecord { value: Some(value), ..Default::default() }],
        };
        let publish = ["a", "b"].into_iter().zip(values).map(output).collect();
        self.ask(Request::Transaction(v1::SubscribeTransaction { commit: Some(commit(offset)), publish }));
    }
}

fn commit(offset: i64) -> v1::SubscribeCommit {
    let offsets = vec![v1::SubscribeOffset { topic: "t".to_owned(), offset, ..Default::default() }];
    v1::SubscribeCommit { offsets, ..Default::default() }
}

async fn cluster_with_outputs() -> Cluster {
    let cluster = Cluster::start(1, 10).await;
    for topic in ["a", "b"] {
        soon(cluster.client.admin().create_topic(NewTopic::new(topic, 1, 2))).await.unwrap();
    }
    cluster
}

/// Returns the committed values of a topic.
async fn values(cluster: &Cluster, topic: &str) -> Vec<Bytes> {
    let request = v1::ReadRequest { topic: topic.to_owned(), ..Default::default() };
    let responses = soon(RecordsClient::new(cluster.nodes[0].channel()).read(request)).await.unwrap().into_inner();
    let responses: Vec<_> = soon(responses.try_collect()).await.unwrap();
    responses.into_iter().flat_map(|response| response.records).map(|record| record.value.unwrap()).collect()
}

#[tokio::test]
async fn records_of_several_topics_and_the_offsets_take_effect_together_or_not_at_all() {
    let cluster = cluster_with_outputs().await;
    let mut member = Member::join(&cluster.nodes[0], Bytes::new()).await;
    assert_eq!(member.first_offset().await, 0);
    member.transact(3, ["debit".into(), "credit".into()]);
    member.result().await.unwrap();

    member.transact(6, ["lost".into(), vec![0; 2 << 20].into()]);
    // This commit would cover the input of the failed transaction too.
    member.ask(Request::Commit(commit(9)));
    let error = member.result().await.unwrap_err();
    assert_eq!((error.error_code(), error.outcome_unknown), (ErrorCode::RecordTooLarge, false));

    let mut successor = Member::join(&cluster.nodes[1], member.resume_token).await;
    assert_eq!(successor.first_offset().await, 3);
    successor.transact(10, ["debit 2".into(), "credit 2".into()]);
    successor.result().await.unwrap();
    assert_eq!(cluster.committed().await, Some(10));
    assert_eq!(values(&cluster, "a").await, ["debit", "debit 2"]);
    assert_eq!(values(&cluster, "b").await, ["credit", "credit 2"]);
}

#[tokio::test]
async fn a_member_that_was_replaced_stores_nothing() {
    let cluster = cluster_with_outputs().await;
    let mut zombie = Member::join(&cluster.nodes[0], Bytes::new()).await;
    assert_eq!(zombie.first_offset().await, 0);
    let mut successor = Member::join(&cluster.nodes[1], zombie.resume_token.clone()).await;
    assert_eq!(successor.first_offset().await, 0);
    successor.transact(10, ["once".into(), "once".into()]);
    successor.result().await.unwrap();
    // The stream may have ended already.
    if !zombie.requests.is_closed() {
        zombie.transact(5, ["twice".into(), "twice".into()]);
    }
    assert!(zombie.result().await.unwrap_err().retriable);
    assert_eq!(cluster.committed().await, Some(10));
    assert_eq!(values(&cluster, "a").await, ["once"]);
}

#[tokio::test]
async fn a_transaction_can_not_commit_records_that_were_not_delivered() {
    let cluster = cluster_with_outputs().await;
    let mut member = Member::join(&cluster.nodes[0], Bytes::new()).await;
    assert_eq!(member.first_offset().await, 0);
    member.transact(11, ["a".into(), "b".into()]);
    assert_eq!(member.result().await.unwrap_err().error_code(), ErrorCode::InvalidRequest);
    assert_eq!(cluster.committed().await, None);
}
