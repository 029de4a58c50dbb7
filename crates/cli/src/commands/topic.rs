//! `highwater topic`: creates, shows, changes and deletes topics.

use std::str::FromStr;

use clap::{Args, Subcommand};
use highwater_client::{Admin, AdminError, BrokerId, ErrorCode, NewTopic, Offset, PartitionId, TopicAlteration};

use crate::args::{ConfirmArgs, ConnectArgs, block_on, parse_topic_config};
use crate::completion;
use crate::failure::{Failure, FailureKind, Outcome};
use crate::output::{OutputArgs, join_or_dash, print_line, print_message};
use crate::topic_args::{TopicArg, TopicArgs};

mod copy;
mod list;
mod move_dir;
mod move_replicas;
mod out;
mod replication_factor;

pub use out::TopicOut;

/// The topic configs that decide how many records a topic retains.
const RETENTION_CONFIGS: [&str; 4] =
    ["cleanup.policy", "remote.log.delete.on.disable", "retention.bytes", "retention.ms"];

/// Create, list, describe, alter, copy and delete topics.
#[derive(Debug, Args)]
pub struct Topic {
    #[command(subcommand)]
    command: TopicCommand,
}

#[derive(Debug, Subcommand)]
enum TopicCommand {
    Create(Create),
    #[command(visible_alias = "ls")]
    List(list::List),
    Describe(Describe),
    Alter(Alter),
    #[command(visible_alias = "rm")]
    Delete(Delete),
    DeleteRecords(DeleteRecords),
    Copy(copy::CopyTopic),
    Move(move_replicas::MoveReplicas),
    MoveDir(move_dir::MoveDir),
    ElectLeaders(ElectLeaders),
}

/// Create topics. Names consist of a-z, A-Z, 0-9, '.', '_' and '-'.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater topic create orders --partitions 6 --replication-factor 3
  highwater topic create clicks views -p 12 --config retention.ms=7d --config retention.bytes=10GiB
  highwater topic create pinned --assignment 1:2:3 --assignment 2:3:1")]
struct Create {
    #[command(flatten)]
    topics: TopicArgs,
    /// Partition count. [default: the cluster's default]
    #[arg(long, short = 'p', value_parser = clap::value_parser!(u32).range(1..), conflicts_with = "assignment")]
    #[arg(value_name = "COUNT")]
    partitions: Option<u32>,
    /// Replication factor. [default: the cluster's default]
    #[arg(long, short = 'r', value_parser = clap::value_parser!(u32).range(1..), conflicts_with = "assignment")]
    #[arg(value_name = "COUNT")]
    replication_factor: Option<u32>,
    /// Topic config override (repeatable); see `topic describe`. Durations and sizes accept units: 7d, 10GiB.
    #[arg(
        long = "config",
        short = 'c',
        visible_alias = "set",
        value_parser = parse_topic_config,
        value_name = "NAME=VALUE"
    )]
    configs: Vec<(String, String)>,
    /// Replica assignment of one partition, preferred leader first. Repeat for each partition.
    #[arg(long, value_name = "ID:ID:...")]
    assignment: Vec<Assignment>,
    /// Succeed without changes if the topic already exists.
    #[arg(long)]
    if_not_exists: bool,
    /// Validate without creating the topic.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Describe a topic: partitions, leaders, replicas, offsets, configs.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater topic describe orders
  highwater topic describe orders --output json")]
