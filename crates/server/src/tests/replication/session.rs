//! Tests of the messages that a follower's stream gets from the leader.

use std::time::Duration;

use highwater_broker::produce::Acks;
use highwater_env::Env;
use highwater_proto::internal::replication_client::ReplicationClient;
use highwater_proto::internal::{
    ReplicaFetchPartition, ReplicaFetchPartitionResult, ReplicaFetchRequest, ReplicaFetchResponse,
};
use highwater_proto::{MESSAGE_SIZE_MAX, topic_id_bytes};
use highwater_storage::sim::SimDisk;
use highwater_types::{BrokerId, ErrorCode, TopicPartition};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::cluster::*;

/// A follower that the test plays, as broker 2.
struct Follower {
    requests: mpsc::Sender<ReplicaFetchRequest>,
    responses: Streaming<ReplicaFetchResponse>,
    is_first: bool,
}

impl Follower {
    async fn connect(cluster: &Cluster) -> Self {
        let channel = highwater_env::channel(&Env::real().net, "127.0.0.1", cluster.nodes[&1].port);
        let (requests, outbound) = mpsc::channel(8);
        let mut client = ReplicationClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX);
        let responses = soon(client.replicate(ReceiverStream::new(outbound))).await.unwrap().into_inner();
        Self { requests, responses, is_first: true }
    }

    async fn send(&mut self, max_bytes: u32, partitions: Vec<ReplicaFetchPartition>) {
        let mut request = ReplicaFetchRequest { max_bytes, partitions, ..Default::default() };
        if std::mem::take(&mut self.is_first) {
            request.broker_id = 2;
            request.broker_epoch = epoch_of(2).get();
        }
        soon(self.requests.send(request)).await.unwrap();
    }

    async fn results(&mut self) -> Vec<ReplicaFetchPartitionResult> {
        let response = soon(self.responses.message()).await.unwrap().expect("a response");
        assert_eq!(response.error, None);
        response.partitions
    }

    async fn result(&mut self) -> ReplicaFetchPartitionResult {
        let [result] = <[_; 1]>::try_from(self.results().await).unwrap();
        result
    }

    /// Returns the next result that is the response to a fetch. Skips results that only have new high watermarks.
    async fn next_response(&mut self) -> ReplicaFetchPartitionResult {
        loop {
            let found = self.results().await.into_iter().find(|result| result.completes_fetch);
            if let Some(result) = found {
                return result;
            }
        }
    }

    /// Checks that no fetch gets a response for a while. New high watermarks may arrive.
    async fn silent(&mut self) {
        let response = tokio::time::timeout(Duration::from_millis(120), self.next_response()).await;
        assert!(response.is_err(), "{response:?}");
    }
}

/// Starts broker 1 as leader in leader epoch 0. The test plays broker 2.
async fn leader(partitions: u32, configs: &[(&str, &str)]) -> (Cluster, Vec<TopicPartition>) {
    let mut cluster = Cluster::start(1).await;
    cluster.register(2, 1, 1).await;
    let topic = cluster.create_topic(partitions, &[1, 2], configs).await;
    (cluster, (0..partitions).map(|p| tp(topic, p)).collect())
}

fn entry(tp: TopicPartition, end: i64, durable: i64, want_records: bool) -> ReplicaFetchPartition {
    ReplicaFetchPartition {
        disk_full: false,
        topic_id: topic_id_bytes(tp.topic),
        partition: tp.partition.get(),
        leader_epoch: 0,
        fetch_offset: end,
        durable_offset: durable,
        last_fetched_epoch: if end > 0 { 0 } else { -1 },
        log_start_offset: 0,
        want_records,
    }
}

fn end_of(result: &ReplicaFetchPartitionResult) -> i64 {
    let batches = highwater_record::split(result.records.clone()).unwrap();
    batches.last().unwrap().header().next_offset().get()
}

#[tokio::test]
async fn an_open_fetch_gets_one_response_when_records_come() {
    let (cluster, tps) = leader(1, &[]).await;
    let mut follower = Follower::connect(&cluster).await;
    follower.send(0, vec![entry(tps[0], 0, 0, true)]).await;
    follower.silent().await;
    let _ = cluster.append(1, tps[0], Acks::None, batch(&["a"]));
    let result = follower.next_response().await;
    assert_eq!((end_of(&result), result.fetch_offset, result.leader_epoch), (1, 0, 0));
    let _ = cluster.append(1, tps[0], Acks::None, batch(&["b"]));
    follower.silent().await;
    follower.send(0, vec![entry(tps[0], 1, 0, true)]).await;
    assert_eq!(end_of(&follower.next_response().await), 2);
}

