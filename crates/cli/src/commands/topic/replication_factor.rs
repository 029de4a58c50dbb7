//! `highwater topic alter --replication-factor`: chooses the replicas that each partition gains or loses.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use highwater_client::{
    Admin, BrokerId, BrokerStatus, MoveReason, PartitionMetadata, ReplicaMove, TopicMetadata, TopicPartition,
};

use crate::failure::{Failure, Outcome};

/// A broker, as far as the choice of replicas depends on it.
struct Candidate {
    rack: Option<String>,
    /// The broker is online, and not drained.
    takes_replicas: bool,
    /// The number of its replicas, of all topics.
    replicas: usize,
}

type Candidates = BTreeMap<BrokerId, Candidate>;

/// Returns the moves that give each partition of the topic `factor` replicas.
pub async fn plan(admin: &Admin, topic: &TopicMetadata, factor: usize) -> Outcome<Vec<ReplicaMove>> {
    let mut brokers = candidates(admin).await?;
    let mut moves = Vec::new();
    for partition in topic.partitions.iter().filter(|partition| partition.target_replicas().len() != factor) {
        let Some(to) = choose(partition.target_replicas(), &keep_first(partition), factor, &mut brokers) else {
            let usable = brokers.values().filter(|broker| broker.takes_replicas).count();
            return Err(Failure::failed(format!(
                "topic {} can't have replication factor {factor}: only {usable} broker(s) are online and not drained; \
                 nothing was changed",
                topic.name
            )));
        };
        moves.push(ReplicaMove {
            topic: topic.name.to_string(),
            partition: TopicPartition::new(topic.id, partition.id),
            from: partition.target_replicas(),
            to,
            reason: MoveReason::Requested,
        });
    }
    Ok(moves)
}

async fn candidates(admin: &Admin) -> Outcome<Candidates> {
    let check = admin.check_cluster().await?;
    let candidate = |id: BrokerId, rack: &Option<String>| {
        let state = check.brokers.iter().find(|broker| broker.id == id);
        let takes_replicas = state.is_some_and(|state| state.status == BrokerStatus::Online && !state.is_drained);
        (id, Candidate { rack: rack.clone(), takes_replicas, replicas: 0 })
    };
    let mut brokers: Candidates = check.cluster.brokers.iter().map(|it| candidate(it.id, &it.rack)).collect();
    for partition in admin.list_topics().await?.iter().flat_map(|topic| &topic.partitions) {
        for id in partition.target_replicas() {
            brokers.entry(id).and_modify(|broker| broker.replicas += 1);
        }
    }
    Ok(brokers)
}

/// Returns the replicas that are removed last: those in sync, and of those the leader.
fn keep_first(partition: &PartitionMetadata) -> Vec<BrokerId> {
    let followers = partition.isr.iter().copied().filter(|id| Some(*id) != partition.leader);
    partition.leader.into_iter().chain(followers).collect()
}

/// Adds or removes replicas one by one, and counts them in `brokers`. Returns `None` if there are too few brokers.
///
/// A new replica goes to a rack that has the fewest of the partition, and there to the broker with the fewest replicas.
/// A replica that is not `in_sync` is removed first, then one that shares its rack, then that of the fullest broker.
/// The leader, which is the first of `in_sync`, stays.
fn choose(
    mut replicas: Vec<BrokerId>,
    in_sync: &[BrokerId],
    factor: usize,
    brokers: &mut Candidates,
) -> Option<Vec<BrokerId>> {
    while replicas.len() != factor {
        let rack = |id: &BrokerId| brokers.get(id).and_then(|broker| broker.rack.as_deref());
        let crowding = |id: &BrokerId| {
            let in_rack = replicas.iter().filter(|other| rack(other) == rack(id)).count();
            (in_rack, brokers.get(id).map_or(0, |broker| broker.replicas))
        };
        if replicas.len() < factor {
            let free = brokers.iter().filter(|(id, broker)| broker.takes_replicas && !replicas.contains(id));
            let added = free.map(|(id, _)| *id).min_by_key(crowding)?;
            replicas.push(added);
            brokers.entry(added).and_modify(|broker| broker.replicas += 1);
        } else {
            let followers = replicas.iter().copied().filter(|id| in_sync.first() != Some(id));
            let removed = followers.max_by_key(|id| (Reverse(in_sync.contains(id)), crowding(id)))?;
            replicas.retain(|id| *id != removed);
            brokers.entry(removed).and_modify(|broker| broker.replicas = broker.replicas.saturating_sub(1));
        }
    }
    Some(replicas)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Brokers 1 and 2 are in one rack, and 3 to 5 in another. Broker 5 is drained.
    fn brokers() -> Candidates {
        let broker = |id| {
            let rack = Some(if id <= 2 { "a" } else { "b" }.to_owned());
            (BrokerId::new(id), Candidate { rack, takes_replicas: id != 5, replicas: 0 })
        };
        (1..=5).map(broker).collect()
    }

    fn chosen(replicas: &[u32], in_sync: &[u32], factor: usize, brokers: &mut Candidates) -> Option<Vec<u32>> {
        let ids = |ids: &[u32]| ids.iter().copied().map(BrokerId::new).collect::<Vec<_>>();
        choose(ids(replicas), &ids(in_sync), factor, brokers).map(|to| to.into_iter().map(BrokerId::get).collect())
    }

    #[test]
    fn new_replicas_go_to_another_rack_in_turn_and_not_to_a_drained_broker() {
        let mut brokers = brokers();
        let grown = [(); 3].map(|()| chosen(&[1], &[1], 2, &mut brokers).unwrap());
        assert_eq!(grown, [[1, 3], [1, 4], [1, 3]]);
        assert_eq!(chosen(&[1], &[1], 5, &mut brokers), None);
    }

    #[test]
    fn the_leader_the_replicas_in_sync_and_another_rack_are_kept() {
        assert_eq!(chosen(&[1, 2, 3], &[1, 2, 3], 2, &mut brokers()), Some(vec![1, 3]));
        assert_eq!(chosen(&[1, 2, 3], &[1, 2], 2, &mut brokers()), Some(vec![1, 2]));
        assert_eq!(chosen(&[1, 2, 3], &[2, 1, 3], 1, &mut brokers()), Some(vec![2]));
    }
}
