//! Tests of work streams. Each test plays the gRPC client and the leader.

use highwater_client::{ErrorCode, Operation};
use highwater_gateway::GatewayLimits;
use highwater_proto::{error_from_status, v1};
use highwater_security::QuotaKey;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};
use v1::WorkDecision as Decision;
use v1::work_request::Request;

use crate::fake::{soon, until};
use crate::subscribe::TestGateway;

struct Worker {
    requests: mpsc::UnboundedSender<v1::WorkRequest>,
    responses: Streaming<v1::WorkResponse>,
    /// The id before that of the first delivery. The tests count from there.
    base: Option<u64>,
}

impl Worker {
    async fn join(test: &TestGateway, credit: impl Into<Option<u64>>) -> Self {
        let credit = credit.into();
        let (requests, sent) = mpsc::unbounded_channel();
        let responses = test.connect().await.work(UnboundedReceiverStream::new(sent)).await.unwrap().into_inner();
        let worker = Self { requests, responses, base: None };
        let group_id = "g".to_owned();
        let topics = vec!["t".to_owned()];
        worker.ask(Request::Join(v1::WorkJoin { group_id, topics, credit, report_stalls: true, ..Default::default() }));
        worker
    }

    /// Joins, and gets the offsets 0 and 1 as the deliveries 1 and 2.
    async fn with_two_records(test: &TestGateway, credit: u64) -> Self {
        let mut worker = Self::join(test, credit).await;
        let call = test.fake.share_call().await;
        assert_eq!(call.fetch().max_records, 2);
        call.deliver(&[0, 1], 3);
        let describe = |delivery: v1::WorkDelivery| {
            (delivery.delivery_id, delivery.record.unwrap().value.unwrap(), delivery.delivery_count)
        };
        let deliveries: Vec<_> = worker.next().await.deliveries.into_iter().map(describe).collect();
        assert_eq!(deliveries, [(1, "0".into(), 3), (2, "1".into(), 3)]);
        worker
    }

    fn ask(&self, request: Request) {
        self.requests.send(v1::WorkRequest { request: Some(request) }).unwrap();
    }

    fn decide(&self, id: u64, decision: Decision, delay_ms: Option<u32>) {
        self.ask(Request::Acknowledge(v1::WorkAcknowledge {
            delivery_ids: vec![self.base.unwrap() + id],
            decision: decision.into(),
            delay_ms,
            ..Default::default()
        }));
    }

    /// Returns the next response that is not a heartbeat, or `None` at the end.
    async fn next_or_end(&mut self) -> Result<Option<v1::WorkResponse>, Status> {
        let next = async {
            loop {
                let response = self.responses.message().await?;
                if response != Some(v1::WorkResponse::default()) {
                    return Ok(response);
                }
            }
        };
        soon(next).await
    }

    async fn next(&mut self) -> v1::WorkResponse {
        let mut response = self.next_or_end().await.unwrap().expect("the stream goes on");
        let results = response.results.iter_mut().map(|result| &mut result.delivery_id);
        for id in response.deliveries.iter_mut().map(|delivery| &mut delivery.delivery_id).chain(results) {
            *id -= *self.base.get_or_insert(*id - 1);
        }
        response
    }

    async fn result(&mut self) -> (u64, Option<ErrorCode>) {
        let result = self.next().await.results.remove(0);
        (result.delivery_id, result.error.map(|error| error.error_code()))
    }

    async fn failure(&mut self) -> ErrorCode {
        error_from_status(&self.next_or_end().await.unwrap_err()).error_code()
    }
}

#[tokio::test]
async fn records_are_locked_only_with_credit_and_each_decision_gets_its_result() {
    let test = TestGateway::new(1).await;
    let mut worker = Worker::with_two_records(&test, 2).await;
    for (id, decision, delay_ms, expected) in [
        (1, Decision::Renew, None, "0-0 renew"),
        (1, Decision::Reject, None, "0-0 reject"),
        (2, Decision::Release, Some(50), "1-1 release 50"),
    ] {
        worker.decide(id, decision, delay_ms);
        let call = test.fake.share_call().await;
        assert_eq!((call.acks(), call.request.fetch.is_some()), (vec![expected.to_owned()], false));
        call.confirm([None]);
        assert_eq!(worker.result().await, (id, None));
    }
    worker.decide(1, Decision::Accept, None);
    assert_eq!(worker.result().await, (1, Some(ErrorCode::InvalidRecordState)));
    worker.ask(Request::Credit(v1::WorkCredit { records: 3 }));
    assert_eq!(test.fake.share_call().await.fetch().max_records, 3);
}

#[tokio::test]
async fn a_worker_without_credit_gets_one_record_after_each_decision_and_heartbeats_meanwhile() {
    let test = TestGateway::new(1).await;
    let mut worker = Worker::join(&test, None).await;
    let call = test.fake.share_call().await;
    assert_eq!(call.fetch().max_records, 1);
    call.deliver(&[0], 1);
    worker.next().await;
    assert_eq!(soon(worker.responses.message()).await.unwrap(), Some(v1::WorkResponse::default()));
    assert!(test.fake.lock().queue.requests.is_empty());
    worker.decide(1, Decision::Accept, None);
    while test.fake.share_call().await.request.fetch.is_none() {}
}

#[tokio::test]
async fn leaving_refunds_the_records_without_a_decision() {
    let test = TestGateway::new(1).await;
    let mut worker = Worker::with_two_records(&test, 2).await;
    worker.decide(1, Decision::Accept, None);
    test.fake.share_call().await.confirm([None]);
    worker.ask(Request::Leave(v1::WorkLeave {}));
    let call = test.fake.share_call().await;
    assert_eq!(call.acks(), ["1-1 release 0"]);
    assert!(call.request.acknowledgements[0].ranges[0].refund);
    call.confirm([None]);
    let call = test.fake.share_call().await;
    assert!(call.request.close && call.acks().is_empty());
    call.end_stream();
    assert_eq!(worker.result().await, (1, None));
    assert_eq!(worker.next_or_end().await.unwrap(), None);
    assert!(test.fake.has_left_queue());
}

