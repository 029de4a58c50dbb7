//! A leader's knowledge of one follower: what it has acknowledged, and whether it keeps up.

use std::time::Duration;

use highwater_types::{BrokerEpoch, BrokerId, Durability, Offset};

use super::LeaderConfig;
use crate::fetch::FollowerFetch;

/// The state of one replica as its leader sees it, for descriptions of the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaProgress {
    pub broker: BrokerId,
    pub in_isr: bool,
    /// `None` if the replica has not fetched in this leader epoch.
    pub log_end: Option<Offset>,
    pub durable: Option<Offset>,
    pub log_start: Offset,
    /// The time since the replica last had the leader's whole log; `None` if that is not known of it.
    pub behind_for: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Acknowledged {
    log_end: Offset,
    durable: Offset,
}

/// A leader's knowledge of one follower.
///
/// The lag of a follower is a time, and not a number of records (T22). It is the time since the follower last had
/// everything that the leader had at that time. Under constant load a follower never has the whole log. So the leader
/// keeps a mark: the end of its log, and the time at which it ended there. Once the follower has acknowledged
/// everything up to the mark, it was caught up at the mark's time, and the leader sets the next mark.
///
/// **Example**: at 10.000 s the log ends at 500, which becomes the mark. At 10.004 s the follower acknowledges 480, and
/// at 10.008 s it acknowledges 510. So it was caught up at 10.000 s, and its lag is 8 ms.
///
/// A mark stays until it is reached. If each fetch set a new one, a follower that fetches every millisecond, and whose
/// disk takes 4 ms to sync, would never reach any.
#[derive(Debug, Clone)]
pub(super) struct FollowerProgress {
    /// The broker epoch of the run of the follower that all other fields are about.
    broker_epoch: BrokerEpoch,
    acknowledged: Option<Acknowledged>,
    log_start: Offset,
    /// The time of the last acknowledgement.
    acknowledged_at: Duration,
    /// The last time at which the follower is known to have had everything that the leader had then.
    caught_up_at: Option<Duration>,
    /// An end of the leader's log, and the time after `caught_up_at` at which the log ended there.
    mark: Option<(Offset, Duration)>,
    /// The follower's stream is open, as far as is known. While it is, the last acknowledgement holds, even if nothing
    /// follows it.
    is_stream_open: bool,
    /// The end of the follower's log when it reached the high watermark. `None` while it lacks committed records.
    reached_at: Option<Offset>,
}

impl FollowerProgress {
    pub(super) const fn new(caught_up_at: Option<Duration>) -> Self {
        Self {
            broker_epoch: BrokerEpoch::NONE,
            acknowledged: None,
            log_start: Offset::ZERO,
            acknowledged_at: Duration::ZERO,
            caught_up_at,
            mark: None,
            is_stream_open: false,
            reached_at: None,
        }
    }

    pub(super) const fn broker_epoch(&self) -> BrokerEpoch {
        self.broker_epoch
    }
    pub(super) const fn log_start(&self) -> Offset {
        self.log_start
    }

    /// Returns the offset below which the follower has the leader's records, as durably as the topic promises. Returns
    /// `None` if it has not fetched in this leader epoch.
    pub(super) fn acknowledged(&self, durability: Durability) -> Option<Offset> {
        self.acknowledged.map(|a| match durability {
            Durability::Sync => a.durable,
            Durability::Replicated => a.log_end,
        })
    }

    /// Notes a fetch. The caller has checked its leader epoch and broker epoch, and that the logs do not diverge.
    pub(super) fn acknowledge(
        &mut self,
        fetch: &FollowerFetch,
        leader_end: Offset,
        durability: Durability,
        now: Duration,
    ) {
        if self.broker_epoch != fetch.broker_epoch {
            // The follower has restarted, and may have lost what it acknowledged before (T8).
            if self.broker_epoch != BrokerEpoch::NONE {
                *self = Self::new(None);
            }
            self.broker_epoch = fetch.broker_epoch;
        }
        let durable = fetch.durable_offset.min(fetch.fetch_offset);
        self.acknowledged = Some(Acknowledged { log_end: fetch.fetch_offset, durable });
        self.log_start = fetch.log_start_offset;
        self.acknowledged_at = now;
        self.is_stream_open = true;
        self.update_caught_up_at(leader_end, durability, now);
    }

