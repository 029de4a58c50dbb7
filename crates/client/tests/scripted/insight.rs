//! What is wrong in the cluster, what has happened, and what is busy.

use std::time::Duration;

use highwater_client::{BrokerId, BrokerStatus, ErrorCode, EventFilter, Outcome, Severity, Subject, TimestampMs};

use crate::fake::{Fake, error, soon};

#[tokio::test]
async fn each_subject_is_explained_and_the_question_is_repeated_after_a_passing_error() {
    let fake = Fake::start(2).await;
    let admin = fake.client().await.admin();
    for (subject, expected) in [
        (Subject::Cluster, "cluster"),
        (Subject::Topic("t".to_owned()), "topic t"),
        (Subject::Group("g".to_owned()), "group g"),
        (Subject::Broker(BrokerId::new(2)), "broker 2"),
    ] {
        fake.lock().on_admin.push_back(error(ErrorCode::RequestTimedOut));
        let explanation = soon(admin.explain(subject)).await.unwrap();
        let finding = &explanation.findings[0];
        assert_eq!((finding.severity, finding.since), (Severity::Outage, Some(TimestampMs::new(1000))));
        assert_eq!((finding.subjects.as_slice(), explanation.facts.len()), (&[expected.to_owned()][..], 1));
        assert!(fake.lock().on_admin.is_empty());
    }
}

#[tokio::test]
async fn a_missing_permission_ends_the_question_at_once_and_names_the_subject() {
    let fake = Fake::start(1).await;
    let admin = fake.client().await.admin();
    fake.lock().on_admin.push_back(error(ErrorCode::ClusterNotAuthorized));
    let rejected = soon(admin.explain(Subject::Topic("t".to_owned()))).await.unwrap_err();
    assert_eq!((rejected.code, rejected.outcome), (ErrorCode::ClusterNotAuthorized, Outcome::NotApplied));
    assert!(rejected.to_string().starts_with("explain topic \"t\": "), "{rejected}");
    assert_eq!(fake.lock().admin_calls, 1);
}

#[tokio::test]
async fn events_are_selected_by_the_broker_and_come_with_the_newest_first() {
    let fake = Fake::start(1).await;
    let admin = fake.client().await.admin();
    let filter = EventFilter::default()
        .since(Some(TimestampMs::new(5)))
        .topic(Some("t".to_owned()))
        .broker(Some(BrokerId::new(3)));
    let events = soon(admin.events(filter)).await.unwrap();
    assert_eq!(events.iter().map(|event| event.at.get()).collect::<Vec<_>>(), [2000, 1000]);
    soon(admin.events(EventFilter::default())).await.unwrap();
    let state = fake.lock();
    let [selected, all] = &state.event_requests[..] else { panic!("two requests") };
    assert_eq!((selected.since_ms, selected.topic.as_str(), selected.broker), (5, "t", Some(3)));
    assert_eq!((all.since_ms, all.topic.as_str(), all.broker), (0, "", None));
}

#[tokio::test]
async fn activity_keeps_what_is_not_known_apart_from_zero() {
    let fake = Fake::start(1).await;
    let activity = soon(fake.client().await.admin().activity()).await.unwrap();
    let broker = &activity.brokers[0];
    assert_eq!((broker.broker, broker.status), (BrokerId::new(1), BrokerStatus::Online));
    assert_eq!((broker.produce_p99, broker.fsync_p99), (Some(Duration::from_micros(1500)), None));
    assert_eq!((activity.topics[0].topic.as_str(), activity.topics[0].size_bytes), ("t", 7));
    let group = &activity.groups[0];
    assert_eq!((group.group.as_str(), group.lag, group.catch_up_rate), ("g", None, Some(-2.5)));
}
