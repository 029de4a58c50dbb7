//! The group coordinator and the transaction coordinator, as state machines that are replayed from their records.
//!
//! The leader of a partition of `__consumer_offsets` or `__transaction_state` coordinates the groups or transactional
//! ids of that partition. A [`Shard`] is the state of one such partition, with the rules for changing it. The broker
//! drives the shard: it owns the log, the clock and the network.
//!
//! **Invariant: live state equals replayed state.** State that must survive a failover changes only in
//! [`Shard::replay`], on a live coordinator and after a restart alike. Everything else (timers, requests that wait for
//! a response) is rebuilt by [`Shard::loaded`].
//!
//! [`share`] has the state machine by which the leader of a partition delivers its records to a share group.
//!
//! The crate is pure: it has no clock, no randomness and no I/O.

pub mod assignor;
#[cfg(test)]
mod compacted_log;
mod creators;
pub mod group;
mod name_pattern;
mod shard;
pub mod share;
mod topics;
pub mod transaction;

pub use creators::{Creators, LimitReached};
pub use name_pattern::{NamePattern, PatternError};
pub use shard::{
    CoordinatorRecord, CorruptRecord, Effects, EndMarker, Growth, NewId, Now, ProducerIdentity, RequestId, Shard,
    Write, partition_for_id,
};
pub use topics::{TopicInfo, Topics};
