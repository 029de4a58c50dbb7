//! Opens the database, checks it against its [guard](crate::store::guard), and makes its files durable.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Once;
use std::sync::mpsc::channel;

use rustix::fs::{FlockOperation, flock};

use super::{DatabaseThread, SEAL_KEY, SledStore};
use crate::store::guard::{Guard, Seal, checksum_of};
use crate::store::reserve::Reserve;
use crate::store::{StoreError, Stored};

/// The database file, which sled locks.
const DATABASE: &str = "db";
/// The file in which sled stores its settings.
const SETTINGS: &str = "conf";
/// sled is read only at the start, and to find the values that a write replaces.
const CACHE_BYTES: u64 = 1 << 20;

impl SledStore {
    /// Opens the store in `directory`, and creates it if it does not exist. Fails if it has lost or changed an
    /// acknowledged write. Blocks, and is meant for the start of a process.
    pub fn open(directory: &Path) -> Result<Self, StoreError> {
        Self::open_with(directory, false)
    }

    /// Like [`Self::open`]. With `accepts_rollback`, the store continues from an intact earlier state.
    pub(crate) fn open_with(directory: &Path, accepts_rollback: bool) -> Result<Self, StoreError> {
        let mut database = DatabaseThread::open(directory)?;
        if let Err(error) = database.verify(accepts_rollback) {
            database.close();
            return Err(error);
        }
        let (requests, queue) = channel();
        let thread = std::thread::Builder::new()
            .name("metadata-store".to_owned())
            .spawn(move || database.run(&queue))
            .map_err(|error| open_error(directory, &error))?;
        Ok(Self { requests: Some(requests), thread: Some(thread) })
    }

    /// Adds the seal and the guard to a store of the previous format, unless `check` rejects its content. The previous
    /// release can't open the store afterwards.
    ///
    /// The call is idempotent, and safe against crashes. It does not replace a guard that a store has lost.
    pub fn add_guard<E: From<StoreError>>(
        directory: &Path,
        check: impl FnOnce(&Stored) -> Result<(), E>,
    ) -> Result<(), E> {
        if !directory.join(DATABASE).exists() {
            return Ok(());
        }
        let guard = Guard::open(directory).map_err(|error| open_error(directory, &error))?;
        if guard.read() > Some(0) {
            return Ok(());
        }
        let mut database = DatabaseThread::open(directory)?;
        let result = database.add_seal(check);
        database.close();
        result
    }

    /// Adds the way to recover to each panic of sled. sled panics on some corrupt files, and a release build aborts at
    /// a panic, so no error can be returned.
    pub(crate) fn explain_panics() {
        static INSTALLED: Once = Once::new();
        INSTALLED.call_once(|| {
            let previous = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                previous(panic);
                if panic.location().is_some_and(|location| location.file().contains("/sled-")) {
                    let error = StoreError::Corrupt("sled panics".to_owned());
                    eprintln!("error: if this happens again at the next start, {error}");
                }
            }));
        });
    }
}

impl DatabaseThread {
    /// Opens the database without checking its content.
    fn open(directory: &Path) -> Result<Self, StoreError> {
        let failed = |error: io::Error| open_error(directory, &error);
        // Other users must not read the credentials in the metadata.
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
        let guard = Guard::open(directory).map_err(failed)?;
        if !directory.join(DATABASE).try_exists().map_err(failed)? {
            if guard.read() > Some(0) {
                return Err(StoreError::Corrupt(format!("the file {DATABASE} is missing")));
            }
            // The guard is durable first, so a power loss can't leave a database without one.
            guard.write(0).and_then(|()| sync_path(directory)).map_err(failed)?;
        }
        let reserve = Reserve::new(directory);
        let db = open_sled(directory, &reserve)?;
        let file = File::open(directory.join(DATABASE)).map_err(failed)?;
        sync_entries(directory).and_then(|()| sync_path(directory)).map_err(failed)?;
        reserve.adjust(0);
        let seal = db.get(SEAL_KEY).map_err(|error| corrupt(&error))?;
        Ok(Self {
            db,
            file,
            directory: directory.to_owned(),
            reserve,
            guard,
            seal: seal.and_then(|bytes| Seal::decode(&bytes)).unwrap_or_default(),
            synced_blobs: BTreeSet::new(),
            failed: None,
        })
    }

