//! Replicas repair corrupt records. Leaders replace corrupt ranges that have no other copy.

use highwater_metadata::{Availability, PartitionState};
use highwater_replica::partition::Acks;
use highwater_storage::CorruptRange;
use highwater_types::{BrokerId, Offset, TopicPartition};

use super::cluster::*;

#[tokio::test]
async fn a_corrupt_range_of_a_follower_is_fetched_again_from_the_leader() {
    let mut cluster = Cluster::start(2).await;
    let topic = cluster.create_topic(1, &[1, 2], &[("segment.bytes", "20000"), ("min.insync.replicas", "1")]).await;
    let tp = tp(topic, 0);
    for n in 0..30 {
        cluster.commit(1, tp, large(n, 3_000)).await;
    }
    cluster.converged(tp).await;
    let disk = cluster.kill(2).await;
    cluster.change(tp, |state| state.isr = vec![BrokerId::new(1)]).await;
    let logs: Vec<_> = disk.files().into_iter().filter(|path| path.extension().is_some_and(|e| e == "log")).collect();
    assert!(logs.len() > 3);
    // Corrupts one record in the middle of a segment, and one at the end of another.
    disk.flip_bit(&logs[1], 8_000, 3).unwrap();
    disk.flip_bit(&logs[2], 17_000, 1).unwrap();
    cluster.start_node(2, disk, |_| {}).await;
    // Corruption is found when the broker starts, or when the records are read.
    let partition = cluster.partition(2, tp);
    let found_at_start = partition.unusable_because().is_some();
    let found = corrupt_ranges(&cluster, tp).await;
    assert!(found_at_start || found.len() == 2, "{found:?}");
    for range in found {
        partition.note_corruption(range);
    }
    cluster.commit(1, tp, large(99, 100)).await;
    eventually(|| partition.unusable_because().is_none()).await;
    cluster.converged(tp).await;
}

#[tokio::test]
async fn the_scrubber_gets_a_hundred_flipped_bits_of_a_follower_repaired_that_nobody_reads() {
    let mut cluster = Cluster::start(2).await;
    let disk = cluster.kill(2).await;
    cluster.start_node(2, disk.clone(), |config| config.settings.scrub_interval_ms = 200).await;
    let topic = cluster.create_topic(1, &[1, 2], &[("segment.bytes", "20000"), ("min.insync.replicas", "1")]).await;
    let tp = tp(topic, 0);
    for n in 0..130 {
        cluster.commit(1, tp, large(n, 3_000)).await;
    }
    cluster.converged(tp).await;
    let mut closed: Vec<_> =
        disk.files().into_iter().filter(|path| path.extension().is_some_and(|e| e == "log")).collect();
    closed.sort();
    closed.truncate(20);
    let contents = || -> Vec<_> {
        closed.iter().map(|path| highwater_storage::read_small_file(&*disk.mount(), path, 1 << 20).unwrap()).collect()
    };
    let intact = contents();
    let batch_bytes = large(0, 3_000).len() as u64;
    // The bits are in five of each segment's six batches: in the first 80 bytes, which have the header, and in records.
    for flip in 0..100 {
        let position = flip % 5 * batch_bytes + if flip < 80 { flip } else { 30 * flip };
        disk.flip_bit(&closed[flip as usize / 5], position, flip as u8 % 8).unwrap();
    }
    assert!(contents().iter().zip(&intact).all(|(now, before)| now != before));
    let is_repaired = || contents() == intact && cluster.partition(2, tp).unusable_because().is_none();
    eventually(is_repaired).await;

    // Shortened segments are repaired too. These end inside a batch, between two batches, and at their beginning.
    for (path, len) in closed.iter().zip([batch_bytes + 100, batch_bytes, 0]) {
        disk.mount().open(path, highwater_storage::OpenMode::ReadWrite).unwrap().truncate(len).unwrap();
    }
    eventually(is_repaired).await;
}

#[tokio::test]
async fn a_follower_repairs_records_above_the_high_watermark_of_its_leader() {
    let cluster = &mut Cluster::start(2).await;
    // Broker 3 never fetches, so nothing is committed.
    let tp = tp(cluster.create_topic(1, &[1, 2, 3], &[("min.insync.replicas", "3")]).await, 0);
    let _response = cluster.append(1, tp, Acks::All, large(1, 3_000));
    eventually(|| cluster.durable(2, tp) == 1).await;
    let partition = cluster.partition(2, tp);
    partition.note_corruption(CorruptRange { start: Offset::new(0), end: Offset::new(1) });
    assert!(partition.unusable_because().is_some());
    eventually(|| partition.unusable_because().is_none()).await;
    assert_eq!(cluster.high_watermark(1, tp), 0);
}

