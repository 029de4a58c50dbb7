//! Reads a partition that this broker leads, from its disk or from the bucket.

use std::time::Duration;

use highwater_record::{Batch, split};
use highwater_replica::partition::{FetchFrom, MirrorHandle, PartitionError, ReadBounds};
use highwater_types::{IsolationLevel, LeaderEpoch, Offset, ProducerId};
use tokio::time::{Instant, sleep};

const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(30);
const DOWNLOAD_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Batches of the local log.
pub(crate) struct LocalBatches {
    pub batches: Vec<Batch>,
    /// With `read_committed`, the producers and first offsets of the aborted transactions among them.
    pub aborted: Vec<(ProducerId, Offset)>,
}

/// Reads from the batch that has `offset` on. With `read_uncommitted`, also reads above the high watermark.
pub(crate) async fn read(
    partition: &MirrorHandle,
    offset: Offset,
    max_bytes: usize,
    isolation: IsolationLevel,
) -> Result<LocalBatches, PartitionError> {
    let none = LeaderEpoch::NONE;
    let from = FetchFrom {
        partition: partition.tp(),
        offset,
        leader_epoch: none,
        last_fetched_epoch: none,
        isolation,
        max_bytes,
        no_redirect: true,
    };
    let bounds = ReadBounds {
        max_bytes,
        at_least_one: true,
        nearby: None,
        to_log_end: isolation == IsolationLevel::ReadUncommitted,
    };
    let deadline = Instant::now() + DOWNLOAD_TIMEOUT;
    let mut read = partition.fetch(&from, bounds)?;
    while read.awaits_download() {
        if Instant::now() >= deadline {
            return Err(PartitionError::TierTimeout);
        }
        sleep(DOWNLOAD_CHECK_INTERVAL).await;
        read = partition.fetch(&from, bounds)?;
    }
    let mut batches = Vec::new();
    for piece in read.records.read().await? {
        batches.extend(split(piece)?);
    }
    Ok(LocalBatches { batches, aborted: read.aborted.iter().map(|one| (one.producer_id, one.first_offset)).collect() })
}
