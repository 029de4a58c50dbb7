//! Tests of subscribed streams.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_client::ErrorCode;
use highwater_env::{Env, ListenerRole, Net as _, TcpNet, incoming};
use highwater_gateway::{ClientControl, Gateway, GatewayLimits};
use highwater_proto::{error_from_status, v1};
use highwater_record::{EndTransactionMarker, TransactionResult, control_batch};
use highwater_security::ActivityLog;
use highwater_types::{ProducerEpoch, ProducerId, TimestampMs};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::service::{InterceptorLayer, Routes};
use tonic::transport::{Channel, Server};
use tonic::{Status, Streaming};
use v1::AssignmentChangeKind as Kind;
use v1::records_client::RecordsClient;
use v1::subscribe_request::Request;
use v1::subscribe_response::Response;

use crate::errors::TestErrors;
use crate::fake::{Fake, OnCall, OnFetch, error, soon, until};
use crate::permissions::TestPermissions;
use crate::quotas::TestQuotas;

/// A gateway in front of a fake cluster, whose topic `t` has 100 records in each partition.
pub(super) struct TestGateway {
    pub fake: Arc<Fake>,
    pub permissions: Arc<TestPermissions>,
    pub quotas: Arc<TestQuotas>,
    pub errors: Arc<TestErrors>,
    port: u16,
    /// The service itself, to call it without a connection. A connection would buffer responses for a client that does
    /// not read them.
    routes: Routes,
    ending: CancellationToken,
}

impl TestGateway {
    pub async fn new(partitions: u32) -> Self {
        Self::with_limits(partitions, GatewayLimits::default()).await
    }

    pub async fn with_limits(partitions: u32, limits: GatewayLimits) -> Self {
        let fake = Fake::start(1).await;
        fake.create_topic("t", &vec![1; partitions as usize]);
        let values: Vec<String> = (0..100).map(|number| number.to_string()).collect();
        for partition in 0..partitions {
            for batch in values.chunks(10) {
                let batch: Vec<&str> = batch.iter().map(String::as_str).collect();
                fake.with_log("t", partition, |log| log.append_values(&batch));
            }
        }
        let ending = CancellationToken::new();
        let limits = GatewayLimits { response_bytes: 2000, ..limits };
        let permissions = Arc::new(TestPermissions::default());
        let quotas = Arc::new(TestQuotas::default());
        let errors = Arc::new(TestErrors::default());
        let control =
            ClientControl { access: permissions.clone(), quotas: quotas.clone(), auto_create: Arc::new(|_, _| None) };
        let gateway = Gateway::new(fake.bootstrap(), control, limits, Env::real(), ending.clone());
        let listener = TcpNet.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
        let port = listener.port();
        let routes = gateway.mount(Routes::default());
        let activity: Arc<dyn ActivityLog> = errors.clone();
        let add_activity = InterceptorLayer::new(move |mut request: tonic::Request<()>| {
            request.extensions_mut().insert(Arc::clone(&activity));
            Ok(request)
        });
        let mut server = Server::builder().layer(add_activity);
        tokio::spawn(server.add_routes(routes.clone()).serve_with_incoming(incoming(listener)));
        Self { fake, permissions, quotas, errors, port, routes, ending }
    }

    /// Connects a new client.
    pub async fn connect(&self) -> RecordsClient<Channel> {
        RecordsClient::connect(format!("http://127.0.0.1:{}", self.port)).await.unwrap()
    }

    pub async fn join(&self, credit: u64) -> Member {
        self.join_with(credit, 0).await
    }

    async fn join_with(&self, credit: u64, processing_timeout_ms: u32) -> Member {
        Member::open(self, Request::Join(join(&["t"], credit, processing_timeout_ms))).await
    }

    pub fn members(&self) -> usize {
        self.fake.lock().coordination.groups.get("g").map_or(0, |group| group.members.len())
    }

    fn committed(&self) -> BTreeMap<u32, i64> {
        let state = self.fake.lock();
        let group = state.coordination.groups.get("g");
        group.map(|g| g.committed.iter().map(|((_, p), o)| (*p, o.offset)).collect()).unwrap_or_default()
    }
}

