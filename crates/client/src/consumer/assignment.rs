//! The partitions that are read, and their state. Plain data under one lock.
//!
//! Invariants:
//! - `ready` has each partition with batches to return exactly once, unless it is paused.
//! - `buffered_bytes` is the sum over all partitions.
//! - A response counts only if its token is still the partition's token.

mod failures;
mod memory;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_env::Entropy;
use highwater_limits::Backoff;
use highwater_types::{BrokerId, LeaderEpoch, Offset, TopicId, TopicName, TopicPartition};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::ConsumeError;
use crate::consumer::aborted::AbortedTransactions;
use crate::consumer::partition::{AddedBatches, FetchedBatch, PartitionFetch};
use crate::consumer::{ConsumerConfig, DeletedOffsets, Position, StalledPartition, StartAt};
use crate::metadata::{ClusterMetadata, TopicMetadata};

/// A partition is fetched from the replica that its leader has named for this long. The leader is then asked again
/// which replica is best.
const PREFERRED_REPLICA_TIME: Duration = Duration::from_secs(300);
/// After a replica has failed, the partition is fetched from its leader for this long.
const LEADER_TIME_AFTER_FAILURE: Duration = Duration::from_secs(30);

/// A partition fails after so many corrupt responses in a row. Fewer may be due to the network, or to corruption that
/// the broker repairs.
const CORRUPT_RESPONSES_MAX: u32 = 3;

#[derive(Default)]
pub(crate) struct Assignment {
    /// The partitions by id.
    partitions: BTreeMap<TopicPartition, PartitionFetch>,
    pub brokers: BTreeMap<BrokerId, BrokerFetch>,
    /// Partitions with batches to return, in the order of their turns.
    ready: VecDeque<TopicPartition>,
    /// Errors that were not returned yet, with their partitions.
    errors: VecDeque<(TopicPartition, ConsumeError)>,
    /// The deleted offsets that the application has not taken yet.
    pub deleted: BTreeMap<TopicPartition, DeletedOffsets>,
    /// Partitions whose next position has to be looked up.
    lookups: Vec<PositionLookup>,
    buffered_bytes: usize,
    /// The partition that waits for the memory of the client's readers.
    memory_wait: Option<(TopicPartition, StalledPartition)>,
    /// True while nothing is fetched, because that memory was short and the application takes no records.
    is_idle: bool,
    /// The last token that was given out.
    tokens: u64,
    /// The number of batches that were returned.
    turns: u64,
    /// Topics that are read as a whole, with the number of partitions that were added already.
    whole_topics: Vec<(TopicId, TopicName, usize)>,
}

/// The fetcher of one broker.
#[derive(Default)]
pub(crate) struct BrokerFetch {
    pub wake: Arc<Notify>,
    pub fetcher_runs: bool,
}

/// A partition in a fetch request.
pub(crate) struct RequestedPartition {
    pub id: TopicPartition,
    pub token: u64,
    pub next: Position,
    pub epoch: LeaderEpoch,
    /// The broker that got the request.
    pub broker: BrokerId,
    /// True if the broker must respond with records, and not name another replica.
    pub no_redirect: bool,
}

/// The place at which a partition goes on.
#[derive(Clone, Copy)]
pub(crate) enum LookupTarget {
    Start(StartAt),
    /// The first record that is not older than this.
    Age(Duration),
}

/// A partition whose position is not known yet, or was not in the log.
pub(crate) struct PositionLookup {
    pub id: TopicPartition,
    pub topic: TopicName,
    pub target: LookupTarget,
    token: u64,
}

impl PositionLookup {
    /// Stops the partition's fetches until its position is known.
    fn begin(partition: &mut PartitionFetch, target: LookupTarget) -> Self {
        partition.in_flight = true;
        Self { id: partition.id, topic: partition.topic.clone(), target, token: partition.token }
    }
}

/// The next batch to return records from.
pub(crate) struct NextBatch {
    pub id: TopicPartition,
    pub topic: TopicName,
    pub fetched: FetchedBatch,
}

