//! `highwater queue create`: creates the dead-letter topic, sets the configs, and stores the start offsets.
//!
//! The last step creates the group. So a queue that exists has its configs, and the command can be repeated after any
//! failure. It stores start offsets only in topics in which the queue has none, and so never resets a queue.

use clap::Args;
use highwater_client::{Admin, ErrorCode, StartAt, TopicName};
use highwater_record_tools::{StartPosition, apply_queue_reset, dead_letters_to_redrive, plan_queue_reset};
use highwater_types::is_internal_topic;
use highwater_types::share::{DEAD_LETTER_TOPIC_KEY, normalize_group_config};
use highwater_types::shell::quote;
use highwater_types::words::join;

use super::configs::{ConfigArgs, ConfigChange, Configs, ConfiguredQueue, START_KEY, fetch_configs};
use super::{find_queue, warn_of_other_offsets};
use crate::args::ConnectArgs;
use crate::commands::consume::now;
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, print_message};

/// Create a queue on existing topics. It starts at their earliest offsets.
///
/// By default, a failed record is redelivered after 1, 2, 4 and 8 s, and then goes to the topic dlq.QUEUE.
///
/// The command is idempotent: a queue that exists with these configs keeps its progress, and only gets the topics that
/// it does not read yet.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater queue create billing --topic orders
  highwater queue create billing --topic orders --ordered --backoff 1s --attempts 8 --dead-letters dlq.billing
  highwater queue create mails --topic signups --topic resets --from end --lock-duration 2m")]
pub struct Create {
    /// Queue name (its group ID).
    queue: String,
    /// Topic to subscribe to (repeatable).
    #[arg(long = "topic", short = 't', required = true, value_name = "TOPIC", add = completion::topics())]
    topics: Vec<String>,
    /// Start position: beginning (or earliest), end (or latest), offset:N, a relative time such as -1h, or an absolute
    /// time such as 2026-01-31T12:00:00Z or timestamp:MILLISECONDS. [default: beginning]
    #[arg(long, allow_hyphen_values = true, value_name = "POSITION")]
    from: Option<StartPosition>,
    #[command(flatten)]
    configs: ConfigArgs,
    /// Validate without creating the queue.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Create {
    pub async fn run(mut self) -> Outcome {
        let queue = self.queue.as_str();
        let set = self.configs.to_configs()?;
        if self.from.is_none() && set.get(START_KEY).is_some_and(|start| start != "earliest") {
            return Err(Failure::usage(format!(
                "{START_KEY} applies only to topics that workers add later; set the start position with --from"
            )));
        }
        if let Some(name) = self.topics.iter().find(|name| is_internal_topic(name)) {
            return Err(Failure::usage(format!("{name} is an internal topic, which a queue can't read")));
        }
        let client = self.connect.connect().await?;
        let admin = client.admin();
        let exists = find_queue(&admin, queue).await?.is_some();
        let mut topics = Vec::new();
        for name in &self.topics {
            topics.push(admin.describe_topic(name).await?.name.clone());
        }
        topics.sort();
        topics.dedup();
        let mut new_topics = topics.clone();
        let configs = if exists {
            let current = check_same_configs(&admin, queue, &set).await?;
            // This creates the dead-letter topic again if it was deleted.
            let change = ConfigChange { queue, topics: &topics, current, set, unset: &[], is_dry_run: self.dry_run };
            let configs = Box::pin(self.configs.apply(&client, change)).await?;
            let partitions = admin.describe_queue(queue).await?;
            new_topics.retain(|topic| partitions.iter().all(|partition| partition.topic != *topic));
            if self.from.is_some() && new_topics.len() < topics.len() {
                print_message(
                    "warning: --from is ignored for topics that the queue reads already; use `queue reset-offsets`",
                );
            }
            configs
        } else {
            let current = fetch_configs(&admin, queue).await?;
            self.configs.add_defaults(queue, &current)?;
            let set = self.configs.to_configs()?;
            let change = ConfigChange { queue, topics: &topics, current, set, unset: &[], is_dry_run: self.dry_run };
            let configs = Box::pin(self.configs.apply(&client, change)).await?;
            warn_of_old_dead_letters(&admin, queue, &configs).await;
            configs
        };
        let unfinished = |failure: Failure| match failure.code {
            Some(ErrorCode::NonEmptyGroup) => {
                failure.with_note("to add a topic to a queue with active workers, use `highwater queue work --topic`")
            }
            _ if self.dry_run => failure,
            _ => failure.with_note("the queue was only partially created; run this command again"),
        };
        self.store_start_offsets(&admin, &new_topics).await.map_err(unfinished)?;
        let what = match (exists, new_topics.is_empty(), self.dry_run) {
            (true, true, _) => "already exists".to_owned(),
            (true, false, true) => format!("already exists, and would also read {}", join(&new_topics)),
            (true, false, false) => format!("already exists, and now also reads {}", join(&new_topics)),
            (false, _, true) => format!("would be created on {}", join(&topics)),
            (false, _, false) => format!("created on {}", join(&topics)),
        };
        ConfiguredQueue { queue, topics: topics.iter().map(TopicName::to_string).collect(), configs }
            .print(self.output, &what)
    }

    async fn store_start_offsets(&self, admin: &Admin, topics: &[TopicName]) -> Outcome {
        let from = self.from.as_ref().map_or(StartAt::Beginning, |from| from.start_at(now()));
        for topic in topics {
            let topic_id = admin.describe_topic(topic.as_str()).await?.id;
            let planned = plan_queue_reset(admin, &self.queue, topic.as_str(), &[], &[], from).await?;
            warn_of_other_offsets(topic.as_str(), from, &planned);
            if !self.dry_run {
                apply_queue_reset(admin, &self.queue, topic_id, &planned).await?;
            }
        }
        Ok(())
    }
}

/// Dead letters name their queue, so those of a deleted queue belong to the next one of that name.
async fn warn_of_old_dead_letters(admin: &Admin, queue: &str, configs: &Configs) {
    if let Some(topic) = configs.get(DEAD_LETTER_TOPIC_KEY)
        && admin.describe_topic_configs(topic).await.is_ok()
        && let Ok(ranges) = dead_letters_to_redrive(admin, queue, topic).await
        && ranges.values().any(|range| !range.is_empty())
    {
        print_message(format!(
            "warning: {topic} has records already; a redrive also delivers the dead letters of an earlier queue {queue}"
        ));
    }
}

/// Returns the configs that are set on an existing queue. Fails if one of those in force differs from `wanted`.
async fn check_same_configs(admin: &Admin, queue: &str, wanted: &Configs) -> Outcome<Configs> {
    let all = admin.describe_group_configs(queue).await?;
    let difference = |(name, wanted): (&String, &String)| {
        let wanted = normalize_group_config(name, wanted).unwrap_or_else(|_| wanted.clone());
        let current = all.iter().find(|config| config.key == *name).map_or("", |config| config.value.as_str());
        (current != wanted).then(|| format!("{name} is {current:?}, not {wanted:?}"))
    };
    let differences: Vec<String> = wanted.iter().filter_map(difference).collect();
    if !differences.is_empty() {
        return Err(Failure::failed(format!(
            "queue {queue:?} already exists with different configs: {}; `highwater queue alter {}` changes them",
            differences.join("; "),
            quote(queue)
        )));
    }
    Ok(all.into_iter().filter(|config| config.overridden).map(|config| (config.key, config.value)).collect())
}
