//! Keeps the accumulator's topics, with their partitions and leaders, in step with the metadata.

use std::sync::Arc;

use highwater_types::{ErrorCode, Outcome};

use super::{Accumulator, QueueIndex, SettledBatch, TOPIC_DELETED};
use crate::ProduceError;
use crate::metadata::{ClusterMetadata, TopicMetadata};
use crate::producer::ProducerConfig;
use crate::producer::queue::PartitionQueue;
use crate::producer::sequences::ProducerMode;
use crate::producer::topic::TopicQueues;

/// The number of deleted or hidden topics at which their entries are given up. That can cost a new producer id.
const REMOVED_TOPICS_MAX: usize = 32;

impl Accumulator {
    /// Lets a topic accept records. One that was removed continues with its sequence numbers.
    pub fn add_topic(&mut self, topic: &Arc<TopicMetadata>, config: &ProducerConfig) {
        let index = self.by_id.get(&topic.id).copied().unwrap_or_else(|| self.create_entry(topic));
        self.by_name.insert(topic.name.clone(), index);
        let was_removed = std::mem::take(&mut self.topics[index].removed);
        if was_removed || topic.partitions.len() > self.topics[index].queues.len() {
            self.apply_topic(index, topic, config);
        }
    }

    fn create_entry(&mut self, topic: &Arc<TopicMetadata>) -> usize {
        if self.by_id.len() >= self.by_name.len() + REMOVED_TOPICS_MAX {
            self.forget_removed_topics();
        }
        let index = self.unused.pop().unwrap_or(self.topics.len());
        let entry = TopicQueues::new(Arc::clone(topic));
        match self.topics.get_mut(index) {
            Some(unused) => *unused = entry,
            None => self.topics.push(entry),
        }
        self.by_id.insert(topic.id, index);
        index
    }

    /// Gives up the entries of removed topics, so that a producer does not grow with every topic that it has ever
    /// written to. Such a topic begins at sequence number 0 if it comes back, so that must be in another session.
    fn forget_removed_topics(&mut self) {
        let keeps_session = self.mode == ProducerMode::Transactional;
        let is_unused = |queue: &PartitionQueue| {
            queue.is_empty() && !queue.in_flight && !(keeps_session && queue.sequences.session().is_some())
        };
        let is_forgotten = |topic: &TopicQueues| topic.removed && topic.queues.iter().all(is_unused);
        for (_, index) in self.by_id.extract_if(.., |_, index| is_forgotten(&self.topics[*index])) {
            self.unused.push(index);
        }
        if !keeps_session {
            self.session = None;
        }
    }

    /// Applies new metadata. Returns the batches that can't be delivered, because their topic is deleted or hidden.
    #[must_use]
    pub fn apply_metadata(&mut self, image: &ClusterMetadata, config: &ProducerConfig) -> Vec<SettledBatch> {
        let mut settled = Vec::new();
        for index in 0..self.topics.len() {
            if self.topics[index].removed {
                continue;
            }
            let name = self.topics[index].topic.name.clone();
            let id = self.topics[index].topic.id;
            match image.topic(name.as_str()).filter(|topic| topic.id == id) {
                Some(topic) => self.apply_topic(index, topic, config),
                None => settled.extend(self.remove_topic(index)),
            }
        }
        settled
    }

    /// Applies the metadata of one topic. Partitions with a new leader move to that leader's sender.
    fn apply_topic(&mut self, index: usize, topic: &Arc<TopicMetadata>, config: &ProducerConfig) {
        self.topics[index].apply_metadata(topic, config);
        for (number, known) in topic.partitions.iter().enumerate() {
            let queue_index = QueueIndex { topic: index, partition: number };
            let queue = &mut self.topics[index].queues[number];
            if queue.epoch == known.leader_epoch && queue.leader == known.leader {
                continue;
            }
            if let Some(old) = queue.leader.and_then(|leader| self.brokers.get_mut(&leader)) {
                old.active.remove(&queue_index);
            }
            // Earlier failures happened at another leader: no need to wait any longer.
            queue.retry_at = None;
            queue.backoff.reset();
            queue.leader = known.leader;
            queue.epoch = known.leader_epoch;
            if let Some(leader) = queue.leader {
                self.brokers.entry(leader).or_default();
            }
            self.activate_queue(queue_index);
        }
    }

    /// Fails the batches of a topic that has left the metadata. A topic that is created under the same name has another
    /// id, and does not get them (T21).
    fn remove_topic(&mut self, index: usize) -> Vec<SettledBatch> {
        let topic = &mut self.topics[index];
        topic.removed = true;
        if self.by_name.get(&topic.topic.name) == Some(&index) {
            self.by_name.remove(&topic.topic.name);
        }
        let mut settled = Vec::new();
        for (number, queue) in topic.queues.iter_mut().enumerate() {
            if let Some(broker) = queue.leader.and_then(|leader| self.brokers.get_mut(&leader)) {
                broker.active.remove(&QueueIndex { topic: index, partition: number });
            }
            queue.close_open_batch();
            queue.retry_at = None;
            for batch in queue.ready.drain(..) {
                let error = batch.to_error(ErrorCode::UnknownTopic, TOPIC_DELETED, Outcome::NotApplied);
                settled.push((batch, Err(error)));
            }
        }
        for (batch, _) in &settled {
            let partition = batch.completion.partition.get() as usize;
            self.on_batch_failed(QueueIndex { topic: index, partition }, batch);
        }
        // A transaction that has written to the topic would commit without those records.
        if self.topics[index].queues.iter().any(|queue| queue.sequences != Default::default()) {
            let name = self.topics[index].topic.name.clone();
            self.note_abort_reason(&ProduceError::new(name.as_str(), ErrorCode::UnknownTopic, TOPIC_DELETED));
            settled.extend(self.take_queued_if_abort_only());
        }
        settled
    }
}
