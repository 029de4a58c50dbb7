//! `highwater consume`: prints the records of a topic.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use highwater_client::{
    BoundedRead, Client, Consumer, ConsumerConfig, IsolationLevel, PartitionId, StartAt, TimestampMs,
};
use highwater_env::Env;
use highwater_record_tools::{NamedPartition, OffsetRange, Order, ScanLimits, StartPosition, scan};
use highwater_schema::DataFormat;

use crate::args::{ConnectArgs, block_on, report_connection_loss, run_until_signal};
use crate::completion;
use crate::failure::Outcome;
use crate::schema_args::SchemaArgs;
use crate::topic_args::TopicArgs;

mod group;
mod permissions;
mod printer;
mod table;

use printer::{OutputFormat, Printer};

/// Consume records from topics.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater consume orders                      # from the beginning, then follow
  highwater consume orders --from end --format key-value
  highwater consume orders --partition 3 --from offset:1000 --max 10 --format json
  highwater consume orders --tail 10            # the last 10, then follow
  highwater consume orders payments --from -1h --until-end
  highwater consume orders --from 2026-01-31T12:00:00Z --until-end
  highwater consume orders --from 2026-01-31 --until 2026-02-01 --format csv --columns id,total > orders.csv
  highwater consume orders --key customer-7 --until-end
  highwater consume orders --search 'timeout order.total=12' --tail 5 --until-end
  highwater consume orders --format %p@%o:%k=%v
  highwater consume orders --group billing      # join a consumer group
  highwater consume orders --uncommitted        # with open and aborted transactions
  highwater consume orders --schema-registry http://registry:8081   # Avro, Protobuf and JSON with a schema id
  highwater consume orders --proto shop.proto --value-format protobuf:shop.Order --key-format number

In a template, %t is the topic, %p the partition, %o the offset, %T the timestamp, %k the key, %v the value,
and %m the fields that --search has matched.")]
pub struct Consume {
    #[command(flatten)]
    topics: TopicArgs,
    /// Start position: beginning (or earliest), end (or latest), offset:N, a relative time such as -1h, or an absolute
    /// time such as 2026-01-31T12:00:00Z or timestamp:MILLISECONDS. [default: beginning]
    #[arg(long, allow_hyphen_values = true, value_name = "POSITION")]
    from: Option<StartPosition>,
    /// Alias for --from beginning.
    #[arg(long, conflicts_with_all = ["from", "tail"])]
    from_beginning: bool,
    /// Start with the last COUNT records across all partitions.
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["from", "group"])]
    tail: Option<u64>,
    /// Partition to consume in each topic (repeatable). [default: all]
    #[arg(long, short = 'p')]
    partition: Vec<u32>,
    /// Filter by exact key.
    #[arg(long, conflicts_with = "group", allow_hyphen_values = true)]
    key: Option<String>,
    /// Filter by search terms, all of which must occur in the value, key or headers (case-insensitive). Double quotes
    /// enclose a phrase. `order.total=12` compares a header, or a field of the decoded value or key, in its exact case.
    /// Other operators: !=, >, >=, < and <=. --tail and --max count matches.
    #[arg(long, conflicts_with = "group", allow_hyphen_values = true, value_name = "WORDS")]
    search: Option<String>,
    /// Consumer group to join. Resumes at the committed offsets, and commits the printed records on Ctrl-C or after
    /// --max. --from applies to partitions without a committed offset.
    #[arg(long, short = 'g', conflicts_with_all = ["partition", "until_end"], add = completion::groups())]
    group: Option<String>,
    /// With --group: static member ID (group.instance.id). The member keeps its partitions if it rejoins within the
    /// session timeout.
    #[arg(long, requires = "group", value_name = "NAME")]
    instance_id: Option<String>,
    /// Exclude open and aborted transactions (isolation.level=read_committed). This is the default.
    #[arg(long, conflicts_with = "uncommitted")]
    committed: bool,
    /// Include open and aborted transactions (isolation.level=read_uncommitted).
    #[arg(long)]
    uncommitted: bool,
    /// Client rack (client.rack). Fetches from an in-sync replica in that rack, if there is one.
    #[arg(long, value_name = "NAME")]
    rack: Option<String>,
    /// Exit after this many records.
    #[arg(long, short = 'n', alias = "max-messages", value_name = "COUNT")]
    max: Option<u64>,
    /// Exit at the current end of the log, after waiting for open transactions. Fails after three times --timeout
    /// without progress.
    #[arg(long)]
    until_end: bool,
    /// Exit before this position in each partition, or at its current end if that comes first: offset:N, or a time as
    /// for --from. A time stands for the first record that is at least as new.
    #[arg(long, allow_hyphen_values = true, value_name = "POSITION", conflicts_with_all = ["group", "tail"])]
    until: Option<StartPosition>,
    /// Output format: value, key-value (tab-separated), json (JSON Lines), csv, or a template with %t %p %o %T %k %v
    /// %m.
    #[arg(long, default_value = "value")]
    format: OutputFormat,
    /// With --format csv: the fields of the JSON value that become columns, as in id,customer.name. [default: the whole
    /// value]
    #[arg(long, value_delimiter = ',', value_name = "FIELDS")]
    columns: Vec<String>,
    /// Key deserializer: auto (by its schema id, if it has one), raw, number (4 or 8 bytes), protobuf (without a
    /// schema), protobuf:MESSAGE (with --proto), or avro:FILE (without a schema id). Decoded keys are printed as JSON.
    #[arg(long, default_value = "auto", value_name = "FORMAT")]
    key_format: DataFormat,
    /// Value deserializer; see --key-format.
    #[arg(long, default_value = "auto", value_name = "FORMAT")]
    value_format: DataFormat,
    #[command(flatten)]
    schemas: SchemaArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Returns the current time, from which a position such as `-1h` counts.
