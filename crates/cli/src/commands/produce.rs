//! `highwater produce`: sends lines of a file or of standard input as records.

mod ledger;
mod lines;

use std::io::{BufReader, IsTerminal as _, Read};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use highwater_client::{Acks, Compression, Delivery, Producer, ProducerConfig, ProducerRecord, TopicRef};
use highwater_record_tools::{RecordContent, json_record, key_from_field, split_key_value};
use highwater_schema::Encoder;
use highwater_server::EndSignal;
use highwater_types::share::DELIVER_AT_HEADER;
use highwater_types::utc;
use tokio::sync::mpsc;

use crate::args::{ConnectArgs, block_on, parse_pair, parse_seconds, parse_separator, parse_size};
use crate::commands::consume::now;
use crate::failure::{Failure, Outcome};
use crate::output::{format_thousands, print_line, print_message};
use crate::schema_args::SchemaArgs;
use crate::topic_args::TopicArg;

use ledger::{Ledger, LineStatus};
use lines::{Line, Source};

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
}

/// Produce records to a topic, one per line of standard input or of a file.
///
/// After a failure, reports which lines were written and where to resume (--from-line).
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater produce orders --key customer-7 --value '{\"total\":12}'   # one record
  highwater produce orders --file orders.jsonl --key-field customer.id
  highwater produce orders --file orders.jsonl --schema-registry http://registry:8081 --value-schema orders-value
  highwater produce orders --key-separator : --header source=shop < orders.txt
  highwater produce orders --partition 3 --acks leader --compression zstd --report
  highwater produce orders --key customer-7 --value remind --deliver-in 10m   # delayed delivery in queues
  highwater produce copy --format json   # what `highwater consume orders --until-end --format json` prints

With --format json, a line such as {\"key\":\"customer-7\",\"value\":null} writes a tombstone.")]
pub struct Produce {
    #[command(flatten)]
    topic: TopicArg,
    /// Read from this file instead of standard input.
    #[arg(long, short = 'f', value_name = "FILE")]
    file: Option<PathBuf>,
    /// Input format.
    #[arg(long, value_enum, default_value_t)]
    format: InputFormat,
    /// Separator between key and value (\t for a tab). Without it, records have no key.
    #[arg(long, short = 'k', value_parser = parse_separator, value_name = "TEXT", conflicts_with = "format")]
    key_separator: Option<String>,
    /// One key for all records, which then go to one partition. --key-field gives each record its own.
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["key_separator", "format"])]
    key: Option<String>,
    /// Take the key of each record from this field of its JSON value, as in customer.id. If the field is null or
    /// absent, the record has no key.
    #[arg(long, value_name = "FIELD", conflicts_with_all = ["key_separator", "key", "format"])]
    key_field: Option<String>,
    /// Produce one record with this value instead of reading input.
    #[arg(
        long,
        value_name = "TEXT",
        allow_hyphen_values = true,
        conflicts_with_all = ["key_separator", "format", "file", "from_line"]
    )]
    value: Option<String>,
    /// Header to add to every record (repeatable).
    #[arg(long = "header", short = 'H', value_parser = parse_pair, value_name = "NAME=VALUE")]
    headers: Vec<(String, String)>,
    /// Delivery delay for queues, such as 30s or 10m. Other consumers get the records immediately. Must be shorter than
    /// the topic's retention.
    #[arg(long, value_parser = parse_seconds, value_name = "TIME")]
    deliver_in: Option<Duration>,
    /// Delivery time for queues, such as 2026-01-31T12:00:00Z, or Unix time in milliseconds.
    #[arg(long, value_parser = utc::parse, value_name = "TIME", conflicts_with = "deliver_in")]
    deliver_at: Option<i64>,
    /// Target partition. [default: by key hash; without keys, round-robin by batch]
    #[arg(long, short = 'p')]
    partition: Option<u32>,
    /// Start at this input line, to resume an interrupted run.
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u64).range(1..), value_name = "NUMBER")]
    from_line: u64,
    /// Required acks: none (0), leader (1) or all in-sync replicas (all).
    #[arg(long, default_value = "all")]
    acks: Acks,
    /// Compression codec: none, gzip, snappy, lz4 or zstd.
    #[arg(long, short = 'z', default_value = "none", value_name = "CODEC")]
    compression: Compression,
    /// Batch size, in bytes before compression. [default: 256KiB]
    #[arg(long, value_parser = parse_size::<usize>, value_name = "BYTES")]
    batch_bytes: Option<usize>,
    /// Time to wait for a batch to fill, in milliseconds.
    #[arg(long, default_value_t = 5, value_name = "MS")]
    linger_ms: u64,
    /// Print each record's partition and offset, in input order.
    #[arg(long)]
    report: bool,
    #[command(flatten)]
    encoding: EncodingArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The schemas with which the JSON of the input is encoded.
