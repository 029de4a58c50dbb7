//! A corrupt or missing object is never served, and never skipped.

use bytes::{BufMut, Bytes};
use highwater_tier::*;
use highwater_types::{Offset, ProducerId, TimestampMs};
use proptest::prelude::*;

use crate::partition::{Partition, new_reader, simulated};

/// Returns a tier of three objects, and the key and the bytes of the second one.
async fn three_objects() -> (SimulatedBucket, Partition, String, Bytes) {
    let (bucket, mut partition) = simulated();
    partition.aborted.push(Aborted {
        producer_id: ProducerId::new(1),
        first_offset: Offset::new(1),
        last_offset: Offset::new(9),
    });
    for time in 0..3 {
        (0..2).for_each(|_| partition.append(2, 5, time));
        partition.upload(1).await;
    }
    let key = partition.committed[1].object().key.to_string();
    let object = bucket.with_objects(|objects| objects[&key].clone());
    (bucket, partition, key, object)
}

/// Returns `json` with a valid trailer.
fn with_trailer(json: &[u8], version: u16) -> Vec<u8> {
    let mut tail = json.to_vec();
    tail.put_u32(json.len() as u32);
    tail.put_u32(crc32c::crc32c(&[json, &version.to_be_bytes()].concat()));
    tail.put_u16(version);
    tail.put_slice(b"HWTO");
    tail
}

/// Splits an object at the start of its footer, and leaves out the trailer.
fn split_footer(object: &[u8]) -> (&[u8], &[u8]) {
    let (before, trailer) = object.split_at(object.len() - 14);
    before.split_at(before.len() - u32::from_be_bytes(trailer[..4].try_into().unwrap()) as usize)
}

/// Verifies all bytes of the tier, and returns the number of requests for blocks.
async fn verify(partition: &Partition, bytes_max: u64) -> Result<usize, TierError> {
    let reader = new_reader(partition);
    let tier = partition.tier();
    let mut offset = tier.start;
    let mut requests = 0;
    while offset < tier.end() {
        let footer = Footer::read(&*partition.bucket, &reader.object_at(&tier, offset).await?).await?;
        assert!((footer.start()..footer.end()).contains(&offset));
        offset = footer.verify_blocks(&*partition.bucket, offset, bytes_max).await?.0;
        requests += 1;
    }
    Ok(requests)
}

#[tokio::test(start_paused = true)]
async fn a_verification_reaches_each_object_and_reads_several_blocks_at_once() {
    let (_, mut partition, ..) = three_objects().await;
    partition.upload_small_objects(70).await;
    assert_eq!((verify(&partition, 0).await, verify(&partition, 1 << 20).await), (Ok(76), Ok(73)));
}

#[tokio::test(start_paused = true)]
async fn a_change_of_any_byte_is_noticed() {
    let (bucket, partition, key, object) = three_objects().await;
    for position in 0..object.len() {
        let mut changed = object.to_vec();
        changed[position] ^= 1;
        bucket.with_objects(|objects| objects.insert(key.clone(), changed.into()));
        let records = partition.check_reads(&new_reader(&partition), 0).await;
        let error = records.and(partition.committed[1].read_producers(&bucket).await).unwrap_err();
        for bytes_max in [0, 1 << 20] {
            assert_eq!(verify(&partition, bytes_max).await.as_ref(), Err(&error), "byte {position}");
        }
        assert!(matches!(error, TierError::Corrupt { object, .. } if object.to_string() == key), "byte {position}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_object_fails_reads_and_searches_until_it_is_back() {
    let (bucket, partition, key, object) = three_objects().await;
    let reader = new_reader(&partition);
    let tier = partition.tier();
    let other = bucket.with_objects(|objects| objects[&tier.newest.key.to_string()].clone());
    let newer = {
        let (records, json) = split_footer(&object);
        [records, &with_trailer(json, 2)].concat().into()
    };
    for (replacement, message) in [
        (None, "is not in the bucket"),
        (Some(Bytes::new()), "truncated"),
        (Some(object.slice(..object.len() - 1)), "truncated"),
        (Some(other), "is corrupt"),
        (Some(newer), "needs a newer version"),
    ] {
        bucket.with_objects(|objects| match replacement {
            Some(bytes) => objects.insert(key.clone(), bytes),
            None => objects.remove(&key),
        });
        let read = partition.check_reads(&reader, 0).await.unwrap_err();
        let search = reader.first_batch_since(&tier, Offset::ZERO, TimestampMs::new(1)).await.unwrap_err();
        assert!(read == search && read.to_string().contains(message) && read.to_string().contains(&key), "{read}");
        reader.read(&tier, partition.committed[2].start(), 0).await.expect("the other objects are intact");
    }
    bucket.with_objects(|objects| objects.insert(key, object));
    partition.check_reads(&reader, 0).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_intact_object_under_another_key_is_rejected() {
    let (bucket, partition, _, object) = three_objects().await;
    let original = partition.committed[1].object();
    let copy = ObjectRef { key: ObjectKey { nonce: 1, ..original.key }, ..original };
    bucket.with_objects(|objects| objects.insert(copy.key.to_string(), object));
    assert!(Footer::read(&bucket, &copy).await.unwrap_err().to_string().contains("another object"));
}

proptest! {
    /// A forged footer must cause no panic and no endless search. A CRC does not keep out a writer to the bucket.
    #[test]
    fn a_forged_footer_does_no_harm(
        changes in prop::collection::vec((any::<prop::sample::Index>(), b'0'..=b'9'), 1..4)
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let (bucket, partition, key, object) = three_objects().await;
            let (records, json) = split_footer(&object);
            let digits: Vec<usize> = (0..json.len()).filter(|position| json[*position].is_ascii_digit()).collect();
            let mut json = json.to_vec();
            changes.into_iter().for_each(|(index, digit)| json[*index.get(&digits)] = digit);
            bucket.with_objects(|objects| objects.insert(key, [records, &with_trailer(&json, 1)].concat().into()));
            let reader = new_reader(&partition);
            let tier = partition.tier();
            for offset in (0..tier.end().get()).map(Offset::new) {
                let _ = reader.read(&tier, offset, 100).await;
                let _ = reader.first_batch_since(&tier, offset, TimestampMs::new(1)).await;
            }
            let _ = (reader.size(&tier).await, reader.start_by_size(&tier, 300).await);
        });
    }
}
