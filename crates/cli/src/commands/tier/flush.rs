//! `highwater tier flush`: uploads everything now, and waits.

use std::time::Duration;

use clap::Args;
use highwater_client::{Admin, FlushProgress, PendingUpload};
use highwater_types::words::printable;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::args::ConnectArgs;
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, print_message};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The number of `--timeout`s for which all remaining uploads may be stalled.
const STALLED_TIMEOUTS: u32 = 3;

/// Upload all committed records and the catalog now, and wait until they are in the bucket.
///
/// A restore then has everything that was committed when the command began. Fails if all remaining uploads are stalled
/// for three times --timeout, as by an open transaction or a store that is down. Needs permission to alter the cluster.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater tier flush                                # before decommissioning a cluster
  highwater tier flush orders customers")]
pub struct Flush {
    /// Topic names. [default: all that are tiered or have snapshots]
    #[arg(add = completion::topics())]
    topics: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Flush {
    pub async fn run(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let FlushProgress { pending, partitions, skipped_topics } = admin.begin_flush(&self.topics).await?;
        if !skipped_topics.is_empty() {
            print_message(format!(
                "warning: the records of these topics are not backed up: {}",
                skipped_topics.join(", ")
            ));
        }
        self.wait(&admin, pending).await?;
        let document = json!({"partitions": partitions, "skipped_topics": skipped_topics});
        self.output.print(&document, |_| format!("{partitions} partition(s) and the catalog are in the bucket"))
    }

    async fn wait(&self, admin: &Admin, mut pending: Vec<PendingUpload>) -> Outcome {
        let mut progress_at = Instant::now();
        let mut reported_at = Instant::now();
        while let Some(shown) = pending.iter().max_by_key(|upload| upload.problem.is_some()) {
            let state = printable(shown.problem.as_deref().unwrap_or("uploading"));
            let count = pending.len();
            let topic = &shown.topic;
            let partition = shown.partition.partition;
            let report = format!("{count} partition(s) are not uploaded; {topic}-{partition}: {state}");
            if pending.iter().any(|upload| upload.problem.is_none()) {
                progress_at = Instant::now();
            } else if progress_at.elapsed() >= self.connect.timeout.saturating_mul(STALLED_TIMEOUTS) {
                return Err(Failure::failed(report));
            }
            if reported_at.elapsed() >= REPORT_INTERVAL {
                print_message(report);
                reported_at = Instant::now();
            }
            sleep(POLL_INTERVAL).await;
            pending = admin.continue_flush(pending).await?;
            if pending.len() < count {
                progress_at = Instant::now();
            }
        }
        Ok(())
    }
}
