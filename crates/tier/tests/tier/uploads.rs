//! Tests that uploads reject bad input and free their parts, and that only expired objects are deleted.

use std::sync::Arc;

use bytes::Bytes;
use highwater_tier::*;
use highwater_types::{Offset, TimestampMs};

use crate::partition::{Partition, concat, new_reader, simulated};

#[tokio::test(start_paused = true)]
async fn gaps_overlaps_and_corrupt_batches_are_not_uploaded() {
    let (bucket, mut partition) = simulated();
    partition.append(2, 5, 0);
    partition.upload(1).await;
    (0..3).for_each(|_| partition.append(2, 5, 0));
    let log = partition.log.clone();
    let previous = partition.committed[0].clone();
    let mut begin =
        |start| ObjectWriter::begin(Arc::new(bucket.clone()), partition.plan(Offset::new(start)), Some(&previous));
    for start in [0, 4] {
        assert!(matches!(begin(start), Err(UploadError::NotContiguous { .. })));
    }
    for batches in [log[2].bytes.clone(), concat(&[log[1].clone(), log[3].clone()]), concat(&log[..2])] {
        assert!(matches!(begin(2).unwrap().append(batches, &[]).await, Err(UploadError::NotContiguous { .. })));
    }
    let mut corrupt = log[1].bytes.to_vec();
    *corrupt.last_mut().unwrap() ^= 1;
    assert!(matches!(begin(2).unwrap().append(corrupt.into(), &[]).await, Err(UploadError::CorruptBatch { .. })));
    let short = begin(2).unwrap().append(log[1].bytes.clone(), &[]).await.unwrap();
    assert!(matches!(short.finish(EndState::default()).await, Err(UploadError::WrongEnd { .. })));
    assert_eq!(bucket.with_objects(|objects| objects.len()), 1);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_writer_frees_its_parts() {
    let (bucket, mut partition) = simulated();
    partition.append(1, PART_BYTES, 0);
    let writer = ObjectWriter::begin(Arc::new(bucket.clone()), partition.plan(Offset::ZERO), None).unwrap();
    let writer = writer.append(concat(&partition.log), &[]).await.unwrap();
    assert_eq!((bucket.open_uploads(), bucket.calls(Operation::UploadPart)), (1, 1));
    drop(writer);
    // The clock is paused, so this ends once all tasks are idle.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert_eq!((bucket.open_uploads(), bucket.with_objects(|objects| objects.len())), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_footer_of_any_length_is_read() {
    let (bucket, mut partition) = simulated();
    (0..2_000).for_each(|time| partition.append(1, 1, time));
    partition.upload(1).await;
    assert_eq!(Footer::read(&bucket, &partition.tier().newest).await.unwrap(), partition.committed[0]);
    assert_eq!(bucket.calls(Operation::GetObject), 2);
}

#[tokio::test(start_paused = true)]
async fn an_old_leader_deletes_nothing_that_a_new_one_needs() {
    let (bucket, mut partition) = simulated();
    for _ in 0..2 {
        partition.append(2, 5, 0);
        partition.upload(1).await;
    }
    Expiry::new(partition.directory.clone()).write_start(&bucket, Offset::new(3)).await.unwrap();
    partition.start = Offset::new(2);
    assert_eq!(partition.delete_expired().await.unwrap(), 1);
    let listing = list_directory(&bucket, &partition.directory).await.unwrap();
    assert_eq!(listing, Listing { start: Offset::new(3), objects: vec![partition.tier().newest], expired: Vec::new() });
}

#[tokio::test(start_paused = true)]
async fn records_without_a_usable_timestamp_expire_by_the_time_of_their_upload() {
    for timestamp in [-1, i64::MAX / 2] {
        let (_, mut partition) = simulated();
        partition.append(2, 5, timestamp);
        partition.upload(1).await;
        for (cutoff, start) in [(10_000, 0), (10_001, 2)] {
            assert_eq!(start_by_time(&partition, cutoff, 20_000).await, Offset::new(start));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn records_that_were_uploaded_by_a_slow_clock_expire_by_their_timestamps() {
    // All objects are uploaded at 10,000. The first 32 are one entry in the list of the newest one.
    let (_, mut partition) = simulated();
    for object in 0..40 {
        let timestamp = if object == 3 {
            i64::MAX / 2
        } else if object == 35 {
            50_000
        } else {
            0
        };
        partition.append(1, 5, timestamp);
        partition.upload(1).await;
    }
    assert_eq!(start_by_time(&partition, 40_000, 60_000).await, Offset::new(35));
    assert_eq!(start_by_time(&partition, 55_000, 60_000).await, Offset::new(40));
}

async fn start_by_time(partition: &Partition, cutoff: i64, now: i64) -> Offset {
    let [cutoff, now] = [cutoff, now].map(TimestampMs::new);
    new_reader(partition).start_by_time(&partition.tier(), cutoff, now).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_tier_continues_in_another_directory_and_deletes_only_its_own_objects() {
    let (bucket, mut original) = simulated();
    for _ in 0..2 {
        original.append(2, 5, 0);
        original.upload(1).await;
    }
    let mut restored = Partition::new(Arc::new(bucket.clone()), "restored", 0);
    (restored.log, restored.committed) = (original.log.clone(), original.committed.clone());
    bucket.put(&format!("{}/notes.txt", restored.directory.as_str()), vec![Bytes::from("a")]).await.unwrap();
    for _ in 0..2 {
        restored.append(2, 5, 0);
        restored.upload(1).await;
    }
    restored.check_reads(&new_reader(&restored), 0).await.unwrap();
    restored.start = restored.log_end();
    assert_eq!(restored.delete_expired().await.unwrap(), 2);
    assert_eq!(bucket.with_objects(|objects| objects.len()), 4);
    original.check_reads(&new_reader(&original), 0).await.unwrap();
}
