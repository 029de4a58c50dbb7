//! `highwater cluster cordon`, `uncordon` and `empty-dir`: close a data directory for new logs (KIP-1066), and move its
//! logs to the other disks of its broker.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use highwater_client::{Admin, BrokerId, DataDirContents, TopicPartition};
use tokio::time::Instant;

use super::stalls::{OBSTACLE_TIMEOUT, PROGRESS_TIMEOUT};
use crate::args::ConnectArgs;
use crate::failure::{Failure, Outcome};
use crate::output::{format_bytes, format_duration, print_line, print_message};
use crate::progress::Status;

/// The interval at which `empty-dir` checks its progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Names one data directory of one broker.
#[derive(Debug, Args)]
struct DataDirArgs {
    /// Broker ID.
    id: u32,
    /// Data directory, one of the broker's broker.data_dirs.
    path: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl DataDirArgs {
    async fn set_cordoned(&self, cordoned: bool) -> Outcome<Admin> {
        let admin = self.connect.connect().await?.admin();
        admin.set_data_dir_cordoned(BrokerId::new(self.id), &self.path, cordoned).await?;
        Ok(admin)
    }
}

/// Exclude a data directory from new logs. Existing logs stay.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater cluster cordon 2 /mnt/disk1/highwater")]
pub struct Cordon {
    #[command(flatten)]
    dir: DataDirArgs,
}

/// Allow new logs in a cordoned data directory.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater cluster uncordon 2 /mnt/disk1/highwater")]
pub struct Uncordon {
    #[command(flatten)]
    dir: DataDirArgs,
}

/// Cordon a data directory, and move its logs to the broker's other disks.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater cluster empty-dir 2 /mnt/disk1/highwater")]
pub struct EmptyDir {
    #[command(flatten)]
    dir: DataDirArgs,
}

impl Cordon {
    pub async fn run(self) -> Outcome {
        self.dir.set_cordoned(true).await?;
        print_line(format!("{} of broker {} is cordoned, and gets no new logs", self.dir.path, self.dir.id))
    }
}

impl Uncordon {
    pub async fn run(self) -> Outcome {
        self.dir.set_cordoned(false).await?;
        print_line(format!("{} of broker {} is not cordoned", self.dir.path, self.dir.id))
    }
}

impl EmptyDir {
    pub async fn run(self) -> Outcome {
        let admin = self.dir.set_cordoned(true).await?;
        let DataDirArgs { id, path, .. } = &self.dir;
        let still_cordoned = format!("{path} is still cordoned; undo with `highwater cluster uncordon {id} {path}`");
        let emptied = move_all_logs(&admin, BrokerId::new(*id), Path::new(path)).await;
        emptied.map_err(|failure| failure.with_note(&still_cordoned))?;
        print_line(format!(
            "{path} of broker {id} is empty and cordoned; remove it from broker.data_dirs, and restart the broker"
        ))
    }
}

/// Moves the logs of a cordoned data directory away, each once. Returns when the broker has no log there.
async fn move_all_logs(admin: &Admin, broker: BrokerId, path: &Path) -> Outcome {
    let mut requested = BTreeSet::new();
    let mut progress = ((0, 0), Instant::now());
    let mut status = Status::new();
    loop {
        let (source, others) = split_off(admin.data_dirs(broker).await?, path)?;
        if source.log_count == 0 {
            return Ok(());
        }
        let moves = plan_log_moves(&source, &others, &requested)?;
        if !moves.is_empty() {
            print_message(format!("moving {} log(s) to the other data directories", moves.len()));
        }
        for (partition, to) in &moves {
            requested.insert(*partition);
            // The partition may have left the broker meanwhile.
            if let Err(error) = admin.move_log(broker, *partition, to).await
                && admin.data_dirs(broker).await?.iter().any(|dir| dir.logs.contains_key(partition))
            {
                return Err(error.into());
            }
        }
        let arriving = || others.iter().flat_map(|dir| dir.future_logs.values());
        let state = (source.log_count, arriving().sum::<u64>());
        let timeout = if arriving().next().is_some() { PROGRESS_TIMEOUT } else { OBSTACLE_TIMEOUT };
        if state != progress.0 || !moves.is_empty() {
            progress = (state, Instant::now());
        } else if progress.1.elapsed() >= timeout {
            return Err(Failure::failed(format!(
                "{} log(s) are left in {}, and nothing was copied in {}. The log of broker {broker} names those that \
                 it can't open or copy, and those that it has kept or quarantined, which are never moved. Run the \
                 command again, move these replicas to other brokers with `highwater topic move`, or remove unneeded \
                 logs while the broker is stopped",
                source.log_count,
                path.display(),
                format_duration(timeout)
            )));
        }
        status.set(|| format!("{} log(s) are left in {}", source.log_count, path.display()));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the data directory to empty, and the others. Fails if it is offline, or was uncordoned.
fn split_off(mut dirs: Vec<DataDirContents>, path: &Path) -> Outcome<(DataDirContents, Vec<DataDirContents>)> {
    let shown = path.display();
    let index = dirs.iter().position(|dir| Path::new(&dir.state.path) == path);
    let source = dirs.remove(index.ok_or_else(|| Failure::failed(format!("the broker does not use {shown}")))?);
    if let Some(why) = &source.state.error {
        return Err(Failure::failed(format!("the logs in {shown} can't be read, because it is offline: {why}")));
    }
    if !source.state.is_cordoned {
        return Err(Failure::failed(format!("{shown} is not emptied, because it was uncordoned")));
    }
    Ok((source, dirs))
}

/// A data directory that can take logs, with those that are on their way to it.
struct Destination<'a> {
    path: &'a str,
    free_bytes: u64,
    logs: u64,
}

/// Chooses a data directory for each log in `source` that is not moving, and not in `requested`. The largest log comes
/// first. Each goes where it fits, and where the most free space is left for each log. Fails if one fits nowhere.
fn plan_log_moves<'a>(
    source: &DataDirContents,
    others: &'a [DataDirContents],
    requested: &BTreeSet<TopicPartition>,
) -> Outcome<Vec<(TopicPartition, &'a str)>> {
    let destination = |dir: &'a DataDirContents| {
        let to_copy = |(partition, copied): (&TopicPartition, &u64)| {
            source.logs.get(partition).map_or(0, |bytes| bytes.saturating_sub(*copied))
        };
        let free_bytes = dir.state.free_bytes.saturating_sub(dir.future_logs.iter().map(to_copy).sum());
        Destination { path: &dir.state.path, free_bytes, logs: dir.log_count }
    };
    let usable = || others.iter().filter(|dir| dir.state.takes_logs());
    let mut destinations: Vec<Destination<'a>> = usable().map(destination).collect();
    let is_moving =
        |partition| requested.contains(partition) || usable().any(|dir| dir.future_logs.contains_key(partition));
    let mut logs: Vec<(&TopicPartition, &u64)> =
        source.logs.iter().filter(|(partition, _)| !is_moving(*partition)).collect();
    logs.sort_by_key(|(_, bytes)| Reverse(**bytes));
    let mut moves = Vec::with_capacity(logs.len());
    for (partition, bytes) in logs {
        let fitting = destinations.iter_mut().filter(|dir| dir.free_bytes > *bytes);
        let Some(to) = fitting.max_by_key(|dir| (dir.free_bytes - bytes) / (dir.logs + 1)) else {
            return Err(Failure::failed(format!(
                "the other data directories of the broker have insufficient space for the {} in {}; free some space, \
                 or move replicas to other brokers with `highwater topic move`",
                format_bytes(source.logs.values().sum()),
                source.state.path
            )));
        };
        to.free_bytes -= bytes;
        to.logs += 1;
        moves.push((*partition, to.path));
    }
    Ok(moves)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use highwater_client::{DataDirCheck, PartitionId, TopicId};

