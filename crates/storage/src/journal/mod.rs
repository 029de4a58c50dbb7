//! The journal of a data directory: small appends to any number of logs become durable by one synchronous write.
//!
//! An append goes to its segment's page cache. To make it durable, the log copies it into the journal as an *entry*,
//! and leaves the segment unsynced. The entries that gather during one such write are written together, as a *group*. A
//! log is *flushed* later, by an fsync of its segment, and *pins* the journal from its oldest unflushed entry until
//! then. The journal is read only at a start after a crash, when recovery puts back what the segments lack.
//!
//! **Example.** Logs A and B are flushed up to offsets 10 and 70.
//! 1. Both append a record. The two entries are written as the group at page 500. A and B are durable up to 11 and 71.
//! 2. A appends again, which is the group at page 501. A and B both pin page 500.
//! 3. B is flushed. A still pins page 500, so the ring must not overwrite it.
//! 4. The power fails, and A's segment ends at offset 10. Recovery appends offsets 10 and 11 from pages 500 and 501.
//!
//! **Invariants**
//! - J1. Every batch between a log's flushed and durable offset is in a synced group that the log pins. Pinned pages
//!   are not overwritten.
//! - J2. An entry begins at its log's durable offset, and is only made if appends are all that the log has to sync. So
//!   a new segment or a truncation is synced in the log's own files before the next entry.
//! - J3. A recovery point never passes the flushed offset, unless it is the log's start.
//! - J4. Only the newest group can be torn, and nobody was told about that one. It counts if all its pages are intact.
//!   If an older page is corrupt that a log pinned, any log that uses the journal may lack records, and is possibly
//!   truncated. It still gets back all entries before that page.
//! - J5. After a failed write or fdatasync the journal takes nothing more, and the data directory goes offline. While
//!   the journal is full or not started, logs sync their own files.
//! - J6. An entry is put back only into the log that it came from ([`LogOrigin`](crate::LogOrigin)), and only behind a
//!   batch of the leader epoch that preceded it, where no later segment begins. So whatever a crash interrupts, the log
//!   is one that the replica once had.
//! - J7. A log's synced checkpoint or placeholder names the journal before the log's first entry, and until the log is
//!   closed or recovered. So a log that meets another journal or none is possibly truncated: its directory was moved,
//!   or the file was replaced.
//! - J8. Expired pages are overwritten with zeroes, so that no copy of a deleted record stays in a quiet journal. A
//!   page is erased only after a synced group has said that no log needs it. Recovery would take it for corrupt before.
//!
//! A journal is never continued. Once no log names it any more, it is replaced by an empty one with another id.

mod format;
mod read;
mod ring;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::Bytes;
use highwater_metrics::Counter;
use highwater_types::TopicPartition;
use highwater_types::reach::{self, Mark};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::disk::{self, DiskFile};
use crate::status::DirStatus;
pub(crate) use format::PAGE_BYTES;
pub use format::{EntryHeader, JournalId};
pub(crate) use read::read_journal;
pub use read::{JournalContent, JournaledRun};
pub(crate) use ring::{GroupId, PAGES_MIN};
use ring::{Ring, SealedGroup};

/// The name of the journal in its data directory.
pub const JOURNAL_FILE: &str = "journal";
/// The most bytes of batches in one entry. With more, writing them twice costs as much as an fsync of the segment.
pub(crate) const ENTRY_BYTES_MAX: u64 = 64 << 10;

/// The file grows by writes of this size. Larger ones get larger folios in Linux's page cache, which make each later
/// write of a page more expensive.
static ZEROES: [u8; 32 << 10] = [0; _];

