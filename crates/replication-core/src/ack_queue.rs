//! Produce requests with `acks=all` that wait for the high watermark (their "purgatory").
//!
//! A waiting request has no task or timer of its own. It sits in a queue, by the offset that the high watermark must
//! reach. Appends come in the order of offsets, so the queue is sorted. Completing requests costs only what completes.
//!
//! The queue has no deadlines. A request may have waiters in the queues of many partitions, and the caller ends it as a
//! whole. Its waiters stay in the queues, and complete without effect.

use std::collections::VecDeque;

use highwater_types::{ErrorCode, Offset};

/// The outcome of a wait. With any outcome but `Committed` the producer does not know whether its records are stored:
/// they are in the leader's log, and may still be committed (T15).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckOutcome {
    Committed,
    /// The high watermark reached the offset, but fewer than `min.insync.replicas` replicas were in sync at that
    /// moment.
    NotEnoughReplicas,
    /// The request was abandoned before the high watermark reached the offset. [`AckQueue`] does not know of time, so
    /// its caller decides this.
    TimedOut,
    /// This broker stopped leading the partition in the epoch of the append.
    LeadershipLost,
}

impl AckOutcome {
    /// Returns the error for the producer; `None` if the records are committed.
    pub fn error(self) -> Option<ErrorCode> {
        match self {
            Self::Committed => None,
            Self::NotEnoughReplicas => Some(ErrorCode::NotEnoughReplicasAfterAppend),
            Self::TimedOut => Some(ErrorCode::RequestTimedOut),
            // `NotLeader` would tell the producer that nothing was written.
            Self::LeadershipLost => Some(ErrorCode::Unavailable),
        }
    }
}

/// Waiting requests, sorted by offset. A queue belongs to one leader epoch: call [`AckQueue::fail_all`] when the epoch
/// ends.
#[derive(Debug)]
pub struct AckQueue<W> {
    /// Each request with the offset that the high watermark must reach.
    pending: VecDeque<(Offset, W)>,
}

impl<W> Default for AckQueue<W> {
    fn default() -> Self {
        Self { pending: VecDeque::new() }
    }
}

impl<W> AckQueue<W> {
    pub fn new() -> Self {
        Self::default()
    }
    pub fn len(&self) -> usize {
        self.pending.len()
    }
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Adds a request that waits until the high watermark is at least `offset`, the end of what it appended.
    pub fn insert(&mut self, offset: Offset, waiter: W) {
        // The right place is almost always at the back: appends come in the order of offsets.
        let at = self.pending.iter().rposition(|(other, _)| *other <= offset).map_or(0, |i| i + 1);
        self.pending.insert(at, (offset, waiter));
    }

    /// Returns the highest offset that a request waits for.
    pub fn last_offset(&self) -> Option<Offset> {
        self.pending.back().map(|(offset, _)| *offset)
    }

    /// Returns the requests that wait for an offset above `after` and up to `up_to`.
    pub fn between(&self, after: Offset, up_to: Offset) -> impl Iterator<Item = &W> {
        let first = self.pending.partition_point(|(offset, _)| *offset <= after);
        let end = self.pending.partition_point(|(offset, _)| *offset <= up_to);
        self.pending.range(first..end.max(first)).map(|(_, waiter)| waiter)
    }

    /// Removes and returns the requests whose offset the high watermark has reached, each with its outcome.
    pub fn complete(&mut self, high_watermark: Offset, has_min_isr: bool) -> impl Iterator<Item = (W, AckOutcome)> {
        let reached = self.pending.partition_point(|(offset, _)| *offset <= high_watermark);
        let outcome = if has_min_isr { AckOutcome::Committed } else { AckOutcome::NotEnoughReplicas };
        self.pending.drain(..reached).map(move |(_, waiter)| (waiter, outcome))
    }

    /// Removes and returns all requests, because the leader epoch ends. Their outcome is
    /// [`AckOutcome::LeadershipLost`].
    pub fn fail_all(&mut self) -> Vec<W> {
        self.pending.drain(..).map(|(_, waiter)| waiter).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_types::Outcome;

    fn queue() -> AckQueue<&'static str> {
        let mut queue = AckQueue::new();
        queue.insert(Offset::new(5), "a");
        queue.insert(Offset::new(9), "b");
        queue.insert(Offset::new(9), "c");
        queue
    }

    #[test]
    fn exactly_the_requests_whose_offset_the_high_watermark_has_reached_complete() {
        let mut queue = queue();
        assert_eq!(queue.complete(Offset::new(4), true).count(), 0);
        assert_eq!(queue.complete(Offset::new(5), true).collect::<Vec<_>>(), [("a", AckOutcome::Committed)]);
        assert_eq!(queue.complete(Offset::new(100), true).map(|(w, _)| w).collect::<Vec<_>>(), ["b", "c"]);
        assert!(queue.is_empty());
    }

    #[test]
    fn a_request_for_an_earlier_offset_that_is_added_late_does_not_wait_for_later_offsets() {
        let mut queue = queue();
        queue.insert(Offset::new(6), "late");
        assert_eq!(queue.complete(Offset::new(6), true).map(|(w, _)| w).collect::<Vec<_>>(), ["a", "late"]);
    }

    #[test]
    fn requests_are_found_by_the_offsets_that_they_wait_for() {
        let queue = queue();
        let between = |after, up_to| queue.between(Offset::new(after), Offset::new(up_to)).copied().collect::<Vec<_>>();
        assert_eq!(between(0, 5), ["a"]);
        assert_eq!(between(5, 9), ["b", "c"]);
        assert!(between(5, 8).is_empty() && between(9, 5).is_empty());
    }

    #[test]
    fn with_too_few_replicas_in_sync_at_completion_the_outcome_is_unknown() {
        let mut queue = queue();
        let done: Vec<_> = queue.complete(Offset::new(5), false).collect();
        assert_eq!(done, [("a", AckOutcome::NotEnoughReplicas)]);
        for outcome in [AckOutcome::NotEnoughReplicas, AckOutcome::TimedOut, AckOutcome::LeadershipLost] {
            let code = outcome.error().unwrap();
            assert_eq!(code.outcome(), Outcome::Unknown, "{code:?}");
        }
    }

    #[test]
    fn the_loss_of_leadership_ends_every_wait() {
        let mut queue = queue();
        assert_eq!(queue.fail_all(), ["a", "b", "c"]);
        assert!(queue.is_empty());
    }
}