    /// Notes whether the follower's last fetch has reached the high watermark.
    pub(super) fn compare_with_high_watermark(&mut self, high_watermark: Offset) {
        let log_end = self.acknowledged(Durability::Replicated).filter(|end| *end >= high_watermark);
        self.reached_at = log_end.map(|end| self.reached_at.unwrap_or(end));
    }

    /// Returns whether the follower has fsynced all that it had when it reached the high watermark. Later records do
    /// not count, because under constant load some are always waiting for the next fsync.
    pub(super) fn has_synced_backlog(&self) -> bool {
        self.acknowledged.is_some_and(|a| a.durable >= self.reached_at.unwrap_or(a.log_end))
    }

    /// Notes that the leader's log has grown from `before` to `end`. A follower that had everything up to `before` was
    /// caught up until now.
    pub(super) fn on_leader_append(&mut self, before: Offset, end: Offset, durability: Durability, now: Duration) {
        if self.acknowledged(durability).is_some_and(|a| a >= before) && end > before {
            if self.is_stream_open {
                self.caught_up_at = self.caught_up_at.max(Some(now));
            }
            self.mark = Some((end, now));
        }
    }

    /// Returns whether the follower has stated after `since`, in this leader epoch, that its log ends at `offset` or
    /// before.
    pub(super) fn has_nothing_from(&self, offset: Offset, since: Duration) -> bool {
        self.acknowledged_at > since && self.acknowledged.is_some_and(|a| a.log_end <= offset)
    }

    pub(super) fn treat_as_behind(&mut self) {
        self.reached_at = None;
        self.caught_up_at = None;
        self.mark = None;
    }

    pub(super) fn start_as_caught_up(&mut self, now: Duration) {
        self.caught_up_at.get_or_insert(now);
    }

    /// Notes that the follower's stream has broken. `at` is the last time at which it was known to be open.
    ///
    /// From then on the follower's lag grows, even if it had the whole log. Otherwise a dead follower would stay in the
    /// ISR of each idle partition. The next write there would have to wait for it for another `lag_time_max` (T59).
    pub(super) fn on_session_closed(&mut self, leader_end: Offset, durability: Durability, at: Duration) {
        let had_all = self.has_whole_log(leader_end, durability);
        self.is_stream_open = false;
        self.caught_up_at = if had_all { Some(at) } else { self.caught_up_at.map(|known| known.min(at)) };
    }

    /// Returns whether the follower has the leader's whole log. Its stream has to be open: on an idle partition an open
    /// stream is the only sign that the follower is there.
    pub(super) fn has_whole_log(&self, leader_end: Offset, durability: Durability) -> bool {
        self.is_stream_open && self.acknowledged(durability).is_some_and(|a| a >= leader_end)
    }

    pub(super) fn is_caught_up(&self, leader_end: Offset, config: LeaderConfig, now: Duration) -> bool {
        let Some(at) = self.caught_up_at else { return false };
        self.has_whole_log(leader_end, config.durability) || now.saturating_sub(at) <= config.lag_time_max
    }

    pub(super) fn to_replica_progress(
        &self,
        broker: BrokerId,
        in_isr: bool,
        leader_end: Offset,
        now: Duration,
    ) -> ReplicaProgress {
        let has_whole_log = self.has_whole_log(leader_end, Durability::Replicated);
        let behind_for = self.caught_up_at.map(|at| now.saturating_sub(at));
        ReplicaProgress {
            broker,
            in_isr,
            log_end: self.acknowledged.map(|a| a.log_end),
            durable: self.acknowledged.map(|a| a.durable),
            log_start: self.log_start,
            behind_for: if has_whole_log { Some(Duration::ZERO) } else { behind_for },
        }
    }

    fn update_caught_up_at(&mut self, leader_end: Offset, durability: Durability, now: Duration) {
        let Some(acknowledged) = self.acknowledged(durability) else { return };
        if acknowledged >= leader_end {
            self.caught_up_at = Some(now);
            self.mark = None;
            return;
        }
        match self.mark {
            Some((offset, at)) if acknowledged >= offset => {
                self.caught_up_at = self.caught_up_at.max(Some(at));
                self.mark = Some((leader_end, now));
            }
            Some(_) => {}
            None => self.mark = Some((leader_end, now)),
        }
    }
}
