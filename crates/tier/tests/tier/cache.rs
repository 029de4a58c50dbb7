//! The requests and the memory of readers. The clock is simulated, so times count the requests that follow each other.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use highwater_tier::*;
use highwater_types::Offset;
use tokio::time::{Instant, timeout};

use crate::partition::{Partition, new_reader, simulated};

const BLOCK_BYTES: u64 = 128 << 10;

/// Returns partitions with one object each.
async fn partitions(count: u32, blocks: i64, latency: Duration) -> (SimulatedBucket, Vec<Partition>) {
    let bucket = SimulatedBucket::new(1);
    let mut partitions: Vec<_> = (0..count).map(|id| Partition::new(Arc::new(bucket.clone()), "c", id)).collect();
    for partition in &mut partitions {
        (0..blocks).for_each(|time| partition.append(1, BLOCK_BYTES as usize - 100, time));
        partition.upload(1).await;
    }
    bucket.set_faults(BucketFaults { latency, ..BucketFaults::default() });
    (bucket, partitions)
}

#[tokio::test(start_paused = true)]
async fn two_readers_of_one_partition_load_each_block_once_and_ahead() {
    let latency = Duration::from_millis(30);
    let (bucket, partitions) = partitions(1, 81, latency).await;
    let reader = TierReader::new(Arc::new(bucket.clone()), 64 * BLOCK_BYTES);
    let began = Instant::now();
    let read = || partitions[0].check_reads(&reader, usize::MAX);
    assert_eq!(tokio::join!(read(), read()), (Ok(()), Ok(())));
    assert_eq!(bucket.calls(Operation::GetObject), 1 + 81);
    assert!(began.elapsed() <= latency * 13, "the footer, one block, and then eight at a time");
}

/// A consumer fetches all its partitions in one request, and gives up after 500 ms. The store needs longer for each
/// request, and the cache has memory for a third of the partitions.
#[tokio::test(start_paused = true)]
async fn a_slow_store_and_a_small_cache_starve_no_partition() {
    let (bucket, partitions) = partitions(42, 12, Duration::from_millis(1_200)).await;
    let reader = TierReader::new(Arc::new(bucket.clone()), 16 * BLOCK_BYTES);
    let mut offsets = vec![Offset::ZERO; partitions.len()];
    for fetch in 0.. {
        let behind = partitions.iter().zip(&mut offsets).filter(|(partition, offset)| **offset < partition.log_end());
        let reads = behind.map(async |(partition, offset)| {
            if let Ok(read) =
                timeout(Duration::from_millis(500), reader.read(&partition.tier(), *offset, usize::MAX)).await
            {
                *offset = read.unwrap().end;
            }
        });
        if join_all(reads).await.is_empty() {
            break;
        }
        assert!(reader.cached_bytes() <= 16 * BLOCK_BYTES);
        assert!(fetch < 1_000, "{offsets:?}");
    }
    let calls = bucket.calls(Operation::GetObject);
    assert!(calls < 2 * 42 * 13, "{calls} requests");
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_has_gone_frees_its_memory() {
    let (bucket, partitions) = partitions(2, 1, Duration::from_millis(30)).await;
    // Each block is larger than the cache.
    let reader = TierReader::new(Arc::new(bucket), BLOCK_BYTES / 2);
    timeout(Duration::from_millis(45), partitions[0].check_reads(&reader, 0)).await.unwrap_err();
    timeout(Duration::from_secs(10), partitions[1].check_reads(&reader, 0)).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn readers_with_small_fetches_do_not_evict_each_other() {
    let bucket = SimulatedBucket::new(1);
    let reader = TierReader::new(Arc::new(bucket.clone()), 4 * BLOCK_BYTES);
    let reads = (0..12).map(async |id| {
        let mut partition = Partition::new(Arc::new(bucket.clone()), "c", id);
        (0..10).for_each(|time| partition.append(1, BLOCK_BYTES as usize / 10, time));
        partition.upload(10).await;
        let footer = reader.load(&partition.tier(), Offset::ZERO).await.unwrap();
        for offset in 0..10 {
            reader.read_in(&partition.tier(), &footer, Offset::new(offset), 0).await.unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    join_all(reads).await;
    assert_eq!(bucket.calls(Operation::GetObject), 12 * 2, "a footer and a block each");
}

#[tokio::test(start_paused = true)]
async fn small_objects_are_loaded_once_and_ahead() {
    let ((bucket, mut partition), latency) = (simulated(), Duration::from_millis(30));
    partition.upload_small_objects(300).await;
    bucket.set_faults(BucketFaults { latency, ..BucketFaults::default() });
    let began = Instant::now();
    partition.check_reads(&new_reader(&partition), usize::MAX).await.unwrap();
    assert_eq!(bucket.calls(Operation::GetObject), 2 * 300);
    assert!(began.elapsed() <= latency * 60, "{:?}", began.elapsed());
}
