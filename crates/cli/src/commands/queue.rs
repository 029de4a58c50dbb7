//! `highwater queue`: queues, which Kafka calls share groups, and workers for them.

mod configs;
mod create;
mod describe;
mod intervene;
mod list;
mod messages;
mod redrive;
mod work;

use clap::{Args, Subcommand};
use highwater_client::{Admin, GroupDescription, GroupProtocol, Intervention, PartitionId, QueuePartition};
use highwater_record_tools::queue::{delete_queue, find_queue, other_offsets};
use highwater_record_tools::{StartPosition, apply_queue_reset, plan_queue_reset};
use highwater_types::share::DEAD_LETTER_TOPIC_KEY;
use highwater_types::shell::quote;
use highwater_types::words::find_similar;

pub use self::describe::print_description;
pub use self::list::fetch_totals;

use self::messages::print_warnings;
use crate::args::{ConfirmArgs, ConnectArgs, block_on, run_until_signal};
use crate::commands::consume::now;
use crate::commands::group::print_resets;
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, print_line, print_message};
use crate::topic_args::TopicArg;

/// Create and inspect queues (share groups), run workers, and redrive dead letters.
///
/// Any number of workers share the partitions of a queue's topics. A worker locks a record, and then accepts, releases
/// or rejects it. The records stay in their topic, for other queues and consumers.
#[derive(Debug, Args)]
pub struct Queue {
    #[command(subcommand)]
    command: QueueCommand,
}

#[derive(Debug, Subcommand)]
enum QueueCommand {
    Create(create::Create),
    #[command(visible_alias = "ls")]
    List(list::List),
    Describe(describe::Describe),
    Alter(configs::Alter),
    Work(work::Work),
    /// Release a record for immediate delivery, ending its lock, back-off or delay.
    ///
    /// A worker that holds the record loses its lock. `highwater queue work` then kills its command at the next
    /// renewal, but other workers may keep processing it.
    #[command(after_help = "Example:\n  highwater queue release billing orders/3@17")]
    Release(intervene::RecordArgs),
    /// Reject an unfinished record to unblock its key.
    ///
    /// The record goes to the dead-letter topic, or waits for a redrive if the queue has none.
    #[command(after_help = "Example:\n  highwater queue reject billing orders/3@17")]
    Reject(intervene::RecordArgs),
    Redrive(redrive::RedriveCommand),
    ResetOffsets(ResetOffsets),
    #[command(visible_alias = "rm")]
    Delete(Delete),
}

/// Reset a queue's start offsets for a topic. The queue must have no workers.
///
/// All records from the new offsets on are delivered, including those that were finished. All records before them are
/// treated as finished. Delivery counts and back-offs are discarded.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater queue reset-offsets billing orders --to beginning
  highwater queue reset-offsets billing orders --to end               # skips the backlog
  highwater queue reset-offsets billing orders --partition 3 --to -1h --dry-run")]
