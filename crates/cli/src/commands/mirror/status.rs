//! `highwater mirror status`: shows how far topics and groups have come, and what to do about problems.

use std::time::Duration;

use clap::Args;
use highwater_client::{
    MirrorGroupStatus, MirrorLossKind, MirrorPartitionStatus, MirrorStatus, MirrorTopicState, MirrorTopicStatus, Offset,
};

use super::wait::wait_until_caught_up;
use super::{RateLimit, describe_losses, join_lines, join_sections, some_of};
use crate::args::ConnectArgs;
use crate::completion;
use crate::failure::Outcome;
use crate::output::{
    OutputArgs, format_duration, format_facts, format_rate, format_table, format_thousands, mark_wrong_lines,
};

/// The ACL that a cut-over creates at the source for each topic.
pub(super) const FENCE: &str = "Deny User:* Write";

/// Show the progress of mirrored topics and groups, and their problems.
///
/// BEHIND counts the source's offsets that are not here. LAG is the time since the topic last had all of them.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater mirror status
  highwater mirror status old --wait                  # until every topic has caught up
  highwater mirror status old --partitions
  highwater mirror status old --output json")]
pub struct Status {
    /// Mirror name. [default: all mirrors]
    #[arg(add = completion::mirrors())]
    name: Option<String>,
    /// First wait until every topic has caught up, and there is no problem. Fails if a topic stops.
    #[arg(long)]
    wait: bool,
    /// Also list each partition.
    #[arg(long)]
    partitions: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Status {
    pub async fn run(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let describe = async || -> Outcome<Vec<MirrorStatus>> {
            Ok(match &self.name {
                Some(name) => vec![admin.describe_mirror(name).await?],
                None => admin.list_mirrors().await?,
            })
        };
        let mirrors = if self.wait { wait_until_caught_up(describe).await? } else { describe().await? };
        let format = |mirror: &MirrorStatus| format_status(mirror, self.partitions);
        match mirrors.as_slice() {
            [] => self
                .output
                .print(&mirrors, |_| "no mirrors; `highwater mirror create --help` shows how to create one".to_owned()),
            [mirror] if self.name.is_some() => self.output.print(mirror, format),
            _ => self.output.print(&mirrors, |mirrors| join_sections(mirrors.iter().map(format))),
        }
    }
}

pub(super) fn format_status(mirror: &MirrorStatus, lists_partitions: bool) -> String {
    let except = if mirror.exclude_pattern.is_empty() { "" } else { &format!(", except {}", mirror.exclude_pattern) };
    let facts = format_facts(&[
        ("mirror", format!("{}{}", mirror.name, if mirror.is_failed_over { " (failed over)" } else { "" })),
        ("source", mirror.source_cluster_id.clone()),
        ("topics", format!("{}{except}", mirror.topic_pattern)),
        ("groups", mirror.group_pattern.clone()),
        ("rate", format_rate(mirror.bytes_per_second as f64)),
        ("rate limit", RateLimit(mirror.bytes_per_second_max).to_string()),
    ]);
    let heads = ["topic", "state", "#copied", "#behind", "#lag", "last write at source"];
    let topics = format_table(&heads, mirror.topics.iter().map(topic_row));
    let topics = mark_wrong_lines(&topics, mirror.topics.iter().map(|topic| topic.problem.is_some()));
    let partitions = lists_partitions.then(|| format_partitions(&mirror.topics, |_| true));
    let groups = (!mirror.groups.is_empty())
        .then(|| format_table(&["group", "state", "source members", "reason"], mirror.groups.iter().map(group_row)));
    join_sections([facts, topics].into_iter().chain(partitions).chain(groups).chain([join_lines(notes(mirror))]))
}

fn or_dash(cell: Option<String>) -> String {
    cell.unwrap_or_else(|| "-".to_owned())
}

/// Returns how many of the source's offsets are copied, and how many it has. `None`: that is not known for some
/// partition.
pub(super) fn copied_offsets(topic: &MirrorTopicStatus) -> Option<(u64, u64)> {
    let behind = topic.offsets_behind()?;
    let total = topic.source_offsets().max(behind);
    Some((total - behind, total))
}

/// Formats a share in whole percent. Rounds down, so that 100% means that nothing is missing.
pub(super) fn format_percent(part: u64, total: u64) -> String {
    format!("{}%", (u128::from(part) * 100).checked_div(total.into()).unwrap_or(100))
}

fn format_lag(lag: Duration) -> String {
    if lag < Duration::from_secs(10) { format!("{:.1} s", lag.as_secs_f64()) } else { format_duration(lag) }
}

fn topic_row(topic: &MirrorTopicStatus) -> Vec<String> {
    vec![
        topic.topic.clone(),
        topic.state.as_str().to_owned(),
        or_dash(copied_offsets(topic).map(|(copied, total)| format_percent(copied, total))),
        or_dash(topic.offsets_behind().map(format_thousands)),
        or_dash(topic.behind().map(format_lag)),
        or_dash(topic.source_written_ago.map(|ago| format!("{} ago", format_duration(ago)))),
    ]
}

fn group_row(group: &MirrorGroupStatus) -> Vec<String> {
    let members = if group.has_source_members { "yes" } else { "no" };
    vec![group.group.clone(), group.state.as_str().to_owned(), members.to_owned(), or_dash(group.reason.clone())]
}

/// Returns a table of the wanted partitions. The text is empty if there are none.
pub(super) fn format_partitions<'a>(
    topics: impl IntoIterator<Item = &'a MirrorTopicStatus>,
    is_wanted: impl Fn(&MirrorPartitionStatus) -> bool,
) -> String {
    let offset = |offset: Option<Offset>| or_dash(offset.map(|offset| offset.to_string()));
    let mut rows = Vec::new();
    for topic in topics {
        rows.extend(topic.partitions.iter().filter(|partition| is_wanted(partition)).map(|partition| {
            vec![
                topic.topic.clone(),
                partition.partition.to_string(),
                offset(partition.source_start),
                offset(partition.source_end),
                offset(partition.copied_to),
                or_dash(partition.offsets_behind().map(format_thousands)),
                or_dash(partition.behind.map(format_lag)),
            ]
        }));
    }
    let heads = ["topic", "#partition", "#source start", "#source end", "#copied to", "#behind", "#lag"];
    if rows.is_empty() { String::new() } else { format_table(&heads, rows) }
}

