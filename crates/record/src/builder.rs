//! Builds record batches, for producers.

use bytes::Bytes;
use highwater_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, TimestampMs, TimestampType};

use crate::header::{self, Attributes, HEADER_LEN, LENGTH_PREFIX, MAGIC, at};
use crate::{BatchError, Compression, batch, compression, varint};

/// Collects records and makes a batch of them, with base offset 0 and leader epoch -1. The leader replaces
/// both.
///
/// Records are encoded directly into the batch. Compression takes a second buffer at the end.
#[derive(Debug, Clone)]
pub struct BatchBuilder {
    buffer: Vec<u8>,
    compression: Compression,
    level: Option<i32>,
    base_timestamp: i64,
    max_timestamp: i64,
    count: i32,
    producer_id: ProducerId,
    producer_epoch: ProducerEpoch,
    base_sequence: Sequence,
    transactional: bool,
}

/// The largest possible batch in bytes. The format states the length as a signed 32-bit number.
const BATCH_LEN_MAX: usize = i32::MAX as usize;

impl BatchBuilder {
    /// Creates an empty builder. `level` is the compression level: 0 to 9 for gzip, up to 19 for zstd, also
    /// negative. A level outside of the codec's range becomes the nearest one in it. The other codecs have no
    /// levels. `None` stands for the codec's default.
    pub fn new(compression: Compression, level: Option<i32>) -> Self {
        Self::with_capacity(compression, level, 4096)
    }

    /// Like [`BatchBuilder::new`], with memory for `bytes` of records. Up to that size the buffer does not have
    /// to grow.
    pub fn with_capacity(compression: Compression, level: Option<i32>, bytes: usize) -> Self {
        let mut buffer = Vec::with_capacity(HEADER_LEN + bytes);
        buffer.resize(HEADER_LEN, 0);
        Self {
            buffer,
            compression,
            level,
            base_timestamp: -1,
            max_timestamp: -1,
            count: 0,
            producer_id: ProducerId::NONE,
            producer_epoch: ProducerEpoch::NONE,
            base_sequence: Sequence::NONE,
            transactional: false,
        }
    }

    /// Sets the producer's id and epoch, and the sequence number of the first record.
    pub fn set_producer(&mut self, id: ProducerId, epoch: ProducerEpoch, base_sequence: Sequence) {
        self.producer_id = id;
        self.producer_epoch = epoch;
        self.base_sequence = base_sequence;
    }

