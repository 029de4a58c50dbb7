//! Tests where a leader lets a follower with an empty log begin.

use highwater_metadata::{ReplicaLogEnd, UncleanReport};
use highwater_replication_core::FollowerFetch;

use super::*;

/// Adds broker 2 as a replica that has not been in sync since an unclean election.
async fn add_possibly_diverged_replica(replicas: &mut TestReplicas, tp: TopicPartition) {
    let change = |state: &mut PartitionState| {
        state.replicas.push(broker(2));
        let chosen = ReplicaLogEnd {
            broker: broker(ME),
            last_epoch: LeaderEpoch::NONE,
            log_start_offset: Offset::ZERO,
            high_watermark: Offset::ZERO,
            log_end_offset: Offset::ZERO,
        };
        let leader_epoch = state.leader_epoch;
        state.unclean =
            Some(UncleanReport { leader_epoch, chosen, others: Vec::new(), not_heard: Vec::new(), timed_out: false });
    };
    replicas.change(tp, change).await;
}

/// Returns the offset from which broker 2 gets records, if its log is empty and starts at `start`.
fn start_of_empty_follower(replicas: &TestReplicas, tp: TopicPartition, start: i64) -> i64 {
    let mut start = Offset::new(start);
    for _ in 0..3 {
        let fetch = FollowerFetch {
            follower: broker(2),
            broker_epoch: BrokerEpoch::new(12),
            leader_epoch: replicas.image.partition(tp).unwrap().leader_epoch,
            fetch_offset: start,
            durable_offset: start,
            last_fetched_epoch: LeaderEpoch::NONE,
            log_start_offset: start,
            disk_full: false,
        };
        match replicas.partition(tp).on_replica_fetch(&fetch) {
            Ok(_) => return start.get(),
            Err(error) => (start, _) = error.valid_offsets().unwrap(),
        }
    }
    panic!("the leader accepts no start, not even {start}");
}

#[tokio::test(start_paused = true)]
async fn after_an_unclean_election_an_empty_follower_starts_at_the_leaders_start() {
    for start in 0..=4 {
        let mut replicas = TestReplicas::start().await;
        let tp = partition_of(replicas.create_topic(1, &[ME], &[]).await, 0);
        replicas.append(tp, Acks::All, None, batch_at(&["a", "b", "c"], 5)).await.unwrap();
        replicas.partition(tp).delete_records(Some(Offset::new(1))).await.unwrap();
        add_possibly_diverged_replica(&mut replicas, tp).await;
        assert_eq!(start_of_empty_follower(&replicas, tp, start), 1, "from {start}");
    }
}

#[tokio::test(start_paused = true)]
async fn after_an_unclean_election_an_empty_follower_starts_at_the_tiers_end() {
    for start in 0..=5 {
        let mut tiered = Tiered::start().await;
        tiered.configure(&[("local.retention.ms", "-1")]).await;
        tiered.append(batch_at(&["a", "b"], 5)).await;
        tiered.commit_until(|tiered| tiered.committed_tier().end().get() == 2).await;
        tiered.append(batch_at(&["c", "d"], 5)).await;
        assert_eq!(tiered.local_start(), 0);
        let tp = tiered.partition().tp();
        add_possibly_diverged_replica(&mut tiered.replicas, tp).await;
        assert_eq!(start_of_empty_follower(&tiered.replicas, tp, start), 2, "from {start}");
    }
}
