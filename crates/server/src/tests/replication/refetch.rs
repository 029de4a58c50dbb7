//! A replica whose compacted log is corrupt gets the same bytes again, or else a new log. So does one that lost state.

use std::time::Duration;

use highwater_broker::BrokerConfig;
use highwater_metadata::LeaderConfirmation;
use highwater_storage::CorruptRange;
use highwater_storage::sim::SimDisk;
use highwater_types::{BrokerId, Offset, TopicPartition};

use super::cluster::*;
use super::compaction::{CONFIGS, compacted, keyed, often, table};

fn never_compacts(config: &mut BrokerConfig) {
    config.settings.compaction_interval_ms = 3_600_000;
}

/// Returns replicas with a value at offset 0, its tombstone at 1, and another key at 2, in a second segment. Only
/// broker 1 has compacted the first two away.
async fn compacted_differently(replicas: &[u32], leader: u32) -> (Cluster, TopicPartition) {
    let mut cluster = Cluster::start(0).await;
    cluster.start_node(1, SimDisk::new(1), often).await;
    for id in &replicas[1..] {
        cluster.start_node(*id, SimDisk::new(u64::from(*id)), never_compacts).await;
    }
    let configs = CONFIGS.map(|(name, value)| (name, if name == "min.insync.replicas" { "2" } else { value }));
    // With this limit, the tombstone goes even in a pass that finds it at the end of the log.
    let configs = [&configs[..], &[("max.compaction.lag.ms", "9000000000000")]].concat();
    let tp = tp(cluster.create_topic(1, replicas, &configs).await, 0);
    cluster.commit(1, tp, keyed("gone", Some("secret"))).await;
    cluster.commit(1, tp, keyed("gone", None)).await;
    cluster.commit(1, tp, keyed("other", Some(&"v".repeat(900)))).await;
    compacted(&cluster, &[1], tp, 1).await;
    eventually(|| replicas.iter().all(|id| cluster.high_watermark(*id, tp) == 3)).await;
    assert_eq!(table(&cluster, 2, tp).await.1, 3);
    cluster.change(tp, |state| state.leadership = Some(BrokerId::new(leader)).into()).await;
    (cluster, tp)
}

/// Flips a bit at each of the `positions` of a segment, which are in the batch at `offset`. The broker notices that.
fn corrupt(cluster: &Cluster, id: u32, tp: TopicPartition, segment: i64, positions: &[u64], offset: i64) {
    let partition = cluster.partition(id, tp);
    let path = partition.dir().partition_path(tp).join(format!("{segment:020}.log"));
    for position in positions {
        cluster.nodes[&id].disk.flip_bit(&path, *position, 3).unwrap();
    }
    partition.note_corruption(CorruptRange { start: Offset::new(offset), end: Offset::new(offset + 1) });
}

fn corrupt_tombstone_of_broker_2(cluster: &Cluster, tp: TopicPartition) {
    corrupt(cluster, 2, tp, 0, &[keyed("gone", Some("secret")).len() as u64 + 65], 1);
}

fn has_old_log(cluster: &Cluster, id: u32) -> bool {
    cluster.nodes[&id].disk.files().iter().any(|path| path.to_string_lossy().contains(".aside/"))
}

