//! Remembers rejected batches, to decide what happens to those that a producer has in flight behind them.
//!
//! A producer has up to five batches in flight. librdkafka counts a successful batch as the acknowledgement of all
//! earlier ones, so a batch must never be stored while an earlier one is missing. Usually the log's sequence numbers
//! show the gap. But the log has none of a producer that is new, has expired, or has written to an earlier topic of the
//! same name. Such a producer can begin with any number (KIP-360), and a gap looks the same as a correct beginning.
//!
//! **Rule**: the producer begins with sequence number 0, or with its oldest rejected batch when that comes again.
//! Clients always retry from their oldest batch that is not acknowledged, so no batch before that one can be missing.
//!
//! Example 1: a new producer sends batches 0 and 1. Batch 0 is rejected, perhaps by another broker. Batch 1 is rejected
//! by this rule. The producer sends both again, and both are stored.
//!
//! Example 2: a topic is deleted and created again, and a running producer continues with batches 14 and 15. Both are
//! rejected by this rule, and batch 14 is remembered. The producer sends both again, and both are stored.
//!
//! **Rule**: a batch behind a rejected one gets a retriable error too, and never OUT_OF_ORDER_SEQUENCE_NUMBER. At that
//! error clients begin a new producer epoch, and send all batches that are not acknowledged with new numbers.
//!
//! Example 3: batch 5 is appended, and times out because a follower has died. Batch 6 is rejected for too few in-sync
//! replicas. If batch 7 were out of order, the producer would send batch 5 again as batch 0, and it would be stored
//! twice.
//!
//! **Rule**: the former leader may have rejected the earlier batch. So a new leader rejects a gap with a retriable
//! error at first, and as out of order only when the producer has retried from the same batch for
//! [`GAP_CONFIRMED_AFTER`].
//!
//! Example 4: broker 1 has replicated batch 5 and rejects batch 6, because broker 2 leads now. Both get
//! NOT_LEADER_OR_FOLLOWER. librdkafka's thread for broker 2 can send batch 7 before the one for broker 1 has queued
//! batch 6 again (`rd_kafka_msgbatch_handle_Produce_result`). If batch 7 were out of order, batch 5 would be stored
//! twice.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_record::BatchHeader;
use highwater_types::{ProducerEpoch, ProducerId, Sequence};

/// The most producers of which one partition remembers a rejected batch.
const PRODUCERS_MAX: usize = 1024;
/// Time after which a rejected batch that has not come again counts as abandoned, so that a later one can replace it.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);
/// Time for which a new leader waits for a missing batch. A descheduled thread of the client can hold that batch for
/// longer than the pause between two retries of the next one.
const GAP_CONFIRMED_AFTER: Duration = Duration::from_secs(2);

/// For each producer, the oldest batch that a partition has rejected with a retriable error.
#[derive(Debug, Default)]
pub(super) struct RejectedBatches {
    oldest: BTreeMap<ProducerId, RejectedBatch>,
    /// The time until which this replica has followed another leader, whose rejections it does not know.
    followed_until: Option<Duration>,
}

#[derive(Debug, Clone, Copy)]
struct RejectedBatch {
    epoch: ProducerEpoch,
    sequence: Sequence,
    /// The times of its first and its last rejection, on the broker's monotonic clock.
    first_at: Duration,
    at: Duration,
}

impl RejectedBatch {
    /// Returns whether `header` is this batch or an earlier one. Sequence numbers wrap, so a number counts as earlier
    /// if it lies less than half of their range behind.
    fn is_not_before(&self, header: &BatchHeader) -> bool {
        let behind = self.sequence.get().wrapping_sub(header.base_sequence.get()) & i32::MAX;
        header.producer_epoch == self.epoch && behind < i32::MAX / 2
    }

    fn is(&self, header: &BatchHeader) -> bool {
        (self.epoch, self.sequence) == (header.producer_epoch, header.base_sequence)
    }

    fn is_abandoned(&self, now: Duration) -> bool {
        now.saturating_sub(self.at) >= ABANDONED_AFTER
    }
}

impl RejectedBatches {
    /// Returns whether the producer is retrying from this batch, which is therefore its oldest one.
    pub(super) fn is_oldest_retry(&self, header: &BatchHeader) -> bool {
        self.oldest.get(&header.producer_id).is_some_and(|oldest| oldest.is_not_before(header))
    }

    /// Returns whether the producer may be going to retry an earlier batch than this one.
    pub(super) fn may_be_behind_rejected(&self, header: &BatchHeader, now: Duration) -> bool {
        let oldest = self.oldest.get(&header.producer_id);
        let is_behind_own = oldest.is_some_and(|oldest| {
            oldest.epoch == header.producer_epoch && !oldest.is_not_before(header) && !oldest.is_abandoned(now)
        });
        let is_new_leader = self.followed_until.is_some_and(|at| now.saturating_sub(at) < ABANDONED_AFTER);
        let is_confirmed = oldest
            .is_some_and(|oldest| oldest.is(header) && now.saturating_sub(oldest.first_at) >= GAP_CONFIRMED_AFTER);
        is_behind_own || (is_new_leader && !is_confirmed)
    }

    /// Notes that this replica no longer follows the broker to which producers have sent their batches so far.
    pub(super) fn on_following_ended(&mut self, now: Duration) {
        self.followed_until = Some(now);
    }

