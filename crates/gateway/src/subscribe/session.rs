//! The state of a subscribed stream: records that wait for credit, records that were sent, and offsets to commit. It
//! has no clock and no network.
//!
//! Invariants:
//! - No record is sent without credit.
//! - No record of a partition is sent after its revocation has begun.
//! - A commit up to a delivery never covers records that were sent after that delivery.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use highwater_client::{ConsumerRecord, OffsetToCommit, PartitionId, Position, TopicName};
use highwater_protocol::v1;

use crate::error::invalid;
use crate::wire;

/// A partition by the name of its topic.
pub(crate) type PartitionKey = (TopicName, PartitionId);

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
    sent: VecDeque<(u64, Vec<(PartitionKey, Position)>)>,
    /// Positions of deliveries up to `older_delivery`, and of commits that failed.
    older: BTreeMap<PartitionKey, Position>,
    older_delivery: u64,
    last_change: u64,
    revocation: Option<Revocation>,
}

struct Revocation {
    change_id: u64,
    is_released: bool,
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
        let mut positions: BTreeMap<PartitionKey, Position> = BTreeMap::new();
        let mut bytes = 0;
        while self.credit > 0 && bytes < bytes_max {
            let Some(record) = self.pending.pop_front() else { break };
            let position = Position { offset: record.offset.next(), leader_epoch: record.leader_epoch };
            positions.insert((record.topic.clone(), record.partition), position);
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

    /// The offsets to commit for this request. An empty list is a success.
    pub fn commit(&mut self, request: &v1::SubscribeCommit) -> Result<Vec<OffsetToCommit>, v1::Error> {
        let mut out: BTreeMap<PartitionKey, OffsetToCommit> = BTreeMap::new();
        let mut named = Vec::new();
        for offset in &request.offsets {
            let topic = TopicName::new(&offset.topic).map_err(|error| invalid(error.to_string()))?;
            if offset.offset < 0 {
                return Err(invalid(format!("{} is not an offset; they are numbered from 0", offset.offset)));
            }
            let position = Position {
                offset: highwater_client::Offset::new(offset.offset),
                leader_epoch: highwater_client::LeaderEpoch::NONE,
            };
            let partition_key = (topic, PartitionId::new(offset.partition));
            named.push((partition_key, position, offset.metadata.clone()));
        }
        for (partition_key, position) in self.take_up_to(request.up_to_delivery)? {
            out.insert(partition_key.clone(), to_commit(partition_key, position, String::new()));
        }
        for (partition_key, position, metadata) in named {
            self.forget_below(&partition_key, position);
            out.insert(partition_key.clone(), to_commit(partition_key, position, metadata));
        }
        Ok(out.into_values().collect())
    }

    /// Takes back offsets that could not be committed. The next commit up to a delivery covers them.
    pub fn commit_failed(&mut self, offsets: Vec<OffsetToCommit>) {
        for offset in offsets {
            if let Ok(topic) = TopicName::new(&offset.topic) {
                let older = self.older.entry((topic, offset.partition)).or_insert(offset.position);
                *older = offset.position.max(*older);
            }
        }
    }

    fn take_up_to(&mut self, delivery: u64) -> Result<BTreeMap<PartitionKey, Position>, v1::Error> {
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
        let mut positions = std::mem::take(&mut self.older);
        while let Some((_, sent)) = self.sent.pop_front_if(|(id, _)| *id <= delivery) {
            positions.extend(sent);
        }
        Ok(positions)
    }

    fn forget_below(&mut self, partition_key: &PartitionKey, position: Position) {
        let is_done = |of: &PartitionKey, at: &Position| of == partition_key && at.offset <= position.offset;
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
        let sent_partitions = self.sent.iter().flat_map(|(_, sent)| sent).map(|(partition_key, _)| partition_key);
        let awaits = sent_partitions.chain(self.older.keys()).any(|partition_key| partitions.contains(partition_key));
        let change_id = self.next_change();
        self.revocation = Some(Revocation { change_id, is_released: !awaits });
        (change_id, awaits)
    }

    /// Notes that the client releases the partitions of a revocation. A revocation that is over is not an error,
    /// because it may have ended a moment ago.
    pub fn release(&mut self, change_id: u64) -> Result<(), v1::Error> {
        if change_id == 0 || change_id > self.last_change {
            return Err(invalid(format!("there was no change {change_id}")));
        }
        if let Some(revocation) = &mut self.revocation
            && revocation.change_id == change_id
        {
            revocation.is_released = true;
        }
        Ok(())
    }

    pub fn is_released(&self) -> bool {
        self.revocation.as_ref().is_none_or(|revocation| revocation.is_released)
    }

    /// Forgets partitions that are gone. What was sent of them can't be committed any more.
    pub fn remove(&mut self, partitions: &[PartitionKey]) {
        let partitions: BTreeSet<PartitionKey> = partitions.iter().cloned().collect();
        self.revocation = None;
        self.drop_pending(&partitions);
        self.older.retain(|partition_key, _| !partitions.contains(partition_key));
        for (_, sent) in &mut self.sent {
            sent.retain(|(partition_key, _)| !partitions.contains(partition_key));
        }
    }

    fn drop_pending(&mut self, partitions: &BTreeSet<PartitionKey>) {
        self.pending.retain(|record| !partitions.contains(&(record.topic.clone(), record.partition)));
    }
}

fn to_commit((topic, partition): PartitionKey, position: Position, metadata: String) -> OffsetToCommit {
    OffsetToCommit { topic: topic.to_string(), partition, position, metadata }
}
