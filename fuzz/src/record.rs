//! Record batches.

use bytes::Bytes;
use highwater_record::{
    Batch, BatchBuilder, BatchHeader, Compression, EndTransactionMarker, HEADER_LEN, LENGTH_PREFIX, ProduceLimits,
    TransactionResult, control_batch, split, split_prefix, validate_produce,
};
use highwater_types::{ProducerEpoch, ProducerId, TimestampMs};

use crate::memory::with_memory_limit;

pub const LIMITS: ProduceLimits = ProduceLimits {
    batch_bytes_max: 64 << 10,
    record_bytes_max: 32 << 10,
    decompressed_bytes_max: 128 << 10,
    keys_required: false,
    timestamps: ProduceLimits::ANY_TIME,
};

/// Returns the most memory that the decoders may take for `input` bytes. It covers the decompressed bytes
/// (twice while a buffer grows), the header of each batch in a list, the codecs' own tables, and the headers of
/// one record, which take 64 bytes each for at least two bytes of input.
fn memory_max(input: usize) -> usize {
    4 * LIMITS.decompressed_bytes_max + 40 * input + (256 << 10)
}

/// The lengths and offsets of any header that can be parsed are valid.
pub fn check_header(input: &[u8]) -> bool {
    let Ok(header) = with_memory_limit(memory_max(input.len()), || BatchHeader::parse(input)) else { return false };
    assert!(header.total_len() >= HEADER_LEN);
    assert!(header.next_offset() > header.base_offset);
    true
}

/// The batches that `split` returns cover the whole input, and `split_prefix` returns the same ones.
pub fn check_split(input: &[u8]) -> bool {
    check_raw_and_repaired(input, |bytes| {
        let prefix = split_prefix(bytes.clone());
        for batch in prefix.iter().flatten() {
            read_records(batch);
        }
        let Ok(batches) = split(bytes) else { return false };
        assert_eq!(batches.iter().map(|batch| batch.bytes().len()).sum::<usize>(), input.len());
        assert_eq!(prefix.as_ref(), Ok(&batches));
        true
    })
}

/// If a producer's batch passes validation, every record of it can be read.
pub fn check_produce(input: &[u8]) -> bool {
    check_raw_and_repaired(input, |bytes| {
        let Ok(batches) = validate_produce(bytes, &LIMITS) else { return false };
        for batch in batches {
            assert_eq!(read_records(&batch), Some(batch.header().record_count as usize));
        }
        true
    })
}

/// The offsets of records lie within their batch, even if its CRC was not checked. A corrupt log or a faulty leader may
/// deliver such a batch.
pub fn check_records(input: &[u8]) -> bool {
    check_raw_and_repaired(input, |bytes| {
        Batch::from_bytes_unchecked_crc(bytes).is_ok_and(|batch| read_records(&batch).is_some())
    })
}

/// Checks the offsets of the records, and returns their number. Returns `None` if any of them is corrupt.
fn read_records(batch: &Batch) -> Option<usize> {
    let mut count = Some(0);
    for record in batch.records(LIMITS.decompressed_bytes_max).ok()? {
        let Ok(record) = record else {
            count = None;
            continue;
        };
        assert!(record.offset >= batch.header().base_offset && record.offset <= batch.header().last_offset());
        let _ = EndTransactionMarker::parse(&record);
        count = count.map(|count| count + 1);
    }
    count
}

/// Checks the input as it is, and with the CRCs and the length that a fuzzer can't guess.
fn check_raw_and_repaired(input: &[u8], check: impl Fn(Bytes) -> bool) -> bool {
    let mut variants = vec![input.to_vec(), with_correct_crcs(input.to_vec()), into_one_batch(input.to_vec())];
    variants.dedup();
    let mut is_well_formed = false;
    for variant in variants {
        is_well_formed |= with_memory_limit(memory_max(input.len()), || check(variant.into()));
    }
    is_well_formed
}

/// Writes the length, the magic byte and the CRC of one batch that spans all the bytes.
fn into_one_batch(mut bytes: Vec<u8>) -> Vec<u8> {
    if bytes.len() >= HEADER_LEN {
        let length = (bytes.len() - LENGTH_PREFIX) as i32;
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        bytes[16] = 2;
    }
    with_correct_crcs(bytes)
}

fn with_correct_crcs(mut bytes: Vec<u8>) -> Vec<u8> {
    let mut start = 0;
    while bytes.len() >= start + HEADER_LEN {
        let length = i32::from_be_bytes([bytes[start + 8], bytes[start + 9], bytes[start + 10], bytes[start + 11]]);
        let Some(end) = usize::try_from(length).ok().and_then(|l| (start + LENGTH_PREFIX).checked_add(l)) else {
            break;
        };
        if end > bytes.len() || end < start + HEADER_LEN {
            break;
        }
        let crc = crc32c::crc32c(&bytes[start + 21..end]);
        bytes[start + 17..start + 21].copy_from_slice(&crc.to_be_bytes());
        start = end;
    }
    bytes
}

pub(crate) fn samples() -> Vec<Vec<u8>> {
    let batch = |codec| {
        let mut builder = BatchBuilder::new(codec, None);
        builder.append(TimestampMs::new(1), Some(b"key"), Some(&[7; 100]), &[]).expect("the record is valid");
        builder.append(TimestampMs::new(2), None, None, &[("name", Some(&b"value"[..]))]).expect("the record is valid");
        builder.build().expect("the batch is valid").to_vec()
    };
    Compression::ALL.map(batch).into()
}

pub(crate) fn samples_with_marker() -> Vec<Vec<u8>> {
    let marker = EndTransactionMarker { result: TransactionResult::Commit, coordinator_epoch: 1 };
    let batch = control_batch(marker, ProducerId::new(1), ProducerEpoch::new(1), TimestampMs::new(1));
    samples().into_iter().chain([batch.expect("the marker is valid").to_vec()]).collect()
}
