//! Tests what a producer may not send. Each case has an error of its own, and no batch is accepted.

#![allow(clippy::unwrap_used, reason = "a test or bench fails by panicking")]

use bytes::Bytes;
use highwater_record::*;
use highwater_types::{
    ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, TimestampMs, TimestampType,
};

const LIMITS: ProduceLimits = ProduceLimits {
    batch_bytes_max: 100_000,
    record_bytes_max: 50_000,
    decompressed_bytes_max: 200_000,
    keys_required: false,
    timestamps: ProduceLimits::ANY_TIME,
};

fn batch(compression: Compression, values: &[&[u8]]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(compression, None);
    for (index, value) in values.iter().enumerate() {
        builder.append(TimestampMs::new(1000 + index as i64), Some(b"k"), Some(value), &[("h", Some(b"v"))]).unwrap();
    }
    builder.build().unwrap().to_vec()
}

/// Writes `value` at `position` and recomputes the CRC.
fn patched(mut batch: Vec<u8>, position: usize, value: &[u8]) -> Vec<u8> {
    batch[position..position + value.len()].copy_from_slice(value);
    with_crc(batch)
}

fn with_crc(mut batch: Vec<u8>) -> Vec<u8> {
    let crc = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch
}

/// Returns a batch of `count` records whose bytes are `body`, valid or not.
fn with_body(body: &[u8], count: i32) -> Vec<u8> {
    let mut bytes = batch(Compression::None, &[b""]);
    bytes.truncate(HEADER_LEN);
    bytes.extend_from_slice(body);
    let length = bytes.len() as i32 - LENGTH_PREFIX as i32;
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    bytes[23..27].copy_from_slice(&(count - 1).to_be_bytes());
    bytes[57..61].copy_from_slice(&count.to_be_bytes());
    with_crc(bytes)
}

#[track_caller]
fn rejected(bytes: Vec<u8>, code: ErrorCode, says: &str) -> BatchError {
    let error = validate_produce(bytes.into(), &LIMITS).unwrap_err();
    assert_eq!(error.code(), code, "{error}");
    assert!(error.to_string().contains(says), "{error}");
    error
}

#[test]
fn too_many_headers_are_rejected_and_a_stored_record_with_them_is_read_without_them() {
    let limits = ProduceLimits {
        batch_bytes_max: 1 << 20,
        record_bytes_max: 1 << 20,
        decompressed_bytes_max: 1 << 20,
        ..LIMITS
    };
    for compression in [Compression::None, Compression::Zstd] {
        let with_headers = |count: u32| {
            let mut builder = BatchBuilder::new(compression, None);
            builder.append(TimestampMs::new(1), Some(b"k"), None, &vec![("", None); count as usize]).unwrap();
            builder.build().unwrap()
        };
        validate_produce(with_headers(HEADERS_MAX), &limits).unwrap();
        let too_many = with_headers(HEADERS_MAX + 1);
        let error = validate_produce(too_many.clone(), &limits).unwrap_err();
        assert!(error.to_string().contains("65537 headers, and the limit is 65536"), "{error}");
        let records = Batch::from_bytes(too_many).unwrap().records(1 << 20).unwrap();
        assert!(records.clone().next().unwrap().is_err());
        assert_eq!(records.without_headers().next().unwrap().unwrap().key.unwrap(), "k");
    }
}

#[test]
fn empty_and_cut_input_is_rejected() {
    rejected(vec![], ErrorCode::InvalidRequest, "no record batch");
    let good = batch(Compression::None, &[b"one", b"two"]);
    for cut in 1..good.len() {
        rejected(good[..cut].to_vec(), ErrorCode::CorruptBatch, "incomplete");
    }
}

