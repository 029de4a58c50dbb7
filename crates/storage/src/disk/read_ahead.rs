//! Reads old records ahead of their readers, past the page cache, while the disk is fast.
//!
//! A consumer that replays a topic, and a replica that is copied, read each byte once. In the page cache these bytes
//! would push out the newest records, which everybody reads. Filling new pages also takes the kernel several times as
//! long as a read with `O_DIRECT` into a buffer that is used again.
//!
//! Example, with chunks of 4 MiB and a file that is not in the page cache:
//! 1. A consumer reads from 4 MiB on, and announces the chunk at 8 MiB. A probe of one byte shows that the chunk is not
//!    cached, so a disk thread reads it into a buffer.
//! 2. The consumer reads from 8 MiB on, and gets slices of that buffer. A read from 12 MiB on frees the buffer.
//!
//! A read goes through the page cache if there is no buffer, or if the direct read fails. All reads do so on a slow
//! disk, because there it matters more that a second reader of the same records needs no disk.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::FileId;

/// The size of a chunk. Each chunk begins at a multiple of it.
pub(crate) const READ_AHEAD_BYTES: u64 = 4 << 20;
const CHUNK_LEN: usize = READ_AHEAD_BYTES as usize;
/// The alignment in memory that `O_DIRECT` needs on all common disks.
const ALIGNMENT: usize = 4096;
/// The most buffers of one disk, including those that unsent responses still refer to. A reader needs two.
const LENT_MAX: usize = 16;
/// The most buffers that are kept for later chunks.
const SPARE_MAX: usize = 2;
/// A chunk that nobody has read for this long is dropped, because its reader has probably ended.
const UNUSED_TIME_MAX: Duration = Duration::from_secs(10);
/// A disk is slow if it needs longer than this for a chunk on average, which means less than about 500 MB/s.
const CHUNK_TIME_MAX: Duration = Duration::from_millis(8);
/// The time after which a slow disk gets direct reads again.
const SLOW_DISK_PAUSE: Duration = Duration::from_secs(10);

/// The chunks that one disk has read ahead.
#[derive(Default)]
pub(super) struct ReadAhead {
    chunks: Mutex<Vec<KeptChunk>>,
    /// Set, under the lock of `chunks`, while there may be any. Otherwise writes and reads do not take that lock.
    has_chunks: AtomicBool,
    buffers: Arc<Mutex<Buffers>>,
    speed: Arc<Mutex<DiskSpeed>>,
}

/// Tells from the times of direct reads whether the disk is slow.
#[derive(Default)]
struct DiskSpeed {
    running_reads: u32,
    /// A moving average of the disk's time for a chunk.
    chunk_time: Duration,
    slow_until: Option<Instant>,
}

impl DiskSpeed {
    /// Notes the end of a read. Reads that run at the same time share the disk, so each counts with a part of its time.
    fn end_read(&mut self, took: Duration, now: Instant) {
        // A single stall does not make a disk slow.
        let share = (took / self.running_reads).min(2 * CHUNK_TIME_MAX);
        self.running_reads -= 1;
        self.chunk_time = (7 * self.chunk_time + share) / 8;
        if self.chunk_time > CHUNK_TIME_MAX {
            self.slow_until = Some(now + SLOW_DISK_PAUSE);
            self.chunk_time = Duration::ZERO;
        }
    }

    fn is_slow(&self, now: Instant) -> bool {
        self.slow_until.is_some_and(|until| now < until)
    }
}

struct KeptChunk {
    file: FileId,
    offset: u64,
    /// A read in the chunk that begins here drops this one.
    dropped_at: u64,
    used_at: Instant,
    chunk: Arc<Chunk>,
}

/// A part of a file that is read once, by the first thread that calls [`Chunk::load`].
pub(super) struct Chunk {
    offset: u64,
    /// The file, opened for direct reads, and the buffer. Both are taken out when the read begins.
    source: Mutex<Option<(File, Buffer)>>,
    /// `None` if the read has failed.
    bytes: OnceLock<Option<Bytes>>,
    speed: Arc<Mutex<DiskSpeed>>,
}

