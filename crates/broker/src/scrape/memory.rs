//! The use of the budgets of the memory ledger.

use std::sync::atomic::Ordering;

use highwater_coordination::share::RECORD_STATE_BYTES;
use highwater_metrics::{Page, families as f};
use highwater_settings::{
    COMPACTION_KEY_BYTES, CONNECTION_BYTES, FETCH_PARTITION_BYTES, PRODUCER_BYTES, SHARE_PARTITION_BYTES,
};
use highwater_transport::Budget;

use super::BrokerScrape;

impl BrokerScrape {
    pub(super) fn memory(&self, page: &mut Page) {
        let (clients, coordinators) = (&self.connections.budgets, &self.coordinators);
        let (window_records, queue_batches) = self.shares.memory_use();
        let used = [
            ("cache", self.partitions.cached_bytes()),
            ("connections", self.connections.count_clients() as usize * CONNECTION_BYTES),
            ("connection_buffers", clients.buffer_bytes()),
            ("fetch_sessions", self.records.count_kept_partitions() * FETCH_PARTITION_BYTES),
            ("requests", self.records.produce_budget.used() + clients.requests.used() + clients.unread.used()),
            ("responses", clients.unsent_bytes()),
            ("large_batches", self.records.large_batch_memory.used()),
            ("follower_reads", self.replica_metrics.follower_reads.get().into_iter().flatten().map(Budget::used).sum()),
            ("groups", coordinators.groups.bytes()),
            ("transactions", coordinators.transactions.bytes()),
            ("producers", self.replica_metrics.producers.load(Ordering::Relaxed) * PRODUCER_BYTES),
            ("queues", (window_records + coordinators.stored_queue_records()) * RECORD_STATE_BYTES),
            ("queue_partitions", self.shares.partition_count() * SHARE_PARTITION_BYTES),
            ("queue_batches", queue_batches),
            ("lag", coordinators.lag_bytes()),
            ("compaction", self.replica_metrics.compaction_keys.load(Ordering::Relaxed) * COMPACTION_KEY_BYTES),
        ];
        let of_gateway = self.metrics.gateway_memory.get().into_iter().flat_map(|used| used());
        used.into_iter().chain(of_gateway).for_each(|(budget, bytes)| page.add(&f::MEMORY_USED, &[budget], bytes));
    }
}