#[derive(Debug, Args)]
#[command(next_help_heading = "Schemas")]
struct EncodingArgs {
    /// Schema to serialize JSON values with: a registry subject (latest version), such as orders-value; id:NUMBER; or
    /// protobuf:MESSAGE, which needs --proto and writes no schema id.
    #[arg(long, value_name = "SCHEMA")]
    value_schema: Option<String>,
    /// Schema to serialize keys with; see --value-schema.
    #[arg(long, value_name = "SCHEMA")]
    key_schema: Option<String>,
    #[command(flatten)]
    schemas: SchemaArgs,
}

struct Encoders {
    key: Option<Encoder>,
    value: Option<Encoder>,
}

impl EncodingArgs {
    async fn fetch(&self) -> Outcome<Encoders> {
        let schemas = self.schemas.load()?;
        let fetch = async |name: &Option<String>| match name {
            Some(name) => schemas.encoder(name).await.map(Some).map_err(Failure::failed),
            None => Ok(None),
        };
        Ok(Encoders { key: fetch(&self.key_schema).await?, value: fetch(&self.value_schema).await? })
    }
}

type Lines = mpsc::Receiver<std::io::Result<Vec<Line>>>;
/// The records in flight, each with the number of its line, in the order of the input.
type Deliveries = mpsc::Sender<(u64, Delivery)>;

impl Produce {
    pub fn run(self) -> Outcome {
        block_on(self.produce())
    }

    async fn produce(self) -> Outcome {
        let mut end = EndSignal::new()?;
        let mut lines = self.open_input()?;
        if let Some(at) = self.deliver_at.filter(|at| *at < now().get()) {
            print_message(format!("warning: {} is in the past, so queues deliver immediately", utc::format(at)));
        }
        let (producer, partition_count) = tokio::select! {
            biased;
            () = end.wait() => return Err(ended_by_signal()),
            producer = self.create_producer() => producer?,
        };
        let (deliveries, settling) = mpsc::channel(100_000);
        let settling = tokio::spawn(await_deliveries(settling, self.report));
        let stopped = tokio::select! {
            biased;
            () = end.wait() => Err(ended_by_signal()),
            sent = self.send_all(&producer, partition_count, &mut lines, &deliveries) => sent,
        };
        // Waits for the records in flight. A second signal ends the command immediately.
        drop(deliveries);
        let settled = tokio::select! {
            biased;
            () = end.wait() => return Err(Failure::failed("interrupted; the outcome of the last records is unknown")),
            settled = settling => settled.map_err(Failure::failed)?,
        };
        let (ledger, failed) = settled;
        let closed = producer.close().await.map_err(|error| Failure::from_code(error.first.code, &error.to_string()));
        // The failure of a record came before whatever stopped the sending, so it is the one to report.
        if let Err(failure) = failed.and(stopped) {
            return Err(self.with_summary(failure, &ledger));
        }
        closed?;
        if !self.report {
            print_line(format!("{} record(s) written to {}", format_thousands(ledger.written()), self.topic.name()))?;
        }
        Ok(())
    }

