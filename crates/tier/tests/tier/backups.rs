//! Catalogs, and the check of a tier before it is restored.

use highwater_tier::*;
use highwater_types::{MetadataVersion, Offset, TimestampMs};

use crate::partition::simulated;

fn key(generation: u32, version: u64, minute: i64) -> CatalogKey {
    let (backup, version) = (BackupName::new("a/b", generation), MetadataVersion::new(version));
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

#[tokio::test(start_paused = true)]
async fn any_missing_or_truncated_object_of_a_tier_is_found_unless_it_has_expired() {
    let (bucket, mut partition) = simulated();
    for time in 0..70 {
        partition.append(1, 1, time);
        partition.upload(1).await;
    }
    let (newest, earlier) = partition.committed.split_last().unwrap();
    let lost_end = async |start| find_lost_object(&bucket, newest, start).await.unwrap().map(|lost| lost.end);
    for footer in earlier {
        let key = footer.object().key.to_string();
        let object = bucket.with_objects(|objects| objects.remove(&key).unwrap());
        assert_eq!((lost_end(Offset::ZERO).await, lost_end(footer.end()).await), (Some(footer.end()), None));
        bucket.with_objects(|objects| objects.insert(key.clone(), object.slice(1..)));
        assert_eq!(lost_end(Offset::ZERO).await, Some(footer.end()));
        bucket.with_objects(|objects| objects.insert(key, object));
    }
    assert_eq!(lost_end(Offset::ZERO).await, None);
}
