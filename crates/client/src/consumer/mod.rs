//! The consumer: reads the partitions assigned to it, and fetches ahead of the application's polls.
//!
//! One task for each broker (`tasks/fetch`) keeps a Fetch stream. It puts whole batches, with their checksums verified,
//! into the `assignment`. [`Consumer::poll`] takes the batches out, from one partition after the other, and decodes
//! their records.

mod aborted;
mod assignment;
mod bounded;
mod config;
mod deleted;
pub(crate) mod group;
mod partition;
mod record;
mod shared;
mod stall;
mod start;
mod tasks;

pub use bounded::BoundedRead;
pub use config::{ConsumerConfig, OffsetReset};
pub use deleted::DeletedOffsets;
pub use group::{
    Assignor, CommittedOffset, GroupCommitter, GroupConfig, GroupConsumer, GroupMetadata, NoListener, OffsetToCommit,
    RebalanceListener, Subscription,
};
pub use record::{ConsumerRecord, PartitionProgress, PollLimit, Position, StartAt};
pub use stall::{StallTimeout, StalledPartition};

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use highwater_record::{BatchError, Compression, Record, Records};
use highwater_types::{LeaderEpoch, PartitionId, TopicId, TopicName, TopicPartition};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout_at};

use crate::ConsumeError;
use crate::client::ClientInner;
use crate::consumer::assignment::NextBatch;
use crate::consumer::partition::PartitionFetch;
use crate::consumer::shared::ConsumerShared;
use crate::consumer::start::StartPoint;
use crate::deadline::from_now;
use crate::metadata::TopicMetadata;
use crate::offsets::Retries;
use crate::producer::PartitionNumber;

/// A poll ends early once it has allocated this much for decompressed batches and for records. The limits of a poll do
/// not bound that: a small record keeps its whole batch in memory, and a batch of 2 KiB can have 60 MiB.
const POLL_MEMORY_MAX: usize = 16 << 20;

/// Reads the partitions that the application assigns to it. The records of a partition come in the order of their
/// offsets, once all in-sync replicas have them.
///
/// - A consumer never skips records silently. A position that is not in the log is an error, unless a [reset
///   policy](OffsetReset) is set. A truncated log and a corrupt batch are always errors. After such an error, the
///   partition is not read until a [`seek`](Self::seek). Other partitions go on.
/// - The failure of a broker is not an error: the consumer goes on at the next leader.
/// - Retriable errors are retried forever. [`stalled`](Self::stalled) returns them, and after 5 s a warning is logged.
///   A read that has to end uses a [`BoundedRead`] or a [`StallTimeout`].
pub struct Consumer {
    shared: Arc<ConsumerShared>,
    current: Option<CurrentBatch>,
    /// The positions before the records that the last poll returned.
    before_last_poll: BTreeMap<TopicPartition, Position>,
}

/// A batch of which some records were returned, and others were not.
struct CurrentBatch {
    id: TopicPartition,
    topic: TopicName,
    leader_epoch: LeaderEpoch,
    next: Position,
    end: Position,
    records: Records,
    /// The next record, if it did not fit into the last poll.
    held_back: Option<ConsumerRecord>,
}

/// The records of one poll.
#[derive(Default)]
struct PolledRecords {
    records: Vec<ConsumerRecord>,
    /// The bytes that were allocated for the records and for their decompressed batches.
    allocated: usize,
    /// True if the poll has ended because the client's [`ReadMemory`](crate::read_memory::ReadMemory) has no room.
    lacks_memory: bool,
}

impl PolledRecords {
    fn is_full(&self) -> bool {
        self.allocated >= POLL_MEMORY_MAX && !self.records.is_empty()
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.shared.done.send_replace(true);
    }
}

impl Consumer {
    pub(crate) fn new(client: Arc<ClientInner>, config: ConsumerConfig) -> Self {
        let shared = Arc::new(ConsumerShared::new(client, config));
        tasks::supervise::spawn(&shared);
        Self { shared, current: None, before_last_poll: BTreeMap::new() }
    }

