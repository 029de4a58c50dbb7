//! The part of a share-partition that survives a failover, and its encoding.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use highwater_record::EpochHistory;
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, MemberId, Offset, TimestampMs};
use prost::Message;
use siphasher::sip::SipHasher13;

/// The reason why a group has given up on a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeadReason {
    Rejected,
    /// The record has used up its deliveries.
    Exhausted,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoredStatus {
    Available,
    /// The holder, and the duration of the lock.
    Locked(MemberId, Duration),
    /// The record waits for its dead letter, or for a redrive if the group has no dead-letter topic.
    Dead(DeadReason),
}

/// Stands for the key of a record. Two keys with the same hash take turns in an ordered group.
///
/// It is SipHash-1-3 with a key of zeros. The hashes of partitioners would not do: they have only 32 bits, and their
/// collisions all meet in one partition. Hashes are stored, so the function must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash(NonZeroU64);

impl KeyHash {
    pub fn of(key: &[u8]) -> Self {
        Self(NonZeroU64::new(SipHasher13::new().hash(key)).unwrap_or(NonZeroU64::MIN))
    }
}

/// An unfinished record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRecord {
    /// Groups without order store this too, so that they can become ordered.
    pub key: Option<KeyHash>,
    pub delivery_count: u16,
    /// The time before which the record is not delivered.
    pub due: Option<TimestampMs>,
    pub status: StoredStatus,
}

/// The stored state of a share-partition. Each offset below `end` is in `records`, or finished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredWindow {
    pub end: Offset,
    /// The leader epoch of the record before `end`, or else that of the leader that has stored it. A later leader finds
    /// out by it whether the log was truncated. [`LeaderEpoch::NONE`] after a reset.
    pub leader_epoch: LeaderEpoch,
    /// The newest leader epochs of the records before `end`, for [`common_end`](Self::common_end). Empty if the
    /// leader's log did not have these records.
    pub epochs: EpochHistory,
    pub records: BTreeMap<Offset, StoredRecord>,
    /// The number of records that were finished by a dead letter, since the last reset.
    pub dead_letters: u64,
}

/// A change of a [`StoredWindow`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WindowChange {
    /// All stored records from this offset on are removed first.
    pub replaces_from: Offset,
    pub end: Offset,
    pub leader_epoch: LeaderEpoch,
    pub epochs: EpochHistory,
    /// New and changed records, in ascending order.
    pub records: Vec<(Offset, StoredRecord)>,
    /// Finished records below `replaces_from`, in ascending order.
    pub finished: Vec<Offset>,
    /// The new value of [`StoredWindow::dead_letters`].
    pub dead_letters: u64,
}

impl StoredWindow {
    /// Returns the state of a group that begins at `start`.
    pub fn starting_at(start: Offset, leader_epoch: LeaderEpoch) -> Self {
        Self { end: start, leader_epoch, epochs: EpochHistory::new(), records: BTreeMap::new(), dead_letters: 0 }
    }

    /// Returns the lowest offset that is not finished.
    pub fn start(&self) -> Offset {
        self.records.keys().next().copied().unwrap_or(self.end)
    }

    /// Returns the offset up to which a leader's log has the records that this window is about, at most `end`.
    /// `epoch_end` is [`EpochHistory::end_for_consumer`] of that log, and its errors are returned.
    ///
    /// The search goes back until both have an epoch in common, as that of a follower does (KIP-279).
    ///
    /// Example: the window has epoch 0 up to offset 20, and epoch 3 up to 78. An unclean election chooses a log that
    /// has epoch 0 up to offset 26. The result is 20, because the queue has never seen the offsets 20 to 25 of that
    /// log.
    pub fn common_end<E>(
        &self,
        epoch_end: impl Fn(LeaderEpoch) -> Result<(LeaderEpoch, Offset), E>,
    ) -> Result<Offset, E> {
        let mut epoch = self.leader_epoch;
        let mut end = self.end;
        loop {
            let (found, end_in_log) = epoch_end(epoch)?;
            end = end.min(end_in_log);
            reach::mark_if(found < epoch && end < self.end, Mark::QueueDivergedInEarlierEpoch);
            match self.epochs.end_for_consumer(found, end).filter(|_| found < epoch) {
                Some((earlier, end_in_window)) => (epoch, end) = (earlier, end.min(end_in_window)),
                None => return Ok(end),
            }
        }
    }

