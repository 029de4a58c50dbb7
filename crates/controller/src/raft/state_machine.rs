//! Raft's state machine: applies committed records to the cluster image. It makes no decisions.
//!
//! The image is in memory. The disk has its last snapshot and the log entries since then, so applying an entry
//! writes nothing.

use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use highwater_metadata::{ClusterImage, ReplayError};
use highwater_types::MetadataVersion;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio::sync::watch;

use super::history::{AppliedEntry, EncodedImage, RecordHistory};
use super::snapshot_transfer::SnapshotHeader;
use super::{
    ChangeResult, Entry, LogId, MetadataChange, Snapshot, SnapshotMeta, StoreError, StoredMembership, TypeConfig,
    decode, stored_image,
};
use crate::store::{MetaKey, MetaOp, MetaStore};

/// The metadata that this controller has applied, for readers outside of Raft. Clones share it.
#[derive(Clone)]
pub(crate) struct AppliedState {
    image: watch::Receiver<Arc<ClusterImage>>,
    history: Arc<Mutex<RecordHistory>>,
    /// The snapshot that some session is sending. Locked while one is encoded, so that Raft keeps a thread.
    encoded: Arc<tokio::sync::Mutex<Weak<EncodedImage>>>,
}

impl AppliedState {
    pub(crate) fn image(&self) -> Arc<ClusterImage> {
        self.image.borrow().clone()
    }