#[test]
fn header_faults_are_told_apart() {
    let good = || batch(Compression::None, &[b"one", b"two"]);
    rejected(patched(good(), 16, &[1]), ErrorCode::CorruptBatch, "magic 1");
    rejected(patched(good(), 8, &48i32.to_be_bytes()), ErrorCode::CorruptBatch, "length of 48");
    rejected(patched(good(), 8, &(-1i32).to_be_bytes()), ErrorCode::CorruptBatch, "length of -1");
    rejected(patched(good(), 21, &5i16.to_be_bytes()), ErrorCode::UnsupportedCompression, "codec 5");
    rejected(patched(good(), 0, &(-1i64).to_be_bytes()), ErrorCode::CorruptBatch, "base offset -1");
    rejected(patched(good(), 0, &i64::MAX.to_be_bytes()), ErrorCode::CorruptBatch, "overflow");
    rejected(patched(good(), 23, &(-1i32).to_be_bytes()), ErrorCode::CorruptBatch, "last offset delta -1");
    rejected(patched(good(), 57, &3i32.to_be_bytes()), ErrorCode::CorruptBatch, "record count 3");
    rejected(patched(good(), 57, &(-1i32).to_be_bytes()), ErrorCode::CorruptBatch, "record count -1");
    rejected(patched(good(), 57, &1i32.to_be_bytes()), ErrorCode::CorruptBatch, "states 2 records, but has 1");
    let mut flipped = good();
    *flipped.last_mut().unwrap() ^= 0x10;
    rejected(flipped, ErrorCode::CorruptBatch, "CRC-32C");
}

#[test]
fn what_only_the_broker_may_write_is_rejected() {
    let good = || batch(Compression::None, &[b"one"]);
    let bits = |bits: i16| patched(good(), 21, &bits.to_be_bytes());
    rejected(bits(1 << 5), ErrorCode::InvalidRecord, "control");
    rejected(bits(1 << 3), ErrorCode::InvalidRecord, "append time");
    rejected(bits(1 << 6), ErrorCode::InvalidRecord, "no meaning");
    rejected(bits(i16::MIN), ErrorCode::InvalidRecord, "no meaning");
    rejected(bits(1 << 4), ErrorCode::InvalidRecord, "no producer id");
    let marker = EndTransactionMarker { result: TransactionResult::Commit, coordinator_epoch: 0 };
    let marker = control_batch(marker, ProducerId::new(1), ProducerEpoch::FIRST, TimestampMs::new(0)).unwrap();
    rejected(marker.to_vec(), ErrorCode::InvalidRecord, "control");
}

#[test]
fn a_producer_id_needs_an_epoch_and_a_sequence() {
    let with = |id, epoch, sequence| {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.set_producer(ProducerId::new(id), ProducerEpoch::new(epoch), Sequence::new(sequence));
        builder.append(TimestampMs::new(0), None, None, &[]).unwrap();
        builder.build().unwrap().to_vec()
    };
    assert!(validate_produce(with(1, 0, 0).into(), &LIMITS).is_ok());
    rejected(with(1, -1, 0), ErrorCode::InvalidRecord, "epoch or sequence");
    rejected(with(1, 0, -1), ErrorCode::InvalidRecord, "epoch or sequence");
    rejected(with(-2, 0, 0), ErrorCode::InvalidRecord, "negative");
}

#[test]
fn each_size_limit_is_enforced() {
    let value = vec![b'x'; 49_900];
    for codec in Compression::ALL {
        assert!(validate_produce(batch(codec, &[&value]).into(), &LIMITS).is_ok());
        let error = rejected(batch(codec, &[b"", &[b'x'; 50_000]]), ErrorCode::RecordTooLarge, "record 1");
        assert!(matches!(error, BatchError::RecordTooLarge { limit: 50_000, .. }));
    }
    let error = rejected(batch(Compression::None, &[&value, &value, &value]), ErrorCode::BatchTooLarge, "100000");
    assert!(matches!(error, BatchError::BatchTooLarge { size, .. } if size > 149_000));
    // The size limit is checked from the header alone, before all bytes are there.
    rejected(batch(Compression::None, &[&value, &value, &value])[..70].to_vec(), ErrorCode::BatchTooLarge, "100000");
}

