//! Replaces leaders that are cut off from their followers, although the controller reaches all of them.
//!
//! Such a leader keeps its session with the controller, so it is not fenced. But no follower can fetch from it, and
//! `acks=all` writes are rejected for as long as the cut lasts. Kafka leaves it at that. Here followers report the
//! leaders that they can't fetch from, and the controller elects a replica that the others reach.
//!
//! **Example** with `min.insync.replicas` 2: broker 1 leads, and brokers 2 and 3 report that they can't reach it.
//! Broker 1 is alone on its side of the cut. On the other side are two replicas with every committed record. So broker
//! 2 is elected, and broker 3 joins it.
//!
//! **Invariant**: the new leader is in the ISR or ELR. So the election is clean, and nothing is lost.

use std::collections::BTreeSet;

use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerId, TopicPartition};

use super::{Brokers, Decision, DecisionInputs};
use crate::command::CommandResponse;
use crate::image::{ClusterImage, TopicState};
use crate::partition_state::PartitionState;
use crate::record::Record;

/// Pairs of a broker and another one that it can't reach, such as a follower and a leader that it can't fetch from.
pub type Unreachable = BTreeSet<(BrokerId, BrokerId)>;

/// Returns the partitions whose leader has to be replaced because of a cut. On the leader's side there are too few
/// replicas for `min.insync.replicas`, and on another side there are enough.
pub fn cut_off_partitions(image: &ClusterImage, unreachable: &Unreachable) -> BTreeSet<TopicPartition> {
    let cut: BTreeSet<BrokerId> = unreachable.iter().map(|(_, leader)| *leader).collect();
    let led_there = image.topics.values().flat_map(|topic| topic.iter().map(move |(tp, state)| (topic, tp, state)));
    let led_there = led_there.filter(|(.., state)| state.leader().is_some_and(|leader| cut.contains(&leader)));
    let cut_off =
        led_there.filter(|(topic, _, state)| find_leader_beyond_cut(image, topic, state, unreachable).is_some());
    cut_off.map(|(_, tp, _)| tp).collect()
}

/// Moves the leadership of those `partitions` for which that is still necessary.
pub(super) fn leave_cut_leaders(
    image: &ClusterImage,
    unreachable: &Unreachable,
    partitions: &BTreeSet<TopicPartition>,
) -> Decision {
    let brokers = Brokers::unchanged(image);
    let moved = partitions.iter().filter_map(|partition| {
        let topic = image.topic(partition.topic)?;
        let old = topic.partition(partition.partition)?;
        let next = find_leader_beyond_cut(image, topic, old, unreachable)?;
        // The other replicas are in the ELR until they join the new leader's ISR.
        let config = topic.config();
        let state = brokers.decide_leadership(old, old.clone(), &[next], &[], &config)?;
        reach::mark(Mark::CutOffLeaderReplaced);
        Some(Record::PartitionChanged { partition: *partition, state })
    });
    Decision::new(moved.collect(), CommandResponse::Done)
}

/// Moves leadership from a broker that has lost its link to some other broker, and removes it from the ISRs of the
/// leaders that it can't reach. Skips partitions whose other in-sync replicas could not take writes.
///
/// The broker's partitions may have enough followers, but transactions and queues need calls between any two leaders.
pub(super) fn leave_isolated_broker(image: &ClusterImage, inputs: DecisionInputs<'_>, broker: BrokerId) -> Decision {
    let brokers = Brokers { inputs: Some(inputs), ..Brokers::unchanged(image) };
    let in_sync = image.partitions_of(broker).filter(|(_, state)| state.isr.contains(&broker) && !state.recovering);
    let changed = in_sync.filter_map(|(partition, old)| {
        let others: Vec<BrokerId> = old.isr.iter().copied().filter(|member| *member != broker).collect();
        let reached: Vec<BrokerId> =
            others.iter().copied().filter(|to| !inputs.unanswered_pings.contains(&(broker, *to))).collect();
        let isr = match old.leader()? {
            leader if reached.contains(&leader) => return None,
            // With a leader that the broker still reaches, all replicas can be in sync again.
            leader if leader == broker && !reached.is_empty() => reached,
            _ => others,
        };
        let config = image.topic(partition.topic)?.config();
        let state = brokers.decide_leadership(old, old.clone(), &isr, &[], &config)?;
        let leader = state.leader().filter(|leader| isr.contains(leader))?;
        let connected = old.isr.iter().filter(|member| !inputs.unanswered_pings.contains(&(**member, leader))).count();
        let takes_writes = connected >= config.min_insync_effective(old.replication_factor());
        reach::mark_if(takes_writes, Mark::IsolatedBrokerLeft);
        takes_writes.then_some(Record::PartitionChanged { partition, state })
    });
    Decision::new(changed.collect(), CommandResponse::Done)
}

/// Returns the replica that should lead instead of a leader that is cut off; `None` if the leader should stay.
fn find_leader_beyond_cut(
    image: &ClusterImage,
    topic: &TopicState,
    state: &PartitionState,
    unreachable: &Unreachable,
) -> Option<BrokerId> {
    let leader = state.leader().filter(|_| !state.recovering)?;
    let reaches = |from: BrokerId, to: BrokerId| from == to || !unreachable.contains(&(from, to));
    // Only replicas with every committed record count, on either side.
    let is_copy = |b: &BrokerId| state.isr.contains(b) || state.elr.contains(b);
    let can_serve = |b: &BrokerId| image.is_active(*b) && !state.is_unusable(*b);
    let copies: Vec<BrokerId> = state.replicas.iter().copied().filter(|b| is_copy(b) && can_serve(b)).collect();
    let min_insync = topic.config().min_insync_effective(state.replication_factor());
    let side_of = |to: BrokerId| copies.iter().filter(|from| reaches(**from, to)).count();
    if side_of(leader) >= min_insync {
        return None;
    }
    // The current leader does not count for the other side: the cut may go both ways, so it may not be able to follow
    // there.
    let beyond = |b: &BrokerId| !reaches(*b, leader);
    let side_beyond = |to: BrokerId| copies.iter().filter(|from| **from != leader && reaches(**from, to)).count();
    copies.iter().copied().filter(beyond).find(|b| side_beyond(*b) >= min_insync)
}
