//! A group keeps its place while topics change, and while it has no members.

use super::migration::topic_of;
use super::*;

const DAY: Duration = Duration::from_secs(24 * 3600);

impl World {
    fn change_topics(&mut self, topics: Topics) {
        self.topics = topics;
        let effects = self.shard.on_topics(self.now, &self.topics);
        self.apply_effects(effects);
    }

    /// Returns the numbers of the partitions that count as added later.
    fn added_later(&mut self) -> Vec<u32> {
        let of_topic = |(id, topic): (TopicId, &TopicInfo)| {
            (0..topic.partitions()).map(move |number| TopicPartition::new(id, PartitionId::new(number)))
        };
        let partitions = Some(self.topics.iter().flat_map(of_topic).collect());
        let request = Request::FetchOffsets { group: group(), partitions, require_stable: false, member: None };
        let Ok(Response::Offsets { added_later, .. }) = self.ask(request) else { panic!() };
        added_later.iter().map(|tp| tp.partition.get()).collect()
    }

    /// Returns the starts that a fetch of partitions 0 and 1 gets, and the partitions that have none.
    fn starts(&mut self) -> (Vec<(TopicPartition, i64)>, Vec<TopicPartition>) {
        let partitions = Some(vec![tp(0), tp(1)]);
        let request = Request::FetchOffsets { group: group(), partitions, require_stable: false, member: None };
        let Ok(Response::Offsets { empty_starts, without_start, .. }) = self.ask(request) else { panic!() };
        (empty_starts.into_iter().map(|(tp, offset)| (tp, offset.get())).collect(), Vec::from_iter(without_start))
    }

    /// Reports that partition 0 is empty at this offset.
    fn note_empty(&mut self, end: i64) {
        self.ask(Request::NoteEmptyStarts(group(), BTreeMap::from([(tp(0), Offset::new(end))]))).unwrap();
    }

    fn commit_in_group(&mut self, name: &str) {
        let offset = Offset::new(7);
        let commit =
            OffsetCommit { partition: tp(0), offset, leader_epoch: LeaderEpoch::NONE, metadata: String::new() };
        let group = GroupId::new(name).unwrap();
        let offsets = vec![commit];
        self.ask(Request::CommitOffsets { group, member: None, instance: None, offsets, transaction: None }).unwrap();
    }

    fn group_names(&self) -> Vec<&str> {
        self.shard.groups().keys().map(GroupId::as_str).collect()
    }
}

fn recreated() -> Topics {
    let info = TopicInfo { name: TopicName::new("topic").unwrap(), racks: vec![Vec::new(); 2] };
    Topics::new([(TopicId::from_u128(2), info)])
}

#[test]
fn a_classic_group_knows_its_added_partitions_after_a_failover_and_a_pause() {
    let mut world = World::new();
    world.consumers(&[("a", &[0, 1, 2, 3])]);
    assert_eq!(world.added_later(), []);
    world.leave(Some(&member("a")), None).unwrap();
    world.topics = topic_of(6);
    world.load();
    world.pass(DAY * 30);
    assert_eq!(world.added_later(), [4, 5]);
}

#[test]
fn a_fetch_of_all_offsets_names_the_added_partitions_without_a_commit() {
    let mut world = World::new();
    world.commit(None, 7).unwrap();
    world.change_topics(topic_of(5));
    let request = Request::FetchOffsets { group: group(), partitions: None, require_stable: false, member: None };
    let Ok(Response::Offsets { found, added_later, .. }) = world.ask(request) else { panic!() };
    assert_eq!((found.len(), Vec::from_iter(added_later)), (1, vec![tp(4)]));
}

#[test]
fn all_partitions_of_a_topic_that_is_created_again_under_a_classic_group_are_added_ones() {
    for fails_over in [false, true] {
        let mut world = World::new();
        world.consumers(&[("a", &[0, 1, 2, 3])]);
        if fails_over {
            world.topics = recreated();
            world.load();
        } else {
            world.change_topics(recreated());
        }
        assert_eq!(world.added_later(), [0, 1], "{fails_over}");
    }
}

#[test]
fn a_group_of_only_offsets_knows_its_added_partitions_until_these_offsets_are_deleted() {
    let mut world = World::new();
    world.commit(None, 7).unwrap();
    world.change_topics(topic_of(5));
    assert_eq!(world.added_later(), [4]);
    assert_eq!(world.shard.list()[0].kind, GroupKind::Classic);
    world.ask(Request::DeleteOffsets { group: group(), partitions: vec![tp(0)] }).unwrap();
    assert_eq!(world.added_later(), []);
    assert_eq!(world.group_names(), [""; 0]);
}

