//! Splits input into lines.

use std::collections::VecDeque;
use std::io::{BufRead as _, BufReader, Read as _};

use bytes::Bytes;

use super::{BUFFER_BYTES, ITEM_BYTES_MAX, Item, Items, Source};

/// The most blank lines that are kept while it is unknown whether they are the end of the input.
const PENDING_BLANKS_MAX: usize = 10_000;

/// The meaning of a line that has only white space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlankLines {
    /// A blank line is a record, unless only blank lines follow.
    Records,
    Skipped,
}

pub struct Lines {
    source: BufReader<Source>,
    /// `None`: the lines are raw bytes, which only a line feed ends.
    blanks: Option<BlankLines>,
    number: u64,
    /// Blank lines, and the line that has followed them.
    pending: VecDeque<Item>,
    buffer: Vec<u8>,
}

impl Lines {
    pub fn raw(source: Source) -> Self {
        let source = BufReader::with_capacity(BUFFER_BYTES, source);
        Self { source, blanks: None, number: 0, pending: VecDeque::new(), buffer: Vec::new() }
    }

    /// Reads the result of [`decode`](super::decode).
    pub fn text(source: Source, blanks: BlankLines) -> Self {
        Self { blanks: Some(blanks), ..Self::raw(source) }
    }

    fn read_line(&mut self) -> Result<Option<Bytes>, String> {
        self.buffer.clear();
        let read = self.source.by_ref().take(ITEM_BYTES_MAX as u64 + 1).read_until(b'\n', &mut self.buffer);
        if read.map_err(|error| format!("the input can't be read: {error}"))? == 0 {
            return Ok(None);
        }
        let mut line = self.buffer.strip_suffix(b"\n").unwrap_or(&self.buffer);
        if line.len() > ITEM_BYTES_MAX {
            return Err(format!("it has more than {} MiB; each record needs a line of its own", ITEM_BYTES_MAX >> 20));
        }
        if self.blanks.is_some() {
            line = line.strip_suffix(b"\r").unwrap_or(line);
            // `cat` keeps the byte order mark of each file.
            line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
            highwater_text_file::check(line)
                .map_err(|error| format!("{error}, or send the bytes as they are with --raw"))?;
            if self.number == 1 && !self.buffer.ends_with(b"\n") && line.contains(&b'\r') {
                return Err(
                    "its lines end with a carriage return alone; save it with line feeds, or pass --raw".to_owned()
                );
            }
        }
        Ok(Some(Bytes::copy_from_slice(line)))
    }
}

impl Iterator for Lines {
    type Item = Result<Item, String>;

    fn next(&mut self) -> Option<Self::Item> {
        let is_blank = |line: &Bytes| line.trim_ascii().is_empty();
        while self.pending.back().is_none_or(|(_, last)| is_blank(last)) && self.pending.len() < PENDING_BLANKS_MAX {
            self.number += 1;
            let line = match self.read_line() {
                Ok(line) => line?,
                Err(why) => return Some(Err(format!("line {}: {why}", self.number))),
            };
            match self.blanks {
                None => return Some(Ok((self.number, line))),
                Some(BlankLines::Skipped) if is_blank(&line) => {}
                Some(_) => self.pending.push_back((self.number, line)),
            }
        }
        self.pending.pop_front().map(Ok)
    }
}

impl Items for Lines {
    fn may_block(&self) -> bool {
        self.pending.is_empty() && !self.source.buffer().trim_ascii_start().contains(&b'\n')
    }
}
