//! `highwater queue describe`: shows the rules of a queue, its unfinished records and its workers.

use std::time::Duration;

use clap::Args;
use highwater_client::{
    Admin, ConfigEntry, ErrorCode, GroupDescription, MemberDescription, Offset, QueueCounters, QueuePartition,
    RecordState, UnfinishedRecord,
};
use highwater_record_tools::dead_letters_to_redrive;
use highwater_record_tools::queue::{Configs, fetch_configs_and_rules};
use highwater_types::share::{ShareConfig, ShareOrdering};
use highwater_types::utc;
use highwater_types::words::{count, printable};
use serde::Serialize;

use super::list::{QueueTotals, RecordCounts};
use super::require_queue;
use crate::args::ConnectArgs;
use crate::completion;
use crate::failure::Outcome;
use crate::output::{
    OutputArgs, format_facts, format_table, format_thousands, join_or_dash, mark_wrong, print_message,
};

/// The most unfinished records that are shown to people.
const OLDEST_SHOWN_MAX: usize = 10;

/// Describe a queue: delivery settings, backlog per partition, and workers.
///
/// START is the lowest offset that is not finished. The partition's leader has not read UNREAD records yet. A worker
/// can get READY records immediately, and holds LOCKED ones. DELAYED records wait for their delivery time or their
/// back-off, and BLOCKED ones for an earlier record of their key. LAG counts all unfinished records that are not dead.
/// A dash means unknown, because the leader does not respond.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater queue describe billing
  highwater queue describe billing --configs
  highwater queue describe billing --output json")]
pub struct Describe {
    /// Queue name.
    #[arg(add = completion::queues())]
    queue: String,
    /// Show the queue's configs with their descriptions instead.
    #[arg(long)]
    configs: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Serialize)]
struct QueueOut {
    queue: String,
    state: String,
    coordinator: u32,
    #[serde(flatten)]
    totals: QueueTotals,
    /// The configs that are set. `None`: the user may not see them.
    configs: Option<Configs>,
    /// The records of the dead-letter topic that no redrive has passed. `None`: there is no such topic, or it can't be
    /// read.
    dead_letters: Option<u64>,
    partitions: Vec<PartitionRow>,
    members: Vec<MemberRow>,
}

#[derive(Debug, Serialize)]
struct PartitionRow {
    topic: String,
    partition: u32,
    start: i64,
    end: Option<i64>,
    #[serde(flatten)]
    counts: RecordCounts,
    is_window_full: bool,
    dead_letter_error: Option<String>,
    oldest: Vec<RecordRow>,
    /// Events since the partition's leader has loaded the queue.
    counters: QueueCounters,
}

#[derive(Debug, Serialize)]
struct RecordRow {
    offset: i64,
    delivery_count: u16,
    state: &'static str,
    /// The member that holds a locked record.
    member: Option<String>,
    /// The time at which a delayed record is due.
    due_at: Option<String>,
}

#[derive(Debug, Serialize)]
struct MemberRow {
    member: String,
    client_id: String,
    host: String,
    topics: Vec<String>,
    assignment: Vec<String>,
}

impl From<&QueuePartition> for PartitionRow {
    fn from(partition: &QueuePartition) -> Self {
        let status = &partition.status;
        Self {
            topic: partition.topic.to_string(),
            partition: partition.partition.get(),
            start: status.start_offset.get(),
            end: status.high_watermark.map(Offset::get),
            counts: RecordCounts::of(std::slice::from_ref(partition)),
            is_window_full: status.is_window_full,
            dead_letter_error: status.dead_letter_error.clone(),
            oldest: status.oldest.iter().map(RecordRow::from).collect(),
            counters: status.counters,
        }
    }
}