impl Chunk {
    /// Returns the bytes, and reads them first if no other thread has begun to. A reader must not wait for the
    /// background job to start, because both use the same threads.
    pub(super) fn load(&self) -> Option<&Bytes> {
        let read = || {
            let (file, mut buffer) = self.source.lock().take()?;
            self.speed.lock().running_reads += 1;
            let began = Instant::now();
            let read = rustix::io::pread(&file, buffer.as_mut(), self.offset);
            self.speed.lock().end_read(began.elapsed(), Instant::now());
            // The probe has brought a page into the page cache, which would mislead the next probe.
            super::platform::NATIVE.evict(&file, self.offset, READ_AHEAD_BYTES);
            (read == Ok(CHUNK_LEN)).then(|| Bytes::from_owner(buffer))
        };
        self.bytes.get_or_init(read).as_ref()
    }
}

/// The result of [`ReadAhead::announce`].
pub(super) enum Announced {
    /// The caller has to load this chunk in the background.
    New(Arc<Chunk>),
    /// The chunk was announced before.
    Known,
    /// No buffer is used: the caller asks the kernel to read ahead.
    Declined,
}

impl ReadAhead {
    /// Notes that the chunk at `offset` will be read soon. `open_direct` returns the file for direct reads, or `None`
    /// if the page cache should be used.
    pub(super) fn announce(&self, file: FileId, offset: u64, open_direct: impl FnOnce() -> Option<File>) -> Announced {
        self.drop_unused();
        if let Some(kept) = self.chunks.lock().iter_mut().find(|chunk| (chunk.file, chunk.offset) == (file, offset)) {
            // The second reader may be two chunks behind the first one.
            kept.dropped_at = offset + 3 * READ_AHEAD_BYTES;
            return Announced::Known;
        }
        if self.speed.lock().is_slow(Instant::now()) || self.buffers.lock().lent == LENT_MAX {
            return Announced::Declined;
        }
        let Some(source) = open_direct().and_then(|direct| Some((direct, Buffer::borrow(&self.buffers)?))) else {
            return Announced::Declined;
        };
        let speed = Arc::clone(&self.speed);
        let chunk = Arc::new(Chunk { offset, source: Mutex::new(Some(source)), bytes: OnceLock::new(), speed });
        let dropped_at = offset + READ_AHEAD_BYTES;
        let mut chunks = self.chunks.lock();
        self.has_chunks.store(true, Ordering::SeqCst);
        chunks.push(KeptChunk { file, offset, dropped_at, used_at: Instant::now(), chunk: Arc::clone(&chunk) });
        Announced::New(chunk)
    }

    /// Reads `len` bytes from `offset` on, or fewer at the end of the file. `read_file` reads what no chunk has. A read
    /// within one chunk copies nothing.
    pub(super) fn read(
        &self,
        file: FileId,
        offset: u64,
        len: usize,
        read_file: impl Fn(u64, usize) -> io::Result<Vec<u8>>,
    ) -> io::Result<Bytes> {
        if !self.has_chunks.load(Ordering::SeqCst) {
            return read_file(offset, len).map(Bytes::from);
        }
        let end = offset + len as u64;
        let first = offset - offset % READ_AHEAD_BYTES;
        self.note_read_in(file, first);
        let chunks: Vec<_> = (first..end).step_by(CHUNK_LEN).map(|start| (start, self.find(file, start))).collect();
        if chunks.iter().all(|(_, chunk)| chunk.is_none()) {
            return read_file(offset, len).map(Bytes::from);
        }
        let mut pieces = Vec::new();
        for (start, chunk) in chunks {
            let from = offset.max(start);
            let to = end.min(start + READ_AHEAD_BYTES);
            let piece = match chunk.as_deref().and_then(Chunk::load) {
                Some(bytes) => bytes.slice((from - start) as usize..(to - start) as usize),
                None => read_file(from, (to - from) as usize)?.into(),
            };
            let is_last = (piece.len() as u64) < to - from;
            pieces.push(piece);
            if is_last {
                break;
            }
        }
        Ok(if pieces.len() == 1 { pieces.remove(0) } else { pieces.concat().into() })
    }

    /// Drops the chunks of `file` that have bytes from `offset` on. Must be called after each change of a file.
    pub(super) fn forget_from(&self, file: FileId, offset: u64) {
        self.retain(|chunk| chunk.file != file || chunk.offset + READ_AHEAD_BYTES <= offset);
    }

