//! Tests of the Queues service, with complete brokers. `tests/processes/permissions` has the ACLs of each call.

mod dead_letters;
mod retention;

use std::collections::HashMap;

use highwater_metadata::{AdminCommand, QuotaChange};
use highwater_proto::internal::share_partitions_client::SharePartitionsClient;
use highwater_proto::internal::{OpenSharePartitionRequest, SharePartitionId};
use highwater_proto::v1::queues_client::QueuesClient;
use highwater_proto::v1::share_response::Result as ShareResult;
use highwater_proto::v1::{self, AcknowledgeType};
use highwater_proto::{error_from_status, topic_id_bytes};
use highwater_security::{AclFilter, Operation, QuotaEntity, QuotaKey, QuotaValue, ResourceType};
use highwater_storage::sim::SimDisk;
use highwater_types::{ErrorCode, GroupId, Offset, TopicPartition};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use super::access::{allow, on_behalf_of, start_secured};
use super::coordinator::{ask_until_ready, coordinator};
use super::harness::{batch, error_code, eventually, soon};
use super::whole::{Node, start_alone};
use crate::tests::link::fake::Fake;

const GROUP: &str = "g";
/// A wait that outlasts every test.
const LONG_MS: u32 = 300_000;

/// A broker with the topic "t", and a queue that begins at its first offset.
struct Fixture {
    fake: Fake,
    node: Node,
    tp: TopicPartition,
}

impl Fixture {
    async fn start() -> Self {
        let fake = Fake::start(1).await;
        let node = start_alone(&fake, SimDisk::new(1)).await;
        Self::create_queue(fake, node).await
    }

    async fn create_queue(fake: Fake, node: Node) -> Self {
        let tp = fake.create_topic("t", &[1], &[]);
        eventually(|| node.leads(tp)).await;
        let find = v1::FindCoordinatorRequest { kind: v1::CoordinatorKind::Group.into(), key: GROUP.into() };
        let as_node = || v1::coordinator_client::CoordinatorClient::new(node.channel_of_node());
        ask_until_ready(|| async { as_node().find_coordinator(find.clone()).await }).await.unwrap();
        let offsets = vec![v1::QueueOffset { topic_id: topic_id_bytes(tp.topic), partition: 0, start_offset: 0 }];
        let reset = v1::ResetQueueOffsetsRequest { group_id: GROUP.into(), offsets };
        let as_node = || QueuesClient::new(node.channel_of_node());
        let response = ask_until_ready(|| async { as_node().reset_queue_offsets(reset.clone()).await }).await.unwrap();
        assert_eq!(response.partitions[0].error, None);
        Self { fake, node, tp }
    }

    fn client(&self) -> QueuesClient<Channel> {
        QueuesClient::new(self.node.channel())
    }

    async fn produce(&self, values: &[&str]) {
        assert_eq!(self.node.produce_batch(self.tp, batch(values)).await.error, None);
    }

    /// Opens a stream, and sends nothing yet.
    async fn stream(&self) -> Session {
        let (requests, outbound) = mpsc::unbounded_channel();
        let responses = soon(self.client().share_fetch(UnboundedReceiverStream::new(outbound))).await.unwrap();
        Session { requests, responses: responses.into_inner() }
    }

    async fn session(&self, member: &str) -> Session {
        let mut session = self.stream().await;
        session.send(1, open(member));
        assert_eq!(session.acknowledged(1).await, []);
        session
    }

    fn fetch(&self, max_records: u32, max_wait_ms: u32) -> v1::ShareRequest {
        let from = v1::SharePartitionToFetch { topic_id: topic_id_bytes(self.tp.topic), ..Default::default() };
        let fetch = v1::AcquireRecords { partitions: vec![from], max_records, max_wait_ms, ..Default::default() };
        v1::ShareRequest { fetch: Some(fetch), ..Default::default() }
    }

    fn acknowledge(&self, offset: i64, kind: AcknowledgeType) -> v1::ShareRequest {
        let range = v1::AcknowledgedRange {
            first_offset: offset,
            last_offset: offset,
            r#type: kind.into(),
            ..Default::default()
        };
        let topic_id = topic_id_bytes(self.tp.topic);
        let acknowledgements = vec![v1::PartitionAcknowledgements { topic_id, partition: 0, ranges: vec![range] }];
        v1::ShareRequest { acknowledgements, ..Default::default() }
    }