/// The journal of one data directory; see the module. The default takes no entries.
#[derive(Default)]
pub struct Journal {
    status: Arc<DirStatus>,
    /// The journal of the previous run, without the entries of logs that were recovered since.
    previous: Mutex<JournalContent>,
    /// The logs whose checkpoints may name that journal or the running one.
    users: Mutex<BTreeSet<TopicPartition>>,
    /// `None` until the journal is started, and after it was stopped.
    running: Mutex<Option<Running>>,
    /// Held while the file is written or synced.
    writing: tokio::sync::Mutex<()>,
    filling: Notify,
    unpinned: Notify,
    counters: JournalCounters,
}

struct Running {
    file: Arc<dyn DiskFile>,
    ring: Ring,
}

/// A log's entries in the journal that its checkpoint names.
#[derive(Default)]
pub(crate) struct Leftover {
    pub(crate) runs: Vec<JournaledRun>,
    /// The named journal is missing (J7), or some of its groups are (J4).
    pub(crate) may_be_incomplete: bool,
}

/// Counts what a journal has written since the process started.
#[derive(Default)]
pub struct JournalCounters {
    /// Each group costs one flush of the device.
    pub groups: Counter,
    pub entries: Counter,
    /// The bytes of all groups, with their padding.
    pub bytes: Counter,
    /// The entries for which the journal had no room. Their logs synced their own files.
    pub overflows: Counter,
}

impl Journal {
    /// Creates a journal that is not started. `found` is that of the previous run, and `logs` are those of the data
    /// directory.
    pub(crate) fn new(
        status: Arc<DirStatus>,
        found: JournalContent,
        logs: impl Iterator<Item = TopicPartition>,
    ) -> Self {
        let users = logs.filter(|_| found.id.is_some()).collect();
        Self { status, previous: Mutex::new(found), users: Mutex::new(users), ..Self::default() }
    }

    pub fn counters(&self) -> &JournalCounters {
        &self.counters
    }

    /// Returns the number of bytes that logs pin. `None` if the journal is not running.
    pub fn pinned_bytes(&self) -> Option<u64> {
        self.with_ring(|ring| ring.pinned_pages() * PAGE_BYTES as u64)
    }

    /// Resolves when there may be [`overdue`](Self::overdue) logs. For one task at a time.
    pub async fn wait_until_filling(&self) {
        self.filling.notified().await;
    }

    /// Returns the logs that pin expired entries or more than half of the journal, the oldest pin first. Call
    /// [`Log::request_flush`](crate::Log::request_flush) for them, or the journal becomes full.
    pub fn overdue(&self) -> Vec<TopicPartition> {
        self.with_ring(|ring| ring.overdue().collect()).unwrap_or_default()
    }

    pub fn is_overdue(&self, partition: TopicPartition) -> bool {
        self.with_ring(|ring| ring.is_overdue(partition)) == Some(true)
    }

    /// Resolves when this log is not [`overdue`](Self::overdue).
    pub async fn wait_until_flushed(&self, partition: TopicPartition) {
        loop {
            let unpinned = self.unpinned.notified();
            if !self.is_overdue(partition) {
                return;
            }
            unpinned.await;
        }
    }

    /// Lets the entries expire that were written before the previous call. Call this regularly, then flush the
    /// [`overdue`](Self::overdue) logs, and then [erase](Self::erase_expired).
    pub fn expire_entries(&self) {
        self.with_ring(Ring::expire);
    }

    /// Durably erases some of the expired entries that no log pins (J8), and returns whether there were any. An error
    /// takes the data directory offline. Do not cancel this: an interrupted group counts as a failed one (J5).
    pub async fn erase_expired(&self) -> bool {
        if self.status.offline_reason().is_some() {
            return false;
        }
        let erased = self.erase_next_pages().await;
        erased.inspect_err(|error| self.status.take_offline(&format!("erasing old records: {error}"))).unwrap_or(false)
    }

