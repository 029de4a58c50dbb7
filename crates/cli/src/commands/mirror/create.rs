//! `highwater mirror create`: checks the source, and begins to copy.

use clap::Args;
use highwater_client::{MirrorPlan, NewMirror, PlannedMirrorTopic};
use highwater_types::words::count;

use super::wait::wait_for_new_mirror;
use super::{RateLimit, describe_losses, join_lines, join_sections, parse_rate_limit, some_of};
use crate::args::ConnectArgs;
use crate::failure::Outcome;
use crate::output::{OutputArgs, OutputFormat, format_bytes, format_table, format_thousands, print_line};

/// Create a mirror, and print what it copies and what it does not.
///
/// The source's address is in the file NAME.toml in the directory mirror.sources_dir of every broker. It needs one
/// line, such as `bootstrap = ["kafka-1:9092"]`. It may have the sections `[tls]` (ca, certificate, key) and `[sasl]`
/// (mechanism, user, and password or password_file).
///
/// Topics that match later are added. Mirrored topics reject producers until `mirror cut-over` promotes them.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater mirror create old --dry-run               # what a move would copy, and what it would not
  highwater mirror create old --wait
  highwater mirror create old --exclude 'debug-.*' --max-rate 50MiB")]
pub struct Create {
    /// Mirror name, which is also that of the source's file.
    name: String,
    /// Regular expression for whole topic names. [default: all but internal topics]
    #[arg(long, value_name = "REGEX")]
    topics: Option<String>,
    /// Regular expression for the topics that you leave out on purpose.
    #[arg(long, value_name = "REGEX")]
    exclude: Option<String>,
    /// Regular expression for whole names of groups and queues. [default: all]
    #[arg(long, value_name = "REGEX")]
    groups: Option<String>,
    /// Replication factor of the topics here. [default: the cluster's]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..), value_name = "COUNT")]
    replication_factor: Option<u32>,
    /// Bytes per second that each broker may fetch from the source.
    #[arg(long, default_value = "none", value_parser = parse_rate_limit, value_name = "RATE")]
    max_rate: RateLimit,
    /// Continue topics that exist here with the source's records, after the source has taken over from this cluster.
    #[arg(long)]
    adopt: bool,
    /// Check the source and print the plan, without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Show the progress until every topic has caught up. Fails if a topic stops.
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Create {
    pub async fn run(self) -> Outcome {
        let name = &self.name;
        let mirror = NewMirror::new(name)
            .topics(self.topics.unwrap_or_default())
            .exclude(self.exclude.unwrap_or_default())
            .groups(self.groups.unwrap_or_default())
            .replication_factor(self.replication_factor.unwrap_or(0))
            .bytes_per_second_max(self.max_rate.0)
            .adopt(self.adopt)
            .validate_only(self.dry_run);
        let admin = self.connect.connect().await?.admin();
        let plan = admin.create_mirror(mirror).await?;
        let outcome = match (self.dry_run, self.wait) {
            (true, _) => format!("dry run: nothing was changed; without --dry-run, this creates mirror {name}"),
            (false, true) => format!("created mirror {name}"),
            (false, false) => format!("created mirror {name}\nnext: highwater mirror status {name} --wait"),
        };
        self.output.print(&plan, |plan| join_sections([format_plan(plan), outcome]))?;
        if self.wait {
            wait_for_new_mirror(&admin, name).await?;
            if self.output.output == OutputFormat::Table {
                print_line(format!("mirror {name} has caught up\nnext: highwater mirror verify {name}"))?;
            }
        }
        Ok(())
    }
}

pub(super) fn format_plan(plan: &MirrorPlan) -> String {
    let row = |topic: &PlannedMirrorTopic| {
        vec![
            format!("{}{}", topic.topic, if topic.is_adopted { " (adopted)" } else { "" }),
            format_thousands(topic.partitions.into()),
            format_thousands(topic.offsets),
            topic.bytes.map_or_else(|| "-".to_owned(), format_bytes),
            if topic.cleanup_policy.is_empty() { "none".to_owned() } else { topic.cleanup_policy.clone() },
        ]
    };
    let partitions: u64 = plan.topics.iter().map(|topic| u64::from(topic.partitions)).sum();
    let bytes = plan.topics.iter().try_fold(0, |sum: u64, topic| Some(sum.saturating_add(topic.bytes?)));
    let size = bytes.map(|bytes| format!(", {} per replica", format_bytes(bytes))).unwrap_or_default();
    let total = format!("total: {}, {}{size}", count(plan.topics.len(), "topic"), count(partitions, "partition"));
    let groups = if plan.groups.is_empty() {
        "no group has offsets in these topics".to_owned()
    } else {
        format!("with the offsets of {}", some_of("group", &plan.groups))
    };
    join_sections([
        join_lines([format!("source: cluster {}, {}", plan.source_cluster_id, count(plan.source_brokers, "broker"))]),
        format_table(&["topic", "#partitions", "#offsets", "#size", "cleanup policy"], plan.topics.iter().map(row)),
        join_lines([total, groups]),
        join_lines(plan.warnings.iter().map(|warning| format!("warning: {warning}"))),
        join_lines(describe_losses("would be lost", &plan.losses)),
    ])
}
