use highwater_types::TopicPartition;

use super::*;
use crate::Shard;
use crate::group::tests::{World, beat, group, id, joining};
use crate::group::{HeartbeatReply, Request};

const NEAR: Hold = Hold::Allowed { round_trip: ms(10) };
const HELD: Duration = ms(240);

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// A member that can be held, with what it was told last.
struct Client {
    number: usize,
    epoch: i32,
    assignment: BTreeSet<TopicPartition>,
}

impl Client {
    fn join(world: &mut World, number: usize) -> Self {
        let mut client = Self { number, epoch: 0, assignment: BTreeSet::new() };
        assert_eq!(client.send(world, Heartbeat { hold: NEAR, ..joining(number) }).hold, Duration::ZERO);
        client
    }

    fn heartbeat(&self) -> Heartbeat {
        Heartbeat { hold: NEAR, ..beat(self.number, self.epoch) }
    }

    fn send(&mut self, world: &mut World, heartbeat: Heartbeat) -> HeartbeatReply {
        let reply = world.beat(heartbeat).unwrap();
        self.epoch = reply.epoch.get();
        self.assignment = reply.assignment.clone().unwrap_or_else(|| self.assignment.clone());
        reply
    }

    /// Sends a heartbeat that states nothing. Returns its hold and the size of the assignment.
    fn beat(&mut self, world: &mut World) -> (Duration, usize) {
        (self.send(world, self.heartbeat()).hold, self.assignment.len())
    }

    /// Does the same with a heartbeat that confirms the assignment.
    fn confirm(&mut self, world: &mut World) -> (Duration, usize) {
        let heartbeat = Heartbeat { owned: Some(self.assignment.clone()), ..self.heartbeat() };
        (self.send(world, heartbeat).hold, self.assignment.len())
    }

    /// Asks for news with the request id `request`.
    fn await_news(&self, world: &mut World, request: u64) -> Replies {
        let await_news = Request::AwaitNews { group: group(), member: id(self.number) };
        world.shard.handle(world.now, RequestId(request), await_news).replies
    }
}

fn news(request: u64, has_news: bool) -> (RequestId, Result<Response, Error>) {
    (RequestId(request), Ok(Response::News(has_news)))
}

/// Returns the responses that are due without any time passing.
fn announced(world: &mut World) -> Replies {
    let is_due = world.shard.next_timer().is_some_and(|at| at <= world.now.elapsed);
    if is_due { world.shard.on_time(world.now).replies } else { Vec::new() }
}

/// Returns a stable group whose two members own three partitions each.
fn stable_pair() -> (World, Client, Client) {
    let mut world = World::new();
    let mut one = Client::join(&mut world, 1);
    let mut two = Client::join(&mut world, 2);
    for _ in 0..3 {
        one.confirm(&mut world);
        two.confirm(&mut world);
    }
    assert_eq!((one.beat(&mut world), two.beat(&mut world)), ((HELD, 3), (HELD, 3)));
    (world, one, two)
}

#[test]
fn a_hold_and_a_round_trip_fit_into_the_interval() {
    let pace = |config: &GroupConfig, hold, members| {
        let Pace { interval, hold } = config.pace(hold, members);
        (interval.as_millis(), hold.as_millis())
    };
    let usual = GroupConfig::default();
    assert_eq!(
        [1, 2, 300, 301].map(|members| pace(&usual, NEAR, members)),
        [(1000, 0), (300, 240), (300, 240), (1000, 0)]
    );
    let [near, far] = [125, 126].map(|time| Hold::Allowed { round_trip: ms(time) });
    let holds = [near, far, Hold::Never, Hold::Ended];
    assert_eq!(holds.map(|hold| pace(&usual, hold, 2)), [(300, 125), (1000, 0), (1000, 0), (300, 0)]);
    assert_eq!(pace(&GroupConfig { heartbeat_hold: Duration::ZERO, ..usual }, NEAR, 2), (1000, 0));
    assert_eq!(pace(&GroupConfig { heartbeat_interval: ms(200), ..usual }, NEAR, 2), (200, 140));
    assert_eq!(pace(&GroupConfig { heartbeat_interval: ms(40), ..usual }, NEAR, 2), (40, 0));
    assert_eq!(pace(&GroupConfig { session_timeout: ms(400), ..usual }, NEAR, 2), (150, 90));
}

#[test]
fn a_join_releases_those_that_revoke_and_then_the_new_member() {
    let (mut world, mut one, mut two) = stable_pair();
    assert_eq!((one.await_news(&mut world, 101), two.await_news(&mut world, 102)), (vec![], vec![]));
    assert_eq!(announced(&mut world), []);

    let mut three = Client::join(&mut world, 3);
    assert_eq!(announced(&mut world), [news(101, true), news(102, true)]);
    assert_eq!(three.confirm(&mut world), (HELD, 0));
    assert_eq!(three.await_news(&mut world, 103), []);
    for (member, expected) in [(&mut one, vec![]), (&mut two, vec![news(103, true)])] {
        let reply = member.send(&mut world, member.heartbeat().after_hold());
        assert_eq!((reply.hold, reply.heartbeat_interval, member.assignment.len()), (Duration::ZERO, ms(300), 2));
        assert_eq!(member.confirm(&mut world), (HELD, 2));
        assert_eq!(announced(&mut world), expected);
    }
    three.send(&mut world, three.heartbeat().after_hold());
    assert_eq!(three.assignment.len(), 2);
}