struct ResetOffsets {
    /// Queue name.
    #[arg(add = completion::queues())]
    queue: String,
    #[command(flatten)]
    topic: TopicArg,
    /// The first offset to deliver: beginning (or earliest), end (or latest), offset:N, a relative time such as -1h, or
    /// an absolute time such as 2026-01-31T12:00:00Z or timestamp:MILLISECONDS.
    #[arg(long, allow_hyphen_values = true, value_name = "POSITION")]
    to: StartPosition,
    /// Partition ID (repeatable). [default: all]
    #[arg(long, short = 'p')]
    partition: Vec<u32>,
    /// Print the new offsets without applying them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Delete a queue and its configs, but not its topics or dead-letter topic. The queue must have no workers.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater queue delete billing")]
struct Delete {
    /// Queue name.
    #[arg(add = completion::queues())]
    queue: String,
    /// Succeed if the queue does not exist.
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Queue {
    pub fn run(self) -> Outcome {
        match self.command {
            QueueCommand::Create(command) => block_on(command.run()),
            QueueCommand::List(command) => block_on(command.run()),
            QueueCommand::Describe(command) => block_on(command.run()),
            QueueCommand::Alter(command) => block_on(command.run()),
            QueueCommand::Work(command) => block_on(command.run()),
            QueueCommand::Release(record) => block_on(record.run(Intervention::Release)),
            QueueCommand::Reject(record) => block_on(record.run(Intervention::Reject)),
            QueueCommand::Redrive(command) => block_on(run_until_signal(Box::pin(command.run()))),
            QueueCommand::ResetOffsets(command) => block_on(command.run()),
            QueueCommand::Delete(command) => block_on(command.run()),
        }
    }
}

/// Returns a queue with its members. Fails if there is none.
async fn require_queue(admin: &Admin, queue: &str) -> Outcome<GroupDescription> {
    match find_queue(admin, queue).await? {
        Some(found) => Ok(found),
        None => Err(unknown_queue(admin, queue).await),
    }
}

async fn unknown_queue(admin: &Admin, queue: &str) -> Failure {
    // Only the hint depends on the list.
    let groups = admin.list_groups().await.unwrap_or_default();
    let queues = groups.iter().filter(|group| group.protocol == GroupProtocol::Share);
    let hint = match find_similar(queue, queues.map(|group| group.group_id.as_str())) {
        Some(similar) => format!("did you mean {similar:?}?"),
        None => format!("`highwater queue create {} --topic TOPIC` creates it", quote(queue)),
    };
    Failure::failed(format!("queue {queue:?} does not exist; {hint}"))
}

impl ResetOffsets {
    async fn run(self) -> Outcome {
        let queue = &self.queue;
        let topic = self.topic.name();
        if !self.dry_run {
            self.confirm.ask(&self.connect, &format!("This resets the offsets of queue {queue} for topic {topic}."))?;
        }
        let admin = self.connect.connect().await?.admin();
        require_queue(&admin, queue).await?;
        let current = admin.describe_queue(queue).await?;
        let partitions: Vec<PartitionId> = self.partition.iter().copied().map(PartitionId::new).collect();
        let topic_id = admin.describe_topic(topic).await?.id;
        let planned = plan_queue_reset(&admin, queue, topic, &current, &partitions, self.to.start_at(now())).await?;
        if !self.dry_run {
            let is_reset = |of: &&QueuePartition| {
                of.topic.as_str() == topic && planned.iter().any(|reset| reset.partition == of.partition)
            };
            confirm_dropping_dead_letters(self.confirm, current.iter().filter(is_reset))?;
            apply_queue_reset(&admin, queue, topic_id, &planned).await?;
        }
        print_warnings(other_offsets(topic, self.to.start_at(now()), &planned));
        print_resets(self.output, &planned)?;
        if self.dry_run {
            print_message("nothing was changed (--dry-run)");
        }
        Ok(())
    }
}

impl Delete {
    async fn run(self) -> Outcome {
        let queue = &self.queue;
        self.confirm.ask(&self.connect, &format!("This deletes queue {queue} and its delivery state."))?;
        let admin = self.connect.connect().await?.admin();
        // The deletion reports a queue that can't be described.
        if let Ok(partitions) = admin.describe_queue(queue).await {
            confirm_dropping_dead_letters(self.confirm, partitions.iter())?;
        }
        match delete_queue(&admin, queue).await? {
            Some(configs) => match configs.get(DEAD_LETTER_TOPIC_KEY).filter(|topic| !topic.is_empty()) {
                Some(topic) => print_line(format!("queue {queue} deleted; its dead-letter topic {topic} is kept")),
                None => print_line(format!("queue {queue} deleted")),
            },
            None if self.if_exists => print_line(format!("queue {queue} does not exist")),
            None => Err(unknown_queue(&admin, queue).await),
        }
    }
}

/// Asks before the state of `partitions` is discarded, if it has dead records, or dead letters that are not
/// written yet.
fn confirm_dropping_dead_letters<'a>(
    confirm: ConfirmArgs,
    partitions: impl Iterator<Item = &'a QueuePartition>,
) -> Outcome {
    let pending: u64 = partitions.map(|of| of.status.dead_letters_pending + of.status.dead).sum();
    if pending == 0 || confirm.yes {
        return Ok(());
    }
    crate::prompt::confirm(&format!("This drops {pending} dead letter(s) that are not in a dead-letter topic."))
}
