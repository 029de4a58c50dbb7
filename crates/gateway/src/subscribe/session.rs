//! The state of a subscribed stream: its credit, its deliveries, and the offsets to commit. It has no clock and no
//! network. It holds no records either: the consumer is polled only for those that can be sent.
//!
//! Invariants:
//! - No offset is committed past a delivered record that the client has not committed.
//! - A commit is confirmed only if all its records are committed.
//! - An offset is committed only to the topic in which it was read.

use std::collections::{BTreeMap, BTreeSet};

use highwater_client::{
    ConsumerRecord, ErrorCode, LeaderEpoch, Offset, OffsetToCommit, PartitionId, PartitionProgress, Position, TopicId,
    TopicName,
};
use highwater_proto::v1;

use crate::error::{invalid, unexpected_credit};
use crate::subscribe::delivered::DeliveredPartition;
use crate::subscribe::owned::{OwnedPartition, Run};
use crate::wire;

/// A partition as the client names it. A member gives up a deleted topic before it gets the successor, so it never has
/// two partitions with one key.
pub(crate) type PartitionKey = (TopicName, PartitionId);

/// A position, with the id of the topic in which it was read.
type TopicPosition = (TopicId, Position);

/// The number of deliveries that are remembered one by one. Older ones are remembered as one.
const DELIVERIES_MAX: u64 = 10_000;
/// The most records in a delivery, if the client states no credit.
const DELIVERY_RECORDS_MAX: u64 = 100;
/// Such a client may have one more uncommitted delivery for each so many prompt commits in a row, up to a maximum.
const PROMPT_COMMITS_PER_DELIVERY: u64 = 4;
const DELIVERIES_AHEAD_MAX: u64 = 20;

#[derive(Default)]
pub(crate) struct SubscriberSession {
    /// `None` if the client states no credit.
    credit: Option<u64>,
    /// The number of commits in a row that have promptly followed the one before.
    prompt_commits: u64,
    /// The number before that of the first delivery.
    base: u64,
    last_delivery: u64,
    owned: BTreeMap<PartitionKey, OwnedPartition>,
    /// Commits for partitions that are not in `owned`. The running poll may have assigned them already.
    named_since_poll: BTreeMap<(TopicId, PartitionId), Position>,
    /// Deliveries with records that can't be committed any more, until the client is told.
    abandoned: BTreeSet<u64>,
    /// The deliveries of each partition. Partitions that are gone stay here, because a commit may still name them.
    delivered: BTreeMap<PartitionKey, DeliveredPartition>,
    last_change: u64,
    /// The last change that the client has released.
    released_change: u64,
    has_lost_partitions: bool,
}

/// A client's commit that the session has taken.
pub(crate) struct Commit {
    pub offsets: Vec<OffsetToCommit>,
    /// Why the commit does not cover all its records, even if `offsets` are committed.
    pub shortfall: Option<v1::Error>,
}

impl SubscriberSession {
    pub fn new(credit: Option<u64>, base: u64) -> Self {
        Self { credit, base, last_delivery: base, ..Self::default() }
    }

    pub fn grant(&mut self, records: u64) -> Result<(), v1::Error> {
        self.credit = Some(self.credit.ok_or_else(unexpected_credit)?.saturating_add(records));
        Ok(())
    }

    /// Returns how many records may be sent now.
    pub fn credit(&self) -> u64 {
        let uncommitted = || self.owned.values().flat_map(|owned| &owned.runs).map(|run| run.records).sum();
        let ahead = (1 + self.prompt_commits / PROMPT_COMMITS_PER_DELIVERY).min(DELIVERIES_AHEAD_MAX);
        let room = || (ahead * DELIVERY_RECORDS_MAX).saturating_sub(uncommitted());
        self.credit.unwrap_or_else(|| room().min(DELIVERY_RECORDS_MAX))
    }

    /// Notes whether a commit has promptly followed the one before. A fast client then need not wait for a round trip
    /// after each delivery, while a slow one has few records that hold up a rebalance.
    pub fn note_pace(&mut self, is_prompt: bool) {
        self.prompt_commits = if is_prompt { self.prompt_commits + 1 } else { 0 };
    }

