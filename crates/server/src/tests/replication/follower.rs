//! Replication through failovers, restarts and faults.

use std::sync::Arc;
use std::time::Duration;

use highwater_broker::BrokerConfig;
use highwater_broker::produce::Acks;
use highwater_metadata::{MoveThrottle, Record, ThrottleChange};
use highwater_storage::ReadPlan;
use highwater_storage::sim::{SimDisk, SimLatency};
use highwater_types::{BrokerId, Offset, TimestampMs};

use super::cluster::*;

const REPLICATED: (&str, &str) = ("durability", "replicated");

#[tokio::test]
async fn records_reach_every_replica_and_are_committed_in_every_partition() {
    for durability in ["sync", "replicated"] {
        let mut cluster = Cluster::start(3).await;
        let topic = cluster.create_topic(12, &[1, 2, 3], &[("durability", durability)]).await;
        let appends = (0..12).flat_map(|p| (0..20).map(move |n| (p, n)));
        let mut waiting: Vec<_> =
            appends.map(|(p, n)| cluster.append(1, tp(topic, p), Acks::All, batch(&["a", &n.to_string()]))).collect();
        for response in &mut waiting {
            let response = soon(response.recv()).await.unwrap();
            assert!(response.results[0].1.is_ok(), "{response:?}");
        }
        for p in 0..12 {
            cluster.converged(tp(topic, p)).await;
            assert_eq!(cluster.log_end(3, tp(topic, p)), 40);
        }
    }
}

#[tokio::test]
async fn with_durability_sync_records_commit_only_once_every_in_sync_disk_has_them() {
    let mut cluster = Cluster::start(3).await;
    let topic = cluster.create_topic(1, &[1, 2, 3], &[]).await;
    let tp = tp(topic, 0);
    let slow = Duration::from_millis(30);
    cluster.nodes[&2].disk.set_latency(SimLatency { sync: (slow, 2 * slow), ..SimLatency::default() });
    let mut waiting: Vec<_> = (0..30).map(|_| cluster.append(1, tp, Acks::All, batch(&["x"]))).collect();
    let mut was_ahead = false;
    eventually(|| {
        // The order matters: a replica's durable offset only grows.
        let committed = cluster.high_watermark(1, tp);
        let on_disk = cluster.durable(2, tp);
        assert!(committed <= on_disk, "{committed} are committed, {on_disk} on broker 2's disk");
        was_ahead |= cluster.log_end(2, tp) > on_disk;
        committed == 30
    })
    .await;
    assert!(was_ahead, "the follower appends before it has synced");
    for response in &mut waiting {
        assert!(soon(response.recv()).await.unwrap().results[0].1.is_ok());
    }
}

#[tokio::test]
async fn a_high_watermark_reaches_followers_without_new_records() {
    let mut cluster = Cluster::start(3).await;
    let topic = cluster.create_topic(1, &[1, 2, 3], &[]).await;
    cluster.commit(1, tp(topic, 0), batch(&["a", "b"])).await;
    eventually(|| [2, 3].iter().all(|id| cluster.high_watermark(*id, tp(topic, 0)) == 2)).await;
}

#[tokio::test]
async fn a_deposed_leader_truncates_uncommitted_records_and_copies_the_new_leader_s() {
    let mut cluster = Cluster::start(2).await;
    let topic = cluster.create_topic(1, &[1, 2], &[("min.insync.replicas", "1")]).await;
    let tp = tp(topic, 0);
    cluster.commit(1, tp, batch(&["both"])).await;
    cluster.converged(tp).await;
    // Broker 2 is elected, and broker 1 does not learn of it. It appends, but commits nothing.
    cluster.withhold_metadata(1);
    cluster
        .change(tp, |state| {
            state.leadership = Some(BrokerId::new(2)).into();
            state.isr = vec![BrokerId::new(2)];
        })
        .await;
    let mut lost = cluster.append(1, tp, Acks::All, batch(&["1 only", "1 only"]));
    cluster.commit(2, tp, batch(&["2", "2", "2"])).await;
    assert_eq!(cluster.high_watermark(1, tp), 1);
    cluster.deliver_metadata(1).await;
    let response = soon(lost.recv()).await.unwrap();
    assert!(response.results[0].1.is_err(), "its outcome is not known: {response:?}");
    cluster.converged(tp).await;
    assert_eq!(cluster.log_end(1, tp), 4);
    eventually(|| cluster.isr(tp).len() == 2).await;
}