    fn verify(&mut self, accepts_rollback: bool) -> Result<(), StoreError> {
        match self.seal.check(self.checksum()?, self.guard.read()) {
            Err(StoreError::RolledBack(reason)) if accepts_rollback => {
                tracing::warn!(%reason, "the metadata store continues from an earlier state");
            }
            checked => checked?,
        }
        // The database may be ahead of the guard, and Raft acknowledges stored entries without writing them again.
        self.sync()
    }

    fn add_seal<E: From<StoreError>>(&mut self, check: impl FnOnce(&Stored) -> Result<(), E>) -> Result<(), E> {
        let stored = self.load()?;
        if self.seal.number > 0 || stored == Stored::default() {
            return Ok(());
        }
        check(&stored)?;
        self.guard.write(0).map_err(|error| open_error(&self.directory, &error))?;
        self.seal = Seal { number: 1, checksum: self.checksum()? };
        self.db.insert(SEAL_KEY, self.seal.encode()).map_err(|error| open_error(&self.directory, &error))?;
        self.sync().map_err(E::from)
    }

    /// Computes [`Seal::checksum`] from the whole database.
    fn checksum(&self) -> Result<u64, StoreError> {
        let mut checksum = 0_u64;
        for pair in self.pieces() {
            let (key, piece) = pair.map_err(|error| corrupt(&error))?;
            checksum = checksum.wrapping_add(checksum_of(&key, &piece));
        }
        Ok(checksum)
    }
}

fn open_error(directory: &Path, error: &dyn std::error::Error) -> StoreError {
    StoreError::Open { path: directory.display().to_string(), reason: error.to_string() }
}

fn corrupt(error: &sled::Error) -> StoreError {
    StoreError::Corrupt(error.to_string())
}

fn open_sled(directory: &Path, reserve: &Reserve) -> Result<sled::Db, StoreError> {
    let config = sled::Config::new().path(directory).cache_capacity(CACHE_BYTES).flush_every_ms(None);
    let open = || {
        prepare_files(directory)?;
        config.open()
    };
    let mut opened = open();
    while matches!(&opened, Err(sled::Error::Io(io)) if io.kind() == io::ErrorKind::StorageFull)
        && reserve.release_part()
    {
        opened = open();
    }
    opened.map_err(|error| match &error {
        // sled reports a lock that another process holds as a general I/O error.
        sled::Error::Io(io) if io.to_string().contains("could not acquire lock") => {
            StoreError::Locked { path: directory.display().to_string() }
        }
        sled::Error::Io(io) if io.kind() != io::ErrorKind::UnexpectedEof => open_error(directory, &error),
        _ => corrupt(&error),
    })
}

