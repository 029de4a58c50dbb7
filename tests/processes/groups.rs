//! Consumer groups on real brokers. Members join, leave and die, and brokers die. Every record must still be
//! processed, and no partition may have two owners at a time.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_client::GroupConfig;
use highwater_testkit::RecordId;
use highwater_testkit::history::{Event, member_of};
use highwater_testkit::oracle::Expectations;
use highwater_testkit::workloads::members::Member;

use crate::common::{Fixture, TOPIC, broker};

const GROUP: &str = "billing";

fn member(fixture: &Fixture, number: u32) -> Member {
    let bootstrap = fixture.cluster.bootstrap();
    Member::start(&bootstrap, &fixture.history, number, TOPIC, GroupConfig::new(GROUP))
}

/// The number of partitions that the member has, as far as it knows itself.
fn owned(fixture: &Fixture, number: u32) -> usize {
    let mut owned = BTreeSet::new();
    for timed in fixture.history.events() {
        match timed.event {
            Event::Assigned { member, partition, .. } if member == number => _ = owned.insert(partition),
            Event::Released { member, partition, .. } if member == number => _ = owned.remove(&partition),
            _ => {}
        }
    }
    owned.len()
}

async fn until_owned(fixture: &Fixture, number: u32, partitions: usize) {
    let what = format!("member {number} with {partitions} partition(s)");
    crate::common::wait_until(&what, || owned(fixture, number) == partitions).await;
}

/// The acknowledged records that no member has read.
fn unread(fixture: &Fixture) -> BTreeSet<RecordId> {
    let events = fixture.history.events();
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

pub async fn all_read(fixture: &Fixture) {
    crate::common::wait_until("every acknowledged record read by a member", || unread(fixture).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p5_the_partitions_of_a_dead_member_go_to_the_others() {
    let mut fixture = Fixture::new().await;
    let writers = fixture.start_writers();
    let first = member(&fixture, 1);
    until_owned(&fixture, 1, 3).await;
    let second = member(&fixture, 2);
    let third = member(&fixture, 3);
    for number in [1, 2, 3] {
        until_owned(&fixture, number, 1).await;
    }
    fixture.wait_acknowledged(200).await;
    // There are more members than partitions. The fourth member waits, and takes over the partition of the one that
    // is killed.
    let fourth = member(&fixture, 4);
    second.kill();
    until_owned(&fixture, 4, 1).await;
    fixture.wait_acknowledged(200).await;
    third.close().await;
    for (number, others) in [(1, 4), (4, 1)] {
        crate::common::wait_until("the rest shared out", || owned(&fixture, number) + owned(&fixture, others) == 3)
            .await;
    }
    writers.stop().await;
    all_read(&fixture).await;
    first.close().await;
    fourth.close().await;
    fixture.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p5_a_static_member_that_returns_in_time_gets_its_partitions_back_and_no_others_move() {
    let mut fixture = Fixture::new().await;
    let writers = fixture.start_writers();
    let config = |name: &str| GroupConfig::new(GROUP).instance_id(Some(name.to_owned()));
    let start =
        |number, name| Member::start(&fixture.cluster.bootstrap(), &fixture.history, number, TOPIC, config(name));
    let one = start(1, "a");
    let two = start(2, "b");
    crate::common::wait_until("all shared out", || {
        owned(&fixture, 1) + owned(&fixture, 2) == 3 && owned(&fixture, 1) > 0 && owned(&fixture, 2) > 0
    })
    .await;
    let had = owned(&fixture, 1);
    let moves = owned(&fixture, 2);
    one.close().await;
    let back = start(3, "a");
    until_owned(&fixture, 3, had).await;
    assert_eq!(owned(&fixture, 2), moves, "nothing moved for the other");
    let given_to_two = fixture
        .history
        .events()
        .iter()
        .filter(|timed| matches!(timed.event, Event::Assigned { member: 2, .. }))
        .count();
    fixture.wait_acknowledged(100).await;
    writers.stop().await;
    all_read(&fixture).await;
    let now = fixture
        .history
        .events()
        .iter()
        .filter(|timed| matches!(timed.event, Event::Assigned { member: 2, .. }))
        .count();
    assert_eq!(now, given_to_two);
    back.close().await;
    two.close().await;
    fixture.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p5_a_group_outlives_its_coordinator() {
    let mut fixture = Fixture::new().await;
    let writers = fixture.start_writers();
    let members = [member(&fixture, 1), member(&fixture, 2)];
    crate::common::wait_until("all shared out", || owned(&fixture, 1) + owned(&fixture, 2) == 3).await;
    for dead in fixture.cluster.broker_ids() {
        fixture.wait_acknowledged(100).await;
        fixture.kill(broker(dead));
        fixture.wait_acknowledged(100).await;
        fixture.start(broker(dead));
        fixture.wait_all_in_sync().await;
    }
    writers.stop().await;
    all_read(&fixture).await;
    for member in members {
        member.close().await;
    }
    fixture.check(&Expectations::default()).await;
}

/// Members join, leave and die under load, for `HIGHWATER_STORM_SECONDS` (default: 8 s).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p5_constant_rebalances_lose_no_record_and_never_make_two_owners() {
    let seconds = std::env::var("HIGHWATER_STORM_SECONDS").ok().and_then(|text| text.parse().ok()).unwrap_or(8);
    let mut fixture = Fixture::new().await;
    let writers = fixture.start_writers();
    let mut members = vec![member(&fixture, 1)];
    let mut next = 2;
    let end = tokio::time::Instant::now() + Duration::from_secs(seconds);
    let mut turn = 0_u32;
    while tokio::time::Instant::now() < end {
        fixture.wait_acknowledged(150).await;
        turn += 1;
        // For two members that join, one leaves and one dies. There are at most five.
        match turn % 4 {
            0 if members.len() > 1 => members.remove(0).close().await,
            2 if members.len() > 1 => members.remove(members.len() / 2).kill(),
            _ if members.len() < 5 => {
                members.push(member(&fixture, next));
                next += 1;
            }
            _ => members.remove(0).kill(),
        }
    }
    writers.stop().await;
    all_read(&fixture).await;
    for member in members {
        member.close().await;
    }
    fixture.check(&Expectations::default()).await;
    assert!(next > 3, "there was a storm");
}