#[tokio::test]
async fn a_leader_replaces_corruption_that_nobody_has_a_copy_of_if_the_policy_allows_loss() {
    let mut cluster = Cluster::start(2).await;
    let configs = [("segment.bytes", "20000"), ("min.insync.replicas", "1"), ("unclean.leader.election", "balanced")];
    let topic = cluster.create_topic(1, &[1, 2], &configs).await;
    let tp = tp(topic, 0);
    let empty = cluster.kill(2).await;
    cluster.change(tp, |state| state.isr = vec![BrokerId::new(1)]).await;
    for n in 0..30 {
        cluster.commit(1, tp, large(n, 3_000)).await;
    }
    // The restart empties broker 1's cache.
    let disk = cluster.kill(1).await;
    let logs: Vec<_> = disk.files().into_iter().filter(|path| path.extension().is_some_and(|e| e == "log")).collect();
    cluster.start_node(1, disk.clone(), |_| {}).await;
    disk.flip_bit(&logs[1], 8_000, 3).unwrap();
    cluster.start_node(2, empty, |_| {}).await;
    cluster.report_availability(1, tp, Availability::Unusable).await;
    cluster.converged(tp).await;
    assert_eq!(cluster.partition(1, tp).unusable_because(), None);
    let bytes = cluster.bytes(2, tp).await;
    let batches = highwater_record::split(bytes.into()).unwrap();
    let discarded = batches.iter().filter(|batch| batch.header().is_filler()).count();
    assert_eq!((batches.len(), discarded), (30, 1), "one batch, and nothing else");
}

#[tokio::test]
async fn a_single_replica_takes_writes_while_it_is_corrupt_and_discards_the_range_only_if_the_policy_is_proactive() {
    for policy in ["none", "balanced", "proactive"] {
        let mut cluster = Cluster::start(1).await;
        let disk = cluster.kill(1).await;
        cluster.start_node(1, disk.clone(), |_| {}).await;
        let configs = [("segment.bytes", "20000"), ("min.insync.replicas", "1"), ("unclean.leader.election", policy)];
        let tp = tp(cluster.create_topic(1, &[1], &configs).await, 0);
        for n in 0..20 {
            cluster.commit(1, tp, large(n, 3_000)).await;
        }
        let first = disk.files().into_iter().filter(|path| path.extension().is_some_and(|e| e == "log")).min().unwrap();
        disk.flip_bit(&first, 1_000, 3).unwrap();
        let contents = || highwater_storage::read_small_file(&*disk.mount(), &first, 1 << 20).unwrap();
        let corrupt = contents();
        let partition = cluster.partition(1, tp);
        partition.note_corruption(CorruptRange { start: Offset::new(0), end: Offset::new(1) });
        assert_eq!(cluster.commit(1, tp, large(20, 100)).await, 20, "{policy}");
        cluster.report_availability(1, tp, Availability::Unusable).await;
        if policy == "proactive" {
            eventually(|| partition.unusable_because().is_none()).await;
            assert!(contents() != corrupt);
        } else {
            assert!(partition.unusable_because().is_some(), "{policy}");
            let repair = partition.repair_handle();
            let found = repair.corruption_to_discard();
            assert!(!found.is_some_and(|(range, epoch, now)| repair.has_only_copy(range, epoch, now, &[])), "{policy}");
        }
    }
}

#[tokio::test]
async fn a_leader_keeps_its_corruption_if_the_policy_forbids_loss() {
    let mut cluster = Cluster::start(1).await;
    for (policy, goes_on) in [("none", false), ("balanced", true)] {
        let configs = [("min.insync.replicas", "1"), ("unclean.leader.election", policy)];
        let topic = cluster.create_topic_with_isr(1, &[1, 2], &[1], &configs).await;
        let tp = tp(topic, 0);
        cluster.commit(1, tp, large(1, 3_000)).await;
        let partition = cluster.partition(1, tp);
        let range = CorruptRange { start: Offset::new(0), end: Offset::new(1) };
        partition.note_corruption(range);
        assert!(
            partition.repair_handle().corruption_to_discard().is_none(),
            "the metadata does not show the corruption yet"
        );
        cluster.report_availability(1, tp, Availability::Unusable).await;
        let found = partition.repair_handle().corruption_to_discard();
        assert_eq!(found.is_some(), goes_on, "{policy}");
        if let Some((range, epoch, noted)) = found {
            assert!(!partition.repair_handle().has_only_copy(range, epoch, noted, &[]), "2 has not said what it has");
        }
    }
}