#[tokio::test]
async fn all_replicas_have_the_same_log_after_many_failovers() {
    let mut cluster = Cluster::start(3).await;
    let topic = cluster.create_topic(1, &[1, 2, 3], &[REPLICATED, ("min.insync.replicas", "1")]).await;
    let tp = tp(topic, 0);
    cluster.commit(1, tp, batch(&["start"])).await;
    cluster.converged(tp).await;
    // In each term, the other brokers do not see the new leader before its term is over.
    for (reign, leader) in [2, 3, 1, 3, 2, 1, 2].into_iter().enumerate() {
        (1..=3).for_each(|id| cluster.withhold_metadata(id));
        cluster
            .change(tp, |state| {
                state.leadership = Some(BrokerId::new(leader)).into();
                state.isr = (1..=3).map(BrokerId::new).collect();
            })
            .await;
        cluster.deliver_metadata(leader).await;
        let reign = reign.to_string();
        let _ = cluster.append(leader, tp, Acks::None, batch(&[&reign, "x"][..1 + reign.len() % 2]));
    }
    for id in 1..=3 {
        cluster.deliver_metadata(id).await;
    }
    cluster.converged(tp).await;
}

#[tokio::test]
async fn a_leader_that_wrote_nothing_accepts_records_of_older_epochs_from_the_next_leader() {
    let mut cluster = Cluster::start(2).await;
    let topic = cluster.create_topic(1, &[1, 2], &[REPLICATED, ("min.insync.replicas", "1")]).await;
    let tp = tp(topic, 0);
    cluster.commit(1, tp, batch(&["a"])).await;
    cluster.converged(tp).await;
    // Broker 2 leads in epoch 1 while broker 1 still appends in epoch 0. Then broker 1 leads again.
    cluster.withhold_metadata(1);
    cluster.change(tp, |state| state.leadership = Some(BrokerId::new(2)).into()).await;
    let _ = cluster.append(1, tp, Acks::None, batch(&["b", "c"]));
    cluster.change(tp, |state| state.leadership = Some(BrokerId::new(1)).into()).await;
    cluster.deliver_metadata(1).await;
    cluster.converged(tp).await;
    assert_eq!(cluster.log_end(2, tp), 3);
}

#[tokio::test]
async fn a_follower_behind_the_leader_s_log_start_restarts_its_log_there() {
    let mut cluster = Cluster::start(2).await;
    let topic = cluster
        .create_topic_with_isr(1, &[1, 2], &[1], &[("min.insync.replicas", "1"), ("segment.bytes", "1024")])
        .await;
    let tp = tp(topic, 0);
    cluster.converged(tp).await;
    cluster.withhold_metadata(2);
    let disk = cluster.kill(2).await;
    cluster.change(tp, |state| state.isr = vec![BrokerId::new(1)]).await;
    for n in 0..20 {
        cluster.commit(1, tp, large(n, 500)).await;
    }
    let partition = cluster.partition(1, tp);
    partition.delete_records(Some(Offset::new(15))).await.unwrap();
    cluster.start_node(2, disk, |_| {}).await;
    cluster.converged(tp).await;
    assert_eq!((cluster.log_start(2, tp), cluster.log_end(2, tp)), (15, 20));
    eventually(|| cluster.isr(tp).len() == 2).await;
    // T5: after another deletion, the follower's log start moves as well.
    partition.delete_records(Some(Offset::new(18))).await.unwrap();
    eventually(|| cluster.log_start(2, tp) == 18).await;
}

/// A response is matched with its fetch by the last epoch of the log, which changes when the log becomes empty.
#[tokio::test]
async fn a_follower_continues_after_all_records_were_deleted() {
    let mut cluster = Cluster::start(2).await;
    let topic = cluster.create_topic(1, &[1, 2], &[("min.insync.replicas", "2")]).await;
    let tp = tp(topic, 0);
    for n in 1..=3 {
        cluster.commit(1, tp, batch(&["a"])).await;
        cluster.partition(1, tp).delete_records(None).await.unwrap();
        assert_eq!((cluster.log_start(2, tp), cluster.log_end(2, tp)), (n, n));
    }
    cluster.commit(1, tp, batch(&["b"])).await;
    cluster.converged(tp).await;
}

