//! Finds out whether brokers have disk space for the replicas that a command moves to them.

use std::collections::BTreeMap;

use highwater_client::{Admin, BrokerCheck, BrokerId, ReplicaMove};

use super::progress::{ReplicaSizes, bytes_to_copy, sizes_for};
use crate::failure::{Failure, Outcome};
use crate::output::format_bytes;

/// Fails if a broker lacks the disk space for the replicas that `moves` bring to it. Such a move would never end.
/// Brokers that do not respond are not checked.
pub async fn check_space(admin: &Admin, moves: &[ReplicaMove]) -> Outcome {
    if moves.is_empty() {
        return Ok(());
    }
    let sizes = sizes_for(admin, moves).await;
    let brokers = admin.check_cluster().await?.brokers;
    let lacks = find_lacks_of_space(moves, &sizes, &brokers);
    if lacks.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "insufficient disk space, nothing was moved: {}; free some space, or exclude the broker with `highwater \
         cluster drain`",
        lacks.join("; ")
    )))
}

/// Describes each broker that lacks disk space, with the space that it needs and has.
fn find_lacks_of_space(moves: &[ReplicaMove], sizes: &ReplicaSizes, brokers: &[BrokerCheck]) -> Vec<String> {
    let mut needed: BTreeMap<BrokerId, u64> = BTreeMap::new();
    for (broker, bytes) in moves.iter().flat_map(|replica_move| bytes_to_copy(replica_move, sizes)) {
        *needed.entry(broker).or_default() += bytes;
    }
    let lack = |(broker, needed): (BrokerId, u64)| {
        let dirs = &brokers.iter().find(|check| check.id == broker)?.data_dirs;
        let usable = dirs.iter().filter(|dir| dir.takes_logs());
        let free: u64 = usable.map(|dir| dir.free_bytes).sum();
        // A broker without a usable data directory can't take an empty replica either.
        let has_space = dirs.is_empty() || free > needed;
        let needed = format_bytes(needed);
        let free = format_bytes(free);
        (!has_space).then(|| format!("broker {broker} needs {needed}, and has {free} available"))
    };
    needed.into_iter().filter_map(lack).collect()
}

#[cfg(test)]
mod tests {
    use highwater_client::{BrokerStatus, DataDirCheck, MoveReason, PartitionId, TopicId, TopicPartition};

    use super::*;

    fn broker(id: u32, free_bytes: u64, is_full: bool) -> BrokerCheck {
        let dir = DataDirCheck {
            path: "/d".to_owned(),
            free_bytes,
            total_bytes: 1 << 20,
            is_full,
            is_cordoned: false,
            error: None,
            id: None,
        };
        BrokerCheck {
            id: BrokerId::new(id),
            status: BrokerStatus::Online,
            status_for: None,
            is_drained: false,
            data_dirs: vec![dir],
        }
    }

    #[test]
    fn a_broker_needs_space_for_all_replicas_that_it_gets_and_a_full_disk_has_none() {
        let ids = |ids: &[u32]| ids.iter().copied().map(BrokerId::new).collect::<Vec<_>>();
        let partition = |id| TopicPartition::new(TopicId::from_u128(1), PartitionId::new(id));
        let planned = |id, to| ReplicaMove {
            topic: "t".to_owned(),
            partition: partition(id),
            from: ids(&[1]),
            to: ids(&[to]),
            reason: MoveReason::Load,
        };
        let moves = [planned(0, 2), planned(1, 2), planned(2, 3), planned(3, 4)];
        let sizes = ReplicaSizes::from([0, 1, 2].map(|id| ((BrokerId::new(1), partition(id)), 100)));
        let lacks = |two, three| {
            find_lacks_of_space(&moves, &sizes, &[broker(1, 0, true), broker(2, two, false), broker(3, 500, three)])
        };
        assert!(lacks(201, false).is_empty());
        assert_eq!(lacks(199, false), ["broker 2 needs 200 B, and has 199 B available"]);
        assert_eq!(lacks(201, true), ["broker 3 needs 100 B, and has 0 B available"]);
    }
}
