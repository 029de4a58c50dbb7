//! Loads a coordinator shard from its partition's log.

use highwater_coordination::{CoordinatorRecord, CorruptRecord, EndMarker, ProducerIdentity, Shard};
use highwater_record::{Batch, EndTransactionMarker, TransactionResult, split};
use highwater_replica::partition::{Partition, PartitionError};
use highwater_storage::ReadError;
use highwater_types::{LeaderEpoch, Offset, ProducerId};

/// The number of bytes to read from the log at a time.
const READ_BYTES: usize = 1 << 20;
/// The number of records to replay before other tasks get a turn on this thread.
const RECORDS_PER_TURN: usize = 256;

/// Why a shard could not be loaded.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    /// The partition can't be read now, or this broker does not lead it in the shard's leader epoch any more. Another
    /// attempt may succeed.
    #[error(transparent)]
    Partition(#[from] PartitionError),
    /// The log has a record that can't be decoded. Another attempt would find the same.
    #[error(transparent)]
    Corrupt(#[from] CorruptRecord),
}

/// Replays the whole log on `shard`, and returns its end. Replays records that are not committed too: the caller
/// waits until they are. Other tasks get a turn after every [`RECORDS_PER_TURN`] records.
pub(super) async fn replay_log<S: Shard>(
    shard: &mut S,
    partition: &Partition,
    epoch: LeaderEpoch,
    decompressed_bytes_max: usize,
) -> Result<Offset, LoadError> {
    let positions = partition.leader_positions()?;
    let mut next = positions.log_start;
    let end = positions.log_end;
    let mut since_yield = 0;
    while next < end {
        let pieces = match partition.read_own(epoch, next, READ_BYTES)?.read().await {
            Ok(pieces) => pieces,
            Err(ReadError::Gone) => {
                partition.pause_for_missing_file().await;
                Vec::new()
            }
            Err(ReadError::Corrupt(range)) => {
                partition.note_corruption(range);
                return Err(PartitionError::Corrupt(range).into());
            }
            Err(error) => return Err(PartitionError::from(error).into()),
        };
        let before = next;
        for piece in pieces {
            for batch in split(piece).map_err(|error| corrupt_record(next, &error))? {
                next = next.max(batch.header().next_offset());
                replay_batch(shard, &batch, decompressed_bytes_max, &mut since_yield).await?;
            }
        }
        if next == before {
            // Nothing was read, because compaction or retention has removed the file. The next read finds the file
            // that replaces it, or begins at the new log start.
            tokio::task::yield_now().await;
            next = next.max(partition.leader_positions()?.log_start);
        }
    }
    Ok(end)
}

fn corrupt_record(offset: Offset, problem: &dyn std::fmt::Display) -> CorruptRecord {
    CorruptRecord { offset, problem: problem.to_string() }
}

async fn replay_batch<S: Shard>(
    shard: &mut S,
    batch: &Batch,
    decompressed_bytes_max: usize,
    since_yield: &mut usize,
) -> Result<(), CorruptRecord> {
    let header = batch.header();
    let producer = ProducerIdentity { id: header.producer_id, epoch: header.producer_epoch };
    let is_transactional = header.attributes.is_transactional() && header.producer_id != ProducerId::NONE;
    let records = batch.records(decompressed_bytes_max).map_err(|error| corrupt_record(header.base_offset, &error))?;
    for record in records {
        let record = record.map_err(|error| corrupt_record(header.base_offset, &error))?;
        let offset = record.offset;
        if header.attributes.is_control() {
            // `None`: the marker is of a kind that only newer versions know. It does not end a transaction.
            if let Some(marker) =
                EndTransactionMarker::parse(&record).map_err(|error| corrupt_record(offset, &error))?
            {
                shard.replay_marker(offset, to_end_marker(producer, marker));
            }
        } else {
            let Some(key) = record.key else { return Err(corrupt_record(offset, &"it has no key")) };
            let record = CoordinatorRecord { key, value: record.value };
            shard.replay(offset, is_transactional.then_some(producer), &record)?;
        }
        *since_yield += 1;
        if *since_yield == RECORDS_PER_TURN {
            *since_yield = 0;
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

/// Converts a transaction marker for [`Shard::replay_marker`].
pub(super) fn to_end_marker(producer: ProducerIdentity, marker: EndTransactionMarker) -> EndMarker {
    EndMarker { producer, commit: marker.result == TransactionResult::Commit }
}
