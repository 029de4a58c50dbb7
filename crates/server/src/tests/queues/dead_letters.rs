//! Dead letters have the permissions and the quota of the user who has set their topic, and no client can forge one.

use std::collections::BTreeSet;

use highwater_broker::requests::{AlterGroupConfigs, Caller};
use highwater_security::Principal;
use highwater_types::share::Intervention;
use highwater_types::share::{COPY_RECORD_KEY, DEAD_LETTER_OWNER_KEY, DEAD_LETTER_TOPIC_KEY};
use highwater_types::{ACCEPTS_DEAD_LETTERS_KEY, Offset};

use super::*;
use crate::tests::access::{allow_user, identity};

const TOPIC: &str = "dlq.g";

fn alice() -> Caller {
    Caller::local().acting_for(identity("alice"))
}

impl Fixture {
    /// Starts a queue whose dead-letter topic alice has set. She may not read the queue's topic, and workers may.
    async fn with_dead_letters_of_alice() -> (Self, TopicPartition) {
        let fake = Fake::start(1).await;
        let node = start_secured(&fake).await;
        let dead_letters = fake.create_topic(TOPIC, &[1], &[(ACCEPTS_DEAD_LETTERS_KEY, "true")]);
        eventually(|| node.leads(dead_letters)).await;
        allow(&fake, &node, Operation::Read, ResourceType::Group, GROUP).await;
        allow(&fake, &node, Operation::All, ResourceType::Topic, "t").await;
        let fixture = Self::create_queue(fake, node).await;
        fixture.allow_alice((Operation::AlterConfigs, ResourceType::Group, GROUP)).await;
        fixture.allow_alice((Operation::Write, ResourceType::Topic, TOPIC)).await;
        fixture.alter_as_alice(&[(DEAD_LETTER_TOPIC_KEY, TOPIC)], &[]).await.unwrap();
        (fixture, dead_letters)
    }

    async fn allow_alice(&self, permission: (Operation, ResourceType, &str)) {
        allow_user(&self.fake, &self.node, Principal::user("alice"), permission).await;
    }

    async fn alter_as_alice(&self, set: &[(&str, &str)], unset: &[&str]) -> Result<(), ErrorCode> {
        let change = AlterGroupConfigs {
            group: GroupId::new(GROUP).unwrap(),
            set: set.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect(),
            unset: unset.iter().map(|&key| key.to_owned()).collect::<BTreeSet<_>>(),
            validate_only: false,
        };
        soon(self.node.handle.api().admin.alter_group_configs(&alice(), change)).await.map_err(|error| error.code)
    }

    /// Produces the first record, and rejects it as a worker.
    async fn reject(&self, value: &str) -> Session {
        self.produce(&[value]).await;
        let mut session = self.session("m").await;
        session.send(2, self.fetch(1, LONG_MS));
        assert_eq!(session.fetched(2).await.len(), 1);
        session.send(3, self.acknowledge(0, AcknowledgeType::Reject));
        assert_eq!(session.acknowledged(3).await, [None]);
        session
    }

    async fn wait_for_dead_letter_error(&self) -> String {
        soon(async {
            loop {
                let status = self.describe().await.remove(0);
                if !status.dead_letter_error.is_empty() {
                    return status.dead_letter_error;
                }
            }
        })
        .await
    }

    fn end_of(&self, tp: TopicPartition) -> i64 {
        self.node.handle.api().partitions.find(tp).unwrap().leader_positions().unwrap().high_watermark.get()
    }
}

#[tokio::test]
async fn a_dead_letter_waits_until_its_owner_may_read_the_original() {
    let (fixture, dead_letters) = Fixture::with_dead_letters_of_alice().await;
    let _session = fixture.reject("secret").await;
    assert!(fixture.wait_for_dead_letter_error().await.contains("User:alice"));
    assert_eq!(fixture.end_of(dead_letters), 0);

    let rejected = Err(ErrorCode::InvalidConfig);
    assert_eq!(fixture.alter_as_alice(&[(DEAD_LETTER_OWNER_KEY, "User:admin@")], &[]).await, rejected);
    assert_eq!(fixture.alter_as_alice(&[], &[DEAD_LETTER_OWNER_KEY]).await, rejected);

    fixture.allow_alice((Operation::Read, ResourceType::Topic, "t")).await;
    eventually(|| fixture.end_of(dead_letters) == 1).await;
}

#[tokio::test]
async fn a_dead_letter_has_the_value_of_its_record_by_default() {
    let (fixture, dead_letters) = Fixture::with_dead_letters_of_alice().await;
    fixture.allow_alice((Operation::Read, ResourceType::Topic, "t")).await;
    allow(&fixture.fake, &fixture.node, Operation::Read, ResourceType::Topic, TOPIC).await;
    let _session = fixture.reject("job").await;
    eventually(|| fixture.end_of(dead_letters) == 1).await;
    assert_eq!(fixture.node.read(dead_letters).await, ["job"]);
}