#[tokio::test]
async fn cold_records_of_several_partitions_are_read_from_files() {
    let mut cluster = Cluster::start(0).await;
    cluster.start_node(1, SimDisk::new(1), |config| config.settings.cache_bytes = 64 << 10).await;
    cluster.start_node(2, SimDisk::new(2), |config| config.settings.cache_bytes = 64 << 10).await;
    let topic = cluster.create_topic_with_isr(3, &[1, 2], &[1], &[REPLICATED, ("min.insync.replicas", "1")]).await;
    cluster.withhold_metadata(2);
    let disk = cluster.kill(2).await;
    for p in 0..3 {
        cluster.change(tp(topic, p), |state| state.isr = vec![BrokerId::new(1)]).await;
        for n in 0..40 {
            cluster.commit(1, tp(topic, p), large(n * 3 + u64::from(p), 100_000)).await;
        }
    }
    cluster.start_node(2, disk, |config| config.settings.cache_bytes = 64 << 10).await;
    for p in 0..3 {
        cluster.converged(tp(topic, p)).await;
        eventually(|| cluster.isr(tp(topic, p)).len() == 2).await;
    }
}

#[tokio::test]
async fn a_copy_that_waits_for_its_turn_does_not_delay_partitions_in_sync() {
    let mut cluster = Cluster::start(0).await;
    let slowly = |config: &mut BrokerConfig| {
        config.settings.cache_bytes = 64 << 10;
        config.settings.move_bytes_per_second_max = 1;
    };
    cluster.start_node(1, SimDisk::new(1), slowly).await;
    let topic = cluster.create_topic_with_isr(1, &[1, 2], &[1], &[REPLICATED, ("min.insync.replicas", "1")]).await;
    let copied = tp(topic, 0);
    for n in 0..80 {
        cluster.commit(1, copied, large(n, 100_000)).await;
    }
    cluster.start_node(2, SimDisk::new(2), |_| {}).await;
    // The first reads need not wait. The next one would, for weeks.
    eventually(|| cluster.log_end(2, copied) > 0).await;
    let topic = cluster.create_topic(1, &[1, 2], &[("min.insync.replicas", "2")]).await;
    cluster.commit(1, tp(topic, 0), batch(&["a"])).await;
    cluster.converged(tp(topic, 0)).await;
    assert!(cluster.log_end(2, copied) < cluster.log_end(1, copied));
    assert_eq!(cluster.isr(copied), [1]);
    cluster.nodes[&1].replicas.throttles.copying.set_bound("broker.move_bytes_per_second_max", None);
    cluster.converged(copied).await;
    eventually(|| cluster.isr(copied).len() == 2).await;
}

#[tokio::test]
async fn a_throttle_slows_the_replicas_that_a_move_adds_and_no_others() {
    let mut cluster = Cluster::start(0).await;
    cluster.start_node(1, SimDisk::new(1), |config| config.settings.cache_bytes = 64 << 10).await;
    let topic = cluster.create_topic_with_isr(2, &[1, 2], &[1], &[REPLICATED, ("min.insync.replicas", "1")]).await;
    let moved = tp(topic, 0);
    let returning = tp(topic, 1);
    cluster.change(moved, |state| state.adding = vec![BrokerId::new(2)]).await;
    for n in 0..40 {
        cluster.commit(1, moved, large(n, 100_000)).await;
        cluster.commit(1, returning, large(n, 100_000)).await;
    }
    let set_throttle = async |cluster: &Cluster, bytes_per_second| {
        let change = ThrottleChange { broker: None, throttle: MoveThrottle::Leader, bytes_per_second };
        cluster.decide(Record::MoveThrottleChanged(change)).await;
        cluster.nodes[&1].replicas.throttles.apply(&cluster.image.lock().throttles);
    };
    set_throttle(&cluster, Some(1)).await;
    cluster.start_node(2, SimDisk::new(2), |_| {}).await;
    eventually(|| cluster.isr(returning).len() == 2).await;
    // The first read of the move need not wait. The next one would, for days.
    assert!(cluster.log_end(2, moved) < cluster.log_end(1, moved) / 2);
    set_throttle(&cluster, None).await;
    cluster.converged(moved).await;
}

