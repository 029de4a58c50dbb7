//! `highwater mirror`: copies topics and groups from another cluster, and moves their clients to this one.

mod acls;
mod create;
mod promote;
mod status;
#[cfg(test)]
mod tests;
mod verify;
mod wait;

use clap::{Args, Subcommand};
use highwater_client::{MirrorAlteration, MirrorLoss, MirrorStatus, MirrorTopicStatus};
use highwater_server::EndSignal;
use highwater_types::words::{printable, some_of};

use crate::args::{ConfirmArgs, ConnectArgs, block_on, parse_size};
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{format_rate, print_line};

/// Mirror topics and groups from another cluster, with each record at its old offset.
///
/// The source is Apache Kafka 2.8 or later, or another Highwater. Its address and credentials are in the file NAME.toml
/// in the directory mirror.sources_dir of every broker. `status` needs permission to describe the cluster, and the
/// other commands need permission to alter it.
#[derive(Debug, Args)]
pub struct Mirror {
    #[command(subcommand)]
    command: MirrorCommand,
}

#[derive(Debug, Subcommand)]
enum MirrorCommand {
    Create(create::Create),
    Status(status::Status),
    Verify(verify::Verify),
    CopyAcls(acls::CopyAcls),
    CutOver(promote::CutOver),
    FailOver(promote::FailOver),
    Alter(Alter),
    Throttle(Throttle),
    Restart(Restart),
    #[command(visible_alias = "rm")]
    Delete(Delete),
}

/// Change which topics and groups a mirror copies.
///
/// Each pattern replaces the previous one. Topics that the mirror has already stay in it until you delete them here.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater mirror alter old --topics 'orders.*|billing-.*'
  highwater mirror alter old --exclude 'debug-.*'")]
