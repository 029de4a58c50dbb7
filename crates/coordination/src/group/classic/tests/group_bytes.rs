//! Tests of the limit on the memory of groups.

use highwater_security::{Principal, ShareOwner};

use super::*;
use crate::{EndMarker, LimitReached, ProducerIdentity};

const BYTES_MAX: usize = 200_000;

fn world() -> World {
    World::with(GroupConfig { bytes_max: BYTES_MAX, classic_initial_delay: Duration::ZERO, ..GroupConfig::default() })
}

/// Sends a request as the driver does.
fn send_as(world: &mut World, user: &str, request: Request) -> Result<(), LimitReached> {
    if let Some(growth) = world.shard.growth(&request) {
        world.shard.creators.admit(Some(&ShareOwner::User(Principal::user(user))), &growth)?;
    }
    let request_id = world.send(request);
    assert!(!matches!(world.replies.remove(&request_id), Some(Err(_))));
    let write = world.shard.creators.take_unsaved();
    world.apply_effects(crate::Effects { write, ..crate::Effects::default() });
    Ok(())
}

fn commit(group: &str, metadata_bytes: usize, producer: Option<ProducerIdentity>) -> Request {
    let (leader_epoch, metadata) = (LeaderEpoch::NONE, "m".repeat(metadata_bytes));
    let offsets = vec![OffsetCommit { partition: tp(0), offset: Offset::ZERO, leader_epoch, metadata }];
    let transaction = producer.map(|producer| OffsetsInTransaction { producer, connection: None });
    Request::CommitOffsets { group: GroupId::new(group).unwrap(), member: None, instance: None, offsets, transaction }
}

fn producer(id: i64) -> ProducerIdentity {
    ProducerIdentity { id: ProducerId::new(id), epoch: ProducerEpoch::FIRST }
}

/// Returns one request of each kind that makes a new group keep at least 4,000 bytes.
fn large_requests(name: &str) -> [Request; 4] {
    let group = GroupId::new(name).unwrap();
    let protocols = vec![Protocol { name: "p".to_owned(), metadata: vec![0; 4000].into() }];
    let topics = (0..100).map(|number| format!("{number:040}")).collect();
    let subscription = Subscription { topics, pattern: String::new() }.into();
    let heartbeat = Heartbeat { group: group.clone(), subscription, ..other_beat(0) };
    let share = ShareRequest::Heartbeat { heartbeat: Box::new(heartbeat.clone()), config: Box::default() };
    [
        commit(name, 4000, None),
        Request::Join(JoinRequest { group: group.clone(), protocols, ..static_joining(name, "i") }),
        Request::Heartbeat(heartbeat),
        Request::Share(group, share),
    ]
}

#[test]
fn a_user_gets_only_its_share_of_the_bytes_also_after_a_failover() {
    for kind in 0..4 {
        let mut world = world();
        let request = |name: &str| large_requests(name)[kind].clone();
        let admitted = (0..50).take_while(|n| send_as(&mut world, "alice", request(&format!("a{n}"))).is_ok()).count();
        assert!((5..=BYTES_MAX * 3 / 4 / 4000).contains(&admitted), "kind {kind}: {admitted}");
        world.load();
        let rejected = (0..3).find_map(|n| send_as(&mut world, "alice", request(&format!("more{n}"))).err());
        assert!(matches!(rejected, Some(LimitReached::ShareOfBytes { .. })), "kind {kind}: {rejected:?}");
        send_as(&mut world, "bob", request("b")).unwrap();
        // The log has more than the limit now. Requests of the same size are still served.
        world.config.bytes_max = 1;
        world.load();
        send_as(&mut world, "alice", request("a0")).unwrap();
        assert!(matches!(send_as(&mut world, "bob", request("c")), Err(LimitReached::Bytes { .. })));
        world.seconds(100);
        for listed in world.shard.list() {
            send_as(&mut world, "alice", Request::DeleteGroup(listed.group)).unwrap();
        }
        assert_eq!(world.shard.creators.bytes(), 0, "kind {kind}");
        world.load();
        assert_eq!((world.shard.creators.bytes(), world.shard.creators.take_unsaved()), (0, None));
    }
}

#[test]
fn assignments_are_limited_and_a_rebalance_gets_them_back() {
    let mut world = world();
    let assign =
        |generation, bytes| Request::Sync(syncing(&member("a"), generation, &[(&member("a"), &"x".repeat(bytes))]));
    send_as(&mut world, "alice", Request::Join(joining("a"))).unwrap();
    send_as(&mut world, "alice", assign(1, BYTES_MAX)).unwrap_err();
    send_as(&mut world, "alice", assign(1, BYTES_MAX / 2)).unwrap();
    send_as(&mut world, "alice", Request::Join(rejoining("a"))).unwrap();
    assert!(world.shard.growth(&assign(2, BYTES_MAX / 2)).is_none());
}

#[test]
fn pending_offsets_grow_a_group_only_beyond_the_committed_one() {
    let mut world = world();
    send_as(&mut world, "alice", commit("g", 4000, None)).unwrap();
    let before = world.shard.creators.bytes();
    for id in [1, 2] {
        let request = commit("g", 4000, Some(producer(id)));
        assert_eq!(world.shard.growth(&request).is_some(), id == 2);
        for record in world.shard.handle(world.now, RequestId(0), request).write.unwrap().records {
            world.shard.replay(Offset::new(id), Some(producer(id)), &record).unwrap();
        }
    }
    assert!(world.shard.creators.bytes() >= before + 4000);
    for id in [1, 2] {
        world.shard.replay_marker(Offset::new(3), EndMarker { producer: producer(id), commit: id == 1 });
    }
    assert_eq!(world.shard.creators.bytes(), before);
}

#[test]
fn only_groups_of_the_creator_that_holds_the_most_are_evicted_and_they_are_reported() {
    const WEEK_AND_A_DAY: Duration = Duration::from_secs(8 * 24 * 3600);
    let mut world = World::with(GroupConfig { groups_max: 8, ..GroupConfig::default() });
    send_as(&mut world, "bob", commit("paused", 0, None)).unwrap();
    world.pass(WEEK_AND_A_DAY);
    for name in ["a", "b", "c", "d", "e"] {
        send_as(&mut world, "alice", commit(name, 0, None)).unwrap();
    }
    world.pass(Duration::from_secs(3600));
    assert_eq!(world.shard.group_count(), 6, "all of Alice's groups are in use");

    let wall = TimestampMs::new(world.now.wall.get() + WEEK_AND_A_DAY.as_millis() as i64);
    world.now = Now::new(world.now.elapsed + WEEK_AND_A_DAY, wall);
    let effects = world.shard.on_time(world.now);
    let evicted = ["a", "b"].map(|name| GroupId::new(name).unwrap());
    assert_eq!(effects.actions, [Action::ReportEvictions(evicted.to_vec())]);
    world.apply_effects(effects);
    assert_eq!(world.shard.groups().keys().map(GroupId::as_str).collect::<Vec<_>>(), ["c", "d", "e", "paused"]);
}