    /// Reads exactly these partitions from now on, in place of those assigned before.
    ///
    /// The start positions are determined before this returns. So with [`StartAt::End`], every record that is
    /// acknowledged afterwards is read. After an error, the previous assignment stays.
    ///
    /// This call waits for an unavailable leader only with [`StartAt::End`]. Otherwise it makes one attempt, and the
    /// start is looked up later. Until then the partition is [stalled](Self::stalled), and has no position.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the previous assignment stays.
    pub async fn assign<T: AsRef<str>, P: Into<PartitionNumber>>(
        &mut self,
        partitions: impl IntoIterator<Item = (T, P, StartAt)>,
    ) -> Result<(), ConsumeError> {
        let mut topics: BTreeMap<String, Arc<TopicMetadata>> = BTreeMap::new();
        let mut starts = Vec::new();
        for (name, partition, at) in partitions {
            let name = name.as_ref();
            let partition = partition.into().0;
            let topic = match topics.get(name).filter(|topic| topic.partition(partition).is_some()) {
                Some(topic) => Arc::clone(topic),
                None => start::find_topic_with(&self.shared.client, name, partition).await?,
            };
            topics.insert(name.to_owned(), Arc::clone(&topic));
            starts.push(StartPoint { topic, partition, at });
        }
        self.replace_assignment(starts).await
    }

    /// Reads all partitions of this topic from now on, in place of what was assigned before. Works like
    /// [`assign`](Self::assign). Partitions that are added to the topic later are read from their beginning.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the previous assignment stays.
    pub async fn assign_topic(&mut self, topic: &str, at: StartAt) -> Result<(), ConsumeError> {
        self.assign_topics([topic], at).await
    }

    /// Reads all partitions of several topics, like [`assign_topic`](Self::assign_topic).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the previous assignment stays.
    pub async fn assign_topics<T: AsRef<str>>(
        &mut self,
        names: impl IntoIterator<Item = T>,
        at: StartAt,
    ) -> Result<(), ConsumeError> {
        let mut topics: BTreeMap<TopicId, Arc<TopicMetadata>> = BTreeMap::new();
        for name in names {
            let topic = start::find_topic(&self.shared.client, name.as_ref()).await?;
            topics.insert(topic.id, topic);
        }
        self.follow_topics(topics.into_values().collect(), |_| at).await
    }

    /// Reads all partitions of a topic, like [`assign_topic`](Self::assign_topic). Those that are not in `starts` are
    /// read from their beginning. Fails if the topic does not have all partitions in `starts`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the previous assignment stays.
    pub async fn resume_topic(
        &mut self,
        topic: &str,
        starts: &BTreeMap<PartitionId, StartAt>,
    ) -> Result<(), ConsumeError> {
        let last = starts.keys().next_back().copied().unwrap_or(PartitionId::new(0));
        let topic = start::find_topic_with(&self.shared.client, topic, last).await?;
        self.follow_topics(vec![topic], |partition| starts.get(&partition).copied().unwrap_or(StartAt::Beginning)).await
    }

    async fn follow_topics(
        &mut self,
        topics: Vec<Arc<TopicMetadata>>,
        start_of: impl Fn(PartitionId) -> StartAt,
    ) -> Result<(), ConsumeError> {
        let mut starts = Vec::new();
        for topic in &topics {
            let start = |partition| StartPoint { topic: Arc::clone(topic), partition, at: start_of(partition) };
            starts.extend(topic.partitions.iter().map(|partition| start(partition.id)));
        }
        self.replace_assignment(starts).await?;
        let mut assignment = self.shared.lock();
        topics.iter().for_each(|topic| assignment.follow_topic(topic));
        drop(assignment);
        self.shared.attention.notify_one();
        Ok(())
    }