#[tokio::test]
async fn replicas_that_catch_up_do_not_push_the_newest_batches_out_of_the_cache() {
    let mut cluster = Cluster::start(0).await;
    let small_cache = |config: &mut BrokerConfig| {
        config.settings.cache_bytes = 1 << 20;
        // Otherwise checkpoints would empty the cache of an idle log.
        config.settings.checkpoint_interval_ms = 3_600_000;
    };
    let configs = [REPLICATED, ("min.insync.replicas", "1")];
    cluster.start_node(1, SimDisk::new(1), small_cache).await;
    let copied = tp(cluster.create_topic_with_isr(1, &[1, 2], &[1], &configs).await, 0);
    for n in 0..40 {
        cluster.commit(1, copied, large(n, 100_000)).await;
    }
    // Broker 2 leads a partition whose batches take most of its cache.
    cluster.start_node(2, SimDisk::new(2), small_cache).await;
    let busy = tp(cluster.create_topic(1, &[2], &configs).await, 0);
    for n in 0..8 {
        cluster.commit(2, busy, large(n, 100_000)).await;
    }
    eventually(|| cluster.isr(copied).len() == 2).await;
    // A log gives up its part of the cache only when it appends.
    cluster.commit(2, busy, large(8, 100_000)).await;
    let is_cached = |id, tp, offset| {
        matches!(cluster.partition(id, tp).read_log(Offset::new(offset), 1 << 20), Ok(ReadPlan::Cached(_)))
    };
    assert!(is_cached(2, busy, 0), "the broker that has copied 4 MB keeps the batches of its own partition");
    assert!(is_cached(1, copied, 32) && !is_cached(1, copied, 0), "the leader keeps its newest batches, and no others");
}

#[tokio::test]
async fn a_batch_larger_than_the_limit_of_a_response_is_replicated() {
    let mut cluster = Cluster::start(2).await;
    let topic = cluster.create_topic(2, &[1, 2], &[("max.message.bytes", "30000000")]).await;
    for p in 0..2 {
        cluster.commit(1, tp(topic, p), large(1, 20 << 20)).await;
        cluster.commit(1, tp(topic, p), batch(&["after it"])).await;
    }
    cluster.converged(tp(topic, 1)).await;
}

#[tokio::test]
async fn a_leader_that_restarts_on_another_port_is_followed_again() {
    let mut cluster = Cluster::start(2).await;
    let topic = cluster.create_topic(3, &[1, 2], &[]).await;
    cluster.commit(1, tp(topic, 0), batch(&["a"])).await;
    let disk = cluster.kill(1).await;
    // After the restart, broker 1 has another port and another leader epoch.
    cluster.start_node(1, disk, |_| {}).await;
    for p in 0..3 {
        cluster.change(tp(topic, p), |state| state.leader_epoch = state.leader_epoch.next()).await;
        cluster.commit(1, tp(topic, p), batch(&["b"])).await;
        cluster.converged(tp(topic, p)).await;
    }
}

#[tokio::test]
async fn a_follower_that_learns_of_a_topic_before_its_leader_retries_until_the_leader_knows_it() {
    let mut cluster = Cluster::start(2).await;
    cluster.withhold_metadata(1);
    let topic = cluster.create_topic(4, &[1, 2], &[]).await;
    eventually(|| cluster.nodes[&2].replicas.partitions.find(tp(topic, 3)).is_ok()).await;
    // There are more rejections than partitions, so at least one fetch was repeated.
    let pauses = Arc::clone(&cluster.nodes[&2].pauses);
    eventually(|| pauses.count() > 4).await;
    cluster.deliver_metadata(1).await;
    for p in 0..4 {
        cluster.commit(1, tp(topic, p), batch(&["a"])).await;
    }
}

#[tokio::test]
async fn a_follower_continues_by_itself_once_its_full_disk_has_space() {
    let mut cluster = Cluster::start(2).await;
    let topic = cluster.create_topic(1, &[1, 2], &[]).await;
    let tp = tp(topic, 0);
    cluster.commit(1, tp, batch(&["a"])).await;
    let disk = cluster.nodes[&2].disk.clone();
    disk.set_capacity(disk.used_bytes());
    let status = cluster.partition(2, tp).dir().status().clone();
    eventually(|| status.is_full()).await;
    let mut waiting = cluster.append(1, tp, Acks::All, batch(&["b"]));
    let early = tokio::time::timeout(Duration::from_millis(300), waiting.recv()).await;
    assert!(early.is_err() && cluster.log_end(2, tp) == 1);
    disk.set_capacity(u64::MAX);
    assert!(soon(waiting.recv()).await.unwrap().results[0].1.is_ok());
}