    async fn create_producer(&self) -> Outcome<(Producer, Option<usize>)> {
        let client = self.connect.connect().await?;
        let mut config = ProducerConfig::default().acks(self.acks).compression(self.compression);
        config.linger = Duration::from_millis(self.linger_ms);
        config.batch_bytes = self.batch_bytes.unwrap_or(config.batch_bytes);
        config.delivery_timeout = self.connect.timeout;
        config.request_timeout = config.request_timeout.min(self.connect.timeout);
        let mut topic = None;
        if self.format == InputFormat::Json {
            if client.metadata().topic(self.topic.name()).is_none() {
                client.auto_create_topic(self.topic.name()).await;
            }
            topic = client.topic(self.topic.name()).await;
        }
        Ok((client.producer(config).map_err(Failure::usage)?, topic.map(|topic| topic.partitions.len())))
    }

    /// Begins to read the input. With --value, that value is the only line.
    fn open_input(&self) -> Outcome<Lines> {
        let (lines_in, lines) = mpsc::channel(64);
        if let Some(value) = &self.value {
            // This can't fail: the channel is empty, and has room for 64 batches.
            let _ = lines_in.try_send(Ok(vec![(1, Bytes::from(value.clone()))]));
            return Ok(lines);
        }
        let source: Box<dyn Read + Send> = match &self.file {
            None => Box::new(std::io::stdin()),
            Some(path) => Box::new(std::fs::File::open(path).map_err(|error| Failure::usage(self.cant_read(&error)))?),
        };
        let source: Source = BufReader::with_capacity(256 << 10, source);
        // Reading standard input blocks until somebody types, so it has a thread of its own instead of a task of the
        // runtime.
        std::thread::spawn(move || lines::read_lines(source, &lines_in));
        Ok(lines)
    }

    fn cant_read(&self, error: &std::io::Error) -> String {
        let from = self.file.as_ref().map_or("standard input".to_owned(), |path| path.display().to_string());
        format!("can't read {from}: {error}")
    }

    /// Sends all lines. Fails at a line that can't be sent. Stops without an error once an earlier record has failed,
    /// because [`await_deliveries`] reports that.
    ///
    /// This future can be dropped at any point: every record that the producer has accepted is also in `deliveries`.
    async fn send_all(
        &self,
        producer: &Producer,
        partition_count: Option<usize>,
        lines: &mut Lines,
        deliveries: &Deliveries,
    ) -> Outcome {
        let topic = TopicRef::from(self.topic.name());
        let encoders = Box::pin(self.encoding.fetch()).await?;
        loop {
            let batch = tokio::select! {
                biased;
                () = deliveries.closed() => return Ok(()),
                batch = lines.recv() => batch,
            };
            let Some(batch) = batch else { return Ok(()) };
            let batch = batch.map_err(|error| Failure::failed(self.cant_read(&error)))?;
            for (number, text) in batch.into_iter().filter(|(number, _)| *number >= self.from_line) {
                if number == self.from_line {
                    self.check_key_flags(&text);
                }
                let record = self
                    .build_record(&topic, partition_count, &text, &encoders)
                    .map_err(|why| at_line(number, Failure::failed(why)))?;
                // The place in the channel is reserved before the producer accepts the record. So nothing can interrupt
                // between the two.
                let Ok(entry) = deliveries.reserve().await else { return Ok(()) };
                let delivery = producer.send(record).await.map_err(|error| at_line(number, error.into()))?;
                entry.send((number, delivery));
            }
        }
    }

    /// Warns if the first line suggests that --key was meant as --key-field, or that --key-field is misspelt.
    fn check_key_flags(&self, line: &[u8]) {
        if let Some(field) = self.key_field.as_ref().filter(|field| key_from_field(line, field) == Ok(None)) {
            print_message(format!(
                "warning: the first line has no value in the field {field:?}, so its record has no key"
            ));
        }
        let is_field = |key: &&String| key_from_field(line, key).is_ok_and(|found| found.is_some());
        if let Some(key) = self.key.as_ref().filter(|_| self.value.is_none()).filter(is_field) {
            print_message(format!(
                "warning: all records get the key {key:?}, and go to one partition; --key-field {key} takes each key \
                 from that field"
            ));
        }
    }

