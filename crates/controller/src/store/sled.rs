//! Stores a controller's data on disk, in a sled database.
//!
//! One thread owns the database. It takes all waiting requests and applies them in order as one atomic batch.
//! Then it syncs the database and responds to all callers together (group commit).
//!
//! A sync takes two steps. sled's `flush` writes the data to the file, but does not force it to disk (sled
//! #1452). So `fdatasync` on the same file follows. Only one thread does this, because concurrent flushes can
//! hang (sled #1308). The [guard](super::guard) is written after that.
//!
//! sled writes a node of its tree that has 128 KiB or more to a separate file, a *blob*, which it never syncs. It does
//! so again after every ten changes of that node. So values are stored in pieces that keep the nodes smaller. A
//! converted store can still have larger pieces, so a sync covers new blobs too.

mod open;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::ops::{Bound, RangeInclusive};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use tokio::sync::oneshot;

use super::guard::{Guard, Seal, checksum_of};
use super::reserve::Reserve;
use super::{MetaKey, MetaOp, MetaStore, StoreError, Stored};

/// The largest piece of a value in bytes. A node has up to 16 pieces, and a few more before it is split.
const PIECE_BYTES: usize = 4 << 10;
/// The bytes of a value's length, with which its first piece begins.
const LENGTH_BYTES: usize = 8;
/// The key of the [`Seal`]. It sorts before the keys of all pieces.
const SEAL_KEY: &[u8] = b"a";
const BLOBS: &str = "blobs";
/// The most requests in one batch. This limits the memory that a batch takes.
const GROUP_MAX: usize = 1024;

/// A store in a sled database. Only one process at a time can open it.
pub struct SledStore {
    /// The queue of the database's thread. `None` only while the store is being dropped.
    requests: Option<Sender<StoreRequest>>,
    thread: Option<JoinHandle<()>>,
}

/// Closes the database before it returns, so that the directory can be opened again immediately.
impl Drop for SledStore {
    fn drop(&mut self) {
        self.requests = None;
        if let Some(thread) = self.thread.take() {
            // If the thread has panicked, all requests have failed already.
            let _ = thread.join();
        }
    }
}

/// A request to the database's thread.
enum StoreRequest {
    Load(oneshot::Sender<Result<Stored, StoreError>>),
    Write { ops: Vec<MetaOp>, done: Option<oneshot::Sender<Result<(), StoreError>>> },
}

impl SledStore {
    fn request(&self, request: StoreRequest) -> Result<(), StoreError> {
        let requests = self.requests.as_ref().ok_or(StoreError::Closed)?;
        requests.send(request).map_err(|_| StoreError::Closed)
    }
}

#[async_trait]
impl MetaStore for SledStore {
    async fn load(&self) -> Result<Stored, StoreError> {
        let (done, result) = oneshot::channel();
        self.request(StoreRequest::Load(done))?;
        result.await.map_err(|_| StoreError::Closed)?
    }

    async fn write(&self, ops: Vec<MetaOp>) -> Result<(), StoreError> {
        let (done, result) = oneshot::channel();
        self.request(StoreRequest::Write { ops, done: Some(done) })?;
        result.await.map_err(|_| StoreError::Closed)?
    }

    fn write_lazily(&self, ops: Vec<MetaOp>) {
        // If the store is closed, the next awaited write reports it.
        let _ = self.request(StoreRequest::Write { ops, done: None });
    }
}