    /// Returns whether the client has to commit or to give credit.
    pub fn waits_for_client(&self) -> bool {
        self.credit == Some(0) || self.owned.values().any(|owned| !owned.runs.is_empty())
    }

    pub fn topics(&self) -> BTreeSet<TopicName> {
        self.owned.keys().map(|(topic, _)| topic.clone()).collect()
    }

    /// Takes the result of a poll, and the consumer's progress after it. Returns the delivery of the records, if any.
    pub fn on_poll(
        &mut self,
        records: Vec<ConsumerRecord>,
        progress: Vec<PartitionProgress>,
    ) -> Option<v1::SubscribeDelivery> {
        let mut runs = BTreeMap::new();
        for run in records.chunk_by(|one, next| (one.topic_id, one.partition) == (next.topic_id, next.partition)) {
            let last = &run[run.len() - 1];
            let key = (last.topic.clone(), last.partition);
            let delivered = self.delivered.entry(key.clone()).or_insert_with(|| DeliveredPartition::new(last.topic_id));
            run.iter().for_each(|record| delivered.add(record));
            let before = runs.get(&key).map_or(0, |(count, _)| *count);
            runs.insert(key, (before + run.len() as u64, last.offset.next()));
        }
        self.last_delivery += u64::from(!records.is_empty());
        let (delivery, horizon) = (self.last_delivery, self.horizon());
        for progress in progress {
            let key = (progress.topic.clone(), progress.id.partition);
            let run = runs.remove(&key);
            let named = self.named_since_poll.get(&(progress.id.topic, progress.id.partition)).copied();
            let owned = self.owned.entry(key).or_insert_with(|| OwnedPartition::new(&progress, named));
            owned.position = progress.position;
            if let Some((records, end)) = run {
                owned.add_run(Run { delivery, records, start: progress.before_poll, end }, horizon);
            }
        }
        self.named_since_poll.clear();
        debug_assert!(runs.is_empty(), "a consumer returns only records of its partitions");
        self.credit = self.credit.map(|credit| credit.saturating_sub(records.len() as u64));
        let records: Vec<_> = records.into_iter().map(wire::to_read_record).collect();
        (!records.is_empty()).then_some(v1::SubscribeDelivery { delivery_id: delivery, records })
    }

    /// Returns the oldest delivery that a commit can name.
    fn horizon(&self) -> u64 {
        self.last_delivery.saturating_sub(DELIVERIES_MAX)
    }

    /// Notes that the client has processed what the request covers. Fails, and changes nothing, if the request is
    /// invalid. `current_id` returns the id of the topic that has a name now.
    pub fn begin_commit(
        &mut self,
        request: &v1::SubscribeCommit,
        current_id: impl Fn(&str) -> Option<TopicId>,
    ) -> Result<Commit, v1::Error> {
        let delivery = request.up_to_delivery;
        if delivery != 0 || request.offsets.is_empty() {
            self.check_delivery(delivery)?;
        }
        let mut named = BTreeMap::new();
        for offset in &request.offsets {
            let topic = TopicName::new(&offset.topic).map_err(|error| invalid(error.to_string()))?;
            let key = (topic, PartitionId::new(offset.partition));
            let position = self.resolve(&key, offset, current_id(&offset.topic))?;
            named.insert(key, (position, offset.metadata.clone()));
        }
        self.owned.values_mut().for_each(|owned| owned.process_up_to_delivery(delivery));
        let mut offsets = Vec::new();
        let is_abandoned = self.abandoned.first().is_some_and(|first| *first <= delivery);
        self.abandoned = self.abandoned.split_off(&(delivery + 1));
        for (key, ((topic_id, position), metadata)) in named {
            match self.owned.get_mut(&key).filter(|owned| owned.topic_id == topic_id) {
                Some(owned) => owned.process_up_to(position, metadata),
                None => {
                    offsets.push(to_commit(&key, (topic_id, position), metadata));
                    self.named_since_poll.insert((topic_id, key.1), position);
                }
            }
        }
        offsets.extend(self.take_due());
        let message = "this member has lost the partitions of some of these records; the next owner gets them again";
        Ok(Commit { offsets, shortfall: is_abandoned.then(|| v1::Error::new(ErrorCode::UnknownMemberId, message)) })
    }

