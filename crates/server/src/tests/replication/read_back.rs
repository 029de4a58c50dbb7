//! A former replica reads the copy of a single leader back before it deletes its own.

use highwater_metadata::{Availability, LeaderConfirmation, Record};
use highwater_types::{BrokerId, Offset, TimestampMs, TopicPartition};

use super::cluster::*;

const RECORDS: i64 = 20;

/// Moves a partition of several segments from broker 1 to broker 2 alone. With `is_corrupt`, a bit flips in the second
/// segment of broker 2, which does not notice that.
async fn moved(policy: &str, is_corrupt: bool) -> (Cluster, TopicPartition) {
    let mut cluster = Cluster::start(2).await;
    let configs = [("segment.bytes", "20000"), ("min.insync.replicas", "1"), ("unclean.leader.election", policy)];
    let tp = tp(cluster.create_topic(1, &[1, 2], &configs).await, 0);
    for n in 0..RECORDS {
        cluster.commit(1, tp, large(n as u64, 3_000)).await;
    }
    cluster.converged(tp).await;
    eventually(|| cluster.durable(2, tp) == RECORDS).await;
    if is_corrupt {
        let disk = &cluster.nodes[&2].disk;
        let mut logs: Vec<_> =
            disk.files().into_iter().filter(|path| path.extension().is_some_and(|e| e == "log")).collect();
        logs.sort();
        disk.flip_bit(&logs[1], 8_000, 3).unwrap();
    }
    leave_to(&cluster, tp, 2).await;
    (cluster, tp)
}

/// Like [`moved`], but a read-back has found the corruption, and broker 2 has discarded these records.
async fn moved_and_discarded() -> (Cluster, TopicPartition) {
    let (cluster, tp) = moved("proactive", true).await;
    eventually(|| !confirm(&cluster, tp).is_empty() && cluster.partition(2, tp).unusable_because().is_some()).await;
    cluster.report_availability(2, tp, Availability::Unusable).await;
    cluster.report_availability(2, tp, Availability::Online).await;
    (cluster, tp)
}

/// Ends a move: `successor` becomes the only replica.
async fn leave_to(cluster: &Cluster, tp: TopicPartition, successor: u32) {
    let successor = BrokerId::new(successor);
    cluster
        .change(tp, |state| {
            (state.replicas, state.isr, state.leadership) = (vec![successor], vec![successor], Some(successor).into())
        })
        .await;
}

/// Tells broker 1 that the leader has fsynced all records. Returns the names of broker 1's directories with a log.
fn confirm(cluster: &Cluster, tp: TopicPartition) -> Vec<String> {
    confirm_to(cluster, tp, 1)
}

fn confirm_to(cluster: &Cluster, tp: TopicPartition, former: u32) -> Vec<String> {
    let leader_epoch = cluster.image.lock().partition(tp).unwrap().leader_epoch;
    let end = Offset::new(RECORDS);
    let former = &cluster.nodes[&former];
    former
        .replicas
        .partitions
        .confirm_copies(tp, LeaderConfirmation { leader_epoch, high_watermark: end, durable: end });
    let logs = former.disk.files().into_iter().filter(|path| path.ends_with("topic-id"));
    logs.map(|path| path.parent().unwrap().file_name().unwrap().to_string_lossy().into_owned()).collect()
}

#[tokio::test]
async fn a_log_is_deleted_once_the_copy_of_its_single_successor_was_read_back() {
    let (cluster, tp) = moved("none", false).await;
    let former = &cluster.nodes[&1].replicas.partitions;
    let offsets_left = || former.data_dirs().map(|dir| former.offsets_to_read_back(dir)).sum::<u64>();
    eventually(|| !confirm(&cluster, tp).is_empty() && offsets_left() == RECORDS as u64).await;
    eventually(|| confirm(&cluster, tp).is_empty()).await;
    assert_eq!(offsets_left(), 0);
}

#[tokio::test]
async fn a_log_stays_if_its_single_successor_has_corruption_that_nobody_has_noticed() {
    let (cluster, tp) = moved("none", true).await;
    eventually(|| {
        assert_eq!(confirm(&cluster, tp), [tp.to_string()]);
        cluster.partition(2, tp).unusable_because().is_some()
    })
    .await;
    assert_eq!(confirm(&cluster, tp), [tp.to_string()]);
    let awaited = cluster.nodes[&1].replicas.partitions.awaited_confirmations(&cluster.image.lock());
    assert_eq!(awaited, [tp].into());
}

#[tokio::test]
async fn a_log_is_quarantined_if_its_successor_has_discarded_corrupt_records() {
    let (cluster, tp) = moved_and_discarded().await;
    eventually(|| confirm(&cluster, tp) == [format!("{tp}.aside")]).await;
}

#[tokio::test]
async fn a_log_is_deleted_if_it_has_the_same_gap_as_its_successor() {
    let (cluster, tp) = moved_and_discarded().await;
    eventually(|| confirm(&cluster, tp) == [format!("{tp}.aside")]).await;
    cluster.change(tp, |state| state.replicas.push(BrokerId::new(1))).await;
    eventually(|| cluster.image.lock().partition(tp).unwrap().isr.len() == 2).await;
    eventually(|| cluster.durable(1, tp) == RECORDS).await;
    leave_to(&cluster, tp, 1).await;
    eventually(|| confirm_to(&cluster, tp, 2).is_empty()).await;
}

#[tokio::test]
async fn a_log_that_was_quarantined_is_deleted_with_its_topic() {
    let (cluster, tp) = moved_and_discarded().await;
    eventually(|| confirm(&cluster, tp) == [format!("{tp}.aside")]).await;
    cluster.decide(Record::TopicDeleted { topic: tp.topic, at: TimestampMs::NONE }).await;
    eventually(|| !cluster.nodes[&1].disk.files().iter().any(|path| path.ends_with("topic-id"))).await;
}
