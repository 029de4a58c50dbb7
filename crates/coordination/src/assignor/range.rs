//! The range assignor: contiguous ranges of partition numbers, topic by topic.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use highwater_types::{PartitionId, TopicId, TopicPartition};

use super::subscriptions::SubscribedTopic;
use super::{Assignment, Racks, Subscriptions};

pub(super) fn assign_range(subscriptions: &Subscriptions, racks: &Racks) -> Assignment {
    // Among topics with equal partitions and subscribers, partitions with the same number go to the same member.
    let mut co_partitioned: BTreeMap<&SubscribedTopic, Vec<TopicId>> = BTreeMap::new();
    subscriptions.topics.iter().for_each(|(id, topic)| co_partitioned.entry(topic).or_default().push(*id));
    let mut held = vec![Vec::new(); subscriptions.members.len()];
    for (topic, ids) in co_partitioned {
        let with_number = |number: u32| ids.iter().map(move |id| TopicPartition::new(*id, PartitionId::new(number)));
        let local_racks = |number: u32| {
            let of_each = with_number(number).map(|tp| racks.racks_of_replicas(tp).collect::<BTreeSet<_>>());
            of_each.reduce(|common, racks| &common & &racks).unwrap_or_default()
        };
        let readers = subscriptions.subscribers(topic);
        let reader_racks: Vec<_> =
            readers.iter().map(|member| racks.rack_of_member(&subscriptions.members[*member].0)).collect();
        for (member, share) in readers.into_iter().zip(share_out(topic.partitions, &reader_racks, local_racks)) {
            held[member].extend(share.into_iter().flat_map(with_number));
        }
    }
    subscriptions.to_assignment(held)
}

/// Divides the partition numbers among the subscribers, which are in these racks. Each gets as many as without racks.
/// First it assigns numbers that are local to some subscribers but not to all, beginning with those that have the
/// fewest local subscribers. The remaining numbers follow in their order.
fn share_out<'a>(
    partitions: u32,
    readers: &[Option<&'a str>],
    local_racks: impl Fn(u32) -> BTreeSet<&'a str>,
) -> Vec<Vec<u32>> {
    let (quotient, remainder) = (partitions as usize / readers.len(), partitions as usize % readers.len());
    let quota = |reader: usize| quotient + usize::from(reader < remainder);
    let mut by_rack: BTreeMap<&str, VecDeque<usize>> = BTreeMap::new();
    for (reader, rack) in readers.iter().enumerate() {
        rack.iter().for_each(|rack| by_rack.entry(rack).or_default().push_back(reader));
    }
    let with_local_count = |number: u32| {
        let local: usize = local_racks(number).iter().filter_map(|rack| by_rack.get(rack)).map(VecDeque::len).sum();
        (local > 0 && local < readers.len()).then_some((local, number))
    };
    let mut constrained: Vec<_> = (0..partitions).filter_map(with_local_count).collect();
    constrained.sort_unstable();
    let mut shares = vec![Vec::new(); readers.len()];
    let mut left: BTreeSet<u32> = (0..partitions).collect();
    for (_, number) in constrained {
        let first_with_room = |rack: &str| {
            let readers = by_rack.get_mut(rack)?;
            while readers.pop_front_if(|reader| shares[*reader].len() >= quota(*reader)).is_some() {}
            readers.front().copied()
        };
        if let Some(reader) = local_racks(number).into_iter().filter_map(first_with_room).min() {
            shares[reader].push(number);
            left.remove(&number);
        }
    }
    let mut left = left.into_iter();
    for (reader, share) in shares.iter_mut().enumerate() {
        let missing = quota(reader) - share.len();
        share.extend(left.by_ref().take(missing));
    }
    shares
}
