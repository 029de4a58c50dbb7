//! Carries out a fetch request on a [`FetchSet`], and lets it wait for records.
//!
//! The request reads the active partitions of the set. After that it reads only the partitions that fire, and only
//! their new records, until these add up to `min_bytes`. So a change costs the same whether the request names ten
//! partitions or ten thousand.
//!
//! Example: a request names 1,000 partitions without records, and wants 300 bytes.
//! 1. Partition 7 commits 200 bytes, and fires. The request counts them, and goes on waiting.
//! 2. Partition 7 commits 200 more. The request reads partition 7 from the requested offset, and responds.
//!
//! **Invariant**: each attempt checks the caller's permissions on all topics, and reads every partition that is not
//! known to be caught up. So the response is true at the end of the wait, not only at its start (T25).

use highwater_replica::partition::{FetchFrom, NearbyBrokers, PartitionRead, ReadBounds};
use highwater_security::Operation;
use highwater_types::{LeaderEpoch, invariant};

use super::fetch_set::Progress;
use super::{Attempt, FetchRequest, FetchSet, available_bytes};
use crate::records::RecordRequests;

impl Progress {
    /// Returns the progress after a read that continues behind `counted` bytes.
    ///
    /// A read counts for nothing if it sends the consumer to another replica, or needs the bucket. The cache may drop
    /// records from the bucket before the next attempt.
    fn after(counted: usize, from: &FetchFrom, bounds: ReadBounds<'_>, read: &PartitionRead) -> Self {
        match read.caught_up() {
            Some(positions) if counted == 0 => Self::CaughtUp(positions),
            _ if read.preferred.is_some() || read.is_from_tier => Self::Unread,
            _ => Self::Counted {
                bytes: available_bytes(from, bounds, read).saturating_add(counted),
                end: read.records.records_end().max(from.offset),
            },
        }
    }
}

impl RecordRequests {
    /// Returns an attempt if `request` need not wait any longer. Call [`FetchSet::begin_request`] before the first
    /// poll. When the request's time is over, call [`fetch_active`](Self::fetch_active) instead.
    pub fn poll(&self, request: &FetchRequest, set: &mut FetchSet) -> Option<Attempt> {
        if set.is_counting && self.count_new_records(request, set).is_some_and(|bytes| bytes < request.min_bytes) {
            return None;
        }
        let attempt = self.fetch_active(request, set);
        // If any record is enough, counting would only read it twice.
        set.is_counting = !attempt.is_enough && request.min_bytes > 1;
        (attempt.is_enough || set.is_empty()).then_some(attempt)
    }

    /// Looks at each active partition of `set` once, and does not wait. The attempt lacks the idle partitions.
    ///
    /// The request's token selects the partition that is read first. So if the first partitions always fill the
    /// response, the others still get their turn. Example: a request names partitions 0, 1 and 2, and one batch fills
    /// the response. The requests with the tokens 6, 7 and 8 get records of partition 0, 1 and 2.
    pub fn fetch_active(&self, request: &FetchRequest, set: &mut FetchSet) -> Attempt {
        let nearby = self.nearby_brokers(request);
        set.set_nearby(nearby.as_ref());
        set.take_changed().into_iter().for_each(|index| set.forget_reads(index));
        if request.to_log_end {
            // Watches do not fire for records above the high watermark.
            (0..set.entries.len()).for_each(|index| set.forget_reads(index));
        }
        if self.access.applies_to(&request.caller) {
            let permissions = self.access.topics(&request.caller, Operation::Read);
            set.forget_denied(|topic| permissions.allows(topic));
        }
        let active = set.active_from(request.token);
        let partitions: Vec<FetchFrom> = active.iter().map(|index| set.entries[*index].from).collect();
        let attempt = self.attempt(request, nearby.as_ref(), &partitions, |position, bounds| {
            let index = active[position];
            let from = &partitions[position];
            if let Progress::CaughtUp(positions) = set.entries[index].progress {
                return Ok(positions.into());
            }
            let read = set.read(&self.partitions, index, from, bounds);
            let progress = read.as_ref().map_or(Progress::Unread, |read| Progress::after(0, from, bounds, read));
            set.entries[index].progress = progress;
            read
        });
        if invariant::are_checked() {
            set.check_caught_up();
        }
        attempt
    }

    /// Reads on in the partitions that have fired. Returns the bytes that count toward `min_bytes`. `None`: a partition
    /// has to be read from the requested offset.
    fn count_new_records(&self, request: &FetchRequest, set: &mut FetchSet) -> Option<usize> {
        let nearby = self.nearby_brokers(request);
        set.set_nearby(nearby.as_ref());
        for index in set.take_changed() {
            let progress = self.read_on(request, nearby.as_ref(), set, index);
            set.entries[index].progress = progress.unwrap_or(Progress::Unread);
        }
        set.active_entries().try_fold(0, |sum: usize, entry| match entry.progress {
            Progress::Unread => None,
            Progress::Counted { bytes, .. } => Some(sum.saturating_add(bytes)),
            Progress::CaughtUp(_) => Some(sum),
        })
    }

    /// Reads one partition from the end of the records that were counted.
    fn read_on(
        &self,
        request: &FetchRequest,
        nearby: Option<&NearbyBrokers>,
        set: &mut FetchSet,
        index: usize,
    ) -> Option<Progress> {
        let asked = set.entries[index].from;
        let (counted, from) = match set.entries[index].progress {
            Progress::Unread => return None,
            Progress::CaughtUp(_) | Progress::Counted { bytes: 0, .. } => (0, asked),
            Progress::Counted { bytes, end } => {
                (bytes, FetchFrom { offset: end, last_fetched_epoch: LeaderEpoch::NONE, ..asked })
            }
        };
        let max_bytes = asked.max_bytes.min(request.max_bytes).saturating_sub(counted);
        let bounds = ReadBounds { max_bytes, at_least_one: counted == 0, nearby, to_log_end: request.to_log_end };
        let read = set.read(&self.partitions, index, &from, bounds).ok()?;
        Some(Progress::after(counted, &from, bounds, &read))
    }
}