/// Waits until sled has closed the database file. A thread of its pool may hold the file, and so its lock, for a moment
/// after the database is dropped. Gives up after about 5 s, because another process may have taken the lock.
fn wait_until_unlocked(file: &File) {
    for _ in 0..5000 {
        if flock(file, FlockOperation::NonBlockingLockExclusive) != Err(Errno::WOULDBLOCK) {
            return;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The state of the database's thread.
struct DatabaseThread {
    db: sled::Db,
    /// The database file, for `fdatasync`.
    file: File,
    directory: PathBuf,
    reserve: Reserve,
    guard: Guard,
    /// The seal of the last batch.
    seal: Seal,
    synced_blobs: BTreeSet<PathBuf>,
    failed: Option<StoreError>,
}

impl DatabaseThread {
    /// Serves requests until the store is dropped.
    fn run(mut self, queue: &Receiver<StoreRequest>) {
        while let Ok(first) = queue.recv() {
            let mut group = vec![first];
            while group.len() < GROUP_MAX {
                match queue.try_recv() {
                    Ok(next) => group.push(next),
                    Err(_) => break,
                }
            }
            self.serve_group(group);
        }
        if self.failed.is_none() && self.db.flush().is_ok() {
            // No caller waits for these last writes, so an error changes nothing.
            let _ = self.sync_files();
        }
        self.close();
    }

    fn close(self) {
        drop(self.db);
        wait_until_unlocked(&self.file);
    }

    fn serve_group(&mut self, group: Vec<StoreRequest>) {
        let mut ops = Vec::new();
        let mut waiting = Vec::new();
        for request in group {
            match request {
                StoreRequest::Write { ops: more, done } => {
                    ops.extend(more);
                    waiting.extend(done);
                }
                StoreRequest::Load(done) => {
                    // A load returns the effect of all writes before it.
                    let written = self.apply(std::mem::take(&mut ops));
                    let _ = done.send(written.and_then(|()| self.load()));
                }
            }
        }
        let mut result = self.apply(ops);
        if result.is_ok() && !waiting.is_empty() {
            result = self.sync();
        }
        for done in waiting {
            let _ = done.send(result.clone());
        }
    }

    fn apply(&mut self, ops: Vec<MetaOp>) -> Result<(), StoreError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if ops.is_empty() {
            return Ok(());
        }
        let size = |op: &MetaOp| if let MetaOp::Put(_, value) = op { value.len() as u64 } else { 0 };
        self.reserve.adjust(ops.iter().map(size).sum());
        let result = self.combine(ops).and_then(|batch| self.db.apply_batch(batch));
        result.map_err(|error| self.fail(&describe(&error)))
    }

    /// Combines all operations into one batch with the next seal. The last operation on a key wins.
    fn combine(&mut self, ops: Vec<MetaOp>) -> sled::Result<sled::Batch> {
        let mut effect: BTreeMap<Vec<u8>, Option<Bytes>> = BTreeMap::new();
        for op in ops {
            match op {
                MetaOp::Put(key, value) => {
                    // The old value is removed first, because it may have more pieces.
                    self.remove_range(&mut effect, piece_key(&key, 0)..=piece_key(&key, u32::MAX))?;
                    for (number, piece) in (0..).zip(split_into_pieces(&value)) {
                        effect.insert(piece_key(&key, number), Some(piece));
                    }
                }
                MetaOp::TruncateLog(from) => {
                    let from = piece_key(&MetaKey::Log(from), 0);
                    self.remove_range(&mut effect, from..=piece_key(&MetaKey::Log(u64::MAX), u32::MAX))?;
                }
                MetaOp::PurgeLog(upto) => {
                    let upto = piece_key(&MetaKey::Log(upto), u32::MAX);
                    self.remove_range(&mut effect, piece_key(&MetaKey::Log(0), 0)..=upto)?;
                }
            }
        }
        let mut batch = sled::Batch::default();
        for (key, value) in effect {
            let removed = self.db.get(&key)?.map_or(0, |old| checksum_of(&key, &old));
            let added = value.as_ref().map_or(0, |new| checksum_of(&key, new));
            self.seal.checksum = self.seal.checksum.wrapping_sub(removed).wrapping_add(added);
            match value {
                Some(value) => batch.insert(key, value.as_ref()),
                None => batch.remove(key),
            }
        }
        self.seal.number += 1;
        batch.insert(SEAL_KEY, self.seal.encode());
        Ok(batch)
    }

    /// Marks all keys in the range as removed, both stored ones and those in `effect`.
    fn remove_range(
        &self,
        effect: &mut BTreeMap<Vec<u8>, Option<Bytes>>,
        keys: RangeInclusive<Vec<u8>>,
    ) -> sled::Result<()> {
        effect.range_mut(keys.clone()).for_each(|(_, value)| *value = None);
        for key in self.db.range(keys).keys() {
            effect.insert(key?.to_vec(), None);
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        let synced = self.db.flush().map_err(|error| describe(&error));
        let synced = synced.and_then(|_| self.sync_files().map_err(|error| describe(&error.into())));
        let synced = synced.and_then(|()| self.guard.write(self.seal.number).map_err(|e| e.to_string()));
        synced.map_err(|reason| self.fail(&reason))
    }

    /// Syncs new blobs, and then the database file that refers to them.
    fn sync_files(&mut self) -> io::Result<()> {
        match self.sync_new_blobs() {
            // A shortage of descriptors must not stop the controller. The next sync covers the blobs.
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => {}
            synced => synced?,
        }
        self.file.sync_data()
    }

    fn sync_new_blobs(&mut self) -> io::Result<()> {
        let directory = self.directory.join(BLOBS);
        let blobs: BTreeSet<_> =
            std::fs::read_dir(&directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        let new: Vec<_> = blobs.difference(&self.synced_blobs).collect();
        for path in new.iter().copied().chain((!new.is_empty()).then_some(&directory)) {
            match File::open(path) {
                // sled removes blobs on its own threads.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                file => file?.sync_all()?,
            }
        }
        self.synced_blobs = blobs;
        Ok(())
    }

    fn fail(&mut self, reason: &str) -> StoreError {
        tracing::error!(directory = %self.directory.display(), reason, "the metadata store failed");
        let error = StoreError::Failed(reason.to_owned());
        self.failed = Some(error.clone());
        error
    }

    /// Iterates over the whole database, except the seal.
    fn pieces(&self) -> sled::Iter {
        self.db.range::<&[u8], _>((Bound::Excluded(SEAL_KEY), Bound::Unbounded))
    }

    fn load(&self) -> Result<Stored, StoreError> {
        let corrupt = |what: &str| StoreError::Corrupt(what.to_owned());
        let mut stored = Stored::default();
        let mut value = BytesMut::new();
        // The value that is being put together, with its length.
        let mut open: Option<(MetaKey, usize)> = None;
        for pair in self.pieces() {
            let (key, piece) = pair.map_err(|e| StoreError::Corrupt(e.to_string()))?;
            let (key, number) = parse_piece_key(&key).ok_or_else(|| corrupt("an unknown key"))?;
            if number == 0 {
                if open.is_some() {
                    return Err(corrupt("an incomplete value"));
                }
                let length = piece.first_chunk::<LENGTH_BYTES>().ok_or_else(|| corrupt("a value without a length"))?;
                let length = usize::try_from(u64::from_be_bytes(*length))
                    .map_err(|_| corrupt("a value with an impossible length"))?;
                open = Some((key.clone(), length));
                value.extend_from_slice(&piece[LENGTH_BYTES..]);
            } else {
                value.extend_from_slice(&piece);
            }
            let (expected, length) = open.as_ref().ok_or_else(|| corrupt("a value without its first piece"))?;
            if *expected != key || value.len() > *length {
                return Err(corrupt("pieces that do not fit together"));
            }
            if value.len() == *length {
                stored.apply(MetaOp::Put(key, value.split().freeze()));
                open = None;
            }
        }
        if open.is_some() { Err(corrupt("an incomplete value at the end")) } else { Ok(stored) }
    }
}

/// Returns the database key for a piece of a value. The keys sort the pieces of a value next to each other, and
/// the log by index.
fn piece_key(key: &MetaKey, number: u32) -> Vec<u8> {
    let mut bytes = match key {
        MetaKey::Identity => b"i".to_vec(),
        MetaKey::Vote => b"v".to_vec(),
        MetaKey::Committed => b"c".to_vec(),
        MetaKey::Purged => b"p".to_vec(),
        MetaKey::Snapshot => b"s".to_vec(),
        MetaKey::Log(index) => [b"l".as_slice(), &index.to_be_bytes()].concat(),
    };
    bytes.extend_from_slice(&number.to_be_bytes());
    bytes
}

fn parse_piece_key(bytes: &[u8]) -> Option<(MetaKey, u32)> {
    let (rest, number) = bytes.split_last_chunk::<4>()?;
    let (kind, rest) = rest.split_first()?;
    let key = match (kind, rest) {
        (b'i', []) => MetaKey::Identity,
        (b'v', []) => MetaKey::Vote,
        (b'c', []) => MetaKey::Committed,
        (b'p', []) => MetaKey::Purged,
        (b's', []) => MetaKey::Snapshot,
        (b'l', index) => MetaKey::Log(u64::from_be_bytes(index.try_into().ok()?)),
        _ => return None,
    };
    Some((key, u32::from_be_bytes(*number)))
}

/// Splits a value into pieces. The first one begins with the value's length.
fn split_into_pieces(value: &Bytes) -> Vec<Bytes> {
    let mut whole = BytesMut::with_capacity(LENGTH_BYTES + value.len());
    whole.extend_from_slice(&(value.len() as u64).to_be_bytes());
    whole.extend_from_slice(value);
    let mut whole = whole.freeze();
    let mut pieces = Vec::new();
    while whole.len() > PIECE_BYTES {
        pieces.push(whole.split_to(PIECE_BYTES));
    }
    pieces.push(whole);
    pieces
}

/// Describes a failed write. sled passes errors between its threads in their debug format, and keeps only their kind.
fn describe(error: &sled::Error) -> String {
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};
    match error {
        sled::Error::Io(error) if matches!(error.kind(), StorageFull | QuotaExceeded) => {
            "the disk of controller.data_dir is full; free some space, and start the controller again".to_owned()
        }
        error => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(index: u64, length: usize) -> MetaOp {
        MetaOp::Put(MetaKey::Log(index), Bytes::from(vec![index as u8; length]))
    }

    #[tokio::test]
    async fn reopening_gives_back_what_was_written_whatever_its_size() {
        let directory = tempfile::tempdir().unwrap();
        let sizes = [0, 1, PIECE_BYTES - 8, PIECE_BYTES - 7, PIECE_BYTES, 3 * PIECE_BYTES + 5, 1 << 20];
        let mut expected = Stored::default();
        let store = SledStore::open(directory.path()).unwrap();
        let mut ops: Vec<MetaOp> = sizes.iter().enumerate().map(|(i, &size)| put(i as u64, size)).collect();
        ops.push(MetaOp::Put(MetaKey::Snapshot, Bytes::from(vec![7; 5 * PIECE_BYTES])));
        ops.push(MetaOp::Put(MetaKey::Vote, Bytes::from_static(b"vote")));
        ops.push(MetaOp::Put(MetaKey::Snapshot, Bytes::from_static(b"shorter")));
        ops.push(MetaOp::TruncateLog(6));
        ops.push(put(6, 10));
        ops.push(MetaOp::PurgeLog(1));
        for op in ops {
            expected.apply(op.clone());
            store.write(vec![op]).await.unwrap();
        }
        assert_eq!(store.load().await.unwrap(), expected);
        drop(store);
        assert_eq!(SledStore::open(directory.path()).unwrap().load().await.unwrap(), expected);
    }

    #[tokio::test]
    async fn large_snapshots_and_entries_create_no_blobs() {
        let directory = tempfile::tempdir().unwrap();
        let store = SledStore::open(directory.path()).unwrap();
        for index in 1..60 {
            let mut ops = vec![put(index, if index % 7 == 0 { 300_000 } else { 100 })];
            ops.push(MetaOp::Put(MetaKey::Vote, Bytes::from(vec![index as u8])));
            if index % 20 == 1 {
                ops.push(MetaOp::Put(MetaKey::Snapshot, Bytes::from(vec![index as u8; 500_000])));
                ops.push(MetaOp::PurgeLog(index));
            }
            store.write(ops).await.unwrap();
            assert_eq!(std::fs::read_dir(directory.path().join(BLOBS)).unwrap().count(), 0, "after entry {index}");
        }
    }

    #[tokio::test]
    async fn an_interrupted_opening_does_not_corrupt_the_store() {
        let directory = tempfile::tempdir().unwrap();
        let store = SledStore::open(directory.path()).unwrap();
        store.write(vec![put(1, 100)]).await.unwrap();
        drop(store);
        std::fs::write(directory.path().join("snap.00000000000F0000.generating"), "cut sho").unwrap();
        assert_eq!(SledStore::open(directory.path()).unwrap().load().await.unwrap().log.len(), 1);
    }

    #[tokio::test]
    async fn a_batch_has_the_effect_of_its_operations_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let store = SledStore::open(directory.path()).unwrap();
        let big = 2 * PIECE_BYTES;
        store.write(vec![put(1, big), put(2, 1), put(3, 1)]).await.unwrap();
        let ops = vec![
            put(4, big),
            MetaOp::TruncateLog(3),
            put(3, 5),
            put(4, 2),
            put(5, big),
            MetaOp::TruncateLog(5),
            MetaOp::PurgeLog(1),
            MetaOp::Put(MetaKey::Purged, Bytes::from_static(b"1")),
        ];
        let mut expected = store.load().await.unwrap();
        ops.iter().cloned().for_each(|op| expected.apply(op));
        store.write(ops).await.unwrap();
        assert_eq!(store.load().await.unwrap(), expected);
        assert_eq!(expected.log.keys().copied().collect::<Vec<_>>(), [2, 3, 4]);
    }

    #[tokio::test]
    async fn opening_a_store_twice_fails_as_in_use() {
        let directory = tempfile::tempdir().unwrap();
        let _store = SledStore::open(directory.path()).unwrap();
        let error = SledStore::open(directory.path()).err().expect("the call is rejected");
        assert!(matches!(error, StoreError::Locked { .. }), "{error}");
    }

    #[tokio::test]
    async fn many_writers_at_once_all_get_a_response() {
        let directory = tempfile::tempdir().unwrap();
        let store = SledStore::open(directory.path()).unwrap();
        let writes = (0..500).map(|i| store.write(vec![put(i, 100)]));
        for result in futures::future::join_all(writes).await {
            result.unwrap();
        }
        assert_eq!(store.load().await.unwrap().log.len(), 500);
    }

    #[test]
    fn a_full_disk_is_named_in_words() {
        let error = sled::Error::Io(rustix::io::Errno::NOSPC.into());
        assert!(describe(&error.clone()).starts_with("the disk of controller.data_dir is full"));
    }
}
