//! After each request, [`World`] checks that the log gives the same state, also when it is compacted.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_types::share::{ShareConfig, ShareStart};
use highwater_types::{ErrorCode, LeaderEpoch, Offset, TopicId, TopicName, TopicPartition};
use proptest::prelude::*;

use super::topic_names::TOPIC_NAMES_MAX;
use super::{OpenSharePartition, ShareRequest, ShareResponse};
use crate::group::tests::{World, beat, group, joining, topics, tp};
use crate::group::{Error, GroupKind, Heartbeat, HeartbeatReply, Request, Response, Subscription};
use crate::share::{KeyHash, Save, StoredRecord, StoredStatus, StoredWindow, WindowChange};
use crate::{Shard, TopicInfo, Topics};

impl World {
    fn share(&mut self, request: ShareRequest) -> Result<ShareResponse, ErrorCode> {
        match self.ask(Request::Share(group(), request)).map_err(|error| error.code())? {
            Response::Share(response) => Ok(response),
            other => panic!("{other:?}"),
        }
    }

    fn share_beat(&mut self, heartbeat: Heartbeat) -> Result<HeartbeatReply, ErrorCode> {
        let config = Box::new(ShareConfig { session_timeout: Some(Duration::from_secs(60)), ..ShareConfig::default() });
        match self.share(ShareRequest::Heartbeat { heartbeat: Box::new(heartbeat), config })? {
            ShareResponse::Heartbeat(reply) => Ok(reply),
            other => panic!("{other:?}"),
        }
    }

    /// Opens a partition whose log has the offsets 5 to 99, for a group that begins at the end.
    fn open(&mut self, partition: TopicPartition, epoch: i32, token: u64) -> Result<StoredWindow, ErrorCode> {
        let start_offset = Offset::new(100);
        let log_start = Offset::new(5);
        let leader_epoch = LeaderEpoch::new(epoch);
        let open =
            OpenSharePartition { partition, leader_epoch, is_epoch_confirmed: false, token, start_offset, log_start };
        match self.share(ShareRequest::Open(open))? {
            ShareResponse::Opened { window, .. } => Ok(window),
            other => panic!("{other:?}"),
        }
    }

    fn save(&mut self, token: u64, sequence: u64, change: WindowChange) -> Result<(), ErrorCode> {
        let save = Save { sequence, change: Some(change) };
        self.share(ShareRequest::Save { partition: tp(1, 0), token, save }).map(|_| ())
    }

    fn reset(&mut self, start: i64) -> Result<(), ErrorCode> {
        self.share(ShareRequest::ResetOffsets(vec![(tp(1, 0), Offset::new(start))])).map(|_| ())
    }

    /// Makes `topic-0` the only topic, with this id. `None`: there is no topic. With `is_missed`, the coordinator moves
    /// instead of seeing the change.
    fn set_only_topic(&mut self, id: Option<u128>, is_missed: bool) {
        let info = TopicInfo { name: TopicName::new("topic-0").unwrap(), racks: vec![Vec::new(); 2] };
        self.topics = Topics::new(id.map(|id| (TopicId::from_u128(id), info)));
        if is_missed {
            return self.load();
        }
        let effects = self.shard.on_topics(self.now, &self.topics);
        self.append(effects.write);
    }

    fn window(&self) -> &StoredWindow {
        &self.shard.groups()[&group()].shares[&tp(1, 0)].window
    }
}

/// Returns the change that adds `count` records to `window`, and finishes its first `finished` ones.
fn change(window: &StoredWindow, count: i64, finished: usize) -> WindowChange {
    let record =
        StoredRecord { key: Some(KeyHash::of(b"key")), delivery_count: 1, due: None, status: StoredStatus::Available };
    WindowChange {
        end: window.end.plus(count),
        records: (0..count).map(|index| (window.end.plus(index), record.clone())).collect(),
        finished: window.records.keys().copied().take(finished).collect(),
        ..window.no_change()
    }
}

