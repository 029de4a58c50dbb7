//! The exact effects of requests in groups that change their protocol while they have members.

use super::super::consumer_protocol::{NamedPartitions, encode_assignment, parse_assignment, parse_subscription};
use super::*;

/// The metadata of a consumer that is subscribed to `topic` (version 1).
pub(super) fn consumer_metadata(owned: &BTreeSet<u32>) -> Bytes {
    let mut bytes = b"\0\x01\0\0\0\x01\0\x05topic\xff\xff\xff\xff".to_vec();
    bytes.extend(1_i32.to_be_bytes());
    bytes.extend(b"\0\x05topic");
    bytes.extend((owned.len() as i32).to_be_bytes());
    owned.iter().for_each(|owned| bytes.extend(owned.to_be_bytes()));
    bytes.into()
}

pub(super) fn assignment(them: &BTreeSet<u32>) -> Bytes {
    encode_assignment(&NamedPartitions::from([("topic".to_owned(), them.clone())]))
}

/// Decodes the partitions in a consumer's metadata or assignment.
pub(super) fn partitions_of(bytes: &[u8], is_metadata: bool) -> BTreeSet<u32> {
    let named = if is_metadata { parse_subscription(bytes).unwrap().owned } else { parse_assignment(bytes).unwrap() };
    named.into_values().flatten().collect()
}

pub(super) fn topic_of(partitions: u32) -> Topics {
    let racks = vec![Vec::new(); partitions as usize];
    Topics::new([(TopicId::from_u128(1), TopicInfo { name: TopicName::new("topic").unwrap(), racks })])
}

/// Returns whether the coordinator counts the client as a member, in a group of either protocol.
pub(super) fn has(world: &World, id: &MemberId) -> bool {
    let entry = world.shard.groups().get(&group());
    let live = world.shard.classic.get(&group());
    entry.is_some_and(|entry| entry.group.members.contains_key(id))
        || live.is_some_and(|it| it.members.contains_key(id))
}

/// The join request of a consumer that has no member id yet.
fn consumer(fresh: &str, owned: &[u32]) -> JoinRequest {
    let metadata = consumer_metadata(&owned.iter().copied().collect());
    let protocols = vec![Protocol { name: "range".to_owned(), metadata }];
    JoinRequest { protocol_type: "consumer".to_owned(), protocols, ..joining(fresh) }
}

fn again(id: &str, owned: &[u32]) -> JoinRequest {
    JoinRequest { member: Some(member(id)), ..consumer("unused", owned) }
}

fn codes(reply: Reply) -> ErrorCode {
    reply.unwrap_err().code()
}

impl World {
    /// Forms generation 1 of a classic group of consumers, with these partitions.
    pub(super) fn consumers(&mut self, them: &[(&str, &[u32])]) {
        let joins: Vec<_> = them.iter().map(|(id, _)| self.join(consumer(id, &[]))).collect();
        self.settle_initial();
        joins.iter().for_each(|join| _ = self.joined(*join));
        let mut leading = syncing(&member(them[0].0), 1, &[]);
        let assign = |(id, them): &(&str, &[u32])| (member(id), assignment(&them.iter().copied().collect()));
        leading.assignments = them.iter().map(assign).collect();
        self.sync(leading);
        for (id, expected) in them {
            let sync = self.sync(syncing(&member(id), 1, &[]));
            assert_eq!(self.assigned_partitions(sync), *expected);
        }
    }

    /// Returns the partitions that the response to a sync assigns.
    fn assigned_partitions(&mut self, sync: RequestId) -> Vec<u32> {
        match self.reply(sync) {
            Some(Ok(Response::Synced(response))) => partitions_of(&response.assignment, false).into_iter().collect(),
            other => panic!("{other:?}"),
        }
    }

