//! The responses of the APIs of share groups to requests that stock clients do not send, or that they send only after
//! a failure. `tests/kafka/test_queues.py` has the stock clients.

mod sessions;

use std::time::Duration;

use highwater_client::BrokerId;
use kafka_protocol::error::ResponseError::{self, *};
use kafka_protocol::messages::*;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use crate::common::{Fixture, SOON, TOPIC};
use crate::kafka::{Kafka, batch, name, produce, values_of};
use crate::kafka_versions::text;

const GROUP: &str = "queue";
const ACCEPT: &[i8] = &[1];
const RENEW: &[i8] = &[4];
/// The number of records in the first partition.
const RECORDS: u32 = 200;
const SESSIONS_MAX: usize = 8;

/// The first offset, the last offset and the types of some acknowledgements.
type Batch = (i64, i64, &'static [i8]);

pub(crate) fn heartbeat(group: &str, member: &str, epoch: i32, topics: &[&str]) -> ShareGroupHeartbeatRequest {
    let request = ShareGroupHeartbeatRequest::default().with_group_id(text(group).into()).with_member_id(text(member));
    request.with_member_epoch(epoch).with_subscribed_topic_names(Some(topics.iter().map(|topic| name(topic)).collect()))
}

/// Returns a request for two records of the first partition.
pub(crate) fn fetch(group: &str, member: &str, epoch: i32, topic: Uuid) -> ShareFetchRequest {
    use share_fetch_request::{FetchPartition, FetchTopic};
    let topic = FetchTopic::default().with_topic_id(topic).with_partitions(vec![FetchPartition::default()]);
    let request = ShareFetchRequest::default().with_group_id(Some(text(group).into())).with_topics(vec![topic]);
    request.with_member_id(Some(text(member))).with_share_session_epoch(epoch).with_max_records(2).with_max_wait_ms(20)
}

pub(crate) fn acknowledge(
    group: &str,
    member: &str,
    epoch: i32,
    topic: Uuid,
    batches: &[Batch],
) -> ShareAcknowledgeRequest {
    use share_acknowledge_request::{AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch};
    let batches = batches.iter().map(|&(first, last, types)| {
        let batch = AcknowledgementBatch::default().with_first_offset(first).with_last_offset(last);
        batch.with_acknowledge_types(types.to_vec())
    });
    let partition = AcknowledgePartition::default().with_acknowledgement_batches(batches.collect());
    let topic = AcknowledgeTopic::default().with_topic_id(topic).with_partitions(vec![partition]);
    let request = ShareAcknowledgeRequest::default().with_group_id(Some(text(group).into())).with_topics(vec![topic]);
    request.with_member_id(Some(text(member))).with_share_session_epoch(epoch)
}

pub(crate) fn describe_offsets(group: &str, topic: &str, index: i32) -> DescribeShareGroupOffsetsRequest {
    use describe_share_group_offsets_request::*;
    let topic = DescribeShareGroupOffsetsRequestTopic::default().with_topic_name(name(topic));
    let group = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(text(group).into());
    let group = group.with_topics(Some(vec![topic.with_partitions(vec![index])]));
    DescribeShareGroupOffsetsRequest::default().with_groups(vec![group])
}

pub(crate) fn alter_offsets(group: &str, topic: &str, index: i32, offset: i64) -> AlterShareGroupOffsetsRequest {
    use alter_share_group_offsets_request::*;
    let partition = AlterShareGroupOffsetsRequestPartition::default().with_partition_index(index);
    let topic = AlterShareGroupOffsetsRequestTopic::default().with_topic_name(name(topic));
    let topic = topic.with_partitions(vec![partition.with_start_offset(offset)]);
    AlterShareGroupOffsetsRequest::default().with_group_id(text(group).into()).with_topics(vec![topic])
}

pub(crate) fn delete_offsets(group: &str, topic: &str) -> DeleteShareGroupOffsetsRequest {
    let topic =
        delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(name(topic));
    DeleteShareGroupOffsetsRequest::default().with_group_id(text(group).into()).with_topics(vec![topic])
}

/// Adds acknowledgements to a request of [`fetch`].
fn with_acknowledgement(mut request: ShareFetchRequest, (first, last, types): Batch) -> ShareFetchRequest {
    let batch = share_fetch_request::AcknowledgementBatch::default().with_acknowledge_types(types.to_vec());
    request.topics[0].partitions[0].acknowledgement_batches.push(batch.with_first_offset(first).with_last_offset(last));
    request
}

fn error(code: i16) -> Option<ResponseError> {
    ResponseError::try_from_code(code)
}

/// Repeats `attempt` until it has a result.
async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let repeated = async {
        loop {
            match attempt().await {
                Some(result) => return result,
                None => sleep(Duration::from_millis(10)).await,
            }
        }
    };
    timeout(SOON, repeated).await.expect("a result in time")
}

