//! The flags that set the configs of a queue, and `highwater queue alter`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use highwater_client::{Admin, AdminError, Client, ConfigEntry, ErrorCode, GroupAlteration, NewTopic, TopicName};
use highwater_types::share::dead_letter::{TOPIC_PREFIX, default_topic};
use highwater_types::share::{COPY_RECORD_KEY, DEAD_LETTER_TOPIC_KEY, ShareConfig};
use highwater_types::{ACCEPTS_DEAD_LETTERS_KEY, BATCH_BYTES_MAX, DEFAULT_REPLICATION_FACTOR};
use serde::Serialize;

use super::require_queue;
use crate::args::{ConnectArgs, parse_seconds, parse_topic_config};
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, format_facts, print_message};

pub const START_KEY: &str = "share.auto.offset.reset";
const BACKOFF_KEY: &str = "share.redelivery.backoff.ms";
const BACKOFF_MAX_KEY: &str = "share.redelivery.backoff.max.ms";
/// The room in a dead letter for the headers that the broker adds.
const ADDED_HEADERS_BYTES: u64 = 4 << 10;

/// Configs of a group, by name.
pub type Configs = BTreeMap<String, String>;

/// The flags of `create` and `alter`. Each stands for a group config.
#[derive(Debug, Args)]
#[group(skip)]
pub struct ConfigArgs {
    /// Per-key ordering: deliver a record only after all earlier records of its key are finished (share.ordering=key).
    #[arg(long)]
    ordered: bool,
    /// Initial redelivery back-off. Doubles with each delivery (share.redelivery.backoff.ms; 1s by default; 0 for
    /// none).
    #[arg(long, value_parser = parse_backoff, value_name = "TIME")]
    backoff: Option<Duration>,
    /// Maximum redelivery back-off (share.redelivery.backoff.max.ms; 1m by default).
    #[arg(long, value_parser = parse_backoff, value_name = "TIME")]
    backoff_max: Option<Duration>,
    /// Maximum delivery attempts (share.delivery.count.limit; 5 by default). Lowering it gives up the waiting
    /// records that have reached the new limit.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=32_767), value_name = "COUNT")]
    attempts: Option<u16>,
    /// Record lock duration, which workers can renew (share.record.lock.duration.ms; 30s by default).
    #[arg(long, value_parser = parse_seconds, value_name = "TIME")]
    lock_duration: Option<Duration>,
    /// Dead-letter topic for records that are rejected or out of attempts. Must start with "dlq.", and is created if
    /// missing. A new queue uses dlq.QUEUE.
    #[arg(long, value_parser = parse_dead_letter_topic, value_name = "TOPIC")]
    dead_letters: Option<TopicName>,
    /// Drop records that are rejected or out of attempts, without a trace. Also drops existing dead records.
    #[arg(long, conflicts_with = "dead_letters")]
    no_dead_letters: bool,
    /// Group config to set (repeatable); see `queue describe --configs`. Durations accept units: 30s.
    #[arg(
        long = "config",
        short = 'c',
        visible_alias = "set",
        value_parser = parse_topic_config,
        value_name = "NAME=VALUE"
    )]
    configs: Vec<(String, String)>,
}

fn parse_backoff(text: &str) -> Result<Duration, String> {
    if ["0", "0s", "0ms"].contains(&text) { Ok(Duration::ZERO) } else { parse_seconds(text) }
}

fn parse_dead_letter_topic(text: &str) -> Result<TopicName, String> {
    if !text.starts_with(TOPIC_PREFIX) {
        return Err(format!("must begin with {TOPIC_PREFIX:?}, as in {TOPIC_PREFIX}{text}"));
    }
    TopicName::new(text).map_err(|error| error.to_string())
}

impl ConfigArgs {
    /// Adds the defaults of a new queue, unless the flags or the group's `current` configs decide otherwise.
    pub fn add_defaults(&mut self, queue: &str, current: &Configs) -> Outcome {
        let decided: Configs = current.clone().into_iter().chain(self.to_configs()?).collect();
        if !decided.contains_key(START_KEY) {
            // A worker may subscribe to a further topic. It must not skip what is there.
            self.configs.push((START_KEY.to_owned(), "earliest".to_owned()));
        }
        if !decided.contains_key(DEAD_LETTER_TOPIC_KEY) {
            self.dead_letters = Some(TopicName::new(default_topic(queue)).map_err(Failure::usage)?);
        }
        Ok(())
    }

    /// Returns the configs that the flags stand for. Fails if one of them is given twice.
    pub fn to_configs(&self) -> Outcome<Configs> {
        let ms = |time: Option<Duration>| time.map(|time| time.as_millis().to_string());
        let flags = [
            ("share.ordering", self.ordered.then(|| "key".to_owned())),
            (BACKOFF_KEY, ms(self.backoff)),
            (BACKOFF_MAX_KEY, ms(self.backoff_max)),
            ("share.delivery.count.limit", self.attempts.map(|count| count.to_string())),
            ("share.record.lock.duration.ms", ms(self.lock_duration)),
            (DEAD_LETTER_TOPIC_KEY, self.dead_letters.as_ref().map(TopicName::to_string)),
            (DEAD_LETTER_TOPIC_KEY, self.no_dead_letters.then(String::new)),
        ];
        let flags = flags.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        let mut configs = Configs::new();
        for (name, value) in flags.chain(self.configs.iter().cloned()) {
            if let Some(other) = configs.insert(name.clone(), value.clone()).filter(|other| *other != value) {
                return Err(Failure::usage(format!("the flags set {name} both to {other} and to {value}")));
            }
        }
        Ok(configs)
    }

