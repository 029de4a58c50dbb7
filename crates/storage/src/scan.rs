//! Reads the batches of a segment file one by one, and checks them. Recovery, reads from files, searches by timestamp,
//! truncation, repairing, compaction and the dump all use this. It blocks, so use it at start-up or in
//! [`crate::Disk::execute`].

use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use highwater_record::{Batch, BatchHeader, HEADER_LEN};
use highwater_types::{LeaderEpoch, Offset};

use crate::disk::DiskFile;

const BLOCK_BYTES: usize = 256 << 10;
/// This is twice the usual distance between two entries of an offset index. So a search needs one read as a rule.
const HEADERS_BLOCK_BYTES: usize = 32 << 10;

/// What is wrong at a position where a batch should start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("the file ends in the middle of a batch")]
    Cut,
    #[error("{0}")]
    Header(String),
    #[error("the batch has base offset {found}, not {expected}")]
    Offset { expected: Offset, found: Offset },
    #[error("the batch goes on to offset {found}, beyond {limit}, where a batch or the segment ends")]
    Past { limit: Offset, found: Offset },
    #[error("the batch has leader epoch {found}, older than {latest} before it")]
    Epoch { latest: LeaderEpoch, found: LeaderEpoch },
    #[error("the batch has another leader epoch than those from the journal before it")]
    Foreign,
    #[error("the batch has leader epoch {0}, which neither the file of the epochs nor the journal confirms")]
    UnconfirmedEpoch(LeaderEpoch),
    #[error("the batch's CRC-32C is wrong")]
    Crc,
}

/// What a scanner has found at its position.
#[derive(Debug)]
pub(crate) enum Scanned {
    Batch {
        header: BatchHeader,
        position: u64,
    },
    /// The end of the bytes to scan, exactly after a batch.
    End,
    Bad(Fault),
}

/// Reads a file batch by batch.
pub(crate) struct Scanner<'a> {
    file: &'a dyn DiskFile,
    /// The position of the next batch.
    position: u64,
    /// The scanner reads no bytes from this position on.
    end: u64,
    /// The base offset that the next batch must have.
    expected: Offset,
    /// The offset at which the segment ends, if that is known.
    limit: Option<Offset>,
    /// An offset that no batch reaches across: a batch starts there, or the log ended there once.
    boundary: Option<Offset>,
    check_crc: bool,
    block_bytes: usize,
    buffer: Bytes,
    buffer_start: u64,
}

impl<'a> Scanner<'a> {
    /// Starts at `position`, where a batch with the base offset `expected` should be. Reads the first `end` bytes of
    /// `file` only.
    pub(crate) fn new(file: &'a dyn DiskFile, position: u64, expected: Offset, end: u64) -> Self {
        Self {
            file,
            position,
            end,
            expected,
            limit: None,
            boundary: None,
            check_crc: true,
            block_bytes: BLOCK_BYTES,
            buffer: Bytes::new(),
            buffer_start: 0,
        }
    }

    /// Checks headers only. Does not read what is between them, if that is long.
    pub(crate) fn headers_only(mut self) -> Self {
        self.check_crc = false;
        self.block_bytes = HEADERS_BLOCK_BYTES;
        self
    }

    /// States that the segment ends at offset `limit`: no batch goes beyond it, and the last one ends there.
    pub(crate) fn with_end_offset(mut self, limit: Option<Offset>) -> Self {
        self.limit = limit;
        self
    }

    /// States that no batch reaches across offset `boundary`.
    pub(crate) fn with_boundary(mut self, boundary: Option<Offset>) -> Self {
        self.boundary = boundary;
        self
    }

    /// Returns the offset that a batch reaches across although it must not.
    fn crossed_offset(&self, header: &BatchHeader) -> Option<Offset> {
        let next = header.next_offset();
        let boundary = self.boundary.filter(|boundary| header.base_offset < *boundary && *boundary < next);
        self.limit.filter(|limit| next > *limit).or(boundary)
    }

    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    pub(crate) fn expected_offset(&self) -> Offset {
        self.expected
    }

    /// Continues at another position, where a batch with the base offset `expected` should be.
    pub(crate) fn seek(&mut self, position: u64, expected: Offset) {
        self.position = position;
        self.expected = expected;
    }

    /// Notes that the file was written to, and has `end` bytes now.
    pub(crate) fn reread(&mut self, end: u64) {
        self.end = end;
        self.buffer = Bytes::new();
    }

    /// Returns `len` bytes from `position` on, or fewer where the file ends.
    fn read_bytes(&mut self, position: u64, len: usize) -> io::Result<Bytes> {
        let len = (len as u64).min(self.end.saturating_sub(position)) as usize;
        let buffered =
            position.checked_sub(self.buffer_start).filter(|skip| skip + len as u64 <= self.buffer.len() as u64);
        let skip = match buffered {
            Some(skip) => skip as usize,
            None => {
                let wanted = (len.max(self.block_bytes) as u64).min(self.end.saturating_sub(position)) as usize;
                self.buffer = Bytes::from(self.file.read_at(position, wanted)?);
                self.buffer_start = position;
                0
            }
        };
        Ok(self.buffer.slice(skip..(skip + len).min(self.buffer.len())))
    }

