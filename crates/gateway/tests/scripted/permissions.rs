//! Tests of what clients may do. The gateway itself may do everything in the fake cluster.

use std::collections::BTreeSet;

use highwater_client::{ErrorCode, Operation, ResourceType};
use highwater_gateway::GatewayLimits;
use highwater_proto::{error_from_status, v1};
use highwater_security::{Authorizer, ClientIdentity};
use highwater_types::RequestError;
use parking_lot::Mutex;
use tonic::{Code, Status};
use v1::subscribe_request::Request;
use v1::subscribe_response::Response;

use crate::fake::{soon, until};
use crate::subscribe::{Member, TestGateway};

/// Allows everything that a test has not forbidden.
#[derive(Default)]
pub(super) struct TestPermissions {
    /// Operations on topics and groups with these names.
    forbidden: Mutex<BTreeSet<(Operation, String)>>,
}

impl TestPermissions {
    pub fn forbid(&self, operation: Operation, name: &str) {
        self.forbidden.lock().insert((operation, name.to_owned()));
    }
}

impl Authorizer for TestPermissions {
    fn authorize(
        &self,
        _: &ClientIdentity,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> Result<(), RequestError> {
        if !self.forbidden.lock().contains(&(operation, name.to_owned())) {
            return Ok(());
        }
        let code = match resource {
            ResourceType::Group => ErrorCode::GroupNotAuthorized,
            _ => ErrorCode::TopicNotAuthorized,
        };
        Err(RequestError::new(code, "forbidden by the test"))
    }

    fn sees_topic(&self, _: &ClientIdentity, topic: &str) -> bool {
        !self.forbidden.lock().contains(&(Operation::Describe, topic.to_owned()))
    }

    /// A test forbids an operation on all resources by the name `*`.
    fn authorizes_any(&self, _: &ClientIdentity, operation: Operation, _: ResourceType) -> bool {
        !self.forbidden.lock().contains(&(operation, "*".to_owned()))
    }
}

/// Returns the code of a rejection, which every gRPC client must recognise as such.
fn rejection(status: &Status) -> ErrorCode {
    assert_eq!(status.code(), Code::PermissionDenied, "{status:?}");
    error_from_status(status).error_code()
}

pub(super) fn publish(topic: &str, publisher_id: &str) -> v1::PublishRequest {
    v1::PublishRequest {
        topic: topic.to_owned(),
        records: vec![v1::PublishRecord::default()],
        publisher_id: publisher_id.to_owned(),
        sequence: u64::from(!publisher_id.is_empty()),
        ..Default::default()
    }
}

#[tokio::test]
async fn records_of_a_client_that_may_not_write_to_the_topic_are_rejected() {
    let test = TestGateway::new(1).await;
    test.fake.create_topic("open", &[1]);
    test.permissions.forbid(Operation::Write, "t");
    let mut client = test.connect().await;
    for publisher_id in ["", "shop"] {
        let status = client.publish(publish("t", publisher_id)).await.unwrap_err();
        assert_eq!(rejection(&status), ErrorCode::TopicNotAuthorized);
    }
    assert_eq!(test.fake.requests(), 0);

    let requests = tokio_stream::iter([publish("t", ""), publish("open", "")]);
    let mut responses = client.publish_stream(requests).await.unwrap().into_inner();
    let rejected = soon(responses.message()).await.unwrap().unwrap().error.unwrap();
    assert_eq!(rejected.error_code(), ErrorCode::TopicNotAuthorized);
    let stored = soon(responses.message()).await.unwrap().unwrap();
    assert_eq!(stored.error, None, "a rejection does not end the stream");
}

#[tokio::test]
async fn idle_streams_of_an_unauthorized_client_take_no_slot() {
    let test = TestGateway::with_limits(1, GatewayLimits { streams_max: 1, ..GatewayLimits::default() }).await;
    test.permissions.forbid(Operation::Write, "*");
    let mut client = test.connect().await;
    let _publishing = client.publish_stream(tokio_stream::pending()).await.unwrap();
    let _subscribing = client.subscribe(tokio_stream::pending()).await.unwrap();
    let request = v1::ReadRequest { topic: "t".to_owned(), follow: true, ..Default::default() };
    let _reading = client.read(request.clone()).await.unwrap();
    assert_eq!(client.read(request).await.unwrap_err().code(), Code::ResourceExhausted);
}

#[tokio::test]
async fn a_publish_stream_of_an_unauthorized_client_ends_after_the_timeout() {
    let limits = GatewayLimits { unauthorized_stream_timeout_ms: 10, ..GatewayLimits::default() };
    let test = TestGateway::with_limits(1, limits).await;
    test.permissions.forbid(Operation::Write, "*");
    let mut responses = test.connect().await.publish_stream(tokio_stream::pending()).await.unwrap().into_inner();
    assert_eq!(rejection(&soon(responses.message()).await.unwrap_err()), ErrorCode::TopicNotAuthorized);
}

#[tokio::test]
async fn a_client_reads_a_topic_only_as_long_as_it_may() {
    let test = TestGateway::new(1).await;
    let mut client = test.connect().await;
    let request = v1::ReadRequest { topic: "t".to_owned(), follow: true, ..Default::default() };
    let mut responses = client.read(request.clone()).await.unwrap().into_inner();
    assert!(soon(responses.message()).await.unwrap().is_some());
    test.permissions.forbid(Operation::Read, "t");
    let status = loop {
        match soon(responses.message()).await {
            Ok(response) => assert!(response.is_some(), "the stream must end with an error"),
            Err(status) => break status,
        }
    };
    assert_eq!(rejection(&status), ErrorCode::TopicNotAuthorized);
    let status = client.read(request).await.err().unwrap();
    assert_eq!(rejection(&status), ErrorCode::TopicNotAuthorized);
}

#[tokio::test]
async fn a_member_that_loses_a_permission_is_told_and_leaves_its_group() {
    for (name, code) in [("t", ErrorCode::TopicNotAuthorized), ("g", ErrorCode::GroupNotAuthorized)] {
        let test = TestGateway::new(1).await;
        let mut member = test.join(1).await;
        member.records(1).await;
        test.permissions.forbid(Operation::Read, name);
        let status = loop {
            if let Err(status) = member.next().await {
                break status;
            }
        };
        assert_eq!(rejection(&status), code);
        until("it has left", || test.members() == 0).await;
        let status = test.join(1).await.next().await.unwrap_err();
        assert_eq!(rejection(&status), code);
        assert_eq!(test.members(), 0);
    }
}

#[tokio::test]
async fn a_pattern_shows_no_records_of_a_topic_that_the_client_may_not_read() {
    let test = TestGateway::new(1).await;
    test.permissions.forbid(Operation::Read, "t");
    let join = v1::SubscribeJoin {
        group_id: "g".to_owned(),
        topic_pattern: "t.*".to_owned(),
        credit: Some(1000),
        ..Default::default()
    };
    let mut member = Member::open(&test, Request::Join(join)).await;
    let status = loop {
        match member.next().await {
            Ok(Response::Change(_)) => {}
            Ok(other) => panic!("{other:?}"),
            Err(status) => break status,
        }
    };
    assert_eq!(rejection(&status), ErrorCode::TopicNotAuthorized);
}

#[tokio::test]
async fn a_member_can_t_commit_offsets_of_a_topic_that_it_may_not_read() {
    let test = TestGateway::new(1).await;
    test.fake.create_topic("secret", &[1]);
    test.permissions.forbid(Operation::Read, "secret");
    let mut member = test.join(1).await;
    member.records(1).await;
    let offset = v1::SubscribeOffset { topic: "secret".to_owned(), offset: 1, ..Default::default() };
    member.ask(Request::Commit(v1::SubscribeCommit { offsets: vec![offset], ..Default::default() })).await;
    let Response::Commit(result) = member.next().await.unwrap() else { panic!("no record is left to be sent") };
    assert_eq!(result.error.map(|error| error.error_code()), Some(ErrorCode::TopicNotAuthorized));
}
