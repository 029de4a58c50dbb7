//! A file that exists only in memory: the first segment of a log that has no directory yet.

use std::io::{self, IoSlice};
use std::sync::Arc;

use futures::future::BoxFuture;
use highwater_types::TimestampMs;
use parking_lot::Mutex;

use super::{DiskFile, FileId};

/// Can be written and read. It has no identity, and nothing can make it durable.
#[derive(Default)]
pub(crate) struct MemoryFile {
    bytes: Mutex<Vec<u8>>,
}

fn not_on_disk() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "the file exists only in memory")
}

impl DiskFile for MemoryFile {
    fn write_at(&self, offset: u64, bufs: &[IoSlice<'_>]) -> io::Result<()> {
        let mut bytes = self.bytes.lock();
        let mut at = offset as usize;
        for buf in bufs {
            let end = at + buf.len();
            if bytes.len() < end {
                bytes.resize(end, 0);
            }
            bytes[at..end].copy_from_slice(buf);
            at = end;
        }
        Ok(())
    }

    fn read_at(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let bytes = self.bytes.lock();
        let rest = bytes.get(offset as usize..).unwrap_or_default();
        Ok(rest[..len.min(rest.len())].to_vec())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.bytes.lock().len() as u64)
    }

    fn file_id(&self) -> io::Result<FileId> {
        Err(not_on_disk())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.bytes.lock().resize(len as usize, 0);
        Ok(())
    }

    fn modified(&self) -> io::Result<Option<TimestampMs>> {
        Ok(None)
    }

    fn set_modified(&self, _time: TimestampMs) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, _offset: u64, _len: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync_blocking(&self) -> io::Result<()> {
        Err(not_on_disk())
    }

    fn sync(self: Arc<Self>) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(std::future::ready(self.sync_blocking()))
    }
}