    async fn describe(&self) -> Vec<v1::QueuePartition> {
        let request = v1::DescribeQueueRequest { group_id: GROUP.into() };
        soon(self.client().describe_queue(request)).await.unwrap().into_inner().partitions
    }
}

fn open(member: &str) -> v1::ShareRequest {
    let open = v1::OpenShareSession { group_id: GROUP.into(), member_id: member.into(), number: 0 };
    v1::ShareRequest { open: Some(open), ..Default::default() }
}

struct Session {
    requests: mpsc::UnboundedSender<v1::ShareRequest>,
    responses: Streaming<v1::ShareResponse>,
}

impl Session {
    fn send(&self, request_id: u64, request: v1::ShareRequest) {
        self.requests.send(v1::ShareRequest { request_id, ..request }).unwrap();
    }

    /// Returns the next response, which must be one to the request with this id.
    async fn next(&mut self, request_id: u64) -> ShareResult {
        let response = soon(self.responses.message()).await.unwrap().expect("a response");
        assert_eq!(response.request_id, request_id, "{response:?}");
        response.result.unwrap()
    }

    /// Returns the error of each partition.
    async fn acknowledged(&mut self, request_id: u64) -> Vec<Option<ErrorCode>> {
        let response = self.next(request_id).await;
        let ShareResult::Acknowledged(acknowledged) = response else { panic!("{response:?}") };
        acknowledged.partitions.into_iter().map(|outcome| outcome.error.map(|error| error.error_code())).collect()
    }

    /// Returns the offset, the value and the delivery count of each record.
    async fn fetched(&mut self, request_id: u64) -> Vec<(i64, String, u32)> {
        let response = self.next(request_id).await;
        let ShareResult::Fetched(mut fetched) = response else { panic!("{response:?}") };
        let Some(v1::AcquiredPartition { error, records, acquired, .. }) = fetched.partitions.pop() else {
            return Vec::new();
        };
        let records = super::harness::records(&v1::FetchPartitionResult { error, records, ..Default::default() }, 0);
        let count = |offset| {
            let range = acquired.iter().find(|range| (range.first_offset..=range.last_offset).contains(&offset));
            range.expect("each record is acquired").delivery_count
        };
        records.into_iter().map(|(offset, value)| (offset, value, count(offset))).collect()
    }

    /// Returns the error with which a request is rejected. The stream must end after it.
    async fn rejected(&mut self, request_id: u64) -> ErrorCode {
        let response = self.next(request_id).await;
        let ShareResult::Error(error) = response else { panic!("{response:?}") };
        self.expect_end().await;
        error.error_code()
    }

    async fn expect_end(&mut self) {
        assert_eq!(soon(self.responses.message()).await.unwrap(), None);
    }
}

fn record(offset: i64, value: &str, delivery_count: u32) -> (i64, String, u32) {
    (offset, value.to_owned(), delivery_count)
}

#[tokio::test]
async fn acknowledgements_are_confirmed_while_a_fetch_waits() {
    let fixture = Fixture::start().await;
    let large = "b".repeat(20_000);
    fixture.produce(&["a", &large]).await;
    let mut session = fixture.session("m").await;
    session.send(2, fixture.fetch(10, LONG_MS));
    assert_eq!(session.fetched(2).await, [record(0, "a", 1), record(1, &large, 1)]);

    session.send(
        3,
        v1::ShareRequest { fetch: fixture.fetch(10, LONG_MS).fetch, ..fixture.acknowledge(0, AcknowledgeType::Accept) },
    );
    assert_eq!(session.acknowledged(3).await, [None]);
    session.send(4, fixture.acknowledge(1, AcknowledgeType::Renew));
    assert_eq!(session.acknowledged(4).await, [None]);
    let status = fixture.describe().await.remove(0);
    assert_eq!((status.start_offset, status.locked, status.oldest[0].member_id.as_str()), (1, 1, "m"));
    fixture.produce(&["c"]).await;
    assert_eq!(session.fetched(3).await, [record(2, "c", 1)]);
    fixture.node.stop().await;
}