impl From<&UnfinishedRecord> for RecordRow {
    fn from(record: &UnfinishedRecord) -> Self {
        let (state, member, due_at) = match &record.state {
            RecordState::Ready => ("ready", None, None),
            RecordState::Locked { member } => ("locked", Some(member.clone()), None),
            RecordState::Delayed { until } => ("delayed", None, Some(utc::format(until.get()))),
            RecordState::Blocked => ("blocked", None, None),
            RecordState::DeadLetterPending => ("dead_letter_pending", None, None),
            RecordState::Dead => ("dead", None, None),
        };
        Self { offset: record.offset.get(), delivery_count: record.delivery_count, state, member, due_at }
    }
}

impl From<MemberDescription> for MemberRow {
    fn from(member: MemberDescription) -> Self {
        Self {
            assignment: member.assignment.iter().map(|(topic, partition)| format!("{topic}/{partition}")).collect(),
            member: member.member_id,
            client_id: member.client_id,
            host: member.client_host,
            topics: member.topics,
        }
    }
}

impl Describe {
    pub async fn run(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let description = require_queue(&admin, &self.queue).await?;
        if !self.configs {
            return print_description(&admin, description, self.output).await;
        }
        let rows = admin.describe_group_configs(&self.queue).await?;
        self.output.print(&rows, |rows| {
            let cells = |row: &ConfigEntry| {
                let value = join_or_dash(Some(&row.value).filter(|value| !value.is_empty()));
                vec![
                    row.key.clone(),
                    value,
                    if row.overridden { "set" } else { "default" }.to_owned(),
                    row.help.clone(),
                ]
            };
            format_table(&["config", "value", "source", "description"], rows.iter().map(cells))
        })
    }
}

/// Fetches the progress and the configs of a queue, and prints them with its members.
pub async fn print_description(admin: &Admin, description: GroupDescription, output: OutputArgs) -> Outcome {
    let queue = description.group.group_id;
    let partitions = admin.describe_queue(&queue).await?;
    let (configs, rules) = match fetch_configs_and_rules(admin, &queue).await {
        Ok((configs, rules)) => (Some(configs), Some(rules)),
        // Workers need another permission to see the configs. The rest is shown without it.
        Err(error) if error.code == ErrorCode::GroupNotAuthorized => {
            print_message(format!("note: {error}"));
            (None, None)
        }
        Err(error) => return Err(error.into()),
    };
    let dead_letters = match rules.as_ref().and_then(|rules| rules.dead_letter_topic.as_ref()) {
        Some(topic) => Box::pin(dead_letters_to_redrive(admin, &queue, topic.as_str())).await.ok(),
        None => None,
    };
    let report = QueueOut {
        queue,
        state: description.group.state,
        coordinator: description.coordinator,
        totals: QueueTotals::of(&partitions),
        configs,
        dead_letters: dead_letters.map(|all| all.values().map(|range| range.end.distance_from(range.start)).sum()),
        partitions: partitions.iter().map(PartitionRow::from).collect(),
        members: description.members.into_iter().map(MemberRow::from).collect(),
    };
    output.print(&report, |report| {
        let warnings = partitions.iter().flat_map(warnings).map(|line| format!("\n{}", mark_wrong(&printable(&line))));
        let head = format!("{}{}", format_facts(&report.facts(rules.as_ref())), warnings.collect::<String>());
        let tables = [report.partition_table(), report.oldest_table(), report.member_table()];
        // A table without rows has only the line of its heads.
        let tables = tables.into_iter().filter(|table| table.contains('\n'));
        std::iter::once(head).chain(tables).collect::<Vec<_>>().join("\n\n")
    })
}

/// Says what keeps a partition from making progress.
fn warnings(partition: &QueuePartition) -> Vec<String> {
    let status = &partition.status;
    let name = format!("{}/{}", partition.topic, partition.partition);
    let mut lines = Vec::new();
    if status.is_window_full {
        let key = status.longest_key_queue.map_or_else(String::new, |(first, records)| {
            format!(", and {} of them have the key of offset {first}", format_thousands(records))
        });
        let records = count(status.in_window(), "record");
        lines.push(format!("{name} is stalled: {records} are unfinished{key}; see `highwater explain`"));
    }
    if let Some(error) = status.dead_letter_error.as_ref().filter(|_| status.dead_letters_pending > 0) {
        lines
            .push(format!("{} of {name} can't be written: {error}", count(status.dead_letters_pending, "dead letter")));
    }
    lines
}

