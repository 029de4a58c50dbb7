//! `highwater mirror verify`: compares records and group offsets with the source's.

use std::collections::BTreeMap;

use clap::Args;
use futures::{StreamExt as _, stream};
use highwater_client::{MirrorStep, MirrorVerification, PartitionId};
use highwater_types::words::count;
use serde::Serialize;
use tokio::time::Instant;

use super::{join_lines, select_topics};
use crate::args::ConnectArgs;
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, OutputFormat, format_bytes, format_rate};
use crate::progress::Progress;

/// The number of partitions that are compared concurrently.
const CONCURRENT_PARTITIONS: usize = 4;

/// Compare the records of mirrored topics, and the offsets of all mirrored groups, with the source's.
///
/// The brokers read each partition on both sides, as a consumer with read_committed does. They respect the mirror's
/// rate limit. Records that arrive during the comparison or belong to open transactions are skipped. The exit code is 4
/// if there is a difference, if older records are not copied yet, or if a cut-over would lose something else.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater mirror verify old
  highwater mirror verify old orders --output json")]
pub struct Verify {
    /// Mirror name.
    #[arg(add = completion::mirrors())]
    name: String,
    /// Topic names. [default: all]
    #[arg(value_name = "TOPIC", add = completion::topics())]
    topics: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The results of all comparisons, as they are printed.
#[derive(Debug, Default, Serialize)]
pub(super) struct VerificationOut {
    /// The number of partitions that were compared.
    pub partitions: u64,
    pub records: u64,
    pub bytes: u64,
    pub skipped: u64,
    /// The time that the partitions took.
    pub elapsed_ms: u64,
    /// For each topic that differs, the difference in its lowest partition.
    pub differences: BTreeMap<String, DifferenceOut>,
    /// `None`: the groups could not be compared.
    pub groups: Option<MirrorVerification>,
    /// The mirror's losses besides these differences.
    pub losses: Vec<String>,
    /// The number of comparisons that have no result.
    pub failures: usize,
}

#[derive(Debug, Serialize)]
pub(super) struct DifferenceOut {
    partition: PartitionId,
    difference: String,
}

impl Verify {
    pub async fn run(self) -> Outcome {
        let name = &self.name;
        let admin = &self.connect.connect().await?.admin();
        let mirror = admin.describe_mirror(name).await?;
        let topics = select_topics(&mirror, &self.topics)?;
        let partitions =
            topics.iter().flat_map(|topic| topic.partitions.iter().map(|one| (&topic.topic, one.partition)));
        let partitions: Vec<_> = partitions.collect();
        let total = partitions.len() as u64;
        let mut results = stream::iter(partitions)
            .map(|(topic, partition)| async move {
                (topic, partition, admin.verify_mirror_partition(name, topic, partition).await)
            })
            .buffer_unordered(CONCURRENT_PARTITIONS);

        let began = Instant::now();
        let mut out = VerificationOut::default();
        let mut failures: Vec<Failure> = Vec::new();
        let mut progress = Progress::new();
        loop {
            let done = out.partitions + failures.len() as u64;
            if self.output.output == OutputFormat::Table {
                let text = format!("{done} of {} compared, {}", count(total, "partition"), format_bytes(out.bytes));
                progress.show(done, total, text);
            }
            match results.next().await {
                Some((topic, partition, Ok(verification))) => out.add(topic, partition, verification),
                Some((_, _, Err(error))) => failures.push(error.into()),
                None => break,
            }
        }
        out.elapsed_ms = began.elapsed().as_millis() as u64;
        out.groups = admin.verify_mirror_groups(name).await.map_err(|error| failures.push(error.into())).ok();
        let after = admin.describe_mirror(name).await?;
        out.losses =
            after.losses_of(MirrorStep::Verify, &self.topics).into_iter().map(|loss| loss.description).collect();
        let is_new = |name: &&String| self.topics.is_empty() && mirror.topics.iter().all(|known| known.topic != **name);
        let new = after.topics.iter().map(|topic| &topic.topic).filter(is_new);
        failures.extend(new.map(|topic| Failure::verification(format!("topic {topic} is new, and was not compared"))));
        out.failures = failures.len();
        drop(progress);

        self.output.print(&out, VerificationOut::format)?;
        // The first failure decides the exit code.
        if out.has_difference() {
            failures.insert(
                0,
                Failure::verification(format!("mirror {name} is missing data of its source, or could not be verified")),
            );
        }
        Failure::join_similar(failures)
    }
}

impl VerificationOut {
    pub fn add(&mut self, topic: &str, partition: PartitionId, verification: MirrorVerification) {
        self.partitions += 1;
        self.records += verification.compared;
        self.bytes += verification.bytes;
        self.skipped = self.skipped.saturating_add(verification.skipped);
        let is_lowest = self.differences.get(topic).is_none_or(|known| partition < known.partition);
        if let Some(difference) = verification.difference.filter(|_| is_lowest) {
            self.differences.insert(topic.to_owned(), DifferenceOut { partition, difference });
        }
    }

    fn group_difference(&self) -> Option<&String> {
        self.groups.as_ref()?.difference.as_ref()
    }

    fn has_difference(&self) -> bool {
        !self.differences.is_empty() || self.group_difference().is_some() || !self.losses.is_empty()
    }

    pub fn format(&self) -> String {
        let seconds = self.elapsed_ms.max(1) as f64 / 1000.0;
        let mut lines = vec![format!(
            "compared {} in {}: {} in {seconds:.1} s, {}",
            count(self.records, "record"),
            count(self.partitions, "partition"),
            format_bytes(self.bytes),
            format_rate(self.bytes as f64 / seconds)
        )];
        if self.skipped > 0 {
            lines.push(format!("skipped {}: not copied yet, or in open transactions", count(self.skipped, "offset")));
        }
        if let Some(groups) = &self.groups {
            let skipped = if groups.skipped > 0 { format!(", and skipped {}", groups.skipped) } else { String::new() };
            lines.push(format!("compared {}{skipped}", count(groups.compared, "group offset")));
        }
        for (topic, DifferenceOut { partition, difference }) in &self.differences {
            lines.push(format!("difference in {topic}-{partition}: {difference}"));
        }
        lines.extend(self.group_difference().map(|difference| format!("difference in groups: {difference}")));
        lines.extend(self.losses.iter().map(|loss| format!("would be lost: {loss}")));
        if self.failures > 0 {
            lines.push(format!("incomplete: {} failed", count(self.failures, "comparison")));
        } else if !self.has_difference() {
            lines.push("no differences".to_owned());
        }
        join_lines(lines)
    }
}