    pub fn apply(&mut self, change: WindowChange) {
        self.records.split_off(&change.replaces_from);
        for offset in &change.finished {
            self.records.remove(offset);
        }
        self.records.extend(change.records);
        (self.end, self.leader_epoch, self.epochs) = (change.end, change.leader_epoch, change.epochs);
        self.dead_letters = change.dead_letters;
    }

    /// Returns a change that changes nothing.
    pub fn no_change(&self) -> WindowChange {
        let Self { end, leader_epoch, dead_letters, .. } = *self;
        let epochs = self.epochs.clone();
        WindowChange {
            replaces_from: end,
            end,
            leader_epoch,
            epochs,
            records: Vec::new(),
            finished: Vec::new(),
            dead_letters,
        }
    }
}

/// The change that turns any window into this one.
impl From<StoredWindow> for WindowChange {
    fn from(window: StoredWindow) -> Self {
        Self { replaces_from: Offset::ZERO, ..window.no_change() }.with_records(window.records)
    }
}

/// The window that the change turns an empty one into.
impl From<WindowChange> for StoredWindow {
    fn from(change: WindowChange) -> Self {
        let WindowChange { end, leader_epoch, epochs, records, dead_letters, .. } = change;
        Self { end, leader_epoch, epochs, records: records.into_iter().collect(), dead_letters }
    }
}

/// A [`WindowChange`] in columns, which takes about 11 bytes for a record.
#[derive(Clone, PartialEq, Message)]
struct Columns {
    #[prost(int64, tag = "1")]
    replaces_from: i64,
    #[prost(int64, tag = "2")]
    end: i64,
    #[prost(sint32, tag = "3")]
    leader_epoch: i32,
    /// For each record, the distance from the offset before it.
    #[prost(int64, repeated, tag = "4")]
    offsets: Vec<i64>,
    /// For each record, its status and flags, and the delivery count above them.
    #[prost(uint32, repeated, tag = "5")]
    states: Vec<u32>,
    /// For each record with [`HAS_KEY`].
    #[prost(fixed64, repeated, tag = "6")]
    keys: Vec<u64>,
    /// For each record with [`HAS_DUE`], the distance from the due time before it.
    #[prost(sint64, repeated, tag = "7")]
    due_times: Vec<i64>,
    /// For each locked record, an index into `members`.
    #[prost(uint32, repeated, tag = "8")]
    holders: Vec<u32>,
    #[prost(string, repeated, tag = "9")]
    members: Vec<String>,
    /// As `offsets`.
    #[prost(int64, repeated, tag = "10")]
    finished: Vec<i64>,
    #[prost(int32, repeated, tag = "11")]
    epochs: Vec<i32>,
    /// For each of `epochs`, the distance from the start offset before it.
    #[prost(int64, repeated, tag = "12")]
    epoch_starts: Vec<i64>,
    /// For each of `members`. A member whose locks have several durations is listed once for each.
    #[prost(uint64, repeated, tag = "13")]
    lock_durations_ms: Vec<u64>,
    #[prost(uint64, tag = "14")]
    dead_letters: u64,
}

const STATUS_MASK: u32 = 0b11;
const AVAILABLE: u32 = 0;
const LOCKED: u32 = 1;
const REJECTED: u32 = 2;
const EXHAUSTED: u32 = 3;
const HAS_KEY: u32 = 1 << 2;
const HAS_DUE: u32 = 1 << 3;
const COUNT_SHIFT: u32 = 4;

fn to_distances(values: impl Iterator<Item = i64>) -> Vec<i64> {
    values.scan(0, |before, value| Some(value.wrapping_sub(std::mem::replace(before, value)))).collect()
}

fn from_distances(distances: Vec<i64>) -> impl Iterator<Item = i64> {
    distances.into_iter().scan(0, |sum: &mut i64, distance| {
        *sum = sum.wrapping_add(distance);
        Some(*sum)
    })
}

impl WindowChange {
    fn with_records(self, records: impl IntoIterator<Item = (Offset, StoredRecord)>) -> Self {
        Self { records: records.into_iter().collect(), ..self }
    }

