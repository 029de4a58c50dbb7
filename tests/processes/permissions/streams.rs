//! ACLs and quotas also apply to sessions and streams that are already open, and to gRPC clients.

use std::time::{Duration, Instant};

use highwater_client::Operation::{Describe, Read, Write};
use highwater_client::{ErrorCode, Permission, QuotaKey};
use highwater_proto::v1::data_client::DataClient;
use highwater_proto::v1::metadata_client::MetadataClient;
use highwater_proto::v1::records_client::RecordsClient;
use highwater_proto::{error_from_status, v1};
use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::grpc_requests::{self, describe, publish};
use super::table::rejections;
use super::{GuardedCluster, MESSAGE_BYTES_MAX, Requirement, Target};
use crate::common::{SOON, TOPIC};
use crate::kafka::{batch, fetch, name, produce, values_of};
use crate::kafka_versions::in_transaction;

async fn next<T>(responses: &mut Streaming<T>) -> Result<T, Status> {
    Ok(timeout(SOON, responses.message()).await.expect("a response")?.expect("the stream goes on"))
}

/// Appends a record as the super user.
async fn append(target: &Target) {
    let published = RecordsClient::new(target.admin_channel.clone()).publish(publish(target, 1)).await;
    published.expect("the super user may write");
}

/// A fetch session and a stream of the service `Data` wait for the first record while the permission is taken away.
async fn check_open_fetches(guarded: &GuardedCluster) {
    let target = &guarded.target;
    guarded.add_acl(Permission::Allow, Requirement::topic(Read)).await;
    let mut kafka = target.kafka().await;
    let opened = kafka.call(13, &fetch(13, target.uuid(), 0, 0).with_session_epoch(0)).await;
    assert_eq!(opened.responses[0].partitions[0].error_code, 0);
    let go_on = |epoch| {
        let request = fetch(13, target.uuid(), 0, 20_000).with_topics(Vec::new());
        request.with_session_id(opened.session_id).with_session_epoch(epoch)
    };
    let (requests, to_send) = mpsc::channel(1);
    let ask =
        async |wait_ms| requests.send(grpc_requests::fetch(target, 0, wait_ms)).await.expect("the stream is open");
    ask(1).await;
    let responses = DataClient::new(target.channel.clone()).fetch(ReceiverStream::new(to_send)).await;
    let mut responses = responses.expect("a stream").into_inner();
    assert_eq!(next(&mut responses).await.expect("a response").error, None);

    kafka.send(13, &go_on(1)).await;
    ask(20_000).await;
    guarded.delete_acls(None).await;
    append(target).await;
    let rejected = kafka.receive::<kafka_protocol::messages::FetchRequest>(13, 2).await;
    let rejected = &rejected.responses[0].partitions[0];
    assert_eq!((rejected.error_code, rejected.records.as_ref().map_or(0, |records| records.len())), (29, 0));
    let rejected = next(&mut responses).await.expect("a response");
    assert!(rejected.partitions[0].records.is_empty());
    assert_eq!(rejections(&describe(Ok(rejected))), [ErrorCode::TopicNotAuthorized]);

    guarded.add_acl(Permission::Allow, Requirement::topic(Read)).await;
    let fetched = kafka.call(13, &go_on(2)).await;
    assert_eq!(values_of(fetched.responses[0].partitions[0].records.as_ref().expect("records")), [7]);
    ask(20_000).await;
    assert_eq!(values_of(&next(&mut responses).await.expect("a response").partitions[0].records), [7]);
    guarded.delete_acls(None).await;
}

/// A stream for all topics loses the topic, and a stream that names it ends.
async fn check_open_metadata_streams(guarded: &GuardedCluster) {
    guarded.add_acl(Permission::Allow, Requirement::topic(Describe)).await;
    let watch = async |topics: Vec<String>| {
        let mut client = MetadataClient::new(guarded.target.channel.clone());
        let mut updates =
            client.watch_metadata(v1::WatchMetadataRequest { topics }).await.expect("the stream opens").into_inner();
        let configs = next(&mut updates).await.expect("a snapshot").topics.remove(0).configs;
        assert_eq!(Vec::from_iter(configs), [(MESSAGE_BYTES_MAX.0.to_owned(), MESSAGE_BYTES_MAX.1.to_owned())]);
        updates
    };
    let mut all = watch(Vec::new()).await;
    let mut named = watch(vec![TOPIC.to_owned()]).await;
    guarded.delete_acls(None).await;
    let update = next(&mut all).await.expect("the stream goes on");
    assert_eq!((update.snapshot, update.topics), (true, Vec::new()));
    assert_eq!(rejections(&describe(next(&mut named).await)), [ErrorCode::TopicNotAuthorized]);
}

