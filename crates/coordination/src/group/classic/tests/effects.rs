//! The exact effects of each request in each phase of a group.

use super::*;

#[test]
fn the_first_members_wait_for_each_other_and_share_one_generation() {
    let mut world = World::new();
    let one = world.join(joining("a"));
    world.seconds(2);
    assert!(world.reply(one).is_none(), "the initial delay is 3 s");
    let two = world.join(joining("b"));
    world.seconds(2);
    assert!(world.reply(one).is_none() && world.reply(two).is_none(), "the new member prolongs the delay");
    world.seconds(2);
    let one = world.joined(one);
    let two = world.joined(two);
    assert_eq!((one.generation.get(), one.leader.as_str(), one.protocol.as_str()), (1, "a", "p"));
    assert_eq!((two.generation, &two.leader, &two.protocol), (one.generation, &one.leader, &one.protocol));
    assert_eq!((one.members.len(), two.members.len()), (2, 0), "only the leader gets the list of members");
    assert_eq!(world.state(), "CompletingRebalance");
    let follower = world.sync(syncing(&two.member, 1, &[]));
    assert!(world.reply(follower).is_none());
    let leader = world.sync(syncing(&one.member, 1, &[(&one.member, "x"), (&two.member, "y")]));
    assert_eq!((world.synced(leader), world.synced(follower)), ("x".to_owned(), "y".to_owned()));
    assert_eq!(world.state(), "Stable");
    assert_eq!(world.beat(&one.member, 1), Ok(()));
    assert_eq!(world.beat(&one.member, 0), Err(ErrorCode::IllegalGeneration));
    assert_eq!(world.beat(&member("z"), 1), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn the_initial_delay_is_prolonged_up_to_the_rebalance_timeout_only() {
    let mut world = World::new();
    let first = world.join(JoinRequest { rebalance_timeout: Duration::from_secs(7), ..joining("m") });
    for n in 0..4 {
        world.seconds(2);
        world.join(joining(&format!("m{n}")));
    }
    assert!(world.reply(first).is_some());
}

#[test]
fn without_an_initial_delay_the_first_member_goes_on_at_once() {
    let mut world = World::with(GroupConfig { classic_initial_delay: Duration::ZERO, ..GroupConfig::default() });
    let join = world.join(joining("a"));
    world.complete(&[join]);
}

#[test]
fn a_member_without_an_id_is_given_one_and_joins_with_it() {
    let mut world = World::new();
    let first = world.join(JoinRequest { require_known_member: true, ..joining("a") });
    assert_eq!(world.reply(first), Some(Ok(Response::MemberIdRequired(member("a")))));
    let join = world.join(JoinRequest { require_known_member: true, ..rejoining("a") });
    world.settle_initial();
    assert_eq!(world.joined(join).member, member("a"));
    // A promised id that is never used delays a rebalance only for its session timeout.
    let sync = world.sync(syncing(&member("a"), 1, &[]));
    world.synced(sync);
    world.join(JoinRequest { require_known_member: true, ..joining("b") });
    let again = world.join(rejoining("a"));
    world.seconds(9);
    assert!(world.reply(again).is_none(), "the rebalance waits for the promised id");
    world.seconds(2);
    assert_eq!(world.joined(again).generation.get(), 2);
    let late = world.join(rejoining("b"));
    assert_eq!(world.rejected(late), ErrorCode::UnknownMemberId);
}

#[test]
fn promised_member_ids_are_no_members_and_leave_no_records() {
    let mut world = World::new();
    world.join(JoinRequest { require_known_member: true, ..joining("a") });
    assert_eq!(world.state(), "Empty");
    assert_eq!(world.leave(Some(&member("a")), None), Ok(()));
    world.join(JoinRequest { require_known_member: true, ..joining("b") });
    world.seconds(11);
    assert_eq!(world.state(), "Dead");
    assert!(world.shard.groups().is_empty() && world.shard.classic.is_empty());
}

#[test]
fn a_join_without_a_common_assignor_is_told_both_lists() {
    let mut world = World::with(GroupConfig::default());
    world.stable(&["a"]);
    let join = world.join(JoinRequest { protocols: vec![protocol("q", ""), protocol("r", "")], ..joining("b") });
    let message = world.reply(join).unwrap().unwrap_err().to_string();
    assert!(message.contains("offers the assignors `q` and `r`") && message.ends_with("only `p`"), "{message}");
}

#[test]
fn invalid_joins_are_rejected() {
    let mut world = World::with(GroupConfig { members_max: 2, ..GroupConfig::default() });
    let none = Vec::new();
    for (asked, code) in [
        (JoinRequest { session_timeout: Duration::from_secs(5), ..joining("a") }, ErrorCode::InvalidSessionTimeout),
        (JoinRequest { session_timeout: Duration::from_secs(1801), ..joining("a") }, ErrorCode::InvalidSessionTimeout),
        (JoinRequest { protocols: none, ..joining("a") }, ErrorCode::InconsistentGroupProtocol),
        (JoinRequest { protocol_type: String::new(), ..joining("a") }, ErrorCode::InconsistentGroupProtocol),
        (rejoining("a"), ErrorCode::UnknownMemberId),
    ] {
        let join = world.join(asked);
        assert_eq!(world.rejected(join), code);
    }
    world.stable(&["a", "b"]);
    for (asked, code) in [
        (joining("c"), ErrorCode::GroupMaxSizeReached),
        (JoinRequest { protocols: vec![protocol("q", "")], ..rejoining("b") }, ErrorCode::InconsistentGroupProtocol),
        (JoinRequest { protocol_type: "u".to_owned(), ..rejoining("b") }, ErrorCode::InconsistentGroupProtocol),
    ] {
        let join = world.join(asked);
        assert_eq!(world.rejected(join), code);
    }
}

#[test]
fn a_join_or_sync_that_makes_the_group_record_too_large_is_rejected() {
    let mut world = World::with(GroupConfig { classic_bytes_max: 20, ..GroupConfig::default() });
    let ids = world.stable(&["a"]);
    let large = JoinRequest { protocols: vec![protocol("p", "0123456789")], ..joining("b") };
    let rejected = world.join(large);
    assert_eq!(world.rejected(rejected), ErrorCode::RecordTooLarge);
    let join = world.join(rejoining("a"));
    world.joined(join);
    let sync = world.sync(syncing(&ids[0], 2, &[(&ids[0], "01234567890123")]));
    assert_eq!(world.rejected(sync), ErrorCode::RecordTooLarge);
    let sync = world.sync(syncing(&ids[0], 2, &[(&ids[0], "0123456789")]));
    assert_eq!(world.synced(sync), "0123456789");
}

#[test]
fn the_protocol_that_most_members_prefer_among_the_common_ones_is_chosen() {
    let mut world = World::new();
    let all = |names: &[&str]| names.iter().map(|name| protocol(name, "")).collect::<Vec<_>>();
    let mut joins = Vec::new();
    for (id, names) in [("a", ["x", "y", "z"].as_slice()), ("b", &["w", "y", "x"]), ("c", &["y", "x"])] {
        joins.push(world.join(JoinRequest { protocols: all(names), ..joining(id) }));
    }
    world.settle_initial();
    assert_eq!(world.joined(joins[0]).protocol, "y");
}

#[test]
fn a_new_member_makes_all_rejoin_and_those_who_do_not_are_removed() {
    let mut world = World::new();
    let ids = world.stable(&["a", "b"]);
    let new = world.join(joining("c"));
    assert_eq!(world.state(), "PreparingRebalance");
    assert_eq!(world.beat(&ids[0], 1), Err(ErrorCode::RebalanceInProgress));
    assert_eq!(world.beat(&ids[1], 1), Err(ErrorCode::RebalanceInProgress));
    let sync = world.sync(syncing(&ids[0], 1, &[]));
    assert_eq!(world.rejected(sync), ErrorCode::RebalanceInProgress);
    let again = world.join(rejoining("a"));
    for _ in 0..31 {
        assert!(world.reply(again).is_none());
        // The member sends heartbeats but does not join again.
        let _ = world.beat(&ids[1], 1);
        world.seconds(1);
        if world.state() != "PreparingRebalance" {
            break;
        }
    }
    let again = world.joined(again);
    let new = world.joined(new);
    assert_eq!((again.generation.get(), new.generation.get(), again.members.len()), (2, 2, 2));
    assert_eq!(world.beat(&ids[1], 1), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn a_rebalance_ends_as_soon_as_all_members_have_rejoined() {
    let mut world = World::new();
    world.stable(&["a", "b"]);
    let joins = ["a", "b"].map(|id| world.join(rejoining(id)));
    world.complete(&joins);
    assert_eq!(world.state(), "Stable");
}

#[test]
fn an_unchanged_rejoin_keeps_the_generation_unless_the_leader_rejoins() {
    let mut world = World::new();
    let ids = world.stable(&["a", "b"]);
    let follower = world.join(rejoining("b"));
    assert_eq!(world.joined(follower).generation.get(), 1);
    assert_eq!(world.state(), "Stable");
    let changed = world.join(JoinRequest { protocols: vec![protocol("p", "other")], ..rejoining("b") });
    assert_eq!(world.state(), "PreparingRebalance");
    let leader = world.join(rejoining("a"));
    let response = world.joined(leader);
    assert_eq!(response.members[1].metadata, "other");
    // The leader repeats its join in `CompletingRebalance`, because the response was lost.
    let leader = world.join(rejoining("a"));
    let follower = changed;
    assert_eq!(world.joined(leader), response);
    world.joined(follower);
    world.sync(syncing(&ids[1], 2, &[]));
    let changed = world.join(JoinRequest { protocols: vec![protocol("p", "third")], ..rejoining("b") });
    assert_eq!(world.state(), "PreparingRebalance");
    assert!(world.reply(changed).is_none());
}

#[test]
fn a_waiting_sync_is_rejected_when_members_change() {
    let mut world = World::new();
    world.stable(&["a", "b"]);
    let joins = ["a", "b"].map(|id| world.join(rejoining(id)));
    joins.iter().for_each(|join| _ = world.joined(*join));
    let sync = world.sync(syncing(&member("b"), 2, &[]));
    world.join(joining("c"));
    assert_eq!(world.rejected(sync), ErrorCode::RebalanceInProgress);
}

#[test]
fn a_repeated_request_replaces_the_waiting_one_which_is_rejected() {
    let mut world = World::new();
    world.stable(&["a", "b"]);
    let first = world.join(rejoining("a"));
    let second = world.join(rejoining("a"));
    assert_eq!(world.rejected(first), ErrorCode::RebalanceInProgress);
    let other = world.join(rejoining("b"));
    world.joined(second);
    world.joined(other);
    let first = world.sync(syncing(&member("b"), 2, &[]));
    let second = world.sync(syncing(&member("b"), 2, &[]));
    assert_eq!(world.rejected(first), ErrorCode::RebalanceInProgress);
    world.sync(syncing(&member("a"), 2, &[(&member("b"), "it")]));
    assert_eq!(world.synced(second), "it");
}

#[test]
fn a_leader_that_never_assigns_is_removed_after_its_session_and_the_others_rejoin() {
    let mut world = World::new();
    let joins = ["a", "b"].map(|id| world.join(joining(id)));
    world.settle_initial();
    joins.iter().for_each(|join| _ = world.joined(*join));
    let sync = world.sync(syncing(&member("b"), 1, &[]));
    world.seconds(11);
    assert_eq!(world.rejected(sync), ErrorCode::RebalanceInProgress);
    let again = world.join(rejoining("b"));
    assert_eq!(world.joined(again).leader, member("b"));
}

#[test]
fn a_live_member_that_does_not_sync_is_removed_after_the_rebalance_timeout() {
    let mut world = World::new();
    let joins = ["a", "b"].map(|id| world.join(joining(id)));
    world.settle_initial();
    joins.iter().for_each(|join| _ = world.joined(*join));
    world.sync(syncing(&member("a"), 1, &[]));
    for _ in 0..30 {
        assert_eq!(world.state(), "Stable");
        world.beat(&member("a"), 1).unwrap();
        world.beat(&member("b"), 1).unwrap();
        world.seconds(1);
    }
    assert_eq!(world.state(), "PreparingRebalance");
    assert_eq!(world.beat(&member("b"), 1), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn a_member_whose_session_expires_is_removed_and_the_last_one_leaves_an_empty_group() {
    let mut world = World::new();
    let ids = world.stable(&["a", "b"]);
    world.seconds(9);
    world.beat(&ids[0], 1).unwrap();
    world.seconds(2);
    assert_eq!(world.beat(&ids[0], 1), Err(ErrorCode::RebalanceInProgress));
    assert_eq!(world.leave(Some(&ids[0]), None), Ok(()));
    assert_eq!(world.state(), "Empty");
    assert!(world.shard.classic.is_empty());
    // The generation number is not forgotten.
    world.load();
    let join = world.join(joining("c"));
    world.settle_initial();
    assert_eq!(world.joined(join).generation.get(), 3);
}

#[test]
fn several_members_can_leave_in_one_request_by_id_or_instance() {
    let mut world = World::new();
    let joins =
        [joining("a"), joining("b"), static_joining("s1", "s"), static_joining("r1", "r")].map(|it| world.join(it));
    world.settle_initial();
    world.complete(&joins);
    let one =
        |id: Option<&str>, name: Option<&str>| LeavingMember { member: id.map(member), instance: name.map(instance) };
    let members = vec![
        one(Some("a"), None),
        one(Some("a"), None),
        one(None, Some("s")),
        one(Some("b"), Some("r")),
        one(None, None),
        one(None, Some("nobody")),
    ];
    let Ok(Response::Left(left)) = world.ask(Request::Leave { group: group(), members }) else { panic!() };
    let codes: Vec<_> = left.into_iter().map(|it| it.result.map_err(|error| error.code())).collect();
    let unknown = Err(ErrorCode::UnknownMemberId);
    assert_eq!(codes, [Ok(()), unknown, Ok(()), Err(ErrorCode::FencedInstanceId), unknown, unknown]);
    assert_eq!(world.state(), "PreparingRebalance");
    let joins = [rejoining("b"), JoinRequest { member: Some(member("r1")), ..static_joining("unused", "r") }];
    let joins = joins.map(|join| world.join(join));
    world.complete(&joins);
}

#[test]
fn a_returning_static_member_takes_its_place_without_a_rebalance() {
    let mut world = World::new();
    let joins = [static_joining("s1", "s"), static_joining("r1", "r")].map(|it| world.join(it));
    world.settle_initial();
    world.complete(&joins);
    let back = world.join(static_joining("s2", "s"));
    let back = world.joined(back);
    assert_eq!((back.generation.get(), back.member.as_str(), back.leader.as_str()), (1, "s2", "s2"));
    assert!(back.skip_assignment && back.members.len() == 2, "the member still leads, and does not have to assign");
    assert_eq!(world.state(), "Stable");
    let sync = world.sync(syncing(&back.member, 1, &[]));
    assert_eq!(world.synced(sync), "s1", "the member gets its old assignment");
    assert_eq!(world.beat(&member("r1"), 1), Ok(()));
    // The old member id of the static member is fenced.
    assert_eq!(world.beat_as(&member("s1"), 1, Some("s")), Err(ErrorCode::FencedInstanceId));
    assert_eq!(world.leave(Some(&member("s1")), Some("s")), Err(ErrorCode::FencedInstanceId));
    let fenced = world.sync(SyncRequest { instance: Some(instance("s")), ..syncing(&member("s1"), 1, &[]) });
    assert_eq!(world.rejected(fenced), ErrorCode::FencedInstanceId);
    let fenced = world.join(JoinRequest { member: Some(member("s1")), ..static_joining("x", "s") });
    assert_eq!(world.rejected(fenced), ErrorCode::FencedInstanceId);
    // It stays fenced after the coordinator has moved.
    world.load();
    assert_eq!(world.beat_as(&member("s1"), 1, Some("s")), Err(ErrorCode::FencedInstanceId));
    assert_eq!(world.beat_as(&member("s2"), 1, Some("s")), Ok(()));
    // If a returning static member has other protocols, all members have to join again.
    let changed = JoinRequest { protocols: vec![protocol("p", "other")], ..static_joining("r2", "r") };
    world.join(changed);
    assert_eq!(world.state(), "PreparingRebalance");
}

#[test]
fn waiting_requests_of_a_replaced_static_member_are_rejected() {
    let mut world = World::new();
    let joins = [static_joining("s1", "s"), static_joining("r1", "r")].map(|it| world.join(it));
    let twin = world.join(static_joining("s2", "s"));
    assert_eq!(world.rejected(joins[0]), ErrorCode::FencedInstanceId);
    world.settle_initial();
    let twin = world.joined(twin);
    let other = world.joined(joins[1]);
    assert_eq!((&twin.leader, &other.leader), (&twin.member, &twin.member));
    let sync = world.sync(syncing(&twin.member, 1, &[]));
    world.synced(sync);
    // In `CompletingRebalance` the leader would assign to a member id that no longer exists.
    let joins = [JoinRequest { member: Some(twin.member), ..static_joining("x", "s") }];
    let [leader] = joins.map(|join| world.join(join));
    let again = world.join(JoinRequest { member: Some(other.member.clone()), ..static_joining("x", "r") });
    world.joined(leader);
    world.joined(again);
    let sync = world.sync(syncing(&other.member, 2, &[]));
    world.join(static_joining("r2", "r"));
    assert_eq!(world.rejected(sync), ErrorCode::FencedInstanceId);
    assert_eq!(world.state(), "PreparingRebalance");
}

#[test]
fn an_absent_static_member_keeps_its_place_until_its_session_expires() {
    let mut world = World::new();
    let long = JoinRequest { session_timeout: Duration::from_secs(60), ..static_joining("s1", "s") };
    let joins = [joining("a"), long].map(|it| world.join(it));
    world.settle_initial();
    world.complete(&joins);
    let again = world.join(rejoining("a"));
    world.seconds(31);
    let again = world.joined(again);
    assert_eq!((again.generation.get(), again.members.len()), (2, 2), "the absent static member is in the generation");
    let sync = world.sync(syncing(&member("a"), 2, &[(&member("s1"), "its")]));
    world.synced(sync);
    for _ in 0..20 {
        world.beat(&member("a"), 2).unwrap();
        world.seconds(1);
    }
    world.beat(&member("a"), 2).unwrap();
    world.seconds(9);
    assert_eq!(world.beat(&member("a"), 2), Err(ErrorCode::RebalanceInProgress), "the session timeout of 60 s is over");
}

#[test]
fn absent_static_members_alone_form_no_generation() {
    let mut world = World::new();
    let long = |request: JoinRequest| JoinRequest { session_timeout: Duration::from_secs(100), ..request };
    let joins = [joining("a"), long(static_joining("s1", "s"))].map(|it| world.join(it));
    world.settle_initial();
    world.complete(&joins);
    world.leave(Some(&member("a")), None).unwrap();
    world.seconds(80);
    assert_eq!(world.state(), "PreparingRebalance");
    world.seconds(30);
    assert_eq!(world.state(), "Empty");
}

#[test]
fn commits_are_taken_in_the_current_generation_only() {
    let mut world = World::new();
    assert_eq!(world.commit(None, 1), Ok(()), "a group that consists only of offsets");
    let Ok(Response::Groups(listed)) = world.ask(Request::ListGroups) else { panic!() };
    let expected =
        ListedGroup { group: group(), kind: GroupKind::Classic, state: "Empty", protocol_type: String::new() };
    assert_eq!(listed, [expected]);
    let ids = world.stable(&["a"]);
    let Ok(Response::Counted(counts)) = world.ask(Request::CountGroups) else { panic!() };
    assert_eq!((counts.by_state.get("Stable"), counts.members, counts.epochs), (Some(&1), 1, 1));
    assert_eq!(world.commit(Some((&ids[0], 1)), 2), Ok(()));
    assert_eq!(world.commit(Some((&ids[0], 0)), 3), Err(ErrorCode::IllegalGeneration));
    assert_eq!(world.commit(Some((&member("z"), 1)), 3), Err(ErrorCode::UnknownMemberId));
    assert_eq!(world.commit(None, 3), Err(ErrorCode::NonEmptyGroup));
    let join = world.join(rejoining("a"));
    assert_eq!(world.state(), "CompletingRebalance");
    assert_eq!(world.commit(Some((&ids[0], 1)), 3), Err(ErrorCode::IllegalGeneration));
    assert_eq!(world.commit(Some((&ids[0], 2)), 3), Err(ErrorCode::RebalanceInProgress));
    world.complete(&[join]);
    world.join(joining("b"));
    assert_eq!(world.commit(Some((&ids[0], 2)), 4), Ok(()), "until it joins again, it can commit what it has read");
    world.seconds(50);
    assert_eq!(world.commit(Some((&ids[0], 2)), 5), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn a_commit_extends_the_session_of_its_member() {
    let mut world = World::new();
    let ids = world.stable(&["a"]);
    for _ in 0..15 {
        world.seconds(1);
        world.commit(Some((&ids[0], 1)), 2).unwrap();
    }
    assert_eq!(world.beat(&ids[0], 1), Ok(()));
}

#[test]
fn a_coordinator_that_takes_over_goes_on_in_the_same_generation() {
    let mut world = World::new();
    let joins = ["a", "b"].map(|id| world.join(joining(id)));
    world.settle_initial();
    let responses = joins.map(|join| world.joined(join));
    // All members have been told generation 1, and none has its assignment yet.
    world.sync(syncing(&responses[1].member, 1, &[]));
    world.load();
    assert_eq!(world.state(), "CompletingRebalance");
    let follower = world.sync(syncing(&responses[1].member, 1, &[]));
    let leader = world.sync(syncing(&responses[0].member, 1, &[(&responses[1].member, "y")]));
    assert_eq!((world.synced(leader), world.synced(follower)), (String::new(), "y".to_owned()));
    world.seconds(9);
    world.load();
    assert_eq!(world.state(), "Stable");
    world.seconds(9);
    assert_eq!(world.beat(&responses[1].member, 1), Ok(()), "the member has a whole session again");
    let sync = world.sync(syncing(&responses[1].member, 1, &[]));
    assert_eq!(world.synced(sync), "y", "the response to the first sync was lost");
    world.beat(&responses[0].member, 1).unwrap();
    // Members whose requests were waiting join again at the new coordinator.
    world.join(joining("c"));
    world.load();
    assert_eq!(world.beat(&responses[0].member, 1), Ok(()), "a member that was in no generation yet is forgotten");
    let new = world.join(joining("d"));
    let again = ["a", "b"].map(|id| world.join(rejoining(id)));
    assert_eq!(world.joined(new).generation.get(), 2);
    again.iter().for_each(|join| assert_eq!(world.joined(*join).generation.get(), 2));
}

#[test]
fn a_kip_848_member_can_join_an_empty_classic_group_but_not_one_of_other_clients_than_consumers() {
    let mut world = World::new();
    let beat = |epoch: i32| Request::Heartbeat(other_beat(epoch));
    let ids = world.stable(&["a"]);
    world.commit(Some((&ids[0], 1)), 7).unwrap();
    assert_eq!(world.ask(beat(0)).unwrap_err().code(), ErrorCode::InconsistentGroupProtocol);
    world.leave(Some(&ids[0]), None).unwrap();
    world.join(JoinRequest { require_known_member: true, ..joining("b") });
    let Ok(Response::Heartbeat(response)) = world.ask(beat(0)) else { panic!() };
    assert_eq!(response.epoch.get(), 3, "the epoch continues from the last generation");
    let late = world.join(rejoining("b"));
    assert_eq!(world.rejected(late), ErrorCode::InconsistentGroupProtocol);
    assert_eq!(world.beat(&ids[0], 2), Err(ErrorCode::UnknownMemberId));
    let Ok(Response::Group(found)) = world.ask(Request::DescribeGroup(group())) else { panic!() };
    assert_eq!(found.listed.kind, GroupKind::Consumer);
    world.load();
    world.seconds(9);
    world.ask(beat(-1)).unwrap();
    let ids = world.stable(&["d"]);
    let fetch = Request::FetchOffsets {
        group: group(),
        partitions: Some(vec![tp(0)]),
        require_stable: true,
        member: Some((ids[0].clone(), MemberEpoch::new(5))),
    };
    let Ok(Response::Offsets { found, .. }) = world.ask(fetch.clone()) else { panic!() };
    assert_eq!(found[0].1.as_ref().unwrap().as_ref().unwrap().offset.get(), 7, "the offsets stay");
    let Request::FetchOffsets { partitions, .. } = fetch else { panic!() };
    let member = Some((ids[0].clone(), MemberEpoch::new(4)));
    let stale = Request::FetchOffsets { group: group(), partitions, require_stable: true, member };
    assert!(world.ask(stale).is_ok(), "as in Kafka, a classic group does not fence readers of offsets");
}

#[test]
fn offsets_of_a_group_in_use_stay_and_of_an_empty_one_expire_with_the_group() {
    let day = Duration::from_secs(24 * 3600);
    let mut world = World::with(GroupConfig { offsets_retention: Some(day * 7), ..GroupConfig::default() });
    let ids = world.stable(&["a"]);
    world.commit(Some((&ids[0], 1)), 7).unwrap();
    assert_eq!(world.ask(Request::DeleteGroup(group())).unwrap_err().code(), ErrorCode::NonEmptyGroup);
    // The member's session expires in the same moment as offsets are looked through. The retention time begins then.
    world.pass(day * 10);
    assert_eq!(world.state(), "Empty");
    world.pass(day * 6);
    assert_eq!(world.state(), "Empty");
    world.pass(day * 2);
    assert_eq!(world.state(), "Dead");
    assert!(world.shard.groups().is_empty());
    let ids = world.stable(&["a"]);
    world.leave(Some(&ids[0]), None).unwrap();
    world.ask(Request::DeleteGroup(group())).unwrap();
    assert!(world.shard.groups().is_empty() && world.shard.classic.is_empty());
}

#[test]
fn consumers_are_described_with_their_subscriptions_and_assignments() {
    const SUBSCRIPTION: &str = "\0\x01\0\0\0\x01\0\x05topic\0\0\0\0\0\0\0\0";
    let mut world = World::new();
    let consumer = |fresh: &str| JoinRequest {
        protocol_type: "consumer".to_owned(),
        protocols: vec![protocol("range", SUBSCRIPTION)],
        ..joining(fresh)
    };
    let join = world.join(consumer("a"));
    world.settle_initial();
    let response = world.joined(join);
    let assigned = "\0\x01\0\0\0\x01\0\x05topic\0\0\0\x01\0\0\0\x02\0\0\0\0";
    let sync = world.sync(syncing(&response.member, 1, &[(&response.member, assigned)]));
    world.synced(sync);
    world.commit(Some((&response.member, 1)), 3).unwrap();
    let Ok(Response::Group(found)) = world.ask(Request::DescribeGroup(group())) else { panic!() };
    assert_eq!((found.listed.kind, found.listed.protocol_type.as_str()), (GroupKind::Classic, "consumer"));
    assert_eq!((found.epoch, found.assignor.as_str()), (1, "range"));
    assert_eq!(found.members[0].assignment, [tp(2)].into());
    assert_eq!(found.members[0].subscription.topics, ["topic".to_owned()].into());
    assert_eq!(found.members[0].opaque.as_ref().unwrap().assignment, assigned);
    let delete = world.ask(Request::DeleteOffsets { group: group(), partitions: vec![tp(0)] });
    assert_eq!(delete.unwrap_err().code(), ErrorCode::GroupSubscribedToTopic);
}
