//! Runs openraft's conformance suite on both stores, and tests what a crash leaves behind.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::sync::Arc;

use highwater_metadata::Record;
use highwater_types::{ControllerId, FeatureLevel, MetadataVersion, TimestampMs};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder};

use super::*;
use crate::store::{MemStore, MetaKey, MetaOp, SledStore};

struct InSled;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, tempfile::TempDir> for InSled {
    async fn build(&self) -> Result<(tempfile::TempDir, LogStore, StateMachine), openraft::StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().unwrap();
        let store: Arc<dyn MetaStore> = Arc::new(SledStore::open(directory.path()).unwrap());
        let (log, machine) = open(store).await.unwrap();
        Ok((directory, log, machine))
    }
}

struct InMemory;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, ()> for InMemory {
    async fn build(&self) -> Result<((), LogStore, StateMachine), openraft::StorageError<TypeConfig>> {
        let (log, machine) = open(Arc::new(MemStore::default())).await.unwrap();
        Ok(((), log, machine))
    }
}

#[tokio::test]
async fn the_store_on_sled_passes_openrafts_conformance_suite() {
    Suite::test_all(InSled).await.unwrap();
}

#[tokio::test]
async fn the_store_in_memory_passes_openrafts_conformance_suite() {
    Suite::test_all(InMemory).await.unwrap();
}

fn id(term: u64, index: u64) -> LogId {
    log_id(term, 1, index)
}

/// Returns an entry that creates the cluster. It is valid on an empty image only.
fn bootstrap(index: u64, cluster_id: &str) -> Entry {
    let records = vec![Record::ClusterCreated { cluster_id: cluster_id.to_owned() }];
    let change = MetadataChange { expected: MetadataVersion::ZERO, expected_term: 0, records: Arc::new(records) };
    Entry { log_id: id(1, index), payload: EntryPayload::Normal(change) }
}

fn apply<const N: usize>(machine: &mut StateMachine, entries: [Entry; N]) -> io::Result<Vec<ChangeResult>> {
    let results = entries.into_iter().map(|entry| machine.apply_entry(entry)).collect();
    machine.publish();
    results
}

fn blank(term: u64, index: u64) -> Entry {
    Entry { log_id: id(term, index), payload: EntryPayload::Blank }
}

#[tokio::test]
async fn a_change_decided_on_an_older_version_has_no_effect() {
    let (_, mut machine) = open(Arc::new(MemStore::default())).await.unwrap();
    let outcomes = apply(&mut machine, [bootstrap(1, "first"), bootstrap(2, "second")]).unwrap();
    assert!(outcomes[0].accepted && !outcomes[1].accepted);
    let image = machine.applied().image();
    assert_eq!((image.cluster_id.as_str(), image.version), ("first", MetadataVersion::new(1)));
}

/// A controller whose directory was replaced by another copy can have applied entries that the quorum never
/// committed.
#[tokio::test]
async fn a_controller_with_another_history_of_the_metadata_stops_instead_of_applying_more() {
    let entry = |index, expected, expected_term, record| {
        let expected = MetadataVersion::new(expected);
        let change = MetadataChange { expected, expected_term, records: Arc::new(vec![record]) };
        Entry { log_id: id(1, index), payload: EntryPayload::Normal(change) }
    };
    let begins = |index, term| {
        entry(index, 0, 0, Record::TermBegan { id: term, controller: ControllerId::new(1), at: TimestampMs::NONE })
    };
    let goes_on = |index, expected, term| {
        entry(index, expected, term, Record::ProducerIdsAllocated { next: highwater_types::ProducerId::new(9) })
    };
    let (_, mut machine) = open(Arc::new(MemStore::default())).await.unwrap();
    let outcomes = apply(&mut machine, [begins(1, 7), goes_on(2, 1, 7), goes_on(3, 1, 7)]).unwrap();
    assert!(outcomes[1].accepted && !outcomes[2].accepted, "an older version of the same history is rejected as ever");
    for other in [goes_on(4, 2, 8), goes_on(4, 3, 7)] {
        let error = apply(&mut machine, [other]).unwrap_err();
        assert!(error.to_string().contains("has diverged"), "{error}");
    }
    assert_eq!(machine.applied().image().version, MetadataVersion::new(2));
}