    use super::*;

    fn partition(id: u32) -> TopicPartition {
        TopicPartition::new(TopicId::from_u128(1), PartitionId::new(id))
    }

    fn dir(path: &str, free_bytes: u64, is_cordoned: bool, sizes: &[u64]) -> DataDirContents {
        let path = path.to_owned();
        DataDirContents {
            state: DataDirCheck {
                path,
                free_bytes,
                total_bytes: 1000,
                is_full: false,
                is_cordoned,
                error: None,
                id: None,
            },
            log_count: sizes.len() as u64,
            offsets_to_read_back: 0,
            logs: (0..).map(partition).zip(sizes.iter().copied()).collect(),
            future_logs: BTreeMap::new(),
        }
    }

    #[test]
    fn logs_are_spread_over_the_data_dirs_that_have_space_and_are_not_cordoned() {
        let source = dir("/a", 0, true, &[10, 300, 10]);
        let others = [dir("/b", 400, false, &[]), dir("/c", 60, false, &[]), dir("/d", 1000, true, &[])];
        let plan = |others, requested: &[u32]| {
            plan_log_moves(&source, others, &requested.iter().copied().map(partition).collect())
        };
        assert_eq!(plan(&others, &[]).unwrap(), [(partition(1), "/b"), (partition(0), "/c"), (partition(2), "/b")]);
        assert_eq!(plan(&others, &[0, 1]).unwrap(), [(partition(2), "/b")]);
        assert!(plan(&others[1..], &[]).unwrap_err().to_string().contains("insufficient space for the 320 B in /a"));
    }
}