    /// Sets and unsets configs of a queue that reads `topics`. With --dead-letters, it also creates that topic.
    /// Returns all configs that are then set.
    pub async fn apply(&self, client: &Client, change: ConfigChange<'_>) -> Outcome<Configs> {
        let ConfigChange { queue, topics, mut current, set, unset, is_dry_run } = change;
        if let Some(name) =
            set.get(DEAD_LETTER_TOPIC_KEY).filter(|name| topics.iter().any(|topic| topic.as_str() == *name))
        {
            return Err(Failure::usage(format!(
                "the queue reads {name}, so that can't be its dead-letter topic; choose another with --dead-letters"
            )));
        }
        let admin = client.admin();
        let alteration = |set: &Configs, is_check: bool| {
            let alteration = set.iter().fold(GroupAlteration::new(), |all, (name, value)| all.set(name, value));
            unset.iter().fold(alteration, GroupAlteration::unset).validate_only(is_check)
        };
        let is_kept =
            !set.contains_key(DEAD_LETTER_TOPIC_KEY) && !unset.iter().any(|name| name == DEAD_LETTER_TOPIC_KEY);
        let kept = ShareConfig::parse_lenient(&current).dead_letter_topic.filter(|_| is_kept);
        let new_topic = self
            .dead_letters
            .as_ref()
            .or(kept.as_ref())
            .filter(|name| client.metadata().topic(name.as_str()).is_none());
        if let Some(name) = new_topic {
            // The other configs are checked first, so that a wrong one leaves no topic behind.
            let mut others = set.clone();
            others.remove(DEAD_LETTER_TOPIC_KEY);
            admin.alter_group_configs(queue, alteration(&others, true)).await?;
            match create_dead_letter_topic(client, name, topics, is_dry_run).await {
                // A topic that the user may not see is missing from the metadata too.
                Err(error) if error.code == ErrorCode::TopicNotAuthorized && is_kept => {}
                Err(error) if error.code != ErrorCode::TopicAlreadyExists => return Err(error.into()),
                _ => {}
            }
        }
        // Brokers reject a dead-letter topic that does not exist, also in a dry run.
        if !(is_dry_run && new_topic.is_some()) {
            admin.alter_group_configs(queue, alteration(&set, is_dry_run)).await?;
        }
        current.retain(|name, _| !unset.contains(name));
        current.extend(set.clone());
        warn_of_unused_configs(&set, &ShareConfig::parse_lenient(&current));
        Ok(current)
    }
}

/// Warns of the configs in `set` that have no effect in a queue with `config`.
fn warn_of_unused_configs(set: &Configs, config: &ShareConfig) {
    for (name, is_unused, reason) in [
        (BACKOFF_MAX_KEY, config.backoff.is_zero(), "without --backoff"),
        (COPY_RECORD_KEY, config.dead_letter_topic.is_none(), "without --dead-letters"),
    ] {
        if is_unused && set.contains_key(name) {
            print_message(format!("warning: {name} has no effect {reason}"));
        }
    }
}

/// A change of the configs of a queue.
pub struct ConfigChange<'a> {
    pub queue: &'a str,
    /// The topics that the queue reads.
    pub topics: &'a [TopicName],
    /// The configs that are set now.
    pub current: Configs,
    pub set: Configs,
    pub unset: &'a [String],
    pub is_dry_run: bool,
}

/// Creates a dead-letter topic with as many replicas as `sources`. If they are on all brokers of a small cluster, it
/// gets the default factor where that fits, and so follows the cluster's growth.
async fn create_dead_letter_topic(
    client: &Client,
    name: &TopicName,
    sources: &[TopicName],
    is_dry_run: bool,
) -> Result<(), AdminError> {
    let create = async |replicas| {
        let topic = dead_letter_topic(client, name, sources, replicas);
        client.admin().create_topic(if is_dry_run { topic.validate_only() } else { topic }).await.map(drop)
    };
    let metadata = client.metadata();
    let factors = sources.iter().filter_map(|name| Some(metadata.topic(name.as_str())?.replication_factor()));
    let replicas = factors.max().unwrap_or(0);
    if replicas == metadata.brokers().count() && replicas < DEFAULT_REPLICATION_FACTOR as usize {
        match create(0).await {
            Err(error) if error.code == ErrorCode::InvalidReplicationFactor => {}
            created => return created,
        }
    }
    create(u32::try_from(replicas).unwrap_or(0)).await
}

