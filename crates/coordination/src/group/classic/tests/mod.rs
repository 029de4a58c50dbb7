//! Tests of the classic protocol, with a shard that is driven as in the broker.

mod both_kinds;
mod effects;
mod group_bytes;
mod group_count;
mod history;
mod migration;
mod model;
mod place;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use highwater_types::*;

use super::super::*;
use crate::compacted_log::InMemoryLog;
use crate::{CoordinatorRecord, Now, RequestId, Shard, TopicInfo, Topics};

type Reply = Result<Response, Error>;

/// A shard with its log, and the requests that wait for a response.
struct World {
    shard: GroupShard,
    config: GroupConfig,
    log: Vec<CoordinatorRecord>,
    now: Now,
    topics: Topics,
    requests_sent: u64,
    waiting: BTreeSet<RequestId>,
    replies: BTreeMap<RequestId, Reply>,
}

fn group() -> GroupId {
    GroupId::new("g").unwrap()
}

fn member(name: &str) -> MemberId {
    MemberId::new(name).unwrap()
}

fn instance(name: &str) -> InstanceId {
    InstanceId::new(name).unwrap()
}

fn tp(partition: u32) -> TopicPartition {
    TopicPartition::new(TopicId::from_u128(1), PartitionId::new(partition))
}

fn protocol(name: &str, metadata: &'static str) -> Protocol {
    Protocol { name: name.to_owned(), metadata: Bytes::from_static(metadata.as_bytes()) }
}

/// The join request of a client that has no member id yet, and will get the id `fresh`.
fn joining(fresh: &str) -> JoinRequest {
    JoinRequest {
        group: group(),
        member: None,
        fresh: member(fresh),
        instance: None,
        session_timeout: Duration::from_secs(10),
        rebalance_timeout: Duration::from_secs(30),
        protocol_type: "t".to_owned(),
        protocols: vec![protocol("p", "of p")],
        require_known_member: false,
        client_id: "c".to_owned(),
        client_host: "h".to_owned(),
    }
}

fn rejoining(id: &str) -> JoinRequest {
    JoinRequest { member: Some(member(id)), ..joining("unused") }
}

fn static_joining(fresh: &str, name: &str) -> JoinRequest {
    JoinRequest { instance: Some(instance(name)), ..joining(fresh) }
}

fn syncing(id: &MemberId, generation: i32, assignments: &[(&MemberId, &str)]) -> SyncRequest {
    let one = |(id, bytes): &(&MemberId, &str)| ((*id).clone(), Bytes::copy_from_slice(bytes.as_bytes()));
    SyncRequest {
        group: group(),
        member: id.clone(),
        generation: Generation::new(generation),
        instance: None,
        protocol_type: None,
        protocol: None,
        assignments: assignments.iter().map(one).collect(),
    }
}

/// A heartbeat of a KIP-848 member.
fn other_beat(epoch: i32) -> Heartbeat {
    Heartbeat {
        group: group(),
        member: member("other"),
        epoch: MemberEpoch::new(epoch),
        number: 0,
        instance: None,
        rack: None,
        rebalance_timeout: None,
        subscription: Subscription { topics: ["topic".to_owned()].into(), pattern: String::new() }.into(),
        assignor: None,
        owned: None,
        client_id: String::new(),
        client_host: String::new(),
        viewer: None,
        hold: crate::group::Hold::Never,
    }
}

impl World {
    fn new() -> Self {
        Self::with(GroupConfig::default())
    }

    fn with(config: GroupConfig) -> Self {
        let info = TopicInfo { name: TopicName::new("topic").unwrap(), racks: vec![Vec::new(); 4] };
        let mut world = Self {
            shard: GroupShard::new(config.clone()),
            config,
            log: Vec::new(),
            now: Now::new(Duration::ZERO, TimestampMs::new(1_000_000)),
            topics: Topics::new([(TopicId::from_u128(1), info)]),
            requests_sent: 0,
            waiting: BTreeSet::new(),
            replies: BTreeMap::new(),
        };
        world.load();
        world
    }

    fn apply_effects(&mut self, effects: crate::Effects<Response, Error, Action>) {
        for record in effects.write.iter().flat_map(|write| &write.records) {
            self.shard.replay(Offset::ZERO, None, record).unwrap();
            self.log.push(record.clone());
        }
        for (request_id, reply) in effects.replies {
            assert!(
                self.waiting.remove(&request_id),
                "{request_id:?} gets two responses, or was never sent: {reply:?}"
            );
            self.replies.insert(request_id, reply);
        }
        assert_eq!(self.shard.group_count(), self.shard.list().len(), "the count of groups differs from their list");
        for (id, live) in &self.shard.classic {
            let entry = self.shard.groups().get(id);
            assert!(!live.is_idle());
            if !matches!(live.phase, super::state::RebalancePhase::Preparing { .. }) && live.has_members() {
                let entry = entry.unwrap();
                assert_eq!((Some(live.to_stored()), live.generation), (entry.classic.clone(), entry.group.epoch));
            }
        }
        for (id, entry) in self.shard.groups() {
            let has_members = entry.classic.as_ref().is_some_and(|classic| !classic.members.is_empty());
            assert!(
                !has_members || self.shard.classic.contains_key(id),
                "a classic group with members must be in memory"
            );
        }
    }

    fn replayed(&self) -> GroupShard {
        let mut shard = GroupShard::new(self.config.clone());
        self.log.iter().for_each(|record| shard.replay(Offset::ZERO, None, record).unwrap());
        shard
    }

