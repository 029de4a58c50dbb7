//! `highwater restore take-over`: makes restored topics the owners of their objects.

use clap::Args;
use futures::{StreamExt as _, stream};
use highwater_client::{Admin, BackedUpRecords, TakeOverOptions};
use serde_json::json;

use crate::args::ConnectArgs;
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, format_table};

const CONCURRENT_TOPICS: usize = 16;

/// Take ownership of restored topics' objects, once the source cluster is permanently gone.
///
/// The topics then delete these objects when they expire, and the old cluster deletes none. Nothing is restored.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater restore take-over                         # after `restore cluster`
  highwater restore take-over orders-copy")]
pub struct TakeOver {
    /// The restored topics. [default: all that were restored from another cluster under their old names]
    #[arg(add = completion::topics())]
    topics: Vec<String>,
    /// Source cluster ID, or backup name from `restore list`. Required if several backups match.
    #[arg(long, value_name = "CLUSTER_ID")]
    from: Option<String>,
    /// Take ownership even if the source cluster wrote a catalog recently. That cluster must never run again.
    #[arg(long)]
    force: bool,
    /// Discard records that are in the bucket but not in the restored topic.
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl TakeOver {
    pub async fn run(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let (from, topics) = self.select(&admin).await?;
        let options = TakeOverOptions { from, force: self.force, accept_loss: self.accept_loss };
        let results = stream::iter(&topics).map(|topic| admin.take_over(topic, &options)).buffered(CONCURRENT_TOPICS);
        let mut rows = Vec::new();
        let mut failures = Vec::new();
        for (topic, result) in topics.iter().zip(results.collect::<Vec<_>>().await) {
            match result {
                Ok(false) if !self.topics.is_empty() => failures.push(Failure::failed(format!(
                    "unknown topic {topic:?} whose records were restored from a topic in `highwater restore list`"
                ))),
                Ok(is_owner) => rows.push((topic, if is_owner { "owner" } else { "not restored" })),
                Err(error) => failures.push(error.into()),
            }
        }
        if failures.is_empty() || !rows.is_empty() {
            let document: Vec<_> = rows.iter().map(|(topic, state)| json!({"topic": topic, "state": state})).collect();
            let cells = || rows.iter().map(|(topic, state)| vec![(*topic).clone(), (*state).to_owned()]);
            self.output.print(&document, |_| format_table(&["topic", "state"], cells()))?;
        }
        Failure::join(failures)
    }

    /// Returns the backup and the topics.
    async fn select(&self, admin: &Admin) -> Outcome<(String, Vec<String>)> {
        let from = self.from.clone().unwrap_or_default();
        if !self.topics.is_empty() {
            return Ok((from, self.topics.clone()));
        }
        let mut backup = admin.find_other_backup(&from, None).await?;
        backup.topics.retain(|topic| topic.records != BackedUpRecords::None && topic.deleted_at.is_none());
        Ok((backup.catalog, backup.topics.into_iter().map(|topic| topic.name).collect()))
    }
}
