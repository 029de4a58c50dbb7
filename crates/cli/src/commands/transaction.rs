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

/// List and describe transactions; find and abort those that hang.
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

/// List all transactional ids, and what they are up to.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater transaction list
  highwater transaction list --open --output json")]
struct List {
    /// Only those with an open transaction, or one that is being ended.
    #[arg(long)]
    open: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Show what a transactional id is up to.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater transaction describe order-totals-1")]
struct Describe {
    /// The transactional id.
    id: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Find transactions that are open in a partition, and that no coordinator will end: readers of committed records wait
/// there.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater transaction find-hanging
  highwater transaction find-hanging --topic orders --older-than 3600")]
struct FindHanging {
    /// Only in this topic.
    #[arg(long, short = 't', add = completion::topics())]
    topic: Option<String>,
    /// Nothing written for so many seconds. Younger ones may only look so.
    #[arg(long, default_value = "900", value_parser = parse_seconds, value_name = "SECONDS")]
    older_than: Duration,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// End a hanging transaction in its partition. Its records are never shown to readers of committed records.
///
/// Only what `find-hanging` shows can be ended so; a transaction that its coordinator knows ends by its producer or its
/// timeout.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater transaction abort --topic orders --partition 3 --producer-id 4711")]
struct Abort {
    /// The topic.
    #[arg(long, short = 't', add = completion::topics())]
    topic: String,
    /// The partition.
    #[arg(long, short = 'p')]
    partition: u32,
    /// The producer that left it open.
    #[arg(long, value_name = "ID")]
    producer_id: i64,
    /// Nothing written for so many seconds.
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
        let is_open = |state: &str| matches!(state, "Ongoing" | "PrepareCommit" | "PrepareAbort");
        rows.retain(|row| !self.open || is_open(&row.state));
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
        confirm.ask(&connect, &format!("This discards an open transaction in topic {topic}."))?;
        let admin = connect.connect().await?.admin();
        let found = admin.find_hanging_transactions(Some(&topic), older_than).await?;
        let is_it = |transaction: &&HangingTransaction| {
            transaction.partition.get() == partition && transaction.producer.producer_id.get() == producer_id
        };
        let Some(hanging) = found.iter().find(is_it) else {
            return Err(Failure::failed(format!(
                "no transaction of producer {producer_id} hangs in {topic}/{partition}; `highwater transaction \
                 find-hanging` shows those that do"
            )));
        };
        admin.abort_hanging_transaction(hanging).await?;
        print_line(format!("the transaction of producer {producer_id} in {topic}/{partition} is aborted"))
    }
}
