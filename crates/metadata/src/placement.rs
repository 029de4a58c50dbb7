//! Chooses the brokers for the replicas of new partitions.
//!
//! The algorithm is greedy: each choice takes the broker with the least load so far. This has four effects. The numbers
//! of leaders that brokers have of a topic differ by one at most. Replicas are spread over racks. The followers of one
//! leader are spread over the other brokers, so that its load is spread when it dies. Many small topics are spread
//! evenly, too. The seed decides between equals.
//!
//! Brokers whose disks are nearly full get replicas only where racks or the replication factor need them. They can lead
//! those partitions. Brokers whose disks are full get replicas only where the replication factor needs them, and lead
//! only if all brokers are full.

use std::collections::BTreeMap;

use highwater_types::BrokerId;

/// The state of a broker's fullest disk, as far as it matters for placing replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskFill {
    /// The disks have room, or the broker has not reported them.
    HasRoom,
    /// More than [`DISK_USE_MAX`](crate::DISK_USE_MAX) percent of a disk are in use.
    NearlyFull,
    /// The broker rejects writes.
    Full,
}

/// A broker that can take replicas, with its current load.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementBroker {
    pub id: BrokerId,
    pub rack: Option<String>,
    /// The broker is unfenced, so that its replicas are in sync from the start. Other brokers get replicas only if
    /// there are too few active ones.
    pub active: bool,
    pub fill: DiskFill,
    /// The number of partitions of the growing topic for which this broker is the preferred leader.
    pub topic_leaders: usize,
    /// The number of replicas that it has of the growing topic.
    pub topic_replicas: usize,
    /// The number of partitions of all topics for which this broker is the preferred leader.
    pub leaders: usize,
    /// The number of replicas that it has of all topics.
    pub replicas: usize,
}

/// Returns the replicas of `partitions` new partitions, the preferred leader first.
///
/// The result is empty if there are fewer brokers than `replication_factor`, or if none is active.
pub fn place(
    brokers: &[PlacementBroker],
    partitions: usize,
    replication_factor: usize,
    seed: u64,
) -> Vec<Vec<BrokerId>> {
    let active = brokers.iter().filter(|b| b.active).count();
    if replication_factor == 0 || brokers.len() < replication_factor || active == 0 {
        return Vec::new();
    }
    let only_active = active >= replication_factor;
    let mut load: Vec<PlacementBroker> = brokers.iter().filter(|b| b.active || !only_active).cloned().collect();
    let mut pairs: BTreeMap<(usize, usize), usize> = BTreeMap::new();
    let mut placed = Vec::with_capacity(partitions);
    for partition in 0..partitions {
        let tie = |index: usize| mix(seed ^ mix((partition as u64) << 32 | index as u64));
        let mut chosen: Vec<usize> = Vec::with_capacity(replication_factor);
        let leader = (0..load.len()).filter(|i| load[*i].active).min_by_key(|i| {
            let b = &load[*i];
            (b.fill, b.topic_leaders, b.topic_replicas, b.leaders, b.replicas, tie(*i))
        });
        let Some(leader) = leader else { return Vec::new() };
        chosen.push(leader);
        while chosen.len() < replication_factor {
            let follower = (0..load.len()).filter(|i| !chosen.contains(i)).min_by_key(|i| {
                let b = &load[*i];
                let in_rack = chosen.iter().filter(|c| load[**c].rack == b.rack).count();
                let paired = pairs.get(&(leader, *i)).copied().unwrap_or(0);
                let is_full = b.fill == DiskFill::Full;
                (!b.active, is_full, in_rack > 0, b.fill, in_rack, b.topic_replicas, paired, b.replicas, tie(*i))
            });
            let Some(follower) = follower else { return Vec::new() };
            *pairs.entry((leader, follower)).or_default() += 1;
            chosen.push(follower);
        }
        share_leadership(&load, &mut chosen);
        let leader = chosen[0];
        load[leader].topic_leaders += 1;
        load[leader].leaders += 1;
        for index in &chosen {
            load[*index].topic_replicas += 1;
            load[*index].replicas += 1;
        }
        placed.push(chosen.into_iter().map(|i| load[i].id).collect());
    }
    placed
}

/// Creates a follower with nearly full disks the leader, if it leads fewer partitions than the chosen leader. `chosen`
/// are positions in `load`, the leader first.
///
/// **Example**: the disks of brokers 2 and 3 are 86 % full, and each partition has replicas on brokers 1, 2 and 3. A
/// leader needs no more space than a follower, so there is no reason for broker 1 to lead all partitions.
fn share_leadership(load: &[PlacementBroker], chosen: &mut [usize]) {
    let broker = |position: usize| &load[chosen[position]];
    let was_passed_over =
        |other: &PlacementBroker| other.active && other.fill == DiskFill::NearlyFull && other.fill > broker(0).fill;
    let candidates = (0..chosen.len()).filter(|position| *position == 0 || was_passed_over(broker(*position)));
    let leader = candidates.min_by_key(|position| (broker(*position).topic_leaders, broker(*position).leaders));
    chosen[..=leader.unwrap_or(0)].rotate_right(1);
}

/// Mixes the bits of a number. This is SplitMix64's finalizer: different numbers have different results, without a
/// visible pattern.
pub(crate) fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