/// A member of [`GROUP`] with a session at the leader of the first partition.
struct Member {
    kafka: Kafka,
    id: &'static str,
    topic: Uuid,
    epoch: i32,
}

impl Member {
    async fn connect(fixture: &Fixture, broker: BrokerId, id: &'static str) -> Self {
        let topic = Uuid::from_bytes(*fixture.client.metadata().topic(TOPIC).expect("the topic exists").id.as_bytes());
        Self { kafka: Kafka::connect(fixture, broker).await, id, topic, epoch: 0 }
    }

    /// Returns a fetch in the next epoch.
    fn next_fetch(&mut self) -> ShareFetchRequest {
        self.epoch += 1;
        fetch(GROUP, self.id, self.epoch - 1, self.topic)
    }

    fn next_acknowledge(&mut self, batches: &[Batch]) -> ShareAcknowledgeRequest {
        self.epoch += 1;
        acknowledge(GROUP, self.id, self.epoch - 1, self.topic, batches)
    }

    /// Fetches until there are records. Returns the first offset and the delivery count of the first range.
    async fn acquire(&mut self) -> (i64, i16) {
        self.acquire_for(30_000).await
    }

    async fn acquire_for(&mut self, lock_ms: i32) -> (i64, i16) {
        let partition = eventually(async || {
            let request = self.next_fetch();
            let response = self.kafka.call(1, &request).await;
            assert_eq!((error(response.error_code), response.acquisition_lock_timeout_ms), (None, lock_ms));
            response.responses.into_iter().flat_map(|topic| topic.partitions).find(|found| found.error_code == 0)
        })
        .await;
        let offsets = partition.acquired_records.iter().flat_map(|range| range.first_offset..=range.last_offset);
        let values = values_of(&partition.records.expect("records")).into_iter().map(i64::from);
        assert!(values.eq(offsets), "the batches have exactly the acquired records");
        (partition.acquired_records[0].first_offset, partition.acquired_records[0].delivery_count)
    }

    /// Returns the error of the partition.
    async fn acknowledge(&mut self, batches: &[Batch]) -> Option<ResponseError> {
        let request = self.next_acknowledge(batches);
        let response = self.kafka.call(1, &request).await;
        assert_eq!(error(response.error_code), None);
        error(response.responses[0].partitions[0].error_code)
    }

    /// Renews the lock of one record by ShareAcknowledge 2. Returns the error of the partition.
    async fn renew(&mut self, offset: i64, is_renew_ack: bool) -> Option<ResponseError> {
        let request = self.next_acknowledge(&[(offset, offset, RENEW)]);
        let response = self.kafka.call(2, &request.with_is_renew_ack(is_renew_ack)).await;
        assert_eq!(response.acquisition_lock_timeout_ms, 30_000);
        error(response.responses[0].partitions[0].error_code)
    }
}

/// Connects to the coordinator of a group, once that has loaded its groups.
async fn coordinator(fixture: &Fixture, group: &str) -> Kafka {
    let mut any = Kafka::connect(fixture, fixture.leader(0)).await;
    eventually(async || {
        let found = any.call(3, &FindCoordinatorRequest::default().with_key(text(group))).await;
        let id = BrokerId::new(u32::try_from(found.node_id.0).ok()?);
        let mut kafka = Kafka::connect(fixture, id).await;
        (kafka.call(0, &describe_offsets(group, TOPIC, 0)).await.groups[0].error_code == 0).then_some(kafka)
    })
    .await
}