#[test]
fn decompressed_bytes_are_bounded_over_all_batches_of_a_call() {
    let value = vec![0; 40_000];
    for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
        let one = batch(codec, &[&value]);
        assert!(validate_produce(one.repeat(4).into(), &LIMITS).is_ok());
        let error = rejected(one.repeat(5), ErrorCode::BatchTooLarge, "more than the 200000 bytes");
        assert_eq!(error, BatchError::DecompressedTooLarge { at: one.len() * 4, limit: 200_000 });
        let many: Vec<&[u8]> = vec![&value; 6];
        rejected(batch(codec, &many), ErrorCode::BatchTooLarge, "decompresses to more");
    }
}

#[test]
fn many_threads_can_validate_large_batches_at_a_time() {
    let large = ProduceLimits {
        batch_bytes_max: 1 << 20,
        record_bytes_max: 48 << 20,
        decompressed_bytes_max: 100 << 20,
        keys_required: false,
        timestamps: ProduceLimits::ANY_TIME,
    };
    let much = vec![0; 40 << 20];
    let little = vec![1; 10];
    let batches =
        [batch(Compression::Zstd, &[&much]), batch(Compression::Lz4, &[&little]), batch(Compression::Gzip, &[&much])];
    let check = |times: usize| validate_produce(batches.concat().repeat(times).into(), &large);
    std::thread::scope(|threads| {
        for _ in 0..4 {
            threads.spawn(|| {
                assert_eq!(check(1).unwrap().len(), 3);
                assert!(check(2).unwrap_err().to_string().contains("104857600"), "80 MiB fit, 160 do not");
            });
        }
    });
}

#[test]
fn records_are_checked_to_the_last_byte() {
    let corrupt = |body: &[u8], count, says| rejected(with_body(body, count), ErrorCode::CorruptBatch, says);
    // A whole record: length 6, attributes, timestamp 0, offset 0, null key, null value, no headers.
    let good = [12, 0, 0, 0, 1, 1, 0];
    assert!(validate_produce(with_body(&good, 1).into(), &LIMITS).is_ok());
    corrupt(&[good, good].concat(), 1, "7 bytes after its last record");
    corrupt(&[good, good].concat(), 2, "offset delta is 0, not 1");
    corrupt(&[12, 0, 0, 2, 1, 1, 0], 1, "offset delta is 1, not 0");
    corrupt(&[14, 0, 0, 0, 1, 1, 0], 1, "end too early");
    corrupt(&[1, 0, 0, 0, 1, 1, 0], 1, "length -1");
    corrupt(&[10, 0, 0, 0, 1, 1, 0], 1, "end too early");
    corrupt(&[14, 0, 0, 0, 1, 1, 0, 0], 1, "1 bytes before");
    corrupt(&[12, 0, 0, 0, 3, 1, 0], 1, "the key has length -2");
    corrupt(&[12, 0, 0, 0, 1, 3, 0], 1, "the value has length -2");
    corrupt(&[12, 0, 0, 0, 1, 4, 0], 1, "end too early");
    corrupt(&[12, 0, 0, 0, 1, 1, 1], 1, "-1 headers");
    corrupt(&[12, 0, 0, 0, 1, 1, 2], 1, "1 headers");
    corrupt(&[16, 0, 0, 0, 1, 1, 2, 1, 1], 1, "name has length -1");
    corrupt(&[22, 0, 0, 0, 1, 1, 0xfe, 0xff, 0xff, 0xff, 0x0f, 0], 1, "2147483647 headers");
    corrupt(&[0xff, 0xff, 0xff, 0xff, 0xff, 0x01, 0], 1, "variable-length");
    corrupt(&[0xfe, 0xff, 0xff, 0xff, 0x0f, 0, 0], 1, "end too early");
    corrupt(&[], 1, "record count 1");
    // If the records are compressed, the batch's length does not limit their count.
    let two = batch(Compression::Zstd, &[b"one", b"two"]);
    let three = patched(patched(two, 23, &2i32.to_be_bytes()), 57, &3i32.to_be_bytes());
    rejected(three, ErrorCode::CorruptBatch, "states 3 records, but has 2");
    let million = batch(Compression::Gzip, &[b"one"]);
    let million = patched(patched(million, 23, &999_999i32.to_be_bytes()), 57, &1_000_000i32.to_be_bytes());
    rejected(million, ErrorCode::CorruptBatch, "states 1000000 records, but has 1");
}

