//! Reads a leader's copy of the records that this broker is about to delete (`partitions/read_backs.rs`).
//!
//! The reads are those of a repair, so a leader that runs 0.4.0 serves them too. It checks the CRC of each batch that
//! it reads from a file, and notes the corruption that it finds.

use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::LeaderCopy;
use highwater_storage::PeerRead;

use super::context::FollowerContext;
use super::peer_read::read_peer;
use crate::partitions::ReadBack;

/// Runs read-backs until the broker stops. They take turns, so that a large log does not hold up small ones. If all of
/// them fail, the next confirmation of a leader starts the next attempt.
pub(super) async fn run(context: Arc<FollowerContext>) {
    let read_backs = &context.partitions.read_backs;
    let mut has_progressed = false;
    loop {
        if !std::mem::take(&mut has_progressed) {
            read_backs.awaited.notified().await;
        }
        let running: Vec<ReadBack> = read_backs.running.lock().values().copied().collect();
        for read_back in running {
            has_progressed |= advance(&context, read_back).await;
        }
    }
}

/// Reads the next batches of a read-back, or ends it. Returns whether it has progressed, and has not ended.
async fn advance(context: &FollowerContext, mut read_back: ReadBack) -> bool {
    let partitions = &context.partitions;
    let ReadBack { log, leader, leader_epoch, end, .. } = read_back;
    let tp = log.partition;
    let image = partitions.image();
    if !partitions.awaits_read_back(&read_back, &image) {
        partitions.read_backs.running.lock().remove(&tp);
        return false;
    }
    // The bucket has another copy of the uploaded records.
    let from = image.tier(tp).map_or(read_back.next, |tier| tier.end().max(read_back.next));
    if from >= end {
        partitions.end_read_back(&read_back, LeaderCopy::Intact(leader_epoch));
        return false;
    }
    let mut bytes = 0;
    read_back.next = match read_peer(context, tp, (leader, leader_epoch), from).await {
        Ok(PeerRead::Batches(batches)) => {
            let headers = || batches.iter().map(|batch| batch.header());
            // Compaction leaves empty batches too. So there they count only if a leader may have given up records.
            let is_compacted = || image.topic(tp.topic).is_some_and(|topic| topic.config().cleanup_policy.compacts());
            if headers().any(|header| header.is_filler() && header.base_offset < end)
                && (log.leader_copy == LeaderCopy::Suspect || !is_compacted())
            {
                partitions.end_read_back(&read_back, LeaderCopy::Incomplete);
                return false;
            }
            bytes = headers().map(|header| header.total_len()).sum::<usize>();
            batches.last().map_or(from, |batch| batch.header().next_offset())
        }
        Ok(PeerRead::Deleted { start }) => start,
        Ok(PeerRead::Corrupt { .. }) => {
            partitions.end_read_back(&read_back, LeaderCopy::Suspect);
            return false;
        }
        Ok(PeerRead::End) => from,
        Err(why) => {
            tracing::warn!(
                partition = %tp, %leader, offset = %from, why,
                "can't verify the leader's copy of a log that this broker no longer uses; the log stays for now"
            );
            from
        }
    };
    partitions.read_backs.running.lock().insert(tp, read_back);
    tokio::time::sleep(Duration::from_secs_f64(bytes as f64 / partitions.read_backs.bytes_per_second_max as f64)).await;
    read_back.next > from
}
