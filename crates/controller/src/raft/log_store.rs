//! Stores Raft's log and vote in a [`MetaStore`].
//!
//! The whole log is also in memory. It is short, because snapshots shorten it, and replication reads it all the
//! time. Reads from memory can't fail either. A failed read could make openraft send a log with a gap (openraft
//! #1795).

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use bytes::Bytes;
use highwater_metadata::{ClusterImage, MetadataTerm, Record, UnsupportedLevel};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use serde::Serialize;
use tokio::time::Instant;

use super::keep_alive::WriteTimes;
use super::{Entry, LogId, StoreError, TypeConfig, Vote, decode};
use crate::store::{MetaKey, MetaOp, MetaStore, Stored};

/// The most bytes of entries in one message to a follower, unless one entry is larger.
const READ_BYTES_MAX: usize = 4 << 20;

/// Raft's log and vote. Clones share one log.
#[derive(Clone)]
pub struct LogStore {
    store: Arc<dyn MetaStore>,
    state: Arc<Mutex<RaftLog>>,
}

struct RaftLog {
    /// The entries by index, each with its stored size in bytes.
    entries: BTreeMap<u64, (Entry, usize)>,
    purged: Option<LogId>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    /// The vote that is stored or is being written.
    newest_vote: Option<Vote>,
    writes: WriteTimes,
}

impl RaftLog {
    fn last(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, (entry, _))| entry.log_id).or(self.purged)
    }

    fn entry(&self, index: u64) -> Option<&Entry> {
        self.entries.get(&index).map(|(entry, _)| entry)
    }

    /// Returns the last entry of this log that is known to be committed. All entries before it are committed too.
    fn last_committed(&self) -> Option<LogId> {
        let is_held = |id: &LogId| self.entry(id.index).is_some_and(|entry| entry.log_id == *id);
        self.committed.filter(is_held).max(self.purged)
    }

    /// Returns whether no log can have both `id` and the committed entries of this one. In one log, the ids grow with
    /// the index.
    fn excludes(&self, id: LogId) -> bool {
        let Some(committed) = self.last_committed() else { return false };
        match self.entry(id.index).filter(|_| id.index <= committed.index) {
            Some(own) => own.log_id != id,
            None => id.cmp(&committed) != id.index.cmp(&committed.index),
        }
    }

    /// Like [`Self::excludes`], but also for another change under the same id. The records themselves are not compared,
    /// because a controller of an earlier release may have left out fields that it does not know.
    fn excludes_entry(&self, entry: &Entry) -> bool {
        let outline = |entry: &Entry| match &entry.payload {
            EntryPayload::Normal(change) => Some((change.expected, change.expected_term, change.records.len())),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };
        let committed = self.entry(entry.log_id.index).filter(|own| Some(own.log_id) <= self.last_committed());
        self.excludes(entry.log_id) || committed.is_some_and(|own| outline(own) != outline(entry))
    }

    fn has_later_vote_than(&self, leader: Vote) -> bool {
        self.newest_vote.or(self.vote).is_some_and(|own| own.leader_id > leader.leader_id)
    }
}

/// Looks for a feature level that is too high in an entry that can't be parsed. Such an entry is not corrupt: a later
/// release wrote it, and the operator must not be told to wipe the store.
fn find_unsupported_level(entry: &[u8]) -> Option<UnsupportedLevel> {
    let entry: serde_json::Value = serde_json::from_slice(entry).ok()?;
    let records = entry.pointer("/payload/Normal/records")?.as_array()?;
    let mut raised = records.iter().filter(|record| record["type"] == "feature_raised");
    raised.find_map(|record| UnsupportedLevel::check(serde_json::from_value(record["level"].clone()).ok()?).err())
}

