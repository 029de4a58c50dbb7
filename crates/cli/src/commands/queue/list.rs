//! `highwater queue list`, and the numbers of records that it shares with `describe`.

use std::collections::BTreeMap;

use clap::Args;
use futures::StreamExt as _;
use highwater_client::{Admin, GroupListing, GroupProtocol, QueuePartition, QueueStatus};
use serde::Serialize;

use crate::args::ConnectArgs;
use crate::failure::Outcome;
use crate::output::{OutputArgs, format_table, join_or_dash};

/// The most queues that are described at a time.
const CONCURRENT_REQUESTS: usize = 16;

/// List queues with their backlog.
///
/// See `highwater queue describe --help` for the columns.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater queue list
  highwater queue list --output json")]
pub struct List {
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The unfinished records of some partitions, by state.
#[derive(Debug, Serialize)]
pub struct RecordCounts {
    ready: u64,
    locked: u64,
    delayed: u64,
    blocked: u64,
    dead_letters_pending: u64,
    /// `None`: the leader of a partition did not respond.
    unread: Option<u64>,
    /// The sum of the fields above.
    pub lag: Option<u64>,
    /// Records that wait for a redrive, in a queue without a dead-letter topic.
    pub dead: u64,
}

impl RecordCounts {
    /// The heads of the columns that [`cells`](Self::cells) fills.
    pub const HEADS: [&str; 6] = ["#unread", "#ready", "#locked", "#delayed", "#blocked", "#lag"];

    pub fn of(partitions: &[QueuePartition]) -> Self {
        let statuses = || partitions.iter().map(|partition| &partition.status);
        Self {
            ready: statuses().map(|status| status.ready).sum(),
            locked: statuses().map(|status| status.locked).sum(),
            delayed: statuses().map(|status| status.delayed).sum(),
            blocked: statuses().map(|status| status.blocked).sum(),
            dead_letters_pending: statuses().map(|status| status.dead_letters_pending).sum(),
            unread: statuses().map(QueueStatus::unread).sum(),
            lag: statuses().map(QueueStatus::lag).sum(),
            dead: statuses().map(|status| status.dead).sum(),
        }
    }

    pub fn cells(&self) -> [String; 6] {
        [self.unread, Some(self.ready), Some(self.locked), Some(self.delayed), Some(self.blocked), self.lag]
            .map(join_or_dash)
    }
}

/// The progress of a queue in all its partitions.
#[derive(Debug, Serialize)]
pub struct QueueTotals {
    pub topics: Vec<String>,
    #[serde(flatten)]
    pub counts: RecordCounts,
}

impl QueueTotals {
    /// `partitions` are sorted by topic.
    pub fn of(partitions: &[QueuePartition]) -> Self {
        let mut topics: Vec<String> = partitions.iter().map(|partition| partition.topic.to_string()).collect();
        topics.dedup();
        Self { topics, counts: RecordCounts::of(partitions) }
    }
}

/// Returns the progress of the queues among `groups`, by id. Leaves out those that can't be described.
pub async fn fetch_totals(admin: &Admin, groups: &[GroupListing]) -> BTreeMap<String, QueueTotals> {
    let queues = groups.iter().filter(|group| group.protocol == GroupProtocol::Share);
    let describe = |queue: String| async move {
        let partitions = admin.describe_queue(&queue).await.ok()?;
        Some((queue, QueueTotals::of(&partitions)))
    };
    let requests: Vec<_> = queues.map(|group| describe(group.group_id.clone())).collect();
    futures::stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS).filter_map(std::future::ready).collect().await
}

#[derive(Debug, Serialize)]
struct QueueRow {
    queue: String,
    state: String,
    /// `None`: the queue's coordinator did not respond.
    #[serde(flatten)]
    totals: Option<QueueTotals>,
}

impl List {
    pub async fn run(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let mut groups = admin.list_groups().await?;
        groups.retain(|group| group.protocol == GroupProtocol::Share);
        let mut totals = fetch_totals(&admin, &groups).await;
        let row = |group: GroupListing| QueueRow {
            totals: totals.remove(&group.group_id),
            queue: group.group_id,
            state: group.state,
        };
        self.output.print(&groups.into_iter().map(row).collect::<Vec<_>>(), |rows| {
            let cells = |row: &QueueRow| {
                let topics = join_or_dash(row.totals.iter().flat_map(|totals| &totals.topics));
                let counts = row.totals.as_ref().map_or(["-"; 6].map(str::to_owned), |totals| totals.counts.cells());
                [row.queue.clone(), row.state.clone(), topics].into_iter().chain(counts).collect()
            };
            format_table(&[&["queue", "state", "topics"][..], &RecordCounts::HEADS].concat(), rows.iter().map(cells))
        })
    }
}