#[command(group = clap::ArgGroup::new("patterns").required(true).multiple(true))]
struct Alter {
    /// Mirror name.
    #[arg(add = completion::mirrors())]
    name: String,
    /// Regular expression for whole topic names.
    #[arg(long, value_name = "REGEX", group = "patterns")]
    topics: Option<String>,
    /// Regular expression for the topics that you leave out on purpose. Empty: none.
    #[arg(long, value_name = "REGEX", group = "patterns")]
    exclude: Option<String>,
    /// Regular expression for whole names of groups and queues.
    #[arg(long, value_name = "REGEX", group = "patterns")]
    groups: Option<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Set or remove a mirror's rate limit, which applies per broker.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater mirror throttle old 50MiB                 # three brokers then fetch up to 150 MiB/s
  highwater mirror throttle old none")]
struct Throttle {
    /// Mirror name.
    #[arg(add = completion::mirrors())]
    name: String,
    /// Bytes per second that each broker may fetch from the source, or `none`.
    #[arg(value_parser = parse_rate_limit)]
    rate: RateLimit,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Bytes per second for each broker. `None`: no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RateLimit(Option<u64>);

/// Delete mirrored topics here, and copy them again.
///
/// A topic stops if it differs from the source's, so this cluster may have the only copy of some records. `mirror
/// fail-over` keeps them instead. Also resumes a topic that was deleted here. Promoted topics can't be restarted.
/// Groups lose the offsets that they have committed in these topics here, and get those of the source.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater mirror restart old orders")]
struct Restart {
    /// Mirror name.
    #[arg(add = completion::mirrors())]
    name: String,
    /// Topic names.
    #[arg(required = true, value_name = "TOPIC", add = completion::topics())]
    topics: Vec<String>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Delete a mirror. Its promoted topics stay.
///
/// The offsets of groups are not copied any more, so delete a mirror once all groups have moved. Fences stay at the
/// source. Fails if the source has records or offsets that would be left behind.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater mirror delete old                         # after the cut-over
  highwater mirror delete old --delete-topics         # abandons the move")]
struct Delete {
    /// Mirror name.
    #[arg(add = completion::mirrors())]
    name: String,
    /// Also delete the topics that are not promoted, with their records.
    #[arg(long)]
    delete_topics: bool,
    /// Delete the mirror despite the losses that it reports.
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Mirror {
    pub fn run(self) -> Outcome {
        match self.command {
            MirrorCommand::Create(command) => block_on(command.run()),
            MirrorCommand::Status(command) => block_on(command.run()),
            MirrorCommand::Verify(command) => block_on(command.run()),
            MirrorCommand::CopyAcls(command) => block_on(command.run()),
            MirrorCommand::CutOver(command) => block_on(command.run()),
            MirrorCommand::FailOver(command) => block_on(command.run()),
            MirrorCommand::Alter(command) => block_on(command.run()),
            MirrorCommand::Throttle(command) => block_on(command.run()),
            MirrorCommand::Restart(command) => block_on(command.run()),
            MirrorCommand::Delete(command) => block_on(command.run()),
        }
    }
}

impl Alter {
    async fn run(self) -> Outcome {
        let Self { name, topics, exclude, groups, connect } = self;
        let alteration = MirrorAlteration::default().topics(topics).exclude(exclude).groups(groups);
        connect.connect().await?.admin().alter_mirror(&name, alteration).await?;
        print_line(format!("altered mirror {name}\nnext: highwater mirror status {name}"))
    }
}

impl Throttle {
    async fn run(self) -> Outcome {
        let Self { name, rate, connect } = self;
        connect.connect().await?.admin().set_mirror_rate(&name, rate.0).await?;
        print_line(format!("rate limit of mirror {name}: {rate}"))
    }
}

impl Restart {
    async fn run(self) -> Outcome {
        let Self { name, topics, confirm, connect } = self;
        let named = some_of("topic", &topics);
        confirm.ask(&connect, &format!("This deletes the records of {named} here, which may be their only copy."))?;
        connect.connect().await?.admin().restart_mirror(&name, &topics).await?;
        print_line(format!("restarted {named}\nnext: highwater mirror status {name} --wait"))
    }
}

impl Delete {
    async fn run(self) -> Outcome {
        let Self { name, delete_topics, accept_loss, confirm, connect } = self;
        if delete_topics {
            confirm.ask(
                &connect,
                &format!("This deletes the topics of mirror {name} that are not promoted, and their records."),
            )?;
        }
        let losses = connect.connect().await?.admin().delete_mirror(&name, delete_topics, accept_loss).await?;
        let topics = if delete_topics { ", and its topics that were not promoted" } else { "" };
        print_line(join_lines(describe_losses("accepted", &losses).chain([format!("deleted mirror {name}{topics}")])))
    }
}

impl std::fmt::Display for RateLimit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Some(rate) => write!(f, "{} per broker", format_rate(rate as f64)),
            None => f.write_str("none"),
        }
    }
}

/// Parses bytes per second, as in `50MiB`, or `none`.
fn parse_rate_limit(text: &str) -> Result<RateLimit, String> {
    if text == "none" {
        return Ok(RateLimit(None));
    }
    match parse_size::<u64>(text.trim_end_matches("/s"))? {
        0 => Err("must be above 0; `none` removes the limit".to_owned()),
        rate => Ok(RateLimit(Some(rate))),
    }
}

/// Returns the mirror's topics with these names, or all if there are no names.
fn select_topics<'a>(mirror: &'a MirrorStatus, names: &[String]) -> Outcome<Vec<&'a MirrorTopicStatus>> {
    if let Some(unknown) = names.iter().find(|name| !mirror.topics.iter().any(|topic| topic.topic == **name)) {
        let name = &mirror.name;
        return Err(Failure::failed(format!(
            "mirror {name} has no topic {unknown:?}; `highwater mirror status {name}` lists its topics"
        )));
    }
    Ok(mirror.topics.iter().filter(|topic| names.is_empty() || names.contains(&topic.topic)).collect())
}

/// Returns a line for each loss, which begins with `label`.
fn describe_losses(label: &str, losses: &[MirrorLoss]) -> impl Iterator<Item = String> {
    losses.iter().map(move |loss| format!("{label}: {}", loss.description))
}

/// Joins lines, and replaces their control characters, because the source chooses parts of them.
fn join_lines(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| printable(&line)).collect::<Vec<_>>().join("\n")
}

/// Joins the texts that are not empty, with a blank line between them.
fn join_sections(sections: impl IntoIterator<Item = String>) -> String {
    sections.into_iter().filter(|section| !section.is_empty()).collect::<Vec<_>>().join("\n\n")
}

/// Waits for work that the brokers do. At SIGINT or SIGTERM, fails with `goes_on`, which says that the work continues.
async fn wait_unless_interrupted<T>(work: impl Future<Output = Outcome<T>>, goes_on: &str) -> Outcome<T> {
    let mut end = EndSignal::new()?;
    tokio::select! {
        biased;
        result = work => result,
        () = end.wait() => Err(Failure::failed(format!("interrupted; {goes_on}"))),
    }
}