    async fn erase_next_pages(&self) -> io::Result<bool> {
        if let Some(group) = self.with_ring(Ring::release_expired).flatten() {
            self.commit(group).await?;
        }
        // The lock keeps new groups from taking the place of these pages meanwhile.
        let _writing = self.writing.lock().await;
        let next = self.with_ring(|ring| ring.pages_to_erase()).flatten();
        let (Some(file), Some((pages, position))) = (self.file(), next) else { return Ok(false) };
        write_zeroes(&*file, position, (pages.end - pages.start) * PAGE_BYTES as u64).map_err(in_journal)?;
        file.sync().await.map_err(in_journal)?;
        self.with_ring(|ring| ring.on_erased(pages.end));
        Ok(true)
    }

    fn with_ring<T>(&self, work: impl FnOnce(&mut Ring) -> T) -> Option<T> {
        self.running.lock().as_mut().map(|running| work(&mut running.ring))
    }

    /// Returns the id of the running journal.
    pub(crate) fn id(&self) -> Option<JournalId> {
        self.with_ring(|ring| ring.id)
    }

    /// Returns what recovery needs for a log that names the journal `id`. With `None`, the log has lost its checkpoint.
    pub(crate) fn leftover(&self, partition: TopicPartition, id: Option<JournalId>) -> Leftover {
        let previous = self.previous.lock();
        if id.is_some() && id != previous.id {
            return Leftover { runs: Vec::new(), may_be_incomplete: true };
        }
        Leftover {
            runs: previous.runs.get(&partition).cloned().unwrap_or_default(),
            may_be_incomplete: previous.is_corrupt,
        }
    }

    /// Returns a log that still `exists` and may name this journal or that of the previous run.
    pub(crate) fn any_user(&self, exists: impl Fn(TopicPartition) -> bool) -> Option<TopicPartition> {
        let mut users = self.users.lock();
        while users.first().is_some_and(|partition| !exists(*partition)) {
            users.pop_first();
        }
        users.first().copied()
    }

    /// Notes that the log is about to name the running journal.
    pub(crate) fn add_user(&self, partition: TopicPartition) {
        self.users.lock().insert(partition);
    }

    /// Notes that the log names no journal any more: it was recovered, closed or deleted.
    pub(crate) fn remove_user(&self, partition: TopicPartition) {
        self.users.lock().remove(&partition);
        self.previous.lock().runs.remove(&partition);
        self.unpin(partition);
    }

    /// Notes that the log was flushed, and needs none of its entries any more.
    pub(crate) fn unpin(&self, partition: TopicPartition) {
        if self.with_ring(|ring| ring.unpin(partition)) == Some(true) {
            self.unpinned.notify_waiters();
        }
    }

    /// Durably replaces the content of `file` by an empty journal. Blocks.
    pub(crate) fn format(file: &dyn DiskFile, id: JournalId) -> io::Result<()> {
        // Pages of the old journal must not come back beside the new ones.
        file.truncate(0).and_then(|()| file.sync_blocking())?;
        file.write_at(0, &[IoSlice::new(&format::first_page(id))])?;
        file.sync_blocking()
    }

    /// Takes entries from now on, in a `file` that was just [formatted](Self::format). It grows to `pages` pages.
    pub(crate) fn start(&self, file: Arc<dyn DiskFile>, id: JournalId, pages: u64) {
        *self.previous.lock() = JournalContent::default();
        *self.running.lock() = Some(Running { file, ring: Ring::new(id, pages) });
    }

    /// Takes no more entries. The journal must have no users.
    pub(crate) fn stop(&self) {
        *self.running.lock() = None;
    }

    /// Returns the file, if the journal is running.
    pub(crate) fn file(&self) -> Option<Arc<dyn DiskFile>> {
        self.running.lock().as_ref().map(|running| Arc::clone(&running.file))
    }

    /// Adds an entry to the next group, and returns that group. `None` if the journal has no room or is not running.
    /// Without `batches`, the entry voids the earlier ones of its log.
    pub(crate) fn add(&self, header: &EntryHeader, batches: &[Bytes]) -> Option<GroupId> {
        let group = self.with_ring(|ring| ring.add(header, batches))?;
        reach::mark_if(group.is_none(), Mark::JournalFull);
        if group.is_some() { &self.counters.entries } else { &self.counters.overflows }.inc();
        group
    }

