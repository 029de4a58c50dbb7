//! Cuts single records out of a batch, for queues. Their workers get a few records each, of batches that can be large.
//!
//! **Invariant**: a cut batch has the header of the original, so its records keep their offsets and timestamps. It
//! looks like a batch from which compaction has removed the other records.

use std::ops::Range;

use bytes::Bytes;
use highwater_types::Offset;

use crate::compact::write_length_count_and_crc;
use crate::header::{self, BatchHeader, HEADER_LEN, at};
use crate::record::RecordLayout;
use crate::varint::Cursor;
use crate::{Batch, BatchError, RecordProblem};

/// A copy of up to this size is worth its bytes, because it saves a worker the decompression of the whole batch.
const SMALL_COPY_BYTES: usize = 1 << 20;

/// A decompressed batch, with the position of each record.
#[derive(Debug, Clone)]
pub struct IndexedBatch {
    batch: Batch,
    body: Bytes,
    /// The offset delta of each record, and the position in `body` at which it ends.
    ends: Vec<(i32, u32)>,
}

/// The parts of a record by which a queue orders and delays it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexedRecord<'a> {
    pub offset: Offset,
    pub key: Option<&'a [u8]>,
    /// The value of the last header with the name that was asked for.
    pub header: Option<&'a [u8]>,
}

impl IndexedBatch {
    /// Decompresses the batch and checks its records. Fails if they have more than `limit_bytes`.
    pub fn new(batch: Batch, limit_bytes: usize) -> Result<Self, BatchError> {
        let body = batch.unpack(limit_bytes.min(u32::MAX as usize))?.body;
        let header = batch.header();
        let mut ends: Vec<(i32, u32)> = Vec::new();
        let mut cursor = Cursor::new(&body, 0);
        for index in 0..header.record_count as u32 {
            let bad = |problem| BatchError::Record { at: 0, index, problem };
            let layout = RecordLayout::read(&mut cursor).map_err(bad)?;
            layout.headers(&body, |_, _| {}).map_err(bad)?;
            let (delta, before) = (layout.offset_delta, ends.last().map_or(-1, |(delta, _)| *delta));
            if delta <= before || delta > header.last_offset_delta {
                return Err(bad(RecordProblem::OffsetDelta { found: delta.into(), expected: i64::from(before) + 1 }));
            }
            ends.push((delta, layout.end as u32));
        }
        Ok(Self { batch, body, ends })
    }

    pub fn header(&self) -> &BatchHeader {
        self.batch.header()
    }

    /// Returns about the bytes that this takes in memory.
    pub fn memory_bytes(&self) -> usize {
        let decompressed = if self.body.len() + HEADER_LEN == self.batch.bytes().len() { 0 } else { self.body.len() };
        size_of::<Self>() + self.batch.bytes().len() + decompressed + size_of_val(self.ends.as_slice())
    }

    fn offset(&self, index: usize) -> Offset {
        self.header().base_offset.plus(self.ends[index].0.into())
    }

    /// Returns the index of the first record whose offset is `offset` or higher.
    fn index_from(&self, offset: Offset) -> usize {
        let delta = offset.get().saturating_sub(self.header().base_offset.get());
        self.ends.partition_point(|(other, _)| i64::from(*other) < delta)
    }

    fn position(&self, index: usize) -> Range<usize> {
        index.checked_sub(1).map_or(0, |before| self.ends[before].1 as usize)..self.ends[index].1 as usize
    }

    fn position_of(&self, offset: Offset) -> Option<Range<usize>> {
        let index = self.index_from(offset);
        (index < self.ends.len() && self.offset(index) == offset).then(|| self.position(index))
    }

    /// Returns the decompressed size of the record at `offset`, in bytes. `None`: the batch has no such record.
    pub fn record_bytes(&self, offset: Offset) -> Option<usize> {
        self.position_of(offset).map(|position| position.len())
    }

    /// Returns the records from `offset` on, each with its header `header_name`.
    pub fn records_from<'a>(&'a self, offset: Offset, header_name: &'a str) -> impl Iterator<Item = IndexedRecord<'a>> {
        let body: &[u8] = &self.body;
        (self.index_from(offset)..self.ends.len()).map(move |index| {
            let mut cursor = Cursor::new(body, self.position(index).start);
            let layout = RecordLayout::read(&mut cursor).expect("the record was read before");
            let mut header = None;
            let note_header = |name: Range<usize>, value: Option<Range<usize>>| {
                if &body[name] == header_name.as_bytes() {
                    header = value.map(|value| &body[value]);
                }
            };
            layout.headers(body, note_header).expect("the headers were read before");
            IndexedRecord { offset: self.offset(index), key: layout.key.map(|key| &body[key]), header }
        })
    }