    /// Determines the start positions, and replaces the assignment.
    async fn replace_assignment(&mut self, mut starts: Vec<StartPoint>) -> Result<(), ConsumeError> {
        // Only the end of a log can't be looked up later.
        let must_wait = starts.iter().any(|start| start.at == StartAt::End);
        let retries = if must_wait { Retries::UntilTimeout } else { Retries::ByCaller };
        let positions =
            start::find_each_position(&self.shared.client, self.shared.config.isolation, &starts, retries).await;
        for (start, position) in starts.iter_mut().zip(positions) {
            match position {
                Err(error) if error.is_retriable() && start.at != StartAt::End => {}
                position => start.at = position?.into(),
            }
        }
        let assigned = starts.iter().map(|start| (start.id(), start.topic.name.clone(), start.at));
        self.current = None;
        self.shared.lock().replace(assigned.collect(), &self.shared.client.image());
        self.shared.attention.notify_one();
        Ok(())
    }

    /// Returns the assigned partitions, in no particular order.
    pub fn assignment(&self) -> Vec<(TopicName, PartitionId)> {
        self.shared.lock().iter().map(|partition| (partition.topic.clone(), partition.id.partition)).collect()
    }

    /// Changes the position in an assigned partition. A partition that stopped after an error is read again.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the position stays.
    pub async fn seek(
        &mut self,
        topic: &str,
        partition: impl Into<PartitionNumber>,
        at: impl Into<StartAt>,
    ) -> Result<(), ConsumeError> {
        let partition = partition.into().0;
        let id = self.assigned_id(topic, partition)?;
        let known = start::find_topic(&self.shared.client, topic).await?;
        if known.id != id.topic {
            return Err(ConsumeError::TopicRecreated { topic: topic.to_owned() });
        }
        let start = StartPoint { topic: known, partition, at: at.into() };
        let position = start::find_position(&self.shared.client, self.shared.config.isolation, start).await?;
        self.before_last_poll.remove(&id);
        self.restart_at(id, position);
        Ok(())
    }

    /// Drops the fetched records and the errors of a partition, and fetches it from `position` on.
    fn restart_at(&mut self, id: TopicPartition, position: Position) {
        self.current.take_if(|current| current.id == id);
        self.shared.lock().seek(id, position);
        // If the topic is gone, the supervisor reports that again.
        self.shared.attention.notify_one();
    }

    /// Pauses an assigned partition: its records are neither fetched nor returned, but it stays assigned. Records that
    /// were fetched already are kept, unless other partitions need their memory.
    pub fn pause(&mut self, topic: &str, partition: impl Into<PartitionNumber>) -> Result<(), ConsumeError> {
        let id = self.assigned_id(topic, partition.into().0)?;
        if let Some(current) = self.current.take_if(|current| current.id == id) {
            self.restart_at(id, current.next);
        }
        self.shared.lock().set_paused(id, true);
        Ok(())
    }

    /// Resumes a paused partition, where it was.
    pub fn resume(&mut self, topic: &str, partition: impl Into<PartitionNumber>) -> Result<(), ConsumeError> {
        let id = self.assigned_id(topic, partition.into().0)?;
        self.shared.lock().set_paused(id, false);
        self.shared.arrived.notify_one();
        Ok(())
    }

    /// Returns the id of an assigned partition.
    fn assigned_id(&self, topic: &str, partition: PartitionId) -> Result<TopicPartition, ConsumeError> {
        let found = self.shared.lock().find(topic, partition).map(|found| found.id);
        found.ok_or_else(|| ConsumeError::NotAssigned { topic: topic.to_owned(), partition })
    }

    /// Returns the position in an assigned partition: where the next record will be looked for. `None` if the partition
    /// is not assigned, or if its start is not known yet.
    ///
    /// An application can store the position and pass it as [`StartAt::Position`] later. The consumer then notices if
    /// the log was truncated in the meantime.
    pub fn position(&self, topic: &str, partition: impl Into<PartitionNumber>) -> Option<Position> {
        let assignment = self.shared.lock();
        let found = assignment.find(topic, partition.into().0).filter(|found| found.unresolved_start.is_none())?;
        Some(self.position_in(found))
    }

    /// Returns the progress in each assigned partition whose start is known, in the order of the ids.
    pub fn progress(&self) -> Vec<PartitionProgress> {
        let describe = |partition: &PartitionFetch| {
            let position = self.position_in(partition);
            let before_poll = self.before_last_poll.get(&partition.id).copied().unwrap_or(position);
            let topic = partition.topic.clone();
            PartitionProgress { topic, id: partition.id, before_poll, position, last_commit: None }
        };
        self.shared.lock().iter().filter(|partition| partition.unresolved_start.is_none()).map(describe).collect()
    }