/// Says why a topic is stopped, and what can be done. `None`: it is not stopped.
pub(super) fn describe_stop(mirror: &str, topic: &MirrorTopicStatus) -> Option<[String; 3]> {
    let name = &topic.topic;
    (topic.state == MirrorTopicState::Stopped).then(|| {
        [
            format!("topic {name} is stopped: {}", topic.problem.as_deref().unwrap_or("no reason is known")),
            format!("  to keep its records and promote it: highwater mirror fail-over {mirror} {name}"),
            format!("  to delete them and copy it again:   highwater mirror restart {mirror} {name}"),
        ]
    })
}

/// Returns the lines below the tables.
fn notes(mirror: &MirrorStatus) -> Vec<String> {
    let mut lines: Vec<String> = mirror.problems.iter().map(|problem| format!("problem: {problem}")).collect();
    for topic in &mirror.topics {
        let name = &topic.topic;
        match describe_stop(&mirror.name, topic) {
            Some(stop) => lines.extend(stop),
            None => lines.extend(topic.problem.iter().map(|problem| format!("problem: topic {name}: {problem}"))),
        }
        let missed = topic.missed_records.iter();
        lines.extend(
            missed.map(|last| format!("topic {name}: the source deleted records before they were copied: {last}")),
        );
        lines.extend(
            topic.cut_over_failure.iter().map(|why| format!("topic {name}: the last cut-over has failed: {why}")),
        );
    }
    // The tables and the lines above show the other kinds.
    let mut losses = mirror.losses.clone();
    losses.retain(|loss| matches!(loss.kind, MirrorLossKind::ApplicationState | MirrorLossKind::RecordsLeftAtSource));
    lines.extend(describe_losses("would be lost", &losses));
    let fenced = |has_failed: bool| {
        let topics = mirror.topics.iter().filter(|one| one.is_fenced && one.cut_over_failure.is_some() == has_failed);
        let names: Vec<&str> = topics.map(|topic| topic.topic.as_str()).collect();
        (!names.is_empty()).then(|| some_of("topic", &names))
    };
    lines.extend(fenced(false).map(|topics| format!("the cut-over has fenced the source ({FENCE}) for {topics}")));
    lines.extend(
        fenced(true)
            .map(|topics| format!("the source is still fenced ({FENCE}) for {topics}: see `highwater explain`")),
    );
    lines
}
