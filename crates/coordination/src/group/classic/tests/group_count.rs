//! Tests of the limit on the number of groups.

use super::*;
use crate::{EndMarker, ProducerIdentity};

const PRODUCER: ProducerIdentity = ProducerIdentity { id: ProducerId::new(7), epoch: ProducerEpoch::FIRST };

fn world_for(groups_max: usize) -> World {
    World::with(GroupConfig { groups_max, ..GroupConfig::default() })
}

fn commit_to(name: &str, transaction: Option<OffsetsInTransaction>) -> Request {
    let leader_epoch = LeaderEpoch::NONE;
    let offsets = vec![OffsetCommit { partition: tp(0), offset: Offset::ZERO, leader_epoch, metadata: String::new() }];
    Request::CommitOffsets { group: GroupId::new(name).unwrap(), member: None, instance: None, offsets, transaction }
}

/// Returns one request of each kind that creates the group if it does not exist.
fn creating_requests(name: &str) -> [Request; 5] {
    let group = || GroupId::new(name).unwrap();
    [
        Request::Join(JoinRequest { group: group(), ..joining("a") }),
        Request::Join(JoinRequest { group: group(), require_known_member: true, ..joining("a") }),
        Request::Heartbeat(Heartbeat { group: group(), ..other_beat(0) }),
        commit_to(name, None),
        commit_to(name, Some(OffsetsInTransaction { producer: PRODUCER, connection: None })),
    ]
}

/// Sends the request. Returns its error, unless it succeeds or waits for its response.
fn error_of(world: &mut World, request: Request) -> Option<Error> {
    let request_id = world.send(request);
    world.reply(request_id)?.err()
}

#[test]
fn a_group_counts_however_it_was_created_and_no_request_creates_one_too_many() {
    for first in creating_requests("first") {
        let mut world = world_for(1);
        assert_eq!(error_of(&mut world, first.clone()), None);
        let records = world.log.len();
        for second in creating_requests("second") {
            let error = error_of(&mut world, second.clone()).unwrap_or_else(|| panic!("{first:?}, then {second:?}"));
            assert_eq!(error.code(), ErrorCode::CoordinatorFull);
            assert!(error.to_string().contains("limits.groups_per_coordinator_max"), "{error}");
        }
        assert_eq!((world.log.len(), world.shard.group_count()), (records, 1));
        assert_eq!(error_of(&mut world, first), None, "the existing group goes on working");
    }
}

#[test]
fn a_log_with_too_many_groups_is_loaded_and_all_of_them_work() {
    for request in creating_requests("b") {
        let mut world = world_for(2);
        for name in ["a", "b"] {
            world.ask(commit_to(name, None)).unwrap();
        }
        world.config.groups_max = 1;
        world.load();
        assert_eq!(error_of(&mut world, request), None);
        assert_eq!(world.ask(commit_to("c", None)).unwrap_err().code(), ErrorCode::CoordinatorFull);
    }
}

#[test]
fn a_group_that_is_deleted_or_never_gets_a_member_makes_room() {
    let mut world = world_for(1);
    world.ask(commit_to("g", None)).unwrap();
    world.ask(Request::DeleteGroup(group())).unwrap();
    let promised = world.ask(Request::Join(JoinRequest { require_known_member: true, ..joining("a") }));
    assert_eq!(promised, Ok(Response::MemberIdRequired(member("a"))));
    world.ask(commit_to("other", None)).unwrap_err();
    world.seconds(11);
    world.ask(commit_to("other", None)).unwrap();
}

#[test]
fn a_classic_group_still_counts_after_its_only_offsets_are_aborted() {
    let mut world = world_for(1);
    let commit = commit_to("g", Some(OffsetsInTransaction { producer: PRODUCER, connection: None }));
    for record in world.shard.handle(world.now, RequestId(0), commit).write.unwrap().records {
        world.shard.replay(Offset::ZERO, Some(PRODUCER), &record).unwrap();
    }
    world.join(joining("a"));
    world.shard.replay_marker(Offset::new(1), EndMarker { producer: PRODUCER, commit: false });
    assert_eq!((world.shard.groups().len(), world.shard.group_count()), (0, 1));
}
