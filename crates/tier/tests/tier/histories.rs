//! Random histories of uploads, elections, retention and faults. All results are compared with those from the whole
//! log.

use highwater_tier::*;
use highwater_types::{Offset, ProducerId, TimestampMs};
use proptest::prelude::*;

use crate::partition::{Partition, new_reader, simulated};

#[derive(Debug, Clone)]
enum Step {
    /// Appends batches with these timestamps and numbers of records, and attempts to upload them.
    Upload {
        batches: Vec<(i64, usize)>,
        batches_per_block: usize,
        is_committed: bool,
    },
    /// A transaction begins at the log's end, and is aborted after this number of offsets.
    Abort(i64),
    Elect,
    /// Moves the start by this number of offsets, also beyond the tier's end.
    Expire(i64),
}

fn step() -> impl Strategy<Value = Step> {
    // A rare timestamp far ahead gives a whole run of objects its greatest one.
    let timestamp = prop_oneof![30 => 0..100_i64, 1 => 100..1_000_i64];
    let upload = (prop::collection::vec((timestamp, 1..4_usize), 1..5), 1..4_usize, prop::bool::weighted(0.9));
    prop_oneof![
        40 => upload.prop_map(
            |(batches, batches_per_block, is_committed)| Step::Upload { batches, batches_per_block, is_committed }
        ),
        3 => (0..30_i64).prop_map(Step::Abort),
        2 => Just(Step::Elect),
        2 => (1..40_i64).prop_map(Step::Expire),
    ]
}

async fn run(steps: Vec<Step>) {
    let (bucket, mut partition) = simulated();
    partition.append(1, 10, 0);
    partition.upload(1).await;
    bucket.set_faults(BucketFaults { rejected_percent: 5, lost_response_percent: 5, ..BucketFaults::default() });
    for step in steps {
        match step {
            Step::Upload { batches, batches_per_block, is_committed } => {
                batches.into_iter().for_each(|(timestamp, records)| partition.append(records, 10, timestamp));
                match partition.attempt(batches_per_block).await {
                    Ok(footer) if is_committed => partition.committed.push(footer),
                    Ok(_) | Err(UploadError::Bucket(_)) => {}
                    Err(error) => panic!("{error}"),
                }
            }
            Step::Abort(offsets) => {
                let producer_id = ProducerId::new(offsets);
                let first_offset = partition.log_end();
                partition.aborted.push(Aborted { producer_id, first_offset, last_offset: first_offset.plus(offsets) });
            }
            Step::Elect => partition.elect(),
            Step::Expire(offsets) => {
                partition.start = partition.start.plus(offsets).min(partition.log_end());
                let _ = partition.delete_expired().await;
            }
        }
    }
    bucket.set_faults(BucketFaults::default());
    if partition.start >= partition.tier().end() {
        partition.append(1, 10, 0);
        partition.upload(1).await;
    }
    check(&partition).await;

    // The metadata is lost, and the latest attempt counts, whether it was committed or not.
    let newest = list_directory(&bucket, &partition.directory).await.unwrap().objects.remove(0);
    assert!(newest.key.end >= partition.tier().end());
    if newest != partition.tier().newest {
        partition.committed.push(Footer::read(&bucket, &newest).await.unwrap());
    }
    check(&partition).await;

    // When all has expired, only the start is left.
    partition.start = partition.log_end();
    partition.delete_expired().await.unwrap();
    assert_eq!(bucket.with_objects(|objects| objects.len()), 1);
    let listing = list_directory(&bucket, &partition.directory).await.unwrap();
    assert_eq!(listing, Listing { start: partition.start, objects: Vec::new(), expired: Vec::new() });
}

async fn check(partition: &Partition) {
    let reader = new_reader(partition);
    let tier = partition.tier();
    for bytes_max in [0, 200, usize::MAX] {
        partition.check_reads(&reader, bytes_max).await.unwrap();
    }
    for offset in [tier.start.plus(-1), tier.end()] {
        assert!(matches!(reader.read(&tier, offset, 1).await, Err(TierError::OutOfRange { .. })));
    }
    check_searches(partition, &reader).await;
    check_retention(partition, &reader).await;

    let footer = reader.footer(&tier.newest).await.unwrap();
    let end = tier.end();
    assert_eq!(footer.read_producers(&*partition.bucket).await.unwrap(), format!("producers at {end}"));
    let epochs = footer.epochs();
    for offset in (tier.start.get().min(end.get() - 1)..end.get()).map(Offset::new) {
        assert_eq!(epochs.epoch_at(offset), partition.epochs.epoch_at(offset));
    }
}

async fn check_searches(partition: &Partition, reader: &TierReader) {
    let tier = partition.tier();
    for from in (0..tier.end().get()).step_by(37).map(Offset::new) {
        for timestamp in [0, 50, 99, 100, 500, 900, 1_000].map(TimestampMs::new) {
            let found = reader.first_batch_since(&tier, from, timestamp).await.unwrap();
            let expected =
                partition.batches(from.max(tier.start)..tier.end()).iter().find(|batch| batch.timestamp >= timestamp);
            assert_eq!(found.as_ref().map(|batch| batch.bytes()), expected.map(|batch| &batch.bytes));
        }
    }
}

async fn check_retention(partition: &Partition, reader: &TierReader) {
    let tier = partition.tier();
    let objects: Vec<&Footer> = partition.committed.iter().filter(|footer| footer.end() > tier.start).collect();
    let bytes_from =
        |start: Offset| partition.batches(start..tier.end()).iter().map(|batch| batch.bytes.len() as u64).sum::<u64>();
    let start_of = |kept: Option<&&Footer>| kept.map_or(tier.end(), |footer| footer.start()).max(tier.start);
    let size = objects.first().map_or(0, |oldest| bytes_from(oldest.start()));
    assert_eq!(reader.size(&tier).await.unwrap(), size);
    let newest = objects.last().map_or(0, |newest| bytes_from(newest.start()));
    for bytes in [0, 1, newest, newest + 1, size / 2, size, u64::MAX] {
        let kept = objects.iter().find(|footer| bytes_from(footer.end()) < bytes);
        assert_eq!(reader.start_by_size(&tier, bytes).await.unwrap(), start_of(kept), "{bytes} bytes");
    }
    for cutoff in [0, 95, 300, 1_000].map(TimestampMs::new) {
        let is_kept = |footer: &&&Footer| {
            partition.batches(footer.start()..footer.end()).iter().any(|batch| batch.timestamp >= cutoff)
        };
        let now = TimestampMs::new(10_000);
        assert_eq!(reader.start_by_time(&tier, cutoff, now).await.unwrap(), start_of(objects.iter().find(is_kept)));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_tier_agrees_with_its_log(steps in prop::collection::vec(step(), 0..130)) {
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
            .block_on(run(steps));
    }
}

#[tokio::test(start_paused = true)]
async fn a_thousand_objects_need_small_footers_and_few_requests() {
    let (bucket, mut partition) = simulated();
    partition.upload_small_objects(1_060).await;
    assert!(partition.committed.iter().all(|footer| footer.object().bytes < 16 << 10));
    for offset in [0, 31, 32, 500, 1_023, 1_024, 1_059].map(Offset::new) {
        let before = bucket.calls(Operation::GetObject);
        assert_eq!(new_reader(&partition).load(&partition.tier(), offset).await.unwrap().end(), offset.next());
        assert!(bucket.calls(Operation::GetObject) - before <= 5, "four footers and a block");
    }
    partition.start = Offset::new(1_000);
    assert_eq!(partition.delete_expired().await.unwrap(), 1_000);
    check(&partition).await;
}