#[tokio::test]
async fn an_entry_that_asks_for_no_records_only_acknowledges() {
    let (cluster, tps) = leader(1, &[]).await;
    let mut follower = Follower::connect(&cluster).await;
    follower.send(0, vec![entry(tps[0], 0, 0, true)]).await;
    let mut committed = cluster.append(1, tps[0], Acks::All, batch(&["a"]));
    assert_eq!(end_of(&follower.next_response().await), 1);
    follower.send(0, vec![entry(tps[0], 1, 0, true)]).await;
    let early = tokio::time::timeout(Duration::from_millis(50), committed.recv()).await;
    assert!(early.is_err(), "it is in the follower's page cache only");
    follower.send(0, vec![entry(tps[0], 1, 1, false)]).await;
    assert!(soon(committed.recv()).await.unwrap().results[0].1.is_ok());
    // T27: the fetch stays open, and the follower is told only the new high watermark.
    loop {
        let news = follower.result().await;
        assert_eq!((news.completes_fetch, news.records.len()), (false, 0));
        if news.high_watermark == 1 {
            break;
        }
    }
    follower.silent().await;
    let _ = cluster.append(1, tps[0], Acks::None, batch(&["b"]));
    assert_eq!(end_of(&follower.next_response().await), 2);
}

#[tokio::test]
async fn one_response_carries_several_partitions_within_the_requested_size() {
    let (cluster, tps) = leader(6, &[("durability", "replicated")]).await;
    for tp in &tps {
        for n in 0..4 {
            let _ = cluster.append(1, *tp, Acks::None, large(n, 100 << 10));
        }
    }
    let mut follower = Follower::connect(&cluster).await;
    follower.send(1 << 20, tps.iter().map(|tp| entry(*tp, 0, 0, true)).collect()).await;
    let mut responses = 0;
    let mut seen = 0;
    while seen < 6 {
        let results = follower.results().await;
        let responded: Vec<_> = results.iter().filter(|result| result.completes_fetch).collect();
        let bytes: usize = responded.iter().map(|result| result.records.len()).sum();
        assert!(bytes <= 1 << 20, "{bytes}");
        assert!(responded.iter().all(|result| !result.records.is_empty()));
        seen += responded.len();
        responses += 1;
    }
    assert!((2..=4).contains(&responses), "{responses}");
}

#[tokio::test]
async fn a_diverging_follower_is_sent_the_divergence_and_no_records() {
    let (cluster, tps) = leader(1, &[("durability", "replicated")]).await;
    let _ = cluster.append(1, tps[0], Acks::None, batch(&["a", "b", "c"]));
    let mut follower = Follower::connect(&cluster).await;
    follower.send(0, vec![entry(tps[0], 9, 9, true)]).await;
    let result = follower.next_response().await;
    let diverging = result.diverging.unwrap();
    assert_eq!((diverging.leader_epoch, diverging.end_offset, result.fetch_offset), (0, 3, 9));
    assert!(result.records.is_empty());
    // The fetch acknowledged nothing. The follower is told no high watermark before its log matches the leader's.
    assert_eq!(cluster.high_watermark(1, tps[0]), 0);
    follower.silent().await;
}

#[tokio::test]
async fn an_open_fetch_is_rejected_when_the_leader_epoch_ends() {
    let (cluster, tps) = leader(2, &[]).await;
    let mut follower = Follower::connect(&cluster).await;
    follower.send(0, tps.iter().map(|tp| entry(*tp, 0, 0, true)).collect()).await;
    follower.silent().await;
    cluster.change(tps[0], |state| state.leadership = Some(BrokerId::new(2)).into()).await;
    let result = follower.next_response().await;
    assert_eq!(result.error.as_ref().unwrap().error_code(), ErrorCode::NotLeader);
    assert_eq!(result.partition, 0);
    cluster.change(tps[1], |state| state.leader_epoch = state.leader_epoch.next()).await;
    let result = follower.next_response().await;
    assert_eq!(result.error.as_ref().unwrap().error_code(), ErrorCode::FencedLeaderEpoch);
    // T7: a fetch in an old leader epoch is rejected, so it acknowledges nothing.
    follower.send(0, vec![entry(tps[1], 0, 0, true)]).await;
    let result = follower.next_response().await;
    assert_eq!(result.error.as_ref().unwrap().error_code(), ErrorCode::FencedLeaderEpoch);
}