struct Describe {
    #[command(flatten)]
    topic: TopicArg,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Alter a topic's configs, partition count or replication factor.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater topic alter orders --config retention.ms=12h --config min.insync.replicas=2
  highwater topic alter orders --unset retention.ms
  highwater topic alter orders --partitions 12    # keys then go to other partitions
  highwater topic alter orders --replication-factor 3")]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
struct Alter {
    #[command(flatten)]
    topic: TopicArg,
    /// Set a config (repeatable). Durations and sizes accept units: 7d, 10GiB.
    #[arg(
        long = "config",
        short = 'c',
        visible_alias = "set",
        value_parser = parse_topic_config,
        value_name = "NAME=VALUE",
        group = "change"
    )]
    configs: Vec<(String, String)>,
    /// Reset a config to its default (repeatable).
    #[arg(long, value_name = "NAME", group = "change")]
    unset: Vec<String>,
    /// New partition count; can only increase.
    #[arg(long, short = 'p', value_parser = clap::value_parser!(u32).range(1..), group = "change")]
    #[arg(value_name = "COUNT")]
    partitions: Option<u32>,
    /// New replication factor. New replicas catch up in the background.
    #[arg(
        long,
        short = 'r',
        value_parser = clap::value_parser!(u32).range(1..),
        value_name = "COUNT",
        group = "change",
        conflicts_with_all = ["configs", "unset", "partitions"]
    )]
    replication_factor: Option<u32>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Delete topics and all their records.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater topic delete orders
  highwater topic rm clicks views --if-exists")]
struct Delete {
    #[command(flatten)]
    topics: TopicArgs,
    /// Succeed if the topic does not exist.
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Delete the oldest records of a partition. The topic's cleanup.policy must include delete.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater topic delete-records orders --partition 0 --before 1000
  highwater topic delete-records orders --partition 0 --before end")]
struct DeleteRecords {
    #[command(flatten)]
    topic: TopicArg,
    /// Partition ID.
    #[arg(long)]
    partition: u32,
    /// Delete records before this offset; `end` is the high watermark.
    #[arg(long, value_name = "OFFSET|end")]
    before: DeleteBefore,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Run a preferred leader election.
///
/// Moves leadership to the first replica of each partition, if that replica is in sync.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater topic elect-leaders            # of all topics
  highwater topic elect-leaders orders
  highwater topic elect-leaders orders --unclean   # can lose records")]
struct ElectLeaders {
    /// Topic names. [default: all]
    #[arg(add = completion::topics())]
    names: Vec<String>,
    /// Unclean election: for leaderless partitions, elect the online replica with the longest log. Records that only
    /// other replicas have are permanently lost.
    #[arg(long, requires = "names")]
    unclean: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Clone)]
struct Assignment(Vec<BrokerId>);

impl FromStr for Assignment {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let ids: Result<Vec<BrokerId>, _> = text.split(':').map(str::parse).collect();
        ids.map(Self).map_err(|_| "must be broker ids separated by colons, as in 1:2:3".to_owned())
    }
}

#[derive(Debug, Clone, Copy)]
struct DeleteBefore(Option<Offset>);

impl FromStr for DeleteBefore {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "end" {
            return Ok(Self(None));
        }
        match text.parse::<i64>() {
            Ok(offset) if offset >= 0 => Ok(Self(Some(Offset::new(offset)))),
            _ => Err("must be an offset, or end".to_owned()),
        }
    }
}

impl Topic {
    pub fn run(self) -> Outcome {
        match self.command {
            TopicCommand::Create(command) => block_on(command.run()),
            TopicCommand::List(command) => block_on(command.run()),
            TopicCommand::Describe(command) => block_on(command.run()),
            TopicCommand::Alter(command) => block_on(command.run()),
            TopicCommand::Delete(command) => block_on(command.run()),
            TopicCommand::DeleteRecords(command) => block_on(command.run()),
            TopicCommand::Copy(command) => block_on(Box::pin(command.run())),
            TopicCommand::Move(command) => block_on(command.run()),
            TopicCommand::MoveDir(command) => block_on(command.run()),
            TopicCommand::ElectLeaders(command) => block_on(command.run()),
        }
    }
}

/// Runs `one` for each name, and continues after a failure unless the cluster is unreachable. Returns
/// the successful results, and all failures combined into one.
async fn run_for_each<T>(names: &[String], one: impl AsyncFn(&str) -> Outcome<T>) -> (Vec<T>, Outcome) {
    let mut done = Vec::new();
    let mut failures = Vec::new();
    for (index, name) in names.iter().enumerate() {
        match one(name).await {
            Ok(result) => done.push(result),
            Err(failure) if failure.kind == FailureKind::Unreachable && index + 1 < names.len() => {
                let untried = names[index + 1..].join(", ");
                failures.push(failure.with_note(&format!("not attempted: {untried}")));
                break;
            }
            Err(failure) => failures.push(failure),
        }
    }
    (done, Failure::join(failures))
}

