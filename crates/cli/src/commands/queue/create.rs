//! `highwater queue create`: creates a queue with its configs and its dead-letter topic.

use clap::Args;
use highwater_client::TopicName;
use highwater_record_tools::StartPosition;
use highwater_record_tools::queue::{CreatedQueue, NewQueue};
use highwater_types::words::join;

use super::configs::{ConfigArgs, ConfiguredQueue};
use super::messages::print_warnings;
use crate::args::ConnectArgs;
use crate::commands::consume::now;
use crate::completion;
use crate::failure::Outcome;
use crate::output::OutputArgs;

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
    pub async fn run(self) -> Outcome {
        let new = NewQueue {
            queue: self.queue,
            topics: self.topics,
            start: self.from.map(|from| from.start_at(now())),
            configs: self.configs.to_configs()?,
            creates_dead_letter_topic: self.configs.creates_dead_letter_topic(),
            is_dry_run: self.dry_run,
        };
        new.check()?;
        let client = self.connect.connect().await?;
        let CreatedQueue { existed, topics, new_topics, configs, warnings } = Box::pin(new.create(&client)).await?;
        print_warnings(warnings);
        let what = match (existed, new_topics.is_empty(), self.dry_run) {
            (true, true, _) => "already exists".to_owned(),
            (true, false, true) => format!("already exists, and would also read {}", join(&new_topics)),
            (true, false, false) => format!("already exists, and now also reads {}", join(&new_topics)),
            (false, _, true) => format!("would be created on {}", join(&topics)),
            (false, _, false) => format!("created on {}", join(&topics)),
        };
        ConfiguredQueue { queue: &new.queue, topics: topics.iter().map(TopicName::to_string).collect(), configs }
            .print(self.output, &what)
    }
}
