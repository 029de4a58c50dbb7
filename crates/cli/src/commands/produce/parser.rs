//! Turns the input of `highwater produce` into records.

use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use highwater_client::{ProducerRecord, TopicRef};
use highwater_record_tools::{RecordContent, field_text, json_record, split_key_value};
use highwater_schema::{Encoder, Typing};
use highwater_types::share::DELIVER_AT_HEADER;
use highwater_types::utc;
use tokio::sync::mpsc;

use super::timestamp::TimestampArgs;
use crate::args::{parse_pair, parse_seconds, parse_separator};
use crate::commands::consume::now;
use crate::input::{self, BlankLines, Items, Lines, Rows, Source};
use crate::output::print_message;

/// The bytes of input after which records are passed on.
const BATCH_BYTES: usize = 64 << 10;

/// Records, each with the number of its line.
pub type Batch = Vec<(u64, ProducerRecord)>;

/// The format of an input line. The names are the same as those of `consume --format`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum InputFormat {
    /// One value per line.
    #[default]
    Value,
    /// Tab-separated key and value.
    KeyValue,
    /// A JSON object, as `consume --format json` prints it: value, key, headers, partition and timestamp_ms. If
    /// its partition_count is not that of the topic, the key chooses the partition.
    Json,
    /// CSV with a header. The value of each row is a JSON object with the text of each cell.
    Csv,
}

/// The flags that say how a line becomes a record.
#[derive(Debug, Clone, Args)]
pub struct RecordArgs {
    /// Input format.
    #[arg(long, value_enum, default_value_t)]
    pub format: InputFormat,
    /// With --format csv: the character between cells (\t for a tab).
    #[arg(long, default_value = ",", value_parser = parse_delimiter, value_name = "CHARACTER")]
    delimiter: u8,
    /// Send the bytes of each line as they are: do not decompress, decode or check them, and keep carriage returns and
    /// blank lines.
    #[arg(long)]
    raw: bool,
    /// Separator between key and value (\t for a tab). Without it, records have no key.
    #[arg(long, short = 'k', value_parser = parse_separator, value_name = "TEXT", conflicts_with = "format")]
    key_separator: Option<String>,
    /// One key for all records, which then go to one partition. --key-field gives each record its own.
    #[arg(long, value_name = "TEXT", conflicts_with = "key_separator")]
    key: Option<String>,
    /// Take the key of each record from this field of its JSON value, as in customer.id, or from this column. If the
    /// field is null or absent, or the cell is empty, the record has no key.
    #[arg(long, value_name = "FIELD", conflicts_with_all = ["key_separator", "key"])]
    key_field: Option<String>,
    #[command(flatten)]
    timestamp: TimestampArgs,
    /// Produce one record with this value instead of reading input.
    #[arg(
        long,
        value_name = "TEXT",
        allow_hyphen_values = true,
        conflicts_with_all = ["key_separator", "format", "file", "from_line", "raw"]
    )]
    pub value: Option<String>,
    /// Header to add to every record (repeatable).
    #[arg(long = "header", short = 'H', value_parser = parse_pair, value_name = "NAME=VALUE")]
    headers: Vec<(String, String)>,
    /// Delivery delay for queues, such as 30s or 10m. Other consumers get the records immediately. Must be shorter than
    /// the topic's retention.
    #[arg(long, value_parser = parse_seconds, value_name = "TIME")]
    deliver_in: Option<Duration>,
    /// Delivery time for queues, such as 2026-01-31T12:00:00Z, or Unix time in milliseconds.
    #[arg(long, value_parser = utc::parse, value_name = "TIME", conflicts_with = "deliver_in")]
    pub deliver_at: Option<i64>,
    /// Target partition. [default: by key hash; without keys, round-robin by batch]
    #[arg(long, short = 'p')]
    partition: Option<u32>,
    /// Start at this input line, to resume an interrupted run.
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u64).range(1..), value_name = "NUMBER")]
    pub from_line: u64,
}