#[tokio::test]
async fn closing_a_session_or_losing_its_stream_releases_its_records() {
    let fixture = Fixture::start().await;
    fixture.produce(&["a", "b"]).await;
    let mut closed = fixture.session("m").await;
    closed.send(2, fixture.fetch(10, LONG_MS));
    assert_eq!(closed.fetched(2).await.len(), 2);
    closed.send(3, fixture.fetch(10, LONG_MS));
    closed.send(4, v1::ShareRequest { close: true, ..fixture.acknowledge(0, AcknowledgeType::Accept) });
    assert_eq!(closed.fetched(3).await, []);
    assert_eq!(closed.acknowledged(4).await, [None]);
    closed.expect_end().await;

    for member in ["lost", "next"] {
        let mut session = fixture.session(member).await;
        session.send(2, fixture.fetch(10, LONG_MS));
        assert_eq!(session.fetched(2).await.into_iter().map(|(offset, ..)| offset).collect::<Vec<_>>(), [1]);
    }
    eventually(|| fixture.node.handle.api().shares.session_count() == 0).await;
}

#[tokio::test]
async fn a_malformed_request_ends_its_session_and_a_wrong_acknowledgement_does_not() {
    let fixture = Fixture::start().await;
    let mut unopened = fixture.stream().await;
    unopened.send(1, fixture.fetch(1, 0));
    assert_eq!(unopened.rejected(1).await, ErrorCode::InvalidRequest);

    let mut with_delay = fixture.acknowledge(0, AcknowledgeType::Accept);
    with_delay.acknowledgements[0].ranges[0].delay_ms = Some(5);
    let mut short_id = fixture.acknowledge(0, AcknowledgeType::Accept);
    short_id.acknowledgements[0].topic_id.truncate(3);
    let closing_fetch = v1::ShareRequest { close: true, ..fixture.fetch(1, 0) };
    for wrong in [open("m"), fixture.acknowledge(0, AcknowledgeType::Unspecified), with_delay, short_id, closing_fetch]
    {
        let mut session = fixture.session("m").await;
        session.send(2, wrong);
        assert_eq!(session.rejected(2).await, ErrorCode::InvalidRequest);
    }

    let mut session = fixture.session("m").await;
    session.send(2, fixture.fetch(1, LONG_MS));
    session.send(3, fixture.fetch(1, LONG_MS));
    assert_eq!(session.fetched(2).await, []);
    assert_eq!(session.rejected(3).await, ErrorCode::InvalidRequest);

    fixture.produce(&["a"]).await;
    let mut holder = fixture.session("holder").await;
    let mut other = fixture.session("other").await;
    holder.send(2, fixture.fetch(1, LONG_MS));
    assert_eq!(holder.fetched(2).await.len(), 1);
    for request_id in [2, 3] {
        other.send(request_id, fixture.acknowledge(0, AcknowledgeType::Accept));
        assert_eq!(other.acknowledged(request_id).await, [Some(ErrorCode::InvalidRecordState)]);
    }
    let _replacement = fixture.session("holder").await;
    holder.send(3, fixture.acknowledge(0, AcknowledgeType::Accept));
    assert_eq!(holder.rejected(3).await, ErrorCode::ShareSessionNotFound);
}

#[tokio::test]
async fn a_worker_that_has_used_up_its_quota_can_acknowledge_and_gets_no_records() {
    let fixture = Fixture::start().await;
    let value = Some(QuotaValue::new(1.0).unwrap());
    let changes = vec![QuotaChange { entity: QuotaEntity::User(None), key: QuotaKey::ConsumerByteRate, value }];
    fixture.fake.run(&AdminCommand::AlterQuotas { changes, validate_only: false }).unwrap();
    eventually(|| fixture.node.handle.api().quotas.has_quotas()).await;
    fixture.produce(&["a", "b"]).await;
    let mut session = fixture.session("m").await;
    session.send(2, fixture.fetch(10, LONG_MS));
    assert_eq!(session.fetched(2).await, [record(0, "a", 1)], "one record is sent however small the quota is");
    session.send(3, fixture.fetch(10, 0));
    assert_eq!(session.fetched(3).await, []);
    session.send(4, fixture.fetch(10, LONG_MS));
    session.send(5, fixture.acknowledge(0, AcknowledgeType::Accept));
    assert_eq!(session.acknowledged(5).await, [None]);
}