    /// Fails unless the member has had the partitions of a commit's records ever since their delivery. Another member
    /// may otherwise have stored their output.
    pub fn check_transaction(&self, request: &v1::SubscribeCommit) -> Result<(), v1::Error> {
        self.check_membership()?;
        if self.abandoned.first().is_some_and(|first| *first <= request.up_to_delivery) {
            return Err(lost_partitions());
        }
        let is_new = |run: &Run| run.delivery <= request.up_to_delivery;
        if request.offsets.is_empty() && !self.owned.values().filter_map(|owned| owned.runs.front()).any(is_new) {
            return Err(invalid("the transaction covers no delivery that is uncommitted; never send one again"));
        }
        for named in &request.offsets {
            let topic = TopicName::new(&named.topic).map_err(|error| invalid(error.to_string()))?;
            let key = (topic, PartitionId::new(named.partition));
            let undelivered = || {
                let at = format!("offset {} of {}-{}", named.offset.saturating_sub(1), key.0, key.1);
                invalid(format!("a transaction can't commit {at}, which this stream has not delivered"))
            };
            let delivered = self.delivered.get(&key).ok_or_else(undelivered)?;
            let topic_id = wire::parse_topic_id(&named.topic_id)?.unwrap_or(delivered.topic_id);
            let owned = self.owned.get(&key).filter(|owned| owned.topic_id == topic_id);
            // A client that has released the revocation has dropped the records from before it.
            let owned =
                owned.filter(|_| delivered.interrupted_by <= self.released_change).ok_or_else(lost_partitions)?;
            if named.offset > owned.position.offset.get() {
                return Err(undelivered());
            }
            if owned.processed().is_some_and(|processed| named.offset < processed.get()) {
                return Err(invalid(format!(
                    "a transaction can't move back in {}-{}, as output would repeat",
                    key.0, key.1
                )));
            }
        }
        Ok(())
    }

    pub fn has_due_offsets(&self) -> bool {
        self.owned.values().any(|owned| owned.due().is_some())
    }

    /// Returns the offsets that are not committed yet. They stay due until [`Self::on_committed`].
    pub fn take_due(&mut self) -> Vec<OffsetToCommit> {
        let take = |(key, owned): (&PartitionKey, &mut OwnedPartition)| {
            let position = owned.due()?;
            owned.committed = None;
            Some(to_commit(key, (owned.topic_id, position), owned.metadata.clone()))
        };
        self.owned.iter_mut().filter_map(take).collect()
    }

    /// Finds the topic id and the leader epoch of an offset that the client names.
    fn resolve(
        &self,
        key: &PartitionKey,
        named: &v1::SubscribeOffset,
        current: Option<TopicId>,
    ) -> Result<TopicPosition, v1::Error> {
        if named.offset < 0 {
            return Err(invalid(format!("{} is not an offset; they are numbered from 0", named.offset)));
        }
        let offset = Offset::new(named.offset);
        let stated = wire::parse_topic_id(&named.topic_id)?;
        // Without a topic id, the leader epoch may be that of another topic with the same name.
        let epoch = stated.and(named.leader_epoch).map(LeaderEpoch::new);
        let unknown = |why: &str| {
            v1::Error::new(ErrorCode::UnknownTopic, format!("offset {offset} of {}-{} {why}", key.0, key.1))
        };
        let Some(delivered) = self.delivered.get(key).filter(|known| stated.is_none_or(|id| id == known.topic_id))
        else {
            // The client's permission was checked for the name, so the id has to belong to that name.
            let id = current.filter(|current| stated.is_none_or(|id| id == *current));
            let id = id.ok_or_else(|| unknown("belongs to a topic that does not exist, or was deleted"))?;
            return Ok((id, Position { offset, leader_epoch: epoch.unwrap_or(LeaderEpoch::NONE) }));
        };
        if stated.is_none() && delivered.is_ambiguous(offset, self.released_change) {
            return Err(unknown("may belong to a deleted topic of that name; state the topic_id, or subscribe again"));
        }
        Ok((
            delivered.topic_id,
            Position { offset, leader_epoch: epoch.unwrap_or_else(|| delivered.epoch_before(offset)) },
        ))
    }