    /// Sends a join and a sync, which must get a response immediately. Returns the generation and the assigned
    /// partitions.
    fn rejoin(&mut self, id: &str, owned: &[u32]) -> (i32, Vec<u32>) {
        let join = self.join(again(id, owned));
        let joined = self.joined(join);
        assert!(joined.leader.as_str() != id && joined.members.is_empty(), "the coordinator assigns");
        assert_eq!((joined.protocol_type.as_str(), joined.protocol.as_str()), ("consumer", "range"));
        let protocol = Some("range".to_owned());
        let sync = self.sync(SyncRequest { protocol, ..syncing(&member(id), joined.generation.get(), &[]) });
        (joined.generation.get(), self.assigned_partitions(sync))
    }

    /// Sends a heartbeat of the KIP-848 member. Returns its epoch and its assigned partitions.
    fn other(&mut self, epoch: i32, owned: &[u32]) -> Result<(i32, Vec<u32>), ErrorCode> {
        let owned = Some(owned.iter().map(|owned| tp(*owned)).collect());
        match self.ask(Request::Heartbeat(Heartbeat { owned, ..other_beat(epoch) })) {
            Ok(Response::Heartbeat(response)) => {
                let told =
                    response.assignment.unwrap_or_default().into_iter().map(|assignment| assignment.partition.get());
                Ok((response.epoch.get(), told.collect()))
            }
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.code()),
        }
    }

    fn described(&mut self) -> DescribedGroup {
        match self.ask(Request::DescribeGroup(group())) {
            Ok(Response::Group(found)) => found,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn classic_members_continue_when_a_kip_848_member_joins_their_group() {
    let mut world = World::new();
    world.consumers(&[("a", &[0, 1]), ("b", &[2, 3])]);
    world.commit(Some((&member("a"), 1)), 7).unwrap();
    assert_eq!(world.other(0, &[]), Ok((2, vec![])), "the classic members still own all partitions");
    let found = world.described();
    assert_eq!((found.listed.kind, found.listed.state, found.epoch), (GroupKind::Consumer, "Reconciling", 2));
    let classic: Vec<_> =
        found.members.iter().map(|member| (member.member.as_str(), member.opaque.is_some())).collect();
    assert_eq!(classic, [("a", true), ("b", true), ("other", false)]);
    assert_eq!(found.members[0].assignment, [tp(0), tp(1)].into());
    assert_eq!(world.commit(Some((&member("a"), 1)), 8), Ok(()), "the member still owns the partition");
    for id in ["a", "b"] {
        assert_eq!(world.beat(&member(id), 1), Err(ErrorCode::RebalanceInProgress));
        let sync = world.sync(syncing(&member(id), 1, &[]));
        assert_eq!(world.rejected(sync), ErrorCode::RebalanceInProgress);
    }
    world.load();
    // A member that gives up everything before it joins gets its partitions back.
    assert_eq!(world.rejoin("a", &[]), (2, vec![0, 1]));
    assert_eq!(world.rejoin("b", &[]), (2, vec![2]));
    assert_eq!(world.other(2, &[]), Ok((2, vec![3])));
    assert_eq!((world.beat(&member("a"), 2), world.beat(&member("b"), 2)), (Ok(()), Ok(())));
    assert_eq!(world.described().listed.state, "Stable");
    assert_eq!(world.commit(Some((&member("a"), 1)), 9), Err(ErrorCode::IllegalGeneration));
    assert_eq!(
        world.commit(Some((&member("b"), 2)), 9),
        Err(ErrorCode::RebalanceInProgress),
        "another member owns the partition now"
    );
    assert_eq!(world.commit(Some((&member("a"), 2)), 10), Ok(()));
    assert_eq!(world.commit(None, 11), Err(ErrorCode::NonEmptyGroup));
    let asked = |member: &str, generation: i32| Request::FetchOffsets {
        group: group(),
        partitions: Some(vec![tp(0)]),
        require_stable: true,
        member: Some((super::member(member), MemberEpoch::new(generation))),
    };
    let Ok(Response::Offsets { found, .. }) = world.ask(asked("a", 2)) else { panic!() };
    assert_eq!(found[0].1.as_ref().unwrap().as_ref().unwrap().offset.get(), 10, "the offsets stay");
    assert_eq!(codes(world.ask(asked("a", 1))), ErrorCode::IllegalGeneration);
}

#[test]
fn p5_a_cooperative_member_owns_revoked_partitions_until_it_rejoins_without_them() {
    let mut world = World::new();
    world.consumers(&[("a", &[0, 1, 2, 3])]);
    assert_eq!(world.other(0, &[]), Ok((2, vec![])));
    assert_eq!(
        world.rejoin("a", &[0, 1, 2, 3]),
        (1, vec![0, 1]),
        "the member is first told which partitions to give up"
    );
    assert_eq!(world.other(2, &[]), Ok((2, vec![])));
    assert_eq!(world.beat(&member("a"), 1), Err(ErrorCode::RebalanceInProgress));
    assert_eq!(world.commit(Some((&member("a"), 1)), 1), Ok(()));
    assert_eq!(world.rejoin("a", &[0, 1]), (2, vec![0, 1]));
    assert_eq!(world.other(2, &[]), Ok((2, vec![2, 3])));
    assert_eq!(world.beat(&member("a"), 2), Ok(()));
}

#[test]
fn p5_partitions_being_given_up_during_an_upgrade_are_not_assigned_to_others_yet() {
    let mut world = World::new();
    world.consumers(&[("a", &[0, 1, 2, 3])]);
    // The member joins with all partitions, and is assigned two of them. It will join again without the other two.
    let join = world.join(again("a", &[0, 1, 2, 3]));
    assert_eq!(world.joined(join).generation.get(), 2);
    let mut leading = syncing(&member("a"), 2, &[]);
    leading.assignments = [(member("a"), assignment(&[0, 1].into()))].into();
    let sync = world.sync(leading);
    assert_eq!(world.assigned_partitions(sync), [0, 1]);
    assert_eq!(world.other(0, &[]), Ok((3, vec![])), "the member owns them until it joins without them");
    assert_eq!(world.other(3, &[]), Ok((3, vec![])));
    let (generation, mut all) = world.rejoin("a", &[0, 1]);
    all.extend(world.other(3, &[]).unwrap().1);
    all.sort_unstable();
    assert_eq!((generation, all), (3, vec![0, 1, 2, 3]));
}

#[test]
fn a_group_becomes_classic_again_when_only_classic_members_are_left() {
    for dies in [false, true] {
        let mut world = World::new();
        world.consumers(&[("a", &[0, 1, 2, 3])]);
        world.other(0, &[]).unwrap();
        assert_eq!(world.rejoin("a", &[]), (2, vec![0, 1]));
        let late = world.join(JoinRequest { session_timeout: Duration::from_secs(20), ..consumer("b", &[]) });
        assert_eq!(world.joined(late).generation.get(), 3, "a classic member can join a KIP-848 group");
        assert_eq!(world.rejoin("a", &[]).0, 3);
        let a = member("a");
        world.commit(Some((&a, 3)), 4).unwrap();
        if dies {
            for _ in 0..11 {
                world.seconds(1);
                let _ = world.beat(&a, 3);
            }
        } else {
            world.other(-1, &[]).unwrap();
        }
        let found = world.described();
        assert_eq!((found.listed.kind, found.listed.state, found.epoch), (GroupKind::Classic, "PreparingRebalance", 3));
        for _ in 0..2 {
            assert_eq!(world.beat(&a, 3), Err(ErrorCode::RebalanceInProgress));
            assert_eq!(world.commit(Some((&a, 3)), 5), Ok(()), "the member owns its partitions until it joins again");
            assert_eq!(world.commit(Some((&a, 2)), 6), Err(ErrorCode::IllegalGeneration));
            world.load();
        }
        assert_eq!(
            world.other(0, &[]),
            Err(ErrorCode::RebalanceInProgress),
            "during a rebalance it is unknown which partitions each member owns"
        );
        let joins = [world.join(again("a", &[])), world.join(again("b", &[]))];
        let responses = joins.map(|join| world.joined(join));
        assert!(
            responses.iter().all(|response| response.generation.get() == 4 && response.leader == responses[0].leader)
        );
        assert_eq!(responses.iter().map(|response| response.members.len()).max(), Some(2));
    }
}

#[test]
fn classic_members_keep_their_session_timeouts_and_must_rejoin_within_their_rebalance_timeouts() {
    let mut world = World::new();
    world.consumers(&[("a", &[0, 1]), ("b", &[2, 3])]);
    world.other(0, &[]).unwrap();
    world.rejoin("b", &[]);
    // Member a sends heartbeats but does not join again. Member b sends nothing.
    for second in 1..=30 {
        world.seconds(1);
        world.other(2, &[]).or_else(|_| world.other(3, &[])).unwrap();
        let has_b = world.described().members.iter().any(|member| member.member.as_str() == "b");
        assert_eq!(has_b, second < 10, "{second}");
        let told = world.beat(&member("a"), 1);
        assert!(second == 30 || told == Err(ErrorCode::RebalanceInProgress), "{second}: {told:?}");
    }
    world.seconds(1);
    let (epoch, all) = world.other(3, &[]).unwrap();
    assert_eq!((epoch, all.len()), (4, 4));
    assert_eq!(world.beat(&member("a"), 1), Err(ErrorCode::UnknownMemberId));
    assert_eq!(world.leave(Some(&member("a")), None), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn a_classic_member_that_joins_and_does_not_sync_is_removed_after_its_rebalance_timeout() {
    for syncs in [false, true] {
        let mut world = World::new();
        world.other(0, &[]).unwrap();
        let join = world.join(consumer("a", &[]));
        assert_eq!(world.joined(join).generation.get(), 2);
        if syncs {
            let sync = world.sync(syncing(&member("a"), 2, &[]));
            assert!(world.assigned_partitions(sync).is_empty());
        }
        for second in 0..30 {
            // The KIP-848 member sends heartbeats, and does not give up any partition.
            assert_eq!(world.other(1, &[0, 1, 2, 3]).unwrap().0, 1);
            assert_eq!(world.beat(&member("a"), 2), Ok(()), "{second}");
            world.seconds(1);
        }
        let expected = if syncs { Ok(()) } else { Err(ErrorCode::UnknownMemberId) };
        assert_eq!(world.beat(&member("a"), 2), expected);
    }
}

#[test]
fn classic_members_of_a_kip_848_group_get_ids_and_send_heartbeats_by_their_own_protocol_only() {
    let mut world = World::new();
    assert_eq!(world.other(0, &[]).unwrap().1.len(), 4);
    let first = world.join(JoinRequest { require_known_member: true, ..consumer("a", &[]) });
    assert_eq!(world.reply(first), Some(Ok(Response::MemberIdRequired(member("a")))));
    let outsider = world.join(again("z", &[]));
    assert_eq!(world.rejected(outsider), ErrorCode::UnknownMemberId);
    assert_eq!(world.rejoin("a", &[]), (2, vec![]));
    assert_eq!(world.other(1, &[0, 1, 2, 3]).unwrap().1.len(), 2);
    assert_eq!(world.other(1, &[0, 1]).unwrap().0, 2);
    assert_eq!(
        world.beat(&member("a"), 2),
        Err(ErrorCode::RebalanceInProgress),
        "partitions are free for the member now"
    );
    assert_eq!(world.rejoin("a", &[]), (2, vec![2, 3]));
    // Neither member can be reached with heartbeats of the other protocol.
    assert_eq!(world.beat(&member("other"), 2), Err(ErrorCode::UnknownMemberId));
    let beat = Request::Heartbeat(Heartbeat { member: member("a"), ..other_beat(2) });
    assert_eq!(codes(world.ask(beat)), ErrorCode::InconsistentGroupProtocol);
    // An id is promised and never used.
    world.join(JoinRequest { require_known_member: true, ..consumer("b", &[]) });
    assert_eq!(world.shard.timers.count_promised_ids(&group()), 1);
    for _ in 0..11 {
        world.seconds(1);
        world.other(2, &[0, 1]).unwrap();
        world.beat(&member("a"), 2).unwrap();
    }
    let late = world.join(again("b", &[]));
    assert_eq!(world.rejected(late), ErrorCode::UnknownMemberId);
    assert_eq!(world.leave(Some(&member("a")), None), Ok(()));
    assert_eq!(world.other(2, &[0, 1]).unwrap().1.len(), 4);
    assert_eq!(world.described().members.len(), 1);
}

#[test]
fn an_administrator_removes_a_kip_848_member_by_its_member_id() {
    let mut world = World::new();
    world.other(0, &[]).unwrap();
    assert_eq!(world.leave(Some(&member("stranger")), None), Err(ErrorCode::UnknownMemberId));
    assert_eq!(world.leave(Some(&member("other")), None), Ok(()));
    assert_eq!(world.other(1, &[0, 1, 2, 3]).unwrap_err(), ErrorCode::UnknownMemberId);
}

#[test]
fn a_static_member_keeps_its_place_when_it_changes_its_protocol_and_back() {
    let mut world = World::new();
    let named = |fresh: &str, name: &str| JoinRequest { instance: Some(instance(name)), ..consumer(fresh, &[]) };
    let joins = [world.join(named("a", "x")), world.join(named("b", "y"))];
    world.settle_initial();
    let _ = joins.map(|join| world.joined(join));
    let mut leading = SyncRequest { instance: Some(instance("x")), ..syncing(&member("a"), 1, &[]) };
    leading.assignments = [(member("a"), assignment(&[0, 1].into())), (member("b"), assignment(&[2, 3].into()))].into();
    world.sync(leading);
    // The first member restarts with the protocol of KIP-848.
    let beat = |id: &str, name: &str, epoch: i32| {
        Request::Heartbeat(Heartbeat { member: member(id), instance: Some(instance(name)), ..other_beat(epoch) })
    };
    let told = |reply: Reply| match reply {
        Ok(Response::Heartbeat(response)) => response.assignment.unwrap_or_default().len(),
        other => panic!("{other:?}"),
    };
    assert_eq!(told(world.ask(beat("c", "x", 0))), 2, "its own");
    assert_eq!(world.beat_as(&member("a"), 1, Some("x")), Err(ErrorCode::FencedInstanceId));
    let taken = world.join(named("d", "x"));
    assert_eq!(world.rejected(taken), ErrorCode::UnreleasedInstanceId, "it lives");
    // The member returns to the classic protocol.
    world.ask(beat("c", "x", -2)).unwrap();
    let taken = world.join(named("d", "x"));
    assert_eq!(world.described().listed.kind, GroupKind::Classic);
    assert_eq!(world.beat_as(&member("b"), 1, Some("y")), Err(ErrorCode::RebalanceInProgress));
    let other = world.join(JoinRequest { member: Some(member("b")), ..named("unused", "y") });
    let taken = world.joined(taken);
    let other = world.joined(other);
    assert_eq!((taken.generation, taken.members.len() + other.members.len()), (other.generation, 2));
    // The same works for the only member of a group.
    let mut world = World::with(GroupConfig { classic_initial_delay: Duration::ZERO, ..GroupConfig::default() });
    world.ask(beat("c", "x", 0)).unwrap();
    world.ask(beat("c", "x", -2)).unwrap();
    let taken = world.join(named("d", "x"));
    assert_eq!(world.joined(taken).generation.get(), 3);
    world.load();
    assert_eq!(world.state(), "CompletingRebalance");
}

#[test]
fn a_kip_848_member_can_join_although_the_classic_assignment_names_a_deleted_topic() {
    let mut world = World::new();
    let join = world.join(consumer("a", &[]));
    world.settle_initial();
    world.joined(join);
    let named = [("topic", BTreeSet::from([0, 1])), ("other", BTreeSet::from([0]))];
    let named = NamedPartitions::from(named.map(|(topic, them)| (topic.to_owned(), them)));
    let mut leading = syncing(&member("a"), 1, &[]);
    leading.assignments = [(member("a"), encode_assignment(&named))].into();
    world.sync(leading);
    for second in 0..30 {
        assert_eq!(world.other(0, &[]), Err(ErrorCode::RebalanceInProgress), "{second}: the topic may be a new one");
        world.seconds(1);
        world.beat(&member("a"), 1).unwrap();
    }
    assert_eq!(world.other(0, &[]), Ok((2, vec![2, 3])));
    assert_eq!(world.described().members[0].assignment, [tp(0), tp(1)].into());
}

#[test]
fn members_that_can_not_share_a_group_are_rejected_and_the_group_stays_as_it_was() {
    let unreadable = vec![protocol("range", "?")];
    let mut world = World::new();
    let join = world.join(JoinRequest { protocols: unreadable.clone(), ..consumer("a", &[]) });
    world.settle_initial();
    world.joined(join);
    assert_eq!(world.other(0, &[]), Err(ErrorCode::InconsistentGroupProtocol));
    assert_eq!(world.state(), "CompletingRebalance");
    let mut world = World::new();
    world.join(consumer("a", &[]));
    assert_eq!(
        world.other(0, &[]),
        Err(ErrorCode::RebalanceInProgress),
        "during a rebalance it is unknown which partitions the member owns"
    );
    let mut world = World::new();
    world.consumers(&[("a", &[0, 1, 2, 3])]);
    let topics = std::mem::take(&mut world.topics);
    world.load();
    assert_eq!(
        world.other(0, &[]),
        Err(ErrorCode::RebalanceInProgress),
        "the coordinator does not know the topics that the member owns partitions of"
    );
    world.topics = topics;
    world.load();
    let rejected =
        world.ask(Request::Heartbeat(Heartbeat { subscription: SubscriptionChange::default(), ..other_beat(0) }));
    assert_eq!(codes(rejected), ErrorCode::InvalidRequest);
    assert_eq!((world.state(), world.beat(&member("a"), 1)), ("Stable", Ok(())));
    world.other(0, &[]).unwrap();
    let of_protocol = |name: &str| vec![Protocol { name: name.to_owned(), metadata: consumer_metadata(&[].into()) }];
    for (asked, code) in [
        (JoinRequest { protocols: unreadable, ..consumer("b", &[]) }, ErrorCode::InconsistentGroupProtocol),
        (JoinRequest { protocols: of_protocol("q"), ..consumer("b", &[]) }, ErrorCode::InconsistentGroupProtocol),
        (JoinRequest { protocol_type: "t".to_owned(), ..consumer("b", &[]) }, ErrorCode::InconsistentGroupProtocol),
        (JoinRequest { session_timeout: Duration::ZERO, ..consumer("b", &[]) }, ErrorCode::InvalidSessionTimeout),
    ] {
        let join = world.join(asked);
        assert_eq!(world.rejected(join), code);
    }
}

#[test]
fn the_progress_has_a_partition_that_the_leader_has_assigned_to_nobody() {
    let mut world = World::new();
    world.consumers(&[("a", &[0])]);
    let Ok(Response::Progress(groups)) = world.ask(Request::DescribeProgress(Some(group()))) else {
        panic!("the group exists");
    };
    let owner = |partition| groups[0].partitions.iter().find(|(of, _)| *of == tp(partition)).unwrap().1.member.clone();
    assert_eq!((owner(0), owner(1)), (Some(member("a")), None));
}
