//! `highwater group save-offsets` and `restore-offsets`. The file has a line `TOPIC,PARTITION,OFFSET` for each
//! partition, like that of Kafka's `kafka-consumer-groups.sh --export` and `--from-file`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use highwater_client::{Admin, IsolationLevel, LeaderEpoch, Offset, OffsetToCommit, PartitionId, Position};
use highwater_record_tools::offset_ranges;
use serde::Serialize;

use crate::args::{ConfirmArgs, ConnectArgs};
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, format_table, print_line, print_message};

/// The offsets of each topic.
type SavedOffsets = BTreeMap<String, BTreeMap<PartitionId, Offset>>;

/// Print a group's committed offsets, as TOPIC,PARTITION,OFFSET, for `group restore-offsets`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater group save-offsets billing > billing.csv")]
pub struct SaveOffsets {
    /// Group ID.
    #[arg(add = completion::groups())]
    group: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Set a group's committed offsets to those in a file. The group must be empty.
///
/// The file is from `group save-offsets`, or from Kafka's `kafka-consumer-groups.sh --reset-offsets --export`. Changes
/// nothing if one of its offsets is not in its partition. Partitions that the file does not name keep their offsets.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater group restore-offsets billing billing.csv --dry-run
  highwater group restore-offsets billing billing.csv")]
pub struct RestoreOffsets {
    /// Group ID. It may differ from that of the saved group.
    #[arg(add = completion::groups())]
    group: String,
    /// The file with the offsets.
    file: PathBuf,
    /// Print the new offsets without applying them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Serialize)]
struct RestoredRow<'a> {
    topic: &'a str,
    partition: u32,
    /// The offset that was committed before, if any.
    before: Option<i64>,
    after: i64,
}

impl SaveOffsets {
    pub async fn save(self) -> Outcome {
        let committed = self.connect.connect().await?.admin().group_offsets(&self.group).await?;
        let mut rows: Vec<_> =
            committed.iter().map(|offset| (&offset.topic, offset.partition, offset.position.offset)).collect();
        if rows.is_empty() {
            return Err(Failure::failed(format!(
                "group {:?} has no committed offsets; `highwater group list` shows the groups",
                self.group
            )));
        }
        rows.sort();
        rows.into_iter().try_for_each(|(topic, partition, offset)| print_line(format!("{topic},{partition},{offset}")))
    }
}

impl RestoreOffsets {
    pub async fn restore(self) -> Outcome {
        let text = highwater_text_file::read(&self.file).map_err(|error| error.to_string());
        let saved = text.and_then(|text| parse(&text));
        let saved = saved.map_err(|why| Failure::usage(format!("can't read {}: {why}", self.file.display())))?;
        if !self.dry_run {
            self.confirm.ask(&self.connect, &format!("This replaces the offsets of group {}.", self.group))?;
        }
        let admin = self.connect.connect().await?.admin();
        let mut offsets = check(&admin, saved).await?;
        let before = admin.group_offsets(&self.group).await?;
        let before: BTreeMap<_, _> =
            before.iter().map(|at| ((at.topic.as_str(), at.partition), at.position.offset.get())).collect();
        if self.dry_run {
            print_message("nothing is changed (--dry-run)");
            if admin.describe_group(&self.group).await.is_ok_and(|group| !group.members.is_empty()) {
                print_message("the group has members; stop them before you restore its offsets");
            }
        } else {
            admin.find_leader_epochs(&mut offsets).await?;
            admin.alter_group_offsets(&self.group, &offsets).await?;
        }
        let rows = offsets.iter().map(|offset| RestoredRow {
            topic: &offset.topic,
            partition: offset.partition.get(),
            before: before.get(&(&*offset.topic, offset.partition)).copied(),
            after: offset.position.offset.get(),
        });
        self.output.print(&rows.collect::<Vec<_>>(), |rows| {
            let before = |row: &RestoredRow<'_>| row.before.map_or_else(|| "-".to_owned(), |offset| offset.to_string());
            let cells = rows
                .iter()
                .map(|row| vec![row.topic.to_owned(), row.partition.to_string(), before(row), row.after.to_string()]);
            format_table(&["topic", "#partition", "#before", "#after"], cells)
        })
    }
}

fn parse(text: &str) -> Result<SavedOffsets, String> {
    let mut saved = SavedOffsets::new();
    let mut builder = csv::ReaderBuilder::new();
    let reader = builder.has_headers(false).flexible(true).trim(csv::Trim::All).from_reader(text.as_bytes());
    for row in reader.into_records() {
        let row = row.map_err(|error| error.to_string())?;
        let cells: Vec<&str> = row.iter().collect();
        let parsed = match cells[..] {
            _ if row.as_slice().is_empty() || row.as_slice().eq_ignore_ascii_case("topicpartitionoffset") => continue,
            [topic, partition, offset] | [topic, partition, offset, ""] => {
                partition.parse().ok().zip(offset.parse().ok()).map(|at| (topic, at))
            }
            _ => None,
        };
        let (topic, (partition, offset)) =
            parsed.ok_or_else(|| format!("{:.200?} is not TOPIC,PARTITION,OFFSET", cells.join(",")))?;
        if saved.entry(topic.to_owned()).or_default().insert(PartitionId::new(partition), Offset::new(offset)).is_some()
        {
            return Err(format!("it has two offsets for partition {partition} of topic {topic:?}"));
        }
    }
    if saved.is_empty() { Err("it has no offsets".to_owned()) } else { Ok(saved) }
}

/// Returns the offsets to commit. Fails if one is not in its partition, because the group would then skip records.
async fn check(admin: &Admin, saved: SavedOffsets) -> Outcome<Vec<OffsetToCommit>> {
    let mut offsets = Vec::new();
    for (topic, of_topic) in saved {
        let topic_id = admin.describe_topic(&topic).await?.id;
        let partitions: Vec<_> = of_topic.keys().copied().collect();
        let ranges = offset_ranges(admin, &topic, &partitions, IsolationLevel::ReadUncommitted).await?;
        for (partition, offset) in of_topic {
            if let Some(range) = ranges.get(&partition).filter(|range| !(range.start..=range.end).contains(&offset)) {
                return Err(Failure::failed(format!(
                    "{topic}/{partition} has the offsets {} to {}, and the file has {offset}; nothing was changed. \
                     Correct or remove that line",
                    range.start, range.end
                )));
            }
            let position = Position { offset, leader_epoch: LeaderEpoch::NONE };
            offsets.push(OffsetToCommit {
                topic: topic.clone(),
                topic_id,
                partition,
                position,
                metadata: String::new(),
            });
        }
    }
    Ok(offsets)
}