    /// Moves the coordinator. Waiting requests are lost.
    fn load(&mut self) {
        let log = InMemoryLog::from_records(&self.log);
        let mut compacted = GroupShard::new(self.config.clone());
        log.compacted(log.end()).replay(&mut compacted);
        let replayed = self.replayed();
        assert_eq!(self.shard.groups(), replayed.groups(), "the live state differs from the replayed state");
        assert_eq!(compacted.groups(), replayed.groups(), "the compacted log gives another state");
        self.shard = compacted;
        self.waiting.clear();
        let effects = self.shard.loaded(self.now, LeaderEpoch::FIRST, &self.topics);
        self.apply_effects(effects);
    }

    fn send(&mut self, request: Request) -> RequestId {
        self.requests_sent += 1;
        let request_id = RequestId(self.requests_sent);
        self.waiting.insert(request_id);
        let effects = self.shard.handle(self.now, request_id, request);
        self.apply_effects(effects);
        request_id
    }

    /// Sends a request that must get a response immediately.
    fn ask(&mut self, request: Request) -> Reply {
        let request_id = self.send(request);
        self.replies.remove(&request_id).unwrap()
    }

    fn join(&mut self, request: JoinRequest) -> RequestId {
        self.send(Request::Join(request))
    }

    fn sync(&mut self, request: SyncRequest) -> RequestId {
        self.send(Request::Sync(request))
    }

    fn reply(&mut self, request_id: RequestId) -> Option<Reply> {
        self.replies.remove(&request_id)
    }

    fn joined(&mut self, request_id: RequestId) -> JoinReply {
        match self.reply(request_id) {
            Some(Ok(Response::Joined(response))) => response,
            other => panic!("{other:?}"),
        }
    }

    fn synced(&mut self, request_id: RequestId) -> String {
        match self.reply(request_id) {
            Some(Ok(Response::Synced(response))) => String::from_utf8(response.assignment.to_vec()).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn rejected(&mut self, request_id: RequestId) -> ErrorCode {
        match self.reply(request_id) {
            Some(Err(error)) => error.code(),
            other => panic!("{other:?}"),
        }
    }

    fn beat(&mut self, id: &MemberId, generation: i32) -> Result<(), ErrorCode> {
        self.beat_as(id, generation, None)
    }

    fn beat_as(&mut self, id: &MemberId, generation: i32, name: Option<&str>) -> Result<(), ErrorCode> {
        let member = id.clone();
        let generation = Generation::new(generation);
        let request = Request::ClassicHeartbeat { group: group(), member, generation, instance: name.map(instance) };
        match self.ask(request) {
            Ok(Response::Alive) => Ok(()),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.code()),
        }
    }

    fn commit(&mut self, who: Option<(&MemberId, i32)>, offset: i64) -> Result<(), ErrorCode> {
        let commit = OffsetCommit {
            partition: tp(0),
            offset: Offset::new(offset),
            leader_epoch: LeaderEpoch::NONE,
            metadata: String::new(),
        };
        let member = who.map(|(id, generation)| (id.clone(), MemberEpoch::new(generation)));
        let request =
            Request::CommitOffsets { group: group(), member, instance: None, offsets: vec![commit], transaction: None };
        self.ask(request).map(drop).map_err(|error| error.code())
    }

    fn leave(&mut self, member: Option<&MemberId>, name: Option<&str>) -> Result<(), ErrorCode> {
        let members = vec![LeavingMember { member: member.cloned(), instance: name.map(instance) }];
        match self.ask(Request::Leave { group: group(), members }) {
            Ok(Response::Left(left)) => left[0].result.clone().map_err(|error| error.code()),
            other => panic!("{other:?}"),
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now.elapsed += time;
        self.now.wall = TimestampMs::new(self.now.wall.get() + time.as_millis() as i64);
        if self.shard.next_timer().is_some_and(|at| at <= self.now.elapsed) {
            let effects = self.shard.on_time(self.now);
            self.apply_effects(effects);
        }
    }

    fn seconds(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.pass(Duration::from_secs(1)));
    }

    fn state(&mut self) -> &'static str {
        match self.ask(Request::DescribeGroup(group())) {
            Ok(Response::Group(found)) => found.listed.state,
            Err(error) if error.code() == ErrorCode::GroupIdNotFound => "Dead",
            other => panic!("{other:?}"),
        }
    }

    /// Forms generation 1 of a group with these dynamic members. The first one leads, and assigns to each member its
    /// own id.
    fn stable(&mut self, ids: &[&str]) -> Vec<MemberId> {
        let joins: Vec<_> = ids.iter().map(|id| self.join(joining(id))).collect();
        self.settle_initial();
        self.complete(&joins)
    }

    fn settle_initial(&mut self) {
        while self.state() == "PreparingRebalance" {
            self.seconds(1);
        }
    }

    /// Sends the syncs of all members after their joins got a response.
    fn complete(&mut self, joins: &[RequestId]) -> Vec<MemberId> {
        let responses: Vec<_> = joins.iter().map(|join| self.joined(*join)).collect();
        let ids: Vec<_> = responses.iter().map(|response| response.member.clone()).collect();
        let assignments: Vec<_> = ids.iter().map(|id| (id, id.as_str())).collect();
        let syncs: Vec<_> = responses
            .iter()
            .map(|response| {
                let leads = response.leader == response.member;
                self.sync(syncing(&response.member, response.generation.get(), if leads { &assignments } else { &[] }))
            })
            .collect();
        for (sync, id) in syncs.into_iter().zip(&ids) {
            assert_eq!(self.synced(sync), id.as_str());
        }
        ids
    }
}