#[test]
fn all_records_that_break_a_rule_are_listed_if_the_batch_is_otherwise_valid() {
    let limits = ProduceLimits { keys_required: true, ..LIMITS };
    let made = |codec, without_key: &dyn Fn(u32) -> bool, count| {
        let mut builder = BatchBuilder::new(codec, None);
        for n in 0..count {
            let key = (!without_key(n)).then_some(&b"key"[..]);
            builder.append(TimestampMs::new(0), key, Some(b"value"), &[]).unwrap();
        }
        builder.build().unwrap()
    };
    for codec in Compression::ALL {
        assert_eq!(validate_produce(made(codec, &|_| false, 50), &limits).unwrap().len(), 1);
        let good = made(codec, &|_| false, 50);
        let bad = made(codec, &|n| n % 10 == 3, 50);
        let error = validate_produce([good.clone(), bad.clone()].concat().into(), &limits).unwrap_err();
        assert_eq!(error.code(), ErrorCode::InvalidRecord);
        let BatchError::Rejected { at, records } = &error else { panic!("{error:?}") };
        assert_eq!(*at, good.len());
        let expected: Vec<_> = [3, 13, 23, 33, 43].map(|index| (index, RecordProblem::NoKey)).into();
        assert_eq!((&records.named, records.more), (&expected, 0));
        assert!(error.to_string().contains("record 3: it has no key"), "{error}");
        assert!(error.to_string().ends_with("; and 4 more records that are not allowed"), "{error}");
        assert!(validate_produce(bad, &LIMITS).is_ok(), "where none is needed");
        // A corrupt batch is rejected as a whole, not for some of its records.
        let short = patched(made(Compression::None, &|n| n == 0, 2).to_vec(), 57, &3i32.to_be_bytes());
        let short = patched(short, 23, &2i32.to_be_bytes());
        let error = validate_produce(short.into(), &limits).unwrap_err();
        assert_eq!(error.code(), ErrorCode::CorruptBatch, "{error}");
    }
    // The number of rejected records that are named is limited, so that the response is not larger than the batch.
    let error = validate_produce(made(Compression::Zstd, &|_| true, 3_000), &limits).unwrap_err();
    let BatchError::Rejected { records, .. } = &error else { panic!("{error:?}") };
    assert_eq!((records.named.len(), records.more), (1_000, 2_000));
    assert!(error.to_string().ends_with("; and 2999 more records that are not allowed"), "{error}");
}

#[test]
fn corrupt_compressed_records_are_rejected() {
    for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
        let mut bytes = batch(codec, &[&[7; 1000], &[8; 1000]]);
        let cut = bytes.len() - 5;
        bytes.truncate(cut);
        let length = (cut - LENGTH_PREFIX) as i32;
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        rejected(with_crc(bytes), ErrorCode::CorruptBatch, codec.name());
    }
}