#[test]
fn offsets_stay_until_room_is_needed_and_then_the_longest_unused_go_first() {
    let mut world = World::with(GroupConfig { groups_max: 6, ..GroupConfig::default() });
    for name in ["c", "a", "b", "__publisher.p"] {
        world.commit_in_group(name);
        world.pass(Duration::from_secs(1));
    }
    world.pass(DAY * 365);
    assert_eq!(world.group_names(), ["a", "b", "c"]);
    world.commit_in_group("d");
    world.pass(DAY);
    assert_eq!(world.group_names(), ["a", "b", "d"]);
    ["e", "f", "h"].into_iter().for_each(|name| world.commit_in_group(name));
    world.pass(DAY);
    assert_eq!(world.group_names(), ["d", "e", "f", "h"], "these were used within the last seven days");
}

#[test]
fn unused_groups_are_deleted_when_they_hold_half_of_the_memory() {
    let mut world = World::with(GroupConfig { bytes_max: 6000, ..GroupConfig::default() });
    for name in ["a", "b", "c"] {
        world.commit_in_group(name);
        world.pass(Duration::from_secs(1));
    }
    world.pass(DAY * 8);
    assert_eq!(world.group_names(), ["b", "c"]);
}

/// Returns a world at this feature level, with an empty group that has read the topic in one of three ways.
fn with_stopped_consumer(kind: &str, level: FeatureLevel) -> World {
    let mut world = World::new();
    world.change_topics(topic_of(4).with_feature_level(level));
    match kind {
        "classic" => {
            world.consumers(&[("a", &[0, 1, 2, 3])]);
            world.leave(Some(&member("a")), None).unwrap();
        }
        "KIP-848" => {
            world.ask(Request::Heartbeat(other_beat(0))).unwrap();
            world.ask(Request::Heartbeat(other_beat(-1))).unwrap();
        }
        _ => world.commit(None, 7).unwrap(),
    }
    world
}

#[test]
fn an_empty_group_reads_a_topic_that_is_created_again_from_its_start() {
    for kind in ["classic", "KIP-848", "only offsets"] {
        let mut world = with_stopped_consumer(kind, FeatureLevel::V0_8);
        world.load();
        assert_eq!(world.added_later(), [], "{kind}");
        world.change_topics(Topics::default().with_feature_level(FeatureLevel::V0_8));
        world.pass(DAY * 30);
        world.topics = recreated().with_feature_level(FeatureLevel::V0_8);
        world.load();
        assert_eq!(world.added_later(), [0, 1], "{kind}");
        world.ask(Request::DeleteGroup(group())).unwrap();
        assert_eq!(world.group_names(), [""; 0], "{kind}");
    }
}

#[test]
fn an_empty_group_notices_a_topic_that_is_created_again_during_a_failover() {
    for kind in ["classic", "KIP-848", "only offsets"] {
        let mut world = with_stopped_consumer(kind, FeatureLevel::V0_8);
        world.topics = recreated().with_feature_level(FeatureLevel::V0_8);
        world.load();
        assert_eq!(world.added_later(), [0, 1], "{kind}");
    }
}

#[test]
fn topic_names_are_stored_once_the_upgrade_is_finalized_and_are_deleted_with_the_offsets() {
    let mut world = with_stopped_consumer("classic", FeatureLevel::INITIAL);
    assert!(world.shard.groups.copy_of(&group()).topic_names.is_empty());
    world.change_topics(topic_of(4).with_feature_level(FeatureLevel::V0_8));
    assert_eq!(world.shard.groups.copy_of(&group()).topic_names.len(), 1);
    world.ask(Request::DeleteOffsets { group: group(), partitions: vec![tp(0)] }).unwrap();
    world.load();
    assert_eq!(world.added_later(), []);
}

#[test]
fn a_group_of_only_offsets_notices_a_partition_that_is_added_during_a_failover() {
    let mut world = with_stopped_consumer("only offsets", FeatureLevel::V0_8);
    let written = world.log.len();
    world.commit(None, 8).unwrap();
    assert_eq!(world.log.len(), written + 1, "only the first commit notes the topic");
    world.topics = topic_of(5).with_feature_level(FeatureLevel::V0_8);
    world.load();
    assert_eq!(world.added_later(), [4]);
    world.ask(Request::DeleteOffsets { group: group(), partitions: vec![tp(0)] }).unwrap();
    assert_eq!(world.group_names(), [""; 0]);
}

#[test]
fn the_topics_of_offsets_from_before_an_upgrade_are_noted_afterwards() {
    let mut world = with_stopped_consumer("only offsets", FeatureLevel::new(FeatureLevel::V0_8.get() - 1));
    world.change_topics(topic_of(4).with_feature_level(FeatureLevel::V0_8));
    world.pass(DAY);
    world.topics = topic_of(5).with_feature_level(FeatureLevel::V0_8);
    world.load();
    assert_eq!(world.added_later(), [4]);
}