    pub fn set_transactional(&mut self, transactional: bool) {
        self.transactional = transactional;
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        self.count as usize
    }
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the batch's size in bytes, if it were built now without compression.
    pub fn estimated_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the most bytes that a record with this key, value and headers can take in a batch.
    pub fn record_bytes_max(key: Option<&[u8]>, value: Option<&[u8]>, headers: &[(&str, Option<&[u8]>)]) -> usize {
        // 1 byte for the attributes, up to 10 for the timestamp delta, and up to 5 each for record length,
        // offset delta, key length, value length and header count.
        let fixed = 36 + key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len);
        headers.iter().fold(fixed, |sum, (name, value)| sum + 10 + name.len() + value.map_or(0, <[u8]>::len))
    }

    /// Returns whether a record with this timestamp can be added. A batch stores timestamps as differences from
    /// its first record's, which must fit into 64 bits.
    pub fn reaches(&self, timestamp: TimestampMs) -> bool {
        self.count == 0 || timestamp.get().checked_sub(self.base_timestamp).is_some()
    }

    /// Appends a record and returns its index in the batch. Fails only at the limits of the format: 2 GiB,
    /// `i32::MAX` records, or a timestamp that [`BatchBuilder::reaches`] rules out. The builder is unchanged after
    /// a failure.
    pub fn append(
        &mut self,
        timestamp: TimestampMs,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&str, Option<&[u8]>)],
    ) -> Result<u32, BatchError> {
        self.append_with(timestamp, key, value, headers.iter().map(|&(name, value)| (name.as_bytes(), value)))
    }

    /// Like [`BatchBuilder::append`], for headers that the caller does not hold as a slice of strings.
    pub fn append_with<'a, H>(
        &mut self,
        timestamp: TimestampMs,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: H,
    ) -> Result<u32, BatchError>
    where
        H: IntoIterator<Item = (&'a [u8], Option<&'a [u8]>)>,
        H::IntoIter: Clone,
    {
        let rejected = |why| Err(BatchError::Builder { why });
        let headers = headers.into_iter();
        let first = self.count == 0;
        let base = if first { timestamp.get() } else { self.base_timestamp };
        let Some(timestamp_delta) = timestamp.get().checked_sub(base) else {
            return rejected("its timestamp is too far from the first record's");
        };
        let offset_delta = i64::from(self.count);
        let mut header_count = 0i64;
        let mut length = 1 + varint::length(timestamp_delta) + varint::length(offset_delta);
        length = length.saturating_add(nullable_length(key)).saturating_add(nullable_length(value));
        for (name, value) in headers.clone() {
            header_count += 1;
            length = length.saturating_add(nullable_length(Some(name))).saturating_add(nullable_length(value));
        }
        length = length.saturating_add(varint::length(header_count));
        // The record's length field takes up to 5 bytes.
        if length > BATCH_LEN_MAX - 5 - self.buffer.len() {
            return rejected("the batch would be larger than 2 GiB");
        }
        if self.count == i32::MAX {
            return rejected("the batch has 2^31 - 1 records");
        }

        let out = &mut self.buffer;
        out.reserve(length + 5);
        varint::put(out, length as i64);
        out.push(0);
        varint::put(out, timestamp_delta);
        varint::put(out, offset_delta);
        put_nullable(out, key);
        put_nullable(out, value);
        varint::put(out, header_count);
        for (name, value) in headers {
            put_nullable(out, Some(name));
            put_nullable(out, value);
        }

        self.base_timestamp = base;
        self.max_timestamp = if first { timestamp.get() } else { self.max_timestamp.max(timestamp.get()) };
        self.count += 1;
        Ok(offset_delta as u32)
    }

    /// Returns the finished batch. Fails if it has no record, or if compression fails.
    pub fn build(self) -> Result<Bytes, BatchError> {
        let attributes = Attributes::new(self.compression, TimestampType::CreateTime);
        self.finish(attributes)
    }

    pub(crate) fn finish(mut self, attributes: Attributes) -> Result<Bytes, BatchError> {
        if self.count == 0 {
            return Err(BatchError::Builder { why: "the batch has no record" });
        }
        let attributes = if self.transactional { attributes.transactional() } else { attributes };
        if self.compression != Compression::None {
            let codec = self.compression;
            let mut packed = vec![0; HEADER_LEN];
            compression::compress(codec, self.level, &self.buffer[HEADER_LEN..], &mut packed)
                .map_err(|reason| BatchError::Compress { codec, reason })?;
            if packed.len() > BATCH_LEN_MAX {
                return Err(BatchError::Builder { why: "the batch is larger than 2 GiB" });
            }
            self.buffer = packed;
        }
        let out = &mut self.buffer[..];
        let length = (out.len() - LENGTH_PREFIX) as i32;
        header::put(out, at::LENGTH, length.to_be_bytes());
        header::put(out, at::MAGIC, MAGIC.to_be_bytes());
        header::put(out, at::ATTRIBUTES, attributes.bits().to_be_bytes());
        header::put(out, at::LAST_OFFSET_DELTA, (self.count - 1).to_be_bytes());
        header::put(out, at::BASE_TIMESTAMP, self.base_timestamp.to_be_bytes());
        header::put(out, at::MAX_TIMESTAMP, self.max_timestamp.to_be_bytes());
        header::put(out, at::PRODUCER_ID, self.producer_id.get().to_be_bytes());
        header::put(out, at::PRODUCER_EPOCH, self.producer_epoch.get().to_be_bytes());
        header::put(out, at::BASE_SEQUENCE, self.base_sequence.get().to_be_bytes());
        header::put(out, at::RECORD_COUNT, self.count.to_be_bytes());
        batch::stamp(out, Offset::ZERO, LeaderEpoch::NONE);
        batch::put_crc(out);
        Ok(self.buffer.into())
    }
}

#[inline]
fn nullable_length(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |b| varint::length(b.len() as i64).saturating_add(b.len()))
}

#[inline]
fn put_nullable(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    let Some(bytes) = bytes else { return varint::put(out, -1) };
    varint::put(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}
