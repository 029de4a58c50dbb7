//! `highwater transaction`: shows transactions, and aborts those that hang.

use std::time::Duration;

use clap::{Args, Subcommand};
use highwater_client::{HangingTransaction, TransactionDescription};
use highwater_types::utc;
use serde::Serialize;

use crate::args::{ConfirmArgs, ConnectArgs, block_on, parse_seconds};
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, format_facts, format_table, join_or_dash, print_line};

/// Inspect transactions, and abort hanging ones.
#[derive(Debug, Args)]
pub struct Transaction {
    #[command(subcommand)]
    command: TransactionCommand,
}

#[derive(Debug, Subcommand)]
enum TransactionCommand {
    #[command(visible_alias = "ls")]
    List(List),
    Describe(Describe),
    FindHanging(FindHanging),
    Abort(Abort),
}

/// List transactional IDs and their state.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater transaction list
  highwater transaction list --open --output json")]
struct List {
    /// List only ongoing or completing transactions.
    #[arg(long)]
    open: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Describe a transactional ID.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater transaction describe order-totals-1")]
struct Describe {
    /// Transactional ID.
    id: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Find hanging transactions.
///
/// A hanging transaction is open in a partition, but no coordinator will complete it. It blocks read_committed
/// consumers.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater transaction find-hanging
  highwater transaction find-hanging --topic orders --older-than 3600")]
struct FindHanging {
    /// Filter by topic.
    #[arg(long, short = 't', add = completion::topics())]
    topic: Option<String>,
    /// Minimum time since the last write, in seconds. Low values can report false positives.
    #[arg(long, default_value = "900", value_parser = parse_seconds, value_name = "SECONDS")]
    older_than: Duration,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Abort a hanging transaction in one partition.
///
/// Its records are never visible to read_committed consumers. Only transactions that `find-hanging` lists can be
/// aborted. Others are completed by their producer, or time out.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater transaction abort --topic orders --partition 3 --producer-id 4711")]
struct Abort {
    /// Topic name.
    #[arg(long, short = 't', add = completion::topics())]
    topic: String,
    /// Partition ID.
    #[arg(long, short = 'p')]
    partition: u32,
    /// Producer ID of the hanging transaction.
    #[arg(long, value_name = "ID")]
    producer_id: i64,
    /// Minimum time since the last write, in seconds.
    #[arg(long, default_value = "900", value_parser = parse_seconds, value_name = "SECONDS")]
    older_than: Duration,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Transaction {
    pub fn run(self) -> Outcome {
        block_on(async {
            match self.command {
                TransactionCommand::List(command) => command.list().await,
                TransactionCommand::Describe(command) => command.describe().await,
                TransactionCommand::FindHanging(command) => command.find().await,
                TransactionCommand::Abort(command) => command.abort().await,
            }
        })
    }
}

fn started_text(transaction: &TransactionDescription) -> String {
    transaction.started_at.map_or_else(|| "-".to_owned(), |at| utc::format(at.get()))
}

fn partitions_text(transaction: &TransactionDescription) -> String {
    join_or_dash(transaction.partitions.iter().map(|(topic, partition)| format!("{topic}/{partition}")))
}

impl List {
    async fn list(self) -> Outcome {
        let mut rows = self.connect.connect().await?.admin().list_transactions().await?;
        rows.retain(|row| !self.open || row.is_open());
        self.output.print(&rows, |rows| {
            format_table(
                &["transactional id", "#producer", "#epoch", "state", "started", "partitions", "#coordinator"],
                rows.iter().map(|row| {
                    vec![
                        row.transactional_id.clone(),
                        row.producer_id.to_string(),
                        row.producer_epoch.to_string(),
                        row.state.clone(),
                        started_text(row),
                        partitions_text(row),
                        row.coordinator.to_string(),
                    ]
                }),
            )
        })
    }
}

impl Describe {
    async fn describe(self) -> Outcome {
        let found = self.connect.connect().await?.admin().describe_transaction(&self.id).await?;
        self.output.print(&found, |row| {
            format_facts(&[
                ("transactional id", row.transactional_id.clone()),
                ("producer id", format!("{}, epoch {}", row.producer_id, row.producer_epoch)),
                ("state", row.state.clone()),
                ("timeout", format!("{} ms", row.timeout.as_millis())),
                ("started", started_text(row)),
                ("partitions", partitions_text(row)),
                ("coordinator", format!("broker {}", row.coordinator)),
            ])
        })
    }
}

#[derive(Serialize)]
struct HangingRow {
    topic: String,
    partition: u32,
    producer_id: i64,
    producer_epoch: i32,
    start_offset: Option<i64>,
    last_written: String,
}

impl From<&HangingTransaction> for HangingRow {
    fn from(found: &HangingTransaction) -> Self {
        Self {
            topic: found.topic.to_string(),
            partition: found.partition.get(),
            producer_id: found.producer.producer_id.get(),
            producer_epoch: found.producer.producer_epoch,
            start_offset: found.producer.transaction_start.map(|offset| offset.get()),
            last_written: utc::format(found.producer.last_timestamp.get()),
        }
    }
}

impl FindHanging {
    async fn find(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let found = admin.find_hanging_transactions(self.topic.as_deref(), self.older_than).await?;
        let rows: Vec<HangingRow> = found.iter().map(HangingRow::from).collect();
        self.output.print(&rows, |rows| {
            format_table(
                &["topic", "#partition", "#producer", "#epoch", "#start offset", "last written"],
                rows.iter().map(|row| {
                    vec![
                        row.topic.clone(),
                        row.partition.to_string(),
                        row.producer_id.to_string(),
                        row.producer_epoch.to_string(),
                        row.start_offset.map_or_else(|| "-".to_owned(), |offset| offset.to_string()),
                        row.last_written.clone(),
                    ]
                }),
            )
        })
    }
}

impl Abort {
    async fn abort(self) -> Outcome {
        let Self { topic, partition, producer_id, older_than, confirm, connect } = self;
        confirm.ask(&connect, &format!("This aborts an open transaction in topic {topic}."))?;
        let admin = connect.connect().await?.admin();
        let found = admin.find_hanging_transactions(Some(&topic), older_than).await?;
        let is_it = |transaction: &&HangingTransaction| {
            transaction.partition.get() == partition && transaction.producer.producer_id.get() == producer_id
        };
        let Some(hanging) = found.iter().find(is_it) else {
            return Err(Failure::failed(format!(
                "producer {producer_id} has no hanging transaction in {topic}/{partition}; see `highwater \
                 transaction find-hanging`"
            )));
        };
        admin.abort_hanging_transaction(hanging).await?;
        print_line(format!("the transaction of producer {producer_id} in {topic}/{partition} was aborted"))
    }
}