    /// Returns a channel that has the newest image.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<ClusterImage>> {
        self.image.clone()
    }

    /// Returns the entries with records after `version`. The first may have earlier ones too. Returns `None` if some
    /// are not kept any more, or if this controller has not reached that version.
    pub(crate) fn entries_since(&self, version: MetadataVersion) -> Option<Vec<Arc<AppliedEntry>>> {
        lock(&self.history).entries_since(version)
    }

    /// Returns a snapshot from which the kept entries continue.
    pub(crate) async fn encoded_image(&self) -> Arc<EncodedImage> {
        let mut shared = self.encoded.lock().await;
        shared.upgrade().filter(|encoded| self.entries_since(encoded.version).is_some()).unwrap_or_else(|| {
            let image = self.image();
            let encoded = Arc::new(EncodedImage { version: image.version, json: image.to_json().into() });
            *shared = Arc::downgrade(&encoded);
            encoded
        })
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// Applies committed records to the cluster image.
pub struct StateMachine {
    store: Arc<dyn MetaStore>,
    image: Arc<ClusterImage>,
    position: Option<LogId>,
    membership: StoredMembership,
    published: watch::Sender<Arc<ClusterImage>>,
    history: Arc<Mutex<RecordHistory>>,
    snapshot: CurrentSnapshot,
}

/// The newest snapshot. It is locked while a snapshot is written, so that an older one never replaces a newer
/// one. The log entries that the older one needs may be purged already.
type CurrentSnapshot = Arc<tokio::sync::Mutex<Option<StoredSnapshot>>>;

#[derive(Clone)]
struct StoredSnapshot {
    meta: SnapshotMeta,
    image: Bytes,
}

impl StoredSnapshot {
    fn to_raft(&self) -> Snapshot {
        Snapshot { meta: self.meta.clone(), snapshot: self.image.clone() }
    }

    /// Encodes the snapshot: one line of JSON with its position, and then the [image](stored_image).
    fn to_bytes(&self) -> io::Result<Bytes> {
        let mut bytes = serde_json::to_vec(&SnapshotHeader::of(&self.to_raft()))?;
        bytes.push(b'\n');
        bytes.extend_from_slice(&self.image);
        Ok(bytes.into())
    }

    fn from_bytes(bytes: &Bytes) -> Result<Self, StoreError> {
        let end = bytes.iter().position(|byte| *byte == b'\n');
        let end = end.ok_or_else(|| StoreError::Corrupt("a snapshot without its first line".to_owned()))?;
        Ok(Self { meta: decode("a snapshot's first line", &bytes[..end])?, image: bytes.slice(end + 1..) })
    }
}

impl StateMachine {
    pub(super) fn open(store: Arc<dyn MetaStore>, snapshot: Option<&Bytes>) -> Result<Self, StoreError> {
        let snapshot = snapshot.map(StoredSnapshot::from_bytes).transpose()?;
        let image = match &snapshot {
            Some(snapshot) => stored_image::decode(&snapshot.image)?,
            None => ClusterImage::default(),
        };
        let image = Arc::new(image);
        let history = RecordHistory::beginning_at(image.version);
        Ok(Self {
            store,
            published: watch::Sender::new(Arc::clone(&image)),
            image,
            position: snapshot.as_ref().and_then(|s| s.meta.last_log_id),
            membership: snapshot.as_ref().map(|s| s.meta.last_membership.clone()).unwrap_or_default(),
            history: Arc::new(Mutex::new(history)),
            snapshot: Arc::new(tokio::sync::Mutex::new(snapshot)),
        })
    }

    pub(crate) fn applied(&self) -> AppliedState {
        AppliedState { image: self.published.subscribe(), history: Arc::clone(&self.history), encoded: Arc::default() }
    }

    pub(super) fn position(&self) -> Option<LogId> {
        self.position
    }

    /// Fails if the version that `change` was decided on is not a part of this controller's history of the
    /// metadata (T53).
    ///
    /// Example: the metadata directory of this controller was restored from an old backup, or it has entries that
    /// the quorum never committed. Version 250 here then has other records than version 250 of the quorum.
    /// Applying more entries would give a wrong image, so the controller stops.
    fn check_history(&self, change: &MetadataChange) -> io::Result<()> {
        if !self.image.lacks(change.expected, change.expected_term) {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "this controller's metadata (version {}) has diverged from that of the quorum (version {}): the \
             directory of one of them was replaced by an older copy. To continue with the quorum's metadata, empty \
             this controller's directory and start it. Keep a copy of the directory in case topics are missing",
            self.image.version, change.expected
        )))
    }

    /// Applies one entry. Readers see its effect after [`Self::publish`].
    pub(super) fn apply_entry(&mut self, entry: Entry) -> io::Result<ChangeResult> {
        let mut result = ChangeResult { accepted: true, version: self.image.version };
        match entry.payload {
            EntryPayload::Normal(change) => {
                self.check_history(&change)?;
                result = self.apply_change(&change)?;
            }
            EntryPayload::Blank => {}
            EntryPayload::Membership(members) => self.membership = StoredMembership::new(Some(entry.log_id), members),
        }
        self.position = Some(entry.log_id);
        Ok(result)
    }

    pub(super) fn publish(&self) {
        if self.published.borrow().version != self.image.version {
            self.published.send_replace(Arc::clone(&self.image));
        }
    }

    /// Applies a change, if it was decided on the current version. Fails if this build is too old for it.
    fn apply_change(&mut self, change: &MetadataChange) -> io::Result<ChangeResult> {
        let accepted = change.records.is_empty() || change.expected == self.image.version;
        if accepted && !change.records.is_empty() {
            // The records are applied to a copy, so that a record which does not fit leaves no half-changed
            // image.
            let mut image = ClusterImage::clone(&self.image);
            match image.replay_all(change.records.iter()) {
                Ok(()) => {
                    let entry = AppliedEntry::new(self.image.version, &change.records);
                    lock(&self.history).push(entry);
                    self.image = Arc::new(image);
                }
                // Newer controllers apply these records, so this one must not go on without them.
                Err(ReplayError::Unsupported(error)) => return Err(io::Error::other(error)),
                // All controllers get the same error here and ignore the same records, so their images stay
                // equal.
                Err(error) => {
                    tracing::error!(%error, "committed metadata records do not fit the image; ignoring them");
                    return Ok(ChangeResult { accepted: false, version: self.image.version });
                }
            }
        }
        Ok(ChangeResult { accepted, version: self.image.version })
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.position, self.membership.clone()))
    }

    /// Responds only after the image is published, because the proposer reads it next.
    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut responses = Vec::new();
        while let Some((entry, responder)) = entries.try_next().await? {
            let result = self.apply_entry(entry)?;
            responses.extend(responder.map(|responder| (responder, result)));
        }
        self.publish();
        for (responder, result) in responses {
            responder.send(result);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            store: Arc::clone(&self.store),
            image: Arc::clone(&self.image),
            position: self.position,
            membership: self.membership.clone(),
            snapshot: Arc::clone(&self.snapshot),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Bytes) -> io::Result<()> {
        let received = StoredSnapshot { meta: meta.clone(), image: snapshot };
        // The received image is parsed before anything is written, so that a corrupt snapshot does not replace
        // a good one (T43).
        let image = stored_image::decode(&received.image).map_err(io::Error::other)?;
        let mut current = self.snapshot.lock().await;
        let ops = vec![MetaOp::Put(MetaKey::Snapshot, received.to_bytes()?)];
        self.store.write(ops).await.map_err(io::Error::other)?;
        *lock(&self.history) = RecordHistory::beginning_at(image.version);
        self.image = Arc::new(image);
        self.position = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        *current = Some(received);
        self.published.send_replace(Arc::clone(&self.image));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshot.lock().await.as_ref().map(StoredSnapshot::to_raft))
    }
}

/// A consistent state of the image that is written as a snapshot while the state machine goes on.
pub struct SnapshotBuilder {
    store: Arc<dyn MetaStore>,
    image: Arc<ClusterImage>,
    position: Option<LogId>,
    membership: StoredMembership,
    snapshot: CurrentSnapshot,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let meta = SnapshotMeta { last_log_id: self.position, last_membership: self.membership.clone() };
        let mut current = self.snapshot.lock().await;
        if let Some(newer) = current.as_ref().filter(|current| current.meta.last_log_id > self.position) {
            return Ok(newer.to_raft());
        }
        let image = stored_image::encode(&self.image).map_err(io::Error::other)?;
        let built = StoredSnapshot { meta, image };
        let ops = vec![MetaOp::Put(MetaKey::Snapshot, built.to_bytes()?)];
        self.store.write(ops).await.map_err(io::Error::other)?;
        let snapshot = built.to_raft();
        *current = Some(built);
        Ok(snapshot)
    }
}
