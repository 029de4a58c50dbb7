//! Reads the files of a log for `highwater log dump`. They may be corrupt, or in use by a running broker. Nothing is
//! changed. Blocks.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use highwater_record::{Batch, BatchHeader};
use highwater_types::{LeaderEpoch, Offset};

pub use crate::checkpoint::Checkpoint;
use crate::checkpoint::CheckpointFile;
use crate::disk::{Disk, OpenMode};
use crate::epoch_file::EpochFile;
pub use crate::index::OffsetEntry;
use crate::index::OffsetIndex;
pub use crate::journal::{EntryHeader, JournalContent, JournalId, JournaledRun};
use crate::log_directory::{TOPIC_ID_FILE, segment_paths};
pub use crate::scan::Fault;
use crate::scan::{Scanned, Scanner};
use crate::time_index;
pub use crate::time_index::TimeEntry;

/// The content of a partition's directory, without its batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectoryDump {
    /// The partition that the directory belongs to: the first line of its `topic-id` file.
    pub partition: Option<String>,
    pub checkpoint: Option<Checkpoint>,
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// The `.log` files, in order.
    pub segments: Vec<PathBuf>,
}

/// An item at some position of a segment file.
#[derive(Debug, Clone)]
pub enum DumpItem {
    Batch {
        position: u64,
        header: BatchHeader,
        /// Whether the CRC in the batch is right.
        crc_ok: bool,
        bytes: Bytes,
    },
    /// Bytes that are not a batch, up to the next batch or the end of the file.
    Bad { position: u64, len: u64, fault: Fault },
}

/// Reads everything in a partition's directory, except the batches.
pub fn directory(disk: &dyn Disk, dir: &Path) -> io::Result<DirectoryDump> {
    let partition = crate::disk::read_small_file(disk, &dir.join(TOPIC_ID_FILE), 4096)?;
    Ok(DirectoryDump {
        partition: partition.map(|bytes| String::from_utf8_lossy(&bytes).lines().next().unwrap_or_default().to_owned()),
        checkpoint: CheckpointFile::load(disk, dir)?,
        epochs: EpochFile::load(disk, dir)?.history.entries().to_vec(),
        segments: segment_paths(disk, dir)?,
    })
}

/// Reads the journal of a data directory.
pub fn journal(disk: &dyn Disk, path: &Path) -> io::Result<JournalContent> {
    crate::journal::read_journal(&*disk.open(path, OpenMode::Read)?)
}

/// Returns the base offset in the name of a segment's file.
pub fn base_offset(path: &Path) -> Option<Offset> {
    path.file_stem()?.to_str()?.parse().ok().map(Offset::new)
}

/// Reads a `.log` file, and passes what it finds to `visit` until that returns `false`. The file may have any name.
pub fn segment(disk: &dyn Disk, path: &Path, mut visit: impl FnMut(DumpItem) -> bool) -> io::Result<()> {
    let file = disk.open(path, OpenMode::Read)?;
    let len = file.len()?;
    let first = match BatchHeader::parse(&file.read_at(0, highwater_record::HEADER_LEN)?) {
        Ok(header) => header.base_offset,
        Err(_) => Offset::ZERO,
    };
    let mut scanner = Scanner::new(&*file, 0, base_offset(path).unwrap_or(first), len).headers_only();
    loop {
        let at = scanner.position();
        let item = match scanner.next()? {
            Scanned::End => return Ok(()),
            Scanned::Batch { header, position } => {
                let bytes = scanner.batch_bytes(position, &header)?;
                let crc_ok = Batch::from_bytes(bytes.clone()).is_ok();
                DumpItem::Batch { position, header, crc_ok, bytes }
            }
            Scanned::Bad(fault) => {
                let next = scanner.find_next_good_batch(Offset::MAX)?;
                let end = next.map_or(len, |(position, _)| position);
                let offset = next.map_or(scanner.expected_offset(), |(_, offset)| offset);
                scanner.seek(end, offset);
                DumpItem::Bad { position: at, len: end - at, fault }
            }
        };
        if !visit(item) {
            return Ok(());
        }
    }
}

/// Reads the entries of the `.index` file beside a segment.
pub fn offset_index(disk: &dyn Disk, segment: &Path) -> io::Result<Vec<OffsetEntry>> {
    let index = OffsetIndex::load(disk, &segment.with_extension(crate::index::EXTENSION), u64::MAX)?;
    Ok(index.entries().to_vec())
}

/// Reads the entries of the `.timeindex` file beside a segment.
pub fn time_index(disk: &dyn Disk, segment: &Path) -> io::Result<Vec<TimeEntry>> {
    let index = time_index::TimeIndex::load(disk, &segment.with_extension(time_index::EXTENSION))?;
    Ok(index.entries().to_vec())
}