#[tokio::test]
async fn errors_are_per_partition_and_say_what_to_do() {
    let (cluster, tps) = leader(2, &[]).await;
    let _ = cluster.append(1, tps[0], Acks::None, batch(&["a"]));
    let unknown = TopicPartition { topic: highwater_types::TopicId::from_u128(99), ..tps[0] };
    let mut newer = entry(tps[1], 0, 0, true);
    newer.leader_epoch = 7;
    let mut nonsense = entry(tps[1], -5, 0, true);
    nonsense.partition = 77;
    let mut follower = Follower::connect(&cluster).await;
    follower.send(0, vec![entry(unknown, 0, 0, true), newer, nonsense, entry(tps[0], 0, 0, true)]).await;
    let mut results = Vec::new();
    while results.len() < 4 {
        results.extend(follower.results().await);
    }
    let codes: Vec<_> =
        results.iter().map(|result| result.error.as_ref().map(highwater_proto::v1::Error::error_code)).collect();
    let expected =
        [Some(ErrorCode::UnknownTopicId), Some(ErrorCode::UnknownLeaderEpoch), Some(ErrorCode::InvalidRequest), None];
    assert_eq!(codes, expected);
    assert_eq!(end_of(&results[3]), 1);
}

#[tokio::test]
async fn a_fetch_of_an_older_incarnation_is_rejected() {
    let (cluster, tps) = leader(1, &[]).await;
    let epoch = epoch_of(2).next();
    let broker = highwater_metadata::BrokerState {
        id: BrokerId::new(2),
        broker_epoch: epoch,
        ..cluster.image.lock().broker(BrokerId::new(1)).unwrap().clone()
    };
    cluster.decide(highwater_metadata::Record::BrokerRegistered { broker }).await;
    let mut follower = Follower::connect(&cluster).await;
    follower.send(0, vec![entry(tps[0], 0, 0, true)]).await;
    let result = follower.next_response().await;
    assert_eq!(result.error.as_ref().unwrap().error_code(), ErrorCode::StaleBrokerEpoch);
}

#[tokio::test]
async fn a_newer_stream_of_a_follower_ends_the_older() {
    let (cluster, tps) = leader(1, &[]).await;
    let mut first = Follower::connect(&cluster).await;
    first.send(0, vec![entry(tps[0], 0, 0, true)]).await;
    first.silent().await;
    let mut second = Follower::connect(&cluster).await;
    second.send(0, vec![entry(tps[0], 0, 0, true)]).await;
    assert!(soon(first.responses.message()).await.is_err());
    let _ = cluster.append(1, tps[0], Acks::None, batch(&["a"]));
    assert_eq!(end_of(&second.next_response().await), 1);
}

#[tokio::test]
async fn a_stream_whose_first_request_names_no_broker_is_rejected() {
    let (cluster, tps) = leader(1, &[]).await;
    let mut follower = Follower::connect(&cluster).await;
    follower.is_first = false;
    follower.send(0, vec![entry(tps[0], 0, 0, true)]).await;
    let status = soon(follower.responses.message()).await.unwrap_err();
    assert_eq!(highwater_proto::request_error(&status).code, ErrorCode::InvalidRequest);
}

#[tokio::test]
async fn a_leader_that_stops_does_not_wait_for_the_registration_of_a_follower() {
    let (cluster, tps) = leader(1, &[]).await;
    let mut unknown = Follower::connect(&cluster).await;
    let broker_epoch = epoch_of(2).next().get();
    let first = ReplicaFetchRequest { broker_id: 2, broker_epoch, ..Default::default() };
    soon(unknown.requests.send(first)).await.unwrap();
    // The leader reads the request above before it responds to these.
    let mut known = Follower::connect(&cluster).await;
    known.send(0, vec![entry(tps[0], 0, 0, true)]).await;
    let _ = cluster.append(1, tps[0], Acks::None, batch(&["a"]));
    assert_eq!(end_of(&known.next_response().await), 1);
    cluster.nodes[&1].replicas.tasks.stopping.cancel();
    let end = soon(unknown.responses.message()).await;
    assert!(matches!(end, Ok(None)), "the stream ends immediately, and without an error: {end:?}");
}

#[tokio::test]
async fn a_follower_that_is_silent_on_one_partition_leaves_the_isr_of_all() {
    let mut cluster = Cluster::start(0).await;
    cluster.start_node(1, SimDisk::new(1), |config| config.settings.replica_lag_time_max_ms = 300).await;
    cluster.register(2, 1, 1).await;
    let topic = cluster.create_topic(2, &[1, 2], &[("min.insync.replicas", "1")]).await;
    let written = tp(topic, 0);
    let idle = tp(topic, 1);
    let mut follower = Follower::connect(&cluster).await;
    follower.send(0, vec![entry(written, 0, 0, true), entry(idle, 0, 0, true)]).await;
    let _waits = cluster.append(1, written, Acks::All, batch(&["a"]));
    assert_eq!(end_of(&follower.next_response().await), 1);
    // The follower sends nothing more, but keeps its connection open.
    soon(async { while let Ok(Some(_)) = follower.responses.message().await {} }).await;
    eventually(|| [written, idle].iter().all(|tp| cluster.isr(*tp) == [1])).await;
}
