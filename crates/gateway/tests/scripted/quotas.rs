//! Tests of how much clients may use. The gateway itself has no quota in the fake cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_client::{ErrorCode, Operation};
use highwater_proto::{error_from_status, v1};
use highwater_security::{ClientIdentity, QuotaKey, UsageMeter};
use parking_lot::Mutex;
use prost::Message as _;

use crate::fake::{soon, until};
use crate::permissions::publish;
use crate::subscribe::TestGateway;

/// Counts what clients use. They have to wait only while a test says so.
#[derive(Default)]
pub(super) struct TestQuotas(Mutex<Usage>);

#[derive(Default)]
struct Usage {
    has_quota: bool,
    used_up: Option<QuotaKey>,
    /// The number of times that a client was told to wait.
    waits: usize,
    charged: BTreeMap<QuotaKey, usize>,
}

impl TestQuotas {
    pub fn set_has_quota(&self, has_quota: bool) {
        self.0.lock().has_quota = has_quota;
    }

    pub fn set_used_up(&self, key: Option<QuotaKey>) {
        self.0.lock().used_up = key;
    }

    pub fn charged(&self, key: QuotaKey) -> usize {
        self.0.lock().charged.get(&key).copied().unwrap_or(0)
    }

    /// Waits until a stream has paused several times in a row.
    pub async fn wait_for_pauses(&self) {
        until("the stream pauses", || self.0.lock().waits >= 3).await;
    }
}

impl UsageMeter for TestQuotas {
    fn charge(&self, _: &ClientIdentity, key: QuotaKey, amount: usize) -> Duration {
        let mut usage = self.0.lock();
        *usage.charged.entry(key).or_default() += amount;
        if usage.used_up != Some(key) {
            return Duration::ZERO;
        }
        usage.waits += 1;
        Duration::from_millis(5)
    }

    fn has_quota(&self, _: &ClientIdentity, _: QuotaKey) -> bool {
        self.0.lock().has_quota
    }
}

#[tokio::test]
async fn a_publisher_without_quota_waits_on_a_stream_and_is_rejected_in_a_call() {
    const KEY: QuotaKey = QuotaKey::ProducerByteRate;
    let test = TestGateway::new(1).await;
    let mut client = test.connect().await;
    let request = publish("t", "");
    test.quotas.set_used_up(Some(KEY));
    let mut responses = client.publish_stream(tokio_stream::iter([request.clone()])).await.unwrap().into_inner();
    test.quotas.wait_for_pauses().await;
    let rejected = error_from_status(&soon(client.publish(request.clone())).await.unwrap_err());
    assert_eq!(
        (rejected.error_code(), rejected.retriable, rejected.outcome_unknown),
        (ErrorCode::Throttled, true, false)
    );
    assert_eq!((test.fake.requests(), test.quotas.charged(KEY)), (0, 0));

    test.quotas.set_used_up(None);
    assert_eq!(soon(responses.message()).await.unwrap().unwrap().error, None);
    soon(client.publish(request.clone())).await.unwrap();
    assert_eq!(test.quotas.charged(KEY), 2 * request.encoded_len());
}

#[tokio::test]
async fn a_reader_without_quota_gets_its_records_later_unless_it_loses_its_permission() {
    const KEY: QuotaKey = QuotaKey::ConsumerByteRate;
    for loses_permission in [false, true] {
        let test = TestGateway::new(1).await;
        test.quotas.set_used_up(Some(KEY));
        let request = v1::ReadRequest { topic: "t".to_owned(), ..Default::default() };
        let mut responses = test.connect().await.read(request).await.unwrap().into_inner();
        let heartbeat = soon(responses.message()).await.unwrap().unwrap();
        assert!(heartbeat.records.is_empty() && !heartbeat.resume_token.is_empty());
        if loses_permission {
            test.permissions.forbid(Operation::Read, "t");
            let ended = loop {
                match soon(responses.message()).await {
                    Ok(response) => assert_eq!(response.as_ref(), Some(&heartbeat)),
                    Err(status) => break status,
                }
            };
            assert_eq!(error_from_status(&ended).error_code(), ErrorCode::TopicNotAuthorized);
            continue;
        }
        test.quotas.set_used_up(None);
        let mut records = 0;
        let mut bytes = 0;
        while let Some(response) = soon(responses.message()).await.unwrap() {
            records += response.records.len();
            bytes += if response.records.is_empty() { 0 } else { response.encoded_len() };
        }
        assert_eq!((records, test.quotas.charged(KEY)), (100, bytes));
    }
}

#[tokio::test]
async fn a_member_without_quota_gets_its_records_later_and_stays_in_its_group() {
    const KEY: QuotaKey = QuotaKey::ConsumerByteRate;
    let test = TestGateway::new(1).await;
    test.quotas.set_used_up(Some(KEY));
    let mut member = test.join(100).await;
    test.quotas.wait_for_pauses().await;
    assert_eq!((test.members(), test.quotas.charged(KEY)), (1, 0));
    test.quotas.set_used_up(None);
    let (_, records) = member.records(100).await;
    assert!(test.quotas.charged(KEY) > records.iter().map(|record| record.encoded_len()).sum());
}
