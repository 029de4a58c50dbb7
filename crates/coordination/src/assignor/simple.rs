//! The assignor of share groups, in which several members can have the same partition (KIP-932).

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::{MemberId, TopicId, TopicPartition};

use super::Assignment;

/// The name by which Kafka's tools know this assignor.
pub const SHARE_ASSIGNOR: &str = "simple";

/// The number of a topic's partitions that a member reads, if the topic has that many and enough members read it.
const PARTITIONS_PER_MEMBER: usize = 16;
/// The fewest members that read a partition, if the group has that many. Its records wait only while all are busy.
const MEMBERS_PER_PARTITION_MIN: usize = 16;

/// Gives all partitions of a topic the same number of its subscribers. Members keep their `current` partitions as far
/// as that allows.
///
/// Records must not wait for a busy member while another one is idle. So every member reads all partitions if the
/// topic or the group is small. Otherwise it reads some, because a fetch costs time for each of its partitions.
///
/// Example: 100 members read 64 partitions. Each partition gets 100 × 16 / 64 = 25 members.
pub fn assign_shared(subscribed: &Assignment, current: &Assignment) -> Assignment {
    let mut topics: BTreeMap<TopicId, (BTreeSet<TopicPartition>, BTreeSet<&MemberId>)> = BTreeMap::new();
    for (member, partitions) in subscribed {
        for tp in partitions {
            let (partitions, members) = topics.entry(tp.topic).or_default();
            partitions.insert(*tp);
            members.insert(member);
        }
    }
    let mut assigned: Assignment = subscribed.keys().map(|member| (member.clone(), BTreeSet::new())).collect();
    for (partitions, members) in topics.values() {
        for (tp, readers) in assign_topic(partitions, members, current) {
            readers.into_iter().for_each(|member| _ = assigned.entry(member.clone()).or_default().insert(tp));
        }
    }
    assigned
}

fn assign_topic<'a>(
    partitions: &BTreeSet<TopicPartition>,
    members: &BTreeSet<&'a MemberId>,
    current: &Assignment,
) -> BTreeMap<TopicPartition, BTreeSet<&'a MemberId>> {
    let per_partition = (members.len() * PARTITIONS_PER_MEMBER).div_ceil(partitions.len());
    let per_partition = per_partition.max(MEMBERS_PER_PARTITION_MIN).min(members.len());
    let kept_max = per_partition * partitions.len() / members.len();
    let mut readers: BTreeMap<_, _> = partitions.iter().map(|tp| (*tp, BTreeSet::new())).collect();
    let mut by_load: BTreeSet<(usize, &MemberId)> = BTreeSet::new();
    let had = |member: &MemberId| current.get(member).into_iter().flatten().filter(|tp| partitions.contains(tp));
    let mut holders: BTreeMap<TopicPartition, usize> = BTreeMap::new();
    members.iter().flat_map(|member| had(member)).for_each(|tp| *holders.entry(*tp).or_default() += 1);
    for member in members {
        // Members give up the partitions that most others have. If all gave up the same ones, a new member would get
        // few.
        let mut candidates: Vec<TopicPartition> = had(member).copied().collect();
        candidates.sort_by_cached_key(|tp| holders[tp]);
        let mut load = 0;
        for tp in candidates {
            if let Some(readers) =
                readers.get_mut(&tp).filter(|readers| load < kept_max && readers.len() < per_partition)
            {
                readers.insert(*member);
                load += 1;
            } else {
                holders.entry(tp).and_modify(|count| *count -= 1);
            }
        }
        by_load.insert((load, member));
    }
    for readers in readers.values_mut() {
        while readers.len() < per_partition
            && let Some(&(load, member)) = by_load.iter().find(|(_, member)| !readers.contains(member))
        {
            readers.insert(member);
            by_load.remove(&(load, member));
            by_load.insert((load + 1, member));
        }
    }
    readers
}

#[cfg(test)]
mod tests {
    use highwater_types::PartitionId;

    use super::*;

    fn subscribed(members: usize, partitions: u32) -> Assignment {
        let all = (0..partitions).map(|index| TopicPartition::new(TopicId::from_u128(1), PartitionId::new(index)));
        (0..members).map(|member| (MemberId::new(format!("m{member:02}")).unwrap(), all.clone().collect())).collect()
    }

    #[test]
    fn every_member_reads_all_partitions_if_the_topic_or_the_group_is_small() {
        assert_eq!(assign_shared(&subscribed(2, 48), &Assignment::new()), subscribed(2, 48));
        assert_eq!(assign_shared(&subscribed(40, 16), &Assignment::new()), subscribed(40, 16));
    }

    #[test]
    fn the_partitions_of_a_large_topic_are_spread_evenly() {
        let mut current = Assignment::new();
        for members in [16, 17, 40, 64, 65, 100, 99, 63, 20] {
            current = assign_shared(&subscribed(members, 64), &current);
            assert!(current.values().all(|of| of.len() >= PARTITIONS_PER_MEMBER / 2), "{members} members");
            let mut readers: BTreeMap<TopicPartition, usize> = BTreeMap::new();
            current.values().flatten().for_each(|tp| *readers.entry(*tp).or_default() += 1);
            assert_eq!(readers.into_values().collect::<Vec<_>>(), [members.div_ceil(4).max(16); 64]);
        }
    }

    #[test]
    fn members_keep_most_of_their_partitions_when_another_one_joins() {
        let before = assign_shared(&subscribed(31, 64), &Assignment::new());
        let after = assign_shared(&subscribed(32, 64), &before);
        assert!(before.iter().all(|(member, had)| had.intersection(&after[member]).count() >= 32));
    }
}
