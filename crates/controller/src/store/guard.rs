//! Detects that the database has lost or changed writes.
//!
//! sled takes a corrupt message for the end of its log, or skips the rest of that segment, and reports no error. So
//! each batch also stores a [`Seal`], and the [`Guard`] file outside the database has the number of the last durable
//! batch.
//!
//! **Invariant**: the guard is never ahead of the durable database, and never behind an acknowledged write.
//!
//! Example: batch 8 is fsynced, then the guard is fsynced with the number 8, and then the batch is acknowledged. A
//! power loss leaves the database and the guard at 7 and 7, 8 and 7, or 8 and 8. Only corruption leaves 7 and 8.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::StoreError;

pub(super) const GUARD_FILE: &str = "last-write";
/// The size of a batch number with its CRC-32C.
const GUARD_BYTES: usize = 12;

/// Describes the database after a batch. The default describes a new database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Seal {
    /// The number of batches so far.
    pub number: u64,
    /// The sum of [`checksum_of`] all other keys and their values. A batch can update a sum without reading them all.
    pub checksum: u64,
}

pub(super) fn checksum_of(key: &[u8], value: &[u8]) -> u64 {
    u64::from(crc32c::crc32c_append(crc32c::crc32c(key), value))
}

impl Seal {
    pub(super) fn encode(self) -> Vec<u8> {
        [self.number.to_be_bytes(), self.checksum.to_be_bytes()].concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (number, checksum) = bytes.split_first_chunk::<8>()?;
        Some(Self { number: u64::from_be_bytes(*number), checksum: u64::from_be_bytes(checksum.try_into().ok()?) })
    }

    /// Checks the database that has this seal. `checksum` is that of its content, and `guarded` the guard's number.
    pub(super) fn check(self, checksum: u64, guarded: Option<u64>) -> Result<(), StoreError> {
        if checksum != self.checksum {
            return Err(StoreError::Corrupt("its content does not match its checksum".to_owned()));
        }
        let number = self.number;
        match guarded {
            Some(guarded) if guarded <= number => Ok(()),
            _ if number == 0 => Err(StoreError::Corrupt("all of its content is lost".to_owned())),
            Some(guarded) => Err(StoreError::RolledBack(format!("it has only {number} of {guarded} writes"))),
            None => Err(StoreError::RolledBack(format!("the file {GUARD_FILE} is missing or corrupt"))),
        }
    }
}

/// The file with the number of the last durable batch.
///
/// The file is overwritten in place, like PostgreSQL's `pg_control`. It fits into one sector, so a power loss leaves
/// the old or the new content.
pub(super) struct Guard(File);

impl Guard {
    /// Opens the file. A missing one is created without a number.
    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        let path = directory.join(GUARD_FILE);
        OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path).map(Self)
    }

    /// Returns `None` if the file is empty, unreadable or corrupt.
    pub(super) fn read(&self) -> Option<u64> {
        let mut bytes = [0_u8; GUARD_BYTES];
        self.0.read_exact_at(&mut bytes, 0).ok()?;
        let number = u64::from_be_bytes(*bytes.first_chunk::<8>()?);
        (Self::encode(number) == bytes).then_some(number)
    }

    /// Stores `number` durably.
    pub(super) fn write(&self, number: u64) -> io::Result<()> {
        self.0.write_all_at(&Self::encode(number), 0)?;
        self.0.sync_data()
    }

    fn encode(number: u64) -> Vec<u8> {
        let mut bytes = number.to_be_bytes().to_vec();
        let crc = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_be_bytes());
        bytes
    }
}