    /// Returns a batch with the records at `offsets`, which ascend. That is usually an uncompressed copy. It is the
    /// original if that has no other records, or if the copy would be larger than both the original and 1 MiB. Workers
    /// skip the records that they have not acquired.
    pub fn cut(&self, offsets: &[Offset]) -> Bytes {
        let positions: Vec<Range<usize>> = offsets.iter().filter_map(|offset| self.position_of(*offset)).collect();
        let bytes = HEADER_LEN + positions.iter().map(Range::len).sum::<usize>();
        if positions.len() == self.ends.len() || bytes > self.batch.bytes().len().max(SMALL_COPY_BYTES) {
            return self.batch.bytes().clone();
        }
        let mut out = Vec::with_capacity(bytes);
        out.extend_from_slice(&self.batch.bytes()[..HEADER_LEN]);
        header::put(&mut out, at::ATTRIBUTES, self.header().attributes.uncompressed().bits().to_be_bytes());
        let count = positions.len() as i32;
        positions.into_iter().for_each(|position| out.extend_from_slice(&self.body[position]));
        write_length_count_and_crc(&mut out, count);
        out.into()
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{LeaderEpoch, TimestampMs};

    use super::*;
    use crate::{BatchBuilder, Compression, Record, stamp};

    fn batch(compression: Compression) -> Batch {
        let mut builder = BatchBuilder::new(compression, None);
        for index in 0..6_u8 {
            let headers: &[(&str, Option<&[u8]>)] =
                if index == 2 { &[("at", Some(b"1")), ("at", Some(b"2"))] } else { &[] };
            builder.append(TimestampMs::new(900 - i64::from(index)), Some(&[index]), Some(b"value"), headers).unwrap();
        }
        let mut bytes = builder.build().unwrap().to_vec();
        stamp(&mut bytes, Offset::new(100), LeaderEpoch::new(3));
        Batch::from_bytes(bytes.into()).unwrap()
    }

    fn records(bytes: Bytes) -> Vec<Record> {
        Batch::from_bytes(bytes).unwrap().records(1 << 20).unwrap().map(Result::unwrap).collect()
    }

    #[test]
    fn a_large_record_stays_compressed() {
        let mut builder = BatchBuilder::new(Compression::Zstd, None);
        for value in [&vec![0; SMALL_COPY_BYTES][..], b"small"] {
            builder.append(TimestampMs::new(0), None, Some(value), &[]).unwrap();
        }
        let whole = Batch::from_bytes(builder.build().unwrap()).unwrap();
        let indexed = IndexedBatch::new(whole.clone(), usize::MAX).unwrap();
        assert!(indexed.cut(&[Offset::new(0)]) == *whole.bytes());
        assert_eq!(records(indexed.cut(&[Offset::new(1)])).len(), 1);
    }

    #[test]
    fn a_cut_batch_has_exactly_the_chosen_records_with_their_offsets_and_timestamps() {
        for compression in [Compression::None, Compression::Zstd] {
            let whole = batch(compression);
            let all = records(whole.bytes().clone());
            let indexed = IndexedBatch::new(whole.clone(), 1 << 20).unwrap();
            let cut = indexed.cut(&[101, 102, 105].map(Offset::new));
            assert_eq!(records(cut.clone()), [1, 2, 5].map(|index| all[index].clone()));
            assert_eq!(&indexed.cut(&all.iter().map(|record| record.offset).collect::<Vec<_>>()), whole.bytes());

            let sparse = IndexedBatch::new(Batch::from_bytes(cut).unwrap(), 1 << 20).unwrap();
            let sizes = [100, 101, 103, 105, 106].map(|offset| sparse.record_bytes(Offset::new(offset)).is_some());
            assert_eq!(sizes, [false, true, false, true, false]);
            let found: Vec<_> = sparse.records_from(Offset::new(102), "at").collect();
            let expected = [
                IndexedRecord { offset: Offset::new(102), key: Some(&[2]), header: Some(b"2") },
                IndexedRecord { offset: Offset::new(105), key: Some(&[5]), header: None },
            ];
            assert_eq!(found, expected);
        }
    }
}