fn parse_delimiter(text: &str) -> Result<u8, String> {
    match parse_separator(text)?.as_bytes() {
        [byte] if !b"\"\r\n\0".contains(byte) => Ok(*byte),
        _ => Err("must be one ASCII character, such as ; or \\t".to_owned()),
    }
}

impl RecordArgs {
    /// Fails if a flag does not go with the format.
    pub fn check(&self) -> Result<(), String> {
        let has_own_key = matches!(self.format, InputFormat::KeyValue | InputFormat::Json);
        let is_csv = self.format == InputFormat::Csv;
        let problem = match () {
            () if has_own_key && (self.key.is_some() || self.key_field.is_some()) => {
                "each line has its key in this format, so leave out --key and --key-field"
            }
            () if !is_csv && self.delimiter != b',' => "--delimiter needs --format csv",
            () if is_csv && self.raw => "--format csv needs text, so leave out --raw",
            () => return Ok(()),
        };
        Err(problem.to_owned())
    }
}

pub struct Encoders {
    pub key: Option<Encoder>,
    pub value: Option<Encoder>,
}

pub struct RecordParser {
    args: RecordArgs,
    topic: TopicRef,
    /// `None`: the format does not need it.
    partition_count: Option<usize>,
    encoders: Encoders,
}

/// Returns a field of the JSON object in a line. `flag` has named that field.
pub(super) fn field_in<'a>(
    line: &'a [u8],
    field: &str,
    flag: &str,
) -> Result<Option<std::borrow::Cow<'a, str>>, String> {
    let found = str::from_utf8(line).map_err(|error| error.to_string()).and_then(|json| field_text(json, field));
    found.map_err(|why| format!("{flag} needs a JSON object on each line, or --format csv: {why}"))
}

/// Returns the key that a field of a line has. `None`: the field is null or absent.
pub fn key_in(line: &[u8], field: &str) -> Result<Option<Bytes>, String> {
    Ok(field_in(line, field, "--key-field")?.map(|key| Bytes::copy_from_slice(key.as_bytes())))
}

impl RecordParser {
    pub fn new(args: RecordArgs, topic: &str, partition_count: Option<usize>, mut encoders: Encoders) -> Self {
        if args.format == InputFormat::Csv {
            encoders.value = encoders.value.map(|encoder| encoder.with_typing(Typing::Cells));
        }
        Self { args, topic: topic.into(), partition_count, encoders }
    }

    /// Passes on the records of `source`, until it ends or the receiver is gone. Before an error, it passes on the
    /// records of all earlier lines.
    pub fn read_all(&self, source: Source, batches: &mpsc::Sender<Result<Batch, String>>) -> Result<(), String> {
        let send = |batch: Batch| batch.is_empty() || batches.blocking_send(Ok(batch)).is_ok();
        if let Some(value) = &self.args.value {
            send(vec![(1, self.parse(1, &value.clone().into())?)]);
            return Ok(());
        }
        let mut items = self.split(source)?;
        let (mut batch, mut bytes, mut is_first) = (Batch::new(), 0, true);
        let read = loop {
            let (number, text) = match items.next() {
                Some(Ok((number, _))) if number < self.args.from_line => continue,
                Some(Ok(item)) => item,
                end => break end.transpose().map(drop),
            };
            if std::mem::take(&mut is_first) {
                self.check_key_flags(&text)?;
            }
            match self.parse(number, &text) {
                Ok(record) => batch.push((number, record)),
                Err(why) => break Err(why),
            }
            bytes += text.len() + size_of::<ProducerRecord>();
            // A line that somebody types is sent without waiting for the next one.
            if bytes >= BATCH_BYTES || items.may_block() {
                bytes = 0;
                if !send(std::mem::take(&mut batch)) {
                    return Ok(());
                }
            }
        };
        send(batch);
        read
    }

