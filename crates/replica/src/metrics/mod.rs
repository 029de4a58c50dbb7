//! The counters of the replicas on a broker.

mod topics;

use std::collections::BTreeSet;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};

use highwater_metrics::Counter;
use highwater_transport::Budget;
use highwater_types::BrokerId;

pub use topics::{TopicCounters, Topics};

/// The counters that partitions, replication and the tasks on logs share.
#[derive(Default)]
pub struct ReplicaMetrics {
    pub topics: Topics,
    pub isr_shrinks: Counter,
    pub isr_expansions: Counter,
    pub leaderships: Counter,
    pub fetch_partition_reads: Counter,
    pub replica_bytes_in: Counter,
    pub replica_bytes_out: Counter,
    pub compactions: Counter,
    pub compactions_failed: Counter,
    pub compaction_bytes_before: Counter,
    pub compaction_bytes_after: Counter,
    pub scrubbed_bytes: Counter,
    pub scrubbed_corruptions: Counter,
    pub scrub_read_errors: Counter,
    pub traces_sent: Counter,
    pub traces_dropped: Counter,
    /// The number of producer states in all replicas, before any were forgotten to stay within the budget.
    pub producers: AtomicUsize,
    /// The number of keys that the running pass of compaction has in memory.
    pub compaction_keys: Arc<AtomicUsize>,
    /// The budgets for reads of followers that are in sync, and of the others.
    pub follower_reads: OnceLock<[Budget; 2]>,
}

impl ReplicaMetrics {
    /// Counts a change of the ISR of a partition that this broker leads. One change can be both a shrink and an
    /// expansion.
    pub(crate) fn isr_changed(&self, before: &[BrokerId], after: &[BrokerId]) {
        let before: BTreeSet<_> = before.iter().collect();
        let after: BTreeSet<_> = after.iter().collect();
        if !before.is_subset(&after) {
            self.isr_shrinks.inc();
        }
        if !after.is_subset(&before) {
            self.isr_expansions.inc();
        }
    }

    pub(crate) fn compacted(&self, bytes_before: u64, bytes_after: u64) {
        self.compactions.inc();
        self.compaction_bytes_before.add(bytes_before);
        self.compaction_bytes_after.add(bytes_after);
    }
}