    fn position_in(&self, partition: &PartitionFetch) -> Position {
        let current = self.current.as_ref().filter(|current| current.id == partition.id);
        current.map_or_else(|| partition.position(), |current| current.next)
    }

    /// Returns the partitions whose fetches are retried without progress, except paused ones that have a leader. Short
    /// stalls are normal, for example during a failover.
    pub fn stalled(&self) -> Vec<StalledPartition> {
        self.shared.lock().stalled().cloned().collect()
    }

    /// Returns records as soon as there are some, `poll_records_max` at most. Returns none if there are none within
    /// `wait`. Decompresses no further batch once it has allocated 16 MiB.
    ///
    /// Fails if a partition can't be read any further. The records before the error are returned first.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, no record and no error is lost.
    pub async fn poll(&mut self, wait: Duration) -> Result<Vec<ConsumerRecord>, ConsumeError> {
        self.poll_at_most(wait, PollLimit::records(self.shared.config.poll_records_max)).await
    }

    /// Does the same as [`poll`](Self::poll), with this limit instead of `poll_records_max`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, no record and no error is lost.
    pub async fn poll_at_most(
        &mut self,
        wait: Duration,
        limit: PollLimit,
    ) -> Result<Vec<ConsumerRecord>, ConsumeError> {
        // An application that polls in a loop must not keep the fetchers from running in a single-threaded runtime.
        consume_budget().await;
        self.poll_until(from_now(wait), limit).await
    }

    /// Waits for records. Each turn of the loop returns or waits, so it can't spin.
    async fn poll_until(&mut self, deadline: Instant, limit: PollLimit) -> Result<Vec<ConsumerRecord>, ConsumeError> {
        self.before_last_poll.clear();
        if !limit.is_reached() {
            self.shared.lock().resume_fetching();
        } else if !self.shared.client.read_memory.has_room() {
            self.release_memory();
        }
        loop {
            self.check_errors()?;
            let PolledRecords { records, lacks_memory, .. } = self.take_records(limit);
            if !records.is_empty() {
                return Ok(records);
            }
            // Reading may have failed just now, for example at a batch that can't be decoded.
            self.check_errors()?;
            if self.shared.lock().evict_paused(&self.shared.config) {
                self.shared.attention.notify_one();
            }
            let woken = async {
                if lacks_memory {
                    self.shared.client.read_memory.wait_until_can_decode().await;
                } else {
                    self.shared.arrived.notified().await;
                }
            };
            // Other readers may take the room first each time, so the deadline is checked even without a wait.
            if timeout_at(deadline, woken).await.is_err() || (lacks_memory && deadline <= Instant::now()) {
                return Ok(Vec::new());
            }
        }
    }

    /// Drops all records, so that other readers can use their memory. They are fetched again when a poll asks for them.
    fn release_memory(&mut self) {
        if let Some(current) = self.current.take() {
            self.restart_at(current.id, current.next);
        }
        self.shared.lock().release_memory();
    }

    /// Fails with the next error that has no records before it.
    fn check_errors(&self) -> Result<(), ConsumeError> {
        if self.shared.runtime_ended.load(Ordering::Acquire) {
            return Err(ConsumeError::RuntimeEnded);
        }
        let current = self.current.as_ref().map(|current| current.id);
        self.shared.lock().take_error(current).map_or(Ok(()), Err)
    }

    /// Adds partitions to the assignment.
    fn add(&mut self, partitions: Vec<(TopicPartition, TopicName, StartAt)>) {
        self.shared.lock().add(partitions, &self.shared.client.image());
        self.shared.attention.notify_one();
    }

    /// Removes a partition from the assignment.
    fn remove(&mut self, id: TopicPartition) {
        self.current.take_if(|current| current.id == id);
        self.shared.lock().remove(id);
    }