    /// Makes `group` durable. The first caller writes and syncs it, and the others find that done.
    pub(crate) async fn commit(&self, group: GroupId) -> io::Result<()> {
        let _writing = self.writing.lock().await;
        let (file, sealed) = {
            let mut running = self.running.lock();
            let Running { file, ring } = running.as_mut().ok_or_else(|| io::Error::other("the journal is closed"))?;
            if ring.is_synced(group) {
                return Ok(());
            }
            let sealed = ring.seal().ok_or_else(|| io::Error::other("an earlier write to the journal has failed"))?;
            (Arc::clone(file), sealed)
        };
        self.write(file, &sealed).await.map_err(in_journal)?;
        if self.with_ring(Ring::on_synced) == Some(true) {
            self.filling.notify_one();
        }
        Ok(())
    }

    /// Writes a group durably, and extends the file if that is due.
    async fn write(&self, file: Arc<dyn DiskFile>, group: &SealedGroup) -> io::Result<()> {
        let pages = format::encode_group(group.header, &group.entries);
        self.counters.groups.inc();
        self.counters.bytes.add(pages.len() as u64);
        let must_grow = self.with_ring(|ring| ring.pages_to_allocate()).flatten().is_some();
        if !must_grow && pages.len() <= group.bytes_to_end {
            return file.write_durably(group.position, pages).await;
        }
        let (before_end, wrapped) = pages.split_at(pages.len().min(group.bytes_to_end));
        file.write_at(group.position, &[IoSlice::new(before_end)])?;
        if !wrapped.is_empty() {
            reach::mark(Mark::JournalGroupWraps);
            file.write_at(0, &[IoSlice::new(wrapped)])?;
        }
        self.extend(&*file)?;
        file.sync().await
    }

    /// Fails if somebody has shortened the file, and extends it if that is due: after a full disk no group does that.
    /// Does nothing while a group is being written.
    pub(crate) fn check_length(&self) -> io::Result<()> {
        let (Ok(_writing), Some(file)) = (self.writing.try_lock(), self.file()) else { return Ok(()) };
        if Some(file.len()?) < self.with_ring(|ring| ring.allocated_bytes()) {
            return Err(io::Error::other("the journal was truncated"));
        }
        self.extend(&*file)
    }

    /// Writes zeroes ahead of the groups, until the file has its full size. So a group never fails without space,
    /// and it does not wait for the file system's own journal.
    fn extend(&self, file: &dyn DiskFile) -> io::Result<()> {
        let Some(pages) = self.with_ring(|ring| ring.pages_to_allocate()).flatten() else { return Ok(()) };
        let bytes = (pages.end - pages.start) * PAGE_BYTES as u64;
        if !self.status.has_room(bytes) {
            return Ok(());
        }
        let start = pages.start * PAGE_BYTES as u64;
        match write_zeroes(file, start, bytes) {
            // The logs need the space that a part of the zeroes has taken.
            Err(error) if disk::is_disk_full(&error) => return file.truncate(start),
            written => written?,
        }
        self.status.spend(bytes);
        self.with_ring(|ring| ring.on_allocated(pages.end));
        Ok(())
    }
}

fn write_zeroes(file: &dyn DiskFile, start: u64, bytes: u64) -> io::Result<()> {
    (0..bytes).step_by(ZEROES.len()).try_for_each(|done| {
        let zeroes = &ZEROES[..ZEROES.len().min((bytes - done) as usize)];
        file.write_at(start + done, &[IoSlice::new(zeroes)])
    })
}

fn in_journal(error: io::Error) -> io::Error {
    io::Error::other(format!("in the journal: {error}"))
}
