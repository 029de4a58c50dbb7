//! Decodes and prints the records of `highwater consume`, and says on standard error what it could not read.

use std::io::{BufWriter, Stdout, Write as _};

use highwater_client::{Client, ConsumerRecord};
use highwater_record_tools::{RecordDecoder, RecordFilter, RecordFormat, RecordSearch};
use highwater_types::words::printable;

use super::Consume;
use crate::failure::{Failure, Outcome};
use crate::output::print_message;

pub struct Printer<'a> {
    pub search: RecordSearch,
    /// The source of the partition counts in JSON. `None` until the command has connected.
    pub client: Option<Client>,
    format: &'a RecordFormat,
    out: BufWriter<Stdout>,
    has_reported_failure: bool,
}

impl<'a> Printer<'a> {
    pub fn new(args: &'a Consume) -> Outcome<Self> {
        let decoder = RecordDecoder::new(args.schemas.load()?, args.key_format.clone(), args.value_format.clone());
        let filter = RecordFilter::new(args.key.as_deref().unwrap_or(""), args.search.as_deref().unwrap_or(""));
        filter.plain_text_notes().iter().for_each(|note| print_note(note));
        Ok(Self {
            search: RecordSearch::new(decoder.map_err(Failure::usage)?, filter),
            client: None,
            format: &args.format,
            out: BufWriter::with_capacity(256 << 10, std::io::stdout()),
            has_reported_failure: false,
        })
    }

    /// Prints a record if it matches. Returns whether it does.
    pub async fn print_if_matching(&mut self, record: &ConsumerRecord) -> Outcome<bool> {
        let Some(found) = self.search.find(record).await else { return Ok(false) };
        let partition_count = self.partition_count(record);
        self.format.export(&mut self.out, &found, partition_count)?;
        Ok(true)
    }

    /// Prints a record that a scan with this printer's search has found.
    pub async fn print_found(&mut self, record: &ConsumerRecord) -> Outcome {
        let found = self.search.decode_found(record).await;
        let partition_count = self.partition_count(record);
        Ok(self.format.export(&mut self.out, &found, partition_count)?)
    }

    /// Returns the number of partitions of the record's topic, if the format prints it.
    fn partition_count(&self, record: &ConsumerRecord) -> Option<usize> {
        let client = self.client.as_ref().filter(|_| matches!(self.format, RecordFormat::Json))?;
        client.metadata().topic(record.topic.as_str()).map(|topic| topic.partitions.len())
    }

    /// Writes the printed records out. Reports the first one that could not be decoded, because the command may never
    /// reach [`finish`](Self::finish).
    pub fn flush(&mut self) -> Outcome {
        self.out.flush()?;
        if let Some(why) = self.search.first_failure().filter(|_| !self.has_reported_failure) {
            print_note(&format!("records that can't be decoded are treated as raw bytes; first error: {why}"));
            self.has_reported_failure = true;
        }
        Ok(())
    }

    /// Says how many records could not be decoded, and which fields of the search no record had.
    pub fn finish(&self) {
        self.search.notes().iter().for_each(|note| print_note(note));
    }
}

/// A note can quote a record, whose control characters must not reach the terminal.
fn print_note(note: &str) {
    print_message(format!("note: {}", printable(note)));
}