/// Returns brokers whose logs have ten batches of one record. Those with the `corrupt` offsets of each broker are
/// corrupt, and the metadata says so. Broker 1 leads.
async fn all_corrupt(corrupt: &[&[u64]], policy: &str) -> (Cluster, TopicPartition, Vec<u8>) {
    let ids: Vec<u32> = (1..=corrupt.len() as u32).collect();
    let mut cluster = Cluster::start(corrupt.len() as u32).await;
    let tp = tp(cluster.create_topic(1, &ids, &[("unclean.leader.election", policy)]).await, 0);
    for n in 0..10 {
        cluster.commit(1, tp, large(n, 3_000)).await;
    }
    cluster.converged(tp).await;
    let intact = cluster.bytes(1, tp).await;
    let mut disks = Vec::new();
    for id in &ids {
        eventually(|| cluster.durable(*id, tp) == 10).await;
        cluster.partition(*id, tp).close().unwrap();
        disks.push(cluster.kill(*id).await);
    }
    let unusable = |state: &mut PartitionState| {
        state.isr = vec![BrokerId::new(1)];
        for id in &ids {
            state.update_condition(BrokerId::new(*id), |condition| condition.availability = Availability::Unusable);
        }
    };
    cluster.change(tp, unusable).await;
    for ((id, disk), offsets) in ids.iter().zip(disks).zip(corrupt) {
        let log = disk.files().into_iter().find(|path| path.extension().is_some_and(|e| e == "log")).unwrap();
        for offset in *offsets {
            disk.flip_bit(&log, offset * intact.len() as u64 / 10 + 1_000, 3).unwrap();
        }
        cluster.start_node(*id, disk, |_| {}).await;
        for offset in offsets.iter().map(|offset| Offset::new(*offset as i64)) {
            cluster.partition(*id, tp).note_corruption(CorruptRange { start: offset, end: offset.next() });
        }
    }
    (cluster, tp, intact)
}

#[tokio::test]
async fn replicas_that_are_all_corrupt_repair_each_other() {
    let (cluster, tp, intact) = all_corrupt(&[&[1, 4], &[1, 7], &[4, 7]], "none").await;
    eventually(|| (1..=3).all(|id| cluster.partition(id, tp).unusable_because().is_none())).await;
    for id in 1..=3 {
        assert!(cluster.bytes(id, tp).await == intact, "broker {id}");
    }
}

#[tokio::test]
async fn a_range_that_is_corrupt_on_all_replicas_does_not_hold_up_later_ones() {
    let (cluster, tp, _) = all_corrupt(&[&[1, 4], &[1, 7]], "none").await;
    let is_corrupt = |id, offset| cluster.partition(id, tp).read_log(Offset::new(offset), 1).is_err();
    eventually(|| !is_corrupt(1, 4) && !is_corrupt(2, 7)).await;
    assert!(is_corrupt(1, 1) && is_corrupt(2, 1));
}

#[tokio::test]
async fn only_the_records_that_are_corrupt_on_all_replicas_are_discarded() {
    let (cluster, tp, _) = all_corrupt(&[&[2, 3, 4], &[1, 2]], "balanced").await;
    eventually(|| (1..=2).all(|id| cluster.partition(id, tp).unusable_because().is_none())).await;
    let bytes = cluster.bytes(1, tp).await;
    assert!(bytes == cluster.bytes(2, tp).await);
    let batches = highwater_record::split(bytes.into()).unwrap();
    let discarded = batches.iter().map(|batch| batch.header()).filter(|header| header.is_filler());
    assert_eq!(
        discarded.map(|header| (header.base_offset.get(), header.next_offset().get())).collect::<Vec<_>>(),
        [(2, 3)]
    );
}

/// Reads broker 2's whole log, and returns the corrupt ranges.
async fn corrupt_ranges(cluster: &Cluster, tp: TopicPartition) -> Vec<CorruptRange> {
    use highwater_storage::{ReadError, ReadPlan};
    let partition = cluster.partition(2, tp);
    let mut corrupt = Vec::new();
    let (ends, _) = partition.positions().unwrap();
    let mut from = ends.start;
    while from < ends.end {
        let read = match partition.read_log(from, 1 << 20) {
            Ok(ReadPlan::Empty) => break,
            Ok(ReadPlan::Cached(pieces)) => Ok(pieces.concat().into()),
            Ok(ReadPlan::File(file)) => file.run().await,
            Err(error) => Err(error),
        };
        match read {
            Ok(bytes) => from = highwater_record::split(bytes).unwrap().last().unwrap().header().next_offset(),
            Err(ReadError::Corrupt(range)) => {
                from = range.end;
                corrupt.push(range);
            }
            Err(error) => panic!("{error}"),
        }
    }
    corrupt
}
