//! `highwater restore`: brings topics and whole clusters back from the bucket.

mod take_over;

use clap::{Args, Subcommand};
use highwater_client::{BackedUpRecords, Backup, RestoreOptions, RestoredCluster, RestoredTopic, TimestampMs};
use highwater_types::utc;
use serde_json::json;

use crate::args::{ConnectArgs, block_on, parse_topic_config};
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, format_bytes, format_facts, format_table, format_thousands, print_message};

/// Restore topics or a whole cluster from the bucket.
///
/// The brokers read the bucket, so their tier.bucket must be that of the cluster that wrote the backup. All commands
/// need permission to alter the cluster, and are safe to retry.
#[derive(Debug, Args)]
pub struct Restore {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the backups in the bucket, with their topics.
    #[command(
        visible_alias = "ls",
        after_help = "\
Examples:
  highwater restore list
  highwater restore list --from prod --before 2026-01-31T12:00:00Z"
    )]
    List(SourceArgs),
    /// Restore one topic of this cluster or of another one, without the offsets of its groups.
    #[command(after_help = "\
Examples:
  highwater restore topic orders --own                # undo its deletion
  highwater restore topic orders --from prod --as orders-copy -c retention.ms=-1")]
    Topic {
        /// Topic name or ID in the backup.
        topic: String,
        /// Name of the restored topic. [default: the original name]
        #[arg(long = "as", value_name = "NAME")]
        new_name: Option<String>,
        #[command(flatten)]
        args: RestoreArgs,
    },
    /// Restore the topics, groups, users, quotas and ACLs of another cluster. Existing ones are kept.
    #[command(after_help = "\
Examples:
  highwater restore cluster                           # a rehearsal; the old cluster may still run
  highwater restore cluster --from prod --own         # the old cluster is gone")]
    Cluster(RestoreArgs),
    TakeOver(take_over::TakeOver),
}

#[derive(Debug, Args)]
struct SourceArgs {
    /// Source cluster ID, or backup name from `restore list`. Required if several backups match.
    #[arg(long, value_name = "CLUSTER_ID")]
    from: Option<String>,
    /// Use the last catalog and snapshots before this time, such as 2026-01-31T12:00:00Z. Tiered topics keep their
    /// later records, and also get those that were deleted since, if their objects are in the bucket.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| utc::parse(text).map(TimestampMs::new))]
    before: Option<TimestampMs>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
struct RestoreArgs {
    /// Take ownership of the objects, and delete them when they expire. Without this, they are only read, and the
    /// cluster that wrote them may delete them. `restore take-over` does this later.
    #[arg(long)]
    own: bool,
    /// Take ownership even if the source cluster wrote a catalog recently. That cluster must never run again.
    #[arg(long, requires = "own")]
    force: bool,
    /// If objects are missing or corrupt, restore the records after the last gap instead of failing.
    #[arg(long)]
    accept_loss: bool,
    /// Restore the records before the first gap instead.
    #[arg(long, requires = "accept_loss")]
    end_before_gap: bool,
    /// Replication factor. [default: the original, capped at the number of brokers]
    #[arg(long, short = 'r', value_parser = clap::value_parser!(u32).range(1..), value_name = "COUNT")]
    replication_factor: Option<u32>,
    /// Topic config override (repeatable).
    #[arg(long = "config", short = 'c', value_parser = parse_topic_config, value_name = "NAME=VALUE")]
    configs: Vec<(String, String)>,
    #[command(flatten)]
    source: SourceArgs,
}

impl Restore {
    pub fn run(self) -> Outcome {
        block_on(async {
            match self.command {
                Command::List(source) => source.list().await,
                Command::Topic { topic, new_name, args } => args.restore_topic(&topic, new_name.as_deref()).await,
                Command::Cluster(args) => args.restore_cluster().await,
                Command::TakeOver(command) => command.run().await,
            }
        })
    }
}

impl SourceArgs {
    async fn list(&self) -> Outcome {
        let from = self.from.as_deref().unwrap_or_default();
        let backups = self.connect.connect().await?.admin().list_backups(from, self.before).await?;
        self.output.print(&backups, |backups| match backups.as_slice() {
            [] if self.before.is_some() => "the bucket has no catalog from before that time".to_owned(),
            [] => "the bucket has no backups".to_owned(),
            backups => backups.iter().map(format_backup).collect::<Vec<_>>().join("\n\n"),
        })?;
        Failure::join(backups.into_iter().filter_map(|backup| backup.problem.map(Failure::verification)).collect())
    }
}

impl RestoreArgs {
    fn options(&self) -> RestoreOptions {
        RestoreOptions {
            from: self.source.from.clone().unwrap_or_default(),
            before: self.source.before,
            own: self.own,
            force: self.force,
            accept_loss: self.accept_loss,
            end_before_gap: self.end_before_gap,
            replication_factor: self.replication_factor,
            configs: self.configs.iter().cloned().collect(),
        }
    }