    fn build_record(
        &self,
        topic: &TopicRef,
        partition_count: Option<usize>,
        text: &Bytes,
        encoders: &Encoders,
    ) -> Result<ProducerRecord, String> {
        let separator = match self.format {
            InputFormat::KeyValue => Some("\t"),
            _ => self.key_separator.as_deref(),
        };
        let mut content = match (self.format, separator) {
            (InputFormat::Json, _) => json_record(text, partition_count)?,
            (_, None) => RecordContent { value: Some(text.clone()), ..RecordContent::default() },
            (_, Some(separator)) => {
                let (key, value) = split_key_value(text, separator)?;
                RecordContent { key: Some(key), value: Some(value), ..RecordContent::default() }
            }
        };
        if let Some(field) = &self.key_field {
            content.key = key_from_field(text, field)?;
        }
        content.key = self.key.clone().map(Bytes::from).or(content.key);
        content.partition = self.partition.or(content.partition);
        content.headers.extend(self.headers.iter().map(|(name, value)| (name.clone(), Some(value.clone().into()))));
        if let Some(at) = self.delivery_time_ms() {
            content.headers.retain(|(name, _)| name != DELIVER_AT_HEADER);
            content.headers.push((DELIVER_AT_HEADER.to_owned(), Some(at.to_string().into())));
        }
        Ok(content.encode(encoders.key.as_ref(), encoders.value.as_ref())?.into_record(topic))
    }

    /// Returns the time at which queues are to deliver a record that is sent now, if a flag sets one.
    fn delivery_time_ms(&self) -> Option<i64> {
        let after = |delay: Duration| now().get().saturating_add(i64::try_from(delay.as_millis()).unwrap_or(i64::MAX));
        self.deliver_at.or(self.deliver_in.map(after))
    }

    /// Adds to a failure which lines are written, and with which line to go on. A failure without any written line
    /// stays as it is.
    fn with_summary(&self, failure: Failure, ledger: &Ledger) -> Failure {
        if !ledger.has_effect() {
            return failure;
        }
        let is_typed = self.file.is_none() && std::io::stdin().is_terminal();
        let next = if self.value.is_some() || is_typed {
            String::new()
        } else {
            format!("; to resume, pass the same input with --from-line {}", ledger.next_line(self.from_line))
        };
        failure.with_note(&format!("{}{next}", ledger.summary()))
    }
}

fn ended_by_signal() -> Failure {
    Failure::failed("interrupted by a signal")
}

fn at_line(number: u64, failure: Failure) -> Failure {
    failure.with_context(&format!("line {number}"))
}

/// Awaits the results of the records in the order of their lines. Returns the status of each line, and the first
/// failure.
///
/// The first failure also closes the channel, so that no more records are sent. Those that are in flight are still
/// awaited.
async fn await_deliveries(mut deliveries: mpsc::Receiver<(u64, Delivery)>, report: bool) -> (Ledger, Outcome) {
    let mut ledger = Ledger::default();
    let mut outcome = Ok(());
    while let Some((number, delivery)) = deliveries.recv().await {
        let settled = match delivery.await {
            Ok(at) => {
                ledger.record(number, LineStatus::Written);
                let offset = at.offset.map_or("-".to_owned(), |offset| offset.to_string());
                if report && outcome.is_ok() { print_line(format!("{}\t{offset}", at.partition)) } else { Ok(()) }
            }
            Err(error) => {
                ledger.record(number, error.outcome.into());
                Err(at_line(number, error.into()))
            }
        };
        if outcome.is_ok() && settled.is_err() {
            outcome = settled;
            deliveries.close();
        }
    }
    (ledger, outcome)
}