    pub fn on_committed(&mut self, offsets: &[OffsetToCommit]) {
        for offset in offsets {
            let key = (TopicName::new(&offset.topic).expect("the name was a topic's"), offset.partition);
            if let Some(owned) = self.owned.get_mut(&key).filter(|owned| owned.topic_id == offset.topic_id) {
                owned.committed = Some(offset.position.offset);
            }
        }
    }

    fn check_delivery(&self, delivery: u64) -> Result<(), v1::Error> {
        if delivery <= self.base || delivery > self.last_delivery {
            return Err(invalid(format!(
                "up_to_delivery is {delivery}, and this stream has sent no delivery with that id"
            )));
        }
        if delivery < self.horizon() {
            let message = format!("delivery {delivery} is older than the last {DELIVERIES_MAX}");
            return Err(invalid(message + "; commit a later one, or by offsets"));
        }
        Ok(())
    }

    /// Returns the number of the next change of the assignment.
    pub fn next_change(&mut self) -> u64 {
        self.last_change += 1;
        self.last_change
    }

    /// Returns whether these partitions have delivered records that the client has not committed.
    pub fn has_uncommitted(&self, partitions: &[PartitionKey]) -> bool {
        partitions.iter().filter_map(|key| self.owned.get(key)).any(|owned| !owned.runs.is_empty())
    }

    /// Notes that the client releases the partitions of a revocation. A revocation that is over is not an error,
    /// because it may have ended a moment ago.
    pub fn release(&mut self, change_id: u64) -> Result<(), v1::Error> {
        if change_id == 0 || change_id > self.last_change {
            return Err(invalid(format!("there was no change {change_id}")));
        }
        self.released_change = self.released_change.max(change_id);
        Ok(())
    }

    /// Returns whether the client is done with the partitions that this change revokes.
    pub fn is_released(&self, change_id: u64, partitions: &[PartitionKey]) -> bool {
        self.released_change >= change_id || !self.has_uncommitted(partitions)
    }

    /// Forgets partitions that other members may have already.
    pub fn lose(&mut self, partitions: &[PartitionKey]) {
        self.has_lost_partitions = true;
        self.remove(partitions);
    }

    /// Fails once the member has lost partitions. It must not join again by itself: its client may have replaced it,
    /// and it would take partitions that nobody reads.
    pub fn check_membership(&self) -> Result<(), v1::Error> {
        if self.has_lost_partitions { Err(lost_partitions()) } else { Ok(()) }
    }

    /// Forgets the partitions that the last change has taken away.
    pub fn remove(&mut self, partitions: &[PartitionKey]) {
        for key in partitions {
            let Some(owned) = self.owned.remove(key).filter(|owned| !owned.runs.is_empty()) else { continue };
            self.abandoned.extend(owned.runs.iter().map(|run| run.delivery));
            self.delivered.entry(key.clone()).and_modify(|delivered| delivered.interrupted_by = self.last_change);
        }
        let horizon = self.horizon();
        while self.abandoned.iter().nth(1).is_some_and(|second| *second <= horizon) {
            self.abandoned.pop_first();
        }
    }
}

/// Returns the error that ends the stream of a member whose partitions may have another owner.
pub(super) fn lost_partitions() -> v1::Error {
    let message = "this member has lost its partitions, because it has timed out or was replaced; subscribe again";
    v1::Error { outcome_unknown: false, ..v1::Error::new(ErrorCode::Unavailable, message) }
}

fn to_commit(
    (topic, partition): &PartitionKey,
    (topic_id, position): TopicPosition,
    metadata: String,
) -> OffsetToCommit {
    OffsetToCommit { topic: topic.to_string(), topic_id, partition: *partition, position, metadata }
}