/// Returns the start offset and the lag of the first partition, by DescribeShareGroupOffsets 1.
async fn position(coordinator: &mut Kafka) -> (i64, i64) {
    let response = coordinator.call(1, &describe_offsets(GROUP, TOPIC, 0)).await;
    let partition = &response.groups[0].topics[0].partitions[0];
    (partition.start_offset, partition.lag)
}

/// All checks share one cluster and one group, so their order matters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn share_groups_respond_to_edge_cases_as_in_kafka() {
    let fixture =
        Fixture::with(|config| config.setting("limits.share_sessions_max", SESSIONS_MAX), |topic| topic).await;
    let (leader, mut producer) = Kafka::of_leader(&fixture).await;
    let produced = producer.call(9, &produce(-1, batch(0..RECORDS))).await;
    assert_eq!(produced.responses[0].partition_responses[0].error_code, 0);
    let mut coordinator = coordinator(&fixture, GROUP).await;
    an_unknown_group_is_created_by_altering_its_offsets(&mut coordinator).await;
    wrong_heartbeats_are_rejected(&mut coordinator).await;
    a_group_has_one_type(&fixture, &mut coordinator).await;
    let mut member = Member::connect(&fixture, leader, "first").await;
    a_rejected_request_does_not_advance_the_session(&mut member).await;
    wrong_acknowledgements_change_nothing(&mut member).await;
    assert_eq!(position(&mut coordinator).await, (4, i64::from(RECORDS) - 4));
    let no_backoff = highwater_client::GroupAlteration::new().set("share.redelivery.backoff.ms", "0");
    fixture.client.admin().alter_group_configs(GROUP, no_backoff).await.expect("a valid config");
    records_are_released_when_the_session_ends(&fixture, member).await;
    errors_of_partitions_are_those_that_clients_handle(&fixture).await;
    renewal_can_be_switched_off(&fixture, &mut coordinator).await;
    a_client_without_quota_can_still_acknowledge(&fixture).await;
    a_session_beyond_the_limit_is_rejected_after_the_wait(&fixture).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_limits_its_share_partitions_and_describes_a_repeated_group_once() {
    let fixture = Fixture::with(|config| config.setting("limits.share_partitions_max", 1), |topic| topic).await;
    let (leader, mut producer) = Kafka::of_leader(&fixture).await;
    producer.call(9, &produce(-1, batch(0..RECORDS))).await;
    let mut coordinator = coordinator(&fixture, GROUP).await;
    an_unknown_group_is_created_by_altering_its_offsets(&mut coordinator).await;
    let mut member = Member::connect(&fixture, leader, "first").await;
    member.acquire().await;

    let mut other = Member::connect(&fixture, leader, "unused").await;
    let response = other.kafka.call(1, &fetch("another", "second", 0, other.topic)).await;
    let partition = &response.responses[0].partitions[0];
    assert_eq!(error(partition.error_code), Some(NotLeaderOrFollower));
    member.acquire().await;

    let twice = ShareGroupDescribeRequest::default().with_group_ids(vec![text(GROUP).into(); 2]);
    assert_eq!(coordinator.call(1, &twice).await.groups.len(), 1);
    let mut twice = describe_offsets(GROUP, TOPIC, 0);
    twice.groups.push(twice.groups[0].clone());
    assert_eq!(coordinator.call(0, &twice).await.groups.len(), 1);
}

