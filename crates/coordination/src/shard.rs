//! The interface between a coordinator shard and the driver that runs it in the broker.
//!
//! The driver follows these rules, for every kind of shard:
//! 1. The driver calls one method at a time. Before the next call, it appends the returned `write` to the partition as
//!    one batch, and replays it on the shard. If the append fails, it discards the shard and loads a new one from the
//!    log.
//! 2. The driver sends `replies` and carries out `actions` only once every record that the shard had replayed when it
//!    returned them is committed. So nobody, readers included, acts on state that a failover could take back.
//! 3. When the broker loses the leadership of the partition, the driver discards the shard and responds to all waiting
//!    requests with NOT_COORDINATOR.
//!
//! Example of rule 2: a member joins, and the shard writes its record at offset 40. A request to describe the group
//! comes next; its response already lists the member. The driver holds both responses back until the high watermark has
//! passed offset 40.

use std::time::Duration;

use bytes::Bytes;
use highwater_record::partition_for_key;
use highwater_types::{LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, TimestampMs};

use crate::{Creators, Topics};

/// The current time on two clocks. Timers use `elapsed`, which never jumps; timestamps in records use `wall`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Time since the process started.
    pub elapsed: Duration,
    pub wall: TimestampMs,
    /// The time by which `wall` may be ahead, because clocks disagree or the cluster's time is not known.
    pub wall_error: Duration,
}

impl Now {
    /// Returns a moment at which the wall clock is known to be right.
    pub const fn new(elapsed: Duration, wall: TimestampMs) -> Self {
        Self { elapsed, wall, wall_error: Duration::ZERO }
    }

    /// Returns this moment with a wall clock that may be as early as `earliest`.
    #[must_use]
    pub fn with_earliest(self, earliest: TimestampMs) -> Self {
        let error_ms = self.wall.get().saturating_sub(earliest.get()).max(0);
        Self { wall_error: Duration::from_millis(error_ms.unsigned_abs()), ..self }
    }

    /// Returns the time that has passed for certain. Whatever expires or becomes due is judged by it.
    pub fn earliest(self) -> TimestampMs {
        TimestampMs::new(self.wall.get().saturating_sub(i64::try_from(self.wall_error.as_millis()).unwrap_or(i64::MAX)))
    }
}

/// One record of an internal topic. A record without a value is a tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoordinatorRecord {
    pub key: Bytes,
    pub value: Option<Bytes>,
}

/// A producer id with one of its epochs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerIdentity {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
}

/// Records to append. Either all of them are written, or none, except where [`Shard::may_split`] allows otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The producer in whose transaction the records are written. They take effect only once that transaction commits.
    /// `None`: the records take effect immediately.
    pub transaction_of: Option<ProducerIdentity>,
    pub records: Vec<CoordinatorRecord>,
}

impl Write {
    /// Returns the records of each batch. A batch ends at the first place after `bytes_min` where `S` allows it.
    pub fn batches<S: Shard>(&self, bytes_min: usize) -> Vec<&[CoordinatorRecord]> {
        let mut bytes = 0;
        let is_same_batch = |before: &CoordinatorRecord, after: &CoordinatorRecord| {
            bytes += before.key.len() + before.value.as_ref().map_or(0, Bytes::len);
            let is_split = bytes >= bytes_min && S::may_split(before, after);
            if is_split {
                bytes = 0;
            }
            !is_split
        };
        self.records.chunk_by(is_same_batch).collect()
    }
}

/// A transaction marker in a coordinator's partition: the producer's transaction has ended there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndMarker {
    pub producer: ProducerIdentity,
    pub commit: bool,
}

/// Identifies a request. The driver chooses the number, and the shard responds with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The result of one call of a shard's method.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Effects<Response, Error, Action> {
    pub write: Option<Write>,
    /// Responses to the request of this call, or to earlier requests that have waited. Each request gets exactly
    /// one response.
    pub replies: Vec<(RequestId, Result<Response, Error>)>,
    pub actions: Vec<Action>,
}

impl<Response, Error, Action> Default for Effects<Response, Error, Action> {
    fn default() -> Self {
        Self { write: None, replies: Vec::new(), actions: Vec::new() }
    }
}