#[test]
fn members_share_partitions_and_keep_the_group_s_session_timeout_at_a_new_coordinator() {
    let mut world = World::new();
    let assignments: Vec<_> = (0..12).map(|member| world.share_beat(joining(member)).unwrap()).collect();
    assert!(assignments.iter().all(|reply| !reply.assignment.as_ref().unwrap().is_empty()));
    let reply = world.share_beat(beat(0, 1)).unwrap();
    assert_eq!((reply.epoch.get(), reply.assignment.as_ref().map(BTreeSet::len)), (12, Some(6)));
    assert_eq!(world.share_beat(beat(0, 1)), Ok(reply), "the response was lost");
    assert_eq!(world.share_beat(beat(0, 12)).unwrap().assignment, None);
    assert_eq!(world.share_beat(beat(0, 5)), Err(ErrorCode::FencedMemberEpoch));
    assert_eq!(world.share_beat(beat(20, 12)), Err(ErrorCode::UnknownMemberId));
    assert_eq!(world.share_beat(beat(0, -2)), Err(ErrorCode::InvalidRequest));
    world.load();
    world.pass(Duration::from_secs(50));
    assert_eq!(world.reset(0), Err(ErrorCode::NonEmptyGroup));
    world.pass(Duration::from_secs(50));
    assert_eq!(world.reset(0), Ok(()));
    world.pass(Duration::from_secs(30 * 24 * 3600));
    let Ok(Response::Groups(groups)) = world.ask(Request::ListGroups) else { panic!() };
    assert_eq!((groups[0].kind, groups[0].state), (GroupKind::Share, "Empty"), "a share group does not expire");
}

#[test]
fn a_group_id_is_for_a_share_group_or_for_a_consumer_group() {
    let mut world = World::new();
    assert_eq!(world.open(tp(1, 0), 1, 1), Err(ErrorCode::GroupIdNotFound));
    world.reset(0).unwrap();
    assert_eq!(world.ask(Request::Heartbeat(joining(0))), Err(Error::IsShareGroup(group())));
    world.ask(Request::DeleteGroup(group())).unwrap();
    world.ask(Request::Heartbeat(joining(0))).unwrap();
    assert_eq!(world.share_beat(joining(1)), Err(ErrorCode::GroupIdNotFound));
}

#[test]
fn the_start_offset_is_stored_at_once_and_later_partitions_begin_at_their_start() {
    let mut world = World::new();
    world.share_beat(joining(0)).unwrap();
    assert_eq!(world.open(tp(1, 0), 1, 1).unwrap().end, Offset::new(100));
    world.load();
    assert_eq!(world.window().end, Offset::new(100));
    let effects = world.shard.on_topics(world.now, &topics(&[7, 0]));
    world.append(effects.write);
    let Ok(ShareResponse::Described { partitions, .. }) =
        world.share(ShareRequest::Describe { config: Box::default(), log_starts: [].into() })
    else {
        panic!()
    };
    assert_eq!(
        partitions.into_keys().collect::<Vec<_>>(),
        [tp(1, 0), tp(1, 6)],
        "the added partition counts for the lag"
    );
    assert_eq!(world.open(tp(1, 6), 1, 1).unwrap().end, Offset::new(5));
}

#[test]
fn a_topic_that_is_created_after_the_subscription_is_read_from_its_beginning() {
    // Each history has the id of the topic at the subscription, and then after each change.
    for history in [&[Some(1), None, Some(9)][..], &[Some(1), Some(9)], &[None, Some(9)]] {
        // The worker leaves before the change with this number, or stays.
        for (leaves_at, is_missed) in (1..=history.len()).flat_map(|at| [(at, false), (at, true)]) {
            let mut world = World::new();
            world.set_only_topic(history[0], false);
            world.share_beat(joining(0)).unwrap();
            for (number, id) in history.iter().enumerate().skip(1) {
                if number == leaves_at {
                    world.share_beat(beat(0, -1)).unwrap();
                }
                world.set_only_topic(*id, is_missed);
            }
            world.share_beat(joining(1)).unwrap();
            let start = world.open(tp(9, 0), 1, 1).unwrap().end;
            assert_eq!(start, Offset::new(5), "{history:?}, leaves at {leaves_at}, missed: {is_missed}");
        }
    }
}

#[test]
fn a_queue_without_workers_follows_the_name_of_its_topic_until_its_offsets_are_deleted() {
    let listed = |world: &mut World| match world
        .share(ShareRequest::Describe { config: Box::default(), log_starts: [].into() })
    {
        Ok(ShareResponse::Described { partitions, without_state, .. }) => (partitions.len(), without_state.len()),
        other => panic!("{other:?}"),
    };
    let mut world = World::new();
    world.reset(0).unwrap();
    assert_eq!(listed(&mut world), (1, 0));
    world.set_only_topic(Some(8), false);
    assert_eq!(listed(&mut world), (2, 2));
    world.share(ShareRequest::DeleteOffsets(vec![TopicId::from_u128(8)])).unwrap();
    world.set_only_topic(Some(9), false);
    assert_eq!(listed(&mut world), (0, 0));
    world.share_beat(joining(0)).unwrap();
    assert_eq!(world.open(tp(9, 0), 1, 1).unwrap().end, Offset::new(100));
}