async fn an_unknown_group_is_created_by_altering_its_offsets(kafka: &mut Kafka) {
    let describe = ShareGroupDescribeRequest::default().with_group_ids(vec![text(GROUP).into()]);
    assert_eq!(error(kafka.call(1, &describe).await.groups[0].error_code), Some(GroupIdNotFound));
    assert_eq!(error(kafka.call(0, &delete_offsets(GROUP, TOPIC)).await.error_code), Some(GroupIdNotFound));
    assert_eq!(error(kafka.call(1, &heartbeat(GROUP, "m", 1, &[TOPIC])).await.error_code), Some(GroupIdNotFound));
    assert_eq!(position(kafka).await, (-1, -1));
    for (topic, index, expected) in
        [(TOPIC, 0, None), (TOPIC, 99, Some(UnknownTopicOrPartition)), ("missing", 0, Some(UnknownTopicOrPartition))]
    {
        let altered = kafka.call(0, &alter_offsets(GROUP, topic, index, 2)).await;
        let errors = (error(altered.error_code), error(altered.responses[0].partitions[0].error_code));
        assert_eq!(errors, (None, expected), "{topic} {index}");
    }
    assert_eq!(&*kafka.call(1, &describe).await.groups[0].group_state, "Empty");
    assert_eq!(position(kafka).await, (2, i64::from(RECORDS) - 2));
}

async fn wrong_heartbeats_are_rejected(kafka: &mut Kafka) {
    let joined = kafka.call(1, &heartbeat(GROUP, "m", 0, &[TOPIC])).await;
    assert_eq!(joined.assignment.expect("partitions").topic_partitions[0].partitions, [0, 1, 2]);
    for (member, epoch, topics, expected) in [
        ("other", 1, &[TOPIC][..], UnknownMemberId),
        ("m", joined.member_epoch + 5, &[TOPIC], FencedMemberEpoch),
        ("other", 0, &[], InvalidRequest),
        ("", 0, &[TOPIC], InvalidRequest),
        ("m", -2, &[TOPIC], InvalidRequest),
    ] {
        let response = kafka.call(1, &heartbeat(GROUP, member, epoch, topics)).await;
        assert_eq!(error(response.error_code), Some(expected), "{member:?} in epoch {epoch}");
    }
    assert_eq!(error(kafka.call(0, &alter_offsets(GROUP, TOPIC, 0, 0)).await.error_code), Some(NonEmptyGroup));
    assert_eq!(error(kafka.call(0, &delete_offsets(GROUP, TOPIC)).await.error_code), Some(NonEmptyGroup));
}

async fn a_group_has_one_type(fixture: &Fixture, kafka: &mut Kafka) {
    let join = |group| {
        let request = ConsumerGroupHeartbeatRequest::default().with_group_id(text(group).into());
        let request = request.with_member_id(text("m")).with_subscribed_topic_names(Some(vec![name(TOPIC)]));
        request.with_rebalance_timeout_ms(30_000).with_topic_partitions(Some(Vec::new()))
    };
    assert_eq!(error(kafka.call(1, &join(GROUP)).await.error_code), Some(GroupIdNotFound));
    let protocol = join_group_request::JoinGroupRequestProtocol::default().with_name(text("range"));
    let classic = JoinGroupRequest::default().with_group_id(text(GROUP).into()).with_protocols(vec![protocol]);
    let classic = classic.with_protocol_type(text("consumer")).with_session_timeout_ms(30_000);
    assert_eq!(error(kafka.call(0, &classic).await.error_code), Some(InconsistentGroupProtocol));

    let mut kafka = coordinator(fixture, "consumers").await;
    assert_eq!(error(kafka.call(1, &join("consumers")).await.error_code), None);
    assert_eq!(error(kafka.call(1, &heartbeat("consumers", "s", 0, &[TOPIC])).await.error_code), Some(GroupIdNotFound));
}

async fn a_rejected_request_does_not_advance_the_session(member: &mut Member) {
    let id = member.id;
    let topic = member.topic;
    let kafka = &mut member.kafka;
    for (request, expected) in [
        (fetch(GROUP, id, 1, topic), ShareSessionNotFound),
        (fetch(GROUP, id, -1, topic), ShareSessionNotFound),
        (with_acknowledgement(fetch(GROUP, id, 0, topic), (2, 2, ACCEPT)), InvalidRequest),
        (fetch(GROUP, "", 0, topic), InvalidRequest),
        (fetch(GROUP, &"m".repeat(37), 0, topic), InvalidRequest),
    ] {
        assert_eq!(error(kafka.call(1, &request).await.error_code), Some(expected), "{request:?}");
    }
    let opening = member.next_fetch().with_max_bytes(0).with_max_wait_ms(10_000);
    let opened = member.kafka.call(1, &opening).await;
    assert_eq!((error(opened.error_code), opened.responses), (None, Vec::new()));
    for epoch in [0, 2] {
        let response = member.kafka.call(1, &acknowledge(GROUP, id, epoch, topic, &[])).await;
        assert_eq!(error(response.error_code), Some(InvalidShareSessionEpoch));
    }
    // A fetch that renews locks must have the limits 0.
    let response = member.kafka.call(2, &fetch(GROUP, id, 1, topic).with_is_renew_ack(true)).await;
    assert_eq!(error(response.error_code), Some(InvalidRequest));
    assert_eq!(member.acquire().await, (2, 1));
}

