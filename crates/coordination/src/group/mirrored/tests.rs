use std::time::Duration;

use super::*;
use crate::group::tests::{World, group, joining, topics, tp};
use crate::group::{OffsetCommit, Request, Response};

fn topic(term: i32, is_adopted: bool) -> MirroredTopic {
    MirroredTopic { id: tp(1, 0).topic, term: LeaderEpoch::new(term), is_adopted }
}

/// Returns a copy with these offsets, for the partitions from 0 on.
fn copy_of(topic: MirroredTopic, offsets: &[i64]) -> OffsetsCopy {
    let copied = |(index, offset): (u32, &i64)| CopiedOffset {
        topic,
        partition: PartitionId::new(index),
        offset: Offset::new(*offset),
        metadata: String::new(),
    };
    OffsetsCopy { offsets: (0..).zip(offsets).map(copied).collect(), ..OffsetsCopy::default() }
}

fn last_copy_of(topic: MirroredTopic, offsets: &[i64]) -> OffsetsCopy {
    OffsetsCopy { moves_in: vec![topic], ..copy_of(topic, offsets) }
}

impl World {
    fn copy(&mut self, copy: OffsetsCopy) {
        assert_eq!(self.ask(Request::CopyOffsets(group(), copy)), Ok(Response::Copied));
    }

    fn commit_here(&mut self, offset: i64) {
        let leader_epoch = LeaderEpoch::FIRST;
        let commit =
            OffsetCommit { partition: tp(1, 0), offset: Offset::new(offset), leader_epoch, metadata: String::new() };
        let offsets = vec![commit];
        self.ask(Request::CommitOffsets { group: group(), member: None, instance: None, offsets, transaction: None })
            .unwrap();
    }

    /// Returns each offset, with whether it is the group's own.
    fn mirrored(&self, topic: MirroredTopic) -> Vec<(i64, Option<bool>)> {
        let target = self.shard.mirror_target(&group());
        target.offsets.iter().map(|(tp, offset)| (offset.get(), target.has_moved(topic, *tp))).collect()
    }
}

#[test]
fn m3_copies_follow_the_source_until_the_last_one_also_across_a_new_coordinator() {
    let mut world = World::new();
    let topic = topic(7, false);
    for offset in [40, 10] {
        world.copy(copy_of(topic, &[offset]));
        assert_eq!(world.mirrored(topic), [(offset, Some(false))]);
    }
    let end = world.log.end();
    world.copy(copy_of(topic, &[10]));
    assert_eq!(world.log.end(), end, "an unchanged copy writes nothing");
    world.copy(last_copy_of(topic, &[50]));
    world.load();
    world.copy(copy_of(topic, &[40]));
    assert_eq!(world.mirrored(topic), [(50, Some(true))]);
}

#[test]
fn a_queue_holds_mirrored_records_once_it_has_moved_or_the_topic_is_promoted() {
    let topic = topic(7, false);
    let starts = |world: &World, mirrored: &[TopicId]| {
        let starts =
            world.shard.share_partitions().queue_starts(&[topic.id].into(), &mirrored.iter().copied().collect());
        starts.into_values().map(Offset::get).collect::<Vec<_>>()
    };
    let mut world = World::new();
    world.copy(OffsetsCopy { is_queue: true, ..copy_of(topic, &[40]) });
    assert_eq!((starts(&world, &[topic.id]), starts(&world, &[])), (vec![], vec![40]));
    world.copy(OffsetsCopy { is_queue: true, ..last_copy_of(topic, &[50]) });
    assert_eq!(starts(&world, &[topic.id]), [50]);
}

#[test]
fn a_moved_partition_keeps_its_last_copy_across_commits_and_a_new_coordinator() {
    for moves_by_commit in [false, true] {
        let mut world = World::new();
        let topic = topic(7, false);
        world.copy(copy_of(topic, &[if moves_by_commit { 50 } else { 40 }]));
        if !moves_by_commit {
            world.copy(last_copy_of(topic, &[50]));
        }
        world.commit_here(90);
        world.commit_here(95);
        world.load();
        assert_eq!(world.shard.mirror_target(&group()).marks[&tp(1, 0)].last_copy, Some(Offset::new(50)));
    }
}