/// The batches decide whether records belong to a transaction, not the request (CVE-2018-17196).
async fn check_transaction_without_its_id(guarded: &GuardedCluster) {
    let request = produce(-1, in_transaction((4711, 0), 0, 0));
    let rejected = guarded.target.kafka().await.call(12, &request).await;
    let rejected = &rejected.responses[0].partition_responses[0];
    assert!(
        rejected.error_message.as_ref().is_some_and(|message| message.contains("transactional id")),
        "{rejected:?}"
    );
}

/// A gRPC client uses up the quotas of its user, which then hold in both protocols.
async fn check_quotas_of_grpc_clients(guarded: &GuardedCluster) {
    let target = &guarded.target;
    for key in [QuotaKey::ProducerByteRate, QuotaKey::ConsumerByteRate] {
        guarded.set_quota(key, 100.0).await;
    }
    let mut grpc_client = RecordsClient::new(target.channel.clone());
    grpc_client.publish(publish(target, 100_000)).await.expect("the quota is not used up yet");
    let rejected = grpc_client.publish(publish(target, 1)).await.expect_err("the quota is used up");
    assert_eq!(error_from_status(&rejected).error_code(), ErrorCode::Throttled);
    let mut kafka = target.kafka().await;
    let request = produce(-1, batch(0..1));
    let held = timeout(Duration::from_millis(500), kafka.call(9, &request)).await;
    assert!(held.is_err(), "a new connection waits for the debt of its user: {held:?}");

    let start = Some(v1::ReadStart { at: Some(v1::read_start::At::Offset(1)) });
    let read = grpc_client.read(v1::ReadRequest { topic: TOPIC.to_owned(), start, ..Default::default() }).await;
    next(&mut read.expect("a stream").into_inner()).await.expect("the quota is not used up yet");
    let fetched = target.kafka().await.call(13, &fetch(13, target.uuid(), 0, 0)).await;
    assert!(fetched.throttle_time_ms > 0 && fetched.responses.is_empty(), "{fetched:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_streams_lose_a_permission_at_once_and_grpc_clients_have_the_quotas_of_their_user() {
    let guarded = GuardedCluster::start("protocols = \"DEFAULT:SSL\"").await;
    check_open_fetches(&guarded).await;
    check_open_metadata_streams(&guarded).await;
    for operation in [Read, Write] {
        guarded.add_acl(Permission::Allow, Requirement::topic(operation)).await;
    }
    check_transaction_without_its_id(&guarded).await;
    check_quotas_of_grpc_clients(&guarded).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_client_waits_for_its_mutation_quota_on_a_new_connection() {
    const OLD_VERSION: i16 = 5;
    let guarded = GuardedCluster::start("protocols = \"DEFAULT:SSL\"\nallow_everyone_if_no_acl = true").await;
    guarded.set_quota(QuotaKey::ControllerMutationRate, 1.0).await;
    let create = async |topic: &str, partitions| {
        let topic = CreatableTopic::default().with_name(name(topic)).with_num_partitions(partitions);
        let request = CreateTopicsRequest::default().with_topics(vec![topic.with_replication_factor(1)]);
        let created = guarded.target.kafka().await.call(OLD_VERSION, &request.with_timeout_ms(30_000)).await;
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
    };
    // The burst allows 10 partitions, so the other 3 are a debt of 3 s.
    let began = Instant::now();
    create("first", 13).await;
    create("second", 1).await;
    assert!(began.elapsed() >= Duration::from_secs(3), "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_user_can_not_use_close_or_replace_a_share_session() {
    use kafka_protocol::error::ResponseError::ShareSessionNotFound;
    let guarded = GuardedCluster::start("protocols = \"DEFAULT:SSL\"").await;
    guarded.add_acl(Permission::Allow, Requirement::group(Read)).await;
    let certificates = &guarded.certificates;
    let target = &guarded.target;
    let other_net = certificates.net(Some(certificates.of_user(super::SUPER_USER)));
    let mut owner = target.kafka().await;
    let mut other = super::Kafka::connect_by(&*other_net, target.port).await;
    let request = |epoch| crate::kafka_share::fetch(super::GROUP, "m", epoch, target.uuid()).with_max_records(0);
    assert_eq!(owner.call(1, &request(0)).await.error_code, 0);
    for epoch in [1, -1, 0] {
        assert_eq!(other.call(1, &request(epoch)).await.error_code, ShareSessionNotFound.code(), "epoch {epoch}");
    }
    assert_eq!(target.kafka().await.call(1, &request(1)).await.error_code, 0);
}