impl Assignment {
    /// Reads exactly these partitions from now on.
    pub fn replace(&mut self, partitions: Vec<(TopicPartition, TopicName, StartAt)>, image: &ClusterMetadata) {
        self.partitions.clear();
        self.ready.clear();
        self.errors.clear();
        self.buffered_bytes = 0;
        self.whole_topics.clear();
        self.add(partitions, image);
    }

    /// Adds future partitions of this topic as they appear, to be read from their beginning.
    pub fn follow_topic(&mut self, topic: &TopicMetadata) {
        self.whole_topics.push((topic.id, topic.name.clone(), topic.partitions.len()));
    }

    /// Reads these partitions in addition. A start that is not a position is looked up once there is a leader.
    pub fn add(&mut self, partitions: Vec<(TopicPartition, TopicName, StartAt)>, image: &ClusterMetadata) {
        for (id, topic, start) in partitions {
            self.tokens += 1;
            let backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
            let (next, unresolved_start) = match start {
                StartAt::Position(next) => (next, None),
                other => (Position { offset: Offset::ZERO, leader_epoch: LeaderEpoch::NONE }, Some(other)),
            };
            let partition = PartitionFetch::new(id, topic, next, self.tokens, backoff);
            self.partitions.insert(id, PartitionFetch { unresolved_start, ..partition });
        }
        self.refresh(image);
    }

    /// Stops reading this partition.
    pub fn remove(&mut self, id: TopicPartition) {
        if let Some(gone) = self.partitions.remove(&id) {
            self.buffered_bytes -= gone.buffered_bytes;
        }
        self.ready.retain(|ready| *ready != id);
        self.errors.retain(|(failed, _)| *failed != id);
        self.brokers.values().for_each(|broker| broker.wake.notify_one());
    }

    pub fn get(&self, id: TopicPartition) -> Option<&PartitionFetch> {
        self.partitions.get(&id)
    }

    /// Drops the batches of paused partitions if they keep other partitions from being fetched. Returns whether it did.
    pub fn evict_paused(&mut self, config: &ConsumerConfig) -> bool {
        if self.buffered_bytes < config.prefetch_bytes
            || self.iter().all(|partition| partition.paused || partition.failed)
        {
            return false;
        }
        let paused = self.iter().filter(|partition| partition.paused && !partition.buffered.is_empty());
        let positions: Vec<_> = paused.map(|partition| (partition.id, partition.position())).collect();
        for (id, position) in &positions {
            self.seek(*id, *position);
        }
        !positions.is_empty()
    }

    pub fn set_paused(&mut self, id: TopicPartition, paused: bool) {
        let Some(partition) = self.partitions.get_mut(&id).filter(|partition| partition.paused != paused) else {
            return;
        };
        partition.paused = paused;
        self.ready.retain(|ready| *ready != id);
        if !paused && !partition.buffered.is_empty() {
            self.add_ready(id);
        }
        self.wake_source(id);
    }

    /// Queues a partition before those that were served since its last turn.
    fn add_ready(&mut self, id: TopicPartition) {
        let last_turn = |id: &TopicPartition| self.partitions[id].last_turn;
        let index = self.ready.partition_point(|other| last_turn(other) <= last_turn(&id));
        self.ready.insert(index, id);
    }

    pub fn find(&self, topic: &str, partition: highwater_types::PartitionId) -> Option<&PartitionFetch> {
        self.partitions.values().find(|p| p.id.partition == partition && p.topic.as_str() == topic)
    }

    pub fn iter(&self) -> impl Iterator<Item = &PartitionFetch> {
        self.partitions.values()
    }

    pub fn seek(&mut self, id: TopicPartition, next: Position) {
        self.tokens += 1;
        let Some(partition) = self.partitions.get_mut(&id) else { return };
        self.buffered_bytes -= partition.restart_at(next, self.tokens);
        self.ready.retain(|ready| *ready != id);
        self.errors.retain(|(failed, _)| *failed != id);
        // The fetchers of all brokers may have waited for the memory that is free now.
        self.brokers.values().for_each(|broker| broker.wake.notify_one());
    }

