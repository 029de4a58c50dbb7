//! Prepares CSV for the library, which accepts any text.
//!
//! Line ends become line feeds, so that cells and line numbers are the same wherever a file was saved. Text after a
//! closing quote is an error: the library would drop the quotes, and a stray one would merge rows.

use std::io::{self, Read};

use super::Source;

/// The kind of the error for text after a closing quote. Its message names the line.
pub const STRAY_QUOTE: io::ErrorKind = io::ErrorKind::Unsupported;

/// The place of the last byte in its cell.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    BeforeCell,
    Unquoted,
    Quoted,
    /// A quote that ends the cell, unless another follows.
    Closed,
}

pub struct StrictText {
    source: Source,
    delimiter: u8,
    place: Place,
    is_after_return: bool,
    line: u64,
    /// The number of bytes that were passed on, and of those up to the end of the last row.
    passed: u64,
    in_whole_rows: u64,
}

impl StrictText {
    pub fn new(source: Source, delimiter: u8) -> Self {
        Self {
            source,
            delimiter,
            place: Place::BeforeCell,
            is_after_return: false,
            line: 1,
            passed: 0,
            in_whole_rows: 0,
        }
    }

    /// Returns whether a row was passed on that ends behind this many bytes.
    pub fn has_row_after(&self, bytes: u64) -> bool {
        self.in_whole_rows > bytes
    }

    fn pass(&mut self, byte: u8) -> io::Result<()> {
        self.line += u64::from(byte == b'\n');
        self.place = match (self.place, byte) {
            (Place::Quoted, b'"') => Place::Closed,
            (Place::Quoted, _) | (Place::BeforeCell | Place::Closed, b'"') => Place::Quoted,
            _ if byte == b'\n' || byte == self.delimiter => Place::BeforeCell,
            (Place::Closed, _) => {
                return Err(io::Error::new(
                    STRAY_QUOTE,
                    format!(
                        "line {} has text after a closing quote; a cell with quotes needs quotes around it, and two \
                     for each of its own",
                        self.line
                    ),
                ));
            }
            _ => Place::Unquoted,
        };
        self.passed += 1;
        if byte == b'\n' && self.place == Place::BeforeCell {
            self.in_whole_rows = self.passed;
        }
        Ok(())
    }
}

impl Read for StrictText {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let (read, mut kept) = (self.source.read(buffer)?, 0);
            for at in 0..read {
                let byte = buffer[at];
                if !std::mem::replace(&mut self.is_after_return, byte == b'\r') || byte != b'\n' {
                    buffer[kept] = if byte == b'\r' { b'\n' } else { byte };
                    self.pass(buffer[kept])?;
                    kept += 1;
                }
            }
            if kept > 0 || read == 0 {
                return Ok(kept);
            }
        }
    }
}
