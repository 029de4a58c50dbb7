//! Decodes and prints the records of `highwater consume`, and says on standard error what it could not read.

use std::io::{BufWriter, Write};
use std::str::FromStr;

use highwater_client::{Client, ConsumerRecord};
use highwater_record_tools::{DecodedRecord, RecordDecoder, RecordFilter, RecordFormat, RecordSearch};
use highwater_types::words::printable;

use super::Consume;
use super::table::Table;
use crate::failure::{Failure, Outcome};
use crate::output::{format_thousands, print_message};
use crate::progress::Status;
use crate::terminal_text::guard_stdout;

#[derive(Debug, Clone)]
pub enum OutputFormat {
    Csv,
    Lines(RecordFormat),
}

impl FromStr for OutputFormat {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "csv" {
            Ok(Self::Csv)
        } else {
            text.parse().map(Self::Lines).map_err(|why: String| why.replace("json,", "json, csv,"))
        }
    }
}

pub struct Printer<'a> {
    pub search: RecordSearch,
    /// The source of the partition counts in JSON. `None` until the command has connected.
    pub client: Option<Client>,
    format: &'a OutputFormat,
    table: Table<'a>,
    out: Box<dyn Write>,
    /// `None`: the records or a group's assignments may appear on the terminal.
    status: Option<Status>,
    is_to_file: bool,
    has_printed: bool,
    read: u64,
    has_reported_failure: bool,
}

impl<'a> Printer<'a> {
    pub fn new(args: &'a Consume) -> Outcome<Self> {
        let is_csv = matches!(args.format, OutputFormat::Csv);
        if !is_csv && !args.columns.is_empty() {
            return Err(Failure::usage("--columns needs --format csv"));
        }
        let schemas = args.schemas.load([args.key_format.clone(), args.value_format.clone()])?;
        let decoder = RecordDecoder::new(schemas, args.key_format.clone(), args.value_format.clone());
        let filter = RecordFilter::new(args.key.as_deref().unwrap_or(""), args.search.as_deref().unwrap_or(""));
        filter.plain_text_notes().iter().for_each(|note| print_note(note));
        // A pipe may lead to the terminal too.
        let is_to_file = rustix::fs::fstat(std::io::stdout())
            .is_ok_and(|out| rustix::fs::FileType::from_raw_mode(out.st_mode).is_file());
        let is_search_at_terminal = args.search.is_some() && !is_csv && console::Term::stdout().is_term();
        let mut printer = Self {
            search: RecordSearch::new(decoder.map_err(Failure::usage)?, filter),
            client: None,
            format: &args.format,
            table: Table::new(&args.columns),
            out: guard_stdout(BufWriter::with_capacity(256 << 10, std::io::stdout())),
            status: ((is_to_file || is_search_at_terminal) && args.group.is_none()).then(Status::new),
            is_to_file,
            has_printed: false,
            read: 0,
            has_reported_failure: false,
        };
        if is_csv {
            printer.table.write_header(&mut printer.out)?;
        }
        Ok(printer)
    }

    /// Prints a record if it matches. Returns whether it does.
    pub async fn print_if_matching(&mut self, record: &ConsumerRecord) -> Outcome<bool> {
        self.read += 1;
        let Some(found) = self.search.find(record).await else { return Ok(false) };
        self.print(&found)?;
        Ok(true)
    }

    /// Prints a record that a scan with this printer's search has found.
    pub async fn print_found(&mut self, record: &ConsumerRecord) -> Outcome {
        let found = self.search.decode_found(record).await;
        self.print(&found)
    }

    fn print(&mut self, record: &DecodedRecord<'_>) -> Outcome {
        self.has_printed = true;
        self.status.take_if(|_| !self.is_to_file);
        let partition_count = self.partition_count(record.record);
        match self.format {
            OutputFormat::Csv => self.table.write_row(&mut self.out, record)?,
            OutputFormat::Lines(format) => format.export(&mut self.out, record, partition_count)?,
        }
        Ok(())
    }

    /// Returns the number of partitions of the record's topic, if the format prints it.
    fn partition_count(&self, record: &ConsumerRecord) -> Option<usize> {
        let client = self.client.as_ref().filter(|_| matches!(self.format, OutputFormat::Lines(RecordFormat::Json)))?;
        client.metadata().topic(record.topic.as_str()).map(|topic| topic.partitions.len())
    }

    /// Writes the printed records out. Reports the first one that could not be decoded, because the command may never
    /// reach [`finish`](Self::finish).
    pub fn flush(&mut self) -> Outcome {
        self.out.flush()?;
        if let Some(status) = &mut self.status {
            status.set(|| format!("{} record(s) read", format_thousands(self.read)));
        }
        if let Some(why) = self.search.first_failure().filter(|_| !self.has_reported_failure) {
            print_note(&format!("records that can't be decoded are treated as raw bytes; first error: {why}"));
            self.has_reported_failure = true;
        }
        Ok(())
    }

    /// Says how many records could not be decoded, and which fields of the search no record had.
    pub fn finish(mut self) -> Outcome {
        self.out.flush()?;
        drop(self.status);
        self.search.notes().iter().for_each(|note| print_note(note));
        for field in self.table.missing_fields().filter(|_| self.has_printed) {
            print_note(&format!("No record had a field `{field}` with a value, so its column is empty."));
        }
        Ok(())
    }
}

/// A note can quote a record, whose control characters must not reach the terminal.
fn print_note(note: &str) {
    print_message(format!("note: {}", printable(note)));
}
