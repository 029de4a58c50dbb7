//! The records in which the coordinator stores a share-partition.
//!
//! A *snapshot* has the key number 0. The *updates* after it have the numbers 1, 2 and so on. The next snapshot is
//! written once the updates are as large as the state. Replay ignores updates without a snapshot, and a snapshot
//! replaces all before it. So ordinary compaction is enough.
//!
//! Example: the log has snapshot A, updates 1 and 2, snapshot B, and update 1. Compaction removes A and the first
//! update 1. Replay ignores update 2, because no snapshot precedes it, and applies B and the update after it.

use bytes::Bytes;
use highwater_types::{GroupId, LeaderEpoch, TopicPartition};
use prost::Message;

use crate::CoordinatorRecord;
use crate::group::record;
use crate::group::state::ReplayedGroup;
use crate::share::{StoredWindow, WindowChange};

/// The most updates between two snapshots. Deleting a share-partition takes a tombstone for each number that was used.
const UPDATES_MAX: u32 = 256;
/// The size of a record without its window, in units of one record of a window.
const FIXED_SIZE: usize = 8;

/// The leader that has opened a share-partition last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Owner {
    pub leader_epoch: LeaderEpoch,
    pub token: u64,
    /// The sequence number of its last save.
    pub sequence: u64,
}

/// A share-partition, as replayed from its records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::group) struct StoredSharePartition {
    pub window: StoredWindow,
    /// `None`: no leader has opened the partition since it was reset.
    pub(super) owner: Option<Owner>,
    /// The number of updates since the snapshot, and their size in units of one record of a window.
    updates: u32,
    updates_size: usize,
    /// The highest key number that the log may have.
    numbers_used: u32,
}

/// A decoded snapshot or update.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::group) struct ShareRecord {
    owner: Option<Owner>,
    numbers_used: u32,
    change: WindowChange,
}

#[derive(Clone, PartialEq, Message)]
struct Value {
    #[prost(uint32, tag = "1")]
    version: u32,
    /// Absent: there is no owner.
    #[prost(fixed64, optional, tag = "2")]
    token: Option<u64>,
    #[prost(sint32, tag = "3")]
    leader_epoch: i32,
    #[prost(uint64, tag = "4")]
    sequence: u64,
    #[prost(uint32, tag = "5")]
    numbers_used: u32,
    #[prost(bytes = "bytes", tag = "6")]
    change: Bytes,
}

fn size_of_change(change: &WindowChange) -> usize {
    FIXED_SIZE + change.records.len() + change.finished.len() / 4
}

impl ShareRecord {
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let value = Value::decode(bytes).map_err(|error| error.to_string())?;
        let Value { token, leader_epoch, sequence, numbers_used, .. } = value;
        let owner = token.map(|token| Owner { leader_epoch: LeaderEpoch::new(leader_epoch), token, sequence });
        Ok(Self { owner, numbers_used, change: WindowChange::decode(&value.change)? })
    }

    fn encode(&self) -> Vec<u8> {
        let value = Value {
            version: record::VERSION,
            token: self.owner.map(|owner| owner.token),
            leader_epoch: self.owner.map_or(0, |owner| owner.leader_epoch.get()),
            sequence: self.owner.map_or(0, |owner| owner.sequence),
            numbers_used: self.numbers_used,
            change: self.change.encode(),
        };
        value.encode_to_vec()
    }
}

impl StoredSharePartition {
    pub(super) fn token(&self) -> Option<u64> {
        self.owner.map(|owner| owner.token)
    }

    /// Returns whether the state was reset, or its last owner has saved a change.
    pub(super) fn has_changed(&self) -> bool {
        self.owner.is_none_or(|owner| owner.sequence > 0)
    }

    /// Returns the record that replaces the state `before` by `window`.
    pub(super) fn snapshot(
        before: Option<&Self>,
        id: &GroupId,
        tp: TopicPartition,
        owner: Option<Owner>,
        window: StoredWindow,
    ) -> CoordinatorRecord {
        let numbers_used = before.map_or(0, |before| before.numbers_used);
        record::share_state(id, tp, 0, Some(ShareRecord { owner, numbers_used, change: window.into() }.encode()))
    }

    /// Returns the update or the snapshot that applies `change`.
    pub(super) fn record(
        &self,
        id: &GroupId,
        tp: TopicPartition,
        owner: Option<Owner>,
        change: WindowChange,
    ) -> CoordinatorRecord {
        if self.updates >= UPDATES_MAX || self.updates_size + size_of_change(&change) >= self.window.records.len() {
            let mut window = self.window.clone();
            window.apply(change);
            return Self::snapshot(Some(self), id, tp, owner, window);
        }
        let number = self.updates + 1;
        let numbers_used = self.numbers_used.max(number);
        record::share_state(id, tp, number, Some(ShareRecord { owner, numbers_used, change }.encode()))
    }

    pub(in crate::group) fn tombstones(
        &self,
        id: &GroupId,
        tp: TopicPartition,
    ) -> impl Iterator<Item = CoordinatorRecord> {
        (0..=self.numbers_used).map(move |number| record::share_state(id, tp, number, None))
    }
}

impl ReplayedGroup {
    /// Returns the number of records in the stored window of a partition.
    pub(in crate::group) fn share_records(&self, tp: TopicPartition) -> usize {
        self.shares.get(&tp).map_or(0, |stored| stored.window.records.len())
    }

    /// Applies the record with the key number `number`. `None` is a tombstone.
    pub(in crate::group) fn apply_share_record(&mut self, tp: TopicPartition, number: u32, value: Option<ShareRecord>) {
        match (number, value, self.shares.get_mut(&tp)) {
            (0, None, _) => _ = self.shares.remove(&tp),
            (0, Some(ShareRecord { owner, numbers_used, change }), _) => {
                let window = change.into();
                self.shares
                    .insert(tp, StoredSharePartition { window, owner, updates: 0, updates_size: 0, numbers_used });
            }
            (_, Some(ShareRecord { owner, numbers_used, change }), Some(stored)) => {
                (stored.owner, stored.numbers_used) = (owner, numbers_used);
                stored.updates += 1;
                stored.updates_size += size_of_change(&change);
                stored.window.apply(change);
            }
            (_, None, _) | (_, Some(_), None) => {}
        }
    }
}
