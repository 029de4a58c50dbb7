//! Controllers die, are added and are removed. The metadata must stay.

use std::time::Duration;

use highwater_client::{ControllerId, HostPort, NewTopic};
use highwater_testkit::local_cluster::{SmallDisk, report_skip};
use highwater_testkit::oracle::Expectations;
use highwater_testkit::{LocalClusterConfig, NodeId};

use crate::common::{Fixture, SOON, broker};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_works_with_two_of_three_controllers_whichever_dies() {
    let mut fixture = Fixture::new().await;
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(200).await;
    for round in 0..3 {
        let active = fixture.cluster.active_controller(None, SOON).await.unwrap_or_else(|error| panic!("{error}"));
        fixture.kill(active);
        let next =
            fixture.cluster.active_controller(Some(active), SOON).await.unwrap_or_else(|error| panic!("{error}"));
        assert_ne!(next, active);
        // The new active controller can decide: it creates a topic, and replaces a leader.
        let topic = NewTopic::new(format!("after-{round}"), 2, 3);
        fixture.client.admin().create_topic(topic).await.unwrap_or_else(|error| panic!("{error}"));
        let dead = fixture.leader(0);
        fixture.kill(broker(dead));
        fixture.wait_acknowledged(200).await;
        fixture.start(broker(dead));
        fixture.start(active);
        fixture.wait_all_in_sync().await;
        fixture.cluster.wait_ready(SOON).await.unwrap_or_else(|error| panic!("{error}"));
    }
    writers.stop().await;
    let topics = fixture.client.admin().list_topics().await.expect("a list");
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    for round in 0..3 {
        assert!(names.contains(&format!("after-{round}").as_str()), "{names:?}");
    }
    fixture.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_is_added_and_an_initial_voter_removed_while_records_are_written() {
    let mut fixture = Fixture::new().await;
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(100).await;
    let new = fixture.cluster.start_new_controller().await.unwrap_or_else(|error| panic!("{error}"));
    fixture.cluster.wait_ready(SOON).await.unwrap_or_else(|error| panic!("{error}"));
    let NodeId::Controller(id) = new else { panic!("{new} is no controller") };
    let port = fixture.cluster.node(new).expect("the node exists").port();
    let address = HostPort { host: "127.0.0.1".to_owned(), port };
    fixture.client.admin().add_controller(id, address).await.unwrap_or_else(|error| panic!("{error}"));
    let voters = fixture.voters().await;
    assert_eq!(voters, [1, 2, 3, 4].map(ControllerId::new));

    let removed = ControllerId::new(1);
    fixture.client.admin().remove_controller(removed).await.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(fixture.voters().await, [2, 3, 4].map(ControllerId::new));
    fixture.kill(NodeId::Controller(removed));
    // Three controllers are left, with the new one. They can lose one more.
    let active = fixture.cluster.active_controller(Some(NodeId::Controller(removed)), SOON).await;
    let active = active.unwrap_or_else(|error| panic!("{error}"));
    fixture.kill(active);
    let dead = fixture.leader(0);
    fixture.kill(broker(dead));
    fixture.wait_acknowledged(200).await;
    fixture.start(broker(dead));
    fixture.wait_all_in_sync().await;
    writers.stop().await;
    fixture.check(&Expectations::default()).await;
}

/// Controllers keep some space on their disks in reserve, so that they can start when these are full. Here the disks
/// are full to the last byte at each start. Topics can still be deleted, which frees space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controllers_start_on_full_disks_and_decide() {
    if !SmallDisk::is_possible() {
        report_skip("this process may not mount a file system");
        return;
    }
    let controllers = [1, 2, 3].map(|id| NodeId::Controller(ControllerId::new(id)));
    let config = |mut config: LocalClusterConfig| {
        config.small_disks.extend(controllers.map(|id| (id, 80 << 20)));
        config
    };
    let mut fixture = Fixture::with(config, |topic| topic).await;
    for round in 0..2 {
        let topic = format!("before-{round}");
        fixture
            .client
            .admin()
            .create_topic(NewTopic::new(&topic, 2, 3))
            .await
            .unwrap_or_else(|error| panic!("{error}"));
        controllers.into_iter().for_each(|id| fixture.kill(id));
        for id in controllers {
            fixture.cluster.disk(id).expect("the node has a small disk").fill(0).expect("root may");
        }
        controllers.into_iter().for_each(|id| fixture.start(id));
        fixture.cluster.wait_ready(SOON).await.unwrap_or_else(|error| panic!("{error}"));
        fixture.client.admin().delete_topic(&topic).await.unwrap_or_else(|error| panic!("{error}"));
    }
}

impl Fixture {
    async fn voters(&self) -> Vec<ControllerId> {
        let cluster = tokio::time::timeout(Duration::from_secs(10), self.client.admin().describe_cluster()).await;
        let cluster = cluster.expect("a response").unwrap_or_else(|error| panic!("{error}"));
        let mut voters: Vec<_> =
            cluster.controllers.iter().filter(|controller| controller.voter).map(|controller| controller.id).collect();
        voters.sort();
        voters
    }
}