/// Prepares the files that a crash may have left for sled's recovery.
///
/// - sled writes a snapshot of its page table each time it is opened. The database file is fsynced first, because the
///   snapshot must not refer to data that is only in the page cache.
/// - An unfinished snapshot is removed, because sled would reject the database. The previous one is still there.
/// - The settings are removed, because sled does not write them atomically. They are constants, which it writes again.
fn prepare_files(directory: &Path) -> io::Result<()> {
    let db = File::open(directory.join(DATABASE)).ok();
    if let Some(db) = &db {
        // If another process has the database open, its files are left alone. sled reports the conflict when it
        // opens the database.
        if flock(db, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Ok(());
        }
        db.sync_data()?;
    }
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == SETTINGS || name.to_string_lossy().ends_with(".generating") {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Fsyncs each file and subdirectory of `directory`. sled never fsyncs its settings, nor the files of a restored copy.
fn sync_entries(directory: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        File::open(entry?.path())?.sync_all()?;
    }
    Ok(())
}

/// Makes the names in `directory` durable, and the whole path to it (T24). Any directory on that path may be new.
fn sync_path(directory: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    let sync = |path: &Path| File::open(path)?.sync_all();
    sync(directory)?;
    std::path::absolute(directory)?.ancestors().skip(1).try_for_each(|ancestor| match sync(ancestor) {
        // The directory belongs to another user, or to a file system without fsync.
        Err(error) if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidInput | Unsupported) => {
            Ok(())
        }
        synced => synced,
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::executor::block_on;
    use tempfile::TempDir;

    use super::*;
    use crate::store::guard::GUARD_FILE;
    use crate::store::sled::piece_key;
    use crate::store::{MetaKey, MetaOp, MetaStore};

    const WRITES: u8 = 10;
    const ENTRY_BYTES: usize = 100;

    /// Returns a closed store. Write number `n` has added the entry `n`, whose bytes are all `n`.
    fn written() -> TempDir {
        let directory = tempfile::tempdir().unwrap();
        let store = SledStore::open(directory.path()).unwrap();
        for index in 1..=WRITES {
            let entry = MetaOp::Put(MetaKey::Log(index.into()), Bytes::from(vec![index; ENTRY_BYTES]));
            block_on(store.write(vec![entry])).unwrap();
        }
        directory
    }

    fn count_entries(directory: &TempDir, accepts_rollback: bool) -> Result<u8, StoreError> {
        let store = SledStore::open_with(directory.path(), accepts_rollback)?;
        let stored = block_on(store.load())?;
        Ok(stored.log.len() as u8)
    }

    fn flip_bit(path: &Path, position: usize) {
        let mut bytes = std::fs::read(path).unwrap();
        bytes[position] ^= 1;
        std::fs::write(path, bytes).unwrap();
    }

    fn remove_key(directory: &TempDir, key: &[u8]) {
        let database = DatabaseThread::open(directory.path()).unwrap();
        database.db.remove(key).unwrap().unwrap();
        database.db.flush().unwrap();
        database.close();
    }

    #[test]
    fn a_flipped_bit_is_rejected_until_the_rollback_is_accepted() {
        for index in [2, 6, WRITES] {
            let directory = written();
            let path = directory.path().join(DATABASE);
            let bytes = std::fs::read(&path).unwrap();
            let entry = bytes.windows(ENTRY_BYTES).position(|window| window.iter().all(|byte| *byte == index));
            flip_bit(&path, entry.unwrap() + ENTRY_BYTES / 2);
            for _ in 0..2 {
                let error = count_entries(&directory, false).unwrap_err();
                assert!(matches!(error, StoreError::RolledBack(_)), "entry {index}: {error}");
            }
            assert_eq!(count_entries(&directory, true).unwrap(), index - 1);
            assert_eq!(count_entries(&directory, false).unwrap(), index - 1);
        }
    }

    #[test]
    fn a_lost_entry_or_database_is_never_accepted() {
        let directory = written();
        remove_key(&directory, &piece_key(&MetaKey::Log(WRITES.into()), 0));
        assert!(matches!(count_entries(&directory, true), Err(StoreError::Corrupt(_))));

        let directory = written();
        std::fs::remove_file(directory.path().join(DATABASE)).unwrap();
        assert!(matches!(count_entries(&directory, true), Err(StoreError::Corrupt(_))));
        File::create(directory.path().join(DATABASE)).unwrap();
        assert!(matches!(count_entries(&directory, true), Err(StoreError::Corrupt(_))));
    }

    #[test]
    fn a_corrupt_or_missing_guard_is_rejected() {
        let directory = written();
        let path = directory.path().join(GUARD_FILE);
        flip_bit(&path, 11);
        assert!(matches!(count_entries(&directory, false), Err(StoreError::RolledBack(_))));
        std::fs::remove_file(&path).unwrap();
        SledStore::add_guard::<StoreError>(directory.path(), |_| Ok(())).unwrap();
        assert!(matches!(count_entries(&directory, false), Err(StoreError::RolledBack(_))));
        assert_eq!(count_entries(&directory, true).unwrap(), WRITES);
    }

    #[test]
    fn the_files_that_a_power_loss_leaves_are_accepted() {
        let new = tempfile::tempdir().unwrap();
        std::fs::write(new.path().join(GUARD_FILE), [0_u8; 12]).unwrap();
        assert_eq!(count_entries(&new, false).unwrap(), 0);

        let directory = written();
        std::fs::write(directory.path().join(SETTINGS), [0_u8; 62]).unwrap();
        let guard = Guard::open(directory.path()).unwrap();
        guard.write(u64::from(WRITES) - 1).unwrap();
        assert_eq!(count_entries(&directory, false).unwrap(), WRITES);
        assert_eq!(guard.read(), Some(u64::from(WRITES)));
    }

    #[test]
    fn a_store_of_the_previous_format_gets_a_guard_unless_it_is_rejected() {
        let directory = written();
        remove_key(&directory, SEAL_KEY);
        std::fs::remove_file(directory.path().join(GUARD_FILE)).unwrap();
        assert!(SledStore::add_guard(directory.path(), |_| Err(StoreError::Closed)).is_err());
        assert!(count_entries(&directory, false).is_err());
        SledStore::add_guard::<StoreError>(directory.path(), |_| Ok(())).unwrap();
        assert_eq!(count_entries(&directory, false).unwrap(), WRITES);
    }
}
