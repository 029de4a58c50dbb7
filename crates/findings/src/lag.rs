//! The lag of groups, and whether they catch up.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_types::TopicId;

use crate::report::{ClusterReport, GroupPartition, GroupReport};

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

impl GroupPartition {
    /// Returns the number of records that the group has not read. `None`: the partition's leader did not respond.
    pub fn lag(&self) -> Option<u64> {
        Some(self.end?.distance_from(self.next?))
    }
}

impl GroupReport {
    /// Returns the number of records that the group has not read. `None`: the leader of a partition did not respond.
    pub fn lag(&self) -> Option<u64> {
        self.partitions.iter().map(GroupPartition::lag).sum()
    }

    /// Returns the lag without the partitions whose leaders did not respond.
    pub(crate) fn known_lag(&self) -> u64 {
        self.partitions.iter().filter_map(GroupPartition::lag).sum()
    }

    pub(crate) fn trend(&self) -> Trend {
        let Some(closing) = self.catch_up_rate else { return Trend::Unknown };
        match Duration::try_from_secs_f64(self.known_lag() as f64 / closing) {
            Ok(time) if closing > 0.0 && time <= CATCH_UP_MAX => Trend::CatchesUp(time),
            _ => Trend::StaysBehind,
        }
    }

    /// Returns whether the lag is only what the members have read and not committed yet.
    pub fn keeps_up(&self, report: &ClusterReport) -> bool {
        let lag = self.known_lag() as f64;
        self.members > 0 && lag <= self.records_in_per_second(report) * USUAL_LAG_SECONDS
    }

    pub fn topics(&self) -> BTreeSet<TopicId> {
        self.partitions.iter().map(|partition| partition.partition.topic).collect()
    }

    /// Returns the number of records that producers write in a second to the topics that the group reads.
    pub(crate) fn records_in_per_second(&self, report: &ClusterReport) -> f64 {
        self.topics().into_iter().map(|topic| report.topic_activity(topic).records_in_per_second).sum()
    }
}
