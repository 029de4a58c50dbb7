use std::sync::Arc;

use highwater_types::{PartitionId, TopicId, TopicName};
use proptest::prelude::*;

use super::*;
use crate::{TopicInfo, Topics};

fn member(number: usize) -> MemberId {
    MemberId::new(format!("member-{number:03}")).unwrap()
}

fn partitions(topic: u128, count: u32) -> BTreeSet<TopicPartition> {
    (0..count).map(|p| TopicPartition::new(TopicId::from_u128(topic), PartitionId::new(p))).collect()
}

/// Subscriptions of `members` members that all subscribe to the same two topics, with `counts` partitions.
fn equal_subscriptions(members: usize, counts: [u32; 2]) -> Assignment {
    let all: BTreeSet<_> = partitions(1, counts[0]).union(&partitions(2, counts[1])).copied().collect();
    (0..members).map(|number| (member(number), all.clone())).collect()
}

pub(super) fn subscriptions(subscribed: &Assignment) -> Subscriptions {
    let counts = |all: &&BTreeSet<TopicPartition>| all.iter().map(|tp| (tp.topic, tp.partition.get() + 1)).collect();
    Subscriptions::new(subscribed.iter().collect(), counts)
}

impl Assignor {
    fn assign_to(self, subscribed: &Assignment, current: &Assignment, racks: &Racks) -> Assignment {
        self.assign(&subscriptions(subscribed), current, racks)
    }
}

fn check_complete(subscribed: &Assignment, assigned: &Assignment) {
    let mut seen = BTreeSet::new();
    for (member, held) in assigned {
        for tp in held {
            assert!(subscribed[member].contains(tp), "{member} has {tp} and does not subscribe to it");
            assert!(seen.insert(*tp), "{tp} is assigned twice");
        }
    }
    let wanted: BTreeSet<_> = subscribed.values().flatten().copied().collect();
    assert_eq!(seen, wanted, "complete");
}

fn spread(assigned: &Assignment) -> usize {
    let counts = || assigned.values().map(BTreeSet::len);
    counts().max().unwrap_or(0) - counts().min().unwrap_or(0)
}

fn moved(before: &Assignment, after: &Assignment) -> usize {
    let owner = |of: &Assignment, tp| of.iter().find(|(_, held)| held.contains(tp)).map(|(member, _)| member.clone());
    let all: BTreeSet<_> = before.values().flatten().copied().collect();
    all.iter().filter(|tp| owner(before, tp) != owner(after, tp)).count()
}

#[test]
fn a_new_member_takes_its_fair_share_and_nothing_else_moves() {
    let three = Assignor::Uniform.assign_to(&equal_subscriptions(3, [30, 30]), &Assignment::new(), &Racks::default());
    let four = Assignor::Uniform.assign_to(&equal_subscriptions(4, [30, 30]), &three, &Racks::default());
    check_complete(&equal_subscriptions(4, [30, 30]), &four);
    assert_eq!((spread(&four), moved(&three, &four)), (0, 15));
}

#[test]
fn range_gives_partitions_with_the_same_number_to_the_same_member() {
    let assigned = Assignor::Range.assign_to(&equal_subscriptions(2, [4, 4]), &Assignment::new(), &Racks::default());
    let numbers = |topic: u128| -> Vec<u32> {
        let of = assigned[&member(0)].iter().filter(|tp| tp.topic == TopicId::from_u128(topic));
        of.map(|tp| tp.partition.get()).collect()
    };
    assert_eq!((numbers(1), numbers(2)), (vec![0, 1], vec![0, 1]));
}

#[test]
fn uniform_moves_only_the_partitions_of_a_member_that_left_a_group_of_a_hundred() {
    let before =
        Assignor::Uniform.assign_to(&equal_subscriptions(100, [500, 500]), &Assignment::new(), &Racks::default());
    let mut subscribed = equal_subscriptions(100, [500, 500]);
    subscribed.remove(&member(7));
    let after = Assignor::Uniform.assign_to(&subscribed, &before, &Racks::default());
    check_complete(&subscribed, &after);
    assert_eq!((spread(&before), moved(&before, &after)), (0, 10));
    assert!(spread(&after) <= 1);
}

const RACKS: [&str; 3] = ["x", "y", "z"];

/// Racks of members, by index into `RACKS`, and of the replicas of two topics. For each partition, bit n is set if a
/// replica is in rack n.
fn racks(members: &[Option<usize>], replicas: [&[u8]; 2]) -> Racks {
    let of = |bits: &u8| (0..3).filter(|n| bits >> n & 1 == 1).map(|n| Arc::from(RACKS[n])).collect();
    let topics = replicas.iter().enumerate().map(|(n, replicas)| {
        let name = TopicName::new(format!("t{n}")).unwrap();
        (TopicId::from_u128(n as u128 + 1), TopicInfo { name, racks: replicas.iter().map(of).collect() })
    });
    let of = members.iter().enumerate().filter_map(|(n, rack)| Some((member(n), RACKS[(*rack)?].to_owned())));
    Racks::new(of, &Topics::new(topics))
}