#[tokio::test]
async fn a_session_ends_with_a_retriable_error_when_the_broker_stops() {
    let fixture = Fixture::start().await;
    let mut session = fixture.session("m").await;
    fixture.node.stop().await;
    let error = error_from_status(&soon(session.responses.message()).await.unwrap_err());
    assert_eq!(error.error_code(), ErrorCode::BrokerShuttingDown);
    assert!(error.retriable);
}

#[tokio::test]
async fn an_open_session_loses_its_permissions_with_their_acls() {
    let fake = Fake::start(1).await;
    let node = start_secured(&fake).await;
    let fixture = Fixture::create_queue(fake, node).await;
    allow(&fixture.fake, &fixture.node, Operation::Read, ResourceType::Group, GROUP).await;
    let mut session = fixture.session("m").await;
    session.send(2, fixture.fetch(1, LONG_MS));
    let ShareResult::Fetched(fetched) = session.next(2).await else { panic!("the topic is denied, not the request") };
    assert_eq!(error_code(&fetched.partitions[0].error), ErrorCode::TopicNotAuthorized);

    fixture.fake.run(&AdminCommand::DeleteAcls { filters: vec![AclFilter::ALL], must_leave_one: false }).unwrap();
    eventually(|| fixture.node.handle.api().partitions.image().access.acls.is_empty()).await;
    session.send(3, fixture.fetch(1, LONG_MS));
    assert_eq!(session.rejected(3).await, ErrorCode::GroupNotAuthorized);

    // A node that is a member for a gRPC client has the permissions of that client.
    let join = async |user: &str| {
        let request = on_behalf_of(user, joining());
        let joined = soon(QueuesClient::new(fixture.node.channel_of_node()).share_heartbeat(request)).await;
        joined.map(drop).map_err(|status| error_from_status(&status).error_code())
    };
    assert_eq!((join("alice").await, join("admin").await), (Err(ErrorCode::GroupNotAuthorized), Ok(())));
}

#[tokio::test]
async fn a_user_that_opens_all_sessions_that_it_can_leaves_some_for_others() {
    let fake = Fake::start(1).await;
    let limit = |config: &mut highwater_broker::BrokerConfig| config.limits.share_sessions_max = 8;
    let node = super::whole::start_with_config(&fake, 1, SimDisk::new(1), limit).await;
    eventually(|| !node.handle.api().image().brokers.is_empty()).await;
    let open_all = |user: &str| {
        let caller = highwater_broker::requests::Caller::local().acting_for(super::access::identity(user));
        let member = |number| highwater_types::MemberId::new(format!("{user}-{number}")).unwrap();
        let (group, start) = (GroupId::new(GROUP).unwrap(), highwater_types::share::ShareStart::Earliest);
        let open = |number| node.handle.api().shares.open_session(&caller, group.clone(), member(number), 0, start);
        (0..8).map_while(|number| open(number).ok()).collect::<Vec<_>>()
    };
    assert_eq!([open_all("alice"), open_all("bob")].map(|sessions| sessions.len()), [6, 2]);
}

fn joining() -> v1::GroupHeartbeatRequest {
    let subscription = Some(v1::GroupSubscription { topics: vec!["t".into()], topic_pattern: String::new() });
    v1::GroupHeartbeatRequest { group_id: GROUP.into(), member_id: "m".into(), subscription, ..Default::default() }
}

