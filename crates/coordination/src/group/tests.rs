use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_security::{Acl, AclIndex, ClientIdentity, Operation, PatternType, Permission, Principal, ResourceType};
use highwater_types::*;
use proptest::prelude::*;

use super::*;
use crate::compacted_log::{InMemoryLog, LogEntry};
use crate::transaction::ConnectionNumber;
use crate::{EndMarker, Now, ProducerIdentity, RequestId, Shard, TopicInfo, Topics};

/// A shard with its log, driven as in the broker.
pub(super) struct World {
    pub shard: GroupShard,
    pub log: InMemoryLog,
    pub now: Now,
    pub topics: Topics,
    /// Takes effect with the next load.
    pub config: GroupConfig,
    requests_sent: u64,
}

pub(super) fn topics(counts: &[u32]) -> Topics {
    Topics::new(counts.iter().enumerate().map(|(n, count)| {
        let name = TopicName::new(format!("topic-{n}")).unwrap();
        (TopicId::from_u128(n as u128 + 1), TopicInfo { name, racks: vec![Vec::new(); *count as usize] })
    }))
}

pub(super) fn tp(topic: u128, partition: u32) -> TopicPartition {
    TopicPartition::new(TopicId::from_u128(topic), PartitionId::new(partition))
}

pub(super) fn group() -> GroupId {
    GroupId::new("g").unwrap()
}

pub(super) fn id(number: usize) -> MemberId {
    MemberId::new(format!("m{number}")).unwrap()
}

pub(super) fn beat(number: usize, epoch: i32) -> Heartbeat {
    Heartbeat {
        group: group(),
        member: id(number),
        epoch: MemberEpoch::new(epoch),
        number: 0,
        instance: None,
        rack: None,
        rebalance_timeout: None,
        subscription: SubscriptionChange::default(),
        assignor: None,
        owned: None,
        client_id: "c".to_owned(),
        client_host: "h".to_owned(),
        viewer: None,
        hold: Hold::Never,
    }
}

pub(super) fn joining(number: usize) -> Heartbeat {
    let topics = ["topic-0", "topic-1"].map(str::to_owned).into();
    let subscription = SubscriptionChange::from(Subscription { topics, pattern: String::new() });
    Heartbeat { subscription, owned: Some(BTreeSet::new()), ..beat(number, 0) }
}

fn commit_of(partition: TopicPartition, offset: i64, metadata: &str) -> OffsetCommit {
    let offset = Offset::new(offset);
    let leader_epoch = LeaderEpoch::new(3);
    OffsetCommit { partition, offset, leader_epoch, metadata: metadata.to_owned() }
}

fn replayed(log: &InMemoryLog) -> GroupShard {
    let mut shard = GroupShard::new(GroupConfig::default());
    log.replay(&mut shard);
    shard
}

impl World {
    pub(super) fn new() -> Self {
        let mut world = Self {
            shard: GroupShard::new(GroupConfig::default()),
            log: InMemoryLog::default(),
            now: Now::new(Duration::ZERO, TimestampMs::new(1_000_000)),
            topics: topics(&[6, 0]),
            config: GroupConfig::default(),
            requests_sent: 0,
        };
        world.load();
        world
    }

    /// Returns a world in which two members are a large group.
    pub(super) fn batching() -> Self {
        let config = GroupConfig { batched_members_min: 2, ..GroupConfig::default() };
        let mut world = Self { config, topics: topics(&[6, 0]).with_feature_level(FeatureLevel::V0_8), ..Self::new() };
        world.load();
        world
    }

    pub(super) fn append(&mut self, write: Option<crate::Write>) {
        for record in write.iter().flat_map(|write| &write.records) {
            let transaction_of = write.as_ref().and_then(|write| write.transaction_of);
            self.shard.replay(self.log.end(), transaction_of, record).unwrap();
            self.log.push(LogEntry::Record { transaction_of, record: record.clone() });
        }
        if write.is_some() {
            self.check_replay();
        }
    }

    fn check_replay(&self) {
        let live = self.shard.groups();
        assert_eq!(replayed(&self.log).groups(), live, "the live state differs from the replayed state");
        let compacted = self.log.compacted(self.log.end());
        assert_eq!(replayed(&compacted).groups(), live, "the live state differs from that of the compacted log");
    }

    /// Moves the coordinator: a new shard replays the log.
    pub(super) fn load(&mut self) {
        self.shard = GroupShard::new(self.config.clone());
        self.log.replay(&mut self.shard);
        let effects = self.shard.loaded(self.now, LeaderEpoch::FIRST, &self.topics);
        self.append(effects.write);
    }

    pub(super) fn ask(&mut self, request: Request) -> Result<Response, Error> {
        self.requests_sent += 1;
        let effects = self.shard.handle(self.now, RequestId(self.requests_sent), request);
        self.append(effects.write);
        let [(request_id, reply)] = <[_; 1]>::try_from(effects.replies).unwrap();
        assert_eq!(request_id, RequestId(self.requests_sent));
        reply
    }

