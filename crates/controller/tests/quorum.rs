//! Tests a quorum of three controllers: bootstrap, failover, hand-over, restarts, snapshots and changes of its
//! members.

#![allow(clippy::unwrap_used)]

mod common;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use common::{DEADLINE, LiveBroker, Quorum, create_topic, eventually};
use highwater_controller::{
    Controller, ControllerConfig, MemStore, MetaKey, MetaOp, MetaStore, StartError, StoreError,
};
use highwater_env::Env;
use highwater_metadata::{AdminCommand, Command, CommandResponse};
use highwater_proto::internal::DescribeQuorumRequest;
use highwater_proto::{error_from_status, v1};
use highwater_settings::Voters;
use highwater_types::{ControllerId, HostPort};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::time::Instant;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_controllers_found_one_cluster_and_name_the_active_one() {
    let quorum = Quorum::start(3).await;
    let active = quorum.active().await;
    let cluster_id = eventually("a cluster id", || async {
        let id = quorum.running[&active].image().cluster_id.clone();
        (!id.is_empty()).then_some(id)
    })
    .await;
    for (id, handle) in &quorum.running {
        let image = eventually("the same image everywhere", || async {
            let image = handle.image();
            (image.cluster_id == cluster_id && image.controllers.len() == 3).then_some(image)
        })
        .await;
        assert_eq!(image.controllers[&ControllerId::new(*id)].endpoint.port, quorum.ports[id]);
        if *id != active {
            let error = quorum.execute(*id, &create_topic("t", 1)).await.unwrap_err();
            assert_eq!(error.code(), v1::ErrorCode::NotController);
            let hint = error.leader.expect("who is active");
            assert_eq!((hint.node_id, hint.port), (active, quorum.ports[&active].into()));
        }
    }
    let described = quorum.client(active).describe_quorum(DescribeQuorumRequest {}).await.unwrap().into_inner();
    assert_eq!(described.active_controller, active);
    assert_eq!(described.controllers.iter().filter(|c| c.voter).count(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_takes_longer_than_a_heartbeat_reaches_all_controllers() {
    let adjust = |config: &mut ControllerConfig| {
        let settings = &mut config.settings;
        (settings.heartbeat_ms, settings.election_timeout_min_ms, settings.election_timeout_max_ms) = (20, 1000, 1500);
    };
    let quorum = Quorum::start_with(3, adjust, |_| Env::real()).await;
    let _broker = LiveBroker::start(&quorum, 1).await;
    let mut create = create_topic("large", 1);
    let AdminCommand::CreateTopic { partitions, .. } = &mut create else { unreachable!() };
    *partitions = 10_000;
    eventually("the topic everywhere", || async {
        // An attempt whose outcome is unknown makes the next one fail, because the topic exists.
        let _ = quorum.execute(quorum.active().await, &create).await;
        quorum.running.values().all(|handle| handle.image().topic_by_name("large").is_some()).then_some(())
    })
    .await;
}

async fn start_with_fsyncs_of(time: Duration) -> (Quorum, [Arc<MemStore>; 3]) {
    let stores = [(); 3].map(|()| Arc::new(MemStore::new(time)));
    (Quorum::start_on_stores(3, |_| {}, |_| Env::real(), &stores).await, stores)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quorum_works_although_each_write_takes_longer_than_the_election_timeout() {
    let (quorum, _) = start_with_fsyncs_of(Duration::from_millis(700)).await;
    let _broker = LiveBroker::start(&quorum, 1).await;
    quorum.execute_somewhere(&create_topic("slow", 1)).await;
}

/// The candidate sends keep-alives while it stores its vote. They must not renew the lease of the dead leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_with_a_slow_disk_gets_the_vote_of_one_that_is_behind() {
    let stores = [(); 2].map(|()| Arc::new(MemStore::new(Duration::from_millis(150))));
    let mut quorum = Quorum::start_on_stores(3, |_| {}, |_| Env::real(), &stores).await;
    let _broker = LiveBroker::start(&quorum, 1).await;
    quorum.settled().await;
    quorum.kill(3).await;
    quorum.execute_somewhere(&create_topic("missed", 1)).await;
    let active = quorum.active().await;
    quorum.kill(active).await;
    quorum.restart(3).await;
    assert_eq!(quorum.active().await, 3 - active);
}

/// Only the former leader has the entry that removes it. The other controller needs its vote, and has a shorter log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_crashes_while_it_removes_itself_finishes_that_later() {
    let stores = [(); 2].map(|()| Arc::new(MemStore::default()));
    let mut quorum = Quorum::start_on_stores(2, |_| {}, |_| Env::real(), &stores).await;
    quorum.settled().await;
    let leaving = quorum.active().await;
    let staying = 3 - leaving;
    let store = |id: u64| stores[id as usize - 1].clone();
    quorum.kill(leaving).await;
    quorum.kill(staying).await;
    let (last, entry) = store(leaving).load().await.unwrap().log.into_iter().next_back().unwrap();
    let mut removal: serde_json::Value = serde_json::from_slice(&entry).unwrap();
    let nodes = json!({staying.to_string(): {"host": "127.0.0.1", "port": quorum.ports[&staying]}});
    removal["log_id"]["index"] = json!(last + 1);
    removal["payload"] = json!({"Membership": {"configs": [[staying]], "nodes": nodes}});
    store(leaving).write(vec![MetaOp::Put(MetaKey::Log(last + 1), removal.to_string().into())]).await.unwrap();

    // The first call of the former leader is lost.
    let bind = || async { TcpListener::bind(("127.0.0.1", quorum.ports[&staying])).await.ok() };
    let unanswered = eventually("a free port", bind).await;
    quorum.restart_on(leaving, store(leaving)).await;
    drop(tokio::time::timeout(DEADLINE, unanswered.accept()).await.expect("a call in time"));
    drop(unanswered);
    quorum.restart_on(staying, store(staying)).await;
    eventually("the remaining controller to lead", || async { quorum.running[&staying].is_active().then_some(()) })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_active_controller_whose_disk_stalls_steps_aside_and_is_replaced() {
    let (quorum, stores) = start_with_fsyncs_of(Duration::ZERO).await;
    let _broker = LiveBroker::start(&quorum, 1).await;
    let stalled = quorum.active().await;
    stores[stalled as usize - 1].stall(true);
    assert!(quorum.execute(stalled, &create_topic("stalled", 1)).await.is_err());
    eventually("another active controller", || async { (quorum.active().await != stalled).then_some(()) }).await;
    quorum.execute_somewhere(&create_topic("replaced", 1)).await;
}

/// Prints the time from the death of the active controller to the next decision.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_the_active_controller_is_killed_the_next_one_has_all_metadata() {
    let mut quorum = Quorum::start(3).await;
    let _broker = LiveBroker::start(&quorum, 1).await;
    let mut times = Vec::new();
    for round in 0..5 {
        quorum.execute_somewhere(&create_topic(&format!("before-{round}"), 1)).await;
        let active = quorum.active().await;
        let started = Instant::now();
        quorum.kill(active).await;
        quorum.execute_somewhere(&create_topic(&format!("after-{round}"), 1)).await;
        times.push(started.elapsed());
        let next = quorum.active().await;
        let image = quorum.running[&next].image();
        for earlier in 0..=round {
            assert!(image.topic_by_name(&format!("before-{earlier}")).is_some(), "before-{earlier} is lost");
            assert!(image.topic_by_name(&format!("after-{earlier}")).is_some(), "after-{earlier} is lost");
        }
        quorum.restart(active).await;
        quorum.settled().await;
    }
    times.sort();
    println!(
        "failover: active controller killed -> next decision: min {:?}, median {:?}, max {:?}",
        times[0], times[2], times[4]
    );
}

/// Prints the time from the stop of the active controller to the next decision.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_controller_hands_the_active_role_over() {
    let mut quorum = Quorum::start(3).await;
    let _broker = LiveBroker::start(&quorum, 1).await;
    let mut times = Vec::new();
    for round in 0..3 {
        quorum.execute_somewhere(&create_topic(&format!("before-{round}"), 1)).await;
        let active = quorum.active().await;
        let handle = quorum.running.remove(&active).unwrap();
        let started = Instant::now();
        let stopped = tokio::spawn(handle.shutdown());
        quorum.execute_somewhere(&create_topic(&format!("after-{round}"), 1)).await;
        times.push(started.elapsed());
        tokio::time::timeout(DEADLINE, stopped).await.expect("stops in time").unwrap();
        quorum.restart(active).await;
        quorum.settled().await;
    }
    times.sort();
    println!("orderly stop of the active controller -> next decision: {times:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_fail_without_a_quorum_and_succeed_once_there_is_one_again() {
    let mut quorum = Quorum::start(3).await;
    let broker = LiveBroker::start(&quorum, 1).await;
    let active = quorum.active().await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != active).collect();
    quorum.kill(others[0]).await;
    quorum.execute_somewhere(&create_topic("with-two", 1)).await;
    let active = quorum.active().await;
    let left = *quorum.running.keys().find(|id| **id != active).unwrap();
    quorum.kill(left).await;
    let stepped_aside = quorum.running[&active].wait_active(false);
    assert!(tokio::time::timeout(DEADLINE, stepped_aside).await.expect("steps aside"));
    let error = quorum.execute(active, &create_topic("alone", 1)).await.unwrap_err();
    assert_eq!(error.code(), v1::ErrorCode::ControllerNotAvailable, "{error:?}");
    assert!(error.retriable && !error.outcome_unknown);
    quorum.restart(left).await;
    quorum.execute_somewhere(&create_topic("together", 1)).await;
    let now = quorum.active().await;
    let image = quorum.running[&now].image();
    assert!(image.topic_by_name("with-two").is_some() && image.topic_by_name("alone").is_none());
    drop(broker);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_metadata_survives_a_restart_of_all_controllers() {
    let mut quorum = Quorum::start(3).await;
    {
        let _broker = LiveBroker::start(&quorum, 1).await;
        for n in 0..20 {
            quorum.execute_somewhere(&create_topic(&format!("topic-{n}"), 1)).await;
        }
    }
    let active = quorum.active().await;
    let before = quorum.running[&active].image().topics.clone();
    for id in 1..=3 {
        quorum.kill(id).await;
    }
    for id in 1..=3 {
        quorum.restart(id).await;
    }
    let active = quorum.active().await;
    let after = &quorum.running[&active].image();
    assert!(before.keys().all(|topic| after.topics.contains_key(topic)) && after.topics.len() == before.len());
    let others = quorum.running.values();
    for handle in others {
        eventually("the same image", || async { (handle.image() == *after).then_some(()) }).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_was_away_for_long_gets_a_snapshot() {
    let small: fn(&mut ControllerConfig) = |config| config.settings.snapshot_interval_entries = 10;
    let mut quorum = Quorum::start_with(3, small, |_| Env::real()).await;
    let _broker = LiveBroker::start(&quorum, 1).await;
    let active = quorum.active().await;
    let away = (1..=3).find(|id| *id != active).unwrap();
    quorum.execute_somewhere(&create_topic("seen", 1)).await;
    let last = quorum.running[&away].raft_position().last_index;
    quorum.kill(away).await;
    for n in 0..60 {
        quorum.execute_somewhere(&create_topic(&format!("missed-{n}"), 1)).await;
    }
    let active = quorum.active().await;
    eventually("the log to be purged beyond what the one away has", || async {
        quorum.running[&active].raft_position().purged_index.filter(|purged| *purged > last + 1)
    })
    .await;
    quorum.restart(away).await;
    let expected = quorum.running[&active].image().topics.len();
    let back = &quorum.running[&away];
    eventually("the image by snapshot", || async { (back.image().topics.len() == expected).then_some(()) }).await;
    assert!(back.raft_position().snapshot_index.is_some_and(|snapshot| snapshot > last));
    // The controller also starts again from that snapshot.
    quorum.kill(away).await;
    quorum.restart(away).await;
    let back = &quorum.running[&away];
    eventually("the same again", || async { (back.image().topics.len() == expected).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controllers_can_be_added_and_removed_while_the_cluster_runs() {
    let mut quorum = Quorum::start(1).await;
    let _broker = LiveBroker::start(&quorum, 1).await;
    quorum.execute_somewhere(&create_topic("first", 1)).await;
    for id in [2, 3] {
        quorum.start_joining(id).await;
        let active = quorum.active().await;
        let endpoint = Some(v1::Endpoint { host: "127.0.0.1".to_owned(), port: quorum.ports[&id].into() });
        let add = v1::AddControllerRequest { controller_id: id, endpoint };
        quorum.client(active).add_controller(add.clone()).await.unwrap();
        quorum.client(active).add_controller(add).await.expect("again: nothing to do");
    }
    for handle in quorum.running.values() {
        eventually("three controllers in the image", || async {
            (handle.image().controllers.len() == 3).then_some(())
        })
        .await;
    }
    // The first controller can be removed and killed.
    let active = quorum.active().await;
    quorum.client(active).remove_controller(v1::RemoveControllerRequest { controller_id: 1 }).await.unwrap();
    quorum.kill(1).await;
    quorum.execute_somewhere(&create_topic("second", 1)).await;
    let active = quorum.active().await;
    let image = quorum.running[&active].image();
    assert!(image.topic_by_name("first").is_some());
    eventually("two controllers in the image", || async {
        (quorum.running[&active].image().controllers.len() == 2).then_some(())
    })
    .await;
    let missing = v1::RemoveControllerRequest { controller_id: 9 };
    let error = error_from_status(&quorum.client(active).remove_controller(missing).await.unwrap_err());
    assert_eq!(error.code(), v1::ErrorCode::UnknownController);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_does_not_respond_is_not_added_and_the_rejection_says_so() {
    let quorum = Quorum::start(1).await;
    let active = quorum.active().await;
    // Controller 1 listens at its own port, and no process at port 1.
    for (port, reason) in [(1, "can't be reached"), (quorum.ports[&1], "this is controller 1")] {
        let endpoint = Some(v1::Endpoint { host: "localhost".to_owned(), port: port.into() });
        let add = v1::AddControllerRequest { controller_id: 9, endpoint };
        let rejected = error_from_status(&quorum.client(active).add_controller(add).await.unwrap_err());
        assert_eq!(rejected.code(), v1::ErrorCode::InvalidRequest, "{rejected:?}");
        assert!(rejected.message.contains(reason), "{rejected:?}");
    }
    let described = quorum.client(active).describe_quorum(DescribeQuorumRequest {}).await.unwrap().into_inner();
    assert_eq!(described.controllers.len(), 1, "{described:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_can_t_start_says_why_in_one_line() {
    let mut quorum = Quorum::start(1).await;
    let store = quorum.directories[&1].path().join("metadata");
    let locked = Controller::open_store(&quorum.config(1)).err().expect("the store is locked");
    assert!(matches!(locked, StartError::Store(StoreError::Locked { .. })), "{locked}");
    assert!(locked.to_string().contains(&store.display().to_string()));

    let directory = tempfile::tempdir().unwrap();
    let config = quorum.config_with(1, |settings| settings.data_dir = directory.path().to_owned());
    let taken = Controller::start(config.clone(), Env::real(), Controller::open_store(&config).unwrap()).await;
    let taken = taken.err().expect("port in use");
    assert!(matches!(taken, StartError::PortInUse { .. }), "{taken}");

    let outsider = quorum.config_with(1, |settings| settings.id = ControllerId::new(9));
    assert!(outsider.settings.voters.0.len() == 1);
    let error = Controller::start(outsider, Env::real(), common::open(directory.path()).await).await.err().unwrap();
    assert!(matches!(error, StartError::Config(_)), "{error}");

    quorum.active().await;
    let cluster = quorum.running[&1].image().cluster_id.clone();
    quorum.kill(1).await;
    let wrong = quorum.config_with(1, |settings| settings.cluster_id = Some("elsewhere".to_owned()));
    let error =
        Controller::start(wrong, Env::real(), common::open(quorum.directories[&1].path()).await).await.err().unwrap();
    assert!(matches!(&error, StartError::WrongCluster { found, .. } if *found == cluster), "{error}");

    let other = quorum.config_with(1, |settings| {
        settings.id = ControllerId::new(2);
        settings.voters = Voters([(settings.id, settings.listen.clone())].into());
    });
    let error =
        Controller::start(other, Env::real(), common::open(quorum.directories[&1].path()).await).await.err().unwrap();
    assert!(matches!(error, StartError::WrongController { .. }), "{error}");
    for error in [locked.to_string(), taken.to_string(), error.to_string()] {
        assert!(!error.contains('\n'), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_commands_at_once_each_get_the_correct_response() {
    let quorum = Quorum::start(3).await;
    let _broker = LiveBroker::start(&quorum, 1).await;
    let active = quorum.active().await;
    let client = quorum.client(active);
    let started = Instant::now();
    let calls = (0..400).map(|n| {
        let mut client = client.clone();
        async move {
            // Each name is used twice, and one of the two commands is rejected.
            let command = Command::from(create_topic(&format!("topic-{}", n / 2), 1)).to_json().into();
            client.execute(highwater_proto::internal::ExecuteRequest { command }).await
        }
    });
    let mut created = 0;
    for result in futures::future::join_all(calls).await {
        match result {
            Ok(response) => {
                let response = CommandResponse::from_json(&response.into_inner().response).unwrap();
                assert!(matches!(response, CommandResponse::Topic { .. }));
                created += 1;
            }
            Err(status) => {
                assert_eq!(error_from_status(&status).code(), v1::ErrorCode::TopicAlreadyExists);
            }
        }
    }
    assert_eq!(created, 200);
    println!("400 commands sent concurrently, each through Raft on 3 stores: {:?}", started.elapsed());
    assert_eq!(quorum.running[&active].image().topics.len(), 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_controller_is_active_at_once_after_a_restart() {
    let mut quorum = Quorum::start(1).await;
    quorum.active().await;
    quorum.kill(1).await;
    quorum.restart(1).await;
    let started = Instant::now();
    quorum.active().await;
    println!("a single controller, restarted, is active after {:?}", started.elapsed());
    let deposed = tokio::time::timeout(Duration::from_millis(700), quorum.running[&1].wait_active(false)).await;
    assert!(deposed.is_err(), "nobody acknowledges to it but itself, and that is enough");
}

/// Gives the controller a new, empty disk.
fn replace_disk(quorum: &mut Quorum, id: u64) {
    quorum.directories.insert(id, tempfile::tempdir().unwrap());
}

async fn assert_no_active_controller(quorum: &Quorum) {
    let active = futures::future::select_all(quorum.running.values().map(|handle| Box::pin(handle.wait_active(true))));
    assert!(tokio::time::timeout(Duration::from_secs(2), active).await.is_err(), "somebody decides");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_with_an_empty_disk_gets_all_metadata_from_the_others() {
    let mut quorum = Quorum::start(3).await;
    let _broker = LiveBroker::start(&quorum, 1).await;
    quorum.execute_somewhere(&create_topic("kept", 1)).await;
    for id in 1..=3 {
        quorum.kill(id).await;
        replace_disk(&mut quorum, id);
        quorum.restart(id).await;
        // A controller votes again only once it has all metadata. Before that, the next disk must not be lost.
        eventually("a vote of its own", || async { (!quorum.running[&id].is_incomplete()).then_some(()) }).await;
        quorum.settled().await;
        assert!(quorum.running[&id].image().topic_by_name("kept").is_some());
    }
}

/// The leader sends at most 64 entries at a time, and all of these are of its own term.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_with_an_empty_disk_does_not_vote_before_the_last_batch() {
    let mut quorum = Quorum::start(3).await;
    let _broker = LiveBroker::start(&quorum, 1).await;
    for number in 1..=200 {
        quorum.execute_somewhere(&create_topic(&format!("topic-{number}"), 1)).await;
    }
    let follower = quorum.active().await % 3 + 1;
    quorum.kill(follower).await;
    replace_disk(&mut quorum, follower);
    quorum.restart(follower).await;
    let handle = &quorum.running[&follower];
    // The test polls without a pause, because the batches follow each other within milliseconds.
    let deadline = Instant::now() + DEADLINE;
    while handle.is_incomplete() {
        assert!(Instant::now() < deadline, "controller {follower} does not catch up");
        tokio::task::yield_now().await;
    }
    assert!(handle.image().topic_by_name("topic-200").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_controllers_that_lost_their_disks_wait_for_the_third_and_for_an_operator() {
    let mut quorum = Quorum::start(3).await;
    let broker = LiveBroker::start(&quorum, 1).await;
    quorum.execute_somewhere(&create_topic("kept", 1)).await;
    quorum.settled().await;
    let cluster_id = quorum.running[&3].image().cluster_id.clone();
    for id in 1..=3 {
        quorum.kill(id).await;
    }
    for id in [1, 2] {
        replace_disk(&mut quorum, id);
        quorum.restart(id).await;
    }
    assert_no_active_controller(&quorum).await;
    quorum.restart(3).await;
    assert_no_active_controller(&quorum).await;
    // An operator declares the disks as lost.
    quorum.adjust = |config| config.settings.rebuild_from_survivors = true;
    for id in [1, 2] {
        quorum.kill(id).await;
        quorum.restart(id).await;
    }
    quorum.execute_somewhere(&create_topic("after", 1)).await;
    quorum.settled().await;
    for handle in quorum.running.values() {
        let image = handle.image();
        assert!(image.cluster_id == cluster_id && image.topic_by_name("kept").is_some(), "{image:?}");
    }
    drop(broker);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_lost_its_disk_does_not_help_to_elect_one_that_lacks_metadata() {
    let mut quorum = Quorum::start(3).await;
    let _broker = LiveBroker::start(&quorum, 1).await;
    quorum.settled().await;
    quorum.kill(2).await;
    quorum.execute_somewhere(&create_topic("known-to-1-and-3", 1)).await;
    quorum.kill(1).await;
    quorum.kill(3).await;
    replace_disk(&mut quorum, 3);
    quorum.restart(2).await;
    quorum.restart(3).await;
    assert_no_active_controller(&quorum).await;
    quorum.restart(1).await;
    quorum.settled().await;
    assert!(quorum.running[&3].image().topic_by_name("known-to-1-and-3").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controllers_that_all_moved_at_once_find_each_other_by_their_configuration() {
    let mut quorum = Quorum::start(3).await;
    quorum.settled().await;
    let cluster_id = quorum.running[&1].image().cluster_id.clone();
    for id in 1..=3 {
        quorum.kill(id).await;
    }
    let listeners: Vec<_> = (1..=3).map(|_| std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap()).collect();
    for (id, listener) in (1..).zip(listeners) {
        let port = listener.local_addr().unwrap().port();
        quorum.ports.insert(id, port);
        quorum.voters.0.insert(ControllerId::new(id), HostPort::new("127.0.0.1", port));
    }
    for id in 1..=3 {
        quorum.restart(id).await;
    }
    quorum.settled().await;
    for handle in quorum.running.values() {
        eventually("the new addresses in the metadata", || async {
            let image = handle.image();
            let ports = image.controllers.iter().map(|(id, state)| (id.get(), state.endpoint.port));
            (ports.collect::<BTreeMap<_, _>>() == quorum.ports && image.cluster_id == cluster_id).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_restarts_from_an_old_snapshot_does_not_resume_its_term() {
    let mut quorum = Quorum::start(3).await;
    let _broker = LiveBroker::start(&quorum, 1).await;
    let leader = quorum.active().await;
    let snapshot = quorum.running[&leader].raft_position();
    quorum.execute_somewhere(&create_topic("kept", 1)).await;
    quorum.settled().await;
    for id in (1..=3).filter(|id| *id != leader).chain([leader]) {
        quorum.kill(id).await;
    }
    let store = common::open(quorum.directories[&leader].path()).await;
    store.write(vec![MetaOp::TruncateLog(snapshot.last_index + 1)]).await.unwrap();
    drop(store);
    for id in 1..=3 {
        quorum.restart(id).await;
    }
    quorum.settled().await;
    assert!(quorum.running[&leader].image().topic_by_name("kept").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_controller_that_may_have_lost_changes_starts_only_with_deletion_paused() {
    let mut quorum = Quorum::start(1).await;
    quorum.active().await;
    let cluster_id = quorum.running[&1].image().cluster_id.clone();
    quorum.kill(1).await;
    // This waits until the killed controller has closed its store.
    drop(common::open(quorum.directories[&1].path()).await);
    std::fs::remove_file(quorum.directories[&1].path().join("metadata/last-write")).unwrap();
    let error = Controller::open_store(&quorum.config(1)).err().expect("the store is rejected");
    assert!(error.to_string().contains("controller.rebuild_from_survivors=true"), "{error}");

    quorum.adjust = |config| config.settings.rebuild_from_survivors = true;
    drop(Controller::open_store(&quorum.config(1)).unwrap());
    quorum.restart(1).await;
    quorum.active().await;
    let image = quorum.running[&1].image();
    assert!(image.cluster_id == cluster_id && image.cluster_configs.is_deletion_paused());
}