impl LogStore {
    /// Returns the id of the last entry.
    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.log().last()
    }

    /// Returns whether this controller has voted for, or followed, a later leader.
    pub(super) fn has_later_vote_than(&self, leader: Vote) -> bool {
        self.log().has_later_vote_than(leader)
    }

    /// Returns whether the log of `leader` can't have the entries that are committed here. That log is committed up to
    /// `committed`, and has `entries` after `previous`. A leader that was replaced may have any uncommitted entries.
    pub(super) fn is_contradicted_by(
        &self,
        leader: Vote,
        committed: Option<LogId>,
        previous: Option<LogId>,
        entries: &[Entry],
    ) -> bool {
        let log = self.log();
        let excludes = |id: Option<LogId>| id.is_some_and(|id| log.excludes(id));
        let excludes_sent = || excludes(previous) || entries.iter().any(|entry| log.excludes_entry(entry));
        excludes(committed) || (!log.has_later_vote_than(leader) && excludes_sent())
    }

    /// Returns an image with the version and the terms that `applied` has once the whole log is applied, and nothing
    /// else.
    pub(super) fn history_after(&self, applied: &ClusterImage) -> ClusterImage {
        let mut end = ClusterImage::default();
        end.version = applied.version;
        end.terms.clone_from(&applied.terms);
        for (entry, _) in self.log().entries.values() {
            if let EntryPayload::Normal(change) = &entry.payload
                && change.expected == end.version
            {
                for record in change.records.iter() {
                    if let Record::TermBegan { id, .. } = record {
                        end.terms.push(MetadataTerm { after: end.version, id: *id });
                    }
                    end.version = end.version.plus(1);
                }
            }
        }
        end
    }

    pub(crate) fn write_times(&self) -> WriteTimes {
        self.log().writes
    }

    /// Returns the vote that is stored or is being written.
    pub(super) fn newest_vote(&self) -> Option<Vote> {
        let log = self.log();
        log.newest_vote.or(log.vote)
    }

    /// Returns the stored size of all entries.
    pub(super) fn bytes(&self) -> usize {
        self.log().entries.values().map(|(_, bytes)| bytes).sum()
    }

    /// Writes `ops`, which have `bytes` bytes, and measures the time until they are durable.
    async fn write(&self, ops: Vec<MetaOp>, bytes: usize) -> io::Result<()> {
        self.log().writes.begin(bytes, Instant::now());
        let written = self.store.write(ops).await;
        self.log().writes.end(Instant::now());
        written.map_err(io::Error::other)
    }

    pub(super) fn open(store: Arc<dyn MetaStore>, stored: Stored) -> Result<Self, StoreError> {
        let mut entries = BTreeMap::new();
        let mut expected = None;
        for (index, bytes) in stored.log {
            if expected.is_some_and(|expected| expected != index) {
                return Err(StoreError::Corrupt(format!("the Raft log has a gap before index {index}")));
            }
            expected = Some(index + 1);
            let entry: Entry = decode("a Raft log entry", &bytes)
                .map_err(|corrupt| find_unsupported_level(&bytes).map_or(corrupt, StoreError::Unsupported))?;
            entries.insert(index, (entry, bytes.len()));
        }
        let decode_position = |bytes: Option<Bytes>| match bytes {
            Some(bytes) => decode::<Option<LogId>>("a Raft log position", &bytes),
            None => Ok(None),
        };
        let log = RaftLog {
            entries,
            purged: decode_position(stored.purged)?,
            vote: stored.vote.map(|bytes| decode("the Raft vote", &bytes)).transpose()?,
            committed: decode_position(stored.committed)?,
            newest_vote: None,
            writes: WriteTimes::default(),
        };
        Ok(Self { store, state: Arc::new(Mutex::new(log)) })
    }

    pub(super) fn purged(&self) -> Option<LogId> {
        self.log().purged
    }

    fn log(&self) -> MutexGuard<'_, RaftLog> {
        self.state.lock()
    }
}

fn encode<T: Serialize>(value: &T) -> io::Result<Bytes> {
    Ok(serde_json::to_vec(value)?.into())
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        Ok(self.log().entries.range(bounds).map(|(_, (entry, _))| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.log().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let log = self.log();
        let mut bytes = 0;
        let mut entries = Vec::new();
        for (_, (entry, size)) in log.entries.range(start..end) {
            bytes += size;
            if bytes > READ_BYTES_MAX && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        // Returns nothing if the first entry is missing. openraft would otherwise send a log with a gap
        // (openraft #1795).
        if entries.first().is_some_and(|first| first.log_id.index != start) {
            entries.clear();
        }
        Ok(entries)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let log = self.log();
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: log.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let bytes = encode(vote)?;
        let ops = vec![MetaOp::Put(MetaKey::Vote, bytes)];
        self.log().newest_vote = Some(*vote);
        self.write(ops, 0).await?;
        self.log().vote = Some(*vote);
        Ok(())
    }

    /// Does not wait for the disk. If the position is lost, the next start applies fewer entries at first and
    /// learns from the leader that the rest is committed.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.store.write_lazily(vec![MetaOp::Put(MetaKey::Committed, encode(&committed)?)]);
        self.log().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let log = self.log();
        Ok(log.committed.min(log.last()))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // Large entries take long to encode, too.
        self.log().writes.begin(0, Instant::now());
        let mut ops = Vec::new();
        let mut added = Vec::new();
        for entry in entries {
            let bytes = encode(&entry)?;
            added.push((entry, bytes.len()));
            ops.push(MetaOp::Put(MetaKey::Log(added[added.len() - 1].0.log_id.index), bytes));
        }
        self.write(ops, added.iter().map(|(_, bytes)| bytes).sum()).await?;
        self.log().entries.extend(added.into_iter().map(|entry| (entry.0.log_id.index, entry)));
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let since = last.map_or(0, |id| id.index + 1);
        self.write(vec![MetaOp::TruncateLog(since)], self.bytes()).await?;
        self.log().entries.split_off(&since);
        Ok(())
    }

    /// Removes the entries up to `upto` and stores that position in one atomic write. So a crash can't leave a
    /// log that begins later than the store says.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let ops = vec![MetaOp::Put(MetaKey::Purged, encode(&Some(upto))?), MetaOp::PurgeLog(upto.index)];
        self.write(ops, self.bytes()).await?;
        let mut log = self.log();
        log.purged = Some(upto);
        log.entries = log.entries.split_off(&(upto.index + 1));
        Ok(())
    }
}
