//! Decides elections that an operator asks for (KIP-460): of preferred leaders, and unclean ones. Also decides how fast
//! partitions return to their preferred leaders by themselves.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::{BrokerId, TopicPartition};

use super::{Brokers, Decision};
use crate::command::{CommandResponse, Election, ElectionOutcome};
use crate::election;
use crate::image::{ClusterImage, TopicState};
use crate::leadership::Leadership;
use crate::partition_state::PartitionState;
use crate::record::Record;

/// Partitions that return to their preferred leaders at the same time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PreferredReturns {
    pub partitions: BTreeSet<TopicPartition>,
    /// Other partitions have to wait for the next time.
    pub has_more: bool,
}

/// Returns the partitions that should return to their preferred leaders now: at most `per_broker_max` for each of these
/// brokers. A broker that has just started has cold caches, and all clients of its partitions connect to it.
///
/// Partitions for which `must_stay` is true are left out. So are those with a lost object, because their leader may be
/// the only replica that can upload it again.
///
/// **Example**: broker 1 restarts, and is the preferred leader of 70 partitions. With a maximum of 30, three calls
/// return 30, 30 and 10 partitions, if the elections are held in between.
pub fn next_preferred_returns(
    image: &ClusterImage,
    must_stay: impl Fn(TopicPartition) -> bool,
    per_broker_max: usize,
) -> PreferredReturns {
    let mut returns = PreferredReturns::default();
    let mut counts: BTreeMap<BrokerId, usize> = BTreeMap::new();
    for (partition, state) in image.partitions() {
        let Some(preferred) = available_preferred_leader(image, state) else { continue };
        let has_lost_object = || image.tier(partition).and_then(|tier| tier.scrub.as_ref()?.lost.as_ref()).is_some();
        if state.leader() == Some(preferred) || must_stay(partition) || has_lost_object() {
            continue;
        }
        let count = counts.entry(preferred).or_default();
        if *count < per_broker_max {
            *count += 1;
            returns.partitions.insert(partition);
        } else {
            returns.has_more = true;
        }
    }
    returns
}

/// Returns the first replica, if it can lead now.
fn available_preferred_leader(image: &ClusterImage, state: &PartitionState) -> Option<BrokerId> {
    state.replicas.first().copied().filter(|first| can_take_over(image, state, *first))
}

fn can_take_over(image: &ClusterImage, state: &PartitionState, broker: BrokerId) -> bool {
    state.isr.contains(&broker) && image.takes_load(broker) && !state.is_unusable(broker) && !state.recovering
}

/// Elects the first of the followers `successors` that can lead now. The ISR stays. Returns `None` if none can lead.
pub(super) fn hand_over(image: &ClusterImage, old: &PartitionState, successors: &[BrokerId]) -> Option<PartitionState> {
    let leader = successors.iter().copied().find(|broker| can_take_over(image, old, *broker))?;
    let leadership = Leadership::Led { leader, compared_start: old.compared_start() };
    let next = PartitionState { leadership, leader_epoch: old.leader_epoch.next(), ..old.clone() };
    election::with_new_partition_epoch(old, next)
}

/// Elects leaders for `partitions`, or for all partitions if the set is empty. An unclean election for all partitions
/// leaves out those that [`waits_for_copies_of_move`].
pub(super) fn elect_leaders(
    image: &ClusterImage,
    election: Election,
    partitions: &BTreeSet<TopicPartition>,
) -> Decision {
    let brokers = Brokers::unchanged(image);
    let mut records = Vec::new();
    let mut outcomes = Vec::new();
    let all = image.partitions().map(|(partition, _)| partition).filter(|_| partitions.is_empty());
    for partition in partitions.iter().copied().chain(all) {
        let topic = image.topic(partition.topic);
        let (outcome, state) = match topic.and_then(|topic| Some((topic, topic.partition(partition.partition)?))) {
            None => (ElectionOutcome::UnknownPartition, None),
            Some((_, old)) if election == Election::Preferred => elect_preferred_leader(image, old),
            Some((_, old)) if partitions.is_empty() && waits_for_copies_of_move(old) => {
                (ElectionOutcome::NotNeeded, None)
            }
            Some((topic, old)) => ask_for_unclean_election(image, &brokers, topic, old),
        };
        if !partitions.is_empty() || outcome != ElectionOutcome::NotNeeded {
            outcomes.push((partition, outcome));
        }
        records.extend(state.map(|state| Record::PartitionChanged { partition, state }));
    }
    Decision::new(records, CommandResponse::LeadersElected { partitions: outcomes })
}

fn elect_preferred_leader(image: &ClusterImage, old: &PartitionState) -> (ElectionOutcome, Option<PartitionState>) {
    let preferred = old.replicas.first().copied();
    if preferred == old.leader() && preferred.is_some() {
        return (ElectionOutcome::NotNeeded, None);
    }
    match hand_over(image, old, preferred.as_slice()) {
        Some(next) => (ElectionOutcome::Elected, Some(next)),
        None => (ElectionOutcome::PreferredNotAvailable, None),
    }
}

/// Returns whether replicas are being moved, nobody leads, and a replica with every committed record is only on a
/// fenced broker. It leads again once its broker is back.
///
/// **Example**: a partition moves from broker 1 to broker 2, which has copied a tenth of the log. Broker 1 restarts,
/// and an operator asks for unclean elections in the whole cluster. Broker 2 would win, and nine tenths would be lost.
fn waits_for_copies_of_move(state: &PartitionState) -> bool {
    state.is_moving() && state.leader().is_none() && state.candidates().any(|broker| state.seems_intact(broker))
}

/// Holds an unclean election as soon as possible, whatever the topic's policy (T19). The request is noted in the
/// partition's state. Then the replicas report where their logs end, and the one whose log goes furthest is elected.
///
/// A leader whose log can't be opened serves nobody, and keeps the leadership only because no other replica has every
/// committed record. So the operator's request replaces it too.
fn ask_for_unclean_election(
    image: &ClusterImage,
    brokers: &Brokers<'_>,
    topic: &TopicState,
    old: &PartitionState,
) -> (ElectionOutcome, Option<PartitionState>) {
    if old.leader().is_some_and(|leader| !old.is_unopened(leader)) {
        return (ElectionOutcome::NotNeeded, None);
    }
    if !old.replicas.iter().any(|replica| image.is_active(*replica) && !old.is_unopened(*replica)) {
        return (ElectionOutcome::NoReplicaAvailable, None);
    }
    let config = topic.config();
    let mut next = old.clone();
    next.open_election().unclean_asked = true;
    let settled = brokers.decide_leadership(old, next, &old.isr, &[], &config);
    match &settled {
        Some(state) if state.leader().is_some() => (ElectionOutcome::Elected, settled),
        _ => (ElectionOutcome::Awaited, settled),
    }
}