#[test]
fn m3_a_commit_of_this_cluster_ends_the_copying_of_its_partitions_only() {
    for has_copy in [false, true] {
        let mut world = World::new();
        let topic = topic(7, false);
        if has_copy {
            world.copy(copy_of(topic, &[40, 40]));
        }
        world.commit_here(5);
        world.copy(copy_of(topic, &[60, 60]));
        assert_eq!(world.mirrored(topic), [(5, Some(true)), (60, Some(false))]);
    }
}

#[test]
fn m3_a_group_with_members_gets_only_the_offsets_that_it_lacks() {
    for is_adopted in [false, true] {
        let mut world = World::new();
        world.commit_here(5);
        world.beat(joining(1)).unwrap();
        world.copy(last_copy_of(topic(7, is_adopted), &[40, 40]));
        assert_eq!(world.mirrored(topic(7, is_adopted)), [(5, Some(true)), (40, Some(true))]);
    }
}

#[test]
fn m3_an_adoption_moves_a_group_only_forward() {
    let mut world = World::new();
    world.copy(last_copy_of(topic(7, false), &[40]));
    world.commit_here(90);
    let adopted = topic(9, true);
    world.copy(copy_of(adopted, &[30]));
    assert_eq!(world.mirrored(adopted), [(90, None)]);
    for offset in [120, 100] {
        world.copy(copy_of(adopted, &[offset]));
        assert_eq!(world.mirrored(adopted), [(offset, Some(false))]);
    }
}

#[test]
fn m3_the_last_copy_deletes_the_copies_that_the_source_certainly_lacks() {
    for (is_queue, is_complete) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut world = World::new();
        let topic = topic(7, false);
        world.copy(OffsetsCopy { is_queue, ..copy_of(topic, &[40, 40]) });
        let complete = BTreeSet::from_iter(is_complete.then_some(topic.id));
        world.copy(OffsetsCopy { is_queue, complete, ..last_copy_of(topic, &[50]) });
        assert_eq!(world.mirrored(topic), [(50, Some(true)), (40, Some(true))][..if is_complete { 1 } else { 2 }]);
    }
}

#[test]
fn copies_that_are_repeated_do_not_expire_and_leave_nothing_when_their_topic_is_deleted() {
    let mut world = World::new();
    world.shard.config.offsets_retention = Some(Duration::from_secs(7 * 24 * 3600));
    for _ in 0..10 {
        world.copy(copy_of(topic(7, false), &[40]));
        world.pass(Duration::from_secs(24 * 3600));
        assert_eq!(world.mirrored(topic(7, false)), [(40, Some(false))]);
    }
    world.topics = topics(&[]);
    world.load();
    assert!(world.shard.groups().is_empty());
}

#[test]
fn a_queue_rejects_the_offsets_of_a_consumer_group() {
    let mut world = World::new();
    let copy = copy_of(topic(7, false), &[40]);
    world.copy(OffsetsCopy { is_queue: true, ..copy.clone() });
    assert_eq!(world.ask(Request::CopyOffsets(group(), copy)), Err(Error::IsShareGroup(group())));
}

#[test]
fn a_late_deletion_keeps_an_offset_that_was_committed_since_it_was_planned() {
    let mut world = World::new();
    let plan = |world: &World| Request::DeleteUnchangedOffsets(group(), world.shard.mirror_target(&group()).offsets);
    world.commit_here(2);
    let late = plan(&world);
    world.commit_here(3);
    assert_eq!(world.ask(late), Ok(Response::Deleted));
    assert_eq!(world.mirrored(topic(7, true)), [(3, None)]);
    let current = plan(&world);
    assert_eq!(world.ask(current), Ok(Response::Deleted));
    assert!(world.mirrored(topic(7, true)).is_empty());
}

#[test]
fn m3_a_copy_is_deleted_with_its_original_but_an_offset_of_the_groups_own_stays() {
    let mut world = World::new();
    let topic = topic(7, false);
    world.copy(copy_of(topic, &[40, 50]));
    world.commit_here(45);
    world.copy(OffsetsCopy { deleted: [tp(1, 0), tp(1, 1)].into(), ..OffsetsCopy::default() });
    world.load();
    assert_eq!(world.mirrored(topic), [(45, Some(true))]);
}

#[test]
fn m3_an_adopted_offset_follows_a_rewind_once_the_source_has_had_the_same() {
    let mut world = World::new();
    let topic = topic(7, true);
    world.commit_here(40);
    for (at_source, here) in [(30, 40), (40, 40), (10, 10)] {
        world.copy(copy_of(topic, &[at_source]));
        assert_eq!(world.mirrored(topic)[0].0, here);
    }
}