/// Formats a configured time without rounding, as in `1500 ms` or `90 s`.
fn format_exactly(time: Duration) -> String {
    match time.as_millis() {
        ms if ms > 0 && ms.is_multiple_of(60_000) => format!("{} min", ms / 60_000),
        ms if ms.is_multiple_of(1000) => format!("{} s", ms / 1000),
        ms => format!("{ms} ms"),
    }
}

impl QueueOut {
    fn facts(&self, rules: Option<&ShareConfig>) -> Vec<(&'static str, String)> {
        let mut facts = vec![
            ("queue", self.queue.clone()),
            ("state", format!("{}: {}", self.state, count(self.members.len(), "member"))),
            ("coordinator", format!("broker {}", self.coordinator)),
        ];
        if let Some(rules) = rules {
            let order = match rules.ordering {
                ShareOrdering::Key => "by key",
                ShareOrdering::None => "none",
            };
            let mut deliveries = format!(
                "at most {}, each locked for {}",
                rules.delivery_count_limit,
                format_exactly(rules.lock_duration)
            );
            if !rules.backoff.is_zero() {
                let [first, longest] = [rules.backoff, rules.backoff_max].map(format_exactly);
                deliveries.push_str(&format!(", with a back-off from {first} to {longest}"));
            }
            let dead_letters = match (&rules.dead_letter_topic, self.dead_letters) {
                (None, _) if rules.drops_dead_records => {
                    "none: records that are rejected or out of attempts are skipped".to_owned()
                }
                (None, _) => format!("kept in the queue: {} to redrive", format_thousands(self.totals.counts.dead)),
                (Some(topic), None) => format!("in {topic}"),
                (Some(topic), Some(records)) => format!("in {topic}: {} to redrive", format_thousands(records)),
            };
            facts.extend([("ordering", order.to_owned()), ("deliveries", deliveries), ("dead letters", dead_letters)]);
        }
        let unknown = || "unknown: a partition leader does not respond".to_owned();
        facts.push(("lag", self.totals.counts.lag.map_or_else(unknown, format_thousands)));
        facts
    }

    fn partition_table(&self) -> String {
        let cells = |row: &PartitionRow| {
            let place = [row.topic.clone(), row.partition.to_string(), row.start.to_string(), join_or_dash(row.end)];
            place.into_iter().chain(row.counts.cells()).collect()
        };
        let heads = [&["topic", "#partition", "#start", "#end"][..], &RecordCounts::HEADS].concat();
        format_table(&heads, self.partitions.iter().map(cells))
    }

    /// Lists the oldest unfinished record of each partition, then the second oldest, and so on.
    fn oldest_table(&self) -> String {
        let of_rank = |rank| self.partitions.iter().filter_map(move |row| Some((row, row.oldest.get(rank)?)));
        let mut shown: Vec<(&PartitionRow, &RecordRow)> =
            (0..OLDEST_SHOWN_MAX).flat_map(of_rank).take(OLDEST_SHOWN_MAX).collect();
        shown.sort_by(|(a, _), (b, _)| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        let cells = |(row, record): (&PartitionRow, &RecordRow)| {
            let state = match (&record.member, &record.due_at) {
                (Some(member), _) => format!("locked by {member}"),
                (_, Some(due_at)) => format!("delayed until {due_at}"),
                _ => record.state.replace('_', " "),
            };
            vec![format!("{}/{}@{}", row.topic, row.partition, record.offset), record.delivery_count.to_string(), state]
        };
        format_table(&["oldest records", "#deliveries", "state"], shown.into_iter().map(cells))
    }

    fn member_table(&self) -> String {
        let cells = |row: &MemberRow| {
            vec![row.member.clone(), row.client_id.clone(), row.host.clone(), join_or_dash(&row.assignment)]
        };
        format_table(&["member", "client", "host", "partitions"], self.members.iter().map(cells))
    }
}
