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
    /// Returns one line with the partition. If the origin is known, one line each follows with its two epochs.
    fn encode(self) -> String {
        let origin = self.origin.map(|origin| format!("{}\n{}\n", origin.run, origin.leader_epoch));
        format!("{}\n{}", self.partition, origin.unwrap_or_default())
    }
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
    Ok(found.strip_prefix(format!("{partition}\n").as_bytes()).and_then(parse_origin))
}

/// Parses what follows the line with the partition. A missing epoch counts as older than any that was written down.
fn parse_origin(lines: &[u8]) -> Option<LogOrigin> {
    if lines.is_empty() {
        return Some(LogOrigin::OLDEST);
    }
    let (run, rest) = str::from_utf8(lines).ok()?.split_once('\n')?;
    let leader_epoch = rest.strip_suffix('\n').and_then(|epoch| epoch.parse().ok());
    Some(LogOrigin {
        run: BrokerEpoch::new(run.parse().ok()?),
        leader_epoch: leader_epoch.map_or(LeaderEpoch::NONE, LeaderEpoch::new),
    })
}

/// Marks a new directory as `owner`'s. Fails if the directory belongs to another partition. Returns when it was
/// created.
pub(crate) fn claim_directory(
    disk: &dyn Disk,
    dir: &Path,
    owner: DirectoryOwner,
) -> Result<Option<LogOrigin>, OpenError> {
    let path = dir.join(TOPIC_ID_FILE);
    let io = |source| OpenError::Io { path: path.clone(), source };
    let expected = format!("{}\n", owner.partition);
    let found = disk::read_small_file(disk, &path, 4096).map_err(io)?.unwrap_or_default();
    if let Some(origin) = found.strip_prefix(expected.as_bytes()) {
        return Ok(parse_origin(origin));
    }
    // A crash right after the file was created can leave a part of its content, with zeroes in between. Then it is
    // written again.
    let is_part = |(found, expected): (&u8, u8)| *found == 0 || *found == expected;
    if found.iter().zip(expected.bytes()).all(is_part)
        && found.iter().skip(expected.len()).all(|byte| is_origin_byte(*byte))
    {
        write_owner(disk, dir, owner).map_err(io)?;
        return Ok(owner.origin);
    }
    let found = String::from_utf8_lossy(&found).trim().to_owned();
    Err(OpenError::WrongPartition { path: dir.to_owned(), expected: owner.partition, found })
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

fn is_origin_byte(byte: u8) -> bool {
    byte == 0 || byte == b'\n' || byte == b'-' || byte.is_ascii_digit()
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