    pub(super) fn beat(&mut self, beat: Heartbeat) -> Result<HeartbeatReply, Error> {
        match self.ask(Request::Heartbeat(beat))? {
            Response::Heartbeat(response) => Ok(response),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn pass(&mut self, time: Duration) {
        self.now.elapsed += time;
        self.now.wall = TimestampMs::new(self.now.wall.get() + time.as_millis() as i64);
        if self.shard.next_timer().is_some_and(|at| at <= self.now.elapsed) {
            let effects = self.shard.on_time(self.now);
            self.append(effects.write);
        }
    }

    fn mark(&mut self, producer: ProducerIdentity, commit: bool) {
        let marker = EndMarker { producer, commit };
        self.shard.replay_marker(self.log.end(), marker);
        self.log.push(LogEntry::Marker(marker));
        self.check_replay();
    }

    fn commit(&mut self, member: Option<(MemberId, i32)>, tps: &[TopicPartition], offset: i64) -> Result<(), Error> {
        self.commit_as(member, tps, offset, None)
    }

    fn commit_as(
        &mut self,
        member: Option<(MemberId, i32)>,
        tps: &[TopicPartition],
        offset: i64,
        transaction: Option<ProducerIdentity>,
    ) -> Result<(), Error> {
        let one = |partition: &TopicPartition| commit_of(*partition, offset, "why");
        let request = Request::CommitOffsets {
            group: group(),
            member: member.map(|(id, epoch)| (id, MemberEpoch::new(epoch))),
            instance: None,
            offsets: tps.iter().map(one).collect(),
            transaction: transaction.map(|producer| OffsetsInTransaction { producer, connection: None }),
        };
        match self.ask(request)? {
            Response::Committed(results) => results.into_iter().try_for_each(|(_, result)| result),
            other => panic!("{other:?}"),
        }
    }

    fn committed(&mut self, partition: TopicPartition, require_stable: bool) -> Option<Option<i64>> {
        let partitions = Some(vec![partition]);
        let request = Request::FetchOffsets { group: group(), partitions, require_stable, member: None };
        match self.ask(request).unwrap() {
            Response::Offsets { found, .. } => found[0].1.clone().ok().map(|it| it.map(|it| it.offset.get())),
            other => panic!("{other:?}"),
        }
    }
}

/// A member that behaves like a client: it gives up revoked partitions and confirms that with its next heartbeat.
struct Client {
    number: usize,
    epoch: i32,
    owned: BTreeSet<TopicPartition>,
    heartbeats: u64,
    /// The last heartbeat that was sent. A later one may arrive before it.
    last: Option<Heartbeat>,
}

impl Client {
    fn join(world: &mut World, number: usize) -> Self {
        let response = world.beat(Heartbeat { number: 1, ..joining(number) }).unwrap();
        let epoch = response.epoch.get();
        let owned = response.assignment.unwrap();
        Self { number, epoch, owned, heartbeats: 1, last: None }
    }

    fn next_beat(&mut self) -> Heartbeat {
        self.heartbeats += 1;
        let next =
            Heartbeat { number: self.heartbeats, owned: Some(self.owned.clone()), ..beat(self.number, self.epoch) };
        self.last = Some(next.clone());
        next
    }

    fn beat(&mut self, world: &mut World) -> Result<(), Error> {
        let response = world.beat(self.next_beat())?;
        self.epoch = response.epoch.get();
        self.owned = response.assignment.unwrap();
        Ok(())
    }
}

fn settle(world: &mut World, clients: &mut [&mut Client]) {
    for _ in 0..4 {
        clients.iter_mut().for_each(|client| client.beat(world).unwrap());
    }
}

#[test]
fn p5_a_partition_is_reassigned_only_after_its_owner_gave_it_up() {
    let mut world = World::new();
    let mut one = Client::join(&mut world, 1);
    assert_eq!(one.owned.len(), 6);
    let mut two = Client::join(&mut world, 2);
    assert_eq!(two.owned.len(), 0, "the first member still owns all partitions");
    two.beat(&mut world).unwrap();
    assert_eq!(two.owned.len(), 0);
    one.beat(&mut world).unwrap();
    assert_eq!(one.owned.len(), 3, "the member is told to give up half");
    two.beat(&mut world).unwrap();
    assert_eq!(two.owned.len(), 0, "the first member has not confirmed that it gave them up");
    one.beat(&mut world).unwrap();
    two.beat(&mut world).unwrap();
    assert_eq!((one.owned.len(), two.owned.len()), (3, 3));
    assert!(one.owned.is_disjoint(&two.owned));
    assert_eq!(one.epoch, two.epoch);
}

#[test]
fn partitions_of_a_dead_member_move_after_its_session_timeout_and_of_a_leaving_one_at_once() {
    let mut world = World::new();
    let mut one = Client::join(&mut world, 1);
    let mut two = Client::join(&mut world, 2);
    settle(&mut world, &mut [&mut one, &mut two]);
    for _ in 0..9 {
        world.pass(Duration::from_secs(1));
        one.beat(&mut world).unwrap();
        assert_eq!(one.owned.len(), 3);
    }
    world.pass(Duration::from_secs(1));
    one.beat(&mut world).unwrap();
    assert_eq!(one.owned.len(), 6);
    let fenced = two.beat(&mut world);
    assert_eq!(fenced.unwrap_err().code(), ErrorCode::UnknownMemberId);
    let mut three = Client::join(&mut world, 3);
    settle(&mut world, &mut [&mut one, &mut three]);
    world.beat(beat(1, -1)).unwrap();
    three.beat(&mut world).unwrap();
    assert_eq!(three.owned.len(), 6);
}

#[test]
fn a_member_that_keeps_revoked_partitions_is_removed_after_its_rebalance_timeout() {
    let mut world = World::new();
    let slow = Heartbeat { rebalance_timeout: Some(Duration::from_secs(30)), ..joining(1) };
    let mut one = world.beat(slow).unwrap();
    let held = one.assignment.clone().unwrap();
    let mut two = Client::join(&mut world, 2);
    for second in 0..31 {
        two.beat(&mut world).unwrap();
        match world.beat(Heartbeat { owned: Some(held.clone()), ..beat(1, one.epoch.get()) }) {
            Ok(response) => one = response,
            Err(error) => {
                assert!(second >= 29, "{second}: {error}");
                break;
            }
        }
        world.pass(Duration::from_secs(1));
    }
    two.beat(&mut world).unwrap();
    assert_eq!(two.owned.len(), 6);
}

#[test]
fn a_static_member_that_returns_in_time_gets_its_partitions_back_and_no_others_move() {
    let mut world = World::new();
    let instance = |name: &str| Some(InstanceId::new(name).unwrap());
    let first = world.beat(Heartbeat { instance: instance("a"), ..joining(1) }).unwrap();
    let mut two = Client::join(&mut world, 2);
    let epoch = first.epoch.get();
    let owned = first.assignment.unwrap();
    let mut one = Client { number: 1, epoch, owned, heartbeats: 0, last: None };
    settle(&mut world, &mut [&mut one, &mut two]);
    let other = world.beat(Heartbeat { instance: instance("a"), ..joining(9) });
    assert_eq!(other.unwrap_err().code(), ErrorCode::UnreleasedInstanceId);
    let had = one.owned.clone();
    let others = two.owned.clone();
    let epoch = two.epoch;
    world.beat(Heartbeat { instance: instance("a"), ..beat(1, -2) }).unwrap();
    world.pass(Duration::from_secs(8));
    two.beat(&mut world).unwrap();
    let back = world.beat(Heartbeat { instance: instance("a"), ..joining(3) }).unwrap();
    assert_eq!(
        (back.assignment.unwrap(), back.epoch.get()),
        (had, epoch),
        "the member gets its own partitions, without a new epoch"
    );
    two.beat(&mut world).unwrap();
    assert_eq!((two.owned.clone(), two.epoch), (others, epoch));
    // A static member that does not return in time loses its partitions.
    world.beat(Heartbeat { instance: instance("a"), ..beat(3, -2) }).unwrap();
    for _ in 0..2 {
        world.pass(Duration::from_secs(6));
        two.beat(&mut world).unwrap();
    }
    assert_eq!(two.owned.len(), 6);
}

#[test]
fn a_member_that_joins_again_enters_the_group_epoch_although_its_target_has_shrunk() {
    for is_static in [false, true] {
        let mut world = World::new();
        let instance = is_static.then(|| InstanceId::new("a").unwrap());
        world.beat(Heartbeat { instance: instance.clone(), ..joining(1) }).unwrap();
        if is_static {
            world.beat(Heartbeat { instance: instance.clone(), ..beat(1, -2) }).unwrap();
        }
        let mut two = Client::join(&mut world, 2);
        let number = if is_static { 3 } else { 1 };
        let back = world.beat(Heartbeat { instance, ..joining(number) }).unwrap();
        two.beat(&mut world).unwrap();
        assert_eq!((back.epoch.get(), back.assignment.unwrap().len(), two.owned.len()), (two.epoch, 3, 3));
    }
}

#[test]
fn a_replaced_static_member_is_fenced() {
    let mut world = World::new();
    let instance = |name: &str| Some(InstanceId::new(name).unwrap());
    let first = world.beat(Heartbeat { instance: instance("a"), ..joining(1) }).unwrap();
    world.beat(Heartbeat { instance: instance("a"), ..beat(1, -2) }).unwrap();
    world.beat(Heartbeat { instance: instance("a"), ..joining(2) }).unwrap();
    for epoch in [first.epoch.get(), -1, -2] {
        let fenced = world.beat(Heartbeat { instance: instance("a"), ..beat(1, epoch) });
        assert_eq!(fenced.unwrap_err().code(), ErrorCode::FencedInstanceId, "epoch {epoch}");
    }
    let committed = world.ask(Request::CommitOffsets {
        group: group(),
        member: Some((id(1), first.epoch)),
        instance: instance("a"),
        offsets: vec![commit_of(tp(1, 0), 4, "")],
        transaction: None,
    });
    assert_eq!(committed.unwrap_err().code(), ErrorCode::FencedInstanceId);
    let outsider = world.beat(Heartbeat { instance: instance("b"), ..beat(1, first.epoch.get()) });
    assert_eq!(outsider.unwrap_err().code(), ErrorCode::UnknownMemberId, "no other member has this instance id");
}

#[test]
fn fetching_offsets_is_fenced_like_committing_them() {
    let mut world = World::new();
    let mut one = Client::join(&mut world, 1);
    let old = one.epoch;
    let mut two = Client::join(&mut world, 2);
    settle(&mut world, &mut [&mut one, &mut two]);
    let kept = *one.owned.first().unwrap();
    let new = *two.owned.first().unwrap();
    let mut fetch = |number: usize, epoch: i32, partitions: &[TopicPartition]| {
        let member = Some((id(number), MemberEpoch::new(epoch)));
        let partitions = (!partitions.is_empty()).then(|| partitions.to_vec());
        let asked = Request::FetchOffsets { group: group(), partitions, require_stable: false, member };
        world.ask(asked).map(drop).map_err(|error| error.code())
    };
    assert_eq!(fetch(1, one.epoch, &[kept]), Ok(()));
    assert_eq!(fetch(1, old, &[kept]), Ok(()), "the member has owned the partition since the older epoch");
    assert_eq!(fetch(1, old, &[new]), Err(ErrorCode::StaleMemberEpoch));
    assert_eq!(fetch(1, one.epoch + 1, &[kept]), Err(ErrorCode::FencedMemberEpoch));
    assert_eq!(fetch(7, one.epoch, &[kept]), Err(ErrorCode::UnknownMemberId));
    // Here an empty list asks for all partitions.
    assert_eq!(fetch(1, one.epoch, &[]), Ok(()));
    assert_eq!(fetch(1, old, &[]), Err(ErrorCode::StaleMemberEpoch));
}

#[test]
fn a_request_for_the_offsets_of_no_partition_returns_none_and_not_those_of_all() {
    let mut world = World::new();
    world.commit(None, &[tp(1, 0)], 5).unwrap();
    let mut count = |partitions| {
        let request = Request::FetchOffsets { group: group(), partitions, require_stable: false, member: None };
        let Ok(Response::Offsets { found, .. }) = world.ask(request) else { panic!() };
        found.len()
    };
    assert_eq!((count(None), count(Some(Vec::new()))), (1, 0));
}

#[test]
fn offsets_that_can_not_be_committed_do_not_prevent_the_others_of_the_request() {
    let mut world = World::new();
    let long = "x".repeat(4097);
    let offsets = [(tp(9, 0), ""), (tp(1, 0), "why"), (tp(1, 6), ""), (tp(1, 1), long.as_str())];
    let asked = Request::CommitOffsets {
        group: group(),
        member: None,
        instance: None,
        offsets: offsets.iter().map(|(tp, metadata)| commit_of(*tp, 4, metadata)).collect(),
        transaction: None,
    };
    let Ok(Response::Committed(results)) = world.ask(asked) else { panic!() };
    let codes: Vec<_> = results.iter().map(|(_, result)| result.as_ref().err().map(Error::code)).collect();
    let unknown = ErrorCode::UnknownTopicId;
    let none = ErrorCode::UnknownPartition;
    assert_eq!(codes, [Some(unknown), None, Some(none), Some(ErrorCode::OffsetMetadataTooLarge)]);
    assert!(
        results.iter().map(|(tp, _)| *tp).eq(offsets.map(|(tp, _)| tp)),
        "one result for each partition, in the order of the request"
    );
    assert_eq!(world.committed(tp(1, 0), false), Some(Some(4)));
    assert_eq!(world.committed(tp(1, 1), false), Some(None));
}

#[test]
fn members_have_a_whole_session_after_the_coordinator_has_moved() {
    let mut world = World::new();
    let mut one = Client::join(&mut world, 1);
    world.pass(Duration::from_secs(9));
    world.load();
    world.pass(Duration::from_secs(9));
    one.beat(&mut world).unwrap();
    assert_eq!(one.owned.len(), 6);
}

#[test]
fn a_heartbeat_whose_response_was_lost_can_be_repeated_and_older_ones_are_fenced() {
    let mut world = World::new();
    let mut one = Client::join(&mut world, 1);
    let before = one.epoch;
    let mut two = Client::join(&mut world, 2);
    settle(&mut world, &mut [&mut one, &mut two]);
    let repeated = world.beat(Heartbeat { owned: Some(one.owned.clone()), ..beat(1, before) });
    assert_eq!(repeated.unwrap().epoch.get(), one.epoch);
    let more = world.beat(Heartbeat { owned: Some(two.owned.clone()), ..beat(1, before) });
    assert_eq!(more.unwrap_err().code(), ErrorCode::FencedMemberEpoch);
    let future = world.beat(beat(1, one.epoch + 5));
    assert_eq!(future.unwrap_err().code(), ErrorCode::FencedMemberEpoch);
}

#[test]
fn p5_an_outdated_heartbeat_does_not_give_up_partitions_assigned_since() {
    let mut world = World::new();
    let numbered = |number: u64, beat: Heartbeat| Heartbeat { number, ..beat };
    let joined = world.beat(numbered(1, joining(1))).unwrap();
    let all = joined.assignment.unwrap();
    let epoch = joined.epoch.get();
    // Heartbeat 2 says that the member owns nothing yet, and is delayed. Heartbeat 3, which says that it owns
    // everything, arrives first.
    let late = numbered(2, Heartbeat { owned: Some(BTreeSet::new()), ..beat(1, epoch) });
    world.beat(numbered(3, Heartbeat { owned: Some(all.clone()), ..beat(1, epoch) })).unwrap();
    let mut two = Client::join(&mut world, 2);
    let told = world.beat(numbered(4, beat(1, epoch))).unwrap();
    assert_eq!(told.assignment.unwrap().len(), 3, "the member must give up half of its partitions");
    for overtaken in [late, numbered(4, Heartbeat { owned: Some(BTreeSet::new()), ..beat(1, epoch) })] {
        let rejected = world.beat(overtaken).unwrap_err();
        assert!(rejected.code().is_retriable(), "{rejected}");
    }
    let leaving = world.beat(numbered(3, beat(1, -1)));
    assert!(matches!(leaving, Err(Error::OutdatedHeartbeat { .. })), "the member has joined again since");
    two.beat(&mut world).unwrap();
    assert_eq!(two.owned.len(), 0, "the outdated heartbeats must not free any partition");
    world
        .beat(numbered(0, Heartbeat { owned: Some(all), ..beat(1, epoch) }))
        .expect("without a number, it is not checked");
    // Heartbeat numbers are forgotten when the member leaves, and when the coordinator moves.
    world.beat(numbered(5, beat(1, -1))).unwrap();
    assert!(!world.shard.heartbeat_numbers[&group()].contains_key(&id(1)));
    world.beat(numbered(1, joining(1))).unwrap();
    world.load();
    assert!(world.shard.heartbeat_numbers.is_empty());
}

#[test]
fn new_partitions_and_new_topics_that_match_a_subscription_are_assigned() {
    let mut world = World::new();
    let subscription =
        SubscriptionChange::from(Subscription { topics: BTreeSet::new(), pattern: "topic-[02]".to_owned() });
    let mut one = world.beat(Heartbeat { subscription, ..joining(1) }).unwrap();
    assert_eq!(one.assignment.as_ref().unwrap().len(), 6);
    world.topics = topics(&[8, 5, 2]);
    let effects = world.shard.on_topics(world.now, &world.topics.clone());
    world.append(effects.write);
    one = world.beat(beat(1, one.epoch.get())).unwrap();
    assert_eq!(one.assignment.unwrap().len(), 10, "8 partitions of topic-0 and 2 of topic-2, none of topic-1");
    let bad = SubscriptionChange::from(Subscription { topics: BTreeSet::new(), pattern: "[".to_owned() });
    let rejected = world.beat(Heartbeat { subscription: bad, ..joining(2) });
    assert_eq!(rejected.unwrap_err().code(), ErrorCode::InvalidRegularExpression);
}

/// Allows alice to see the topics with these numbers, and nothing else.
fn alice_sees(numbers: &[usize]) -> Arc<AclIndex> {
    let acl = |number: &usize| Acl {
        resource_type: ResourceType::Topic,
        name: format!("topic-{number}"),
        pattern_type: PatternType::Literal,
        principal: Principal::user("alice"),
        host: "10.0.0.1".to_owned(),
        operation: Operation::Describe,
        permission: Permission::Allow,
    };
    let acls: Vec<Acl> = numbers.iter().map(acl).collect();
    Arc::new(AclIndex::new(&acls, [Principal::user("admin")], false))
}

#[test]
fn a_pattern_matches_only_topics_that_the_member_may_see() {
    let mut world = World::new();
    let change = |world: &mut World, seen: &[usize]| {
        world.topics = topics(&[1, 1, 1]).with_acls(Some(alice_sees(seen)));
        let effects = world.shard.on_topics(world.now, &world.topics.clone());
        world.append(effects.write);
    };
    let target = |world: &World, number: usize| -> Vec<TopicPartition> {
        world.shard.groups()[&group()].group.target_of(&id(number)).into_iter().collect()
    };
    change(&mut world, &[1]);
    let by_pattern = Subscription { topics: BTreeSet::new(), pattern: "topic-.*".to_owned() };
    let alice = ClientIdentity { principal: Principal::user("alice"), address: Some([10, 0, 0, 1].into()) };
    let joining = Heartbeat { subscription: by_pattern.into(), viewer: Some(alice), ..joining(1) };
    let joined = world.beat(joining.clone()).unwrap();
    assert_eq!(joined.assignment, Some(BTreeSet::from([tp(2, 0)])));
    world.load();
    assert_eq!(target(&world, 1), [tp(2, 0)], "the next coordinator knows whose permissions count");

    change(&mut world, &[1, 2]);
    assert_eq!(target(&world, 1), [tp(2, 0), tp(3, 0)]);
    change(&mut world, &[2]);
    assert_eq!(target(&world, 1), [tp(3, 0)]);

    // A node may see all topics.
    world.beat(beat(1, -1)).unwrap();
    world.beat(Heartbeat { viewer: None, ..joining }).unwrap();
    assert_eq!(target(&world, 1), [tp(1, 0), tp(2, 0), tp(3, 0)]);
}

#[test]
fn partitions_added_after_the_group_began_to_read_are_reported_as_added_later() {
    let mut world = World::new();
    let grow = |world: &mut World, counts: &[u32]| {
        world.topics = topics(counts);
        let effects = world.shard.on_topics(world.now, &world.topics.clone());
        world.append(effects.write);
    };
    let added = |world: &mut World| -> Vec<(u128, u32)> {
        let all = world
            .topics
            .iter()
            .flat_map(|(id, topic)| (0..topic.partitions()).map(move |p| TopicPartition::new(id, PartitionId::new(p))));
        let partitions = Some(all.collect());
        let request = Request::FetchOffsets { group: group(), partitions, require_stable: false, member: None };
        let Ok(Response::Offsets { added_later, .. }) = world.ask(request) else { panic!() };
        added_later.iter().map(|added| (u128::from_be_bytes(*added.topic.as_bytes()), added.partition.get())).collect()
    };
    grow(&mut world, &[2]);
    let by_pattern = Subscription { topics: BTreeSet::new(), pattern: "topic-.*".to_owned() };
    let one = world.beat(Heartbeat { subscription: by_pattern.into(), ..joining(1) }).unwrap();
    assert_eq!(added(&mut world), [], "the topic had these partitions when the group began to read it");
    grow(&mut world, &[4]);
    assert_eq!(added(&mut world), [(1, 2), (1, 3)]);
    grow(&mut world, &[4, 1]);
    assert_eq!(added(&mut world), [(1, 2), (1, 3), (2, 0)], "the topic did not exist when the group subscribed");
    // The topic grows while the group has no members and the coordinator moves.
    world.beat(beat(1, -1)).unwrap();
    world.topics = topics(&[5, 1]);
    world.load();
    world.beat(joining(2)).unwrap();
    assert_eq!(added(&mut world), [(1, 2), (1, 3), (1, 4), (2, 0)]);
    assert!(one.epoch.get() > 0);
}

/// One topic, with each partition in one rack.
fn topics_in(racks: &[&str]) -> Topics {
    let racks = racks.iter().map(|rack| vec![(*rack).into()]).collect();
    Topics::new([(TopicId::from_u128(1), TopicInfo { name: TopicName::new("topic-0").unwrap(), racks })])
}

#[test]
fn a_rack_change_makes_a_new_target_only_if_more_partitions_can_be_read_locally() {
    let mut world = World::new();
    let change = |world: &mut World, racks: &[&str]| {
        world.topics = topics_in(racks);
        let effects = world.shard.on_topics(world.now, &world.topics.clone());
        let is_written = effects.write.is_some();
        world.append(effects.write);
        is_written
    };
    change(&mut world, &["x", "y", "x", "y"]);
    for (number, rack) in [(1, "x"), (2, "y")] {
        world.beat(Heartbeat { rack: Some(rack.to_owned()), ..joining(number) }).unwrap();
    }
    let target = |world: &World, number: usize| -> Vec<u32> {
        let target = world.shard.groups()[&group()].group.target_of(&id(number));
        target.iter().map(|tp| tp.partition.get()).collect()
    };
    assert_eq!((target(&world, 1), target(&world, 2)), (vec![0, 2], vec![1, 3]));
    assert!(!change(&mut world, &["x", "y", "z", "y"]), "no member is in the new rack");
    world.load();
    assert!(change(&mut world, &["y", "x", "x", "y"]));
    assert_eq!((target(&world, 1), target(&world, 2)), (vec![1, 2], vec![0, 3]));
    // The member moves to rack z, where no replica is. That makes no better target possible.
    let epoch = |world: &World| world.shard.groups()[&group()].group.epoch;
    let before = epoch(&world);
    world.beat(Heartbeat { rack: Some("z".to_owned()), ..joining(1) }).unwrap();
    assert_eq!(epoch(&world), before);
    world.beat(Heartbeat { rack: Some("y".to_owned()), ..joining(1) }).unwrap();
    world.beat(Heartbeat { rack: Some("x".to_owned()), ..joining(2) }).unwrap();
    assert_eq!((target(&world, 1), target(&world, 2)), (vec![0, 3], vec![1, 2]));
    assert!(epoch(&world) > before);
}

#[test]
fn a_commit_in_an_older_epoch_is_taken_for_partitions_held_since_then() {
    let mut world = World::new();
    let mut one = Client::join(&mut world, 1);
    let old = one.epoch;
    let mut two = Client::join(&mut world, 2);
    settle(&mut world, &mut [&mut one, &mut two]);
    let kept = *one.owned.first().unwrap();
    let gone = *two.owned.first().unwrap();
    assert_eq!(world.commit(Some((id(1), one.epoch)), &[kept], 5), Ok(()));
    assert_eq!(
        world.commit(Some((id(1), old)), &[kept], 6),
        Ok(()),
        "the member has owned the partition since the older epoch"
    );
    for epoch in [old, one.epoch] {
        let rejected = world.commit(Some((id(1), epoch)), &[gone], 7);
        assert_eq!(rejected.unwrap_err().code(), ErrorCode::FencedMemberEpoch, "the other member owns the partition");
    }
    assert_eq!(world.committed(gone, false), Some(None));
    let outsider = world.commit(Some((id(7), 1)), &[kept], 8);
    assert_eq!(outsider.unwrap_err().code(), ErrorCode::UnknownMemberId);
    assert!(
        world.commit(None, &[kept], 9).is_err(),
        "a commit without a member is rejected while the group has members"
    );
    assert_eq!(world.committed(kept, false), Some(Some(6)));
}

#[test]
fn offsets_of_a_transaction_count_only_once_it_commits() {
    let mut world = World::new();
    let one = Client::join(&mut world, 1);
    let at = *one.owned.first().unwrap();
    let producer = ProducerIdentity { id: ProducerId::new(4), epoch: ProducerEpoch::new(0) };
    let bumped = ProducerIdentity { epoch: ProducerEpoch::new(1), ..producer };
    world.commit(Some((id(1), one.epoch)), &[at], 1).unwrap();
    for (commit, offset, expected) in [(false, 10, 1), (true, 20, 20)] {
        world.commit_as(Some((id(1), one.epoch)), &[at], offset, Some(producer)).unwrap();
        assert_eq!(world.committed(at, false), Some(Some(1)), "the transaction has not committed yet");
        assert_eq!(world.committed(at, true), None, "unstable");
        world.load();
        assert_eq!(world.committed(at, true), None, "still unstable after the coordinator has moved (T36)");
        world.mark(bumped, commit);
        assert_eq!(world.committed(at, true), Some(Some(expected)));
    }
}

#[test]
fn a_first_commit_in_a_transaction_notices_a_partition_that_is_added_during_a_failover() {
    let mut world = World::new();
    world.topics = topics(&[6]).with_feature_level(highwater_types::FeatureLevel::V0_8);
    world.load();
    let producer = ProducerIdentity { id: ProducerId::new(4), epoch: ProducerEpoch::FIRST };
    world.commit_as(None, &[tp(1, 0)], 10, Some(producer)).unwrap();
    world.mark(producer, true);
    world.pass(Duration::ZERO);
    world.topics = topics(&[7]).with_feature_level(highwater_types::FeatureLevel::V0_8);
    world.load();
    assert_eq!([5, 6].map(|index| world.shard.groups.copy_of(&group()).was_added_later(&tp(1, index))), [false, true]);
}

#[test]
fn a_later_commit_wins_over_one_of_a_transaction_that_commits_after_it() {
    let mut world = World::new();
    let one = Client::join(&mut world, 1);
    let at = *one.owned.first().unwrap();
    let producer = ProducerIdentity { id: ProducerId::new(4), epoch: ProducerEpoch::new(0) };
    world.commit_as(Some((id(1), one.epoch)), &[at], 10, Some(producer)).unwrap();
    world.commit(Some((id(1), one.epoch)), &[at], 12).unwrap();
    world.mark(producer, true);
    assert_eq!(world.committed(at, true), Some(Some(12)));
}

/// Transactions A and B commit offsets 10 and 20 for the same partition. A's record is the earlier one.
#[test]
fn of_two_transactions_the_offset_that_is_later_in_the_log_wins_whichever_ends_first() {
    let producer = |id| ProducerIdentity { id: ProducerId::new(id), epoch: ProducerEpoch::new(0) };
    let a = producer(4);
    let b = producer(5);
    for (order, b_commits, expected) in
        [([b, a], true, 20), ([a, b], true, 20), ([b, a], false, 10), ([a, b], false, 10)]
    {
        let mut world = World::new();
        world.commit_as(None, &[tp(1, 0)], 10, Some(a)).unwrap();
        world.commit_as(None, &[tp(1, 0)], 20, Some(b)).unwrap();
        order.iter().for_each(|ended| world.mark(*ended, *ended == a || b_commits));
        assert_eq!(world.committed(tp(1, 0), true), Some(Some(expected)), "{order:?}");
        world.log = world.log.compacted(world.log.end());
        world.load();
        assert_eq!(world.committed(tp(1, 0), true), Some(Some(expected)), "{order:?}, after a restart");
    }
}

#[derive(Debug, Clone)]
enum OffsetStep {
    Commit {
        partition: u32,
        producer: Option<i64>,
    },
    End {
        producer: i64,
        commit: bool,
    },
    Delete {
        partition: u32,
    },
    /// Compacts the log up to this share of its length, in percent.
    Compact(i64),
    Move,
    Days(u64),
}

fn offset_step() -> impl Strategy<Value = OffsetStep> {
    let partition = 0..3_u32;
    let producer = 1..4_i64;
    prop_oneof![
        6 => (partition.clone(), proptest::option::weighted(0.8, producer.clone()))
            .prop_map(|(partition, producer)| OffsetStep::Commit { partition, producer }),
        3 => (producer, proptest::bool::weighted(0.7))
            .prop_map(|(producer, commit)| OffsetStep::End { producer, commit }),
        1 => partition.prop_map(|partition| OffsetStep::Delete { partition }),
        2 => (0..=100_i64).prop_map(OffsetStep::Compact),
        1 => Just(OffsetStep::Move),
        1 => (1..5_u64).prop_map(OffsetStep::Days),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    /// After each step the live state is compared with the state that the log gives, before and after compaction (T39,
    /// T55).
    #[test]
    fn offsets_are_what_the_compacted_log_gives(steps in proptest::collection::vec(offset_step(), 1..60)) {
        let mut world = World::new();
        let mut offset = 0;
        for step in steps {
            match step {
                OffsetStep::Commit { partition, producer } => {
                    offset += 1;
                    let producer = producer
                        .map(|id| ProducerIdentity { id: ProducerId::new(id), epoch: ProducerEpoch::new(0) });
                    world.commit_as(None, &[tp(1, partition)], offset, producer).unwrap();
                }
                OffsetStep::End { producer, commit } => {
                    let producer = ProducerIdentity { id: ProducerId::new(producer), epoch: ProducerEpoch::new(0) };
                    world.mark(producer, commit);
                }
                // The group may not exist.
                OffsetStep::Delete { partition } => {
                    let _ = world.ask(Request::DeleteOffsets { group: group(), partitions: vec![tp(1, partition)] });
                }
                OffsetStep::Compact(percent) => {
                    world.log = world.log.compacted(Offset::new(world.log.end().get() * percent / 100));
                    world.check_replay();
                }
                OffsetStep::Move => world.load(),
                OffsetStep::Days(days) => world.pass(Duration::from_secs(days * 24 * 3600)),
            }
        }
    }
}

#[test]
fn a_heartbeat_repeated_after_a_lost_response_gets_the_same_response() {
    let mut world = World::new();
    let mut one = Client::join(&mut world, 1);
    let mut two = Client::join(&mut world, 2);
    one.beat(&mut world).unwrap();
    two.beat(&mut world).unwrap();
    // The member gives up partitions and enters the next epoch, but the response that says so is lost.
    let before = one.epoch;
    let lost = world.beat(Heartbeat { owned: Some(one.owned.clone()), ..beat(1, before) }).unwrap();
    assert!(lost.epoch.get() > before);
    let again = world.beat(beat(1, before)).unwrap();
    assert_eq!((again.epoch, again.assignment), (lost.epoch, lost.assignment));
}

#[test]
fn offsets_of_an_empty_group_expire_but_not_those_of_an_open_transaction() {
    let mut world = World::new();
    world.shard.config.offsets_retention = Some(IDLE_TIME_MIN);
    let one = Client::join(&mut world, 1);
    let at: Vec<_> = one.owned.iter().copied().collect();
    world.commit(Some((id(1), one.epoch)), &at, 1).unwrap();
    let producer = ProducerIdentity { id: ProducerId::new(4), epoch: ProducerEpoch::new(0) };
    world.commit_as(Some((id(1), one.epoch)), &at[..1], 2, Some(producer)).unwrap();
    world.beat(beat(1, -1)).unwrap();
    let day = Duration::from_secs(24 * 3600);
    world.pass(day * 6);
    assert_eq!(world.committed(at[1], false), Some(Some(1)));
    world.now.wall_error = day * 2;
    world.pass(day * 2);
    assert_eq!(world.committed(at[1], false), Some(Some(1)), "the clock may be two days ahead");
    world.pass(day * 2);
    assert_eq!(world.committed(at[1], false), Some(None));
    assert_eq!(world.committed(at[0], false), Some(Some(1)));
    world.mark(producer, false);
    world.pass(day);
    assert!(world.shard.groups().is_empty(), "the group is removed completely");
}

#[test]
fn groups_are_listed_described_and_deleted() {
    let mut world = World::new();
    assert_eq!(world.ask(Request::DescribeGroup(group())).unwrap_err().code(), ErrorCode::GroupIdNotFound);
    let one = Client::join(&mut world, 1);
    let Ok(Response::Group(found)) = world.ask(Request::DescribeGroup(group())) else { panic!() };
    assert_eq!((found.listed.state, found.members.len(), found.assignor.as_str()), ("Stable", 1, "uniform"));
    let Ok(Response::Counted(counts)) = world.ask(Request::CountGroups) else { panic!() };
    assert_eq!((counts.by_state, counts.members), (BTreeMap::from([("Stable", 1)]), 1));
    assert_eq!(counts.epochs, u64::try_from(found.epoch).unwrap());
    world.commit(Some((id(1), one.epoch)), &[tp(1, 0)], 4).unwrap();
    assert_eq!(world.ask(Request::DeleteGroup(group())).unwrap_err().code(), ErrorCode::NonEmptyGroup);
    let subscribed = world.ask(Request::DeleteOffsets { group: group(), partitions: vec![tp(1, 0)] });
    assert_eq!(subscribed.unwrap_err().code(), ErrorCode::GroupSubscribedToTopic);
    world.beat(beat(1, -1)).unwrap();
    let Ok(Response::Groups(listed)) = world.ask(Request::ListGroups) else { panic!() };
    let kind = GroupKind::Consumer;
    let protocol_type = "consumer".to_owned();
    assert_eq!(listed, [ListedGroup { group: group(), kind, state: "Empty", protocol_type }]);
    world.ask(Request::DeleteGroup(group())).unwrap();
    assert!(world.shard.groups().is_empty());
}

#[test]
fn progress_covers_committed_and_held_partitions_and_all_that_an_empty_group_has_read() {
    let mut world = World::new();
    let progress = |world: &mut World, of: Option<GroupId>| match world.ask(Request::DescribeProgress(of)) {
        Ok(Response::Progress(found)) => {
            let all = found.into_iter().flat_map(|group| group.partitions);
            let one = |(tp, partition): (TopicPartition, PartitionProgress)| {
                (tp, partition.committed.map(|committed| committed.offset.get()), partition.member.is_some())
            };
            Ok(all.map(one).collect::<Vec<_>>())
        }
        Ok(other) => panic!("{other:?}"),
        Err(error) => Err(error.code()),
    };
    assert_eq!(progress(&mut world, Some(group())), Err(ErrorCode::GroupIdNotFound));
    assert_eq!(progress(&mut world, None), Ok(vec![]));

    let member = Client::join(&mut world, 1);
    let Ok(Response::Progress(found)) = world.ask(Request::DescribeProgress(None)) else { panic!() };
    assert_eq!((found[0].state, found[0].members.keys().collect::<Vec<_>>()), ("Stable", vec![&id(1)]));
    let held: Vec<_> = (0..6).map(|partition| (tp(1, partition), None, true)).collect();
    assert_eq!(progress(&mut world, Some(group())), Ok(held), "no offset is committed yet");
    world.commit(Some((id(1), member.epoch)), &[tp(1, 2)], 7).unwrap();
    // Some Kafka clients commit -1 to say that there is no offset.
    world.commit(Some((id(1), member.epoch)), &[tp(1, 3)], -1).unwrap();
    world.beat(beat(1, -1)).unwrap();
    let left: Vec<_> = (0..6).map(|partition| (tp(1, partition), (partition == 2).then_some(7), false)).collect();
    assert_eq!(progress(&mut world, None), Ok(left), "the next member will read all partitions of the topic");
}

#[test]
fn a_sample_has_all_groups_with_members_and_the_last_used_others_that_fit() {
    let mut world = World::new();
    for (name, partitions) in [("oldest", 1), ("old", 1), ("new", 1), ("large", 6), (PUBLISHER_PREFIX, 1)] {
        world.pass(Duration::from_secs(1));
        let offsets = (0..partitions).map(|partition| commit_of(tp(1, partition), 1, "")).collect();
        let group = GroupId::new(name).unwrap();
        world.ask(Request::CommitOffsets { group, member: None, instance: None, offsets, transaction: None }).unwrap();
    }
    Client::join(&mut world, 1);
    for (idle_weight_max, expected, expected_left_out) in
        [(0, "g", 4), (5, "g new old", 2), (13, "g large new old oldest", 0)]
    {
        let Ok(Response::Sample(groups, left_out)) = world.ask(Request::SampleProgress { idle_weight_max }) else {
            panic!()
        };
        let names: Vec<_> = groups.iter().map(|progress| progress.group.as_str()).collect();
        assert_eq!((names.join(" ").as_str(), left_out), (expected, expected_left_out));
    }
}

#[derive(Debug, Clone)]
enum Step {
    Join(usize),
    /// Sends a heartbeat with the partitions that the client owns.
    Beat(usize),
    /// Sends a heartbeat whose response is lost.
    ResponseLost(usize),
    /// Sends a heartbeat that arrives only after the next one.
    Outdated(usize),
    Leave(usize),
    /// The client stops without leaving the group.
    Die(usize),
    Time(u64),
    Move,
    Commit(usize),
    Grow,
}

fn step() -> impl Strategy<Value = Step> {
    let member = 0..4_usize;
    prop_oneof![
        3 => member.clone().prop_map(Step::Join),
        10 => member.clone().prop_map(Step::Beat),
        2 => member.clone().prop_map(Step::ResponseLost),
        2 => member.clone().prop_map(Step::Outdated),
        1 => member.clone().prop_map(Step::Leave),
        1 => member.clone().prop_map(Step::Die),
        2 => (1..6_000_u64).prop_map(Step::Time),
        1 => Just(Step::Move),
        3 => member.prop_map(Step::Commit),
        1 => Just(Step::Grow),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    /// P5 under everything that can happen to members and coordinators. After each append the live state is compared
    /// with the replayed state.
    #[test]
    fn p5_no_partition_has_two_owners_and_only_owners_commit(
        steps in proptest::collection::vec(step(), 1..120), is_batched: bool,
    ) {
        let mut world = if is_batched { World::batching() } else { World::new() };
        let mut clients: BTreeMap<usize, Client> = BTreeMap::new();
        // A client that joins again after it has stopped gets a new member id.
        let mut lives = 0;
        let mut size = 6;
        for step in steps {
            match step {
                Step::Join(slot) if !clients.contains_key(&slot) => {
                    lives += 1;
                    let client = Client::join(&mut world, lives);
                    clients.insert(slot, client);
                }
                Step::Beat(slot) => {
                    if let Some(client) = clients.get_mut(&slot)
                        && client.beat(&mut world).is_err()
                    {
                        clients.remove(&slot);
                    }
                }
                Step::ResponseLost(slot) => {
                    if let Some(client) = clients.get_mut(&slot)
                        && world.beat(client.next_beat()).is_err()
                    {
                        clients.remove(&slot);
                    }
                }
                Step::Outdated(slot) => {
                    let Some(client) = clients.get_mut(&slot) else { continue };
                    let Some(late) = client.last.clone() else { continue };
                    if client.beat(&mut world).is_err() {
                        clients.remove(&slot);
                        continue;
                    }
                    let is_rejected = matches!(world.beat(late), Err(Error::OutdatedHeartbeat { .. }));
                    prop_assert!(is_rejected);
                }
                Step::Leave(slot) => {
                    if let Some(client) = clients.remove(&slot) {
                        // The member may have been removed already.
                        let _ = world.beat(beat(client.number, -1));
                    }
                }
                Step::Die(slot) => _ = clients.remove(&slot),
                Step::Time(ms) => {
                    world.pass(Duration::from_millis(ms));
                    // A member that was removed learns of it with its next heartbeat or commit.
                }
                Step::Move => world.load(),
                Step::Commit(slot) => {
                    if let Some(client) = clients.get(&slot) {
                        let owned: Vec<_> = client.owned.iter().copied().collect();
                        let taken = world.commit(Some((id(client.number), client.epoch)), &owned, 1).is_ok();
                        let known = world
                            .shard
                            .groups()
                            .get(&group())
                            .is_some_and(|group| group.group.members.contains_key(&id(client.number)));
                        prop_assert_eq!(taken, known, "exactly the members can commit for their partitions");
                    }
                }
                Step::Grow => {
                    size += 1;
                    world.topics = topics(&[size, 3]).with_feature_level(world.topics.feature_level());
                    let effects = world.shard.on_topics(world.now, &world.topics.clone());
                    world.append(effects.write);
                }
                Step::Join(_) => {}
            }
            // No two members may believe that they own the same partition. Clients that the coordinator has removed do
            // not count.
            let members: BTreeSet<MemberId> =
                world.shard.groups().values().flat_map(|group| group.group.members.keys().cloned()).collect();
            let mut owners: BTreeMap<TopicPartition, usize> = BTreeMap::new();
            for client in clients.values().filter(|client| members.contains(&id(client.number))) {
                for tp in &client.owned {
                    let other = owners.insert(*tp, client.number);
                    prop_assert_eq!(other, None, "{} is also member {}'s", tp, client.number);
                }
            }
        }
        // In the end the remaining members own all partitions. If none remains, a new member must get them.
        let keep_beating = |world: &mut World, left: &mut Vec<Client>| {
            for _ in 0..6 {
                world.pass(Duration::from_millis(4_000));
                left.retain_mut(|client| client.beat(world).is_ok());
            }
        };
        let mut left: Vec<Client> = clients.into_values().collect();
        keep_beating(&mut world, &mut left);
        if left.is_empty() {
            left.push(Client::join(&mut world, lives + 1));
            keep_beating(&mut world, &mut left);
        }
        let owned: usize = left.iter().map(|client| client.owned.len()).sum();
        let all: usize = world.topics.iter().map(|(_, topic)| topic.partitions() as usize).sum();
        prop_assert_eq!(owned, all);
    }
}

#[test]
fn an_omitted_part_of_a_subscription_stays_as_it_was() {
    let mut world = World::new();
    let part = |topics: Option<&str>, pattern: Option<&str>| SubscriptionChange {
        topics: topics.map(|name| [name.to_owned()].into()),
        pattern: pattern.map(str::to_owned),
    };
    let mut subscribed = |number, epoch, subscription| {
        let beat = Heartbeat { subscription, owned: (epoch == 0).then(BTreeSet::new), ..beat(number, epoch) };
        let response = world.beat(beat).unwrap();
        let group = world.shard.groups.copy_of(&group());
        (response.epoch.get(), group.members[&id(number)].subscription.clone())
    };
    let (epoch, joined) = subscribed(1, 0, part(Some("topic-0"), None));
    assert_eq!((joined.topics.len(), joined.pattern.as_str()), (1, ""));
    let (epoch, both) = subscribed(1, epoch, part(None, Some("topic-1")));
    assert_eq!((both.topics.len(), both.pattern.as_str()), (1, "topic-1"));
    let (epoch, other) = subscribed(1, epoch, part(Some("topic-2"), None));
    assert_eq!((other.topics.first().unwrap().as_str(), other.pattern.as_str()), ("topic-2", "topic-1"));
    let (_, without) = subscribed(1, epoch, part(None, Some("")));
    assert_eq!((without.topics.len(), without.pattern.as_str()), (1, ""));
}

#[test]
fn requests_too_large_for_one_record_or_batch_are_rejected() {
    let mut world = World::new();
    let max = GroupConfig::default().classic_bytes_max;
    let whole = |topics: BTreeSet<String>| SubscriptionChange { topics: Some(topics), pattern: None };
    let names: BTreeSet<String> = (0..200).map(|n| format!("{n:0>width$}", width = max / 150)).collect();
    let rejected = world.beat(Heartbeat { subscription: whole(names.clone()), ..joining(1) }).unwrap_err();
    assert_eq!(rejected.code(), ErrorCode::RecordTooLarge);
    let epoch = world.beat(joining(1)).unwrap().epoch.get();
    let rejected = world.beat(Heartbeat { subscription: whole(names), ..beat(1, epoch) }).unwrap_err();
    assert_eq!(rejected.code(), ErrorCode::RecordTooLarge);
    let offset = OffsetCommit {
        partition: tp(0, 0),
        offset: Offset::new(1),
        leader_epoch: LeaderEpoch::NONE,
        metadata: "x".repeat(4000),
    };
    let request = Request::CommitOffsets {
        group: group(),
        member: Some((id(1), MemberEpoch::new(epoch))),
        instance: None,
        offsets: vec![offset; max / 4000],
        transaction: None,
    };
    assert_eq!(world.ask(request).unwrap_err().code(), ErrorCode::RecordTooLarge);
}

#[test]
fn a_replaced_coordinator_prolongs_no_session_beyond_that_at_its_successor() {
    let step = Duration::from_millis(100);
    let session = GroupConfig::default().session_timeout;
    let mut world = World::new();
    let epoch = world.beat(joining(1)).unwrap().epoch.get();
    // A replaced coordinator responds until it writes a record, which is never committed.
    let mut replaced = world.shard.clone();
    let mut now = world.now;
    let mut responded_at = now.elapsed;
    while replaced.handle(now, RequestId(0), Request::Heartbeat(beat(1, epoch))).write.is_none() {
        responded_at = now.elapsed;
        now.elapsed += step;
        assert!(now.elapsed < session, "the coordinator never finds out that it was replaced");
    }
    // The successor counts from the last record, and not from the end of the failover.
    let failover = Duration::from_secs(6);
    world.shard.set_last_foreign_write(world.now.elapsed);
    world.now.elapsed += failover;
    let _ = world.shard.loaded(world.now, LeaderEpoch::FIRST, &world.topics);
    world.pass(responded_at + session - failover);
    assert_eq!(world.shard.groups.copy_of(&group()).members.len(), 1);
    world.pass(step);
    assert_eq!(world.shard.groups.copy_of(&group()).members.len(), 0);
}

#[test]
fn stable_offsets_wait_for_a_write_that_a_replaced_coordinator_cannot_commit() {
    let mut world = World::new();
    for require_stable in [false, true] {
        let request = Request::FetchOffsets { group: group(), partitions: None, require_stable, member: None };
        let write = world.shard.handle(world.now, RequestId(0), request).write;
        assert_eq!(write.is_some(), require_stable);
        world.append(write);
        assert!(world.shard.groups().is_empty());
    }
}

#[test]
fn offsets_on_a_replaced_connection_do_not_join_the_next_transaction() {
    let producer = ProducerIdentity { id: ProducerId::new(7), epoch: ProducerEpoch::FIRST };
    let commit = |connection: u64, offset: i64| Request::CommitOffsets {
        group: group(),
        member: None,
        instance: None,
        offsets: vec![commit_of(tp(1, 0), offset, "")],
        transaction: Some(OffsetsInTransaction { producer, connection: Some(ConnectionNumber(connection)) }),
    };
    let mut world = World::new();
    // The request for offset 20 stalls on connection 1, and the producer repeats it on connection 2.
    for (connection, offset) in [(1, 10), (2, 20)] {
        world.ask(commit(connection, offset)).unwrap();
        world.mark(producer, true);
    }
    world.ask(commit(2, 30)).unwrap();
    assert_eq!(world.ask(commit(1, 20)), Err(Error::PossiblyLate(group())));
    world.mark(producer, true);
    assert_eq!(world.committed(tp(1, 0), false), Some(Some(30)));

    world.ask(commit(1, 40)).expect("a client that still uses the connection can retry");
    world.pass(Duration::from_secs(2 * 3600));
    assert!(world.shard.producer_connections.is_empty());
}