    /// Returns the length that the header at the current position states. `None`: there is no valid header.
    pub(crate) fn next_batch_len(&mut self) -> io::Result<Option<usize>> {
        Ok(BatchHeader::parse(&self.read_bytes(self.position, HEADER_LEN)?).ok().map(|header| header.total_len()))
    }

    /// Returns the batch at the current position, and stays there.
    pub(crate) fn peek(&mut self) -> io::Result<Scanned> {
        if self.position >= self.end {
            return Ok(Scanned::End);
        }
        let head = self.read_bytes(self.position, HEADER_LEN)?;
        if head.len() < HEADER_LEN {
            return Ok(Scanned::Bad(Fault::Cut));
        }
        let header = match BatchHeader::parse(&head) {
            Ok(header) => header,
            Err(error) => return Ok(Scanned::Bad(Fault::Header(error.to_string()))),
        };
        if header.base_offset != self.expected {
            return Ok(Scanned::Bad(Fault::Offset { expected: self.expected, found: header.base_offset }));
        }
        if let Some(limit) = self.crossed_offset(&header) {
            return Ok(Scanned::Bad(Fault::Past { limit, found: header.next_offset() }));
        }
        if header.total_len() as u64 > self.end - self.position {
            return Ok(Scanned::Bad(Fault::Cut));
        }
        if self.check_crc {
            let bytes = self.read_bytes(self.position, header.total_len())?;
            if Batch::from_bytes(bytes).is_err() {
                return Ok(Scanned::Bad(Fault::Crc));
            }
        }
        Ok(Scanned::Batch { header, position: self.position })
    }

    /// Returns the batch at the current position, and moves on to the next one.
    pub(crate) fn next(&mut self) -> io::Result<Scanned> {
        let found = self.peek()?;
        if let Scanned::Batch { header, .. } = &found {
            self.position += header.total_len() as u64;
            self.expected = header.next_offset();
        }
        Ok(found)
    }

    /// Returns the bytes of the batch at `position`, where the scanner has found it.
    pub(crate) fn batch_bytes(&mut self, position: u64, header: &BatchHeader) -> io::Result<Bytes> {
        self.read_bytes(position, header.total_len())
    }

    /// Checks the CRC of the batch at `position`, where a scanner of [headers only](Self::headers_only) has found it.
    pub(crate) fn has_valid_crc(&mut self, position: u64, header: &BatchHeader) -> io::Result<bool> {
        Ok(Batch::from_bytes(self.batch_bytes(position, header)?).is_ok())
    }

    /// Finds the next good batch after a fault, and returns its position and its base offset. That offset lies between
    /// the expected one and `high`. A CRC does not cover the base offset, so the batch that follows must confirm it.
    /// The scanner stays where it is.
    pub(crate) fn find_next_good_batch(&mut self, high: Offset) -> io::Result<Option<(u64, Offset)>> {
        let mut position = self.position + 1;
        while position + HEADER_LEN as u64 <= self.end {
            let block = self.read_bytes(position, BLOCK_BYTES)?;
            if block.len() < HEADER_LEN {
                break;
            }
            let low = self.expected;
            let starts = 0..=block.len() - HEADER_LEN;
            let plausible = |start: &usize| {
                BatchHeader::parse(&block[*start..]).is_ok_and(|header| {
                    (low..=high).contains(&header.base_offset)
                        && header.total_len() as u64 <= self.end - position - *start as u64
                })
            };
            let candidates: Vec<usize> = starts.filter(plausible).collect();
            for start in candidates {
                let at = position + start as u64;
                let header = match BatchHeader::parse(&block[start..]) {
                    Ok(header) => header,
                    Err(_) => continue,
                };
                let whole = self.file.read_at(at, header.total_len())?;
                if Batch::from_bytes(whole.into()).is_ok() && self.is_confirmed_by_next(at, &header)? {
                    return Ok(Some((at, header.base_offset)));
                }
            }
            position += (block.len() - HEADER_LEN + 1) as u64;
        }
        Ok(None)
    }
}

impl Scanner<'_> {
    /// Returns whether the batch at `position` is followed by one that continues its offsets, or by the end of the
    /// segment.
    fn is_confirmed_by_next(&self, position: u64, header: &BatchHeader) -> io::Result<bool> {
        let next = position + header.total_len() as u64;
        if self.crossed_offset(header).is_some() {
            return Ok(false);
        }
        if next >= self.end {
            return Ok(self.limit.is_none_or(|limit| limit == header.next_offset()));
        }
        // The base offset is the first field of a batch. The rest of that batch may be corrupt too.
        let follows = self.file.read_at(next, 8)?;
        Ok(follows == header.next_offset().get().to_be_bytes())
    }
}

/// Passes the headers of the batches to `visit`, until that breaks off. Returns the value that came with the break, or
/// `None` at the end or at a fault.
pub(crate) fn for_each_header<T>(
    scanner: &mut Scanner<'_>,
    mut visit: impl FnMut(&BatchHeader, u64) -> ControlFlow<T>,
) -> io::Result<Option<T>> {
    while let Scanned::Batch { header, position } = scanner.next()? {
        if let ControlFlow::Break(value) = visit(&header, position) {
            return Ok(Some(value));
        }
    }
    Ok(None)
}