    /// Applies new metadata: adds new partitions of topics that are read as a whole, moves partitions to their new
    /// leaders, and reports partitions whose topic is gone.
    pub fn refresh(&mut self, image: &ClusterMetadata) {
        let mut new = Vec::new();
        for (id, name, known) in &mut self.whole_topics {
            let Some(topic) = image.topic(name.as_str()).filter(|topic| topic.id == *id) else { continue };
            let start = Position { offset: Offset::ZERO, leader_epoch: LeaderEpoch::NONE };
            let added = topic.partitions.iter().skip(*known);
            new.extend(added.map(|p| (TopicPartition::new(*id, p.id), name.clone(), start.into())));
            *known = topic.partitions.len().max(*known);
        }
        if !new.is_empty() {
            return self.add(new, image);
        }
        let mut gone = Vec::new();
        for (id, partition) in &mut self.partitions {
            let topic = image.topic(partition.topic.as_str());
            let known = topic.filter(|topic| topic.id == id.topic).and_then(|topic| topic.partition(id.partition));
            if known.is_none() {
                gone.push((*id, partition.topic.to_string(), topic.is_some_and(|topic| topic.id != id.topic)));
            }
            let (leader, epoch) = known.map_or((None, LeaderEpoch::NONE), |known| (known.leader, known.leader_epoch));
            if partition.leader == leader && partition.epoch == epoch {
                continue;
            }
            // Responses from the old leader are ignored from now on.
            self.tokens += 1;
            partition.token = self.tokens;
            partition.in_flight = false;
            partition.retry_at = None;
            partition.leader = leader;
            partition.epoch = epoch;
            partition.preferred = None;
            partition.leader_until = None;
            partition.clear_stall();
            if let Some(leader) = leader {
                self.brokers.entry(leader).or_default().wake.notify_one();
            }
        }
        for (id, topic, is_recreated) in gone {
            if is_recreated {
                self.fail_partition(id, |_| ConsumeError::TopicRecreated { topic });
            } else {
                let message = format!("the topic {topic:?} was deleted, or this user may no longer see it");
                self.on_access_lost(id, ConsumeError::UnknownTopic { message, topic });
            }
        }
    }

    /// Returns the partitions to fetch from `broker` now, and when there will be more.
    pub fn take_due(
        &mut self,
        broker: BrokerId,
        now: Instant,
        config: &ConsumerConfig,
    ) -> (Vec<RequestedPartition>, Option<Instant>) {
        let mut asked = Vec::new();
        let mut next = None::<Instant>;
        if self.is_idle || self.buffered_bytes >= config.prefetch_bytes {
            return (asked, next);
        }
        let mut leaders_to_wake = BTreeSet::new();
        for partition in self.partitions.values_mut().filter(|partition| partition.fetch_source() == Some(broker)) {
            let full = partition.buffered_bytes >= config.partition_bytes_max as usize;
            if partition.in_flight || partition.failed || partition.paused || full {
                continue;
            }
            if let Some(at) = partition.retry_at.filter(|at| *at > now) {
                next = Some(next.map_or(at, |next| next.min(at)));
                continue;
            }
            partition.retry_at = None;
            if partition.preferred.is_some_and(|(_, until)| until <= now) {
                partition.preferred = None;
                if partition.leader != Some(broker) {
                    leaders_to_wake.extend(partition.leader);
                    continue;
                }
            }
            partition.leader_until.take_if(|until| *until <= now);
            partition.in_flight = true;
            if let Some(target) = partition.unresolved_start.map(LookupTarget::Start) {
                self.lookups.push(PositionLookup::begin(partition, target));
                continue;
            }
            asked.push(RequestedPartition {
                id: partition.id,
                token: partition.token,
                next: partition.next,
                epoch: partition.epoch,
                broker,
                no_redirect: partition.leader_until.is_some(),
            });
        }
        leaders_to_wake
            .iter()
            .filter_map(|leader| self.brokers.get(leader))
            .for_each(|leader| leader.wake.notify_one());
        // A broker fills its response in the order of the request, so a fixed order would starve the last partitions
        // (KIP-74).
        asked.sort_by_cached_key(|asked| {
            let partition = &self.partitions[&asked.id];
            (partition.buffered_bytes, partition.last_turn)
        });
        (asked, next)
    }

