//! Mirrors: they copy topics and groups from another cluster, the *source*, with each record at its offset.
//!
//! A mirror is a client of Kafka's protocol, so the source can be Apache Kafka 2.8 or later, or another Highwater.
//! `docs/internals/mirrors.md` explains the design, and `docs/concepts/mirror-guarantees.md` has M1 to M4.
//!
//! Operators' commands only change the metadata. Each broker then does its part of what the metadata says:
//! - `copy`: the leader of a partition fetches its records, and stops the topic if the source diverges (M1, M4).
//! - `groups`: the coordinator of a group copies its offsets, and holds back new members (M3).
//! - `manager`: one broker follows the source's topics and configs, and carries out cut-overs (M2).
//! - `promoted`: the leader of a promoted partition aborts the source's open transactions.
//! - `source_ends`: a leader that does not fetch watches the source's offsets, and follows its deletions.
//!
//! `requests` has the commands, `verify` compares both clusters, `source` has all calls to the source, and `nodes`
//! those to other brokers.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod copy;
mod groups;
mod local_log;
mod manager;
mod nodes;
mod patterns;
mod promoted;
mod requests;
mod service;
mod source;
mod source_ends;
mod verify;

pub use requests::{CutOver, NewMirror};
pub use service::MirrorService;
pub use source::{SourceDirectory, SourceSettings};