fn join(topics: &[&str], credit: u64, processing_timeout_ms: u32) -> v1::SubscribeJoin {
    let topics = topics.iter().map(|&topic| topic.to_owned()).collect();
    let credit = Some(credit);
    v1::SubscribeJoin { group_id: "g".to_owned(), topics, credit, processing_timeout_ms, ..Default::default() }
}

pub(super) struct Member {
    requests: mpsc::Sender<v1::SubscribeRequest>,
    responses: Streaming<v1::SubscribeResponse>,
}

impl Member {
    pub async fn open(test: &TestGateway, first: Request) -> Self {
        Self::open_by(test.connect().await, first).await
    }

    async fn open_by<S>(mut client: RecordsClient<S>, first: Request) -> Self
    where
        S: GrpcService<Body, ResponseBody = Body>,
    {
        let (requests, sent) = mpsc::channel(16);
        requests.send(v1::SubscribeRequest { request: Some(first) }).await.unwrap();
        let responses = client.subscribe(ReceiverStream::new(sent)).await.unwrap().into_inner();
        Self { requests, responses }
    }

    pub async fn ask(&self, request: Request) {
        self.requests.send(v1::SubscribeRequest { request: Some(request) }).await.unwrap();
    }

    /// Returns the next response that is not a heartbeat, or `None` at the end.
    async fn next_or_end(&mut self) -> Result<Option<Response>, Status> {
        let next = async {
            while let Some(response) = self.responses.message().await? {
                assert!(!response.resume_token.is_empty());
                if response.response.is_some() {
                    return Ok(response.response);
                }
            }
            Ok(None)
        };
        soon(next).await
    }

    pub async fn next(&mut self) -> Result<Response, Status> {
        Ok(self.next_or_end().await?.expect("the stream goes on"))
    }

