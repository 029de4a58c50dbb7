use highwater_record::{BatchBuilder, Compression, stamp};
use highwater_replica::testing::producer_batch;
use highwater_types::{LeaderEpoch, TimestampMs};

use super::*;

fn at(offset: i64, epoch: i32, bytes: &[u8]) -> Batch {
    let mut bytes = bytes.to_vec();
    stamp(&mut bytes, Offset::new(offset), LeaderEpoch::new(epoch));
    Batch::from_bytes(bytes.into()).unwrap()
}

/// Parses a log. Each word is a batch, such as `3:k=1,j=2` for two records from offset 3 on. `k=` is a tombstone.
fn log(text: &str, epoch: i32) -> Vec<Batch> {
    let batch = |word: &str| {
        let (offset, records) = word.split_once(':').unwrap();
        let mut builder = BatchBuilder::new(Compression::None, None);
        for (key, value) in records.split(',').map(|record| record.split_once('=').unwrap()) {
            let value = Some(value.as_bytes()).filter(|value| !value.is_empty());
            builder.append(TimestampMs::new(1), Some(key.as_bytes()), value, &[]).unwrap();
        }
        at(offset.parse().unwrap(), epoch, &builder.build().unwrap())
    };
    text.split_whitespace().map(batch).collect()
}

/// Reads one batch at a time.
fn compare(here: &str, source: &str, offsets: Range<i64>, is_compacted: bool) -> (u64, Option<String>) {
    let end = Offset::new(offsets.end);
    let mut comparison = Comparison::new(Offset::new(offsets.start)..end, is_compacted);
    while let Some((side, from)) = comparison.next_read() {
        let log = if side == Side::Here { log(here, 1 << 20) } else { log(source, 0) };
        comparison.add(
            side,
            Vec::from_iter(log.into_iter().find(|batch| from < batch.header().next_offset())),
            Vec::new(),
        );
    }
    comparison
        .add_later(log(source, 0).into_iter().filter(|batch| end < batch.header().next_offset()).collect(), Vec::new());
    comparison.finish()
}

#[test]
fn equal_records_agree_however_they_are_batched_and_cut() {
    assert_eq!(compare("0:a=1,b=2 2:c=3", "0:a=1,b=2 2:c=3", 0..3, false), (3, None));
    assert_eq!(compare("1:b=2 2:c=3,d=4", "0:a=1,b=2,c=3 3:d=4,e=5", 1..4, false), (3, None));
    assert_eq!(compare("0:a=1,b=2", "0:a=1,b=other", 0..1, false), (1, None));
}

#[test]
fn a_missing_or_different_record_is_named() {
    for (here, source, expected) in [
        ("0:a=1,b=2 2:c=3", "0:a=1,b=9 2:c=3", "the records at offset 1 differ"),
        ("0:a=1 2:c=3", "0:a=1,b=2 2:c=3", "only the source has the record at offset 1"),
        ("0:a=1,b=2 2:c=3", "0:a=1,b=2", "only this cluster has the record at offset 2"),
    ] {
        assert_eq!(compare(here, source, 0..3, false).1.as_deref(), Some(expected));
    }
}

#[test]
fn compaction_may_remove_a_record_only_if_a_later_one_has_its_key() {
    for (here, source, agrees) in [
        ("0:k=1,j=1 2:k=2", "1:j=1 2:k=2", true),
        ("1:j=1 2:k=2", "0:k=1,j=1 2:k=2", true),
        ("0:k=1,j=1 2:k=", "1:j=1", true),
        ("0:k=1,j=1 2:i=1", "1:j=1 2:i=1 7:k=2", true),
        ("0:k=1,j=1 2:i=1", "1:j=1 2:i=1", false),
        ("0:k=1,j=1", "0:k=1,j=1 2:k=2", false),
    ] {
        assert_eq!(compare(here, source, 0..3, true).1.is_none(), agrees, "{here} and {source}");
    }
}

#[test]
fn a_transaction_that_only_one_side_has_aborted_is_a_difference() {
    let batch = at(0, 0, &producer_batch((7, 0), 0, &["a"], true));
    let mut comparison = Comparison::new(Offset::ZERO..Offset::new(1), false);
    comparison.add(Side::Here, vec![batch.clone()], Vec::new());
    comparison.add(Side::Source, vec![batch], vec![(ProducerId::new(7), Offset::ZERO)]);
    assert_eq!(comparison.next_read(), None);
    assert!(comparison.finish().1.unwrap().contains("aborted on one side only"));
}