    fn split(&self, source: Source) -> Result<Box<dyn Items>, String> {
        let args = &self.args;
        if args.raw {
            return Ok(Box::new(Lines::raw(source)));
        }
        let text = input::decode(source).map_err(|error| format!("the input can't be read: {error}"))?;
        let needs_content = args.key_separator.is_some()
            || args.key_field.is_some()
            || args.timestamp.is_set()
            || self.encoders.value.is_some();
        Ok(match args.format {
            InputFormat::Csv => Box::new(Rows::new(text, args.delimiter)?),
            InputFormat::Value if !needs_content => Box::new(Lines::text(text, BlankLines::Records)),
            InputFormat::Value | InputFormat::KeyValue | InputFormat::Json => {
                Box::new(Lines::text(text, BlankLines::Skipped))
            }
        })
    }

    /// Warns if the first line suggests that --key was meant as --key-field, or that --key-field is misspelt. Fails if
    /// a table lacks the column, because then no row has it.
    fn check_key_flags(&self, line: &[u8]) -> Result<(), String> {
        if let Some(field) = self.args.key_field.as_ref().filter(|field| key_in(line, field) == Ok(None)) {
            if self.args.format == InputFormat::Csv {
                return Err(format!(
                    "the header has no column {field:?}, in exactly this case; it must be the first line"
                ));
            }
            print_message(format!(
                "warning: the first line has no value in the field {field:?}, so its record has no key"
            ));
        }
        if let Some(key) = self.args.key.as_ref().filter(|key| key_in(line, key).is_ok_and(|found| found.is_some())) {
            print_message(format!(
                "warning: all records get the key {key:?}, and go to one partition; --key-field {key} takes each key \
                 from that field"
            ));
        }
        Ok(())
    }

    fn parse(&self, number: u64, text: &Bytes) -> Result<ProducerRecord, String> {
        let content = self
            .content_of(text)
            .and_then(|content| content.encode(self.encoders.key.as_ref(), self.encoders.value.as_ref()));
        content.map(|content| content.into_record(&self.topic)).map_err(|why| format!("line {number}: {why}"))
    }

    fn content_of(&self, text: &Bytes) -> Result<RecordContent, String> {
        let args = &self.args;
        let separator = if args.format == InputFormat::KeyValue { Some("\t") } else { args.key_separator.as_deref() };
        let mut content = match (args.format, separator) {
            (InputFormat::Json, _) => json_record(text, self.partition_count)?,
            (_, None) => RecordContent { value: Some(text.clone()), ..RecordContent::default() },
            (_, Some(separator)) => {
                let (key, value) = split_key_value(text, separator)?;
                RecordContent { key: Some(key), value: Some(value), ..RecordContent::default() }
            }
        };
        if let Some(field) = &args.key_field {
            content.key = key_in(text, field)?.filter(|key| !(key.is_empty() && args.format == InputFormat::Csv));
        }
        content.timestamp = args.timestamp.find_in(content.value.as_deref().unwrap_or_default())?.or(content.timestamp);
        content.key = args.key.clone().map(Bytes::from).or(content.key);
        content.partition = args.partition.or(content.partition);
        content.headers.extend(args.headers.iter().map(|(name, value)| (name.clone(), Some(value.clone().into()))));
        if let Some(at) = self.delivery_time_ms() {
            content.headers.retain(|(name, _)| name != DELIVER_AT_HEADER);
            content.headers.push((DELIVER_AT_HEADER.to_owned(), Some(at.to_string().into())));
        }
        Ok(content)
    }

    /// Returns the time at which queues are to deliver a record that is sent now, if a flag sets one.
    fn delivery_time_ms(&self) -> Option<i64> {
        let after = |delay: Duration| now().get().saturating_add(i64::try_from(delay.as_millis()).unwrap_or(i64::MAX));
        self.args.deliver_at.or(self.args.deliver_in.map(after))
    }
}
