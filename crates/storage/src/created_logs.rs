//! The file `created-logs` of a data dir lists the partitions of which the broker has had a log. It tells a log that
//! was never created from one that was removed with its records (T52).
//!
//! **Example.** Broker 1 is the only in-sync replica of the new partitions P and Q. It creates the log of P, lists P,
//! and acknowledges records. It is killed before it has heard of Q. Then somebody removes the directory of P. The next
//! start finds neither log. P is listed, so its log is lost. Q is not, so its log is created as if nothing had happened.
//!
//! Each run of the broker writes a new list, and appends the logs that it creates. An empty log has nothing to lose, so
//! its entry is not fsynced before the log gets a record. That fsync covers all entries, so the logs of a topic share one.
//!
//! **Invariants**
//! - A log is listed durably before any of its records counts as durable. If its records are acknowledged without an
//!   fsync, it is listed in the page cache before that.
//! - Any other log is listed only once it is durable itself. So no power loss makes a new log look like a removed one.
//! - A list that can't be continued is emptied durably. A list that is empty, corrupt or missing proves nothing.
//!   Only the loss of appended entries is not noticed, because zeroes or a shorter file look like torn writes there.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use highwater_types::{BrokerEpoch, PartitionId, TopicId, TopicPartition};
use parking_lot::Mutex;

use crate::disk::{self, Disk, DiskFile};

const FILE_NAME: &str = "created-logs";
const FILE_BYTES_MAX: u64 = 256 << 20;
const ENTRY_BYTES: usize = 34;
/// The first and the last byte of an entry. A torn write leaves a 0 in one of these places, and a flipped bit does not.
const ENTRY_MARK: u8 = 0xFF;
/// The topic of the first entry. That entry has the run that has written the list. Its partition is the number of
/// entries with which the list was begun.
const HEADER_TOPIC: TopicId = TopicId::from_u128(0);

/// The content of a data dir's list of created logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreatedLogs {
    /// The run of the broker that has written the list. The list lacks the logs of later runs, if there were any.
    pub run: BrokerEpoch,
    /// Each partition with the earliest run in which its log may have acknowledged records.
    pub logs: BTreeMap<TopicPartition, BrokerEpoch>,
}

impl CreatedLogs {
    /// Returns the list in `data_dir`. `None` if it is missing, empty or corrupt, or can't be read.
    pub(crate) fn load(disk: &dyn Disk, data_dir: &Path) -> Option<Self> {
        let bytes = disk::read_small_file(disk, &data_dir.join(FILE_NAME), FILE_BYTES_MAX).ok()??;
        let mut entries = bytes.chunks_exact(ENTRY_BYTES);
        let (header, run) = decode(entries.next()?).filter(|(header, _)| header.topic == HEADER_TOPIC)?;
        let initial = (0..header.partition.get()).map(|_| decode(entries.next()?));
        let mut logs: BTreeMap<_, _> = initial.collect::<Option<_>>()?;
        // An appended entry that is torn was never synced, so nothing has relied on it.
        for entry in entries.filter(|entry| entry[0] != 0 && entry[ENTRY_BYTES - 1] != 0) {
            let (partition, since) = decode(entry)?;
            logs.entry(partition).or_insert(since);
        }
        Some(Self { run, logs })
    }
}

fn encode(entries: impl IntoIterator<Item = (TopicPartition, BrokerEpoch)>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (partition, run) in entries {
        let start = bytes.len();
        bytes.put_u8(ENTRY_MARK);
        bytes.put_slice(partition.topic.as_bytes());
        bytes.put_u32(partition.partition.get());
        bytes.put_i64(run.get());
        bytes.put_u32(crc32c::crc32c(&bytes[start..]));
        bytes.put_u8(ENTRY_MARK);
    }
    bytes
}

/// Returns `None` if `entry`, which has [`ENTRY_BYTES`], is corrupt.
fn decode(entry: &[u8]) -> Option<(TopicPartition, BrokerEpoch)> {
    let mut fields = &entry[1..];
    let partition = TopicPartition::new(TopicId::from_u128(fields.get_u128()), PartitionId::new(fields.get_u32()));
    let decoded = (partition, BrokerEpoch::new(fields.get_i64()));
    (encode([decoded]) == entry).then_some(decoded)
}

