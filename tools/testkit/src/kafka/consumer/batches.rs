//! Turns the batches of a Fetch response into the records that the application is given.

use bytes::Bytes;
use highwater_record::{BatchError, EndTransactionMarker, Record, TransactionResult, split_prefix};

use super::cursor::Position;

const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

/// An entry of a Fetch response's list of aborted transactions.
#[derive(Debug, Clone, Copy)]
pub struct Aborted {
    pub producer_id: i64,
    pub first_offset: i64,
}

/// Returns the records from `position` on, and the position after the last whole batch.
///
/// A producer's transactional batches are dropped from the first offset of an entry of `aborted` up to the producer's
/// next abort marker. A commit marker does not end that. So an entry whose marker is missing from the log hides all
/// later transactions of its producer.
///
/// # Errors
/// If a batch is corrupt.
pub fn unpack(
    bytes: Bytes,
    mut aborted: Vec<Aborted>,
    mut position: Position,
) -> Result<(Vec<Record>, Position), BatchError> {
    let mut given = Vec::new();
    for batch in split_prefix(bytes)? {
        let header = *batch.header();
        let has_begun = |entry: &Aborted| {
            entry.producer_id == header.producer_id.get() && entry.first_offset <= header.last_offset().get()
        };
        if header.attributes.is_control() {
            let record = batch.records(DECOMPRESSED_BYTES_MAX)?.next().transpose()?;
            let marker = record.as_ref().map(EndTransactionMarker::parse).transpose()?.flatten();
            if marker.is_some_and(|marker| marker.result == TransactionResult::Abort) {
                aborted.retain(|entry| !has_begun(entry));
            }
        } else if !(header.attributes.is_transactional() && aborted.iter().any(has_begun)) {
            for record in batch.records(DECOMPRESSED_BYTES_MAX)? {
                given.extend(Some(record?).filter(|record| record.offset.get() >= position.offset));
            }
        }
        if header.next_offset().get() > position.offset {
            position = Position { offset: header.next_offset().get(), epoch: header.leader_epoch.get() };
        }
    }
    Ok((given, position))
}

#[cfg(test)]
mod tests {
    use highwater_record::{BatchBuilder, Compression, control_batch, stamp};
    use highwater_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, TimestampMs};

    use super::*;

    /// A log of producer 7 in leader epoch 2, with one offset for each entry: a record, or a marker.
    fn log(entries: &[Option<TransactionResult>]) -> Bytes {
        let id = ProducerId::new(7);
        let epoch = ProducerEpoch::new(0);
        let time = TimestampMs::new(0);
        let mut log = Vec::new();
        for (entry, offset) in entries.iter().zip(0..) {
            let batch = match *entry {
                Some(result) => control_batch(EndTransactionMarker { result, coordinator_epoch: 0 }, id, epoch, time),
                None => {
                    let mut builder = BatchBuilder::new(Compression::None, None);
                    builder.set_producer(id, epoch, Sequence::new(0));
                    builder.set_transactional(true);
                    builder.append(time, None, Some(b"v"), &[]).unwrap();
                    builder.build()
                }
            };
            let mut batch = batch.unwrap().to_vec();
            stamp(&mut batch, Offset::new(offset), LeaderEpoch::new(2));
            log.extend(batch);
        }
        log.into()
    }

    #[test]
    fn only_an_abort_marker_ends_an_aborted_transaction() {
        let given = |marker| {
            let aborted = vec![Aborted { producer_id: 7, first_offset: 1 }];
            let log = log(&[None, None, Some(marker), None]);
            let (records, next) = unpack(log, aborted, Position { offset: 0, epoch: -1 }).unwrap();
            assert_eq!(next, Position { offset: 4, epoch: 2 });
            records.iter().map(|record| record.offset.get()).collect::<Vec<_>>()
        };
        assert_eq!(given(TransactionResult::Abort), [0, 3]);
        assert_eq!(given(TransactionResult::Commit), [0]);
    }
}
