//! Tells the client of a stream which of its partitions can't be read.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_client::{PartitionId, StalledPartition, TopicName};
use highwater_protocol::v1;

/// A shorter stall is not reported, because a failover can take this long.
const STALL_REPORT_TIME: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct StallReporter {
    reported: BTreeSet<(TopicName, PartitionId)>,
}

impl StallReporter {
    /// Returns a report if other partitions have a lasting stall than in the last one.
    pub fn next_report(&mut self, mut stalls: Vec<StalledPartition>) -> Option<v1::StallReport> {
        let key = |stall: &StalledPartition| (stall.topic.clone(), stall.partition);
        stalls.retain(|stall| stall.since.elapsed() >= STALL_REPORT_TIME || self.reported.contains(&key(stall)));
        let before = std::mem::replace(&mut self.reported, stalls.iter().map(key).collect());
        let to_wire = |stall: StalledPartition| v1::PartitionStall {
            topic: stall.topic.to_string(),
            partition: stall.partition.get(),
            error: Some(v1::Error { outcome_unknown: false, ..v1::Error::new(stall.code, stall.message) }),
        };
        (before != self.reported).then(|| v1::StallReport { partitions: stalls.into_iter().map(to_wire).collect() })
    }
}