/// Appends to the list of the current run. All logs of a data dir share it. It does nothing before the list is begun.
#[derive(Default)]
pub struct CreatedLogsFile {
    open: Mutex<Option<OpenList>>,
    /// Held during an fsync, so that logs that need one at the same time wait for it, and do not repeat it.
    syncing: tokio::sync::Mutex<()>,
}

struct OpenList {
    run: BrokerEpoch,
    /// Stays open, so that listing a log needs no free file descriptor.
    file: Arc<dyn DiskFile>,
    len: u64,
    /// The length up to which the file is durable. `None` after a failed fsync, because a later one would prove nothing
    /// (T44).
    synced_len: Option<u64>,
    /// Each listed log, with the length up to which the file has to be durable for it.
    logs: BTreeMap<TopicPartition, u64>,
}

/// An fsync that the list needs.
struct ListSync {
    file: Arc<dyn DiskFile>,
    /// The length of the file before the fsync.
    len: u64,
}

impl CreatedLogsFile {
    /// Durably replaces the list in `data_dir`. After an error, either the old list stays, or the new one is continued.
    /// Blocks.
    pub(crate) fn begin(&self, disk: &dyn Disk, data_dir: &Path, list: &CreatedLogs) -> io::Result<()> {
        let path = data_dir.join(FILE_NAME);
        let temporary = path.with_extension("tmp");
        let logs = list.logs.iter().map(|(partition, since)| (*partition, *since));
        let count = u32::try_from(list.logs.len()).map_err(io::Error::other)?;
        let header = TopicPartition::new(HEADER_TOPIC, PartitionId::new(count));
        let bytes = encode([(header, list.run)].into_iter().chain(logs));
        // On a full disk every byte counts, so an incomplete file is removed.
        let file = disk::write_file(disk, &temporary, &bytes).inspect_err(|_| _ = disk.remove_file(&temporary))?;
        file.sync_blocking()?;
        let len = bytes.len() as u64;
        let logs = list.logs.keys().map(|partition| (*partition, len)).collect();
        *self.open.lock() = Some(OpenList { run: list.run, file, len, synced_len: Some(len), logs });
        disk.rename(&temporary, &path)?;
        disk.sync_dir_blocking(data_dir)
    }

    /// Lists these logs in the page cache, unless they are listed. On a full disk the list is given up, which blocks on
    /// an fsync.
    pub(crate) fn add(&self, partitions: &[TopicPartition]) -> io::Result<()> {
        let mut open = self.open.lock();
        let Some(list) = &mut *open else { return Ok(()) };
        let new: Vec<_> = partitions.iter().copied().filter(|partition| !list.logs.contains_key(partition)).collect();
        if new.is_empty() {
            return Ok(());
        }
        let bytes = encode(new.iter().map(|partition| (*partition, list.run)));
        match list.file.write_at(list.len, &[IoSlice::new(&bytes)]) {
            Err(error) if disk::is_disk_full(&error) => {
                list.file.truncate(0)?;
                list.file.sync_blocking()?;
                *open = None;
            }
            written => {
                written?;
                list.len += bytes.len() as u64;
                list.logs.extend(new.into_iter().map(|partition| (partition, list.len)));
            }
        }
        Ok(())
    }

    /// Lists a log durably. That takes no fsync if one has begun since the log was [added](Self::add).
    pub(crate) async fn add_durably(&self, partition: TopicPartition) -> io::Result<()> {
        self.add(&[partition])?;
        let _only_sync = self.syncing.lock().await;
        let Some(ListSync { file, len }) = self.sync_needed_by(&[partition])? else { return Ok(()) };
        let synced = file.sync().await;
        self.finish_sync(len, synced)
    }

    /// Does the same for several logs, and blocks.
    pub(crate) fn add_durably_blocking(&self, partitions: &[TopicPartition]) -> io::Result<()> {
        self.add(partitions)?;
        let Some(ListSync { file, len }) = self.sync_needed_by(partitions)? else { return Ok(()) };
        self.finish_sync(len, file.sync_blocking())
    }

    /// Returns `None` if the entries of these logs are durable, or if there is no list.
    fn sync_needed_by(&self, partitions: &[TopicPartition]) -> io::Result<Option<ListSync>> {
        let open = self.open.lock();
        let Some(list) = &*open else { return Ok(None) };
        let synced_len = list.synced_len.ok_or_else(earlier_sync_failed)?;
        let is_durable = |partition| list.logs.get(partition).is_some_and(|len| *len <= synced_len);
        Ok((!partitions.iter().all(is_durable)).then(|| ListSync { file: Arc::clone(&list.file), len: list.len }))
    }