#[test]
fn timestamps_out_of_range_are_rejected_and_a_wrong_greatest_one_is_corrected() {
    let good = || batch(Compression::Lz4, &[b"one", b"two"]);
    rejected(patched(good(), 27, &i64::MAX.to_be_bytes()), ErrorCode::InvalidRecord, "timestamp is out of range");

    // Timestamps before 1970 are allowed. Only the topic's limits count.
    let of_1965 = patched(good(), 27, &(-150_000_000_000i64).to_be_bytes());
    let taken = validate_produce(of_1965.clone().into(), &LIMITS).unwrap().remove(0);
    assert_eq!(taken.header().max_timestamp, TimestampMs::new(-149_999_999_999));
    for (timestamps, rejected) in [((0, 2000), vec![0, 1]), ((i64::MIN, -150_000_000_000), vec![1])] {
        let timestamps = (TimestampMs::new(timestamps.0), TimestampMs::new(timestamps.1));
        let limits = ProduceLimits { timestamps, ..LIMITS };
        let Err(BatchError::Rejected { records, .. }) = validate_produce(of_1965.clone().into(), &limits) else {
            panic!("taken with {timestamps:?}")
        };
        assert!(records.named.iter().all(|(_, problem)| problem.is_about_timestamp()));
        assert_eq!(records.named.iter().map(|(index, _)| *index).collect::<Vec<_>>(), rejected);
        let without_time = patched(patched(batch(Compression::None, &[b"one"]), 27, &[255; 8]), 35, &[255; 8]);
        assert!(validate_produce(without_time.into(), &limits).is_ok(), "a record without a timestamp is taken");
    }

    let unset = patched(good(), 35, &(-1i64).to_be_bytes());
    let corrected = validate_produce(unset.into(), &LIMITS).unwrap().remove(0);
    assert_eq!(corrected.header().max_timestamp, TimestampMs::new(1001));
    assert_eq!(corrected.bytes(), &Bytes::from(good()));
    assert_eq!(Batch::from_bytes(corrected.bytes().clone()).as_ref(), Ok(&corrected));
}

#[test]
fn one_invalid_batch_rejects_all_and_its_position_is_reported() {
    let good = batch(Compression::None, &[b"one"]);
    let mut bytes = good.repeat(3);
    bytes[good.len() * 2 - 1] ^= 1;
    let error = rejected(bytes, ErrorCode::CorruptBatch, &format!("at byte {}", good.len()));
    assert!(matches!(error, BatchError::Crc { .. }));
    assert_eq!(validate_produce(good.repeat(3).into(), &LIMITS).unwrap().len(), 3);
}

#[test]
fn a_batch_emptied_by_compaction_can_be_read_but_is_rejected_from_a_producer() {
    let mut bytes = patched(with_body(&[], 1), 57, &0i32.to_be_bytes());
    rejected(bytes.clone(), ErrorCode::CorruptBatch, "states 1 records, but has 0");
    stamp(&mut bytes, Offset::new(5), LeaderEpoch::new(1));
    let batch = split(bytes.into()).unwrap().remove(0);
    assert_eq!(batch.header().next_offset(), Offset::new(6));
    assert_eq!(batch.records(0).unwrap().count(), 0);
}

#[test]
fn a_header_is_found_in_the_first_records_whatever_their_compression() {
    let with_headers = |codec, before: usize, headers: &[(&str, &[u8])]| {
        let mut builder = BatchBuilder::new(codec, None);
        let time = TimestampMs::new(1);
        (0..before).for_each(|_| _ = builder.append(time, None, Some(b"v"), &[("id", Some(b"no"))]).unwrap());
        for &(name, value) in headers {
            builder.append(time, None, Some(b"v"), &[("null", None), (name, Some(value))]).unwrap();
        }
        builder.build().unwrap()
    };
    let found = |bytes: Bytes| {
        let mut validation = Validation::new(bytes, LIMITS);
        validation.search_header("id", |value| value.starts_with(b"yes"));
        assert!(matches!(validation.advance(&mut { usize::MAX }, true), Ok(Step::Done(_))));
        validation.found_header().cloned()
    };
    for codec in Compression::ALL {
        let headers: &[(&str, &[u8])] = &[("other", b"yes 0"), ("id", b"yes 1"), ("id", b"yes 2")];
        assert_eq!(found(with_headers(codec, 5, headers)).as_deref(), Some(&b"yes 1"[..]), "{codec}");
        assert_eq!(found(with_headers(codec, 100, headers)), None, "{codec}: only the first 100 are searched");
    }
}

#[test]
fn attributes_have_the_bits_of_kafkas_format() {
    let plain = Attributes::new(Compression::Zstd, TimestampType::LogAppendTime);
    assert_eq!(plain.bits(), 0b1100);
    assert_eq!(plain.transactional().control().bits(), 0b11_1100);
    assert_eq!(Attributes::from_bits(0b1100), Ok(plain));
    assert_eq!(Attributes::from_bits(7), Err(7));
    assert!(format!("{plain:?}").contains("Zstd"));
}
