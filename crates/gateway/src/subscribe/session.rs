//! The state of a subscribed stream: records that wait for credit, records that were sent, and offsets to commit. It
//! has no clock and no network.
//!
//! Invariants:
//! - No record is sent without credit.
//! - No record of a partition is sent after its revocation has begun.
//! - A commit up to a delivery never covers records that were sent after that delivery.
//! - A position is forgotten only when it is committed, or when its partition is gone.
//! - An offset is committed only to the topic in which it was read.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use highwater_client::{
    ConsumerRecord, ErrorCode, LeaderEpoch, Offset, OffsetToCommit, PartitionId, Position, TopicId, TopicName,
};
use highwater_proto::v1;

use crate::error::invalid;
use crate::subscribe::delivered::DeliveredPartition;
use crate::wire;

/// A partition as the client names it. A member gives up a deleted topic before it gets the successor, so it never has
/// two partitions with one key.
pub(crate) type PartitionKey = (TopicName, PartitionId);

/// A position, with the id of the topic in which it was read.
type TopicPosition = (TopicId, Position);

/// The number of deliveries that are remembered one by one. Older ones are remembered as one.
const DELIVERIES_MAX: usize = 10_000;

#[derive(Default)]
pub(crate) struct SubscriberSession {
    credit: u64,
    /// Records that were read, and not sent yet.
    pending: VecDeque<ConsumerRecord>,
    last_delivery: u64,
    /// Deliveries that were sent and not committed, oldest first. Each has the position after its last record of each
    /// partition.
    sent: VecDeque<(u64, Vec<(PartitionKey, TopicPosition)>)>,
    /// Positions of deliveries up to `older_delivery`.
    older: BTreeMap<PartitionKey, TopicPosition>,
    older_delivery: u64,
    /// The deliveries of each partition. Partitions that are gone stay here, because a commit may still name them.
    delivered: BTreeMap<PartitionKey, DeliveredPartition>,
    last_change: u64,
    /// The last revocation, if it needs a release. Otherwise 0.
    awaited_change: u64,
    /// The last change that the client has released.
    released_change: u64,
}

impl SubscriberSession {
    pub fn grant(&mut self, records: u64) {
        self.credit = self.credit.saturating_add(records);
    }

    /// Adds records that were read. They wait for credit.
    pub fn add_records(&mut self, records: Vec<ConsumerRecord>) {
        self.pending.extend(records);
    }

    /// Returns whether there are records that were not sent yet.
    pub fn is_waiting(&self) -> bool {
        !self.pending.is_empty()
    }

    pub fn can_deliver(&self) -> bool {
        self.credit > 0 && self.is_waiting()
    }

    /// Creates a delivery of about `bytes_max` bytes, as far as the credit goes. `None` if there is nothing to send.
    pub fn deliver(&mut self, bytes_max: usize) -> Option<v1::SubscribeDelivery> {
        let mut records = Vec::new();
        let mut positions: BTreeMap<PartitionKey, TopicPosition> = BTreeMap::new();
        let mut bytes = 0;
        while self.credit > 0 && bytes < bytes_max {
            let Some(record) = self.pending.pop_front() else { break };
            let position = Position { offset: record.offset.next(), leader_epoch: record.leader_epoch };
            let key = (record.topic.clone(), record.partition);
            self.delivered.entry(key.clone()).or_insert_with(|| DeliveredPartition::new(record.topic_id)).add(&record);
            positions.insert(key, (record.topic_id, position));
            let record = wire::to_read_record(record);
            bytes += wire::size_of_record(&record);
            records.push(record);
            self.credit -= 1;
        }
        if records.is_empty() {
            return None;
        }
        self.last_delivery += 1;
        self.sent.push_back((self.last_delivery, positions.into_iter().collect()));
        if self.sent.len() > DELIVERIES_MAX
            && let Some((id, positions)) = self.sent.pop_front()
        {
            self.older_delivery = id;
            self.older.extend(positions);
        }
        Some(v1::SubscribeDelivery { delivery_id: self.last_delivery, records })
    }

