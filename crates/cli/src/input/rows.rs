//! Reads CSV with a header. Each row becomes a JSON object.
//!
//! Every cell is a string there, because a file does not say whether `007` or `1.10` is a number.

use std::collections::BTreeSet;
use std::io::{Chain, Read, Take};

use csv::{ByteRecord, Reader, ReaderBuilder};
use highwater_text_file::check;

use super::strict_text::{STRAY_QUOTE, StrictText};
use super::{ITEM_BYTES_MAX, Item, Items, Source};
use crate::output::print_message;

/// Follows the input, as a row of its own unless a quote is still open. The library takes the end of the input for a
/// closing quote. No text has a zero byte.
const END: &[u8] = b"\n\0\n";

pub struct Rows {
    reader: Reader<Take<Chain<StrictText, &'static [u8]>>>,
    /// The name of each column, as a string of JSON.
    names: Vec<String>,
    /// Each line ends with the delimiter, so it has one more cell, which is empty.
    has_trailing_delimiter: bool,
    row: ByteRecord,
    /// The number of rows that had no value, or repeated the header.
    skipped: u64,
}

impl Rows {
    /// Reads the header from the result of [`decode`](super::decode).
    pub fn new(source: Source, delimiter: u8) -> Result<Self, String> {
        let mut builder = ReaderBuilder::new();
        let reader = builder
            .delimiter(delimiter)
            .has_headers(false)
            .flexible(true)
            .from_reader(StrictText::new(source, delimiter).chain(END).take(0));
        let mut rows =
            Self { reader, names: Vec::new(), has_trailing_delimiter: false, row: ByteRecord::new(), skipped: 0 };
        if rows.read_row()?.is_some() {
            // With fewer names, the line is more likely a title.
            rows.has_trailing_delimiter = rows.row.len() > 2 && rows.row.iter().next_back() == Some(b"");
            rows.drop_trailing_cell();
            rows.names = names_in(&rows.row).map_err(|why| format!("the header: {why}"))?;
        }
        Ok(rows)
    }

    /// Returns whether the row is the header of a further file, as `cat` leaves it.
    fn repeats_header(&self) -> bool {
        let bare = |text| str::trim_matches(text, ['"', ' ', '\u{feff}']);
        let is_name = |(name, cell)| str::from_utf8(cell).is_ok_and(|cell| bare(cell) == bare(String::as_str(name)));
        self.names.len() > 1 && self.names.len() == self.row.len() && self.names.iter().zip(&self.row).all(is_name)
    }

    fn drop_trailing_cell(&mut self) {
        if self.has_trailing_delimiter && self.row.len() > self.names.len() && self.row.iter().next_back() == Some(b"")
        {
            self.row.truncate(self.row.len() - 1);
        }
    }

    /// Reads the next row that has anything in it, and returns the number of its first line.
    fn read_row(&mut self) -> Result<Option<u64>, String> {
        loop {
            self.reader.get_mut().set_limit(ITEM_BYTES_MAX as u64);
            let has_row = self.reader.read_byte_record(&mut self.row);
            let line = self.first_line(1);
            let describe = |error: csv::Error| match error.kind() {
                csv::ErrorKind::Io(cause) if cause.kind() == STRAY_QUOTE => cause.to_string(),
                _ => format!("line {line}: the input can't be read: {error}"),
            };
            if !has_row.map_err(describe)? || self.row.as_slice() == b"\0" {
                if let skipped @ 1.. = std::mem::take(&mut self.skipped) {
                    print_message(format!("{skipped} row(s) were skipped that have no value, or repeat the header"));
                }
                return Ok(None);
            }
            if self.reader.get_ref().limit() == 0 || self.row.as_slice().ends_with(END) {
                // No line feed has ended this row.
                return Err(format!("line {}: a quote in this row is not closed", self.first_line(0)));
            }
            if !self.row.as_slice().trim_ascii().is_empty() {
                self.drop_trailing_cell();
                if !self.repeats_header() {
                    return Ok(Some(line));
                }
            }
            self.skipped += 1;
        }
    }

    /// Returns the line at which the last row has begun. The library's own number is that of blank lines before it.
    fn first_line(&self, line_ends: u64) -> u64 {
        let line_feeds = memchr::memchr_iter(b'\n', self.row.as_slice()).count() as u64;
        self.reader.position().line().saturating_sub(line_feeds + line_ends).max(1)
    }

    fn to_json(&self) -> Result<Vec<u8>, String> {
        if self.row.len() != self.names.len() {
            return Err(format!(
                "the row has {} cells, and the header {}; the header must be the first line, and a cell with the \
                 delimiter needs quotes",
                self.row.len(),
                self.names.len()
            ));
        }
        let mut json = Vec::with_capacity(2 * self.row.as_slice().len() + 16 * self.names.len());
        for (name, cell) in self.names.iter().zip(&self.row) {
            json.push(if json.is_empty() { b'{' } else { b',' });
            json.extend(name.as_bytes());
            json.push(b':');
            let cell = check(cell).map_err(|error| error.to_string())?;
            serde_json::to_writer(&mut json, cell).expect("a vector takes all bytes");
        }
        json.push(b'}');
        Ok(json)
    }
}

fn names_in(header: &ByteRecord) -> Result<Vec<String>, String> {
    let mut seen = BTreeSet::new();
    let name = |(column, cell)| {
        let name = check(cell).map_err(|error| error.to_string())?.trim();
        // pandas writes its index first, without a name.
        let name = if name.is_empty() && column == 1 { "index" } else { name };
        let suspects = if header.len() == 1 { ";\t|," } else { ";\t" };
        let other_delimiter = name.chars().find(|c| suspects.contains(*c)).filter(|_| column == 1);
        if let Some(other) = other_delimiter {
            return Err(format!(
                "its first column is {name:.80?}; pass --delimiter {other:?} if that separates the columns"
            ));
        }
        if name.is_empty() {
            return Err(format!("column {column} has no name; the first line must name each column"));
        }
        if !seen.insert(name) {
            return Err(format!("two columns have the name {name:?}"));
        }
        Ok(serde_json::to_string(name).expect("a string serializes"))
    };
    (1..).zip(header).map(name).collect()
}

impl Iterator for Rows {
    type Item = Result<Item, String>;

    fn next(&mut self) -> Option<Self::Item> {
        let read = self.read_row().transpose()?;
        Some(read.and_then(|line| Ok((line, self.to_json().map_err(|why| format!("line {line}: {why}"))?.into()))))
    }
}

impl Items for Rows {
    fn may_block(&self) -> bool {
        !self.reader.get_ref().get_ref().get_ref().0.has_row_after(self.reader.position().byte())
    }
}