/// Describes a topic that was created or altered, and warns of its configs that have no effect or risk an outage.
fn describe_changed(topic: &highwater_client::TopicMetadata) -> TopicOut {
    let config = highwater_types::TopicConfig::from_overrides(&topic.configs).ok();
    for (key, reason) in config.iter().flat_map(highwater_types::TopicConfig::ineffective_tier_configs) {
        print_message(format!("warning: topic {}: {key} has no effect {reason}", topic.name));
    }
    let replicas = topic.replication_factor();
    if let Some(config) = config.filter(|config| config.needs_all_replicas(replicas)) {
        print_message(format!(
            "warning: topic {}: with replication factor {replicas} and min.insync.replicas={}, writes with acks=all \
             are rejected whenever one of its brokers restarts; use a replication factor above min.insync.replicas",
            topic.name, config.min_insync_replicas
        ));
    }
    for info in highwater_types::listed_topic_configs(&topic.configs) {
        if highwater_types::topic_config_is_noted(info.key) {
            print_message(format!("note: topic {}: {} is stored, and has {}", topic.name, info.key, info.help));
        }
    }
    TopicOut::from_metadata(topic)
}

/// The result of creating one topic.
struct Created {
    topic: TopicOut,
    was_there: bool,
}

impl Create {
    async fn run(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let (created, outcome) = run_for_each(self.topics.names(), async |name| self.create(&admin, name).await).await;
        let words = |it: &Created| {
            let done = match (it.was_there, self.dry_run) {
                (true, _) => return format!("topic {} already exists", it.topic.name),
                (false, true) => "would be created",
                (false, false) => "created",
            };
            let partitions = it.topic.partitions.len();
            let replicas = it.topic.replication_factor;
            format!("topic {} {done}: {partitions} partition(s), replication factor {replicas}", it.topic.name)
        };
        let text = created.iter().map(words).collect::<Vec<_>>().join("\n");
        let topics: Vec<TopicOut> = created.into_iter().map(|created| created.topic).collect();
        match &topics[..] {
            [] => {}
            [topic] if self.topics.names().len() == 1 => self.output.print(topic, |_| text)?,
            topics => self.output.print(&topics, |_| text)?,
        }
        outcome
    }

    async fn create(&self, admin: &Admin, name: &str) -> Outcome<Created> {
        let mut topic = if self.assignment.is_empty() {
            NewTopic::new(name, self.partitions.unwrap_or(0), self.replication_factor.unwrap_or(0))
        } else {
            NewTopic::with_assignments(name, self.assignment.iter().map(|assignment| assignment.0.clone()).collect())
        };
        for (name, value) in &self.configs {
            topic = topic.config(name, value);
        }
        if self.dry_run {
            topic = topic.validate_only();
        }
        match admin.create_topic(topic).await {
            Err(error) if self.if_not_exists && error.code == ErrorCode::TopicAlreadyExists => {
                Ok(Created { topic: TopicOut::from_metadata(&admin.describe_topic(name).await?), was_there: true })
            }
            other => Ok(Created { topic: describe_changed(&other?), was_there: false }),
        }
    }
}

impl Describe {
    async fn run(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let described = fetch_topic(&admin, self.topic.name()).await?;
        self.output.print(&described, TopicOut::to_text)
    }
}

async fn fetch_topic(admin: &Admin, name: &str) -> Result<TopicOut, AdminError> {
    let mut topic = TopicOut::from_metadata(&admin.describe_topic(name).await?);
    topic.add_descriptions(admin.describe_partitions(name).await?);
    match admin.describe_topic_configs(name).await {
        Ok(configs) => topic.configs = configs,
        // Users who may read or write a topic need another permission to see its configs. The rest is shown without it.
        Err(error) if error.code == ErrorCode::TopicNotAuthorized => print_message(format!("note: {error}")),
        Err(error) => return Err(error),
    }
    Ok(topic)
}

