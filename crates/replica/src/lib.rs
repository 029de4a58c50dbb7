//! The replicas of partitions on one broker: their logs, their roles, and the replication between brokers.
//!
//! The rules of replication are in the pure crate `highwater-replication-core`, and the controllers send their
//! decisions as metadata. This crate carries both out. It knows no clients and no ACLs: `highwater-broker` decides who
//! may do what.
//! - [`partition`]: one replica, with its log, its role, and the requests that wait for it.
//! - `partitions`: opens, assigns and deletes replicas as the metadata says.
//! - `replication`: followers fetch from leaders.
//! - `throttles`: limit the rate at which old records are copied.
//! - `tasks`: checkpoints, retention, compaction, moves of logs, and watching the disks.
//! - `tiering`: uploads records to the bucket, downloads them, and verifies and deletes them there.
//! - `traces`: show where the time of slow requests went.
//! - `replicas`: opens and starts all of this.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod clock;
mod metrics;
pub mod partition;
mod partitions;
mod replicas;
mod replication;
mod tasks;
pub mod testing;
mod throttles;
mod tiering;
mod traces;

pub use clock::{Clock, ClusterTime, StatedTime, WallTimes};
pub use metrics::{ReplicaMetrics, TopicCounters, Topics};
pub use partitions::{DataDirsError, LastRun, LogDirReplica, LogsNotClosed, NewestVersion, Partitions, ReplicaFaults};
pub use replicas::{ReplicaEvents, Replicas};
pub use replication::{FollowerContext, ReplicationService, start_following};
pub use tasks::{Tasks, every};
pub use throttles::{ProducerLoad, Throttles};
pub use tiering::{TierMetrics, TierProposal, Tiering, claim_flag_key, tier_object};
pub use traces::{FetchTrace, ProduceTrace, Tracer};