    /// Notes that the batch was rejected with a retriable error.
    pub(super) fn on_rejected(&mut self, header: &BatchHeader, now: Duration) {
        let id = header.producer_id;
        let epoch = header.producer_epoch;
        let replaces = match self.oldest.get(&id) {
            Some(oldest) => oldest.is_not_before(header) || oldest.epoch < epoch || oldest.is_abandoned(now),
            None => id != ProducerId::NONE,
        };
        if !replaces {
            return;
        }
        if self.oldest.len() >= PRODUCERS_MAX && !self.oldest.contains_key(&id) {
            let evicted = self.oldest.iter().min_by_key(|(_, batch)| batch.at).map(|(id, _)| *id);
            self.oldest.retain(|id, _| Some(*id) != evicted);
        }
        let first_at = self.oldest.get(&id).filter(|oldest| oldest.is(header)).map_or(now, |oldest| oldest.first_at);
        self.oldest.insert(id, RejectedBatch { epoch, sequence: header.base_sequence, first_at, at: now });
    }

    /// Notes that a batch of the producer was appended, so the log knows its sequence numbers.
    pub(super) fn on_appended(&mut self, producer: ProducerId) {
        self.oldest.remove(&producer);
    }

    /// Notes that the batch was rejected as out of order. Its producer does not send it again, so no later batch waits
    /// for it.
    pub(super) fn on_out_of_order(&mut self, header: &BatchHeader) {
        if self.oldest.get(&header.producer_id).is_some_and(|oldest| oldest.is(header)) {
            self.oldest.remove(&header.producer_id);
        }
    }

    /// Frees the memory of batches that have not come again.
    pub(super) fn forget_abandoned(&mut self, now: Duration) {
        self.oldest.retain(|_, batch| !batch.is_abandoned(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::producer_batch;

    const NOW: Duration = Duration::ZERO;

    fn header(producer: i64, epoch: i16, sequence: i32) -> BatchHeader {
        BatchHeader::parse(&producer_batch((producer, epoch), sequence, &["v"], false)).unwrap()
    }

    /// A client sends three batches again and again. Bit `n` of `faults` rejects the `n`th request for another reason.
    /// In the first round that may happen out of the partition's sight, for example at another broker.
    #[test]
    fn only_the_oldest_batch_begins_whichever_requests_are_rejected() {
        for (first, faults, unseen) in [1, 14, i32::MAX - 1]
            .into_iter()
            .flat_map(|first| (0..1 << 9).flat_map(move |faults: u32| [(first, faults, false), (first, faults, true)]))
        {
            let mut rejected = RejectedBatches::default();
            let begins = (0..15).find(|request| {
                let batch = header(7, 0, first.wrapping_add(request % 3) & i32::MAX);
                let is_faulty = faults >> request & 1 == 1;
                let is_stored = !is_faulty && rejected.is_oldest_retry(&batch);
                let is_unseen = is_faulty && unseen && *request < 3;
                if !is_stored && !is_unseen {
                    rejected.on_rejected(&batch, NOW);
                }
                is_stored
            });
            assert_eq!(begins.map(|request| request % 3), Some(0), "first {first}, faults {faults:b}");
        }
    }

    #[test]
    fn a_batch_that_never_comes_again_does_not_block_its_producer() {
        let mut rejected = RejectedBatches::default();
        rejected.on_rejected(&header(7, 0, 5), NOW);
        rejected.on_rejected(&header(7, 0, 6), ABANDONED_AFTER / 2);
        assert!(!rejected.is_oldest_retry(&header(7, 0, 6)));
        rejected.on_rejected(&header(7, 0, 6), ABANDONED_AFTER);
        assert!(rejected.is_oldest_retry(&header(7, 0, 6)));
        assert!(!rejected.is_oldest_retry(&header(7, 1, 3)), "another epoch has other batches");
        rejected.on_rejected(&header(7, 1, 9), ABANDONED_AFTER);
        assert!(rejected.is_oldest_retry(&header(7, 1, 9)));
    }

    #[test]
    fn a_new_leader_expects_earlier_batches_until_the_producer_has_retried_the_same_one_for_a_while() {
        let mut rejected = RejectedBatches::default();
        assert!(!rejected.may_be_behind_rejected(&header(7, 0, 7), NOW), "no other broker has led");
        rejected.on_following_ended(NOW);
        assert!(rejected.may_be_behind_rejected(&header(7, 0, 7), NOW));
        assert!(!rejected.may_be_behind_rejected(&header(7, 0, 7), ABANDONED_AFTER));
        for now in [NOW, GAP_CONFIRMED_AFTER / 2] {
            assert!(rejected.may_be_behind_rejected(&header(7, 0, 7), now));
            rejected.on_rejected(&header(7, 0, 7), now);
        }
        assert!(!rejected.may_be_behind_rejected(&header(7, 0, 7), GAP_CONFIRMED_AFTER));
        for other in [header(7, 0, 6), header(8, 0, 7)] {
            assert!(rejected.may_be_behind_rejected(&other, GAP_CONFIRMED_AFTER));
        }
    }

    #[test]
    fn memory_is_limited_and_the_newest_rejections_are_kept() {
        let mut rejected = RejectedBatches::default();
        for n in 0..=PRODUCERS_MAX as u64 {
            rejected.on_rejected(&header(9_999 - n as i64, 0, 5), Duration::from_millis(n));
        }
        assert_eq!(rejected.oldest.len(), PRODUCERS_MAX);
        assert!(!rejected.is_oldest_retry(&header(9_999, 0, 5)) && rejected.is_oldest_retry(&header(9_998, 0, 5)));
        rejected.forget_abandoned(ABANDONED_AFTER * 2);
        assert!(rejected.oldest.is_empty());
    }
}