    /// Returns the offsets to commit for this request. An empty list is a success. `current_id` returns the id of the
    /// topic that has a name now.
    pub fn offsets_for(
        &self,
        request: &v1::SubscribeCommit,
        current_id: impl Fn(&str) -> Option<TopicId>,
    ) -> Result<Vec<OffsetToCommit>, v1::Error> {
        let mut out = BTreeMap::new();
        for (key, position) in self.positions_up_to(request.up_to_delivery)? {
            out.insert(key.clone(), to_commit(key, position, String::new()));
        }
        for named in &request.offsets {
            let topic = TopicName::new(&named.topic).map_err(|error| invalid(error.to_string()))?;
            let key = (topic, PartitionId::new(named.partition));
            let position = self.resolve(&key, named, current_id(&named.topic))?;
            out.insert(key.clone(), to_commit(key, position, named.metadata.clone()));
        }
        Ok(out.into_values().collect())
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

    /// Forgets the positions that a successful commit has covered. `offsets` are the result of [`Self::offsets_for`].
    pub fn on_committed(&mut self, request: &v1::SubscribeCommit, offsets: &[OffsetToCommit]) {
        if request.up_to_delivery >= self.older_delivery {
            self.older.clear();
        }
        while self.sent.pop_front_if(|(id, _)| *id <= request.up_to_delivery).is_some() {}
        if !request.offsets.is_empty() {
            let committed: BTreeMap<_, _> =
                offsets.iter().map(|offset| ((offset.topic_id, offset.partition), offset.position.offset)).collect();
            self.forget(|(_, partition), (topic, at)| {
                committed.get(&(*topic, *partition)).is_some_and(|end| at.offset <= *end)
            });
        }
    }

    fn positions_up_to(&self, delivery: u64) -> Result<BTreeMap<PartitionKey, TopicPosition>, v1::Error> {
        let last = self.last_delivery;
        if delivery == 0 {
            return Ok(BTreeMap::new());
        }
        if delivery > last {
            return Err(invalid(format!("delivery {delivery} was not sent yet; the last one is {last}")));
        }
        if delivery < self.older_delivery {
            let message = format!("delivery {delivery} is too long ago, before the last {DELIVERIES_MAX}");
            return Err(invalid(message + "; commit a later one, or by offsets"));
        }
        let mut positions = self.older.clone();
        positions.extend(self.sent.iter().take_while(|(id, _)| *id <= delivery).flat_map(|(_, sent)| sent).cloned());
        Ok(positions)
    }

    /// Returns those of these partitions that have delivered records which are not committed.
    fn uncommitted_among(&self, partitions: &BTreeSet<PartitionKey>) -> BTreeSet<PartitionKey> {
        let sent = self.sent.iter().flat_map(|(_, sent)| sent).map(|(key, _)| key);
        sent.chain(self.older.keys()).filter(|key| partitions.contains(*key)).cloned().collect()
    }

    fn forget(&mut self, is_done: impl Fn(&PartitionKey, &TopicPosition) -> bool) {
        self.older.retain(|of, at| !is_done(of, at));
        for (_, sent) in &mut self.sent {
            sent.retain(|(of, at)| !is_done(of, at));
        }
        // Deliveries without positions stay, because clients refer to them by number.
    }

    /// The number of the next change of the assignment, if the client does not have to release anything.
    pub fn next_change(&mut self) -> u64 {
        self.last_change += 1;
        self.last_change
    }

    /// Begins to revoke partitions: no more of their records are sent. Returns the number of the change, and whether
    /// the client has records of these partitions that it may want to commit.
    pub fn begin_revocation(&mut self, partitions: &[PartitionKey]) -> (u64, bool) {
        let partitions: BTreeSet<PartitionKey> = partitions.iter().cloned().collect();
        self.drop_pending(&partitions);
        let awaits = !self.uncommitted_among(&partitions).is_empty();
        let change_id = self.next_change();
        self.awaited_change = if awaits { change_id } else { 0 };
        (change_id, awaits)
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

    pub fn is_released(&self) -> bool {
        self.released_change >= self.awaited_change
    }

    /// Forgets the partitions that the last change has taken away. Commits by delivery do not cover them any more.
    pub fn remove(&mut self, partitions: &[PartitionKey]) {
        let partitions: BTreeSet<PartitionKey> = partitions.iter().cloned().collect();
        self.drop_pending(&partitions);
        for key in self.uncommitted_among(&partitions) {
            self.delivered.entry(key).and_modify(|delivered| delivered.interrupted_by = self.last_change);
        }
        self.forget(|key, _| partitions.contains(key));
    }

    fn drop_pending(&mut self, partitions: &BTreeSet<PartitionKey>) {
        self.pending.retain(|record| !partitions.contains(&(record.topic.clone(), record.partition)));
    }
}

fn to_commit(
    (topic, partition): PartitionKey,
    (topic_id, position): TopicPosition,
    metadata: String,
) -> OffsetToCommit {
    OffsetToCommit { topic: topic.to_string(), topic_id, partition, position, metadata }
}