#[tokio::test]
async fn a_finished_record_is_redriven_and_offsets_are_deleted_once_the_group_is_empty() {
    let fixture = Fixture::start().await;
    soon(fixture.client().share_heartbeat(joining())).await.unwrap();
    let listed = ask_until_ready(|| async { coordinator(&fixture.node).list_groups(v1::ListGroupsRequest {}).await });
    assert_eq!(listed.await.unwrap().groups[0].kind(), v1::GroupKind::Share);
    fixture.produce(&["a"]).await;
    let mut session = fixture.session("m").await;
    session.send(2, fixture.fetch(1, LONG_MS));
    assert_eq!(session.fetched(2).await, [record(0, "a", 1)]);
    session.send(3, fixture.acknowledge(0, AcknowledgeType::Reject));
    assert_eq!(session.acknowledged(3).await, [None]);

    let topic_id = topic_id_bytes(fixture.tp.topic);
    let redrive = v1::RedriveRequest {
        group_id: GROUP.into(),
        topic_id: topic_id.clone(),
        partition: 0,
        offsets: vec![0],
        ..Default::default()
    };
    assert!(soon(fixture.client().redrive(redrive)).await.unwrap().get_ref().missing_offsets.is_empty());
    session.send(4, fixture.fetch(1, LONG_MS));
    assert_eq!(session.fetched(4).await, [record(0, "a", 1)]);

    let delete = v1::DeleteQueueOffsetsRequest { group_id: GROUP.into(), topic_ids: vec![topic_id] };
    let rejected = soon(fixture.client().delete_queue_offsets(delete.clone())).await.unwrap_err();
    assert_eq!(error_from_status(&rejected).error_code(), ErrorCode::NonEmptyGroup);
    session.send(5, v1::ShareRequest { close: true, ..Default::default() });
    session.acknowledged(5).await;
    soon(fixture.client().share_heartbeat(v1::GroupHeartbeatRequest { member_epoch: -1, ..joining() })).await.unwrap();
    soon(fixture.client().delete_queue_offsets(delete)).await.unwrap();
    assert_eq!(fixture.describe().await, []);
}

#[tokio::test]
async fn deleted_records_are_no_lag_of_a_queue_that_no_leader_has_loaded() {
    let fixture = Fixture::start().await;
    fixture.produce(&["a", "b", "c"]).await;
    let mut session = fixture.session("m").await;
    session.send(2, fixture.fetch(3, LONG_MS));
    assert_eq!(session.fetched(2).await.len(), 3);
    session.send(3, v1::ShareRequest { close: true, ..Default::default() });
    session.acknowledged(3).await;
    // Another owner takes the state, as a new leader would, and never serves it.
    let id = SharePartitionId { group_id: GROUP.into(), topic_id: topic_id_bytes(fixture.tp.topic), partition: 0 };
    let leader_epoch = fixture.fake.image().partition(fixture.tp).unwrap().leader_epoch.get();
    let open = OpenSharePartitionRequest { id: Some(id), leader_epoch, token: 1, ..Default::default() };
    soon(SharePartitionsClient::new(fixture.node.channel_of_node()).open_share_partition(open)).await.unwrap();
    let partition = fixture.node.handle.api().partitions.find(fixture.tp).unwrap();
    soon(partition.delete_records(Some(Offset::new(2)))).await.unwrap();
    let described = fixture.describe().await.remove(0);
    assert_eq!(
        (described.start_offset, described.ready + described.delayed, described.counters.unwrap().deleted),
        (2, 1, 2)
    );
}

#[tokio::test]
async fn group_configs_are_checked_and_take_effect_at_once() {
    const LOCK_DURATION: &str = "share.record.lock.duration.ms";
    let fixture = Fixture::start().await;
    let alter = async |key: &str, value: &str, validate_only| {
        let set = HashMap::from([(key.to_owned(), value.to_owned())]);
        let request = v1::AlterGroupConfigsRequest { group_id: GROUP.into(), set, unset: Vec::new(), validate_only };
        let altered = soon(fixture.client().alter_group_configs(request)).await;
        altered.map(drop).map_err(|status| error_from_status(&status).error_code())
    };
    let dead_letters = ("errors.deadletterqueue.topic.name", "dlq.missing");
    for (key, value) in [(LOCK_DURATION, "999"), ("consumer.session.timeout.ms", "50000"), dead_letters] {
        assert_eq!(alter(key, value, false).await, Err(ErrorCode::InvalidConfig), "{key}");
    }
    assert_eq!(alter("share.ordering", "key", true).await, Ok(()));
    assert_eq!(alter(LOCK_DURATION, " 7000", false).await, Ok(()));
    assert_eq!(alter("share.session.timeout.ms", "45000", false).await, Ok(()));
    assert_eq!(fixture.fake.image().group_configs.of_group(&GroupId::new(GROUP).unwrap()).len(), 2);

    let request = v1::DescribeGroupConfigsRequest { group_id: GROUP.into() };
    let configs = soon(fixture.client().describe_group_configs(request)).await.unwrap().into_inner().configs;
    let entry = |key: &str| configs.iter().find(|entry| entry.name == key).map(|entry| (&*entry.value, entry.is_set));
    assert_eq!((entry(LOCK_DURATION), entry("share.ordering")), (Some(("7000", true)), Some(("none", false))));
    let joined = soon(fixture.client().share_heartbeat(joining())).await.unwrap().into_inner();
    assert_eq!(joined.session_timeout_ms, 45_000);
    let mut session = fixture.stream().await;
    session.send(1, open("m"));
    assert_eq!(soon(session.responses.message()).await.unwrap().unwrap().lock_duration_ms, 7000);
}