#[test]
fn a_new_member_asks_again_soon_until_it_has_partitions_but_only_a_few_times() {
    let pace = |reply: HeartbeatReply| (reply.heartbeat_interval.as_millis(), reply.hold.as_millis());
    for revokes in [true, false] {
        let (mut world, mut one, _) = stable_pair();
        let mut three = Client { number: 3, epoch: 0, assignment: BTreeSet::new() };
        assert_eq!(pace(three.send(&mut world, Heartbeat { hold: NEAR, ..joining(3) })), (60, 0));
        let subscription = joining(3).subscription;
        let full = Heartbeat { owned: Some(BTreeSet::new()), subscription, ..three.heartbeat() };
        assert_eq!(pace(three.send(&mut world, full)), (60, 0), "a hold would outlast the interval");
        if revokes {
            one.beat(&mut world);
            one.confirm(&mut world);
            assert_eq!((pace(three.send(&mut world, three.heartbeat())), three.assignment.len()), ((300, 0), 1));
        } else {
            let paces = [(); 5].map(|()| pace(three.send(&mut world, three.heartbeat())));
            assert_eq!(paces, [(60, 0), (60, 0), (60, 0), (300, 0), (300, 240)]);
        }
    }
}

#[test]
fn a_member_that_owes_an_acknowledgement_is_not_held() {
    let (mut world, mut one, two) = stable_pair();
    world.beat(Heartbeat { hold: NEAR, ..beat(two.number, -1) }).inspect(|left| assert!(left.hold.is_zero())).unwrap();
    assert_eq!(one.beat(&mut world), (Duration::ZERO, 6));
    Client::join(&mut world, 3);
    assert_eq!([one.beat(&mut world), one.beat(&mut world)], [(Duration::ZERO, 3); 2]);
    assert_eq!(one.confirm(&mut world), (HELD, 3));
}

#[test]
fn a_part_of_the_new_partitions_is_deferred_only_once() {
    let (mut world, mut one, _slow) = stable_pair();
    let mut three = Client::join(&mut world, 3);
    one.beat(&mut world);
    one.confirm(&mut world);
    assert_eq!(three.confirm(&mut world), (HELD, 0));
    assert_eq!(three.await_news(&mut world, 103), []);
    assert_eq!([three.beat(&mut world), three.beat(&mut world)], [(Duration::ZERO, 1); 2]);
    assert_eq!(three.confirm(&mut world), (HELD, 1));
}

#[test]
fn each_request_for_news_gets_one_response_and_nothing_is_kept_of_an_empty_group() {
    let (mut world, one, two) = stable_pair();
    assert_eq!(one.await_news(&mut world, 101), []);
    assert_eq!(one.await_news(&mut world, 102), [news(101, false)]);
    world.beat(beat(one.number, -1)).unwrap();
    assert_eq!(announced(&mut world), [news(102, true)]);
    assert_eq!(one.await_news(&mut world, 103), [news(103, true)]);
    assert_eq!(two.await_news(&mut world, 104), [news(104, true)], "the news came before the request");
    world.beat(beat(two.number, -1)).unwrap();
    assert_eq!(announced(&mut world), []);
    assert!(world.shard.holds.groups.is_empty());
}

#[test]
fn a_member_is_not_fenced_if_the_response_after_a_hold_is_lost() {
    let (mut world, mut one, two) = stable_pair();
    // This member moves no partition, but raises the epoch.
    let subscription = SubscriptionChange { topics: Some(["topic-1".to_owned()].into()), pattern: None };
    world.beat(Heartbeat { subscription, ..joining(3) }).unwrap();
    let held = world.beat(one.heartbeat()).unwrap();
    assert_eq!((held.hold, held.epoch.get()), (HELD, one.epoch + 1));
    world.beat(beat(two.number, -1)).unwrap();
    let lost = world.beat(one.heartbeat().after_hold()).unwrap();
    assert_eq!(lost.epoch.get(), one.epoch + 2);
    assert_eq!(one.beat(&mut world), (Duration::ZERO, 6));
}

#[test]
fn a_revocation_that_went_to_a_dead_connection_is_repeated() {
    let (mut world, mut one, _) = stable_pair();
    Client::join(&mut world, 3);
    world.beat(one.heartbeat().after_hold()).unwrap();
    assert_eq!(one.beat(&mut world), (Duration::ZERO, 2));
}
