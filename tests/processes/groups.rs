//! Consumer groups on real brokers. Members join, leave and die, and brokers die. Every record must still be
//! processed, and no partition may have two owners at a time.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_client::GroupConfig;
use highwater_testkit::RecordId;
use highwater_testkit::history::{Event, member_of};
use highwater_testkit::oracle::Expectations;
use highwater_testkit::workloads::members::Member;

use crate::common::{Scene, TOPIC, broker};

const GROUP: &str = "billing";

fn member(scene: &Scene, number: u32) -> Member {
    let bootstrap = scene.cluster.bootstrap();
    Member::start(&bootstrap, &scene.history, number, TOPIC, GroupConfig::new(GROUP))
}

/// The number of partitions that the member has, as far as it knows itself.
fn owned(scene: &Scene, number: u32) -> usize {
    let mut owned = BTreeSet::new();
    for timed in scene.history.events() {
        match timed.event {
            Event::Assigned { member, partition, .. } if member == number => _ = owned.insert(partition),
            Event::Released { member, partition, .. } if member == number => _ = owned.remove(&partition),
            _ => {}
        }
    }
    owned.len()
}

async fn until_owned(scene: &Scene, number: u32, partitions: usize) {
    let what = format!("member {number} with {partitions} partition(s)");
    crate::common::wait_until(&what, || owned(scene, number) == partitions).await;
}

/// The acknowledged records that no member has read.
fn unread(scene: &Scene) -> BTreeSet<RecordId> {
    let events = scene.history.events();
    let read: BTreeSet<RecordId> = events
        .iter()
        .filter_map(|timed| match &timed.event {
            Event::Read { reader, id, .. } if member_of(*reader).is_some() => *id,
            _ => None,
        })
        .collect();
    let acknowledged = events.iter().filter_map(|timed| match &timed.event {
        Event::Acknowledged { id, .. } => Some(*id),
        _ => None,
    });
    acknowledged.filter(|id| !read.contains(id)).collect()
}

pub async fn all_read(scene: &Scene) {
    crate::common::wait_until("every acknowledged record read by a member", || unread(scene).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p5_the_partitions_of_a_dead_member_go_to_the_others() {
    let mut scene = Scene::new().await;
    let writers = scene.start_writers();
    let first = member(&scene, 1);
    until_owned(&scene, 1, 3).await;
    let second = member(&scene, 2);
    let third = member(&scene, 3);
    for number in [1, 2, 3] {
        until_owned(&scene, number, 1).await;
    }
    scene.wait_acknowledged(200).await;
    // There are more members than partitions. The fourth member waits, and takes over the partition of the one that
    // is killed.
    let fourth = member(&scene, 4);
    second.kill();
    until_owned(&scene, 4, 1).await;
    scene.wait_acknowledged(200).await;
    third.close().await;
    for (number, others) in [(1, 4), (4, 1)] {
        crate::common::wait_until("the rest shared out", || owned(&scene, number) + owned(&scene, others) == 3).await;
    }
    writers.stop().await;
    all_read(&scene).await;
    first.close().await;
    fourth.close().await;
    scene.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p5_a_static_member_that_returns_in_time_gets_its_partitions_back_and_no_others_move() {
    let mut scene = Scene::new().await;
    let writers = scene.start_writers();
    let config = |name: &str| GroupConfig::new(GROUP).instance_id(Some(name.to_owned()));
    let start = |number, name| Member::start(&scene.cluster.bootstrap(), &scene.history, number, TOPIC, config(name));
    let (one, two) = (start(1, "a"), start(2, "b"));
    crate::common::wait_until("all shared out", || {
        owned(&scene, 1) + owned(&scene, 2) == 3 && owned(&scene, 1) > 0 && owned(&scene, 2) > 0
    })
    .await;
    let had = owned(&scene, 1);
    let moves = owned(&scene, 2);
    one.close().await;
    let back = start(3, "a");
    until_owned(&scene, 3, had).await;
    assert_eq!(owned(&scene, 2), moves, "nothing moved for the other");
    let given_to_two =
        scene.history.events().iter().filter(|timed| matches!(timed.event, Event::Assigned { member: 2, .. })).count();
    scene.wait_acknowledged(100).await;
    writers.stop().await;
    all_read(&scene).await;
    let now =
        scene.history.events().iter().filter(|timed| matches!(timed.event, Event::Assigned { member: 2, .. })).count();
    assert_eq!(now, given_to_two);
    back.close().await;
    two.close().await;
    scene.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p5_a_group_outlives_its_coordinator() {
    let mut scene = Scene::new().await;
    let writers = scene.start_writers();
    let members = [member(&scene, 1), member(&scene, 2)];
    crate::common::wait_until("all shared out", || owned(&scene, 1) + owned(&scene, 2) == 3).await;
    for dead in scene.cluster.broker_ids() {
        scene.wait_acknowledged(100).await;
        scene.kill(broker(dead));
        scene.wait_acknowledged(100).await;
        scene.start(broker(dead));
        scene.wait_all_in_sync().await;
    }
    writers.stop().await;
    all_read(&scene).await;
    for member in members {
        member.close().await;
    }
    scene.check(&Expectations::default()).await;
}

/// Members join, leave and die under load, for `HIGHWATER_STORM_SECONDS` (default: 8 s).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p5_constant_rebalances_lose_no_record_and_never_make_two_owners() {
    let seconds = std::env::var("HIGHWATER_STORM_SECONDS").ok().and_then(|text| text.parse().ok()).unwrap_or(8);
    let mut scene = Scene::new().await;
    let writers = scene.start_writers();
    let mut members = vec![member(&scene, 1)];
    let mut next = 2;
    let end = tokio::time::Instant::now() + Duration::from_secs(seconds);
    let mut turn = 0_u32;
    while tokio::time::Instant::now() < end {
        scene.wait_acknowledged(150).await;
        turn += 1;
        // For two members that join, one leaves and one dies. There are at most five.
        match turn % 4 {
            0 if members.len() > 1 => members.remove(0).close().await,
            2 if members.len() > 1 => members.remove(members.len() / 2).kill(),
            _ if members.len() < 5 => {
                members.push(member(&scene, next));
                next += 1;
            }
            _ => members.remove(0).kill(),
        }
    }
    writers.stop().await;
    all_read(&scene).await;
    for member in members {
        member.close().await;
    }
    scene.check(&Expectations::default()).await;
    assert!(next > 3, "there was a storm");
}
