//! What a consumer does while its client's [`ReadMemory`] has no room.

use highwater_types::{ErrorCode, TopicPartition};
use tokio::time::Instant;

use super::Assignment;
use crate::consumer::StalledPartition;
use crate::read_memory::{NO_ROOM, ReadMemory};

impl Assignment {
    pub fn has_batches(&self) -> bool {
        self.buffered_bytes > 0
    }

    /// Returns whether the next batch has to wait for memory, and then reports its partition as stalled.
    pub fn next_batch_waits(&mut self, memory: &ReadMemory) -> bool {
        let Some(id) = self.ready.front().copied() else { return false };
        let next = self.partitions.get(&id).and_then(|partition| partition.buffered.front());
        let waits = next.is_some_and(|next| !memory.admits(&next.batch));
        self.set_memory_wait(waits.then_some(id));
        waits
    }

    /// Notes which partition waits for memory, if any.
    pub fn set_memory_wait(&mut self, id: Option<TopicPartition>) {
        let before = self.memory_wait.take().map(|(_, stall)| stall.since);
        let Some(partition) = id.and_then(|id| self.partitions.get(&id)) else { return };
        let stall = StalledPartition {
            topic: partition.topic.clone(),
            partition: partition.id.partition,
            offset: partition.position().offset,
            since: before.unwrap_or_else(Instant::now),
            code: ErrorCode::Throttled,
            message: NO_ROOM.to_owned(),
        };
        self.memory_wait = Some((partition.id, stall));
    }

    /// Drops all batches, and fetches none until [`Self::resume_fetching`].
    pub fn release_memory(&mut self) {
        let holding = self.iter().filter(|partition| !partition.buffered.is_empty());
        for (id, position) in holding.map(|partition| (partition.id, partition.position())).collect::<Vec<_>>() {
            self.seek(id, position);
        }
        self.memory_wait = None;
        self.is_idle = true;
    }

    pub fn resume_fetching(&mut self) {
        if std::mem::take(&mut self.is_idle) {
            self.brokers.values().for_each(|broker| broker.wake.notify_one());
        }
    }
}
