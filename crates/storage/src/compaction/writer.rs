//! Writes the segment that replaces a group of old ones.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use highwater_record::{Batch, BatchHeader};
use highwater_types::{Offset, TimestampMs};

use super::filter::{BatchOutcome, PendingFiller};
use super::settle::TEMPORARY;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::index;
use crate::indexer::Indexer;

const WRITE_BYTES: usize = 1 << 20;

/// Writes the new segment.
pub(super) struct SegmentWriter {
    file: Arc<dyn DiskFile>,
    pub(super) temporary: [PathBuf; 3],
    base: Offset,
    interval: u32,
    index: Indexer,
    /// The length of the segment in bytes, with the batches that are not written yet.
    len: u64,
    /// Batches that are not written yet.
    waiting: Vec<Bytes>,
    waiting_bytes: usize,
    /// The filler that is not written yet, because it may still grow.
    pending_filler: Option<PendingFiller>,
    pub(super) is_changed: bool,
}

impl SegmentWriter {
    pub(super) fn new(disk: &dyn Disk, dir: &Path, base: Offset, interval: u32) -> io::Result<Self> {
        let temporary = [TEMPORARY, "compacted.index.tmp", "compacted.timeindex.tmp"]
            .map(|extension| index::path(dir, base, extension));
        let file = disk.open(&temporary[0], OpenMode::Create)?;
        file.truncate(0)?;
        Ok(Self {
            file,
            temporary,
            base,
            interval,
            index: Indexer::default(),
            len: 0,
            waiting: Vec::new(),
            waiting_bytes: 0,
            pending_filler: None,
            is_changed: false,
        })
    }

    pub(super) fn add(&mut self, batch: &Batch, outcome: BatchOutcome) -> io::Result<()> {
        let header = batch.header();
        match outcome {
            BatchOutcome::Drop => {
                let extended = self.pending_filler.as_mut().is_some_and(|pending_filler| pending_filler.extend(header));
                self.is_changed |= extended || !header.is_filler();
                if !extended {
                    self.write_pending_filler()?;
                    self.pending_filler = Some(PendingFiller::new(header));
                }
                Ok(())
            }
            BatchOutcome::Keep => {
                self.write_pending_filler()?;
                self.write(batch.bytes().clone())
            }
            BatchOutcome::Replace(bytes) => {
                self.is_changed = true;
                self.write_pending_filler()?;
                self.write(bytes)
            }
        }
    }

    fn write_pending_filler(&mut self) -> io::Result<()> {
        match self.pending_filler.take() {
            Some(pending_filler) => self.write(pending_filler.filler()),
            None => Ok(()),
        }
    }

    fn write(&mut self, bytes: Bytes) -> io::Result<()> {
        let header = BatchHeader::parse(&bytes).map_err(io::Error::other)?;
        self.index.add(self.base, &header, self.len, self.interval);
        self.len += bytes.len() as u64;
        if self.len > u64::from(u32::MAX) {
            return Err(io::Error::other("the segment would be larger than 4 GiB"));
        }
        self.waiting_bytes += bytes.len();
        self.waiting.push(bytes);
        if self.waiting_bytes >= WRITE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        let slices: Vec<IoSlice<'_>> = self.waiting.iter().map(|bytes| IoSlice::new(bytes)).collect();
        self.file.write_at(self.len - self.waiting_bytes as u64, &slices)?;
        self.waiting.clear();
        self.waiting_bytes = 0;
        Ok(())
    }

    /// Writes the remaining batches and the indexes, and fsyncs the files, but not their directory. `modified` is the
    /// time at which the records were written, which retention may use.
    pub(super) fn finish(
        mut self,
        disk: &dyn Disk,
        end: Offset,
        modified: Option<TimestampMs>,
    ) -> io::Result<(u64, TimestampMs, [PathBuf; 3])> {
        self.write_pending_filler()?;
        self.flush()?;
        if let Some(time) = modified {
            self.file.set_modified(time)?;
        }
        self.index.seal(self.base, end);
        self.index.times.seal(self.len);
        let [_, offsets, times] = &self.temporary;
        self.index.offsets.save(disk, offsets, 0)?;
        self.index.times.save(disk, times, 0)?;
        self.file.sync_blocking()?;
        for path in [offsets, times] {
            disk.open(path, OpenMode::ReadWrite)?.sync_blocking()?;
        }
        Ok((self.len, self.index.max_timestamp.unwrap_or(TimestampMs::NONE), self.temporary))
    }
}
