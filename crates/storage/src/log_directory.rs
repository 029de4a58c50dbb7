//! The directory of a log: the partition that it belongs to, and the names of its files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_types::{BrokerEpoch, LeaderEpoch, Offset, TopicPartition};

use crate::checkpoint::CheckpointFile;
use crate::disk::{self, Disk, DiskFile, OpenMode};
use crate::error::OpenError;
use crate::log::remove_files;
use crate::{index, segment, time_index};

/// The file that says which partition the directory belongs to (T21).
pub(crate) const TOPIC_ID_FILE: &str = "topic-id";
/// The length of the last line of that file: eight hexadecimal digits and a line break.
const CHECKSUM_LINE_LEN: usize = 9;

/// When a log was created. The broker tells by it whether the log is outdated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogOrigin {
    /// The broker epoch of the broker's run.
    pub run: BrokerEpoch,
    /// The partition's leader epoch, as the broker knew it.
    pub leader_epoch: LeaderEpoch,
}

impl LogOrigin {
    /// The origin of a log that counts as older than any other.
    pub const OLDEST: Self = Self { run: BrokerEpoch::NONE, leader_epoch: LeaderEpoch::NONE };
}

/// The partition that a directory belongs to, and when the directory was created (`None`: not known).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DirectoryOwner {
    pub(crate) partition: TopicPartition,
    pub(crate) origin: Option<LogOrigin>,
}

impl DirectoryOwner {
    /// Returns one line with the partition, one for each epoch of a known origin, and one with their checksum.
    pub(crate) fn encode(self) -> String {
        let origin = self.origin.map(|origin| format!("{}\n{}\n", origin.run, origin.leader_epoch));
        let lines = format!("{}\n{}", self.partition, origin.unwrap_or_default());
        format!("{lines}{}", checksum_line(lines.as_bytes()))
    }

    /// Returns `None` if the file is torn or corrupt.
    fn decode(file: &[u8]) -> Option<Self> {
        let (lines, checksum) = file.split_at(file.len().checked_sub(CHECKSUM_LINE_LEN)?);
        if checksum == checksum_line(lines).as_bytes() { Self::parse_lines(lines) } else { None }
    }

    /// Parses the lines before the checksum. A log without epochs counts as older than any other.
    pub(crate) fn parse_lines(lines: &[u8]) -> Option<Self> {
        let lines: Vec<&str> = str::from_utf8(lines).ok()?.strip_suffix('\n')?.split('\n').collect();
        let (partition, origin) = match lines[..] {
            [partition] => (partition, LogOrigin::OLDEST),
            [partition, run, leader_epoch] => {
                let run = BrokerEpoch::new(run.parse().ok()?);
                (partition, LogOrigin { run, leader_epoch: LeaderEpoch::new(leader_epoch.parse().ok()?) })
            }
            _ => return None,
        };
        Some(Self { partition: parse_partition(partition)?, origin: Some(origin) })
    }
}

fn checksum_line(lines: &[u8]) -> String {
    format!("{:08x}\n", crc32c::crc32c(lines))
}

/// Parses the name of a partition's directory, which is exactly `<topic id>-<partition>`.
pub(crate) fn parse_partition(name: &str) -> Option<TopicPartition> {
    let (topic, partition) = name.split_once('-')?;
    let partition = TopicPartition::new(topic.parse().ok()?, partition.parse().ok()?);
    (partition.to_string() == name).then_some(partition)
}

/// Returns when the directory was created, if the directory belongs to `partition` and still says it.
pub(crate) fn origin(disk: &dyn Disk, dir: &Path, partition: TopicPartition) -> io::Result<Option<LogOrigin>> {
    let Some(found) = disk::read_small_file(disk, &dir.join(TOPIC_ID_FILE), 4096)? else { return Ok(None) };
    Ok(DirectoryOwner::decode(&found).filter(|owner| owner.partition == partition).and_then(|owner| owner.origin))
}

