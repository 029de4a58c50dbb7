//! The controllers: a Raft quorum that stores the cluster's metadata. One of them is active and makes all
//! decisions.
//!
//! The decisions themselves are pure code in `highwater-metadata`. This crate has everything around them:
//! consensus ([`openraft`] over gRPC), storage ([`MetaStore`]), detection of dead brokers, and the gRPC
//! services.
//!
//! **Invariant**: a vote and log entries are on disk, in order, before Raft responds (T45).
//!
//! **Invariant**: the state machine only replays records. A change that was decided on an older version of the
//! metadata has no effect.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod active;
mod bootstrap;
mod config;
mod connections;
mod controller;
mod conversion;
mod eligibility;
mod error;
mod listening;
mod membership;
mod progress;
mod raft;
mod scrape;
mod services;
mod store;

pub use config::ControllerConfig;
pub use controller::{Controller, ControllerHandle, RaftPosition};
pub use error::StartError;
pub use progress::ControllerProgress;
pub use scrape::ControllerScrape;
pub use store::{MemStore, MetaKey, MetaOp, MetaStore, SledStore, StoreError, Stored};
