//! Runs the coordinators of groups and transactions.
//!
//! For each partition of `__consumer_offsets` and `__transaction_state` that this broker leads, it runs one
//! [`Shard`](highwater_coordination::Shard). The shard is loaded from the partition's log, and changes only by
//! appending to that log.
//!
//! **Invariants**
//! - A shard belongs to one leader epoch of its partition. It appends in that epoch only, and is discarded when the
//!   epoch ends (T38).
//! - A shard responds to requests only after it has replayed the whole log, and all of that is committed.
//! - Responses (rejections and reads included) and actions leave the broker only after the state that they rest on is
//!   committed.
//! - Every call gets exactly one response: from the shard, or with the reason why there is no shard.
//!
//! Example: broker 1 leads partition 5 of `__consumer_offsets` in leader epoch 7.
//! 1. A member commits an offset. Broker 1 appends the record at log offset 100, and holds the response back.
//! 2. The followers do not have that record yet, and broker 2 is elected in leader epoch 8.
//! 3. Broker 1 discards its shard. It tells the member that the commit may or may not take effect.
//! 4. Broker 2 replays its own log, whose last record is at offset 99. Once all of it is committed, broker 2 serves
//!    the group. It knows the offset that the member had committed before.

mod backlog;
mod coordinators;
mod error;
mod lag;
mod load;
mod producer_ids;
mod queues;
mod runtime;
mod shard_driver;
#[cfg(test)]
mod tests;

pub(crate) use backlog::Inspect;
#[cfg(test)]
pub(crate) use coordinators::FailedCreation;
pub(crate) use coordinators::UncreatedTopics;
pub use coordinators::{Coordinators, TransactionActions};
pub(crate) use error::call_error;
pub use error::{CallError, MarkerRejected};
pub use lag::{GroupLag, PartitionLag};
pub use producer_ids::ProducerIds;
pub use queues::QueueProgress;
pub use runtime::{CoordinatorAction, CoordinatorRuntime, RuntimeConfig};