#[test]
fn the_start_of_a_partition_is_the_lowest_offset_that_one_of_its_queues_has_not_finished() {
    let starts = |world: &mut World, topic| match world
        .ask(Request::FindQueueStarts { topics: [TopicId::from_u128(topic)].into(), mirrored: [].into() })
    {
        Ok(Response::QueueStarts(starts)) => starts.into_iter().map(|(tp, at)| (tp, at.get())).collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    let mut world = World::new();
    assert_eq!(starts(&mut world, 1), []);
    world.reset(10).unwrap();
    let window = world.open(tp(1, 0), 1, 1).unwrap();
    world.save(1, 1, change(&window, 5, 0)).unwrap();
    assert_eq!((starts(&mut world, 1), starts(&mut world, 2)), (vec![(tp(1, 0), 10)], vec![]));
    for (start, lowest) in [(12, 10), (7, 7)] {
        let reset = ShareRequest::ResetOffsets(vec![(tp(1, 0), Offset::new(start))]);
        world.ask(Request::Share(highwater_types::GroupId::new("other").unwrap(), reset)).unwrap();
        assert_eq!(starts(&mut world, 1), [(tp(1, 0), lowest)]);
    }
    world.set_only_topic(Some(8), false);
    assert_eq!(starts(&mut world, 8), [(tp(8, 0), 0), (tp(8, 1), 0)], "no leader has opened the new topic");
}

#[test]
fn a_queue_that_begins_at_the_earliest_record_holds_the_partitions_that_it_has_not_fetched() {
    for (start, held) in [(ShareStart::Earliest, 6), (ShareStart::Latest, 0)] {
        let mut world = World::new();
        let config = Box::new(ShareConfig { start: Some(start), ..ShareConfig::default() });
        world.share(ShareRequest::Heartbeat { heartbeat: Box::new(joining(0)), config }).unwrap();
        assert_eq!(
            world.shard.share_partitions().queue_starts(&[TopicId::from_u128(1)].into(), &[].into()).len(),
            held,
            "{start:?}"
        );
    }
}

#[test]
fn a_queue_remembers_a_limited_number_of_names() {
    let mut world = World::new();
    let topics = (0..=TOPIC_NAMES_MAX).map(|number| format!("missing-{number}")).collect();
    let subscription = Subscription { topics, pattern: String::new() }.into();
    world.share_beat(Heartbeat { subscription, ..joining(0) }).unwrap();
    assert_eq!(world.shard.groups()[&group()].group.topic_names.len(), TOPIC_NAMES_MAX);
    world.share_beat(beat(0, -1)).unwrap();
    world.share_beat(joining(1)).unwrap();
    assert_eq!(world.shard.groups()[&group()].group.topic_names.len(), 2, "the current names replace the earlier ones");
}

#[test]
fn only_the_saves_of_the_last_leader_are_stored_and_each_only_once() {
    let mut world = World::new();
    world.reset(10).unwrap();
    let first = change(&world.open(tp(1, 0), 4, 41).unwrap(), 3, 0);
    world.save(41, 1, first.clone()).unwrap();
    let second = change(world.window(), 0, 2);
    assert_eq!(world.save(41, 3, second.clone()), Err(ErrorCode::FencedLeaderEpoch), "a save is missing");
    world.save(41, 2, second).unwrap();
    world.save(41, 1, first).unwrap();
    assert_eq!(world.open(tp(1, 0), 5, 51).unwrap().start(), Offset::new(12));
    let third = change(world.window(), 0, 1);
    assert_eq!(world.save(41, 3, third.clone()), Err(ErrorCode::FencedLeaderEpoch));
    assert_eq!(world.open(tp(1, 0), 4, 42), Err(ErrorCode::FencedLeaderEpoch));
    world.reset(0).unwrap();
    assert_eq!(world.save(51, 1, third), Err(ErrorCode::FencedLeaderEpoch), "a reset removes the owner");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn the_compacted_log_has_the_stored_window_and_nothing_after_its_deletion(
        saves in prop::collection::vec((prop_oneof![4 => 0..3_i64, 1 => 50..120_i64], 0..20_usize), 1..25),
        deletes_topic: bool,
    ) {
        let mut world = World::new();
        world.reset(0).unwrap();
        let mut expected = world.open(tp(1, 0), 1, 9).unwrap();
        for (sequence, (count, finished)) in (1..).zip(saves) {
            let change = change(&expected, count, finished);
            expected.apply(change.clone());
            world.save(9, sequence, change).unwrap();
            prop_assert_eq!(world.window(), &expected);
            prop_assert_eq!(world.shard.groups.window_usage(&group()).total, expected.records.len());
        }
        if deletes_topic {
            world.share(ShareRequest::DeleteOffsets(vec![TopicId::from_u128(1)])).unwrap();
        }
        world.ask(Request::DeleteGroup(group())).unwrap();
        prop_assert!(world.log.compacted(world.log.end()).is_empty());
    }
}