#[tokio::test]
async fn whoever_resets_the_copies_to_their_default_needs_the_dead_letter_topic() {
    let (fixture, _) = Fixture::with_dead_letters_of_alice().await;
    fixture.alter_as_alice(&[(COPY_RECORD_KEY, "false")], &[]).await.unwrap();
    let permission = (Operation::AlterConfigs, ResourceType::Group, GROUP);
    allow_user(&fixture.fake, &fixture.node, Principal::user("bob"), permission).await;
    let (group, unset) = (GroupId::new(GROUP).unwrap(), [COPY_RECORD_KEY.to_owned()].into());
    let change = AlterGroupConfigs { group, set: [].into(), unset, validate_only: false };
    let bob = Caller::local().acting_for(identity("bob"));
    let altered = soon(fixture.node.handle.api().admin.alter_group_configs(&bob, change)).await;
    assert_eq!(altered.map_err(|error| error.code), Err(ErrorCode::TopicNotAuthorized));
}

#[tokio::test]
async fn dead_letters_use_up_the_quota_of_their_owner() {
    let (fixture, dead_letters) = Fixture::with_dead_letters_of_alice().await;
    fixture.allow_alice((Operation::Read, ResourceType::Topic, "t")).await;
    let (entity, key) = (QuotaEntity::User(Some("alice".into())), QuotaKey::ProducerByteRate);
    let changes = vec![QuotaChange { entity, key, value: Some(QuotaValue::new(100.0).unwrap()) }];
    fixture.fake.run(&AdminCommand::AlterQuotas { changes, validate_only: false }).unwrap();
    let api = fixture.node.handle.api();
    eventually(|| api.quotas.has_quotas()).await;
    let _session = fixture.reject(&"x".repeat(100_000)).await;
    eventually(|| fixture.end_of(dead_letters) == 1).await;
    assert!(!api.quotas.client(&alice(), "").unwrap().charge(key, 0, api.clock.now()).is_zero());
}

#[tokio::test]
async fn dead_letters_use_up_the_quota_of_whoever_rejects_their_records() {
    let (fixture, dead_letters) = Fixture::with_dead_letters_of_alice().await;
    fixture.allow_alice((Operation::Read, ResourceType::Topic, "t")).await;
    let (entity, key) = (QuotaEntity::User(Some("bob".into())), QuotaKey::ProducerByteRate);
    let changes = vec![QuotaChange { entity, key, value: Some(QuotaValue::new(100.0).unwrap()) }];
    fixture.fake.run(&AdminCommand::AlterQuotas { changes, validate_only: false }).unwrap();
    for permission in [(Operation::Read, ResourceType::Group, GROUP), (Operation::Read, ResourceType::Topic, "t")] {
        allow_user(&fixture.fake, &fixture.node, Principal::user("bob"), permission).await;
    }
    let (api, bob) = (fixture.node.handle.api(), Caller::local().acting_for(identity("bob")));
    eventually(|| api.quotas.has_quotas()).await;
    fixture.produce(&[&"x".repeat(100_000)]).await;
    let mut session = fixture.session("m").await;
    session.send(2, fixture.fetch(1, LONG_MS));
    assert_eq!(session.fetched(2).await.len(), 1);
    let group = GroupId::new(GROUP).unwrap();
    soon(api.shares.intervene(&bob, group, fixture.tp, Offset::ZERO, Intervention::Reject)).await.unwrap();
    eventually(|| fixture.end_of(dead_letters) == 1).await;
    // The charge follows the commit, so that a failed write costs nothing.
    eventually(|| !api.quotas.client(&bob, "").unwrap().charge(key, 0, api.clock.now()).is_zero()).await;
}

#[tokio::test]
async fn no_client_can_write_to_a_dead_letter_topic() {
    let (fixture, dead_letters) = Fixture::with_dead_letters_of_alice().await;
    allow(&fixture.fake, &fixture.node, Operation::Write, ResourceType::Topic, TOPIC).await;
    let produced = fixture.node.produce_batch(dead_letters, batch(&["forged"])).await;
    assert_eq!(error_code(&produced.error), ErrorCode::InvalidRequest);
    let records = vec![v1::PublishRecord::default()];
    let request = v1::PublishRequest { topic: TOPIC.into(), records, ..Default::default() };
    let published = soon(v1::records_client::RecordsClient::new(fixture.node.channel()).publish(request)).await;
    assert!(published.unwrap_err().message().contains("only queues write"));
    assert_eq!(fixture.end_of(dead_letters), 0);
}