/// A record of the log that the shard can't decode.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the coordinator record at offset {offset} can't be read: {problem}")]
pub struct CorruptRecord {
    pub offset: Offset,
    pub problem: String,
}

/// The state of one partition of an internal topic, and the rules that change it. The module lists the rules
/// for its driver.
pub trait Shard {
    type Request;
    type Response;
    type Error;
    /// Work that the driver does on behalf of the shard. The driver reports the result as a request.
    type Action;

    /// Applies one record. The driver replays the records in the order of the log. Ignores a tombstone of something
    /// unknown, and a kind of record that only newer versions write.
    fn replay(
        &mut self,
        offset: Offset,
        transaction_of: Option<ProducerIdentity>,
        record: &CoordinatorRecord,
    ) -> Result<(), CorruptRecord>;

    /// Applies one transaction marker. The driver replays markers and records in the order of the log.
    fn replay_marker(&mut self, offset: Offset, marker: EndMarker);

    /// Tells the shard, before [`Self::loaded`], that every record of its predecessors was written before `time`, as
    /// [`Now::elapsed`].
    fn set_last_foreign_write(&mut self, _time: Duration) {}

    /// The whole log has been replayed, and this broker now coordinates the partition in the given leader epoch.
    /// Restarts all timers.
    fn loaded(
        &mut self,
        now: Now,
        coordinator_epoch: LeaderEpoch,
        topics: &Topics,
    ) -> Effects<Self::Response, Self::Error, Self::Action>;

    /// Decides on a request. Its response is among the effects of this call, or of a later one.
    fn handle(
        &mut self,
        now: Now,
        request_id: RequestId,
        request: Self::Request,
    ) -> Effects<Self::Response, Self::Error, Self::Action>;

    /// Returns what `request` may add to the shard's state. `None`: nothing.
    fn growth<'a>(&self, _request: &'a Self::Request) -> Option<Growth<'a>> {
        None
    }

    /// Returns the sizes and creators of the shard's ids. `None`: the shard has no limits.
    fn creators(&mut self) -> Option<&mut Creators> {
        None
    }

    /// The time (as `Now::elapsed`) at which the driver must call [`Shard::on_time`]. `None`: no timer is set.
    fn next_timer(&self) -> Option<Duration>;

    /// Handles all timers that are due.
    fn on_time(&mut self, now: Now) -> Effects<Self::Response, Self::Error, Self::Action>;

    /// Handles a change of the cluster's topics. `topics` are all that exist now.
    fn on_topics(&mut self, now: Now, topics: &Topics) -> Effects<Self::Response, Self::Error, Self::Action>;

    /// Returns whether `request` changes nothing, and needs its response also while no record can be appended.
    fn is_served_without_appends(_request: &Self::Request) -> bool {
        false
    }

    /// Returns whether the log may end between these two records of one [`Write`]. A shard whose writes grow with its
    /// state has to allow that somewhere, because followers don't accept batches of any size.
    fn may_split(_before: &CoordinatorRecord, _after: &CoordinatorRecord) -> bool {
        false
    }
}

/// The state that a request may add to a group or a transactional id.
#[derive(Debug)]
pub struct Growth<'a> {
    pub id: &'a str,
    /// An estimate of the additional memory.
    pub bytes: usize,
    /// Only set if the shard does not have the id yet.
    pub new: Option<NewId>,
}

/// The limit that applies to a new group or transactional id.
#[derive(Debug)]
pub struct NewId {
    /// The number of ids that the shard can still create.
    pub free: usize,
    /// The name of the setting that limits them.
    pub setting: &'static str,
}

/// Returns the partition of the internal topic that holds a group id or a transactional id. The number of partitions is
/// fixed when the topic is created, and this mapping is part of the log's format: neither may change afterwards.
pub fn partition_for_id(id: &str, partitions: u32) -> PartitionId {
    partition_for_key(id.as_bytes(), partitions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_spread_over_all_partitions() {
        let mut counts = [0_u32; 50];
        (0..5000).for_each(|n| counts[partition_for_id(&format!("group-{n}"), 50).get() as usize] += 1);
        assert!(counts.iter().all(|count| (40..=180).contains(count)), "{counts:?}");
        assert_eq!(partition_for_id("orders", 1), PartitionId::new(0));
    }
}