    async fn change(&mut self) -> v1::AssignmentChange {
        loop {
            match self.next().await.unwrap() {
                Response::Change(change) => return change,
                Response::Delivery(_) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    /// Receives `count` records. Returns them, and the number of the last delivery.
    pub async fn records(&mut self, count: usize) -> (u64, Vec<v1::ReadRecord>) {
        let mut last = 0;
        let mut records = Vec::new();
        while records.len() < count {
            match self.next().await.unwrap() {
                Response::Delivery(delivery) => {
                    assert_eq!(delivery.delivery_id, if last == 0 { delivery.delivery_id } else { last + 1 });
                    last = delivery.delivery_id;
                    records.extend(delivery.records);
                }
                Response::Change(change) => assert_eq!(change.kind(), Kind::Assigned),
                Response::Commit(result) => assert_eq!(result.error, None),
                other => panic!("{other:?}"),
            }
        }
        (last, records)
    }

    async fn stalls(&mut self) -> v1::StallReport {
        loop {
            if let Response::Stalls(report) = self.next().await.unwrap() {
                return report;
            }
        }
    }

    /// Returns the code of the error that ends the stream.
    async fn failure(&mut self) -> ErrorCode {
        loop {
            if let Err(status) = self.next().await {
                return error_from_status(&status).error_code();
            }
        }
    }

    async fn commit(&mut self, up_to_delivery: u64) -> Option<v1::Error> {
        self.ask(Request::Commit(v1::SubscribeCommit { commit_id: 77, up_to_delivery, ..Default::default() })).await;
        loop {
            if let Response::Commit(result) = self.next().await.unwrap() {
                assert_eq!(result.commit_id, 77);
                return result.error;
            }
        }
    }
}

fn partitions(change: &v1::AssignmentChange) -> BTreeSet<u32> {
    change.partitions.iter().map(|partition| partition.partition).collect()
}

#[tokio::test]
async fn a_member_is_sent_records_as_far_as_its_credit_goes_and_leaves_after_its_last_commit() {
    let test = TestGateway::new(1).await;
    let mut member = test.join(10).await;
    let change = member.change().await;
    assert_eq!((change.kind(), partitions(&change)), (Kind::Assigned, BTreeSet::from([0])));
    let (last, records) = member.records(10).await;
    assert_eq!(records.iter().map(|record| record.offset).collect::<Vec<_>>(), (0..10).collect::<Vec<_>>());
    let all_so_far = v1::SubscribeCommit { commit_id: 5, up_to_delivery: last, ..Default::default() };
    member.ask(Request::Commit(all_so_far)).await;
    // No record may come before the response, because the client has no credit left.
    let response = member.next().await.unwrap();
    assert_eq!(response, Response::Commit(v1::SubscribeCommitResult { commit_id: 5, error: None }));
    assert_eq!(test.committed(), BTreeMap::from([(0, 10)]));
    member.ask(Request::Credit(v1::SubscribeCredit { records: 90 })).await;
    let (last, records) = member.records(90).await;
    assert_eq!(records.last().unwrap().offset, 99);
    let last = v1::SubscribeCommit { commit_id: 1, up_to_delivery: last, ..Default::default() };
    member.ask(Request::Commit(last)).await;
    member.requests = mpsc::channel(1).0;
    while let Some(response) = member.next_or_end().await.unwrap() {
        let Response::Commit(result) = response else { panic!("{response:?}") };
        assert_eq!((result.commit_id, result.error), (1, None));
    }
    assert_eq!((test.committed(), test.members()), (BTreeMap::from([(0, 100)]), 0));
}

#[tokio::test]
async fn a_revoked_partition_is_waited_for_and_its_next_owner_begins_at_the_commit() {
    let test = TestGateway::new(2).await;
    let mut one = test.join(1000).await;
    let (last, _) = one.records(200).await;
    let mut two = test.join(1000).await;
    let revoked = one.change().await;
    assert_eq!((revoked.kind(), revoked.awaits_release), (Kind::Revoked, true));
    let moved = partitions(&revoked);
    assert_eq!(moved.len(), 1);
    test.fake.with_log("t", *moved.first().unwrap(), |log| log.append_values(&["new"]));
    assert_eq!(one.commit(last).await, None);
    let assigned = two.change().await;
    assert_eq!((assigned.kind(), partitions(&assigned)), (Kind::Assigned, moved));
    let (_, records) = two.records(1).await;
    assert_eq!((records[0].offset, records[0].value.as_deref()), (100, Some(&b"new"[..])));
}

#[tokio::test]
async fn a_client_that_does_not_release_a_partition_is_not_waited_for_forever() {
    let test = TestGateway::new(2).await;
    let mut one = test.join_with(1000, 2_000).await;
    let (last, _) = one.records(200).await;
    let mut two = test.join(1000).await;
    let show_life = async {
        loop {
            one.ask(Request::Credit(v1::SubscribeCredit { records: 0 })).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        (_, records) = two.records(1) => assert_eq!(records[0].offset, 0, "nothing was committed"),
        () = show_life => {}
    }
    assert_eq!(one.commit(last).await.unwrap().error_code(), ErrorCode::UnknownMemberId);
}

#[tokio::test]
async fn a_client_that_hangs_is_removed_from_its_group_and_told_why() {
    for credit in [0, 1000] {
        let test = TestGateway::new(1).await;
        assert_eq!(test.join_with(credit, 50).await.failure().await, ErrorCode::RequestTimedOut);
        until("it has left", || test.members() == 0).await;
    }
}

#[tokio::test]
async fn a_member_with_a_backlog_gives_up_partitions_and_fetches_each_record_once() {
    let test = TestGateway::new(2).await;
    let mut one = test.join(1).await;
    one.records(1).await;
    let _two = test.join(0).await;
    for _ in 0..40 {
        one.ask(Request::Credit(v1::SubscribeCredit { records: 1 })).await;
    }
    assert_eq!(one.change().await.kind(), Kind::Revoked);
    let state = test.fake.lock();
    let fetched = state.fetched.iter().flat_map(|(_, request)| &request.partitions);
    assert!(fetched.map(|partition| partition.fetch_offset).all(|offset| offset == 0 || offset == 100));
}

#[tokio::test]
async fn a_client_that_only_commits_gets_all_records_and_its_group_passes_the_last_marker() {
    let test = TestGateway::new(2).await;
    let mut member = Member::open(&test, Request::Join(v1::SubscribeJoin { credit: None, ..join(&["t"], 0, 0) })).await;
    for _ in 0..2 {
        let (up_to_delivery, records) = member.records(100).await;
        assert_eq!(records.len(), 100);
        member.ask(Request::Commit(v1::SubscribeCommit { up_to_delivery, ..Default::default() })).await;
    }
    let marker = EndTransactionMarker { result: TransactionResult::Commit, coordinator_epoch: 0 };
    let marker = control_batch(marker, ProducerId::new(7), ProducerEpoch::FIRST, TimestampMs::new(1)).unwrap();
    test.fake.with_log("t", 1, |log| log.append(&marker));
    until("the marker is passed", || test.committed() == BTreeMap::from([(0, 100), (1, 101)])).await;
}

#[tokio::test]
async fn an_idle_stream_has_heartbeats_whose_token_lets_another_stream_replace_it() {
    let test = TestGateway::new(1).await;
    let mut old = test.join(0).await;
    old.change().await;
    let heartbeat = soon(old.responses.message()).await.unwrap().unwrap();
    assert_eq!(heartbeat.response, None);
    let resume_token = heartbeat.resume_token;
    let _new = Member::open(&test, Request::Join(v1::SubscribeJoin { resume_token, ..join(&["t"], 0, 0) })).await;
    assert_eq!(old.failure().await, ErrorCode::Unavailable);
}

#[tokio::test]
async fn a_topic_that_is_deleted_does_not_end_the_subscription_to_others() {
    let test = TestGateway::new(1).await;
    test.fake.create_topic("u", &[1]);
    test.fake.with_log("u", 0, |log| log.append_values(&["of u"]));
    let mut member = Member::open(&test, Request::Join(join(&["t", "u"], 1000, 0))).await;
    let (last, _) = member.records(101).await;
    assert_eq!(member.commit(last).await, None);
    let gone = test.fake.lock().topics["u"].topic_id.clone();
    test.fake.delete_topic("u");
    let asked = test.fake.lock().fetched.len();
    for round in 0..20 {
        test.fake.with_log("t", 0, |log| log.append_values(&["new"]));
        let delivery = loop {
            if let Response::Delivery(delivery) = member.next().await.unwrap() {
                break delivery;
            }
        };
        assert_eq!(delivery.records[0].offset, 100 + round);
    }
    let state = test.fake.lock();
    let still_read = |request: &v1::FetchRequest| request.partitions.iter().any(|partition| partition.topic_id == gone);
    let last = state.fetched[asked..].last().expect("further requests");
    assert!(!still_read(&last.1), "the client has heard that the topic is gone");
}

#[tokio::test]
async fn a_broken_stream_leaves_at_once_and_the_other_goes_on_from_the_commit() {
    let test = TestGateway::new(1).await;
    let mut one = test.join(30).await;
    let (last, _) = one.records(30).await;
    assert_eq!(one.commit(last).await, None);
    one.ask(Request::Credit(v1::SubscribeCredit { records: 5 })).await;
    one.records(5).await;
    let mut two = test.join(1000).await;
    until("both are members", || test.members() == 2).await;
    drop(one);
    until("it has left", || test.members() == 1).await;
    let (_, records) = two.records(70).await;
    assert_eq!(records[0].offset, 30, "what was handed out and not committed is handed out again");
}

#[tokio::test]
async fn a_broker_that_shuts_down_tells_its_members_and_they_leave_their_group() {
    let test = TestGateway::new(1).await;
    let mut member = test.join(1).await;
    let (up_to_delivery, _) = member.records(1).await;
    let loading = OnCall::Reject(error(ErrorCode::CoordinatorLoadInProgress));
    test.fake.lock().coordination.on("commit_offsets", vec![loading; 2]);
    member.ask(Request::Commit(v1::SubscribeCommit { up_to_delivery, ..Default::default() })).await;
    let offsets = vec![v1::SubscribeOffset { topic: "t".to_owned(), offset: 2, ..Default::default() }];
    member.ask(Request::Commit(v1::SubscribeCommit { offsets, ..Default::default() })).await;
    // The next record shows that the gateway has read both commits.
    member.ask(Request::Credit(v1::SubscribeCredit { records: 1 })).await;
    while !matches!(member.next().await.unwrap(), Response::Delivery(_)) {}
    test.ending.cancel();
    let error = loop {
        if let Err(status) = member.next().await {
            break error_from_status(&status);
        }
    };
    assert_eq!(error.error_code(), ErrorCode::BrokerShuttingDown);
    assert_eq!((test.members(), test.committed()), (0, BTreeMap::from([(0, 2)])));
}

#[tokio::test]
async fn an_invalid_request_ends_the_stream_with_an_error_that_says_why() {
    let test = TestGateway::new(1).await;
    let rejected = async |first| {
        let mut member = Member::open(&test, first).await;
        error_from_status(&member.next().await.unwrap_err())
    };
    let error = rejected(Request::Credit(v1::SubscribeCredit { records: 1 })).await;
    assert_eq!((error.error_code(), error.message.contains("join")), (ErrorCode::InvalidRequest, true));
    let error = rejected(Request::Join(v1::SubscribeJoin { group_id: "g".to_owned(), ..Default::default() })).await;
    assert_eq!((error.error_code(), error.message.contains("topics")), (ErrorCode::InvalidRequest, true));
    let topics = vec!["t".to_owned()];
    let error = rejected(Request::Join(v1::SubscribeJoin { topics, ..Default::default() })).await;
    assert_eq!((error.error_code(), error.message.contains("group_id")), (ErrorCode::InvalidRequest, true));

    let mut member = test.join(1).await;
    let (last, _) = member.records(1).await;
    let error = member.commit(last + 1).await.unwrap();
    assert_eq!(error.error_code(), ErrorCode::InvalidRequest);
    assert_eq!(member.commit(last).await, None, "a commit that makes no sense ends nothing");
    member.ask(Request::Release(v1::SubscribeRelease { change_id: 99 })).await;
    assert_eq!(error_from_status(&member.next().await.unwrap_err()).error_code(), ErrorCode::InvalidRequest);
    until("it has left", || test.members() == 0).await;
}

#[tokio::test]
async fn a_release_waits_for_the_commits_before_it() {
    let test = TestGateway::new(2).await;
    let mut one = test.join(1000).await;
    let (up_to_delivery, _) = one.records(200).await;
    let mut two = test.join(1000).await;
    let change_id = one.change().await.change_id;
    let loading = OnCall::Reject(error(ErrorCode::CoordinatorLoadInProgress));
    test.fake.lock().coordination.on("commit_offsets", vec![loading; 6]);
    one.ask(Request::Commit(v1::SubscribeCommit { up_to_delivery, ..Default::default() })).await;
    one.ask(Request::Release(v1::SubscribeRelease { change_id })).await;
    assert_eq!(two.change().await.kind(), Kind::Assigned);
    assert_eq!(test.committed(), BTreeMap::from([(0, 100), (1, 100)]));
}

#[tokio::test]
async fn a_confirmed_commit_covers_the_records_of_a_failed_one() {
    let test = TestGateway::new(1).await;
    let mut member = test.join(10).await;
    let (last, _) = member.records(10).await;
    test.fake.lock().coordination.on("commit_offsets", [OnCall::Reject(error(ErrorCode::FencedMemberEpoch))]);
    assert!(member.commit(last).await.is_some());
    assert_eq!((member.commit(last).await, test.committed()), (None, BTreeMap::from([(0, 10)])));
}

#[tokio::test]
async fn a_stream_with_a_backlog_continues_at_the_beginning_of_a_recreated_topic() {
    let test = TestGateway::new(1).await;
    let mut member = test.join(10).await;
    let (last, _) = member.records(10).await;
    test.fake.recreate_topic("t");
    test.fake.with_log("t", 0, |log| log.append_values(&["new"; 20]));
    assert_eq!(member.change().await.kind(), Kind::Revoked);
    assert_eq!(member.commit(last).await.map(|error| error.error_code()), Some(ErrorCode::UnknownTopic));
    member.ask(Request::Credit(v1::SubscribeCredit { records: 1 })).await;
    assert_eq!(member.records(1).await.1[0].offset, 0);
}

#[tokio::test]
async fn a_stream_ends_when_its_partitions_are_lost_and_the_next_one_gets_their_records() {
    let test = TestGateway::new(1).await;
    let mut member = test.join(101).await;
    member.records(100).await;
    test.fake.lock().coordination.groups.get_mut("g").unwrap().members.clear();
    assert_eq!(member.failure().await, ErrorCode::Unavailable);
    assert_eq!(test.join(1).await.records(1).await.1[0].offset, 0);
}

#[tokio::test]
async fn errors_of_the_group_and_of_positions_end_the_stream() {
    let test = TestGateway::new(1).await;
    test.fake.lock().coordination.on("group_heartbeat", [OnCall::Reject(error(ErrorCode::FencedInstanceId))]);
    assert_eq!(test.join(1).await.failure().await, ErrorCode::FencedInstanceId);
    let strict = v1::SubscribeJoin { offset_reset: v1::OffsetReset::Error.into(), ..join(&["t"], 1, 0) };
    assert_eq!(Member::open(&test, Request::Join(strict)).await.failure().await, ErrorCode::OffsetOutOfRange);
    test.fake.on_fetch([OnFetch::Diverge { leader_epoch: 4, end_offset: 0 }]);
    assert_eq!(test.join(1).await.failure().await, ErrorCode::LogTruncated);
}

#[tokio::test]
async fn a_subscriber_is_told_when_a_stall_lasts_and_when_it_ends() {
    let test = TestGateway::new(1).await;
    let first = Request::Join(v1::SubscribeJoin { report_stalls: true, ..join(&["t"], 1000, 0) });
    test.fake.change_leader("t", 0, None);
    let mut member = Member::open(&test, first).await;
    for expected in [vec![(0, ErrorCode::LeaderNotAvailable)], vec![]] {
        assert_eq!(crate::read::stalls(&member.stalls().await), expected);
        test.fake.change_leader("t", 0, Some(1));
    }
}

#[tokio::test]
async fn a_subscriber_with_a_backlog_is_told_of_a_stall_and_of_a_missing_topic() {
    let test = TestGateway::new(2).await;
    let first = Request::Join(v1::SubscribeJoin { report_stalls: true, ..join(&["t", "typo"], 1, 0) });
    let mut member = Member::open(&test, first).await;
    member.records(1).await;
    test.fake.change_leader("t", 1, None);
    let mut report = member.stalls().await;
    if report.partitions.is_empty() || report.error.is_none() {
        report = member.stalls().await;
    }
    assert_eq!(crate::read::stalls(&report), [(1, ErrorCode::LeaderNotAvailable)]);
    assert_eq!(report.error.unwrap().error_code(), ErrorCode::UnknownTopic);
}

#[tokio::test]
async fn the_commits_of_a_busy_client_go_on_while_their_results_wait() {
    let test = TestGateway::new(1).await;
    let first = Request::Join(join(&["t"], 1000, 300_000));
    let mut member = Member::open_by(RecordsClient::new(test.routes.clone()), first).await;
    member.change().await;
    for offset in 1..=5 {
        let offsets = vec![v1::SubscribeOffset { topic: "t".to_owned(), offset, ..Default::default() }];
        member.ask(Request::Commit(v1::SubscribeCommit { offsets, ..Default::default() })).await;
    }
    until("all are committed", || test.committed() == BTreeMap::from([(0, 5)])).await;
}
