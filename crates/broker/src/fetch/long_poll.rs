//! A fetch request that waits for records.
//!
//! The request reads each of its partitions once, and registers a waiter there. After that it reads only the partitions
//! that fire, and only their new records, until these add up to `min_bytes`. So a change costs the same whether the request
//! names ten partitions or ten thousand.
//!
//! Example: a request names 1,000 partitions without records, and wants 300 bytes.
//! 1. Partition 7 commits 200 bytes, and fires. The request counts them, and goes on waiting.
//! 2. Partition 7 commits 200 more. The request reads partition 7 from the requested offset. The response has the positions
//!    of the other 999 as they were found at first.
//!
//! **Invariant**: a partition fires when its high watermark moves, and when the replica's role or leader epoch ends. Each
//! read checks the leader, the leader epoch and the offsets again. So the response is true at the end of the wait, not only
//! at its start (T25). Only the log start of a partition without records may be older.

use std::sync::Arc;

use highwater_replica::partition::{FetchFrom, FetchWaiter, PartitionRead, ReadBounds};
use highwater_storage::ReadPlan;
use highwater_types::{LeaderEpoch, Offset};
use tokio::sync::mpsc;

use super::{Attempt, FetchRequest, available_bytes};
use crate::records::RecordRequests;

/// The state of a request that may wait; see the module. It holds no records. Partitions stop notifying it when it is
/// dropped.
pub struct LongPoll {
    waiter: Arc<FetchWaiter>,
    /// One entry for each partition of the request. `None`: the partition has to be read from the requested offset.
    seen: Vec<Option<Seen>>,
}

/// The result of the reads of one partition so far.
#[derive(Clone, Copy)]
struct Seen {
    /// The bytes that count toward `min_bytes`, and the offset at which they end.
    bytes: usize,
    end: Offset,
    high_watermark: Offset,
    last_stable: Offset,
    log_start: Offset,
    leader_epoch: LeaderEpoch,
}

impl LongPoll {
    /// Sends the token of `request` to `ready` whenever [`RecordRequests::poll`] should be called again.
    pub fn new(request: &FetchRequest, ready: mpsc::UnboundedSender<u64>) -> Self {
        Self { waiter: FetchWaiter::new(request.token, ready), seen: vec![None; request.partitions.len()] }
    }
}

impl Seen {
    /// Returns `None` if the read sends the consumer to another replica, or needs the bucket. Records from the bucket
    /// are read only once, because the cache may drop them afterwards.
    fn new(from: &FetchFrom, bounds: ReadBounds<'_>, read: &PartitionRead) -> Option<Self> {
        let PartitionRead { high_watermark, last_stable, log_start, leader_epoch, preferred, .. } = *read;
        let (bytes, end) = (available_bytes(from, bounds, read), read.records.records_end().max(from.offset));
        (preferred.is_none() && !read.is_from_tier).then_some(Self {
            bytes,
            end,
            high_watermark,
            last_stable,
            log_start,
            leader_epoch,
        })
    }

    fn without_records(self) -> PartitionRead {
        let Self { high_watermark, last_stable, log_start, leader_epoch, .. } = self;
        let (records, aborted) = (ReadPlan::Empty, Vec::new());
        PartitionRead {
            high_watermark,
            last_stable,
            aborted,
            log_start,
            leader_epoch,
            records,
            preferred: None,
            is_from_tier: false,
        }
    }
}

impl RecordRequests {
    /// Returns an attempt if `request` need not wait any longer. `poll` must have been created for this request. When its
    /// time is over, call [`fetch`](Self::fetch) instead.
    pub fn poll(&self, request: &FetchRequest, poll: &mut LongPoll) -> Option<Attempt> {
        self.count_new_records(request, poll);
        let LongPoll { waiter, seen } = poll;
        let counted = seen.iter().try_fold(0, |sum: usize, seen| Some(sum.saturating_add(seen.as_ref()?.bytes)));
        if !seen.is_empty() && counted.is_some_and(|bytes| bytes < request.min_bytes.max(1)) {
            return None;
        }
        let attempt = self.attempt(request, |index, bounds, is_enough| {
            if let Some(empty) = seen[index].filter(|seen| seen.bytes == 0) {
                return Ok(empty.without_records());
            }
            let from = &request.partitions[index];
            let read = self.partitions.find(from.partition)?.fetch(from, bounds, (!is_enough).then_some(&*waiter))?;
            seen[index] = Seen::new(from, bounds, &read);
            Ok(read)
        });
        attempt.is_enough.then_some(attempt)
    }

    /// Reads on in the partitions that have fired, and registers with them again.
    fn count_new_records(&self, request: &FetchRequest, poll: &mut LongPoll) {
        let changed = poll.waiter.take_changed();
        if changed.is_empty() {
            return;
        }
        let nearby = request.reader.as_ref().map(|reader| self.nearby_brokers(reader));
        let all = request.partitions.iter().zip(&mut poll.seen);
        for (asked, seen) in all.filter(|(asked, _)| changed.contains(&asked.partition)) {
            *seen = seen.and_then(|before| {
                let is_first = before.bytes == 0;
                let last_fetched_epoch = if is_first { asked.last_fetched_epoch } else { LeaderEpoch::NONE };
                let from = FetchFrom { offset: before.end, last_fetched_epoch, ..*asked };
                let bounds = ReadBounds {
                    max_bytes: asked.max_bytes.min(request.max_bytes).saturating_sub(before.bytes),
                    at_least_one: is_first,
                    nearby: nearby.as_ref(),
                    to_log_end: request.to_log_end,
                };
                let read = self.partitions.find(from.partition).ok()?.fetch(&from, bounds, Some(&poll.waiter)).ok()?;
                let new = Seen::new(&from, bounds, &read)?;
                Some(Seen { bytes: before.bytes.saturating_add(new.bytes), ..new })
            });
        }
    }
}