pub fn now() -> TimestampMs {
    TimestampMs::new(Env::real().clock.now_ms())
}

impl Consume {
    pub fn run(self) -> Outcome {
        match &self.group {
            // A member handles signals itself, because it has to commit the printed records before the process ends.
            Some(_) => block_on(self.connect_and_consume()),
            None => block_on(run_until_signal(self.connect_and_consume())),
        }
    }

    async fn connect_and_consume(&self) -> Outcome {
        let mut printer = Printer::new(self)?;
        let client = self.connect.connect().await?;
        report_connection_loss(&client);
        printer.client = Some(client.clone());
        let consumed = match &self.group {
            Some(group) => Box::pin(group::consume(self, &client, group, &mut printer)).await,
            None => Box::pin(self.consume(&client, &mut printer)).await,
        };
        if let Err(failure) = consumed {
            return Err(permissions::explain_denial(self, &client, failure).await);
        }
        printer.finish()
    }

    async fn consume(&self, client: &Client, printer: &mut Printer<'_>) -> Outcome {
        let mut consumer = client.consumer(self.config());
        let mut left = self.max.unwrap_or(u64::MAX);
        let from = self.start_position().start_at(now());
        if let Some(count) = self.tail {
            let ranges = self.offset_ranges(client).await?;
            let records_max = usize::try_from(count.min(left)).unwrap_or(usize::MAX);
            let limits = ScanLimits { records_max, bytes_max: u64::MAX, time_max: None };
            let newest = scan(&mut consumer, ranges.clone(), Order::NewestFirst, limits, &mut printer.search).await?;
            for record in newest.records.iter().rev() {
                printer.print_found(record).await?;
                left -= 1;
            }
            printer.flush()?;
            if self.until_end {
                return Ok(());
            }
            self.assign(&mut consumer, StartAt::End).await?;
            for ((topic, id), range) in &ranges {
                consumer.seek(topic, *id, StartAt::Offset(range.end)).await?;
            }
        } else {
            self.assign(&mut consumer, from).await?;
        }
        let has_end = self.until_end || self.until.is_some();
        let mut bounds = if has_end { Some(BoundedRead::begin(&consumer).await?) } else { None };
        if let Some((bounds, until)) = bounds.as_mut().zip(self.until) {
            bounds.end_before(&consumer, until.start_at(now())).await?;
        }
        while left > 0 {
            if let Some(bounds) = &mut bounds
                && bounds.is_finished(&consumer).await?
            {
                break;
            }
            let mut finished = BTreeSet::new();
            for record in consumer.poll(Duration::from_millis(200)).await? {
                if bounds.as_ref().is_some_and(|bounds| !bounds.includes(&record)) {
                    finished.insert((record.topic.clone(), record.partition));
                } else if left > 0 && printer.print_if_matching(&record).await? {
                    left -= 1;
                }
            }
            printer.flush()?;
            // The rest of these partitions would be fetched for as long as others are unfinished.
            finished.iter().try_for_each(|(topic, partition)| consumer.pause(topic.as_str(), *partition))?;
        }
        Ok(())
    }

    /// Assigns the requested partitions to the consumer, which reads them from `at` on.
    async fn assign(&self, consumer: &mut Consumer, at: StartAt) -> Outcome {
        if self.partition.is_empty() {
            return Ok(consumer.assign_topics(self.topics.names(), at).await?);
        }
        let of_topic = |topic| self.partition.iter().map(move |id| (topic, PartitionId::new(*id), at));
        Ok(consumer.assign(self.topics.names().iter().flat_map(of_topic)).await?)
    }

    fn start_position(&self) -> StartPosition {
        self.from.unwrap_or(StartPosition::Beginning)
    }

    fn config(&self) -> ConsumerConfig {
        let isolation = if self.uncommitted { IsolationLevel::ReadUncommitted } else { IsolationLevel::ReadCommitted };
        ConsumerConfig::default().isolation(isolation).rack(self.rack.clone())
    }

    /// Returns the current start and end of each partition that is to be read.
    async fn offset_ranges(&self, client: &Client) -> Outcome<BTreeMap<NamedPartition, OffsetRange>> {
        // A read that ends must not leave out the records behind an open transaction.
        let isolation = if self.until_end { IsolationLevel::ReadUncommitted } else { self.config().isolation };
        let mut ranges = BTreeMap::new();
        let partitions: Vec<_> = self.partition.iter().copied().map(PartitionId::new).collect();
        for topic in self.topics.names() {
            let found = highwater_record_tools::offset_ranges(&client.admin(), topic, &partitions, isolation).await?;
            ranges.extend(found.into_iter().map(|(id, range)| ((topic.clone(), id), range)));
        }
        Ok(ranges)
    }
}