/// Returns a world in which the classic member `a` has begun at offset 5 of the empty partition 0.
fn with_empty_start() -> World {
    let mut world = World::new();
    world.change_topics(topic_of(4).with_feature_level(FeatureLevel::V0_8));
    world.consumers(&[("a", &[0, 1, 2, 3])]);
    assert_eq!(world.starts(), (vec![], vec![tp(0), tp(1)]));
    world.note_empty(5);
    world
}

#[test]
fn later_members_begin_where_a_partition_was_empty() {
    let mut world = with_empty_start();
    assert_eq!(world.starts(), (vec![], vec![tp(1)]), "the first member sees no offset");
    world.leave(Some(&member("a")), None).unwrap();
    assert_eq!(world.starts(), (vec![], vec![]));
    world.pass(DAY * 30);
    world.load();
    world.ask(Request::Heartbeat(other_beat(0))).unwrap();
    world.note_empty(9);
    assert_eq!(world.starts(), (vec![(tp(0), 5)], vec![tp(1)]));
}

#[test]
fn an_empty_start_ends_with_a_commit_or_a_deletion() {
    for end in ["commit", "offsets", "topic", "group"] {
        let mut world = with_empty_start();
        world.leave(Some(&member("a")), None).unwrap();
        assert_eq!(world.shard.groups()[&group()].empty_starts.len(), 1);
        match end {
            "commit" => world.commit(None, 7).unwrap(),
            "offsets" => _ = world.ask(Request::DeleteOffsets { group: group(), partitions: vec![tp(0)] }).unwrap(),
            "topic" => world.change_topics(recreated().with_feature_level(FeatureLevel::V0_8)),
            _ => _ = world.ask(Request::DeleteGroup(group())).unwrap(),
        }
        assert!(world.shard.groups().values().all(|entry| entry.empty_starts.is_empty()), "{end}");
    }
}

#[test]
fn no_empty_start_is_stored_before_the_upgrade_is_finalized() {
    let mut world = World::new();
    world.consumers(&[("a", &[0, 1, 2, 3])]);
    let written = world.log.len();
    world.note_empty(5);
    assert_eq!((world.starts(), world.log.len()), ((vec![], vec![]), written));
}

#[test]
fn a_classic_group_rebalances_and_drops_old_positions_when_its_topic_is_created_again() {
    for fails_over in [false, true] {
        let mut world = World::new();
        world.change_topics(topic_of(4).with_feature_level(FeatureLevel::V0_8));
        world.consumers(&[("a", &[0, 1, 2, 3])]);
        world.change_topics(topic_of(5).with_feature_level(FeatureLevel::V0_8));
        world.change_topics(Topics::default().with_feature_level(FeatureLevel::V0_8));
        assert_eq!(world.beat(&member("a"), 1), Ok(()));
        let topics = recreated().with_feature_level(FeatureLevel::V0_8);
        if fails_over {
            world.topics = topics;
            world.load();
        } else {
            world.change_topics(topics);
        }
        assert_eq!(world.beat(&member("a"), 1), Err(ErrorCode::RebalanceInProgress), "{fails_over}");
        let partition = TopicPartition::new(TopicId::from_u128(2), PartitionId::new(0));
        let (offset, leader_epoch) = (Offset::new(20), LeaderEpoch::NONE);
        let offsets = vec![OffsetCommit { partition, offset, leader_epoch, metadata: String::new() }];
        let member = Some((member("a"), MemberEpoch::new(1)));
        world
            .ask(Request::CommitOffsets { group: group(), member, instance: None, offsets, transaction: None })
            .unwrap();
        assert!(world.shard.groups()[&group()].offsets.is_empty(), "{fails_over}");
        assert_eq!(world.added_later(), [0, 1], "{fails_over}");
    }
}

#[test]
fn a_fetch_of_all_offsets_leaves_out_a_topic_that_the_members_do_not_read() {
    let mut world = with_stopped_consumer("only offsets", FeatureLevel::V0_8);
    let [old, new] = [("topic", 2), ("other", 3)].map(|(name, id)| {
        (TopicId::from_u128(id), TopicInfo { name: TopicName::new(name).unwrap(), racks: vec![Vec::new(); 2] })
    });
    world.change_topics(Topics::new([old, new]).with_feature_level(FeatureLevel::V0_8));
    let listed = |world: &mut World| {
        let request = Request::FetchOffsets { group: group(), partitions: None, require_stable: false, member: None };
        let Ok(Response::Offsets { added_later, .. }) = world.ask(request) else { panic!() };
        added_later.len()
    };
    assert_eq!(listed(&mut world), 2);
    let subscription =
        crate::group::Subscription { topics: ["other".to_owned()].into(), pattern: String::new() }.into();
    world.ask(Request::Heartbeat(crate::group::Heartbeat { subscription, ..other_beat(0) })).unwrap();
    assert_eq!(listed(&mut world), 0);
}