    /// Encodes the change, for `__consumer_offsets` and for calls between nodes.
    pub fn encode(&self) -> Bytes {
        let records = || self.records.iter().map(|(_, record)| record);
        let mut columns = Columns {
            replaces_from: self.replaces_from.get(),
            end: self.end.get(),
            leader_epoch: self.leader_epoch.get(),
            offsets: to_distances(self.records.iter().map(|(offset, _)| offset.get())),
            keys: records().filter_map(|record| record.key).map(|key| key.0.get()).collect(),
            due_times: to_distances(records().filter_map(|record| record.due).map(TimestampMs::get)),
            finished: to_distances(self.finished.iter().map(|offset| offset.get())),
            epochs: self.epochs.entries().iter().map(|(epoch, _)| epoch.get()).collect(),
            epoch_starts: to_distances(self.epochs.entries().iter().map(|(_, start)| start.get())),
            dead_letters: self.dead_letters,
            ..Columns::default()
        };
        let mut indexes: BTreeMap<(&MemberId, Duration), u32> = BTreeMap::new();
        for record in records() {
            let status = match &record.status {
                StoredStatus::Available => AVAILABLE,
                StoredStatus::Locked(member, duration) => {
                    let index = *indexes.entry((member, *duration)).or_insert_with(|| {
                        columns.lock_durations_ms.push(duration.as_millis() as u64);
                        columns.members.push(member.to_string());
                        columns.members.len() as u32 - 1
                    });
                    columns.holders.push(index);
                    LOCKED
                }
                StoredStatus::Dead(DeadReason::Rejected) => REJECTED,
                StoredStatus::Dead(DeadReason::Exhausted) => EXHAUSTED,
            };
            let flags = record.key.map_or(0, |_| HAS_KEY) | record.due.map_or(0, |_| HAS_DUE);
            columns.states.push(status | flags | u32::from(record.delivery_count) << COUNT_SHIFT);
        }
        columns.encode_to_vec().into()
    }

    /// Decodes the result of [`encode`](Self::encode). The error says what is wrong with the bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let columns = Columns::decode(bytes).map_err(|error| error.to_string())?;
        let members: Result<Vec<MemberId>, _> = columns.members.iter().map(MemberId::new).collect();
        let members = members.map_err(|error| error.to_string())?;
        let mut states = columns.states.into_iter();
        let mut keys = columns.keys.into_iter();
        let mut due_times = from_distances(columns.due_times).map(TimestampMs::new);
        let mut holders = columns.holders.into_iter();
        let mut next_record = || {
            let state = states.next()?;
            let status = match state & STATUS_MASK {
                AVAILABLE => StoredStatus::Available,
                LOCKED => {
                    let index = holders.next()? as usize;
                    let duration_ms = columns.lock_durations_ms.get(index).copied().unwrap_or(0);
                    StoredStatus::Locked(members.get(index)?.clone(), Duration::from_millis(duration_ms))
                }
                REJECTED => StoredStatus::Dead(DeadReason::Rejected),
                _ => StoredStatus::Dead(DeadReason::Exhausted),
            };
            Some(StoredRecord {
                key: if state & HAS_KEY == 0 { None } else { Some(KeyHash(NonZeroU64::new(keys.next()?)?)) },
                delivery_count: u16::try_from(state >> COUNT_SHIFT).ok()?,
                due: if state & HAS_DUE == 0 { None } else { Some(due_times.next()?) },
                status,
            })
        };
        let records: Option<Vec<_>> =
            from_distances(columns.offsets).map(|offset| Some((Offset::new(offset), next_record()?))).collect();
        let epoch_starts = from_distances(columns.epoch_starts).map(Offset::new);
        let epochs = EpochHistory::from_entries(columns.epochs.into_iter().map(LeaderEpoch::new).zip(epoch_starts));
        Ok(Self {
            replaces_from: Offset::new(columns.replaces_from),
            end: Offset::new(columns.end),
            leader_epoch: LeaderEpoch::new(columns.leader_epoch),
            epochs: epochs.map_err(|error| error.to_string())?,
            records: records.ok_or("the columns of a queue's window do not fit together")?,
            finished: from_distances(columns.finished).map(Offset::new).collect(),
            dead_letters: columns.dead_letters,
        })
    }
}