#[tokio::test]
async fn a_worker_that_leaves_gets_heartbeats_while_the_leader_is_slow() {
    let test = TestGateway::new(1).await;
    let mut worker = Worker::with_two_records(&test, 2).await;
    worker.ask(Request::Leave(v1::WorkLeave::default()));
    let _unanswered = test.fake.share_call().await;
    assert_eq!(soon(worker.responses.message()).await.unwrap(), Some(v1::WorkResponse::default()));
}

#[tokio::test]
async fn a_stream_that_ends_without_leaving_releases_nothing() {
    for is_half_close in [false, true] {
        let test = TestGateway::new(1).await;
        let Worker { requests, responses, .. } = Worker::with_two_records(&test, 2).await;
        let _responses = is_half_close.then_some(responses);
        drop(requests);
        until("the worker ends", || test.fake.has_left_queue() && test.fake.lock().queue.sessions.is_empty()).await;
        assert!(test.fake.lock().queue.requests.is_empty());
    }
}

#[tokio::test]
async fn an_invalid_acknowledgement_ends_the_stream() {
    for (id, decision, delay_ms) in [
        (0, Decision::Accept, None),
        (3, Decision::Accept, None),
        (1, Decision::Unspecified, None),
        (1, Decision::Accept, Some(1)),
        (1, Decision::Release, Some(u32::MAX)),
    ] {
        let test = TestGateway::new(1).await;
        let mut worker = Worker::with_two_records(&test, 2).await;
        worker.decide(id, decision, delay_ms);
        assert_eq!(worker.failure().await, ErrorCode::InvalidRequest);
        assert!(test.fake.lock().queue.requests.is_empty());
    }
}

#[tokio::test]
async fn a_worker_needs_its_permissions_for_as_long_as_it_works() {
    for (name, code) in [("g", ErrorCode::GroupNotAuthorized), ("t", ErrorCode::TopicNotAuthorized)] {
        let test = TestGateway::new(1).await;
        let mut worker = Worker::with_two_records(&test, 2).await;
        test.permissions.forbid(Operation::Read, name);
        assert_eq!(worker.failure().await, code);
        assert_eq!(Worker::join(&test, 1).await.failure().await, code);
    }
}

#[tokio::test]
async fn the_limits_of_the_gateway_count_whatever_the_credit() {
    let limits = GatewayLimits { work_records_max: 2, streams_max: 1, ..GatewayLimits::default() };
    let test = TestGateway::with_limits(1, limits).await;
    let _worker = Worker::with_two_records(&test, u64::MAX).await;
    assert_eq!(Worker::join(&test, 1).await.failure().await, ErrorCode::Throttled);
}

#[tokio::test]
async fn no_record_is_locked_for_a_client_without_quota() {
    const KEY: QuotaKey = QuotaKey::ConsumerByteRate;
    let test = TestGateway::new(1).await;
    test.quotas.set_used_up(Some(KEY));
    let mut worker = Worker::join(&test, 1).await;
    test.quotas.wait_for_pauses().await;
    assert!(test.fake.lock().queue.requests.is_empty());
    test.quotas.set_used_up(None);
    test.fake.share_call().await.deliver(&[0], 1);
    let bytes = prost::Message::encoded_len(&worker.next_or_end().await.unwrap().unwrap());
    assert_eq!(test.quotas.charged(KEY), bytes);
}

#[tokio::test]
async fn a_worker_is_told_of_a_lasting_stall() {
    let test = TestGateway::new(1).await;
    test.fake.change_leader("t", 0, None);
    let mut worker = Worker::join(&test, 1).await;
    assert_eq!(crate::read::stalls(&worker.next().await.stalls.unwrap()), [(0, ErrorCode::LeaderNotAvailable)]);
}

#[tokio::test]
async fn only_a_client_with_a_quota_gets_smaller_fetches_than_its_credit() {
    for (has_quota, expected) in [(false, 900), (true, 128)] {
        let test = TestGateway::new(1).await;
        test.quotas.set_has_quota(has_quota);
        let _worker = Worker::join(&test, 900).await;
        assert_eq!(test.fake.share_call().await.fetch().max_records, expected);
    }
}

#[tokio::test]
async fn the_reason_of_a_failure_reaches_the_leader_and_each_delivery_gets_its_result() {
    for (decision, expected) in [(Decision::Reject, 1024), (Decision::Release, 1024), (Decision::Accept, 0)] {
        let test = TestGateway::new(1).await;
        let mut worker = Worker::with_two_records(&test, 2).await;
        let delivery_ids = [1, 2].map(|id| worker.base.unwrap() + id).to_vec();
        let reason = "x".repeat(2000);
        let acknowledge = v1::WorkAcknowledge { delivery_ids, decision: decision.into(), delay_ms: None, reason };
        worker.ask(Request::Acknowledge(acknowledge));
        let call = test.fake.share_call().await;
        let [range] = &call.request.acknowledgements[0].ranges[..] else { panic!("{:?}", call.acks()) };
        assert_eq!((range.first_offset, range.last_offset, &range.reason), (0, 1, &"x".repeat(expected)));
        call.confirm([None]);
        let result = |delivery_id| v1::WorkResult { delivery_id, decision: decision.into(), error: None };
        assert_eq!(worker.next().await.results, [1, 2].map(result));
    }
}