#[tokio::test]
async fn a_controller_neither_applies_nor_opens_metadata_of_a_higher_feature_level() {
    let level = FeatureLevel::new(FeatureLevel::SUPPORTED.get() + 1);
    let records = Arc::new(vec![Record::FeatureRaised { level }]);
    let change = MetadataChange { expected: MetadataVersion::ZERO, expected_term: 0, records };
    let store = Arc::new(MemStore::default());
    let (_, mut machine) = open(store.clone()).await.unwrap();
    let entry = Entry { log_id: id(1, 1), payload: EntryPayload::Normal(change) };
    let error = apply(&mut machine, [entry.clone()]).unwrap_err();
    assert!(error.to_string().contains("newer build"), "{error}");

    let position = serde_json::to_string(&SnapshotMeta::default()).unwrap();
    let image = super::stored_image::compress(|json| write!(json, "{{\"feature_level\":{level}}}")).unwrap();
    let snapshot = [position.as_bytes(), b"\n", &image].concat();
    store.write(vec![MetaOp::Put(MetaKey::Snapshot, snapshot.into())]).await.unwrap();
    assert!(matches!(open(store).await, Err(StoreError::Unsupported(_))));

    let store = Arc::new(MemStore::default());
    store.write(vec![MetaOp::Put(MetaKey::Log(1), serde_json::to_vec(&entry).unwrap().into())]).await.unwrap();
    assert!(matches!(open(store).await, Err(StoreError::Unsupported(_))), "the log is not corrupt");
}

/// T45. Any later write that is synced would make the vote durable too, so the crash follows the vote immediately.
#[tokio::test]
async fn a_vote_is_durable_before_anything_else_is_written() {
    let store = Arc::new(MemStore::default());
    let (mut log, _machine) = open(store.clone()).await.unwrap();
    log.save_vote(&Vote::new(3, 1)).await.unwrap();
    store.crash(0);

    let (mut log, _machine) = open(store).await.unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(3, 1)));
}

#[tokio::test]
async fn a_crash_loses_neither_votes_nor_entries_that_were_acknowledged() {
    let store = Arc::new(MemStore::default());
    let (mut log, mut machine) = open(store.clone()).await.unwrap();
    log.save_vote(&Vote::new(3, 1)).await.unwrap();
    log.blocking_append([bootstrap(0, "c"), blank(3, 1), blank(3, 2)]).await.unwrap();
    log.save_committed(Some(id(3, 1))).await.unwrap();
    apply(&mut machine, [bootstrap(0, "c"), blank(3, 1)]).unwrap();
    store.crash(0);

    let (mut log, machine) = open(store).await.unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(3, 1)));
    let state = log.get_log_state().await.unwrap();
    assert_eq!(state.last_log_id, Some(id(3, 2)));
    // The committed position was not synced and is lost. It is only a hint: the log still has all entries.
    assert_eq!(log.read_committed().await.unwrap(), None);
    assert_eq!(machine.applied().image().version, MetadataVersion::ZERO);
    assert_eq!(log.try_get_log_entries(0..3).await.unwrap().len(), 3);
}

#[tokio::test]
async fn an_older_snapshot_never_replaces_a_newer_one() {
    let store = Arc::new(MemStore::default());
    let (_, mut machine) = open(store.clone()).await.unwrap();
    apply(&mut machine, [bootstrap(0, "c")]).unwrap();
    let mut slow = machine.get_snapshot_builder().await;
    apply(&mut machine, [blank(2, 1), blank(2, 2)]).unwrap();
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    slow.build_snapshot().await.unwrap();
    let (_, mut machine) = open(store).await.unwrap();
    assert_eq!(machine.get_current_snapshot().await.unwrap().unwrap().meta.last_log_id, Some(id(2, 2)));
}

