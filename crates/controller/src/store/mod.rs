//! Stores what a controller must not forget: Raft's vote, log, committed position and snapshot.
//!
//! **Invariant**: writes take effect in the order in which they were submitted, for the vote and the log alike
//! (T45). After a crash, the store has the effect of the first writes up to some point. Every write whose
//! [`MetaStore::write`] has returned is among them.
//!
//! **Invariant**: after a failed write or sync the store accepts nothing more, because it is not known which of
//! its data is on disk (T44).

mod guard;
mod memory;
mod reserve;
mod sled;

use std::collections::BTreeMap;
use std::ops::Bound;

use async_trait::async_trait;
use bytes::Bytes;
use highwater_metadata::UnsupportedLevel;

pub use memory::MemStore;
pub use sled::SledStore;

/// A key of the store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum MetaKey {
    /// The controller and cluster that the store belongs to.
    Identity,
    /// The last vote that this controller gave.
    Vote,
    /// The last log position that is known to be committed. It is only a hint, which makes the next start
    /// faster.
    Committed,
    /// The position of the last entry that was removed from the log after a snapshot.
    Purged,
    /// The last snapshot with its log position.
    Snapshot,
    /// An entry of the log, by index.
    Log(u64),
}

/// A change of the store's content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MetaOp {
    Put(MetaKey, Bytes),
    /// Removes the entries from this index on.
    TruncateLog(u64),
    /// Removes the entries up to this index, inclusive.
    PurgeLog(u64),
}

/// The whole content of a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stored {
    pub identity: Option<Bytes>,
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    pub purged: Option<Bytes>,
    pub snapshot: Option<Bytes>,
    pub log: BTreeMap<u64, Bytes>,
}

impl Stored {
    /// Applies `op`. This defines what the operation does in every store.
    pub fn apply(&mut self, op: MetaOp) {
        match op {
            MetaOp::Put(MetaKey::Identity, value) => self.identity = Some(value),
            MetaOp::Put(MetaKey::Vote, value) => self.vote = Some(value),
            MetaOp::Put(MetaKey::Committed, value) => self.committed = Some(value),
            MetaOp::Put(MetaKey::Purged, value) => self.purged = Some(value),
            MetaOp::Put(MetaKey::Snapshot, value) => self.snapshot = Some(value),
            MetaOp::Put(MetaKey::Log(index), value) => {
                self.log.insert(index, value);
            }
            MetaOp::TruncateLog(from) => {
                self.log.split_off(&from);
            }
            MetaOp::PurgeLog(upto) => {
                let doomed: Vec<u64> =
                    self.log.range((Bound::Unbounded, Bound::Included(upto))).map(|e| *e.0).collect();
                for index in doomed {
                    self.log.remove(&index);
                }
            }
        }
    }
}

/// The reason why a store can't be opened, read or written.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    #[error("the metadata directory {path} is in use by another process; stop it, or choose another data directory")]
    Locked { path: String },
    #[error("the metadata directory {path} can't be opened: {reason}")]
    Open { path: String, reason: String },
    #[error(
        "the metadata store is corrupt: {0}. If most controllers are intact, move controller.data_dir away and \
         restart. Otherwise restore a backup; see docs/runbooks/replace-controller.md"
    )]
    Corrupt(String),
    /// The content is that of some moment, which may be before the last acknowledged write.
    #[error(
        "the metadata store is corrupt, and may have been rolled back: {0}. If most controllers are intact, move \
         controller.data_dir away and restart. Otherwise restore a backup, or start once with \
         controller.rebuild_from_survivors=true to continue without the lost changes; see \
         docs/runbooks/replace-controller.md"
    )]
    RolledBack(String),
    #[error(transparent)]
    Unsupported(UnsupportedLevel),
    #[error("the metadata store failed and accepts nothing more until restarted: {0}")]
    Failed(String),
    #[error("the metadata store is closed")]
    Closed,
}

/// The storage of one controller. Writes are durable and in order; see the module.
#[async_trait]
pub trait MetaStore: Send + Sync + 'static {
    /// Returns the whole content. It includes the effect of all writes submitted before.
    async fn load(&self) -> Result<Stored, StoreError>;

    /// Applies `ops` as one atomic write after all writes submitted before. Returns once they are on disk.
    async fn write(&self, ops: Vec<MetaOp>) -> Result<(), StoreError>;

    /// Applies `ops` in order, like [`MetaStore::write`], but does not wait for the disk. A crash can lose
    /// them, together with later writes that nobody waited for.
    fn write_lazily(&self, ops: Vec<MetaOp>);
}