    /// Notes a read in the chunk at `offset`. Drops the chunks that the reader has left behind, and keeps this chunk
    /// and the next one from expiring.
    fn note_read_in(&self, file: FileId, offset: u64) {
        self.retain(|chunk| {
            if chunk.file == file && [offset, offset + READ_AHEAD_BYTES].contains(&chunk.offset) {
                chunk.used_at = Instant::now();
            }
            (chunk.file, chunk.dropped_at) != (file, offset)
        });
    }

    fn drop_unused(&self) {
        self.retain(|_| true);
    }

    /// Keeps the chunks for which `keeps` returns true, unless they have expired.
    fn retain(&self, mut keeps: impl FnMut(&mut KeptChunk) -> bool) {
        if self.has_chunks.load(Ordering::SeqCst) {
            let mut chunks = self.chunks.lock();
            chunks.retain_mut(|chunk| keeps(chunk) && chunk.used_at.elapsed() < UNUSED_TIME_MAX);
            self.has_chunks.store(!chunks.is_empty(), Ordering::SeqCst);
        }
    }

    fn find(&self, file: FileId, offset: u64) -> Option<Arc<Chunk>> {
        self.chunks
            .lock()
            .iter()
            .find(|chunk| (chunk.file, chunk.offset) == (file, offset))
            .map(|chunk| Arc::clone(&chunk.chunk))
    }
}

#[derive(Default)]
struct Buffers {
    lent: usize,
    spare: Vec<Vec<u8>>,
}

/// Aligned memory for one chunk. It counts as lent until it is dropped.
struct Buffer {
    memory: Vec<u8>,
    owner: Arc<Mutex<Buffers>>,
}

impl Buffer {
    fn borrow(owner: &Arc<Mutex<Buffers>>) -> Option<Self> {
        let spare = {
            let mut buffers = owner.lock();
            if buffers.lent == LENT_MAX {
                return None;
            }
            buffers.lent += 1;
            buffers.spare.pop()
        };
        Some(Self { memory: spare.unwrap_or_else(|| vec![0; CHUNK_LEN + ALIGNMENT]), owner: Arc::clone(owner) })
    }

    fn aligned(&self) -> std::ops::Range<usize> {
        let address = self.memory.as_ptr().addr();
        let start = address.next_multiple_of(ALIGNMENT) - address;
        start..start + CHUNK_LEN
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory[self.aligned()]
    }
}