#[tokio::test]
async fn a_corrupt_snapshot_does_not_replace_the_current_one() {
    let store = Arc::new(MemStore::default());
    let (_, mut machine) = open(store.clone()).await.unwrap();
    apply(&mut machine, [bootstrap(0, "c")]).unwrap();
    let meta = SnapshotMeta { last_log_id: Some(id(9, 9)), ..SnapshotMeta::default() };
    let garbage = Bytes::from_static(b"{\"version\":");
    assert!(machine.install_snapshot(&meta, garbage).await.is_err());
    assert_eq!(machine.applied().image().cluster_id, "c");
    assert_eq!(store.load().await.unwrap().snapshot, None);
}

#[tokio::test]
async fn corrupt_data_is_reported_when_the_store_is_opened() {
    let garbage = |key| vec![MetaOp::Put(key, bytes::Bytes::from_static(b"\xff{"))];
    let keys = [MetaKey::Vote, MetaKey::Committed, MetaKey::Purged, MetaKey::Snapshot, MetaKey::Log(3)];
    for key in keys {
        let store = Arc::new(MemStore::default());
        store.write(garbage(key.clone())).await.unwrap();
        let error = open(store).await.err().unwrap_or_else(|| panic!("{key:?} passed"));
        assert!(matches!(error, StoreError::Corrupt(_)), "{error}");
    }
    // The log has a gap, or was purged beyond the snapshot.
    for ops in [
        vec![entry_op(&blank(1, 3)), entry_op(&blank(1, 5))],
        vec![MetaOp::Put(MetaKey::Purged, serde_json::to_vec(&id(1, 2)).unwrap().into()), entry_op(&blank(1, 3))],
    ] {
        let store = Arc::new(MemStore::default());
        store.write(ops).await.unwrap();
        assert!(matches!(open(store).await.err(), Some(StoreError::Corrupt(_))));
    }
}

fn entry_op(entry: &Entry) -> MetaOp {
    MetaOp::Put(MetaKey::Log(entry.log_id.index), serde_json::to_vec(entry).unwrap().into())
}

#[tokio::test]
async fn brokers_that_are_a_little_behind_get_a_delta_and_others_a_snapshot() {
    let (_, mut machine) = open(Arc::new(MemStore::default())).await.unwrap();
    let applied = machine.applied();
    apply(&mut machine, [bootstrap(0, "c")]).unwrap();
    let entries = applied.entries_since(MetadataVersion::ZERO).unwrap();
    assert_eq!((entries.len(), entries[0].to()), (1, MetadataVersion::new(1)));
    assert!(applied.entries_since(MetadataVersion::new(1)).unwrap().is_empty());
    assert!(applied.entries_since(MetadataVersion::new(2)).is_none(), "a version that this cluster never had");
    assert!(Arc::ptr_eq(&applied.encoded_image().await, &applied.encoded_image().await));

    // The records before a snapshot are not kept, so there is no delta from an earlier version.
    let snapshot = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    let (_, mut other) = open(Arc::new(MemStore::default())).await.unwrap();
    let applied = other.applied();
    other.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    assert!(applied.entries_since(MetadataVersion::ZERO).is_none());
    assert_eq!(applied.image().cluster_id, "c");
}

/// A read after a purge or a truncation never returns a log with a gap (openraft #1795).
#[tokio::test]
async fn reads_return_no_log_with_a_gap() {
    let (mut log, _) = open(Arc::new(MemStore::default())).await.unwrap();
    log.blocking_append((0..10).map(|index| blank(1, index))).await.unwrap();
    log.purge(id(1, 4)).await.unwrap();
    assert!(log.limited_get_log_entries(3, 8).await.unwrap().is_empty());
    let indexes: BTreeSet<u64> =
        log.limited_get_log_entries(5, 8).await.unwrap().iter().map(|e| e.log_id.index).collect();
    assert_eq!(indexes, BTreeSet::from([5, 6, 7]));
}