fn rack_local(assigned: &Assignment, racks: &Racks) -> BTreeSet<TopicPartition> {
    let of = assigned.iter().flat_map(|(member, held)| held.iter().map(move |tp| (member, *tp)));
    of.filter(|(member, tp)| racks.racks_of_replicas(*tp).any(|rack| Some(rack) == racks.rack_of_member(member)))
        .map(|(_, tp)| tp)
        .collect()
}

#[test]
fn a_new_member_takes_the_partitions_of_its_rack_and_nothing_else_moves() {
    let racks = racks(&[Some(0), Some(1)], [&[1, 2, 1, 2, 1, 2], &[]]);
    let one = Assignor::Uniform.assign_to(&equal_subscriptions(1, [6, 0]), &Assignment::new(), &racks);
    let two = Assignor::Uniform.assign_to(&equal_subscriptions(2, [6, 0]), &one, &racks);
    let numbers: Vec<_> = two[&member(1)].iter().map(|tp| tp.partition.get()).collect();
    assert_eq!((numbers, rack_local(&two, &racks).len(), moved(&one, &two)), (vec![1, 3, 5], 6, 3));
}

#[test]
fn only_partitions_whose_replicas_changed_racks_move() {
    let members = [Some(0), Some(0), Some(1), Some(1)];
    let before = racks(&members, [&[1, 1, 1, 1, 2, 2, 2, 2], &[]]);
    let had = Assignor::Uniform.assign_to(&equal_subscriptions(4, [8, 0]), &Assignment::new(), &before);
    assert_eq!(rack_local(&had, &before).len(), 8);
    let after = racks(&members, [&[2, 1, 1, 1, 1, 2, 2, 2], &[]]);
    let has = Assignor::Uniform.assign_to(&equal_subscriptions(4, [8, 0]), &had, &after);
    assert_eq!((rack_local(&has, &after).len(), moved(&had, &has), spread(&has)), (8, 2, 0));
}

#[test]
fn range_treats_a_number_as_local_only_if_all_its_partitions_are() {
    let racks = racks(&[Some(0), Some(1)], [&[2, 3, 1, 2], &[2, 2, 1, 3]]);
    let assigned = Assignor::Range.assign_to(&equal_subscriptions(2, [4, 4]), &Assignment::new(), &racks);
    let numbers = |topic: u128| -> Vec<u32> {
        let of = assigned[&member(1)].iter().filter(|tp| tp.topic == TopicId::from_u128(topic));
        of.map(|tp| tp.partition.get()).collect()
    };
    assert_eq!(
        (numbers(1), numbers(2)),
        (vec![0, 1], vec![0, 1]),
        "partition 3 is local too, but would exceed the member's share"
    );
}

#[test]
fn a_hundred_members_that_changed_racks_all_get_local_partitions() {
    let subscribed = equal_subscriptions(100, [5000, 5000]);
    let members = |turn: usize| -> Vec<_> { (0..100).map(|n| Some((n / 2 + turn) % 2)).collect() };
    let replicas: Vec<u8> = (0..5000).map(|n| 1 + u8::from(n % 2 == 1)).collect();
    let before = racks(&members(0), [&replicas, &replicas]);
    let after = racks(&members(1), [&replicas, &replicas]);
    let had = Assignor::Uniform.assign_to(&subscribed, &Assignment::new(), &before);
    let has = Assignor::Uniform.assign_to(&subscribed, &had, &after);
    assert_eq!((rack_local(&had, &before).len(), rack_local(&has, &after).len()), (10_000, 10_000));
}

/// With a set of partitions for each member, this would need 10 GB.
#[test]
fn ten_thousand_members_share_fifty_thousand_partitions() {
    let ids: Vec<_> = (0..10_000).map(member).collect();
    let of = |ids: &[MemberId]| {
        let topics = |(): &()| [1, 2].map(|topic| (TopicId::from_u128(topic), 25_000)).into();
        Subscriptions::new(ids.iter().map(|id| (id, ())).collect(), topics)
    };
    // Rack z has no replicas, so a third of the partitions can't become local.
    let replicas: Vec<u8> = (0..25_000).map(|n| 1 << (n % 2)).collect();
    let racks = racks(&(0..ids.len()).map(|n| Some(n % 3)).collect::<Vec<_>>(), [&replicas, &replicas]);
    let alone = Assignor::Uniform.assign(&of(&ids[..1]), &Assignment::new(), &racks);
    for (assignor, spread_max) in [(Assignor::Uniform, 0), (Assignor::Range, 2)] {
        let assigned = assignor.assign(&of(&ids), &alone, &racks);
        assert_eq!((assigned.values().map(BTreeSet::len).sum(), spread(&assigned)), (50_000_usize, spread_max));
        assert!(rack_local(&assigned, &racks).len() > 33_000, "{assignor:?}");
    }
}

