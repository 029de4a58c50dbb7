//! A leader comes back with records that no other replica has. They must be cut off, and all replicas must agree
//! again.

use highwater_client::{Acks, PartitionMetadata, ProducerConfig};
use highwater_testkit::Event;
use highwater_testkit::oracle::Expectations;
use highwater_testkit::workloads::appends::{Writers, WritersConfig};

use crate::common::{Fixture, PARTITIONS, TOPIC, broker, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_only_a_dead_leader_had_are_truncated_when_it_comes_back() {
    let patient = |config: highwater_testkit::LocalClusterConfig| {
        // The followers are paused for a moment, and must stay in the ISR.
        config.setting("broker.replica_lag_time_max_ms", 60_000).setting("controller.session_timeout_ms", 60_000)
    };
    let mut fixture = Fixture::with(patient, |topic| topic).await;
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(300).await;
    writers.stop().await;
    fixture.wait_all_in_sync().await;

    let old = fixture.leader(0);
    let followers: Vec<_> = fixture.cluster.broker_ids().into_iter().filter(|id| *id != old).collect();
    for id in &followers {
        fixture.cluster.pause(broker(*id)).expect("the broker runs");
    }
    // With `acks=leader` the leader acknowledges these records although its followers are paused. They may be lost,
    // so they have a history of their own.
    let lone = highwater_testkit::History::new();
    let producer = ProducerConfig::default().acks(Acks::Leader);
    let config = WritersConfig { first_writer: 91, writers: 1, producer, ..WritersConfig::new(TOPIC, PARTITIONS) };
    let lone_writers = Writers::start(&fixture.client, &lone, &config);
    wait_until("records that only the leader has", || lone.acknowledged() >= 20).await;
    fixture.kill(broker(old));
    for id in &followers {
        fixture.cluster.resume(broker(*id)).expect("the broker is paused");
    }
    let elsewhere = |partition: &PartitionMetadata| partition.leader.is_some_and(|leader| leader != old);
    fixture.wait_partitions("new leaders", |partitions| partitions.iter().all(elsewhere)).await;
    lone_writers.stop().await;

    let writers = fixture.start_writers_from(11);
    fixture.wait_acknowledged(300).await;
    fixture.start(broker(old));
    fixture.wait_all_in_sync().await;
    fixture.wait_acknowledged(100).await;
    writers.stop().await;

    // The broker that came back leads again, so the final read is served from its log. It must have what the others
    // have.
    let admin = fixture.client.admin();
    let moved = admin.elect_preferred_leaders(&[TOPIC]).await;
    moved.unwrap_or_else(|error| panic!("{error}"));
    fixture.wait_all_in_sync().await;
    for event in lone.events() {
        // The records with `acks=leader` may be there or not. The main history must know that they were sent.
        let id = if let Event::Sent { id, .. } = event.event { Some(id) } else { None };
        if id.is_some() || matches!(event.event, Event::Writer { .. }) {
            fixture.history.record(event.event);
        }
        if let Some(id) = id {
            fixture.history.record(Event::Unknown { id, why: "acks=leader".to_owned() });
        }
    }
    fixture.check(&Expectations::default()).await;
}