/// The member holds the offsets 2 and 3, and accepts them in the end.
async fn wrong_acknowledgements_change_nothing(member: &mut Member) {
    let beyond = i64::from(RECORDS) + 5;
    let malformed: [&[Batch]; 6] = [
        &[(3, 2, ACCEPT)],
        &[(3, 3, ACCEPT), (2, 2, ACCEPT)],
        &[(2, 2, ACCEPT), (beyond, beyond, ACCEPT)],
        &[(2, 3, &[9])],
        &[(2, 3, &[1, 1, 1])],
        &[(2, 2, RENEW)],
    ];
    for batches in malformed {
        assert_eq!(member.acknowledge(batches).await, Some(InvalidRequest), "{batches:?}");
    }
    assert_eq!(member.acknowledge(&[(2, 4, ACCEPT)]).await, Some(InvalidRecordState));
    let request = with_acknowledgement(member.next_fetch().with_max_records(0), (4, 4, ACCEPT));
    let partition = &member.kafka.call(1, &request).await.responses[0].partitions[0];
    assert_eq!(
        (error(partition.error_code), error(partition.acknowledge_error_code)),
        (None, Some(InvalidRecordState))
    );
    assert_eq!((member.renew(2, false).await, member.renew(2, true).await), (Some(InvalidRequest), None));
    assert_eq!(
        member.acknowledge(&[(0, 1, ACCEPT)]).await,
        Some(InvalidRecordState),
        "these are below the start offset"
    );
    // A new session keeps the member's locks.
    member.epoch = 0;
    let reopening = member.next_fetch().with_max_records(0);
    member.kafka.call(1, &reopening).await;
    assert_eq!(member.acknowledge(&[(2, 3, ACCEPT)]).await, None);
}

async fn records_are_released_when_the_session_ends(fixture: &Fixture, mut first: Member) {
    assert_eq!(first.acquire().await, (4, 1));
    first.epoch = -1;
    assert_eq!(first.acknowledge(&[(4, 4, ACCEPT)]).await, None);
    let after_closing = first.kafka.call(1, &fetch(GROUP, first.id, 1, first.topic)).await;
    assert_eq!(error(after_closing.error_code), Some(ShareSessionNotFound));
    let mut second = Member::connect(fixture, fixture.leader(0), "second").await;
    assert_eq!(second.acquire().await, (5, 2));
    drop(second);
    // The broker notices the lost connection a moment later. Until then, each session gets and releases other records.
    eventually(async || {
        let mut third = Member::connect(fixture, fixture.leader(0), "third").await;
        let acquired = third.acquire().await;
        third.epoch = -1;
        third.acknowledge(&[]).await;
        (acquired == (5, 3)).then_some(())
    })
    .await;
}