fn bits(count: usize) -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(0..8_u8, count)
}

fn members_in_racks() -> impl Strategy<Value = Vec<Option<usize>>> {
    proptest::collection::vec(proptest::option::weighted(0.8, 0..3_usize), 1..12)
}

proptest! {
    #[test]
    fn with_racks_assignments_are_complete_balanced_and_sticky(
        counts in [0..20_usize, 0..20_usize], replicas in (bits(20), bits(20)), other in (bits(20), bits(20)),
        members in members_in_racks(), leaves in 0..12_usize, joins in 0..3_usize,
    ) {
        let bits = |of: &(Vec<u8>, Vec<u8>)| racks(&members, [&of.0[..counts[0]], &of.1[..counts[1]]]);
        let racks = bits(&replicas);
        let later = bits(&other);
        let counts = counts.map(|count| count as u32);
        let count = members.len().saturating_sub(joins).max(1);
        let subscribed = equal_subscriptions(count, counts);
        let ranges = Assignor::Range.assign_to(&subscribed, &Assignment::new(), &racks);
        check_complete(&subscribed, &ranges);
        let plain = Assignor::Range.assign_to(&subscribed, &Assignment::new(), &Racks::default());
        let lengths = |of: &Assignment| of.values().map(BTreeSet::len).collect::<Vec<_>>();
        prop_assert_eq!(lengths(&ranges), lengths(&plain));
        let before = Assignor::Uniform.assign_to(&subscribed, &Assignment::new(), &racks);
        check_complete(&subscribed, &before);
        prop_assert!(spread(&before) <= 1);
        let again = Assignor::Uniform.assign_to(&subscribed, &before, &racks);
        prop_assert_eq!(&again, &before, "a partition moved without a reason");
        // The replicas move to other racks. A partition moves only if it becomes local, or in exchange for one that
        // does.
        let after = Assignor::Uniform.assign_to(&subscribed, &before, &later);
        check_complete(&subscribed, &after);
        prop_assert!(spread(&after) <= 1);
        let had = rack_local(&before, &later);
        let has = rack_local(&after, &later);
        prop_assert!(has.is_superset(&had), "a partition stopped being local");
        prop_assert!(moved(&before, &after) <= 2 * (has.len() - had.len()));
        let again = Assignor::Uniform.assign_to(&subscribed, &after, &later);
        prop_assert_eq!(&again, &after, "a partition moved without a reason");
        // Members leave and join.
        let mut changed = equal_subscriptions(members.len().max(count), counts);
        changed.remove(&member(leaves));
        if changed.is_empty() {
            return Ok(());
        }
        let after = Assignor::Uniform.assign_to(&changed, &before, &racks);
        check_complete(&changed, &after);
        prop_assert!(spread(&after) <= 1);
        let left = before.get(&member(leaves)).map_or(0, BTreeSet::len);
        let fair = after.values().map(BTreeSet::len).max().unwrap_or(0);
        let needed = left + (changed.len() + usize::from(leaves < count) - count) * fair;
        let nearer = rack_local(&after, &racks).difference(&rack_local(&before, &racks)).count();
        prop_assert!(moved(&before, &after) <= 3 * needed + 2 * nearer, "{} moved", moved(&before, &after));
    }

    #[test]
    fn racks_that_make_no_difference_do_not_change_the_result(
        counts in [0..20_u32, 0..20_u32], members in members_in_racks(), joins in 0..3_usize, kind in 0..3_u8,
    ) {
        // Kind 0: every partition has a replica in every rack. Kind 1: no replica has a rack. Kind 2: no member has a
        // rack.
        let bits: Vec<u8> = vec![if kind == 1 { 0 } else { 7 }; 20];
        let of: Vec<_> = members.iter().map(|rack| if kind == 2 { None } else { rack.or(Some(0)) }).collect();
        let racks = racks(&of, [&bits[..counts[0] as usize], &bits[..counts[1] as usize]]);
        let few = equal_subscriptions(members.len().saturating_sub(joins).max(1), counts);
        let all = equal_subscriptions(members.len(), counts);
        for assignor in [Assignor::Uniform, Assignor::Range] {
            let before = assignor.assign_to(&few, &Assignment::new(), &Racks::default());
            prop_assert_eq!(&assignor.assign_to(&few, &Assignment::new(), &racks), &before);
            let after = assignor.assign_to(&all, &before, &Racks::default());
            prop_assert_eq!(assignor.assign_to(&all, &before, &racks), after);
        }
    }

    #[test]
    fn partitions_that_split_evenly_over_racks_are_all_read_locally(
        places in Just((0..24_usize).collect::<Vec<_>>()).prop_shuffle(), in_each in 1..5_usize, each in 1..5_usize,
        had in proptest::collection::vec(0..15_usize, 24),
    ) {
        // Each rack has the same number of members, and as many partitions for each of them. Members come in any order.
        let members: Vec<_> = places.iter().filter(|n| **n < 3 * in_each).map(|n| Some(n % 3)).collect();
        let count = 3 * in_each * each;
        let replicas: Vec<u8> = (0..count).map(|n| 1 << (n * 7 % 3)).collect();
        let racks = racks(&members, [&replicas, &[]]);
        let subscribed = equal_subscriptions(members.len(), [count as u32, 0]);
        let mut current = Assignment::new();
        for (tp, member_now) in partitions(1, count as u32).into_iter().zip(had) {
            current.entry(member(member_now)).or_default().insert(tp);
        }
        for (assignor, current) in
            [
                (Assignor::Range, &Assignment::new()),
                (Assignor::Uniform, &Assignment::new()),
                (Assignor::Uniform, &current),
            ]
        {
            let assigned = assignor.assign_to(&subscribed, current, &racks);
            check_complete(&subscribed, &assigned);
            prop_assert_eq!((rack_local(&assigned, &racks).len(), spread(&assigned)), (count, 0));
        }
    }

    #[test]
    fn with_racks_and_different_subscriptions_assignments_are_complete_and_stable(
        wants in proptest::collection::vec([any::<bool>(), any::<bool>()], 1..8), members in members_in_racks(),
        replicas in (bits(7), bits(5)),
    ) {
        let racks = racks(&members, [&replicas.0, &replicas.1]);
        let subscribed: Assignment = wants
            .iter()
            .enumerate()
            .map(|(number, [one, two])| {
                let one = if *one { partitions(1, 7) } else { BTreeSet::new() };
                let two = if *two { partitions(2, 5) } else { BTreeSet::new() };
                (member(number), one.union(&two).copied().collect())
            })
            .collect();
        for assignor in [Assignor::Uniform, Assignor::Range] {
            let assigned = assignor.assign_to(&subscribed, &Assignment::new(), &racks);
            check_complete(&subscribed, &assigned);
            prop_assert_eq!(&assignor.assign_to(&subscribed, &assigned, &racks), &assigned);
        }
    }

    #[test]
    fn assignments_are_complete_balanced_and_sticky(
        members in 1..12_usize, counts in [0..20_u32, 0..20_u32], leaves in 0..12_usize, joins in 0..3_usize,
    ) {
        let subscribed = equal_subscriptions(members, counts);
        for assignor in [Assignor::Uniform, Assignor::Range] {
            check_complete(&subscribed, &assignor.assign_to(&subscribed, &Assignment::new(), &Racks::default()));
        }
        let before = Assignor::Uniform.assign_to(&subscribed, &Assignment::new(), &Racks::default());
        prop_assert!(spread(&before) <= 1);
        let again = Assignor::Uniform.assign_to(&subscribed, &before, &Racks::default());
        prop_assert_eq!(&again, &before, "a partition moved without a reason");
        let mut changed = equal_subscriptions(members + joins, counts);
        changed.remove(&member(leaves));
        if changed.is_empty() {
            return Ok(());
        }
        let after = Assignor::Uniform.assign_to(&changed, &before, &Racks::default());
        check_complete(&changed, &after);
        prop_assert!(spread(&after) <= 1);
        // At most these may move: the partitions of the member that left, and a fair share for each new member.
        let left = before.get(&member(leaves)).map_or(0, BTreeSet::len);
        let fair = after.values().map(BTreeSet::len).max().unwrap_or(0);
        prop_assert!(moved(&before, &after) <= left + joins * fair, "{} moved", moved(&before, &after));
    }

    #[test]
    fn with_different_subscriptions_each_partition_is_assigned_once(
        wants in proptest::collection::vec([any::<bool>(), any::<bool>()], 1..8),
    ) {
        let subscribed: Assignment = wants
            .iter()
            .enumerate()
            .map(|(number, [one, two])| {
                let one = if *one { partitions(1, 7) } else { BTreeSet::new() };
                let two = if *two { partitions(2, 5) } else { BTreeSet::new() };
                (member(number), one.union(&two).copied().collect())
            })
            .collect();
        for assignor in [Assignor::Uniform, Assignor::Range] {
            check_complete(&subscribed, &assignor.assign_to(&subscribed, &Assignment::new(), &Racks::default()));
        }
    }
}
