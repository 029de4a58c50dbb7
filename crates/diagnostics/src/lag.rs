//! The lag of groups, and whether they catch up.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_types::{Offset, TimestampMs, TopicId};

use crate::report::{Backlog, ClusterReport, GroupPartition, GroupReport};

/// A group that would need longer than this to read everything counts as one that does not catch up.
const CATCH_UP_MAX: Duration = Duration::from_secs(24 * 3600);

/// Members commit only every few seconds. A group that has not committed what producers write in this time keeps up.
const USUAL_LAG_SECONDS: f64 = 10.0;

/// The development of a group's lag.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Trend {
    /// After this time, the group will have read everything.
    CatchesUp(Duration),
    /// The lag grows, or hardly shrinks.
    StaysBehind,
    Unknown,
}

impl Trend {
    /// Returns the trend of a lag that shrinks by `closing` records in a second.
    pub fn of(lag: u64, closing: f64) -> Self {
        match Duration::try_from_secs_f64(lag as f64 / closing) {
            Ok(time) if closing > 0.0 && time <= CATCH_UP_MAX => Self::CatchesUp(time),
            _ => Self::StaysBehind,
        }
    }
}

/// Returns the lag of a group that goes on at `next`, in a log whose high watermark is `end`. `None`: the partition's
/// leader did not respond, or `next` is beyond the end. Such a group has not read everything, so its lag is not 0.
pub fn lag_between(next: Option<Offset>, end: Option<Offset>) -> Option<u64> {
    u64::try_from(end?.get().checked_sub(next?.get())?).ok()
}

impl GroupPartition {
    /// Returns the number of records that the group has not read. `None`: see [`lag_between`].
    pub fn lag(&self) -> Option<u64> {
        lag_between(self.next, self.end)
    }

    /// Returns whether the group has committed an offset that the log has not reached.
    pub fn is_beyond_end(&self) -> bool {
        self.next.zip(self.end).is_some_and(|(next, end)| next > end)
    }
}

impl GroupReport {
    /// Returns the number of records that the group has not read. `None`: that of a partition is not known.
    pub fn lag(&self) -> Option<u64> {
        self.partitions.iter().map(GroupPartition::lag).sum()
    }

    /// Returns the age of the oldest unread record: by its timestamp, and at least the time for which it has been seen
    /// waiting. `None`: not known.
    pub fn lag_time(&self, now: TimestampMs) -> Option<Duration> {
        let age_in = |backlog: &Backlog| {
            let waited = backlog.is_overdue.then_some(backlog.waited);
            backlog.oldest.map(|(_, at)| age(at, now)).max(waited)
        };
        let oldest = self.partitions.iter().filter_map(|partition| age_in(&partition.backlog)).max();
        oldest.or_else(|| (self.lag()? == 0).then_some(Duration::ZERO))
    }

    /// Returns whether a record has waited for longer than the group's way of committing explains.
    pub fn is_behind(&self) -> bool {
        self.partitions.iter().any(|partition| partition.backlog.is_overdue)
    }

    /// Returns the lag without the partitions in which it is not known.
    pub(crate) fn known_lag(&self) -> u64 {
        self.partitions.iter().filter_map(GroupPartition::lag).sum()
    }

    pub(crate) fn trend(&self) -> Trend {
        self.catch_up_rate.map_or(Trend::Unknown, |closing| Trend::of(self.known_lag(), closing))
    }

    /// Returns whether the lag is only what the members have read and not committed yet.
    pub fn keeps_up(&self, report: &ClusterReport) -> bool {
        let lag = self.known_lag() as f64;
        self.members > 0 && !self.is_behind() && lag <= self.records_in_per_second(report) * USUAL_LAG_SECONDS
    }

    pub fn topics(&self) -> BTreeSet<TopicId> {
        self.partitions.iter().map(|partition| partition.partition.topic).collect()
    }

    /// Returns the number of records that producers write in a second to the topics that the group reads.
    pub(crate) fn records_in_per_second(&self, report: &ClusterReport) -> f64 {
        self.topics().into_iter().map(|topic| report.topic_activity(topic).records_in_per_second).sum()
    }
}

/// Returns the time from `at` to `now`, or zero if `at` is later.
pub(crate) fn age(at: TimestampMs, now: TimestampMs) -> Duration {
    Duration::from_millis(u64::try_from(now.get().saturating_sub(at.get())).unwrap_or(0))
}
