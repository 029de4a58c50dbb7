//! Replication between brokers. Each follower has a few streams to each leader broker, and spreads the partitions that
//! it copies from there over them.
//!
//! - [`session`] is the leader's end. It takes fetches as acknowledgements, responds to those that ask for records, and
//!   tells followers the high watermark.
//! - [`fetcher`] is the follower's end. It fetches, appends, and acknowledges what is on disk.
//! - [`Throttles`](crate::Throttles) keep new replicas, and those that were away for long, from slowing down producers.
//! - [`repair`] repairs corrupt records with those of other replicas.
//! - [`read_back`] verifies a leader's copy of records before this broker deletes its own.
//!
//! The crate `highwater-replication-core` decides, under the lock of each partition. This module carries records and
//! positions of many partitions together.
//!
//! **Invariants**
//! - A partition uses the same stream for as long as both processes run.
//! - At most one fetch of a partition is open in a stream. A new one replaces it.
//! - If a stream breaks, its session ends on both sides. The next session relies on nothing from it (T27).
//! - No task waits while it holds a partition's lock. A response that waits for the network does not delay
//!   acknowledgements.

mod alarm;
mod cold_reads;
mod context;
mod fetch_size;
mod fetcher;
mod fetchers;
mod following;
mod open_fetches;
mod peer_read;
mod read_back;
mod repair;
mod response_builder;
mod service;
mod session;
mod wire;

use std::sync::Arc;

use tokio::sync::mpsc;

pub use context::FollowerContext;
pub(crate) use context::LeaderContext;
pub use service::ReplicationService;

use crate::partition::FollowChange;
use crate::tasks::Tasks;

/// Starts the tasks that copy partitions from their leaders and repair corruption. They run until the broker stops.
pub fn start_following(tasks: &Tasks, context: FollowerContext, following: mpsc::UnboundedReceiver<FollowChange>) {
    let context = Arc::new(context);
    tasks.spawn(fetchers::run(Arc::clone(&context), following, tasks.clone()));
    tasks.spawn(repair::run(Arc::clone(&context)));
    tasks.spawn(read_back::run(context));
}