/// Lets broker 2 report its replica until that is usable and in the ISR.
async fn await_repair(cluster: &Cluster, tp: TopicPartition) {
    let mut heartbeats = tokio::time::interval(Duration::from_millis(10));
    soon(async {
        while !cluster.isr(tp).contains(&2) || cluster.partition(2, tp).unusable_because().is_some() {
            heartbeats.tick().await;
            cluster.report_replicas(2).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_compacted_log_is_repaired_in_place_from_a_leader_with_the_same_bytes() {
    let (cluster, tp) = compacted_differently(&[1, 2, 3], 3).await;
    let intact = cluster.bytes(2, tp).await;
    corrupt_tombstone_of_broker_2(&cluster, tp);
    await_repair(&cluster, tp).await;
    assert!(cluster.bytes(2, tp).await == intact);
    assert!(!has_old_log(&cluster, 2));
}

#[tokio::test]
async fn a_corrupt_compacted_log_is_fetched_again_and_deleted_after_a_read_back() {
    // Broker 2 follows or leads. With two replicas, it passes through the ELR.
    let cases: [(&[u32], u32); 3] = [(&[1, 2, 3], 1), (&[1, 2, 3], 2), (&[1, 2], 2)];
    for (replicas, leader) in cases {
        let (cluster, tp) = compacted_differently(replicas, leader).await;
        corrupt_tombstone_of_broker_2(&cluster, tp);
        await_repair(&cluster, tp).await;
        assert_eq!(table(&cluster, 2, tp).await, table(&cluster, 1, tp).await);
        assert_eq!(cluster.commit(1, tp, keyed("later", Some("v"))).await, 3);
        assert!(has_old_log(&cluster, 2));

        let partitions = &cluster.nodes[&2].replicas.partitions;
        let leader_epoch = cluster.image.lock().partition(tp).unwrap().leader_epoch;
        let confirmation = LeaderConfirmation { leader_epoch, high_watermark: Offset::new(4), durable: Offset::new(4) };
        partitions.confirm_copies(tp, confirmation);
        assert!(partitions.awaited_confirmations(&partitions.image()).contains(&tp), "nothing was read back yet");
        eventually(|| {
            partitions.confirm_copies(tp, confirmation);
            !has_old_log(&cluster, 2)
        })
        .await;
    }
}

#[tokio::test]
async fn a_refetch_outlasts_a_crash_and_a_change_of_the_leader() {
    for is_log_retired in [false, true] {
        let (mut cluster, tp) = compacted_differently(&[1, 2, 3], 1).await;
        corrupt_tombstone_of_broker_2(&cluster, tp);
        eventually(|| cluster.partition(2, tp).is_unrepairable()).await;
        // Broker 1 does not learn of the new leader epoch, so that broker 2 can't catch up before its crash.
        cluster.withhold_metadata(1);
        cluster.withhold_metadata(2);
        cluster.report_replicas(2).await;
        assert_eq!(cluster.isr(tp), [1, 3]);
        assert!(!has_old_log(&cluster, 2), "the broker does not know that it has left the ISR");
        if is_log_retired {
            cluster.deliver_metadata(2).await;
            eventually(|| has_old_log(&cluster, 2)).await;
        }
        let disk = cluster.kill(2).await;
        cluster.change(tp, |state| state.leadership = Some(BrokerId::new(3)).into()).await;
        cluster.deliver_metadata(1).await;
        cluster.start_node(2, disk, never_compacts).await;
        await_repair(&cluster, tp).await;
        assert!(cluster.bytes(2, tp).await == cluster.bytes(3, tp).await);
        assert!(has_old_log(&cluster, 2));
    }
}

#[tokio::test]
async fn compacted_replicas_that_are_all_corrupt_keep_their_logs() {
    let (cluster, tp) = compacted_differently(&[1, 2], 1).await;
    corrupt_tombstone_of_broker_2(&cluster, tp);
    // The CRC is hit too, so nothing proves that broker 2 has the same batch.
    corrupt(&cluster, 1, tp, 2, &[18, 100], 2);
    cluster.report_replicas(1).await;
    cluster.report_replicas(2).await;
    for id in [1, 2] {
        eventually(|| cluster.partition(id, tp).is_unrepairable()).await;
        cluster.report_replicas(id).await;
    }
    for id in [1, 2] {
        assert!(cluster.partition(id, tp).is_unrepairable() && !has_old_log(&cluster, id), "broker {id}");
    }
    assert!(cluster.consumer_can_read(2, tp, 2), "broker 2 leads, and has the last copy of this record");
}

#[tokio::test]
async fn a_leader_accepts_the_loss_of_its_producer_states_only_once_the_controllers_know_of_it() {
    let mut cluster = Cluster::start(1).await;
    let tp = tp(cluster.create_topic(1, &[1], &[("min.insync.replicas", "1")]).await, 0);
    cluster.commit(1, tp, large(1, 100)).await;
    cluster.partition(1, tp).delete_records(None).await.unwrap();
    let disk = cluster.kill(1).await;
    disk.remove_files(|file| file.extension().is_some_and(|extension| extension == "producers"));
    cluster.start_node(1, disk, |_| {}).await;
    cluster.commit(1, tp, large(2, 100)).await;
    assert!(cluster.partition(1, tp).is_unrepairable(), "the controllers may have a better replica");
    cluster.report_replicas(1).await;
    eventually(|| cluster.partition(1, tp).unusable_because().is_none()).await;
}