    /// Returns all assigned partitions with their positions.
    fn positions(&self) -> Vec<(TopicPartition, TopicName, Position)> {
        let describe = |found: &PartitionFetch| (found.id, found.topic.clone(), self.position_in(found));
        self.shared.lock().iter().map(describe).collect()
    }

    /// Takes records that were fetched, until the limit is reached.
    fn take_records(&mut self, mut limit: PollLimit) -> PolledRecords {
        let mut out = PolledRecords::default();
        while !limit.is_reached() && !out.is_full() {
            if self.current.is_none() {
                let mut assignment = self.shared.lock();
                out.lacks_memory = assignment.next_batch_waits(&self.shared.client.read_memory);
                let batch = if out.lacks_memory { None } else { assignment.take_batch(&self.shared.config) };
                drop(assignment);
                let Some(batch) = batch else { break };
                match CurrentBatch::new(&batch, &self.shared) {
                    Ok(current) => self.current = current,
                    Err(error) => self.on_undecodable_batch(&batch, error),
                }
                if batch.fetched.batch.header().attributes.compression() != Compression::None {
                    out.allocated += self.current.as_ref().map_or(0, |current| current.records.body_bytes());
                }
            }
            let Some(current) = &mut self.current else { continue };
            self.before_last_poll.entry(current.id).or_insert(current.next);
            match current.take_records_into(&mut limit, &mut out) {
                Ok(true) => {}
                Ok(false) => self.current = None,
                Err(error) => {
                    let id = current.id;
                    let at = current.next;
                    self.current = None;
                    self.shared.lock().on_undecodable_batch(id, at, error);
                }
            }
        }
        out
    }

    /// Reports a batch that can't be decoded.
    fn on_undecodable_batch(&self, batch: &NextBatch, error: BatchError) {
        self.shared.lock().on_undecodable_batch(batch.id, batch.fetched.from, error);
    }
}

impl CurrentBatch {
    /// Begins to decode a batch. `None` for a control batch, which has no records for applications.
    fn new(batch: &NextBatch, shared: &ConsumerShared) -> Result<Option<Self>, BatchError> {
        let header = batch.fetched.batch.header();
        if header.attributes.is_control() {
            return Ok(None);
        }
        let records = shared.client.read_memory.decode(&batch.fetched.batch, shared.config.decompressed_bytes_max)?;
        Ok(Some(Self {
            id: batch.id,
            topic: batch.topic.clone(),
            leader_epoch: header.leader_epoch,
            next: batch.fetched.from,
            end: Position { offset: header.next_offset(), leader_epoch: header.leader_epoch },
            records,
            held_back: None,
        }))
    }

    /// Takes records until the limit is reached. Returns false if the batch has no more.
    fn take_records_into(&mut self, limit: &mut PollLimit, out: &mut PolledRecords) -> Result<bool, BatchError> {
        // The batch ends with its last record, so that the position passes the markers behind it.
        while !(limit.is_reached() || out.is_full()) || self.next.offset == self.end.offset {
            let Some(record) = self.next_record()? else {
                self.next = self.end;
                return Ok(false);
            };
            if !limit.admit(&record, out.records.is_empty()) {
                self.held_back = Some(record);
                break;
            }
            self.next = Position { offset: record.offset.next(), leader_epoch: self.leader_epoch };
            out.allocated += record.overhead_bytes();
            out.records.push(record);
        }
        Ok(true)
    }

    /// Returns the next record from the position on.
    fn next_record(&mut self) -> Result<Option<ConsumerRecord>, BatchError> {
        if self.held_back.is_some() {
            return Ok(self.held_back.take());
        }
        let is_due =
            |record: &Result<Record, _>| record.as_ref().map_or(true, |found| found.offset >= self.next.offset);
        Ok(self.records.find(is_due).transpose()?.map(|record| ConsumerRecord {
            topic: self.topic.clone(),
            topic_id: self.id.topic,
            partition: self.id.partition,
            offset: record.offset,
            leader_epoch: self.leader_epoch,
            timestamp: record.timestamp,
            key: record.key,
            value: record.value,
            headers: record.headers,
        }))
    }
}