    /// Handles a leader's response that another replica is better to fetch from.
    pub fn set_preferred_replica(&mut self, asked: &RequestedPartition, replica: BrokerId, now: Instant) {
        let Some(partition) = self.partitions.get_mut(&asked.id).filter(|p| p.token == asked.token) else { return };
        if partition.leader == Some(asked.broker) && replica != asked.broker {
            tracing::debug!(topic = %partition.topic, partition = %partition.id.partition, %replica,
                "fetching from the replica that the leader has named");
            partition.preferred = Some((replica, now + PREFERRED_REPLICA_TIME));
            self.brokers.entry(replica).or_default().wake.notify_one();
        }
    }

    /// After an error of a replica that is not the leader, returns to the leader, which knows what is in the log.
    /// Returns false if the leader itself was asked.
    pub fn return_to_leader(&mut self, asked: &RequestedPartition, now: Instant) -> bool {
        let Some(partition) = self.partitions.get_mut(&asked.id).filter(|p| p.token == asked.token) else {
            return false;
        };
        if partition.leader == Some(asked.broker) {
            return false;
        }
        partition.preferred = None;
        partition.leader_until = Some(now + LEADER_TIME_AFTER_FAILURE);
        partition.retry_at = None;
        self.wake_source(asked.id);
        true
    }

    /// Ends a request: its partitions can be fetched again. `retry_at` is set if the request failed.
    pub fn on_request_end(&mut self, asked: &[RequestedPartition], retry_at: Option<Instant>) {
        for entry in asked {
            if let Some(partition) = self.partitions.get_mut(&entry.id)
                && partition.token == entry.token
            {
                partition.in_flight = false;
                partition.retry_at = retry_at.or(partition.retry_at);
            }
        }
    }

    /// Adds the records of a response. Returns whether there is something new to return or to report.
    pub fn add_batches(
        &mut self,
        asked: &RequestedPartition,
        records: Bytes,
        aborted: AbortedTransactions,
        now: Instant,
        entropy: &dyn Entropy,
    ) -> bool {
        let Some(partition) = self.partitions.get_mut(&asked.id).filter(|p| p.token == asked.token && !p.failed) else {
            return false;
        };
        let was_empty = partition.buffered.is_empty();
        let AddedBatches { bytes: taken, advanced, error } = partition.add_batches(records, aborted);
        self.buffered_bytes += taken;
        if advanced {
            partition.on_fetch_success();
            partition.corrupt_responses = 0;
            partition.backoff.reset();
        }
        if taken > 0 && was_empty && !partition.paused {
            self.add_ready(asked.id);
        }
        if let Some(source) = error {
            if self.return_to_leader(asked, now) {
                return taken > 0;
            }
            let Some(partition) = self.partitions.get_mut(&asked.id) else { return taken > 0 };
            partition.corrupt_responses += 1;
            if partition.corrupt_responses >= CORRUPT_RESPONSES_MAX {
                self.fail_corrupt(asked.id, source);
                return true;
            }
            partition.retry_at = Some(now + partition.backoff.next(entropy));
        }
        taken > 0
    }

    /// Takes the next batch to return records from. Partitions take turns.
    pub fn take_batch(&mut self, config: &ConsumerConfig) -> Option<NextBatch> {
        let id = self.ready.pop_front()?;
        let partition = self.partitions.get_mut(&id)?;
        let fetched = partition.buffered.pop_front()?;
        self.turns += 1;
        partition.last_turn = self.turns;
        let bytes = fetched.batch.bytes().len();
        let was_full = partition.buffered_bytes >= config.partition_bytes_max as usize;
        partition.buffered_bytes -= bytes;
        let has_room = partition.buffered_bytes < config.partition_bytes_max as usize;
        let taken = NextBatch { id, topic: partition.topic.clone(), fetched };
        if !partition.buffered.is_empty() {
            self.ready.push_back(id);
        }
        let all_were_full = self.buffered_bytes >= config.prefetch_bytes;
        self.buffered_bytes -= bytes;
        if all_were_full && self.buffered_bytes < config.prefetch_bytes {
            self.brokers.values().for_each(|broker| broker.wake.notify_one());
        } else if was_full && has_room {
            self.wake_source(id);
        }
        Some(taken)
    }

