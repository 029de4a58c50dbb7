//! Reads a leader's copy of the records that this broker is about to delete (`partitions/read_backs.rs`).
//!
//! The reads are those of a repair. The leader checks the CRC of each batch that
//! it reads from a file, and notes the corruption that it finds. It reads the records before its local log from the
//! bucket, so a lost object fails a read-back as it fails a consumer.

use std::sync::Arc;

use highwater_limits::Pacer;
use highwater_metadata::LeaderCopy;
use highwater_types::Offset;
use tokio::time::Instant;

use super::context::FollowerContext;
use super::peer_read::{PeerRead, read_peer};
use crate::partitions::ReadBack;

/// The time for which a leader waits for the bucket. The download continues after it, for the next attempt.
const DOWNLOAD_WAIT_MS: u32 = 2_000;

/// Runs read-backs until the broker stops. They take turns, so that a large log does not hold up small ones. If all of
/// them fail, the next confirmation of a leader starts the next attempt.
pub(super) async fn run(context: Arc<FollowerContext>) {
    let read_backs = &context.partitions.read_backs;
    let mut pacer = Pacer::default();
    let mut has_progressed = false;
    loop {
        if !std::mem::take(&mut has_progressed) {
            read_backs.awaited.notified().await;
        }
        let running: Vec<ReadBack> = read_backs.running.lock().values().copied().collect();
        for read_back in running {
            has_progressed |= advance(&context, read_back, &mut pacer).await;
        }
    }
}

/// Reads the next batches of a read-back, or ends it. Returns whether it has progressed, and has not ended.
async fn advance(context: &FollowerContext, mut read_back: ReadBack, pacer: &mut Pacer) -> bool {
    let partitions = &context.partitions;
    let ReadBack { log, leader, next: from, .. } = read_back;
    let tp = log.partition;
    if !partitions.awaits_read_back(&read_back, &partitions.image()) {
        partitions.read_backs.running.lock().remove(&tp);
        return false;
    }
    match verify_next(context, &read_back).await {
        Ok(Step::Ended(found)) => partitions.end_read_back(&read_back, found),
        Ok(Step::Verified { next, bytes }) => {
            read_back.next = next;
            partitions.read_backs.running.lock().insert(tp, read_back);
            pacer.charge(bytes as u64, partitions.read_backs.bytes_per_second_max, Instant::now());
            pacer.ready().await;
        }
        Err(why) => tracing::warn!(
            partition = %tp, %leader, offset = %from, why,
            "can't verify the leader's copy of a log that this broker no longer uses; the log stays for now"
        ),
    }
    read_back.next > from
}

/// The result of one read of the leader's copy.
enum Step {
    /// The leader has sent `bytes`, and lacks no record below `next` that it should have.
    Verified {
        next: Offset,
        bytes: usize,
    },
    Ended(LeaderCopy),
}

async fn verify_next(context: &FollowerContext, read_back: &ReadBack) -> Result<Step, String> {
    let partitions = &context.partitions;
    let ReadBack { log, leader, leader_epoch, next: from, end } = *read_back;
    if from >= end {
        return Ok(Step::Ended(LeaderCopy::Intact(leader_epoch)));
    }
    let batches = match read_peer(context, log.partition, (leader, leader_epoch), from, DOWNLOAD_WAIT_MS).await? {
        PeerRead::Batches(batches) => batches,
        PeerRead::Deleted { start } => return Ok(Step::Verified { next: start, bytes: 0 }),
        PeerRead::Corrupt { .. } => return Ok(Step::Ended(LeaderCopy::Suspect)),
        PeerRead::End => return Ok(Step::Verified { next: from, bytes: 0 }),
    };
    let headers = || batches.iter().map(|batch| batch.header());
    let gaps: Vec<_> = headers()
        .filter(|header| header.is_filler())
        .map(|header| header.base_offset.max(from)..header.next_offset().min(end))
        .filter(|gap| !gap.is_empty())
        .collect();
    if !gaps.is_empty()
        && log.counts_missing_records(&partitions.image())
        && partitions.may_have_records(&log, gaps).await?
    {
        return Ok(Step::Ended(LeaderCopy::Incomplete));
    }
    let next = batches.last().map_or(from, |batch| batch.header().next_offset());
    Ok(Step::Verified { next, bytes: headers().map(|header| header.total_len()).sum() })
}