#[tokio::test]
async fn leader_and_follower_drop_a_deleted_topic() {
    let mut cluster = Cluster::start(2).await;
    let topic = cluster.create_topic(1, &[1, 2], &[]).await;
    let other = cluster.create_topic(1, &[1, 2], &[]).await;
    cluster.commit(1, tp(topic, 0), batch(&["a"])).await;
    cluster.decide(highwater_metadata::Record::TopicDeleted { topic, at: TimestampMs::NONE }).await;
    assert!(cluster.nodes[&2].replicas.partitions.find(tp(topic, 0)).is_err());
    cluster.commit(1, tp(other, 0), batch(&["b"])).await;
    cluster.converged(tp(other, 0)).await;
}

#[tokio::test]
async fn a_stopped_follower_leaves_the_isr_and_rejoins_once_caught_up() {
    let mut cluster = Cluster::start(1).await;
    let leader = cluster.kill(1).await;
    cluster.start_node(1, leader, |config| config.settings.replica_lag_time_max_ms = 500).await;
    cluster.start_node(2, SimDisk::new(2), |_| {}).await;
    let topic = cluster.create_topic(1, &[1, 2], &[("min.insync.replicas", "1")]).await;
    let tp = tp(topic, 0);
    cluster.commit(1, tp, batch(&["a"])).await;
    let disk = cluster.kill(2).await;
    // This write waits until the ISR has shrunk.
    cluster.commit(1, tp, batch(&["b"])).await;
    assert_eq!(cluster.isr(tp), [1]);
    cluster.start_node(2, disk, |_| {}).await;
    eventually(|| cluster.isr(tp).len() == 2).await;
    cluster.converged(tp).await;
    assert!(cluster.consumer_can_read(1, tp, 1));
}

#[tokio::test]
async fn a_follower_reports_its_leader_as_unreachable_until_it_is_back() {
    let mut cluster = Cluster::start(2).await;
    let topic = cluster.create_topic(1, &[1, 2], &[]).await;
    cluster.commit(1, tp(topic, 0), batch(&["a"])).await;
    let unreachable = Arc::clone(&cluster.nodes[&2].unreachable);
    assert!(unreachable.lock().is_empty());
    let disk = cluster.kill(1).await;
    eventually(|| *unreachable.lock() == [BrokerId::new(1)].into()).await;
    cluster.start_node(1, disk, |_| {}).await;
    eventually(|| unreachable.lock().is_empty()).await;
}

#[tokio::test]
async fn several_streams_do_not_end_each_other_and_report_their_leader_once() {
    let mut cluster = Cluster::start(1).await;
    cluster.start_node(2, SimDisk::new(2), |config| config.settings.replica_fetchers = 4).await;
    let topic = cluster.create_topic(12, &[1, 2], &[]).await;
    let commit_to_all = async |cluster: &Cluster| {
        for partition in 0..12 {
            cluster.commit(1, tp(topic, partition), batch(&["a"])).await;
            assert_eq!(cluster.isr(tp(topic, partition)), [1, 2]);
        }
    };
    commit_to_all(&cluster).await;
    let pauses = cluster.nodes[&2].pauses.count();
    commit_to_all(&cluster).await;
    assert_eq!(cluster.nodes[&2].pauses.count(), pauses, "a stream was opened again");

    let unreachable = Arc::clone(&cluster.nodes[&2].unreachable);
    let disk = cluster.kill(1).await;
    eventually(|| *unreachable.lock() == [BrokerId::new(1)].into()).await;
    cluster.start_node(1, disk, |_| {}).await;
    eventually(|| unreachable.lock().is_empty()).await;
    commit_to_all(&cluster).await;
}

#[tokio::test]
async fn other_tasks_run_while_a_follower_appends_a_response_for_many_partitions() {
    const PARTITIONS: u32 = 200;
    let mut cluster = Cluster::start(2).await;
    let disk = cluster.kill(2).await;
    let topic = cluster.create_topic_with_isr(PARTITIONS, &[1, 2], &[1], &[("min.insync.replicas", "1")]).await;
    for index in 0..PARTITIONS {
        cluster.commit(1, tp(topic, index), large(0, 10)).await;
    }
    cluster.start_node(2, disk, |config| config.settings.replica_fetchers = 1).await;
    let count = || (0..PARTITIONS).filter(|index| cluster.log_end(2, tp(topic, *index)) == 1).count();
    soon(async {
        let mut copied = count();
        while copied < PARTITIONS as usize {
            tokio::task::yield_now().await;
            let before = std::mem::replace(&mut copied, count());
            assert!(copied - before < PARTITIONS as usize / 2, "{} appends in one turn", copied - before);
        }
    })
    .await;
}