impl AsMut<[u8]> for Buffer {
    fn as_mut(&mut self) -> &mut [u8] {
        let aligned = self.aligned();
        &mut self.memory[aligned]
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let mut buffers = self.owner.lock();
        buffers.lent -= 1;
        if buffers.spare.len() < SPARE_MAX {
            buffers.spare.push(std::mem::take(&mut self.memory));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{IoSlice, Write as _};

    use super::super::{Disk as _, OpenMode, RealDisk};
    use super::*;

    const FILE: FileId = FileId { device: 1, inode: 1 };
    const CHUNK: u64 = READ_AHEAD_BYTES;

    /// Returns bytes for two and a half chunks. No two chunks are the same.
    fn content() -> Vec<u8> {
        (0..=250).collect::<Vec<u8>>().repeat(5 * CHUNK_LEN / 2 / 251)
    }

    fn file_with(content: &[u8]) -> File {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(content).unwrap();
        file
    }

    fn part(content: &[u8], offset: u64, len: usize) -> Vec<u8> {
        content[(offset as usize).min(content.len())..(offset as usize + len).min(content.len())].to_vec()
    }

    #[test]
    fn a_read_gives_the_bytes_of_the_file_whichever_chunks_were_read_ahead() {
        let content = content();
        let file = file_with(&content);
        // The third chunk is not whole, so its read fails.
        for announced in [&[][..], &[0], &[1], &[0, 1], &[1, 2]] {
            for (offset, len) in [(5, 0), (5, 10), (CHUNK - 3, 6), (CHUNK, CHUNK_LEN), (7, 4 * CHUNK_LEN)] {
                let ahead = ReadAhead::default();
                announced.iter().for_each(|n| drop(ahead.announce(FILE, n * CHUNK, || file.try_clone().ok())));
                let read = ahead.read(FILE, offset, len, |offset, len| Ok(part(&content, offset, len))).unwrap();
                assert!(read == part(&content, offset, len), "{len} bytes at {offset} with the chunks {announced:?}");
            }
        }
    }

    #[test]
    fn a_chunk_is_served_from_memory_until_its_readers_have_gone_on() {
        let ahead = ReadAhead::default();
        let file = file_with(&content());
        let announce = || ahead.announce(FILE, 0, || file.try_clone().ok());
        let is_from_memory =
            |file, offset| ahead.read(file, offset, 1, |_, _| Err(io::ErrorKind::Other.into())).is_ok();
        assert!(matches!(announce(), Announced::New(_)));
        assert!(is_from_memory(FILE, 100) && is_from_memory(FILE, CHUNK - 1));
        assert!(!is_from_memory(FileId { inode: 2, ..FILE }, 100));
        assert!(!is_from_memory(FILE, CHUNK));
        assert!(!is_from_memory(FILE, 100));

        assert!(matches!([announce(), announce()], [Announced::New(_), Announced::Known]));
        for (first_reader_at, is_kept) in [(CHUNK, true), (2 * CHUNK, true), (3 * CHUNK, false)] {
            assert!(!is_from_memory(FILE, first_reader_at));
            assert_eq!(is_from_memory(FILE, 100), is_kept);
        }
    }

    #[test]
    fn a_buffer_counts_against_the_bound_while_a_response_refers_to_it() {
        let ahead = ReadAhead::default();
        let file = file_with(&content());
        let announce = || {
            // The speed of this machine must not matter.
            *ahead.speed.lock() = DiskSpeed::default();
            matches!(ahead.announce(FILE, 0, || file.try_clone().ok()), Announced::New(_))
        };
        let mut responses = Vec::new();
        for _ in 0..LENT_MAX {
            assert!(announce());
            responses.push(ahead.read(FILE, 0, 1, |_, _| Err(io::ErrorKind::Other.into())).unwrap());
            ahead.forget_from(FILE, 0);
        }
        assert!(!announce());
        responses.pop();
        assert!(announce());
    }

    #[test]
    fn a_slow_disk_gets_no_direct_reads_for_a_while() {
        let now = Instant::now() + Duration::from_secs(3600);
        let after = |reads_at_once: u32, times_ms: &[u64]| {
            let mut speed = DiskSpeed::default();
            for ms in times_ms {
                speed.running_reads = reads_at_once;
                speed.end_read(Duration::from_millis(*ms), now);
            }
            speed
        };
        assert!(!after(1, &[3, 3, 5_000, 3, 3]).is_slow(now), "one stall");
        assert!(!after(8, &[33; 100]).is_slow(now), "eight readers get 1 GB/s together");
        let slow = after(1, &[33; 6]);
        assert!(slow.is_slow(now) && !slow.is_slow(now + SLOW_DISK_PAUSE));
        let ahead = ReadAhead { speed: Arc::new(Mutex::new(slow)), ..ReadAhead::default() };
        assert!(matches!(ahead.announce(FILE, 0, || tempfile::tempfile().ok()), Announced::Declined));
    }

    #[test]
    fn what_is_overwritten_or_cut_off_after_it_was_read_ahead_is_not_served() {
        let disk = RealDisk::new();
        let dir = tempfile::tempdir().unwrap();
        let content = content();
        let read_ahead = |name: &str| {
            let file = disk.open(&dir.path().join(name), OpenMode::Create).unwrap();
            file.write_at(0, &[IoSlice::new(&content)]).unwrap();
            futures::executor::block_on(Arc::clone(&file).sync_and_evict()).unwrap();
            file.prefetch_chunk(CHUNK);
            assert_eq!(file.read_prefetched(CHUNK, 4).unwrap(), part(&content, CHUNK, 4));
            file
        };
        let overwritten = read_ahead("overwritten");
        overwritten.write_at(CHUNK, &[IoSlice::new(b"new!")]).unwrap();
        assert_eq!(overwritten.read_prefetched(CHUNK, 4).unwrap(), b"new!"[..]);
        let cut = read_ahead("cut");
        cut.truncate(CHUNK + 2).unwrap();
        assert_eq!(cut.read_prefetched(CHUNK, 4).unwrap(), part(&content, CHUNK, 2));
    }
}
