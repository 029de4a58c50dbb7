//! The flags that set the configs of a queue, and `highwater queue alter`.

use std::time::Duration;

use clap::Args;
use highwater_client::TopicName;
use highwater_record_tools::queue::{
    BACKOFF_KEY, BACKOFF_MAX_KEY, ConfigChange, Configs, START_KEY, fetch_configs, unused_configs,
};
use highwater_types::share::DEAD_LETTER_TOPIC_KEY;
use highwater_types::share::dead_letter::TOPIC_PREFIX;
use serde::Serialize;

use super::messages::print_warnings;
use super::require_queue;
use crate::args::{ConnectArgs, parse_seconds, parse_topic_config};
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, format_facts, print_message};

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
    /// Returns whether a missing dead-letter topic is created. One that --config names is not.
    pub fn creates_dead_letter_topic(&self) -> bool {
        self.dead_letters.is_some()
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
        let change = ConfigChange {
            queue,
            topics: &topics,
            current,
            set: set.clone(),
            unset: &self.unset,
            creates_dead_letter_topic: self.configs.creates_dead_letter_topic(),
            is_dry_run: self.dry_run,
        };
        let configs = Box::pin(change.apply(&client)).await?;
        print_warnings(unused_configs(&set, &configs));
        if let Some(old) = dead_letter_topic.filter(|old| configs.get(DEAD_LETTER_TOPIC_KEY) != Some(old)) {
            print_message(format!("note: `queue redrive` reads only the current dead-letter topic, and not {old}"));
        }
        let altered = ConfiguredQueue { queue, topics: topics.iter().map(TopicName::to_string).collect(), configs };
        altered.print(self.output, if self.dry_run { "would be altered" } else { "altered" })
    }
}
