//! `highwater produce`: sends lines of a file or of standard input as records.

mod ledger;
mod parser;
mod timestamp;

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use highwater_client::{Acks, Compression, Delivery, Producer, ProducerConfig};
use highwater_server::EndSignal;
use highwater_types::utc;
use tokio::sync::mpsc;

use crate::args::{ConnectArgs, block_on, parse_size};
use crate::commands::consume::now;
use crate::failure::{Failure, Outcome};
use crate::input::{self, Source};
use crate::output::{format_thousands, print_line, print_message};
use crate::progress::Status;
use crate::schema_args::SchemaArgs;
use crate::topic_args::TopicArg;

use ledger::{Ledger, LineStatus};
pub use parser::key_in;
use parser::{Batch, Encoders, InputFormat, RecordArgs, RecordParser};

/// The batches of records that are read while the producer has no room.
const BATCHES_AHEAD: usize = 16;

/// Produce records to a topic, one per line of standard input or of a file.
///
/// The input is text in UTF-8, or in UTF-16 with a byte order mark, and may be compressed with gzip. Lines end with LF
/// or CRLF. After a failure, reports which lines were written and where to resume (--from-line).
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater produce orders --key customer-7 --value '{\"total\":12}'   # one record
  highwater produce orders --file orders.jsonl --key-field customer.id
  highwater produce orders --file orders.csv.gz --format csv --key-field id --timestamp-field created_at
  highwater produce orders --file orders.jsonl --value-schema avro:order.avsc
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
    #[command(flatten)]
    records: RecordArgs,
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
    /// Schema to serialize JSON values with: a registry subject (latest version), such as orders-value; id:NUMBER;
    /// protobuf:MESSAGE, which needs --proto; or avro:FILE. The last two write no schema id.
    #[arg(long, value_name = "SCHEMA")]
    value_schema: Option<String>,
    /// Schema to serialize keys with; see --value-schema.
    #[arg(long, value_name = "SCHEMA")]
    key_schema: Option<String>,
    #[command(flatten)]
    schemas: SchemaArgs,
}

impl EncodingArgs {
    async fn fetch(&self) -> Outcome<Encoders> {
        let schemas =
            self.schemas.load(self.key_schema.iter().chain(&self.value_schema).filter_map(|name| name.parse().ok()))?;
        let fetch = async |name: &Option<String>| match name {
            Some(name) => schemas.encoder(name).await.map(Some).map_err(Failure::failed),
            None => Ok(None),
        };
        Ok(Encoders { key: fetch(&self.key_schema).await?, value: fetch(&self.value_schema).await? })
    }
}

type Batches = mpsc::Receiver<Result<Batch, String>>;
/// The records in flight, each with the number of its line, in the order of the input.
type Deliveries = mpsc::Sender<(u64, Delivery)>;

impl Produce {
    pub fn run(self) -> Outcome {
        block_on(self.produce())
    }

    async fn produce(self) -> Outcome {
        let mut end = EndSignal::new()?;
        let (source, _) = input::open(self.file.as_deref()).map_err(Failure::usage)?;
        self.records.check().map_err(Failure::usage)?;
        if let Some(at) = self.records.deliver_at.filter(|at| *at < now().get()) {
            print_message(format!("warning: {} is in the past, so queues deliver immediately", utc::format(at)));
        }
        let prepare = async {
            let (producer, partition_count) = self.create_producer().await?;
            let encoders = Box::pin(self.encoding.fetch()).await?;
            Outcome::Ok((
                producer,
                RecordParser::new(self.records.clone(), self.topic.name(), partition_count, encoders),
            ))
        };
        let (producer, parser) = tokio::select! {
            biased;
            () = end.wait() => return Err(ended_by_signal()),
            prepared = prepare => prepared?,
        };
        let (deliveries, settling) = mpsc::channel(100_000);
        let settling = tokio::spawn(await_deliveries(settling, self.report));
        let stopped = tokio::select! {
            biased;
            () = end.wait() => Err(ended_by_signal()),
            sent = self.send_all(&producer, Self::read_in_background(source, parser), &deliveries) => sent,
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
        if self.records.format == InputFormat::Json {
            if client.metadata().topic(self.topic.name()).is_none() {
                client.auto_create_topic(self.topic.name()).await;
            }
            topic = client.topic(self.topic.name()).await;
        }
        Ok((client.producer(config).map_err(Failure::usage)?, topic.map(|topic| topic.partitions.len())))
    }

    /// Reads the input on a thread of its own, because standard input blocks until somebody types.
    fn read_in_background(source: Source, parser: RecordParser) -> Batches {
        let (sender, batches) = mpsc::channel(BATCHES_AHEAD);
        std::thread::spawn(move || {
            if let Err(why) = parser.read_all(source, &sender) {
                // Sending fails only if the receiver is gone, which then needs no error.
                let _ = sender.blocking_send(Err(why));
            }
        });
        batches
    }

    /// Sends all records. Fails at a line that can't be sent. Stops without an error once an earlier record has failed,
    /// because [`await_deliveries`] reports that.
    ///
    /// This future can be dropped at any point: every record that the producer has accepted is also in `deliveries`.
    async fn send_all(&self, producer: &Producer, mut batches: Batches, deliveries: &Deliveries) -> Outcome {
        let (mut status, mut sent) = (Status::new(), 0);
        loop {
            let batch = tokio::select! {
                biased;
                () = deliveries.closed() => return Ok(()),
                batch = batches.recv() => batch,
            };
            let Some(batch) = batch else { return Ok(()) };
            for (number, record) in batch.map_err(Failure::failed)? {
                // The place in the channel is reserved before the producer accepts the record. So nothing can interrupt
                // between the two.
                let Ok(entry) = deliveries.reserve().await else { return Ok(()) };
                let delivery = producer.send(record).await.map_err(|error| at_line(number, error.into()))?;
                entry.send((number, delivery));
                sent += 1;
            }
            if !self.report && !self.is_typed() {
                status.set(|| format!("{} record(s) sent", format_thousands(sent)));
            }
        }
    }

    fn is_typed(&self) -> bool {
        self.file.is_none() && std::io::stdin().is_terminal()
    }

    /// Adds to a failure which lines are written, and with which line to go on. A failure without any written line
    /// stays as it is.
    fn with_summary(&self, failure: Failure, ledger: &Ledger) -> Failure {
        if !ledger.has_effect() {
            return failure;
        }
        let next = if self.records.value.is_some() || self.is_typed() {
            String::new()
        } else {
            format!("; to resume, pass the same input with --from-line {}", ledger.next_line(self.records.from_line))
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