    /// Returns whether fetches of the partition have failed so often that the metadata may name the wrong leader.
    pub fn suggests_stale_metadata(&self, id: TopicPartition) -> bool {
        self.partitions.get(&id).is_some_and(|partition| partition.backoff.suggests_stale_metadata())
    }

    /// Wakes the fetcher that reads the partition.
    fn wake_source(&self, id: TopicPartition) {
        let source = self.partitions.get(&id).and_then(PartitionFetch::fetch_source);
        if let Some(broker) = source.and_then(|source| self.brokers.get(&source)) {
            broker.wake.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::PartitionId;

    use super::*;

    /// Returns a partition that broker 1 leads.
    fn partition(number: u32) -> PartitionFetch {
        let id = TopicPartition::new(TopicId::from_u128(1), PartitionId::new(number));
        let next = Position { offset: Offset::ZERO, leader_epoch: LeaderEpoch::NONE };
        let backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(1));
        PartitionFetch {
            leader: Some(BrokerId::new(1)),
            ..PartitionFetch::new(id, TopicName::new("t").unwrap(), next, 1, backoff)
        }
    }

    fn assignment_of<const N: usize>(partitions: [PartitionFetch; N]) -> Assignment {
        Assignment { partitions: partitions.map(|partition| (partition.id, partition)).into(), ..Assignment::default() }
    }

    #[test]
    fn a_fetch_begins_with_the_partitions_that_have_waited_longest_for_records() {
        let mut assignment = assignment_of([
            PartitionFetch { buffered_bytes: 1, ..partition(0) },
            PartitionFetch { last_turn: 1, ..partition(1) },
            partition(2),
        ]);
        let (asked, _) = assignment.take_due(BrokerId::new(1), Instant::now(), &ConsumerConfig::default());
        assert!(asked.iter().map(|asked| asked.id.partition.get()).eq([2, 1, 0]));
    }

    #[test]
    fn the_leader_is_asked_which_replica_is_best_again_after_five_minutes_and_after_a_failure() {
        let leader = BrokerId::new(1);
        let replica = BrokerId::new(2);
        let config = ConsumerConfig::default();
        let mut assignment = assignment_of([partition(0)]);
        let fetch_once = |assignment: &mut Assignment, broker, now| {
            let (asked, _) = assignment.take_due(broker, now, &config);
            assignment.on_request_end(&asked, None);
            asked.into_iter().next()
        };
        let now = Instant::now();
        let asked = fetch_once(&mut assignment, leader, now).unwrap();
        assignment.set_preferred_replica(&asked, replica, now);
        assert!(fetch_once(&mut assignment, leader, now).is_none());
        let asked = fetch_once(&mut assignment, replica, now).unwrap();
        // Only the leader can name another replica.
        assignment.set_preferred_replica(&asked, BrokerId::new(3), now);
        let later = now + PREFERRED_REPLICA_TIME;
        assert!(fetch_once(&mut assignment, replica, later).is_none());
        let asked = fetch_once(&mut assignment, leader, later).unwrap();
        assert!(!asked.no_redirect);
        // After the replica has failed, the leader is asked for records for a while.
        assignment.set_preferred_replica(&asked, replica, later);
        let asked = fetch_once(&mut assignment, replica, later).unwrap();
        assert!(assignment.return_to_leader(&asked, later));
        assert!(fetch_once(&mut assignment, leader, later).unwrap().no_redirect);
        assert!(!fetch_once(&mut assignment, leader, later + LEADER_TIME_AFTER_FAILURE).unwrap().no_redirect);
    }
}