    /// Says who deletes the objects of `topics`.
    fn print_ownership(&self, topics: &[RestoredTopic]) {
        let backed_up = topics.iter().filter(|topic| topic.records != BackedUpRecords::None).count();
        if self.own && backed_up > 0 {
            print_message(format_args!(
                "{backed_up} topic(s) now own the objects of their source, and will delete them"
            ));
        } else if self.own && !topics.is_empty() {
            print_message("note: --own has no effect, because the backup has no records");
        } else if topics.iter().any(|topic| topic.records == BackedUpRecords::Tiered && !topic.existed) {
            print_message(format_args!(
                "note: tiered records are not copied. If another cluster has written them, it may still delete them, \
                 until `highwater restore take-over`"
            ));
        }
    }

    async fn restore_topic(&self, topic: &str, new_name: Option<&str>) -> Outcome {
        let client = self.source.connect.connect().await?;
        let restored = client.admin().restore_topic(topic, new_name, &self.options()).await?;
        self.source.output.print(&restored, |topic| {
            let rows = topic.partitions.iter().enumerate().map(|(index, partition)| {
                let offsets = format!("{}..{}", partition.start, partition.end);
                vec![index.to_string(), offsets, format_time(partition.uploaded_at)]
            });
            let table = format_table(&["#partition", "offsets", "last upload"], rows);
            format!("topic {}: {}\n{table}", topic.name, describe_result(topic))
        })?;
        self.print_ownership(std::slice::from_ref(&restored));
        print_warnings(&restored.warnings);
        Ok(())
    }

    async fn restore_cluster(&self) -> Outcome {
        let RestoredCluster { backup, topics, groups, acls, users, quotas, warnings, failures, .. } =
            self.source.connect.connect().await?.admin().restore_cluster(&self.options()).await?;
        let document = json!({
            "backup": backup.name, "written_at": backup.written_at, "topics": topics, "groups": groups, "acls": acls,
            "users": users, "quotas": quotas, "warnings": warnings,
            "failures": failures.iter().map(ToString::to_string).collect::<Vec<_>>(),
        });
        self.source.output.print(&document, |_| {
            let heads = ["topic", "#partitions", "#offsets", "last upload", "result"];
            format!(
                "{}\nadded {} topic(s), {groups} group(s), {acls} ACL(s), {users} user(s) and {quotas} quota(s) from \
                 {}, as of {}",
                format_table(&heads, topics.iter().map(topic_row)),
                topics.iter().filter(|topic| !topic.existed).count(),
                backup.name,
                format_time(Some(backup.written_at)),
            )
        })?;
        self.print_ownership(&topics);
        print_warnings(topics.iter().flat_map(|topic| &topic.warnings).chain(&warnings));
        let failed = Failure::join(failures.into_iter().map(Failure::from).collect());
        failed.map_err(|failure| {
            failure.with_note("the restore is incomplete; repeating the command adds what is missing")
        })
    }
}

fn print_warnings<'a>(warnings: impl IntoIterator<Item = &'a String>) {
    warnings.into_iter().for_each(|warning| print_message(format_args!("warning: {warning}")));
}

fn format_time(time: Option<TimestampMs>) -> String {
    time.map_or_else(|| "-".to_owned(), |time| utc::format(time.get()))
}

fn describe_result(topic: &RestoredTopic) -> &'static str {
    match topic.records {
        _ if topic.existed => "restored earlier",
        BackedUpRecords::None => "empty, because its records were not backed up",
        BackedUpRecords::Tiered => "restored",
        BackedUpRecords::Snapshots => "available once its snapshots are loaded",
    }
}

fn topic_row(topic: &RestoredTopic) -> Vec<String> {
    vec![
        topic.name.clone(),
        topic.partitions.len().to_string(),
        format_thousands(topic.partitions.iter().map(|partition| partition.end.distance_from(partition.start)).sum()),
        format_time(topic.partitions.iter().filter_map(|partition| partition.uploaded_at).max()),
        describe_result(topic).to_owned(),
    ]
}

fn format_backup(backup: &Backup) -> String {
    let name = ("backup", format!("{}{}", backup.name, if backup.is_own { " (this cluster)" } else { "" }));
    if backup.problem.is_some() {
        return format_facts(&[name, ("catalog", "unreadable".to_owned())]);
    }
    let groups = match backup.groups_read_at {
        None => format!("{}; some may be missing", backup.groups),
        Some(at) if at < backup.written_at => format!("{}; some as of {}", backup.groups, format_time(Some(at))),
        Some(_) => backup.groups.to_string(),
    };
    let facts = [
        name,
        ("catalog", format_time(Some(backup.written_at))),
        ("groups", groups),
        ("ACLs", backup.acls.to_string()),
    ];
    let rows = backup.topics.iter().map(|topic| {
        let records = match topic.records {
            BackedUpRecords::None => "not backed up".to_owned(),
            BackedUpRecords::Tiered => format!("tiered, {}", format_bytes(topic.bytes)),
            BackedUpRecords::Snapshots => "snapshots".to_owned(),
        };
        let uploaded = format_time(topic.uploaded_at);
        let deleted = format_time(topic.deleted_at);
        vec![topic.name.clone(), topic.partitions.to_string(), records, uploaded, deleted]
    });
    let table = format_table(&["topic", "#partitions", "records", "last upload", "deleted"], rows);
    format!("{}\n{table}", format_facts(&facts))
}
