//! Consensus between the controllers: openraft over gRPC, its storage, and the timing of elections.

mod addresses;
mod ballot;
pub(crate) mod divergence;
pub(crate) mod election;
mod history;
mod keep_alive;
pub(crate) mod leadership;
mod log_store;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod peer;
mod reach;
pub(crate) mod service;
mod snapshot_transfer;
mod state_machine;
pub(crate) mod stored_image;
pub(crate) mod witnesses;

use std::sync::Arc;

use bytes::Bytes;
use highwater_metadata::Record;
use highwater_types::MetadataVersion;
use openraft::type_config::alias;
use serde::{Deserialize, Serialize};

pub(crate) use history::{AppliedEntry, EncodedImage};
pub(crate) use log_store::LogStore;
pub(crate) use state_machine::{AppliedState, StateMachine};

use crate::store::{MetaStore, StoreError};

/// The largest message between controllers. One entry can change every partition, with about 400 bytes for each.
pub(crate) const RAFT_MESSAGE_BYTES_MAX: usize = 1 << 30;

/// An entry of the Raft log: metadata records, and the version of the metadata that they were decided on.
///
/// **Invariant**: the records are applied only if the image is at version `expected` when their turn comes. So
/// a decision on an outdated image has no effect.
///
/// Example: controller 1 decides on version 100 and is cut off before it can commit. Controller 2 takes over
/// and commits version 101. Even if controller 1's entry is committed later, it expects version 100 and is
/// ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataChange {
    pub expected: MetadataVersion,
    /// The metadata term that version `expected` belongs to. 0: not known. A controller whose image has that
    /// version in another term has a different history of the metadata and must stop (T53).
    pub expected_term: u64,
    pub records: Arc<Vec<Record>>,
}

impl std::fmt::Display for MetadataChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} records on version {}", self.records.len(), self.expected)
    }
}

/// The result of a [`MetadataChange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeResult {
    /// The records were applied.
    pub accepted: bool,
    /// The version of the image afterwards.
    pub version: MetadataVersion,
}

/// The address of a controller, as the quorum's list of members has it.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ControllerNode {
    pub host: String,
    pub port: u16,
}

impl std::fmt::Display for ControllerNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

openraft::declare_raft_types!(
    pub TypeConfig:
        D = MetadataChange,
        R = ChangeResult,
        NodeId = u64,
        Node = ControllerNode,
);

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;
pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;
pub(crate) type MetricsReceiver = alias::WatchReceiverOf<TypeConfig, Metrics>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = alias::SnapshotOf<TypeConfig, Bytes>;

/// Returns the id of the entry at `index` that `leader` has written in `term`.
pub(crate) fn log_id(term: u64, leader: u64, index: u64) -> LogId {
    LogId::new(openraft::impls::leader_id_adv::LeaderId { term, node_id: leader }, index)
}

/// Opens the two parts of Raft's storage: its log and its state machine. Fails if the stored data is corrupt.
pub(crate) async fn open(store: Arc<dyn MetaStore>) -> Result<(LogStore, StateMachine), StoreError> {
    let stored = store.load().await?;
    let machine = StateMachine::open(Arc::clone(&store), stored.snapshot.as_ref())?;
    let log = LogStore::open(store, stored)?;
    // Entries may be purged only once the snapshot has their effect. Otherwise a part of the metadata would be
    // missing without notice.
    if log.purged().map(|id| id.index) > machine.position().map(|id| id.index) {
        return Err(StoreError::Corrupt("the Raft log was purged beyond the snapshot".to_owned()));
    }
    Ok((log, machine))
}

pub(crate) fn decode<T: for<'a> Deserialize<'a>>(what: &str, bytes: &[u8]) -> Result<T, StoreError> {
    serde_json::from_slice(bytes).map_err(|error| StoreError::Corrupt(format!("{what}: {error}")))
}

#[cfg(test)]
mod tests;