/// Marks a new directory as `owner`'s. Fails if the directory belongs to another partition. Returns when it was
/// created.
///
/// A torn or corrupt file is written again, because the directory's name has the partition too. An existing log then
/// has no origin: that of `owner` could make an outdated log look new.
pub(crate) fn claim_directory(
    disk: &dyn Disk,
    dir: &Path,
    owner: DirectoryOwner,
) -> Result<Option<LogOrigin>, OpenError> {
    let path = dir.join(TOPIC_ID_FILE);
    let io = |source| OpenError::Io { path: path.clone(), source };
    let file = disk::read_small_file(disk, &path, 4096).map_err(io)?.unwrap_or_default();
    let origin = match DirectoryOwner::decode(&file) {
        Some(found) if found.partition == owner.partition => return Ok(found.origin),
        Some(DirectoryOwner { partition: found, .. }) => {
            return Err(OpenError::WrongPartition { path: dir.to_owned(), expected: owner.partition, found });
        }
        None if !file.is_empty() && content(disk, dir).map_err(io)? == DirectoryContent::Log => {
            tracing::warn!(path = %path.display(), "a log's topic-id file is corrupt or torn, and is written again");
            None
        }
        None => owner.origin,
    };
    write_owner(disk, dir, DirectoryOwner { origin, ..owner }).map_err(io)?;
    Ok(origin)
}

/// Marks a directory as `owner`'s, whatever it has said before. Returns the file, which is not synced.
pub(crate) fn write_owner(disk: &dyn Disk, dir: &Path, owner: DirectoryOwner) -> io::Result<Arc<dyn DiskFile>> {
    disk::write_file(disk, &dir.join(TOPIC_ID_FILE), owner.encode().as_bytes())
}

/// Creates the directory and claims it, so that its origin is on the disk before any other file in it.
pub(crate) fn claim_durably(disk: &dyn Disk, dir: &Path, owner: DirectoryOwner) -> Result<(), OpenError> {
    let io = |source| OpenError::Io { path: dir.to_owned(), source };
    disk.create_dir_all(dir).map_err(io)?;
    claim_directory(disk, dir, owner)?;
    disk.open(&dir.join(TOPIC_ID_FILE), OpenMode::ReadWrite).and_then(|file| file.sync_blocking()).map_err(io)?;
    disk.sync_dir_blocking(dir).map_err(io)
}

/// The content of a partition's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirectoryContent {
    /// A segment or a checkpoint.
    Log,
    /// No log, but something that may hold records, such as a segment that somebody has renamed.
    MaybeRecords,
    NoRecords,
}

/// Returns what a partition's directory contains, and changes nothing.
pub(crate) fn content(disk: &dyn Disk, dir: &Path) -> io::Result<DirectoryContent> {
    let entries = disk.read_dir(dir)?;
    let has_segment = entries.iter().any(|entry| base_offset(&entry.name, segment::EXTENSION).is_some());
    Ok(if has_segment || CheckpointFile::load(disk, dir)?.is_some() {
        DirectoryContent::Log
    } else if entries.iter().any(|entry| entry.is_dir || entry.name.contains(".log")) {
        DirectoryContent::MaybeRecords
    } else {
        DirectoryContent::NoRecords
    })
}

/// Returns the base offset that is the name of a segment's file, if the file has this extension.
fn base_offset(name: &str, extension: &str) -> Option<Offset> {
    let stem = name.strip_suffix(extension)?.strip_suffix('.')?;
    let digits = stem.len() == 20 && stem.bytes().all(|byte| byte.is_ascii_digit());
    digits.then(|| stem.parse().ok().map(Offset::new)).flatten()
}

/// Returns the base offset of the segment to which a file belongs. `None` if it is neither a segment nor an index.
pub(crate) fn segment_of(name: &str) -> Option<Offset> {
    [segment::EXTENSION, index::EXTENSION, time_index::EXTENSION].iter().find_map(|kind| base_offset(name, kind))
}

/// Returns the base offsets of the segments, in order. Removes leftovers: temporary files, and indexes without a
/// segment.
pub(crate) fn segment_base_offsets(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<Offset>> {
    let entries = disk.read_dir(dir)?;
    let bases: Vec<Offset> = entries.iter().filter_map(|entry| base_offset(&entry.name, segment::EXTENSION)).collect();
    for entry in &entries {
        let indexed = [index::EXTENSION, time_index::EXTENSION].iter().find_map(|kind| base_offset(&entry.name, kind));
        if indexed.is_some_and(|base| !bases.contains(&base)) || entry.name.ends_with(".tmp") {
            remove_files(disk, &[dir.join(&entry.name)])?;
        }
    }
    Ok(bases)
}

/// Returns the paths of the `.log` files, and removes nothing. For the dump.
pub(crate) fn segment_paths(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = disk.read_dir(dir)?;
    let logs = entries.iter().filter(|entry| entry.name.ends_with(".log"));
    Ok(logs.map(|entry| dir.join(&entry.name)).collect())
}
