//! Tells the client of a stream which of its partitions can't be read.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_client::{AdminError, PartitionId, StalledPartition, TopicName};
use highwater_proto::v1;
use tokio::time::Instant;

/// A shorter stall is not reported, because a failover can take this long.
const STALL_REPORT_TIME: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct StallReporter {
    reported: BTreeSet<(TopicName, PartitionId)>,
    /// Since when the group could not assign partitions.
    failing_since: Option<Instant>,
    reported_error: Option<v1::Error>,
}

impl StallReporter {
    /// Returns a report if the lasting stalls are not those of the last one.
    pub fn next_report(
        &mut self,
        mut stalls: Vec<StalledPartition>,
        assignment_error: Option<AdminError>,
    ) -> Option<v1::StallReport> {
        let wire_error = |code, message| v1::Error { outcome_unknown: false, ..v1::Error::new(code, message) };
        self.failing_since = assignment_error.is_some().then(|| self.failing_since.unwrap_or_else(Instant::now));
        let error =
            assignment_error.filter(|_| self.failing_since.is_some_and(|since| since.elapsed() >= STALL_REPORT_TIME));
        let error = error.map(|error| wire_error(error.code, error.to_string()));
        let error_before = std::mem::replace(&mut self.reported_error, error.clone());
        let key = |stall: &StalledPartition| (stall.topic.clone(), stall.partition);
        stalls.retain(|stall| stall.since.elapsed() >= STALL_REPORT_TIME || self.reported.contains(&key(stall)));
        stalls.sort_by_key(key);
        stalls.dedup_by_key(|stall| key(stall));
        let before = std::mem::replace(&mut self.reported, stalls.iter().map(key).collect());
        let to_wire = |stall: StalledPartition| v1::PartitionStall {
            topic: stall.topic.to_string(),
            partition: stall.partition.get(),
            error: Some(wire_error(stall.code, stall.message)),
        };
        (before != self.reported || error_before != error)
            .then(|| v1::StallReport { partitions: stalls.into_iter().map(to_wire).collect(), error })
    }
}
