//! The assignor of share groups, in which several members can have the same partition (KIP-932).

use std::collections::BTreeSet;

use highwater_types::{PartitionId, TopicId, TopicPartition};

use super::{Assignment, Subscriptions};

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
pub fn assign_shared(subscriptions: &Subscriptions, current: &Assignment) -> Assignment {
    let had: Vec<_> = subscriptions.members.iter().map(|(id, _)| current.get(id)).collect();
    let mut held = vec![Vec::new(); subscriptions.members.len()];
    for (id, topic) in &subscriptions.topics {
        let with_numbers = |member: usize| (member, numbers_in(had[member], *id, topic.partitions));
        let members: Vec<_> = subscriptions.subscribers(topic).into_iter().map(with_numbers).collect();
        for (tp, readers) in topic.partitions_with_id(*id).zip(assign_topic(topic.partitions as usize, members)) {
            readers.into_iter().for_each(|member| held[member].push(tp));
        }
    }
    subscriptions.to_assignment(held)
}

fn members_per_partition(partitions: usize, members: usize) -> usize {
    (members * PARTITIONS_PER_MEMBER).div_ceil(partitions.max(1)).max(MEMBERS_PER_PARTITION_MIN).min(members)
}

/// Returns the number of pairs of a member and a partition that [`assign_shared`] makes for one topic.
pub(crate) fn shared_assignment_size(partitions: usize, members: usize) -> usize {
    partitions * members_per_partition(partitions, members)
}

/// Returns the numbers below `count` of the partitions of one topic.
fn numbers_in(partitions: Option<&BTreeSet<TopicPartition>>, topic: TopicId, count: u32) -> Vec<usize> {
    let [first, end] = [0, count].map(|number| TopicPartition::new(topic, PartitionId::new(number)));
    partitions.into_iter().flat_map(|all| all.range(first..end)).map(|tp| tp.partition.get() as usize).collect()
}

/// Returns the readers of each partition. `members` are the subscribers, with the partitions that they have now.
fn assign_topic(partitions: usize, members: Vec<(usize, Vec<usize>)>) -> Vec<BTreeSet<usize>> {
    let per_partition = members_per_partition(partitions, members.len());
    let kept_max = per_partition * partitions / members.len();
    let mut readers = vec![BTreeSet::new(); partitions];
    let mut by_load: BTreeSet<(usize, usize)> = BTreeSet::new();
    let mut holders = vec![0_usize; partitions];
    members.iter().flat_map(|(_, had)| had).for_each(|partition| holders[*partition] += 1);
    for (member, mut had) in members {
        // Members give up the partitions that most others have. If all gave up the same ones, a new member would get
        // few.
        had.sort_by_key(|partition| holders[*partition]);
        let mut load = 0;
        for partition in had {
            if load < kept_max && readers[partition].len() < per_partition {
                readers[partition].insert(member);
                load += 1;
            } else {
                holders[partition] -= 1;
            }
        }
        by_load.insert((load, member));
    }
    for readers in &mut readers {
        let others = by_load.iter().filter(|(_, member)| !readers.contains(member));
        for (load, member) in others.take(per_partition - readers.len()).copied().collect::<Vec<_>>() {
            readers.insert(member);
            by_load.remove(&(load, member));
            by_load.insert((load + 1, member));
        }
    }
    readers
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use highwater_types::MemberId;

    use super::*;

    fn assign_shared(subscribed: &Assignment, current: &Assignment) -> Assignment {
        super::assign_shared(&crate::assignor::tests::subscriptions(subscribed), current)
    }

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