    /// Notes the `result` of an fsync that began when the file had `len` bytes. Fails if this or another one has failed.
    fn finish_sync(&self, len: u64, result: io::Result<()>) -> io::Result<()> {
        let mut open = self.open.lock();
        let Some(list) = &mut *open else { return result };
        let before = list.synced_len.take();
        result?;
        list.synced_len = Some(before.ok_or_else(earlier_sync_failed)?.max(len));
        Ok(())
    }
}

fn earlier_sync_failed() -> io::Error {
    io::Error::other(format!("an earlier fsync of {FILE_NAME} has failed"))
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;
    use crate::disk::sim::{Crash, SimDisk};

    const RUN: BrokerEpoch = BrokerEpoch::new(5);

    fn partition(index: u32) -> TopicPartition {
        TopicPartition::new(TopicId::from_u128(7), PartitionId::new(index))
    }

    /// Returns a durable list with partition 0 from an earlier run, and partition 1 from this one.
    fn two_logs(hardware: &SimDisk) -> CreatedLogsFile {
        let file = CreatedLogsFile::default();
        let list = CreatedLogs { run: RUN, logs: [(partition(0), BrokerEpoch::NONE)].into() };
        file.begin(&*hardware.mount(), Path::new("/"), &list).unwrap();
        file.add_durably_blocking(&[partition(1)]).unwrap();
        file
    }

    fn load(hardware: &SimDisk) -> Option<CreatedLogs> {
        CreatedLogs::load(&*hardware.mount(), Path::new("/"))
    }

    #[test]
    fn torn_entries_leave_the_synced_ones_valid() {
        for seed in 0..200 {
            let hardware = SimDisk::new(seed);
            let file = two_logs(&hardware);
            (2..5).for_each(|index| file.add(&[partition(index)]).unwrap());
            hardware.crash(Crash::Power);
            let CreatedLogs { run, logs } = load(&hardware).unwrap();
            assert_eq!((run, logs[&partition(0)], logs[&partition(1)]), (RUN, BrokerEpoch::NONE, RUN), "seed {seed}");
        }
    }

    #[test]
    fn no_entry_becomes_durable_after_a_failed_fsync() {
        let hardware = SimDisk::new(1);
        let file = two_logs(&hardware);
        file.add(&[partition(2), partition(3)]).unwrap();
        hardware.fail_syncs(Some("created-logs"));
        block_on(file.add_durably(partition(2))).unwrap_err();
        hardware.fail_syncs(None);
        block_on(file.add_durably(partition(3))).unwrap_err();
    }

    #[test]
    fn a_list_with_any_flipped_bit_proves_nothing() {
        for bit in 0..3 * ENTRY_BYTES * 8 {
            let hardware = SimDisk::new(1);
            two_logs(&hardware);
            hardware.flip_bit(&Path::new("/").join(FILE_NAME), bit as u64 / 8, (bit % 8) as u8).unwrap();
            assert_eq!(load(&hardware), None, "bit {bit}");
        }
    }

    #[test]
    fn a_list_that_has_lost_an_initial_entry_proves_nothing() {
        for is_zeroed in [false, true] {
            let hardware = SimDisk::new(1);
            let file = two_logs(&hardware).open.into_inner().unwrap().file;
            if is_zeroed {
                file.write_at(ENTRY_BYTES as u64, &[IoSlice::new(&[0; ENTRY_BYTES])]).unwrap();
            } else {
                file.truncate(ENTRY_BYTES as u64).unwrap();
            }
            assert_eq!(load(&hardware), None, "zeroed: {is_zeroed}");
        }
    }

    #[test]
    fn a_list_that_lacks_a_log_because_the_disk_was_full_proves_nothing() {
        let hardware = SimDisk::new(1);
        let file = two_logs(&hardware);
        hardware.set_capacity(hardware.used_bytes());
        file.add_durably_blocking(&[partition(2)]).unwrap();
        hardware.crash(Crash::PowerLosingAll);
        assert_eq!(load(&hardware), None);
    }
}
