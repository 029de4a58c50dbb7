//! `highwater topic move-dir`: moves a replica to another data directory of its broker.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use highwater_client::{BrokerId, PartitionId, ReplicaLocation, TopicPartition};
use tokio::time::Instant;

use crate::args::ConnectArgs;
use crate::commands::cluster::OBSTACLE_TIMEOUT;
use crate::failure::{Failure, Outcome};
use crate::output::print_line;
use crate::progress::Status;

/// The interval at which the command checks whether the replica has moved.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Move a replica to another data directory of the same broker, without downtime.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater topic move-dir orders --partition 0 --broker 2 --to /mnt/disk2/highwater")]
pub struct MoveDir {
    /// Topic name.
    name: String,
    /// Partition ID.
    #[arg(long, short = 'p')]
    partition: u32,
    /// ID of the broker that hosts the replica.
    #[arg(long, value_name = "ID")]
    broker: u32,
    /// Target data directory, one of the broker's broker.data_dirs.
    #[arg(long, value_name = "PATH")]
    to: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The progress of a replica that moves to another data directory.
#[derive(Debug, PartialEq, Eq)]
enum MoveProgress {
    Arrived,
    OnItsWay,
    /// The broker has given the move up.
    GivenUp,
}

impl MoveDir {
    pub async fn run(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let topic = admin.describe_topic(&self.name).await?.id;
        let broker = BrokerId::new(self.broker);
        let partition = PartitionId::new(self.partition);
        admin.move_log(broker, TopicPartition::new(topic, partition), &self.to).await?;
        let mut seen_at = Instant::now();
        let mut status = Status::new();
        loop {
            let mut locations = admin.replica_locations(topic).await?;
            locations.retain(|location| location.broker == broker && location.partition == partition);
            let name = &self.name;
            let to = &self.to;
            if !locations.is_empty() {
                seen_at = Instant::now();
            } else if seen_at.elapsed() >= OBSTACLE_TIMEOUT {
                return Err(Failure::failed(format!(
                    "broker {broker} does not list {name}/{partition} any more: it is down, can't open the log, or \
                     has no replica now; see `highwater explain broker {broker}`"
                )));
            }
            match progress(&locations, Path::new(to)) {
                MoveProgress::Arrived => {
                    drop(status);
                    return print_line(format!("{name}/{partition} of broker {broker} is in {to}"));
                }
                MoveProgress::GivenUp => {
                    return Err(Failure::failed(format!(
                        "{name}/{partition} of broker {broker} was not moved; check the broker's log"
                    )));
                }
                MoveProgress::OnItsWay => status.set(|| format!("copying {name}/{partition} to {to}")),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the progress of a replica that is at `locations`. For a moment at the end of its move, it is at none.
fn progress(locations: &[ReplicaLocation], to: &Path) -> MoveProgress {
    match locations.iter().find(|location| !location.is_future) {
        Some(now) if now.data_dir == to => MoveProgress::Arrived,
        Some(_) if !locations.iter().any(|location| location.is_future && location.data_dir == to) => {
            MoveProgress::GivenUp
        }
        _ => MoveProgress::OnItsWay,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_has_arrived_once_it_is_used_in_the_new_data_dir() {
        let location = |data_dir: &str, is_future| ReplicaLocation {
            broker: BrokerId::new(1),
            partition: PartitionId::new(0),
            data_dir: data_dir.into(),
            size_bytes: 0,
            is_future,
        };
        let look = |locations: &[ReplicaLocation]| progress(locations, Path::new("/b"));
        assert_eq!(look(&[location("/a", false), location("/b", true)]), MoveProgress::OnItsWay);
        assert_eq!(look(&[]), MoveProgress::OnItsWay);
        assert_eq!(look(&[location("/b", false)]), MoveProgress::Arrived);
        assert_eq!(look(&[location("/a", false)]), MoveProgress::GivenUp);
        assert_eq!(look(&[location("/a", false), location("/c", true)]), MoveProgress::GivenUp);
    }
}
