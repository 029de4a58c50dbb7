//! The administrative views: what a broker reports to operators and their tools.
//!
//! Each view has one type. A broker builds it, `highwater-proto` converts it to and from its message, and
//! `highwater-client` returns it.
//!
//! A view's `Serialize` writes what the command line prints with `--output json`. Scripts depend on that JSON, so the
//! tests of `highwater-proto` pin it. Brokers neither store it nor send it to each other.
//!
//! This crate is pure. It is separate from `highwater-types`, so that a new field does not rebuild storage, metadata
//! and the coordinators.
#![warn(missing_docs)]

mod activity;
mod brokers;
mod configs;
mod events;
mod findings;
pub mod json;
mod mirrors;
mod moves;
mod replicas;
mod stops;

pub use activity::{Activity, BrokerActivity, ClientActivity, GroupActivity, TopicActivity};
pub use brokers::{BrokerStatus, DataDirCheck};
pub use configs::ConfigEntry;
pub use events::ClusterEvent;
pub use findings::{Explanation, Finding, LagCheck, Severity};
pub use mirrors::{
    MirrorGroupState, MirrorGroupStatus, MirrorLoss, MirrorLossKind, MirrorPartitionStatus, MirrorPlan, MirrorStatus,
    MirrorStep, MirrorTopicState, MirrorTopicStatus, MirrorVerification, PlannedMirrorTopic,
};
pub use moves::MovingPartition;
pub use replicas::{PartitionDescription, ReplicaProgress};
pub use stops::StopBlocker;
