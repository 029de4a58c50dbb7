//! Writes the responses of one connection, and accounts for the memory of those that the client has not read.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, Bytes};
use highwater_transport::ResponseShare;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

use crate::apis::ResponseBytes;

/// The largest number of chunks that one system call writes.
const CHUNKS_PER_WRITE_MAX: usize = 64;
/// The next request starts only while at most this many chunks of earlier responses wait to be written.
const QUEUED_CHUNKS_MAX: usize = 8;
/// The next request starts only while at most this many bytes of earlier responses wait to be written.
const QUEUED_BYTES_MAX: usize = 64 << 10;
/// Responses count against `limits.unsent_bytes_max` while more than this many bytes of them wait to be written.
const UNCOUNTED_BYTES_MAX: usize = 4 << 10;

/// Writes responses, which may consist of several chunks.
pub(crate) struct ResponseWriter<W> {
    io: W,
    chunks: VecDeque<Bytes>,
    /// The written bytes of the first chunk. They stay in memory until all of the chunk is written.
    first_written: usize,
    /// The bytes that all chunks have in memory.
    held_bytes: usize,
    share: ResponseShare,
    /// True if written bytes may still be in a buffer of the connection. TLS buffers what a full socket does not
    /// accept.
    needs_flush: bool,
    /// The time at which the client last accepted bytes, or at which a response was added to an empty queue.
    pub last_progress: Instant,
}

impl<W: AsyncWrite + Unpin> ResponseWriter<W> {
    pub(crate) fn new(io: W, share: ResponseShare) -> Self {
        Self {
            io,
            chunks: VecDeque::new(),
            first_written: 0,
            held_bytes: 0,
            share,
            needs_flush: false,
            last_progress: Instant::now(),
        }
    }

    /// Returns whether all responses have reached the socket.
    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty() && !self.needs_flush
    }

    /// Returns whether so much waits to be written that no further request should start.
    pub(crate) fn is_full(&self) -> bool {
        self.chunks.len() > QUEUED_CHUNKS_MAX || self.chunks.iter().map(Bytes::len).sum::<usize>() > QUEUED_BYTES_MAX
    }

    pub(crate) fn push(&mut self, response: ResponseBytes) {
        if self.chunks.is_empty() {
            self.last_progress = Instant::now();
        }
        self.held_bytes += response.iter().map(Bytes::len).sum::<usize>();
        self.chunks.extend(response.into_iter().filter(|chunk| !chunk.is_empty()));
        self.update_share();
    }

    fn update_share(&mut self) {
        self.share.set_bytes(if self.held_bytes > UNCOUNTED_BYTES_MAX { self.held_bytes } else { 0 });
    }

    /// Writes as much as the socket takes without blocking. Cancel safe: if the future is dropped, nothing is lost.
    pub(crate) async fn write(&mut self) -> io::Result<()> {
        if !self.chunks.is_empty() {
            self.write_chunks().await?;
            self.needs_flush = true;
        }
        if self.chunks.is_empty() {
            self.io.flush().await?;
            self.needs_flush = false;
        }
        Ok(())
    }

    async fn write_chunks(&mut self) -> io::Result<()> {
        let slices: Vec<_> = self.chunks.iter().take(CHUNKS_PER_WRITE_MAX).map(|chunk| IoSlice::new(chunk)).collect();
        let mut written = self.io.write_vectored(&slices).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        self.last_progress = Instant::now();
        while let Some(first) = self.chunks.front_mut() {
            if written < first.len() {
                first.advance(written);
                self.first_written += written;
                break;
            }
            written -= first.len();
            self.held_bytes -= first.len() + std::mem::take(&mut self.first_written);
            self.chunks.pop_front();
        }
        self.update_share();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use highwater_transport::ConnectionMemory;
    use tokio::io::{AsyncReadExt as _, BufWriter, duplex};

    use super::*;

    #[tokio::test]
    async fn a_response_counts_until_all_of_it_is_written() {
        let (ours, mut theirs) = duplex(6_000);
        let mut writer = ResponseWriter::new(ours, ConnectionMemory::unlimited().empty_share());
        writer.push(vec![vec![1; 10].into(), vec![2; 10_000].into()]);
        writer.write().await.unwrap();
        assert_eq!(writer.share.bytes(), 10_000);
        theirs.read_exact(&mut [0; 6_000]).await.unwrap();
        writer.write().await.unwrap();
        assert_eq!((writer.share.bytes(), writer.is_empty()), (0, true));
    }

    #[tokio::test]
    async fn the_end_of_a_response_does_not_stay_in_a_buffer_of_the_connection() {
        let (ours, mut theirs) = duplex(60);
        let mut writer = ResponseWriter::new(BufWriter::new(ours), ConnectionMemory::unlimited().empty_share());
        writer.push(vec![vec![1; 100].into()]);
        assert!(writer.write().now_or_never().is_none() && !writer.is_empty());
        theirs.read_exact(&mut [0; 60]).await.unwrap();
        writer.write().await.unwrap();
        assert!(writer.is_empty());
        assert!(theirs.read_exact(&mut [0; 40]).now_or_never().is_some());
    }
}