impl Alter {
    async fn change_replication_factor(&self, factor: usize) -> Outcome {
        let name = self.topic.name();
        let admin = self.connect.connect().await?.admin();
        let moves = replication_factor::plan(&admin, &admin.describe_topic(name).await?, factor).await?;
        if moves.iter().any(|planned| planned.from.len() > factor) {
            self.confirm
                .ask(&self.connect, &format!("This reduces the replication factor of topic {name} to {factor}."))?;
        }
        if !moves.is_empty() {
            let results = admin.move_as_planned(&moves).await?;
            Failure::join_similar(results.into_iter().filter_map(Result::err).map(Failure::from).collect())?;
        }
        self.output.print(&TopicOut::from_metadata(&admin.describe_topic(name).await?), |_| match moves.len() {
            0 => format!("topic {name} already has replication factor {factor}"),
            moved => format!(
                "{moved} partition(s) of topic {name} are changing to replication factor {factor}; `highwater cluster \
                 moves` shows the progress"
            ),
        })
    }

    async fn run(self) -> Outcome {
        if let Some(factor) = self.replication_factor {
            return self.change_replication_factor(factor as usize).await;
        }
        let mut changed = self.configs.iter().map(|(name, _)| name).chain(&self.unset);
        if changed.any(|name| RETENTION_CONFIGS.contains(&name.as_str())) {
            self.confirm.ask(&self.connect, &format!("This can delete records of topic {}.", self.topic.name()))?;
        }
        let client = self.connect.connect().await?;
        let mut change = TopicAlteration::new();
        for (name, value) in self.configs {
            change = change.set(name, value);
        }
        for name in self.unset {
            change = change.unset(name);
        }
        if let Some(partitions) = self.partitions {
            change = change.partitions(partitions);
        }
        let altered = describe_changed(&client.admin().alter_topic(self.topic.name(), change).await?);
        self.output.print(&altered, |it| {
            format!(
                "topic {} altered: {} partition(s), configs set: {}",
                it.name,
                it.partitions.len(),
                it.overridden_configs()
            )
        })
    }
}

impl Delete {
    async fn run(self) -> Outcome {
        let effect = format!(
            "This deletes {} topic(s) with all records: {}.",
            self.topics.names().len(),
            join_or_dash(self.topics.names())
        );
        self.confirm.ask(&self.connect, &effect)?;
        let admin = self.connect.connect().await?.admin();
        let delete = async |name: &str| match admin.delete_topic(name).await {
            Err(error) if self.if_exists && error.code == ErrorCode::UnknownTopic => {
                print_line(format!("topic {name} does not exist"))
            }
            Err(error) => Err(error.into()),
            Ok(()) => print_line(format!("topic {name} deleted")),
        };
        run_for_each(self.topics.names(), delete).await.1
    }
}

impl DeleteRecords {
    async fn run(self) -> Outcome {
        let effect = format!("This deletes records of partition {} of topic {}.", self.partition, self.topic.name());
        self.confirm.ask(&self.connect, &effect)?;
        let client = self.connect.connect().await?;
        let partition = PartitionId::new(self.partition);
        let start =
            client.admin().delete_records(self.topic.name(), partition, self.before.0).await.map_err(Failure::from)?;
        print_line(format!("{}/{partition} now starts at offset {start}", self.topic.name()))
    }
}

impl ElectLeaders {
    async fn run(self) -> Outcome {
        if self.unclean {
            self.confirm.ask(&self.connect, "This discards records that no online replica has.")?;
        }
        let client = self.connect.connect().await?;
        let names: Vec<&str> = self.names.iter().map(String::as_str).collect();
        let moved = if self.unclean {
            client.admin().elect_unclean_leaders(&names).await?
        } else {
            client.admin().elect_preferred_leaders(&names).await?
        };
        print_line(format!("{moved} partition(s) got a new leader"))
    }
}