/// Describes a dead-letter topic with one partition. It takes as large records as `sources`, keeps them forever, and is
/// in the bucket if one of them is.
fn dead_letter_topic(client: &Client, name: &TopicName, sources: &[TopicName], replicas: u32) -> NewTopic {
    let metadata = client.metadata();
    let sources = || sources.iter().filter_map(|name| metadata.topic(name.as_str()));
    let topic = NewTopic::new(name.as_str(), 1, replicas).config(ACCEPTS_DEAD_LETTERS_KEY, "true");
    let largest = sources().map(|topic| topic.batch_bytes_max() as u64).max().unwrap_or(0);
    let bytes_max = (largest + ADDED_HEADERS_BYTES).min(BATCH_BYTES_MAX.into());
    let mut topic = topic.config("max.message.bytes", bytes_max.to_string());
    let is_enabled = |key: &&str| sources().any(|topic| topic.configs.get(*key).is_some_and(|value| value == "true"));
    if let Some(key) = ["remote.storage.enable", "backup.enable"].into_iter().find(is_enabled) {
        topic = topic.config(key, "true");
    }
    // All three are set, so that no default of the cluster deletes dead letters.
    topic.config("retention.ms", "-1").config("retention.bytes", "-1").config("cleanup.policy", "delete")
}

/// Returns the configs that are set on a group.
pub async fn fetch_configs(admin: &Admin, queue: &str) -> Result<Configs, AdminError> {
    Ok(fetch_configs_and_rules(admin, queue).await?.0)
}

/// Returns the configs that are set on a group, and those in force, which include the defaults of the cluster.
pub async fn fetch_configs_and_rules(admin: &Admin, queue: &str) -> Result<(Configs, ShareConfig), AdminError> {
    let all = admin.describe_group_configs(queue).await?;
    let pair = |config: &ConfigEntry| (config.key.clone(), config.value.clone());
    let set = all.iter().filter(|config| config.overridden).map(pair).collect();
    // An empty value can mean something else if it is set.
    let in_force = all.iter().filter(|config| config.overridden || !config.value.is_empty());
    Ok((set, ShareConfig::parse_lenient(&in_force.map(pair).collect())))
}

/// The result of `create` and `alter`.
#[derive(Debug, Serialize)]
pub struct ConfiguredQueue<'a> {
    pub queue: &'a str,
    pub topics: Vec<String>,
    /// The configs that are set.
    pub configs: Configs,
}

impl ConfiguredQueue<'_> {
    /// Prints the queue. `what` says what happened to it.
    pub fn print(&self, output: OutputArgs, what: &str) -> Outcome {
        output.print(self, |queue| {
            let configs: Vec<_> = queue.configs.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
            let lines: String = format_facts(&configs).lines().map(|line| format!("\n  {line}")).collect();
            format!("queue {} {what}{lines}", queue.queue)
        })
    }
}

/// Alter a queue's configs. Workers can keep running.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater queue alter billing --attempts 10 --lock-duration 2m
  highwater queue alter billing --dead-letters dlq.billing
  highwater queue alter billing --config share.isolation.level=read_uncommitted
  highwater queue alter billing --unset share.ordering")]
pub struct Alter {
    /// Queue name.
    #[arg(add = completion::queues())]
    queue: String,
    #[command(flatten)]
    configs: ConfigArgs,
    /// Reset a config to its default (repeatable).
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
    /// Validate without altering the queue.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Alter {
    pub async fn run(self) -> Outcome {
        let queue = self.queue.as_str();
        let set = self.configs.to_configs()?;
        if set.is_empty() && self.unset.is_empty() {
            return Err(Failure::usage("nothing to change: specify a flag such as --attempts, --config or --unset"));
        }
        if let Some(name) = self.unset.iter().find(|name| set.contains_key(*name)) {
            return Err(Failure::usage(format!("the flags both set and unset {name}")));
        }
        if set.contains_key(START_KEY) {
            print_message(format!(
                "note: {START_KEY} applies only to topics that are added later; `queue reset-offsets` moves the queue"
            ));
        }
        let client = self.connect.connect().await?;
        let admin = client.admin();
        require_queue(&admin, queue).await?;
        let partitions = admin.describe_queue(queue).await?;
        let mut topics: Vec<TopicName> = partitions.into_iter().map(|of| of.topic).collect();
        topics.dedup();
        let current = fetch_configs(&admin, queue).await?;
        let dead_letter_topic = current.get(DEAD_LETTER_TOPIC_KEY).filter(|name| !name.is_empty()).cloned();
        let change =
            ConfigChange { queue, topics: &topics, current, set, unset: &self.unset, is_dry_run: self.dry_run };
        let configs = Box::pin(self.configs.apply(&client, change)).await?;
        if let Some(old) = dead_letter_topic.filter(|old| configs.get(DEAD_LETTER_TOPIC_KEY) != Some(old)) {
            print_message(format!("note: `queue redrive` reads only the current dead-letter topic, and not {old}"));
        }
        let altered = ConfiguredQueue { queue, topics: topics.iter().map(TopicName::to_string).collect(), configs };
        altered.print(self.output, if self.dry_run { "would be altered" } else { "altered" })
    }
}