async fn errors_of_partitions_are_those_that_clients_handle(fixture: &Fixture) {
    let leader = fixture.leader(0);
    let mut member = Member::connect(fixture, leader, "lost").await;
    for (group, topic, expected) in
        [(GROUP, Uuid::from_u128(7), UnknownTopicId), ("unknown", member.topic, UnknownTopicOrPartition)]
    {
        // Only the coordinator knows that a group does not exist, and a fetch may be over before it responds.
        let request = fetch(group, "lost", 0, topic);
        let partition =
            eventually(async || member.kafka.call(1, &request).await.responses.pop()?.partitions.pop()).await;
        assert_eq!((error(partition.error_code), partition.current_leader.leader_id), (Some(expected), -1));
    }
    let follower = fixture.partition(0).replicas.into_iter().find(|id| *id != leader).expect("three replicas");
    let mut member = Member::connect(fixture, follower, "lost").await;
    let request = member.next_fetch();
    let response = member.kafka.call(1, &request).await;
    let partition = &response.responses[0].partitions[0];
    let endpoint = &response.node_endpoints[0];
    assert_eq!(error(partition.error_code), Some(NotLeaderOrFollower));
    assert_eq!([partition.current_leader.leader_id, endpoint.node_id.0], [leader.get() as i32; 2]);
    assert_eq!(member.acknowledge(&[(5, 5, ACCEPT)]).await, Some(NotLeaderOrFollower));
    // A forgotten partition is no longer fetched.
    let forgotten = share_fetch_request::ForgottenTopic::default().with_topic_id(member.topic).with_partitions(vec![0]);
    let request = member.next_fetch().with_topics(Vec::new()).with_forgotten_topics_data(vec![forgotten]);
    let response = member.kafka.call(1, &request).await;
    assert_eq!((error(response.error_code), response.responses), (None, Vec::new()));
}

async fn renewal_can_be_switched_off(fixture: &Fixture, any: &mut Kafka) {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    const GROUP_CONFIGS: i8 = 32;
    let config = AlterableConfig::default().with_name(text("share.renew.acknowledge.enable"));
    let group = AlterConfigsResource::default().with_resource_type(GROUP_CONFIGS).with_resource_name(text(GROUP));
    let resources = vec![group.with_configs(vec![config.with_value(Some(text("false")))])];
    let altered = any.call(1, &IncrementalAlterConfigsRequest::default().with_resources(resources)).await;
    assert_eq!(error(altered.responses[0].error_code), None);
    let mut member = Member::connect(fixture, fixture.leader(0), "renewing").await;
    let (held, _) = member.acquire().await;
    eventually(async || (member.renew(held, true).await == Some(InvalidRecordState)).then_some(())).await;
    assert_eq!(member.acknowledge(&[(held, held, ACCEPT)]).await, None, "the member still has the lock");
}

async fn a_client_without_quota_can_still_acknowledge(fixture: &Fixture) {
    use highwater_client::{QuotaEntity, QuotaKey};
    let mut idle = Member::connect(fixture, fixture.leader(0), "idle").await;
    let (held, _) = idle.acquire().await;
    // The client may use the quota of 10 s in one burst, which is less than one batch.
    let quota = [(QuotaKey::ConsumerByteRate, Some(1.0))];
    fixture.client.admin().alter_quotas(&QuotaEntity::ClientId(None), &quota).await.expect("a valid quota");
    let mut busy = Member::connect(fixture, fixture.leader(0), "busy").await;
    eventually(async || {
        let request = busy.next_fetch();
        (busy.kafka.call(1, &request).await.throttle_time_ms > 0).then_some(())
    })
    .await;
    let request = with_acknowledgement(idle.next_fetch(), (held, held, ACCEPT));
    let response = idle.kafka.call(1, &request).await;
    let partition = &response.responses[0].partitions[0];
    assert!((1..1000).contains(&response.throttle_time_ms), "a longer throttle would outlast the shortest lock");
    assert_eq!((error(partition.acknowledge_error_code), partition.acquired_records.len()), (None, 0));
}

async fn a_session_beyond_the_limit_is_rejected_after_the_wait(fixture: &Fixture) {
    let mut connections = Vec::new();
    for number in 0..=SESSIONS_MAX {
        let mut member = Member::connect(fixture, fixture.leader(0), "unused").await;
        let request = fetch(GROUP, &number.to_string(), 0, member.topic).with_max_records(0).with_max_wait_ms(200);
        let began = Instant::now();
        if let Some(rejection) = error(member.kafka.call(1, &request).await.error_code) {
            assert_eq!(rejection, ShareSessionLimitReached);
            assert!(began.elapsed() >= Duration::from_millis(200));
            return;
        }
        connections.push(member);
    }
    panic!("the broker has more than {SESSIONS_MAX} sessions");
}