#[tokio::test]
async fn a_member_gets_one_record_after_its_locks_have_expired_and_a_discarded_fetch_does_not_count() {
    let fixture = Fixture::start().await;
    let set = [("share.record.lock.duration.ms", "1000"), ("share.redelivery.backoff.ms", "0")];
    let set = set.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    fixture.produce(&["a", "b"]).await;
    let mut closing = fixture.session("closing").await;
    closing.send(2, fixture.fetch(10, LONG_MS));
    assert_eq!(closing.fetched(2).await.len(), 2);
    closing.send(3, v1::ShareRequest { close: true, discarded_fetch_id: Some(2), ..Default::default() });
    closing.acknowledged(3).await;

    let request = v1::AlterGroupConfigsRequest { group_id: GROUP.into(), set, ..Default::default() };
    soon(fixture.client().alter_group_configs(request)).await.unwrap();
    let mut slow = fixture.session("slow").await;
    for (id, expected) in [(2, vec![record(0, "a", 1), record(1, "b", 1)]), (3, vec![record(0, "a", 2)])] {
        slow.send(id, fixture.fetch(10, LONG_MS));
        assert_eq!(slow.fetched(id).await, expected);
    }
}

#[tokio::test]
async fn a_former_leader_cannot_open_a_queue_whose_offsets_were_reset() {
    let fixture = Fixture::start().await;
    let current = fixture.fake.image().partition(fixture.tp).unwrap().leader_epoch.get();
    let id = SharePartitionId { group_id: GROUP.into(), topic_id: topic_id_bytes(fixture.tp.topic), partition: 0 };
    let request =
        |leader_epoch| OpenSharePartitionRequest { id: Some(id.clone()), leader_epoch, token: 1, ..Default::default() };
    let mut client = SharePartitionsClient::new(fixture.node.channel_of_node());
    let error = error_from_status(&soon(client.open_share_partition(request(current - 1))).await.unwrap_err());
    assert_eq!(error.error_code(), ErrorCode::FencedLeaderEpoch);
    assert!(error.message.contains("has ended"), "{error:?}");
    soon(client.open_share_partition(request(current))).await.unwrap();
    fixture.node.stop().await;
}

#[tokio::test]
async fn a_record_beyond_the_limit_of_a_fetch_is_withheld_without_using_up_a_delivery() {
    let fixture = Fixture::start().await;
    let value = "x".repeat(100_000);
    fixture.produce(&[&value]).await;
    let mut session = fixture.session("a").await;
    let within = |first_record_bytes_max| {
        let fetch = fixture.fetch(1, LONG_MS).fetch;
        let fetch = fetch.map(|fetch| v1::AcquireRecords { max_bytes: 1000, first_record_bytes_max, ..fetch });
        v1::ShareRequest { fetch, ..Default::default() }
    };
    session.send(2, within(100_000));
    let ShareResult::Fetched(withheld) = session.next(2).await else { panic!("the fetch has failed") };
    assert_eq!(withheld.partitions, []);
    session.send(3, within(withheld.withheld_bytes));
    assert_eq!(session.fetched(3).await, [(0, value, 1)]);
}
