//! Catalogs, and the check of a tier before it is restored.

use highwater_tier::*;
use highwater_types::{MetadataVersion, Offset, TimestampMs};

use crate::partition::{Partition, new_reader, simulated};

fn key(generation: u32, version: u64, minute: i64) -> CatalogKey {
    let backup = BackupName::new("a/b", generation);
    let version = MetadataVersion::new(version);
    CatalogKey { backup, restorations: 0, version, number: 0, written_at: TimestampMs::new(minute * 60_000) }
}

#[tokio::test(start_paused = true)]
async fn neither_stale_metadata_nor_a_cluster_with_the_same_id_hides_a_catalog() {
    let bucket = SimulatedBucket::new(1);
    for (key, content) in [(key(1, 10, 1), "newest"), (key(1, 9, 2), "stale"), (key(2, 11, 3), "other")] {
        key.write(&bucket, content.into()).await.unwrap();
    }
    let newest = list_catalogs(&bucket, Some(&BackupName::new("a/b", 1))).await.unwrap().pop().unwrap();
    assert_eq!(newest.read(&bucket).await.unwrap().unwrap(), "newest");
    bucket.with_objects(|objects| objects.insert(newest.key.to_string(), "00000000\nnewest".into()));
    assert_eq!(newest.read(&bucket).await.unwrap(), None);
}

#[test]
fn catalogs_thin_out_to_one_for_each_hour_of_a_week() {
    let minutes = 8 * 24 * 60;
    let all: Vec<_> = (0..minutes).step_by(5).map(|minute| CatalogRef { key: key(1, 1, minute), bytes: 1 }).collect();
    let kept_at = |minute: i64| all.len() - expired_catalogs(&all, TimestampMs::new(minute * 60_000)).len();
    assert_eq!(kept_at(minutes), 12 + (7 * 24 - 1));
    assert_eq!(kept_at(100 * minutes), 10);

    let restored = |(at, catalog): (usize, &CatalogRef)| CatalogRef {
        key: CatalogKey { restorations: u32::from(at > 3), ..catalog.key.clone() },
        bytes: 1,
    };
    let all: Vec<_> = all.iter().take(60).enumerate().map(restored).collect();
    let expired = expired_catalogs(&all, TimestampMs::new(300 * 60_000));
    assert!(expired.contains(&&all[2].key) && !expired.contains(&&all[3].key), "the last one before the restore stays");
}

/// Returns the intact ranges from `start` on, the newest first.
async fn intact_ranges(partition: &Partition, start: i64) -> Vec<(i64, i64)> {
    let mut check = TierCheck::new(&*partition.bucket, Offset::new(start));
    let mut ranges = Vec::new();
    let mut next = Some(check.range_ending_with(partition.committed.last().unwrap().clone()).await.unwrap());
    while let Some(range) = next {
        ranges.push((range.start.get(), range.newest.end().get()));
        next = check.range_before(&range).await.unwrap();
    }
    ranges
}

#[tokio::test(start_paused = true)]
async fn a_missing_or_truncated_object_costs_only_its_own_records() {
    let (bucket, mut partition) = simulated();
    partition.upload_small_objects(70).await;
    for footer in &partition.committed[..69] {
        let key = footer.object().key.to_string();
        let end = footer.end().get();
        let expected: Vec<_> = [(end, 70), (0, end - 1)].into_iter().filter(|(start, end)| start < end).collect();
        let object = bucket.with_objects(|objects| objects.remove(&key).unwrap());
        assert_eq!(intact_ranges(&partition, 0).await, expected);
        assert_eq!(intact_ranges(&partition, end).await, [(end, 70)]);
        bucket.with_objects(|objects| objects.insert(key.clone(), object.slice(1..)));
        assert_eq!(intact_ranges(&partition, 0).await, expected);
        bucket.with_objects(|objects| objects.insert(key, object));
    }
    assert_eq!(intact_ranges(&partition, 0).await, [(0, 70)]);
}

#[tokio::test(start_paused = true)]
async fn the_newest_object_leads_to_expired_ones() {
    let (_, mut partition) = simulated();
    for _ in 0..40 {
        partition.start = partition.log_end();
        partition.upload_small_objects(1).await;
    }
    assert_eq!(intact_ranges(&partition, 0).await, [(0, 40)]);
    partition.start = Offset::ZERO;
    partition.check_reads(&new_reader(&partition), 0).await.unwrap();

    // A new leader does not know the last object of a tier that has expired.
    (partition.start, partition.committed) = (partition.log_end(), Vec::new());
    partition.upload_small_objects(2).await;
    assert_eq!(intact_ranges(&partition, 0).await, [(40, 42), (0, 40)]);
}
